//! The interface of a simulated adversary, which sees every message and may act on it. In the crash model it
//! controls the network: it may delay or drop any message, but never forges one. With a Byzantine-tolerant
//! protocol, it also decides what the nodes that it has corrupted send ([`crate::byzantine`]).

pub use quorate_consensus::pbft::attacks::{MessageFate, Outbound};

use quorate_core::base::{Instant, NodeId, NodeSet, Prng, Term};
use quorate_core::wire::{Message, paxos, raft};
use std::time::Duration;

/// An adversary that sees every message and may act on it. Calls come in the order in which messages leave
/// their senders, so an adversary is deterministic.
///
/// A corrupted node keeps running a correct replica. The adversary alters that replica's messages, withholds
/// messages from it, and sends arbitrary messages with its keys.
pub trait Adversary {
    /// The nodes that the adversary has corrupted. The checkers require nothing of them.
    fn corrupted(&self) -> NodeSet {
        NodeSet::default()
    }
    /// Called when a corrupted node's replica sends `send`. Appends the messages that are sent instead to
    /// `out`.
    fn instead(&mut self, _now: Instant, send: Outbound, out: &mut Vec<Outbound>) {
        out.push(send);
    }
    /// Decides whether and when a corrupted node's replica receives a message.
    fn hears(&mut self, _now: Instant, _from: NodeId, _to: NodeId, _message: &Message) -> MessageFate {
        MessageFate::Pass
    }
    /// Appends the messages that corrupted nodes send on their own initiative. Called after each message that
    /// any node sends.
    fn unasked(&mut self, _now: Instant, _out: &mut Vec<Outbound>) {}
    /// Decides whether a correct node's message is delivered, delayed or dropped.
    fn fate(&mut self, now: Instant, from: NodeId, to: NodeId, message: &Message) -> MessageFate;
    /// Whether the adversary takes a message of any node out of the network, to return it later through
    /// [`Adversary::release`].
    fn keeps(&mut self, _now: Instant, _from: NodeId, _to: NodeId, _message: &Message) -> bool {
        false
    }
    /// Appends the kept messages that may be delivered now. Called after each message that is sent, and again
    /// at the returned time.
    fn release(&mut self, _now: Instant, _out: &mut Vec<Outbound>) -> Option<Instant> {
        None
    }
    /// Ends the adversary's control of the network. Corrupted nodes keep sending false messages, but stop the
    /// attacks that cause endless work.
    fn calm(&mut self) {}
}

/// Attacks leaders. As soon as a leader has entries to replicate, its messages to some nodes are delayed, so
/// that its entries reach only a minority and another leader is elected. Figure 3.7 of the Raft thesis shows
/// such a scenario.
pub(crate) struct LeaderDelayer {
    prng: Prng,
    nodes: u64,
    /// The newest term in which a leader was seen.
    term: Term,
    /// A bit mask of the nodes that still get that leader's messages on time.
    hears: u64,
    /// When the delayed messages are released.
    until: Instant,
}

impl LeaderDelayer {
    /// Creates an adversary for a cluster of `nodes` nodes.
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
            let is_attacked = self.prng.chance(1, 2);
            self.hears = if is_attacked { self.prng.below(1 << self.nodes) } else { u64::MAX };
            self.until = now.after(Duration::from_millis(self.prng.below(3000)));
        }
        let is_delayed = term == self.term && now < self.until && self.hears >> (to.0 - 1) & 1 == 0;
        if is_delayed { MessageFate::Hold(self.until.since(now)) } else { MessageFate::Pass }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Slot;
    use quorate_core::wire::Entry;

    #[test]
    fn the_delayer_separates_some_leader_from_a_majority() {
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
