//! [`Uring`]: the io_uring driver. Each core has one ring, and waits in one place for the disk, the network, timers and other cores.
//!
//! A *turn*, which is one pass of the thread's loop, costs one `io_uring_enter`. `reap` submits the queued
//! operations and processes completions; `park` does the same and sleeps. With nothing to submit or complete,
//! `reap` makes no system call.
//!
//! Receives and accepts are multishot, and all sockets of a core share the receive buffers. A send is one
//! request, however many parts it has. A durable write is one request with `RWF_DSYNC`, because a linked sync
//! would go to a worker thread each time and cost twice the CPU.
//!
//! Where io_uring is refused (`backend`), `epoll` and `workers` take the place of the ring.
//!
//! The driver blocks only in `park`, `open` and `sync_directory`, and to resolve host names in `Connect` and
//! `listen`.

mod acceleration;
mod address;
mod complete;
mod doorbell;
mod epoll;
mod error;
mod files;
mod names;
mod operations;
mod pool;
mod receive;
mod setup;
mod sockets;
mod start;
#[cfg(test)]
mod tests;
mod workers;

pub use acceleration::Acceleration;
pub use error::DriverError;
pub(super) use setup::probe;
pub use setup::{Capabilities, Mode, UringOptions};

use super::clock;
use super::driver::{
    Buffer, BufferId, Completion, Detached, Doorbell, Driver, Fd, FileId, Op, OpenOptions, Token,
};
use crate::meter::Report;
use acceleration::Loans;
use doorbell::Bell;
use error::Machine;
use files::Files;
use io_uring::squeue::Entry;
use io_uring::{IoUring, opcode, types};
use operations::Operations;
use pool::Pool;
use quorate_core::base::{Instant, Stamp};
use receive::ReceiveBuffers;
use sockets::{PausedAccept, Sockets};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The `user_data` of requests whose results are ignored: cancels, shutdowns, closes and timeouts.
const IGNORED: u64 = u64::MAX;
/// The `user_data` of the poll on the doorbell's eventfd, by which other threads wake this one.
const BELL: u64 = u64::MAX - 1;
/// Set in the `user_data` of a request that provides a receive buffer. The low 16 bits are the buffer's
/// number.
const PROVIDE: u64 = 1 << 32;
/// Set in the `user_data` of a zero-copy send. The low 16 bits are its index in `Loans`.
const ZERO_COPY: u64 = 1 << 33;
/// File writes are queued behind at most this many other requests.
const WRITES_BEHIND_MAX: usize = 8;
/// The flag that makes `io_uring_enter` process completions too.
const GET_EVENTS: u32 = 1;
/// How long accepting pauses after descriptors or memory ran out. It also resumes when a socket is closed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A driver's statistics.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Counters {
    /// Calls of `io_uring_enter`.
    pub enters: u64,
    /// Those of the calls that could sleep.
    pub parks: u64,
    /// Requests submitted to the kernel.
    pub submissions: u64,
    /// Completions received from the kernel.
    pub completions: u64,
    /// Receives that ran out of buffers, and had to be submitted again.
    pub buffers_exhausted: u64,
    /// Connections refused or delayed because descriptors, memory or socket slots ran out.
    pub accepts_put_off: u64,
    /// Wake-ups by the doorbell.
    pub rings: u64,
}

/// A completion as the kernel reports it. `name` is the request's `user_data`.
#[derive(Clone, Copy)]
struct Raw {
    name: u64,
    result: i32,
    flags: u32,
}

impl Raw {
    /// The final completion of an operation.
    fn last(operation: u32, result: i32) -> Raw {
        Raw { name: operation.into(), result, flags: 0 }
    }
}

#[allow(clippy::large_enum_variant, reason = "a thread has one, and the ring is used in every turn")]
enum Kernel {
    Ring(IoUring),
    Epoll(Box<epoll::Poller>),
}

impl Kernel {
    #[inline]
    fn ring(&mut self) -> &mut IoUring {
        let Kernel::Ring(ring) = self else { unreachable!("requests are made only for a ring") };
        ring
    }
}

