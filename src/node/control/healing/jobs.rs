//! The actions that change members or groups. Each blocks, and may be repeated by the next controller after an interruption.

use super::policy::Spare;
use super::policy::balance::{self, Class};
use super::policy::presigned::Replacement;
use super::{Host, shares};
use crate::control::members::ClassChange;
use crate::control::members::blocking::{self as joint, Driver, Newcomer};
use crate::control::members::nodes::Nodes;
use crate::identity::members::has_learners;
use crate::identity::members::plan::{self, Goal};
use crate::status::healing::Action;
use quorate_core::base::{GROUP_ONE, NodeId, NodeSet};
use quorate_core::protocol::ProtocolKind;
use quorate_core::wire::members::{Member, MemberId, MemberRole};
use quorate_runtime::http::client::{PATIENCE, Reply};
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// How long a change may make no progress.
const WAIT: Duration = Duration::from_secs(60);
/// How long the spare of a Byzantine-tolerant cluster may take to fetch the state.
const STATE_WITHIN: Duration = Duration::from_secs(600);
/// A presigned request is submitted again after this time, in case it was lost in a view change.
const RESUBMIT_AFTER: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(250);

/// Returns the outcome, or why there is none. `drained` are the nodes that must not lead.
pub(super) fn run(
    host: &Host,
    action: &Action,
    spares: &[Spare],
    drained: NodeSet,
) -> Result<String, String> {
    let newcomer = |id: &u32| {
        let found = spares.iter().find(|spare| spare.id == *id).and_then(Spare::member);
        let (id, member) = found.ok_or_else(|| format!("node {id} is no longer a spare"))?;
        Ok::<_, String>(Newcomer { id, member, charter: None, how_to_start: "start it".into() })
    };
    let (goal, new) = match action {
        Action::Restrict { .. } => return Err("a restriction is not a job".into()),
        Action::Rebalance { onto } => return rebalance(host, onto, drained),
        Action::Replace { node, spare } => {
            let (old, new) = (MemberId::new(*node).ok_or("0 is not a node id")?, newcomer(spare)?);
            if !has_learners(host.config()) {
                return replace_presigned(host, old, &new);
            }
            (Goal::Replace { old, id: new.id, member: new.member.clone() }, new)
        }
        Action::AddReadReplica { spare } => {
            let new = newcomer(spare)?;
            (Goal::Add { id: new.id, member: new.member.clone(), role: MemberRole::Learner }, new)
        }
    };
    let lost = if let Goal::Replace { old, .. } = goal { Some(old) } else { None };
    joint::change(&driver(host, lost)?, goal, Some(&new))
        .map(|(_, outcome)| outcome)
        .map_err(|failure| failure.message)
}

fn driver(host: &Host, lost: Option<MemberId>) -> Result<Driver<'_>, String> {
    let token = host.token.clone().ok_or("the controller cannot read admin.token_file")?;
    let roll = host.directory().roster().latest();
    let lost =
        roll.membership.members.iter().find(|member| lost.is_some_and(|id| id.position() == member.id));
    let nodes = crate::sync::env::block_on(Nodes::discover(
        host.config(),
        &[],
        lost.map(|member| member.admin.clone()),
    ));
    nodes.check_answered().map_err(|failure| failure.message)?;
    Ok(Driver { config: host.config(), nodes, token, key: None, wait: WAIT, progress: |_| {} })
}

/// Collects the shares of the operator's signature, submits the request, and waits until the spare serves.
fn replace_presigned(host: &Host, old: MemberId, new: &Newcomer) -> Result<String, String> {
    let (begun, mut why) = (Instant::now(), String::new());
    loop {
        let now = &host.directory().roster().latest().membership;
        if plan::has_left(old, now) {
            break;
        }
        if WAIT <= begun.elapsed() {
            return Err(why);
        }
        let replacement = Replacement { epoch: now.epoch + 1, node: old.get(), spare: new.id.get() };
        let part =
            shares::read(&host.config().node.dir, replacement).ok_or("the members have changed meanwhile")?;
        let post = |path, body: Vec<u8>| {
            let others = now.members.iter().filter(|member| member.id != old.position());
            crate::sync::env::block_on(host.post_all(
                others.map(|member| (member, body.clone())),
                path,
                PATIENCE,
            ))
        };
        let share = |reply: Reply| {
            Some(serde_json::from_str::<Value>(&reply.body).ok()?["share"].as_str()?.to_string())
        };
        let replies = post("/healing/share", serde_json::to_vec(&replacement).expect("plain data"));
        let shares =
            replies.into_iter().filter_map(|(node, reply)| Some((node, share(reply.ok()?)?))).collect();
        why = match part.combine(&shares) {
            Ok(request) => {
                let refusal = post("/members", request).into_values().find_map(Result::err);
                refusal.map_or("the request has not taken effect".into(), |error| error.to_string())
            }
            Err(why) => why,
        };
        let submitted = Instant::now();
        while submitted.elapsed() < RESUBMIT_AFTER
            && host.directory().roster().latest().membership.epoch == now.epoch
        {
            std::thread::sleep(PAUSE);
        }
    }
    let serves = |reply: Reply| reply.body.trim_end().ends_with("ready");
    while !crate::status::Client::new(&new.member.admin, PATIENCE, host.token.clone())
        .get("/readyz")
        .is_ok_and(serves)
    {
        if STATE_WITHIN <= begun.elapsed() {
            return Err(format!("node {} is a member, but does not serve; see its log", new.id));
        }
        std::thread::sleep(PAUSE);
    }
    Ok(format!("node {} serves", new.id))
}

