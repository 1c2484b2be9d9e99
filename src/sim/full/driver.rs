//! The simulated I/O driver. Each node has one, for all its agents.
//!
//! Each operation that an agent submits becomes an [`IoRequest`], which the simulation (the *world*) carries
//! out at a time of its choice. The results become completions, in any order. During startup, where the code
//! waits for its own operations, the driver carries them out itself, and the node may crash in the middle of
//! them.

use super::disk::{Disk, EIO, Files, Inode, SECTOR};
use bytes::Bytes;
use quorate_core::base::{Instant, Prng, SortedMap, Stamp};
use quorate_runtime::fs;
use quorate_runtime::io::driver::{ALIGN, Buffer, BufferId, Doorbell, OpenOptions};
use quorate_runtime::io::progress::{Progress, Step};
use quorate_runtime::io::{Completion, Driver, Fd, FileId, Op, Outcome, Token};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Invalid argument.
const EINVAL: i32 = 22;
/// The most file buffers that are kept for reuse.
const SPARE_BUFFERS_MAX: usize = 16;

/// One end of a simulated connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Connection {
    /// The connection's id, which is never reused.
    pub id: u64,
    /// 0 for the side that connected, and 1 for the side that accepted.
    pub side: usize,
}

/// A request from a node to the world.
#[derive(Debug)]
pub enum IoRequest {
    /// Carry out this file operation, by calling `SimDriver::finish`.
    File {
        /// The operation's id.
        operation: u64,
        /// Whether the operation modifies the disk.
        writes: bool,
    },
    /// Make a connection.
    Connect {
        /// The token for the completion.
        token: Token,
        /// The address to connect to.
        address: String,
    },
    /// Take the bytes that this socket has to send (`SimDriver::pull`).
    Send(Connection, Fd),
    /// The agent has consumed this many received bytes.
    Took(Connection, usize),
    /// The node is done with this connection.
    Close(Connection),
}

enum FileOperation {
    /// A read of a value segment or of the log's mirror. It has taken place, and only its completion waits.
    Fetch {
        buffer: Buffer,
        error: Option<io::Error>,
    },
    Write {
        inode: Inode,
        offset: u64,
        buffer: Buffer,
        durable: bool,
        progress: Progress,
    },
    Read {
        inode: Inode,
        offset: u64,
        buffer: Buffer,
        progress: Progress,
    },
    SyncDirectory {
        path: PathBuf,
    },
    Allocate {
        inode: Inode,
        bytes: u64,
    },
}

struct Socket {
    connection: Connection,
    peer: String,
    /// The token of the pending receive.
    receive: Option<Token>,
    /// Arrived and not yet taken by the agent.
    inbox: VecDeque<Bytes>,
    /// Whether the other side has closed the connection.
    ended: bool,
    /// Whether the connection was reset.
    broken: bool,
    send: Option<Sending>,
}

struct Sending {
    token: Token,
    parts: Vec<Bytes>,
    /// The index of the next part to send.
    next: usize,
    bytes: usize,
}

struct Listener {
    address: String,
    accept: Option<Token>,
    /// The connections that are not accepted yet.
    backlog: VecDeque<(Connection, String)>,
}

/// The driver's own faults and limits.
#[derive(Clone, Copy, Debug)]
pub struct SimDriverOptions {
    /// The number of receive buffers.
    pub buffers: u16,
    /// The size of each receive buffer.
    pub buffer_bytes: usize,
    /// The chance that an accept breaks its listener, per 1,000. The real driver retries transient errors by
    /// itself.
    pub accept_fails: u64,
    /// The chance that a receive returns only a part of the available bytes, per 1,000.
    pub short_receives: u64,
    /// The chance that a file read or write is short, per 1,000.
    pub short_transfers: u64,
    /// Whether files are opened for direct I/O.
    pub direct: bool,
}

/// Whether the node is starting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Mode {
    /// The driver carries out the operations itself. With a number, the node crashes after that many further
    /// writes.
    Starting(Option<u32>),
    /// The node has crashed during its startup.
    Dead,
    /// The world carries out the operations.
    Running,
}

