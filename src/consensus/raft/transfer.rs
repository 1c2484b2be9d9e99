//! Raft's leadership transfer (thesis 3.10). A leader hands over on a graceful shutdown, when its disk is
//! full, at an operator's request, and when it is removed or is a witness (a voter without data).
//!
//! An operator can make a replica *ineligible* to lead (`ProtocolExt::set_eligible(false)`). An ineligible
//! leader asks each reachable voter with data once to take over, and keeps serving if none does. An
//! ineligible follower does not claim leadership as the preferred member (`placement`), ignores `TimeoutNow`
//! unless a witness sends it, and campaigns `election_max` later.

use super::{Raft, Role};
use crate::{Cause, LogSpace, Outbox, Target};
use quorate_core::base::{Instant, NodeId, NodeSet, Term};
use quorate_core::wire::raft::{Message, Signal};
use std::cmp::Ordering;

/// The reasons for a leadership transfer, and its progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfer {
    /// The node is shutting down, so it neither accepts proposals nor campaigns.
    draining: bool,
    /// At the leader: the pending request for a transfer.
    pending_request: Option<TransferRequest>,
    log_space: LogSpace,
    /// How many more replicas to ask to take over because the log is running out of space. Each is asked only
    /// once, because it may be short of space too.
    offers: u8,
    /// Since when this leader is no longer a voter.
    retired: Option<Instant>,
    /// This leader is a witness.
    is_witness: bool,
    /// An operator wants other replicas to lead.
    is_ineligible: bool,
    /// The members that this ineligible leader has asked to take over. Once each, because they may be ineligible too.
    asked: NodeSet,
    /// The follower that was told to campaign, and when.
    timeout_now_sent: Option<(NodeId, Instant)>,
}

/// A pending request to transfer leadership.
#[derive(Clone, Copy, Debug)]
struct TransferRequest {
    /// The target, or `None` for the most up-to-date follower.
    to: Option<NodeId>,
    since: Instant,
    /// An operator requested the transfer. Otherwise the preferred leader has claimed leadership, or this
    /// leader is ineligible.
    is_operators: bool,
}

impl Transfer {
    pub(super) fn drain(&mut self) {
        self.draining = true;
    }
    /// Records the log's free space. When it gets scarcer, each of the `others` possible successors may be
    /// asked to take over.
    pub(super) fn set_log_space(&mut self, log_space: LogSpace, others: u8) {
        match log_space.cmp(&self.log_space) {
            Ordering::Less => self.offers = others,
            Ordering::Equal => (),
            Ordering::Greater => self.offers = 0,
        }
        self.log_space = log_space;
    }
    pub(super) fn begin_term(&mut self, is_witness: bool) {
        (self.is_witness, self.asked) = (is_witness, NodeSet::default());
    }
    /// Records that this leader is no longer a voter, and must hand over.
    pub(super) fn retire(&mut self, now: Instant) {
        if self.retired.is_none() {
            (self.retired, self.pending_request, self.timeout_now_sent) = (Some(now), None, None);
        }
    }
    pub(super) fn set_eligible(&mut self, is_eligible: bool) {
        self.is_ineligible = !is_eligible;
        if is_eligible {
            self.asked = NodeSet::default();
        }
    }
    pub(super) fn is_eligible(&self) -> bool {
        !self.is_ineligible
    }
    pub(super) fn is_draining(&self) -> bool {
        self.draining
    }
    /// Whether this replica, if it leads, is about to lead no more: "the prior leader stops accepting new client requests" (3.10).
    pub(super) fn is_under_way(&self) -> bool {
        self.draining || self.pending_request.is_some() || self.retired.is_some() || self.is_witness
    }
    /// Whether a requested transfer is pending.
    pub(super) fn is_requested(&self) -> bool {
        self.pending_request.is_some()
    }
    /// Whether a leader has a reason to hand leadership over.
    pub(super) fn is_wanted(&self) -> bool {
        self.is_under_way() || self.offers != 0
    }
    /// Whether this replica would keep leadership if it got it.
    pub(super) fn is_fit_to_lead(&self) -> bool {
        !self.draining && !self.is_ineligible && self.log_space == LogSpace::Enough
    }
    /// Clears the transfer when this replica stops leading.
    pub(super) fn stop_leading(&mut self) {
        (self.pending_request, self.timeout_now_sent, self.retired, self.is_witness) =
            (None, None, None, false);
    }
}

impl Raft {
    /// Starts a transfer to `to`, or to the most up-to-date follower.
    pub(super) fn request_transfer(&mut self, now: Instant, to: Option<NodeId>, is_operators: bool) {
        let successors = self.successors();
        if self.role == Role::Leader && to.map_or(!successors.is_empty(), |to| successors.contains(to)) {
            self.transfer.pending_request = Some(TransferRequest { to, since: now, is_operators });
            self.transfer.timeout_now_sent = None;
        }
    }

