//! HoneyBadgerBFT (Miller et al., CCS 2016): Byzantine agreement without a leader, and without a time-out on
//! which safety or progress depends. [`HoneyBadger`] is one replica;
//! `docs/internals/protocols.md#honeybadgerbft` explains its design.
//!
//! An *epoch* is one run of the protocol, in which every member proposes and the group agrees on a subset of
//! the proposals. A *step* is one message within an epoch. A *shard* here is an erasure-coded fragment of a
//! proposal, and a *share* is a member's part of a threshold signature or decryption.
//!
//! | module | role |
//! |---|---|
//! | `erasure` | splits a value into shards with Merkle proofs |
//! | `broadcast` | reliable broadcast of one proposal |
//! | `agreement` | binary agreement on whether a proposal is included |
//! | `subset` | one broadcast and one agreement per member |
//! | `epoch`, `job` | one [`Epoch`]: encrypts the proposals, and decrypts them once the subset is fixed |
//! | `replica`, `registered`, `recover` | the core's inputs, its entry in the registry, and its start from the log |
//! | `queue`, `proposal` | the waiting batches, and what a member proposes |
//! | `epochs` | the window of open epochs, whose steps are logged before they are sent |
//! | `ledger` | turns results into entries |
//! | `peers`, `catch_up` | retransmission, and fetching decided entries |
//! | `reads` | the read index |
//! | `checkpoint` | checkpoints, state transfer and changes of members |
//! | `evidence` | what a replica keeps of an invalid share |
//! | `attacks` | fault injection for tests |
//!
//! An [`Epoch`] keeps nothing on disk. Its caller must deliver every message eventually, in any order and
//! possibly more than once. That includes the messages that a member sends to itself.

mod agreement;
pub mod attacks;
mod broadcast;
mod catch_up;
mod checkpoint;
mod epoch;
mod epochs;
mod erasure;
mod evidence;
#[cfg(test)]
mod format_tests;
#[cfg(test)]
mod group_tests;
mod job;
mod ledger;
mod message;
mod options;
mod peers;
mod proposal;
mod queue;
mod reads;
mod recover;
mod registered;
mod replica;
mod subset;
#[cfg(test)]
mod tests;

pub use epoch::Epoch;
pub(crate) use epochs::epoch_id;
pub use evidence::InvalidShare;
pub use message::{Bits, Content, Message, Shard, Vote};
pub use options::WINDOW;
pub(crate) use options::usual_sizes;
pub use proposal::Proposal;
pub use replica::HoneyBadger;

use super::bft::Quorum;
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::crypto::threshold::{PublicKeys, SecretShare};

/// What a member knows of its group. Both keys must be dealt for `f + 1` shares.
pub struct Setup {
    /// This member.
    pub me: NodeId,
    /// All members.
    pub members: NodeSet,
    /// The number of members, and how many may be Byzantine.
    pub quorum: Quorum,
    /// The key of the common coin.
    pub coin: (PublicKeys, SecretShare),
    /// The key for proposals.
    pub encryption: (PublicKeys, SecretShare),
    /// The size of the largest proposal, which bounds an epoch's memory.
    pub proposal_bytes_max: usize,
}

/// The effects of a step.
#[derive(Clone, Debug, Default)]
pub struct Output {
    /// Messages for one member, or with `None` for all, including this one.
    pub sends: Vec<(Option<NodeId>, Message)>,
    /// Members that have broken the protocol.
    pub faults: Vec<(NodeId, Violation)>,
}

/// A protocol violation, which a correct member never commits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Violation {
    /// The sender or the named proposer is not a member, or the sender distributes the initial shards of
    /// another member's proposal.
    WrongSender,
    /// A shard is too long, or its proof does not match its position.
    InvalidShard,
    /// The shards of a proposal are not the encoding of any value.
    InvalidEncoding,
    /// A proposal is not a valid ciphertext for its epoch and proposer.
    InvalidCiphertext,
    /// A share of a coin or of a decryption does not verify.
    InvalidShare(InvalidShare),
    /// A member sends two different messages where only one is allowed.
    Equivocation,
}

impl Setup {
    /// `n - f`: the most members whose messages a member can wait for.
    fn live(&self) -> usize {
        self.quorum.n() - self.quorum.f()
    }
    /// `2f + 1`: any set of this size includes `f + 1` correct members.
    fn amplifying(&self) -> usize {
        2 * self.quorum.f() + 1
    }
    /// Returns the member's index in ascending order of id, which is also the index of its shard.
    fn position(&self, member: NodeId) -> Option<usize> {
        self.members.iter().position(|id| id == member)
    }
}

impl Output {
    fn send_all(&mut self, proposer: NodeId, content: Content) {
        self.sends.push((None, Message { proposer, content }));
    }
}
