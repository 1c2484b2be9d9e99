//! Operations in flight in the kernel: the resources that each must keep alive, and how to handle its result.

use super::address::RawAddress;
use super::workers::Call;
use crate::io::driver::{Buffer, Fd, FileId, Token};
use crate::io::progress::Progress;
use bytes::Bytes;
use io_uring::squeue::Entry;
use io_uring::{opcode, types};
use std::os::fd::{OwnedFd, RawFd};

/// The maximum number of parts in one system call (`IOV_MAX`). A send with more parts takes several calls.
const PARTS_MAX: usize = 1024;
const SEND_FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;
/// The maximum number of `Sending` values kept for reuse.
const SPARE_MAX: usize = 256;

pub(super) struct Operation {
    pub(super) token: Token,
    pub(super) pending: Pending,
}

pub(super) enum Pending {
    Accept {
        listener: Fd,
    },
    Connect(Box<Connecting>),
    Receive {
        fd: Fd,
        stopping: bool,
        /// Whether the receive has used a buffer since it was last armed.
        has_taken: bool,
    },
    Send {
        fd: Fd,
        sending: Box<Sending>,
    },
    Write(Transfer),
    Read(Transfer),
    /// A directory sync, with the directory kept open while the kernel needs it. `None` for `Op::Allocate`,
    /// which completes in the same way.
    Sync(Option<std::fs::File>),
}

/// A connection being made; `later` holds the addresses still to be tried.
pub(super) struct Connecting {
    pub(super) socket: OwnedFd,
    pub(super) address: RawAddress,
    pub(super) limit: types::Timespec,
    pub(super) later: Vec<super::address::Target>,
}

/// A file read or write.
pub(super) struct Transfer {
    pub(super) descriptor: RawFd,
    pub(super) file: FileId,
    pub(super) durable: bool,
    pub(super) offset: u64,
    pub(super) buffer: Buffer,
    pub(super) progress: Progress,
}

/// A send in progress: its parts, and the unsent remainder as iovecs. It is boxed because the kernel holds
/// its address.
pub(super) struct Sending {
    parts: Vec<Bytes>,
    /// Points into `parts`, whose bytes do not move when the vector does.
    left: Vec<libc::iovec>,
    /// The index in `left` of the first part that is not fully sent.
    first: usize,
    header: libc::msghdr,
    total: usize,
    /// The kernel has refused to send it without a copy.
    pub(super) must_copy: bool,
}

impl Sending {
    fn new() -> Box<Sending> {
        // SAFETY: all zero is a valid `msghdr`: no address, no parts, no control data.
        let header = unsafe { std::mem::zeroed() };
        Box::new(Sending {
            parts: Vec::new(),
            left: Vec::new(),
            first: 0,
            header,
            total: 0,
            must_copy: false,
        })
    }

    fn fill(&mut self, parts: Vec<Bytes>) {
        self.left.clear();
        let filled = parts.iter().filter(|part| !part.is_empty());
        self.left.extend(
            filled.map(|part| libc::iovec { iov_base: part.as_ptr() as *mut _, iov_len: part.len() }),
        );
        self.total = self.left.iter().map(|part| part.iov_len).sum();
        (self.first, self.parts, self.must_copy) = (0, parts, false);
    }

    /// Records that `sent` more bytes were sent. Returns true once all have been.
    pub(super) fn advance(&mut self, sent: usize) -> bool {
        let mut sent = sent;
        while 0 < sent {
            let part = &mut self.left[self.first];
            if sent < part.iov_len {
                part.iov_base = part.iov_base.wrapping_byte_add(sent);
                part.iov_len -= sent;
                return false;
            }
            sent -= part.iov_len;
            self.first += 1;
        }
        self.first == self.left.len()
    }

    /// The request that sends the remainder. A single part is sent without a message header, which is
    /// cheaper.
    pub(super) fn entry(&mut self, descriptor: RawFd) -> Entry {
        let descriptor = types::Fd(descriptor);
        if let [part] = &self.left[self.first..] {
            // A part above 4 GiB goes in several sends.
            let len = u32::try_from(part.iov_len).unwrap_or(u32::MAX);
            return opcode::Send::new(descriptor, part.iov_base.cast(), len).flags(SEND_FLAGS).build();
        }
        self.describe_left();
        opcode::SendMsg::new(descriptor, &raw const self.header).flags(SEND_FLAGS as u32).build()
    }

    pub(super) fn suits_zero_copy(&self, bytes_min: usize) -> bool {
        (1..=self.total).contains(&bytes_min) && !self.must_copy
    }

    pub(super) fn zero_copy_entry(&mut self, descriptor: RawFd) -> Entry {
        self.describe_left();
        opcode::SendMsgZc::new(types::Fd(descriptor), &raw const self.header).flags(SEND_FLAGS as u32).build()
    }

    /// Points the message header at the unsent parts, and returns it.
    pub(super) fn describe_left(&mut self) -> &libc::msghdr {
        let left = &mut self.left[self.first..];
        self.header.msg_iov = left.as_mut_ptr();
        self.header.msg_iovlen = left.len().min(PARTS_MAX);
        &self.header
    }

