//! Nearest-neighbour search over quantised vectors. [`Quantizer`] compresses each vector into a code,
//! [`Rows`] stores the codes, and [`Graph`] links them in an HNSW graph.
//!
//! The graph is implemented here, and not by a library, so that it can share its codes with the exact scan,
//! prefetch them, and repair itself after deletions.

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

/// The quantised vectors (codes) of one indexed field. A clone is a snapshot.
#[derive(Clone)]
pub struct Rows {
    /// The quantizer that made the codes.
    pub quantizer: Quantizer,
    /// One code per row. The code of a deleted vector stays as long as the graph links to it.
    pub codes: Pages<u8>,
    /// The owner of each row plus one, or 0 for none. The owner is the caller's number for the vector.
    owners: Pages<u32>,
}

impl Rows {
    pub fn new(quantizer: Quantizer) -> Rows {
        Rows {
            quantizer,
            codes: Pages::new(quantizer.code_bytes(), 128 << 10),
            owners: Pages::new(1, 16 << 10),
        }
    }

    /// The caller's number for the vector in a row, or `None` if the row is deleted or unused.
    #[inline]
    pub fn owner(&self, row: u32) -> Option<u32> {
        self.owners.get(row)?[0].checked_sub(1)
    }

    /// Sets the owner of a row. `None` deletes the row.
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
