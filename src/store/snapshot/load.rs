//! Reads a snapshot: [`Parser`] decodes the bytes, and [`Loader`] builds a state from them. Every byte is
//! checked, and no input can cause a panic.
//!
//! A *checkpoint* here is a snapshot in which each long value is replaced by a *stub*, a reference to the
//! value on disk.

use crate::error::Damage;
use crate::routing::{self, Routing};
use crate::table::bits::Bits;
use crate::table::fields::Fields;
use crate::table::format::{self, Header};
use crate::table::record::{Kind, Record};
use crate::table::watches::{self, Watches};
use crate::table::{Place, Table};
use quorate_core::base::{Digest, Stamp};
use quorate_core::machine::sessions::{SectionLengths, Sessions};
use quorate_core::wire::hop::SnapshotId;

/// A record whose fields are still being read.
pub(crate) type PartialRecord = (Place, Box<[u8]>, Kind, Stamp, Fields);

/// Receives the items that a [`Parser`] decodes.
pub(crate) trait Sink {
    fn header(&mut self, header: &Header, sessions: Sessions) -> Result<(), Damage>;
    /// Called before `header` if the snapshot is a checkpoint.
    fn stubs(&mut self) -> Result<(), Damage> {
        Ok(())
    }
    /// Called after `header`.
    fn watches(&mut self, _watches: Watches) {}
    /// Called after `watches`.
    fn routing(&mut self, _routing: Routing) {}
    fn bucket(&mut self, number: u32);
    fn string(&mut self, key: &[u8], value: &[u8], deadline: Stamp) -> Result<(), Damage>;
    /// A record of any kind that has fields.
    fn hash(&mut self, key: &[u8], kind: Kind, deadline: Stamp) -> Result<(), Damage>;
    /// A collection, a page or a stub.
    fn record(&mut self, record: Record) -> Result<(), Damage>;
    /// Receives a field of the current hash. `last` marks its final field. Returns false if the field is a
    /// duplicate.
    fn field(&mut self, name: &[u8], value: &[u8], last: bool) -> bool;
    /// Called after the last bucket.
    fn trailer(&mut self) {}
    /// The number and the logical bytes of all records received, which must match the trailer.
    fn totals(&self) -> (u64, u64);
    /// Receives the raw bytes of the item that was just decoded.
    fn bytes(&mut self, _bytes: &[u8]) {}
}

/// The next item. `left` counts the remaining records of the bucket or fields of the hash, and `records` the
/// bucket's records after that hash.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expect {
    Header,
    Section,
    Record { left: u32 },
    Field { left: u32, records: u32 },
    End,
}

/// An incremental parser for a snapshot that arrives in chunks of any size.
pub(crate) struct Parser {
    expect: Expect,
    /// The bytes that are not yet parsed.
    buffer: Vec<u8>,
    /// The offset of `buffer` in the snapshot.
    at: u64,
    hasher: blake3::Hasher,
    /// The buckets read so far. `None` before the header.
    seen: Option<Bits>,
    has_stubs: bool,
    /// The previous key in the current bucket.
    last_key: Option<Vec<u8>>,
}

/// A cursor over the bytes of one item, such as a header or a record. Its methods return `None` when there
/// are too few bytes.
struct Unit<'a> {
    bytes: &'a [u8],
    used: usize,
}
impl<'a> Unit<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.used..self.used.checked_add(len)?)?;
        self.used += len;
        Some(taken)
    }
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N)?.try_into().ok()
    }
    fn u8(&mut self) -> Option<u8> {
        self.array::<1>().map(|b| b[0])
    }
    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }
    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }
}

/// The result of parsing one item. `None` means that more bytes are needed.
type Read<T> = Result<Option<T>, Damage>;

macro_rules! need {
    ($value:expr) => {
        match $value {
            Some(value) => value,
            None => return Ok(None),
        }
    };
}

impl Parser {
    pub fn new() -> Parser {
        Parser {
            expect: Expect::Header,
            buffer: Vec::new(),
            at: 0,
            hasher: blake3::Hasher::new(),
            seen: None,
            has_stubs: false,
            last_key: None,
        }
    }

