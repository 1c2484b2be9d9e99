//! A replica that is too far behind for single values gets a state from any other, and believes it by its digest, which `f + 1` have
//! signed: the source may lie, and another is asked then (TOCS 2002, 6.2).
//!
//! First comes the state's outline, the digests of its ranges, which hash to the certified one. Then come the ranges in which the own
//! newest snapshot differs, each checked by its digest in the outline. What has been checked stays whoever sent it, so a transfer goes
//! on with another source where it stood, and with another state where that is equal. Checking, comparing and writing are the keeper's;
//! here it is decided whom to ask.

use super::{NUMBER_MAX, Pbft, Spoken};
use crate::base::{Body, Instant, JobId, NodeId, NodeSet, Slot, Stamp};
use crate::limits::RANGES_MAX;
use crate::protocol::{FaultKind, Fetch, Fetched, Outbox, Target};
use crate::wire::hop::{Certified, StateHead};
use crate::wire::pbft::{Message, Vote};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A state on its way here.
#[derive(Clone, Debug)]
struct Coming {
    /// Which, and its certified digest.
    target: Vote,
    source: NodeId,
    /// Names what is asked for now; other pieces are late.
    round: u64,
    /// Which ranges; none for the outline.
    ranges: Body,
    /// The next byte wanted of them.
    next: u64,
    /// The whole size, and the stamp that it is said to have, once something has come.
    whole: Option<(u64, Stamp)>,
    /// When data last arrived.
    moved_at: Instant,
    /// When this question was asked first.
    asked_at: Instant,
}

/// A piece of a state, as a peer sends it.
pub(super) struct Piece {
    pub round: u64,
    pub slot: Slot,
    pub stamp: Stamp,
    pub offset: u64,
    pub total: u64,
    pub body: Body,
}

/// Whoever has not answered a question after so many times the patience with a source that is silent, and a microsecond for each byte, is too
/// slow, though something comes now and then: one byte at a time a liar would be the source for ever.
const QUESTION_FACTOR: u32 = 8;
/// Most doublings of the former, one for every `f + 1` sources that were left for that: where links are slow, nobody is faster. One for
/// each would give every liar twice the time of the one before.
const DOUBLINGS_MAX: u32 = 5;

/// Transfers under way.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfer {
    coming: Option<Coming>,
    /// Pieces that were asked for by others: at most one each.
    going: BTreeMap<JobId, (NodeId, u64)>,
    round: u64,
    /// Who did not have which state, or gave a false one, or was too slow: others are asked before it is asked again.
    vain: BTreeSet<(Slot, NodeId)>,
    /// Who was too slow since the last state that came, and how often somebody was.
    slow: NodeSet,
    slow_times: u32,
}

impl Coming {
    /// Whether all that was asked for has come, and is with the keeper.
    fn is_answered(&self) -> bool {
        self.whole.is_some_and(|(total, _)| self.next == total)
    }
    /// Asks for the next piece.
    fn ask(&self, out: &mut Outbox) {
        let (slot, offset, round, ranges) = (self.target.slot, self.next, self.round, self.ranges.clone());
        out.send(Target::One(self.source), Message::PieceWant { slot, offset, round, ranges });
    }
}

impl Transfer {
    fn next_round(&mut self) -> u64 {
        self.round += 1;
        self.round
    }
    /// Whether the source takes too long for one question.
    fn is_slow(&self, now: Instant, patience: Duration, weak: usize) -> bool {
        let first = patience * QUESTION_FACTOR * (1 << (self.slow_times / weak as u32).min(DOUBLINGS_MAX));
        let longest = |coming: &Coming| first + Duration::from_micros(coming.next);
        self.coming.as_ref().is_some_and(|coming| longest(coming) <= now.since(coming.asked_at))
    }
    /// Whether a state is on its way here.
    pub fn is_coming(&self) -> bool {
        self.coming.is_some()
    }
}

impl Pbft {
    /// States above the executed slot that `f + 1` have signed, a correct one among them, and who can be asked for them: the newest first.
    fn certified(&self) -> Vec<(Vote, NodeId)> {
        let said: Vec<(Vote, NodeId)> = self.checkpoints.said_above(self.executed).collect();
        let voices = |vote: &Vote| said.iter().filter(|(other, _)| other == vote).count();
        let mut certified: Vec<(Vote, NodeId)> =
            said.iter().filter(|(vote, _)| self.quorum.weak() <= voices(vote)).copied().collect();
        // The charter of the epoch certifies the state that it begins above, whoever has it.
        let base = self.epochs.base;
        if self.executed < base.slot {
            certified.extend(self.others().map(|node| (base, node)));
        }
        // Not all of them ask the same one.
        let turn = |node: NodeId| node.0.wrapping_sub(self.me.0);
        certified.sort_unstable_by_key(|(vote, node)| (Reverse(vote.slot), turn(*node)));
        certified
    }

