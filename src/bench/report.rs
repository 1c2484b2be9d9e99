//! The result of a bench, printed as a table or as JSON. The JSON field names are stable.
//!
//! The `limit` fields describe the *hardware baseline*: processes that do only the disk writes and messages
//! that any replicated write needs. A *uniform twin* is a comparison run with uniformly drawn keys and no
//! bursts.

use super::machine::Host;
use super::record::{Operation, Recorder, Tick};
use crate::host_stalls::HostStalls;
use crate::units::{duration, grouped, percent_change};
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

pub use super::nodes::StageReport;
pub use super::outcomes::Outcomes;
pub use super::schedule::FaultReport;

/// The result of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The nodes' protocol, or `resp` for servers other than Quorate.
    pub protocol: String,
    /// The number of nodes.
    pub nodes: usize,
    /// The groups and shards of the local cluster; none for other servers.
    #[serde(flatten)]
    pub topology: Option<TopologyReport>,
    /// What an acknowledgement means: `quorum-sync`, `none`, or `unknown` for servers other than Quorate.
    pub durability: String,
    /// A short description of the mix, the keys and the pace.
    pub workload: String,
    /// The simulated network conditions of every link between nodes, if the links go through a proxy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub links: Option<String>,
    /// The fault that lasted for the whole run, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// A digest of the workload's file, without its comments and layout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload_digest: Option<String>,
    /// The size of a value, in bytes.
    pub value_bytes: usize,
    /// Whether values differ in size, so that `value_bytes` is their mean.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub value_sizes_vary: bool,
    /// The number of client connections.
    pub connections: usize,
    /// The commands in flight per connection.
    pub in_flight: usize,
    /// The offered commands per second; none in a closed loop.
    pub offered_per_s: Option<u64>,
    /// The successful commands per second.
    pub achieved_per_s: f64,
    /// Commands that were answered with an error.
    pub errors: u64,
    /// Commands whose outcome is unknown.
    pub indeterminate: u64,
    /// Commands that got no reply. They are in the latencies, and also in `errors` (never sent) or `indeterminate` (sent).
    pub unanswered: u64,
    /// Reads that found a value.
    pub read_hits: u64,
    /// Reads that found none.
    pub read_misses: u64,
    /// The fraction of reads that found a value; none without reads.
    pub hit_rate: Option<f64>,
    /// What was written before the run; none without a preload.
    pub preload: Option<Preloaded>,
    /// Latencies; in an open loop from when a command was due.
    pub latency_us: Latency,
    /// The same for each kind of operation.
    pub operations: BTreeMap<String, OperationReport>,
    /// Where the nodes spent the time; empty if their histograms were not read.
    pub stages: Vec<StageReport>,
    /// The scheduled faults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<FaultReport>,
    /// The results of the uniform twin. Only `--workload context` has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uniform_twin: Option<Twin>,
    /// The verdict of `--slo`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slo: Option<SloReport>,
    /// What `bench merge` made this report from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merged: Option<Merged>,
    /// The hardware baseline's latencies under the same load, as `Recorder::curve` returns them.
    #[serde(skip)]
    pub limit_curve: Vec<(f64, u64)>,
    /// The hardware baseline's throughput under the same load; none if it was not measured.
    pub limit_per_s: Option<f64>,
    /// `achieved_per_s` as a fraction of `limit_per_s`.
    pub share_of_limit: Option<f64>,
    /// The hardware baseline's latencies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_latency_us: Option<Latency>,
    /// The hardware baseline's CPU time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_cpu_us_per_op: Option<CpuPerOperation>,
    /// The hardware baseline's latencies at the rate of an open loop. They are a lower bound for any store on
    /// this host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_latency_at_rate_us: Option<Latency>,
    /// CPU time per command, in microseconds.
    pub cpu_us_per_op: CpuPerOperation,
    /// The nodes' mean resident memory at the end of the load; none if it could not be measured.
    pub memory_bytes_per_node: Option<u64>,
    /// The resident memory of the largest node.
    pub memory_bytes_of_largest: Option<u64>,
    /// The round-trip time between two cores.
    pub core_round_trip_ns: RoundTrip,
    /// The stalls of the nodes' disk during the load, including the warm-up; none if they cannot be observed.
    pub disk_standstills: Option<HostStalls>,
    /// The same for the cores, which a hypervisor may take away.
    pub core_standstills: Option<HostStalls>,
    /// The result of the linearizability check; none if it was not requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<Verified>,
    /// The performance under a Byzantine attack; none without `--attack`.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub endured: Option<AttackReport>,
    /// From the kill of the leader to the first answer to a command sent after it. With several busy groups, until all of them serve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery_ms: Option<f64>,
    /// The texts of errors, and how often each came.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub error_texts: Vec<(String, u64)>,
    /// The timeline, in tenths of a second.
    pub timeline: Vec<Moment>,
    /// The machine that ran the benchmark.
    pub host: Host,
    /// The command line that started the run.
    pub command: String,
}

