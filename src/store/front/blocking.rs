//! The reads of models, and their `BLOCK` option. The store never waits: it replies nil, and the front end asks again.
//!
//! A blocking command stays at the head of the connection's input. Each attempt but the last is a *probe*, whose reply `order` drops if it
//! is nil. The next attempt follows when this node's replica has aggregated a round. Without a replica the front end polls.

use super::bound::batch_bytes;
use super::gather::Cost;
use super::groups::Handle;
use super::plan::{Boundary, Plan, SpanPlan};
use super::session::{Args, Burst, Desk, Refusal, Replies, Session, Stop, Submission, Taken};
use crate::resp::Op;
use crate::resp::named::decimal;
use quorate_core::base::{Instant, Number};
use std::time::Duration;

/// The pause between attempts doubles from the minimum to the maximum.
const POLL_MIN: Duration = Duration::from_millis(2);
const POLL_MAX: Duration = Duration::from_millis(50);
/// The pause with a replica. These attempts notice a deleted model, and a replica that is cut off.
const RECHECK: Duration = Duration::from_secs(1);
/// A replica on another thread does not wake this one, so its counter is read at least this often.
const TICK: Duration = Duration::from_millis(5);
/// A longer `BLOCK` has no limit.
const BLOCK_MS_MAX: u64 = 1 << 40;

/// A command that waits for a reply other than nil.
#[derive(Debug)]
pub(super) struct Blocked {
    /// When the last attempt is made.
    until: Option<Instant>,
    /// The connection's `planned` after the newest probe.
    probe: u64,
    /// The group's `Extent::rounds`, and its value before that probe.
    rounds: (Number, u64),
    pause: Duration,
    retry_at: Instant,
}

impl Blocked {
    fn is_due(&self, now: Instant) -> bool {
        self.retry_at <= now || self.rounds.0.get() != self.rounds.1
    }
}

/// The milliseconds of the `BLOCK` option. The store reports an invalid one.
fn block_ms(op: Op, args: Args) -> Option<u64> {
    let first = match op {
        Op::ModelAggregate => 3,
        Op::ModelParams => 2,
        _ => return None,
    };
    let at = (first..args.len()).step_by(2).take(2).find(|at| args.is(*at, "BLOCK"))?;
    decimal(args.get(at + 1)?)
}

impl Session {
    /// Takes `MODEL.AGGREGATE`, `MODEL.PARAMS` or `MODEL.INFO` outside a transaction.
    #[inline(never)]
    pub(super) fn read_model(
        &mut self,
        desk: &mut Desk,
        (handle, op): (Handle, Op),
        args: Args,
        burst: &Burst,
    ) -> Taken {
        // A long aggregation follows the entry that closes the round, so a read within that entry would miss the connection's own push.
        if burst.answered < self.sequence.last() {
            return Taken::Not(Stop::Waiting);
        }
        let (now, group) = (desk.now, &desk.groups[handle]);
        let (until, pause) = match (&self.blocked, block_ms(op, args)) {
            (Some(blocked), _) if !blocked.is_due(now) => return Taken::Not(Stop::Waiting),
            (Some(blocked), _) => (blocked.until, (2 * blocked.pause).min(POLL_MAX)),
            (None, Some(0 | BLOCK_MS_MAX..)) => (None, POLL_MIN),
            (None, ms) => (Some(now.after(Duration::from_millis(ms.unwrap_or(0)))), POLL_MIN),
        };
        let is_probe = until.is_none_or(|until| now < until) && self.replies == Replies::On;
        let rounds = (group.view.extent.rounds.clone(), group.view.extent.rounds.get());
        let cost = Cost { growth: 0, reply: group.largest.reply(op, args.from(1)) };
        let submission = Submission { handle, op, bytes: batch_bytes(args.from(1)), cost, is_part: false };
        match self.submit(desk, submission, args.from(1), burst) {
            Ok(()) if is_probe => {
                // The probe's range is the last plan. It has no other command, because all earlier ones are answered.
                desk.plans.insert(desk.plans.len() - 1, Plan::Span(SpanPlan(Boundary::Probe)));
                let retry_at = now.after(if rounds.1 == 0 { pause } else { RECHECK });
                let retry_at = until.map_or(retry_at, |until| until.min(retry_at));
                self.blocked =
                    Some(Box::new(Blocked { until, probe: self.planned, rounds, pause, retry_at }));
                Taken::Not(Stop::Waiting)
            }
            Ok(()) => Taken::Yes,
            Err(Refusal::Error(error)) => {
                self.error(desk, &error);
                Taken::Yes
            }
            Err(Refusal::Wait(stop)) => Taken::Not(stop),
        }
    }

    /// Whether the blocked command has got its reply. `None` while its probe is unanswered.
    #[inline]
    pub(super) fn probe_outcome(&self, answered: u64) -> Option<bool> {
        let Some(blocked) = &self.blocked else { return Some(false) };
        (blocked.probe <= answered).then(|| self.flow.last_nil() != blocked.probe)
    }

    /// Whether the blocked command is due for another attempt. On a connection that `is_ending`, that is its last.
    #[inline]
    pub(super) fn is_unblocked(&mut self, now: Instant, is_ending: bool) -> bool {
        let Some(blocked) = &mut self.blocked else { return false };
        if is_ending {
            (blocked.until, blocked.retry_at) = (Some(now), now);
        }
        blocked.probe <= self.flow.answered() && blocked.is_due(now)
    }

    /// When `is_unblocked` must be asked again.
    #[inline]
    pub(super) fn blocked_deadline(&self, now: Instant) -> Option<Instant> {
        let retry_at = self.blocked.as_ref()?.retry_at;
        Some(if now < retry_at { retry_at.min(now.after(TICK)) } else { now.after(TICK) })
    }
}
