//! Cache hints. An address need not be valid, because a prefetch never faults.

/// The size of a cache line.
pub const LINE_BYTES: usize = 64;

/// Prefetches the cache line at an address.
#[inline(always)]
pub fn line(address: usize) {
    // The index may lie outside the slice.
    let none: &[u8] = &[];
    prefetch_index::prefetch_index(none, address.wrapping_sub(none.as_ptr().addr()));
}
