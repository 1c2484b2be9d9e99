//! The header encoding of [`forward::Message`](super::forward::Message), the messages between nodes that
//! belong to no consensus protocol, such as forwarded batches and their replies.
//!
//! Each header has the fields of its message, where they are documented. `boot` and `lane` identify the
//! submitter: its incarnation (run of the process), and its front end or request stream. `has_body` says
//! whether the message takes the frame's next payload, and `zero` is padding.

use super::codec::{Bodies, CodecError, HeaderBuffer, OWN_HEADER_MAX, body_of, commands_of, put, take};
use super::entry::Batch;
use super::forward::{Message, Refusal, Reply};
use super::pbft_collect::{authenticator_bytes, put_authenticator, take_authenticator};
use crate::base::{Body, Digest, NodeId, NodeSet, Origin, Stamp};
use crate::crypto::Signature;
use rkyv::{Archive, Deserialize, Serialize};
use std::ops::RangeInclusive;

const BATCH: u8 = 64;
const REFUSED: u8 = 65;
const REPLIED: u8 = 66;
const READ: u8 = 67;
const REPORT: u8 = 68;
const CATALOG: u8 = 69;
const MEMBERS: u8 = 70;
const COMPARE: u8 = 71;
const ADMIN: u8 = 72;
const STALE_READ: u8 = 73;

/// The message kinds of this protocol.
pub(super) const KINDS: RangeInclusive<u8> = BATCH..=STALE_READ;

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct BatchHeader {
    boot: u64,
    sequence: u64,
    min_pending: u64,
    growth: u64,
    /// A bit mask of nodes. A MAC for each of them follows the signature.
    mac_nodes: u64,
    attempt: u32,
    node: u8,
    lane: u8,
    has_body: bool,
    /// Flags for the optional parts that follow: [`SIGNED`], [`AWAITED`].
    follows: u8,
}
/// Flag: the batch carries a signature.
const SIGNED: u8 = 1;
/// Flag: the batch lists the replicas whose replies its origin waits for.
const AWAITED: u8 = 2;

