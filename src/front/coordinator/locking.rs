//! Gets the locks of a transaction in all its groups.
//!
//! Each *try* is a transaction of its own, which asks all groups once and then waits in their lock queues.
//! Within a try, the request to a group may be renewed as a new *attempt*. If a group does not answer in
//! time, or a timed-out transaction holds a lock, the try is aborted. The commands then wait without any
//! locks, so that they hold up nobody else.
//!
//! A *barrier* is a transaction that changes nothing, and excludes only other transactions.

use super::Job;
use super::runtime::{Answer, Round, Runtime, answer_of, integer, pause_after, to_all};
use super::transaction::{TAKEOVER_TIMEOUT, Transaction, is_uncertain, status};
use crate::replies::order::failure_text;
use bytes::Bytes;
use quorate_catalog::Class;
use quorate_core::base::{GroupId, Instant, ReadMode, SortedMap};
use quorate_core::wire::hop::Failure;
use quorate_resp::coordination::locks::{Locks, UNDECLARED, WHOLE};
use quorate_resp::coordination::{FROZEN, Id, Message, Part, PartKind, STUCK, Status, Verb, balance};
use quorate_resp::read;
use std::time::Duration;

/// The longest timeout after which other nodes may take a transaction over.
const TIMEOUT_MAX: Duration = Duration::from_secs(4);
/// The timeout of a barrier. It is longer than that of other transactions, because a backup fails if its
/// barrier is taken over, and the replica that it reads may first have to catch up.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(2);
/// Commands fail if they have not got their locks within this time.
const LOCK_WITHIN: Duration = Duration::from_secs(10);
const CONTENDED: &str =
    "-TRYAGAIN other transactions kept the keys locked for 10 s; this attempt was not executed\r\n";

/// What a transaction needs in one group.
#[derive(Default)]
pub(super) struct Share {
    pub commands: Vec<u8>,
    pub count: usize,
    pub locks: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Request<'a> {
    pub shares: SortedMap<GroupId, Share>,
    /// The command from which the transaction's steps are derived, or empty if it has no steps (see
    /// `program`).
    pub program: &'a [u8],
    pub kind: PartKind,
}

impl Request<'_> {
    /// A request that excludes all other transactions from a class.
    pub fn barrier(class: &Class) -> Request<'static> {
        let whole = |group| (group, Share { locks: vec![WHOLE], ..Share::default() });
        Request { shares: class.groups().map(whole).collect(), program: &[], kind: PartKind::Barrier }
    }

    fn may_write(&self) -> bool {
        let is_write = |lock: &u64| lock & 1 == 1 || *lock == UNDECLARED;
        self.kind != PartKind::Barrier && self.shares.values().any(|share| share.locks.iter().any(is_write))
    }
}

/// Why some commands of a group's share could not run.
pub(super) struct Obstacle {
    pub group: GroupId,
    pub commands: Commands,
    /// The error reply of those commands. Without one they may try again later.
    pub error: Option<Bytes>,
}

pub(super) enum Commands {
    All,
    At(usize),
    /// The commands that need one of these locks.
    With(Locks),
}

/// The tries to get the locks for some commands.
#[derive(Clone, Copy)]
pub(super) struct Tries<'j> {
    pub job: &'j Job,
    begun: Instant,
    /// The log's time at the first try. The lower value gets a contested lock. It is kept across tries, so
    /// that commands which try again come before newer ones.
    priority: u64,
    /// How often a group has been too slow, or another node has taken the transaction over.
    timeouts: u32,
}

