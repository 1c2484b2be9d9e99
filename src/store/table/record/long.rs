//! Long values, which can be stored on disk apart from their records, and the *stubs* that then stand for
//! them.
//!
//! ```text
//! stub   record type u8 · encoded length u32 · logical bytes u32 · longest string u32 · digest 28
//! ```
//! Checkpoints (the snapshots on a node's disk) and digests have the stub of every long value, whether it is
//! cached or not. So which values are long depends only on their records, and changing the rule needs a new
//! feature level.

use super::{COLD, HASHED, Hash, Kind, LONG, Other, RECORD_OVERHEAD, Record, STORED, Value, View};
use crate::table::chunks::is_chunk;
use crate::table::collection::{Type, pages};
use crate::table::fields::{FIELD_OVERHEAD, Fields};
use crate::table::format::{self, STRING};
use crate::table::hidden::is_hidden;
use crate::values::ValueDigest;
use bytes::Buf;
use quorate_core::base::Stamp;
use quorate_resp::blob::is_reference;

/// A stub and its entry in the index of values take about as much memory as a value of this length.
const SHORT_BYTES_MAX: usize = 128;
const SUMMARY_BYTES: usize = 13;
pub(super) const STUB_BYTES: usize = SUMMARY_BYTES + ValueDigest::BYTES;

/// What the table's size accounting needs to know about a long value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Summary {
    /// The record's first byte in a snapshot.
    pub kind: u8,
    /// The length of the encoded value.
    pub len: u32,
    /// The logical bytes of the value.
    pub weight: u32,
    /// The length of its longest string.
    pub longest: u32,
}

impl Summary {
    fn encode(self) -> [u8; SUMMARY_BYTES] {
        let Summary { kind, len, weight, longest } = self;
        let all =
            u128::from(kind) | u128::from(len) << 8 | u128::from(weight) << 40 | u128::from(longest) << 72;
        *all.to_le_bytes().first_chunk().expect("it has 16 bytes")
    }
    fn decode(mut bytes: &[u8]) -> Summary {
        let (kind, len, weight) = (bytes.get_u8(), bytes.get_u32_le(), bytes.get_u32_le());
        Summary { kind, len, weight, longest: bytes.get_u32_le() }
    }
    /// The number of fields of a hash-like record. It follows from the fixed difference between a field's
    /// logical and encoded size.
    pub fn fields(self) -> u64 {
        (u64::from(self.weight) + 4).saturating_sub(self.len.into()) / (FIELD_OVERHEAD - 8)
    }
    pub(super) fn longest_with(self, key_len: usize) -> usize {
        match self.kind {
            STRING => key_len + self.longest as usize,
            pages::KIND => 0,
            _ => key_len.max(self.longest as usize),
        }
    }
}

#[inline(always)]
pub(super) fn is_long_string(key: &[u8], value: &[u8]) -> bool {
    SHORT_BYTES_MAX < value.len() && if is_hidden(key) { is_chunk(key) } else { !is_reference(value) }
}

fn is_long_length(len: usize) -> bool {
    (SHORT_BYTES_MAX + 1..=format::LENGTH_MAX).contains(&len)
}

impl Other {
    /// Whether the value may move to disk. Data from which the table's indexes are derived must stay in
    /// memory: references to large values, collection ids, branches, the deadlines of fields, models and
    /// system records.
    #[inline]
    pub(super) fn is_long(&self) -> bool {
        match self {
            Other::Growing(bytes, key_len, _) => is_long_string(self.key(), &bytes[*key_len..]),
            Other::Hash(Hash { key, kind, fields }) => {
                matches!(kind, Kind::Hash | Kind::Json | Kind::Versions)
                    && is_long_length(fields.encoded_len())
                    && fields.reference_count() == 0
                    && !is_hidden(key)
            }
            Other::Collection(key, it) => {
                it.id == 0
                    && (it.kind() != Type::Hash || it.meta.is_empty())
                    && is_long_length(it.encoded_len())
                    && !it.roots.iter().any(|root| root.has_references())
                    && !is_hidden(key)
            }
            Other::Page(page) => {
                page.node().is_leaf()
                    && is_long_length(page.node().encoded_len())
                    && !page.node().has_references()
            }
        }
    }
}

