//! The records that clients do not see.

use super::audit::is_audit;
use super::record::Record;
use quorate_core::base::Stamp;
use std::collections::BTreeSet;

/// Not UTF-8, so that no class prefix matches it. Its tail is arbitrary, so that no existing key does.
pub(crate) const PREFIX: &[u8; 16] = b"\xffonce\xff\x9c\x41\xe7\x02\x5b\xd8\x36\xaf\x71\xc4";

/// Whether the key is reserved, for these records or for those of large values.
#[inline]
pub(crate) fn is_hidden(key: &[u8]) -> bool {
    key.first_chunk()
        .is_some_and(|head| head == PREFIX || head == super::audit::PREFIX || head == super::chunks::PREFIX)
}

#[inline]
pub(crate) fn is_named(key: &[u8]) -> bool {
    key.first_chunk() == Some(PREFIX)
}

/// These records in a table, by deadline. It is a function of the records, and is not stored.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Hidden {
    pub(crate) keys: BTreeSet<(Stamp, Box<[u8]>)>,
    /// Invariant: the sum of their weights.
    pub(crate) bytes: u64,
    /// The records of the audit trail, which neither expire nor are evicted.
    pub audit: super::audit::Index,
}

impl Hidden {
    pub fn len(&self) -> usize {
        self.keys.len()
    }
    /// The table has gained this record.
    #[inline]
    pub fn add(&mut self, record: &Record) {
        if is_named(record.key()) {
            self.keys.insert((record.deadline(), record.key().into()));
            self.bytes += record.weight();
        } else if is_audit(record.key()) {
            self.audit.add(record);
        }
    }
    /// The table has lost this record.
    #[inline]
    pub fn remove(&mut self, record: &Record) {
        if !self.keys.is_empty() && is_named(record.key()) {
            self.keys.remove(&(record.deadline(), record.key().into()));
            self.bytes -= record.weight();
        } else if is_audit(record.key()) {
            self.audit.remove(record);
        }
    }
}
