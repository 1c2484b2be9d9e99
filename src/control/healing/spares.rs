//! The operator's commands for spares. A spare is a node that waits to replace a failed member.
//!
//! This file registers a spare, signs its replacements in advance (an approval), and renews the approvals
//! after the cluster has changed. The signatures are split into secret shares, and each member stores one
//! share.

use super::policy::Spare;
use super::policy::presigned::{Presigned, Replacement};
use super::signers::Recorder;
use crate::members::nodes::{admins, ask_all};
use crate::members::survey::{Survey, Target};
use crate::members::{Control, Edit, Failure, Joiner, Kind, Pending, rehearse, rules};
use quorate_catalog::Catalog;
use quorate_consensus::bft::Quorum;
use quorate_core::base::{NodeId, NodeSet, SortedMap};
use quorate_core::crypto::SigningKey;
use quorate_core::wire::members::{Member, Membership};
use quorate_replica::identity::members::{has_learners, plan};
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{ClientError, HTTP_TIMEOUT};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// How long a node may take to learn of a change that has just finished.
const LAG_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

/// An element of `GET /healing/approvals`: a spare for which the node has verified an approval, now or earlier.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Approved {
    pub spare: Spare,
    pub region: Option<String>,
}

/// Registers a spare, with the approvals that it needs. Returns notes for the operator.
pub fn add<'a>(control: &'a Control<'_>, new: &'a Joiner) -> Pending<'a, Result<Vec<String>, Failure>> {
    Box::pin(register(control, new))
}

async fn register(control: &Control<'_>, new: &Joiner) -> Result<Vec<String>, Failure> {
    let (config, now) = (control.config()?, control.members().await?);
    let addresses = control.addresses().await?;
    if now.retired.contains(new.id.position()) {
        let target = Target { addresses: &addresses, config: Some(config), access: &control.access };
        let catalog = Survey::take(&target, false, control.wait).await?.catalog;
        rules::check_position(new.id, &now, &catalog).map_err(|why| Failure::new(Kind::Usage, why))?;
    }
    let answers = ask_all(&addresses, "/members", config, &control.access).await;
    let is_signed = !has_learners(config) || answers.iter().any(|(_, it)| it["needs_signature"] == true);
    let mut notes = Vec::new();
    if is_signed {
        if !plan::has_joined(new.id, &new.member, &now) {
            plan::check_new(new.id, &new.member, &now).map_err(|why| Failure::new(Kind::Usage, why))?;
        }
        notes = match approve(control, &now, new, &[]).await {
            // A cluster with learners accepts a spare without the operator's key. But an outage is returned
            // as an error, because it is no reason to skip the approval.
            Err(why)
                if has_learners(config) && matches!(why.kind, Kind::Usage | Kind::CheckFailed | Kind::Io) =>
            {
                vec![unapproved(new, &why.message)]
            }
            result => result?,
        };
    }
    let body = serde_json::to_vec(&Spare::new(new.id, &new.member)).expect("plain data");
    let mut failure = Failure::new(Kind::NoConnection, "no node of this cluster answers; is it running?");
    for (address, _) in &answers {
        match Client::new(address, 2 * HTTP_TIMEOUT, &control.access)
            .post_body("/healing/spares", &body)
            .await
        {
            Ok(_) => return Ok(notes),
            Err(error @ ClientError::Refused { status: 400..500, .. }) => return Err(error.into()),
            Err(error) => failure = error.into(),
        }
    }
    Err(failure)
}

/// Approves the spares again after a change of members, keys or groups, which makes their approvals void. Returns notes for the operator.
pub fn renew<'a>(control: &'a Control<'_>) -> Pending<'a, Vec<String>> {
    Box::pin(async {
        try_renew(control).await.unwrap_or_else(|why| {
            vec![format!("the approvals of spares were not renewed: {why}; see `quorate ctl healing`")]
        })
    })
}

