//! The routes that store and release this node's shares of the operator's approvals.
//!
//! An *approval* is a node replacement that the operator has signed in advance, in one or more *stages*. Each
//! node holds a secret share of it. A node releases its share only on its own evidence that the old node is
//! lost or faulty, whatever the healing controller claims.

use super::error;
use super::healing::{Answer, body};
use quorate_catalog::Catalog;
use quorate_control::audit::trail::Trail;
use quorate_control::healing::policy::presigned::{Presigned, Replacement};
use quorate_control::healing::policy::state::State;
use quorate_control::healing::spares::Approved;
use quorate_control::healing::{redundancy, shares};
use quorate_control::members::rules;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{NodeId, NodeSet, SortedSet};
use quorate_core::wire::members::{Member, MemberId};
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::identity::members::plan;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::HealingMode;
use quorate_runtime::http::message::Request;
use quorate_store::commands::system::audit::{self, Register};
use serde_json::{Value, json};
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The groups that one request asks about.
const GROUPS_MAX: usize = 256;

async fn first_stages(directory: &Directory) -> Vec<Presigned> {
    if !directory.needs_signed_nodes() {
        return Vec::new();
    }
    let data = directory.config().node.dir.clone();
    env::unblock(move || shares::first_stages(&data)).await
}

/// The healing state in this node's replica. A witness has none.
async fn local_state(access: &GroupAccess) -> Option<State> {
    let payload = Trail(access).read(audit::Request::Get, true).await.ok()?;
    Some(State::decode(&Register::decode(&payload).value, &access.directory.config().cluster.id.to_string()))
}

/// The approvals with which a replacement could begin now, each as (spare, node to replace, fingerprint).
pub(super) async fn current(directory: &Directory) -> SortedSet<(u32, u32, String)> {
    let parts = first_stages(directory).await;
    let (catalog, now) = (&directory.latest().catalog, &directory.membership().latest().membership);
    let current = parts.iter().filter(|part| part.is_current(catalog, now));
    current.map(|part| (part.replacement.spare, part.replacement.node, part.fingerprint())).collect()
}

/// `GET /healing/approvals`: the spares that the operator has approved at some time, those that need an approval, and the
/// approvals that are current here.
pub(super) async fn list(access: &GroupAccess) -> Value {
    let (directory, now) = (&access.directory, &access.directory.membership().latest().membership);
    // Read before `current`, so that an approval is never reported for a newer state than its own.
    let (version, data) = (directory.latest().catalog.version, directory.config().node.dir.clone());
    let mut parts = first_stages(directory).await;
    parts.extend(env::unblock(move || shares::void_stages(&data)).await);
    let mut approved: Vec<Approved> = parts
        .iter()
        .filter_map(Presigned::terms)
        .map(|it| Approved { spare: it.spare, region: it.region })
        .collect();
    approved.dedup();
    let state = if directory.needs_signed_nodes() { local_state(access).await } else { None };
    let ids = state.iter().flat_map(|state| &state.spares).filter_map(|spare| MemberId::new(spare.id));
    let waits = |id: &MemberId| {
        now.is_free(*id) || (plan::is_member(*id, now) && now.learners.contains(id.position()))
    };
    let needed: Vec<u32> = ids.filter(waits).map(MemberId::get).collect();
    let (cluster, current) = (directory.config().cluster.id.to_string(), current(directory).await);
    json!({ "cluster": cluster, "approved": approved, "needed": needed, "current": current, "epoch": now.epoch,
            "version": version })
}

/// `POST /healing/presigned`
pub(super) async fn store(access: &GroupAccess, request: &Request) -> Answer {
    let (part, directory): (Presigned, _) = (body(request)?, &access.directory);
    let (config, current, version) =
        (directory.config(), directory.membership().latest(), directory.latest().catalog.version);
    let (epoch, now) = (part.replacement.epoch, current.membership.epoch);
    if epoch <= now {
        return Err(error(
            409,
            format!("the request is for epoch {epoch}, but this node is in epoch {now}; repeat the command"),
        ));
    } else if part.stage.as_ref().is_some_and(|stage| stage.base < version) {
        return Err(error(
            409,
            format!("the catalog has reached version {version} meanwhile; repeat the command"),
        ));
    } else if !directory.operator().is_some_and(|operator| part.is_valid(operator, config.node.id)) {
        return Err(error(
            403,
            "the operator has not signed this share for this node; use `quorate ctl members add`",
        ));
    }
    let data = config.node.dir.clone();
    let write = move || {
        let has_left = |id| MemberId::new(id).is_some_and(|id| plan::has_left(id, &current.membership));
        shares::delete(&data, |spare, node| has_left(spare) || has_left(node))?;
        shares::write(&data, &part)
    };
    env::unblock(write).await.map_err(|why| {
        error(500, format!("cannot store the presigned replacement: {why}; check the data directory"))
    })?;
    Ok(json!({}))
}

