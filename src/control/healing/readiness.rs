//! Checks whether a spare could replace a member. The healing controller does this continuously, not only
//! once a member is lost.
//!
//! Where member changes need the operator's signature, the spare also needs an *approval*: signatures made in
//! advance, of which each member holds a secret *share*.

use super::policy::Spare;
use super::policy::presigned::Presigned;
use super::policy::state::State;
use super::survey::is_unfinished;
use super::{Host, shares};
use quorate_catalog::regions::region_name;
use quorate_core::base::{Arrange, NodeId, SortedMap};
use quorate_core::wire::members::{MemberId, Membership};
use quorate_replica::identity::members::plan;
use quorate_replica::status::healing::{Action, Observation};
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use serde_json::Value;
use std::time::Duration;

const ANSWER_WITHIN: Duration = Duration::from_millis(1500);
const BY_HAND: &str = "replace it with `quorate ctl members replace`";
const ADD_AGAIN: &str = "repeat `quorate ctl members add --role spare`";

/// A running spare's report about itself.
pub(super) struct Answer {
    pub region: Option<String>,
    /// For a spare that waits with `--standby`, the newest epoch that it can verify.
    verified_epoch: Option<u64>,
}

/// The answers of the spares that run, by id.
pub(super) type Answers = SortedMap<u32, Answer>;

/// Queries a spare. Returns `None` unless exactly this spare answers at its address.
async fn ask(client: Client, spare: &Spare, config: &Resolved) -> Option<Answer> {
    let get = async |path| serde_json::from_str::<Value>(&client.get(path).await.ok()?.body).ok();
    let is_it = |it: &Value| it["cluster"] == config.cluster.id.to_string() && it["id"] == spare.id;
    let mut answer = get("/members").await.filter(is_it)?;
    if config.region().is_some() && answer["standby"] != true {
        answer = get("/statusz").await?;
    }
    let region = answer["region"].as_str().and_then(|name| region_name(name).ok());
    Some(Answer { region, verified_epoch: answer["verified_epoch"].as_u64() })
}

pub(super) async fn ask_all(host: &Host, spares: &[Spare]) -> Answers {
    let answers = spares.iter().map(|spare| async move {
        Some((spare.id, ask(host.client(&spare.admin, ANSWER_WITHIN), spare, host.config()).await?))
    });
    env::join_all(answers).await.into_iter().flatten().collect()
}

/// The inputs of the readiness checks.
pub(super) struct Readiness<'a> {
    pub host: &'a Host,
    /// The current membership.
    pub now: &'a Membership,
    pub answers: &'a Answers,
    pub observations: &'a SortedMap<NodeId, Observation>,
}