impl Record {
    #[inline(always)]
    pub fn is_cold(&self) -> bool {
        self.has(COLD)
    }
    #[inline(always)]
    pub fn is_long(&self) -> bool {
        self.has(LONG)
    }
    /// Whether its value is long, and lacks its digest.
    #[inline(always)]
    pub(in crate::table) fn is_unhashed(&self) -> bool {
        self.flags(LONG | HASHED) == LONG
    }
    /// Whether its value is long, and only in memory.
    #[inline(always)]
    pub(in crate::table) fn is_unstored(&self) -> bool {
        self.flags(LONG | STORED) == LONG
    }
    #[inline]
    pub fn is_page(&self) -> bool {
        match &self.value {
            _ if self.is_cold() => self.kind() == pages::KIND,
            Value::String(_) => false,
            Value::Other(other) => matches!(other.0, Other::Page(_)),
        }
    }
    /// The record's type byte in a snapshot that includes its value.
    #[inline]
    pub fn kind(&self) -> u8 {
        match self.raw_view() {
            View::String(summary) if self.is_cold() => summary[0],
            View::String(_) => STRING,
            View::Hash(_) => Kind::Hash as u8,
            View::Object(kind, _) => kind as u8,
            View::Collection(collection) => collection.kind() as u8,
            View::Page(_) => pages::KIND,
        }
    }
    /// The reply of `TYPE`.
    pub fn type_name(&self) -> &'static str {
        let kind = self.kind();
        let name = Kind::from_u8(kind).map(Kind::name).or_else(|| Type::from_u8(kind).map(Type::name));
        name.unwrap_or(if kind == STRING { "string" } else { "none" })
    }

    /// The logical bytes of its value if that is long, or else 0.
    #[inline(always)]
    pub(in crate::table) fn long_bytes(&self) -> u64 {
        if self.is_long() { self.weight() - self.key().len() as u64 - RECORD_OVERHEAD } else { 0 }
    }

    /// Updates the flags after the value has changed.
    #[inline(always)]
    pub(in crate::table) fn reclassify(&mut self) {
        self.header &= !(HASHED | STORED);
        if let Value::Other(other) = &self.value {
            self.header = self.header & !LONG | if other.0.is_long() { LONG } else { 0 };
        }
    }

    /// The record must be long.
    pub fn summary(&self) -> Summary {
        let (len, longest) = match self.raw_view() {
            View::String(summary) if self.is_cold() => return Summary::decode(summary),
            View::String(value) => (value.len(), value.len()),
            View::Hash(fields) | View::Object(_, fields) => {
                let longest = fields.items().iter().map(|it| it.name().len().max(it.value().len())).max();
                (fields.encoded_len(), longest.unwrap_or(0))
            }
            View::Collection(collection) => (collection.encoded_len(), collection.longest()),
            View::Page(page) => (page.node().encoded_len(), 0),
        };
        Summary {
            kind: self.kind(),
            len: len as u32,
            weight: self.long_bytes() as u32,
            longest: longest as u32,
        }
    }

    /// The value as it is encoded on disk. Any type but a string is written to `scratch`.
    pub(in crate::table) fn encoded<'a>(&'a self, scratch: &'a mut Vec<u8>) -> &'a [u8] {
        scratch.clear();
        self.string_or_encode(scratch).unwrap_or(scratch)
    }
    /// Returns the value if it is a string. Any other value is encoded and appended to `out`.
    pub(in crate::table) fn string_or_encode(&self, out: &mut Vec<u8>) -> Option<&[u8]> {
        match self.view() {
            View::String(value) => return Some(value),
            View::Hash(fields) | View::Object(_, fields) => fields.encode(out),
            View::Collection(collection) => collection.encode(out),
            View::Page(page) => page.node().encode(out),
        }
        None
    }

    /// The digest of its long value, if that is known.
    pub fn digest(&self) -> Option<ValueDigest> {
        match &self.value {
            _ if !self.has(HASHED) => None,
            Value::String(bytes) => {
                bytes[Record::string_range(self.header, bytes).end..].first_chunk().copied().map(ValueDigest)
            }
            Value::Other(other) => other.2.as_deref().copied(),
        }
    }
    /// The digest of its value, long or not.
    pub fn value_digest(&self) -> ValueDigest {
        self.digest()
            .unwrap_or_else(|| ValueDigest::of(self.encoded(&mut Vec::with_capacity(self.weight() as usize))))
    }
    pub(in crate::table) fn set_digest(&mut self, digest: ValueDigest) {
        match &mut self.value {
            Value::String(bytes) => {
                let end = Record::string_range(self.header, bytes).end;
                bytes[end..end + ValueDigest::BYTES].copy_from_slice(&digest.0);
            }
            Value::Other(other) => **other.2.get_or_insert_default() = digest,
        }
        self.header |= HASHED;
    }

    pub(in crate::table) fn encode_stub(&self, digest: ValueDigest) -> [u8; STUB_BYTES] {
        let mut bytes = [0; STUB_BYTES];
        bytes[..SUMMARY_BYTES].copy_from_slice(&self.summary().encode());
        bytes[SUMMARY_BYTES..].copy_from_slice(&digest.0);
        bytes
    }

    /// The stub of its long value, under `key`.
    pub(in crate::table) fn stub(&self, mark: u32, key: &[u8], digest: ValueDigest) -> Record {
        Record::new_stub(mark, key, (self.summary(), digest), self.deadline())
    }

    fn new_stub(mark: u32, key: &[u8], (summary, digest): (Summary, ValueDigest), deadline: Stamp) -> Record {
        let mut stub = Record::of_bytes(mark, key, &summary.encode(), deadline, true);
        stub.header |= LONG | COLD | STORED;
        stub.set_digest(digest);
        stub
    }

    /// `None` for bytes that `encode_stub` cannot have written.
    pub(super) fn decode_stub(key: &[u8], bytes: &[u8], deadline: Stamp) -> Option<Record> {
        let (summary, digest) = bytes.split_at_checked(SUMMARY_BYTES)?;
        let (summary, digest) = (Summary::decode(summary), ValueDigest(digest.try_into().ok()?));
        let is_valid = match (summary.kind, Kind::from_u8(summary.kind)) {
            (STRING, _) => is_chunk(key) || !is_hidden(key),
            (pages::KIND, _) => pages::numbers_of(key).is_some() && deadline == Stamp::ZERO,
            (_, Some(kind)) => matches!(kind, Kind::Hash | Kind::Json | Kind::Versions) && !is_hidden(key),
            (kind, None) => Type::from_u8(kind).is_some() && !is_hidden(key),
        };
        let is_valid = is_valid && is_long_length(summary.len as usize);
        is_valid.then(|| Record::new_stub(0, key, (summary, digest), deadline))
    }

    /// The record that this stub stands for. `None` unless `value` fits its summary.
    pub(in crate::table) fn inflate(
        &self,
        value: &[u8],
        field_mark: impl Fn(&[u8]) -> u32,
    ) -> Option<Record> {
        let (mark, key, deadline) = (self.mark(), self.key(), self.deadline());
        let mut record = match (self.kind(), Kind::from_u8(self.kind())) {
            (STRING, _) => Record::string(mark, key, value, deadline),
            (_, Some(kind)) => {
                Record::with_fields(kind, mark, key, Fields::decode(value, field_mark)?, deadline)
            }
            (kind, None) => Record::decode(kind, key, value, deadline)?.placed(mark),
        };
        if !record.is_long() || record.weight() != self.weight() {
            return None;
        }
        record.set_digest(self.digest()?);
        record.header |= STORED;
        Some(record)
    }

    /// Replaces the record with another form of itself (stub or loaded), and returns the old form. The rank
    /// and the change and use flags are kept.
    pub(in crate::table) fn exchange(&mut self, mut other: Record) -> Record {
        let kept = !super::LOW_BITS | super::CHANGED | super::NEW | super::USED;
        other.header = other.header & !kept | self.header & kept;
        std::mem::replace(self, other)
    }
}
