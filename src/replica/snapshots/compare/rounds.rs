//! [`Rounds`]: compares one replica's state digests with those of the other replicas of its group. It does no I/O and reads no clock.
//!
//! A *round* compares the state at one slot. A replica *announces* its digest when the round is due, or when
//! a peer has announced that slot. It repeats the announcement with exponential backoff until a quorum has
//! settled the round. So each state is compared once, and idle groups are silent. A peer's digest is called a
//! *claim*.
//!
//! A replica that has installed an unverified snapshot is a *copy*: it shares any error of its source. So a
//! quorum that needs copies cannot outvote an *independent* voter, one that is not a copy. Copies are
//! confirmed once all voters, or a quorum of independent ones, have their state.

use super::message::Message;
use quorate_core::base::{Digest, NodeId, NodeSet, Slot};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The most local digests that are remembered, and the most digests of each peer that is ahead.
const ROUNDS_MAX: usize = 4;
/// The wait for missing digests. It doubles with each repetition, up to about two hours.
const RETRY_AFTER: Duration = Duration::from_secs(2);
const DOUBLINGS_MAX: u32 = 12;

/// Who takes part in a round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Participants {
    pub me: NodeId,
    /// All replicas with a state. `voters` are those whose digests count.
    pub all: NodeSet,
    pub voters: NodeSet,
    /// The number of equal digests that settles a round.
    pub quorum: usize,
}

impl Participants {
    pub fn others(&self) -> NodeSet {
        self.all.iter().filter(|node| *node != self.me).collect()
    }
}

/// What is known of a replica's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Verdict {
    /// It equals a quorum's, or was not compared yet.
    #[default]
    Sound,
    /// Replicas differ, and no quorum decides which is right.
    Disputed,
    /// A quorum has another state.
    Diverged,
}

#[derive(PartialEq, Debug)]
pub(super) enum Effect {
    Send(NodeSet, Message),
    /// A round has reached its first verdict, or changed it.
    Compared(Slot),
    /// The verdict on this replica has changed.
    Changed {
        slot: Slot,
        from: Verdict,
        to: Verdict,
    },
    /// These peers differ from this replica and a quorum.
    PeersDiffer(Slot, NodeSet),
}

struct Round {
    slot: Slot,
    own: Digest,
    participants: Participants,
    /// At most one digest of each peer.
    claims: Vec<(NodeId, Digest)>,
    is_announced: bool,
    verdict: Option<Verdict>,
    /// The peers that were reported as differing.
    reported: NodeSet,
}

impl Round {
    /// The replicas that have reported `digest`, including this one.
    fn holders(&self, digest: Digest) -> NodeSet {
        let all = self.claims.iter().copied().chain([(self.participants.me, self.own)]);
        all.filter(|(_, other)| *other == digest).map(|(node, _)| node).collect()
    }
    fn has_quorum(&self, digest: Digest) -> bool {
        self.participants.quorum
            <= self.holders(digest).iter().filter(|node| self.participants.voters.contains(*node)).count()
    }
    /// A digest that differs from this replica's and has a quorum.
    fn rival(&self) -> Option<Digest> {
        self.claims
            .iter()
            .map(|(_, digest)| *digest)
            .find(|digest| *digest != self.own && self.has_quorum(*digest))
    }
    fn differing(&self) -> NodeSet {
        self.claims.iter().filter(|(_, digest)| *digest != self.own).map(|(node, _)| *node).collect()
    }
    fn missing(&self) -> NodeSet {
        self.participants
            .others()
            .iter()
            .filter(|node| self.claims.iter().all(|(other, _)| other != node))
            .collect()
    }
    fn message(&self, wants_reply: bool) -> Message {
        Message::Digest { slot: self.slot, digest: self.own, wants_reply, is_copy: false, history: None }
    }
    /// The holders of a digest that all voters have, or a quorum without `copies`.
    fn confirmed(&self, copies: NodeSet) -> Option<NodeSet> {
        let (holders, voters) = (self.holders(self.rival().unwrap_or(self.own)), self.participants.voters);
        let independent = holders.and(voters).without(copies);
        (voters.without(holders).is_empty() || self.participants.quorum <= independent.len())
            .then_some(holders)
    }
    /// Whether a voter that is not among `copies` differs from the quorum.
    fn has_dissent(&self, copies: NodeSet) -> bool {
        let holders = self.holders(self.rival().unwrap_or(self.own));
        !self.participants.voters.without(self.missing()).without(holders).without(copies).is_empty()
    }
    /// The round's verdict, or `None` while it is undecided. With `is_late`, the missing digests are no
    /// longer waited for.
    fn evaluate(&self, is_late: bool) -> Option<Verdict> {
        match (self.has_quorum(self.own), self.rival().is_some()) {
            (true, false) => Some(Verdict::Sound),
            (false, true) => Some(Verdict::Diverged),
            (true, true) => Some(Verdict::Disputed),
            (false, false) => (!self.differing().is_empty() && (is_late || self.missing().is_empty()))
                .then_some(Verdict::Disputed),
        }
    }
}

