//! Runs the commands of a batch, of any number of clients, as one transaction across partitions. It takes two
//! rounds: one for the locks, and one for the commit. The connections whose commands only have to keep their
//! order share a *pipeline* instead. That takes a third round, but waits for no other pipeline. Cluster
//! clients send all uses of a key to one node, so their commands save that round until they meet another
//! coordinator.
//!
//! A group's *share* is the commands that it runs and their locks. If some commands must wait for a partition
//! or for a timed-out transaction, their connections continue in a separate transaction. A `SCOPE` is an
//! internal command that precedes a restricted user's command, and gets a reply of its own.

use super::locking::{Commands, Obstacle, Request, Share, Tries};
use super::runtime::Answer;
use super::split::{self, Atomic, OK, group_of, reach};
use super::transaction::items;
use super::{Job, Task};
use crate::batching::contents::Contents;
use crate::outcome::Outcome;
use crate::replies::order::failure_text;
use quorate_catalog::Class;
use quorate_core::base::{GroupId, SortedSet};
use quorate_core::wire::hop::Failure;
use quorate_resp::batch::{Command, encode};
use quorate_resp::coordination::{PartKind, Scoped, locks, unnamed};
use quorate_resp::{Op, read};
use std::future::poll_fn;
use std::ops::Range;
use std::task::Poll;

/// The space that a share begins with, which saves most shares from growing.
const SHARE_BYTES: usize = 8 << 10;

/// A command of the batch, with its `SCOPE`.
#[derive(Clone, Copy)]
struct Item<'a> {
    bytes: &'a [u8],
    has_scope: bool,
    is_direct: bool,
    /// The position of the command's first reply.
    position: u32,
    connection: u32,
    /// The group and the lock of its only key, if the front end has found them.
    key: Option<(GroupId, u64)>,
}

/// A command in a group's share: its index there, and the indexes of its locks.
struct Piece {
    group: GroupId,
    index: usize,
    locks: Range<usize>,
}

/// How a command runs: unchanged in one group, split into an `EXEC` for each of its groups, as a `WATCH` in
/// each watched group, or not at all, with this error as its reply.
enum Plan<'a> {
    Unchanged(Piece),
    Atomic(Box<(Op, Atomic<'a>)>, Vec<Piece>),
    Watch(Vec<Piece>),
    Denied(Vec<u8>),
}

/// Commands that run as one transaction. A connection's commands are never divided between two of these.
struct Batch<'a> {
    class: &'a Class,
    commands: Vec<(Item<'a>, Plan<'a>)>,
    request: Request<'static>,
    /// Whether this has all commands of the front end's batch, and no reply has been delivered yet.
    is_whole: bool,
}

impl<'a> Item<'a> {
    fn parse(&self) -> (&'a [u8], Command<'a>) {
        let parsed = Scoped::all(self.bytes).next().and_then(|it| Some((it.scope, it.frame.command()?)));
        parsed.expect("an item is a known command")
    }
    /// Whether the command must exclude pipelines: it spans groups, is checked before it runs, or uses keys
    /// that it does not name.
    fn needs_locks(&self, class: &Class) -> bool {
        if self.key.is_some() {
            return false;
        }
        let (command, mut needed) = (unnamed(self.parse().1), Vec::new());
        locks::of_command(command, &mut needed);
        matches!(command.op, Op::Exec | Op::Watch)
            || reach(class, &command).is_none_or(|(_, spans_groups)| spans_groups)
            || needed.iter().any(|lock| locks::UNDECLARED <= *lock)
    }
    fn positions(&self) -> Range<u32> {
        self.position..self.position + 1 + u32::from(self.has_scope)
    }
}

impl Plan<'_> {
    fn pieces(&self) -> &[Piece] {
        match self {
            Plan::Unchanged(piece) => std::slice::from_ref(piece),
            Plan::Atomic(_, pieces) | Plan::Watch(pieces) => pieces,
            Plan::Denied(_) => &[],
        }
    }
}

