//! Reads and checks a snapshot's bytes offline, without building a state from them.

use super::load::{Parser, Sink};
use crate::Options;
use crate::error::Damage;
use crate::table::collection::Type;
use crate::table::fields::FIELD_OVERHEAD;
use crate::table::format::{Header, STRING};
use crate::table::hidden::is_hidden;
use crate::table::key_check;
use crate::table::record::{Kind, RECORD_OVERHEAD, Record, View};
use crate::values::ValueDigest;
use quorate_core::base::{Body, Stamp};
use quorate_core::machine::Sessions;
use quorate_core::wire::hop::{SnapshotId, SnapshotMeta};
use std::collections::BTreeSet;

/// What a snapshot holds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    /// The snapshot's header; `None` in an empty file.
    pub header: Option<Header>,
    /// Bytes read.
    pub bytes: u64,
    /// Keys with a string.
    pub strings: u64,
    /// Keys with a hash.
    pub hashes: u64,
    /// Keys with a model.
    pub models: u64,
    /// Keys with a version history.
    pub histories: u64,
    /// Keys with a JSON document.
    pub documents: u64,
    /// Keys with a list.
    pub lists: u64,
    /// Keys with a set.
    pub sets: u64,
    /// Keys with a sorted set.
    pub sorted_sets: u64,
    /// Keys with a stream.
    pub streams: u64,
    /// The pages of large collections.
    pub pages: u64,
    /// The records that clients do not see: those of large values, pages, and commands that a client has
    /// named for deduplication.
    pub hidden: u64,
    /// Fields of all hashes, models and version histories.
    pub fields: u64,
    /// Keys with a deadline.
    pub deadlines: u64,
    /// Keys that have expired at the snapshot's timestamp.
    pub expired: u64,
    /// Logical bytes.
    pub memory: u64,
    /// Buckets that are not empty.
    pub buckets: u64,
    /// The number of records in the fullest bucket.
    pub bucket_records_max: u64,
    /// Bytes of the longest string or field value.
    pub value_bytes_max: u64,
}

impl Summary {
    /// The records of all types, including the hidden ones.
    pub fn records(&self) -> u64 {
        let collections = self.lists + self.sets + self.sorted_sets + self.streams + self.pages;
        self.strings + self.hashes + self.models + self.histories + self.documents + collections
    }
}

/// A snapshot that is being checked, in chunks of any size.
pub struct Inspection {
    parser: Parser,
    counter: Counter,
}

impl Inspection {
    /// Accepts a snapshot of any group, and checks everything that does not need the cluster's hash key.
    pub fn of_any() -> Inspection {
        Inspection { parser: Parser::new(), counter: Counter::default() }
    }
    /// Also checks that the snapshot is `id`, and could be loaded by a store with these options.
    pub fn of(id: SnapshotId, options: &Options) -> Inspection {
        let key_check = key_check(&options.key.hasher());
        let wanted = Some(Wanted { id, bits: options.bucket_bits, key_check });
        Inspection { parser: Parser::new(), counter: Counter { wanted, ..Counter::default() } }
    }
    /// Takes the next bytes; the work is bounded by their number.
    pub fn feed(&mut self, chunk: &[u8]) -> Result<(), Damage> {
        self.counter.summary.bytes += chunk.len() as u64;
        self.parser.feed(chunk, &mut self.counter)
    }
    /// Returns the digests and lengths of the long values that the snapshot's stubs have referred to since
    /// the last call. The first call starts collecting them.
    pub fn take_values(&mut self) -> Vec<(ValueDigest, u32)> {
        self.counter.stubs.replace(Vec::new()).unwrap_or_default()
    }
    /// The snapshot's header, once it has been fed.
    pub fn header(&self) -> Option<Header> {
        self.counter.summary.header
    }
    /// The metadata that a protocol core needs about the snapshot. It is valid once the header has been fed.
    pub fn snapshot_meta(&self) -> SnapshotMeta {
        self.counter.meta.clone()
    }
    /// Ends the input and returns the summary, or the damage found.
    pub fn finish(self) -> Result<Summary, Damage> {
        self.parser.finish()?;
        Ok(self.counter.summary)
    }
}

/// Reads a whole snapshot. After each chunk, `progress` is called with the number of bytes read so far.
pub fn snapshot<C: AsRef<[u8]>>(
    chunks: impl IntoIterator<Item = C>,
    mut progress: impl FnMut(u64),
) -> Result<Summary, Damage> {
    let mut inspection = Inspection::of_any();
    for chunk in chunks {
        inspection.feed(chunk.as_ref())?;
        progress(inspection.counter.summary.bytes);
    }
    inspection.finish()
}

/// The id, number of bucket bits and hash key fingerprint that the snapshot must have.
struct Wanted {
    id: SnapshotId,
    bits: u32,
    key_check: u64,
}

