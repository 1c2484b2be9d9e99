//! Buffers for file reads and writes, chosen by length.
//!
//! Short operations use buffers that are registered with the kernel. Longer ones use a huge page or a slice of one,
//! which a device handles as one segment instead of one per page: sixteen synced writes of 128 KiB took 2.3
//! ms instead of 4.8 ms. These slices are not registered, because the whole page would count as locked
//! memory. Anything that fits in neither pool comes from the heap.

use crate::io::aligned::{AlignedMemory, HUGE_PAGE};
use crate::io::driver::Buffer;
use io_uring::IoUring;
use std::io;

/// The size of one slice of the huge page. It holds a full batch of commands with its headers. A page has
/// seven slices, which is more than a log has writes in flight.
const PART_BYTES: usize = 288 << 10;
/// The maximum number of whole huge pages. Each is mapped when a long batch first needs it.
const WHOLE_PAGES_MAX: usize = 4;
/// The maximum number and size of the heap buffers that are kept for reuse.
const SPARE_MAX: usize = 16;
const SPARE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Pool {
    /// The address of each registered buffer. It distinguishes this driver's buffers from those of another
    /// driver.
    addresses: Vec<*const u8>,
    /// The size of each registered buffer.
    bytes_each: usize,
    /// The unused registered buffers.
    free: Vec<Buffer>,
    /// The unused slices of the first huge page.
    parts: Vec<AlignedMemory>,
    whole_pages: Vec<AlignedMemory>,
    whole_pages_mapped: usize,
    /// The unused heap buffers.
    spare: Vec<Buffer>,
}

impl Pool {
    /// Registers `count` buffers, or none if the kernel will not lock so much memory: unregistered ones are only slower.
    pub(super) fn new(uring: Option<&IoUring>, count: u16, bytes_each: usize) -> io::Result<Pool> {
        let mut free: Vec<Buffer> = (0..uring.map_or(0, |_| count))
            .map(|index| Buffer {
                memory: AlignedMemory::zeroed(bytes_each),
                len: 0,
                registered: Some(index),
            })
            .collect();
        let blocks: Vec<libc::iovec> = free
            .iter_mut()
            .map(|buffer| libc::iovec {
                iov_base: buffer.space().as_mut_ptr().cast(),
                iov_len: buffer.capacity(),
            })
            .collect();
        let registered = if let Some(uring) = uring.filter(|_| !blocks.is_empty()) {
            // SAFETY: the blocks are live now, and the kernel pins their pages. If a buffer is dropped before
            // the ring, its pages stay pinned, which is harmless.
            unsafe { uring.submitter().register_buffers(&blocks) }
        } else {
            Ok(())
        };
        match registered {
            Ok(()) => {}
            Err(error) if error.raw_os_error() == Some(libc::ENOMEM) => free.clear(),
            Err(error) => return Err(error),
        }
        let addresses = free.iter().map(|buffer| buffer.memory.bytes().as_ptr()).collect();
        // Buffers are popped from the end, so this hands out buffer 0 first.
        free.reverse();
        let parts = AlignedMemory::parts_of_huge_page(PART_BYTES);
        Ok(Pool {
            addresses,
            bytes_each,
            free,
            parts,
            whole_pages: Vec::new(),
            whole_pages_mapped: 0,
            spare: Vec::new(),
        })
    }

    pub(super) fn registered_bytes(&self) -> usize {
        self.addresses.len() * self.bytes_each
    }

    pub(super) fn take(&mut self, capacity: usize) -> Buffer {
        if capacity <= self.bytes_each
            && let Some(buffer) = self.free.pop()
        {
            return buffer;
        }
        if capacity <= PART_BYTES
            && let Some(memory) = self.parts.pop()
        {
            return Buffer { memory, len: 0, registered: None };
        }
        if (PART_BYTES + 1..=HUGE_PAGE).contains(&capacity)
            && let Some(memory) = self.take_whole_page()
        {
            return Buffer { memory, len: 0, registered: None };
        }
        match self.spare.iter().position(|buffer| capacity <= buffer.capacity()) {
            Some(index) => self.spare.swap_remove(index),
            None => Buffer::unregistered(capacity),
        }
    }

    fn take_whole_page(&mut self) -> Option<AlignedMemory> {
        if self.whole_pages.is_empty() && self.whole_pages_mapped < WHOLE_PAGES_MAX {
            self.whole_pages = AlignedMemory::parts_of_huge_page(HUGE_PAGE);
            self.whole_pages_mapped += 1;
        }
        self.whole_pages.pop()
    }

    pub(super) fn give(&mut self, mut buffer: Buffer) {
        buffer.len = 0;
        if self.index(&buffer).is_some() {
            assert!(self.free.len() < self.addresses.len());
            self.free.push(buffer);
        } else if buffer.memory.is_part() && buffer.capacity() == HUGE_PAGE {
            self.whole_pages.push(buffer.memory);
        } else if buffer.memory.is_part() {
            self.parts.push(buffer.memory);
        } else if self.spare.len() < SPARE_MAX && buffer.capacity() <= SPARE_BYTES_MAX {
            self.spare.push(buffer);
        }
    }

    /// The buffer's registration index, if it is registered with this ring.
    pub(super) fn index(&self, buffer: &Buffer) -> Option<u16> {
        let index = buffer.registered?;
        (self.addresses.get(usize::from(index)) == Some(&buffer.memory.bytes().as_ptr())).then_some(index)
    }
}
