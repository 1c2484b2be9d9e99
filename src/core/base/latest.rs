//! [`Latest`]: a shared value that rarely changes. Its single writer replaces it whole, and readers fetch it
//! again when a version counter changes.

use super::{SharedCounter, lock};
use std::sync::{Arc, Mutex};

/// A shared value with a version counter. All clones see the same value.
#[derive(Debug)]
pub struct Latest<T> {
    value: Arc<Mutex<Arc<T>>>,
    /// The version: 1 for the initial value, plus 1 for each replacement.
    changes: SharedCounter,
}

impl<T> Clone for Latest<T> {
    fn clone(&self) -> Latest<T> {
        Latest { value: self.value.clone(), changes: self.changes.clone() }
    }
}

impl<T> Latest<T> {
    pub fn new(value: T) -> Latest<T> {
        Latest { value: Arc::new(Mutex::new(Arc::new(value))), changes: SharedCounter::new(1) }
    }
    /// Replaces the value.
    pub fn put(&self, value: T) {
        // No code runs under the lock that could panic half-way.
        *lock(&self.value) = Arc::new(value);
        self.changes.add(1);
    }
    /// Returns the most recently published value. Takes a lock.
    pub fn latest(&self) -> Arc<T> {
        lock(&self.value).clone()
    }
    /// Returns the latest value if its version differs from `seen`, and updates `seen`. A reader starts with
    /// `seen` at 0.
    pub fn news(&self, seen: &mut u64) -> Option<Arc<T>> {
        let changes = self.changes.get();
        (std::mem::replace(seen, changes) != changes).then(|| self.latest())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_sees_the_latest_value_once() {
        let (latest, mut seen) = (Latest::new(0), 0);
        assert_eq!(latest.news(&mut seen), Some(Arc::new(0)));
        assert_eq!(latest.news(&mut seen), None);
        let writer = latest.clone();
        writer.put(1);
        writer.put(2);
        assert_eq!((latest.news(&mut seen), latest.news(&mut seen)), (Some(Arc::new(2)), None));
        assert_eq!(*latest.latest(), 2);
    }
}