/// A sink for the parser that builds a `Summary`.
#[derive(Default)]
pub(crate) struct Counter {
    wanted: Option<Wanted>,
    summary: Summary,
    meta: SnapshotMeta,
    bucket_records: u64,
    /// The field names of the current hash, to detect duplicates.
    names: BTreeSet<Vec<u8>>,
    /// The digest and the length of each stub's value, if they are wanted.
    stubs: Option<Vec<(ValueDigest, u32)>>,
}

impl Counter {
    /// Counts a collection, a page or a stub (a reference to a long value on disk).
    pub fn count(&mut self, record: &Record) {
        self.key(record.key(), record.deadline());
        *self.count_of(record.kind()) += 1;
        let summary = &mut self.summary;
        summary.memory += record.weight() - record.key().len() as u64 - RECORD_OVERHEAD;
        let (longest, fields) = match record.cached_view() {
            Some(View::Collection(it)) => {
                (it.longest() as u64, if it.kind() == Type::Hash { it.len() as u64 } else { 0 })
            }
            Some(_) => (0, 0),
            None => {
                let stub = record.summary();
                self.stubs
                    .iter_mut()
                    .for_each(|stubs| stubs.extend(record.digest().map(|digest| (digest, stub.len))));
                (stub.longest.into(), stub.fields())
            }
        };
        summary.value_bytes_max = summary.value_bytes_max.max(longest);
        summary.fields = summary.fields.saturating_add(fields);
    }
    fn count_of(&mut self, kind: u8) -> &mut u64 {
        let summary = &mut self.summary;
        match (Kind::from_u8(kind), Type::from_u8(kind)) {
            (Some(Kind::Json), _) => &mut summary.documents,
            (Some(Kind::Model), _) => &mut summary.models,
            (Some(Kind::Versions), _) => &mut summary.histories,
            (Some(_), _) | (_, Some(Type::Hash)) => &mut summary.hashes,
            (_, Some(Type::List)) => &mut summary.lists,
            (_, Some(Type::Set)) => &mut summary.sets,
            (_, Some(Type::SortedSet)) => &mut summary.sorted_sets,
            (_, Some(Type::Stream)) => &mut summary.streams,
            (None, None) if kind == STRING => &mut summary.strings,
            (None, None) => &mut summary.pages,
        }
    }
    fn key(&mut self, key: &[u8], deadline: Stamp) {
        let timestamp = self.summary.header.map_or(Stamp::ZERO, |h| h.id.stamp);
        self.summary.hidden += u64::from(is_hidden(key));
        self.summary.deadlines += u64::from(deadline != Stamp::ZERO);
        self.summary.expired += u64::from(deadline != Stamp::ZERO && deadline <= timestamp);
        self.summary.memory += key.len() as u64 + RECORD_OVERHEAD;
        self.bucket_records += 1;
        self.summary.bucket_records_max = self.summary.bucket_records_max.max(self.bucket_records);
    }
    fn value(&mut self, value: &[u8]) {
        self.summary.memory += value.len() as u64;
        self.summary.value_bytes_max = self.summary.value_bytes_max.max(value.len() as u64);
    }
}

impl Sink for Counter {
    fn header(&mut self, header: &Header, sessions: Sessions) -> Result<(), Damage> {
        self.meta = SnapshotMeta {
            members: Body::new(sessions.members().bytes().into()),
            settled: sessions.lanes().collect(),
        };
        self.summary.header = Some(*header);
        if let Some(wanted) = &self.wanted {
            header.check(&wanted.id, wanted.bits, wanted.key_check)?;
        }
        Ok(())
    }
    fn bucket(&mut self, _number: u32) {
        self.summary.buckets += 1;
        self.bucket_records = 0;
    }
    fn string(&mut self, key: &[u8], value: &[u8], deadline: Stamp) -> Result<(), Damage> {
        self.summary.strings += 1;
        self.key(key, deadline);
        self.value(value);
        Ok(())
    }
    fn hash(&mut self, key: &[u8], kind: Kind, deadline: Stamp) -> Result<(), Damage> {
        *self.count_of(kind as u8) += 1;
        self.names.clear();
        self.key(key, deadline);
        Ok(())
    }
    fn record(&mut self, record: Record) -> Result<(), Damage> {
        self.count(&record);
        Ok(())
    }
    fn field(&mut self, name: &[u8], value: &[u8], _last: bool) -> bool {
        self.summary.fields += 1;
        self.summary.memory += name.len() as u64 + FIELD_OVERHEAD;
        self.value(value);
        self.names.insert(name.to_vec())
    }
    fn totals(&self) -> (u64, u64) {
        (self.summary.records(), self.summary.memory)
    }
}
