//! The routes that show and change the cluster's nodes. They only decode a request. The replica validates it,
//! including the operator's signature where one is needed.
//!
//! `has_learners()` tells the two kinds of protocol apart. Raft and Paxos change members in steps that their
//! logs order, with learners. The Byzantine-tolerant protocols need a request that the operator has signed,
//! and prove the result with an epoch certificate.

use super::error;
use quorate_consensus::ReplicationStatus;
use quorate_core::base::NodeId;
use quorate_core::base::hex::to_hex;
use quorate_core::wire::Batch;
use quorate_core::wire::current_membership::Notice;
use quorate_core::wire::members::{Member, MemberRole, Signed};
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::probe::Ask;
use quorate_replica::replica::agent::Question;
use quorate_replica::sync::bell::{Give, once};
use quorate_replica::sync::env;
use quorate_runtime::http::message::{Request, Response};
use serde_json::{Value, json};

/// `GET /members`: the membership, both as readable fields and in the encoding that replicas agree on.
/// `?catalog` adds this node's catalog, and `?stored` the epoch in its file `members`.
pub fn show(context: &Context, request: &Request) -> Response {
    let (current, facts) = (context.membership.latest(), context.status.facts());
    let membership = &current.membership;
    let directory = context.probe.groups().map(|access| &access.directory);
    let operator = directory.filter(|directory| directory.has_learners());
    let operator = operator.map_or(membership.operator, |directory| directory.operator().unwrap_or_default());
    let catalog = directory.map(|directory| directory.latest().catalog.clone());
    let member = |m: &Member| -> Value {
        json!({"id": membership.id_at(m.id).get(), "position": m.id.0, "peer": m.peer, "client": m.client, "admin": m.admin,
               "key": m.key.to_string(), "signing_key": m.signing_key.to_string(),
               "role": membership.role_of(m.id).map(MemberRole::name), "has_data": !membership.witnesses.contains(m.id)})
    };
    let mut answer = json!({
        "node": facts.node,
        "id": directory.map(|directory| directory.config().member_id().get()),
        "cluster": facts.cluster,
        "protocol": facts.protocol,
        "epoch": membership.epoch,
        "f": membership.faulty,
        "members": membership.members.iter().map(member).collect::<Vec<_>>(),
        "operator": operator.to_string(),
        "clients": membership.clients.iter().map(|client| client.id.0).collect::<Vec<_>>(),
        "retired": membership.retired.iter().map(|position| membership.id_at(position).get()).collect::<Vec<_>>(),
        "next_id": membership.next_id().map(|id| id.get()),
        "boundary": current.boundary.map(|slot| slot.0),
        "base_slot": current.base.slot.0,
        "base_digest": to_hex(&current.base.digest.0),
        "window": current.window,
        "checkpoint_every": current.checkpoint_every,
        "membership": to_hex(&Notice::encode(membership)),
        "joint": membership.is_joint(),
        "needs_signature": directory.is_some_and(Directory::needs_signed_nodes),
        "one_group": catalog.as_ref().is_none_or(|catalog| catalog.classes.iter().map(|class| class.partitions).sum::<u32>() == 1),
    });
    if let Some(rotations) =
        catalog.as_ref().map(|it| &it.sections.rotations).filter(|it| !it.complete.is_empty())
    {
        answer["operator_rotations"] = json!(to_hex(&rotations.encode()));
    }
    if let Some(catalog) = catalog.filter(|_| request.parameter("catalog").is_some()) {
        answer["catalog"] = json!(to_hex(&catalog.encode()));
    }
    if let Some(directory) = directory.filter(|it| it.has_learners() && request.parameter("stored").is_some())
    {
        answer["stored_epoch"] = json!(directory.stored_epoch());
    }
    Response::json(200, &answer)
}

/// `GET /charters`: the epoch certificates that this node holds. A client that knows the first membership can
/// verify them without trusting this node.
pub(in crate::admin) async fn certificates(context: &Context) -> Response {
    let certificates = match context.probe.groups() {
        Some(access) => quorate_control::epochs::certificates(&access.directory).await,
        None => context.membership.latest().certificates.clone(),
    };
    let certificates =
        Vec::from_iter(certificates.iter().map(|certificate| to_hex(certificate.body().bytes())));
    let facts = context.status.facts();
    Response::json(200, &json!({ "node": facts.node, "cluster": facts.cluster, "charters": certificates }))
}

/// `POST /members`: passes an operator's reconfiguration request to the replica.
pub(in crate::admin) async fn submit(context: &Context, request: &Request) -> Response {
    if let Err(refusal) = super::groups::check_members(context, request) {
        return refusal;
    }
    if request.parameter("notice").is_some() {
        return notice(context, &request.body);
    }
    let Some(batch) = Signed::decode(&request.body) else {
        return error(400, "the body is not a valid reconfiguration request; use `quorate ctl members`");
    };
    if context.probe.groups().is_some_and(|access| access.directory.has_learners()) {
        return reconfigure(context, batch, request.parameter("dry_run").is_some()).await;
    }
    match context.ask(Ask::ReconfigureSigned { batch }).await {
        Ok(fact) => Response::json(202, &json!({ "outcome": fact })),
        Err(why) => error(409, why),
    }
}

