//! The encoding of message headers. They are flat rkyv archives without relative pointers, so validation only
//! checks the length and the few constrained bytes (enums, flags).
//!
//! A message consists of a 16-byte prefix (length, group, kind, number of entries), the header of its kind
//! (its *own* header), and one header per entry. *Bodies*, which are the payloads, are stored separately and
//! listed in the table of the frame that carries the message. A header says whether it has a body, and takes
//! the next one from that table. Every header has exactly one encoding, so an accepted message encodes to the
//! same bytes again.

use super::entry::{Entry, EntryKind};
use super::{Message, codec_crdt, codec_forward, codec_honeybadger, codec_paxos, codec_pbft, codec_raft};
use crate::base::{Body, GroupId, NodeId, Origin, Slot, Stamp, Term};
use crate::limits::BATCH_BYTES_MAX;
use rkyv::api::low::{LowDeserializer, LowSerializer, LowValidator, access, deserialize};
use rkyv::api::serialize_using;
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::Failure;
use rkyv::ser::Serializer;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Portable, Serialize};
use thiserror::Error;

/// Alignment of a message within a frame, and of the frame's sections.
pub const HEADER_ALIGN: usize = 16;

/// A buffer for headers, with the alignment that their rkyv archives require.
pub type HeaderBuffer = AlignedVec<HEADER_ALIGN>;

/// Why authenticated bytes are not a valid message. Every variant means that the sender is buggy or
/// malicious.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum CodecError {
    /// The bytes end within a header.
    #[error("a header needs {needed} bytes, but only {left} remain")]
    Truncated {
        /// The size of the header, in bytes.
        needed: usize,
        /// The number of bytes that remain.
        left: usize,
    },
    /// A field has a value that is invalid for its type.
    #[error("a header field has an invalid value")]
    Malformed,
    /// A kind that this version does not know.
    #[error("message kind {0} is unknown to this version")]
    UnknownKind(u8),
    /// The prefix declares a number of entries that this kind of message cannot carry.
    #[error("message kind {kind} cannot carry {entries} entries")]
    Entries {
        kind: u8,
        /// The number of entries that the header declares.
        entries: u32,
    },
    /// A header refers to a body, but the frame's table has none left.
    #[error("a header refers to a body that the frame does not contain")]
    NoBody,
    /// A batch of commands exceeds the size limit, so no log would accept it.
    #[error("a batch has {0} bytes of commands, but the limit is {BATCH_BYTES_MAX}")]
    LongBatch(usize),
    /// Bytes remain after the last header of the message.
    #[error("{0} extra bytes follow the last header of a message")]
    Trailing(usize),
}

/// The prefix with which every message begins.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
struct Prefix {
    /// Bytes of the headers that follow, without padding.
    length: u32,
    group: u32,
    entries: u32,
    kind: u8,
    zero: [u8; 3],
}
const PREFIX: usize = size_of::<ArchivedPrefix>();
const _: () = assert!(PREFIX == HEADER_ALIGN);

/// A fixed-size header without pointers. It is written as its own bytes, and read back after validation.
pub(super) trait Flat:
    for<'a> Serialize<LowSerializer<&'a mut HeaderBuffer, (), Failure>>
    + Archive<
        Archived: Portable
                      + for<'a> CheckBytes<LowValidator<'a, Failure>>
                      + Deserialize<Self, LowDeserializer<Failure>>,
    > + Sized
{
}
impl<T> Flat for T where
    T: for<'a> Serialize<LowSerializer<&'a mut HeaderBuffer, (), Failure>>
        + Archive<
            Archived: Portable
                          + for<'a> CheckBytes<LowValidator<'a, Failure>>
                          + Deserialize<T, LowDeserializer<Failure>>,
        >
{
}

/// Appends a header.
pub(super) fn put<T: Flat>(out: &mut HeaderBuffer, header: &T) {
    // Flat headers need no scratch memory, and their sizes are multiples of eight, so nothing is padded.
    serialize_using(header, &mut Serializer::new(out, (), ())).expect("a vector takes everything");
}

/// Decodes a header from the start of `bytes`, and advances past it.
pub(super) fn take<T: Flat>(bytes: &mut &[u8]) -> Result<T, CodecError> {
    let needed = size_of::<T::Archived>();
    let (header, rest) =
        bytes.split_at_checked(needed).ok_or(CodecError::Truncated { needed, left: bytes.len() })?;
    *bytes = rest;
    access::<T::Archived, Failure>(header).and_then(deserialize).map_err(|_| CodecError::Malformed)
}