fn items_of<'a>(batch: &'a [u8], contents: Option<&Contents>) -> Vec<Item<'a>> {
    let mut all = Vec::with_capacity(contents.map_or(0, |it| it.commands.len()));
    let (mut position, mut start) = (0, 0);
    let mut add = |bytes, has_scope, is_direct, connection, key| {
        all.push(Item { bytes, has_scope, is_direct, position, connection, key });
        position += 1 + u32::from(has_scope);
    };
    let Some(Contents { runs, commands }) = contents else {
        let known = Scoped::all(batch).filter(|it| it.frame.command().is_some());
        known.for_each(|it| add(it.bytes, !it.scope.is_empty(), false, 0, None));
        return all;
    };
    let mut commands = commands.iter().peekable();
    for run in runs {
        while let Some(command) = commands.next_if(|command| command.end <= run.bytes.end) {
            let bytes = &batch[std::mem::replace(&mut start, command.end)..command.end];
            add(bytes, command.has_scope, command.is_direct, run.connection, command.key);
        }
    }
    all
}

fn add(request: &mut Request<'_>, group: GroupId, command: &[u8], lock: impl FnOnce(&mut Vec<u64>)) -> Piece {
    let Share { commands, count, locks } = request.shares.entry(group).or_default();
    let first = locks.len();
    if *count == 0 {
        commands.reserve(SHARE_BYTES);
    }
    commands.extend_from_slice(command);
    lock(locks);
    *count += 1;
    Piece { group, index: *count - 1, locks: first..locks.len() }
}

fn plan<'a>(class: &'a Class, request: &mut Request<'_>, item: &Item<'a>) -> Plan<'a> {
    if let Some((group, lock)) = item.key {
        return Plan::Unchanged(add(request, group, item.bytes, |needed| needed.push(lock)));
    }
    let (scope, command) = item.parse();
    if command.op == Op::Watch {
        let watch = |(group, tickets, _)| {
            let keys = command.keys().filter(|key| group_of(class, key) == group);
            let args: Vec<&[u8]> = std::iter::once(tickets).chain(keys).collect();
            add(request, group, &[scope, &encode(Op::Watch, &args)].concat(), |_| ())
        };
        return Plan::Watch(split::watches(&command).into_iter().map(watch).collect());
    }
    if let Some((group, false)) = reach(class, &unnamed(command)) {
        return Plan::Unchanged(add(request, group, item.bytes, |needed| locks::of_command(command, needed)));
    }
    let atomic = Atomic::of(class, &command);
    let piece = |(group, share): (&GroupId, &Share)| {
        add(request, *group, &atomic.exec(*group, scope, command.flags), |needed| needed.extend(&share.locks))
    };
    let pieces = atomic.shares.iter().map(piece).collect();
    Plan::Atomic(Box::new((command.op, atomic)), pieces)
}

/// Appends a reply, preceded by the `OK` of its `SCOPE` if it has one.
pub(super) fn push_reply((bytes, ends): (&mut Vec<u8>, &mut Vec<u32>), has_scope: bool, reply: &[u8]) {
    for reply in &[OK, reply][usize::from(!has_scope)..] {
        bytes.extend_from_slice(reply);
        ends.push(bytes.len() as u32);
    }
}

impl<'a> Batch<'a> {
    /// Plans the commands. Each comes with its error reply if it has already been refused.
    fn new(
        class: &'a Class,
        kind: PartKind,
        items: impl Iterator<Item = (Item<'a>, Option<Vec<u8>>)>,
        is_whole: bool,
    ) -> Batch<'a> {
        let mut request = Request { kind, ..Request::default() };
        let plan = |(item, error): (_, Option<_>)| {
            (item, error.map_or_else(|| plan(class, &mut request, &item), Plan::Denied))
        };
        let commands = items.map(plan).collect();
        if kind == PartKind::Pipeline && !request.shares.is_empty() {
            request.shares.entry(class.first_group).or_default();
        }
        Batch { class, commands, request, is_whole }
    }

    /// How to go on after these obstacles. A pipeline takes locks rather than wait for a group that would only
    /// order it.
    fn next_kind(&self, obstacles: &[Obstacle]) -> PartKind {
        let only_orders = |obstacle: &Obstacle| self.request.shares[&obstacle.group].count == 0;
        if obstacles.iter().any(only_orders) { PartKind::Exclusive } else { self.request.kind }
    }

