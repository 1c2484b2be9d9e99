//! A simulated node's two clocks: a monotonic clock that drifts, and a wall clock that can be set.

use quorate_core::base::{Instant, Stamp};

/// Maps the world's time to a node's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// Local time is `offset + world * rate / 1000`.
    pub rate: u64,
    /// The local monotonic time at world time 0, in nanoseconds.
    pub offset: u64,
    /// The wall clock's lead over the world's time, in milliseconds.
    pub wall_ms: u64,
}

impl Clock {
    /// The node's monotonic clock.
    pub fn local(&self, world: Instant) -> Instant {
        Instant(self.offset + world.0 / 1000 * self.rate)
    }
    /// Converts a world instant to the node's wall clock.
    pub fn timestamp(&self, world: Instant) -> Stamp {
        Stamp(self.wall_ms + world.0 / 1_000_000)
    }
    /// Returns the world's time at which the monotonic clock reaches `local`.
    pub fn world(&self, local: Instant) -> Instant {
        Instant(local.0.saturating_sub(self.offset).div_ceil(self.rate) * 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_deadline_is_reached_at_its_world_time() {
        for rate in [950, 1000, 1050] {
            let clock = Clock { rate, offset: 77, wall_ms: 5 };
            for due in [77, 78, 1_000_000, 123_456_789] {
                let at = clock.world(Instant(due));
                assert!(Instant(due) <= clock.local(at), "{rate} {due}");
            }
        }
        let clock = Clock { rate: 1000, offset: 0, wall_ms: 5 };
        assert_eq!(clock.timestamp(Instant(3_000_000)), Stamp(8));
    }
}
