//! `quorate ctl latency`: where the time of a write goes, and which stage and which peer are the slowest.

use super::activity::{Activity, Sample, Sampler, parse_window, row, show_seconds, stage_of};
use super::exit::Failure;
use super::output::{Output, columns};
use clap::Args;
use quorate_replica::status::overview::{Histogram, Overview, Summary};
use quorate_runtime::config::units::show_duration;
use quorate_runtime::http::client::Access;
use quorate_runtime::meter::Stage;
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct LatencyArgs {
    /// How long to measure
    #[arg(long, value_name = "TIME", default_value = "3s", value_parser = parse_window)]
    window: Duration,
}

/// The command's result. All durations are in seconds.
#[derive(Serialize)]
struct Report {
    /// Nothing was written during the window, so the figures run from each node's start.
    since_start: bool,
    stages: Vec<StageRow>,
    peers: Vec<PeerRow>,
    /// The members that did not answer.
    silent: Vec<u32>,
    slowest_stage: Option<SlowestStage>,
    slowest_peer: Option<PeerRow>,
}

#[derive(Serialize)]
struct StageRow {
    stage: &'static str,
    count: u64,
    mean: Option<f64>,
    p50: Option<f64>,
    p99: Option<f64>,
    /// The node with the highest mean, and that mean.
    worst_node: Option<u32>,
    worst_mean: Option<f64>,
}

/// The times that make up a follower's acknowledgement of an entry: the network and its disk.
#[derive(Clone, Copy, Serialize)]
struct PeerRow {
    node: u32,
    /// The median of the other nodes' round trips to it.
    round_trip: Option<f64>,
    /// The means of its stages `append` and `sync`.
    disk: Option<f64>,
}

#[derive(Serialize)]
struct SlowestStage {
    stage: &'static str,
    node: u32,
    /// The mean, without the stages that this one contains.
    own_time: f64,
}

pub(crate) fn run(
    args: &LatencyArgs,
    addresses: &[String],
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let [earlier, later] = Sampler::new(addresses, access).sample_twice(args.window)?;
    let report = Report::of(&earlier.overview, &later);
    output.print(|| report.to_text(args.window), || json!(report));
    Ok(())
}

fn mean(node: &Summary, stage: Stage) -> Option<f64> {
    stage_of(node, stage).and_then(Histogram::mean)
}

fn disk(node: &Summary) -> Option<f64> {
    Some(mean(node, Stage::Sync)? + mean(node, Stage::Append).unwrap_or(0.0))
}

/// The lower median.
fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len().checked_sub(1)? / 2).copied()
}

fn largest<T>(all: impl Iterator<Item = T>, size: impl Fn(&T) -> f64) -> Option<T> {
    all.max_by(|a, b| size(a).total_cmp(&size(b)))
}

/// Returns the median of the round-trip times to `node` that the other nodes report in `GET /suspects`, in
/// seconds.
fn round_trip(detection: &Value, node: u32) -> Option<f64> {
    let rows = detection["matrix"].as_array()?.iter().filter_map(|row| row["peers"].as_array());
    let about = rows.flatten().filter(|opinion| opinion["node"] == node);
    median(about.filter_map(|opinion| Some(opinion["rtt_ms"].as_f64()? / 1e3)))
}

/// Returns the stage and node with the highest mean time, excluding contained stages. `replicate` contains
/// the followers' disk time, and `quorum` contains `replicate`, so they would otherwise always be the
/// slowest.
fn slowest_stage(activity: &Activity) -> Option<SlowestStage> {
    let typical_disk = median(activity.0.values().filter_map(disk)).unwrap_or(0.0);
    let own_time = |id: u32, node: &Summary, stage: Stage| {
        let contained = match stage {
            Stage::Replicate => typical_disk,
            Stage::Quorum => mean(node, Stage::Replicate).unwrap_or(0.0).max(disk(node).unwrap_or(0.0)),
            _ => 0.0,
        };
        Some(SlowestStage { stage: stage.name(), node: id, own_time: mean(node, stage)? - contained })
    };
    let all =
        activity.0.iter().flat_map(|(id, node)| Stage::OF_WRITES.map(|stage| own_time(*id, node, stage)));
    largest(all.flatten(), |stage| stage.own_time)
}

