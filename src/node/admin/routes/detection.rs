//! The routes of fault detection: `GET /suspects` shows its report, `POST /suspects/scores` takes the scores
//! of an outside detector, and `GET /features` exports its measurements as CSV.

use super::error;
use quorate_control::detection::id_of;
use quorate_core::base::{NodeId, SortedMap};
use quorate_learn::detect::{Opinion, Row, Suspicion, THRESHOLD};
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_runtime::http::message::{Request, Response};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

const TTL_SECONDS_DEFAULT: u64 = 60;
const TTL_SECONDS_MAX: u64 = 3600;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Posted {
    scores: Vec<PostedScore>,
    ttl_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PostedScore {
    node: u32,
    score: f64,
}

pub(in crate::admin) fn answer(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else { return error(503, "this node does not detect faults") };
    let directory = &access.directory;
    match request.path.as_str() {
        "/features" => features(directory, request),
        "/suspects/scores" => post(directory, &request.body),
        _ => Response::json(200, &suspects(directory)),
    }
}

/// Three decimals, without the noise of an `f32`.
fn rounded(value: f32) -> f64 {
    (f64::from(value) * 1000.0).round() / 1000.0
}

fn with(suspicion: &Suspicion, mut subject: Value) -> Value {
    subject["score"] = json!(rounded(suspicion.score));
    subject["cause"] = json!(suspicion.cause);
    subject["since"] = json!(suspicion.since);
    subject["explanation"] = json!(suspicion.explanation);
    subject
}

fn list<T>(all: &[T], one: impl Fn(&T) -> Value) -> Value {
    all.iter().map(one).collect()
}

fn suspects(directory: &Directory) -> Value {
    let (report, current, config) =
        (directory.detection().report(), directory.membership().latest(), directory.config());
    let id = |node: &u8| json!(id_of(&current.membership, *node));
    let opinion = |one: &Opinion| {
        let cause = (THRESHOLD <= one.score).then_some(one.cause);
        json!({ "node": id(&one.node), "score": rounded(one.score), "cause": cause, "rtt_ms": one.rtt_ms.map(rounded) })
    };
    let row = |row: &Row| json!({ "observer": row.observer.as_ref().map_or(json!("external"), id), "peers": list(&row.opinions, opinion) });
    json!({
        "node": config.member_id().get(),
        "active": report.is_active,
        "detector": config.detector,
        "at": report.at,
        "quorum": report.quorum,
        "suspects": list(&report.suspects, |one| {
            with(&one.suspicion, json!({ "node": id(&one.node), "observers": list(&one.observers, id) }))
        }),
        "links": list(&report.links, |one| {
            with(&one.suspicion, json!({ "nodes": list(&one.nodes, id), "observers": list(&one.observers, id) }))
        }),
        "workers": list(&report.workers, |one| with(&one.suspicion, json!({ "model": one.model, "worker": one.worker }))),
        "clients": list(&report.clients, |one| with(&one.suspicion, json!({ "client": one.client, "address": one.address }))),
        "matrix": list(&report.matrix, row),
    })
}

fn features(directory: &Directory, request: &Request) -> Response {
    let (kind, since) =
        (request.parameter("kind").unwrap_or("peers"), request.parameter("since").unwrap_or("0"));
    let Ok(since_ms) = since.parse() else {
        return error(400, format!("`since` must be milliseconds since the Unix epoch, not {since:?}"));
    };
    match directory.detection().history().csv(kind, directory.config().member_id().get(), since_ms) {
        Some(body) => Response { status: 200, content_type: "text/csv; charset=utf-8", body },
        None => error(400, format!("`kind` must be peers, observers, workers or clients, not {kind:?}")),
    }
}

fn post(directory: &Directory, body: &[u8]) -> Response {
    let (scores, ttl_seconds) = match parse(directory, body) {
        Ok(parsed) => parsed,
        Err(why) => return error(400, why),
    };
    if !directory.detection().report().is_active {
        return error(409, "detection is not running on this node; it needs a detection.detector");
    }
    for (node, score) in &scores {
        directory.detection().posted.push((*node, *score, Duration::from_secs(ttl_seconds)));
    }
    Response::json(200, &json!({ "accepted": scores.len(), "ttl_seconds": ttl_seconds }))
}

fn parse(directory: &Directory, body: &[u8]) -> Result<(SortedMap<NodeId, f32>, u64), String> {
    let example = r#"{"scores":[{"node":2,"score":0.9}],"ttl_seconds":60}"#;
    let posted: Posted =
        serde_json::from_slice(body).map_err(|why| format!("{why}; send JSON like {example}"))?;
    let ttl_seconds = posted.ttl_seconds.unwrap_or(TTL_SECONDS_DEFAULT);
    if !(1..=TTL_SECONDS_MAX).contains(&ttl_seconds) {
        return Err(format!("`ttl_seconds` is {ttl_seconds}, but it must be from 1 to {TTL_SECONDS_MAX}"));
    }
    let (current, mut scores) = (directory.membership().latest(), SortedMap::new());
    for PostedScore { node, score } in posted.scores {
        let position = current.membership.nodes().iter().find(|at| id_of(&current.membership, at.0) == node);
        let position = position
            .ok_or_else(|| format!("node {node} is not a member; `quorate ctl members` lists them"))?;
        if !(0.0..=1.0).contains(&score) {
            return Err(format!("the score of node {node} is {score}, but it must be from 0 to 1"));
        }
        if scores.insert(position, score as f32).is_some() {
            return Err(format!("node {node} has two scores; send one"));
        }
    }
    Ok((scores, ttl_seconds))
}
