//! The interface between a front end's two agents: `Take`, which parses commands, and `Reply`, which sends
//! replies.
//!
//! `Take` sends *plans* through a ring. They say where each connection's next replies come from. `Reply`
//! reports its progress through shared counters.

use super::merge::End;
use super::receivers::Receivers;
use super::stream::Streams;
use crate::outcome::{ChunkError, Kind};
use bytes::Bytes;
use quorate_core::base::{GroupId, SharedCounter};
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_runtime::io::Fd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A plan for one connection. The plans of a connection are in the order of its commands.
#[derive(Debug)]
pub struct Planned {
    /// The connection's index in both agents' tables. It is reused only after `Flow::is_gone`.
    pub conn_id: u32,
    /// What to send or do.
    pub plan: Plan,
}

/// One step for a connection: replies to send, or a change of its state.
#[derive(Debug)]
pub enum Plan {
    /// The connection begins.
    Open {
        /// The connection's socket.
        fd: Fd,
        /// The flow-control counters that both agents share.
        flow: Arc<Flow>,
    },
    /// These bytes answer `count` commands.
    Local {
        /// The replies, encoded as RESP.
        bytes: Bytes,
        /// How many commands they answer. With 0 they are messages for a subscriber.
        count: u32,
    },
    /// The replies to commands of a write batch.
    Write(Range),
    /// The replies to commands of a read batch.
    Read(Range),
    /// Nothing more will come: close the socket when everything before is answered and sent.
    Close,
    /// Like `Close`, but drops the unsent replies, because the client does not read.
    Abandon,
    /// A command that spans groups begins or ends. The ranges in between are its parts.
    Span(SpanPlan),
    /// A command that the front end has made itself, for a large command or reply. The client does not see its reply.
    Internal(InternalPlan),
}

/// An internal command, which the front end has generated: its position in its batch, and its purpose.
#[derive(Clone, Copy, Debug)]
pub struct InternalPlan {
    pub(crate) kind: Kind,
    pub(crate) range: Range,
    pub(crate) purpose: Purpose,
}

/// Why the front end has generated a command. Only `Chunk` counts as a command of the connection
/// (`Flow::answered`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// A chunk of an upload, that is, of a command that is too large for one log entry.
    Chunk,
    /// `Fetch` reads a part of a large value for `stream`. `Hold` keeps that value's chunks from being freed.
    Fetch,
    Hold,
    /// Tells the other nodes that a blocked client still waits or has given up.
    Notice,
    /// Tells a group that evicts keys which keys a stale read has used.
    Use,
    /// `Awaited` asks a group on which keys clients are blocked. `Overtaking` asks whether the next command
    /// takes an element that a blocked client could have had. The replies go to `Settled::peeked`, for
    /// `session::contention`.
    Awaited,
    Overtaking,
}

/// A marker between the ranges of a connection, such as the beginning or the end of a command that spans
/// groups.
#[derive(Debug)]
pub struct SpanPlan(pub(crate) Boundary);

/// `Begin` and `End` enclose the parts of a command that spans groups.
#[derive(Debug)]
pub(crate) enum Boundary {
    Begin {
        op: Op,
        needs_every_group: bool,
    },
    End(Box<End>),
    /// The next range is a probe.
    Probe(Probe),
    /// The next range changes users, in the write batch with this number. Its reply waits until the other
    /// nodes' leases on their copies of the users have expired.
    Delay(u64),
    /// Later replies wait until the counter has reached the value.
    Until(SharedCounter, u64),
    /// The first command of the next range publishes messages. These subscriber counts go into its reply.
    Receivers(Box<Receivers>),
}

/// A command that a front end sends on behalf of the command at the front of a connection's input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Probe {
    /// The client never gets its reply.
    Question,
    /// A blocked command itself.
    Attempt,
    /// The `EXEC` of `lookahead`. The client gets each element as a reply of its own.
    Steps { writes: u32 },
}

/// The outcome of a probe that the client does not get.
#[derive(Debug)]
pub(crate) enum Dropped {
    Reply(Bytes),
    Failed(Failure),
    /// This many steps have run and are answered.
    Steps(usize),
}

impl SpanPlan {
    pub(crate) fn begin(op: Op, needs_every_group: bool) -> SpanPlan {
        SpanPlan(Boundary::Begin { op, needs_every_group })
    }
    pub(crate) fn end(end: End) -> SpanPlan {
        SpanPlan(Boundary::End(Box::new(end)))
    }
}

/// Consecutive commands of one connection in a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    /// The write batch's sequence, or the read batch's id.
    pub batch: u64,
    /// The position of the first command within the batch.
    pub first: u32,
    /// The number of commands.
    pub count: u32,
    /// How many of them write.
    pub writes: u32,
    /// The group in whose statistics they count.
    pub group: GroupId,
    /// The client has said that it wants no replies to them (CLIENT REPLY).
    pub silent: bool,
}

/// What `Reply` reports to `Take` about one connection.
#[derive(Debug, Default)]
pub struct Flow {
    answered: AtomicU64,
    last_uncertain: AtomicU64,
    last_decisive: AtomicU64,
    balance: AtomicU64,
    /// Bytes of messages that are planned and not yet in the outbox.
    queued: AtomicU64,
    unsent: AtomicU64,
    sent: AtomicU64,
    broken: AtomicBool,
    gone: AtomicBool,
    /// Both agents run on one thread, so nobody waits for these locks. Only large commands and replies take them.
    streams: Mutex<Streams>,
    /// The first error for a chunk of an upload, and the value of `answered` before that chunk.
    chunk_error: Mutex<Option<(u64, ChunkError)>>,
    /// The outcome of the last probe, if the client does not get it. It is set before `answered` covers the
    /// probe.
    dropped: Mutex<Option<Dropped>>,
}

