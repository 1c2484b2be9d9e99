//! [`Search`]: finds a command in the log of a continuous backup, even inside transactions and other wrappers. Only a replay shows what a script calls, so for scripts it notes the slots that `control::offline::continuous::search_scripts` must replay.
//!
//! A *row* holds the entries of one group in one log object. An *upload* is a long command that arrives in
//! chunks over several entries.

use super::super::objects::Row;
use super::{Failure, Found, Kind, Verified, failure};
use quorate_core::wire::{Entry, EntryKind};
use quorate_resp::batch::{Command, Frames};
use quorate_resp::blob::Reference;
use quorate_resp::command::{self, Flags, Local};
use quorate_resp::coordination::{Message, Part, Verb, unnamed};
use quorate_resp::{Op, database, table};
use std::collections::{BTreeMap, BTreeSet};

/// The most commands that a search returns. It keeps the newest.
pub(crate) const FOUND_MAX: usize = 1000;
/// The recursion limit, which is needed because a client chooses the bytes. It exceeds the nesting that the
/// store accepts.
const DEPTH_MAX: usize = 8;
/// The store has dropped an upload long before it is idle for this long.
const UPLOAD_IDLE_MS_MAX: u64 = 30_000;

/// An entry's time, group and slot.
pub(crate) type Place = (u64, u32, u64);
/// The time of the last chunk, and the chunks.
type Upload = (u64, Vec<Vec<u8>>);

#[derive(Debug)]
pub(crate) struct Search {
    pub op: Op,
    /// The first key of each match, by entry, by whether a script called the command, and by position within
    /// the entry.
    hits: BTreeMap<(Place, bool, usize), Option<String>>,
    /// By group, the slots to replay. Each row with scripts maps its first such slot to its last, and that
    /// entry's time.
    pub scripts: BTreeMap<u32, BTreeMap<u64, (u64, u64)>>,
    /// The unfinished uploads, by group and id.
    uploads: BTreeMap<(u32, Vec<u8>), Upload>,
    /// The eventually consistent groups, which have no log to search.
    eventual: BTreeSet<u32>,
}

/// The matches in one entry.
#[derive(Default)]
struct Seen {
    place: Place,
    keys: Vec<Option<String>>,
    has_script: bool,
}

/// Formats a key for the list of matches.
pub(crate) fn shown(key: &[u8]) -> String {
    database::split(key).0.escape_ascii().to_string()
}

impl Search {
    pub fn new(name: &str) -> Result<Search, Failure> {
        let op = match table::find(name.as_bytes()).map(|row| row.kind) {
            Some(command::Kind::Data(op)) => Some(op),
            Some(command::Kind::Local(Local::Multi)) => Some(Op::Exec),
            Some(command::Kind::Local(Local::Acl)) => Some(Op::SetAcl),
            _ => Op::ALL.iter().copied().find(|op| op.name().eq_ignore_ascii_case(name)),
        };
        let cure = "name a command that writes, like DEL or FLUSHALL, without its arguments";
        let op = op.filter(|op| !op.is_read());
        let op =
            op.ok_or_else(|| failure(Kind::Usage, format!("the log has no command {name:?}; {cure}")))?;
        let (hits, scripts, uploads, eventual) = Default::default();
        Ok(Search { op, hits, scripts, uploads, eventual })
    }

