//! Reconnection backoff. The delay doubles up to a cap and is randomised over its upper half, so that nodes
//! that lost the same peer do not redial in lockstep.

use quorate_core::base::Prng;
use std::time::Duration;

/// The reconnection delays for one peer.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// Creates a backoff whose step grows from `min` to `max`.
    pub fn new(min: Duration, max: Duration) -> Backoff {
        assert!(Duration::ZERO < min);
        assert!(min <= max);
        Backoff { min, max, next: min }
    }
    /// Returns the next delay, which lies between half of the current step and all of it.
    pub fn pause(&mut self, prng: &mut Prng) -> Duration {
        let step = self.next;
        self.next = (step * 2).min(self.max);
        let half = step / 2;
        half + Duration::from_nanos(prng.below(half.as_nanos() as u64 + 1))
    }
    /// Resets the delay to its initial value.
    pub fn reset(&mut self) {
        self.next = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_cap_with_jitter_and_can_be_reset() {
        let mut prng = Prng::from_seed(1);
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        for step in [50, 100, 200, 400, 800, 1000, 1000] {
            let pause = backoff.pause(&mut prng);
            let step = Duration::from_millis(step);
            assert!(step / 2 <= pause && pause <= step, "{pause:?} of {step:?}");
        }
        backoff.reset();
        assert!(backoff.pause(&mut prng) <= Duration::from_millis(50));
    }
}
