//! [`Timers`]: the models that have work due at some log time, earliest first. It is a function of the records, and is not stored.

use super::record::{Kind, Record, View};
use quorate_core::base::Stamp;
use std::collections::BTreeSet;

#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Timers(BTreeSet<(Stamp, Box<[u8]>)>);

/// A model's first field begins with its timer, or with 0 if it has none.
#[inline]
fn timer(record: &Record) -> Option<Stamp> {
    let View::Object(Kind::Model, fields) = record.view() else { return None };
    let due = u64::from_le_bytes(*fields.items().first()?.value().first_chunk()?);
    (due != 0).then_some(Stamp(due))
}

impl Timers {
    /// The earliest timer and its key.
    #[inline]
    pub fn first(&self) -> Option<(Stamp, &[u8])> {
        self.0.first().map(|(due, key)| (*due, &**key))
    }
    /// The table has gained this record.
    #[inline]
    pub fn add(&mut self, record: &Record) {
        if let Some(due) = timer(record) {
            self.0.insert((due, record.key().into()));
        }
    }
    /// The table has lost this record.
    #[inline]
    pub fn remove(&mut self, record: &Record) {
        if let Some(due) = timer(record) {
            self.0.remove(&(due, record.key().into()));
        }
    }
}
