//! Secondary indexes over hashes and JSON documents. `search` has the `FT.*` commands.
//!
//! Only the definitions of indexes are replicated. Their contents, in [`Search`], are derived from the
//! records: the table reports changed keys (`changes`), background steps index them, and a command first
//! indexes those that are left. So an index sees every write, and its replies depend on the records alone.
//! The exception is the HNSW graph of a vector field, which is never used where replicas compare replies.
//!
//! Terms used here:
//!
//! - The *host* is the agent that drives the store, and runs its background work.
//! - An index's *account* adds up its *charges*, the estimated bytes that it counts against the memory limit.
//!   Until a document has been read, an upper *bound* stands in for its charge.
//! - A *pass* is a scan of all keys, for the accounts or for the contents of indexes.
//! - A *cold* value is only on disk.
//!
//! The modules:
//!
//! - An index: `schema`, `index`, `document`, `columns`, `dictionary`, `postings`, `vectors`. `source`,
//!   `text` and `elements` turn a record into its values, and `scan` finds the records. `saved` is its file,
//!   and `background` the work for other threads.
//! - A search: `request`, `tokens`, `parser` and `query` parse it. `select` and `sources` yield candidates.
//!   `job`, `progress` and `rank` test and order them, using `evaluate`, `score` and `records`. `results` or
//!   `explain` writes the reply.
//! - `FT.AGGREGATE`: `aggregate`, `expression`, `functions`. `geo`: points on the earth.
//! - `account` counts indexes against the limit on memory, and `excess` has the limits on one document.
//!   `coverage` finds the indexes of a key, and `definition` parses a stored `FT.CREATE`.
//! - `preparation` holds the searches that run in bounded steps, and `cost` limits their work. `partitions`
//!   spreads an index over groups.

pub(crate) mod account;
mod aggregate;
pub(crate) mod arguments;
pub(crate) mod background;
mod columns;
pub(crate) mod containment;
pub(crate) mod cost;
pub(crate) mod coverage;
pub(crate) mod definition;
mod dictionary;
mod document;
mod elements;
mod evaluate;
pub(crate) mod excess;
mod explain;
mod expression;
mod functions;
pub(crate) mod geo;
pub(crate) mod index;
pub(crate) mod info;
pub(crate) mod job;
mod parser;
pub(crate) mod partitions;
mod postings;
pub(crate) mod preparation;
mod progress;
mod query;
mod rank;
mod records;
pub(crate) mod request;
mod results;
pub(crate) mod saved;
pub(crate) mod scan;
pub(crate) mod schema;
mod score;
mod select;
pub(crate) mod source;
mod sources;
pub(crate) mod text;
mod tokens;
mod vectors;

use crate::table::Table;
use crate::table::changes::Change;
use crate::table::read_ahead::ReadAhead;
use crate::values::{Readiness, Reads};
pub use partitions::scatter;
use quorate_core::base::{SortedMap, Stamp};
use std::cell::Cell;
use std::collections::btree_map;

use account::{Account, Cost};
use background::{GraphWork, IndexHold};
use coverage::Coverage;
use document::Key;
use index::{Index, IndexUsage};
use preparation::{Planned, Preparation};
use saved::IndexId;
use scan::{Pass, Scan};
use schema::Schema;
use std::sync::Arc;

/// The approximate duration of one background step, in nanoseconds.
const STEP_NANOSECONDS: usize = 256 << 10;
/// The number of changed keys whose cold records are fetched at a time.
const CHANGES_FETCHED_MAX: usize = 256;
/// An index with more documents or KiB than this is left to the host to free.
const FREED_AT_ONCE_MAX: usize = 256;
/// The most objects that wait for the host to free them. Further ones are freed at once.
const GARBAGE_MAX: usize = 1024;
/// The bytes that indexes without a memory limit may take before the unused ones are suspended.
const UNCHARGED_BYTES_MIN: u64 = if cfg!(test) { 4 << 20 } else { 256 << 20 };
/// That allowance grows by this many bytes for each byte of the records.
const UNCHARGED_BYTES_PER_RECORD_BYTE: u64 = 32;

