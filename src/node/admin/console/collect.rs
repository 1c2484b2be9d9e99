//! Builds this node's [`Summary`], and the [`Overview`] of all members. It runs only on request, so it costs
//! nothing while no console is open.

use super::health::{self, Reach, Reports};
use super::peers;
use super::usage::Commands;
use quorate_core::base::{Arrange, GROUP_ONE, NodeId, NodeSet, SortedMap};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::members::Membership;
use quorate_replica::context::Context;
use quorate_replica::groups::{Directory, Group, Groups};
use quorate_replica::status::overview::{
    ClassTotals, GroupView, MemberView, Overview, ReplicaProgress, StageTotals, Summary,
};
use quorate_replica::status::usage::Usage;
use quorate_replica::status::{Facts, FollowerFacts, groups};
use quorate_runtime::http::message::Response;
use quorate_runtime::meter::{Buckets, Figures, Stage};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(in crate::admin) async fn overview(context: &Context) -> Response {
    let Some(access) = context.probe.groups() else {
        return Response::text(503, "this node does not serve groups\n");
    };
    let mut summaries = peers::summaries(context, &access.directory).await;
    let (current, groups) = (context.membership.latest(), access.directory.latest());
    let (membership, config) = (&current.membership, access.directory.config());
    let (me, own_id) = (config.node.id, config.member_id().get());
    let mut leads = peers::state(context).leads.clone();
    leads.retain(|node, _| summaries.contains_key(node));
    let mut threads = peers::state(context).threads.clone();
    threads.retain(|node, _| summaries.contains_key(node));
    // A node that has yet to join shows itself too.
    let others = membership.nodes().iter().filter(|node| *node != me);
    let all = others.map(|node| (node, membership.id_at(node).get())).chain([(me, own_id)]);
    let all: Vec<_> = all.collect();
    let threads = all.iter().filter_map(|(node, id)| Some((*id, threads.remove(node)?))).collect();
    let storage = peers::state(context).storage.clone();
    let storage = all.iter().map(|(node, id)| (*id, storage.get(node).copied().flatten())).collect();
    let usage = peers::state(context).usage.clone();
    let answered = all.iter().filter(|(node, _)| summaries.contains_key(node));
    let mut usage =
        Usage::of(answered.filter_map(|(node, id)| Some((*id, usage.get(node)?.clone()?))).collect());
    usage.backup = quorate_control::backup::continuous::agent::status(&access.directory);
    let nodes = peers::state(context).health.clone();
    let answered = all.iter().filter(|(node, _)| summaries.contains_key(node));
    let nodes = BTreeMap::from_iter(answered.filter_map(|(node, id)| Some((*id, nodes.get(node)?.clone()?))));
    if usage.backup.plan.is_none() {
        usage.backup.stopped = nodes.values().filter_map(|node| node.stopped_backup).max();
    }
    usage.warnings.extend(quorate_control::backup::continuous::warning(&usage.backup));
    let mut members: Vec<_> =
        all.into_iter().map(|(node, id)| MemberView { id, summary: summaries.remove(&node) }).collect();
    members.arrange_by_key(|member| member.id);
    let reach = Reach::of(&context.status, &access.directory);
    let reports = Reports { members: &members, usage: &usage, nodes: &nodes };
    let health = health::verdict(context, access, &reach, &reports).await;
    let overview = Overview {
        node: own_id,
        cluster: context.status.facts().cluster,
        bounds: Buckets::bounds().into(),
        members,
        groups: shown(&groups).map(|group| view(group, membership, &leads, reach.nodes)).collect(),
        group_count: groups.all.len() as u64,
        partition: context.status.facts().partition,
        health,
        operations: groups.catalog.unfinished(),
        threads,
        storage,
        usage,
    };
    let body = serde_json::to_string(&overview).expect("plain data") + "\n";
    Response { status: 200, content_type: "application/json", body }
}

/// The member id of a node. A native client has no position among the members, and keeps its number.
pub(super) fn id_of(membership: &Membership, node: NodeId) -> u32 {
    if (1..=NODES_MAX).contains(&usize::from(node.0)) { membership.id_at(node).get() } else { node.0.into() }
}

/// The groups that have per-group metrics.
pub(super) fn shown(groups: &Groups) -> impl Iterator<Item = &Arc<Group>> {
    groups.all.range(..=groups.last_with_metrics()).map(|(_, group)| group)
}

