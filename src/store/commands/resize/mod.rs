//! Copies a group's keys to the groups that replace it in a resize, while it still serves clients.
//! `docs/internals/groups.md#resizing` describes the protocol.
//!
//! One replica of each old group (`source`) sends a stream of numbered batches, called *pieces*, through the
//! log of each new group (`target`). In a restore, the sources are the partitions of a `backup`.
//!
//! ```text
//! piece    a frame of `routing::IMPORT`: [source u32 · stream u64 · number u64] [operation...], and in a restore [signature]
//! ```
//! An operation is either a frame of `carry`, which stores a key or edits one (`carry::SPLICE`), or one of
//! the opcodes below.

pub(crate) mod backup;
pub(crate) mod digests;
mod outbox;
pub(crate) mod source;
pub(crate) mod target;
#[cfg(test)]
mod tests;

use quorate_catalog::Class;
use quorate_core::base::GroupId;

/// `[key]`: deletes the key.
const DELETE: u8 = 200;
/// `[bytes]`: stages a chunk of a large value, or of an operation that is too large for one piece.
const CHUNK: u8 = 201;
/// `[count u32]`: runs the operation that the last `count` staged chunks hold.
const JOIN: u8 = 202;
/// `[name] [definition, or nothing to drop the index]`
const INDEX: u8 = 203;
/// `[key] [deadline u64] [name] [value]`: one field of a record that several sources may have.
const MERGE: u8 = 204;
/// The source is frozen (it accepts no more writes), and has sent everything.
const END: u8 = 205;

/// The groups of `other` that share hash slots with `group` of `class`.
fn overlapping(class: &Class, group: GroupId, other: &Class) -> impl Iterator<Item = GroupId> + use<> {
    let slots = class.slots(group);
    (other.group_of_slot(*slots.start()).0..=other.group_of_slot(*slots.end()).0).map(GroupId)
}
