//! [`Runtime`]: lets the futures of transactions send batches to groups, and wait for answers and timers.

use super::Task;
use crate::outcome::{Outcome, Replies};
use crate::shared::routes::Routes;
use crate::shared::transactions::Signal;
use bytes::Bytes;
use quorate_core::base::{Body, GroupId, Instant, Latest, NodeId, ReadMode, SortedMap, level, lock};
use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_core::wire::hop::{Demand, Failure};
use quorate_resp::blob::{CHUNK_BYTES, UploadId};
use quorate_resp::coordination::search::Scatter;
use quorate_resp::coordination::{COORDINATOR_BYTES, Id, Message, Status, Verb};
use quorate_resp::read;
use std::future::poll_fn;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

const PAUSE_MAX: Duration = Duration::from_millis(50);
const CONTESTED_FOR: Duration = Duration::from_secs(10);
const CHUNKS_PER_BATCH: usize = 16;
/// Waiting `Forget` messages are put in front of another batch only up to this size, because copying a longer
/// batch costs more than another log entry.
const SHARED_BYTES_MAX: usize = 64 << 10;

/// A batch for each of some groups.
pub(super) type Round = Vec<(GroupId, Bytes)>;
/// The status and the items of the reply to a message.
pub(crate) type Answer = Result<(Status, Bytes), Failure>;

/// Identifies a batch of the coordinator by its round and its position in that round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket(u64, usize);

pub(super) struct Runtime {
    routes: Latest<Routes>,
    /// Tells the front end that the coordinator has work.
    pub signal: Arc<Signal>,
    /// Only the coordinator's thread uses it. The lock makes the futures `Send`.
    state: Mutex<State>,
}

/// A round whose answers may still be in flight. They are discarded once this is dropped.
pub(super) struct Sent<'l> {
    runtime: &'l Runtime,
    number: u64,
}

type Results = Vec<Option<Result<Replies, Failure>>>;

#[derive(Default)]
pub(super) struct State {
    pub now: Instant,
    /// The earliest time at which a sleeping future must be polled.
    pub wake_at: Option<Instant>,
    /// The prefix of this coordinator's transaction ids.
    pub name: [u8; COORDINATOR_BYTES],
    /// The counter from which transaction ids and rounds get their numbers.
    numbered: u64,
    /// The last log time that a group has reported. It orders transactions fairly, whatever the nodes' clocks
    /// say.
    pub log_time: u64,
    /// How long the last successful attempt took.
    pub round_time: Duration,
    /// Until when this coordinator expects to meet the transactions of others.
    contested_until: Instant,
    /// The transactions that this coordinator runs or recovers.
    pub owned: Vec<Id>,
    /// The groups that have not answered their last message.
    pub silent: Vec<GroupId>,
    /// The `Forget` messages that wait for another message to their group, and since when.
    pub forgets: SortedMap<GroupId, (Instant, Vec<u8>)>,
    /// New background tasks, which the coordinator takes over.
    pub spawned: Vec<Task<'static, ()>>,
    /// The transactions that should poll a group, because that group has reported a change.
    pub news: Vec<(Id, GroupId)>,
    /// The results of each round, and the number of those that are missing.
    rounds: SortedMap<u64, (Results, usize)>,
    pub outbox: Vec<(GroupId, Demand, Ticket)>,
    pub outcomes: Vec<(u64, Outcome)>,
}

/// The pause before repeating something that has taken `waited` so far. A lock is usually free after a round or two.
pub(crate) fn pause_after(waited: Duration) -> Duration {
    (waited.saturating_sub(Duration::from_millis(5)) / 8).min(PAUSE_MAX)
}

/// The same message for each group.
pub(super) fn to_all(groups: &[GroupId], message: Message<'_>) -> Round {
    let batch = Bytes::from(message.encode());
    groups.iter().map(|group| (*group, batch.clone())).collect()
}

/// Takes an integer from the front of some items.
pub(super) fn integer(items: &mut &[u8]) -> Option<i64> {
    read::number(read::expect(items, read::Kind::Integer)?.bytes)
}

pub(super) fn last_reply(Replies { bytes, ends }: Replies) -> Bytes {
    bytes.slice(ends.iter().nth_back(1).map_or(0, |end| bytes.len().min(*end as usize))..)
}

