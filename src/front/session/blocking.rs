//! Commands that wait: blocking pops, and the `BLOCK` option of stream and model reads. The store never
//! waits. It replies nil, and the front end asks again.
//!
//! A blocking command stays at the front of the connection's input while the front end sends *probes* for it.
//! A probe is an attempt or a `PEEK`. An *attempt* is the command itself, and `replies::order` drops its
//! reply if that is nil or a failure. A `PEEK` is a read that tells whether an attempt is worth a log entry.
//! Between probes the connection is parked (`waiters`) until this node's replica changes one of its keys. The
//! clients that wait to pop from a key form a queue (`hub::Queues`), so a pop also waits until the queue
//! *calls* it, that is, wakes it as the next in line. Without a replica the connection polls.
//!
//! An attempt that takes elements away is wrapped in `ONCE`, which *names* it by a client id and a sequence
//! number. If its outcome is unknown, as after a change of leader, it is repeated under the same name, and
//! the store returns the elements that the first attempt took.

use super::groups::Handle;
use super::lookahead::Steps;
use super::{CommandCounts, Refusal, Replies, Session, SessionContext, Stop, Submission, Taken};
use crate::arguments::Args;
use crate::batching::destination::{Coordination, Destination};
use crate::batching::gather::Cost;
use crate::batching::reply_size::SMALL_BYTES;
use crate::outcome::Kind as BatchKind;
use crate::replies::order::failure_text;
use crate::replies::plan::{Boundary, Dropped, Plan, Probe, Purpose, SpanPlan};
use crate::shared::census::Interruption;
use crate::shared::hub::Turn;
use bytes::Bytes;
use quorate_core::base::{Instant, Stamp};
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_resp::command::Group;
use quorate_resp::events::{PEEK_ENTRIES, PEEK_GROUP, PEEK_IDS, PEEK_KEYS};
use quorate_resp::named::{ClientId, Name, Owner, decimal};
use quorate_resp::transaction::{EXEC_OVERHEAD, Ticket};
use quorate_resp::waiting::{
    self, NOTICE_HEADER, Notice, RENEW_MS, SEQUENCE_STEP, Status, hash, stream_option,
};
use std::time::Duration;

/// The pause between probes without a replica, or after a failure, doubles from the minimum to the maximum.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);
/// The pause with a replica. These probes notice a flushed or replaced stream or model, and a replica that is cut off.
const RECHECK: Duration = Duration::from_secs(1);
/// After probes have failed for this long, the client gets the error.
const FAILING_MAX: Duration = Duration::from_secs(10);
/// A timeout of at least this length counts as unlimited.
const TIMEOUT_MS_MAX: u64 = 1 << 40;
/// A connection's client id for `ONCE` changes this often, well before the store would refuse it as too old.
const CLIENT_ID_MS: u64 = 5 * 60 * 1000;
/// The maximum length of a stream id as text, plus a space.
const ID_BYTES: u64 = 42;
const UNBLOCKED: &[u8] = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n";

/// The kind of a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Asks which ids `$` stands for.
    Resolve,
    Peek,
    Attempt,
}

/// A command that waits for a reply other than nil.
#[derive(Debug)]
pub(crate) struct Blocked {
    /// When the command times out.
    until: Option<Instant>,
    /// Identifies the connection in the cluster, by node, incarnation, shard and connection id. It is the
    /// suffix of the client ids for `ONCE`.
    origin: String,
    /// The hash of `origin`, by which the queues know this client.
    connection: u64,
    /// The group of the last attempt, if it pops.
    popped_group: Option<Destination>,
    /// The probe whose outcome is not yet processed, and how many commands of the connection must be answered
    /// for it to be.
    probe: Option<(Step, u64)>,
    /// The probe to send without waiting.
    next: Option<Step>,
    has_probed: bool,
    /// An attempt has found nothing.
    has_waited: bool,
    /// This node's replica has not reported the last attempt, so the client cannot rely on being called, and
    /// polls.
    is_polling: bool,
    /// The last probe was triggered by a change or a call, and not by a timer.
    was_woken: bool,
    /// The last `PEEK` has found something.
    has_seen: bool,
    /// The last ids of a consumer's streams when they had nothing new. `XGROUP SETID` does not change them,
    /// and so wakes nobody, as in Redis.
    known_ids: Option<Bytes>,
    /// The kind of `PEEK` for `XREADGROUP`: `PEEK_ENTRIES`, or `PEEK_GROUP` once the store turns out not to
    /// support that.
    stream_question: &'static [u8],
    /// When to tell the other nodes again that this client still waits.
    renew_at: Instant,
    /// The current pause between probes while polling or failing.
    pause: Duration,
    /// When to probe even without being woken.
    retry_at: Instant,
    /// Since when all probes have failed, and why the last one did.
    failing: Option<(Instant, Failure)>,
    /// Whether the command has a `$`. `ids` then has the last id of each stream when the command began,
    /// separated by spaces.
    needs_ids: bool,
    ids: Option<Bytes>,
    /// Whether attempts are wrapped in `ONCE`. `name` has the time in the client id and the sequence number
    /// of the current attempt.
    is_named: bool,
    name: Option<(Stamp, u64)>,
    /// An attempt may have taken effect.
    is_uncertain: bool,
    /// While this is set, an attempt also runs the commands behind this one.
    steps: Option<Steps>,
}

