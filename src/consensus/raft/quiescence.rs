//! Quiescence in Raft: an idle group stops its timers and sends nothing. The node's monitoring of its
//! connections (`Input::Links`) replaces the heartbeats. A peer is *linked* while this node has a live
//! connection to it.
//!
//! Quiescence never affects safety: an idle leader holds no lease, so a read needs a round of heartbeats. For
//! liveness, every stopped timer has an event that restarts it, and a replica that wakes without cause only
//! costs a few messages.
//!
//! A leader is *idle* when it has a linked majority, has committed its whole log, and has no read or transfer
//! pending. At each heartbeat it sends `Quiesce` to every linked follower that has the whole log. The
//! follower stops its election timer and answers `Quiesced`. The leader stops its own timer when all linked
//! followers have answered. These events end quiescence:
//!
//! - On a proposal, read, `Wake`, `Transfer`, `Drain` or full disk, the leader resumes heartbeats to all
//!   followers.
//! - On a request, `Drain`, any message, or `Lost` for the leader, a follower restarts its timer and sends
//!   the leader `Wake`.
//! - On a follower's message, `Lost` or returning link, the leader resumes heartbeats to that follower only.
//! - If the leader loses a follower's link, nothing happens while a majority is linked. Otherwise it wakes
//!   the others and steps down after `election_max`.
//! - If a follower loses the leader's link, or gets a vote request from the leader, it forgets the leader and
//!   schedules an election.
//! - If a follower with a live leader gets a vote request from another member, it refuses, answers
//!   `LeaderAlive`, and checks its leader with `Wake`.
//!
//! A replica without a leader campaigns at least once. It then stops its timer if it has no linked majority,
//! or if a linked member answered `LeaderAlive` for a leader that it cannot reach. It campaigns again after a
//! request, after a change of links that leaves it a majority, or when that member itself asks for votes. A
//! replica that has a linked majority but cannot win keeps campaigning at the longest timeout.

use super::progress::Mode;
use super::{Raft, Role};
use crate::{Cause, Outbox, QUIESCE_AFTER, Target};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, NodeId, NodeSet, Slot, Term};
use quorate_core::wire::raft::{Message, Signal};

/// A quiescent replica caches at most this many entries, all without a body. A member that missed an election
/// lacks only such entries: the new leader's no-ops.
const EMPTY_ENTRIES_MAX: usize = 2;

/// The state of quiescence. It keeps its default until the first `Input::Links`.
#[derive(Clone, Debug, Default)]
pub(super) struct Quiescence {
    /// The heartbeat or election timer is stopped.
    is_stopped: bool,
    /// At the end of the last turn (one batch of inputs), the timer was stopped and nothing was outstanding.
    is_quiescent: bool,
    /// The replica stays awake until then, because of a request.
    busy_until: Instant,
    /// At the leader: it has no work, and tells its followers to quiesce.
    is_idle: bool,
    /// At the leader: the followers that have stopped their timers. Invariant: linked, and empty unless `is_idle`.
    quiesced: NodeSet,
    /// At a follower: it woke, and its leader may not know.
    owes_wake: bool,
    /// Without a leader: this replica has campaigned since it last had a leader or a request.
    has_campaigned: bool,
    /// Without a leader: a member that follows a leader to which this replica has no link.
    proxy: Option<NodeId>,
}

impl Quiescence {
    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped
    }
    pub(super) fn is_idle(&self) -> bool {
        self.is_idle
    }
    pub(super) fn is_busy(&self, now: Instant) -> bool {
        now < self.busy_until
    }
    pub(super) fn has_quiesced(&self, follower: NodeId) -> bool {
        self.quiesced.contains(follower)
    }
    /// Resets the state when the role, the term or the leader changes.
    pub(super) fn reset(&mut self) {
        let Quiescence { busy_until, has_campaigned, .. } = *self;
        *self = Quiescence { busy_until, has_campaigned, ..Quiescence::default() };
    }
    /// Notes that the group has a leader, which may be this replica.
    pub(super) fn hear_leader(&mut self) {
        (self.owes_wake, self.has_campaigned, self.proxy) = (false, false, None);
    }
}

