//! [`BlockSummaries`]: what scans have learned about the chunks of JSON documents. It differs between replicas, and changes no result.

use quorate_core::base::SortedMap;

/// Where a byte of JSON text lies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Lexer {
    #[default]
    Outside,
    InString,
    Escaped,
}

/// Enough about a block of text to skip it. Depths are relative to its start.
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

/// The outline of each block, by chunk. An entry ends with any change of its chunk's record.
#[derive(Debug, Default)]
pub(crate) struct BlockSummaries(pub SortedMap<u64, Vec<BlockSummary>>);

/// Equal tables may have different outlines.
impl PartialEq for BlockSummaries {
    fn eq(&self, _: &BlockSummaries) -> bool {
        true
    }
}

impl Eq for BlockSummaries {}
