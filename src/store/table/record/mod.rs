//! `Record`: a key with its value and deadline, as the table stores it.
//!
//! A key's *mark* is the low 32 bits of its hash. A *long* value can move to the segment files on disk. The
//! record is then *cold*, and is replaced by a *stub* that refers to the value. A *checkpoint* here is a
//! snapshot with stubs.

mod long;

use super::Place;
use super::collection::pages::{self, Page};
use super::collection::{Collection, FieldDeadlines, Node, Type};
use super::fields::Fields;
use super::footprint::{ROUNDING_BYTES, block};
use super::hidden::is_hidden;
use super::prefetch::Lines;
use crate::values::ValueDigest;
use quorate_core::base::Stamp;
use quorate_resp::blob::is_reference;

/// The logical bytes of a record in addition to its key and value. They approximate its cost in its bucket,
/// in the allocator and in the index of deadlines.
pub(crate) const RECORD_OVERHEAD: u64 = 64;

/// How many low bits of its bucket's number a record stores.
pub(super) const RANK_BUCKET_BITS: u32 = 16;
const HAS_DEADLINE: u64 = 1 << 15;
/// The value can be stored apart from the record (see `long`).
pub(super) const LONG: u64 = 1 << 14;
/// The record is a stub: a summary stands in place of its value. Implies `LONG`, `HASHED` and `STORED`.
pub(super) const COLD: u64 = 1 << 13;
/// The record holds the digest of its value.
pub(super) const HASHED: u64 = 1 << 12;
/// The value is in the segment files, and the record holds a reference to it. Implies `HASHED`.
pub(super) const STORED: u64 = 1 << 11;
/// The record differs from the last checkpoint.
pub(super) const CHANGED: u64 = 1 << 10;
/// The last checkpoint does not have the record's key.
pub(super) const NEW: u64 = 1 << 9;
/// The record was used since the cache's eviction sweep last passed it.
pub(super) const USED: u64 = 1 << 8;
/// The mask of a key's length in the header. No `Value::String` has a key this long, so no header equals a
/// `rank_end`.
const KEY_LEN: u64 = USED - 1;
const LOW_BITS: u64 = (1 << 16) - 1;
const DEADLINE_BYTES: usize = 8;
/// A rename leaves a longer string in place.
const COPIED_BYTES_MAX: usize = 4096;

/// A key with its value: one allocation for a string.
#[derive(Clone)]
pub(crate) struct Record {
    /// The record's `rank`, with its flags in the low bits. Only a `Value::String` uses `HAS_DEADLINE` and
    /// `KEY_LEN`.
    header: u64,
    value: Value,
}

/// The key and the value. `Other` also holds the deadline and the value's digest, if that is known.
#[derive(Clone)]
enum Value {
    /// The key, the string, space for the digest if it is long, and the deadline if it has had one.
    String(Box<[u8]>),
    Other(Box<(Other, Stamp, Option<Box<ValueDigest>>)>),
}

// A third variant of `Value` would need a tag, and eight more bytes.
const _: () = assert!(size_of::<Record>() <= 24);

#[derive(Clone)]
enum Other {
    /// The key and the string, and the key's length. It has spare capacity, so that repeated appends do not copy it each time. After a
    /// rename, the last field has the key.
    Growing(Vec<u8>, usize, Option<Box<[u8]>>),
    Hash(Hash),
    Collection(Box<[u8]>, Collection),
    Page(Page),
}

/// The number by which records are ordered in the table.
#[inline(always)]
pub(super) fn rank(place: Place) -> u64 {
    u64::from(place.bucket) << 48 | u64::from(place.mark) << 16
}

