//! [`Savepoint`]: rolls the state back, for a transaction, a script or a write that is refused after it has run. It is in this module because the search indexes must be rolled back with the records, and because they can refuse such a write.

use crate::commands::state::State;
use crate::commands::types::crdt;
use crate::table::undo;

/// A point to which records, watches, indexes and events can be rolled back.
#[must_use]
pub(crate) struct Savepoint {
    pub table: undo::Savepoint,
    /// The number of events at the savepoint, and whether one had been lost by then.
    events: (usize, bool),
    /// `Search::generation` at the savepoint, which shows whether an index was added or removed since.
    index_generation: u64,
    crdt: Option<Box<crdt::Savepoint>>,
}

impl Savepoint {
    #[inline]
    pub fn new(state: &mut State) -> Savepoint {
        let events = &state.local.events;
        Savepoint {
            events: (events.position(), events.has_lost()),
            index_generation: state.local.search.generation,
            crdt: state.crdt.as_ref().map(|replica| replica.savepoint()),
            table: state.table.savepoint(),
        }
    }

    #[cold]
    pub fn undo(self, state: &mut State) {
        let has_changes = state.table.has_changes_since(&self.table);
        state.table.undo_changes(self.table);
        state.local.events.truncate(self.events.0, self.events.1);
        self.crdt.into_iter().for_each(|savepoint| savepoint.undo(state, has_changes));
        super::after_undo(state, state.local.search.generation != self.index_generation);
    }
}
