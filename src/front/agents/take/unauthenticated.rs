//! Keeps connections that never authenticate from filling `client.connections_max`.

use super::Take;
use crate::agents::connection::Connection;
use crate::replies::plan::Plan;
use quorate_runtime::io::Driver;

impl Take {
    /// Counts a new connection as open, and returns false if it must be refused. At the limit, it displaces
    /// (closes) an unauthenticated connection, preferably of this front end.
    pub(super) fn admit(&mut self, driver: &mut dyn Driver) -> bool {
        // Serve the other front ends' requests first, or one displaced connection would be counted for two
        // new ones.
        self.displace_for_others(driver);
        let limit = self.context.options.connections_max;
        // The displaced connection counts until it is closed, a turn later.
        let has_displaced = limit as u64 <= self.context.front_ends.open()
            && (self.displace(driver) || self.context.front_ends.ask_to_displace(self.context.shard));
        self.context.front_ends.admit(if has_displaced { usize::MAX } else { limit })
    }

    /// Displaces connections on behalf of other front ends, which have admitted new ones beyond the limit.
    #[inline]
    pub(super) fn displace_for_others(&mut self, driver: &mut dyn Driver) {
        while 0 < self.context.front_ends.displacements(self.context.shard).get()
            && 0 < self.ports.plans.space()
        {
            self.displace(driver);
            self.context.front_ends.displacements(self.context.shard).add(1u64.wrapping_neg());
        }
    }

    /// Closes one unauthenticated connection, and returns whether there was one.
    fn displace(&mut self, driver: &mut dyn Driver) -> bool {
        // Connections that have authenticated since they arrived leave the list only here, so that commands pay nothing for it.
        while 0 < self.ports.plans.space()
            && let Some((_, index)) = self.unauthenticated.evict()
        {
            let is_unauthenticated =
                |conn: &Connection| !conn.session.login.is_authenticated && !conn.finished;
            if let Some(conn) =
                self.connections[index as usize].as_mut().filter(|conn| is_unauthenticated(conn))
            {
                conn.session.login.unauthenticated = None;
                self.context.counters.connections_refused += 1;
                self.finish(index, Plan::Abandon);
                self.follow_up(index, driver);
                return true;
            }
        }
        false
    }
}
