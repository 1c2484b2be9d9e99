//! [`Ledger`]: remembers what each match has added to a streamed aggregation, so that it can be taken out
//! again when its document changes. A *slot* is a document's number in the index.

use super::tally::heap_bytes;
use crate::commands::indexes::cost::Work;
use crate::commands::indexes::expression::Cell;
use std::collections::BTreeMap;

/// The number of neighbouring slots that share their allocations.
const PAGE_SLOTS: usize = 16;

#[derive(Clone, Copy, Default)]
pub(super) struct Entry {
    pub work: Work,
    pub is_loaded: bool,
    /// Whether the row has reached the sink.
    pub has_passed: bool,
}

struct Page {
    entries: [Entry; PAGE_SLOTS],
    /// The inputs of the sink, for one slot after another.
    cells: Box<[Cell]>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pages: BTreeMap<usize, Box<Page>>,
    pub bytes: usize,
}

impl Ledger {
    /// Exchanges what is stored for a slot with `entry`, and with the cells of `row` at the positions `inputs`.
    /// A slot begins with a default entry and missing cells.
    pub fn exchange(&mut self, slot: u32, entry: Entry, row: &mut [Cell], inputs: &[usize]) -> Entry {
        let (number, at) = (slot as usize / PAGE_SLOTS, slot as usize % PAGE_SLOTS);
        let page = self.pages.entry(number).or_insert_with(|| {
            let cells: Box<[Cell]> = vec![Cell::Missing; PAGE_SLOTS * inputs.len()].into();
            self.bytes += size_of::<Page>() + size_of_val(&*cells);
            Box::new(Page { entries: Default::default(), cells })
        });
        for (stored, position) in page.cells[at * inputs.len()..].iter_mut().zip(inputs) {
            self.bytes = self.bytes + heap_bytes(&row[*position]) - heap_bytes(stored);
            std::mem::swap(stored, &mut row[*position]);
        }
        std::mem::replace(&mut page.entries[at], entry)
    }
}