impl Readiness<'_> {
    /// Why a waiting spare could not replace any member, or not every member that it is approved for.
    pub fn problem(&self, spare: &Spare) -> Option<String> {
        let now = self.now;
        let id =
            MemberId::new(spare.id).filter(|id| !plan::is_member(*id, now) && !plan::has_left(*id, now))?;
        if !now.is_free(id) {
            let holder = now.id_at(id.position());
            return Some(format!(
                "node {holder} has taken the position of the spare {id}; remove the spare, and create another"
            ));
        }
        // This node holds no approval of its own replacement.
        let others = now.voters().iter().filter(|old| *old != self.host.config().node.id);
        let (mut near, far): (Vec<NodeId>, Vec<NodeId>) =
            others.partition(|old| self.is_in_region(spare, *old));
        if near.is_empty() && !self.is_in_region(spare, self.host.config().node.id) {
            near = far;
        }
        let obstacles: Option<Vec<String>> = near.iter().map(|old| self.obstacle(spare, *old)).collect();
        obstacles
            .and_then(|all| all.into_iter().next())
            .or_else(|| near.iter().find_map(|old| self.lack_of_shares(spare, *old)))
    }

    /// The spare that can take a member's place, or why there is none.
    pub fn replacement(&self, state: &State, old: NodeId) -> Result<u32, String> {
        let (now, node) = (self.now, self.now.id_at(old).get());
        let catalog = &self.host.directory().latest().catalog;
        let mut by_operator =
            catalog.sections.operations.iter().filter(|it| !it.by_healing).map(|it| &it.change);
        if let Some(change) = by_operator.find(|change| change.leaver() == Some(now.id_at(old))) {
            return Err(format!(
                "the operator is {change}; if that has stopped, run `quorate ctl members resume`"
            ));
        }
        let interrupted =
            state.incidents.get(&node).and_then(|incident| incident.failed).map(|(spare, _)| spare);
        let mut spares: Vec<(MemberId, &Spare)> =
            state.spares.iter().filter_map(|it| Some((MemberId::new(it.id)?, it))).collect();
        // Prefer a spare that is already a read replica, because it has the data. It cannot replace a
        // witness, which must not have any.
        let is_replica = |id: MemberId| {
            plan::is_member(id, now) && now.learners.contains(id.position()) && !now.witnesses.contains(old)
        };
        spares.retain(|(id, spare)| {
            spare.id != node && (now.is_free(*id) || is_replica(*id) || Some(spare.id) == interrupted)
        });
        spares.arrange_by_key(|(id, spare)| (now.is_free(*id), Some(spare.id) == interrupted));
        let mut why =
            "there is no spare; start the node, add a spare with `quorate ctl members add --role spare`"
                .to_string();
        for (_, spare) in spares {
            let Some(obstacle) = self.obstacle(spare, old) else { return Ok(spare.id) };
            why = obstacle;
        }
        Err(format!("{why}, or {BY_HAND}"))
    }

    /// Whether the spare is in the region of `old`. This is also true if `old` has no region in the catalog.
    /// A replacement removes the region when it begins, and its spare was checked before that.
    fn is_in_region(&self, spare: &Spare, old: NodeId) -> bool {
        let own = self.answers.get(&spare.id).and_then(|answer| answer.region.as_deref());
        self.host.directory().latest().catalog.regions.of(old).is_none_or(|region| own == Some(region))
    }

    /// Why the spare cannot replace `old`, or `None` if it can.
    fn obstacle(&self, spare: &Spare, old: NodeId) -> Option<String> {
        let (id, node, epoch) = (spare.id, self.now.id_at(old), self.now.epoch);
        if let Some(Err(why)) =
            MemberId::new(id).map(|id| self.host.directory().latest().catalog.check_healing(node, id))
        {
            return Some(format!("{why}; give the class another member"));
        }
        Some(match self.answers.get(&id) {
            None => format!("the spare {id} does not answer at {}; start that spare", spare.admin),
            Some(Answer { verified_epoch: Some(known), .. }) if *known < epoch => format!(
                "the spare {id} knows the members only up to epoch {known} of {epoch}; check that it reaches their admin endpoints, and {ADD_AGAIN}"
            ),
            _ if !self.is_in_region(spare, old) => {
                format!("the spare {id} is not in the region of node {node}; add a spare there")
            }
            _ if !self.is_approved(spare, old) => format!(
                "the operator has not approved the spare {id} for the present members, keys and classes; {ADD_AGAIN}"
            ),
            _ => return self.lack_of_shares(spare, old),
        })
    }

    /// This node's part of the approval, if the replacement could begin with it.
    fn approval(&self, spare: &Spare, old: NodeId) -> Option<Presigned> {
        let first = shares::read(&self.host.config().node.dir, (spare.id, self.now.id_at(old).get()), 0)?;
        first.is_current(&self.host.directory().latest().catalog, self.now).then_some(first)
    }

    fn is_approved(&self, spare: &Spare, old: NodeId) -> bool {
        !self.host.directory().needs_signed_nodes()
            || self.approval(spare, old).is_some()
            || is_unfinished(self.host, &Action::Replace { node: self.now.id_at(old).get(), spare: spare.id })
    }

    /// Describes the problem if too many members lack shares of the approval, for example because they were
    /// down when it was given.
    fn lack_of_shares(&self, spare: &Spare, old: NodeId) -> Option<String> {
        let first = self.approval(spare, old)?;
        let wanted = (spare.id, first.replacement.node, first.fingerprint());
        let lacks = |it: &Observation| it.approvals.as_ref().is_some_and(|all| !all.contains(&wanted));
        let lacking: Vec<String> = self
            .observations
            .iter()
            .filter(|(node, it)| **node != old && lacks(it))
            .map(|(_, it)| it.id.to_string())
            .collect();
        (self.now.members.len() <= first.threshold + lacking.len()).then(|| {
            format!(
                "node {} has no shares of the approval of the spare {}; {ADD_AGAIN}",
                lacking.join(", "),
                spare.id
            )
        })
    }
}
