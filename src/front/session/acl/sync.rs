//! Decides when a front end's table of users is recent enough, and otherwise reads group 1.
//!
//! A replica publishes each table before it replies. So once a linearizable read of group 1 is answered, the
//! node has every change that was acknowledged before the read began. A node that has just started may lack
//! any of them. Until one such read has *confirmed* its table, it serves only commands that reveal and change
//! nothing. If group 1 has no quorum, commands that need none are checked against the table in the node's own
//! replica, provided that it has every change in the node's log. A native client (`UserSource::Remote`) has
//! no replica, and gets the table in the reply to the read.
//!
//! The read is sent as a *probe*: an internal command of the connection that waits for it, whose reply the
//! client does not see.

use crate::arguments::Args;
use crate::replies::order::failure_text;
use crate::replies::plan::{Boundary, Dropped, Plan, Probe, SpanPlan};
use crate::replies::scan;
use crate::session::groups::{FIRST, Handle};
use crate::session::local::pubsub::change_of;
use crate::session::local::sentinel::is_discovery;
use crate::session::route::owner;
use crate::session::span::needs_every_group;
use crate::session::{CommandCounts, REMOVED, Refusal, Session, SessionContext, Stop, Submission};
use crate::shared::users::UserSource;
use quorate_core::base::{GROUP_ONE, ReadMode};
use quorate_core::wire::hop::Failure;
use quorate_resp::acl::{Listener, decode_list};
use quorate_resp::command::{Command, Kind, Local};
use quorate_resp::{Op, read};
use std::time::Duration;

/// How long commands wait for a starting node to load group 1 and to find its leader. They check again every
/// `POLL`.
const GRACE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(10);
/// A failed read also decides the connection's commands for this long, so that a pipeline does not wait once
/// for each.
const FAILURE_KEPT_FOR: Duration = Duration::from_millis(50);
/// When a native client's table is this old, one connection reads it again. At `FETCHED_AGE_MAX`, all
/// connections wait for that.
const REFETCH_AFTER: Duration = Duration::from_secs(1);
const FETCHED_AGE_MAX: Duration = Duration::from_secs(3);

const UNAPPROVED: &str = "TRYAGAIN group 1 does not have the users that the operator has signed; if that lasts, run `quorate ctl trust acl --reset`";

/// Whether a command can reveal or change anything that a rule should protect.
fn needs_users(command: &Command, args: Args) -> bool {
    match command.kind {
        // The commands of an `EXEC` were checked when they were queued.
        Kind::Data(op) => op != Op::Exec,
        Kind::Local(Local::Subscribe | Local::Psubscribe | Local::Ssubscribe) => {
            !is_discovery(command, args.from(1))
        }
        Kind::Local(Local::Acl) => !["WHOAMI", "CAT", "GENPASS", "HELP"].iter().any(|name| args.is(1, name)),
        Kind::Local(Local::Config) => args.is(1, "SET"),
        Kind::Local(_) => false,
    }
}

fn refusal(why: Failure) -> Refusal {
    // Only the probe had an unknown outcome. The client's command has certainly not run.
    let why =
        if matches!(why, Failure::Indeterminate | Failure::Unverified) { Failure::NoLeader } else { why };
    Refusal::Error(failure_text(why)[1..].trim_end().into())
}

impl SessionContext {
    /// Whether the node has yet to apply changes of users that its own log may hold.
    pub(super) fn may_lack_users(&self) -> bool {
        !self.access.is_confirmed
            && (self.loading || !self.front_ends.users().is_as_logged(self.view.facts.applied.get()))
    }

    /// Refreshes the table. Returns whether a lease guarantees that it is as current as a read of group 1
    /// would make it.
    pub(super) fn take_leased_users(&mut self) -> bool {
        let is_leased = self.front_ends.users().is_leased(self.now);
        self.access.refresh(self.front_ends.users());
        is_leased
    }
}

