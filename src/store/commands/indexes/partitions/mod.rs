//! Search indexes that span the partitions of a class. Each partition indexes its own documents. The
//! partition that owns the index's name holds the authoritative definition.
//!
//! On the client's node, `scatter` sends requests to the partitions. `partial` answers in each partition, and
//! `merge` builds the reply. Scores use the statistics of all partitions (`corpus`). `hybrid` and `cursors`
//! build on these, also in a class of one partition.
//!
//! ```text
//! request   FT.SEARCH | FT.AGGREGATE  name  MARKER  question u8  corpus  keys  the client's other arguments
//! reply     an array of the definition and the answer
//! ```

pub(super) mod codec;
pub(super) mod corpus;
mod cursors;
mod hybrid;
mod merge;
pub(super) mod partial;
mod plans;
mod scatter;

pub use scatter::scatter;

use super::schema::Schema;
use crate::commands::views::share::Share;
use quorate_core::base::level;
use quorate_resp::batch::Args;

/// Marks a request to one partition. No query begins like this. As an option of `FT.DROPINDEX`, it says that
/// the other partitions get the command too.
pub(crate) const MARKER: &[u8] = b"\xff\0partition";

/// In place of the keys of `Question::Matches`, it asks for an aggregation without a cap on its matches. A
/// partition below feature level 6 ignores it, and a coordinator of an earlier release does not send it.
const UNCAPPED: &[u8] = b"uncapped";

/// What a partition is asked. The numbers are stored in logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Question {
    /// Only the index's definition, which is empty if there is no such index.
    Definition,
    /// The reply of `FT.INFO`.
    Info,
    /// The best matches. If the request needs the statistics of all partitions and does not carry them, the
    /// answer is this partition's statistics instead.
    Matches,
    /// The contents of those of the given keys that still match.
    Contents,
    /// The plan of the search, for `FT.EXPLAIN`, from `level::V5` on.
    Plan,
    /// The plan of the search and its counts, after running it.
    Profile,
}

impl Question {
    /// `args` follow the index's name.
    pub fn of(mut args: Args<'_>, level: u64) -> Option<Question> {
        use Question::*;
        args.next().filter(|first| *first == MARKER && level::V4 <= level)?;
        let known = if level::V5 <= level { 6 } else { 4 };
        [Definition, Info, Matches, Contents, Plan, Profile][..known]
            .get(usize::from(*args.next()?.first()?))
            .copied()
    }
}

/// Whether an index covers keys of other partitions. `share` is this partition's range of hash slots.
pub(crate) fn spans_partitions(share: Option<&Share>, schema: &Schema) -> bool {
    share.is_some_and(|share| !schema.prefixes.iter().all(|prefix| share.has_slots_of(prefix)))
}