/// The operations of one kind.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq)]
pub struct OperationReport {
    /// How many of them are in the latencies.
    pub count: u64,
    /// Their latencies.
    pub latency_us: Latency,
    /// How they have ended.
    #[serde(flatten)]
    pub outcomes: Outcomes,
}

/// The run of a uniform twin.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq)]
pub struct Twin {
    /// The successful commands per second.
    pub achieved_per_s: f64,
    /// Commands that failed or have an unknown outcome.
    pub failed: u64,
    /// Its latencies.
    pub latency_us: Latency,
    /// The same for each kind of operation.
    pub operations: BTreeMap<String, OperationReport>,
    /// By how many percent the workload's figures are above the twin's.
    pub difference_percent: Difference,
    /// Its latencies as `Recorder::curve` returns them.
    #[serde(skip)]
    pub curve: Vec<(f64, u64)>,
}

/// The difference between two runs, in percent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq)]
pub struct Difference {
    /// In commands per second.
    pub throughput: f64,
    /// In the median latency.
    pub p50: f64,
    /// In the 99th percentile.
    pub p99: f64,
}

/// Whether a run met its objective.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq)]
pub struct SloReport {
    /// The objective, such as `p999=100ms`.
    pub objective: String,
    /// Why the run missed it; none if it was met.
    pub missed: Option<String>,
}

/// The runs behind a merged report.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq)]
pub struct Merged {
    /// Their number.
    pub runs: usize,
    /// The share of the time from the first start to the last end in which all of them ran.
    pub overlap: f64,
}

impl OperationReport {
    pub(super) fn all(recorder: &Recorder) -> BTreeMap<String, OperationReport> {
        let report = |Operation { nanos, outcomes }: &Operation| OperationReport {
            count: nanos.as_ref().map_or(0, Histogram::len),
            latency_us: nanos.as_ref().map(Latency::of).unwrap_or_default(),
            outcomes: *outcomes,
        };
        recorder.operations().map(|(name, operation)| (name.clone(), report(operation))).collect()
    }
}

impl Twin {
    pub(super) fn of(twin: &Report, curve: Vec<(f64, u64)>, workload: &Report) -> Twin {
        let change = |figure: fn(&Report) -> f64| percent_change(figure(workload), figure(twin));
        Twin {
            achieved_per_s: twin.achieved_per_s,
            failed: twin.errors + twin.indeterminate,
            latency_us: twin.latency_us,
            operations: twin.operations.clone(),
            difference_percent: Difference {
                throughput: change(|report| report.achieved_per_s),
                p50: change(|report| report.latency_us.p50),
                p99: change(|report| report.latency_us.p99),
            },
            curve,
        }
    }
}

impl Merged {
    fn to_text(self) -> String {
        let warning =
            if self.overlap < 0.9 { "; the sum of their rates overstates the throughput" } else { "" };
        format!("{} runs, which overlapped for {:.0} % of the time{warning}", self.runs, self.overlap * 100.0)
    }
}

/// The groups and shards of a local cluster.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq)]
pub struct TopologyReport {
    /// The classes of keys under load.
    pub groups: u32,
    /// The partitions of each.
    pub partitions: u32,
    /// Their product: the consensus groups under load.
    pub busy_groups: u32,
    /// The consensus groups without load.
    pub idle_groups: u32,
    /// The shards of each node.
    pub shards: u8,
    /// Whether every connection went to the leader of the keys that it used.
    pub direct_to_leaders: bool,
    /// The nodes before the load; none without `--idle-groups`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_rest: Option<AtRest>,
    /// From the kill of a node until every idle group had committed a write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_recovery_ms: Option<f64>,
}

