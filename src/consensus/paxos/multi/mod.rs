//! [`MultiPaxos`]: a stable leader runs phase 1 once for all slots, and then only phase 2 ("Paxos Made Simple", 3).
//!
//! A *turn* is one batch of inputs, which ends with `settle`.
//!
//! - `election`: the pre-vote, phase 1, and the timers.
//! - `follower`: the acceptor's answers to a leader, and reads.
//! - `leader`: pipelined phase 2, heartbeats, and reads.
//! - `transfer`: handing leadership over.
//!
//! A leader's ballot serves one set of voters. When the commit index reaches the last slot of that set, phase
//! 1 runs again.

mod election;
mod follower;
mod leader;
mod transfer;

use super::reads::Reads;
use super::replica::Replica;
use super::{Proposer, Replay, Setup};
use crate::leadership::{Pacing, Placement};
use crate::raft::Mark;
use crate::{Cause, ConsensusStatus, Input, Outbox, Protocol, RecoveryError, RefusalKind, Refused};
use election::Candidacy;
use leader::Leader;
use quorate_core::base::{Instant, NodeId, NodeSet, Slot};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::paxos::{Ballot, Kind, Message};
use std::hash::{Hash, Hasher};
use std::time::Duration;

#[derive(Clone, Debug)]
enum Role {
    Follower,
    /// The replica has asked for pre-votes, and these members have granted one.
    PreCandidate(NodeSet),
    Candidate(Box<Candidacy>),
    Leader(Box<Leader>),
}

/// One replica of a Multi-Paxos group.
#[derive(Clone, Debug)]
pub struct MultiPaxos {
    pub(super) replica: Replica,
    role: Role,
    /// The proposer of the promised ballot, once it has shown that it leads. It is this replica if and only
    /// if this replica is the leader.
    leader: Option<NodeId>,
    /// When this replica last heard from another replica that leads.
    heard: Instant,
    /// The leader with this ballot has said that its proposals up to this slot are chosen.
    chosen: (Ballot, Slot),
    /// The highest ballot that another member is known to have promised.
    rival: Ballot,
    /// The acceptances of this turn that are not reported yet: the proposer, its ballot, and a range of
    /// slots.
    unreported: Option<(NodeId, Ballot, Slot, Slot)>,
    reads: Reads,

    /// The next heartbeat at the leader, and the election timeout elsewhere. It does not run while `is_stopped`.
    timer: Instant,
    /// Whether the timer has stopped, because the group is quiescent or campaigning is futile.
    is_stopped: bool,
    /// The election timeout that was drawn last.
    timeout: Duration,
    /// A member that has said that it follows a leader to which this replica has no link. While there is one,
    /// campaigning is futile.
    informant: Option<NodeId>,
    /// The back-off of election timeouts.
    pub(super) pacing: Pacing,
    /// The preferred leader, and this replica's claims to leadership.
    placement: Placement,
    /// The epoch for which the preferred leader and the leader's followers were determined.
    epoch: u64,
    /// Whether the driver wants this replica to lead (`set_eligible`).
    is_eligible: bool,
    /// The voters that this replica has asked to lead instead, since it became unfit to lead.
    asked: NodeSet,
    elections: u64,
    cause: Cause,
}