/// The indexes of one group.
#[derive(Default)]
pub(crate) struct Search {
    /// Invariant: one index for each stored definition.
    pub(crate) indexes: SortedMap<Box<[u8]>, Index>,
    /// Finds the indexes whose prefixes cover a key.
    pub coverage: Coverage,
    next_id: u64,
    /// Whether there are indexes with accounts. That follows from the stored definitions.
    pub is_charged: bool,
    /// Whether some index still has the higher charges from before `level::V5`.
    pub has_old_charges: bool,
    /// The pass for the accounts that is still running, or `None` once all charges are exact.
    pub account_pass: Option<Pass>,
    /// The part of `Table::index_bytes` that consists of upper bounds instead of exact charges.
    pub(crate) bounds: u64,
    /// Set when the bounds have nearly caused a refusal. The next write then replaces them with exact
    /// charges.
    pub needs_exact_charges: Cell<bool>,
    /// Set by the host when it expects that the next entry needs exact charges instead of bounds.
    pub(crate) is_tight: bool,
    /// The memory limit of the running entry. It is copied here because a transaction hides the limit from
    /// its commands.
    pub(crate) memory_max: u64,
    /// Whether the running entry refuses a write that exceeds the limits in `excess`.
    pub(crate) refuses_excess: bool,
    /// The costs of the JSON documents that are being stored, in the order of `coverage`. It saves parsing them again.
    pub admitted: SortedMap<Box<[u8]>, Vec<Option<Cost>>>,
    /// The nanoseconds spent on indexing since `limit_growth` last added up the sizes.
    unchecked: usize,
    /// The account of an index that the next entry is going to create, computed in advance.
    pub(crate) planned: Option<Box<Planned>>,
    /// The changed key that is being indexed. `outdated` names the indexes that have yet to read it.
    changed: (Box<[u8]>, Change),
    outdated: Vec<Arc<[u8]>>,
    /// Some index may not have finished its initial scan.
    pub(crate) is_building: bool,
    /// Some graph may lack a vector.
    pub(crate) is_graph_behind: bool,
    /// Whether the replies to reads are compared between replicas, as in a Byzantine-tolerant group.
    pub is_compared: bool,
    /// Whether the searches of the running batch must be exact, and so may not use a graph.
    pub is_exact: bool,
    /// The address after the running entry's body, by which a command can tell that it is the entry's last.
    pub entry_end: usize,
    /// The prepared searches of the read batch that ran last. `paused_reads` has the other read batches,
    /// which take turns with it.
    pub read: Preparation,
    pub paused_reads: Vec<Preparation>,
    /// Whether a read is waiting only for changed keys to be indexed. Entries then wait too, or their changes
    /// could keep the read waiting forever.
    pub is_draining: bool,
    /// The prepared searches of the next log entry.
    pub entry: Preparation,
    /// The keys that `FT.DROPINDEX DD` has yet to delete.
    pub deleting: Option<btree_map::IntoKeys<Key, u32>>,
    /// Large objects that wait for the host to free them.
    pub(crate) garbage: Vec<Box<dyn Send>>,
    /// The reads of cold values for each pass. `changed_reads` has those for the changed keys.
    scan_reads: [ReadAhead; 3],
    changed_reads: Reads,
    /// What the last step stopped to wait for. `None` if it did its full share of work.
    pub(crate) wait: Option<Readiness>,
    /// Why building the indexes is postponed, if it is.
    pub hold: IndexHold,
    /// Loaded or retained index contents that no index has adopted yet.
    spare: SortedMap<IndexId, Index>,
    /// Increases when an index is added or removed.
    pub(crate) generation: u64,
    /// Roughly the memory that the indexes took when it was last added up.
    pub(crate) resident_bytes: u64,
    /// The changes to an HNSW graph that other threads are applying.
    graph_work: Option<GraphWork>,
    /// Rotates the indexes, so that each gets its turn at graph work.
    graph_turn: usize,
}

