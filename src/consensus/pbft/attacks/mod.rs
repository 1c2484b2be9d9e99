//! Byzantine behaviour for testing PBFT, with one file per attack.
//!
//! An attack rewrites the messages of a corrupted node's otherwise correct replica, withholds messages from
//! it, and sends its own with the keys of all corrupted nodes. Attacks can be combined. The simulator
//! (`sim::byzantine`) and test nodes (`node::byzantine`) insert the same attacks between a replica and the
//! network. On a node, they also intercept the state machine's replies.
//!
//! The attacks have the power of the adversary of Castro and Liskov (1999, 2): it sees all messages,
//! coordinates the faulty nodes and delays the correct ones, but cannot forge a correct node's MAC or
//! signature. A message's *fate* is whether it is delivered, delayed or lost.

mod bodies;
mod changes;
mod checkpoints;
mod decisions;
mod equivocate;
mod flood;
mod greedy;
pub mod mutate;
mod omit_prepared;
mod parting;
mod poison;
mod replay;
mod replies;
mod requests;
mod silent;
mod slow;
mod small_batches;
mod spoiling;
mod two_faced;
mod unfair;

pub use crate::bft::{Attack, MessageFate, Outbound};
pub use mutate::mutate;

use super::{NUMBER_MAX, Options, Quorum};
use quorate_core::base::{Arrange, GROUP_ONE, GroupId, Instant, NodeId, NodeSet, Prng, View};
use quorate_core::crypto::{Keyring, Mac, Signature};
use quorate_core::wire::Message as Any;
use quorate_core::wire::pbft::{
    Change, MacVotes, Message, Phase, Proposal, Status, Vote, signed_checkpoint, signed_proposals,
};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Creates the strategy for `attack`, or returns `None` if it targets another protocol.
fn make(attack: Attack, context: &mut AttackContext) -> Option<Box<dyn Strategy>> {
    Some(match attack {
        Attack::Silent => Box::new(silent::Mute),
        Attack::Omitting => Box::new(silent::Silent::to_some(context)),
        Attack::Equivocating => Box::new(equivocate::Equivocating::new(context)),
        Attack::TwoFaced => Box::new(two_faced::TwoFaced::new(context)),
        Attack::Spoiling => Box::new(spoiling::Spoiling::new(context)),
        Attack::Slow => Box::new(slow::Slow::new(context)),
        Attack::Unfair => Box::new(unfair::Unfair::new(context)),
        Attack::OmitsPrepared => Box::new(omit_prepared::OmitsPrepared::new(context)),
        Attack::FalseChanges => Box::new(changes::FalseChanges::new(context)),
        Attack::FalseCheckpoints => Box::new(checkpoints::FalseCheckpoints::new(context)),
        Attack::PoisonedState => Box::new(poison::PoisonedState::new(context)),
        Attack::FalseDecisions => Box::new(decisions::FalseDecisions::new(context)),
        Attack::Replaying => Box::new(replay::Replaying::new(context)),
        Attack::ForgedRequests => Box::new(requests::ForgedRequests::new(context)),
        Attack::Flooding => Box::new(flood::Flooding::new(context)),
        Attack::Mutating => Box::new(mutate::Mutating::new(context)),
        Attack::Parting => Box::new(parting::Parting::new(context)),
        Attack::FalseReplies => Box::new(replies::FalseReplies),
        Attack::Greedy => Box::new(greedy::Greedy::new(context)),
        Attack::SmallBatches => Box::new(small_batches::SmallBatches),
        Attack::WithheldBodies => Box::new(bodies::FalseBodies::new(false)),
        Attack::VariedBodies => Box::new(bodies::FalseBodies::new(true)),
        Attack::BadShares | Attack::BadShards | Attack::BadCiphertexts | Attack::FalseClocks => return None,
    })
}

