//! `quorate ctl audit` and `quorate ctl events`: list, verify and follow the audit trail.

use super::exit::{Exit, Failure};
use super::output::{Output, columns};
use clap::{Args, Subcommand};
use quorate_core::base::hex::to_hex;
use quorate_node::admin::routes::audit::{entry_from_json, entry_to_json};
use quorate_replica::status::Client;
use quorate_runtime::config::text_file;
use quorate_runtime::http::client::{Access, HTTP_TIMEOUT};
use quorate_store::commands::system::audit::{self, ENTRIES_MAX, Entry, LISTED_MAX};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

const FOLLOW_PAUSE: Duration = Duration::from_millis(300);
/// Far above an export of the whole trail.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The subcommands of `quorate ctl audit`.
#[derive(Subcommand, Debug)]
pub(super) enum AuditAsk {
    /// List the entries, oldest first
    List {
        /// Begin after this entry
        #[arg(long, value_name = "SEQ")]
        after: Option<u64>,
        /// The most entries to list: the newest, or the first after --after [default: all]
        #[arg(long, value_name = "N")]
        limit: Option<u64>,
    },
    /// Check the hash chain on every node, and that the nodes agree; exit 7 if not
    Verify {
        /// Also check this output of `ctl audit list -o json`, and that the nodes still have the same entries
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

/// The arguments of `quorate ctl events`.
#[derive(Args, Debug)]
pub(super) struct EventsArgs {
    /// Keep printing new entries until interrupted; with `-o json`, one object a line
    #[arg(long, short)]
    follow: bool,
    /// The number of earlier entries to print
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20)]
    limit: u64,
}

/// An answer to `GET /audit`, or an export.
#[derive(Deserialize)]
pub(crate) struct Page {
    /// The sequence number of the oldest entry that the node still has.
    first: u64,
    /// The sequence number of its newest entry.
    pub last: u64,
    pub entries: Vec<Value>,
}

impl Page {
    fn decoded(&self) -> Result<Vec<Entry>, String> {
        let decode = |value: &Value| {
            entry_from_json(value).ok_or_else(|| format!("entry {} is malformed", value["seq"]))
        };
        self.entries.iter().map(decode).collect()
    }
}

fn page(address: &str, query: &str, access: &Access) -> Result<Page, Failure> {
    let reply = Client::reader(address, HTTP_TIMEOUT, access).get(&format!("/audit?{query}"))?;
    let foreign = |error| Failure::new(Exit::ServerError, format!("{address}: /audit: {error}"));
    serde_json::from_str(&reply.body).map_err(foreign)
}

/// Up to `limit` entries after `after`, or the newest. `last` is the newest entry at the start.
pub(crate) fn fetch(address: &str, after: Option<u64>, limit: u64, access: &Access) -> Result<Page, Failure> {
    let mut all = page(address, "limit=0", access)?;
    let mut after = after.unwrap_or(all.last.saturating_sub(limit)).max(all.first.saturating_sub(1));
    let end = all.last.min(after.saturating_add(limit.min(ENTRIES_MAX)));
    while after < end {
        let count = LISTED_MAX.min(end - after);
        let next = page(address, &format!("local&after={after}&limit={count}"), access)?;
        // The oldest entries may have been deleted meanwhile.
        if after + 1 < next.first {
            all.entries.clear();
            all.first = next.first;
        }
        all.entries.extend(next.entries);
        after = after.max(next.first.saturating_sub(1)).saturating_add(count);
    }
    Ok(all)
}

/// Returns the result of the first node that succeeds. If all fail, it prefers an error that a node sent to a
/// failed connection.
pub(super) fn from_any<T>(
    addresses: &[String],
    ask: impl Fn(&str) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut failures = Vec::new();
    for address in addresses {
        match ask(address) {
            Ok(value) => return Ok(value),
            Err(failure) => failures.push(failure),
        }
    }
    Err(failures
        .into_iter()
        .min_by_key(|failure| failure.exit == Exit::NoConnection)
        .expect("there is an address"))
}

fn row(entry: &Value) -> Vec<String> {
    let cell = |name: &str| match &entry[name] {
        Value::String(text) => text.replace(char::is_control, "?"),
        Value::Null => "-".into(),
        other => other.to_string(),
    };
    ["seq", "time", "by", "kind", "name", "node", "text"].map(cell).to_vec()
}

fn list(
    addresses: &[String],
    after: Option<u64>,
    limit: u64,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let Page { first, last, entries } = from_any(addresses, |address| fetch(address, after, limit, access))?;
    let header = ["SEQ", "TIME", "BY", "KIND", "NAME", "NODE", "TEXT"].map(String::from).to_vec();
    output.print(
        || columns(&std::iter::once(header).chain(entries.iter().map(row)).collect::<Vec<_>>()),
        || json!({ "first": first, "last": last, "entries": entries }),
    );
    Ok(())
}

pub(super) fn run(
    ask: Option<&AuditAsk>,
    addresses: &[String],
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    match ask {
        None => list(addresses, None, u64::MAX, access, output),
        Some(AuditAsk::List { after, limit }) => {
            list(addresses, *after, limit.unwrap_or(u64::MAX), access, output)
        }
        Some(AuditAsk::Verify { file }) => verify(addresses, file.as_deref(), access, output),
    }
}

