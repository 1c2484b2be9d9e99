//! Who is in the group, as a node begins with it: the members that its configuration lists, or the charter with which it was let in.

use super::RunError;
use super::sizes::Sizes;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{GROUP_ONE, NodeId};
use quorate_core::limits::{CLIENTS_MAX, NODES_MAX};
use quorate_core::protocol::ProtocolKind;
use quorate_core::protocol::bft::{CertificateChain, EpochCertificate, Vote};
use quorate_core::wire::members::{Member, Membership};
use quorate_core::wire::roster::Roll;
use quorate_runtime::config::{self, Resolved, text_file};
use std::path::Path;

/// Far above the longest certificate chain of the largest group.
const CHARTER_FILE_BYTES_MAX: u64 = 64 << 20;

/// The members with which the group began: epoch 0.
pub fn genesis(config: &Resolved) -> Membership {
    let members = config.cluster.members.iter().map(member).collect();
    let (faulty, operator) = (config.group.faulty as u8, config.cluster.operator.unwrap_or_default());
    let clients = config.cluster.clients.clone();
    Membership { epoch: 0, faulty, operator, members, clients, ..Membership::default() }
}

/// Every id that may ever be at the other end of a link: other nodes, and native clients.
pub(crate) fn possible_peers(config: &Resolved) -> impl Iterator<Item = NodeId> + use<> {
    let (capabilities, me) = (config.group.protocol.capabilities(), config.node.id);
    let known: Vec<NodeId> = match capabilities.is_reconfigurable() || capabilities.native_clients {
        // Any id may come into use while the node runs.
        true => (1..=(NODES_MAX + CLIENTS_MAX) as u8).map(NodeId).collect(),
        false => config.cluster.nodes().iter().collect(),
    };
    known.into_iter().filter(move |id| *id != me)
}

/// This node, if it came later: as its configuration says that it is to be known.
pub fn joining(config: &Resolved) -> Option<Member> {
    config.cluster.joined.as_ref().map(member)
}

fn member(member: &config::Member) -> Member {
    let config::Member { id, peer, client, admin, key, signing_key } = member.clone();
    // A group whose members do not sign never asks for it.
    let signing_key = signing_key.unwrap_or_default();
    Member { id, key, signing_key, peer, client, admin: admin.unwrap_or_default() }
}

/// What the group began with.
pub fn first(config: &Resolved) -> EpochCertificate {
    EpochCertificate { vote: Vote::default(), membership: genesis(config), signatures: Vec::new() }
}

/// What a node begins with, last, and what came before it as far as it knows: its group's first members, or for one that came later what
/// its charter's file says. One at least.
pub fn charters(config: &Resolved) -> Result<Vec<EpochCertificate>, RunError> {
    if config.cluster.joined.is_none() {
        return Ok(vec![first(config)]);
    }
    let path = &config.node.charter_file;
    let wrong = |why: String| RunError::Charter { node: config.node.id, path: path.clone(), why };
    let (charters, _) = read(config, path).map_err(wrong)?;
    let begins = charters.last().expect("one at least");
    if !begins.membership.nodes().contains(config.node.id)
        || begins.membership.id_at(config.node.id) != config.member_id()
    {
        return Err(wrong(format!("node {} is not a member in its last epoch", config.member_id())));
    }
    Ok(charters)
}

/// How the members came about, as whoever knows the first ones may believe it before anybody has shown anything.
pub fn lineage(config: &Resolved) -> CertificateChain {
    CertificateChain::new(GROUP_ONE, genesis(config))
}

/// The same with what such a file shows.
pub fn lineage_of(config: &Resolved, path: &Path) -> Result<CertificateChain, String> {
    shown(read(config, path)?)
}

fn shown((charters, lineage): (Vec<EpochCertificate>, CertificateChain)) -> Result<CertificateChain, String> {
    let begins = charters.last().expect("one at least").membership.epoch;
    if lineage.latest().epoch != begins {
        return Err(format!("it has no signed certificate for epoch {begins}"));
    }
    Ok(lineage)
}

/// The same for a native client. Where nobody can show any more how the members came about, it begins with those that the file names, as a
/// newcomer does: whoever wrote that had it from more nodes than may lie.
pub fn beginning_of(config: &Resolved, path: &Path) -> Result<CertificateChain, String> {
    let read = read(config, path)?;
    match &read.0[..] {
        [alone] if alone.signatures.is_empty() && 0 < alone.membership.epoch => {
            Ok(CertificateChain::new(GROUP_ONE, alone.membership.clone()))
        }
        _ => shown(read),
    }
}

/// Writes charters, rising, a line each.
pub fn write(charters: &[EpochCertificate], path: &Path) -> std::io::Result<()> {
    let line = |charter: &EpochCertificate| to_hex(charter.body().bytes()) + "\n";
    std::fs::write(path, charters.iter().map(line).collect::<String>())
}

/// Reads them, one at least, and the lineage that they make. What is signed must follow from the first members. What is not is what a
/// newcomer begins with: whoever wrote it has it from more nodes than may lie.
fn read(config: &Resolved, path: &Path) -> Result<(Vec<EpochCertificate>, CertificateChain), String> {
    let text = text_file::read(path, CHARTER_FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    let read = |line: &str| EpochCertificate::decode(&from_hex(line)?);
    let charters: Option<Vec<EpochCertificate>> = text.split_whitespace().map(read).collect();
    let charters =
        charters.filter(|charters| !charters.is_empty()).ok_or("it is not an epoch certificate chain")?;
    let mut lineage = lineage(config);
    lineage.follow_all(charters.iter());
    let foreign = charters.iter().find(|one| !one.signatures.is_empty() && !lineage.charters().contains(one));
    match foreign {
        Some(one) => Err(format!(
            "its certificate for epoch {} is not signed by the members of the previous epoch",
            one.membership.epoch
        )),
        None => Ok((charters, lineage)),
    }
}

/// Where a group stands before its replica says so.
pub fn roll(config: &Resolved, sizes: &Sizes, charter: &EpochCertificate) -> Roll {
    let settings = sizes.protocol_settings(config);
    // Since release 0.1.0, `/members` reports a schedule even for a protocol without checkpoints.
    let mut protocols = std::iter::once(config.group.protocol).chain(ProtocolKind::ALL);
    let schedule = protocols.find_map(|protocol| protocol.checkpoints(&settings)).unwrap_or_default();
    Roll::new(charter.membership.clone(), charter.vote, schedule.window, schedule.checkpoint_every)
}
