//! Tracks the progress of a chunked Raft snapshot transfer, at the leader (`Shipping`) and at the follower
//! (`Staging`).

use super::log_cache::Mark;
use quorate_core::base::{Instant, Slot};
use quorate_core::limits::CHUNK_WINDOW_BYTES_FIRST;
use std::time::Duration;

/// A snapshot on its way to a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shipping {
    /// The snapshot's slot, known once the first chunk has been read.
    pub(super) slot: Option<Slot>,
    /// The snapshot's size, in bytes.
    pub(super) total: u64,
    /// The offset of the next byte to read. At most `total`, once that is known.
    pub(super) sent: u64,
    /// The follower has all bytes below this offset.
    pub(super) acknowledged: u64,
    /// The offset of a gap that has been resent. Further reports of the same gap are ignored.
    pub(super) rewound: Option<u64>,
    /// When the transfer last made progress or was restarted.
    pub(super) moved: Instant,
    /// The start of the current measurement, and what was acknowledged then.
    measured: (Instant, u64),
    /// The bytes that the link is known to deliver before a retransmission would be due.
    window: u64,
}

impl Shipping {
    pub fn new(now: Instant) -> Shipping {
        Shipping {
            slot: None,
            total: 0,
            sent: 0,
            acknowledged: 0,
            rewound: None,
            moved: now,
            measured: (now, 0),
            window: CHUNK_WINDOW_BYTES_FIRST,
        }
    }
    /// Sets the window to the bytes that were acknowledged per `timeout`. The timeout is longer than a round
    /// trip, so the window grows until the link is full.
    pub(super) fn fit_window(&mut self, now: Instant, timeout: Duration) {
        let (elapsed, bytes) =
            (now.since(self.measured.0), self.acknowledged.saturating_sub(self.measured.1));
        if timeout < elapsed {
            self.window = CHUNK_WINDOW_BYTES_FIRST
                .max((u128::from(bytes) * timeout.as_nanos() / elapsed.as_nanos()) as u64);
            self.measured = (now, self.acknowledged);
        }
    }
    /// The window, capped at `limit`.
    pub(super) fn window(&self, limit: u64) -> u64 {
        self.window.min(limit)
    }
    /// The progress as three numbers for the model checker's hash. They differ from those of the other
    /// replication modes.
    pub fn abstract_state(&self) -> (u64, u64, u64) {
        (2 + self.slot.map_or(0, |slot| slot.0), self.sent, self.acknowledged)
    }
    /// Resends everything that is unacknowledged. If all is acknowledged, resends the last byte as a probe: a
    /// follower that is still installing already has it, and one that has lost the snapshot says so.
    pub fn rewind(&mut self) {
        self.sent = self.acknowledged.min(self.total.saturating_sub(1));
    }
    /// Whether a follower that durably holds everything up to `slot` no longer needs this snapshot.
    pub fn is_over(&self, slot: Slot) -> bool {
        self.slot.is_some_and(|shipped| shipped <= slot)
    }
    /// Whether the window allows another chunk.
    pub fn has_space(&self, window: u64) -> bool {
        self.slot.is_none() || (self.sent < self.total && self.under_way() < window)
    }
    /// The bytes that were sent but not acknowledged. They occupy memory until they have been transmitted.
    pub fn under_way(&self) -> u64 {
        self.sent.saturating_sub(self.acknowledged)
    }
    /// Handles the follower's request to continue at offset `next`.
    pub fn wants(&mut self, next: u64, now: Instant) {
        match next {
            // Nothing new, or a repeated report of a gap that has been resent.
            next if next == self.acknowledged && (self.sent <= next || self.rewound == Some(next)) => (),
            // The follower missed a chunk, and has discarded those after it.
            next if next == self.acknowledged => {
                self.rewound = Some(next);
                self.sent = next;
            }
            // The follower has made progress or started over. With chunks from an earlier attempt, it may be
            // ahead of what was sent.
            next if next <= self.total => {
                let has_begun_anew = next < self.acknowledged;
                self.sent = if has_begun_anew { next } else { self.sent.max(next) };
                self.acknowledged = next;
                self.rewound = None;
                self.moved = now;
            }
            _ => (),
        }
    }
}

/// A snapshot that is being received from the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Staging {
    /// The snapshot's slot, term and timestamp.
    pub(super) mark: Mark,
    pub(super) total: u64,
    /// All bytes below this offset have been handed to the host. Invariant: at most `total`.
    pub(super) next: u64,
}

impl Staging {
    /// The snapshot's slot and the bytes received, for the model checker's hash.
    pub fn abstract_state(&self) -> (Slot, u64) {
        (self.mark.slot, self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_grows_on_a_long_link_and_shrinks_on_a_slow_one() {
        let (mut shipping, mut now) =
            (Shipping { total: 1 << 40, ..Shipping::new(Instant::ZERO) }, Instant::ZERO);
        let windows = [u64::MAX, 1 << 20, 1000].map(|bytes_per_trip| {
            for _ in 0..12 {
                now = now.after(Duration::from_millis(200));
                shipping.wants(shipping.acknowledged + shipping.window(8 << 20).min(bytes_per_trip), now);
                shipping.fit_window(now, Duration::from_millis(500));
            }
            shipping.window(8 << 20)
        });
        assert_eq!(windows, [8 << 20, 5 << 19, 1 << 20]);
    }
}
