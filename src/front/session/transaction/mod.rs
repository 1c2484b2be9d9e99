//! `MULTI`, `EXEC`, `DISCARD` and `WATCH` of one connection.
//!
//! Commands after `MULTI`, the transaction's *steps*, are queued here and enter the log as one `EXEC` command
//! (`resp::transaction`), in chunks if it is large. Nothing of a transaction leaves this node before `EXEC`,
//! so one that is refused or discarded has no effect. The store keeps the watched keys. A connection keeps
//! only the *token* of its last `WATCH`, a number that identifies it.
//!
//! A transaction runs in the group of its watched keys and queued commands, or in group 1 if it has no keys.
//! If its keys are in several partitions, it runs through the coordinator (`partitions`).

use super::acl::commands::is_change;
use super::groups::Handle;
use super::local::{self, pubsub};
use super::retries::{Refused, is_transient};
use super::route::{CROSS_TRANSACTION, owner};
use super::upload::is_large;
use super::{CommandCounts, Refusal, Session, SessionContext, Stop, Submission, Taken};
use crate::arguments::Args;
use crate::batching::destination::Destination;
use crate::batching::gather::Cost;
use crate::batching::reply_size::{self, Largest, batch_bytes};
use quorate_core::base::SharedCounter;
use quorate_core::limits::{ARGUMENTS_MAX, BATCH_BYTES_MAX, REPLY_BYTES_MAX};
use quorate_resp::Op;
use quorate_resp::batch::{Code, Frames, write_frame_part};
use quorate_resp::command::{Command, Group, Kind, Local};
use quorate_resp::named::Name;
use quorate_resp::transaction::{EXEC_OVERHEAD, LITERAL, TIME, Ticket};
use std::iter::once;

/// A connection between `MULTI` and `EXEC`.
#[derive(Debug)]
pub(crate) enum Transaction {
    Open(Queue),
    /// A command could not be queued. As in Redis, later ones are answered `QUEUED` and `EXEC` fails.
    Failed(Box<Refused>),
}

/// The queued commands.
#[derive(Debug)]
pub(crate) struct Queue {
    /// The commands, encoded as in a batch.
    steps: Vec<u8>,
    count: usize,
    /// Whether a step is a `PUBLISH` or `SPUBLISH`.
    publishes: bool,
    /// The bytes at the end of `steps` that belong to a command which is partly copied.
    partial: usize,
    /// The destination of the queued keys.
    group: Option<Destination>,
    /// The version of the routes (`Groups::version`) from which `group` was computed.
    version: u64,
    /// The bytes queued by all connections. This queue's share is subtracted when it is dropped, also if its
    /// connection closes.
    total: SharedCounter,
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.total.set(self.total.get() - self.steps.len() as u64);
    }
}

impl Transaction {
    /// The queued commands, as in a batch.
    pub fn steps(&self) -> &[u8] {
        if let Transaction::Open(queue) = self { &queue.steps } else { &[] }
    }
    /// How many commands are queued.
    pub fn queued(&self) -> usize {
        if let Transaction::Open(queue) = self { queue.count } else { 0 }
    }
}

/// A large command is copied into the queue in parts of this size, one per pass of the event loop.
const COPIED_BYTES_MAX: usize = 4 << 20;

const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";
const NOT_ALLOWED: &str = "ERR Command not allowed inside a transaction";
const TOO_MANY: &str = "OVERLOADED the open transactions of this node use too much memory; try again later";

/// The reply to an `EXEC` that is refused with this error.
pub(super) fn discarded(error: &str) -> String {
    format!("EXECABORT Transaction discarded because of: {}", error.strip_prefix("ERR ").unwrap_or(error))
}

/// Whether a command runs at once after `MULTI`, instead of being queued.
pub(crate) fn ends_transaction(command: &Command) -> bool {
    matches!(command.kind, Kind::Data(Op::Exec) | Kind::Local(Local::Discard | Local::Reset | Local::Quit))
}

