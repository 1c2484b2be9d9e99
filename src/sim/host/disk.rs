//! The model disk of simulator level 1, with one stream of records, and snapshots. Each record has a
//! *ticket*, its running number. Writes finish in any order, but the disk reports only the *watermark*: the
//! ticket up to which all records are durable.
//!
//! A *marker* is the record with which a witness, a voter without data, replaces its entries up to a slot.

use super::acceptor_history::AcceptorHistory;
use super::ranges;
use bytes::Bytes;
use quorate_consensus::raft::Mark;
use quorate_consensus::{Fetched, registry};
use quorate_core::base::{Body, Digest, NodeId, Slot, SortedMap, SortedSet, Term, Ticket, View};
use quorate_core::wire::hop::{RecordKind, SnapshotId};
use quorate_core::wire::pbft::{Note, Vote, digest};
use quorate_core::wire::{Entry, Record};
use std::collections::VecDeque;

/// The records that were submitted in one turn.
struct Write {
    /// The ticket of the last record, which identifies the write.
    last: Ticket,
    records: Vec<Record>,
    is_done: bool,
}

/// A durable snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// The snapshot's group, slot, term and timestamp.
    pub id: SnapshotId,
    /// The encoded state.
    pub bytes: Bytes,
}

/// Makes the record's entry readable. The newest entry for a slot wins.
fn make_readable(seen: &mut SortedMap<Slot, Entry>, record: &Record) {
    if let Some(entry) = registry::logged_entry(record) {
        seen.insert(entry.slot, entry.clone());
    }
}

/// Returns the kind and slot of a record, which is all that the real log knows of it. Common records skip the
/// cost of encoding.
fn kind_and_slot(record: &Record) -> (RecordKind, Slot) {
    match record {
        Record::Entry { entry, .. } => (RecordKind::Entry, entry.slot),
        Record::Pbft { note, .. } if !matches!(note, Note::View { .. }) => (RecordKind::Note, note.place()),
        _ => {
            let stored = record.clone().store(Ticket::ZERO);
            (stored.kind, stored.place)
        }
    }
}

/// Returns the slot of a compaction or marker record, and whether the record resets the log.
fn compaction_of(record: &Record) -> Option<(Slot, bool)> {
    match record {
        Record::Compaction { slot, reset, .. } | Record::Marker { slot, reset, .. } => Some((*slot, *reset)),
        _ => None,
    }
}

/// Drops the entries at or below `slot`, or all entries if `reset` is set.
fn drop_compacted<T>(log: &mut SortedMap<Slot, T>, slot: Slot, reset: bool) {
    *log = if reset { SortedMap::new() } else { log.split_off(&slot.next()) };
}

/// A node's durable state and its pending writes.
#[derive(Default)]
pub(crate) struct Disk {
    /// The durable records, in the order of writing.
    stored: Vec<Record>,
    /// The writes above the watermark. Invariant: tickets rise.
    writes: VecDeque<Write>,
    /// The log as a fetch sees it, unfinished writes included.
    seen: SortedMap<Slot, Entry>,
    /// The log as a restart would see it. Only the terms are needed.
    durable_terms: SortedMap<Slot, Term>,
    /// A witness's newest durable marker.
    marker: Slot,
    /// A PBFT replica's durable votes by slot: view, digest, and whether it prepared.
    said: SortedMap<Slot, SortedSet<(View, Digest, bool)>>,
    /// The body digests of the durably stored values, by slot.
    values: SortedMap<Slot, Vec<Digest>>,
    /// The newest view that the replica has durably entered or requested.
    view: View,
    /// The newest durable term and vote.
    vote: (Term, Option<NodeId>),
    /// The snapshots, oldest first. The newest two are kept, and an older one as long as its chunks are
    /// requested. Otherwise a follower would never catch up if a transfer took longer than making two
    /// snapshots.
    snapshots: VecDeque<Snapshot>,
    /// The slot of the snapshot that was requested since the newest one was added.
    wanted: Option<Slot>,
    /// What a Paxos acceptor has made durable.
    pub(crate) acceptor: AcceptorHistory,
    /// Proofs that other nodes are Byzantine.
    pub proofs: Vec<Body>,
}

