//! Finds the groups of a cluster and the nodes that can be asked for them, without trusting one node of a Byzantine-tolerant cluster.

use super::deployment::{Deployment, confirmed_settings};
use super::protocol::{SURVEY_PATH, Survey, SurveyReply};
use super::{Locations, Manifest, failure};
use crate::failure::{Failure, Kind};
use quorate_core::base::{Arrange, SortedMap, SortedSet};
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, ClientError};
use std::time::Duration;

/// Longer than the time for which a node tries to reach group 1.
const SURVEY_WAIT: Duration = Duration::from_secs(12);

/// Which cluster to back up, and how.
pub struct Request<'a> {
    /// Admin endpoints. No two may lead to the same node, because each has a vote.
    pub addresses: &'a [String],
    /// The configuration of any node, if there is one.
    pub config: Option<&'a Resolved>,
    /// Includes the admin token.
    pub access: &'a Access,
    /// Whether groups that cannot be saved are left out, instead of failing the backup.
    pub allows_missing: bool,
}

/// A node that has answered.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Node {
    /// The position that the node claims.
    pub id: u8,
    pub address: String,
}

pub(super) struct Cluster {
    pub manifest: Manifest,
    pub locations: Locations,
    pub nodes: Vec<Node>,
    /// The largest logical size that a node reports, for each group with data.
    pub sizes: SortedMap<u32, u64>,
    pub warnings: Vec<String>,
}

impl Cluster {
    /// The nodes at these positions that have answered.
    pub fn among(&self, positions: &[u8]) -> Vec<Node> {
        self.nodes.iter().filter(|node| positions.contains(&node.id)).cloned().collect()
    }
}

#[derive(Default)]
struct Answers {
    asked: usize,
    surveys: Vec<(String, Survey)>,
    /// One for each element of `surveys`.
    locations: Vec<Locations>,
    settings: Vec<(u8, quorate_core::base::SortedMap<String, String>)>,
    errors: Vec<ClientError>,
}

/// Asks the given nodes, then all nodes that they list if some were left out, and returns the layout on which
/// enough of them agree.
pub(super) async fn survey(request: &Request<'_>) -> Result<Cluster, Failure> {
    let Request { addresses: given, config, access, allows_missing } = *request;
    let (mut answers, mut warnings) = (Answers::ask(given, access).await, Vec::new());
    let is_byzantine = config.is_some_and(|config| config.catalog().needs_signature(&config.catalog()))
        || answers.surveys.iter().any(|(_, survey)| survey.manifest.is_byzantine());
    let needed = if is_byzantine { answers.weak_quorum() } else { 1 };
    let available = if allows_missing { answers.surveys.len().max(1) } else { answers.asked };
    let first = answers.agreed(needed.min(available), true)?.clone();
    if let Some(config) = config.filter(|config| config.cluster.id.to_string() != first.manifest.cluster) {
        let (ours, theirs) = (config.cluster.id, &first.manifest.cluster);
        let message = format!(
            "the nodes belong to cluster {theirs}, but the configuration is of {ours}; check --endpoints"
        );
        return Err(failure(Kind::Usage, message));
    }
    if available < needed {
        warnings.push(format!(
            "the addresses of the other nodes come from fewer than {needed} nodes (f + 1), so faulty ones could forge this backup; \
             pass --config, or name all nodes in --endpoints"
        ));
    }
    let has_answered = |id: &u8| answers.surveys.iter().any(|(_, survey)| survey.node == *id);
    if first.endpoints.iter().any(|(id, address)| !has_answered(id) && !given.contains(address)) {
        // The answers from the given and from the listed addresses are never mixed, because a faulty node
        // could answer under two addresses.
        let listed: Vec<String> = first.endpoints.iter().map(|(_, address)| address.clone()).collect();
        let others = Answers::ask(&listed, access).await;
        if answers.surveys.len() < others.surveys.len() {
            answers = others;
        }
    }
    let agreed = match answers.agreed(needed, false) {
        Err(_) if allows_missing => answers.last_known(needed, &mut warnings)?,
        agreed => agreed?,
    };
    let locations = answers.locations(agreed, needed);
    let Survey { manifest, endpoints, .. } = agreed.clone();
    // A faulty node could otherwise pose as a member of a class that it does not belong to.
    let is_impostor = |address: &String, id: u8| {
        let ids = || endpoints.iter().filter(|(_, listed)| listed == address).map(|(id, _)| *id);
        is_byzantine && ids().next().is_some() && ids().all(|listed| listed != id)
    };
    warnings.extend(answers.errors.iter().map(explain));
    let (mut nodes, mut sizes) = (Vec::new(), SortedMap::new());
    for (address, survey) in
        answers.surveys.into_iter().filter(|(_, one)| one.manifest.cluster == manifest.cluster)
    {
        if is_impostor(&address, survey.node) {
            warnings.push(format!(
                "{address} answered as another node than the cluster lists there; it was not used"
            ));
            continue;
        }
        warnings.extend(survey.disputed.first().map(|group| {
            format!(
                "{address} reports that the replicas of group {group} differ and no quorum agrees, so the backup may hold a wrong \
                 state; check `quorate ctl status`"
            )
        }));
        nodes.push(Node { id: survey.node, address });
        for (group, bytes) in survey.sizes {
            sizes.insert(group, bytes.max(sizes.get(&group).copied().unwrap_or(0)));
        }
    }
    Ok(Cluster { manifest, locations, nodes, sizes, warnings })
}

