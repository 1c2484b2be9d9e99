//! Puts the answers to batches into the order of each connection's commands. It does no I/O, and only passes
//! sockets through.
//!
//! Each connection has a queue of *plans*, which say where its next replies come from. A *range* is a plan
//! for consecutive commands of one connection in a batch, and it costs the same however many commands it has.
//! A range is *served* when its replies are moved to the connection's outbox. A batch is kept until all its
//! ranges are served. An answer for a batch that is gone or already answered is dropped.

use super::merge::Merge;
use super::outbox::Outbox;
use super::plan::{Boundary, Dropped, Flow, InternalPlan, Plan, Probe, Purpose, Range, Settled, SpanPlan};
use super::receivers::Receivers;
use super::stream;
use super::tally::Tally;
use crate::outcome::{ChunkError, Kind, Outcome};
use crate::shared::statistics::Statistics;
use crate::shared::users::lease::CHANGE_DELAY;
use bytes::Bytes;
use quorate_core::base::{Instant, SharedCounter, SortedMap};
use quorate_core::wire::hop::Failure;
use quorate_resp::blob::UPLOAD_LOST;
use quorate_resp::read;
use quorate_runtime::io::Fd;
use std::collections::VecDeque;
use std::sync::Arc;

/// A batch with ranges that are not served.
#[derive(Debug, Default)]
struct Batch {
    /// How many ranges are not served.
    ranges: u32,
    outcome: Option<Outcome>,
    /// The connections that have commands in this batch.
    conn_ids: Vec<u32>,
}

/// The batches of one kind, writes or reads. They are answered and served in any order, so a stalled group
/// keeps only its own batches here.
#[derive(Debug, Default)]
pub(crate) struct PendingBatches {
    /// By batch number.
    batches: SortedMap<u64, Batch>,
    /// The highest number that was planned.
    planned: u64,
    /// Every batch up to this number is answered.
    settled: u64,
}

impl PendingBatches {
    /// Every batch up to this number is answered.
    pub fn settled(&self) -> u64 {
        self.settled
    }
    /// Registers a range of the batch. Plans come before answers, so the batch is unanswered.
    fn expect(&mut self, conn_id: u32, number: u64) {
        let batch = self.batches.entry(number).or_default();
        assert!(
            self.settled < number && batch.outcome.is_none(),
            "a batch is planned whole before it leaves"
        );
        self.planned = self.planned.max(number);
        batch.ranges += 1;
        if batch.conn_ids.last() != Some(&conn_id) {
            batch.conn_ids.push(conn_id);
        }
    }
    /// Records an answer to a batch. Returns the connections that wait for it, and whether this is the
    /// batch's first answer.
    fn answer(&mut self, number: u64, outcome: Outcome) -> (Vec<u32>, bool) {
        let Some(batch) = self.batches.get_mut(&number) else { return (Vec::new(), false) };
        match (&mut batch.outcome, outcome) {
            (None, outcome) => batch.outcome = Some(outcome),
            (Some(Outcome::Parts(parts)), outcome) => {
                match outcome {
                    Outcome::Parts(more) => parts.extend(more),
                    whole => parts.push((0..u32::MAX, whole)),
                }
                return (batch.conn_ids.clone(), false);
            }
            _ => return (Vec::new(), false),
        }
        let has_more = matches!(batch.outcome, Some(Outcome::Parts(_)));
        let conn_ids = if has_more { batch.conn_ids.clone() } else { std::mem::take(&mut batch.conn_ids) };
        let unanswered = self.batches.range(self.settled + 1..).find(|(_, batch)| batch.outcome.is_none());
        self.settled = unanswered.map_or(self.planned, |(number, _)| number - 1);
        (conn_ids, true)
    }
    /// If the range is answered, calls `write` with its outcome and its position in that outcome, and returns
    /// true.
    #[inline]
    fn serve(&mut self, range: &Range, write: impl FnOnce(&Outcome, &Range)) -> bool {
        let Some(batch) = self.batches.get_mut(&range.batch) else {
            unreachable!("a batch is kept while a range of it is not served")
        };
        let Some((outcome, first)) = batch.outcome.as_ref().and_then(|it| it.at(range.first)) else {
            return false;
        };
        write(outcome, &Range { first, ..*range });
        batch.ranges -= 1;
        if batch.ranges == 0 {
            self.batches.remove(&range.batch);
        }
        true
    }
}

