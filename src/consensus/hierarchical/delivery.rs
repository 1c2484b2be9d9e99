//! [`Delivery`]: hands the commits of the overlay (the PBFT group among the regions) from the region's Raft log to the store, in the same way on every node. It also requests the digest of every checkpoint and the snapshots, so all nodes of all regions have the same ones. A *position* is an index of the regional log, and a *slot* is an index of the overlay's log.

use super::journal::{Commit, Located};
use super::{Hierarchical, Job};
use crate::{Fetch, Fetched, Outbox};
use quorate_core::base::{Digest, Instant, Slot, SortedMap, Stamp};
use quorate_core::wire::Entry;
use std::collections::VecDeque;

/// The entries, and the bytes of their bodies, that may be on their way to the store. One entry always may.
const UNAPPLIED_ENTRIES_MAX: usize = 4096;
const UNAPPLIED_BYTES_MAX: usize = 32 << 20;
/// The size of one read of the regional log.
const FETCH_ENTRIES_MAX: u64 = 1024;
const FETCH_BYTES_MAX: usize = 1 << 20;
/// The number of checkpoints that are remembered. The overlay never has that many unstable ones.
const CHECKPOINTS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Delivery {
    /// The store has been given every slot up to this one, as an entry or in a state.
    pub delivered: Slot,
    pub applied: Slot,
    /// The slots on their way to the store, each with the length of its body, and the sum of those lengths.
    unapplied: VecDeque<(Slot, usize)>,
    unapplied_bytes: usize,
    /// Consecutive committed regional entries from disk.
    fetched: Vec<Entry>,
    is_fetching: bool,
    /// The store has loaded a state, and has not been asked for its digest yet.
    owes_digest: bool,
    digests: SortedMap<Slot, Digest>,
    /// The timestamps of the newest slots at which a snapshot was requested.
    snapshot_timestamps: SortedMap<Slot, Stamp>,
}

fn remember<T>(map: &mut SortedMap<Slot, T>, slot: Slot, value: T) {
    map.insert(slot, value);
    if CHECKPOINTS_MAX < map.len() {
        map.pop_first();
    }
}

impl Delivery {
    /// Records that the store has loaded the state at `slot`.
    pub fn jump_to(&mut self, slot: Slot, timestamp: Stamp) {
        (self.delivered, self.owes_digest) = (slot, slot != Slot::ZERO);
        self.set_applied(slot);
        remember(&mut self.snapshot_timestamps, slot, timestamp);
    }
    pub fn set_applied(&mut self, slot: Slot) {
        self.applied = self.applied.max(slot);
        let count = self.unapplied.iter().take_while(|(unapplied, _)| *unapplied <= slot).count();
        self.unapplied_bytes -= self.unapplied.drain(..count).map(|(_, bytes)| bytes).sum::<usize>();
    }
    pub fn set_digest(&mut self, slot: Slot, digest: Digest) {
        remember(&mut self.digests, slot, digest);
    }
    pub fn digest(&self, slot: Slot) -> Option<Digest> {
        self.digests.get(&slot).copied()
    }
    /// Returns the timestamp of the snapshot at `slot`, or `None` if this core has not requested that
    /// snapshot. Other nodes lack such a snapshot, so it serves only for a restart.
    pub fn snapshot_timestamp(&self, slot: Slot) -> Option<Stamp> {
        self.snapshot_timestamps.get(&slot).copied()
    }
    pub fn set_fetched(&mut self, found: Fetched) {
        self.is_fetching = false;
        self.fetched = if let Fetched::Entries(entries) = found { entries } else { Vec::new() };
    }
    pub fn is_idle(&self) -> bool {
        self.unapplied.is_empty() && !self.is_fetching
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        assert_eq!(self.unapplied_bytes, self.unapplied.iter().map(|(_, bytes)| bytes).sum::<usize>());
        assert!(self.unapplied.len() <= UNAPPLIED_ENTRIES_MAX);
    }
    fn is_full(&self) -> bool {
        UNAPPLIED_ENTRIES_MAX <= self.unapplied.len() || UNAPPLIED_BYTES_MAX <= self.unapplied_bytes
    }
}

impl Hierarchical {
    /// Gives the store the next commits from the journal. It stops when too many are unapplied, or when a
    /// body must first be read from disk.
    pub(super) fn deliver(&mut self, now: Instant, out: &mut Outbox) {
        if std::mem::take(&mut self.delivery.owes_digest) {
            self.request_digest(false, out);
        }
        while !self.delivery.is_full() {
            let slot = self.delivery.delivered.next();
            let Some(Commit { located, .. }) = self.journal.commit_at(slot) else {
                return self.delivery.fetched = Vec::new();
            };
            let Some(entry) = self.with_body(located, &self.delivery.fetched) else {
                let position = located.body_at.expect("an empty body is never missing");
                if !std::mem::replace(&mut self.delivery.is_fetching, true) {
                    self.fetch_bodies(position, Job::Delivery, out);
                }
                return;
            };
            let snapshot = self.journal.take_commit(slot).is_some_and(|commit| commit.snapshot);
            self.note_delivered(now, &entry, out);
            let delivery = &mut self.delivery;
            delivery.delivered = slot;
            // The store may have loaded a state that this core does not know of yet.
            if delivery.applied < slot {
                delivery.unapplied.push_back((slot, entry.body.len()));
                delivery.unapplied_bytes += entry.body.len();
            }
            if snapshot {
                remember(&mut delivery.snapshot_timestamps, slot, entry.stamp);
            }
            out.commit(entry);
            self.request_digest(snapshot, out);
        }
    }

    /// Requests a digest if the last delivered slot is a checkpoint, and with `snapshot` also a snapshot.
    fn request_digest(&self, snapshot: bool, out: &mut Outbox) {
        let slot = self.delivery.delivered;
        if slot.0.is_multiple_of(self.options.overlay.checkpoint_every) {
            out.digest(slot, snapshot);
        }
    }

    /// The whole entry, if its body is in Raft's cache or in `fetched`.
    pub(super) fn with_body(&self, located: &Located, fetched: &[Entry]) -> Option<Entry> {
        let Some(position) = located.body_at else { return Some(located.entry.clone()) };
        let from_disk = || fetched.get(position.0.checked_sub(fetched.first()?.slot.0)? as usize);
        let body = self.raft.log().get(position).or_else(from_disk)?.body.clone();
        Some(Entry { body, ..located.entry.clone() })
    }

    /// Reads the regional log from `from` on. It stops at the last committed entry, because later ones may still be replaced.
    pub(super) fn fetch_bodies(&mut self, from: Slot, job: Job, out: &mut Outbox) {
        let count = FETCH_ENTRIES_MAX.min(self.journal.position.0 - from.0 + 1) as usize;
        out.ship(self.begin_job(job), Fetch::Entries { from, count, bytes: FETCH_BYTES_MAX });
    }
}