/// The events that wake a replica.
impl Raft {
    /// Whether the replica has no timer running and waits for no write, read or apply.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.quiescence.is_quiescent
    }

    pub(super) fn is_linked(&self, peer: NodeId) -> bool {
        self.linked.is_some_and(|linked| linked.contains(peer))
    }

    pub(super) fn has_linked_majority(&self) -> bool {
        self.linked.is_some_and(|linked| self.is_quorum(linked.or(NodeSet::from_iter([self.me]))))
    }

    /// Restarts a stopped election timer. A leader restarts its own timer in `review_idleness`.
    pub(super) fn wake(&mut self, now: Instant) {
        self.quiescence.is_quiescent = false;
        if self.role == Role::Leader || !std::mem::take(&mut self.quiescence.is_stopped) {
            return;
        }
        if self.leader.is_some() {
            // The link has stood in for heartbeats so far, so the leader gets a full timeout to answer.
            self.heard = Some(now);
            self.quiescence.owes_wake = true;
        }
        self.restart_election_timer(now);
    }

    /// Keeps the replica awake because a client or an operator needs the group.
    #[inline]
    pub(super) fn note_request(&mut self, now: Instant) {
        if self.linked.is_none() {
            return;
        }
        self.quiescence.busy_until = now.after(QUIESCE_AFTER);
        if self.quiescence.is_stopped && self.leader.is_none() {
            self.pacing.reset();
            self.quiescence.hear_leader();
        }
        self.wake(now);
        self.hasten_election(now);
    }

    /// Runs before a member's message is processed. Wakes this replica, and reacts to a vote request as the
    /// module header describes.
    pub(super) fn note_message(&mut self, now: Instant, from: NodeId, message: &Message, out: &mut Outbox) {
        if self.role == Role::Leader {
            if matches!(message, Message::ReadIndex { .. }) {
                self.note_request(now);
            }
            return self.resume_heartbeats(now, from);
        }
        if self.quiescence.is_stopped && self.leader.is_some_and(|leader| leader != from) {
            self.expect_load(now);
        }
        self.wake(now);
        let Message::Vote { term, transfer: false, .. } = *message else { return };
        self.quiescence.proxy.take_if(|proxy| *proxy == from);
        match self.leader {
            // The leader's link is up, but it has stepped down or restarted.
            Some(leader) if leader == from && self.term < term => self.lose_leader(now, out),
            // By sending `LeaderAlive`, this replica undertakes to campaign when it loses the leader, so
            // it must be able to.
            Some(leader)
                if leader != from
                    && self.ignores_candidates(now)
                    && self.may_campaign()
                    && !self.is_witness() =>
            {
                self.signal(from, Signal::LeaderAlive { leader }, out);
            }
            _ => (),
        }
    }

    /// Handles a reconnection to `peer`, which may have missed messages or restarted.
    pub(super) fn note_reconnection(&mut self, now: Instant, peer: NodeId) {
        if self.linked.is_none() || !self.contacts().contains(peer) {
            return;
        }
        match self.leader {
            Some(leader) if leader == self.me => self.resume_heartbeats(now, peer),
            Some(leader) if leader == peer => {
                self.placement.restart_wait();
                self.expect_load(now);
                self.wake(now);
            }
            Some(_) => (),
            None => self.retry_election(now, false),
        }
    }

    /// The nodes whose links matter: the members, the leader and `proxy`. The last two may be missing from
    /// the members if the local log is behind.
    fn contacts(&self) -> NodeSet {
        self.members().or(self.leader.into_iter().chain(self.quiescence.proxy).collect())
    }

    /// Handles `Input::Links`. A leader resumes heartbeats to the peers whose links changed, a follower
    /// forgets a leader whose link is lost, and a replica without a leader reconsiders an election.
    pub(super) fn set_links(&mut self, now: Instant, mut linked: NodeSet, out: &mut Outbox) {
        linked.remove(self.me);
        let had_majority = self.has_linked_majority();
        let contacts = self.contacts();
        let before = self.linked.replace(linked).map(|before| before.and(contacts));
        let linked = linked.and(contacts);
        if before == Some(linked) {
            return;
        }
        let before = before.unwrap_or_default();
        let (gained, lost) = (linked.without(before), before.without(linked));
        match self.leader {
            Some(leader) if leader == self.me => {
                lost.iter().chain(gained.iter()).for_each(|peer| self.resume_heartbeats(now, peer));
                // A member that is back gets a full timeout to answer.
                self.peers.iter_mut().filter(|p| gained.contains(p.id)).for_each(|p| p.heard = now);
            }
            Some(leader) if lost.contains(leader) && !canary::on(Canary::QuiescentWithoutLeader) => {
                self.lose_leader(now, out);
            }
            Some(_) => (),
            None => self.retry_election(now, !had_majority),
        }
    }

    fn lose_leader(&mut self, now: Instant, out: &mut Outbox) {
        let was_stopped = self.quiescence.is_stopped;
        self.cause = Cause::Silence;
        self.follow(now, None, out);
        self.schedule_election(now, was_stopped);
    }

    /// Reschedules the election of a replica without a leader after its links have changed, because a failed
    /// election may now succeed. `had_no_chance` means that it had no linked majority before, in which case
    /// its timer may also be postponed.
    fn retry_election(&mut self, now: Instant, had_no_chance: bool) {
        self.quiescence.proxy = None;
        if self.has_linked_majority() {
            let was_stopped = self.quiescence.is_stopped;
            self.wake(now);
            self.schedule_election(now, was_stopped || had_no_chance);
        }
    }

    pub(super) fn on_signal(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        signal: Signal,
        out: &mut Outbox,
    ) {
        let leads = self.role == Role::Leader && term == self.term;
        match signal {
            Signal::Quiesce { commit, pinned } => self.on_quiesce(now, from, term, commit, pinned, out),
            Signal::Quiesced { commit } if leads => self.on_quiesced(now, from, commit),
            Signal::Claim if leads => self.on_claim(now, from),
            Signal::Holdings { full } if leads => {
                self.peers.iter_mut().filter(|p| p.id == from).for_each(|p| p.is_full = full);
            }
            // `Welcome` only raises the term, which has already happened.
            Signal::Welcome { .. } => (),
            Signal::Appoint => self.on_appoint(now, from, term, out),
            Signal::Lease { asked } => self.on_lease(now, from, term, asked, out),
            Signal::Promise { asked, millis } => self.on_promise(now, from, term, asked, millis),
            Signal::LeaseIndex { id } => self.on_lease_index(now, from, id, out),
            Signal::LeaderAlive { leader } if self.leader.is_none() => {
                if self.is_linked(from) && !self.is_linked(leader) && leader != self.me {
                    self.quiescence.proxy = Some(from);
                }
            }
            // Like any message, `Wake` has had its effect in `note_message`.
            Signal::Wake
            | Signal::Holdings { .. }
            | Signal::Quiesced { .. }
            | Signal::Claim
            | Signal::LeaderAlive { .. } => (),
        }
    }

    pub(super) fn signal(&mut self, to: NodeId, signal: Signal, out: &mut Outbox) {
        self.reply(Target::One(to), Message::Signal { term: self.term, signal }, out);
    }
}

