//! Metrics: counters and HDR histograms. Each agent (pipeline stage) counts in its own plain fields, and is
//! asked to report them about once a second.
//!
//! Nothing here is on the hot path, so processing a command touches no shared counter or lock and allocates
//! nothing for metrics.

pub(crate) mod export;
pub mod stages;
pub mod turn;

pub use export::{Buckets, Figures, MetricsBoard};
pub use stages::Stage;
pub use turn::Turns;

use hdrhistogram::Histogram;

/// The longest latency that a histogram distinguishes, in nanoseconds. Longer ones are recorded as this
/// value.
pub const LATENCY_NANOS_MAX: u64 = 120_000_000_000;

/// An empty histogram of nanoseconds: 1 us to two minutes at two significant digits, 27 KiB. Record with `saturating_record`.
pub fn latencies() -> Histogram<u64> {
    Histogram::new_with_bounds(1_000, LATENCY_NANOS_MAX, 2).expect("the bounds are constants that fit")
}

/// Receives an agent's metrics. Names follow Prometheus: `quorate_` prefix, base units, `_total` for
/// counters.
pub trait Report {
    /// Reports a value that only increases.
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
    /// Reports a value that can rise and fall.
    fn gauge(&mut self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: f64);
    /// Reports one thread's part of a gauge that is summed over several threads.
    fn share(&mut self, name: &'static str, help: &'static str, labels: &[(&'static str, &str)], value: f64) {
        self.gauge(name, help, labels, value);
    }
    /// Reports a distribution of nanoseconds, which is exported in seconds. It is cumulative since the node
    /// started.
    fn latency(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        nanos: &Histogram<u64>,
    );
}

/// A component that has metrics.
pub trait Metered {
    /// Reports all its metrics to `to`.
    fn report(&self, to: &mut dyn Report);
}
