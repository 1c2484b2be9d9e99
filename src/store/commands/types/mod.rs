//! The commands of each data type. `crdt` has those of an eventual class, and `blob` the values that are stored in chunks.

pub(crate) mod blob;
pub(crate) mod collection;
pub mod crdt;
pub(crate) mod floats;
pub(crate) mod hashes;
pub(crate) mod json;
pub(crate) mod lists;
pub(crate) mod model;
pub(crate) mod sets;
pub(crate) mod sorted_sets;
pub(crate) mod streams;
pub(crate) mod strings;
pub(crate) mod versions;