/// The panic message for code that never sees `Outcome::Parts`.
const UNDIVIDED: &str = "`Outcome::at` has chosen the part";

impl Outcome {
    /// The partial outcome that has the reply at this position, if it has arrived, and the position within
    /// it.
    #[inline]
    fn at(&self, position: u32) -> Option<(&Outcome, u32)> {
        let Outcome::Parts(parts) = self else { return Some((self, position)) };
        let (positions, part) = parts.iter().find(|(positions, _)| positions.contains(&position))?;
        Some((part, position - positions.start))
    }
    /// Whether the batch got an error although it may take effect.
    fn is_uncertain(&self) -> bool {
        matches!(self, Outcome::Failed(Failure::Indeterminate | Failure::Unverified))
    }
    /// Decides whether the reply to a blocked command's probe is hidden from the client. Returns the hidden
    /// outcome, or `None` if the client gets the reply. That of an attempt is hidden if the command may be
    /// repeated: after nil, a failure, a refused `ONCE` id, or a wrong type.
    #[cold]
    fn of_probe(&self, range: &Range, probe: Probe) -> Option<Dropped> {
        const REPEATED: [&[u8]; 6] =
            [b"_\r\n", b"$-1\r\n", b"*-1\r\n", b"-EXPIRED ", b"-ERR the client id ", b"-WRONGTYPE"];
        if let Outcome::Failed(why) = self {
            return Some(Dropped::Failed(*why));
        }
        let reply = self.first(range);
        let is_hidden = probe != Probe::Attempt || REPEATED.iter().any(|start| reply.starts_with(start));
        is_hidden.then_some(Dropped::Reply(reply))
    }
    /// The elements of the reply to a `Probe::Steps` as replies of their own, and their range.
    #[cold]
    fn steps(&self, range: &Range, writes: u32) -> Option<(Outcome, Range)> {
        let reply = self.first(range);
        let elements = reply.slice_ref(read::split_line(reply.strip_prefix(b"*")?)?.1);
        let mut rest = &elements[..];
        let ends =
            std::iter::from_fn(|| read::reply(&mut rest).map(|_| (elements.len() - rest.len()) as u32));
        let ends = Vec::from_iter(ends);
        let count = ends.len() as u32;
        Some((
            Outcome::Replies(elements, ends),
            Range { first: 0, count, writes: writes.min(count), ..*range },
        ))
    }
    /// The reply to the first command of a range.
    fn first(&self, range: &Range) -> Bytes {
        match self {
            Outcome::Replies(replies, ends) => {
                let start = range.first.checked_sub(1).map_or(0, |previous| ends[previous as usize]);
                replies.slice(start as usize..ends[range.first as usize] as usize)
            }
            Outcome::Failed(why) => Bytes::from_static(failure_text(*why).as_bytes()),
            Outcome::Parts(_) => unreachable!("{UNDIVIDED}"),
        }
    }
    /// Notes the first error for a chunk of an upload. `position` is the connection's `answered` before it.
    fn note_chunk(&self, range: &Range, flow: &Flow, position: u64) {
        let text = match self.first(range).strip_prefix(b"-") {
            None => return,
            Some(_) if self.is_uncertain() => UPLOAD_LOST.to_string(),
            Some(text) => String::from_utf8_lossy(text).trim_end().to_string(),
        };
        let may_retry = matches!(self, Outcome::Failed(Failure::Indeterminate | Failure::NoLeader));
        flow.chunk_error().get_or_insert((position, ChunkError { text, may_retry }));
    }
    /// Appends the replies to a range to the outbox, and counts their errors. `is_cut_off` means that this
    /// node cannot reach a quorum, which the error then says.
    fn write(
        &self,
        range: &Range,
        outbox: &mut Outbox,
        flow: &Flow,
        is_cut_off: bool,
        statistics: Option<&Statistics>,
    ) {
        let first = range.first as usize;
        let count = range.count as usize;
        if let (Outcome::Failed(why), Some(statistics)) = (self, statistics) {
            statistics.count_error(&failure_text(*why).as_bytes()[1..], count);
        }
        match self {
            Outcome::Replies(replies, ends) => {
                let start = if first == 0 { 0 } else { ends[first - 1] as usize };
                let ends = &ends[first..first + count];
                let mut may_have_large = false;
                let mut is_full = false;
                let mut at = start;
                for &end in ends {
                    let reply = &replies[at..end as usize];
                    at = end as usize;
                    if let [b'-', text @ ..] = reply
                        && let Some(statistics) = statistics
                    {
                        statistics.count_error(text, 1);
                        is_full |= text.starts_with(b"OOM ");
                    } else {
                        may_have_large = may_have_large || stream::may_have_large(reply);
                    }
                }
                if is_full {
                    push_with_oom_advice(outbox, flow, replies, start, ends);
                } else if may_have_large {
                    stream::push_replies(outbox, flow, replies, start..ends[count - 1] as usize);
                } else {
                    outbox.push(replies, start, ends[count - 1] as usize);
                }
            }
            Outcome::Failed(why) => {
                let text = if *why == Failure::NoLeader && is_cut_off { CUT_OFF } else { failure_text(*why) };
                for _ in 0..count {
                    outbox.push_small(text.as_bytes());
                }
            }
            Outcome::Parts(_) => unreachable!("{UNDIVIDED}"),
        }
    }
    /// Like `write`, for a range whose first command publishes.
    #[inline(never)]
    fn write_counted(&self, range: &Range, receivers: &Receivers, mut write: impl FnMut(&Outcome, &Range)) {
        let Some(reply) = receivers.insert(&self.first(range)) else { return write(self, range) };
        let ends = vec![reply.len() as u32];
        write(&Outcome::Replies(reply.into(), ends), &Range { first: 0, count: 1, ..*range });
        if 1 < range.count {
            write(self, &Range { first: range.first + 1, count: range.count - 1, ..*range });
        }
    }
    /// Adds the replies to a range to a merge. `merging` is the number of bytes that all merges hold.
    fn merge(&self, range: &Range, merge: &mut Merge, merging: &mut usize) {
        let others = *merging - merge.len();
        for index in range.first as usize..(range.first + range.count) as usize {
            let reply = match self {
                Outcome::Replies(replies, ends) => {
                    let start = if index == 0 { 0 } else { ends[index - 1] as usize };
                    &replies[start..ends[index] as usize]
                }
                Outcome::Failed(why) if merge.skip(*why) => continue,
                Outcome::Failed(why) => failure_text(*why).as_bytes(),
                Outcome::Parts(_) => unreachable!("{UNDIVIDED}"),
            };
            merge.add(reply, self.is_uncertain(), others);
        }
        *merging = others + merge.len();
    }
}