/// A bound that is above the headers of all records of this rank, and below those of higher ranks.
#[inline(always)]
pub(super) fn rank_end(rank: u64) -> u64 {
    rank | LOW_BITS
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

impl Other {
    #[inline(never)]
    fn key(&self) -> &[u8] {
        match self {
            Other::Growing(bytes, key_len, key) => key.as_deref().unwrap_or(&bytes[..*key_len]),
            Other::Hash(Hash { key, .. }) | Other::Collection(key, _) => key,
            Other::Page(page) => page.key(),
        }
    }
    #[inline]
    fn view(&self) -> View<'_> {
        match self {
            Other::Growing(bytes, key_len, _) => View::String(&bytes[*key_len..]),
            Other::Hash(hash) if hash.kind == Kind::Hash => View::Hash(&hash.fields),
            Other::Hash(hash) => View::Object(hash.kind, &hash.fields),
            Other::Collection(_, collection) => View::Collection(collection),
            Other::Page(page) => View::Page(page),
        }
    }
}

impl Record {
    pub fn string(mark: u32, key: &[u8], value: &[u8], deadline: Stamp) -> Record {
        Record::of_bytes(mark, key, value, deadline, long::is_long_string(key, value))
    }
    #[inline(always)]
    fn of_bytes(mark: u32, key: &[u8], value: &[u8], deadline: Stamp, is_long: bool) -> Record {
        if KEY_LEN <= key.len() as u64 {
            return Record::other(mark, Other::Growing([key, value].concat(), key.len(), None), deadline);
        }
        let expires = deadline != Stamp::ZERO;
        let flags = if expires { HAS_DEADLINE } else { 0 } | if is_long { LONG } else { 0 };
        let mut bytes = Vec::with_capacity(key.len() + value.len() + Record::trailer_bytes(flags));
        bytes.extend_from_slice(key);
        bytes.extend_from_slice(value);
        if is_long {
            bytes.extend_from_slice(&[0; ValueDigest::BYTES]);
        }
        if expires {
            bytes.extend_from_slice(&deadline.0.to_le_bytes());
        }
        let header = rank(Place { bucket: 0, mark }) | flags | key.len() as u64;
        Record { header, value: Value::String(bytes.into()) }
    }
    fn other(mark: u32, other: Other, deadline: Stamp) -> Record {
        let header = rank(Place { bucket: 0, mark }) | if other.is_long() { LONG } else { 0 };
        Record { header, value: Value::Other(Box::new((other, deadline, None))) }
    }
    /// The placeholder for a slot without a record. It sorts after every record.
    #[inline]
    pub(super) fn vacant() -> Record {
        Record { header: u64::MAX, value: Value::String(Box::default()) }
    }
    pub fn hash(mark: u32, key: &[u8], fields: Fields, deadline: Stamp) -> Record {
        Record::with_fields(Kind::Hash, mark, key, fields, deadline)
    }
    /// A stored record has at least one field.
    pub fn with_fields(kind: Kind, mark: u32, key: &[u8], fields: Fields, deadline: Stamp) -> Record {
        Record::other(mark, Other::Hash(Hash { key: key.into(), kind, fields }), deadline)
    }
    pub fn collection(mark: u32, key: &[u8], collection: Collection, deadline: Stamp) -> Record {
        Record::other(mark, Other::Collection(key.into(), collection), deadline)
    }
    pub fn page(mark: u32, page: Page) -> Record {
        Record::other(mark, Other::Page(page), Stamp::ZERO)
    }
    /// Reads a collection, a page or a stub. `None` for what `format::bucket` cannot have written. Its mark is 0 until `placed`.
    pub fn decode(kind: u8, key: &[u8], bytes: &[u8], deadline: Stamp) -> Option<Record> {
        match Type::from_u8(kind) {
            _ if kind == super::format::STUB => Record::decode_stub(key, bytes, deadline),
            Some(kind) => Some(Record::collection(0, key, Collection::decode(kind, bytes)?, deadline)),
            None if deadline == Stamp::ZERO => Some(Record::page(0, Page::decode(key, bytes)?)),
            None => None,
        }
    }
    pub fn placed(mut self, mark: u32) -> Record {
        self.set_place(Place { bucket: 0, mark });
        self
    }
    #[inline(always)]
    pub(super) fn set_place(&mut self, place: Place) {
        self.header = rank(place) | self.header & rank_end(0);
    }

