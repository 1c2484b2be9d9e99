//! [`Throttle`]: after wrong passwords, delays the further logins of that host as that user.
//!
//! The wait comes before the password is compared, and covers all connections of the host. Delaying only the
//! error would not slow an attacker down, because a missing reply reveals as much as an error.

use quorate_core::base::{Instant, SortedMap};
use std::time::Duration;

/// This many failures cost nothing. After each further one the wait doubles, from the minimum to the maximum.
const FREE_FAILURES: u32 = 2;
const WAIT_MIN: Duration = Duration::from_millis(25);
const WAIT_MAX: Duration = Duration::from_millis(200);
/// Failures are forgotten this long after the last one.
const KEPT_FOR: Duration = Duration::from_secs(60);
const ENTRIES_MAX: usize = 16 << 10;

/// A hash of a host and a user name.
pub(crate) type Key = [u8; 32];

/// `peer` is `host:port`, or anything else for a Unix socket.
pub(crate) fn key(peer: &str, user: &[u8]) -> Key {
    let host = peer.rsplit_once(':').map_or(peer, |(host, _)| host);
    blake3::Hasher::new().update(host.as_bytes()).update(&[0]).update(user).finalize().into()
}

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// The number of failures, and the time of the last.
    failures: SortedMap<Key, (u32, Instant)>,
}

impl Throttle {
    /// When the next attempt may be made, if not now.
    pub fn closed_until(&self, key: &Key, now: Instant) -> Option<Instant> {
        let (count, last) = self.failures.get(key)?;
        let doublings = count.checked_sub(FREE_FAILURES + 1)?.min(16);
        Some(last.after(WAIT_MAX.min(WAIT_MIN * (1 << doublings)))).filter(|until| now < *until)
    }

    pub fn fail(&mut self, key: Key, now: Instant) {
        // Evict the entries with few failures first, so that a flood of names does not evict the one that is
        // being guessed.
        let mut needed = 1u32;
        while ENTRIES_MAX <= self.failures.len() || 1 < needed && ENTRIES_MAX / 2 < self.failures.len() {
            self.failures.retain(|_, (count, last)| needed < *count && now.since(*last) < KEPT_FOR);
            needed = needed.saturating_mul(2);
        }
        let (count, last) = self.failures.entry(key).or_insert((0, now));
        *count = if now.since(*last) < KEPT_FOR { count.saturating_add(1) } else { 1 };
        *last = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_names_is_bounded_and_does_not_free_the_guessed_one() {
        let (mut throttle, guessed) = (Throttle::default(), key("10.0.0.1:1", b"admin"));
        (0..9).for_each(|_| throttle.fail(guessed, Instant::ZERO));
        (0..2 * ENTRIES_MAX)
            .for_each(|name| throttle.fail(key("10.0.0.1:1", &name.to_le_bytes()), Instant::ZERO));
        assert!(throttle.failures.len() <= ENTRIES_MAX);
        let until = |throttle: &Throttle, peer, now| throttle.closed_until(&key(peer, b"admin"), now);
        assert_eq!(until(&throttle, "10.0.0.1:2", Instant::ZERO), Some(Instant::ZERO.after(WAIT_MAX)));
        assert_eq!(until(&throttle, "10.0.0.2:1", Instant::ZERO), None);
        let later = Instant::ZERO.after(KEPT_FOR);
        throttle.fail(guessed, later);
        assert_eq!(until(&throttle, "10.0.0.1:1", later), None);
    }
}
