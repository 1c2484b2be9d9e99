//! `/compaction`: begins a compaction of this node, and shows its progress.

use super::error;
use crate::context::Context;
use quorate_core::base::level;
use quorate_runtime::http::message::{Method, Request, Response};
use serde_json::{Value, json};

pub(in crate::admin) fn answer(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else { return error(503, "the node is starting; try again") };
    let (directory, groups) = (&access.directory, access.directory.latest());
    let compaction = directory.compaction();
    if request.method == Method::Post {
        let is_old = |level| (level::FIRST..level::CAPACITY).contains(&level);
        if let Some(group) = groups.all.values().find(|it| it.is_member && is_old(it.store.level.get())) {
            let (id, needed) = (group.id, level::CAPACITY);
            return error(
                409,
                format!("group {id} is below feature level {needed}; upgrade all nodes first"),
            );
        }
        if let Some(operation) = groups.catalog.unfinished().first() {
            return error(
                409,
                format!("a copy of the data may be in use for this: {operation}; finish it first"),
            );
        }
        compaction.begin(request.parameter("partial").is_some());
    }
    compaction.renew();
    let fronts = &directory.routes().latest().fronts;
    let spreads = groups.all.keys().filter_map(|id| {
        let replication = fronts.replication(*id)?;
        let copied = replication.copied.iter().copied().min().unwrap_or(replication.written);
        Some((id.to_string(), json!({"written": replication.written, "copied": copied})))
    });
    let membership = &directory.roster().latest().membership;
    let state = json!({
        "node": directory.config().member_id().get(),
        "members": Value::from_iter(membership.nodes().iter().map(|node| membership.id_at(node).get())),
        "boot": context.status.facts().boot,
        "number": compaction.number(),
        "done": compaction.is_done(),
        "waiting": Value::from_iter(compaction.waiting().iter().map(|group| group.0)),
        "spreads": Value::from_iter(spreads),
    });
    Response::json(200, &state)
}