/// Describes a group. `leads` lists the groups that each peer says it leads, for the groups of which this
/// node is no member. `reached` are the nodes that this one reaches.
fn view(
    group: &Group,
    membership: &Membership,
    leads: &SortedMap<NodeId, Vec<u32>>,
    reached: NodeSet,
) -> GroupView {
    let members = match group.id == GROUP_ONE {
        true => membership.nodes().without(membership.witnesses),
        false => group.placement.current.members.without(group.placement.current.witnesses),
    };
    let (id, leader) = (|node| id_of(membership, node), group.status.leader.get() as u8);
    let claimant = members
        .iter()
        .find(|node| !group.is_member && leads.get(node).is_some_and(|led| led.contains(&group.id.0)));
    let leader = claimant.map_or(leader, |node| node.0);
    let is_leaderless = group.class.protocol.capabilities().is_leaderless();
    GroupView {
        id: group.id.0,
        class: group.class.name.clone(),
        prefix: group.class.prefix.clone(),
        protocol: group.class.protocol.name().into(),
        members: members.iter().map(id).collect(),
        // A replica remembers a dead leader until another is elected, which needs a quorum.
        leader: (leader != 0 && !is_leaderless && reached.contains(NodeId(leader)))
            .then(|| id(NodeId(leader))),
        is_leaderless,
    }
}

pub(super) fn summary(
    context: &Context,
    directory: &Directory,
    figures: &Figures,
    commands: &Commands,
) -> Summary {
    let groups = &*directory.latest();
    let progress = |group: &Arc<Group>| ReplicaProgress {
        group: group.id.0,
        commit: group.status.commit.get(),
        applied: group.store.applied.get(),
    };
    let replicas = shown(groups).filter(|group| group.is_member).map(progress).collect();
    let facts = groups::facts(&context.status, groups, groups.first());
    let current = context.membership.latest();
    let id = |node: u8| id_of(&current.membership, NodeId(node));
    let total = |name| figures.total(name, &[]) as u64;
    let stage = |stage: Stage| StageTotals {
        name: stage.name().into(),
        latency: figures.buckets("quorate_stage_seconds", &[("stage", stage.name())]).into(),
    };
    let classes = figures.label_values("quorate_class_batches_total", "class");
    Summary {
        boot: facts.boot,
        uptime: context.status.uptime().as_secs_f64(),
        role: facts.role.clone(),
        groups: facts.groups,
        connections: total("quorate_client_connections"),
        resident_bytes: facts.memory.resident_bytes,
        unlinked: facts.peers.iter().filter(|peer| !peer.up).map(|peer| id(peer.node)).collect(),
        is_fenced: 0 < total("quorate_replicas_fenced"),
        violations: total("quorate_consistency_violations_total"),
        warnings: warnings(&facts, directory),
        evidence: facts.convicted.iter().map(|proof| (id(proof.node), proof.kind.clone())).collect(),
        writes: commands.all.writes,
        reads: commands.all.reads,
        stages: Stage::OF_WRITES.map(stage).into(),
        classes: classes.into_iter().map(|name| class(figures, commands, name)).collect(),
        replicas,
    }
}

fn warnings(facts: &Facts, directory: &Directory) -> Vec<String> {
    let mut warnings = Vec::from_iter(facts.disk_error.as_ref().map(|why| format!("its disk is {why}")));
    warnings.extend([&facts.clock_warning, &facts.snapshot.error].into_iter().flatten().cloned());
    warnings.extend(facts.state_warnings());
    if let Some(view) = &facts.partition {
        let queued = view.queued_writes;
        warnings.extend(view.cut_off());
        warnings.extend((0 < queued).then(|| format!("queued writes that wait for a quorum: {queued}")));
    }
    for FollowerFacts { node, behind, state, .. } in &facts.followers {
        // Under load, a follower that is being replicated to is always a few entries behind.
        let is_linked = facts.peers.iter().any(|peer| peer.node == *node && peer.up);
        if is_linked && 0 < *behind && ["probe", "snapshot"].contains(&state.as_str()) {
            warnings
                .push(format!("its follower at position {node} is {behind} entries behind (state: {state})"));
        }
    }
    let backup = quorate_control::backup::continuous::agent::status(directory);
    warnings
        .extend(backup.error.map(|why| format!("the continuous backup fails: {why}; check its destination")));
    warnings
}

fn class(figures: &Figures, commands: &Commands, name: &str) -> ClassTotals {
    let only = [("class", name)];
    ClassTotals {
        name: name.into(),
        commands: commands.classes.get(name).map_or(0, |counts| counts.reads + counts.writes),
        batches: figures.total("quorate_class_batches_total", &only) as u64,
        failed: figures.total("quorate_class_batches_failed_total", &only) as u64,
        latency: figures.buckets("quorate_class_commit_seconds", &only).into(),
    }
}
