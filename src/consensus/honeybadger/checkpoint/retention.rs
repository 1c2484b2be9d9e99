//! Decides when the entries below the newest stable snapshot are deleted from the log. They are kept for a
//! while if a lagging peer is fetching them. A snapshot is *stable* once `f + 1` members have signed its
//! digest.

use super::Checkpointer;
use crate::bft::{self, trail::Trail};
use crate::{LogSpace, Outbox};
use quorate_core::base::{Instant, NodeId, Slot, SortedMap, Stamp};
use quorate_core::wire::Record;
use std::time::Duration;

/// The most slots that are kept below the newest stable snapshot, unless a large state allows more
/// (`bft::trail`).
const SLOTS_MAX: u64 = 16 * bft::SNAPSHOT_EVERY;
/// A lagging peer repeats its request for entries at least every two seconds.
const SILENCE_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Default)]
pub(super) struct Retention {
    /// The stable snapshots that the log still spans.
    pub trail: Trail,
    /// The first unfinished epoch of each peer that is catching up, and when it asked for entries.
    lagging: SortedMap<NodeId, (u64, Instant)>,
    /// No entries up to this slot are kept for peers, because the log may have a gap there or a membership
    /// has ended.
    pub useless: Slot,
    log_space: LogSpace,
}

impl Retention {
    /// Returns when the log is no longer kept for a silent peer.
    pub fn deadline(&self) -> Option<Instant> {
        self.trail
            .snapshots
            .first()
            .and_then(|_| self.lagging.values().map(|(_, asked)| asked.after(SILENCE_MAX)).min())
    }
}

impl Checkpointer {
    /// Keeps the log for a member that has asked for entries.
    pub fn retain_for(&mut self, now: Instant, peer: NodeId) {
        self.retention.lagging.entry(peer).or_default().1 = now;
    }

    /// Records that a member has finished the epochs below `next`.
    pub fn note_progress(&mut self, peer: NodeId, next: u64) {
        if self.position.next_epoch <= next {
            self.retention.lagging.remove(&peer);
        } else if let Some((epoch, _)) = self.retention.lagging.get_mut(&peer) {
            *epoch = next;
        }
    }

    pub fn set_log_space(&mut self, log_space: LogSpace) {
        self.retention.log_space = log_space;
    }

    pub(super) fn forget_silent_peers(&mut self, now: Instant) {
        self.retention.lagging.retain(|_, (_, asked)| now.since(*asked) < SILENCE_MAX);
    }

    /// Compacts the log up to the newest stable snapshot that no lagging peer needs, or further if the kept
    /// part exceeds its limits.
    pub(super) fn compact(&mut self, out: &mut Outbox) {
        let Retention { trail, lagging, useless, log_space } = &mut self.retention;
        let may_keep = *log_space == LogSpace::Enough && *useless == Slot::ZERO;
        let reached = |next: u64| {
            trail.snapshots.iter().rfind(|(_, term, _)| term.0 < next).map_or(Slot::ZERO, |it| it.0)
        };
        let needed = lagging.values().map(|(next, _)| *next).min().filter(|_| may_keep).map(reached);
        let count_max = (SLOTS_MAX / self.options.snapshot_every) as usize;
        if let Some((slot, term)) = trail.release(needed, count_max, self.checkpoints.spacing.state_bytes) {
            if *useless <= slot {
                *useless = Slot::ZERO;
            }
            out.append(Record::Compaction {
                group: self.group,
                slot,
                term,
                stamp: Stamp::ZERO,
                reset: false,
            });
        }
    }
}
