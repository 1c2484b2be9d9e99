//! `quorate inspect log`: verifies the write-ahead log of every shard and summarizes its groups.
//!
//! An *era* is the period in which a group runs one protocol. Each switch of protocol starts a new one, which
//! has its own id in the log.

use super::{LogArgs, bar};
use crate::exit::Failure;
use crate::output::Output;
use quorate_catalog::switch::{GROUP_IDS_END, tagged, untagged};
use quorate_catalog::{Catalog, DEFAULT_CLASS};
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_runtime::log::inspect::{self, GroupReport, Line, LogReport};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::path::Path;

/// The logs of a node, by shard.
pub(super) struct Logs(Vec<LogReport>);

/// A group to list, with its shard.
type Listed<'a> = (usize, &'a GroupReport);

pub(super) fn run(args: &LogArgs, output: Output) -> Result<(), Failure> {
    let (dir, selection) = (&args.dir, &args.selection);
    let (logs, ids) = if args.records {
        // Records are printed while they are read, so resolving a class name takes an earlier pass.
        let ids = selection.ids(|| Ok(Logs::read(dir, None)?.catalog().cloned()))?;
        let mut print = |shard, mut line: Line| {
            let mut era = 0;
            let is_shown = match &mut line {
                Line::Record { group, .. } | Line::Archived { group, .. } => {
                    (*group, era) = split(*group);
                    ids.contains(group)
                }
                Line::Batch { .. } => selection.group.is_none(),
                Line::Archive { .. } | Line::Segment { .. } => true,
            };
            if is_shown {
                let fields = || with(with(json!(line), "shard", json!(shard)), "era", json!(era));
                output.print(|| format!("{line}{}", era_text(era)), fields);
            }
        };
        (Logs::read(dir, Some(&mut print))?, ids)
    } else {
        let logs = Logs::read(dir, None)?;
        let ids = selection.ids(|| Ok(logs.catalog().cloned()))?;
        (logs, ids)
    };
    let mut groups = logs.groups(&ids);
    if let Some(group) = selection.group.as_ref().filter(|_| groups.is_empty()) {
        let why = format!(
            "{} holds no record of group {group}; leave out --group to list its groups",
            dir.display()
        );
        return Err(Failure::usage(why));
    }
    let total = groups.len();
    groups.truncate(selection.limit);
    output.print(|| logs.text(&groups, total), || logs.json(&groups, total));
    Ok(())
}

/// Splits an id in the log into the group and its era, which counts protocol switches. Eras count from 1
/// again after 255.
fn split(id: u32) -> (u32, u32) {
    (untagged(GroupId(id)).0, id / GROUP_IDS_END)
}

fn era_text(era: u32) -> String {
    if era == 0 { String::new() } else { format!(", after switch {era}") }
}

fn with(mut object: Value, field: &str, value: Value) -> Value {
    object[field] = value;
    object
}

