//! [`Driver`]: the interface between the data plane and the kernel. It submits operations, reaps completions,
//! and parks until an event arrives.
//!
//! Each core has one driver, which only that core's thread uses. Completions arrive in any order, and a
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

/// A socket, named by the driver. Never reused while a completion of it may still come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Fd(pub u32);

/// An open file, named by the driver.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct FileId(pub u32);

/// A receive buffer of the driver, lent until `recycle`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BufferId(pub u16);

/// The caller's name for an operation: the agent's place on its thread, and whatever the agent likes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Token {
    /// Which agent of the thread hears of the completion.
    pub agent: u8,
    /// The agent's own.
    pub value: u64,
}

/// Memory for files: aligned for direct I/O (`Driver::buffer`), with a length of its own. Zero-filled when new; what the last user
/// left inside when recycled.
pub struct Buffer {
    /// Aligned to `ALIGN` bytes, `capacity` long.
    pub(crate) memory: AlignedMemory,
    /// How many bytes count, from the start.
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
    /// The bytes that count.
    pub fn bytes(&self) -> &[u8] {
        &self.memory.bytes()[..self.len]
    }
    /// All bytes up to the capacity, for writing into; set `len` afterwards.
    pub fn space(&mut self) -> &mut [u8] {
        self.memory.bytes_mut()
    }
}

/// Something for the kernel to do.
pub enum Op {
    /// Accept connections, again and again (multishot): `Accepted` each.
    Accept {
        /// A listening socket from `Driver::listen`.
        listener: Fd,
    },
    /// Connect to a peer: `Connected`. A host name is looked up at once, which blocks; numbers and paths do not.
    Connect {
        /// `host:port`, or a path (Unix socket).
        address: String,
    },
    /// Receive, again and again (multishot): `Received` each; `Closed` at the end of the stream.
    Receive {
        /// The socket to receive on.
        fd: Fd,
    },
    /// Stop receiving on this socket: the multishot receive ends with `last`, after what had come by then. Used for back-pressure;
    /// `Receive` starts it anew, once `Closed { stopped: true }` has come. Nothing happens when no receive is outstanding.
    StopReceive {
        /// The socket to stop receiving on.
        fd: Fd,
    },
    /// Send all the parts, in order and whole: `Sent`. At most one outstanding send a socket.
    Send {
        /// The socket to send on.
        fd: Fd,
        /// What to send; kept alive by the driver until it is done.
        parts: Vec<Bytes>,
    },
    /// Shut both directions down and forget the socket. Outstanding operations of it end with an error, and what was received and
    /// not yet reaped is dropped. No completion.
    Close {
        /// The socket to close.
        fd: Fd,
    },
    /// Write `buffer` (its `len` bytes) at `offset`: `Written`, which gives the buffer back.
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
    /// Read into `buffer` up to `len` bytes from `offset`: `Read`, which gives the buffer back with what was read.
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
    /// Make a directory's entries durable (after a file was made, renamed or removed): `Synced`. On a file system with a journal this
    /// waits for a commit, beside the loop.
    SyncDirectory {
        /// The directory to sync.
        path: std::path::PathBuf,
    },
    /// Set space aside, so that the file is at least so long and reads as zeros where nothing was written: `Synced`, and durable with the
    /// next durable write to it. Not every file system can.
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
    /// The operation is over; false only for multishot operations that go on.
    pub last: bool,
}

