//! [`Journal`]: what has changed in a table since a resize has copied it. Only the replica that copies has one.

use super::collection::TREES_MAX;
use super::{Place, audit, chunks};
use quorate_core::base::SortedMap;
use std::collections::BTreeSet;

/// How much of one tree of a collection has been copied. Invariant: the copy equals the first `copied`
/// entries.
#[derive(Clone, Copy, Default)]
pub(crate) struct Prefix {
    pub copied: usize,
    pub len: usize,
}

#[derive(Default)]
pub(crate) struct Journal {
    /// The buckets before this one have been copied.
    pub cursor: usize,
    /// The keys that have changed since their bucket was copied.
    pub dirty: BTreeSet<Box<[u8]>>,
    /// The approximate memory of `dirty`.
    pub dirty_bytes: usize,
    /// The collections with pages whose edits are sent one by one, and how much of each of their trees has
    /// been copied.
    pub followed: SortedMap<Box<[u8]>, [Prefix; TREES_MAX]>,
}

impl Journal {
    /// Records that the key was created or deleted.
    #[inline(never)]
    pub fn note_replaced(&mut self, place: Place, key: &[u8]) {
        self.followed.remove(key);
        self.note(place, key);
    }

    /// Marks the key as dirty if its bucket has been copied.
    #[inline(never)]
    pub fn note(&mut self, place: Place, key: &[u8]) {
        let is_internal = key.starts_with(chunks::PREFIX) || audit::is_audit(key);
        if (place.bucket as usize) < self.cursor && !is_internal && self.dirty.insert(key.into()) {
            self.dirty_bytes += key.len() + 48;
        }
    }
}
