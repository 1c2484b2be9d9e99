//! The values that a node's *agents*, the stages of its pipeline, pass to each other over ring buffers.
//! Agents never call or name each other.
//!
//! ```text
//! rx -> open: Incoming       open -> replica: Opened     take -> replica: Demand      replica -> log: Stored
//! replica -> store: Decided  replica, store -> seal: Outgoing   seal -> tx: SealedFrame   store, replica, take -> reply: Answer
//! rx -> seal: SealLink       rx -> tx: SendLink
//! ```
//!
//! `rx` and `tx` receive from and send to peers. `open` verifies incoming frames, and `seal` authenticates
//! outgoing ones. `take` parses client commands and `reply` sends the results; together they are a *front
//! end*. `replica` runs the consensus cores, `log` writes the write-ahead log, and `store` applies committed
//! entries. The snapshot manager exchanges [`Keep`], [`Kept`] and [`Load`] with the replica and the store.
//!
//! A *link* is an authenticated connection to a peer, and a *slot* is a log index. The *origin* of a batch is
//! the front end or native client that submitted it. An *incarnation* is one run of a node's process. A
//! *certified* state is one whose digest a quorum has signed. It is transferred in *ranges*, which are
//! numbered parts with one Merkle leaf each.

use super::compare::{Command, Report};
use super::frame::Priority;
use super::members::VoterSet;
use super::sealer::Sealed;
use super::{Entry, Message};
use crate::base::{
    Body, Digest, GroupId, Instant, JobId, NodeId, NodeSet, Origin, ReadMode, SharedCounter, Slot, Stamp,
    Term, Ticket,
};
use crate::crypto::DirectionKeys;
use bytes::Bytes;

pub use super::opened::Opened;

/// The metadata of a snapshot. A core that installs the snapshot needs it, because it has not seen the entries that produced the state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SnapshotMeta {
    /// The group's members, as [`super::members::Members`] encodes them. It is empty if they have never changed.
    pub members: Body,
    /// For each origin, the sequence number of its last batch that took effect.
    pub settled: Vec<(Origin, u64)>,
}

/// Identifies one connection to a peer. Ids increase, and a process never reuses one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct LinkId(pub u64);

/// rx -> open: frames from peers, and changes of the links that carry them.
#[derive(Debug)]
pub enum Incoming {
    /// A link is established. Its frames are verified with these keys.
    Up {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The new link, which replaces any earlier link to this peer.
        link: LinkId,
        /// The keys for the frames that the peer sends.
        keys: DirectionKeys,
    },
    /// A complete frame. Only its length has been checked.
    Frame {
        /// The peer at the other end.
        peer: NodeId,
        /// The link on which the frame arrived.
        link: LinkId,
        /// The frame's bytes, aligned to 16 bytes.
        frame: Bytes,
    },
    /// The link is closed.
    Down {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The link that was closed.
        link: LinkId,
    },
}

/// rx -> seal: changes of the links on which frames can be sent.
#[derive(Debug)]
pub enum SealLink {
    /// A link is established.
    Up {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The new link, which replaces any earlier link to this peer.
        link: LinkId,
        /// The keys for the frames that this node sends.
        keys: DirectionKeys,
    },
    /// The link is closed.
    Down {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The link that was closed.
        link: LinkId,
    },
}

/// rx -> tx: changes of the sockets to which frames are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendLink {
    /// A link is established, and no send is in progress on it.
    Up {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The new link, which replaces any earlier link to this peer.
        link: LinkId,
        /// The I/O driver's handle of the socket. A socket belongs to one driver, so `rx` and `tx` share a thread.
        socket: u32,
    },
    /// The link is closed. Its socket is about to be closed too, so nothing more may be sent on it.
    Down {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The link that was closed.
        link: LinkId,
    },
}

/// seal -> tx: a frame that is ready to be sent. It has used up a value of the link's frame counter, so `tx` must send it or close the
/// link.
#[derive(Debug)]
pub struct SealedFrame {
    /// The destination node.
    pub peer: NodeId,
    /// The link whose keys authenticated the frame.
    pub link: LinkId,
    /// The priority queue in which the frame waits.
    pub priority: Priority,
    /// The encoded and authenticated frame.
    pub sealed: Sealed,
}

