//! [`BlockSummaries`]: what scans have learned about the chunks of JSON documents. It differs between replicas, and changes no result.

use quorate_core::base::SortedMap;

/// The lexer's state at a byte of JSON text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Lexer {
    #[default]
    Outside,
    InString,
    Escaped,
}

/// The information that is needed to skip a block of text. Nesting depths are relative to its start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BlockSummary {
    /// 0 if the block has not been scanned.
    pub len: u16,
    pub start: Lexer,
    pub end: Lexer,
    pub end_depth: i16,
    pub lowest_depth: i16,
    /// The commas at the lowest depth.
    pub commas: u16,
}

/// The summaries of each chunk's blocks. They are dropped on any change of the chunk's record.
#[derive(Debug, Default)]
pub(crate) struct BlockSummaries(pub SortedMap<u64, Vec<BlockSummary>>);

/// Always equal, because equal tables may have different summaries.
impl PartialEq for BlockSummaries {
    fn eq(&self, _: &BlockSummaries) -> bool {
        true
    }
}

impl Eq for BlockSummaries {}
