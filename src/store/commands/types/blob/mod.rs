//! Stores large values in chunks. A [`Value`] reads a value, and a [`Builder`] makes one.
//!
//! *Chunks* are hidden records of at most 64 KiB, which are spread over the buckets like any keys. So each
//! step of a snapshot, digest or state transfer stays bounded. A string or a field holds only a *reference*,
//! the list of its chunks (`resp::blob`). A *part* is one item of that list, and a *window* is a byte range
//! of a reference.
//!
//! The bytes that a reference covers never change once a reader can have it (`state::edits`), and a chunk's id is
//! never reused. A reference therefore identifies one version of a value, and copies share their chunks. The
//! table counts the references to each chunk (`index`), and `collect` frees the unused ones.
//!
//! ```text
//! PREFIX                          the next chunk id, in a record of `Kind::Counter`
//! PREFIX · c · id u64             a chunk
//! PREFIX · d · id u64             what an edited chunk had under this id (`deltas`); it expires
//! PREFIX · u · node · upload id   a reference to the chunks of an upload so far (`upload`); it expires
//! PREFIX · h · hash               a hold: a reference that keeps chunks for readers; it expires
//! PREFIX · p · id u64 · page u64  a page of a collection (`collection::pages`)
//! ```
//! Changing a limit of this module needs a new feature level.

pub(crate) mod collect;
mod deltas;

use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::builder::Builder;
use crate::commands::state::{State, as_string};
use crate::commands::views::blob::{Value, read};
use crate::error::{CommandError, Outcome};
use crate::table::chunks::{PREFIX, chunk, chunk_key, reference_in};
use crate::table::record::Kind;
use crate::table::{Place, Table};
use quorate_core::base::{Stamp, level};
use quorate_core::limits::{ARGUMENT_BYTES_MAX, BULK_BYTES_MAX};
use quorate_resp::batch::{Args, Command};
pub(crate) use quorate_resp::blob::CHUNK_BYTES;
use quorate_resp::blob::{Part, Reference, Window, is_reference, mark_values};
use std::borrow::Cow;
use std::ops::Range;

/// The only field of the record that holds the next chunk id.
const NEXT_ID: &[u8] = b"next";
static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

impl Builder {
    pub fn push(&mut self, state: &mut State, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - self.tail.len()));
            if head.len() == CHUNK_BYTES {
                self.parts.push(put_chunk(state, head));
            } else {
                self.tail.extend_from_slice(head);
                if self.tail.len() == CHUNK_BYTES {
                    self.flush(state);
                }
            }
            bytes = rest;
        }
    }
    /// Appends `count` zero bytes. All full chunks of zeros share one stored chunk.
    pub fn push_zeros(&mut self, state: &mut State, count: usize) {
        let first = count.min((CHUNK_BYTES - self.tail.len()) % CHUNK_BYTES);
        self.push(state, &ZEROS[..first]);
        let (full, last) = ((count - first) / CHUNK_BYTES, (count - first) % CHUNK_BYTES);
        if 0 < full {
            self.parts.extend(std::iter::repeat_n(put_chunk(state, &ZEROS), full));
        }
        self.push(state, &ZEROS[..last]);
    }
    /// Appends the bytes of `value` from `start` to `end`. Chunks that lie within them are shared, not copied.
    pub fn push_range(&mut self, state: &mut State, value: Value<'_>, start: usize, end: usize) {
        let window = match value {
            _ if end <= start => return,
            Value::Inline(bytes) => return self.push(state, &bytes[start..end]),
            Value::Large(reference) => reference.whole().slice(start, end - start),
        };
        let (mut skip, mut left) = (window.skip, window.len);
        for part in window.reference.parts() {
            let len = left.min(part.len - skip);
            if len == part.len && (self.tail.is_empty() || CHUNK_BYTES < self.tail.len() + len) {
                self.flush(state);
                self.push_part(state, part);
            } else {
                let bytes = copy(&state.table, part);
                self.push(state, &bytes[skip..skip + len]);
            }
            (skip, left) = (0, left - len);
        }
    }
    /// Returns the bytes to store as a string or a field: a reference, or the value itself if it is short.
    pub fn finish(mut self, state: &mut State) -> Vec<u8> {
        if self.parts.is_empty() && !is_reference(&self.tail) {
            return self.tail;
        }
        self.flush(state);
        Reference::encode(self.parts)
    }

    fn push_part(&mut self, state: &mut State, part: Part) {
        if self.parts.last().is_some_and(|last| last.len + part.len <= CHUNK_BYTES) {
            self.tail = copy(&state.table, part);
            self.flush(state);
        } else {
            self.parts.push(part);
        }
    }
    /// Stores the tail as a new part, or appends it to the last part if it fits.
    fn flush(&mut self, state: &mut State) {
        if self.tail.is_empty() {
            return;
        }
        let part = match self.parts.pop_if(|last| last.len + self.tail.len() <= CHUNK_BYTES) {
            Some(last) => extend(state, last, &self.tail),
            None => put_chunk(state, &self.tail),
        };
        self.parts.push(part);
        self.tail.clear();
    }
}

