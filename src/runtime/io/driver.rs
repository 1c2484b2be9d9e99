//! [`Driver`]: the interface between the data plane and the kernel. It submits operations, reaps completions, and parks until an event arrives.
//!
//! Each core has one driver, which only that core's thread uses. That thread runs *agents*, which are
//! pipeline stages, in a loop whose passes are called *turns*. Completions arrive in any order, and a
//! completed send does not mean that the peer received it. Every operation except `Close` and `StopReceive`
//! completes exactly once. A multishot operation completes once per event, and once more, with `last` set,
//! when it ends.

use super::aligned::AlignedMemory;
use crate::meter::Report;
use bytes::Bytes;
use quorate_core::base::{Instant, Stamp};
use std::io;
use std::sync::Arc;

pub use super::aligned::ALIGN;

/// The driver's handle for a socket. It is never reused while a completion for the socket may still arrive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Fd(pub u32);

/// The driver's handle for an open file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct FileId(pub u32);

/// A receive buffer of the driver, lent until `recycle`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BufferId(pub u16);

/// The caller's identifier for an operation, which comes back with its completion.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Token {
    /// The index of the agent, among those of its thread, that gets the completion.
    pub agent: u8,
    /// Any value that the agent chooses.
    pub value: u64,
}

/// A buffer for file I/O, aligned for direct I/O (`Driver::buffer`). A new one is zero-filled, and a recycled
/// one keeps its old content.
pub struct Buffer {
    /// Aligned to `ALIGN` bytes, `capacity` long.
    pub(crate) memory: AlignedMemory,
    /// The number of valid bytes, from the start.
    pub len: usize,
    /// Index of the registered buffer, if it is one.
    pub(crate) registered: Option<u16>,
}

impl Buffer {
    /// An unregistered buffer of at least `capacity` bytes and length zero.
    pub fn unregistered(capacity: usize) -> Buffer {
        Buffer { memory: AlignedMemory::zeroed(capacity), len: 0, registered: None }
    }
    /// Returns the buffer's capacity, in bytes.
    pub fn capacity(&self) -> usize {
        self.memory.bytes().len()
    }
    /// The valid bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.memory.bytes()[..self.len]
    }
    /// All bytes up to the capacity, for writing into; set `len` afterwards.
    pub fn space(&mut self) -> &mut [u8] {
        self.memory.bytes_mut()
    }
}

/// An I/O operation. Each variant's comment names the `Outcome` with which it completes.
pub enum Op {
    /// Accepts connections (multishot). Each completes with `Accepted`.
    Accept {
        /// A listening socket from `Driver::listen`.
        listener: Fd,
    },
    /// Connects to a peer, and completes with `Connected`. A host name is looked up at once, which blocks. IP
    /// addresses and paths do not block.
    Connect {
        /// `host:port`, or a path (Unix socket).
        address: String,
    },
    /// Receives data (multishot). Each portion completes with `Received`, and the end of the stream with
    /// `Closed`.
    Receive {
        /// The socket to receive on.
        fd: Fd,
    },
    /// Stops receiving on this socket, for back-pressure. The multishot receive delivers what has already
    /// arrived, and then ends with `last`. After `Closed { stopped: true }`, `Receive` can start it again.
    /// Does nothing if no receive is outstanding.
    StopReceive {
        /// The socket to stop receiving on.
        fd: Fd,
    },
    /// Sends all parts completely and in order, and completes with `Sent`. A socket may have only one
    /// outstanding send.
    Send {
        /// The socket to send on.
        fd: Fd,
        /// The data, which the driver keeps alive until the send is done.
        parts: Vec<Bytes>,
    },
    /// Shuts down both directions and forgets the socket. Its outstanding operations end with an error, and
    /// received data that was not yet reaped is dropped. There is no completion.
    Close {
        /// The socket to close.
        fd: Fd,
    },
    /// Writes the `len` bytes of `buffer` at `offset`, and completes with `Written`, which returns the
    /// buffer.
    Write {
        /// The file to write to.
        file: FileId,
        /// In bytes; a multiple of `ALIGN` for direct files.
        offset: u64,
        /// A whole number of `ALIGN` blocks for direct files.
        buffer: Buffer,
        /// Complete only when the bytes are on stable storage (`RWF_DSYNC`).
        durable: bool,
    },
    /// Reads up to `len` bytes from `offset` into `buffer`, and completes with `Read`, which returns the
    /// buffer.
    Read {
        /// The file to read from.
        file: FileId,
        /// The position in the file, in bytes.
        offset: u64,
        /// A multiple of `ALIGN` for direct files.
        len: usize,
        /// Holds at least `len` bytes.
        buffer: Buffer,
    },
    /// Makes a directory's entries durable after a file was created, renamed or removed, and completes with
    /// `Synced`. On a journaling file system this waits for a commit, without blocking the event loop.
    SyncDirectory {
        /// The directory to sync.
        path: std::path::PathBuf,
    },
    /// Preallocates space, so that the file has at least this length and unwritten parts read as zeros.
    /// Completes with `Synced`, but becomes durable only with the next durable write to the file. Not every
    /// file system supports it.
    Allocate {
        /// The file to extend.
        file: FileId,
        /// The file's minimum length, in bytes.
        bytes: u64,
    },
}

