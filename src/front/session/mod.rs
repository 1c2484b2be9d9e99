//! [`Session`]: parses one connection's commands, and answers each or adds it to a batch.
//!
//! It does no I/O. A *run* is one call of [`Session::run`], which gets the input, and leaves batches and
//! *plans* on the [`SessionContext`]. A plan tells the `Reply` agent where the connection's next replies come
//! from. A reply is *local* if the front end makes it without the store.

pub(crate) mod acl;
pub(crate) mod blocking;
pub(crate) mod contention;
mod context;
mod databases;
pub(crate) mod deferred;
mod errors;
pub(crate) mod fairness;
pub(crate) mod fetch;
pub(crate) mod groups;
pub(crate) mod local;
mod lookahead;
pub(crate) mod named;
mod outages;
mod output;
mod partitions;
mod pause;
mod pools;
mod retries;
pub(crate) mod route;
mod setup;
pub(crate) mod slots;
pub(crate) mod span;
mod state;
mod submit;
pub(crate) mod subscribers;
pub(crate) mod transaction;
pub(crate) mod upload;
mod uses;
pub(crate) mod waiters;

use super::{FrontEnds, View};
use crate::arguments::Args;
use crate::batching::gather::Cost;
use crate::batching::reply_size::batch_bytes;
use crate::options::Options;
use crate::outcome::Kind as BatchKind;
use crate::replies::plan::{Flow, InternalPlan, Plan, Purpose, Range, Settled};
use crate::shared::outages::Outages;
use crate::shared::routes::Routes;
use crate::shared::users::Access;
use acl::login::Login;
use bytes::Bytes;
use contention::RemoteWaiters;
use deferred::Fallback;
use errors::{protocol_error, unknown, wrong_number};
use fairness::Fairness;
use groups::{FIRST, Groups, Handle};
use output::Output;
use quorate_core::base::{Instant, Latest, Prng, ReadMode, SharedCounter, Stamp};
use quorate_core::limits::ARGUMENT_BYTES_MAX;
use quorate_resp::acl::{Account, PasswordHash, hash_password};
use quorate_resp::command::{Command, Flags, Kind, Local};
use quorate_resp::coordination::locks::FLAG_UNLOCKED;
use quorate_resp::coordination::search::names_index;
use quorate_resp::parse::{Limits, Parsed, Parser};
use quorate_resp::reply::Version;
use quorate_resp::{Op, table};
use route::Target;
use state::{Current, InFlight, Input, Settings, Watch};
use std::borrow::Cow;
use std::sync::Arc;
use subscribers::Subscribers;
use transaction::{Transaction, ends_transaction};
use waiters::Waiters;

pub(crate) use context::{Counters, Identity, SessionContext};
pub(crate) use output::Replies;
pub(crate) use submit::{Refusal, Submission};

/// A run ends after this many bytes of local replies, because one `CLIENT LIST` can cost as much as thousands of commands.
const COMPOSED_BYTES_MAX: usize = 256 << 10;

/// Why a run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stop {
    /// The input is used up, or ends within a command.
    Starved,
    /// The connection has used up its budget for this turn, and must run again in the next.
    Budget,
    /// Earlier commands must be answered first.
    Waiting,
    /// The connection is parked until `waiters` wakes it, because its command blocks or must let a blocked
    /// client go first.
    Blocked,
    /// The client must first read its unsent replies, or those that are about to be made.
    Unread,
    /// The queues for plans or batches are full.
    Full,
    /// Nothing more is read from this connection.
    Closing,
}

/// What a run did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RunOutcome {
    /// The bytes that were consumed. The rest of the input begins with a command.
    pub used: usize,
    pub commands: usize,
    pub stop: Stop,
}

/// The state of one connection.
#[derive(Debug)]
pub(super) struct Session {
    /// The connection's index in its front end.
    pub conn_id: u32,
    pub flow: Arc<Flow>,
    /// Authentication, and the user's access rules.
    pub login: Login,
    pub settings: Settings,
    pub input: Input,
    pub output: Output,
    pub in_flight: InFlight,
    /// The progress of a command that takes several runs.
    pub current: Current,
    /// Between MULTI and EXEC.
    pub transaction: Option<Transaction>,
    pub watch: Watch,
    pub fallback: Fallback,
    /// State for letting blocked clients pop before this connection does.
    pub fairness: Fairness,
    /// Whether it has a subscription.
    pub is_subscriber: bool,
    /// Set on the cluster port.
    pub cluster_client: Option<slots::ClusterClient>,
}

