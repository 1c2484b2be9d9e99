//! The leader role of Multi-Paxos ([`Leader`]): phase 2 for many slots at once, heartbeats, and reads.
//!
//! A *turn* is one batch of inputs, which ends with `settle`.
//!
//! Proposals stream to each follower within a window. While some are unanswered, a probe accompanies each
//! heartbeat, and its reply shows which proposals were lost. Only open proposals are sent again, because a
//! follower fetches chosen values itself.
//!
//! The leader answers a read with its commit index once its first no-op is chosen and a majority has answered
//! a later heartbeat.

use super::super::entry_of;
use super::super::members::is_change;
use super::super::proposer::is_majority;
use super::super::reads::Reads;
use super::transfer::Transfer;
use super::{MultiPaxos, Proposer, Replica, Role};
use crate::leadership::Renewal;
use crate::{Cause, Outbox, ReconfigError, RefusalKind, Refused, ReplicationStatus};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Instant, NodeId, NodeSet, Slot, Stamp};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::Batch;
use quorate_core::wire::paxos::{Kind, Message};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// The leader's view of another member.
#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub id: NodeId,
    /// The next slot to send.
    next: Slot,
    /// The follower has a chosen value or the leader's proposal in every slot up to this one.
    pub matched: Slot,
    /// The last slot and the size of each unanswered `Accept`.
    in_flight: VecDeque<(Slot, usize)>,
    /// The sum of those sizes.
    bytes: usize,
    /// The id of the unanswered probe, and `next` when it was first sent.
    probe: Option<(u64, Slot)>,
    /// The last commit index sent to the follower, and the commit index that the follower is waiting for.
    commit_sent: Slot,
    wanted: Slot,
    pub heard: Instant,
    is_quiescent: bool,
}

/// The state of a replica that has completed phase 1.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub proposer: Proposer,
    /// Every slot up to here gets a reported value or a no-op. Reads wait until it is chosen.
    recovery_end: Slot,
    /// The batches that wait for the window to reach their slots.
    queue: VecDeque<(Batch, Stamp)>,
    pub followers: Vec<Follower>,
    /// The number of probes sent so far, which gives each its id.
    probes: u64,
    /// Heartbeats are due at the end of the turn.
    is_heartbeat_due: bool,
    /// The leader had nothing to do at the end of the last turn.
    is_idle: bool,
    pub transfer: Option<Transfer>,
    /// Set while the leader checks whether a majority still follows it, although a member has promised a
    /// higher ballot.
    renewal: Option<Renewal>,
}

impl Follower {
    /// Frees the window of the `Accept`s up to `slot`.
    fn release(&mut self, slot: Slot) {
        while let Some(&(_, bytes)) = self.in_flight.front().filter(|(last, _)| *last <= slot) {
            self.bytes -= bytes;
            self.in_flight.pop_front();
        }
    }
    fn wake(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_quiescent) {
            self.heard = now;
        }
    }
    fn send_probe(&mut self, replica: &Replica, proposer: &Proposer, probes: &mut u64, out: &mut Outbox) {
        if self.in_flight.is_empty() && proposer.first_missing(self.id).is_none_or(|slot| self.next <= slot) {
            return;
        }
        *probes += 1;
        let (id, _) = *self.probe.get_or_insert((*probes, self.next));
        replica.send(self.id, proposer.ballot(), Kind::Probe { id }, out);
    }
}

