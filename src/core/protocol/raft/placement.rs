//! Leadership returns to the preferred member, so that the leaders of many groups stay spread over the nodes.
//!
//! The preferred member asks for the transfer, because only it knows whether its disk has space and its store has caught up.

use super::{Raft, Role};
use crate::base::{Instant, NodeId, Term};
use crate::protocol::Outbox;
use crate::wire::raft::Signal;
use std::time::Duration;

/// How long the preferred member follows a leader without falling behind before it asks to lead.
const CLAIM_AFTER: Duration = Duration::from_secs(3);
/// The claims of a node's groups are spread over this long.
const CLAIM_SPREAD: Duration = Duration::from_secs(2);
/// The wait doubles with each claim, at most this many times, so a member that cannot hold leadership rarely gets it.
const DOUBLINGS_MAX: u32 = 6;
/// A member that has led for this long starts again with the shortest wait.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// Which member should lead, and this replica's efforts to become it.
#[derive(Clone, Debug, Default)]
pub(super) struct Placement {
    /// Which of the voters with data is preferred, counted from the lowest id.
    offset: Option<usize>,
    preferred: Option<NodeId>,
    /// The term whose leader an operator chose.
    pinned: Option<Term>,
    /// Running while this replica is the preferred member and could take over.
    claim_at: Option<Instant>,
    /// Claims since it last led for `STABLE_AFTER`.
    claims: u32,
    leads_since: Option<Instant>,
}

impl Placement {
    pub(super) fn preferred(&self) -> Option<NodeId> {
        self.preferred
    }
    pub(super) fn claim_at(&self) -> Option<Instant> {
        self.claim_at
    }
    pub(super) fn pin(&mut self, term: Term) {
        self.pinned = Some(term);
    }
    /// This replica is behind, or its leader or the link to it has changed.
    pub(super) fn restart_wait(&mut self) {
        self.claim_at = None;
    }
}

impl Raft {
    /// Prefers the member at `offset`, counted from the lowest id, as the leader. Call it before the first step.
    #[must_use]
    pub fn with_leader_offset(mut self, offset: Option<usize>, now: Instant) -> Raft {
        if offset.is_some() {
            self.placement.offset = offset;
            self.choose_preferred();
            self.schedule_election(now, true);
        }
        self
    }

    pub(super) fn choose_preferred(&mut self) {
        let voters = self.configurations.latest().data_voters();
        let index = self.placement.offset.and_then(|offset| offset.checked_rem(voters.len()));
        self.placement.preferred = index.and_then(|index| voters.iter().nth(index));
        self.placement.restart_wait();
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.placement.pinned == Some(self.term)
    }

    /// Ends the burst at the preferred member: runs the wait, and asks the leader for a transfer when it is over.
    pub(super) fn claim_leadership(&mut self, now: Instant, out: &mut Outbox) {
        if self.placement.preferred != Some(self.me) {
            return;
        }
        if self.role == Role::Leader {
            self.placement.leads_since.get_or_insert(now);
            return;
        }
        if self.placement.leads_since.take().is_some_and(|since| STABLE_AFTER <= now.since(since)) {
            self.placement.claims = 0;
        }
        let Some(leader) = self.leader.filter(|leader| self.could_replace(*leader)) else {
            return self.placement.restart_wait();
        };
        if self.placement.claim_at.take_if(|at| *at <= now).is_some() {
            self.placement.claims = DOUBLINGS_MAX.min(self.placement.claims + 1);
            self.signal(leader, Signal::Claim, out);
        }
        if self.placement.claim_at.is_none() {
            let wait = CLAIM_AFTER * (1 << self.placement.claims) + self.draw(CLAIM_SPREAD);
            self.placement.claim_at = Some(now.after(wait));
        }
    }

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
        if self.placement.preferred == Some(from) && !self.is_pinned() && !self.transfer.is_under_way() {
            self.wish(now, Some(from), false);
        }
    }

    /// An operator who names the present leader pins it.
    pub(super) fn transfer_for_operator(&mut self, now: Instant, to: Option<NodeId>) {
        if self.role == Role::Leader && to == Some(self.me) {
            self.placement.pin(self.term);
        }
        self.wish(now, to, true);
    }

    pub(super) fn on_appoint(&mut self, now: Instant, from: NodeId, term: Term, out: &mut Outbox) {
        let before = self.term;
        self.on_timeout_now(now, from, term, out);
        if before < self.term {
            self.placement.pin(self.term);
        }
    }
}
