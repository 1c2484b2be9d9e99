//! Code that the commands on *collections* share: lists, sets, sorted sets, streams and large hashes.
//!
//! A small collection is one record. Beyond 128 elements or 8 KiB, a collection becomes a tree of *pages* of
//! about that size. A write changes only the pages on one path through the tree, and a snapshot, a digest or
//! a state transfer handles a few pages at a time. A hash gets pages beyond 128 fields, or beyond 256 KiB in
//! several fields.
//!
//! A large hash that was written below feature level 3 stays one record until a field of it is set. That one
//! write moves all its fields into pages, and takes time in proportion to their number.

pub(crate) mod args;
pub(crate) mod editor;
pub(crate) mod pass;
pub(crate) mod random;
pub(crate) mod separators;

use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::table::collection::tree::Reader;
use crate::table::collection::{Type, of_type};
use editor::Editor;
use quorate_core::base::level;
use std::cmp::Ordering;
use std::ops::Range;

/// A command that visits more elements than this visits them in the order of their pages. Changing it needs a
/// new feature level.
const UNSORTED_MAX: usize = 1024;

/// Whether a command on `count` elements sorts them first, so that it need not load a page from disk for
/// each.
pub(crate) fn sorts(count: usize, level: u64) -> bool {
    UNSORTED_MAX < count && level::V6 <= level
}

/// Leaves the items that would have these ranks if all were sorted, in their order. `compare` must find no
/// two items equal, so that the result does not depend on the sorting algorithm.
pub(crate) fn sort_ranks<T>(items: &mut Vec<T>, ranks: Range<usize>, compare: impl Fn(&T, &T) -> Ordering) {
    if ranks.end < items.len() {
        items.select_nth_unstable_by(ranks.end, &compare);
        items.truncate(ranks.end);
    }
    if (1..items.len()).contains(&ranks.start) {
        items.select_nth_unstable_by(ranks.start, &compare);
    }
    items.drain(..ranks.start.min(items.len()));
    items.sort_unstable_by(&compare);
}

/// The collection at `key`, which must be of this type.
pub(crate) fn read<'s>(state: &'s State, key: &[u8], kind: Type) -> Result<Option<Reader<'s>>, CommandError> {
    state.look(key).map(|record| Ok(Reader::new(&state.table, of_type(record, kind)?))).transpose()
}

/// Opens the first of the keys that exists, and begins a reply of `reply_len` elements with the key's name.
/// Replies with null if no key exists.
pub(crate) fn begin_pop<'a, 'k: 'a>(
    state: &'a mut State,
    mut keys: impl Iterator<Item = &'k [u8]>,
    kind: Type,
    reply_len: usize,
    reply: &mut Reply<'_>,
) -> Result<Option<Editor<'a>>, CommandError> {
    let Some(key) = keys.find(|key| state.look(key).is_some()) else {
        reply.null_array();
        return Ok(None);
    };
    let editor = Editor::open(state, key, kind)?;
    reply.array(reply_len);
    reply.bulk(quorate_resp::database::name(key));
    Ok(Some(editor))
}

/// Refuses a pop of `count` elements whose reply could not be delivered, because that would lose them. `bytes` is the sum of their sizes.
#[inline]
pub(crate) fn admit_pop(state: &mut State, count: usize, has_scores: bool, bytes: usize) -> Outcome {
    // Add the overhead that `Reply` counts for each element.
    let bytes = bytes + count * (24 + 64 * usize::from(has_scores));
    state.entry.reserve.admit(bytes, state.level).inspect_err(|_| state.measure(bytes as u64))
}
