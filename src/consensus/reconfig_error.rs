//! [`ReconfigError`]: why an operator's reconfiguration request is rejected. Each message states the values, the limit and the remedy.

use quorate_core::base::{NodeId, Slot};
use quorate_core::crypto::ClusterId;

/// Why a replica refuses to order a reconfiguration request.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReconfigError {
    /// The group's protocol has fixed members.
    #[error("this protocol does not support reconfiguration; its members are fixed at `init`")]
    Fixed,
    /// This replica is not a member in the current epoch.
    #[error("this node is not a member in epoch {epoch}; send the request to a member")]
    NoMember {
        /// The current epoch.
        epoch: u64,
    },
    /// The request cannot be decoded, or describes no valid membership.
    #[error("the reconfiguration request is malformed; use `quorate ctl` from the same release as the nodes")]
    Malformed,
    /// The request is for another cluster.
    #[error(
        "the request is for cluster {found}, but this is cluster {known}; use this cluster's configuration"
    )]
    Cluster {
        /// The cluster that the request names.
        found: ClusterId,
        /// The id of this cluster.
        known: ClusterId,
    },
    /// The request is not for the next epoch.
    #[error("the request is for epoch {found}, but the cluster is in epoch {known} and the next is {}; run the command again", known + 1)]
    Epoch {
        /// The epoch that the request would begin.
        found: u64,
        /// The current epoch.
        known: u64,
    },
    /// The request assumes another window or checkpoint interval than the group has.
    #[error("the request assumes a window of {} and a checkpoint interval of {}, but this cluster uses {} and {}; use `quorate ctl` from the same release as the nodes", found.0, found.1, known.0, known.1)]
    Pace {
        /// The request's window and checkpoint interval.
        found: (u64, u64),
        /// The group's window and checkpoint interval.
        known: (u64, u64),
    },
    /// Too few of the current members would remain.
    #[error(
        "only {stay} current members would remain, but more than f = {faulty} must, so that a correct one holds the state; replace fewer at once"
    )]
    TooFewRemain {
        /// The number of members that belong to both epochs.
        stay: usize,
        /// How many members of the next epoch may be Byzantine.
        faulty: usize,
    },
    /// The group would have too many members.
    #[error(
        "{members} members are too many for a cluster created with a window of {window}: a new-view message would not fit in a log record; create a larger cluster"
    )]
    Many {
        /// The number of members requested.
        members: usize,
        /// The group's window, in slots.
        window: u64,
    },
    /// A node id would be reused.
    #[error(
        "position {node} would go to a node whose id was used before, and ids cannot be reused; `quorate ctl members` shows the next free id"
    )]
    Returns {
        /// The position of the id that would be reused.
        node: NodeId,
    },
    /// Another reconfiguration is in progress.
    #[error("another reconfiguration is in progress and takes effect after slot {boundary}; wait for it")]
    UnderWay {
        /// The last slot of the present epoch.
        boundary: Slot,
    },
    /// The request is not signed with the operator's key.
    #[error(
        "the request is not signed with the operator key of epoch {epoch}; `quorate ctl members` shows that key"
    )]
    Unsigned {
        /// The current epoch.
        epoch: u64,
    },
    /// The protocol needs threshold keys for the next members.
    #[error(
        "the request has no threshold keys for its members; use `quorate ctl` from the same release as the nodes"
    )]
    Undealt,
    /// Only the leader changes the members.
    #[error("this node is not the leader; {}", leader.map_or("retry when one is elected".into(), |leader| format!("send the request to node {leader}")))]
    NotLeader {
        /// The leader, if one is known.
        leader: Option<NodeId>,
    },
    /// The leader has not committed an entry in its term, or is handing over.
    #[error("leadership is changing; retry in a moment")]
    LeaderChanging,
    /// A new member would vote at once.
    #[error("node {node} is not a learner; add it as a learner, and promote it when it has caught up")]
    NotLearner {
        /// The new voter.
        node: NodeId,
    },
    /// A voter of the new configuration lacks too much of the log.
    #[error(
        "node {node} has not caught up: it has the log up to slot {matched} and needs slot {needed}; retry when it has"
    )]
    Behind {
        /// The member that is behind.
        node: NodeId,
        /// The last slot that the member has acknowledged.
        matched: Slot,
        /// The slot that the member must reach.
        needed: Slot,
    },
    /// A learner that is to vote does not answer.
    #[error("node {node} does not answer the leader; start it, and retry when it has caught up")]
    Unreachable { node: NodeId },
    /// The group could not commit after the change.
    #[error(
        "the change would lose the quorum: {reachable} of {voters} voters would be reachable, and {needed} are needed; start or remove the unreachable voters first"
    )]
    Quorum {
        /// The voters that answer the leader.
        reachable: usize,
        /// All voters.
        voters: usize,
        /// The number of voters in a majority.
        needed: usize,
    },
    /// No voter would remain.
    #[error("the change would leave no voter; promote another member first")]
    NoVoter,
    /// Too many witnesses for the voters with data.
    #[error(
        "the voters would be {data} with data and {witnesses} without, but a group can have only one witness, and only beside at least 2 voters with data; add such a voter or remove the witness first"
    )]
    Witnesses {
        /// The voters with a state machine.
        data: usize,
        /// The voting witnesses.
        witnesses: usize,
    },
    /// The protocol has no witnesses.
    #[error("node {node} would be a witness, but this protocol has none; add it as a member with data")]
    NoWitnesses { node: NodeId },
    /// A member would gain or lose its state machine.
    #[error(
        "node {node} cannot change between a witness and a member with data; remove it and add a new node"
    )]
    WitnessChanges { node: NodeId },
}

impl ReconfigError {
    /// Whether the same request may succeed shortly, at the leader, without an operator's help.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            ReconfigError::NotLeader { .. }
                | ReconfigError::LeaderChanging
                | ReconfigError::UnderWay { .. }
                | ReconfigError::Behind { .. }
                | ReconfigError::Unreachable { .. }
        )
    }
}
