//! The format of a snapshot, and of a bucket wherever it is hashed. Little endian, no padding.
//!
//! ```text
//! header    magic 8 · group u32 · slot u64 · term u64 · timestamp u64 · bucket bits u32 · hash key check u64 · sessions u32 · length u32
//!           · length u32 of the members, if the magic is that of a group whose members were ever changed
//!           · length u32 of the members and length u32 of the watches, if the magic is that of a state with watches
//!           · those two lengths and length u32 of the routing, if the magic is that of a state with fences or a catalog
//! session   node u8 · front end u8 · incarnation u64 · last u64                             (strictly ascending)
//! client    node u8 · front end u8 · replies u8 · incarnation u64                           (strictly ascending; of the first length in total)
//! reply     sequence u64 · 1 u8 · length u32 · replies, or sequence u64 · 0 u8 · 32 u32 · their digest
//! members   as in `wire::members`, of that length
//! watches   as in `watches`, of that length
//! routing   as in `routing`, of that length
//! bucket    1 u8 · number u32 · records u32                                                 (any order, no empty ones)
//! string    0 u8 · deadline u64 · key length u32 · key · value length u32 · value           (records strictly ascending by key)
//! hash      1 u8 · deadline u64 · key length u32 · key · fields u32
//! object    kind u8 (`record::Kind`), then as a hash                                        (feature level 3)
//! collection  type u8 (`collection::Type`), then as a string whose value is as in `collection`  (feature level 3)
//! page      7 u8, then as a string whose value is a node as in `collection`                 (feature level 3)
//! stub      8 u8, then as a string whose value is as in `record::long`                      (a separated state)
//! removed   9 u8, then as a string without a value                                          (a delta)
//! field     name length u32 · value length u32 · name · value                               (in the hash's order)
//! trailer   2 u8 · records u64 · logical bytes u64 · BLAKE3 of everything before it
//! ```
//!
//! A *session* holds the last sequence number that was applied for a front end, and a *client* the last
//! replies to a native client. *Watches* are those of `WATCH`, and *fences* are the key prefixes that the
//! group refuses.
//!
//! A *separated* state stores its long values apart, on disk. Its snapshot, a *checkpoint*, has the newest
//! magic, and a *stub* that refers to each long value. A *delta* is the magic `QUODELT1` and its base's slot
//! u64, followed by a snapshot of any magic that has only the changed and the removed records, and the totals
//! of the whole state.
//!
//! A bucket's bytes are canonical: equal buckets have equal bytes, whatever their history. The last 32 bytes
//! of a snapshot are the BLAKE3 of all bytes before them, so a snapshot can be checked without parsing it.

use super::collection::{Type, pages};
use super::record::{Kind, Record, View};
use super::storage::Storage;
use super::watches::Watches;
use crate::error::Damage;
use crate::routing::Routing;
use bytes::BufMut;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{GroupId, Slot, Stamp, Term};
use quorate_core::machine::sessions::{SESSION_BYTES, Sessions};
use quorate_core::wire::hop::SnapshotId;

/// Names the format and its version.
pub(crate) const MAGIC: &[u8; 8] = b"QUOSNAP2";
/// The magic of a state that records its members.
pub(crate) const MAGIC_OF_MEMBERS: &[u8; 8] = b"QUOSNAP3";
/// The magic of a state with watches, which only feature level 2 and above can have.
pub(crate) const MAGIC_OF_WATCHES: &[u8; 8] = b"QUOSNAP4";
/// The magic of a state with fences (refused key prefixes) or a catalog, which only feature level 3 and above
/// can have.
pub(crate) const MAGIC_OF_ROUTING: &[u8; 8] = b"QUOSNAP5";
/// Oldest first. Each has one more length in its header than the one before it.
pub(crate) const MAGICS: [&[u8; 8]; 4] = [MAGIC, MAGIC_OF_MEMBERS, MAGIC_OF_WATCHES, MAGIC_OF_ROUTING];
/// The magic of a separated state, which only feature level 5 and above can have. Its header has all three
/// lengths.
pub(crate) const MAGIC_OF_STUBS: &[u8; 8] = b"QUOSNAP6";
pub(crate) const MAGIC_OF_DELTA: &[u8; 8] = b"QUODELT1";
/// The bytes of a delta before its snapshot.
pub const DELTA_BYTES: usize = 16;
pub(crate) const STUB: u8 = 8;
pub(crate) const REMOVED: u8 = 9;
/// A section with the records of a bucket.
pub(crate) const BUCKET: u8 = 1;
/// The last section.
pub(crate) const TRAILER: u8 = 2;
/// A record that is a string.
pub(crate) const STRING: u8 = 0;
/// Whether a record of this type is a collection, a page or a stub, and so has the layout of a string.
pub(crate) fn is_encoded(kind: u8) -> bool {
    kind == pages::KIND || kind == STUB || Type::from_u8(kind).is_some()
}
/// The maximum length of a key, value or name in a snapshot, in bytes. A longer one counts as damage.
pub(crate) const LENGTH_MAX: usize = 64 << 20;

