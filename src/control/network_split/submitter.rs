//! The task that stores queued writes, replies to their clients, and submits the writes to their groups. It
//! blocks on the disk, so a node gives it a thread. A client that does not get a result in time gets a
//! *receipt*, with which it can ask for the result later.
//!
//! Each group has at most one batch of queued writes in flight, which begins with the oldest write. The next
//! batch is sent when the results are durable here. The groups recognize a write that is sent again
//! (`quorate_store::resp::deferred`), so each runs once and in order.
//!
//! After a failure, linearizable reads precede the next batch. They show that the group is reachable again,
//! and they bring this node's copy of the users up to date before the access rules are checked again.

use super::delivery::{self, Batch};
use super::handover::HandoverClient;
use super::journal::{AppendError, FILE_NAME};
use super::queue::{Lookup, Queue, weight};
use quorate_core::base::{GroupId, SharedCounter, SortedMap, SortedSet};
use quorate_core::limits::CONNECTIONS_MAX;
use quorate_front::FrontEnds;
use quorate_front::shared::network_split::{Request, Responder, Write};
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::compaction::Kept;
use quorate_replica::probe::GroupAccess;
use quorate_replica::sync::env::{self, Sender};
use quorate_resp::deferred::{BATCH_WRITES_MAX, Outcome, Status, WRITE_BYTES_MAX};
use quorate_runtime::http::client::Access;
use quorate_runtime::meter::{Metered, Report};
use quorate_store::commands::system::deferred::places;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long a client waits for the result of a write whose group may be reachable, before it gets a receipt.
const RESULT_WAIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The most requests that share one sync.
const REQUESTS_MAX: usize = 1024;

struct Submitter {
    queue: Queue,
    access: GroupAccess,
    front_ends: FrontEnds,
    events: EventSink,
    admin_access: Access,
    /// The groups that have a task submitting their writes, each with whether the task's last attempt failed.
    draining: SortedMap<GroupId, bool>,
    /// The clients that wait for a result, by the sequence of their write.
    waiting: SortedMap<u64, Responder>,
    /// The last append has failed, and that was logged.
    is_failing: bool,
    counts: Arc<Counts>,
}

type Shared = Rc<RefCell<Submitter>>;

#[derive(Default)]
pub struct Counts {
    pending: SharedCounter,
    bytes: SharedCounter,
    refused: SharedCounter,
    finished: [SharedCounter; Status::ALL.len()],
}

/// Connects the queue to the front ends. Returns its metrics, and a function that runs the task on the
/// calling thread.
pub(crate) fn connect(
    queue: Queue,
    (access, admin_access): (&GroupAccess, Access),
    events: &EventSink,
) -> (Arc<Counts>, impl AsyncFnOnce() + Send + use<>) {
    // A connection has one request at a time.
    let (requester, requests) = env::channel(CONNECTIONS_MAX);
    let (front_ends, counts) =
        (access.directory.routes().latest().front_ends.clone(), Arc::<Counts>::default());
    let (access, events, (draining, waiting, is_failing)) =
        (access.clone(), events.clone(), Default::default());
    let submitter = Submitter {
        queue,
        access,
        front_ends,
        events,
        admin_access,
        draining,
        waiting,
        is_failing,
        counts: counts.clone(),
    };
    submitter.publish();
    submitter.front_ends.split_state().connect(move |request| offer(&requester, request));
    let compactions = submitter.access.directory.compaction().queue.subscribe();
    let run = async move || {
        let shared = Rc::new(RefCell::new(submitter));
        let eraser = shared.clone();
        env::detach(async move {
            while compactions.recv().await.is_some() {
                eraser.borrow_mut().erase();
            }
        });
        start_tasks(&shared, &SortedSet::new());
        while let Some(first) = requests.recv().await {
            let all = std::iter::once(first).chain(std::iter::from_fn(|| requests.try_recv()));
            let (reachable, last) = shared.borrow_mut().take(all.take(REQUESTS_MAX));
            start_tasks(&shared, &reachable);
            last.into_iter().for_each(|last| env::detach(give_receipts(shared.clone(), last)));
        }
    };
    (counts, run)
}

