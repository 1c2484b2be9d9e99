//! Builds this node's [`Summary`], and the [`Overview`] of all members. It runs only on request, so an unwatched cluster pays nothing.

use super::peers;
use crate::context::Context;
use crate::groups::{Group, Groups};
use crate::status::groups;
use crate::status::overview::{
    ClassTotals, GroupView, MemberView, Overview, ReplicaProgress, StageTotals, Summary,
};
use crate::status::usage::Usage;
use quorate_core::base::{Arrange, GROUP_ONE, NodeId, SortedMap};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::members::Membership;
use quorate_runtime::http::message::Response;
use quorate_runtime::meter::{Buckets, Figures, Stage};
use serde_json::{Value, json};
use std::sync::Arc;

pub(in crate::admin) async fn overview(context: &Context) -> Response {
    let Some(access) = context.probe.groups() else {
        return Response::text(503, "this node does not serve groups\n");
    };
    let mut summaries = peers::summaries(context, &access.directory).await;
    let (roll, groups) = (context.roster.latest(), access.directory.latest());
    let (membership, config) = (&roll.membership, access.directory.config());
    let (me, own_id) = (config.node.id, config.member_id().get());
    let mut leads = peers::state(context).leads.clone();
    leads.retain(|node, _| summaries.contains_key(node));
    let mut threads = peers::state(context).threads.clone();
    threads.retain(|node, _| summaries.contains_key(node));
    // A node that has yet to join shows itself too.
    let others = membership.nodes().iter().filter(|node| *node != me);
    let all = others.map(|node| (node, membership.id_at(node).get())).chain([(me, own_id)]);
    let all: Vec<_> = all.collect();
    let threads = all.iter().filter_map(|(node, id)| Some((id.to_string(), json!(threads.get(node)?))));
    let threads = Value::from_iter(threads);
    let storage = peers::state(context).storage.clone();
    let storage = Value::from_iter(all.iter().map(|(node, id)| (id.to_string(), json!(storage.get(node)))));
    let usage = peers::state(context).usage.clone();
    let answered = all.iter().filter(|(node, _)| summaries.contains_key(node));
    let mut usage =
        Usage::of(answered.filter_map(|(node, id)| Some((*id, usage.get(node)?.clone()?))).collect());
    usage.backup = crate::control::backup::continuous::agent::status(&access.directory);
    usage.warnings.extend(usage.backup.warning());
    let usage = json!(usage);
    let mut members: Vec<_> =
        all.into_iter().map(|(node, id)| MemberView { id, summary: summaries.remove(&node) }).collect();
    members.arrange_by_key(|member| member.id);
    let overview = Overview {
        node: own_id,
        cluster: context.status.facts().cluster,
        bounds: Buckets::bounds().into(),
        members,
        groups: shown(&groups).map(|group| view(group, membership, &leads)).collect(),
        group_count: groups.all.len() as u64,
        partition: context.status.facts().partition,
    };
    // `Overview` is released, so it cannot get another field.
    let fields = serde_json::to_string(&overview).expect("plain data");
    let operations = json!(groups.catalog.unfinished());
    let body = format!(
        "{{\"operations\":{operations},\"threads\":{threads},\"storage\":{storage},\"usage\":{usage},{}\n",
        &fields[1..]
    );
    Response { status: 200, content_type: "application/json", body }
}

/// A native client has no position among the members.
pub(super) fn id_of(membership: &Membership, node: NodeId) -> u32 {
    if (1..=NODES_MAX).contains(&usize::from(node.0)) { membership.id_at(node).get() } else { node.0.into() }
}

pub(super) fn shown(groups: &Groups) -> impl Iterator<Item = &Arc<Group>> {
    groups.all.range(..=groups.last_with_metrics()).map(|(_, group)| group)
}

fn view(group: &Group, membership: &Membership, leads: &SortedMap<NodeId, Vec<u32>>) -> GroupView {
    let members = match group.id == GROUP_ONE {
        true => membership.nodes().without(membership.witnesses),
        false => group.placement.current.members.without(group.placement.current.witnesses),
    };
    let (id, leader) = (|node| id_of(membership, node), group.told.leader.get() as u8);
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
        leader: (leader != 0 && !is_leaderless).then(|| id(NodeId(leader))),
        is_leaderless,
    }
}

pub(super) fn summary(context: &Context, groups: &Groups, figures: &Figures) -> Summary {
    let progress = |group: &Arc<Group>| ReplicaProgress {
        group: group.id.0,
        commit: group.told.commit.get(),
        applied: group.store.applied.get(),
    };
    let replicas = shown(groups).filter(|group| group.is_member).map(progress).collect();
    let facts = groups::facts(&context.status, groups, groups.first());
    let roll = context.roster.latest();
    let id = |node: u8| id_of(&roll.membership, NodeId(node));
    let total = |name| figures.total(name, &[]) as u64;
    let stage = |stage: Stage| StageTotals {
        name: stage.name().into(),
        latency: figures.buckets("quorate_stage_seconds", &[("stage", stage.name())]).into(),
    };
    let classes = figures.label_values("quorate_class_batches_total", "class");
    let errors =
        [&facts.clock_warning, &facts.disk_error, &facts.snapshot.error].into_iter().flatten().cloned();
    Summary {
        boot: facts.boot,
        uptime: figures.total("quorate_uptime_seconds", &[]),
        role: facts.role.clone(),
        groups: facts.groups,
        connections: total("quorate_client_connections"),
        resident_bytes: facts.memory.resident_bytes,
        unlinked: facts.peers.iter().filter(|peer| !peer.up).map(|peer| id(peer.node)).collect(),
        is_fenced: 0 < total("quorate_replicas_fenced"),
        violations: total("quorate_consistency_violations_total"),
        warnings: errors
            .chain(facts.state_warnings())
            .chain(facts.partition.as_ref().and_then(|view| view.cut_off()))
            .collect(),
        evidence: facts.convicted.iter().map(|proof| (id(proof.node), proof.kind.clone())).collect(),
        writes: total("quorate_write_commands_total"),
        reads: total("quorate_read_commands_total") + total("quorate_read_commands_in_log_total"),
        stages: Stage::ALL.map(stage).into(),
        classes: classes.into_iter().map(|name| class(figures, name)).collect(),
        replicas,
    }
}

fn class(figures: &Figures, name: &str) -> ClassTotals {
    let only = [("class", name)];
    ClassTotals {
        name: name.into(),
        commands: figures.total("quorate_class_commands_total", &only) as u64,
        batches: figures.total("quorate_class_batches_total", &only) as u64,
        failed: figures.total("quorate_class_batches_failed_total", &only) as u64,
        latency: figures.buckets("quorate_class_commit_seconds", &only).into(),
    }
}