/// The knowledge and keys that attacks may use.
pub(crate) struct AttackContext {
    /// The adversary's random generator.
    pub prng: Prng,
    pub now: Instant,
    /// The number of members.
    pub nodes: usize,
    /// The nodes whose keys the adversary holds.
    pub corrupted: NodeSet,
    /// The options of the attacked group.
    pub options: Options,
    pub quorum: Quorum,
    /// The newest view seen in a correct node's message.
    pub view: View,
    members: NodeSet,
    keys: BTreeMap<NodeId, Keyring>,
    leader_offset: usize,
    group: GroupId,
}

impl AttackContext {
    /// Iterates over the ids of all members.
    pub fn all(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.members.iter()
    }
    /// Iterates over the members that are not corrupted.
    pub fn correct(&self) -> impl Iterator<Item = NodeId> + use<> {
        let corrupted = self.corrupted;
        self.all().filter(move |node| !corrupted.contains(*node))
    }
    /// Returns the primary of `view`.
    pub fn primary_of(&self, view: View) -> NodeId {
        self.all()
            .nth(super::primary_index(view, self.leader_offset, self.nodes))
            .expect("the index is a member's")
    }
    /// Picks a corrupted node at random.
    pub fn any_corrupted(&mut self) -> NodeId {
        let at = self.prng.below(self.corrupted.len() as u64) as usize;
        self.corrupted.iter().nth(at).expect("somebody is corrupted")
    }
    /// Picks a correct node at random.
    pub fn any_correct(&mut self) -> NodeId {
        let count = (self.nodes - self.corrupted.len()) as u64;
        let at = self.prng.below(count) as usize;
        self.correct().nth(at).expect("somebody is correct")
    }
    /// Picks the targets of the flood that one overheard message triggers: one correct node, or all of them
    /// if the primary collects the votes, because a backup then overhears far fewer messages.
    pub fn flooded(&mut self) -> NodeSet {
        let (one, is_collected) = (self.any_correct(), self.options.collect_from <= self.nodes);
        self.correct().filter(|node| is_collected || *node == one).collect()
    }
    /// Signs the message as `from`, if its kind needs a signature.
    pub fn signed(&self, from: NodeId, message: Message) -> Message {
        sign_in(self.group, &self.keys[&from], message)
    }
    /// The MAC that authenticates a corrupted node's message to `to`.
    fn mac(&self, from: NodeId, to: NodeId, message: &[u8]) -> Mac {
        self.keys[&from].mac(to, message).unwrap_or_default()
    }
    /// Turns a `MacVotes` message for the primary into direct votes for each replica, so that attacks can
    /// send each a different vote.
    fn spread(&self, send: &Outbound) -> Option<Vec<Outbound>> {
        let Any::Pbft(Message::MacVotes(MacVotes { phase, view, votes, .. })) = &send.message else {
            return None;
        };
        let message = match phase {
            Phase::Prepare => Message::Prepare { view: *view, votes: votes.clone() },
            Phase::Commit => Message::Commit { view: *view, votes: votes.clone() },
        };
        let others = self.all().filter(|node| *node != send.from);
        Some(others.map(|to| Outbound { to, message: message.clone().into(), ..*send }).collect())
    }
    /// Signs as a corrupted node.
    pub fn sign(&self, from: NodeId, message: &[u8]) -> Signature {
        self.keys[&from].sign(message)
    }
}

/// The hooks of an attack. By default they change nothing.
trait Strategy: Send {
    /// Rewrites a message that a corrupted node's replica, or an earlier attack, wants to send. The
    /// replacements go into `out`.
    fn rewrite(&mut self, _context: &mut AttackContext, send: Outbound, out: &mut Vec<Outbound>) {
        out.push(send);
    }
    /// Observes a correct node's message to any receiver. Messages sent in response go into `out`.
    fn overhear(
        &mut self,
        _context: &mut AttackContext,
        _from: NodeId,
        _message: &Message,
        _out: &mut Vec<Outbound>,
    ) {
    }
    /// Decides whether and when a corrupted node's replica receives this message.
    fn hears(&mut self, _context: &mut AttackContext, _from: NodeId, _message: &Any) -> MessageFate {
        MessageFate::Pass
    }
    /// Decides the fate of a correct node's message, while the adversary controls the network.
    fn fate(
        &mut self,
        _context: &mut AttackContext,
        _from: NodeId,
        _to: NodeId,
        _message: &Any,
    ) -> MessageFate {
        MessageFate::Pass
    }
}