/// rx -> the event log: changes of links that operators should see.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkEvent {
    /// A link is established.
    Up {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The peer's address.
        address: String,
    },
    /// A link is closed.
    Down {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The reason, as text for operators.
        why: String,
    },
    /// A connection attempt has failed. It is reported again only when the reason changes.
    Refused {
        /// The peer, or the remote address if the connection was not authenticated.
        who: String,
        /// The reason, and which side refused.
        why: String,
    },
}

/// The feedback about one peer that flows between the network agents and the replica. Each field is a shared counter, of which only the
/// latest value matters.
#[derive(Clone, Debug, Default)]
pub struct PeerCounters {
    /// Increases when the link is reestablished or a message for the peer is dropped, so earlier messages may be lost. The replica reads
    /// it.
    pub lost: SharedCounter,
    /// The bytes of frames that have left `tx`, summed over all links to the peer. `seal` reads it to bound the backlog.
    pub left: SharedCounter,
    /// The last link that delivered an invalid frame. `rx` reads it and closes that link.
    pub refused: SharedCounter,
    /// The last link on which nothing more could be sent. `rx` reads it and closes that link.
    pub stalled: SharedCounter,
    /// The time (`base::Instant`) until which the replica blocks the peer for flooding. `rx` reads it and allows no link until then.
    pub blocked_until: SharedCounter,
    /// The highest feature level that the peer supports, or 0 while there is no link. `rx` writes it.
    pub level: SharedCounter,
    /// The peer's wall clock minus this node's monotonic clock, in milliseconds and wrapping. It is 0 while unknown.
    pub clock_offset: SharedCounter,
    /// The peer's incarnation on its latest link. It is set before any `position` of that incarnation.
    pub incarnation: SharedCounter,
    /// The highest durable log position that the peer has reported.
    pub position: SharedCounter,
    /// The generation of the member that `incarnation` and `position` describe. It counts the earlier members
    /// with the same node id (`members::MemberId`).
    pub generation: SharedCounter,
}

impl PeerCounters {
    /// The peer's wall clock at `now`, if it is known.
    pub fn clock(&self, now: Instant) -> Option<Stamp> {
        let offset = self.clock_offset.get();
        (offset != 0).then(|| Stamp(offset.wrapping_add(now.millis())))
    }
    /// Records that the peer's wall clock showed `clock` at `now`.
    pub fn set_clock(&self, now: Instant, clock: Stamp) {
        self.clock_offset.set(clock.0.wrapping_sub(now.millis()));
    }
    /// Resets `incarnation` and `position` if a new member has replaced the one that they describe.
    pub fn follow_generation(&self, generation: u32) {
        if self.generation.get() < generation.into() {
            self.position.set(0);
            self.incarnation.set(0);
            self.generation.set(generation.into());
        }
    }
    /// Returns the peer's last known incarnation and log position. The position is read first, so it never belongs to a later incarnation.
    pub fn seen(&self) -> (u64, u64) {
        let position = self.position.get();
        (self.incarnation.get(), position)
    }
}

/// A follower's replication progress as its leader sees it, for reports to clients and operators. The replica updates it about every 50 ms.
#[derive(Clone, Debug, Default)]
pub struct FollowerCounters {
    /// The last slot up to which the follower's durable log matches the leader's (Raft's `matchIndex`).
    pub matched: SharedCounter,
    /// When the follower last replied, by this node's clock (`base::Instant`).
    pub heard: SharedCounter,
    /// It is 1 while the follower is sent a snapshot, because the entries that it needs have been compacted.
    pub restored: SharedCounter,
}

/// replica -> seal: a message that may be sent now. The messages for one peer from one pass of the event loop
/// share a frame.
#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    /// The destination node.
    pub to: NodeId,
    /// The group that the message belongs to.
    pub group: GroupId,
    /// The message to send.
    pub message: Message,
}

