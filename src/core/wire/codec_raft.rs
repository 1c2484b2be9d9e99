//! The header encoding of [`raft::Message`](super::raft::Message).
//!
//! Each header has the fields of its message, where they are documented. `has_body` says whether the message
//! takes the frame's next payload, and `zero` is padding.

use super::codec::{
    Bodies, CodecError, HeaderBuffer, OWN_HEADER_MAX, all_zero, body_of, put, take, take_entries,
};
use super::raft::{AppendOutcome, Message, Signal};
use crate::base::{Body, Instant, NodeId, Slot, Stamp, Term};
use rkyv::{Archive, Deserialize, Serialize};

const VOTE: u8 = 1;
const VOTE_REPLY: u8 = 2;
const APPEND: u8 = 3;
const APPEND_REPLY: u8 = 4;
const CHUNK: u8 = 5;
const CHUNK_REPLY: u8 = 6;
const READ_INDEX: u8 = 7;
const READ_INDEX_REPLY: u8 = 8;
const TIMEOUT_NOW: u8 = 9;
const HEARTBEAT: u8 = 10;
const HEARTBEAT_REPLY: u8 = 11;
const SIGNAL: u8 = 12;
const MARKER: u8 = 13;

#[derive(Archive, Serialize, Deserialize)]
struct VoteHeader {
    term: u64,
    last_slot: u64,
    last_term: u64,
    /// Whether this is a pre-vote.
    pre: bool,
    /// Whether the old leader asked for this election.
    transfer: bool,
    zero: [u8; 6],
}
#[derive(Archive, Serialize, Deserialize)]
struct VoteReplyHeader {
    term: u64,
    granted: bool,
    pre: bool,
    zero: [u8; 6],
}
#[derive(Archive, Serialize, Deserialize)]
struct AppendHeader {
    term: u64,
    prev_slot: u64,
    prev_term: u64,
    commit: u64,
    round: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct AppendReplyHeader {
    term: u64,
    round: u64,
    prev_slot: u64,
    slot: u64,
    slot_term: u64,
    outcome: OutcomeKind,
    zero: [u8; 7],
}
/// The variant of `AppendOutcome`. Header fields that the variant does not use are zero.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq)]
#[repr(u8)]
enum OutcomeKind {
    Matched = 1,
    Conflict,
    Stale,
}
#[derive(Archive, Serialize, Deserialize)]
struct ChunkHeader {
    term: u64,
    slot: u64,
    slot_term: u64,
    stamp: u64,
    offset: u64,
    total: u64,
    has_body: bool,
    zero: [u8; 7],
}
#[derive(Archive, Serialize, Deserialize)]
struct ChunkReplyHeader {
    term: u64,
    slot: u64,
    next: u64,
    installed: bool,
    zero: [u8; 7],
}
/// The header of a `Marker`: a snapshot without content, which tells a witness how far it may compact its
/// log.
#[derive(Archive, Serialize, Deserialize)]
struct MarkerHeader {
    term: u64,
    slot: u64,
    slot_term: u64,
    stamp: u64,
    has_body: bool,
    zero: [u8; 7],
}
#[derive(Archive, Serialize, Deserialize)]
struct ReadIndexHeader {
    term: u64,
    id: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct ReadIndexReplyHeader {
    term: u64,
    id: u64,
    slot: u64,
    /// Whether the sender is the leader. If not, there is no read index and `slot` is zero.
    leads: bool,
    zero: [u8; 7],
}
#[derive(Archive, Serialize, Deserialize)]
struct TimeoutNowHeader {
    term: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct HeartbeatHeader {
    term: u64,
    commit: u64,
    round: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct HeartbeatReplyHeader {
    term: u64,
    round: u64,
    /// Whether the follower has restarted, and cannot confirm that its log matches up to the heartbeat's
    /// commit index.
    lags: bool,
    zero: [u8; 7],
}
/// The header of a `Signal`, which is a message about quiescence, leader placement, membership or leases.
/// Fields that its kind does not use are zero.
#[derive(Archive, Serialize, Deserialize, PartialEq)]
struct SignalHeader {
    term: u64,
    /// A commit index, an instant or a request's id.
    number: u64,
    kind: u8,
    leader: u8,
    /// Whether an operator chose the leader.
    pinned: bool,
    zero: u8,
    /// The duration of a lease promise.
    millis: u32,
}
const _: () = assert!(size_of::<ArchivedChunkHeader>() <= OWN_HEADER_MAX);
const _: () = assert!(size_of::<ArchivedAppendReplyHeader>() <= OWN_HEADER_MAX);

/// Appends the message's own header and returns its kind. `codec` appends the entry headers after it.
pub(super) fn encode(out: &mut HeaderBuffer, message: &Message) -> u8 {
    match message {
        Message::Vote { term, last_slot, last_term, pre, transfer } => {
            let (last_slot, last_term, pre, transfer) = (last_slot.0, last_term.0, *pre, *transfer);
            put(out, &VoteHeader { term: term.0, last_slot, last_term, pre, transfer, zero: [0; 6] });
            VOTE
        }
        Message::VoteReply { term, granted, pre } => {
            put(out, &VoteReplyHeader { term: term.0, granted: *granted, pre: *pre, zero: [0; 6] });
            VOTE_REPLY
        }
        Message::Append { term, prev_slot, prev_term, commit, entries: _, round } => {
            let (prev_slot, prev_term, commit) = (prev_slot.0, prev_term.0, commit.0);
            put(out, &AppendHeader { term: term.0, prev_slot, prev_term, commit, round: *round });
            APPEND
        }
        Message::AppendReply { term, outcome, round } => {
            put(out, &append_reply(*term, *outcome, *round));
            APPEND_REPLY
        }
        Message::Heartbeat { term, commit, round } => {
            put(out, &HeartbeatHeader { term: term.0, commit: commit.0, round: *round });
            HEARTBEAT
        }
        Message::HeartbeatReply { term, round, lags } => {
            put(out, &HeartbeatReplyHeader { term: term.0, round: *round, lags: *lags, zero: [0; 7] });
            HEARTBEAT_REPLY
        }
        Message::Chunk { term, slot, slot_term, stamp, offset, total, body } => {
            let (term, slot, slot_term, stamp) = (term.0, slot.0, slot_term.0, stamp.0);
            let (offset, total, has_body) = (*offset, *total, !body.is_empty());
            put(out, &ChunkHeader { term, slot, slot_term, stamp, offset, total, has_body, zero: [0; 7] });
            CHUNK
        }
        Message::ChunkReply { term, slot, next, installed } => {
            let (term, slot, next, installed) = (term.0, slot.0, *next, *installed);
            put(out, &ChunkReplyHeader { term, slot, next, installed, zero: [0; 7] });
            CHUNK_REPLY
        }
        Message::Marker { term, slot, slot_term, stamp, members } => {
            let (term, slot, slot_term, stamp) = (term.0, slot.0, slot_term.0, stamp.0);
            put(
                out,
                &MarkerHeader { term, slot, slot_term, stamp, has_body: !members.is_empty(), zero: [0; 7] },
            );
            MARKER
        }
        Message::ReadIndex { term, id } => {
            put(out, &ReadIndexHeader { term: term.0, id: *id });
            READ_INDEX
        }
        Message::ReadIndexReply { term, id, slot } => {
            let (leads, slot) = (slot.is_some(), slot.unwrap_or_default().0);
            put(out, &ReadIndexReplyHeader { term: term.0, id: *id, slot, leads, zero: [0; 7] });
            READ_INDEX_REPLY
        }
        Message::TimeoutNow { term } => {
            put(out, &TimeoutNowHeader { term: term.0 });
            TIMEOUT_NOW
        }
        Message::Signal { term, signal } => {
            put(out, &signal_header(*term, *signal));
            SIGNAL
        }
    }
}

fn signal_header(term: Term, signal: Signal) -> SignalHeader {
    let header =
        |kind| SignalHeader { term: term.0, number: 0, kind, leader: 0, pinned: false, zero: 0, millis: 0 };
    match signal {
        Signal::Quiesce { commit, pinned } => SignalHeader { number: commit.0, pinned, ..header(1) },
        Signal::Quiesced { commit } => SignalHeader { number: commit.0, ..header(2) },
        Signal::Wake => header(3),
        Signal::LeaderAlive { leader } => SignalHeader { leader: leader.0, ..header(4) },
        Signal::Claim => header(5),
        Signal::Appoint => header(6),
        Signal::Lease { asked } => SignalHeader { number: asked.0, ..header(32) },
        Signal::Promise { asked, millis } => SignalHeader { number: asked.0, millis, ..header(33) },
        Signal::LeaseIndex { id } => SignalHeader { number: id, ..header(34) },
        Signal::Welcome { generation } => SignalHeader { number: generation.into(), ..header(9) },
        Signal::Holdings { full } => header(7 + u8::from(full)),
    }
}

fn decode_signal(header: &SignalHeader) -> Result<Message, CodecError> {
    let (term, commit) = (Term(header.term), Slot(header.number));
    let signal = match header.kind {
        1 => Signal::Quiesce { commit, pinned: header.pinned },
        2 => Signal::Quiesced { commit },
        3 => Signal::Wake,
        4 => Signal::LeaderAlive { leader: NodeId(header.leader) },
        5 => Signal::Claim,
        6 => Signal::Appoint,
        32 => Signal::Lease { asked: Instant(header.number) },
        33 => Signal::Promise { asked: Instant(header.number), millis: header.millis },
        34 => Signal::LeaseIndex { id: header.number },
        9 => Signal::Welcome { generation: header.number as u32 },
        7 | 8 => Signal::Holdings { full: header.kind == 8 },
        _ => return Err(CodecError::Malformed),
    };
    if signal_header(term, signal) != *header {
        return Err(CodecError::Malformed);
    }
    Ok(Message::Signal { term, signal })
}

fn append_reply(term: Term, outcome: AppendOutcome, round: u64) -> AppendReplyHeader {
    let (outcome, prev_slot, slot, slot_term) = match outcome {
        AppendOutcome::Matched { slot } => (OutcomeKind::Matched, 0, slot.0, 0),
        AppendOutcome::Conflict { prev_slot, slot, term } => {
            (OutcomeKind::Conflict, prev_slot.0, slot.0, term.0)
        }
        AppendOutcome::Stale => (OutcomeKind::Stale, 0, 0, 0),
    };
    AppendReplyHeader { term: term.0, round, prev_slot, slot, slot_term, outcome, zero: [0; 7] }
}

pub(super) fn decode(
    kind: u8,
    entries: u32,
    bytes: &mut &[u8],
    bodies: &mut dyn Bodies,
) -> Result<Message, CodecError> {
    if kind != APPEND && entries != 0 {
        return Err(CodecError::Entries { kind, entries });
    }
    match kind {
        VOTE | VOTE_REPLY | TIMEOUT_NOW => decode_election(kind, bytes),
        HEARTBEAT => {
            let HeartbeatHeader { term, commit, round } = take(bytes)?;
            Ok(Message::Heartbeat { term: Term(term), commit: Slot(commit), round })
        }
        HEARTBEAT_REPLY => {
            let HeartbeatReplyHeader { term, round, lags, zero } = take(bytes)?;
            all_zero(&zero)?;
            Ok(Message::HeartbeatReply { term: Term(term), round, lags })
        }
        READ_INDEX | READ_INDEX_REPLY => decode_read(kind, bytes),
        CHUNK | CHUNK_REPLY => decode_chunk(kind, bytes, bodies),
        APPEND => {
            let AppendHeader { term, prev_slot, prev_term, commit, round } = take(bytes)?;
            Ok(Message::Append {
                term: Term(term),
                prev_slot: Slot(prev_slot),
                prev_term: Term(prev_term),
                commit: Slot(commit),
                entries: take_entries(entries, bytes, bodies)?,
                round,
            })
        }
        MARKER => {
            let MarkerHeader { term, slot, slot_term, stamp, has_body, zero } = take(bytes)?;
            all_zero(&zero)?;
            let (term, slot, slot_term, stamp) = (Term(term), Slot(slot), Term(slot_term), Stamp(stamp));
            Ok(Message::Marker { term, slot, slot_term, stamp, members: body_of(has_body, bodies)? })
        }
        APPEND_REPLY => decode_append_reply(&take(bytes)?),
        SIGNAL => decode_signal(&take(bytes)?),
        other => Err(CodecError::UnknownKind(other)),
    }
}

fn decode_election(kind: u8, bytes: &mut &[u8]) -> Result<Message, CodecError> {
    match kind {
        VOTE => {
            let VoteHeader { term, last_slot, last_term, pre, transfer, zero } = take(bytes)?;
            all_zero(&zero)?;
            let (term, last_slot, last_term) = (Term(term), Slot(last_slot), Term(last_term));
            Ok(Message::Vote { term, last_slot, last_term, pre, transfer })
        }
        VOTE_REPLY => {
            let VoteReplyHeader { term, granted, pre, zero } = take(bytes)?;
            all_zero(&zero)?;
            Ok(Message::VoteReply { term: Term(term), granted, pre })
        }
        _ => {
            let TimeoutNowHeader { term } = take(bytes)?;
            Ok(Message::TimeoutNow { term: Term(term) })
        }
    }
}

fn decode_read(kind: u8, bytes: &mut &[u8]) -> Result<Message, CodecError> {
    if kind == READ_INDEX {
        let ReadIndexHeader { term, id } = take(bytes)?;
        return Ok(Message::ReadIndex { term: Term(term), id });
    }
    let ReadIndexReplyHeader { term, id, slot, leads, zero } = take(bytes)?;
    all_zero(&zero)?;
    if !leads && slot != 0 {
        return Err(CodecError::Malformed);
    }
    Ok(Message::ReadIndexReply { term: Term(term), id, slot: leads.then_some(Slot(slot)) })
}

fn decode_chunk(kind: u8, bytes: &mut &[u8], bodies: &mut dyn Bodies) -> Result<Message, CodecError> {
    if kind == CHUNK_REPLY {
        let ChunkReplyHeader { term, slot, next, installed, zero } = take(bytes)?;
        all_zero(&zero)?;
        return Ok(Message::ChunkReply { term: Term(term), slot: Slot(slot), next, installed });
    }
    let header: ChunkHeader = take(bytes)?;
    all_zero(&header.zero)?;
    Ok(Message::Chunk {
        term: Term(header.term),
        slot: Slot(header.slot),
        slot_term: Term(header.slot_term),
        stamp: Stamp(header.stamp),
        offset: header.offset,
        total: header.total,
        body: body_of(header.has_body, bodies)?,
    })
}

fn decode_append_reply(header: &AppendReplyHeader) -> Result<Message, CodecError> {
    all_zero(&header.zero)?;
    let slot = Slot(header.slot);
    let outcome = match header.outcome {
        OutcomeKind::Matched => AppendOutcome::Matched { slot },
        OutcomeKind::Conflict => {
            AppendOutcome::Conflict { prev_slot: Slot(header.prev_slot), slot, term: Term(header.slot_term) }
        }
        OutcomeKind::Stale => AppendOutcome::Stale,
    };
    let unused = match header.outcome {
        OutcomeKind::Matched => header.prev_slot | header.slot_term,
        OutcomeKind::Conflict => 0,
        OutcomeKind::Stale => header.prev_slot | header.slot_term | header.slot,
    };
    if unused != 0 {
        return Err(CodecError::Malformed);
    }
    Ok(Message::AppendReply { term: Term(header.term), outcome, round: header.round })
}

pub(super) fn for_each_body(message: &Message, f: &mut dyn FnMut(&Body)) {
    match message {
        Message::Append { entries, .. } => entries.iter().for_each(|entry| f(&entry.body)),
        Message::Chunk { body, .. } | Message::Marker { members: body, .. } => f(body),
        _ => {}
    }
}
