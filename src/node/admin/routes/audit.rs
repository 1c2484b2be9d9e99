//! The routes of the audit trail: `GET /audit`, the route that takes the events of witnesses, and the JSON
//! form of an entry.

use super::error;
use quorate_control::audit::trail::Trail;
use quorate_core::base::Digest;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_replica::context::Context;
use quorate_replica::status::audit::{event_from_json, event_to_json};
use quorate_runtime::http::message::{Request, Response};
use quorate_store::commands::system::audit::{self, Entry, Event, LISTED_MAX, Page};
use serde_json::{Value, json};

/// `?after=SEQ&limit=N` selects a page, by default the newest. `?local` reads this node's replica without asking a quorum.
pub(in crate::admin) async fn list(context: &Context, request: &Request) -> Response {
    let number = |name: &str| {
        let parse = |text: &str| {
            text.parse::<u64>().map_err(|_| format!("`{name}` is {text:?}; give a whole number"))
        };
        request.parameter(name).map(parse).transpose()
    };
    let (after, limit) = match (number("after"), number("limit")) {
        (Ok(after), Ok(limit)) => (after, limit.unwrap_or(LISTED_MAX)),
        (Err(why), _) | (_, Err(why)) => return error(400, why),
    };
    let Some(access) = context.probe.groups() else {
        return error(503, "this node has no audit trail");
    };
    let read =
        Trail(access).read(audit::Request::List { after, limit }, request.parameter("local").is_some());
    match read.await.and_then(|payload| Page::decode(&payload).ok_or_else(|| "the reply is malformed".into()))
    {
        Ok(Page { first, last, entries }) => {
            let entries: Vec<Value> = entries.iter().map(entry_to_json).collect();
            let node = access.directory.config().member_id().get();
            Response::json(200, &json!({ "node": node, "first": first, "last": last, "entries": entries }))
        }
        Err(why) => error(503, why),
    }
}

/// `POST /audit/witness?id=N`: appends an audit event for a witness, which has no store of its own.
pub(in crate::admin) async fn adopt(context: &Context, request: &Request) -> Response {
    let now = &context.membership.latest().membership;
    let is_witness = |id: &&str| now.witnesses.iter().any(|node| id.parse() == Ok(now.id_at(node).get()));
    let event = serde_json::from_slice(&request.body).ok().and_then(|value| event_from_json(&value));
    let Some((id, Event { time_ms, kind, name, node, text })) =
        request.parameter("id").filter(is_witness).zip(event)
    else {
        return error(400, "give a witness as `id`, and its event as the body");
    };
    let audit = &context.status.audit;
    audit.enqueue(Event::new(time_ms, kind, &name, node, &format!("witness {id}: {text}")));
    audit.saved().await;
    Response::json(200, &json!({}))
}

/// An entry as `GET /audit` shows it.
pub fn entry_to_json(entry: &Entry) -> Value {
    let mut value = event_to_json(&entry.event);
    (value["seq"], value["logged_ms"], value["by"]) =
        (json!(entry.seq), json!(entry.logged_ms), json!(entry.by));
    (value["previous"], value["hash"]) = (json!(to_hex(&entry.previous.0)), json!(to_hex(&entry.hash.0)));
    value
}

/// The inverse of [`entry_to_json`]. `None` if a field is missing, or `time` contradicts `time_ms`, which is what the hash covers.
pub fn entry_from_json(value: &Value) -> Option<Entry> {
    let digest = |name: &str| Some(Digest(from_hex(value[name].as_str()?)?.try_into().ok()?));
    let event = event_from_json(value)?;
    let (seq, logged_ms) = (value["seq"].as_u64()?, value["logged_ms"].as_u64()?);
    let (by, previous, hash) = (value["by"].as_u64()?.try_into().ok()?, digest("previous")?, digest("hash")?);
    (event_to_json(&event)["time"] == value["time"]).then_some(Entry {
        seq,
        logged_ms,
        by,
        previous,
        event,
        hash,
    })
}
