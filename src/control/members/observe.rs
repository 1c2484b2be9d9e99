//! Collects from the nodes the state that the planner needs to plan a cluster change: the members, their
//! connections, the catalog and the memory in use. It changes nothing.

use super::editor::View;
use super::fit::fullest_node;
use super::nodes::{self, ANSWER_WITHIN, admins, ask_all};
use super::planner::Observed;
use super::readdress::relocated;
use super::remote::Remote;
use super::survey::{Survey, Target};
use super::{Control, Edit, Failure, Kind, PAUSE, Request, with_retries};
use quorate_catalog::Class;
use quorate_core::base::{Arrange, NodeId, NodeSet, SortedMap};
use quorate_core::wire::members::{Member, Membership};
use quorate_replica::groups::capacity::Capacity;
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
use serde_json::Value;
use std::time::Duration;

/// A node that was started just before the command gets this long to answer.
const STARTS_WITHIN: Duration = Duration::from_secs(2);

fn capacity(status: &Value) -> Option<Capacity> {
    serde_json::from_value(status["capacity"].clone()).ok()
}

/// Adds the region and the capacity of a new node. With `may_start`, it first waits briefly for the node to
/// answer, and records whether it runs.
async fn observe_joiner(
    observed: &mut Observed,
    joiner: &Member,
    may_start: bool,
    config: &Resolved,
    access: &Access,
) {
    let started = env::now();
    while may_start
        && observed.joiner_runs
        && nodes::ask(&joiner.admin, "/members", config, access).await.is_none()
    {
        observed.joiner_runs = env::since(started) < STARTS_WITHIN;
        env::sleep(PAUSE).await;
    }
    observed.region = nodes::region(&joiner.admin, config, access).await;
    if observed.joiner_runs && !observed.capacity.contains_key(&joiner.id) {
        let status = nodes::ask(&joiner.admin, "/statusz", config, access).await;
        observed.capacity.extend(status.as_ref().and_then(capacity).map(|it| (joiner.id, it)));
    }
}

impl Control<'_> {
    pub(super) async fn observe(
        &self,
        remote: &Remote<'_>,
        request: &Request,
    ) -> Result<(Observed, View), Failure> {
        let view = self.editor(remote, None).settled().await?;
        let (config, nodes) = (remote.config, &view.membership);
        let mut observed =
            Observed::new(remote.rules, nodes.clone(), config.catalog(), 0, NodeSet::default());
        let nodes =
            &relocated(nodes, if let Request::Edit(Edit::Readdress(moved)) = request { moved } else { &[] });
        let mut addresses = self.askable(admins(nodes).chain(self.endpoints.iter().cloned()));
        addresses.arrange();
        addresses.dedup();
        let statuses = by_node(nodes, ask_all(&addresses, "/statusz", config, &self.access).await);
        let is_lost = |node: &NodeId| {
            nodes.members.iter().any(|it| it.id == *node && self.lost.as_ref() == Some(&it.admin))
        };
        observed.answering = statuses.keys().copied().collect();
        observed.addresses = statuses.iter().map(|(node, (address, _))| (*node, address.clone())).collect();
        observed.linked = linked(&observed, &statuses).iter().filter(|node| !is_lost(node)).collect();
        let queued = |(node, (_, status)): (&NodeId, &(String, Value))| (*node, queued_writes(status));
        observed.queued = statuses.iter().map(queued).collect();
        let up = statuses.iter().filter(|(node, _)| observed.linked.contains(**node));
        let up: Vec<String> = up.map(|(_, (address, _))| address.clone()).collect();
        if let Some(survey) = self.read_catalog(remote, &observed, &up).await? {
            // Another change may have finished between reading the members and reading the catalog. If so,
            // observe again.
            let differs = (survey.cluster.nodes, survey.nodes.voters)
                != (nodes.nodes(), nodes.voters().without(nodes.witnesses));
            if differs && nodes.epoch < self.editor(remote, None).settled().await?.membership.epoch {
                return Box::pin(self.observe(remote, request)).await;
            }
            (observed.catalog, observed.level) = (survey.catalog, survey.cluster.level);
        }
        for class in observed.catalog.active().filter(|class| class.protocol.capabilities().is_eventual()) {
            let away = observed.catalog.placement(class).positions().without(observed.up());
            if !away.is_empty() {
                let holders = sole_holders(class, &up, away, &self.access).await;
                observed.sole_holders.insert(class.name.clone(), holders);
            }
        }
        let joiner = match request {
            Request::Add(new, _) | Request::Replace(_, new) => Some(&new.member),
            Request::Promote(id) => nodes.members.iter().find(|member| member.id == id.position()),
            _ => None,
        };
        let used = observed.catalog.shards(config.cluster.initial_shards);
        let shards = statuses
            .iter()
            .filter_map(|(node, (_, status))| Some((*node, u8::try_from(status["shards"].as_u64()?).ok()?)));
        observed.added_shards = shards.filter(|(_, count)| used < *count).collect();
        observed.capacity =
            statuses.iter().filter_map(|(node, (_, it))| Some((*node, capacity(it)?))).collect();
        if let Request::Resize { name, partitions, replicas, .. } = request {
            observed.fullest_node =
                fullest_node(&observed, (&up, config), name, *partitions, *replicas, &self.access).await;
        }
        if let Request::Restore(backup) = request {
            observed.fullest_node = super::fit::fullest_restored(&observed, config, backup);
        }
        if let Some(joiner) = joiner {
            let may_start = remote.rules.protocol.has_learners() && matches!(request, Request::Add(..));
            observe_joiner(&mut observed, joiner, may_start, config, &self.access).await;
        }
        Ok((observed, view))
    }

    /// Reads the catalog from the nodes. Returns `None` if a Byzantine-tolerant group 1 is the only group and
    /// cannot provide the catalog.
    async fn read_catalog(
        &self,
        remote: &Remote<'_>,
        observed: &Observed,
        up: &[String],
    ) -> Result<Option<Survey>, Failure> {
        let (config, nodes, has_learners) =
            (remote.config, &observed.membership, remote.rules.protocol.has_learners());
        let listed = self.askable(admins(nodes));
        let has_quorum = remote.rules.quorum(nodes) <= up.len();
        let target = Target {
            access: &self.access,
            addresses: if has_quorum || listed.is_empty() { up } else { &listed },
            config: Some(config),
        };
        if !has_learners {
            let answers = ask_all(up, "/members", config, &self.access).await;
            let count =
                |has: fn(&Value) -> bool| answers.iter().filter(|(_, it)| has(&it["one_group"])).count();
            let (faulty, has_one_group) = (usize::from(nodes.faulty), count(|it| *it == false) == 0);
            if faulty < answers.len() && has_one_group && (!has_quorum || count(|it| *it == true) <= faulty) {
                return Ok(None);
            }
            let (count, needed) = (observed.answering.len(), remote.rules.quorum(nodes));
            if count < needed {
                let why =
                    format!("{count} nodes answer, but a quorum is {needed}; start the nodes that are down");
                return Err(Failure::new(Kind::Unhealthy, why));
            }
        }
        let survey =
            || async { Survey::among(&target, Some(nodes.members.len()), false, self.wait).await.map(Some) };
        with_retries(self.wait, survey).await
    }
}

