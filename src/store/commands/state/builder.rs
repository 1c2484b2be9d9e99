//! [`Builder`]: a large value that is being written. `types::blob` has its methods.

use quorate_resp::blob::Part;

/// Builds a value from left to right. Its chunks may be garbage collected after the command unless a record
/// refers to them by then.
///
/// Invariant: two neighbouring parts together exceed a chunk, which bounds the length of a reference.
#[derive(Default)]
pub(crate) struct Builder {
    pub parts: Vec<Part>,
    /// The bytes after the parts. They are shorter than a chunk.
    pub tail: Vec<u8>,
}