/// `POST /members?notice`: passes a committed membership to the replica, which handles it as if a peer had
/// sent it.
fn notice(context: &Context, body: &[u8]) -> Response {
    let directory = context.probe.groups().map(|access| &access.directory).filter(|it| it.has_learners());
    match directory.zip(Notice::decode(body)) {
        Some((directory, Notice(membership))) if directory.trusts(&membership) => {
            context.probe.question(0, Question::Notice(Box::new(membership)));
            Response::json(202, &json!({ "outcome": "the node follows the membership if it is newer" }))
        }
        _ => error(400, "the body is not a membership that this node may follow; use `quorate ctl members`"),
    }
}

/// Submits one step of a change by joint consensus. Status 503 means that a retry may succeed.
async fn reconfigure(context: &Context, batch: Batch, is_dry_run: bool) -> Response {
    // A reconfiguration request carries its epoch in place of an incarnation.
    let epoch = batch.origin.boot;
    let question = |give: Give<_>| Question::Reconfigure {
        batch,
        is_dry_run,
        answer: Box::new(|result| give.give(result)),
    };
    match query(context, 0, question).await {
        Ok(Ok(())) if is_dry_run => {
            Response::json(200, &json!({ "outcome": "the request would be accepted" }))
        }
        Ok(Ok(())) => {
            Response::json(202, &json!({ "outcome": format!("the request for epoch {epoch} was submitted") }))
        }
        Ok(Err(rejected)) => error(if rejected.is_transient { 503 } else { 409 }, &rejected.why),
        Err(refusal) => refusal,
    }
}

/// `GET /members/progress`: the members according to this node's replica of group 1. The leader adds each
/// follower's replication progress.
pub(in crate::admin) async fn progress(context: &Context) -> Response {
    let question = |give: Give<_>| Question::Members(Box::new(|observed| give.give(observed)));
    let observed = match query(context, 0, question).await {
        Ok(observed) => observed,
        Err(refusal) => return refusal,
    };
    let facts = context.status.facts();
    let me = NodeId(facts.node);
    let follower = |f: &ReplicationStatus| {
        let is_linked = facts.peers.iter().any(|peer| peer.node == f.id.0 && peer.up);
        json!({ "node": f.id.0, "matched": f.matched.0, "state": f.mode, "up": is_linked })
    };
    let answer = json!({
        "node": facts.node,
        "cluster": facts.cluster,
        "leader": observed.leader.map(|leader| leader.0),
        "takes_changes": observed.leader == Some(me) || (facts.is_leaderless() && observed.membership.voters().contains(me)),
        "commit": observed.commit.0,
        "epoch": observed.membership.epoch,
        "membership": to_hex(&Notice::encode(&observed.membership)),
        "changing": observed.is_changing,
        "followers": observed.followers.iter().map(follower).collect::<Vec<_>>(),
    });
    Response::json(200, &answer)
}

/// `POST /members/leave?id=N`: makes a learner that is about to be removed answer its clients and close their
/// connections, while it still receives the log. It serves no client again until it restarts.
pub(in crate::admin) fn leave(context: &Context, request: &Request) -> Response {
    let facts = context.status.facts();
    let id = context.probe.groups().map(|access| access.directory.config().member_id().to_string());
    if id.as_deref() != request.parameter("id") {
        return error(409, "`id` must be the id of this node");
    }
    if context.membership.latest().membership.role_of(NodeId(facts.node)) != Some(MemberRole::Learner) {
        return error(503, "only a learner can leave; use `quorate ctl members remove`");
    }
    (0..facts.shards).for_each(|shard| context.probe.question(shard, Question::Leave));
    Response::json(202, &json!({ "connections": facts.connections }))
}

/// `POST /drain`: hands over the leadership of every group and accepts none, until `?undo` or a restart.
pub(in crate::admin) async fn drain(context: &Context, request: &Request) -> Response {
    let is_drained = request.parameter("undo").is_none();
    context.status.healing.set_drained(is_drained);
    let is_recorded = super::healing::record_drain(context, is_drained).await;
    let is_eligible = context.status.healing.may_lead();
    for shard in 0..context.status.facts().shards {
        let question = |give: Give<_>| Question::Eligible { is_eligible, answer: Box::new(|| give.give(())) };
        if let Err(refusal) = query(context, shard, question).await {
            return refusal;
        }
    }
    Response::json(202, &json!({ "drained": is_drained, "recorded": is_recorded }))
}

/// Asks the replica agent of a shard, and waits a bounded time.
async fn query<T>(
    context: &Context,
    shard: u8,
    question: impl FnOnce(Give<T>) -> Question,
) -> Result<T, Response> {
    let (give, take) = once();
    context.probe.question(shard, question(give));
    let answer = env::timeout(context.probe_wait, take).await;
    answer.flatten().ok_or_else(|| error(503, "the data plane did not answer in time; try again"))
}

/// Generates this node's next keys, and returns their public halves.
pub(in crate::admin) fn make_keys(context: &Context) -> Response {
    match context.keys.next() {
        Ok((key, signing)) => {
            Response::json(200, &json!({ "key": key.to_string(), "signing_key": signing.to_string() }))
        }
        Err(why) => error(409, why),
    }
}
