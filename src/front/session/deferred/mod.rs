//! A connection's queued writes: `CLIENT WRITEMODE`, `IFVERSION` and `RECEIPT`. A node can queue writes while
//! it has no quorum, and run them later.
//!
//! In the deferred mode a write is submitted as usual, unless its group is cut off, has no leader, or has
//! queued writes that it would overtake. It then goes to the node's queue, and stays at the front of the
//! connection's input until the queue has answered.

use super::groups::{FIRST, Handle};
use super::local::staleness::LastRead;
use super::route::{CROSS_KEYS, Target, owner};
use super::{CommandCounts, REMOVED, Session, SessionContext, Stop, Taken, wrong_number};
use crate::arguments::Args;
use crate::batching::reply_size::batch_bytes;
use crate::shared::network_split::{Request, Responder, Response, Write};
use quorate_resp::command::{Command, Flags, Kind, Local};
use quorate_resp::deferred::{WRITE_BYTES_MAX, is_queueable, parse_version};
use quorate_resp::{Op, batch, table};

/// The position of the write among the arguments of `IFVERSION`.
const COMMAND_AT: usize = 2;

const IN_TRANSACTION: &str = "CLUSTERDOWN this node has no quorum for these keys or has queued writes for them, and writes in a \
                              transaction cannot be queued; send them without MULTI, or try again later";
const NO_QUEUE: &str =
    "LOADING this node has not opened its queue of writes yet; this attempt was not executed";
const NOT_A_NODE: &str = "ERR only a node can queue writes, not `quorate client`; connect to a node";
const NEEDS_MODE: &str = "ERR IFVERSION can answer with a receipt; send CLIENT WRITEMODE DEFERRED first";

/// How a connection has asked to be served during a network split: with queued writes, stale reads, or both.
#[derive(Debug, Default)]
pub(crate) struct Fallback {
    /// Whether the connection defers writes or allows stale reads. Other connections pay only for checking
    /// this flag.
    pub is_on: bool,
    /// Whether the write mode is `DEFERRED`.
    defers: bool,
    /// Set once it is decided that the current command goes to the queue, even if its group recovers
    /// meanwhile. The value identifies the command by the connection's command count (`Output::planned`).
    committed_at: Option<u64>,
    /// For `CLIENT STALENESS`.
    pub last_read: LastRead,
    /// Set while the current command waits for the queue: the connection's command count before it, and the
    /// cell for the response.
    pub waiting: Option<(u64, Response)>,
}

fn quoted(arg: &[u8]) -> String {
    arg[..arg.len().min(128)].escape_ascii().to_string()
}

/// `CLIENT WRITEMODE`. Without an argument it returns the mode.
pub(crate) fn write_mode(session: &mut Session, context: &mut SessionContext, args: Args) {
    let defers = match args.len() {
        2 => {
            let mode = if session.fallback.defers { "deferred" } else { "immediate" };
            return session.reply(context, |out| out.bulk(mode.as_bytes()));
        }
        3 if args.is(2, "DEFERRED") => true,
        3 if args.is(2, "IMMEDIATE") => false,
        3 => {
            let error = format!("ERR unknown write mode '{}'; use immediate or deferred", quoted(args.at(2)));
            return session.error(context, &error);
        }
        _ => return session.error(context, &wrong_number("client|writemode")),
    };
    if defers && !context.front_ends.hub().is_connected() {
        return session.error(context, NOT_A_NODE);
    }
    if defers {
        context.front_ends.split_state().request_queue();
    }
    session.set_deferring(defers);
    session.reply(context, |out| out.ok());
}

impl Session {
    pub(crate) fn set_deferring(&mut self, defers: bool) {
        self.fallback.defers = defers;
        self.review_fallback();
    }
    /// Updates `is_on`. Call it after the read mode or the write mode has changed.
    pub(crate) fn review_fallback(&mut self) {
        self.fallback.is_on = self.fallback.defers || self.settings.read_mode.allows_stale();
    }

