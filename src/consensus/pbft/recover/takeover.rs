//! Restarts a PBFT replica from a log that several nodes have written one after another. In the
//! `hierarchical` protocol, a region acts as one replica, and its nodes take turns at running that replica
//! from a shared log.
//!
//! A node's own snapshot may be older than such a log assumes, because an earlier writer may have fetched a
//! state that this node lacks.

use super::{EMPTY, Pbft, Replay, Setup};
use crate::RecoveryError;
use crate::pbft::ViewTimeout;
use quorate_core::base::{Instant, Origin, Slot, Stamp};

impl Replay {
    /// Forgets everything that compaction at `up_to` removes from a log, so that a replay can run for as long
    /// as the node does.
    pub(crate) fn compact(&mut self, up_to: Slot) {
        self.compacted = self.compacted.max(up_to);
        self.forget(up_to);
        self.decided.retain(|slot| up_to < *slot);
        self.states = self.states.split_off(&up_to);
    }
}

impl Pbft {
    /// Like `recover`. The store already has, or will get, the entries up to `committed`, so they are not committed again.
    pub(crate) fn take_over(
        setup: Setup,
        now: Instant,
        snapshot: (Slot, Stamp),
        mut replay: Replay,
        committed: Slot,
        timeout: ViewTimeout,
    ) -> Result<Pbft, RecoveryError> {
        let reachable = Slot(snapshot.0.0 + replay.decided(snapshot.0).len() as u64);
        replay.compacted = replay.compacted.min(snapshot.0);
        replay.states.retain(|slot, _| *slot <= reachable);
        if reachable < replay.stable.slot {
            // The low watermark must not fall. So the replica starts as one that knows of a stable checkpoint
            // and has yet to fetch its state.
            replay.passed = replay.passed.max(std::mem::replace(&mut replay.stable, EMPTY));
        }
        let compacted = replay.compacted;
        let mut pbft = Pbft::recover(setup, now, snapshot, replay)?;
        pbft.checkpoints.compacted = compacted;
        pbft.delivery.skipped = committed;
        pbft.changing.timeout = timeout;
        Ok(pbft)
    }

    /// Records that an origin's batches up to sequence number `last` have taken effect. Unlike in
    /// `recall_settled`, that is known from the state at `slot`, which may be later than the snapshot.
    pub(crate) fn recall_settled_at(&mut self, origin: Origin, last: u64, slot: Slot) {
        self.requests.recall_ahead(origin, last, slot);
    }

    #[cfg(test)]
    pub(crate) fn view_change_timeout(&self) -> std::time::Duration {
        self.changing.timeout.span()
    }
}
