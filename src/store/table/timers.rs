//! [`Timers`]: when models (the keys of `MODEL.*` commands) have work due, and the memory that they reserve. It is derived from the records, and is not stored.

use super::record::{Kind, Record, View};
use quorate_core::base::Stamp;
use std::collections::BTreeSet;

#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Timers {
    due: BTreeSet<(Stamp, Box<[u8]>)>,
    reserved: Reservation,
}

/// A model's first field begins with its timer, or with 0 if it has none.
#[inline]
fn timer(record: &Record) -> Option<Stamp> {
    let View::Object(Kind::Model, fields) = record.cached_view()? else { return None };
    Some(Stamp(u64::from_le_bytes(*fields.items().first()?.value().first_chunk()?)))
}

impl Timers {
    /// The earliest timer and its key.
    #[inline]
    pub fn first(&self) -> Option<(Stamp, &[u8])> {
        self.due.first().map(|(due, key)| (*due, &**key))
    }
    #[inline]
    pub fn reserved(&self) -> Reservation {
        self.reserved
    }
    /// Adds the timer and reservation of a record that the table has gained.
    #[inline]
    pub fn add(&mut self, record: &Record) {
        if let Some(due) = timer(record) {
            self.count(record, due, 1);
        }
    }
    /// Removes the timer and reservation of a record that the table has lost.
    #[inline]
    pub fn remove(&mut self, record: &Record) {
        if let Some(due) = timer(record) {
            self.count(record, due, -1);
        }
    }
    #[inline(never)]
    fn count(&mut self, record: &Record, due: Stamp, sign: i64) {
        self.reserved.count(super::model::reservation(record).unwrap_or_default(), sign);
        if due != Stamp::ZERO {
            let timer = (due, record.key().into());
            _ = if 0 < sign { self.due.insert(timer) } else { self.due.remove(&timer) };
        }
    }
}

/// The logical bytes that models need for training.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Reservation {
    pub total: u64,
    /// The part of `total` that the models have not yet used.
    pub unused: u64,
}

impl Reservation {
    /// Adds `other` if `sign` is 1, and subtracts it if `sign` is -1.
    pub fn count(&mut self, other: Reservation, sign: i64) {
        self.total = self.total.wrapping_add_signed(sign * other.total as i64);
        self.unused = self.unused.wrapping_add_signed(sign * other.unused as i64);
    }
}
