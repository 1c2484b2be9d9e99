//! Why an operator's amendment is not taken: values, limits and cures for whoever made it.

use crate::base::{NodeId, Slot};
use crate::crypto::ClusterId;

/// Why a replica does not have an amendment ordered.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unfit {
    /// Another protocol's group.
    #[error("the membership of a Raft cluster is fixed at `init`; only PBFT supports reconfiguration")]
    Fixed,
    /// The replica stands by.
    #[error("this node is not a member in epoch {epoch}; send the request to a member")]
    NoMember {
        /// The current epoch.
        epoch: u64,
    },
    /// The request cannot be decoded, or describes no valid membership.
    #[error("the reconfiguration request is malformed; use `quorate ctl` from the same release as the nodes")]
    Malformed,
    /// Made for another cluster.
    #[error(
        "the request is for cluster {found}, but this is cluster {known}; use this cluster's configuration"
    )]
    Cluster {
        /// The cluster that the request names.
        found: ClusterId,
        /// The id of this cluster.
        known: ClusterId,
    },
    /// Made for another time.
    #[error("the request is for epoch {found}, but the cluster is in epoch {known} and the next is {}; run the command again", known + 1)]
    Epoch {
        /// The epoch that the request would begin.
        found: u64,
        /// The current epoch.
        known: u64,
    },
    /// Made for a group that is tuned otherwise.
    #[error("the request assumes a window of {} and a checkpoint interval of {}, but this cluster uses {} and {}; use `quorate ctl` from the same release as the nodes", found.0, found.1, known.0, known.1)]
    Pace {
        /// Its window and distance of checkpoints.
        found: (u64, u64),
        /// The group's window and checkpoint interval.
        known: (u64, u64),
    },
    /// Too few stay.
    #[error(
        "only {stay} current members would remain, but more than f = {faulty} must, so that a correct one holds the state; replace fewer at once"
    )]
    Strangers {
        /// Members of both epochs.
        stay: usize,
        /// Of the next one may lie.
        faulty: usize,
    },
    /// Too many come.
    #[error(
        "{members} members are too many for a cluster created with a window of {window}: a new-view message would not fit in a log record; create a larger cluster"
    )]
    Many {
        /// The number of members requested.
        members: usize,
        /// The group's window, in slots.
        window: u64,
    },
    /// An id comes back.
    #[error(
        "position {node} would go to a node whose id was used before, and ids cannot be reused; `quorate ctl members` shows the next free id"
    )]
    Returns {
        /// The position of the id that would be reused.
        node: NodeId,
    },
    /// One at a time.
    #[error("another reconfiguration is in progress and takes effect after slot {boundary}; wait for it")]
    UnderWay {
        /// The last slot of the present epoch.
        boundary: Slot,
    },
    /// Not the operator's.
    #[error(
        "the request is not signed with the operator key of epoch {epoch}; `quorate ctl members` shows that key"
    )]
    Unsigned {
        /// The current epoch.
        epoch: u64,
    },
}
