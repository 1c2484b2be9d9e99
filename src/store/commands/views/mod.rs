//! Read-only views of records, which both the commands and the search indexes use.

pub(crate) mod blob;
pub(crate) mod hash;
pub(crate) mod json;
pub(crate) mod share;
