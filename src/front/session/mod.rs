//! The state of one connection, and what its bytes become: plans, and commands in the batches of the turn.
//!
//! No socket and no ring is named here: [`Session::run`] is given bytes and the [`Desk`], on which it leaves what is to be handed on.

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
mod partitions;
mod pause;
pub(crate) mod route;
mod setup;
pub(crate) mod span;
pub(crate) mod subscribers;
pub(crate) mod transaction;
pub(crate) mod upload;
mod uses;
pub(crate) mod waiters;

use super::{Fronts, View};
use crate::arguments::Args;
use crate::batching::gather::Cost;
use crate::batching::lane::Lane;
use crate::batching::reply_size::batch_bytes;
use crate::batching::sequence::Sequence;
use crate::options::Options;
use crate::outcome::Kind as Road;
use crate::replies::plan::{Flow, InternalPlan, Plan, Purpose, Range, Settled};
use crate::shared::outages::Outages;
use crate::shared::routes::Routes;
use crate::shared::users::Access;
use acl::login::Login;
use blocking::Blocked;
use bytes::Bytes;
use contention::RemoteWaiters;
use deferred::Fallback;
use errors::{protocol_error, unknown, wrong_number};
use fairness::Fairness;
use groups::{FIRST, Groups, Handle};
use local::pubsub;
use quorate_core::base::{GroupId, Instant, Latest, Number, Prng, ReadMode, Stamp};
use quorate_core::limits::ARGUMENT_BYTES_MAX;
use quorate_core::wire::hop::Demand;
use quorate_resp::acl::{Account, PasswordHash, hash_password};
use quorate_resp::command::{Command, Flags, Group, Kind, Local};
use quorate_resp::coordination::locks::FLAG_UNLOCKED;
use quorate_resp::coordination::search::names_index;
use quorate_resp::parse::{Limits, Parsed, Parser};
use quorate_resp::reply::{Version, Writer};
use quorate_resp::{Op, table};
use route::Target;
use span::Span;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::iter::once;
use std::sync::Arc;
use subscribers::Subscribers;
use transaction::{Transaction, ends_transaction};
use upload::Upload;
use waiters::Waiters;

pub(crate) use desk::{Counters, Desk, Identity};

/// Bytes of local replies after which a run ends: CLIENT LIST among thousands of connections is as much work as thousands of commands.
const COMPOSED_BYTES_MAX: usize = 256 << 10;

/// Bytes of replies that may be made for a connection which has taken all that it was sent, however much others leave unread.
const SHARE_BYTES: u64 = 64 << 10;

/// What the client wants to be sent (CLIENT REPLY).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Replies {
    #[default]
    On,
    Off,
    /// Not to the next command.
    SkipNext,
}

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

/// One connection's place in its protocol.
#[derive(Debug)]
pub(super) struct Session {
    pub seat: u32,
    pub flow: Arc<Flow>,
    pub version: Version,
    pub authenticated: bool,
    pub database: u8,
    /// The request to the other shards that its `CLIENT LIST` or `KILL` waits for.
    pub census: Option<u64>,
    pub login: Login,
    pub replies: Replies,
    /// The last command that was known.
    last_command: &'static str,
    /// No further command is taken: QUIT, or the stream has lost its place.
    pub closing: bool,
    /// Its stream has lost its place: more may be on its way.
    pub astray: bool,
    /// Commands planned; `flow` counts those answered. Invariant: `flow.answered() <= planned`.
    pub planned: u64,
    /// For each run whose commands are not all answered: `planned` at its end, and the bytes of the replies to them, at most.
    promises: VecDeque<(u64, u64)>,
    /// Their sum, and that of the present run.
    promised: u64,
    pub sequence: Sequence,
    /// Whether its last `CLIENT ORDER` was `RELAXED`.
    pub chosen_order: Option<bool>,
    pub written: local::wait::Written,
    pub read_mode: ReadMode,
    /// The last command for a group before `read_mode` was set.
    pub read_mode_after: u64,
    pub partition: Fallback,
    partitions: partitions::Partitions,
    /// Set while the first command of the input spans groups and is partly submitted.
    pub span: Option<Box<Span>>,
    /// Set while the first command of the input is a blocking one that waits.
    pub blocked: Option<Box<Blocked>>,
    pub fairness: Fairness,
    /// Nothing more is received, so a blocking command does not wait.
    pub is_ending: bool,
    /// Whether it has a subscription.
    pub is_subscriber: bool,
    /// Set while the first command of the input is being staged.
    pub upload: Option<Box<Upload>>,
    /// How many chunks its uploads may have in flight.
    pub window: u64,
    /// Between MULTI and EXEC.
    pub transaction: Option<Transaction>,
    /// The token of the last WATCH; 0 if nothing is watched.
    pub watch: u64,
    /// The group of the last WATCH, and `Groups::version` at that time. Stale while nothing is watched.
    pub watched: Option<(GroupId, u64)>,
    /// `planned` before the first WATCH that is in force, and after the last one that went into the log.
    pub before_watch: u64,
    pub last_watch: u64,
    /// While this is set, a local reply goes here instead of to the client.
    pub captured: Option<Vec<u8>>,
}