#[derive(Archive, Serialize, Deserialize)]
struct SignatureHeader {
    bytes: [u8; 64],
}
#[derive(Archive, Serialize, Deserialize)]
struct AwaitedHeader {
    /// A bit mask of the replicas whose replies the batch's submitter waits for.
    nodes: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct RefusedHeader {
    boot: u64,
    sequence: u64,
    attempt: u32,
    lane: u8,
    why: Why,
    zero: [u8; 2],
}
#[derive(Archive, Serialize, Deserialize)]
struct ReadHeader {
    boot: u64,
    id: u64,
    lane: u8,
    has_body: bool,
    zero: [u8; 6],
}
#[derive(Archive, Serialize, Deserialize)]
struct StaleReadHeader {
    boot: u64,
    id: u64,
    /// The sequence number of the sender's batch that the receiver must have applied first.
    after: u64,
    bound_ms: u32,
    has_body: bool,
    zero: [u8; 3],
}
#[derive(Archive, Serialize, Deserialize)]
struct ReportHeader {
    clock: u64,
    /// The number of the sender's last durable write to its log.
    position: u64,
}
#[derive(Archive, Serialize, Deserialize)]
struct RepliedHeader {
    boot: u64,
    sequence: u64,
    epoch: u64,
    digest: [u8; 32],
    lane: u8,
    leader: u8,
    has_body: bool,
    zero: [u8; 5],
}
const _: () = assert!(size_of::<ArchivedRepliedHeader>() <= OWN_HEADER_MAX);
const BATCH_HEADERS: usize = size_of::<ArchivedBatchHeader>()
    + size_of::<ArchivedSignatureHeader>()
    + size_of::<ArchivedAwaitedHeader>();
const _: () = assert!(BATCH_HEADERS <= OWN_HEADER_MAX);

impl BatchHeader {
    pub(super) fn of(batch: &Batch, attempt: u32) -> BatchHeader {
        BatchHeader {
            boot: batch.origin.boot,
            sequence: batch.sequence,
            min_pending: batch.min_pending,
            growth: batch.growth,
            mac_nodes: batch.macs.nodes().0,
            attempt,
            node: batch.origin.node.0,
            lane: batch.origin.lane,
            has_body: !batch.body.is_empty(),
            follows: SIGNED * u8::from(batch.signature != Signature::NONE)
                + AWAITED * u8::from(!batch.awaited.is_empty()),
        }
    }
    /// Decodes the optional parts that follow this header and returns the batch, with the next body if it has
    /// one.
    pub(super) fn batch(&self, bytes: &mut &[u8], bodies: &mut dyn Bodies) -> Result<Batch, CodecError> {
        let (mut signature, mut awaited) = (Signature::NONE, NodeSet::default());
        if self.follows & SIGNED != 0 {
            let SignatureHeader { bytes } = take(bytes)?;
            signature = Signature(bytes);
        }
        if self.follows & AWAITED != 0 {
            let AwaitedHeader { nodes } = take(bytes)?;
            awaited = NodeSet(nodes);
        }
        let batch = Batch {
            origin: Origin { node: NodeId(self.node), lane: self.lane, boot: self.boot },
            sequence: self.sequence,
            min_pending: self.min_pending,
            growth: self.growth,
            signature,
            macs: take_authenticator(NodeSet(self.mac_nodes), bytes)?,
            awaited,
            body: commands_of(self.has_body, bodies)?,
        };
        // The encoding must be canonical: an empty optional part is omitted.
        if self.follows != BatchHeader::of(&batch, self.attempt).follows {
            return Err(CodecError::Malformed);
        }
        Ok(batch)
    }
    pub(super) fn attempt(&self) -> u32 {
        self.attempt
    }
}

/// Returns an upper bound on the bytes that a message needs beyond `OWN_HEADER_MAX`.
pub(super) fn bound(message: &Message) -> usize {
    if let Message::Batch { batch, .. } = message { authenticator_bytes(&batch.macs) } else { 0 }
}

/// Appends a batch's header, then its signature and its set of awaited replicas if it has them, then its
/// MACs.
pub(super) fn put_batch(out: &mut HeaderBuffer, batch: &Batch, attempt: u32) {
    put(out, &BatchHeader::of(batch, attempt));
    if batch.signature != Signature::NONE {
        put(out, &SignatureHeader { bytes: batch.signature.0 });
    }
    if !batch.awaited.is_empty() {
        put(out, &AwaitedHeader { nodes: batch.awaited.0 });
    }
    put_authenticator(out, &batch.macs);
}

/// The wire form of `Refusal`, which bytecheck can validate.
#[derive(Archive, Serialize, Deserialize)]
#[repr(u8)]
enum Why {
    NotLeader = 1,
    Draining,
    Overloaded,
    OutOfMemory,
    DiskFull,
    Unsigned,
}

/// Appends the message's header and returns its kind.
pub(super) fn encode(out: &mut HeaderBuffer, message: &Message) -> u8 {
    match message {
        Message::Batch { batch, attempt } => {
            put_batch(out, batch, *attempt);
            BATCH
        }
        Message::Refused { boot, lane, sequence, attempt, why } => {
            let why = match why {
                Refusal::NotLeader => Why::NotLeader,
                Refusal::Draining => Why::Draining,
                Refusal::Overloaded => Why::Overloaded,
                Refusal::OutOfMemory => Why::OutOfMemory,
                Refusal::DiskFull => Why::DiskFull,
                Refusal::Unsigned => Why::Unsigned,
            };
            let (boot, sequence, attempt, lane) = (*boot, *sequence, *attempt, *lane);
            put(out, &RefusedHeader { boot, sequence, attempt, lane, why, zero: [0; 2] });
            REFUSED
        }
        Message::Read { boot, lane, id, body } => {
            let (boot, id, lane) = (*boot, *id, *lane);
            put(out, &ReadHeader { boot, id, lane, has_body: !body.is_empty(), zero: [0; 6] });
            READ
        }
        &Message::StaleRead { boot, id, after, bound_ms, ref body } => {
            put(
                out,
                &StaleReadHeader { boot, id, after, bound_ms, has_body: !body.is_empty(), zero: [0; 3] },
            );
            STALE_READ
        }
        Message::Replied(Reply { boot, lane, sequence, leader, epoch, digest, body }) => {
            let (boot, sequence, digest, lane, leader) = (*boot, *sequence, digest.0, *lane, leader.0);
            let (epoch, has_body) = (*epoch, !body.is_empty());
            put(out, &RepliedHeader { boot, sequence, epoch, digest, lane, leader, has_body, zero: [0; 5] });
            REPLIED
        }
        Message::Report { clock, position } => {
            put(out, &ReportHeader { clock: clock.0, position: *position });
            REPORT
        }
        Message::Catalog { .. } => CATALOG,
        Message::Members { .. } => MEMBERS,
        Message::Compare { .. } => COMPARE,
        Message::Admin { .. } => ADMIN,
    }
}

pub(super) fn decode(
    kind: u8,
    entries: u32,
    bytes: &mut &[u8],
    bodies: &mut dyn Bodies,
) -> Result<Message, CodecError> {
    if entries != 0 {
        return Err(CodecError::Entries { kind, entries });
    }
    match kind {
        BATCH => {
            let header: BatchHeader = take(bytes)?;
            Ok(Message::Batch { batch: header.batch(bytes, bodies)?, attempt: header.attempt() })
        }
        REFUSED => {
            let header: RefusedHeader = take(bytes)?;
            if header.zero != [0; 2] {
                return Err(CodecError::Malformed);
            }
            let why = match header.why {
                Why::NotLeader => Refusal::NotLeader,
                Why::Draining => Refusal::Draining,
                Why::Overloaded => Refusal::Overloaded,
                Why::OutOfMemory => Refusal::OutOfMemory,
                Why::DiskFull => Refusal::DiskFull,
                Why::Unsigned => Refusal::Unsigned,
            };
            let RefusedHeader { boot, sequence, attempt, lane, .. } = header;
            Ok(Message::Refused { boot, lane, sequence, attempt, why })
        }
        REPLIED => {
            let RepliedHeader { boot, sequence, epoch, digest, lane, leader, has_body, zero } = take(bytes)?;
            let (digest, body) = (Digest(digest), body_of(has_body, bodies)?);
            if zero != [0; 5] || (has_body && body.digest() != digest) {
                return Err(CodecError::Malformed);
            }
            Ok(Message::Replied(Reply { boot, lane, sequence, leader: NodeId(leader), epoch, digest, body }))
        }
        READ => {
            let ReadHeader { boot, id, lane, has_body, zero } = take(bytes)?;
            if zero != [0; 6] {
                return Err(CodecError::Malformed);
            }
            Ok(Message::Read { boot, lane, id, body: body_of(has_body, bodies)? })
        }
        STALE_READ => match take(bytes)? {
            StaleReadHeader { boot, id, after, bound_ms, has_body, zero: [0, 0, 0] } => {
                Ok(Message::StaleRead { boot, id, after, bound_ms, body: body_of(has_body, bodies)? })
            }
            _ => Err(CodecError::Malformed),
        },
        REPORT => {
            let ReportHeader { clock, position } = take(bytes)?;
            Ok(Message::Report { clock: Stamp(clock), position })
        }
        CATALOG => Ok(Message::Catalog { body: body_of(true, bodies)? }),
        MEMBERS => Ok(Message::Members { body: body_of(true, bodies)? }),
        COMPARE => Ok(Message::Compare { body: body_of(true, bodies)? }),
        ADMIN => Ok(Message::Admin { body: body_of(true, bodies)? }),
        other => Err(CodecError::UnknownKind(other)),
    }
}

pub(super) fn for_each_body(message: &Message, f: &mut dyn FnMut(&Body)) {
    match message {
        Message::Batch { batch, .. } => f(&batch.body),
        Message::Replied(reply) => f(&reply.body),
        Message::Read { body, .. }
        | Message::StaleRead { body, .. }
        | Message::Catalog { body }
        | Message::Members { body }
        | Message::Admin { body }
        | Message::Compare { body } => f(body),
        Message::Refused { .. } | Message::Report { .. } => (),
    }
}
