//! Frames, the unit of transmission between nodes. A frame holds all messages that one pass of the event loop
//! has produced for one peer and priority, under one header and one MAC. A *body* is a message's payload, and
//! a *link* is the connection to a peer.
//!
//! ```text
//! header    64 bytes     magic, version, priority, flags, length, counts, sender, counter, MAC
//! table     48 per body  digest, length, zeros
//! messages  16-aligned message headers, as `codec` writes them
//! bodies    raw bytes, one after another
//! ```
//!
//! The MAC covers the header's fields, the table and the message headers. It covers the bodies through their
//! digests in the table. A body is therefore hashed once by its creator and once by each receiver, not once
//! per peer, and the log and the store reuse the digest.
//!
//! The counter increases by one per frame, separately for each direction and priority of a link. A repeated,
//! missing or reordered frame closes the link. Priorities have separate counters because an urgent frame may
//! overtake queued bulk frames.
//!
//! A sender renews the keys of a priority by skipping `RENEWAL_STEP` counter values. That frame and all later
//! ones of the same priority use the next keys. Only a peer that supports feature level 3 understands a
//! renewal.
//!
//! On an encrypted link, everything after the header is one AEAD ciphertext that also authenticates the
//! header's fields. Long bodies are encrypted separately; see [`super::envelope`].

use super::Message;
use super::codec::{CodecError, HEADER_ALIGN};
use super::{pbft, raft};
use crate::base::NodeId;
use crate::limits::NODES_MAX;
use thiserror::Error;

/// First bytes of a frame.
pub const MAGIC: u32 = u32::from_le_bytes(*b"QRF1");
/// The version of the frame and message formats. Nodes with different versions refuse to communicate.
pub const VERSION: u16 = 2;

/// A frame whose counter is this much above the expected one is the first with renewed keys.
pub(crate) const RENEWAL_STEP: u64 = 1 << 24;

/// Bytes of a header.
pub const HEADER_BYTES: usize = 64;
/// Bytes of a frame header that the MAC covers. The MAC itself follows them.
pub(super) const HEADER_BOUND: usize = 32;
/// Bytes of a body's row in the table.
pub(super) const TABLE_LINE: usize = 48;

pub(crate) use crate::limits::REPLY_FRAME_BYTES_MAX;
pub use crate::limits::{
    FRAME_BODIES_MAX as BODIES_MAX, FRAME_BYTES_AIM, FRAME_BYTES_MAX, FRAME_MESSAGES_MAX as MESSAGES_MAX,
};
const _: () = assert!(HEADER_BYTES.is_multiple_of(HEADER_ALIGN) && TABLE_LINE.is_multiple_of(HEADER_ALIGN));

/// Returns the size limit for frames sent to `to`. A member buffers no larger frame from a peer. A native
/// client accepts larger frames, because it has requested the long replies in them.
pub fn bytes_max(to: NodeId) -> usize {
    if usize::from(to.0) <= NODES_MAX { FRAME_BYTES_MAX } else { REPLY_FRAME_BYTES_MAX }
}

/// The send queue of a link that a message uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Priority {
    /// Messages that keep leaders known and windows moving: votes, heartbeats and replies. They have no
    /// bodies, and are never dropped to make space for bulk messages.
    Urgent = 0,
    /// Messages that carry data. Urgent frames may overtake them.
    Bulk = 1,
}

impl Priority {
    /// Both priorities, urgent first.
    pub const ALL: [Priority; 2] = [Priority::Urgent, Priority::Bulk];

