//! Indexes the hidden records that neither expire nor are flushed, such as those of the audit trail. Hidden
//! records are stored under reserved keys, which clients do not see.

use super::record::Record;
use std::collections::BTreeSet;

/// The key prefix of these records. It is not UTF-8, so that no class prefix matches it.
pub(crate) const PREFIX: &[u8; 16] = b"\xffaudit\xff\x5e\xb1\x07\xc9\x64\xe2\x3d\x98\x1a";

/// Follows the prefix in the records of transactions across partitions.
pub(crate) const TRANSACTIONS: u8 = b'x';

/// The keys of these records in a table. The index is derived from the records, and is not stored.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Index {
    pub keys: BTreeSet<Box<[u8]>>,
    /// Invariant: the sum of their weights.
    pub bytes: u64,
}

impl Index {
    pub fn add(&mut self, record: &Record) {
        self.keys.insert(record.key().into());
        self.bytes += record.weight();
    }
    pub fn remove(&mut self, record: &Record) {
        self.keys.remove(record.key());
        self.bytes -= record.weight();
    }
}

#[inline]
pub(crate) fn is_audit(key: &[u8]) -> bool {
    key.first_chunk() == Some(PREFIX)
}