/// The comparisons of one group at one replica.
#[derive(Default)]
pub(super) struct Rounds {
    /// In ascending order of slot.
    rounds: VecDeque<Round>,
    /// The digests of slots that this replica has not reached, oldest first.
    early: Vec<(NodeId, Slot, Digest)>,
    /// The unconfirmed copies, each once and with the slot from which it is known to be one.
    copies: Vec<(NodeId, Slot)>,
    /// The slot of the newest snapshot that this replica has copied. An earlier round cannot confirm it.
    pub copied: Slot,
    verdict: Verdict,
    /// The slot of `verdict`. Earlier rounds no longer change it.
    verdict_slot: Slot,
    /// When the digest of an idle group may be announced next.
    quiet_until: Option<Instant>,
    /// When to repeat the last announcement, and how often it has been repeated.
    retry: Option<(Instant, u32)>,
}

impl Rounds {
    pub fn verdict(&self) -> Verdict {
        self.verdict
    }

    pub fn verdict_slot(&self) -> Slot {
        self.verdict_slot
    }

    /// The digest that a quorum has at `slot` if this replica has another, and who has it.
    pub fn certified(&self, slot: Slot) -> Option<(Digest, NodeSet)> {
        let round = self.rounds.iter().find(|round| round.slot == slot && !round.has_quorum(round.own))?;
        round.rival().map(|digest| (digest, round.holders(digest)))
    }

    /// The peers that agreed with a quorum when this replica last did not.
    pub fn sound_peers(&self) -> Option<NodeSet> {
        self.rounds.iter().rev().find_map(|round| self.certified(round.slot)).map(|(_, holders)| holders)
    }

    /// Records whether the state of `node` at `slot` is an unconfirmed copy.
    pub fn set_copy(&mut self, node: NodeId, slot: Slot, is_copy: bool) {
        if !is_copy {
            self.copies.retain(|(other, since)| *other != node || slot < *since);
        } else if !self.copies_at(slot).contains(node) {
            self.copies.retain(|(other, _)| *other != node);
            self.copies.push((node, slot));
        }
    }

    pub fn copies_at(&self, slot: Slot) -> NodeSet {
        self.copies.iter().filter(|(_, since)| *since <= slot).map(|(node, _)| *node).collect()
    }

    /// When `tick` has something to do.
    pub fn deadline(&self) -> Option<Instant> {
        let deferred =
            self.quiet_until.filter(|_| self.rounds.back().is_some_and(|round| !round.is_announced));
        deferred.into_iter().chain(self.retry.map(|(at, _)| at)).min()
    }

    /// Takes this replica's digest. Unless it `is_due`, it is announced no sooner than `interval` after the
    /// last.
    pub fn own(
        &mut self,
        turn: &mut Turn,
        slot: Slot,
        own: Digest,
        participants: Participants,
        is_due: bool,
    ) {
        let is_again = self.rounds.back().is_some_and(|round| round.slot == slot);
        let earlier = if is_again { self.rounds.pop_back() } else { None };
        if let Some(same) = earlier.as_ref().filter(|round| round.own == own && round.is_announced) {
            // The same digest again: a repair has asked for it while the group was idle. Ask the peers again,
            // because they may have restarted or been repaired since.
            if self.verdict == Verdict::Diverged {
                turn.send(participants.others(), same.message(true));
            }
            return self.rounds.extend(earlier);
        }
        let mut claims = earlier.map(|round| round.claims).unwrap_or_default();
        let early = self
            .early
            .iter()
            .filter(|(node, early_slot, _)| *early_slot == slot && participants.all.contains(*node));
        claims.extend(early.map(|(node, _, digest)| (*node, *digest)));
        self.early.retain(|(_, early_slot, _)| slot < *early_slot);
        let is_due = is_due || !claims.is_empty() || self.quiet_until.is_none_or(|until| until <= turn.now);
        let (is_announced, verdict, reported) = (false, None, NodeSet::default());
        if ROUNDS_MAX <= self.rounds.len() {
            self.rounds.pop_front();
        }
        self.rounds.push_back(Round { slot, own, participants, claims, is_announced, verdict, reported });
        if is_due {
            self.announce(turn, self.rounds.len() - 1);
        }
    }

    /// Takes a peer's digest.
    pub fn claim(&mut self, turn: &mut Turn, from: NodeId, slot: Slot, digest: Digest, wants_reply: bool) {
        let Some(index) = self.rounds.iter().position(|round| round.slot == slot) else {
            return self.keep_early(from, slot, digest);
        };
        let round = &mut self.rounds[index];
        if !round.participants.others().contains(from) {
            return;
        }
        round.claims.retain(|(node, _)| *node != from);
        round.claims.push((from, digest));
        if !round.is_announced {
            return self.announce(turn, index);
        }
        if wants_reply {
            turn.send([from].into_iter().collect(), round.message(false));
        }
        self.evaluate(turn, index, false);
    }