    /// Gives the commands that an obstacle has refused their errors. If only some connections must wait, it
    /// moves their commands into a new batch, and returns that.
    fn avoid(&mut self, obstacles: &[Obstacle]) -> Option<Batch<'a>> {
        let (mut waiting, mut all) = (SortedSet::new(), Vec::new());
        let kind = self.next_kind(obstacles);
        for (item, plan) in std::mem::take(&mut self.commands) {
            let concerns = |Obstacle { group, commands, .. }: &&Obstacle| {
                plan.pieces().iter().filter(|piece| piece.group == *group).any(|piece| match commands {
                    Commands::All => true,
                    Commands::At(index) => piece.index == *index,
                    Commands::With(kept) => {
                        kept.excludes_declared(&self.request.shares[group].locks[piece.locks.clone()])
                    }
                })
            };
            let error = obstacles.iter().filter(concerns).find_map(|obstacle| obstacle.error.as_ref());
            let error = error.map(|error| split::refusal(item.parse().1.op, error));
            if error.is_none() && obstacles.iter().any(|obstacle| concerns(&obstacle)) {
                waiting.insert(item.connection);
            }
            all.push((item, if let Plan::Denied(error) = plan { Some(error) } else { error }));
        }
        let (late, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|(it, _)| waiting.contains(&it.connection));
        if late.is_empty() || others.is_empty() {
            *self = Batch::new(self.class, kind, late.into_iter().chain(others), self.is_whole);
            return None;
        }
        *self = Batch::new(self.class, kind, others.into_iter(), false);
        Some(Batch::new(self.class, kind, late.into_iter(), false))
    }

    /// All replies, from the answers to the commit. Also returns the connections with a command whose reply is unknown.
    fn replies(&self, answers: &[Answer]) -> (Outcome, SortedSet<u32>) {
        let mut rests: Vec<&[u8]> = vec![&[]; self.class.partitions as usize];
        let place = |group: &GroupId| (group.0 - self.class.first_group.0) as usize;
        for (group, answer) in self.request.shares.keys().zip(answers) {
            rests[place(group)] = items(answer).map_or(&[], |items| items);
        }
        let mut bytes = Vec::with_capacity(rests.iter().map(|rest| rest.len()).sum());
        let (mut ends, mut pieces, mut unknown) =
            (Vec::with_capacity(self.commands.len()), Vec::new(), SortedSet::new());
        for (item, plan) in &self.commands {
            pieces.clear();
            for Piece { group, .. } in plan.pieces() {
                pieces.extend(
                    std::iter::from_fn(|| read::reply(&mut rests[place(group)])).nth(item.has_scope.into()),
                );
            }
            let mut push = |reply: &[u8]| push_reply((&mut bytes, &mut ends), item.has_scope, reply);
            match plan {
                _ if pieces.len() < plan.pieces().len() => {
                    unknown.insert(item.connection);
                    push(failure_text(Failure::Indeterminate).as_bytes())
                }
                Plan::Denied(error) => push(error),
                Plan::Atomic(atomic, _) => push(&split::reply_of(atomic.0, &atomic.1.merge(&pieces))),
                Plan::Unchanged(_) | Plan::Watch(_) => {
                    push(pieces.iter().find(|piece| **piece != OK).unwrap_or(&OK))
                }
            }
        }
        (Outcome::Replies(bytes.into(), ends), unknown)
    }

    /// The replies to the connections that `is_wanted` accepts.
    fn parts(&self, replies: &Outcome, is_wanted: impl Fn(u32) -> bool) -> Outcome {
        let is_run = |(a, _): &(Item<'_>, _), (b, _): &(Item<'_>, _)| {
            a.connection == b.connection && a.positions().end == b.position
        };
        let runs = Vec::from_iter(self.commands.chunk_by(is_run));
        let parts =
            replies.divide(runs.iter().map(|run| run[0].0.position..run[run.len() - 1].0.positions().end));
        let wanted = parts.into_iter().zip(runs).filter(|(_, run)| is_wanted(run[0].0.connection));
        Outcome::Parts(wanted.map(|(part, _)| part).collect())
    }

    /// The outcome of the commands whose connections are not `answered`.
    fn outcome(&self, answers: &[Answer], answered: &SortedSet<u32>) -> Outcome {
        match self.replies(answers).0 {
            replies if self.is_whole && answered.is_empty() => replies,
            replies => self.parts(&replies, |connection| !answered.contains(&connection)),
        }
    }

    /// Commits the batch once it has its locks. Returns its outcome, or `None` if it must try again.
    async fn commit(&self, job: &Job, transaction: super::transaction::Transaction<'_>) -> Option<Outcome> {
        let mut answered = SortedSet::new();
        let mut progress = |answers: &[Answer]| {
            job.delay();
            // Without any reply of a group, the transaction may yet be aborted and the commands run again.
            if job.number.is_some() && answers.iter().any(|answer| items(answer).is_some()) {
                let (replies, unknown) = self.replies(answers);
                if unknown.is_empty() {
                    return;
                }
                job.deliver(self.parts(&replies, |it| !unknown.contains(&it) && !answered.contains(&it)));
                let known =
                    self.commands.iter().map(|(item, _)| item.connection).filter(|it| !unknown.contains(it));
                answered.extend(known);
            }
        };
        let answers = transaction.commit(&mut progress).await;
        (!transaction.abort_if_unrun()).then(|| self.outcome(&answers, &answered))
    }

    /// Tries to lock and commit until every command has a reply.
    fn run(mut self, mut tries: Tries<'a>) -> Task<'a, Outcome> {
        Box::pin(async move {
            while !self.request.shares.is_empty() {
                let obstacles = match tries.lock(&self.request).await {
                    Ok(transaction) => match self.commit(tries.job, transaction).await {
                        Some(outcome) => return outcome,
                        None => {
                            tries.count_timeout();
                            Vec::new()
                        }
                    },
                    Err(obstacles) => obstacles,
                };
                if let Some(late) = self.avoid(&obstacles) {
                    run_both([self.run(tries), late.run(tries)], tries.job).await;
                    return Outcome::DELAYED;
                }
                if obstacles.iter().all(|obstacle| obstacle.error.is_none()) {
                    let errors = tries.pause(&self.request).await;
                    self.avoid(&errors);
                }
            }
            self.outcome(&[], &SortedSet::new())
        })
    }
}

