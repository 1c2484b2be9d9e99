//! Secondary indexes over hashes and JSON documents, and the `FT.*` commands.
//!
//! Only the definitions of indexes are replicated. Their contents, in [`Search`], are derived from the records: the table reports changed
//! keys (`changes`), background steps read them, and a command first reads those that are left. So an index sees every write, and its
//! replies depend on the records alone. The exception is `graph`, which is never used where replicas compare replies.
//!
//! - An index: `schema`, `index`, `dictionary`, `vectors`, `rows`, `graph`. `source` and `text` turn a record into its values.
//! - A search: `request`, `tokens`, `parser`, `query`, `evaluate`, `score`, `job`, `results`.
//! - `FT.AGGREGATE`: `aggregate`, `reducers`, `expression`, `functions`. `geo`: points on the earth. `aliases`: other names of indexes.
//! - `account` and `admission` count indexes against the limits on memory and work. `coverage` finds the indexes of a key.
//! - `prepare` lets the host run searches in bounded steps, and `cost` limits their work. `partitions` spreads an index over groups.

mod account;
mod admission;
mod aggregate;
mod aliases;
mod arguments;
mod commands;
pub(crate) mod containment;
mod cost;
mod coverage;
mod dictionary;
mod evaluate;
mod expression;
mod functions;
mod geo;
mod graph;
mod index;
mod info;
mod job;
mod parser;
mod partitions;
pub(crate) mod prepare;
mod query;
mod reducers;
mod request;
mod results;
mod rows;
mod schema;
mod score;
mod source;
#[cfg(test)]
mod tests;
mod text;
mod tokens;
mod vectors;

use super::state::State;
use crate::table::Table;
use crate::table::changes::Change;
pub(crate) use admission::{admit_json, is_charged_for, run_charged};
pub(crate) use aliases::alias_target;
pub(crate) use commands::{
    creating_commands, definitions, drop_all, prefixes_of, reload, replace_definition, run, work_step,
};
pub use partitions::scatter;
pub use prepare::{BatchKind, Prepared};
use quorate_core::base::{SortedMap, Stamp, level};
use std::collections::btree_map;

use account::{Account, Cost};
use coverage::Coverage;
use index::{Demand, Index, Key};
use prepare::{Planned, Preparation};
use schema::Schema;
use std::sync::Arc;

/// About how long a step takes, in nanoseconds.
const STEP_NANOSECONDS: usize = 256 << 10;
/// With more changed keys than this, an entry reads some itself. A host that prepares its entries keeps far fewer.
const CHANGES_MAX: usize = 64 << 10;
/// An index with more documents or KiB than this is left to the host to free.
const FREED_AT_ONCE_MAX: usize = 256;
/// What the host does not take is freed here, beyond this many objects.
const GARBAGE_MAX: usize = 1024;
/// Indexes that no memory limit bounds may take this much before the unused ones are suspended.
const UNCHARGED_BYTES_MIN: u64 = if cfg!(test) { 4 << 20 } else { 256 << 20 };
const UNCHARGED_BYTES_PER_RECORD_BYTE: u64 = 32;

/// The indexes of one group.
#[derive(Default)]
pub(crate) struct Search {
    /// Invariant: one for each stored definition.
    pub(crate) indexes: SortedMap<Box<[u8]>, Index>,
    coverage: Coverage,
    next_id: u64,
    /// There are indexes, and they have accounts. That follows from the stored definitions.
    pub is_charged: bool,
    /// Some account may not have finished its initial scan.
    is_scanning_accounts: bool,
    /// The memory limit of the running entry. A transaction hides it from its steps.
    memory_max: u64,
    /// The costs of the JSON documents that are being stored, in the order of `coverage`. It saves parsing them again.
    admitted: SortedMap<Box<[u8]>, Vec<Option<Cost>>>,
    /// The nanoseconds of indexing since `limit_growth` last added up the sizes.
    unchecked: usize,
    pub(crate) planned: Option<Box<Planned>>,
    /// The changed key that is being read, and the names of the indexes that have yet to read it.
    changed: (Box<[u8]>, Change),
    outdated: Vec<Arc<[u8]>>,
    /// Some index may not have finished its initial scan.
    pub(crate) is_building: bool,
    /// Some graph may lack a vector.
    pub(crate) is_graph_behind: bool,
    /// Replicas compare their replies to reads too.
    pub is_compared: bool,
    /// The searches of the running batch must be exact.
    is_exact: bool,
    /// The address after the running entry's body, by which a command can tell that it is the last.
    entry_end: usize,
    /// The read batch that had the last step, and those that take turns with it.
    read: Preparation,
    paused_reads: Vec<Preparation>,
    /// A read lacks only changed keys. Entries wait for those, or they could keep it waiting for ever.
    is_draining: bool,
    entry: Preparation,
    /// The keys that `FT.DROPINDEX DD` has yet to delete.
    deleting: Option<btree_map::IntoKeys<Key, u32>>,
    pub(crate) garbage: Vec<Box<dyn Send>>,
}