impl MultiPaxos {
    /// Recovers a replica from its snapshot and its log.
    pub fn recover(
        setup: Setup,
        now: Instant,
        snapshot: Mark,
        replay: Replay,
    ) -> Result<MultiPaxos, RecoveryError> {
        let offset = setup.leader_offset;
        let mut replica = Replica::recover(setup, now, snapshot, replay)?;
        let mut core = MultiPaxos {
            role: Role::Follower,
            leader: None,
            heard: now,
            chosen: Default::default(),
            rival: Ballot::ZERO,
            unreported: None,
            reads: Reads::new(replica.prng.next_u64() >> 1),
            timer: now,
            is_stopped: false,
            timeout: Duration::ZERO,
            informant: None,
            pacing: Pacing::default(),
            placement: Placement::new(offset),
            epoch: replica.roles.current().epoch,
            is_eligible: true,
            asked: NodeSet::default(),
            elections: 0,
            cause: Cause::Start,
            replica,
        };
        core.placement.choose(core.replica.roles.current().incoming);
        core.draw_timeout();
        if offset.is_some() {
            core.schedule_election();
        }
        Ok(core)
    }
    pub fn replica(&self) -> &Replica {
        &self.replica
    }
    /// Returns the proposer, while this replica runs phase 1 or leads.
    pub(crate) fn proposer(&self) -> Option<&Proposer> {
        match &self.role {
            Role::Candidate(candidacy) => Some(&candidacy.proposer),
            Role::Leader(leader) => Some(&leader.proposer),
            Role::Follower | Role::PreCandidate(_) => None,
        }
    }
    /// Hashes the state for the model checker, except for times, random numbers and absolute log tickets.
    /// Call it between turns.
    pub fn hash_state(&self, to: &mut impl Hasher) {
        self.replica.hash_state(to);
        (std::mem::discriminant(&self.role), self.leader, self.chosen, self.rival).hash(to);
        match &self.role {
            Role::Follower => (),
            Role::PreCandidate(granted) => granted.0.hash(to),
            Role::Candidate(candidacy) => candidacy.hash_state(to),
            Role::Leader(leader) => leader.hash_state(to),
        }
        self.reads.hash_state(to);
    }

    fn leading(&self) -> Option<&Leader> {
        if let Role::Leader(leader) = &self.role { Some(leader) } else { None }
    }
    pub(super) fn has_stopped(&self) -> bool {
        self.is_stopped
            && self.replica.written <= self.replica.durable
            && self.replica.catch_up.deadline().is_none()
    }
    /// The newest slot that the current leader has filled, as far as this replica knows. A leader counts its waiting batches.
    pub(super) fn last_slot(&self) -> Slot {
        let acceptor = &self.replica.acceptor;
        let last = match (self.leading(), self.leader) {
            (Some(leader), _) => leader.last(),
            (None, None) => acceptor.last_accepted(),
            // Skip values from an earlier leader, which the current leader might never replace.
            (None, Some(_)) => {
                let mut values = acceptor.accepted_from(Slot::ZERO).rev();
                values
                    .find(|(ballot, _)| *ballot == acceptor.promised())
                    .map_or(Slot::ZERO, |(_, it)| it.slot)
            }
        };
        last.max(self.replica.commit())
    }
    pub(super) fn report(&self) -> ConsensusStatus {
        let Self { leader, elections, cause, .. } = *self;
        let (term, commit) = (self.replica.acceptor.promised().term().0, self.replica.commit());
        ConsensusStatus { leader, term, commit, last: self.last_slot(), fast: 0, elections, cause }
    }

    fn receive(&mut self, from: NodeId, message: Message, out: &mut Outbox) {
        if let Role::Leader(leader) = &mut self.role {
            leader.receive(&mut self.replica, &mut self.reads, from, &message);
        }
        let Message { ballot, commit, generation, kind, .. } = message;
        let counts = self.replica.counts(from, generation);
        match kind {
            Kind::Accept { .. }
            | Kind::Commit
            | Kind::Probe { .. }
            | Kind::Heartbeat { .. }
            | Kind::HandOver { .. }
            | Kind::ReadReply { .. } => self.on_leader(from, ballot, commit, kind, out),
            Kind::PreVote => self.on_pre_vote(from, commit, counts, out),
            Kind::PreVoteReply { is_granted, has_leader } => {
                self.on_pre_vote_reply(from, ballot, is_granted && counts, has_leader, out);
            }
            Kind::PrepareFrom { slot, is_handed_over } => {
                if is_handed_over || !self.would_disrupt(from, ballot) {
                    self.on_prepare(from, ballot, slot, out);
                }
            }
            Kind::Promise { .. } if counts => self.on_promise(from, ballot, commit, kind, out),
            Kind::Reject { .. } => {
                self.rival = self.rival.max(ballot);
                if self.proposer().is_some_and(|proposer| proposer.ballot() < ballot)
                    && !self.postpones_ballot(from)
                {
                    self.step_down(Cause::LaterTerm, out);
                }
            }
            Kind::Claim => self.on_claim(from),
            // Followers assume that a leader's commit index covers its own proposals, so a leader must not
            // learn other values.
            Kind::Decided { .. } | Kind::Chunk { .. } if self.leading().is_some() => (),
            kind => self.replica.receive_shared(from, kind, out),
        }
    }

