//! [`Batch`]: a list of changes to an HNSW graph that any number of threads apply together. A graph has at most one batch at a time.

use super::{Graph, Rows};
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// What is done to each row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Inserts the row into the graph.
    Insert,
    /// Replaces the row's links to deleted rows.
    Repair,
}

/// One operation on a list of rows. It holds a snapshot of the quantised vectors, so the caller may go on
/// changing them.
pub struct Batch {
    graph: Graph,
    rows: Rows,
    pub operation: Operation,
    /// The rows that the operation is applied to.
    pub items: Vec<u32>,
    /// The index in `items` of the next row that a thread may take.
    taken: AtomicUsize,
    /// The number of finished rows.
    done: AtomicUsize,
    has_failed: AtomicBool,
}

impl Batch {
    /// The graph must already have space reserved for the items.
    pub fn new(graph: &Graph, rows: &Rows, operation: Operation, items: Vec<u32>) -> Batch {
        let (taken, done, has_failed) = Default::default();
        Batch { graph: graph.clone(), rows: rows.clone(), operation, items, taken, done, has_failed }
    }

    /// Works on one row. Returns false if none was left.
    pub fn step(&self) -> bool {
        let next = self.items.get(self.taken.fetch_add(1, Relaxed));
        let Some(row) = next.filter(|_| !self.has_failed()) else { return false };
        match self.operation {
            Operation::Insert => self.graph.insert(&self.rows, *row, true),
            Operation::Repair => self.graph.repair(&self.rows, *row),
        }
        self.done.fetch_add(1, Release);
        true
    }

    /// Ends the batch after a step has panicked. The graph must be discarded.
    pub fn fail(&self) {
        self.has_failed.store(true, Relaxed);
    }

    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }

    /// Whether every step has ended.
    pub fn is_finished(&self) -> bool {
        self.has_failed() || self.done.load(Acquire) == self.items.len()
    }
}
