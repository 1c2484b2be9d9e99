//! [`Certificate`]: the signatures with which the members of a Byzantine-tolerant group attest what one of them ships.
//!
//! The node that ships makes *claims*, and asks the other members (`collect`). Each compares them with its own replica, and
//! signs those that hold (`signer`). More than f signatures include that of a correct node. A restore learns the members and
//! their keys from the catalog in the certificate, which the operator has signed (`verifier`).

pub(super) mod collect;
pub(super) mod signer;
#[cfg(test)]
mod tests;
pub(crate) mod verifier;

use super::objects::{Checkpoint, Row};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_catalog::{Catalog, Configuration};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::hex::to_hex;
use quorate_core::base::{Digest, GROUP_ONE, GroupId, NodeId, NodeSet, SortedMap, SortedSet};
use quorate_core::crypto::hybrid::identity_slot;
use quorate_core::crypto::{ClusterId, HybridSignature, Keyring, SigningKey};
use quorate_core::wire::members::Membership;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// So many claims fit into one message between nodes, and into the bits of [`Attestation::claims`].
const CLAIMS_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Claim {
    /// The fields of a [`Row`]. The digest is empty if the row has no entries.
    Entries { group: u32, first: u64, last: u64, through_ms: u64, is_dropped: bool, digest: String },
    /// The fields of a [`Checkpoint`], and the digest of its state.
    State { group: u32, taken_ms: u64, slot: u64, timestamp_ms: u64, digest: String },
    /// A node's description, which only that node signs.
    Description { digest: String },
}

