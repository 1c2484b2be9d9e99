//! The values that a node's agents pass to each other over rings. Agents never call or name each other.
//!
//! ```text
//! rx -> open: Incoming       open -> replica: Opened     take -> replica: Demand      replica -> log: Stored
//! replica -> store: Decided  replica, store -> seal: Outgoing   seal -> tx: SealedFrame   store, replica, take -> reply: Answer
//! rx -> seal: SealLink       rx -> tx: SendLink
//! ```

use super::compare::{Command, Report};
use super::frame::Lane;
use super::members::Voices;
use super::sealer::Sealed;
use super::{Entry, Message};
use crate::base::{
    Body, Digest, GroupId, Instant, JobId, NodeId, NodeSet, Number, Origin, ReadMode, Slot, Stamp, Term,
    Ticket,
};
use crate::crypto::DirectionKeys;
use bytes::Bytes;

pub use super::opened::Opened;

/// What a state says beside its records, and a core that has not executed what made it must know.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StateHead {
    /// The group's members, as [`super::members::Members`] encodes them; empty where they were never changed.
    pub members: Body,
    /// The last batch of each origin that took effect.
    pub settled: Vec<(Origin, u64)>,
}

/// One life of the connection to a peer. Rises; never reused by a process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct LinkId(pub u64);

/// rx -> open: what came in over links.
#[derive(Debug)]
pub enum Incoming {
    /// A link is up: what it brings is opened with these keys.
    Up {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The new link, which replaces any earlier link to this peer.
        link: LinkId,
        /// For what the peer says.
        keys: DirectionKeys,
    },
    /// A whole frame, of which only the length is checked.
    Frame {
        /// The peer at the other end.
        peer: NodeId,
        /// The link that it came over.
        link: LinkId,
        /// The frame's bytes, aligned to 16 bytes.
        frame: Bytes,
    },
    /// The link is gone.
    Down {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The link that was closed.
        link: LinkId,
    },
}

/// rx -> seal: to whom something can be said.
#[derive(Debug)]
pub enum SealLink {
    /// A link is up.
    Up {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The new link, which replaces any earlier link to this peer.
        link: LinkId,
        /// For what this node says.
        keys: DirectionKeys,
    },
    /// The link is gone.
    Down {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The link that was closed.
        link: LinkId,
    },
}

/// rx -> tx: where frames go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendLink {
    /// A link is up, and nothing is being sent over it.
    Up {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The new link, which replaces any earlier link to this peer.
        link: LinkId,
        /// The driver's name for its socket. Both agents of the network live on one core, since sockets belong to a driver.
        socket: u32,
    },
    /// The link is gone: its socket is about to be closed, nothing may be sent over it.
    Down {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The link that was closed.
        link: LinkId,
    },
}

/// seal -> tx: a frame that is ready to leave. It leaves or its link ends: `seal` has counted it.
#[derive(Debug)]
pub struct SealedFrame {
    /// The destination node.
    pub peer: NodeId,
    /// The link whose keys sealed it.
    pub link: LinkId,
    /// The priority queue in which the frame waits.
    pub lane: Lane,
    /// The encoded and authenticated frame.
    pub sealed: Sealed,
}

/// rx -> whoever tells operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkEvent {
    /// A link is up.
    Up {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The peer's address.
        address: String,
    },
    /// A link is gone.
    Down {
        /// The peer at the other end of the link.
        peer: NodeId,
        /// The reason, as text for operators.
        why: String,
    },
    /// A connection came to nothing. Told once until the reason changes.
    Refused {
        /// A peer, or the address of a stranger.
        who: String,
        /// The reason, and which side refused.
        why: String,
    },
}

