//! The header encoding of HoneyBadgerBFT's [`Message`] and of its [`Note`], the record that a replica writes
//! to its log. The fields are documented at those types. A note's `place` is the slot under which the log
//! stores it.

use super::codec::{self, Bodies, CodecError, EntryHeader, HeaderBuffer, body_of, put, take, take_entries};
use super::codec_forward::{BatchHeader, put_batch};
use super::honeybadger::{Message, Note};
use super::hop::{META_MAX, RecordKind, Stored};
use super::pbft_collect::authenticator_bytes;
use crate::base::{Body, NodeSet, Slot};
use rkyv::{Archive, Deserialize, Serialize};
use std::ops::RangeInclusive;

const STEP: u8 = 128;
const STATUS: u8 = 129;
const RESEND: u8 = 130;
const REQUEST: u8 = 131;
const READ_QUERY: u8 = 132;
const READ_REPLY: u8 = 133;
const FETCH: u8 = 134;
const ENTRIES: u8 = 135;
const DIGESTS: u8 = 136;
const CHECKPOINTING: u8 = 137;

/// The message kinds of this protocol.
pub(super) const KINDS: RangeInclusive<u8> = STEP..=CHECKPOINTING;

/// The first of the kinds of notes, which are numbered separately from the kinds of messages.
const PROPOSED: u8 = 128;
const SENT: u8 = 129;
const RETIRED: u8 = 130;
const DECIDED: u8 = 131;
const CHECKPOINTING_NOTE: u8 = 132;

/// The header of every message but `Request`. Fields that a kind does not use are zero.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq)]
struct Header {
    /// The message's numeric fields, in the order that `header_of` gives them.
    numbers: [u64; 3],
    /// The message's boolean field, if it has one.
    flag: bool,
    has_body: bool,
    zero: [u8; 6],
}

/// The header of every note. Its kind lies at the same offset as that of a PBFT note.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq)]
struct NoteHeader {
    epoch: u64,
    kind: u8,
    zero: [u8; 7],
}
const _: () = assert!(size_of::<ArchivedNoteHeader>() + size_of::<codec::ArchivedEntryHeader>() <= META_MAX);

/// Returns the bytes of headers that a message needs beyond the common maximum of all kinds.
pub(super) fn bound(message: &Message) -> usize {
    match message {
        Message::Request { batch } => authenticator_bytes(&batch.macs),
        _ => 0,
    }
}

/// Appends the message's own header and returns its kind.
pub(super) fn encode(out: &mut HeaderBuffer, message: &Message) -> u8 {
    if let Message::Request { batch } = message {
        put_batch(out, batch, 0);
        return REQUEST;
    }
    let (kind, header) = header_of(message);
    put(out, &header);
    kind
}

fn header_of(message: &Message) -> (u8, Header) {
    let (kind, numbers, flag) = match *message {
        Message::Step { epoch, .. } => (STEP, [epoch, 0, 0], false),
        Message::Status { next, begun, wants_reply } => (STATUS, [next, begun, 0], wants_reply),
        Message::Resend { epoch, delivered } => (RESEND, [epoch, delivered.0, 0], false),
        Message::Request { .. } => (REQUEST, [0; 3], false),
        Message::ReadQuery { boot, id } => (READ_QUERY, [boot, id, 0], false),
        Message::ReadReply { boot, id, voted } => (READ_REPLY, [boot, id, voted], false),
        Message::Fetch { from, wants_bodies } => (FETCH, [from.0, 0, 0], wants_bodies),
        Message::Entries { is_last, .. } => (ENTRIES, [0; 3], is_last),
        Message::Digests { from, .. } => (DIGESTS, [from.0, 0, 0], false),
        Message::Checkpointing { .. } => (CHECKPOINTING, [0; 3], false),
    };
    let has_body = own_body(message).is_some_and(|body| !body.is_empty());
    (kind, Header { numbers, flag, has_body, zero: [0; 6] })
}

/// Returns the message's payload, not counting the bodies of the entries that it carries.
fn own_body(message: &Message) -> Option<&Body> {
    match message {
        Message::Step { payload: body, .. }
        | Message::Digests { digests: body, .. }
        | Message::Checkpointing { body } => Some(body),
        Message::Request { batch } => Some(&batch.body),
        _ => None,
    }
}

