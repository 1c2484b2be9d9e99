//! The messages that PBFT replicas exchange, sign and store (Castro and Liskov, "Practical Byzantine Fault
//! Tolerance and Proactive Recovery", TOCS 2002).
//!
//! A *slot* is a sequence number, and a *value* is the log entry that is proposed for it. A batch's *origin*
//! is the node or native client that submitted it. An *epoch* is the period of one membership.
//!
//! Most messages are unsigned, because only the receiver must authenticate them and the frame's MAC does
//! that. Signatures are on batches (by their origin), pre-prepares, checkpoints and view-change messages.

use super::{Batch, Entry, EntryKind};
use crate::base::{Body, Digest, GroupId, NodeId, NodeSet, Slot, Stamp, View};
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
    /// The value. Its term is zero, because a value does not belong to any view.
    pub entry: Entry,
    /// The origin's signature of the batch ([`signed_batch`]). An entry that carries only a timestamp has
    /// none.
    pub signature: Signature,
    /// The MACs that may replace the signature ([`Batch::macs`]).
    pub macs: Authenticator,
    /// The replicas whose replies the origin waits for ([`Batch::awaited`]).
    pub awaited: NodeSet,
    /// Whether the primary sent this before it was durable in the primary's own log. It then assigns the
    /// value, but does not count as the primary's prepare.
    pub early: bool,
    /// The digest of the entry's body, if that is left out because the receiver [holds](Message::Holds) it.
    pub omitted_body: Option<Digest>,
}

impl Proposal {
    /// The slot and the digest of its value, also if the body is left out.
    pub fn vote(&self) -> Vote {
        Vote { slot: self.entry.slot, digest: digest_with(&self.entry, BodyId::of_proposal(self).digest) }
    }
}

/// Names the body of one batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BodyId {
    /// The member that has submitted the batch.
    pub origin: NodeId,
    /// The batch's sequence number, because an origin may submit the same commands again.
    pub sequence: u64,
    pub digest: Digest,
}

