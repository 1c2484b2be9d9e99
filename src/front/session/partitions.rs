//! Decides which commands go to a class's *coordinator*, which runs commands across partitions. It gets the
//! commands with keys in several partitions, and the pipelines whose commands go to different partitions.
//!
//! The coordinator has two kinds of batches: `Coordination::Batched` holds many commands, and `Single` only
//! one. It locks the keys that a command uses. A watch is identified by a *token*, a number that the front
//! end assigns.

use super::groups::{self, Handle};
use super::route::owner;
use super::{CommandCounts, Refusal, Session, SessionContext, Stop, Submission, Taken};
use crate::arguments::Args;
use crate::batching::destination::{Coordination, Destination};
use crate::batching::reply_size::{SMALL_BYTES, batch_bytes};
use crate::coordinator::split::{is_separable, needs_program, write_watch};
use crate::replies::order::failure_text;
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::limits::{ARGUMENTS_MAX, BULK_BYTES_MAX, REPLY_BYTES_MAX};
use quorate_core::wire::hop::Failure;
use quorate_resp::Op;
use quorate_resp::batch::Frames;
use quorate_resp::command::{Flags, Group};
use quorate_resp::coordination::locks::{self, Locks};
use quorate_resp::coordination::search::needs_coordinator;
use quorate_resp::coordination::search::{is_scattered, names_index};

/// A connection's state for classes with partitions.
#[derive(Debug, Default)]
pub(crate) struct Partitions {
    /// Whether more input follows the command that is being taken.
    pub has_more: bool,
    /// Whether the connection's last pipeline went to several partitions, so that the next probably does too.
    is_mixed: bool,
    /// The group of its last command.
    last: Option<GroupId>,
    /// The number of the coordinator's batch that has the connection's last command.
    batch: u64,
    /// For each watched partition, the token of the last `WATCH` there and the locks on its keys.
    pub watches: SortedMap<GroupId, (u64, Locks)>,
}

/// Beyond this many watched keys in a partition, one lock on the whole partition replaces theirs. A group
/// refuses such a watch anyway.
const WATCHED_MAX: usize = 1 << 16;

/// An `EXEC` with more watched keys in one partition waits for all locks there.
const EXEC_LOCKS_MAX: usize = 1024;

impl Partitions {
    /// Fails if the connection has unanswered commands in an earlier batch of the coordinator. Those batches
    /// run concurrently, so a connection may have unanswered commands in only one.
    pub fn enter_batch(&mut self, class: &groups::Group, has_unanswered: bool) -> Result<(), Refusal> {
        if has_unanswered && self.batch != class.gather.writes.number() {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        self.batch = class.gather.writes.number();
        Ok(())
    }

    /// The group and the lock of a command with one key that has just joined a pipeline.
    #[inline(never)]
    pub fn key_of<'a>(&self, op: Op, mut args: impl Iterator<Item = &'a [u8]>) -> Option<(GroupId, u64)> {
        self.last.zip(locks::of_first_argument(op, args.next()?))
    }
}

impl SessionContext {
    /// The coordinator's batches for the class of a group, if commands may span its partitions.
    pub(super) fn coordinator_of(&mut self, group: Destination) -> Option<Handle> {
        let handle = self.groups.select(group);
        let class = self.groups[handle].class.filter(|_| self.has_coordinator)?;
        Some(self.groups.select(Destination::Class(class, Coordination::Batched)))
    }

    /// The destination that can run the commands for `one` and `other` together, if there is any.
    pub(super) fn join(&mut self, one: Destination, other: Destination) -> Option<Destination> {
        if one == other {
            return Some(one);
        }
        let class = self.coordinator_of(one).filter(|class| self.coordinator_of(other) == Some(*class))?;
        Some(self.groups[class].id.with(Coordination::Single))
    }

