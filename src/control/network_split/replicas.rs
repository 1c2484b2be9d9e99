//! Hands over the writes of a removed node's eventually consistent replicas, by relaying their packets to a
//! member's admin endpoint (`protocol::eventual::former`).
//!
//! ```text
//! request    group u32 · a packet
//! response   a packet in hexadecimal, or nothing
//! ```

use super::former_nodes;
use super::former_nodes::REFUSED_PERMANENTLY;
use super::handover::HandoverClient;
use bytes::Buf;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{Body, GroupId, NodeId, level};
use quorate_core::wire::crdt::Packet;
use quorate_replica::context::Context;
use quorate_replica::groups::{Directory, Group};
use quorate_replica::replica::agent::Question;
use quorate_replica::sync::bell::once;
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Request, Response};
use std::time::Duration;

const PATH: &str = "/members/eventual-writes";
/// The answer to a request whose group was dropped.
const DROPPED: &str = "dropped";
/// The pause between polls. A replica answers only after it has synced its log.
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// A member that sends no packet for this long may be unable to take the writes, and the next one is asked.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Gives the local replica a packet from `peer`, and returns its next one for that node.
async fn exchange(context: &Context, group: &Group, peer: NodeId, packet: Option<Vec<u8>>) -> Option<Packet> {
    let ((give, take), packet) = (once(), packet.map(|bytes| Packet(Body::new(bytes.into()))));
    let answer = Box::new(move |packet| give.give(packet));
    context.probe.question(group.shard, Question::Relay { group: group.id, peer, packet, answer });
    env::timeout(context.probe_wait, take).await??
}

/// Returns once every replica has handed over its writes, or the members have refused them permanently.
pub(super) async fn send(context: &Context, directory: &Directory, mut handover_client: HandoverClient) {
    let (mut received, mut heard_at) = (None, env::now());
    while directory.unlogged().is_refused.get() == 0 {
        let Some(group) = directory.latest().with_local_writes().next().cloned() else { return };
        let Some(Packet(packet)) =
            exchange(context, &group, handover_client.member().id, received.take()).await
        else {
            env::sleep(POLL_PAUSE).await;
            continue;
        };
        let body = [&group.id.0.to_le_bytes()[..], packet.bytes()].concat();
        match handover_client.post(PATH, &body).await.as_deref() {
            Some(DROPPED) => directory.note_handover(group.id),
            Some("") if SILENCE_MAX < env::since(heard_at) => {
                handover_client
                    .give_up_on_member(&format!("its replica of group {} takes nothing yet", group.id));
                heard_at = env::now();
            }
            Some("") => env::sleep(POLL_PAUSE).await,
            Some(text) => (received, heard_at) = (from_hex(text), env::now()),
            None => heard_at = env::now(),
        }
    }
}

/// `POST /members/eventual-writes`.
pub async fn receive(context: &Context, request: &Request) -> Result<Response, Response> {
    let refuse = |status, why: &str| Response::text(status, format!("{why}\n"));
    let access = context.probe.groups().filter(|_| level::V6 <= context.status.facts().feature_level);
    let directory =
        &access.ok_or_else(|| refuse(409, "this needs feature level 6; upgrade all nodes"))?.directory;
    let mut packet = &request.body[..];
    let sender = former_nodes::admit(context, directory, request).await?;
    let (id, group) =
        sender.zip(packet.try_get_u32_le().ok()).ok_or_else(|| refuse(400, "the request is invalid"))?;
    let (groups, holder) = (directory.latest(), context.membership.latest().membership.id_at(id.position()));
    if groups.catalog.has_dropped(GroupId(group)) {
        return Ok(Response::text(200, DROPPED));
    }
    if holder != id {
        let why = format!(
            "node {holder} has had the position of node {id} since, so their writes cannot be told apart; rescue them with \
             `quorate export --survivor`"
        );
        return Err(refuse(REFUSED_PERMANENTLY, &why));
    }
    let group = groups.all.get(&GroupId(group)).filter(|group| group.is_member);
    let group = group.ok_or_else(|| refuse(503, "this member has no replica of the group"))?;
    let answer = exchange(context, group, id.position(), Some(packet.to_vec())).await;
    Ok(Response::text(200, answer.map(|Packet(body)| to_hex(body.bytes())).unwrap_or_default()))
}
