//! [`Queue`]: where the caller's threads gather commands into batches for the node's thread.
//!
//! A command is copied once, here, under a lock that is held for that copy. All commands of a batch share one [`Outcome`], so a call
//! needs no channel of its own.

use super::Error;
use super::batch::{self, Writer};
use bytes::Bytes;
use quorate_core::base::{SharedCounter, lock};
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::{Entropy, SystemEntropy};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Instant;

/// The most bytes that wait in the queue. Further calls fail.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The approximate memory that a waiting command needs in addition to its bytes.
const COMMAND_OVERHEAD: usize = 32;
/// A batch takes no command that would bring it above this size, unless it is empty.
const BATCH_BYTES_AIM: usize = 160 << 10;
const BATCH_COMMANDS_MAX: u32 = 4096;

/// The kind of the requests in a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Write,
    Read,
    LocalRead,
}

impl Kind {
    pub fn bytes_max(self) -> usize {
        if self == Kind::Write { batch::COMMAND_BYTES_MAX } else { batch::INLINE_BYTES_MAX }
    }
}

pub(super) struct Queue {
    state: Mutex<State>,
    /// The number of batches of each kind, which the node's thread reads without the lock.
    waiting: [AtomicUsize; 3],
    commands_max: u32,
    doorbell: Arc<dyn Doorbell>,
    pub counters: Counters,
}

#[derive(Default)]
struct State {
    /// Only the last batch of a kind takes more commands.
    batches: [VecDeque<Gathered>; 3],
    /// The size of the last batch of each kind. The next will be about as large.
    expected_bytes: [usize; 3],
    bytes: usize,
    is_closed: bool,
}

/// The counters of [`Metrics`](super::Metrics) that the front end keeps.
#[derive(Default)]
pub(super) struct Counters {
    pub proposals: SharedCounter,
    pub proposals_failed: SharedCounter,
    pub batches: SharedCounter,
    pub batches_applied: SharedCounter,
    pub commit_nanos: SharedCounter,
    pub reads: SharedCounter,
    /// The latencies of writes and of reads. The front end locks once per batch.
    pub latencies: [Latencies; 2],
}

impl Counters {
    pub fn operations(&self) -> u64 {
        self.proposals.get() + self.reads.get()
    }
}

pub(super) struct Latencies(pub Mutex<hdrhistogram::Histogram<u64>>);

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies(Mutex::new(quorate_runtime::meter::latencies()))
    }
}

impl Latencies {
    pub fn record(&self, since: Instant, count: u64) {
        lock(&self.0).saturating_record_n(since.elapsed().as_nanos() as u64, count);
    }
}

/// A batch that waits in the queue.
pub(super) struct Gathered {
    pub commands: Writer,
    pub outcome: Arc<Outcome>,
}

/// The replies to a batch.
pub(super) struct Replies {
    pub bytes: Bytes,
    /// Where the reply to each command ends.
    pub ends: Vec<u32>,
}

impl Replies {
    pub fn reply(&self, position: u32) -> Bytes {
        let end = |position: u32| self.ends[position as usize] as usize;
        self.bytes.slice(position.checked_sub(1).map_or(0, end)..end(position))
    }
}

/// The result of a batch, and the tasks that wait for it.
pub(super) struct Outcome {
    /// When the first command was queued.
    pub queued: Instant,
    result: OnceLock<Result<Replies, Error>>,
    wakers: Mutex<Vec<Waker>>,
}

impl Default for Outcome {
    fn default() -> Outcome {
        Outcome { queued: Instant::now(), result: OnceLock::new(), wakers: Mutex::default() }
    }
}

impl Outcome {
    pub fn is_complete(&self) -> bool {
        self.result.get().is_some()
    }

    pub fn complete(&self, result: Result<Replies, Error>) {
        if self.result.set(result).is_ok() {
            let wakers = std::mem::take(&mut *lock(&self.wakers));
            wakers.into_iter().for_each(Waker::wake);
        }
    }
}

/// A handle with which one command's caller waits for the outcome of its batch.
pub(super) struct Ticket {
    outcome: Arc<Outcome>,
    /// The command's index in its batch.
    pub position: u32,
    /// Where this ticket's waker is among those of the outcome.
    waker: Option<usize>,
}

impl Ticket {
    pub fn poll(&mut self, context: &Context<'_>) -> Poll<&Result<Replies, Error>> {
        if let Some(result) = self.outcome.result.get() {
            return Poll::Ready(result);
        }
        let mut wakers = lock(&self.outcome.wakers);
        // `complete` sets the result before it takes the lock. So either the result is seen here, or the waker there.
        if let Some(result) = self.outcome.result.get() {
            return Poll::Ready(result);
        }
        match self.waker {
            Some(at) => wakers[at].clone_from(context.waker()),
            None => {
                self.waker = Some(wakers.len());
                wakers.push(context.waker().clone());
            }
        }
        Poll::Pending
    }
}