/// take -> replica: a request from this node's clients.
#[derive(Clone, Debug, PartialEq)]
pub enum Demand {
    /// Selects the group of the values that follow (`wire::grouped`).
    Group(GroupId),
    /// A batch of writes. It also holds the reads that must follow a write of their connection.
    Write {
        /// The batch's sequence number. Each front end numbers its batches consecutively from 1.
        sequence: u64,
        /// The commands, in `resp::batch` form.
        body: Body,
        /// An upper bound of the logical bytes by which the commands can grow the store.
        growth: u64,
        /// When the batch left the front end. While the front end still holds the batch, this is when its
        /// first command arrived.
        left: Instant,
    },
    /// A batch of linearizable reads.
    Read {
        /// The batch's id. Each front end numbers its batches of reads consecutively from 1.
        id: u64,
        /// The commands, in `resp::batch` form.
        body: Bytes,
    },
    /// Like `Read`, in a mode other than linearizable. Both take their ids from the same sequence.
    ReadAs {
        /// The batch's id, from the same sequence as `Read::id`.
        id: u64,
        /// The commands, in `resp::batch` form.
        body: Bytes,
        /// How recent the state must be.
        mode: ReadMode,
    },
}

impl Demand {
    /// A batch of reads in any mode.
    #[inline]
    pub fn read(id: u64, body: Bytes, mode: ReadMode) -> Demand {
        match mode {
            ReadMode::Linearizable => Demand::Read { id, body },
            mode => Demand::ReadAs { id, body, mode },
        }
    }
}

/// replica -> store: committed entries and other work for the store, in the order of the group's log.
#[derive(Clone, Debug, PartialEq)]
pub enum Decided {
    /// The next committed entry.
    Commit {
        /// The group that this belongs to.
        group: GroupId,
        /// The entry. Its slot directly follows that of the previous one.
        entry: Entry,
        /// When the replica learned that the entry is committed.
        at: Instant,
        /// Whether the entry's origin has reported that it no longer waits for the replies.
        is_answered: bool,
    },
    /// A native client's read of the store's current state, which is not ordered through the log.
    Ask {
        /// The group that is read from.
        group: GroupId,
        /// The client that sent the read.
        origin: Origin,
        /// Identifies the read; the reply repeats it.
        id: u64,
        /// The commands, in `resp::batch` form.
        body: Bytes,
    },
    /// A native client has retransmitted a batch, so it may have missed the replies.
    Again {
        /// The group that ordered the batch.
        group: GroupId,
        /// The client that sent the batch.
        origin: Origin,
        /// The batch's sequence number.
        sequence: u64,
    },
    /// Requests the digest of the state after `slot`, which is the last entry before this value. The store answers with `Digested`.
    Digest {
        /// The group that this belongs to.
        group: GroupId,
        /// The slot after which the digest is taken.
        slot: Slot,
        /// Whether the store must also take a snapshot of this state.
        keep: bool,
    },
    /// Reads that the store answers as soon as it has applied `slot`.
    Read {
        /// The group that is read from.
        group: GroupId,
        /// The id of the `Demand::Read`.
        id: u64,
        /// The read index.
        slot: Slot,
        /// Whether their mode allows an old state, in which keys may not have expired yet.
        allows_stale: bool,
        /// The commands, in `resp::batch` form.
        body: Bytes,
    },
}

/// store -> replica: results and requests. A group has few of them outstanding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feedback {
    /// Answers `Decided::Digest`.
    Digested(Digested),
    /// A read needs an entry with a newer timestamp. The replica submits a marker (`compaction::Marker`),
    /// which is an entry without commands.
    MarkerWanted {
        /// The group that is read from.
        group: GroupId,
        /// The time of the request. The marker's number is at least this.
        at: Instant,
    },
}

/// The digest that `Decided::Digest` requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Digested {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The last slot applied to the digested state.
    pub slot: Slot,
    /// The digest of the whole state, including the slot's timestamp and the session table.
    pub digest: Digest,
}