fn offer(requester: &Sender<Request>, request: Request) {
    if let Err(Request::Write { responder, .. } | Request::Receipt { responder, .. }) =
        requester.try_send(request)
    {
        responder.error("OVERLOADED too many requests wait for this node's queue of writes; try again later");
    }
}

/// Waits for `RESULT_WAIT`, and then sends receipts to the clients that still wait for writes up to the
/// sequence number `last`.
async fn give_receipts(shared: Shared, last: u64) {
    env::sleep(RESULT_WAIT).await;
    let mut submitter = shared.borrow_mut();
    while submitter.waiting.first_key_value().is_some_and(|(sequence, _)| *sequence <= last)
        && let Some((sequence, responder)) = submitter.waiting.pop_first()
    {
        responder.deferred(&submitter.receipt(sequence));
    }
}

/// Starts a task for each group that has pending writes and no task. The groups in `reachable` need no probe
/// first.
fn start_tasks(shared: &Shared, reachable: &SortedSet<GroupId>) {
    let Submitter { queue, draining, .. } = &mut *shared.borrow_mut();
    for group in
        queue.by_group.keys().filter(|group| !draining.contains_key(group)).copied().collect::<Vec<_>>()
    {
        draining.insert(group, !reachable.contains(&group));
        env::detach(drain(shared.clone(), group));
    }
}

/// Submits the writes that were queued for `origin`, until none is left.
async fn drain(shared: Shared, origin: GroupId) {
    let (access, admin_access, events) = {
        let submitter = shared.borrow();
        (submitter.access.clone(), submitter.admin_access.clone(), submitter.events.clone())
    };
    let mut handover_client = None;
    while shared.borrow().queue.by_group.contains_key(&origin) {
        if let Some(membership) = access.directory.removal().filter(|_| handover_client.is_none()) {
            handover_client = Some(
                HandoverClient::new(&access.directory, membership, admin_access.clone(), events.clone())
                    .await,
            );
        }
        let has_failed = shared.borrow().draining[&origin];
        let is_back = async || {
            let is_gone = delivery::is_gone(&access.directory, origin);
            (is_gone || delivery::probe(&access, origin).await) && delivery::confirm_users(&access).await
        };
        let has_turn = shared.borrow().has_turn(origin);
        let is_ready = has_turn && (handover_client.is_some() || !has_failed || is_back().await);
        let batch = shared.borrow().next_batch(origin);
        let outcomes = match &mut handover_client {
            _ if !is_ready || access.directory.unlogged().is_refused.get() != 0 => Vec::new(),
            Some(handover_client) => handover_client.send_queued(&batch).await,
            None => delivery::submit(&access, &batch).await,
        };
        let results = Vec::from_iter(batch.writes.iter().map(|(sequence, _)| *sequence).zip(outcomes));
        let has_succeeded = !results.is_empty() && shared.borrow_mut().finish(&results);
        shared.borrow_mut().draining.insert(origin, !has_succeeded);
        if !has_succeeded {
            env::sleep(RETRY_PAUSE).await;
        }
    }
    shared.borrow_mut().draining.remove(&origin);
}