    #[inline(always)]
    pub(super) fn has(&self, flags: u64) -> bool {
        self.header & flags != 0
    }
    #[inline(always)]
    pub(super) fn flags(&self, mask: u64) -> u64 {
        self.header & mask
    }
    /// Clears the flags in `mask`, and then sets `flags`.
    #[inline(always)]
    pub(super) fn set_flags(&mut self, mask: u64, flags: u64) {
        self.header = self.header & !mask | flags;
    }

    /// The same value and deadline under another key.
    pub fn renamed(mut self, mark: u32, key: &[u8]) -> Record {
        if let View::String(value) = self.view() {
            if value.len() <= COPIED_BYTES_MAX || COPIED_BYTES_MAX < self.key().len() {
                return Record::string(mark, key, value, self.deadline());
            }
            self.string_mut();
        }
        match self.other_mut() {
            Some(Other::Growing(_, _, own)) => *own = Some(key.into()),
            Some(Other::Hash(Hash { key: own, .. }) | Other::Collection(own, _)) => *own = key.into(),
            _ => unreachable!("no command can name a page"),
        }
        self.placed(mark)
    }

    #[inline]
    pub fn mark(&self) -> u32 {
        (self.header >> 16) as u32
    }
    #[inline(always)]
    pub(super) fn rank(&self) -> u64 {
        self.header & !rank_end(0)
    }
    #[inline(always)]
    pub(super) fn is_before(&self, rank: u64) -> bool {
        self.header < rank
    }
    #[inline(always)]
    pub(super) fn is_vacant(&self) -> bool {
        self.header == u64::MAX
    }
    /// Where the string lies in the bytes of a `Value::String`.
    #[inline(always)]
    fn string_range(header: u64, bytes: &[u8]) -> std::ops::Range<usize> {
        (header & KEY_LEN) as usize..bytes.len() - Record::trailer_bytes(header)
    }
    #[inline(always)]
    fn trailer_bytes(header: u64) -> usize {
        const BYTES: [usize; 4] =
            [0, ValueDigest::BYTES, DEADLINE_BYTES, ValueDigest::BYTES + DEADLINE_BYTES];
        BYTES[(header / LONG % 4) as usize]
    }
    #[inline]
    pub fn key(&self) -> &[u8] {
        match &self.value {
            Value::String(bytes) => &bytes[..(self.header & KEY_LEN) as usize],
            Value::Other(other) => other.0.key(),
        }
    }
    /// When it expires; 0 for never.
    #[inline]
    pub fn deadline(&self) -> Stamp {
        match &self.value {
            Value::String(_) if self.header & HAS_DEADLINE == 0 => Stamp::ZERO,
            Value::String(bytes) => Stamp(bytes.last_chunk().map_or(0, |last| u64::from_le_bytes(*last))),
            Value::Other(other) => other.1,
        }
    }
    pub fn set_deadline(&mut self, deadline: Stamp) {
        match &mut self.value {
            Value::String(bytes) if self.header & HAS_DEADLINE != 0 => {
                *bytes.last_chunk_mut().expect("it ends with a deadline") = deadline.0.to_le_bytes();
            }
            Value::String(_) if deadline == Stamp::ZERO => {}
            Value::String(bytes) => {
                let mut longer = std::mem::take(bytes).into_vec();
                longer.reserve_exact(DEADLINE_BYTES);
                longer.extend_from_slice(&deadline.0.to_le_bytes());
                (*bytes, self.header) = (longer.into(), self.header | HAS_DEADLINE);
            }
            Value::Other(other) => other.1 = deadline,
        }
    }
    /// Whether the record is a string in a single allocation, so that `lines` covers it.
    #[inline(always)]
    pub(super) fn is_string(&self) -> bool {
        matches!(self.value, Value::String(_))
    }
    /// The memory that a command reads first.
    #[inline(always)]
    pub fn lines(&self) -> Lines {
        match &self.value {
            Value::String(bytes) => Lines::of(&**bytes),
            Value::Other(other) => Lines::of(&**other),
        }
    }
    /// Panics on a stub. [`Table::find`](super::Table::find) and `Table::load` never return one.
    #[inline]
    pub fn view(&self) -> View<'_> {
        assert!(!self.is_cold(), "the value was not loaded");
        self.raw_view()
    }
    /// Returns `None` for a stub. The value behind a stub has no references to large values, no pages, no
    /// timer and no fields that expire.
    #[inline]
    pub fn cached_view(&self) -> Option<View<'_>> {
        (!self.is_cold()).then(|| self.raw_view())
    }
    #[inline]
    fn raw_view(&self) -> View<'_> {
        match &self.value {
            Value::String(bytes) => View::String(&bytes[Record::string_range(self.header, bytes)]),
            Value::Other(other) => other.0.view(),
        }
    }
    /// Whether the record is a client's string without a reference to a large value. The table does less
    /// bookkeeping for such a record.
    #[inline(always)]
    pub fn is_plain(&self) -> bool {
        let Value::String(bytes) = &self.value else { return false };
        !self.is_cold()
            && !is_hidden(self.key())
            && !is_reference(&bytes[Record::string_range(self.header, bytes)])
    }
    /// Whether the record is invisible at `now`: its deadline has passed, or those of all its fields have.
    #[inline]
    pub fn is_expired(&self, now: Stamp) -> bool {
        self.has_deadline_passed(now) || self.field_deadlines().is_some_and(|all| all.have_all_passed(now))
    }
    #[inline]
    pub fn has_deadline_passed(&self, now: Stamp) -> bool {
        let deadline = self.deadline();
        deadline != Stamp::ZERO && deadline <= now
    }
    /// `None` unless it is a hash in which a field has a deadline.
    #[inline]
    pub fn field_deadlines(&self) -> Option<FieldDeadlines> {
        let Value::Other(other) = &self.value else { return None };
        match &other.0 {
            // The hidden hash of an eventually consistent group uses `meta` for something else.
            Other::Collection(key, collection) if collection.kind() == Type::Hash => {
                FieldDeadlines::decode(&collection.meta).filter(|_| !is_hidden(key))
            }
            _ => None,
        }
    }
    /// When its first field expires; 0 for never.
    #[inline]
    pub fn first_field_deadline(&self) -> Stamp {
        self.field_deadlines().map_or(Stamp::ZERO, |all| all.first)
    }
    /// Whether `SCAN`, `KEYS` and `RANDOMKEY` may return it at `now`.
    pub fn is_listed(&self, now: Stamp) -> bool {
        !self.is_expired(now) && !is_hidden(self.key())
    }
    /// The record's logical size in bytes, excluding the pages of a collection.
    #[inline(always)]
    pub fn weight(&self) -> u64 {
        match &self.value {
            Value::String(bytes) if !self.is_cold() => {
                Record::string_range(self.header, bytes).end as u64 + RECORD_OVERHEAD
            }
            _ => self.weight_of_view(),
        }
    }
    fn weight_of_view(&self) -> u64 {
        let value = match self.raw_view() {
            _ if self.is_cold() => self.summary().weight.into(),
            View::String(value) => value.len() as u64,
            View::Hash(fields) | View::Object(_, fields) => fields.weight(),
            View::Collection(collection) => collection.encoded_len() as u64,
            View::Page(page) => return pages::weight(page.node()),
        };
        self.key().len() as u64 + value + RECORD_OVERHEAD
    }

    /// The memory that it takes beyond a plain string of its weight.
    #[inline]
    pub(super) fn excess_bytes(&self) -> i64 {
        let Value::Other(other) = &self.value else { return 0 };
        let (blocks, logical) = match &other.0 {
            // A stub's weight includes its cold value.
            Other::Growing(bytes, key_len, key) => (
                block(bytes.capacity()) + key.as_ref().map_or(0, |key| block(key.len())),
                other.0.key().len() + if self.is_cold() { long::STUB_BYTES } else { bytes.len() - key_len },
            ),
            Other::Hash(Hash { key, fields, .. }) => {
                (block(key.len()) + fields.allocated_bytes(), key.len() + fields.weight() as usize)
            }
            Other::Collection(key, it) => {
                (block(key.len()) + it.allocated_bytes(), key.len() + it.encoded_len())
            }
            Other::Page(page) => {
                (page.node().allocated_bytes(), page.key().len() + page.node().encoded_len())
            }
        };
        (block(size_of_val(&**other)) + blocks) as i64 - (logical + ROUNDING_BYTES) as i64
    }

    /// The logical bytes of the whole value, which a copy adds to the store.
    #[inline]
    pub fn size(&self) -> u64 {
        match self.raw_view() {
            View::Collection(collection) => self.weight() + collection.page_bytes(),
            // A page is counted by the record of its collection's key.
            _ if self.is_page() => 0,
            _ => self.weight(),
        }
    }

    /// An upper bound of the length of any string that a reply can take from the record.
    #[inline]
    pub fn longest(&self) -> usize {
        let key_len = self.key().len();
        match self.raw_view() {
            _ if self.is_cold() => self.summary().longest_with(key_len),
            View::String(value) => key_len + value.len(),
            View::Hash(fields) | View::Object(_, fields) => key_len.max(fields.longest()),
            View::Collection(collection) => key_len.max(collection.longest()),
            View::Page(_) => 0,
        }
    }

    /// Returns `longest` and `size`.
    #[inline(always)]
    pub fn lengths(&self) -> (u64, u64) {
        match &self.value {
            Value::String(_) if !self.is_cold() => (self.weight() - RECORD_OVERHEAD, self.weight()),
            _ => self.lengths_of_view(),
        }
    }
    #[inline(never)]
    fn lengths_of_view(&self) -> (u64, u64) {
        (self.longest() as u64, self.size())
    }

    /// Overwrites the string in place if that needs no bookkeeping. The record must have this key and a
    /// string of the same length that is not a reference. It must never have had a deadline, and must have
    /// changed since it was last saved. Returns whether it was overwritten.
    #[inline(always)]
    pub(super) fn overwrite(&mut self, key: &[u8], value: &[u8]) -> bool {
        let Value::String(bytes) = &mut self.value else { return false };
        let Some((own, rest)) = bytes.split_at_mut_checked((self.header & KEY_LEN) as usize) else {
            return false;
        };
        let fits = self.header & (HAS_DEADLINE | STORED | CHANGED) == CHANGED
            && rest.len() == value.len() + Record::trailer_bytes(self.header);
        if !fits || own != key || is_reference(rest) {
            return false;
        }
        rest[..value.len()].copy_from_slice(value);
        self.header = self.header & !HASHED | USED;
        true
    }
    /// Makes the record a string. Returns the old record unless that was a string or a stub.
    #[inline(always)]
    pub fn set_string(&mut self, key: &[u8], value: &[u8], deadline: Stamp) -> Option<Record> {
        if let Value::String(bytes) = &mut self.value
            && let range = Record::string_range(self.header, bytes)
            && range.len() == value.len()
            && self.header & (LONG | COLD) == if long::is_long_string(key, value) { LONG } else { 0 }
        {
            bytes[range].copy_from_slice(value);
            if self.deadline() != deadline {
                self.set_deadline(deadline);
            }
            return None;
        }
        let old = std::mem::replace(self, Record::string(self.mark(), key, value, deadline));
        (!matches!(old.raw_view(), View::String(_))).then_some(old)
    }
    /// Returns a buffer that ends with the string, and where the string begins. `None` if the record is not a string.
    pub fn string_mut(&mut self) -> Option<(&mut Vec<u8>, usize)> {
        assert!(!self.is_cold(), "the value was not loaded");
        let deadline = self.deadline();
        if let Value::String(bytes) = &mut self.value {
            let (range, mut bytes) =
                (Record::string_range(self.header, bytes), std::mem::take(bytes).into_vec());
            bytes.truncate(range.end);
            *self = Record::other(self.mark(), Other::Growing(bytes, range.start, None), deadline);
        }
        if let Other::Growing(bytes, key_len, _) = self.other_mut()? { Some((bytes, *key_len)) } else { None }
    }
    #[inline]
    pub fn fields_mut(&mut self) -> Option<&mut Fields> {
        if let Other::Hash(hash) = self.other_mut()? { Some(&mut hash.fields) } else { None }
    }
    pub fn collection_mut(&mut self) -> Option<&mut Collection> {
        if let Other::Collection(_, collection) = self.other_mut()? { Some(collection) } else { None }
    }
    pub(super) fn page_mut(&mut self) -> Option<&mut Page> {
        if let Other::Page(page) = self.other_mut()? { Some(page) } else { None }
    }
    /// The node of a page.
    pub fn node_mut(&mut self) -> Option<&mut Node> {
        self.page_mut().map(Page::node_mut)
    }
    /// The fields, if it consists of fields.
    pub fn into_fields(self) -> Option<Fields> {
        let Value::Other(other) = self.value else { return None };
        if let Other::Hash(hash) = other.0 { Some(hash.fields) } else { None }
    }

    #[inline]
    fn other_mut(&mut self) -> Option<&mut Other> {
        if let Value::Other(other) = &mut self.value { Some(&mut other.0) } else { None }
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
        assert!(record.set_string(b"key", b"xyz", Stamp::ZERO).is_none());
        assert!(matches!(record.view(), View::String(b"xyz")));
    }

    #[test]
    fn a_rename_leaves_a_long_string_in_place() {
        let value = vec![b'v'; 2 * COPIED_BYTES_MAX];
        let mut record = Record::string(9, b"key", &value, Stamp(5)).renamed(1, b"a longer key");
        let place = record.string_mut().unwrap().0.as_ptr();
        let mut record = record.renamed(2, b"k");
        assert_eq!(record.string_mut().unwrap().0.as_ptr(), place);
        let plain = Record::string(2, b"k", &value, Stamp(5));
        let facts = |it: &Record| {
            (it.key().to_vec(), it.mark(), it.deadline(), it.lengths(), it.summary(), it.value_digest())
        };
        assert_eq!(facts(&record), facts(&plain));
    }

    #[test]
    fn a_deadline_changes_neither_the_string_nor_the_weight() {
        for key in [0, 3, KEY_LEN - 1, KEY_LEN, 1 << 17].map(|len| vec![b'k'; len as usize]) {
            let mut record = Record::string(u32::MAX, &key, b"a", Stamp::ZERO);
            let weight = record.weight();
            for (step, deadline) in [7, 0, u64::MAX, 3].map(Stamp).into_iter().enumerate() {
                record.set_deadline(deadline);
                assert!(step < 2 || record.string_mut().unwrap().1 == key.len());
                assert!(record.key() == key && matches!(record.view(), View::String(b"a")));
                assert_eq!((record.deadline(), record.weight(), record.mark()), (deadline, weight, u32::MAX));
                assert!(record.is_before(rank_end(record.rank())));
            }
        }
    }

    #[test]
    fn a_string_replaces_anything() {
        let mut fields = Fields::default();
        fields.set(1, b"f", b"v");
        let mut record = Record::hash(9, b"key", fields, Stamp(5));
        assert_eq!(
            record.set_string(b"key", b"value", Stamp(5)).and_then(Record::into_fields).map(|f| f.len()),
            Some(1)
        );
        assert!(record.set_string(b"key", b"other", Stamp(5)).is_none());
        assert!(
            (record.mark(), record.key()) == (9, b"key") && matches!(record.view(), View::String(b"other"))
        );
        assert_eq!(record.weight(), RECORD_OVERHEAD + 8);
        assert!(record.is_expired(Stamp(5)) && !record.is_expired(Stamp(4)));
    }
}