/// Redis reads seconds as a `long double`, which reaches closer to zero than an `f64`, and rounds them up to milliseconds.
fn seconds(text: &[u8]) -> Option<Result<u64, &'static str>> {
    let text = std::str::from_utf8(text).ok()?;
    let value = text.parse::<f64>().ok()?;
    let (digits, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    if value == 0.0 && digits.contains(|digit| ('1'..='9').contains(&digit)) {
        // Half of the least `long double` is 1.8226e-4951.
        let scaled = format!("{digits}e{}", exponent.parse().unwrap_or(i32::MIN).saturating_add(4951));
        let is_in_range = 1.8226 <= scaled.parse::<f64>().ok()?.abs();
        return Some(
            is_in_range
                .then_some(value.is_sign_positive().into())
                .ok_or("ERR timeout is not a float or out of range"),
        );
    }
    let millis = (value * 1000.0).ceil();
    (0.0..i64::MAX as f64).contains(&millis).then_some(Ok(millis as u64))
}

/// The timeout in milliseconds, or 0 for no limit. `None` if the command does not wait, or has an error that the store reports.
fn timeout_ms(op: Op, args: Args) -> Option<Result<u64, &'static str>> {
    match op {
        Op::Xread | Op::Xreadgroup => {
            decimal(stream_option("BLOCK", args.from(1))?).filter(|millis| *millis <= i64::MAX as u64).map(Ok)
        }
        Op::ModelInfo => None,
        Op::ModelAggregate | Op::ModelParams => {
            let first = if op == Op::ModelParams { 2 } else { 3 };
            let at = (first..args.len()).step_by(2).take(2).find(|at| args.is(*at, "BLOCK"))?;
            decimal(args.get(at + 1)?).map(Ok)
        }
        Op::Blmpop | Op::Bzmpop => seconds(args.at(1)),
        _ => seconds(args.at(args.len() - 1)),
    }
}

/// Whether a front end would accept the command's timeout, if it has one.
pub(super) fn is_valid_wait(op: Op, args: Args) -> bool {
    timeout_ms(op, args).is_none_or(|wait| wait.is_ok_and(|wait| wait < TIMEOUT_MS_MAX))
}

/// The keys that the command waits for.
fn awaited<'a>(op: Op, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    waiting::awaited(op, args.from(1))
}

impl Blocked {
    fn begin(context: &mut SessionContext, conn_id: u32, op: Op, args: Args, timeout_ms: u64) -> Blocked {
        let origin =
            format!("{}.{:x}.{}.{conn_id}", context.view.node.0, context.view.incarnation, context.shard);
        let (hub, now, connection) = (context.front_ends.hub(), context.now, hash(origin.as_bytes()));
        context.waiters.add(
            (hub, context.shard),
            conn_id,
            awaited(op, args).filter(|_| op.is_read()).map(hash).collect(),
        );
        hub.queues().begin(connection, (context.shard, conn_id));
        let needs_ids =
            op == Op::Xread && args.from(args.len() - awaited(op, args).count()).any(|id| id == b"$");
        Blocked {
            until: (1..TIMEOUT_MS_MAX)
                .contains(&timeout_ms)
                .then(|| now.after(Duration::from_millis(timeout_ms))),
            origin,
            connection,
            popped_group: None,
            probe: None,
            next: Some(if needs_ids { Step::Resolve } else { Step::Attempt }),
            has_probed: false,
            has_waited: false,
            is_polling: false,
            was_woken: false,
            has_seen: false,
            known_ids: None,
            stream_question: PEEK_ENTRIES,
            renew_at: now.after(Duration::from_millis(RENEW_MS)),
            pause: POLL_MIN / 2,
            retry_at: now,
            failing: None,
            needs_ids,
            ids: None,
            is_named: !op.is_read(),
            name: None,
            is_uncertain: false,
            steps: None,
        }
    }

