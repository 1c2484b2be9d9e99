//! [`Journal`]: the engine's view of the log, from which `log`, `voted_for` and the indexes are read.
//!
//! The protocol orders batches, each in one *slot*. A caller sees *indexes*: each command of a batch that
//! takes effect gets one index, and so does every entry without such commands. The state machine counts them,
//! so they are equal on all replicas.
//!
//! The replica reports entries when it appends or commits them, and the state machine when it applies them.
//! Both lock once per batch. Bodies are shared with the node, not copied.

use super::status::seconds;
use super::{LogEntry, batch};
use bytes::Bytes;
use quorate_core::base::{NodeId, Slot, Stamp, Term, lock};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::{Entry, EntryKind, Record};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

/// The most bytes of applied batches that are kept. Older ones leave the journal before a snapshot covers them.
const APPLIED_BYTES_MAX: usize = 64 << 20;
/// The approximate memory that a retained batch needs in addition to its body.
const BATCH_OVERHEAD: usize = 128;
/// The most snapshots in progress whose position is remembered until they are durable.
const SNAPSHOTS_BEGUN_MAX: usize = 8;

/// A point in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Position {
    pub slot: Slot,
    /// The index of the slot's last command.
    pub index: u64,
    pub timestamp: Stamp,
}

#[derive(Clone)]
struct Batch {
    slot: Slot,
    term: Term,
    timestamp: Stamp,
    /// Empty for the protocol's own entries.
    body: Bytes,
}

/// All clones are the same journal.
#[derive(Clone, Default)]
pub(super) struct Journal(Arc<Mutex<State>>);

#[derive(Default)]
pub(super) struct State {
    /// The vote in the newest term that the log records.
    pub vote: Option<NodeId>,
    /// The last position that the state machine has applied.
    pub applied: Position,
    /// The position of the newest durable snapshot.
    pub snapshot: Position,
    /// The number of snapshots that this node has made durable.
    pub snapshots: u64,
    /// The applied batches, each with its first index and its number of commands. Invariant: slots rise, up to `applied.slot`.
    retained: VecDeque<(Batch, u64, u64)>,
    retained_bytes: usize,
    /// Invariant: slots rise, from above `applied.slot`.
    unapplied: VecDeque<Batch>,
    /// The positions of the snapshots that were begun most recently, oldest first.
    snapshots_begun: VecDeque<Position>,
}

impl Journal {
    pub fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// The retained commands, and then the unapplied ones under the indexes that they will have if they all take effect.
    pub fn entries(&self) -> Vec<LogEntry> {
        // The node's threads must not wait while the commands are decoded.
        let (retained, unapplied, applied) = {
            let state = self.lock();
            (state.retained.clone(), state.unapplied.clone(), state.applied)
        };
        let mut entries = Vec::new();
        retained.iter().for_each(|(batch, first, _)| _ = batch.decode(*first, &mut entries));
        let mut next = applied.index + 1;
        for batch in &unapplied {
            next += batch.decode(next, &mut entries).max(1);
        }
        entries
    }
}

impl Batch {
    fn of(entry: &Entry) -> Batch {
        let has_commands = entry.kind == EntryKind::Batch && entry.origin.node != OPERATOR;
        let body = if has_commands { entry.body.bytes().clone() } else { Bytes::new() };
        Batch { slot: entry.slot, term: entry.term, timestamp: entry.stamp, body }
    }
    fn count(&self) -> u64 {
        batch::commands(&self.body).count() as u64
    }
    /// Appends its commands, and returns their number.
    fn decode(&self, first: u64, out: &mut Vec<LogEntry>) -> u64 {
        let before = out.len();
        out.extend(batch::commands(&self.body).zip(first..).map(|((client_id, command), index)| LogEntry {
            term: self.term.0,
            index,
            command: self.body.slice_ref(command),
            timestamp: seconds(self.timestamp),
            client_id: String::from_utf8_lossy(client_id).into_owned(),
        }));
        (out.len() - before) as u64
    }
}

