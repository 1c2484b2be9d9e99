//! [`Configuration`]: one membership of a crash-tolerant group, with its quorums and the rules for changing it. Section numbers refer to the Raft thesis. The *epoch* counts a group's configurations from 0.

use super::ReconfigError;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{NodeId, NodeSet, Slot};
use quorate_core::crypto::ClusterId;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::Batch;
use quorate_core::wire::members::{Members, Membership, ReconfigRequest};
use std::sync::Arc;

/// One membership, as the sets that quorums need.
#[derive(Clone, Debug, Default)]
pub(super) struct Configuration {
    pub epoch: u64,
    /// The slot of the log entry that holds this configuration.
    pub slot: Slot,
    pub nodes: NodeSet,
    /// The voters. In a joint configuration, the new voters.
    pub incoming: NodeSet,
    /// In a joint configuration, the old voters. Otherwise it is empty.
    pub outgoing: NodeSet,
    pub witnesses: NodeSet,
    /// `None` in epoch 0, unless the group began with a witness.
    pub membership: Option<Arc<Membership>>,
}

impl Configuration {
    /// Epoch 0, in which every member votes.
    pub fn initial(nodes: NodeSet) -> Configuration {
        Configuration { nodes, incoming: nodes, ..Configuration::default() }
    }
    pub fn new(slot: Slot, membership: Membership) -> Configuration {
        let nodes = membership.nodes();
        let learners_vote = canary::on(Canary::LearnerInQuorum);
        Configuration {
            epoch: membership.epoch,
            slot,
            nodes,
            incoming: if learners_vote { nodes.without(membership.leaving) } else { membership.voters() },
            outgoing: membership.outgoing,
            witnesses: membership.witnesses,
            membership: Some(Arc::new(membership)),
        }
    }
    /// The configuration in force in a replicated state, unless that is in epoch 0.
    pub fn of_state(state: &Members) -> Option<Configuration> {
        state.now().map(|(slot, membership)| Configuration::new(*slot, membership.clone()))
    }
    /// The encoded state in which this configuration is in force.
    pub fn state(&self) -> Vec<u8> {
        let state = |membership: &Membership| Members::at(self.slot, membership.clone()).bytes();
        self.membership.as_deref().map(state).unwrap_or_default()
    }

    /// Returns whether the node with this position and generation is a member. The generation tells
    /// successive holders of a position apart.
    pub fn lists(&self, position: NodeId, generation: u32) -> bool {
        let listed = || self.membership.as_ref().map_or(0, |it| it.id_at(position).generation());
        self.nodes.contains(position) && listed() == generation
    }
    /// The old and the new voters.
    pub fn voters(&self) -> NodeSet {
        self.incoming.or(self.outgoing)
    }
    /// Returns the voters that hold data, which are the members that may remain leader.
    pub fn data_voters(&self) -> NodeSet {
        self.incoming.without(self.witnesses)
    }
    /// The sets of which a quorum needs a majority each: "agreement (for elections and entry commitment) requires separate majorities
    /// from both the old and new configurations" (4.3).
    pub fn voter_sets(&self) -> impl Iterator<Item = NodeSet> {
        let sets = match canary::on(Canary::JointCountsUnion) {
            true => [self.voters(), NodeSet::default()],
            false => [self.incoming, self.outgoing],
        };
        sets.into_iter().filter(|set| !set.is_empty())
    }
    pub fn is_quorum(&self, nodes: NodeSet) -> bool {
        !self.incoming.is_empty() && self.voter_sets().all(|set| set.len() < 2 * set.and(nodes).len())
    }
}

/// Validation of a request.
impl Configuration {
    /// The membership that an operator's batch requests for this cluster.
    pub fn requested(known: ClusterId, request: &Batch) -> Result<Membership, ReconfigError> {
        let reconfig = ReconfigRequest::decode(request.body.bytes());
        let reconfig = reconfig.filter(|it| it.is_immediate() && request.origin.node == OPERATOR);
        let ReconfigRequest { cluster, membership, .. } = reconfig.ok_or(ReconfigError::Malformed)?;
        if cluster == known { Ok(membership) } else { Err(ReconfigError::Cluster { found: cluster, known }) }
    }

    /// Checks that `next` may follow this configuration. It does not consider how far the members have caught
    /// up.
    pub fn check_successor(&self, next: &Membership) -> Result<(), ReconfigError> {
        if next.epoch != self.epoch + 1 {
            return Err(ReconfigError::Epoch { found: next.epoch, known: self.epoch });
        }
        let voters = next.voters();
        if voters.is_empty() {
            return Err(ReconfigError::NoVoter);
        }
        let outgoing = if voters == self.incoming { NodeSet::default() } else { self.incoming };
        if next.outgoing != outgoing && !canary::on(Canary::LearnerInQuorum) {
            return Err(ReconfigError::Malformed);
        }
        let forgotten = self.nodes.without(next.nodes()).without(next.retired).iter().next();
        if let Some(node) = forgotten.or(self.membership.as_ref().and_then(|own| own.reused_by(next))) {
            return Err(ReconfigError::Returns { node });
        }
        if let Some(node) = voters.without(self.nodes).iter().next() {
            return Err(ReconfigError::NotLearner { node });
        }
        let changes = |node: &NodeId| self.witnesses.contains(*node) != next.witnesses.contains(*node);
        if let Some(node) = self.nodes.and(next.nodes()).iter().find(changes) {
            return Err(ReconfigError::WitnessChanges { node });
        }
        let (data, witnesses) = (voters.without(next.witnesses).len(), voters.and(next.witnesses).len());
        if 1 < witnesses || data <= witnesses {
            return Err(ReconfigError::Witnesses { data, witnesses });
        }
        Ok(())
    }
}