    /// Returns the priority of a message: bulk if it carries data, and urgent otherwise.
    pub fn of(message: &Message) -> Priority {
        match message {
            Message::Raft(raft::Message::Append { entries, .. }) if entries.is_empty() => Priority::Urgent,
            Message::Raft(raft::Message::Append { .. } | raft::Message::Chunk { .. }) => Priority::Bulk,
            Message::Forward(
                super::forward::Message::Batch { .. }
                | super::forward::Message::Read { .. }
                | super::forward::Message::StaleRead { .. }
                | super::forward::Message::Compare { .. },
            ) => Priority::Bulk,
            Message::Forward(super::forward::Message::Replied(reply)) if !reply.body.is_empty() => {
                Priority::Bulk
            }
            // All packets of an eventual group share one queue, because a status must not overtake the
            // updates that its version vector includes.
            Message::Eventual(_) => Priority::Bulk,
            Message::Pbft(message) => Priority::of_pbft(message),
            Message::HoneyBadger(message) if message.is_bulk() => Priority::Bulk,
            Message::Paxos(message) if message.kind.is_bulk() => Priority::Bulk,
            Message::Raft(_) | Message::Paxos(_) | Message::HoneyBadger(_) | Message::Forward(_) => {
                Priority::Urgent
            }
        }
    }
    fn of_pbft(message: &pbft::Message) -> Priority {
        match message {
            pbft::Message::PrePrepare { .. }
            | pbft::Message::ViewChange(_)
            | pbft::Message::NewView(_)
            | pbft::Message::Decided { .. }
            | pbft::Message::Have { .. }
            | pbft::Message::Request { .. }
            | pbft::Message::Body { .. }
            | pbft::Message::Shown { .. }
            | pbft::Message::Accuse { .. }
            | pbft::Message::EpochCertificate(_)
            | pbft::Message::Chunk { .. } => Priority::Bulk,
            pbft::Message::ChunkRequest { ranges, .. } if !ranges.is_empty() => Priority::Bulk,
            // Votes may overtake the pre-prepare that they refer to. The receiver keeps them until it
            // arrives.
            pbft::Message::Prepare { .. }
            | pbft::Message::Commit { .. }
            | pbft::Message::MacVotes(_)
            | pbft::Message::Collected(_)
            | pbft::Message::Checkpoint { .. }
            | pbft::Message::EpochVote(_)
            | pbft::Message::CosignedCheckpoint { .. }
            | pbft::Message::CosignedEpochVote(..)
            | pbft::Message::Status(_)
            | pbft::Message::Idle { .. }
            | pbft::Message::Want { .. }
            | pbft::Message::Holds { .. }
            | pbft::Message::ChunkRequest { .. } => Priority::Urgent,
        }
    }
    /// Returns whether an urgent message must stay behind queued bulk messages.
    ///
    /// An append without entries says where the receiver's log should end. If it overtook the entries before
    /// it, they would seem lost. Waiting behind them does no harm, because each of them also shows that the
    /// leader is alive.
    pub fn must_follow_bulk(message: &Message) -> bool {
        matches!(message, Message::Raft(raft::Message::Append { .. }))
            || matches!(message, Message::Paxos(message) if message.kind.follows_accepts())
    }
}

