//! Decides when a shard's table of users is recent enough, and otherwise reads group 1.
//!
//! A replica publishes each table before it replies. So once a linearizable read of group 1 is answered, the node has every change that
//! was acknowledged before the read began. A node that has just started may lack any of them. Until one such read has *confirmed* its
//! table, it serves only commands that reveal and change nothing. If group 1 has no quorum, commands that need none go by the table in
//! the node's own replica, provided that it has every change in the node's log.
//!
//! The read is a probe of the connection that waits for it, as in `blocking`.

use crate::arguments::Args;
use crate::replies::order::failure_text;
use crate::replies::plan::{Boundary, Dropped, Plan, SpanPlan};
use crate::replies::scan;
use crate::session::groups::{FIRST, Handle};
use crate::session::local::pubsub::change_of;
use crate::session::local::sentinel::is_discovery;
use crate::session::route::owner;
use crate::session::span::needs_every_group;
use crate::session::{Burst, Desk, LOADING, REMOVED, Refusal, Session, Stop, Submission};
use crate::shared::users::UserSource;
use quorate_core::base::{GROUP_ONE, ReadMode, level};
use quorate_core::wire::hop::Failure;
use quorate_resp::acl::{Listener, decode_list};
use quorate_resp::command::{Command, Kind, Local};
use quorate_resp::{Op, read};
use std::time::Duration;

/// How long commands wait for a starting node to load group 1 and to find its leader, and how often they look.
const GRACE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(10);
/// A failed read also answers the connection's commands of this next span, so that a pipeline does not wait once for each.
const FAILURE_KEPT_FOR: Duration = Duration::from_millis(50);
/// One connection of a native client reads the table again at this age. At the maximum, all wait for that.
const REFETCH_AFTER: Duration = Duration::from_secs(1);
const FETCHED_AGE_MAX: Duration = Duration::from_secs(3);

const UNAPPROVED: &str = "TRYAGAIN group 1 does not have the users that the operator has signed; if that lasts, run `quorate ctl trust acl --reset`";