/// The answer to the last message of a batch.
pub(crate) fn answer_of(result: Result<Replies, Failure>) -> Answer {
    let bytes = last_reply(result?);
    let mut last = &bytes[..];
    // A large message whose chunks were lost has not run.
    let failure = if last == b"_\r\n" { Failure::Overloaded } else { Failure::Indeterminate };
    Ok((Status::take(&mut last).ok_or(failure)?, bytes.slice_ref(last)))
}

impl Runtime {
    pub fn new(routes: Latest<Routes>, signal: Arc<Signal>) -> Runtime {
        Runtime { routes, signal, state: Mutex::default() }
    }
    pub fn begin_turn(&self, now: Instant) {
        self.signal.is_raised.swap(false, SeqCst);
        let State { now: time, wake_at, news, owned, .. } = &mut *self.state();
        (*time, *wake_at) = (now, None);
        for item in lock(&self.signal.news).drain(..).filter(|(id, _)| owned.contains(id)) {
            news.extend((!news.contains(&item)).then_some(item));
        }
    }
    pub fn answer(&self, Ticket(round, at): Ticket, result: Result<Replies, Failure>) {
        if let Some((results, missing)) = self.state().rounds.get_mut(&round) {
            (results[at], *missing) = (Some(result), *missing - 1);
            self.signal.is_raised.fetch_or(*missing == 0, Relaxed);
        }
    }
    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
    pub fn routes(&self) -> Arc<Routes> {
        self.routes.latest()
    }
    /// The function that runs a search over several partitions, if the node has set one.
    pub fn scatter(&self) -> Option<Scatter> {
        self.routes().front_ends.transactions().scatter.get().copied()
    }
    /// Whether these groups keep balances and order pipelines.
    pub fn have_level_6(&self, mut groups: impl Iterator<Item = GroupId>) -> bool {
        let routes = self.routes();
        groups.all(|group| routes.groups.get(&group).is_some_and(|it| level::V6 <= it.level.get()))
    }
    /// Notes that a transaction has waited for one of another coordinator, or has not got its locks.
    pub fn note_contest(&self) {
        let mut state = self.state();
        state.contested_until = state.now.after(CONTESTED_FOR);
    }
    /// Whether nothing like that has happened lately.
    pub fn is_alone(&self) -> bool {
        let state = self.state();
        state.contested_until <= state.now
    }
    pub fn now(&self) -> Instant {
        self.state().now
    }
    pub fn round_time(&self) -> Duration {
        self.state().round_time
    }
    pub fn node(&self) -> NodeId {
        NodeId(self.state().name[0])
    }
    pub fn new_id(&self) -> Id {
        let (mut state, mut id) = (self.state(), Id::default());
        state.numbered += 1;
        id[..COORDINATOR_BYTES].copy_from_slice(&state.name);
        id[COORDINATOR_BYTES..].copy_from_slice(&state.numbered.to_be_bytes());
        id
    }
    pub fn spawn(&self, task: Task<'static, ()>) {
        self.state().spawned.push(task);
        self.signal.is_raised.store(true, Relaxed);
    }

    /// Waits for a condition that changes only when the coordinator has work.
    pub async fn until(&self, holds: &(dyn Fn() -> bool + Sync)) {
        poll_fn(|_| if holds() { Poll::Ready(()) } else { Poll::Pending }).await
    }

    /// Whether `end` has come. If not, this schedules a turn of the coordinator for that time.
    pub fn is_past(&self, end: Instant) -> bool {
        let mut state = self.state();
        state.wake_at = state.wake_at.into_iter().chain(Some(end).filter(|end| state.now < *end)).min();
        end <= state.now
    }

    pub async fn sleep(&self, time: Duration) {
        let end = self.now().after(time);
        self.until(&|| self.is_past(end)).await
    }

