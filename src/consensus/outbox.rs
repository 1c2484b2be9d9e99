//! [`Outbox`]: the output of a protocol core, with one queue per destination. It is plain data and not a trait, so the driver drains it queue by queue, and tests compare it with `assert_eq!`.
//!
//! Each log record gets a *ticket*, an increasing sequence number by which the log reports durability. A
//! *slot* is a log index, and the *store* applies committed entries. A *certified* state is one whose digest
//! a quorum has signed; it is transferred in numbered *ranges*.

use super::bft::FaultProof;
use quorate_core::base::{Body, GroupId, Instant, JobId, NodeId, Slot, Stamp, Term, Ticket, View};
use quorate_core::wire::hop::Certified;
use quorate_core::wire::{Batch, Entry, Message, Record};

/// The recipients of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The given peer only.
    One(NodeId),
    /// Every other member of the group.
    Others,
}

/// An outgoing message.
#[derive(Clone, Debug, PartialEq)]
pub struct Send {
    pub group: GroupId,
    pub to: Target,
    /// The log write that this message depends on. The message must not be sent before that write is durable.
    pub after: Option<Ticket>,
    pub message: Message,
}

/// A committed entry. Within a group, commits have consecutive slots.
#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    pub group: GroupId,
    /// The decided entry; its `slot` is one above the previous commit's.
    pub entry: Entry,
}

/// A protocol violation by a peer. The driver counts it and keeps the evidence. It is never an error of this
/// replica.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// The group in which the violation occurred.
    pub group: GroupId,
    /// The peer that violated the protocol.
    pub peer: NodeId,
    pub kind: FaultKind,
}

/// The kinds of protocol violations, with the values that were compared.
#[derive(Clone, Debug, PartialEq)]
pub enum FaultKind {
    /// A message of a protocol that the group does not run.
    OtherProtocol,
    /// A message from a node that is not a member of the group.
    NotMember,
    /// Two leaders in one term.
    SecondLeader {
        /// The term that has two leaders.
        term: Term,
    },
    /// An append that contradicts a committed entry.
    RewritesCommitted {
        /// The slot that was to be rewritten.
        slot: Slot,
        /// This replica's commit index.
        commit: Slot,
    },
    /// An acknowledgement of an entry that was never sent.
    AcknowledgesUnsent {
        /// The slot that the peer acknowledged.
        slot: Slot,
        /// The last slot that could have been sent.
        last: Slot,
    },
    /// Entries that are not consecutive, or whose terms decrease.
    Disordered {
        /// The first offending slot.
        slot: Slot,
    },
    /// A node assigns slots in a view of which it is not the primary.
    NotPrimary {
        /// The view that the message names.
        view: View,
    },
    /// A required signature is missing or is by the wrong key.
    BadSignature,
    /// A primary's timestamp is too far ahead of this node's clock.
    StampAhead {
        /// The timestamp that the primary assigned.
        stamp: Stamp,
        /// This node's wall clock at that moment.
        clock: Stamp,
    },
    /// A primary's timestamp is below that of the previous entry.
    StampFalls {
        /// The offending slot.
        slot: Slot,
    },
    /// A primary's memory limit is not the one that the group has agreed on.
    OtherBound {
        /// The offending slot.
        slot: Slot,
    },
    /// A peer sends far more useless messages than the others. The driver is asked to block its connection
    /// for a while.
    Floods {
        /// When the block ends.
        until: Instant,
    },
    /// A vote or checkpoint that differs from an earlier one of the same node.
    Contradicts {
        /// The slot of the conflicting statements.
        slot: Slot,
    },
    /// Two conflicting statements that one node has signed for the same view and slot.
    Equivocates {
        /// The view that the message names.
        view: View,
        /// The slot of the conflicting statements.
        slot: Slot,
    },
    /// A view-change that a correct replica would not send.
    BadViewChange {
        /// The view that the message names.
        view: View,
    },
    /// A new-view whose view-changes do not allow its view to begin.
    BadNewView {
        /// The view that the message names.
        view: View,
    },
    /// A peer accuses another replica without a valid proof.
    Slanders,
    /// A transferred state that is not the certified one.
    PoisonedState {
        /// The slot of the certified state.
        slot: Slot,
    },
    /// This node's state is not the one that a quorum has.
    StateDiverges {
        /// The slot at which the digests differ.
        slot: Slot,
    },
    /// A snapshot chunk that does not continue the earlier chunks.
    BadPiece {
        /// The chunk's offset, in bytes.
        offset: u64,
        /// The offset that was expected.
        expected: u64,
    },
    /// A message, such as a HoneyBadgerBFT step or proposal, that cannot be decoded or that names the wrong
    /// member.
    Malformed,
    /// An erasure-coded shard of a proposal that is too long, or whose Merkle proof does not match its
    /// position.
    InvalidShard,
    /// The shards of a proposal are not the encoding of any value.
    InvalidEncoding,
    /// A proposal that is not a valid ciphertext for its epoch and proposer.
    InvalidCiphertext,
    /// A share of a coin or of a decryption that does not verify.
    InvalidShare,
    /// Two different steps of a broadcast or an agreement, where one is allowed.
    ConflictingSteps,
}

