//! [`Learner`]: the chosen prefix of the log ("Paxos Made Simple", 2.3), and its delivery to the store.
//!
//! A ballot is a round and the proposer's member id. Operators see it as the term 64 × round + the proposer's
//! position (node id). A value keeps the term of the ballot that first proposed it, so terms can decrease
//! along the log. Proposers have different clocks, so the learner raises each timestamp to its predecessor's
//! when it delivers the entry.

use super::hash_entry;
use crate::raft::Options;
use crate::{Fetch, Outbox};
use quorate_core::base::{JobId, Slot, Stamp, Ticket};
use quorate_core::wire::Entry;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// The chosen values of all slots up to the commit index: in a snapshot, in the log, and the newest also in memory.
#[derive(Clone, Debug, Default)]
pub struct Learner {
    /// The log holds the chosen value of every slot above this one, up to `commit`.
    compacted: Slot,
    /// Invariant: `compacted <= applied <= delivered <= commit`.
    applied: Slot,
    delivered: Slot,
    commit: Slot,
    /// The timestamp of the entry at `delivered`.
    stamp: Stamp,
    /// The newest values, which end at `commit`, each with the ticket (sequence number) of its log write. A
    /// value that is not durable yet is never evicted.
    cache: VecDeque<(Entry, Ticket)>,
    /// The size of the bodies in `cache`.
    bytes: usize,
    /// The size of all bodies that were chosen since the node started.
    grown: u64,
    /// The disk read of undelivered values that were evicted from the cache.
    job: Option<JobId>,
    /// The next such read waits until the store has applied this slot.
    resume: Slot,
}

impl Learner {
    /// Every slot up to here is known to be chosen.
    pub(crate) fn commit(&self) -> Slot {
        self.commit
    }
    /// The last slot that the store has applied.
    pub(crate) fn applied(&self) -> Slot {
        self.applied
    }
    /// The last slot that has left the log.
    pub(crate) fn compacted(&self) -> Slot {
        self.compacted
    }
    /// The number of values in memory, and the size of their bodies.
    #[cfg(test)]
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.cache.len(), self.bytes)
    }
    /// The chosen value of `slot`, if it is in memory.
    pub(crate) fn get(&self, slot: Slot) -> Option<&Entry> {
        self.cache.get(slot.0.checked_sub(self.base().next().0)? as usize).map(|(entry, _)| entry)
    }
    /// The last slot that has left memory.
    pub(super) fn base(&self) -> Slot {
        Slot(self.commit.0 - self.cache.len() as u64)
    }
    pub(super) fn grown(&self) -> u64 {
        self.grown
    }

    /// Appends the chosen value of the slot after the commit index.
    pub(super) fn learn(&mut self, entry: Entry, ticket: Ticket) {
        assert_eq!(entry.slot, self.commit.next());
        self.commit = entry.slot;
        self.bytes += entry.body.len();
        self.grown += entry.body.len() as u64;
        self.cache.push_back((entry, ticket));
    }
    /// Moves the commit index over slots that the log does not hold.
    pub(super) fn skip_through(&mut self, slot: Slot) {
        assert!(self.commit < slot);
        self.cache.clear();
        (self.compacted, self.commit, self.bytes) = (slot, slot, 0);
    }
    /// Continues from a snapshot that the store has loaded.
    pub(super) fn restart_at(&mut self, slot: Slot, stamp: Stamp) {
        assert!(self.delivered <= slot && slot <= self.commit);
        (self.applied, self.delivered, self.stamp) = (slot, slot, stamp);
    }
    pub(super) fn advance_compaction(&mut self, up_to: Slot) {
        self.compacted = self.compacted.max(up_to);
        while self.base() < self.compacted {
            self.evict_first();
        }
    }
    /// Records the store's applied slot, capped at `delivered`. The store may report a snapshot's slot before
    /// the core learns that the snapshot is installed. `restart_at` must still run then, so that timestamps
    /// continue from the snapshot's.
    pub(super) fn note_applied(&mut self, slot: Slot) {
        self.applied = self.applied.max(slot.min(self.delivered));
    }
    pub(super) fn delivered(&self) -> Slot {
        self.delivered
    }

    /// Hands the store the chosen values in order, and reads back those that have left memory.
    pub(super) fn deliver(&mut self, options: &Options, next_job: &mut JobId, out: &mut Outbox) {
        while let Some(entry) = self.get(self.delivered.next()).cloned() {
            self.deliver_one(entry, out);
        }
        if self.delivered < self.commit && self.job.is_none() && self.resume <= self.applied {
            next_job.0 += 1;
            self.job = Some(*next_job);
            let count = options.catch_up_entries_max.min((self.base().0 - self.delivered.0) as usize);
            let (from, bytes) = (self.delivered.next(), options.catch_up_bytes_max);
            out.ship(*next_job, Fetch::Entries { from, count, bytes });
        }
    }
    /// Delivers one entry, with a timestamp no lower than its predecessor's. Proposers have different clocks,
    /// and a no-op has no time at all. Every learner raises the timestamps in the same way.
    fn deliver_one(&mut self, entry: Entry, out: &mut Outbox) {
        (self.delivered, self.stamp) = (entry.slot, self.stamp.max(entry.stamp));
        out.commit(Entry { stamp: self.stamp, ..entry });
    }
    /// Returns whether `job` is this learner's disk read, and if so marks it as finished.
    pub(super) fn ends_job(&mut self, job: JobId) -> bool {
        self.job.take_if(|own| *own == job).is_some()
    }
    /// Delivers values from the log, unless a snapshot has overtaken them.
    pub(super) fn deliver_fetched(&mut self, entries: Vec<Entry>, out: &mut Outbox) {
        self.resume = self.delivered;
        for entry in entries {
            if entry.slot == self.delivered.next() && entry.slot <= self.commit {
                self.deliver_one(entry, out);
            }
        }
    }

    /// Evicts durable values from memory: applied ones beyond the cache's limits, and unapplied ones beyond
    /// larger limits.
    pub(super) fn evict(&mut self, options: &Options, durable: Ticket) {
        while let Some((entry, _)) = self.cache.front().filter(|(_, ticket)| *ticket <= durable) {
            let exceeds = |entries, bytes| entries < self.cache.len() || bytes < self.bytes;
            let is_applied = entry.slot <= self.applied;
            if !(is_applied && exceeds(options.cache_entries_max, options.cache_bytes_max)
                || exceeds(options.unapplied_entries_max, options.unapplied_bytes_max))
            {
                break;
            }
            self.evict_first();
        }
    }
    fn evict_first(&mut self) {
        self.bytes -= self.cache.pop_front().map_or(0, |(entry, _)| entry.body.len());
    }
    /// Frees the cache. Every value must be durable.
    pub(super) fn shrink(&mut self) {
        (self.cache, self.bytes) = (VecDeque::new(), 0);
    }

    pub fn check(&self) {
        assert!(
            self.compacted <= self.applied && self.applied <= self.delivered && self.delivered <= self.commit
        );
        assert!(self.compacted <= self.base());
        assert!(self.cache.back().is_none_or(|(entry, _)| entry.slot == self.commit));
    }
    pub(super) fn hash_state(&self, to: &mut impl Hasher) {
        (self.compacted, self.applied, self.delivered, self.commit, self.job.is_some(), self.cache.len())
            .hash(to);
        self.cache.iter().for_each(|(entry, _)| hash_entry(entry, to));
    }
}
