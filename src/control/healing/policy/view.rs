//! [`View`] holds the observations that are the input of the healing state machine. They are made by the
//! controller, the node that drives healing.

use super::state::{Fault, Warning};
use quorate_core::base::{SortedMap, SortedSet};
use quorate_replica::status::healing::Step;
use quorate_runtime::config::HealingMode;
use std::collections::BTreeSet;

/// The cluster at one moment.
#[derive(Clone, Debug)]
pub(crate) struct View {
    pub now_ms: u64,
    pub mode: HealingMode,
    /// The members, by id.
    pub nodes: SortedMap<u32, Node>,
    /// The number of voters that form a quorum of group 1.
    pub quorum: usize,
    /// Whether any group has a leader.
    pub has_leaders: bool,
    /// Whether a linearizable read at the controller takes too long.
    pub is_service_slow: bool,
    /// Under sustained read overload, a spare that could join.
    pub read_replica: Option<u32>,
    /// If a node is short of memory, a spare that would relieve it.
    pub growth: Option<u32>,
    /// The voters with data that have joined since the last rebalancing, once members and groups have been unchanged for long enough.
    pub newcomers: BTreeSet<u32>,
    pub has_several_groups: bool,
    /// The spares whose ids can no longer join.
    pub retired_spares: BTreeSet<u32>,
    /// The warnings that hold now, and whether each has lasted long enough for an alert.
    pub warnings: Vec<(Warning, bool)>,
    /// Whether `State::interrupted` has left a change half done.
    pub is_unfinished: bool,
    /// The result of the running action, if it changes members or groups and has ended.
    pub job: Option<Result<String, String>>,
}

/// One member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub is_voter: bool,
    pub has_data: bool,
    /// Whether the node has answered the controller. The fields from `is_drained` on are the node's own
    /// report.
    pub is_up: bool,
    pub finding: Option<Finding>,
    /// For a confirmed finding: the spare that can replace the node, or why none can.
    pub replacement: Option<Result<u32, String>>,
    /// Whether the node's process is known to run, though perhaps without peer connections.
    pub is_running: bool,
    /// Whether its host neither accepts nor refuses connections. It may then be running behind a network split.
    pub is_host_silent: bool,
    /// Whether it hosts a class that acknowledges writes without a quorum.
    pub takes_writes_alone: bool,
    pub is_drained: bool,
    pub queued_writes: u64,
    /// Whether a client has asked the node for queued writes since its start.
    pub is_queue_requested: bool,
    pub is_diverged: bool,
    pub leads: bool,
    pub has_clients: bool,
    pub are_reads_slow: bool,
    pub restrictions: SortedSet<Step>,
}

/// What is wrong with a node.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub fault: Fault,
    /// Whether a quorum holds the proof, or has not reached the node for `healing.replace_after`. A suspicion
    /// is never confirmed.
    pub is_confirmed: bool,
    pub cause: String,
    pub text: String,
}

impl Node {
    pub fn is_healthy(&self) -> bool {
        self.is_up && self.finding.is_none()
    }
}

impl View {
    /// Whether these nodes may be restricted together. The other voters must be a quorum, and include a
    /// healthy node that can lead.
    pub fn may_isolate(&self, isolated: &BTreeSet<u32>) -> bool {
        let voters = || self.nodes.iter().filter(|(_, node)| node.is_voter);
        let others = || voters().filter(|(id, _)| !isolated.contains(id));
        self.quorum <= others().count()
            && others().any(|(_, node)| node.has_data && node.is_healthy() && !node.is_drained)
    }

    /// Whether the other voters that answer, and are not proven faulty, are a quorum.
    pub fn has_quorum_without(&self, id: u32) -> bool {
        let is_sound =
            |node: &Node| node.finding.as_ref().is_none_or(|finding| finding.fault == Fault::Suspected);
        let others = self.nodes.iter().filter(|(other, node)| **other != id && node.is_voter && node.is_up);
        self.quorum <= others.filter(|(_, node)| is_sound(node)).count()
    }

    /// Whether clients may be suffering from this suspect.
    pub fn is_harmful(&self, node: &Node) -> bool {
        let serves_slowly =
            node.has_clients && node.are_reads_slow && !node.restrictions.contains(&Step::StopReads);
        node.leads || node.is_diverged || serves_slowly || self.is_service_slow
    }

    /// Whether a step could change anything at this node.
    pub fn applies(&self, step: Step, node: &Node) -> bool {
        match step {
            Step::Repair => node.is_diverged,
            Step::MoveLeadership => self.has_leaders && node.is_voter && !node.is_diverged,
            Step::StopReads => node.has_clients && node.are_reads_slow,
            Step::RateLimit => node.has_clients,
        }
    }
}
