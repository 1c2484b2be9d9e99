//! Keeps connections that never authenticate from filling `client.connections_max`.

use super::Take;
use crate::agents::connection::Seat;
use crate::replies::plan::Plan;
use quorate_runtime::io::Driver;

impl Take {
    /// Counts a new connection as open. At the limit, it displaces one that has not authenticated, of this front end if it can.
    pub(super) fn admit(&mut self, driver: &mut dyn Driver) -> bool {
        // Otherwise the same connection would make room for two.
        self.displace_for_others(driver);
        let limit = self.desk.options.connections_max;
        // The displaced connection counts until it is closed, a turn later.
        let has_displaced = limit as u64 <= self.desk.fronts.open()
            && (self.displace(driver) || self.desk.fronts.ask_to_displace(self.desk.shard));
        self.desk.fronts.admit(if has_displaced { usize::MAX } else { limit })
    }

    /// Makes room for the connections that other front ends have admitted beyond the limit.
    #[inline]
    pub(super) fn displace_for_others(&mut self, driver: &mut dyn Driver) {
        while 0 < self.desk.fronts.displacements(self.desk.shard).get() && 0 < self.ports.plans.room() {
            self.displace(driver);
            self.desk.fronts.displacements(self.desk.shard).add(1u64.wrapping_neg());
        }
    }

    fn displace(&mut self, driver: &mut dyn Driver) -> bool {
        // Connections that have authenticated since they arrived leave the list only here, so that commands pay nothing for it.
        while 0 < self.ports.plans.room()
            && let Some((_, index)) = self.strangers.evict()
        {
            let is_stranger = |seat: &Seat| !seat.session.login.is_authenticated && !seat.finished;
            if let Some(seat) = self.seats[index as usize].as_mut().filter(|seat| is_stranger(seat)) {
                seat.session.login.unauthenticated = None;
                self.desk.counters.connections_refused += 1;
                self.finish(index, Plan::Abandon);
                self.follow_up(index, driver);
                return true;
            }
        }
        false
    }
}