impl Leader {
    pub fn new(mut proposer: Proposer, replica: &Replica) -> Leader {
        proposer.skip_through(replica.commit());
        // One no-op follows the reported values, so that the followers learn of the new leader and its first reads have a slot to wait for.
        let recovery_end = proposer.last_reported().unwrap_or(replica.commit()).next();
        let (queue, followers) = Default::default();
        let mut leader = Leader {
            proposer,
            recovery_end,
            queue,
            followers,
            probes: 0,
            is_heartbeat_due: false,
            is_idle: false,
            transfer: None,
            renewal: None,
        };
        leader.add_followers(replica);
        leader
    }
    fn add_followers(&mut self, replica: &Replica) {
        for id in replica.others().without(self.followers.iter().map(|it| it.id).collect()).iter() {
            self.followers.push(Follower {
                id,
                next: replica.commit().next(),
                matched: Slot::ZERO,
                in_flight: VecDeque::new(),
                bytes: 0,
                probe: None,
                commit_sent: Slot::ZERO,
                wanted: Slot::ZERO,
                heard: replica.now,
                is_quiescent: false,
            });
        }
        self.followers.arrange_by_key(|follower| follower.id);
    }
    /// The slot that the newest batch has or will get.
    pub fn last(&self) -> Slot {
        Slot(self.proposer.next().prev().max(self.recovery_end).0 + self.queue.len() as u64)
    }
    pub fn hash_state(&self, to: &mut impl Hasher) {
        self.proposer.hash_state(to);
        (self.recovery_end, self.queue.len(), self.transfer.is_some()).hash(to);
        self.renewal.iter().for_each(|renewal| renewal.ahead.0.hash(to));
        self.queue.iter().for_each(|(batch, _)| (batch.origin, batch.sequence).hash(to));
        for Follower { next, in_flight, probe, commit_sent, wanted, .. } in &self.followers {
            (next, in_flight, probe.map(|(_, next)| next), commit_sent < wanted).hash(to);
        }
    }

    /// Updates the leader's view of a follower from one of its messages.
    pub fn receive(&mut self, replica: &mut Replica, reads: &mut Reads, from: NodeId, message: &Message) {
        let (now, counts) = (replica.now, replica.counts(from, message.generation));
        match message.kind {
            Kind::Accepted { first, last } if counts => {
                self.proposer.on_accepted(from, message.ballot, first, last)
            }
            Kind::Read { round } if reads.len() < replica.options.reads_max => {
                replica.note_request();
                reads.push(now, Some(from), round);
            }
            _ => (),
        }
        let Some(follower) = self.followers.iter_mut().find(|it| it.id == from && counts) else { return };
        follower.wake(now);
        follower.matched = follower.matched.max(message.commit.min(replica.commit()));
        if message.ballot != self.proposer.ballot() {
            return;
        }
        match message.kind {
            Kind::Accepted { first, last } => {
                follower.release(last);
                if first <= follower.matched.next() {
                    follower.matched = follower.matched.max(last);
                }
            }
            Kind::ProbeReply { id } => {
                if let Some((_, sent)) = follower.probe.take_if(|(own, _)| *own == id) {
                    follower.release(sent.prev());
                    if let Some(lost) = self.proposer.first_missing(from).filter(|slot| *slot < sent) {
                        follower.release(follower.next);
                        follower.next = lost;
                    }
                }
            }
            Kind::HeartbeatReply { round, is_quiescent } => {
                follower.is_quiescent = is_quiescent && self.is_idle && message.commit == replica.commit();
                reads.answer(from, round, Slot::ZERO, |_| false);
            }
            _ => return,
        }
        follower.heard = now;
    }
    pub fn on_lost(&mut self, replica: &Replica, peer: NodeId, out: &mut Outbox) {
        if let Some(follower) = self.followers.iter_mut().find(|follower| follower.id == peer) {
            follower.wake(replica.now);
            follower.probe = None;
            follower.send_probe(replica, &self.proposer, &mut self.probes, out);
        }
    }

    /// Commits the proposals that a majority has accepted, in order.
    fn commit(&mut self, replica: &mut Replica, out: &mut Outbox) {
        while let Some(slot) = self.proposer.take_chosen() {
            assert_eq!(slot, replica.commit().next());
            replica.commit_next(out);
            let entry = replica.learner.get(slot).expect("an entry is not evicted before the turn ends");
            // The clients of the node that submitted the entry are waiting for it, and all nodes act on a
            // membership change. Other followers can learn of the commit from the next message.
            let is_for_all = is_change(entry) || replica.roles.boundary() == Some(slot);
            let waiting = self.followers.iter_mut().filter(|it| is_for_all || it.id == entry.origin.node);
            waiting.for_each(|follower| follower.wanted = slot);
        }
    }
    /// Tells removed members of their removal, and starts replicating to new members.
    fn follow_members(&mut self, replica: &Replica, out: &mut Outbox) {
        for removed in self.followers.extract_if(.., |follower| !replica.members().contains(follower.id)) {
            replica.send(removed.id, self.proposer.ballot(), Kind::Commit, out);
        }
        self.add_followers(replica);
    }