    /// Parses the next bytes.
    pub fn feed(&mut self, chunk: &[u8], sink: &mut impl Sink) -> Result<(), Damage> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(chunk);
        let mut used = 0;
        loop {
            let mut unit = Unit { bytes: &buffer[used..], used: 0 };
            let read = self.unit(&mut unit, sink)?;
            if read.is_none() || unit.used == 0 {
                break;
            }
            let bytes = &buffer[used..used + unit.used];
            sink.bytes(bytes);
            used += unit.used;
            self.at += bytes.len() as u64;
            if self.expect == Expect::End {
                self.verify(bytes)?;
            } else {
                self.hasher.update(bytes);
            }
        }
        buffer.drain(..used);
        if self.expect == Expect::End && !buffer.is_empty() {
            return Err(Damage::Trailing { extra: buffer.len() });
        }
        self.buffer = buffer;
        Ok(())
    }

    /// Ends the input. Fails if the snapshot is incomplete.
    pub fn finish(&self) -> Result<(), Damage> {
        if self.expect == Expect::End {
            Ok(())
        } else {
            Err(Damage::Truncated { at: self.at + self.buffer.len() as u64 })
        }
    }

    fn unit(&mut self, unit: &mut Unit<'_>, sink: &mut impl Sink) -> Read<()> {
        match self.expect {
            Expect::Header => self.header(unit, sink),
            Expect::Section => self.section(unit, sink),
            Expect::Record { left } => self.record(unit, left, sink),
            Expect::Field { left, records } => self.field(unit, left, records, sink),
            Expect::End => Ok(None),
        }
    }

    fn header(&mut self, unit: &mut Unit<'_>, sink: &mut impl Sink) -> Read<()> {
        let begins = |magic: &&[u8; 8]| unit.bytes.iter().zip(*magic).all(|(a, b)| a == b);
        let version =
            format::MAGICS.iter().chain([&format::MAGIC_OF_STUBS]).position(begins).ok_or(Damage::Magic)?;
        let [knows_members, has_watches, has_routing, has_stubs] = [1, 2, 3, 4].map(|it| it == version);
        if unit.bytes.len() < format::HEADER_BYTES {
            return Ok(None);
        }
        let id = format::id_of(unit.bytes)?;
        need!(unit.take(format::ID_BYTES));
        let (bits, key_check) = (need!(unit.u32()), need!(unit.u64()));
        let (lanes, replies) = (need!(unit.u32()), need!(unit.u32()));
        let members = if 1 <= version { need!(unit.u32()) } else { 0 };
        let watches = if 2 <= version { need!(unit.u32()) as usize } else { 0 };
        let routing = if 3 <= version { need!(unit.u32()) as usize } else { 0 };
        let header = Header { id, bits, key_check, lanes, replies, members };
        if !(1..=24).contains(&header.bits) {
            return self.malformed("the number of buckets is not between 2^1 and 2^24");
        }
        let lengths = SectionLengths { lanes, replies, members };
        let sections = match lengths.total_bytes() {
            Ok(bytes) => bytes,
            Err(what) => return self.malformed(what),
        };
        if knows_members && members == 0 {
            return self.malformed("the length of the membership record is out of range");
        }
        if watches::ENCODED_BYTES_MAX < watches || has_watches && watches == 0 {
            return self.malformed("the length of the watch table is out of range");
        }
        if routing::ENCODED_BYTES_MAX < routing || has_routing && routing == 0 {
            return self.malformed("the length of the fences and the catalog is out of range");
        }
        let (sections, watches) = (need!(unit.take(sections)), need!(unit.take(watches)));
        let Some(routing) = Routing::decode(need!(unit.take(routing))) else {
            return self.malformed("the fences or the catalog are invalid");
        };
        let sessions = match Sessions::decode_sections(lengths, sections) {
            Ok(sessions) => sessions,
            Err(what) => return self.malformed(what),
        };
        let Some(watches) = Watches::decode(watches) else {
            return self.malformed("the watch table is invalid");
        };
        self.has_stubs = has_stubs;
        has_stubs.then(|| sink.stubs()).transpose()?;
        sink.header(&header, sessions)?;
        sink.watches(watches);
        sink.routing(routing);
        self.seen = Some(Bits::new(1 << header.bits));
        self.expect = Expect::Section;
        Ok(Some(()))
    }

    fn section(&mut self, unit: &mut Unit<'_>, sink: &mut impl Sink) -> Read<()> {
        match need!(unit.u8()) {
            format::BUCKET => self.bucket(unit, sink),
            format::TRAILER => self.trailer(unit, sink),
            _ => self.malformed("expected a bucket or the trailer"),
        }
    }

    fn bucket(&mut self, unit: &mut Unit<'_>, sink: &mut impl Sink) -> Read<()> {
        let (number, records) = (need!(unit.u32()), need!(unit.u32()));
        let Some(seen) = self.seen.as_mut().filter(|seen| (number as usize) < seen.bound()) else {
            return self.malformed("the bucket number is out of range");
        };
        if !seen.insert(number as usize) {
            return self.malformed("duplicate bucket");
        }
        if records == 0 {
            return self.malformed("empty bucket");
        }
        sink.bucket(number);
        self.last_key = None;
        self.expect = Expect::Record { left: records };
        Ok(Some(()))
    }

    fn record(&mut self, unit: &mut Unit<'_>, left: u32, sink: &mut impl Sink) -> Read<()> {
        let (kind, deadline) = (need!(unit.u8()), Stamp(need!(unit.u64())));
        if (i64::MAX as u64) < deadline.0 {
            return self.malformed("the expiry time is out of range");
        }
        let len = need!(unit.u32());
        let key = need!(unit.take(self.length(len)?));
        if self.last_key.as_deref().is_some_and(|last| key <= last) {
            return self.malformed("the keys of the bucket are not sorted");
        }
        let after = if left == 1 { Expect::Section } else { Expect::Record { left: left - 1 } };
        match kind {
            format::STRING => {
                let len = need!(unit.u32());
                let value = need!(unit.take(self.length(len)?));
                sink.string(key, value, deadline)?;
                self.expect = after;
            }
            _ if format::is_encoded(kind) && (kind != format::STUB || self.has_stubs) => {
                let len = need!(unit.u32());
                let bytes = need!(unit.take(self.length(len)?));
                let Some(record) = Record::decode(kind, key, bytes, deadline) else {
                    return self.malformed("a collection, a page or a stub is invalid");
                };
                sink.record(record)?;
                self.expect = after;
            }
            _ => {
                let Some(kind) = Kind::from_u8(kind) else { return self.malformed("unknown record type") };
                let fields = need!(unit.u32());
                if fields == 0 {
                    return self.malformed("a hash without fields");
                }
                sink.hash(key, kind, deadline)?;
                self.expect = Expect::Field { left: fields, records: left - 1 };
            }
        }
        let last_key = self.last_key.get_or_insert_default();
        last_key.clear();
        last_key.extend_from_slice(key);
        Ok(Some(()))
    }

    fn field(&mut self, unit: &mut Unit<'_>, left: u32, records: u32, sink: &mut impl Sink) -> Read<()> {
        let (name, value) = (need!(unit.u32()), need!(unit.u32()));
        let (name, value) = (self.length(name)?, self.length(value)?);
        let (name, value) = (need!(unit.take(name)), need!(unit.take(value)));
        if !sink.field(name, value, left == 1) {
            return self.malformed("duplicate hash field");
        }
        self.expect = match (left, records) {
            (1, 0) => Expect::Section,
            (1, records) => Expect::Record { left: records },
            (left, records) => Expect::Field { left: left - 1, records },
        };
        Ok(Some(()))
    }

    fn trailer(&mut self, unit: &mut Unit<'_>, sink: &mut impl Sink) -> Read<()> {
        let (trailer_records, trailer_memory) = (need!(unit.u64()), need!(unit.u64()));
        need!(unit.take(32));
        sink.trailer();
        let (records, memory) = sink.totals();
        if (records, memory) != (trailer_records, trailer_memory) {
            return Err(Damage::Totals { records, memory, trailer_records, trailer_memory });
        }
        self.expect = Expect::End;
        Ok(Some(()))
    }

    fn verify(&mut self, trailer: &[u8]) -> Result<(), Damage> {
        let (head, digest) = trailer.split_at(trailer.len() - 32);
        self.hasher.update(head);
        let computed = Digest(*self.hasher.finalize().as_bytes());
        let found = Digest(digest.try_into().expect("split at 32 bytes from the end"));
        if computed == found { Ok(()) } else { Err(Damage::Digest { found, computed }) }
    }

    fn length(&self, len: u32) -> Result<usize, Damage> {
        let (len, limit) = (len as usize, format::LENGTH_MAX);
        if len <= limit { Ok(len) } else { Err(Damage::Length { at: self.at, len, limit }) }
    }
    fn malformed<T>(&self, what: &'static str) -> Result<T, Damage> {
        Err(Damage::Malformed { at: self.at, what })
    }
}

