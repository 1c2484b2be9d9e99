//! The routes by which an operator changes users without logging in.

use super::error;
use bytes::Bytes;
use quorate_control::audit::trail::Trail;
use quorate_control::healing::policy::state::State;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GROUP_ONE, ReadMode};
use quorate_replica::context::Context;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::bell::once;
use quorate_replica::sync::env;
use quorate_resp::acl::{REPLACE, recovery_batch};
use quorate_resp::{Op, batch, read};
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::io::clock;
use quorate_store::commands::system::audit::{self, Register};
use serde_json::json;

/// `POST /users/reset-default`. The body is the new password. The caller chooses it, so a retry at another node has the same effect.
pub(in crate::admin) async fn reset_default(
    context: &Context,
    request: &Request,
) -> Result<Response, Response> {
    if request.body.is_empty() {
        return Err(error(400, "the body is empty; send the new password in it"));
    }
    change(access(context)?, recovery_batch(&request.body)).await?;
    Ok(Response::json(200, &json!({ "user": "default" })))
}

/// `POST /catalog/users`: stores the table in the body if the catalog has its digest. Without a body, it returns the table and the
/// healing mode that group 1 holds.
pub(in crate::admin) async fn exchange(context: &Context, request: &Request) -> Result<Response, Response> {
    let (access, mut commands) = (access(context)?, Vec::new());
    if !request.body.is_empty() {
        batch::write(&mut commands, Op::SetAcl, 0, [REPLACE, &request.body].into_iter());
        return change(access, commands).await.map(|()| Response::json(200, &json!({ "stored": true })));
    }
    // A version is either 0 or a timestamp, so version 1 never matches and the reply includes the table.
    batch::write(&mut commands, Op::Users, 0, [&1_u64.to_le_bytes()[..]].into_iter());
    let users = read::bulk(&call(access, commands, false).await?).map(to_hex);
    let register = Trail(access)
        .call(audit::Request::Get, ReadMode::Linearizable)
        .await
        .map_err(|why| error(503, why))?;
    let state =
        State::decode(&Register::decode(&register).value, &access.directory.config().cluster.id.to_string());
    Ok(Response::json(200, &json!({ "users": users, "healing": state.mode })))
}

fn access(context: &Context) -> Result<&GroupAccess, Response> {
    let access = context.probe.groups().ok_or_else(|| error(503, "the node is starting; try again"))?;
    access.directory.check_served().map_err(|why| error(503, why))?;
    Ok(access)
}

/// Writes a change of the users to group 1, and then waits until other nodes can no longer be using the old
/// ones.
async fn change(access: &GroupAccess, batch: Vec<u8>) -> Result<(), Response> {
    call(access, batch, true).await?;
    let routes = access.directory.routes().latest();
    if let Some(delay) = routes.front_ends.users().change_delay(&routes, clock::monotonic()) {
        env::sleep(delay).await;
    }
    Ok(())
}

async fn call(access: &GroupAccess, batch: Vec<u8>, is_write: bool) -> Result<Bytes, Response> {
    let (give, take) = once();
    access.caller.call(GROUP_ONE, batch.into(), is_write, move |result| give.give(result));
    match take.await {
        Some(Ok(replies)) if replies.bytes.starts_with(b"-") => {
            Err(error(409, String::from_utf8_lossy(&replies.bytes).trim_matches(['-', '\r', '\n'])))
        }
        Some(Ok(replies)) => Ok(replies.bytes),
        Some(Err(why)) => {
            Err(error(503, format!("group 1 did not answer ({why:?}); check that a quorum is running")))
        }
        None => Err(error(503, "this node is shutting down")),
    }
}