    /// Processes the outcome of a probe. If the command ends, the error is the client's reply.
    fn learn(
        &mut self,
        context: &mut SessionContext,
        (op, args): (Op, Args),
        step: Step,
        outcome: Dropped,
    ) -> Result<(), Bytes> {
        let now = context.now;
        self.pause = (2 * self.pause).min(POLL_MAX);
        let reply = match outcome {
            Dropped::Reply(reply) => reply,
            Dropped::Steps(_) => unreachable!("`probe_outcome` has taken it"),
            Dropped::Failed(why) => {
                self.is_uncertain |= why == Failure::Indeterminate && step == Step::Attempt && !op.is_read();
                let since = self.failing.map_or(now, |(since, _)| since);
                self.failing = Some((since, why));
                let is_final = matches!(
                    why,
                    Failure::Unverified | Failure::Witness | Failure::Draining | Failure::OutOfMemory
                );
                let gives_up =
                    is_final || self.is_uncertain && !self.is_named || FAILING_MAX <= now.since(since);
                return if gives_up { Err(self.error(why)) } else { Ok(()) };
            }
        };
        self.failing = None;
        match (step, reply.first()) {
            (Step::Resolve, Some(b'+')) => {
                (self.ids, self.next) =
                    (Some(reply.slice(1..reply.len().saturating_sub(2).max(1))), Some(Step::Attempt));
            }
            (Step::Resolve, _) => return Err(reply),
            (Step::Peek, _) => self.learn_from_peek(context, (op, args), &reply),
            (Step::Attempt, first) if first != Some(&b'-') || reply.starts_with(b"-WRONGTYPE") => {
                let status = context.front_ends.hub().queues().take_status(self.connection);
                // As in Redis, a key of another type ends the wait only together with a key that is ready.
                let is_unready = match op {
                    Op::Xread => !self.was_woken || awaited(op, args).count() == 1,
                    _ => status == Some(Status::WrongType),
                };
                if first == Some(&b'-') && !(self.has_waited && is_unready) {
                    return Err(reply);
                }
                (self.has_waited, self.is_uncertain, self.name, self.known_ids) = (true, false, None, None);
                self.is_polling = !op.is_read() && status.is_none();
                if self.is_polling || status == Some(Status::WrongType) {
                    self.keep_place(context, op, args);
                }
            }
            (Step::Attempt, _) if self.is_uncertain => {
                return Err(self.error(Failure::Indeterminate));
            }
            (Step::Attempt, _) if !self.is_named => return Err(reply),
            // The store has refused the name, because of this node's clock or for lack of space.
            (Step::Attempt, _) => (self.is_named, self.next) = (false, Some(Step::Attempt)),
        }
        Ok(())
    }

    /// Sets `has_seen` from the reply to a `PEEK`. If a woken client finds nothing, it goes on waiting in its
    /// queues.
    fn learn_from_peek(&mut self, context: &SessionContext, (op, args): (Op, Args), reply: &Bytes) {
        match &reply[..] {
            b":0\r\n" if op == Op::Xreadgroup && self.stream_question == PEEK_ENTRIES => {
                (self.stream_question, self.next) = (PEEK_GROUP, Some(Step::Peek));
                return;
            }
            [b'+', has_unread, ids @ ..] => {
                // The first `PEEK` has no earlier ids to compare with. Only a polling client then assumes new
                // entries, because with a replica they would have woken it.
                let has_grown = self.known_ids.as_ref().map_or(self.is_polling, |known| known != ids);
                self.has_seen = *has_unread == b'1' && has_grown;
                if !self.has_seen {
                    self.known_ids = Some(Bytes::copy_from_slice(ids));
                }
            }
            other => self.has_seen = other != b":0\r\n",
        }
        if !self.has_seen && self.was_woken {
            self.keep_place(context, op, args);
        }
    }

