//! The routes for the single steps with which `quorate ctl groups` changes the catalog. Each answer holds the
//! newest committed catalog that the step saw.
//!
//! A new class takes its prefix from a *parent* class. To *fence* the prefix is to make the parent refuse its
//! keys, and to *scan* is to look for such keys there.

use super::drive;
use super::{Answer, error};
use quorate_catalog::Catalog;
use quorate_catalog::change::{Cluster, Finding, Nodes, Preparation};
use quorate_core::base::hex::to_hex;
use quorate_core::crypto::SecretKey;
use quorate_core::limits::is_native;
use quorate_core::wire::members::MemberId;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::env;
use quorate_runtime::config::text_file;
use quorate_runtime::http::message::{Request, Response};
use quorate_store::routing::Procedure;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Prepare {
    version: u64,
    prefix: String,
    fence: bool,
    scan: bool,
}

/// `GET /catalog`: the committed catalog, and the nodes, keys and settings that a new class would get.
pub(super) async fn read(access: &GroupAccess) -> Answer {
    super::check_served(access)?;
    drive::commit_signed_move(access).await?;
    let catalog = drive::run(access, Procedure::read(super::genesis(access))).await?.catalog;
    let Cluster { keys, operator, level, memory_max, .. } = super::cluster(access);
    let config = access.directory.config();
    let listed = |node| keys.iter().find(|(id, _)| *id == node).map(|(_, key)| key.to_string());
    // The configuration of a crash-tolerant cluster need not list signing keys.
    let from_file = || {
        let text = text_file::read(&config.node.key_file, text_file::SECRET_BYTES_MAX).ok()?;
        Some(SecretKey::parse(text.trim()).ok()?.signing().public().to_string())
    };
    let mut answer = describe(&catalog);
    answer["node"] = json!(config.node.id.0);
    answer["signing_key"] = json!(listed(config.node.id).or_else(from_file));
    let Nodes { ids, voters, .. } = super::nodes(access, catalog.version);
    let node = |id: &MemberId| {
        let (position, is_voter) = (id.position(), voters.contains(id.position()));
        json!({ "id": position.0, "member_id": id.get(), "data_voter": is_voter, "signing_key": listed(position),
                "fingerprint": listed(quorate_core::crypto::hybrid::identity_slot(position)) })
    };
    answer["nodes"] = ids.iter().map(node).collect();
    let clients =
        Vec::from_iter(keys.iter().filter(|(id, _)| is_native(*id)).map(|(id, key)| (id.0, key.to_string())));
    if !clients.is_empty() {
        answer["clients"] = json!(clients);
    }
    answer["witnesses"] = super::witnesses(access).iter().map(|node| node.0).collect();
    answer["operator"] = json!(operator.map(|key| key.to_string()));
    answer["feature_level"] = json!(level);
    answer["maxmemory"] = json!(memory_max);
    Ok(Response::json(200, &answer))
}

/// `POST /catalog/prepare`: fences and scans the parent class of a prefix, if the committed catalog has the given version.
pub(super) async fn prepare(access: &GroupAccess, body: &[u8]) -> Answer {
    let Prepare { version, prefix, fence, scan } = serde_json::from_slice(body)
        .map_err(|why| error(400, format!("the body is invalid: {why}; use `quorate ctl groups`")))?;
    super::check_may_change(access)?;
    let preparation = Preparation { prefix, fence, scan };
    let outcome =
        drive::run(access, Procedure::prepare(version, preparation, super::genesis(access))).await?;
    let mut answer = describe(&outcome.catalog);
    answer["horizon"] = json!(outcome.horizon.0);
    answer["finding"] = json!(match outcome.finding {
        None => "other_version",
        Some(Finding::Clear) => "clear",
        Some(Finding::OtherFences) => "other_fences",
        Some(Finding::Key(key)) => {
            answer["key"] = json!(to_hex(&key));
            "key"
        }
    });
    Ok(Response::json(200, &answer))
}

/// `POST /catalog`: compare-and-set. The answer holds another catalog if that one has won.
pub(super) async fn publish(access: &GroupAccess, body: &[u8]) -> Answer {
    let next = decode(body)?;
    super::check_may_change(access)?;
    // Check the version here, because a crash-tolerant group 1 commits any next version. One that the nodes
    // reject would block all later changes.
    let current = drive::run(access, Procedure::read(super::genesis(access))).await?.catalog;
    if current.version.checked_add(1) != Some(next.version) {
        return Ok(Response::json(200, &describe(&current)));
    }
    access.directory.check(&current, &next).map_err(|why| error(409, why))?;
    let outcome = drive::run(access, Procedure::publish(next, super::genesis(access))).await?;
    Ok(Response::json(200, &describe(&outcome.catalog)))
}

/// `POST /catalog/adopt`: brings this node to a committed catalog. With `?group=NAME` it answers once that class serves here,
/// with `?durable` once the catalog would survive a crash, and with `?policy` once all Byzantine-tolerant groups have its policy.
pub(super) async fn adopt(access: &GroupAccess, request: &Request) -> Answer {
    let committed = decode(&request.body)?;
    let version = committed.version;
    let catalog = drive::adopt(access, committed).await?;
    if request.parameter("durable").is_some() && access.directory.durable_version() < version {
        return Err(error(503, format!("version {version} of the catalog is not on this node's disk yet")));
    }
    let mut answer = json!({ "node": access.directory.config().node.id.0, "version": catalog.version });
    if let Some(name) = request.parameter("group") {
        let class = catalog.active_named(name);
        let class = class.ok_or_else(|| error(404, format!("no active class is named {name:?}")))?;
        match access.directory.is_witness() {
            true => answer["serves"] = json!(false),
            false => {
                drive::hand_out_policy(access, class, &catalog).await?;
                drive::probe(access, class, catalog.clone()).await?
            }
        }
    }
    if request.parameter("policy").is_some() {
        let stored = access.directory.store_token_key().await;
        stored.map_err(|why| {
            error(503, format!("cannot store the file token-key: {why}; check the data directory"))
        })?;
        answer["serves"] = json!(!access.directory.is_witness());
        let classes = catalog
            .active()
            .filter(|class| !access.directory.is_witness() && catalog.named(&class.name) == Some(class));
        env::join_all(classes.map(|class| drive::hand_out_policy(access, class, &catalog)))
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
    }
    Ok(Response::json(200, &answer))
}

pub(super) fn decode(body: &[u8]) -> Result<Catalog, Response> {
    Catalog::decode(body)
        .ok_or_else(|| error(400, "the body is not an encoded catalog; use `quorate ctl groups`"))
}

fn describe(catalog: &Catalog) -> Value {
    json!({ "version": catalog.version, "catalog": to_hex(&catalog.encode()) })
}
