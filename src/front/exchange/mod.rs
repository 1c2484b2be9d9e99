//! The exchange carries batches from any front end to the shard that hosts their group, and carries the
//! answers back.
//!
//! ```text
//!  front end                                    shard
//!  sessions -> Dispatcher ----- requests -----> Submitter -> replica -> store
//!              | coordinator                        | notices   |         |
//!  order    <- Collector  <---- results ------- Matcher <-------+---------+
//! ```
//!
//! A front end numbers its batches over all groups, but a replica needs consecutive numbers within each
//! group. The [`Submitter`] of the group's shard renumbers each batch and tells its [`Matcher`] who sent it.
//! The matcher verifies the answer and returns it under the original number. Every command gets exactly one
//! answer. A batch that meets a transaction's lock waits in its group's *gate*, and is submitted again.
//!
//! Where each shard has one front end, its submitter and its matcher run inside that front end. With more
//! front ends they are agents of their own, on the threads of the replica and of the store, so that no batch
//! waits for another front end's thread.
//!
//! Each pair of a front end and a shard has its own single-producer rings, and a *doorbell* wakes a ring's
//! reader. Nothing waits for a full ring: values queue in front of it, and collectors always empty their
//! rings, so a cycle cannot deadlock.

mod agents;
mod collector;
mod dispatcher;
mod gate;
mod matcher;
mod queued;
mod submitter;

use super::Verification;
use crate::batching::contents::Contents;
use crate::coordinator::{Coordinator, Ticket};
use crate::outcome::{Finished, Key, Kind, Outcome};
use crate::shared::caller::{Callback, Caller};
use crate::shared::routes::Routes;
use crate::shared::transactions::Signal;
pub use agents::{Collect, Dispatch};
pub use collector::Collector;
pub use dispatcher::Dispatcher;
pub use matcher::Matcher;
use queued::Queued;
use quorate_catalog::GROUPS_MAX;
use quorate_core::base::ring::{Consumer, ring};
use quorate_core::base::{GroupId, Instant, Latest};
use quorate_core::wire::hop::Demand;
use quorate_runtime::io::driver::{Doorbell, NoDoorbell};
use std::sync::Arc;
pub use submitter::Submitter;

/// The capacity of a ring between a front end and a shard. There are two for each pair, so they are smaller than a shard's own rings.
const CROSSING_MAX: usize = 256;
/// The number of batches that may wait for one shard. One command can make a batch for every group. Further batches fail with
/// `Overloaded`, so that a stalled shard does not stop the front ends.
const WAITING_MAX: usize = GROUPS_MAX as usize;

/// A batch for a group, and the requester that waits for its answer.
struct Request {
    group: GroupId,
    payload: Demand,
    requester: Requester,
}

/// Who gets a batch's answer: clients, a front end's coordinator, a caller on another thread, or a gate that
/// has asked its group a question.
enum Requester {
    /// The clients of a front end. If `is_part`, the batch has only some connections' commands from the batch
    /// with this number.
    FrontEnd {
        front_end: u8,
        kind: Kind,
        number: u64,
        contents: Option<Box<Contents>>,
        is_part: bool,
    },
    Coordinator {
        front_end: u8,
        ticket: Ticket,
    },
    Call(Callback),
    Gate(GroupId, gate::Question),
}

/// What comes back to a front end.
enum Response {
    /// The outcome of a clients' batch and, for a write batch, the time at which the store made its replies.
    Clients(Finished, Option<Instant>),
    Coordinator(Ticket, Outcome),
}

/// A batch that has been submitted and has no answer yet.
struct Open {
    requester: Requester,
    verification: Option<Verification>,
    /// A copy of the batch for resubmission, if its group may reject it because of a transaction's lock.
    copy: Option<Box<Demand>>,
    /// When the store produced the replies to a write batch.
    made: Option<Instant>,
}

/// What a submitter tells the matcher of its shard.
enum Notice {
    /// The batch is going to the replica. The notice is sent first, so it arrives before any answer.
    Submitted(Key, Open),
    /// The batch did not reach a replica.
    Finished(Requester, Outcome),
    /// The group has left the catalog.
    Dropped(GroupId),
}

