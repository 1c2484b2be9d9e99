//! The header encoding of [`pbft::Message`](super::pbft::Message). Lists (entries, votes, signatures) follow
//! the message's own header, and the prefix that every message begins with holds their length.
//!
//! Each header has the fields of its message, where they are documented. `has_body` says whether the message
//! takes the frame's next payload, and `zero` is padding.

use super::codec::{
    self, Bodies, CodecError, EntryHeader, HeaderBuffer, OWN_HEADER_MAX, body_of, put, take, take_entries,
};
use super::codec_forward::{BatchHeader, put_batch};
use super::pbft::{
    BodyId, Change, Collected, EpochCertificate, EpochVote, MacVotes, Message, Proposal, SharedView, Status,
    Vote,
};
use super::pbft_collect::{authenticator_bytes, put_authenticator, take_authenticator};
use super::{Batch, Entry};
use crate::base::{Body, Digest, NodeId, NodeSet, Slot, Stamp, View};
use crate::crypto::{Cosignature, HybridSignature, Signature};
use rkyv::{Archive, Deserialize, Serialize};
use std::ops::RangeInclusive;

const PRE_PREPARE: u8 = 16;
const PREPARE: u8 = 17;
const COMMIT: u8 = 18;
const CHECKPOINT: u8 = 19;
const VIEW_CHANGE: u8 = 20;
const NEW_VIEW: u8 = 21;
const STATUS: u8 = 22;
const DECIDED: u8 = 23;
const WANT: u8 = 24;
const HAVE: u8 = 25;
const REQUEST: u8 = 26;
const CHUNK_REQUEST: u8 = 27;
const CHUNK: u8 = 28;
/// A primary's signed slot assignments (`Message::Shown`).
const SHOWN: u8 = 29;
const ACCUSE: u8 = 30;
const EPOCH_VOTE: u8 = 31;
const EPOCH_CERTIFICATE: u8 = 32;
const MAC_VOTES: u8 = 33;
const COLLECTED: u8 = 34;
const IDLE: u8 = 35;
const IDLE_WANTS_REPLY: u8 = 36;
const COSIGNED_CHECKPOINT: u8 = 37;
const COSIGNED_EPOCH_VOTE: u8 = 38;
const BODY: u8 = 39;
const HOLDS: u8 = 40;

/// The message kinds of this protocol.
pub(super) const KINDS: RangeInclusive<u8> = PRE_PREPARE..=HOLDS;

