//! [`Mailbox`]: values that flow upstream between two agents. It never blocks, so it cannot close a cycle of full rings.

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
