//! A driver's socket table. An `Fd` is an index and a generation, so an operation on a closed socket never
//! reaches the next socket at that index. An index is reused only after the kernel has completed every
//! operation of its previous socket.

use crate::io::driver::{Fd, Token};
use std::collections::VecDeque;
use std::os::fd::{IntoRawFd, OwnedFd, RawFd};

/// An `Fd` has this many bits for the index, and 11 for the generation. Its highest bit marks in-memory
/// connections, which the kernel does not know (`io::pipe`).
const SLOT_BITS: u32 = 20;
const SLOT_MASK: u32 = (1 << SLOT_BITS) - 1;
const GENERATION_MASK: u32 = (1 << (31 - SLOT_BITS)) - 1;
/// The maximum number of sockets per driver.
pub(super) const SOCKETS_MAX: usize = 1 << SLOT_BITS;

/// What a socket's receive is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Receive {
    /// No receive has been started.
    Idle,
    /// The receive with this operation index is armed in the kernel.
    Armed(u32),
    /// The receive with this operation index found no buffer, and waits in `ReceiveBuffers::starved`.
    Starved(u32),
}

pub(super) struct Socket {
    pub(super) descriptor: RawFd,
    generation: u32,
    /// The number of unfinished operations on this socket. A closed socket's slot is free when it reaches
    /// zero.
    outstanding: u32,
    pub(super) receive: Receive,
    /// Whether a send is in flight. Sends must not overtake one another, so there is one at a time.
    pub(super) sending: bool,
    open: bool,
}

#[derive(Default)]
pub(super) struct Sockets {
    slots: Vec<Socket>,
    /// The free slots, oldest first, so that an `Fd` value repeats as late as possible.
    free: VecDeque<u32>,
}

fn slot(fd: Fd) -> usize {
    (fd.0 & SLOT_MASK) as usize
}

impl Sockets {
    /// Adds a socket. Returns it as the error if the table is full.
    pub(super) fn insert(&mut self, socket: OwnedFd) -> Result<Fd, OwnedFd> {
        let slot = match self.free.pop_front() {
            Some(slot) => slot,
            None if self.slots.len() < SOCKETS_MAX => {
                let fresh = Socket {
                    descriptor: -1,
                    generation: 0,
                    outstanding: 0,
                    receive: Receive::Idle,
                    sending: false,
                    open: false,
                };
                self.slots.push(fresh);
                (self.slots.len() - 1) as u32
            }
            None => return Err(socket),
        };
        let entry = &mut self.slots[slot as usize];
        assert!(!entry.open);
        assert_eq!(entry.outstanding, 0);
        entry.generation = (entry.generation + 1) & GENERATION_MASK;
        entry.descriptor = socket.into_raw_fd();
        (entry.receive, entry.sending, entry.open) = (Receive::Idle, false, true);
        Ok(Fd(slot | entry.generation << SLOT_BITS))
    }

    /// The socket of `fd`, if it is open.
    pub(super) fn get(&mut self, fd: Fd) -> Option<&mut Socket> {
        let socket = self.slots.get_mut(slot(fd))?;
        (socket.open && socket.generation == fd.0 >> SLOT_BITS).then_some(socket)
    }

    /// The descriptor of `fd`, if it is open.
    pub(super) fn descriptor(&self, fd: Fd) -> Option<RawFd> {
        let socket = self.slots.get(slot(fd))?;
        (socket.open && socket.generation == fd.0 >> SLOT_BITS).then_some(socket.descriptor)
    }

    /// Records that an operation on `fd` has begun.
    pub(super) fn begin(&mut self, fd: Fd) {
        self.named(fd).outstanding += 1;
    }

    /// Records that one operation on `fd` has ended. A closed socket's entry is freed after its last one.
    pub(super) fn end(&mut self, fd: Fd) {
        let socket = self.named(fd);
        socket.outstanding -= 1;
        if socket.outstanding == 0 && !socket.open {
            self.free.push_back(fd.0 & SLOT_MASK);
        }
    }

    /// Invalidates `fd`. Returns the descriptor, which the caller must close.
    pub(super) fn forget(&mut self, fd: Fd) -> RawFd {
        let socket = self.named(fd);
        assert!(socket.open);
        socket.open = false;
        let (descriptor, over) = (socket.descriptor, socket.outstanding == 0);
        if over {
            self.free.push_back(fd.0 & SLOT_MASK);
        }
        descriptor
    }

    /// The `Fd` of every open socket.
    pub(super) fn open(&self) -> Vec<Fd> {
        let names = self.slots.iter().enumerate().filter(|(_, socket)| socket.open);
        names.map(|(slot, socket)| Fd(slot as u32 | socket.generation << SLOT_BITS)).collect()
    }

    /// The socket of an unfinished operation, whether open or closed. Its slot cannot have been reused.
    fn named(&mut self, fd: Fd) -> &mut Socket {
        let socket = &mut self.slots[slot(fd)];
        assert_eq!(socket.generation, fd.0 >> SLOT_BITS);
        socket
    }
}

/// An accept that is paused because descriptors or memory ran out.
pub(super) struct PausedAccept {
    pub(super) listener: Fd,
    pub(super) token: Token,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket() -> OwnedFd {
        std::os::unix::net::UnixStream::pair().unwrap().0.into()
    }

    fn close(descriptor: RawFd) {
        use std::os::fd::FromRawFd;
        // SAFETY: the table has given the descriptor up; this is its only owner.
        drop(unsafe { OwnedFd::from_raw_fd(descriptor) });
    }

    #[test]
    fn a_slot_is_reused_only_when_no_operation_is_outstanding() {
        let mut sockets = Sockets::default();
        let first = sockets.insert(socket()).unwrap();
        sockets.begin(first);
        close(sockets.forget(first));
        let second = sockets.insert(socket()).unwrap();
        assert_ne!(slot(first), slot(second));
        sockets.end(first);
        let third = sockets.insert(socket()).unwrap();
        assert_eq!(slot(first), slot(third));
        assert_ne!(first, third);
        assert!(sockets.get(first).is_none());
        assert_eq!(sockets.open().len(), 2);
        sockets.open().into_iter().for_each(|fd| close(sockets.forget(fd)));
    }
}
