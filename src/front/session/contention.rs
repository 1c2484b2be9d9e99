//! Lets blocked clients pop first where this node's queues of blocked clients (`hub::Queues`) cannot, because
//! this node or the blocked client's has no replica of the group. It asks the group's store instead, with the
//! internal read `PEEK`.
//!
//! A key is *awaited* if a client is blocked on it. A command *overtakes* a blocked client if it takes an
//! element that the client could have had. A client's *turn* is the time after it is woken, in which other
//! commands leave the element to it.
//!
//! A node without a replica, or a native client, learns from the group which keys are awaited. It asks within
//! the batches of its own pushes and pops, at most every 100 ms per shard, so commands on other keys take no
//! extra round trip. Until it has learnt of a blocked client, its commands can overtake that client, except
//! for a blocking pop behind other commands of a pipeline. From then on, a command that takes from the key
//! first asks whether a blocked client could take an element, until none can. That costs at least one more
//! read, and needs a key of at most 4 KiB. A group lists 128 KiB of blocked clients, which is about 1,300
//! with one key each. Such a node does not wait for clients that blocked while the list was full.
//!
//! A front end with a replica asks too, if a turn takes long. The turn may belong to a client that polls from
//! a node without a replica, and such a client never learns that a change left nothing for it.

use super::fairness::{Effect, pause_after};
use super::{CommandCounts, Refusal, Session, SessionContext, Stop};
use crate::batching::gather::Cost;
use crate::batching::reply_size::SMALL_BYTES;
use crate::outcome::Kind as BatchKind;
use crate::replies::plan::{Dropped, Purpose, Settled};
use crate::shared::hub::{GRACE, QueueId};
use crate::shared::users::UserSource;
use bytes::Buf;
use quorate_core::base::{GROUP_ONE, GroupId, Instant, SortedMap, SortedSet};
use quorate_resp::Op;
use quorate_resp::events::{PEEK_AWAITED, PEEK_CONTENTION};
use quorate_resp::read::bulk;
use quorate_resp::waiting::{Contention, LISTED_BYTES_MAX};
use std::time::Duration;

/// The least time between two requests for a group's awaited keys.
const LIST_AFTER: Duration = Duration::from_millis(100);
/// The pause between a command's questions on a node without a replica.
const ASK_AFTER: Duration = Duration::from_millis(2);
/// With a replica, how long a command waits for a blocked client before it asks whether the key has anything
/// for that client.
const CHECK_AFTER: Duration = Duration::from_millis(10);
/// These keep a question small. A longer key is not asked about.
const KEYS_MAX: usize = 16;
const KEY_BYTES_MAX: usize = 4 << 10;
/// Beyond this many overtaken clients, all are forgotten.
const OVERTAKEN_MAX: usize = 1024;

/// What a front end knows of the blocked clients of the groups that its node has no replica of.
#[derive(Default)]
pub(crate) struct RemoteWaiters {
    /// Whether there is any such group.
    pub has_groups: bool,
    routes_version: Option<u64>,
    groups: SortedMap<GroupId, Awaited>,
    /// How often this front end's commands have overtaken each blocked client, by the client's id
    /// (`Contention::first`).
    losses: SortedMap<u64, u32>,
}

/// The awaited keys of one group.
#[derive(Default)]
struct Awaited {
    /// The hashes of the keys.
    keys: SortedSet<u64>,
    /// When to ask the group for its awaited keys again.
    list_at: Instant,
    /// The store's time when a blocked client last missed its turn. Its node may be gone, so only clients
    /// whose wait was renewed since then count.
    missed_at: u64,
}

/// What a pipeline (commands that arrived together) has learned about the blocked clients of its keys.
#[derive(Debug, Default)]
pub(crate) struct Inquiry {
    /// The queues that the pipeline need not ask about again. The value is true if a client is blocked there
    /// but has nothing to take.
    settled: SortedMap<QueueId, bool>,
    /// The store's time at the first answer. Clients that block later do not count.
    began: Option<u64>,
    /// The earliest time for the next question.
    ask_at: Option<Instant>,
    /// When to stop waiting for a blocked client that could take an element but does not.
    give_up_at: Option<Instant>,
    /// Whether the pipeline has made its one pause for a client that was overtaken before.
    has_paused: bool,
    /// The last question, if its clients are still waiting. It is repeated in the command's batch, to see
    /// whether the command overtakes them.
    repeat: Option<Box<Question>>,
}

impl Inquiry {
    /// Forgets the answers for queues with blocked clients, because a push may have given them an element.
    pub fn note_push(&mut self) {
        self.settled.retain(|_, has_waiter| !*has_waiter);
    }
}