impl Report {
    fn of(earlier: &Overview, Sample { overview, detection, .. }: &Sample) -> Report {
        let recent = Activity::between(earlier, overview);
        let since_start = recent.stage(Stage::Queue).count() == 0;
        let activity = if since_start { Activity::between(&Overview::default(), overview) } else { recent };
        let stage = |stage: Stage| {
            let means = activity.by_node(stage).filter_map(|(id, latency)| Some((id, latency.mean()?)));
            let (all, (worst_node, worst_mean)) =
                (activity.stage(stage), largest(means, |worst| worst.1).unzip());
            let (p50, p99) = (all.quantile(0.5), all.quantile(0.99));
            StageRow {
                stage: stage.name(),
                count: all.count(),
                mean: all.mean(),
                p50,
                p99,
                worst_node,
                worst_mean,
            }
        };
        let peer = |(id, node): (&u32, &Summary)| PeerRow {
            node: *id,
            round_trip: round_trip(detection, *id),
            disk: disk(node),
        };
        let peers: Vec<PeerRow> = activity.0.iter().map(peer).collect();
        // A node that leads all its groups sends no acknowledgements.
        let follows = |peer: &PeerRow| {
            let groups = activity.0[&peer.node].groups;
            groups.led == 0 || groups.led < groups.hosted
        };
        let slowest_peer =
            largest(peers.iter().copied().filter(follows), PeerRow::total).filter(|peer| 0.0 < peer.total());
        Report {
            since_start,
            stages: Stage::OF_WRITES.map(stage).into(),
            silent: overview
                .members
                .iter()
                .filter(|member| member.summary.is_none())
                .map(|member| member.id)
                .collect(),
            slowest_stage: slowest_stage(&activity),
            slowest_peer: slowest_peer.filter(|_| 1 < peers.len()),
            peers,
        }
    }

    fn to_text(&self, window: Duration) -> String {
        let mut text = match self.since_start {
            true => format!(
                "no writes in {}; these figures run from each node's start\n\n",
                show_duration(window)
            ),
            false => format!("batches in {}\n\n", show_duration(window)),
        };
        let mut stages = vec![row(["STAGE", "COUNT", "MEAN", "P50", "P99", "HIGHEST MEAN"])];
        for StageRow { stage, count, mean, p50, p99, worst_node, worst_mean } in &self.stages {
            let worst =
                worst_node.map_or("-".into(), |node| format!("{} on node {node}", show_seconds(*worst_mean)));
            let [mean, p50, p99] = [*mean, *p50, *p99].map(show_seconds);
            stages.push(vec![stage.to_string(), count.to_string(), mean, p50, p99, worst]);
        }
        let mut peers = vec![row(["NODE", "ROUND TRIP", "DISK"])];
        let cells = |peer: &PeerRow| {
            vec![peer.node.to_string(), show_seconds(peer.round_trip), show_seconds(peer.disk)]
        };
        peers.extend(self.peers.iter().map(cells));
        text += &format!("{}\n{}\n", columns(&stages), columns(&peers));
        if let Some(SlowestStage { stage, node, own_time }) = &self.slowest_stage {
            text += &format!(
                "slowest stage: {stage} on node {node}, {} of its own\n",
                show_seconds(Some(*own_time))
            );
        }
        if let Some(peer) = self.slowest_peer {
            let cause = if peer.round_trip < peer.disk { "its disk" } else { "its round trip" };
            let total = show_seconds(Some(peer.total()));
            text += &format!("slowest peer: node {}, {total} to acknowledge, mostly {cause}\n", peer.node);
        }
        self.silent.iter().fold(text, |text, node| format!("{text}warning: node {node} does not answer\n"))
    }
}

impl PeerRow {
    fn total(&self) -> f64 {
        self.round_trip.unwrap_or(0.0) + self.disk.unwrap_or(0.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::status::GroupCounts;
    use quorate_replica::status::overview::{MemberView, StageTotals};

    /// Node 1 leads. All times are in milliseconds.
    fn verdict(syncs: [f64; 3], replicate: f64, round_trips: [f64; 3]) -> (&'static str, u32, u32) {
        let stage = |name: &str, ms: f64| StageTotals {
            name: name.into(),
            latency: Histogram { counts: vec![1], sum: ms / 1e3 },
        };
        let member = |(id, sync)| {
            let mut stages = vec![stage("queue", 0.01), stage("sync", sync)];
            stages.extend(
                [stage("replicate", replicate), stage("quorum", replicate + 0.1)]
                    .into_iter()
                    .filter(|_| id == 1),
            );
            let groups = GroupCounts { hosted: 1, led: u64::from(id == 1), ..GroupCounts::default() };
            MemberView { id, summary: Some(Summary { stages, groups, ..Summary::default() }) }
        };
        let overview = Overview { members: (1..).zip(syncs).map(member).collect(), ..Overview::default() };
        let peers: Vec<Value> =
            (1..).zip(round_trips).map(|(node, ms)| json!({"node": node, "rtt_ms": ms})).collect();
        let report = Report::of(
            &Overview::default(),
            &Sample { overview, detection: json!({"matrix": [{"peers": peers}]}) },
        );
        let stage = report.slowest_stage.unwrap();
        (stage.stage, stage.node, report.slowest_peer.unwrap().node)
    }

    #[test]
    fn a_stage_is_not_blamed_for_the_stages_that_it_contains() {
        assert_eq!(verdict([1.0, 1.0, 50.0], 25.0, [0.1; 3]), ("sync", 3, 3), "one slow disk");
        assert_eq!(verdict([20.0, 21.0, 20.0], 21.0, [0.1; 3]), ("sync", 2, 2), "all disks are slow");
        assert_eq!(verdict([1.0; 3], 31.0, [20.0, 40.0, 20.0]), ("replicate", 1, 2), "a slow network");
        assert_eq!(
            verdict([50.0, 2.0, 1.0], 2.0, [0.1; 3]),
            ("sync", 1, 2),
            "the leader is not its own peer"
        );
    }
}