/// Builds a table from the bytes of a snapshot.
pub struct Loader {
    parser: Parser,
    builder: Builder,
}

impl Loader {
    /// Creates a loader that expects the snapshot `id`, with the bucket count and hash key of the empty
    /// `table`.
    pub(crate) fn new(id: SnapshotId, table: Table) -> Loader {
        let builder = Builder {
            wanted: id,
            sessions: Sessions::default(),
            watches: Watches::default(),
            routing: Routing::default(),
            table,
            bucket: 0,
            hash: None,
        };
        Loader { parser: Parser::new(), builder }
    }
    /// Loads the next bytes.
    pub(crate) fn feed(&mut self, chunk: &[u8]) -> Result<(), Damage> {
        self.parser.feed(chunk, &mut self.builder)
    }
    /// Checks that the snapshot is complete, and returns its sessions.
    pub(crate) fn finish(&mut self) -> Result<Sessions, Damage> {
        self.parser.finish()?;
        // The watches come last, because the table treats loading a record as a change of its key.
        *self.builder.table.watches_mut() = std::mem::take(&mut self.builder.watches);
        // Loaded chunks must not count as new. Otherwise the next entry would free more chunks here than on
        // the other replicas.
        self.builder.table.blobs_mut().take_recent();
        self.builder.table.pages_mut().take_created();
        if self.builder.table.storage.is_separated {
            self.builder.table.set_delta_base(self.builder.wanted.slot);
        }
        Ok(std::mem::take(&mut self.builder.sessions))
    }
    /// The snapshot that is expected.
    pub(crate) fn id(&self) -> SnapshotId {
        self.builder.wanted
    }
    /// The fences and the catalog of a finished snapshot.
    pub(crate) fn take_routing(&mut self) -> Routing {
        std::mem::take(&mut self.builder.routing)
    }
    /// The records read so far.
    pub(crate) fn into_table(self) -> Table {
        self.builder.table
    }
}