impl Session {
    /// Fails unless the table is recent enough to check this command, whose arguments begin at `first`. If it
    /// is not, this starts a probe and lets the command wait. An older table suffices for a write that goes
    /// to the node's queue, for a native client within `FETCHED_AGE_MAX`, and without a quorum as the module
    /// describes.
    #[inline]
    pub(crate) fn confirm(
        &mut self,
        context: &mut SessionContext,
        (command, args, first): (&Command, Args, usize),
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        if !context.access.is_confirmed && self.commits_to_queue(context, command, args, first) {
            return Ok(());
        }
        let access = &context.access;
        let is_recent = access.fetched_at.is_none_or(|at| context.now < at.after(REFETCH_AFTER));
        if access.is_confirmed && is_recent || !needs_users(command, args) {
            return Ok(());
        }
        if context.is_removed {
            return Err(Refusal::Error(REMOVED.into()));
        }
        if context.draining {
            return Err(refusal(Failure::Draining));
        }
        if context.loading {
            return Err(Refusal::Error(context.loading_error(FIRST).into()));
        }
        let failure = self.login.synced.and_then(|(outcome, _)| outcome.err());
        let may_go_on = match access.source {
            UserSource::Remote => {
                let can_wait = context.now < access.asked_at.after(REFETCH_AFTER)
                    || counts.answered < self.in_flight.sequence.last();
                can_wait
                    && access.is_confirmed
                    && access.fetched_at.is_some_and(|at| context.now < at.after(FETCHED_AGE_MAX))
            }
            _ if self.needs_leader(context, command, args, first)
                || !context.front_ends.users().is_as_logged(context.view.facts.applied.get()) =>
            {
                false
            }
            _ => {
                let has_no_quorum = match failure {
                    Some(why) => matches!(why, Failure::NoLeader | Failure::Indeterminate),
                    None => {
                        context.access.has_given_up
                            || self.is_without_leader(context).map_err(Refusal::Wait)?
                    }
                };
                context.access.has_given_up |= has_no_quorum;
                has_no_quorum
            }
        };
        match failure {
            _ if may_go_on => Ok(()),
            Some(Failure::Behind) if !context.front_ends.users().is_approved() => {
                Err(Refusal::Error(UNAPPROVED.into()))
            }
            Some(why) => Err(refusal(why)),
            None => Err(self.start_probe(context, counts)),
        }
    }

    /// Whether the command would wait for a quorum of group 1 anyway. It could then run after changes that the table lacks.
    fn needs_leader(&self, context: &SessionContext, command: &Command, args: Args, first: usize) -> bool {
        let op = match command.kind {
            Kind::Data(op) => op,
            // A subscription that begins before the replica has caught up would get old messages again.
            Kind::Local(what) => {
                let needs_first = |(topic, _)| args.from(1).all(|name| context.needs_group_one(topic, name));
                return change_of(what).is_some_and(needs_first);
            }
        };
        let routes = context.groups.routes().filter(|_| !context.groups.is_single());
        let is_for_first =
            routes.is_none_or(|routes| match (op, owner(&routes.router, op, args.from(first))) {
                (_, Some(group)) => group == GROUP_ONE,
                _ if first != 1 => true,
                (Op::Mget | Op::Exists | Op::Touch, _) => {
                    args.from(1).any(|key| routes.router.group_of(key) == GROUP_ONE)
                }
                (Op::Keys | Op::Scan, _) => {
                    routes.router.class_of(&scan::prefix(op, args)).first_group == GROUP_ONE
                }
                _ => match op.keys(args.from(1)).next() {
                    Some(key) => routes.router.class_of(key).first_group == GROUP_ONE,
                    None => needs_every_group(op, args),
                },
            });
        let may_be_stale =
            op.is_read() && self.settings.read_mode.allows_stale() && self.transaction.is_none();
        is_for_first && !may_be_stale
    }

    /// Waits for the newest table, if group 1 can provide it.
    pub(crate) fn sync(&mut self, context: &mut SessionContext, counts: &CommandCounts) -> Result<(), Stop> {
        let is_done =
            context.access.source == UserSource::None || self.login.synced.is_some() || context.draining;
        if is_done || self.is_without_leader(context)? {
            return Ok(());
        }
        match self.start_probe(context, counts) {
            Refusal::Wait(stop) => Err(stop),
            Refusal::Error(_) => Ok(()),
        }
    }

