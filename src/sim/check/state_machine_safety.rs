//! State Machine Safety: "if a server has applied a log entry at a given index to its state machine, no other
//! server will ever apply a different log entry for the same index" (Raft thesis, figure 3.2). Equal entries
//! must also produce equal states, including after a snapshot.

use crate::host::replica::Replica;
use crate::machine::{Machine, digest};
use crate::violation::hold;
use quorate_core::base::Slot;
use quorate_core::wire::Entry;
use quorate_core::wire::sequence::Verdict;

const PROPERTY: &str = "state-machine-safety";

/// The committed history, and a reference machine that has applied it without ever crashing.
#[derive(Default)]
pub struct StateMachineSafety {
    /// By slot, from 1: the entry's digest, and the hash chain after it.
    history: Vec<(u64, u64)>,
    reference: Machine,
}

impl StateMachineSafety {
    /// Checks a node's report that `entry` is committed. Returns `Some` if the entry is new to the history.
    /// The inner value says whether its batch took effect, and is `None` for an entry without a batch.
    pub fn committed(&mut self, entry: &Entry) -> Option<Option<Verdict>> {
        let history_index = entry.slot.prev().0 as usize;
        hold!(
            PROPERTY,
            history_index <= self.history.len(),
            "slot {} commits before its predecessor",
            entry.slot
        );
        if let Some((known, _)) = self.history.get(history_index) {
            hold!(PROPERTY, *known == digest(entry), "two histories at slot {}", entry.slot);
            return None;
        }
        let verdict = self.reference.apply(entry);
        self.history.push((digest(entry), self.reference.chain));
        Some(verdict)
    }

    /// Checks that a node that has applied up to `slot` has the history's hash chain.
    pub fn applied(&self, host: &Replica, slot: Slot) {
        let Some(history_index) = slot.0.checked_sub(1) else { return };
        let (_, chain) = self.history[history_index as usize];
        hold!(PROPERTY, host.machine.chain == chain, "node {} has another history at slot {slot}", host.id());
    }

    /// The machine that never crashed.
    pub fn reference(&self) -> &Machine {
        &self.reference
    }
}
