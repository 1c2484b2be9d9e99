//! [`Usage`]: the logical size of the keys with certain prefixes. The table reports every change here.
//!
//! Each sum is a function of the records. So replicas may track different prefixes, and still decide alike.

use crate::memory::Reservation;
use crate::model;
use crate::named::records::is_hidden;
use crate::record::{Record, View};
use crate::resp::blob::Reference;
use std::collections::{BTreeMap, BTreeSet};

/// Beyond this many prefixes all are forgotten, which drops those that no user has any more.
const PREFIXES_MAX: usize = 32 << 10;

#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Usage {
    /// What the keys of each prefix store, and what their models reserve.
    bytes: BTreeMap<Vec<u8>, (u64, Reservation)>,
    /// The lengths of those prefixes.
    lengths: BTreeSet<usize>,
}

impl Usage {
    /// 0 for a prefix that is not tracked.
    pub fn of(&self, prefix: &[u8]) -> (u64, Reservation) {
        self.bytes.get(prefix).copied().unwrap_or_default()
    }

    /// Tracks these prefixes from now on. It reads all records if one of them is new.
    pub fn track<'r>(&mut self, prefixes: &[Vec<u8>], records: impl Iterator<Item = &'r Record>) {
        if prefixes.iter().all(|prefix| self.bytes.contains_key(prefix)) {
            return;
        }
        if PREFIXES_MAX < self.bytes.len() {
            *self = Usage::default();
        }
        let mut new = Usage {
            bytes: prefixes.iter().map(|prefix| (prefix.clone(), Default::default())).collect(),
            lengths: prefixes.iter().map(Vec::len).collect(),
        };
        records.for_each(|record| new.count(record, 1));
        self.bytes.extend(new.bytes);
        self.lengths.extend(new.lengths);
    }

    /// The table has gained (1) or lost (-1) this record.
    #[inline]
    pub fn count(&mut self, record: &Record, sign: i64) {
        if !self.lengths.is_empty() {
            self.count_tracked(record, sign);
        }
    }

    #[inline(never)]
    fn count_tracked(&mut self, record: &Record, sign: i64) {
        let key = record.key();
        for length in self.lengths.range(..=key.len()).filter(|_| !is_hidden(key)) {
            if let Some((bytes, reserved)) = self.bytes.get_mut(&key[..*length]) {
                *bytes = bytes.wrapping_add_signed(sign * size(record) as i64);
                reserved.count(model::reservation(record).unwrap_or_default(), sign);
            }
        }
    }

    /// The table has lost all records.
    pub fn clear(&mut self) {
        self.bytes.values_mut().for_each(|bytes| *bytes = Default::default());
    }

    /// Panics unless it describes these records.
    pub fn check<'r>(&self, records: impl Iterator<Item = &'r Record>) {
        let mut expected = Usage::default();
        expected.track(&self.bytes.keys().cloned().collect::<Vec<_>>(), records);
        assert_eq!(*self, expected);
    }
}

/// The logical bytes of a key with its value, and with the chunks of its large values.
fn size(record: &Record) -> u64 {
    let large: usize = match record.view() {
        View::String(bytes) => Reference::parse(bytes).map_or(0, Reference::len),
        View::Hash(fields) | View::Object(_, fields) => fields.references().map(Reference::len).sum(),
        View::Collection(_) | View::Page(_) => 0,
    };
    record.size() + large as u64
}
