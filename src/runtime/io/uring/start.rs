//! Translates the data plane's operations into io_uring requests.

use super::address::{self, Target};
use super::epoll::{IN, OUT};
use super::operations::{Connecting, Operation, Pending, Transfer};
use super::sockets::Receive;
use super::workers::Call;
use super::{IGNORED, Kernel, Uring, ZERO_COPY, receive};
use crate::io::driver::{Buffer, Completion, Fd, FileId, Op, Outcome, Token};
use crate::io::progress::Progress;
use bytes::Bytes;
use io_uring::squeue::Flags;
use io_uring::{opcode, types};
use std::io;
use std::os::fd::{AsRawFd, RawFd};

/// A connection that is not made within this many seconds fails.
const CONNECT_SECONDS: u64 = 5;

impl Uring {
    pub(super) fn start(&mut self, op: Op, token: Token) {
        match op {
            Op::Accept { listener } => self.start_accept(listener, token),
            Op::Connect { address } => match address::resolve(&address, &self.names) {
                Ok(targets) => self.start_connect(targets, token),
                Err(error) => self.refuse(token, error, None),
            },
            Op::Receive { fd } => self.start_receive(fd, token),
            Op::StopReceive { fd } => self.stop_receive(fd),
            Op::Send { fd, parts } => self.start_send(fd, parts, token),
            Op::Close { fd } => {
                if self.sockets.get(fd).is_some() {
                    self.close(fd);
                }
            }
            Op::SyncDirectory { path } => self.start_sync(&path, token),
            Op::Allocate { file, bytes } => {
                let (file, index) = (
                    self.files.descriptor(file),
                    self.operations.insert(Operation { token, pending: Pending::Sync(None) }),
                );
                match &mut self.kernel {
                    Kernel::Ring(_) => self.push(
                        opcode::Fallocate::new(types::Fd(file), bytes).build().user_data(u64::from(index)),
                    ),
                    Kernel::Epoll(poller) => poller.workers.start(index, file, Call::Allocate(bytes)),
                }
            }
            Op::Write { file, offset, buffer, durable } => {
                let progress = Progress::of_write(buffer.len, self.files.is_direct(file));
                let transfer = self.transfer(file, offset, buffer, durable, progress);
                self.start_transfer(Pending::Write(transfer), token);
            }
            Op::Read { file, offset, len, buffer } => {
                assert!(len <= buffer.capacity(), "a read of {len} into a buffer of {}", buffer.capacity());
                let progress = Progress::of_read(len, self.files.is_direct(file));
                let transfer = self.transfer(file, offset, buffer, false, progress);
                self.start_transfer(Pending::Read(transfer), token);
            }
        }
    }

    /// Ends an operation that never reached the kernel.
    pub(super) fn refuse(&mut self, token: Token, error: io::Error, buffer: Option<Buffer>) {
        self.ready.push_back(Completion { token, outcome: Outcome::Failed { error, buffer }, last: true });
    }

    pub(super) fn start_accept(&mut self, listener: Fd, token: Token) {
        let Some(descriptor) = self.sockets.descriptor(listener) else {
            return self.refuse(token, io::ErrorKind::NotConnected.into(), None);
        };
        self.sockets.begin(listener);
        let index = self.operations.insert(Operation { token, pending: Pending::Accept { listener } });
        self.arm_accept(descriptor, index);
    }

    pub(super) fn arm_accept(&mut self, descriptor: RawFd, index: u32) {
        if let Kernel::Epoll(poller) = &mut self.kernel {
            return poller.start_accept(descriptor, index);
        }
        let accept = opcode::AcceptMulti::new(types::Fd(descriptor)).flags(libc::SOCK_CLOEXEC);
        self.push(accept.build().user_data(u64::from(index)));
    }

    pub(super) fn start_connect(&mut self, targets: Vec<Target>, token: Token) {
        let mut later = targets;
        let target = later.remove(0);
        let made = target.socket().and_then(|socket| Ok((socket, target.raw()?)));
        let (socket, address) = match made {
            Ok(made) => made,
            Err(_) if !later.is_empty() => return self.start_connect(later, token),
            Err(error) => return self.refuse(token, error, None),
        };
        let limit = types::Timespec::new().sec(CONNECT_SECONDS);
        let connecting = Box::new(Connecting { socket, address, limit, later });
        let storage = (&raw const connecting.address.storage).cast();
        let descriptor = types::Fd(connecting.socket.as_raw_fd());
        let connect = opcode::Connect::new(descriptor, storage, connecting.address.len).build();
        let limit = opcode::LinkTimeout::new(&raw const connecting.limit).build().user_data(IGNORED);
        let index = self.operations.insert(Operation { token, pending: Pending::Connect(connecting) });
        if let Kernel::Epoll(poller) = &mut self.kernel {
            return poller.start_connect(
                descriptor.0,
                index,
                crate::io::clock::monotonic().after(std::time::Duration::from_secs(CONNECT_SECONDS)),
            );
        }
        // Queue the connect and its timeout together. `push` could put held-back file writes between the
        // two, and a refused connect would then cancel a log write.
        self.queue_linked(&[connect.flags(Flags::IO_LINK).user_data(u64::from(index)), limit]);
    }