impl Disk {
    /// Starts writing a turn's records. Returns the ticket that identifies the write, or `None` if there are
    /// no records.
    pub fn write(&mut self, records: Vec<(Ticket, Record)>) -> Option<Ticket> {
        let last = records.last()?.0;
        let records: Vec<Record> = records.into_iter().map(|(_, record)| record).collect();
        for record in &records {
            match record {
                Record::Catalog { .. } | Record::Drop { .. } => unreachable!("it belongs to the shard"),
                Record::Vote { .. } => (),
                Record::Entry { entry, .. } => {
                    self.seen.split_off(&entry.slot);
                    self.seen.insert(entry.slot, entry.clone());
                }
                Record::Compaction { slot, reset, .. } | Record::Marker { slot, reset, .. } => {
                    drop_compacted(&mut self.seen, *slot, *reset)
                }
                _ => make_readable(&mut self.seen, record),
            }
        }
        self.writes.push_back(Write { last, records, is_done: false });
        Some(last)
    }

    /// Finishes a write. Returns the watermark if it has risen.
    pub fn finish(&mut self, write: Ticket) -> Option<Ticket> {
        let done = self.writes.iter_mut().find(|w| w.last == write)?;
        done.is_done = true;
        let mut watermark = None;
        while self.writes.front().is_some_and(|w| w.is_done) {
            let write = self.writes.pop_front().expect("there is one");
            write.records.into_iter().for_each(|record| self.keep(record));
            watermark = Some(write.last);
        }
        watermark
    }

    /// Finishes the writes up to the watermark of a log that several groups share.
    pub(crate) fn finish_through(&mut self, watermark: Ticket) {
        while let Some(write) = self.writes.front().map(|w| w.last).filter(|last| *last <= watermark) {
            self.finish(write);
        }
    }

    /// Returns the number of slots above the compaction index that have a durable record. A log cannot free
    /// these.
    pub(crate) fn live_slots(&self) -> usize {
        let compacted = self.stored.iter().rev().find_map(compaction_of).map(|(slot, _)| slot);
        self.durable_terms.len() + self.values.range(compacted.unwrap_or_default().next()..).count()
    }

    /// Finishes all pending writes.
    pub fn finish_all(&mut self) -> Option<Ticket> {
        let names: Vec<Ticket> = self.writes.iter().map(|w| w.last).collect();
        names.into_iter().filter_map(|name| self.finish(name)).last()
    }

    /// Returns the number of records that are not yet durable.
    pub fn unfinished(&self) -> usize {
        self.writes.iter().map(|w| w.records.len()).sum()
    }

    /// Simulates a power loss. The first `keep` pending records survive.
    pub fn crash(&mut self, keep: usize) {
        let records: Vec<Record> = self.writes.drain(..).flat_map(|w| w.records).take(keep).collect();
        records.into_iter().for_each(|record| self.keep(record));
        let mut seen = SortedMap::new();
        for record in &self.stored {
            match record {
                Record::Entry { entry, .. } if self.durable_terms.get(&entry.slot) != Some(&entry.term) => (),
                Record::Compaction { slot, reset, .. } => drop_compacted(&mut seen, *slot, *reset),
                _ => make_readable(&mut seen, record),
            }
        }
        self.seen = seen;
    }

    /// Returns the records that a restart would read.
    pub fn records(&self) -> Vec<Record> {
        self.stored.clone()
    }

