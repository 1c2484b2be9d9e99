//! One process of the hardware baseline. It sends and stores the bytes that a replicated write requires, with
//! no terms, MACs, checks or store. The modules `raft` and `pbft` define the message patterns and when
//! clients get replies.
//!
//! All client commands form one byte *stream*, and offsets into it take the place of log indexes.

use super::clients::Clients;
use super::log::Log;
use super::pbft::PendingVote;
use bytes::Bytes;
use quorate_core::base::Arrange;
use quorate_runtime::io::driver::{Completion, Doorbell, Driver, Fd, Op, Outcome, Token};
use quorate_runtime::io::{BufferId, DriverError, Uring, UringOptions};
use std::io::{Error, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The I/O token of the listener. Other socket tokens hold the index of a client or link in their low 32
/// bits.
const ACCEPT: u64 = u64::MAX;
/// The token bit that marks a send.
pub(super) const SENDING: u64 = 1 << 40;
/// The token bit that marks a link to another process, as opposed to a client.
const LINK: u64 = 1 << 41;

/// The settings of a baseline process.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The address to listen on.
    pub listen: String,
    /// The number of processes.
    pub nodes: usize,
    /// The processes that it connects to. The one that connects to all others is the leader and serves the
    /// clients.
    pub peers: Vec<String>,
    /// If set, use PBFT's message pattern, with a vote collector from this group size on. Otherwise use
    /// Raft's.
    pub pbft: Option<usize>,
    /// The log file. Without one, nothing is durable.
    pub file: Option<PathBuf>,
    /// The size of each command, in bytes.
    pub command_bytes: usize,
}

/// An error of a baseline process.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The I/O driver could not be created.
    #[error(transparent)]
    Driver(#[from] DriverError),
    /// A file or socket operation failed.
    #[error(transparent)]
    Io(#[from] Error),
    /// A process that it connected to has exited.
    #[error("another baseline process has exited: {0}")]
    Peer(Error),
}

/// Ends a node from another thread.
#[derive(Clone)]
pub struct Stop {
    flag: Arc<AtomicBool>,
    bell: Arc<dyn Doorbell>,
}

impl Stop {
    /// Sets the stop flag and wakes the event loop.
    pub fn stop(&self) {
        self.flag.store(true, Ordering::SeqCst);
        self.bell.ring();
    }
}

/// A message kind. Each message covers the command stream up to some offset.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A pre-prepare, which carries the commands.
    Assigned,
    /// The sender has stored the commands: a follower's acknowledgement, or a prepare.
    Stored,
    /// All replicas have stored the commands. A primary that collects prepares sends this.
    AllStored,
    /// A reply: the commands are committed.
    Done,
}

/// The stream offset that a process has reached in each step.
pub(super) type Steps = [u64; 4];

/// A connection with another process.
pub(super) struct Link {
    /// `None` once the connection is closed.
    fd: Option<Fd>,
    /// The bytes waiting to be sent.
    pub(super) queue: Vec<Bytes>,
    pub(super) sending: bool,
    /// The offsets that the peer has reported.
    pub(super) offsets: Steps,
    /// The header bytes received so far of an incomplete message.
    pub(super) partial: Vec<u8>,
    /// The number of that message's command bytes received so far.
    pub(super) commands: usize,
}

pub(super) struct Node {
    pub(super) driver: Uring,
    pub(super) options: NodeOptions,
    pub(super) log: Option<Log>,
    pub(super) clients: Clients,
    /// The outgoing connections, then the accepted ones. The leader connects last.
    pub(super) links: Vec<Link>,
    /// The number of stream bytes received.
    pub(super) received: u64,
    /// The offsets that this process has reported.
    pub(super) offsets: Steps,
    pub(super) pending_vote: PendingVote,
}

/// Runs a node until it is stopped. Once it serves, `announce` gets its address and a handle to stop it.
pub fn run(options: NodeOptions, announce: impl FnOnce(&str, Stop)) -> Result<(), NodeError> {
    let mut driver = Uring::new(UringOptions::from_environment())?;
    let listener = driver.listen(&options.listen)?;
    let address = driver.local_address(listener)?;
    let log = options.file.as_ref().map(|file| Log::open(&mut driver, file)).transpose()?;
    driver.submit(Op::Accept { listener }, name(ACCEPT));
    let mut node = Node {
        driver,
        log,
        clients: Clients::new(options.command_bytes),
        options,
        links: Vec::new(),
        received: 0,
        offsets: Steps::default(),
        pending_vote: PendingVote::default(),
    };
    let mut completions = Vec::new();
    node.connect(&mut completions)?;
    let stop = Stop { flag: Arc::new(AtomicBool::new(false)), bell: node.driver.doorbell() };
    let stopped = stop.flag.clone();
    announce(&address, stop);
    while !stopped.load(Ordering::SeqCst) {
        node.driver.reap(&mut completions);
        for completion in completions.drain(..) {
            node.take(completion)?;
        }
        if node.options.pbft.is_some() {
            node.agree()
        } else {
            node.replicate()
        }
        node.driver.park(None);
    }
    Ok(())
}

