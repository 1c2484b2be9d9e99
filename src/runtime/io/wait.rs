//! Blocks a thread until a condition holds, by polling it. Async code uses `poll` and `wait_until` of `sync::env` instead.

use std::time::{Duration, Instant};

/// Calls `look` until its result `is_final` or `within` has passed, and returns the last result. It looks at least once, and sleeps for
/// `pause` between two looks.
pub fn poll<T>(
    within: Duration,
    pause: Duration,
    mut look: impl FnMut() -> T,
    is_final: impl Fn(&T) -> bool,
) -> T {
    let began = Instant::now();
    loop {
        let result = look();
        if is_final(&result) || within <= began.elapsed() {
            return result;
        }
        std::thread::sleep(pause);
    }
}

/// Like [`poll`], for a plain condition. Returns whether it came to hold in time.
pub fn until(within: Duration, pause: Duration, holds: impl FnMut() -> bool) -> bool {
    poll(within, pause, holds, |has_held| *has_held)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_ends_with_a_final_result_or_at_the_deadline() {
        let mut looks = 1..;
        assert_eq!(poll(Duration::MAX, Duration::ZERO, || looks.next(), |look| *look == Some(3)), Some(3));
        assert_eq!(poll(Duration::ZERO, Duration::MAX, || looks.next(), |_| false), Some(4));
        assert!(!until(Duration::from_millis(2), Duration::from_millis(1), || false));
    }
}
