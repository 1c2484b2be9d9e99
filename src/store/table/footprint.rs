//! The memory that a table really takes, which `store.ram_bytes` limits. It differs between replicas, so no reply may depend on it.
//!
//! A plain string takes its key, its value and a constant, so it needs no account beyond its logical size. [`Excess`] adds up what other
//! records take beyond that. `tests::footprint` compares the result with the allocator's count.

use super::Table;
use super::record::{RECORD_OVERHEAD, Record};

/// The bytes that the allocator adds to a block, on average.
pub(crate) const ROUNDING_BYTES: usize = 8;
/// A record's slot, in arrays that are between two thirds and four fifths full.
const SLOT_BYTES: u64 = 33;
/// A deadline in its record, and in a B-tree whose nodes are a little more than half full.
const DEADLINE_BYTES: u64 = 44;
/// The second copy of a key in `Hidden`.
const HIDDEN_KEY_BYTES: u64 = 104;

/// The memory that the allocator uses for a block of `len` bytes. `len` may be 0.
#[inline(always)]
pub(crate) fn block(len: usize) -> usize {
    if len <= 8 { len.next_multiple_of(8) } else { len.next_multiple_of(16) }
}

/// How much more memory records take than plain strings of the same logical size. It can be negative.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Excess {
    /// The excess of the records whose values always stay in memory.
    pub resident: i64,
    /// The excess of the records that the cache can evict.
    pub cached: i64,
}

impl Excess {
    /// Counts a version of a record that the table has gained (`sign` is 1) or lost (-1).
    #[inline(always)]
    pub fn count(&mut self, record: &Record, sign: i64) {
        if !record.is_string() {
            self.count_other(record, sign);
        }
    }

    #[inline(never)]
    fn count_other(&mut self, record: &Record, sign: i64) {
        let sum = if record.is_long() && !record.is_cold() { &mut self.cached } else { &mut self.resident };
        *sum += sign * record.excess_bytes();
    }
}

impl Table {
    /// The memory that eviction cannot free.
    #[inline]
    pub fn resident_bytes(&self) -> u64 {
        let storage = &self.storage;
        let short = self.memory - storage.long_bytes() - RECORD_OVERHEAD * self.len as u64;
        let fixed = (SLOT_BYTES + ROUNDING_BYTES as u64) * self.len as u64
            + DEADLINE_BYTES * (self.deadlines.len() + self.field_deadlines.len()) as u64
            + HIDDEN_KEY_BYTES * (self.hidden.len() + self.hidden.audit.keys.len()) as u64;
        let long = if storage.is_separated { storage.stub_bytes() } else { storage.cacheable_bytes() };
        let summaries = self.blobs.summaries.borrow().bytes() as u64;
        (short + fixed + long + summaries).saturating_add_signed(storage.excess.resident)
    }
}
