//! The result of a batch.

use bytes::Bytes;
use quorate_core::base::GroupId;
use quorate_core::wire::hop::Failure;
use std::ops::Range;

/// What became of a batch.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The replies, one after another, and where each ends.
    Replies(Bytes, Vec<u32>),
    /// One error for every command.
    Failed(Failure),
    /// The outcomes of only the commands at these positions. The outcomes of the other commands follow later,
    /// but those commands no longer count as in flight.
    Parts(Vec<(Range<u32>, Outcome)>),
}

impl Outcome {
    /// Tells the front end that a batch waits for a lock or a partition.
    pub const DELAYED: Outcome = Outcome::Parts(Vec::new());

    /// Divides the outcome of commands that were taken from these positions of another batch.
    pub fn divide(&self, positions: impl Iterator<Item = Range<u32>>) -> Vec<(Range<u32>, Outcome)> {
        let (mut first, mut start) = (0, 0);
        let part = |positions: Range<u32>| match self {
            Outcome::Replies(replies, ends) => {
                let own = &ends[first..first + positions.len()];
                let ends = own.iter().map(|end| end - start).collect();
                let begin = std::mem::replace(&mut start, own.last().copied().unwrap_or(0));
                first += own.len();
                (positions, Outcome::Replies(replies.slice(begin as usize..start as usize), ends))
            }
            Outcome::Failed(why) => (positions, Outcome::Failed(*why)),
            Outcome::Parts(_) => unreachable!("a group answers a batch as a whole"),
        };
        positions.map(part).collect()
    }

    /// The outcome of a batch that is never divided.
    pub fn into_result(self) -> Result<Replies, Failure> {
        match self {
            Outcome::Replies(bytes, ends) => Ok(Replies { bytes, ends }),
            Outcome::Failed(why) => Err(why),
            Outcome::Parts(_) => unreachable!("only the batches of clients are divided"),
        }
    }
}

/// The replies to the commands of one batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replies {
    /// All replies, encoded as RESP.
    pub bytes: Bytes,
    /// The end offset in `bytes` of each command's reply.
    pub ends: Vec<u32>,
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

/// Why a chunk of a large command was not stored, or may not have been.
#[derive(Debug)]
pub(crate) struct ChunkError {
    /// The reply to the whole command, which has certainly not run.
    pub text: String,
    /// Whether the upload may go on by sending the chunk again.
    pub may_retry: bool,
}
