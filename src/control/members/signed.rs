//! Finds the current members of a Byzantine-tolerant group 1, the consensus group that stores the cluster's
//! membership.
//!
//! An epoch certificate proves the membership of one epoch with signatures from the previous epoch. The chain
//! of certificates is verified starting at the configured members, so it does not matter which node supplies
//! it. If no node still has the chain to a later epoch, that epoch is accepted when more than f addresses
//! report it identically.

use super::nodes::admins;
use super::poll::get;
use super::{Failure, Kind};
use quorate_consensus::bft::{CertificateChain, EpochCertificate, NULL, Vote};
use quorate_core::base::hex::from_hex;
use quorate_core::base::{Digest, NodeId, NodeSet, Slot};
use quorate_core::limits::NODES_MAX;
use quorate_core::wire::members::Membership;
use quorate_replica::identity::members::{genesis, initial_chain};
use quorate_replica::sync::env;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use serde_json::Value;

/// The most addresses that one search asks: more than any two memberships have.
const ASKED_MAX: usize = 2 * NODES_MAX;

/// Fetches epoch certificates from `nodes`, and from the members that the certificates name. Returns the
/// verified chain.
pub async fn chain(config: &Resolved, nodes: &[String], access: &Access) -> CertificateChain {
    chain_without(config, nodes, &[], access).await
}

/// Like `chain`, but does not ask the addresses in `skipped`.
pub(super) async fn chain_without(
    config: &Resolved,
    nodes: &[String],
    skipped: &[String],
    access: &Access,
) -> CertificateChain {
    let (mut chain, mut certificates, mut asked, mut next) =
        (initial_chain(config), Vec::new(), skipped.to_vec(), nodes.to_vec());
    next.retain(|address| !skipped.contains(address));
    while !next.is_empty() {
        let requests = next.iter().map(|address| get(address, "/charters", HTTP_TIMEOUT, access));
        for answer in env::join_all(requests).await.into_iter().flatten() {
            let shown = answer["charters"].as_array().into_iter().flatten();
            certificates.extend(shown.filter_map(|one| EpochCertificate::decode(&from_hex(one.as_str()?)?)));
        }
        asked.append(&mut next);
        if chain.follow_all(certificates.iter()) {
            let new = admins(chain.latest()).filter(|admin| !asked.contains(admin));
            next.extend(new.take(ASKED_MAX.saturating_sub(asked.len())));
        }
    }
    chain
}

/// Group 1's current membership, as verified by the operator's command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct VerifiedMembership {
    pub membership: Membership,
    /// The chain of epoch certificates that leads to `membership`. If no node can supply the chain, this
    /// holds only the last certificate, unsigned.
    pub certificates: Vec<EpochCertificate>,
    /// The nodes that have answered.
    pub answering: NodeSet,
    /// Whether more than f nodes have reached this epoch, and at most f have ordered the change to the next
    /// one.
    pub is_settled: bool,
}

impl VerifiedMembership {
    /// Asks the admin endpoints for the membership. Each address must belong to a different node.
    pub async fn ask(
        addresses: &[String],
        config: &Resolved,
        lost: Option<&str>,
        access: &Access,
    ) -> Result<VerifiedMembership, Failure> {
        let mut answers = Answers::default();
        let replies =
            env::join_all(addresses.iter().map(|address| get(address, "/members", HTTP_TIMEOUT, access)))
                .await;
        // Skip the addresses that failed, because a dead host would cost a second timeout.
        let silent = addresses.iter().zip(&replies).filter(|(_, reply)| reply.is_err());
        let skipped: Vec<String> =
            silent.map(|(address, _)| address.clone()).chain(lost.map(String::from)).collect();
        addresses.iter().zip(replies).for_each(|(address, reply)| answers.add(address, reply, config));
        // Fetch the certificates after the epochs, so that a node that has reported an epoch can also supply
        // its certificate.
        answers.evaluate(&chain_without(config, addresses, &skipped, access).await)
    }
}