/// The simulated `Driver` that all agents of one node share.
pub struct SimDriver {
    /// This node's monotonic clock.
    pub now: Instant,
    /// This node's wall clock.
    pub wall: Stamp,
    /// Outlives the driver.
    pub disk: Disk,
    /// The completions since the last turn.
    pub ready: Vec<Completion>,
    /// The requests since the last turn.
    pub io_requests: Vec<IoRequest>,
    pub(super) driver_options: SimDriverOptions,
    prng: Prng,
    /// Whether the node is starting, has crashed while starting, or runs.
    mode: Mode,
    /// The open files on the log's disk, by `FileId`.
    files: Vec<Option<Inode>>,
    /// The mounted file system, if the node repairs its files.
    pub(super) mounted: Option<Files>,
    /// The open files that are on the disk of the snapshots: the segments with long values, and the log's
    /// mirror (the copy of its headers).
    segments: SortedMap<FileId, fs::File>,
    operations: SortedMap<u64, FileOperation>,
    /// The operations that were in flight when the node crashed during its startup.
    cut_short: Vec<FileOperation>,
    /// The token of each file operation, by its id.
    tokens: SortedMap<u64, Token>,
    /// The id of the last file operation.
    operation: u64,
    sockets: SortedMap<u32, Socket>,
    listeners: SortedMap<u32, Listener>,
    last_fd: u32,
    /// By buffer id, the received bytes that an agent holds. `free` has the unused ids.
    lent: Vec<Option<Bytes>>,
    free: Vec<u16>,
    /// File buffers for reuse.
    spare: Vec<Buffer>,
}

impl SimDriver {
    /// Creates a driver for a node that is starting. With `writes`, the node crashes after that many writes.
    pub fn starting(
        disk: Disk,
        driver_options: SimDriverOptions,
        now: Instant,
        wall: Stamp,
        seed: u64,
        writes: Option<u32>,
    ) -> SimDriver {
        SimDriver {
            now,
            wall,
            disk,
            ready: Vec::new(),
            io_requests: Vec::new(),
            driver_options,
            prng: Prng::from_seed(seed),
            mode: Mode::Starting(writes),
            files: Vec::new(),
            mounted: None,
            segments: SortedMap::new(),
            operations: SortedMap::new(),
            cut_short: Vec::new(),
            tokens: SortedMap::new(),
            operation: 0,
            sockets: SortedMap::new(),
            listeners: SortedMap::new(),
            last_fd: 0,
            lent: vec![None; usize::from(driver_options.buffers)],
            free: (0..driver_options.buffers).rev().collect(),
            spare: Vec::new(),
        }
    }
    /// Ends the startup. From now on the world carries out the operations.
    pub fn run(&mut self) {
        assert!(self.operations.is_empty() && self.mode != Mode::Dead);
        self.mode = Mode::Running;
    }
    /// Whether the node has crashed during its startup.
    pub fn has_died(&self) -> bool {
        self.mode == Mode::Dead
    }
    /// The number of operations on the log that are in flight.
    pub fn outstanding(&self) -> usize {
        self.operations.values().filter(|it| !matches!(it, FileOperation::Fetch { .. })).count()
    }
    /// The open connections, including those that are not accepted yet.
    pub fn connections(&self) -> impl Iterator<Item = Connection> {
        let waiting = self.listeners.values().flat_map(|l| l.backlog.iter().map(|(c, _)| *c));
        self.sockets.values().map(|s| s.connection).chain(waiting)
    }
    /// Kills the process, with a power failure if `power`. Returns the disk.
    pub fn die(mut self, power: bool) -> Disk {
        let under_way =
            self.cut_short.iter().chain(self.operations.values()).filter_map(|operation| match operation {
                FileOperation::Write { inode, offset, buffer, .. } => Some((*inode, *offset, buffer.bytes())),
                _ => None,
            });
        if power {
            self.disk.lose_power(under_way, &mut self.prng);
        } else {
            self.disk.kill(under_way, &mut self.prng);
        }
        self.disk
    }

    // ---- files --------------------------------------------------------------------------------------------------