/// A source of bodies, in the order in which the headers refer to them.
pub trait Bodies {
    /// Returns the next body, or `None` if none is left.
    fn next(&mut self) -> Option<Body>;
}
impl<I: Iterator<Item = Body>> Bodies for I {
    fn next(&mut self) -> Option<Body> {
        Iterator::next(self)
    }
}

/// Returns the next body if `has` is set, and an empty body otherwise.
pub(super) fn body_of(has: bool, bodies: &mut dyn Bodies) -> Result<Body, CodecError> {
    if has { bodies.next().ok_or(CodecError::NoBody) } else { Ok(Body::EMPTY) }
}

/// Like `body_of`, for a batch of commands. It enforces the size limit on which the log's writer relies.
pub(super) fn commands_of(has: bool, bodies: &mut dyn Bodies) -> Result<Body, CodecError> {
    let body = body_of(has, bodies)?;
    if BATCH_BYTES_MAX < body.len() { Err(CodecError::LongBatch(body.len())) } else { Ok(body) }
}

/// The header of an entry. It is the same in a frame and in a log record. Its fields are those of `Entry`,
/// with the origin split into `node`, `lane` and `boot`.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct EntryHeader {
    term: u64,
    slot: u64,
    stamp: u64,
    boot: u64,
    sequence: u64,
    min_pending: u64,
    node: u8,
    lane: u8,
    kind: Kind,
    has_body: bool,
    memory_mib_max: u32,
}

/// The wire form of `EntryKind`, which bytecheck can validate.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
#[repr(u8)]
enum Kind {
    Empty,
    Batch,
}

impl EntryHeader {
    pub(super) fn of(entry: &Entry) -> EntryHeader {
        EntryHeader {
            term: entry.term.0,
            slot: entry.slot.0,
            stamp: entry.stamp.0,
            boot: entry.origin.boot,
            sequence: entry.sequence,
            min_pending: entry.min_pending,
            node: entry.origin.node.0,
            lane: entry.origin.lane,
            kind: match entry.kind {
                EntryKind::Empty => Kind::Empty,
                EntryKind::Batch => Kind::Batch,
            },
            has_body: !entry.body.is_empty(),
            memory_mib_max: entry.memory_mib_max,
        }
    }
    pub(super) fn has_body(&self) -> bool {
        self.has_body
    }
    pub(super) fn entry(&self, body: Body) -> Result<Entry, CodecError> {
        Ok(Entry {
            term: Term(self.term),
            slot: Slot(self.slot),
            stamp: Stamp(self.stamp),
            kind: match self.kind {
                Kind::Empty => EntryKind::Empty,
                Kind::Batch => EntryKind::Batch,
            },
            origin: Origin { node: NodeId(self.node), lane: self.lane, boot: self.boot },
            sequence: self.sequence,
            min_pending: self.min_pending,
            memory_mib_max: self.memory_mib_max,
            body,
        })
    }
}

/// Returns an upper bound on the bytes that a message takes in a frame's header section.
pub fn headers_bound(message: &Message) -> usize {
    let own = match message {
        Message::Pbft(message) => codec_pbft::bound(message),
        Message::HoneyBadger(message) => codec_honeybadger::bound(message),
        Message::Forward(message) => codec_forward::bound(message),
        Message::Raft(_) | Message::Paxos(_) | Message::Eventual(_) => 0,
    };
    PREFIX
        + own
        + (OWN_HEADER_MAX + size_of::<ArchivedEntryHeader>() * entries(message).len())
            .next_multiple_of(HEADER_ALIGN)
}

/// The size of the largest header of any message kind, in bytes.
pub(super) const OWN_HEADER_MAX: usize = 120;

/// Appends a message.
pub fn encode(out: &mut HeaderBuffer, group: GroupId, message: &Message) {
    debug_assert!(out.len().is_multiple_of(HEADER_ALIGN));
    let start = out.len();
    let entries = entries(message);
    let mut prefix =
        Prefix { length: 0, group: group.0, entries: entries.len() as u32, kind: 0, zero: [0; 3] };
    if let Message::Pbft(message) = message {
        prefix.entries = codec_pbft::count(message) as u32;
    }
    put(out, &prefix);
    prefix.kind = match message {
        Message::Raft(message) => codec_raft::encode(out, message),
        Message::Pbft(message) => codec_pbft::encode(out, message),
        Message::Paxos(message) => codec_paxos::encode(out, message),
        Message::HoneyBadger(message) => codec_honeybadger::encode(out, message),
        Message::Eventual(_) => codec_crdt::KIND,
        Message::Forward(message) => codec_forward::encode(out, message),
    };
    for entry in entries {
        put(out, &EntryHeader::of(entry));
    }
    prefix.length = (out.len() - start - PREFIX) as u32;
    out[start..start + 4].copy_from_slice(&prefix.length.to_le_bytes());
    out[start + 12] = prefix.kind;
    out.resize(out.len().next_multiple_of(HEADER_ALIGN), 0);
}