    /// Begins a transfer when values alone do not help, and goes on with one that stands still.
    pub(super) fn consider_transfer(&mut self, now: Instant, out: &mut Outbox) {
        let patience = 4 * self.options.status_every;
        match &self.transfer.coming {
            Some(coming) if coming.target.slot <= self.executed => self.transfer.coming = None,
            Some(coming) if patience <= now.since(coming.moved_at) => match coming.is_answered() {
                // The keeper has much to copy, or has lost a piece: the source is not to blame, and keeps this state for as long as somebody
                // asks for it.
                true => self.ask_for(now, coming.target, coming.source, out),
                false => self.fetch_state(now, None, out),
            },
            // The keeper will say what is wanted next.
            Some(coming) if coming.is_answered() => (),
            Some(coming) if self.transfer.is_slow(now, patience, self.quorum.weak()) => {
                self.transfer.slow.insert(coming.source);
                self.transfer.slow_times += 1;
                self.fetch_state(now, None, out);
            }
            Some(coming) => coming.ask(out),
            None if patience <= now.since(self.peers.executed_at) => self.fetch_state(now, None, out),
            None => (),
        }
    }

    /// Goes on with the state that was coming, of which some is here, with the next replica that has it, or asks for the newest certified
    /// one. The last source gave no more, and `has` another at most: it may lie, so others are asked before another state is.
    fn fetch_state(&mut self, now: Instant, has: Option<Slot>, out: &mut Outbox) {
        let certified = self.certified();
        let begun = self.transfer.coming.as_ref().map(|coming| coming.target);
        if let Some(coming) = self.transfer.coming.take() {
            self.transfer.vain.insert((coming.target.slot, coming.source));
            let other = |(vote, node): &&(Vote, NodeId)| *node == coming.source && Some(vote.slot) != has;
            self.transfer.vain.extend(certified.iter().filter(other).map(|(vote, node)| (vote.slot, *node)));
        }
        let is_asked =
            |(slot, node): &(Slot, NodeId)| certified.iter().any(|(v, n)| (v.slot, n) == (*slot, node));
        self.transfer.vain.retain(is_asked);
        let Transfer { vain, slow, .. } = &self.transfer;
        let open = certified.iter().filter(|(vote, node)| !vain.contains(&(vote.slot, *node)));
        // Who was slow with one state comes last with the next, too.
        let next = open.min_by_key(|(vote, node)| (slow.contains(*node), Some(*vote) != begun)).copied();
        let Some((target, source)) = next else {
            // Again from the first, once something else has been said.
            self.transfer.vain.clear();
            return;
        };
        self.ask_for(now, target, source, out);
    }

    /// From the outline on, also when ranges of this state have been checked: the keeper knows which, and says what it lacks.
    fn ask_for(&mut self, now: Instant, target: Vote, source: NodeId, out: &mut Outbox) {
        let (round, ranges) = (self.transfer.next_round(), Body::EMPTY);
        let (next, whole, moved_at, asked_at) = (0, None, now, now);
        let coming = Coming { target, source, round, ranges, next, whole, moved_at, asked_at };
        coming.ask(out);
        self.transfer.coming = Some(coming);
    }

    /// These ranges are wanted next, of whoever is the source now.
    pub(super) fn wanted(&mut self, now: Instant, slot: Slot, ranges: Body, out: &mut Outbox) {
        let round = self.transfer.next_round();
        if let Some(coming) = self.transfer.coming.as_mut().filter(|coming| coming.target.slot == slot) {
            (coming.round, coming.ranges, coming.next, coming.whole) = (round, ranges, 0, None);
            (coming.moved_at, coming.asked_at) = (now, now);
            coming.ask(out);
        }
    }

    /// The source lies, or its disk does: another is asked.
    pub(super) fn poisoned(&mut self, now: Instant, slot: Slot, out: &mut Outbox) {
        let of = self.transfer.coming.as_ref().filter(|coming| coming.target.slot == slot);
        if let Some(source) = of.map(|coming| coming.source) {
            out.fault(source, FaultKind::PoisonedState { slot });
            self.fetch_state(now, None, out);
        }
    }

    pub(super) fn on_piece_want(
        &mut self,
        from: NodeId,
        (slot, offset, round): (Slot, u64, u64),
        ranges: Body,
        out: &mut Outbox,
    ) {
        let is_busy = self.transfer.going.values().any(|(node, _)| *node == from);
        if is_busy || NUMBER_MAX <= offset || RANGES_MAX < ranges.len() / 4 || !ranges.len().is_multiple_of(4)
        {
            return;
        }
        let job = self.job();
        self.transfer.going.insert(job, (from, round));
        out.ship(job, Fetch::Ranges { slot, ranges, offset, bytes: self.options.piece_bytes_max });
    }