fn rebalance(host: &Host, onto: &BTreeSet<u32>, drained: NodeSet) -> Result<String, String> {
    let now = &host.directory().roster().latest().membership;
    let onto: NodeSet = now.voters().iter().filter(|node| onto.contains(&now.id_at(*node).get())).collect();
    let mut moves = Vec::new();
    // Any other cluster needs the operator's signature to move a class.
    if has_learners(host.config()) && !host.directory().needs_signed_nodes() {
        let catalog = host.directory().latest().catalog.clone();
        // The operator has chosen the regions of these classes, and with them their nodes.
        let classes = catalog
            .active()
            .filter(|class| !class.locality.is_set() && !class.protocol.capabilities().is_eventual())
            .map(|class| {
                let (current, is_default) =
                    (catalog.placement(class).current.clone(), class.first_group == GROUP_ONE);
                // The default class is on every node, so it adds the same load to each.
                let members = if is_default { NodeSet::default() } else { current.members };
                let voters = current.voters().without(current.witnesses).and(members);
                Class { name: class.name.clone(), partitions: class.partitions.into(), members, voters }
            });
        moves = balance::plan_classes(classes.collect(), onto.without(drained));
    }
    for (name, from, to) in &moves {
        let moved = joint::mover(&driver(host, None)?, now, |mover| {
            mover.change_class(name, ClassChange::Replace(*from, *to))
        });
        moved.map_err(|failure| failure.message)?;
    }
    let groups: Vec<_> = now.members.iter().flat_map(|member| led_by(host, member, drained)).collect();
    let transfer = |(group, from, to): &(u32, NodeId, NodeId)| {
        let leader = now.members.iter().find(|member| member.id == *from).expect("a member has reported it");
        crate::status::Client::new(&leader.admin, PATIENCE, host.token.clone())
            .post(&format!("/leader/transfer?to={to}&group={group}"))
            .is_ok()
    };
    let planned = balance::plan_leaders(&groups);
    let transferred = planned.iter().filter(|planned| transfer(planned)).count();
    Ok(format!("moved {} classes, and {transferred} of {} planned leaders", moves.len(), planned.len()))
}

/// The groups that a node leads and could hand to a chosen member, each with the members that may take it.
fn led_by(host: &Host, member: &Member, drained: NodeSet) -> Vec<(u32, NodeId, NodeSet)> {
    #[derive(Deserialize)]
    struct List {
        groups: Vec<Row>,
    }
    #[derive(Deserialize)]
    struct Row {
        id: u32,
        protocol: String,
        leader: Option<u8>,
        members: Vec<u8>,
        learners: Vec<u8>,
        witnesses: Vec<u8>,
        leader_region: Option<String>,
    }
    let reply = crate::status::Client::new(&member.admin, PATIENCE, host.token.clone()).get("/groups").ok();
    let rows = reply
        .and_then(|reply| serde_json::from_str::<List>(&reply.body).ok())
        .map_or(Vec::new(), |list| list.groups);
    let nodes = host.directory().roster().latest().membership.nodes().without(drained);
    let is_movable = |row: &Row| {
        row.leader == Some(member.id.0)
            && row.leader_region.is_none()
            && ProtocolKind::named(&row.protocol).is_some_and(|kind| !kind.capabilities().is_byzantine())
    };
    let candidates = |row: Row| {
        let may_lead = |node: &NodeId| {
            row.members.contains(&node.0)
                && !row.learners.contains(&node.0)
                && !row.witnesses.contains(&node.0)
        };
        (row.id, member.id, nodes.iter().filter(may_lead).collect())
    };
    rows.into_iter().filter(is_movable).map(candidates).collect()
}