/// Appends to a part. If the part covers its whole chunk, the chunk grows in place. That is safe because
/// other references cover only the chunk's old bytes.
fn extend(state: &mut State, part: Part, more: &[u8]) -> Part {
    if chunk(&state.table, part.chunk).is_none_or(|bytes| bytes.len() != part.len) {
        return put_chunk(state, &[&copy(&state.table, part), more].concat());
    }
    let key = chunk_key(part.chunk);
    state.table.update(state.table.place(&key), &key, |record| {
        record.string_mut().into_iter().for_each(|(bytes, _)| bytes.extend_from_slice(more));
    });
    Part { len: part.len + more.len(), ..part }
}

/// The bytes of a part. Only a reference that was forged below feature level 3 can lack its chunk, which then reads as zeros.
pub(crate) fn copy(table: &Table, part: Part) -> Vec<u8> {
    read(table, part).map_or_else(|| vec![0; part.len], <[u8]>::to_vec)
}

/// Returns the bytes of a window, as one slice per chunk. Returns `None` if a chunk is gone.
pub(crate) fn pieces<'t>(table: &'t Table, window: Window<'_>) -> Option<Vec<Cow<'t, [u8]>>> {
    let window = window.slice(0, window.len);
    let (mut skip, mut left) = (window.skip, window.len);
    let piece = |part: Part| {
        let start = std::mem::take(&mut skip);
        let range = start..start + left.min(part.len - start);
        left -= range.len();
        match read(table, part) {
            Some(bytes) => Some(bytes[range].into()),
            None => deltas::rebuild(table, part).map(|bytes| bytes[range].to_vec().into()),
        }
    };
    window.reference.parts().map(piece).collect()
}

/// Passes the bytes in `range` of the string at `key`, as far as they exist, to `visit` in pieces, until it
/// returns false. The chunks that it loads from disk do not pile up.
pub(crate) fn visit(
    state: &mut State,
    key: &[u8],
    range: Range<usize>,
    mut visit: impl FnMut(&[u8]) -> bool,
) {
    let record = state.table.find(state.table.place(key), key).filter(|it| !it.is_expired(state.now));
    match Value::of(record.and_then(|it| as_string(it).ok()).unwrap_or_default(), state.level) {
        Value::Inline(bytes) => _ = visit(&bytes[range.start.min(bytes.len())..range.end.min(bytes.len())]),
        Value::Large(reference) => {
            for (_, part, within) in Vec::from_iter(reference.covering(range)) {
                if !visit(&read(&state.table, part).unwrap_or(&ZEROS)[within]) {
                    break;
                }
                state.table.relieve_scan();
            }
        }
    }
    state.table.relieve_scan();
}

