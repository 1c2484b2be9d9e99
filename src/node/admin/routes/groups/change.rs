//! `POST /groups` and `DELETE /groups/NAME`.

use super::drive;
use super::{Answer, error, refusal};
use quorate_catalog::Definition;
use quorate_catalog::change::{Change, Request};
use quorate_catalog::regions::{Locality, region_name};
use quorate_core::base::NodeId;
use quorate_replica::context::Context;
use quorate_replica::probe::GroupAccess;
use quorate_runtime::config::error::Invalid;
use quorate_runtime::config::{groups, units};
use quorate_runtime::http::message::{Request as HttpRequest, Response};
use quorate_store::routing::{Outcome, Procedure, ProcedureError};
use serde::Deserialize;
use serde_json::{Value, json};

const FIELDS: &str = "`name`, `protocol` and `prefix`, and optionally `nodes` (a list of ids), `partitions`, `replicas`, `maxmemory`, \
     `regions` (a list of names), `witness_region` and `leader_region`";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    name: String,
    protocol: String,
    prefix: String,
    nodes: Option<Vec<u64>>,
    partitions: Option<u32>,
    replicas: Option<u8>,
    /// Bytes, or a size with a unit.
    maxmemory: Option<Value>,
    #[serde(default)]
    regions: Vec<String>,
    witness_region: Option<String>,
    leader_region: Option<String>,
}

/// Creates a class, and answers when its groups serve: 201, or 200 if an equal class existed.
pub(super) async fn create(access: &GroupAccess, body: &[u8]) -> Answer {
    let (definition, replicas) = definition(body).map_err(|why| error(400, why))?;
    if definition.protocol.capabilities().is_byzantine() {
        return Err(refusal(&ProcedureError::Unsigned));
    }
    let name = definition.name.clone();
    let Outcome { catalog, has_changed, .. } =
        carry_out(access, Request::Create(definition), replicas).await?;
    let class = &catalog.whole(catalog.named(&name).expect("a finished creation leaves its class"));
    drive::probe(access, class, catalog.clone()).await?;
    let voters = access.directory.membership().latest().membership.voters();
    let answer = json!({
        "outcome": if has_changed { "created" } else { "exists" },
        "name": name,
        "id": class.first_group.0,
        "partitions": class.partitions,
        "version": catalog.version,
        "warnings": catalog.redundancy_warning(class, voters).as_slice(),
    });
    Ok(Response::json(if has_changed { 201 } else { 200 }, &answer))
}

/// Drops a class with its keys.
pub(super) async fn drop(context: &Context, access: &GroupAccess, request: &HttpRequest) -> Answer {
    let (name, facts) =
        (request.path.strip_prefix("/groups/").unwrap_or(&request.path), context.status.facts());
    let reached =
        facts.peers.iter().filter(|peer| peer.up).map(|peer| peer.node).chain([facts.node]).map(NodeId);
    if request.parameter("accept-data-loss").is_none() {
        let change = Change::new(Request::Drop(name.to_string()), super::cluster(access));
        let checked =
            change.and_then(|it| it.check_reached(&access.directory.latest().catalog, reached.collect()));
        checked.map_err(|why| refusal(&why.into()))?;
    }
    let outcome = carry_out(access, Request::Drop(name.to_string()), None).await?;
    Ok(Response::json(
        200,
        &json!({ "outcome": "dropped", "name": name, "version": outcome.catalog.version }),
    ))
}

async fn carry_out(
    access: &GroupAccess,
    request: Request,
    replicas: Option<u8>,
) -> Result<Outcome, Response> {
    super::check_may_change(access)?;
    let known = access.directory.latest().catalog.clone();
    if known.needs_signature(&known) {
        return Err(refusal(&ProcedureError::Unsigned));
    }
    let nodes = super::nodes(access, known.version);
    let witnesses = if replicas.is_none() { super::witnesses(access) } else { Default::default() };
    let named_nodes = request.named_nodes();
    let request = request.placed(&known, &nodes).map(|it| it.with_witness(&known, &nodes, witnesses));
    let change = request.and_then(|it| Change::new(it, super::cluster(access))?.among(nodes));
    let change = change.map_err(|why| refusal(&why.into()))?.with_named_nodes(named_nodes);
    let change = change.with_replicas(replicas).map_err(|why| error(400, why))?;
    drive::run(access, Procedure::change(change, super::genesis(access))).await
}

fn definition(body: &[u8]) -> Result<(Definition, Option<u8>), String> {
    let body: Body = serde_json::from_slice(body)
        .map_err(|why| format!("the body is invalid: {why}; send a JSON object with {FIELDS}"))?;
    let invalid =
        |field: &str, text: &str, why: Invalid| format!("`{field}` is {text}: {}; {}", why.cause, why.cure);
    let nodes = |ids: Vec<u64>| {
        let text = ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        groups::nodes(&text).map_err(|why| invalid("nodes", &format!("[{text}]"), why))
    };
    let size = |value: Value| {
        let text = value.as_str().map_or_else(|| value.to_string(), String::from);
        units::size(&text).map_err(|why| invalid("maxmemory", &text, why))
    };
    let region = |name: &str| region_name(name).map_err(|error| error.to_string());
    let locality = Locality {
        regions: body.regions.iter().map(|name| region(name)).collect::<Result<_, _>>()?,
        witness_region: body.witness_region.as_deref().map(region).transpose()?,
        leader_region: body.leader_region.as_deref().map(region).transpose()?,
        ..Locality::default()
    };
    let definition = Definition {
        locality,
        protocol: groups::protocol(&body.protocol).map_err(|why| invalid("protocol", &body.protocol, why))?,
        name: body.name,
        prefix: body.prefix,
        nodes: body.nodes.map(nodes).transpose()?,
        partitions: body.partitions.unwrap_or(1),
        memory_max: body.maxmemory.map(size).transpose()?,
    };
    Ok((definition, body.replicas))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = r#"{"name": "chat", "protocol": "raft", "prefix": "chat:", "nodes": [1, 2, 3], "partitions": 4, "maxmemory": "1GiB"}"#;

    #[test]
    fn a_body_is_read_with_its_defaults_and_errors_name_the_field() {
        let full = definition(EXAMPLE.as_bytes()).unwrap().0;
        assert_eq!((full.nodes.unwrap().len(), full.partitions, full.memory_max), (3, 4, Some(1 << 30)));
        let with = |more: &str| {
            definition(format!(r#"{{"name": "a", "protocol": "raft", "prefix": "a:"{more}}}"#).as_bytes())
                .map(|it| it.0)
        };
        let least = with("").unwrap();
        assert_eq!((least.nodes, least.partitions, least.memory_max), (None, 1, None));
        assert_eq!(with(r#", "maxmemory": 4096"#).unwrap().memory_max, Some(4096));
        for (more, expected) in [
            (r#", "nodes": [1, 64]"#, "`nodes` is [1,64]"),
            (r#", "maxmemory": "much""#, "`maxmemory` is much"),
            (r#", "members": [1]"#, "unknown field `members`"),
        ] {
            let why = with(more).unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }
}