/// Why a received frame was rejected. Each error closes the link on which the frame arrived.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FrameError {
    /// The bytes do not start with the magic number.
    #[error(
        "bytes {found:08x} are not the start of a frame: the stream is out of sync, or the peer is not a Quorate node"
    )]
    Magic {
        /// The bytes found in place of the magic number.
        found: u32,
    },
    /// A frame of another version.
    #[error("frame version {found}, this node speaks {VERSION}")]
    Version {
        /// The version in the frame's header.
        found: u16,
    },
    /// The frame's length or one of its counts exceeds a limit.
    #[error("{what} {found} exceeds the limit of {limit}")]
    Limit {
        /// The name of the quantity that is too large.
        what: &'static str,
        /// The value in the frame's header.
        found: usize,
        /// The largest value allowed.
        limit: usize,
    },
    /// The frame's sections do not add up to its length.
    #[error("sections of {sections} bytes in a frame of {length}")]
    Length {
        /// The sum of the sections' lengths, in bytes.
        sections: usize,
        /// The frame's length, in bytes.
        length: usize,
    },
    /// A header field has a value that is invalid on this link.
    #[error("header field {field} has the invalid value {found}")]
    Field {
        /// The name of the field.
        field: &'static str,
        /// The invalid value.
        found: u8,
    },
    /// The frame was not created by the peer of this link, or was altered in transit.
    #[error("the frame failed authentication: it is not from this peer, or was altered in transit")]
    Mac,
    /// A frame was repeated, lost or overtaken.
    #[error("frame counter is {found}, expected {expected}: a frame was repeated, lost or reordered")]
    Counter {
        /// The next counter value of the frame's priority.
        expected: u64,
        /// The counter in the frame's header.
        found: u64,
    },
    /// A body does not match its digest in the table.
    #[error("body {index} of the frame does not match its digest")]
    Body {
        /// The body's index in the frame's table, from 0.
        index: usize,
    },
    /// The message headers refer to fewer bodies than the table lists.
    #[error("{0} bodies of the table belong to no message")]
    SpareBodies(usize),
    /// A message header is malformed.
    #[error("malformed message: {0}")]
    Codec(#[from] CodecError),
}

/// A frame's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The length of the whole frame on the wire, in bytes.
    pub length: usize,
    /// The number of messages in the frame.
    pub messages: usize,
    /// The number of bodies in the frame.
    pub bodies: usize,
    /// The total size of the message headers, in bytes.
    pub headers_len: usize,
    pub priority: Priority,
    /// Whether the bytes after the header are encrypted.
    pub encrypted: bool,
    /// The node that sent the frame.
    pub from: NodeId,
    /// The frame's sequence number within its direction and priority, from 0.
    pub counter: u64,
    /// The MAC over the header's other fields, the table and the message headers.
    pub mac: [u8; 32],
}

