//! Defers the PBFT votes for which no client is waiting. A native client with only one batch in flight names
//! the `f + 1` replicas whose replies it awaits ([`Batch::awaited`](quorate_core::wire::Batch::awaited)).
//! These must learn at once that all replicas have accepted the slot. The others get the votes together with
//! later ones or after a short delay, and so execute and reply to several slots at a time.
//!
//! A *turn* is one batch of inputs. The *fast path* decides a slot as soon as all replicas have accepted it
//! (`fast`). A `Place` holds the agreement state of one slot.
//!
//! Deferral may delay only that client. So a replica that is sent a vote is also sent all earlier ones, and
//! all votes go out as soon as another client's batch is in flight. Deferral lasts only while the fast path
//! holds: any commit or late replica ends it.
//!
//! If the primary collects the votes (`collect`), it forwards them to the other replicas with its next
//! pre-prepare. If that carries the client's next batch, they see that the client has its answer, and do not
//! reply.
//!
//! With one command in flight, thread wake-ups dominate latency, and most are caused by messages that nobody
//! is waiting for. Deferral is off with `group.fast_reads`, because fast reads query every replica.

use super::slots::Place;
use super::{Pbft, Vote};
use crate::{Outbox, Target, bft};
use quorate_core::base::{Instant, NodeId, NodeSet, Origin, Slot, Ticket};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{Collected, Message, Phase};
use std::time::Duration;

/// The longest time for which a vote is deferred: about twenty sequential commands. An awaited replica that
/// does not reply delays its client by this much, once or twice.
pub const DEFERRAL_MAX: Duration = bft::DEFERRAL_MAX;
/// The maximum number of deferred votes.
const VOTES_MAX: usize = 32;
/// The primary's timestamps are divided into periods of this many milliseconds, and the first vote of each
/// period flushes the deferred votes. So all backups flush at the same slot, the receivers wake only once,
/// and no timer has to fire.
const PERIOD_MS: u64 = 4;

/// The votes that some replicas have not been sent yet.
#[derive(Clone, Debug, Default)]
pub(super) struct DeferredVotes {
    votes: Vec<Vote>,
    /// The replicas that have been sent all of `votes`.
    sent_to: NodeSet,
    /// While collector: the deferred certificates of unanimous slots, with their receivers.
    unsent: Vec<(NodeId, Collected)>,
    /// When the deferral began.
    since: Instant,
    /// The highest slot for which a commit has arrived. It saves searching for commits after each turn.
    pub committed: Slot,
    /// The origin (client and request stream) of the newest batch whose signature or MAC was verified here,
    /// and that origin's lowest pending sequence number. Acceptance is not enough, because a batch that can
    /// have no effect is accepted even if it is forged (`client_macs`).
    pub min_pending: (Origin, u64),
}

impl DeferredVotes {
    /// Drops the deferred votes of the view that is being left.
    pub fn leave_view(&mut self) {
        self.votes.clear();
        self.unsent.clear();
    }
    /// Returns when the deferred votes must be sent to everyone, if there are any.
    pub fn deadline(&self) -> Option<Instant> {
        (!self.votes.is_empty() || !self.unsent.is_empty()).then(|| self.since.after(DEFERRAL_MAX))
    }
    /// Forwards collected votes at once if `to` is awaited, and otherwise later. They need not wait for the
    /// log: the voters have written them, and this replica's own vote was counted only once it was durable.
    pub fn tell(&mut self, now: Instant, to: NodeId, awaited: NodeSet, what: Collected, out: &mut Outbox) {
        if awaited.contains(to) {
            return out.send(Target::One(to), Message::Collected(what));
        }
        self.since = now;
        self.unsent.push((to, what));
    }
    /// Panics when an invariant does not hold.
    pub fn check(&self, is_primary: bool) {
        assert!(is_primary || self.unsent.is_empty());
    }
}

impl Place {
    /// The replicas whose replies to this slot's batch the client awaits. Empty if it has named none.
    pub(super) fn awaited(&self) -> NodeSet {
        let assigned = self.assigned.and_then(|digest| self.value(digest));
        assigned.map_or(NodeSet::default(), |proposal| proposal.awaited)
    }
}

