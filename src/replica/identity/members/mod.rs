//! The members with which a node starts: those that its configuration lists or, for a node that joins later,
//! those in its *charter file*, which holds a chain of epoch certificates.
//!
//! For changes by joint consensus, [`plan`] has the steps, `approval` the operator's signature, and
//! [`stored`] the file in which a node keeps the result. `quorate_control::members` carries a change out.

pub mod approval;
pub mod plan;
pub mod stored;

use crate::error::RunError;
use crate::sizes::Sizes;
use quorate_catalog::Catalog;
use quorate_consensus::ProtocolKind;
use quorate_consensus::bft::{CertificateChain, EpochCertificate, Vote};
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{GROUP_ONE, NodeId};
use quorate_core::limits::{CLIENTS_MAX, NODES_MAX};
use quorate_core::wire::current_membership::CurrentMembership;
use quorate_core::wire::members::{Member, MemberId, Membership};
use quorate_runtime::config::{self, Resolved, text_file};
use quorate_runtime::fs;
use std::net::SocketAddr;
use std::path::Path;

/// Far above the longest certificate chain of the largest group.
const CHARTER_FILE_BYTES_MAX: u64 = 64 << 20;
/// Begins the line of a charter file that holds the signed catalog.
const CATALOG_LINE: &str = "catalog:";

/// The group's initial members, in epoch 0.
pub fn genesis(config: &Resolved) -> Membership {
    let members = config.cluster.members.iter().map(member).collect();
    let (faulty, operator) = (config.group.faulty as u8, config.cluster.operator.unwrap_or_default());
    let clients = config.cluster.clients.clone();
    let first = Membership { epoch: 0, faulty, operator, members, clients, ..Membership::default() };
    let needs_keys = config.group.protocol.capabilities().dealt_keys;
    let dealing =
        config.cluster.dealings.iter().find(|dealing| needs_keys && dealing.is_for(&first)).cloned();
    Membership { dealing, ..first }
}

/// Every id that may ever be at the other end of a link: other nodes, and native clients.
pub fn possible_peers(config: &Resolved) -> impl Iterator<Item = NodeId> + use<> {
    let (capabilities, me) = (config.group.protocol.capabilities(), config.node.id);
    let known: Vec<NodeId> = match capabilities.is_reconfigurable() || capabilities.native_clients {
        // Any id may come into use while the node runs.
        true => (1..=(NODES_MAX + CLIENTS_MAX) as u8).map(NodeId).collect(),
        false => config.cluster.nodes().iter().collect(),
    };
    known.into_iter().filter(move |id| *id != me)
}

/// This node as configured, if it joined after the cluster was created.
pub fn joining(config: &Resolved) -> Option<Member> {
    config.cluster.joined.as_ref().map(member)
}

/// Whether the cluster's nodes join and leave as learners.
pub fn has_learners(config: &Resolved) -> bool {
    config.group.protocol.capabilities().has_learners()
}

/// This node, if it has not been added to `membership` yet.
pub(crate) fn waiting_to_join(config: &Resolved, membership: &Membership) -> Option<Member> {
    joining(config).filter(|_| membership.is_free(config.member_id()))
}

/// Whether `membership` shows that this node was removed.
pub fn has_removed(config: &Resolved, membership: &Membership) -> bool {
    plan::has_left(config.member_id(), membership)
}

/// Fails if this node has stopped before because it was removed.
pub fn check_not_removed(config: &Resolved) -> Result<(), RunError> {
    match stored::read(&config.node.dir).filter(|now| has_learners(config) && has_removed(config, now)) {
        Some(Membership { epoch, .. }) => Err(RunError::Removed { node: config.member_id().get(), epoch }),
        None => Ok(()),
    }
}

/// This node as its configuration describes it.
pub fn configured(config: &Resolved) -> Member {
    member(config.own_member())
}

/// Fails if this node's configured addresses differ from those in the membership, which all other nodes use.
pub fn check_addresses(config: &Resolved, membership: &Membership) -> Result<(), String> {
    let id = config.member_id();
    let Some(differences) = address_differences(id, config.own_member(), membership) else { return Ok(()) };
    Err(format!(
        "{differences}; the new addresses apply in full once you have started the node and run `quorate ctl members readdress \
         --member FILE` with its configuration"
    ))
}