impl<'j> Tries<'j> {
    pub fn new(job: &'j Job) -> Tries<'j> {
        let (begun, priority) = (job.runtime.now(), job.runtime.state().log_time);
        Tries { job, begun, priority, timeouts: 0 }
    }

    fn waited(&self) -> Duration {
        self.job.runtime.now().since(self.begun)
    }

    /// Whether the time for getting the locks has run out.
    pub fn is_over(&self) -> bool {
        LOCK_WITHIN <= self.waited()
    }

    /// Makes other nodes wait longer before they take over the next try.
    pub fn count_timeout(&mut self) {
        self.timeouts += 1;
    }

    /// Acquires the locks. On an error it holds none, and no command has had an effect. If the error lists no
    /// obstacle, all commands may try again.
    pub async fn lock(&mut self, request: &Request<'_>) -> Result<Transaction<'j>, Vec<Obstacle>> {
        let (runtime, groups) = (&*self.job.runtime, Vec::from_iter(request.shares.keys().copied()));
        let all = |group: &GroupId, error: Option<&'static str>| Obstacle {
            group: *group,
            commands: Commands::All,
            error: error.map(Bytes::from),
        };
        let silent = Vec::from_iter(
            runtime.state().silent.iter().filter(|it| groups.contains(it)).map(|it| all(it, None)),
        );
        if self.is_over() || !silent.is_empty() {
            return Err(if self.is_over() {
                groups.iter().map(|it| all(it, Some(CONTENDED))).collect()
            } else {
                silent
            });
        }
        let mut transaction = Transaction::new(runtime, runtime.new_id(), groups.clone());
        transaction.needs_order = request.kind == PartKind::Pipeline;
        let least = 3 * runtime.round_time()
            + if request.kind == PartKind::Barrier { BARRIER_TIMEOUT } else { TAKEOVER_TIMEOUT };
        let timeout = TIMEOUT_MAX.min(least * (1 << self.timeouts.min(5)));
        let first = self.first_round(&transaction, request, timeout);
        let answers = self.wait_in_queues(&transaction, first, timeout).await;
        let is_granted = |answer: &Answer| status(answer) == Ok(Status::Ok);
        if answers.iter().all(is_granted) {
            return Ok(transaction);
        }
        runtime.post(transaction.to_all(Verb::Abort));
        runtime.note_contest();
        self.timeouts +=
            u32::from(answers.iter().any(|it| is_uncertain(it) || status(it) == Ok(Status::Gone)));
        Err(groups.iter().zip(&answers).flat_map(|(group, answer)| obstacles(*group, answer)).collect())
    }

    /// Waits until another try is worth it. Returns the errors for groups that stay unavailable.
    pub async fn pause(&self, request: &Request<'_>) -> Vec<Obstacle> {
        let runtime = &*self.job.runtime;
        let silent = Vec::from_iter(
            request.shares.keys().copied().filter(|group| runtime.state().silent.contains(group)),
        );
        self.job.delay();
        runtime.sleep(Duration::from_millis(1) + pause_after(self.waited())).await;
        let sent = runtime.now();
        // Probe the silent groups with a message that changes nothing, but needs a quorum.
        let answers = runtime.ask(to_all(&silent, Message::new(Verb::Forget, Id::default()))).await;
        if !answers.is_empty() && answers.iter().all(Result::is_ok) && runtime.round_time().is_zero() {
            runtime.state().round_time = runtime.now().since(sent);
        }
        let error = |(group, answer): (GroupId, Answer)| {
            let why = match answer.err()? {
                Failure::Overloaded if !self.is_over() => return None,
                Failure::Indeterminate | Failure::Unverified => Failure::NoLeader,
                why => why,
            };
            Some(Obstacle { group, commands: Commands::All, error: Some(failure_text(why).into()) })
        };
        silent.into_iter().zip(answers).filter_map(error).collect()
    }

    /// Gets the locks for one command, or else its error.
    pub async fn lock_whole(&mut self, request: &Request<'_>) -> Result<Transaction<'j>, Bytes> {
        let first_error =
            |all: Vec<Obstacle>| all.into_iter().find_map(|obstacle| obstacle.error).map_or(Ok(()), Err);
        loop {
            match self.lock(request).await {
                Ok(transaction) => return Ok(transaction),
                Err(obstacles) => first_error(obstacles)?,
            }
            first_error(self.pause(request).await)?;
        }
    }

    /// The `Enqueue` message for each group, with its share of the transaction.
    fn first_round(&self, transaction: &Transaction<'_>, request: &Request<'_>, timeout: Duration) -> Round {
        let groups = &Vec::from_iter(transaction.groups.iter().flat_map(|group| group.0.to_le_bytes()));
        let (message, mut program) =
            (Message { number: 1, ..Message::new(Verb::Enqueue, transaction.id) }, request.program);
        let (priority, timeout_ms, kind) = (self.priority, timeout.as_millis() as u32, request.kind);
        let count = request.shares.len();
        let is_counted =
            request.may_write() && transaction.runtime.have_level_6(transaction.groups.iter().copied());
        let amounts = if is_counted { balance::amounts(&transaction.id, count) } else { vec![0; count] };
        let encode = |((group, Share { commands, locks, .. }), amount): ((&GroupId, &Share), u64)| {
            let (locks, program) = (&Locks::new(locks.clone()).encode(), std::mem::take(&mut program));
            let part = Part { priority, timeout_ms, kind, groups, locks, commands, program, amount };
            (*group, Message { body: &part.encode(), ..message }.encode().into())
        };
        request.shares.iter().zip(amounts).map(encode).collect()
    }

    /// Whether a transaction with these answers waits for locks, and may go on doing so.
    fn must_wait(&self, answers: &[Answer]) -> bool {
        answers.iter().all(|answer| matches!(status(answer), Ok(Status::Ok | Status::Wait)))
            && answers.iter().any(|answer| status(answer) == Ok(Status::Wait))
            && !self.is_over()
    }

    /// Waits in the groups' lock queues, and returns the last answers. Meanwhile it makes a new attempt in
    /// each group where an older transaction wants its locks. It also renews the attempt in all groups before
    /// they would time it out.
    async fn wait_in_queues(
        &self,
        transaction: &Transaction<'_>,
        first: Round,
        timeout: Duration,
    ) -> Vec<Answer> {
        let Transaction { runtime, id, groups, .. } = transaction;
        let (mut renew_at, mut attempts) = (runtime.now().after(timeout / 2), vec![1; groups.len()]);
        let mut answers = timed(runtime, first, timeout).await;
        if answers.iter().any(|answer| has_flag(answer, Status::Wait)) {
            runtime.note_contest();
        }
        let round = |verb, attempts: &[u32], positions: &[usize]| -> Round {
            let message = |at: usize| Message { number: attempts[at], ..Message::new(verb, *id) }.encode();
            positions.iter().map(|at| (groups[*at], message(*at).into())).collect()
        };
        while self.must_wait(&answers) {
            let renews = renew_at <= runtime.now();
            let repeated =
                Vec::from_iter((0..groups.len()).filter(|at| renews || has_flag(&answers[*at], Status::Ok)));
            if repeated.is_empty() {
                let polled = self.await_news(transaction, &answers, renew_at).await;
                let sent = runtime.send(round(Verb::Poll, &attempts, &polled), Some(ReadMode::Local));
                sent.wait(Some(renew_at)).await;
                for (at, result) in polled.into_iter().zip(sent.take()) {
                    result.and_then(|it| answer_of(it).ok()).into_iter().for_each(|it| answers[at] = Ok(it));
                }
                continue;
            }
            renew_at = if renews { runtime.now().after(timeout / 2) } else { renew_at };
            repeated.iter().for_each(|at| attempts[*at] += 1);
            let new = runtime.ask_within(round(Verb::Enqueue, &attempts, &repeated), Some(timeout)).await;
            repeated.into_iter().zip(new).for_each(|(at, answer)| answers[at] = answer);
        }
        answers
    }

    /// Waits, and returns the positions of the groups that are worth polling. A local replica notifies the
    /// coordinator of changes, and the other groups are polled regularly.
    async fn await_news(
        &self,
        transaction: &Transaction<'_>,
        answers: &[Answer],
        end: Instant,
    ) -> Vec<usize> {
        let (Transaction { runtime, id, groups, .. }, routes) = (transaction, transaction.runtime.routes());
        let is_remote = |at: &usize| routes.groups.get(&groups[*at]).is_some_and(|view| !view.is_member);
        let mut polled = Vec::from_iter((0..groups.len()).filter(is_remote));
        let pause = match polled.iter().any(|at| status(&answers[*at]) == Ok(Status::Wait)) {
            true => pause_after(self.waited()),
            false => pause_after(self.waited()).max(runtime.round_time()),
        };
        let end = if polled.is_empty() { end } else { end.min(runtime.now().after(pause)) };
        let has_news = || runtime.state().news.iter().any(|(other, _)| other == id);
        runtime.until(&|| has_news() || runtime.is_past(end)).await;
        for (_, group) in runtime.state().news.extract_if(.., |(other, _)| other == id) {
            polled.extend(groups.binary_search(&group).ok().filter(|at| !is_remote(at)));
        }
        polled
    }
}

/// Asks for locks, and records the log time that the groups report and how long the round took.
async fn timed(runtime: &Runtime, round: Round, limit: Duration) -> Vec<Answer> {
    let sent = runtime.now();
    let answers = runtime.ask_within(round, Some(limit)).await;
    if answers.iter().all(|answer| matches!(status(answer), Ok(Status::Ok | Status::Wait))) {
        let times = answers.iter().flatten().filter_map(|(_, items)| integer(&mut &items[..]));
        let mut state = runtime.state();
        (state.log_time, state.round_time) = (times.min().unwrap_or(0) as u64, state.now.since(sent));
    }
    answers
}

/// Whether the answer to an `Enqueue` has this status and a 1 after the time. With `Ok`, an older transaction
/// waits for the locks. With `Wait`, another coordinator wants them too.
fn has_flag(answer: &Answer, wanted: Status) -> bool {
    answer.as_ref().is_ok_and(|(status, items)| {
        let mut rest = &items[..];
        *status == wanted && integer(&mut rest).and_then(|_| integer(&mut rest)) == Some(1)
    })
}

/// What a group's answer to an aborted transaction means for its commands.
fn obstacles(group: GroupId, answer: &Answer) -> Vec<Obstacle> {
    let (status, items) = match answer {
        Ok(answer) => answer,
        Err(why) => {
            let may_pass = is_uncertain(answer) || *why == Failure::Overloaded;
            let error = (!may_pass).then(|| failure_text(*why).into());
            return vec![Obstacle { group, commands: Commands::All, error }];
        }
    };
    let (mut rest, mut found) = (&items[..], Vec::new());
    // Only a group that a resize has frozen omits the log's time.
    let cause = if integer(&mut rest).is_some() { STUCK } else { FROZEN };
    match status {
        Status::Refused => {
            while let (Some(index), Some(error)) = (integer(&mut rest), read::reply(&mut rest)) {
                found.push(Obstacle {
                    group,
                    commands: Commands::At(index as usize),
                    error: Some(items.slice_ref(error)),
                });
            }
        }
        Status::Stuck => {
            let error = (integer(&mut rest) != Some(0)).then(|| format!("-{cause}\r\n").into());
            let commands =
                read::bulk(rest).map_or(Commands::All, |locks| Commands::With(Locks::decode(locks)));
            found.push(Obstacle { group, commands, error });
        }
        _ => {}
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frozen_group_and_a_stuck_lock_give_their_own_errors() {
        for (items, cause) in [("", FROZEN), (":7\r\n", STUCK), (":7\r\n:1\r\n$0\r\n\r\n", STUCK)] {
            let found = obstacles(GroupId(2), &Ok((Status::Stuck, items.into())));
            assert_eq!(found[0].error, Some(format!("-{cause}\r\n").into()));
        }
    }
}
