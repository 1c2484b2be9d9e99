//! [`Transaction`]: runs the steps and the commit of a transaction that has its locks, and determines the outcome of another node's transaction.
//!
//! An *enqueued* transaction, one that got its locks from the queues of feature level 5, is committed once
//! any group has begun to run it. Until then its coordinator may abort it, so a partition that fails
//! meanwhile leaves no lock behind in the others. A transaction of feature level 4 is committed once all
//! groups have granted the same attempt. A *pipeline* is committed once its first group has ordered it.

use super::runtime::{Answer, Round, Runtime, answer_of, integer, pause_after, to_all};
use bytes::Bytes;
use quorate_core::base::GroupId;
use quorate_core::base::canary::{self, Canary};
use quorate_core::wire::hop::Failure;
use quorate_resp::coordination::{Id, Message, Status, Verb};
use quorate_resp::read;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Other nodes take a transaction over after this long without progress, plus a few rounds. It is about an
/// election timeout.
pub(super) const TAKEOVER_TIMEOUT: Duration = Duration::from_millis(200);
/// A message that must get through is repeated for this long. Then recovery takes over.
const REPEAT_FOR: Duration = Duration::from_secs(5);

/// A callback that receives the answers so far when some are late.
pub(super) type Progress<'a> = &'a mut (dyn FnMut(&[Answer]) + Send);

/// A transaction that this node runs or recovers.
pub(super) struct Transaction<'l> {
    pub runtime: &'l Runtime,
    pub id: Id,
    pub groups: Vec<GroupId>,
    /// Whether it may be a pipeline, which the first of its groups must order before any runs it.
    pub needs_order: bool,
    is_committed: AtomicBool,
    /// A message that would commit the transaction has an unknown outcome.
    may_be_committed: AtomicBool,
}

pub(super) enum Verdict {
    /// The transaction is committed. If steps may be left to run, this holds the command from which they are
    /// derived (its program).
    Committed(Bytes),
    /// The transaction is aborted, or else it has committed everywhere and was forgotten.
    Aborted,
    Unknown,
}

pub(super) fn status(answer: &Answer) -> Result<Status, Failure> {
    answer.as_ref().map(|(status, _)| *status).map_err(|why| *why)
}

/// Whether it is unknown if the message has taken effect.
pub(super) fn is_uncertain(answer: &Answer) -> bool {
    matches!(answer, Err(Failure::Indeterminate | Failure::Unverified))
}

/// The items of an `Ok`.
pub(super) fn items(answer: &Answer) -> Option<&Bytes> {
    answer.as_ref().ok().filter(|(status, _)| *status == Status::Ok).map(|(_, items)| items)
}