    /// Checks each valid and permitted command of a connection that has a fallback. `None` lets the command
    /// be submitted as usual.
    #[inline(never)]
    pub(crate) fn take_with_fallback(
        &mut self,
        context: &mut SessionContext,
        command: &Command,
        args: Args,
        counts: &CommandCounts,
    ) -> Option<Taken> {
        let op = match command.kind {
            Kind::Local(Local::Client)
                if args.is(1, "STALENESS") && counts.answered < self.in_flight.sequence.last() =>
            {
                return Some(Taken::Not(Stop::Waiting));
            }
            Kind::Local(_) => return None,
            Kind::Data(op) => op,
        };
        if op.is_read() || op == Op::Exec {
            self.fallback.last_read.begin(context.now);
        }
        let is_write = command.flags.has(Flags::WRITE) || matches!(op, Op::Eval | Op::Evalsha | Op::Exec);
        let has_begun = self.current.upload.is_some() || self.current.blocked.is_some();
        if !self.fallback.defers || !is_write || has_begun || op == Op::Exec && self.transaction.is_none() {
            return None;
        }
        let target = match if op == Op::Once { Target::Several } else { self.route(context, op, args) } {
            Target::Group(handle) if context.groups[handle].id.is_class() => Target::Several,
            target => target,
        };
        let is_committed = self.fallback.committed_at == Some(self.output.planned);
        let error = match target {
            Target::Group(handle) if !is_committed && !must_queue(context, handle) => return None,
            Target::Several if context.front_ends.split_state().queued() == 0 => return None,
            Target::Refused(_) => return None,
            _ if self.transaction.is_some() => IN_TRANSACTION.to_string(),
            Target::Group(handle) if is_queueable(op, args.from(1)) => {
                return Some(self.enqueue(context, (handle, op), None, (args, 1), counts));
            }
            _ => format!(
                "CLUSTERDOWN this node has no quorum for these keys or has queued writes for them, and '{}' cannot be queued; this \
                 attempt was not executed",
                command.name
            ),
        };
        self.reject(context, Some(command), &error);
        Some(Taken::Yes)
    }

    /// Decides whether this command, whose arguments begin at `first`, goes to the queue. A positive decision
    /// is final for the command.
    #[cold]
    pub(crate) fn commits_to_queue(
        &mut self,
        context: &mut SessionContext,
        command: &Command,
        args: Args,
        first: usize,
    ) -> bool {
        let Kind::Data(op) = command.kind else { return false };
        let commits = self.fallback.defers
            && self.transaction.is_none()
            && !args.is(0, "ONCE")
            && is_queueable(op, args.from(first))
            && group_of(context, op, args, first).is_some_and(|handle| must_queue(context, handle));
        self.fallback.committed_at = commits.then_some(self.output.planned);
        commits
    }

    /// Takes `IFVERSION` or `RECEIPT`.
    #[inline(never)]
    pub(crate) fn take_for_queue(
        &mut self,
        context: &mut SessionContext,
        what: Local,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let error = match what {
            _ if self.transaction.is_some() => "ERR Command not allowed inside a transaction".to_string(),
            Local::Receipt => {
                let (receipt, user) = (quoted(args.at(1)), self.user_identity().into());
                return self.ask_queue(context, |responder| Request::Receipt { receipt, user, responder });
            }
            _ => match self.check_conditional(context, args) {
                Ok((target, version)) => {
                    return self.enqueue(context, target, Some(version), (args, COMMAND_AT + 1), counts);
                }
                Err(error) => error,
            },
        };
        self.reject(context, None, &error);
        Taken::Yes
    }

    /// The group, the command and the version of an `IFVERSION`, or why it is refused.
    fn check_conditional(
        &mut self,
        context: &mut SessionContext,
        args: Args,
    ) -> Result<((Handle, Op), u64), String> {
        if !self.fallback.defers {
            return Err(NEEDS_MODE.to_string());
        }
        let version = parse_version(args.at(1)).ok_or_else(|| {
            format!(
                "ERR invalid version '{}'; use the reply of KEYVERSION, or 0 for a missing key",
                quoted(args.at(1))
            )
        })?;
        let inner = table::find(args.at(COMMAND_AT)).ok_or_else(|| {
            format!("ERR unknown command '{}' after IFVERSION", quoted(args.at(COMMAND_AT)))
        })?;
        if !inner.accepts(args.len() - COMMAND_AT) {
            return Err(wrong_number(inner.name));
        }
        let op = match inner.kind {
            Kind::Data(op) if is_queueable(op, args.from(COMMAND_AT + 1)) => op,
            _ => {
                return Err(format!(
                    "ERR '{}' cannot be queued, so it cannot follow IFVERSION; use WATCH",
                    inner.name
                ));
            }
        };
        let handle = group_of(context, op, args, COMMAND_AT + 1).ok_or(CROSS_KEYS)?;
        match context.groups[handle].view.availability.is_eventual {
            true => Err("ERR IFVERSION needs consensus, but the key is in an eventual class; write it unconditionally".into()),
            false => Ok(((handle, op), version)),
        }
    }

