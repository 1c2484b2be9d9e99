//! [`Coordinator`]: runs one shard's commands across partitions. `docs/internals/groups.md#transactions` has the protocol.
//!
//! Each transaction is a future that sees only its [`Link`]: the time, and the replies of groups. So the simulator runs it unchanged.

mod batch;
mod commands;
mod link;
mod program;
mod protocol;
mod recovery;
mod search;
pub(crate) mod split;

pub(crate) use link::{answer_of, pause_after};

use crate::outcome::Outcome;
use crate::shared::caller::Caller;
use crate::shared::routes::Routes;
use crate::shared::transactions::{Lane, Signal};
use bytes::Bytes;
use link::Link;
use quorate_core::base::{GroupId, Instant, Latest, NodeId, lock};
use quorate_core::wire::hop::Failure;
use quorate_resp::coordination::locks::Locks;
use quorate_runtime::io::driver::Doorbell;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::{Context, Poll, Waker};

/// The transactions of one lane that run at a time. The front end limits those that wait.
const RUNNING_MAX: usize = 16;

type Task<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A batch of a lane, and who waits for it.
struct Job<R> {
    requester: R,
    lane: GroupId,
    /// In [`Lane::Single`], its keys. Waiting here for an earlier job costs less than asking the groups again and again.
    keys: Locks,
    task: Task<Outcome>,
    is_running: bool,
    outcome: Option<Outcome>,
}

pub(crate) struct Coordinator<R> {
    link: Arc<Link>,
    signal: Arc<Signal>,
    jobs: Vec<Job<R>>,
    /// Recovery and clean-up.
    chores: Vec<Task<()>>,
    deadline: Option<Instant>,
}

impl<R> Coordinator<R> {
    pub fn new(
        shard: u8,
        routes: Latest<Routes>,
        caller: Caller,
        doorbell: Arc<dyn Doorbell>,
    ) -> Coordinator<R> {
        let signal = Arc::new(Signal { is_raised: true.into(), doorbell });
        let link = Arc::new(Link::new(routes, caller, signal.clone()));
        let mut chores: Vec<Task<()>> = vec![Box::pin(recovery::forget_committed(link.clone()))];
        if shard == 0 {
            *lock(&link.routes().fronts.transactions().watcher) = Some(signal.clone());
            chores.push(Box::pin(recovery::watch(link.clone())));
        }
        Coordinator { link, signal, jobs: Vec::new(), chores, deadline: None }
    }

    /// Gives it the name that its transactions begin with. `generation` differs for each start of a node.
    pub fn identify(&self, node: NodeId, shard: u8, generation: u64) {
        self.link.state().name.copy_from_slice(&[&[node.0, shard][..], &generation.to_be_bytes()].concat());
    }

    pub fn submit(&mut self, lane: GroupId, body: Bytes, requester: R) {
        let keys =
            if Lane::of(lane) == Some(Lane::Single) { split::named_keys(&body) } else { Locks::default() };
        let task = Box::pin(run(self.link.clone(), lane, body));
        self.jobs.push(Job { requester, lane, keys, task, is_running: false, outcome: None });
        self.signal.is_raised.store(true, Relaxed);
    }

    /// When `work` must run although nothing has arrived.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    #[inline]
    pub fn has_work(&self, now: Instant) -> bool {
        self.signal.is_raised.load(Relaxed) || self.deadline.is_some_and(|at| at <= now)
    }

    /// Advances all transactions, and returns those that have ended.
    #[inline(never)]
    pub fn work(&mut self, now: Instant) -> Vec<(R, Outcome)> {
        self.signal.is_raised.swap(false, SeqCst);
        self.link.state().now = now;
        let context = &mut Context::from_waker(Waker::noop());
        for at in 0..self.jobs.len() {
            if self.jobs[at].is_running || self.may_begin(at) {
                let job = &mut self.jobs[at];
                job.is_running = true;
                if let Poll::Ready(outcome) = job.task.as_mut().poll(context) {
                    job.outcome = Some(outcome);
                }
            }
        }
        self.chores.append(&mut self.link.state().spawned);
        self.chores.retain_mut(|chore| chore.as_mut().poll(context).is_pending());
        self.deadline = self.link.state().wake_at.take();
        let ended = self.jobs.extract_if(.., |job| job.outcome.is_some());
        ended.filter_map(|job| Some((job.requester, job.outcome?))).collect()
    }

    fn may_begin(&self, at: usize) -> bool {
        let job = &self.jobs[at];
        let mut earlier =
            self.jobs[..at].iter().filter(|other| other.lane == job.lane && other.outcome.is_none());
        earlier.clone().filter(|other| other.is_running).count() < RUNNING_MAX
            && earlier.all(|other| {
                Lane::of(job.lane) == Some(Lane::Single) && !other.keys.excludes(job.keys.as_slice())
            })
    }
}

async fn run(link: Arc<Link>, lane: GroupId, body: Bytes) -> Outcome {
    let routes = link.routes();
    let may_run = routes.fronts.transactions().begin();
    let outcome = match routes.router.class_with(Lane::first_group(lane)) {
        _ if !may_run => Outcome::Failed(Failure::Draining),
        None => Outcome::Failed(Failure::NoGroup),
        Some(class) if Lane::of(lane) == Some(Lane::Barrier) => protocol::barrier(&link, class, body).await,
        Some(class) if Lane::of(lane) == Some(Lane::Single) => batch::run_single(&link, class, &body).await,
        Some(class) => batch::run(&link, class, &body).await,
    };
    routes.fronts.transactions().end();
    outcome
}
