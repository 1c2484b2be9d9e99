//! [`ClockGuard`]: watches for signs that the clocks break the drift bound on which lease reads and bounded reads rely.
//!
//! No check can prove the bound. These catch a suspend at once, and a bad clock within seconds.

use quorate_core::base::{Instant, NodeId, Stamp};
use quorate_runtime::config::Resolved;
use std::time::Duration;

/// A smaller increase in the time spent suspended is treated as measurement error.
const SUSPEND_MIN: Duration = Duration::from_millis(1);
/// A leap of the wall clock by this much may follow a pause of the virtual machine that the monotonic clock missed.
const LEAP_MS_MIN: i64 = 50;
/// The longest interval over which a peer's clock is compared with the local one.
const WINDOW: Duration = Duration::from_secs(10);
/// How much the delays of two reports may differ.
const JITTER_MS: u64 = 250;
/// Leases stay off for this long after the last sign of a bad clock.
const OFF_FOR: Duration = Duration::from_secs(10);

/// The limits that the operator has stated.
#[derive(Clone, Copy, Debug)]
pub struct ClockBounds {
    /// `group.lease_reads`.
    pub has_leases: bool,
    /// `group.clock_drift_percent`.
    pub drift_percent: u8,
    /// `group.clock_skew_max`.
    pub skew_max: Duration,
}

impl From<&Resolved> for ClockBounds {
    fn from(Resolved { group, .. }: &Resolved) -> ClockBounds {
        let (has_leases, drift_percent) = (group.lease_reads, group.clock_drift_percent);
        ClockBounds { has_leases, drift_percent, skew_max: group.clock_skew_max }
    }
}

/// One reading of this node's clocks.
#[derive(Clone, Copy)]
pub(super) struct Reading {
    /// How long the machine has been suspended since it booted.
    pub suspended: Duration,
    /// The wall clock minus the monotonic clock.
    pub wall_offset_ms: i64,
}

pub(super) struct ClockGuard {
    pub bounds: ClockBounds,
    last: Option<Reading>,
    /// When the last suspend or leap of the wall clock was noticed.
    trusted_since: Instant,
    /// For each connected peer: when its comparison window began, and its clock at that time.
    windows: Vec<(NodeId, Instant, Stamp)>,
    /// Leases are not used before this time.
    off_until: Instant,
}

impl ClockGuard {
    pub fn new(bounds: ClockBounds) -> ClockGuard {
        let (trusted_since, off_until) = (Instant::ZERO, Instant::ZERO);
        ClockGuard { bounds, last: None, trusted_since, windows: Vec::new(), off_until }
    }

    /// The instant since which the monotonic clock is known not to have stopped. `now` must be read after
    /// `reading`.
    pub fn trusted_since(&mut self, now: Instant, reading: Reading) -> Instant {
        let last = self.last.unwrap_or(reading);
        let has_leapt = LEAP_MS_MIN <= reading.wall_offset_ms.wrapping_sub(last.wall_offset_ms);
        if has_leapt || last.suspended + SUSPEND_MIN <= reading.suspended {
            self.trusted_since = now;
        }
        // Keep the maximum, because an interruption between two clock reads makes the suspended time look too
        // short.
        self.last = Some(Reading { suspended: last.suspended.max(reading.suspended), ..reading });
        self.trusted_since
    }

    /// Compares the clocks of the connected members with the local clocks. Returns whether leases may be
    /// used.
    pub fn compare(
        &mut self,
        now: Instant,
        wall: Stamp,
        peers: impl Iterator<Item = (NodeId, Stamp)>,
    ) -> bool {
        let before = std::mem::take(&mut self.windows);
        for (peer, clock) in peers {
            let (_, start, first) =
                before.iter().find(|(id, ..)| *id == peer).copied().unwrap_or((peer, now, clock));
            let own_ms = now.since(start).as_millis() as u64;
            let drift_ms = clock.0.abs_diff(first.0.saturating_add(own_ms));
            let is_drifting = own_ms * u64::from(self.bounds.drift_percent) / 100 + JITTER_MS < drift_ms;
            if is_drifting || self.bounds.skew_max < Duration::from_millis(clock.0.abs_diff(wall.0)) {
                self.off_until = now.after(OFF_FOR);
            }
            let is_over = is_drifting || WINDOW <= now.since(start);
            self.windows.push(if is_over { (peer, now, clock) } else { (peer, start, first) });
        }
        self.bounds.has_leases && self.off_until <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard() -> ClockGuard {
        ClockGuard::new(ClockBounds {
            has_leases: true,
            drift_percent: 10,
            skew_max: Duration::from_secs(10),
        })
    }
    fn at(seconds: u64) -> Instant {
        Instant::ZERO.after(Duration::from_secs(seconds))
    }
    /// The seconds in which leases are off, given a peer with this clock.
    fn off(peer_ms: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut guard = guard();
        let is_off = |second: &u64| {
            let peers = [(NodeId(2), Stamp(peer_ms(*second)))];
            !guard.compare(at(*second), Stamp(second * 1000), peers.into_iter())
        };
        (0..40).filter(is_off).collect()
    }

    #[test]
    fn leases_are_off_while_a_peer_drifts_or_is_skewed_and_for_a_while_after() {
        assert_eq!(off(|second| second * 1090 + second % 2 * 200), [0; 0]);
        assert_eq!(off(|second| second * 1200), Vec::from_iter(3..40));
        assert_eq!(off(|second| second * 800), Vec::from_iter(3..40));
        assert_eq!(off(|second| second * 1000 + 10_001).len(), 40);
        assert_eq!(off(|second| second * 1000 + if second < 5 { 0 } else { 2000 }), Vec::from_iter(5..15));
    }

    #[test]
    fn a_suspend_or_a_leap_ends_the_trust_in_earlier_instants() {
        let mut guard = guard();
        let mut read = |second, suspended_ms, wall_offset_ms| {
            let suspended = Duration::from_millis(suspended_ms);
            guard.trusted_since(at(second), Reading { suspended, wall_offset_ms })
        };
        assert_eq!([read(1, 500, 7), read(2, 490, 8), read(3, 500, 7)], [Instant::ZERO; 3]);
        assert_eq!([read(4, 520, 27), read(5, 520, 27)], [at(4); 2]);
        assert_eq!([read(6, 520, 1000), read(7, 520, 0)], [at(6); 2]);
    }
}
