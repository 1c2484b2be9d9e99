//! `quorate ctl evidence`: lists and verifies proofs that replicas are Byzantine, taken from nodes or from
//! files. Each proof is verified with the keys of its epoch. These come from the configuration's initial
//! members and the epoch certificate chain, which nodes or a file provide.

use super::chosen_group::ChosenGroup;
use super::exit::{Exit, Failure};
use super::output::{Output, columns};
use crate::certificate_chain;
use bytes::Bytes;
use clap::Args;
use quorate_catalog::Catalog;
use quorate_consensus::bft::{CertificateChain, Verdict};
use quorate_consensus::registry;
use quorate_core::base::hex::{from_hex, to_hex};
use quorate_core::base::{GROUP_ONE, GroupId};
use quorate_replica::identity::members;
use quorate_replica::snapshot_files::proofs;
use quorate_replica::status::Client;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::{Access, ClientError, HTTP_TIMEOUT};
use serde_json::{Value, json};
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// What to show, and how far to trust it.
#[derive(Args, Debug)]
pub struct EvidenceArgs {
    /// Verify each proof, starting from the keys in --config; exit 7 if one is invalid, 8 if a needed key is unknown or a report is unsigned
    #[arg(long)]
    verify: bool,
    /// Read the epoch certificate chain from this file (see `ctl members charter`) instead of asking nodes
    #[arg(long, value_name = "FILE")]
    charter: Option<PathBuf>,
    /// Read proofs from these files or directories (such as a node's `evidence`) instead of asking nodes
    #[arg(long, value_name = "PATH", value_delimiter = ',')]
    from: Vec<PathBuf>,
}

impl EvidenceArgs {
    /// Whether the proofs come from files, so that no nodes are needed.
    pub fn is_offline(&self) -> bool {
        !self.from.is_empty()
    }
}

/// One proof, and the nodes or files that hold it.
struct CollectedProof {
    proof: Bytes,
    seen_by: Vec<String>,
    verdict: Option<Verdict>,
}

/// Runs the command, for the `chosen` groups or for all.
pub(super) fn run(
    args: &EvidenceArgs,
    nodes: &[String],
    config: Option<&Resolved>,
    chosen: Option<&ChosenGroup>,
    access: &Access,
    output: Output,
) -> Result<(), Failure> {
    if args.verify && config.is_none() {
        let message = "--verify needs the members' keys; pass --config FILE";
        return Err(Failure::usage(message));
    }
    let mut all: BTreeMap<Bytes, Vec<String>> = BTreeMap::new();
    let failed = if args.is_offline() {
        args.from.iter().try_for_each(|path| read(path, &mut all))?;
        Vec::new()
    } else {
        ask(nodes, &mut all, access)?
    };
    all.retain(|proof, _| chosen.is_none_or(|chosen| chosen.includes(group_of(proof))));
    let chain = config.map(|config| load_chain(args, config, nodes, access)).transpose()?;
    let catalog = OnceCell::new();
    let verify_proof = |proof: &Bytes| {
        let (config, chain) = config.zip(chain.as_ref())?;
        let catalog = || catalog.get_or_init(|| trusted_catalog(config, chain, nodes, access));
        Some(match group_of(proof) {
            GROUP_ONE => registry::verify_evidence(&config.default_class_settings(), chain, proof),
            group => verify_in(catalog(), group, config, proof),
        })
    };
    let collected_proofs: Vec<CollectedProof> = all
        .into_iter()
        .map(|(proof, seen_by)| CollectedProof { verdict: verify_proof(&proof), proof, seen_by })
        .collect();
    output.print(
        || format!("{}\n{}", table(&collected_proofs).trim_end(), failed.join("\n")),
        || json!({ "evidence": collected_proofs.iter().map(as_json).collect::<Vec<_>>(), "failed": failed }),
    );
    match chain.filter(|_| args.verify) {
        Some(chain) => overall_result(&collected_proofs, chain.latest().epoch),
        None => Ok(()),
    }
}

/// Returns the group that a proof concerns. A proof that cannot be decoded is assigned to group 1, whose
/// verification then finds it invalid.
fn group_of(proof: &[u8]) -> GroupId {
    registry::read_evidence(proof).map_or(GROUP_ONE, |claim| claim.group)
}

