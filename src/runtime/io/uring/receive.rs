//! The receive buffers of a core: an io_uring ring of provided buffers, which the kernel fills as bytes
//! arrive. With *bundles*, one receive may fill several.
//!
//! All sockets of the core share them, so an idle connection needs none. They are not registered memory. A
//! filled buffer is *lent* to the agent (pipeline stage) that reads it, until that agent recycles it.
//!
//! Some kernels refuse to register a buffer ring (reported for builds of Ubuntu's 6.8). There each buffer
//! goes back to the kernel with an `IORING_OP_PROVIDE_BUFFERS` request, which costs one more submission per
//! buffer and rules out bundles.

use super::{IGNORED, PROVIDE};
use crate::io::aligned::AlignedMemory;
use io_uring::squeue::{Entry, Flags};
use io_uring::types::BufRingEntry;
use io_uring::{IoUring, opcode};
use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

/// The only buffer group of a driver's ring.
pub(super) const GROUP: u16 = 0;

pub(super) struct ReceiveBuffers {
    /// The entries that the kernel reads. The ring's tail is stored in the first entry's spare field. `None`
    /// if the kernel refused the ring.
    ring: Option<AlignedMemory>,
    /// With epoll: the free buffers. The last is used first, because it is still in the CPU cache.
    free: Option<Vec<u16>>,
    memory: AlignedMemory,
    bytes_each: usize,
    count: u16,
    /// The ring's tail as last published. The kernel's head follows it.
    tail: u16,
    /// The number of buffers that agents hold. Invariant: at most `count`.
    lent: u16,
    /// The buffer in each slot of the ring. A bundle uses consecutive slots.
    buffer_in_slot: Vec<u16>,
    /// The current or most recent slot of each buffer.
    slot_of: Vec<u16>,
    is_lent: Vec<bool>,
    /// The operation indexes of the receives that wait for a buffer, oldest first. The first queue has those
    /// that have used no buffer since they were armed, and the second has the others.
    pub(super) starved: [VecDeque<u32>; 2],
    /// Buffers that were filled for sockets that have since been closed. They count as lent until the end of
    /// `reap` recycles them.
    pub(super) unwanted: Vec<u16>,
}

impl ReceiveBuffers {
    pub(super) fn new(
        uring: Option<&mut IoUring>,
        count: u16,
        bytes_each: u32,
    ) -> io::Result<ReceiveBuffers> {
        assert!(count.is_power_of_two());
        assert!(0 < bytes_each);
        let ring = AlignedMemory::pages(usize::from(count) * size_of::<BufRingEntry>())?;
        let address = ring.bytes().as_ptr() as u64;
        let is_registered = uring.as_ref().is_some_and(|it| {
            // SAFETY: the ring's memory is page-aligned, large enough for `count` entries, and lives until the driver's drop has
            // unregistered it.
            unsafe { it.submitter().register_buf_ring_with_flags(address, count, GROUP, 0) }.is_ok()
        });
        let bytes_each = bytes_each as usize;
        let mut buffers = ReceiveBuffers {
            ring: is_registered.then_some(ring),
            free: uring.is_none().then(|| (0..count).collect()),
            memory: AlignedMemory::zeroed(usize::from(count) * bytes_each),
            bytes_each,
            count,
            tail: 0,
            lent: 0,
            buffer_in_slot: vec![0; usize::from(count)],
            slot_of: vec![0; usize::from(count)],
            is_lent: vec![false; usize::from(count)],
            starved: Default::default(),
            unwanted: Vec::new(),
        };
        if buffers.has_ring() {
            (0..count).for_each(|buffer| buffers.publish(buffer));
        } else if let Some(uring) = uring {
            buffers.provide_all(uring)?;
        }
        Ok(buffers)
    }

    pub(super) fn has_ring(&self) -> bool {
        self.ring.is_some()
    }

    /// Provides all buffers and waits for the result, so that a kernel that refuses this too is reported at start-up.
    fn provide_all(&mut self, uring: &mut IoUring) -> io::Result<()> {
        let entry = self.provide_from(0, self.count).user_data(IGNORED);
        // SAFETY: the kernel writes to the buffers only for receives, and the driver's drop ends those before it frees the memory.
        unsafe { uring.submission().push(&entry) }.expect("the queue is still empty");
        loop {
            match uring.submit_and_wait(1) {
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                _ => {}
            }
            match uring.completion().next().map(|done| done.result()) {
                Some(error @ ..0) => return Err(io::Error::from_raw_os_error(-error)),
                Some(_) => return Ok(()),
                None => {}
            }
        }
    }

