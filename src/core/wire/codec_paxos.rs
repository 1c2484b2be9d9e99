//! The encoding of [`paxos::Message`](super::paxos::Message) and of [`paxos::Note`](super::paxos::Note), the
//! record that a replica writes to its log. The fields are documented at those types. A note's `place` is the
//! slot under which the log stores it.

use super::codec::{self, Bodies, CodecError, EntryHeader, HeaderBuffer, OWN_HEADER_MAX, body_of, put, take};
use super::hop::{META_MAX, RecordKind, Stored};
use super::paxos::{Ballot, Kind, Message, Note};
use crate::base::{Body, Slot, Stamp, Term};
use rkyv::{Archive, Deserialize, Serialize};
use std::ops::RangeInclusive;

/// The message kinds of both Paxos protocols.
pub(super) const KINDS: RangeInclusive<u8> = 96..=127;
/// The kinds of notes, in byte 8 of a record's header. Other protocols use other values there.
const NOTE_KINDS: RangeInclusive<u8> = 32..=47;

/// The header of all message kinds. Numbers and flags that a kind does not use are zero.
#[derive(Archive, Serialize, Deserialize, PartialEq)]
struct Header {
    ballot: u64,
    commit: u64,
    /// The commit index that the sender would still have after a crash.
    recorded: u64,
    /// The numeric fields of the message's kind, in the order that `header_of` gives them.
    numbers: [u64; 6],
    /// The number of earlier members that had the sender's position.
    generation: u32,
    /// The boolean fields of the message's kind, in the same way.
    flags: [bool; 2],
    zero: [u8; 2],
}
const _: () = assert!(size_of::<ArchivedHeader>() <= OWN_HEADER_MAX);

#[derive(Archive, Serialize, Deserialize, PartialEq)]
struct NoteHeader {
    ballot: u64,
    kind: u8,
    zero: [u8; 7],
    commit: u64,
}
const _: () = assert!(size_of::<ArchivedNoteHeader>() + size_of::<codec::ArchivedEntryHeader>() <= META_MAX);

/// Returns a message's kind byte and header.
fn header_of(message: &Message) -> (u8, Header) {
    let (kind, numbers, flags): (u8, &[u64], &[bool]) = match &message.kind {
        Kind::Prepare { slot } => (96, &[slot.0], &[]),
        Kind::PrepareFrom { slot, is_handed_over } => (97, &[slot.0], &[*is_handed_over]),
        Kind::Promise { slot, accepted, has_more, .. } => (98, &[slot.0, accepted.0], &[*has_more]),
        Kind::Accept { .. } => (99, &[], &[]),
        Kind::Accepted { first, last } => (100, &[first.0, last.0], &[]),
        Kind::Reject { slot } => (101, &[slot.0], &[]),
        Kind::Chosen { slot } => (102, &[slot.0], &[]),
        Kind::Commit => (103, &[], &[]),
        Kind::Probe { id } => (104, &[*id], &[]),
        Kind::ProbeReply { id } => (105, &[*id], &[]),
        Kind::Heartbeat { round, is_idle, is_pinned } => (106, &[*round], &[*is_idle, *is_pinned]),
        Kind::HeartbeatReply { round, is_quiescent } => (107, &[*round], &[*is_quiescent]),
        Kind::PreVote => (108, &[], &[]),
        Kind::PreVoteReply { is_granted, has_leader } => (109, &[], &[*is_granted, *has_leader]),
        Kind::HandOver { is_pinned } => (110, &[], &[*is_pinned]),
        Kind::Claim => (111, &[], &[]),
        Kind::Wake => (112, &[], &[]),
        Kind::Status { wants_reply } => (113, &[], &[*wants_reply]),
        Kind::Read { round } => (114, &[*round], &[]),
        Kind::ReadReply { round, slot } => (115, &[*round, slot.0], &[]),
        Kind::Fetch { id, from, snapshot, offset } => (116, &[*id, from.0, snapshot.0, *offset], &[]),
        Kind::Decided { ends, .. } => (117, &[*ends], &[]),
        Kind::Chunk { ends, slot, term, stamp, offset, total, body } => {
            (118, &[*ends, slot.0, term.0, stamp.0, *offset, *total], &[!body.is_empty()])
        }
    };
    let mut header = Header {
        ballot: message.ballot.0,
        commit: message.commit.0,
        recorded: message.recorded.0,
        numbers: [0; 6],
        generation: message.generation,
        flags: [false; 2],
        zero: [0; 2],
    };
    header.numbers[..numbers.len()].copy_from_slice(numbers);
    header.flags[..flags.len()].copy_from_slice(flags);
    (kind, header)
}