/// `POST /healing/share?stage=INDEX`
pub(super) async fn release(context: &Context, access: &GroupAccess, request: &Request) -> Answer {
    let (wanted, data): (Replacement, _) = (body(request)?, access.directory.config().node.dir.clone());
    let old = MemberId::new(wanted.node).ok_or_else(|| error(400, "`node` must be a node id"))?;
    let index = request
        .parameter("stage")
        .map_or(Ok(0), str::parse)
        .map_err(|_| error(400, "`stage` must be a number"))?;
    let part = env::unblock(move || shares::read(&data, (wanted.spare, wanted.node), index)).await;
    let catalog = &access.directory.latest().catalog;
    let part = part.filter(|part| part.replacement == wanted && part.is_for(catalog));
    let checked = match part.as_ref().and_then(|part| part.stage.as_ref()) {
        // The catalog has advanced, so the signature of an earlier stage was used, and a quorum has already
        // seen the evidence.
        Some(stage) if stage.base < catalog.version => check_moved(context, catalog, &stage.ends).await,
        _ => check_lost(context, access, old).await,
    };
    checked.map_err(|why| error(409, why))?;
    let part = part.ok_or_else(|| error(409, "this node has no share of that replacement"))?;
    Ok(json!({ "share": part.share }))
}

/// Fails unless this node has proof that member `id` is Byzantine, or has not reached it for
/// `healing.replace_after` and may replace it.
async fn check_lost(context: &Context, access: &GroupAccess, id: MemberId) -> Result<(), String> {
    let (healing, now) =
        (&access.directory.config().healing, &access.directory.membership().latest().membership);
    let position = plan::position_of(id, now)?;
    if redundancy::proven_faulty(&context.status, &access.directory).contains(position) {
        return Ok(());
    }
    let is_lost = |(node, time): (NodeId, Duration)| node == position && healing.replace_after <= time;
    if !context.status.healing.lock().down_for().any(is_lost) {
        return Err(format!(
            "this node has no proof against node {id}, and has not lost it for healing.replace_after"
        ));
    }
    // A released share cannot be revoked, so a node that is down for maintenance must not cause a release.
    match local_state(access).await {
        Some(state) if state.drained.contains(&id.get()) => Err(format!("node {id} is drained")),
        Some(state) if state.mode_in(&access.directory) != HealingMode::Act => {
            Err("the healing mode is not act".into())
        }
        _ => Ok(()),
    }
}

/// Asks the new members of these classes whether they have the state. Replicas delete their old state when a
/// move ends, so this node checks for itself.
async fn check_moved(context: &Context, catalog: &Catalog, classes: &[u32]) -> Result<(), String> {
    let (now, digest) = (&context.membership.latest().membership, &to_hex(&catalog.digest().0));
    let moving = || catalog.moving().filter(|(class, _)| classes.contains(&class.first_group.0));
    let groups: &Vec<(u32, ())> =
        &moving().flat_map(|(class, _)| class.placed_ids()).map(|id| (id, ())).collect();
    let ask = |member: &Member| {
        let (node, client) = (member.id, Client::new(&member.admin, ANSWER_WITHIN, &context.admin_access));
        async move {
            let mut done = SortedSet::new();
            for chunk in groups.chunks(GROUPS_MAX) {
                let body = json!({ "catalog": digest, "groups": chunk }).to_string();
                let Ok(reply) = client.post_body("/catalog/move", body.as_bytes()).await else { break };
                let answer: Value = serde_json::from_str(&reply.body).unwrap_or_default();
                done.extend(answer["done"].as_array().into_iter().flatten().filter_map(Value::as_u64));
            }
            (node, done)
        }
    };
    let hosts =
        now.members.iter().filter(|it| moving().any(|(_, placed)| placed.goal().members.contains(it.id)));
    let reports = env::join_all(hosts.map(ask)).await;
    for (class, placement) in moving() {
        for id in class.placed_ids() {
            let done = reports
                .iter()
                .filter(|(_, done)| done.contains(&u64::from(id)))
                .map(|(node, _)| *node)
                .collect();
            if !rules::missing(class, placement, done, NodeSet::default()).is_empty() {
                return Err(format!("no quorum has confirmed to this node that group {id} has moved"));
            }
        }
    }
    Ok(())
}