    fn inode(&self, file: FileId) -> Inode {
        self.files[file.0 as usize].expect("a file that is open")
    }
    /// Carries out an operation. If the kernel does only a part at once, the rest is requested again. Ignores
    /// an operation of an earlier incarnation.
    pub fn finish(&mut self, operation: u64) {
        let Some(mut what) = self.operations.remove(&operation) else { return };
        let attempt = self.attempt(&mut what);
        if matches!(attempt, Ok(Step::Again)) {
            let writes = matches!(what, FileOperation::Write { .. });
            self.operations.insert(operation, what);
            if self.mode == Mode::Running {
                self.io_requests.push(IoRequest::File { operation, writes });
            }
            return;
        }
        let token = self.tokens.remove(&operation).expect("each operation is somebody's");
        let outcome = match (what, attempt) {
            (FileOperation::Write { buffer, .. }, Ok(_)) => Outcome::Written(buffer),
            (FileOperation::Read { mut buffer, progress, .. }, Ok(_)) => {
                buffer.len = progress.done();
                Outcome::Read(buffer)
            }
            (FileOperation::Fetch { buffer, .. }, Ok(_)) => Outcome::Read(buffer),
            (
                FileOperation::Write { buffer, .. }
                | FileOperation::Read { buffer, .. }
                | FileOperation::Fetch { buffer, .. },
                Err(error),
            ) => Outcome::Failed { error, buffer: Some(buffer) },
            (FileOperation::Allocate { .. }, Err(error)) => Outcome::Failed { error, buffer: None },
            (FileOperation::SyncDirectory { .. } | FileOperation::Allocate { .. }, _) => Outcome::Synced,
        };
        self.ready.push(Completion { token, outcome, last: true });
    }
    /// Carries out as much of an operation as one system call would.
    fn attempt(&mut self, what: &mut FileOperation) -> io::Result<Step> {
        match what {
            FileOperation::Write { inode, offset, buffer, durable, progress } => {
                let part = self.part(progress.left());
                let bytes = &buffer.bytes()[part.clone()];
                self.disk.write(*inode, *offset + part.start as u64, bytes, *durable)?;
                Ok(progress.moved(part.len(), || unreachable!("only reads come to a file's end")))
            }
            FileOperation::Read { inode, offset, buffer, progress } => {
                let part = self.part(progress.left());
                let at = *offset + part.start as u64;
                let count = self.disk.read(*inode, at, &mut buffer.space()[part])?;
                Ok(progress.moved(count, || self.disk.len(*inode).saturating_sub(*offset)))
            }
            FileOperation::Fetch { error, .. } => error.take().map_or(Ok(Step::Whole), Err),
            FileOperation::SyncDirectory { path } => {
                self.disk.sync_directory(path);
                Ok(Step::Whole)
            }
            FileOperation::Allocate { inode, bytes } => {
                self.disk.allocate(*inode, *bytes as usize)?;
                Ok(Step::Whole)
            }
        }
    }
    /// Returns the part of `left` that one attempt transfers. A short transfer takes only a prefix, which has
    /// whole sectors with direct I/O.
    fn part(&mut self, left: Range<usize>) -> Range<usize> {
        let unit = if self.driver_options.direct { SECTOR } else { 1 };
        let short = self.driver_options.short_transfers;
        if short == 0 || left.len() <= unit || !self.prng.chance(short, 1000) {
            return left;
        }
        self.disk.harms.short += 1;
        let units = left.len().div_ceil(unit) as u64 - 1;
        left.start..left.start + unit * (1 + self.prng.below(units) as usize)
    }
    /// Describes an operation that is in flight.
    pub fn describe(&self, operation: u64) -> Option<String> {
        Some(match self.operations.get(&operation)? {
            FileOperation::Write { offset, buffer, .. } => {
                format!("write {operation}: {} bytes at {offset}", buffer.bytes().len())
            }
            FileOperation::Read { offset, progress, .. } => {
                format!("read {operation}: {} bytes at {offset}", progress.left().end)
            }
            FileOperation::Fetch { buffer, .. } => format!("cold read {operation}: {} bytes", buffer.len),
            FileOperation::SyncDirectory { path } => format!("sync {operation}: {}", path.display()),
            FileOperation::Allocate { bytes, .. } => format!("allocate {operation}: {bytes} bytes"),
        })
    }
    fn submit_file(&mut self, operation: FileOperation, token: Token) {
        self.operation += 1;
        let writes = matches!(operation, FileOperation::Write { .. });
        self.operations.insert(self.operation, operation);
        self.tokens.insert(self.operation, token);
        if self.mode == Mode::Running {
            self.io_requests.push(IoRequest::File { operation: self.operation, writes });
        }
    }
    /// While the node starts: carries out everything that is under way, in any order.
    fn carry_out(&mut self) {
        while !self.operations.is_empty() {
            let at = self.prng.below(self.operations.len() as u64) as usize;
            let operation = *self.operations.keys().nth(at).expect("within the number");
            let writes = matches!(self.operations[&operation], FileOperation::Write { .. });
            match (&mut self.mode, writes) {
                (Mode::Starting(Some(0)), true) => self.mode = Mode::Dead,
                (Mode::Starting(Some(left)), true) => *left -= 1,
                _ => (),
            }
            if self.mode == Mode::Dead {
                let token = self.tokens.remove(&operation).expect("each operation is somebody's");
                let what = self.operations.remove(&operation).expect("looked at above");
                self.cut_short.push(what);
                let error = io::Error::from_raw_os_error(EIO);
                let outcome = Outcome::Failed { error, buffer: None };
                self.ready.push(Completion { token, outcome, last: true });
                continue;
            }
            self.finish(operation);
        }
    }

