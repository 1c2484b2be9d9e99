//! An index that spans partitions. Each indexes its own documents, and the one that the name belongs to has the definition that counts.
//!
//! `scatter` asks them on the client's node, `partial` answers in each, and `merge` makes the reply. Scores use the `corpus` of all.
//! `hybrid` and `cursors` build on that, also in a class of one partition.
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
use crate::commands::state::share::Share;
use quorate_core::base::level;
use quorate_resp::batch::Args;

/// No query begins like this. As an option of `FT.DROPINDEX`, it says that the other partitions get the command too.
pub(super) const MARKER: &[u8] = b"\xff\0partition";

/// What a partition is asked. The numbers are in logs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Question {
    /// The definition is empty if there is no such index.
    Definition,
    /// The answer is that of `FT.INFO`.
    Info,
    /// The best matches. If the request needs a corpus and has none, the partition's part of that.
    Matches,
    /// The contents of those of the keys that still match.
    Contents,
    /// How it would search, from `level::CAPACITY` on.
    Plan,
    /// The same after a search, with its counts.
    Profile,
}

impl Question {
    /// `args` follow the index's name.
    pub fn of(mut args: Args<'_>, level: u64) -> Option<Question> {
        use Question::*;
        args.next().filter(|first| *first == MARKER && level::METERING <= level)?;
        let known = if level::CAPACITY <= level { 6 } else { 4 };
        [Definition, Info, Matches, Contents, Plan, Profile][..known]
            .get(usize::from(*args.next()?.first()?))
            .copied()
    }
}

/// Whether an index covers keys of other partitions.
pub(super) fn spans_partitions(share: Option<&Share>, schema: &Schema) -> bool {
    share.is_some_and(|share| !schema.prefixes.iter().all(|prefix| share.has_slots_of(prefix)))
}