/// The nodes' answers to `GET /members`.
#[derive(Default)]
struct Answers {
    /// For each valid answer, the node id that it claims, and its epoch as an unsigned certificate.
    found: Vec<(NodeId, EpochCertificate)>,
    /// The current epoch of each node that has ordered the change to the next epoch.
    ending: Vec<u64>,
    /// The error for each address that gave no valid answer.
    failed: Vec<String>,
    /// How many of those could not be connected to.
    silent: usize,
}

impl Answers {
    fn add(&mut self, address: &str, reply: Result<Value, ClientError>, config: &Resolved) {
        match reply {
            Ok(answer) => match read(&answer, config) {
                Ok(reported) => {
                    self.ending.extend(answer["boundary"].is_u64().then_some(reported.1.membership.epoch));
                    self.found.push(reported);
                }
                Err(why) => self.failed.push(format!("{address}: {why}")),
            },
            Err(error) => {
                self.silent += usize::from(matches!(error, ClientError::Connect { .. }));
                self.failed.push(error.to_string());
            }
        }
    }
    /// Chooses the membership: the last one that `chain` proves, or a later one that more than f nodes report
    /// identically.
    fn evaluate(&self, chain: &CertificateChain) -> Result<VerifiedMembership, Failure> {
        let (known, certificates) = (chain.latest(), chain.charters());
        let is_reported = |epoch| {
            let there = self.found.iter().filter(|(_, reported)| epoch <= reported.membership.epoch).count();
            usize::from(known.faulty) < there
        };
        if !is_reported(0) {
            return Err(self.failure());
        }
        let (membership, certificates) = match is_reported(known.epoch + 1) {
            true => self.agreed(known).map(|later| (later.membership.clone(), vec![later.clone()])),
            false => Some((known.clone(), certificates.to_vec())),
        }
        .ok_or_else(|| self.failure())?;
        let answering = self.found.iter().map(|(node, _)| *node).collect();
        let ending = self.ending.iter().filter(|epoch| **epoch == membership.epoch).count();
        let is_settled = is_reported(membership.epoch) && ending <= membership.faulty.into();
        Ok(VerifiedMembership { membership, certificates, answering, is_settled })
    }
    /// Returns the epoch after `known` that the most nodes report identically, if more than f do. A node that
    /// got its state by state transfer may not know the digest at which the epoch began, and its report does
    /// not count.
    fn agreed(&self, known: &Membership) -> Option<&EpochCertificate> {
        let votes =
            |wanted: &EpochCertificate| self.found.iter().filter(|(_, reported)| reported == wanted).count();
        let is_later = |reported: &&EpochCertificate| {
            known.epoch < reported.membership.epoch && reported.vote.digest != NULL
        };
        let is_believed = |reported: &&EpochCertificate| {
            usize::from(known.faulty.max(reported.membership.faulty)) < votes(reported)
        };
        let later = self.found.iter().map(|(_, reported)| reported).filter(is_later);
        later.filter(is_believed).max_by_key(|reported| votes(reported))
    }
    fn failure(&self) -> Failure {
        let asked = self.found.len() + self.failed.len();
        if self.silent == asked {
            return Failure::new(
                Kind::NoConnection,
                format!("none of {asked} nodes answers; is the cluster running?"),
            );
        }
        let epoch = |(node, reported): &(NodeId, EpochCertificate)| {
            format!("node {node} in epoch {}", reported.membership.epoch)
        };
        let epochs: Vec<String> = self.found.iter().map(epoch).chain(self.failed.iter().cloned()).collect();
        let message = format!(
            "too few of {asked} nodes agree on the membership: {}; start the missing nodes, or add more with --endpoints",
            epochs.join(", ")
        );
        Failure::new(Kind::Unhealthy, message)
    }
}

