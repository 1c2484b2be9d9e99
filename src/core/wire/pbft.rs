//! The messages that PBFT replicas exchange, sign and store (Castro and Liskov, "Practical Byzantine Fault
//! Tolerance and Proactive Recovery", TOCS 2002).
//!
//! Most messages are unsigned, because only the receiver must authenticate them and the frame's MAC does
//! that. Signatures are on batches (by the node whose clients sent the commands), pre-prepares, checkpoints
//! and view-change messages.

use super::{Batch, Entry, EntryKind};
use crate::base::{Body, Digest, GroupId, NodeSet, Slot, Stamp, View};
use crate::crypto::{Authenticator, Cosignature, HybridSignature, Signature};

pub use super::bft::signed_by_origins;
pub use super::bft::{EpochCertificate, EpochVote, NULL, Vote, signed_batch};
pub use super::pbft_change::{Accepted, Begun, Change, NewView, Prepared};
pub use super::pbft_collect::{Certificate, Collected, MacVotes, Phase, vote_mac_input};
pub use super::pbft_proof::{Accusation, Proof, SignedProposals};
pub use super::pbft_shared::SharedView;

/// A value and the signature of the node whose batch it carries.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Proposal {
    /// The value; its term is zero, for a value belongs to no view.
    pub entry: Entry,
    /// Over the batch ([`signed_batch`]); none for an entry that carries only a stamp.
    pub signature: Signature,
    /// What stands for the signature ([`Batch::macs`]).
    pub macs: Authenticator,
    /// The replicas whose replies the origin waits for ([`Batch::awaited`]).
    pub awaited: NodeSet,
    /// The primary may not have written it yet: it is assigned, but this is not the primary's prepare.
    pub early: bool,
}

/// A message of a PBFT group.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// The primary's assignment of values to slots.
    PrePrepare {
        /// The primary's view.
        view: View,
        /// The proposals, in ascending slot order.
        proposals: Vec<Proposal>,
        /// Over view, slots and digests ([`signed_proposals`]); none when pre-prepares are not signed, or later ([`Message::Shown`]).
        signature: Signature,
    },
    /// "I have accepted the primary's assignment, durably."
    Prepare {
        /// The view in which the votes were cast.
        view: View,
        /// The slots and digests voted for.
        votes: Vec<Vote>,
    },
    /// "A quorum has accepted the assignment, and I know it durably."
    Commit {
        /// The view in which the votes were cast.
        view: View,
        /// The slots and digests voted for.
        votes: Vec<Vote>,
    },
    /// Votes for the primary to count and to pass on: what `Prepare` or `Commit` would say to each.
    MacVotes(MacVotes),
    /// What a quorum has voted, passed on.
    Collected(Collected),
    /// "After applying `slot` my state has this digest."
    Checkpoint {
        /// The checkpoint's slot and state digest.
        vote: Vote,
        /// Over group, slot and digest ([`signed_checkpoint`]).
        signature: Signature,
        /// Snapshots are made of this state, so others can have it whole.
        kept: bool,
    },
    /// "I have left my view for this one, and this is what I bring along."
    ViewChange(Change),
    /// The new primary's proof that its view may begin.
    NewView(SharedView),
    /// Where the sender stands: asks for what it misses, and shows to others what they miss.
    Status(Status),
    /// The status of a replica that has nothing to do and wants to quiesce. Needs feature level 3.
    Idle {
        /// Where the sender stands.
        status: Status,
        /// The sender does not know yet that the receiver is idle in the same state.
        wants_reply: bool,
    },
    /// "These slots are decided, with these values."
    Decided {
        /// The values whose bodies were asked for.
        entries: Vec<Entry>,
        /// The other decided slots, with their digests only.
        votes: Vec<Vote>,
    },
    /// Asks for the values of these digests.
    Want {
        /// The slots and digests of the missing values.
        votes: Vec<Vote>,
    },
    /// Values that were asked for; whoever asked compares the digests.
    Have {
        /// The requested values.
        entries: Vec<Entry>,
    },
    /// A batch whose origin signed it: on its way to the primary, and to those who watch the primary.
    Request {
        /// The batch to be ordered.
        batch: Batch,
    },
    /// Asks for a piece of the outline of the state at a certified checkpoint, or of some of its ranges.
    ChunkRequest {
        /// The checkpoint's slot.
        slot: Slot,
        /// Where the piece begins, in bytes of what is asked for.
        offset: u64,
        /// Names the question: rises with each that asks for something else.
        round: u64,
        /// The numbers of the ranges, 32 bits each, little endian; none for the outline.
        ranges: Body,
    },
    /// A piece of what was asked for: of an outline, or of ranges one after the other, each behind its length (32 bits).
    Chunk {
        /// The `round` of the request that this answers.
        round: u64,
        /// The checkpoint's slot.
        slot: Slot,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// Where the piece begins, in bytes.
        offset: u64,
        /// The whole size of what was asked for, in bytes.
        total: u64,
        /// The piece; empty when the state is not there.
        body: Body,
    },
    /// "This is what I have signed", from a primary; "this is what your view's primary signed for me", to a replica that says it was assigned
    /// something else; and without a signature, to the primary, "sign this, for I have it of you".
    Shown {
        /// [`SignedProposals`], as bytes.
        proposals: Body,
    },
    /// Proof that a replica lies, for everybody to see for themselves.
    Accuse {
        /// An [`Accusation`], as bytes.
        proof: Body,
    },
    /// The sender has come to the end of its epoch.
    EpochVote(EpochVote),
    /// How an epoch began, for those who have not come there.
    EpochCertificate(EpochCertificate),
    /// [`Message::Checkpoint`] in a post-quantum cluster.
    CosignedCheckpoint {
        /// The checkpoint's slot and state digest.
        vote: Vote,
        /// Over group, slot and digest ([`signed_checkpoint`]).
        signature: HybridSignature,
        /// Whether the state has a snapshot.
        kept: bool,
    },
    /// [`Message::EpochVote`] in a post-quantum cluster.
    CosignedEpochVote(EpochVote, Cosignature),
}

