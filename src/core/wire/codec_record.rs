//! Encodes a [`Record`], which is state that a protocol core persists, as a header and a body. `log` stores
//! both without interpreting them.
//!
//! A *note* is a record of PBFT, Paxos or HoneyBadgerBFT. A stored record's `place` is the slot under which
//! the log keeps it until compaction, and its `ticket` is its sequence number in the log. `RecordKind::Floor`
//! is a compaction point, and `Record::Marker` is that of a witness.

use super::codec::{self, CodecError, EntryHeader, HeaderBuffer};
use super::hop::{META_MAX, Meta, RecordKind, Stored};
use super::pbft::{Note, Vote};
use super::record::CATALOG_RECORDS;
use super::{Record, codec_honeybadger, codec_paxos};
use crate::base::{Body, Digest, NodeId, Slot, Stamp, Term, Ticket, View};
use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;

#[derive(Archive, Serialize, Deserialize)]
struct VoteHeader {
    term: u64,
    vote: u8,
    /// Whether the replica has voted in this term. If not, `vote` is zero.
    voted: bool,
    zero: [u8; 6],
}
#[derive(Archive, Serialize, Deserialize)]
struct CompactionHeader {
    term: u64,
    stamp: u64,
}
/// The kind of a PBFT note. Every note's header holds it. The kinds are named after the variants of
/// `pbft::Note`: `Learned` is a decided value that was fetched from peers, and `Passed` is the low water
/// mark.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
#[repr(u8)]
enum NoteKind {
    View = 1,
    PrePrepared,
    Assigned,
    Prepared,
    Committed,
    Learned,
    Checkpoint,
    Epoch,
    Passed,
    /// A checkpoint at which the replicas take a snapshot.
    Kept,
}
/// The first part of every PBFT note's header.
#[derive(Archive, Serialize, Deserialize)]
struct NoteHeader {
    view: u64,
    kind: NoteKind,
    /// For a view, whether it has begun. For a checkpoint, whether it is stable.
    flag: bool,
    zero: [u8; 6],
}
#[derive(Archive, Serialize, Deserialize)]
struct DigestHeader {
    digest: [u8; 32],
}
const _: () =
    assert!(size_of::<super::codec::ArchivedEntryHeader>() + size_of::<ArchivedNoteHeader>() <= META_MAX);

/// Why a stored record with a valid checksum cannot be decoded. It was written by another version or by a
/// faulty one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum RecordError {
    /// The record's header is malformed.
    #[error(
        "record {ticket} of kind {kind:?} has a malformed header: {why}; it was written by a different or faulty version"
    )]
    Header { ticket: Ticket, kind: RecordKind, why: CodecError },
    /// The slot in the record's header differs from the slot under which the record is stored.
    #[error("record {ticket} is stored at slot {place}, but its header says {slot}")]
    Place {
        ticket: Ticket,
        /// The slot under which the record is stored.
        place: Slot,
        /// The slot in the record's header.
        slot: Slot,
    },
}

