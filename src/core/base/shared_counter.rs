//! [`SharedCounter`]: a shared counter that one agent publishes and others read. It is the only data that flows
//! against the direction of the rings. The latest value wins, and access never blocks.

use crossbeam::utils::CachePadded;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A shared number. Clones name the same number.
#[derive(Clone, Debug, Default)]
pub struct SharedCounter(Arc<CachePadded<AtomicU64>>);

impl SharedCounter {
    /// A number of its own.
    pub fn new(value: u64) -> SharedCounter {
        SharedCounter(Arc::new(CachePadded::new(AtomicU64::new(value))))
    }
    /// The latest value; what its writer did before is visible.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
    /// Publishes a value.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Release);
    }
    /// Adds, for numbers with several writers. Returns the value before.
    #[inline]
    pub fn add(&self, value: u64) -> u64 {
        self.0.fetch_add(value, Ordering::AcqRel)
    }
}