/// Reads whose read index is known. The store answers them once it has applied `slot`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadAt {
    pub group: GroupId,
    /// The id of `Input::Read`.
    pub id: u64,
    /// The read index (Raft thesis 6.4).
    pub slot: Slot,
}

/// A request for the digest of the store's state after `slot`, the newest committed slot. The answer is
/// `Input::Digested`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestAt {
    pub group: GroupId,
    /// The slot after which the digest is taken.
    pub slot: Slot,
    /// Whether the store must also take a snapshot of this state.
    pub keep: bool,
}

/// An asynchronous disk read for the core. The answer is `Input::Fetched`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskRead {
    pub group: GroupId,
    /// Identifies the request; the answer repeats it.
    pub job: JobId,
    pub fetch: Fetch,
}

/// The data that a core can read from disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// Log entries from `from` on, within the limits `count` and `bytes`. At least one entry is returned.
    Entries {
        /// The first slot to read.
        from: Slot,
        /// The maximum number of entries to return.
        count: usize,
        /// The maximum total size of the bodies, in bytes.
        bytes: usize,
    },
    /// A chunk of a durable snapshot of the store.
    Chunk {
        /// The snapshot's last slot, or `None` for the newest snapshot.
        slot: Option<Slot>,
        /// The chunk's offset, in bytes.
        offset: u64,
        /// The maximum size of the chunk, in bytes.
        bytes: usize,
    },
    /// A chunk of a durable snapshot's manifest (the digests of its ranges), or of some of its ranges.
    Ranges {
        /// The last slot of the snapshot.
        slot: Slot,
        /// The numbers of the ranges, as little-endian 32-bit integers. Empty to read the manifest.
        ranges: Body,
        /// The chunk's byte offset within the requested data.
        offset: u64,
        /// The maximum size of the chunk, in bytes.
        bytes: usize,
    },
}

/// A received chunk of another replica's snapshot. Once the snapshot is complete and verified, it replaces
/// the store's state. The answer to the last chunk is `Input::Installed`.
#[derive(Clone, Debug, PartialEq)]
pub struct Install {
    pub group: GroupId,
    /// The snapshot's last slot.
    pub slot: Slot,
    /// The term of the entry at `slot`.
    pub term: Term,
    /// The timestamp of the entry at `slot`.
    pub stamp: Stamp,
    /// The chunk's offset, in bytes. An offset of 0 restarts the transfer. Any other chunk continues the
    /// previous one.
    pub offset: u64,
    /// The snapshot's whole size in bytes.
    pub total: u64,
    /// The chunk's bytes.
    pub body: Body,
    /// If the source is not trusted: the certified digest against which the chunk is verified, and the ranges
    /// that the chunk belongs to.
    pub certified: Option<Certified>,
}

/// A request that this core has refused, and has certainly not appended.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    pub group: GroupId,
    /// The batch or reads that were refused.
    pub what: Refused,
    pub why: RefusalKind,
}

/// A request that a core has refused.
#[derive(Clone, Debug, PartialEq)]
pub enum Refused {
    /// A batch from any origin.
    Batch(Batch),
    /// The reads of `Input::Read`.
    Reads {
        /// The id of the `Input::Read`.
        id: u64,
    },
}

/// Why a request was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusalKind {
    /// This replica is not the leader. Retry at `leader`, if one is known.
    NotLeader {
        /// The leader, if one is known.
        leader: Option<NodeId>,
    },
    /// Leadership is being handed over.
    Draining,
    /// More requests are in flight than `limits` allow.
    Overloaded,
    /// The batch's origin, a native client, must sign it.
    Unsigned,
    /// The batch is ignored, because it is already being ordered or cannot be authenticated.
    Void,
}

