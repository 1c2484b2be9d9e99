//! [`Locator`]: finds one key's record many times within a command, without comparing a long key each time.

use super::record::Record;
use crate::table::{Place, Table};

/// A key up to this length is always compared. It exceeds the length of any hidden key, so no page that the
/// command creates can be mistaken for a record that is recognised by its key's length.
const COMPARED_BYTES_MAX: usize = 1024;

/// A locator is valid until another client key is written.
#[derive(Clone, Copy)]
pub(crate) struct Locator<'k> {
    pub key: &'k [u8],
    pub place: Place,
    /// Whether the record can be recognised by its key's length, because the key is long and no other key
    /// with its hash has that length. Search indexes have then been told of the change in advance.
    is_known_by_length: bool,
}

impl<'k> Locator<'k> {
    #[inline]
    pub fn new(table: &mut Table, place: Place, key: &'k [u8]) -> Locator<'k> {
        let is_known_by_length = COMPARED_BYTES_MAX < key.len()
            && table.search(place).all(|record| record.key().len() != key.len() || record.key() == key);
        if is_known_by_length {
            table.note_change(place, key);
        }
        Locator { key, place, is_known_by_length }
    }
    #[inline]
    pub fn find<'t>(&self, table: &'t Table) -> Option<&'t Record> {
        table.search(self.place).find(|record| self.matches(record)).map(|record| table.load(record))
    }
    /// Like `Table::update`.
    #[inline]
    pub fn update<R>(&self, table: &mut Table, change: impl FnOnce(&mut Record) -> R) -> Option<R> {
        let (mut change, mut result) = (Some(change), None);
        self.update_with(table, &mut |record| result = change.take().map(|change| change(record)));
        result
    }
    /// Not generic, so that the table's bookkeeping is compiled once and not for each caller.
    #[inline(never)]
    fn update_with(&self, table: &mut Table, change: &mut dyn FnMut(&mut Record)) {
        table.update_where(self.place, |record| self.matches(record), self.is_known_by_length, change);
    }
    #[inline]
    fn matches(&self, record: &Record) -> bool {
        let key = record.key();
        key.len() == self.key.len() && (self.is_known_by_length || key == self.key)
    }
}
