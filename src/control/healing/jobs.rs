//! Runs the healing actions that change members or groups, as requests to the control plane. The next
//! controller repeats an interrupted one.
//!
//! Where such changes need the operator's signature, a replacement uses an *approval*: signatures that the
//! operator has made in advance, and of which each member holds a secret *share*. The members release their
//! shares one *stage* at a time, as the replacement advances.
//!
//! Rebalancing moves classes from the nodes with the most replicas to the new voter while that narrows the
//! gap. Each class keeps its number of replicas.

use super::policy::Spare;
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use std::collections::BTreeSet;

use super::policy::presigned::Presigned;
use super::signers::Replayer;
use super::survey::is_unfinished;
use super::{Host, redundancy, shares};
use crate::members::nodes::admins;
use crate::members::{ClassChange, Control, Joiner, Options, Request, Signer, balance};
use quorate_catalog::resize::Phase;
use quorate_core::crypto::HybridSignature;
use quorate_replica::identity::members::{has_learners, plan};
use quorate_replica::status::healing::Action;
use quorate_replica::sync::env;

use quorate_core::wire::members::{Member, MemberId, MemberRole};
use quorate_runtime::http::client::HTTP_TIMEOUT;

use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// How long a change may make no progress.
const WAIT: Duration = Duration::from_secs(60);
/// A resize counts as abandoned after this long without a change. Clients wait twice as long before they get
/// errors.
const ABANDONED_AFTER: Duration = Duration::from_secs(5);
/// How long the spare of a Byzantine-tolerant cluster may take to fetch the state.
const STATE_WITHIN: Duration = Duration::from_secs(600);
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(250);

/// Runs an action. Returns its outcome, or why it failed. `drained` are the nodes that must not lead.
pub(super) async fn run(
    host: &Host,
    action: &Action,
    spares: &[Spare],
    drained: NodeSet,
) -> Result<String, String> {
    let catalog = host.directory().latest().catalog.clone();
    let joiner = |id: u32| {
        let mut recorded = catalog.sections.operations.iter().filter_map(|it| it.change.joiner().cloned());
        let registered = || spares.iter().find(|spare| spare.id == id)?.joiner(None);
        recorded
            .find(|new| new.id.get() == id)
            .or_else(registered)
            .ok_or(format!("node {id} is no longer a spare"))
    };
    match action {
        Action::Restrict { .. } => Err("a restriction is not a job".into()),
        Action::AddReadReplica { spare } => {
            submit(host, &Request::Add(joiner(*spare)?, MemberRole::Learner), Signer::None).await
        }
        Action::Grow { spare } => {
            if let Ok(new) = joiner(*spare) {
                submit(host, &Request::Add(new, MemberRole::Voter), Signer::None).await?;
            }
            submit(host, &Request::Rebalance, Signer::None).await
        }
        Action::Rebalance { onto } => {
            if is_unfinished(host, action) {
                submit(host, &Request::Resume, Signer::None).await?;
            }
            rebalance(host, onto, drained).await
        }
        Action::Replace { node, spare } => {
            let old = MemberId::new(*node).ok_or("0 is not a node id")?;
            // An earlier controller may have begun this replacement.
            let has_begun = is_unfinished(host, action) || catalog.has_departed(old);
            if !has_begun && works(host, old).await {
                return Err(format!("node {old} is running again, and stays a member"));
            }
            match host.directory().needs_signed_nodes() {
                true => replace_approved(host, old, *spare).await,
                false => submit(host, &Request::Replace(old, joiner(*spare)?), Signer::None).await,
            }
        }
    }
}

fn member(host: &Host, id: MemberId) -> Option<Member> {
    let now = &host.directory().membership().latest().membership;
    now.members.iter().find(|it| it.id == id.position() && plan::is_member(id, now)).cloned()
}

/// Whether this member reports that it is working. A member that is proven faulty is not believed.
async fn works(host: &Host, id: MemberId) -> bool {
    let proven = redundancy::proven_faulty(&host.status, host.directory());
    let Some(member) = member(host, id).filter(|it| !proven.contains(it.id)) else { return false };
    let client = host.client(&member.admin, ANSWER_WITHIN);
    client.status().await.is_ok_and(|facts| facts.node == member.id.0 && facts.disk_error.is_none())
        && client.get("/livez").await.is_ok()
}