/// The header of a snapshot, which precedes the sessions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// Identifies the state that the snapshot holds.
    pub id: SnapshotId,
    /// The store has 2^bits buckets.
    pub bits: u32,
    /// A fingerprint of the cluster's hash key.
    pub key_check: u64,
    /// The number of sessions, one for each origin (a front end in one incarnation of a node).
    pub lanes: u32,
    /// Bytes of the last replies to native clients.
    pub replies: u32,
    /// The length of the membership record.
    pub members: u32,
}

impl Header {
    /// Checks that this is the header of `id`, written by a store with as many buckets and the same hash key.
    pub(crate) fn check(&self, id: &SnapshotId, bits: u32, key_check: u64) -> Result<(), Damage> {
        if self.id != *id {
            return Err(Damage::WrongId { found: Box::new(self.id), wanted: Box::new(*id) });
        }
        if (self.bits, self.key_check) == (bits, key_check) { Ok(()) } else { Err(Damage::WrongKey) }
    }
}

/// Bytes of magic and id.
pub(crate) const ID_BYTES: usize = 8 + 4 + 8 + 8 + 8;
/// The length of a header. It has four more bytes with members, eight more with watches, and twelve more with
/// routing.
pub(crate) const HEADER_BYTES: usize = ID_BYTES + 4 + 8 + 4 + 4;

/// Reads a snapshot's id from its first bytes. It does not need the sessions and cached replies that follow,
/// which may be long.
pub fn id_of(beginning: &[u8]) -> Result<SnapshotId, Damage> {
    if !MAGICS.iter().chain([&MAGIC_OF_STUBS]).any(|magic| beginning.starts_with(*magic)) {
        return Err(Damage::Magic);
    }
    let cut = Damage::Malformed { at: beginning.len() as u64, what: "the header is truncated" };
    let Some(bytes) = beginning.get(MAGIC.len()..ID_BYTES) else { return Err(cut) };
    let number = |at: usize| u64::from_le_bytes(*bytes[at..].first_chunk().expect("a header is longer"));
    let group = GroupId(u32::from_le_bytes(*bytes.first_chunk().expect("a header is longer")));
    Ok(SnapshotId { group, slot: Slot(number(4)), term: Term(number(12)), stamp: Stamp(number(20)) })
}

/// The number of buckets in a snapshot's header, as a power of two. It is not validated.
pub fn bucket_bits_of(beginning: &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(*beginning.get(ID_BYTES..)?.first_chunk()?))
}

/// Returns the length of everything before the first bucket, or `None` if `bytes` do not yet hold the whole
/// header.
pub(crate) fn preamble_bytes(bytes: &[u8]) -> Option<usize> {
    let number = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
    let (lanes, replies) = (number(HEADER_BYTES - 8)?, number(HEADER_BYTES - 4)?);
    let more = match bytes.first_chunk()? {
        MAGIC_OF_MEMBERS => 4 + number(HEADER_BYTES)?,
        MAGIC_OF_WATCHES => 8 + number(HEADER_BYTES)? + number(HEADER_BYTES + 4)?,
        MAGIC_OF_ROUTING | MAGIC_OF_STUBS => {
            12 + number(HEADER_BYTES)? + number(HEADER_BYTES + 4)? + number(HEADER_BYTES + 8)?
        }
        _ => 0,
    };
    Some((HEADER_BYTES + replies + more).saturating_add(lanes.saturating_mul(SESSION_BYTES)))
}

