//! Holds back a command that could take an element from a blocked client that already waits for it.
//! `hub::Queues` has a queue of such clients for each *awaited* key, that is, a key on which a client is
//! blocked.
//!
//! Such a command first waits for the connection's own pushes, so that the node knows of their elements, and
//! then for the clients that those pushes have woken. Pushes, reads and commands on other keys never wait. A
//! pipeline waits only for clients that blocked before it arrived, so it does not slow down to the pace of
//! its consumers.
//!
//! A pop that is already in flight can overtake a blocked client, which counts as a *loss* for that client.
//! Until the client is served, commands that take from its key pause for 2 ms, doubling with each loss up to
//! 256 ms. Blocking pops pause from the fourth loss on.

use super::contention::{Inquiry, Question};
use super::{CommandCounts, Session, SessionContext, Stop};
use crate::arguments::Args;
use crate::shared::hub::QueueId;
use quorate_core::base::{Instant, SortedMap};
use quorate_resp::batch::Frames;
use quorate_resp::command::{Flags, Group, Kind};
use quorate_resp::waiting::{ANY_KIND, hash, kind, stream_option};
use quorate_resp::{Op, table};
use std::time::Duration;

/// A client that polls always has a pop in flight, which would get every element. So while a blocked client
/// that was overtaken waits, commands that take from its key pause for 2 ms, doubling with each loss up to
/// `2^PAUSE_DOUBLINGS_MAX` ms.
const PAUSE_DOUBLINGS_MAX: u32 = 8;
/// Busy consumers overtake each other now and then, so blocking pops pause only after more losses than this.
const BLOCKING_LOSSES_MAX: u32 = 3;

/// How long a command pauses for a blocked client that was overtaken `losses` times. `is_polling` means that
/// the command does not block.
pub(crate) fn pause_after(losses: u32, is_polling: bool) -> Option<Duration> {
    let losses = losses.saturating_sub(if is_polling { 0 } else { BLOCKING_LOSSES_MAX });
    (0 < losses).then(|| Duration::from_millis(1 << losses.min(PAUSE_DOUBLINGS_MAX)))
}

#[derive(Debug, Default)]
pub(crate) struct Fairness {
    /// The connection's commands may have added something for blocked clients.
    has_pushed: bool,
    pipeline: Option<Box<Pipeline>>,
    /// An unanswered question to the store (`contention`), and the connection's `planned` count after it.
    pub question: Option<(u64, Box<Question>)>,
}

impl Fairness {
    pub fn inquiry(&mut self) -> Option<&mut Inquiry> {
        self.pipeline.as_mut().map(|pipeline| &mut pipeline.inquiry)
    }
}

/// The state of a pipeline: commands that arrived together.
#[derive(Debug, Default)]
struct Pipeline {
    /// The number of commands that the connection had planned when the pipeline last stopped. A
    /// `Session::run` that starts with another count has a new pipeline.
    position: u64,
    /// The pipeline's number in the order in which clients block. It waits only for clients with earlier
    /// numbers.
    ticket: u64,
    inquiry: Inquiry,
    /// Whether the pipeline has woken the polling clients of its queues (`Queues::poll`) since its last push.
    has_polled: bool,
    /// The end of the pipeline's one pause for a client that was overtaken before.
    paused_until: Option<Instant>,
}

/// What a command or a transaction does to awaited keys.
#[derive(Default)]
pub(crate) struct Effect {
    /// The queues that it may take from, with their keys.
    pub takes: SortedMap<QueueId, Vec<u8>>,
    /// It may add elements to an awaited key.
    pushes: bool,
    /// The command takes elements without blocking.
    pub is_polling: bool,
    /// The command follows unanswered commands of its connection.
    is_pipelined: bool,
}

impl Effect {
    /// Adds the effect of one command.
    fn add<'a>(
        &mut self,
        context: &mut SessionContext,
        op: Op,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        use Op::*;
        let is_plain_pop = matches!(op, Lpop | Rpop | Lmpop | Lmove | Rpoplpush | Zpopmin | Zpopmax | Zmpop)
            || op == Xreadgroup && stream_option("BLOCK", args.clone()).is_none();
        let is_pop = is_plain_pop || op.flags().has(Flags::BLOCKING);
        // The command takes from its first `sources` keys, and pushes to the key at position `destination`.
        let (sources, destination) = match op {
            _ if op.is_read() => return,
            Lmove | Blmove | Rpoplpush | Brpoplpush | Rename | Renamenx => (1, Some(1)),
            Copy | Sort | Georadius | Georadiusbymember => (0, Some(1)),
            Eval | Evalsha => {
                self.pushes = true;
                (usize::MAX, None)
            }
            _ if is_pop || matches!(op, Del | Unlink) => (usize::MAX, None),
            Xadd | Geoadd | Geosearchstore => (0, Some(0)),
            _ if !matches!(op.group(), Group::List | Group::SortedSet) => return,
            _ if op.may_grow() => (0, Some(0)),
            _ => (1, None),
        };
        let kind = if is_pop { kind(op, args.clone()) } else { ANY_KIND };
        let is_blocking = is_pop && !is_plain_pop;
        for (position, key) in op.keys(args).enumerate() {
            let hash = hash(key);
            // The list of a remote group's awaited keys may be out of date. A pipelined blocking pop waits
            // for the commands before it anyway, so it treats its keys as awaited and asks the store.
            let is_awaited = context
                .is_awaited_remotely(key, hash)
                .is_some_and(|is_listed| is_listed || is_blocking && self.is_pipelined)
                || context.front_ends.hub().may_have_queue(hash);
            if is_awaited && position < sources {
                self.takes.insert((hash, kind), key.to_vec());
                self.is_polling |= !is_blocking;
            }
            self.pushes |= is_awaited && Some(position) == destination;
        }
    }
}

