//! [`Survey`] reads the catalog and the cluster's settings before a change. If the change is signed, more
//! than f nodes must report the same values.

use super::poll::{Answers, get, poll};
use super::{Failure, Kind};
use quorate_catalog::Catalog;
use quorate_catalog::change::{Change, Cluster, Nodes, Request};
use quorate_core::base::hex::from_hex;
use quorate_core::base::{Arrange, NodeId, NodeSet, SortedMap};
use quorate_core::crypto::VerifyingKey;
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::members::MemberId;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, ClientError};
use serde_json::Value;
use std::time::Duration;

/// How long to wait for the remaining nodes once enough nodes agree.
const GRACE: Duration = Duration::from_secs(2);
/// The smallest cluster that tolerates a Byzantine node.
const BYZANTINE_NODES_MIN: usize = 4;
/// The fields of `GET /catalog` on which the nodes must agree.
const AGREED: &[&str] = &["catalog", "nodes", "operator", "clients"];

/// The cluster to survey.
pub struct Target<'a> {
    /// The admin endpoints.
    pub addresses: &'a [String],
    /// The configuration of any node.
    pub config: Option<&'a Resolved>,
    /// How to reach the endpoints.
    pub access: &'a Access,
}

/// The state of the cluster on which enough nodes agree.
pub struct Survey {
    /// The committed catalog.
    pub catalog: Catalog,
    /// The cluster's nodes, keys and settings from which a new class is built.
    pub cluster: Cluster,
    /// The members of group 1.
    pub nodes: Nodes,
    /// Whether the versions of this change must be signed.
    pub is_signed: bool,
    /// The number of equal answers that are needed for one of them to come from a correct node.
    pub needed: usize,
    /// The admin addresses, with those that answered first.
    pub addresses: Vec<String>,
}

impl Survey {
    /// `adds_byzantine` says whether the change makes a class Byzantine-tolerant.
    pub async fn take(target: &Target<'_>, adds_byzantine: bool, wait: Duration) -> Result<Survey, Failure> {
        Survey::among(target, None, adds_byzantine, wait).await
    }

    /// Begins to create or drop a class in this cluster. A new class with all nodes also gets the `witnesses`.
    pub fn begin_change(
        &self,
        request: Request,
        witnesses: NodeSet,
        replicas: Option<u8>,
        accepts_loss: bool,
    ) -> Result<Change, Failure> {
        let (named_nodes, witnesses) =
            (request.named_nodes(), if replicas.is_none() { witnesses } else { NodeSet::default() });
        let request =
            request.placed(&self.catalog, &self.nodes)?.with_witness(&self.catalog, &self.nodes, witnesses);
        let change = Change::new(request, self.cluster.clone())?.among(self.nodes.clone())?;
        change
            .with_named_nodes(named_nodes)
            .accepting_loss(accepts_loss)
            .with_replicas(replicas)
            .map_err(Failure::usage)
    }

    /// The witness of group 1, if enough nodes report one.
    pub async fn witnesses(&self, wait: Duration, access: &Access) -> NodeSet {
        if self.nodes.voters == self.cluster.nodes {
            return NodeSet::default();
        }
        let agreed =
            |answers: &Answers| answers.agreed(self.needed, &["witnesses"]).map(|it| it["witnesses"].clone());
        let ask = |address| get(address, "/catalog", wait, access);
        let ids =
            agreed(&poll(&self.addresses, usize::MAX, Duration::ZERO, ask, |it| agreed(it).is_some()).await);
        ids.unwrap_or_default().as_array().into_iter().flatten().filter_map(id_in).collect()
    }

    /// [`Survey::take`] for a caller that may have verified the number of nodes, `size`.
    pub(crate) async fn among(
        target: &Target<'_>,
        size: Option<usize>,
        adds_byzantine: bool,
        wait: Duration,
    ) -> Result<Survey, Failure> {
        let ask = |address| get(address, "/catalog", wait, target.access);
        let is_enough = |answers: &Answers| {
            answers.agreed(needed(target, size, adds_byzantine, answers).0, AGREED).is_some()
        };
        Survey::of(
            target,
            size,
            adds_byzantine,
            &poll(target.addresses, usize::MAX, GRACE, ask, is_enough).await,
        )
    }