/// A budget of estimated nanoseconds. It decides only where work is cut into steps, and never affects a
/// result.
pub(crate) struct Budget {
    pub(crate) spent: usize,
    limit: usize,
    /// Whether the work may stop to wait for cold values. Otherwise it blocks on them.
    may_pause: bool,
}

impl Budget {
    /// The budget of one background step, which may stop to wait for cold values.
    pub(crate) fn step() -> Budget {
        Budget { may_pause: true, ..Budget::blocking() }
    }
    /// The budget of one step that blocks on cold values.
    pub(crate) fn blocking() -> Budget {
        Budget::limited(STEP_NANOSECONDS)
    }
    fn limited(limit: usize) -> Budget {
        Budget { spent: 0, limit, may_pause: false }
    }
    fn unlimited() -> Budget {
        Budget::limited(usize::MAX)
    }
    fn extend(&mut self, nanoseconds: usize) {
        self.limit = self.limit.saturating_add(nanoseconds);
    }
    /// Allows another step.
    pub(crate) fn renew(&mut self) {
        self.limit = self.spent + STEP_NANOSECONDS;
    }
    #[inline]
    pub(crate) fn spend(&mut self, nanoseconds: usize) {
        self.spent += nanoseconds;
    }
    #[inline]
    pub(crate) fn is_spent(&self) -> bool {
        self.limit <= self.spent
    }
}

impl Search {
    /// Call it before the commands of a read batch.
    #[inline]
    pub fn begin_read(&mut self) {
        self.is_exact = self.is_compared;
    }