/// Runs both tasks, and delivers the outcome of each as soon as it ends.
async fn run_both(tasks: [Task<'_, Outcome>; 2], job: &Job) {
    let mut tasks = Vec::from(tasks);
    poll_fn(|context| {
        tasks.retain_mut(|task| task.as_mut().poll(context).map(|parts| job.deliver(parts)).is_pending());
        if tasks.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await
}

pub(super) async fn run<'a>(
    job: &'a Job,
    class: &'a Class,
    batch: &'a [u8],
    contents: Option<&Contents>,
) -> Outcome {
    let (items, tries) = (items_of(batch, contents), Tries::new(job));
    let batch = |kind, items: Vec<Item<'a>>, is_whole| {
        Batch::new(class, kind, items.into_iter().map(|item| (item, None)), is_whole).run(tries)
    };
    if !job.runtime.have_level_6(class.groups()) {
        return batch(PartKind::Exclusive, items, true).await;
    }
    let locking =
        SortedSet::from_iter(items.iter().filter(|it| it.needs_locks(class)).map(|it| it.connection));
    if items.iter().all(|it| it.is_direct) && job.runtime.is_alone() {
        return batch(PartKind::Exclusive, items, true).await;
    }
    if locking.is_empty() {
        return batch(PartKind::Pipeline, items, true).await;
    }
    let (exclusive, ordered): (Vec<_>, Vec<_>) =
        items.into_iter().partition(|it| locking.contains(&it.connection));
    if ordered.is_empty() {
        return batch(PartKind::Exclusive, exclusive, true).await;
    }
    run_both([batch(PartKind::Pipeline, ordered, false), batch(PartKind::Exclusive, exclusive, false)], job)
        .await;
    Outcome::Parts(Vec::new())
}