/// The newest catalog that a node shows with the operator's signature, or else the one in the configuration. An unsigned catalog could
/// give a node any key.
fn trusted_catalog(
    config: &Resolved,
    chain: &CertificateChain,
    nodes: &[String],
    access: &Access,
) -> Catalog {
    let shown = |address: &String| {
        let reply = Client::reader(address, HTTP_TIMEOUT, access).get("/catalog").ok()?;
        Catalog::decode(&from_hex(serde_json::from_str::<Value>(&reply.body).ok()?["catalog"].as_str()?)?)
    };
    let is_trusted = |catalog: &Catalog| {
        catalog.cluster == config.cluster.id && catalog.is_signed_by(chain.latest().operator)
    };
    let newest = nodes.iter().filter_map(shown).filter(is_trusted).max_by_key(|catalog| catalog.version);
    newest.unwrap_or_else(|| config.catalog())
}

/// Verifies a proof of a group other than group 1. The catalog has the keys of its first epoch and of its current one.
fn verify_in(catalog: &Catalog, group: GroupId, config: &Resolved, proof: &[u8]) -> Verdict {
    match catalog.class_of(group) {
        None => Verdict::Unknown,
        Some(class) if !class.protocol.capabilities().is_byzantine() => Verdict::Fails(0),
        Some(class) => {
            let current = catalog.placement(class).current.membership(class);
            let mut settings = config.protocol_settings().of_class(class.protocol, class.level);
            if class.protocol.capabilities().needs_regions() {
                settings.regions = catalog.regions.split(class.members);
            }
            let verify =
                |members| registry::verify_evidence(&settings, &CertificateChain::new(group, members), proof);
            if current.epoch == 0 {
                return verify(current);
            }
            // Without the epoch certificates, the proof's slot does not show its epoch. A proof that fails
            // with both key sets may belong to an epoch in between, so its verdict is unknown.
            let mut verdicts = [current, class.membership()].into_iter().map(verify);
            verdicts
                .find(|verdict| matches!(verdict, Verdict::Valid(_) | Verdict::Unsigned(_)))
                .unwrap_or(Verdict::Unknown)
        }
    }
}

/// Loads the epoch certificate chain from the nodes or from `--charter`.
fn load_chain(
    args: &EvidenceArgs,
    config: &Resolved,
    nodes: &[String],
    access: &Access,
) -> Result<CertificateChain, Failure> {
    match &args.charter {
        None if !args.is_offline() => Ok(certificate_chain::shown(config, nodes, access)),
        path => certificate_chain::read(config, path.as_deref(), members::read_chain),
    }
}

/// Turns the verdicts into the command's result. `known` is the last epoch whose members are known.
fn overall_result(collected_proofs: &[CollectedProof], known: u64) -> Result<(), Failure> {
    let all = collected_proofs.len();
    let invalid_count =
        collected_proofs.iter().filter(|one| matches!(one.verdict, Some(Verdict::Fails(_)))).count();
    if 0 < invalid_count {
        let message = format!(
            "{invalid_count} of {all} proofs are invalid for the keys of their epoch (keys are known up to epoch {known})"
        );
        return Err(Failure::new(Exit::CheckFailed, message));
    }
    let unknown = collected_proofs.iter().filter(|one| one.verdict == Some(Verdict::Unknown));
    if let Some(group) = unknown.clone().map(|one| group_of(&one.proof)).find(|group| *group != GROUP_ONE) {
        let message = format!(
            "the proofs of group {} cannot be verified: it is neither in the configuration nor in a signed catalog of the queried nodes; \
             name running nodes with --endpoints, unless the class was dropped",
            group.0
        );
        return Err(Failure::new(Exit::Unknown, message));
    }
    let whose: Vec<String> = unknown.map(|one| format!("node {}", claim(one).0)).collect();
    if !whose.is_empty() {
        let message = format!(
            "{} of {all} proofs cannot be verified: the keys of {} are not known, because no epoch certificate beyond epoch {known} was found; ask more nodes with --endpoints, or pass the output of `ctl members charter` with --charter",
            whose.len(),
            whose.join(", ")
        );
        return Err(Failure::new(Exit::Unknown, message));
    }
    let unsigned =
        collected_proofs.iter().filter(|one| matches!(one.verdict, Some(Verdict::Unsigned(_)))).count();
    if 0 < unsigned {
        let message = format!(
            "{unsigned} of {all} reports hold a share that is invalid, but shares are not signed, so they do not prove who sent it; \
             a node is faulty if more than f nodes report it"
        );
        return Err(Failure::new(Exit::Unknown, message));
    }
    Ok(())
}

