//! Recognises and indexes the records that clients do not see.
//!
//! Those with `PREFIX` belong to *named* commands, to which a client has given an id so that they run only
//! once. The *owner* of such a record is the user who has sent the commands.

use super::audit::is_audit;
use super::record::{Record, View};
use quorate_core::base::Stamp;
use quorate_resp::named::Owner;
use std::collections::{BTreeMap, BTreeSet};

/// The key prefix of the records of named commands. It is not UTF-8, so that no class prefix matches it. It
/// ends in arbitrary bytes, so that no existing key has it.
pub(crate) const PREFIX: &[u8; 16] = b"\xffonce\xff\x9c\x41\xe7\x02\x5b\xd8\x36\xaf\x71\xc4";

/// Follows the prefix in the key of an owner's *horizon*: the time at or below which unknown client ids are
/// refused, because their records may have been evicted. No client id begins with this byte.
pub(crate) const OWNED_HORIZON: u8 = 0xff;
/// The field of a client's record that names its owner.
pub(crate) const OWNER_FIELD: &[u8] = b"owner";

/// Whether the key is reserved: for named commands, the audit trail or large values.
#[inline]
pub(crate) fn is_hidden(key: &[u8]) -> bool {
    key.first_chunk().is_some_and(|prefix| {
        prefix == PREFIX || prefix == super::audit::PREFIX || prefix == super::chunks::PREFIX
    })
}

#[inline]
pub(crate) fn is_named(key: &[u8]) -> bool {
    key.first_chunk() == Some(PREFIX)
}

/// The owner of a record that `is_named`.
pub(crate) fn owner_of(record: &Record) -> Owner {
    let encoded = match record.view() {
        View::Hash(fields) => fields.items().iter().find(|it| it.name() == OWNER_FIELD).map(|it| it.value()),
        _ => record.key()[PREFIX.len()..].strip_prefix(&[OWNED_HORIZON]),
    };
    encoded.and_then(<[u8]>::first_chunk).map_or(Owner::NONE, |bytes| Owner(u32::from_le_bytes(*bytes)))
}

/// The number and size of one owner's records.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Share {
    pub records: usize,
    pub bytes: u64,
}

/// The records of named commands in a table, by owner and deadline. The index is derived from the records,
/// and is not stored.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Hidden {
    pub(crate) keys: BTreeSet<(Owner, Stamp, Box<[u8]>)>,
    /// Invariant: no share is empty.
    pub(crate) shares: BTreeMap<Owner, Share>,
    /// Invariant: the logical bytes of the records in `keys`.
    pub(crate) bytes: u64,
    /// The records of the audit trail, which neither expire nor are evicted.
    pub audit: super::audit::Index,
}

impl Hidden {
    pub fn len(&self) -> usize {
        self.keys.len()
    }
    /// Indexes a record that the table has gained, if it is hidden.
    #[inline]
    pub fn add(&mut self, record: &Record) {
        if is_named(record.key()) {
            self.add_named(record);
        } else if is_audit(record.key()) {
            self.audit.add(record);
        }
    }
    /// Removes a record that the table has lost from the index.
    #[inline]
    pub fn remove(&mut self, record: &Record) {
        if !self.keys.is_empty() && is_named(record.key()) {
            self.remove_named(record);
        } else if is_audit(record.key()) {
            self.audit.remove(record);
        }
    }

    #[inline(never)]
    fn add_named(&mut self, record: &Record) {
        let (owner, weight) = (owner_of(record), record.weight());
        self.keys.insert((owner, record.deadline(), record.key().into()));
        self.bytes += weight;
        let share = self.shares.entry(owner).or_default();
        (share.records, share.bytes) = (share.records + 1, share.bytes + weight);
    }
    #[inline(never)]
    fn remove_named(&mut self, record: &Record) {
        let (owner, weight) = (owner_of(record), record.weight());
        self.keys.remove(&(owner, record.deadline(), record.key().into()));
        self.bytes -= weight;
        if let Some(Share { records, bytes }) = self.shares.remove(&owner).filter(|it| 1 < it.records) {
            self.shares.insert(owner, Share { records: records - 1, bytes: bytes - weight });
        }
    }
}
