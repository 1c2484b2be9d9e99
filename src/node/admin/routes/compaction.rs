//! `/compaction`: begins a *compaction* of this node, which erases deleted and overwritten data from all its
//! files, and shows its progress.

use super::error;
use quorate_core::base::{GroupId, level, lock};
use quorate_replica::context::Context;
use quorate_replica::groups::compaction::Kept;
use quorate_runtime::http::message::{Method, Request, Response};
use serde_json::{Value, json};

pub(in crate::admin) fn answer(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else { return error(503, "the node is starting; try again") };
    let (directory, groups) = (&access.directory, access.directory.latest());
    let compaction = directory.compaction();
    if request.method == Method::Post {
        let levels = groups.all.values().filter(|it| it.is_member).map(|it| it.store.level.get());
        if let Some(Err(why)) = levels.min().map(level::check_served) {
            return error(503, why);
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
    let front_ends = &directory.routes().latest().front_ends;
    let spreads = groups.all.keys().filter_map(|id| {
        let replication = front_ends.replication(*id)?;
        let copied = replication.copied.iter().copied().min().unwrap_or(replication.written);
        Some((id.to_string(), json!({"written": replication.written, "copied": copied})))
    });
    let membership = &directory.membership().latest().membership;
    // The list of *kept* files, those that may still hold deleted data, is complete only if it is read after
    // `is_done`.
    let (number, is_done) = (compaction.number(), compaction.is_done());
    let (waiting, mut kept) = (compaction.waiting(), compaction.kept());
    for group in
        groups.all.values().filter(|it| is_done && it.is_member && it.usage.compaction.saved.get() != number)
    {
        let why = format!("group {} has come to this node during the compaction", group.id);
        kept.push(Kept { path: directory.config().node.dir.clone(), why });
    }
    let awaited = waiting.first().and_then(|id| *lock(&groups.all.get(id)?.usage.compaction.awaited));
    let is_silent =
        |id: &&GroupId| groups.all.get(id).is_some_and(|it| it.usage.compaction.begun.get() != number);
    let state = json!({
        "node": directory.config().member_id().get(),
        "members": Value::from_iter(membership.nodes().iter().map(|node| membership.id_at(node).get())),
        "boot": context.status.facts().boot,
        "number": number,
        "done": is_done,
        "waiting": Value::from_iter(waiting.iter().map(|group| group.0)),
        "awaited": awaited,
        "silent": waiting.iter().find(is_silent).map(|group| group.0),
        "failure": compaction.shards.iter().find_map(|shard| lock(&shard.failure).clone()),
        "kept": Value::from_iter(kept.iter().map(|it| json!({"file": it.path.to_string_lossy(), "why": it.why}))),
        "queue": {"next": compaction.queue.next.get(), "oldest": compaction.queue.oldest.get()},
        "spreads": Value::from_iter(spreads),
    });
    Response::json(200, &state)
}
