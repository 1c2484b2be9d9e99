//! The interface through which a host keeps a keyspace's long values on disk: prefetching, eviction and
//! checkpoints.
//!
//! A value is *cold* if it is on disk only. In a *separated* state, digests and snapshots have a *stub*,
//! which refers to the value by its digest, in place of each long value. A snapshot with stubs is called a
//! *checkpoint* here.

use super::Keyspace;
use crate::commands::resize::target;
use crate::commands::types::prefetch::Plan;
use crate::routing::IMPORT;
use crate::snapshot::export::{ExportStep, header};
use crate::table::Table;
use crate::table::format;
use crate::table::saving::{Content, Saving};
use crate::values::{Readiness, Reads, Values};
use quorate_core::base::{Slot, level};
use quorate_core::machine::Sessions;
use quorate_core::wire::hop::SnapshotId;
use quorate_resp::coordination::OPCODE;
use std::sync::Arc;

/// Why a snapshot is taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum SnapshotPurpose {
    /// A snapshot that does not depend on an earlier one.
    #[default]
    Export,
    /// A snapshot that the replica keeps. It is a delta on `base` if the table has the changes since that slot.
    Incremental { base: Option<Slot> },
}

impl Keyspace {
    /// Stores long values in `values` from feature level 5 on. All replicas of a group must do so, or none.
    /// Eventually consistent groups do not.
    pub fn use_values(&mut self, values: &Arc<Values>, level: u64) {
        if self.state.crdt.is_none() && self.state.table.storage.disk.is_none() {
            (self.state.table.storage.disk, self.state.level) =
                (Some((values.clone(), self.options.group)), level);
        }
    }

    /// An empty table for a snapshot.
    pub(super) fn new_table(&self) -> Table {
        let mut table = Table::new(self.options.key, self.options.bucket_bits);
        table.storage.disk.clone_from(&self.state.table.storage.disk);
        table.storage.evicts_early = table.storage.disk.is_some() && level::V5 <= self.state.level;
        table
    }

    /// Whether the keyspace has long values that the next entry at this feature level will allow to move to
    /// disk.
    #[inline]
    pub fn awaits_separation(&self, level: u64) -> bool {
        let storage = &self.state.table.storage;
        !storage.is_separated && level::V5 <= level && storage.disk.is_some() && 0 < storage.long_bytes()
    }

    /// Whether some values are on disk only.
    #[inline]
    pub fn has_cold_values(&self) -> bool {
        self.state.table.storage.has_cold()
    }

    /// The logical bytes of all long values.
    pub fn long_bytes(&self) -> u64 {
        self.state.table.storage.long_bytes()
    }

    /// The memory that the long values would take if all were cached.
    #[inline]
    pub fn cacheable_bytes(&self) -> u64 {
        let storage = &self.state.table.storage;
        if storage.is_separated { storage.cacheable_bytes() } else { 0 }
    }

    /// The bytes that must stay in memory, and the logical bytes that the cache could hold.
    #[inline]
    pub fn memory_needs(&self) -> (u64, u64) {
        let (table, storage) = (&self.state.table, &self.state.table.storage);
        let resident = table.resident_bytes() + self.state.local.search.resident_bytes;
        (resident, if storage.is_separated { storage.long_bytes() } else { 0 })
    }

    /// Like `export_step`, but it reads cold values itself.
    pub fn blocking_export_step(&mut self) -> ExportStep {
        let (step, disk) = (self.export_step(1 << 20), &self.state.table.storage.disk);
        if let Some((values, _)) = disk {
            if let Some(why) = self.export_failure() {
                values.fail(&why);
            }
            values.read_now();
        }
        step
    }

