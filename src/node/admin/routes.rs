//! What each path answers. Facts come from the status, the board and the probe; nothing here knows of sockets.

use super::backup;
use super::backup::protocol::{CAPTURE_PATH, SURVEY_PATH};
use super::context::Context;
use super::detection;
use super::flush_delay;
use super::groups;
use super::http::{Method, Request, Response};
use super::members;
use super::probe::{Answer, Ask};
use super::standing;
use super::status::{Convicted, Facts, Status};
use crate::groups::{Group, Groups};
use bytes::Bytes;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, NodeSet};
use quorate_core::limits::NODES_MAX;
use quorate_runtime::meter::{Figures, Metered};
use serde_json::{Value, json};
use std::fmt::Write;
use std::sync::Arc;

const INDEX: &str = "\
GET  /ui                      the console, for a browser
GET  /overview                every member's status, rates and latencies, for the console and `quorate ctl top`
GET  /metrics                 metrics in Prometheus text format
GET  /metrics.json            metrics as JSON, with quantiles
GET  /livez                   liveness: the event loops are running
GET  /readyz                  readiness: clients can be served (?verbose lists each check)
GET  /statusz                 this node's status (?group=ID for another group than 1)
GET  /evidence                evidence of Byzantine behaviour
GET  /suspects                suspected nodes, links, workers and clients, and who suspects whom
GET  /partition               the sides of a partition, cut links and unreachable members
GET  /features?kind=peers     recent features of peers, workers or clients as CSV (&since=MS)
GET  /members                 current membership and its first slot
GET  /members/progress        the members according to this node's replica, and at the leader their progress
GET  /charters                epoch certificate chain
GET  /groups?group=NAME       the groups, or those with one name or id
GET  /catalog                 the committed catalog of groups, encoded
GET  /audit?after=SEQ         the audit trail (&limit=N; &local needs no quorum)
GET  /healing                 the healing mode, incidents and spares
GET  /adapt                   what adaptation has chosen on this node
POST /adapt/permit            store a share of a permitted switch, for `quorate ctl adapt` (bearer token)
POST /healing/mode?to=MODE    set the healing mode: off, advise or act (bearer token)
POST /healing/spares          register a spare, for `quorate ctl members` (bearer token)
POST /leader/transfer?to=N    transfer leadership (&group=ID for another group than 1; bearer token)
POST /members                 submit a reconfiguration request (bearer token)
POST /members/leave?id=N      stop serving clients before a removal, for `quorate ctl members` (bearer token)
POST /drain                   hand over every leadership (?undo ends that; bearer token)
POST /feature-level?excuse=N  raise the feature level without dead members (bearer token)
POST /users/reset-default     give the user `default` all permissions and the password in the body (bearer token)
POST /suspects/scores         the scores of your own model, as one more observer (bearer token)
POST /partition/reports       what an outside monitor reaches, for `quorate ctl monitor` (bearer token)
POST /flush-delay?to=TIME     imitate a slow disk; 0s ends that, and GET shows it (bearer token)
POST /model-quality           report a figure of a model, as JSON with model, metric and value (bearer token)
POST /keys/next               generate this node's next keys (bearer token)
POST /tls/key                 generate this node's next TLS key, for a renewal (bearer token)
POST /tls/certificate         install the certificate for that key (bearer token)
POST /groups                  create a group from JSON (bearer token)
DELETE /groups/NAME           drop a group with its keys (bearer token)
POST /catalog                 publish the next catalog, for `quorate ctl groups` (bearer token)
POST /catalog/prepare         fence and scan a prefix, for `quorate ctl groups` (bearer token)
POST /catalog/move            change the members of other groups, for `quorate ctl members` (bearer token)
POST /catalog/adopt           adopt a committed catalog, for `quorate ctl groups` (bearer token)
POST /backup/survey           the cluster's shape, for `quorate ctl backup` (bearer token)
POST /backup/capture          stream the state of groups, for `quorate ctl backup` (bearer token)
";

