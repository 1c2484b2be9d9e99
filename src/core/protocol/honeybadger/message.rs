//! The messages within one epoch.

use crate::base::{Digest, NodeId};
use crate::crypto::threshold::Share;
use bytes::Bytes;

/// A message about one member's proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The member whose proposal it concerns.
    pub proposer: NodeId,
    /// The step of the protocol.
    pub content: Content,
}

/// The steps that a proposal goes through, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// The proposer hands the receiver its shard.
    Value(Shard),
    /// The sender passes on its own shard.
    Echo(Shard),
    /// Enough correct members have shards with this Merkle root.
    Ready(Digest),
    /// A step of the agreement on the proposal, in a round.
    Vote(u8, Vote),
    /// The sender has decided whether the proposal is included.
    Decided(bool),
    /// The sender's share of the decryption.
    Decrypt(Share),
}

/// The messages of one round of binary agreement. The comments give their names in the papers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Vote {
    /// BVAL: the sender's estimate, or a value that `f + 1` members have sent.
    Estimate(bool),
    /// AUX: the first value that the sender has accepted.
    Accepted(bool),
    /// CONF: the values in the `Accepted` votes that the sender waited for.
    Confirmed(Bits),
    /// The sender's share of the round's coin.
    Coin(Share),
}

/// A non-empty set of binary values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bits {
    /// Just this value.
    Only(bool),
    /// Both values.
    Both,
}

/// One member's part of an erasure-coded value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shard {
    /// The Merkle root over all shards.
    pub root: Digest,
    /// The siblings on the path from this shard to the root.
    pub branch: Vec<Digest>,
    /// The coded bytes.
    pub bytes: Bytes,
}