    /// Proposes in the slots that the window allows: reported values, no-ops for the gaps between them, and then batches.
    fn propose(&mut self, replica: &mut Replica, out: &mut Outbox) {
        let (ballot, first) = (self.proposer.ballot(), self.proposer.next());
        let boundary = replica.roles.boundary().unwrap_or_default();
        loop {
            let slot = self.proposer.next();
            let is_gap = !self.proposer.is_bound() && self.proposer.last_reported().is_some();
            let has_value = slot <= self.recovery_end.max(boundary) || !self.queue.is_empty();
            if !has_value
                || replica.window_end() < slot
                || replica.voters_at(slot) != self.proposer.voters()
                || replica.options.unapplied_bytes_max / 2 < self.proposer.size().1
                || (is_gap && canary::on(Canary::PaxosGapsStayEmpty))
            {
                break;
            }
            let entry = self.proposer.propose(|| {
                let waiting = if self.recovery_end < slot { self.queue.pop_front() } else { None };
                let (batch, clock) = waiting.unwrap_or_default();
                entry_of(batch, clock, slot, ballot, replica.memory_mib_max)
            });
            replica.accept(ballot, entry, out);
        }
        if first < self.proposer.next() {
            replica.reply(
                replica.me,
                ballot,
                Kind::Accepted { first, last: self.proposer.next().prev() },
                out,
            );
        }
    }

    /// Sends each follower the proposals that its window allows, and the commit index if the follower is
    /// waiting for it.
    fn replicate(&mut self, replica: &Replica, out: &mut Outbox) {
        let (proposer, options, commit) = (&self.proposer, &replica.options, replica.commit());
        for follower in &mut self.followers {
            // A follower with a full window gets chosen values too, unless it has fallen far behind.
            if follower.next <= replica.learner.base() || follower.next.0 + replica.roles.alpha() <= commit.0
            {
                follower.next = commit.next();
            }
            while follower.next < proposer.next()
                && follower.in_flight.len() < options.window_appends_max
                && follower.bytes < options.window_bytes_max
            {
                let value = |slot| proposer.proposal(Slot(slot)).or_else(|| replica.learner.get(Slot(slot)));
                let entries = replica.page((follower.next.0..).map_while(value));
                let bytes = entries.iter().map(|entry| entry.body.len()).sum();
                follower.next = Slot(follower.next.0 + entries.len() as u64);
                follower.in_flight.push_back((follower.next.prev(), bytes));
                (follower.bytes, follower.commit_sent) = (follower.bytes + bytes, commit);
                replica.send(follower.id, proposer.ballot(), Kind::Accept { entries }, out);
            }
            if follower.commit_sent < follower.wanted {
                follower.commit_sent = commit;
                replica.send(follower.id, proposer.ballot(), Kind::Commit, out);
            }
        }
    }

    /// Answers the reads for which a majority has confirmed, after their arrival, that it has promised no higher ballot.
    fn serve_reads(&mut self, replica: &Replica, reads: &mut Reads, out: &mut Outbox) {
        let (me, slot) = (NodeSet::from_iter([replica.me]), replica.commit());
        let is_confirmed = |answered: NodeSet| {
            is_majority(self.proposer.voters(), answered.or(me)) || canary::on(Canary::PaxosReadWithoutQuorum)
        };
        while let Some(read) = reads.take_if(|read| self.recovery_end <= slot && is_confirmed(read.answered))
        {
            match read.from {
                Some(to) => {
                    replica.send(to, self.proposer.ballot(), Kind::ReadReply { round: read.id, slot }, out)
                }
                None => out.read_at(read.id, slot),
            }
        }
    }

