//! Holds back a command that could take an element from a client that already waits for it (`hub::Queues`).
//!
//! Such a command first waits for the connection's own pushes, so that the node knows of their elements, and then for the clients that
//! those have called. Pushes, reads and commands on other keys never wait. A pipeline gives way only to those who waited before it
//! came, so it does not slow down to the pace of its consumers.

use super::hub::{Hub, QueueId};
use super::session::{Args, Burst, Desk, Session, Stop};
use crate::resp::batch::Frames;
use crate::resp::command::{Flags, Group, Kind};
use crate::resp::waiting::{hash, kind, stream_option};
use crate::resp::{Op, table};
use quorate_core::base::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// Any script may push, but few do. After waiting so often in vain, a pipeline no longer waits for its own scripts.
const SCRIPT_WAITS_MAX: u32 = 4;
/// A client that polls always has a pop on its way, which would get every element. So while a blocked client that was overtaken waits,
/// plain pops pause for 2 ms, doubling with each loss up to 2 to this power.
const PAUSE_DOUBLINGS_MAX: u32 = 8;

/// What a connection's commands may have added for blocked clients.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
enum Pushed {
    #[default]
    Nothing,
    ByScript,
    ToAwaitedKey,
}

#[derive(Debug, Default)]
pub(super) struct Fairness {
    pushed: Pushed,
    pipeline: Option<Pipeline>,
}

/// Commands that came together.
#[derive(Debug, Default)]
struct Pipeline {
    /// `Burst::planned` of the run that continues it.
    position: u64,
    ticket: u64,
    script_waits: u32,
    has_polled: bool,
    paused_until: Option<Instant>,
}

/// What a command or a transaction does to awaited keys.
#[derive(Default)]
struct Effect {
    /// The first and the last of each range of queues that it may take from.
    takes: BTreeSet<(QueueId, QueueId)>,
    pushes: Pushed,
    is_plain_pop: bool,
}

impl Effect {
    fn add<'a>(&mut self, hub: &Hub, op: Op, args: impl Iterator<Item = &'a [u8]> + Clone) {
        use Op::*;
        let is_plain_pop = matches!(op, Lpop | Rpop | Lmpop | Lmove | Rpoplpush | Zpopmin | Zpopmax | Zmpop)
            || op == Xreadgroup && stream_option("BLOCK", args.clone()).is_none();
        let is_pop = is_plain_pop || op.flags().has(Flags::BLOCKING);
        // It takes from so many keys, and pushes to the one at this position.
        let (sources, destination) = match op {
            _ if op.is_read() => return,
            Lmove | Blmove | Rpoplpush | Brpoplpush | Rename | Renamenx => (1, Some(1)),
            Copy => (0, Some(1)),
            Eval | Evalsha => {
                self.pushes = self.pushes.max(Pushed::ByScript);
                (usize::MAX, None)
            }
            _ if is_pop || matches!(op, Del | Unlink) => (usize::MAX, None),
            Xadd => (0, Some(0)),
            _ if !matches!(op.group(), Group::List | Group::SortedSet) => return,
            _ if op.may_grow() => (0, Some(0)),
            _ => (1, None),
        };
        let kind = is_pop.then(|| kind(op, args.clone()));
        for (position, key) in op.keys(args).map(hash).enumerate().filter(|(_, key)| hub.may_have_queue(*key))
        {
            if position < sources {
                self.takes.insert(((key, kind.unwrap_or(0)), (key, kind.unwrap_or(u64::MAX))));
                self.is_plain_pop |= is_plain_pop;
            } else if Some(position) == destination {
                self.pushes = Pushed::ToAwaitedKey;
            }
        }
    }
}

impl Session {
    /// Returns why a command for the store must wait. Call it only while the hub has queues.
    #[inline(never)]
    pub(super) fn give_way(&mut self, desk: &mut Desk, op: Op, args: Args, burst: &Burst) -> Option<Stop> {
        if op.group() == Group::String || self.blocked.is_some() || self.upload.is_some() || desk.draining {
            return None;
        }
        let (op, first) = match op {
            Op::Once => match table::find(args.at(3))?.kind {
                Kind::Data(named) => (named, 4),
                Kind::Local(_) => return None,
            },
            _ => (op, 1),
        };
        let (hub, mut effect) = (desk.fronts.hub(), Effect::default());
        match &self.transaction {
            None => effect.add(hub, op, args.from(first)),
            Some(transaction) if op == Op::Exec => {
                let steps = Frames::new(transaction.steps()).filter_map(|step| step.command());
                steps.for_each(|step| effect.add(hub, step.op, step.args()));
            }
            Some(_) => return None,
        }
        let stop = if effect.takes.is_empty() { None } else { self.hold_back(desk, &effect, burst) };
        match self.fairness.pipeline.as_mut().filter(|_| stop.is_some()) {
            Some(pipeline) => pipeline.position = self.planned,
            None => self.fairness.pushed = self.fairness.pushed.max(effect.pushes),
        }
        stop
    }

    fn hold_back(&mut self, desk: &mut Desk, effect: &Effect, burst: &Burst) -> Option<Stop> {
        let (Fairness { pushed, pipeline }, mut queues) = (&mut self.fairness, desk.fronts.hub().queues());
        pipeline.take_if(|pipeline| pipeline.position != burst.planned);
        let new = || Pipeline { position: burst.planned, ticket: queues.ticket(), ..Pipeline::default() };
        let pipeline = pipeline.get_or_insert_with(new);
        let ticket = pipeline.ticket;
        let ids: Vec<QueueId> =
            effect.takes.iter().flat_map(|(first, last)| queues.earlier(*first..=*last, ticket)).collect();
        if ids.is_empty() {
            return None;
        }
        if *pushed == Pushed::ToAwaitedKey
            || *pushed == Pushed::ByScript && pipeline.script_waits < SCRIPT_WAITS_MAX
        {
            if burst.answered < self.sequence.last() {
                return Some(Stop::Waiting);
            }
            pipeline.script_waits += u32::from(std::mem::take(pushed) == Pushed::ByScript);
            pipeline.has_polled = false;
        }
        if !std::mem::replace(&mut pipeline.has_polled, true) {
            queues.poll(&ids);
        }
        let until = queues.hold(&ids, ticket, (desk.shard, self.seat), desk.now).or_else(|| {
            let losses = Some(queues.losses(&ids)).filter(|losses| effect.is_plain_pop && 0 < *losses)?;
            let pause = Duration::from_millis(1 << losses.min(PAUSE_DOUBLINGS_MAX));
            Some(*pipeline.paused_until.get_or_insert(desk.now.after(pause)))
                .filter(|until| desk.now < *until)
        })?;
        desk.waiters.park(self.seat, until);
        Some(Stop::Blocked)
    }
}
