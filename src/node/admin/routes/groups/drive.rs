//! Runs a [`Procedure`], which is a sequence of calls to groups that reads or changes the catalog, on the
//! admin thread.

use super::{error, refusal};
use bytes::Bytes;
use quorate_catalog::change::Finding;
use quorate_catalog::{Catalog, Class};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::caller::Caller;
use quorate_replica::groups::Rejection;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::bell::once;
use quorate_replica::sync::env;
use quorate_runtime::http::message::Response;
use quorate_store::routing::{Call, Outcome, Procedure};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// A failed call is sent again for this long, which covers an election and the start of a new group.
const RETRY_FOR: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The data plane fails a call at its time limit. This is added to it in case that answer never comes.
const CALL_GRACE: Duration = Duration::from_secs(10);

/// Runs a procedure that begins at group 1, and adopts the catalog that it ends with.
pub(super) async fn run(access: &GroupAccess, procedure: Procedure) -> Result<Outcome, Response> {
    let known = access.directory.latest().catalog.clone();
    let outcome = drive(access, procedure).await?;
    // Trust the catalog of a Byzantine-tolerant group 1. The group has checked its signature with the key in
    // force at that time, which may have been replaced since.
    let is_trusted = known.default_class().protocol.capabilities().is_byzantine();
    let offered = access.directory.offer(Catalog::clone(&outcome.catalog));
    if !is_trusted {
        offered.map_err(|why| error(409, why))?;
        verify(access, &known, &outcome.catalog)?;
    }
    Ok(outcome)
}

/// Commits this node's catalog in group 1, if that catalog begins a signed move of replicas and is one
/// version ahead of group 1's. The operator's command may have died after handing it out.
pub(super) async fn commit_signed_move(access: &GroupAccess) -> Result<(), Response> {
    let known = access.directory.latest().catalog.clone();
    if known.has_signed_move() {
        let committed = drive(access, Procedure::read(super::genesis(access))).await?.catalog;
        if committed.version.checked_add(1) == Some(known.version) {
            drive(access, Procedure::publish(Catalog::clone(&known), super::genesis(access))).await?;
        }
    }
    Ok(())
}

/// Updates this node to a committed catalog, and returns the newest catalog that the node has.
pub(super) async fn adopt(access: &GroupAccess, committed: Catalog) -> Result<Arc<Catalog>, Response> {
    let version = committed.version;
    if committed.signature.is_some() || access.directory.is_witness() {
        // The signature is enough, so this works on a node that group 1 does not reach. A witness has no other source.
        access.directory.offer(committed).map_err(|why| error(409, why))?;
    } else if access.directory.latest().catalog.version < version {
        run(access, Procedure::read(super::genesis(access))).await?;
    }
    let catalog = access.directory.latest().catalog.clone();
    if access
        .directory
        .latest()
        .withheld
        .as_ref()
        .is_some_and(|next| catalog.version < version && version <= next.version)
    {
        return Err(error(503, "this node is handing over the writes of an eventual class"));
    }
    if catalog.version < version {
        return Err(error(
            409,
            format!("version {version} is not committed; the newest is {}", catalog.version),
        ));
    }
    Ok(catalog)
}

/// Succeeds once every group of an active class answers a read through this node.
pub(super) async fn probe(
    access: &GroupAccess,
    class: &Class,
    catalog: Arc<Catalog>,
) -> Result<(), Response> {
    drive(access, Procedure::probe(&catalog.whole(class), catalog)).await.map(drop)
}

/// Writes the policy of a zero-trust cluster into the logs of a class. A crash-tolerant class needs it only
/// after a protocol switch, which repeats this step.
pub(super) async fn hand_out_policy(
    access: &GroupAccess,
    class: &Class,
    catalog: &Arc<Catalog>,
) -> Result<(), Response> {
    if catalog.policy().is_none() || catalog.version == 0 || class.protocol.capabilities().is_eventual() {
        return Ok(());
    }
    let outcome = drive(access, Procedure::fence(catalog.whole(class).ids(), catalog.clone())).await;
    match !catalog.is_guarded(class.first_group) || outcome?.finding == Some(Finding::Clear) {
        true => Ok(()),
        false => Err(error(503, format!("a group of {} has the policy of another catalog", class.name))),
    }
}

/// Checks a reported catalog against the known one. A faulty leader of a crash-tolerant group 1 can report
/// any catalog, and the operator must not be tricked into signing its successor.
fn verify(access: &GroupAccess, known: &Catalog, reported: &Catalog) -> Result<(), Response> {
    // One version behind is allowed, because this node may hold a version that was signed and never
    // committed.
    let is_far_behind = reported.version.saturating_add(1) < known.version;
    // With such a catalog, the operator could be tricked into aborting the creation of a class that already
    // holds data.
    let hides_a_class = known.signature.is_some()
        && reported.version <= known.version
        && known.active().any(|class| reported.class_of(class.first_group).is_none());
    // With such a catalog, the operator could be tricked into signing a second membership for an epoch that
    // some groups have entered.
    let hides_a_move = reported.version < known.version && known.has_signed_move();
    let is_stale = is_far_behind || hides_a_class || hides_a_move;
    let is_forged = 0 < reported.version
        && reported != known
        && !matches!(access.directory.check(known, reported), Ok(()) | Err(Rejection::Conflict(_)));
    if !is_stale && !is_forged {
        return Ok(());
    }
    let why = format!(
        "group 1 reports version {} of the catalog, which contradicts this node's version {}; a member of group 1 is faulty",
        reported.version, known.version
    );
    Err(error(409, why))
}

pub(super) async fn drive(access: &GroupAccess, mut procedure: Procedure) -> Result<Outcome, Response> {
    let times = &access.directory.config().times;
    let wait = times.write_wait.max(times.answer_within_max()) + CALL_GRACE;
    let mut open = VecDeque::new();
    loop {
        while let Some(call) = procedure.next_call() {
            open.push_back((call.group, env::spawn(send(access.caller.clone(), call, wait))));
        }
        let Some((group, task)) = open.pop_front() else { break };
        procedure.reply(group, task.await.as_deref().map_err(|failure| *failure));
    }
    let outcome = procedure.outcome().expect("a procedure without calls has ended");
    outcome.clone().map_err(|why| refusal(&why))
}

pub(super) async fn send(caller: Caller, call: Call, wait: Duration) -> Result<Bytes, Failure> {
    let attempt = async || {
        let (give, take) = once();
        caller.call(call.group, call.batch.clone(), call.is_write, move |result| give.give(result));
        match env::timeout(wait, take).await {
            Some(Some(result)) => result.map(|replies| replies.bytes),
            Some(None) => Err(Failure::Draining),
            None => Err(Failure::Indeterminate),
        }
    };
    let is_final =
        |result: &Result<_, _>| matches!(result, Ok(_) | Err(Failure::Draining | Failure::Witness));
    env::poll(RETRY_FOR, RETRY_PAUSE, attempt, is_final).await
}