impl Record {
    /// Converts the record to the form that `log` stores. The body is not copied.
    pub fn store(self, ticket: Ticket) -> Stored {
        let mut header = HeaderBuffer::with_capacity(META_MAX);
        let (group, kind, place, body) = match self {
            Record::Vote { group, term, vote } => {
                let (voted, vote) = (vote.is_some(), vote.unwrap_or_default().0);
                codec::put(&mut header, &VoteHeader { term: term.0, vote, voted, zero: [0; 6] });
                (group, RecordKind::Vote, Slot::ZERO, Body::EMPTY)
            }
            Record::Entry { group, entry } => {
                codec::put(&mut header, &EntryHeader::of(&entry));
                (group, RecordKind::Entry, entry.slot, entry.body)
            }
            Record::Compaction { group, slot, term, stamp, reset } => {
                codec::put(&mut header, &CompactionHeader { term: term.0, stamp: stamp.0 });
                (group, if reset { RecordKind::Reset } else { RecordKind::Floor }, slot, Body::EMPTY)
            }
            Record::Marker { group, slot, term, stamp, reset, members } => {
                return Stored {
                    body: members,
                    ..Record::Compaction { group, slot, term, stamp, reset }.store(ticket)
                };
            }
            Record::Pbft { group, note } => {
                let kind = kind_of(&note);
                (group, kind, note.place(), put_note(&mut header, note))
            }
            Record::Paxos { group, note } => {
                let (kind, place, body) = codec_paxos::put_note(&mut header, note);
                (group, kind, place, body)
            }
            Record::HoneyBadger { group, note } => {
                let place = note.place();
                let (kind, body) = codec_honeybadger::put_note(&mut header, note);
                (group, kind, place, body)
            }
            // Stored as a vote, so that the log keeps the newest one and repeats it in every segment.
            Record::Catalog { body } => (CATALOG_RECORDS, RecordKind::Vote, Slot::ZERO, body),
            Record::Drop { group } => (group, RecordKind::Drop, Slot::ZERO, Body::EMPTY),
        };
        Stored { ticket, group, kind, place, meta: Meta::new(&header), body }
    }
    /// Decodes a stored record.
    pub fn load(stored: &Stored) -> Result<Record, RecordError> {
        let mut header = HeaderBuffer::with_capacity(META_MAX);
        header.extend_from_slice(stored.meta.bytes());
        let record = load(stored, &header).map_err(|why| RecordError::Header {
            ticket: stored.ticket,
            kind: stored.kind,
            why,
        })?;
        let slot = match &record {
            Record::Entry { entry, .. } => entry.slot,
            Record::Pbft { note, .. } => note.place(),
            Record::Paxos { note, .. } => note.place(),
            Record::HoneyBadger { note, .. } => note.place(),
            Record::Vote { .. }
            | Record::Compaction { .. }
            | Record::Marker { .. }
            | Record::Catalog { .. }
            | Record::Drop { .. } => stored.place,
        };
        if slot == stored.place {
            Ok(record)
        } else {
            Err(RecordError::Place { ticket: stored.ticket, place: stored.place, slot })
        }
    }
}

fn load(stored: &Stored, mut header: &[u8]) -> Result<Record, CodecError> {
    let group = stored.group;
    let record = match stored.kind {
        RecordKind::Vote if group == CATALOG_RECORDS => Record::Catalog { body: stored.body.clone() },
        RecordKind::Drop => Record::Drop { group },
        RecordKind::Vote => {
            let VoteHeader { term, vote, voted, zero } = codec::take(&mut header)?;
            if zero != [0; 6] || (!voted && vote != 0) {
                return Err(CodecError::Malformed);
            }
            Record::Vote { group, term: Term(term), vote: voted.then_some(NodeId(vote)) }
        }
        RecordKind::Entry => {
            let entry: EntryHeader = codec::take(&mut header)?;
            if entry.has_body() == stored.body.is_empty() {
                return Err(CodecError::NoBody);
            }
            Record::Entry { group, entry: entry.entry(stored.body.clone())? }
        }
        RecordKind::Floor | RecordKind::Reset => {
            let CompactionHeader { term, stamp } = codec::take(&mut header)?;
            let reset = stored.kind == RecordKind::Reset;
            let (slot, term, stamp) = (stored.place, Term(term), Stamp(stamp));
            match stored.body.is_empty() {
                true => Record::Compaction { group, slot, term, stamp, reset },
                false => Record::Marker { group, slot, term, stamp, reset, members: stored.body.clone() },
            }
        }
        RecordKind::Note | RecordKind::View | RecordKind::Value if codec_paxos::is_note(header) => {
            Record::Paxos { group, note: codec_paxos::take_note(&mut header, stored)? }
        }
        RecordKind::Note | RecordKind::Value if codec_honeybadger::is_note(header) => {
            Record::HoneyBadger { group, note: codec_honeybadger::take_note(&mut header, stored)? }
        }
        RecordKind::Note | RecordKind::View | RecordKind::Value => {
            let note = take_note(&mut header, stored)?;
            if kind_of(&note) != stored.kind {
                return Err(CodecError::Malformed);
            }
            Record::Pbft { group, note }
        }
    };
    if header.is_empty() { Ok(record) } else { Err(CodecError::Trailing(header.len())) }
}