    /// Builds the survey from the nodes' answers, trusting only what `needed` of them report.
    fn of(
        target: &Target<'_>,
        size: Option<usize>,
        adds_byzantine: bool,
        answers: &Answers,
    ) -> Result<Survey, Failure> {
        let (needed, is_signed) = needed(target, size, adds_byzantine, answers);
        let agreed = answers.agreed(needed, AGREED).ok_or_else(|| answers.failure(needed))?;
        let catalog = catalog_in(agreed)?;
        if let Some(config) = target.config.filter(|config| config.cluster.id != catalog.cluster) {
            let (ours, theirs) = (config.cluster.id, catalog.cluster);
            let message = format!(
                "the nodes belong to cluster {theirs}, but the configuration is of {ours}; check --endpoints"
            );
            return Err(Failure::new(Kind::Usage, message));
        }
        // Take the `needed`-th highest value, which is no higher than some correct node's.
        let ranked = |field: &str| {
            let mut numbers: Vec<u64> =
                answers.values.iter().filter_map(|(_, value)| value[field].as_u64()).collect();
            numbers.arrange();
            numbers.iter().rev().nth(needed - 1).copied()
        };
        let nodes: NodeSet = listed(agreed).filter_map(|node| id_in(&node["id"])).collect();
        // A witness has no state and always refuses, so a refusal counts as its answer.
        let has_refusal =
            answers.errors.iter().any(|(_, error)| matches!(error, ClientError::Refused { .. }));
        let witness = id_in(&agreed["witnesses"][0]).filter(|_| has_refusal);
        let with_data = nodes.without(witness.into_iter().collect());
        let key = |id: NodeId| {
            let listed = listed(agreed).find(|node| id_in(&node["id"]) == Some(id));
            listed.and_then(|node| key_in(&node["signing_key"])).or_else(|| own_key(id, with_data, answers))
        };
        let identity = |node: &Value| {
            Some((
                quorate_core::crypto::hybrid::identity_slot(id_in(&node["id"])?),
                key_in(&node["fingerprint"])?,
            ))
        };
        let client = |pair: &Value| Some((NodeId(pair[0].as_u64()?.try_into().ok()?), key_in(&pair[1])?));
        let clients = agreed["clients"].as_array().into_iter().flatten().filter_map(client);
        let others: SortedMap<_, _> = listed(agreed).filter_map(identity).chain(clients).collect();
        let cluster = Cluster {
            nodes,
            keys: nodes.iter().filter_map(|id| Some((id, key(id)?))).chain(others).collect(),
            operator: key_in(&agreed["operator"]),
            level: ranked("feature_level").unwrap_or_default(),
            memory_max: default_quota(answers, needed),
        };
        if is_signed && !catalog.needs_signature(&catalog) {
            check_operators(answers)?;
        }
        // The first Byzantine-tolerant class needs all nodes. Check that now, because failing here leaves no
        // half-created class behind. A node that is merely slow is asked again later.
        if adds_byzantine && !catalog.has_byzantine_group() && !answers.errors.is_empty() {
            require_all(with_data, target.addresses, answers)?;
        }
        let mut addresses = target.addresses.to_vec();
        addresses.arrange_by_key(|address| answers.values.iter().all(|(other, _)| other != address));
        let member_id = |node: &Value| MemberId::new(node["member_id"].as_u64()?.try_into().ok()?);
        let voters = listed(agreed).filter(|node| node["data_voter"] == true);
        let nodes = Nodes {
            version: catalog.version,
            ids: listed(agreed).filter_map(member_id).collect(),
            voters: voters.filter_map(|node| id_in(&node["id"])).collect(),
        };
        Ok(Survey { catalog, cluster, nodes, is_signed, needed, addresses })
    }
}

/// The `store.maxmemory` that enough nodes report, or else the largest, so that a faulty node cannot lower the quota of a new class.
fn default_quota(answers: &Answers, needed: usize) -> Option<u64> {
    let quotas = || answers.values.iter().filter_map(|(_, value)| value["maxmemory"].as_u64());
    let is_agreed = |quota: &u64| needed <= quotas().filter(|other| other == quota).count();
    quotas().filter(is_agreed).max().or(quotas().max())
}

