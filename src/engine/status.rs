//! The types in which an engine reports its state: [`LogEntry`], [`NodeState`] and [`Metrics`].

use bytes::Bytes;
use quorate_core::base::Stamp;
use serde::Serialize;

/// One command in the log.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct LogEntry {
    /// The term in which the leader appended it.
    pub term: u64,
    /// Its position in the log, from 1. The protocol's own entries take positions too, so the indexes of commands have gaps.
    pub index: u64,
    /// The command.
    pub command: Bytes,
    /// The leader's time, in seconds since the Unix epoch. It has a resolution of 1 ms and never decreases along the log.
    pub timestamp: f64,
    /// The client id that was passed to `propose`.
    pub client_id: String,
}

pub(super) fn seconds(timestamp: Stamp) -> f64 {
    timestamp.0 as f64 / 1000.0
}

/// A node's role.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// It follows a leader, waits for one, or is not running.
    #[default]
    Follower,
    /// It has lost its leader and asks for votes, or takes part in a view change.
    Candidate,
    /// It is the leader or primary.
    Leader,
}

impl NodeState {
    /// [`NodeState::Follower`], as Python spells it.
    pub const FOLLOWER: NodeState = NodeState::Follower;
    /// [`NodeState::Candidate`], as Python spells it.
    pub const CANDIDATE: NodeState = NodeState::Candidate;
    /// [`NodeState::Leader`], as Python spells it.
    pub const LEADER: NodeState = NodeState::Leader;

    /// The lower-case name.
    pub const fn value(self) -> &'static str {
        match self {
            NodeState::Follower => "follower",
            NodeState::Candidate => "candidate",
            NodeState::Leader => "leader",
        }
    }
}

/// A member against which this node holds a proof of Byzantine behaviour.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ByzantineNode {
    /// The member.
    pub node_id: String,
    /// What the proof shows.
    pub kind: String,
}

/// The state and the counters of an engine. Counters begin at `start_node`.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Metrics {
    /// This node; `None` before the first start.
    pub node_id: Option<String>,
    /// The protocol's name.
    pub protocol: String,
    /// Whether the node was started and has not stopped or failed.
    pub running: bool,
    /// Whether it waits for `add_node` on a member.
    pub joining: bool,
    /// Why the node has stopped by itself.
    pub failure: Option<String>,
    /// Its role.
    pub state: NodeState,
    /// Its term or view.
    pub current_term: u64,
    /// The leader, if one is known.
    pub leader: Option<String>,
    /// The highest index that is known to be committed.
    pub commit_index: u64,
    /// The highest index that the state machine has reached.
    pub last_applied: u64,
    /// The number of entries in `log`.
    pub log_length: u64,
    /// The index up to which the newest snapshot reaches; 0 without one.
    pub snapshot_index: u64,
    /// The snapshots that this node has written.
    pub snapshots: u64,
    /// The elections that this node has started.
    pub elections: u64,
    /// The commands that were proposed on this node and applied.
    pub proposals: u64,
    /// The commands that were queued on this node and ended in an error.
    pub proposals_failed: u64,
    /// The batches in which this node has submitted commands.
    pub batches: u64,
    /// The reads that this node has answered.
    pub reads: u64,
    /// The mean time from the submission of a batch to its result, in milliseconds.
    pub commit_latency_ms: f64,
    /// The latencies of this node's commands, from the call to the result. Those of a batch count from its first call.
    pub write_latency_ms: Latency,
    /// The same for reads.
    pub read_latency_ms: Latency,
    /// This node's commands and reads per second, over the last 10 seconds.
    pub operations_per_second: f64,
    /// What the safety verifier has found.
    pub safety: Safety,
    /// The number of the membership. It rises with every change.
    pub epoch: u64,
    /// The voters.
    pub members: Vec<String>,
    /// The members that do not vote.
    pub learners: Vec<String>,
    /// Whether a change of the voters is in progress, so that decisions need the old and the new quorum.
    pub joint: bool,
    /// The members to which this node has a link.
    pub connected_peers: Vec<String>,
    /// The members that are proved faulty.
    pub byzantine_nodes: Vec<ByzantineNode>,
    /// The latest warnings and errors, which a stand-alone node would log. The newest is last.
    pub warnings: Vec<String>,
}

/// Percentiles in milliseconds; zeros before the first call.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the names are the percentiles")]
pub struct Latency {
    pub p50: f64,
    pub p95: f64,
    pub p99: f64,
    pub p999: f64,
    pub max: f64,
}

/// The counts of the safety verifier, which compares leaders, logs, commit indexes and states between replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[non_exhaustive]
pub struct Safety {
    /// The states that were compared with those of other replicas.
    pub comparisons: u64,
    /// The checks that have failed, on this node or on a peer.
    pub violations: u64,
    /// How often this replica's state was replaced by that of a quorum.
    pub repairs: u64,
    /// Whether this replica has failed a check, and serves no reads.
    pub fenced: bool,
    /// Whether replicas differ while no quorum agrees.
    pub disputed: bool,
}
