//! The routes of the node itself: metrics, health, status, evidence, leadership and the feature level.

use super::error;
use bytes::Bytes;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, NodeSet};
use quorate_core::limits::NODES_MAX;
use quorate_replica::context::Context;
use quorate_replica::groups::capacity::Capacity;
use quorate_replica::groups::{Group, Groups};
use quorate_replica::probe::{Answer, Ask};
use quorate_replica::status::groups::{facts, readiness};
use quorate_replica::status::{Facts, ProvenFault, Status};
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::meter::{Figures, Metered};
use serde_json::{Value, json};
use std::fmt::Write;
use std::sync::Arc;

pub(in crate::admin) fn figures(context: &Context) -> Figures {
    let mut figures = context.board.figures();
    let node = context.status.facts().node.to_string();
    let mut own = Figures::new(&[("node", &node)]);
    context.own.iter().for_each(|source| source.report(&mut own));
    context.status.model_quality.report(&mut own);
    context.status.health.report(&mut own);
    figures.merge(&own);
    figures
}

pub(super) fn metrics(context: &Context) -> Response {
    let body = figures(context).to_prometheus();
    Response { status: 200, content_type: "text/plain; version=0.0.4; charset=utf-8", body }
}

/// `GET /livez` checks only that the event loops run. A supervisor restarts the node if it fails, and a
/// restart cures neither a lost quorum nor a lag.
pub(super) fn live(status: &Status) -> Response {
    let stalled = status.stalled();
    if stalled.is_empty() {
        return Response::text(200, "ok\n");
    }
    let mut body = String::new();
    for (core, stalled_for) in stalled {
        let _ = writeln!(
            body,
            "the event loop of core {core} has been stalled for {:.1} s",
            stalled_for.as_secs_f64()
        );
    }
    Response::text(503, body)
}

pub(super) async fn ready(context: &Context, request: &Request) -> Response {
    let (facts, verbose) = (context.status.facts(), request.parameter("verbose").is_some());
    let mut checks =
        vec![leader_known(&facts), applied(&facts, context.applied_lag_max), disk(context, &facts)];
    if context.membership.latest().membership.witnesses.contains(NodeId(facts.node)) {
        checks.retain(|(name, _)| *name != "applied");
        let role = Err("a witness serves no clients; ?exclude=role checks only its health".to_string());
        checks.extend((request.parameter("exclude") != Some("role")).then_some(("role", role)));
    } else {
        let read = match checks[0].1 {
            // Without a leader the read would only wait for its time-out.
            Err(_) => Err("not tried without a leader".to_string()),
            // A leaderless protocol has no leader check, so only this read shows a missing quorum.
            Ok(_) if facts.is_leaderless() => context
                .ask(Ask::LinearizableRead)
                .await
                .map_err(|why| format!("{why}; check that a quorum is running")),
            Ok(_) => context.ask(Ask::LinearizableRead).await,
        };
        checks.push(("read", read));
        if let Err(why) = quorate_core::base::level::check_served(facts.feature_level) {
            checks.push(("level", Err(why)));
        }
    }
    let groups = context.probe.groups().map(|access| access.directory.latest());
    if let Some(groups) = groups.filter(|groups| 1 < groups.all.len() || 1 < facts.shards) {
        checks.push(("shards", readiness(&context.status, &groups)));
    }
    if context
        .probe
        .groups()
        .is_some_and(|access| access.directory.routes().latest().front_ends.are_reads_stopped())
    {
        checks.push((
            "healing",
            Err("this node is isolated and serves no reads; see GET /healing".to_string()),
        ));
    }
    checks.extend(store(context).into_iter().chain(client_port(context)));
    let ready = checks.iter().all(|(_, outcome)| outcome.is_ok());
    // The network split is only shown to explain a failed check. On its own it could be out of date.
    let cut_off = facts.partition.as_ref().and_then(|view| view.cut_off()).filter(|_| !ready);
    checks.extend(cut_off.map(|why| ("quorum", Err(why))));
    let mut body = String::new();
    for (name, outcome) in &checks {
        match outcome {
            Ok(fact) if verbose => drop(writeln!(body, "[+] {name}: {fact}")),
            Ok(_) => {}
            Err(why) => drop(writeln!(body, "[-] {name}: {why}")),
        }
    }
    if let Some(warning) = facts.clock_warning.as_ref().filter(|_| verbose) {
        let _ = writeln!(body, "[!] clock: {warning}");
    }
    body.push_str(if ready { "ready\n" } else { "not ready\n" });
    Response::text(if ready { 200 } else { 503 }, body)
}