/// Counts estimated nanoseconds. It decides only where work is cut into steps, never a result.
pub(crate) struct Budget {
    pub(crate) spent: usize,
    limit: usize,
}

impl Budget {
    pub(crate) fn step() -> Budget {
        Budget { spent: 0, limit: STEP_NANOSECONDS }
    }
    fn unlimited() -> Budget {
        Budget { spent: 0, limit: usize::MAX }
    }
    /// Allows another step.
    fn renew(&mut self) {
        self.limit = self.spent + STEP_NANOSECONDS;
    }
    #[inline]
    fn spend(&mut self, nanoseconds: usize) {
        self.spent += nanoseconds;
    }
    #[inline]
    fn is_spent(&self) -> bool {
        self.limit <= self.spent
    }
}

/// Call it before the commands of an entry.
#[inline]
pub(crate) fn begin_entry(state: &mut State, body: &[u8]) {
    (state.local.search.is_exact, state.local.search.entry_end) = (true, body.as_ptr_range().end.addr());
    state.local.search.memory_max = state.entry.memory_max;
    if !state.local.search.indexes.is_empty() {
        catch_up(state);
    }
}

#[inline(never)]
fn catch_up(state: &mut State) {
    if level::METERING <= state.level && !state.local.search.is_charged {
        commands::begin_charging(state);
    }
    state.local.search.complete_accounts(&mut state.table);
    while CHANGES_MAX < state.table.changes_mut().keys.len() {
        state.local.search.refresh(&mut state.table, state.now, &mut Budget::step());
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

    fn add(&mut self, name: &[u8], schema: Schema, account: Option<Account>) {
        self.indexes.insert(name.into(), Index::new(self.next_id, schema.into(), account));
        self.next_id += 1;
        (self.is_building, self.is_graph_behind) = (true, true);
    }

    fn discard(&mut self, index: Index) {
        let charged = index.account.as_ref().map_or(0, Account::document_count);
        self.free(charged.max(index.resident_bytes() as usize >> 10), Box::new(index));
    }

    fn free(&mut self, size: usize, object: Box<dyn Send>) {
        if FREED_AT_ONCE_MAX < size && self.garbage.len() < GARBAGE_MAX {
            self.garbage.push(object);
        }
    }

    /// Call it after an index was added, planned or removed.
    fn follow_indexes(&mut self, table: &mut Table) {
        self.coverage =
            Coverage::new(self.indexes.iter().map(|(name, index)| (&name[..], &index.schema.prefixes[..])));
        let planned = self.planned.iter().map(|planned| &planned.schema);
        let schemas = self.indexes.values().map(|index| &*index.schema).chain(planned);
        table.changes_mut().follow(schemas.flat_map(|schema| schema.prefixes.iter().cloned()).collect());
        self.outdated.retain(|name| self.indexes.contains_key(&name[..]));
        self.is_charged = self.indexes.values().any(|index| index.account.is_some());
        table.index_bytes = self.charged_bytes();
    }

    fn clear(&mut self) {
        std::mem::take(&mut self.indexes).into_values().for_each(|index| self.discard(index));
        (self.paused_reads, self.is_draining) = Default::default();
        (self.read, self.entry, self.deleting, self.planned, self.outdated) = Default::default();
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
            } else if let Some(changed) = table.changes_mut().keys.pop_first() {
                self.outdated.extend(self.coverage.of(&changed.0).cloned());
                self.changed = changed;
            } else {
                break;
            }
        }
        self.is_current(table)
    }

    /// Without a memory limit, or below `level::METERING`, many indexes over the same documents can take a thousand times their size.
    /// A node must still start, so that they can be dropped. No reply changes, because a command first completes its index.
    pub(crate) fn limit_growth(&mut self, table: &Table, nanoseconds: usize) {
        self.unchecked += nanoseconds;
        if self.unchecked < 16 * STEP_NANOSECONDS {
            return;
        }
        self.unchecked = 0;
        let bytes_max =
            (UNCHARGED_BYTES_MIN + UNCHARGED_BYTES_PER_RECORD_BYTE * table.memory()).max(self.memory_max);
        if bytes_max < self.indexes.values().map(Index::resident_bytes).sum() {
            let unused = self.indexes.values_mut().filter(|index| index.demand == Demand::Unused);
            let contents: Vec<Index> = unused.map(Index::suspend).collect();
            contents.into_iter().for_each(|index| self.discard(index));
        }
    }

    #[inline]
    pub(crate) fn is_current(&self, table: &mut Table) -> bool {
        self.outdated.is_empty() && table.changes_mut().keys.is_empty()
    }

    pub(crate) fn grow_graph(&mut self) -> bool {
        for vectors in self.indexes.values_mut().flat_map(Index::all_vectors) {
            self.garbage.extend(vectors.take_stale_graph().map(|graph| Box::new(graph) as Box<dyn Send>));
            if vectors.grow_graph() {
                return true;
            }
        }
        // An initial scan adds vectors without reporting changes.
        self.is_graph_behind = self.is_building;
        false
    }
}
