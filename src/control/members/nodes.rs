//! Finds the current nodes of a cluster whose members change by joint consensus. A configuration lists only the initial ones, so the
//! search starts from the node's own files and follows the newest membership that any node reports.

use super::edit::Rules;
use super::{Failure, Kind};
use quorate_catalog::Catalog;
use quorate_catalog::regions::region_name;
use quorate_catalog::rotations::Rotations;
use quorate_core::base::Arrange;
use quorate_core::base::hex::from_hex;
use quorate_core::crypto::VerifyingKey;
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::current_membership::Notice;
use quorate_core::wire::members::Membership;
use quorate_replica::identity::members::{self, stored};
use quorate_replica::sync::env::{self, Client};
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;
use serde_json::Value;
use std::time::Duration;

/// How long one node may take to answer. A dead host costs this much.
pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// The most addresses that one search asks.
const ASKED_MAX: usize = 3 * NODES_MAX;

/// The result of the search for the cluster's current nodes.
pub struct Nodes {
    /// The newest membership. Where signatures are needed, the newest signed one.
    pub membership: Membership,
    /// Whether any node says that changes need the operator's signature.
    pub needs_signature: bool,
    /// The answers to `GET /members`, each with its admin address.
    pub answers: Vec<(String, Value)>,
    /// The admin address of a node that is known to be lost. A change never asks it, because each request could cost a timeout.
    pub(super) lost: Option<String>,
    /// The membership rules, with the operator key that verifies memberships.
    pub(super) rules: Rules,
    /// The newest membership in the node's files.
    own: Membership,
}

impl Nodes {
    /// Asks `seeds`, the members in the files of the node that `config` describes, and the members that they report.
    /// It never asks the admin address `lost`.
    pub(crate) async fn discover(
        config: &Resolved,
        seeds: &[String],
        lost: Option<String>,
        access: &Access,
    ) -> Nodes {
        let certificate = members::certificates(config).ok().and_then(|mut certificates| certificates.pop());
        let known = certificate
            .map(|certificate| certificate.membership)
            .into_iter()
            .chain(stored::read(&config.node.dir));
        let own = known.max_by_key(|known| known.epoch).unwrap_or_else(|| members::genesis(config));
        let mut nodes = Nodes {
            membership: own.clone(),
            needs_signature: false,
            answers: Vec::new(),
            lost,
            rules: Rules::of(config),
            own,
        };
        let (mut asked, mut next) = (Vec::new(), seeds.to_vec());
        next.extend(config.own_member().admin.clone());
        loop {
            next.extend(admins(&nodes.membership));
            next.arrange();
            next.dedup();
            next.retain(|address| !asked.contains(address) && !nodes.is_lost(address));
            next.truncate(ASKED_MAX - asked.len());
            if next.is_empty() {
                return nodes;
            }
            nodes.answers.extend(ask_all(&next, "/members", config, access).await);
            asked.append(&mut next);
            nodes.choose(config);
        }
    }

    fn is_lost(&self, address: &str) -> bool {
        self.lost.as_deref() == Some(address)
    }

    /// Returns the operator key that has replaced the configured one through key rotations. A faulty node
    /// that holds a revoked key could report other rotations, so the most frequently reported ones count.
    fn rotated_operator(&self, config: &Resolved) -> Option<VerifyingKey> {
        let shown = |(_, answer): &(String, Value)| {
            Rotations::take(&mut &from_hex(answer["operator_rotations"].as_str()?)?[..])
        };
        let all: Vec<Rotations> = self.answers.iter().filter_map(shown).collect();
        let rank = |one: &&Rotations| {
            (all.iter().filter(|it| it.complete == one.complete).count(), one.complete.len())
        };
        Some(all.iter().max_by_key(rank)?.follow(config.cluster.id, config.cluster.operator?))
    }

    /// Updates the operator key and the newest trustworthy membership from the answers so far.
    fn choose(&mut self, config: &Resolved) {
        self.rules.operator = self.rotated_operator(config).or(config.cluster.operator);
        self.needs_signature = self.answers.iter().any(|(_, answer)| answer["needs_signature"] == true);
        let reported = self.answers.iter().filter_map(|(_, answer)| membership_in(answer, config));
        let trusted =
            reported.filter(|membership| !self.needs_signature || self.rules.is_approved(membership));
        let newest = trusted.chain([self.own.clone()]).max_by_key(|membership| membership.epoch);
        self.membership = newest.expect("the node's own is among them");
    }

    /// The admin addresses of the members.
    pub fn addresses(&self) -> Vec<String> {
        admins(&self.membership).collect()
    }

    /// Fails unless a node has answered.
    pub fn check_answered(&self) -> Result<(), Failure> {
        if self.answers.is_empty() {
            let message = format!(
                "no node of this cluster answers at {}; is it running? If its nodes have changed, name one with --endpoints",
                self.addresses().join(", ")
            );
            return Err(Failure::new(Kind::NoConnection, message));
        }
        Ok(())
    }

    /// The newest catalog that the operator has signed, if any.
    pub(crate) async fn fetch_signed_catalog(&self, config: &Resolved, access: &Access) -> Option<Catalog> {
        let operator = self.rules.operator.filter(|_| self.needs_signature)?;
        let addresses: Vec<String> = self.answers.iter().map(|(address, _)| address.clone()).collect();
        let decode = |(_, answer): (String, Value)| Catalog::decode(&from_hex(answer["catalog"].as_str()?)?);
        let catalogs =
            ask_all(&addresses, "/members?catalog", config, access).await.into_iter().filter_map(decode);
        let is_valid =
            |catalog: &Catalog| catalog.cluster == config.cluster.id && catalog.is_signed_by(operator);
        catalogs.filter(is_valid).max_by_key(|catalog| catalog.version)
    }
}

/// The admin addresses that a membership lists.
pub fn admins(membership: &Membership) -> impl Iterator<Item = String> {
    membership.members.iter().map(|member| member.admin.clone()).filter(|admin| !admin.is_empty())
}

pub(super) fn membership_in(answer: &Value, config: &Resolved) -> Option<Membership> {
    match answer["epoch"].as_u64()? {
        0 => Some(members::genesis(config)),
        _ => Notice::decode(&from_hex(answer["membership"].as_str()?)?).map(|notice| notice.0),
    }
}

/// The answer of one node, if it belongs to this cluster.
pub(crate) async fn ask(address: &str, path: &str, config: &Resolved, access: &Access) -> Option<Value> {
    let reply = Client::reader(address, ANSWER_WITHIN, access).get(path).await.ok()?;
    let answer: Value = serde_json::from_str(&reply.body).ok()?;
    (answer["cluster"] == config.cluster.id.to_string()).then_some(answer)
}

/// The region of a node; `None` if it has none or does not answer.
pub(crate) async fn region(address: &str, config: &Resolved, access: &Access) -> Option<String> {
    config.region()?;
    region_name(ask(address, "/statusz", config, access).await?["region"].as_str()?).ok()
}

/// Asks all nodes at once, so that dead hosts cost one timeout together.
pub(crate) async fn ask_all(
    addresses: &[String],
    path: &str,
    config: &Resolved,
    access: &Access,
) -> Vec<(String, Value)> {
    let answers = env::join_all(addresses.iter().map(|address| ask(address, path, config, access))).await;
    addresses.iter().zip(answers).filter_map(|(address, answer)| Some((address.clone(), answer?))).collect()
}
