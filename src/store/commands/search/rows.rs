//! [`Rows`]: vectors by slot, stored without gaps, so that a document without a vector takes no row.

use std::ops::Range;

/// The most values in a page. Pages keep growth from copying all vectors.
const PAGE_VALUES_MAX: usize = 256 << 10;
const ABSENT: u32 = u32::MAX;

pub(super) struct Rows {
    dimensions: usize,
    /// A page holds `1 << page_bits` rows.
    page_bits: u32,
    pages: Vec<Vec<f32>>,
    /// The row of each slot, and the slot of each row.
    rows: Vec<u32>,
    slots: Vec<u32>,
}

impl Rows {
    pub fn new(dimensions: usize) -> Rows {
        let page_bits = (PAGE_VALUES_MAX / dimensions).ilog2();
        Rows { dimensions, page_bits, pages: Vec::new(), rows: Vec::new(), slots: Vec::new() }
    }

    /// The slots that have a vector.
    pub fn slots(&self) -> &[u32] {
        &self.slots
    }

    #[inline]
    pub fn get(&self, slot: u32) -> Option<&[f32]> {
        let (page, range) = self.locate(self.row_of(slot)?);
        Some(&self.pages[page][range])
    }

    /// The slot must not have a vector.
    pub fn insert(&mut self, slot: u32, vector: &[f32]) {
        let (row, slot_end) = (self.slots.len(), slot as usize + 1);
        self.rows.resize(self.rows.len().max(slot_end), ABSENT);
        self.rows[slot as usize] = row as u32;
        self.slots.push(slot);
        let page = self.locate(row).0;
        self.pages.resize_with(self.pages.len().max(page + 1), Vec::new);
        self.pages[page].extend_from_slice(vector);
    }

    /// Moves the last row into the gap.
    pub fn remove(&mut self, slot: u32) {
        let Some(row) = self.row_of(slot) else { return };
        self.rows[slot as usize] = ABSENT;
        self.slots.swap_remove(row);
        let (page, range) = self.locate(self.slots.len());
        let page = &mut self.pages[page];
        let last: Vec<f32> = page.drain(range).collect();
        if 4 * page.len() < page.capacity() {
            page.shrink_to_fit();
        }
        if let Some(moved) = self.slots.get(row) {
            self.rows[*moved as usize] = row as u32;
            let (page, range) = self.locate(row);
            self.pages[page][range].copy_from_slice(&last);
        }
    }

    #[inline]
    fn row_of(&self, slot: u32) -> Option<usize> {
        self.rows.get(slot as usize).filter(|row| **row != ABSENT).map(|row| *row as usize)
    }

    #[inline]
    fn locate(&self, row: usize) -> (usize, Range<usize>) {
        let start = (row & ((1 << self.page_bits) - 1)) * self.dimensions;
        (row >> self.page_bits, start..start + self.dimensions)
    }
}