    /// Tells the other nodes that a pop still waits, or has given up. Returns whether the notice was
    /// submitted.
    fn announce(&self, context: &mut SessionContext, status: Status) -> bool {
        let exists = |to: &Destination| {
            !to.is_class()
                && context.groups.routes().is_none_or(|routes| routes.groups.contains_key(&to.group()))
        };
        let may_tell = self.has_waited && self.failing.is_none() && !context.draining;
        let Some(group) = self.popped_group.filter(exists).filter(|_| may_tell) else { return false };
        let (header, notice) = (NOTICE_HEADER.encode(), Notice::of_status(self.connection, status).encode());
        let handle = context.groups.select(group);
        let cost = Cost { growth: 0, reply: SMALL_BYTES };
        context.send_internal(handle, BatchKind::Write, Purpose::Notice, cost, &[&header, &notice]).is_ok()
    }

    fn error(&self, why: Failure) -> Bytes {
        failure_text(if self.is_uncertain { Failure::Indeterminate } else { why }).into()
    }

    /// Tells this node's queues directly that a pop has found nothing and still waits. It is used where no
    /// applied log entry tells them.
    fn keep_place(&self, context: &SessionContext, op: Op, args: Args) {
        // The replica may have seen a push since the attempt, so only a client that polls reports the keys as empty.
        let notice =
            Notice::of_attempt((self.connection, Status::Waits), op, args.from(1), |_| !self.is_polling);
        if let Some(group) = self.popped_group {
            context.front_ends.hub().queues().apply(group, &notice, self.is_polling);
        }
    }

    /// The probe to send now. If none is due, returns `Err` with the time at which to check again.
    fn step_after_pause(
        &mut self,
        context: &mut SessionContext,
        conn_id: u32,
        op: Op,
    ) -> Result<Step, Instant> {
        let has_seen = std::mem::take(&mut self.has_seen);
        let turn = if context.waiters.take_change(conn_id) {
            Turn::Called
        } else if op.is_read() || self.failing.is_some() {
            Turn::Idle
        } else {
            context.front_ends.hub().queues().turn(self.connection, has_seen, context.now)
        };
        self.was_woken = turn == Turn::Called;
        match turn {
            Turn::Behind(deadline) => Err(deadline),
            _ if has_seen => Ok(Step::Attempt),
            Turn::Idle if context.now < self.retry_at => Err(self.retry_at),
            _ if self.needs_ids && self.ids.is_none() => Ok(Step::Resolve),
            _ if op.is_read() || self.is_uncertain || !self.has_waited => Ok(Step::Attempt),
            Turn::Called if !self.is_polling => Ok(Step::Attempt),
            _ => Ok(Step::Peek),
        }
    }

    /// The arguments of an attempt, with an id in place of each `$`.
    fn arguments<'a>(&'a self, op: Op, args: Args<'a>) -> Vec<&'a [u8]> {
        let mut arguments: Vec<&[u8]> = args.from(1).collect();
        if let Some(ids) = &self.ids {
            let first = arguments.len() - awaited(op, args).count();
            let pairs = arguments[first..].iter_mut().zip(ids.split(|byte| *byte == b' '));
            pairs.filter(|(given, _)| **given == b"$").for_each(|(given, last)| *given = last);
        }
        arguments
    }
}

impl Session {
    /// Whether the next command is a blocking one or `WAIT`, for which the client chooses the timeout.
    pub(crate) fn waits_without_limit(&self) -> bool {
        self.current.blocked.is_some() || self.in_flight.written.since.is_some()
    }

