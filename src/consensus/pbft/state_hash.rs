//! Hashes a PBFT replica's state for the model checker, which treats replicas with equal hashes as the same.
//! Times and absolute log positions are left out, because the checker lets any timeout fire at any moment.

use super::Pbft;
use super::slots::Place;
use quorate_core::base::{Arrange, Slot};
use std::hash::{Hash, Hasher};

impl Pbft {
    /// Hashes everything that determines the replica's behaviour. Call it only between turns, when no output
    /// is buffered. State transfers and client MACs are not supported.
    pub fn hash_state(&self, to: &mut impl Hasher) {
        let is_silent =
            self.pending_output.is_silent() && self.signing.is_done() && self.deferred.deadline().is_none();
        assert!(is_silent, "state is hashed only between turns, with no output pending");
        assert!(
            !self.transfer.is_coming() && !self.options.client_macs,
            "state is hashed only without a state transfer or client MACs"
        );
        (self.epochs.number, self.boundary()).hash(to);
        (self.view, self.active, self.executed, self.stamp, self.clock).hash(to);
        (self.assigned, self.assigned_timestamp, self.draining.is_some(), self.undurable_votes.len())
            .hash(to);
        self.schedule.iter().for_each(|batch| (batch.origin, batch.sequence, batch.min_pending).hash(to));
        self.past.from(Slot::ZERO).for_each(|(_, digest, _)| digest.hash(to));
        (self.slots.low(), self.slots.base(), self.slots.count(), self.bound).hash(to);
        for (slot, place) in self.slots.iter() {
            slot.hash(to);
            place.hash_state(to);
        }
        (self.suspicion_at().is_some(), self.changing.waits(), self.complains()).hash(to);
        self.early.hash(to);
        self.changing.hash_state(to);
        self.fast.hash_state(to);
        self.new_view.as_ref().map(|view| view.signature.0).hash(to);
        self.checkpoints.hash_state(to);
        self.requests.hash_state(to);
        self.evidence.hash_state(to);
    }
}

impl Place {
    /// Includes the votes of finished phases, because a later, different vote is detected as a contradiction.
    fn hash_state(&self, to: &mut impl Hasher) {
        (self.assigned, self.accepted, self.prepared, self.by_all, self.committed, self.noted, self.p)
            .hash(to);
        [&self.prepares, &self.commits, &self.decided].iter().for_each(|votes| votes.hash_state(to));
        (self.mac_only, self.doubted, self.is_unanimous, self.said.digest()).hash(to);
        let mut values: Vec<_> =
            self.values.iter().map(|(digest, value)| (*digest, value.signature.0)).collect();
        values.arrange();
        let (mut stored, mut q) = (self.stored.clone(), self.q.clone());
        stored.arrange();
        q.arrange();
        (values, self.stored.last(), stored, q).hash(to);
    }
}