impl Flow {
    /// How many commands of the connection are answered. Replies are made in order, so these are its first
    /// commands.
    pub(crate) fn answered(&self) -> u64 {
        self.answered.load(Ordering::Acquire)
    }
    /// Bytes of replies that are encoded and not yet sent.
    pub(crate) fn unsent(&self) -> u64 {
        self.unsent.load(Ordering::Relaxed)
    }
    /// Bytes sent since the connection began.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
    /// Sending has failed or was given up: the client is not there any more, or does not read.
    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Relaxed)
    }
    /// The socket is closed, and the connection's index is free.
    pub(crate) fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Acquire)
    }

    /// The value of `answered` after the last command that got an error although it may take effect; 0 if
    /// there was none. Set before `answered`.
    pub(crate) fn last_uncertain(&self) -> u64 {
        self.last_uncertain.load(Ordering::Relaxed)
    }
    pub(crate) fn set_last_uncertain(&self, count: u64) {
        self.last_uncertain.store(count, Ordering::Relaxed);
    }
    /// The value of `answered` after the last part that decided the reply of a command that spans groups, so
    /// that no further parts are needed; 0 if there was none.
    pub(crate) fn last_decisive(&self) -> u64 {
        self.last_decisive.load(Ordering::Relaxed)
    }
    pub(crate) fn set_last_decisive(&self, count: u64) {
        self.last_decisive.store(count, Ordering::Relaxed);
    }
    /// The sum of the groups' balances (`Merge::balance`) in the answered parts of the last command that
    /// spans groups. If it ends up other than zero, the command saw half of a transaction. Set before
    /// `answered`.
    pub(crate) fn balance(&self) -> u64 {
        self.balance.load(Ordering::Relaxed)
    }
    pub(crate) fn set_balance(&self, sum: u64) {
        self.balance.store(sum, Ordering::Relaxed);
    }
    pub(crate) fn dropped(&self) -> MutexGuard<'_, Option<Dropped>> {
        self.dropped.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub(crate) fn queued(&self) -> u64 {
        self.queued.load(Ordering::Relaxed)
    }
    pub(crate) fn add_queued(&self, bytes: u64) {
        self.queued.fetch_add(bytes, Ordering::Relaxed);
    }
    pub(crate) fn remove_queued(&self, bytes: u64) {
        self.queued.fetch_sub(bytes, Ordering::Relaxed);
    }
    pub(crate) fn streams(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub(crate) fn chunk_error(&self) -> MutexGuard<'_, Option<(u64, ChunkError)>> {
        self.chunk_error.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub(crate) fn set_answered(&self, count: u64) {
        self.answered.store(count, Ordering::Release);
    }
    pub(crate) fn set_bytes(&self, unsent: u64, sent: u64) {
        self.unsent.store(unsent, Ordering::Relaxed);
        self.sent.store(sent, Ordering::Relaxed);
    }
    pub(crate) fn set_broken(&self) {
        self.broken.store(true, Ordering::Relaxed);
    }
    pub(crate) fn set_gone(&self) {
        self.gone.store(true, Ordering::Release);
    }
}

/// What `Reply` reports to `Take` about all connections. Clones share the same counters.
#[derive(Clone, Debug, Default)]
pub struct Settled {
    /// Every write batch up to this sequence is answered.
    pub writes: SharedCounter,
    /// Every read batch up to this id is answered.
    pub reads: SharedCounter,
    /// Bytes of replies that are encoded and not yet sent, of all connections.
    pub unsent: SharedCounter,
    /// How many connections have broken (`Flow::is_broken`) since the start.
    pub broken: SharedCounter,
    /// Set by `Take`: 1 while the node is cut off from a quorum, so that errors can say so.
    pub(crate) cut_off: SharedCounter,
    /// Set by `Take`: where errors and bytes are counted.
    pub(crate) statistics: Arc<std::sync::OnceLock<Arc<crate::shared::statistics::Statistics>>>,
    /// The batches that were answered before one with a lower number. The batches in flight bound its length.
    pub(crate) early: Arc<Mailbox<(Kind, u64)>>,
    /// The connections that have large values to be fetched. The open connections bound its length.
    pub(crate) streaming: Arc<Mailbox<u32>>,
    /// The replies to `Purpose::Awaited` and `Purpose::Overtaking` commands. The commands in flight bound its
    /// length.
    pub(crate) peeked: Arc<Mailbox<(Purpose, Bytes)>>,
}

/// Values that `Reply` leaves for `Take` to collect.
#[derive(Debug)]
pub(crate) struct Mailbox<T> {
    /// Lets `Take` skip the lock while the mailbox is empty. Both agents run on one thread, so nobody waits
    /// for the lock.
    has_any: AtomicBool,
    items: Mutex<Vec<T>>,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Mailbox<T> {
        Mailbox { has_any: AtomicBool::new(false), items: Mutex::default() }
    }
}

impl<T> Mailbox<T> {
    pub fn append(&self, items: &mut Vec<T>) {
        if !items.is_empty() {
            self.items.lock().unwrap_or_else(PoisonError::into_inner).append(items);
            self.has_any.store(true, Ordering::Release);
        }
    }
    #[inline]
    pub fn take(&self) -> Vec<T> {
        if !self.has_any.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut items = self.items.lock().unwrap_or_else(PoisonError::into_inner);
        self.has_any.store(false, Ordering::Relaxed);
        std::mem::take(&mut items)
    }
}