    /// Takes a command that can block, outside a transaction. Returns `None` if it is to be submitted like any other.
    #[inline(never)]
    pub(crate) fn take_blocking(
        &mut self,
        context: &mut SessionContext,
        handle: Handle,
        op: Op,
        args: Args,
        counts: &CommandCounts,
    ) -> Option<Taken> {
        let wait = timeout_ms(op, args);
        // Wait for the earlier commands. A probe must be alone in its reply plan. Also, a long aggregation
        // runs after the entry that closes the round, so a model's read within that entry would miss the
        // connection's own push.
        if counts.answered < self.in_flight.sequence.last() && (wait.is_some() || op.group() == Group::Model)
        {
            return Some(Taken::Not(Stop::Waiting));
        }
        let is_limited = self.current.blocked.is_none() && op.group() != Group::Model;
        let wait = match wait? {
            Ok(wait) if !is_limited || wait <= (i64::MAX as u64).saturating_sub(context.clock.0) => wait,
            other => {
                self.error(context, other.err().unwrap_or("ERR timeout is out of range"));
                return Some(Taken::Yes);
            }
        };
        let mut blocked = self.current.blocked.take().unwrap_or_else(|| {
            let steps = (!op.is_read()).then(|| self.look_ahead(context, handle, args.bytes)).flatten();
            Box::new(Blocked { steps, ..Blocked::begin(context, self.conn_id, op, args, wait) })
        });
        let outcome = match self.next_step(context, &mut blocked, (handle, op), args) {
            Ok(Some(step)) => self.probe(context, (&mut blocked, step), (handle, op), args, counts),
            Ok(None) => Err(Refusal::Wait(Stop::Blocked)),
            Err(reply) => {
                self.reply(context, |out| out.raw(&reply));
                self.input.is_closing |= self.input.is_ending;
                Ok(())
            }
        };
        self.current.blocked = Some(blocked);
        Some(self.taken(context, outcome))
    }

    /// The next probe, or `None` while the connection is parked. If the command ends, the error is the
    /// client's reply.
    fn next_step(
        &mut self,
        context: &mut SessionContext,
        blocked: &mut Blocked,
        (handle, op): (Handle, Op),
        args: Args,
    ) -> Result<Option<Step>, Bytes> {
        let (now, has_learned) = (context.now, blocked.probe.is_some());
        if let Some((step, _)) = blocked.probe.take() {
            let outcome = self.flow.dropped().take().expect("the probe's reply was dropped");
            blocked.learn(context, (op, args), step, outcome)?;
            if blocked.has_waited {
                context.waiters.show(context.front_ends.hub(), self.conn_id);
            }
            let has_replica =
                context.groups[handle].view.is_member && context.front_ends.hub().is_connected();
            let is_notified = has_replica && !blocked.is_polling && blocked.failing.is_none();
            blocked.retry_at = now.after(if is_notified { RECHECK } else { blocked.pause });
        }
        // After a resize, the client must queue again in the key's new group.
        let group = context.groups[handle].id.group();
        if blocked.popped_group.take_if(|old| old.group() != group).is_some() {
            context.front_ends.hub().queues().end(blocked.connection);
            context.front_ends.hub().queues().begin(blocked.connection, (context.shard, self.conn_id));
            blocked.next = Some(Step::Attempt);
        }
        // Stale reads succeed during an outage, so they would find nothing for ever.
        let is_idle = has_learned && blocked.has_waited && blocked.failing.is_none() && !blocked.has_seen;
        if is_idle
            && self.settings.read_mode.allows_stale()
            && matches!(context.groups[handle].id, Destination::Group(id) if context.is_down(id))
        {
            return Err(blocked.error(Failure::NoLeader));
        }
        // Do not time out while an attempt may have taken elements, which would be lost.
        let until = blocked.until.filter(|_| !blocked.is_uncertain);
        // No event tells a consumer that its stream was flushed or replaced, so it looks once more before it times out.
        if op == Op::Xreadgroup
            && blocked.next.is_none()
            && blocked.failing.is_none()
            && !has_learned
            && until.is_some_and(|until| until <= now)
        {
            (blocked.next, blocked.was_woken) = (Some(Step::Peek), false);
        }
        let is_late = blocked.next.is_none() && !blocked.has_seen && until.is_some_and(|until| until <= now);
        // No element is taken for a client that has left.
        let has_left = self.input.is_ending && blocked.has_probed;
        let interruption = context.waiters.interruption(self.conn_id).filter(|_| !blocked.is_uncertain);
        if is_late || has_left || interruption.is_some() {
            return Err(match blocked.failing {
                _ if interruption == Some(Interruption::Error) => Bytes::from_static(UNBLOCKED),
                Some((_, why)) if blocked.is_uncertain || !blocked.has_waited => blocked.error(why),
                _ if self.settings.version.flags() != 0 => Bytes::from_static(b"_\r\n"),
                _ if op.group() == Group::Model => Bytes::from_static(b"$-1\r\n"),
                _ => Bytes::from_static(b"*-1\r\n"),
            });
        }
        if blocked.next.is_none() {
            match blocked.step_after_pause(context, self.conn_id, op) {
                Ok(step) => blocked.next = Some(step),
                Err(at) => context.waiters.park(self.conn_id, until.map_or(at, |until| until.min(at))),
            }
        }
        if blocked.next.is_none() && blocked.renew_at <= now && blocked.announce(context, Status::Waits) {
            blocked.renew_at = now.after(Duration::from_millis(RENEW_MS));
        }
        Ok(blocked.next)
    }

