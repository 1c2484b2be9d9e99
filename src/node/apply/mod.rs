//! The [`ApplyAgent`]: drives a group's applier and its state machine from the rings of a node.
//!
//! A turn applies a bounded number of entries, answers the reads that are ready, and does one step of each background job.
//!
//! - `commit`: entries and reads. `snapshot`: writing snapshots. `restore`: loading them. `digest`: state digests.
//! - `pace` spreads snapshots and digests over time. `replies` sends replies to other nodes and to native clients.
//! - `status`: published numbers and metrics. `keyspace` adds those of the Redis store, and is the only file that knows of it.

mod commit;
mod digest;
mod keyspace;
mod pace;
mod replies;
mod restore;
mod snapshot;
mod status;
#[cfg(test)]
mod tests;

pub use keyspace::{StoreAgent, StoreStatus};
pub use replies::ReplySender;
pub use snapshot::Triggers;
pub use status::{Observable, Progress};

use bytes::Bytes;
use commit::Committed;
use digest::Digests;
use hdrhistogram::Histogram;
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{Instant, Origin, Slot, incarnation, level};
use quorate_core::machine::{Applier, Restoring};
use quorate_core::wire::hop::{Answer, Decided, Digested, Keep, Load};
use quorate_runtime::io::agent::FULL_PAUSE;
use quorate_runtime::io::driver::Doorbell;
use quorate_runtime::io::{Agent, Driver};
use quorate_runtime::meter::latencies;
use snapshot::Snapshots;
use status::Counts;
use std::borrow::BorrowMut;
use std::collections::VecDeque;

/// Objects freed per turn, in addition to as many as the turn's commands can have created. Without that addition, a client that creates
/// and deletes in a loop would outrun the freeing.
const RECLAIMED_PER_TURN: usize = 1024;
/// Creating an object, such as a record or a field, takes at least this many bytes of commands.
const OBJECT_BYTES_MIN: usize = 3;

/// The rings of an [`ApplyAgent`].
pub struct Ports {
    /// Committed entries and reads, from the replica.
    pub decided: Consumer<Decided>,
    /// Snapshots to restore, from the snapshot manager.
    pub loads: Consumer<Load>,
    /// Replies to this node's batches, to the front end.
    pub answers: Producer<Answer>,
    /// State digests, to the replica.
    pub digests: Producer<Digested>,
    /// New snapshots, to the snapshot manager.
    pub keeps: Producer<Keep>,
    /// Wakes the snapshot manager after a push to `keeps`.
    pub keeper: std::sync::Arc<dyn Doorbell>,
    /// Sends replies to other nodes and to native clients, in groups that compare replies.
    pub vouching: Option<ReplySender>,
}

/// Applies the committed entries of one group to the state machine `M`. `S` is the applier, or a type that wraps it.
pub struct ApplyAgent<M: Observable, S = Applier<M>> {
    state: S,
    /// The origin whose clients wait for replies at this node.
    own: Origin,
    ports: Ports,
    status: M::Status,
    progress: Progress,
    now: Instant,
    /// A committed entry that does not follow the last applied one. A restored snapshot will fill the gap.
    held: Option<Committed>,
    /// Reads whose slot is not yet applied, and all reads behind them. They are answered in order, so that a read never sees an older
    /// state than an earlier read of its connection.
    waiting: VecDeque<(Slot, u64, Bytes)>,
    snapshots: Snapshots,
    restoring: Option<Restoring<M>>,
    digests: Digests,
    /// The log holds batches of a later incarnation of this node.
    is_superseded: bool,
    /// A ring was full in this turn.
    is_blocked: bool,
    last_change: Instant,
    /// The cost of this turn's replies, in bytes.
    reply_bytes: usize,
    /// The bytes and commands of the previous replies, to size the next buffers.
    replies_hint: (usize, usize),
    counts: Counts,
    /// Nanoseconds from an entry's commit until its replies are ready.
    latency: Histogram<u64>,
}

