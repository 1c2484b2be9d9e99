//! Someone who sees every message and may act on it. Within the crash model it is the network at its worst: it may hold back or lose
//! what anyone sends, and never forges. Nodes that it has corrupted, where a protocol endures such, say what it wants them to say
//! ([`crate::byzantine`]).

pub use quorate_consensus::pbft::attacks::{MessageFate, Outbound};

use quorate_core::base::{Instant, NodeId, NodeSet, Prng, Term};
use quorate_core::wire::{Message, paxos, raft};
use std::time::Duration;

/// An adversary that sees every message and may act on it. Calls come in the order in which messages leave
/// their senders, so an adversary is a function of the run.
///
/// A corrupted node goes on running a correct replica: the adversary twists what that says, keeps from it what it should not hear, and
/// says in its name, with its keys, whatever it likes.
pub trait Adversary {
    /// The nodes that it has corrupted: checkers demand nothing of them.
    fn corrupted(&self) -> NodeSet {
        NodeSet::default()
    }
    /// A corrupted node's replica wants to say `send`. What is said instead goes into `out`.
    fn instead(&mut self, _now: Instant, send: Outbound, out: &mut Vec<Outbound>) {
        out.push(send);
    }
    /// Whether and when a corrupted node's replica is to hear of this.
    fn hears(&mut self, _now: Instant, _from: NodeId, _to: NodeId, _message: &Message) -> MessageFate {
        MessageFate::Pass
    }
    /// What corrupted nodes say of their own accord: asked after each message that leaves any node.
    fn unasked(&mut self, _now: Instant, _out: &mut Vec<Outbound>) {}
    /// A message of a correct node is leaving.
    fn fate(&mut self, now: Instant, from: NodeId, to: NodeId, message: &Message) -> MessageFate;
    /// Whether it takes a leaving message of any node out of the network, to return it through [`Adversary::release`].
    fn keeps(&mut self, _now: Instant, _from: NodeId, _to: NodeId, _message: &Message) -> bool {
        false
    }
    /// Returns the kept messages that may go on now. It is asked after each message that leaves, and at the time that it returns.
    fn release(&mut self, _now: Instant, _out: &mut Vec<Outbound>) -> Option<Instant> {
        None
    }
    /// From now on the network obeys nobody. Lies go on; work that has no end does not.
    fn calm(&mut self) {}
}

/// Goes after leaders: as soon as one has something to replicate, all but a few nodes hear it late, so that its entries reach a
/// minority and another leader comes (thesis, figure 3.7 is such a story).
pub(crate) struct LeaderDelayer {
    prng: Prng,
    nodes: u64,
    /// The newest term that it has seen anyone lead in.
    term: Term,
    /// Who still hears that leader, as bits by node.
    hears: u64,
    until: Instant,
}

impl LeaderDelayer {
    /// Against a cluster of so many nodes.
    pub fn new(prng: Prng, nodes: usize) -> LeaderDelayer {
        LeaderDelayer {
            prng,
            nodes: nodes as u64,
            term: Term::default(),
            hears: u64::MAX,
            until: Instant::ZERO,
        }
    }
}

impl Adversary for LeaderDelayer {
    fn fate(&mut self, now: Instant, _: NodeId, to: NodeId, message: &Message) -> MessageFate {
        let (term, entries) = match message {
            Message::Raft(raft::Message::Append { term, entries, .. }) => (*term, entries),
            Message::Paxos(paxos::Message { ballot, kind: paxos::Kind::Accept { entries }, .. }) => {
                (ballot.term(), entries)
            }
            _ => return MessageFate::Pass,
        };
        if self.term < term && !entries.is_empty() {
            self.term = term;
            let is_hunted = self.prng.chance(1, 2);
            self.hears = if is_hunted { self.prng.below(1 << self.nodes) } else { u64::MAX };
            self.until = now.after(Duration::from_millis(self.prng.below(3000)));
        }
        let is_deaf = term == self.term && now < self.until && self.hears >> (to.0 - 1) & 1 == 0;
        if is_deaf { MessageFate::Hold(self.until.since(now)) } else { MessageFate::Pass }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Slot;
    use quorate_core::wire::Entry;

    #[test]
    fn a_hunter_parts_some_leader_from_a_majority() {
        let append = |term| {
            let entries = vec![Entry { term: Term(term), slot: Slot(term), ..Entry::default() }];
            let (prev_slot, prev_term, commit) = (Slot(0), Term(0), Slot(0));
            Message::Raft(raft::Message::Append {
                term: Term(term),
                prev_slot,
                prev_term,
                commit,
                entries,
                round: 0,
            })
        };
        let mut leader_delayer = LeaderDelayer::new(Prng::from_seed(1), 5);
        let held = |leader_delayer: &mut LeaderDelayer, term| {
            let fates =
                (2..=5).map(|to| leader_delayer.fate(Instant::ZERO, NodeId(1), NodeId(to), &append(term)));
            fates.filter(|fate| matches!(fate, MessageFate::Hold(_))).count()
        };
        let counts: Vec<usize> = (1..40).map(|term| held(&mut leader_delayer, term)).collect();
        assert!(counts.contains(&0) && counts.iter().any(|held| 3 <= *held), "{counts:?}");
    }
}
