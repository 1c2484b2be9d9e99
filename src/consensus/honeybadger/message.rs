//! The messages within one HoneyBadgerBFT epoch (one run of the protocol), and their encoding. A *shard* is
//! an erasure-coded fragment of a proposal, and a *share* is a member's contribution to a common coin or to a
//! decryption.
//!
//! ```text
//! message   proposer u8 · tag u8 · content
//! shard     levels u8 · root 32 · sibling 32... · bytes
//! vote      round u8 · (0, 1, or 2 for both values · or a share 48)
//! ```

use bytes::Bytes;
use quorate_core::base::{Body, Digest, NodeId};
use quorate_core::crypto::threshold::Share;

/// A message about one member's proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Message {
    /// The member whose proposal the message concerns.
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

/// Identifies a step of which a member sends at most one in an epoch: the proposer, the tag, the round and,
/// for an estimate, its value.
pub(super) type StepKey = [u8; 4];

const VALUE: u8 = 1;
const ECHO: u8 = 2;
const READY: u8 = 3;
const ESTIMATE: u8 = 4;
const ACCEPTED: u8 = 5;
const CONFIRMED: u8 = 6;
const COIN: u8 = 7;
const DECIDED: u8 = 8;
const DECRYPT: u8 = 9;

impl Message {
    /// The payload of a `Step`.
    pub(crate) fn encode(&self) -> Body {
        let mut out = vec![self.proposer.0, self.content.tag()];
        match &self.content {
            Content::Value(shard) | Content::Echo(shard) => {
                out.reserve_exact(1 + size_of::<Digest>() * (1 + shard.branch.len()) + shard.bytes.len());
                out.push(shard.branch.len() as u8);
                std::iter::once(&shard.root).chain(&shard.branch).for_each(|digest| out.extend(digest.0));
                out.extend_from_slice(&shard.bytes);
            }
            Content::Ready(root) => out.extend(root.0),
            Content::Vote(round, vote) => {
                out.push(*round);
                match vote {
                    Vote::Estimate(value) | Vote::Accepted(value) | Vote::Confirmed(Bits::Only(value)) => {
                        out.push(u8::from(*value));
                    }
                    Vote::Confirmed(Bits::Both) => out.push(2),
                    Vote::Coin(share) => out.extend(share.0),
                }
            }
            Content::Decided(value) => out.push(u8::from(*value)),
            Content::Decrypt(share) => out.extend(share.0),
        }
        Body::new(out.into())
    }

    /// The inverse of `Message::encode`. A shard shares the payload's memory.
    pub fn decode(payload: &Body) -> Option<Message> {
        let (&[proposer, tag], rest) = payload.bytes().split_first_chunk()?;
        let content = match (tag, rest) {
            (VALUE, _) => Content::Value(Shard::decode(payload.bytes().slice_ref(rest))?),
            (ECHO, _) => Content::Echo(Shard::decode(payload.bytes().slice_ref(rest))?),
            (READY, _) => Content::Ready(Digest(rest.try_into().ok()?)),
            (ESTIMATE, &[round, value @ 0..2]) => Content::Vote(round, Vote::Estimate(value == 1)),
            (ACCEPTED, &[round, value @ 0..2]) => Content::Vote(round, Vote::Accepted(value == 1)),
            (CONFIRMED, &[round, 2]) => Content::Vote(round, Vote::Confirmed(Bits::Both)),
            (CONFIRMED, &[round, value @ 0..2]) => {
                Content::Vote(round, Vote::Confirmed(Bits::Only(value == 1)))
            }
            (COIN, [round, share @ ..]) => Content::Vote(*round, Vote::Coin(Share(share.try_into().ok()?))),
            (DECIDED, &[value @ 0..2]) => Content::Decided(value == 1),
            (DECRYPT, _) => Content::Decrypt(Share(rest.try_into().ok()?)),
            _ => return None,
        };
        Some(Message { proposer: NodeId(proposer), content })
    }

    pub(super) fn key(&self) -> StepKey {
        let (round, value) = match self.content {
            Content::Vote(round, Vote::Estimate(value)) => (round, value),
            Content::Vote(round, _) => (round, false),
            _ => (0, false),
        };
        [self.proposer.0, self.content.tag(), round, u8::from(value)]
    }
}

impl Content {
    /// Whether the sender must log this step before sending it. It need not log a `Value`, which follows from
    /// the logged proposal, or a share, which is the same whenever it is computed.
    pub(super) fn is_binding(&self) -> bool {
        !matches!(self, Content::Value(_) | Content::Vote(_, Vote::Coin(_)) | Content::Decrypt(_))
    }

    pub(super) fn has_shard(&self) -> bool {
        matches!(self, Content::Value(_) | Content::Echo(_))
    }

    fn tag(&self) -> u8 {
        match self {
            Content::Value(_) => VALUE,
            Content::Echo(_) => ECHO,
            Content::Ready(_) => READY,
            Content::Vote(_, Vote::Estimate(_)) => ESTIMATE,
            Content::Vote(_, Vote::Accepted(_)) => ACCEPTED,
            Content::Vote(_, Vote::Confirmed(_)) => CONFIRMED,
            Content::Vote(_, Vote::Coin(_)) => COIN,
            Content::Decided(_) => DECIDED,
            Content::Decrypt(_) => DECRYPT,
        }
    }
}

impl Shard {
    fn decode(bytes: Bytes) -> Option<Shard> {
        let (&[height], rest) = bytes.split_first_chunk()?;
        let (root, rest) = rest.split_first_chunk()?;
        let (branch, rest) = rest.split_at_checked(usize::from(height) * size_of::<Digest>())?;
        let branch = branch.as_chunks().0.iter().copied().map(Digest).collect();
        Some(Shard { root: Digest(*root), branch, bytes: bytes.slice_ref(rest) })
    }
}