/// How the addresses of a member in a configuration differ from those in the membership.
pub fn address_differences(
    id: MemberId,
    configured: &config::Member,
    membership: &Membership,
) -> Option<String> {
    let listed = membership.members.iter().find(|listed| membership.id_at(listed.id) == id)?;
    let Member { peer, client, admin, .. } = member(configured);
    let kinds =
        [("peer", peer, &listed.peer), ("client", client, &listed.client), ("admin", admin, &listed.admin)];
    // A wildcard address only says where the node listens.
    let is_wildcard = |address: &str| address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified());
    let differing =
        kinds.into_iter().filter(|(_, configured, listed)| configured != *listed && !is_wildcard(configured));
    let texts = differing
        .map(|(kind, configured, listed)| format!("the {kind} address {listed:?}, not {configured:?}"));
    let texts = texts.reduce(|all, next| format!("{all}, and {next}"))?;
    Some(format!("the cluster lists node {id} with {texts}"))
}

fn member(member: &config::Member) -> Member {
    let config::Member { id, peer, client, admin, key, signing_key } = member.clone();
    // The signing key is unused in a group whose members do not sign.
    let signing_key = signing_key.unwrap_or_default();
    Member { id, key, signing_key, peer, client, admin: admin.unwrap_or_default() }
}

/// The certificate of epoch 0.
pub fn first(config: &Resolved) -> EpochCertificate {
    EpochCertificate::unsigned(Vote::default(), genesis(config))
}

/// The epoch certificates that a node starts with, oldest first: that of epoch 0 or, for a node that joined
/// later, those in its charter file. There is at least one, and the last is the node's start epoch.
pub fn certificates(config: &Resolved) -> Result<Vec<EpochCertificate>, RunError> {
    if config.cluster.joined.is_none() {
        return Ok(vec![first(config)]);
    }
    let path = &config.node.charter_file;
    let wrong = |why: String| RunError::Charter { node: config.node.id, path: path.clone(), why };
    if has_learners(config) {
        return start_certificate(config, path).map(|start| vec![start]).map_err(wrong);
    }
    let (certificates, _) = read(config, path).map_err(wrong)?;
    let begins = certificates.last().expect("one at least");
    if !begins.membership.nodes().contains(config.node.id)
        || begins.membership.id_at(config.node.id) != config.member_id()
    {
        return Err(wrong(format!("node {} is not a member in its last epoch", config.member_id())));
    }
    Ok(certificates)
}

/// The membership from which a node joins by joint consensus. It need not list the node, which may start before it is added.
fn start_certificate(config: &Resolved, path: &Path) -> Result<EpochCertificate, String> {
    let id = config.member_id();
    let written = if fs::exists(path) { read_certificates(path)?.pop() } else { None };
    let start = written.unwrap_or_else(|| first(config));
    // An id of a later generation reuses the position of a removed node. Starting from the initial
    // membership, it would mistake itself for that node. So it needs the file, which comes from the running
    // cluster.
    let knows_position = id.generation() == 0 || fs::exists(path);
    match plan::is_member(id, &start.membership) || (start.membership.is_free(id) && knows_position) {
        true => Ok(start),
        false => Err(format!(
            "epoch {} neither lists node {id} nor shows that it can join",
            start.membership.epoch
        )),
    }
}

/// The certificate chain with only the initial members, which the configuration establishes.
pub fn initial_chain(config: &Resolved) -> CertificateChain {
    CertificateChain::new(GROUP_ONE, genesis(config))
}

/// The initial chain, extended with the certificates of a charter file.
pub fn read_chain(config: &Resolved, path: &Path) -> Result<CertificateChain, String> {
    require_signed(read(config, path)?)
}

fn require_signed(
    (certificates, chain): (Vec<EpochCertificate>, CertificateChain),
) -> Result<CertificateChain, String> {
    let begins = certificates.last().expect("one at least").membership.epoch;
    if chain.latest().epoch != begins {
        return Err(format!("it has no signed certificate for epoch {begins}"));
    }
    Ok(chain)
}

