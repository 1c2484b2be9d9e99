//! A key with its value.

use super::collection::pages::{self, Page};
use super::collection::{Collection, Node, Type};
use super::fields::Fields;
use super::hidden::is_hidden;
use super::prefetch;
use quorate_core::base::Stamp;
use quorate_resp::blob::is_reference;
use std::hint::black_box;

/// Logical bytes of a record beside its key and value: what it takes in its bucket, in the allocator and in the deadlines, rounded.
pub(crate) const RECORD_OVERHEAD: u64 = 64;

/// A key with its value: one allocation for a string.
#[derive(Clone)]
pub(crate) struct Record {
    /// The low half of the key's hash.
    mark: u32,
    key_len: u32,
    /// When it expires; 0 for never.
    pub deadline: Stamp,
    value: Value,
}

#[derive(Clone)]
enum Value {
    /// The key, then the string.
    String(Box<[u8]>),
    Other(Box<Other>),
}

// Two records fill a cache line. A third variant of `Value` would need a tag, and eight more bytes.
const _: () = assert!(size_of::<Record>() <= 32);

#[derive(Clone)]
enum Other {
    /// Like `Value::String`, with spare capacity, so that repeated appends do not copy it each time.
    Growing(Vec<u8>),
    Hash(Hash),
    Collection(Box<[u8]>, Collection),
    Page(Page),
}

impl From<Other> for Value {
    fn from(other: Other) -> Value {
        Value::Other(Box::new(other))
    }
}

#[derive(Clone)]
struct Hash {
    key: Box<[u8]>,
    kind: Kind,
    fields: Fields,
}

/// The type of a record that consists of fields. The number is the record's first byte in snapshots: never reuse one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum Kind {
    Hash = 1,
    // Feature level 3
    /// The hidden record that numbers the chunks of large values.
    Counter = 2,
    Model = 16,
    Versions = 17,
    Json = 20,
    Script = 21,
    Index = 22,
    Audit = 23,
    Users = 24,
}

impl Kind {
    pub fn from_u8(number: u8) -> Option<Kind> {
        [
            Kind::Hash,
            Kind::Counter,
            Kind::Model,
            Kind::Versions,
            Kind::Json,
            Kind::Script,
            Kind::Index,
            Kind::Audit,
            Kind::Users,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == number)
    }
    /// The reply of `TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Hash | Kind::Counter | Kind::Script | Kind::Index | Kind::Audit | Kind::Users => "hash",
            Kind::Json => "ReJSON-RL",
            Kind::Model => "model",
            Kind::Versions => "versions",
        }
    }
}