/// Appends the message's own header and returns its kind. `codec` appends the entry headers after it.
pub(super) fn encode(out: &mut HeaderBuffer, message: &Message) -> u8 {
    let (kind, header) = header_of(message);
    put(out, &header);
    kind
}

pub(super) fn decode(
    code: u8,
    count: u32,
    bytes: &mut &[u8],
    bodies: &mut dyn Bodies,
) -> Result<Message, CodecError> {
    let header: Header = take(bytes)?;
    let ([a, b, c, d, offset, total], [flag, second_flag]) = (header.numbers, header.flags);
    let mut entries = || codec::take_entries(count, bytes, bodies);
    let kind = match code {
        96 => Kind::Prepare { slot: Slot(a) },
        97 => Kind::PrepareFrom { slot: Slot(a), is_handed_over: flag },
        98 => Kind::Promise { slot: Slot(a), accepted: Ballot(b), entries: entries()?, has_more: flag },
        99 => Kind::Accept { entries: entries()? },
        100 => Kind::Accepted { first: Slot(a), last: Slot(b) },
        101 => Kind::Reject { slot: Slot(a) },
        102 => Kind::Chosen { slot: Slot(a) },
        103 => Kind::Commit,
        104 => Kind::Probe { id: a },
        105 => Kind::ProbeReply { id: a },
        106 => Kind::Heartbeat { round: a, is_idle: flag, is_pinned: second_flag },
        107 => Kind::HeartbeatReply { round: a, is_quiescent: flag },
        108 => Kind::PreVote,
        109 => Kind::PreVoteReply { is_granted: flag, has_leader: second_flag },
        110 => Kind::HandOver { is_pinned: flag },
        111 => Kind::Claim,
        112 => Kind::Wake,
        113 => Kind::Status { wants_reply: flag },
        114 => Kind::Read { round: a },
        115 => Kind::ReadReply { round: a, slot: Slot(b) },
        116 => Kind::Fetch { id: a, from: Slot(b), snapshot: Slot(c), offset: d },
        117 => Kind::Decided { ends: a, entries: entries()? },
        118 => {
            let body = body_of(flag, bodies)?;
            Kind::Chunk { ends: a, slot: Slot(b), term: Term(c), stamp: Stamp(d), offset, total, body }
        }
        other => return Err(CodecError::UnknownKind(other)),
    };
    if kind.entries().len() != count as usize {
        return Err(CodecError::Entries { kind: code, entries: count });
    }
    let (ballot, commit, recorded) = (Ballot(header.ballot), Slot(header.commit), Slot(header.recorded));
    let message = Message { ballot, commit, recorded, generation: header.generation, kind };
    if header_of(&message).1 == header { Ok(message) } else { Err(CodecError::Malformed) }
}

pub(super) fn for_each_body(message: &Message, f: &mut dyn FnMut(&Body)) {
    match &message.kind {
        Kind::Chunk { body, .. } => f(body),
        kind => kind.entries().iter().for_each(|entry| f(&entry.body)),
    }
}

/// Returns the record kind under which the log indexes a note, and the note's header.
fn note_header(note: &Note) -> (RecordKind, NoteHeader) {
    let (indexed, kind, ballot, commit) = match *note {
        Note::Promised { ballot } => (RecordKind::View, 32, ballot, Slot::ZERO),
        Note::PromisedSlot { ballot, .. } => (RecordKind::Note, 33, ballot, Slot::ZERO),
        Note::Accepted { ballot, commit, .. } => (RecordKind::Value, 34, ballot, commit),
        Note::Chosen { commit } => (RecordKind::Note, 35, Ballot::ZERO, commit),
    };
    (indexed, NoteHeader { ballot: ballot.0, kind, zero: [0; 7], commit: commit.0 })
}

/// Appends a note's header. Returns the record's kind, the slot under which it is stored, and its body.
pub(super) fn put_note(out: &mut HeaderBuffer, note: Note) -> (RecordKind, Slot, Body) {
    let ((kind, header), place) = (note_header(&note), note.place());
    put(out, &header);
    let Note::Accepted { entry, .. } = note else { return (kind, place, Body::EMPTY) };
    put(out, &EntryHeader::of(&entry));
    (kind, place, entry.body)
}

/// Returns whether the header of a `Note`, `View` or `Value` record belongs to Paxos.
pub(super) fn is_note(header: &[u8]) -> bool {
    header.get(8).is_some_and(|kind| NOTE_KINDS.contains(kind))
}