/// Like `read_chain`, for a native client. If the file has only one unsigned certificate of a later epoch,
/// because the full chain is no longer available, the chain starts there, as for a joining node. The file's
/// author got that certificate from more than f nodes.
pub fn beginning_of(config: &Resolved, path: &Path) -> Result<CertificateChain, String> {
    let read = read(config, path)?;
    match &read.0[..] {
        [alone] if alone.signatures.is_empty() && 0 < alone.membership.epoch => {
            Ok(CertificateChain::new(GROUP_ONE, alone.membership.clone()))
        }
        _ => require_signed(read),
    }
}

/// Writes epoch certificates in ascending order, one per line.
pub fn write(certificates: &[EpochCertificate], path: &Path) -> std::io::Result<()> {
    write_with(certificates, None, path)
}

/// The text of a charter file.
pub fn lines(certificates: &[EpochCertificate]) -> String {
    certificates.iter().map(|certificate| to_hex(certificate.body().bytes()) + "\n").collect()
}

/// Writes the charter file of a new node: the certificates, and the catalog if that is signed.
pub fn write_with(
    certificates: &[EpochCertificate],
    catalog: Option<&Catalog>,
    path: &Path,
) -> std::io::Result<()> {
    let catalog = catalog.map(|catalog| format!("{CATALOG_LINE}{}\n", to_hex(&catalog.encode())));
    let text = lines(certificates) + &catalog.unwrap_or_default();
    // The operator may name a pipe or a terminal.
    if fs::exists(path) && !fs::is_file(path) {
        return std::fs::write(path, text);
    }
    fs::update(path, text.as_bytes(), 0o666)
}

pub fn read_certificates(path: &Path) -> Result<Vec<EpochCertificate>, String> {
    let text = text_file::read(path, CHARTER_FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    let lines = text.split_whitespace().filter(|line| !line.starts_with(CATALOG_LINE));
    let certificates: Option<Vec<_>> = lines.map(|line| EpochCertificate::decode(&from_hex(line)?)).collect();
    certificates.ok_or_else(|| "it is not an epoch certificate chain".into())
}

pub fn read_catalog(path: &Path) -> Result<Option<Catalog>, String> {
    if !fs::exists(path) {
        return Ok(None);
    }
    let text = text_file::read(path, CHARTER_FILE_BYTES_MAX).map_err(|error| error.to_string())?;
    let line = text.split_whitespace().find_map(|line| line.strip_prefix(CATALOG_LINE));
    let decode = |line| Catalog::decode(&from_hex(line)?);
    line.map(|line| decode(line).ok_or_else(|| "its catalog is damaged".into())).transpose()
}

/// Reads a charter file's certificates (at least one) and the chain that they form. Signed certificates must
/// follow from the initial members. An unsigned one is a joining node's start epoch, which the file's author
/// got from more than f nodes.
fn read(config: &Resolved, path: &Path) -> Result<(Vec<EpochCertificate>, CertificateChain), String> {
    let certificates = read_certificates(path)?;
    if certificates.is_empty() {
        return Err("it is not an epoch certificate chain".into());
    }
    let mut chain = initial_chain(config);
    chain.follow_all(certificates.iter());
    let foreign =
        certificates.iter().find(|one| !one.signatures.is_empty() && !chain.charters().contains(one));
    match foreign {
        Some(one) => Err(format!(
            "its certificate for epoch {} is not signed by the members of the previous epoch",
            one.membership.epoch
        )),
        None => Ok((certificates, chain)),
    }
}

/// The current membership until the replica publishes its own.
pub fn current_membership(
    config: &Resolved,
    sizes: &Sizes,
    certificate: &EpochCertificate,
) -> CurrentMembership {
    let settings =
        sizes.protocol_settings(config).of_class(config.group.protocol, config.cluster.initial_level);
    // `/members` always reports a checkpoint schedule. For a protocol without checkpoints, it is that of the
    // first protocol that has one.
    let mut protocols = std::iter::once(config.group.protocol).chain(ProtocolKind::ALL);
    let schedule = protocols.find_map(|protocol| protocol.checkpoints(&settings)).unwrap_or_default();
    let current = CurrentMembership::new(
        certificate.membership.clone(),
        certificate.vote,
        schedule.window,
        schedule.checkpoint_every,
    );
    let joining = waiting_to_join(config, &current.membership).filter(|_| has_learners(config));
    CurrentMembership { guests: joining.into_iter().collect(), ..current }
}
