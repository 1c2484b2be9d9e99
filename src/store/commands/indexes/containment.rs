//! Turns a panic in derived state, such as a search index, into an error. Any other panic must still end the
//! node, because the replicated state may be half changed.
//!
//! What a failure leads to:
//!
//! - a value has the wrong type or length: the document is stored, but left out of the index.
//! - a panic in the stemmer: the word is indexed and found unstemmed.
//! - a panic while indexing: the document is left out until it changes; a half-changed index is built again.
//! - a failure in a vector graph: the field is searched exactly.
//! - a panic while searching: that command fails.
//!
//! In `FT.INFO`, `Index Errors` counts the documents that are left out now, and gives the reason for the one
//! with the greatest key. The other counters of panics are under `internal errors`. They belong to one
//! replica, so they are omitted in a Byzantine-tolerant group and from a command that goes through the log.
//!
//! A node logs its first, second, fourth, eighth panic and so on. After 16 rebuilds, searches of the index
//! fail until the node restarts. `FT.DROPINDEX DD` deletes the same documents on all replicas regardless.

use crate::values::Unreadable;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// Whether the store would recover from a panic of this thread now. If so, a panic hook must return instead
/// of ending the process.
pub fn is_panic_contained() -> bool {
    IS_CONTAINED.get()
}

/// Runs `body`, and returns `None` if it panics. `body` must not change replicated state, and the caller must
/// discard anything that it may have left half changed.
pub(crate) fn contain<T>(body: impl FnOnce() -> T) -> Option<T> {
    let outer = IS_CONTAINED.replace(true);
    let result = catch_unwind(AssertUnwindSafe(body));
    IS_CONTAINED.set(outer);
    result.map_err(|payload| payload.downcast::<Unreadable>().map(|value| value.raise())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_nest_and_end_with_a_panic() {
        let nested = contain(|| (contain::<()>(|| panic!("injected")), is_panic_contained()));
        assert_eq!((nested, is_panic_contained()), (Some((None, true)), false));
    }
}
