//! [`Value`]: reads a string or a field, whether it is stored in its record or in chunks. `types::blob`
//! describes the chunks.

use crate::table::Table;
use crate::table::chunks::chunk;
use quorate_core::base::level;
use quorate_resp::blob::CHUNK_BYTES;
use quorate_resp::blob::{Part, Reference};
use std::borrow::Cow;

/// A stored value or an argument, large or not.
#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Inline(&'a [u8]),
    Large(Reference<'a>),
}

impl<'a> Value<'a> {
    /// Interprets the bytes of a string, a field or an argument at a feature level.
    #[inline]
    pub fn of(stored: &'a [u8], level: u64) -> Value<'a> {
        Reference::parse(stored).filter(|_| level::V3 <= level).map_or(Value::Inline(stored), Value::Large)
    }
    pub fn len(self) -> usize {
        match self {
            Value::Inline(bytes) => bytes.len(),
            Value::Large(reference) => reference.len(),
        }
    }
    /// Returns the chunk at `index`, or `None` after the last. All but the last have `CHUNK_BYTES`, except in
    /// a string that was edited.
    pub fn chunk(self, table: &'a Table, index: usize) -> Option<&'a [u8]> {
        match self {
            Value::Inline(bytes) => bytes.chunks(CHUNK_BYTES).nth(index),
            Value::Large(reference) => read(table, reference.part(index)?),
        }
    }
    pub fn chunks(self, table: &'a Table) -> impl Iterator<Item = &'a [u8]> {
        (0..).map_while(move |index| self.chunk(table, index))
    }
    /// The whole value in one piece.
    #[inline]
    pub fn bytes(self, table: &'a Table) -> Cow<'a, [u8]> {
        match self {
            Value::Inline(bytes) => bytes.into(),
            Value::Large(_) => Vec::from_iter(self.chunks(table)).concat().into(),
        }
    }
    /// Copies the bytes from `start` on to the front of `out`, as far as the value has any.
    #[inline]
    pub fn read_at(self, table: &Table, start: usize, out: &mut [u8]) {
        let (range, mut out) = (start..start + out.len(), out.iter_mut());
        let mut copy = |bytes: Option<&[u8]>| {
            bytes.into_iter().flatten().zip(&mut out).for_each(|(from, to)| *to = *from)
        };
        match self {
            Value::Inline(bytes) => copy(bytes.get(start..)),
            Value::Large(reference) => reference
                .covering(range)
                .for_each(|(_, part, within)| copy(read(table, part).map(|it| &it[within]))),
        }
    }
    pub fn equals(self, table: &'a Table, bytes: &[u8]) -> bool {
        self.len() == bytes.len()
            && self.chunks(table).try_fold(bytes, <[u8]>::strip_prefix).is_some_and(<[u8]>::is_empty)
    }
}

pub(crate) fn read(table: &Table, part: Part) -> Option<&[u8]> {
    chunk(table, part.chunk)?.get(..part.len)
}
