//! Purges the remains of deleted and overwritten data from a state, and reports when the next snapshot will
//! be free of them.
//!
//! A *purge* is a log entry, so all replicas remove the same data. Each replica tracks the progress in its
//! own [`CompactionBlockers`].

use super::Keyspace;
use crate::commands::scripts;
use crate::commands::system::channels::waiters;
use crate::commands::system::deferred;
use crate::commands::system::named::records;
use crate::commands::types::blob::collect;
use crate::commands::types::collection::separators;
use crate::commands::types::hashes::deadlines as fields;
use crate::table::collection::pages;
use crate::values::{Readiness, Reads};
use quorate_core::base::{Stamp, level};
use quorate_core::wire::crdt::VersionVector;
use quorate_resp::coordination::Id;

/// The maximum number of steps of freeing pages and chunks in one purge.
const STEPS_MAX: usize = 128;

/// Counts the passes that this replica has seen. A *pass* takes several purges, and erases removed members
/// from the separator keys in the B+ trees of all large collections.
#[derive(Default)]
pub(super) struct Passes {
    begun: u64,
    /// The value of `begun` when a pass last ended.
    ended: u64,
    /// Whether the last purge began a new pass.
    is_fresh: bool,
}

/// What a compaction waits for in a replica's state.
pub struct CompactionBlockers {
    stage: Stage,
    /// Tombstones are collected only while all members are up.
    has_all_members: bool,
}

/// The stages run in order, because removing data in one stage may leave more for the later stages.
enum Stage {
    /// Waits for the keys and fields that had expired when the compaction began, and for the transactions
    /// that were open then.
    Expiry(Stamp, Vec<Id>),
    /// Waits until the tombstones among these writes of an eventually consistent group are collected. This
    /// stage runs twice, and `is_last` marks the second time. The reason is that peers may delete an expired
    /// key too, before they learn that this replica has. Their tombstones have arrived here by the time that
    /// all replicas have this replica's.
    Tombstones { writes: VersionVector, is_last: bool },
    /// Waits for the pages of deleted collections, which may refer to large values.
    Pages,
    /// Waits for the pass with this number to end, and for the dead bytes in these chunks to be erased.
    Parts(u64, Vec<u64>),
}

impl Keyspace {
    /// Applies one purge: continues or begins a pass, erases recorded replies and unused scripts once the
    /// pass has ended, and frees unused pages and chunks.
    pub(super) fn purge_remains(&mut self) {
        let (state, passes) = (&mut self.state, &mut self.passes);
        let is_thorough = level::V6 <= state.level;
        passes.is_fresh = !is_thorough || !separators::is_running(state);
        passes.begun += u64::from(passes.is_fresh);
        if is_thorough {
            separators::step(state);
            collect::trim(state);
        }
        if !is_thorough || !separators::is_running(state) {
            records::drop_replies(state);
            if is_thorough {
                deferred::erase_results(state);
                scripts::evict_unpinned(state);
                waiters::remove_all_expired(state);
            }
            passes.ended = passes.begun;
        }
        for _ in 0..STEPS_MAX {
            pages::step(&mut state.table);
            collect::step(state);
            if !state.table.pages().has_orphans() && state.table.blobs().first_unused().is_none() {
                break;
            }
        }
    }

    /// Returns the next stage, or `None` after the last. If the current stage is not finished, the error says
    /// what it waits for.
    fn next_stage(&self, remains: &CompactionBlockers) -> Result<Option<Stage>, &'static str> {
        let (state, table) = (&self.state, &self.state.table);
        let replica = state.crdt.as_ref().filter(|_| remains.has_all_members);
        let tombstones = |is_last| replica.map(|it| Stage::Tombstones { writes: it.writes(), is_last });
        let next = match &remains.stage {
            Stage::Expiry(_, open) if self.parts.ids().any(|id| open.contains(id)) => {
                return Err("to finish a transaction");
            }
            Stage::Expiry(time, _) => {
                let of_keys = table.deadlines().first().map(|(deadline, _)| deadline);
                let has_expired = of_keys.into_iter().chain(fields::next_purge(state)).any(|it| it <= *time);
                if has_expired || replica.is_some_and(|it| it.has_unsettled_items(state, *time)) {
                    return Err("to delete its expired keys");
                }
                tombstones(false).unwrap_or(Stage::Pages)
            }
            Stage::Tombstones { writes, .. } if replica.is_some_and(|it| !it.has_collected(writes)) => {
                return Err("to hear that all its members have the deletions");
            }
            Stage::Tombstones { is_last, .. } => {
                tombstones(true).filter(|_| !is_last).unwrap_or(Stage::Pages)
            }
            Stage::Pages if table.pages().has_orphans() => return Err("to free deleted collections"),
            Stage::Pages => {
                let is_erasable = |chunk: &u64| level::V6 <= state.level || table.blobs().is_retired(*chunk);
                let chunks = table.blobs().with_dead_bytes().filter(is_erasable).collect();
                Stage::Parts(self.passes.begun + u64::from(!self.passes.is_fresh), chunks)
            }
            Stage::Parts(pass, _) if self.passes.ended < *pass => {
                return Err("to read its large collections");
            }
            Stage::Parts(_, chunks) if chunks.iter().any(|chunk| table.blobs().has_dead_bytes(*chunk)) => {
                return Err("until no client reads a deleted large value");
            }
            Stage::Parts(..) if table.holds_removed_values() => {
                return Err("to finish a snapshot or a backup");
            }
            Stage::Parts(..) => return Ok(None),
        };
        Ok(Some(next))
    }
}

impl Keyspace {
    /// Begins to track the deleted data that this replica still holds.
    pub fn remains(&self, has_all_members: bool) -> CompactionBlockers {
        CompactionBlockers {
            stage: Stage::Expiry(self.state.now, self.parts.ids().copied().collect()),
            has_all_members,
        }
    }

    /// Like `prefetch`, requests the values on disk that a purge will read.
    pub fn prefetch_purge(&self, reads: &mut Reads) {
        if level::V6 <= self.state.level && reads.readiness() == Readiness::Ready {
            separators::prefetch(&self.state, reads);
        }
    }

    /// Call this right after a purge. While something blocks the compaction, the error is a phrase that
    /// completes the message "waits for the group".
    pub fn finish_purge(&mut self, remains: &mut CompactionBlockers) -> Result<(), &'static str> {
        while let Some(next) = self.next_stage(remains)? {
            remains.stage = next;
        }
        Ok(())
    }

    /// Whether a purge may read long values.
    pub fn has_large_collections(&self) -> bool {
        self.state.table.pages().owners_from(0).next().is_some()
    }

    /// Whether only further purges are needed, so that they may follow each other quickly.
    pub fn needs_purges(&self, remains: &CompactionBlockers) -> bool {
        matches!(remains.stage, Stage::Parts(pass, _) if self.passes.ended < pass)
    }

    /// Whether the keyspace may hold deleted data that purges at this feature level do not erase.
    pub fn has_unerasable_remains(&self) -> bool {
        let (state, table) = (&self.state, &self.state.table);
        state.level < level::V6
            && (self.has_large_collections()
                || table.blobs().overlong().next().is_some()
                || deferred::has_results_with_data(state)
                || !scripts::unpinned(state).is_empty())
    }
}
