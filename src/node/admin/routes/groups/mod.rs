//! The routes that list, create and drop groups.
//!
//! - `list`: `GET /groups`, and `GET /catalog/switch`, with which `quorate ctl groups set-protocol` follows a switch.
//! - `change`: `POST /groups` and `DELETE /groups/NAME`. The node carries out the whole change, so it cannot need a signature.
//! - `steps`: the routes under `/catalog`. Each is one step of a change that `quorate ctl groups` drives and signs.
//! - `moves`: `POST /catalog/move`, with which `quorate ctl members` changes the members of groups other than group 1.
//! - `resize`: `POST /catalog/resize`, which fences and copies groups.
//! - `restore`: `POST /catalog/restore`, which passes the keys of a backup to new groups.
//! - `drive`: sends the calls of a procedure.

mod change;
mod drive;
mod list;
mod moves;
mod resize;
mod restore;
mod sizes;
mod steps;

use super::error;
use quorate_catalog::change::{ChangeError, Cluster, Nodes};
use quorate_catalog::clients::with_client_keys;
use quorate_catalog::{Catalog, Class};
use quorate_core::base::{GROUP_ONE, NodeSet};
use quorate_core::crypto::VerifyingKey;
use quorate_core::wire::members::{ReconfigRequest, Signed};
use quorate_replica::context::Context;
use quorate_replica::probe::GroupAccess;
use quorate_runtime::http::message::{Method, Request, Response};
use quorate_store::routing::ProcedureError;
use std::sync::Arc;

/// The response on success, or the error response.
type Answer = Result<Response, Response>;

pub(in crate::admin) async fn answer(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else { return error(503, "this node does not serve groups") };
    let answer = match (request.method, request.path.as_str()) {
        (Method::Post, "/groups") => change::create(access, &request.body).await,
        (Method::Post, "/catalog") => steps::publish(access, &request.body).await,
        (Method::Post, "/catalog/prepare") => steps::prepare(access, &request.body).await,
        (Method::Post, "/catalog/adopt") => steps::adopt(access, request).await,
        (Method::Post, "/catalog/move") => moves::advance(context, access, &request.body).await,
        (Method::Post, "/catalog/resize") => resize::answer(access, request).await,
        (Method::Post, "/catalog/restore") => restore::answer(access, request).await,
        (Method::Post, "/catalog/restore/switch") => restore::switch(access).await,
        (Method::Delete, _) => change::drop(context, access, request).await,
        (_, "/catalog/switch") => list::switched(&access.directory, request),
        (_, "/catalog/sizes") => sizes::answer(access, request).await,
        (_, "/catalog") => steps::read(access).await,
        _ => list::list(&access.directory, request),
    };
    answer.unwrap_or_else(|refusal| refusal)
}

/// Refuses a reconfiguration of group 1 in `request` that would leave other groups with a removed node or an
/// outdated key. Those groups learn of changes only from the catalog.
pub(in crate::admin) fn check_members(context: &Context, request: &Request) -> Result<(), Response> {
    let reconfig =
        Signed::decode(&request.body).and_then(|batch| ReconfigRequest::decode(batch.body.bytes()));
    let Some((access, reconfig)) = context.probe.groups().zip(reconfig) else { return Ok(()) };
    let (catalog, current) =
        (access.directory.latest().catalog.clone(), access.directory.membership().latest());
    let (now, next) = (&current.membership, reconfig.membership.target());
    let count: u32 = catalog.classes.iter().map(|class| class.partitions).sum();
    let is_rotating = catalog.sections.rotations.pending.as_ref().is_some_and(|it| it.new == next.operator);
    if 1 < count
        && !is_rotating
        && access.directory.operator().is_some_and(|operator| operator != next.operator)
    {
        let why = format!(
            "the request names another operator key than the cluster's {count} groups have; `quorate ctl keys rotate-operator` changes it in all"
        );
        return Err(error(409, why));
    }
    for member in next.members.iter().filter(|member| {
        now.members.iter().any(|old| old.id == member.id && old.signing_key != member.signing_key)
    }) {
        let has_old_key = |class: &&Class| {
            let listed = catalog.placement(class).current.key_of(member.id);
            !class.placed_ids().is_empty() && listed.is_some_and(|key| key != member.signing_key)
        };
        if let Some(class) = catalog.active().find(has_old_key) {
            let (id, name) = (now.id_at(member.id), &class.name);
            let why = format!(
                "the class {name:?} still has the old key of node {id}; `quorate ctl keys rotate` changes it there first"
            );
            return Err(error(409, why));
        }
    }
    // A Byzantine-tolerant group 1 must replace a dead node before the new one can start, and so before the other groups can move.
    let is_replaced_first =
        catalog.default_class().is_changed_by_signature() && next.nodes() != next.nodes().and(now.nodes());
    for node in now.nodes().without(next.nodes()).iter().filter(|_| !is_replaced_first) {
        let id = now.id_at(node);
        let is_hosted =
            |class: &&Class| !class.placed_ids().is_empty() && catalog.placement(class).host(id).is_some();
        if let Some(class) = catalog.active().find(is_hosted) {
            let why = format!(
                "node {id} still hosts the class {:?}; `quorate ctl members remove` and `replace` move its groups first",
                class.name
            );
            return Err(error(409, why));
        }
    }
    Ok(())
}