/// Decodes a message from the start of `bytes`, and advances past it and its padding. The bytes must be
/// aligned to `HEADER_ALIGN`.
pub fn decode(bytes: &mut &[u8], bodies: &mut dyn Bodies) -> Result<(GroupId, Message), CodecError> {
    let prefix: Prefix = take(bytes)?;
    let length = prefix.length as usize;
    let padded = length.next_multiple_of(HEADER_ALIGN);
    let (mut own, rest) =
        bytes.split_at_checked(padded).ok_or(CodecError::Truncated { needed: padded, left: bytes.len() })?;
    if own[length..].iter().any(|byte| *byte != 0) || prefix.zero != [0; 3] {
        return Err(CodecError::Malformed);
    }
    *bytes = rest;
    own = &own[..length];
    let group = GroupId(prefix.group);
    let message = if codec_forward::KINDS.contains(&prefix.kind) {
        Message::Forward(codec_forward::decode(prefix.kind, prefix.entries, &mut own, bodies)?)
    } else if codec_paxos::KINDS.contains(&prefix.kind) {
        Message::Paxos(codec_paxos::decode(prefix.kind, prefix.entries, &mut own, bodies)?)
    } else if codec_honeybadger::KINDS.contains(&prefix.kind) {
        Message::HoneyBadger(codec_honeybadger::decode(prefix.kind, prefix.entries, &mut own, bodies)?)
    } else if prefix.kind == codec_crdt::KIND {
        Message::Eventual(codec_crdt::decode(prefix.entries, bodies)?)
    } else if codec_pbft::KINDS.contains(&prefix.kind) {
        Message::Pbft(codec_pbft::decode(prefix.kind, prefix.entries, &mut own, bodies)?)
    } else {
        Message::Raft(codec_raft::decode(prefix.kind, prefix.entries, &mut own, bodies)?)
    };
    if own.is_empty() { Ok((group, message)) } else { Err(CodecError::Trailing(own.len())) }
}

/// Calls `f` with each non-empty body of a message, in the order in which the headers refer to them.
pub fn for_each_body(message: &Message, mut f: impl FnMut(&Body)) {
    let mut each = |body: &Body| {
        if !body.is_empty() {
            f(body);
        }
    };
    match message {
        Message::Raft(message) => codec_raft::for_each_body(message, &mut each),
        Message::Pbft(message) => codec_pbft::for_each_body(message, &mut each),
        Message::Paxos(message) => codec_paxos::for_each_body(message, &mut each),
        Message::HoneyBadger(message) => codec_honeybadger::for_each_body(message, &mut each),
        Message::Eventual(packet) => each(&packet.0),
        Message::Forward(message) => codec_forward::for_each_body(message, &mut each),
    }
}

/// Checks that padding or unused fields are zero.
pub(super) fn all_zero(bytes: &[u8]) -> Result<(), CodecError> {
    if bytes.iter().all(|byte| *byte == 0) { Ok(()) } else { Err(CodecError::Malformed) }
}

/// Returns the entries that a message carries. PBFT encodes its entries itself, so they are not included.
fn entries(message: &Message) -> &[Entry] {
    match message {
        Message::Raft(super::raft::Message::Append { entries, .. }) => entries,
        Message::Paxos(message) => message.kind.entries(),
        Message::HoneyBadger(super::honeybadger::Message::Entries { entries, .. }) => entries,
        _ => &[],
    }
}

/// Decodes `count` entry headers and attaches their bodies.
pub(super) fn take_entries(
    count: u32,
    bytes: &mut &[u8],
    bodies: &mut dyn Bodies,
) -> Result<Vec<Entry>, CodecError> {
    // Check the count against the remaining bytes before allocating for it.
    let needed = (count as usize).saturating_mul(size_of::<ArchivedEntryHeader>());
    if bytes.len() < needed {
        return Err(CodecError::Truncated { needed, left: bytes.len() });
    }
    let mut entries = Vec::with_capacity(count as usize);
    for _ in 0..count {
        entries.push(take_entry(bytes, bodies)?);
    }
    Ok(entries)
}

pub(super) fn take_entry(bytes: &mut &[u8], bodies: &mut dyn Bodies) -> Result<Entry, CodecError> {
    let header: EntryHeader = take(bytes)?;
    let body = commands_of(header.has_body(), bodies)?;
    header.entry(body)
}