    /// Sends all batches at once: reads in `mode`, or else writes.
    pub fn send(&self, round: Round, mode: Option<ReadMode>) -> Sent<'_> {
        let mut state = self.state();
        state.numbered += 1;
        let (number, left) = (state.numbered, state.now);
        state.rounds.insert(number, (vec![None; round.len()], round.len()));
        for (at, (group, batch)) in round.into_iter().enumerate() {
            let request = match mode {
                Some(mode) => Demand::read(0, batch, mode),
                None => Demand::Write { sequence: 0, body: Body::new(batch), growth: 0, left },
            };
            state.outbox.push((group, request, Ticket(number, at)));
        }
        Sent { runtime: self, number }
    }

    /// Sends writes without waiting for their answers. Recovery makes up for any that are lost.
    pub fn post(&self, round: Round) {
        self.send(round, None);
    }

    /// Like `send`, and waits for all results.
    pub async fn call(&self, round: Round, mode: Option<ReadMode>) -> Vec<Result<Replies, Failure>> {
        let sent = self.send(round, mode);
        sent.wait(None).await;
        sent.take().into_iter().flatten().collect()
    }

    /// Sends one message of any size to each group.
    pub async fn ask(&self, round: Round) -> Vec<Answer> {
        self.ask_within(round, None).await
    }

    /// Like `ask`. The outcome of a message is unknown if its answer takes longer than `limit`.
    pub async fn ask_within(&self, round: Round, limit: Option<Duration>) -> Vec<Answer> {
        let groups = Vec::from_iter(round.iter().map(|(group, _)| *group));
        let sent = match self.shorten(round).await {
            Ok(round) => self.send(self.with_forgets(round), None),
            Err(why) => return vec![Err(why); groups.len()],
        };
        sent.wait(limit.map(|limit| self.now().after(limit))).await;
        let results =
            Vec::from_iter(sent.take().into_iter().map(|it| it.unwrap_or(Err(Failure::Indeterminate))));
        self.note_silence(groups.into_iter().zip(results.iter().map(Result::is_err)));
        results.into_iter().map(answer_of).collect()
    }

    /// Puts each group's waiting `Forget` messages in front of its batch.
    fn with_forgets(&self, mut round: Round) -> Round {
        let forgets = &mut self.state().forgets;
        for (group, batch) in &mut round {
            if forgets.get(group).is_some_and(|(_, waiting)| waiting.len() + batch.len() <= SHARED_BYTES_MAX)
                && let Some((_, mut both)) = forgets.remove(group)
            {
                both.extend_from_slice(batch);
                *batch = both.into();
            }
        }
        round
    }

    /// Records for each group whether it has failed to answer.
    pub fn note_silence(&self, groups: impl Iterator<Item = (GroupId, bool)>) {
        let silent = &mut self.state().silent;
        for (group, is_silent) in groups {
            silent.retain(|other| *other != group);
            silent.extend(is_silent.then_some(group));
        }
    }

    /// Uploads in chunks the messages that do not fit a batch, and replaces them with references. After an
    /// error, none of the messages has been sent.
    pub async fn shorten(&self, mut round: Round) -> Result<Round, Failure> {
        for (group, message) in round.iter_mut().filter(|(_, message)| BATCH_BYTES_MAX < message.len()) {
            let staged = self.upload(*group, message).await;
            *message =
                staged.map_err(|why| if why == Failure::Indeterminate { Failure::NoLeader } else { why })?;
        }
        Ok(round)
    }

    /// Uploads a message in chunks, and returns a short message that refers to it.
    async fn upload(&self, group: GroupId, message: &[u8]) -> Result<Bytes, Failure> {
        let (id, mut upload, mut number) = (self.new_id(), UploadId::default(), 0);
        upload[..id.len()].copy_from_slice(&id);
        for bytes in message.chunks(CHUNKS_PER_BATCH * CHUNK_BYTES) {
            let mut batch = Vec::new();
            for body in bytes.chunks(CHUNK_BYTES) {
                batch.extend(
                    Message { number, extra: &upload, body, ..Message::new(Verb::Chunk, id) }.encode(),
                );
                number += 1;
            }
            if answer_of(self.call(vec![(group, batch.into())], None).await.remove(0))?.0 != Status::Ok {
                return Err(Failure::Overloaded);
            }
        }
        Ok(Message { extra: &upload, ..Message::new(Verb::Large, id) }.encode().into())
    }
}

impl Sent<'_> {
    /// Waits for all results, at most until `end`. Returns whether they have come.
    pub async fn wait(&self, end: Option<Instant>) -> bool {
        let is_complete = || self.runtime.state().rounds[&self.number].1 == 0;
        self.runtime.until(&|| is_complete() || end.is_some_and(|end| self.runtime.is_past(end))).await;
        is_complete()
    }

    /// The results that have come since the last call.
    pub fn take(&self) -> Results {
        let mut state = self.runtime.state();
        state
            .rounds
            .get_mut(&self.number)
            .into_iter()
            .flat_map(|(results, _)| results)
            .map(Option::take)
            .collect()
    }
}

impl Drop for Sent<'_> {
    fn drop(&mut self) {
        self.runtime.state().rounds.remove(&self.number);
    }
}