impl Logs {
    /// Reads and verifies the log of every shard. `on_line` gets each line with its shard, and may print.
    pub(super) fn read(dir: &Path, mut on_line: Option<&mut dyn FnMut(u16, Line)>) -> Result<Logs, Failure> {
        let identity = inspect::identity(dir)?;
        let entries = std::fs::read_dir(dir).map_err(|error| Failure::io(dir, "read it", &error))?;
        let shard_of =
            |entry: std::fs::DirEntry| entry.file_name().to_str()?.strip_prefix("wal-")?.parse().ok();
        let last: u16 = entries.flatten().filter_map(shard_of).max().unwrap_or(0);
        let read = |shard| {
            let bar = bar("bytes of log");
            let mut progress = |done, total| {
                bar.set_length(total);
                bar.set_position(done);
            };
            let mut on_line = |line| {
                if let Some(on_line) = &mut on_line {
                    bar.suspend(|| on_line(shard, line));
                }
            };
            let report = inspect::log(dir, identity, shard, &mut progress, &mut on_line);
            bar.finish_and_clear();
            report
        };
        Ok(Logs((0..=last).map(read).collect::<Result<_, _>>()?))
    }
    /// The newest catalog of any shard. A node that has only ever had group 1 has none.
    pub(super) fn catalog(&self) -> Option<&Catalog> {
        self.0.iter().filter_map(|log| log.catalog.as_ref()).max_by_key(|catalog| catalog.version)
    }
    fn groups(&self, ids: &RangeInclusive<u32>) -> Vec<Listed<'_>> {
        let all =
            self.0.iter().enumerate().flat_map(|(shard, log)| log.groups.iter().map(move |g| (shard, g)));
        let mut groups: Vec<Listed<'_>> =
            all.filter(|(_, group)| ids.contains(&split(group.group).0)).collect();
        groups.sort_by_key(|(_, group)| split(group.group));
        groups
    }
    /// The name and the protocol of a group's class, as far as the log knows them.
    fn class_of(&self, id: u32) -> (Option<&str>, Option<&str>) {
        let group = untagged(GroupId(id));
        let Some(class) = self.catalog().and_then(|catalog| catalog.class_of(group)) else {
            return ((group == GROUP_ONE).then_some(DEFAULT_CLASS), None);
        };
        let mut eras = [class].into_iter().chain(class.era.previous.as_deref());
        (Some(&class.name), eras.find(|it| tagged(group, it.era.number).0 == id).map(|it| it.protocol.name()))
    }

    /// The top-level fields describe shard 0, except that `groups` covers all shards.
    fn json(&self, groups: &[Listed<'_>], total: usize) -> Value {
        let shard = |(shard, log): (usize, &LogReport)| {
            let mut fields = json!(LogReport { groups: Vec::new(), ..log.clone() });
            fields.as_object_mut().expect("a report is a struct").remove("groups");
            with(with(fields, "shard", json!(shard)), "groups_total", json!(log.groups.len()))
        };
        let group = |(shard, group): &Listed<'_>| {
            let (name, protocol) = self.class_of(group.group);
            let (id, era) = split(group.group);
            let fields =
                with(with(with(json!(group), "shard", json!(shard)), "group", json!(id)), "era", json!(era));
            with(with(fields, "name", json!(name)), "protocol", json!(protocol))
        };
        let mut report = shard((0, &self.0[0]));
        report["shards"] = self.0.iter().enumerate().map(shard).collect();
        report["groups"] = groups.iter().map(group).collect();
        report["groups_total"] = json!(total);
        report["catalog_version"] = json!(self.catalog().map(|catalog| catalog.version));
        report
    }

    fn text(&self, groups: &[Listed<'_>], total: usize) -> String {
        let mut text = String::new();
        for (shard, log) in self.0.iter().enumerate() {
            if 1 < self.0.len() {
                text += &format!("shard {shard}:\n");
            }
            text += &summary_text(log);
            for (_, group) in groups.iter().filter(|(of, _)| *of == shard) {
                text += &self.group_text(group);
            }
            text += &match &log.torn {
                Some(flaw) => {
                    format!("incomplete write after the last batch, which the next start discards: {flaw}\n")
                }
                None => "ends cleanly\n".to_string(),
            };
        }
        if groups.len() < total {
            text +=
                &format!("{} of {total} groups listed; use --group or --limit to see others\n", groups.len());
        }
        text
    }
    fn group_text(&self, group: &GroupReport) -> String {
        let vote = if group.vote { "term or view recorded" } else { "no term or view recorded" };
        let slots = match group.first <= group.last {
            true => format!("slots {} to {}", group.first, group.last),
            false => "no entries".to_string(),
        };
        let class = match self.class_of(group.group) {
            (Some(name), Some(protocol)) => format!(" ({name}, {protocol})"),
            _ => String::new(),
        };
        let archived = match group.archived_bytes {
            0 => String::new(),
            bytes => format!(", {bytes} bytes archived"),
        };
        let (id, era) = split(group.group);
        format!(
            "group {id}{class}: {slots}, compacted through {}, {vote}{archived}{}\n",
            group.floor,
            era_text(era)
        )
    }
}