    /// Submits a probe. The command goes on waiting unless that gives an error.
    fn probe(
        &mut self,
        context: &mut SessionContext,
        (blocked, step): (&mut Blocked, Step),
        (handle, op): (Handle, Op),
        args: Args,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let (replies, handle) = (self.output.replies, context.coordinated(handle, Coordination::Single));
        if step == Step::Attempt {
            self.attempt(context, blocked, (handle, op), args, counts)?;
            blocked.popped_group = (!op.is_read()).then_some(context.groups[handle].id);
        } else {
            let mut arguments: Vec<&[u8]> = match op {
                Op::Xread => vec![PEEK_IDS, b""],
                Op::Xreadgroup => {
                    vec![blocked.stream_question, stream_option("GROUP", args.from(1)).unwrap_or_default()]
                }
                _ if op.group() == Group::List => vec![PEEK_KEYS, b"list"],
                _ => vec![PEEK_KEYS, b"zset"],
            };
            arguments.extend(awaited(op, args).map(|key| -> &[u8] { key }));
            let mut peek = context.submission(handle, Op::Peek, arguments.iter().copied());
            peek.cost.reply = SMALL_BYTES + ID_BYTES * arguments.len() as u64;
            self.submit(context, peek, arguments.iter().copied(), counts)?;
        }
        // Mark the probe as such, by a plan just before the one that was added for it.
        let boundary = Boundary::Probe(match &blocked.steps {
            _ if step != Step::Attempt => Probe::Question,
            Some(steps) => Probe::Steps { writes: steps.writes },
            None => Probe::Attempt,
        });
        context.plans.insert(context.plans.len() - 1, Plan::Span(SpanPlan(boundary)));
        (blocked.probe, blocked.next, blocked.has_probed) = (Some((step, self.output.planned)), None, true);
        // `CLIENT REPLY SKIP` holds until the command ends.
        (self.current.upload, self.output.replies) = (None, replies);
        Err(Refusal::Wait(Stop::Waiting))
    }

    /// Submits the blocked command itself or its steps, wrapped in `ONCE` if `is_named`.
    fn attempt(
        &mut self,
        context: &mut SessionContext,
        blocked: &mut Blocked,
        (handle, op): (Handle, Op),
        args: Args,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        let name = blocked.is_named.then(|| {
            *blocked.name.get_or_insert_with(|| {
                // Starting from the clock keeps sequences rising even in a cluster that was restored from a backup.
                context.attempts = (context.attempts + 1).max(context.clock.0 << 10);
                (
                    Stamp(context.clock.0 - context.clock.0 % CLIENT_ID_MS),
                    context.attempts.wrapping_mul(SEQUENCE_STEP),
                )
            })
        });
        let no_watch = Ticket { connection: 0, token: 0 }.encode();
        let (submission, arguments) = match &blocked.steps {
            Some(Steps { bytes: steps, cost, .. }) => {
                let bytes = EXEC_OVERHEAD + steps.len();
                (
                    Submission { handle, op: Op::Exec, bytes, cost: *cost, is_part: false },
                    vec![&no_watch[..], steps],
                )
            }
            None => {
                let arguments = blocked.arguments(op, args);
                (context.submission(handle, op, arguments.iter().copied()), arguments)
            }
        };
        let (op, arguments) = (submission.op, arguments.iter().copied());
        let Some((created, sequence)) = name else {
            return self.submit(context, submission, arguments, counts);
        };
        let id = format!("{}-{}", created.0, blocked.origin);
        let client = ClientId { bytes: id.as_bytes(), created };
        let name =
            context.address(Name { op, is_full: false, sequence, quota: 0, client }, handle, Owner::NODES);
        self.submit_as(context, name, submission, arguments, counts)
    }