    /// Drops the records that the newest compaction and vote records have made obsolete.
    pub fn compact(&mut self) {
        let compaction = self.stored.iter().rposition(|r| compaction_of(r).is_some());
        let Some((compaction, (slot, _))) =
            compaction.and_then(|at| Some((at, compaction_of(&self.stored[at])?)))
        else {
            return;
        };
        let reset = self.stored.iter().rposition(|r| compaction_of(r).is_some_and(|(_, reset)| reset));
        let placed: Vec<_> = self.stored.iter().map(kind_and_slot).collect();
        let vote = placed.iter().rposition(|(kind, _)| matches!(kind, RecordKind::Vote | RecordKind::View));
        let mut is_live = placed.iter().enumerate().map(|(at, (kind, place))| match kind {
            RecordKind::Vote | RecordKind::View => Some(at) == vote,
            RecordKind::Floor | RecordKind::Reset => at == compaction,
            _ => slot < *place && reset.is_none_or(|reset| reset < at),
        });
        self.stored.retain(|_| is_live.next().expect("one for each record"));
    }

    /// Whether a restart would have the entry `(slot, term)`, in the log or in a snapshot, or a marker for it.
    pub fn holds(&self, slot: Slot, term: Term) -> bool {
        self.has_content(slot, term) || slot <= self.marker
    }

    /// Like `holds`, but a marker does not count.
    pub(crate) fn has_content(&self, slot: Slot, term: Term) -> bool {
        self.durable_terms.get(&slot) == Some(&term)
            || self.snapshots.back().is_some_and(|s| slot <= s.id.slot)
    }

    /// Whether a restart would have any entry at `slot`.
    pub fn holds_some(&self, slot: Slot) -> bool {
        let covered = self.snapshots.back().map_or(self.marker, |s| s.id.slot);
        slot <= covered || self.durable_terms.contains_key(&slot)
    }

    /// The term and vote that a restart would have.
    pub fn vote(&self) -> (Term, Option<NodeId>) {
        self.vote
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshots.back()
    }

    /// Returns the position of the newest snapshot, from which a restart begins.
    pub fn mark(&self) -> Mark {
        let id = self.snapshots.back().map(|s| s.id).unwrap_or_default();
        Mark { slot: id.slot, term: id.term, stamp: id.stamp }
    }

    /// Adds a durable snapshot, unless it is no newer than the newest one.
    pub fn keep_snapshot(&mut self, snapshot: Snapshot) {
        if self.snapshots.back().is_none_or(|newest| newest.id.slot < snapshot.id.slot) {
            self.snapshots.push_back(snapshot);
            let (newest, wanted) = (self.snapshots.len(), self.wanted.take());
            let mut at = 0;
            self.snapshots.retain(|s| {
                at += 1;
                newest < at + 2 || wanted == Some(s.id.slot)
            });
        }
    }

    /// Reads a chunk of the snapshot at `slot`, or of the newest one if `slot` is `None`.
    pub fn chunk(&mut self, slot: Option<Slot>, offset: u64, bytes: usize) -> Fetched {
        let wanted = self.snapshots.iter().rev().find(|s| slot.is_none_or(|slot| s.id.slot == slot));
        let Some(Snapshot { id, bytes: whole }) = wanted.filter(|s| offset < s.bytes.len() as u64) else {
            return Fetched::Gone;
        };
        self.wanted = Some(id.slot);
        let start = offset as usize;
        let body = quorate_core::base::Body::new(whole.slice(start..whole.len().min(start + bytes)));
        let total = whole.len() as u64;
        Fetched::Chunk { slot: id.slot, term: id.term, stamp: id.stamp, offset, total, body }
    }

    /// Reads a chunk of the response to a request for a snapshot's ranges or its manifest.
    pub fn range_chunk(&mut self, slot: Slot, ranges: &[u8], offset: u64, bytes: usize) -> Fetched {
        let wanted = self.snapshots.iter().find(|s| s.id.slot == slot);
        let answer = wanted.and_then(|s| Some((s.id, ranges::answer(&s.bytes, ranges)?)));
        let Some((id, whole)) = answer.filter(|(_, whole)| offset < whole.len() as u64) else {
            return Fetched::Gone;
        };
        self.wanted = Some(slot);
        let (start, total) = (offset as usize, whole.len() as u64);
        let body = whole[start..whole.len().min(start + bytes)].to_vec();
        let SnapshotId { slot, term, stamp, .. } = id;
        Fetched::Chunk { slot, term, stamp, offset, total, body: Body::new(body.into()) }
    }

