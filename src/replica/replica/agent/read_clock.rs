//! The replica agent's part in read modes: it supplies the clock, decides whether leases may be used, and refreshes read indexes.

use super::ReplicaAgent;
use crate::replica::clock_guard::{ClockBounds, ClockGuard, Reading};
use quorate_consensus::ProtocolExt;
use quorate_core::base::{Instant, NodeSet, Stamp};
use quorate_runtime::io::Driver;
use quorate_runtime::meter::Report;

/// Reads the clock anew, because the turn's time may be older than a read and miss a pause of the process. Also returns since when it
/// can be trusted.
pub(super) fn read(guard: &mut Option<ClockGuard>, driver: &dyn Driver) -> (Instant, Instant) {
    let wall_offset_ms = driver.clock().0.wrapping_sub(driver.now().millis()) as i64;
    let reading = Reading { suspended: driver.suspended(), wall_offset_ms };
    let now = driver.fresh();
    (now, guard.as_mut().map_or(Instant::ZERO, |guard| guard.trusted_since(now, reading)))
}

impl<E: ProtocolExt + Send> ReplicaAgent<E> {
    /// Without this, lease reads are linearizable ones and staleness bounds allow for no drift.
    pub fn with_clock_bounds(mut self, bounds: ClockBounds) -> ReplicaAgent<E> {
        self.clock_guard = Some(ClockGuard::new(bounds));
        self
    }

    /// Before the first step. The replicas keep promises even where leases are switched off, because other nodes may use them.
    pub(super) fn start_read_modes(&mut self, driver: &dyn Driver) {
        read(&mut self.clock_guard, driver);
        if let Some(guard) = &self.clock_guard {
            self.shard.allow_leases(driver.now(), guard.bounds.drift_percent);
            self.shard.read_policy.may_lease = false;
        }
    }

    /// Once in each period of the monitor.
    pub(super) fn review_read_modes(&mut self, now: Instant, wall: Stamp, members: NodeSet) {
        let Some(guard) = &mut self.clock_guard else { return };
        let linked =
            self.observed.peers.iter().filter(|(id, peer)| members.contains(*id) && peer.level.get() != 0);
        let clocks = linked.filter_map(|(id, peer)| Some((*id, peer.clock(now)?)));
        self.shard.read_policy.may_lease = guard.compare(now, wall, clocks);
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