/// What nodes use while all groups are idle.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq)]
pub struct AtRest {
    /// How long they were measured.
    pub seconds: f64,
    /// CPU time per second, the mean of the nodes: 0.02 is 2 % of a core.
    pub cores_per_node: f64,
    /// The same for the busiest node.
    pub cores_of_busiest: f64,
    /// Resident memory, the mean of the nodes.
    pub memory_bytes_per_node: u64,
    /// The same for the largest node.
    pub memory_bytes_of_largest: u64,
}

impl TopologyReport {
    /// `None` for one group on one shard.
    pub(super) fn summary(&self) -> Option<String> {
        let [busy, idle] = [self.busy_groups, self.idle_groups].map(|count| grouped(count.into()));
        let route = if self.direct_to_leaders { "to the leaders" } else { "through any node" };
        let text = format!(
            "{busy} busy, {idle} idle, {} per node; load goes {route}",
            match self.shards {
                1 => "1 shard".to_owned(),
                shards => format!("{shards} shards"),
            }
        );
        ((self.busy_groups, self.idle_groups, self.shards) != (1, 0, 1)).then_some(text)
    }
}

impl AtRest {
    fn to_text(self) -> String {
        let (percent, megabytes) = (self.cores_per_node * 100.0, self.memory_bytes_per_node as f64 / 1e6);
        format!("{percent:.2} % of a core and {megabytes:.1} MB per node, before the load")
    }
}

/// The result of writing every key before a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize, PartialEq)]
pub struct Preloaded {
    /// Keys that were written.
    pub written: u64,
    /// Keys that already had a value, which they keep.
    pub existing: u64,
    /// Why the remaining keys were not written.
    pub error: Option<String>,
}

impl Preloaded {
    fn to_text(&self) -> String {
        let [written, existing] = [self.written, self.existing].map(|count| grouped(count as f64));
        let stopped = self.error.as_ref().map_or(String::new(), |error| format!("; stopped early: {error}"));
        format!("{written} keys written, {existing} already existed{stopped}")
    }
}

/// The result of checking the recorded history.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq)]
pub struct Verified {
    /// The verdict, as text.
    pub verdict: String,
    /// None while undecided.
    pub linearizable: Option<bool>,
    /// The operations before, during and after the measured time, plus one final read per key.
    pub operations: u64,
    /// The number of those with an unknown outcome.
    pub unknown: u64,
    /// Keys that were used.
    pub keys: u64,
    /// Duration of the check.
    pub seconds: f64,
    /// Where the history is, if it was kept.
    pub history: Option<PathBuf>,
}

impl Verified {
    fn to_text(&self) -> String {
        let Verified { verdict, operations, unknown, keys, seconds, .. } = self;
        let [operations, unknown, keys] = [operations, unknown, keys].map(|count| grouped(*count as f64));
        format!(
            "{verdict}: {operations} operations on {keys} keys, {unknown} with unknown outcome, checked in {seconds:.1} s"
        )
    }
}

/// A tenth of a second of a run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq)]
pub struct Moment {
    /// Milliseconds since the measured time began.
    pub at_ms: u64,
    /// Commands that were answered without an error.
    pub ok: u64,
    /// Commands that got an error or no reply.
    pub bad: u64,
    /// The median latency, in microseconds.
    pub p50_us: f64,
    /// The 99th percentile, in microseconds.
    pub p99_us: f64,
    /// The maximum, in microseconds.
    pub max_us: f64,
}

impl Moment {
    /// Converts a point of the recorder's timeline.
    pub(crate) fn of(tick: &Tick) -> Moment {
        let us = |nanos: u64| nanos as f64 / 1e3;
        let (p50_us, p99_us, max_us) = (us(tick.p50), us(tick.p99), us(tick.max));
        Moment { at_ms: tick.at.as_millis() as u64, ok: tick.ok, bad: tick.bad, p50_us, p99_us, max_us }
    }
}

/// Quantiles in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq)]
pub struct Latency {
    /// The median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The highest latency.
    pub max: f64,
}

/// CPU time per command, in microseconds.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq)]
pub struct CpuPerOperation {
    /// The sum over all nodes; none if it could not be measured.
    pub nodes: Option<f64>,
    /// The load generator.
    pub load: f64,
}

/// The round-trip time between two cores before and after the load; none with a single core.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, PartialEq)]
pub struct RoundTrip {
    /// The round trip before the load, in nanoseconds.
    pub before: Option<f64>,
    /// The round trip after the load, in nanoseconds.
    pub after: Option<f64>,
}

