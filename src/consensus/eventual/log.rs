//! [`Log`]: the local log of one eventually consistent replica. It commits each entry once it is durable, and after a restart replays the entries above the snapshot.
//!
//! The log holds clients' batches, and *packets*: the updates and repair messages that the store must merge
//! or answer. The store answers with packets of its own, and a replay makes it produce those again. The core
//! drops them until the store has reported on the `Start` packet, which the core logs after each restart.

use crate::merging::TimeBounds;
use crate::{Fetch, Fetched, Outbox, RecoveryError};
use quorate_core::base::{JobId, NodeId, Origin, Slot, Stamp, Term, Ticket};
use quorate_core::limits::MIB;
use quorate_core::wire::crdt::{LANE, Packet};
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::{Batch, Entry, EntryKind, Record, level};
use std::collections::VecDeque;

/// The term of all entries. A restored backup begins in it too.
const TERM: Term = Term(1);
/// With this many entries or bytes not yet applied, the updates of peers wait, to leave capacity for clients.
const CONGESTED: (usize, usize) = (1024, 32 * MIB);
/// With this many entries or bytes not yet applied, batches are refused.
const FULL: (usize, usize) = (4096, 128 * MIB);
/// The entries and bytes of one read during the replay.
const FETCHED: (usize, usize) = (256, MIB);

/// The state that is built up while the log's records are replayed.
#[derive(Default)]
pub struct Replay {
    compacted: Slot,
    /// The log has all entries after `gap` up to `last`.
    gap: Slot,
    last: Slot,
    stamp: Stamp,
}

impl Replay {
    pub(super) fn record(&mut self, record: Record) -> Result<(), RecoveryError> {
        match record {
            Record::Entry { entry, .. } => {
                if entry.slot != self.last.next() {
                    self.gap = Slot(entry.slot.0.saturating_sub(1));
                }
                (self.last, self.stamp) = (entry.slot, entry.stamp);
            }
            Record::Compaction { slot, .. } => self.compacted = self.compacted.max(slot),
            Record::Vote { .. } => {}
            _ => return Err(RecoveryError::OtherProtocol),
        }
        Ok(())
    }
}

/// Invariant: `applied <= commit <= last`, and `recovered <= last`.
pub(super) struct Log {
    me: NodeId,
    memory_mib_max: u32,
    compacted: Slot,
    /// The last slot that was in the log at startup.
    recovered: Slot,
    last: Slot,
    /// The timestamp of the next entry.
    stamp: Stamp,
    /// The slot of the last entry that set the log's time back.
    rewound: Slot,
    commit: Slot,
    applied: Slot,
    /// The newest ticket (sequence number of a log write) that is durable.
    durable: Ticket,
    /// The entries above `recovered` that are not committed.
    uncommitted: VecDeque<(Ticket, Entry)>,
    /// The slot, size and timestamp of the entries above `recovered` that are not applied, and the sum of the sizes.
    unapplied: VecDeque<(Slot, usize, Stamp)>,
    unapplied_bytes: usize,
    /// The first slot of the last disk read of the replay, which is also that read's job id.
    fetch_from: Slot,
    fetch: FetchState,
}

/// The state of the replay's disk read. A failed read is repeated after the next `retry_fetch`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FetchState {
    Idle,
    Pending,
    Failed,
}

impl Log {
    pub fn recover(
        replay: &Replay,
        snapshot: SnapshotId,
        me: NodeId,
        memory_mib_max: u32,
    ) -> Result<Log, RecoveryError> {
        if snapshot.slot < replay.compacted {
            return Err(RecoveryError::Snapshot { compacted: replay.compacted, snapshot: snapshot.slot });
        }
        if snapshot.slot < replay.gap {
            return Err(RecoveryError::Entries { expected: snapshot.slot.next(), found: replay.gap.next() });
        }
        let last = replay.last.max(snapshot.slot);
        Ok(Log {
            me,
            memory_mib_max,
            compacted: replay.compacted,
            recovered: last,
            last,
            stamp: if snapshot.slot < replay.last { replay.stamp } else { snapshot.stamp },
            rewound: Slot::ZERO,
            commit: snapshot.slot,
            applied: snapshot.slot,
            durable: Ticket::ZERO,
            uncommitted: VecDeque::new(),
            unapplied: VecDeque::new(),
            unapplied_bytes: 0,
            fetch_from: Slot::ZERO,
            fetch: FetchState::Idle,
        })
    }

    /// Records the compaction of the log, in case a crash came between a snapshot and its compaction record.
    pub fn start(&mut self, out: &mut Outbox) {
        self.compact(self.commit, out);
    }
    pub fn last(&self) -> Slot {
        self.last
    }
    pub fn commit(&self) -> Slot {
        self.commit
    }
    /// Returns a slot at or below which lies every write that this replica has acknowledged or shown to a
    /// reader.
    pub fn read_index(&self) -> Slot {
        self.commit.max(self.recovered).max(self.rewound)
    }
    pub fn timestamp(&self) -> Stamp {
        self.stamp
    }
    pub fn last_applied(&self) -> Slot {
        self.applied
    }
    /// Returns a time before which the store has applied all entries.
    pub fn applied_until(&self) -> Stamp {
        self.unapplied.front().map_or(self.stamp, |(_, _, stamp)| self.stamp.min(*stamp))
    }
    pub fn is_applied(&self, slot: Slot) -> bool {
        slot <= self.applied
    }
    pub fn is_replaying(&self) -> bool {
        self.commit < self.recovered
    }
    pub fn is_congested(&self) -> bool {
        self.exceeds(CONGESTED)
    }
    pub fn is_full(&self) -> bool {
        self.exceeds(FULL)
    }
    fn exceeds(&self, (entries, bytes): (usize, usize)) -> bool {
        entries <= self.unapplied.len() || bytes <= self.unapplied_bytes
    }