    /// Consecutive entries from `from` on.
    pub fn entries(&self, from: Slot, count: usize, bytes: usize) -> Fetched {
        let (mut entries, mut sum) = (Vec::<Entry>::new(), 0);
        for (entry, slot) in self.seen.range(from..).map(|(_, e)| e).zip(from.0..).take(count) {
            sum += entry.body.len();
            if entry.slot.0 != slot || (bytes < sum && !entries.is_empty()) {
                break;
            }
            entries.push(entry.clone());
        }
        if entries.is_empty() { Fetched::Gone } else { Fetched::Entries(entries) }
    }

    /// Whether a restart would find this vote as accepted, or as prepared if `prepared` is set.
    pub fn said(&self, view: View, vote: Vote, prepared: bool) -> bool {
        self.said.get(&vote.slot).is_some_and(|said| said.contains(&(view, vote.digest, prepared)))
    }

    /// Returns the views and digests that a restart would find as accepted at `slot`, or as prepared if
    /// `prepared` is set.
    pub fn voted(&self, slot: Slot, prepared: bool) -> impl Iterator<Item = (View, Digest)> + '_ {
        let said = self.said.get(&slot).into_iter().flatten();
        said.filter(move |said| said.2 == prepared).map(|(view, digest, _)| (*view, *digest))
    }

    /// Records a durable PBFT vote.
    fn say(&mut self, view: View, vote: Vote, prepared: bool) {
        self.said.entry(vote.slot).or_default().insert((view, vote.digest, prepared));
    }

    /// The view that a restart would know.
    pub fn view(&self) -> View {
        self.view
    }

    /// Whether a restart would have the value, in a note or in a snapshot.
    pub fn holds_value(&self, entry: &Entry) -> bool {
        let covered = self.snapshots.back().is_some_and(|s| entry.slot <= s.id.slot);
        covered || self.values.get(&entry.slot).is_some_and(|all| all.contains(&entry.body.digest()))
    }

    fn keep_note(&mut self, note: &Note) {
        match note {
            Note::View { view, .. } => self.view = *view,
            Note::PrePrepared { view, entry } => {
                self.say(*view, Vote { slot: entry.slot, digest: digest(entry) }, false);
                self.values.entry(entry.slot).or_default().push(entry.body.digest());
            }
            Note::Assigned { view, vote } => self.say(*view, *vote, false),
            Note::Prepared { view, vote } => self.say(*view, *vote, true),
            Note::Learned { entry } => {
                self.values.entry(entry.slot).or_default().push(entry.body.digest());
            }
            Note::Committed { .. } | Note::Checkpoint { .. } | Note::Passed { .. } | Note::Epoch { .. } => (),
        }
    }

    /// Makes a record durable.
    fn keep(&mut self, record: Record) {
        match &record {
            Record::Catalog { .. } | Record::Drop { .. } => unreachable!("it belongs to the shard"),
            Record::Vote { term, vote, .. } => self.vote = (*term, *vote),
            Record::Pbft { note, .. } => self.keep_note(note),
            Record::Entry { entry, .. } => {
                self.durable_terms.split_off(&entry.slot);
                self.durable_terms.insert(entry.slot, entry.term);
            }
            Record::Compaction { slot, reset, .. } => drop_compacted(&mut self.durable_terms, *slot, *reset),
            Record::Marker { slot, reset, .. } => {
                self.marker = *slot;
                drop_compacted(&mut self.durable_terms, *slot, *reset);
            }
            _ => {
                if let Record::Paxos { note, .. } = &record {
                    self.acceptor.keep(note);
                }
                if let Some(entry) = registry::logged_entry(&record) {
                    self.values.entry(entry.slot).or_default().push(entry.body.digest());
                }
            }
        }
        self.stored.push(record);
    }
}
