//! Lets a small edit of a large string change a chunk without copying it.
//!
//! The chunk *moves* to a new id and is changed there. A reader may still have the old id, so a *delta* under
//! that id says where the chunk went and which bytes were overwritten. It lasts as long as the hold on a copied
//! chunk would (`collect`).
//!
//! ```text
//! PREFIX · d · old id u64     new id u64 · (offset u32 · length u32 · the bytes before the edit)...
//! ```

use super::{next_id, set_next_id};
use crate::commands::state::State;
use crate::commands::views::blob::read;
use crate::table::Table;
use crate::table::chunks::{DELTA, PREFIX, chunk, chunk_key};
use crate::table::record::View;
use bytes::{Buf, BufMut};
use quorate_core::base::Stamp;
use quorate_resp::blob::{GRACE_MS, Part};
use std::ops::Range;

/// A longer delta would save little against a copy.
const BYTES_MAX: usize = 4 << 10;
/// Each move raises the id's remainder by one, and a chunk with the highest remainder is copied. So a reader
/// follows fewer deltas than this.
const CHAIN_MAX: u64 = 64;

fn key_of(id: u64) -> [u8; PREFIX.len() + 9] {
    let mut key = chunk_key(id);
    key[PREFIX.len()] = DELTA;
    key
}

fn find(table: &Table, id: u64) -> Option<&[u8]> {
    let key = key_of(id);
    let View::String(delta) = table.find(table.place(&key), &key)?.view() else { return None };
    Some(delta)
}

/// Moves a chunk that only one value has, before `within` is overwritten. Returns the new id, or `None` if the
/// chunk must be copied.
pub(super) fn move_chunk(state: &mut State, part: Part, within: &Range<usize>) -> Option<u64> {
    let old = read(&state.table, part).map(|_| part.chunk)?;
    let (blobs, remainder) = (state.table.blobs(), (old + 1) % CHAIN_MAX);
    if remainder == 0 || BYTES_MAX < 2 * within.len() || blobs.is_held(old) || blobs.has_dead_bytes(old) {
        return None;
    }
    let (id, key) = (next_id(state)?.next_multiple_of(CHAIN_MAX) + remainder, chunk_key(old));
    let record = state.table.take(state.table.place(&key), &key)?;
    state.put_record(&chunk_key(id), record);
    set_next_id(state, id + 1);
    let (key, deadline) = (key_of(old), Stamp(state.now.0.saturating_add(GRACE_MS).min(i64::MAX as u64)));
    state.put_string(state.table.place(&key), &key, &id.to_le_bytes(), deadline);
    state.entry.edits.note_move(old, id);
    Some(id)
}

/// Call it before `within` is overwritten in a chunk that the running edits own. If the chunk has moved, this adds
/// the present bytes to its delta. Returns false if the delta has no space for them.
pub(super) fn keep_bytes(state: &mut State, id: u64, within: &Range<usize>) -> bool {
    let Some(old) = state.entry.edits.origin(id) else { return true };
    let has_space = find(&state.table, old).is_some_and(|delta| delta.len() + within.len() <= BYTES_MAX);
    let Some(bytes) = chunk(&state.table, id).filter(|_| has_space) else { return false };
    let (key, before) = (key_of(old), smallvec::SmallVec::<[u8; 16]>::from_slice(&bytes[within.clone()]));
    state.table.update(state.table.place(&key), &key, |record| {
        if let Some((delta, _)) = record.string_mut() {
            delta.put_u32_le(within.start as u32);
            delta.put_u32_le(before.len() as u32);
            delta.put_slice(&before);
        }
    });
    true
}

/// The bytes that a part had before its chunk moved, unless a delta has expired.
#[cold]
pub(super) fn rebuild(table: &Table, part: Part) -> Option<Vec<u8>> {
    let (mut id, mut edits) = (part.chunk, Vec::new());
    let mut bytes = loop {
        if let Some(bytes) = chunk(table, id) {
            break bytes.to_vec();
        }
        let mut delta = find(table, id)?;
        id = delta.try_get_u64_le().ok().filter(|next| id < *next)?;
        while let (Ok(at), Ok(len)) = (delta.try_get_u32_le(), delta.try_get_u32_le()) {
            edits.push((at as usize, delta.split_off(..len as usize)?));
        }
    };
    for (at, before) in edits.into_iter().rev() {
        bytes.get_mut(at..at + before.len())?.copy_from_slice(before);
    }
    (part.len <= bytes.len()).then_some(bytes)
}

/// Stores a moved chunk under its old id again, so that a hold can keep it for longer than its delta lasts.
pub(super) fn restore(state: &mut State, part: Part) {
    let key = chunk_key(part.chunk);
    if state.table.peek(state.table.place(&key), &key).is_none()
        && let Some(bytes) = rebuild(&state.table, part)
    {
        state.measure(bytes.len() as u64 / 4);
        state.put_string(state.table.place(&key), &key, &bytes, Stamp::ZERO);
        state.table.relieve();
    }
}
