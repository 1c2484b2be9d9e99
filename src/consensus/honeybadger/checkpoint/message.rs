//! The bodies of HoneyBadgerBFT's `Checkpointing` messages and records. All integers are little endian.
//!
//! ```text
//! message     1 · membership epoch u64 · slot u64
//!           | 2 · checkpoint · signature 64
//!           | 3 · stable
//!           | 4 · epoch vote
//!           | 5 · epoch certificate
//!           | 6 · slot u64 · offset u64 · round u64 · ranges
//!           | 7 · round u64 · slot u64 · timestamp u64 · offset u64 · total u64 · bytes
//!           | 8 · stable, in a post-quantum cluster
//! record      3 or 8 · stable  |  5 · epoch certificate
//! checkpoint  term u64 · slot u64 · digest 32
//! stable      checkpoint · (node u8 · signature 64)...      (nodes ascending)
//! ```
//!
//! A *stable* checkpoint has the signatures of `f + 1` members. An *epoch vote* is a member's signature on
//! the end of a membership, and a quorum of them is an *epoch certificate*. In a post-quantum cluster, an
//! ML-DSA cosignature follows each signature and each epoch vote.

use crate::bft::{Chunk, ChunkRequest, EpochCertificate, SignedEpochVote, TransferMessages, Vote};
use bytes::{BufMut, Bytes};
use quorate_core::base::{Body, Digest, GroupId, NodeId, Slot, Stamp, Term};
use quorate_core::crypto::{Cosignature, HybridSignature};
use quorate_core::wire::bft::{EPOCH_VOTE_BYTES, EpochVote};
use quorate_core::wire::members::array;
use quorate_core::wire::{self, Record, honeybadger};

const STATUS: u8 = 1;
const CHECKPOINT: u8 = 2;
const STABLE: u8 = 3;
const EPOCH_VOTE: u8 = 4;
const CERTIFICATE: u8 = 5;
const CHUNK_REQUEST: u8 = 6;
const CHUNK: u8 = 7;
const COSIGNED_STABLE: u8 = 8;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Message {
    Status(Status),
    Checkpoint(Checkpoint, HybridSignature),
    /// The sender has this snapshot, and has compacted its log up to it.
    Stable(Stable),
    EpochVote(SignedEpochVote),
    Certificate(EpochCertificate),
    ChunkRequest(ChunkRequest),
    Chunk(Chunk),
}

/// A log record about checkpoints or memberships.
#[allow(clippy::large_enum_variant, reason = "a note is decoded and matched at once, never stored")]
pub(super) enum Note {
    Stable(Stable),
    Certificate(EpochCertificate),
}

/// The sender's progress. The receiver answers with what the sender lacks.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Status {
    /// The number of the membership that the sender has entered.
    pub membership: u64,
    /// The sender's last committed slot.
    pub slot: Slot,
}

/// The state at the end of an epoch (one run of the protocol). `term` is that epoch's number.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Checkpoint {
    pub term: Term,
    pub state: Vote,
}

/// A checkpoint with the signatures of `f + 1` members, so that a correct one has computed that state.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Stable {
    pub checkpoint: Checkpoint,
    pub signatures: Vec<(NodeId, HybridSignature)>,
}

/// The message with which a native client asks for the certificates after a membership.
pub(crate) fn certificate_request(membership: u64) -> wire::Message {
    Message::Status(Status { membership, slot: Slot::ZERO }).into()
}

/// Extracts the certificate from a replica's answer to `certificate_request`.
pub(crate) fn certificate_in(message: &wire::Message) -> Option<EpochCertificate> {
    let wire::Message::HoneyBadger(honeybadger::Message::Checkpointing { body }) = message else {
        return None;
    };
    EpochCertificate::decode(body.bytes().strip_prefix(&[CERTIFICATE])?)
}

impl Message {
    pub fn encode(&self) -> Body {
        let numbers = |kind: u8, numbers: &[u64], rest: &[u8]| {
            let mut out = Vec::with_capacity(1 + 8 * numbers.len() + rest.len());
            out.put_u8(kind);
            numbers.iter().for_each(|number| out.put_u64_le(*number));
            out.put_slice(rest);
            Body::new(out.into())
        };
        match self {
            Message::Status(Status { membership, slot }) => numbers(STATUS, &[*membership, slot.0], &[]),
            Message::Checkpoint(checkpoint, signature) => {
                numbers(CHECKPOINT, &[], &[&checkpoint.encode()[..], &signature.to_bytes()].concat())
            }
            Message::Stable(Stable { checkpoint, signatures }) => {
                let mut rest = checkpoint.encode();
                for (node, signature) in signatures {
                    rest.put_u8(node.0);
                    rest.put_slice(&signature.to_bytes());
                }
                let is_cosigned = signatures.iter().any(|(_, signature)| !signature.cosignature.is_none());
                numbers(if is_cosigned { COSIGNED_STABLE } else { STABLE }, &[], &rest)
            }
            Message::EpochVote((epoch_vote, cosignature)) => {
                numbers(EPOCH_VOTE, &[], &[&epoch_vote.body().bytes()[..], cosignature.bytes()].concat())
            }
            Message::Certificate(certificate) => numbers(CERTIFICATE, &[], certificate.body().bytes()),
            Message::ChunkRequest(ChunkRequest { slot, offset, round, ranges }) => {
                numbers(CHUNK_REQUEST, &[slot.0, *offset, *round], ranges.bytes())
            }
            Message::Chunk(Chunk { round, slot, stamp, offset, total, body }) => {
                numbers(CHUNK, &[*round, slot.0, stamp.0, *offset, *total], body.bytes())
            }
        }
    }

