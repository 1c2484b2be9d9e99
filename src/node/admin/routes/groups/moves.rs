//! `POST /catalog/move`: takes the next step of the membership change of each listed group, and reports which
//! groups have reached their target members.

use super::{Answer, error};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{GroupId, SortedMap};
use quorate_replica::context::Context;
use quorate_replica::probe::GroupAccess;
use quorate_replica::replica::agent::{MoveReport, MoveRequest};
use quorate_replica::sync::bell::once;
use quorate_replica::sync::env;

use quorate_core::crypto::HybridSignature;
use quorate_runtime::http::message::Response;
use serde::Deserialize;
use serde_json::json;

/// The most groups in a request. It bounds the work of one turn of a replica agent, which verifies a
/// signature for each group.
const GROUPS_MAX: usize = 256;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    /// The digest of the catalog that has the target memberships. Its version would be ambiguous, because a
    /// catalog that lost its compare-and-set can have the same version as the winner.
    catalog: String,
    /// Each group's id, and the operator's signature of its reconfiguration request.
    groups: Vec<(u32, Option<String>)>,
}

/// Replies with the groups that have reached their target membership on this node (`done`), and with what the
/// other groups wait for (`notes`).
pub(super) async fn advance(context: &Context, access: &GroupAccess, body: &[u8]) -> Answer {
    let invalid = |why: String| error(400, format!("the body is invalid: {why}; use `quorate ctl members`"));
    let Body { catalog, mut groups } =
        serde_json::from_slice(body).map_err(|why| invalid(why.to_string()))?;
    if GROUPS_MAX < groups.len() {
        return Err(invalid(format!("it names {} groups, above the limit of {GROUPS_MAX}", groups.len())));
    }
    let (config, known) = (access.directory.config(), access.directory.latest().catalog.clone());
    let version = known.version;
    if catalog != to_hex(&known.digest().0) {
        groups.clear();
    }
    let mut by_shard: SortedMap<u8, Vec<_>> = SortedMap::new();
    for (id, signature) in groups {
        let decode = |text: String| from_hex(&text).and_then(|bytes| HybridSignature::from_bytes(&bytes));
        let malformed = || invalid(format!("the signature for group {id} is malformed"));
        let signature = signature.map(|text| decode(text).ok_or_else(malformed)).transpose()?;
        by_shard.entry(access.directory.shard_of(GroupId(id))).or_default().push((GroupId(id), signature));
    }
    let ask = |(shard, groups)| {
        let (give, take) = once();
        let answer = Box::new(|reports| give.give(reports));
        context.probe.advance_moves(shard, MoveRequest { version, groups, answer });
        take
    };
    let mut reports: Vec<MoveReport> = Vec::new();
    for take in by_shard.into_iter().map(ask).collect::<Vec<_>>() {
        // A shard that does not answer reports nothing, and the next round asks it again.
        reports.extend(env::timeout(context.probe_wait, take).await.flatten().unwrap_or_default());
    }
    let done: Vec<u32> =
        reports.iter().filter(|report| report.is_done).map(|report| report.group.0).collect();
    let notes: Vec<_> =
        reports.iter().filter_map(|report| Some((report.group.0, report.note.as_ref()?))).collect();
    Ok(Response::json(
        200,
        &json!({ "node": config.node.id.0, "version": version, "done": done, "notes": notes }),
    ))
}
