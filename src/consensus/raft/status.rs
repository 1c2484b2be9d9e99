//! What operators and metrics see of a replica.

use super::progress::Mode;
use super::{Raft, Role};
use crate::{ConsensusStatus, LogSpace};
use quorate_core::base::{Instant, NodeId, Slot, Term};

/// A copy of a replica's state, for reporting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The replica's current role.
    pub role: Role,
    /// Who leads, as far as is known.
    pub leader: Option<NodeId>,
    /// The current term.
    pub term: Term,
    /// The commit index.
    pub commit: Slot,
    /// What the store has applied.
    pub applied: Slot,
    /// The last slot that is durable on this replica.
    pub durable: Slot,
    /// The newest entry.
    pub last: Slot,
    /// What has left the log.
    pub compacted: Slot,
    /// Entries in memory.
    pub cached: usize,
    /// Elections stood in since the start.
    pub elections: u64,
    /// The followers' progress, which only a leader knows.
    pub followers: Vec<Follower>,
}

/// A follower, as its leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Follower {
    /// The follower's id.
    pub id: NodeId,
    /// Its log agrees, durably, up to here.
    pub matched: Slot,
    /// The next entry to send.
    pub next: Slot,
    /// When the follower last replied.
    pub heard: Instant,
    /// Appends on their way.
    pub inflight: usize,
    /// `probe`, `replicate`, `snapshot` or `quiescent`; for a witness also `full`.
    pub mode: &'static str,
}

impl Raft {
    /// Whether this replica leads.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }
    /// Who leads, as far as is known. This replica only while it takes proposals.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader.filter(|leader| *leader != self.me || !self.transfer.is_under_way())
    }
    /// Returns the replica's current role.
    pub fn role(&self) -> Role {
        self.role
    }
    /// Returns the current term.
    pub fn term(&self) -> Term {
        self.term
    }
    /// Whom it voted for in its term.
    pub fn vote(&self) -> Option<NodeId> {
        self.vote
    }
    /// Returns the commit index.
    pub fn commit(&self) -> Slot {
        self.commit
    }
    /// What the store has applied, as far as it has told.
    pub fn applied(&self) -> Slot {
        self.applied
    }
    /// The newest entry.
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
    /// What the log has room for.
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
    /// At the leader: what each other member is known to hold durably.
    pub fn holdings(&self) -> impl Iterator<Item = (NodeId, Slot)> {
        self.peers.iter().map(|peer| (peer.id, peer.matched))
    }
    /// At the leader: how many appends with entries are on their way to each other member.
    pub fn inflight(&self) -> impl Iterator<Item = usize> {
        self.peers.iter().map(|peer| peer.inflight())
    }
    /// Whether this replica leads and tries to have another lead, as `Input::Transfer` wished.
    pub(crate) fn is_transferring(&self) -> bool {
        self.transfer.is_wished()
    }
    /// The few figures that every protocol has.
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
        let followers = self.peers.iter().map(|p| Follower {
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
        });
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
            followers: followers.collect(),
        }
    }
}
