//! All hard limits in one place: the bounds on memory use, and on what a peer or client may request.
//!
//! A derived limit is a sum, with a comment on each term. Relations between limits that other code relies on
//! are asserted at compile time, at the end of the file. Limits that both ends of a peer connection must
//! agree on are part of the configuration fingerprint (`Resolved::fingerprint`).
//!
//! A *batch* is the commands of one log entry, and a *body* is an opaque payload such as a batch. A *frame*
//! holds the messages that are sent to a peer together. A command that does not fit a batch is *staged*: it
//! is replicated in several chunks before it runs.

use crate::base::NodeId;

pub const KIB: usize = 1024;
pub const MIB: usize = 1024 * KIB;

// ---- cluster ------------------------------------------------------------------------------------------------

/// Members of a cluster. Their ids run from 1 to this value, so that a set of nodes fits one `u64`
/// (`base::NodeSet`).
pub const NODES_MAX: usize = 63;

/// Returns whether `node` is the id of a client and not of a member. Client ids are 64 to 127 and 192 to 254;
/// `catalog::clients` assigns them.
pub fn is_client(node: NodeId) -> bool {
    (NODES_MAX + 1..=NODES_MAX + CLIENTS_MAX).contains(&usize::from(node.0 % 128)) && node.0 != u8::MAX
}
/// Returns whether `id` is a native client in a group other than group 1. In those groups, the client ids 64
/// to 126 stand for nodes that submit batches as clients.
pub fn is_native(id: NodeId) -> bool {
    2 * NODES_MAX < usize::from(id.0) && is_client(id)
}
/// Native clients of a cluster. Their ids follow those of the members.
pub const CLIENTS_MAX: usize = 64;
/// Cores of a node's data plane.
pub const CORES_MAX: usize = 64;

// ---- messages and frames
// ------------------------------------------------------------------------------------

/// Bytes of the longest argument that fits a batch. From feature level 3 on, longer values are staged in chunks.
pub const BULK_BYTES_MAX: usize = MIB;
/// Bytes of one batch of commands: the body of one entry. A command that does not fit is staged.
pub const BATCH_BYTES_MAX: usize =
    // the largest argument
    BULK_BYTES_MAX
    // the command's other arguments: key, options
    + 64 * KIB;
/// Bytes of an argument that is not a stored value, such as a key. A command that fits a batch is not checked, so any key that it can
/// create must be valid in longer commands too.
pub const ARGUMENT_BYTES_MAX: usize = BATCH_BYTES_MAX;
/// Bytes of the fixed-size headers of a message or log record, without the entries that it carries.
pub(crate) const HEADER_BYTES_MAX: usize = 128;
/// Bytes that an entry adds to a frame besides its body: a fixed-size header and a row in the frame's table
/// of bodies.
pub(crate) const ENTRY_BYTES_MAX: usize = 144;
/// Bytes of one snapshot chunk.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 256 * KIB;
/// The snapshot ranges (parts of a state that are verified one by one) that one message may request.
pub const RANGES_MAX: usize = 1024;
/// The initial window of a snapshot transfer in Raft and Paxos: the bytes that are sent without an
/// acknowledgement, until the sender has learned that the link can carry more.
pub const CHUNK_WINDOW_BYTES_FIRST: u64 = 1 << 20;
/// Bytes of bodies in one append past its first entry, whatever `raft.append_bytes_max` says.
pub const APPEND_BYTES_MAX: usize = 768 * KIB;
/// Bytes of the largest frame. A receiver closes the connection if a frame is longer.
pub const FRAME_BYTES_MAX: usize = 2 * MIB;
/// Bytes of a PBFT new-view. It must fit one message and one log record. So must a proof of misbehaviour that
/// contains it.
pub const NEW_VIEW_BYTES_MAX: usize = FRAME_BYTES_MAX - 16 * KIB;
/// The target size of a frame, in bytes. A frame that has reached it takes no more messages, so later traffic
/// on the link waits behind at most this many bytes, unless a single message is larger.
pub const FRAME_BYTES_AIM: usize = 256 * KIB;
/// Bytes of received frames that wait for verification, and of verified frames whose messages wait for the
/// replica. While a disk or a core is busy, this limit stops the node from reading ever more from a fast
/// peer.
pub const INCOMING_BYTES_MAX: usize = 64 * MIB;
/// Messages in one frame.
pub const FRAME_MESSAGES_MAX: usize = 1024;
/// Bodies in one frame, and therefore entries in one append. Bodies and headers are passed to the kernel in
/// one vectored write, which takes at most 1,024 buffers.
pub const FRAME_BODIES_MAX: usize = 512;
/// The longest message: an append of as many entries as a frame has bodies.
const LARGEST_APPEND_BYTES: usize =
    // the headers of the frame and of the message
    2 * HEADER_BYTES_MAX
    // the headers of the entries
    + FRAME_BODIES_MAX * ENTRY_BYTES_MAX
    // the body of the first entry, which may be a full batch
    + BATCH_BYTES_MAX
    // the bodies of the other entries
    + APPEND_BYTES_MAX;