/// Answers a request.
pub async fn answer(context: &Context, request: &Request) -> Response {
    let post = matches!(request.method, Method::Post | Method::Delete);
    if detection::has_path(&request.path) {
        return detection::answer(context, request);
    }
    if let Some(response) = super::console::answer(context, request).await {
        return response;
    }
    if let Some(response) = super::partition::answer(context, request) {
        return response;
    }
    if groups::has_path(&request.path) {
        return match allowed(context, request) {
            Err(refusal) if post => refusal,
            _ => groups::answer(context, request).await,
        };
    }
    if request.path == "/healing" || request.path.starts_with("/healing/") {
        return match allowed(context, request) {
            Err(refusal) if post => refusal,
            _ => super::healing::routes::answer(context, request).await,
        };
    }
    if matches!(request.path.as_str(), "/adapt" | "/adapt/permit") {
        return super::adapt::routes::answer(context, request, allowed(context, request)).await;
    }
    match (request.path.as_str(), post) {
        ("/", false) => Response::text(200, INDEX),
        ("/metrics", false) => metrics(context),
        ("/metrics.json", false) => Response::json(200, &figures(context).to_json()),
        ("/livez", false) => live(&context.status),
        ("/readyz", false) => ready(context, request).await,
        ("/statusz", false) => status(context, request),
        ("/evidence", false) => Response::json(200, &evidence(&context.status)),
        ("/members", false) => members::show(context, request),
        ("/members/progress", false) => members::progress(context).await,
        ("/audit", false) => super::audit::routes::list(context, request).await,
        ("/audit", true) => Response::text(405, "use GET\n"),
        ("/charters", false) => members::charters(context),
        ("/flush-delay", _) => flush_delay::answer(context, request),
        (SURVEY_PATH, true) => match allowed(context, request) {
            Ok(()) => backup::survey(context).await,
            Err(refusal) => refusal,
        },
        (SURVEY_PATH | CAPTURE_PATH | "/users/reset-default", false) => Response::text(405, "use POST\n"),
        (
            "/leader/transfer"
            | "/members"
            | "/members/leave"
            | "/drain"
            | "/keys/next"
            | "/feature-level"
            | "/users/reset-default",
            true,
        ) => match allowed(context, request) {
            Ok(()) => change(context, request).await,
            Err(refusal) => refusal,
        },
        ("/leader/transfer" | "/members/leave" | "/drain" | "/keys/next" | "/feature-level", false) => {
            Response::text(405, "use POST\n")
        }
        (
            "/" | "/metrics" | "/metrics.json" | "/livez" | "/readyz" | "/statusz" | "/evidence"
            | "/charters" | "/members/progress",
            true,
        ) => Response::text(405, "use GET\n"),
        _ => Response::text(404, format!("no such path; the paths are:\n{INDEX}")),
    }
}

/// What changes something. Whoever asks may.
async fn change(context: &Context, request: &Request) -> Response {
    if request.path == "/members"
        && let Err(refusal) = groups::check_members(context, request)
    {
        return refusal;
    }
    match request.path.as_str() {
        "/members" => members::amend(context, request).await,
        "/members/leave" => members::leave(context, request),
        "/drain" => members::drain(context, request).await,
        "/keys/next" => members::make_keys(context),
        "/feature-level" => excuse(context, request).await,
        "/users/reset-default" => super::users::reset_default(context, request).await,
        _ => transfer(context, request).await,
    }
}

pub(super) fn figures(context: &Context) -> Figures {
    let mut figures = context.board.figures();
    let node = context.status.facts().node.to_string();
    let mut own = Figures::new(&[("node", &node)]);
    context.own.iter().for_each(|source| source.report(&mut own));
    context.status.model_quality.report(&mut own);
    figures.merge(&own);
    figures
}

fn metrics(context: &Context) -> Response {
    let body = figures(context).to_prometheus();
    Response { status: 200, content_type: "text/plain; version=0.0.4; charset=utf-8", body }
}

/// Only whether the event loops turn: a supervisor restarts by this answer, and a restart cures neither a lost quorum nor a lag.
fn live(status: &Status) -> Response {
    let stalled = status.stalled();
    if stalled.is_empty() {
        return Response::text(200, "ok\n");
    }
    let mut body = String::new();
    for (core, still) in stalled {
        let _ =
            writeln!(body, "the event loop of core {core} has been stalled for {:.1} s", still.as_secs_f64());
    }
    Response::text(503, body)
}