    fn on_read(&mut self, id: u64, out: &mut Outbox) {
        if self.leader.is_none() {
            out.refuse(Refused::Reads { id }, RefusalKind::NotLeader { leader: None });
        } else if self.replica.options.reads_max <= self.reads.len() {
            out.refuse(Refused::Reads { id }, RefusalKind::Overloaded);
        } else {
            self.reads.push(self.replica.now, None, id);
        }
    }

    /// Stops leading or campaigning, and forgets the leader.
    fn step_down(&mut self, cause: Cause, out: &mut Outbox) {
        (self.role, self.replica.change) = (Role::Follower, None);
        if self.leader.is_some() {
            self.cause = cause;
        }
        self.set_leader(None, out);
        self.restart_timer();
    }
    fn set_leader(&mut self, leader: Option<NodeId>, out: &mut Outbox) {
        if self.leader != leader {
            // The old leader may be down, and a fetch from it would delay the election.
            self.leader.into_iter().for_each(|old| self.replica.forget_commit(old));
            (self.leader, self.informant) = (leader, None);
            self.placement.restart_wait();
            self.reads.refuse_all(out);
        }
    }
}

impl Protocol for MultiPaxos {
    type Message = Message;

    fn step(&mut self, now: Instant, input: Input<Message>, out: &mut Outbox) {
        let (linked, commit) = (self.replica.linked, self.replica.commit());
        match self.replica.step(now, input, out) {
            Some(Input::Receive { from, message }) => self.receive(from, message, out),
            Some(Input::Propose { batch, clock }) => {
                self.note_request(out);
                self.submit(batch, clock, out);
            }
            Some(Input::Request { batch, .. }) if batch.origin.node == OPERATOR => {
                self.note_request(out);
                self.reconfigure(batch);
            }
            Some(Input::Read { id }) => {
                self.note_request(out);
                self.on_read(id, out);
            }
            Some(Input::Wake | Input::Drain) => self.note_request(out),
            Some(Input::Transfer { to }) => {
                self.note_request(out);
                self.transfer_for_operator(to);
            }
            Some(Input::Lost { peer }) => self.on_lost(peer, out),
            Some(Input::Links { .. }) => self.on_links(linked, out),
            Some(Input::Installed { .. }) if self.leading().is_some() && commit < self.replica.commit() => {
                self.step_down(Cause::LaterTerm, out);
            }
            Some(Input::Timeout) if !self.is_stopped && self.timer <= now => self.on_timeout(out),
            _ => (),
        }
    }

    fn settle(&mut self, now: Instant, out: &mut Outbox) {
        self.replica.begin(now, out);
        while let Some(message) = self.replica.take_loopback() {
            self.receive(self.replica.me, message, out);
        }
        if self.leading().is_none() {
            self.settle_follower(out);
            self.review_candidacy(out);
        }
        self.settle_leader(out);
        if self.epoch != self.replica.roles.current().epoch {
            self.epoch = self.replica.roles.current().epoch;
            self.placement.choose(self.replica.roles.current().incoming);
        }
        self.resume_campaign();
        self.claim_leadership(out);
        // Accepts arrive in order. So if the leader has committed a slot that is undecided here, a value
        // above that slot shows that an accept was lost.
        let commit = self.replica.commit();
        let has_gap = commit < self.chosen.1 && commit < self.replica.acceptor.last_accepted();
        if self.leading().is_some() {
            self.replica.stop_catching_up();
        } else {
            self.replica.request_missing(has_gap || self.proposer().is_some(), out);
        }
        self.replica.deliver(out);
        if self.has_stopped() {
            self.replica.shrink();
            self.reads.shrink();
        }
    }

    fn deadline(&self) -> Option<Instant> {
        let timer = (!self.is_stopped).then_some(self.timer);
        [timer, self.placement.claim_at(), self.replica.catch_up.deadline()].into_iter().flatten().min()
    }

    fn check(&self) {
        self.replica.check();
        assert_eq!(self.leading().is_some(), self.leader == Some(self.replica.me));
        assert!(self.proposer().is_none_or(|proposer| proposer.ballot() == self.replica.acceptor.promised()));
        assert!(
            self.leading().is_none_or(|leader| leader.proposer.next() <= self.replica.window_end().next())
        );
    }
}