/// Adds replies to the outbox, and appends advice to each `-OOM`. The store cannot add it, because its
/// replies are replicated.
#[cold]
fn push_with_oom_advice(outbox: &mut Outbox, flow: &Flow, replies: &Bytes, mut start: usize, ends: &[u32]) {
    for end in ends.iter().map(|end| *end as usize) {
        let whole = start..end;
        start = end;
        if replies[whole.clone()].starts_with(b"-OOM command not allowed when used memory > 'maxmemory'.") {
            outbox.push(replies, whole.start, end - 2);
            outbox.push_small(b" Delete keys, or raise it with `quorate ctl groups set-quota`.\r\n");
        } else {
            stream::push_replies(outbox, flow, replies, whole);
        }
    }
}

/// The text of `Failure::NoLeader` with its likely cause.
const CUT_OFF: &str = "-CLUSTERDOWN no leader was available in time; this attempt was not executed; \
                       this node is cut off from a quorum, so try another node\r\n";

/// The error reply for a command whose batch has failed.
pub(crate) fn failure_text(why: Failure) -> &'static str {
    match why {
        Failure::NoLeader => {
            "-CLUSTERDOWN no leader was available in time; this attempt was not executed\r\n"
        }
        Failure::Overloaded => "-OVERLOADED too many commands are in flight; try again later\r\n",
        Failure::DiskFull => {
            "-OVERLOADED the disk is full; writes are refused until space is freed, reads still work\r\n"
        }
        Failure::OutOfMemory => {
            "-OOM command not allowed when used memory > 'maxmemory'. Delete keys, or raise it with `quorate ctl groups set-quota`.\r\n"
        }
        Failure::Indeterminate => {
            "-INDETERMINATE the outcome is unknown: the command may or may not have taken effect; \
             read before you send it again\r\n"
        }
        Failure::Behind => "-TRYAGAIN this node is behind the read index; retry here or on another node\r\n",
        Failure::Stale => {
            "-STALE this node cannot confirm that its data is within the staleness bound; \
             use another node, a larger bound, or CLIENT READMODE LOCAL\r\n"
        }
        Failure::Recovering => {
            "-LOADING this replica has not caught up with a leader since it started; read from another node\r\n"
        }
        Failure::Repairing => "-TRYAGAIN this replica is being repaired; use another node\r\n",
        Failure::Unverified => {
            "-UNVERIFIED the command was executed, but other nodes contradict this node's reply; use another node\r\n"
        }
        Failure::NoGroup => {
            "-TRYAGAIN the key's group is being created or dropped; this attempt was not executed\r\n"
        }
        Failure::Witness => {
            "-ERR this node is a witness and holds no data; connect to a node that CLUSTER NODES lists\r\n"
        }
        Failure::Draining => "-CLUSTERDOWN this node is shutting down; this attempt was not executed\r\n",
    }
}