async fn ready(context: &Context, request: &Request) -> Response {
    let (facts, verbose) = (context.status.facts(), request.parameter("verbose").is_some());
    let mut checks = vec![leader_known(&facts), applied(&facts, context.applied_lag_max), disk(&facts)];
    if context.roster.latest().membership.witnesses.contains(NodeId(facts.node)) {
        checks.retain(|(name, _)| *name != "applied");
        let role = Err("a witness serves no clients; ?exclude=role checks only its health".to_string());
        checks.extend((request.parameter("exclude") != Some("role")).then_some(("role", role)));
    } else {
        let read = match checks[0].1 {
            // Without a leader the read would only wait for its time-out.
            Err(_) => Err("not tried without a leader".to_string()),
            // Without a leader check, this is the only one that shows a missing quorum.
            Ok(_) if facts.is_leaderless() => context
                .ask(Ask::LinearizableRead)
                .await
                .map_err(|why| format!("{why}; check that a quorum is running")),
            Ok(_) => context.ask(Ask::LinearizableRead).await,
        };
        checks.push(("read", read));
    }
    let groups = context.probe.groups().map(|access| access.directory.latest());
    if let Some(groups) = groups.filter(|groups| 1 < groups.all.len() || 1 < facts.shards) {
        checks.push(("shards", standing::readiness(&context.status, &groups)));
    }
    if context
        .probe
        .groups()
        .is_some_and(|access| access.directory.routes().latest().fronts.are_reads_stopped())
    {
        checks.push((
            "healing",
            Err("this node is isolated and serves no reads; see GET /healing".to_string()),
        ));
    }
    let ready = checks.iter().all(|(_, outcome)| outcome.is_ok());
    // It explains a failed check. On its own it could be out of date.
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

type Check = (&'static str, Result<String, String>);

fn leader_known(facts: &Facts) -> Check {
    let outcome = match facts.leader {
        Some(leader) => Ok(format!("node {leader} leads {}", facts.reign())),
        None if facts.is_leaderless() => Ok("the protocol needs none".to_string()),
        None if facts.role.is_empty() => Err("recovering the log".to_string()),
        None => Err(format!("no leader is known in {}", facts.reign())),
    };
    ("leader", outcome)
}

fn applied(facts: &Facts, lag_max: u64) -> Check {
    let lag = facts.commit.saturating_sub(facts.applied);
    let fact = format!("applied {} of {} committed slots", facts.applied, facts.commit);
    ("applied", if lag <= lag_max { Ok(fact) } else { Err(format!("{fact}, allowed lag {lag_max}")) })
}

fn disk(facts: &Facts) -> Check {
    ("disk", facts.disk_error.clone().map_or(Ok("no error".to_string()), Err))
}

type Chosen = (Arc<Groups>, Arc<Group>);

/// The node's groups, and the one that the parameter `group` names, which is 1 by default. `None` if the probe reaches only group 1.
fn chosen_group(context: &Context, request: &Request) -> Result<Option<Chosen>, Response> {
    let id = match request.parameter("group") {
        None => GROUP_ONE,
        Some(text) => GroupId(text.parse().map_err(|_| {
            Response::text(400, format!("`group` must be a group id, not {text:?}; GET /groups lists them\n"))
        })?),
    };
    let groups = context.probe.groups().map(|access| access.directory.latest());
    match groups.and_then(|groups| Some((groups.clone(), groups.all.get(&id)?.clone()))) {
        None if id != GROUP_ONE => {
            let error = format!("this node knows no group {id}; `quorate ctl groups list` lists them");
            Err(Response::json(404, &json!({ "error": error })))
        }
        found => Ok(found),
    }
}

/// What `/statusz` prints: the facts, and what only this plane knows.
fn status(context: &Context, request: &Request) -> Response {
    let status = &*context.status;
    let mut value = json!(match chosen_group(context, request) {
        Ok(Some((groups, group))) => standing::facts(status, &groups, &group),
        Ok(None) => status.facts(),
        Err(refusal) => return refusal,
    });
    value["region"] = json!(context.probe.groups().and_then(|access| access.directory.config().region()));
    value["uptime_seconds"] = json!(status.uptime().as_secs());
    let stalled = status.stalled();
    let cores = stalled.iter().map(|(core, still)| json!({ "core": core, "seconds": still.as_secs() }));
    value["stalled_cores"] = cores.collect();
    Response::json(200, &value)
}

/// What `quorate ctl evidence` reads: each proof as hexadecimal digits, so that it can be kept and checked elsewhere.
fn evidence(status: &Status) -> Value {
    let one = |(convicted, proof): (Convicted, Bytes)| json!({ "node": convicted.node, "kind": convicted.kind, "proof": to_hex(&proof) });
    json!({ "node": status.facts().node, "evidence": status.proofs().into_iter().map(one).collect::<Vec<_>>() })
}

pub(super) fn allowed(context: &Context, request: &Request) -> Result<(), Response> {
    let Some(token) = &context.token else {
        return Err(Response::text(401, "this node has no admin token, so it accepts no changes\n"));
    };
    match &request.bearer {
        Some(shown) if token.matches(shown) => Ok(()),
        Some(_) => Err(Response::text(401, "wrong token\n")),
        None => {
            Err(Response::text(401, "send the token that `quorate init` wrote as: Authorization: Bearer\n"))
        }
    }
}

async fn transfer(context: &Context, request: &Request) -> Response {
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

async fn excuse(context: &Context, request: &Request) -> Response {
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

fn outcome(answer: Answer) -> Response {
    match answer {
        Ok(fact) => Response::json(202, &json!({ "outcome": fact })),
        Err(why) => Response::json(409, &json!({ "error": why })),
    }
}
