//! `quorate inspect`: reads a node's files offline, checks them, and changes nothing.

mod log;

use super::backup::verify::{self, VerifyArgs};
use super::exit::{Exit, Failure};
use super::fatal_entry;
use super::output::{Output, progress_bar, put};
use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use quorate_catalog::{Catalog, DEFAULT_CLASS};
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_replica::snapshot_files::format::{Part, Reader};
use quorate_replica::snapshot_files::{self, Found};
use quorate_runtime::log::{LogError, SuperblockError, inspect};
use quorate_store::snapshot::inspect::{Inspection, Summary};
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// What to read. Exit code 7 means that the files are damaged.
#[derive(Subcommand, Debug)]
pub enum InspectCommand {
    /// Verify and summarize the write-ahead log
    Log(LogArgs),
    /// Verify and summarize the snapshots
    Snapshot(SnapshotArgs),
    /// Show the node's identity and how often it has started
    Superblock(DirArgs),
    /// Verify and summarize a backup without restoring it
    ///
    /// Exits with 7 if the file is damaged.
    Backup(VerifyArgs),
    /// Show the commands of a log entry that has crashed the node twice
    Entry(fatal_entry::ShowArgs),
}

/// The arguments of an `inspect` subcommand that takes only a directory.
#[derive(Args, Debug)]
pub struct DirArgs {
    /// The node's data directory
    dir: PathBuf,
}

/// Where, and how much to print.
#[derive(Args, Debug)]
pub struct LogArgs {
    /// The node's data directory
    dir: PathBuf,
    /// Print every segment, batch and record, not only the summary
    #[arg(long)]
    records: bool,
    #[command(flatten)]
    selection: Selection,
}

/// The arguments of `inspect snapshot`.
#[derive(Args, Debug)]
pub struct SnapshotArgs {
    /// The node's data directory
    dir: PathBuf,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Args, Debug)]
struct Selection {
    /// Show only the group with this id, or the groups of the class with this name
    #[arg(long, value_name = "NAME|ID")]
    group: Option<String>,
    /// List at most this many groups
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
}

impl Selection {
    /// The ids of the selected groups. Only a name needs the `catalog`.
    fn ids(
        &self,
        catalog: impl FnOnce() -> Result<Option<Catalog>, Failure>,
    ) -> Result<RangeInclusive<u32>, Failure> {
        let Some(name) = &self.group else { return Ok(0..=u32::MAX) };
        if let Ok(id) = name.parse() {
            return Ok(id..=id);
        }
        match catalog()?.as_ref().and_then(|catalog| catalog.named(name).map(|class| catalog.whole(class))) {
            Some(class) => Ok(class.ids().start..=class.ids().end - 1),
            None if name == DEFAULT_CLASS => Ok(GROUP_ONE.0..=GROUP_ONE.0),
            None => {
                let why =
                    format!("the node's log knows no class named `{name}`; `inspect log` lists its groups");
                Err(Failure::usage(why))
            }
        }
    }
}

/// The number of bytes read at once.
const CHUNK_BYTES: usize = 1 << 20;
/// How many damaged snapshots an error message names.
const DAMAGED_MAX: usize = 10;

impl From<SuperblockError> for Failure {
    fn from(error: SuperblockError) -> Failure {
        let exit = match error {
            SuperblockError::Io { .. } | SuperblockError::Missing { .. } => Exit::Io,
            _ => Exit::CheckFailed,
        };
        Failure::new(exit, error.to_string())
    }
}
impl From<LogError> for Failure {
    fn from(error: LogError) -> Failure {
        if let LogError::Io { file: path, error: source } = &error
            && path.ends_with("superblock")
            && matches!(source.kind(), std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory)
        {
            return Failure::new(
                Exit::Io,
                format!(
                    "{} is not a node's data directory, because it has no superblock; name the one in node.dir, like node-1",
                    quorate_runtime::fs::parent(path).display()
                ),
            );
        }
        let exit = if matches!(error, LogError::Io { .. }) { Exit::Io } else { Exit::CheckFailed };
        Failure::new(exit, error.to_string())
    }
}

pub fn run(command: &InspectCommand, output: Output) -> Result<(), Failure> {
    match command {
        InspectCommand::Log(args) => log::run(args, output),
        InspectCommand::Snapshot(args) => snapshots(&args.dir, &args.selection, output),
        InspectCommand::Backup(args) => verify::run(args, output),
        InspectCommand::Entry(args) => fatal_entry::show(args, output),
        InspectCommand::Superblock(args) => superblock(&args.dir, output),
    }
}

