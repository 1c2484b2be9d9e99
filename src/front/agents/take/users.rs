//! The part of [`Take`] that applies each new table of users to all connections, including idle ones.

use super::Take;
use crate::UserSource;
use quorate_runtime::io::Driver;
use quorate_runtime::meter::Report;

impl Take {
    /// Sets the source of the users. Without this there is only the user `default`.
    pub fn with_users(mut self, source: UserSource) -> Take {
        self.context.access.set_source(source);
        self
    }

    #[inline]
    pub(super) fn follow_users(&mut self, driver: &mut dyn Driver) {
        if std::mem::replace(&mut self.users_epoch, self.context.access.epoch) == self.context.access.epoch {
            return;
        }
        for index in 0..self.connections.len() {
            if let Some(conn) = self.connections[index].as_mut().filter(|conn| !conn.finished) {
                conn.session.follow_users(&mut self.context);
                if conn.session.input.is_closing {
                    self.follow_up(index as u32, driver);
                }
            }
        }
    }

    pub(super) fn report_users(&self, to: &mut dyn Report) {
        let counters = &self.context.counters;
        let help = "Failed authentication attempts.";
        to.counter("quorate_authentications_failed_total", help, &[], counters.authentications_failed);
        let help = "Commands refused with -NOPERM before replication.";
        to.counter("quorate_commands_refused_permission_total", help, &[], counters.refused_permission);
        let help = "Commands and logins refused by a quota of commands, bytes or connections.";
        to.counter("quorate_commands_refused_quota_total", help, &[], counters.refused_quota);
    }
}