impl Header {
    /// Parses a header and checks everything that can be checked without a key, so that no later code
    /// allocates or indexes by an unchecked number.
    pub fn parse(bytes: &[u8; HEADER_BYTES]) -> Result<Header, FrameError> {
        let u16_at = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        if u32_at(0) != MAGIC {
            return Err(FrameError::Magic { found: u32_at(0) });
        }
        if u16_at(4) != VERSION {
            return Err(FrameError::Version { found: u16_at(4) });
        }
        let header = Header {
            length: u32_at(8) as usize,
            messages: u16_at(12).into(),
            bodies: u16_at(14).into(),
            headers_len: u32_at(16) as usize,
            priority: match bytes[6] {
                0 => Priority::Urgent,
                1 => Priority::Bulk,
                found => return Err(FrameError::Field { field: "lane", found }),
            },
            encrypted: match bytes[7] {
                0 => false,
                1 => true,
                found => return Err(FrameError::Field { field: "flags", found }),
            },
            from: NodeId(bytes[20]),
            counter: u64::from_le_bytes(bytes[24..32].try_into().expect("eight bytes")),
            mac: bytes[HEADER_BOUND..].try_into().expect("32 bytes"),
        };
        if let Some(found) = bytes[21..24].iter().copied().find(|byte| *byte != 0) {
            return Err(FrameError::Field { field: "reserved", found });
        }
        header.within_limits()
    }
    fn within_limits(self) -> Result<Header, FrameError> {
        let limits = [
            ("frame bytes", self.length, REPLY_FRAME_BYTES_MAX),
            ("messages", self.messages, MESSAGES_MAX),
            ("bodies", self.bodies, BODIES_MAX),
            ("header bytes", self.headers_len, FRAME_BYTES_MAX),
        ];
        for (what, found, limit) in limits {
            if limit < found {
                return Err(FrameError::Limit { what, found, limit });
            }
        }
        let sections = HEADER_BYTES + self.front();
        if self.length < sections || !self.headers_len.is_multiple_of(HEADER_ALIGN) {
            return Err(FrameError::Length { sections, length: self.length });
        }
        Ok(self)
    }
    /// Encodes the header fields that the MAC covers.
    pub(super) fn bound_bytes(&self) -> [u8; HEADER_BOUND] {
        let mut bytes = [0; HEADER_BOUND];
        bytes[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[4..6].copy_from_slice(&VERSION.to_le_bytes());
        bytes[6] = self.priority as u8;
        bytes[7] = self.encrypted.into();
        bytes[8..12].copy_from_slice(&(self.length as u32).to_le_bytes());
        bytes[12..14].copy_from_slice(&(self.messages as u16).to_le_bytes());
        bytes[14..16].copy_from_slice(&(self.bodies as u16).to_le_bytes());
        bytes[16..20].copy_from_slice(&(self.headers_len as u32).to_le_bytes());
        bytes[20] = self.from.0;
        bytes[24..32].copy_from_slice(&self.counter.to_le_bytes());
        bytes
    }
    /// Returns the bytes of the table and the message headers together.
    pub(super) fn front(&self) -> usize {
        self.bodies * TABLE_LINE + self.headers_len
    }
    /// Returns the frame's nonce, which must never repeat under one key.
    pub(super) fn nonce(&self) -> u64 {
        assert!(self.counter < 1 << 63);
        (self.priority as u64) << 63 | self.counter
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Body, Slot, Term};
    use crate::wire::{Entry, forward};
    use bytes::Bytes;

    #[test]
    fn a_header_round_trips_and_values_above_a_limit_are_refused() {
        let header = Header {
            length: 4096,
            messages: 3,
            bodies: 2,
            headers_len: 160,
            priority: Priority::Bulk,
            encrypted: true,
            from: NodeId(5),
            counter: 77,
            mac: [9; 32],
        };
        let bytes = |header: &Header| {
            let mut bytes = [9; HEADER_BYTES];
            bytes[..HEADER_BOUND].copy_from_slice(&header.bound_bytes());
            bytes
        };
        assert_eq!(Header::parse(&bytes(&header)), Ok(header));
        let limit = |what, found, limit| Err(FrameError::Limit { what, found, limit });
        let most = REPLY_FRAME_BYTES_MAX;
        let long = Header { length: most + 1, ..header };
        assert_eq!(Header::parse(&bytes(&long)), limit("frame bytes", most + 1, most));
        let many = Header { bodies: BODIES_MAX + 1, ..header };
        assert_eq!(Header::parse(&bytes(&many)), limit("bodies", BODIES_MAX + 1, BODIES_MAX));
        let short = Header { length: 100, ..header };
        assert_eq!(Header::parse(&bytes(&short)), Err(FrameError::Length { sections: 320, length: 100 }));
        let mut other = bytes(&header);
        other[4] += 1;
        assert_eq!(Header::parse(&other), Err(FrameError::Version { found: VERSION + 1 }));
        other[0] = 0;
        assert!(matches!(Header::parse(&other), Err(FrameError::Magic { .. })));
    }

    #[test]
    fn only_messages_with_data_are_bulk() {
        let append = |entries| {
            let (term, slot) = (Term(1), Slot(0));
            Message::Raft(raft::Message::Append {
                term,
                prev_slot: slot,
                prev_term: term,
                commit: slot,
                entries,
                round: 0,
            })
        };
        assert_eq!(Priority::of(&append(vec![])), Priority::Urgent);
        assert_eq!(Priority::of(&append(vec![Entry::default()])), Priority::Bulk);
        let batch = crate::wire::Batch { body: Body::new(Bytes::from_static(b"x")), ..Default::default() };
        assert_eq!(Priority::of(&forward::Message::Batch { batch, attempt: 0 }.into()), Priority::Bulk);
        assert_eq!(Priority::of(&raft::Message::TimeoutNow { term: Term(1) }.into()), Priority::Urgent);
    }
}