/// What flows back from the network, one set a peer. Each is a number whose latest value counts.
#[derive(Clone, Debug, Default)]
pub struct PeerNumbers {
    /// Rises each time the link comes up anew or something for the peer was dropped: what was sent before may be lost. To the replica.
    pub lost: Number,
    /// Bytes of sealed frames that have left `tx`, over all links. To `seal`, which bounds what waits.
    pub left: Number,
    /// The last link that brought a frame that could not be opened. To `rx`, which closes it.
    pub refused: Number,
    /// The last link over which nothing more could be sent. To `rx`, which closes it.
    pub stalled: Number,
    /// Until when the replica wants no link to it, for it has flooded (`base::Instant`). To `rx`.
    pub barred: Number,
    /// The highest feature level that the peer supports; 0 while there is no link. From `rx`.
    pub level: Number,
    /// The peer's wall clock minus this node's monotonic clock, in milliseconds, wrapping; 0 while it is unknown.
    pub clock_offset: Number,
    /// The peer's incarnation on its latest link. Set before any `position` of that incarnation.
    pub incarnation: Number,
    /// The highest durable log position that the peer has reported.
    pub position: Number,
    /// The generation of the node that `incarnation` and `position` were seen of (`members::MemberId`).
    pub generation: Number,
}

impl PeerNumbers {
    /// The peer's wall clock at `now`, if it is known.
    pub fn clock(&self, now: Instant) -> Option<Stamp> {
        let offset = self.clock_offset.get();
        (offset != 0).then(|| Stamp(offset.wrapping_add(now.millis())))
    }
    /// The peer's wall clock showed `clock` at `now`.
    pub fn set_clock(&self, now: Instant, clock: Stamp) {
        self.clock_offset.set(clock.0.wrapping_sub(now.millis()));
    }
    /// Forgets what was seen of an earlier holder of the peer's position.
    pub fn follow_generation(&self, generation: u32) {
        if self.generation.get() < generation.into() {
            self.position.set(0);
            self.incarnation.set(0);
            self.generation.set(generation.into());
        }
    }
    /// The last incarnation and log position that were seen of the peer. The position is read first, so it is never of a later incarnation.
    pub fn seen(&self) -> (u64, u64) {
        let position = self.position.get();
        (self.incarnation.get(), position)
    }
}

/// What a leader knows of another member, for whoever tells clients and operators. From the replica; about every 50 ms.
#[derive(Clone, Debug, Default)]
pub struct FollowerNumbers {
    /// Its log agrees, durably, up to this slot.
    pub matched: Number,
    /// When it was last heard, by this node's clock (`base::Instant`).
    pub heard: Number,
    /// 1 while it is sent a snapshot, for the log no longer has what it needs.
    pub restored: Number,
}

/// replica -> seal: a message that is free to leave. Those of one turn for one peer share a frame.
#[derive(Clone, Debug, PartialEq)]
pub struct Outgoing {
    /// The destination node.
    pub to: NodeId,
    /// The group it is about.
    pub group: GroupId,
    /// The message to send.
    pub message: Message,
}

