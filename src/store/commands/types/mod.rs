//! The commands of each data type. `crdt` has those of an eventual class, and `blob` the values that are stored in chunks.
//!
//! All types share `expiry`, `scan`, `upload` (commands that do not fit a log entry), `carry` (a value on its way to another group)
//! and `prefetch`.

pub(crate) mod bitmaps;
pub(crate) mod blob;
pub(crate) mod carry;
pub(crate) mod collection;
pub mod crdt;
pub(crate) mod expiry;
pub(crate) mod floats;
pub(crate) mod hashes;
pub(crate) mod hyperloglog;
pub(crate) mod json;
pub(crate) mod lists;
pub(crate) mod model;
pub(crate) mod prefetch;
pub(crate) mod scan;
pub(crate) mod sets;
pub(crate) mod sort;
pub(crate) mod sorted_sets;
pub(crate) mod streams;
pub(crate) mod strings;
pub(crate) mod upload;
pub(crate) mod versions;
