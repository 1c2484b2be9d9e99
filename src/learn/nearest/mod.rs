//! Nearest-neighbour search over quantised vectors: [`Quantizer`] makes their codes, [`Rows`] stores them, and [`Graph`] links them.
//!
//! The graph is ours because it shares its codes with the exact scan, prefetches them, and repairs itself after deletions.

mod batch;
mod graph;
mod pages;
mod quantizer;
#[cfg(test)]
mod tests;
mod walk;

pub use batch::{Batch, Operation};
pub use graph::Graph;
pub use pages::Pages;
pub use quantizer::{Quantizer, Target};
pub use walk::{Found, Reach};

/// The codes of one field. A clone is a snapshot.
#[derive(Clone)]
pub struct Rows {
    /// What has made the codes.
    pub quantizer: Quantizer,
    /// One in each row. That of a deleted vector stays while the graph leads through it.
    pub codes: Pages<u8>,
    /// One more than the caller's number for each row, or 0.
    owners: Pages<u32>,
}

impl Rows {
    /// Without any row.
    pub fn new(quantizer: Quantizer) -> Rows {
        Rows {
            quantizer,
            codes: Pages::new(quantizer.code_bytes(), 128 << 10),
            owners: Pages::new(1, 16 << 10),
        }
    }

    /// `None` for a row that is deleted or unused.
    #[inline]
    pub fn owner(&self, row: u32) -> Option<u32> {
        self.owners.get(row)?[0].checked_sub(1)
    }

    /// With `None`, deletes the row.
    pub fn set_owner(&mut self, row: u32, owner: Option<u32>) {
        self.owners.get_mut(row)[0] = owner.map_or(0, |owner| owner + 1);
    }

    /// Starts loading the beginning of a code into the processor's cache.
    #[inline]
    pub fn prefetch(&self, row: u32) {
        if let Some(code) = self.codes.get(row) {
            let len = code.len().min(1024);
            (0..len).step_by(64).chain([len - 1]).for_each(|at| prefetch_index::prefetch_index(code, at));
        }
    }
}