impl<M: Observable, S: BorrowMut<Applier<M>>> ApplyAgent<M, S> {
    /// `own` is the origin whose clients wait for replies at this node. The agent publishes its numbers in `status`.
    pub fn new(mut state: S, own: Origin, ports: Ports, status: M::Status, triggers: Triggers) -> Self {
        let applier: &mut Applier<M> = state.borrow_mut();
        applier.machine_mut().attach(&status);
        let agent = ApplyAgent {
            digests: Digests::after(applier.applied()),
            state,
            own,
            ports,
            progress: M::progress(&status),
            status,
            now: Instant::ZERO,
            held: None,
            waiting: VecDeque::new(),
            snapshots: Snapshots::new(triggers),
            restoring: None,
            is_superseded: false,
            is_blocked: false,
            last_change: Instant::ZERO,
            reply_bytes: 0,
            replies_hint: (0, 0),
            counts: Counts::default(),
            latency: latencies(),
        };
        agent.publish();
        agent
    }

    /// The replicated state.
    pub fn store(&self) -> &S {
        &self.state
    }

    /// Runs one bounded turn at `now`, and returns how much work it did.
    pub fn turn(&mut self, now: Instant) -> usize {
        self.turn_timed(now, &|| now)
    }

    /// When the agent needs a turn even if no input arrives.
    pub fn next_turn(&self) -> Option<Instant> {
        let retry = self.is_blocked.then(|| self.now.after(FULL_PAUSE));
        retry.into_iter().chain(self.digest_deadline()).chain(self.snapshots.deadline(self.now)).min()
    }

    /// `clock` gives the current time, to measure how long applying takes.
    fn turn_timed(&mut self, now: Instant, clock: &dyn Fn() -> Instant) -> usize {
        (self.now, self.is_blocked, self.reply_bytes) = (now, self.ports.answers.room() == 0, 0);
        let restored = self.step_restore();
        let (applied, bytes) = self.take_decided(clock);
        if 0 < restored + applied {
            self.last_change = now;
            self.publish();
        }
        let mut done = restored + applied + self.answer_waiting();
        done += self.ports.vouching.as_mut().map_or(0, ReplySender::say);
        done += self.step_snapshot() + self.send_digests();
        done += self.step_digest();
        done += self.applier_mut().machine_mut().reclaim(RECLAIMED_PER_TURN + bytes / OBJECT_BYTES_MIN);
        if done == 0 { self.begin_idle_digest() } else { done }
    }

    fn applier(&self) -> &Applier<M> {
        self.state.borrow()
    }
    fn applier_mut(&mut self) -> &mut Applier<M> {
        self.state.borrow_mut()
    }

    /// Pushes an answer. The caller has checked that the ring has space.
    fn answer(&mut self, answer: Answer) {
        assert!(self.ports.answers.push(answer).is_ok(), "only this agent fills the ring");
    }
}

impl<M: Observable, S: BorrowMut<Applier<M>>> Agent for ApplyAgent<M, S>
where
    Self: Send,
{
    fn name(&self) -> &'static str {
        "store"
    }
    fn start(&mut self, _slot: u8, driver: &mut dyn Driver) -> std::io::Result<()> {
        self.now = driver.now();
        Ok(())
    }
    fn work(&mut self, driver: &mut dyn Driver) -> usize {
        self.turn_timed(driver.now(), &|| driver.fresh())
    }
    fn deadline(&self) -> Option<Instant> {
        self.next_turn()
    }
    fn failure(&self) -> Option<String> {
        if level::NEWEST < self.applier().level() {
            return Some(format!(
                "the cluster is at feature level {}, and this build supports levels up to {}. Cure: install a newer release on this node",
                self.applier().level(),
                level::NEWEST
            ));
        }
        self.is_superseded
            .then(|| incarnation::refusal("the log holds writes from a later start of this node"))
    }
}
