//! The methods that a restore uses to finish the cross-partition transactions that are open in the states of
//! a stopped cluster. A running node uses none of them.
//!
//! A *part* is one group's share of a transaction. A *program* describes a transaction that runs as numbered
//! steps.

use super::table::{self, Open, Phase};
use crate::keyspace::Keyspace;
use quorate_core::base::GroupId;
use quorate_resp::coordination::{Id, PartKind, decode_groups};

impl Keyspace {
    /// From now on, the group does not forget these transactions, and keeps their programs beyond the commit. Another group's state
    /// may be older, and then needs the program for the steps that it lacks.
    pub fn keep_transactions(&mut self, ids: impl Iterator<Item = Id>) {
        self.unfinished = ids.map(|id| (id, Vec::new())).collect();
    }

    /// The transactions that this group has not committed, each with all its groups.
    pub fn open_transactions(&self) -> Vec<(Id, Vec<GroupId>)> {
        let open = self.parts.open.iter().filter(|(_, open)| open.phase != Phase::Committed);
        open.map(|(id, open)| (*id, decode_groups(&open.groups))).filter(|(_, it)| !it.is_empty()).collect()
    }

    /// Whether this group's part of a transaction has begun to run.
    pub fn has_run_part(&self, id: &Id) -> bool {
        self.parts.open.get(id).is_some_and(|open| Phase::Running <= open.phase)
    }

    /// Whether this group's part of a transaction is waiting for its locks.
    pub fn has_waiting_part(&self, id: &Id) -> bool {
        self.parts.open.get(id).is_some_and(|open| open.phase == Phase::Waiting)
    }

    /// Gives a waiting part its locks, even if other parts want them. Use it only on the state of a stopped
    /// cluster.
    pub fn force_locks(&mut self, id: Id) {
        if self.has_waiting_part(&id)
            && let Some(open) = self.parts.open.remove(&id)
        {
            self.parts.save(&mut self.state, id, Open { phase: Phase::Locked, is_refused: false, ..open });
        }
    }

    /// Whether this group's part has not committed, and gets its writes from the steps of a program.
    pub fn awaits_steps(&self, id: &Id) -> bool {
        table::part(&self.state, id)
            .is_some_and(|part| part.commands.is_empty() && part.kind != PartKind::Barrier)
    }

    /// Whether this group has the transaction's program. The program is lost if the commit precedes the
    /// snapshot that was loaded.
    pub fn has_program(&self, id: &Id) -> bool {
        table::part(&self.state, id).is_some_and(|part| !part.program.is_empty())
            || self.unfinished.get(id).is_some_and(|program| !program.is_empty())
    }
}
