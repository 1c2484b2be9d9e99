//! [`Spacing`]: lets a replica skip periodic snapshots of a large state that has changed little.
//!
//! A *period* is the number of slots between two scheduled snapshots. A replica skips up to 31 snapshots in a
//! row while the log since its last one is below a quarter of the state. It still signs checkpoints of the
//! state at those slots. A snapshot's slot determines how long it can remain a replica's newest, so the other
//! replicas know how long to keep attesting to it.

use quorate_core::base::Slot;

/// A snapshot stays the newest for at most this many periods.
const PERIODS_MAX: u64 = 32;
/// At any slot, at most this many earlier snapshots can be *long-lived*: their [`lifetime_end`] lies more
/// than a period after them, and has not been reached.
pub(crate) const LONG_LIVED_MAX: usize = PERIODS_MAX.ilog2() as usize;
/// The approximate bytes that a period adds to the log besides its values.
const PERIOD_BYTES: u64 = 1 << 20;
/// A snapshot is normally taken once the log since the last one, times this factor, reaches the state's size.
const WRITE_AMPLIFICATION_MAX: u64 = 4;

/// Returns the slot by which a replica must replace its snapshot of `slot`, or `None` if it must do so after
/// one period.
///
/// The lifetime in periods is the largest power of two that divides `slot / period`, up to `PERIODS_MAX`. It
/// depends on the slot alone, so that the other replicas know for how long they must attest to that state.
pub(crate) fn lifetime_end(slot: Slot, period: u64) -> Option<Slot> {
    let periods = 1 << ((slot.0 / period) | PERIODS_MAX).trailing_zeros();
    (slot.0.is_multiple_of(period) && 1 < periods).then(|| Slot(slot.0 + periods * period))
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spacing {
    /// The size of the newest snapshot that was written since the node started.
    pub state_bytes: u64,
    /// The bytes of values in the skipped periods.
    skipped_bytes: u64,
}

impl Spacing {
    /// Returns whether to skip the snapshot at `slot`, which ends a period with `bytes` of values. `newest`
    /// is the slot of the newest snapshot.
    pub fn skips(&mut self, newest: Slot, slot: Slot, period: u64, bytes: u64) -> bool {
        let periods = slot.0.saturating_sub(newest.0) / period;
        let bytes = std::mem::take(&mut self.skipped_bytes) + bytes;
        // Prefer a snapshot at a distance that is a power of two, because its slot then allows a lifetime of
        // that length again. At other distances, take one only if the log has reached the state's size.
        let factor = if periods.is_power_of_two() { WRITE_AMPLIFICATION_MAX } else { 1 };
        let skips = lifetime_end(newest, period).is_some_and(|end| slot < end)
            && (bytes + periods.max(1) * PERIOD_BYTES) * factor < self.state_bytes;
        if skips {
            self.skipped_bytes = bytes;
        }
        skips
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distance_follows_the_ratio_of_state_to_changes() {
        for (state_mib, period_mib, distance) in
            [(1, 0, 1), (30, 0, 8), (1000, 0, 32), (1000, 100, 4), (1000, 300, 1)]
        {
            let (mut spacing, mut newest) = (Spacing { state_bytes: state_mib << 20, skipped_bytes: 0 }, 32);
            for at in 33..200 {
                if !spacing.skips(Slot(newest * 10), Slot(at * 10), 10, period_mib << 20) {
                    newest = at;
                }
                assert_eq!(newest, at - at % distance, "{state_mib} MiB");
            }
        }
    }
}