    // ---- sockets ------------------------------------------------------------------------------------------------

    fn fresh_fd(&mut self) -> Fd {
        self.last_fd += 1;
        Fd(self.last_fd)
    }
    fn insert(&mut self, connection: Connection, peer: String) -> Fd {
        let fd = self.fresh_fd();
        let socket = Socket {
            connection,
            peer,
            receive: None,
            inbox: VecDeque::new(),
            ended: false,
            broken: false,
            send: None,
        };
        self.sockets.insert(fd.0, socket);
        fd
    }
    /// All listeners of that address. Each shard has one for clients.
    pub(super) fn listeners(&self, address: &str) -> impl Iterator<Item = Fd> {
        self.listeners.iter().filter(move |(_, l)| l.address == address).map(|(fd, _)| Fd(*fd))
    }
    /// Queues an incoming connection at a listener.
    pub fn knock(&mut self, listener: Fd, connection: Connection, peer: String) {
        let listening = self.listeners.get_mut(&listener.0).expect("a listener that was found");
        listening.backlog.push_back((connection, peer));
        self.accept(listener.0);
    }
    fn accept(&mut self, listener: u32) {
        loop {
            let Some(listening) = self.listeners.get_mut(&listener) else { return };
            let Some(token) = listening.accept.filter(|_| !listening.backlog.is_empty()) else { return };
            if self.prng.chance(self.driver_options.accept_fails, 1000) {
                listening.accept = None;
                let error = io::Error::from_raw_os_error(EINVAL);
                let outcome = Outcome::Failed { error, buffer: None };
                return self.ready.push(Completion { token, outcome, last: true });
            }
            let (connection, peer) = listening.backlog.pop_front().expect("looked at above");
            let fd = self.insert(connection, peer);
            self.ready.push(Completion { token, outcome: Outcome::Accepted(fd), last: false });
        }
    }
    /// Completes a request to connect.
    pub fn connected(&mut self, token: Token, made: Result<(Connection, String), ErrorKind>) {
        let outcome = match made {
            Ok((connection, peer)) => Outcome::Connected(self.insert(connection, peer)),
            Err(kind) => Outcome::Failed { error: kind.into(), buffer: None },
        };
        self.ready.push(Completion { token, outcome, last: true });
    }
    /// The socket of a connection.
    pub fn socket_of(&self, connection: Connection) -> Option<Fd> {
        self.sockets.iter().find(|(_, s)| s.connection == connection).map(|(fd, _)| Fd(*fd))
    }
    /// Whether a connection waits to be accepted.
    pub fn is_waiting(&self, connection: Connection) -> bool {
        self.listeners.values().any(|l| l.backlog.iter().any(|(c, _)| *c == connection))
    }
    /// Delivers bytes to a socket.
    pub fn arrive(&mut self, fd: Fd, bytes: Bytes) {
        self.sockets.get_mut(&fd.0).expect("an open socket").inbox.push_back(bytes);
        self.feed(fd.0);
    }
    /// Signals that the other side has closed the connection, or with `broken` that it was reset.
    pub fn end(&mut self, fd: Fd, broken: bool) {
        let socket = self.sockets.get_mut(&fd.0).expect("an open socket");
        socket.ended = true;
        if broken {
            socket.broken = true;
            socket.inbox.clear();
            if let Some(Sending { token, .. }) = socket.send.take() {
                let outcome = Outcome::Failed { error: ErrorKind::BrokenPipe.into(), buffer: None };
                self.ready.push(Completion { token, outcome, last: true });
            }
        }
        self.feed(fd.0);
    }
    /// Passes the received bytes to the agent, as long as there are free buffers.
    fn feed(&mut self, fd: u32) {
        let Some(socket) = self.sockets.get_mut(&fd) else { return };
        let Some(token) = socket.receive else { return };
        while let Some(mut bytes) = socket.inbox.pop_front() {
            let Some(buffer) = self.free.pop() else {
                return socket.inbox.push_front(bytes);
            };
            let mut len = bytes.len().min(self.driver_options.buffer_bytes);
            if self.prng.chance(self.driver_options.short_receives, 1000) {
                len = 1 + self.prng.below(len as u64) as usize;
            }
            let taken = bytes.split_to(len);
            if !bytes.is_empty() {
                socket.inbox.push_front(bytes);
            }
            self.lent[usize::from(buffer)] = Some(taken);
            self.io_requests.push(IoRequest::Took(socket.connection, len));
            let outcome = Outcome::Received { buffer: BufferId(buffer), len };
            self.ready.push(Completion { token, outcome, last: false });
        }
        if socket.ended {
            socket.receive = None;
            let outcome = match socket.broken {
                true => Outcome::Failed { error: ErrorKind::ConnectionReset.into(), buffer: None },
                false => Outcome::Closed { stopped: false },
            };
            self.ready.push(Completion { token, outcome, last: true });
        }
    }
    /// Takes at most `space` of the bytes that the socket has to send. The send completes when all are taken.
    pub fn pull(&mut self, fd: Fd, space: usize, out: &mut Vec<Bytes>) -> usize {
        let Some(socket) = self.sockets.get_mut(&fd.0) else { return 0 };
        let Some(sending) = &mut socket.send else { return 0 };
        let mut taken = 0;
        while taken < space && sending.next < sending.parts.len() {
            let part = &mut sending.parts[sending.next];
            let bytes = part.split_to(part.len().min(space - taken));
            taken += bytes.len();
            sending.next += usize::from(part.is_empty());
            if !bytes.is_empty() {
                out.push(bytes);
            }
        }
        if sending.next == sending.parts.len() {
            let Sending { token, mut parts, bytes, .. } = socket.send.take().expect("it was there");
            parts.clear();
            self.ready.push(Completion { token, outcome: Outcome::Sent { bytes, parts }, last: true });
        }
        taken
    }
    fn send(&mut self, fd: Fd, parts: Vec<Bytes>, token: Token) {
        let Some(socket) = self.sockets.get_mut(&fd.0).filter(|s| !s.broken) else {
            let outcome = Outcome::Failed { error: ErrorKind::BrokenPipe.into(), buffer: None };
            return self.ready.push(Completion { token, outcome, last: true });
        };
        assert!(socket.send.is_none(), "at most one outstanding send a socket");
        let bytes = parts.iter().map(Bytes::len).sum();
        socket.send = Some(Sending { token, parts, next: 0, bytes });
        self.io_requests.push(IoRequest::Send(socket.connection, fd));
    }
    fn close(&mut self, fd: Fd) {
        let mut cut = |token| {
            let outcome = Outcome::Failed { error: ErrorKind::ConnectionAborted.into(), buffer: None };
            self.ready.push(Completion { token, outcome, last: true });
        };
        if let Some(Listener { accept, backlog, .. }) = self.listeners.remove(&fd.0) {
            accept.into_iter().for_each(&mut cut);
            self.io_requests.extend(backlog.into_iter().map(|(connection, _)| IoRequest::Close(connection)));
        } else {
            let socket = self.sockets.remove(&fd.0).expect("a socket is closed once");
            socket.receive.into_iter().chain(socket.send.map(|s| s.token)).for_each(&mut cut);
            self.io_requests.push(IoRequest::Close(socket.connection));
        }
    }
    fn receive(&mut self, fd: Fd, token: Token) {
        match self.sockets.get_mut(&fd.0) {
            Some(socket) => {
                assert!(socket.receive.replace(token).is_none(), "at most one receive a socket");
                self.feed(fd.0);
            }
            None => {
                let outcome = Outcome::Failed { error: ErrorKind::NotConnected.into(), buffer: None };
                self.ready.push(Completion { token, outcome, last: true });
            }
        }
    }
    fn stop_receive(&mut self, fd: Fd) {
        let Some(socket) = self.sockets.get_mut(&fd.0) else { return };
        if let Some(token) = socket.receive.take() {
            self.ready.push(Completion { token, outcome: Outcome::Closed { stopped: true }, last: true });
        }
    }
}

