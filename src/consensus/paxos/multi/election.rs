//! Leader election in Multi-Paxos: a pre-vote, then phase 1 for all undecided slots. This file also has the
//! timer of a replica that does not lead.
//!
//! Any voter can lead, however short its log. It fetches the values that a promising acceptor knows to be
//! chosen, and proposes the others again. The pre-vote keeps a replica that was cut off from deposing a live
//! leader. Answers to a pre-vote can be outdated, so an acceptor that hears from a leader also ignores phase
//! 1.

use super::super::proposer::is_majority;
use super::leader::Leader;
use super::{MultiPaxos, Proposer, Role};
use crate::leadership::Preference;
use crate::{Cause, Outbox};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{NodeId, NodeSet, Slot, SortedMap};
use quorate_core::wire::paxos::{Ballot, Kind};
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// Phase 1 in progress.
#[derive(Clone, Debug)]
pub(super) struct Candidacy {
    /// When the candidate last repeated its request to the voters whose promises are complete, so that they
    /// do not time out while it reads the promises of others.
    reminded: quorate_core::base::Instant,
    pub proposer: Proposer,
    /// The membership epoch in which phase 1 began. In a later epoch, a node id may belong to another node.
    epoch: u64,
    /// The acceptors whose reports are incomplete, each with the slot from which it was asked.
    asked: SortedMap<NodeId, Slot>,
    /// The highest commit index of an acceptor that has promised. That acceptor reports no values up to
    /// there.
    needed: Slot,
    /// Whether the previous leader has asked this replica to take over.
    is_handed_over: bool,
}

impl Candidacy {
    fn prepare(&self, slot: Slot) -> Kind {
        Kind::PrepareFrom { slot, is_handed_over: self.is_handed_over }
    }
    pub fn hash_state(&self, to: &mut impl Hasher) {
        self.proposer.hash_state(to);
        (self.epoch, &self.asked, self.needed, self.is_handed_over).hash(to);
    }
}

/// The timer.
impl MultiPaxos {
    pub(super) fn draw_timeout(&mut self) {
        self.timeout =
            self.replica.draw(self.replica.options.election_min, self.replica.options.election_max);
        self.restart_timer();
    }
    pub(in crate::paxos) fn replace_timeout(&mut self, min: Duration) {
        self.replica.options.set_election_timeout(min);
        self.timeout = self.replica.draw(min, 2 * min);
    }
    pub(super) fn restart_timer(&mut self) {
        let now = self.replica.now;
        self.timer = now.after((self.timeout + self.campaign_delay()) * self.pacing.factor(now));
        (self.is_stopped, self.pacing.is_deferred) = (false, false);
    }
    /// Returns the extra delay before this replica campaigns, if it would not keep leadership.
    fn campaign_delay(&self) -> Duration {
        if self.is_eligible { Duration::ZERO } else { self.replica.options.election_max }
    }
    /// Sets the timer for a first campaign. An idle group delays it at random, and gives its preferred leader
    /// a head start.
    pub(super) fn schedule_election(&mut self) {
        let replica = &mut self.replica;
        let preference = match self.placement.preferred() {
            Some(id) if id == replica.me && self.is_eligible => Preference::Own,
            _ if replica.now < replica.busy_until => Preference::Busy,
            _ if replica.linked.is_none() => Preference::NoLinks,
            Some(id) if replica.is_linked(id) => Preference::Linked,
            _ => Preference::Nobody,
        };
        let delay = self.pacing.defer(preference, self.timeout, &replica.options, &mut replica.prng);
        (self.timer, self.is_stopped) = (self.replica.now.after(delay + self.campaign_delay()), false);
    }
    /// Doubles the timeout. A node that sends no `Input::Links` has only one group, so it cannot be flooded
    /// by elections and needs no back-off.
    fn back_off(&mut self) {
        if self.replica.linked.is_some() {
            self.pacing.back_off(self.replica.now, &self.replica.options);
        }
    }

