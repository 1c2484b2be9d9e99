//! [`Coordinator`]: runs one front end's commands across partitions. `docs/internals/groups.md#transactions` has the protocol.
//!
//! Each transaction is a future that sees only its [`Runtime`]: the time, and the replies of groups. So the
//! simulator runs it unchanged. A *ticket* matches a group's answer with the batch that a future has sent. A
//! *barrier* is a transaction that only keeps other transactions from running, for example while a backup
//! reads every partition.

mod batch;
mod commands;
mod listing;
mod locking;
pub(crate) mod offline;
mod program;
mod recovery;
mod runtime;
#[allow(clippy::cast_enum_truncation, reason = "no search command shares its opcode")]
mod search;
mod single;
pub(crate) mod split;
mod transaction;

pub(crate) use runtime::{Ticket, answer_of, pause_after};

use crate::batching::contents::Contents;
use crate::batching::destination::{Coordination, Destination};
use crate::outcome::Outcome;
use crate::shared::caller::{Call, Callback};
use crate::shared::routes::Routes;
use crate::shared::transactions::Signal;
use bytes::Bytes;
use quorate_core::base::{GroupId, Instant, Latest, NodeId, lock};
use quorate_core::wire::hop::{Demand, Failure};
use quorate_resp::coordination::locks::Locks;
use runtime::Runtime;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::mpsc::Receiver;
use std::task::{Context, Poll, Waker};

/// How many `Coordination::Single` commands of one class run at a time. The front end limits those that wait.
const RUNNING_MAX: usize = 16;

type Task<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
/// A class, by its first group, and how to run a batch over its partitions.
type Target = (GroupId, Coordination);

/// The context of the future that runs one batch.
struct Job {
    runtime: Arc<Runtime>,
    /// The front end's number for the batch; `None` for a call from another thread.
    number: Option<u64>,
    /// Whether `delay` has been called.
    is_delayed: AtomicBool,
}

impl Job {
    /// Sends some replies ahead of the others.
    fn deliver(&self, parts: Outcome) {
        self.runtime.state().outcomes.extend(self.number.map(|number| (number, parts)));
    }

    /// Reports that the batch waits for a partition or a timed-out transaction, so that later batches do not
    /// wait for it.
    fn delay(&self) {
        if !self.is_delayed.swap(true, Relaxed) {
            self.deliver(Outcome::DELAYED);
            self.runtime.signal.is_raised.store(true, Relaxed);
        }
    }
}

/// A batch that waits to begin, or is running.
struct Entry {
    job: Arc<Job>,
    target: Target,
    /// Receives the outcome of a call from another thread.
    callback: Option<Callback>,
    /// The keys of a single command. Waiting here for an earlier one costs less than waiting in the groups.
    keys: Locks,
    task: Task<'static, Outcome>,
    is_running: bool,
    outcome: Option<Outcome>,
}

pub(crate) struct Coordinator {
    runtime: Arc<Runtime>,
    /// Only the first front end gets calls from other threads.
    calls: Option<Receiver<Call>>,
    entries: Vec<Entry>,
    /// Recovery and clean-up.
    chores: Vec<Task<'static, ()>>,
    deadline: Option<Instant>,
}

/// The batches for groups, and the outcomes for the front end by their numbers.
type Output = (Vec<(GroupId, Demand, Ticket)>, Vec<(u64, Outcome)>);

impl Coordinator {
    pub fn new(
        front_end: u8,
        routes: Latest<Routes>,
        signal: Arc<Signal>,
        calls: Option<Receiver<Call>>,
    ) -> Coordinator {
        let runtime = Arc::new(Runtime::new(routes, signal.clone()));
        let mut chores: Vec<Task<()>> = vec![Box::pin(recovery::forget_committed(runtime.clone()))];
        if front_end == 0 {
            *lock(&runtime.routes().front_ends.transactions().watcher) = Some(signal);
            chores.push(Box::pin(recovery::watch(runtime.clone())));
        }
        Coordinator { runtime, calls, entries: Vec::new(), chores, deadline: None }
    }

    /// Sets the name with which this coordinator's transaction ids begin. `incarnation` differs for each
    /// start of a node.
    pub fn identify(&self, node: NodeId, front_end: u8, incarnation: u64) {
        let name = &mut self.runtime.state().name;
        name.copy_from_slice(&[&[node.0, front_end][..], &incarnation.to_be_bytes()].concat());
        lock(&self.runtime.routes().front_ends.transactions().coordinators)
            .insert(*name, self.runtime.signal.clone());
    }

