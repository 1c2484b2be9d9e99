//! `/members/addresses`: shows this node's addresses, and accepts new peer addresses for other nodes.

use super::error;
use quorate_core::wire::members::{ADDRESS_BYTES_MAX, Member, MemberId};
use quorate_replica::context::Context;
use quorate_replica::identity::members;
use quorate_runtime::config::address;
use quorate_runtime::http::message::{Request, Response};
use quorate_runtime::net::rx::Addresses;
use serde_json::json;

const NO_GROUPS: &str = "this node has no directory of groups";

/// The addresses in the configuration with which this node has started.
pub fn show(context: &Context) -> Response {
    let Some(config) = context.probe.groups().map(|access| access.directory.config()) else {
        return error(503, NO_GROUPS);
    };
    let (Member { peer, client, admin, .. }, id) = (members::configured(config), config.member_id().get());
    let cluster = config.cluster.id.to_string();
    Response::json(
        200,
        &json!({"cluster": cluster, "id": id, "peer": peer, "client": client, "admin": admin}),
    )
}

/// Accepts peer addresses that the node tries in addition to those in the membership, until it restarts.
pub(super) fn announce(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else { return error(503, NO_GROUPS) };
    let Some(addresses) = parse(&request.body) else {
        return error(
            400,
            "the body must list ids with peer addresses, like [[2, \"host:7102\"]]; use `quorate ctl members readdress`",
        );
    };
    access.directory.unlogged().addresses.put(addresses);
    Response::json(202, &json!({"outcome": "the node tries these addresses where it has no link"}))
}

fn parse(body: &[u8]) -> Option<Addresses> {
    let check = |(id, peer): (u32, String)| {
        let is_valid = peer.len() <= ADDRESS_BYTES_MAX && address::endpoint(&peer).is_ok();
        is_valid.then_some((MemberId::new(id)?.position(), peer))
    };
    serde_json::from_slice::<Vec<_>>(body).ok()?.into_iter().map(check).collect()
}
