//! [`Session`]: parses one connection's commands, and answers each or adds it to a batch.
//!
//! It does no I/O. [`Session::run`] gets the input, and leaves batches and planned replies on the [`Desk`].

pub(crate) mod acl;
pub(crate) mod blocking;
pub(crate) mod contention;
mod databases;
pub(crate) mod deferred;
mod desk;
mod errors;
pub(crate) mod fairness;
pub(crate) mod fetch;
pub(crate) mod groups;
pub(crate) mod local;
pub(crate) mod named;
mod outages;
mod output;
mod partitions;
mod pause;
mod retries;
pub(crate) mod route;
mod setup;
pub(crate) mod span;
mod state;
mod submit;
pub(crate) mod subscribers;
pub(crate) mod transaction;
pub(crate) mod upload;
mod uses;
pub(crate) mod waiters;

use super::{Fronts, View};
use crate::arguments::Args;
use crate::batching::gather::Cost;
use crate::batching::reply_size::batch_bytes;
use crate::options::Options;
use crate::outcome::Kind as Road;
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
use quorate_core::base::{Instant, Latest, Number, Prng, ReadMode, Stamp};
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

pub(crate) use desk::{Counters, Desk, Identity};
pub(crate) use output::Replies;
pub(crate) use submit::{Refusal, Submission};

/// A run ends after this many bytes of local replies, because one `CLIENT LIST` can cost as much as thousands of commands.
const COMPOSED_BYTES_MAX: usize = 256 << 10;

/// Why a run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stop {
    /// The bytes end within a command, or at its end.
    Starved,
    /// The turn's share is used up: run again next turn.
    Budget,
    /// Answers must come first.
    Waiting,
    /// A blocking command, or one that gives way to it, is parked until `waiters` wakes it.
    Blocked,
    /// The client must first take what it has been answered, or is about to be.
    Unread,
    /// The rings are full.
    Full,
    /// Nothing more is read from this connection.
    Closing,
}

/// What a run did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Ran {
    /// Bytes that were taken. What is left begins with a command.
    pub used: usize,
    pub commands: usize,
    pub stop: Stop,
}

/// The state of one connection.
#[derive(Debug)]
pub(super) struct Session {
    /// The connection's index in its front end.
    pub seat: u32,
    pub flow: Arc<Flow>,
    pub login: Login,
    pub settings: Settings,
    pub input: Input,
    pub output: Output,
    pub in_flight: InFlight,
    pub current: Current,
    /// Between MULTI and EXEC.
    pub transaction: Option<Transaction>,
    pub watch: Watch,
    pub partition: Fallback,
    pub fairness: Fairness,
    /// Whether it has a subscription.
    pub is_subscriber: bool,
}

/// The connection's counts at the start of a run, for rule 3 of `front`.
pub(super) struct Burst {
    /// Commands of the connection that were planned.
    pub planned: u64,
    /// Commands of the connection that were answered.
    pub answered: u64,
}

pub(super) enum Taken {
    Yes,
    /// It must wait, and nothing has been done.
    Not(Stop),
}

impl Session {
    pub fn new(seat: u32, flow: Arc<Flow>, authenticated: bool) -> Session {
        Session {
            seat,
            flow,
            login: Login::new(authenticated),
            settings: Settings::default(),
            input: Input::default(),
            output: Output::default(),
            in_flight: InFlight::default(),
            current: Current::default(),
            transaction: None,
            watch: Watch::default(),
            partition: Fallback::default(),
            fairness: Fairness::default(),
            is_subscriber: false,
        }
    }

