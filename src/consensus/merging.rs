//! The values that a node exchanges with the core of an eventually consistent group
//! (`Capabilities::is_eventual`).
//!
//! Such a group has no common log that could order a change of members, so the node passes on the members
//! that the catalog lists. A *move* is such a change in progress, and a *host* is a node that holds a
//! replica.

use quorate_core::base::{NodeId, NodeSet, Slot, Stamp};

/// The replicas of a group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hosts {
    /// Increases with every change of the other fields. It is 0 for the initial members.
    pub epoch: u64,
    /// The position and generation (the number of earlier holders of that position) of each replica,
    /// including those that join or leave.
    pub replicas: Vec<(NodeId, u32)>,
    /// The members when the last move ended.
    pub current: NodeSet,
    /// The members once the move in progress, if any, has ended.
    pub goal: NodeSet,
    /// The positions whose holders had left when the last move ended.
    pub retired: NodeSet,
}

impl Hosts {
    /// The hosts of a group whose members have never changed.
    pub fn initial(members: NodeSet) -> Hosts {
        let replicas = members.iter().map(|position| (position, 0)).collect();
        Hosts { replicas, current: members, goal: members, ..Hosts::default() }
    }
    /// The positions of all replicas.
    pub fn positions(&self) -> NodeSet {
        self.replicas.iter().map(|(position, _)| *position).collect()
    }
}

/// The log's time may be this far ahead of `TimeBounds::latest` before it counts as wrong.
const CLOCK_JITTER_MS: u64 = 1000;

/// Bounds on the true time, from the clocks of a majority of the nodes. One wrong clock cannot move the true
/// time outside them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeBounds {
    /// A majority has reached this time.
    pub earliest: Stamp,
    /// A majority has not passed this time.
    pub latest: Stamp,
}

impl TimeBounds {
    /// Whether `time` must have come from a wrong clock.
    pub fn is_exceeded_by(self, time: Stamp) -> bool {
        self.latest.0.saturating_add(CLOCK_JITTER_MS) < time.0
    }
}

/// Which replica answers the clients of this node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Service {
    /// Not known until the replica has replayed its log.
    #[default]
    Undecided,
    /// This node's own replica.
    Local,
    /// Another member, because this one is joining or leaving.
    Forwarded,
}

/// What a replica waits for before its part in a move is done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Obstacle {
    #[error("is applying its log")]
    Log,
    #[error("has yet to copy the data from a member")]
    Copy,
    #[error("has no link to a remaining member, so it cannot hand over its writes")]
    NoSuccessor,
    #[error("is handing over its writes to node {0}")]
    HandOver(NodeId),
    #[error("waits for the last writes of node {0}")]
    Leaver(NodeId),
}

/// How far a replica's writes have spread, according to the reports that it has received since it started.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Replication {
    /// The last slot of the replica's log.
    pub last: Slot,
    /// The last slot that `written` includes.
    pub applied: Slot,
    /// The counter of the replica's last own write.
    pub written: u64,
    /// For each peer, up to which counter it has made this replica's writes durable.
    pub copied: Vec<u64>,
    /// The number of writes, of any origin, that no peer has reported.
    pub unshared: u64,
    /// The peers that have reported writes which this replica lacks.
    pub missing_from: NodeSet,
    /// Which replica answers the node's clients.
    pub service: Service,
    /// Whether the replica has been removed, and a remaining host has all its writes.
    pub has_handed_over: bool,
}
