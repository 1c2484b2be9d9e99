//! [`Waiters`]: the blocked connections of one front end, and the timers of those that are parked. A *parked* connection does not run until it is woken or its timer expires, so it costs the event loop nothing.
//!
//! Blocked reads take nothing away, so a change of a key wakes all of them. They are listed here before the
//! command is first tried, so no change goes unnoticed. Blocked pops are woken one at a time, in order
//! (`hub::Queues`).

use crate::shared::census::Interruption;
use crate::shared::hub::Hub;
use quorate_core::base::{Instant, SortedMap, SortedSet};

#[derive(Default)]
struct Waiter {
    /// The hashes of a read's keys.
    keys: SortedSet<u64>,
    /// One of the keys has changed since the last `take_change`.
    has_changed: bool,
    /// Whether the client is reported as blocked. That begins only once the store has found nothing for it,
    /// so any command that is sent after seeing the report is ordered after the blocked one.
    is_shown: bool,
    interruption: Option<Interruption>,
}

#[derive(Default)]
pub(crate) struct Waiters {
    by_conn: SortedMap<u32, Waiter>,
    /// Pairs of a key's hash and a connection whose read waits for that key.
    by_key: SortedSet<(u64, u32)>,
    /// Invariant: `parked` and `timers` have the same pairs.
    parked: SortedMap<u32, Instant>,
    timers: SortedSet<(Instant, u32)>,
    /// The connections that were woken and have not run since.
    pub woken: Vec<u32>,
}

impl Waiters {
    pub fn is_shown(&self, conn_id: u32) -> bool {
        self.by_conn.get(&conn_id).is_some_and(|waiter| waiter.is_shown)
    }
    /// When the first parked connection must go on.
    #[inline]
    pub fn deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    pub fn add(&mut self, (hub, shard): (&Hub, u8), conn_id: u32, keys: SortedSet<u64>) {
        for key in &keys {
            self.by_key.insert((*key, conn_id));
            hub.set_awaited(shard, *key, true);
        }
        hub.change(|interests| interests.blocking += 1);
        self.by_conn.insert(conn_id, Waiter { keys, ..Waiter::default() });
    }

    /// Starts reporting the client as blocked.
    pub fn show(&mut self, hub: &Hub, conn_id: u32) {
        if let Some(waiter) = self.by_conn.get_mut(&conn_id).filter(|waiter| !waiter.is_shown) {
            waiter.is_shown = true;
            hub.interests().blocked += 1;
        }
    }

    /// Tells a blocked client to stop waiting. Returns false if it is not blocked, or has been told before.
    pub fn interrupt(&mut self, conn_id: u32, how: Interruption) -> bool {
        let waiter = self.by_conn.get_mut(&conn_id).filter(|it| it.is_shown && it.interruption.is_none());
        let Some(waiter) = waiter else { return false };
        waiter.interruption = Some(how);
        if self.parked.contains_key(&conn_id) {
            self.park(conn_id, Instant(0));
        }
        true
    }
    pub fn interruption(&self, conn_id: u32) -> Option<Interruption> {
        self.by_conn.get(&conn_id)?.interruption
    }

    pub fn remove(&mut self, (hub, shard): (&Hub, u8), conn_id: u32) {
        self.unpark(conn_id);
        let Some(waiter) = self.by_conn.remove(&conn_id) else { return };
        hub.change(|interests| {
            interests.blocking -= 1;
            interests.blocked -= usize::from(waiter.is_shown);
        });
        for key in waiter.keys {
            self.by_key.remove(&(key, conn_id));
            hub.set_awaited(shard, key, false);
        }
    }

    /// Whether a key of this read has changed since the last call.
    pub fn take_change(&mut self, conn_id: u32) -> bool {
        self.by_conn.get_mut(&conn_id).is_some_and(|waiter| std::mem::take(&mut waiter.has_changed))
    }

    /// The connection runs again when it is woken, and at the latest at `until`.
    pub fn park(&mut self, conn_id: u32, until: Instant) {
        self.unpark(conn_id);
        self.parked.insert(conn_id, until);
        self.timers.insert((until, conn_id));
    }

    pub fn wake(&mut self, conn_id: u32) {
        if self.unpark(conn_id) {
            self.woken.push(conn_id);
        }
    }
    /// Wakes the blocked reads of the key with this hash, or all of them for `None`.
    pub fn wake_readers(&mut self, key: Option<u64>) {
        let readers = self.by_key.range((key.unwrap_or(0), 0)..=(key.unwrap_or(u64::MAX), u32::MAX));
        for conn_id in Vec::from_iter(readers.map(|(_, conn_id)| *conn_id)) {
            self.by_conn.entry(conn_id).and_modify(|waiter| waiter.has_changed = true);
            self.wake(conn_id);
        }
    }
    /// Wakes the connections whose time has come.
    pub fn wake_due(&mut self, now: Instant) {
        while let Some(&(_, conn_id)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.wake(conn_id);
        }
    }

    fn unpark(&mut self, conn_id: u32) -> bool {
        self.parked.remove(&conn_id).is_some_and(|until| self.timers.remove(&(until, conn_id)))
    }
}