    /// Takes commands from `bytes`, which begin where the last run left off.
    pub fn run(&mut self, parser: &mut Parser, desk: &mut Desk, bytes: &[u8]) -> Ran {
        // In this order, because a reply counts as unsent before it counts as answered.
        let answered = self.flow.answered();
        self.output.release(answered);
        let (unsent, before) = (self.flow.unsent(), self.output.reserved());
        let burst = Burst { planned: self.output.planned, answered };
        let (mut used, mut commands) = (0, 0);
        (desk.composed, desk.groups.connection) = (0, self.seat);
        let mut stop = match self.fairness.question.is_some() && !self.take_contention(desk, answered) {
            true => Some(Stop::Waiting),
            false if bytes.is_empty() => None,
            false => self.prepare_login(desk, &burst),
        };
        let stop = loop {
            if let Some(stop) = stop.take().or(self.input.is_closing.then_some(Stop::Closing)) {
                break stop;
            }
            if !desk.has_room() {
                break Stop::Full;
            }
            if desk.options.burst_commands_max <= commands || COMPOSED_BYTES_MAX <= desk.composed {
                break Stop::Budget;
            }
            let is_spanning = self.current.span.as_ref().is_some_and(|span| answered < span.resume_at);
            let is_staging = self.current.upload.as_ref().is_some_and(|upload| answered < upload.resume_at);
            if desk.options.pipeline_max <= self.output.planned - answered || is_spanning || is_staging {
                break Stop::Waiting;
            }
            if self.output.is_full(desk, unsent) {
                break Stop::Unread;
            }
            let limits =
                if self.login.is_authenticated { &desk.options.limits } else { &Limits::UNAUTHENTICATED };
            match parser.parse(&bytes[used..], limits) {
                Ok(Parsed::Command { used: length }) => {
                    if self.settings.database != 0 {
                        databases::qualify_keys(parser, &bytes[used..], self.settings.database);
                    }
                    let args = Args { parser, bytes: &bytes[used..] };
                    self.in_flight.partitions.has_more = used + length < bytes.len();
                    if let Taken::Not(stop) = self.take(desk, args, &burst) {
                        break stop;
                    }
                    if self.output.failure.is_some() {
                        self.count_failure(desk, args);
                    }
                    if let Some(Transaction::Failed(refused)) = &mut self.transaction {
                        refused.add_input(desk, args);
                    }
                    self.end_blocking(desk, true);
                    (self.current.upload, self.login.is_charged) = (None, false);
                    used += length;
                    commands += 1;
                }
                Ok(Parsed::Partial { .. }) => break Stop::Starved,
                Err(error) => {
                    desk.counters.protocol_errors += 1;
                    let text = protocol_error(error, parser.excess(), limits, self.login.is_authenticated);
                    self.give_up(desk, &text);
                    used = bytes.len();
                    break Stop::Closing;
                }
            }
        };
        desk.counters.commands += commands as u64;
        desk.flush_replies();
        self.note(desk, commands);
        self.output.end_run(before);
        Ran { used, commands, stop }
    }

    /// What CLIENT LIST shows of the run.
    fn note(&self, desk: &mut Desk, commands: usize) {
        if 0 < commands
            && let Some(Some(identity)) = desk.directory.get_mut(self.seat as usize)
        {
            (identity.active, identity.command) = (desk.now, self.input.last_command);
            identity.queued = self.transaction.as_ref().map(Transaction::queued);
        }
    }

    #[inline]
    fn take(&mut self, desk: &mut Desk, args: Args, burst: &Burst) -> Taken {
        if self.current.span.is_some()
            && let Some(span) = self.current.span.take()
        {
            return self.continue_span(desk, span, args, burst);
        }
        if self.partition.waiting.is_some()
            && let Some(taken) = self.resume_queued(desk)
        {
            return taken;
        }
        match self.probe_outcome(burst.answered) {
            None => return Taken::Not(Stop::Waiting),
            Some(is_taken) if is_taken || args.len() == 0 => return Taken::Yes,
            Some(_) => {}
        }
        let Some(command) = table::find(args.at(0)) else { return self.take_unknown(desk, args) };
        self.input.last_command = command.name;
        if !command.accepts(args.len()) {
            self.reject(desk, Some(command), &wrong_number(command.name));
            return Taken::Yes;
        }
        if self.is_listening_only() && self.refuse_while_listening(desk, command) {
            return Taken::Yes;
        }
        if self.login.is_guarded
            && let Some(taken) = self.guard(desk, command, args, burst)
        {
            return taken;
        }
        let is_open = command.flags.has(Flags::NO_AUTH);
        if !self.login.is_authenticated && !is_open {
            return self.take_unauthenticated(desk, command, burst);
        }
        if desk.pause.is_some() && self.wait_for_resize(desk, command, args) {
            return Taken::Not(Stop::Blocked);
        }
        if self.partition.is_on
            && let Some(taken) = self.take_with_fallback(desk, command, args, burst)
        {
            return taken;
        }
        if let Kind::Data(op) = command.kind
            && (desk.fronts.hub().has_queues() || desk.remote_waiters.has_groups)
            && let Some(stop) = self.give_way(desk, op, args, burst)
        {
            return Taken::Not(stop);
        }
        match command.kind {
            Kind::Local(what @ (Local::Ifversion | Local::Receipt)) => {
                return self.take_for_queue(desk, what, args, burst);
            }
            Kind::Data(Op::Once) => return self.take_named(desk, command, args, burst),
            Kind::Data(op) => return self.take_data(desk, (command, op), args, burst),
            _ if desk.loading && !command.flags.has(Flags::LOADING) && !is_open && !self.is_subscriber => {
                self.reject(desk, Some(command), LOADING);
            }
            _ if ARGUMENT_BYTES_MAX < longest_argument(args) => {
                self.reject(desk, Some(command), &upload::not_a_value(longest_argument(args)));
            }
            Kind::Local(Local::Client) if !local::connections::is_ready(self, desk, args) => {
                return Taken::Not(Stop::Full);
            }
            _ if self.transaction.is_some() && !ends_transaction(command) => {
                return self.queue(desk, command, FIRST, args);
            }
            Kind::Local(what) => return self.take_local(desk, what, args, burst),
        }
        Taken::Yes
    }