// ---- the log ------------------------------------------------------------------------------------------------

/// The alignment that direct I/O requires of offsets and lengths, in bytes (`io::driver::ALIGN`).
pub const BLOCK_BYTES: usize = 4096;
/// Bytes of one record on disk.
pub(crate) const RECORD_BYTES_MAX: usize =
    // the record's header and the entry's header
    2 * HEADER_BYTES_MAX
    // the entry's body
    + BATCH_BYTES_MAX
    // padding at both ends of the write that holds it
    + 2 * BLOCK_BYTES;
/// The smallest segment (one file of the log), in bytes. A record never spans two segments.
pub const SEGMENT_BYTES_MIN: usize = 4 * MIB;
/// The largest segment, in bytes. An offset in a segment must fit 32 bits.
pub const SEGMENT_BYTES_MAX: usize = 1024 * MIB;

// ---- clients ------------------------------------------------------------------------------------------------

/// Connections of clients to a node, whatever `client.connections_max` says.
pub const CONNECTIONS_MAX: usize = 65_536;
/// The longest value that APPEND and SETRANGE may make below feature level 3, in bytes. Longer values are
/// stored in chunks.
pub const VALUE_BYTES_MAX: usize = 2 * MIB;
/// Longest value, in bytes, whatever `client.bulk_bytes_max` says.
pub const LARGE_VALUE_BYTES_MAX: usize = 256 * MIB;
/// Bytes of a staged command without its large values. Every replica copies them in one step.
pub const STAGED_COMMAND_BYTES_MAX: usize = 64 * MIB;
/// Arguments of a staged command, whatever `client.arguments_max` says.
pub const STAGED_ARGUMENTS_MAX: usize = 1 << 20;
/// Bytes of the reply to one command, without its large values; longer ones are errors that say so.
pub const REPLY_BYTES_MAX: usize = 32 * MIB;
/// Bytes of the replies that may be in production at one time, over all connections. Further commands wait.
/// It is twice the longest reply, so that such a reply need not wait until no other is in production.
pub const REPLIES_MADE_MAX: usize = 2 * REPLY_BYTES_MAX;
/// Bytes of the replies to one batch. Front ends stay within `REPLIES_MADE_MAX` as far as they can predict
/// the length of replies. A value that grows in the meantime can make the replies longer, up to this limit.
pub const BATCH_REPLIES_MAX: usize = REPLIES_MADE_MAX + REPLY_BYTES_MAX;
/// Bytes of replies in one message between nodes. Below feature level 4, this also bounds the replies to a
/// batch that a node has forwarded to a group of which it is not a member.
pub const FORWARDED_REPLIES_MAX: usize = FRAME_BYTES_MAX - 16 * KIB;
/// Largest frame to a native client: the replies to one batch are one message.
pub(crate) const REPLY_FRAME_BYTES_MAX: usize = BATCH_REPLIES_MAX + FRAME_BYTES_MAX;
/// Arguments of a command that is not staged: counted in 16 bits in a batch.
pub const ARGUMENTS_MAX: usize = 65_535;

// ---- registered memory --------------------------------------------------------------------------------------

/// The memory that a node on one core registers with io_uring, which locks it in RAM. Twenty nodes must fit
/// the 8 MiB that an unprivileged user may lock.
pub(crate) const REGISTERED_BYTES_MAX: usize = 384 * KIB;

// Relations between the limits that other code relies on.
const _: () = assert!(NODES_MAX < 64, "a set of nodes is one word");
const _: () = assert!(LARGEST_APPEND_BYTES <= FRAME_BYTES_MAX, "any append fits a frame of its own");
const _: () =
    assert!(SNAPSHOT_CHUNK_BYTES_MAX + KIB <= FRAME_BYTES_MAX, "any snapshot chunk fits in one frame");
const _: () = assert!(FRAME_BYTES_AIM <= FRAME_BYTES_MAX, "a frame is closed before it is too long");
const _: () = assert!(RECORD_BYTES_MAX <= SEGMENT_BYTES_MIN, "a record fits the smallest segment");
const _: () = assert!(SEGMENT_BYTES_MAX <= u32::MAX as usize, "a position in a segment is 32 bits");
const _: () = assert!(SEGMENT_BYTES_MIN.is_multiple_of(BLOCK_BYTES), "segments are whole blocks");
const _: () = assert!(BATCH_REPLIES_MAX <= 1 << 30, "a position in the replies to a batch is 32 bits");
const _: () = assert!(ARGUMENTS_MAX <= u16::MAX as usize, "arguments are counted in 16 bits");
const _: () = assert!(20 * REGISTERED_BYTES_MAX <= 8 * MIB, "twenty nodes fit a user's memlock");
