//! What is executed, on its way to the store: in order, and with no more bytes at a time than memory is meant for.
//!
//! After a start the log alone has most of it. That is read back in pieces while the store applies what came before, and what is executed
//! meanwhile waits behind it.

use super::Pbft;
use crate::{Fetch, Fetched, Outbox};
use quorate_core::base::{Digest, Instant, Slot};
use quorate_core::wire::{Entry, EntryKind, pbft};
use std::collections::VecDeque;

/// Most values that are read back at a time.
const READ_ENTRIES_MAX: usize = 1024;
/// Most bytes of their bodies, but at least one value.
const READ_BYTES_MAX: usize = 1 << 20;

/// Something for the store.
#[derive(Clone, Debug)]
enum Due {
    /// An entry. While the log alone has its body, the digest of the value that has it.
    Entry { entry: Entry, stored: Option<Digest> },
    /// The state's digest is wanted, and perhaps a snapshot.
    Digest { slot: Slot, keep: bool },
}

/// The queue of executed entries that wait for the store.
#[derive(Clone, Debug, Default)]
pub(super) struct Delivery {
    due: VecDeque<Due>,
    /// Of the bodies of `due` that are in memory.
    due_bytes: usize,
    /// Handed over and not applied yet: slots, which rise, and how long their bodies are.
    given: VecDeque<(Slot, usize)>,
    /// The sum of the lengths in `given`, in bytes.
    given_bytes: usize,
    /// Up to where the store has come.
    applied: Slot,
    /// The entries up to here reach the store by another way (`recover::takeover`), and are not handed over.
    pub skipped: Slot,
    /// When execution last waited for it.
    pub lagged_at: Instant,
}

impl Due {
    fn is_here(&self) -> bool {
        !matches!(self, Due::Entry { stored: Some(_), .. })
    }
    /// Bytes of the body that is here.
    fn bytes(&self) -> usize {
        if let Due::Entry { entry, .. } = self { entry.body.len() } else { 0 }
    }
}

impl Delivery {
    /// The next slot's entry. If the log alone has its body, `stored` is the digest of the value that has it.
    pub fn push(&mut self, entry: Entry, stored: Option<Digest>) {
        if entry.slot <= self.skipped {
            return;
        }
        // What carries a stamp alone has none.
        let stored = stored.filter(|_| entry.kind == EntryKind::Batch);
        self.due_bytes += entry.body.len();
        self.due.push_back(Due::Entry { entry, stored });
    }
    /// The state's digest is wanted after the newest entry, and perhaps a snapshot.
    pub fn ask(&mut self, slot: Slot, keep: bool) {
        self.due.push_back(Due::Digest { slot, keep });
    }
    /// The store has come to `slot`.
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
    /// The store has a state that came whole, of a slot above all that is due.
    pub fn clear(&mut self) {
        let Delivery { applied, skipped, lagged_at, .. } = *self;
        *self = Delivery { applied, skipped, lagged_at, ..Delivery::default() };
    }
    /// What the log has given back, if it is next.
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
    /// Gives the store what is here and next.
    fn hand_over(&mut self, out: &mut Outbox) {
        while self.due.front().is_some_and(Due::is_here) {
            match self.due.pop_front() {
                Some(Due::Entry { entry, .. }) => {
                    let bytes = entry.body.len();
                    self.due_bytes -= bytes;
                    // The store passes over what a state that came whole has brought it.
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
    /// Whether more may be executed: as much may be on its way to the store as stays in memory for others.
    pub(super) fn may_execute(&self) -> bool {
        self.delivery.due_bytes + self.delivery.given_bytes <= self.options.cache_bytes_max
    }

    /// Nobody else is to blame for what waits for the own store.
    pub(super) fn heed_store(&mut self, now: Instant) {
        if !self.may_execute() {
            (self.delivery.lagged_at, self.peers.executed_at) = (now, now);
        }
    }

    /// Hands over what is next, and asks the log for what it alone has.
    pub(super) fn deliver(&mut self, out: &mut Outbox) {
        self.delivery.hand_over(out);
        let Some(Due::Entry { entry, .. }) = self.delivery.due.front() else { return };
        let (from, me, bytes_max) = (entry.slot, self.me, self.options.cache_bytes_max);
        // What waits behind it does not count, for that cannot go before.
        if self.delivery.given_bytes <= bytes_max && self.reading.values().all(|(to, _)| *to != me) {
            let entries = self.delivery.due.iter().filter(|due| matches!(due, Due::Entry { .. }));
            let count = entries.take(READ_ENTRIES_MAX).take_while(|due| !due.is_here()).count();
            let job = self.job();
            self.reading.insert(job, (me, Vec::new()));
            out.ship(job, Fetch::Entries { from, count, bytes: READ_BYTES_MAX.min(bytes_max) });
        }
    }

    /// The log has answered. A state that came whole meanwhile may have gone past it.
    pub(super) fn read_on(&mut self, found: Fetched, out: &mut Outbox) {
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

    /// It came while the log was read, and lies above what that gives back.
    #[test]
    fn what_a_state_has_brought_the_store_is_not_waited_for() {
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

    /// What waits there is bounded by bytes, and not by the window alone.
    #[test]
    fn a_slow_store_is_given_no_more_than_memory_is_meant_for() {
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