/// The leader's side.
impl Raft {
    /// Decides whether the leader is idle, and stops or restarts the heartbeat timer.
    #[inline]
    pub(super) fn review_idleness(&mut self, now: Instant) {
        let Some(linked) = self.linked else { return };
        let is_idle = !self.quiescence.is_busy(now)
            && self.has_linked_majority()
            && self.commit == self.log.last()
            && self.request.is_none()
            && self.departure_ends.is_none()
            && self.reads.is_empty()
            && !self.transfer.is_wanted();
        if std::mem::replace(&mut self.quiescence.is_idle, is_idle) && !is_idle {
            self.members()
                .or(self.quiescence.quiesced)
                .iter()
                .for_each(|peer| self.resume_heartbeats(now, peer));
        }
        let is_stopped = is_idle && self.quiescence.quiesced == linked.and(self.members());
        let was_stopped = std::mem::replace(&mut self.quiescence.is_stopped, is_stopped);
        if was_stopped && !is_stopped && self.heartbeat_at <= now {
            self.heartbeat_at = now.after(self.options.heartbeat);
            self.beat = true;
        }
    }

    /// Resumes heartbeats to `peer`, which may be running its election timer.
    fn resume_heartbeats(&mut self, now: Instant, peer: NodeId) {
        self.heartbeat_at = self.heartbeat_at.min(now.after(self.options.heartbeat));
        if self.quiescence.has_quiesced(peer)
            && let Some(index) = self.peer(peer)
        {
            self.quiescence.quiesced.remove(peer);
            self.quiescence.is_quiescent = false;
            // The peer's silence was due to quiescence, so it does not count.
            self.peers[index].heard = now;
        }
    }

    /// Asks one follower of an idle leader to quiesce, if a heartbeat is due (`beat`) or it waits for the
    /// commit index. Returns false if it is linked and behind, and so needs ordinary replication.
    pub(super) fn quiesce_follower(&mut self, peer: usize, beat: bool, out: &mut Outbox) -> bool {
        let (id, commit) = (self.peers[peer].id, self.commit);
        if self.quiescence.has_quiesced(id) || !self.is_linked(id) {
            return true;
        }
        let p = &mut self.peers[peer];
        if p.mode != Mode::Replicate || p.matched < commit {
            return false;
        }
        if beat || p.awaits_commit(commit) {
            p.commit_sent = commit;
            self.signal(id, Signal::Quiesce { commit, pinned: self.is_pinned() }, out);
        }
        true
    }

    fn on_quiesced(&mut self, now: Instant, from: NodeId, commit: Slot) {
        let Some(peer) = self.peer(from) else { return };
        let p = &mut self.peers[peer];
        p.heard = now;
        let is_in_sync = p.mode == Mode::Replicate && p.matched == commit && commit == self.log.last();
        if is_in_sync && self.quiescence.is_idle && self.is_linked(from) {
            self.quiescence.quiesced.insert(from);
        }
    }
}

