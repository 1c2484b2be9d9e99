//! A node's side of proposals: accepts them, carries them out one at a time, and hands out its signatures.

use super::execute::Execution;
use super::{Change, Proposal};
use crate::members::{Failure, Kind};
use quorate_catalog::organisations::{Organisations, ProposalId};
use quorate_core::base::hex::to_hex;
use quorate_core::crypto::{Signature, SigningKey};
use quorate_replica::context::Context;
use quorate_replica::groups::Directory;
use quorate_replica::groups::approvals::Job;
use quorate_replica::status::audit::now_ms;
use quorate_replica::sync::env;
use quorate_runtime::http::token::key_in;
use quorate_store::commands::system::audit::{Event, Kind as EventKind};
use serde_json::{Value, json};
use std::rc::Rc;
use std::time::Duration;

/// A rotation pauses the groups, so an organisation may not ask for them without end.
const ROTATION_EVERY: Duration = Duration::from_mins(10);
/// A node gives up after this many attempts in a row that change nothing, or after `ATTEMPTS_MAX` in all.
const FRUITLESS_MAX: usize = 4;
const ATTEMPTS_MAX: usize = 40;
const PAUSE: Duration = Duration::from_millis(300);

/// The delegate key of this node's organisation, which is part of its admin token.
pub fn delegate(context: &Context) -> Option<SigningKey> {
    key_in(context.admin_access.token()?)
}

/// Verifies a proposal, and queues it.
pub fn accept(directory: &Directory, text: &str) -> Result<ProposalId, Failure> {
    let proposal = Proposal::parse(text)?;
    proposal.check(&directory.latest().catalog)?;
    let (id, mut queue) = (proposal.id(), directory.approvals().queue());
    if queue.running.iter().chain(&queue.waiting).any(|job| job.id == id) {
        return Ok(id);
    }
    // The newest proposal goes first, so nobody can hold up an expulsion by repeating an older one.
    let priority = if proposal.is_own_business() { 0 } else { proposal.created_ms() };
    if queue
        .waiting
        .as_ref()
        .or(queue.running.as_ref().filter(|_| priority == 0))
        .is_some_and(|job| priority <= job.priority)
    {
        return Err(Failure::new(
            Kind::Unhealthy,
            "another proposal goes first; submit this one again when it has ended",
        ));
    }
    if let Change::RotateKeys { node, new, .. } = proposal.change {
        match queue.rotations.get(&node).filter(|(at, _)| env::since(*at) < ROTATION_EVERY) {
            Some((_, key)) if *key == new.signing => {}
            Some(_) => {
                return Err(Failure::usage(format!(
                    "node {node} has rotated its keys in the last 10 minutes; wait for that long"
                )));
            }
            None => _ = queue.rotations.insert(node, (env::now(), new.signing)),
        }
    }
    (queue.waiting, queue.failed) = (Some(Job { id, priority, text: text.into() }), None);
    quorate_runtime::io::driver::Doorbell::ring(&directory.approvals().bell);
    Ok(id)
}

/// What this node is doing about proposals.
pub fn status(context: &Context, directory: &Directory) -> Value {
    let queue = directory.approvals().queue();
    json!({
        "delegate": delegate(context).map(|key| key.public().to_string()),
        "active": Vec::from_iter(queue.running.iter().chain(&queue.waiting).map(|job| to_hex(&job.id))),
        "failed": queue.failed.as_ref().map(|(id, why)| json!({ "id": to_hex(id), "error": why })),
    })
}

/// This node's signature of a step that it has reached itself, or of the version that hands the cluster to new
/// delegates. That version needs no proposal: the old operator has approved it, and new delegates may not know the proposal.
pub fn share(directory: &Directory, key: &SigningKey, message: &[u8]) -> Option<Signature> {
    directory.approvals().share_of(message).or_else(|| {
        let catalog = directory.latest().catalog.clone();
        let new = catalog.sections.rotations.pending.as_ref()?.new;
        let is_due = catalog.sections.governance.next.as_ref().and_then(Organisations::operator) == Some(new)
            && directory.membership().latest().membership.operator == new
            && catalog.class_without_operator(new).is_none();
        (is_due && catalog.end_rotation().digest().0 == message).then(|| key.sign(message))
    })
}

/// Carries out the queued proposals, for as long as the node runs.
pub async fn run(context: Rc<Context>) {
    let Some(directory) = context.probe.groups().map(|access| &access.directory) else { return };
    let approvals = directory.approvals();
    loop {
        let next = {
            let mut queue = approvals.queue();
            queue.running = queue.waiting.take();
            queue.running.clone()
        };
        match next {
            Some(job) => {
                let outcome = Box::pin(carry_out(&context, directory, &job)).await;
                record(&context, &job, &outcome);
                approvals.queue().failed = outcome.err().map(|why| (job.id, why.message));
            }
            None => approvals.bell.rung().await,
        }
    }
}

fn record(context: &Context, job: &Job, outcome: &Result<(), Failure>) {
    let change = Proposal::parse(&job.text).map_or_default(|it| it.change.describe().join(" "));
    let verdict = if outcome.is_ok() { "was carried out" } else { "was given up" };
    let text = format!("proposal {} {verdict}: {change}", to_hex(&job.id));
    context.status.audit.enqueue(Event::new(now_ms(), EventKind::Command, "proposal", None, &text));
}

async fn carry_out(context: &Context, directory: &Directory, job: &Job) -> Result<(), Failure> {
    let missing = || {
        Failure::usage(
            "this node's admin token holds no delegate key; use the one that `quorate org create` wrote",
        )
    };
    let (proposal, delegate) = (&Proposal::parse(&job.text)?, &delegate(context).ok_or_else(missing)?);
    let execution = Execution { proposal, directory, access: &context.admin_access, delegate };
    let position = || (directory.latest().catalog.version, directory.membership().latest().membership.epoch);
    let (mut attempts, mut fruitless) = (0, 0);
    loop {
        let before = position();
        let Err(why) = execution.run().await else { return Ok(()) };
        env::sleep(PAUSE).await;
        // A refusal that meets a cluster in motion may only mean that the other nodes were faster.
        let is_final = matches!(why.kind, Kind::Usage | Kind::CheckFailed);
        fruitless =
            if position() != before { 0 } else { fruitless + if is_final { FRUITLESS_MAX / 2 } else { 1 } };
        attempts += 1;
        let must_yield = job.priority == 0 && directory.approvals().queue().waiting.is_some();
        if FRUITLESS_MAX <= fruitless || ATTEMPTS_MAX <= attempts || must_yield {
            return Err(why);
        }
    }
}
