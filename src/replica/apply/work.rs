//! Runs the work that an entry has deferred (`StateMachine::has_work`), one step per turn.
//!
//! The group's entries, reads, snapshots and digests wait meanwhile. Other groups and the thread's other
//! agents keep running.

use super::HostedMachine;
use super::hosted::Hosted;
use super::shared::Shared;

impl<M: HostedMachine> Hosted<M> {
    #[cold]
    pub(super) fn step_work(&mut self, shared: &mut Shared) -> usize {
        if !shared.tracking(self.id, self.applier().applied(), |shared| self.attempt_work_step(shared)) {
            return 0;
        }
        shared.spent.background_steps += 1;
        if !self.applier().machine().has_work()
            && let Some(before) = self.working.take()
        {
            self.end_entry(shared, before);
            self.note_change(shared);
        }
        1
    }
}