    /// The request that returns one buffer to a kernel without a buffer ring. It has a result only if it fails.
    pub(super) fn provide(&mut self, buffer: u16) -> Entry {
        self.provide_from(buffer, 1).flags(Flags::SKIP_SUCCESS).user_data(PROVIDE | u64::from(buffer))
    }

    fn provide_from(&mut self, first: u16, count: u16) -> Entry {
        let start = self.memory.bytes_mut().as_mut_ptr().wrapping_add(usize::from(first) * self.bytes_each);
        opcode::ProvideBuffers::new(start, self.bytes_each as i32, count, GROUP, first).build()
    }

    /// Removes a finished receive from the queues of those that wait for buffers.
    pub(super) fn forget_starved(&mut self, index: u32) {
        self.starved.iter_mut().for_each(|queue| queue.retain(|starved| *starved != index));
    }

    /// Marks a buffer that the kernel has filled as lent.
    pub(super) fn lend(&mut self, buffer: u16) {
        assert!(buffer < self.count);
        assert!(!self.is_lent[usize::from(buffer)]);
        self.is_lent[usize::from(buffer)] = true;
        self.lent += 1;
    }

    /// The buffer that the kernel takes after this one.
    pub(super) fn next(&self, buffer: u16) -> u16 {
        let slot = (self.slot_of[usize::from(buffer)] + 1) & (self.count - 1);
        self.buffer_in_slot[usize::from(slot)]
    }

    /// Gives a lent buffer to the kernel again. Without a buffer ring, returns the request that the caller must submit for that.
    #[must_use]
    pub(super) fn recycle(&mut self, buffer: u16) -> Option<Entry> {
        assert!(buffer < self.count);
        assert!(self.is_lent[usize::from(buffer)], "buffer {buffer} was given back twice");
        self.is_lent[usize::from(buffer)] = false;
        self.lent -= 1;
        if !self.has_ring() {
            let Some(free) = &mut self.free else { return Some(self.provide(buffer)) };
            free.push(buffer);
            return None;
        }
        self.publish(buffer);
        None
    }

    /// Points `parts` at the buffers that `take_free` returns next. Returns their number.
    pub(super) fn describe_free(&mut self, parts: &mut [libc::iovec]) -> usize {
        let (free, base, iov_len) =
            (self.free.as_deref().unwrap_or_default(), self.memory.bytes_mut().as_mut_ptr(), self.bytes_each);
        for (part, buffer) in parts.iter_mut().zip(free.iter().rev()) {
            *part =
                libc::iovec { iov_base: base.wrapping_add(usize::from(*buffer) * iov_len).cast(), iov_len };
        }
        parts.len().min(free.len())
    }

    pub(super) fn take_free(&mut self) -> u16 {
        self.free.as_mut().and_then(Vec::pop).expect("it was described")
    }

    /// Appends a buffer to the buffer ring.
    fn publish(&mut self, buffer: u16) {
        let ring = self.ring.as_mut().expect("the caller checked that there is a ring");
        let slot = self.tail & (self.count - 1);
        self.buffer_in_slot[usize::from(slot)] = buffer;
        self.slot_of[usize::from(buffer)] = slot;
        let start = self.memory.bytes().as_ptr() as u64 + usize::from(buffer) as u64 * self.bytes_each as u64;
        let entries = ring.bytes_mut().as_mut_ptr().cast::<BufRingEntry>();
        // SAFETY: `slot` is below the count that `ring` was sized for; the kernel does not read this entry before the tail is
        // published. The setters leave the spare field, where the tail is, alone.
        let entry = unsafe { &mut *entries.add(usize::from(slot)) };
        entry.set_addr(start);
        entry.set_len(self.bytes_each as u32);
        entry.set_bid(buffer);
        self.tail = self.tail.wrapping_add(1);
        // SAFETY: `entries` is the first entry of the ring; its tail is a naturally aligned u16 that the kernel only reads.
        let tail = unsafe { &*BufRingEntry::tail(entries).cast::<AtomicU16>() };
        tail.store(self.tail, Ordering::Release);
    }

    /// The number of buffers that no agent holds.
    pub(super) fn left(&self) -> u16 {
        self.count - self.lent
    }

    pub(super) fn bytes_each(&self) -> usize {
        self.bytes_each
    }

    pub(super) fn bytes(&self, buffer: u16, len: usize) -> &[u8] {
        assert!(self.is_lent[usize::from(buffer)], "buffer {buffer} was given back before it was read");
        assert!(len <= self.bytes_each);
        let start = usize::from(buffer) * self.bytes_each;
        &self.memory.bytes()[start..start + len]
    }
}
