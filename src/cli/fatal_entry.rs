//! `quorate inspect entry` and `quorate skip-entry`: the way out when a log entry crashes every node that applies it.

use super::exit::{Exit, Failure};
use super::output::Output;
use clap::Args;
use quorate_replica::groups::crash_loop::{EntryId, Skips, fatal_entries};
use quorate_replica::snapshot_files;
use quorate_replica::snapshot_files::load::snapshots;
use quorate_resp::skip::describe;
use quorate_runtime::log::inspect::identity;
use serde_json::json;
use std::io::ErrorKind;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

/// How much of an argument is shown without `--full`.
const ARGUMENT_BYTES_MAX: usize = 200;

#[derive(Args, Debug)]
pub(super) struct ShowArgs {
    /// The node's data directory
    dir: PathBuf,
    /// Print long arguments in full
    #[arg(long)]
    full: bool,
}

#[derive(Args, Debug)]
pub(super) struct SkipArgs {
    /// The node's data directory
    dir: PathBuf,
    /// The entry's id, from `quorate inspect entry`
    id: EntryId,
    /// Skip only the commands with these comma-separated numbers, and run the others
    #[arg(long, value_name = "N", value_delimiter = ',')]
    commands: Vec<NonZeroUsize>,
    /// Check that this node can skip the entry, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// The entries that have crashed the node, with their commands.
fn read(dir: &Path, argument_bytes_max: usize) -> Result<Vec<(EntryId, Vec<String>)>, Failure> {
    identity(dir)?;
    let entries = fatal_entries(dir).map_err(|error| Failure::io(dir, "read it", &error))?;
    Ok(entries.into_iter().map(|(id, body)| (id, describe(&body, argument_bytes_max))).collect())
}

pub(super) fn show(args: &ShowArgs, output: Output) -> Result<(), Failure> {
    let entries = read(&args.dir, if args.full { usize::MAX } else { ARGUMENT_BYTES_MAX })?;
    let (skips, mut text, mut listed) = (Skips::read(&args.dir)?, String::new(), Vec::new());
    for (id, lines) in &entries {
        text += &format!("entry {id} (group {}, slot {}):\n", id.group, id.slot);
        let mut commands = Vec::new();
        for (line, number) in lines.iter().zip(1..) {
            let is_skipped = skips.covers(*id, number);
            text += &format!("{number:>5}  {}{line}\n", if is_skipped { "(skipped) " } else { "" });
            commands.push(json!({"number": number, "text": line, "skipped": is_skipped}));
        }
        listed.push(
            json!({"id": id.to_string(), "group": id.group.0, "slot": id.slot.0, "commands": commands}),
        );
    }
    if entries.is_empty() {
        text += "no entry has crashed this node twice; if it has crashed once, start it again";
    }
    output.print(|| text.clone(), || json!({"entries": listed}));
    Ok(())
}

pub(super) fn skip(args: &SkipArgs, output: Output) -> Result<(), Failure> {
    let SkipArgs { dir, id, commands, dry_run } = args;
    let refuse = |why: String| Err(Failure::usage(why));
    // A node that was down has no copy of the entry, but must skip it too.
    for (known, lines) in
        read(dir, 0)?.iter().filter(|(known, _)| (known.group, known.slot) == (id.group, id.slot))
    {
        if known != id {
            return refuse(format!("the entry at that slot is {known}, not {id}; check the id"));
        }
        if let Some(number) = commands.iter().find(|number| lines.len() < number.get()) {
            return refuse(format!(
                "--commands names {number}, but the last command of entry {id} is number {}; `quorate inspect entry` lists them",
                lines.len()
            ));
        }
    }
    let found = match snapshot_files::survey(&snapshots(dir), id.group) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        found => found.map_err(|error| Failure::io(&snapshots(dir), "read it", &error))?,
    };
    if let Some(snapshot) = found.iter().find(|snapshot| id.slot <= snapshot.slot) {
        return refuse(format!(
            "this node is past entry {id}: it has a snapshot at slot {}. If it has executed the entry, no replica may skip it; \
             replace the nodes that crash instead",
            snapshot.slot
        ));
    }
    let skips = Skips::read(dir)?;
    if !dry_run {
        let numbers = commands.iter().map(|number| number.get()).collect();
        skips.record(dir, *id, numbers).map_err(|why| Failure::new(Exit::Io, why))?;
    }
    let text = || match dry_run {
        true => format!("this node can skip entry {id}"),
        false => format!(
            "this node skips entry {id} from its next start on; run the same command for every replica of group {}",
            id.group
        ),
    };
    output.print(text, || json!({"id": id.to_string(), "commands": commands, "recorded": !dry_run}));
    Ok(())
}