/// Overwrites bytes of the large string at `key`, which must cover them. It replaces only the parts that change.
pub(crate) fn patch(state: &mut State, (place, key): (Place, &[u8]), mut start: usize, mut bytes: &[u8]) {
    while !bytes.is_empty()
        && let Some(record) = state.table.find(place, key)
        && let Some(reference) = reference_in(record)
    {
        let Some((index, part, within)) = reference.covering(start..start + bytes.len()).next() else {
            return;
        };
        let (head, rest) = bytes.split_at(within.len());
        (start, bytes) = (start + head.len(), rest);
        let id = editable(state, part, &within);
        let name = chunk_key(id);
        state.table.update(state.table.place(&name), &name, |chunk| {
            chunk
                .string_mut()
                .into_iter()
                .for_each(|(all, at)| all[at..][within.clone()].copy_from_slice(head));
        });
        if id != part.chunk {
            state.table.update(place, key, |record| {
                if let Some((all, at)) = record.string_mut() {
                    Reference::set_chunk(&mut all[at..], index, id);
                }
            });
        }
    }
}

/// Returns the id of a chunk with the bytes of `part`, in which `within` may be overwritten: its own, or a new one.
fn editable(state: &mut State, part: Part, within: &Range<usize>) -> u64 {
    if !state.table.blobs().is_shared(part.chunk) {
        if state.entry.edits.owns(part.chunk) && deltas::keep_bytes(state, part.chunk, within) {
            return part.chunk;
        }
        if let Some(id) = deltas::move_chunk(state, part, within) {
            assert!(deltas::keep_bytes(state, id, within), "a new delta has space for one edit");
            return id;
        }
    }
    let copied = put_chunk(state, &copy(&state.table, part));
    state.entry.edits.note_new(copied.chunk);
    state.measure(copied.len as u64 / 4);
    copied.chunk
}

/// Stores a chunk under a new id.
pub(crate) fn put_chunk(state: &mut State, bytes: &[u8]) -> Part {
    let id = next_id(state).unwrap_or(0);
    set_next_id(state, id + 1);
    let key = chunk_key(id);
    state.put_string(state.table.place(&key), &key, bytes, Stamp::ZERO);
    let recent = state.table.blobs_mut().recent_mut();
    recent.fresh.insert(id);
    recent.unchecked += 1;
    Part { chunk: id, len: bytes.len() }
}

/// Returns the next chunk id, or `None` if the group has never had a chunk.
pub(crate) fn next_id(state: &State) -> Option<u64> {
    let fields = state.look_object(PREFIX, Kind::Counter).ok()??;
    Some(u64::from_le_bytes(fields.get(state.table.field_mark(NEXT_ID), NEXT_ID)?.try_into().ok()?))
}

pub(crate) fn set_next_id(state: &mut State, id: u64) {
    if state.look_object(PREFIX, Kind::Counter).is_err() {
        state.remove(PREFIX);
    }
    state.put_object_field(PREFIX, Kind::Counter, NEXT_ID, &id.to_le_bytes());
}

/// Fails if a client's value could be mistaken for a reference. `upload` has already checked the values of an
/// uploaded command.
#[inline(always)]
pub(crate) fn admit(state: &State, command: &Command<'_>) -> Outcome {
    let is_forged = command.op.may_grow()
        && command.args().any(is_reference)
        && mark_values(command.op, command.args()).any(|(arg, is_value)| is_value && is_reference(arg));
    if is_forged && state.entry.staged.is_none() && level::V3 <= state.level {
        return Err(CommandError::ReservedValue);
    }
    Ok(())
}

/// FETCH window.
pub(crate) fn fetch(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let window = Window::parse(next(&mut args)?).ok_or(CommandError::Syntax)?;
    reply.joined('=', &pieces(&state.table, window).ok_or(CommandError::ValueGone)?);
    Ok(())
}

/// The longest key, field or member in a script's call or a `RESTORE` payload.
pub(crate) fn name_bytes_max(level: u64) -> usize {
    if level < level::V5 { BULK_BYTES_MAX } else { ARGUMENT_BYTES_MAX }
}
