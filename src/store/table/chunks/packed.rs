//! [`Packed`]: compresses the chunks of large values that a log entry has created and abandoned, by storing repeated blocks once.
//!
//! Below feature level 4, only the end of an entry decides which chunks get a *hold*, which keeps them for
//! readers, so none can be freed sooner. A short entry can abandon gigabytes of chunks. But those can only
//! consist of zeros and copies of other data, so they compress well. Their records are emptied, and the few
//! that remain after the garbage collection are filled again.

use super::{chunk, chunk_key};
use crate::table::Table;
use crate::table::record::Record;
use quorate_core::base::Stamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const BLOCK_BYTES: usize = 512;

/// A block, and how often it is repeated.
type Run = (Arc<[u8]>, usize);

#[derive(PartialEq, Eq, Debug, Default)]
pub(crate) struct Packed {
    blocks: BTreeSet<Arc<[u8]>>,
    chunks: BTreeMap<u64, Box<[Run]>>,
}

impl Packed {
    /// Empties the record of a chunk that has no references. The index keeps its weight.
    pub fn pack(&mut self, table: &mut Table, id: u64) {
        let Some(bytes) = chunk(table, id) else { return };
        let mut runs: Vec<Run> = Vec::new();
        for block in bytes.chunks(BLOCK_BYTES) {
            match runs.last_mut() {
                Some((last, count)) if **last == *block => *count += 1,
                _ => runs.push((self.share(block), 1)),
            }
        }
        self.chunks.insert(id, runs.into());
        let len = bytes.len() as u64;
        replace(table, id, &[]);
        table.blobs_mut().set_packed_bytes(id, len);
    }

    /// Restores the chunks that still exist.
    pub fn unpack(self, table: &mut Table) {
        for (id, runs) in self.chunks {
            if chunk(table, id).is_some() {
                let pieces: Vec<_> = runs.iter().map(|(block, count)| block.repeat(*count)).collect();
                replace(table, id, &pieces.concat());
            }
        }
    }

    fn share(&mut self, block: &[u8]) -> Arc<[u8]> {
        self.blocks.get(block).cloned().unwrap_or_else(|| {
            let block = Arc::<[u8]>::from(block);
            self.blocks.insert(block.clone());
            block
        })
    }
}

fn replace(table: &mut Table, id: u64, bytes: &[u8]) {
    let key = chunk_key(id);
    let place = table.place(&key);
    table.update(place, &key, |record| *record = Record::string(place.mark, &key, bytes, Stamp::ZERO));
}
