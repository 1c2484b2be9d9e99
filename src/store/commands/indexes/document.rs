//! [`Document`]: the part of a record that a search index keeps. It has one *cell* for each field, with the field's encoded value. Long texts and exact vectors stay in the record alone.
//!
//! ```text
//! data    the start of each field's cell as u32 · cell...
//! cell    nothing, or flags u8 and then:   terms     count · size · [digest 16] · [first] · id...
//!                                          numbers   f64...
//! first   0 if it equals the first term, or else its length plus 1 and its bytes
//! ```
//! Other numbers are LEB128.

use super::account::Cost;
use quorate_core::base::Stamp;
use std::sync::Arc;

pub(super) type Key = Arc<[u8]>;
pub(super) type Fingerprint = [u8; 16];

/// The kind of a cell's value, in the bits `KIND` of its flags.
pub(super) const NULL: u8 = 1;
pub(super) const TERMS: u8 = 2;
pub(super) const NUMBERS: u8 = 3;
pub(super) const VECTOR: u8 = 4;
const KIND: u8 = 0x07;
/// The first string is a plain value, and not an element of an array.
pub(super) const IS_PLAIN: u8 = 0x08;
/// The field sorts as a JSON null, or by the text of a JSON array, instead of by its indexed value.
pub(super) const SORTS_AS_NULL: u8 = 0x10;
pub(super) const SORTS_AS_ARRAY: u8 = 0x20;
/// The cell has the optional part `digest`, or `first`.
pub(super) const HAS_DIGEST: u8 = 0x40;
pub(super) const HAS_FIRST: u8 = 0x80;

#[derive(Clone)]
pub(crate) struct Document {
    pub key: Key,
    pub data: Arc<[u8]>,
    /// When the record, or the next of its fields, expires. Zero if nothing does.
    pub deadline: Stamp,
    /// A hash of the record that the document was read from. All zeros if that record keeps parts of its
    /// value in other records.
    pub fingerprint: Fingerprint,
    /// The document's memory charge and indexing work. Zero unless the index has the charges of
    /// `level::V5`.
    pub cost: Cost,
    /// The weighted number of words, without stop words.
    pub length: u32,
    /// The weighted occurrences of its most frequent term.
    pub highest: u32,
}

impl Document {
    /// The last time at which the record shows the fields that were indexed.
    pub fn valid_until(&self) -> Stamp {
        Stamp(self.deadline.0.checked_sub(1).unwrap_or(u64::MAX))
    }

    #[inline]
    pub fn value(&self, field: usize) -> Value<'_> {
        Value::of(cell(&self.data, field))
    }

    /// `SORTS_AS_NULL`, `SORTS_AS_ARRAY` or 0.
    #[inline]
    pub fn sorts_as(&self, field: usize) -> u8 {
        sorts_as(cell(&self.data, field))
    }
}

/// The cell of a field. Empty `data` has only empty cells.
#[inline]
pub(super) fn cell(data: &[u8], field: usize) -> &[u8] {
    let start =
        |at: usize| data.as_chunks::<4>().0.get(at).map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize);
    &data[start(field)..if 4 * (field + 1) < start(0) { start(field + 1) } else { data.len() }]
}

#[inline]
pub(super) fn sorts_as(cell: &[u8]) -> u8 {
    cell.first().map_or(0, |flags| flags & (SORTS_AS_NULL | SORTS_AS_ARRAY))
}

#[derive(Clone, Copy)]
pub(crate) enum Value<'a> {
    Missing,
    /// Like `Missing`, except to `ismissing`.
    Null,
    Terms(Terms<'a>),
    /// At least one number.
    Numbers(Numbers<'a>),
    /// The vector itself is in the field's column.
    Vector,
}

/// The words or tags of a cell, as ids in the dictionary.
#[derive(Clone, Copy, Default)]
pub(crate) struct Terms<'a> {
    pub count: usize,
    /// The size that `cost::Sizes` counts for this value.
    pub size: usize,
    /// A digest of all the field's strings, if they are long.
    pub digest: Option<&'a Fingerprint>,
    /// The first string as it was written.
    pub first: First<'a>,
    /// Whether that string is a plain value instead of an element of an array.
    pub is_plain: bool,
    ids: &'a [u8],
}