impl Latency {
    /// Computes the quantiles of a histogram of nanoseconds.
    pub(crate) fn of(nanos: &Histogram<u64>) -> Latency {
        if nanos.is_empty() {
            return Latency::default();
        }
        let quantile = |q| nanos.value_at_quantile(q) as f64 / 1000.0;
        Latency {
            p50: quantile(0.5),
            p90: quantile(0.9),
            p99: quantile(0.99),
            p999: quantile(0.999),
            max: nanos.max() as f64 / 1000.0,
        }
    }
}

impl Report {
    /// Returns the form used for `report.json` and `-o json`.
    pub(crate) fn to_json(&self) -> serde_json::Value {
        serde_json::to_value(self).expect("names are strings and numbers are finite")
    }

    /// Returns the report as a text table.
    pub(crate) fn to_text(&self) -> String {
        table(&self.rows(true))
    }

    /// The rows that describe the cluster and the load.
    pub(super) fn setup_rows(&self) -> Vec<(&'static str, String)> {
        let mean = if self.value_sizes_vary { " on average" } else { "" };
        let mut rows = vec![
            ("protocol", format!("{}, {} nodes, durability {}", self.protocol, self.nodes, self.durability)),
            ("workload", format!("{}, {} B values{mean}", self.workload, self.value_bytes)),
            ("load", format!("{} connections x {} in flight", self.connections, self.in_flight)),
        ];
        if let Some(summary) = self.topology.and_then(|topology| topology.summary()) {
            rows.insert(1, ("groups", summary));
        }
        if let Some(links) = &self.links {
            rows.push(("links", links.clone()));
        }
        rows.extend(self.fault.clone().map(|fault| ("fault", fault)));
        if let Some(preload) = &self.preload {
            rows.push(("preload", preload.to_text()));
        }
        rows.extend(self.merged.map(|merged| ("merged", merged.to_text())));
        rows
    }

    /// Returns the report as pairs of a label and a text. Without `has_details` it omits the rows for which
    /// the HTML page has separate tables.
    pub(super) fn rows(&self, has_details: bool) -> Vec<(&'static str, String)> {
        let mut rows = self.setup_rows();
        let offered =
            self.offered_per_s.map_or(String::new(), |rate| format!(" of {} offered", grouped(rate as f64)));
        rows.push(("throughput", format!("{}/s{offered}", grouped(self.achieved_per_s))));
        if has_details {
            rows.push(("latency", self.latency_us.to_text()));
            rows.extend(operation_rows(&self.operations));
        }
        if let Some(SloReport { objective, missed }) = &self.slo {
            let verdict = missed.as_ref().map_or("met".to_string(), |why| format!("missed: {why}"));
            rows.push(("objective", format!("{objective} {verdict}")));
        }
        if 0 < self.unanswered {
            let count = grouped(self.unanswered as f64);
            rows.push(("unanswered", format!("{count} commands; latency counts the time they had waited")));
        }
        if let Some(hit_rate) = self.hit_rate_text() {
            rows.push(("hit rate", hit_rate));
        }
        self.twin_rows(has_details, &mut rows);
        self.cost_rows(has_details, &mut rows);
        if has_details {
            rows.extend(self.stage_row());
            rows.extend(self.faults.iter().map(|fault| ("fault", fault.to_text())));
        }
        self.fault_rows(&mut rows);
        rows.push(("machine", self.machine()));
        rows
    }

    pub(super) fn stage_row(&self) -> Option<(&'static str, String)> {
        let mean = |stage: &StageReport| format!("{} {}", stage.stage, duration(stage.mean_us));
        let means: Vec<String> = self.stages.iter().map(mean).collect();
        (!means.is_empty()).then(|| ("stage means", means.join(", ")))
    }

    fn twin_rows(&self, has_details: bool, rows: &mut Vec<(&str, String)>) {
        let Some(twin) = &self.uniform_twin else { return };
        let failed =
            if twin.failed == 0 { String::new() } else { format!("; {} commands failed", twin.failed) };
        let rate = grouped(twin.achieved_per_s);
        rows.push(("uniform twin", format!("{rate}/s with uniform keys and even arrivals{failed}")));
        if has_details {
            rows.push(("  latency", twin.latency_us.to_text()));
            rows.extend(operation_rows(&twin.operations));
        }
        let Difference { throughput, p50, p99 } = twin.difference_percent;
        // In an open loop both runs are offered the same rate.
        let rates = self.offered_per_s.map_or(format!("throughput {throughput:+.1} %, "), |_| String::new());
        rows.push(("difference", format!("{rates}p50 {p50:+.1} %, p99 {p99:+.1} % against the twin")));
    }

