//! Finds the problems that need attention although writes may be served, the most urgent first.

use super::{Reach, Reports};
use crate::admin::console::collect::id_of;
use quorate_control::audit::trail::Trail;
use quorate_control::healing::policy::state::State;
use quorate_control::healing::redundancy;
use quorate_core::base::NodeId;
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::probe::GroupAccess;
use quorate_replica::status::Status;
use quorate_replica::status::health::name_nodes;
use quorate_replica::status::overview::MemberView;
use quorate_replica::sync::env;
use quorate_store::commands::system::audit::{Register, Request};
use std::collections::BTreeSet;
use std::time::Duration;

/// How long to wait for the state of healing. A stalled store must not hold up the verdict that reports it.
const HEALING_WAIT: Duration = Duration::from_millis(500);

pub(super) async fn find(
    context: &Context,
    access: &GroupAccess,
    reach: &Reach,
    reports: &Reports<'_>,
) -> Vec<String> {
    let (status, directory) = (&*context.status, &access.directory);
    let mut warnings = of_safety(status, directory, reports.members);
    warnings.extend(of_network(status, directory, reach, reports.members));
    warnings.extend(reports.usage.warnings.iter().cloned());
    for MemberView { id, summary } in reports.members {
        warnings.extend(summary.iter().flat_map(|it| &it.warnings).map(|text| format!("node {id}: {text}")));
    }
    warnings.extend(redundancy::show(status, directory)["warning"].as_str().map(String::from));
    warnings.extend(of_healing(access).await);
    let newest = reports.nodes.values().map(|node| node.catalog_version).max().unwrap_or(0);
    for (id, node) in reports.nodes.iter().filter(|(_, node)| node.catalog_version < newest) {
        let version = node.catalog_version;
        warnings.push(format!(
            "node {id} has version {version} of the list of classes, and others have {newest}"
        ));
    }
    warnings
}

/// Warns of safety violations and of proven Byzantine nodes. Only the proofs that this node holds count,
/// because a Byzantine peer could claim any.
fn of_safety(status: &Status, directory: &Directory, members: &[MemberView]) -> Vec<String> {
    let current = directory.membership().latest();
    let proven = redundancy::proven_faulty(status, directory);
    let proven = BTreeSet::from_iter(proven.iter().map(|node| id_of(&current.membership, node)));
    let finders = name_members(members, |member| member.summary.as_ref().is_some_and(|it| 0 < it.violations));
    let violation = finders.map(|nodes| {
        format!("a safety violation was found by {nodes}; see consistency_violation in the log")
    });
    let evidence = (!proven.is_empty()).then(|| {
        format!(
            "there is proof of Byzantine behaviour against {}; see `quorate ctl evidence`",
            name_nodes(&proven)
        )
    });
    violation.into_iter().chain(evidence).collect()
}

fn of_network(status: &Status, directory: &Directory, reach: &Reach, members: &[MemberView]) -> Vec<String> {
    let (current, report) = (directory.membership().latest(), directory.detection().report());
    let id = |node: u8| id_of(&current.membership, NodeId(node));
    let mut warnings = Vec::new();
    if let Some(nodes) = name_members(members, |member| !reach.ids.contains(&member.id)) {
        warnings.push(format!("{nodes} cannot be reached; start what is down, or repair the network"));
    }
    if let Some(view) =
        status.facts().partition.filter(|view| 1 < view.sides.len() || !view.cut_links.is_empty())
    {
        warnings
            .push(format!("the network is split or has cut links: {}; repair it", view.lines().join(", ")));
    }
    for suspect in report.suspects.iter().filter(|suspect| reach.ids.contains(&id(suspect.node))) {
        let (node, why) = (id(suspect.node), &suspect.suspicion.explanation);
        warnings.push(format!("node {node} is suspected: {why}; see `quorate ctl suspects`"));
    }
    for link in &report.links {
        let ([a, b], why) = (link.nodes.map(id), &link.suspicion.explanation);
        warnings.push(format!("the link between nodes {a} and {b} is suspected: {why}; check the network"));
    }
    if let Some(nodes) =
        name_members(members, |member| reach.ids.contains(&member.id) && member.summary.is_none())
    {
        warnings.push(format!(
            "no report has come from {nodes}, so its clients may fail unseen; check its load and its log"
        ));
    }
    warnings
}

async fn of_healing(access: &GroupAccess) -> Vec<String> {
    let Some(Ok(payload)) = env::timeout(HEALING_WAIT, Trail(access).read(Request::Get, true)).await else {
        return Vec::new();
    };
    let state =
        State::decode(&Register::decode(&payload).value, &access.directory.config().cluster.id.to_string());
    let isolated =
        state.isolated().map(|id| format!("healing has isolated node {id}; see `quorate ctl healing`"));
    let spares = state.warnings.iter().filter(|it| it.spare.is_some()).map(|it| it.text.clone());
    let drained = state.drained.iter().map(|id| format!("node {id} is drained, so no spare replaces it"));
    isolated.chain(spares).chain(drained).collect()
}

/// Names the members that match `is_wanted`, if there are any.
fn name_members(members: &[MemberView], is_wanted: impl Fn(&MemberView) -> bool) -> Option<String> {
    let ids = BTreeSet::from_iter(members.iter().filter(|member| is_wanted(member)).map(|member| member.id));
    (!ids.is_empty()).then(|| name_nodes(&ids))
}
