//! One node's share of replacing a class with a backup. The phases are those of a resize, and `resize` serves
//! their other steps. A restore is *frozen* when its new groups are full and the old ones take no more
//! writes.
//!
//! | `POST` | body | answer |
//! |---|---|---|
//! | `/catalog/restore` | | this node's position, its time, and the size limit of a batch |
//! | `/catalog/restore?group=ID` | a batch for a new group | sent once that group has applied the batch |
//! | `/catalog/restore?complete=ID` | | whether that new group has all keys, and for an eventual group how many other members do |
//! | `/catalog/restore/switch` | | sent once a frozen restore has switched to the new groups |

use super::drive;
use super::drive::send;
use super::resize::{CALL_WAIT, fence, piece_bytes};
use super::{Answer, error};
use bytes::Bytes;
use quorate_catalog::resize::Phase;
use quorate_core::base::GroupId;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Request, Response};
use quorate_store::routing::{Call, Procedure};
use serde_json::json;

pub(super) async fn answer(access: &GroupAccess, request: &Request) -> Answer {
    let answer = if let Some(id) = request.parameter("group") {
        apply(access, new_group(access, id)?, Bytes::from(request.body.clone())).await?;
        json!({})
    } else if let Some(id) = request.parameter("complete") {
        let (group, is_eventual) = new_group(access, id)?;
        match access.directory.routes().latest().front_ends.replication(group).filter(|_| is_eventual) {
            Some(it) => {
                let copies = it.copied.iter().filter(|copied| it.written <= **copied).count();
                json!({ "complete": it.last <= it.applied, "copies": copies })
            }
            None => {
                let reply = call(access, group, quorate_store::import_probe()).await?;
                json!({ "complete": !is_eventual && *reply == *b"+OK\r\n" })
            }
        }
    } else {
        let (node, time_ms) = (access.directory.config().node.id.0, env::unix_time().as_millis() as u64);
        json!({ "node": node, "time_ms": time_ms, "piece_bytes": piece_bytes(&access.directory) })
    };
    Ok(Response::json(200, &answer))
}

/// Parses the id of a group that a restore is filling, and returns whether the group is eventually
/// consistent.
fn new_group(access: &GroupAccess, id: &str) -> Result<(GroupId, bool), Response> {
    let catalog = &access.directory.latest().catalog;
    let resize = catalog.resize().filter(|it| it.restore.is_some() && it.phase == Phase::Copying);
    let group = id.parse().ok().filter(|id| resize.is_some_and(|it| it.to.contains(id))).map(GroupId);
    let found = group.and_then(|group| Some((group, catalog.class_of(group)?)));
    found
        .map(|(group, class)| (group, class.protocol.capabilities().is_eventual()))
        .ok_or_else(|| error(409, format!("no restore is filling group {id}; see `quorate ctl status`")))
}

async fn call(access: &GroupAccess, group: GroupId, batch: Bytes) -> Result<Bytes, Response> {
    send(access.caller.clone(), Call { group, batch, is_write: true }, CALL_WAIT).await.map_err(|_| {
        match access.directory.storage().disk.is_short() {
            true => error(507, "this node's disk is full; free some space"),
            false => error(503, format!("the new group {group} takes no writes; see `quorate ctl status`")),
        }
    })
}

async fn apply(
    access: &GroupAccess,
    (group, is_eventual): (GroupId, bool),
    batch: Bytes,
) -> Result<(), Response> {
    let limit = access.directory.sizes().body_max;
    if limit < batch.len() || batch.is_empty() || is_eventual == quorate_store::is_import(&batch) {
        let why = format!("the body is not a piece of at most {limit} bytes; use `quorate restore-class`");
        return Err(error(400, why));
    }
    let replies = call(access, group, batch).await?;
    // Each reply is one line.
    let is_success = |line: &&str| *line == "+OK" || line.starts_with(':');
    match String::from_utf8_lossy(&replies).lines().find(|line| !is_success(line)) {
        Some(line) => Err(error(409, format!("the new group {group} replied {line}"))),
        None => Ok(()),
    }
}

/// Switches a frozen restore to the new groups. Publishes only the catalog that the operator has decided on,
/// and has signed if a signature is needed.
pub(super) async fn switch(access: &GroupAccess) -> Answer {
    let catalog = drive::run(access, Procedure::read(super::genesis(access))).await?.catalog;
    if let Some((next, resize)) = catalog.switch_of_restore().zip(catalog.resize()) {
        access.directory.check(&catalog, &next).map_err(|why| error(409, why))?;
        fence(access, resize.from.clone(), &catalog).await?;
        drive::run(access, Procedure::publish(next, super::genesis(access))).await?;
    }
    Ok(Response::json(200, &json!({ "version": access.directory.latest().catalog.version })))
}