    pub(super) fn hit_rate_text(&self) -> Option<String> {
        // Rounded down, so that 100.0 % means that no read missed.
        let percent = (self.hit_rate? * 1000.0).floor() / 10.0;
        let [hits, misses] = [self.read_hits, self.read_misses].map(|count| grouped(count as f64));
        let hint = match self.preload {
            None if 0 < self.read_misses => "; the keys were not preloaded, see --preload",
            _ => "",
        };
        Some(format!("{percent:.1} % ({hits} hits, {misses} misses){hint}"))
    }

    fn cost_rows(&self, has_details: bool, rows: &mut Vec<(&str, String)>) {
        if let (Some(limit), Some(share)) = (self.limit_per_s, self.share_of_limit) {
            rows.push((
                "baseline",
                format!("{}/s; the cluster reached {:.1} % of it", grouped(limit), share * 100.0),
            ));
        }
        if let Some(latency) = self.limit_latency_us.filter(|_| has_details) {
            rows.push(("  latency", latency.to_text()));
        }
        if let Some(cpu) = &self.limit_cpu_us_per_op {
            rows.push(("  CPU", cpu.to_text()));
        }
        if let Some(latency) = self.limit_latency_at_rate_us.filter(|_| has_details) {
            rows.push(("  at this rate", latency.to_text()));
        }
        rows.push(("CPU/command", self.cpu_us_per_op.to_text()));
        if let Some((mean, largest)) = self.memory_bytes_per_node.zip(self.memory_bytes_of_largest) {
            let [mean, largest] = [mean, largest].map(|bytes| bytes as f64 / 1e6);
            rows.push(("memory/node", format!("{mean:.1} MB mean, {largest:.1} MB largest")));
        }
        if let Some(at_rest) = self.topology.and_then(|topology| topology.at_rest) {
            rows.push(("at rest", at_rest.to_text()));
        }
    }

