//! [`SharedCounter`]: a counter that one agent (a stage of a node's pipeline) publishes and others read. It carries feedback to earlier stages, against the direction of the ring buffers. The latest value wins, and access never blocks.

use crossbeam::utils::CachePadded;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// An atomic `u64`. Clones share the same value.
#[derive(Clone, Debug, Default)]
pub struct SharedCounter(Arc<CachePadded<AtomicU64>>);

impl SharedCounter {
    pub fn new(value: u64) -> SharedCounter {
        SharedCounter(Arc::new(CachePadded::new(AtomicU64::new(value))))
    }
    /// Returns the latest value. Everything that its writer did before publishing it is visible to the
    /// caller.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
    /// Publishes a value.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Release);
    }
    /// Adds `value` and returns the previous value. Use it for counters with several writers.
    #[inline]
    pub fn add(&self, value: u64) -> u64 {
        self.0.fetch_add(value, Ordering::AcqRel)
    }
}
