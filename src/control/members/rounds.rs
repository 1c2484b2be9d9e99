//! [`Rounds`] moves many consensus groups to their target members, a bounded number at a time. A group is
//! open while its members are being changed.
//!
//! Each round sends the list of open groups to every node (`POST /catalog/move`). A node takes the next step
//! for the groups that it leads, or submits the operator's signed request. It then reports which groups have
//! reached their target.

use super::catalog::Driver;
use super::editor::RESUBMIT_AFTER;
use super::mover::Mover;
use super::operator::{sign_target, with_signatures};
use super::poll::poll;
use super::{Failure, Kind, rules};
use quorate_catalog::{Catalog, Class, Placement};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GroupId, NodeId, NodeSet, SortedMap};
use quorate_core::wire::members::MemberId;
use quorate_replica::sync::env;
use quorate_runtime::http::client::ClientError;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// The maximum number of groups that change at one time. Each may be sending a snapshot.
const OPEN_MAX: usize = 128;
/// A group whose change is signed counts as this many towards `OPEN_MAX`, because the change fills a whole
/// window of log slots and takes a snapshot on every member.
const SIGNED_WEIGHT: usize = 8;
/// Replaces `SIGNED_WEIGHT` if the operator's key is post-quantum, so that the signatures of a round fit into
/// one request body.
const COSIGNED_WEIGHT: usize = 32;
const ROUND_PAUSE: Duration = Duration::from_millis(40);
/// The timeout for a node's answer in a round. A node that misses it is left out of the rounds for the same
/// time.
const ANSWER_WITHIN: Duration = Duration::from_secs(4);
/// The intervals between progress lines: while groups are moving, and while none is.
const PROGRESS_EVERY: Duration = Duration::from_secs(1);
const OBSTACLE_EVERY: Duration = Duration::from_secs(5);

/// How the rounds have ended.
pub(super) enum Ended {
    /// Every group has its target's members.
    Reached,
    /// The nodes have a newer catalog.
    Outdated,
}

pub(super) struct Rounds<'a> {
    mover: &'a Mover<'a>,
    driver: &'a Driver,
    /// The addresses that did not answer in time, and when.
    slow: SortedMap<String, Instant>,
}

/// A group whose members are being changed.
struct Open<'a> {
    class: &'a Class,
    placement: &'a Placement,
    /// The hosts that have reported that the group has reached its target.
    done: NodeSet,
    /// When the operator's signed request was last sent.
    submitted: Option<Instant>,
    /// A node's explanation of what the group is waiting for.
    note: Option<String>,
}

impl Open<'_> {
    fn weight(&self) -> usize {
        match self.class.is_changed_by_signature() {
            true if self.class.is_post_quantum() => COSIGNED_WEIGHT,
            true => SIGNED_WEIGHT,
            false => 1,
        }
    }
}

