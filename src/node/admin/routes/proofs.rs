//! The routes that make a proof for an auditor, and sign one for another node.

use super::error;
use quorate_control::members::Kind;
use quorate_control::proofs::node::{PATH, prove, sign};
use quorate_replica::context::Context;
use quorate_runtime::http::message::{Request, Response};
use serde_json::{from_slice, json};

pub(in crate::admin) async fn answer(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else { return error(503, "the node is starting; try again") };
    let outcome = async {
        Ok::<_, serde_json::Error>(match request.path == PATH {
            true => prove(context, access, from_slice(&request.body)?).await.map(|proof| json!(proof)),
            false => sign(&access.directory, &from_slice(&request.body)?).await,
        })
    };
    match outcome.await {
        Ok(Ok(value)) => Response::json(200, &value),
        Ok(Err(why)) => error(if why.kind == Kind::Usage { 400 } else { 503 }, why.message),
        Err(why) => error(400, format!("the body is invalid: {why}; use `quorate ctl prove`")),
    }
}