    fn start_receive(&mut self, fd: Fd, token: Token) {
        let error = match self.sockets.get(fd).map(|socket| socket.receive) {
            Some(Receive::Idle) => {
                self.sockets.begin(fd);
                let pending = Pending::Receive { fd, stopping: false, has_taken: false };
                let index = self.operations.insert(Operation { token, pending });
                return self.arm_receive(fd, index);
            }
            Some(_) => io::Error::from_raw_os_error(libc::EALREADY),
            None => io::ErrorKind::NotConnected.into(),
        };
        self.refuse(token, error, None);
    }

    /// Hands a receive to the kernel, for the first time or again. The socket is open.
    pub(super) fn arm_receive(&mut self, fd: Fd, index: u32) {
        let (multishot, bundles) = (self.capabilities.multishot_receive, self.capabilities.bundles);
        let len = self.buffers.bytes_each() as u32;
        let socket = self.sockets.get(fd).expect("receives are armed on open sockets");
        socket.receive = Receive::Armed(index);
        if let Pending::Receive { has_taken, .. } = &mut self.operations.get(index).pending {
            *has_taken = false;
        }
        if let Kernel::Epoll(poller) = &mut self.kernel {
            return poller.start(socket.descriptor, IN, index);
        }
        let descriptor = types::Fd(socket.descriptor);
        let entry = match (multishot, bundles) {
            (true, true) => opcode::RecvMultiBundle::new(descriptor, receive::GROUP).build(),
            (true, false) => opcode::RecvMulti::new(descriptor, receive::GROUP).build(),
            // Linux 5.19 takes a length of 0 literally, so the receive would look like the end of the stream.
            (false, _) => opcode::Recv::new(descriptor, std::ptr::null_mut(), len)
                .buf_group(receive::GROUP)
                .build()
                .flags(Flags::BUFFER_SELECT),
        };
        self.push(entry.user_data(u64::from(index)));
    }

    fn stop_receive(&mut self, fd: Fd) {
        let Some(socket) = self.sockets.get(fd) else { return };
        match socket.receive {
            Receive::Idle => {}
            Receive::Armed(index) => {
                if let Pending::Receive { stopping, .. } = &mut self.operations.get(index).pending {
                    *stopping = true;
                }
                match &mut self.kernel {
                    Kernel::Ring(_) => {
                        self.push(opcode::AsyncCancel::new(u64::from(index)).build().user_data(IGNORED))
                    }
                    Kernel::Epoll(poller) => poller.finish(socket.descriptor, IN, -libc::ECANCELED),
                }
            }
            Receive::Starved(index) => {
                self.buffers.forget_starved(index);
                let completion = self.end_receive(index, Outcome::Closed { stopped: true });
                self.ready.push_back(completion);
            }
        }
    }

    /// Arms waiting receives, up to the number of free buffers. Returns whether some still wait although
    /// buffers are free. Receives that have already used a buffer go last, because a socket with an endless
    /// stream would take all the buffers.
    pub(super) fn feed(&mut self) -> bool {
        for _ in 0..self.buffers.left() {
            let [empty, fed] = &mut self.buffers.starved;
            let Some(index) = empty.pop_front().or_else(|| fed.pop_front()) else { return false };
            let Pending::Receive { fd, .. } = self.operations.get(index).pending else {
                unreachable!("only receives are hungry");
            };
            self.arm_receive(fd, index);
        }
        self.buffers.left() != 0 && self.buffers.starved.iter().any(|queue| !queue.is_empty())
    }

    fn start_send(&mut self, fd: Fd, parts: Vec<Bytes>, token: Token) {
        let error = match self.sockets.get(fd) {
            Some(socket) if !socket.sending => {
                let descriptor = socket.descriptor;
                let sending = self.operations.sending(parts);
                if sending.is_empty() {
                    let (parts, bytes) = self.operations.sent(sending);
                    let outcome = Outcome::Sent { bytes, parts };
                    return self.ready.push_back(Completion { token, outcome, last: true });
                }
                socket.sending = true;
                self.sockets.begin(fd);
                let index =
                    self.operations.insert(Operation { token, pending: Pending::Send { fd, sending } });
                return self.continue_send(descriptor, index);
            }
            Some(_) => io::Error::from_raw_os_error(libc::EALREADY),
            None => io::ErrorKind::NotConnected.into(),
        };
        self.refuse(token, error, None);
    }