/// A result of a submitted operation.
pub struct Completion {
    /// The token with which the operation was submitted.
    pub token: Token,
    /// The operation's result.
    pub outcome: Outcome,
    /// Whether the operation is over. False only for multishot operations that continue.
    pub last: bool,
}

/// The result of an operation.
pub enum Outcome {
    /// A connection was accepted.
    Accepted(Fd),
    /// A connection was made.
    Connected(Fd),
    /// Data has arrived. Read it with `Driver::received`, and then return the buffer with `Driver::recycle`.
    Received {
        /// The receive buffer that holds the bytes.
        buffer: BufferId,
        /// The number of valid bytes in it.
        len: usize,
    },
    /// The peer closed its side, or `StopReceive` stopped the receive.
    Closed {
        /// True if `StopReceive` ended the receive, and false if the peer did.
        stopped: bool,
    },
    /// All data was handed to the kernel.
    Sent {
        /// The number of bytes sent.
        bytes: usize,
        /// The emptied vector, for reuse.
        parts: Vec<Bytes>,
    },
    /// The buffer was written completely.
    Written(Buffer),
    /// `buffer.len` bytes were read. At the end of the file, that is fewer than requested.
    Read(Buffer),
    /// The directory's entries are durable, or the space is allocated.
    Synced,
    /// The operation failed. File operations return their buffer.
    Failed {
        /// The cause of the failure.
        error: io::Error,
        /// The buffer of a file operation.
        buffer: Option<Buffer>,
    },
}

/// How a file is to be opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenOptions {
    /// Create the file if it does not exist.
    pub create: bool,
    /// Open the file for writing as well as reading.
    pub write: bool,
    /// Bypass the page cache (`O_DIRECT`). If the file system refuses, the file is opened buffered, and
    /// `Driver::is_direct` returns false.
    pub direct: bool,
}

/// Wakes a parked driver from another thread. Cheap when it is not parked.
pub trait Doorbell: Send + Sync {
    /// Makes the driver's current or next `park` return.
    fn ring(&self);
}

/// The doorbell of a receiver that needs no wake-up.
pub struct NoDoorbell;

impl Doorbell for NoDoorbell {
    fn ring(&self) {}
}

/// Starts listening on `address`. `whom` names the expected clients in the error message.
pub fn listen_for(whom: &str, address: &str, driver: &mut dyn Driver) -> io::Result<Fd> {
    driver.listen(address).map_err(|error| cannot_listen(whom, address, &error))
}

pub(super) fn cannot_listen(whom: &str, address: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot listen for {whom} on {address}: {error}"))
}

/// A connection on its way from one shard's driver to another's.
#[derive(Debug)]
pub enum Detached {
    /// A kernel socket.
    Descriptor(std::os::fd::OwnedFd),
    /// A socket's handle in a driver that serves all shards, as in the simulator.
    Name(Fd),
}