fn summary_text(log: &LogReport) -> String {
    let LogReport {
        files, segments, batches, records, bytes, last_batch, generation, durable_through, ..
    } = log;
    let mut text = format!(
        "{files} files, {segments} segments in use; {batches} batches with {records} records, {bytes} bytes\n\
         last batch {last_batch} of generation {generation}, durable through {durable_through}\n"
    );
    if let Some(archive) = &log.archive {
        let (file, records) = (archive.file.display(), archive.records);
        text += &format!(
            "{file}: {records} records, {} bytes, {} of them live\n",
            archive.bytes, archive.live_bytes
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;
    use crate::inspect::Selection;
    use quorate_catalog::{Class, Definition, shard_of};
    use quorate_consensus::ProtocolKind;
    use quorate_core::base::{Body, NodeId, Term, Ticket};
    use quorate_core::wire::Record;
    use quorate_runtime::io::Driver;
    use quorate_runtime::io::memory::{Disk, MemoryDriver};
    use quorate_runtime::io::scratch::Scratch;
    use quorate_runtime::log::{self, Identity, Log, Options, superblock};

    const GROUPS: u32 = 10_000;

    /// Group 1, and the class `chat` with all other groups.
    fn catalog() -> Catalog {
        let protocol = ProtocolKind::DEFAULT;
        let default = Class::new_default(protocol, 1, [NodeId(1)].into_iter().collect(), 3);
        let chat = Definition { partitions: GROUPS - 1, ..Definition::new("chat", protocol, "chat:") };
        Catalog::genesis(Default::default(), default, &[chat])
    }

    /// Writes a data directory of two shards, in which every group has voted.
    fn write_node(dir: &Path) {
        let identity = Identity { cluster: [1; 16], node: NodeId(1) };
        superblock::create(dir, identity, 2).unwrap();
        for shard in 0..2 {
            let disk = Disk::shared();
            let mut driver = MemoryDriver::new(disk.clone());
            let usual = Options::usual(log::directory(dir, shard), identity, 1, false);
            let options = Options { shard, segment_bytes: 4 << 20, ..usual };
            let mut log = Log::recover(&mut driver, options, &mut |_| {}).unwrap();
            log.start(0, &mut driver).unwrap();
            let groups = (1..=GROUPS).map(GroupId).filter(|group| u16::from(shard_of(*group, 2)) == shard);
            let votes = groups.map(|group| Record::Vote { group, term: Term(1), vote: None });
            let records =
                [Record::Catalog { body: Body::new(catalog().encode().into()) }].into_iter().chain(votes);
            let mut records = records.zip(1..).map(|(record, ticket)| record.store(Ticket(ticket)));
            let mut completions = Vec::new();
            while 0 < log.append(&mut driver, &mut || records.next()) + driver.outstanding() {
                driver.reap(&mut completions);
                completions.drain(..).for_each(|completion| log.complete(completion, &mut driver));
            }
            let disk = disk.borrow();
            disk.paths().iter().for_each(|path| std::fs::write(path, disk.content(path).unwrap()).unwrap());
        }
    }

    #[test]
    fn the_groups_of_all_shards_are_named_selected_and_limited() {
        let scratch = Scratch::new("inspect-groups");
        let dir = scratch.path().join("node");
        write_node(&dir);
        let logs = Logs::read(&dir, None).unwrap();
        let selection = |group: &str| Selection { group: Some(group.into()), limit: 3 };
        let ids = |group| selection(group).ids(|| Ok(logs.catalog().cloned()));
        assert_eq!([ids("chat"), ids("default"), ids("7")].map(Result::unwrap), [2..=GROUPS, 1..=1, 7..=7]);
        assert_eq!(ids("chats").unwrap_err().exit, Exit::Usage);

        let groups = logs.groups(&(0..=u32::MAX));
        let report = logs.json(&groups[..3], groups.len());
        assert_eq!(
            (&report["groups_total"], &report["shards"][1]["groups_total"]),
            (&json!(10_000), &json!(5000))
        );
        assert_eq!(report["last_batch"], report["shards"][0]["last_batch"]);
        let second = ["group", "shard", "name", "vote"].map(|field| report["groups"][1][field].clone());
        assert_eq!(second, [json!(2), json!(1), json!("chat"), json!(true)]);
        let (text, protocol) = (logs.text(&groups[..3], groups.len()), ProtocolKind::DEFAULT.name());
        assert!(text.contains(&format!("\ngroup 2 (chat, {protocol}): no entries")), "{text}");
        assert!(text.contains("\nshard 1:\n") && text.contains("\n3 of 10000 groups listed"), "{text}");

        let args = LogArgs { dir, records: false, selection: selection("10001") };
        assert_eq!(run(&args, Output::Json).unwrap_err().exit, Exit::Usage);
    }
}
