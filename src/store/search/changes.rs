//! [`Changes`]: the keys that have changed since the indexes last read them. The table reports every change here.

use crate::named::records::is_hidden;
use crate::record::{Record, View};
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct Changes {
    /// The prefixes of all indexes. Invariant: sorted, and none begins with another.
    prefixes: Vec<Vec<u8>>,
    pub(super) keys: BTreeSet<Box<[u8]>>,
}

impl Changes {
    /// The record was added, or is about to be changed or removed.
    #[inline]
    pub fn note(&mut self, record: &Record) {
        if !self.prefixes.is_empty() {
            self.note_if_covered(record);
        }
    }

    #[inline(never)]
    fn note_if_covered(&mut self, record: &Record) {
        let key = record.key();
        if matches!(record.view(), View::String(_)) || is_hidden(key) {
            return;
        }
        let after = self.prefixes.partition_point(|prefix| &prefix[..] <= key);
        if self.prefixes[..after].last().is_some_and(|prefix| key.starts_with(prefix))
            && !self.keys.contains(key)
        {
            self.keys.insert(key.into());
        }
    }

    pub(super) fn follow(&mut self, mut prefixes: Vec<Vec<u8>>) {
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        if prefixes.is_empty() {
            self.keys.clear();
        }
        self.prefixes = prefixes;
    }
}
