//! [`verify`]: reads all objects of a continuous backup, and says which moments it can restore.

use super::super::Progress;
use super::objects::{self, Checkpoint, NODES, Row};
use super::{Destination, Failure, Identities, Kind, Timeline, failure, in_parallel};
use quorate_core::wire::Entry;
use quorate_resp::batch::Frames;
use quorate_resp::coordination::{Message, Part};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The newest commands that a search returns.
const FOUND_MAX: usize = 1000;

/// What a continuous backup holds.
#[derive(Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Verified {
    /// The cluster's id.
    pub cluster: String,
    /// The spans that can be restored, in milliseconds since the Unix epoch.
    pub spans: Vec<[u64; 2]>,
    /// The number of checkpoints.
    pub checkpoints: usize,
    /// The size of all objects.
    pub bytes: u64,
    /// Whether any is encrypted.
    pub is_encrypted: bool,
    /// A sentence for each object that is damaged or missing. They do not count toward the spans.
    pub damaged: Vec<String>,
    /// The commands that were searched for, oldest first.
    pub found: Vec<Found>,
}

/// A command in the log.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Found {
    /// When its group's leader took it.
    pub time_ms: u64,
    /// That group.
    pub group: u32,
    /// Its first key, escaped.
    pub key: Option<String>,
}

/// The first key of each command with this name, also within a transaction across partitions.
fn find<'a>(entry: &'a Entry, name: &str) -> Vec<Option<&'a [u8]>> {
    let body = &entry.body.bytes()[..];
    let parts = Frames::new(body).filter_map(|frame| Part::decode(Message::decode(&frame)?.body));
    let batches = [body].into_iter().chain(parts.flat_map(|part| [part.commands, part.program]));
    let commands = batches.flat_map(Frames::new).filter_map(|frame| frame.command());
    commands.filter(|it| it.op.name().eq_ignore_ascii_case(name)).map(|it| it.keys().next()).collect()
}

/// The time, the group, the slot and the position in the entry, with the first key.
type Hit = ((u64, u32, quorate_core::base::Slot, usize), Option<String>);

/// Decodes every entry of an object, and returns the newest commands with that name.
fn search(name: &str, rows: &[Row], payload: &[u8], command: Option<&str>) -> Result<Vec<Hit>, Failure> {
    let mut found = Vec::new();
    let shown = |key: &[u8]| quorate_resp::database::split(key).0.escape_ascii().to_string();
    for (row, block) in objects::blocks(name, rows, payload)? {
        for entry in objects::entries(name, &row, block)? {
            let keys =
                command.into_iter().flat_map(|command| find(&entry, command)).take(FOUND_MAX).enumerate();
            found.extend(keys.map(|(at, key)| ((entry.stamp.0, row.group, entry.slot, at), key.map(shown))));
            found.drain(..found.len().saturating_sub(2 * FOUND_MAX));
        }
    }
    Ok(found)
}

/// Those whose whole chain is intact.
fn usable(checkpoints: &[Checkpoint], bad: &BTreeMap<String, String>) -> Vec<Checkpoint> {
    let is_intact = |it: &Checkpoint| {
        bad.range(it.part(0)..)
            .next()
            .is_none_or(|(name, _)| !name.starts_with(it.part(0).trim_end_matches('0')))
    };
    let is_usable = |it: &&Checkpoint| {
        let mut chain = checkpoints.iter().filter(|link| it.needs(link)).peekable();
        chain.peek().is_some_and(|root| root.taken_ms == it.root_ms) && chain.all(is_intact)
    };
    checkpoints.iter().filter(is_usable).copied().collect()
}

/// Without `identities`, it checks only the checksums of encrypted objects. `command` is the name of a command to search for.
pub fn verify(
    (destination, identities): (&Destination, &Identities),
    command: Option<&str>,
    progress: &mut dyn Progress,
) -> Result<Verified, Failure> {
    let mut verified = Verified { cluster: destination.require_cluster()?, ..Verified::default() };
    let (log, mut checkpoints) = (objects::list_log(destination)?, Checkpoint::list(destination)?);
    let nodes = destination.list(NODES)?.into_iter().filter(|name| objects::numbers::<1>(name).is_some());
    let parts = checkpoints.iter().flat_map(|it| (0..it.parts.min(1 << 20)).map(|part| it.part(part)));
    let names = Vec::from_iter(
        nodes.map(|name| format!("{NODES}/{name}")).chain(log.iter().map(|it| it.1.clone())).chain(parts),
    );
    let (mut rows, mut bad, mut found) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    let read = |name: &String| {
        let (header, payload, bytes) = identities.check(destination, name)?;
        if command.is_some() && payload.is_none() {
            return Err(failure(
                Kind::Usage,
                "the backup is encrypted, so --find needs its private key; pass --identity FILE",
            ));
        }
        let found =
            payload.map(|it| search(name, &header.rows, &it, command)).transpose()?.unwrap_or_default();
        Ok((header, bytes, found))
    };
    progress.begin(names.len());
    in_parallel(
        &names,
        |name| Ok(read(name)),
        |name, outcome| {
            match outcome {
                Err(why) if why.kind == Kind::Usage => return Err(why),
                Err(why) => _ = bad.insert(name.clone(), why.message),
                Ok((header, bytes, more)) => {
                    progress.add_bytes(bytes);
                    (verified.bytes, verified.is_encrypted) =
                        (verified.bytes + bytes as u64, verified.is_encrypted || header.is_encrypted);
                    rows.push(header.rows);
                    found.extend(more);
                    (FOUND_MAX..found.len()).for_each(|_| _ = found.pop_first());
                }
            }
            progress.step();
            Ok(())
        },
    )?;
    // Retention may have deleted objects meanwhile.
    let (log_now, checkpoints_now) =
        (BTreeSet::from_iter(objects::list_log(destination)?), Checkpoint::list(destination)?);
    log.iter().filter(|it| !log_now.contains(it)).for_each(|(_, name)| _ = bad.remove(name));
    for gone in checkpoints.extract_if(.., |it| checkpoints_now.binary_search(it).is_err()) {
        (0..gone.parts).for_each(|part| _ = bad.remove(&gone.part(part)));
    }
    let usable = usable(&checkpoints, &bad);
    let mut timeline = Timeline::new(&usable, &objects::list_dropped(destination)?);
    rows.iter().enumerate().for_each(|(object, rows)| timeline.add(object, rows));
    // A state that has not changed for long is valid for times at which the backup did not run yet.
    let begun = log.iter().map(|it| it.0).chain(checkpoints.iter().map(|it| it.taken_ms)).min().unwrap_or(0);
    let spans =
        timeline.spans().into_iter().filter(|[_, to]| begun <= *to).map(|[from, to]| [from.max(begun), to]);
    (verified.spans, verified.checkpoints, verified.damaged) =
        (spans.collect(), usable.len(), bad.into_values().collect());
    verified.found =
        found.into_iter().map(|((time_ms, group, ..), key)| Found { time_ms, group, key }).collect();
    Ok(verified)
}