/// The reply state of one connection.
#[derive(Debug)]
pub(crate) struct Line {
    pub fd: Fd,
    flow: Arc<Flow>,
    /// Distinguishes this connection's I/O completions from those of an earlier connection with the same
    /// index.
    pub generation: u32,
    /// The plans that are not yet served, in order.
    waiting: VecDeque<Plan>,
    /// Set while the ranges at the front of `waiting` are the parts of one command.
    merge: Option<Box<Merge>>,
    /// Set if the range at the front of `waiting` is a probe.
    probe: Option<Probe>,
    /// The subscriber counts for the first command of the range at the front of `waiting`.
    receivers: Option<Box<Receivers>>,
    /// The internal commands in flight, such as the fetches of large values. They are served as their answers
    /// come.
    internal: Vec<InternalPlan>,
    pub outbox: Outbox,
    /// How many commands of the connection are answered.
    answered: u64,
    /// The bytes that were handed to the kernel and are not yet sent.
    under_way: u64,
    /// The bytes sent since the connection began.
    sent: u64,
    /// A send is outstanding.
    pub sending: bool,
    /// Nothing more is sent. Further replies are counted and dropped.
    broken: bool,
    /// The connection is to be closed, and all its commands are answered.
    ending: bool,
    /// Whether the connection is in `Order::ready`.
    listed: bool,
}

impl Line {
    /// Whether the socket can be closed: all is answered, and sent or given up.
    pub fn is_over(&self) -> bool {
        let is_sent = !self.sending && self.outbox.is_empty() && !self.outbox.has_gaps();
        self.ending && self.internal.is_empty() && (self.broken || is_sent)
    }
    /// Records that a send of `bytes` was handed to the kernel.
    pub fn handed(&mut self, bytes: u64) {
        self.sending = true;
        self.under_way = bytes;
    }
    /// Records that the send has completed. Returns how many of its bytes still counted as unsent, which is 0
    /// if the connection broke meanwhile.
    pub fn sent(&mut self, bytes: u64) -> u64 {
        assert!(self.sending, "one send at a time");
        self.sending = false;
        self.sent += bytes;
        let counted = std::mem::take(&mut self.under_way);
        self.publish();
        counted
    }
    /// Records that the send has failed.
    pub fn failed(&mut self) {
        self.sending = false;
    }
    /// Marks the connection as broken, and drops its unsent replies. Returns false if it was broken already.
    pub fn break_off(&mut self) -> bool {
        self.outbox.clear();
        self.under_way = 0;
        let first = !std::mem::replace(&mut self.broken, true);
        self.flow.set_broken();
        self.publish();
        first
    }
    /// Reports that the socket is closed.
    pub fn gone(&self) {
        self.flow.set_gone();
    }
    /// Removes the first plan, and applies it if it only changes the connection's state.
    #[inline]
    fn pop_plan(&mut self) {
        match self.waiting.pop_front() {
            Some(Plan::Span(SpanPlan(Boundary::Begin { op, needs_every_group }))) => {
                self.merge = Some(Box::new(Merge::new(op, needs_every_group)));
            }
            Some(Plan::Span(SpanPlan(Boundary::Probe(probe)))) => self.probe = Some(probe),
            Some(Plan::Span(SpanPlan(Boundary::Receivers(receivers)))) => self.receivers = Some(receivers),
            Some(Plan::Local { bytes, count: 0 }) => self.flow.remove_queued(bytes.len() as u64),
            Some(Plan::Close | Plan::Abandon) => self.ending = true,
            _ => {}
        }
    }