/// The data plane's interface to the kernel. Each thread creates and uses its own.
pub trait Driver {
    /// This node's monotonic clock, read once per turn (`reap` and `park` refresh it).
    fn now(&self) -> Instant;
    /// A fresh reading of the monotonic clock, for timing within a turn. Only leases and staleness bounds
    /// base decisions on it.
    fn fresh(&self) -> Instant {
        self.now()
    }
    /// How long the machine has been suspended since it booted, which the monotonic clock does not count. Never too high.
    fn suspended(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
    /// This node's wall clock, refreshed with `now`.
    fn clock(&self) -> Stamp;

    /// Starts listening on `host:port`, or on a path. Port 0 picks any free port, which `local_address` then
    /// returns.
    fn listen(&mut self, address: &str) -> io::Result<Fd>;
    /// Like `listen` on `host:port`, and lets other drivers join with `listen_beside` on the returned address. It fails if the port is in
    /// use, even by listeners that share it.
    fn listen_first(&mut self, address: &str) -> io::Result<(Fd, String)> {
        Ok((self.listen(address)?, address.to_string()))
    }
    /// Adds a listener to the address of `listen_first`. The kernel spreads connections over the listeners (`SO_REUSEPORT`).
    fn listen_beside(&mut self, address: &str) -> io::Result<Fd> {
        self.listen(address)
    }
    /// Gives up an open connection that has no outstanding operation, without closing it.
    fn detach(&mut self, fd: Fd) -> Detached {
        Detached::Name(fd)
    }
    /// Takes over a connection from a driver of the same kind. If it cannot, it closes the connection.
    fn attach(&mut self, socket: Detached) -> Option<Fd> {
        if let Detached::Name(fd) = socket { Some(fd) } else { None }
    }
    /// The address that a listener or connection is bound to.
    fn local_address(&self, fd: Fd) -> io::Result<String>;
    /// The address of the other side of a connection.
    fn peer_address(&self, fd: Fd) -> io::Result<String>;

    /// The common name in the verified TLS certificate of the other side, if it has presented one.
    fn peer_name(&self, _fd: Fd) -> Option<String> {
        None
    }

    /// The bytes in a socket's send queue that the other side has not acknowledged yet, if the driver can
    /// tell. Costs a system call.
    fn unacknowledged(&self, _fd: Fd) -> Option<u64> {
        None
    }

    /// Opens a file. It blocks, so it is only for startup and for log segments that are prepared ahead of
    /// their use.
    fn open(&mut self, path: &std::path::Path, options: OpenOptions) -> io::Result<FileId>;
    /// Whether the file bypasses the page cache.
    fn is_direct(&self, file: FileId) -> bool;
    /// The file's length in bytes.
    fn file_len(&self, file: FileId) -> io::Result<u64>;
    /// Sets the file's length to 0, which frees its space. It blocks, and a crash may undo it.
    fn truncate(&mut self, _file: FileId) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Closes a file that has no outstanding operation.
    fn close_file(&mut self, file: FileId);
    /// A blocking `Op::SyncDirectory`, for startup.
    fn sync_directory(&mut self, path: &std::path::Path) -> io::Result<()>;
    /// Runs `work`, whose blocking calls of [`crate::fs`] then see the files of this driver, which may be
    /// simulated. It is for startup.
    fn with_files(&mut self, work: &mut dyn FnMut()) {
        work();
    }

    /// Returns a file buffer of at least `capacity` bytes, of the kind that is written fastest at that
    /// length.
    fn buffer(&mut self, capacity: usize) -> Buffer;
    /// Gives a buffer back to the pool.
    fn release(&mut self, buffer: Buffer);

    /// Submits an operation. It starts by the next `reap` or `park`, except that a file write may wait until
    /// the second `reap`.
    fn submit(&mut self, op: Op, token: Token);
    /// Starts the submitted writes to files now, because the caller is going to compute for a while.
    fn start_writes(&mut self) {}
    /// Starts the submitted operations, and collects the available completions without waiting.
    fn reap(&mut self, out: &mut Vec<Completion>);
    /// Starts the submitted operations, and waits until a completion is available, the doorbell rings, or
    /// `until` has passed.
    fn park(&mut self, until: Option<Instant>);
    /// The bytes of a receive buffer.
    fn received(&self, buffer: BufferId, len: usize) -> &[u8];
    /// Gives a receive buffer back to the kernel.
    fn recycle(&mut self, buffer: BufferId);
    /// Reports the driver's metrics, labelled with `core`.
    fn report(&self, _core: &str, _to: &mut dyn Report) {}
    /// Returns a handle with which other threads can wake this driver.
    fn doorbell(&self) -> Arc<dyn Doorbell>;
}

/// The token of `run_alone`'s operation, which belongs to no agent.
const ALONE: Token = Token { agent: u8::MAX, value: 0 };

/// Runs one file operation to completion, for startup and measurements. It blocks, and no other operation may
/// be outstanding.
pub fn run_alone(driver: &mut dyn Driver, op: Op) -> io::Result<Buffer> {
    driver.submit(op, ALONE);
    let mut completions: Vec<Completion> = Vec::new();
    loop {
        driver.reap(&mut completions);
        match completions.pop() {
            Some(completion) => return completion.outcome.buffer(),
            None => driver.park(None),
        }
    }
}

impl Outcome {
    /// Returns the buffer of a file operation, or its error.
    ///
    /// # Panics
    /// If this is the outcome of another kind of operation.
    pub(crate) fn buffer(self) -> io::Result<Buffer> {
        match self {
            Outcome::Written(buffer) | Outcome::Read(buffer) => Ok(buffer),
            Outcome::Failed { error, .. } => Err(error),
            _ => unreachable!("only file operations are outstanding"),
        }
    }
}
