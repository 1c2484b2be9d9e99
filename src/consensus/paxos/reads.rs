//! [`Reads`]: linearizable reads of a Paxos replica that wait for a quorum's answers to a round of queries. The reads that arrive between two calls of `settle` share a round.

use crate::{Outbox, RefusalKind, Refused};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// One request for a read index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read {
    /// The follower that asks the leader, or `None` for a read of this node.
    pub from: Option<NodeId>,
    /// The id of `Input::Read`, or the follower's round.
    pub id: u64,
    /// The first round that began after the read arrived.
    round: u64,
    arrived: Instant,
    /// The replicas that have answered that round or a later one.
    pub answered: NodeSet,
    /// The highest slot in those answers.
    pub index: Slot,
}

#[derive(Clone, Debug)]
pub(super) struct Reads {
    /// The newest round. It starts at a random number, so that answers to an earlier incarnation match none.
    round: u64,
    /// The waiting reads, in ascending order of round.
    waiting: VecDeque<Read>,
}

impl Reads {
    pub fn new(round: u64) -> Reads {
        Reads { round, waiting: VecDeque::new() }
    }
    pub fn round(&self) -> u64 {
        self.round
    }
    pub fn len(&self) -> usize {
        self.waiting.len()
    }
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
    pub fn push(&mut self, now: Instant, from: Option<NodeId>, id: u64) {
        let (round, answered) = (self.round + 1, NodeSet::default());
        self.waiting.push_back(Read { from, id, round, arrived: now, answered, index: Slot::ZERO });
    }
    /// Begins a round if a read waits for one and fewer than `rounds_max` are open. Returns whether it did.
    pub fn begin_round(&mut self, rounds_max: usize) -> bool {
        let open = self.waiting.front().map_or(0, |oldest| self.round + 1 - oldest.round);
        let is_needed =
            open < rounds_max as u64 && self.waiting.back().is_some_and(|read| self.round < read.round);
        self.round += u64::from(is_needed);
        is_needed
    }
    /// Counts an answer for the reads that do not have enough answers yet. Further answers would only raise
    /// their index.
    pub fn answer(&mut self, from: NodeId, round: u64, slot: Slot, is_enough: impl Fn(NodeSet) -> bool) {
        let covered = self.waiting.iter_mut().take_while(|read| read.round <= round && round <= self.round);
        for read in covered.filter(|read| !is_enough(read.answered)) {
            read.answered.insert(from);
            read.index = read.index.max(slot);
        }
    }
    /// Removes and returns the oldest read if `is_ready` accepts it.
    pub fn take_if(&mut self, is_ready: impl FnOnce(&Read) -> bool) -> Option<Read> {
        if self.waiting.front().is_some_and(is_ready) { self.waiting.pop_front() } else { None }
    }
    /// Refuses the reads that arrived at or before `until`. Their nodes ask again.
    pub fn refuse(&mut self, until: Instant, out: &mut Outbox) {
        while let Some(read) = self.take_if(|read| read.arrived <= until) {
            if read.from.is_none() {
                out.refuse(Refused::Reads { id: read.id }, RefusalKind::NotLeader { leader: None });
            }
        }
    }
    pub fn refuse_all(&mut self, out: &mut Outbox) {
        self.refuse(Instant(u64::MAX), out);
    }
    pub fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
    }
    pub fn hash_state(&self, to: &mut impl Hasher) {
        self.waiting.len().hash(to);
        for read in &self.waiting {
            (read.from, read.id, self.round.wrapping_sub(read.round), read.answered.0, read.index).hash(to);
        }
    }
}
