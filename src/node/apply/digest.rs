//! Computes state digests in steps: for the checkpoints that the protocol requests, and for the status when the group is idle.

use super::pace::Pace;
use super::{ApplyAgent, Observable};
use quorate_core::base::{Instant, Slot};
use quorate_core::machine::Applier;
use quorate_core::wire::hop::Digested;
use std::borrow::BorrowMut;
use std::collections::VecDeque;
use std::time::Duration;

const HASHED_BYTES_PER_TURN: usize = 16 << 10;
/// An unrequested digest begins after nothing was applied for this long.
const IDLE_BEFORE_DIGEST: Duration = Duration::from_secs(1);

/// The digests that the protocol has requested.
pub(super) struct Digests {
    /// A request that has not begun: its slot, and whether that state needs a snapshot too.
    pub requested: Option<(Slot, bool)>,
    /// The pace of the digest in progress, if the protocol waits for it.
    pace: Option<Pace>,
    /// The slot of the previous request, or of the last restored snapshot.
    previous: Slot,
    /// Finished digests that did not fit into the ring. The replica takes none while one of its own rings is full.
    unsent: VecDeque<Digested>,
}

impl Digests {
    pub fn after(previous: Slot) -> Digests {
        Digests { requested: None, pace: None, previous, unsent: VecDeque::new() }
    }
    /// A restored snapshot has replaced the state and abandoned the digest in progress.
    pub fn restart(&mut self, applied: Slot) {
        (self.pace, self.previous) = (None, applied);
    }
}

impl<M: Observable, S: BorrowMut<Applier<M>>> ApplyAgent<M, S> {
    /// Begins the requested digest. Returns false if it has to wait; no entry is applied meanwhile.
    pub(super) fn begin_requested_digest(&mut self, slot: Slot, with_snapshot: bool) -> bool {
        let applied = self.applier().applied();
        // Either a snapshot must first fill a gap, or the previous digest is unfinished and the protocol must not run ahead of it.
        if applied < slot || self.applier().digesting().is_some() {
            return false;
        }
        // New members start from the snapshot that begins an epoch, so it cannot be skipped in favour of one in progress.
        let begins_epoch = self.applier().sessions().members().now().is_some_and(|(since, _)| *since == slot);
        if with_snapshot && slot == applied && begins_epoch && !self.snapshots.is_idle() {
            return false;
        }
        self.digests.requested = None;
        if slot == applied {
            if with_snapshot && self.snapshots.is_idle() {
                self.begin_snapshot(begins_epoch);
            }
            self.applier_mut().begin_digest();
            // The whole group waits for the first digest of an epoch, so that one is not paced.
            let nodes = if begins_epoch { 0 } else { self.applier().machine().digest_remaining() };
            self.digests.pace = Some(Pace::of_digest(self.now, self.digests.previous, slot, nodes));
            self.digests.previous = slot;
        }
        true
    }

    /// Begins a digest once nothing has been applied for a while.
    pub(super) fn begin_idle_digest(&mut self) -> usize {
        let is_busy = self.applier().digesting().is_some();
        if is_busy || !self.is_digest_outdated() || self.now < self.last_change.after(IDLE_BEFORE_DIGEST) {
            return 0;
        }
        self.applier_mut().begin_digest();
        1
    }

    /// Continues the digest in progress.
    pub(super) fn step_digest(&mut self) -> usize {
        if self.applier().digesting().is_none() || self.is_digest_on_schedule() {
            return 0;
        }
        if let Some((slot, digest)) = self.applier_mut().digest_step(HASHED_BYTES_PER_TURN) {
            let prefix = digest.0.first_chunk().expect("a digest has 32 bytes");
            self.progress.digest.set(u64::from_be_bytes(*prefix));
            self.progress.digest_slot.set(slot.0);
            if self.digests.pace.take().is_some() {
                let group = self.applier().group();
                self.digests.unsent.push_back(Digested { group, slot, digest });
                self.send_digests();
            }
        }
        1
    }

    /// Sends finished digests to the replica, as far as the ring has space.
    pub(super) fn send_digests(&mut self) -> usize {
        let count = self.ports.digests.room().min(self.digests.unsent.len());
        for digested in self.digests.unsent.drain(..count) {
            assert!(self.ports.digests.push(digested).is_ok(), "the ring has space");
        }
        self.is_blocked |= !self.digests.unsent.is_empty();
        count
    }

    /// When a digest next needs a turn.
    pub(super) fn digest_deadline(&self) -> Option<Instant> {
        match self.digests.pace {
            Some(pace) => Some(pace.next(self.now)),
            None => self.is_digest_outdated().then(|| self.last_change.after(IDLE_BEFORE_DIGEST)),
        }
    }

    /// Whether the digest in progress may pause. It may not once the next one is due, because that blocks all entries.
    fn is_digest_on_schedule(&self) -> bool {
        let (applied, remaining) = (self.applier().applied(), self.applier().machine().digest_remaining());
        let is_urgent = self.digests.requested.is_some_and(|(slot, _)| slot <= applied);
        !is_urgent
            && self.digests.pace.is_some_and(|pace| pace.may_pause(self.now, applied.0, remaining as u64))
    }

    fn is_digest_outdated(&self) -> bool {
        self.progress.digest_slot.get() < self.applier().applied().0
    }
}
