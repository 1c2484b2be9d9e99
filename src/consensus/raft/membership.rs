//! Raft membership changes (thesis 4): which requests a leader accepts, how it leaves a joint configuration,
//! and how members depart.
//!
//! A configuration is a log entry from the operator whose body holds the whole next `Membership`, and each
//! one starts a new epoch. A core uses a configuration as soon as it is appended, and drops it if its entry
//! is truncated. The state machine records it at its slot, so snapshots carry it. The *host*, which is the
//! node that drives this core, must refuse requests below feature level 3. In a joint configuration,
//! `outgoing` are the old voters and `incoming` the new ones.
//!
//! A leader notices a failed voter only after a timeout. So it appends a joint configuration only when a
//! quorum of it has answered after the request arrived, and otherwise drops the request at that timeout. The
//! host repeats a request until its epoch is committed or `validate_reconfig` refuses.
//!
//! Members are named by a *position* from 1 to 63, which is reused. A *generation* tells the successive
//! holders of a position apart. A new replica starts with an empty log and accepts a leader that it does not
//! know. It votes only once a configuration lists it with its own generation. A replica with a generation
//! above 0 answers nothing before a leader has sent `Welcome` with that generation, because a deposed leader
//! could count it as the earlier holder of its position.
//!
//! A leader that no longer votes replicates until the final configuration is committed, sends `TimeoutNow`
//! and steps down. A leader serves a removed follower for another 4 × `election_max`, so that it can learn of
//! its removal. Members ignore the vote requests of a non-member unless its log is ahead of theirs, so one
//! that missed its removal cannot raise the term.

use super::progress::{Mode, Progress};
use super::{Raft, Role};
use crate::configuration::Configuration;
use crate::{Outbox, ReconfigError};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, Instant, NodeId, NodeSet, Slot, Term};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::members::{Membership, ReconfigRequest};
use quorate_core::wire::raft::{Message, Signal};
use quorate_core::wire::{Batch, Entry, EntryKind};

/// A leader serves a removed member for this many times `election_max`, so that it learns of its removal and of its last writes.
const DEPARTURE_LASTS: u32 = 4;

/// A request that changes the voters. A leader notices a failure only after a timeout, and a joint
/// configuration without a live quorum could never be left. So the request waits until a quorum of that
/// configuration has answered since its arrival.
#[derive(Clone, Debug)]
pub(super) struct Request {
    batch: Batch,
    configuration: Configuration,
    /// The members that have sent a message since the request arrived.
    pub heard: NodeSet,
    expires: Instant,
}

impl Request {
    /// Whether the new voters include a witness. The commit index then stands still until they have caught up
    /// (`witness`).
    pub(super) fn pauses_commits(&self) -> bool {
        self.configuration.data_voters() != self.configuration.incoming
    }
}

/// Quorums and roles.
impl Raft {
    /// The newest membership known to be committed, and its slot. `None` while the initial members are in force.
    pub fn membership(&self) -> Option<(Slot, &Membership)> {
        let committed = self.configurations.committed();
        committed.membership.as_deref().map(|membership| (committed.slot, membership))
    }
    /// The membership that is in the log and in use, but not known to be committed, and its slot.
    pub fn pending_membership(&self) -> Option<(Slot, &Membership)> {
        let pending = self.configurations.pending()?;
        pending.membership.as_deref().map(|membership| (pending.slot, membership))
    }
    /// The members of the committed and the pending configuration, including learners and witnesses.
    pub(crate) fn members(&self) -> NodeSet {
        self.configurations.nodes()
    }
    /// Whether these nodes are a quorum of the configuration in use.
    pub(crate) fn is_quorum(&self, nodes: NodeSet) -> bool {
        self.configurations.latest().is_quorum(nodes)
    }