impl Session {
    pub(crate) fn multi(&mut self, context: &mut SessionContext) {
        let (version, total) = (context.groups.version(), context.queued_bytes.clone());
        let queue =
            Queue { steps: Vec::new(), count: 0, publishes: false, partial: 0, group: None, version, total };
        self.transaction = Some(Transaction::Open(queue));
        self.reply(context, |out| out.ok());
    }

    pub(crate) fn discard(&mut self, context: &mut SessionContext) {
        if self.transaction.is_none() {
            return self.error(context, "ERR DISCARD without MULTI");
        }
        self.end_transaction();
        self.reply(context, |out| out.ok());
    }

    pub(crate) fn end_transaction(&mut self) {
        (self.transaction, self.watch.token) = (None, 0);
    }

    /// The group to which the watched keys and the queued commands bind the transaction. Fails if new routes have separated them.
    pub(crate) fn transaction_group(
        &mut self,
        context: &mut SessionContext,
    ) -> Result<Option<Destination>, &'static str> {
        let version = context.groups.version();
        let watched = self
            .watch
            .destination
            .filter(|(_, at)| self.watch.token != 0 && *at == version)
            .map(|(group, _)| group);
        let Some(Transaction::Open(queue)) = &mut self.transaction else { return Ok(watched) };
        if queue.version != version
            && let Some(routes) = context.groups.routes().cloned()
        {
            let mut bound = None;
            for step in Frames::new(&queue.steps)
                .filter_map(|step| step.command().filter(|step| step.op.group() != Group::Pubsub))
            {
                let group = match owner(&routes.router, step.op, step.args()) {
                    None => context.class_for(step.op, &Vec::from_iter(step.args()))?,
                    group => group.map(Destination::Group),
                };
                bound = Some(
                    group
                        .and_then(|group| context.join(bound.unwrap_or(group), group))
                        .ok_or(CROSS_TRANSACTION)?,
                );
            }
            (queue.group, queue.version) = (bound, version);
        }
        Ok(queue.group.or(watched))
    }

    /// After a change of the routes, a watched key may belong to a group that does not know of the watch. So the watch fails.
    fn check_watched_group(&mut self, context: &mut SessionContext) {
        if self.watch.token != 0
            && self.watch.destination.take_if(|(_, at)| *at != context.groups.version()).is_some()
        {
            self.fail_watch(context);
        }
    }

    /// Answers a command that is not executed or queued. An open transaction will fail.
    #[cold]
    pub(crate) fn reject(&mut self, context: &mut SessionContext, command: Option<&Command>, error: &str) {
        if command.is_some_and(|command| command.kind == Kind::Data(Op::Exec)) {
            return self.abort(context, error);
        }
        self.fail_transaction(context);
        self.error(context, error);
    }

    /// Makes an open transaction fail at its `EXEC`.
    pub(crate) fn fail_transaction(&mut self, context: &SessionContext) {
        if let Some(Transaction::Open(queue)) = &self.transaction {
            self.transaction = Some(Transaction::Failed(Refused::of_steps(context, ABORTED, &queue.steps)));
        }
    }

    /// Breaks the connection's watch after a refused `WATCH`, whose reply the client may not have waited for.
    /// The store never sees the new token, so `EXEC` returns nil.
    pub(crate) fn fail_watch(&mut self, context: &mut SessionContext) {
        self.watch.destination = self.watch.destination.filter(|_| self.watch.token != 0);
        context.watches += 1;
        self.watch.token = context.watches;
    }

    fn abort(&mut self, context: &mut SessionContext, error: &str) {
        self.end_transaction();
        self.error(context, &discarded(error));
    }

    /// Takes a valid command after `MULTI`. `handle` is its group, if it is for the store.
    pub(crate) fn queue(
        &mut self,
        context: &mut SessionContext,
        command: &Command,
        handle: Handle,
        args: Args,
    ) -> Taken {
        let misplaced = match command.kind {
            Kind::Local(Local::Multi) => Some("ERR MULTI calls can not be nested"),
            Kind::Data(Op::Watch) => Some("ERR WATCH inside MULTI is not allowed"),
            _ => None,
        };
        if let Some(error) = misplaced {
            self.error(context, error);
            return Taken::Yes;
        }
        let queued = match command.kind {
            // Any group can publish, so this does not bind the transaction to one.
            Kind::Data(op @ (Op::Publish | Op::Spublish)) => {
                if let Some(Transaction::Open(queue)) = &mut self.transaction {
                    queue.publishes = true;
                }
                self.push(context, op, args.from(1))
            }
            Kind::Data(op) => {
                let (size, group) = ((batch_bytes(args.from(1)), args.len()), &context.groups[handle]);
                if let Some(Transaction::Open(queue)) = &mut self.transaction {
                    queue.group = Some(group.id);
                }
                self.output.queued_for = Some(group.id.group());
                if context.groups.is_full_by(handle, group.largest.growth(op, size, args.from(1))) {
                    Err(context.refuse_as_full())
                } else {
                    self.push(context, op, args.from(1))
                }
            }
            Kind::Local(Local::Time) => self.push(context, TIME, std::iter::empty()),
            Kind::Local(Local::Unwatch) => self.push(context, LITERAL, once(&b"+OK\r\n"[..])),
            Kind::Local(what) => self
                .rehearse(context, what, args)
                .and_then(|reply| self.push(context, LITERAL, once(&reply[..]))),
        };
        match queued {
            Ok(()) if matches!(&self.transaction, Some(Transaction::Open(queue)) if 0 < queue.partial) => {
                context.queued_parts += 1;
                return Taken::Not(Stop::Budget);
            }
            Ok(()) => self.reply(context, |out| out.simple("QUEUED")),
            Err(error) => self.reject(context, None, &error),
        }
        Taken::Yes
    }

    /// Runs a local command now, and returns its reply, which is queued as a literal and becomes part of the
    /// reply to `EXEC`.
    fn rehearse(&mut self, context: &mut SessionContext, what: Local, args: Args) -> Result<Vec<u8>, String> {
        // These change the connection, its messages or the settings. Only the store knows whether the transaction runs, so they could not be part of it.
        let sets_client =
            ["SETNAME", "SETINFO", "REPLY", "ORDER", "KILL", "UNBLOCK"].iter().any(|name| args.is(1, name))
                || (args.is(1, "READMODE") || args.is(1, "WRITEMODE")) && 2 < args.len();
        let configures = what == Local::Config && args.is(1, "SET");
        let subscribes = pubsub::change_of(what).is_some();
        let sets_user = matches!(what, Local::Auth | Local::Hello) || what == Local::Acl && is_change(args);
        let selects = what == Local::Select
            && local::integer(args.at(1))
                .and_then(quorate_resp::database::of_number)
                .is_some_and(|it| it != self.settings.database);
        if sets_user || configures || subscribes || selects || what == Local::Client && sets_client {
            return Err(NOT_ALLOWED.to_string());
        }
        self.output.captured = Some(Vec::new());
        local::answer(what, self, context, args);
        let reply = self.output.captured.take().unwrap_or_default();
        // Redis checks a subcommand's name and arity when it queues it.
        let is_invalid = reply.starts_with(b"-ERR unknown subcommand")
            || what != Local::Ping && reply.starts_with(b"-ERR wrong number of arguments");
        if is_invalid { Err(String::from_utf8_lossy(&reply[1..]).trim_end().to_string()) } else { Ok(reply) }
    }

    /// Queues a command, or the next part of a large one.
    fn push<'a>(
        &mut self,
        context: &mut SessionContext,
        code: impl Into<Code>,
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<(), String> {
        let (code, flags): (Code, u8) = (code.into(), self.flags());
        let Some(Transaction::Open(queue)) = &mut self.transaction else { return Ok(()) };
        let bytes = batch_bytes(args.clone()) - queue.partial;
        let limit = context.options.limits.command_bytes_max;
        if limit < EXEC_OVERHEAD + queue.steps.len() + bytes {
            return Err(format!(
                "ERR the transaction exceeds {limit} bytes at command {} (this limit follows client.bulk_bytes_max); split it, or send \
                 a pipeline without MULTI (redis-py: pipeline(transaction=False))",
                queue.count + 1
            ));
        }
        if (context.options.partial_bytes_max as u64) < queue.total.get() + bytes as u64 {
            context.counters.refused_overload += 1;
            return Err(TOO_MANY.to_string());
        }
        // A literal reply is copied whole, because running the local command again could give a different
        // one.
        let copied = if code.opcode == LITERAL { bytes } else { bytes.min(COPIED_BYTES_MAX) };
        let part = queue.partial..queue.partial + copied;
        write_frame_part(&mut queue.steps, (code, flags), args, part.clone());
        queue.total.add(copied as u64);
        queue.partial = if copied < bytes { part.end } else { 0 };
        queue.count += usize::from(copied == bytes);
        Ok(())
    }

    /// Submits the queued commands as one `EXEC`. `name` is set for `ONCE ... EXEC`. It first waits for the
    /// connection's `WATCH` commands to be answered, unless none has left this node yet.
    pub(crate) fn exec(
        &mut self,
        context: &mut SessionContext,
        handle: Handle,
        name: Option<Name>,
        counts: &CommandCounts,
    ) -> Taken {
        let queue = match self.transaction.take() {
            Some(Transaction::Open(queue)) => queue,
            Some(Transaction::Failed(_)) => {
                self.end_transaction();
                self.error(context, ABORTED);
                return Taken::Yes;
            }
            None => {
                self.error(context, "ERR EXEC without MULTI");
                return Taken::Yes;
            }
        };
        // A batch is applied as a whole. So if one batch has the watches and the reads after them, no write can come between them unseen.
        let group = &context.groups[handle];
        let is_gathered = self.watch.first_batch == Some((group.id, group.gather.writes.number()));
        if self.watch.token != 0 && self.flow.answered() < self.watch.after_last && !is_gathered {
            self.transaction = Some(Transaction::Open(queue));
            return Taken::Not(Stop::Waiting);
        }
        // A WATCH with an unknown outcome can take effect after the reads that it should protect, and so miss a write between them.
        if self.watch.token != 0 && self.watch.before_first < self.flow.last_uncertain() {
            self.fail_watch(context);
        }
        self.check_watched_group(context);
        let ticket = self.ticket(context, self.watch.token).encode();
        let (is_class, is_partition) =
            (context.groups[handle].id.is_class(), context.groups[handle].class.is_some());
        let watches = (is_class || is_partition).then(|| self.exec_argument(context, handle));
        let bytes = EXEC_OVERHEAD + queue.steps.len() + watches.as_ref().map_or(0, Vec::len);
        let (handle, cost) = if is_class {
            let (class, reply) =
                context.plan_exec(handle, &queue.steps, self.watch.token != 0 || name.is_some());
            (class, Cost { growth: 0, reply })
        } else {
            (handle, cost(&mut context.groups[handle].largest, &queue.steps))
        };
        let exec = Submission { handle, op: Op::Exec, bytes, cost, is_part: false };
        let args = [watches.as_deref().unwrap_or(&ticket), &queue.steps].into_iter();
        let submitted = match name {
            Some(name) => self.submit_as(context, name, exec, args, counts),
            None => self.submit(context, exec, args, counts),
        };
        match (submitted, name) {
            (Ok(()), _) => self.end_submitted(context, &queue),
            (Err(Refusal::Error(error)), None) => self.abort(context, &error),
            (Err(Refusal::Error(error)), _) if is_transient(&error) => {
                return self.refuse_attempt(context, Op::Exec, &error);
            }
            (Err(Refusal::Error(error)), Some(name)) => {
                let refused = Refused::of_steps(context, &discarded(&error), &queue.steps);
                return self.refuse_named_exec(context, name, refused, counts);
            }
            (Err(Refusal::Wait(stop)), _) => {
                self.transaction = Some(Transaction::Open(queue));
                return Taken::Not(stop);
            }
        }
        Taken::Yes
    }

    fn end_submitted(&mut self, context: &mut SessionContext, queue: &Queue) {
        if queue.publishes {
            pubsub::count_receivers_of_steps(context, &queue.steps);
        }
        self.end_transaction();
    }

    /// Identifies a watch to the store, by connection and token. A group sees all front ends of a node as
    /// one, so the connection's index includes the shard.
    pub(super) fn ticket(&self, context: &SessionContext, token: u64) -> Ticket {
        Ticket { connection: u32::from(context.shard) << 24 | self.conn_id, token }
    }

    pub(crate) fn watch(
        &mut self,
        context: &mut SessionContext,
        handle: Handle,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        self.check_watched_group(context);
        let token = context.watches + 1;
        let (tickets, watches) = match context.groups[handle].class {
            Some(_) => self.extend_watches(context, token, &Vec::from_iter(args.from(1))),
            None => (self.ticket(context, token).encode_after(self.watch.token).to_vec(), Vec::new()),
        };
        let arguments = once(&tickets[..]).chain(args.from(1).map(|key| -> &[u8] { key }));
        let cost = Cost { growth: 0, reply: reply_size::SMALL_BYTES };
        let bytes = batch_bytes(arguments.clone());
        if self.watch.token == 0 {
            (self.watch.before_first, self.watch.first_batch) = (self.output.planned, None);
        }
        if is_large(bytes, &arguments) {
            self.error(context, &format!("ERR WATCH exceeds {BATCH_BYTES_MAX} bytes or {ARGUMENTS_MAX} arguments; watch fewer keys at once"));
        } else {
            let watch = Submission { handle, op: Op::Watch, bytes, cost, is_part: false };
            match self.submit(context, watch, arguments, counts) {
                Ok(()) => {
                    self.watch.after_last = self.output.planned;
                    let group = &context.groups[handle];
                    if self.watch.token == 0 && group.class.is_none() && !group.id.is_class() {
                        self.watch.first_batch = Some((group.id, group.gather.writes.number()));
                    }
                }
                Err(Refusal::Error(error)) => self.error(context, &error),
                Err(Refusal::Wait(stop)) => return Taken::Not(stop),
            }
        }
        let (group, earlier) =
            (context.groups[handle].id, self.watch.destination.filter(|_| self.watch.token != 0));
        (context.watches, self.watch.token) = (token, token);
        self.in_flight
            .partitions
            .watches
            .extend(watches.into_iter().map(|(group, locks)| (group, (token, locks))));
        self.watch.destination = Some((
            earlier.and_then(|(bound, _)| context.join(bound, group)).unwrap_or(group),
            context.groups.version(),
        ));
        Taken::Yes
    }
}

/// What the steps can add to the store, and how long their reply can be.
pub(super) fn cost(largest: &mut Largest, steps: &[u8]) -> Cost {
    /// The reply of TIME.
    const TIME_BYTES: usize = 64;
    let mut cost = Cost { growth: 0, reply: reply_size::SMALL_BYTES };
    for step in Frames::new(steps) {
        let Some(command) = step.command() else {
            cost.reply += step.args().next().map_or(TIME_BYTES, <[u8]>::len) as u64;
            continue;
        };
        let (op, args) = (command.op, command.args());
        // These can return all that earlier steps have written.
        let lists = matches!(op, Op::Hgetall | Op::Hkeys | Op::Hvals | Op::Hscan | Op::Scan | Op::Keys);
        cost.reply += largest.reply(op, args.clone()) + if lists { cost.growth } else { 0 };
        let bytes = batch_bytes(args.clone());
        cost.growth += largest.growth(op, (bytes, 1 + command.argument_count()), args.clone());
        largest.note(bytes, op, args);
    }
    Cost { reply: cost.reply.min(REPLY_BYTES_MAX as u64), ..cost }
}

#[cfg(test)]
mod tests;
