//! The request, options and result types of [`Control::submit`](super::Control::submit), which changes a
//! cluster.

use super::{Edit, Failure, Plan, Trust};
use crate::backup::class::ClassBackup;
use quorate_catalog::Catalog;
use quorate_catalog::operation::{Joiner, NewKeys};
use quorate_catalog::organisations::Organisations;
use quorate_consensus::ProtocolKind;
use quorate_consensus::bft::EpochCertificate;
use quorate_core::base::NodeId;
use quorate_core::crypto::SigningKey;
use quorate_core::machine::quota::Eviction;
use quorate_core::wire::members::{MemberId, MemberRole, Membership};
use std::sync::Arc;

/// A change of the cluster.
#[derive(Clone, Debug)]
pub enum Request {
    /// A node joins in this role.
    Add(Joiner, MemberRole),
    /// A learner becomes a voter.
    Promote(MemberId),
    /// A node leaves.
    Remove(MemberId),
    /// A node leaves, and a new one takes its roles.
    Replace(MemberId, Joiner),
    /// The class with this name gets other members.
    Class(String, ClassChange<MemberId>),
    /// A running node gets new keys.
    RotateKeys(MemberId),
    /// This key replaces the operator's key in all groups. The signer must have the old key, even when the
    /// request is repeated.
    RotateOperator(Box<SigningKey>),
    /// These organisations govern the cluster from now on. Their nodes and native clients do not change.
    Organisations(Organisations),
    /// The class with this name gets a memory quota in bytes; 0 for none. `None` keeps its eviction policy.
    Quota(String, u64, Option<Eviction>),
    /// A class gets another number of partitions or replicas. `None` keeps the current number.
    Resize {
        /// The name of the class.
        name: String,
        /// The number of partitions, each of which is one group.
        partitions: Option<u32>,
        /// The number of replicas of each partition; 0 for all nodes.
        replicas: Option<u8>,
        /// With zero trust, the nodes that may copy the keys of a Byzantine-tolerant class.
        trusted: Vec<MemberId>,
    },
    /// The keys of a class are replaced with those of a backup.
    Restore(Arc<ClassBackup>),
    /// The zero-trust policy changes.
    Trust(Trust),
    /// Replicas and leaders spread evenly over the nodes.
    Rebalance,
    /// A change that concerns only group 1.
    Edit(Edit),
    /// The class with this name gets another protocol.
    Switch(String, ProtocolKind),
    /// A node hands over its leadership in all groups.
    Drain {
        /// `None` for the node at the only endpoint.
        node: Option<MemberId>,
        /// Ends the drain instead, so that the node may lead again.
        undo: bool,
    },
    /// Finishes all unfinished changes.
    Resume,
    /// Rolls back the newest unfinished change.
    Cancel,
}

impl Request {
    /// Returns the node that this request adds.
    pub(super) fn joiner(&self) -> Option<&Joiner> {
        match self {
            Request::Add(new, _) | Request::Replace(_, new) => Some(new),
            _ => None,
        }
    }
}

/// A change of one class. The nodes are members of group 1.
#[derive(Clone, Copy, Debug)]
pub enum ClassChange<Node = NodeId> {
    /// The node joins in this role.
    Add(Node, MemberRole),
    /// The learner becomes a voter.
    Promote(Node),
    /// The node leaves.
    Remove(Node),
    /// The second node takes the role of the first.
    Replace(Node, Node),
}

/// How a request is carried out.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Only plan.
    pub dry_run: bool,
    /// Change a Byzantine-tolerant group 1 even if the nodes that are up would be no quorum afterwards.
    pub force: bool,
    /// The number of Byzantine members that the named class, or else the default class, is to tolerate.
    pub faulty: Option<u8>,
    /// Remove a node even if it alone holds acknowledged writes.
    pub accept_data_loss: bool,
    /// The request comes from healing.
    pub by_healing: bool,
    /// The request comes from a proposal, so other nodes may have carried it out already.
    pub by_proposal: bool,
    /// For a rotation, the keys that the node has made already.
    pub next_keys: Option<NewKeys>,
    /// The advice to print if the new node is not running.
    pub how_to_start: Option<String>,
}

/// The result of a completed change, or of a planned one with `dry_run`.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    pub plan: Plan,
    /// The members of group 1. A switch and a drain do not report them.
    pub membership: Membership,
    /// The epoch certificates that lead to this membership, if group 1 is Byzantine-tolerant.
    pub certificates: Vec<EpochCertificate>,
    /// The newest catalog, if the change has read one.
    pub catalog: Option<Catalog>,
    /// The result in a sentence.
    pub summary: String,
    /// After a switch, each admin address at which the class does not serve, and why.
    pub unreached: Vec<(String, String)>,
}

/// A request that was refused or interrupted.
#[derive(Debug, thiserror::Error)]
#[error("{failure}")]
pub struct Stopped {
    /// The cause.
    pub failure: Failure,
    /// False if this call has certainly changed nothing.
    pub has_begun: bool,
}

impl Stopped {
    pub(super) fn midway(failure: Failure) -> Stopped {
        Stopped { failure, has_begun: true }
    }
}

impl From<Failure> for Stopped {
    fn from(failure: Failure) -> Stopped {
        Stopped { failure, has_begun: false }
    }
}
