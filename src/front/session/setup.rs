//! Lets connection setup commands wait while the node is not ready. Those are logins, subscriptions,
//! `SELECT`, `CLIENT` and `INFO`.
//!
//! Stock clients send them once for each connection, and repeat them only on a new one. After an error they
//! miss their messages, use the wrong database, or exit. So a transient condition never answers these
//! commands with an error: they wait, and if it lasts, the connection is closed.

use super::local::{self, sentinel};
use super::{CommandCounts, NO_AUTH, Session, SessionContext, Stop, Taken};
use crate::arguments::Args;
use quorate_resp::command::{Command, Kind, Local};
use std::time::Duration;

/// How long a setup command waits. It is below the default timeout of redis-py, and lets a client that knows
/// other nodes try them.
const HOLD_MAX: Duration = Duration::from_secs(3);
/// How often a waiting command is tried again.
const POLL: Duration = Duration::from_millis(50);

pub(crate) fn is_setup(command: &Command) -> bool {
    let Kind::Local(what) = command.kind else { return false };
    local::pubsub::change_of(what).is_some()
        || matches!(what, Local::Select | Local::Client | Local::Info | Local::Readonly | Local::Sentinel)
}

impl SessionContext {
    /// Whether the published feature level is current. A node that has just started shows the level of its
    /// snapshot until it has caught up.
    pub(crate) fn knows_level(&self) -> bool {
        !self.loading && self.access.is_confirmed
    }

    pub(crate) fn is_witness(&self) -> bool {
        let membership = self.view.membership.as_ref();
        membership
            .is_some_and(|(membership, _)| membership.latest().membership.witnesses.contains(self.view.node))
    }
}

impl Session {
    /// Schedules a retry of the first command of the input. Returns false instead once the command has waited
    /// for `limit`.
    pub(crate) fn hold(&mut self, context: &SessionContext, limit: Duration) -> bool {
        let since = *self.login.held_since.get_or_insert(context.now);
        let waits = context.now.since(since) < limit && !self.input.is_ending && !context.draining;
        if waits {
            self.login.paused_until = Some(context.now.after(POLL));
        }
        waits
    }

    /// Lets the command wait, or closes the connection once it has waited for `HOLD_MAX`.
    pub(crate) fn hold_or_close(&mut self, context: &SessionContext) -> Stop {
        self.input.is_closing |= !self.hold(context, HOLD_MAX);
        if self.input.is_closing { Stop::Closing } else { Stop::Waiting }
    }

    /// Like `hold_or_close`, but the time spent loading does not count, because loading always ends.
    pub(crate) fn hold_subscription(&mut self, context: &SessionContext) -> Stop {
        self.login.held_since.take_if(|_| context.loading);
        self.hold_or_close(context)
    }

    /// Fails while the user of the connection's certificate may be one that the node has not learnt of yet.
    pub(crate) fn await_certificate_user(
        &mut self,
        context: &mut SessionContext,
        counts: &CommandCounts,
    ) -> Result<(), Stop> {
        let is_known =
            self.login.is_authenticated || self.login.certificate.is_none() || context.access.is_confirmed;
        if is_known || context.is_witness() {
            return Ok(());
        }
        self.sync(context, counts)?;
        Err(self.hold_or_close(context))
    }

    /// Refuses a command of a connection that has not logged in. A setup command first waits in case the
    /// connection's certificate names a user that this node has yet to learn of.
    #[cold]
    pub(super) fn take_unauthenticated(
        &mut self,
        context: &mut SessionContext,
        command: &Command,
        counts: &CommandCounts,
    ) -> Taken {
        if is_setup(command)
            && let Err(stop) = self.await_certificate_user(context, counts)
        {
            return Taken::Not(stop);
        }
        let error = self.confinement_error(context);
        self.reject(context, Some(command), error.as_deref().unwrap_or(NO_AUTH));
        Taken::Yes
    }

    /// Fails while a setup command must wait: `SENTINEL` for a known master, or a subscription on a node that
    /// was removed.
    pub(super) fn await_setup(
        &mut self,
        context: &mut SessionContext,
        what: Local,
        args: Args,
    ) -> Result<(), Stop> {
        match what {
            Local::Sentinel => sentinel::await_master(self, context, args),
            Local::Subscribe | Local::Psubscribe | Local::Ssubscribe if context.is_removed => {
                Err(self.hold_or_close(context))
            }
            _ => Ok(()),
        }
    }
}
