//! What a core asks of the outside: one lane a room. Data, not a trait: drained lane by lane, compared with `assert_eq!` in tests.

use super::bft::FaultProof;
use quorate_core::base::{Body, GroupId, Instant, JobId, NodeId, Slot, Stamp, Term, Ticket, View};
use quorate_core::wire::hop::Certified;
use quorate_core::wire::{Batch, Entry, Message, Record};

/// Whom a message is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The given peer only.
    One(NodeId),
    /// Every other member of the group.
    Others,
}

/// A message that wants to leave.
#[derive(Clone, Debug, PartialEq)]
pub struct Send {
    /// The group it is about.
    pub group: GroupId,
    /// The message's destination.
    pub to: Target,
    /// The write that this message speaks of: it must not leave before that write is durable.
    pub after: Option<Ticket>,
    /// The message to send.
    pub message: Message,
}

/// A slot whose content is decided. Dense and rising within a group.
#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The decided entry; its `slot` is one above the previous commit's.
    pub entry: Entry,
}

/// A misdeed of a peer. Counted, evidence kept; never an error of ours.
#[derive(Clone, Debug, PartialEq)]
pub struct Fault {
    /// The group in which the violation occurred.
    pub group: GroupId,
    /// The peer that violated the protocol.
    pub peer: NodeId,
    /// The kind of violation.
    pub kind: FaultKind,
}

/// Kinds of misdeeds, with the numbers that were compared.
#[derive(Clone, Debug, PartialEq)]
pub enum FaultKind {
    /// A message of a protocol that the group does not run.
    OtherProtocol,
    /// A message from a node that is no member of the group.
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
        /// The last that could have been sent.
        last: Slot,
    },
    /// Entries that are not consecutive, or whose terms fall.
    Disordered {
        /// The slot where it shows.
        slot: Slot,
    },
    /// A node assigns slots in a view that is not its own.
    NotPrimary {
        /// The view that the message names.
        view: View,
    },
    /// Something that must be signed and is not, or by another.
    BadSignature,
    /// A primary's stamp is too far ahead of this node's clock.
    StampAhead {
        /// The timestamp that the primary assigned.
        stamp: Stamp,
        /// This node's wall clock at that moment.
        clock: Stamp,
    },
    /// A primary's stamp is below its predecessor's.
    StampFalls {
        /// The slot where it shows.
        slot: Slot,
    },
    /// A primary's bound on memory is not the one that the group has agreed on.
    OtherBound {
        /// The slot where it shows.
        slot: Slot,
    },
    /// Much more than others say, and to no purpose. The host is asked to do without its link for a while.
    Floods {
        /// When it is heard again.
        until: Instant,
    },
    /// A vote or checkpoint that differs from an earlier one of the same node.
    Contradicts {
        /// The slot of the conflicting statements.
        slot: Slot,
    },
    /// Two signed words of one node in one place.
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
    /// It accuses another without proof.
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
    /// A piece of a snapshot that does not fit what came before.
    BadPiece {
        /// The chunk's offset, in bytes.
        offset: u64,
        /// The offset that was expected.
        expected: u64,
    },
    /// A step or a proposal that cannot be decoded, or that names the wrong member.
    Malformed,
    /// A shard that is too long, or whose Merkle proof does not match its position.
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

/// Reads whose slot is known: answer them from the store once it has applied `slot`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadAt {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The id of `Input::Read`.
    pub id: u64,
    /// The read index (Raft thesis 6.4).
    pub slot: Slot,
}

/// The store's digest is wanted as it is after `slot`, the newest committed; the answer is `Input::Digested`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DigestAt {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The slot after which the digest is taken.
    pub slot: Slot,
    /// The state at this slot is to be kept as a snapshot too.
    pub keep: bool,
}

/// Something to be read from disk for the core; the answer is `Input::Fetched`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskRead {
    /// The group that this belongs to.
    pub group: GroupId,
    /// Identifies the request; the answer repeats it.
    pub job: JobId,
    /// What to read from disk.
    pub fetch: Fetch,
}

/// What a core may want from disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fetch {
    /// Entries of the log from `from` on, at most `count` and `bytes` (but at least one).
    Entries {
        /// The first slot to read.
        from: Slot,
        /// The maximum number of entries to return.
        count: usize,
        /// Most bytes of bodies.
        bytes: usize,
    },
    /// A piece of the newest durable snapshot of the store.
    Chunk {
        /// Which snapshot; `None` for the newest.
        slot: Option<Slot>,
        /// Where the piece begins, in bytes.
        offset: u64,
        /// The maximum size of the chunk, in bytes.
        bytes: usize,
    },
    /// A piece of the outline of a durable snapshot, or of some of its ranges.
    Ranges {
        /// The last slot of the snapshot.
        slot: Slot,
        /// Their numbers, 32 bits each, little endian; none for the outline.
        ranges: Body,
        /// Where the piece begins, in bytes of what is wanted.
        offset: u64,
        /// The maximum size of the chunk, in bytes.
        bytes: usize,
    },
}

