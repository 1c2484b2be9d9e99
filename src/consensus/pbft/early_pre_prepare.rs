//! Early pre-prepares: the primary writes a value while its backups do, and not before them. That takes one write off the way of every
//! request, as Raft's leader does it (Ongaro's thesis, 10.2.1).
//!
//! A primary that loses power may forget what it has sent early. Two rules keep that from being a lie:
//!
//! - An early pre-prepare assigns, and is no vote. The primary prepares like a backup, once its record is durable; a collector says so by
//!   passing on the others' prepares (`collect`). So whoever is counted for a value still tells of it in every later view-change.
//! - A primary that comes back assigns nothing more in its view, but resigns. The first assignment of a view is never early, so its log
//!   shows that it has begun to assign.
//!
//! Further rules:
//!
//! - The second assignment of a view waits for the first. A primary that restarts from a snapshot cannot tell whether it has assigned, so
//!   it steps down.
//! - A new-view waits until the primary has written the values that it carries over. It counts as the primary's prepare for them, and a
//!   primary that steps down would never send that prepare later.
//! - A restarted backup does not count the primary's prepare until it receives it again. Its log does not record whether the pre-prepare
//!   was early.
//! - The primary assigns nothing while 256 of its votes are unwritten. Backups can decide without it, so its unwritten records could pile
//!   up.
//!
//! With `log.durability = "none"`, nothing waits for the disk, no pre-prepare is early, and a restarted primary continues in its view. So
//! switch a node to that mode only after a graceful shutdown.

use super::{Pbft, Proposal};
use quorate_core::base::Slot;
use quorate_core::base::canary::{self, Canary};

/// So many own words may wait for the primary's disk before it assigns no more. A group can decide without it, and they would pile up.
const UNWRITTEN_MAX: usize = 256;

/// What the primary's log shows of its assignments in the present view.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
pub(super) enum Early {
    /// There is none, or none will be early.
    #[default]
    Unused,
    /// The first is being written. Others wait for it, or they would overtake it.
    Writing,
    /// The first is durable: all others are early.
    Allowed,
    /// An earlier life may have sent more than it has written.
    Forgotten,
}

impl Pbft {
    fn may_be_early(&self) -> bool {
        self.options.early_pre_prepares && 1 < self.members.len() && self.is_primary()
    }

    /// Whether the next assignment has to wait for the own disk.
    pub(super) fn is_ahead_of_log(&self) -> bool {
        match self.early {
            Early::Unused => false,
            Early::Allowed => UNWRITTEN_MAX <= self.unspoken.len(),
            Early::Writing | Early::Forgotten => true,
        }
    }

    /// A slot is being assigned. Whether its pre-prepare leaves before its record is durable.
    pub(super) fn assign_early(&mut self) -> bool {
        if self.early == Early::Unused && self.may_be_early() {
            self.early = Early::Writing;
        }
        self.early == Early::Allowed
    }

    /// That this replica has accepted the slot in the present view is durable.
    pub(super) fn has_written(&mut self, slot: Slot) {
        if self.early == Early::Writing && self.begun < slot {
            self.early = Early::Allowed;
        }
    }

    /// This replica has come back with what its log holds. Below a snapshot it cannot tell who assigned what.
    pub(super) fn doubt_own_log(&mut self) {
        if self.may_be_early() && self.newest() != Slot::ZERO && !canary::on(Canary::EarlyGoesOn) {
            self.early = Early::Forgotten;
        }
    }
}

/// Whether a proposal counts as the primary's prepare, as every pre-prepare of the paper does.
pub(super) fn is_prepare(proposal: &Proposal) -> bool {
    !proposal.early || canary::on(Canary::EarlyIsPrepare)
}