/// Reads a file, or all proofs of a directory.
fn read(path: &Path, all: &mut BTreeMap<Bytes, Vec<String>>) -> Result<(), Failure> {
    let io = |error: std::io::Error| Failure::new(Exit::Io, format!("{}: {error}", path.display()));
    let found = match path.is_dir() {
        true => proofs::survey_all(path).map_err(io)?.into_values().flatten().collect(),
        false => vec![(path.to_path_buf(), std::fs::read(path).map_err(io)?.into())],
    };
    for (path, proof) in found {
        all.entry(proof).or_default().push(path.display().to_string());
    }
    Ok(())
}

/// Collects the proofs of all nodes, of which one must answer. Returns the errors of the others.
fn ask(
    nodes: &[String],
    all: &mut BTreeMap<Bytes, Vec<String>>,
    access: &Access,
) -> Result<Vec<String>, Failure> {
    let mut failed = Vec::new();
    for address in nodes {
        match fetch_proofs(address, access) {
            // Name the holder by its address, not by the id that it claims, so that a node with forged proofs
            // cannot pose as another.
            Ok(proofs) => {
                proofs.into_iter().for_each(|one| all.entry(one).or_default().push(address.clone()))
            }
            Err(error) => failed.push(error),
        }
    }
    match failed.pop() {
        Some(error) if failed.len() + 1 == nodes.len() => Err(error.into()),
        last => Ok(failed.iter().chain(&last).map(ClientError::to_string).collect()),
    }
}

fn fetch_proofs(address: &str, access: &Access) -> Result<Vec<Bytes>, ClientError> {
    let reply = Client::reader(address, HTTP_TIMEOUT, access).get("/evidence")?;
    let answer: Value = serde_json::from_str(&reply.body).unwrap_or_default();
    let proof = |one: &Value| one["proof"].as_str().and_then(from_hex).map(Bytes::from);
    let proofs = answer["evidence"].as_array().and_then(|all| all.iter().map(proof).collect());
    let why = "its reply has no list of hexadecimal proofs".to_string();
    proofs.ok_or_else(|| ClientError::Foreign { address: address.to_string(), why })
}

fn verdict(collected: &CollectedProof) -> String {
    match collected.verdict {
        Some(Verdict::Valid(0)) => "valid".into(),
        Some(Verdict::Valid(epoch)) => format!("valid in epoch {epoch}"),
        Some(Verdict::Fails(epoch)) => format!("invalid for the keys of epoch {epoch}"),
        Some(Verdict::Unsigned(_)) => "share is invalid; sender not provable".into(),
        Some(Verdict::Unknown) => "key unknown".into(),
        None => "not verified: pass --config FILE".into(),
    }
}

/// Returns the accused node, the kind of violation and its description.
fn claim(collected: &CollectedProof) -> (String, &'static str, String) {
    match registry::read_evidence(&collected.proof) {
        Some(claim) => (claim.accused.to_string(), claim.kind, claim.description),
        None => ("?".into(), "?", "cannot be decoded".into()),
    }
}

fn table(collected_proofs: &[CollectedProof]) -> String {
    if collected_proofs.is_empty() {
        return "no evidence of Byzantine behaviour".to_string();
    }
    let header = ["ACCUSED", "KIND", "VERDICT", "DETAILS", "HELD BY"].map(String::from).to_vec();
    let row = |collected: &CollectedProof| {
        let (accused, kind, what) = claim(collected);
        let what = match group_of(&collected.proof) {
            GROUP_ONE => what,
            group => format!("in group {}, {what}", group.0),
        };
        vec![accused, kind.into(), verdict(collected), what, collected.seen_by.join(", ")]
    };
    columns(&std::iter::once(header).chain(collected_proofs.iter().map(row)).collect::<Vec<_>>())
}