/// Everything before the first bucket, in the oldest format that can hold it.
pub(crate) fn preamble(
    header: &Header,
    sessions: &Sessions,
    watches: &Watches,
    routing: &Routing,
    has_stubs: bool,
) -> Vec<u8> {
    let routing = routing.encode();
    let lengths = [header.members, watches.encoded_len() as u32, routing.len() as u32];
    let format = lengths.iter().rposition(|length| *length != 0).map_or(0, |last| last + 1);
    let (magic, format) = if has_stubs { (MAGIC_OF_STUBS, lengths.len()) } else { (MAGICS[format], format) };
    let mut out = magic.to_vec();
    out.put_u32_le(header.id.group.0);
    out.put_u64_le(header.id.slot.0);
    out.put_u64_le(header.id.term.0);
    out.put_u64_le(header.id.stamp.0);
    out.put_u32_le(header.bits);
    out.put_u64_le(header.key_check);
    out.put_u32_le(header.lanes);
    out.put_u32_le(header.replies);
    lengths[..format].iter().for_each(|length| out.put_u32_le(*length));
    sessions.encode_sections(&mut out);
    watches.encode(&mut out);
    out.put_slice(&routing);
    out
}

/// The form in which long values are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Whole,
    /// As stubs, for hashing only. The values need not be on disk.
    Stubs,
    /// As stubs. The values are also stored on disk.
    StoredStubs,
}

pub(crate) fn bucket_header(out: &mut impl BufMut, number: u32, records: usize) {
    let header = u128::from(BUCKET) | u128::from(number) << 8 | (records as u128) << 40;
    out.put_slice(&header.to_le_bytes()[..9]);
}

#[inline(always)]
fn record_header(out: &mut impl BufMut, kind: u8, key: &[u8], deadline: Stamp) {
    let header = u128::from(kind) | u128::from(deadline.0) << 8 | (key.len() as u128) << 72;
    out.put_slice(&header.to_le_bytes()[..13]);
    out.put_slice(key);
}

#[inline(always)]
fn put_sized(out: &mut impl BufMut, value: &[u8]) {
    out.put_u32_le(value.len() as u32);
    out.put_slice(value);
}

/// Appends a bucket with these records.
pub(crate) fn bucket(
    out: &mut impl BufMut,
    number: u32,
    records: &mut [&Record],
    form: Form,
    storage: &mut Storage,
) {
    if !canary::on(Canary::UnorderedBucket) {
        super::key_order::sort(records);
    }
    bucket_header(out, number, records.len());
    records.iter().for_each(|it| record(out, it, form, storage));
}

/// Appends a bucket of a delta, unless it would be empty. `removed` is sorted.
pub(crate) fn changes(
    out: &mut impl BufMut,
    number: u32,
    records: &mut [&Record],
    mut removed: Vec<Box<[u8]>>,
    form: Form,
    storage: &mut Storage,
) {
    super::key_order::sort(records);
    removed.retain(|key| records.binary_search_by(|record| record.key().cmp(key)).is_err());
    if !records.is_empty() || !removed.is_empty() {
        bucket_header(out, number, records.len() + removed.len());
    }
    let mut records = records.iter().peekable();
    for key in removed {
        while let Some(before) = records.next_if(|record| record.key() < &key[..]) {
            record(out, before, form, storage);
        }
        record_header(out, REMOVED, &key, Stamp::ZERO);
        put_sized(out, &[]);
    }
    records.for_each(|it| record(out, it, form, storage));
}

#[inline(always)]
fn record(out: &mut impl BufMut, record: &Record, form: Form, storage: &mut Storage) {
    if form != Form::Whole && record.is_long() {
        let digest = if form == Form::Stubs { storage.digest_of(record) } else { storage.store_old(record) };
        record_header(out, STUB, record.key(), record.deadline());
        return put_sized(out, &record.encode_stub(digest));
    }
    record_header(out, record.kind(), record.key(), record.deadline());
    match record.cached_view() {
        None if Kind::from_u8(record.kind()).is_some() => out.put_slice(&storage.read(record)),
        None => put_sized(out, &storage.read(record)),
        Some(View::String(value)) => put_sized(out, value),
        Some(View::Collection(collection)) => {
            out.put_u32_le(collection.encoded_len() as u32);
            collection.encode(out);
        }
        Some(View::Page(page)) => {
            out.put_u32_le(page.node().encoded_len() as u32);
            page.node().encode(out);
        }
        Some(View::Hash(fields) | View::Object(_, fields)) => fields.encode(out),
    }
}