impl Message {
    /// A checkpoint in the form that its signature needs.
    pub fn checkpoint(vote: Vote, signature: HybridSignature, kept: bool) -> Message {
        match signature.cosignature.is_none() {
            true => Message::Checkpoint { vote, signature: signature.classical, kept },
            false => Message::CosignedCheckpoint { vote, signature, kept },
        }
    }
    /// A succession in the form that its signature needs.
    pub fn epoch_vote((epoch_vote, cosignature): (EpochVote, Cosignature)) -> Message {
        match cosignature.is_none() {
            true => Message::EpochVote(epoch_vote),
            false => Message::CosignedEpochVote(epoch_vote, cosignature),
        }
    }
}

/// Where a replica stands (TOCS 2002, 5.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// The sender's view.
    pub view: View,
    /// Whether it has begun, or is being changed to.
    pub active: bool,
    /// The newest stable checkpoint.
    pub stable: Slot,
    /// The newest executed slot.
    pub executed: Slot,
    /// Whether the receiver is the one to send bodies; others are asked for digests.
    pub bodies: bool,
    /// Whether the sender finds the view's primary slow or unfair.
    pub complains: bool,
    /// Whether the sender wants votes from their voters, and not by way of the primary.
    pub directly: bool,
    /// Whether the sender is executing slot after slot, and says this only because it is time: what it lacks is on its way.
    pub moves: bool,
    /// Voters whose votes, as the primary passed them on in this view, had tags that do not hold for the sender.
    pub bad_macs: NodeSet,
}

impl Status {
    /// Of one that works in `view`, has no stable checkpoint, and neither wishes nor complaints.
    pub fn at(view: View, executed: Slot) -> Status {
        Status { view, active: true, executed, ..Status::default() }
    }
}

