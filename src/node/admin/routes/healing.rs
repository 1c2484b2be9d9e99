//! The routes under `/healing`. The operator shows the state, sets the mode and registers spares. The healing
//! controller uses the other routes. The healing state is stored in the *register*, a compare-and-set value
//! in group 1.

use super::{approvals, error};
use quorate_control::audit::trail::Trail;
use quorate_control::healing::policy::Spare;
use quorate_control::healing::policy::state::{Incident, Running, State};
use quorate_control::healing::{redundancy, requests, shares};
use quorate_core::base::ReadMode;
use quorate_core::wire::members::MemberId;
use quorate_replica::context::Context;
use quorate_replica::identity::members::plan;
use quorate_replica::probe::{Ask, GroupAccess};
use quorate_replica::status::audit::now_ms;
use quorate_replica::status::groups;
use quorate_replica::status::healing::{Instruction, Observation};
use quorate_replica::sync::env;
use quorate_runtime::config::HealingMode;
use quorate_runtime::http::message::{Request, Response};
use quorate_store::commands::system::audit::{self, Register};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::time::Duration;

const SPARES_MAX: usize = 16;
/// The most attempts at a compare-and-set of the register.
const ATTEMPTS_MAX: usize = 8;
/// A linearizable read that takes this long is slow. An asynchronous protocol takes longer when nothing is wrong, and is not probed.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// How long a drain waits to write the register directly, and then how long it waits to write it through
/// other members.
const RECORD_WITHIN: Duration = Duration::from_millis(1500);

pub(super) type Answer = Result<Value, Response>;

pub(in crate::admin) async fn answer(context: &Context, request: &Request) -> Response {
    let Some(access) = context.probe.groups() else { return error(503, "this node does not heal") };
    let answer = match request.path.as_str() {
        "/tolerance" => Ok(redundancy::show(&context.status, &access.directory)),
        "/healing/drained" => set_drained(context, access, request).await,
        "/healing/grow" => set_growth(context, access, request).await,
        "/healing/mode" => set_mode(context, access, request).await,
        "/healing/spares" => add_spare(context, access, request).await,
        "/healing/spares/remove" => remove_spare(context, access, request).await,
        "/healing/presigned" => approvals::store(access, request).await,
        "/healing/share" => approvals::release(context, access, request).await,
        "/healing/approvals" => Ok(approvals::list(access).await),
        "/healing/observe" => observe(context, access, request).await,
        "/healing/refresh" => {
            context.status.healing.lock().has_news = true;
            Ok(json!({}))
        }
        _ => show(context, access, request).await,
    };
    answer.map_or_else(|refusal| refusal, |value| Response::json(200, &value))
}

pub(super) fn body<T: DeserializeOwned>(request: &Request) -> Result<T, Response> {
    serde_json::from_slice(&request.body)
        .map_err(|why| error(400, format!("the body is invalid: {why}; use `quorate ctl`")))
}

async fn show(context: &Context, access: &GroupAccess, request: &Request) -> Answer {
    let (config, current) = (access.directory.config(), access.directory.membership().latest());
    // A node that has no register still shows its configured mode and its alerts.
    let payload = Trail(access).read(audit::Request::Get, request.parameter("local").is_some()).await;
    let register = Register::decode(payload.as_deref().unwrap_or_default());
    let state = State::decode(&register.value, &config.cluster.id.to_string());
    let incident = |(node, it): (&u32, &Incident)| {
        json!({ "node": node, "cause": it.cause, "state": it.phase, "since_ms": it.since_ms,
                "restrictions": it.restrictions, "text": it.text })
    };
    let action = |Running { action, since_ms, .. }: &Running| json!({ "name": action.name(), "node": action.node(), "text": action.describe(), "since_ms": since_ms });
    let spare = |Spare { id, peer, client, admin, .. }: &Spare| {
        let position = MemberId::new(*id).and_then(|id| plan::position_of(id, &current.membership).ok());
        let role = position
            .and_then(|position| current.membership.role_of(position))
            .map_or("spare", |role| role.name());
        let problem = state.warnings.iter().find(|it| it.spare == Some(*id)).map(|it| &it.text);
        json!({ "id": id, "peer": peer, "client": client, "admin": admin, "role": role, "problem": problem })
    };
    let cooldown_ms =
        (config.healing.cooldown.as_millis() as u64).saturating_sub(now_ms().abs_diff(state.ended_ms));
    let local = context.status.healing.lock();
    Ok(json!({
        "node": config.member_id().get(),
        "mode": state.mode_in(&access.directory).name(),
        "state": state.phase(),
        "unavailable": payload.err(),
        "controller": local.controller,
        "action": state.running.as_ref().map(action),
        "cooldown_ms": cooldown_ms,
        "incidents": state.incidents.iter().map(incident).collect::<Vec<_>>(),
        "isolated": state.isolated().collect::<Vec<_>>(),
        "drained": state.drained,
        "grow_above": state.grow_above,
        "spares": state.spares.iter().map(spare).collect::<Vec<_>>(),
        "restrictions": local.restrictions,
        "learned": state.bandit.to_json(),
        "alerts": context.status.audit.recent_alerts(),
    }))
}

