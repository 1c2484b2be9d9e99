//! [`Window`]: congestion control for the batches that a node has in flight in one group.
//!
//! Batches beyond the capacity of the links and disks only wait in their queues, ahead of votes and
//! heartbeats. There they time out, and their retransmissions add to the load. So, as in TCP Vegas, the
//! window shrinks when batches take longer than on an idle path.
//!
//! A batch waits for the window as long as the group keeps committing this node's earlier batches. After
//! `times.answer_within` without such progress, it fails with `-OVERLOADED`. Non-members and native clients
//! have a fixed window of 32 batches.

use std::time::Duration;

const BYTES_MIN: usize = 512 << 10;
/// The initial window is what a link of this speed carries in the allowed delay.
const FIRST_BYTES_PER_MS: usize = 40 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    /// The limit on the bytes in flight.
    bytes: usize,
    batches_max: usize,
    /// The queueing delay that is allowed. A long path gets up to three times as much.
    delay: Duration,
    /// The latency without queues.
    base: Option<Duration>,
}

impl Window {
    pub fn new(delay: Duration, batches_max: usize) -> Window {
        let bytes = (delay.as_millis() as usize).saturating_mul(FIRST_BYTES_PER_MS).max(BYTES_MIN);
        Window { bytes, batches_max, delay, base: None }
    }

    /// Starts again, for a path to another leader.
    pub fn reset(&mut self) {
        *self = Window::new(self.delay, self.batches_max);
    }

    /// Whether another batch may follow those in flight.
    pub fn admits(&self, batches: usize, bytes: usize) -> bool {
        batches < self.batches_max && bytes < self.bytes
    }

    /// Adjusts the window for a batch of `bytes` that took `latency` and was sent behind `ahead` bytes.
    pub fn sample(&mut self, bytes: usize, ahead: usize, latency: Duration) {
        let base = match self.base {
            // Only a batch with little ahead of it can show that the path has become slower.
            Some(base) if latency < base || ahead < BYTES_MIN => (3 * base + latency) / 4,
            base => base.unwrap_or(latency),
        };
        self.base = Some(base);
        let target = base + (base / 2).clamp(self.delay, 3 * self.delay);
        if target < latency {
            let excess = (1.0 - target.div_duration_f64(latency)).min(0.5);
            self.bytes = self.bytes.saturating_sub((bytes as f64 * excess) as usize).max(BYTES_MIN);
        } else if self.bytes < 2 * (ahead + bytes) {
            self.bytes += (bytes as f64 * (2.0 * (target.div_duration_f64(latency) - 1.0)).min(1.0)) as usize;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: usize = 100_000;

    /// Returns the final utilization of a 30 MB/s link, and the queueing delay in milliseconds.
    fn settle(window: &mut Window, round_trip_ms: u64) -> (f64, u64) {
        let latency_ms = |bytes: usize| round_trip_ms.max(bytes as u64 / 30_000);
        for _ in 0..2000 {
            window.sample(BATCH, window.bytes - BATCH, Duration::from_millis(latency_ms(window.bytes)));
        }
        let latency = latency_ms(window.bytes);
        (window.bytes as f64 / (30_000 * latency) as f64, latency - round_trip_ms)
    }

    #[test]
    fn the_link_stays_full_and_its_queue_short_when_the_path_gets_longer() {
        let mut window = Window::new(Duration::from_millis(25), usize::MAX);
        for round_trip_ms in [40, 150, 600] {
            let (used, delay_ms) = settle(&mut window, round_trip_ms);
            assert!(0.99 < used && delay_ms <= 80, "{round_trip_ms} ms: {used}, {delay_ms} ms");
        }
    }
}
