//! Accessors through which the node, operators and metrics see a Raft replica's state.

use super::progress::Mode;
use super::{Raft, Role};
use crate::{ConsensusStatus, LogSpace};
use quorate_core::base::{Instant, NodeId, Slot, Term};

/// A copy of a replica's state, for reporting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub role: Role,
    /// The leader, if it is known.
    pub leader: Option<NodeId>,
    pub term: Term,
    /// The commit index.
    pub commit: Slot,
    /// The last slot that the state machine has applied.
    pub applied: Slot,
    /// The last slot that is durable on this replica.
    pub durable: Slot,
    /// The slot of the newest entry.
    pub last: Slot,
    /// The log's compaction point.
    pub compacted: Slot,
    /// The number of entries in memory.
    pub cached: usize,
    /// How many elections this replica has campaigned in since its start.
    pub elections: u64,
    /// The followers' progress, which only a leader knows.
    pub followers: Vec<Follower>,
}

/// A follower, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follower {
    pub id: NodeId,
    /// The follower's log matches, durably, up to this slot.
    pub matched: Slot,
    /// The next entry to send.
    pub next: Slot,
    /// When the follower last replied.
    pub heard: Instant,
    /// The number of appends in flight.
    pub inflight: usize,
    /// `probe`, `replicate`, `snapshot` or `quiescent`; for a witness also `full`.
    pub mode: &'static str,
}

impl Raft {
    /// Whether this replica leads.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }
    /// The leader, if it is known. It is this replica only while it accepts proposals.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader.filter(|leader| *leader != self.me || !self.transfer.is_under_way())
    }
    pub fn role(&self) -> Role {
        self.role
    }
    pub fn term(&self) -> Term {
        self.term
    }
    /// The candidate that this replica voted for in the current term.
    pub fn vote(&self) -> Option<NodeId> {
        self.vote
    }
    pub fn commit(&self) -> Slot {
        self.commit
    }
    /// The last slot that the state machine has reported as applied.
    pub fn applied(&self) -> Slot {
        self.applied
    }
    /// The slot of the newest entry.
    pub fn last(&self) -> Slot {
        self.log.last()
    }
    /// Returns the last slot that is durable on this replica.
    pub fn durable(&self) -> Slot {
        self.writes.slot()
    }
    /// The log in memory.
    pub fn log(&self) -> &super::log_cache::LogCache {
        &self.log
    }
    /// Tells the replica how much space its log has.
    pub(crate) fn set_log_space(&mut self, log_space: LogSpace) {
        self.transfer.set_log_space(log_space, self.successors().len() as u8);
    }
    /// Whether this replica should lead (see `ProtocolExt::set_eligible`).
    pub(crate) fn set_eligible(&mut self, is_eligible: bool) {
        self.transfer.set_eligible(is_eligible);
    }
    /// Whether leadership, if it was held, has been handed over after `Input::Drain`.
    pub(crate) fn is_drained(&self) -> bool {
        self.transfer.is_draining() && (self.role != Role::Leader || self.successors().is_empty())
    }
    /// At the leader: the last slot that each other member is known to hold durably.
    pub fn holdings(&self) -> impl Iterator<Item = (NodeId, Slot)> {
        self.peers.iter().map(|peer| (peer.id, peer.matched))
    }
    /// At the leader: how many appends with entries are on their way to each other member.
    pub fn inflight(&self) -> impl Iterator<Item = usize> {
        self.peers.iter().map(|peer| peer.inflight())
    }
    /// Whether this replica leads and is working on a requested leadership transfer (`Input::Transfer`).
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer.is_requested()
    }
    /// The status figures that all protocols report.
    pub(crate) fn standing(&self) -> ConsensusStatus {
        ConsensusStatus {
            leader: self.leader,
            term: self.term.0,
            commit: self.commit,
            last: self.log.last(),
            fast: 0,
            elections: self.elections,
            cause: self.cause,
        }
    }
    /// Returns a copy of the replica's full status.
    pub fn status(&self) -> Status {
        Status {
            role: self.role,
            leader: self.leader,
            term: self.term,
            commit: self.commit,
            applied: self.applied,
            durable: self.writes.slot(),
            last: self.log.last(),
            compacted: self.log.compacted().slot,
            cached: self.log.len(),
            elections: self.elections,
            followers: self.each_follower().collect(),
        }
    }

    pub(super) fn each_follower(&self) -> impl Iterator<Item = Follower> {
        self.peers.iter().map(|p| Follower {
            id: p.id,
            matched: p.matched,
            next: p.next,
            heard: p.heard,
            inflight: p.inflight(),
            mode: match p.mode {
                _ if self.quiescence.has_quiesced(p.id) => "quiescent",
                _ if p.is_full => "full",
                Mode::Probe { .. } => "probe",
                Mode::Replicate => "replicate",
                Mode::Snapshot(_) => "snapshot",
            },
        })
    }
}
