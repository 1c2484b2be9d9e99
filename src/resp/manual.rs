//! Generates `docs/reference/redis-commands.md` from the command table.

use crate::acl::categories::absent_subcommands;
use crate::command::Group;
use crate::support::{ABSENT, ABSENT_AT_LEVEL_3, ABSENT_AT_LEVEL_6, lists};
use crate::table::{COMMANDS, find};
use quorate_core::base::SortedMap;

/// Each difference from Redis 8, with the names of the supported commands that it applies to.
static DIFFERENT: &[(&str, &str)] = &[
    (
        "Has [quotas, and replicates users](../operating/users.md). The log also records unknown subcommands that a user may not run.",
        "acl",
    ),
    ("`LIST`, `KILL` and `UNBLOCK` cover the answering node.", "client"),
    (
        "Describes [partitions](../using/clients.md#cluster-clients), and works without cluster mode.",
        "cluster",
    ),
    ("Every node [answers it](../using/clients.md#failover-with-sentinel), for every user.", "sentinel"),
    (
        "Decides whether the [cluster port](../using/clients.md#cluster-clients) redirects reads, and changes nothing elsewhere.",
        "readonly readwrite",
    ),
    (
        "`SET` changes only `slowlog-log-slower-than`, `slowlog-max-len` (at most 4,096) and `notify-keyspace-events`, on all \
         nodes and durably, and not inside `MULTI`. `RESETSTAT` resets only the statistics of commands, errors and keys.",
        "config",
    ),
    (
        "Says version 7.4. Counts are those of the answering node. The time in `commandstats` includes \
         consensus, and is 0 for commands that reach no store. `errorstats` has only codes of letters and digits.",
        "info",
    ),
    (
        "Has only the commands that reach a store, with [the time of their batch](../using/clients.md#differences-from-redis).",
        "latency slowlog",
    ),
    ("`USAGE` is what the key counts against `maxmemory`.", "memory"),
    ("Lists search and JSON, which are built in.", "module"),
    ("[Counts the copies in a class](../using/clients.md#differences-from-redis).", "wait"),
    ("Cannot change the [database](../using/clients.md#databases) in a transaction or a script.", "select"),
    ("Counts no [expired field](../using/collections.md#expiry-of-hash-fields).", "hlen"),
    ("A value may have 32 MiB.", "dump"),
    (
        "A value may have 128 MiB when decoded. `IDLETIME` and `FREQ` are ignored. `APPEND` merges a stream into the stored one.",
        "restore",
    ),
    ("A watch [can also be lost](../using/clients.md#transactions).", "exec watch"),
    (
        "Scripts are deterministic and have [budgets](../using/scripts.md#differences-from-redis).",
        "eval eval_ro evalsha evalsha_ro script",
    ),
    ("A [bitmap](../using/collections.md#bitmaps) may have 2^31 bits.", "bitfield setbit"),
    ("Does not store the count in [the value](../using/collections.md#hyperloglog).", "pfcount"),
    (
        "Unsorted results have [another order](../using/collections.md#positions).",
        "georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore",
    ),
    (
        "Compares bytes, and [patterns](../using/collections.md#sorting) stay within one group.",
        "sort sort_ro",
    ),
    ("A client can predict the member.", "spop"),
    ("See [JSON](../using/json.md#differences-from-redisjson).", "json.mset json.numincrby"),
    (
        "Has the options of [search](../using/search.md#commands), in database 0.",
        "ft.aggregate ft.alter ft.create ft.cursor ft.hybrid ft.search",
    ),
    ("Only queries and `FT.INFO` take an alias.", "ft.aliasadd ft.aliasupdate"),
    ("Has [other fields and plans](../using/search.md#plans).", "ft.explain ft.profile"),
    ("Has fewer fields.", "ft.info"),
    ("Is in the ACL category `@read`.", "ft._list ft.info"),
    ("Returns an array, which is empty for an unknown index.", "ft.aliaslist"),
];

/// The commands that Redis does not have, apart from the `MODEL.*` commands.
const QUORATE_ONLY: &str = "conflict.list conflict.resolve ifversion keyversion once receipt";

fn table(heading: &str, rows: impl Iterator<Item = (String, &'static str)>) -> String {
    let mut merged = SortedMap::<String, Vec<String>>::new();
    rows.for_each(|(text, name)| merged.entry(text).or_default().push(format!("`{}`", name.to_uppercase())));
    let row = |(text, mut names): (String, Vec<String>)| {
        names.sort();
        format!("| {} | {text} |\n", names.join(" "))
    };
    let mut rows = Vec::from_iter(merged.into_iter().map(row));
    rows.sort();
    format!("| commands | {heading} |\n|---|---|\n{}", rows.concat())
}

/// The text of `docs/reference/redis-commands.md`.
pub fn page() -> String {
    let difference = |name: &str| {
        let notes = DIFFERENT
            .iter()
            .filter(|(_, names)| lists(names, name.as_bytes()))
            .map(|(note, _)| note.to_string());
        let absent = Some(absent_subcommands(name)).filter(|names| !names.is_empty());
        Vec::from_iter(notes.chain(absent.map(|names| format!("No `{}`.", names.to_uppercase())))).join(" ")
    };
    let shared =
        COMMANDS.iter().filter(|it| it.group != Group::Model && !lists(QUORATE_ONLY, it.name.as_bytes()));
    let same = shared
        .clone()
        .filter(|it| difference(it.name).is_empty())
        .map(|it| (it.group.name().into(), it.name));
    let different = shared.map(|it| (difference(it.name), it.name)).filter(|(note, _)| !note.is_empty());
    let mut absent = SortedMap::new();
    for (advice, names) in ABSENT_AT_LEVEL_3.iter().chain(&ABSENT).chain(&ABSENT_AT_LEVEL_6) {
        absent.extend(
            names.split(' ').filter(|name| find(name.as_bytes()).is_none()).map(|name| (name, *advice)),
        );
    }
    format!(
        "# Redis's commands\n\n<!-- Generated from src/resp/manual.rs. -->\n\n\
         Every command of Redis 8.8, and of its search and JSON modules. [Limits](limits.md#commands-and-replies) apply to all of them, and an\n\
         [eventual class](../concepts/eventual.md) runs fewer. Options are those of Redis 7.4.\n\n## Supported\n\n{}\n## Different\n\n{}\n## Absent\n\n{}",
        table("group", same),
        table("difference", different),
        table("note", absent.into_iter().map(|(name, advice)| (advice.into(), name))),
    )
}
