//! [`Delta`]: the buckets and keys in which a table differs from its last checkpoint (its last snapshot on disk). The changed records themselves have the flag `CHANGED`.

use super::bits::Bits;
use quorate_core::base::Slot;
use std::collections::BTreeSet;

pub(crate) struct Delta {
    /// The slot of that checkpoint.
    pub base: Slot,
    /// The buckets with changed or removed records.
    pub buckets: Bits,
    /// The keys of that checkpoint that were removed, by bucket. Some may have been added again.
    removed: BTreeSet<(u32, Box<[u8]>)>,
}

impl Delta {
    pub fn new(base: Slot, buckets: usize) -> Delta {
        Delta { base, buckets: Bits::new(buckets), removed: BTreeSet::new() }
    }
    pub fn note_removed(&mut self, bucket: u32, key: &[u8]) {
        self.removed.insert((bucket, key.into()));
    }
    pub fn removed(&self) -> usize {
        self.removed.len()
    }
    /// Takes the removed keys of a bucket, in order.
    pub fn take_removed(&mut self, bucket: u32) -> Vec<Box<[u8]>> {
        let next = || {
            let first =
                self.removed.range((bucket, Box::default())..).next().filter(|(at, _)| *at == bucket)?;
            self.removed.take(&first.clone())
        };
        std::iter::from_fn(next).map(|(_, key)| key).collect()
    }
}