    fn take_local(&mut self, desk: &mut Desk, what: Local, args: Args, burst: &Burst) -> Taken {
        match what {
            Local::Wait => local::wait::take(self, desk, args, burst),
            Local::Config => local::config::take(self, desk, args, burst),
            Local::Acl => self.take_acl(desk, args, burst),
            Local::Auth | Local::Hello => local::log_in(what, self, desk, args, burst),
            _ => {
                if let Err(stop) = self.await_setup(desk, what, args, burst) {
                    return Taken::Not(stop);
                }
                local::answer(what, self, desk, args);
                Taken::Yes
            }
        }
    }

    #[cold]
    fn take_unknown(&mut self, desk: &mut Desk, args: Args) -> Taken {
        if args.is(0, "POST") || args.is(0, "Host:") {
            self.give_up(desk, WEB);
        } else {
            self.reject(desk, None, &unknown(args));
        }
        Taken::Yes
    }

    /// Takes a valid command for the store.
    #[inline(always)]
    fn take_data(
        &mut self,
        desk: &mut Desk,
        (command, op): (&'static Command, Op),
        args: Args,
        burst: &Burst,
    ) -> Taken {
        let handle = match self.route(desk, op, args) {
            Target::Group(handle) => handle,
            Target::Several => {
                self.partition.last_read.is_eventual &= !op.is_read();
                return self.begin_span(desk, (command, op), args, burst);
            }
            Target::Refused(error) => return self.refuse(desk, command, error),
        };
        if let Some(error) = desk.refusal(handle, command, op) {
            return self.refuse(desk, command, &error);
        }
        match op {
            Op::Exec => return self.exec(desk, handle, None, burst),
            _ if self.transaction.is_some() => return self.queue(desk, command, handle, args),
            Op::Watch => return self.watch(desk, handle, args, burst),
            Op::Publish | Op::Spublish => return self.publish(desk, (handle, op), args, burst),
            _ if names_index(op) && desk.groups[handle].id.is_class() => {
                return self.take_scattered(desk, (handle, op), args, burst);
            }
            _ => {}
        }
        let may_block = matches!(op, Op::ModelAggregate | Op::ModelParams | Op::ModelInfo);
        if (may_block || command.flags.has(Flags::BLOCKING))
            && let Some(taken) = self.take_blocking(desk, (handle, op), args, burst)
        {
            return taken;
        }
        let mut submission = desk.submission(handle, op, args.from(1));
        if desk.groups[handle].class.is_some() {
            self.choose_destination(desk, &mut submission, (args, 1), burst);
        }
        let outcome = self.submit(desk, submission, args.from(1), burst);
        self.taken(desk, outcome)
    }

    /// Answers a command whose submission has failed.
    #[inline]
    pub(super) fn taken(&mut self, desk: &mut Desk, outcome: Result<(), Refusal>) -> Taken {
        match outcome {
            Ok(()) => {}
            Err(Refusal::Error(error)) => self.error(desk, self.honest(&error)),
            Err(Refusal::Wait(stop)) => return Taken::Not(stop),
        }
        Taken::Yes
    }

    #[cold]
    pub(super) fn refuse(&mut self, desk: &mut Desk, command: &Command, error: &str) -> Taken {
        if command.kind == Kind::Data(Op::Watch) {
            self.fail_watch(desk);
        }
        self.reject(desk, Some(command), self.honest(error));
        Taken::Yes
    }
}

/// A browser that a page has talk to this port would carry the page's commands in the body of its request.
const WEB: &str = "ERR this port speaks the Redis protocol, not HTTP; closing the connection";
const NO_AUTH: &str = "NOAUTH Authentication required.";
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
