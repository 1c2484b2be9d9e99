//! The [`Directory`]'s queries about the cluster's nodes, which are the members of group 1.

use super::Directory;
use crate::identity::members::{self, approval};
use quorate_core::base::{Latest, SharedCounter};
use quorate_core::wire::members::{Member, Membership};
use quorate_runtime::net::rx::Addresses;
use std::sync::OnceLock;

/// What a node learns about other nodes outside its log, because it may have no connection over which to
/// receive the log.
pub struct Unlogged {
    /// The new peer addresses of nodes that have moved.
    pub addresses: Latest<Addresses>,
    /// A membership that shows that this node was removed.
    pub removal: OnceLock<Membership>,
    /// 1 once a member has permanently refused this removed node's writes.
    pub is_refused: SharedCounter,
}

impl Default for Unlogged {
    fn default() -> Unlogged {
        Unlogged {
            addresses: Latest::new(Addresses::new()),
            removal: OnceLock::new(),
            is_refused: SharedCounter::default(),
        }
    }
}

impl Directory {
    /// Whether the nodes change by joint consensus.
    pub fn has_learners(&self) -> bool {
        members::has_learners(self.config())
    }
    /// The nodes of epoch 0.
    pub fn initial_nodes(&self) -> Membership {
        members::genesis(self.config())
    }
    /// This node, if it has not been added to `membership` yet.
    pub(crate) fn waiting_to_join(&self, membership: &Membership) -> Option<Member> {
        members::waiting_to_join(self.config(), membership)
    }
    /// The epoch with which this node would start after a crash. Reads a file.
    pub fn stored_epoch(&self) -> u64 {
        members::stored::read(&self.config().node.dir).map_or(0, |membership| membership.epoch)
    }
    /// Whether this node follows only memberships that the operator has signed.
    pub fn needs_signed_nodes(&self) -> bool {
        let catalog = &self.latest().catalog;
        catalog.needs_signature(catalog)
    }
    /// Whether this node may follow a membership.
    pub fn trusts(&self, membership: &Membership) -> bool {
        let cluster = &self.config().cluster;
        !self.needs_signed_nodes()
            || self.operator().is_some_and(|key| approval::is_signed(membership, cluster.id, key))
    }
}