impl Pbft {
    /// Sends this turn's prepares to the awaited replicas, and the deferred ones to the others when they are
    /// due.
    pub(super) fn send_prepares(&mut self, now: Instant, out: &mut Outbox) {
        let (votes, missed) = (&self.pending_output.prepares, &self.deferred.votes);
        if votes.is_empty() && missed.is_empty() {
            return;
        }
        let (view, all) = (self.view, self.others().collect());
        let to = if self.ends_deferral(now, votes) { all } else { self.awaited(votes, all) };
        if votes.is_empty() && to != all {
            return;
        }
        for node in to.iter().filter(|node| !missed.is_empty() && !self.deferred.sent_to.contains(*node)) {
            self.send_logged(Target::One(node), Message::Prepare { view, votes: missed.clone() }, out);
        }
        if to == all {
            self.deferred.votes.clear();
            return self.vote(Phase::Prepare, votes, out);
        }
        for node in to.iter() {
            self.send_logged(Target::One(node), Message::Prepare { view, votes: votes.clone() }, out);
        }
        if missed.is_empty() {
            self.deferred.since = now;
        }
        self.deferred.sent_to = to;
        self.deferred.votes.extend(votes);
    }

    /// Whether a later batch from the same client shows that it already has the reply to this entry.
    pub fn is_answered(&self, entry: &Entry) -> bool {
        let (origin, min_pending) = self.deferred.min_pending;
        origin == entry.origin && entry.sequence < min_pending
    }

    /// Whether all deferred votes must now be sent to all peers, together with `votes`, which may be empty.
    fn ends_deferral(&self, now: Instant, votes: &[Vote]) -> bool {
        let missed = &self.deferred.votes;
        let spans_periods = |(first, last)| self.period_of(first) != self.period_of(last);
        self.deferred.deadline().is_some_and(|at| at <= now)
            || missed.first().zip(votes.last()).is_some_and(spans_periods)
            || VOTES_MAX < missed.len() + votes.len()
            || !self.pending_output.commits.is_empty()
            || self.collects_votes()
            || !(self.options.defers_votes && self.is_fast())
            || missed.iter().any(|vote| self.is_being_committed(vote))
    }
    /// Whether a commit for this vote has arrived, which shows that the slot has left the fast path.
    fn is_being_committed(&self, vote: &Vote) -> bool {
        let has_commit = |place: &Place| place.commits.count(vote.digest) != 0;
        vote.slot <= self.deferred.committed && self.slots.get(vote.slot).is_some_and(has_commit)
    }
    /// Returns the period of `PERIOD_MS` in which the timestamp of the vote's value lies.
    fn period_of(&self, vote: &Vote) -> Option<u64> {
        Some(self.slots.get(vote.slot)?.value(vote.digest)?.entry.stamp.0 / PERIOD_MS)
    }

    /// The replicas to which the collector must forward these votes at once. That is all of them, unless the
    /// votes decide the only slot in flight.
    pub(super) fn awaited_of_collector(&self, passed_on: &[(Phase, Vote)]) -> NodeSet {
        let all = self.others().collect();
        let is_alone = |slot| slot == self.executed && slot == self.assigned && self.options.defers_votes;
        let is_decided = |slot| self.slots.get(slot).is_some_and(|place| place.by_all);
        match passed_on {
            [(_, vote)] if is_alone(vote.slot) && is_decided(vote.slot) => self.awaited(&[*vote], all),
            _ => all,
        }
    }
    /// Sends the collector's deferred certificates if they are due or can travel with a new pre-prepare. They
    /// wait for the same log record (`after`) as that pre-prepare.
    pub(super) fn flush_unsent(&mut self, now: Instant, after: Ticket, out: &mut Outbox) {
        if !self.pending_output.fresh.is_empty() || self.deferred.deadline().is_some_and(|at| at <= now) {
            for (to, collected) in std::mem::take(&mut self.deferred.unsent) {
                out.send_after(after, Target::One(to), Message::Collected(collected));
            }
        }
    }

    /// Those of `all` that must get these votes now.
    fn awaited(&self, votes: &[Vote], all: NodeSet) -> NodeSet {
        let mut to = NodeSet::default();
        for vote in votes {
            let place = self.slots.get(vote.slot).filter(|_| self.carried_over < vote.slot);
            let awaited = place.map_or(NodeSet::default(), Place::awaited);
            if awaited.is_empty() {
                return all;
            }
            to.extend(awaited.iter());
        }
        if self.has_single_client() { NodeSet(to.0 & all.0) } else { all }
    }
    /// Whether all batches in flight are from one client. Only then may votes be deferred, because a slot
    /// that one client has stalled, with invalid MACs or a missing value, must not delay any other client.
    fn has_single_client(&self) -> bool {
        let assigned =
            |place: &Place| place.assigned.and_then(|digest| Some(place.value(digest)?.entry.origin));
        let mut origins = self.slots.above(self.executed).filter_map(|(_, place)| assigned(place));
        let first = origins.next();
        origins.all(|origin| Some(origin) == first)
    }
}
