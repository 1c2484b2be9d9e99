//! The thread that stores queued writes, answers for them, and submits them.
//!
//! Each group has at most one batch in flight, which begins with its oldest write. The next one leaves when the results are durable here.
//! The group recognizes a write that is sent again (`quorate_store::resp::deferred`), so each runs once and in order.
//!
//! After a failure, linearizable reads come before the next batch. They show that the group is back without leaving entries in a
//! minority's log, and they bring this node's copy of the users up to date before their rules are checked again.

use super::handover::{self, DROPPED};
use super::journal::{AppendError, FILE_NAME};
use super::queue::{Lookup, Queue, weight};
use crate::events::{Event, EventSink};
use crate::groups::compaction::Kept;
use crate::probe::GroupAccess;
use crossbeam::channel::{Receiver, Sender, select, unbounded};
use quorate_core::base::{Arrange, GROUP_ONE, GroupId, Number, SortedMap};
use quorate_core::limits::CONNECTIONS_MAX;
use quorate_core::wire::hop::Failure;
use quorate_front::Fronts;
use quorate_front::shared::caller::Replies;
use quorate_front::shared::partition::{Request, Responder, Write};
use quorate_resp::deferred::{BATCH_WRITES_MAX, Outcome, Status, WRITE_BYTES_MAX};
use quorate_resp::{Op, batch};
use quorate_runtime::meter::{Metered, Report};
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a client waits for the result of a write whose group may be reachable, before it gets a receipt.
const RESULT_WAIT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long the thread sleeps when nothing is due.
const IDLE: Duration = Duration::from_secs(3600);
/// The most groups with a call in flight.
const CALLS_MAX: usize = 64;
/// The most requests that share one sync.
const REQUESTS_MAX: usize = 1024;

/// The next call for a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// A read in the group.
    Probe,
    /// A read in group 1, which holds the users. A group that is reachable without group 1 goes on after its failure, unless
    /// this node has not known the users since it started.
    Users,
    Submit,
}

/// A group that has queued writes.
struct Progress {
    step: Step,
    /// When to make the call. `None` while it is in flight.
    due: Option<Instant>,
    /// The sequences of the batch in flight.
    sent: Vec<u64>,
}

type Answer = (GroupId, Result<Replies, Failure>);

struct Submitter {
    queue: Queue,
    access: GroupAccess,
    fronts: Fronts,
    events: EventSink,
    answers: Sender<Answer>,
    groups: SortedMap<GroupId, Progress>,
    /// The clients that wait for a result, by the sequence of their write, and when each gets a receipt instead.
    waiting: SortedMap<u64, Responder>,
    deadlines: VecDeque<(Instant, u64)>,
    /// The last append has failed, and that was logged.
    is_failing: bool,
    token: Option<quorate_runtime::http::token::Token>,
    /// The handovers that have failed.
    failed_handovers: usize,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    pending: Number,
    bytes: Number,
    refused: Number,
    finished: [Number; Status::ALL.len()],
}

pub(super) fn start(
    queue: Queue,
    (access, token): (&GroupAccess, Option<quorate_runtime::http::token::Token>),
    events: &EventSink,
    stop: &Receiver<()>,
) -> io::Result<Arc<dyn Metered + Send + Sync>> {
    // A connection has one request at a time, and a group one call.
    let ((requester, requests), (answers, answered)) = (unbounded(), unbounded());
    let (fronts, counts) = (access.directory.routes().latest().fronts.clone(), Arc::<Counts>::default());
    let probe = |group: &GroupId| {
        (*group, Progress { step: Step::Probe, due: Some(Instant::now()), sent: Vec::new() })
    };
    let mut submitter = Submitter {
        groups: queue.by_group.keys().map(probe).collect(),
        queue,
        access: access.clone(),
        fronts: fronts.clone(),
        events: events.clone(),
        answers,
        waiting: SortedMap::new(),
        deadlines: VecDeque::new(),
        is_failing: false,
        token,
        failed_handovers: 0,
        counts: counts.clone(),
    };
    submitter.publish();
    fronts.partition().connect(move |request| match request {
        Request::Write { responder, .. } | Request::Receipt { responder, .. }
            if CONNECTIONS_MAX <= requester.len() =>
        {
            responder
                .error("OVERLOADED too many requests wait for this node's queue of writes; try again later");
        }
        request => drop(requester.send(request)),
    });
    let (stop, compactions) = (stop.clone(), access.directory.compaction().queue.subscribe());
    let run = move || {
        loop {
            let pause = submitter
                .advance(Instant::now())
                .map_or(IDLE, |at| at.saturating_duration_since(Instant::now()));
            select! {
                recv(requests) -> first => submitter.take(first.into_iter().chain(requests.try_iter()).take(REQUESTS_MAX)),
                recv(answered) -> answer => answer.into_iter().for_each(|(group, answer)| submitter.hear(group, answer)),
                recv(compactions) -> _ => submitter.erase(),
                recv(stop) -> _ => return,
                default(pause) => {}
            }
        }
    };
    std::thread::Builder::new().name("deferred".into()).spawn(run)?;
    Ok(counts)
}

/// What clients ask.
impl Submitter {
    fn take(&mut self, requests: impl Iterator<Item = Request>) {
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
        if !writes.is_empty() {
            self.store(writes, clients);
        }
    }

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
        // Before any client goes on, or its next write could overtake this one.
        self.publish();
        let now = Instant::now();
        for (sequence, (group, may_wait, responder)) in (first..).zip(clients) {
            let step =
                if may_wait && self.fronts.users().is_confirmed() { Step::Submit } else { Step::Probe };
            let progress =
                self.groups.entry(group).or_insert(Progress { step, due: Some(now), sent: Vec::new() });
            if may_wait && progress.step != Step::Probe {
                self.waiting.insert(sequence, responder);
                self.deadlines.push_back((now + RESULT_WAIT, sequence));
            } else {
                responder.deferred(&self.receipt(sequence));
            }
        }
    }

    /// The start of every receipt of this queue: the node's id, and half of the queue's.
    fn receipt_prefix(&self) -> String {
        format!("{}-{:08x}-", self.access.directory.config().member_id().get(), self.queue.id() >> 32)
    }
    fn receipt(&self, sequence: u64) -> String {
        format!("{}{sequence}", self.receipt_prefix())
    }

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

