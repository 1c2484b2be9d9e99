//! How far a snapshot has come that goes over in pieces: at the leader, and at the follower that takes it in.

use super::log_cache::Mark;
use quorate_core::base::{Instant, Slot};
use quorate_core::limits::CHUNK_WINDOW_BYTES_FIRST;
use std::time::Duration;

/// A snapshot on its way to a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shipping {
    /// Which one; the first piece tells.
    pub(super) slot: Option<Slot>,
    /// The snapshot's size, in bytes.
    pub(super) total: u64,
    /// The next byte to fetch. At most `total`, once that is known.
    pub(super) sent: u64,
    /// The follower has everything below.
    pub(super) acknowledged: u64,
    /// A gap was reported here and answered: further reports of it are echoes.
    pub(super) rewound: Option<u64>,
    /// When something was last acknowledged or begun anew.
    pub(super) moved: Instant,
    /// The start of the current measurement, and what was acknowledged then.
    measured: (Instant, u64),
    /// The bytes that the link is known to deliver before a retransmission would be due.
    window: u64,
}

impl Shipping {
    /// Nothing has been sent.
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
    /// Sets the window to what was acknowledged per `timeout`. That exceeds a round trip, so it grows until the link is full.
    pub(super) fn fit_window(&mut self, now: Instant, timeout: Duration) {
        let (elapsed, bytes) =
            (now.since(self.measured.0), self.acknowledged.saturating_sub(self.measured.1));
        if timeout < elapsed {
            self.window = CHUNK_WINDOW_BYTES_FIRST
                .max((u128::from(bytes) * timeout.as_nanos() / elapsed.as_nanos()) as u64);
            self.measured = (now, self.acknowledged);
        }
    }
    /// The window, if it may be at most `limit`.
    pub(super) fn window(&self, limit: u64) -> u64 {
        self.window.min(limit)
    }
    /// How far it has come, in three numbers that are no mode's but this one's.
    pub fn abstract_state(&self) -> (u64, u64, u64) {
        (2 + self.slot.map_or(0, |slot| slot.0), self.sent, self.acknowledged)
    }
    /// What was sent and not acknowledged is sent again. When all is acknowledged the last byte is, as a question: a follower that
    /// is still installing has it already, one that has lost all says so.
    pub fn rewind(&mut self) {
        self.sent = self.acknowledged.min(self.total.saturating_sub(1));
    }
    /// Whether what a follower holds durably, up to `slot`, is all that is on its way to it.
    pub fn is_over(&self, slot: Slot) -> bool {
        self.slot.is_some_and(|shipped| shipped <= slot)
    }
    /// Whether the window has room for another piece.
    pub fn has_space(&self, window: u64) -> bool {
        self.slot.is_none() || (self.sent < self.total && self.under_way() < window)
    }
    /// Bytes that were sent and not acknowledged: they are memory until they have left.
    pub fn under_way(&self) -> u64 {
        self.sent.saturating_sub(self.acknowledged)
    }
    /// The follower wants to go on at `next`.
    pub fn wants(&mut self, next: u64, now: Instant) {
        match next {
            // Nothing new, or an echo of a gap that was answered.
            next if next == self.acknowledged && (self.sent <= next || self.rewound == Some(next)) => (),
            // What was sent meanwhile fell into a gap.
            next if next == self.acknowledged => {
                self.rewound = Some(next);
                self.sent = next;
            }
            // It goes on, from further than was sent if it had pieces from before, or begins anew.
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

/// A leader's snapshot on its way in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Staging {
    pub(super) mark: Mark,
    pub(super) total: u64,
    /// Everything below has been handed over. Invariant: at most `total`.
    pub(super) next: u64,
}

impl Staging {
    /// Of which snapshot how much is here.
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