/// A `PEEK_CONTENTION` request, which asks whether a blocked client could take an element from some queues.
#[derive(Debug)]
pub(crate) struct Question {
    group: GroupId,
    ids: Vec<QueueId>,
    args: Vec<Vec<u8>>,
    /// `Some` on a node with a replica: the value of the counter `Queues::changes` when the question was
    /// asked.
    changes: Option<u64>,
    /// The command that waits for the answer takes elements without blocking.
    is_polling: bool,
}

impl Question {
    /// `times` are in the store's time. Only clients count that renewed their wait since the first, and that
    /// blocked before the second.
    fn new<'a>(
        group: GroupId,
        times: [u64; 2],
        queues: impl Iterator<Item = (&'a QueueId, &'a Vec<u8>)>,
    ) -> Question {
        let (mut ids, mut args) =
            (Vec::new(), vec![PEEK_CONTENTION.to_vec(), times.map(u64::to_le_bytes).concat()]);
        for (id, key) in queues.take(KEYS_MAX) {
            ids.push(*id);
            if key.len() <= KEY_BYTES_MAX {
                args.extend([id.1.to_le_bytes().to_vec(), key.clone()]);
            }
        }
        Question { group, ids, args, changes: None, is_polling: false }
    }
}

impl SessionContext {
    /// Adopts new routes, and processes the answers to the `PEEK`s that were added to other batches.
    #[inline]
    pub(crate) fn refresh_remote_waiters(&mut self, settled: &Settled) {
        let (remote, version) = (&mut self.remote_waiters, self.groups.version());
        if remote.routes_version.replace(version) != Some(version) {
            remote.has_groups =
                self.access.source == UserSource::Remote || self.groups.views().any(|view| !view.is_member);
            remote.groups.clear();
        }
        for (purpose, reply) in settled.peeked.take() {
            let Some(mut answer) = bulk(&reply) else { continue };
            if purpose == Purpose::Awaited {
                if let Some(group) =
                    answer.try_get_u32_le().ok().and_then(|id| remote.groups.get_mut(&GroupId(id)))
                {
                    group.keys = answer.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
                }
            } else if let Some(overtaken) = Contention::decode(answer).filter(|it| it.is_ready) {
                if OVERTAKEN_MAX <= remote.losses.len() {
                    remote.losses.clear();
                }
                let losses = remote.losses.entry(overtaken.first).or_default();
                *losses = losses.saturating_add(1);
            }
        }
    }

    fn group_of(&self, key: &[u8]) -> GroupId {
        self.groups.routes().map_or(GROUP_ONE, |routes| routes.router.group_of(key))
    }

    /// The key's group, if this node has no replica of it.
    fn remote_group(&self, key: &[u8]) -> Option<GroupId> {
        let group = self.remote_waiters.has_groups.then(|| self.group_of(key))?;
        let view =
            self.groups.routes().map_or(self.groups.views().next(), |routes| routes.groups.get(&group))?;
        let is_remote = !view.is_member || self.access.source == UserSource::Remote;
        is_remote.then_some(group)
    }

    /// Whether the key was awaited when its group was last asked, and asks again if that is due. `None` if the key is not remote.
    pub(crate) fn is_awaited_remotely(&mut self, key: &[u8], hash: u64) -> Option<bool> {
        let group = self.remote_group(key)?;
        let awaited = self.remote_waiters.groups.entry(group).or_default();
        let is_awaited = awaited.keys.contains(&hash);
        if awaited.list_at <= self.now {
            awaited.list_at = self.now.after(LIST_AFTER);
            self.peek_in_batch(group, Purpose::Awaited, &[PEEK_AWAITED, &group.0.to_le_bytes()]);
        }
        Some(is_awaited)
    }

    /// Adds a `PEEK` to the group's open write batch. No command waits for its answer.
    fn peek_in_batch(&mut self, group: GroupId, purpose: Purpose, args: &[&[u8]]) {
        let reply = SMALL_BYTES + if purpose == Purpose::Awaited { LISTED_BYTES_MAX } else { 0 };
        let handle = self.groups.select(group);
        // If this cannot be sent, a later command asks again.
        let _is_sent = self.send_internal(handle, BatchKind::Write, purpose, Cost { growth: 0, reply }, args);
    }
}