/// take -> replica: what clients of this node want.
#[derive(Clone, Debug, PartialEq)]
pub enum Demand {
    /// Selects the group of the values that follow (`wire::grouped`).
    Group(GroupId),
    /// Commands that change something, and reads that must follow them on their connection.
    Write {
        /// Numbers the lane's batches, from 1, without holes: it becomes the batch's sequence.
        sequence: u64,
        /// The commands, in `resp::batch` form.
        body: Body,
        /// Upper bound of the logical bytes by which the commands can make the store grow.
        growth: u64,
        /// When it left the front. While it is with the front: when its first command came.
        left: Instant,
    },
    /// Commands that only read.
    Read {
        /// Numbers the lane's reads, from 1, without holes.
        id: u64,
        /// The commands, in `resp::batch` form.
        body: Bytes,
    },
    /// Like `Read`, in another mode than the linearizable one. Both share their numbers.
    ReadAs {
        /// See `Read::id`.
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

/// replica -> store: what has been decided, in the order of the group's log.
#[derive(Clone, Debug, PartialEq)]
pub enum Decided {
    /// The next entry.
    Commit {
        /// The group that this belongs to.
        group: GroupId,
        /// Its slot is one above the last.
        entry: Entry,
        /// When it was seen to be committed.
        at: Instant,
        /// Its origin has said that it waits for no reply to it any more.
        is_answered: bool,
    },
    /// A native client asks what the store holds now.
    Ask {
        /// The group that is read from.
        group: GroupId,
        /// The client that sent the read.
        origin: Origin,
        /// What its reply is to name.
        id: u64,
        /// The commands, in `resp::batch` form.
        body: Bytes,
    },
    /// A native client has sent a batch again: it may have missed the replies.
    Again {
        /// The group that ordered the batch.
        group: GroupId,
        /// The client that sent the batch.
        origin: Origin,
        /// The batch's sequence number.
        sequence: u64,
    },
    /// The state's digest is wanted as it is after `slot`, the newest of those before: say it as `Digested`.
    Digest {
        /// The group that this belongs to.
        group: GroupId,
        /// The slot after which the digest is taken.
        slot: Slot,
        /// A snapshot is to be made of this state.
        keep: bool,
    },
    /// Answer these reads as soon as `slot` is applied.
    Read {
        /// The group that is read from.
        group: GroupId,
        /// The id of the `Demand::Read`.
        id: u64,
        /// The read index.
        slot: Slot,
        /// The commands, in `resp::batch` form.
        body: Bytes,
    },
}

/// store -> replica: a digest that was asked for by `Decided::Digest`. The core asks for few at a time, so the ring is never full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Digested {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The last slot applied to the digested state.
    pub slot: Slot,
    /// Of the whole state, the slot's stamp and the sessions included.
    pub digest: Digest,
}

/// store, replica, take -> reply: something for clients. The sequence and id are those of `Demand`.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// Selects the group of the values that follow (`wire::grouped`).
    Group(GroupId),
    /// The replies to a batch's commands, one after another; `ends[i]` is where the i-th ends.
    Write {
        /// The batch's sequence number.
        sequence: u64,
        /// The replies, encoded as RESP.
        replies: Bytes,
        /// The end offset in `replies` of each command's reply.
        ends: Vec<u32>,
        /// When the replies were produced.
        made: Instant,
        /// In which epoch the batch took effect; none in that of the group's first members, whom no state names.
        voices: Option<Voices>,
    },
    /// The replies to reads.
    Read {
        /// The id of the `Demand::Read`.
        id: u64,
        /// The replies, encoded as RESP.
        replies: Bytes,
        /// The end offset in `replies` of each command's reply.
        ends: Vec<u32>,
    },
    /// No replies will come for this batch: each of its commands gets this error.
    WriteFailed {
        /// The batch's sequence number.
        sequence: u64,
        /// The reason for the failure.
        why: Failure,
    },
    /// A leader's snapshot brought the effects of this front's batches up to `sequence`, or went past them, without their replies:
    /// those that have no answer yet are indeterminate.
    Superseded {
        /// The highest sequence number affected.
        sequence: u64,
    },
    /// What another replica says that the replies to a batch are.
    Vouched {
        /// The batch's sequence number.
        sequence: u64,
        /// The replica that attests to the replies.
        from: NodeId,
        /// In which epoch it took effect there.
        epoch: u64,
        /// The digest of the replies.
        digest: Digest,
    },
    /// No replies will come for these reads.
    ReadFailed {
        /// The id of the `Demand::Read`.
        id: u64,
        /// The reason for the failure.
        why: Failure,
    },
}

/// Why commands have no reply. All but `Indeterminate` say that nothing was appended; a read may be told any.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// No leader within `write_wait`, or none that could prove that it leads: `-CLUSTERDOWN`.
    NoLeader,
    /// More in flight than the limits allow: `-OVERLOADED`.
    Overloaded,
    /// The memory bound: `-OOM`.
    OutOfMemory,
    /// The disk of the leader's log, or of this node's, is full: `-OVERLOADED`.
    DiskFull,
    /// It may have been appended, and may yet take effect: `-INDETERMINATE`.
    Indeterminate,
    /// A read: what it must see is decided, and did not come to this node within `write_wait`: `-TRYAGAIN`.
    Behind,
    /// A bounded read: the replica could not confirm within `write_wait` that it is recent enough: `-STALE`.
    Stale,
    /// A local read: the replica has just started, and has not learnt within `write_wait` what is committed: `-LOADING`.
    Recovering,
    /// The replica's state differs from the others', and is being repaired: `-TRYAGAIN`.
    Repairing,
    /// Other replicas say, as many as one of which must be correct, that the replies are others than this node's: `-UNVERIFIED`.
    Unverified,
    /// The node is going down and the commands were not appended: `-CLUSTERDOWN`.
    Draining,
    /// The group was dropped, or this shard has not started it yet. The commands were not appended: `-TRYAGAIN`.
    NoGroup,
    /// This node is a witness, and has no state machine: `-ERR`.
    Witness,
}

