//! The `FT.*` commands, and the work on the `indexes` that log entries cause.
//!
//! - `commands` runs the commands, and stores the definitions of indexes. `aliases` are other names for them.
//! - `admission` counts indexes against the limits on memory and work.
//! - `prepare` lets the agent that drives the store run searches in bounded steps.
//! - `savepoint` undoes a transaction's changes of indexes.

mod admission;
mod aliases;
pub(crate) mod commands;
pub(crate) mod prepare;
mod savepoint;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use admission::{JSON_INDEXING, admit_record, is_indexed, run_charged};
pub(crate) use commands::{
    creating_commands, definitions, drop_all, prefixes_of, reload, replace_definition, restore, run,
    work_step,
};
pub use prepare::{BatchKind, Prepared};
pub(crate) use savepoint::Savepoint;

use super::indexes::Budget;
use super::indexes::scan::Pass;
use super::state::State;
use quorate_core::base::level;
use quorate_core::machine::quota::Eviction;

/// With more unindexed keys than this, an entry indexes some itself. A host that prepares its entries keeps
/// far fewer.
const CHANGES_MAX: usize = 64 << 10;

/// Prepares the indexes for a log entry. Call it before the entry's commands.
#[inline]
pub(crate) fn begin_entry(state: &mut State, body: &[u8]) {
    (state.local.search.is_exact, state.local.search.entry_end) = (true, body.as_ptr_range().end.addr());
    state.local.search.memory_max = state.entry.memory_max;
    state.local.search.refuses_excess = level::V6 <= state.level;
    if !state.local.search.indexes.is_empty() {
        catch_up(state);
    }
}

/// Updates the indexes after the records were rolled back to a savepoint. `has_changed` says whether an index
/// was added or removed since.
pub(crate) fn after_undo(state: &mut State, has_changed: bool) {
    if has_changed {
        restore(state);
        state.local.search.complete_accounts(&mut state.table, Pass::ExactCharges);
    } else if state.local.search.is_charged {
        state.local.search.charge_changes(&mut state.table);
    }
}

/// Brings the accounts to a state on which all replicas agree, under the rules of the current feature level.
/// Also indexes changed keys if too many are waiting.
#[inline(never)]
fn catch_up(state: &mut State) {
    if level::V5 <= state.level && state.local.search.has_old_charges {
        commands::lower_charges(state);
    } else if level::V4 <= state.level && !state.local.search.is_charged {
        commands::begin_charging(state);
    }
    // Eviction, and the check for a node that is out of memory, use the memory total directly, so they need
    // exact charges.
    let is_exact = state.entry.eviction.policy != Eviction::Never
        || state.entry.is_full
        || state.local.search.needs_exact_charges.get();
    state
        .local
        .search
        .complete_accounts(&mut state.table, if is_exact { Pass::ExactCharges } else { Pass::Charges });
    while CHANGES_MAX < state.table.changes_mut().keys.len() {
        state.local.search.refresh(&mut state.table, state.now, &mut Budget::blocking());
    }
}