/// A PBFT message to be sent without delay.
fn outbound(from: NodeId, to: NodeId, message: Message) -> Outbound {
    Outbound { from, to, message: message.into(), after: Duration::ZERO }
}

/// The maximum number of attack messages that wait to be sent.
const WAITING_MAX: usize = 256;
/// How many more requests the attacks may invent once the adversary no longer controls the network.
const CALM_REQUESTS_MAX: usize = 200;

/// Corrupted nodes and their attacks.
pub struct PbftAttackers {
    context: AttackContext,
    attacks: Vec<Box<dyn Strategy>>,
    /// Messages that the attacks have generated themselves.
    waiting: VecDeque<Outbound>,
    /// How many more requests the attacks may invent.
    requests_left: usize,
    /// The adversary no longer controls the network.
    is_calm: bool,
}

impl PbftAttackers {
    /// Corrupts the nodes whose `keys` are given, in a group of the nodes 1 to `nodes`.
    ///
    /// # Panics
    /// If no node is corrupted, or more than the group tolerates.
    pub fn new(
        prng: Prng,
        nodes: usize,
        options: Options,
        keys: BTreeMap<NodeId, Keyring>,
        attacks: &[Attack],
    ) -> PbftAttackers {
        PbftAttackers::among(prng, (1..=nodes as u8).map(NodeId).collect(), options, keys, attacks)
    }

    /// Like `new`, for a group with any members.
    pub fn among(
        prng: Prng,
        members: NodeSet,
        options: Options,
        keys: BTreeMap<NodeId, Keyring>,
        attacks: &[Attack],
    ) -> PbftAttackers {
        let (nodes, quorum) = (members.len(), options.quorum(members.len()));
        let corrupted: NodeSet = keys.keys().copied().collect();
        assert!(!corrupted.is_empty() && corrupted.len() <= quorum.f());
        let (now, view) = (Instant::ZERO, View::ZERO);
        let mut context = AttackContext {
            prng,
            now,
            nodes,
            corrupted,
            options,
            quorum,
            view,
            keys,
            members,
            leader_offset: 0,
            group: GROUP_ONE,
        };
        let attacks = attacks.iter().filter_map(|attack| make(*attack, &mut context)).collect();
        let (waiting, requests_left) = (VecDeque::new(), usize::MAX);
        PbftAttackers { context, attacks, waiting, requests_left, is_calm: false }
    }

    /// Sets the offset by which the attacked group rotates its primaries.
    #[must_use]
    pub fn with_leader_offset(mut self, offset: Option<usize>) -> PbftAttackers {
        self.context.leader_offset = offset.unwrap_or(0);
        self
    }

    /// Attacks `group` instead of group 1.
    #[must_use]
    pub fn in_group(mut self, group: GroupId) -> PbftAttackers {
        self.context.group = group;
        self
    }

    /// Queues messages that the attacks have generated, and drops those beyond the limits.
    fn wait(&mut self, sends: Vec<Outbound>) {
        for send in sends {
            let is_request = matches!(send.message, Any::Pbft(Message::Request { .. }));
            if self.waiting.len() < WAITING_MAX && (!is_request || 0 < self.requests_left) {
                self.requests_left -= usize::from(is_request);
                self.waiting.push_back(send);
            }
        }
    }
}

impl PbftAttackers {
    pub fn corrupted(&self) -> NodeSet {
        self.context.corrupted
    }

    /// Passes a message from a corrupted node's replica through the attacks. The messages to send instead go
    /// into `out`.
    pub fn instead(&mut self, now: Instant, send: Outbound, out: &mut Vec<Outbound>) {
        self.context.now = now;
        let Some(votes) = self.context.spread(&send) else { return out.extend(self.rewritten(vec![send])) };
        let rewritten = self.rewritten(votes.clone());
        // Keep the original if no attack changed the votes. Votes without MACs are an attack in themselves
        // and end the fast path, which the other attacks would then never test.
        out.extend(if rewritten == votes { vec![send] } else { rewritten });
    }