/// The data plane's interface to the kernel. It is created and used on one thread.
pub struct Uring {
    kernel: Kernel,
    capabilities: Capabilities,
    acceleration: Acceleration,
    /// The buffers that zero-copy sends have lent to the kernel.
    loans: Loans,
    /// Whether `park` polls instead of sleeping.
    spin: bool,
    now: Instant,
    clock: Stamp,
    sockets: Sockets,
    /// The cache of resolved host names.
    names: names::Names,
    files: Files,
    /// The buffers for file reads and writes.
    pool: Pool,
    buffers: ReceiveBuffers,
    operations: Operations,
    /// The doorbell with which other threads wake this one.
    bell: Bell,
    /// Completions from the kernel that have not been processed yet.
    raw: Vec<Raw>,
    /// Completions that did not need the kernel, such as refusals and empty sends.
    ready: VecDeque<Completion>,
    /// File writes that are not in the submission queue yet. They never complete at once, so messages go
    /// first. Without other requests they wait for one turn, so that they share a system call with that
    /// turn's output or with the sleep after it.
    writes: Vec<Entry>,
    /// Whether `writes` have already waited for a turn.
    writes_waited: bool,
    paused: Vec<PausedAccept>,
    /// When the paused accepts resume. Valid while `paused` is not empty.
    resume_at: Instant,
    counters: Counters,
}

impl Uring {
    /// Creates the calling thread's ring, in the best mode that the kernel offers.
    pub fn new(options: UringOptions) -> Result<Uring, DriverError> {
        Uring::accelerated(options, Acceleration::default())
    }

    /// Like `new`, with those of the `wanted` features that the kernel grants.
    pub fn accelerated(options: UringOptions, wanted: Acceleration) -> Result<Uring, DriverError> {
        super::process::raise_locked_memory();
        let built =
            (!options.backend.is_epoll()).then(|| setup::build(&options, wanted.sqpoll)).transpose()?;
        let (mut ring, capabilities) = built.unzip();
        let mut capabilities = capabilities.unwrap_or_else(setup::without_ring);
        let acceleration = ring.as_ref().map(|ring| wanted.enable(ring)).unwrap_or_default();
        let explain = |what, error| Machine::look().explain(what, error);
        let buffers = ReceiveBuffers::new(ring.as_mut(), options.receive_buffers, options.receive_bytes)
            .map_err(|error| explain("receive buffers", error))?;
        let pool = Pool::new(ring.as_ref(), options.write_buffers, options.write_bytes)
            .map_err(|error| explain("registered write buffers", error))?;
        let bell = Bell::new().map_err(|error| explain("the wake-up eventfd", error))?;
        capabilities.buffer_ring = buffers.has_ring();
        capabilities.bundles &= buffers.has_ring();
        capabilities.registered_bytes = pool.registered_bytes();
        let mut uring = Uring {
            kernel: match ring {
                Some(ring) => Kernel::Ring(ring),
                None => Kernel::Epoll(epoll::Poller::new(&bell).map_err(|error| explain("epoll", error))?),
            },
            capabilities,
            acceleration,
            loans: Loans::default(),
            spin: options.spin,
            now: Instant::ZERO,
            clock: Stamp::ZERO,
            sockets: Sockets::default(),
            names: names::Names::new(options.names_within),
            files: Files::default(),
            pool,
            buffers,
            operations: Operations::default(),
            bell,
            raw: Vec::with_capacity(options.completions as usize),
            ready: VecDeque::new(),
            writes: Vec::new(),
            writes_waited: false,
            paused: Vec::new(),
            resume_at: Instant::ZERO,
            counters: Counters::default(),
        };
        uring.refresh();
        if uring.has_ring() {
            uring.arm_bell();
        }
        Ok(uring)
    }

    /// What this machine's kernel offers.
    pub fn capabilities(&self) -> &Capabilities {
        &self.capabilities
    }

    /// Whether this driver uses io_uring, not epoll.
    pub fn has_ring(&self) -> bool {
        matches!(self.kernel, Kernel::Ring(_))
    }

    /// The optional features that are on.
    pub fn acceleration(&self) -> Acceleration {
        self.acceleration
    }

    #[cfg(test)]
    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Reports the counters as metrics, labelled with `core`.
    fn count(&self, core: &str, to: &mut dyn Report) {
        let Counters { enters, parks, submissions, completions, buffers_exhausted, accepts_put_off, rings } =
            self.counters;
        let labels = &[("core", core)];
        for (name, help, value) in [
            ("quorate_ring_enters_total", "Calls of io_uring_enter.", enters),
            ("quorate_ring_parks_total", "Calls of io_uring_enter that could sleep.", parks),
            ("quorate_ring_submissions_total", "Requests submitted to the kernel.", submissions),
            ("quorate_ring_completions_total", "Completions received from the kernel.", completions),
            ("quorate_ring_wakes_total", "Times that another core woke this one.", rings),
            (
                "quorate_ring_buffers_exhausted_total",
                "Receives that ran out of buffers and were submitted again.",
                buffers_exhausted,
            ),
            (
                "quorate_ring_accepts_put_off_total",
                "Connections refused or delayed for lack of file descriptors, memory or socket slots.",
                accepts_put_off,
            ),
        ] {
            to.counter(name, help, labels, value);
        }
    }