/// store, replica, take -> reply: the outcome of a client request. Sequence numbers and ids are those of the `Demand`.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// Selects the group of the values that follow (`wire::grouped`).
    Group(GroupId),
    /// The concatenated replies to a batch of writes.
    Write {
        /// The batch's sequence number.
        sequence: u64,
        /// The replies, encoded as RESP.
        replies: Bytes,
        /// The end offset in `replies` of each command's reply.
        ends: Vec<u32>,
        /// When the replies were produced.
        made: Instant,
        /// The epoch in which the batch took effect, with its voters. It is `None` in the initial epoch, whose members no state records.
        voices: Option<VoterSet>,
    },
    /// The concatenated replies to a batch of reads.
    Read {
        /// The id of the `Demand::Read`.
        id: u64,
        /// The replies, encoded as RESP.
        replies: Bytes,
        /// The end offset in `replies` of each command's reply.
        ends: Vec<u32>,
    },
    /// A batch of writes has failed. Each of its commands gets this error.
    WriteFailed {
        /// The batch's sequence number.
        sequence: u64,
        /// The reason for the failure.
        why: Failure,
    },
    /// An installed snapshot includes or has skipped this front end's batches up to `sequence`, but lacks their replies. The outcome of
    /// those that are still unanswered is indeterminate.
    Superseded {
        /// The highest sequence number affected.
        sequence: u64,
    },
    /// Another replica's attestation of the replies to a batch.
    Vouched {
        /// The batch's sequence number.
        sequence: u64,
        /// The replica that attests to the replies.
        from: NodeId,
        /// The epoch in which the batch took effect on that replica.
        epoch: u64,
        /// The digest of the replies.
        digest: Digest,
    },
    /// A batch of reads has failed.
    ReadFailed {
        /// The id of the `Demand::Read`.
        id: u64,
        /// The reason for the failure.
        why: Failure,
    },
}

/// Why commands have failed. Every variant but `Indeterminate` guarantees that nothing was appended to the log. A read can get any of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// Within `write_wait` there was no leader, or none that could confirm its leadership: `-CLUSTERDOWN`.
    NoLeader,
    /// More requests are in flight than the limits allow: `-OVERLOADED`.
    Overloaded,
    /// The memory limit is reached: `-OOM`.
    OutOfMemory,
    /// The disk that holds the leader's log, or this node's, is full: `-OVERLOADED`.
    DiskFull,
    /// The batch may have been appended, and may still take effect: `-INDETERMINATE`.
    Indeterminate,
    /// The entries that a read must see are committed, but did not reach this node within `write_wait`: `-TRYAGAIN`.
    Behind,
    /// For a read with bounded staleness, the replica could not confirm within `write_wait` that it is recent enough: `-STALE`.
    Stale,
    /// For a local read, the replica has just started and has not learned the commit index within `write_wait`: `-LOADING`.
    Recovering,
    /// The replica's state differs from the others', and is being repaired: `-TRYAGAIN`.
    Repairing,
    /// So many replicas attest to replies other than this node's that at least one of them is correct: `-UNVERIFIED`.
    Unverified,
    /// The node is shutting down, and the commands were not appended: `-CLUSTERDOWN`.
    Draining,
    /// The group was dropped, or this shard has not started it yet. The commands were not appended: `-TRYAGAIN`.
    NoGroup,
    /// This node is a witness, and has no state machine: `-ERR`.
    Witness,
}

/// replica -> log: an encoded record, with its group, kind and slot.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    /// The record's sequence number, by which the log reports durability. It increases by one with each record.
    pub ticket: Ticket,
    /// The group that this belongs to.
    pub group: GroupId,
    /// The record's kind, which tells the log how to index it (see `wire::record`).
    pub kind: RecordKind,
    /// The slot, for kinds that have one.
    pub place: Slot,
    /// The record's encoded header, of at most `META_MAX` bytes.
    pub meta: Meta,
    /// The payload that follows the header.
    pub body: Body,
}

/// The maximum size of a record's header, in bytes.
pub const META_MAX: usize = 80;

/// A record's header, stored inline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    len: u8,
    bytes: [u8; META_MAX],
}
impl Meta {
    /// Copies `bytes`, which must be no longer than `META_MAX`.
    pub fn new(bytes: &[u8]) -> Meta {
        assert!(bytes.len() <= META_MAX);
        let mut meta = Meta { len: bytes.len() as u8, bytes: [0; META_MAX] };
        meta.bytes[..bytes.len()].copy_from_slice(bytes);
        meta
    }
    /// Returns the encoded header.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len as usize]
    }
}
impl std::fmt::Debug for Meta {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "[{} B]", self.len)
    }
}