/// One node's signature of some claims of a sheet.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Attestation {
    node: u8,
    /// One bit for each claim.
    claims: u64,
    signature: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Sheet {
    claims: Vec<Claim>,
    vouchers: Vec<Attestation>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Certificate {
    /// Each with the epoch of group 1. A group that was dropped needs the last catalog that had it.
    catalogs: Vec<(u64, String)>,
    sheets: Vec<Sheet>,
}

/// The members whose signatures count for a group.
pub(crate) struct Signers {
    catalog: Arc<Catalog>,
    epoch: u64,
    /// During a move there are two, and either will do.
    configurations: Vec<Configuration>,
    /// Whether the group tolerates faulty regions, and not faulty nodes.
    counts_regions: bool,
}

impl Claim {
    pub fn of_row(row: &Row, digest: Digest) -> Claim {
        let Row { group, first, last, through_ms, is_dropped, .. } = *row;
        let digest = if first <= last { to_hex(&digest.0) } else { String::new() };
        Claim::Entries { group, first, last, through_ms, is_dropped, digest }
    }

    pub fn of_checkpoint(checkpoint: &Checkpoint, digest: Digest) -> Claim {
        let Checkpoint { group, taken_ms, slot, timestamp_ms, .. } = *checkpoint;
        Claim::State { group, taken_ms, slot, timestamp_ms, digest: to_hex(&digest.0) }
    }

    pub fn of_description(text: &[u8]) -> Claim {
        Claim::Description { digest: to_hex(&Digest::of(text).0) }
    }

    fn digest(&self) -> Digest {
        let (Claim::Entries { digest, .. } | Claim::State { digest, .. } | Claim::Description { digest }) =
            self;
        Digest(blake3::Hash::from_hex(digest).map_or_default(Into::into))
    }
}

/// The positions of the bits that are set.
fn indexes(bits: u64) -> impl Iterator<Item = usize> {
    (0..CLAIMS_MAX).filter(move |at| bits >> at & 1 == 1)
}

fn message(cluster: ClusterId, claims: &[Claim], selected: u64) -> [u8; 32] {
    let selected = Vec::from_iter(indexes(selected).map(|at| claims.get(at)));
    blake3::derive_key("quorate v1 backup", &serde_json::to_vec(&(cluster.0, selected)).expect("plain data"))
}

fn sign(key: &SigningKey, message: &[u8]) -> String {
    BASE64_STANDARD.encode(key.sign_hybrid(message).to_bytes())
}

fn parse_signature(text: &str) -> Option<HybridSignature> {
    HybridSignature::from_bytes(&BASE64_STANDARD.decode(text).ok()?)
}

impl Signers {
    /// `None` unless the group is Byzantine-tolerant. `nodes` are the members of group 1.
    pub fn of(catalog: &Arc<Catalog>, nodes: &Membership, group: GroupId) -> Option<Signers> {
        let class = catalog.class_of(group).filter(|class| class.protocol.capabilities().is_byzantine())?;
        let placement = catalog.placement(class);
        let configurations = match group == GROUP_ONE {
            true => vec![catalog.members_of(class, nodes)],
            false => [&placement.current].into_iter().chain(&placement.target).cloned().collect(),
        };
        let counts_regions = class.protocol.capabilities().needs_regions();
        Some(Signers { catalog: catalog.clone(), epoch: nodes.epoch, configurations, counts_regions })
    }

    /// Those of the first Byzantine-tolerant group, whose members describe the cluster.
    pub fn first(catalog: &Arc<Catalog>, nodes: &Membership) -> Option<Signers> {
        catalog.active().find_map(|class| Signers::of(catalog, nodes, class.first_group))
    }

    fn nodes(&self) -> NodeSet {
        self.configurations.iter().flat_map(|it| it.voters().iter()).collect()
    }

    /// How many voters or regions these nodes stand for, how many there are, and how many may be faulty.
    fn count(&self, configuration: &Configuration, nodes: NodeSet) -> [usize; 3] {
        let voters = configuration.voters();
        if !self.counts_regions {
            return [nodes.and(voters).len(), voters.len(), configuration.faulty.into()];
        }
        let regions =
            |of: NodeSet| SortedSet::from_iter(of.iter().map(|it| self.catalog.regions.of(it))).len();
        [regions(nodes.and(voters)), regions(voters), regions(voters).saturating_sub(1) / 3]
    }

    fn includes_correct(&self, configuration: &Configuration, nodes: NodeSet) -> bool {
        let [count, _, faulty] = self.count(configuration, nodes);
        faulty < count || canary::on(Canary::BackupTrustsShipper) && 0 < count
    }

    /// Whether all others may be faulty, so that waiting for them is pointless.
    pub fn is_quorum(&self, nodes: NodeSet) -> bool {
        let counts = self.configurations.iter().map(|it| self.count(it, nodes));
        counts.into_iter().any(|[count, all, faulty]| all <= count + faulty)
    }
}

/// Counts the valid signatures of a sheet, and verifies each only once for each key.
struct Tally {
    cluster: ClusterId,
    sheet: Sheet,
    verified: SortedMap<(usize, Vec<[u8; 32]>), bool>,
}

impl Tally {
    fn new(cluster: ClusterId, sheet: Sheet) -> Tally {
        Tally { cluster, sheet, verified: SortedMap::new() }
    }

    /// The nodes that have signed a claim with their keys in `configuration`.
    fn signed_by(&mut self, claim: usize, configuration: &Configuration) -> NodeSet {
        let Tally { cluster, sheet: Sheet { claims, vouchers }, verified } = self;
        let mut nodes = NodeSet::default();
        for (at, voucher) in
            vouchers.iter().enumerate().filter(|(_, it)| indexes(it.claims).any(|at| at == claim))
        {
            let Some(node) = configuration.voters().iter().find(|node| node.0 == voucher.node) else {
                continue;
            };
            let keys = || {
                configuration.keys.iter().copied().filter(|(id, _)| [node, identity_slot(node)].contains(id))
            };
            let is_valid = || {
                let (ring, message) = (Keyring::checking(keys()), message(*cluster, claims, voucher.claims));
                parse_signature(&voucher.signature).is_some_and(|it| ring.verify_hybrid(node, &message, &it))
            };
            if *verified.entry((at, keys().map(|(_, key)| key.0).collect())).or_insert_with(is_valid) {
                nodes.insert(node);
            }
        }
        nodes
    }

    fn is_certified(&mut self, claim: usize, signers: &Signers) -> bool {
        signers.configurations.iter().any(|it| signers.includes_correct(it, self.signed_by(claim, it)))
    }

    fn add(&mut self, node: NodeId, claims: u64, signatures: Vec<String>) {
        // During a rotation, a node signs with both its keys.
        let signatures =
            signatures.into_iter().take(2).filter(|it| claims != 0 && parse_signature(it).is_some());
        self.sheet.vouchers.extend(signatures.map(|signature| Attestation {
            node: node.0,
            claims,
            signature,
        }));
    }
}