impl Queue {
    /// `doorbell` wakes the thread of the front end. Without `is_batching`, every command is a batch of its
    /// own.
    pub fn new(doorbell: Arc<dyn Doorbell>, is_batching: bool) -> Queue {
        let commands_max = if is_batching { BATCH_COMMANDS_MAX } else { 1 };
        let (state, waiting, counters) = Default::default();
        Queue { state, waiting, commands_max, doorbell, counters }
    }

    pub fn push(&self, kind: Kind, client_id: &str, command: &[u8]) -> Result<Ticket, Error> {
        batch::check(client_id, command, kind.bytes_max())?;
        let bytes = client_id.len() + command.len();
        if batch::INLINE_BYTES_MAX < command.len() {
            let mut body = Writer::with_capacity(bytes + COMMAND_OVERHEAD);
            body.push(client_id, command);
            return self.push_alone(kind, body);
        }
        let mut guard = self.admit()?;
        let state = &mut *guard;
        let batches = &mut state.batches[kind as usize];
        let has_space = |last: &Gathered| {
            last.commands.takes_commands()
                && last.commands.count() < self.commands_max
                && last.commands.size() + bytes <= BATCH_BYTES_AIM
        };
        let is_new = !batches.back().is_some_and(has_space);
        if is_new {
            let commands = Writer::with_capacity(state.expected_bytes[kind as usize]);
            state.bytes += commands.size();
            batches.push_back(Gathered { commands, outcome: Arc::default() });
            self.waiting[kind as usize].store(batches.len(), Ordering::Release);
        }
        let Gathered { commands, outcome } = batches.back_mut().expect("a batch is open");
        let before = commands.size();
        let ticket =
            Ticket { position: commands.push(client_id, command), outcome: outcome.clone(), waker: None };
        state.bytes += commands.size() - before + COMMAND_OVERHEAD;
        drop(guard);
        if is_new {
            self.doorbell.ring();
        }
        Ok(ticket)
    }

    /// Queues a body of one command, which shares its entry with no other. A large body is split into parts,
    /// which have the same outcome.
    pub fn push_alone(&self, kind: Kind, body: Writer) -> Result<Ticket, Error> {
        let entries = if kind == Kind::Write && batch::INLINE_BYTES_MAX < body.size() {
            let mut upload = [0; _];
            SystemEntropy.fill(&mut upload);
            body.split(upload)
        } else {
            vec![body]
        };
        let (mut state, outcome) = (self.admit()?, Arc::<Outcome>::default());
        for commands in entries {
            state.bytes += commands.size() + commands.count() as usize * COMMAND_OVERHEAD;
            state.batches[kind as usize].push_back(Gathered { commands, outcome: outcome.clone() });
        }
        self.waiting[kind as usize].store(state.batches[kind as usize].len(), Ordering::Release);
        drop(state);
        self.doorbell.ring();
        Ok(Ticket { outcome, position: 0, waker: None })
    }

    /// Locks the queue, unless it is closed or full.
    fn admit(&self) -> Result<MutexGuard<'_, State>, Error> {
        let state = lock(&self.state);
        if state.is_closed {
            return Err(Error::NotRunning);
        }
        if QUEUED_BYTES_MAX < state.bytes {
            return Err(Error::Unavailable(format!(
                "more than {} MiB of requests are waiting; await some of them, then retry",
                QUEUED_BYTES_MAX >> 20
            )));
        }
        Ok(state)
    }

    /// The number of batches that wait. All but the last are full.
    pub fn waiting(&self, kind: Kind) -> usize {
        self.waiting[kind as usize].load(Ordering::Acquire)
    }

    /// The number of commands in the oldest batch.
    pub fn gathered(&self, kind: Kind) -> u32 {
        lock(&self.state).batches[kind as usize].front().map_or(0, |batch| batch.commands.count())
    }

    pub fn pop(&self, kind: Kind) -> Option<Gathered> {
        let mut state = lock(&self.state);
        let batch = state.batches[kind as usize].pop_front()?;
        self.waiting[kind as usize].store(state.batches[kind as usize].len(), Ordering::Release);
        state.bytes -= batch.commands.size() + batch.commands.count() as usize * COMMAND_OVERHEAD;
        state.expected_bytes[kind as usize] = batch.commands.size().min(BATCH_BYTES_AIM);
        Some(batch)
    }

    /// Refuses further commands, and fails those that wait.
    pub fn close(&self) {
        lock(&self.state).is_closed = true;
        for kind in [Kind::Write, Kind::Read, Kind::LocalRead] {
            while let Some(batch) = self.pop(kind) {
                batch.outcome.complete(Err(Error::NotRunning));
            }
        }
    }
}
