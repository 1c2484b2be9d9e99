//! [`Poller`]: the epoll backend, which replaces io_uring where the kernel refuses it.
//!
//! It runs the driver's operations with plain system calls when epoll says that they can proceed, and reports
//! results in the form of io_uring completions. Both backends therefore share the code that interprets the
//! results (`complete`).

use super::doorbell::Bell;
use super::operations::{Operations, Pending};
use super::receive::ReceiveBuffers;
use super::workers::Workers;
use super::{BELL, Raw};
use crate::io::clock;
use quorate_core::base::{Instant, SortedSet};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

/// The io_uring completion flags `IORING_CQE_F_BUFFER` and `IORING_CQE_F_MORE`.
const HAS_BUFFER: u32 = 1;
const MORE: u32 = 2;
const EVENTS_MAX: usize = 256;
const TURN_ACCEPTS_MAX: usize = 64;
const READ_BUFFERS_MAX: usize = 8;
/// The minimum interval between polls on a busy thread, which runs several turns for each batch.
const POLL_PAUSE: Duration = Duration::from_micros(20);
const BROKEN: u32 = (libc::EPOLLHUP | libc::EPOLLERR) as u32;
const ENDED: u32 = BROKEN | libc::EPOLLRDHUP as u32;

/// The two directions of a socket.
pub(super) const IN: usize = 0;
pub(super) const OUT: usize = 1;

/// The state of one socket.
#[derive(Clone, Copy, Default)]
struct Watch {
    /// The index of the pending operation in each direction.
    operations: [Option<u32>; 2],
    /// Events are edge-triggered: a direction is blocked from a call that has exhausted it until its next event.
    is_blocked: [bool; 2],
    /// The end of the stream may follow a short read without another event.
    has_ended: bool,
    is_registered: bool,
    /// While the socket connects: when that times out.
    connect_by: Option<Instant>,
}

pub(super) struct Poller {
    epoll: OwnedFd,
    events: [libc::epoll_event; EVENTS_MAX],
    /// Indexed by file descriptor.
    watches: Vec<Watch>,
    /// Descriptors and directions that may be able to proceed. Each turn empties it.
    runnable: VecDeque<(RawFd, usize)>,
    /// The sockets that are connecting, by their deadlines.
    connecting: SortedSet<(Instant, RawFd)>,
    next_poll: Instant,
    /// Whether `epoll_pwait2` (Linux 5.11) works. `epoll_wait` rounds up to milliseconds.
    is_precise: bool,
    pub results: Vec<Raw>,
    pub workers: Workers,
}

/// Converts a system call's return value to an io_uring result, in which an error is a negative errno.
pub(super) fn result_of(returned: isize) -> i32 {
    if returned < 0 {
        -io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)
    } else {
        returned as i32
    }
}

