//! A workload with one counter per group, which clients increment, and read in every read mode. The counter's
//! value orders the group's states, so each reply is checked at once: writes, linearizable reads and lease
//! reads for linearizability, and bounded reads for their bound.

use super::inspect::Waiter;
use super::world::World;
use crate::check::linearizability::Linearizability;
use crate::check::staleness::Staleness;
use quorate_catalog::{Class, key_slot};
use quorate_core::base::{GroupId, Instant, ReadMode, Slot, SortedMap};
use quorate_core::wire::hop::Failure;
use std::time::Duration;

/// The index of writes in the arrays of [`Answers`]. Reads have the index of their mode.
pub(super) const WRITE: usize = ReadMode::NAMES.len();

/// A request that awaits its reply.
pub(super) struct Call {
    node: usize,
    group: GroupId,
    /// `None` for a write.
    mode: Option<ReadMode>,
    began: u64,
    /// The least value that the call must see.
    min_seen: Slot,
}

/// How one node has answered for one group.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Answers {
    /// The numbers of calls that were served.
    pub served: [u64; WRITE + 1],
    /// The calls that were answered without any simulated time passing.
    pub at_once: [u64; WRITE + 1],
    /// When the newest served call began.
    pub began: [u64; WRITE + 1],
    /// The reads that were refused because the replica was too stale.
    pub refused_stale: u64,
}

/// One group's counter and its checkers. They take the counter's value as a slot.
#[derive(Default)]
pub(super) struct Counter {
    pub key: String,
    pub order: Linearizability,
    staleness: Staleness,
    pub write_times: Vec<Duration>,
}

#[derive(Default)]
pub(super) struct Counters {
    pub groups: SortedMap<GroupId, Counter>,
    answers: SortedMap<(usize, GroupId), Answers>,
}

/// Returns a key that belongs to `group` of a class. It has a hash tag, so it stays in that group with any
/// suffix.
pub(super) fn key_in(class: &Class, group: GroupId, name: &str) -> String {
    let mut keys = (0..u16::MAX).map(|number| format!("{}{{{name}.{number}}}", class.prefix));
    keys.find(|key| class.group_of_slot(key_slot(key.as_bytes())) == group).expect("the group has slots")
}

impl Counters {
    pub fn answers(&self, node: usize, group: GroupId) -> Answers {
        self.answers.get(&(node, group)).copied().unwrap_or_default()
    }

    pub fn answer(&mut self, call: &Call, result: Result<Vec<String>, Failure>, now: u64) {
        let answers = self.answers.entry((call.node, call.group)).or_default();
        answers.refused_stale += u64::from(result == Err(Failure::Stale));
        let Some(replies) = result.ok().filter(|replies| !replies[0].starts_with("-TRYAGAIN the keys "))
        else {
            return;
        };
        let value = Slot(match &*replies[0] {
            "nil" => 0,
            reply => reply.parse().unwrap_or_else(|_| panic!("a counter is answered with {reply}")),
        });
        let counter = self.groups.entry(call.group).or_default();
        if call.mode.is_some_and(ReadMode::allows_stale) {
            counter.staleness.read(call.min_seen, value);
        }
        if call.mode.is_some() {
            counter.order.read(call.min_seen, value);
        } else {
            counter.order.wrote(call.min_seen, value);
            counter.write_times.push(Duration::from_nanos(now - call.began));
        }
        counter.staleness.show(Instant(now), value);
        let kind = call.mode.map_or(WRITE, ReadMode::index);
        answers.served[kind] += 1;
        answers.at_once[kind] += u64::from(call.began == now);
        answers.began[kind] = answers.began[kind].max(call.began);
    }
}

impl World {
    /// Reads a group's counter at a node, or increments it if there is no mode. The counter outlives a resize of its group.
    pub(super) fn count(&mut self, node: usize, group: GroupId, mode: Option<ReadMode>) {
        let Some(routes) = self.routes(node) else { return };
        if !self.counters.groups.contains_key(&group) {
            let Some(class) =
                self.common.config.catalog().whole_of(group.0).or(routes.router.class_with(group).cloned())
            else {
                return;
            };
            self.counters.groups.insert(
                group,
                Counter { key: key_in(&class, group, &format!("count{group}")), ..Counter::default() },
            );
        }
        let counter = self.counters.groups.entry(group).or_default();
        let owner = routes.router.group_of(counter.key.as_bytes());
        let min_seen = match mode {
            None | Some(ReadMode::Linearizable | ReadMode::Lease) => counter.order.invoked(),
            Some(ReadMode::Bounded(bound) | ReadMode::Degrade(bound)) => {
                counter.staleness.invoked(Instant(self.now), bound)
            }
            Some(ReadMode::Local) => Slot::ZERO,
        };
        let command = format!("{} {}", if mode.is_some() { "GET" } else { "INCR" }, counter.key);
        let call = Call { node, group, mode, began: self.now, min_seen };
        // Nothing is promised to the clients of a Byzantine node.
        let waiter = if self.is_byzantine(node) { Waiter::Nobody } else { Waiter::Counter(call) };
        self.submit((node, owner), &[&command], mode, waiter);
    }
}