impl BodyId {
    pub fn of_batch(batch: &Batch) -> BodyId {
        BodyId { origin: batch.origin.node, sequence: batch.sequence, digest: batch.body.digest() }
    }
    pub fn of_proposal(Proposal { entry, omitted_body, .. }: &Proposal) -> BodyId {
        let digest = omitted_body.unwrap_or(entry.body.digest());
        BodyId { origin: entry.origin.node, sequence: entry.sequence, digest }
    }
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
        /// The primary's signature over the view, slots and digests ([`signed_proposals`]). It is absent if
        /// pre-prepares are not signed, or if the signature follows later ([`Message::Shown`]).
        signature: Signature,
    },
    /// The sender has durably accepted the primary's assignment.
    Prepare {
        /// The view in which the votes were cast.
        view: View,
        /// The slots and digests voted for.
        votes: Vec<Vote>,
    },
    /// The sender has durably recorded that a quorum has accepted the assignment.
    Commit {
        /// The view in which the votes were cast.
        view: View,
        /// The slots and digests voted for.
        votes: Vec<Vote>,
    },
    /// Prepares or commits with a MAC for every member, sent to the primary, which counts and relays them.
    MacVotes(MacVotes),
    /// The votes of a quorum, relayed by the primary.
    Collected(Collected),
    /// The digest of the sender's state after a slot.
    Checkpoint {
        /// The checkpoint's slot and state digest.
        vote: Vote,
        /// The sender's signature over the group, slot and digest ([`signed_checkpoint`]).
        signature: Signature,
        /// Whether replicas take a snapshot of this state, so that others can fetch it.
        kept: bool,
    },
    /// The sender has left its view, and reports the values that may have been decided.
    ViewChange(Change),
    /// The new primary's proof that its view may begin.
    NewView(SharedView),
    /// The sender's progress. It lets the receiver resend what the sender lacks, and notice what it lacks
    /// itself.
    Status(Status),
    /// The status of a replica that has nothing to do and wants to quiesce, which means to stop its timers
    /// and messages. Needs feature level 3.
    Idle {
        status: Status,
        /// The sender does not know yet that the receiver is idle in the same state.
        wants_reply: bool,
    },
    /// Reports the values with which some slots were decided.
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
    /// The answer to `Want`. The receiver checks the values against the digests that it asked for.
    Have {
        /// The requested values.
        entries: Vec<Entry>,
    },
    /// A batch that its origin has authenticated. It is sent to the primary, and to the backups, which check
    /// that the primary orders it.
    Request {
        /// The batch to be ordered.
        batch: Batch,
    },
    /// The body of a large batch, which its origin sends to the backups. Needs feature level 6.
    Body {
        /// The batch, without its signature.
        batch: Batch,
    },
    /// A backup tells the primary of `view` that it keeps a body until the pre-prepare comes.
    Holds { view: View, body: BodyId },
    /// Requests a chunk of the state at a certified checkpoint: either of its manifest (the digests of its
    /// ranges), or of some of its ranges.
    ChunkRequest {
        /// The checkpoint's slot.
        slot: Slot,
        /// The chunk's byte offset within the requested data.
        offset: u64,
        /// Identifies the request. It increases whenever different data is requested.
        round: u64,
        /// The numbers of the ranges, as little-endian 32-bit integers. Empty to request the manifest.
        ranges: Body,
    },
    /// A chunk of the requested data: of a manifest, or of a sequence of ranges, each preceded by its length
    /// (32 bits).
    Chunk {
        /// The `round` of the request that this answers.
        round: u64,
        /// The checkpoint's slot.
        slot: Slot,
        /// The timestamp of the entry at `slot`.
        stamp: Stamp,
        /// The chunk's byte offset within the requested data.
        offset: u64,
        /// The total size of the requested data, in bytes.
        total: u64,
        /// The chunk's bytes. Empty if the sender does not have the state.
        body: Body,
    },
    /// A primary's assignments, with its signature. The message has three uses:
    ///
    /// - The primary sends it to sign assignments that it has made.
    /// - A backup sends it to a replica that reports a different assignment, to show what the primary signed.
    /// - A backup sends it to the primary without a signature, to ask for one.
    Shown {
        /// [`SignedProposals`], as bytes.
        proposals: Body,
    },
    /// Proof that a replica is Byzantine, which every receiver can verify.
    Accuse {
        /// An [`Accusation`], as bytes.
        proof: Body,
    },
    /// The sender has reached the end of its epoch.
    EpochVote(EpochVote),
    /// Proof of how an epoch began, for replicas that have not reached it yet.
    EpochCertificate(EpochCertificate),
    /// [`Message::Checkpoint`] in a post-quantum cluster.
    CosignedCheckpoint {
        /// The checkpoint's slot and state digest.
        vote: Vote,
        /// The sender's signatures over the group, slot and digest ([`signed_checkpoint`]).
        signature: HybridSignature,
        /// Whether the state has a snapshot.
        kept: bool,
    },
    /// [`Message::EpochVote`] in a post-quantum cluster.
    CosignedEpochVote(EpochVote, Cosignature),
}

impl Message {
    /// Returns a `Checkpoint`, or a `CosignedCheckpoint` if the signature has a post-quantum half.
    pub fn checkpoint(vote: Vote, signature: HybridSignature, kept: bool) -> Message {
        match signature.cosignature.is_none() {
            true => Message::Checkpoint { vote, signature: signature.classical, kept },
            false => Message::CosignedCheckpoint { vote, signature, kept },
        }
    }
    /// Returns an `EpochVote`, or a `CosignedEpochVote` if there is a cosignature.
    pub fn epoch_vote((epoch_vote, cosignature): (EpochVote, Cosignature)) -> Message {
        match cosignature.is_none() {
            true => Message::EpochVote(epoch_vote),
            false => Message::CosignedEpochVote(epoch_vote, cosignature),
        }
    }
}