/// Finishes a resize whose command has stopped while clients wait for it, unless changes need the operator's
/// signature. A restore of a class that has stopped just before its switch to the new groups already has that
/// signature, so every node tries to finish it.
pub(super) async fn finish_abandoned_resizes(host: Host) {
    let (mut seen, mut since) = (0, env::now());
    loop {
        env::sleep(ABANDONED_AFTER / 5).await;
        let catalog = host.directory().latest().catalog.clone();
        let me = host.directory().membership().latest().membership.id_at(host.config().node.id).get();
        if std::mem::replace(&mut seen, catalog.version) != catalog.version {
            since = env::now();
        } else if ABANDONED_AFTER <= env::since(since) && catalog.switch_of_restore().is_some() {
            if let Some(own) = MemberId::new(me).and_then(|me| member(&host, me)) {
                let _ = host.client(&own.admin, WAIT).post("/catalog/restore/switch").await;
            }
        } else if ABANDONED_AFTER <= env::since(since)
            && catalog.resize().is_some_and(|it| it.phase != Phase::Copying)
            && !catalog.needs_signature(&catalog)
            && host.status.healing.lock().controller == Some(me)
        {
            // After a failure, `ctl status` still names the resize, and the next round tries again.
            let _ = submit(&host, &Request::Resume, Signer::None).await;
            since = env::now();
        }
    }
}

async fn submit(host: &Host, request: &Request, signer: Signer<'_>) -> Result<String, String> {
    host.admin_access.token().ok_or("the controller cannot read admin.token_file")?;
    let lost = match request {
        // Treat the old node as lost unless it works again, in which case it can hand over its writes.
        // Without learners it always counts as lost, because the first approved step removes it.
        Request::Replace(old, _) if !has_learners(host.config()) || !works(host, *old).await => {
            member(host, *old)
        }
        _ => None,
    };
    let endpoints: Vec<String> = admins(&host.directory().membership().latest().membership).collect();
    let control = Control {
        endpoints: &endpoints,
        signer,
        lost: lost.map(|it| it.admin),
        ..Control::new(host.config(), host.admin_access.clone(), WAIT)
    };
    let outcome = control.submit(request, &Options { by_healing: true, ..Options::default() }).await;
    outcome.map(|outcome| outcome.summary).map_err(|stopped| stopped.failure.message)
}

/// Runs an approved replacement. Starts again if the operator renews the approval meanwhile, because shares
/// of two approvals cannot be combined.
async fn replace_approved(host: &Host, old: MemberId, spare: u32) -> Result<String, String> {
    let first = || shares::read(&host.config().node.dir, (spare, old.get()), 0);
    loop {
        let used = first();
        let result = replay(host, old, spare).await;
        if result.is_ok() || first().is_none_or(|now| Some(now) == used) {
            return result;
        }
    }
}

/// Submits the replacement repeatedly. Whenever it stops for lack of a signature, this collects the members'
/// shares of that signature.
async fn replay(host: &Host, old: MemberId, spare: u32) -> Result<String, String> {
    let read = |index| shares::read(&host.config().node.dir, (spare, old.get()), index);
    let missing = "the controller has no approval of it; use `quorate ctl members replace`";
    let terms = read(0).and_then(|first| first.terms()).ok_or(missing)?;
    let mut stages: Vec<Presigned> = (0..terms.stages).map(read).collect::<Option<_>>().ok_or(missing)?;
    let new = terms.spare.joiner(terms.region.clone()).ok_or(missing)?;
    let replayer = Arc::new(Replayer::new(host.directory().operator().ok_or(missing)?, &terms));
    let request = Request::Replace(old, new.clone());
    loop {
        let before = version_and_epoch(host);
        let Err(why) = submit(host, &request, Signer::Key(replayer.clone())).await else { break };
        let due =
            replayer.take_wanted().and_then(|id| stages.iter().position(|it| it.messages().contains(&id)));
        let due = due.ok_or(why)?;
        match collect(host, old, &stages[due], before).await {
            Ok(signatures) => {
                stages.remove(due);
                replayer.add(signatures);
            }
            // Another controller may have taken this step, and then nobody releases its shares any more.
            Err(_) if version_and_epoch(host) != before => {}
            Err(why) => return Err(why),
        }
    }
    await_service(host, &new).await
}

