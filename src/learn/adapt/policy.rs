//! [`Evidence`]: the observations on which one node bases its support for a switch of consensus protocols. The `f` faulty members that a group tolerates cannot fabricate them on a correct node.

use crate::detect::Window;
use quorate_core::base::SortedMap;

/// The condition on which a permitted switch takes place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Trigger {
    /// More than `f` primaries have failed. At least one of them was correct, so the network is the cause.
    ViewChanges,
    /// At most `f` members have been late.
    Calm,
    /// A member is proven faulty, or `f + 1` observers see it break the protocol.
    Threat,
    /// The previous switch is complete on this node.
    Switched,
}

/// When each member last failed as a primary, and when it was last late. Times are milliseconds on the node's monotonic clock.
pub struct Evidence {
    since_ms: u64,
    window_ms: u64,
    failed: SortedMap<u8, u64>,
    late: SortedMap<u8, u64>,
}

impl Evidence {
    /// Starts collecting at `now_ms`. Observations older than `window_ms` do not count.
    pub fn new(now_ms: u64, window_ms: u64) -> Evidence {
        Evidence { since_ms: now_ms, window_ms, failed: SortedMap::new(), late: SortedMap::new() }
    }

    /// Records that a view change has deposed `primary`, which did not step down voluntarily.
    pub fn note_failure(&mut self, now_ms: u64, primary: u8) {
        self.failed.insert(primary, now_ms);
    }
    /// Records as late the `members` that are disconnected, or whose round trip exceeded `late_ms`.
    pub fn observe(&mut self, now_ms: u64, window: &Window, members: &[u8], late_ms: f32) {
        let is_late = |it: &&crate::detect::Sample| !it.is_linked || it.rtt_ms.is_some_and(|ms| late_ms < ms);
        let late = window.samples.iter().filter(is_late).filter(|it| members.contains(&it.node));
        self.late.extend(late.map(|it| (it.node, now_ms)));
    }

    fn recent(&self, times: &SortedMap<u8, u64>, now_ms: u64) -> usize {
        times.values().filter(|at| now_ms < **at + self.window_ms).count()
    }
    /// The number of failed primaries, if that is more than `faulty`.
    pub fn failed_primaries(&self, now_ms: u64, faulty: usize) -> Option<usize> {
        Some(self.recent(&self.failed, now_ms)).filter(|count| faulty < *count)
    }
    /// Whether at most `faulty` members were late during a whole window.
    pub fn is_calm(&self, now_ms: u64, faulty: usize) -> bool {
        self.since_ms + self.window_ms <= now_ms && self.recent(&self.late, now_ms) <= faulty
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::detect::Sample;

    #[test]
    fn one_faulty_member_can_neither_cause_a_switch_nor_prevent_the_return() {
        let late = |node| Window { samples: vec![Sample { node, ..Sample::default() }], ..Window::default() };
        let mut evidence = Evidence::new(0, 1000);
        for now_ms in 0..2000 {
            evidence.note_failure(now_ms, 4);
            evidence.observe(now_ms, &late(4), &[2, 3, 4], 400.0);
            assert_eq!(
                (evidence.failed_primaries(now_ms, 1), evidence.is_calm(now_ms, 1)),
                (None, 1000 <= now_ms)
            );
        }
        evidence.note_failure(2000, 2);
        evidence.observe(2000, &late(2), &[2, 3, 4], 400.0);
        assert_eq!((evidence.failed_primaries(2000, 1), evidence.is_calm(2000, 1)), (Some(2), false));
        assert_eq!((evidence.failed_primaries(3000, 1), evidence.is_calm(3000, 1)), (None, true));
    }
}