    /// Takes the next object of the log.
    pub fn add(&mut self, rows: &[Row], entries: &[(Row, Vec<Entry>)]) {
        self.eventual.extend(rows.iter().filter(|row| row.is_eventual).map(|row| row.group));
        for (Row { group, through_ms, .. }, entries) in entries {
            let mut first_script = None;
            for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Batch) {
                let (time, slot) = (entry.stamp.0, entry.slot.0);
                let mut seen = Seen { place: (time, *group, slot), ..Seen::default() };
                self.batch(&mut seen, entry.body.bytes(), 0);
                self.record(seen.place, false, seen.keys);
                if seen.has_script && !self.op.flags().has(Flags::NOSCRIPT) {
                    let last = self
                        .scripts
                        .entry(*group)
                        .or_default()
                        .entry(*first_script.get_or_insert(slot))
                        .or_default();
                    *last = (slot, time).max(*last);
                }
            }
            self.uploads.retain(|(owner, _), (time, _)| {
                owner != group || *through_ms < time.saturating_add(UPLOAD_IDLE_MS_MAX)
            });
        }
    }

    /// Takes the first keys of the commands that an entry has, or that its scripts have called.
    pub fn record(&mut self, place: Place, is_called: bool, keys: Vec<Option<String>>) {
        self.hits.extend(keys.into_iter().enumerate().map(|(at, key)| ((place, is_called, at), key)));
        // One extra match is kept, to show that the list is incomplete.
        (FOUND_MAX + 1..self.hits.len()).for_each(|_| _ = self.hits.pop_first());
    }

    pub fn finish(mut self, verified: &mut Verified) {
        if FOUND_MAX < self.hits.len() {
            self.hits.pop_first();
            verified.warnings.push(format!("only the newest {FOUND_MAX} commands are listed"));
        }
        if !self.eventual.is_empty() {
            let groups = Vec::from_iter(self.eventual.iter().map(u32::to_string)).join(", ");
            verified
                .warnings
                .push(format!("an eventual class has no log, so these groups were not searched: {groups}"));
        }
        let found =
            self.hits.into_iter().map(|(((time_ms, group, _), ..), key)| Found { time_ms, group, key });
        verified.found = found.collect();
    }

    fn batch(&mut self, seen: &mut Seen, batch: &[u8], depth: usize) {
        for frame in Frames::new(batch).take_while(|_| depth < DEPTH_MAX) {
            if let Some(command) = frame.command() {
                self.command(seen, command, depth + 1);
            } else if let Some(message) = Message::decode(&frame) {
                self.message(seen, message, depth + 1);
            }
        }
    }

    fn command(&mut self, seen: &mut Seen, outer: Command<'_>, depth: usize) {
        let command = unnamed(outer);
        if [outer.op, command.op].contains(&self.op) && seen.keys.len() <= FOUND_MAX {
            seen.keys.push(command.keys().next().map(shown));
        }
        let mut args = command.args();
        let [first, second, third] = [(); 3].map(|()| args.next().unwrap_or_default());
        match command.op {
            Op::Eval | Op::Evalsha => seen.has_script = true,
            Op::Exec | Op::Deferred => self.batch(seen, second, depth),
            Op::Stage => second
                .try_into()
                .into_iter()
                .for_each(|index| self.add_chunk(seen, first, u32::from_le_bytes(index), third)),
            Op::Staged => {
                let (_, mut chunks) = self.uploads.remove(&(seen.place.1, first.into())).unwrap_or_default();
                let parts = Reference::parse(second).into_iter().flat_map(Reference::parts);
                let body = Vec::from_iter(
                    parts.map_while(|part| chunks.get_mut(part.chunk as usize).map(std::mem::take)),
                );
                self.batch(seen, &body.concat(), depth);
            }
            _ => {}
        }
    }

    /// Searches a message of a transaction across partitions. The commands that its coordinator generates are
    /// left out, because they are not the client's: a `RENAME` would show as a `RESTORE`.
    fn message(&mut self, seen: &mut Seen, message: Message<'_>, depth: usize) {
        match message.verb {
            Verb::Prepare | Verb::Enqueue => {
                for part in Part::decode(message.body).iter() {
                    self.batch(seen, part.commands, depth);
                    self.batch(seen, part.program, depth);
                }
            }
            Verb::Script => seen.has_script = true,
            Verb::Run | Verb::Inline => {
                let mut step = Seen { place: seen.place, ..Seen::default() };
                self.batch(&mut step, message.body, depth);
                seen.has_script |= step.has_script;
            }
            Verb::Chunk => self.add_chunk(seen, message.extra, message.number, message.body),
            Verb::Large => {
                let (_, chunks) =
                    self.uploads.remove(&(seen.place.1, message.extra.into())).unwrap_or_default();
                self.batch(seen, &chunks.concat(), depth);
            }
            _ => {}
        }
    }

    fn add_chunk(&mut self, seen: &Seen, id: &[u8], index: u32, bytes: &[u8]) {
        let (time, chunks) = self.uploads.entry((seen.place.1, id.into())).or_default();
        *time = seen.place.0;
        chunks.extend((index as usize == chunks.len()).then(|| bytes.into()));
    }
}