    /// Splits the reply to a `Probe::Steps` into those of its steps, and tells the session how many have run.
    #[inline]
    fn take_steps(&mut self, outcome: &Outcome, range: &Range) -> Option<(Outcome, Range)> {
        let Some(Probe::Steps { writes }) = self.probe else { return None };
        let steps = outcome.steps(range, writes)?;
        self.probe = None;
        *self.flow.dropped() = Some(Dropped::Steps(steps.1.count as usize));
        Some(steps)
    }

    /// Sends the merged reply of the span that the first plan ends. Returns the bytes that the merge held.
    fn end_span(&mut self) -> usize {
        let (Some(merge), Some(Plan::Span(SpanPlan(Boundary::End(end))))) =
            (self.merge.take(), self.waiting.front())
        else {
            unreachable!("a span begins before it ends")
        };
        let held = merge.len();
        if !self.broken && !end.is_silent {
            let reply = Bytes::from(merge.finish(end));
            stream::push_replies(&mut self.outbox, &self.flow, &reply, 0..reply.len());
        }
        held
    }

    /// Passes the outcome of the range at the front to the open merge, to the blocked command that it probes
    /// for, or to the outbox. Returns how many of its commands were generated by the front end instead of the
    /// client.
    #[inline(always)]
    fn deliver(
        &mut self,
        outcome: &Outcome,
        range: &Range,
        merging: &mut usize,
        is_cut_off: bool,
        statistics: Option<&Statistics>,
    ) -> u64 {
        let receivers = self.receivers.take();
        if let Some(merge) = &mut self.merge {
            outcome.merge(range, merge, merging);
            self.flow.set_balance(merge.balance);
            if merge.is_decided() {
                self.flow.set_last_decisive(self.answered + u64::from(range.count));
            }
            return u64::from(range.count);
        }
        if let Some(dropped) = self.probe.take().and_then(|kind| outcome.of_probe(range, kind)) {
            *self.flow.dropped() = Some(dropped);
            return 1;
        }
        let mut write = |outcome: &Outcome, range: &Range| {
            outcome.write(range, &mut self.outbox, &self.flow, is_cut_off, statistics)
        };
        if self.broken || range.silent {
            return 0;
        }
        match receivers {
            Some(receivers) => outcome.write_counted(range, &receivers, write),
            None => write(outcome, range),
        }
        0
    }
    fn unsent(&self) -> u64 {
        self.outbox.bytes + self.under_way
    }
    fn publish(&self) {
        self.flow.set_bytes(self.unsent(), self.sent);
        if self.outbox.has_gaps() {
            self.flow.streams().ready_bytes = self.outbox.ready_bytes() + self.under_way;
        }
    }
}

/// All connections, and what they wait for.
pub(crate) struct Order {
    pub statistics: Option<Arc<Statistics>>,
    tally: Tally,
    pub writes: PendingBatches,
    pub reads: PendingBatches,
    /// The open connections, by connection id.
    lines: Vec<Option<Line>>,
    /// The connections that may have something to serve, send or close. Each is listed at most once.
    ready: Vec<u32>,
    last_generation: u32,
    /// How many connections have broken.
    pub broken: u64,
    /// The unsent bytes of all connections.
    pub unsent: u64,
    /// Commands answered.
    pub answered: u64,
    /// The bytes that the merges of all connections hold.
    merging: usize,
    /// Batches that were answered out of order since the last `publish`.
    early: Vec<(Kind, u64)>,
    /// The connections whose outbox has got its first gap for a large value since the last `publish`.
    streaming: Vec<u32>,
    /// The replies to internal `PEEK` commands since the last `publish`.
    peeked: Vec<(Purpose, Bytes)>,
    /// How many fetches have been answered since the last `publish`.
    fetched: usize,
    /// Whether this node cannot reach a quorum.
    is_cut_off: bool,
    /// The connections that have a `Boundary::Delay`, which holds back the reply to a change of users. A
    /// connection has at most one. Its end time is set once its batch is answered.
    delayed: Vec<(u32, Option<Instant>)>,
    /// The connections that have stopped at a `Boundary::Until`, each with the counter and the value that it
    /// waits for.
    held: SortedMap<u32, (SharedCounter, u64)>,
}

