//! The errors of commands, in the words that clients know from Redis, and the errors of corrupt snapshots.
//!
//! Replicas compare the commands' error texts and keep them in their state (`last_replies`). Changing one
//! needs a new feature level.

use quorate_core::base::Digest;
use quorate_core::wire::hop::SnapshotId;
use std::borrow::Cow;

/// Why a command was refused. `Display` is the text of the error reply.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CommandError {
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    #[error(
        "OOM command not allowed when used memory > 'store.ram_bytes' on a third of this group's nodes. Delete keys, raise that \
         setting, or add nodes."
    )]
    OutOfRam,
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("ERR value is not an integer or out of range")]
    NotInteger,
    #[error("ERR hash value is not an integer")]
    HashValueNotInteger,
    #[error("ERR increment or decrement would overflow")]
    IncrementOverflow,
    #[error("ERR decrement would overflow")]
    DecrementOverflow,
    #[error("ERR invalid expire time in '{0}' command")]
    ExpireTime(&'static str),
    #[error("ERR offset is out of range")]
    Offset,
    #[error("ERR string exceeds maximum allowed size (proto-max-bulk-len)")]
    TooLong,
    #[error(
        "ERR comparing this pattern with names so long takes too long; use a shorter pattern, or a smaller COUNT"
    )]
    Pattern,
    #[error("ERR invalid cursor")]
    Cursor,
    #[error("ERR Unsupported option {0}")]
    ExpireOption(String),
    #[error("ERR NX and XX, GT or LT options at the same time are not compatible")]
    ExpireNxWithOthers,
    #[error("ERR GT and LT options at the same time are not compatible")]
    ExpireGtAndLt,
    #[error("ERR the reply exceeds {limit} bytes; ask for less at once (HSCAN, SCAN, fewer keys)")]
    ReplyTooLong { limit: usize },
    #[error(
        "TRYAGAIN the replies to what was sent together exceed {limit} bytes; this command changed nothing"
    )]
    RepliesTooLong { limit: usize },
    #[error(
        "INDETERMINATE the command took effect, but the replies to what was sent together exceed {limit} bytes; read before you send it again"
    )]
    ReplyLost { limit: usize },
    #[error("ERR command '{0}' writes, and came among reads")]
    WriteAmongReads(&'static str),
    #[error("ERR value is not a valid float")]
    NotFloat,
    #[error("ERR hash value is not a float")]
    HashValueNotFloat,
    #[error("ERR value is NaN or Infinity")]
    NotFinite,
    #[error("ERR increment would produce NaN or Infinity")]
    FloatOverflow,
    #[error("ERR no such key")]
    NoSuchKey,
    #[error("ERR source and destination objects are the same")]
    SameKey,
    #[error("ERR DB index is out of range")]
    Database,
    #[error("ERR NOVALUES option can only be used in HSCAN")]
    NoValuesInScan,
    #[error("ERR a connection may watch at most {limit} keys; send UNWATCH and watch fewer")]
    WatchedKeys { limit: usize },
    #[error(
        "TRYAGAIN the commands sent together exceed the work limit of {limit} bytes for COPY, RENAME and very long floats; \
         this command changed nothing"
    )]
    BatchTooCostly { limit: u64 },
    #[error(
        "ERR the transaction could exceed the work limit of {limit} bytes for COPY, RENAME and very long floats; split it"
    )]
    TransactionTooCostly { limit: u64 },
    // The text omits the command's name, which only newer replicas may know.
    #[error(
        "ERR unknown command (opcode {opcode}) at feature level {level}; upgrade every member \
         (`quorate ctl feature-level` shows which are missing)"
    )]
    UnknownOpcode { opcode: u8, level: u64 },
    #[error(
        "TRYAGAIN keys with the prefix '{prefix}' belong to another group, or to one that is being created or dropped; \
         this command changed nothing"
    )]
    Fenced { prefix: String },
    #[error("ERR the catalog is refused: {0}")]
    Catalog(&'static str),
    #[error(
        "ERR keys with this prefix are reserved for the records of ONCE and of large values; choose another key"
    )]
    ReservedKey,
    #[error(
        "ERR sequence {sequence} of this client id has named a different command; use a new sequence for each command"
    )]
    SequenceReused { sequence: u64 },
    #[error(
        "ERR the client id has the time {created}, more than {limit} ms ahead of the cluster's time {now}; take the time from TIME"
    )]
    ClientAhead { created: u64, now: u64, limit: u64 },
    #[error(
        "EXPIRED the client id is too old, so an earlier attempt may have run; this one has not. Use a new client id, \
         with the time {now} or later"
    )]
    ClientExpired { now: u64 },
    #[error(
        "EXPIRED sequence {newer} has replaced the record of sequence {sequence}, so an earlier attempt may have run; this one has not"
    )]
    SequenceExpired { sequence: u64, newer: u64 },
    #[error(
        "EXPIRED the client id belongs to another user, so an earlier attempt may have run; this one has not. Use a new client id for \
         each user"
    )]
    ClientOfOtherUser,
    #[error("EXECUTED the command ran in an earlier attempt, but its reply was too long to keep")]
    ReplyNotKept,
    #[error(
        "ERR string exceeds maximum allowed size (proto-max-bulk-len): {len} bytes are above the limit of {limit}, \
         the largest client.bulk_bytes_max"
    )]
    ValueTooLong { len: u64, limit: usize },
    #[error("{}", quorate_resp::blob::RESERVED_VALUE)]
    ReservedValue,
    #[error("ERR the command ran, but its large value was replaced or flushed before it could be sent")]
    ValueGone,
    #[error("{}", quorate_resp::blob::UPLOAD_LOST)]
    UploadLost,
    #[error(
        "OVERLOADED the unfinished large commands of this group exceed {limit} bytes; this attempt was not executed, try again later"
    )]
    TooMuchStaged { limit: u64 },
    /// The whole text, from `model::error`.
    #[error("{0}")]
    Model(String),
    /// The whole text of an error that only one module gives.
    #[error("{0}")]
    Text(Cow<'static, str>),
    /// Like `Text`, for a refusal by a limit that Redis does not have.
    #[error("{0}")]
    Limit(Cow<'static, str>),
}

impl CommandError {
    /// An error with this text, which begins with its code.
    pub(crate) fn text(text: impl Into<Cow<'static, str>>) -> CommandError {
        CommandError::Text(text.into())
    }
    /// Like `text`, for a refusal by a limit that Redis does not have.
    pub(crate) fn limit(text: impl Into<Cow<'static, str>>) -> CommandError {
        CommandError::Limit(text.into())
    }
    /// Whether one of Quorate's own limits has refused the command, which stops its transaction or script.
    pub(crate) fn is_limit(&self) -> bool {
        use CommandError::*;
        matches!(
            self,
            Limit(_)
                | OutOfMemory
                | OutOfRam
                | TooLong
                | ValueTooLong { .. }
                | Pattern
                | BatchTooCostly { .. }
        ) || matches!(self, ReplyTooLong { .. } | RepliesTooLong { .. } | ReplyLost { .. })
            || matches!(self, Fenced { .. } | ReservedKey | ReservedValue)
    }
}

/// The result of a command, which either writes its reply or returns an error.
pub(super) type Outcome = Result<(), CommandError>;

/// What is wrong with a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Damage {
    #[error("not a snapshot, or a snapshot format that this version cannot read")]
    Magic,
    #[error("at byte {at}: {what}")]
    Malformed { at: u64, what: &'static str },
    #[error("a length of {len} bytes at byte {at} is above the limit of {limit}")]
    Length { at: u64, len: usize, limit: usize },
    #[error("the snapshot is truncated at byte {at}")]
    Truncated { at: u64 },
    #[error("{extra} unexpected bytes follow the end of the snapshot")]
    Trailing { extra: usize },
    #[error("the snapshot is corrupt: expected digest {found:?}, computed {computed:?}")]
    Digest { found: Digest, computed: Digest },
    #[error(
        "the snapshot holds {records} records and {memory} logical bytes, but its trailer says {trailer_records} and {trailer_memory}"
    )]
    Totals { records: u64, memory: u64, trailer_records: u64, trailer_memory: u64 },
    #[error("expected snapshot {wanted:?}, found {found:?}")]
    WrongId { found: Box<SnapshotId>, wanted: Box<SnapshotId> },
    #[error("the snapshot belongs to another cluster: its hash key differs")]
    WrongKey,
    #[error("a key of bucket {place} is stored in bucket {bucket}")]
    WrongBucket { place: u32, bucket: u32 },
}
