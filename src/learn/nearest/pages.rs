//! [`Pages`]: an array of equally long rows that grows without copying itself. A clone is a snapshot, and shares the unchanged pages.

use std::ops::Range;
use std::sync::Arc;

/// The size of the `Arc` reference counts that precede a page's rows.
pub(super) const ARC_BYTES: usize = 16;

/// A paged, copy-on-write array of rows of `width` values.
#[derive(Clone)]
pub struct Pages<T> {
    width: usize,
    /// The number of rows in a full page. The first page grows to this size by doubling.
    rows: u32,
    /// 2^64 / `rows`, rounded up, which turns a division into a multiplication.
    reciprocal: u64,
    pages: Vec<Arc<[T]>>,
}

impl<T: Clone + Default> Pages<T> {
    /// Each row has `width` values, and a page nearly fills `page_bytes`, which should be a power of two.
    pub fn new(width: usize, page_bytes: usize) -> Pages<T> {
        let rows = ((page_bytes - ARC_BYTES) / (width * size_of::<T>())).max(2) as u32;
        Pages { width, rows, reciprocal: u64::MAX / u64::from(rows) + 1, pages: Vec::new() }
    }

    /// The page of a row, and the range of its values within that page.
    #[inline]
    fn locate(&self, row: u32) -> (usize, Range<usize>) {
        let page = ((u128::from(self.reciprocal) * u128::from(row)) >> 64) as u32;
        let start = (row - page * self.rows) as usize * self.width;
        (page as usize, start..start + self.width)
    }

    /// A row that was never written is `None`, or has default values.
    #[inline]
    pub fn get(&self, row: u32) -> Option<&[T]> {
        let (page, range) = self.locate(row);
        self.pages.get(page)?.get(range)
    }

    /// Returns a row for writing. Adds it if necessary, and copies its page if a snapshot shares that page.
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
        let rows = (row as usize + 1).next_power_of_two().min(self.rows as usize);
        let old = &self.pages[page];
        let added = std::iter::repeat_n(T::default(), rows * self.width - old.len());
        self.pages[page] = old.iter().cloned().chain(added).collect();
    }

    /// Frees the page of a row if `is_unused` accepts all of its rows.
    pub fn release(&mut self, row: u32, is_unused: impl FnOnce(Range<u32>) -> bool) {
        let first = row - row % self.rows;
        if let Some(page) = self.pages.get_mut((row / self.rows) as usize)
            && is_unused(first..first + (page.len() / self.width) as u32)
        {
            *page = Arc::new([]);
        }
    }
}
