//! [`Tally`]: counts the least of the tuples that it is offered. It holds the best rows of a sort, and the
//! values that a reducer needs of its group.

use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::partitions::codec;
use bytes::{Buf, BufMut};
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// The memory of a tuple beside its cells: its share of a tree's node, and its allocation.
const TUPLE_BYTES: usize = 64;
/// The memory of a text beside its bytes.
const TEXT_BYTES: usize = 32;

/// A cell with the direction in which it is sorted.
#[derive(Clone)]
pub(super) struct Ranked {
    pub cell: Cell,
    pub is_descending: bool,
}

impl Ord for Ranked {
    fn cmp(&self, other: &Ranked) -> Ordering {
        self.cell.order_in(&other.cell, self.is_descending)
    }
}
impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Ranked) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl PartialEq for Ranked {
    fn eq(&self, other: &Ranked) -> bool {
        self.cmp(other).is_eq()
    }
}
impl Eq for Ranked {}

pub(super) type Tuple = Box<[Ranked]>;
/// The positions in a row from which a tuple is made, and whether each is descending.
pub(super) type Layout = [(usize, bool)];

/// Replaces `tuple` with the cells of a row.
pub(super) fn project(tuple: &mut Vec<Ranked>, layout: &Layout, row: &[Cell]) {
    tuple.clear();
    tuple.extend(layout.iter().map(|&(at, is_descending)| Ranked { cell: row[at].clone(), is_descending }));
}

/// The memory that a cell refers to.
pub(super) fn heap_bytes(cell: &Cell) -> usize {
    if let Cell::Text(text) = cell { TEXT_BYTES + text.len() } else { 0 }
}

pub(super) fn tuple_bytes(tuple: &[Ranked]) -> usize {
    TUPLE_BYTES + size_of_val(tuple) + tuple.iter().map(|it| heap_bytes(&it.cell)).sum::<usize>()
}

/// Encodes a tuple, and the number of rows that have it.
pub(super) fn put_counted(out: &mut Vec<u8>, tuple: &[Ranked], count: u32) {
    tuple.iter().for_each(|it| codec::put_cell(out, &it.cell));
    out.put_u32_le(count);
}

/// Decodes into `tuple`, and returns the count.
pub(super) fn take_counted(tuple: &mut Vec<Ranked>, layout: &Layout, bytes: &mut &[u8]) -> Option<u32> {
    tuple.clear();
    for &(_, is_descending) in layout {
        tuple.push(Ranked { cell: codec::cell(codec::take(bytes)?), is_descending });
    }
    bytes.try_get_u32_le().ok()
}

#[derive(Default)]
pub(super) struct Tally {
    /// Invariant: has every offered tuple that comes before `cutoff`, with its number of occurrences.
    pub counts: BTreeMap<Tuple, u32>,
    /// The least tuple that was dropped for lack of space, if any was.
    cutoff: Option<Tuple>,
}

impl Tally {
    /// Counts a tuple, and keeps at most `capacity` different ones. Returns whether the tuple is new.
    pub fn add(&mut self, tuple: &[Ranked], count: u32, capacity: usize) -> bool {
        if self.cutoff.as_deref().is_some_and(|cutoff| cutoff <= tuple) {
            return false;
        }
        if let Some(known) = self.counts.get_mut(tuple) {
            *known = known.saturating_add(count);
            return false;
        }
        self.counts.insert(tuple.into(), count);
        if capacity < self.counts.len() {
            self.cutoff = self.counts.pop_last().map(|(last, _)| last);
        }
        true
    }

    /// Undoes one `add`. Returns false if the `wanted` least tuples are no longer known.
    pub fn remove(&mut self, tuple: &[Ranked], wanted: usize) -> bool {
        match self.counts.get_mut(tuple) {
            Some(1) => _ = self.counts.remove(tuple),
            Some(count) => *count -= 1,
            None => {}
        }
        self.cutoff.is_none() || wanted <= self.counts.len()
    }
}