impl Order {
    pub fn new() -> Order {
        Order {
            statistics: None,
            tally: Tally::default(),
            writes: PendingBatches::default(),
            reads: PendingBatches::default(),
            lines: Vec::new(),
            ready: Vec::new(),
            last_generation: 0,
            broken: 0,
            unsent: 0,
            answered: 0,
            merging: 0,
            early: Vec::new(),
            streaming: Vec::new(),
            peeked: Vec::new(),
            fetched: 0,
            is_cut_off: false,
            delayed: Vec::new(),
            held: SortedMap::new(),
        }
    }

    /// Publishes the progress to `Take`, the agent that parses commands. Returns the number of changes.
    /// `Take` runs first in the event loop, so it needs another pass to see them.
    pub fn publish(&mut self, settled: &Settled) -> usize {
        let Settled { writes, reads, unsent, broken, cut_off, early, streaming, peeked, statistics: _ } =
            settled;
        self.is_cut_off = cut_off.get() != 0;
        let mut changed =
            self.early.len() + self.streaming.len() + self.peeked.len() + std::mem::take(&mut self.fetched);
        if 0 < changed {
            early.append(&mut self.early);
            streaming.append(&mut self.streaming);
            peeked.append(&mut self.peeked);
        }
        let values = [self.writes.settled(), self.reads.settled(), self.unsent, self.broken];
        for (number, value) in [writes, reads, unsent, broken].into_iter().zip(values) {
            if number.get() != value {
                number.set(value);
                changed += 1;
            }
        }
        changed
    }

    /// Queues the next plan of a connection.
    pub fn plan(&mut self, conn_id: u32, plan: Plan) {
        match &plan {
            Plan::Open { fd, flow } => return self.open(conn_id, *fd, flow.clone()),
            Plan::Write(range) => self.writes.expect(conn_id, range.batch),
            Plan::Read(range) => self.reads.expect(conn_id, range.batch),
            Plan::Internal(internal) => {
                let pending = if internal.kind == Kind::Write { &mut self.writes } else { &mut self.reads };
                pending.expect(conn_id, internal.range.batch);
                if internal.purpose != Purpose::Chunk {
                    let line = self.line(conn_id).expect("plans are of open connections");
                    line.internal.push(*internal);
                    return;
                }
            }
            Plan::Abandon => self.break_off(conn_id),
            Plan::Span(SpanPlan(Boundary::Delay(_))) => self.delayed.push((conn_id, None)),
            Plan::Local { .. } | Plan::Close | Plan::Span(_) => {}
        }
        let line = self.lines[conn_id as usize].as_mut().expect("plans are of open connections");
        line.waiting.push_back(plan);
        // A connection that already waits for a batch is marked as ready when the answer comes.
        if line.waiting.len() == 1 {
            self.list(conn_id);
        }
    }

    fn open(&mut self, conn_id: u32, fd: Fd, flow: Arc<Flow>) {
        let place = conn_id as usize;
        if self.lines.len() <= place {
            self.lines.resize_with(place + 1, || None);
        }
        assert!(self.lines[place].is_none(), "a connection id is reused only when it is free");
        self.last_generation = self.last_generation.wrapping_add(1);
        self.lines[place] = Some(Line {
            fd,
            flow,
            generation: self.last_generation,
            waiting: VecDeque::new(),
            merge: None,
            probe: None,
            receivers: None,
            internal: Vec::new(),
            outbox: Outbox::default(),
            answered: 0,
            under_way: 0,
            sent: 0,
            sending: false,
            broken: false,
            ending: false,
            listed: false,
        });
    }