    pub(super) fn fetched(&mut self, job: JobId, found: Fetched, out: &mut Outbox) {
        let Some((to, round)) = self.transfer.going.remove(&job) else { return };
        let message = match found {
            Fetched::Piece { slot, stamp, offset, total, body, .. } => {
                Message::Piece { round, slot, stamp, offset, total, body }
            }
            Fetched::Entries(_) | Fetched::Gone => {
                let (slot, stamp) = (self.shippable().unwrap_or_default(), Stamp::ZERO);
                Message::Piece { round, slot, stamp, offset: 0, total: 0, body: Body::EMPTY }
            }
        };
        out.send(Target::One(to), message);
    }

    pub(super) fn on_piece(
        &mut self,
        now: Instant,
        from: NodeId,
        Piece { round, slot, stamp, offset, total, body }: Piece,
        out: &mut Outbox,
    ) {
        let asked = |coming: &&mut Coming| (coming.source, coming.round) == (from, round);
        let Some(coming) = self.transfer.coming.as_mut().filter(asked) else { return };
        if body.is_empty() {
            return self.fetch_state(now, Some(slot), out);
        }
        let fits = slot == coming.target.slot
            && offset == coming.next
            && coming.whole.is_none_or(|known| known == (total, stamp))
            && total < NUMBER_MAX
            && body.len() as u64 <= total.saturating_sub(offset);
        if !fits {
            // A piece that was asked for twice comes twice.
            return;
        }
        (coming.whole, coming.moved_at) = (Some((total, stamp)), now);
        coming.next = offset + body.len() as u64;
        let certified = Certified { digest: coming.target.digest, ranges: coming.ranges.clone() };
        out.install_certified(slot, stamp, offset, total, body, certified);
        if coming.next < total {
            coming.ask(out);
        }
    }

    /// Pieces did not come to the disk.
    pub(super) fn rewound(&mut self, now: Instant, slot: Slot, next: u64, out: &mut Outbox) {
        let Some(coming) = self.transfer.coming.as_mut().filter(|coming| coming.target.slot == slot) else {
            return;
        };
        (coming.next, coming.moved_at) = (next, now);
        coming.ask(out);
    }

    /// The certified state is this replica's. Stable it is only if a quorum has been there, as a correct replica says or a charter: were a
    /// state stable here that `f + 1` have come to, the next view-changes of these would perhaps not do to begin above it, and this
    /// replica's would no more allow an earlier start. Else its own word is one more towards a quorum.
    pub(super) fn installed(
        &mut self,
        now: Instant,
        (slot, stamp): (Slot, Stamp),
        head: &StateHead,
        out: &mut Outbox,
    ) {
        self.delivery.applied(slot);
        // Another one may have been asked for since.
        let coming = self.transfer.coming.as_ref().map(|coming| coming.target);
        let certified = self.certified().into_iter().map(|(vote, _)| vote);
        let vote = coming.into_iter().chain(certified).find(|vote| vote.slot == slot);
        let Some(vote) = vote.filter(|_| self.executed < slot) else { return };
        self.transfer.coming = None;
        self.delivery.clear();
        self.transfer.vain.clear();
        (self.transfer.slow, self.transfer.slow_times) = (NodeSet::default(), 0);
        (self.executed, self.stamp) = (slot, self.stamp.max(stamp));
        self.peers.progressed(now, None);
        self.past.clear();
        self.slots.pass_all(slot);
        self.requests.forget_heard();
        self.requests.pass(slot);
        // This replica may have missed the slot at which a position changed its holder.
        let members = crate::wire::members::Members::decode(head.members.bytes()).unwrap_or_default();
        for id in members.now().iter().flat_map(|(_, now)| &now.wide_ids) {
            self.requests.forget_executed(id.position());
        }
        head.settled.iter().for_each(|(origin, last)| self.requests.recall(*origin, *last));
        self.checkpoints.know(vote, stamp);
        self.checkpoints.keep(slot);
        self.learn_members(now, vote, &head.members, out);
        (self.checkpoints.snapshot, self.checkpoints.asked_snapshot) = (slot, slot);
        let vouched = self.peers.vouched_stable(self.quorum.weak());
        let stable = slot <= vouched.max(self.epochs.base.slot).max(self.checkpoints.stable.slot);
        let ticket = self.note_checkpoint(vote, stable, out);
        if stable {
            self.raise_floor(slot, stamp, out);
            if self.checkpoints.stable.slot < slot {
                self.stabilize(vote, out);
            }
        } else {
            self.unspoken.push_back((ticket, Spoken::Checkpoint { vote }));
            self.say_checkpoint(Target::Others, vote, out);
        }
        self.slots.collect(self.executed);
        self.say_status(now, out);
    }
}