async fn try_renew(control: &Control<'_>) -> Result<Vec<String>, Failure> {
    let config = control.config()?;
    let mut answers =
        ask_all(&control.addresses().await?, "/healing/approvals", config, &control.access).await;
    if answers.iter().all(|(_, answer)| answer["needed"].get(0).is_none()) {
        return Ok(Vec::new());
    }
    let now = control.members().await?;
    answers = ask_all(&admins(&now).collect::<Vec<_>>(), "/healing/approvals", config, &control.access).await;
    // Any member can register a spare. So the operator's key signs only for a spare that enough members
    // report as approved before to include a correct member.
    let attested = |field: &str| {
        let lists = || answers.iter().filter_map(|(_, answer)| answer[field].as_array());
        let mut items = Vec::new();
        for item in lists().flatten() {
            if !items.contains(item)
                && (now.members.len() - 1) / 3 < lists().filter(|it| it.contains(item)).count()
            {
                items.push(item.clone());
            }
        }
        items
    };
    let approved =
        attested("approved").into_iter().filter_map(|it| serde_json::from_value::<Approved>(it).ok());
    let known: Vec<Joiner> = approved.filter_map(|it| it.spare.joiner(it.region)).collect();
    let mut notes = Vec::new();
    for id in attested("needed") {
        match known.iter().find(|new| id == new.id.get()) {
            Some(new) if !now.is_free(new.id) && !now.learners.contains(new.member.id) => {}
            Some(new) => notes.extend(
                approve(control, &now, new, &answers)
                    .await
                    .unwrap_or_else(|why| vec![unapproved(new, &why.message)]),
            ),
            None => notes.push(format!(
                "the spare {id} needs the operator's approval; repeat `quorate ctl members add --role spare`"
            )),
        }
    }
    Ok(notes)
}

fn unapproved(new: &Joiner, why: &str) -> String {
    format!(
        "the spare {} is not approved, so it replaces no node: {why}; then repeat `quorate ctl members add --role spare`",
        new.id
    )
}

/// Signs the replacement of each voter by the spare, and gives the other members their shares. Approvals that
/// are still current according to `answers` are kept, because healing may be about to use them.
async fn approve(
    control: &Control<'_>,
    now: &Membership,
    new: &Joiner,
    answers: &[(String, Value)],
) -> Result<Vec<String>, Failure> {
    let (config, operator) = (control.config()?, control.operator().await?);
    let key =
        operator.key().ok_or_else(|| Failure::new(Kind::Usage, "an approval needs the operator's key"))?;
    let addresses: Vec<String> = admins(now).collect();
    let target = Target { addresses: &addresses, config: Some(config), access: &control.access };
    let Survey { catalog, cluster, .. } = Survey::take(&target, false, control.wait).await?;
    let approver = Approver { config, catalog: &catalog, now, level: cluster.level, key };
    if let Some(why) = approver.obstacle() {
        return Ok(vec![unapproved(new, &why)]);
    } else if now.members.len() <= approver.threshold() {
        let why = "this cluster has no quorum without any one of its members, so no spare could replace one; add members first";
        return Err(Failure::new(Kind::Usage, why));
    }
    let (mut notes, mut failed) = (Vec::new(), SortedMap::new());
    let is_near = |old: &NodeId| {
        approver.is_one_request()
            || catalog.regions.of(*old).is_none_or(|it| new.region.as_deref() == Some(it))
    };
    for old in
        now.voters().iter().filter(is_near).filter(|old| !approver.is_already_stored(*old, new, answers))
    {
        let what = format!("the replacement of node {} by the spare {}", now.id_at(old), new.id);
        (control.progress)(&format!("approving {what}"));
        let parts = &approver.parts(old, new).unwrap_or_else(|why| {
            notes.push(format!("{what} is not possible: {why}"));
            Vec::new()
        });
        let holders = now.members.iter().filter(|member| !failed.contains_key(&member.id));
        let results =
            env::join_all(holders.map(|it| async move { (it.id, store(control, it, parts).await) })).await;
        failed.extend(results.into_iter().filter_map(|(node, result)| Some((node, result.err()?))));
    }
    notes.extend(failed.iter().map(|(node, error)| {
        let id = now.id_at(*node);
        format!("node {id} has no shares of the approval, so repeat `quorate ctl members add --role spare` when it runs: {error}")
    }));
    if now.members.len() - failed.len() < approver.threshold() {
        let why = format!(
            "{} nodes must store the approval, but fewer have:\n{}",
            approver.threshold(),
            notes.join("\n")
        );
        return Err(Failure::new(Kind::Unhealthy, why));
    }
    Ok(notes)
}

