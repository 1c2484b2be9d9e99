//! The ACL categories of commands and subcommands. They follow from the command table's flags and groups.

use crate::resp::Op;
use crate::resp::command::{Command, Flags, Group, Kind, Local};
use crate::resp::table;

/// In Redis's order. Three have no commands here, and exist so that rules written for Redis are accepted.
pub(crate) const NAMES: [&str; 24] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "json",
    "search",
    "model",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
];

/// A command, its ordinary subcommands, its administrative ones, and those that only Redis runs.
type Subcommands = (&'static str, &'static str, &'static str, &'static str);

const CONTAINERS: [Subcommands; 12] = [
    (
        "acl",
        "cat genpass help whoami",
        "deluser dryrun getuser groups list load log save setgroup setuser users",
        "",
    ),
    (
        "client",
        "getname getredir help id info no-touch order readmode reply setinfo setname staleness writemode",
        "list no-evict",
        "caching kill pause tracking trackinginfo unblock unpause",
    ),
    (
        "cluster",
        "help info keyslot myid myshardid nodes shards slots",
        "",
        "addslots countkeysinslot delslots failover forget getkeysinslot links meet replicas replicate reset setslot",
    ),
    ("command", "count docs getkeys getkeysandflags help info list", "", ""),
    ("config", "help", "get resetstat rewrite set", ""),
    ("latency", "help", "histogram history latest reset", "doctor graph"),
    ("module", "help", "list", "load loadex unload"),
    ("pubsub", "channels help numpat numsub shardchannels shardnumsub", "", ""),
    ("script", "exists flush help kill load", "", "debug"),
    ("slowlog", "help", "get len reset", ""),
    ("xgroup", "create createconsumer delconsumer destroy help setid", "", ""),
    ("xinfo", "consumers groups help stream", "", ""),
];

fn container(name: &str) -> Option<&'static Subcommands> {
    CONTAINERS.iter().find(|row| row.0 == name)
}

fn lists(names: &str, name: &[u8]) -> bool {
    names.split_whitespace().any(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

pub(crate) fn has_subcommands(command: &str) -> bool {
    container(command).is_some()
}

/// The subcommands that this server answers.
pub(crate) fn subcommands(command: &str) -> impl Iterator<Item = &'static str> {
    container(command).into_iter().flat_map(|row| row.1.split_whitespace().chain(row.2.split_whitespace()))
}

/// Whether a rule may name the command, or one of its subcommands. Redis takes any first argument of other commands, but only to allow it.
pub(super) fn is_known(command: &str, first: Option<&str>, allows: bool) -> bool {
    match (container(command), first) {
        (Some(row), Some(first)) => [row.1, row.2, row.3].iter().any(|names| lists(names, first.as_bytes())),
        _ if table::find(command.as_bytes()).is_some() => first.is_none() || allows,
        _ => table::is_unsupported(command.as_bytes()),
    }
}

/// The bit of a category.
pub(crate) fn bit(name: &[u8]) -> Option<u32> {
    NAMES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name)).map(|index| 1 << index)
}

/// The names of these bits.
pub(crate) fn names(bits: u32) -> impl Iterator<Item = &'static str> {
    NAMES.into_iter().enumerate().filter(move |(index, _)| bits & 1 << index != 0).map(|(_, name)| name)
}

/// The categories of a command whose first argument is `first`, as bits.
pub(crate) fn of(command: &Command, first: Option<&[u8]>) -> u32 {
    let (has, group) = (|flag| command.flags.has(flag), command.group);
    let is_data = matches!(command.kind, Kind::Data(_));
    let is_admin = match first.filter(|_| !is_data).and_then(|first| Some((container(command.name)?, first)))
    {
        Some((row, first)) => lists(row.2, first) || has(Flags::ADMIN) && !lists(row.1, first),
        None => has(Flags::ADMIN) || command.kind == Kind::Local(Local::Role),
    };
    let is_dangerous =
        matches!(command.kind, Kind::Data(Op::Flushall | Op::Flushdb | Op::Keys) | Kind::Local(Local::Info));
    let is_of_connection = matches!(
        command.kind,
        Kind::Local(Local::Command | Local::Wait | Local::Readonly | Local::Readwrite)
    );
    let applies: [bool; NAMES.len()] = [
        is_data && matches!(group, Group::Generic | Group::Server),
        has(Flags::READONLY) && group != Group::Scripting,
        has(Flags::WRITE),
        group == Group::Set,
        group == Group::SortedSet,
        group == Group::List,
        group == Group::Hash,
        group == Group::String,
        false,
        false,
        false,
        group == Group::Stream,
        group == Group::Pubsub,
        group == Group::Json,
        group == Group::Search,
        group == Group::Model,
        is_admin,
        has(Flags::FAST),
        !has(Flags::FAST),
        has(Flags::BLOCKING),
        is_dangerous || is_admin,
        is_of_connection || group == Group::Connection,
        group == Group::Transactions,
        group == Group::Scripting,
    ];
    applies.into_iter().rev().fold(0, |bits, applies| bits << 1 | u32::from(applies))
}
