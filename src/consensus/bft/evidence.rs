//! Evidence of Byzantine behaviour, independent of the format of any protocol's proofs.

use super::CertificateChain;
use crate::{FaultKind, Outbox};
use quorate_core::base::{Body, GROUP_ONE, GroupId, NodeId};
use quorate_core::limits::{is_client, is_native};
use quorate_core::wire::members::Membership;

/// The kind of any proof against a region of several nodes. Such a proof names the region's lowest node,
/// which may itself be correct.
pub const FAULTY_REGION: &str = "faulty-region";

/// A proof that a replica is faulty, for the node to store and to show to operators.
#[derive(Clone, Debug, PartialEq)]
pub struct FaultProof {
    /// The group in which the replica misbehaved.
    pub group: GroupId,
    /// The faulty replica.
    pub accused: NodeId,
    /// The kind of proof, as one word.
    pub kind: &'static str,
    pub proof: Body,
}

/// What a proof claims, before anyone has verified it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Claim {
    /// The group in which the violation occurred.
    pub group: GroupId,
    /// The accused replica.
    pub accused: NodeId,
    /// The kind of proof, as one word.
    pub kind: &'static str,
    /// A description of what the replica did, for operators.
    pub description: String,
}

/// The result of verifying a proof.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The proof is valid for the keys of this epoch.
    Valid(u64),
    /// The proof is invalid for the keys of this epoch.
    Fails(u64),
    /// The report holds a message that is invalid for the keys of this epoch, but no signature shows who sent it.
    Unsigned(u64),
    /// The proof may belong to an epoch whose keys are not known.
    Unknown,
}

impl Verdict {
    /// Verifies a proof against `accused` by calling `is_valid` with the membership of `epoch`.
    pub(crate) fn in_epoch(
        chain: &CertificateChain,
        epoch: u64,
        accused: NodeId,
        is_valid: impl FnOnce(&Membership) -> bool,
    ) -> Verdict {
        let latest = chain.latest();
        match chain.members_of(epoch).map(is_valid) {
            None => Verdict::Unknown,
            Some(true) => Verdict::Valid(epoch),
            // The accused may have joined in a later epoch.
            Some(false) if epoch == latest.epoch && !latest.nodes().contains(accused) => Verdict::Unknown,
            Some(false) => Verdict::Fails(epoch),
        }
    }
}

/// Reports a request whose signature does not verify, if a native client has sent it. Nodes are not reported:
/// a request names no epoch, so a correct node may know another key than this replica does.
pub(crate) fn report_bad_request(group: GroupId, from: NodeId, out: &mut Outbox) {
    if is_native(from) || group == GROUP_ONE && is_client(from) {
        out.fault(from, FaultKind::BadSignature);
    }
}