/// Returns the number of nodes that must agree, and whether the change is signed. A faulty node can only make
/// these requirements stricter.
fn needed(
    target: &Target<'_>,
    size: Option<usize>,
    adds_byzantine: bool,
    answers: &Answers,
) -> (usize, bool) {
    let needs_signature = |catalog: Catalog| catalog.needs_signature(&catalog);
    let is_signed = adds_byzantine
        || target.config.is_some_and(|config| needs_signature(config.catalog()))
        || answers.values.iter().any(|(_, value)| catalog_in(value).is_ok_and(needs_signature));
    if !is_signed {
        return (1, false);
    }
    // The median, so that one node cannot demand more answers than there are nodes.
    let mut sizes: Vec<usize> = answers.values.iter().map(|(_, value)| listed(value).count()).collect();
    sizes.arrange();
    let reported = sizes.get(sizes.len() / 2).copied().unwrap_or_default();
    // Without a configuration, one faulty node could pose as the whole cluster.
    let configured = target.config.map_or(BYZANTINE_NODES_MIN, |config| config.cluster.members.len());
    let nodes = size.unwrap_or(reported.max(configured).max(target.addresses.len()));
    (nodes.saturating_sub(1) / 3 + 1, true)
}

/// Fails unless each node has answered. A faulty node can pose as another, but then its own answer is missing.
pub(super) fn require_all(nodes: NodeSet, addresses: &[String], answers: &Answers) -> Result<(), Failure> {
    let answered: NodeSet = answers.values.iter().filter_map(|(_, value)| id_in(&value["node"])).collect();
    let Some(node) = nodes.iter().find(|node| !answered.contains(*node)) else { return Ok(()) };
    let reasons: String = answers.missing(addresses).iter().map(|(_, why)| format!(" ({why})")).collect();
    let message = format!(
        "the first Byzantine-tolerant class needs all {} nodes, but node {node} has not confirmed{reasons}; \
         start or replace it, or add it to --endpoints, and repeat the command",
        nodes.len()
    );
    Err(Failure::new(Kind::Unhealthy, message))
}

/// Fails unless all nodes report the same operator key. A node that lacks the key would reject the first
/// signed version and every later one.
fn check_operators(answers: &Answers) -> Result<(), Failure> {
    let operator = |value: &Value| value["operator"].as_str().unwrap_or("none").to_string();
    let (first, expected) = (&answers.values[0].0, operator(&answers.values[0].1));
    let Some((address, value)) = answers.values.iter().find(|(_, value)| operator(value) != expected) else {
        return Ok(());
    };
    let message = format!(
        "`cluster.operator` is {expected} at {first}, but {} at {address}; set the same key on every node, and restart them one at a time",
        operator(value)
    );
    Err(Failure::new(Kind::Usage, message))
}

/// The key that a node reports for itself. A faulty node could pose as one that is down, so every node must have answered.
fn own_key(id: NodeId, nodes: NodeSet, answers: &Answers) -> Option<VerifyingKey> {
    let claims = |id| answers.values.iter().filter(move |(_, value)| id_in(&value["node"]) == Some(id));
    let is_complete = nodes.contains(id) && nodes.iter().all(|node| claims(node).count() == 1);
    claims(id).next().filter(|_| is_complete).and_then(|(_, value)| key_in(&value["signing_key"]))
}

/// The catalog in a node's answer. Its signature is not verified.
pub(super) fn catalog_in(answer: &Value) -> Result<Catalog, Failure> {
    let catalog = answer["catalog"].as_str().and_then(from_hex).and_then(|bytes| Catalog::decode(&bytes));
    let message = "the nodes sent a catalog that this release cannot read; use the release that they run";
    catalog.ok_or_else(|| Failure::new(Kind::ServerError, message))
}

fn listed(answer: &Value) -> impl Iterator<Item = &Value> {
    answer["nodes"].as_array().into_iter().flatten()
}

fn id_in(value: &Value) -> Option<NodeId> {
    value.as_u64().filter(|id| (1..=NODES_MAX as u64).contains(id)).map(|id| NodeId(id as u8))
}

fn key_in(value: &Value) -> Option<VerifyingKey> {
    VerifyingKey::parse(value.as_str()?)
        .ok()
        .filter(|key| key.is_valid() || key.is_post_quantum() || key.is_joint())
}