/// Posts to `member` the parts that it is to hold, with the first stage last.
async fn store(
    control: &Control<'_>,
    member: &Member,
    parts: &[(NodeId, Presigned)],
) -> Result<(), ClientError> {
    let (client, started) = (Client::new(&member.admin, HTTP_TIMEOUT, &control.access), env::now());
    for (_, part) in parts.iter().rev().filter(|(holder, _)| *holder == member.id) {
        let body = serde_json::to_vec(part).expect("plain data");
        let post = async || client.post_body("/healing/presigned", &body).await;
        // The member may not know a new operator key yet.
        let is_final =
            |answer: &Result<_, _>| !matches!(answer, Err(ClientError::Refused { status: 403, .. }));
        env::poll(LAG_MAX.saturating_sub(env::since(started)), PAUSE, post, is_final).await?;
    }
    Ok(())
}

/// Makes approvals for one state of the cluster.
struct Approver<'a> {
    config: &'a Resolved,
    catalog: &'a Catalog,
    now: &'a Membership,
    level: u64,
    key: &'a SigningKey,
}

impl Approver<'_> {
    /// Whether a replacement is a single signed reconfiguration request, as in a cluster with one group and
    /// no learners. Otherwise it takes several *stages* of signatures.
    fn is_one_request(&self) -> bool {
        !has_learners(self.config) && self.catalog.group_count() == 1
    }

    fn obstacle(&self) -> Option<String> {
        self.catalog
            .unfinished()
            .first()
            .map(|what| format!("{what} is unfinished; run `quorate ctl members resume`"))
    }

    /// The number of shares that restore a signature. Any two sets of this many members have a correct member
    /// in common, under the fault bound of every class.
    fn threshold(&self) -> usize {
        let placed = self.catalog.active().filter(|class| !class.placed_ids().is_empty());
        let of_classes = placed.map(|class| self.catalog.placement(class).current.faulty);
        let of_first = if has_learners(self.config) { 0 } else { self.now.faulty };
        let count = self.now.members.len();
        Quorum::new(count, of_classes.fold(of_first, u8::max).into()).map_or(count, Quorum::strong)
    }

    /// Whether at least a threshold of share holders have answered, and all that answered hold shares of the
    /// same current approval.
    fn is_already_stored(&self, old: NodeId, new: &Joiner, answers: &[(String, Value)]) -> bool {
        let is_holder = |address: &str| self.now.members.iter().any(|it| it.id != old && it.admin == address);
        let is_wanted = |it: &&Value| it[0] == new.id.get() && it[1] == self.now.id_at(old).get();
        let stored_approvals = answers.iter().filter(|(address, _)| is_holder(address)).map(|(_, answer)| {
            let is_recent = answer["epoch"] == self.now.epoch && answer["version"] == self.catalog.version;
            answer["current"].as_array().filter(|_| is_recent)?.iter().find(is_wanted)
        });
        let stored_approvals: Vec<&Value> = stored_approvals.collect::<Option<_>>().unwrap_or_default();
        self.threshold() <= stored_approvals.len()
            && stored_approvals.iter().all(|it| *it == stored_approvals[0])
    }

    /// Returns every share holder's part of every stage, in ascending order of stage.
    fn parts(&self, old: NodeId, new: &Joiner) -> Result<Vec<(NodeId, Presigned)>, Failure> {
        let Approver { config, catalog, now, level, key } = *self;
        let (id, holders) =
            (now.id_at(old), (now.nodes().without(NodeSet::from_iter([old])), self.threshold()));
        let replacement = Replacement { epoch: now.epoch + 1, node: id.get(), spare: new.id.get() };
        if self.is_one_request() {
            let request = Edit::Admit(new.clone(), Some(id)).presign(config, now, key)?;
            return Ok(Presigned::split(replacement, &request, holders, key, &env::random_bytes()));
        }
        let recorder = Recorder::new(key, catalog);
        rehearse(config, catalog, now, level, id, new, &recorder)?;
        let deal = |(stage, signatures): (_, Vec<u8>)| {
            Presigned::deal(
                replacement,
                (String::new(), Some(stage)),
                &signatures,
                holders,
                key,
                &env::random_bytes(),
            )
        };
        Ok(recorder.finish(new).into_iter().flat_map(deal).collect())
    }
}
