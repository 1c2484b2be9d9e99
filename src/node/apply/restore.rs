//! Restores the state from a snapshot that the snapshot manager streams in.

use super::{ApplyAgent, Observable};
use quorate_core::machine::Applier;
use quorate_core::wire::hop::{Answer, Load};
use std::borrow::BorrowMut;

const CHUNKS_PER_TURN: usize = 2;

impl<M: Observable, S: BorrowMut<Applier<M>>> ApplyAgent<M, S> {
    /// Processes messages from the snapshot manager, and returns how many.
    pub(super) fn step_restore(&mut self) -> usize {
        for count in 0..CHUNKS_PER_TURN {
            // Finishing a restore may produce an answer.
            if self.ports.answers.room() == 0 {
                return count;
            }
            match self.ports.loads.pop() {
                Some(Load::Group(_)) => unreachable!("only group 1 runs here"),
                None => return count,
                Some(Load::Begin(id)) => {
                    self.abort_restore();
                    self.restoring = Some(self.applier().begin_restore(id));
                }
                Some(Load::Chunk(chunk)) => {
                    if let Some(restoring) = &mut self.restoring
                        && restoring.feed(&chunk).is_err()
                    {
                        self.fail_restore();
                    }
                }
                Some(Load::End) => self.finish_restore(),
                Some(Load::Wanted) => self.snapshots.request(),
            }
        }
        CHUNKS_PER_TURN
    }

    fn finish_restore(&mut self) {
        let Some(restoring) = self.restoring.take() else { return };
        let settled = self.applier().sessions().last(self.own);
        match self.applier_mut().finish_restore(restoring) {
            Err(_) => self.fail_restore(),
            Ok(false) => {}
            Ok(true) => {
                let applied = self.applier().applied();
                self.snapshots.restart();
                self.digests.restart(applied);
                self.progress.damaged.set(0);
                self.counts.restores += 1;
                let sequence = self.applier().sessions().last(self.own);
                if settled < sequence {
                    self.answer(Answer::Superseded { sequence });
                }
            }
        }
    }

    /// The snapshot manager verifies what it sends, so this is a bug or a memory error. The state is kept, and the failure is published.
    fn fail_restore(&mut self) {
        self.abort_restore();
        self.progress.damaged.set(1);
        self.counts.failed_restores += 1;
    }

    fn abort_restore(&mut self) {
        if let Some(restoring) = self.restoring.take() {
            self.applier_mut().abort_restore(restoring);
        }
    }
}