    /// This replica and the followers for which `counts` is true.
    fn with_followers(&self, counts: impl Fn(&Progress) -> bool) -> NodeSet {
        self.peers.iter().filter(|p| counts(p)).map(|p| p.id).chain([self.me]).collect()
    }
    /// Whether this replica and the followers for which `counts` is true are a quorum.
    pub(super) fn has_quorum(&self, counts: impl Fn(&Progress) -> bool) -> bool {
        self.is_quorum(self.with_followers(counts))
    }
    /// The highest value that a quorum has reached. `own` is this replica's value, and `of` returns a
    /// follower's.
    #[inline]
    pub(super) fn quorum_value<T: Ord + Copy + Default>(&self, own: T, of: impl Fn(&Progress) -> T) -> T {
        let majority_value = |voters: NodeSet| {
            let mut values = [T::default(); 64];
            let values = &mut values[..voters.len()];
            let followers = self.peers.iter().filter(|p| voters.contains(p.id)).map(&of);
            let known = followers.chain(voters.contains(self.me).then_some(own));
            values.iter_mut().zip(known).for_each(|(place, value)| *place = value);
            values.arrange();
            values[(values.len() - 1) / 2]
        };
        self.configurations.latest().voter_sets().map(majority_value).min().unwrap_or_default()
    }

    /// The other members that can take leadership over.
    pub(super) fn successors(&self) -> NodeSet {
        self.configurations.latest().data_voters().without(NodeSet::from_iter([self.me]))
    }
    /// Whether this replica may vote. A replica that lost its log and took its position again could help a
    /// stale candidate to win. So a joining replica votes only when its log holds the configuration that
    /// added it.
    pub(super) fn may_vote(&self) -> bool {
        let known = [self.configurations.committed(), self.configurations.latest()];
        known.iter().any(|it| it.lists(self.me, self.generation)) && !self.configurations.is_ahead_of_log()
    }
    /// "A server that is not part of its own latest configuration should still start new elections, as it might still be needed until
    /// the new configuration is committed" (4.2.2).
    pub(super) fn may_campaign(&self) -> bool {
        let voters = self.configurations.latest().voters().or(self.configurations.committed().voters());
        // A witness without entries has nothing that a voter with data could lack.
        let is_needed = !self.is_witness() || self.log.compacted().slot < self.log.last();
        voters.contains(self.me) && self.may_vote() && is_needed
    }

    /// Whether to process a message from outside the known configurations. The local log may lack the
    /// sender's addition (4.1), so messages from a leader, or from a candidate whose log is ahead, are
    /// processed. A removed member is neither, and so cannot raise the term (4.2.3).
    pub(super) fn hears_non_member(&self, from: NodeId, message: &Message) -> bool {
        let last = self.log.last_mark();
        let is_position = (1..=NODES_MAX).contains(&usize::from(from.0));
        let is_heard = match *message {
            _ if canary::on(Canary::RemovedMemberDisrupts) => true,
            Message::Append { .. }
            | Message::Heartbeat { .. }
            | Message::Chunk { .. }
            | Message::Marker { .. }
            | Message::Signal {
                signal: Signal::Quiesce { .. } | Signal::Lease { .. } | Signal::Welcome { .. },
                ..
            } => true,
            Message::Vote { last_term, last_slot, .. } => (last.term, last.slot) < (last_term, last_slot),
            _ => {
                let is_known = self.leader == Some(from) || self.peer(from).is_some();
                is_known && super::term_of(message) <= self.term
            }
        };
        is_position && is_heard
    }
    /// Whether to ignore a message because this replica has taken over a position and has not been welcomed
    /// yet. A deposed leader may still list the earlier holder of that position as a voter, and would count
    /// this replica's answers. `Welcome` comes from a leader that knows the new holder, and its term makes
    /// this replica reject all older leaders.
    #[inline]
    pub(super) fn awaits_welcome(&self, message: &Message) -> bool {
        let welcome = Signal::Welcome { generation: self.generation };
        0 < self.generation
            && self.term == Term::ZERO
            && !matches!(message, Message::Signal { signal, .. } if *signal == welcome)
    }
    /// Sends `Welcome` to a follower that has acknowledged nothing, because it may be waiting for that before
    /// it enters the term.
    pub(super) fn welcome(&mut self, id: NodeId, out: &mut Outbox) {
        let latest = self.configurations.latest();
        let listed = latest.membership.as_ref().filter(|_| latest.nodes.contains(id));
        if let Some(generation @ 1..) = listed.map(|membership| membership.id_at(id).generation()) {
            self.signal(id, Signal::Welcome { generation }, out);
        }
    }
}

