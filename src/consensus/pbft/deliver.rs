//! Hands the entries that PBFT has executed to the store (the state machine), in order and within a memory
//! budget. A slot is *executed* when PBFT has released its entry in order. The store applies it later.
//!
//! After a restart, most of their bodies are only in the log. They are read back in portions while the store
//! applies earlier entries, and newly executed entries queue behind them.

use super::Pbft;
use crate::{Fetch, Fetched, Outbox};
use quorate_core::base::{Digest, Instant, Slot};
use quorate_core::wire::{Entry, EntryKind, pbft};
use std::collections::VecDeque;

/// The maximum number of values in one read from the log.
const READ_ENTRIES_MAX: usize = 1024;
/// The maximum size of their bodies, in bytes. At least one value is always read.
const READ_BYTES_MAX: usize = 1 << 20;

/// An item in the queue for the store.
#[derive(Clone, Debug)]
enum Due {
    /// An entry to apply. While its body is only in the log, `stored` is the digest of the complete value.
    Entry { entry: Entry, stored: Option<Digest> },
    /// A request for the state's digest, and for a snapshot if `keep` is set.
    Digest { slot: Slot, keep: bool },
}

/// The queue of executed entries that wait for the store.
#[derive(Clone, Debug, Default)]
pub(super) struct Delivery {
    due: VecDeque<Due>,
    /// The total size of the bodies in `due` that are in memory.
    due_bytes: usize,
    /// The slots and body lengths of the entries that were handed over but not yet applied, in ascending
    /// order.
    given: VecDeque<(Slot, usize)>,
    /// The sum of the lengths in `given`, in bytes.
    given_bytes: usize,
    /// The last slot that the store has applied.
    applied: Slot,
    /// The entries up to here are not handed over, because the hierarchical protocol delivers them to the
    /// store itself (`recover::takeover`).
    pub skipped: Slot,
    /// When execution last had to wait for the store.
    pub lagged_at: Instant,
}

impl Due {
    /// Whether the item can be handed over now, because it needs no body from the log.
    fn is_here(&self) -> bool {
        !matches!(self, Due::Entry { stored: Some(_), .. })
    }
    /// The size of the body, if it is in memory.
    fn bytes(&self) -> usize {
        if let Due::Entry { entry, .. } = self { entry.body.len() } else { 0 }
    }
}

impl Delivery {
    /// Queues the next slot's entry. If its body is only in the log, `stored` is the digest of the complete
    /// value.
    pub fn push(&mut self, entry: Entry, stored: Option<Digest>) {
        if entry.slot <= self.skipped {
            return;
        }
        // An entry that carries only a timestamp has no body to read.
        let stored = stored.filter(|_| entry.kind == EntryKind::Batch);
        self.due_bytes += entry.body.len();
        self.due.push_back(Due::Entry { entry, stored });
    }
    /// Queues a request for the state's digest after the newest entry, and for a snapshot if `keep` is set.
    pub fn ask(&mut self, slot: Slot, keep: bool) {
        self.due.push_back(Due::Digest { slot, keep });
    }
    /// Records that the store has applied everything up to `slot`.
    pub fn applied(&mut self, slot: Slot) {
        self.applied = self.applied.max(slot);
        while self.given.front().is_some_and(|(first, _)| *first <= slot) {
            self.given_bytes -= self.given.pop_front().map_or(0, |(_, bytes)| bytes);
        }
    }
    /// Whether the store has applied everything.
    pub fn is_done(&self) -> bool {
        self.due.is_empty() && self.given.is_empty()
    }
    /// Frees unused capacity.
    pub fn shrink(&mut self) {
        self.due.shrink_to_fit();
        self.given.shrink_to_fit();
    }
    /// Empties the queue after the store has installed a snapshot that covers all of it.
    pub fn clear(&mut self) {
        let Delivery { applied, skipped, lagged_at, .. } = *self;
        *self = Delivery { applied, skipped, lagged_at, ..Delivery::default() };
    }
    /// Supplies the body of the first queued entry, if `read` is that entry.
    fn fill(&mut self, read: Entry) {
        if let Some(Due::Entry { entry, stored }) = self.due.front_mut()
            && entry.slot == read.slot
            && let Some(digest) = stored.take()
        {
            assert_eq!(digest, pbft::digest(&read), "nothing is written behind a slot's decided value");
            self.due_bytes += read.body.len();
            entry.body = read.body;
        }
    }
    /// Gives the store the queued items up to the first whose body is not in memory.
    fn hand_over(&mut self, out: &mut Outbox) {
        while self.due.front().is_some_and(Due::is_here) {
            match self.due.pop_front() {
                Some(Due::Entry { entry, .. }) => {
                    let bytes = entry.body.len();
                    self.due_bytes -= bytes;
                    // The store skips entries that an installed snapshot already covers.
                    if self.applied < entry.slot {
                        self.given.push_back((entry.slot, bytes));
                        self.given_bytes += bytes;
                    }
                    out.commit(entry);
                }
                Some(Due::Digest { slot, keep }) => out.digest(slot, keep),
                None => (),
            }
        }
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self) {
        assert_eq!(self.due_bytes, self.due.iter().map(Due::bytes).sum::<usize>());
        assert_eq!(self.given_bytes, self.given.iter().map(|(_, bytes)| bytes).sum::<usize>());
        assert!(self.due.front().is_none_or(|due| !due.is_here()), "what is here is handed over");
    }
}