    /// Makes sure that the timers run, because a client's request waits.
    pub(super) fn note_request(&mut self, out: &mut Outbox) {
        self.replica.note_request();
        if self.leading().is_none() {
            self.wake(out);
            if std::mem::take(&mut self.pacing.is_deferred) {
                self.timer = self.timer.min(self.replica.now.after(self.timeout));
            }
        }
    }
    /// Restarts a follower's timer if it has stopped, and asks the leader for heartbeats.
    fn wake(&mut self, out: &mut Outbox) {
        if self.is_stopped {
            self.informant = None;
            self.restart_timer();
            self.leader
                .into_iter()
                .for_each(|leader| self.replica.send(leader, Ballot::ZERO, Kind::Wake, out));
        }
    }
    pub(super) fn on_lost(&mut self, peer: NodeId, out: &mut Outbox) {
        match &mut self.role {
            Role::Leader(leader) => leader.on_lost(&self.replica, peer, out),
            Role::Candidate(candidacy) => {
                if let Some(&slot) = candidacy.asked.get(&peer).filter(|_| peer != self.replica.me) {
                    self.replica.send(peer, candidacy.proposer.ballot(), candidacy.prepare(slot), out);
                }
            }
            _ if self.is_stopped && self.leader.or(self.informant) == Some(peer) => {
                self.pacing.expect_load(self.replica.now, &self.replica.options);
                self.wake(out);
            }
            _ => (),
        }
    }
    /// Handles a change of the connected peers from the set `before`. Treats new links as reconnections, and
    /// schedules an election if the leader's link is gone.
    pub(super) fn on_links(&mut self, before: Option<NodeSet>, out: &mut Outbox) {
        let linked = self.replica.linked.unwrap_or_default();
        for peer in linked.without(before.unwrap_or(linked)).iter() {
            self.on_lost(peer, out);
        }
        match self.leader {
            Some(leader) if !self.replica.is_linked(leader) => {
                self.step_down(Cause::Silence, out);
                self.schedule_election();
            }
            None if self.proposer().is_none() && (self.is_stopped || before.is_none()) => {
                (self.role, self.informant) = (Role::Follower, None);
                self.schedule_election();
            }
            _ => (),
        }
    }

    /// Whether this replica cannot win an election: it may not campaign, lacks a connected majority, or a
    /// member follows a leader that it cannot reach.
    fn is_campaign_futile(&self) -> bool {
        !self.may_campaign() || !self.replica.has_linked_majority() || self.informant.is_some()
    }

    /// Restarts the election timer if campaigning is no longer futile. A replica that has given up may learn
    /// of other voters while it catches up, and be the only one that can lead.
    pub(super) fn resume_campaign(&mut self) {
        if self.is_stopped && self.leader.is_none() && !self.is_campaign_futile() {
            self.schedule_election();
        }
    }

    /// Handles the timer. A leader sends heartbeats. Any other replica gives up its leader and begins a
    /// pre-vote, or stops its timer if one has failed and campaigning is futile.
    pub(super) fn on_timeout(&mut self, out: &mut Outbox) {
        if self.leading().is_some() {
            return self.on_heartbeat_timeout(out);
        }
        if self.leader.is_some() && self.replica.now < self.pacing.excused_until {
            self.timer = self.pacing.excused_until.after(self.timeout);
            return;
        }
        let has_tried = matches!(self.role, Role::PreCandidate(_));
        if !matches!(self.role, Role::Follower) {
            self.back_off();
        }
        self.step_down(Cause::Silence, out);
        self.draw_timeout();
        if has_tried && self.is_campaign_futile() && self.replica.is_at_rest() {
            self.is_stopped = true;
            return;
        }
        self.informant = None;
        let (replica, may_campaign) = (&self.replica, self.may_campaign());
        if may_campaign && (!replica.options.pre_vote || replica.voters().len() == 1) {
            return self.campaign(false, out);
        }
        // A replica that cannot campaign may have missed its promotion or its removal.
        let question = if may_campaign { Kind::PreVote } else { Kind::Status { wants_reply: true } };
        replica.broadcast(replica.members(), replica.acceptor.promised(), &question, out);
        self.role = Role::PreCandidate(NodeSet::from_iter([replica.me]));
    }
}