/// Returns the record kind under which the log indexes a PBFT note.
fn kind_of(note: &Note) -> RecordKind {
    match note {
        Note::View { .. } => RecordKind::View,
        Note::PrePrepared { .. } | Note::Learned { .. } => RecordKind::Value,
        _ => RecordKind::Note,
    }
}

/// Appends a note's header and returns its body.
fn put_note(header: &mut HeaderBuffer, note: Note) -> Body {
    let mut begin = |kind, view: View, flag| {
        codec::put(header, &NoteHeader { view: view.0, kind, flag, zero: [0; 6] });
    };
    let vote = match note {
        Note::View { view, active, proof } => {
            begin(NoteKind::View, view, active);
            return proof;
        }
        Note::Epoch { certificate, .. } => {
            begin(NoteKind::Epoch, View::ZERO, false);
            return certificate;
        }
        Note::PrePrepared { view, entry } => {
            begin(NoteKind::PrePrepared, view, false);
            codec::put(header, &EntryHeader::of(&entry));
            return entry.body;
        }
        Note::Learned { entry } => {
            begin(NoteKind::Learned, View::ZERO, false);
            codec::put(header, &EntryHeader::of(&entry));
            return entry.body;
        }
        Note::Assigned { view, vote } => {
            begin(NoteKind::Assigned, view, false);
            vote
        }
        Note::Prepared { view, vote } => {
            begin(NoteKind::Prepared, view, false);
            vote
        }
        Note::Committed { vote } => {
            begin(NoteKind::Committed, View::ZERO, false);
            vote
        }
        Note::Checkpoint { vote, stable, kept } => {
            begin(if kept { NoteKind::Kept } else { NoteKind::Checkpoint }, View::ZERO, stable);
            vote
        }
        Note::Passed { vote } => {
            begin(NoteKind::Passed, View::ZERO, false);
            vote
        }
    };
    codec::put(header, &DigestHeader { digest: vote.digest.0 });
    Body::EMPTY
}

/// Decodes a PBFT note. Checkpoint, low water mark and epoch notes are stored one slot above the slot that
/// they are about.
fn take_note(header: &mut &[u8], stored: &Stored) -> Result<Note, CodecError> {
    let NoteHeader { view, kind, flag, zero } = codec::take(header)?;
    codec::all_zero(&zero)?;
    let view = View(view);
    if !matches!(kind, NoteKind::View | NoteKind::Checkpoint | NoteKind::Kept) && flag {
        return Err(CodecError::Malformed);
    }
    if let NoteKind::View = kind {
        return Ok(Note::View { view, active: flag, proof: stored.body.clone() });
    }
    if let NoteKind::Epoch = kind {
        let since = stored.place.0.checked_sub(1).map(Slot).ok_or(CodecError::Malformed)?;
        return Ok(Note::Epoch { since, certificate: stored.body.clone() });
    }
    if let NoteKind::PrePrepared | NoteKind::Learned = kind {
        let entry: EntryHeader = codec::take(header)?;
        if entry.has_body() == stored.body.is_empty() {
            return Err(CodecError::NoBody);
        }
        let entry = entry.entry(stored.body.clone())?;
        let is_learned = matches!(kind, NoteKind::Learned);
        return Ok(if is_learned { Note::Learned { entry } } else { Note::PrePrepared { view, entry } });
    }
    let DigestHeader { digest } = codec::take(header)?;
    let vote = Vote { slot: stored.place, digest: Digest(digest) };
    if let NoteKind::Checkpoint | NoteKind::Kept | NoteKind::Passed = kind {
        let slot = stored.place.0.checked_sub(1).map(Slot).ok_or(CodecError::Malformed)?;
        let (vote, kept) = (Vote { slot, ..vote }, matches!(kind, NoteKind::Kept));
        return Ok(match kind {
            NoteKind::Passed => Note::Passed { vote },
            _ => Note::Checkpoint { vote, stable: flag, kept },
        });
    }
    Ok(match kind {
        NoteKind::Assigned => Note::Assigned { view, vote },
        NoteKind::Prepared => Note::Prepared { view, vote },
        _ => Note::Committed { vote },
    })
}