fn version_and_epoch(host: &Host) -> (u64, u64) {
    (host.directory().latest().catalog.version, host.directory().membership().latest().membership.epoch)
}

/// Asks the members for their shares of a stage, until enough have released them or the cluster has left the state `before`.
async fn collect(
    host: &Host,
    old: MemberId,
    stage: &Presigned,
    before: (u64, u64),
) -> Result<SortedMap<String, HybridSignature>, String> {
    let (started, mut shares, mut refusal) = (env::now(), SortedMap::new(), String::new());
    let path = format!("/healing/share?stage={}", stage.index());
    let body = serde_json::to_vec(&stage.replacement).expect("plain data");
    loop {
        let now = &host.directory().membership().latest().membership;
        let is_holder = |node: NodeId| ![old.get(), stage.replacement.spare].contains(&now.id_at(node).get());
        let asked = now.members.iter().filter(|it| is_holder(it.id) && !shares.contains_key(&it.id));
        let replies = host.post_all(asked.map(|member| (member, body.clone())), &path, HTTP_TIMEOUT).await;
        for (node, reply) in replies {
            match reply.map(|reply| serde_json::from_str::<Value>(&reply.body).unwrap_or_default()) {
                Ok(answer) => shares.extend(answer["share"].as_str().map(|share| (node, share.to_string()))),
                Err(error) => refusal = format!(" ({error})"),
            }
        }
        // Drop the shares that do not belong to this stage, so that their holders are asked again. They may
        // still be receiving this approval.
        shares.retain(|holder, share| stage.is_share_of(*holder, share));
        let stored =
            |index| shares::read(&host.config().node.dir, (stage.replacement.spare, old.get()), index);
        let is_renewed = || stored(0).is_some() && stored(stage.index()).as_ref() != Some(stage);
        let may_be_due = || !is_renewed() && version_and_epoch(host) == before;
        match stage.combine(&shares) {
            Err(_) if env::since(started) < WAIT && may_be_due() => env::sleep(PAUSE).await,
            result => return result.map_err(|why| why + &refusal),
        }
    }
}

/// Waits until the new node serves. Without learners, a node is a member before it has the state.
async fn await_service(host: &Host, new: &Joiner) -> Result<String, String> {
    let client = host.client(&new.member.admin, HTTP_TIMEOUT);
    let serves = async || has_learners(host.config()) || client.get("/readyz").await.is_ok();
    if !env::wait_until(STATE_WITHIN, PAUSE, serves).await {
        return Err(format!("node {} is a member, but does not serve; see its log", new.id));
    }
    Ok(format!("node {} serves", new.id))
}

async fn rebalance(host: &Host, onto: &BTreeSet<u32>, drained: NodeSet) -> Result<String, String> {
    let now = &host.directory().membership().latest().membership;
    let onto: NodeSet = now.voters().iter().filter(|node| onto.contains(&now.id_at(*node).get())).collect();
    let mut moves = Vec::new();
    // Any other cluster needs the operator's signature to move a class.
    if has_learners(host.config()) && !host.directory().needs_signed_nodes() {
        let onto = onto.without(drained);
        moves = balance::plan_replicas(&host.directory().latest().catalog, onto, onto);
    }
    for (name, from, to) in &moves {
        let change = ClassChange::Replace(now.id_at(*from), now.id_at(*to));
        submit(host, &Request::Class(name.clone(), change), Signer::None).await?;
    }
    let leaders = balance::spread_leaders(now, now.nodes().without(drained), &|address| {
        host.client(address, HTTP_TIMEOUT)
    })
    .await;
    Ok(format!("moved {} classes, and {}", moves.len(), leaders.trim_start_matches("moved ")))
}