    /// Records the outcome of a write batch.
    pub fn answer_write(&mut self, number: u64, outcome: Outcome) {
        self.answer(Kind::Write, number, outcome);
    }
    /// Records the outcome of a read batch.
    pub fn answer_read(&mut self, number: u64, outcome: Outcome) {
        self.answer(Kind::Read, number, outcome);
    }
    fn answer(&mut self, kind: Kind, number: u64, outcome: Outcome) {
        let pending = if kind == Kind::Write { &mut self.writes } else { &mut self.reads };
        let (conn_ids, is_first) = pending.answer(number, outcome);
        if pending.settled < number && is_first {
            self.early.push((kind, number));
        }
        for conn_id in conn_ids {
            self.list(conn_id);
        }
    }

    /// Starts and ends delays. Returns how many have ended.
    #[inline]
    pub fn advance_delays(&mut self, now: Instant) -> usize {
        if self.delayed.is_empty() {
            return 0;
        }
        let mut ended = 0;
        for (conn_id, mut until) in std::mem::take(&mut self.delayed) {
            let line = self.lines[conn_id as usize].as_mut().expect("a line stays while it has plans");
            if let Some(Plan::Span(SpanPlan(Boundary::Delay(batch)))) = line.waiting.front()
                && let Some(outcome) = self.writes.batches.get(batch).and_then(|batch| batch.outcome.as_ref())
                && !matches!(line.waiting.get(1), Some(Plan::Write(range)) if outcome.at(range.first).is_none())
                && *until.get_or_insert(now.after(CHANGE_DELAY)) <= now
            {
                line.pop_plan();
                self.list(conn_id);
                ended += 1;
            } else {
                self.delayed.push((conn_id, until));
            }
        }
        ended
    }
    /// Marks the connections whose `Boundary::Until` is reached as ready. Returns their number.
    #[inline]
    pub fn release_held(&mut self) -> usize {
        if self.held.is_empty() {
            return 0;
        }
        let reached = self.held.iter().filter(|(_, (number, value))| *value <= number.get());
        let conn_ids = Vec::from_iter(reached.map(|(conn_id, _)| *conn_id));
        for conn_id in &conn_ids {
            self.held.remove(conn_id);
            self.list(*conn_id);
        }
        conn_ids.len()
    }
    /// When the next delay ends.
    pub fn deadline(&self) -> Option<Instant> {
        self.delayed.iter().filter_map(|(_, until)| *until).min()
    }

    /// Marks a connection as ready, because it may have work.
    pub fn list(&mut self, conn_id: u32) {
        if let Some(line) = self.lines[conn_id as usize].as_mut()
            && !line.listed
        {
            line.listed = true;
            self.ready.push(conn_id);
        }
    }
    /// Serves the next ready connection, and returns it. The caller then sends its outbox, or closes it.
    pub fn next_ready(&mut self) -> Option<u32> {
        let conn_id = self.ready.pop()?;
        let had_gaps = self.line(conn_id).is_some_and(|line| line.outbox.has_gaps());
        self.serve(conn_id);
        if let Some(line) = self.line(conn_id)
            && (line.outbox.has_gaps() || !line.internal.is_empty())
        {
            if !had_gaps && line.outbox.has_gaps() {
                self.streaming.push(conn_id);
            }
            self.serve_internal(conn_id);
        }
        Some(conn_id)
    }
    pub fn line(&mut self, conn_id: u32) -> Option<&mut Line> {
        self.lines.get_mut(conn_id as usize)?.as_mut()
    }
    /// The connection of a completion, if it is still there.
    pub fn line_of(&mut self, conn_id: u32, generation: u32) -> Option<&mut Line> {
        self.line(conn_id).filter(|line| line.generation == generation)
    }
    /// Subtracts bytes that have been sent from the unsent total.
    pub fn sent(&mut self, bytes: u64) {
        self.unsent -= bytes;
    }
    /// Forgets a connection that is over.
    pub fn close(&mut self, conn_id: u32) {
        if let Some(line) = self.lines[conn_id as usize].take() {
            self.unsent -= line.unsent();
            self.merging -= line.merge.as_ref().map_or(0, |merge| merge.len());
            line.gone();
        }
    }
    /// Stops sending to a connection, because a send has failed or the client does not read.
    pub fn break_off(&mut self, conn_id: u32) {
        if let Some(line) = self.lines[conn_id as usize].as_mut() {
            self.unsent -= line.unsent();
            self.broken += u64::from(line.break_off());
            self.list(conn_id);
        }
    }