/// How a record changes its group's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum RecordKind {
    /// Has no slot. Only the group's newest record of this kind is needed.
    Vote = 1,
    /// Truncates the group's log from slot `place` on, and then occupies that slot.
    Entry = 2,
    /// Advances the compaction index: the slots up to and including `place` are no longer needed.
    Floor = 3,
    /// Like `Floor`, and also discards all later slots.
    Reset = 4,
    /// Is kept at slot `place`, in addition to the other records there, until that slot is compacted.
    Note = 5,
    /// Like `Vote`, for a group whose protocol has views.
    View = 6,
    /// Like `Note`, but the newest one at each slot can be read back (`LogFetch`).
    Value = 7,
    /// Deletes the group permanently. None of its records is needed any more, and no more follow.
    Drop = 8,
}

/// replica -> log: a request to read old entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogFetch {
    /// Identifies the request; the answer repeats it.
    pub job: JobId,
    /// The group that is read from.
    pub group: GroupId,
    /// The first slot to read.
    pub from: Slot,
    /// The maximum number of entries to return.
    pub count: usize,
    /// The maximum total size of the bodies. At least one entry is returned, whatever its size.
    pub bytes: usize,
}

/// log -> replica: the result of a `LogFetch`.
#[derive(Clone, Debug, PartialEq)]
pub struct LogFetched {
    /// The id of the request that this answers.
    pub job: JobId,
    /// The group that is read from.
    pub group: GroupId,
    /// Consecutive `Entry` or `Value` records from the requested slot on. It is empty if that slot has been compacted.
    pub records: Vec<Stored>,
}

/// Identifies a snapshot of a group's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotId {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The last slot that the snapshot holds.
    pub slot: Slot,
    /// The term of the entry at `slot`.
    pub term: Term,
    /// The timestamp of the entry at `slot`.
    pub stamp: Stamp,
}

/// Identifies the certified state that a chunk belongs to, and the part of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certified {
    /// The state's digest, which enough replicas have signed.
    pub digest: Digest,
    /// The indexes of the ranges, as little-endian 32-bit integers. It is empty for the list of the state's Merkle leaves.
    pub ranges: Body,
}

/// store, replica -> snapshot manager: local snapshots to write, chunks of another replica's snapshot, and requests to read chunks.
#[derive(Clone, Debug, PartialEq)]
pub enum Keep {
    /// Selects the group of the values that follow (`wire::grouped`).
    Group(GroupId),
    /// The log has durably dropped this group, so its snapshots are to be deleted.
    Drop(GroupId),
    /// Begins a snapshot of the local store.
    Begin(SnapshotId),
    /// Like `Begin`, for a temporary snapshot that the protocol does not learn of.
    Export(SnapshotId),
    /// A message about the comparison of replicas, or about a requested snapshot.
    Report(Report),
    /// The next bytes of the snapshot.
    Chunk(Bytes),
    /// Ends the snapshot. The manager makes it durable and answers with `Kept::Snapshotted`.
    End,
    /// A chunk of the leader's snapshot, which the manager stages. Once the snapshot is complete and verified, the manager makes it
    /// durable, passes it to the store and answers with `Kept::Installed`.
    PeerChunk {
        /// The snapshot that the chunk belongs to.
        id: SnapshotId,
        /// The chunk's offset, in bytes. An offset of 0 restarts the transfer.
        offset: u64,
        /// The snapshot's whole size in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
    },
    /// A chunk of a certified state from an untrusted source: part of its Merkle leaves, or of the requested ranges. When that part is
    /// complete, the manager answers with `Kept::Wanted` if more ranges are missing, or with `Kept::Poisoned` if the data does not match
    /// the certified digest. If nothing is missing, it makes the state a durable snapshot, passes it to the store and answers with
    /// `Kept::Installed`.
    Range {
        /// The certified state that the chunk belongs to.
        id: SnapshotId,
        /// The chunk's offset, in bytes. An offset of 0 restarts the transfer.
        offset: u64,
        /// The total size of the requested part, in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
        /// The certified values against which the chunk is verified.
        certified: Certified,
    },
    /// Requests a chunk of a durable snapshot's Merkle leaves, or of some of its ranges. The manager answers with `Kept::Fetched`.
    FetchRange {
        /// Identifies the request; the answer repeats it.
        job: JobId,
        /// The group that is read from.
        group: GroupId,
        /// The last slot of the snapshot.
        slot: Slot,
        /// The ranges wanted, encoded as in `Certified::ranges`.
        ranges: Body,
        /// The chunk's offset, in bytes.
        offset: u64,
        /// The maximum size of the chunk, in bytes.
        bytes: usize,
    },
    /// Proof that a replica is Byzantine. The manager makes it durable and reports it to operators.
    Proof {
        /// The replica that is proved faulty.
        accused: NodeId,
        /// One word that names the kind of proof.
        kind: &'static str,
        /// The encoded proof.
        proof: Body,
    },
    /// Requests a chunk of a durable snapshot. The manager answers with `Kept::Fetched`.
    Fetch {
        /// Identifies the request; the answer repeats it.
        job: JobId,
        /// The group that is read from.
        group: GroupId,
        /// The last slot of the snapshot, or `None` for the newest snapshot.
        slot: Option<Slot>,
        /// The chunk's offset, in bytes.
        offset: u64,
        /// The maximum size of the chunk, in bytes.
        bytes: usize,
    },
}