/// Wraps a value as an I/O token.
pub(super) fn name(value: u64) -> Token {
    Token { agent: 0, value }
}

impl Node {
    pub(super) fn leads(&self) -> bool {
        self.options.peers.len() + 1 == self.options.nodes
    }

    /// Connects to its peers before it serves.
    fn connect(&mut self, completions: &mut Vec<Completion>) -> Result<(), NodeError> {
        for address in self.options.peers.clone() {
            self.driver.submit(Op::Connect { address }, name(LINK));
        }
        while self.links.len() < self.options.peers.len() {
            self.driver.park(None);
            self.driver.reap(completions);
            for completion in completions.drain(..) {
                match completion.outcome {
                    Outcome::Connected(fd) => self.link(fd),
                    Outcome::Failed { error, .. } => return Err(NodeError::Peer(error)),
                    _ => unreachable!("nobody knows our address yet"),
                }
            }
        }
        Ok(())
    }

    fn link(&mut self, fd: Fd) {
        self.driver.submit(Op::Receive { fd }, name(LINK | self.links.len() as u64));
        self.links.push(Link {
            fd: Some(fd),
            queue: Vec::new(),
            sending: false,
            offsets: Steps::default(),
            partial: Vec::new(),
            commands: 0,
        });
    }

    /// Handles one I/O completion.
    fn take(&mut self, completion: Completion) -> Result<(), NodeError> {
        let value = completion.token.value;
        let (is_link, index) = (value & LINK != 0, (value & 0xffff_ffff) as usize);
        match completion.outcome {
            Outcome::Accepted(fd) if self.leads() => self.clients.accept(fd, &mut self.driver),
            Outcome::Accepted(fd) => self.link(fd),
            Outcome::Written(buffer) => {
                let log = self.log.as_mut().expect("only logs write");
                log.written(&mut self.driver, value, buffer);
            }
            Outcome::Sent { parts, .. } if is_link => {
                let link = &mut self.links[index];
                link.sending = false;
                if link.queue.is_empty() {
                    link.queue = parts;
                }
            }
            Outcome::Sent { parts, .. } => self.clients.sent(index, parts),
            Outcome::Received { buffer, len } => self.receive(is_link, index, buffer, len),
            Outcome::Failed { error, buffer: Some(_) } => return Err(error.into()),
            Outcome::Failed { error, .. } => return self.lost(value, error),
            Outcome::Closed { .. } => return self.lost(value, ErrorKind::ConnectionReset.into()),
            _ => {}
        }
        Ok(())
    }

    fn receive(&mut self, is_link: bool, index: usize, buffer: BufferId, len: usize) {
        if is_link && self.options.pbft.is_some() {
            self.receive_from_replica(index, buffer, len);
        } else if is_link && self.leads() {
            self.receive_from_follower(index, buffer, len);
        } else {
            self.store(buffer, len);
        }
        if !is_link {
            self.clients.receive(index, self.driver.received(buffer, len));
        }
        self.driver.recycle(buffer);
    }

    /// Handles a closed connection. Losing an outgoing one is an error. Any other closes because the
    /// measurement has ended.
    fn lost(&mut self, value: u64, error: Error) -> Result<(), NodeError> {
        let (is_link, index) = (value & LINK != 0, (value & 0xffff_ffff) as usize);
        if value == ACCEPT {
            return Err(error.into());
        }
        if is_link && index < self.options.peers.len() {
            return Err(NodeError::Peer(error));
        }
        if value & SENDING != 0 {
            // The receive fails too, and reports the loss.
            return Ok(());
        }
        let fd = if is_link { self.links[index].fd.take() } else { self.clients.lost(index) };
        if let Some(fd) = fd {
            self.driver.submit(Op::Close { fd }, name(0));
        }
        Ok(())
    }

    /// Appends received commands to the log.
    fn store(&mut self, buffer: BufferId, len: usize) {
        self.received += len as u64;
        if let Some(log) = &mut self.log {
            // The driver owns both the buffer pool and the receive buffers, so the log must reserve its
            // memory first.
            log.reserve(&mut self.driver, len);
            log.append(self.driver.received(buffer, len));
        }
    }

    /// Sends the queued bytes, with one send per link.
    pub(super) fn send(&mut self) {
        for (index, link) in self.links.iter_mut().enumerate() {
            if let Some(fd) = link.fd
                && !link.sending
                && !link.queue.is_empty()
            {
                link.sending = true;
                let parts = std::mem::take(&mut link.queue);
                self.driver.submit(Op::Send { fd, parts }, name(LINK | SENDING | index as u64));
            }
        }
    }

    /// Returns the highest offset that at least `enough` processes, counting this one, have reached in a
    /// step.
    pub(super) fn reached(&self, step: Step, enough: usize) -> u64 {
        let all = self.links.iter().map(|link| &link.offsets).chain([&self.offsets]);
        let mut all: Vec<u64> = all.map(|offsets| offsets[step as usize]).collect();
        all.arrange_by(|one, other| other.cmp(one));
        all.get(enough - 1).copied().unwrap_or(0)
    }
}
