//! [`Tuning`]: the measurements that the data plane takes of one group, and the settings that the adaptation thread chooses from them. That thread adjusts timeouts, batching and read routing while the node runs.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use std::time::Duration;

/// Shared by a node's front ends, the group's replica agent and the adaptation thread, which resets the counts as it reads them.
#[derive(Debug, Default)]
pub struct Tuning {
    /// Whether a node that is not a member of the group sends bounded and local reads to a replica in that
    /// mode, instead of making them linearizable. It never changes, because reads of two modes can overtake
    /// each other.
    pub routes_reads: bool,
    /// Commands that were sent and need the leader.
    pub commands: AtomicU64,
    /// Reads that were sent and do not need the leader.
    pub stale_reads: AtomicU64,
    /// Commands of write batches that were answered.
    pub writes: AtomicU64,
    /// The bytes of the answered write batches.
    pub write_bytes: AtomicU64,
    /// The sum of the latencies of the answered write commands, in microseconds.
    pub write_us: AtomicU64,
    /// A bit mask of the primaries whose views have failed.
    pub failed_primaries: AtomicU64,
    /// A bit mask of the replicas that did not answer a bounded or local read that this node sent to them.
    pub failed_replicas: AtomicU64,
    /// The index of the batching setting that the multi-armed bandit has chosen.
    pub batching: AtomicUsize,
    /// The election or view-change timeout that adaptation has chosen; 0 to use the configured one.
    pub timeout_ms: AtomicU64,
    /// The replica to which this node sends bounded and local reads while it is not a member of the group; 0
    /// for none.
    pub read_replica: AtomicU8,
}

impl Tuning {
    /// Counts the commands of a batch that a front end has sent.
    pub fn count_sent(&self, commands: u32, is_stale: bool) {
        (if is_stale { &self.stale_reads } else { &self.commands }).fetch_add(commands.into(), Relaxed);
    }

    /// Counts a write batch that was answered.
    pub fn count_answered(&self, commands: u32, bytes: usize, latency: Duration) {
        self.writes.fetch_add(commands.into(), Relaxed);
        self.write_bytes.fetch_add(bytes as u64, Relaxed);
        self.write_us.fetch_add(u64::from(commands) * latency.as_micros() as u64, Relaxed);
    }
}