/// The connection's command counts at the start of a run. They show whether a command must wait for earlier
/// ones (ordering rule 3 in the crate's documentation).
pub(super) struct CommandCounts {
    /// Commands of the connection that were planned.
    pub planned: u64,
    /// Commands of the connection that were answered.
    pub answered: u64,
}

/// Whether a command was consumed from the input, that is, answered, queued or submitted.
pub(super) enum Taken {
    Yes,
    /// The command must wait, and nothing has been done.
    Not(Stop),
}

impl Session {
    pub fn new(conn_id: u32, flow: Arc<Flow>, authenticated: bool) -> Session {
        Session {
            conn_id,
            flow,
            login: Login::new(authenticated),
            settings: Settings::default(),
            input: Input::default(),
            output: Output::default(),
            in_flight: InFlight::default(),
            current: Current::default(),
            transaction: None,
            watch: Watch::default(),
            fallback: Fallback::default(),
            fairness: Fairness::default(),
            is_subscriber: false,
            cluster_client: None,
        }
    }

    /// Takes commands from `bytes`, which begin where the last run left off.
    pub fn run(&mut self, parser: &mut Parser, context: &mut SessionContext, bytes: &[u8]) -> RunOutcome {
        // In this order, because a reply counts as unsent before it counts as answered.
        let answered = self.flow.answered();
        self.output.release(answered);
        let unsent = self.flow.unsent();
        let reserved_before = self.output.reserved();
        let counts = CommandCounts { planned: self.output.planned, answered };
        context.composed = 0;
        context.groups.connection = self.conn_id;

        let outcome = match self.prepare_run(context, bytes, &counts) {
            Some(stop) => RunOutcome { used: 0, commands: 0, stop },
            None => self.take_commands(parser, context, bytes, &counts, unsent),
        };

        context.counters.commands += outcome.commands as u64;
        context.flush_replies();
        self.note(context, outcome.commands);
        self.output.end_run(reserved_before);
        outcome
    }

    /// Handles what the first command of a run depends on: an open question about blocked clients, and the
    /// login. Returns why the run cannot begin, if so.
    #[inline(always)]
    fn prepare_run(
        &mut self,
        context: &mut SessionContext,
        bytes: &[u8],
        counts: &CommandCounts,
    ) -> Option<Stop> {
        if self.fairness.question.is_some() && !self.take_contention(context, counts.answered) {
            return Some(Stop::Waiting);
        }
        if bytes.is_empty() {
            return None;
        }
        self.prepare_login(context, counts)
    }

    /// Parses and takes one command after another, until the input ends or the connection must stop.
    #[inline(always)]
    fn take_commands(
        &mut self,
        parser: &mut Parser,
        context: &mut SessionContext,
        bytes: &[u8],
        counts: &CommandCounts,
        unsent: u64,
    ) -> RunOutcome {
        let mut used = 0;
        let mut commands = 0;
        let stop = loop {
            if let Some(stop) = self.reason_to_stop(context, commands, counts.answered, unsent) {
                break stop;
            }
            let input = &bytes[used..];
            let limits =
                if self.login.is_authenticated { &context.options.limits } else { &Limits::UNAUTHENTICATED };
            let length = match parser.parse(input, limits) {
                Ok(Parsed::Command { used: length }) => length,
                Ok(Parsed::Partial { .. }) => break Stop::Starved,
                Err(error) => {
                    context.counters.protocol_errors += 1;
                    let text = protocol_error(error, parser.excess(), limits, self.login.is_authenticated);
                    self.give_up(context, &text);
                    used = bytes.len();
                    break Stop::Closing;
                }
            };
            if self.settings.database != 0 {
                databases::qualify_keys(parser, input, self.settings.database);
            }
            let args = Args { parser, bytes: input };
            self.in_flight.partitions.has_more = length < input.len();
            if let Taken::Not(stop) = self.take(context, args, counts) {
                break stop;
            }
            self.end_command(context, args);
            used += length;
            commands += 1;
        };
        RunOutcome { used, commands, stop }
    }

    /// Why a run that has taken `commands` commands cannot take another, if so.
    #[inline(always)]
    fn reason_to_stop(
        &self,
        context: &SessionContext,
        commands: usize,
        answered: u64,
        unsent: u64,
    ) -> Option<Stop> {
        if self.input.is_closing {
            return Some(Stop::Closing);
        }
        if !context.has_space() {
            return Some(Stop::Full);
        }
        if context.options.turn_commands_max <= commands || COMPOSED_BYTES_MAX <= context.composed {
            return Some(Stop::Budget);
        }
        let is_spanning = self.current.span.as_ref().is_some_and(|span| answered < span.resume_at);
        let is_staging = self.current.upload.as_ref().is_some_and(|upload| answered < upload.resume_at);
        let is_pipeline_full = context.options.pipeline_max <= self.output.planned - answered;
        if is_pipeline_full || is_spanning || is_staging {
            return Some(Stop::Waiting);
        }
        if self.output.is_full(context, unsent) {
            return Some(Stop::Unread);
        }
        None
    }