pub(super) fn take_note(bytes: &mut &[u8], stored: &Stored) -> Result<Note, CodecError> {
    let header: NoteHeader = take(bytes)?;
    let (ballot, commit) = (Ballot(header.ballot), Slot(header.commit));
    let note = match header.kind {
        32 => Note::Promised { ballot },
        33 => Note::PromisedSlot { slot: stored.place, ballot },
        34 => {
            let entry: EntryHeader = take(bytes)?;
            if entry.has_body() == stored.body.is_empty() {
                return Err(CodecError::NoBody);
            }
            Note::Accepted { ballot, commit, entry: entry.entry(stored.body.clone())? }
        }
        35 => Note::Chosen { commit },
        _ => return Err(CodecError::Malformed),
    };
    if note_header(&note) == (stored.kind, header) { Ok(note) } else { Err(CodecError::Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::hex::to_hex;
    use crate::base::{GROUP_ONE, Ticket};
    use crate::wire::{self, Entry, Record};

    fn entry() -> Entry {
        let body = Body::new(bytes::Bytes::from_static(b"value"));
        Entry { term: Term(65), slot: Slot(7), stamp: Stamp(9), body, ..Entry::default() }
    }

    fn messages() -> impl Iterator<Item = wire::Message> {
        let (slot, entries, body) = (Slot(7), || vec![entry()], entry().body);
        let kinds = [
            Kind::Prepare { slot },
            Kind::PrepareFrom { slot, is_handed_over: false },
            Kind::Promise { slot, accepted: Ballot(8), entries: entries(), has_more: true },
            Kind::Accept { entries: entries() },
            Kind::Accepted { first: slot, last: Slot(8) },
            Kind::Reject { slot },
            Kind::Chosen { slot },
            Kind::Commit,
            Kind::Probe { id: 5 },
            Kind::ProbeReply { id: 5 },
            Kind::Heartbeat { round: 5, is_idle: true, is_pinned: false },
            Kind::HeartbeatReply { round: 5, is_quiescent: true },
            Kind::PreVote,
            Kind::PreVoteReply { is_granted: false, has_leader: true },
            Kind::HandOver { is_pinned: true },
            Kind::Claim,
            Kind::Wake,
            Kind::Status { wants_reply: true },
            Kind::Read { round: 5 },
            Kind::ReadReply { round: 5, slot },
            Kind::Fetch { id: 5, from: Slot(6), snapshot: slot, offset: 8 },
            Kind::Decided { ends: 5, entries: entries() },
            Kind::Chunk { ends: 5, slot, term: Term(8), stamp: Stamp(9), offset: 10, total: 15, body },
        ];
        let message =
            |kind| Message { ballot: Ballot(1), commit: Slot(3), recorded: Slot(2), generation: 4, kind };
        kinds.into_iter().map(move |kind| message(kind).into())
    }

    fn records() -> impl Iterator<Item = Record> {
        let (ballot, commit) = (Ballot(1 << 32 | 1), Slot(3));
        let notes = [
            Note::Promised { ballot },
            Note::PromisedSlot { slot: Slot(7), ballot },
            Note::Accepted { ballot, commit, entry: entry() },
            Note::Chosen { commit },
        ];
        notes.into_iter().map(|note| Record::Paxos { group: GROUP_ONE, note })
    }

    fn encoded(message: &wire::Message) -> HeaderBuffer {
        let mut headers = HeaderBuffer::new();
        codec::encode(&mut headers, GROUP_ONE, message);
        headers
    }

    #[test]
    fn every_message_has_exactly_one_encoding() {
        for message in messages() {
            let decode =
                |headers: &HeaderBuffer| codec::decode(&mut &headers[..], &mut std::iter::once(entry().body));
            let headers = encoded(&message);
            assert!(headers.len() <= codec::headers_bound(&message));
            assert_eq!(decode(&headers), Ok((GROUP_ONE, message)));
            for at in 8..headers.len() {
                let mut changed = headers.clone();
                changed[at] ^= 1;
                if let Ok((_, other)) = decode(&changed) {
                    assert_eq!(encoded(&other)[..], changed[..], "byte {at}");
                }
            }
        }
    }

    #[test]
    fn every_record_is_read_back() {
        for record in records() {
            assert_eq!(Record::load(&record.clone().store(Ticket(1))), Ok(record));
        }
    }

    #[test]
    fn the_encodings_match_the_fixture() {
        let of_record = |record: Record| {
            let Stored { kind, place, meta, .. } = record.store(Ticket(1));
            format!("{} {place} {}\n", kind as u8, to_hex(meta.bytes()))
        };
        let messages = messages().map(|message| to_hex(&encoded(&message)) + "\n");
        let found: String = messages.chain(records().map(of_record)).collect();
        assert!(found == include_str!("paxos.hex"), "the encodings are now:\n{found}");
    }
}
