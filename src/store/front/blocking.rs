//! Commands that wait: blocking pops, and the `BLOCK` option of stream and model reads. The store never waits. It replies nil, and the
//! front end asks again.
//!
//! A blocking command stays at the head of the connection's input while the front end sends *probes* for it. An *attempt* is the command
//! itself, and `order` drops its reply if that is nil or a failure. A `PEEK` is a read that tells whether an attempt is worth a log entry.
//! Between probes the connection is parked (`waiters`) until this node's replica changes one of its keys. Without a replica it polls.
//!
//! An attempt that takes elements away is wrapped in `ONCE`. If its outcome is unknown, as after a change of leader, it is repeated under
//! the same name, and the store returns the elements that the first one took.

use super::bound::SMALL_BYTES;
use super::groups::Handle;
use super::hub::hash;
use super::order::failure_text;
use super::plan::{Boundary, Dropped, Plan, SpanPlan};
use super::session::{Args, Burst, Desk, Refusal, Replies, Session, Stop, Taken};
use super::waiters::{READERS, Wake};
use crate::resp::Op;
use crate::resp::command::Group;
use crate::resp::events::{PEEK_GROUP, PEEK_IDS, PEEK_KEYS};
use crate::resp::named::{ClientId, Name, decimal};
use bytes::Bytes;
use quorate_core::base::{Instant, Stamp};
use quorate_core::wire::hop::Failure;
use std::time::Duration;

/// The pause between probes without a replica, or after a failure, doubles from the minimum to the maximum.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);
/// The pause with a replica. These probes notice a deleted stream or model, and a replica that is cut off.
const RECHECK: Duration = Duration::from_secs(1);
/// After probes have failed for this long, the client gets the error.
const FAILING_MAX: Duration = Duration::from_secs(10);
/// A longer timeout has no limit.
const TIMEOUT_MS_MAX: u64 = 1 << 40;
/// A connection's client id for `ONCE` changes this often, well before the store would refuse it as too old.
const CLIENT_ID_MS: u64 = 5 * 60 * 1000;
/// Sequences that differ by a multiple of this replace each other's replies, so the store keeps one reply per connection.
const SEQUENCE_STEP: u64 = 128;
/// The text of a stream id and a space.
const ID_BYTES: u64 = 42;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// Asks which ids `$` stands for.
    Resolve,
    Peek,
    Attempt,
}

/// A command that waits for a reply other than nil.
#[derive(Debug)]
pub(super) struct Blocked {
    until: Option<Instant>,
    /// The probe whose outcome has not been looked at, and the connection's `planned` after it.
    probe: Option<(Step, u64)>,
    /// The probe to send without waiting.
    next: Option<Step>,
    has_probed: bool,
    /// An attempt has found nothing.
    has_waited: bool,
    pause: Duration,
    /// Since when all probes have failed, and why the last one did.
    failing: Option<(Instant, Failure)>,
    /// Whether it has a `$`, and the last id of each stream when it began, separated by spaces.
    needs_ids: bool,
    ids: Option<Bytes>,
    /// Whether attempts are wrapped in `ONCE`, and the time in the client id and the sequence of the current one.
    is_named: bool,
    name: Option<(Stamp, u64)>,
    /// An attempt may have taken effect.
    is_uncertain: bool,
}

/// What the arguments say about waiting.
struct Wait<'a> {
    /// 0 for no limit.
    timeout_ms: u64,
    /// The group of `XREADGROUP`.
    group: &'a [u8],
}

impl<'a> Wait<'a> {
    /// `None` if the command does not wait, or is invalid. The store then reports the error.
    fn of(op: Op, args: Args<'a>) -> Option<Wait<'a>> {
        let seconds = |text: &[u8]| {
            let seconds: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
            (0.0..9e15).contains(&seconds).then(|| (seconds * 1000.0).ceil() as u64)
        };
        let timeout_ms = match op {
            Op::Xread | Op::Xreadgroup => return Wait::of_streams(args),
            Op::ModelInfo => return None,
            Op::ModelAggregate | Op::ModelParams => {
                let first = if op == Op::ModelParams { 2 } else { 3 };
                let at = (first..args.len()).step_by(2).take(2).find(|at| args.is(*at, "BLOCK"))?;
                decimal(args.get(at + 1)?)?
            }
            Op::Blmpop | Op::Bzmpop => seconds(args.at(1))?,
            _ => seconds(args.at(args.len() - 1))?,
        };
        Some(Wait { timeout_ms, group: &[] })
    }

    fn of_streams(args: Args<'a>) -> Option<Wait<'a>> {
        let (mut at, mut timeout_ms, mut group) = (1, None, &[][..]);
        while !args.is(at, "STREAMS") {
            let value = args.get(at + 1)?;
            if args.is(at, "BLOCK") {
                (timeout_ms, at) = (decimal(value), at + 2);
            } else if args.is(at, "GROUP") {
                (group, at) = (value, at + 3);
            } else {
                at += if args.is(at, "COUNT") { 2 } else { 1 };
            }
        }
        Some(Wait { timeout_ms: timeout_ms?, group })
    }
}

/// The keys whose changes can end the wait.
fn awaited<'a>(op: Op, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    op.keys(args.from(1)).take(if matches!(op, Op::Blmove | Op::Brpoplpush) { 1 } else { usize::MAX })
}

impl Blocked {
    fn new(op: Op, args: Args, timeout_ms: u64, now: Instant) -> Blocked {
        let needs_ids =
            op == Op::Xread && args.from(args.len() - awaited(op, args).count()).any(|id| id == b"$");
        Blocked {
            until: (1..TIMEOUT_MS_MAX)
                .contains(&timeout_ms)
                .then(|| now.after(Duration::from_millis(timeout_ms))),
            probe: None,
            next: Some(if needs_ids { Step::Resolve } else { Step::Attempt }),
            has_probed: false,
            has_waited: false,
            pause: POLL_MIN / 2,
            failing: None,
            needs_ids,
            ids: None,
            is_named: !op.is_read(),
            name: None,
            is_uncertain: false,
        }
    }