    /// Whether the last entry has left documents to delete.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.deleting.is_some()
    }

    pub(crate) fn add(&mut self, name: &[u8], schema: Arc<Schema>, account: Option<Account>) {
        let mut index = Index::new(self.next_id, schema, account);
        self.spare.remove(&index.schema.id).into_iter().for_each(|contents| index.adopt(contents));
        self.indexes.insert(name.into(), index);
        self.next_id += 1;
        (self.is_building, self.is_graph_behind, self.account_pass) = (true, true, Some(Pass::Charges));
    }

    /// Frees a removed index, or keeps its contents for adoption.
    pub(crate) fn discard(&mut self, index: Index) {
        // Keep the contents of a saved index while the log is replayed, because a later entry may create the
        // index again.
        if self.hold != IndexHold::None
            && !index.unverified.is_empty()
            && index.slots.len() as u64 == index.live.len()
        {
            return self.keep_spare(index);
        }
        let charged = index.account.as_ref().map_or(0, Account::document_count);
        self.free(charged.max(index.resident_bytes() as usize >> 10), Box::new(index));
    }

    fn keep_spare(&mut self, mut index: Index) {
        index
            .account
            .take()
            .into_iter()
            .for_each(|account| self.free(account.document_count(), Box::new(account)));
        self.spare.insert(index.schema.id, index);
    }

    /// Leaves a large object for the host to free, and drops a small one at once. `size` is in documents or
    /// KiB.
    pub(crate) fn free(&mut self, size: usize, object: Box<dyn Send>) {
        if FREED_AT_ONCE_MAX < size && self.garbage.len() < GARBAGE_MAX {
            self.garbage.push(object);
        }
    }

    /// Updates everything that is derived from the set of indexes. Call it after an index was added, planned
    /// or removed.
    pub(crate) fn follow_indexes(&mut self, table: &mut Table) {
        self.coverage =
            Coverage::new(self.indexes.iter().map(|(name, index)| (&name[..], &index.schema.prefixes[..])));
        let planned = self.planned.iter().map(|planned| planned.schema());
        let schemas = self.indexes.values().map(|index| &index.schema).chain(planned);
        table.changes_mut().follow(schemas.flat_map(|schema| schema.prefixes.iter().cloned()).collect());
        self.outdated.retain(|name| self.indexes.contains_key(&name[..]));
        self.is_charged = self.indexes.values().any(|index| index.account.is_some());
        self.has_old_charges = self.indexes.values().any(|index| !index.schema.is_compact);
        (self.generation, self.scan_reads) = (self.generation + 1, Default::default());
        self.count_charges(table);
        self.count_resident();
    }

    /// Removes all indexes. With `keeps_contents`, the indexes that are added next can adopt the contents of
    /// those with the same definitions.
    pub(crate) fn clear(&mut self, keeps_contents: bool) {
        for index in std::mem::take(&mut self.indexes).into_values() {
            if keeps_contents { self.keep_spare(index) } else { self.discard(index) }
        }
        (self.paused_reads, self.is_draining) = Default::default();
        (self.read, self.entry, self.deleting, self.planned, self.outdated) = Default::default();
    }

    /// Continues a pass for one index or for all. Returns true once it is complete.
    pub(crate) fn scan(
        &mut self,
        table: &mut Table,
        now: Stamp,
        (pass, name): (Pass, Option<&[u8]>),
        budget: &mut Budget,
    ) -> bool {
        let is_complete = |indexes: &SortedMap<Box<[u8]>, Index>, table: &Table| match name {
            Some(name) => pass.position(&indexes[name], table).is_none(),
            None => indexes.values().all(|index| pass.position(index, table).is_none()),
        };
        if pass != Pass::Charges
            && self.hold == IndexHold::Loading
            && budget.may_pause
            && !is_complete(&self.indexes, table)
        {
            self.wait = Some(Readiness::Waiting);
            return false;
        }
        let mut scan = Scan {
            indexes: &mut self.indexes,
            coverage: &self.coverage,
            reads: &mut self.scan_reads,
            table,
            now,
        };
        let readiness = scan.run(pass, name, budget);
        self.wait = Some(readiness).filter(|readiness| *readiness != Readiness::Ready).or(self.wait.take());
        let is_complete = is_complete(&self.indexes, table);
        table.drop_loaded();
        is_complete
    }

    /// Continues to build the index of this name, or all. Returns true when that is done.
    pub(crate) fn build(
        &mut self,
        table: &mut Table,
        now: Stamp,
        name: Option<&[u8]>,
        budget: &mut Budget,
    ) -> bool {
        if name.is_some_and(|name| self.indexes[name].is_built(table, now)) {
            return true;
        }
        (self.is_building, self.is_graph_behind) = (true, true);
        let mut is_built = self.scan(table, now, (Pass::Documents, name), budget);
        for (_, index) in self.indexes.iter_mut().filter(|(own, _)| name.is_none_or(|name| ***own == *name)) {
            if index.is_scanned(table) {
                index.tidy(table, now, budget);
            }
            is_built &= index.is_built(table, now);
        }
        is_built
    }

    /// Does one step of bringing all indexes up to date. Returns false if there was nothing to do, or if it
    /// has to wait.
    pub(crate) fn step(&mut self, table: &mut Table, now: Stamp) -> bool {
        if self.hold != IndexHold::None && self.account_pass != Some(Pass::Charges) && self.is_current(table)
        {
            return false;
        }
        let budget = &mut Budget::step();
        if self.scan_accounts(table, Pass::Charges, budget)
            && self.refresh(table, now, budget)
            && self.is_building
            && self.hold == IndexHold::None
        {
            // Searches wait for the contents, which then have the exact charges of most documents.
            self.is_building = !(self.build(table, now, None, budget)
                && self.scan_accounts(table, Pass::ExactCharges, budget));
            self.limit_growth(table, budget.spent);
            if !self.is_building {
                self.indexes.values_mut().for_each(|index| index.loaded_slots = Default::default());
                self.count_resident();
            }
        }
        table.drop_loaded();
        0 < budget.spent && self.wait.is_none()
    }

    /// Whether the next changed key can be read without waiting. If not, it starts fetching the records of
    /// the next changed keys.
    fn has_next_change(&mut self, table: &Table) -> bool {
        let parts = |key: &'_ [u8]| {
            let indexes = self
                .coverage
                .of(key)
                .map(|name| &self.indexes[&name[..]])
                .filter(|index| index.follows(table, key));
            let record = table.peek(table.place(key), key);
            Vec::from_iter(
                indexes
                    .flat_map(|index| record.map(|record| source::cold_parts(table, record, &index.schema)))
                    .flatten(),
            )
        };
        let changes = table.changes().keys.iter().take(CHANGES_FETCHED_MAX);
        let changes =
            changes.map(|(key, change)| if *change == Change::Value { parts(key) } else { Vec::new() });
        let reads = &mut self.changed_reads;
        let has_first = |reads: &mut Reads| {
            changes.clone().take(1).flatten().all(|stub| table.storage.prefetch(stub, reads))
        };
        if reads.readiness() == Readiness::Ready && !has_first(reads) {
            let mut next = Reads::default();
            changes.flatten().for_each(|stub| _ = table.storage.prefetch(stub, &mut next));
            *reads = next;
        }
        let readiness = reads.readiness();
        readiness == Readiness::Ready || {
            (self.wait, self.changed_reads) = match readiness {
                Readiness::Waiting => (Some(readiness), std::mem::take(&mut self.changed_reads)),
                // The value could not be read. It is read again later, unless the key changes first.
                _ => (Some(readiness), Reads::default()),
            };
            false
        }
    }

    /// Reads changed keys into the indexes. Returns true if none is left.
    pub(crate) fn refresh(&mut self, table: &mut Table, now: Stamp, budget: &mut Budget) -> bool {
        while !budget.is_spent() {
            budget.spend(100);
            if let Some(name) = self.outdated.pop() {
                let index = self.indexes.get_mut(&name[..]).expect("a dropped index is not outdated");
                let before = budget.spent;
                index.update(table, now, &self.changed.0, self.changed.1, budget);
                self.is_building |= !index.is_scanned(table);
                self.is_graph_behind = true;
                self.limit_growth(table, budget.spent - before);
            } else if budget.may_pause && table.storage.has_cold() && !self.has_next_change(table) {
                break;
            } else if let Some(changed) = table.changes_mut().keys.pop_first() {
                self.outdated.extend(self.coverage.of(&changed.0).cloned());
                self.changed = changed;
            } else {
                self.changed_reads = Reads::default();
                break;
            }
        }
        self.is_current(table)
    }

    /// Suspends the unused indexes if all together take too much memory. Without a memory limit, or below
    /// `level::V4`, many indexes over the same documents can take a thousand times the documents' size.
    /// A node must still be able to start, so that they can be dropped. No reply changes, because a command
    /// first completes its index.
    pub(crate) fn limit_growth(&mut self, table: &Table, nanoseconds: usize) {
        self.unchecked += nanoseconds;
        if self.unchecked < 16 * STEP_NANOSECONDS {
            return;
        }
        self.unchecked = 0;
        let bytes_max =
            (UNCHARGED_BYTES_MIN + UNCHARGED_BYTES_PER_RECORD_BYTE * table.memory()).max(self.memory_max);
        self.count_resident();
        if bytes_max < self.resident_bytes {
            let unused = self.indexes.values_mut().filter(|index| index.usage == IndexUsage::Unused);
            let contents: Vec<Index> = unused.map(Index::suspend).collect();
            contents.into_iter().for_each(|index| self.discard(index));
        }
    }

    /// Whether the indexes have read all changed keys.
    #[inline]
    pub(crate) fn is_current(&self, table: &mut Table) -> bool {
        self.outdated.is_empty() && table.changes_mut().keys.is_empty()
    }

    fn count_resident(&mut self) {
        self.resident_bytes =
            self.indexes.values().chain(self.spare.values()).map(Index::resident_bytes).sum();
    }
}
