//! [`Usage`]: the logical size of the keys with certain prefixes. The table reports every change here.
//!
//! Each sum is a function of the records. So replicas may track different prefixes, and still decide alike.

use super::hidden::is_hidden;
use super::record::{Record, View};
use super::timers::Reservation;
use quorate_core::base::SortedSet;
use quorate_resp::blob::Reference;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Beyond this many prefixes all are forgotten, which drops those that no user has any more.
const PREFIXES_MAX: usize = 32 << 10;

/// What some keys store, and what their models reserve.
type Sum = (u64, Reservation);

fn add(sum: &mut Sum, (bytes, reserved): Sum, sign: i64) {
    sum.0 = sum.0.wrapping_add_signed(sign * bytes as i64);
    sum.1.count(reserved, sign);
}

#[derive(Default, Debug)]
pub(crate) struct Usage {
    /// The sum of each prefix, and the last `selection` that included it.
    sums: BTreeMap<Vec<u8>, (Sum, u64)>,
    selection: u64,
    /// The sum of that selection's prefixes, so that the steps of a script or transaction need not add them up.
    selected: Sum,
    /// The prefixes whose sum may be above zero, so that a repeated `FLUSHALL` need not visit the others.
    used: SortedSet<Vec<u8>>,
}

impl Usage {
    pub fn tracks(&self, prefixes: &[Vec<u8>]) -> bool {
        prefixes.iter().all(|prefix| self.sums.contains_key(prefix))
    }

    /// Tracks these prefixes from now on. It reads all records if one of them is new, and then `select` must follow.
    pub fn track<'r>(&mut self, prefixes: &[Vec<u8>], records: impl Iterator<Item = &'r Record>) {
        if self.tracks(prefixes) {
            return;
        }
        if PREFIXES_MAX < self.sums.len() {
            *self = Usage::default();
        }
        let sums = prefixes.iter().map(|prefix| (prefix.clone(), Default::default())).collect();
        let mut new = Usage { sums, ..Usage::default() };
        records.for_each(|record| new.count(record, 1));
        self.sums.extend(new.sums);
        self.used.extend(new.used);
    }

    /// Makes `selected` follow these tracked prefixes.
    pub fn select(&mut self, prefixes: &[Vec<u8>]) {
        (self.selection, self.selected) = (self.selection + 1, Sum::default());
        for prefix in prefixes {
            let (sum, selection) = self.sums.get_mut(prefix).expect("the prefix is tracked");
            add(&mut self.selected, *sum, 1);
            *selection = self.selection;
        }
    }
    pub fn selected(&self) -> Sum {
        self.selected
    }

    /// The table has gained (1) or lost (-1) this record.
    #[inline]
    pub fn count(&mut self, record: &Record, sign: i64) {
        if !self.sums.is_empty() {
            self.count_tracked(record, sign);
        }
    }

    /// The nearest prefix below a key shows how long the key's remaining prefixes can be. So prefixes of other keys cost almost nothing.
    #[inline(never)]
    fn count_tracked(&mut self, record: &Record, sign: i64) {
        let (mut rest, mut own) = (Some(record.key()).filter(|key| !is_hidden(key)), None);
        while let Some(key) = rest
            && let Some((prefix, (sum, selection))) =
                self.sums.range_mut::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
        {
            let common = prefix.iter().zip(key).take_while(|(a, b)| a == b).count();
            if common < prefix.len() {
                rest = Some(&key[..common]);
                continue;
            }
            let own = *own
                .get_or_insert_with(|| (size(record), super::model::reservation(record).unwrap_or_default()));
            if sum.0 == 0 && !self.used.contains(prefix) {
                self.used.insert(prefix.clone());
            }
            add(sum, own, sign);
            if *selection == self.selection {
                add(&mut self.selected, own, sign);
            }
            rest = common.checked_sub(1).map(|shorter| &key[..shorter]);
        }
    }

    /// The table has lost all records.
    pub fn clear(&mut self) {
        for prefix in std::mem::take(&mut self.used) {
            self.sums.entry(prefix).and_modify(|(sum, _)| *sum = Sum::default());
        }
        self.selected = Sum::default();
    }

    /// Panics unless it describes these records.
    pub fn check<'r>(&self, records: impl Iterator<Item = &'r Record>) {
        let records = Vec::from_iter(records.filter(|record| !is_hidden(record.key())));
        for (prefix, (sum, _)) in &self.sums {
            let mut expected = Sum::default();
            for record in records.iter().filter(|record| record.key().starts_with(prefix)) {
                add(&mut expected, (size(record), super::model::reservation(record).unwrap_or_default()), 1);
            }
            assert_eq!(*sum, expected);
        }
    }
}

/// The logical bytes of a key with its value, and with the chunks of its large values.
pub(crate) fn size(record: &Record) -> u64 {
    let large: usize = match record.view() {
        View::String(bytes) => Reference::parse(bytes).map_or(0, Reference::len),
        View::Hash(fields) | View::Object(_, fields) => fields.referenced_bytes(),
        View::Collection(_) | View::Page(_) => 0,
    };
    record.size() + large as u64
}