    fn fault_rows(&self, rows: &mut Vec<(&'static str, String)>) {
        if let Some(recovery) = self.recovery_ms {
            let scope =
                if self.topology.is_some_and(|t| 1 < t.busy_groups) { " in every busy group" } else { "" };
            rows.push((
                "recovery",
                format!("{recovery:.0} ms from killing the leader to the next successful write{scope}"),
            ));
        }
        if let Some(recovery) = self.topology.and_then(|topology| topology.idle_recovery_ms) {
            rows.push(("  idle groups", format!("{recovery:.0} ms until each had committed a write")));
        }
        if let Some(endured) = &self.endured {
            let AttackReport { attack, liars, share, calm_per_s, .. } = endured;
            let calm = grouped(*calm_per_s);
            rows.push((
                "attack",
                format!("{attack} by {liars} of the nodes: {:.0} % of the normal {calm}/s", share * 100.0),
            ));
        }
        if let Some(verified) = &self.verified {
            rows.push(("history", verified.to_text()));
        }
        rows.push(("errors", format!("{}, {} with unknown outcome", self.errors, self.indeterminate)));
        for (text, count) in &self.error_texts {
            rows.push(("", format!("{count} x {text}")));
        }
        rows.extend(self.stall_rows());
    }

    /// The rows about stalls of the host, if there were any.
    pub(super) fn stall_rows(&self) -> impl Iterator<Item = (&'static str, String)> {
        let all = [("disk", self.disk_standstills), ("CPU steal", self.core_standstills)];
        all.into_iter().filter_map(|(name, stalls)| Some((name, stalls?.to_text()?)))
    }

    pub(super) fn machine(&self) -> String {
        let host = &self.host;
        let trip = |nanos: Option<f64>| nanos.map_or("-".to_string(), |nanos| format!("{nanos:.0}"));
        let trips =
            format!("{} / {}", trip(self.core_round_trip_ns.before), trip(self.core_round_trip_ns.after));
        let memory = host.memory_bytes as f64 / f64::from(1u32 << 30);
        let disk = host
            .filesystem
            .as_ref()
            .map_or(String::new(), |found| format!(", {} on {}", found.kind, found.source));
        let sync = host.sync_write_us.map_or(String::new(), |us| format!(" (4 KiB synced in {us:.0} us)"));
        format!(
            "{} x {}, {memory:.0} GiB, Linux {}{disk}{sync}; core-to-core round trip {trips} ns",
            host.cores, host.cpu, host.kernel
        )
    }
}

/// Formats pairs of a label and a text as two aligned columns.
pub(super) fn table(rows: &[(&str, String)]) -> String {
    rows.iter().map(|(name, text)| format!("{name:<14} {text}\n")).collect()
}

/// A row for each kind of operation, if there are several.
pub(super) fn operation_rows(operations: &BTreeMap<String, OperationReport>) -> Vec<(&'static str, String)> {
    // Merged runs of release 0.3.0 have no outcomes.
    let count = |operation: &OperationReport| operation.outcomes.total().max(operation.count) as f64;
    let all: f64 = operations.values().map(count).sum();
    let width = operations.keys().map(String::len).max().unwrap_or(0);
    let row = |(name, operation): (&String, &OperationReport)| {
        let (outcomes, latency) = (operation.outcomes, operation.latency_us.to_text());
        let text = match outcomes.failed() {
            0 => latency,
            _ if outcomes.succeeded == 0 => outcomes.failures_text(),
            _ => format!("{latency}; {}", outcomes.failures_text()),
        };
        ("", format!("{name:<width$} {:>5.1} %  {text}", count(operation) * 100.0 / all))
    };
    operations.iter().filter(|_| 1 < operations.len()).map(row).collect()
}

impl CpuPerOperation {
    pub(super) fn to_text(self) -> String {
        let nodes = self.nodes.map_or("not measured".to_string(), |us| format!("{us:.2} us"));
        let share = self.nodes.filter(|us| 0.0 < *us).map(|us| self.load / us * 100.0);
        let share = share.map_or(String::new(), |share| format!(" ({share:.1} % of the nodes')"));
        format!("{nodes} over all nodes, {:.2} us in the load generator{share}", self.load)
    }
}

impl Latency {
    /// Formats the five figures, from p50 to the maximum. Each is `-` if no command has succeeded.
    pub(crate) fn cells(self) -> [String; 5] {
        let Latency { p50, p90, p99, p999, max } = self;
        [p50, p90, p99, p999, max].map(|us| if max == 0.0 { "-".into() } else { duration(us) })
    }

