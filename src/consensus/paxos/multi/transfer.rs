//! Leadership transfer in Multi-Paxos. A leader hands over on shutdown, on a full disk, at an operator's
//! request, to the preferred leader, or when the voters change.
//!
//! The leader stops taking batches, waits until its proposals are chosen, and asks a voter that has them all
//! to run phase 1 at once.

use super::leader::Follower;
use super::{MultiPaxos, Role};
use crate::{Cause, LogSpace, Outbox};
use quorate_core::base::{Instant, NodeId, NodeSet};
use quorate_core::wire::paxos::{Ballot, Kind};

/// One attempt to hand leadership over. It is given up after `election_max`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Transfer {
    /// The voters that may take over.
    to: NodeSet,
    /// Whether an operator asked for the transfer. The new leader is then *pinned*: the preferred leader
    /// cannot claim leadership from it.
    is_by_operator: bool,
    since: Instant,
    /// Whether the successor has been asked to take over.
    is_sent: bool,
}

impl MultiPaxos {
    /// The other voters.
    fn successors(&self) -> NodeSet {
        self.replica.voters().without(NodeSet::from_iter([self.replica.me]))
    }
    fn is_fit_to_lead(&self) -> bool {
        self.is_eligible && self.replica.log_space == LogSpace::Enough
    }
    /// Whether this replica, if it leads, takes no more batches.
    pub(super) fn is_leaving(&self) -> bool {
        self.replica.is_draining || self.has_transfer()
    }
    pub(in super::super) fn has_transfer(&self) -> bool {
        self.leading().is_some_and(|leader| leader.transfer.is_some())
    }
    pub(in super::super) fn leads(&self) -> bool {
        self.leading().is_some()
    }
    /// The leader that takes batches.
    pub(in super::super) fn serving_leader(&self) -> Option<NodeId> {
        self.leader.filter(|_| !(self.leads() && self.is_leaving()))
    }
    pub(in super::super) fn has_handed_over(&self) -> bool {
        self.replica.is_draining && (!self.leads() || self.successors().is_empty())
    }
    pub(in super::super) fn set_fitness(&mut self, is_eligible: Option<bool>, log_space: LogSpace) {
        let is_eligible = is_eligible.unwrap_or(self.is_eligible);
        if (is_eligible, log_space) != (self.is_eligible, self.replica.log_space) {
            (self.is_eligible, self.replica.log_space, self.asked) =
                (is_eligible, log_space, NodeSet::default());
        }
    }

    fn begin_transfer(&mut self, to: NodeSet, is_by_operator: bool) {
        let (to, since) = (to.and(self.successors()), self.replica.now);
        if let Role::Leader(leader) = &mut self.role
            && !to.is_empty()
        {
            leader.transfer = Some(Transfer { to, is_by_operator, since, is_sent: false });
        }
    }
    /// Starts a transfer that an operator has requested. Naming the current leader pins it, so that the
    /// preferred leader cannot claim leadership.
    pub(super) fn transfer_for_operator(&mut self, to: Option<NodeId>) {
        if self.leads() && to == Some(self.replica.me) {
            self.placement.pin(self.replica.acceptor.promised().term());
        }
        self.begin_transfer(
            self.successors().iter().filter(|id| to.is_none_or(|to| to == *id)).collect(),
            true,
        );
    }
    /// Hands over to the preferred leader at its request, unless an operator chose the current one.
    pub(super) fn on_claim(&mut self, from: NodeId) {
        let is_pinned = self.placement.is_pinned(self.replica.acceptor.promised().term());
        if self.placement.preferred() == Some(from) && !is_pinned && !self.is_leaving() {
            self.begin_transfer(NodeSet::from_iter([from]), false);
        }
    }

    /// The reachable follower among `nodes` with the longest log.
    fn best_follower(&self, nodes: NodeSet) -> Option<&Follower> {
        let nodes = nodes.and(self.replica.reachable());
        self.leading()?
            .followers
            .iter()
            .filter(|it| nodes.contains(it.id))
            .max_by_key(|it| (it.matched, it.heard))
    }