pub(super) fn queued_writes(status: &Value) -> u64 {
    status["partition"]["queued_writes"].as_u64().unwrap_or_default()
}

/// Maps each member to its address and answer. An answer from one member's address is not accepted for
/// another member.
fn by_node(nodes: &Membership, answers: Vec<(String, Value)>) -> SortedMap<NodeId, (String, Value)> {
    let mut found = SortedMap::new();
    for (address, answer) in answers {
        let Some(member) = nodes.members.iter().find(|member| answer["node"] == member.id.0) else {
            continue;
        };
        if member.admin == address {
            found.insert(member.id, (address, answer));
        } else if admins(nodes).all(|admin| admin != address) {
            found.entry(member.id).or_insert((address, answer));
        }
    }
    found
}

/// Returns the connected nodes: those that have peer connections to a quorum, and those to which enough such
/// nodes are connected.
fn linked(observed: &Observed, statuses: &SortedMap<NodeId, (String, Value)>) -> NodeSet {
    let Observed { membership: nodes, rules, .. } = observed;
    let links = |(own, (_, status)): (&NodeId, &(String, Value))| -> (NodeId, NodeSet) {
        let peers = || status["peers"].as_array().into_iter().flatten();
        let is_linked =
            |node: &NodeId| node == own || peers().any(|it| it["node"] == node.0 && it["up"] == true);
        (*own, nodes.nodes().iter().filter(is_linked).collect())
    };
    let has_quorum = |(_, links): &(NodeId, NodeSet)| rules.quorum(nodes) <= links.and(nodes.voters()).len();
    let core: SortedMap<NodeId, NodeSet> = statuses.iter().map(links).filter(has_quorum).collect();
    let faulty = if rules.protocol.is_byzantine() { nodes.faulty.into() } else { 0 };
    if core.len() <= faulty {
        // No side of a network split has a quorum, so count every node that answers.
        return observed.answering;
    }
    nodes
        .nodes()
        .iter()
        .filter(|node| faulty < core.values().filter(|links| links.contains(*node)).count())
        .collect()
}

/// Returns the nodes in `away` that hold the only copy of a write: in some group of the eventual class, every
/// replica at `addresses` lacks writes of that node.
async fn sole_holders(class: &Class, addresses: &[String], away: NodeSet, access: &Access) -> NodeSet {
    let path = &format!("/groups?group={}", class.name);
    let ask = |address| async move { Client::reader(address, ANSWER_WITHIN, access).get(path).await.ok() };
    let mut by_group: SortedMap<Option<u64>, NodeSet> = SortedMap::new();
    for reply in env::join_all(addresses.iter().map(String::as_str).map(ask)).await.into_iter().flatten() {
        let answer: Value = serde_json::from_str(&reply.body).unwrap_or_default();
        for row in answer["groups"].as_array().into_iter().flatten() {
            let Some(missing) = row["missing_from"].as_array() else { continue };
            let holders = by_group.entry(row["id"].as_u64()).or_insert(away);
            *holders = holders.iter().filter(|node| missing.contains(&node.0.into())).collect();
        }
    }
    by_group.into_values().fold(NodeSet::default(), NodeSet::or)
}
