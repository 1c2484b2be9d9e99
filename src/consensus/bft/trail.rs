//! [`Trail`]: keeps part of the log below the newest snapshot for a peer that is catching up.
//!
//! Suppose that fetching a state takes longer than the interval between snapshots. Without that log, the
//! state is too old when it arrives, and the peer fetches one state after another for as long as the load
//! lasts.
//!
//! A *value* is the body of a log entry, and a *stable* snapshot is one that a quorum has certified.

use quorate_core::base::{Slot, Term};

/// The log may always begin this many snapshots before the newest stable one.
const SNAPSHOTS: usize = 3;
/// With short values, snapshots follow each other quickly. The log may then span more of them, as long as its
/// values have at most this many bytes.
const BYTES_MAX: u64 = 256 << 20;
/// A larger state takes longer to fetch, so the log may also be this many times the state's size. That is
/// enough for a peer that fetches faster than the log grows, and a slower peer can never catch up.
pub(crate) const STATES_MAX: u64 = 2;
/// The bytes that a slot adds to the log's size besides its value, for its records and its index in memory.
const SLOT_BYTES: u64 = 256;

#[derive(Clone, Debug, Default)]
pub(crate) struct Trail {
    /// The stable snapshots above the start of the log, each with the bytes of the values since the one before.
    pub snapshots: Vec<(Slot, Term, u64)>,
    /// The bytes of the values since the last of `snapshots`.
    pub pending_bytes: u64,
}

impl Trail {
    pub fn push(&mut self, slot: Slot, term: Term) {
        self.snapshots.push((slot, term, std::mem::take(&mut self.pending_bytes)));
    }

    /// Removes the snapshots that are not needed or exceed the limits, and returns the newest one removed, up
    /// to which the log may be compacted. A peer needs the log above `needed`. `count_max` is the number of
    /// snapshots that the log may span while its values fit `BYTES_MAX`.
    pub fn release(
        &mut self,
        needed: Option<Slot>,
        count_max: usize,
        state_bytes: u64,
    ) -> Option<(Slot, Term)> {
        let bytes: u64 = self.snapshots.iter().map(|(.., bytes)| bytes).sum();
        let (newest, mut values) = (self.snapshots.last()?.0, 0u64);
        let fitting = self.snapshots.iter().rev().take_while(|(slot, _, bytes)| {
            values += bytes;
            (values + newest.0.saturating_sub(slot.0) * SLOT_BYTES) / STATES_MAX < state_bytes
        });
        let kept = fitting.count().max(if bytes <= BYTES_MAX { count_max } else { SNAPSHOTS });
        let excess = self.snapshots.len().saturating_sub(kept);
        let unneeded =
            self.snapshots.partition_point(|(slot, ..)| needed.is_none_or(|needed| *slot <= needed));
        self.snapshots.drain(..unneeded.max(excess)).next_back().map(|(slot, term, _)| (slot, term))
    }
}