#[derive(Archive, Serialize, Deserialize)]
struct ViewHeader {
    view: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct SignatureHeader {
    bytes: [u8; 64],
}
/// The header of a proposal's authenticator. A MAC for each node in `nodes` follows it.
#[derive(Archive, Serialize, Deserialize)]
struct MacsHeader {
    nodes: u64,
    /// A bit mask of the replicas whose replies the batch's submitter waits for.
    awaited: u64,
    /// Whether the primary sent the proposal before it was durable in the primary's own log.
    early: bool,
    /// Whether a `DigestHeader` stands for the body. It follows the MACs.
    omits_body: bool,
    zero: [u8; 6],
}
#[derive(Archive, Serialize, Deserialize)]
struct DigestHeader {
    bytes: [u8; 32],
}
#[derive(Archive, Serialize, Deserialize)]
struct HoldsHeader {
    view: u64,
    sequence: u64,
    digest: [u8; 32],
    origin: u8,
    zero: [u8; 7],
}
#[derive(Archive, Serialize, Deserialize)]
struct VoteHeader {
    slot: u64,
    digest: [u8; 32],
}
#[derive(Archive, Serialize, Deserialize)]
struct KeptHeader {
    /// Whether replicas take a snapshot at this checkpoint.
    kept: bool,
    zero: [u8; 7],
}
#[derive(Archive, Serialize, Deserialize)]
struct StatusHeader {
    view: u64,
    stable: u64,
    executed: u64,
    bad_macs: u64,
    /// Whether the view has begun.
    active: bool,
    /// Whether the receiver should send the bodies of missing entries.
    bodies: bool,
    /// Whether the sender finds the primary slow or unfair.
    complains: bool,
    /// Whether the sender wants votes directly, instead of relayed by the primary.
    directly: bool,
    /// Whether the sender is making steady progress.
    moves: bool,
    zero: [u8; 3],
}
#[derive(Archive, Serialize, Deserialize)]
struct DecidedHeader {
    /// How many items of the list are entries. The rest are votes.
    entries: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct ChunkRequestHeader {
    slot: u64,
    offset: u64,
    round: u64,
    has_body: bool,
    zero: [u8; 7],
}
#[derive(Archive, Serialize, Deserialize)]
struct ChunkHeader {
    slot: u64,
    stamp: u64,
    offset: u64,
    total: u64,
    round: u64,
    has_body: bool,
    zero: [u8; 7],
}
const _: () = assert!(size_of::<ArchivedChunkHeader>() <= OWN_HEADER_MAX);
const ENTRY: usize = size_of::<codec::ArchivedEntryHeader>();
const MACS_HEADER: usize = size_of::<ArchivedMacsHeader>();
const VOTE: usize = size_of::<ArchivedVoteHeader>();
const SIGNATURE: usize = size_of::<ArchivedSignatureHeader>();

/// Returns the length of the list that follows the message's own header.
pub(super) fn count(message: &Message) -> usize {
    match message {
        Message::PrePrepare { proposals, .. } => proposals.len(),
        Message::Prepare { votes, .. } | Message::Commit { votes, .. } | Message::Want { votes } => {
            votes.len()
        }
        Message::MacVotes(mac_votes) => mac_votes.votes.len(),
        Message::Collected(collected) => collected.certificates.len(),
        Message::Decided { entries, votes } => entries.len() + votes.len(),
        Message::Have { entries } => entries.len(),
        _ => 0,
    }
}

/// Returns an upper bound on the bytes that follow the message's own header.
pub(super) fn bound(message: &Message) -> usize {
    let mac_bytes = match message {
        Message::MacVotes(mac_votes) => mac_votes.bound(),
        Message::Collected(collected) => collected.bound(),
        Message::PrePrepare { proposals, .. } => proposals
            .iter()
            .map(|p| MACS_HEADER + authenticator_bytes(&p.macs) + p.omitted_body.map_or(0, |it| it.0.len()))
            .sum(),
        Message::Request { batch } | Message::Body { batch } => authenticator_bytes(&batch.macs),
        _ => 0,
    };
    2 * SIGNATURE + count(message) * (ENTRY + SIGNATURE) + mac_bytes
}

fn put_vote(out: &mut HeaderBuffer, vote: &Vote) {
    put(out, &VoteHeader { slot: vote.slot.0, digest: vote.digest.0 });
}
fn put_signature(out: &mut HeaderBuffer, signature: &Signature) {
    put(out, &SignatureHeader { bytes: signature.0 });
}
fn take_vote(bytes: &mut &[u8]) -> Result<Vote, CodecError> {
    let VoteHeader { slot, digest } = take(bytes)?;
    Ok(Vote { slot: Slot(slot), digest: Digest(digest) })
}
fn take_signature(bytes: &mut &[u8]) -> Result<Signature, CodecError> {
    let SignatureHeader { bytes } = take(bytes)?;
    Ok(Signature(bytes))
}

/// Decodes `count` items of at least `size` bytes each. It checks the count against the remaining bytes
/// before it allocates.
fn take_list<T>(
    count: usize,
    size: usize,
    bytes: &mut &[u8],
    mut one: impl FnMut(&mut &[u8]) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    let needed = count.saturating_mul(size);
    if bytes.len() < needed {
        return Err(CodecError::Truncated { needed, left: bytes.len() });
    }
    let mut list = Vec::with_capacity(count);
    for _ in 0..count {
        list.push(one(bytes)?);
    }
    Ok(list)
}

/// Appends the proposals' entry headers, then their signatures, then their MACs.
fn put_proposals(out: &mut HeaderBuffer, proposals: &[Proposal]) {
    proposals.iter().for_each(|p| put(out, &EntryHeader::of(&p.entry)));
    proposals.iter().for_each(|p| put_signature(out, &p.signature));
    for Proposal { macs, awaited, early, omitted_body, .. } in proposals {
        let (nodes, omits_body) = (macs.nodes().0, omitted_body.is_some());
        put(out, &MacsHeader { nodes, awaited: awaited.0, early: *early, omits_body, zero: [0; 6] });
        put_authenticator(out, macs);
        omitted_body.iter().for_each(|digest| put(out, &DigestHeader { bytes: digest.0 }));
    }
}

fn take_proposals(
    count: u32,
    bytes: &mut &[u8],
    bodies: &mut dyn Bodies,
) -> Result<Vec<Proposal>, CodecError> {
    let mut proposals = take_list(count as usize, ENTRY + SIGNATURE + MACS_HEADER, bytes, |bytes| {
        Ok(Proposal { entry: codec::take_entry(bytes, bodies)?, ..Proposal::default() })
    })?;
    for proposal in &mut proposals {
        proposal.signature = take_signature(bytes)?;
    }
    for proposal in &mut proposals {
        let MacsHeader { nodes, awaited, early, omits_body, zero } = take(bytes)?;
        codec::all_zero(&zero)?;
        proposal.early = early;
        (proposal.macs, proposal.awaited) = (take_authenticator(NodeSet(nodes), bytes)?, NodeSet(awaited));
        if omits_body {
            let DigestHeader { bytes } = take(bytes)?;
            proposal.omitted_body = Some(Digest(bytes));
        }
    }
    Ok(proposals)
}

/// Appends all headers of the message and returns its kind.
pub(super) fn encode(out: &mut HeaderBuffer, message: &Message) -> u8 {
    match message {
        Message::PrePrepare { view, proposals, signature } => {
            put(out, &ViewHeader { view: view.0 });
            put_signature(out, signature);
            put_proposals(out, proposals);
            PRE_PREPARE
        }
        Message::Prepare { view, votes } => {
            put(out, &ViewHeader { view: view.0 });
            votes.iter().for_each(|vote| put_vote(out, vote));
            PREPARE
        }
        Message::Commit { view, votes } => {
            put(out, &ViewHeader { view: view.0 });
            votes.iter().for_each(|vote| put_vote(out, vote));
            COMMIT
        }
        Message::Checkpoint { vote, signature, kept } => {
            put_checkpoint(out, vote, signature, *kept);
            CHECKPOINT
        }
        Message::CosignedCheckpoint { vote, signature, kept } => {
            put_checkpoint(out, vote, &signature.classical, *kept);
            COSIGNED_CHECKPOINT
        }
        Message::CosignedEpochVote(..) => COSIGNED_EPOCH_VOTE,
        Message::ViewChange(_) => VIEW_CHANGE,
        Message::NewView(_) => NEW_VIEW,
        Message::MacVotes(mac_votes) => {
            mac_votes.encode(out, put_vote);
            MAC_VOTES
        }
        Message::Collected(collected) => {
            collected.encode(out);
            COLLECTED
        }
        Message::Status(status) => {
            put_status(out, *status);
            STATUS
        }
        Message::Idle { status, wants_reply } => {
            put_status(out, *status);
            if *wants_reply { IDLE_WANTS_REPLY } else { IDLE }
        }
        Message::Decided { .. } | Message::Want { .. } | Message::Have { .. } => encode_values(out, message),
        Message::Request { .. } | Message::Body { .. } | Message::Holds { .. } => {
            encode_request(out, message)
        }
        Message::ChunkRequest { .. } | Message::Chunk { .. } => encode_chunk(out, message),
        Message::Shown { .. } => SHOWN,
        Message::Accuse { .. } => ACCUSE,
        Message::EpochVote(_) => EPOCH_VOTE,
        Message::EpochCertificate(_) => EPOCH_CERTIFICATE,
    }
}

fn encode_request(out: &mut HeaderBuffer, message: &Message) -> u8 {
    match message {
        Message::Request { batch } | Message::Body { batch } => {
            put_batch(out, batch, 0);
            if matches!(message, Message::Body { .. }) { BODY } else { REQUEST }
        }
        Message::Holds { view, body: BodyId { origin, sequence, digest } } => {
            let (view, sequence, digest, origin) = (view.0, *sequence, digest.0, origin.0);
            put(out, &HoldsHeader { view, sequence, digest, origin, zero: [0; 7] });
            HOLDS
        }
        _ => unreachable!("the caller has looked"),
    }
}

fn decode_request(kind: u8, bytes: &mut &[u8], bodies: &mut dyn Bodies) -> Result<Message, CodecError> {
    if kind == HOLDS {
        let HoldsHeader { view, sequence, digest, origin, zero } = take(bytes)?;
        codec::all_zero(&zero)?;
        let body = BodyId { origin: NodeId(origin), sequence, digest: Digest(digest) };
        return Ok(Message::Holds { view: View(view), body });
    }
    let header: BatchHeader = take(bytes)?;
    let batch: Batch = header.batch(bytes, bodies)?;
    if header.attempt() != 0 {
        return Err(CodecError::Malformed);
    }
    Ok(if kind == BODY { Message::Body { batch } } else { Message::Request { batch } })
}

fn put_checkpoint(out: &mut HeaderBuffer, vote: &Vote, signature: &Signature, kept: bool) {
    put_vote(out, vote);
    put_signature(out, signature);
    put(out, &KeptHeader { kept, zero: [0; 7] });
}

fn put_status(out: &mut HeaderBuffer, status: Status) {
    let Status { view, active, stable, executed, bodies, complains, directly, moves, bad_macs } = status;
    let (view, stable, executed, bad_macs, zero) = (view.0, stable.0, executed.0, bad_macs.0, [0; 3]);
    put(
        out,
        &StatusHeader { view, stable, executed, bad_macs, active, bodies, complains, directly, moves, zero },
    );
}

fn encode_chunk(out: &mut HeaderBuffer, message: &Message) -> u8 {
    match message {
        Message::ChunkRequest { slot, offset, round, ranges } => {
            let (slot, has_body) = (slot.0, !ranges.is_empty());
            put(out, &ChunkRequestHeader { slot, offset: *offset, round: *round, has_body, zero: [0; 7] });
            CHUNK_REQUEST
        }
        Message::Chunk { round, slot, stamp, offset, total, body } => {
            let (slot, stamp, has_body) = (slot.0, stamp.0, !body.is_empty());
            let (offset, total, round) = (*offset, *total, *round);
            put(out, &ChunkHeader { slot, stamp, offset, total, round, has_body, zero: [0; 7] });
            CHUNK
        }
        _ => unreachable!("the caller has looked"),
    }
}

/// Encodes a `Decided`, `Have` or `Want`, and returns its kind.
fn encode_values(out: &mut HeaderBuffer, message: &Message) -> u8 {
    match message {
        Message::Decided { entries, votes } => {
            put(out, &DecidedHeader { entries: entries.len() as u64 });
            entries.iter().for_each(|entry| put(out, &EntryHeader::of(entry)));
            votes.iter().for_each(|vote| put_vote(out, vote));
            DECIDED
        }
        Message::Have { entries } => {
            entries.iter().for_each(|entry| put(out, &EntryHeader::of(entry)));
            HAVE
        }
        Message::Want { votes } => {
            votes.iter().for_each(|vote| put_vote(out, vote));
            WANT
        }
        _ => unreachable!("the caller has looked"),
    }
}

pub(super) fn decode(
    kind: u8,
    count: u32,
    bytes: &mut &[u8],
    bodies: &mut dyn Bodies,
) -> Result<Message, CodecError> {
    let listed = [PRE_PREPARE, PREPARE, COMMIT, MAC_VOTES, COLLECTED, DECIDED, WANT, HAVE].contains(&kind);
    if !listed && count != 0 {
        return Err(CodecError::Entries { kind, entries: count });
    }
    match kind {
        PRE_PREPARE => {
            let ViewHeader { view } = take(bytes)?;
            let signature = take_signature(bytes)?;
            let proposals = take_proposals(count, bytes, bodies)?;
            Ok(Message::PrePrepare { view: View(view), proposals, signature })
        }
        PREPARE | COMMIT => {
            let ViewHeader { view } = take(bytes)?;
            let (view, votes) = (View(view), take_list(count as usize, VOTE, bytes, take_vote)?);
            Ok(if kind == PREPARE {
                Message::Prepare { view, votes }
            } else {
                Message::Commit { view, votes }
            })
        }
        MAC_VOTES => {
            let votes = |bytes: &mut &[u8]| take_list(count as usize, VOTE, bytes, take_vote);
            MacVotes::decode(bytes, votes).map(Message::MacVotes)
        }
        COLLECTED => Collected::decode(count, bytes).map(Message::Collected),
        CHECKPOINT | COSIGNED_CHECKPOINT => {
            let (vote, classical) = (take_vote(bytes)?, take_signature(bytes)?);
            let KeptHeader { kept, zero } = take(bytes)?;
            codec::all_zero(&zero)?;
            let cosignature = take_cosignature(kind == COSIGNED_CHECKPOINT, bodies)?;
            Ok(Message::checkpoint(vote, HybridSignature { classical, cosignature }, kept))
        }
        VIEW_CHANGE => {
            let change = Change::decode(body_of(true, bodies)?.bytes());
            change.map(Message::ViewChange).ok_or(CodecError::Malformed)
        }
        NEW_VIEW => {
            let view = SharedView::decode(body_of(true, bodies)?);
            view.map(Message::NewView).ok_or(CodecError::Malformed)
        }
        STATUS => take_status(bytes).map(Message::Status),
        IDLE | IDLE_WANTS_REPLY => {
            Ok(Message::Idle { status: take_status(bytes)?, wants_reply: kind != IDLE })
        }
        DECIDED | WANT | HAVE => decode_values(kind, count, bytes, bodies),
        REQUEST | BODY | HOLDS => decode_request(kind, bytes, bodies),
        CHUNK_REQUEST | CHUNK => decode_chunk(kind, bytes, bodies),
        SHOWN => Ok(Message::Shown { proposals: body_of(true, bodies)? }),
        ACCUSE => Ok(Message::Accuse { proof: body_of(true, bodies)? }),
        EPOCH_VOTE | COSIGNED_EPOCH_VOTE | EPOCH_CERTIFICATE => decode_epoch(kind, bodies),
        other => Err(CodecError::UnknownKind(other)),
    }
}

/// Decodes a cosignature (the post-quantum half of a signature), which travels as a separate body.
fn take_cosignature(is_there: bool, bodies: &mut dyn Bodies) -> Result<Cosignature, CodecError> {
    let cosignature = Cosignature::from_bytes(body_of(is_there, bodies)?.bytes());
    cosignature.filter(|cosignature| cosignature.is_none() != is_there).ok_or(CodecError::Malformed)
}

fn take_status(bytes: &mut &[u8]) -> Result<Status, CodecError> {
    let StatusHeader { view, stable, executed, bad_macs, active, bodies, complains, directly, moves, zero } =
        take(bytes)?;
    codec::all_zero(&zero)?;
    let (view, stable, executed, bad_macs) = (View(view), Slot(stable), Slot(executed), NodeSet(bad_macs));
    Ok(Status { view, active, stable, executed, bodies, complains, directly, moves, bad_macs })
}

fn decode_epoch(kind: u8, bodies: &mut dyn Bodies) -> Result<Message, CodecError> {
    let body = body_of(true, bodies)?;
    let cosignature = take_cosignature(kind == COSIGNED_EPOCH_VOTE, bodies)?;
    let read = match kind {
        EPOCH_CERTIFICATE => EpochCertificate::decode(body.bytes()).map(Message::EpochCertificate),
        _ => EpochVote::decode(body.bytes()).map(|epoch_vote| Message::epoch_vote((epoch_vote, cosignature))),
    };
    read.ok_or(CodecError::Malformed)
}

fn decode_values(
    kind: u8,
    count: u32,
    bytes: &mut &[u8],
    bodies: &mut dyn Bodies,
) -> Result<Message, CodecError> {
    match kind {
        HAVE => Ok(Message::Have { entries: take_entries(count, bytes, bodies)? }),
        WANT => Ok(Message::Want { votes: take_list(count as usize, VOTE, bytes, take_vote)? }),
        _ => {
            let DecidedHeader { entries: whole } = take(bytes)?;
            let whole = u32::try_from(whole).ok().filter(|whole| *whole <= count);
            let whole = whole.ok_or(CodecError::Malformed)?;
            let entries: Vec<Entry> = take_entries(whole, bytes, bodies)?;
            let votes = take_list((count - whole) as usize, VOTE, bytes, take_vote)?;
            Ok(Message::Decided { entries, votes })
        }
    }
}

fn decode_chunk(kind: u8, bytes: &mut &[u8], bodies: &mut dyn Bodies) -> Result<Message, CodecError> {
    if kind == CHUNK_REQUEST {
        let ChunkRequestHeader { slot, offset, round, has_body, zero } = take(bytes)?;
        codec::all_zero(&zero)?;
        let ranges = body_of(has_body, bodies)?;
        return Ok(Message::ChunkRequest { slot: Slot(slot), offset, round, ranges });
    }
    let ChunkHeader { slot, stamp, offset, total, round, has_body, zero } = take(bytes)?;
    codec::all_zero(&zero)?;
    let body = body_of(has_body, bodies)?;
    Ok(Message::Chunk { round, slot: Slot(slot), stamp: Stamp(stamp), offset, total, body })
}

pub(super) fn for_each_body(message: &Message, f: &mut dyn FnMut(&Body)) {
    match message {
        Message::PrePrepare { proposals, .. } => proposals.iter().for_each(|p| f(&p.entry.body)),
        Message::Decided { entries, .. } | Message::Have { entries } => {
            entries.iter().for_each(|entry| f(&entry.body));
        }
        Message::ViewChange(change) => f(&change.body()),
        Message::NewView(view) => f(view.body()),
        Message::EpochVote(statement) => f(&statement.body()),
        Message::CosignedCheckpoint { signature, .. } => f(&signature.cosignature.body()),
        Message::CosignedEpochVote(epoch_vote, cosignature) => {
            f(&epoch_vote.body());
            f(&cosignature.body());
        }
        Message::EpochCertificate(certificate) => f(&certificate.body()),
        Message::Request { batch } | Message::Body { batch } => f(&batch.body),
        Message::ChunkRequest { ranges: body, .. }
        | Message::Chunk { body, .. }
        | Message::Shown { proposals: body }
        | Message::Accuse { proof: body } => {
            f(body);
        }
        _ => {}
    }
}
