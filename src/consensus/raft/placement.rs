//! Returns Raft leadership to a group's preferred member, so that the leaders of many groups stay spread over
//! the nodes.
//!
//! The preferred member campaigns first, within `election_min`. The others wait 3 to 4 × `election_max` while
//! they have a live connection (*link*) to it. If another member leads, the preferred one sends `Claim` after
//! 3 to 5 s without falling behind, and the leader transfers to it. It does not claim while it drains, lacks
//! disk space or lacks a linked majority. Each claim doubles the next wait, up to 192 s, until it has led for
//! a minute.
//!
//! An operator's `Transfer` uses `Appoint` instead of `TimeoutNow`. The leader chosen that way is *pinned*:
//! it ignores claims for its term.

use super::{Raft, Role};
use crate::Outbox;
use crate::leadership::Placement;
use quorate_core::base::{Instant, NodeId, Term};
use quorate_core::wire::raft::Signal;

impl Raft {
    /// Prefers the member at `offset`, counted from the lowest id, as the leader. Call it before the first step.
    #[must_use]
    pub(crate) fn with_leader_offset(mut self, offset: Option<usize>, now: Instant) -> Raft {
        if offset.is_some() {
            self.placement = Placement::new(offset);
            self.choose_preferred();
            self.schedule_election(now, true);
        }
        self
    }

    pub(super) fn choose_preferred(&mut self) {
        self.placement.choose(self.configurations.latest().data_voters());
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.placement.is_pinned(self.term)
    }

    /// Runs at the end of each turn (one batch of inputs). If this replica is the preferred member and has
    /// waited long enough, it asks the leader for a transfer.
    pub(super) fn claim_leadership(&mut self, now: Instant, out: &mut Outbox) {
        if self.placement.preferred() != Some(self.me) {
            return;
        }
        let leader = self.leader.filter(|leader| self.could_replace(*leader));
        if self.placement.is_claim_due(now, self.role == Role::Leader, leader.is_some(), &mut self.prng) {
            leader.into_iter().for_each(|leader| self.signal(leader, Signal::Claim, out));
        }
    }

    /// Whether this replica is connected, caught up and otherwise able to take over from `leader`.
    fn could_replace(&self, leader: NodeId) -> bool {
        let unapplied = self.commit.0 - self.applied.0;
        !self.is_pinned()
            && self.is_linked(leader)
            && self.has_linked_majority()
            && self.transfer.is_fit_to_lead()
            && !self.abstains()
            && self.may_campaign()
            && !self.awaits_snapshot()
            && unapplied <= self.options.catch_up_entries_max as u64
    }

    pub(super) fn on_claim(&mut self, now: Instant, from: NodeId) {
        if self.placement.preferred() == Some(from) && !self.is_pinned() && !self.transfer.is_under_way() {
            self.request_transfer(now, Some(from), false);
        }
    }

    /// Starts a transfer that an operator has requested. Naming the current leader pins it, so that it
    /// ignores claims.
    pub(super) fn transfer_for_operator(&mut self, now: Instant, to: Option<NodeId>) {
        if self.role == Role::Leader && to == Some(self.me) {
            self.placement.pin(self.term);
        }
        self.request_transfer(now, to, true);
    }

    pub(super) fn on_appoint(&mut self, now: Instant, from: NodeId, term: Term, out: &mut Outbox) {
        let before = self.term;
        self.on_timeout_now(now, from, term, out);
        if before < self.term {
            self.placement.pin(self.term);
        }
    }
}
