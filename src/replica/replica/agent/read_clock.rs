//! The replica agent's part in read modes: it supplies the clock, decides whether leases may be used, and refreshes read indexes.

use super::ReplicaAgent;
use crate::replica::clock_guard::{ClockGuard, Reading};
use quorate_core::base::{Instant, NodeSet, Stamp};
use quorate_runtime::io::Driver;
use quorate_runtime::meter::Report;

/// Reads the clock again, because the turn's time may be older than a read and miss a pause of the process.
/// Also returns since when the clock can be trusted.
pub(super) fn read(guard: &mut ClockGuard, driver: &dyn Driver) -> (Instant, Instant) {
    let wall_offset_ms = driver.clock().0.wrapping_sub(driver.now().millis()) as i64;
    let reading = Reading { suspended: driver.suspended(), wall_offset_ms };
    let now = driver.fresh();
    (now, guard.trusted_since(now, reading))
}

impl ReplicaAgent {
    /// Must be called before the first step. Replicas keep their lease promises even if leases are off on
    /// this node, because other nodes may use them.
    pub(super) fn start_read_modes(&mut self, driver: &dyn Driver) {
        read(&mut self.clock_guard, driver);
        self.shard.allow_leases(driver.now(), self.clock_guard.bounds.drift_percent);
        self.shard.read_policy.may_lease = false;
    }

    /// Once in each period of the monitor.
    pub(super) fn review_read_modes(&mut self, now: Instant, wall: Stamp, members: NodeSet) {
        let linked =
            self.observed.peers.iter().filter(|(id, peer)| members.contains(*id) && peer.level.get() != 0);
        let clocks = linked.filter_map(|(id, peer)| Some((*id, peer.clock(now)?)));
        self.shard.read_policy.may_lease = self.clock_guard.compare(now, wall, clocks);
        self.shard.refresh_read_indexes(now);
    }

    pub(super) fn report_read_modes(&self, to: &mut dyn Report, shard: &str) {
        let (policy, labels) = (&self.shard.read_policy, [("shard", shard)]);
        let help = "1 while the settings and the clocks allow lease reads.";
        to.gauge("quorate_leases_enabled", help, &labels, f64::from(u8::from(policy.may_lease)));
        let help =
            "Read-index requests of lease reads, by whether a lease or a round of heartbeats confirmed them.";
        for (by, count) in [("lease", policy.leases.leased), ("heartbeats", policy.leases.confirmed)] {
            to.counter("quorate_lease_requests_total", help, &[labels[0], ("by", by)], count);
        }
        let help = "Batches of bounded reads that were refused with -STALE.";
        to.counter("quorate_stale_batches_refused_total", help, &labels, policy.refused);
    }
}