    /// Whether group 1 is loading or has no leader. A node that has just started first waits a moment for that to end.
    fn is_without_leader(&mut self, context: &mut SessionContext) -> Result<bool, Stop> {
        let is_without =
            context.loading || context.groups[FIRST].view.leader.get() == 0 || context.is_down(GROUP_ONE);
        if is_without && !context.access.is_confirmed {
            let grace = &mut context.access.grace;
            grace.take_if(|(_, was_loading)| *was_loading != context.loading);
            if context.now < grace.get_or_insert((context.now.after(GRACE), context.loading)).0 {
                self.login.paused_until = Some(context.now.after(POLL));
                return Err(Stop::Waiting);
            }
        }
        Ok(is_without)
    }

    /// Submits a linearizable read of group 1. The connection's next run begins with its outcome.
    #[cold]
    fn start_probe(&mut self, context: &mut SessionContext, counts: &CommandCounts) -> Refusal {
        let (is_remote, version) =
            (context.access.source == UserSource::Remote, context.access.table.version.to_le_bytes());
        // Logins must work while the feature level is still too low for `Op::Users`. Any other read serves as
        // well then.
        let op = if !is_remote && context.groups[FIRST].is_below_level { Op::Dbsize } else { Op::Users };
        let args = is_remote.then_some(&version[..]).into_iter();
        self.login.scope = None;
        if let Err(refusal) = self.submit_probe(context, (FIRST, op), args, counts) {
            return refusal;
        }
        (self.login.resume_at, self.login.is_probing, context.access.asked_at) =
            (self.output.planned, true, context.now);
        Refusal::Wait(Stop::Waiting)
    }

    /// Submits a linearizable read that the front end has generated. Its outcome goes to `Flow::dropped`.
    pub(crate) fn submit_probe<'a>(
        &mut self,
        context: &mut SessionContext,
        (handle, op): (Handle, Op),
        args: impl Iterator<Item = &'a [u8]> + Clone,
        counts: &CommandCounts,
    ) -> Result<(), Refusal> {
        // A probe must be alone in its reply plan, so wait for the earlier commands.
        if counts.answered < self.in_flight.sequence.last() {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        if !context.has_space() {
            return Err(Refusal::Wait(Stop::Full));
        }
        let read = Submission { is_part: true, ..context.submission(handle, op, args.clone()) };
        let mode = std::mem::replace(&mut self.settings.read_mode, ReadMode::Linearizable);
        // Restore the counters afterwards, because they count only the clients' commands.
        let (counters, scope) = (context.counters, self.login.scope.take());
        let submitted = self.submit(context, read, args, counts);
        (self.settings.read_mode, context.counters, self.login.scope) = (mode, counters, scope);
        submitted?;
        context.plans.insert(context.plans.len() - 1, Plan::Span(SpanPlan(Boundary::Probe(Probe::Question))));
        Ok(())
    }

    /// Processes the outcome of the probe, if there was one. A success counts only for the next call of
    /// `Session::run`.
    pub(crate) fn finish_probe(&mut self, context: &mut SessionContext) {
        self.login
            .synced
            .take_if(|(outcome, at)| outcome.is_ok() || at.after(FAILURE_KEPT_FOR) <= context.now);
        if !std::mem::take(&mut self.login.is_probing) {
            return;
        }
        let users = context.front_ends.users();
        let outcome = match self.flow.dropped().take() {
            Some(Dropped::Reply(reply)) => read_reply(&reply).and_then(|fields| {
                fields.into_iter().for_each(|fields| users.0.changed_to(fields));
                users.is_approved().then_some(()).ok_or(Failure::Behind)
            }),
            Some(Dropped::Failed(why)) => Err(why),
            Some(Dropped::Steps(_)) | None => return,
        };
        if outcome.is_ok() {
            users.confirm();
            context.access.fetched_at = (context.access.source == UserSource::Remote).then_some(context.now);
            context.access.refresh(users);
        }
        self.login.synced = Some((outcome, context.now));
    }
}

/// The table in the reply to a probe, if it has a new one.
fn read_reply(reply: &[u8]) -> Result<Option<&[u8]>, Failure> {
    match reply.first() {
        Some(b'+' | b':') => Ok(None),
        Some(b'$') => {
            read::bulk(reply).filter(|fields| decode_list(fields).is_some()).map(Some).ok_or(Failure::Behind)
        }
        _ => Err(Failure::Behind),
    }
}