/// What came of an operation.
pub enum Outcome {
    /// A connection came in.
    Accepted(Fd),
    /// A connection was made.
    Connected(Fd),
    /// Bytes came in: read them with `Driver::received`, then give the buffer back with `Driver::recycle`.
    Received {
        /// The receive buffer that holds the bytes.
        buffer: BufferId,
        /// How many bytes of it count.
        len: usize,
    },
    /// The peer closed its side, or the receive was stopped (`StopReceive`; then `stopped`).
    Closed {
        /// By `StopReceive`, not by the peer.
        stopped: bool,
    },
    /// Everything was handed to the kernel. The vector comes back empty, for its capacity.
    Sent {
        /// The number of bytes sent.
        bytes: usize,
        /// The emptied vector, for reuse.
        parts: Vec<Bytes>,
    },
    /// The buffer was written whole.
    Written(Buffer),
    /// `buffer.len` bytes were read (fewer than asked at the end of the file).
    Read(Buffer),
    /// The directory's entries are durable, or the space is there.
    Synced,
    /// It failed; file operations give their buffer back.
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
    /// Make it when it is not there.
    pub create: bool,
    /// Open the file for writing as well as reading.
    pub write: bool,
    /// Past the page cache (`O_DIRECT`). When the file system refuses, the file is opened buffered and `Driver::is_direct` says so.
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

/// Starts listening for `whom` on `address`; an error says so.
pub fn listen_for(whom: &str, address: &str, driver: &mut dyn Driver) -> io::Result<Fd> {
    driver.listen(address).map_err(|error| cannot_listen(whom, address, &error))
}

pub(super) fn cannot_listen(whom: &str, address: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot listen for {whom} on {address}: {error}"))
}

/// A connection on its way from one shard's driver to another's.
#[derive(Debug)]
pub enum Detached {
    /// A socket of the kernel.
    Descriptor(std::os::fd::OwnedFd),
    /// The name of a socket in a driver that serves all shards, as in the simulator.
    Name(Fd),
}

/// The data plane's road to the kernel. One a core; the thread that made it uses it.
pub trait Driver {
    /// This node's monotonic clock, read once a turn (`reap` and `park` refresh it).
    fn now(&self) -> Instant;
    /// The monotonic clock, read anew: for timing what happens within a turn. Only leases and staleness bounds are decided by it.
    fn fresh(&self) -> Instant {
        self.now()
    }
    /// How long the machine has been suspended since it booted, which the monotonic clock does not count. Never too high.
    fn suspended(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }
    /// This node's wall clock, refreshed with `now`.
    fn clock(&self) -> Stamp;

    /// Starts listening on `host:port`, or a path. Port 0 takes any; `local_address` tells which.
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

    /// Bytes in a socket's send queue that the other side has not taken yet, if the driver can tell. Costs a system call.
    fn unacknowledged(&self, _fd: Fd) -> Option<u64> {
        None
    }

    /// Opens a file. Blocks: for start-up, and for segments that are prepared ahead of their use.
    fn open(&mut self, path: &std::path::Path, options: OpenOptions) -> io::Result<FileId>;
    /// Whether the file is past the page cache.
    fn is_direct(&self, file: FileId) -> bool;
    /// The file's length in bytes.
    fn file_len(&self, file: FileId) -> io::Result<u64>;
    /// Closes a file that has no outstanding operation.
    fn close_file(&mut self, file: FileId);
    /// What `Op::SyncDirectory` does, for start-up. Blocks.
    fn sync_directory(&mut self, path: &std::path::Path) -> io::Result<()>;
    /// Runs blocking calls of [`crate::fs`] that must see the files of this driver, for start-up.
    fn with_files(&mut self, work: &mut dyn FnMut()) {
        work();
    }

    /// A buffer for files of at least `capacity` bytes, of the kind that is written fastest at that length.
    fn buffer(&mut self, capacity: usize) -> Buffer;
    /// Gives a buffer back to the pool.
    fn release(&mut self, buffer: Buffer);

    /// Hands an operation over; it starts at the next `reap` or `park` at the latest, a write to a file at the second `reap`.
    fn submit(&mut self, op: Op, token: Token);
    /// Starts the submitted writes to files now, because the caller is going to compute for a while.
    fn start_writes(&mut self) {}
    /// Starts what was submitted and takes the completions that are there. Does not wait.
    fn reap(&mut self, out: &mut Vec<Completion>);
    /// Starts what was submitted and waits until a completion is there, the doorbell rings, or `until` has come.
    fn park(&mut self, until: Option<Instant>);
    /// The bytes of a receive buffer.
    fn received(&self, buffer: BufferId, len: usize) -> &[u8];
    /// Gives a receive buffer back to the kernel.
    fn recycle(&mut self, buffer: BufferId);
    /// Tells what it has done so far, as the driver of that core.
    fn report(&self, _core: &str, _to: &mut dyn Report) {}
    /// Returns a handle with which other threads can wake this driver.
    fn doorbell(&self) -> Arc<dyn Doorbell>;
}

/// What an operation of `run_alone` is called: no agent's.
const ALONE: Token = Token { agent: u8::MAX, value: 0 };

/// Runs one file operation to its end, for start-up and measurements. Blocks; nothing else is outstanding.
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
    /// The buffer of a file operation.
    ///
    /// # Panics
    /// When it is of another kind.
    pub(crate) fn buffer(self) -> io::Result<Buffer> {
        match self {
            Outcome::Written(buffer) | Outcome::Read(buffer) => Ok(buffer),
            Outcome::Failed { error, .. } => Err(error),
            _ => unreachable!("only file operations are outstanding"),
        }
    }
}