/// replica -> log: a record as bytes, with a group, a kind and a place.
#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    /// Its ticket; rises by one a record.
    pub ticket: Ticket,
    /// The group that this belongs to.
    pub group: GroupId,
    /// The record's kind, which tells the log how to index it (see `wire::record`).
    pub kind: RecordKind,
    /// The slot, for kinds that have one.
    pub place: Slot,
    /// A flat head, at most `META_MAX` bytes.
    pub meta: Meta,
    /// The payload that follows the header.
    pub body: Body,
}

/// Largest head of a record, in bytes.
pub const META_MAX: usize = 80;

/// A short byte string in place.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    len: u8,
    bytes: [u8; META_MAX],
}
impl Meta {
    /// Copies `bytes`, at most `META_MAX`.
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

/// What a record does to the group's places.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum RecordKind {
    /// Has no place; the newest of its group and kind counts.
    Vote = 1,
    /// Cuts the group's places at `place` and above, then stands at `place`.
    Entry = 2,
    /// Places at and below `place` are no longer needed.
    Floor = 3,
    /// As `Floor`, and places above are void.
    Reset = 4,
    /// Stands at `place` beside whatever stands there, until a floor reaches it.
    Note = 5,
    /// As `Vote`, for a group whose protocol has views.
    View = 6,
    /// As `Note`; the newest at its place can be read back (`LogFetch`).
    Value = 7,
    /// The group is gone for good: none of its records is needed any more, and none follows.
    Drop = 8,
}

/// replica -> log: old entries are wanted.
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
    /// Most bytes of bodies (but at least one entry).
    pub bytes: usize,
}

/// log -> replica: what a `LogFetch` has found.
#[derive(Clone, Debug, PartialEq)]
pub struct LogFetched {
    /// The id of the request that this answers.
    pub job: JobId,
    /// The group that is read from.
    pub group: GroupId,
    /// Consecutive records of entries or values from the place asked for; empty when it has left the log.
    pub records: Vec<Stored>,
}

/// Names a snapshot of a group's state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotId {
    /// The group that this belongs to.
    pub group: GroupId,
    /// The last slot that it holds.
    pub slot: Slot,
    /// The term of the entry at `slot`.
    pub term: Term,
    /// The timestamp of the entry at `slot`.
    pub stamp: Stamp,
}

/// Of which state a piece is, and which part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certified {
    /// The state's digest, which enough replicas have signed.
    pub digest: Digest,
    /// The numbers of the ranges, 32 bits each, little endian; none for the outline.
    pub ranges: Body,
}