/// Changes the shared state by compare-and-set, and has the controller notified.
async fn update(
    context: &Context,
    access: &GroupAccess,
    change: impl Fn(&mut State) -> Result<(), Response>,
) -> Result<(), Response> {
    let (trail, cluster) = (Trail(access), access.directory.config().cluster.id.to_string());
    let unavailable = |why| error(503, why);
    let mut register = Register::decode(
        &trail.call(audit::Request::Get, ReadMode::Linearizable).await.map_err(unavailable)?,
    );
    for _ in 0..ATTEMPTS_MAX {
        let mut state = State::decode(&register.value, &cluster);
        change(&mut state)?;
        let value = state.encode();
        let swap = audit::Request::Swap { version: register.version, value: &value, events: &[] };
        register = Register::decode(&trail.call(swap, ReadMode::Linearizable).await.map_err(unavailable)?);
        if register.value == value {
            context.status.healing.lock().must_notify = true;
            return Ok(());
        }
    }
    Err(error(503, format!("the healing state changed {ATTEMPTS_MAX} times during this request; repeat it")))
}

async fn set_mode(context: &Context, access: &GroupAccess, request: &Request) -> Answer {
    if access.directory.latest().catalog.policy().is_some() {
        return Err(error(
            409,
            "in a zero-trust cluster the operator signs the mode; run `quorate ctl trust healing MODE`",
        ));
    }
    let name = request.parameter("to").unwrap_or_default();
    let invalid = || error(400, format!("`to` is {name:?}; give off, advise or act"));
    let mode = HealingMode::named(name).ok_or_else(invalid)?.name();
    let change = |state: &mut State| {
        state.mode = Some(mode.into());
        Ok(())
    };
    update(context, access, change).await?;
    Ok(json!({ "mode": mode }))
}

async fn set_growth(context: &Context, access: &GroupAccess, request: &Request) -> Answer {
    let text = request.parameter("above").unwrap_or_default();
    let bytes: u64 = text
        .parse()
        .map_err(|_| error(400, format!("`above` is {text:?}; give a number of bytes, or 0 for never")))?;
    let (above, catalog) = ((0 < bytes).then_some(bytes), &access.directory.latest().catalog);
    if above.is_some() && !catalog.active().any(|set| catalog.is_spread(set)) {
        return Err(error(
            409,
            "no class has a number of replicas, so a new node would relieve none; see `quorate ctl groups resize --replicas`",
        ));
    } else if above.is_some() && access.directory.needs_signed_nodes() {
        return Err(error(
            409,
            "a new node needs the operator's signature in this cluster; use `quorate ctl members add` and `groups rebalance`",
        ));
    }
    let change = |state: &mut State| {
        state.grow_above = above;
        Ok(())
    };
    update(context, access, change).await?;
    Ok(json!({ "grow_above": above }))
}

/// `POST /healing/drained?id=N[&undo]`, on behalf of a node that cannot write the register.
async fn set_drained(context: &Context, access: &GroupAccess, request: &Request) -> Answer {
    let id = request.parameter("id").and_then(|id| MemberId::new(id.parse().ok()?));
    let id = id.ok_or_else(|| error(400, "`id` must be the id of a member"))?;
    plan::position_of(id, &access.directory.membership().latest().membership)
        .map_err(|why| error(409, why))?;
    let is_drained = request.parameter("undo").is_none();
    write_drained(context, access, id.get(), is_drained).await?;
    Ok(json!({ "node": id.get(), "drained": is_drained }))
}

async fn write_drained(
    context: &Context,
    access: &GroupAccess,
    id: u32,
    is_drained: bool,
) -> Result<(), Response> {
    let change = |state: &mut State| {
        state.drained.remove(&id);
        state.drained.extend(is_drained.then_some(id));
        Ok(())
    };
    update(context, access, change).await
}

/// Records this node's drain in group 1, so that any controller knows of it while the node is away. Returns
/// false if that may have failed.
pub(super) async fn record_drain(context: &Context, is_drained: bool) -> bool {
    let Some(access) = context.probe.groups() else { return false };
    let (id, current) = (access.directory.config().member_id(), access.directory.membership().latest());
    if let Some(Ok(())) =
        env::timeout(RECORD_WITHIN, write_drained(context, access, id.get(), is_drained)).await
    {
        return true;
    }
    // This node may be a witness, or cut off.
    let path = &format!("/healing/drained?id={id}{}", if is_drained { "" } else { "&undo" });
    let others = current.membership.members.iter().filter(|member| member.id != id.position());
    let post =
        |member| requests::post(&*context.probe, &context.admin_access, member, path, &[], RECORD_WITHIN);
    env::join_all(others.map(post)).await.iter().any(Result::is_ok)
}

