//! Iterates over any part of a collection within bounded memory.
//!
//! A page that a command has loaded from disk stays in memory while the table is borrowed. So a loop over
//! pages releases the borrow whenever too many are loaded, lets the table evict them, and looks the
//! collection up again. No result depends on when that happens.

use crate::commands::state::State;
use crate::table::Table;
use crate::table::collection::{Collection, Entry, Reader};
use crate::table::record::Record;
use std::ops::Range;

/// How a loop finds its collection.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// The collection at this key. The command has checked the key's type and its deadline.
    Key(&'a [u8]),
    /// A collection that the command has replaced. Its pages stay until the command ends.
    Replaced(&'a Collection),
}

impl<'a> Subject<'a> {
    #[inline]
    pub fn read(self, table: &'a Table) -> Reader<'a> {
        match self {
            Subject::Key(key) => Reader::of(table, table.find(table.place(key), key)),
            Subject::Replaced(collection) => Reader::new(table, collection),
        }
    }
}

/// Some entries of one tree, and the order in which to visit them.
#[derive(Clone)]
pub(crate) struct Span {
    pub tree: usize,
    pub ranks: Range<usize>,
    pub is_reversed: bool,
}

impl Span {
    pub fn forward(tree: usize, ranks: Range<usize>) -> Span {
        Span { tree, ranks, is_reversed: false }
    }
}

/// Visits entries until `visit` returns false. Returns the span of the entries that were not visited.
#[inline]
pub(crate) fn scan(
    state: &mut State,
    subject: Subject<'_>,
    mut span: Span,
    mut visit: impl FnMut(Reader<'_>, Entry<'_>) -> bool,
) -> Span {
    let mut goes_on = true;
    while goes_on && !span.ranks.is_empty() {
        let reader = subject.read(&state.table);
        let mut entries = reader.tree(span.tree).range(span.ranks);
        while let Some(entry) = if span.is_reversed { entries.next_back() } else { entries.next() } {
            goes_on = visit(reader, entry);
            if !goes_on || state.table.needs_relief() {
                break;
            }
        }
        span.ranks = entries.ranks();
        state.table.relieve_scan();
    }
    span
}

/// Calls `visit` with each item and the record of `key`, until it returns false. The record is `None` if the
/// key is missing or has expired.
#[inline]
pub(crate) fn each<T>(
    state: &mut State,
    key: &[u8],
    mut items: impl Iterator<Item = T>,
    mut visit: impl FnMut(&State, Option<&Record>, T) -> bool,
) {
    loop {
        let table = &state.table;
        let stub = table.peek(table.place(key), key).filter(|record| !record.is_expired(state.now));
        let record = stub.map(|stub| table.load(stub));
        loop {
            if !items.next().is_some_and(|item| visit(state, record, item)) {
                return;
            }
            if table.needs_relief() {
                break;
            }
        }
        state.table.relieve_scan();
    }
}

/// A bit set of the steps at which a scan has found a match. A step is the number of entries that the scan
/// had visited before.
#[derive(Default)]
pub(crate) struct Marks {
    words: Vec<u64>,
    len: usize,
}

impl Marks {
    /// Each step must be later than the last.
    pub fn push(&mut self, step: usize) {
        self.words.resize(step / 64 + 1, 0);
        self.words[step / 64] |= 1 << (step % 64);
        self.len += 1;
    }
    pub fn len(&self) -> usize {
        self.len
    }
    pub fn contains(&self, step: usize) -> bool {
        self.words.get(step / 64).is_some_and(|word| word >> (step % 64) & 1 == 1)
    }
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = usize> {
        let words = (0..self.words.len()).filter(|at| self.words[*at] != 0);
        words.flat_map(|at| 64 * at..64 * (at + 1)).filter(|step| self.contains(*step))
    }
}