/// A replica's progress (TOCS 2002, 5.2).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Status {
    /// The sender's view.
    pub view: View,
    /// True if the view has begun, and false during the change to it.
    pub active: bool,
    /// The newest stable checkpoint.
    pub stable: Slot,
    /// The newest executed slot.
    pub executed: Slot,
    /// Whether the receiver should send the bodies of missing values. The other replicas are asked only for
    /// digests.
    pub bodies: bool,
    /// Whether the sender finds the view's primary slow or unfair.
    pub complains: bool,
    /// Whether the sender wants votes directly from the voters, instead of relayed by the primary.
    pub directly: bool,
    /// Whether the sender is making steady progress, and sends this status only because it is due. The
    /// messages that it lacks are then already on their way.
    pub moves: bool,
    /// The voters whose votes the primary relayed in this view with MACs that the sender found invalid.
    pub bad_macs: NodeSet,
}

impl Status {
    /// Returns the status of a replica that is active in `view`, has no stable checkpoint, and sets no other
    /// flag.
    pub fn at(view: View, executed: Slot) -> Status {
        Status { view, active: true, executed, ..Status::default() }
    }
}

/// The records that a PBFT replica writes to its shard's log, besides compaction points.
#[derive(Clone, Debug, PartialEq)]
pub enum Note {
    /// The view that the replica has entered or is changing to. Only the newest record counts.
    View {
        view: View,
        /// Whether the view has begun.
        active: bool,
        /// The new-view with which the view began, or else the view-change that the replica signed. After a
        /// restart it must not sign a different one.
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
    /// A slot is decided, with a value that was fetched from other replicas.
    Learned {
        /// The decided value.
        entry: Entry,
    },
    /// This replica's state digest after a slot.
    Checkpoint {
        /// The checkpoint's slot and state digest.
        vote: Vote,
        /// Whether a quorum has reported the same digest.
        stable: bool,
        /// Whether replicas take a snapshot of this state.
        kept: bool,
    },
    /// The low water mark: a checkpoint that a quorum is known to have reached, although this replica may not
    /// have its state.
    Passed {
        /// The checkpoint's slot and state digest.
        vote: Vote,
    },
    /// Another epoch was entered.
    Epoch {
        /// The last slot of the previous epoch.
        since: Slot,
        /// An [`EpochCertificate`], as bytes.
        certificate: Body,
    },
}

impl Note {
    /// Returns the slot under which the log stores the note, which is normally the slot that it is about. A
    /// checkpoint or epoch note is stored one slot higher, so that it survives the compaction that it
    /// permits.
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

/// Returns the digest that identifies a value. It covers everything except the view, because the same value
/// may be decided in different views. It covers the body through the body's digest, so each node hashes a
/// batch only once.
pub fn digest(entry: &Entry) -> Digest {
    digest_with(entry, entry.body.digest())
}

fn digest_with(entry: &Entry, of_body: Digest) -> Digest {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 pbft value");
    // The term is zero in a correct value. Hash it anyway, so that a value that differs only in its term gets
    // another digest.
    hasher.update(&entry.term.0.to_le_bytes());
    hasher.update(&entry.slot.0.to_le_bytes());
    hasher.update(&entry.stamp.0.to_le_bytes());
    hasher.update(&[entry.kind as u8, entry.origin.node.0, entry.origin.lane]);
    hasher.update(&entry.origin.boot.to_le_bytes());
    hasher.update(&entry.sequence.to_le_bytes());
    hasher.update(&entry.min_pending.to_le_bytes());
    hasher.update(&of_body.0);
    // Omit the memory limit if there is none. Existing logs hold digests from before this field was added.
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

/// Returns whether any replica can validate the value by itself, because it is an empty entry or a signed
/// batch.
pub fn is_whole(proposal: &Proposal) -> bool {
    proposal.entry.kind == EntryKind::Empty || proposal.signature != Signature::NONE
}

/// Returns the digest that a primary signs for a pre-prepare.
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

/// Returns the digest that a replica signs for a checkpoint.
pub fn signed_checkpoint(group: GroupId, vote: &Vote) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key("quorate v1 pbft checkpoint");
    hasher.update(&group.0.to_le_bytes());
    hasher.update(&vote.slot.0.to_le_bytes());
    hasher.update(&vote.digest.0);
    *hasher.finalize().as_bytes()
}