/// What a record holds, to be read.
pub(crate) enum View<'a> {
    String(&'a [u8]),
    Hash(&'a Fields),
    /// Fields that only the commands of this kind may touch. The kind is never `Kind::Hash`.
    Object(Kind, &'a Fields),
    /// A list, a set, a sorted set, a stream or a large hash.
    Collection(&'a Collection),
    Page(&'a Page),
}

impl Record {
    pub fn string(mark: u32, key: &[u8], value: &[u8], deadline: Stamp) -> Record {
        let value = Value::String([key, value].concat().into());
        Record { mark, key_len: key.len() as u32, deadline, value }
    }
    pub fn hash(mark: u32, key: &[u8], fields: Fields, deadline: Stamp) -> Record {
        Record::with_fields(Kind::Hash, mark, key, fields, deadline)
    }
    /// A stored record has at least one field.
    pub fn with_fields(kind: Kind, mark: u32, key: &[u8], fields: Fields, deadline: Stamp) -> Record {
        let hash = Hash { key: key.into(), kind, fields };
        Record { mark, key_len: key.len() as u32, deadline, value: Other::Hash(hash).into() }
    }
    pub fn collection(mark: u32, key: &[u8], collection: Collection, deadline: Stamp) -> Record {
        let value = Other::Collection(key.into(), collection).into();
        Record { mark, key_len: key.len() as u32, deadline, value }
    }
    pub fn page(mark: u32, page: Page) -> Record {
        let key_len = page.key().len() as u32;
        Record { mark, key_len, deadline: Stamp::ZERO, value: Other::Page(page).into() }
    }
    /// Reads a collection or a page. `None` for what `format::bucket` cannot have written. Its mark is 0 until `placed`.
    pub fn decode(kind: u8, key: &[u8], bytes: &[u8], deadline: Stamp) -> Option<Record> {
        match Type::from_u8(kind) {
            Some(kind) => Some(Record::collection(0, key, Collection::decode(kind, bytes)?, deadline)),
            None if deadline == Stamp::ZERO => Some(Record::page(0, Page::decode(key, bytes)?)),
            None => None,
        }
    }
    pub fn placed(self, mark: u32) -> Record {
        Record { mark, ..self }
    }

    /// The same value and deadline under another key.
    pub fn renamed(mut self, mark: u32, key: &[u8]) -> Record {
        if let View::String(value) = self.view() {
            return Record::string(mark, key, value, self.deadline);
        }
        match self.other_mut() {
            Some(Other::Hash(Hash { key: own, .. }) | Other::Collection(own, _)) => *own = key.into(),
            _ => unreachable!("no command can name a page"),
        }
        Record { mark, key_len: key.len() as u32, ..self }
    }

    #[inline]
    pub fn mark(&self) -> u32 {
        self.mark
    }
    #[inline]
    pub fn key(&self) -> &[u8] {
        match &self.value {
            Value::String(bytes) => &bytes[..self.key_len as usize],
            Value::Other(other) => match &**other {
                Other::Growing(bytes) => &bytes[..self.key_len as usize],
                Other::Hash(Hash { key, .. }) | Other::Collection(key, _) => key,
                Other::Page(page) => page.key(),
            },
        }
    }
    /// Starts loading the first cache lines of its key and value.
    #[inline]
    pub fn prefetch(&self) {
        match &self.value {
            Value::String(bytes) => prefetch::bytes(bytes),
            Value::Other(other) => {
                if let Other::Page(page) = &**other {
                    black_box((page.key().last().copied(), page.node.len(), page.node.height()));
                }
            }
        }
    }
    /// Starts loading the record itself, which can span two cache lines.
    #[inline(always)]
    pub fn prefetch_header(&self) {
        black_box(self.mark);
        black_box(matches!(self.value, Value::String(_)));
    }
    #[inline]
    pub fn view(&self) -> View<'_> {
        match &self.value {
            Value::String(bytes) => View::String(&bytes[self.key_len as usize..]),
            Value::Other(other) => match &**other {
                Other::Growing(bytes) => View::String(&bytes[self.key_len as usize..]),
                Other::Hash(hash) if hash.kind == Kind::Hash => View::Hash(&hash.fields),
                Other::Hash(hash) => View::Object(hash.kind, &hash.fields),
                Other::Collection(_, collection) => View::Collection(collection),
                Other::Page(page) => View::Page(page),
            },
        }
    }
    /// Whether it is a client's string without a reference to a large value. The table keeps fewer accounts of such a record.
    #[inline(always)]
    pub fn is_plain(&self) -> bool {
        let Value::String(bytes) = &self.value else { return false };
        let (key, value) = bytes.split_at(self.key_len as usize);
        !is_hidden(key) && !is_reference(value)
    }
    /// Whether it cannot be seen at `now`.
    pub fn is_expired(&self, now: Stamp) -> bool {
        self.deadline != Stamp::ZERO && self.deadline <= now
    }
    /// Whether `SCAN`, `KEYS` and `RANDOMKEY` may return it at `now`.
    pub fn is_listed(&self, now: Stamp) -> bool {
        !self.is_expired(now) && !is_hidden(self.key())
    }
    /// Logical bytes.
    #[inline(always)]
    pub fn weight(&self) -> u64 {
        match &self.value {
            Value::String(bytes) => bytes.len() as u64 + RECORD_OVERHEAD,
            Value::Other(_) => self.weight_of_view(),
        }
    }
    fn weight_of_view(&self) -> u64 {
        let value = match self.view() {
            View::String(value) => value.len() as u64,
            View::Hash(fields) | View::Object(_, fields) => fields.weight(),
            View::Collection(collection) => collection.encoded_len() as u64,
            View::Page(page) => return pages::weight(&page.node),
        };
        u64::from(self.key_len) + value + RECORD_OVERHEAD
    }

    /// The logical bytes of the whole value, which a copy adds to the store.
    #[inline]
    pub fn size(&self) -> u64 {
        match self.view() {
            View::Collection(collection) => self.weight() + collection.page_bytes(),
            // The record of its key counts it.
            View::Page(_) => 0,
            _ => self.weight(),
        }
    }

    /// At least the length of any string that a reply can take from it.
    #[inline]
    pub fn longest(&self) -> usize {
        let key_len = self.key_len as usize;
        match self.view() {
            View::String(value) => key_len + value.len(),
            View::Hash(fields) | View::Object(_, fields) => key_len.max(fields.longest()),
            View::Collection(collection) => key_len.max(collection.longest()),
            View::Page(_) => 0,
        }
    }

    /// Its `longest` and its `size`.
    #[inline(always)]
    pub fn lengths(&self) -> (u64, u64) {
        match &self.value {
            Value::String(bytes) => (bytes.len() as u64, self.weight()),
            Value::Other(_) => self.lengths_of_view(),
        }
    }
    #[inline(never)]
    fn lengths_of_view(&self) -> (u64, u64) {
        (self.longest() as u64, self.size())
    }

    /// Makes it a string; returns the old record unless that was a string.
    #[inline]
    pub fn set_string(&mut self, key: &[u8], value: &[u8]) -> Option<Record> {
        if let Value::String(bytes) = &mut self.value
            && bytes.len() == key.len() + value.len()
        {
            bytes[key.len()..].copy_from_slice(value);
            return None;
        }
        let old = std::mem::replace(self, Record::string(self.mark, key, value, self.deadline));
        (!matches!(old.view(), View::String(_))).then_some(old)
    }
    /// The key and the string behind it, to be changed behind `Record::key_len`. `None` if it is no string.
    pub fn string_mut(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        if let Value::String(bytes) = &mut self.value {
            self.value = Other::Growing(std::mem::take(bytes).into_vec()).into();
        }
        let key_len = self.key_len as usize;
        if let Other::Growing(bytes) = self.other_mut()? { Some((bytes, key_len)) } else { None }
    }
    #[inline]
    pub fn fields_mut(&mut self) -> Option<&mut Fields> {
        if let Other::Hash(hash) = self.other_mut()? { Some(&mut hash.fields) } else { None }
    }
    pub fn collection_mut(&mut self) -> Option<&mut Collection> {
        if let Other::Collection(_, collection) = self.other_mut()? { Some(collection) } else { None }
    }
    /// The node of a page.
    pub fn node_mut(&mut self) -> Option<&mut Node> {
        if let Other::Page(page) = self.other_mut()? { Some(&mut page.node) } else { None }
    }
    /// The fields, if it consists of fields.
    pub fn into_fields(self) -> Option<Fields> {
        let Value::Other(other) = self.value else { return None };
        if let Other::Hash(hash) = *other { Some(hash.fields) } else { None }
    }

    #[inline]
    fn other_mut(&mut self) -> Option<&mut Other> {
        if let Value::Other(other) = &mut self.value { Some(other) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_that_has_grown_is_still_a_string() {
        let mut record = Record::string(9, b"key", b"a", Stamp::ZERO);
        record.string_mut().unwrap().0.extend_from_slice(b"bc");
        assert_eq!((record.key(), record.weight()), (&b"key"[..], RECORD_OVERHEAD + 6));
        assert!(matches!(record.clone().renamed(1, b"k").view(), View::String(b"abc")));
        assert!(record.set_string(b"key", b"xyz").is_none());
        assert!(matches!(record.view(), View::String(b"xyz")));
    }

    #[test]
    fn a_string_replaces_anything() {
        let mut fields = Fields::default();
        fields.set(1, b"f", b"v");
        let mut record = Record::hash(9, b"key", fields, Stamp(5));
        assert_eq!(
            record.set_string(b"key", b"value").and_then(Record::into_fields).map(|f| f.len()),
            Some(1)
        );
        assert!(record.set_string(b"key", b"other").is_none());
        assert!(
            (record.mark(), record.key()) == (9, b"key") && matches!(record.view(), View::String(b"other"))
        );
        assert_eq!(record.weight(), RECORD_OVERHEAD + 8);
        assert!(record.is_expired(Stamp(5)) && !record.is_expired(Stamp(4)));
    }
}