    fn refresh(&mut self) {
        self.now = clock::monotonic();
        self.clock = clock::wall();
    }

    fn arm_bell(&mut self) {
        let poll = opcode::PollAdd::new(types::Fd(self.bell.descriptor()), libc::POLLIN as u32).multi(true);
        self.push(poll.build().user_data(BELL));
    }

    /// Queues a request, and then the held-back file writes if enough requests are ahead of them.
    fn push(&mut self, entry: Entry) {
        self.queue(entry);
        if !self.writes.is_empty() && WRITES_BEHIND_MAX <= self.kernel.ring().submission().len() {
            self.queue_writes();
        }
    }

    /// Holds back a file write until another request goes to the kernel, or for one turn.
    fn push_write(&mut self, entry: Entry) {
        self.writes.push(entry);
    }

    fn queue_writes(&mut self) {
        self.writes_waited = false;
        // Empty the list first, because a full submission queue calls this function again.
        let mut writes = std::mem::take(&mut self.writes);
        writes.drain(..).for_each(|entry| self.queue(entry));
        self.writes = writes;
    }

    /// Queues a request. Enters the kernel if the queue is full.
    fn queue(&mut self, entry: Entry) {
        self.counters.submissions += 1;
        // SAFETY: whatever the entry points to is kept by `operations`, `buffers`, `pool` or `bell` until its
        // last completion has arrived. `Drop` waits for that.
        while unsafe { self.kernel.ring().submission().push(&entry) }.is_err() {
            self.submit_for_space();
        }
    }

    /// Queues two linked requests at once, so that the kernel never sees the first alone.
    fn queue_linked(&mut self, entries: &[Entry; 2]) {
        self.counters.submissions += 2;
        // SAFETY: as in `queue`.
        while unsafe { self.kernel.ring().submission().push_multiple(entries) }.is_err() {
            self.submit_for_space();
        }
    }

    fn submit_for_space(&mut self) {
        self.enter(0, None);
        if self.acceleration.sqpoll {
            // The kernel's thread may need this core.
            std::thread::yield_now();
        }
    }

    /// Submits the queued requests, lets the kernel process completions, and waits for `want` of them, at
    /// most for `limit`.
    fn enter(&mut self, want: u32, limit: Option<Duration>) {
        if let Kernel::Epoll(poller) = &mut self.kernel {
            let limit = if want == 0 { Duration::ZERO } else { limit.unwrap_or(Duration::MAX) };
            self.counters.enters += u64::from(poller.enter(&mut self.operations, &mut self.buffers, limit));
            return;
        }
        self.queue_writes();
        let is_polled =
            self.acceleration.sqpoll && want == 0 && !self.kernel.ring().submission().need_wakeup();
        self.counters.enters += u64::from(!is_polled);
        let entered = match limit {
            Some(limit) => {
                let limit = types::Timespec::from(limit);
                let arguments = types::SubmitArgs::new().timespec(&limit);
                self.kernel.ring().submitter().submit_with_args(want as usize, &arguments)
            }
            // This makes a system call only to wait, or to wake the kernel's thread.
            None if self.acceleration.sqpoll => self.kernel.ring().submitter().submit_and_wait(want as usize),
            None => {
                let queued = self.kernel.ring().submission().len() as u32;
                // SAFETY: the flag needs no argument, and none is passed.
                unsafe {
                    self.kernel.ring().submitter().enter::<libc::sigset_t>(queued, want, GET_EVENTS, None)
                }
            }
        };
        match entered.as_ref().map_err(io::Error::raw_os_error) {
            Ok(_) | Err(Some(libc::ETIME | libc::EINTR | libc::EAGAIN)) => {}
            // The completion queue is full. Drain it, so that the next call succeeds.
            Err(Some(libc::EBUSY)) => self.collect(),
            Err(_) => panic!("io_uring_enter failed: {entered:?}"),
        }
    }