    /// Hands a write to the queue. Its arguments begin at `first`.
    fn enqueue(
        &mut self,
        context: &mut SessionContext,
        (handle, op): (Handle, Op),
        version: Option<u64>,
        (args, first): (Args, usize),
        counts: &CommandCounts,
    ) -> Taken {
        if counts.answered < self.in_flight.sequence.last() {
            return Taken::Not(Stop::Waiting);
        }
        let (group, bytes) = (&context.groups[handle], batch_bytes(args.from(first)));
        let too_long = || {
            format!(
                "ERR the write has {bytes} bytes, and at most {WRITE_BYTES_MAX} can be queued; split it, or send it with a quorum"
            )
        };
        let refusal = if context.front_ends.is_removed() {
            Some(REMOVED.to_string())
        } else {
            group.is_below_level.then(|| context.loading_error(handle).to_string())
        };
        if let Some(error) = refusal.or_else(|| (WRITE_BYTES_MAX < bytes).then(too_long)) {
            self.error(context, &error);
            return Taken::Yes;
        }
        let mut command = Vec::with_capacity(bytes);
        batch::write(&mut command, op, 0, args.from(first));
        let (user, credentials) = (self.user_identity().into(), self.unconfirmed_credentials(context));
        let write = Write { group: group.id.group(), user, credentials, version, command: command.into() };
        let may_wait = !context.front_ends.split_state().is_cut_off(group.id.group(), &group.view);
        self.ask_queue(context, |responder| Request::Write { write, may_wait, responder })
    }

    fn ask_queue(
        &mut self,
        context: &mut SessionContext,
        request: impl FnOnce(Responder) -> Request,
    ) -> Taken {
        let Some(queue) = context.front_ends.split_state().queue() else {
            self.error(context, if context.front_ends.hub().is_connected() { NO_QUEUE } else { NOT_A_NODE });
            return Taken::Yes;
        };
        let (response, hub) = (Response::default(), context.front_ends.hub().clone());
        self.fallback.waiting = Some((self.output.planned, response.clone()));
        queue(request(Responder { response, version: self.settings.version, hub, shard: context.shard }));
        // A connection that has stopped with `Stop::Full` is retried in every pass of the event loop, and the
        // responder wakes the loop.
        Taken::Not(Stop::Full)
    }

    /// Continues the command that waits for the queue. `None` if that command has meanwhile got an error,
    /// together with the rest of a rejected pipeline.
    #[cold]
    pub(crate) fn resume_queued(&mut self, context: &mut SessionContext) -> Option<Taken> {
        let (planned, response) =
            self.fallback.waiting.take().filter(|(planned, _)| *planned == self.output.planned)?;
        if let Some(reply) = response.get() {
            self.reply(context, |out| out.raw(reply));
            return Some(Taken::Yes);
        }
        self.fallback.waiting = Some((planned, response));
        Some(Taken::Not(Stop::Full))
    }
}

/// The group of a write whose arguments begin at `first`. `None` if its keys are in several.
fn group_of(context: &mut SessionContext, op: Op, args: Args, first: usize) -> Option<Handle> {
    match context.groups.routes().map(|routes| owner(&routes.router, op, args.from(first))) {
        Some(group) => Some(context.groups.select(group?)),
        None => Some(FIRST),
    }
}

/// Whether a write for this group must go through the queue.
fn must_queue(context: &SessionContext, handle: Handle) -> bool {
    let (group, split_state) = (&context.groups[handle], context.front_ends.split_state());
    let lacks_leader = group.view.is_member && group.view.leader.get() == 0;
    !group.view.availability.is_eventual
        && (lacks_leader
            || split_state.is_cut_off(group.id.group(), &group.view)
            || split_state.has_queued(group.id.group())
            || context
                .groups
                .routes()
                .is_some_and(|routes| split_state.has_queued_for_former(&routes.router)))
}

#[cfg(test)]
mod tests;