/// The writing end of a ring to another thread.
struct RingSender<T> {
    queue: Queued<T>,
    doorbell: Arc<dyn Doorbell>,
}

impl<T> RingSender<T> {
    /// Moves queued values into the ring, and wakes the other thread if it got any since the last call. Returns whether it did.
    fn flush(&mut self) -> bool {
        let has_sent = self.queue.flush();
        if has_sent {
            self.doorbell.ring();
        }
        has_sent
    }
}

/// The ring ends of one front end or shard: those that it writes, indexed by their reader, and those that it
/// reads.
struct Ends<Out, In> {
    /// `None` between a shard and the front end that it runs in.
    outgoing: Vec<Option<RingSender<Out>>>,
    incoming: Vec<Consumer<In>>,
}

/// What wakes the threads of a shard's [`Submitter`] and [`Matcher`].
#[derive(Clone)]
pub struct ShardDoorbells {
    /// Wakes the replica's thread, unless the submitter runs inside a front end.
    pub submitter: Arc<dyn Doorbell>,
    /// Wakes the store's thread, unless the matcher runs inside a front end.
    pub matcher: Arc<dyn Doorbell>,
}

/// The parts of a node's exchange.
pub struct Exchange {
    /// The two halves of the exchange for each front end.
    pub front_ends: Vec<(Dispatcher, Collector)>,
    /// The two halves for each shard. It is empty if they run inside the front ends.
    pub shards: Vec<(Submitter, Matcher)>,
    /// Lets other threads submit batches.
    pub caller: Caller,
}

/// Connects the shards of a node with one front end each, and returns the two halves of each. `doorbells[s]` wakes the thread that runs
/// `Take` and `Reply` of shard `s`. `capacity` is that of a shard's own rings.
#[cfg(test)]
pub(crate) fn connect(
    capacity: usize,
    routes: &Latest<Routes>,
    doorbells: &[Arc<dyn Doorbell>],
) -> (Vec<(Dispatcher, Collector)>, Caller) {
    let Exchange { front_ends, caller, .. } =
        Exchange::new(capacity, routes, doorbells, None).with_stores(routes, doorbells);
    (front_ends, caller)
}

impl Exchange {
    /// `front_ends` wakes each front end. Without `shards`, each shard runs inside the front end with its number.
    pub fn new(
        capacity: usize,
        routes: &Latest<Routes>,
        front_ends: &[Arc<dyn Doorbell>],
        shards: Option<&[ShardDoorbells]>,
    ) -> Exchange {
        let latest = routes.latest();
        let is_apart = shards.is_some();
        let inside = |front_end: &Arc<dyn Doorbell>| ShardDoorbells {
            submitter: front_end.clone(),
            matcher: front_end.clone(),
        };
        let shards = shards.map_or_else(|| front_ends.iter().map(inside).collect(), Vec::from);
        assert_eq!((front_ends.len(), shards.len()), (latest.front_ends.count(), latest.shards.into()));
        let signals = Vec::from_iter(front_ends.iter().cloned().map(Signal::new));
        let mut takers = Vec::from_iter(shards.iter().map(|it| it.submitter.clone()));
        takers.push(signals[0].clone());
        let (caller, mut calls) = Caller::new(&takers, latest.front_ends.shard_map().clone());
        let mut class_calls = calls.pop();
        let (client_ends, shard_ends) = mesh(capacity.min(CROSSING_MAX), front_ends, &shards, is_apart);
        let verifies = latest.groups.values().any(|view| view.verification.is_some());

        let mut shard_parts = Vec::new();
        for (shard, ((ends, calls), bells)) in (0..).zip(shard_ends.into_iter().zip(calls).zip(shards)) {
            let bells = if is_apart {
                bells
            } else {
                ShardDoorbells { submitter: Arc::new(NoDoorbell), matcher: Arc::new(NoDoorbell) }
            };
            let (notify, notices) = ring(capacity);
            let (gates, returns) = gate::Gates::new(bells.submitter);
            let notify = RingSender { queue: Queued::new(notify), doorbell: bells.matcher };
            let submitter = Submitter::new(shard, routes.clone(), ends.incoming, calls, notify, gates);
            let matcher = Matcher::new(shard, ends.outgoing, notices, returns, verifies);
            shard_parts.push((submitter, matcher));
        }

        let mut shard_parts = shard_parts.into_iter();
        let mut front_end_parts = Vec::new();
        for (front_end, (ends, signal)) in (0u8..).zip(client_ends.into_iter().zip(signals)) {
            let own_shard = if is_apart { None } else { shard_parts.next() };
            let (submitter, matcher) = own_shard.unzip();
            let coordinator = Coordinator::new(front_end, routes.clone(), signal, class_calls.take());
            let (answers_in, answers_out) = ring(CROSSING_MAX);
            let (outcomes_in, outcomes_out) = ring(CROSSING_MAX);
            let shard = front_end % latest.shards;
            let loop_back = (Queued::new(outcomes_in), answers_out);
            let shared = dispatcher::Shared::new(
                front_end,
                latest.front_ends.clone(),
                ends.outgoing,
                coordinator,
                loop_back,
            );
            let collector =
                Collector::new(shard, ends.incoming, (Queued::new(answers_in), outcomes_out), matcher);
            front_end_parts.push((Dispatcher::new(shard, shared, submitter), collector));
        }
        Exchange { front_ends: front_end_parts, shards: shard_parts.collect(), caller }
    }

