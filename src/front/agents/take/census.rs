//! What [`Take`] does for `CLIENT LIST`, `KILL`, `UNBLOCK` and a reload of the settings. These reach all front
//! ends of a node as requests of the shared *census*.

use super::Take;
use crate::replies::plan::Plan;
use crate::session::local::connections::{describe, interrupt};
use quorate_core::base::lock;
use quorate_runtime::io::Driver;

impl Take {
    /// Returns 1 if there was a request.
    #[inline]
    pub(super) fn answer_census(&mut self, driver: &mut dyn Driver) -> usize {
        let request = self.context.front_ends.census().requested.get();
        usize::from(request != self.census && self.close_and_describe(request, driver))
    }

    /// Carries out a request. Returns false if it has to wait for space in the queue to the `Reply` agent.
    #[cold]
    fn close_and_describe(&mut self, request: u64, driver: &mut dyn Driver) -> bool {
        let front_ends = self.context.front_ends.clone();
        let mut shard = lock(&front_ends.census().shards[usize::from(self.context.shard)]);
        shard.options.take().into_iter().for_each(|new| self.context.reload(new));
        shard.unblockings.drain(..).for_each(|unblocking| interrupt(&mut self.context, &unblocking));
        for index in 0..self.connections.len() {
            let identity = self.context.directory[index].as_mut().filter(|it| shard.killed.contains(&it.id));
            if let Some((identity, conn)) =
                identity.zip(self.connections[index].as_mut().filter(|conn| !conn.finished))
            {
                if self.ports.plans.space() == 0 {
                    return false;
                }
                (identity.is_killed, conn.ended) = (true, true);
                self.finish(index as u32, Plan::Abandon);
                self.follow_up(index as u32, driver);
            }
        }
        (shard.answered, shard.connections, shard.killed, self.census) =
            (request, describe(&self.context), Default::default(), request);
        drop(shard);
        front_ends.wake();
        true
    }
}