/// Requests from clients.
impl Submitter {
    /// Handles requests. Returns the groups that have new writes and are probably reachable, and the highest
    /// sequence number whose client waits for a result.
    fn take(&mut self, requests: impl Iterator<Item = Request>) -> (SortedSet<GroupId>, Option<u64>) {
        let (mut writes, mut clients, mut bytes) = (Vec::new(), Vec::new(), self.queue.pending_bytes);
        for request in requests {
            match request {
                Request::Receipt { receipt, user, responder } => self.report(&receipt, &user, responder),
                Request::Write { responder, .. } if self.access.directory.is_witness() => {
                    responder.error("ERR this node is a witness and holds no data; connect to a node that CLUSTER NODES lists");
                }
                Request::Write { write, responder, .. } if self.queue.bytes_max < bytes + weight(&write) => {
                    self.counts.refused.add(1);
                    responder.error(&format!(
                        "OVERLOADED this node's queue of writes holds {bytes} bytes, and {} more exceed its limit of {} \
                         (client.deferred_bytes_max); the write was not queued, so try again later or use another node",
                        weight(&write),
                        self.queue.bytes_max
                    ));
                }
                Request::Write { write, may_wait, responder } => {
                    bytes += weight(&write);
                    clients.push((write.group, may_wait, responder));
                    writes.push(write);
                }
            }
        }
        let reachable = clients.iter().filter(|(_, may_wait, _)| *may_wait).map(|(group, ..)| *group);
        let reachable = reachable.filter(|_| self.front_ends.users().is_confirmed()).collect();
        if !writes.is_empty() {
            self.store(writes, clients);
        }
        (reachable, self.waiting.keys().next_back().copied())
    }

    /// Stores new writes. Each client then waits for its result if its group may be reachable, and otherwise
    /// gets a receipt at once.
    fn store(&mut self, writes: Vec<Write>, clients: Vec<(GroupId, bool, Responder)>) {
        let stored = self.queue.push(writes);
        self.note_disk(stored.as_ref().err());
        let first = match stored {
            Ok(first) => first,
            Err(AppendError { error, may_be_stored }) => {
                let text = match may_be_stored {
                    true => format!(
                        "INDETERMINATE this node's disk failed ({error}); the write may run after a restart"
                    ),
                    false => format!(
                        "OVERLOADED this node cannot store the write ({error}); it was not queued, so use another node"
                    ),
                };
                return clients.into_iter().for_each(|(.., responder)| responder.error(&text));
            }
        };
        // Publish before replying to any client, or its next write could overtake this one.
        self.publish();
        for (sequence, (group, may_wait, responder)) in (first..).zip(clients) {
            if may_wait && self.front_ends.users().is_confirmed() && self.draining.get(&group) != Some(&true)
            {
                self.waiting.insert(sequence, responder);
            } else {
                responder.deferred(&self.receipt(sequence));
            }
        }
    }

    /// The prefix of every receipt of this queue: the node's id, and the upper half of the queue's id.
    fn receipt_prefix(&self) -> String {
        format!("{}-{:08x}-", self.access.directory.config().member_id().get(), self.queue.id() >> 32)
    }
    fn receipt(&self, sequence: u64) -> String {
        format!("{}{sequence}", self.receipt_prefix())
    }

    /// Replies to a client that asks for the result of a receipt.
    fn report(&self, receipt: &str, user: &[u8], responder: Responder) {
        let sequence =
            receipt.strip_prefix(&self.receipt_prefix()).and_then(|sequence| sequence.parse().ok());
        let me = self.access.directory.config().member_id().get();
        let issuer = receipt.split_once('-').and_then(|(node, _)| node.parse::<u32>().ok());
        match (sequence.map_or(Lookup::Unknown, |sequence| self.queue.look_up(sequence, user)), issuer) {
            (Lookup::Pending, _) => responder.status(None),
            (Lookup::Done(outcome), _) => responder.status(Some(outcome)),
            (Lookup::Forgotten, _) => responder.error(&format!(
                "EXPIRED the write of receipt '{receipt}' is no longer pending, but newer results have displaced its result; read its keys"
            )),
            (Lookup::Unknown, Some(issuer)) if issuer != me => {
                responder.error(&format!("ERR receipt '{receipt}' is from node {issuer}, and this is node {me}; ask that node"));
            }
            (Lookup::Unknown, _) => responder.error(&format!(
                "ERR this node has not given receipt '{receipt}' to this user; send the text that followed DEFERRED"
            )),
        }
    }
}

