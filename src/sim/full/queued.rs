//! A workload of queued writes, and the check that no operation discards a write that only one node has.
//!
//! A node stores a *queued write* locally, answers with a *receipt* (`+DEFERRED`), and later *hands it over*
//! to the key's group.

use super::inspect::{Waiter, encode, id};
use super::members::member_id;
use super::world::World;
use crate::violation::hold;
use quorate_catalog::Class;
use quorate_core::base::{ReadMode, SortedMap};
use quorate_front::shared::network_split::Write;
use quorate_replica::identity::members::plan::has_left;
use std::sync::{Arc, OnceLock};

/// Once the faults end, every node that still has its files hands over its eventual and queued writes, also after its removal.
const HANDED_OVER: &str = "local writes are handed over";
/// Each write with a receipt has run, once and after the earlier ones for its key. One without a receipt has run at most once.
const QUEUED_WRITES: &str = "queued writes run once";

const KEYS_PER_NODE: u64 = 4;

struct Queued {
    node: usize,
    number: usize,
    reply: Arc<OnceLock<Vec<u8>>>,
}

/// The writes by key. Each appends its number.
#[derive(Default)]
pub(super) struct QueuedWrites {
    by_key: SortedMap<String, Vec<Queued>>,
    count: usize,
    /// Whether a write may have two keys. A resize may separate them, which is allowed only while the class
    /// is not Byzantine-tolerant. Only a scripted scenario can guarantee that.
    pub allows_pairs: bool,
}

impl QueuedWrites {
    /// Whether the node has ever queued a write.
    pub fn were_made_at(&self, node: usize) -> bool {
        self.by_key.values().flatten().any(|write| write.node == node)
    }
}

impl World {
    /// Queues an `APPEND`, or an `MSET` whose keys a resize may separate.
    pub(super) fn queue_write(&mut self, node: usize, class: &Class) {
        let Some(routes) = self.routes(node).filter(|routes| !routes.front_ends.is_removed()) else { return };
        let (number, prefix) = (self.queued.count, &class.prefix);
        let group_of = |key: &String| routes.router.group_of(key.as_bytes());
        let pair = [0, 1].map(|half| format!("{prefix}pair{number}.{half}"));
        let (keys, command) =
            if self.queued.allows_pairs && number % 4 == 3 && group_of(&pair[0]) == group_of(&pair[1]) {
                (pair.to_vec(), format!("MSET {} {number}, {} {number},", pair[0], pair[1]))
            } else {
                let key = format!("{prefix}queued{node}.{}", self.prng.below(KEYS_PER_NODE));
                (vec![key.clone()], format!("APPEND {key} {number},"))
            };
        self.say_of(node, format_args!("< queue: {command}"));
        let (group, user, command) = (group_of(&keys[0]), b"default".to_vec(), encode(&[&command]).into());
        let reply =
            routes.front_ends.queue_write(Write { group, user, credentials: 0, version: None, command });
        for key in keys {
            self.queued.by_key.entry(key).or_default().push(Queued { node, number, reply: reply.clone() });
        }
        self.queued.count += 1;
        self.turn(node);
    }

    /// Whether a node may have writes that no member has, and must still hand them over.
    pub(super) fn is_handing_over(&self, node: usize) -> bool {
        let Some(instance) = &self.nodes[node].instance else { return !self.is_out(id(node)) };
        let has_left = has_left(member_id(id(node)), self.members.newest());
        let queued = instance.directory.routes().latest().front_ends.split_state().queued();
        let is_waiting =
            has_left && instance.directory.has_local_writes() || instance.directory.latest().is_withholding();
        (0 < queued || is_waiting) && !self.is_byzantine(node)
    }

    /// Waits until every node has handed over its writes. Call it after the faults.
    pub(super) fn await_handovers(&mut self, seconds_max: u64) {
        for waited in 0.. {
            let Some(node) = (0..self.nodes.len()).find(|node| self.is_handing_over(*node)) else { break };
            hold!(
                HANDED_OVER,
                waited < seconds_max,
                "node {} keeps its writes\n{}",
                node + 1,
                self.standing()
            );
            self.run_for(1000);
        }
    }

    /// Reads every key at the node `reader`, and checks that its queued writes ran once and in order.
    pub(super) fn check_queued_writes(&mut self, reader: usize) {
        let (writes, lost) = (std::mem::take(&mut self.queued.by_key), self.members.stranded);
        for (key, writes) in &writes {
            let value = self.read_until_answered(reader, key);
            let found =
                Vec::from_iter(value.split_terminator(',').filter_map(|number| number.parse::<usize>().ok()));
            hold!(QUEUED_WRITES, found.is_sorted_by(|a, b| a < b), "{key} is {value}");
            for Queued { node, number, reply } in writes.iter().filter(|it| !lost.contains(id(it.node))) {
                let has_receipt = reply.get().is_some_and(|reply| reply.starts_with(b"+DEFERRED"));
                let is_excused =
                    !has_receipt || self.is_byzantine(*node) || self.outside[*node].is_rolled_back;
                hold!(
                    QUEUED_WRITES,
                    found.contains(number) || is_excused,
                    "{key} is {value}, and lacks {number}"
                );
            }
        }
        self.queued.by_key = writes;
    }

    fn read_until_answered(&mut self, node: usize, key: &str) -> String {
        for waited in 0.. {
            if waited % 100 == 0
                && let Some(group) = self.routes(node).map(|routes| routes.router.group_of(key.as_bytes()))
            {
                self.submit(
                    (node, group),
                    &[&format!("GET {key}")],
                    Some(ReadMode::Linearizable),
                    Waiter::Scenario,
                );
            }
            if let Some(Ok(mut replies)) =
                self.calls.last.take().filter(|it| it.as_ref().is_ok_and(|it| !it[0].starts_with('-')))
            {
                return replies.swap_remove(0);
            }
            hold!(QUEUED_WRITES, waited < 6000, "{key} cannot be read\n{}", self.standing());
            self.run_for(10);
        }
        unreachable!("the loop ends by a reply or a violation")
    }
}
