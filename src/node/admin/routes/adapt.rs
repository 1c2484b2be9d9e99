//! `GET /adapt` and `POST /adapt/permit`. A permit is this node's share of the operator's advance approval of
//! a protocol switch. It is stored as `permits/VERSION.json` in the data directory.

use super::error;
use quorate_catalog::Class;
use quorate_control::adapt::permit_file::write_permit;
use quorate_control::adapt::{timeouts, tuned};
use quorate_core::base::{NodeId, lock};
use quorate_learn::adapt::batching::SETTINGS;
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::groups::permit::Permit;
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Method, Request, Response};
use serde_json::{Value, json};
use std::sync::atomic::Ordering::Relaxed;

pub(super) async fn answer(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else { return error(503, "this node does not adapt") };
    match request.method {
        Method::Post => {
            store(context, &access.directory, &request.body).await.unwrap_or_else(|refusal| refusal)
        }
        _ => Response::json(200, &show(context, &access.directory)),
    }
}

fn show(context: &Context, directory: &Directory) -> Value {
    let (config, groups, current) = (directory.config(), directory.latest(), directory.membership().latest());
    let class = |class: &Class| {
        let tuning = tuned(&groups, class).next().map(|(_, tuning)| tuning);
        let adapted = tuning.map(|it| it.timeout_ms.load(Relaxed)).filter(|ms| 0 < *ms);
        let replica = tuning.map(|it| it.read_replica.load(Relaxed)).filter(|node| 0 < *node);
        json!({
            "name": class.name,
            "timeout_ms": timeouts::configured_ms(config, class).map(|configured| adapted.unwrap_or(configured)),
            "batching": SETTINGS[tuning.map_or(0, |it| it.batching.load(Relaxed))].name,
            "read_replica": replica.map(|node| current.membership.id_at(NodeId(node)).get()),
        })
    };
    let adapt = &config.adapt;
    json!({
        "node": config.member_id().get(),
        "parts": { "timeouts": adapt.timeouts, "leaders": adapt.leaders, "reads": adapt.reads, "batching": adapt.batching, "protocol": adapt.protocol },
        "classes": groups.catalog.active().filter(|it| groups.catalog.named(&it.name) == Some(it)).map(class).collect::<Vec<_>>(),
        "permit": *lock(&context.status.adapt.permit),
    })
}

async fn store(context: &Context, directory: &Directory, body: &[u8]) -> Result<Response, Response> {
    let (config, current) = (directory.config(), directory.latest().catalog.version);
    let permit: Permit = serde_json::from_slice(body)
        .map_err(|why| error(400, format!("the body is invalid: {why}; use `quorate ctl adapt permit`")))?;
    if !config.adapt.protocol {
        return Err(error(
            409,
            "adapt.protocol is off on this node; set `adapt = true` on every node, and restart them",
        ));
    } else if !directory.operator().is_some_and(|operator| permit.is_valid(operator, config.node.id)) {
        return Err(error(
            403,
            "the operator has not signed this share for this node; use `quorate ctl adapt permit`",
        ));
    } else if permit.step.version <= current {
        return Err(error(
            409,
            format!("the catalog has reached version {current} meanwhile; repeat the command"),
        ));
    }
    let data = config.node.dir.clone();
    let written = env::unblock(move || write_permit(&data, &permit, current)).await;
    written.map_err(|why| error(500, format!("cannot store the permit: {why}; check the data directory")))?;
    context.status.adapt.has_new_permit.store(true, Relaxed);
    Ok(Response::json(200, &json!({})))
}
