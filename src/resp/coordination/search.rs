//! The interface for search indexes that span the partitions of a class. The store decides which commands to
//! send to the partitions, and the front end delivers them.

use super::PARTITIONS_MAX;
use crate::Op;
use crate::batch::Command;
use bytes::Bytes;
use quorate_catalog::Class;
use quorate_core::base::GroupId;
use quorate_core::wire::hop::Failure;
use std::pin::Pin;

pub const NEEDS_COORDINATOR: &str = "ERR FT.HYBRID and cursors need feature level 4, and do not run in MULTI or ONCE; send the command by itself";

/// Directly after the name in `FT.CREATE`, it gives the index the rules of feature level 3. So a copy of an old index keeps its meaning.
/// Groups below level 6 refuse it.
pub const LEVEL_3_OPTION: &str = "LEVEL3";

/// Ends the error for a definition that only the rules of level 3 accept.
pub const OLDER_DEFINITION_CURE: &str =
    r#"Remove options that do not apply to their field, and quote unusual names in paths, as in $["a=b"]."#;

/// A future that a coordinator polls.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// How a command reaches its group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// In the client's read mode.
    Read,
    /// As a linearizable read.
    Latest,
    /// Through the log.
    Write,
}

/// The groups of one class.
pub trait Partitions: Send {
    /// Sends one command, which may have a `SCOPE`, to each of some groups. Returns the replies in the same order.
    fn ask(
        &mut self,
        commands: Vec<(GroupId, Vec<u8>)>,
        access: Access,
    ) -> Pending<'_, Vec<Result<Bytes, Failure>>>;
    /// Stores a cursor, and returns its id.
    fn keep(&mut self, _cursor: Cursor) -> Result<u64, String> {
        Err(NEEDS_COORDINATOR.into())
    }
    /// Removes the cursor with this id, if it has this `SCOPE`.
    fn take(&mut self, _id: u64, _scope: &[u8]) -> Option<Cursor> {
        None
    }
}

/// Runs a command on an index that spans partitions (see `is_scattered`). It is given the encoded `SCOPE`
/// with the user's access rules, which may be empty.
pub type Scatter = for<'a> fn(
    &'a mut dyn Partitions,
    &'a Class,
    &'a [u8],
    Command<'a>,
) -> Pending<'a, Result<Vec<u8>, Failure>>;

/// Whether the command's first argument names an index.
#[inline]
pub fn names_index(op: Op) -> bool {
    op.group() == crate::command::Group::Search && !matches!(op, Op::FtList | Op::FtAliaslist)
}

/// Whether the command needs a coordinator even in a class of one partition. `args` follow its name.
pub fn needs_coordinator<'a>(op: Op, args: impl Iterator<Item = &'a [u8]>) -> bool {
    matches!(op, Op::FtHybrid | Op::FtCursor | Op::FtExplain | Op::FtProfile)
        || op == Op::FtAggregate && args.skip(2).any(|arg| arg.eq_ignore_ascii_case(b"WITHCURSOR"))
}

/// The state of an `FT.AGGREGATE` that a node keeps between two pages of results.
#[derive(Debug, Default)]
pub struct Cursor {
    /// 0 until `Partitions::keep` has stored the cursor.
    pub id: u64,
    /// The `SCOPE` and the command that opened the cursor, encoded as in a batch.
    pub scope: Vec<u8>,
    pub command: Vec<u8>,
    /// The number of rows per page.
    pub count: usize,
    /// How long the cursor is kept without being read.
    pub idle_ms_max: u64,
    pub total: Option<usize>,
    /// The encoded rows of the last search, and how many of their bytes have been sent.
    pub rows: Bytes,
    pub sent_bytes: usize,
    /// The index's definition at the last search, and the statistics that each group has scored with.
    pub definition: Vec<u8>,
    pub corpora: Vec<(GroupId, Vec<u8>)>,
    /// Where the search resumes, unless it is complete.
    pub position: Option<Vec<u8>>,
}

impl Cursor {
    /// Whether all rows of the last search have been sent.
    pub fn is_drained(&self) -> bool {
        self.sent_bytes == self.rows.len()
    }

    /// The memory that the cursor refers to.
    pub fn bytes(&self) -> usize {
        let parts = [&self.scope, &self.command, &self.definition].into_iter().chain(&self.position);
        self.rows.len() + parts.chain(self.corpora.iter().map(|it| &it.1)).map(Vec::len).sum::<usize>()
    }
}

/// Whether the index of this name may span the partitions of its class. A hash tag keeps it in one.
pub fn is_scattered(class: &Class, name: &[u8]) -> bool {
    (2..=PARTITIONS_MAX).contains(&class.partitions)
        && !has_hash_tag(name)
        && !class.protocol.capabilities().is_eventual()
}

/// Whether `prefix` contains a complete hash tag, so that all keys that begin with it have the same hash
/// slot.
pub fn has_hash_tag(prefix: &[u8]) -> bool {
    let tag = prefix.iter().skip_while(|byte| **byte != b'{');
    tag.skip(1).position(|byte| *byte == b'}').is_some_and(|len| 0 < len)
}
