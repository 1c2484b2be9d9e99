//! The file formats of snapshots. A [`Reader`] returns the bytes that the state machine wrote, whatever form
//! the file has.
//!
//! A *plain* file holds those bytes. A *packed* file holds them compressed, and needs feature level 3. A
//! packed file is either *full*, or a *delta* that copies unchanged ranges from its *base*, the snapshot
//! before it. A delta and its bases down to a full file are a *chain*.
//!
//! A snapshot *with stubs* refers to long values on disk instead of containing them. Its delta copies
//! nothing, but holds the changed records, which a reader merges with those of its bases.
//!
//! - `layout`: the bytes of a packed file.
//! - `encoder`: creates a packed file, and chooses between full and delta.
//! - `fingerprints`: finds the unchanged records without reading the base.
//! - `reader`: reads any file at any offset.

mod encoder;
mod fingerprints;
mod layout;
mod reader;
#[cfg(test)]
mod tests;

pub use encoder::{Baseline, Encoder};
pub(crate) use layout::Block;
pub(crate) use reader::is_packed;
pub use reader::{Part, Reader};

use quorate_core::base::{GroupId, Slot, Stamp, Term};
use quorate_core::wire::hop::SnapshotId;

/// The most files in a chain.
const CHAIN_FILES_MAX: usize = 16;
/// The most files in a chain of snapshots with stubs. Amortized, a full one adds at most a 64th of its size
/// to each delta.
pub(crate) const STUB_CHAIN_FILES_MAX: usize = 64;
/// The bytes of the magic and the id, with which plain and packed files begin.
const ID_BYTES: usize = 36;

/// The id that a snapshot begins with, unless it is too short.
fn id_of(beginning: &[u8]) -> Option<SnapshotId> {
    let (group, numbers) = beginning.get(8..ID_BYTES)?.split_first_chunk()?;
    let [slot, term, stamp] = [0, 1, 2].map(|at| u64::from_le_bytes(numbers.as_chunks().0[at]));
    let group = GroupId(u32::from_le_bytes(*group));
    Some(SnapshotId { group, slot: Slot(slot), term: Term(term), stamp: Stamp(stamp) })
}