    /// Moves the available completions into `raw`.
    fn collect(&mut self) {
        let before = self.raw.len();
        match &mut self.kernel {
            Kernel::Ring(ring) => self.raw.extend(ring.completion().map(|result| Raw {
                name: result.user_data(),
                result: result.result(),
                flags: result.flags(),
            })),
            Kernel::Epoll(poller) => {
                self.raw.append(&mut poller.results);
                poller.workers.collect(&mut self.raw);
            }
        }
        self.counters.completions += (self.raw.len() - before) as u64;
    }

    /// Whether entering the kernel would do anything.
    fn has_kernel_work(&mut self) -> bool {
        let Kernel::Ring(ring) = &mut self.kernel else { return true };
        let queue = ring.submission();
        !queue.is_empty() || queue.taskrun() || queue.cq_overflow() || !self.writes.is_empty()
    }

    /// Whether the only work for the kernel is file writes that have not waited for a turn. If so, marks them
    /// as having waited.
    fn has_only_fresh_writes(&mut self) -> bool {
        let Kernel::Ring(ring) = &mut self.kernel else { return false };
        let queue = ring.submission();
        let is_idle = queue.is_empty() && !queue.taskrun() && !queue.cq_overflow();
        is_idle && !std::mem::replace(&mut self.writes_waited, true)
    }

    fn has_results(&mut self) -> bool {
        !self.ready.is_empty()
            || !self.raw.is_empty()
            || match &mut self.kernel {
                Kernel::Ring(ring) => !ring.completion().is_empty(),
                Kernel::Epoll(poller) => !poller.results.is_empty(),
            }
    }

    /// Sleeps until something happens, at most until `until`.
    fn sleep(&mut self, until: Option<Instant>) {
        let limit = until.map(|until| until.since(clock::monotonic()));
        if limit == Some(Duration::ZERO) || !self.bell.sleep() {
            return self.enter(0, None);
        }
        self.counters.parks += 1;
        self.enter(1, limit);
        self.bell.wake();
    }

    /// Busy-polls until something happens, at most until `until`. This uses a whole core.
    fn poll(&mut self, until: Option<Instant>) {
        loop {
            if self.has_kernel_work() {
                self.enter(0, None);
            }
            let late = until.is_some_and(|until| until <= clock::monotonic());
            if late || self.bell.has_rung() || self.has_results() {
                return;
            }
            std::hint::spin_loop();
        }
    }

    fn adopt(&mut self, socket: OwnedFd) -> io::Result<Fd> {
        self.sockets.insert(socket).map_err(|_| io::Error::other(sockets_exhausted()))
    }

    fn resume_accepts(&mut self) {
        for paused in std::mem::take(&mut self.paused) {
            self.start_accept(paused.listener, paused.token);
        }
    }
}

impl Driver for Uring {
    fn now(&self) -> Instant {
        self.now
    }
    fn fresh(&self) -> Instant {
        clock::monotonic()
    }
    fn suspended(&self) -> std::time::Duration {
        clock::suspended()
    }
    fn clock(&self) -> Stamp {
        self.clock
    }

    fn listen(&mut self, address: &str) -> io::Result<Fd> {
        self.adopt(address::listen(address)?)
    }
    fn listen_first(&mut self, address: &str) -> io::Result<(Fd, String)> {
        let (listener, bound) = address::listen_first(address)?;
        Ok((self.adopt(listener)?, bound))
    }
    fn listen_beside(&mut self, address: &str) -> io::Result<Fd> {
        self.adopt(address::listen_beside(address)?)
    }
    fn detach(&mut self, fd: Fd) -> Detached {
        let descriptor = self.sockets.forget(fd);
        if let Kernel::Epoll(poller) = &mut self.kernel {
            poller.forget(descriptor);
        }
        // SAFETY: the table has given the descriptor up, so this is its only owner.
        Detached::Descriptor(unsafe { OwnedFd::from_raw_fd(descriptor) })
    }
    fn attach(&mut self, socket: Detached) -> Option<Fd> {
        let Detached::Descriptor(socket) = socket else { return None };
        self.adopt(socket).ok()
    }
    fn local_address(&self, fd: Fd) -> io::Result<String> {
        let descriptor = self.sockets.descriptor(fd).ok_or(io::ErrorKind::NotConnected)?;
        address::name(descriptor, address::End::Local)
    }
    fn peer_address(&self, fd: Fd) -> io::Result<String> {
        let descriptor = self.sockets.descriptor(fd).ok_or(io::ErrorKind::NotConnected)?;
        address::name(descriptor, address::End::Peer)
    }