    /// An ineligible leader asks the next member that could take over.
    #[inline]
    pub(super) fn yield_leadership(&mut self, now: Instant) {
        if self.transfer.is_eligible() || self.transfer.is_under_way() {
            return;
        }
        let unasked = self.successors().without(self.transfer.asked);
        let able = self.peers.iter().filter(|p| unasked.contains(p.id) && self.is_reachable(p));
        if let Some(id) = able.max_by_key(|p| p.matched).map(|p| p.id) {
            self.transfer.asked.insert(id);
            self.request_transfer(now, Some(id), false);
        }
    }

    /// Like `yield_leadership`, but starts over once every reachable member has been asked.
    pub(crate) fn yield_again(&mut self, now: Instant) {
        self.yield_leadership(now);
        if !self.transfer.is_under_way() {
            self.transfer.asked = NodeSet::default();
        }
    }

    /// Advances a transfer at the end of a leader's turn: "the prior leader sends a TimeoutNow request to the
    /// target server" once "the target server's log matches its own" (3.10). If the target does not act
    /// within an election timeout, another is chosen.
    pub(super) fn hand_over(&mut self, now: Instant, out: &mut Outbox) {
        self.abandon_transfer_request(now);
        if !self.transfer.is_wanted() {
            return;
        }
        // A removed leader waits for its last entries to commit, so that its clients get their replies. It
        // cannot tell whether its successor wins, because the successor no longer talks to it.
        let is_overdue = self.transfer.retired.map(|since| self.options.election_max <= now.since(since));
        if is_overdue == Some(false) && self.commit < self.log.last() {
            return;
        }
        self.appoint_successor(now, out);
        if is_overdue.is_some_and(|is_overdue| is_overdue || self.transfer.timeout_now_sent.is_some()) {
            self.cause = Cause::HandedOver;
            self.follow(now, None, out);
        }
    }

    /// Tells an up-to-date follower to campaign, unless one was told within the last election timeout.
    fn appoint_successor(&mut self, now: Instant, out: &mut Outbox) {
        let (timeout_now_sent, successors) = (self.transfer.timeout_now_sent, self.successors());
        if timeout_now_sent.is_some_and(|(_, at)| now.since(at) < self.options.election_max) {
            return;
        }
        let last = self.log.last();
        let alive = |heard: Instant| now.since(heard) < self.options.election_max;
        let requested_target = self.transfer.pending_request.and_then(|pending_request| pending_request.to);
        let fits = |id: NodeId| {
            successors.contains(id)
                && requested_target.is_none_or(|to| to == id)
                && self.linked.is_none_or(|linked| linked.contains(id))
        };
        let ready = self.peers.iter().filter(|p| p.matched == last && alive(p.heard) && fits(p.id));
        // Prefer the follower that replied most recently. The previous target comes last.
        let target =
            ready.max_by_key(|p| (timeout_now_sent.is_none_or(|(id, _)| id != p.id), p.heard)).map(|p| p.id);
        if let Some(target) = target {
            self.forfeit_lease();
            self.transfer.timeout_now_sent = Some((target, now));
            self.transfer.offers = self.transfer.offers.saturating_sub(1);
            let term = self.term;
            let pins = self.linked.is_some()
                && self.transfer.pending_request.is_some_and(|pending_request| pending_request.is_operators);
            let message = if pins {
                Message::Signal { term, signal: Signal::Appoint }
            } else {
                Message::TimeoutNow { term }
            };
            out.send(Target::One(target), message);
        }
    }

    /// "If leadership transfer does not complete after about an election timeout, the prior leader aborts the transfer and resumes
    /// accepting client requests" (3.10).
    fn abandon_transfer_request(&mut self, now: Instant) {
        let late = |pending_request: &mut TransferRequest| {
            self.options.election_max <= now.since(pending_request.since)
        };
        if self.transfer.pending_request.take_if(late).is_some() {
            self.transfer.timeout_now_sent = None;
        }
    }

    /// "The target server starts an election (as if its election timeout had elapsed)". It skips the
    /// pre-vote, and marks its request so that followers that still hear the old leader accept it (4.2.3).
    pub(super) fn on_timeout_now(&mut self, now: Instant, from: NodeId, term: Term, out: &mut Outbox) {
        let is_willing = self.transfer.is_eligible() || self.is_witness_peer(from);
        let is_able = !self.transfer.draining && !self.abstains() && self.may_campaign();
        if term == self.term && self.leader == Some(from) && is_willing && is_able {
            self.arm_election(now);
            self.cause = Cause::HandedOver;
            self.campaign(now, true, out);
        }
    }
}