/// The pre-vote.
impl MultiPaxos {
    pub(super) fn may_campaign(&self) -> bool {
        let replica = &self.replica;
        replica.is_member() && replica.voters().contains(replica.me) && !replica.is_draining
    }

    /// Whether this replica leads, or has recently heard from a leader.
    fn has_live_leader(&self) -> bool {
        let replica = &self.replica;
        let is_recent = self.is_stopped || replica.now.since(self.heard) < replica.options.election_min;
        self.leader.is_some_and(|leader| {
            leader == replica.me || is_recent || replica.now < self.pacing.excused_until
        })
    }

    /// Whether a promise of `ballot` would depose a live leader other than its proposer.
    pub(super) fn would_disrupt(&self, from: NodeId, ballot: Ballot) -> bool {
        let options = &self.replica.options;
        options.pre_vote
            && options.check_quorum
            && self.replica.acceptor.promised() < ballot
            && self.leader != Some(from)
            && self.has_live_leader()
    }

    pub(super) fn on_pre_vote(&mut self, from: NodeId, commit: Slot, is_member: bool, out: &mut Outbox) {
        if self.leader == Some(from) {
            self.step_down(Cause::Silence, out);
        }
        let (replica, has_leader) = (&self.replica, self.has_live_leader());
        // A candidate that is far behind would have to catch up before it serves, and a removed member is always behind.
        let lag_max = if is_member { replica.options.catch_up_entries_max as u64 } else { 0 };
        let is_granted = !has_leader && replica.commit().0 <= commit.0 + lag_max;
        replica.send(from, replica.acceptor.promised(), Kind::PreVoteReply { is_granted, has_leader }, out);
        let doubts_leader = is_member && self.leader.is_some_and(|leader| leader != replica.me);
        if doubts_leader || self.informant == Some(from) {
            self.wake(out);
        }
    }

    pub(super) fn on_pre_vote_reply(
        &mut self,
        from: NodeId,
        promised: Ballot,
        is_granted: bool,
        has_leader: bool,
        out: &mut Outbox,
    ) {
        self.rival = self.rival.max(promised);
        let Role::PreCandidate(granted) = &mut self.role else { return };
        if has_leader && promised.proposer().is_some_and(|leader| !self.replica.is_linked(leader)) {
            self.informant = Some(from);
        }
        granted.extend(is_granted.then_some(from));
        if is_majority(self.replica.voters(), *granted) && self.may_campaign() {
            self.campaign(false, out);
        }
    }
}

/// Phase 1.
impl MultiPaxos {
    /// Begins phase 1 with a ballot above all known ones.
    pub(super) fn campaign(&mut self, is_handed_over: bool, out: &mut Outbox) {
        self.step_down(self.cause, out);
        self.elections += 1;
        let replica = &mut self.replica;
        let (promised, voters, slot) =
            (replica.acceptor.promised(), replica.voters(), replica.commit().next());
        let mut ballot = replica.ballot(promised.max(self.rival).round() + 1);
        if canary::on(Canary::PaxosBallotReused) && Ballot::ZERO < promised && self.rival <= promised {
            ballot = Some(replica.ballot(promised.round())).filter(|own| *own == promised).unwrap_or(ballot);
        }
        let mut proposer = Proposer::new(ballot, voters, slot);
        replica.broadcast(voters, ballot, &Kind::PrepareFrom { slot, is_handed_over }, out);
        replica.promise_all(ballot, out);
        for (accepted, entry) in replica.acceptor.accepted_from(slot) {
            proposer.report(accepted, vec![entry.clone()]);
        }
        let promise = Kind::Promise { slot, accepted: Ballot::ZERO, entries: Vec::new(), has_more: false };
        replica.reply(replica.me, ballot, promise, out);
        let (epoch, asked) = (replica.roles.current().epoch, voters.iter().map(|id| (id, slot)).collect());
        let candidacy = Candidacy {
            reminded: self.replica.now,
            proposer,
            epoch,
            asked,
            needed: Slot::ZERO,
            is_handed_over,
        };
        self.role = Role::Candidate(Box::new(candidacy));
    }

