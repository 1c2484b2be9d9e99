//! The result of a batch.

use bytes::Bytes;
use quorate_core::base::GroupId;
use quorate_core::wire::hop::Failure;

/// What became of a batch.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The replies, one after another, and where each ends.
    Replies(Bytes, Vec<u32>),
    /// One error for every command.
    Failed(Failure),
}

/// Write batches and read batches are numbered separately.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    Write,
    Read,
}

/// A batch, named by its group and its number within that group.
pub(crate) type Key = (GroupId, Kind, u64);

/// The outcome of a batch, in the numbering of the front end that made it.
pub(crate) type Finished = (Kind, u64, Outcome);

/// Why a chunk was not stored, or may not have been.
#[derive(Debug)]
pub(crate) struct ChunkError {
    /// The reply to the whole command, which has certainly not run.
    pub text: String,
    pub may_retry: bool,
}
