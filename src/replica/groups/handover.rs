//! [`Handover`]: the state that the agents of one replica share when its group switches protocols. An *era* is the period in which the group runs one protocol. The old era's log ends at its *stop slot*, and the new one continues from its *base* slot.

use quorate_consensus::Startup;
use quorate_core::base::{Origin, Slot, lock};
use quorate_core::machine::era::EraState;
use quorate_core::machine::{Applier, StateMachine};
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::members::Members;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// All clones share their values.
#[derive(Clone, Default)]
pub struct Handover(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// False until the state first reaches a stop slot, so groups that never switch do not take the lock
    /// while they apply entries.
    is_used: AtomicBool,
    values: Mutex<Values>,
}

#[derive(Default)]
struct Values {
    state: EraState,
    start: Option<Box<Start>>,
    saved: Slot,
    core_era: u32,
    ready_for: u32,
}

/// What a core must know of the snapshot that it starts from.
#[derive(Default)]
pub struct Start {
    pub id: SnapshotId,
    pub members: Members,
    /// For each origin of batches, the sequence number of its last applied batch.
    pub sessions: Vec<(Origin, u64)>,
}

impl Start {
    /// `applier` has the state of the snapshot `id`.
    pub fn of<M: StateMachine>(id: SnapshotId, applier: &Applier<M>) -> Start {
        let sessions = applier.sessions();
        Start { id, members: sessions.members().clone(), sessions: sessions.lanes().collect() }
    }
    /// Fills in the snapshot fields of `startup`.
    pub fn complete(self, startup: Startup<'_>) -> Startup<'_> {
        Startup {
            snapshot: self.id,
            snapshot_members: self.members,
            snapshot_sessions: self.sessions,
            ..startup
        }
    }
}

impl Handover {
    /// The era of the state machine. The store sets it before it publishes the applied slot.
    #[inline]
    pub fn state(&self) -> EraState {
        if self.0.is_used.load(Ordering::Acquire) { lock(&self.0.values).state } else { EraState::default() }
    }
    pub fn set_state(&self, state: EraState) {
        lock(&self.0.values).state = state;
        self.0.is_used.store(state != EraState::default(), Ordering::Release);
    }

    /// The era of the protocol core.
    pub fn core_era(&self) -> u32 {
        lock(&self.0.values).core_era
    }
    pub fn set_core_era(&self, number: u32) {
        lock(&self.0.values).core_era = number;
    }

    /// The era that the replica was ready to enter before its restart; 0 for none.
    pub(crate) fn ready_for(&self) -> u32 {
        lock(&self.0.values).ready_for
    }
    pub fn set_ready_for(&self, number: u32) {
        lock(&self.0.values).ready_for = number;
    }

    /// Whether the replica runs the era `number`, and has a state of that era on its disk.
    pub fn has_entered(&self, number: u32) -> bool {
        let values = lock(&self.0.values);
        values.core_era == number && values.state.number == number
    }

    /// The slot of the newest durable snapshot.
    pub fn saved(&self) -> Slot {
        lock(&self.0.values).saved
    }
    pub fn note_saved(&self, slot: Slot) {
        let mut values = lock(&self.0.values);
        values.saved = values.saved.max(slot);
    }

    pub(crate) fn set_start(&self, start: Start) {
        lock(&self.0.values).start = Some(Box::new(start));
    }
    /// Takes the start of the era that begins at `base`, once the store has published it.
    pub(crate) fn take_start(&self, base: Slot) -> Option<Start> {
        lock(&self.0.values).start.take_if(|start| start.id.slot == base).map(|start| *start)
    }
}
