//! Linearizability (Herlihy and Wing 1990; Raft thesis 6.3, 6.4): each operation takes effect at some instant
//! between its invocation and its response. All state comes from one history and every answer names its slot,
//! so it is enough to compare slots. After an answer from slot s, any new read must see s, and any new write
//! must take effect above s.

use crate::violation::hold;
use quorate_core::base::Slot;

const PROPERTY: &str = "linearizability";

/// Tracks the highest slot that any client has seen, which stands for real time.
#[derive(Default)]
pub struct Linearizability {
    /// The highest slot in any answer so far.
    shown: Slot,
    /// How many reads were answered.
    pub reads: u64,
}

impl Linearizability {
    /// The slot that an operation that begins now must see.
    pub fn invoked(&self) -> Slot {
        self.shown
    }
    /// Checks the answer to a write that took effect at `slot`.
    pub fn wrote(&mut self, invoked: Slot, slot: Slot) {
        hold!(PROPERTY, invoked < slot, "a write at slot {slot} began after {invoked} was shown");
        self.shown = self.shown.max(slot);
    }
    /// Checks the answer to a read of the state at `slot`.
    pub fn read(&mut self, invoked: Slot, slot: Slot) {
        hold!(PROPERTY, invoked <= slot, "a read of slot {slot} began after {invoked} was shown");
        self.shown = self.shown.max(slot);
        self.reads += 1;
    }
}
