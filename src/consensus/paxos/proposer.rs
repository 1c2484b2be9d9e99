//! [`Proposer`]: both phases of one ballot ("Paxos Made Simple", 2.2), for one slot or for all slots from a first one on (section 3).

use super::hash_entry;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{NodeId, NodeSet, Slot, SortedMap};
use quorate_core::wire::Entry;
use quorate_core::wire::paxos::Ballot;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// Whether `nodes` holds a majority of `voters`.
pub(super) fn is_majority(voters: NodeSet, nodes: NodeSet) -> bool {
    voters.len() < 2 * voters.and(nodes).len()
}

#[derive(Clone, Debug)]
struct Proposal {
    entry: Entry,
    accepted: NodeSet,
}

/// The proposer of one ballot. It counts answers and picks values; its core sends the messages.
#[derive(Clone, Debug)]
pub(crate) struct Proposer {
    ballot: Ballot,
    /// The acceptors of the proposer's slots.
    voters: NodeSet,
    /// The acceptors that have promised, and have reported all their values.
    promised: NodeSet,
    /// For each slot without a proposal yet, the reported value with the highest ballot.
    reported: SortedMap<Slot, (Ballot, Entry)>,
    /// The slot of `proposals[0]`.
    first: Slot,
    /// The proposals that `take_chosen` has not returned yet, in consecutive slots.
    proposals: VecDeque<Proposal>,
    /// The size of the bodies in `proposals`.
    bytes: usize,
}

impl Proposer {
    /// Begins phase 1 for the slots from `first` on.
    pub(super) fn new(ballot: Ballot, voters: NodeSet, first: Slot) -> Proposer {
        let (promised, reported, proposals) = Default::default();
        Proposer { ballot, voters, promised, reported, first, proposals, bytes: 0 }
    }
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }
    /// The acceptors of which the proposer needs a majority.
    pub fn voters(&self) -> NodeSet {
        self.voters
    }
    /// The slot of the next proposal.
    pub fn next(&self) -> Slot {
        Slot(self.first.0 + self.proposals.len() as u64)
    }
    /// The number of open proposals, and the size of their bodies.
    pub fn size(&self) -> (usize, usize) {
        (self.proposals.len(), self.bytes)
    }
    /// The open proposal for `slot`.
    pub fn proposal(&self, slot: Slot) -> Option<&Entry> {
        self.proposals.get(slot.0.checked_sub(self.first.0)? as usize).map(|proposal| &proposal.entry)
    }

    /// Records values that an acceptor reports to have accepted in `ballot`.
    pub(super) fn report(&mut self, ballot: Ballot, entries: Vec<Entry>) {
        let next = self.next();
        for entry in entries.into_iter().filter(|entry| next <= entry.slot) {
            // "The value of the highest-numbered proposal among the responses" (2.2).
            let is_higher = |known: Ballot| known < ballot && !canary::on(Canary::PaxosAnyAcceptedValue);
            if self.reported.get(&entry.slot).is_none_or(|(known, _)| is_higher(*known)) {
                self.reported.insert(entry.slot, (ballot, entry));
            }
        }
    }
    /// Records that an acceptor has promised, and has reported all its values.
    pub(super) fn on_promise(&mut self, from: NodeId) {
        self.promised.insert(from);
    }
    /// Whether phase 2 may begin. It requires the durable promise of the local acceptor, which keeps a
    /// restarted replica from using the ballot again.
    pub(super) fn is_prepared(&self, me: NodeId) -> bool {
        self.promised.contains(me) && is_majority(self.voters, self.promised)
    }
    /// Skips the slots up to `commit`, which are known to be chosen. Call it only in phase 1.
    pub(super) fn skip_through(&mut self, commit: Slot) {
        assert!(self.proposals.is_empty());
        self.first = self.first.max(commit.next());
        self.reported = self.reported.split_off(&self.first);
    }
    /// The highest slot with a reported value.
    pub(super) fn last_reported(&self) -> Option<Slot> {
        self.reported.last_key_value().map(|(slot, _)| *slot)
    }
    /// Whether an acceptor has reported a value for the next slot, so that the proposer is bound to propose
    /// that value.
    pub(super) fn is_bound(&self) -> bool {
        self.reported.contains_key(&self.next())
    }

    /// Makes the next proposal: the reported value, or `free` if there is none.
    pub(super) fn propose(&mut self, free: impl FnOnce() -> Entry) -> Entry {
        let slot = self.next();
        let entry = self.reported.remove(&slot).map_or_else(free, |(_, entry)| entry);
        assert_eq!(entry.slot, slot);
        self.bytes += entry.body.len();
        self.proposals.push_back(Proposal { entry: entry.clone(), accepted: NodeSet::default() });
        entry
    }
    /// Records that an acceptor has accepted the slots `first..=last` in `ballot`. Ranges may arrive in any
    /// order.
    pub(super) fn on_accepted(&mut self, from: NodeId, ballot: Ballot, first: Slot, last: Slot) {
        if ballot != self.ballot && !canary::on(Canary::PaxosMixedBallots) {
            return;
        }
        let index =
            |slot: Slot| slot.0.saturating_sub(self.first.0).min(self.proposals.len() as u64) as usize;
        let range = index(first)..index(last.next()).max(index(first));
        for proposal in self.proposals.range_mut(range) {
            if !proposal.accepted.insert(from) && canary::on(Canary::PaxosCountedTwice) {
                proposal.accepted.extend(self.voters.without(proposal.accepted).iter().next());
            }
        }
    }
    /// The first open proposal that `node` has not accepted.
    pub(super) fn first_missing(&self, node: NodeId) -> Option<Slot> {
        self.proposals.iter().find(|it| !it.accepted.contains(node)).map(|it| it.entry.slot)
    }
    /// Closes the lowest open proposal if a majority has accepted it, and returns its slot.
    pub(super) fn take_chosen(&mut self) -> Option<Slot> {
        let is_chosen = |proposal: &Proposal| is_majority(self.voters, proposal.accepted);
        let skips_gap = canary::on(Canary::PaxosSkipsGap) && self.proposals.iter().any(is_chosen);
        if !(self.proposals.front().is_some_and(is_chosen) || skips_gap) {
            return None;
        }
        let Proposal { entry, .. } = self.proposals.pop_front()?;
        (self.first, self.bytes) = (entry.slot.next(), self.bytes - entry.body.len());
        Some(entry.slot)
    }
    pub(super) fn shrink(&mut self) {
        self.proposals.shrink_to_fit();
    }

    pub(super) fn hash_state(&self, to: &mut impl Hasher) {
        (self.ballot, self.voters.0, self.promised.0, self.first, self.reported.len()).hash(to);
        for (ballot, entry) in self.reported.values() {
            ballot.hash(to);
            hash_entry(entry, to);
        }
        for Proposal { entry, accepted } in &self.proposals {
            accepted.0.hash(to);
            hash_entry(entry, to);
        }
    }
}