impl Answers {
    async fn ask(addresses: &[String], access: &Access) -> Answers {
        let mut seen = SortedSet::new();
        let addresses: Vec<&String> = addresses.iter().filter(|address| seen.insert(*address)).collect();
        let replies = env::join_all(addresses.iter().map(|address| ask(address, access))).await;
        let mut answers = Answers { asked: addresses.len(), ..Answers::default() };
        for (address, reply) in addresses.into_iter().zip(replies) {
            match reply {
                Ok(SurveyReply { survey, mut locations }) => {
                    // Settings differ among the nodes, unlike the rest of `locations`.
                    let own = std::mem::take(&mut locations.deployment.settings).remove(&survey.node);
                    answers.settings.extend(own.map(|own| (survey.node, own)));
                    answers.surveys.push((address.clone(), survey));
                    answers.locations.push(locations);
                }
                Err(error) => answers.errors.push(error),
            }
        }
        answers
    }

    /// The best answer when group 1 cannot confirm one. If fewer than `needed` nodes have answered, all of them must agree.
    fn last_known(&self, needed: usize, warnings: &mut Vec<String>) -> Result<&Survey, Failure> {
        warnings.push("the list of classes and members is the last that the answering nodes know, and may be out of date".into());
        if self.surveys.len() < needed {
            warnings.push(format!(
                "fewer than {needed} nodes (f + 1) answered, so faulty ones could forge this backup"
            ));
        }
        self.agreed(self.surveys.len().clamp(1, needed), true)
    }

    /// The locations that `needed` nodes, or else all nodes, report together with the manifest of `agreed`.
    fn locations(&self, agreed: &Survey, needed: usize) -> Locations {
        let all =
            self.surveys.iter().zip(&self.locations).filter(|((_, one), _)| one.manifest == agreed.manifest);
        let all: Vec<&Locations> = all.map(|(_, locations)| locations).collect();
        let is_confirmed = |one: &&Locations| {
            **one != Locations::default()
                && needed.min(all.len()) <= all.iter().filter(|other| *other == one).count()
        };
        let mut locations = all.iter().copied().find(is_confirmed).cloned().unwrap_or_default();
        // Nodes can differ in these, and the backup must not depend on which has answered first.
        let is_reported = |has_it: fn(&Deployment) -> bool| {
            needed.min(all.len()).max(1) <= all.iter().filter(|it| has_it(&it.deployment)).count()
        };
        locations.deployment.tls |= is_reported(|it| it.tls);
        locations.deployment.post_quantum |= is_reported(|it| it.post_quantum);
        locations.deployment.has_password |= is_reported(|it| it.has_password);
        locations.deployment.settings = confirmed_settings(&self.settings, needed);
        locations
    }

