//! A key with its value.

use super::collection::pages::{self, Page};
use super::collection::{Collection, Node, Type};
use super::fields::{Fields, replace_tail};
use super::named::records::is_hidden;
use quorate_core::base::Stamp;

/// Logical bytes of a record beside its key and value: what it takes in its bucket, in the allocator and in the deadlines, rounded.
pub(super) const RECORD_OVERHEAD: u64 = 64;

/// A key with its value: one allocation for a string.
#[derive(Clone)]
pub(super) struct Record {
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
    String(Vec<u8>),
    Hash(Box<Hash>),
    Collection(Box<(Box<[u8]>, Collection)>),
    Page(Box<Page>),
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
pub(super) enum Kind {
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
pub(super) enum View<'a> {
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
        let mut bytes = Vec::with_capacity(key.len() + value.len());
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        Record { mark, key_len: key.len() as u32, deadline, value: Value::String(bytes) }
    }
    pub fn hash(mark: u32, key: &[u8], fields: Fields, deadline: Stamp) -> Record {
        Record::with_fields(Kind::Hash, mark, key, fields, deadline)
    }
    /// A stored record has at least one field.
    pub fn with_fields(kind: Kind, mark: u32, key: &[u8], fields: Fields, deadline: Stamp) -> Record {
        let hash = Hash { key: key.into(), kind, fields };
        Record { mark, key_len: key.len() as u32, deadline, value: Value::Hash(Box::new(hash)) }
    }
    pub fn collection(mark: u32, key: &[u8], collection: Collection, deadline: Stamp) -> Record {
        let value = Value::Collection(Box::new((key.into(), collection)));
        Record { mark, key_len: key.len() as u32, deadline, value }
    }
    pub fn page(mark: u32, page: Page) -> Record {
        let key_len = page.key().len() as u32;
        Record { mark, key_len, deadline: Stamp::ZERO, value: Value::Page(Box::new(page)) }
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
        match &mut self.value {
            Value::String(bytes) => *bytes = [key, &bytes[self.key_len as usize..]].concat(),
            Value::Hash(hash) => hash.key = key.into(),
            Value::Collection(named) => named.0 = key.into(),
            Value::Page(_) => unreachable!("no command can name a page"),
        }
        Record { mark, key_len: key.len() as u32, ..self }
    }

    pub fn mark(&self) -> u32 {
        self.mark
    }
    pub fn key(&self) -> &[u8] {
        match &self.value {
            Value::String(bytes) => &bytes[..self.key_len as usize],
            Value::Hash(hash) => &hash.key,
            Value::Collection(named) => &named.0,
            Value::Page(page) => page.key(),
        }
    }
    /// Reads a byte of each of the first cache lines of its key and string.
    pub fn touch(&self) -> usize {
        match &self.value {
            Value::String(bytes) => {
                bytes.iter().step_by(64).take(8).fold(0, |sum, byte| sum ^ usize::from(*byte))
            }
            Value::Hash(hash) => hash.fields.len(),
            Value::Collection(named) => named.1.len(),
            Value::Page(page) => page.node.encoded_len(),
        }
    }
    pub fn is(&self, mark: u32, key: &[u8]) -> bool {
        self.mark == mark && self.key() == key
    }
    pub fn view(&self) -> View<'_> {
        match &self.value {
            Value::String(bytes) => View::String(&bytes[self.key_len as usize..]),
            Value::Hash(hash) if hash.kind == Kind::Hash => View::Hash(&hash.fields),
            Value::Hash(hash) => View::Object(hash.kind, &hash.fields),
            Value::Collection(named) => View::Collection(&named.1),
            Value::Page(page) => View::Page(page),
        }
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
    pub fn weight(&self) -> u64 {
        let bytes = match &self.value {
            Value::String(bytes) => bytes.len() as u64,
            Value::Hash(hash) => hash.key.len() as u64 + hash.fields.weight(),
            Value::Collection(named) => (named.0.len() + named.1.encoded_len()) as u64,
            Value::Page(page) => return pages::weight(&page.node),
        };
        bytes + RECORD_OVERHEAD
    }

    /// The logical bytes of the whole value, which a copy adds to the store.
    pub fn size(&self) -> u64 {
        match &self.value {
            Value::Collection(named) => self.weight() + named.1.page_bytes(),
            // The record of its key counts it.
            Value::Page(_) => 0,
            _ => self.weight(),
        }
    }

    /// At least the length of any string that a reply can take from it.
    pub fn longest(&self) -> usize {
        match &self.value {
            Value::String(bytes) => bytes.len(),
            Value::Hash(hash) => hash.key.len().max(hash.fields.longest()),
            Value::Collection(named) => named.0.len().max(named.1.longest()),
            Value::Page(_) => 0,
        }
    }

    /// Makes it a string; returns the old record unless that was a string.
    pub fn set_string(&mut self, key: &[u8], value: &[u8]) -> Option<Record> {
        match &mut self.value {
            Value::String(bytes) => {
                replace_tail(bytes, self.key_len as usize, value);
                None
            }
            _ => Some(std::mem::replace(self, Record::string(self.mark, key, value, self.deadline))),
        }
    }
    /// The key and the string behind it, to be changed behind `Record::key_len`. `None` if it is no string.
    pub fn string_mut(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        match &mut self.value {
            Value::String(bytes) => Some((bytes, self.key_len as usize)),
            _ => None,
        }
    }
    pub fn fields_mut(&mut self) -> Option<&mut Fields> {
        match &mut self.value {
            Value::Hash(hash) => Some(&mut hash.fields),
            _ => None,
        }
    }
    pub fn collection_mut(&mut self) -> Option<&mut Collection> {
        match &mut self.value {
            Value::Collection(named) => Some(&mut named.1),
            _ => None,
        }
    }
    /// The node of a page.
    pub fn node_mut(&mut self) -> Option<&mut Node> {
        match &mut self.value {
            Value::Page(page) => Some(&mut page.node),
            _ => None,
        }
    }
    /// The fields, if it consists of fields.
    pub fn into_fields(self) -> Option<Fields> {
        match self.value {
            Value::Hash(hash) => Some(hash.fields),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_small() {
        assert!(size_of::<Record>() <= 40, "{}", size_of::<Record>());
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
        assert!(record.is(9, b"key") && matches!(record.view(), View::String(b"other")));
        assert_eq!(record.weight(), RECORD_OVERHEAD + 8);
        assert!(record.is_expired(Stamp(5)) && !record.is_expired(Stamp(4)));
    }
}