    pub(super) fn to_text(self) -> String {
        if self.max == 0.0 {
            return "none: no command succeeded".into();
        }
        let [p50, p90, p99, p999, max] = self.cells();
        format!("p50 {p50}  p90 {p90}  p99 {p99}  p99.9 {p999}  max {max}")
    }
}

/// Returns a tick's successful commands per second.
pub(crate) fn per_second(tick: &Tick) -> f64 {
    tick.ok as f64 / super::record::TICK.as_secs_f64()
}

#[cfg(test)]
pub(super) fn sample() -> Report {
    Report {
        protocol: "raft".into(),
        nodes: 5,
        topology: None,
        durability: "quorum-sync".into(),
        workload: "write".into(),
        links: None,
        fault: None,
        value_bytes: 256,
        connections: 64,
        in_flight: 16,
        offered_per_s: None,
        achieved_per_s: 1_234_567.8,
        errors: 1,
        indeterminate: 2,
        unanswered: 2,
        read_hits: 3,
        read_misses: 1,
        hit_rate: Some(0.75),
        preload: None,
        latency_us: Latency { p50: 1.0, p90: 2.0, p99: 3_000.0, p999: 4_000_000.0, max: 5_000_000.0 },
        limit_per_s: Some(3e6),
        share_of_limit: Some(0.4115),
        limit_latency_us: None,
        limit_cpu_us_per_op: None,
        limit_latency_at_rate_us: None,
        cpu_us_per_op: CpuPerOperation { nodes: Some(4.2), load: 0.25 },
        memory_bytes_per_node: Some(50_000_000),
        memory_bytes_of_largest: Some(60_000_000),
        core_round_trip_ns: RoundTrip { before: Some(90.0), after: None },
        disk_standstills: None,
        core_standstills: None,
        verified: None,
        endured: None,
        recovery_ms: None,
        error_texts: vec![("ERR no & <why>".into(), 1)],
        timeline: vec![Moment { at_ms: 0, ok: 100_000, bad: 0, p50_us: 1.0, p99_us: 3.0, max_us: 5.0 }],
        host: Host {
            kernel: "6.1".into(),
            cpu: "a cpu".into(),
            cores: 2,
            memory_bytes: 8 << 30,
            filesystem: None,
            sync_write_us: None,
        },
        command: "quorate bench".into(),
        ..Report::default()
    }
}

/// The performance of a group under attack.
#[derive(Clone, Debug, Serialize, PartialEq)]
pub struct AttackReport {
    /// The attack's name.
    pub attack: String,
    /// The number of Byzantine nodes that ran it.
    pub liars: usize,
    /// The number of faulty actions. It is 0 if the attack found no opportunity.
    pub lies: u64,
    /// The writes per second before the attack.
    pub calm_per_s: f64,
    /// The writes per second in the second half of the attack.
    pub attacked_per_s: f64,
    /// `attacked_per_s` as a fraction of `calm_per_s`.
    pub share: f64,
    /// The longest time without a successful command after the attack began, with a resolution of 100 ms.
    pub pause_ms: f64,
    /// The time from the start of the attack until a second during it reached 90 % of the normal rate; none
    /// if none did.
    pub back_amid_ms: Option<f64>,
    /// The same from the end of the attack; none if no later second did.
    pub back_ms: Option<f64>,
    /// The result of the linearizability check, if it was requested and this is one of several attacks. The
    /// report of a single attack has its own field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<Verified>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_in_json_are_stable() {
        let json = sample().to_json();
        let names = "protocol nodes durability workload value_bytes connections in_flight offered_per_s achieved_per_s errors \
            indeterminate latency_us limit_per_s share_of_limit cpu_us_per_op memory_bytes_per_node memory_bytes_of_largest \
            core_round_trip_ns disk_standstills core_standstills host command timeline unanswered read_hits read_misses hit_rate preload";
        for name in names.split_whitespace() {
            assert!(json.get(name).is_some(), "{name}");
        }
        let keys =
            |name: &str| json[name].as_object().unwrap().keys().map(String::as_str).collect::<Vec<_>>();
        assert_eq!(keys("latency_us"), ["max", "p50", "p90", "p99", "p999"]);
        assert_eq!(keys("cpu_us_per_op"), ["load", "nodes"]);
        assert_eq!(keys("core_round_trip_ns"), ["after", "before"]);
    }

    #[test]
    fn a_run_without_a_success_has_no_percentiles() {
        assert_eq!(Latency::default().cells(), ["-"; 5]);
    }

    #[test]
    fn the_table_reads_well() {
        let text = sample().to_text();
        assert!(text.contains("throughput     1,234,568/s\n"), "{text}");
        assert!(text.contains("p50 1 us  p90 2 us  p99 3.00 ms  p99.9 4.00 s  max 5.00 s"), "{text}");
        assert!(text.contains("reached 41.1 % of it") || text.contains("reached 41.2 % of it"), "{text}");
        assert!(
            text.contains("unanswered     2 commands")
                && text.contains("hit rate       75.0 % (3 hits, 1 misses)"),
            "{text}"
        );
        assert!(text.contains("0.25 us in the load generator (6.0 % of the nodes')"), "{text}");
        assert_eq!([grouped(0.0), grouped(999.0), grouped(1000.0)], ["0", "999", "1,000"]);
    }

    #[test]
    fn a_verdict_is_in_both_forms() {
        let verified = Verified {
            verdict: "not linearizable".into(),
            linearizable: Some(false),
            operations: 12_345,
            unknown: 6,
            keys: 78,
            seconds: 0.5,
            history: None,
        };
        let report = Report { verified: Some(verified), ..sample() };
        let line = "history        not linearizable: 12,345 operations on 78 keys, 6 with unknown outcome, checked in 0.5 s\n";
        assert!(report.to_text().contains(line), "{}", report.to_text());
        assert_eq!(report.to_json()["verified"]["linearizable"], serde_json::json!(false));
        assert!(sample().to_json().get("verified").is_none());
    }

    #[test]
    fn quantiles_of_nothing_are_zero() {
        assert_eq!(Latency::of(&Histogram::<u64>::new(3).unwrap()), Latency::default());
    }
}