/// How a burst began: what rule 3 of `front` needs to know.
pub(super) struct Burst {
    /// Commands of the connection that were planned.
    pub planned: u64,
    /// Commands of the connection that were answered.
    pub answered: u64,
}

/// A command for the store, without its arguments.
#[derive(Clone, Copy)]
pub(super) struct Submission {
    pub handle: Handle,
    pub op: Op,
    /// Its `batch_bytes`.
    pub bytes: usize,
    pub cost: Cost,
    /// Whether it is one part of a command that spans groups.
    pub is_part: bool,
}

/// Why a command was not added to a batch.
pub(super) enum Refusal {
    Wait(Stop),
    Error(Cow<'static, str>),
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
            version: Version::Resp2,
            authenticated,
            database: 0,
            census: None,
            login: Login::default(),
            replies: Replies::On,
            last_command: "",
            closing: false,
            astray: false,
            planned: 0,
            promises: VecDeque::new(),
            promised: 0,
            sequence: Sequence::new(),
            chosen_order: None,
            written: Default::default(),
            read_mode: ReadMode::default(),
            read_mode_after: 0,
            partition: Fallback::default(),
            partitions: Default::default(),
            span: None,
            blocked: None,
            fairness: Fairness::default(),
            is_ending: false,
            is_subscriber: false,
            upload: None,
            window: upload::WINDOW_FIRST,
            transaction: None,
            watch: 0,
            watched: None,
            before_watch: 0,
            last_watch: 0,
            captured: None,
        }
    }

    /// Takes commands from `bytes`, which begin where the last run left off.
    pub fn run(&mut self, parser: &mut Parser, desk: &mut Desk, bytes: &[u8]) -> Ran {
        // In this order: what is no longer promised has become unsent before.
        let answered = self.flow.answered();
        self.keep_promises(answered);
        let (unsent, before) = (self.flow.unsent(), self.promised);
        let burst = Burst { planned: self.planned, answered };
        let (mut used, mut commands) = (0, 0);
        desk.composed = 0;
        let mut stop = match self.fairness.question.is_some() && !self.take_contention(desk, answered) {
            true => Some(Stop::Waiting),
            false if bytes.is_empty() => None,
            false => self.prepare_login(desk, &burst),
        };
        let stop = loop {
            if let Some(stop) = stop.take().or(self.closing.then_some(Stop::Closing)) {
                break stop;
            }
            if !desk.has_room() {
                break Stop::Full;
            }
            if desk.options.burst_commands_max <= commands || COMPOSED_BYTES_MAX <= desk.composed {
                break Stop::Budget;
            }
            let is_spanning = self.span.as_ref().is_some_and(|span| answered < span.resume_at);
            let is_staging = self.upload.as_ref().is_some_and(|upload| answered < upload.resume_at);
            if desk.options.pipeline_max <= self.planned - answered || is_spanning || is_staging {
                break Stop::Waiting;
            }
            if self.is_unread(desk, unsent) {
                break Stop::Unread;
            }
            let limits = if self.authenticated { &desk.options.limits } else { &Limits::UNAUTHENTICATED };
            match parser.parse(&bytes[used..], limits) {
                Ok(Parsed::Command { used: length }) => {
                    if self.database != 0 {
                        databases::qualify_keys(parser, &bytes[used..], self.database);
                    }
                    let args = Args { parser, bytes: &bytes[used..] };
                    self.partitions.has_more = used + length < bytes.len();
                    if let Taken::Not(stop) = self.take(desk, args, &burst) {
                        break stop;
                    }
                    self.end_blocking(desk, true);
                    (self.upload, self.login.is_charged) = (None, false);
                    used += length;
                    commands += 1;
                }
                Ok(Parsed::Partial { .. }) => break Stop::Starved,
                Err(error) => {
                    desk.counters.protocol_errors += 1;
                    let text = protocol_error(error, parser.excess(), limits, self.authenticated);
                    self.give_up(desk, &text);
                    used = bytes.len();
                    break Stop::Closing;
                }
            }
        };
        desk.counters.commands += commands as u64;
        desk.flush_replies();
        self.note(desk, commands);
        if before < self.promised {
            self.promises.push_back((self.planned, self.promised - before));
        }
        Ran { used, commands, stop }
    }

    /// What CLIENT LIST shows of the run.
    fn note(&self, desk: &mut Desk, commands: usize) {
        if 0 < commands
            && let Some(Some(identity)) = desk.directory.get_mut(self.seat as usize)
        {
            (identity.active, identity.command) = (desk.now, self.last_command);
            identity.queued = self.transaction.as_ref().map(Transaction::queued);
        }
    }

    /// What is answered is no longer promised.
    fn keep_promises(&mut self, answered: u64) {
        while let Some((planned, bytes)) = self.promises.front()
            && *planned <= answered
        {
            self.promised -= bytes;
            self.promises.pop_front();
        }
    }

    /// Whether nothing more may be made for this connection until it has taken something.
    fn is_unread(&self, desk: &Desk, unsent: u64) -> bool {
        desk.options.unsent_bytes_max <= unsent + self.promised
            || ((0 < unsent || SHARE_BYTES < self.promised)
                && desk.options.unsent_bytes_total_max < desk.unsent)
    }

    /// Whether a reply of so many bytes has room: beside the connection's others, and beside all that are being made.
    #[inline(always)]
    fn room_for(&self, desk: &Desk, handle: Handle, reply: u64) -> Result<(), Stop> {
        let own = self.flow.unsent() + self.promised;
        if 0 < own && desk.options.unsent_bytes_max < own + reply {
            return Err(Stop::Unread);
        }
        if desk.groups.fits_reply(handle, reply) { Ok(()) } else { Err(Stop::Full) }
    }

    /// The second half of the limit on commands in flight is for connections that have none. A pipeline waits for its replies instead,
    /// so that a bulk load neither fails when a disk pauses nor shuts other clients out.
    #[cold]
    fn admit_near_limit(
        desk: &mut Desk,
        handle: Handle,
        bytes: usize,
        can_wait: bool,
    ) -> Result<(), Refusal> {
        if can_wait {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        if desk.groups.fits_command(handle, bytes, desk.options.pending_bytes_max) {
            return Ok(());
        }
        desk.counters.refused_overload += 1;
        Err(Refusal::Error("OVERLOADED too many commands are in flight; try again later".into()))
    }

    #[inline]
    fn take(&mut self, desk: &mut Desk, args: Args, burst: &Burst) -> Taken {
        if self.span.is_some()
            && let Some(span) = self.span.take()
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
        self.last_command = command.name;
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
        if !self.authenticated && !is_open {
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
            _ if names_index(op) && Lane::of(desk.groups[handle].id).is_some() => {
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
        if desk.groups[handle].lane.is_some() {
            self.choose_lane(desk, &mut submission, (args, 1), burst);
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

    /// Adds a command to the read batch or the write batch of its group. After an error nothing has been added.
    #[inline]
    pub(super) fn submit<'a>(
        &mut self,
        desk: &mut Desk,
        submission: Submission,
        args: impl Iterator<Item = &'a [u8]> + Clone,
        burst: &Burst,
    ) -> Result<(), Refusal> {
        if self.database != 0
            && let Some(error) =
                desk.groups[submission.handle].level_refusal("select", quorate_core::base::level::METERING)
        {
            return Err(Refusal::Error(error.into()));
        }
        let scope_bytes =
            self.login.scope.as_ref().map_or(0, |account| batch_bytes(once(&account.scope[..])));
        if upload::is_large(submission.bytes + scope_bytes, &args)
            && let Some(outcome) =
                self.submit_large(desk, submission, &args.clone().collect::<Vec<_>>(), burst)
        {
            return outcome;
        }
        let Submission { handle, op, bytes, cost, is_part } = submission;
        let (is_read, reply, bytes) = (op.is_read(), cost.reply, bytes + scope_bytes);
        if !self.sequence.enter(desk.groups[handle].id, burst.answered, is_part) {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        self.room_for(desk, handle, reply).map_err(Refusal::Wait)?;
        let (mode, is_logged) = self.choose_way(&desk.groups[handle], op, burst.answered)?;
        let is_sampled =
            desk.groups[handle].samples_reads && !is_logged && desk.uses.is_due(desk.now, op, args.clone());
        let is_logged = is_logged || is_sampled && !mode.allows_stale();
        if is_logged && burst.answered < self.sequence.newest.read {
            self.demote(desk, handle, burst)?;
        }
        if !desk.groups.fits_command(handle, bytes, desk.options.pending_bytes_max / 2) {
            let can_wait = !is_part && burst.answered < self.sequence.newest.last();
            Self::admit_near_limit(desk, handle, bytes, can_wait)?;
        }
        let (group, newest) = (&desk.groups[handle], &mut self.sequence.newest);
        self.partition.last_read.note_class(group, is_read, is_part);
        if group.is_full_by(cost.growth) {
            desk.counters.refused_memory += 1;
            return Err(Refusal::Error(OUT_OF_MEMORY.into()));
        }
        let road = if !is_logged && newest.write <= burst.answered && !group.reads_in_log {
            self.enter_read_batch(desk, (handle, op, mode), (bytes, reply), burst)?;
            Road::Read
        } else {
            desk.make_space((handle, Road::Write), bytes, reply)?;
            desk.groups[handle].largest.note(bytes, op, args.clone());
            newest.write = self.planned + 1;
            self.written.note(&desk.groups[handle], op);
            desk.counters.writes += u64::from(!is_read);
            desk.counters.reads_in_log += u64::from(is_read);
            Road::Write
        };
        if is_sampled {
            desk.report_use((handle, road), op, args.clone());
        }
        self.promised += reply;
        let flags = if road == Road::Read && mode.allows_stale() { FLAG_UNLOCKED } else { 0 };
        self.append(desk, submission, (road, flags), args);
        Ok(())
    }

    #[inline(always)]
    fn enter_read_batch(
        &mut self,
        desk: &mut Desk,
        (handle, op, mode): (Handle, Op, ReadMode),
        (bytes, reply): (usize, u64),
        burst: &Burst,
    ) -> Result<(), Refusal> {
        let newest = &mut self.sequence.newest;
        let is_search = op.group() == Group::Search;
        // Later batches can overtake a search.
        let running = newest.search_batch.filter(|_| burst.answered < newest.read);
        if running.is_some() && !is_search {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        desk.select_read_batch(handle, (mode, is_search))?;
        if newest.read <= burst.planned {
            newest.mark = (newest.read <= burst.answered).then(|| desk.groups[handle].gather.reads.mark());
        }
        desk.make_space((handle, Road::Read), bytes, reply)?;
        let batch = desk.groups[handle].gather.reads.number();
        if running.is_some_and(|running| running != batch) {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        (newest.read, newest.search_batch) = (self.planned + 1, is_search.then_some(batch));
        desk.counters.reads += 1;
        desk.counters.reads_by_mode[mode.index()] += 1;
        Ok(())
    }

    /// Adds a command to a batch that has space for it, and plans its reply.
    #[inline(always)]
    fn append<'a>(
        &mut self,
        desk: &mut Desk,
        submission: Submission,
        (road, flags): (Road, u8),
        args: impl Iterator<Item = &'a [u8]> + Clone,
    ) {
        let Submission { handle, op, cost, is_part, .. } = submission;
        self.planned += 1;
        if let Some(account) = &self.login.scope {
            // No plan refers to its reply.
            desk.groups.add((handle, road), (Op::Scope, 0, Cost::default()), once(&account.scope[..]));
        }
        let (batch, first) = desk.groups.add((handle, road), (op, self.flags() | flags, cost), args);
        let range = Range { batch, first, count: 1, silent: !is_part && self.is_silent() };
        match road {
            Road::Read => plan_read(desk, range),
            Road::Write => plan_write(desk, range),
        }
    }

    /// Moves this burst's reads into the log's batch, unless some unanswered read has left or is older (rule 3 of `front`).
    #[cold]
    fn demote(&mut self, desk: &mut Desk, handle: Handle, burst: &Burst) -> Result<(), Refusal> {
        let (newest, reads) = (&mut self.sequence.newest, &desk.groups[handle].gather.reads);
        let Some(mark) = newest.mark.filter(|mark| burst.planned < newest.read && reads.holds(mark)) else {
            return Err(Refusal::Wait(Stop::Waiting));
        };
        desk.make_space((handle, Road::Write), reads.len(), reads.reply())?;
        let ((id, (batch, first)), mut moved) = (desk.groups.demote(handle, &mark), 0);
        for plan in &mut desk.plans {
            if let Plan::Read(range) = *plan
                && range.batch == id
            {
                assert!(mark.count() <= range.first);
                moved += range.count;
                *plan = Plan::Write(Range { batch, first: first + (range.first - mark.count()), ..range });
            }
        }
        desk.counters.reads -= u64::from(moved);
        desk.counters.reads_by_mode[desk.groups[handle].gather.read_mode.index()] -= u64::from(moved);
        desk.counters.reads_in_log += u64::from(moved);
        newest.write = std::mem::take(&mut newest.read);
        Ok(())
    }

    /// Whether the command that is being taken is not to be replied to. Asked once a command.
    #[inline]
    pub fn is_silent(&mut self) -> bool {
        match self.replies {
            Replies::On => false,
            Replies::Off => true,
            Replies::SkipNext => {
                self.replies = Replies::On;
                true
            }
        }
    }

    /// Answers a command here and now, in its place.
    pub fn reply(&mut self, desk: &mut Desk, write: impl FnOnce(&mut Writer)) {
        if let Some(captured) = &mut self.captured {
            write(&mut Writer::new(captured, self.version));
            desk.composed += captured.len();
            return;
        }
        let start = desk.replies.len();
        write(&mut Writer::new(&mut desk.replies, self.version));
        desk.composed += desk.replies.len() - start;
        if self.is_silent() {
            desk.replies.truncate(start);
        }
        self.promised += (desk.replies.len() - start) as u64;
        desk.replied += 1;
        self.planned += 1;
    }

    /// Answers a command with pushes, which `CLIENT REPLY` does not suppress.
    pub fn reply_with_pushes(&mut self, desk: &mut Desk, pushes: &[u8]) {
        let was_off = std::mem::take(&mut self.replies) == Replies::Off;
        self.reply(desk, |out| out.raw(pushes));
        self.replies = if was_off { Replies::Off } else { Replies::On };
    }

    /// Takes a command that gets no reply at all.
    pub fn no_reply(&mut self, desk: &mut Desk) {
        desk.replied += 1;
        self.planned += 1;
    }

    /// The last thing that the client is told: its stream has lost its place.
    pub fn give_up(&mut self, desk: &mut Desk, text: &str) {
        self.replies = Replies::On;
        self.error(desk, text);
        (self.closing, self.astray) = (true, true);
    }

    /// Answers a command with an error.
    pub fn error(&mut self, desk: &mut Desk, text: &str) {
        desk.fronts.statistics().count_error(text.as_bytes(), 1);
        self.reply(desk, |out| out.error(text));
    }
}

pub(super) const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";
/// A browser that a page has talk to this port would carry the page's commands in the body of its request.
const WEB: &str = "ERR this port speaks the Redis protocol, not HTTP; closing the connection";
const NO_AUTH: &str = "NOAUTH Authentication required.";
pub(super) const LOADING: &str = "LOADING this node is loading the dataset; the command was not executed";
const REPAIRING: &str = "TRYAGAIN this replica is being repaired or is isolated; read from another node";
const REMOVED: &str =
    "CLUSTERDOWN this node was removed from the cluster, so use another; the command was not executed";
const DRAINING: &str = "CLUSTERDOWN this node is shutting down; the command was not executed";

#[inline]
fn plan_read(desk: &mut Desk, range: Range) {
    desk.flush_replies();
    if let Some(Plan::Read(last)) = desk.plans.last_mut()
        && extend(last, &range)
    {
        return;
    }
    desk.plans.push(Plan::Read(range));
}

#[inline]
fn plan_write(desk: &mut Desk, range: Range) {
    desk.flush_replies();
    if let Some(Plan::Write(last)) = desk.plans.last_mut()
        && extend(last, &range)
    {
        return;
    }
    desk.plans.push(Plan::Write(range));
}

/// Adds `next` to `last` if it stands directly behind it.
#[inline]
fn extend(last: &mut Range, next: &Range) -> bool {
    let joins =
        last.batch == next.batch && last.silent == next.silent && last.first + last.count == next.first;
    last.count += if joins { next.count } else { 0 };
    joins
}

fn longest_argument(args: Args) -> usize {
    args.from(1).map(<[u8]>::len).max().unwrap_or(0)
}

#[cfg(test)]
pub(super) mod tests;
