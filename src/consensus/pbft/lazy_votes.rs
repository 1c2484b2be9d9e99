//! Votes for which nobody waits. A native client that has nothing else under way names those whose replies it waits for
//! ([`Batch::awaited`](quorate_core::wire::Batch::awaited)), `f + 1` of them. These have to know at once that all have accepted the slot. The others
//! are told of it together with what comes next, or after a moment, and so execute and reply to several slots at a time.
//!
//! Nobody but that client may be kept waiting by it. So whoever is told of a vote is told of all before it, and everybody is told of everything
//! once a batch of anybody else is under way. It lasts for as long as the fast path holds: a commit of anybody, or a replica that is late,
//! ends it.
//!
//! Where votes are collected (`collect`) it is the primary that tells the others later, with its next pre-prepare. If that brings the client's
//! next batch they see that it has its answer, and do not reply.
//!
//! With one command in flight, thread wake-ups dominate latency, and most are caused by messages that nobody is waiting for. Deferral is
//! off with `group.fast_reads`, because fast reads query every replica.

use super::slots::Place;
use super::{Pbft, Vote};
use crate::{Outbox, Target, bft};
use quorate_core::base::{Instant, NodeId, NodeSet, Origin, Slot, Ticket};
use quorate_core::wire::Entry;
use quorate_core::wire::pbft::{Collected, Message, Phase};
use std::time::Duration;

/// For so long at most somebody is not told of a vote: about twenty lone commands take that. One who is waited for and does not reply keeps its
/// client waiting for so long, once or twice.
pub const DEFERRAL_MAX: Duration = bft::DEFERRAL_MAX;
/// Nor of more votes than these.
const VOTES_MAX: usize = 32;
/// Everybody is told with the first vote in each span of so many milliseconds of the primary's stamps. So all backups choose the same slot,
/// whose receivers wake once for them, and no time-out has to wake anybody.
const BEAT_MS: u64 = 4;

/// What some have not been told of.
#[derive(Clone, Debug, Default)]
pub(super) struct DeferredVotes {
    votes: Vec<Vote>,
    /// The replicas that have been sent all of `votes`.
    sent_to: NodeSet,
    /// While collector: that all have voted, and for whom.
    unsent: Vec<(NodeId, Collected)>,
    since: Instant,
    /// No commit was heard of a later slot: that spares looking for one after each burst.
    pub committed: Slot,
    /// Origin and floor of the newest batch whose signature or tag held here. To be accepted is not enough: what can have no effect is, whoever
    /// has made it up (`client_macs`).
    pub min_pending: (Origin, u64),
}

impl DeferredVotes {
    /// Another view asks for other votes.
    pub fn leave_view(&mut self) {
        self.votes.clear();
        self.unsent.clear();
    }
    /// Returns when the deferred votes must be sent to everyone, if there are any.
    pub fn deadline(&self) -> Option<Instant> {
        (!self.votes.is_empty() || !self.unsent.is_empty()).then(|| self.since.after(DEFERRAL_MAX))
    }
    /// Passes votes on, now or later. What they prove others have written, and the own vote was counted when that was durable.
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
    /// Whose replies to what was assigned here are waited for; nobody's in particular when that is empty.
    pub(super) fn awaited(&self) -> NodeSet {
        let assigned = self.assigned.and_then(|digest| self.value(digest));
        assigned.map_or(NodeSet::default(), |proposal| proposal.awaited)
    }
}

impl Pbft {
    /// Says what was accepted here in this burst: now to those who have to know, to the others when it is time.
    pub(super) fn say_accepted(&mut self, now: Instant, out: &mut Outbox) {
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
            self.say(Target::One(node), Message::Prepare { view, votes: missed.clone() }, out);
        }
        if to == all {
            self.deferred.votes.clear();
            return self.vote(Phase::Prepare, votes, out);
        }
        for node in to.iter() {
            self.say(Target::One(node), Message::Prepare { view, votes: votes.clone() }, out);
        }
        if missed.is_empty() {
            self.deferred.since = now;
        }
        self.deferred.sent_to = to;
        self.deferred.votes.extend(votes);
    }

    /// Whether its origin has said, with a later batch, that it has its answer to this one.
    pub fn is_answered(&self, entry: &Entry) -> bool {
        let (origin, min_pending) = self.deferred.min_pending;
        origin == entry.origin && entry.sequence < min_pending
    }

    /// Whether everybody is told of everything now, with these votes or without any.
    fn ends_deferral(&self, now: Instant, votes: &[Vote]) -> bool {
        let missed = &self.deferred.votes;
        let spans_beats = |(first, last)| self.beat_of(first) != self.beat_of(last);
        self.deferred.deadline().is_some_and(|at| at <= now)
            || missed.first().zip(votes.last()).is_some_and(spans_beats)
            || VOTES_MAX < missed.len() + votes.len()
            || !self.pending_output.commits.is_empty()
            || self.collects_votes()
            || !(self.options.defers_votes && self.is_fast())
            || missed.iter().any(|vote| self.is_being_committed(vote))
    }
    fn is_being_committed(&self, vote: &Vote) -> bool {
        let has_commit = |place: &Place| place.commits.count(vote.digest) != 0;
        vote.slot <= self.deferred.committed && self.slots.get(vote.slot).is_some_and(has_commit)
    }
    fn beat_of(&self, vote: &Vote) -> Option<u64> {
        Some(self.slots.get(vote.slot)?.value(vote.digest)?.entry.stamp.0 / BEAT_MS)
    }

    /// Who has to know at once of what this collector passes on: everybody, unless that is the decision of the only slot that was under way.
    pub(super) fn awaited_of_collector(&self, passed_on: &[(Phase, Vote)]) -> NodeSet {
        let all = self.others().collect();
        let is_alone = |slot| slot == self.executed && slot == self.assigned && self.options.defers_votes;
        let is_decided = |slot| self.slots.get(slot).is_some_and(|place| place.by_all);
        match passed_on {
            [(_, vote)] if is_alone(vote.slot) && is_decided(vote.slot) => self.awaited(&[*vote], all),
            _ => all,
        }
    }
    /// Passes on what nobody has waited for, when it is time or the next pre-prepare, which leaves `after` this ticket, takes it along.
    pub(super) fn flush_unsent(&mut self, now: Instant, after: Ticket, out: &mut Outbox) {
        if !self.pending_output.fresh.is_empty() || self.deferred.deadline().is_some_and(|at| at <= now) {
            for (to, collected) in std::mem::take(&mut self.deferred.unsent) {
                out.send_after(after, Target::One(to), Message::Collected(collected));
            }
        }
    }

    /// Who of `all` has to know of these votes now.
    fn awaited(&self, votes: &[Vote], all: NodeSet) -> NodeSet {
        let mut to = NodeSet::default();
        for vote in votes {
            let place = self.slots.get(vote.slot).filter(|_| self.begun < vote.slot);
            let awaited = place.map_or(NodeSet::default(), Place::awaited);
            if awaited.is_empty() {
                return all;
            }
            to.extend(awaited.iter());
        }
        if self.serves_one() { NodeSet(to.0 & all.0) } else { all }
    }
    /// Whether all batches that are under way here are of one client. What it has made somebody doubt or miss must hold up nobody else.
    fn serves_one(&self) -> bool {
        let assigned =
            |place: &Place| place.assigned.and_then(|digest| Some(place.value(digest)?.entry.origin));
        let mut origins = self.slots.above(self.executed).filter_map(|(_, place)| assigned(place));
        let first = origins.next();
        origins.all(|origin| Some(origin) == first)
    }
}
