//! The breakdown by stage: what the nodes' histograms `quorate_stage_seconds` gained during a load.

use quorate_runtime::http::client::Client;
use quorate_runtime::meter::stages::Stage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

const REPLY_WITHIN: Duration = Duration::from_secs(2);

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

/// One reading of every node; `None` for a node that did not answer.
pub(super) struct Scrape(Vec<Option<Stages>>);

type Stages = [Totals; Stage::ALL.len()];

#[derive(Clone, Default)]
struct Totals {
    count: f64,
    seconds: f64,
    /// Cumulative counts by upper bound in microseconds.
    buckets: BTreeMap<u64, f64>,
}

impl Scrape {
    pub fn of(admins: &[String]) -> Scrape {
        let metrics = |admin: &String| Client::new(admin, REPLY_WITHIN, None).get("/metrics").ok();
        std::thread::scope(|scope| {
            // In parallel, so that frozen nodes cost one timeout in all.
            let threads: Vec<_> = admins.iter().map(|admin| scope.spawn(move || metrics(admin))).collect();
            Scrape(threads.into_iter().map(|thread| Some(parse(&thread.join().ok()??.body))).collect())
        })
    }

    /// The stages that were timed since `earlier`, in the order of a write's way.
    pub fn since(&self, earlier: &Scrape) -> Vec<StageReport> {
        let mut gained = Stages::default();
        for (now, before) in self.0.iter().zip(&earlier.0) {
            let (Some(now), Some(before)) = (now, before) else { continue };
            let has_restarted = now.iter().zip(before).any(|(now, before)| now.count < before.count);
            for ((gained, now), before) in gained.iter_mut().zip(now).zip(before) {
                gained.add(now, 1.0);
                gained.add(before, if has_restarted { 0.0 } else { -1.0 });
            }
        }
        let timed = Stage::ALL.into_iter().zip(gained).filter(|(_, totals)| 0.0 < totals.count);
        timed.map(|(stage, totals)| totals.report(stage)).collect()
    }
}

impl Totals {
    fn add(&mut self, other: &Totals, factor: f64) {
        self.count += factor * other.count;
        self.seconds += factor * other.seconds;
        for (bound, count) in &other.buckets {
            *self.buckets.entry(*bound).or_default() += factor * count;
        }
    }

    fn report(&self, stage: Stage) -> StageReport {
        let at_most = |share: f64| {
            self.buckets.iter().find(|(_, count)| share * self.count <= **count).map(|(bound, _)| *bound)
        };
        StageReport {
            stage: stage.name().to_string(),
            count: self.count as u64,
            mean_us: self.seconds.max(0.0) * 1e6 / self.count,
            p50_at_most_us: at_most(0.5),
            p99_at_most_us: at_most(0.99),
        }
    }
}

/// Adds up the series of all groups and shards in a node's `/metrics`.
fn parse(metrics: &str) -> Stages {
    let mut stages = Stages::default();
    for line in metrics.lines() {
        let Some((part, stage, bound, value)) = sample(line) else { continue };
        match (part, bound) {
            ("count", _) => stages[stage].count += value,
            ("sum", _) => stages[stage].seconds += value,
            ("bucket", Some(bound)) => *stages[stage].buckets.entry(bound).or_default() += value,
            _ => {}
        }
    }
    stages
}

/// A line's suffix, the index of its stage, its finite bound in microseconds, and its value.
fn sample(line: &str) -> Option<(&str, usize, Option<u64>, f64)> {
    let (part, rest) = line.strip_prefix("quorate_stage_seconds_")?.split_once('{')?;
    let (labels, value) = rest.split_once("} ")?;
    let label = |name: &str| {
        labels.split(',').find_map(|pair| pair.strip_prefix(name)?.strip_prefix("=\"")?.strip_suffix('"'))
    };
    let number = |text: &str| text.parse::<f64>().ok().filter(|number| number.is_finite());
    let stage = Stage::ALL.iter().position(|stage| label("stage") == Some(stage.name()))?;
    let bound = label("le").and_then(number).map(|seconds| (seconds * 1e6).round() as u64);
    Some((part, stage, bound, number(value)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::meter::{Figures, latencies};

    /// A node with two shards that have each synced in these times.
    fn node(syncs_us: &[u64]) -> Option<Stages> {
        let (mut figures, mut nanos) = (Figures::new(&[("node", "1")]), latencies());
        syncs_us.iter().for_each(|us| nanos.saturating_record(us * 1000));
        ["0", "1"].into_iter().for_each(|shard| Stage::Sync.report(("shard", shard), &nanos, &mut figures));
        Stage::Apply.report(("group", "1"), &latencies(), &mut figures);
        Some(parse(&figures.to_prometheus()))
    }

    #[test]
    fn only_what_was_timed_between_two_readings_counts() {
        let before = Scrape(vec![node(&[900_000]), node(&[7, 7, 7]), node(&[7])]);
        // The second node has restarted, and the third is down.
        let after = Scrape(vec![node(&[900_000, 150, 150, 150]), node(&[4550]), None]);
        let [sync] = &after.since(&before)[..] else { panic!("one stage was timed") };
        assert_eq!((sync.stage.as_str(), sync.count), ("sync", 8));
        assert_eq!((sync.p50_at_most_us, sync.p99_at_most_us), (Some(200), Some(5000)));
        assert!((sync.mean_us - 1250.0).abs() < 20.0, "{sync:?}");
    }
}