async fn add_spare(context: &Context, access: &GroupAccess, request: &Request) -> Answer {
    let spare: Spare = body(request)?;
    let invalid =
        || error(400, "a spare needs an id, two keys and three addresses; use `quorate ctl members add`");
    let (id, member) = spare.member().ok_or_else(invalid)?;
    let change = |state: &mut State| {
        if state.spares.contains(&spare) {
            return Ok(());
        }
        plan::check_new(id, &member, &access.directory.membership().latest().membership)
            .map_err(|why| error(409, why))?;
        let mut others = state.spares.iter().filter_map(Spare::member);
        let why = match others.find(|(_, other)| other.id == member.id || other.key == member.key) {
            Some((other, _)) => {
                format!("the spare {other} has the position or the key of node {id}; remove that spare first")
            }
            None if SPARES_MAX <= state.spares.len() => {
                format!("a cluster has at most {SPARES_MAX} spares; remove one first")
            }
            None => {
                state.spares.push(spare.clone());
                return Ok(());
            }
        };
        Err(error(409, why))
    };
    update(context, access, change).await?;
    Ok(json!({ "spare": id.get() }))
}

/// Unregisters a spare. Also deletes this node's shares of the approvals for the spare, so the request is
/// sent to every node.
async fn remove_spare(context: &Context, access: &GroupAccess, request: &Request) -> Answer {
    let id = request.parameter("id").and_then(|id| id.parse::<u32>().ok());
    let id = id.ok_or_else(|| error(400, "`id` must be the id of a spare"))?;
    let change = |state: &mut State| {
        state.spares.retain(|spare| spare.id != id);
        Ok(())
    };
    update(context, access, change).await?;
    let data = access.directory.config().node.dir.clone();
    let deleted = env::unblock(move || shares::delete(&data, |spare, _| spare == id)).await;
    deleted.map_err(|why| {
        error(500, format!("cannot delete the presigned replacements: {why}; check the data directory"))
    })?;
    Ok(json!({ "removed": id }))
}

/// `POST /healing/observe`: applies the controller's restrictions, and returns this node's observations.
async fn observe(context: &Context, access: &GroupAccess, request: &Request) -> Answer {
    let Instruction { restrictions, wants_probe, wants_reads } = body(request)?;
    let (directory, healing) = (&access.directory, &context.status.healing);
    healing.restrict(restrictions, &*context.probe, directory);
    let is_probed = wants_probe
        && !directory.is_witness()
        && !directory.config().group.protocol.capabilities().is_asynchronous();
    let read = context.ask(Ask::LinearizableRead);
    let is_slow = is_probed && env::timeout(SLOW_AFTER, read).await.is_none_or(|answer| answer.is_err());
    let groups = directory.latest();
    let leads = wants_probe && 0 < groups::facts(&context.status, &groups, groups.first()).groups.led;
    let reads = wants_reads.then(|| {
        let figures = context.board.figures().to_json();
        let series = figures["quorate_read_commands_total"].as_array().into_iter().flatten();
        series.filter_map(|one| one["value"].as_u64()).sum()
    });
    let (facts, id) = (context.status.facts(), directory.config().member_id().get());
    // The event loops do not run yet while the log is recovered.
    let is_broken = facts.disk_error.is_some() && !directory.shares_full_disk()
        || (!facts.role.is_empty() && !context.status.stalled().is_empty());
    let approvals = Some(approvals::current(directory).await);
    let convicted = redundancy::proven_faulty(&context.status, directory);
    let local = healing.lock();
    Ok(json!(Observation {
        id,
        is_controller: local.controller == Some(id),
        down_ms: local.down_for().map(|(node, time)| (node.0, time.as_millis() as u64)).collect(),
        convicted: convicted.iter().map(|node| node.0).collect(),
        is_drained: local.is_drained,
        is_diverged: !facts.diverged_groups.is_empty(),
        restrictions: local.restrictions.clone(),
        connections: facts.connections,
        leads,
        is_slow,
        reads,
        is_broken,
        approvals,
        memory: access.directory.latest().all.values().map(|group| group.store.memory.get()).sum(),
        queued_writes: directory.routes().latest().front_ends.split_state().queued(),
        is_queue_requested: directory.routes().latest().front_ends.split_state().is_queue_requested(),
    }))
}
