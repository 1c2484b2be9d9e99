//! Removes what deleted and overwritten data has left in a state, and tells when the next snapshot will hold none of it.

use super::Keyspace;
use crate::commands::system::named::records;
use crate::commands::types::blob::collect;
use crate::table::collection::pages;
use quorate_core::base::Stamp;
use quorate_core::wire::crdt::VersionVector;

/// The steps of freeing pages and chunks that one purge takes.
const STEPS_MAX: usize = 128;

/// What was still to go away by itself when a compaction began.
pub struct Remains {
    /// Until then, readers may fetch replaced large values.
    held_until: Stamp,
    /// The writes of an eventual group, whose tombstones must be collected.
    vector: Option<VersionVector>,
}

impl Keyspace {
    fn has_unused_records(&self) -> bool {
        self.state.table.pages().has_orphans() || self.state.table.blobs().first_unused().is_some()
    }

    pub(super) fn purge_remains(&mut self) {
        records::drop_replies(&mut self.state);
        for _ in 0..STEPS_MAX {
            pages::step(&mut self.state.table);
            collect::step(&mut self.state);
            if !self.has_unused_records() {
                break;
            }
        }
    }
}

#[doc(hidden)]
impl Keyspace {
    /// Tombstones are collected only while all members are up.
    pub fn remains(&self, has_all_members: bool) -> Remains {
        let vector = self.state.crdt.as_ref().filter(|_| has_all_members).map(|replica| replica.writes());
        Remains { held_until: self.state.table.blobs().last_hold_deadline(), vector }
    }

    /// Whether `remains` have gone. The next checkpoint is then full.
    pub fn finish_purge(&mut self, remains: &Remains) -> bool {
        let (table, replica) = (&self.state.table, self.state.crdt.as_ref());
        let has_tombstones =
            replica.zip(remains.vector.as_ref()).is_some_and(|(it, old)| !it.has_collected(old));
        let is_held = table.blobs().first_hold_deadline().is_some_and(|first| first <= remains.held_until);
        let is_done =
            !(has_tombstones || is_held || self.has_unused_records() || table.holds_removed_values());
        if is_done {
            self.state.table.forget_checkpoint();
        }
        is_done
    }
}
