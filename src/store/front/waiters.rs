//! [`Waiters`]: the blocked connections of one front end, by the keys that they wait for. A parked one costs a turn nothing.
//!
//! Connections that compete for the same elements share a *queue*. One change of a key wakes the one of each queue that has waited longest.
//! That change may have added several elements, so a connection that leaves after it was woken wakes the next ones.
//!
//! A connection is in its queues from before its first attempt. A change that finds none of them parked counts as *missed*, and those
//! that were busy then try again instead of parking. So no change goes unnoticed.

use super::hub::Hub;
use quorate_core::base::Instant;
use std::collections::{BTreeMap, BTreeSet};

/// The queue of the connections that take nothing away. A change wakes all of them.
pub(super) const READERS: u64 = 0;
/// How many connections a leaving one wakes. With more than one, a long queue empties in a logarithmic number of rounds.
const SUCCESSORS: usize = 2;

/// The hash of a key, and a number for what its connections wait for.
pub(super) type QueueId = (u64, u64);

/// Why a connection goes on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Wake {
    /// One of its keys has changed.
    Changed,
    /// One may have something for it.
    Maybe,
}

#[derive(Clone, Copy)]
enum Status {
    /// With the sum of its queues' `missed` when it became busy.
    Busy(u64),
    /// Until then.
    Parked(Instant),
    Woken(Wake),
}

struct Waiter {
    /// Rises with each blocking command.
    ticket: u64,
    queues: BTreeSet<QueueId>,
    status: Status,
    /// It was chosen from its queue since it last parked.
    was_chosen: bool,
}

#[derive(Default)]
struct Queue {
    /// The seats by their tickets.
    parked: BTreeMap<u64, u32>,
    members: usize,
    missed: u64,
}

#[derive(Default)]
pub(super) struct Waiters {
    by_seat: BTreeMap<u32, Waiter>,
    queues: BTreeMap<QueueId, Queue>,
    timers: BTreeSet<(Instant, u32)>,
    tickets: u64,
    /// The seats that were woken and have not run since.
    pub woken: Vec<u32>,
}

fn missed(queues: &BTreeMap<QueueId, Queue>, ids: &BTreeSet<QueueId>) -> u64 {
    ids.iter().map(|id| queues[id].missed).sum()
}

impl Waiters {
    pub fn contains(&self, seat: u32) -> bool {
        self.by_seat.contains_key(&seat)
    }
    /// When the first parked connection must go on.
    #[inline]
    pub fn deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Adds a connection as busy.
    pub fn add(&mut self, (hub, shard): (&Hub, u8), seat: u32, queues: BTreeSet<QueueId>) {
        for id in &queues {
            let queue = self.queues.entry(*id).or_default();
            queue.members += 1;
            if queue.members == 1 {
                hub.set_awaited(shard, id.0, true);
            }
        }
        hub.change(|interests| interests.blocked += 1);
        self.tickets += 1;
        let status = Status::Busy(missed(&self.queues, &queues));
        self.by_seat.insert(seat, Waiter { ticket: self.tickets, queues, status, was_chosen: false });
    }

    pub fn remove(&mut self, (hub, shard): (&Hub, u8), seat: u32) {
        self.unpark(seat, Wake::Maybe);
        let Some(waiter) = self.by_seat.remove(&seat) else { return };
        hub.change(|interests| interests.blocked -= 1);
        for id in waiter.queues {
            let queue = self.queues.get_mut(&id).expect("a queue lasts as long as its members");
            queue.members -= 1;
            if queue.members == 0 {
                self.queues.remove(&id);
                hub.set_awaited(shard, id.0, false);
            } else if waiter.was_chosen && id.1 != READERS {
                self.choose(id, SUCCESSORS, Wake::Maybe);
            }
        }
    }

    /// Returns why a connection should go on, and makes it busy. Otherwise it is parked, at most until `until`.
    pub fn poll(&mut self, seat: u32, until: Instant) -> Option<Wake> {
        let waiter = self.by_seat.get_mut(&seat).expect("a blocked connection was added");
        let missed = missed(&self.queues, &waiter.queues);
        let wake = match waiter.status {
            Status::Parked(_) => return None,
            Status::Woken(wake) => wake,
            Status::Busy(before) if before != missed => Wake::Maybe,
            Status::Busy(_) => {
                (waiter.status, waiter.was_chosen) = (Status::Parked(until), false);
                self.timers.insert((until, seat));
                for id in &waiter.queues {
                    self.queues.entry(*id).or_default().parked.insert(waiter.ticket, seat);
                }
                return None;
            }
        };
        waiter.status = Status::Busy(missed);
        Some(wake)
    }

    /// The key with this hash has changed.
    pub fn wake_key(&mut self, hash: u64) {
        let ids: Vec<QueueId> = self.queues.range((hash, 0)..=(hash, u64::MAX)).map(|(id, _)| *id).collect();
        for id in ids {
            self.choose(id, if id.1 == READERS { usize::MAX } else { 1 }, Wake::Changed);
        }
    }
    /// Any key may have changed.
    pub fn wake_all(&mut self) {
        let ids: Vec<QueueId> = self.queues.keys().copied().collect();
        ids.into_iter().for_each(|id| self.choose(id, usize::MAX, Wake::Maybe));
    }
    /// Wakes the connections whose time has come.
    pub fn wake_due(&mut self, now: Instant) {
        while let Some(&(_, seat)) = self.timers.first().filter(|(at, _)| *at <= now) {
            self.unpark(seat, Wake::Maybe);
        }
    }

    /// Wakes the first `count` parked connections of a queue.
    fn choose(&mut self, id: QueueId, count: usize, wake: Wake) {
        let Some(queue) = self.queues.get_mut(&id) else { return };
        let seats: Vec<u32> = queue.parked.values().copied().take(count).collect();
        queue.missed += u64::from(seats.len() < count);
        for seat in seats {
            self.unpark(seat, wake);
            self.by_seat.entry(seat).and_modify(|waiter| waiter.was_chosen = true);
        }
    }

    fn unpark(&mut self, seat: u32, wake: Wake) {
        let Some(waiter) = self.by_seat.get_mut(&seat) else { return };
        let Status::Parked(until) = waiter.status else { return };
        waiter.status = Status::Woken(wake);
        self.timers.remove(&(until, seat));
        for id in &waiter.queues {
            self.queues.entry(*id).or_default().parked.remove(&waiter.ticket);
        }
        self.woken.push(seat);
    }
}