    /// The destination of a command with keys in several groups, if they are partitions of one class.
    pub(super) fn class_for(&mut self, op: Op, args: &[&[u8]]) -> Result<Option<Destination>, &'static str> {
        let Some(routes) = self.groups.routes().cloned() else { return Ok(None) };
        let mut groups: Vec<GroupId> =
            op.keys(args.iter().copied()).map(|key| routes.router.group_of(key)).collect();
        if let Some(home) = groups.first().map(|home| Destination::Group(*home)).filter(|_| names_index(op)) {
            // Without transactions, the command goes to the group of the index's name, which refuses an index
            // that does span partitions.
            return Ok(Some(
                self.coordinator_of(home).map_or(home, |it| self.groups[it].id.with(Coordination::Single)),
            ));
        }
        groups.sort_unstable();
        groups.dedup();
        // The groups of a class have consecutive ids.
        let Some(class) = groups
            .first()
            .zip(groups.last())
            .and_then(|(first, last)| self.join((*first).into(), (*last).into()))
        else {
            return Ok(None);
        };
        if groups.iter().any(|group| self.is_down(*group)) {
            return Err(failure_text(Failure::NoLeader)[1..].trim_end());
        }
        let is_batched =
            is_separable(op) && op != Op::Watch && batch_bytes(args.iter().copied()) <= BULK_BYTES_MAX;
        Ok(Some(if is_batched { class.with(Coordination::Batched) } else { class }))
    }

    /// The coordinator as the destination of a search command, if its index may span partitions. This works
    /// even in a class without transactions across partitions.
    pub(super) fn class_for_index(&mut self, op: Op, args: Args) -> Option<Destination> {
        let name = args.at(1 + usize::from(op == Op::FtCursor));
        let class = self.groups.routes()?.router.class_of(name);
        (self.has_coordinator && (is_scattered(class, name) || needs_coordinator(op, args.from(1))))
            .then_some(Destination::Class(class.first_group, Coordination::Single))
    }

    /// The handle of the same class's coordinator for another kind of batch. The handle of a plain group is
    /// returned unchanged.
    pub(super) fn coordinated(&mut self, handle: Handle, coordination: Coordination) -> Handle {
        self.groups.select(self.groups[handle].id.with(coordination))
    }

    /// A bound on the reply to a command for the coordinator. Only the groups know the sizes of single keys.
    pub(super) fn reply_in_class(&mut self, coordinator: Handle, op: Op, args: &[&[u8]]) -> u64 {
        match self.groups.routes().and_then(|routes| owner(&routes.router, op, args.iter().copied())) {
            None if op == Op::Mget => args
                .iter()
                .map(|key| self.reply_in_class(coordinator, Op::Get, &[key]))
                .sum::<u64>()
                .min(REPLY_BYTES_MAX as u64),
            group => {
                let handle = group.map_or(coordinator, |group| self.groups.select(group));
                self.groups[handle].largest.reply(op, args.iter().copied())
            }
        }
    }

    /// How the coordinator runs a transaction, and a bound on its reply. A transaction with `WATCH` or `ONCE`
    /// runs alone.
    pub(super) fn plan_exec(&mut self, coordinator: Handle, steps: &[u8], runs_alone: bool) -> (Handle, u64) {
        let first = self.groups[coordinator].id.group();
        let class = self.groups.routes().and_then(|routes| routes.router.class_with(first));
        let is_simple = class.is_some_and(|class| !needs_program(class, steps));
        let mut reply = SMALL_BYTES;
        for step in Frames::new(steps) {
            let args = Vec::from_iter(step.args());
            reply += step.command().map_or(64 + batch_bytes(step.args()) as u64, |step| {
                self.reply_in_class(coordinator, step.op, &args)
            });
        }
        let is_batched = is_simple && !runs_alone && steps.len() <= BULK_BYTES_MAX;
        (
            self.coordinated(
                coordinator,
                if is_batched { Coordination::Batched } else { Coordination::Single },
            ),
            reply.min(REPLY_BYTES_MAX as u64),
        )
    }
}

impl Session {
    /// Takes a command on an index that spans partitions. The coordinator gets the connection's read mode as a last argument.
    #[inline(never)]
    pub(super) fn take_scattered(
        &mut self,
        context: &mut SessionContext,
        coordinator: Handle,
        op: Op,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let (mode, mut argv) = (self.settings.read_mode.to_string(), Vec::from_iter(args.from(1)));
        argv.push(mode.as_bytes());
        // The name of the index comes first.
        argv.swap(0, usize::from(op == Op::FtCursor));
        // A cursor belongs to a scope, so even a user without restrictions needs one to keep it private.
        let scope = self.login.scope.clone();
        if op == Op::FtCursor || op == Op::FtAggregate && needs_coordinator(op, args.from(1)) {
            self.login.scope = self.login.account.clone();
        }
        let outcome = self.submit(
            context,
            context.submission(coordinator, op, argv.iter().copied()),
            argv.iter().copied(),
            counts,
        );
        self.login.scope = scope;
        let home = context.groups.routes().map(|routes| routes.router.group_of(argv[0]));
        if let Some(home) = home
            .filter(|_| op.is_read() && self.settings.read_mode.allows_stale())
            .map(|home| context.groups.select(home))
        {
            self.fallback.last_read.note(&context.groups[home], self.settings.read_mode);
        }
        self.taken(context, outcome)
    }

    /// Completes `command` in a class with partitions. One for the coordinator gets its reply bound, and one
    /// for a partition may be redirected to the coordinator. Its arguments begin at `first`.
    #[inline(never)]
    pub(super) fn choose_destination(
        &mut self,
        context: &mut SessionContext,
        command: &mut Submission,
        args: Args,
        first: usize,
        counts: &CommandCounts,
    ) {
        match context.groups[command.handle].id.coordination() {
            Some(_) => {
                command.cost.reply =
                    context.reply_in_class(command.handle, command.op, &Vec::from_iter(args.from(first)))
            }
            None => self.join_pipeline(context, command, counts),
        }
    }

