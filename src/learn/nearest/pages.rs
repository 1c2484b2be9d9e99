//! [`Pages`]: an array of equally long rows that grows without copying itself. A clone is a snapshot, and shares the unchanged pages.

use std::ops::Range;
use std::sync::Arc;

/// See the module.
#[derive(Clone)]
pub struct Pages<T> {
    width: usize,
    /// A page has `1 << bits` rows. The first grows to that by doubling.
    bits: u32,
    pages: Vec<Arc<[T]>>,
}

impl<T: Clone + Default> Pages<T> {
    /// Each row has `width` values, and a page about `page_bytes`.
    pub fn new(width: usize, page_bytes: usize) -> Pages<T> {
        Pages { width, bits: (page_bytes / (width * size_of::<T>())).max(1).ilog2(), pages: Vec::new() }
    }

    #[inline]
    fn locate(&self, row: u32) -> (usize, Range<usize>) {
        let start = (row as usize & ((1 << self.bits) - 1)) * self.width;
        (row as usize >> self.bits, start..start + self.width)
    }

    /// A row that was never written is `None`, or has default values.
    #[inline]
    pub fn get(&self, row: u32) -> Option<&[T]> {
        let (page, range) = self.locate(row);
        self.pages.get(page)?.get(range)
    }

    /// Adds the row if necessary, and copies its page if a snapshot has it.
    #[inline]
    pub fn get_mut(&mut self, row: u32) -> &mut [T] {
        let (page, range) = self.locate(row);
        if self.get(row).is_none() {
            self.grow(page, row);
        }
        &mut Arc::make_mut(&mut self.pages[page])[range]
    }

    #[cold]
    fn grow(&mut self, page: usize, row: u32) {
        self.pages.resize_with(self.pages.len().max(page + 1), || Arc::new([]));
        let rows = (row as usize + 1).next_power_of_two().min(1 << self.bits);
        let old = &self.pages[page];
        let added = std::iter::repeat_n(T::default(), rows * self.width - old.len());
        self.pages[page] = old.iter().cloned().chain(added).collect();
    }

    /// Frees the page of a row if `is_unused` accepts all of its rows.
    pub fn release(&mut self, row: u32, is_unused: impl FnOnce(Range<u32>) -> bool) {
        let first = row >> self.bits << self.bits;
        if let Some(page) = self.pages.get_mut(row as usize >> self.bits)
            && is_unused(first..first + (page.len() / self.width) as u32)
        {
            *page = Arc::new([]);
        }
    }
}