struct Builder {
    wanted: SnapshotId,
    sessions: Sessions,
    watches: Watches,
    routing: Routing,
    table: Table,
    bucket: u32,
    /// The hash whose fields are being read.
    hash: Option<PartialRecord>,
}

impl Builder {
    fn place(&self, key: &[u8]) -> Result<Place, Damage> {
        let place = self.table.place(key);
        if place.bucket == self.bucket {
            return Ok(place);
        }
        Err(Damage::WrongBucket { place: place.bucket, bucket: self.bucket })
    }
}

impl Sink for Builder {
    fn stubs(&mut self) -> Result<(), Damage> {
        self.table.storage.is_separated = self.table.storage.disk.is_some();
        let what = "it is a checkpoint, whose long values are in the segments of its node";
        self.table.storage.is_separated.then_some(()).ok_or(Damage::Malformed { at: 0, what })
    }
    fn header(&mut self, header: &Header, sessions: Sessions) -> Result<(), Damage> {
        header.check(&self.wanted, self.table.bits(), self.table.key_check())?;
        self.sessions = sessions;
        Ok(())
    }
    fn watches(&mut self, watches: Watches) {
        self.watches = watches;
    }
    fn routing(&mut self, routing: Routing) {
        self.routing = routing;
    }
    fn bucket(&mut self, number: u32) {
        self.bucket = number;
    }
    fn string(&mut self, key: &[u8], value: &[u8], deadline: Stamp) -> Result<(), Damage> {
        let place = self.place(key)?;
        self.table.insert_saved(place, Record::string(place.mark, key, value, deadline));
        Ok(())
    }
    fn hash(&mut self, key: &[u8], kind: Kind, deadline: Stamp) -> Result<(), Damage> {
        self.hash = Some((self.place(key)?, key.into(), kind, deadline, Fields::default()));
        Ok(())
    }
    fn record(&mut self, record: Record) -> Result<(), Damage> {
        let place = self.place(record.key())?;
        let is_stored = self.table.insert_saved(place, record.placed(place.mark));
        is_stored
            .then_some(())
            .ok_or(Damage::Malformed { at: 0, what: "a value that it names is not in the segments" })
    }
    fn field(&mut self, name: &[u8], value: &[u8], last: bool) -> bool {
        let mark = self.table.field_mark(name);
        let Some((.., fields)) = &mut self.hash else { return false };
        if !fields.set(mark, name, value) {
            return false;
        }
        if last && let Some((place, key, kind, deadline, fields)) = self.hash.take() {
            self.table.insert_saved(place, Record::with_fields(kind, place.mark, &key, fields, deadline));
        }
        true
    }
    fn totals(&self) -> (u64, u64) {
        (self.table.len() as u64, self.table.memory())
    }
}