/// Parses a node's answer into its id and an unsigned certificate of its epoch. Fails if the node belongs to
/// another cluster.
fn read(answer: &Value, config: &Resolved) -> Result<(NodeId, EpochCertificate), String> {
    let (number, text) = (|name: &str| answer[name].as_u64(), |name: &str| answer[name].as_str());
    if text("cluster") != Some(&config.cluster.id.to_string()) {
        return Err(format!("it does not belong to cluster {}", config.cluster.id));
    }
    let odd = || "its reply has no valid membership".to_string();
    let node = number("node").filter(|node| (1..=NODES_MAX as u64).contains(node)).ok_or_else(odd)?;
    let membership = match number("epoch").ok_or_else(odd)? {
        0 => genesis(config),
        _ => {
            let bytes = text("membership").and_then(from_hex).ok_or_else(odd)?;
            let mut rest = &bytes[..];
            Membership::take(&mut rest).filter(|_| rest.is_empty()).ok_or_else(odd)?
        }
    };
    let digest = text("base_digest").and_then(from_hex).and_then(|bytes| bytes.try_into().ok()).map(Digest);
    let vote = Vote { slot: Slot(number("base_slot").ok_or_else(odd)?), digest: digest.ok_or_else(odd)? };
    Ok((NodeId(node as u8), EpochCertificate::unsigned(vote, membership)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::GROUP_ONE;
    use quorate_core::crypto::VerifyingKey;
    use quorate_core::wire::members::Member;

    fn certificate(epoch: u64, ids: &[u8], faulty: u8) -> EpochCertificate {
        let member = |id: &u8| Member {
            admin: format!("h:{id}"),
            ..Member::modelled(NodeId(*id), VerifyingKey([*id; 32]))
        };
        let members = ids.iter().map(member).collect();
        let membership = Membership { epoch, faulty, members, ..Membership::default() };
        let vote = Vote { slot: Slot(8 * epoch), digest: Digest([epoch as u8; 32]) };
        EpochCertificate::unsigned(vote, membership)
    }
    fn evaluate(reported: &[(u8, &EpochCertificate)]) -> Result<VerifiedMembership, Failure> {
        let found = reported.iter().map(|(node, reported)| (NodeId(*node), (*reported).clone())).collect();
        let first = certificate(0, &[1, 2, 3, 4], 1).membership;
        Answers { found, ..Answers::default() }.evaluate(&CertificateChain::new(GROUP_ONE, first))
    }

    #[test]
    fn a_later_epoch_without_certificates_is_accepted_if_more_than_f_nodes_report_it() {
        let (first, now) = (certificate(0, &[1, 2, 3, 4], 1), certificate(70, &[1, 2, 3, 5], 1));
        // A Byzantine node that claims f = 0 is still only one report, and the known membership has f = 1.
        let forged = certificate(99, &[1, 2, 3, 9], 0);
        let verified = evaluate(&[(1, &first), (2, &first), (4, &forged)]).expect("it is known");
        assert_eq!(
            (verified.membership.epoch, verified.certificates.len(), verified.is_settled),
            (0, 0, true)
        );
        assert_eq!(verified.answering, [1, 2, 4].map(NodeId).into_iter().collect());
        let verified =
            evaluate(&[(4, &forged), (1, &now), (2, &now), (3, &first)]).expect("two say the same");
        assert_eq!((&verified.membership, &verified.certificates[..]), (&now.membership, &[now.clone()][..]));
        let unknowing = EpochCertificate { vote: Vote { digest: NULL, ..now.vote }, ..now.clone() };
        for too_few in
            [&[(1, &first)][..], &[(1, &now), (4, &forged), (3, &first)], &[(1, &now), (2, &unknowing)]]
        {
            let why = evaluate(too_few).unwrap_err();
            assert_eq!(why.kind, Kind::Unhealthy);
            assert!(why.message.contains("node 1 in epoch"), "{}", why.message);
        }
        assert!(evaluate(&[]).unwrap_err().message.contains("none of 0"));
    }
}