/// The calls to the groups.
impl Submitter {
    /// Does what is due. Returns when more will be.
    fn advance(&mut self, now: Instant) -> Option<Instant> {
        while let Some(&(at, sequence)) = self.deadlines.front()
            && (at <= now || !self.waiting.contains_key(&sequence))
        {
            self.deadlines.pop_front();
            if let Some(responder) = self.waiting.remove(&sequence) {
                responder.deferred(&self.receipt(sequence));
            }
        }
        let mut idle: Vec<_> =
            self.groups.iter().filter_map(|(group, progress)| Some((progress.due?, *group))).collect();
        let free = CALLS_MAX.saturating_sub(self.groups.len() - idle.len());
        idle.arrange();
        idle.truncate(free);
        let due = idle.partition_point(|(at, _)| *at <= now);
        idle[..due].iter().for_each(|(_, group)| self.call(*group));
        idle.get(due).map(|(at, _)| *at).into_iter().chain(self.deadlines.front().map(|(at, _)| *at)).min()
    }

    /// It blocks, but a removed node has no clients.
    fn hand_over(&mut self, group: GroupId, membership: &quorate_core::wire::members::Membership) {
        let (sent, attempt) = (self.fill_batch(group, &mut Vec::new()), self.failed_handovers);
        let answer = handover::send(&self.queue, (group, &sent), (membership, self.token.clone()), attempt);
        if let Err(why) = &answer {
            self.failed_handovers += 1;
            if attempt < membership.members.len() {
                self.events
                    .emit(Event::Warning { what: format!("cannot hand over the queued writes: {why}") });
            }
        }
        self.groups.insert(group, Progress { step: Step::Submit, due: None, sent });
        drop(self.answers.send((group, answer.map_err(|_| Failure::Indeterminate))));
    }

    fn call(&mut self, group: GroupId) {
        if let Some(membership) = self.access.directory.removal() {
            return self.hand_over(group, &membership);
        }
        let (step, mut body) = (self.groups[&group].step, Vec::new());
        let sent = if step == Step::Submit {
            self.fill_batch(group, &mut body)
        } else {
            batch::write(&mut body, Op::Dbsize, 0, std::iter::empty());
            Vec::new()
        };
        self.groups.insert(group, Progress { step, due: None, sent });
        let (answers, to) = (self.answers.clone(), if step == Step::Users { GROUP_ONE } else { group });
        self.access
            .caller
            .call(to, body.into(), step == Step::Submit, move |answer| drop(answers.send((group, answer))));
    }

    /// Appends the group's oldest writes to `body`, and returns their sequences.
    fn fill_batch(&self, group: GroupId, body: &mut Vec<u8>) -> Vec<u64> {
        let quota = self.access.directory.latest().all.get(&group).map_or(0, |group| group.memory_max());
        let (mut sent, mut places) = (Vec::new(), 0);
        for (sequence, write) in self.queue.writes_of(group) {
            places +=
                quorate_store::commands::system::deferred::places(&write.command, write.version.is_some());
            if BATCH_WRITES_MAX < places || WRITE_BYTES_MAX < body.len() {
                break;
            }
            sent.push(sequence);
            self.queue.encode(sequence, sent[0], quota, self.fronts.users(), body);
        }
        sent
    }

    fn hear(&mut self, group: GroupId, answer: Result<Replies, Failure>) {
        let Progress { step, sent, .. } =
            self.groups.remove(&group).expect("a group with a call has a progress");
        let is_gone = handover::is_gone(&self.access.directory, group);
        let has_succeeded = match answer {
            _ if is_gone && (answer.is_err() || step != Step::Submit) => {
                let fail = |(sequence, _)| (sequence, Outcome::error(Status::Failed, DROPPED));
                let results: Vec<_> = self.queue.writes_of(group).map(fail).collect();
                self.finish(&results)
            }
            Ok(replies) if step == Step::Submit => {
                let starts = std::iter::once(&0).chain(&replies.ends);
                let reply = |(start, end): (&u32, &u32)| {
                    Outcome::of_reply(replies.bytes.get(*start as usize..*end as usize)?)
                };
                let results: Vec<_> =
                    sent.into_iter().zip(starts.zip(&replies.ends).map_while(reply)).collect();
                !results.is_empty() && self.finish(&results)
            }
            Ok(_) if step == Step::Users || group == GROUP_ONE => {
                self.fronts.users().confirm();
                true
            }
            Ok(_) => true,
            Err(_) => step == Step::Users && self.fronts.users().is_confirmed(),
        };
        let (step, pause) = match step {
            _ if !has_succeeded => (Step::Probe, RETRY_PAUSE),
            Step::Probe if group != GROUP_ONE => (Step::Users, Duration::ZERO),
            _ => (Step::Submit, Duration::ZERO),
        };
        if self.queue.by_group.contains_key(&group) {
            self.groups.insert(group, Progress { step, due: Some(Instant::now() + pause), sent: Vec::new() });
        }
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
        let groups: BTreeSet<GroupId> = self.queue.by_group.keys().copied().collect();
        self.fronts.partition().set_queued(self.queue.count(), groups);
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
