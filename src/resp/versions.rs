//! The limits of version histories (the `VERSION.*` commands), which the front end and the store share.

use super::Op;

pub const NAME_BYTES_MAX: usize = 128;
/// The maximum number of writers of a history. Each head (a version without successors) is the newest version
/// of its writer, so this also bounds the heads, and the parents that a merge needs.
pub const WRITERS_MAX: usize = 256;
pub const DATA_BYTES_MAX: usize = 64 << 10;
/// The most versions that one `VERSION.LIST` returns.
pub const LISTED_MAX: usize = 1000;
/// The most bytes that a version stores besides its arguments: its version vector, the parents of a merge,
/// and the fields of a new history.
pub(crate) const GROWTH_MAX: u64 = 3 << 10;

/// An upper bound of the reply to a `VERSION.*` command, in bytes.
pub fn reply_bytes_max(op: Op) -> u64 {
    let name = NAME_BYTES_MAX + 48;
    (match op {
        Op::VersionCompare => 0,
        Op::VersionList => LISTED_MAX * name,
        Op::VersionGet => DATA_BYTES_MAX + (2 * WRITERS_MAX + 4) * name,
        _ => WRITERS_MAX * name,
    }) as u64
        + 128
}
