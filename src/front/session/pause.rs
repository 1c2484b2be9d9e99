//! Holds back the commands of a class while a resize switches it from its old groups to the new ones. The old
//! groups are frozen meanwhile, and would refuse them.

use super::transaction::Transaction;
use super::{Session, SessionContext};
use crate::arguments::Args;
use quorate_catalog::resize::{Phase, Resize};
use quorate_core::base::{GroupId, Instant};
use quorate_resp::Op;
use quorate_resp::batch::Frames;
use quorate_resp::command::{Command, Group, Kind, Local};
use std::time::Duration;

/// The resize may have been interrupted, so commands go on after this long.
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Pause {
    resize: Resize,
    until: Instant,
}

impl SessionContext {
    /// Starts or ends the pause, according to the phase of the resize. Call it when the routes have changed.
    #[cold]
    pub(super) fn follow_resize(&mut self) {
        let resize = self.groups.routes().and_then(|routes| routes.router.catalog().resize());
        let before = self.pause.take();
        self.pause =
            resize.filter(|it| !matches!(it.phase, Phase::Copying | Phase::Switched)).map(|resize| {
                let earlier = before.as_ref().filter(|pause| pause.resize.to == resize.to);
                Pause {
                    resize: resize.clone(),
                    until: earlier.map_or(self.now.after(PAUSE_MAX), |pause| pause.until),
                }
            });
        if self.pause.is_none() && (before.is_some() || resize.is_some()) {
            self.waiters.wake_due(Instant(u64::MAX));
        }
    }

    /// Publishes whether this front end's commands for the old groups are all answered. If so, it identifies
    /// the resize by its first new group, and otherwise publishes 0.
    #[inline]
    pub(crate) fn publish_pause(&self) {
        if let Some(Pause { resize: Resize { from, to, .. }, .. }) = &self.pause {
            let has_queued = from.clone().any(|id| self.front_ends.split_state().has_queued(GroupId(id)));
            self.front_ends
                .set_paused(self.shard, if self.groups.are_idle(from) && !has_queued { to.start } else { 0 });
        }
    }
}

impl Session {
    /// Parks the connection if the command may be for the class that is being resized. Returns whether it
    /// did.
    #[cold]
    pub(super) fn wait_for_resize(
        &self,
        context: &mut SessionContext,
        command: &Command,
        args: Args,
    ) -> bool {
        let Some((pause, routes)) = context.pause.as_ref().zip(context.groups.routes()) else { return false };
        let is_concerned = |op: Op, args: Vec<&[u8]>| {
            let mut groups = op.keys(args.into_iter()).map(|key| routes.router.group_of(key)).peekable();
            op.group() != Group::Pubsub
                && (groups.peek().is_none() || groups.any(|it| pause.resize.from.contains(&it.0)))
        };
        let must_wait = match command.kind {
            _ if pause.until <= context.now || context.draining => false,
            Kind::Data(Op::Once) | Kind::Local(Local::Ifversion) => true,
            Kind::Data(Op::Exec) => Frames::new(self.transaction.as_ref().map_or(&[], Transaction::steps))
                .filter_map(|step| step.command())
                .any(|step| is_concerned(step.op, step.args().collect())),
            Kind::Data(op) => is_concerned(op, args.from(1).collect()),
            Kind::Local(_) => false,
        };
        if must_wait {
            context.waiters.park(self.conn_id, pause.until);
        }
        must_wait
    }
}
