//! Collects the nodes' own measurements during a load, and uses them to explain its latencies. A *stage* is
//! one timed step of a batch's path through a node, such as the log append or the sync.

mod tail;
mod threads;
mod watch;

pub(crate) use tail::Finding;
pub(crate) use watch::{Watcher, describe};

use crate::machine::Host;
use crate::units::duration;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::interval_log::Tag;
use quorate_runtime::meter::{Buckets, Stage, latencies};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::ops::Range;
use std::time::Duration;

/// A generator that uses this share of a core cannot be trusted to keep its pace.
const BUSY_MAX: f64 = 0.85;

/// The time that batches of commands spent in one stage, over all nodes.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq)]
pub struct StageReport {
    /// The stage's name.
    pub stage: String,
    /// How often the stage was timed.
    pub count: u64,
    /// The mean, in microseconds.
    pub mean_us: f64,
    /// The upper bound of the bucket that holds the median; none if it lies above all buckets.
    pub p50_at_most_us: Option<u64>,
    /// The same for the 99th percentile.
    pub p99_at_most_us: Option<u64>,
}

/// The measurements of a run that are kept outside `Report`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Details {
    pub nodes: Vec<Node>,
    /// The throughput of the load, by which the threads' CPU time is divided.
    pub commands_per_s: f64,
    /// Each generator's host, and the share of a core that it has used.
    pub generators: Vec<(String, f64)>,
    /// The recall of a vector search, and the number of neighbours that it refers to.
    pub recall: Option<(f64, usize)>,
    /// Warnings for the report, such as why a node's measurements are missing.
    pub gaps: Vec<String>,
}

/// One node's measurements. Times are seconds since measuring began.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub id: u64,
    /// Its answer to `GET /host`.
    pub description: Value,
    /// The cores that it has used; `None` unless it has answered throughout.
    pub cores: Option<f64>,
    /// Its data-plane threads; empty unless it has answered throughout.
    pub threads: Vec<threads::Thread>,
    /// Its role in group 1 at the end.
    pub role: String,
    pub resident_bytes: u64,
    /// The latencies of each stage, in the order of `Stage::all`.
    pub stages: [Series; Stage::COUNT],
    /// The round-trip times that the node measured, each as a peer's id and microseconds.
    pub round_trips: Vec<(u64, f64)>,
    /// The node's elections, snapshots and stalls, each with its kind and period.
    pub events: Vec<(String, Range<f64>)>,
}

/// The latencies of one stage on one node, over time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    /// The tag of its lines in `stages.hlog`.
    tag: String,
    /// Each interval's histogram, as alternating nanoseconds and counts.
    intervals: Vec<(Range<f64>, Vec<u64>)>,
}

fn histogram_of<'a>(parts: impl IntoIterator<Item = &'a Vec<u64>>) -> Histogram<u64> {
    let mut sum = latencies();
    parts
        .into_iter()
        .flat_map(|part| part.as_chunks().0)
        .for_each(|[nanos, count]| sum.saturating_record_n(*nanos, *count));
    sum
}

/// Returns a quantile in microseconds.
pub(crate) fn quantile(nanos: &Histogram<u64>, share: f64) -> f64 {
    nanos.value_at_quantile(share) as f64 / 1e3
}

impl Series {
    pub fn total(&self) -> Histogram<u64> {
        histogram_of(self.intervals.iter().map(|it| &it.1))
    }

    pub fn over_time(&self) -> impl Iterator<Item = (&Range<f64>, Histogram<u64>)> {
        self.intervals.iter().map(|(time, pairs)| (time, histogram_of([pairs])))
    }
}

impl Node {
    pub fn timed_stages(&self) -> impl Iterator<Item = (&'static str, &Series)> {
        Stage::all().map(Stage::name).zip(&self.stages).filter(|it| !it.1.intervals.is_empty())
    }

    pub fn summary(&self) -> String {
        let host = serde_json::from_slice::<Host>(self.description["host"].to_string().as_bytes())
            .unwrap_or_default();
        let cpu =
            self.cores.map_or("CPU unknown".into(), |cores| format!("{:.0} % of a core", 100.0 * cores));
        let disk = host.filesystem.map_or(String::new(), |it| format!(", {} on {}", it.kind, it.source));
        let [memory, backend] = [
            format!("{:.0} GiB", host.memory_bytes as f64 / f64::from(1 << 30)),
            self.description["backend"].as_str().unwrap_or_default().into(),
        ];
        format!(
            "{cpu}, {:.0} MB; {} x {}, {memory}, {backend} on Linux {}{disk}",
            self.resident_bytes as f64 / 1e6,
            host.cores,
            host.cpu,
            host.kernel
        )
        .replace(char::is_control, " ")
    }

    fn to_json(&self, threads: Value) -> Value {
        let stage = |(name, series): (&'static str, &Series)| {
            let (nanos, timeline) = (
                series.total(),
                series
                    .over_time()
                    .map(|(time, nanos)| Value::from([time.start, time.end, quantile(&nanos, 0.99)])),
            );
            let figures = [("p50_us", 0.5), ("p99_us", 0.99), ("p999_us", 0.999), ("max_us", 1.0)]
                .map(|(name, it)| (name, quantile(&nanos, it).into()));
            (
                name,
                Value::from_iter(figures.into_iter().chain([
                    ("count", nanos.len().into()),
                    ("p99_us_over_time", Value::from_iter(timeline)),
                ])),
            )
        };
        let mut node = self.description.clone();
        (node["cpu_cores"], node["resident_bytes"]) = (self.cores.into(), self.resident_bytes.into());
        (node["role"], node["threads"]) = (self.role.as_str().into(), threads);
        node["stages"] = self.timed_stages().map(stage).collect();
        node["events"] = self
            .events
            .iter()
            .map(|(kind, time)| json!({"kind": kind, "from_s": time.start, "until_s": time.end}))
            .collect();
        node
    }
}

