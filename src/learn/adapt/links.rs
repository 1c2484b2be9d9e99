//! [`Links`]: the recent round-trip times of the probes to each peer, and the durations of log syncs.

use crate::detect::Window;
use quorate_core::base::Arrange;
use std::collections::{BTreeMap, VecDeque};

/// The number of measurements that are kept. They span 30 s.
const KEPT: usize = 120;
/// A high value counts only if it occurs this often, so that a single stall is ignored.
const REPEATS: usize = 3;
/// The number of latest measurements that count as recent.
const RECENT: usize = 8;
/// If a peer has been silent for longer than this, its sample holds the age of an unanswered probe instead of
/// a round-trip time.
const ANSWERED_MS: f32 = 300.0;
/// A peer that has been silent for this long loses its measurements.
const UNREACHABLE_MS: f32 = 1500.0;

/// Measurements in milliseconds, oldest first.
#[derive(Default)]
pub struct Series(VecDeque<f32>);

impl Series {
    fn extend(&mut self, value: Option<f32>) {
        self.0.extend(value);
        self.0.drain(..self.0.len().saturating_sub(KEPT));
    }
    /// The latest `count` values, in rising order.
    fn sorted(&self, count: usize) -> Vec<f32> {
        let mut values: Vec<f32> = self.0.iter().rev().take(count).copied().collect();
        values.arrange_by(f32::total_cmp);
        values
    }
    /// The highest value that at least `REPEATS` measurements reach.
    pub(crate) fn high(&self) -> Option<f32> {
        self.sorted(KEPT).into_iter().nth_back(REPEATS - 1)
    }
    /// The lowest recent value. It excludes queueing delay, which depends on where the leader is.
    pub fn low(&self) -> Option<f32> {
        self.sorted(RECENT).first().copied()
    }
    /// The median of the recent values.
    pub fn typical(&self) -> Option<f32> {
        let values = self.sorted(RECENT);
        values.get(values.len() / 2).copied()
    }
}

/// The measurements of one reachable peer.
#[derive(Default)]
pub struct Link {
    /// Round trips of probes.
    pub rtt: Series,
    /// The durations of the peer's log syncs, as the peer reports them.
    pub sync: Series,
}

/// One node's measurements.
#[derive(Default)]
pub struct Links {
    /// The peers that answer, by node number.
    pub peers: BTreeMap<u8, Link>,
    /// This node's log syncs.
    pub sync: Series,
    /// How late this node's timers were.
    pub lateness: Series,
}

impl Links {
    /// Adds the measurements of one period.
    pub fn observe(&mut self, window: &Window) {
        self.sync.extend(window.flush_ms);
        self.lateness.extend(Some(window.lateness_ms));
        let mut before = std::mem::take(&mut self.peers);
        for sample in window.samples.iter().filter(|it| it.is_linked && it.silence_ms < UNREACHABLE_MS) {
            let mut link = before.remove(&sample.node).unwrap_or_default();
            link.rtt.extend(sample.rtt_ms.filter(|_| sample.silence_ms < ANSWERED_MS));
            link.sync.extend(sample.flush_ms);
            self.peers.insert(sample.node, link);
        }
    }

    /// A high estimate of the time in which the fastest `count` of `peers` sync a message and answer. Slower peers have no influence.
    pub fn quorum_delay_ms(&self, peers: &[u8], count: usize) -> Option<f32> {
        let delay = |link: &Link| Some(link.rtt.high()? + link.sync.high().unwrap_or(0.0));
        let mut delays: Vec<f32> = peers.iter().filter_map(|peer| delay(self.peers.get(peer)?)).collect();
        delays.arrange_by(f32::total_cmp);
        let quorum = delays.get(count.checked_sub(1)?)?.max(self.sync.high().unwrap_or(0.0));
        Some(quorum + self.lateness.high().unwrap_or(0.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::detect::Sample;

    fn observe(links: &mut Links, periods: usize, rtts: [f32; 3]) {
        let sample = |(node, rtt)| Sample { node, is_linked: true, rtt_ms: Some(rtt), ..Sample::default() };
        let window = Window { samples: (2..).zip(rtts).map(sample).collect(), ..Window::default() };
        (0..periods).for_each(|_| links.observe(&window));
    }

    #[test]
    fn neither_one_stall_nor_a_slow_minority_raises_the_delay() {
        let mut links = Links::default();
        assert_eq!(links.quorum_delay_ms(&[2, 3, 4], 2), None);
        observe(&mut links, 10, [10.0, 20.0, 9000.0]);
        observe(&mut links, 2, [500.0; 3]);
        assert_eq!(links.quorum_delay_ms(&[2, 3, 4], 2), Some(20.0));
        observe(&mut links, 1, [500.0; 3]);
        assert_eq!(links.quorum_delay_ms(&[2, 3, 4], 2), Some(500.0));
        observe(&mut links, KEPT, [1.0; 3]);
        assert_eq!(links.quorum_delay_ms(&[2, 3, 4], 2), Some(1.0));
    }
}