impl Session {
    /// Returns why a command for the store must wait for blocked clients, if it must. Call it only while the
    /// hub has queues, or some group has no replica here.
    #[inline(never)]
    pub(crate) fn give_way(
        &mut self,
        context: &mut SessionContext,
        op: Op,
        args: Args,
        counts: &CommandCounts,
    ) -> Option<Stop> {
        if op.group() == Group::String
            || self.current.blocked.is_some()
            || self.current.upload.is_some()
            || context.draining
        {
            return None;
        }
        let (op, first) = match op {
            Op::Once => match table::find(args.at(3))?.kind {
                Kind::Data(named) => (named, 4),
                Kind::Local(_) => return None,
            },
            _ => (op, 1),
        };
        self.fairness.pipeline.take_if(|pipeline| pipeline.position != counts.planned);
        let is_pipelined =
            counts.answered < self.in_flight.sequence.last() || self.fairness.pipeline.is_some();
        let mut effect = Effect { is_pipelined, ..Effect::default() };
        match &self.transaction {
            None => effect.add(context, op, args.from(first)),
            Some(transaction) if op == Op::Exec => {
                let steps = Frames::new(transaction.steps()).filter_map(|step| step.command());
                steps.for_each(|step| effect.add(context, step.op, step.args()));
            }
            Some(_) => return None,
        }
        let stop = match effect.takes.is_empty() {
            true => None,
            false => self
                .hold_back(context, &effect, counts)
                .or_else(|| self.give_way_remotely(context, &effect, counts)),
        };
        // A `PEEK` may have used up the ring space that the command needs.
        let stop = stop.or((!context.has_space()).then_some(Stop::Full));
        match &mut self.fairness.pipeline {
            Some(pipeline) if stop.is_some() => pipeline.position = self.output.planned,
            Some(pipeline) if effect.pushes => pipeline.inquiry.note_push(),
            _ => {}
        }
        self.fairness.has_pushed |= effect.pushes && stop.is_none();
        stop
    }

    /// Returns why a command must wait for the blocked clients in this node's queues. In order, it waits for
    /// the connection's own pushes, for woken clients to pop, and for the pause after losses.
    fn hold_back(
        &mut self,
        context: &mut SessionContext,
        effect: &Effect,
        counts: &CommandCounts,
    ) -> Option<Stop> {
        let (Fairness { has_pushed, pipeline, .. }, mut queues) =
            (&mut self.fairness, context.front_ends.hub().queues());
        let new = || {
            Box::new(Pipeline { position: counts.planned, ticket: queues.ticket(), ..Pipeline::default() })
        };
        let pipeline = pipeline.get_or_insert_with(new);
        let ticket = pipeline.ticket;
        let ids: Vec<QueueId> = effect.takes.keys().flat_map(|id| queues.earlier(*id, ticket)).collect();
        if ids.is_empty() {
            return None;
        }
        if *has_pushed {
            if counts.answered < self.in_flight.sequence.last() {
                return Some(Stop::Waiting);
            }
            (*has_pushed, pipeline.has_polled) = (false, false);
        }
        if !std::mem::replace(&mut pipeline.has_polled, true) {
            queues.poll(&ids);
        }
        let (held, losses) =
            (queues.hold(&ids, ticket, (context.shard, self.conn_id), context.now), queues.losses(&ids));
        let is_polled = held.is_some_and(|(id, _)| queues.is_polled(id));
        drop(queues);
        match held {
            Some((_, until)) if is_polled => Some(self.park(context, until)),
            Some((id, until)) => {
                let (_, key) = effect.takes.range((id.0, 0)..).next()?;
                Some(self.await_turn(context, (&id, key), until, counts))
            }
            None => {
                let pause = pause_after(losses, effect.is_polling)?;
                let until = *pipeline.paused_until.get_or_insert(context.now.after(pause));
                (context.now < until).then(|| self.park(context, until))
            }
        }
    }
}