    /// Takes the front end's batch with this number.
    pub fn submit(&mut self, target: Target, number: u64, body: Bytes, contents: Option<Box<Contents>>) {
        self.add(target, (Some(number), None), body, contents);
        self.runtime.signal.is_raised.store(true, Relaxed);
    }

    fn add(
        &mut self,
        target: Target,
        (number, callback): (Option<u64>, Option<Callback>),
        body: Bytes,
        contents: Option<Box<Contents>>,
    ) {
        let keys = if target.1 == Coordination::Single { split::named_keys(&body) } else { Locks::default() };
        let job = Arc::new(Job { runtime: self.runtime.clone(), number, is_delayed: false.into() });
        let task = Box::pin(run(job.clone(), target, body, contents));
        self.entries.push(Entry { job, target, callback, keys, task, is_running: false, outcome: None });
    }

    /// Takes a group's answer to one of its batches.
    pub fn answer(&mut self, ticket: Ticket, outcome: Outcome) {
        self.runtime.answer(ticket, outcome.into_result());
    }

    /// When `work` must run although nothing has arrived.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    #[inline]
    pub fn has_work(&self, now: Instant) -> bool {
        self.runtime.signal.is_raised.load(Relaxed) || self.deadline.is_some_and(|at| at <= now)
    }

    /// Advances all transactions.
    pub fn work(&mut self, now: Instant) -> Output {
        self.runtime.begin_turn(now);
        while let Some(Call { to, batch, callback, .. }) =
            self.calls.as_ref().and_then(|it| it.try_recv().ok())
        {
            let Destination::Class(class, coordination) = to else { unreachable!("those go to a shard") };
            self.add((class, coordination), (None, Some(callback)), batch, None);
        }
        let context = &mut Context::from_waker(Waker::noop());
        for at in 0..self.entries.len() {
            if self.entries[at].is_running || self.may_begin(at) {
                let entry = &mut self.entries[at];
                entry.is_running = true;
                if let Poll::Ready(outcome) = entry.task.as_mut().poll(context) {
                    entry.outcome = Some(outcome);
                }
            }
        }
        self.chores.append(&mut self.runtime.state().spawned);
        self.chores.retain_mut(|chore| chore.as_mut().poll(context).is_pending());
        for Entry { job, callback, outcome, .. } in
            self.entries.extract_if(.., |entry| entry.outcome.is_some())
        {
            match (callback, outcome.expect("it has ended")) {
                (Some(callback), outcome) => callback(outcome.into_result()),
                (None, outcome) => job.deliver(outcome),
            }
        }
        let mut state = self.runtime.state();
        self.deadline = if self.runtime.signal.is_raised.load(SeqCst) { Some(now) } else { state.wake_at };
        (std::mem::take(&mut state.outbox), std::mem::take(&mut state.outcomes))
    }

    /// Whether the entry at `at` may start. `Batched` entries never share a connection, so they need no
    /// order. Barriers run one at a time. A `Single` command waits for earlier ones on the same keys, and for
    /// `RUNNING_MAX`.
    fn may_begin(&self, at: usize) -> bool {
        let Entry { target, keys, .. } = &self.entries[at];
        let is_ahead = |other: &&Entry| {
            other.target == *target && other.outcome.is_none() && !other.job.is_delayed.load(Relaxed)
        };
        let mut ahead = self.entries[..at].iter().filter(is_ahead);
        match target.1 {
            Coordination::Batched => true,
            Coordination::Barrier => ahead.next().is_none(),
            Coordination::Single => {
                ahead.clone().filter(|other| other.is_running).count() < RUNNING_MAX
                    && ahead.all(|other| !other.keys.excludes(keys.as_slice()))
            }
        }
    }
}

async fn run(
    job: Arc<Job>,
    (class, coordination): Target,
    body: Bytes,
    contents: Option<Box<Contents>>,
) -> Outcome {
    let routes = job.runtime.routes();
    let may_run = routes.front_ends.transactions().begin();
    let outcome = match (routes.router.class_with(class), coordination) {
        _ if !may_run => Outcome::Failed(Failure::Draining),
        (None, _) => Outcome::Failed(Failure::NoGroup),
        (Some(class), Coordination::Barrier) => single::barrier(&job, class, body).await,
        (Some(class), Coordination::Single) => single::run(&job, class, &body).await,
        (Some(class), Coordination::Batched) => batch::run(&job, class, &body, contents.as_deref()).await,
    };
    routes.front_ends.transactions().end();
    outcome
}
