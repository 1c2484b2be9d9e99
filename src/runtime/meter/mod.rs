//! Counters and HDR histograms. Agents count in plain fields of their own; about once a second each is asked to report.
//!
//! Nothing here is on the hot path: no shared counter, no lock, no allocation while commands flow.

pub(crate) mod export;
pub mod stages;
pub mod turn;

pub use export::{Buckets, Figures, MetricsBoard};
pub use stages::Stage;
pub use turn::Turns;

use hdrhistogram::Histogram;

/// Longest latency that is told apart, in nanoseconds; longer ones count as this.
pub const LATENCY_NANOS_MAX: u64 = 120_000_000_000;

/// An empty histogram of nanoseconds: 1 us to two minutes at two significant digits, 27 KiB. Record with `saturating_record`.
pub fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, LATENCY_NANOS_MAX, 2).expect("the bounds are constants that fit")
}

/// Where an agent's figures go. Names follow Prometheus: `quorate_` prefix, base units, `_total` for counters.
pub trait Report {
    /// A number that only rises.
    fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: u64,
    );
    /// Declares one counter series for each of `values` of the label `label`. A series that is not also reported is exported as 0.
    fn declare_counters(
        &mut self,
        _name: &'static str,
        _help: &'static str,
        _labels: &[(&'static str, &str)],
        _label: &'static str,
        _values: &'static [&'static str],
    ) {
    }
    /// A number that rises and falls.
    fn gauge(&mut self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: f64);
    /// One thread's part of a gauge that is the sum over several.
    fn share(&mut self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: f64) {
        self.gauge(name, help, labels, value);
    }
    /// A distribution of nanoseconds, exported in seconds. Cumulative since the start.
    fn latency(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        nanos: &Histogram<u64>,
    );
}

/// Something that has figures.
pub trait Metered {
    /// Tells them all.
    fn report(&self, to: &mut dyn Report);
}