    /// Advances the log's time, or sets it back if it exceeds `bounds`.
    ///
    /// A time that came from a fast clock must be undone once that clock is corrected, or keys would expire
    /// early from then on. The local clock alone may not set the time back: if it is slow, new deadlines
    /// would be in the past for the other replicas.
    pub fn set_clock(&mut self, clock: Stamp, bounds: Option<TimeBounds>, out: &mut Outbox) {
        if let Some(bounds) = bounds.filter(|bounds| bounds.is_exceeded_by(self.stamp)) {
            self.stamp = bounds.latest;
            self.append_empty(out);
            self.rewound = self.last;
        }
        self.stamp = self.stamp.max(clock);
    }

    fn append_empty(&mut self, out: &mut Outbox) {
        self.append(Entry { kind: EntryKind::Empty, ..Entry::default() }, out);
    }

    pub fn append_batch(&mut self, batch: Batch, clock: Stamp, out: &mut Outbox) {
        let Batch { origin, sequence, min_pending, body, .. } = batch;
        let kind = if sequence == 0 && body.is_empty() { EntryKind::Empty } else { EntryKind::Batch };
        self.stamp = self.stamp.max(clock);
        let memory_mib_max = self.memory_mib_max;
        self.append(
            Entry { kind, origin, sequence, min_pending, memory_mib_max, body, ..Entry::default() },
            out,
        );
        // The store sees a new feature level only with the next entry.
        if origin.lane == level::LANE {
            self.append_empty(out);
        }
    }

    /// Appends a packet for the store. The slot serves as the sequence number, so the session table admits
    /// every packet.
    pub fn append_packet(&mut self, Packet(body): Packet, out: &mut Outbox) -> Slot {
        let (origin, sequence) = (Origin { node: self.me, lane: LANE, boot: 0 }, self.last.next().0);
        let kind = EntryKind::Batch;
        self.append(Entry { kind, origin, sequence, min_pending: sequence, body, ..Entry::default() }, out);
        self.last
    }

    fn append(&mut self, entry: Entry, out: &mut Outbox) {
        self.last = self.last.next();
        let entry = Entry { term: TERM, slot: self.last, stamp: self.stamp, ..entry };
        self.unapplied.push_back((entry.slot, entry.body.len(), entry.stamp));
        self.unapplied_bytes += entry.body.len();
        let ticket = out.append(Record::Entry { group: out.group(), entry: entry.clone() });
        self.uncommitted.push_back((ticket, entry));
    }

    pub fn durable(&mut self, ticket: Ticket) {
        self.durable = ticket;
    }

    pub fn applied(&mut self, slot: Slot) {
        self.applied = self.applied.max(slot);
        while let Some(&(_, bytes, _)) = self.unapplied.front().filter(|(first, ..)| *first <= slot) {
            self.unapplied_bytes -= bytes;
            self.unapplied.pop_front();
        }
    }

    /// Compacts the log up to `slot`. Peers never read this log, so it need not keep anything that a snapshot
    /// holds.
    pub fn compact(&mut self, slot: Slot, out: &mut Outbox) {
        if self.compacted < slot {
            self.compacted = slot;
            out.append(Record::Compaction {
                group: out.group(),
                slot,
                term: TERM,
                stamp: Stamp::ZERO,
                reset: false,
            });
        }
    }

    pub fn fetched(&mut self, job: JobId, found: Fetched, out: &mut Outbox) {
        if self.fetch != FetchState::Pending || job.0 != self.fetch_from.0 {
            return;
        }
        self.fetch = FetchState::Failed;
        let Fetched::Entries(entries) = found else { return };
        for entry in entries {
            if entry.slot == self.commit.next() && self.is_replaying() {
                (self.commit, self.fetch) = (entry.slot, FetchState::Idle);
                out.commit(entry);
            }
        }
    }

    pub fn retry_fetch(&mut self) {
        if self.fetch == FetchState::Failed {
            self.fetch = FetchState::Idle;
        }
    }

    /// Commits the entries that have become durable. During the replay, starts the next disk read instead.
    pub fn settle(&mut self, out: &mut Outbox) {
        if self.is_replaying() {
            // The entries of one disk read are applied while the next read is under way.
            if self.fetch == FetchState::Idle && self.fetch_from <= self.applied.next() {
                (self.fetch_from, self.fetch) = (self.commit.next(), FetchState::Pending);
                let count = FETCHED.0.min((self.recovered.0 - self.commit.0) as usize);
                out.ship(
                    JobId(self.fetch_from.0),
                    Fetch::Entries { from: self.fetch_from, count, bytes: FETCHED.1 },
                );
            }
            return;
        }
        while self.uncommitted.front().is_some_and(|(ticket, _)| *ticket <= self.durable)
            && let Some((_, entry)) = self.uncommitted.pop_front()
        {
            self.commit = entry.slot;
            out.commit(entry);
        }
    }

    pub fn check(&self) {
        assert!(self.applied <= self.commit);
        assert_eq!(self.commit.max(self.recovered).0 + self.uncommitted.len() as u64, self.last.0);
        assert_eq!(self.unapplied_bytes, self.unapplied.iter().map(|(_, bytes, _)| bytes).sum::<usize>());
    }
}
