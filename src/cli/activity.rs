//! [`Activity`]: what a cluster did between two answers of `GET /overview`. `ctl top` and `ctl latency` show it.

use super::exit::{Exit, Failure};
use quorate_replica::status::Client;
use quorate_replica::status::overview::{ClassTotals, Histogram, Overview, StageTotals, Summary};
use quorate_runtime::config::units;
use quorate_runtime::http::client::{Access, ClientError};
use quorate_runtime::meter::Stage;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);
/// Nodes refresh their metrics once a second.
const WINDOW_MIN: Duration = Duration::from_secs(1);
const WINDOW_MAX: Duration = Duration::from_secs(3600);

pub(crate) fn parse_window(text: &str) -> Result<Duration, String> {
    let window =
        units::duration_or_seconds(text).ok().filter(|window| (WINDOW_MIN..=WINDOW_MAX).contains(window));
    window.ok_or_else(|| format!("{text:?} is not a duration from 1s to 1h; write it like 5s or 2min"))
}

/// One node's answers at one moment.
#[derive(Clone, Default)]
pub(crate) struct Sample {
    pub overview: Overview,
    /// The JSON of `GET /suspects`, or null.
    pub detection: Value,
}

/// The admin endpoints to sample. It queries the first that answers, and keeps using that one.
pub(crate) struct Sampler {
    addresses: Vec<String>,
    access: Access,
}

impl Sampler {
    pub fn new(addresses: &[String], access: &Access) -> Sampler {
        Sampler { addresses: addresses.to_vec(), access: access.clone() }
    }

    pub fn sample(&mut self) -> Result<Sample, Failure> {
        let mut failure = Failure::usage("no nodes to query; pass --endpoints HOST:PORT");
        for _ in 0..self.addresses.len() {
            match ask(&self.addresses[0], &self.access) {
                Ok(sample) => return Ok(sample),
                Err(ClientError::Refused { address, status: 404, .. }) => {
                    let why = format!("{address} has no /overview; upgrade that node, or name another one");
                    failure = Failure::new(Exit::ServerError, why);
                }
                Err(error) => failure = error.into(),
            }
            self.addresses.rotate_left(1);
        }
        Err(failure)
    }

    /// Waits for `window`, and returns the samples at both ends.
    pub fn sample_twice(&mut self, window: Duration) -> Result<[Sample; 2], Failure> {
        let first = self.sample()?;
        std::thread::sleep(window);
        Ok([first, self.sample()?])
    }
}

fn ask(address: &str, access: &Access) -> Result<Sample, ClientError> {
    let client = Client::reader(address, TIMEOUT, access);
    let foreign =
        |error| ClientError::Foreign { address: address.into(), why: format!("/overview: {error}") };
    let overview = serde_json::from_str(&client.get("/overview")?.body).map_err(foreign)?;
    let detection = client.get("/suspects").ok().and_then(|reply| serde_json::from_str(&reply.body).ok());
    Ok(Sample { overview, detection: detection.unwrap_or_default() })
}

/// For each node that answered, its summary with counters and `uptime` that cover only the window.
pub(crate) struct Activity(pub BTreeMap<u32, Summary>);

impl Activity {
    /// A node that is missing in `earlier`, or has restarted since, counts from its start.
    pub fn between(earlier: &Overview, later: &Overview) -> Activity {
        let zero = Summary::default();
        let nodes = later.members.iter().filter_map(|member| {
            let now = member.summary.as_ref()?;
            let before = earlier.members.iter().find(|other| other.id == member.id);
            let before =
                before.and_then(|other| other.summary.as_ref()).filter(|before| before.boot == now.boot);
            Some((member.id, difference(now, before.unwrap_or(&zero))))
        });
        Activity(nodes.collect())
    }

    /// Returns each node's latencies for one stage of the request path.
    pub fn by_node(&self, stage: Stage) -> impl Iterator<Item = (u32, &Histogram)> {
        self.0.iter().filter_map(move |(id, node)| Some((*id, stage_of(node, stage)?)))
    }

    /// Returns the latencies of one stage, merged over all nodes.
    pub fn stage(&self, stage: Stage) -> Histogram {
        let mut all = Histogram::default();
        self.by_node(stage).for_each(|(_, latency)| all.merge(latency));
        all
    }

    /// The sum of a counter's rates on all nodes, per second.
    pub fn rate(&self, counter: impl Fn(&Summary) -> u64) -> f64 {
        self.0.values().fold(0.0, |sum, node| sum + rate(node, counter(node)))
    }
}

pub(crate) fn stage_of(node: &Summary, stage: Stage) -> Option<&Histogram> {
    node.stages.iter().find(|totals| totals.name == stage.name()).map(|totals| &totals.latency)
}

pub(crate) fn rate(node: &Summary, count: u64) -> f64 {
    if 0.0 < node.uptime { count as f64 / node.uptime } else { 0.0 }
}

fn difference(now: &Summary, before: &Summary) -> Summary {
    let stage = |totals: &StageTotals| match before.stages.iter().find(|other| other.name == totals.name) {
        Some(other) => {
            StageTotals { name: totals.name.clone(), latency: totals.latency.since(&other.latency) }
        }
        None => totals.clone(),
    };
    let class = |totals: &ClassTotals| match before.classes.iter().find(|other| other.name == totals.name) {
        Some(other) => ClassTotals {
            name: totals.name.clone(),
            commands: totals.commands.saturating_sub(other.commands),
            batches: totals.batches.saturating_sub(other.batches),
            failed: totals.failed.saturating_sub(other.failed),
            latency: totals.latency.since(&other.latency),
        },
        None => totals.clone(),
    };
    Summary {
        uptime: now.uptime - before.uptime,
        writes: now.writes.saturating_sub(before.writes),
        reads: now.reads.saturating_sub(before.reads),
        stages: now.stages.iter().map(stage).collect(),
        classes: now.classes.iter().map(class).collect(),
        ..now.clone()
    }
}

/// Three significant digits with a unit, or `-`.
pub(crate) fn show_seconds(seconds: Option<f64>) -> String {
    let (value, unit) = match seconds {
        None => return "-".into(),
        Some(seconds) if seconds < 1e-3 => (seconds * 1e6, "us"),
        Some(seconds) if seconds < 1.0 => (seconds * 1e3, "ms"),
        Some(seconds) => (seconds, "s"),
    };
    let decimals = usize::from(value < 10.0) + usize::from(value < 100.0);
    format!("{value:.decimals$} {unit}")
}

pub(crate) fn row<const N: usize>(cells: [&str; N]) -> Vec<String> {
    cells.map(String::from).into()
}