impl Details {
    /// The stages that were timed, over all nodes.
    pub fn stages(&self) -> Vec<StageReport> {
        let report = |(stage, name): (usize, &str)| {
            let nanos = histogram_of(
                self.nodes.iter().flat_map(|node| &node.stages[stage].intervals).map(|it| &it.1),
            );
            let at_most = |share| {
                Buckets::bounds()
                    .map(|seconds| (1e6 * seconds).round() as u64)
                    .into_iter()
                    .find(|us| nanos.lowest_equivalent(nanos.value_at_quantile(share)) <= 1000 * us)
            };
            StageReport {
                stage: name.into(),
                count: nanos.len(),
                mean_us: nanos.mean() / 1e3,
                p50_at_most_us: at_most(0.5),
                p99_at_most_us: at_most(0.99),
            }
        };
        Stage::all().map(Stage::name).enumerate().map(report).filter(|it| 0 < it.count).collect()
    }

    /// The number of snapshots that the nodes took. `None` unless they were seen to take writes.
    pub fn snapshots(&self) -> Option<usize> {
        let has_writes =
            self.nodes.iter().any(|node| !node.stages[Stage::Receive as usize].intervals.is_empty());
        has_writes
            .then(|| self.nodes.iter().flat_map(|node| &node.events).filter(|it| it.0 == "snapshot").count())
    }

    /// The lines of `stages.hlog`.
    pub fn stage_log(&self) -> impl Iterator<Item = (Duration, Duration, Option<Tag<'_>>, Histogram<u64>)> {
        let seconds = |seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default();
        self.nodes.iter().flat_map(|node| &node.stages).flat_map(move |series| {
            series.over_time().map(move |(time, nanos)| {
                (seconds(time.start), seconds(time.end - time.start), Tag::new(&series.tag), nanos)
            })
        })
    }

    pub fn warnings(&self) -> Vec<String> {
        let busiest = self.generators.iter().max_by(|a, b| a.1.total_cmp(&b.1)).filter(|it| BUSY_MAX <= it.1);
        let limit = busiest.map(|(host, busy)| format!("the load generator may be the limit: a thread on {host} used {:.0} % of a core; add --threads or --agents", 100.0 * busy));
        limit.into_iter().chain(self.gaps.iter().cloned()).collect()
    }

    /// Returns further rows of the report. `lists_nodes` adds a row about each node's host, which a local
    /// cluster does not need.
    pub fn rows(&self, lists_nodes: bool) -> Vec<(&'static str, String)> {
        let mut rows =
            Vec::from_iter(self.recall.map(|(share, k)| {
                ("recall", format!("{:.1} % of the {k} nearest neighbours", 100.0 * share))
            }));
        let of_host = |all: &[(String, f64)]| {
            format!(
                "{} x {:.0} % of a core on {}",
                all.len(),
                100.0 * all.iter().map(|it| it.1).sum::<f64>() / all.len() as f64,
                all[0].0
            )
        };
        rows.extend((1 < self.generators.len()).then(|| {
            (
                "generators",
                Vec::from_iter(self.generators.chunk_by(|a, b| a.0 == b.0).map(of_host)).join(", "),
            )
        }));
        rows.extend(
            self.nodes
                .iter()
                .filter(|_| lists_nodes)
                .map(|node| ("node", format!("{}: {}", node.id, node.summary()))),
        );
        for (kind, title) in [("election", "elections"), ("snapshot", "snapshots"), ("stall", "stalls")] {
            let all = || {
                self.nodes.iter().flat_map(|node| {
                    node.events
                        .iter()
                        .filter(|it| it.0 == kind)
                        .map(|(_, time)| (time.end - time.start, time.start, node.id))
                })
            };
            rows.extend(all().reduce(|a, b| if a.0 < b.0 { b } else { a }).map(|(took, at, node)| {
                match 0.0 < took {
                    true => (
                        title,
                        format!(
                            "{}; the longest took {} on node {node}, from {at:.1} s",
                            all().count(),
                            duration(1e6 * took)
                        ),
                    ),
                    false => {
                        (title, format!("seen {} times, such as by node {node} at {at:.1} s", all().count()))
                    }
                }
            }));
        }
        rows.extend(tail::explain(&self.nodes).into_iter().map(|finding| ("tail", finding.text)));
        rows.extend(self.warnings().into_iter().map(|text| ("warning", text)));
        rows.extend(self.busiest_thread_row());
        rows
    }

    /// Adds these details to `report`, which is a JSON object.
    pub fn added_to(&self, mut report: Value) -> Value {
        let finding =
            |Finding { node, stage, text, .. }| json!({"node": node, "stage": stage.name(), "text": text});
        report["by_node"] = self.nodes.iter().map(|node| node.to_json(self.threads_to_json(node))).collect();
        self.add_busiest(&mut report);
        report["tail"] = tail::explain(&self.nodes).into_iter().map(finding).collect();
        report["generators"] =
            self.generators.iter().map(|(host, busy)| json!({"host": host, "cpu_cores": busy})).collect();
        (report["recall"], report["warnings"]) = (self.recall.map(|it| it.0).into(), self.warnings().into());
        report
    }
}