fn superblock(dir: &Path, output: Output) -> Result<(), Failure> {
    let report = inspect::superblock(dir)?;
    output.print(
        || {
            let state = if report.established { "has a log" } else { "never started" };
            format!(
                "{}: cluster {}, node {}, generation {}, {state}\nfirst copy: {}\nsecond copy: {}",
                report.file.display(),
                report.cluster,
                report.node,
                report.generation,
                report.copies[0],
                report.copies[1]
            )
        },
        || json!(report),
    );
    let damaged = ["first", "second"].into_iter().zip(&report.is_valid).find(|(_, valid)| !**valid);
    damaged.map_or(Ok(()), |(which, _)| {
        let why = format!(
            "{}: the {which} copy is damaged; the node will start from the other copy and rewrite both. Check the disk, unless \
             power failed while the node was starting",
            report.file.display()
        );
        Err(Failure::new(Exit::CheckFailed, why))
    })
}

fn snapshots(dir: &Path, selection: &Selection, output: Output) -> Result<(), Failure> {
    // Accept a data directory or its snapshot directory.
    let folder = Some(dir.join("snapshots")).filter(|inner| inner.is_dir()).unwrap_or_else(|| dir.to_owned());
    let ids = selection.ids(|| Ok(log::Logs::read(dir, None)?.catalog().cloned()))?;
    let mut groups = snapshot_files::survey_all(&folder).map_err(|e| Failure::io(&folder, "read it", &e))?;
    groups.retain(|group, _| ids.contains(&group.0));
    if groups.is_empty() {
        output.print(|| format!("{}: no snapshot yet", folder.display()), || json!([]));
        return Ok(());
    }
    let mut damaged = Vec::new();
    let mut results: Vec<Value> = Vec::new();
    for (index, (group, found)) in groups.iter().enumerate() {
        let mut bases = Vec::new();
        for (age, snapshot) in found.iter().enumerate() {
            // A node reads at most the newest two snapshots. An older file that is the base of one of these
            // deltas has been verified with it, as far as it is needed.
            if 2 <= age && bases.contains(&snapshot.path) {
                continue;
            }
            let outcome = snapshot_of(snapshot)?;
            bases.extend(outcome.iter().flat_map(|intact| &intact.parts).map(|part| part.path.clone()));
            match outcome {
                Ok(_) if selection.limit <= index => {}
                Ok(summary) if output == Output::Text => put(&snapshot_text(snapshot, &summary)),
                Ok(summary) => results.push(snapshot_json(*group, snapshot, &summary)),
                Err(why) => {
                    results.push(json!({"file": snapshot.path, "group": group.0, "damage": why}));
                    damaged.push(format!("{}: {why}", snapshot.path.display()));
                }
            }
        }
    }
    if selection.limit < groups.len() {
        let (listed, all) = (selection.limit, groups.len());
        eprintln!("{listed} of {all} groups listed, and all verified; use --group or --limit to see others");
    }
    if DAMAGED_MAX < damaged.len() {
        let more = damaged.split_off(DAMAGED_MAX).len();
        damaged.push(format!("{more} more are damaged, which `-o json` lists"));
    }
    if output == Output::Json {
        put(&Value::Array(results).to_string());
    }
    match damaged.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::CheckFailed,
            format!(
                "{}; remove the file if an older snapshot is intact, or keep this node stopped; the other nodes continue without it",
                damaged.join("; ")
            ),
        )),
    }
}

/// A snapshot that has passed its check.
struct Intact {
    summary: Summary,
    /// Its own file, then the earlier snapshot files that it is a delta against.
    parts: Vec<Part>,
    is_compressed: bool,
}

/// Reads and verifies a whole snapshot. The inner error describes damage to its contents.
fn snapshot_of(found: &Found) -> Result<Result<Intact, String>, Failure> {
    let bar = bar("bytes of snapshot");
    let outcome = verify(&found.path, &bar);
    bar.finish_and_clear();
    match outcome {
        Err(error) if error.kind() != ErrorKind::InvalidData => {
            Err(Failure::io(&found.path, "read it", &error))
        }
        outcome => Ok(outcome.map_err(|damage| damage.to_string())),
    }
}

fn verify(path: &Path, bar: &ProgressBar) -> std::io::Result<Intact> {
    let damage = |damage| std::io::Error::new(ErrorKind::InvalidData, damage);
    let (mut reader, mut inspection) = (Reader::open(path)?, Inspection::of_any());
    bar.set_length(reader.size());
    for offset in (0..reader.size()).step_by(CHUNK_BYTES) {
        bar.set_position(offset);
        inspection.feed(&reader.read_at(offset, CHUNK_BYTES)?).map_err(damage)?;
    }
    let summary = inspection.finish().map_err(damage)?;
    Ok(Intact { summary, parts: reader.parts().to_vec(), is_compressed: reader.is_compressed() })
}