    /// The number of equal answers that must include a correct node's (f + 1). It uses the median of the
    /// reported cluster sizes, which one node cannot choose.
    fn weak_quorum(&self) -> usize {
        let mut sizes: Vec<usize> = self.surveys.iter().map(|(_, one)| one.manifest.nodes().len()).collect();
        sizes.arrange();
        sizes.get(sizes.len() / 2).copied().unwrap_or(0).max(self.asked).saturating_sub(1) / 3 + 1
    }

    /// The newest answer that `needed` nodes give. With `allows_stale`, answers that may be out of date count
    /// too, such as a witness's. Those are good enough to find the other nodes.
    fn agreed(&self, needed: usize, allows_stale: bool) -> Result<&Survey, Failure> {
        let current = || {
            self.surveys
                .iter()
                .map(|(_, survey)| survey)
                .filter(|survey| allows_stale || survey.stale.is_none())
        };
        let votes = |one: &Survey| {
            let is_same = |other: &&Survey| {
                (one.version, &one.manifest, &one.endpoints)
                    == (other.version, &other.manifest, &other.endpoints)
            };
            current().filter(is_same).count()
        };
        let agreed = current().filter(|one| needed <= votes(one)).max_by_key(|one| (one.version, votes(one)));
        agreed.ok_or_else(|| self.failure(needed, current().count()))
    }

    fn failure(&self, needed: usize, current: usize) -> Failure {
        let refusal = self
            .errors
            .iter()
            .find(|error| !matches!(error, ClientError::Connect { .. } | ClientError::Broken { .. }));
        let stale = self.surveys.iter().find_map(|(address, one)| Some((address, one.stale.as_ref()?)));
        match (refusal, stale, self.errors.first()) {
            _ if needed <= current => failure(
                Kind::Unhealthy,
                format!(
                    "no {needed} nodes (f + 1) agree on the cluster's groups and members; repeat the command when no change is in progress"
                ),
            ),
            (Some(error), ..) => failure(Kind::ServerError, explain(error)),
            (_, Some((address, why)), _) => failure(
                Kind::Unhealthy,
                format!(
                    "{address}: {}; start the missing nodes, or pass --partial to save the groups that have a quorum. If the nodes are lost for good, use `quorate force-new-cluster`",
                    why.escape_debug()
                ),
            ),
            (.., Some(error)) if current == 0 => failure(Kind::NoConnection, explain(error)),
            _ => failure(
                Kind::Unhealthy,
                format!(
                    "{needed} nodes (f + 1) must answer, but {current} did; start the missing nodes, add them to --endpoints, or pass --partial"
                ),
            ),
        }
    }
}

async fn ask(address: &str, access: &Access) -> Result<SurveyReply, ClientError> {
    let client = env::Client::new(address, SURVEY_WAIT, access);
    let reply = client.post(SURVEY_PATH).await.map_err(|error| match error {
        // The request changes nothing, so an unknown outcome is just a broken connection.
        ClientError::Unknown { address, error } => ClientError::Broken { address, error },
        other => other,
    })?;
    let parsed = serde_json::from_str::<SurveyReply>(&reply.body).map_err(|error| error.to_string());
    let checked = parsed.and_then(|reply| reply.survey.manifest.check().map(|()| reply));
    checked
        .map_err(|why| ClientError::Foreign { address: address.into(), why: format!("{SURVEY_PATH}: {why}") })
}

fn explain(error: &ClientError) -> String {
    match error {
        ClientError::Refused { address, status: 404, .. } => {
            format!("{address} runs a release without backups; upgrade that node")
        }
        ClientError::Connect { address, error } => format!("no connection to {address}: {error}"),
        _ => error.to_string(),
    }
}