    /// Submits the unsent remainder of a send.
    pub(super) fn continue_send(&mut self, descriptor: RawFd, index: u32) {
        if let Kernel::Epoll(poller) = &mut self.kernel {
            return poller.start(descriptor, OUT, index);
        }
        let Pending::Send { sending, .. } = &mut self.operations.get(index).pending else {
            unreachable!("only sends go on as sends");
        };
        let wants_zero_copy = sending.suits_zero_copy(self.acceleration.zero_copy_bytes_min);
        let entry = match wants_zero_copy.then(|| self.loans.lend(index, sending.parts())).flatten() {
            Some(loan) => sending.zero_copy_entry(descriptor).user_data(ZERO_COPY | u64::from(loan)),
            None => sending.entry(descriptor).user_data(u64::from(index)),
        };
        self.push(entry);
    }

    /// Cancels a socket's operations and then closes it. Both follow any requests already queued for the
    /// socket, so the kernel reuses the descriptor number only after those requests have resolved it to their
    /// file.
    ///
    /// Closing the last descriptor shuts down both directions. Do not add a shutdown request before the
    /// close: the kernel hands it to a worker, which resolves the number after the close and may find the
    /// next connection under it.
    pub(super) fn close(&mut self, fd: Fd) {
        let receive = self.sockets.get(fd).map(|socket| socket.receive);
        if let Some(Receive::Starved(index)) = receive {
            self.buffers.forget_starved(index);
            let completion = self.end_receive(index, closed_here());
            self.ready.push_back(completion);
        }
        let descriptor = types::Fd(self.sockets.forget(fd));
        if let Kernel::Epoll(poller) = &mut self.kernel {
            poller.attempt(descriptor.0, OUT, &mut self.operations, &mut self.buffers);
            poller.forget(descriptor.0);
            // SAFETY: the table has given the descriptor up.
            unsafe { libc::close(descriptor.0) };
        } else {
            let cancel = opcode::AsyncCancel2::new(types::CancelBuilder::fd(descriptor).all());
            self.push(cancel.build().user_data(IGNORED));
            self.push(opcode::Close::new(descriptor).build().user_data(IGNORED));
        }
        if !self.paused.is_empty() {
            self.resume_at = self.now;
        }
    }

    fn transfer(
        &mut self,
        file: FileId,
        offset: u64,
        buffer: Buffer,
        durable: bool,
        progress: Progress,
    ) -> Transfer {
        let descriptor = self.files.descriptor(file);
        Transfer { descriptor, file, durable, offset, buffer, progress }
    }

    fn start_sync(&mut self, path: &std::path::Path, token: Token) {
        match std::fs::File::open(path) {
            Ok(directory) => {
                let file = directory.as_raw_fd();
                let index =
                    self.operations.insert(Operation { token, pending: Pending::Sync(Some(directory)) });
                match &mut self.kernel {
                    Kernel::Ring(_) => {
                        self.push(opcode::Fsync::new(types::Fd(file)).build().user_data(u64::from(index)))
                    }
                    Kernel::Epoll(poller) => poller.workers.start(index, file, Call::Sync),
                }
            }
            Err(error) => self.refuse(token, error, None),
        }
    }

    fn start_transfer(&mut self, pending: Pending, token: Token) {
        let index = self.operations.insert(Operation { token, pending });
        self.continue_transfer(index);
    }

    /// Submits the remainder of a file read or write.
    pub(super) fn continue_transfer(&mut self, index: u32) {
        if let Kernel::Epoll(poller) = &mut self.kernel {
            let (file, call) = match &mut self.operations.get(index).pending {
                Pending::Write(transfer) => transfer.call(true),
                Pending::Read(transfer) => transfer.call(false),
                _ => unreachable!("only file operations go on as file operations"),
            };
            return poller.workers.start(index, file, call);
        }
        let entry = match &mut self.operations.get(index).pending {
            Pending::Write(transfer) => transfer.write(self.pool.index(&transfer.buffer)),
            Pending::Read(transfer) => transfer.read(self.pool.index(&transfer.buffer)),
            _ => unreachable!("only file operations go on as file operations"),
        };
        let entry = entry.user_data(u64::from(index));
        match self.operations.get(index).pending {
            Pending::Write(_) => self.push_write(entry),
            _ => self.push(entry),
        }
    }
}

/// The outcome of an operation whose socket this process has closed.
pub(super) fn closed_here() -> Outcome {
    Outcome::Failed { error: io::ErrorKind::ConnectionAborted.into(), buffer: None }
}
