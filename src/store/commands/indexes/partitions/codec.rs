//! Encodes the matches that one partition returns for a search across partitions. Every field has a length
//! (u32), so lists nest.
//!
//! ```text
//! answer    CORPUS · corpus, or (MATCHES or BEST) · total u64 · match..., or FOLD · fold
//! match     [rank] [key as a rank] [second rank] [value...] [content]
//! content   nothing if it was left out, or 1 · ([name] [value])...
//! ```
//! A rank is a sort key, and the corpus is the partition's statistics for scoring. `BEST` and `FOLD` answer an
//! aggregation with `Intake::Best` and `Intake::Stream`. The module `aggregate::fold` has the format of a fold.

use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::rank::Rank;
use crate::commands::indexes::results::{Loaded, Pairs};
use bytes::{Buf, BufMut};
use std::cmp::Reverse;

pub(super) const CORPUS: u8 = b'c';
pub(super) const MATCHES: u8 = b'm';
pub(super) const BEST: u8 = b'b';
pub(super) const FOLD: u8 = b'f';
/// The tag of a list. Only the rows of a cursor have lists, because the steps that make them run after the merge.
const LIST: u8 = 4;

pub(in crate::commands::indexes) fn put(out: &mut Vec<u8>, field: &[u8]) {
    out.put_u32_le(field.len() as u32);
    out.put_slice(field);
}

fn put_tagged(out: &mut Vec<u8>, tag: u8, rest: &[u8]) {
    out.put_u32_le(1 + rest.len() as u32);
    out.put_u8(tag);
    out.put_slice(rest);
}

/// Takes the first field.
pub(in crate::commands::indexes) fn take<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u32_le().ok()?;
    bytes.split_off(..length as usize)
}

pub(super) fn fields(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || take(&mut bytes))
}

pub(super) fn put_rank(out: &mut Vec<u8>, rank: &Rank) {
    match rank {
        Rank::Number(number) => put_tagged(out, 0, &number.to_le_bytes()),
        Rank::Ascending(text) => put_tagged(out, 1, text),
        Rank::Descending(Reverse(text)) => put_tagged(out, 2, text),
        Rank::Null => put_tagged(out, 3, &[]),
        Rank::Missing => put(out, &[]),
    }
}

pub(super) fn rank(field: &[u8]) -> Rank {
    match field {
        [0, number @ ..] => number.try_into().map(i64::from_le_bytes).map_or(Rank::Missing, Rank::Number),
        [1, text @ ..] => Rank::Ascending(text.into()),
        [2, text @ ..] => Rank::Descending(Reverse(text.into())),
        [3] => Rank::Null,
        _ => Rank::Missing,
    }
}

pub(in crate::commands::indexes) fn put_cell(out: &mut Vec<u8>, cell: &Cell) {
    match cell {
        Cell::Number(number) => put_tagged(out, 0, &number.to_le_bytes()),
        Cell::Text(text) => put_tagged(out, 1, text),
        Cell::Nil => put_tagged(out, 2, &[]),
        Cell::List(cells) => {
            let mut inner = Vec::new();
            cells.iter().for_each(|cell| put_cell(&mut inner, cell));
            put_tagged(out, LIST, &inner);
        }
        Cell::Missing => put(out, &[]),
    }
}

pub(in crate::commands::indexes) fn cell(field: &[u8]) -> Cell {
    match field {
        [0, number @ ..] => number.try_into().map(f64::from_le_bytes).map_or(Cell::Missing, Cell::of),
        [1, text @ ..] => Cell::Text(text.into()),
        [2] => Cell::Nil,
        _ => Cell::Missing,
    }
}

/// Like `cell`, but also for a list. The elements of a list are never lists.
pub(super) fn cell_or_list(field: &[u8]) -> Cell {
    match field {
        [LIST, inner @ ..] => Cell::List(fields(inner).map(cell).collect()),
        _ => cell(field),
    }
}

pub(super) fn content(pairs: Pairs<'_>) -> Vec<u8> {
    let mut out = vec![1];
    for (name, value) in pairs {
        put(&mut out, name);
        match value {
            Loaded::Stored(stored) => put_tagged(&mut out, 3, stored),
            Loaded::Cell(cell) => put_cell(&mut out, &cell),
        }
    }
    out
}

pub(super) fn pairs(content: &[u8]) -> Pairs<'_> {
    let mut fields = fields(content.get(1..).unwrap_or_default());
    let pair = || match (fields.next()?, fields.next()?) {
        (name, [3, stored @ ..]) => Some((name, Loaded::Stored(stored))),
        (name, other) => Some((name, Loaded::Cell(cell(other)))),
    };
    std::iter::from_fn(pair).collect()
}
