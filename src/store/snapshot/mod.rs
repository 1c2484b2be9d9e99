//! Reads, checks, converts and divides snapshots. `table::format` has their bytes, and `table::saving` writes them.

pub(crate) mod digest;
pub(crate) mod export;
pub mod import;
pub mod inspect;
pub(crate) mod load;
pub mod merge;
pub mod pieces;
pub mod ranges;
