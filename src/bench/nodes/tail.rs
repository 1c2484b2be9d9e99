//! Explains a run's tail latency by comparing each node with the others, and naming the nodes and stages that
//! are much slower. A *stage* is one timed step of a batch's path through a node, such as the log sync.

use super::{Node, quantile};
use crate::units::duration;
use quorate_core::base::Arrange;
use quorate_runtime::meter::Stage;

const FINDINGS_MAX: usize = 3;
/// The percentiles that are compared. The median is included because one pause on the other nodes hides a
/// slow node at p99.
const PERCENTILES: [f64; 2] = [99.0, 50.0];

/// A stage that timed fewer than one in this many of the load's batches has timed only background work, such
/// as the audit trail.
const RARE: u64 = 100;

pub(crate) struct Finding {
    pub node: u64,
    pub stage: Stage,
    pub text: String,
    /// The latency by which findings are ranked, in microseconds: the stage's mean, a slow link's round trip,
    /// or the p99 if no node stands out.
    pub cost: f64,
}

/// Whether a latency is more than 2 ms above three times the `usual` one. Both are in microseconds.
fn stands_out(us: f64, usual: f64) -> bool {
    3.0 * usual + 2e3 < us
}

fn median(mut values: Vec<f64>) -> Option<f64> {
    values.arrange_by(f64::total_cmp);
    values.get(values.len().checked_sub(1)? / 2).copied()
}

/// Returns the findings, the costliest first. If all nodes are alike, it returns the stage with the longest
/// tail.
pub(super) fn explain(nodes: &[Node]) -> Vec<Finding> {
    let (mut findings, mut longest) = (slow_links(nodes), None::<Finding>);
    let batches: u64 = nodes.iter().map(|node| node.stages[Stage::Receive as usize].total().len()).sum();
    // `Quorum` only waits for the other stages.
    for stage in Stage::all().filter(|stage| *stage != Stage::Quorum) {
        let timed = nodes
            .iter()
            .map(|node| (node.id, node.stages[stage as usize].total()))
            .filter(|it| !it.1.is_empty());
        let (all, name) = (
            Vec::from_iter(timed.map(|(id, nanos)| {
                (id, PERCENTILES.map(|it| quantile(&nanos, it / 100.0)), nanos.mean() / 1e3, nanos.len())
            })),
            stage.name(),
        );
        for &(node, own @ [p99, _], mean, count) in &all {
            // `Replicate` is timed by the leader, and is as slow as its followers.
            let others = all.iter().filter(|other| other.0 != node && stage != Stage::Replicate);
            // Only the nodes with clients run their reads.
            let others = others.filter(|other| stage < Stage::Read || count <= RARE * other.3);
            let compare = |at: usize| {
                Some((PERCENTILES[at], own[at], median(others.clone().map(|it| it.1[at]).collect())?))
            };
            if let Some((percentile, us, usual)) =
                (0..PERCENTILES.len()).filter_map(compare).find(|it| stands_out(it.1, it.2))
            {
                let cause = cause(nodes.iter().find(|it| it.id == node), stage, p99);
                let text = format!(
                    "node {node}, stage {name}: p{percentile} {} against {} on the others; {cause}",
                    duration(us),
                    duration(usual)
                );
                findings.push(Finding { node, stage, text, cost: mean });
            } else if batches <= RARE * count && longest.as_ref().is_none_or(|it| it.cost < p99) {
                let text = format!(
                    "no node stands out; the longest stage is {name}, with p99 {} on node {node}",
                    duration(p99)
                );
                longest = Some(Finding { node, stage, text, cost: p99 });
            }
        }
    }
    // Records wait in `Append` while earlier ones are synced.
    let slow_disks = Vec::from_iter(findings.iter().filter(|it| it.stage == Stage::Sync).map(|it| it.node));
    findings.retain(|it| it.stage != Stage::Append || !slow_disks.contains(&it.node));
    findings.arrange_by(|a, b| b.cost.total_cmp(&a.cost));
    findings.truncate(FINDINGS_MAX);
    if findings.is_empty() { longest.into_iter().collect() } else { findings }
}

/// What to suspect if a node's stage is slow, with this p99 in microseconds.
fn cause(node: Option<&Node>, stage: Stage, p99: f64) -> String {
    let kinds =
        [Stage::Search, Stage::Script].into_iter().filter(|_| matches!(stage, Stage::Apply | Stage::Read));
    let timed = kinds.filter_map(|kind| Some((kind, quantile(&node?.stages[kind as usize].total(), 0.99))));
    match timed.filter(|(_, us)| p99 < 2.0 * us).max_by(|a, b| a.1.total_cmp(&b.1)) {
        Some((kind, us)) => format!("its stage {} has p99 {}", kind.name(), duration(us)),
        None if matches!(stage, Stage::Append | Stage::Sync | Stage::ColdRead) => "check its disk".into(),
        None => "check its CPU and its share of the load".into(),
    }
}

/// Returns a finding for each link whose median round trip stands out against that of the fastest link.
fn slow_links(nodes: &[Node]) -> Vec<Finding> {
    let mut links = Vec::new();
    for (a, b) in nodes.iter().enumerate().flat_map(|(at, a)| nodes[..at].iter().map(move |b| (a, b))) {
        let trips = a
            .round_trips
            .iter()
            .filter(|it| it.0 == b.id)
            .chain(b.round_trips.iter().filter(|it| it.0 == a.id));
        links.extend(median(trips.map(|it| it.1).collect()).map(|us| ([a, b], us)));
    }
    let fastest = links.iter().map(|it| it.1).fold(f64::MAX, f64::min);
    links.retain(|it| stands_out(it.1, fastest));
    // Blame the end that has more slow links. On a tie, blame the one that has replicated fewer batches as a
    // leader.
    let blame = |node: &Node| {
        (
            links.iter().filter(|it| it.0.iter().any(|end| end.id == node.id)).count(),
            !node.stages[Stage::Replicate as usize].total().len(),
        )
    };
    let finding = |&([a, b], cost): &([&Node; 2], f64)| {
        let (node, other) = if blame(a) < blame(b) { (b.id, a.id) } else { (a.id, b.id) };
        let text = format!(
            "node {node}, stage replicate: its link to node {other} has a round trip of {} against {} on the fastest",
            duration(cost),
            duration(fastest)
        );
        Finding { node, stage: Stage::Replicate, text, cost }
    };
    links.iter().map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_is_slow_because_of_searches_names_them() {
        let mut nodes = [1, 2].map(|id| Node { id, ..Node::default() });
        let times = [
            (0, Stage::Apply, 40, 1000),
            (0, Stage::Search, 50, 1000),
            (1, Stage::Apply, 1, 1000),
            (1, Stage::Search, 1, 2),
        ];
        for (node, stage, ms, count) in times {
            nodes[node].stages[stage as usize].intervals.push((0.0..1.0, vec![ms * 1_000_000, count]));
        }
        let [finding] = &explain(&nodes)[..] else { panic!("one finding") };
        assert!(finding.stage == Stage::Apply && finding.text.contains("its stage search has p99"));
    }

    #[test]
    fn a_rare_stage_does_not_explain_the_tail() {
        let longest = |appends| {
            let mut node = Node::default();
            for (stage, ms, count) in
                [(Stage::Receive, 1, 1000), (Stage::Sync, 2, 1000), (Stage::Replicate, 200, appends)]
            {
                node.stages[stage as usize].intervals.push((0.0..1.0, vec![ms * 1_000_000, count]));
            }
            explain(&[node])[0].stage
        };
        assert_eq!([longest(3), longest(300)], [Stage::Sync, Stage::Replicate]);
    }
}