impl Poller {
    pub fn new(bell: &Bell) -> io::Result<Box<Poller>> {
        // SAFETY: no pointers are passed.
        let epoll = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if epoll < 0 {
            return Err(io::Error::last_os_error());
        }
        let poller = Box::new(Poller {
            // SAFETY: the kernel has just given us this descriptor; nobody else owns it.
            epoll: unsafe { OwnedFd::from_raw_fd(epoll) },
            events: [libc::epoll_event { events: 0, u64: 0 }; _],
            watches: Vec::new(),
            runnable: VecDeque::new(),
            connecting: SortedSet::new(),
            next_poll: Instant::ZERO,
            is_precise: true,
            results: Vec::new(),
            workers: Workers::new(bell.clone()),
        });
        match poller.control(libc::EPOLL_CTL_ADD, bell.descriptor(), BELL) {
            0 => Ok(poller),
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    }

    fn control(&self, how: i32, descriptor: RawFd, name: u64) -> i32 {
        let writes = if name == BELL { 0 } else { libc::EPOLLOUT };
        let mut event = libc::epoll_event {
            events: (libc::EPOLLIN | libc::EPOLLRDHUP | libc::EPOLLET | writes) as u32,
            u64: name,
        };
        // SAFETY: `event` outlives the call.
        result_of(unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), how, descriptor, &mut event) } as isize)
    }

    fn watch(&mut self, socket: RawFd) -> &mut Watch {
        if self.watches.len() <= socket as usize {
            self.watches.resize(socket as usize + 1, Watch::default());
        }
        &mut self.watches[socket as usize]
    }

    pub fn start(&mut self, socket: RawFd, direction: usize, operation: u32) {
        self.watch(socket).operations[direction] = Some(operation);
        self.runnable.push_back((socket, direction));
    }

    pub fn start_accept(&mut self, listener: RawFd, operation: u32) {
        set_nonblocking(listener);
        self.start(listener, IN, operation);
    }

    pub fn start_connect(&mut self, socket: RawFd, operation: u32, deadline: Instant) {
        set_nonblocking(socket);
        self.watch(socket).connect_by = Some(deadline);
        self.connecting.insert((deadline, socket));
        self.start(socket, OUT, operation);
    }

    /// Ends the socket's operation in `direction` with `result`, if there is such an operation.
    pub fn finish(&mut self, socket: RawFd, direction: usize, result: i32) {
        let Some(operation) = self.watch(socket).operations[direction].take() else { return };
        self.results.push(Raw::last(operation, result));
        // The operation owns the descriptor, and closes it after a failure.
        if let Some(deadline) = self.watch(socket).connect_by {
            self.connecting.remove(&(deadline, socket));
            self.forget(socket);
        }
    }

    /// Cancels a socket's operations and stops watching it. Call it before the socket is closed or handed
    /// over.
    pub fn forget(&mut self, socket: RawFd) {
        let watch = std::mem::take(self.watch(socket));
        self.results.extend(
            watch.operations.into_iter().flatten().map(|operation| Raw::last(operation, -libc::ECANCELED)),
        );
        if watch.is_registered {
            self.control(libc::EPOLL_CTL_DEL, socket, 0);
        }
    }

    /// Runs the operations that can proceed. If none has a result, waits for at most `limit`. Returns whether
    /// it polled for events.
    pub fn enter(
        &mut self,
        operations: &mut Operations,
        buffers: &mut ReceiveBuffers,
        limit: Duration,
    ) -> bool {
        self.run(operations, buffers);
        let now = clock::monotonic();
        while let Some(&(_, socket)) = self.connecting.first().filter(|(deadline, _)| *deadline <= now) {
            self.finish(socket, OUT, -libc::ECANCELED);
        }
        let limit = self.connecting.first().map_or(limit, |(deadline, _)| limit.min(deadline.since(now)));
        let limit = if self.results.is_empty() && self.runnable.is_empty() { limit } else { Duration::ZERO };
        if limit.is_zero() && now < self.next_poll {
            return false;
        }
        for at in 0..self.wait(limit).max(0) as usize {
            let libc::epoll_event { events, u64: name } = self.events[at];
            let Some(watch) = self.watches.get_mut(name as usize) else { continue };
            watch.has_ended |= events & ENDED != 0;
            for (direction, wanted) in
                [(IN, ENDED | libc::EPOLLIN as u32), (OUT, BROKEN | libc::EPOLLOUT as u32)]
            {
                if events & wanted != 0 && std::mem::take(&mut watch.is_blocked[direction]) {
                    self.runnable.push_back((name as RawFd, direction));
                }
            }
        }
        self.run(operations, buffers);
        self.next_poll = clock::monotonic().after(POLL_PAUSE);
        true
    }

    fn wait(&mut self, limit: Duration) -> i32 {
        let (epoll, events, limit) =
            (self.epoll.as_raw_fd(), self.events.as_mut_ptr(), limit.min(Duration::from_secs(3600)));
        if self.is_precise && !limit.is_zero() {
            let limit = libc::timespec { tv_sec: limit.as_secs() as _, tv_nsec: limit.subsec_nanos().into() };
            // SAFETY: `events` has `EVENTS_MAX` elements, and it and `limit` outlive the call. There is no
            // signal mask.
            match result_of(unsafe {
                libc::syscall(libc::SYS_epoll_pwait2, epoll, events, EVENTS_MAX, &limit, 0usize, 0usize)
            } as isize)
            {
                error @ ..0 if error != -libc::EINTR => self.is_precise = false,
                count => return count,
            }
        }
        // SAFETY: as above.
        unsafe {
            libc::epoll_wait(epoll, events, EVENTS_MAX as i32, limit.as_nanos().div_ceil(1_000_000) as i32)
        }
    }

    fn run(&mut self, operations: &mut Operations, buffers: &mut ReceiveBuffers) {
        for _ in 0..self.runnable.len() {
            let Some((socket, direction)) = self.runnable.pop_front() else { break };
            self.attempt(socket, direction, operations, buffers);
        }
    }

    /// Makes the system call for the socket's pending operation in `direction`. If it would block, the socket
    /// is registered with epoll.
    pub fn attempt(
        &mut self,
        socket: RawFd,
        direction: usize,
        operations: &mut Operations,
        buffers: &mut ReceiveBuffers,
    ) {
        let watch = *self.watch(socket);
        let Some(operation) = watch.operations[direction].filter(|_| !watch.is_blocked[direction]) else {
            return;
        };
        let result = match &mut operations.get(operation).pending {
            Pending::Accept { .. } => self.accept(socket, operation),
            Pending::Receive { .. } => self.receive(socket, operation, buffers),
            // SAFETY: the header and its parts belong to the operation.
            Pending::Send { sending, .. } => result_of(unsafe {
                libc::sendmsg(socket, sending.describe_left(), libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT)
            }),
            Pending::Connect(connecting) => {
                // SAFETY: the address has that length, and outlives the call. A repeated call returns the
                // outcome of the first.
                match -result_of(unsafe {
                    libc::connect(
                        socket,
                        (&raw const connecting.address.storage).cast(),
                        connecting.address.len,
                    )
                } as isize)
                {
                    libc::EISCONN => 0,
                    libc::EINPROGRESS | libc::EALREADY => -libc::EAGAIN,
                    // The backlog of a Unix socket is full. No event would signal when it has space again.
                    libc::EAGAIN => -libc::ECONNREFUSED,
                    error => -error,
                }
            }
            Pending::Write(_) | Pending::Read(_) | Pending::Sync(_) => {
                unreachable!("files go to the workers")
            }
        };
        match -result {
            libc::EINTR => self.runnable.push_back((socket, direction)),
            libc::EAGAIN => match if watch.is_registered {
                0
            } else {
                self.control(libc::EPOLL_CTL_ADD, socket, socket as u64)
            } {
                0 => {
                    (self.watch(socket).is_registered, self.watch(socket).is_blocked[direction]) =
                        (true, true)
                }
                error => self.finish(socket, direction, error),
            },
            _ => self.finish(socket, direction, result),
        }
    }

    /// Accepts the waiting connections. Returns `-EINTR` if it stops at the turn's limit, so that it is tried
    /// again.
    fn accept(&mut self, listener: RawFd, operation: u32) -> i32 {
        for _ in 0..TURN_ACCEPTS_MAX {
            // SAFETY: the address is not asked for.
            match result_of(unsafe {
                libc::accept4(listener, std::ptr::null_mut(), std::ptr::null_mut(), libc::SOCK_CLOEXEC)
            } as isize)
            {
                error @ ..0 => return error,
                socket => self.results.push(Raw { flags: MORE, ..Raw::last(operation, socket) }),
            }
        }
        -libc::EINTR
    }

    fn receive(&mut self, socket: RawFd, operation: u32, buffers: &mut ReceiveBuffers) -> i32 {
        loop {
            let mut parts = [libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 }; READ_BUFFERS_MAX];
            let (count, each) = (buffers.describe_free(&mut parts), buffers.bytes_each());
            if count == 0 {
                return -libc::ENOBUFS;
            }
            // SAFETY: all zero is a valid `msghdr`, and the parts are free buffers, which nobody else uses.
            let result = result_of(unsafe {
                let mut header: libc::msghdr = std::mem::zeroed();
                (header.msg_iov, header.msg_iovlen) = (parts.as_mut_ptr(), count);
                libc::recvmsg(socket, &mut header, libc::MSG_DONTWAIT)
            });
            let Ok(len @ 1..) = usize::try_from(result) else { return result };
            for start in (0..len).step_by(each) {
                let flags = MORE | HAS_BUFFER | u32::from(buffers.take_free()) << 16;
                self.results.push(Raw { flags, ..Raw::last(operation, each.min(len - start) as i32) });
            }
            if len < count * each && !self.watch(socket).has_ended {
                return -libc::EAGAIN;
            }
        }
    }
}

fn set_nonblocking(socket: RawFd) {
    // SAFETY: no pointers are passed. It cannot fail on an open socket.
    unsafe { libc::fcntl(socket, libc::F_SETFL, libc::O_NONBLOCK) };
}