/// Validation of a request.
impl Raft {
    /// Checks whether this replica would append an operator's request now.
    pub fn validate_reconfig(&self, request: &Batch) -> Result<(), ReconfigError> {
        let membership = Configuration::requested(self.cluster, request)?;
        if self.role != Role::Leader {
            return Err(ReconfigError::NotLeader { leader: self.leader });
        }
        let now = self.configurations.pending().unwrap_or(self.configurations.committed());
        let is_changing = self.configurations.pending().is_some() || !now.outgoing.is_empty();
        if is_changing && !canary::on(Canary::TwoPendingChanges) {
            return Err(ReconfigError::UnderWay { boundary: now.slot });
        }
        if self.request.is_some() {
            return Err(ReconfigError::UnderWay { boundary: self.log.last() });
        }
        let has_committed = self.log.term_at(self.commit) == Some(self.term);
        if self.transfer.is_under_way() || !(has_committed || canary::on(Canary::ChangeBeforeOwnCommit)) {
            return Err(ReconfigError::LeaderChanging);
        }
        now.check_successor(&membership)?;
        self.check_progress(now, &Configuration::new(Slot::ZERO, membership))
    }

    /// Whether the group could commit, and would still tolerate a failure, after the change.
    fn check_progress(&self, now: &Configuration, next: &Configuration) -> Result<(), ReconfigError> {
        let reachable = self.with_followers(|p| self.is_reachable(p));
        let promoted = next.incoming.without(now.incoming);
        let is_checked = |p: &&Progress| promoted.contains(p.id) && !canary::on(Canary::PromotedBehind);
        for p in self.peers.iter().filter(is_checked) {
            // "The new server joins the cluster as a non-voting member" until it has caught up (4.2.1).
            let is_witness = next.witnesses.contains(p.id);
            let lag_max = if is_witness { u64::MAX } else { self.options.catch_up_entries_max as u64 };
            let needed = now.slot.max(Slot(self.commit.0.saturating_sub(lag_max)));
            if !self.answers(p) {
                return Err(ReconfigError::Unreachable { node: p.id });
            }
            if p.matched < needed || matches!(p.mode, Mode::Snapshot(_)) {
                return Err(ReconfigError::Behind { node: p.id, matched: p.matched, needed });
            }
        }
        for set in next.voter_sets() {
            let (reachable, voters, needed) = (set.and(reachable).len(), set.len(), set.len() / 2 + 1);
            if reachable < needed && !canary::on(Canary::ChangeBeforeOwnCommit) {
                return Err(ReconfigError::Quorum { reachable, voters, needed });
            }
        }
        if next.incoming == now.incoming { Ok(()) } else { self.check_witnessed_entries(next) }
    }

    /// Whether the follower is connected, and has replied recently or is quiescent.
    fn answers(&self, p: &Progress) -> bool {
        let is_heard = self.now.since(p.heard) <= self.quorum_timeout(self.now);
        (is_heard || self.quiescence.has_quiesced(p.id)) && self.linked.is_none_or(|it| it.contains(p.id))
    }
    /// Whether the follower is known to be alive. A new leader counts every follower as just heard from, so
    /// the follower must also have acknowledged something.
    pub(super) fn is_reachable(&self, p: &Progress) -> bool {
        self.answers(p) && p.matched != Slot::ZERO
    }
}

/// The steps of a change.
impl Raft {
    /// Accepts an operator's request if it is valid.
    pub(super) fn reconfigure(&mut self, batch: Batch, out: &mut Outbox) {
        let reconfig =
            ReconfigRequest::decode(batch.body.bytes()).filter(|_| self.validate_reconfig(&batch).is_ok());
        let Some(ReconfigRequest { membership: next, .. }) = reconfig else { return };
        if !next.is_joint() {
            self.append_request(batch, out);
        } else if canary::on(Canary::ChangeBeforeOwnCommit)
            && (next.voters().0 ^ next.outgoing.0).is_power_of_two()
        {
            self.append_configuration(Membership { epoch: next.epoch, ..next.target() }, out);
        } else {
            let (configuration, heard) =
                (Configuration::new(Slot::ZERO, next), NodeSet::from_iter([self.me]));
            let expires = self.now.after(self.quorum_timeout(self.now));
            self.request = Some(Box::new(Request { batch, configuration, heard, expires }));
            self.beat = true;
        }
    }