    /// Redirects a command for one partition to the coordinator's batch if its pipeline goes to several
    /// partitions. There it need not wait for the commands before it.
    fn join_pipeline(
        &mut self,
        context: &mut SessionContext,
        command: &mut Submission,
        counts: &CommandCounts,
    ) {
        let (group, op) = (context.groups[command.handle].id.group(), command.op);
        let batched =
            context.groups[command.handle].class.map(|it| Destination::Class(it, Coordination::Batched));
        let previous = self.in_flight.partitions.last.replace(group);
        let is_pipelined = counts.answered < self.in_flight.sequence.last();
        let follows_batch = is_pipelined && Some(self.in_flight.sequence.group()) == batched;
        let joins = match is_pipelined {
            true if previous == Some(group) => follows_batch,
            true => {
                self.in_flight.partitions.is_mixed = true;
                follows_batch
            }
            false => {
                self.in_flight.partitions.has_more && std::mem::take(&mut self.in_flight.partitions.is_mixed)
            }
        };
        // The excluded commands wait for the end of an entry or for an index, or are large enough to be sent
        // in chunks.
        let may_join = || {
            !matches!(op.group(), Group::Search | Group::Model | Group::Pubsub | Group::Server)
                && !matches!(op, Op::Scan | Op::Script)
                && !op.flags().has(Flags::BLOCKING)
                && command.bytes <= 4 * ARGUMENTS_MAX
        };
        if joins
            && !self.in_flight.sequence.is_relaxed
            && !self.fallback.is_on
            && may_join()
            && !context.is_down(group)
        {
            command.handle = context
                .coordinator_of(group.into())
                .filter(|it| !context.groups[*it].is_loading)
                .unwrap_or(command.handle);
        }
    }

    /// Whether a `WATCH` has failed here, so that no group knows the connection's token.
    fn is_watch_broken(&self) -> bool {
        self.in_flight.partitions.watches.values().map(|(token, _)| *token).max().unwrap_or(0)
            != self.watch.token
    }

    /// Encodes the first argument of a `WATCH` in a class with partitions: for each partition of `keys`, the
    /// new token and that of the connection's previous `WATCH` there. Also returns the locks on each such
    /// partition's watched keys, including the new ones.
    pub(super) fn extend_watches(
        &mut self,
        context: &SessionContext,
        token: u64,
        keys: &[&[u8]],
    ) -> (Vec<u8>, Vec<(GroupId, Locks)>) {
        if self.watch.token == 0 || self.is_watch_broken() {
            self.in_flight.partitions.watches.clear();
        }
        let mut added = SortedMap::<GroupId, Vec<u64>>::new();
        for (key, routes) in keys.iter().filter_map(|key| Some((key, context.groups.routes()?))) {
            added.entry(routes.router.group_of(key)).or_default().push(locks::of_key(key, false));
        }
        let (mut argument, mut watches, is_single) = (Vec::new(), Vec::new(), added.len() == 1);
        for (group, mut keys) in added {
            let known = self.in_flight.partitions.watches.get(&group);
            let previous =
                if self.is_watch_broken() { self.watch.token } else { known.map_or(0, |(token, _)| *token) };
            match self.ticket(context, token).encode_after(previous) {
                tickets if is_single => argument.extend(tickets),
                tickets => write_watch(&mut argument, group, &tickets, &Locks::default()),
            }
            keys.extend(known.map_or(&[][..], |(_, locks)| locks.as_slice()));
            watches
                .push((group, Locks::new(if keys.len() <= WATCHED_MAX { keys } else { vec![locks::WHOLE] })));
        }
        (argument, watches)
    }

    /// Encodes the first argument of an `EXEC`: the tokens of the connection's watches, and the locks on the
    /// watched keys.
    pub(super) fn exec_argument(&self, context: &SessionContext, handle: Handle) -> Vec<u8> {
        let (id, mut argument) = (context.groups[handle].id, Vec::new());
        if !id.is_class() {
            let watched = self.in_flight.partitions.watches.get(&id.group()).filter(|(token, locks)| {
                *token == self.watch.token && locks.as_slice().len() <= EXEC_LOCKS_MAX
            });
            argument.extend(self.ticket(context, self.watch.token).encode());
            argument.extend(watched.map(|(_, locks)| locks.encode()).unwrap_or_default());
            return argument;
        }
        let mut add = |group, token, locks: &Locks| {
            write_watch(&mut argument, group, &self.ticket(context, token).encode(), locks)
        };
        match self.watch.token {
            0 => {}
            token if self.is_watch_broken() => add(id.group(), token, &Locks::default()),
            _ => self
                .in_flight
                .partitions
                .watches
                .iter()
                .for_each(|(group, (token, locks))| add(*group, *token, locks)),
        }
        argument
    }
}