    pub fn decode(whole: &Bytes) -> Option<Message> {
        let (kind, mut bytes) = whole.split_first()?;
        let bytes = &mut bytes;
        let rest = |bytes: &mut &[u8]| Body::new(whole.slice_ref(std::mem::take(bytes)));
        let message = match *kind {
            STATUS => Message::Status(Status { membership: number(bytes)?, slot: Slot(number(bytes)?) }),
            CHECKPOINT => Message::Checkpoint(
                Checkpoint::take(bytes)?,
                HybridSignature::from_bytes(std::mem::take(bytes))?,
            ),
            STABLE | COSIGNED_STABLE => Message::Stable(Stable::take(bytes, *kind == COSIGNED_STABLE)?),
            EPOCH_VOTE => {
                let (epoch_vote, rest) = std::mem::take(bytes).split_at_checked(EPOCH_VOTE_BYTES)?;
                Message::EpochVote((EpochVote::decode(epoch_vote)?, Cosignature::from_bytes(rest)?))
            }
            CERTIFICATE => Message::Certificate(EpochCertificate::decode(std::mem::take(bytes))?),
            CHUNK_REQUEST => {
                let (slot, offset, round) = (Slot(number(bytes)?), number(bytes)?, number(bytes)?);
                Message::ChunkRequest(ChunkRequest { slot, offset, round, ranges: rest(bytes) })
            }
            CHUNK => {
                let (round, slot, stamp) = (number(bytes)?, Slot(number(bytes)?), Stamp(number(bytes)?));
                let (offset, total) = (number(bytes)?, number(bytes)?);
                Message::Chunk(Chunk { round, slot, stamp, offset, total, body: rest(bytes) })
            }
            _ => return None,
        };
        bytes.is_empty().then_some(message)
    }
}

impl Note {
    pub fn record(&self, group: GroupId, slot: Slot) -> Record {
        let message = match self {
            Note::Stable(stable) => Message::Stable(stable.clone()),
            Note::Certificate(certificate) => Message::Certificate(certificate.clone()),
        };
        Record::HoneyBadger { group, note: honeybadger::Note::Checkpointing { slot, body: message.encode() } }
    }

    pub fn decode(body: &Body) -> Option<Note> {
        match Message::decode(body.bytes())? {
            Message::Stable(stable) => Some(Note::Stable(stable)),
            Message::Certificate(certificate) => Some(Note::Certificate(certificate)),
            _ => None,
        }
    }
}

impl Checkpoint {
    /// Returns the digest that a member signs.
    pub fn signed(&self, group: GroupId) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new_derive_key("quorate v1 honeybadger checkpoint");
        *hasher.update(&group.0.to_le_bytes()).update(&self.encode()).finalize().as_bytes()
    }
    fn encode(&self) -> Vec<u8> {
        [&self.term.0.to_le_bytes()[..], &self.state.slot.0.to_le_bytes(), &self.state.digest.0].concat()
    }
    fn take(bytes: &mut &[u8]) -> Option<Checkpoint> {
        let (term, slot) = (Term(number(bytes)?), Slot(number(bytes)?));
        Some(Checkpoint { term, state: Vote { slot, digest: Digest(array(bytes)?) } })
    }
}

impl Stable {
    fn take(bytes: &mut &[u8], is_cosigned: bool) -> Option<Stable> {
        let (checkpoint, mut signatures) = (Checkpoint::take(bytes)?, Vec::new());
        while let Some([node]) = array(bytes) {
            if signatures.last().is_some_and(|(last, _)| NodeId(node) <= *last) {
                return None;
            }
            let signature = bytes.split_off(..HybridSignature::size(is_cosigned))?;
            signatures.push((NodeId(node), HybridSignature::from_bytes(signature)?));
        }
        (!is_cosigned || !signatures.is_empty()).then_some(Stable { checkpoint, signatures })
    }
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    array(bytes).map(u64::from_le_bytes)
}

impl From<Message> for wire::Message {
    fn from(message: Message) -> wire::Message {
        honeybadger::Message::Checkpointing { body: message.encode() }.into()
    }
}

impl TransferMessages for Message {
    fn request(request: ChunkRequest) -> wire::Message {
        Message::ChunkRequest(request).into()
    }
    fn chunk(chunk: Chunk) -> wire::Message {
        Message::Chunk(chunk).into()
    }
}