fn as_json(collected: &CollectedProof) -> Value {
    let (accused, kind, what) = claim(collected);
    let (holds, epoch) = match collected.verdict {
        Some(Verdict::Valid(epoch)) => (Some(true), Some(epoch)),
        Some(Verdict::Fails(epoch)) => (Some(false), Some(epoch)),
        Some(Verdict::Unsigned(epoch)) => (None, Some(epoch)),
        Some(Verdict::Unknown) | None => (None, None),
    };
    json!({
        "accused": accused.parse::<u8>().ok(),
        "group": group_of(&collected.proof).0,
        "kind": kind,
        "what": what,
        "kept_by": collected.seen_by,
        "convicts": holds,
        "epoch": epoch,
        "proof": to_hex(&collected.proof),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Digest, GROUP_ONE, NodeId, Slot};
    use quorate_core::crypto::Signature;
    use quorate_core::wire::pbft::{Accusation, Proof, Vote};

    fn proof() -> Bytes {
        let signed_vote =
            |value| (Vote { slot: Slot(8), digest: Digest([value; 32]) }, Signature([value; 64]));
        let proof = Proof::Checkpoints(signed_vote(1), signed_vote(2));
        Accusation { group: GROUP_ONE, accused: NodeId(3), proof, cosignatures: Vec::new() }.encode()
    }

    #[test]
    fn stored_proofs_are_shown_unchanged() {
        let collected = CollectedProof {
            proof: proof(),
            seen_by: vec!["node 1".into()],
            verdict: Some(Verdict::Fails(0)),
        };
        let json = as_json(&collected);
        assert_eq!((&json["accused"], &json["kind"]), (&json!(3), &json!("two-checkpoints")));
        assert_eq!(json["proof"].as_str().and_then(from_hex).map(Bytes::from), Some(proof()));
        let text = table(&[collected]);
        assert!(text.contains("invalid") && text.contains("it signed two states at slot 8"), "{text}");
        assert_eq!(table(&[]), "no evidence of Byzantine behaviour");
    }

    #[test]
    fn invalid_and_unverifiable_proofs_have_their_own_exit_codes() {
        let collected =
            |verdict| CollectedProof { proof: proof(), seen_by: Vec::new(), verdict: Some(verdict) };
        let (holds, fails) = (collected(Verdict::Valid(2)), collected(Verdict::Fails(2)));
        assert!(overall_result(&[collected(Verdict::Valid(0))], 2).is_ok());
        assert_eq!(as_json(&holds)["epoch"], json!(2));
        let unknown = collected(Verdict::Unknown);
        let why = overall_result(&[holds, unknown], 2).unwrap_err();
        assert_eq!(why.exit, Exit::Unknown);
        assert!(
            why.message.contains("the keys of node 3 are not known")
                && why.message.contains("beyond epoch 2")
        );
        let why = overall_result(&[collected(Verdict::Unknown), fails], 2).unwrap_err();
        assert_eq!(why.exit, Exit::CheckFailed);
        let unsigned = collected(Verdict::Unsigned(2));
        assert_eq!(as_json(&unsigned)["convicts"], Value::Null);
        assert_eq!(overall_result(&[unsigned], 2).unwrap_err().exit, Exit::Unknown);
    }

    /// In a group of four, one member has had a new key since slot 64.
    #[test]
    fn a_proof_is_verified_with_the_keys_of_its_epoch() {
        use super::super::init::{self, InitArgs};
        use quorate_core::base::View;
        use quorate_core::crypto::{SecretKey, SigningKey};
        use quorate_core::wire::bft::EpochCertificate;
        use quorate_core::wire::pbft::{SignedProposals, signed_checkpoint, signed_proposals};
        use quorate_runtime::config::Layers;
        let scratch = quorate_runtime::io::scratch::Scratch::new("judged");
        let args = InitArgs { protocol: "pbft".into(), ..InitArgs::of(scratch.path(), 4) };
        let made = init::create(&args).unwrap();
        let read =
            |node: &crate::files::NodeLayout| Layers::from_file(&node.config).unwrap().resolve().unwrap();
        let key = |node| -> SigningKey {
            let text = std::fs::read_to_string(&read(node).node.key_file).unwrap();
            SecretKey::parse(text.trim()).unwrap().signing()
        };
        let (config, keys) = (read(&made.nodes[0]), made.nodes.iter().map(key).collect::<Vec<_>>());
        let (early, late) = (&keys[3], SigningKey::from_entropy([9; 32]));
        let first = quorate_replica::identity::members::initial_chain(&config);
        let mut membership = first.latest().clone();
        (membership.epoch, membership.members[3].signing_key) = (1, late.public());
        let vote = Vote { slot: Slot(64), digest: Digest([1; 32]) };
        let mut certificate = EpochCertificate::unsigned(vote, membership);
        let signed = certificate.signed(GROUP_ONE);
        let sign = |(id, key): (u8, &SigningKey)| (NodeId(id), key.sign(&signed));
        certificate.signatures = (1..).zip(&keys).take(3).map(sign).collect();
        let mut both = first.clone();
        assert!(both.follow(&certificate));
        let accuse =
            |proof| Accusation { group: GROUP_ONE, accused: NodeId(4), proof, cosignatures: Vec::new() };
        let vote = |slot, value| Vote { slot: Slot(slot), digest: Digest([value; 32]) };
        let checkpoints = |slot, key: &SigningKey| {
            let signed_vote = |value| {
                let vote = vote(slot, value);
                (vote, key.sign(&signed_checkpoint(GROUP_ONE, &vote)))
            };
            accuse(Proof::Checkpoints(signed_vote(1), signed_vote(2)))
        };
        let proposals = |epoch, key: &SigningKey| {
            let sign_proposals = |value| {
                let (view, votes) = (View::first_of(epoch), vec![vote(70, value)]);
                let signature = key.sign(&signed_proposals(GROUP_ONE, view, &votes));
                SignedProposals { view, votes, signature, cosignature: Default::default() }
            };
            accuse(Proof::Proposals(sign_proposals(1), sign_proposals(2)))
        };
        for (accusation, known, expected) in [
            (checkpoints(64, early), &both, Verdict::Valid(0)),
            (checkpoints(72, early), &both, Verdict::Fails(1)),
            (checkpoints(72, &late), &both, Verdict::Valid(1)),
            (proposals(0, early), &first, Verdict::Valid(0)),
            (proposals(0, &late), &both, Verdict::Fails(0)),
            (proposals(1, &late), &both, Verdict::Valid(1)),
            (proposals(1, early), &both, Verdict::Fails(1)),
            (proposals(1, &late), &first, Verdict::Unknown),
            (Accusation { accused: NodeId(5), ..checkpoints(72, &late) }, &both, Verdict::Unknown),
            (Accusation { accused: NodeId(5), ..proposals(0, early) }, &both, Verdict::Fails(0)),
        ] {
            let verdict = registry::verify_evidence(&config.protocol_settings(), known, &accusation.encode());
            assert_eq!(verdict, expected, "{accusation:?}");
        }
    }

    #[test]
    fn a_proof_of_another_group_is_verified_with_that_groups_members() {
        use super::super::init;
        use crate::init::topology;
        use quorate_core::wire::pbft::signed_checkpoint;
        let scratch = quorate_runtime::io::scratch::Scratch::new("judged-groups");
        let groups =
            ["rules:pbft:r", "limits:pbft:l", "chat:raft:c"].map(|flag| topology::definition(flag).unwrap());
        let topology = topology::Topology { groups: groups.to_vec(), ..Default::default() };
        let config = init::create_with(&init::InitArgs::of(scratch.path(), 4), &topology)
            .unwrap()
            .first_config()
            .unwrap();
        let key = quorate_replica::identity::keys::read(&config.node.key_file).unwrap().signing();
        let verdict = |claimed, signed_for| {
            let signed = |value| {
                let vote = Vote { slot: Slot(64), digest: Digest([value; 32]) };
                (vote, key.sign(&signed_checkpoint(GroupId(signed_for), &vote)))
            };
            let proof = Proof::Checkpoints(signed(1), signed(2));
            let proof =
                Accusation { group: GroupId(claimed), accused: NodeId(1), proof, cosignatures: Vec::new() }
                    .encode();
            verify_in(&config.catalog(), group_of(&proof), &config, &proof)
        };
        assert_eq!([verdict(2, 2), verdict(3, 3)], [Verdict::Valid(0); 2]);
        assert_eq!(
            [verdict(3, 2), verdict(4, 4), verdict(5, 5)],
            [Verdict::Fails(0), Verdict::Fails(0), Verdict::Unknown]
        );
    }

    #[test]
    fn proofs_of_a_directory_are_read_and_other_files_are_not() {
        let scratch = quorate_runtime::io::scratch::Scratch::new("evidence");
        let path = proofs::path_of(scratch.path(), NodeId(3), "two-checkpoints");
        std::fs::write(&path, proof()).unwrap();
        std::fs::write(scratch.path().join("notes"), "x").unwrap();
        let mut all = BTreeMap::new();
        read(scratch.path(), &mut all).unwrap();
        assert_eq!(all, BTreeMap::from([(proof(), vec![path.display().to_string()])]));
        assert_eq!(read(Path::new("/nowhere"), &mut all).unwrap_err().exit, Exit::Io);
    }
}
