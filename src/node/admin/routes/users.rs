//! `POST /users/reset-default`: the way back in when nobody can log in to change users.

use super::error;
use crate::context::Context;
use crate::sync::bell::once;
use crate::sync::env;
use quorate_core::base::{GROUP_ONE, level};
use quorate_resp::acl::recovery_batch;
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::io::clock;
use serde_json::json;

/// The body is the new password. The caller chooses it, so a retry at another node has the same effect.
pub(in crate::admin) async fn reset_default(context: &Context, request: &Request) -> Response {
    if request.body.is_empty() {
        return error(400, "the body is empty; send the new password in it");
    }
    let has_users = level::GROUPS <= context.status.facts().feature_level;
    let Some(access) = context.probe.groups().filter(|_| has_users) else {
        return error(503, "users need feature level 3; see `quorate ctl feature-level`");
    };
    let (give, take) = once();
    access
        .caller
        .call(GROUP_ONE, recovery_batch(&request.body).into(), true, move |result| give.give(result));
    match take.await {
        Some(Ok(replies)) if replies.bytes.starts_with(b"+") => {
            let routes = access.directory.routes().latest();
            if let Some(delay) = routes.fronts.users().change_delay(&routes, clock::monotonic()) {
                env::sleep(delay).await;
            }
            Response::json(200, &json!({ "user": "default" }))
        }
        Some(Ok(replies)) => {
            error(409, String::from_utf8_lossy(&replies.bytes).trim_matches(['-', '\r', '\n']))
        }
        Some(Err(why)) => {
            error(503, format!("group 1 did not answer ({why:?}); check that a quorum is running"))
        }
        None => error(503, "this node is shutting down"),
    }
}
