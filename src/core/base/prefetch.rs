//! Cache hints. An address need not be valid, because a prefetch never faults.

/// The size of a cache line.
pub const LINE_BYTES: usize = 64;

/// Prefetches the cache line at an address.
#[inline(always)]
pub fn line(address: usize) {
    // `prefetch_index` accepts an index outside its slice, so the address is passed as an index into an empty
    // slice.
    let none: &[u8] = &[];
    prefetch_index::prefetch_index(none, address.wrapping_sub(none.as_ptr().addr()));
}