/// A piece of a leader's snapshot, for the store to keep and, when whole and verified, to become its state.
/// The answer to the last piece is `Input::Installed`.
#[derive(Clone, Debug, PartialEq)]
pub struct Install {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The snapshot's last slot.
    pub slot: Slot,
    /// The term of the entry at `slot`.
    pub term: Term,
    /// The timestamp of the entry at `slot`.
    pub stamp: Stamp,
    /// Where the piece begins, in bytes. 0 starts anew; otherwise it joins the previous piece.
    pub offset: u64,
    /// The snapshot's whole size in bytes.
    pub total: u64,
    /// The chunk's bytes.
    pub body: Body,
    /// Where the state is certified and the source not trusted: of what it is a piece.
    pub certified: Option<Certified>,
}

/// Something that this core certainly did not append.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The batch or reads that were refused.
    pub what: Refused,
    /// The reason for the refusal.
    pub why: RefusalKind,
}

/// A request that a core has refused.
#[derive(Clone, Debug, PartialEq)]
pub enum Refused {
    /// A batch, of whatever origin.
    Batch(Batch),
    /// The reads of `Input::Read`.
    Reads {
        /// The id of the `Input::Read`.
        id: u64,
    },
}

/// Why it was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RefusalKind {
    /// This core does not lead; ask `leader`, if known.
    NotLeader {
        /// Who leads, as far as is known.
        leader: Option<NodeId>,
    },
    /// Leadership is being handed over.
    Draining,
    /// More is in flight than `limits` allow.
    Overloaded,
    /// Its origin, a native client, must sign it.
    Unsigned,
    /// There is nothing to do: it is being ordered already, or nobody could believe that it is what it says.
    Void,
}

/// The lanes. One an engine shard, reused for ever.
#[derive(Clone, Default)]
pub struct Outbox {
    group: GroupId,
    /// To the gate, then `auth::seal`, then `net`.
    pub sends: Vec<Send>,
    /// To the log, in this order.
    pub records: Vec<Record>,
    /// Committed entries for the store.
    pub commits: Vec<Commit>,
    /// Protocol violations by peers, for the host to count.
    pub faults: Vec<Fault>,
    /// Evidence for the snapshot manager to persist.
    pub fault_proofs: Vec<FaultProof>,
    /// Reads for the store to answer.
    pub reads: Vec<ReadAt>,
    /// To the store, each after the commit of its slot.
    pub digests: Vec<DigestAt>,
    /// To the log or the keeper of snapshots.
    pub ships: Vec<DiskRead>,
    /// To the keeper of snapshots.
    pub installs: Vec<Install>,
    /// Back to the route.
    pub refuse: Vec<Refusal>,
    last_ticket: Ticket,
}

impl Outbox {
    /// Says whose lanes these are until the next call.
    pub fn enter(&mut self, group: GroupId) {
        self.group = group;
    }
    /// The group that is being stepped.
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }
    /// A message that speaks of nothing unwritten.
    pub(crate) fn send(&mut self, to: Target, message: impl Into<Message>) {
        self.sends.push(Send { group: self.group, to, after: None, message: message.into() });
    }
    /// A message that must not leave before `ticket` is durable.
    pub(crate) fn send_after(&mut self, ticket: Ticket, to: Target, message: impl Into<Message>) {
        assert!(ticket <= self.last_ticket);
        self.sends.push(Send { group: self.group, to, after: Some(ticket), message: message.into() });
    }
    /// Something to be written; what speaks of it waits for the ticket.
    pub fn append(&mut self, record: Record) -> Ticket {
        self.records.push(record);
        self.last_ticket.0 += 1;
        self.last_ticket
    }
    /// The ticket of the newest record, of any group.
    pub fn last_ticket(&self) -> Ticket {
        self.last_ticket
    }
    /// A slot is decided.
    pub fn commit(&mut self, entry: Entry) {
        self.commits.push(Commit { group: self.group, entry });
    }
    /// A peer misbehaved.
    pub(crate) fn fault(&mut self, peer: NodeId, kind: FaultKind) {
        self.faults.push(Fault { group: self.group, peer, kind });
    }
    /// There is proof that a replica lies.
    pub(crate) fn report_proof(&mut self, proof: FaultProof) {
        self.fault_proofs.push(proof);
    }
    /// Reads may be answered at `slot`.
    pub fn read_at(&mut self, id: u64, slot: Slot) {
        self.reads.push(ReadAt { group: self.group, id, slot });
    }
    /// The store's digest is wanted after `slot`, and perhaps a snapshot.
    pub(crate) fn digest(&mut self, slot: Slot, keep: bool) {
        self.digests.push(DigestAt { group: self.group, slot, keep });
    }
    /// Something is wanted from disk.
    pub(crate) fn ship(&mut self, job: JobId, fetch: Fetch) {
        self.ships.push(DiskRead { group: self.group, job, fetch });
    }
    /// A piece of a snapshot is to be kept.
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
    /// A piece of the outline or of ranges of a state that is believed only if it has a certified digest.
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
    /// Something was certainly not appended.
    pub fn refuse(&mut self, what: Refused, why: RefusalKind) {
        self.refuse.push(Refusal { group: self.group, what, why });
    }
}