    /// Starts, advances or abandons a transfer, from a leader's `settle`.
    pub(super) fn hand_over(&mut self, out: &mut Outbox) {
        let (now, is_draining) = (self.replica.now, self.replica.is_draining);
        let Role::Leader(leader) = &mut self.role else { return };
        leader.transfer.take_if(|transfer| self.replica.options.election_max <= now.since(transfer.since));
        // A leader that is ineligible or short of log space asks each voter only once, because the others may
        // be no better off. A leader that is shutting down keeps asking.
        if leader.transfer.is_none() && (is_draining || !self.is_fit_to_lead()) {
            match self.best_follower(self.successors().without(self.asked)).map(|follower| follower.id) {
                Some(id) => {
                    self.asked.insert(id);
                    self.begin_transfer(NodeSet::from_iter([id]), false);
                }
                None if is_draining => self.asked = NodeSet::default(),
                None => (),
            }
        }
        let Some(leader) = self.leading() else { return };
        let Some(transfer) = leader.transfer.filter(|transfer| !transfer.is_sent) else { return };
        // A leader with a full disk may be unable to finish its proposals. Its successor then does.
        let is_done = leader.last() == self.replica.commit() || self.replica.log_space == LogSpace::None;
        let ready =
            self.best_follower(transfer.to).filter(|it| is_done && self.replica.commit() <= it.matched);
        if let (Some(to), Role::Leader(leader)) = (ready.map(|follower| follower.id), &mut self.role) {
            self.replica.send(
                to,
                leader.proposer.ballot(),
                Kind::HandOver { is_pinned: transfer.is_by_operator },
                out,
            );
            leader.transfer = Some(Transfer { is_sent: true, ..transfer });
        }
    }

    /// Steps down after the last slot of the old voter set is chosen. This replica or a successor then runs
    /// phase 1 with the new voters.
    pub(super) fn leave_voters(&mut self, out: &mut Outbox) {
        let (ballot, successor) = (self.replica.acceptor.promised(), self.best_follower(self.successors()));
        let successor = successor.map(|follower| follower.id);
        self.step_down(Cause::HandedOver, out);
        if self.may_campaign() {
            self.campaign(true, out);
            if self.placement.is_pinned(ballot.term()) {
                self.placement.pin(self.replica.acceptor.promised().term());
            }
        } else if let Some(to) = successor {
            self.replica.send(to, ballot, Kind::HandOver { is_pinned: false }, out);
        }
    }

    pub(super) fn on_hand_over(&mut self, is_pinned: bool, out: &mut Outbox) {
        if self.may_campaign() && self.is_eligible && self.replica.log_space != LogSpace::None {
            self.cause = Cause::HandedOver;
            self.campaign(true, out);
            if is_pinned {
                self.placement.pin(self.replica.acceptor.promised().term());
            }
        }
    }

    /// The preferred leader asks for leadership when it has kept up for a while.
    pub(super) fn claim_leadership(&mut self, out: &mut Outbox) {
        let replica = &self.replica;
        if self.placement.preferred() != Some(replica.me) {
            return;
        }
        let lag = self.chosen.1.max(replica.commit()).0 - replica.learner.applied().0;
        let could_lead = self.leader.is_some_and(|leader| replica.is_linked(leader))
            && !self.placement.is_pinned(replica.acceptor.promised().term())
            && replica.has_linked_majority()
            && self.is_fit_to_lead()
            && self.may_campaign()
            && !replica.catch_up.is_installing()
            && lag <= replica.options.catch_up_entries_max as u64;
        let (now, leads) = (replica.now, self.leads());
        if self.placement.is_claim_due(now, leads, could_lead, &mut self.replica.prng) {
            self.leader
                .into_iter()
                .for_each(|leader| self.replica.send(leader, Ballot::ZERO, Kind::Claim, out));
        }
    }
}
