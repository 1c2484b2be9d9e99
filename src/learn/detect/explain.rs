//! Writes the explanation, for operators, of why a node or a link is suspected. A verdict holds the
//! accusations: the opinions (anomaly scores) of those observing nodes that suspect it.

use super::matrix::Verdict;
use super::report::{Cause, Opinion};
use quorate_core::base::Arrange;

/// Explains a verdict on a node. `name` maps a node's position (its number in status and metrics) to its id.
pub(super) fn node(verdict: &Verdict, cause: Cause, name: &dyn Fn(u8) -> u32) -> String {
    let what = match (cause, typical(verdict, cause)) {
        (Cause::Split, _) => "it answers some nodes, but not a quorum of observers".to_string(),
        (_, Some(opinion)) => measurement(&opinion),
        (_, None) => return String::new(),
    };
    format!("{what} (seen by {})", observers(verdict, name))
}

pub(super) fn link(ends: [u8; 2], verdict: &Verdict, cause: Cause, name: &dyn Fn(u8) -> u32) -> String {
    let what = typical(verdict, cause).map(|opinion| measurement(&opinion)).unwrap_or_default();
    let [one, other] = ends.map(name);
    let seen = observers(verdict, name);
    format!("between nodes {one} and {other}, {what} (seen by {seen}); too few observers accuse either node")
}

/// The accusation with the median value among those with this cause. If none has this cause, the first
/// accusation.
fn typical(verdict: &Verdict, cause: Cause) -> Option<Opinion> {
    let all = || verdict.accusations.iter().map(|(_, opinion)| *opinion);
    let mut fitting: Vec<Opinion> = all().filter(|opinion| opinion.cause == cause).collect();
    fitting.arrange_by(|a, b| a.value.total_cmp(&b.value));
    fitting.get(fitting.len() / 2).copied().or_else(|| all().next())
}

fn measurement(&Opinion { cause, value, usual, is_forecast, .. }: &Opinion) -> String {
    let (now, before) = (duration(value.abs()), duration(usual));
    let trend = if is_forecast { ", and are forecast to get slower" } else { "" };
    match cause {
        Cause::Unreachable | Cause::Split => format!("probes have had no answer for {now}"),
        Cause::Violations => {
            "messages keep breaking the protocol's rules, which quorate_faults_total counts".into()
        }
        Cause::Flapping => {
            format!("the connection was lost {} or more times in quick succession", value.ceil().max(3.0))
        }
        Cause::SlowResponse => format!("probes take {now} instead of the usual {before}{trend}"),
        Cause::SlowDisk => format!("log writes take {now} instead of the usual {before}{trend}"),
        Cause::Silent => format!("probes are answered, but consensus messages have not been for {now}"),
        Cause::ClockSkew => {
            format!(
                "its clock is {now} {} the other nodes' clocks",
                if value < 0.0 { "behind" } else { "ahead of" }
            )
        }
        Cause::External | Cause::Outlier | Cause::Flooding | Cause::Errors => {
            format!("an external model scores it {value:.2}")
        }
    }
}

fn observers(verdict: &Verdict, name: &dyn Fn(u8) -> u32) -> String {
    let mut ids: Vec<u32> =
        verdict.accusations.iter().filter_map(|(observer, _)| observer.map(name)).collect();
    ids.arrange();
    let list = ids.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
    let nodes = (!ids.is_empty()).then(|| format!("node{} {list}", if ids.len() == 1 { "" } else { "s" }));
    let external = (ids.len() < verdict.accusations.len()).then(|| "the external observer".to_string());
    nodes.into_iter().chain(external).collect::<Vec<_>>().join(" and ")
}

fn duration(ms: f32) -> String {
    match ms {
        ..10.0 => format!("{ms:.1} ms"),
        ..1000.0 => format!("{ms:.0} ms"),
        _ => format!("{:.1} s", ms / 1000.0),
    }
}
