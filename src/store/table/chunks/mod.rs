//! The hidden records that hold the chunks of large values. All have the key prefix `PREFIX`, followed by a
//! byte for their kind.

pub(crate) mod index;
pub(crate) mod packed;
pub(crate) mod summaries;

use super::Table;
use super::record::{Record, View};
use quorate_resp::blob::Reference;

/// Not UTF-8, so that no class prefix matches it.
pub(crate) const PREFIX: &[u8; 16] = b"\xffblob\xff\x31\xc7\x8a\x4e\xd0\x6b\x95\x22\xf8\x5d";

const CHUNK: u8 = b'c';

/// The list of the chunks of an unfinished upload.
pub(crate) const UPLOAD: u8 = b'u';

/// A list of chunks that are kept for readers after their value was deleted.
pub(crate) const HOLD: u8 = b'h';
/// What a chunk had before it was edited under a new id (`blob::deltas`).
pub(crate) const DELTA: u8 = b'd';
/// A block of a cache's usage records (`commands::execute::eviction`).
pub(crate) const USES: u8 = b'r';

pub(crate) fn chunk_key(id: u64) -> [u8; PREFIX.len() + 9] {
    let mut key = [CHUNK; PREFIX.len() + 9];
    key[..PREFIX.len()].copy_from_slice(PREFIX);
    key[PREFIX.len() + 1..].copy_from_slice(&id.to_le_bytes());
    key
}

#[inline]
pub(crate) fn is_chunk(key: &[u8]) -> bool {
    key.len() == PREFIX.len() + 9 && key.starts_with(PREFIX) && key[PREFIX.len()] == CHUNK
}

pub(crate) fn chunk(table: &Table, id: u64) -> Option<&[u8]> {
    let key = chunk_key(id);
    match table.find(table.place(&key), &key)?.view() {
        View::String(bytes) => Some(bytes),
        _ => None,
    }
}

/// The reference that a record holds as its string.
pub(crate) fn reference_in(record: &Record) -> Option<Reference<'_>> {
    match record.cached_view()? {
        View::String(bytes) => Reference::parse(bytes),
        _ => None,
    }
}
