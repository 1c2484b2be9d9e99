//! [`Progress`]: how much of one group the destination of the continuous backup has. The nodes merge each other's records, so every field only moves forward.

/// The value of `through_ms` for a dropped group whose last entries are shipped.
pub(super) const FOREVER_MS: u64 = 1 << 61;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(in super::super) struct Progress {
    /// The destination has all entries after `hole` and up to `slot`. These include all that were
    /// acknowledged by `through_ms`.
    pub slot: u64,
    pub hole: u64,
    pub through_ms: u64,
    pub log_bytes: u64,
    /// When the newest checkpoint was taken. The next fields are its slot, the time of its last entry, its
    /// node, and `log_bytes` at that time.
    pub checkpoint_ms: u64,
    pub checkpoint_slot: u64,
    pub checkpoint_timestamp_ms: u64,
    pub checkpoint_node: u64,
    pub checkpoint_log_bytes: u64,
    /// Whether enough members have signed the newest checkpoint.
    pub is_checkpoint_signed: bool,
    /// Every time from `start_ms` to `covered_ms` can be restored. `covered_slot` is the value of `slot` at
    /// `covered_ms`.
    pub start_ms: u64,
    pub covered_ms: u64,
    pub covered_slot: u64,
    /// The time of the state in the oldest checkpoint.
    pub oldest_ms: u64,
    /// For an eventual group, the newest time at which its state still equalled the checkpoint.
    pub state_ms: u64,
    /// Set if objects are missing. The group then needs a checkpoint at or after this time and `lost_slot`.
    pub lost_ms: u64,
    pub lost_slot: u64,
}

impl Progress {
    /// The fields of a report's first part.
    pub(super) fn fields(&mut self) -> [&mut u64; 9] {
        [
            &mut self.slot,
            &mut self.hole,
            &mut self.through_ms,
            &mut self.log_bytes,
            &mut self.checkpoint_ms,
            &mut self.checkpoint_slot,
            &mut self.checkpoint_node,
            &mut self.checkpoint_log_bytes,
            &mut self.covered_ms,
        ]
    }

    /// The fields of a report's second part.
    pub(super) fn more_fields(&mut self) -> [&mut u64; 7] {
        [
            &mut self.checkpoint_timestamp_ms,
            &mut self.start_ms,
            &mut self.covered_slot,
            &mut self.oldest_ms,
            &mut self.state_ms,
            &mut self.lost_ms,
            &mut self.lost_slot,
        ]
    }

    /// Whether the log has every entry after the newest checkpoint.
    pub(super) fn is_continuous(&self) -> bool {
        self.hole.max(self.lost_slot) <= self.checkpoint_slot
    }

    pub fn has_lost_objects(&self) -> bool {
        self.checkpoint_ms < self.lost_ms || self.checkpoint_slot < self.lost_slot
    }

    pub(super) fn is_restorable(&self) -> bool {
        self.is_continuous() && !self.has_lost_objects()
    }

    pub(super) fn merge(&mut self, other: Progress) {
        let (older, newer) = if self.slot < other.slot { (*self, other) } else { (other, *self) };
        let order = |it: &Progress| (it.checkpoint_ms, it.checkpoint_timestamp_ms);
        let checkpoint = if order(self) < order(&other) { other } else { *self };
        *self = Progress {
            slot: newer.slot,
            // A hole closes if another member has shipped the entries that were skipped.
            hole: if newer.hole <= older.slot { older.hole.min(newer.hole) } else { newer.hole },
            through_ms: older.through_ms.max(newer.through_ms),
            log_bytes: older.log_bytes.max(newer.log_bytes),
            start_ms: older.start_ms.max(newer.start_ms),
            covered_ms: older.covered_ms.max(newer.covered_ms),
            covered_slot: older.covered_slot.max(newer.covered_slot),
            oldest_ms: older.oldest_ms.max(newer.oldest_ms),
            state_ms: older.state_ms.max(newer.state_ms),
            lost_ms: older.lost_ms.max(newer.lost_ms),
            lost_slot: older.lost_slot.max(newer.lost_slot),
            ..checkpoint
        };
    }
}
