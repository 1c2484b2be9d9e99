//! Messages between nodes and records in the log, as values and as bytes.
//!
//! - [`Entry`]: one entry of a group's log, committed or not.
//! - [`Message`]: a message between replicas. Each protocol has its own file.
//! - `hop`: the values that a node's agents (the stages of its pipeline) pass to each other over ring
//!   buffers.
//! - [`Record`]: state that a protocol core asks to persist.
//! - `current_membership`: the current membership, shared with all agents of a node.
//! - `frame`, `sealer`, `opener`: the format of a frame, which holds the messages that are sent to a peer
//!   together, and how frames are built and verified.
//! - `opened`: the type of a message that was authenticated and well formed.
//!
//! Headers are flat rkyv archives at 16-byte aligned offsets. Bodies (payloads) are raw bytes, identified by
//! their digests.

pub mod bft;
pub mod codec;
mod codec_crdt;
mod codec_forward;
mod codec_honeybadger;
mod codec_paxos;
mod codec_pbft;
mod codec_raft;
mod codec_record;
pub mod compaction;
pub mod compare;
pub mod crdt;
pub mod current_membership;
pub(crate) mod entry;
pub mod envelope;
pub mod forward;
pub mod frame;
pub mod grouped;
pub mod hello;
pub mod honeybadger;
pub mod hop;
pub mod level;
pub mod member_dealing;
mod member_id;
pub mod members;
pub(crate) mod opened;
pub mod opener;
pub mod paxos;
pub mod pbft;
mod pbft_change;
mod pbft_collect;
mod pbft_proof;
mod pbft_shared;
pub mod peek;
pub mod raft;
pub mod record;
pub mod reply_parts;
mod roles;
pub mod sealer;
pub mod sequence;

#[cfg(test)]
mod hybrid_tests;
#[cfg(test)]
mod tests;

pub use codec_record::RecordError;
pub use entry::{Batch, Entry, EntryKind};
pub use opened::Opened;
pub use record::Record;

/// A message from one replica to another.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// A message between the replicas of a Raft group.
    Raft(raft::Message),
    /// A message between the replicas of a PBFT group.
    Pbft(pbft::Message),
    /// A message between the replicas of a Paxos or Multi-Paxos group.
    Paxos(paxos::Message),
    /// A message between the replicas of a HoneyBadgerBFT group.
    HoneyBadger(honeybadger::Message),
    /// A message between the replicas of an eventual group, or from such a replica's store to its core.
    Eventual(crdt::Packet),
    /// A message between a front end and a leader, which is the same for every protocol.
    Forward(forward::Message),
}
impl Message {
    /// Returns whether the receiver may have to write a lot to its log to process this message. Such a
    /// message can be sent again when the log has space.
    pub fn needs_log_space(&self) -> bool {
        match self {
            Message::Raft(raft::Message::Append { .. }) => true,
            Message::Pbft(message) => match message {
                pbft::Message::PrePrepare { .. } | pbft::Message::Have { .. } => true,
                pbft::Message::Decided { entries, .. } => !entries.is_empty(),
                _ => false,
            },
            Message::Paxos(message) => message.kind.needs_log_space(),
            Message::HoneyBadger(message) => message.needs_log_space(),
            Message::Eventual(packet) => packet.needs_log_space(),
            Message::Raft(_) | Message::Forward(_) => false,
        }
    }
}
impl From<forward::Message> for Message {
    fn from(m: forward::Message) -> Message {
        Message::Forward(m)
    }
}
impl From<paxos::Message> for Message {
    fn from(m: paxos::Message) -> Message {
        Message::Paxos(m)
    }
}
impl From<pbft::Message> for Message {
    fn from(m: pbft::Message) -> Message {
        Message::Pbft(m)
    }
}
impl From<raft::Message> for Message {
    fn from(m: raft::Message) -> Message {
        Message::Raft(m)
    }
}
