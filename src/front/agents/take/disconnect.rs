//! Closes the connections of a node that cannot serve them, so that Sentinel clients move to another node
//! (`shared::discovery`).

use super::Take;
use quorate_runtime::io::Driver;

impl Take {
    /// As in a shutdown, the commands that have arrived are answered first.
    #[inline]
    pub(super) fn follow_disconnections(&mut self, driver: &mut dyn Driver) {
        let count = self.context.front_ends.discovery().disconnections.get();
        if std::mem::replace(&mut self.disconnections, count) == count {
            return;
        }
        for index in 0..self.connections.len() {
            let Some(conn) = self.connections[index].as_mut() else { continue };
            // Keep the connections that fall back to stale reads and queued writes, which need no quorum,
            // unless the node was removed.
            if self.context.is_removed || !conn.session.fallback.is_on {
                conn.ended = true;
                self.follow_up(index as u32, driver);
            }
        }
    }
}