impl Driver for SimDriver {
    fn now(&self) -> Instant {
        self.now
    }
    fn clock(&self) -> Stamp {
        self.wall
    }
    fn listen(&mut self, address: &str) -> io::Result<Fd> {
        let fd = self.fresh_fd();
        let listener = Listener { address: address.to_string(), accept: None, backlog: VecDeque::new() };
        self.listeners.insert(fd.0, listener);
        Ok(fd)
    }
    fn local_address(&self, _: Fd) -> io::Result<String> {
        Ok("here:0".to_string())
    }
    fn peer_address(&self, fd: Fd) -> io::Result<String> {
        self.sockets.get(&fd.0).map(|s| s.peer.clone()).ok_or_else(|| ErrorKind::NotConnected.into())
    }
    fn open(&mut self, path: &Path, options: OpenOptions) -> io::Result<FileId> {
        if path.extension().is_some_and(|extension| extension == "values" || extension == "headers") {
            let id = FileId(self.segments.keys().next().map_or(u32::MAX, |lowest| lowest.0 - 1));
            let file = if options.create { fs::File::open_or_create(path, 0) } else { fs::File::open(path) }?;
            if options.create {
                fs::sync_directory(fs::parent(path))?;
            }
            self.segments.insert(id, file);
            return Ok(id);
        }
        let inode = self.disk.open(path, options.create)?;
        let place = self.files.iter().position(Option::is_none).unwrap_or(self.files.len());
        if place == self.files.len() {
            self.files.push(None);
        }
        self.files[place] = Some(inode);
        Ok(FileId(place as u32))
    }
    fn is_direct(&self, _: FileId) -> bool {
        self.driver_options.direct
    }
    fn file_len(&self, file: FileId) -> io::Result<u64> {
        Ok(self.disk.len(self.inode(file)))
    }
    fn truncate(&mut self, file: FileId) -> io::Result<()> {
        self.disk.truncate(self.inode(file))
    }
    fn close_file(&mut self, file: FileId) {
        if self.segments.remove(&file).is_none() {
            self.files[file.0 as usize] = None;
        }
    }
    fn sync_directory(&mut self, path: &Path) -> io::Result<()> {
        self.disk.sync_directory(path);
        Ok(())
    }
    fn with_files(&mut self, work: &mut dyn FnMut()) {
        self.mounted.as_ref().expect("only a repair asks").with_log(&mut self.disk, work);
    }
    fn buffer(&mut self, capacity: usize) -> Buffer {
        match self.spare.iter().rposition(|spare| capacity <= spare.capacity()) {
            Some(at) => self.spare.swap_remove(at),
            None => Buffer::unregistered(capacity),
        }
    }
    fn release(&mut self, mut buffer: Buffer) {
        if self.spare.len() < SPARE_BUFFERS_MAX {
            buffer.len = 0;
            self.spare.push(buffer);
        }
    }
    fn submit(&mut self, op: Op, token: Token) {
        match op {
            // Sync the mirror at once. A real disk would write it back long before damage at rest could make
            // it necessary.
            Op::Write { file, offset, buffer, .. } if self.segments.contains_key(&file) => {
                let copy = &self.segments[&file];
                let outcome = match copy.write_all_at(buffer.bytes(), offset).and_then(|()| copy.sync_all()) {
                    Ok(()) => Outcome::Written(buffer),
                    Err(error) => Outcome::Failed { error, buffer: Some(buffer) },
                };
                self.ready.push(Completion { token, outcome, last: true });
            }
            Op::Write { file, offset, buffer, durable } => {
                let whole = offset.is_multiple_of(ALIGN as u64) && buffer.len.is_multiple_of(ALIGN);
                assert!(whole || !self.driver_options.direct, "direct writes are whole blocks");
                let (inode, progress) =
                    (self.inode(file), Progress::of_write(buffer.len, self.driver_options.direct));
                self.submit_file(FileOperation::Write { inode, offset, buffer, durable, progress }, token);
            }
            Op::Read { file, offset, len, mut buffer } if self.segments.contains_key(&file) => {
                let segment = &self.segments[&file];
                buffer.len = segment.size().map_or(0, |size| len.min(size.saturating_sub(offset) as usize));
                let len = buffer.len;
                let error = segment.read_exact_at(&mut buffer.space()[..len], offset).err();
                self.submit_file(FileOperation::Fetch { buffer, error }, token);
            }
            Op::Read { file, offset, len, buffer } => {
                let (inode, progress) =
                    (self.inode(file), Progress::of_read(len, self.driver_options.direct));
                self.submit_file(FileOperation::Read { inode, offset, buffer, progress }, token);
            }
            Op::SyncDirectory { path } => self.submit_file(FileOperation::SyncDirectory { path }, token),
            Op::Allocate { file, bytes } => {
                self.submit_file(FileOperation::Allocate { inode: self.inode(file), bytes }, token);
            }
            Op::Accept { listener } => {
                let Some(listening) = self.listeners.get_mut(&listener.0) else { return };
                assert!(listening.accept.replace(token).is_none(), "at most one accept a listener");
                self.accept(listener.0);
            }
            Op::Connect { address } => self.io_requests.push(IoRequest::Connect { token, address }),
            Op::Receive { fd } => self.receive(fd, token),
            Op::StopReceive { fd } => self.stop_receive(fd),
            Op::Send { fd, parts } => self.send(fd, parts, token),
            Op::Close { fd } => self.close(fd),
        }
    }
    fn reap(&mut self, out: &mut Vec<Completion>) {
        if self.mode != Mode::Running {
            self.carry_out();
        }
        out.append(&mut self.ready);
    }
    fn park(&mut self, until: Option<Instant>) {
        if self.mode != Mode::Running && self.operations.is_empty() && self.ready.is_empty() {
            self.now = self.now.max(until.unwrap_or(self.now));
        }
    }
    fn received(&self, buffer: BufferId, len: usize) -> &[u8] {
        &self.lent[usize::from(buffer.0)].as_ref().expect("a buffer that is lent")[..len]
    }
    fn recycle(&mut self, buffer: BufferId) {
        assert!(
            self.lent[usize::from(buffer.0)].take().is_some(),
            "buffer {} was given back twice",
            buffer.0
        );
        let were_none = self.free.is_empty();
        self.free.push(buffer.0);
        if were_none {
            let hungry: Vec<u32> =
                self.sockets.iter().filter(|(_, s)| !s.inbox.is_empty()).map(|(fd, _)| *fd).collect();
            hungry.into_iter().for_each(|fd| self.feed(fd));
        }
    }
    fn doorbell(&self) -> Arc<dyn Doorbell> {
        Arc::new(Silent)
    }
}

/// A doorbell that does nothing, because no simulated thread sleeps.
pub struct Silent;
impl Doorbell for Silent {
    fn ring(&self) {}
}