    /// Appends the waiting request once its quorum has answered, if it is still valid. The host repeats a
    /// request that is dropped.
    fn review_request(&mut self, now: Instant, out: &mut Outbox) {
        self.request.take_if(|request| request.expires <= now);
        let is_ready = self.request.as_ref().is_some_and(|it| {
            it.configuration.is_quorum(it.heard) && !self.lacks_committed_entries(&it.configuration)
        });
        if let Some(request) = self.request.take_if(|_| is_ready)
            && self.validate_reconfig(&request.batch).is_ok()
        {
            self.append_request(request.batch, out);
        }
    }

    fn append_configuration(&mut self, membership: Membership, out: &mut Outbox) {
        self.append_request(ReconfigRequest::immediate(self.cluster, membership).batch(1), out);
    }

    fn append_request(&mut self, request: Batch, out: &mut Outbox) {
        // The position of a departing member may be taken again.
        self.drop_departed();
        let Batch { origin, sequence, min_pending, body, .. } = request;
        let (last, term, kind) = (self.log.last_mark(), self.term, EntryKind::Batch);
        let (slot, stamp) = (last.slot.next(), last.stamp);
        self.append(
            Entry { term, slot, stamp, kind, origin, sequence, min_pending, memory_mib_max: 0, body },
            out,
        );
        self.verified = slot;
    }

    /// Updates the leader's state after a configuration was appended, committed, rolled back or installed.
    pub(super) fn configuration_changed(&mut self) {
        self.choose_preferred();
        if self.role != Role::Leader {
            return;
        }
        self.add_followers(Progress::joining);
        // Nodes act on a committed configuration, so all members are sent the commit index at once.
        let slot = self.configurations.committed().slot;
        self.peers.iter_mut().for_each(|p| p.wanted = p.wanted.max(slot));
        let has_departed = self.peers.iter().any(|p| !self.members().contains(p.id));
        let end = self.now.after(self.options.election_max * DEPARTURE_LASTS);
        self.departure_ends = has_departed.then_some(end);
        self.recount = true;
    }

    /// Starts to track the members that `peers` lacks.
    pub(super) fn add_followers(&mut self, progress: fn(NodeId, Slot, Instant) -> Progress) {
        for id in self.members().without(self.with_followers(|_| true)).iter() {
            let mut p = progress(id, self.log.last().next(), self.now);
            p.is_witness = self.is_witness_peer(id);
            self.peers.push(p);
        }
        self.peers.arrange_by_key(|p| p.id);
        self.peers.shrink_to_fit();
    }

    /// Advances a membership change at the end of a leader's turn, after the commit index has moved.
    #[inline]
    pub(super) fn advance_configuration(&mut self, now: Instant, out: &mut Outbox) {
        if self.departure_ends.is_some_and(|end| end <= now) {
            self.drop_departed();
        }
        self.review_request(now, out);
        let (committed, latest) = (self.configurations.committed(), self.configurations.latest());
        // "A leader that is removed from the configuration steps down once the new configuration is committed" (4.2.2).
        let deciding = if canary::on(Canary::RemovedLeaderStopsEarly) { latest } else { committed };
        if !deciding.voters().contains(self.me) {
            self.transfer.retire(now);
            if canary::on(Canary::RemovedLeaderStopsEarly) {
                self.peers.clear();
            }
        } else if !committed.outgoing.is_empty()
            && self.configurations.pending().is_none()
            && !self.is_witness()
            && let Some(target) = committed.membership.as_deref().map(Membership::target)
        {
            self.append_configuration(target, out);
        }
    }

    fn drop_departed(&mut self) {
        let members = self.members();
        self.peers.retain(|p| members.contains(p.id));
        self.departure_ends = None;
    }
}