pub(super) fn events(
    args: &EventsArgs,
    addresses: &[String],
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    if !args.follow {
        return list(addresses, None, args.limit, access, output);
    }
    let Page { mut last, mut entries, .. } =
        from_any(addresses, |address| fetch(address, None, args.limit, access))?;
    // Each round asks the next node, because one that is cut off answers too, with nothing new.
    for address in addresses.iter().cycle() {
        for entry in std::mem::take(&mut entries) {
            let line = if output == Output::Json { entry.to_string() } else { row(&entry).join("  ") };
            if writeln!(std::io::stdout(), "{line}").is_err() {
                return Ok(());
            }
            last = last.max(entry["seq"].as_u64().unwrap_or(0));
        }
        std::thread::sleep(FOLLOW_PAUSE);
        entries =
            page(address, &format!("local&after={last}"), access).map_or(Vec::new(), |page| page.entries);
    }
    Ok(())
}

/// Decodes one copy of the trail and verifies its hash chain. With `is_whole`, as for a node's copy, it must
/// also have every entry from `first` to `last`.
fn check(page: &Page, is_whole: bool) -> Result<Vec<Entry>, String> {
    let entries = page.decoded()?;
    audit::verify(&entries)?;
    let (first, last) = entries.first().zip(entries.last()).map_or((page.first, 0), |(a, b)| (a.seq, b.seq));
    if is_whole && (first != page.first || last < page.last) {
        return Err(format!("some of the entries {} to {} are missing", page.first, page.last));
    }
    Ok(entries)
}

/// The copies that differ from the most common version of an entry, each with the first such entry.
fn disagreements(copies: &[(String, Vec<Entry>)]) -> Vec<String> {
    let mut votes: BTreeMap<u64, BTreeMap<_, usize>> = BTreeMap::new();
    for entry in copies.iter().flat_map(|(_, entries)| entries) {
        *votes.entry(entry.seq).or_default().entry(entry.hash).or_default() += 1;
    }
    let is_outvoted = |entry: &&Entry| {
        let hashes = &votes[&entry.seq];
        hashes.iter().any(|(other, count)| *other != entry.hash && hashes[&entry.hash] <= *count)
    };
    let differs = |(source, entries): &(String, Vec<Entry>)| {
        Some(format!(
            "{source}: entry {} differs from the other copies",
            entries.iter().find(is_outvoted)?.seq
        ))
    };
    copies.iter().filter_map(differs).collect()
}

fn read_export(path: &Path) -> Result<Page, Failure> {
    let text = text_file::read(path, FILE_BYTES_MAX).map_err(|error| Failure::io(path, "read it", &error))?;
    let invalid =
        |error| format!("{}: {error}; pass the output of `quorate ctl audit list -o json`", path.display());
    serde_json::from_str(&text).map_err(|error| Failure::usage(invalid(error)))
}

fn verify(addresses: &[String], file: Option<&Path>, access: &Access, output: Output) -> Result<(), Failure> {
    let export =
        file.map(|path| Ok::<_, Failure>((path.display().to_string(), read_export(path)?))).transpose()?;
    let (mut pages, mut unreached) = (Vec::new(), Vec::new());
    for address in addresses {
        match fetch(address, Some(0), u64::MAX, access) {
            Ok(page) => pages.push((address.clone(), page)),
            Err(failure) => unreached.push(failure),
        }
    }
    let newest = pages.iter().map(|(_, page)| page.last).max().unwrap_or(u64::MAX);
    if pages.is_empty() && export.is_none() {
        return Err(unreached.remove(0));
    }
    let (mut copies, mut problems) = (Vec::new(), Vec::new());
    for ((source, page), is_node) in
        pages.iter().map(|it| (it, true)).chain(export.iter().map(|it| (it, false)))
    {
        match check(page, is_node) {
            Ok(entries) if !is_node && entries.last().is_some_and(|last| newest < last.seq) => {
                problems.push(format!("{source}: it has entries after {newest}, which the nodes lack"));
            }
            Ok(entries) => copies.push((source.clone(), entries)),
            Err(why) => problems.push(format!("{source}: {why}")),
        }
    }
    problems.extend(disagreements(&copies));
    let longest =
        copies.iter().map(|(_, entries)| entries).max_by_key(|entries| entries.last().map(|last| last.seq));
    let (count, head) = (longest.map_or(0, Vec::len), longest.and_then(|entries| entries.last()));
    let unreached: Vec<&str> = unreached.iter().map(|failure| failure.message.as_str()).collect();
    let text = || {
        let end = head.map_or(String::new(), |head| {
            format!("; entry {} has the hash {}", head.seq, to_hex(&head.hash.0))
        });
        let summary = match pages.len() {
            0 => format!(
                "the file's {count} entries form a hash chain{end}\nno node has confirmed that hash; `quorate ctl prove --audit` writes an export that needs none"
            ),
            nodes => format!("the audit trail is intact: {count} entries, checked on {nodes} nodes{end}"),
        };
        let lines = problems.is_empty().then_some(summary).into_iter().chain(problems.iter().cloned());
        lines.chain(unreached.iter().map(|why| format!("not checked: {why}"))).collect::<Vec<_>>().join("\n")
    };
    output.print(text, || {
        json!({ "ok": problems.is_empty(), "entries": count, "nodes": pages.len(), "head": head.map(entry_to_json),
                "problems": problems, "unreached": unreached })
    });
    let damaged =
        |problem| Failure::new(Exit::CheckFailed, format!("the audit trail is not intact: {problem}"));
    problems.first().map_or(Ok(()), |problem| Err(damaged(problem)))
}