/// The side of followers and candidates, and what all roles share.
impl Raft {
    /// Stops this follower's election timer if it has the leader's whole log and no work. Otherwise the
    /// message counts as a heartbeat. `pinned` means that an operator chose this leader (`placement`).
    fn on_quiesce(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        commit: Slot,
        pinned: bool,
        out: &mut Outbox,
    ) {
        let agrees = term == self.term
            && self.leader == Some(from)
            && self.is_linked(from)
            && (self.verified, self.log.last()) == (commit, commit)
            && !self.quiescence.is_busy(now)
            && !self.transfer.is_draining();
        if !agrees {
            return self.on_heartbeat(now, from, term, commit, 0, out);
        }
        self.hear_leader(now);
        self.commit_to(commit, out);
        self.credited = commit;
        // The leader has no read pending, so these read-index requests or their replies were lost.
        self.refuse_asked(out);
        if pinned {
            self.placement.pin(term);
        }
        self.quiescence.is_stopped = true;
        self.signal(from, Signal::Quiesced { commit }, out);
    }

    /// The election timer has expired. Stops it, and returns true, if another campaign would be futile.
    pub(super) fn park(&mut self, now: Instant, out: &mut Outbox) -> bool {
        if self.linked.is_none() {
            return false;
        }
        // The leader may believe that this replica is quiescent. A vote request would correct that, but
        // this replica may not campaign, so it sends `Wake`.
        if let Some(leader) = self.leader.filter(|leader| self.is_linked(*leader) && !self.may_campaign()) {
            self.signal(leader, Signal::Wake, out);
        }
        // Even a replica without a majority campaigns once. Members to which it has sent `LeaderAlive`
        // learn from the vote request that it has lost its leader.
        let has_campaigned = std::mem::replace(&mut self.quiescence.has_campaigned, true);
        let proxy = self.quiescence.proxy;
        let is_futile = proxy.is_some() || !self.has_linked_majority() || !self.may_campaign();
        let parks = has_campaigned && is_futile && !self.quiescence.is_busy(now);
        if parks {
            self.follow(now, None, out);
            (self.quiescence.is_stopped, self.quiescence.proxy) = (true, proxy);
        }
        parks
    }

    /// Ends the turn: tells the leader about a wake-up, and frees memory when the replica becomes quiescent.
    #[inline]
    pub(super) fn settle_quiescence(&mut self, now: Instant, out: &mut Outbox) {
        if self.linked.is_none() {
            return;
        }
        if std::mem::take(&mut self.quiescence.owes_wake)
            && let Some(leader) = self.leader
        {
            self.signal(leader, Signal::Wake, out);
        }
        self.claim_leadership(now, out);
        let is_quiescent = self.has_no_timer() && self.awaits_nothing();
        if !std::mem::replace(&mut self.quiescence.is_quiescent, is_quiescent) && is_quiescent {
            self.release_memory();
        }
    }

    fn has_no_timer(&self) -> bool {
        self.quiescence.is_stopped && self.placement.claim_at().is_none()
    }

    fn awaits_nothing(&self) -> bool {
        self.writes.is_done()
            && self.applied == self.commit
            && self.catch_up.job.is_none()
            && self.peers.iter().all(|p| p.fetch.is_none())
    }

    /// Frees cached entries and spare capacity. Even a small body can keep a whole receive buffer alive, so
    /// no body stays in memory. The log on disk has them all.
    fn release_memory(&mut self) {
        self.log.evict(self.writes.slot(), EMPTY_ENTRIES_MAX, 0);
        self.log.shrink();
        self.writes.shrink();
        self.reads.shrink();
        self.peers.iter_mut().for_each(|p| p.shrink());
    }

    pub(super) fn check_quiescence(&self) {
        let Quiescence { is_stopped, is_quiescent, is_idle, quiesced, proxy, .. } = self.quiescence;
        assert!(self.linked.is_some() || !(is_stopped || is_idle));
        assert!(!is_idle || self.role == Role::Leader);
        assert!(is_idle || quiesced.is_empty());
        assert!(quiesced.iter().all(|peer| self.is_linked(peer)));
        assert!(!is_quiescent || self.has_no_timer());
        assert!(!is_quiescent || self.writes.is_done(), "a quiescent replica gets no `Durable`");
        if !is_stopped || self.role == Role::Leader {
            return;
        }
        assert_eq!(self.role, Role::Follower);
        assert!(self.reads.is_empty());
        match self.leader {
            Some(leader) => {
                assert!(self.is_linked(leader), "a follower without a timer has a link to its leader");
                assert_eq!(self.commit, self.log.last());
            }
            None => {
                let has_proxy = proxy.is_some_and(|proxy| self.is_linked(proxy));
                assert!(has_proxy || !self.has_linked_majority() || !self.may_campaign());
            }
        }
    }
}