/// The output queues. Each shard has one outbox, which it reuses for all its groups and for every pass of its
/// event loop.
#[derive(Clone, Default)]
pub struct Outbox {
    group: GroupId,
    /// Outgoing messages. Each waits until its ticket is durable, and then goes to `auth::seal` and `net`.
    pub sends: Vec<Send>,
    /// Records for the log, to be written in this order.
    pub records: Vec<Record>,
    /// Committed entries for the store.
    pub commits: Vec<Commit>,
    /// Protocol violations by peers, for the driver to count.
    pub faults: Vec<Fault>,
    /// Evidence for the snapshot manager to persist.
    pub fault_proofs: Vec<FaultProof>,
    /// Reads for the store to answer.
    pub reads: Vec<ReadAt>,
    /// Digest requests for the store. Each must follow the commit of its slot.
    pub digests: Vec<DigestAt>,
    /// Disk reads for the log or the snapshot manager.
    pub ships: Vec<DiskRead>,
    /// Received snapshot chunks for the snapshot manager.
    pub installs: Vec<Install>,
    /// Refused batches and reads, for the node's request routing.
    pub refuse: Vec<Refusal>,
    last_ticket: Ticket,
}

impl Outbox {
    /// Sets the group to which all output belongs until the next call.
    pub fn enter(&mut self, group: GroupId) {
        self.group = group;
    }
    /// The group that is being stepped.
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }
    /// Queues a message that does not depend on any pending write.
    pub(crate) fn send(&mut self, to: Target, message: impl Into<Message>) {
        self.sends.push(Send { group: self.group, to, after: None, message: message.into() });
    }
    /// Queues a message that must not be sent before `ticket` is durable.
    pub(crate) fn send_after(&mut self, ticket: Ticket, to: Target, message: impl Into<Message>) {
        assert!(ticket <= self.last_ticket);
        self.sends.push(Send { group: self.group, to, after: Some(ticket), message: message.into() });
    }
    /// Queues a record for the log, and returns its ticket. Messages that depend on the record must wait for
    /// that ticket.
    pub fn append(&mut self, record: Record) -> Ticket {
        self.records.push(record);
        self.last_ticket.0 += 1;
        self.last_ticket
    }
    /// The ticket of the newest record, of any group.
    pub fn last_ticket(&self) -> Ticket {
        self.last_ticket
    }
    /// Passes a committed entry to the store.
    pub fn commit(&mut self, entry: Entry) {
        self.commits.push(Commit { group: self.group, entry });
    }
    /// Reports a protocol violation by `peer`.
    pub(crate) fn fault(&mut self, peer: NodeId, kind: FaultKind) {
        self.faults.push(Fault { group: self.group, peer, kind });
    }
    /// Reports proof that a replica is Byzantine.
    pub(crate) fn report_proof(&mut self, proof: FaultProof) {
        self.fault_proofs.push(proof);
    }
    /// Reports that the reads `id` have the read index `slot`.
    pub fn read_at(&mut self, id: u64, slot: Slot) {
        self.reads.push(ReadAt { group: self.group, id, slot });
    }
    /// Requests the store's digest after `slot`, and with `keep` also a snapshot.
    pub(crate) fn digest(&mut self, slot: Slot, keep: bool) {
        self.digests.push(DigestAt { group: self.group, slot, keep });
    }
    /// Requests an asynchronous disk read.
    pub(crate) fn ship(&mut self, job: JobId, fetch: Fetch) {
        self.ships.push(DiskRead { group: self.group, job, fetch });
    }
    /// Passes a received snapshot chunk to the snapshot manager.
    pub(crate) fn install(
        &mut self,
        slot: Slot,
        term: Term,
        stamp: Stamp,
        offset: u64,
        total: u64,
        body: Body,
    ) {
        let (group, certified) = (self.group, None);
        self.installs.push(Install { group, slot, term, stamp, offset, total, body, certified });
    }
    /// Like `install`, for a chunk of the manifest or of ranges of a state that is accepted only if it
    /// matches its certified digest.
    pub(crate) fn install_certified(
        &mut self,
        slot: Slot,
        stamp: Stamp,
        offset: u64,
        total: u64,
        body: Body,
        certified: Certified,
    ) {
        let (group, term, certified) = (self.group, Term::ZERO, Some(certified));
        self.installs.push(Install { group, slot, term, stamp, offset, total, body, certified });
    }
    /// Reports a refused request, which has certainly not been appended.
    pub fn refuse(&mut self, what: Refused, why: RefusalKind) {
        self.refuse.push(Refusal { group: self.group, what, why });
    }
}
