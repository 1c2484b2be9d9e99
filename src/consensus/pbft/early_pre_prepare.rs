//! Early pre-prepares: the primary sends a pre-prepare before its own record is durable, so that it writes
//! the value in parallel with the backups. This removes one write from the latency of every request, as in
//! Raft's leader (Ongaro's thesis, 10.2.1).
//!
//! A primary that loses power may forget what it has sent early. Two rules keep it from contradicting itself:
//!
//! - An early pre-prepare assigns a slot, but is not a vote. The primary prepares like a backup, once its
//!   record is durable. If it collects the votes (`collect`), forwarding the others' prepares counts as its
//!   own. So every replica that was counted for a value still reports it in each later view-change.
//! - A restarted primary assigns nothing more in its view, and steps down. The first assignment of a view is
//!   never early, so its log shows that it has begun to assign.
//!
//! Further rules:
//!
//! - The second assignment of a view waits for the first. A primary that restarts from a snapshot cannot tell
//!   whether it has assigned, so it steps down.
//! - A new-view waits until the primary has written the values that it carries over. It counts as the
//!   primary's prepare for them, and a primary that steps down would never send that prepare later.
//! - A restarted backup does not count the primary's prepare until it receives it again. Its log does not
//!   record whether the pre-prepare was early.
//! - The primary assigns nothing while 256 of its votes are unwritten. Backups can decide without it, so its
//!   unwritten records could pile up.
//!
//! With `log.durability = "none"`, nothing waits for the disk, no pre-prepare is early, and a restarted
//! primary continues in its view. So switch a node to that mode only after a graceful shutdown.

use super::{Pbft, Proposal};
use quorate_core::base::Slot;
use quorate_core::base::canary::{self, Canary};

/// The primary stops assigning while this many of its votes are not yet durable. The group can decide without
/// it, so they could pile up.
const UNWRITTEN_MAX: usize = 256;

/// What the primary's log shows of its assignments in the present view.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(super) enum Early {
    /// There are no assignments yet, or early pre-prepares are off.
    #[default]
    Unused,
    /// The first assignment is being written. Later ones wait, because their early pre-prepares would
    /// overtake it.
    Writing,
    /// The first assignment is durable, and all later ones are early.
    Allowed,
    /// Before its restart, the primary may have sent assignments that are not in its log.
    Forgotten,
}

impl Pbft {
    /// Whether this replica is a primary that uses early pre-prepares.
    fn may_be_early(&self) -> bool {
        self.options.early_pre_prepares && 1 < self.members.len() && self.is_primary()
    }

    /// Whether the next assignment must wait for the local disk.
    pub(super) fn is_ahead_of_log(&self) -> bool {
        match self.early {
            Early::Unused => false,
            Early::Allowed => UNWRITTEN_MAX <= self.undurable_votes.len(),
            Early::Writing | Early::Forgotten => true,
        }
    }

    /// Notes a new assignment, and returns whether its pre-prepare may be sent before its record is durable.
    pub(super) fn assign_early(&mut self) -> bool {
        if self.early == Early::Unused && self.may_be_early() {
            self.early = Early::Writing;
        }
        self.early == Early::Allowed
    }

    /// Notes that this replica's acceptance of `slot` in the current view has become durable.
    pub(super) fn has_written(&mut self, slot: Slot) {
        if self.early == Early::Writing && self.carried_over < slot {
            self.early = Early::Allowed;
        }
    }

    /// After a restart, stops a primary from assigning if it may have sent early pre-prepares. It cannot tell
    /// who assigned the slots below a snapshot, so those count too.
    pub(super) fn stop_assigning_after_restart(&mut self) {
        if self.may_be_early() && self.newest() != Slot::ZERO && !canary::on(Canary::EarlyGoesOn) {
            self.early = Early::Forgotten;
        }
    }
}

/// Whether a proposal counts as the primary's prepare, as every pre-prepare of the paper does.
pub(super) fn is_prepare(proposal: &Proposal) -> bool {
    !proposal.early || canary::on(Canary::EarlyIsPrepare)
}