    fn unacknowledged(&self, fd: Fd) -> Option<u64> {
        address::unacknowledged(self.sockets.descriptor(fd)?)
    }

    fn open(&mut self, path: &Path, options: OpenOptions) -> io::Result<FileId> {
        self.files.open(path, options)
    }
    fn is_direct(&self, file: FileId) -> bool {
        self.files.is_direct(file)
    }
    fn file_len(&self, file: FileId) -> io::Result<u64> {
        self.files.len(file)
    }
    fn truncate(&mut self, file: FileId) -> io::Result<()> {
        self.files.truncate(file)
    }
    fn close_file(&mut self, file: FileId) {
        self.files.close(file);
    }
    fn sync_directory(&mut self, path: &Path) -> io::Result<()> {
        crate::fs::sync_directory(path)
    }

    fn buffer(&mut self, capacity: usize) -> Buffer {
        self.pool.take(capacity)
    }
    fn release(&mut self, buffer: Buffer) {
        self.pool.give(buffer);
    }

    fn submit(&mut self, op: Op, token: Token) {
        self.start(op, token);
    }

    fn start_writes(&mut self) {
        if !self.writes.is_empty() {
            self.enter(0, None);
        }
    }

    fn reap(&mut self, out: &mut Vec<Completion>) {
        self.counters.rings += u64::from(self.bell.answer());
        if !self.paused.is_empty() && self.resume_at <= self.now {
            self.resume_accepts();
        }
        self.feed();
        if self.has_kernel_work() && !self.has_only_fresh_writes() {
            self.enter(0, None);
        }
        self.refresh();
        self.collect();
        let mut raw = std::mem::take(&mut self.raw);
        raw.drain(..).for_each(|result| self.complete(result, out));
        self.raw = raw;
        while let Some(buffer) = self.buffers.unwanted.pop() {
            self.recycle(BufferId(buffer));
        }
        out.extend(self.ready.drain(..));
    }

    fn park(&mut self, until: Option<Instant>) {
        let resume_at = (!self.paused.is_empty()).then_some(self.resume_at);
        let until = until.into_iter().chain(resume_at).min();
        // Rearm the receives that ran out of buffers. The socket that took the last buffer may have
        // nothing more to receive, and then no completion would wake this thread for the sockets that wait
        // behind it.
        let others_wait = self.feed();
        if self.has_results() || others_wait {
            if self.has_kernel_work() {
                self.enter(0, None);
            }
        } else if self.spin {
            self.poll(until);
        } else {
            self.sleep(until);
        }
        self.refresh();
    }

    fn received(&self, buffer: BufferId, len: usize) -> &[u8] {
        self.buffers.bytes(buffer.0, len)
    }
    fn recycle(&mut self, buffer: BufferId) {
        if let Some(provide) = self.buffers.recycle(buffer.0) {
            self.push(provide);
        }
    }
    fn report(&self, core: &str, to: &mut dyn Report) {
        self.count(core, to);
    }
    fn doorbell(&self) -> Arc<dyn Doorbell> {
        Arc::new(self.bell.clone())
    }
}

impl Drop for Uring {
    /// Ends all operations first, because the kernel may write into the driver's memory while one is
    /// outstanding.
    fn drop(&mut self) {
        let everything = types::CancelBuilder::any().all();
        self.sockets.open().into_iter().for_each(|fd| self.close(fd));
        if let Kernel::Epoll(poller) = &mut self.kernel {
            poller.workers.drain();
            // Processing the completions of accepted sockets closes them.
            self.collect();
            return std::mem::take(&mut self.raw)
                .into_iter()
                .filter(|raw| raw.flags != 0)
                .for_each(|raw| self.complete(raw, &mut Vec::new()));
        }
        self.push(opcode::AsyncCancel2::new(everything).build().user_data(IGNORED));
        let mut dropped = Vec::new();
        while 0 < self.operations.outstanding() {
            self.enter(1, None);
            self.reap(&mut dropped);
            dropped.clear();
        }
        self.enter(0, None);
        while self.acceleration.sqpoll && !self.kernel.ring().submission().is_empty() {
            self.submit_for_space();
        }
        // If this fails, the ring's own teardown does it. The kernel only reads that memory until then.
        let _ = self.kernel.ring().submitter().unregister_buf_ring(receive::GROUP);
    }
}

fn sockets_exhausted() -> String {
    format!("a thread can have at most {} open sockets", sockets::SOCKETS_MAX)
}