    pub(super) fn parts(&self) -> &[Bytes] {
        &self.parts
    }

    pub(super) fn is_empty(&self) -> bool {
        self.total == 0
    }
}

impl Transfer {
    /// The system call with which a worker thread transfers the remainder.
    pub(super) fn call(&mut self, is_write: bool) -> (RawFd, Call) {
        let left = self.progress.left();
        let (offset, rest) = (self.offset + left.start as u64, &mut self.buffer.memory.bytes_mut()[left]);
        let bytes = libc::iovec { iov_base: rest.as_mut_ptr().cast(), iov_len: rest.len() };
        (
            self.descriptor,
            if is_write {
                Call::Write { bytes, offset, flags: self.flags() }
            } else {
                Call::Read { bytes, offset }
            },
        )
    }

    fn flags(&self) -> i32 {
        if self.durable { libc::RWF_DSYNC } else { 0 }
    }

    /// The request that writes the remainder.
    pub(super) fn write(&self, registered: Option<u16>) -> Entry {
        let left = self.progress.left();
        let (descriptor, offset) = (types::Fd(self.descriptor), self.offset + left.start as u64);
        let rest = &self.buffer.memory.bytes()[left];
        let flags = self.flags();
        let len = u32::try_from(rest.len()).unwrap_or(u32::MAX);
        match registered {
            Some(index) => opcode::WriteFixed::new(descriptor, rest.as_ptr(), len, index)
                .offset(offset)
                .rw_flags(flags)
                .build(),
            None => opcode::Write::new(descriptor, rest.as_ptr(), len).offset(offset).rw_flags(flags).build(),
        }
    }

    pub(super) fn read(&mut self, registered: Option<u16>) -> Entry {
        let left = self.progress.left();
        let (descriptor, offset) = (types::Fd(self.descriptor), self.offset + left.start as u64);
        let rest = &mut self.buffer.memory.bytes_mut()[left];
        let len = u32::try_from(rest.len()).unwrap_or(u32::MAX);
        match registered {
            Some(index) => {
                opcode::ReadFixed::new(descriptor, rest.as_mut_ptr(), len, index).offset(offset).build()
            }
            None => opcode::Read::new(descriptor, rest.as_mut_ptr(), len).offset(offset).build(),
        }
    }
}

/// The operations in flight, by the index that the kernel returns with each result. An index is reused only
/// after its operation's last result.
#[derive(Default)]
pub(super) struct Operations {
    slots: Vec<Option<Operation>>,
    free: Vec<u32>,
    #[allow(clippy::vec_box, reason = "the boxes are what is spared: the kernel wants stable addresses")]
    spare: Vec<Box<Sending>>,
}

impl Operations {
    pub(super) fn insert(&mut self, operation: Operation) -> u32 {
        match self.free.pop() {
            Some(index) => {
                self.slots[index as usize] = Some(operation);
                index
            }
            None => {
                self.slots.push(Some(operation));
                (self.slots.len() - 1) as u32
            }
        }
    }

    pub(super) fn get(&mut self, index: u32) -> &mut Operation {
        self.slots[index as usize].as_mut().expect("a result of an operation that is over")
    }

    pub(super) fn remove(&mut self, index: u32) -> Operation {
        let operation = self.slots[index as usize].take().expect("a result of an operation that is over");
        self.free.push(index);
        operation
    }

    /// The number of unfinished operations.
    pub(super) fn outstanding(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Returns a `Sending` for these parts, reusing a spare one if possible.
    pub(super) fn sending(&mut self, parts: Vec<Bytes>) -> Box<Sending> {
        let mut sending = self.spare.pop().unwrap_or_else(Sending::new);
        sending.fill(parts);
        sending
    }

    /// Recycles a finished `Sending`. Returns its vector of parts, now empty, and their total length in
    /// bytes.
    pub(super) fn sent(&mut self, mut sending: Box<Sending>) -> (Vec<Bytes>, usize) {
        let mut parts = std::mem::take(&mut sending.parts);
        parts.clear();
        sending.left.clear();
        let total = sending.total;
        if self.spare.len() < SPARE_MAX {
            self.spare.push(sending);
        }
        (parts, total)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_send_resumes_where_it_stopped() {
        let parts = ["ab", "", "cde", "f"].map(|part| Bytes::from_static(part.as_bytes())).to_vec();
        let mut operations = Operations::default();
        let mut sending = operations.sending(parts);
        assert_eq!((sending.total, sending.left.len()), (6, 3));
        assert!(!sending.advance(1));
        assert_eq!((sending.first, sending.left[0].iov_len), (0, 1));
        assert!(!sending.advance(3));
        assert_eq!((sending.first, sending.left[1].iov_len), (1, 1));
        assert!(sending.advance(2));
        let (parts, total) = operations.sent(sending);
        assert_eq!((parts.len(), total), (0, 6));
        assert!(0 < parts.capacity());
    }
}