/// What a replica stores, beside floors, in the one stream of its shard.
#[derive(Clone, Debug, PartialEq)]
pub enum Note {
    /// The view entered, or being changed to; the newest counts.
    View {
        /// The view's number.
        view: View,
        /// Whether it has begun.
        active: bool,
        /// The new-view that it began with, or the view-change that was signed: a replica that returns must not sign another.
        proof: Body,
    },
    /// A value was accepted at its slot, in a view.
    PrePrepared {
        /// The view in which the value was accepted.
        view: View,
        /// The accepted value.
        entry: Entry,
    },
    /// A new view assigned a value that is stored already (or null) to a slot.
    Assigned {
        /// The view in which the assignment was made.
        view: View,
        /// The slot and the digest assigned to it.
        vote: Vote,
    },
    /// A quorum accepted the assignment.
    Prepared {
        /// The view in which the slot prepared.
        view: View,
        /// The slot and the digest assigned to it.
        vote: Vote,
    },
    /// A slot is decided; its value is stored already (or null).
    Committed {
        /// The slot and the digest of its decided value.
        vote: Vote,
    },
    /// A slot is decided with a value that came from others.
    Learned {
        /// The decided value.
        entry: Entry,
    },
    /// The own state after a slot.
    Checkpoint {
        /// The checkpoint's slot and state digest.
        vote: Vote,
        /// Whether a quorum has said the same.
        stable: bool,
        /// Whether snapshots are made of it.
        kept: bool,
    },
    /// A quorum is known to have come to a state, which need not be here: the low water mark.
    Passed {
        /// The checkpoint's slot and state digest.
        vote: Vote,
    },
    /// Another epoch was entered.
    Epoch {
        /// The last slot before it.
        since: Slot,
        /// An [`EpochCertificate`], as bytes.
        certificate: Body,
    },
}

impl Note {
    /// Where the note stands: at the slot that it is about. A checkpoint's and an epoch's stand above it, to outlive the floor that it
    /// allows.
    pub fn place(&self) -> Slot {
        match self {
            Note::View { .. } => Slot::ZERO,
            Note::PrePrepared { entry, .. } | Note::Learned { entry } => entry.slot,
            Note::Assigned { vote, .. } | Note::Prepared { vote, .. } | Note::Committed { vote } => vote.slot,
            Note::Checkpoint { vote, .. } | Note::Passed { vote } => vote.slot.next(),
            Note::Epoch { since, .. } => since.next(),
        }
    }
}

/// Names a value: everything but the view, for the same value may be decided in different views. The body's digest stands for the body,
/// so a batch is hashed once a node.
pub fn digest(entry: &Entry) -> Digest {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 pbft value");
    // Always zero in a correct value: one that differs in it alone must not pass for it.
    hasher.update(&entry.term.0.to_le_bytes());
    hasher.update(&entry.slot.0.to_le_bytes());
    hasher.update(&entry.stamp.0.to_le_bytes());
    hasher.update(&[entry.kind as u8, entry.origin.node.0, entry.origin.lane]);
    hasher.update(&entry.origin.boot.to_le_bytes());
    hasher.update(&entry.sequence.to_le_bytes());
    hasher.update(&entry.min_pending.to_le_bytes());
    hasher.update(&entry.body.digest().0);
    // Not where there is none: values were named so before there was one, and logs name them.
    if entry.memory_mib_max != 0 {
        hasher.update(&entry.memory_mib_max.to_le_bytes());
    }
    Digest(*hasher.finalize().as_bytes())
}

/// The batch that a value carries, as its origin signed it.
pub fn batch_of(proposal: &Proposal) -> Option<Batch> {
    let Entry { kind, origin, sequence, min_pending, ref body, .. } = proposal.entry;
    (kind == EntryKind::Batch).then(|| Batch {
        origin,
        sequence,
        min_pending,
        growth: 0,
        signature: proposal.signature,
        macs: proposal.macs.clone(),
        awaited: proposal.awaited,
        body: body.clone(),
    })
}

/// Whether others can judge the value alone: a batch with its signature, or no batch.
pub fn is_whole(proposal: &Proposal) -> bool {
    proposal.entry.kind == EntryKind::Empty || proposal.signature != Signature::NONE
}

/// What a primary signs of a pre-prepare.
pub fn signed_proposals(group: GroupId, view: View, votes: &[Vote]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 pbft pre-prepare");
    hasher.update(&group.0.to_le_bytes());
    hasher.update(&view.0.to_le_bytes());
    votes.iter().for_each(|vote| {
        hasher.update(&vote.slot.0.to_le_bytes());
        hasher.update(&vote.digest.0);
    });
    *hasher.finalize().as_bytes()
}

/// What a replica signs of a checkpoint.
pub fn signed_checkpoint(group: GroupId, vote: &Vote) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 pbft checkpoint");
    hasher.update(&group.0.to_le_bytes());
    hasher.update(&vote.slot.0.to_le_bytes());
    hasher.update(&vote.digest.0);
    *hasher.finalize().as_bytes()
}