    /// Takes the outcome of a probe. Fails with the client's reply if the command ends.
    fn learn(&mut self, op: Op, step: Step, outcome: Dropped, now: Instant) -> Result<(), Bytes> {
        self.pause = (2 * self.pause).min(POLL_MAX);
        let reply = match outcome {
            Dropped::Reply(reply) => reply,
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
            (Step::Peek, _) => self.next = (reply != b":0\r\n"[..]).then_some(Step::Attempt),
            (Step::Attempt, Some(b'-')) if self.is_uncertain => {
                return Err(self.error(Failure::Indeterminate));
            }
            (Step::Attempt, Some(b'-')) if !self.is_named => return Err(reply),
            // The store has refused the name, because of this node's clock or for lack of space.
            (Step::Attempt, Some(b'-')) => (self.is_named, self.next) = (false, Some(Step::Attempt)),
            (Step::Attempt, _) => (self.has_waited, self.is_uncertain, self.name) = (true, false, None),
        }
        Ok(())
    }

    fn error(&self, why: Failure) -> Bytes {
        failure_text(if self.is_uncertain { Failure::Indeterminate } else { why }).into()
    }

    /// The probe that follows a pause.
    fn step_after(&self, op: Op, wake: Wake) -> Step {
        if self.needs_ids && self.ids.is_none() {
            Step::Resolve
        } else if op.is_read() || wake == Wake::Changed || self.is_uncertain || !self.has_waited {
            Step::Attempt
        } else {
            Step::Peek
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
    /// Takes a command that can block, outside a transaction. Returns `None` if it is to be submitted like any other.
    #[inline(never)]
    pub(super) fn take_blocking(
        &mut self,
        desk: &mut Desk,
        (handle, op): (Handle, Op),
        args: Args,
        burst: &Burst,
    ) -> Option<Taken> {
        let wait = Wait::of(op, args).filter(|_| self.replies == Replies::On);
        // A probe must be alone in its range. And a long aggregation follows the entry that closes the round, so a model's read within
        // that entry would miss the connection's own push.
        if burst.answered < self.sequence.last() && (wait.is_some() || op.group() == Group::Model) {
            return Some(Taken::Not(Stop::Waiting));
        }
        let wait = wait?;
        let mut blocked = self.blocked.take().unwrap_or_else(|| {
            let queue = match op {
                _ if op.is_read() => READERS,
                Op::Xreadgroup => hash(wait.group) | 1 << 63,
                _ => 1 + op.group() as u64,
            };
            let queues = awaited(op, args).map(|key| (hash(key), queue)).collect();
            desk.waiters.add((desk.fronts.hub(), desk.shard), self.seat, queues);
            Box::new(Blocked::new(op, args, wait.timeout_ms, desk.now))
        });
        let outcome = match self.next_step(desk, &mut blocked, (handle, op)) {
            Ok(Some(step)) => self.probe(desk, (&mut blocked, step), (handle, op), (args, wait.group), burst),
            Ok(None) => Err(Refusal::Wait(Stop::Blocked)),
            Err(reply) => {
                self.reply(desk, |out| out.raw(&reply));
                self.closing |= self.is_ending;
                Ok(())
            }
        };
        self.blocked = Some(blocked);
        Some(self.taken(desk, outcome))
    }

    /// The next probe, or `None` while the connection is parked. Fails with the client's reply if the command ends.
    fn next_step(
        &mut self,
        desk: &mut Desk,
        blocked: &mut Blocked,
        (handle, op): (Handle, Op),
    ) -> Result<Option<Step>, Bytes> {
        let now = desk.now;
        if let Some((step, _)) = blocked.probe.take() {
            let outcome = self.flow.dropped().take().expect("the probe's reply was dropped");
            blocked.learn(op, step, outcome, now)?;
        }
        // Elements that an attempt has taken are worth more than a punctual timeout.
        let until = blocked.until.filter(|_| !blocked.is_uncertain);
        let is_late = blocked.next.is_none() && until.is_some_and(|until| until <= now);
        // No element is taken for a client that has left.
        if is_late || self.is_ending && blocked.has_probed {
            return Err(match blocked.failing {
                Some((_, why)) if blocked.is_uncertain || !blocked.has_waited => blocked.error(why),
                _ if self.version.flags() != 0 => Bytes::from_static(b"_\r\n"),
                _ if op.group() == Group::Model => Bytes::from_static(b"$-1\r\n"),
                _ => Bytes::from_static(b"*-1\r\n"),
            });
        }
        if blocked.next.is_none() {
            let has_replica = desk.groups[handle].view.is_member && desk.fronts.hub().is_connected();
            let retry_at =
                now.after(if has_replica && blocked.failing.is_none() { RECHECK } else { blocked.pause });
            let wake = desk.waiters.poll(self.seat, until.map_or(retry_at, |until| until.min(retry_at)));
            blocked.next = wake.map(|wake| blocked.step_after(op, wake));
        }
        Ok(blocked.next)
    }

    /// Submits a probe. The command goes on waiting unless that gives an error.
    fn probe(
        &mut self,
        desk: &mut Desk,
        (blocked, step): (&mut Blocked, Step),
        (handle, op): (Handle, Op),
        (args, group): (Args, &[u8]),
        burst: &Burst,
    ) -> Result<(), Refusal> {
        if step == Step::Attempt {
            self.attempt(desk, blocked, (handle, op), args, burst)?;
        } else {
            let mut arguments: Vec<&[u8]> = match op {
                Op::Xread => vec![PEEK_IDS, b""],
                Op::Xreadgroup => vec![PEEK_GROUP, group],
                _ if op.group() == Group::List => vec![PEEK_KEYS, b"list"],
                _ => vec![PEEK_KEYS, b"zset"],
            };
            arguments.extend(awaited(op, args).map(|key| -> &[u8] { key }));
            let mut peek = desk.submission(handle, Op::Peek, arguments.iter().copied());
            peek.cost.reply = SMALL_BYTES + ID_BYTES * arguments.len() as u64;
            self.submit(desk, peek, arguments.iter().copied(), burst)?;
        }
        // The probe's range is the last plan.
        let boundary = Boundary::Probe { is_attempt: step == Step::Attempt };
        desk.plans.insert(desk.plans.len() - 1, Plan::Span(SpanPlan(boundary)));
        (blocked.probe, blocked.next, blocked.has_probed) = (Some((step, self.planned)), None, true);
        self.upload = None;
        Err(Refusal::Wait(Stop::Waiting))
    }

    fn attempt(
        &mut self,
        desk: &mut Desk,
        blocked: &mut Blocked,
        (handle, op): (Handle, Op),
        args: Args,
        burst: &Burst,
    ) -> Result<(), Refusal> {
        let name = blocked.is_named.then(|| {
            *blocked.name.get_or_insert_with(|| {
                // Starting from the clock keeps sequences rising even in a cluster that was restored from a backup.
                desk.attempts = (desk.attempts + 1).max(desk.clock.0 << 10);
                (Stamp(desk.clock.0 - desk.clock.0 % CLIENT_ID_MS), desk.attempts.wrapping_mul(SEQUENCE_STEP))
            })
        });
        let arguments = blocked.arguments(op, args);
        let (submission, arguments) =
            (desk.submission(handle, op, arguments.iter().copied()), arguments.iter().copied());
        let Some((created, sequence)) = name else { return self.submit(desk, submission, arguments, burst) };
        let id = format!(
            "{}-{}.{:x}.{}.{}",
            created.0, desk.view.node.0, desk.view.generation, desk.shard, self.seat
        );
        let (client, quota) =
            (ClientId { bytes: id.as_bytes(), created }, desk.groups[handle].view.memory_max);
        self.submit_as(
            desk,
            Name { op, is_full: false, sequence, quota, client },
            submission,
            arguments,
            burst,
        )
    }

    /// Whether the blocked command has got its reply. `None` while its probe is unanswered.
    #[inline]
    pub(super) fn probe_outcome(&self, answered: u64) -> Option<bool> {
        let Some((_, probe)) = self.blocked.as_ref().and_then(|blocked| blocked.probe) else {
            return Some(false);
        };
        (probe <= answered).then(|| self.flow.dropped().is_none())
    }

    /// The error for a command that cannot go on. It must not say that nothing was executed if an earlier attempt may have been.
    pub(super) fn honest<'a>(&self, error: &'a str) -> &'a str {
        let is_uncertain = self.blocked.as_ref().is_some_and(|blocked| {
            let is_last = |(step, probe)| step == Step::Attempt && self.flow.last_uncertain() == probe;
            blocked.is_uncertain || blocked.is_named && blocked.probe.is_some_and(is_last)
        });
        if is_uncertain { failure_text(Failure::Indeterminate)[1..].trim_end() } else { error }
    }

    /// Forgets the blocked command, if there is one.
    #[inline]
    pub(super) fn end_blocking(&mut self, desk: &mut Desk) {
        if self.blocked.take().is_some() {
            *self.flow.dropped() = None;
            desk.waiters.remove((desk.fronts.hub(), desk.shard), self.seat);
        }
    }
}
