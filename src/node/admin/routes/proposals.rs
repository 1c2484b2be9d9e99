//! The routes by which organisations submit proposals, and nodes exchange their signatures of each step.

use super::error;
use quorate_control::members::Kind;
use quorate_control::organisations::agent;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_replica::context::Context;
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Method, Request, Response};
use serde_json::json;
use std::time::Duration;

/// How long a request for a signature waits for this node to reach that step.
const SHARE_WITHIN: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(5);

pub(in crate::admin) async fn answer(context: &Context, request: &Request) -> Response {
    let Some(directory) = context.probe.groups().map(|access| &access.directory) else {
        return error(503, "the node is starting; try again");
    };
    if request.method == Method::Post {
        return match agent::accept(directory, &String::from_utf8_lossy(&request.body)) {
            Ok(id) => Response::json(202, &json!({ "proposal": to_hex(&id) })),
            Err(why) => error(if why.kind == Kind::Unhealthy { 503 } else { 409 }, why.message),
        };
    }
    let Some(message) = request.parameter("message") else {
        return Response::json(200, &agent::status(context, directory));
    };
    let Some((key, message)) = agent::delegate(context).zip(from_hex(message)) else {
        return error(409, "this node has no delegate key, or `message` is not hexadecimal");
    };
    match env::poll(SHARE_WITHIN, PAUSE, async || agent::share(directory, &key, &message), Option::is_some)
        .await
    {
        Some(signature) => Response::json(
            200,
            &json!({ "key": key.public().to_string(), "signature": to_hex(&signature.0) }),
        ),
        None => error(404, "this node has not signed that step"),
    }
}
