//! [`Mailbox`]: an unbounded queue by which an agent (a stage of a node's pipeline) passes values back to an earlier stage. A bounded ring in that direction could deadlock, with both rings full. A mailbox never blocks.

use super::lock;
use std::sync::{Arc, Mutex};

/// A shared list. Its users must bound it, by making only a few values for each one that flows downstream.
#[derive(Clone)]
pub struct Mailbox<T>(Arc<Mutex<Vec<T>>>);

impl<T> Default for Mailbox<T> {
    fn default() -> Mailbox<T> {
        Mailbox(Arc::default())
    }
}

impl<T> Mailbox<T> {
    pub fn push(&self, value: T) {
        lock(&self.0).push(value);
    }
    /// Takes all values, in order.
    pub fn take(&self) -> Vec<T> {
        std::mem::take(&mut lock(&self.0))
    }
}
