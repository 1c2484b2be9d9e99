//! The file formats of snapshots. A [`Reader`] returns the bytes that the state machine wrote, whatever form
//! the file has.
//!
//! A *plain* file holds those bytes, and a *packed* file holds them compressed. A packed file is either
//! *full*, or a *delta* on its *base*, the snapshot before it. A delta and its bases down to a full file are a
//! *chain*.
//!
//! The store writes a replica's deltas. They hold the changed and the removed records, which a reader merges
//! with those of the bases. A delta can instead copy unchanged ranges from its base. The checkpoints of the
//! continuous backup do that, and so did the snapshots of releases up to 0.3.0 that had no *stubs*, which are
//! references to long values on disk.
//!
//! - `layout`: the bytes of a packed file.
//! - `encoder`: creates a packed file.
//! - `reader`: reads any file at any offset.

mod encoder;
mod layout;
mod reader;
#[cfg(test)]
mod tests;

pub use encoder::{BASE_BYTES_MIN, Chain, Encoder};
pub(crate) use layout::Block;
pub(crate) use reader::is_packed;
pub use reader::{Part, Reader};

use quorate_core::base::{GroupId, Slot, Stamp, Term};
use quorate_core::wire::hop::SnapshotId;

/// The most files in a chain. Amortized, a full snapshot adds at most a 64th of its size to each delta.
pub(crate) const CHAIN_FILES_MAX: usize = 64;
/// The bytes of the magic and the id, with which plain and packed files begin.
const ID_BYTES: usize = 36;

/// The id that a snapshot begins with, unless it is too short.
fn id_of(beginning: &[u8]) -> Option<SnapshotId> {
    let (group, numbers) = beginning.get(8..ID_BYTES)?.split_first_chunk()?;
    let [slot, term, stamp] = [0, 1, 2].map(|at| u64::from_le_bytes(numbers.as_chunks().0[at]));
    let group = GroupId(u32::from_le_bytes(*group));
    Some(SnapshotId { group, slot: Slot(slot), term: Term(term), stamp: Stamp(stamp) })
}
