//! [`Hash`]: reads a hash in any of its forms. `types::hashes` describes them, and the trees that hold the
//! deadlines of fields.

use crate::table::Table;
use crate::table::collection::{FieldDeadlines, Key, Reader, Tree, Type};
use crate::table::fields::Fields;
use crate::table::record::{Record, View};
use quorate_core::base::Stamp;

/// The number of the collection's tree that holds the fields.
pub(crate) const FIELDS: usize = 0;
pub(crate) const BY_NAME: usize = 1;
pub(crate) const BY_TIME: usize = 2;

/// A read-only view of a hash in any form. It hides expired fields.
#[derive(Clone, Copy)]
pub(crate) enum Hash<'a> {
    Fields(&'a Table, &'a Fields),
    Paged(Tree<'a>),
    Expiring(Expiring<'a>),
}

impl<'a> Hash<'a> {
    /// The hash as it is seen at `now`. `None` if the record has another type.
    #[inline]
    pub fn of(table: &'a Table, record: &'a Record, now: Stamp) -> Option<Hash<'a>> {
        match record.view() {
            View::Hash(fields) => Some(Hash::Fields(table, fields)),
            View::Collection(collection) if collection.kind() == Type::Hash => {
                let reader = Reader::new(table, collection);
                Some(match collection.meta.is_empty() {
                    true => Hash::Paged(reader.tree(FIELDS)),
                    false => Hash::Expiring(Expiring::new(reader, now)),
                })
            }
            _ => None,
        }
    }
    pub fn len(self) -> usize {
        match self {
            Hash::Fields(_, fields) => fields.len(),
            Hash::Paged(tree) => tree.len(),
            Hash::Expiring(hash) => hash.len(),
        }
    }
    /// The number of expired fields that are still stored.
    pub fn expired_count(self) -> usize {
        if let Hash::Expiring(hash) = self { hash.expired_count() } else { 0 }
    }
    pub fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        match self {
            Hash::Fields(table, fields) => fields.get(table.field_mark(name), name),
            Hash::Paged(tree) => tree.get(Key::hashed(name)),
            Hash::Expiring(hash) => hash.get(name),
        }
    }
    /// `None` if the field is missing, and zero if it has no deadline.
    pub fn deadline(self, name: &[u8]) -> Option<Stamp> {
        self.get(name)?;
        Some(if let Hash::Expiring(hash) = self { hash.deadline(Key::hashed(name)) } else { Stamp::ZERO })
    }
    /// The names and values.
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let (items, entries) = match self {
            Hash::Fields(_, fields) => (fields.items(), None),
            Hash::Paged(tree) => (&[][..], Some(tree.iter())),
            Hash::Expiring(hash) => (&[][..], Some(hash.stored().iter())),
        };
        let entries = entries.into_iter().flatten().filter(move |entry| !self.hides(entry.key));
        let entries = entries.map(|entry| (entry.key.name, entry.value));
        items.iter().map(|field| (field.name(), field.value())).chain(entries)
    }
    /// Whether a stored field has expired.
    #[inline]
    fn hides(self, key: Key<'_>) -> bool {
        matches!(self, Hash::Expiring(hash) if hash.is_expired(key))
    }
    /// The stored field at this position.
    pub(crate) fn at(self, rank: usize) -> Option<(&'a [u8], &'a [u8])> {
        let tree = match self {
            Hash::Fields(_, fields) => return fields.items().get(rank).map(|it| (it.name(), it.value())),
            Hash::Paged(tree) => tree,
            Hash::Expiring(hash) => hash.stored(),
        };
        tree.at(rank).map(|entry| (entry.key.name, entry.value))
    }
}

/// A hash with deadlines, as it is seen at one time.
#[derive(Clone, Copy)]
pub(crate) struct Expiring<'a> {
    reader: Reader<'a>,
    now: Stamp,
}

impl<'a> Expiring<'a> {
    pub fn new(reader: Reader<'a>, now: Stamp) -> Expiring<'a> {
        Expiring { reader, now }
    }
    /// All stored fields, expired or not.
    pub fn stored(self) -> Tree<'a> {
        self.reader.tree(FIELDS)
    }
    /// The field's deadline. Zero if the field has none, or is missing.
    pub fn deadline(self, key: Key<'_>) -> Stamp {
        let bytes = self.reader.tree(BY_NAME).get(key).and_then(<[u8]>::first_chunk);
        bytes.map_or(Stamp::ZERO, |bytes| Stamp(u64::from_le_bytes(*bytes)))
    }
    pub fn is_expired(self, key: Key<'_>) -> bool {
        FieldDeadlines::decode(self.reader.meta()).is_some_and(|all| all.first <= self.now)
            && (1..=self.now.0).contains(&self.deadline(key).0)
    }
    /// The number of expired fields that are still stored.
    pub fn expired_count(self) -> usize {
        self.reader.tree(BY_TIME).rank(Key::new(self.now.0.saturating_add(1), &[]))
    }
    /// When the next field expires.
    pub fn next_deadline(self) -> Option<Stamp> {
        self.reader.tree(BY_TIME).at(self.expired_count()).map(|entry| Stamp(entry.key.order))
    }
    #[inline(never)]
    pub fn len(self) -> usize {
        self.stored().len().saturating_sub(self.expired_count())
    }
    #[inline(never)]
    pub(crate) fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        let key = Key::hashed(name);
        self.stored().get(key).filter(|_| !self.is_expired(key))
    }
}

/// The first time after `now` at which a record that has not expired changes by itself: it expires, or one of its fields does. Zero for
/// never.
pub(crate) fn next_expiry(table: &Table, record: &Record, now: Stamp) -> Stamp {
    let (Some(View::Collection(collection)), Some(_)) = (record.cached_view(), record.field_deadlines())
    else {
        return record.deadline();
    };
    let of_field = Expiring::new(Reader::new(table, collection), now).next_deadline();
    let of_key = Some(record.deadline()).filter(|deadline| *deadline != Stamp::ZERO);
    of_field.into_iter().chain(of_key).min().unwrap_or(Stamp::ZERO)
}