    /// Whether a follower needs no heartbeats.
    fn needs_no_heartbeats(&self, replica: &Replica, follower: &Follower) -> bool {
        self.is_idle && (follower.is_quiescent || !replica.is_linked(follower.id))
    }
    /// Updates `is_idle`. A leader that stops being idle treats all followers as awake again.
    fn review_idleness(&mut self, replica: &Replica, reads: &Reads) {
        let was_idle = self.is_idle;
        self.is_idle = replica.is_at_rest()
            && self.last() == replica.commit()
            && reads.is_empty()
            && self.transfer.is_none()
            && replica.roles.boundary().is_none()
            && replica.has_linked_majority();
        if was_idle && !self.is_idle {
            self.followers.iter_mut().for_each(|follower| follower.wake(replica.now));
        }
    }
    fn send_heartbeats(&mut self, replica: &Replica, round: u64, is_pinned: bool, out: &mut Outbox) {
        for follower in self.followers.iter().filter(|follower| !self.needs_no_heartbeats(replica, follower))
        {
            let heartbeat = Kind::Heartbeat { round, is_idle: self.is_idle, is_pinned };
            replica.send(follower.id, self.proposer.ballot(), heartbeat, out);
        }
    }
    fn shrink(&mut self) {
        self.proposer.shrink();
        self.queue.shrink_to_fit();
        for follower in &mut self.followers {
            (follower.in_flight, follower.bytes, follower.probe) = (VecDeque::new(), 0, None);
        }
    }
}

impl MultiPaxos {
    pub(super) fn submit(&mut self, batch: Batch, clock: Stamp, out: &mut Outbox) {
        let (replica, is_leaving) = (&self.replica, self.is_leaving());
        let why = match &mut self.role {
            Role::Leader(_) if is_leaving => RefusalKind::Draining,
            // A change of members must pass `validate_reconfig`.
            Role::Leader(_) if batch.origin.node == OPERATOR => RefusalKind::Void,
            Role::Leader(leader)
                if leader.last().0 - replica.commit().0 < replica.options.uncommitted_entries_max =>
            {
                return leader.queue.push_back((batch, clock));
            }
            Role::Leader(_) => RefusalKind::Overloaded,
            _ => RefusalKind::NotLeader { leader: self.leader },
        };
        out.refuse(Refused::Batch(batch), why);
    }

    pub(in super::super) fn refusal_of_change(&self) -> Option<ReconfigError> {
        let Some(leader) = self.leading() else {
            return Some(ReconfigError::NotLeader { leader: self.leader });
        };
        (self.is_leaving() || self.replica.commit() < leader.recovery_end)
            .then_some(ReconfigError::LeaderChanging)
    }
    pub(super) fn reconfigure(&mut self, batch: Batch) {
        if let Ok(next) = self.replica.validate_reconfig(&batch, self.refusal_of_change())
            && let Role::Leader(leader) = &mut self.role
        {
            self.replica.begin_change(batch, next);
            leader.is_heartbeat_due = true;
        }
    }

