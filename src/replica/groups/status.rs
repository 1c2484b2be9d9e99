//! The counters that the replica agent and the apply agent publish for a group.

use super::answers::Answers;
use super::captures::Captures;
use quorate_consensus::ReplicationStatus;
use quorate_core::base::bounds::Bounds;
use quorate_core::base::{NodeId, SharedCounter, lock};
use quorate_core::wire::hop::FollowerCounters;
use quorate_front::Users;
use quorate_learn::detect::Activity;
use std::sync::{Arc, Mutex};

/// The counters that the replica agent publishes.
#[derive(Clone, Default)]
pub struct ReplicaStatus {
    /// The leader's id, or 0 if there is none.
    pub leader: SharedCounter,
    /// The term, view or ballot.
    pub term: SharedCounter,
    /// The newest committed slot.
    pub commit: SharedCounter,
    /// The newest slot in this node's log.
    pub last: SharedCounter,
    /// Elections that this replica has started.
    pub elections: SharedCounter,
    /// The cause of the last election or of the last loss of a leader, as the number of a
    /// [`Cause`](quorate_consensus::Cause).
    pub cause: SharedCounter,
    /// At the leader, the progress of the other members. Updated once a second.
    pub followers: Arc<Mutex<Vec<ReplicationStatus>>>,
    /// The followers' progress as shared counters, updated more often than `followers`.
    pub members: Vec<(NodeId, FollowerCounters)>,
    /// 0 while a node that has just started replays its log into its store (`catch_up`).
    pub loaded: SharedCounter,
    /// The number of members.
    pub replicas: SharedCounter,
    /// 1 when no batch of this node's clients is outstanding and leadership has been handed over.
    pub drained: SharedCounter,
    /// This node's clock minus a majority's, in milliseconds as an `i64`; 0 within the tolerance.
    pub clock_skew_ms: SharedCounter,
    /// How far the log's time is ahead of the clock, in milliseconds; 0 within the tolerance.
    pub log_lead_ms: SharedCounter,
    /// 1 if the protocol has no leader.
    pub leaderless: SharedCounter,
    /// 1 while the group is idle and has stopped its timers.
    pub quiescent: SharedCounter,
    /// 1 while the replica is being repaired and must serve no reads. Set by the component that repairs it.
    pub repairing: SharedCounter,
    /// 1 once an eventual replica that is no longer a host can be deleted without losing writes.
    pub handed_over: SharedCounter,
    /// When the newest locally committed read index was requested (`base::Instant`); 0 for never.
    pub confirmed: SharedCounter,
    /// Incremented before answering reads that have fallen back to a weaker consistency.
    pub degraded: SharedCounter,
    /// The leaders of the newest terms.
    pub leaders: LeaderHistory,
}

impl ReplicaStatus {
    /// For a replica whose group has these other members.
    pub(crate) fn of(others: impl Iterator<Item = NodeId>) -> ReplicaStatus {
        let members = others.map(|other| (other, FollowerCounters::default())).collect();
        ReplicaStatus { members, ..ReplicaStatus::default() }
    }
}

/// The numbers that a `StoreAgent` publishes.
#[derive(Clone, Default)]
pub struct StoreStatus {
    /// The last applied slot. Counters that describe a slot are set before this one.
    pub applied: SharedCounter,
    /// The logical size of the data, in bytes.
    pub memory: SharedCounter,
    /// When the next key expires, in ms since the Unix epoch, or `u64::MAX`.
    pub due: SharedCounter,
    /// The sequence number of this node's last applied batch.
    pub settled: SharedCounter,
    /// The first eight bytes of the state digest at `digest_slot`, big endian.
    pub digest: SharedCounter,
    /// The slot that `digest` belongs to; 0 before the first.
    pub digest_slot: SharedCounter,
    /// 1 after a snapshot could not be restored, until another one is.
    pub damaged: SharedCounter,
    /// The feature level in force.
    pub level: SharedCounter,
    /// The number of keys.
    pub keys: SharedCounter,
    /// The number of keys that expire.
    pub expiring: SharedCounter,
    /// The bytes of the longest key. The front end bounds replies by this and the next three fields.
    pub longest_key: SharedCounter,
    /// The bytes of the longest string.
    pub longest_string: SharedCounter,
    /// The logical bytes of the largest record.
    pub largest_record: SharedCounter,
    /// Upper bounds on the sizes in each bucket of the store's table (`Options::bounds`). If it is empty,
    /// none are published.
    pub bounds: Bounds,
    /// Receives the aggregation rounds of models, for fault detection.
    pub activity: Activity,
    /// The updates for the other replicas that an eventual group's store has produced, and that its core
    /// sends.
    pub packets: quorate_core::wire::crdt::Packets,
    /// The backups that wait for this store.
    pub captures: Captures,
    /// Its replies to the reads that proofs are made of.
    pub answers: Answers,
    /// [`quorate_store::Keyspace::imported`].
    pub imported: std::sync::Arc<std::sync::Mutex<Vec<(u32, quorate_core::base::Digest)>>>,
    /// Where the store reports the users.
    pub users: Option<Users>,
}

/// The number of terms whose leader is remembered.
pub(crate) const TERMS_MAX: usize = 8;

/// The leaders of the newest terms, as one replica saw them. Clones share the list.
#[derive(Clone, Default)]
pub struct LeaderHistory(Arc<Mutex<Vec<(u64, NodeId)>>>);

impl LeaderHistory {
    /// The leaders, in ascending order of term.
    pub(crate) fn get(&self) -> Vec<(u64, NodeId)> {
        lock(&self.0).clone()
    }

    pub(crate) fn push(&self, term: u64, leader: NodeId) {
        let mut leaders = lock(&self.0);
        leaders.retain(|(earlier, _)| *earlier < term);
        if TERMS_MAX <= leaders.len() {
            leaders.remove(0);
        }
        leaders.push((term, leader));
    }
}
