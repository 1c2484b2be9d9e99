//! Scans a group's keys for search indexes that were just created or restored. Each [`Pass`] is one scan of
//! all hash buckets, and all indexes share it. A document's *charge* is the bytes that it counts against the
//! memory limit.

use super::Budget;
use super::account::Account;
use super::coverage::Coverage;
use super::excess;
use super::index::{Index, IndexUsage};
use super::source::cold_parts;
use crate::table::Table;
use crate::table::hidden::is_hidden;
use crate::table::prefetch::{GROUP_LEN, Lines};
use crate::table::read_ahead::ReadAhead;
use crate::table::record::Record;
use crate::values::Readiness;
use quorate_core::base::{SortedMap, Stamp};

/// What a scan computes. `Documents` fills the contents of the indexes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pass {
    /// Gives each document its charge, or an upper bound of it.
    Charges,
    /// Replaces the bounds with exact charges.
    ExactCharges,
    Documents,
}

pub(crate) struct Scan<'a> {
    pub indexes: &'a mut SortedMap<Box<[u8]>, Index>,
    pub coverage: &'a Coverage,
    /// The read-ahead of values on disk, indexed by `Pass`.
    pub reads: &'a mut [ReadAhead; 3],
    pub table: &'a mut Table,
    pub now: Stamp,
}

impl Pass {
    /// The bucket at which this pass continues for an index. `None` if the pass is complete.
    pub fn position(self, index: &Index, table: &Table) -> Option<usize> {
        let next = match self {
            Pass::Charges => index.account.as_ref()?.next_bucket,
            Pass::ExactCharges => {
                index.account.as_ref().filter(|account| account.has_bounds())?.next_exact_bucket
            }
            Pass::Documents if index.usage == IndexUsage::Suspended => return None,
            Pass::Documents => index.next_bucket,
        };
        Some(next).filter(|next| *next < table.bucket_count())
    }

    fn cursor(self, index: &mut Index) -> &mut usize {
        match (self, &mut index.account) {
            (Pass::Charges, Some(account)) => &mut account.next_bucket,
            (Pass::ExactCharges, Some(account)) => &mut account.next_exact_bucket,
            _ => &mut index.next_bucket,
        }
    }

    /// Whether this pass needs the record's value for the index, so that a value on disk must be fetched.
    fn reads_value(self, index: &Index, table: &Table, record: &Record) -> bool {
        let has_bound =
            || index.account.as_ref().and_then(|account| account.bound_for(record.key())).is_some();
        match self {
            Pass::Charges => {
                let is_planned = index.account.as_ref().is_some_and(|account| account.excessive.is_some());
                !index.schema.is_compact || is_planned && excess::may_exceed(&index.schema, table, record)
            }
            Pass::ExactCharges => has_bound() && index.saved_cost(record).is_none(),
            Pass::Documents => index.slot_of_equal(record).is_none(),
        }
    }
}

/// Prefetches the records of a bucket, and their documents in indexes that were loaded from files.
fn prefetch(indexes: &SortedMap<Box<[u8]>, Index>, coverage: &Coverage, table: &Table, bucket: usize) {
    if indexes.values().all(|index| index.loaded_slots.is_empty()) {
        return;
    }
    let records = || table.bucket(bucket).iter().take(GROUP_LEN);
    records().for_each(|record| record.lines().prefetch());
    records().for_each(|record| Lines::of(record.key()).prefetch_first());
    let keys = records().map(Record::key);
    Index::prefetch(keys.flat_map(|key| coverage.of(key).map(move |name| (&indexes[&name[..]], key))));
}

impl Scan<'_> {
    /// Continues a pass for the index of this name, or for all. `Ready` means that it is complete, or that the budget is spent.
    pub fn run(&mut self, pass: Pass, name: Option<&[u8]>, budget: &mut Budget) -> Readiness {
        while !budget.is_spent() {
            let positions = || self.indexes.values().filter_map(|index| pass.position(index, self.table));
            let start =
                name.map_or_else(|| positions().min(), |name| pass.position(&self.indexes[name], self.table));
            let Some(start) = start else {
                self.reads[pass as usize] = ReadAhead::default();
                break;
            };
            // Stop at the next bucket where another index's pass resumes, so that it can join from there.
            let mut end = positions().filter(|next| start < *next).min().unwrap_or(self.table.bucket_count());
            budget.spend(20 * self.indexes.len());
            if budget.may_pause && self.table.storage.has_cold() {
                end = end.min(self.fetch(pass, start..end));
                if end == start {
                    return self.reads[pass as usize]
                        .failure
                        .clone()
                        .map_or(Readiness::Waiting, Readiness::Failed);
                }
            }
            let mut reached = start;
            self.indexes.values_mut().for_each(|index| index.has_restarted = false);
            while reached < end && (reached == start || !budget.is_spent()) {
                self.visit(pass, start, reached, budget);
                reached += 1;
            }
            let members =
                self.indexes.values_mut().filter(|index| pass.position(index, self.table) == Some(start));
            members.filter(|index| !index.has_restarted).for_each(|index| *pass.cursor(index) = reached);
        }
        Readiness::Ready
    }

    /// Starts fetching the values of these buckets from disk. Returns the end of the buckets whose values
    /// have arrived.
    fn fetch(&mut self, pass: Pass, buckets: std::ops::Range<usize>) -> usize {
        let (table, start, indexes, coverage) = (&*self.table, buckets.start, &*self.indexes, self.coverage);
        let needed = move |record| {
            let indexes = coverage.of(Record::key(record)).map(|name| &indexes[&name[..]]);
            let readers = indexes.filter(move |index| pass.position(index, table) == Some(start));
            readers.flat_map(move |index| {
                Some(cold_parts(table, record, &index.schema))
                    .filter(|parts| !parts.is_empty() && pass.reads_value(index, table, record))
            })
        };
        let records = |bucket| {
            prefetch(indexes, coverage, table, bucket);
            table.bucket(bucket).iter().flat_map(needed).flatten()
        };
        self.reads[pass as usize].ready_until(buckets, &table.storage, records)
    }

    /// Passes the records of one bucket to the indexes that take part in this run, which are those whose pass
    /// resumed at the bucket `start`.
    fn visit(&mut self, pass: Pass, start: usize, bucket: usize, budget: &mut Budget) {
        prefetch(self.indexes, self.coverage, self.table, bucket);
        if pass == Pass::Documents {
            self.table.hash_values(bucket, |record| self.coverage.of(record.key()).next().is_some());
        }
        let (table, bucket) = (&*self.table, self.table.bucket(bucket));
        budget.spend(5 + 100 * bucket.len());
        for record in bucket.iter().filter(|record| !is_hidden(record.key())) {
            for name in self.coverage.of(record.key()) {
                let index = self.indexes.get_mut(&name[..]).expect("the coverage follows the indexes");
                match pass {
                    _ if pass.position(index, table) != Some(start)
                        || index.has_restarted
                        || !index.schema.takes(record) => {}
                    Pass::Documents => index.visit(table, self.now, record, budget),
                    _ => Account::visit(index, table, record, pass == Pass::ExactCharges, budget),
                }
            }
        }
    }
}
