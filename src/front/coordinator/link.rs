//! [`Link`]: how transactions reach groups and wait.

use super::Task;
use crate::shared::caller::{Caller, Replies};
use crate::shared::routes::Routes;
use crate::shared::transactions::Signal;
use bytes::Bytes;
use quorate_core::base::{GroupId, Instant, Latest, NodeId, ReadMode, SortedMap, lock};
use quorate_core::limits::BATCH_BYTES_MAX;
use quorate_core::wire::hop::Failure;
use quorate_resp::blob::{CHUNK_BYTES, UploadId};
use quorate_resp::coordination::search::Scatter;
use quorate_resp::coordination::{COORDINATOR_BYTES, Id, Message, Status, Verb};
use quorate_resp::read;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

/// A message that must get through is repeated for this long. Then recovery takes over.
const REPEAT_FOR: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_millis(50);
const CHUNKS_PER_BATCH: usize = 16;

/// A batch for each of some groups.
pub(super) type Round = Vec<(GroupId, Bytes)>;
/// The status and the items of the reply to a message.
pub(crate) type Answer = Result<(Status, Bytes), Failure>;

pub(super) struct Link {
    routes: Latest<Routes>,
    caller: Caller,
    signal: Arc<Signal>,
    /// Only the coordinator's thread uses it.
    state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    pub now: Instant,
    /// The end of the first sleep.
    pub wake_at: Option<Instant>,
    pub name: [u8; COORDINATOR_BYTES],
    numbered: u64,
    /// The last time that a group has reported. It orders transactions fairly whatever the nodes' clocks say.
    pub log_time: u64,
    /// How long the last successful attempt took.
    pub round_time: Duration,
    /// The transactions that it runs or recovers.
    pub owned: Vec<Id>,
    /// The groups that have not answered their last message.
    pub silent: Vec<GroupId>,
    /// The `Forget` messages that wait to be sent together.
    pub forgets: SortedMap<GroupId, Vec<u8>>,
    pub spawned: Vec<Task<()>>,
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

impl Link {
    pub fn new(routes: Latest<Routes>, caller: Caller, signal: Arc<Signal>) -> Link {
        Link { routes, caller, signal, state: Mutex::default() }
    }
    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
    pub fn routes(&self) -> Arc<Routes> {
        self.routes.latest()
    }
    pub fn scatter(&self) -> Option<Scatter> {
        self.routes().fronts.transactions().scatter.get().copied()
    }
    pub fn now(&self) -> Instant {
        self.state().now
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
    pub fn spawn(&self, task: Task<()>) {
        self.state().spawned.push(task);
        self.signal.raise();
    }

    /// Waits for a condition that changes only when the coordinator has work.
    pub async fn until(&self, holds: &(dyn Fn() -> bool + Sync)) {
        poll_fn(|_| if holds() { Poll::Ready(()) } else { Poll::Pending }).await
    }

    pub async fn sleep(&self, time: Duration) {
        let end = self.now().after(time);
        let is_over = || {
            let mut state = self.state();
            state.wake_at = state.wake_at.into_iter().chain(Some(end).filter(|end| state.now < *end)).min();
            end <= state.now
        };
        self.until(&is_over).await
    }

    /// Sends writes whose loss recovery makes up for.
    pub fn post(&self, round: Round) {
        round.into_iter().for_each(|(group, batch)| self.caller.call(group, batch, true, |_| ()));
    }

    /// Sends all batches at once: reads in `mode`, or else writes.
    pub async fn call(&self, round: Round, mode: Option<ReadMode>) -> Vec<Result<Replies, Failure>> {
        let results = Arc::new(Mutex::new((vec![Err(Failure::Draining); round.len()], round.len())));
        for (at, (group, batch)) in round.into_iter().enumerate() {
            let (results, signal) = (results.clone(), self.signal.clone());
            let callback = move |result| {
                let (all, missing) = &mut *lock(&results);
                (all[at], *missing) = (result, *missing - 1);
                if *missing == 0 {
                    signal.raise();
                }
            };
            match mode {
                Some(mode) => self.caller.read(group, batch, mode, callback),
                None => self.caller.call(group, batch, true, callback),
            }
        }
        self.until(&|| lock(&results).1 == 0).await;
        std::mem::take(&mut lock(&results).0)
    }

    /// Sends one message of any size to each group.
    pub async fn ask(&self, mut round: Round) -> Vec<Answer> {
        let groups = Vec::from_iter(round.iter().map(|(group, _)| *group));
        for (group, message) in round.iter_mut().filter(|(_, message)| BATCH_BYTES_MAX < message.len()) {
            match self.upload(*group, message).await {
                Ok(short) => *message = short,
                Err(why) => {
                    return vec![
                        Err(if why == Failure::Indeterminate { Failure::NoLeader } else { why });
                        groups.len()
                    ];
                }
            }
        }
        let results = self.call(round, None).await;
        let silent = &mut self.state().silent;
        silent.retain(|group| !groups.contains(group));
        silent.extend(
            groups.iter().zip(&results).filter(|(_, result)| result.is_err()).map(|(group, _)| group),
        );
        results.into_iter().map(answer_of).collect()
    }

    /// Stages a message, and returns the one that stands for it.
    async fn upload(&self, group: GroupId, message: &[u8]) -> Result<Bytes, Failure> {
        let (id, mut upload, mut number) = (self.new_id(), UploadId::default(), 0);
        upload[..id.len()].copy_from_slice(&id);
        for bytes in message.chunks(CHUNKS_PER_BATCH * CHUNK_BYTES) {
            let mut batch = Vec::new();
            for body in bytes.chunks(CHUNK_BYTES) {
                batch.extend(Message { verb: Verb::Chunk, id, number, extra: &upload, body }.encode());
                number += 1;
            }
            if answer_of(self.call(vec![(group, batch.into())], None).await.remove(0))?.0 != Status::Ok {
                return Err(Failure::Overloaded);
            }
        }
        Ok(Message { extra: &upload, ..Message::new(Verb::Large, id) }.encode().into())
    }

    /// Like `ask`, and repeats the messages that fail.
    pub async fn insist(&self, round: Round) -> Vec<Answer> {
        let (begun, mut answers) = (self.now(), vec![Err(Failure::NoLeader); round.len()]);
        let mut missing: Vec<usize> = (0..round.len()).collect();
        loop {
            let new = self.ask(missing.iter().map(|at| round[*at].clone()).collect()).await;
            missing.iter().zip(new).for_each(|(at, answer)| answers[*at] = answer);
            missing.retain(|at| !matches!(answers[*at], Ok(_) | Err(Failure::Draining | Failure::NoGroup)));
            if missing.is_empty() || REPEAT_FOR <= self.now().since(begun) {
                return answers;
            }
            self.sleep(Duration::from_millis(1) + pause_after(self.now().since(begun))).await;
        }
    }
}