pub(super) fn for_each_body(message: &Message, each: &mut impl FnMut(&Body)) {
    match message {
        Message::Entries { entries, .. } => entries.iter().for_each(|entry| each(&entry.body)),
        _ => own_body(message).into_iter().for_each(each),
    }
}

pub(super) fn decode(
    kind: u8,
    entries: u32,
    bytes: &mut &[u8],
    bodies: &mut dyn Bodies,
) -> Result<Message, CodecError> {
    if kind != ENTRIES && entries != 0 {
        return Err(CodecError::Entries { kind, entries });
    }
    if kind == REQUEST {
        let header: BatchHeader = take(bytes)?;
        let batch = header.batch(bytes, bodies)?;
        return if header.attempt() == 0 {
            Ok(Message::Request { batch })
        } else {
            Err(CodecError::Malformed)
        };
    }
    let header: Header = take(bytes)?;
    let ([first, second, third], flag, body) =
        (header.numbers, header.flag, body_of(header.has_body, bodies)?);
    let message = match kind {
        STEP => Message::Step { epoch: first, payload: body },
        STATUS => Message::Status { next: first, begun: second, wants_reply: flag },
        RESEND => Message::Resend { epoch: first, delivered: NodeSet(second) },
        READ_QUERY => Message::ReadQuery { boot: first, id: second },
        READ_REPLY => Message::ReadReply { boot: first, id: second, voted: third },
        FETCH => Message::Fetch { from: Slot(first), wants_bodies: flag },
        ENTRIES => Message::Entries { entries: take_entries(entries, bytes, bodies)?, is_last: flag },
        DIGESTS => Message::Digests { from: Slot(first), digests: body },
        CHECKPOINTING => Message::Checkpointing { body },
        _ => return Err(CodecError::UnknownKind(kind)),
    };
    if header_of(&message).1 == header { Ok(message) } else { Err(CodecError::Malformed) }
}

/// Whether a stored note is one of this protocol.
pub(super) fn is_note(header: &[u8]) -> bool {
    header.get(size_of::<u64>()).is_some_and(|kind| (PROPOSED..=CHECKPOINTING_NOTE).contains(kind))
}

fn note_header(note: &Note) -> (RecordKind, NoteHeader) {
    let (record_kind, kind, epoch) = match *note {
        Note::Proposed { epoch, .. } => (RecordKind::Note, PROPOSED, epoch),
        Note::Sent { epoch, .. } => (RecordKind::Note, SENT, epoch),
        Note::Retired { epoch, .. } => (RecordKind::Note, RETIRED, epoch),
        Note::Decided { .. } => (RecordKind::Value, DECIDED, 0),
        Note::Checkpointing { .. } => (RecordKind::Note, CHECKPOINTING_NOTE, 0),
    };
    (record_kind, NoteHeader { epoch, kind, zero: [0; 7] })
}

/// Appends a note's header. Returns how the log stores it, and its body.
pub(super) fn put_note(header: &mut HeaderBuffer, note: Note) -> (RecordKind, Body) {
    let (kind, own) = note_header(&note);
    put(header, &own);
    let body = match note {
        Note::Proposed { proposal: body, .. }
        | Note::Sent { payload: body, .. }
        | Note::Checkpointing { body, .. } => body,
        Note::Retired { .. } => Body::EMPTY,
        Note::Decided { entry } => {
            put(header, &EntryHeader::of(&entry));
            entry.body
        }
    };
    (kind, body)
}

pub(super) fn take_note(header: &mut &[u8], stored: &Stored) -> Result<Note, CodecError> {
    let own: NoteHeader = take(header)?;
    let (place, epoch, body) = (stored.place, own.epoch, stored.body.clone());
    let note = match own.kind {
        PROPOSED => Note::Proposed { place, epoch, proposal: body },
        SENT => Note::Sent { place, epoch, payload: body },
        RETIRED if body.is_empty() => Note::Retired { place, epoch },
        DECIDED => {
            let entry: EntryHeader = take(header)?;
            if entry.has_body() == body.is_empty() {
                return Err(CodecError::NoBody);
            }
            Note::Decided { entry: entry.entry(body)? }
        }
        CHECKPOINTING_NOTE => Note::Checkpointing { slot: place, body },
        _ => return Err(CodecError::Malformed),
    };
    if note_header(&note) == (stored.kind, own) { Ok(note) } else { Err(CodecError::Malformed) }
}