impl State {
    /// Handles a record that the replica writes, or reads back at startup.
    pub fn record(&mut self, record: &Record) {
        match record {
            Record::Vote { vote, .. } => self.vote = *vote,
            Record::Entry { entry, .. } => {
                self.unapplied.truncate(self.unapplied.partition_point(|batch| batch.slot < entry.slot));
                self.commit(entry);
            }
            Record::Compaction { reset: true, .. } => self.unapplied.clear(),
            Record::Compaction { slot, .. } => self.drop_unapplied_through(*slot),
            _ => {}
        }
    }

    /// Handles an entry that the replica passes to the state machine.
    pub fn commit(&mut self, entry: &Entry) {
        if self.applied.slot < entry.slot
            && let Err(at) = self.unapplied.binary_search_by_key(&entry.slot, |batch| batch.slot)
        {
            self.unapplied.insert(at, Batch::of(entry));
        }
    }

    /// Records that the `count` commands of the batch at `position` have taken effect. `joined` is the
    /// reassembled body, if the batch came in parts. Returns the batch's term.
    pub fn apply(&mut self, position: Position, count: u64, joined: Option<&Bytes>) -> Term {
        let found = self.unapplied.binary_search_by_key(&position.slot, |batch| batch.slot);
        let batch = found.ok().map(|at| self.unapplied[at].clone());
        self.advance(position);
        let Some(mut batch) = batch else { return Term::ZERO };
        joined.into_iter().for_each(|body| batch.body = body.clone());
        let term = batch.term;
        self.retained_bytes += batch.body.len() + BATCH_OVERHEAD;
        self.retained.push_back((batch, position.index + 1 - count, count));
        while APPLIED_BYTES_MAX < self.retained_bytes {
            self.drop_oldest();
        }
        term
    }

    /// Records that the state machine has reached `position`.
    pub fn advance(&mut self, position: Position) {
        self.applied = position;
        self.drop_unapplied_through(position.slot);
    }

    /// Records that the state machine has loaded a snapshot.
    pub fn restore(&mut self, position: Position) {
        (self.snapshot, self.retained_bytes) = (position, 0);
        self.retained.clear();
        self.advance(position);
    }

    /// Records that the state machine begins a snapshot.
    pub fn begin_snapshot(&mut self, position: Position) {
        if self.snapshots_begun.len() == SNAPSHOTS_BEGUN_MAX {
            self.snapshots_begun.pop_front();
        }
        self.snapshots_begun.push_back(position);
    }

    /// Drops the batches that the durable snapshot of `slot` covers.
    pub fn compact(&mut self, slot: Slot) {
        let snapshots_begun = self
            .snapshots_begun
            .iter()
            .find(|snapshots_begun| snapshots_begun.slot == slot && self.snapshot.slot < slot);
        let Some(position) = snapshots_begun.copied() else { return };
        (self.snapshot, self.snapshots) = (position, self.snapshots + 1);
        while self.retained.front().is_some_and(|(batch, ..)| batch.slot <= slot) {
            self.drop_oldest();
        }
    }

    /// The number of commands that [`Journal::entries`] returns.
    pub fn commands(&self) -> u64 {
        let retained: u64 = self.retained.iter().map(|(.., count)| count).sum();
        retained + self.unapplied.iter().map(Batch::count).sum::<u64>()
    }

    /// The highest index that is known to be committed if `slot` is. An unapplied batch counts as one
    /// command, so the result never decreases.
    pub fn commit_index(&self, slot: Slot) -> u64 {
        self.applied.index + slot.0.saturating_sub(self.applied.slot.0)
    }

    /// Whether every index equals its slot.
    pub fn is_unbatched(&self) -> bool {
        self.applied.index == self.applied.slot.0 && self.unapplied.iter().all(|batch| batch.count() <= 1)
    }

    /// The earliest time that an entry after `slot` may have.
    pub fn timestamp_after(&self, slot: Slot) -> Stamp {
        let before = self.unapplied.iter().rfind(|batch| batch.slot <= slot);
        before.map_or(self.applied.timestamp, |batch| batch.timestamp)
    }

    fn drop_unapplied_through(&mut self, slot: Slot) {
        while self.unapplied.front().is_some_and(|batch| batch.slot <= slot) {
            self.unapplied.pop_front();
        }
    }

    fn drop_oldest(&mut self) {
        let (batch, ..) = self.retained.pop_front().expect("the caller has seen a batch");
        self.retained_bytes -= batch.body.len() + BATCH_OVERHEAD;
    }
}