impl<'a> Rounds<'a> {
    pub fn new(mover: &'a Mover<'a>) -> Rounds<'a> {
        Rounds { mover, driver: mover.driver, slow: SortedMap::new() }
    }

    /// Returns the nodes that answer. It first waits until `awaited` is among them.
    pub async fn answering(&mut self, awaited: Option<MemberId>) -> Result<NodeSet, Failure> {
        let (started, mut has_reported) = (env::now(), false);
        loop {
            let answering: NodeSet = self.ask("", &[]).await.into_keys().collect();
            let Some(id) = awaited.filter(|id| !answering.contains(id.position())) else {
                return Ok(answering);
            };
            if self.driver.wait <= env::since(started) {
                let why = format!("node {id} is to host groups, but does not answer; start it");
                return Err(Failure::new(Kind::Unhealthy, why));
            }
            if !std::mem::replace(&mut has_reported, true) {
                self.driver
                    .progress(&format!("waiting for node {id}, which is to host groups; start it now"));
            }
            env::sleep(5 * ROUND_PAUSE).await;
        }
    }

    /// Brings all groups of these classes of `catalog` to their targets.
    pub async fn run(
        &mut self,
        catalog: &Catalog,
        classes: &[(&Class, &Placement)],
    ) -> Result<Ended, Failure> {
        let total: usize = classes.iter().map(|(class, _)| class.placed_ids().len()).sum();
        let mut waiting = classes.iter().flat_map(|&(class, placement)| {
            let open =
                move || Open { class, placement, done: NodeSet::default(), submitted: None, note: None };
            class.placed_ids().map(move |id| (GroupId(id), open()))
        });
        let (mut open, mut moved, digest) = (SortedMap::new(), 0, to_hex(&catalog.digest().0));
        let [mut moved_at, mut shown_at] = [env::now(); 2];
        self.driver.progress(&format!("moved 0 of {total} groups"));
        while moved < total {
            let mut weight: usize = open.values().map(Open::weight).sum();
            while weight < OPEN_MAX
                && let Some((id, group)) = waiting.next()
            {
                weight += group.weight();
                open.insert(id, group);
            }
            if !self.round((catalog, &digest), &mut open).await? {
                return Ok(Ended::Outdated);
            }
            let before = open.len();
            open.retain(|_, group| !self.missing(group).is_empty());
            moved += before - open.len();
            if open.len() < before {
                moved_at = env::now();
            } else if self.driver.wait <= env::since(moved_at) {
                let why = format!(
                    "moved {moved} of {total} groups, and none in the last {} s{}",
                    self.driver.wait.as_secs(),
                    self.obstacle(&open)
                );
                return Err(Failure::new(Kind::Unknown, why));
            }
            let has_news = shown_at < moved_at;
            if moved == total
                || (if has_news { PROGRESS_EVERY } else { OBSTACLE_EVERY }) <= env::since(shown_at)
            {
                let obstacle = if has_news { String::new() } else { self.obstacle(&open) };
                self.driver.progress(&format!("moved {moved} of {total} groups{obstacle}"));
                shown_at = env::now();
            }
            if !open.is_empty() {
                env::sleep(ROUND_PAUSE).await;
            }
        }
        Ok(Ended::Reached)
    }

    /// Runs one round. Returns false if the catalog is outdated.
    async fn round(
        &mut self,
        (catalog, digest): (&Catalog, &str),
        open: &mut SortedMap<GroupId, Open<'_>>,
    ) -> Result<bool, Failure> {
        let mut groups = Vec::new();
        for (id, group) in open.iter_mut() {
            groups.push((
                id.0,
                with_signatures(self.driver.operator.as_deref(), || self.sign(catalog, *id, group)).await?,
            ));
        }
        let answers = self.ask(digest, &groups).await;
        let newer = answers.values().filter(|answer| Some(catalog.version) < answer["version"].as_u64());
        if self.driver.needed <= newer.count() {
            return Ok(false);
        }
        for (node, answer) in &answers {
            let items = |field: &str| answer[field].as_array().into_iter().flatten();
            let id = |value: &Value| value.as_u64().and_then(|id| u32::try_from(id).ok()).map(GroupId);
            for id in items("done").filter_map(id) {
                open.entry(id).and_modify(|group| group.done.extend([*node]));
            }
            for (id, note) in items("notes").filter_map(|pair| id(&pair[0]).zip(pair[1].as_str())) {
                let printable = note.chars().filter(|c| !c.is_control()).take(300).collect();
                open.entry(id).and_modify(|group| group.note = Some(printable));
            }
        }
        Ok(true)
    }

    /// The operator's signature for a group, if it needs one in this round.
    fn sign(&self, catalog: &Catalog, id: GroupId, group: &mut Open<'_>) -> Result<Option<String>, Failure> {
        let is_due = group.submitted.is_none_or(|at| RESUBMIT_AFTER <= env::since(at));
        let operator =
            self.driver.operator.as_deref().filter(|_| is_due && group.class.is_changed_by_signature());
        let Some(operator) = operator else { return Ok(None) };
        let signature = sign_target(operator, self.mover.config, (catalog, group.class), id)?;
        group.submitted = Some(env::now());
        Ok(Some(to_hex(&signature.to_bytes())))
    }

    /// The members whose report a group still waits for. Empty once it has moved.
    fn missing(&self, group: &Open<'_>) -> NodeSet {
        rules::missing(group.class, group.placement, group.done, self.mover.up)
    }

    /// Describes what the first open group waits for, as a suffix for a progress line or an error.
    fn obstacle(&self, open: &SortedMap<GroupId, Open<'_>>) -> String {
        let Some((id, group)) = open.first_key_value() else { return String::new() };
        let nodes: Vec<String> =
            self.missing(group).iter().map(|node| self.mover.nodes.id_at(node).to_string()).collect();
        let why =
            group.note.clone().unwrap_or_else(|| format!("not yet confirmed by node {}", nodes.join(", ")));
        format!(" (group {id} of {:?}: {why})", group.class.name)
    }

    /// Posts one round to every node, and returns the answers by node.
    async fn ask(&mut self, digest: &str, groups: &[(u32, Option<String>)]) -> SortedMap<NodeId, Value> {
        self.slow.retain(|_, at| env::since(*at) < ANSWER_WITHIN);
        let addresses: Vec<String> = self
            .driver
            .addresses
            .iter()
            .filter(|address| !self.slow.contains_key(*address))
            .cloned()
            .collect();
        let (body, driver) = (json!({ "catalog": digest, "groups": groups }).to_string(), self.driver);
        let ask = |address| driver.post(address, "/catalog/move", body.as_bytes(), ANSWER_WITHIN);
        let started = env::now();
        let answers = poll(&addresses, usize::MAX, ANSWER_WITHIN, ask, |_| true).await;
        if ANSWER_WITHIN / 2 <= env::since(started) {
            let is_quick = |address: &String| {
                let is_refusal = |error: &ClientError| matches!(error, ClientError::Refused { .. });
                answers.values.iter().any(|(other, _)| other == address)
                    || answers.errors.iter().any(|(other, error)| other == address && is_refusal(error))
            };
            self.slow.extend(
                addresses
                    .into_iter()
                    .filter(|address| !is_quick(address))
                    .map(|address| (address, env::now())),
            );
        }
        answers
            .values
            .into_iter()
            .filter_map(|(address, answer)| Some((self.node_at(&address, &answer)?, answer)))
            .collect()
    }

    /// Identifies the node that has answered from `address`. The id in the answer is not accepted if the
    /// address belongs to another member, or if the claimed node's own address is among those that are asked.
    fn node_at(&self, address: &str, answer: &Value) -> Option<NodeId> {
        let members = &self.mover.nodes.members;
        let claimed = members.iter().find(|member| answer["node"] == member.id.0)?;
        let is_unlisted = members.iter().all(|member| member.admin != address);
        (claimed.admin == address || (is_unlisted && !self.driver.addresses.contains(&claimed.admin)))
            .then_some(claimed.id)
    }
}