impl Pbft {
    /// Whether more slots may be executed. The bytes on their way to the store have the same limit as the
    /// cache of values for peers.
    pub(super) fn may_execute(&self) -> bool {
        self.delivery.due_bytes + self.delivery.given_bytes <= self.options.cache_bytes_max
    }

    /// Restarts the stall timers while execution waits for the local store, so that no peer is blamed for the
    /// delay.
    pub(super) fn excuse_store_lag(&mut self, now: Instant) {
        if !self.may_execute() {
            (self.delivery.lagged_at, self.peers.executed_at) = (now, now);
        }
    }

    /// Hands over the next entries, and starts reading the bodies that are only in the log.
    pub(super) fn deliver(&mut self, out: &mut Outbox) {
        self.delivery.hand_over(out);
        let Some(Due::Entry { entry, .. }) = self.delivery.due.front() else { return };
        let (from, me, bytes_max) = (entry.slot, self.me, self.options.cache_bytes_max);
        // Queued bytes do not count towards the limit, because they cannot be handed over before this entry.
        if self.delivery.given_bytes <= bytes_max && self.reading.values().all(|(to, _)| *to != me) {
            let entries = self.delivery.due.iter().filter(|due| matches!(due, Due::Entry { .. }));
            let count = entries.take(READ_ENTRIES_MAX).take_while(|due| !due.is_here()).count();
            let job = self.job();
            self.reading.insert(job, (me, Vec::new()));
            out.ship(job, Fetch::Entries { from, count, bytes: READ_BYTES_MAX.min(bytes_max) });
        }
    }

    /// Handles the result of a log read. A snapshot installed in the meantime may have made it obsolete.
    pub(super) fn deliver_fetched(&mut self, found: Fetched, out: &mut Outbox) {
        let Fetched::Entries(entries) = found else { return };
        for entry in entries {
            self.delivery.fill(entry);
            self.delivery.hand_over(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Options, Setup};
    use super::*;
    use crate::{Input, Protocol};
    use quorate_core::base::{Body, GROUP_ONE, Instant, NodeId, Origin, Stamp};
    use quorate_core::crypto::Keyring;
    use quorate_core::wire::Batch;

    /// The snapshot is installed during a log read, and covers the entries that the read returns.
    #[test]
    fn entries_covered_by_an_installed_snapshot_are_not_awaited() {
        let (mut delivery, mut out) = (Delivery::default(), Outbox::default());
        out.enter(GROUP_ONE);
        delivery.applied(Slot(3));
        for slot in 1..=4 {
            let (kind, body) = (EntryKind::Batch, Body::new(vec![7; 10].into()));
            delivery.push(Entry { slot: Slot(slot), kind, body, ..Entry::default() }, None);
        }
        delivery.hand_over(&mut out);
        delivery.check();
        assert_eq!(delivery.given_bytes, 10);
        delivery.applied(Slot(4));
        assert_eq!(delivery.given_bytes, 0);
    }

    /// The entries that wait for the store are bounded in bytes, not only by the window.
    #[test]
    fn entries_for_a_slow_store_stay_within_the_memory_budget() {
        let (me, members) = (NodeId(1), [NodeId(1)].into_iter().collect());
        let (cluster, start_epoch, state) = Default::default();
        let options = Options { cache_bytes_max: 100, ..Options::default() };
        let (group, boot, keys) = (GROUP_ONE, 1, Keyring::modelled(me, members));
        let setup = Setup { cluster, group, me, members, boot, options, keys, start_epoch, state };
        let (now, mut replica, mut out) = (Instant::ZERO, Pbft::new(setup, Instant::ZERO), Outbox::default());
        out.enter(group);
        let origin = Origin { node: me, lane: 0, boot };
        for sequence in 1..=10 {
            let body = Body::new(vec![7; 40].into());
            let batch = Batch { origin, sequence, min_pending: sequence, body, ..Batch::default() };
            replica.step(now, Input::Propose { batch, clock: Stamp(1) }, &mut out);
        }
        assert!(out.refuse.is_empty());
        for applied in [0, 3, 6, 9] {
            replica.step(now, Input::Applied { slot: Slot(applied) }, &mut out);
            for _ in 0..4 {
                replica.settle(now, &mut out);
                replica.check();
                let ticket = out.last_ticket();
                replica.step(now, Input::Durable { ticket }, &mut out);
            }
            assert_eq!(replica.suspicion_at(), None, "it waits for nobody but its own store");
            let given: Vec<u64> = out.commits.drain(..).map(|commit| commit.entry.slot.0).collect();
            assert_eq!(given, (applied + 1..=10.min(applied + 3)).collect::<Vec<_>>());
        }
    }
}