    fn rewritten(&mut self, mut sends: Vec<Outbound>) -> Vec<Outbound> {
        for attack in &mut self.attacks {
            let mut next = Vec::new();
            sends.into_iter().for_each(|send| attack.rewrite(&mut self.context, send, &mut next));
            sends = next;
        }
        sends
    }

    /// Decides whether and when a corrupted node's replica receives this message.
    pub fn hears(&mut self, now: Instant, from: NodeId, message: &Any) -> MessageFate {
        self.context.now = now;
        first_of(self.attacks.iter_mut().map(|attack| attack.hears(&mut self.context, from, message)))
    }

    /// Takes some of the messages that the attacks have generated themselves. Call it after each message that
    /// they receive or send.
    pub fn unasked(&mut self, out: &mut Vec<Outbound>) {
        // Only a few at a time, because each may trigger more messages from correct nodes.
        out.extend(self.waiting.drain(..self.waiting.len().min(4)));
    }

    /// Shows a correct node's message to the attacks, and returns its fate if the adversary controls the
    /// network.
    pub fn fate(&mut self, now: Instant, from: NodeId, to: NodeId, message: &Any) -> MessageFate {
        self.context.now = now;
        if let Any::Pbft(sent) = message {
            // No replica accepts a higher view, so another Byzantine node has invented it.
            if let Some(view) = view_of(sent).filter(|view| view.0 < NUMBER_MAX) {
                self.context.view = self.context.view.max(view);
            }
            let mut sends = Vec::new();
            let overhear =
                |attack: &mut Box<dyn Strategy>| attack.overhear(&mut self.context, from, sent, &mut sends);
            self.attacks.iter_mut().for_each(overhear);
            self.wait(sends);
        }
        if self.is_calm {
            return MessageFate::Pass;
        }
        first_of(self.attacks.iter_mut().map(|attack| attack.fate(&mut self.context, from, to, message)))
    }

    /// Ends the adversary's control of the network. The attacks continue, but floods of requests end soon.
    /// Each validly signed request is work for a correct group, which would otherwise never finish.
    pub fn calm(&mut self) {
        self.is_calm = true;
        self.requests_left = self.requests_left.min(CALM_REQUESTS_MAX);
    }
}

/// Returns the first fate other than `Pass`. All attacks are still consulted, because some only observe.
fn first_of(fates: impl Iterator<Item = MessageFate>) -> MessageFate {
    fates.fold(MessageFate::Pass, |first, next| if first == MessageFate::Pass { next } else { first })
}

/// Signs a message of group 1 if its kind needs a signature, after sorting its lists as `wire` requires.
pub fn sign(keys: &Keyring, message: Message) -> Message {
    sign_in(GROUP_ONE, keys, message)
}

fn sign_in(group: GroupId, keys: &Keyring, message: Message) -> Message {
    match message {
        Message::PrePrepare { view, proposals, signature } => {
            let votes: Vec<Vote> = proposals.iter().map(Proposal::vote).collect();
            let is_signed = signature != Signature::NONE;
            let own = || keys.sign(&signed_proposals(group, view, &votes));
            let signature = if is_signed { own() } else { Signature::NONE };
            Message::PrePrepare { view, proposals, signature }
        }
        Message::Checkpoint { vote, kept, .. } | Message::CosignedCheckpoint { vote, kept, .. } => {
            Message::checkpoint(vote, keys.sign_hybrid(&signed_checkpoint(group, &vote)), kept)
        }
        Message::ViewChange(mut change) => {
            order(&mut change);
            (change.signature, change.cosignature) = keys.sign_both(&change.signed(group));
            Message::ViewChange(change)
        }
        Message::NewView(view) => {
            let mut view = view.into_inner();
            view.changes.iter_mut().for_each(order);
            view.changes.arrange_by_key(|change| change.node);
            view.changes.dedup_by_key(|change| change.node);
            (view.signature, view.cosignature) = keys.sign_both(&view.signed(group));
            Message::NewView(view.into())
        }
        Message::EpochVote(statement) | Message::CosignedEpochVote(statement, _) => {
            let (signature, cosignature) = keys.sign_both(&statement.signed(group));
            Message::epoch_vote((quorate_core::wire::pbft::EpochVote { signature, ..statement }, cosignature))
        }
        other => other,
    }
}

