//! [`Allocator`]: the memory allocator of the `quorate` program.

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::OnceLock;

const SMALL_BYTES_MAX: usize = 1024;

/// The function that returns mimalloc's free pages to the kernel. It is set at the first small allocation, so
/// a program with another allocator does not link mimalloc.
pub(super) static RELEASE: OnceLock<fn()> = OnceLock::new();

/// Gives small objects to mimalloc, which needs no header and no lock for them. Buffers stay in the C library's heap, where all sizes
/// and threads reuse the same memory; in mimalloc they cost a busy node 10 MB more.
pub struct Allocator;

#[inline(always)]
fn is_small(bytes: usize) -> bool {
    bytes <= SMALL_BYTES_MAX
}

/// Returns mimalloc, and configures it on the first call.
#[inline(always)]
fn small() -> MiMalloc {
    RELEASE.get_or_init(|| {
        // Keep mimalloc from using transparent huge pages, for the reason given in `huge_pages`. The crate's
        // feature `no_thp` would turn them off for the whole process.
        mimalloc::option_set(mimalloc::sys::mi_option_allow_thp, 0);
        || mimalloc::collect(true)
    });
    MiMalloc
}

// The methods are not `inline`, because the crate that installs them is optimised for size.
// SAFETY: callers pass the size that a block has, so each block returns to the allocator that it came from.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe { if is_small(layout.size()) { small().alloc(layout) } else { System.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        unsafe {
            if is_small(layout.size()) { small().alloc_zeroed(layout) } else { System.alloc_zeroed(layout) }
        }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller's contract is the same.
        unsafe {
            if is_small(layout.size()) {
                MiMalloc.dealloc(block, layout)
            } else {
                System.dealloc(block, layout)
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the new layout is valid, and both blocks hold the bytes that are copied.
        unsafe {
            if !is_small(layout.size().min(bytes)) {
                return System.realloc(block, layout, bytes);
            }
            let new = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
            if !new.is_null() {
                new.copy_from_nonoverlapping(block, layout.size().min(bytes));
                self.dealloc(block, layout);
            }
            new
        }
    }
}
