//! [`Rule`]: derives an election or view-change timeout from a measured delay.

/// A new timeout exceeds the required one by this factor, so that it does not change with every measurement.
const HEADROOM: f32 = 1.2;
/// A timeout is lowered only if the new value is below this share of the current one.
const FALL_BELOW: f32 = 0.8;

/// The timeout must be at least `base_ms + rounds * delay`, within its bounds.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    base_ms: f32,
    rounds: f32,
    min_ms: f32,
    max_ms: f32,
}

impl Rule {
    /// A follower may miss one heartbeat, and an election takes two rounds.
    pub fn election(heartbeat_ms: f32, min_ms: f32, max_ms: f32) -> Rule {
        Rule { base_ms: 2.0 * heartbeat_ms, rounds: 2.0, min_ms, max_ms }
    }
    /// A request takes up to three round trips, and backups complain when it has waited for half of the timeout.
    pub fn view_change(min_ms: f32, max_ms: f32) -> Rule {
        Rule { base_ms: min_ms / HEADROOM, rounds: 6.0, min_ms, max_ms }
    }

    /// The delay for which the rule would choose this timeout.
    pub fn delay_for(self, timeout_ms: u64) -> f32 {
        (timeout_ms as f32 / HEADROOM - self.base_ms) / self.rounds
    }

    /// Returns a new timeout, or `None` if `current_ms` should stay.
    pub fn next(self, current_ms: u64, delay_ms: f32) -> Option<u64> {
        let (current, needed) = (current_ms as f32, self.base_ms + self.rounds * delay_ms);
        let next = (HEADROOM * needed).clamp(self.min_ms, self.max_ms).ceil();
        let is_due =
            current < needed.max(self.min_ms) || self.max_ms < current || next < FALL_BELOW * current;
        Some(next as u64).filter(|next| is_due && *next != current_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_delay_within_its_bounds_and_ignores_small_changes() {
        let rule = Rule::election(50.0, 125.0, 5000.0);
        assert_eq!((rule.next(150, 1.0), rule.delay_for(600).round()), (None, 200.0));
        assert!(rule.next(150, 200.0).is_some_and(|ms| (600..=601).contains(&ms)));
        assert_eq!([180.0, 240.0].map(|delay| rule.next(600, delay)), [None, None]);
        assert_eq!(
            [rule.next(600, 0.1), rule.next(600, 1e9), rule.next(5000, 1e9)],
            [Some(125), Some(5000), None]
        );
    }
}
