//! Early pre-prepares: the primary writes a value while its backups do, and not before them. That takes one write off the way of every
//! request, as Raft's leader does it (Ongaro's thesis, 10.2.1).
//!
//! A primary that loses power may forget what it has sent early. Two rules keep that from being a lie:
//!
//! - An early pre-prepare assigns, and is no vote. The primary prepares like a backup, once its record is durable; a collector says so by
//!   passing on the others' prepares (`collect`). So whoever is counted for a value still tells of it in every later view-change.
//! - A primary that comes back assigns nothing more in its view, but resigns. The first assignment of a view is never early, so its log
//!   shows that it has begun to assign.

use super::{Pbft, Proposal};
use crate::base::Slot;
use crate::base::canary::{self, Canary};

/// So many slots a primary is ahead of its disk at most. A group can decide without it, and what it has yet to write would gather.
const AHEAD_MAX: u64 = 64;

/// How far the primary's log knows of the present view.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Early {
    /// The newest assignment of this life that is durable.
    written: Option<Slot>,
    /// An earlier life may have assigned more than it has written.
    pub has_forgotten: bool,
}

impl Pbft {
    fn may_be_early(&self) -> bool {
        self.options.early_pre_prepares && 1 < self.members.len() && self.is_primary()
    }

    /// Whether this slot's pre-prepare leaves before its record is durable.
    pub(super) fn is_early(&self, slot: Slot) -> bool {
        self.early.written.is_some_and(|written| slot.0 <= written.0 + AHEAD_MAX)
    }

    /// That this replica has accepted the slot in the present view is durable.
    pub(super) fn has_written(&mut self, slot: Slot) {
        if self.may_be_early() && self.begun < slot {
            self.early.written = Some(slot);
        }
    }

    /// This replica has come back with what its log holds.
    pub(super) fn doubt_own_log(&mut self) {
        let has_assigned = self.may_be_early() && self.newest() != Slot::ZERO;
        self.early.has_forgotten = has_assigned && !canary::on(Canary::EarlyGoesOn);
    }
}

impl Proposal {
    /// Whether it counts as the primary's prepare, as every pre-prepare of the paper does.
    pub(super) fn is_prepare(&self) -> bool {
        !self.early || canary::on(Canary::EarlyIsPrepare)
    }
}