    /// Handles the answers to a connection's internal commands.
    #[cold]
    fn serve_internal(&mut self, conn_id: u32) {
        let Some(line) = self.lines[conn_id as usize].as_mut() else { return };
        let before = line.outbox.bytes;
        let mut is_whole = true;
        line.internal.retain(|InternalPlan { kind, range, purpose }| {
            let pending = if *kind == Kind::Write { &mut self.writes } else { &mut self.reads };
            !pending.serve(range, |outcome, range| {
                if *purpose == Purpose::Fetch && !line.broken {
                    let may_retry = matches!(outcome, Outcome::Failed(_));
                    is_whole = line.flow.streams().fetched(&mut line.outbox, outcome.first(range), may_retry);
                    self.fetched += 1;
                } else if matches!(purpose, Purpose::Awaited | Purpose::Overtaking) {
                    self.peeked.push((*purpose, outcome.first(range)));
                }
            })
        });
        self.unsent = self.unsent + line.outbox.bytes - before;
        line.publish();
        // A part of the value was already sent, so no error can take its place.
        if !is_whole {
            self.break_off(conn_id);
        }
    }

    /// Moves the replies of a connection's answered plans to its outbox, up to the first unanswered plan.
    fn serve(&mut self, conn_id: u32) {
        let Some(line) = self.lines[conn_id as usize].as_mut() else { return };
        line.listed = false;
        let (bytes_before, answered_before, mut parts) = (line.outbox.bytes, line.answered, 0);
        while let Some(plan) = line.waiting.front() {
            let count = match plan {
                Plan::Local { bytes, count } => {
                    if !line.broken {
                        line.outbox.push(bytes, 0, bytes.len());
                    }
                    *count
                }
                Plan::Write(range) | Plan::Read(range) => {
                    let range = *range;
                    let writes = matches!(plan, Plan::Write(_));
                    let pending = if writes { &mut self.writes } else { &mut self.reads };
                    let deliver = |outcome: &Outcome, range: &Range| {
                        if writes && outcome.is_uncertain() {
                            line.flow.set_last_uncertain(line.answered + u64::from(range.count));
                        }
                        let steps = line.take_steps(outcome, range);
                        let (outcome, range) = steps.as_ref().map_or((outcome, range), |it| (&it.0, &it.1));
                        if steps.is_some() {
                            (parts, self.answered) = (parts + 1, self.answered + u64::from(range.count));
                            if range.count == 0 {
                                return;
                            }
                        }
                        let (is_probe, statistics) = (line.probe.is_some(), self.statistics.as_deref());
                        let hidden =
                            line.deliver(outcome, range, &mut self.merging, self.is_cut_off, statistics);
                        parts += hidden;
                        if let Some(statistics) = statistics.filter(|_| !is_probe || hidden == 0) {
                            self.tally.count(&statistics.outcomes, outcome, range);
                        }
                    };
                    if !pending.serve(&range, deliver) {
                        break;
                    }
                    range.count
                }
                Plan::Internal(InternalPlan { range, .. }) => {
                    let note = |it: &Outcome, range: &Range| it.note_chunk(range, &line.flow, line.answered);
                    if !self.writes.serve(range, note) {
                        break;
                    }
                    parts += 1;
                    1
                }
                Plan::Span(SpanPlan(Boundary::End(_))) => {
                    self.merging -= line.end_span();
                    1
                }
                Plan::Span(SpanPlan(Boundary::Delay(_))) => break,
                Plan::Span(SpanPlan(Boundary::Until(number, value))) if number.get() < *value => {
                    self.held.insert(conn_id, (number.clone(), *value));
                    break;
                }
                _ => 0,
            };
            line.answered += u64::from(count);
            line.pop_plan();
        }
        self.unsent += line.outbox.bytes - bytes_before;
        self.answered += line.answered - answered_before - parts;
        // Publish the unsent bytes first, so that a reply that counts as answered is never missing from them.
        line.publish();
        line.flow.set_answered(line.answered);
    }
}

#[cfg(test)]
mod tests;