/// Where to find a field's first string: only in the record, in the dictionary as the first term, or in the
/// cell.
#[derive(Clone, Copy, Default)]
pub(crate) enum First<'a> {
    #[default]
    InRecord,
    IsFirstTerm,
    Text(&'a [u8]),
}

#[derive(Clone, Copy)]
pub(crate) struct Numbers<'a>(&'a [[u8; 8]]);

impl<'a> Numbers<'a> {
    pub fn len(self) -> usize {
        self.0.len()
    }
    #[inline]
    pub fn at(self, at: usize) -> f64 {
        f64::from_le_bytes(self.0[at])
    }
    pub fn iter(self) -> impl Iterator<Item = f64> + 'a {
        self.0.iter().map(|bytes| f64::from_le_bytes(*bytes))
    }
    /// The numbers of a `GEO` field, as points.
    pub fn points(self) -> impl Iterator<Item = [f64; 2]> + 'a {
        self.0.as_chunks::<2>().0.iter().map(|point| point.map(f64::from_le_bytes))
    }
}

impl<'a> Value<'a> {
    #[inline]
    pub fn of(cell: &'a [u8]) -> Value<'a> {
        let Some((flags, mut rest)) = cell.split_first() else { return Value::Missing };
        match flags & KIND {
            NULL => Value::Null,
            NUMBERS => Value::Numbers(Numbers(rest.as_chunks().0)),
            VECTOR => Value::Vector,
            TERMS => {
                let (count, size) = (take_number(&mut rest) as usize, take_number(&mut rest) as usize);
                let digest = rest
                    .split_off(..if flags & HAS_DIGEST == 0 { 0 } else { 16 })
                    .and_then(<[u8]>::first_chunk);
                let first = match (flags & HAS_FIRST != 0).then(|| take_number(&mut rest) as usize) {
                    None => First::InRecord,
                    Some(0) => First::IsFirstTerm,
                    Some(len) => First::Text(rest.split_off(..len - 1).expect("the cell is whole")),
                };
                Value::Terms(Terms { count, size, digest, first, is_plain: flags & IS_PLAIN != 0, ids: rest })
            }
            _ => Value::Missing,
        }
    }

    /// The terms of this value. Empty for other kinds of values.
    #[inline]
    pub fn terms(self) -> Terms<'a> {
        if let Value::Terms(terms) = self { terms } else { Terms::default() }
    }
}

impl<'a> Terms<'a> {
    #[inline]
    pub fn ids(self) -> impl Iterator<Item = u32> + Clone + 'a {
        let mut rest = self.ids;
        std::iter::from_fn(move || (!rest.is_empty()).then(|| take_number(&mut rest)))
    }

    /// Each id once, with its occurrences.
    pub fn counted(self) -> Vec<(u32, u32)> {
        let mut ids = Vec::with_capacity(self.count);
        ids.extend(self.ids());
        ids.sort_unstable();
        let mut counted = Vec::with_capacity(self.count);
        counted.extend(ids.chunk_by(u32::eq).map(|equal| (equal[0], equal.len() as u32)));
        counted
    }
}

pub(super) fn put_number(out: &mut Vec<u8>, mut number: u32) {
    while 0x80 <= number {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline]
fn take_number(bytes: &mut &[u8]) -> u32 {
    let (mut number, mut shift) = (0, 0);
    while let [byte, rest @ ..] = *bytes {
        (*bytes, number, shift) = (rest, number | u32::from(byte & 0x7f) << shift, shift + 7);
        if *byte < 0x80 {
            break;
        }
    }
    number
}