    /// Accounts for a command that was taken, and resets the state that lasts for one command.
    #[inline(always)]
    fn end_command(&mut self, context: &mut SessionContext, args: Args) {
        if self.output.failure.is_some() {
            self.count_failure(context, args);
        }
        if let Some(Transaction::Failed(refused)) = &mut self.transaction {
            refused.add_input(context, args);
        }
        self.end_blocking(context, true);
        self.current.upload = None;
        self.login.is_charged = false;
    }

    /// Records what `CLIENT LIST` shows about the run.
    fn note(&self, context: &mut SessionContext, commands: usize) {
        if 0 < commands
            && let Some(Some(identity)) = context.directory.get_mut(self.conn_id as usize)
        {
            identity.active = context.now;
            identity.command = self.input.last_command;
            identity.queued = self.transaction.as_ref().map(Transaction::queued);
        }
    }

    /// Handles one parsed command. It first resumes a command that is in progress. For a new one it checks
    /// the name, arity and access, lets it wait for a resize or for blocked clients, and then dispatches it.
    #[inline]
    fn take(&mut self, context: &mut SessionContext, args: Args, counts: &CommandCounts) -> Taken {
        if self.current.span.is_some()
            && let Some(span) = self.current.span.take()
        {
            return self.continue_span(context, span, args, counts);
        }
        if self.fallback.waiting.is_some()
            && let Some(taken) = self.resume_queued(context)
        {
            return taken;
        }
        if self.current.blocked.is_some() || self.current.lookahead.taken != 0 {
            let Some(is_answered_by_probe) = self.probe_outcome(counts.answered) else {
                return Taken::Not(Stop::Waiting);
            };
            if is_answered_by_probe || self.skip_step(context) {
                return Taken::Yes;
            }
        }
        if args.len() == 0 {
            return Taken::Yes;
        }
        let Some(command) = table::find(args.at(0)) else { return self.take_unknown(context, args) };
        self.input.last_command = command.name;
        if !command.accepts(args.len()) {
            self.reject(context, Some(command), &wrong_number(command.name));
            return Taken::Yes;
        }
        if self.is_listening_only() && self.refuse_while_listening(context, command) {
            return Taken::Yes;
        }
        if self.login.is_guarded
            && let Some(taken) = self.guard(context, command, args, counts)
        {
            return taken;
        }
        let is_open = command.flags.has(Flags::NO_AUTH);
        if !self.login.is_authenticated && !is_open {
            return self.take_unauthenticated(context, command, counts);
        }
        if context.pause.is_some() && self.wait_for_resize(context, command, args) {
            return Taken::Not(Stop::Blocked);
        }
        if self.fallback.is_on
            && let Some(taken) = self.take_with_fallback(context, command, args, counts)
        {
            return taken;
        }
        if let Kind::Data(op) = command.kind
            && (context.front_ends.hub().has_queues() || context.remote_waiters.has_groups)
            && let Some(stop) = self.give_way(context, op, args, counts)
        {
            return Taken::Not(stop);
        }
        match command.kind {
            Kind::Local(what @ (Local::Ifversion | Local::Receipt)) => {
                self.take_for_queue(context, what, args, counts)
            }
            Kind::Local(what) => self.admit_local(context, command, what, args, counts),
            Kind::Data(Op::Once) => self.take_named(context, command, args, counts),
            Kind::Data(op) => self.take_data(context, command, op, args, counts),
        }
    }

    /// Refuses, queues or runs a command that the front end answers itself.
    fn admit_local(
        &mut self,
        context: &mut SessionContext,
        command: &'static Command,
        what: Local,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let runs_while_loading =
            command.flags.has(Flags::LOADING) || command.flags.has(Flags::NO_AUTH) || self.is_subscriber;
        if context.loading && !runs_while_loading {
            self.reject(context, Some(command), context.loading_error(FIRST));
            return Taken::Yes;
        }
        let longest = longest_argument(args);
        if ARGUMENT_BYTES_MAX < longest {
            self.reject(context, Some(command), &upload::not_a_value(longest));
            return Taken::Yes;
        }
        if what == Local::Client && !local::connections::is_ready(self, context, args) {
            return Taken::Not(Stop::Full);
        }
        if self.transaction.is_some() && !ends_transaction(command) {
            return self.queue(context, command, FIRST, args);
        }
        self.take_local(context, what, args, counts)
    }