    /// The protocol has found that a quorum has another state at `slot`.
    pub fn diverged(&mut self, turn: &mut Turn, slot: Slot) {
        if self.verdict_slot < slot {
            self.conclude(turn, slot, Verdict::Diverged);
        }
    }

    pub fn tick(&mut self, turn: &mut Turn) {
        let announced = self.rounds.iter().rposition(|round| round.is_announced);
        if let Some(((_, count), index)) = self.retry.take_if(|(at, _)| *at <= turn.now).zip(announced) {
            let (round, count) = (&self.rounds[index], DOUBLINGS_MAX.min(count + 1));
            turn.send(round.missing(), round.message(true));
            self.retry = Some((turn.now + RETRY_AFTER * (1 << count), count));
            self.evaluate(turn, index, true);
        }
        let is_deferred = self.rounds.back().is_some_and(|round| !round.is_announced);
        if is_deferred && self.quiet_until.is_none_or(|until| until <= turn.now) {
            self.announce(turn, self.rounds.len() - 1);
        }
    }

    /// Remembers a peer's digest of a slot that this replica has not reached.
    fn keep_early(&mut self, from: NodeId, slot: Slot, digest: Digest) {
        if self.rounds.back().is_some_and(|round| slot < round.slot) {
            return;
        }
        self.early.retain(|(node, early_slot, _)| (*node, *early_slot) != (from, slot));
        let own: Vec<usize> = (0..self.early.len()).filter(|index| self.early[*index].0 == from).collect();
        if ROUNDS_MAX <= own.len() {
            self.early.remove(own[0]);
        }
        self.early.push((from, slot, digest));
    }

    fn announce(&mut self, turn: &mut Turn, index: usize) {
        let round = &mut self.rounds[index];
        round.is_announced = true;
        turn.send(round.missing(), round.message(true));
        turn.send(round.claims.iter().map(|(node, _)| *node).collect(), round.message(false));
        (self.quiet_until, self.retry) = (Some(turn.now + turn.interval), Some((turn.now + RETRY_AFTER, 0)));
        self.evaluate(turn, index, false);
    }

    /// Re-evaluates the round at `index`: confirms copies, stops the repetitions once the round is settled,
    /// reports the peers that differ, and updates this replica's verdict.
    fn evaluate(&mut self, turn: &mut Turn, index: usize, is_late: bool) {
        let is_last = self.rounds.iter().skip(index + 1).all(|round| !round.is_announced);
        let copies = self.copies_at(self.rounds[index].slot);
        let round = &mut self.rounds[index];
        let (slot, mut verdict) = (round.slot, round.evaluate(is_late));
        if let Some(holders) = round.confirmed(copies) {
            let newer = (slot < self.copied).then_some(round.participants.me);
            self.copies
                .retain(|(node, since)| slot < *since || !holders.contains(*node) || newer == Some(*node));
        } else if self.verdict != Verdict::Diverged && round.has_dissent(copies) {
            verdict = verdict.and(Some(Verdict::Disputed));
        }
        let is_settled = matches!(verdict, Some(Verdict::Sound | Verdict::Diverged));
        if is_last && (is_settled || round.missing().is_empty()) {
            self.retry = None;
        }
        let Some(verdict) = verdict else { return };
        let unreported = NodeSet(round.differing().0 & !round.reported.0);
        if verdict == Verdict::Sound && !unreported.is_empty() {
            round.reported.extend(unreported.iter());
            turn.effects.push(Effect::PeersDiffer(slot, unreported));
        }
        if round.verdict.replace(verdict) != Some(verdict) {
            turn.effects.push(Effect::Compared(slot));
            // Only a quorum that agrees with this replica lifts the suspicion.
            if self.verdict_slot <= slot && (self.verdict, verdict) != (Verdict::Diverged, Verdict::Disputed)
            {
                self.conclude(turn, slot, verdict);
            }
        }
    }

    fn conclude(&mut self, turn: &mut Turn, slot: Slot, to: Verdict) {
        self.verdict_slot = slot;
        let from = std::mem::replace(&mut self.verdict, to);
        turn.effects.extend((from != to).then_some(Effect::Changed { slot, from, to }));
    }
}

/// The inputs and outputs of one call.
pub(super) struct Turn {
    pub now: Instant,
    /// The least time between two announcements of an idle group (`store.compare_interval`).
    pub interval: Duration,
    pub effects: Vec<Effect>,
}

impl Turn {
    fn send(&mut self, to: NodeSet, message: Message) {
        self.effects.extend((!to.is_empty()).then_some(Effect::Send(to, message)));
    }
}
