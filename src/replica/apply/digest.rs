//! Computes state digests in steps: for the checkpoints that the protocol requests, for comparisons, and when the group is idle.

use super::HostedMachine;
use super::hosted::Hosted;
use super::pace::Pace;
use super::shared::Shared;
use quorate_core::base::{Instant, Slot};
use quorate_core::wire::hop::{Digested, Feedback};
use std::time::Duration;

const HASHED_BYTES_PER_TURN: usize = 16 << 10;

/// The digests that the protocol has requested.
pub(super) struct Digests {
    /// A pending request: its slot, and whether that state also needs a snapshot.
    pub requested: Option<(Slot, bool)>,
    /// The pace of the digest in progress, unless the group is idle.
    pace: Option<Pace>,
    /// Whether the protocol is waiting for the digest in progress.
    is_checkpoint: bool,
    /// Whether the other replicas compute the digest in progress too, so that it is compared as soon as it is
    /// done.
    is_due: bool,
    /// Whether the newest digest was made for a checkpoint and not compared. If the group then stays idle, it
    /// computes another for comparison.
    pub is_uncompared: bool,
    /// The slot of the previous request, or of the last restored snapshot.
    previous: Slot,
}

impl Digests {
    /// No digest in progress, for a state at the slot `previous`.
    pub fn after(previous: Slot) -> Digests {
        Digests {
            requested: None,
            pace: None,
            is_checkpoint: false,
            is_due: false,
            is_uncompared: false,
            previous,
        }
    }
    /// When the digest in progress next needs a turn.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        self.pace.map(|pace| pace.next(now))
    }
    /// Called after a restored snapshot replaces the state, which abandons the digest in progress.
    pub fn restart(&mut self, applied: Slot) {
        *self = Digests { requested: self.requested, ..Digests::after(applied) };
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// Begins the requested digest. Returns false if it has to wait; no entry is applied meanwhile.
    pub(super) fn begin_requested_digest(
        &mut self,
        shared: &mut Shared,
        slot: Slot,
        with_snapshot: bool,
    ) -> bool {
        if let Some(stop_slot) = self.applier().era().stop_slot {
            let is_taken = self.prepare_stopped(shared, stop_slot, slot, with_snapshot);
            if !is_taken || self.digests.requested.is_none() {
                return is_taken;
            }
        }
        let applied = self.applier().applied();
        // Either a snapshot must first fill a gap, or the previous digest is unfinished and the protocol must not run ahead of it.
        if applied < slot || self.applier().digesting().is_some() {
            return false;
        }
        // New members start from the snapshot that begins an epoch, so it cannot be skipped in favour of one in progress.
        let begins_epoch = self.applier().sessions().members().now().is_some_and(|(since, _)| *since == slot);
        let cannot_skip = begins_epoch || self.snapshots.is_export();
        if with_snapshot && slot == applied && cannot_skip && !self.snapshots.is_idle() {
            return false;
        }
        self.digests.requested = None;
        if slot == applied {
            if with_snapshot && self.snapshots.is_idle() {
                self.begin_snapshot(shared, begins_epoch);
            }
            self.begin_digest();
            // The whole group waits for the first digest of an epoch, so that one is not paced.
            let nodes = if begins_epoch { 0 } else { self.applier().machine().digest_remaining() };
            self.digests.pace = Some(Pace::of_digest(shared.now, self.digests.previous, slot, nodes));
            (self.digests.previous, self.digests.is_checkpoint) = (slot, true);
            self.digests.is_due = std::mem::take(&mut self.comparing.awaits_checkpoint);
        }
        true
    }

    pub(super) fn begin_digest(&mut self) {
        self.applier_mut().begin_digest();
        self.comparing.fix_fingerprint();
    }

    /// Begins a digest that the other replicas also compute. Requires that no digest is in progress.
    pub(super) fn begin_due_digest(&mut self, now: Instant, within: Duration) {
        self.begin_digest();
        let nodes = self.applier().machine().digest_remaining();
        (self.digests.pace, self.digests.is_due) = (Some(Pace::of_timed_digest(now, nodes, within)), true);
    }

    /// Continues the digest in progress.
    pub(super) fn step_digest(&mut self, shared: &mut Shared) -> usize {
        if self.applier().digesting().is_none() || self.is_digest_on_schedule(shared.now) {
            return 0;
        }
        if let Some((slot, digest)) = self.applier_mut().digest_step(HASHED_BYTES_PER_TURN) {
            let prefix = digest.0.first_chunk().expect("a digest has 32 bytes");
            self.status.digest.set(u64::from_be_bytes(*prefix));
            self.status.digest_slot.set(slot.0);
            self.digests.pace = None;
            let is_due = std::mem::take(&mut self.digests.is_due);
            let is_compared = is_due || !self.digests.is_checkpoint;
            self.digests.is_uncompared = !is_compared && !shared.compare_interval.is_zero();
            if is_compared {
                self.report_digest(shared, slot, digest, is_due);
            }
            if std::mem::take(&mut self.digests.is_checkpoint) {
                shared.unsent_feedback.push_back(Feedback::Digested(Digested {
                    group: self.id,
                    slot,
                    digest,
                }));
                shared.send_feedback();
            }
        }
        1
    }

    /// Whether the digest in progress may pause. It may not once the next one is due, because that blocks all entries.
    fn is_digest_on_schedule(&self, now: Instant) -> bool {
        let (applied, remaining) = (self.applier().applied(), self.applier().machine().digest_remaining());
        let is_urgent = self.digests.requested.is_some_and(|(slot, _)| slot <= applied)
            || self.is_switching()
            || self.comparing.blocks_entries();
        !is_urgent && self.digests.pace.is_some_and(|pace| pace.may_pause(now, applied.0, remaining as u64))
    }
}
