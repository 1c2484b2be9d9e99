//! Which members this node reaches, and how many more each class can therefore lose.

use super::policy::state::Warning;
use bytes::Bytes;
use quorate_catalog::tolerance::Tolerance;
use quorate_consensus::bft::{CertificateChain, Claim, FAULTY_REGION, Verdict};
use quorate_consensus::registry;
use quorate_core::base::{Arrange, GROUP_ONE, NodeId, NodeSet};
use quorate_core::wire::members::Membership;
use quorate_learn::detect::{Cause, Report};
use quorate_replica::groups::Directory;
use quorate_replica::status::Status;
use serde_json::{Value, json};

/// The most classes that one warning names.
const NAMED_MAX: usize = 4;

/// The members that this node does not reach.
pub(super) fn down(status: &Status, report: &Report, now: &Membership) -> NodeSet {
    let facts = status.facts();
    let me = NodeId(facts.node);
    let is_linked = |node: NodeId| facts.peers.iter().any(|peer| peer.node == node.0 && peer.up);
    now.nodes()
        .iter()
        .filter(|node| *node != me && (!is_linked(*node) || has_lost(report, me, *node)))
        .collect()
}

/// Whether `node` is suspected to be unreachable, and `me` itself gets no answer from it. The suspicion alone
/// is not enough, because it can rest on one broken link and f false accusers.
pub(super) fn has_lost(report: &Report, me: NodeId, node: NodeId) -> bool {
    let own = report.matrix.iter().filter(|row| row.observer == Some(me.0));
    report.suspects.iter().any(|it| it.node == node.0 && it.suspicion.cause == Cause::Unreachable)
        && own.flat_map(|row| &row.opinions).any(|it| it.node == node.0 && it.cause == Cause::Unreachable)
}

/// The members against which this node holds proof. A proof names a position, so if that position had an
/// earlier holder, the proof must verify with the current holder's key.
pub fn proven_faulty(status: &Status, directory: &Directory) -> NodeSet {
    let now = &directory.membership().latest().membership;
    let proofs = status
        .proofs()
        .into_iter()
        .filter(|(it, _)| it.kind != FAULTY_REGION)
        .map(|(it, proof)| (NodeId(it.node), proof));
    let holds = |(node, proof): &(NodeId, Bytes)| {
        now.nodes().contains(*node)
            && (now.id_at(*node).generation() == 0
                || is_against_current_holder(directory, now, proof) == Some(true))
    };
    proofs.filter(holds).map(|(node, _)| node).collect()
}

/// Whether the proof verifies with the key of the node that now holds the accused position. `None` if that
/// cannot be checked.
fn is_against_current_holder(directory: &Directory, now: &Membership, proof: &[u8]) -> Option<bool> {
    let Claim { group, accused, .. } = registry::read_evidence(proof)?;
    let group = directory.latest().all.get(&group)?.clone();
    let members =
        if group.id == GROUP_ONE { now.clone() } else { group.placement.current.membership(&group.class) };
    let key_in = |members: &Membership| members.signing_keys().find(|(node, _)| *node == accused);
    let is_listed = key_in(&members)? == key_in(now)?;
    let verdict = registry::verify_evidence(
        &group.protocol_settings(),
        &CertificateChain::new(group.id, members),
        proof,
    );
    Some(is_listed && matches!(verdict, Verdict::Valid(_) | Verdict::Unsigned(_)))
}

/// The members that a quorum can count on.
pub(super) fn sound(status: &Status, directory: &Directory, report: &Report, now: &Membership) -> NodeSet {
    now.nodes().without(down(status, report, now)).without(proven_faulty(status, directory))
}

/// The answer to `GET /tolerance`.
pub fn show(status: &Status, directory: &Directory) -> Value {
    let (now, catalog) = (&directory.membership().latest().membership, &directory.latest().catalog);
    let tolerances = catalog.tolerances(now, sound(status, directory, &directory.detection().report(), now));
    let row = |it: &Tolerance| {
        json!({ "name": it.class, "protocol": it.protocol.name(), "voters": it.voters, "reachable": it.reachable,
                "may_fail": it.may_fail, "suggested": it.suggested, "reduced": it.is_reduced() })
    };
    json!({
        "classes": tolerances.iter().map(row).collect::<Vec<_>>(),
        "warning": warning(&tolerances).map(|warning| warning.text),
    })
}

/// One warning for all classes that tolerate less than the cluster's size suggests, the weakest first.
pub(super) fn warning(tolerances: &[Tolerance]) -> Option<Warning> {
    let mut reduced: Vec<&Tolerance> = tolerances.iter().filter(|it| it.is_reduced()).collect();
    reduced.arrange_by_key(|it| it.may_fail);
    let describe = |Tolerance { class, may_fail, suggested, .. }: &&Tolerance| match may_fail {
        Some(count) => format!("{class:?} tolerates {count} instead of {suggested}"),
        None => format!("{class:?} has no quorum"),
    };
    let mut named: Vec<String> = reduced.iter().take(NAMED_MAX).map(describe).collect();
    named.extend((NAMED_MAX < reduced.len()).then(|| format!("and {} more", reduced.len() - NAMED_MAX)));
    let cure = match reduced.iter().any(|it| it.reachable < it.voters) {
        true => "start or replace the nodes that have failed",
        false => "add voters with `quorate ctl members add --group NAME --id N`",
    };
    let text = format!("fewer nodes may fail than the cluster's size suggests: {}; {cure}", named.join(", "));
    (!reduced.is_empty()).then_some(Warning { spare: None, text })
}
