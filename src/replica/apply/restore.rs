//! Restores the state from a snapshot that the snapshot manager streams in.

use super::hosted::Hosted;
use super::shared::Shared;
use super::{ApplyAgent, HostedMachine};
use quorate_core::wire::hop::{Answer, Load};

const CHUNKS_PER_TURN: usize = 2;

impl<M: HostedMachine> ApplyAgent<M> {
    /// Processes messages from the snapshot manager, and returns how many.
    pub(super) fn take_loads(&mut self) -> usize {
        for count in 0..CHUNKS_PER_TURN {
            let shared = &mut self.shared;
            let next = shared.held_load.take().or_else(|| shared.loads_at.pop(&mut shared.ports.loads));
            let Some((id, load)) = next else { return count };
            // Finishing a restore may produce an answer.
            if !shared.has_answer_space(id) || shared.waits_for_disk(&load) {
                shared.held_load = Some((id, load));
                return count;
            }
            self.start_if_new(id);
            if let Some(group) = self.groups.get_mut(&id) {
                group.load(&mut self.shared, load);
                group.note_change(&mut self.shared);
                self.schedule.wake(id, &mut group.place);
            }
        }
        CHUNKS_PER_TURN
    }
}

impl<M: HostedMachine> Hosted<M> {
    fn load(&mut self, shared: &mut Shared, load: Load) {
        match load {
            Load::Group(_) => unreachable!("a selection returns no selector"),
            Load::Begin(id) => {
                self.abort_restore();
                self.restoring = Some(Box::new(self.applier().begin_restore(id)));
            }
            Load::Repair(id) => {
                self.abort_restore();
                self.restoring = Some(Box::new(self.applier().begin_repair(id)));
            }
            Load::Command(command) => self.command(shared, command),
            Load::Chunk(chunk) => {
                if let Some(restoring) = &mut self.restoring
                    && restoring.feed(&chunk).is_err()
                {
                    self.fail_restore(shared);
                }
            }
            Load::End => self.finish_restore(shared),
            Load::Wanted => self.snapshots.request(),
        }
    }

    /// Replaces the state with the restored one, and resets all that depended on the old state. If the
    /// snapshot includes batches of this node that were never answered here, tells the front end that their
    /// replies are lost.
    fn finish_restore(&mut self, shared: &mut Shared) {
        let Some(restoring) = self.restoring.take() else { return };
        let (settled, is_repair) = (self.applier().sessions().last(shared.own), restoring.is_repair());
        match self.applier_mut().finish_restore(*restoring) {
            Err(_) => self.fail_restore(shared),
            Ok(false) => {}
            Ok(true) => {
                shared.offer_catalog(self.id, self.keyspace());
                let applied = self.applier().applied();
                self.working = None;
                self.prefetches.restored = applied;
                self.report_skipped_events(shared);
                self.snapshots.restart(self.id, shared);
                self.follow_era(shared);
                self.digests.restart(applied);
                self.restart_comparing(shared, is_repair);
                self.status.damaged.set(0);
                self.counts.restores += 1;
                shared.totals.restores += 1;
                let sequence = self.applier().sessions().last(shared.own);
                if settled < sequence {
                    shared.answer(self.id, Answer::Superseded { sequence });
                }
            }
        }
    }

    /// The snapshot manager verifies what it sends, so this is a bug or a memory error. The state is kept, and the failure is published.
    fn fail_restore(&mut self, shared: &mut Shared) {
        self.abort_restore();
        self.status.damaged.set(1);
        self.counts.failed_restores += 1;
        shared.totals.failed_restores += 1;
    }

    pub(super) fn abort_restore(&mut self) {
        if let Some(restoring) = self.restoring.take() {
            self.applier_mut().abort_restore(*restoring);
        }
    }
}