fn genesis(access: &GroupAccess) -> Arc<Catalog> {
    Arc::new(access.directory.config().catalog())
}

/// The nodes of the cluster as a new class would get them.
fn cluster(access: &GroupAccess) -> Cluster {
    let (current, config) = (access.directory.membership().latest(), access.directory.config());
    let keys = current.membership.members.iter().map(|member| (member.id, member.signing_key));
    let keys = keys
        .chain(current.membership.members.iter().filter_map(|member| member.key.identity_entry(member.id)));
    // Nodes check that their `maxmemory` agrees only if the default class is Byzantine-tolerant.
    let may_differ = !config.group.protocol.capabilities().is_byzantine();
    let level = access.directory.latest().all[&GROUP_ONE].store.level.get();
    let clients = &current.membership.clients;
    Cluster {
        nodes: current.membership.nodes(),
        keys: with_client_keys(keys.filter(|(_, key)| *key != VerifyingKey::default()), clients),
        operator: access.directory.operator(),
        level,
        memory_max: may_differ.then_some(config.store.maxmemory),
    }
}

/// Returns the members of group 1. The caller must have read the catalog at `version` first, so that the
/// members are at least as new.
fn nodes(access: &GroupAccess, version: u64) -> Nodes {
    let membership = &access.directory.membership().latest().membership;
    let ids = membership.nodes().iter().map(|position| membership.id_at(position)).collect();
    Nodes { version, ids, voters: membership.voters().without(membership.witnesses) }
}

/// The witnesses of group 1 that are voters already.
fn witnesses(access: &GroupAccess) -> NodeSet {
    let membership = &access.directory.membership().latest().membership;
    membership.witnesses.and(membership.voters())
}

fn check_served(access: &GroupAccess) -> Result<(), Response> {
    access.directory.check_served().map_err(|why| error(503, why))
}

fn check_may_change(access: &GroupAccess) -> Result<(), Response> {
    check_served(access)?;
    let Some(slot) = access.directory.membership().latest().boundary else { return Ok(()) };
    let why = format!(
        "a reconfiguration is in progress and takes effect after slot {}; change classes once `quorate ctl members` \
         shows the new epoch",
        slot.0
    );
    Err(error(409, why))
}

fn refusal(why: &ProcedureError) -> Response {
    use ChangeError::*;
    let status = match why {
        ProcedureError::Refused(NoSuchClass(_)) => 404,
        ProcedureError::Refused(
            Name(_)
            | DefaultClass
            | PrefixLength(_)
            | PrefixStar(_)
            | Partitions(_)
            | NoNodes
            | Region(_)
            | UnknownNode { .. }
            | Memory(_),
        ) => 400,
        ProcedureError::Refused(_) | ProcedureError::Rejected { .. } => 409,
        ProcedureError::Unsigned => 403,
        ProcedureError::Unavailable { .. } => 503,
    };
    error(status, why)
}