    /// Takes the bytes of long values that were stored since the last call.
    pub fn take_stored_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.state.table.storage.stored_bytes)
    }

    /// The approximate size of a full checkpoint. `None` if the state is not separated.
    pub fn bytes_with_stubs(&self) -> Option<u64> {
        let table = &self.state.table;
        table.storage.is_separated.then(|| table.memory() - table.storage.long_bytes())
    }

    /// Requests the cold values that a batch will read. `runs_reads` says whether this replica executes the
    /// batch's read-only commands. Call it with the same `reads` until they are ready, and keep `reads` until
    /// the batch has run.
    pub fn prefetch(&mut self, batch: &[u8], runs_reads: bool, reads: &mut Reads) -> Readiness {
        let readiness = reads.readiness();
        if readiness != Readiness::Ready {
            return readiness;
        }
        let mut plan = Plan::new(&self.state.table, self.state.level, reads);
        match batch.first() {
            Some(&OPCODE) => self.commands_of(batch, |commands| plan.add_batch(commands, true)),
            Some(&IMPORT) => target::prefetch(&mut plan, &self.state.table, batch),
            _ => plan.add_batch(batch, runs_reads),
        }
        let (hits, is_simple, readiness) = (plan.hits, plan.is_simple, reads.readiness());
        // The prefetch may be incomplete if there are search indexes, which read the documents that any write
        // changes, or for transaction messages, which can run commands that earlier entries have stored.
        reads.is_complete =
            is_simple && !reads.is_full() && !self.has_indexes() && batch.first() != Some(&OPCODE);
        let table = &mut self.state.table;
        hits.iter().for_each(|place| table.note_use(*place));
        if readiness == Readiness::Ready && !hits.is_empty() {
            table.storage.values().counters.hits.add(hits.len() as u64);
        }
        readiness
    }

    /// Evicts values while the cache is full, for about `budget` bytes of work. Returns the remaining budget,
    /// and whether the host should move on to the next group.
    pub fn evict(&mut self, budget: usize) -> (usize, bool) {
        self.state.table.keep_loaded();
        self.state.table.evict(budget)
    }

    /// Tells the value store which references the state has dropped. A checkpoint of `slot` or later will not
    /// need them.
    #[inline]
    pub fn retire_values(&mut self, slot: Slot) {
        self.state.table.keep_loaded();
        self.state.table.retire(slot);
    }

    /// Sets the purpose of the next snapshot only.
    pub fn set_snapshot_purpose(&mut self, purpose: SnapshotPurpose) {
        self.purpose = purpose;
    }

    /// Whether the snapshot in progress waits for the disk.
    pub fn is_snapshot_waiting(&self) -> bool {
        self.state.table.is_snapshot_waiting()
    }

    /// Whether the group is being filled by a resize or a restore, and so lacks keys.
    pub fn is_importing(&self) -> bool {
        self.state.is_importing
    }

    /// With zero trust, the digest of the pieces from each old group, once a resize has sent them all.
    pub fn imported(&self) -> impl Iterator<Item = (u32, quorate_core::base::Digest)> {
        self.state
            .local
            .imported
            .iter()
            .filter(|_| !self.state.is_importing)
            .map(|(source, it)| (*source, it.digest))
    }

    /// Whether a backup or a resize waits for reads.
    pub fn is_capture_waiting(&self) -> bool {
        let copy = self.state.local.source.as_ref().map(|source| &source.read_ahead);
        self.state.table.export_reads().into_iter().chain(copy).any(|reads| reads.is_waiting)
    }

    /// Why the export cannot go on.
    pub fn export_failure(&self) -> Option<String> {
        self.state.table.export_reads()?.failure.clone()
    }

    pub(super) fn begin_saving(&mut self, id: SnapshotId, sessions: &Sessions) {
        let (table, purpose) = (&mut self.state.table, std::mem::take(&mut self.purpose));
        let is_separated = table.storage.is_separated;
        let content = match purpose {
            SnapshotPurpose::Export if is_separated => Content::Stubs,
            SnapshotPurpose::Incremental { base } if is_separated => {
                table.storage.values().begin_incremental(id.group);
                table.begin_incremental(id.slot, base)
            }
            SnapshotPurpose::Incremental { base } if table.storage.disk.is_none() => {
                table.begin_incremental(id.slot, base)
            }
            // A table that is yet to be separated changes its form then, so no delta could follow.
            _ => Content::Whole,
        };
        let mut preamble = match &content {
            Content::Incremental(Some(delta)) => {
                [*format::MAGIC_OF_DELTA, delta.base.0.to_le_bytes()].concat()
            }
            _ => Vec::new(),
        };
        preamble.extend(format::preamble(
            &header(table, id, sessions),
            sessions,
            table.watches(),
            &self.state.routing,
            is_separated,
        ));
        table.begin_saving(Saving::new(&preamble, table, content));
    }
}