    /// Sends all followers the commit index at the end of the turn.
    pub(in super::super) fn tell_followers(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.followers.iter_mut().for_each(|follower| follower.wanted = self.replica.commit());
        }
    }

    /// Steps down unless a majority answers, and otherwise schedules heartbeats and probes.
    pub(super) fn on_heartbeat_timeout(&mut self, out: &mut Outbox) {
        let (Role::Leader(leader), replica) = (&mut self.role, &self.replica) else { return };
        let has_links = replica.linked.is_some() && replica.has_linked_majority();
        let timeout = self.pacing.quorum_timeout(replica.now, has_links, &replica.options);
        let answers = |it: &&Follower| it.is_quiescent || replica.now.since(it.heard) <= timeout;
        let alive = leader.followers.iter().filter(answers).map(|it| it.id).chain([replica.me]).collect();
        let is_excused = replica.now < self.pacing.excused_until;
        if replica.options.check_quorum && !is_excused && !is_majority(leader.proposer.voters(), alive) {
            return self.step_down(Cause::Doubt, out);
        }
        if let Some(renewal) = leader.renewal.filter(|renewal| renewal.is_due(replica.now, &replica.options))
        {
            return self.renew(renewal, out);
        }
        for follower in leader.followers.iter_mut().filter(|it| !it.is_quiescent && replica.is_linked(it.id))
        {
            follower.send_probe(replica, &leader.proposer, &mut leader.probes, out);
        }
        leader.is_heartbeat_due = true;
        self.timer = replica.now.after(replica.options.heartbeat);
    }

    /// Whether this replica keeps leading although `from` has promised a higher ballot, because a majority may still follow it.
    pub(super) fn postpones_ballot(&mut self, from: NodeId) -> bool {
        let is_leaving = self.is_leaving();
        let (Role::Leader(leader), replica) = (&mut self.role, &mut self.replica) else { return false };
        let (now, options) = (replica.now, &replica.options);
        let mut renewal = leader.renewal.unwrap_or(Renewal::new(now));
        renewal.ahead.insert(from);
        let may_confirm = |it: &&Follower| {
            renewal.may_confirm(it.id, if it.is_quiescent { now } else { it.heard }, now, options)
        };
        let timely =
            leader.followers.iter().filter(may_confirm).map(|it| it.id).chain([replica.me]).collect();
        let is_guarded = options.pre_vote && options.check_quorum;
        if is_leaving || !is_guarded || !is_majority(leader.proposer.voters(), timely) {
            return false;
        }
        leader.renewal = Some(renewal);
        replica.note_request();
        true
    }

    /// Runs phase 1 above the postponed ballot if a majority has kept answering. Followers promise their own leader at once.
    fn renew(&mut self, renewal: Renewal, out: &mut Outbox) {
        let (Some(leader), replica) = (self.leading(), &self.replica) else { return };
        let has_confirmed = |it: &&Follower| renewal.has_confirmed(it.id, it.heard, &replica.options);
        let confirmed =
            leader.followers.iter().filter(has_confirmed).map(|it| it.id).chain([replica.me]).collect();
        let is_kept = is_majority(leader.proposer.voters(), confirmed) && self.may_campaign();
        let is_pinned = self.placement.is_pinned(replica.acceptor.promised().term());
        self.step_down(Cause::LaterTerm, out);
        if is_kept {
            self.campaign(false, out);
            if is_pinned {
                self.placement.pin(self.replica.acceptor.promised().term());
            }
        }
    }

    /// Ends the turn of a leader.
    pub(super) fn settle_leader(&mut self, out: &mut Outbox) {
        let (Role::Leader(leader), replica) = (&mut self.role, &mut self.replica) else { return };
        if self.is_stopped {
            // A follower that was woken in this turn gets a heartbeat at once.
            (self.timer, leader.is_heartbeat_due) = (replica.now.after(replica.options.heartbeat), true);
        }
        let epoch = replica.roles.current().epoch;
        leader.commit(replica, out);
        if epoch != replica.roles.current().epoch {
            leader.follow_members(replica, out);
        }
        let change = replica.take_change().or_else(|| replica.take_final_change());
        leader.queue.extend(change.map(|batch| (batch, Stamp::ZERO)));
        leader.propose(replica, out);
        leader.replicate(replica, out);
        if replica.voters() != leader.proposer.voters() {
            return self.leave_voters(out);
        }
        leader.serve_reads(replica, &mut self.reads, out);
        leader.review_idleness(replica, &self.reads);
        let is_new_round = self.reads.begin_round(replica.options.read_rounds_max);
        if std::mem::take(&mut leader.is_heartbeat_due) || is_new_round {
            let is_pinned = self.placement.is_pinned(leader.proposer.ballot().term());
            leader.send_heartbeats(replica, self.reads.round(), is_pinned, out);
        }
        self.is_stopped =
            leader.is_idle && leader.followers.iter().all(|it| leader.needs_no_heartbeats(replica, it));
        if self.is_stopped {
            leader.shrink();
        }
        self.hand_over(out);
        self.is_stopped &= !self.has_transfer();
    }

    pub(in super::super) fn follower_statuses(&self) -> Vec<ReplicationStatus> {
        let standing = |&Follower { id, matched, heard, is_quiescent, .. }| {
            let mode = if is_quiescent { "quiescent" } else { self.replica.mode_of(id) };
            ReplicationStatus { id, matched, heard, mode }
        };
        self.leading().map(|leader| leader.followers.iter().map(standing).collect()).unwrap_or_default()
    }
}