/// Whether a command can reveal or change anything that a rule should protect.
fn needs_users(command: &Command, args: Args) -> bool {
    match command.kind {
        // Its commands were checked when they were queued.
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
    // Only the read had an unknown outcome.
    let why =
        if matches!(why, Failure::Indeterminate | Failure::Unverified) { Failure::NoLeader } else { why };
    Refusal::Error(failure_text(why)[1..].trim_end().into())
}

impl Desk {
    /// Whether the node has yet to apply changes of users that its own log may hold.
    pub(super) fn may_lack_users(&self) -> bool {
        !self.access.is_confirmed
            && (self.loading || !self.fronts.users().is_as_logged(self.view.facts.applied.get()))
    }

    /// Whether a lease makes the table as good as one that a read of group 1 would bring.
    pub(super) fn take_leased_users(&mut self) -> bool {
        let is_leased = self.fronts.users().is_leased(self.now);
        self.access.refresh(self.fronts.users());
        is_leased
    }
}

impl Session {
    /// Fails unless the table may decide about this command, whose arguments begin at `first`.
    #[inline]
    pub(crate) fn confirm(
        &mut self,
        desk: &mut Desk,
        (command, args, first): (&Command, Args, usize),
        burst: &Burst,
    ) -> Result<(), Refusal> {
        if !desk.access.is_confirmed && self.commits_to_queue(desk, command, args, first) {
            return Ok(());
        }
        let access = &desk.access;
        let is_recent = access.fetched_at.is_none_or(|at| desk.now < at.after(REFETCH_AFTER));
        if access.is_confirmed && is_recent || !needs_users(command, args) {
            return Ok(());
        }
        if desk.is_removed {
            return Err(Refusal::Error(REMOVED.into()));
        }
        if desk.draining {
            return Err(refusal(Failure::Draining));
        }
        if desk.loading {
            return Err(Refusal::Error(LOADING.into()));
        }
        let failure = self.login.synced.and_then(|(outcome, _)| outcome.err());
        let may_go_on = match access.source {
            UserSource::Remote => {
                let can_wait = desk.now < access.asked_at.after(REFETCH_AFTER)
                    || burst.answered < self.in_flight.sequence.last();
                can_wait
                    && access.is_confirmed
                    && access.fetched_at.is_some_and(|at| desk.now < at.after(FETCHED_AGE_MAX))
            }
            _ if self.needs_leader(desk, command, args, first)
                || !desk.fronts.users().is_as_logged(desk.view.facts.applied.get()) =>
            {
                false
            }
            _ => {
                let has_no_quorum = match failure {
                    Some(why) => matches!(why, Failure::NoLeader | Failure::Indeterminate),
                    None => {
                        desk.access.has_given_up || self.is_without_leader(desk).map_err(Refusal::Wait)?
                    }
                };
                desk.access.has_given_up |= has_no_quorum;
                has_no_quorum
            }
        };
        match failure {
            _ if may_go_on => Ok(()),
            Some(Failure::Behind) if !desk.fronts.users().is_approved() => {
                Err(Refusal::Error(UNAPPROVED.into()))
            }
            Some(why) => Err(refusal(why)),
            None => Err(self.start_probe(desk, burst)),
        }
    }

    /// Whether the command would wait for a quorum of group 1 anyway. It could then run after changes that the table lacks.
    fn needs_leader(&self, desk: &Desk, command: &Command, args: Args, first: usize) -> bool {
        let op = match command.kind {
            Kind::Data(op) => op,
            // A subscription that begins before the replica has caught up would get old messages again.
            Kind::Local(what) => {
                let needs_first = |(topic, _)| args.from(1).all(|name| desk.needs_group_one(topic, name));
                return change_of(what).is_some_and(needs_first);
            }
        };
        let routes = desk.groups.routes().filter(|_| !desk.groups.is_single());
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
    pub(crate) fn sync(&mut self, desk: &mut Desk, burst: &Burst) -> Result<(), Stop> {
        let is_done = desk.access.source == UserSource::None || self.login.synced.is_some() || desk.draining;
        if is_done || self.is_without_leader(desk)? {
            return Ok(());
        }
        match self.start_probe(desk, burst) {
            Refusal::Wait(stop) => Err(stop),
            Refusal::Error(_) => Ok(()),
        }
    }

    /// Whether group 1 is loading or has no leader. A node that has just started first waits a moment for that to end.
    fn is_without_leader(&mut self, desk: &mut Desk) -> Result<bool, Stop> {
        let is_without = desk.loading || desk.groups[FIRST].view.leader.get() == 0 || desk.is_down(GROUP_ONE);
        if is_without && !desk.access.is_confirmed {
            let grace = &mut desk.access.grace;
            grace.take_if(|(_, was_loading)| *was_loading != desk.loading);
            if desk.now < grace.get_or_insert((desk.now.after(GRACE), desk.loading)).0 {
                self.login.paused_until = Some(desk.now.after(POLL));
                return Err(Stop::Waiting);
            }
        }
        Ok(is_without)
    }

    /// Submits a linearizable read of group 1. The connection's next run begins with its outcome.
    #[cold]
    fn start_probe(&mut self, desk: &mut Desk, burst: &Burst) -> Refusal {
        let (is_remote, version) =
            (desk.access.source == UserSource::Remote, desk.access.table.version.to_le_bytes());
        let op = if is_remote || level::GROUPS <= desk.groups[FIRST].view.level.get() {
            Op::Users
        } else {
            Op::Dbsize
        };
        let args = is_remote.then_some(&version[..]).into_iter();
        self.login.scope = None;
        if let Err(refusal) = self.submit_probe(desk, (FIRST, op), args, burst) {
            return refusal;
        }
        (self.login.resume_at, self.login.is_probing, desk.access.asked_at) =
            (self.output.planned, true, desk.now);
        Refusal::Wait(Stop::Waiting)
    }

    /// Submits a linearizable read of the front end's own. Its outcome goes to `Flow::dropped`.
    pub(crate) fn submit_probe<'a>(
        &mut self,
        desk: &mut Desk,
        (handle, op): (Handle, Op),
        args: impl Iterator<Item = &'a [u8]> + Clone,
        burst: &Burst,
    ) -> Result<(), Refusal> {
        // A probe must be alone in its range.
        if burst.answered < self.in_flight.sequence.last() {
            return Err(Refusal::Wait(Stop::Waiting));
        }
        if !desk.has_room() {
            return Err(Refusal::Wait(Stop::Full));
        }
        let read = Submission { is_part: true, ..desk.submission(handle, op, args.clone()) };
        let mode = std::mem::replace(&mut self.settings.read_mode, ReadMode::Linearizable);
        // The counters are those of the clients' commands.
        let (counters, scope) = (desk.counters, self.login.scope.take());
        let submitted = self.submit(desk, read, args, burst);
        (self.settings.read_mode, desk.counters, self.login.scope) = (mode, counters, scope);
        submitted?;
        desk.plans.insert(desk.plans.len() - 1, Plan::Span(SpanPlan(Boundary::Probe { is_attempt: false })));
        Ok(())
    }

    /// Takes the outcome of the probe, if there was one. A success counts only for the run that follows it.
    pub(crate) fn finish_probe(&mut self, desk: &mut Desk) {
        self.login.synced.take_if(|(outcome, at)| outcome.is_ok() || at.after(FAILURE_KEPT_FOR) <= desk.now);
        if !std::mem::take(&mut self.login.is_probing) {
            return;
        }
        let users = desk.fronts.users();
        let outcome = match self.flow.dropped().take() {
            Some(Dropped::Reply(reply)) => read_reply(&reply).and_then(|fields| {
                fields.into_iter().for_each(|fields| users.0.changed_to(fields));
                users.is_approved().then_some(()).ok_or(Failure::Behind)
            }),
            Some(Dropped::Failed(why)) => Err(why),
            None => return,
        };
        if outcome.is_ok() {
            users.confirm();
            desk.access.fetched_at = (desk.access.source == UserSource::Remote).then_some(desk.now);
            desk.access.refresh(users);
        }
        self.login.synced = Some((outcome, desk.now));
    }
}

/// The table in the reply to a probe, if it has a new one.
fn read_reply(reply: &[u8]) -> Result<Option<&[u8]>, Failure> {
    const OLD_CLUSTER: &[u8] = b"feature level";
    match reply.first() {
        Some(b'+' | b':') => Ok(None),
        Some(b'$') => {
            read::bulk(reply).filter(|fields| decode_list(fields).is_some()).map(Some).ok_or(Failure::Behind)
        }
        // Below feature level 3 there are no users.
        _ if reply.windows(OLD_CLUSTER.len()).any(|text| text == OLD_CLUSTER) => Ok(None),
        _ => Err(Failure::Behind),
    }
}
