//! The latency histograms of a leader. A histogram takes 27 KiB, so a group has its own only while it leads and is busy.

use hdrhistogram::Histogram;
use quorate_runtime::meter::{LATENCY_NANOS_MAX, latencies};
use std::time::Duration;

/// The sum of several groups' histograms, in nanoseconds.
#[derive(Clone)]
pub(super) struct Timings {
    /// From the proposal of an entry to its commit.
    pub quorum: Histogram<u64>,
    /// From an append to a follower's acknowledgement.
    pub replicate: Histogram<u64>,
}

impl Default for Timings {
    fn default() -> Timings {
        Timings { quorum: latencies(), replicate: latencies() }
    }
}

impl Timings {
    pub fn add(&mut self, quorum: &Histogram<u64>, replicate: &Histogram<u64>) {
        for (sum, part) in [(&mut self.quorum, quorum), (&mut self.replicate, replicate)] {
            if !part.is_empty() {
                sum.add(part).expect("both have the same bounds");
            }
        }
    }
}

/// An empty histogram of a few bytes, which `record` replaces.
pub(super) fn unallocated() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 2, 0).expect("the bounds are valid")
}

#[inline]
pub(super) fn record(histogram: &mut Histogram<u64>, took: Duration) {
    if histogram.high() < LATENCY_NANOS_MAX {
        *histogram = latencies();
    }
    histogram.saturating_record(took.as_nanos() as u64);
}