/// Sorts and deduplicates a view-change's lists, because `wire` rejects unsorted ones.
fn order(change: &mut Change) {
    change.checkpoints.arrange();
    change.checkpoints.dedup_by_key(|vote| vote.slot);
    change.prepared.arrange();
    change.prepared.dedup_by_key(|prepared| prepared.vote.slot);
    change.accepted.arrange();
    change.accepted.dedup_by_key(|accepted| accepted.vote);
}

/// The view that a message refers to.
fn view_of(message: &Message) -> Option<View> {
    match message {
        Message::PrePrepare { view, .. }
        | Message::Prepare { view, .. }
        | Message::Commit { view, .. }
        | Message::Status(Status { view, .. }) => Some(*view),
        Message::MacVotes(mac_votes) => Some(mac_votes.view),
        Message::Collected(collected) => Some(collected.view),
        Message::ViewChange(change) => Some(change.view),
        Message::NewView(view) => Some(view.view),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Slot;

    #[test]
    fn mac_votes_stay_unchanged_unless_the_attack_targets_votes() {
        let (members, attacker) = ((1..=7).map(NodeId).collect(), NodeId(4));
        let votes =
            vec![Vote { slot: Slot(1), digest: quorate_core::wire::pbft::digest(&Default::default()) }];
        let mac_votes =
            MacVotes { phase: Phase::Prepare, view: View(0), votes, macs: vec![Mac::default(); 7] };
        let wanted = outbound(attacker, NodeId(1), Message::MacVotes(mac_votes));
        for (attack, expected) in [(Attack::Slow, vec![wanted.clone()]), (Attack::Silent, Vec::new())] {
            let (keys, mut sent) = ([(attacker, Keyring::modelled(attacker, members))].into(), Vec::new());
            let mut attackers =
                PbftAttackers::new(Prng::from_seed(1), 7, Options::default(), keys, &[attack]);
            attackers.instead(Instant::ZERO, wanted.clone(), &mut sent);
            assert_eq!(sent, expected);
        }
    }

    #[test]
    fn floods_of_requests_end_when_the_network_is_calm() {
        let (members, attacker) = ((1..=4).map(NodeId).collect(), NodeId(4));
        let keys = [(attacker, Keyring::modelled(attacker, members))].into();
        let attacks = [Attack::ForgedRequests, Attack::Flooding];
        let mut attackers = PbftAttackers::new(Prng::from_seed(1), 4, Options::default(), keys, &attacks);
        let received = Message::Prepare {
            view: View(1),
            votes: vec![Vote {
                slot: Slot(1),
                digest: quorate_core::wire::pbft::digest(&Default::default()),
            }],
        };
        // Lets the attackers overhear `count` messages, and counts the requests and other messages that they
        // send.
        let hear = |attackers: &mut PbftAttackers, count: usize| {
            let mut sent = Vec::new();
            for _ in 0..count {
                attackers.fate(Instant::ZERO, NodeId(1), attacker, &received.clone().into());
                attackers.unasked(&mut sent);
            }
            let is_request = |send: &&Outbound| matches!(send.message, Any::Pbft(Message::Request { .. }));
            let requests = sent.iter().filter(is_request).count();
            (requests, sent.len() - requests)
        };
        assert!(CALM_REQUESTS_MAX < hear(&mut attackers, 50_000).0);
        attackers.calm();
        let (requests, others) = hear(&mut attackers, 50_000);
        assert!(
            requests <= CALM_REQUESTS_MAX + WAITING_MAX && CALM_REQUESTS_MAX < others,
            "{requests} {others}"
        );
        assert_eq!(hear(&mut attackers, 1_000).0, 0);
    }
}
