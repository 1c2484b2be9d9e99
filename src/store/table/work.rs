//! The work of moving bytes and references, in the units of `commands::work`.

use quorate_resp::blob::Reference;

/// The work of looking up one key or chunk.
pub(crate) const LOOKUP: u64 = 32;

/// The work of copying or comparing contiguous bytes.
#[inline]
pub(crate) fn of_bytes(len: usize) -> u64 {
    len as u64 / 16
}

/// The work of counting the references to the chunks of these values.
#[inline]
pub(crate) fn of_references<'r>(references: impl IntoIterator<Item = Reference<'r>>) -> u64 {
    references.into_iter().map(|reference| LOOKUP * reference.count() as u64).sum()
}