impl<'l> Transaction<'l> {
    pub fn new(runtime: &'l Runtime, id: Id, groups: Vec<GroupId>) -> Transaction<'l> {
        runtime.state().owned.push(id);
        Transaction {
            runtime,
            id,
            groups,
            needs_order: false,
            is_committed: false.into(),
            may_be_committed: false.into(),
        }
    }

    /// A transaction of another coordinator, whose kind is unknown.
    pub fn foreign(runtime: &'l Runtime, id: Id, groups: Vec<GroupId>) -> Transaction<'l> {
        let mut transaction = Transaction::new(runtime, id, groups);
        transaction.needs_order = true;
        transaction
    }

    pub fn to_all(&self, verb: Verb) -> Round {
        to_all(&self.groups, Message::new(verb, self.id))
    }

    pub fn set_committed(&self) {
        self.is_committed.store(true, Relaxed);
    }

    /// Call this after a step or a commit without a reply. Aborts the transaction if it has certainly not
    /// run, and returns whether it was aborted.
    pub fn abort_if_unrun(&self) -> bool {
        let is_unrun = !self.is_committed.load(Relaxed) && !self.may_be_committed.load(Relaxed);
        if is_unrun {
            self.runtime.post(self.to_all(Verb::Abort));
        }
        is_unrun
    }

    /// Takes the transaction over, and determines whether it is committed. Every node that asks comes to the
    /// same verdict.
    pub async fn inquire(&self) -> Verdict {
        let answers = self.runtime.ask(self.to_all(Verb::Inquire)).await;
        let any = |wanted: Status| answers.iter().any(|answer| status(answer) == Ok(wanted));
        let parse = |(_, items): &(Status, Bytes)| {
            let mut rest = &items[..];
            let (attempt, program) = (integer(&mut rest).unwrap_or(0), read::item(&mut rest));
            (attempt, program.map(|program| items.slice_ref(program.bytes)), integer(&mut rest).is_some())
        };
        let parts = Vec::from_iter(answers.iter().flatten().map(parse));
        let program = answers.first().and_then(|first| parse(first.as_ref().ok()?).1);
        let verdict = match program {
            _ if any(Status::Committed) => Verdict::Committed(Bytes::new()),
            _ if parts.iter().any(|(attempt, ..)| *attempt == 0 || *attempt != parts[0].0) => {
                Verdict::Aborted
            }
            Some(program) if any(Status::Running) => Verdict::Committed(program),
            _ if parts.len() < answers.len() => Verdict::Unknown,
            _ if parts.iter().any(|(.., is_enqueued)| *is_enqueued) => Verdict::Aborted,
            program => program.map_or(Verdict::Unknown, Verdict::Committed),
        };
        self.is_committed.fetch_or(matches!(verdict, Verdict::Committed(_)), Relaxed);
        verdict
    }

    /// Sends steps or commits, and repeats those that fail. A group in which another node has taken the transaction over runs them only
    /// once it has been told that the transaction is committed.
    pub async fn run(&self, round: Round, progress: Progress<'_>) -> Vec<Answer> {
        let (runtime, begun) = (self.runtime, self.runtime.now());
        let mut answers = vec![Err(Failure::NoLeader); round.len()];
        let mut missing = Vec::from_iter(0..round.len());
        loop {
            self.send(&round, &missing, &mut answers, progress).await;
            if canary::on(Canary::AbortOnTimeout) && answers.iter().any(is_uncertain) {
                self.may_be_committed.store(false, Relaxed);
                return answers;
            }
            let (is_committed, mut taken_over) = (self.is_committed.load(Relaxed), Vec::new());
            missing = Vec::from_iter((0..round.len()).filter(|at| match status(&answers[*at]) {
                Ok(Status::Wait) if is_committed => {
                    taken_over.push(round[*at].0);
                    true
                }
                other => !matches!(other, Ok(_) | Err(Failure::Draining | Failure::NoGroup)),
            }));
            if missing.is_empty() || REPEAT_FOR <= runtime.now().since(begun) {
                return answers;
            }
            progress(&answers);
            runtime.post(to_all(&taken_over, Message::new(Verb::Confirm, self.id)));
            runtime.sleep(Duration::from_millis(1) + pause_after(runtime.now().since(begun))).await;
        }
    }

    /// Sends the messages at `positions` once, and stores their answers.
    async fn send(&self, round: &Round, positions: &[usize], answers: &mut [Answer], progress: Progress<'_>) {
        let sent = match self.runtime.shorten(positions.iter().map(|at| round[*at].clone()).collect()).await {
            Ok(round) => self.runtime.send(round, None),
            Err(why) => return positions.iter().for_each(|at| answers[*at] = Err(why)),
        };
        let mut end = Some(self.runtime.now().after(TAKEOVER_TIMEOUT + 3 * self.runtime.round_time()));
        loop {
            let is_complete = sent.wait(end.take()).await;
            for (at, result) in positions.iter().zip(sent.take()) {
                if result.is_some() || !is_complete {
                    self.runtime
                        .note_silence(std::iter::once((round[*at].0, !matches!(result, Some(Ok(_))))));
                }
                result.into_iter().for_each(|result| answers[*at] = answer_of(result));
            }
            let has_run = |answer| matches!(status(answer), Ok(Status::Ok | Status::Committed));
            self.is_committed.fetch_or(answers.iter().any(has_run), Relaxed);
            self.may_be_committed.fetch_or(answers.iter().any(is_uncertain), Relaxed);
            if is_complete {
                return;
            }
            progress(answers);
        }
    }

    /// Commits a pipeline, and returns what its `Commit` must carry. That is nothing for other transactions.
    pub async fn order(&self, progress: Progress<'_>) -> Result<Bytes, Answer> {
        if !self.needs_order {
            return Ok(Bytes::new());
        }
        let round = to_all(&self.groups[..1], Message::new(Verb::Order, self.id));
        match self.run(round, &mut |_| progress(&[])).await.remove(0) {
            Ok((Status::Ok, items)) => Ok(items.slice_ref(read::bulk(&items).unwrap_or_default())),
            // The group is too old for pipelines, or has forgotten one that has run everywhere.
            Ok((Status::Gone, _)) if self.is_committed.load(Relaxed) => Ok(Bytes::new()),
            other => Err(other),
        }
    }

    /// Commits a transaction that this node has taken over. The groups record their replies for its coordinator.
    /// `order` is the result of `order`.
    pub async fn finish(&self, order: &[u8]) -> Vec<Answer> {
        // An enqueued part that was taken over runs only after `Confirm`. A prepared part, which only older logs hold, ignores it.
        let confirm = Message::new(Verb::Confirm, self.id);
        let commit = Message { number: 1, extra: order, ..Message::new(Verb::Commit, self.id) };
        let batch = Bytes::from([confirm.encode(), commit.encode()].concat());
        self.runtime.ask(self.groups.iter().map(|group| (*group, batch.clone())).collect()).await
    }

    /// Runs each group's commands and releases the locks. The items of each answer are the group's replies.
    pub async fn commit(&self, progress: Progress<'_>) -> Vec<Answer> {
        let order = match self.order(progress).await {
            Ok(order) => order,
            Err(answer) => return vec![answer; self.groups.len()],
        };
        let commit = Message { extra: &order, ..Message::new(Verb::Commit, self.id) };
        let answers = self.run(to_all(&self.groups, commit), progress).await;
        let has_ended = |answer| matches!(status(answer), Ok(Status::Ok | Status::Committed | Status::Gone));
        if self.is_committed.load(Relaxed) && answers.iter().all(has_ended) {
            let (forget, mut state) = (Message::new(Verb::Forget, self.id).encode(), self.runtime.state());
            let now = state.now;
            for group in &self.groups {
                state.forgets.entry(*group).or_insert_with(|| (now, Vec::new())).1.extend(&forget);
            }
        }
        answers
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        let mut state = self.runtime.state();
        state.owned.retain(|id| *id != self.id);
        state.news.retain(|(id, _)| *id != self.id);
    }
}
