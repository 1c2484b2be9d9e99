//! Memory for direct I/O: page-aligned, and for long writes also physically contiguous.
//!
//! A device receives one scatter-gather segment per run of physical pages. Heap memory needs one segment per
//! page, whereas a slice of a huge page needs one in total.

use std::io;
use std::sync::Arc;

/// The alignment that direct I/O requires of memory, offsets and lengths, in bytes. Devices with 512-byte
/// sectors accept it too.
pub const ALIGN: usize = 4096;
/// The size of a transparent huge page on systems with 4 KiB pages.
pub(super) const HUGE_PAGE: usize = 2 << 20;

/// A page-aligned block of memory.
pub struct AlignedMemory(Backing);

enum Backing {
    Heap(Box<[Block]>),
    /// Invariant: the bytes lie within `_mapping`, and no other part overlaps them.
    Part {
        start: *mut u8,
        len: usize,
        _mapping: Arc<Mapping>,
    },
}

// SAFETY: a part owns its bytes as a box does.
unsafe impl Send for AlignedMemory {}

#[derive(Clone)]
#[repr(align(4096))]
struct Block {
    _bytes: [u8; ALIGN],
}

/// An anonymous mapping, which is unmapped when its last part is dropped.
struct Mapping {
    address: usize,
    len: usize,
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: these are the address and length of the mapping, and no part of it is in use any more.
        unsafe { libc::munmap(self.address as *mut libc::c_void, self.len) };
    }
}

impl Mapping {
    /// Maps `len` zeroed bytes at a page boundary.
    fn new(len: usize) -> io::Result<(Arc<Mapping>, *mut libc::c_void)> {
        let (access, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: the kernel chooses the address, so no existing mapping is replaced.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), len, access, flags, -1, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok((Arc::new(Mapping { address: start as usize, len }), start))
    }
}

impl AlignedMemory {
    /// Zeroed memory aligned to the kernel's page size, which is 16 or 64 KiB on some ARM and POWER systems.
    pub(super) fn pages(len: usize) -> io::Result<AlignedMemory> {
        let (mapping, start) = Mapping::new(len)?;
        Ok(AlignedMemory(Backing::Part { start: start.cast(), len, _mapping: mapping }))
    }

    /// Zeroed memory of at least `bytes`, rounded up to whole blocks.
    pub fn zeroed(bytes: usize) -> AlignedMemory {
        AlignedMemory(Backing::Heap(vec![Block { _bytes: [0; ALIGN] }; bytes.div_ceil(ALIGN)].into()))
    }

    /// Splits one zeroed huge page into parts of `len` bytes, a multiple of [`ALIGN`]. It takes memory once a
    /// part is touched. If the kernel has no huge page, the parts are ordinary memory. If it has no memory,
    /// the result is empty.
    pub(super) fn parts_of_huge_page(len: usize) -> Vec<AlignedMemory> {
        assert!(len.is_multiple_of(ALIGN));
        // A mapping of twice the size contains an aligned huge page. The rest is never touched.
        let Ok((mapping, start)) = Mapping::new(2 * HUGE_PAGE) else { return Vec::new() };
        let page = start.map_addr(|address| address.next_multiple_of(HUGE_PAGE));
        // SAFETY: the huge page is within the mapping. A failure only leaves its pages small.
        unsafe { libc::madvise(page, HUGE_PAGE, libc::MADV_HUGEPAGE) };
        let part = |number: usize| {
            let start = page.cast::<u8>().wrapping_add(number * len);
            AlignedMemory(Backing::Part { start, len, _mapping: mapping.clone() })
        };
        (0..HUGE_PAGE / len).map(part).collect()
    }

    /// Whether it came from [`AlignedMemory::parts_of_huge_page`].
    pub(super) fn is_part(&self) -> bool {
        matches!(self.0, Backing::Part { .. })
    }

    /// Returns the whole allocation.
    pub fn bytes(&self) -> &[u8] {
        let (start, len) = match &self.0 {
            Backing::Heap(blocks) => (blocks.as_ptr().cast(), blocks.len() * ALIGN),
            Backing::Part { start, len, .. } => (start.cast_const(), *len),
        };
        // SAFETY: the blocks are contiguous plain bytes without padding. A part's bytes are mapped, and no
        // other part overlaps them.
        unsafe { std::slice::from_raw_parts(start, len) }
    }
    /// Returns the whole allocation, mutably.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        let (start, len) = match &mut self.0 {
            Backing::Heap(blocks) => (blocks.as_mut_ptr().cast(), blocks.len() * ALIGN),
            Backing::Part { start, len, .. } => (*start, *len),
        };
        // SAFETY: as in `bytes`; the borrow is unique.
        unsafe { std::slice::from_raw_parts_mut(start, len) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_start_at_a_boundary_of_the_kernels_page_size() {
        let memory = AlignedMemory::pages(16).unwrap();
        assert_eq!(memory.bytes().as_ptr() as usize % crate::io::process::page_bytes(), 0);
        assert_eq!(memory.bytes(), [0; 16]);
    }

    #[test]
    fn parts_fill_one_aligned_page_and_outlive_each_other() {
        let mut parts = AlignedMemory::parts_of_huge_page(HUGE_PAGE / 4);
        assert!(parts.iter().all(|part| part.bytes().iter().all(|byte| *byte == 0)));
        parts.iter_mut().zip(1..).for_each(|(part, number)| part.bytes_mut().fill(number));
        let start = |part: &AlignedMemory| part.bytes().as_ptr() as usize % HUGE_PAGE / (HUGE_PAGE / 4);
        assert_eq!(parts.iter().map(start).collect::<Vec<_>>(), [0, 1, 2, 3]);
        let third = parts.swap_remove(2);
        drop(parts);
        assert!(third.bytes() == vec![3; HUGE_PAGE / 4]);
    }
}
