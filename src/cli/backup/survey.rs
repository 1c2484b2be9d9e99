//! Finds the groups of a cluster and the nodes that can be asked for them, without trusting one node of a Byzantine-tolerant cluster.

use crate::exit::{Exit, Failure};
use quorate_node::control::backup::Manifest;
use quorate_node::control::backup::protocol::{SURVEY_PATH, Survey};
use quorate_node::status::Client;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{ClientError, in_parallel};
use quorate_runtime::http::token::Token;
use std::collections::{BTreeMap, BTreeSet};
use std::net::ToSocketAddrs;
use std::time::Duration;

/// Longer than a node tries to reach group 1.
const SURVEY_WAIT: Duration = Duration::from_secs(12);

/// A node that has answered.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Node {
    /// The position that it claims.
    pub id: u8,
    pub address: String,
}

pub(super) struct Cluster {
    pub manifest: Manifest,
    pub nodes: Vec<Node>,
    /// The largest logical size that a node reports, for each group with data.
    pub sizes: BTreeMap<u32, u64>,
    pub warnings: Vec<String>,
}

struct Answers {
    asked: usize,
    surveys: Vec<(String, Survey)>,
    errors: Vec<ClientError>,
}

pub(super) fn survey(given: &[String], config: Option<&Resolved>, token: &Token) -> Result<Cluster, Failure> {
    let (mut answers, mut warnings) = (Answers::ask(given, token), Vec::new());
    let is_byzantine = config.is_some_and(|config| config.catalog().needs_signature(&config.catalog()))
        || answers.surveys.iter().any(|(_, survey)| survey.manifest.is_byzantine());
    let needed = if is_byzantine { answers.weak_quorum() } else { 1 };
    let first = answers.agreed(needed.min(answers.asked), true)?.clone();
    if let Some(config) = config.filter(|config| config.cluster.id.to_string() != first.manifest.cluster) {
        let (ours, theirs) = (config.cluster.id, &first.manifest.cluster);
        let message = format!(
            "the nodes belong to cluster {theirs}, but the configuration is of {ours}; check --endpoints"
        );
        return Err(Failure::usage(message));
    }
    if answers.asked < needed {
        warnings.push(format!(
            "the addresses of the other nodes come from fewer than {needed} nodes (f + 1), so faulty ones could forge this backup; \
             pass --config, or name all nodes in --endpoints"
        ));
    }
    let has_answered = |id: &u8| answers.surveys.iter().any(|(_, survey)| survey.node == *id);
    if first.endpoints.iter().any(|(id, address)| !has_answered(id) && !given.contains(address)) {
        // The two lists are never mixed, because a faulty node could answer under two addresses.
        let listed: Vec<String> = first.endpoints.iter().map(|(_, address)| address.clone()).collect();
        let others = Answers::ask(&listed, token);
        if answers.surveys.len() < others.surveys.len() {
            answers = others;
        }
    }
    let Survey { manifest, endpoints, .. } = answers.agreed(needed, false)?.clone();
    // A faulty node could otherwise pose as a member of a class that it does not belong to.
    let is_impostor = |address: &String, id: u8| {
        let ids = || endpoints.iter().filter(|(_, listed)| listed == address).map(|(id, _)| *id);
        is_byzantine && ids().next().is_some() && ids().all(|listed| listed != id)
    };
    warnings.extend(answers.errors.iter().map(explain));
    let (mut nodes, mut sizes) = (Vec::new(), BTreeMap::new());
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
    Ok(Cluster { manifest, nodes, sizes, warnings })
}

impl Answers {
    fn ask(addresses: &[String], token: &Token) -> Answers {
        let mut seen = BTreeSet::new();
        let is_new = |address: &&String| {
            address
                .to_socket_addrs()
                .map_or(true, |resolved| resolved.filter(|one| !seen.insert(*one)).count() == 0)
        };
        let addresses: Vec<&String> = addresses.iter().filter(is_new).collect();
        let mut answers = Answers { asked: addresses.len(), surveys: Vec::new(), errors: Vec::new() };
        for (address, answer) in addresses.iter().zip(in_parallel(&addresses, |address| ask(address, token)))
        {
            match answer {
                Ok(survey) => answers.surveys.push((address.to_string(), survey)),
                Err(error) => answers.errors.push(error),
            }
        }
        answers
    }

    /// The number of equal answers that include a correct node's. It uses the median size, which one node cannot choose.
    fn weak_quorum(&self) -> usize {
        let mut sizes: Vec<usize> = self.surveys.iter().map(|(_, one)| one.manifest.nodes().len()).collect();
        sizes.sort_unstable();
        sizes.get(sizes.len() / 2).copied().unwrap_or(0).max(self.asked).saturating_sub(1) / 3 + 1
    }

    /// The newest answer that `needed` nodes give. A stale one, such as a witness's, is good enough to find the other nodes.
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
            _ if needed <= current => Failure::new(
                Exit::Unhealthy,
                format!(
                    "no {needed} nodes (f + 1) agree on the cluster's groups and members; repeat the command when no change is in progress"
                ),
            ),
            (Some(error), ..) => Failure::new(Exit::ServerError, explain(error)),
            (_, Some((address, why)), _) => Failure::new(
                Exit::Unhealthy,
                format!(
                    "{address}: {}; start the missing nodes. If they are lost for good, use `quorate force-new-cluster`",
                    why.escape_debug()
                ),
            ),
            (.., Some(error)) if current == 0 => Failure::new(Exit::NoConnection, explain(error)),
            _ => Failure::new(
                Exit::Unhealthy,
                format!(
                    "{needed} nodes (f + 1) must answer, but {current} did; start the missing nodes, or add them to --endpoints"
                ),
            ),
        }
    }
}

fn ask(address: &str, token: &Token) -> Result<Survey, ClientError> {
    let reply = Client::new(address, SURVEY_WAIT, Some(token.clone())).post(SURVEY_PATH).map_err(
        |error| match error {
            // The request changes nothing.
            ClientError::Unknown { address, error } => ClientError::Broken { address, error },
            other => other,
        },
    )?;
    let survey = serde_json::from_str::<Survey>(&reply.body).map_err(|error| error.to_string());
    let checked = survey.and_then(|survey| survey.manifest.check().map(|()| survey));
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
