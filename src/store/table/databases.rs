//! [`Databases`]: how many keys databases 1 to 15 have, and in which buckets. So a small database beside a large one is quick to list.

use super::hidden::is_hidden;
use super::record::Record;
use quorate_core::base::{SortedMap, Stamp};
use quorate_resp::database::split;
use std::collections::BTreeMap;

#[derive(Default, PartialEq, Debug)]
pub(crate) struct Databases(SortedMap<u8, Database>);

/// Invariant: the database has at least one key.
#[derive(Default, PartialEq, Debug)]
struct Database {
    keys: u64,
    expiring: u64,
    /// The number of the database's keys in each bucket.
    buckets: BTreeMap<u32, u32>,
}

impl Databases {
    /// Counts a record that the table has gained (`sign` is 1) or lost (-1).
    #[inline]
    pub(super) fn count(&mut self, bucket: u32, record: &Record, sign: i32) {
        if let (_, number @ 1..) = split(record.key())
            && !is_hidden(record.key())
        {
            self.count_in(number, bucket, record.deadline(), sign);
        }
    }

    #[inline(never)]
    fn count_in(&mut self, number: u8, bucket: u32, deadline: Stamp, sign: i32) {
        let database = self.0.entry(number).or_default();
        database.keys = database.keys.wrapping_add_signed(sign.into());
        database.expiring =
            database.expiring.wrapping_add_signed((sign * i32::from(deadline != Stamp::ZERO)).into());
        let count = database.buckets.entry(bucket).or_default();
        *count = count.wrapping_add_signed(sign);
        if database.keys == 0 {
            self.0.remove(&number);
        } else if *count == 0 {
            database.buckets.remove(&bucket);
        }
    }

    pub(super) fn change_deadline(&mut self, record: &Record, before: Stamp) {
        if let Some(database) = self.0.get_mut(&split(record.key()).1).filter(|_| !is_hidden(record.key())) {
            database.expiring = database.expiring + u64::from(record.deadline() != Stamp::ZERO)
                - u64::from(before != Stamp::ZERO);
        }
    }

    /// Each database, its keys, and how many of them expire.
    pub fn sizes(&self) -> impl Iterator<Item = (u8, u64, u64)> {
        self.0.iter().map(|(number, database)| (*number, database.keys, database.expiring))
    }

    /// The buckets that hold keys of database `number`, from `start` on.
    pub fn buckets(&self, number: u8, start: usize) -> impl Iterator<Item = usize> {
        self.0
            .get(&number)
            .into_iter()
            .flat_map(move |it| it.buckets.range(start as u32..))
            .map(|(at, _)| *at as usize)
    }
}