/// The name of a readiness check, and a sentence on why it has passed or failed.
type Check = (&'static str, Result<String, String>);

/// Checks for stalled stores. This check is listed only when it fails.
fn store(context: &Context) -> Option<Check> {
    let groups = context.probe.groups()?.directory.latest();
    let hosted = groups.all.values().filter(|group| group.is_member);
    let mut stalls = hosted.filter_map(|group| Some(group.usage.stall.get()?.describe(group.id)));
    let (first, others) = (stalls.next()?, stalls.count());
    Some(("store", Err(if others == 0 { first } else { format!("{first} ({others} more groups wait)") })))
}

/// Checks that the client port is open. This check is listed only when it fails.
fn client_port(context: &Context) -> Option<Check> {
    let front_ends = &context.probe.groups()?.directory.routes().latest().front_ends;
    let why = match (front_ends.is_removed(), front_ends.is_closed()) {
        (true, _) => "this node was removed from the cluster; stop it",
        (_, true) => {
            "the client port is closed, because the node is stopping or leaving; restart it if it is to stay"
        }
        _ => return None,
    };
    Some(("clients", Err(why.to_string())))
}

fn leader_known(facts: &Facts) -> Check {
    let outcome = match facts.leader {
        Some(leader) => Ok(format!("node {leader} leads {}", facts.epoch_term())),
        None if facts.is_leaderless() => Ok("the protocol needs none".to_string()),
        None if facts.role.is_empty() => Err("recovering the log".to_string()),
        None => Err(format!("no leader is known in {}", facts.epoch_term())),
    };
    ("leader", outcome)
}

fn applied(facts: &Facts, lag_max: u64) -> Check {
    let lag = facts.commit.saturating_sub(facts.applied);
    let fact = format!("applied {} of {} committed slots", facts.applied, facts.commit);
    ("applied", if lag <= lag_max { Ok(fact) } else { Err(format!("{fact}, allowed lag {lag_max}")) })
}

/// Checks the disk. It passes if the cluster's disks are all full, because a load balancer must still forward
/// deletions then.
fn disk(context: &Context, facts: &Facts) -> Check {
    let is_shared = || context.probe.groups().is_some_and(|access| access.directory.shares_full_disk());
    let outcome = |why| if is_shared() { Ok(why) } else { Err(why) };
    ("disk", facts.disk_error.clone().map_or(Ok("no error".to_string()), outcome))
}

type Chosen = (Arc<Groups>, Arc<Group>);

/// The node's groups, and the one that the parameter `group` names, which is 1 by default. `None` if the probe reaches only group 1.
pub(super) fn chosen_group(context: &Context, request: &Request) -> Result<Option<Chosen>, Response> {
    let id = match request.parameter("group") {
        None => GROUP_ONE,
        Some(text) => GroupId(text.parse().map_err(|_| {
            Response::text(400, format!("`group` must be a group id, not {text:?}; GET /groups lists them\n"))
        })?),
    };
    let groups = context.probe.groups().map(|access| access.directory.latest());
    match groups.and_then(|groups| Some((groups.clone(), groups.all.get(&id)?.clone()))) {
        None if id != GROUP_ONE => {
            let why = format!("this node knows no group {id}; `quorate ctl groups list` lists them");
            Err(error(404, why))
        }
        found => Ok(found),
    }
}

/// `GET /statusz`: the published status, and the fields that only the admin thread knows.
pub(super) fn status(context: &Context, request: &Request) -> Response {
    let status = &*context.status;
    let mut value = json!(match chosen_group(context, request) {
        Ok(Some((groups, group))) => facts(status, &groups, &group),
        Ok(None) => status.facts(),
        Err(refusal) => return refusal,
    });
    value["region"] = json!(context.probe.groups().and_then(|access| access.directory.config().region()));
    value["capacity"] = json!(context.probe.groups().map(|access| Capacity::of(&access.directory)));
    value["uptime_seconds"] = json!(status.uptime().as_secs());
    let stalled = status.stalled();
    let cores =
        stalled.iter().map(|(core, stalled_for)| json!({ "core": core, "seconds": stalled_for.as_secs() }));
    value["stalled_cores"] = cores.collect();
    Response::json(200, &value)
}

/// `GET /evidence`, for `quorate ctl evidence`. Each proof is in hexadecimal, so that it can be saved and
/// verified elsewhere.
pub(super) fn evidence(status: &Status) -> Value {
    let one = |(fault, proof): (ProvenFault, Bytes)| json!({ "node": fault.node, "kind": fault.kind, "proof": to_hex(&proof) });
    json!({ "node": status.facts().node, "evidence": status.proofs().into_iter().map(one).collect::<Vec<_>>() })
}

pub(super) async fn transfer(context: &Context, request: &Request) -> Response {
    let to = match request.parameter("to").map(str::parse::<u8>) {
        None => None,
        Some(Ok(node)) if 0 < node => Some(NodeId(node)),
        Some(_) => return Response::text(400, "`to` must be a node id\n"),
    };
    outcome(match chosen_group(context, request) {
        Ok(Some((_, group))) => context.wait_for(|give| context.probe.transfer_in(group.id, to, give)).await,
        Ok(None) => context.ask(Ask::TransferLeader { to }).await,
        Err(refusal) => return refusal,
    })
}

/// `POST /feature-level?excuse=N`: raises the feature level without waiting for these dead members.
pub(super) async fn excuse(context: &Context, request: &Request) -> Response {
    let id =
        |text: &str| text.parse().ok().filter(|id| (1..=NODES_MAX).contains(&usize::from(*id))).map(NodeId);
    match request.parameter("excuse").and_then(|ids| ids.split(',').map(id).collect::<Option<NodeSet>>()) {
        Some(nodes) => outcome(context.ask(Ask::Excuse { nodes }).await),
        None => Response::text(
            400,
            format!("`excuse` must list node ids from 1 to {NODES_MAX}, separated by commas\n"),
        ),
    }
}

pub(super) fn outcome(answer: Answer) -> Response {
    match answer {
        Ok(fact) => Response::json(202, &json!({ "outcome": fact })),
        Err(why) => error(409, why),
    }
}