    /// Lets the events of the node's stores wake the front ends. A native client has none.
    pub fn with_stores(self, routes: &Latest<Routes>, front_ends: &[Arc<dyn Doorbell>]) -> Exchange {
        routes.latest().front_ends.hub().connect(front_ends, Some(self.caller.clone()));
        self
    }
}

type Mesh = (Vec<Ends<Request, Response>>, Vec<Ends<Response, Request>>);

/// Creates the rings between all front ends and shards, and returns the ends of each front end and of each
/// shard. `is_apart` says that the shards do not run inside the front ends.
fn mesh(
    capacity: usize,
    front_ends: &[Arc<dyn Doorbell>],
    shards: &[ShardDoorbells],
    is_apart: bool,
) -> Mesh {
    let mut client_ends =
        Vec::from_iter(front_ends.iter().map(|_| Ends { outgoing: vec![], incoming: vec![] }));
    let mut of_shards = Vec::from_iter(shards.iter().map(|_| Ends { outgoing: vec![], incoming: vec![] }));
    for (front_end, client_end) in client_ends.iter_mut().enumerate() {
        for (shard, of_shard) in of_shards.iter_mut().enumerate() {
            if front_end == shard && !is_apart {
                client_end.outgoing.push(None);
                of_shard.outgoing.push(None);
                continue;
            }
            let (requests_in, requests_out) = ring(capacity);
            let (responses_in, responses_out) = ring(capacity);
            let there = shards[shard].submitter.clone();
            let back = front_ends[front_end].clone();
            client_end.outgoing.push(Some(RingSender { queue: Queued::new(requests_in), doorbell: there }));
            of_shard.outgoing.push(Some(RingSender { queue: Queued::new(responses_in), doorbell: back }));
            of_shard.incoming.push(requests_out);
            client_end.incoming.push(responses_out);
        }
    }
    (client_ends, of_shards)
}

/// Flushes all senders. Returns how many have sent something, and whether values still wait. The caller must
/// then retry, because a reader does not wake the writer.
fn flush_all<T>(senders: &mut [Option<RingSender<T>>]) -> (usize, bool) {
    let mut count = 0;
    let mut is_blocked = false;
    for sender in senders.iter_mut().flatten() {
        count += usize::from(sender.flush());
        is_blocked = is_blocked || 0 < sender.queue.waiting();
    }
    (count, is_blocked)
}

#[cfg(test)]
mod tests;
