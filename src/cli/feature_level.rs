//! `quorate ctl feature-level`: shows the cluster's feature level and the members that hold it back.
//! `--excuse` raises the level without waiting for dead members.

use super::exit::{Exit, Failure};
use super::output::Output;
use clap::Args;
use quorate_core::limits::NODES_MAX;
use quorate_replica::status::{Client, Facts};
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use quorate_runtime::http::token::Token;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// How long the command waits for the level to rise.
const RISE_WAIT: Duration = Duration::from_secs(20);

/// The arguments of `quorate ctl feature-level`.
#[derive(Args, Debug)]
pub(super) struct LevelArgs {
    /// Raise the level without these dead members (comma-separated ids). They can rejoin only with a release that supports the new level
    #[arg(long, value_name = "N", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(1..=NODES_MAX as i64))]
    excuse: Vec<u8>,
    /// The admin token file that `quorate init` wrote [default: the one in the configuration]
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

/// Runs the command against the admin endpoints `addresses`.
pub(super) fn run(
    args: &LevelArgs,
    addresses: &[String],
    token: impl FnOnce() -> Result<Token, Failure>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    let mut survey = Survey::of(addresses, access)?;
    if !args.excuse.is_empty() && survey.level() < survey.newest() {
        let (access, level) = (access.with_token(token()?), survey.level());
        let ids: Vec<String> = args.excuse.iter().map(u8::to_string).collect();
        let (started, mut reported) = (Instant::now(), BTreeSet::new());
        // A node that is starting may answer late, and its level also rises while it replays its log.
        while survey.level() < survey.common(&args.excuse).max(level + 1) {
            // Every live member must agree, so that in a PBFT group no Byzantine member can excuse another.
            for (address, _) in survey.nodes.iter().filter(|(address, _)| reported.insert(address.clone())) {
                let client = Client::new(address, HTTP_TIMEOUT, &access);
                client.post(&format!("/feature-level?excuse={}", ids.join(",")))?;
            }
            if RISE_WAIT < started.elapsed() {
                let cure =
                    "Every member that is not excused must be running, upgraded and among the endpoints";
                return Err(Failure::new(
                    Exit::Unhealthy,
                    format!("the level has not risen. {cure}.\n{}", survey.text()),
                ));
            }
            std::thread::sleep(Duration::from_millis(100));
            survey = Survey::of(addresses, &access)?;
        }
    }
    let member = |(node, level)| json!({"node": node, "supports": level});
    let members: Vec<_> = survey.supported().into_iter().map(member).collect();
    output.print(|| survey.text(), || json!({"feature_level": survey.level(), "members": members}));
    Ok(())
}

/// The status of each node that answers.
struct Survey {
    nodes: Vec<(String, Facts)>,
}

impl Survey {
    fn of(addresses: &[String], access: &Access) -> Result<Survey, ClientError> {
        let (mut nodes, mut failed) = (Vec::new(), None);
        for address in addresses {
            match Client::reader(address, HTTP_TIMEOUT, access).status() {
                Ok(facts) => nodes.push((address.clone(), facts)),
                Err(error) => failed = Some(error),
            }
        }
        failed.filter(|_| nodes.is_empty()).map_or(Ok(Survey { nodes }), Err)
    }

    /// Returns the highest feature level that any node has enabled.
    fn level(&self) -> u64 {
        self.nodes.iter().map(|(_, facts)| facts.feature_level).fold(1, u64::max)
    }
    /// Returns the highest feature level that any member supports.
    fn newest(&self) -> u64 {
        self.supported().into_values().flatten().fold(1, u64::max)
    }

    /// Returns the highest level that all members except the `excused` support. Unreachable members are
    /// ignored.
    fn common(&self, excused: &[u8]) -> u64 {
        let others = self.supported().into_iter().filter(|(node, _)| !excused.contains(node));
        others.filter_map(|(_, level)| level).min().unwrap_or(1)
    }

    /// Returns the highest level that each member supports, or `None` for an unreachable one.
    fn supported(&self) -> BTreeMap<u8, Option<u64>> {
        let mut supported = BTreeMap::new();
        for (_, facts) in &self.nodes {
            let peers = facts.peers.iter().map(|peer| (peer.node, peer.feature_level_supported));
            for (node, level) in peers.chain([(facts.node, Some(facts.feature_level_supported))]) {
                let known: &mut Option<u64> = supported.entry(node).or_default();
                *known = level.max(*known);
            }
        }
        supported
    }

    fn text(&self) -> String {
        let (level, newest) = (self.level(), self.newest());
        let line = |(node, supports)| match supports {
            None if level < newest => {
                format!("node {node} is unreachable: start it upgraded, or pass --excuse {node}\n")
            }
            None => format!("node {node} is unreachable\n"),
            Some(supports) if supports < newest => {
                format!("node {node} supports level {supports}: upgrade it\n")
            }
            Some(supports) => format!("node {node} supports level {supports}\n"),
        };
        format!(
            "the cluster is at feature level {level}\n{}",
            self.supported().into_iter().map(line).collect::<String>()
        )
    }
}