impl Session {
    /// Returns why a command must wait for the blocked clients of a group without a replica here.
    pub(crate) fn give_way_remotely(
        &mut self,
        context: &mut SessionContext,
        effect: &Effect,
        counts: &CommandCounts,
    ) -> Option<Stop> {
        let inquiry = self.fairness.inquiry()?;
        let open = effect.takes.iter().filter(|(id, _)| !inquiry.settled.contains_key(id));
        let Some(group) = open.clone().find_map(|(_, key)| context.remote_group(key)) else {
            let question =
                inquiry.repeat.take().filter(|it| context.remote_waiters.groups.contains_key(&it.group))?;
            let args = Vec::from_iter(question.args.iter().map(Vec::as_slice));
            context.peek_in_batch(question.group, Purpose::Overtaking, &args);
            return None;
        };
        if let Some(at) = inquiry.ask_at.filter(|at| context.now < *at) {
            return Some(self.park(context, at));
        }
        let missed_at = context.remote_waiters.groups.get(&group).map_or(0, |group| group.missed_at);
        let queues = open.filter(|(_, key)| context.group_of(key) == group);
        let question = Question::new(group, [missed_at, inquiry.began.unwrap_or(u64::MAX)], queues);
        self.ask_store(context, Question { is_polling: effect.is_polling, ..question }, counts)
    }

    /// Parks the connection while a woken client of `queue` has its turn, at most until `until`. Meanwhile it
    /// asks the store whether the key has anything for that client.
    pub(crate) fn await_turn(
        &mut self,
        context: &mut SessionContext,
        queue: (&QueueId, &Vec<u8>),
        until: Instant,
        counts: &CommandCounts,
    ) -> Stop {
        let Some(inquiry) = self.fairness.inquiry() else { return self.park(context, until) };
        let ask_at = *inquiry.ask_at.get_or_insert(context.now.after(CHECK_AFTER));
        if context.now < ask_at {
            return self.park(context, until.min(ask_at));
        }
        let changes = Some(context.front_ends.hub().queues().changes());
        let question = Question::new(context.group_of(queue.1), [0, u64::MAX], std::iter::once(queue));
        self.ask_store(context, Question { changes, ..question }, counts)
            .unwrap_or_else(|| self.park(context, until))
    }

    pub(crate) fn park(&self, context: &mut SessionContext, until: Instant) -> Stop {
        context.waiters.park(self.conn_id, until);
        Stop::Blocked
    }

    /// Sends a question to the store. Returns `None` if the group refuses it.
    fn ask_store(
        &mut self,
        context: &mut SessionContext,
        question: Question,
        counts: &CommandCounts,
    ) -> Option<Stop> {
        let handle = context.groups.select(question.group);
        match self.submit_probe(context, (handle, Op::Peek), question.args.iter().map(Vec::as_slice), counts)
        {
            Ok(()) => {
                self.fairness.question = Some((self.output.planned, Box::new(question)));
                Some(Stop::Waiting)
            }
            Err(Refusal::Wait(stop)) => Some(stop),
            Err(Refusal::Error(_)) => None,
        }
    }

    /// Processes the answer to the open question. Returns false while there is none. After a failure the
    /// command goes ahead.
    #[inline(never)]
    pub(crate) fn take_contention(&mut self, context: &mut SessionContext, answered: u64) -> bool {
        let Some((_, question)) = self.fairness.question.take_if(|(at, _)| *at <= answered) else {
            return false;
        };
        let answer = match self.flow.dropped().take() {
            Some(Dropped::Reply(reply)) => bulk(&reply).and_then(Contention::decode),
            _ => None,
        };
        let (Some(inquiry), remote, now) =
            (self.fairness.inquiry(), &mut context.remote_waiters, context.now)
        else {
            return true;
        };
        inquiry.ask_at = None;
        if let Some(changes) = question.changes {
            if answer.is_some_and(|answer| !answer.is_ready) {
                context.front_ends.hub().queues().cancel_turn(question.ids[0], changes);
            }
            return true;
        }
        if let Some(answer) = answer {
            let began = *inquiry.began.get_or_insert(answer.now);
            if !answer.is_ready {
                let losses = remote.losses.get(&answer.first).copied().unwrap_or(0);
                let pause = pause_after(losses, question.is_polling).filter(|_| !inquiry.has_paused);
                inquiry.has_paused |= pause.is_some();
                (inquiry.ask_at, inquiry.give_up_at) = (pause.map(|pause| now.after(pause)), None);
            } else if now < *inquiry.give_up_at.get_or_insert(now.after(GRACE)) {
                inquiry.ask_at = Some(now.after(ASK_AFTER));
            } else if let Some(group) = remote.groups.get_mut(&question.group) {
                group.missed_at = began;
            }
        }
        if inquiry.ask_at.is_none() {
            let has_waiter = answer.is_some_and(|answer| !answer.is_ready);
            inquiry.settled.extend(question.ids.iter().map(|id| (*id, has_waiter)));
            (inquiry.repeat, inquiry.give_up_at) = (has_waiter.then_some(question), None);
        }
        true
    }
}
