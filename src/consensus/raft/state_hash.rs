//! Hashes a Raft replica's state for the model checker, which treats replicas with equal hashes as the same.
//! Times, random numbers and absolute write positions are left out, because the checker lets any timeout fire
//! at any moment.

use super::Raft;
use super::log_cache::LogCache;
use super::shipping::Staging;
use std::hash::{Hash, Hasher};

impl Raft {
    /// Hashes everything that determines the replica's behaviour. Call it only between turns, when no output
    /// is buffered.
    pub fn hash_state(&self, to: &mut impl Hasher) {
        assert!(self.acknowledgement.is_none() && !self.beat, "state is hashed only between turns");
        (self.term, self.vote, self.role as u8, self.leader, self.votes.0).hash(to);
        (self.commit, self.delivered, self.applied, self.verified, self.owes_reset).hash(to);
        (self.staging.as_ref().map(Staging::abstract_state), self.round_echoed).hash(to);
        (self.transfer.is_under_way(), self.catch_up.job.is_some()).hash(to);
        self.renewal.iter().for_each(|(term, renewal)| (term, renewal.ahead.0).hash(to));
        hash_log(&self.log, to);
        self.writes.hash_state(to);
        self.peers.iter().for_each(|peer| peer.hash_state(to));
        self.reads.hash_state(to);
    }
}

fn hash_log(log: &LogCache, to: &mut impl Hasher) {
    let compacted = log.compacted();
    (compacted.slot, compacted.term, log.base(), log.last()).hash(to);
    let above = compacted.slot.0 + 1..=log.last().0;
    above.map(|slot| log.term_at(quorate_core::base::Slot(slot))).for_each(|term| term.hash(to));
    for slot in log.base().0 + 1..=log.last().0 {
        let entry = log.get(quorate_core::base::Slot(slot)).expect("above the base");
        (entry.kind as u8, entry.origin, entry.sequence, entry.min_pending, entry.body.digest()).hash(to);
    }
}
