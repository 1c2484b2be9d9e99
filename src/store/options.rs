//! The parameters of a keyspace.

use crate::table::HashKey;
use quorate_core::base::GroupId;
use quorate_core::base::bounds::Bounds;

/// The settings of a store. They are equal on all replicas of a group.
#[derive(Clone, Copy)]
pub struct Options {
    /// The group whose entries are applied.
    pub group: GroupId,
    /// The key of the hash function that assigns keys to buckets.
    pub key: HashKey,
    /// There are 2^bits buckets.
    pub bucket_bits: u32,
}

impl Options {
    /// A table in which such a store can publish the size bounds of its buckets.
    pub fn bounds(&self) -> Bounds {
        Bounds::new(self.key.hasher(), self.bucket_bits)
    }
}