    /// Whether the blocked command has got its reply. `None` while its probe is unanswered.
    pub(crate) fn probe_outcome(&mut self, answered: u64) -> Option<bool> {
        let Some(blocked) = self.current.blocked.as_mut() else { return Some(false) };
        let Some((_, probe)) = blocked.probe else { return Some(false) };
        if answered < probe {
            return None;
        }
        let (mut dropped, lookahead) = (self.flow.dropped(), &mut self.current.lookahead);
        let Some(outcome) = &*dropped else { return Some(true) };
        if let Some(steps) = blocked.steps.take_if(|_| !matches!(outcome, Dropped::Failed(_))) {
            match dropped.take() {
                Some(Dropped::Steps(ran)) => lookahead.end(&steps, ran),
                Some(Dropped::Reply(error))
                    if !blocked.is_uncertain && !error.starts_with(b"-INDETERMINATE") =>
                {
                    lookahead.end(&steps, 0)
                }
                _ => lookahead.lose(steps.count),
            }
            // If no step has run, the command begins anew by itself.
            (blocked.probe, blocked.next, blocked.has_probed) = (None, Some(Step::Attempt), false);
            (blocked.name, blocked.failing, blocked.is_uncertain) = (None, None, false);
        }
        Some(false)
    }

    /// Whether an attempt of the blocked command may have taken effect.
    fn may_have_run(&self, blocked: &Blocked) -> bool {
        let is_last = |(step, probe)| step == Step::Attempt && self.flow.last_uncertain() == probe;
        blocked.is_uncertain
            || matches!(blocked.failing, Some((_, Failure::Unverified)))
            || blocked.is_named && blocked.probe.is_some_and(is_last)
    }

    /// Forgets the blocked command without a reply. If it may have run, `skip_step` then answers it.
    pub(crate) fn abandon_blocking(&mut self, context: &mut SessionContext) {
        let unknown = self.current.blocked.as_ref().filter(|blocked| self.may_have_run(blocked));
        let count = unknown.map(|blocked| blocked.steps.as_ref().map_or(1, |steps| steps.count));
        self.end_blocking(context, false);
        count.into_iter().for_each(|count| self.current.lookahead.lose(count));
    }

    /// Returns `error`, or `INDETERMINATE` if an earlier attempt of the blocked command may have taken
    /// effect. In that case the client must not be told that nothing was executed.
    pub(crate) fn error_unless_uncertain<'a>(&self, error: &'a str) -> &'a str {
        let is_uncertain = self.current.blocked.as_ref().is_some_and(|blocked| self.may_have_run(blocked));
        if is_uncertain { failure_text(Failure::Indeterminate)[1..].trim_end() } else { error }
    }

    /// Forgets the blocked command, if there is one. `may_plan` allows submitting a notice that tells the
    /// other nodes.
    #[inline]
    pub(crate) fn end_blocking(&mut self, context: &mut SessionContext, may_plan: bool) {
        if let Some(blocked) = self.current.blocked.take() {
            self.leave_queues(context, &blocked, may_plan);
        }
    }

    #[inline(never)]
    fn leave_queues(&mut self, context: &mut SessionContext, blocked: &Blocked, may_plan: bool) {
        if let Some(steps) = blocked.steps.as_ref().filter(|_| self.may_have_run(blocked)) {
            self.current.lookahead.lose(steps.count - 1);
        }
        let is_served = self.flow.dropped().take().is_none() && blocked.probe.is_some();
        if is_served || blocked.has_waited {
            self.current.lookahead.note(blocked.has_waited);
        }
        if self.output.replies == Replies::SkipNext {
            self.output.replies = Replies::On;
        }
        context.waiters.remove((context.front_ends.hub(), context.shard), self.conn_id);
        context.front_ends.hub().queues().end(blocked.connection);
        if !is_served && may_plan {
            // Without this notice, the other nodes wait for this client once, until their deadline.
            blocked.announce(context, Status::Done);
        }
    }
}
