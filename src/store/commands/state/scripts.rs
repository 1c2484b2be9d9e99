//! Names the hidden record that holds a group's loaded scripts, and keeps a copy of it for undoing a log
//! entry. `commands::scripts::cache` has the record's format.

use super::State;
use crate::table::Table;
use crate::table::chunks::PREFIX;
use crate::table::record::Record;

/// The key of the record that holds the loaded scripts.
pub(crate) fn cache_key() -> Vec<u8> {
    [&PREFIX[..], b"lua"].concat()
}

/// The record of loaded scripts as it was before the running entry first changed it. Savepoints do not undo
/// what `EVAL` loads, so an entry that may be undone as a whole needs this copy.
///
/// The outer `Option` is `None` until the first change. The inner one is `None` if there was no record.
#[derive(Default)]
pub(crate) struct Original(Option<Option<Record>>);

impl Original {
    /// Puts the original record back. Call it after the table has returned to the entry's savepoint.
    pub fn restore(self, table: &mut Table) {
        if let Some(record) = self.0 {
            let place = table.place(&cache_key());
            table.remove(place, &cache_key());
            record.into_iter().for_each(|record| table.insert(place, record));
        }
    }
}

/// Saves the record as the `Original`, if one is wanted and this is the entry's first change to it.
pub(crate) fn before_change(state: &mut State) {
    if let Some(Original(record @ None)) = &mut state.local.original_scripts {
        *record = Some(state.table.peek(state.table.place(&cache_key()), &cache_key()).cloned());
    }
}