/// store, replica -> keeper: snapshots to be kept, pieces of a leader's snapshot, pieces wanted.
#[derive(Clone, Debug, PartialEq)]
pub enum Keep {
    /// Selects the group of the values that follow (`wire::grouped`).
    Group(GroupId),
    /// The log has durably dropped this group: delete its snapshots.
    Drop(GroupId),
    /// A snapshot of the own store begins.
    Begin(SnapshotId),
    /// Like `Begin`, for a temporary snapshot that the protocol does not learn of.
    Export(SnapshotId),
    /// Something for the comparison of replicas, or for a requested snapshot.
    Report(Report),
    /// The next bytes of the snapshot.
    Chunk(Bytes),
    /// It is whole: make it durable, say `Kept::Snapshotted`.
    End,
    /// A piece of a leader's snapshot: stage it; when whole and verified make it durable, hand it to the store, say `Kept::Installed`.
    Piece {
        /// The snapshot that the chunk belongs to.
        id: SnapshotId,
        /// Where the piece begins, in bytes. 0 starts anew.
        offset: u64,
        /// The snapshot's whole size in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
    },
    /// A piece of a certified state from a source that is not trusted: of its outline, or of ranges that were wanted. Say `Kept::Wanted`
    /// when it is whole and more is missing, `Kept::Poisoned` when it is not what was certified; when nothing is missing make the
    /// state a durable snapshot, hand it to the store, say `Kept::Installed`.
    Range {
        /// The certified state that the chunk belongs to.
        id: SnapshotId,
        /// Where the piece begins, in bytes. 0 starts anew.
        offset: u64,
        /// The whole size of what was wanted, in bytes.
        total: u64,
        /// The chunk's bytes.
        body: Body,
        /// The certified values against which the chunk is verified.
        certified: Certified,
    },
    /// A piece of the outline of a durable snapshot, or of its ranges, is wanted: say `Kept::Fetched`.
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
    /// Proof that a replica lies: make it durable, tell operators.
    Proof {
        /// The replica that is proved faulty.
        accused: NodeId,
        /// The proof's kind, in a word.
        kind: &'static str,
        /// The encoded proof.
        proof: Body,
    },
    /// A piece of the newest durable snapshot is wanted: say `Kept::Fetched`.
    Fetch {
        /// Identifies the request; the answer repeats it.
        job: JobId,
        /// The group that is read from.
        group: GroupId,
        /// Which snapshot; `None` for the newest.
        slot: Option<Slot>,
        /// The chunk's offset, in bytes.
        offset: u64,
        /// The maximum size of the chunk, in bytes.
        bytes: usize,
    },
}

/// keeper -> replica: results from the snapshot manager.
#[derive(Clone, Debug, PartialEq)]
pub enum Kept {
    /// A snapshot of the own store is durable.
    Snapshotted {
        /// The snapshot that became durable.
        id: SnapshotId,
        /// The snapshot's size, in bytes.
        bytes: u64,
    },
    /// A leader's snapshot is durable, and has been handed to the store whole.
    Installed {
        /// The snapshot that was installed.
        id: SnapshotId,
        /// The snapshot's size, in bytes.
        bytes: u64,
        /// What a core must know of it.
        head: StateHead,
    },
    /// Pieces of a leader's snapshot did not come to the disk (a full ring, a full disk, damage): they are wanted again from `next`
    /// on, where 0 means anew.
    Rewound {
        /// The snapshot being received.
        id: SnapshotId,
        /// Everything below is staged, in bytes.
        next: u64,
    },
    /// These ranges of a certified state are wanted next.
    Wanted {
        /// The state being transferred.
        id: SnapshotId,
        /// The ranges wanted, encoded as in `Certified::ranges`.
        ranges: Body,
    },
    /// What came of a certified state is not what was certified: it is wanted again, from another source.
    Poisoned {
        /// The state that failed verification.
        id: SnapshotId,
    },
    /// A message for the snapshot managers of other nodes (`forward::Message::Compare`).
    Send {
        /// The group that it is about.
        group: GroupId,
        /// The destination nodes.
        to: NodeSet,
        /// The encoded message.
        body: Body,
    },
    /// The group's state is about to be repaired, so another replica should lead.
    StepDown(GroupId),
    /// The piece that was wanted; `None` when that snapshot is no longer there.
    Fetched {
        /// The id of the request that this answers.
        job: JobId,
        /// The group that is read from.
        group: GroupId,
        /// Which snapshot, its size, where the piece begins, and the piece.
        piece: Option<(SnapshotId, u64, u64, Body)>,
    },
}

/// keeper -> store: the state that a leader's snapshot brings, or that an own one is wanted.
#[derive(Clone, Debug, PartialEq)]
pub enum Load {
    /// Selects the group of the values that follow (`wire::grouped`).
    Group(GroupId),
    /// A state begins; the present one stays in force until `End`.
    Begin(SnapshotId),
    /// Like `Begin`, for a state that replaces a divergent one of the same slot.
    Repair(SnapshotId),
    /// Something for the comparison of replicas, or for a requested snapshot.
    Command(Command),
    /// The next bytes of the snapshot.
    Chunk(Bytes),
    /// It is whole and verified: it becomes the store's state if it is newer.
    End,
    /// The newest snapshot cannot be read any more: whoever needs one needs another, however little has come since.
    Wanted,
}