    fn take_local(
        &mut self,
        context: &mut SessionContext,
        what: Local,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        match what {
            Local::Wait => local::wait::take(self, context, args, counts),
            Local::Config => local::config::take(self, context, args, counts),
            Local::Acl => self.take_acl(context, args, counts),
            Local::Auth | Local::Hello => local::log_in(what, self, context, args, counts),
            _ => {
                if let Err(stop) = self.await_setup(context, what, args) {
                    return Taken::Not(stop);
                }
                local::answer(what, self, context, args);
                Taken::Yes
            }
        }
    }

    #[cold]
    fn take_unknown(&mut self, context: &mut SessionContext, args: Args) -> Taken {
        if args.is(0, "POST") || args.is(0, "Host:") {
            self.give_up(context, WEB);
        } else {
            self.reject(context, None, &unknown(args));
        }
        Taken::Yes
    }

    /// Takes a valid command for the store.
    #[inline(always)]
    fn take_data(
        &mut self,
        context: &mut SessionContext,
        command: &'static Command,
        op: Op,
        args: Args,
        counts: &CommandCounts,
    ) -> Taken {
        let handle = match self.route(context, op, args) {
            Target::Group(handle) => handle,
            Target::Several => {
                self.fallback.last_read.is_eventual &= !op.is_read();
                return self.begin_span(context, command, op, args, counts);
            }
            Target::Refused(error) => return self.refuse(context, command, error),
        };
        if self.cluster_client.is_some()
            && let Some(error) = self.redirection(context, handle, op, args)
        {
            return self.refuse(context, command, &error);
        }
        if let Some(error) = context.refusal(handle, command, op) {
            return self.refuse(context, command, &error);
        }
        match op {
            Op::Exec => return self.exec(context, handle, None, counts),
            _ if self.transaction.is_some() => return self.queue(context, command, handle, args),
            Op::Watch => return self.watch(context, handle, args, counts),
            Op::Publish | Op::Spublish => return self.publish(context, handle, op, args, counts),
            _ if names_index(op) && context.groups[handle].id.is_class() => {
                return self.take_scattered(context, handle, op, args, counts);
            }
            _ => {}
        }
        let may_block = matches!(op, Op::ModelAggregate | Op::ModelParams | Op::ModelInfo);
        if (may_block || command.flags.has(Flags::BLOCKING))
            && let Some(taken) = self.take_blocking(context, handle, op, args, counts)
        {
            return taken;
        }
        let mut submission = context.submission(handle, op, args.from(1));
        if context.groups[handle].class.is_some() {
            self.choose_destination(context, &mut submission, args, 1, counts);
        } else if op == Op::Keys {
            databases::bound_listing(context, &mut submission, self.settings.database);
        }
        let outcome = self.submit(context, submission, args.from(1), counts);
        self.taken(context, outcome)
    }

    /// Converts the result of a submission. If it was refused with an error, replies with that error.
    #[inline]
    pub(super) fn taken(&mut self, context: &mut SessionContext, outcome: Result<(), Refusal>) -> Taken {
        match outcome {
            Ok(()) => {}
            Err(Refusal::Error(error)) => self.error(context, self.error_unless_uncertain(&error)),
            Err(Refusal::Wait(stop)) => return Taken::Not(stop),
        }
        Taken::Yes
    }

    #[cold]
    pub(super) fn refuse(&mut self, context: &mut SessionContext, command: &Command, error: &str) -> Taken {
        if command.kind == Kind::Data(Op::Watch) {
            self.fail_watch(context);
        }
        self.reject(context, Some(command), self.error_unless_uncertain(error));
        Taken::Yes
    }
}

/// The error for an HTTP request. A web page could make a browser send commands to this port in the body of a
/// request.
const WEB: &str = "ERR this port speaks the Redis protocol, not HTTP; closing the connection";
const NO_AUTH: &str = "NOAUTH Authentication required.";
const BELOW_LEVEL: &str = "LOADING the data is below feature level 5 until the members have raised it; `quorate ctl feature-level` shows \
    which are missing; this attempt was not executed";
pub(super) const LOADING: &str = "LOADING this node is loading the dataset; this attempt was not executed";
const REPAIRING: &str = "TRYAGAIN this replica is being repaired or is isolated; read from another node";
const REMOVED: &str =
    "CLUSTERDOWN this node was removed from the cluster, so use another; this attempt was not executed";
const DRAINING: &str = "CLUSTERDOWN this node is shutting down; this attempt was not executed";

fn longest_argument(args: Args) -> usize {
    args.from(1).map(<[u8]>::len).max().unwrap_or(0)
}

#[cfg(test)]
pub(super) mod tests;