/// snapshot manager -> replica: results and requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Kept {
    /// A snapshot of the local store is durable.
    Snapshotted {
        /// The snapshot that became durable.
        id: SnapshotId,
        /// The snapshot's size, in bytes.
        bytes: u64,
    },
    /// The leader's snapshot is durable, and all of it has been passed to the store.
    Installed {
        /// The snapshot that was installed.
        id: SnapshotId,
        /// The snapshot's size, in bytes.
        bytes: u64,
        /// The snapshot's membership and client sessions.
        meta: SnapshotMeta,
    },
    /// Chunks of the leader's snapshot did not reach the disk, because of a full ring, a full disk or corruption. The transfer must resume
    /// at `next`, where 0 restarts it.
    Rewound {
        /// The snapshot being received.
        id: SnapshotId,
        /// The byte offset below which all chunks are staged.
        next: u64,
    },
    /// The transfer of a certified state needs these ranges next.
    Wanted {
        /// The state being transferred.
        id: SnapshotId,
        /// The ranges wanted, encoded as in `Certified::ranges`.
        ranges: Body,
    },
    /// The data received for a certified state does not match its certified digest. It must be fetched again from another source.
    Poisoned {
        /// The state that failed verification.
        id: SnapshotId,
    },
    /// A message for the snapshot managers of other nodes (`forward::Message::Compare`).
    Send {
        /// The group that the message belongs to.
        group: GroupId,
        /// The destination nodes.
        to: NodeSet,
        /// The encoded message.
        body: Body,
    },
    /// The group's state is about to be repaired, so another replica should lead.
    StepDown(GroupId),
    /// The answer to `Keep::Fetch` or `Keep::FetchRange`.
    Fetched {
        /// The id of the request that this answers.
        job: JobId,
        /// The group that is read from.
        group: GroupId,
        /// The snapshot, its size, the chunk's offset and the chunk's bytes. It is `None` if the snapshot no longer exists.
        chunk: Option<(SnapshotId, u64, u64, Body)>,
    },
}

/// snapshot manager -> store: a snapshot to install, or a request to take one.
#[derive(Clone, Debug, PartialEq)]
pub enum Load {
    /// Selects the group of the values that follow (`wire::grouped`).
    Group(GroupId),
    /// Begins a new state. The current one stays in use until `End`.
    Begin(SnapshotId),
    /// Like `Begin`, for a state that replaces a divergent one of the same slot.
    Repair(SnapshotId),
    /// A message about the comparison of replicas, or about a requested snapshot.
    Command(Command),
    /// The next bytes of the snapshot.
    Chunk(Bytes),
    /// The new state is complete and verified. It replaces the store's state if it is newer.
    End,
    /// The newest snapshot has become unreadable. The store must take another one, however few entries it has applied since.
    Wanted,
}