    /// Promises `ballot` and gives way to its proposer, or rejects it. Returns whether it has promised.
    pub(super) fn yield_to_ballot(&mut self, from: NodeId, ballot: Ballot, out: &mut Outbox) -> bool {
        let promised = self.replica.acceptor.promised();
        if ballot < promised {
            self.replica.send(from, promised, Kind::Reject { slot: Slot::ZERO }, out);
            return false;
        }
        if promised < ballot || !matches!(self.role, Role::Follower) {
            self.replica.promise_all(ballot, out);
            self.step_down(Cause::LaterTerm, out);
        }
        self.restart_timer();
        true
    }

    /// Answers with one page of the accepted values from `slot` on.
    pub(super) fn on_prepare(&mut self, from: NodeId, ballot: Ballot, slot: Slot, out: &mut Outbox) {
        if self.replica.acceptor.promised() < ballot {
            self.back_off();
        }
        if !self.yield_to_ballot(from, ballot, out) {
            return;
        }
        let acceptor = &self.replica.acceptor;
        let accepted = acceptor.accepted_from(slot).next().map_or(Ballot::ZERO, |(accepted, _)| accepted);
        let run =
            acceptor.accepted_from(slot).map_while(|(other, entry)| (other == accepted).then_some(entry));
        let entries = self.replica.page(run);
        let has_more = entries.last().is_some_and(|last| last.slot < acceptor.last_accepted());
        self.replica.reply(from, ballot, Kind::Promise { slot, accepted, entries, has_more }, out);
    }

    pub(super) fn on_promise(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        commit: Slot,
        kind: Kind,
        out: &mut Outbox,
    ) {
        let Role::Candidate(candidacy) = &mut self.role else { return };
        let Kind::Promise { slot, accepted, entries, has_more } = kind else { return };
        if ballot != candidacy.proposer.ballot() || candidacy.asked.get(&from) != Some(&slot) {
            return;
        }
        let rest = entries.last().filter(|_| has_more).map(|last| last.slot.next());
        candidacy.needed = candidacy.needed.max(commit);
        candidacy.proposer.report(accepted, entries);
        if let Some(slot) = rest {
            candidacy.asked.insert(from, slot);
            self.replica.send(from, ballot, candidacy.prepare(slot), out);
            // Long promises can take longer than an election timeout, and a voter with a short one would then depose every candidate.
            if self.replica.options.heartbeat <= self.replica.now.since(candidacy.reminded) {
                candidacy.reminded = self.replica.now;
                let done = self.replica.voters().iter().filter(|voter| !candidacy.asked.contains_key(voter));
                self.replica.broadcast(done.collect(), ballot, &candidacy.prepare(slot), out);
            }
        } else {
            candidacy.asked.remove(&from);
            candidacy.proposer.on_promise(from);
        }
        self.restart_timer();
    }

    /// Makes a candidate the leader once a majority has promised and it has every value that they know to be
    /// chosen. If the voters have changed meanwhile, phase 1 begins again.
    pub(super) fn review_candidacy(&mut self, out: &mut Outbox) {
        let (Role::Candidate(candidacy), replica) = (&self.role, &self.replica) else { return };
        if (candidacy.epoch, candidacy.proposer.voters()) != (replica.roles.current().epoch, replica.voters())
        {
            let is_handed_over = candidacy.is_handed_over;
            return if self.may_campaign() {
                self.campaign(is_handed_over, out)
            } else {
                self.step_down(self.cause, out)
            };
        }
        if !candidacy.proposer.is_prepared(replica.me) || replica.commit() < candidacy.needed {
            return;
        }
        if let Role::Candidate(candidacy) = std::mem::replace(&mut self.role, Role::Follower) {
            self.role = Role::Leader(Box::new(Leader::new(candidacy.proposer, &self.replica)));
            self.set_leader(Some(self.replica.me), out);
            self.timer = self.replica.now.after(self.replica.options.heartbeat);
            if !self.is_eligible {
                self.asked = NodeSet::default();
            }
        }
    }
}