/// The batches and their results.
impl Submitter {
    /// Whether the writes of `origin` may be submitted now. A group with a lower id may have owned the same
    /// keys before a resize, and then its writes go first.
    fn has_turn(&self, origin: GroupId) -> bool {
        let (directory, routes) = (&self.access.directory, self.access.directory.routes().latest());
        let class = |group| {
            Some(delivery::class_of(&routes.router, self.queue.writes_of(group).next()?.1).first_group)
        };
        // A removed node does not know which groups a resize has replaced, so it assumes that all earlier
        // ones were.
        let is_before = |other: &GroupId| {
            (directory.removal().is_some() || delivery::is_gone(directory, *other))
                && class(*other) == class(origin)
        };
        !self.queue.by_group.range(..origin).map(|(group, _)| group).any(is_before)
    }

    fn next_batch(&self, origin: GroupId) -> Batch {
        let (mut taken, mut bytes) = (0, 0);
        let fits = |(_, write): &(u64, &Write)| {
            taken += places(&write.command, write.version.is_some());
            let fits = taken <= BATCH_WRITES_MAX && bytes <= WRITE_BYTES_MAX;
            bytes += weight(write);
            fits
        };
        let writes =
            self.queue.writes_of(origin).take_while(fits).map(|(sequence, write)| (sequence, write.clone()));
        Batch { queue: self.queue.id(), writes: writes.collect(), is_handed_over: false }
    }

    /// Stores results, and gives them to the clients that wait. Returns whether they are durable.
    fn finish(&mut self, results: &[(u64, Outcome)]) -> bool {
        let stored = self.queue.finish(results);
        self.note_disk(stored.as_ref().err());
        self.publish();
        for (sequence, outcome) in results.iter().filter(|_| stored.is_ok()) {
            self.counts.finished[outcome.status as usize].add(1);
            self.waiting.remove(sequence).into_iter().for_each(|responder| responder.result(outcome));
        }
        stored.is_ok()
    }

    /// Erases the data of finished writes from the file, as part of a compaction of the node, and reports the
    /// outcome.
    fn erase(&mut self) {
        let (compaction, data) =
            (self.access.directory.compaction(), &self.access.directory.config().node.dir);
        let (number, failure) = (compaction.number(), self.queue.erase().err());
        compaction.keep(number, failure.map(|error| Kept::after_error(data.join(FILE_NAME), error)));
        compaction.queue.erased.set(number);
    }

    fn note_disk(&mut self, failure: Option<&AppendError>) {
        let was_failing = std::mem::replace(&mut self.is_failing, failure.is_some());
        if let Some(AppendError { error, .. }) = failure.filter(|_| !was_failing) {
            let what =
                format!("cannot write the queue of deferred writes: {error}; free space or check the disk");
            self.events.emit(Event::Warning { what });
        }
    }

    fn publish(&self) {
        let groups = self.queue.by_group.keys().copied().collect();
        self.front_ends.split_state().set_queued(self.queue.count(), groups);
        self.counts.pending.set(self.queue.count() as u64);
        self.counts.bytes.set(self.queue.pending_bytes as u64);
        let (shown, unfinished) = (&self.access.directory.compaction().queue, self.queue.unfinished());
        shown.oldest.set(unfinished.start);
        shown.next.set(unfinished.end);
    }
}

impl Metered for Counts {
    fn report(&self, to: &mut dyn Report) {
        to.gauge(
            "quorate_deferred_writes",
            "Queued writes that have no result yet.",
            &[],
            self.pending.get() as f64,
        );
        let help = "What queued writes take of client.deferred_bytes_max.";
        to.gauge("quorate_deferred_bytes", help, &[], self.bytes.get() as f64);
        let help = "Writes that were refused because the queue was full.";
        to.counter("quorate_deferred_refused_total", help, &[], self.refused.get());
        for (status, count) in Status::ALL.iter().zip(&self.finished) {
            let help = "Queued writes that have got their result.";
            to.counter("quorate_deferred_results_total", help, &[("status", status.name())], count.get());
        }
    }
}