fn snapshot_text(found: &Found, intact: &Intact) -> String {
    let (s, disk_bytes) = (&intact.summary, intact.parts.iter().map(|part| part.bytes).sum::<u64>());
    let stored = match &intact.parts[1..] {
        _ if !intact.is_compressed => String::new(),
        [] => format!("\nstored in full, compressed to {disk_bytes} bytes"),
        bases => {
            let slots: Vec<String> = bases.iter().map(|base| base.slot.to_string()).collect();
            let (own, slots) = (found.bytes, slots.join(", "));
            format!(
                "\nstored as a delta of {own} bytes; with the files of slots {slots}, which it needs, {disk_bytes} bytes"
            )
        }
    };
    let objects = match (s.models, s.histories) {
        (0, 0) => String::new(),
        (models, histories) => format!("\n{models} models, {histories} version histories"),
    };
    let others = match [s.lists, s.sets, s.sorted_sets, s.streams, s.documents, s.pages] {
        [0, 0, 0, 0, 0, 0] => String::new(),
        [lists, sets, sorted, streams, documents, pages] => format!(
            "\n{lists} lists, {sets} sets, {sorted} sorted sets, {streams} streams, {documents} JSON documents, \
             {pages} pages of large collections"
        ),
    };
    format!(
        "{}: slot {}, {} bytes, intact\n{} strings, {} hashes with {} fields, {} keys with a TTL ({} expired), {} logical bytes\n\
         {} buckets in use, at most {} keys in one; longest value {} bytes{others}{objects}{stored}",
        found.path.display(),
        found.slot,
        s.bytes,
        s.strings,
        s.hashes,
        s.fields,
        s.deadlines,
        s.expired,
        s.memory,
        s.buckets,
        s.bucket_records_max,
        s.value_bytes_max
    )
}

fn snapshot_json(group: GroupId, found: &Found, intact: &Intact) -> Value {
    let (s, bases) = (&intact.summary, intact.parts[1..].iter().map(|base| &base.path).collect::<Vec<_>>());
    json!({
        "file": found.path, "group": group.0, "slot": found.slot.0, "bytes": s.bytes, "strings": s.strings, "hashes": s.hashes, "fields": s.fields,
        "models": s.models, "histories": s.histories,
        "lists": s.lists, "sets": s.sets, "sorted_sets": s.sorted_sets, "streams": s.streams, "documents": s.documents, "pages": s.pages,
        "deadlines": s.deadlines, "expired": s.expired, "logical_bytes": s.memory, "buckets": s.buckets,
        "bucket_records_max": s.bucket_records_max, "value_bytes_max": s.value_bytes_max,
        "file_bytes": found.bytes, "compressed": intact.is_compressed, "bases": bases,
    })
}

/// Returns a progress bar, shown only on a terminal.
fn bar(what: &'static str) -> ProgressBar {
    progress_bar(0, "{msg:>18} [{bar:40}] {binary_bytes} of {binary_total_bytes}").with_message(what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::init::{self, InitArgs};
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn a_fresh_node_has_a_superblock_and_a_damaged_one_fails_its_check() {
        let scratch = Scratch::new("inspect");
        init::create(&InitArgs::of(scratch.path(), 1)).unwrap();
        let data = scratch.path().join("node-1");
        superblock(&data, Output::Json).unwrap();
        std::fs::write(data.join("superblock"), [7; 8192]).unwrap();
        assert_eq!(superblock(&data, Output::Json).unwrap_err().exit, Exit::CheckFailed);
        assert_eq!(superblock(scratch.path(), Output::Json).unwrap_err().exit, Exit::Io);
    }

    #[test]
    fn an_invalid_snapshot_fails_its_check_and_is_named() {
        let scratch = Scratch::new("inspect-snapshot");
        let select = |group: Option<&str>| Selection { group: group.map(String::from), limit: 0 };
        snapshots(scratch.path(), &select(None), Output::Json).unwrap();
        let path = snapshot_files::path_of(scratch.path(), GroupId(2), quorate_core::base::Slot(7));
        std::fs::write(&path, b"these are not the bytes of a snapshot, but enough of them to be judged by")
            .unwrap();
        snapshots(scratch.path(), &select(Some("1")), Output::Json).unwrap();
        let failure = snapshots(scratch.path(), &select(None), Output::Json).unwrap_err();
        assert_eq!(failure.exit, Exit::CheckFailed);
        assert!(failure.message.starts_with(&path.display().to_string()), "{failure}");
    }
}
