//! Returns free heap memory to the kernel without stalling other threads.
//!
//! glibc shrinks its heap only from the top, so one live allocation keeps everything below it resident. `malloc_trim` releases the rest,
//! but holds the allocator's lock until it is done, and the data plane shares that lock (`process::share_memory`). [`release_free`]
//! instead allocates the free blocks one by one, discards their pages with no lock held, and frees them again.

use super::process::page_bytes;
use std::ops::Range;

/// Sizes in which free space is collected, largest first. Smaller gaps stay resident and are reused by later allocations.
const BLOCK_BYTES: [usize; 3] = [1 << 20, 128 << 10, 16 << 10];

/// Discards the pages of the main heap's free blocks, and the free pages of small objects.
pub fn release_free() {
    if let Some(release) = super::allocator::RELEASE.get() {
        release();
    }
    let Some(heap) = heap() else { return };
    let page = page_bytes();
    let mut held = Vec::new();
    for bytes in BLOCK_BYTES.into_iter().filter(|bytes| 2 * page <= *bytes) {
        loop {
            // SAFETY: no pointers are passed.
            let block = unsafe { libc::malloc(bytes) };
            held.push(block);
            // A null block, or one outside the heap's original range, means that no free block of this size
            // is left.
            if block.addr() < heap.start || heap.end < block.addr() + bytes {
                break;
            }
            let first = block.map_addr(|address| address.next_multiple_of(page));
            let len = (block.addr() + bytes - first.addr()) / page * page;
            // SAFETY: these are whole pages inside a block that this function owns and never reads.
            unsafe { libc::madvise(first, len, libc::MADV_DONTNEED) };
        }
    }
    for block in held {
        // SAFETY: each block came from `malloc` and is freed once.
        unsafe { libc::free(block) };
    }
}

/// The addresses of the heap that `brk` grows.
fn heap() -> Option<Range<usize>> {
    mappings(&["[heap]"]).into_iter().reduce(|first, last| first.start..last.end)
}

/// The private writable mappings with one of these names. Anonymous ones have the empty name.
pub(super) fn mappings(names: &[&str]) -> Vec<Range<usize>> {
    let range = |line: &str| {
        let mut fields = line.split_ascii_whitespace();
        let ((start, end), mode) = (fields.next()?.split_once('-')?, fields.next()?);
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        (mode == "rw-p" && names.contains(&fields.nth(3).unwrap_or(""))).then_some(range)
    };
    std::fs::read_to_string("/proc/self/maps").unwrap_or_default().lines().filter_map(range).collect()
}
