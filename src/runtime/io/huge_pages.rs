//! Moves the densely used parts of the heap onto huge pages.
//!
//! A lookup in a large store misses the TLB several times, which is costly in a virtual machine. `MADV_HUGEPAGE` would cure that, but page
//! faults on the data plane could then stall for compaction, and the kernel would fill in the pages that `heap::release_free` has
//! discarded. `MADV_COLLAPSE` (Linux 6.1) does its work on the calling thread, and only where it is asked to.

use super::aligned::HUGE_PAGE;
use super::heap::mappings;
use super::process::page_bytes;
use std::time::{Duration, Instant};

/// The C libraries of older systems lack the constant.
const MADV_COLLAPSE: libc::c_int = 25;
/// The maximum number of huge pages that one step collapses. Collapsing copies a page, and accesses to it
/// wait meanwhile.
const STEP_PAGES: usize = 128;
/// A step collapses one huge page for this many stored keys, or for `STORED_BYTES_PER_PAGE` stored bytes if
/// that gives more.
const KEYS_PER_PAGE: u64 = 128 << 10;
const STORED_BYTES_PER_PAGE: u64 = 8 << 20;
/// Stored bytes count only from this size on, and then give at least `STEP_PAGES_MIN` pages.
const STORED_BYTES_MIN: u64 = 16 << 20;
const STEP_PAGES_MIN: u64 = 16;
/// A step sleeps this many times as long as it works, and ends after `STEP_TIME_MAX`. In a virtual machine
/// that returns free memory to its host, one huge page can take milliseconds.
const REST_RATIO: u32 = 30;
/// The time owed for sleeping is collected until it reaches this.
const REST_MIN: Duration = Duration::from_millis(5);
const STEP_TIME_MAX: Duration = Duration::from_secs(1);

/// Walks the heap repeatedly, in steps, and collapses its *dense* ranges: aligned ranges of a huge page's
/// size whose pages are all resident.
pub struct Collapser {
    /// The address at which the next step begins.
    next: usize,
}

impl Collapser {
    /// `None` if the host has turned transparent huge pages off, which `MADV_COLLAPSE` would ignore.
    pub fn new() -> Option<Collapser> {
        let enabled = std::fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").ok()?;
        (!enabled.contains("[never]")).then_some(Collapser { next: 0 })
    }

    /// Runs one step, at a pace that suits the number of stored keys and bytes. A small store gains too
    /// little to pay for the copying.
    pub fn step(&mut self, keys: u64, bytes: u64) {
        let for_bytes =
            if bytes < STORED_BYTES_MIN { 0 } else { STEP_PAGES_MIN.max(bytes / STORED_BYTES_PER_PAGE) };
        self.step_pages(STEP_PAGES.min(for_bytes.max(keys / KEYS_PER_PAGE) as usize));
    }

    fn step_pages(&mut self, count: usize) {
        if count == 0 {
            return;
        }
        let (start, mappings) =
            (std::mem::take(&mut self.next), mappings(&["[heap]", "[anon:mimalloc]", ""]));
        let pages =
            mappings.iter().flat_map(|it| it.start.max(start).div_ceil(HUGE_PAGE)..it.end / HUGE_PAGE);
        let (began, mut rest) = (Instant::now(), Duration::ZERO);
        for address in pages.map(|page| page * HUGE_PAGE).filter(|address| is_dense(*address)).take(count) {
            let before = Instant::now();
            collapse(address);
            self.next = address + HUGE_PAGE;
            rest += before.elapsed() * REST_RATIO;
            if STEP_TIME_MAX <= began.elapsed() + rest {
                break;
            } else if REST_MIN <= rest {
                std::thread::sleep(std::mem::take(&mut rest));
            }
        }
    }
}

fn collapse(address: usize) {
    // SAFETY: collapsing changes no contents, and fails for a range that is not mapped. Failing leaves the pages small.
    unsafe { libc::madvise(std::ptr::without_provenance_mut(address), HUGE_PAGE, MADV_COLLAPSE) };
}

/// Whether the whole aligned range at `address` is resident. Collapsing any other would bring back pages that were released.
fn is_dense(address: usize) -> bool {
    let mut pages = vec![0u8; HUGE_PAGE / page_bytes()];
    // SAFETY: the kernel writes one byte for each page of the range, and does not access the range.
    let result =
        unsafe { libc::mincore(std::ptr::without_provenance_mut(address), HUGE_PAGE, pages.as_mut_ptr()) };
    result == 0 && pages.iter().all(|page| page & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::aligned::AlignedMemory;

    #[test]
    fn a_range_is_dense_once_its_pages_are_resident() {
        let mut page = AlignedMemory::parts_of_huge_page(HUGE_PAGE).pop().unwrap();
        let address = page.bytes().as_ptr().addr();
        assert!(!is_dense(address));
        page.bytes_mut().fill(1);
        assert!(is_dense(std::hint::black_box(page.bytes()).as_ptr().addr()));
        assert!(!is_dense(0), "it is not mapped");
    }
}
