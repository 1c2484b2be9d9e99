//! [`Meter`]: the commands, bytes and connections that a user or a class uses on this node. All shards share it.
//!
//! A rate is a token bucket that holds one second's worth, kept as the time at which it is full again. A class shares its rate fairly:
//! once its bucket is empty, it lends another second's worth, but only to clients that have stayed below an equal share.

use quorate_core::base::{Instant, SortedMap, lock};
use quorate_resp::acl::Quota;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

const SECOND: u64 = 1_000_000_000;

/// Whose usage a meter counts. `Group` stands for a class.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Subject {
    User,
    Group,
}

#[derive(Debug)]
pub(crate) struct Meter {
    /// The subject, as errors name it.
    title: String,
    connections: AtomicU64,
    /// Only commands under a rate quota take the lock.
    rates: Mutex<Rates>,
}

/// Counts one connection against a quota of connections, until it is dropped.
#[derive(Debug)]
pub(crate) struct Lease(Arc<Meter>);

impl Lease {
    pub fn is_of(&self, meter: &Arc<Meter>) -> bool {
        Arc::ptr_eq(&self.0, meter)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Each array has the commands first, then the bytes.
#[derive(Debug, Default)]
struct Rates {
    /// The quota that the buckets were filled under.
    limits: [u64; 2],
    buckets: [Bucket; 2],
    /// For each recent client of a class, when it was last seen, and the buckets of its share.
    clients: SortedMap<u64, (Instant, [Bucket; 2])>,
    pruned_at: Instant,
}

/// A token bucket, kept as the time at which it is full again, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
struct Bucket(u64);

impl Bucket {
    /// How long until the bucket is full again, in nanoseconds. At one second it is empty.
    fn debt(self, now: Instant) -> u64 {
        self.0.saturating_sub(now.0)
    }
    fn take(&mut self, nanos: u64, now: Instant) {
        self.0 = self.0.max(now.0).saturating_add(nanos);
    }
}

/// The time that a rate of `limit` per second needs to yield `amount`.
fn cost(amount: u64, limit: u64) -> u64 {
    if limit == 0 { 0 } else { amount.saturating_mul(SECOND).div_ceil(limit) }
}

impl Meter {
    pub fn new(subject: Subject, name: &str) -> Meter {
        let title = format!("{} '{name}'", if subject == Subject::User { "user" } else { "group" });
        Meter { title, connections: AtomicU64::new(0), rates: Mutex::default() }
    }

    /// Adds a lease to a connection's `leases`, unless it has one for this meter or needs none.
    pub fn hold(self: &Arc<Meter>, quota: &Quota, leases: &mut Vec<Lease>) -> Result<(), String> {
        if quota.connections == 0 || leases.iter().any(|lease| lease.is_of(self)) {
            return Ok(());
        }
        let (others, lease) = (self.connections.fetch_add(1, Ordering::Relaxed), Lease(self.clone()));
        if quota.connections <= others {
            return Err(self.error(Quota::CONNECTIONS, quota.connections));
        }
        leases.push(lease);
        Ok(())
    }

    /// Charges one command of this size, or fails and charges nothing. The command may be larger than the
    /// remaining allowance. For a class's meter, `client` identifies the client whose fair share is charged.
    pub fn charge(&self, quota: &Quota, client: Option<u64>, bytes: u64, now: Instant) -> Result<(), String> {
        let Some(mut rates) = self.rates(quota) else { return Ok(()) };
        let Rates { limits, buckets, clients, pruned_at } = &mut *rates;
        if SECOND <= now.0.saturating_sub(pruned_at.0) {
            clients.retain(|_, (seen, _)| now.0.saturating_sub(seen.0) < SECOND);
            *pruned_at = now;
        }
        let sharers = clients.len().max(1) as u64;
        let share = client.map(|client| clients.entry(client).or_default()).map(|(seen, share)| {
            *seen = now;
            share
        });
        for (index, name) in [Quota::COMMANDS, Quota::BYTES].into_iter().enumerate() {
            let may_borrow = share.as_ref().is_some_and(|share| share[index].debt(now) < SECOND);
            if SECOND * (1 + u64::from(may_borrow)) <= buckets[index].debt(now) {
                return Err(self.error(name, limits[index]));
            }
        }
        let costs = [cost(1, limits[0]), cost(bytes, limits[1])];
        buckets.iter_mut().zip(costs).for_each(|(bucket, cost)| bucket.take(cost, now));
        for (bucket, cost) in share.into_iter().flatten().zip(costs) {
            // Cap the debt, so that a client is not penalized for long for using spare capacity.
            bucket.take(cost.saturating_mul(sharers), now);
            bucket.0 = bucket.0.min(now.0 + 2 * SECOND);
        }
        Ok(())
    }

    /// Charges bytes that were sent already. Later commands pay for them.
    pub fn charge_replies(&self, quota: &Quota, bytes: u64, now: Instant) {
        if let Some(mut rates) = self.rates(quota) {
            rates.buckets[1].take(cost(bytes, quota.bytes_per_second), now);
        }
    }

    /// `None` if the quota limits no rate. A change of the quota fills the buckets.
    fn rates(&self, quota: &Quota) -> Option<MutexGuard<'_, Rates>> {
        let limits =
            Some([quota.commands_per_second, quota.bytes_per_second]).filter(|limits| *limits != [0; 2])?;
        let mut rates = lock(&self.rates);
        if rates.limits != limits {
            *rates = Rates { limits, ..Rates::default() };
        }
        Some(rates)
    }

    fn error(&self, name: &str, limit: u64) -> String {
        let cure = if name == Quota::CONNECTIONS { "close a connection" } else { "slow down" };
        format!(
            "QUOTA {} has reached its quota {name}={limit} on this node; this attempt was not executed: {cure}, or raise the quota",
            self.title
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each client, how many commands of `bytes` pass in ten seconds if it sends one every so many milliseconds.
    fn passed<const N: usize>(quota: Quota, subject: Subject, bytes: u64, periods_ms: [u64; N]) -> [u64; N] {
        let (meter, mut passed) = (Meter::new(subject, "a"), [0; N]);
        for ms in 0..10_000u64 {
            for client in (0..N).filter(|client| ms.is_multiple_of(periods_ms[*client])) {
                let id = (subject == Subject::Group).then_some(client as u64);
                passed[client] += u64::from(meter.charge(&quota, id, bytes, Instant(ms * 1_000_000)).is_ok());
            }
        }
        passed
    }

    #[test]
    fn a_flood_gets_its_rate_and_one_second_more() {
        let commands = Quota { commands_per_second: 100, ..Quota::default() };
        assert_eq!(passed(commands, Subject::User, 1, [1]), [1100]);
        assert_eq!(passed(commands, Subject::User, 1, [10]), [1000]);
        let bytes = Quota { bytes_per_second: 1000, ..Quota::default() };
        assert_eq!(passed(bytes, Subject::User, 50, [1]), [220]);
        assert_eq!(passed(bytes, Subject::User, 5000, [1]), [3], "a command may be larger than the bucket");
    }

    #[test]
    fn a_client_below_its_share_of_a_class_loses_nothing_to_floods() {
        let quota = Quota { commands_per_second: 100, ..Quota::default() };
        let [first, second, modest] = passed(quota, Subject::Group, 1, [1, 1, 40]);
        assert_eq!(modest, 250);
        assert!((1050..=1200).contains(&(first + second + modest)), "{first} {second}");
        assert!(300 <= first.min(second), "{first} {second}");
        assert_eq!(passed(quota, Subject::Group, 1, [1]), [1100], "alone it gets the whole rate");
    }
}
