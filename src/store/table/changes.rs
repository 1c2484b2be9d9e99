//! [`Changes`]: the keys that have changed since the search indexes last read them. The table reports every change here.

use super::collection::Type;
use super::hidden::is_hidden;
use super::record::{Kind, Record};
use quorate_core::base::Arrange;
use std::collections::{BTreeMap, BTreeSet};

/// What has changed in a record. `Value` compares greater, and includes `Deadline`.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    Deadline,
    #[default]
    Value,
}

#[derive(Default)]
pub(crate) struct Changes {
    /// The prefixes of all indexes. Invariant: sorted, and none begins with another.
    prefixes: Vec<Vec<u8>>,
    pub(crate) keys: BTreeMap<Box<[u8]>, Change>,
    /// The keys whose values have changed since the indexes' memory accounting last read them.
    pub(crate) uncharged: BTreeSet<Box<[u8]>>,
    /// The kind of change that `note` records.
    pub kind: Change,
}

impl Changes {
    /// Call this after a record was added, and before it is changed or removed.
    #[inline]
    pub fn note(&mut self, record: &Record) {
        if !self.prefixes.is_empty() {
            self.note_if_covered(record);
        }
    }

    #[inline(never)]
    fn note_if_covered(&mut self, record: &Record) {
        let key = record.key();
        let is_document = [Type::Hash as u8, Kind::Hash as u8, Kind::Json as u8].contains(&record.kind());
        if !is_document || is_hidden(key) || quorate_resp::database::split(key).1 != 0 {
            return;
        }
        if !self.covers(key) {
            return;
        }
        if self.keys.get(key) < Some(&self.kind) {
            self.keys.insert(key.into(), self.kind);
        }
        if self.kind == Change::Value && !self.uncharged.contains(key) {
            self.uncharged.insert(key.into());
        }
    }

    /// Whether the key begins with the prefix of an index.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        let after = self.prefixes.partition_point(|prefix| &prefix[..] <= key);
        self.prefixes[..after].last().is_some_and(|prefix| key.starts_with(prefix))
    }

    /// Sets the key prefixes whose changes are recorded.
    pub(crate) fn follow(&mut self, prefixes: Vec<Vec<u8>>) {
        if prefixes.is_empty() {
            *self = Changes::default();
        }
        self.prefixes = shortest(prefixes);
    }
}

/// Sorts prefixes, and removes those that begin with another.
pub(crate) fn shortest(mut prefixes: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
    prefixes.arrange();
    prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
    prefixes
}
