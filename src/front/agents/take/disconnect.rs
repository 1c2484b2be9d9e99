//! Closes the connections of a node that cannot serve them, so that Sentinel clients move (`shared::discovery`).

use super::Take;
use quorate_runtime::io::Driver;

impl Take {
    /// As in a shutdown, the commands that have arrived are answered first.
    #[inline]
    pub(super) fn follow_disconnections(&mut self, driver: &mut dyn Driver) {
        let count = self.desk.fronts.discovery().disconnections.get();
        if std::mem::replace(&mut self.disconnections, count) == count {
            return;
        }
        for index in 0..self.seats.len() {
            let Some(seat) = self.seats[index].as_mut() else { continue };
            // Stale reads and queued writes need no quorum.
            if self.desk.is_removed || !seat.session.partition.is_on {
                seat.ended = true;
                self.follow_up(index as u32, driver);
            }
        }
    }
}
