//! The clients of eventually consistent groups, and their checks. After each turn, `history` checks a replica
//! for causality and for the values that its writes imply. After the faults, the replicas must converge,
//! quiesce, keep no tombstone, and have all acknowledged writes.
//!
//! A *dot* identifies a write by its node and a counter. An *update* carries writes to the other replicas. A
//! *renewal* extends or removes a key's time to live.

mod history;

pub(super) use history::{History, Operations};

use super::counters::key_in;
use super::inspect::{Waiter, id, read};
use super::world::World;
use crate::violation::{fail, hold};
use history::{Effect, Target};
use quorate_core::base::{Digest, GroupId, NodeSet, Prng, SortedMap, SortedSet};
use quorate_core::machine::Applier;
use quorate_core::wire::crdt::{Dot, Message, Packet};
use quorate_store::CrdtStatistics;
use quorate_store::{Keyspace, Store};
use std::borrow::Borrow;

/// Without faults, all replicas get all writes, become equal, collect their tombstones and stop sending.
const CONVERGENCE: &str = "eventual-convergence";
const MERGE: &str = "eventual-merge";
/// A key whose renewal was acknowledged outlives its earlier deadline.
const RENEWAL: &str = "renewed keys stay";

const STRINGS: u64 = 6;
const ELEMENTS: u64 = 3;
const SHORT_TTL_MS_MAX: u64 = 1000;
/// Longer than any run.
const LONG_TTL_MS: u64 = 86_400_000;
const CONVERGENCE_SECONDS_MAX: u64 = 120;

pub(super) struct Call {
    history: usize,
    number: usize,
    /// The key that it renews.
    renews: Option<String>,
}

#[derive(Default)]
pub(super) struct Eventual {
    pub histories: Vec<History>,
    /// By node and history: the applied slot and the operations at the last check.
    checked: SortedMap<(usize, usize), (u64, Operations)>,
    /// The digest of each update that was sent, by group and the dot of its last write.
    updates: SortedMap<(GroupId, Dot), Digest>,
    /// Each group's key that is about to expire.
    pub expiring: SortedMap<GroupId, String>,
    /// The renewed keys, each with the history and the operation number of its renewal.
    pub renewed: Vec<(usize, usize, String)>,
    /// The nodes whose removal may have warned of unreplicated writes.
    pub abandoned: NodeSet,
    /// The nodes that have rebuilt a replica.
    rebuilt: NodeSet,
}

impl Eventual {
    /// Whether these nodes have a write that no other has.
    pub fn is_only_at(&self, nodes: NodeSet) -> bool {
        self.histories.iter().enumerate().any(|(number, history)| {
            let others =
                self.checked.iter().filter(|((node, of), _)| *of == number && !nodes.contains(id(*node)));
            others.fold(history.written_at(nodes), |only, (_, (_, shown))| only & !*shown) != 0
        })
    }

    /// Handles the replies to a batch of `write_eventual`: records which operations it has seen, and a
    /// successful renewal.
    pub fn answer(&mut self, Call { history, number, renews }: Call, replies: &[String]) {
        let [seen, added, reply] = replies else { return };
        if added == "1" {
            self.histories[history].seen[number] = Some(history::parse(seen));
            self.renewed.extend(renews.filter(|_| reply == "1").map(|key| (history, number, key)));
        }
    }
}

pub(super) fn statistics(store: &Store) -> CrdtStatistics {
    let applier: &Applier<Keyspace> = store.borrow();
    applier.machine().merge_statistics().expect("the group is eventual")
}

/// Draws a write. Returns the command and its effects, from which the expected values are computed.
fn draw_write(prng: &mut Prng, prefix: &str, number: usize) -> (String, Vec<(Target, Effect)>) {
    let (key, element, by) = (prng.below(STRINGS), prng.below(ELEMENTS), prng.below(9) as i64 - 2);
    let all =
        |target: fn(u64) -> Target| (0..ELEMENTS).map(|element| (target(element), Effect::Remove)).collect();
    let (counter, member, field) =
        (Target::Counter(key % 2), Target::Member(element), Target::Field(element));
    match prng.below(24) {
        0..=3 => (format!("SET {prefix}s{key} {number}"), vec![(Target::String(key), Effect::Write)]),
        4 | 5 => (format!("DEL {prefix}s{key}"), vec![(Target::String(key), Effect::Remove)]),
        6..=8 => (format!("INCRBY {prefix}c{} {by}", key % 2), vec![(counter, Effect::Add(by))]),
        9 => (format!("DEL {prefix}c{}", key % 2), vec![(counter, Effect::Remove)]),
        10 | 11 => (format!("SADD {prefix}set {element}"), vec![(member, Effect::Write)]),
        12 => (format!("SREM {prefix}set {element}"), vec![(member, Effect::Remove)]),
        13 | 14 => (format!("HSET {prefix}hash {element} {number}"), vec![(field, Effect::Write)]),
        15 => (format!("HDEL {prefix}hash {element}"), vec![(field, Effect::Remove)]),
        16 if key < STRINGS / 2 => (format!("DEL {prefix}set"), all(Target::Member)),
        16 => (format!("DEL {prefix}hash"), all(Target::Field)),
        _ => (draw_mixed(prng, &format!("{prefix}m{}", key % 2), number), Vec::new()),
    }
}

/// Any write, on a key whose types and deadlines conflict. Such keys are checked only for convergence.
fn draw_mixed(prng: &mut Prng, key: &str, number: usize) -> String {
    let element = prng.below(2);
    let millis = if prng.chance(1, 2) { 1 + prng.below(SHORT_TTL_MS_MAX) } else { LONG_TTL_MS };
    match prng.below(13) {
        0 => format!("SET {key} {number}"),
        1 => format!("SET {key} text PX {millis}"),
        2 => format!("CONFLICT.RESOLVE {key} 0 {number}"),
        3 => format!("INCR {key}"),
        4 => format!("HSET {key} {element} {number}"),
        5 => format!("HINCRBY {key} {element} 3"),
        6 => format!("HDEL {key} {element}"),
        7 => format!("SADD {key} {element}"),
        8 => format!("SREM {key} {element}"),
        9 => format!("PEXPIRE {key} {millis}"),
        10 => format!("PERSIST {key}"),
        _ => format!("DEL {key}"),
    }
}

/// The client-visible state of each key.
fn contents(store: &mut Store) -> SortedMap<String, [String; 5]> {
    let keys = read(store, "KEYS *");
    let reads = ["TYPE #", "CONFLICT.LIST #", "SMEMBERS #", "PEXPIRETIME #", "HMGET # 0 1 2"];
    keys.split_whitespace()
        .map(|key| (key.into(), reads.map(|it| read(store, &it.replace('#', key)))))
        .collect()
}

impl World {
    /// Sends a random write to an eventual group.
    pub(super) fn write_eventual(&mut self, node: usize, group: GroupId) {
        let Some(known) = self.group(node, group) else { return };
        let (Eventual { histories, expiring, .. }, prng) = (&mut self.eventual, &mut self.prng);
        let history =
            histories.iter().position(|it| it.group == group && !it.is_full()).unwrap_or_else(|| {
                histories
                    .push(History::new(group, key_in(&known.class, group, &histories.len().to_string())));
                histories.len() - 1
            });
        let (prefix, number) = (histories[history].prefix.clone(), histories[history].seen.len());
        let renews = prng.chance(1, 3).then(|| expiring.remove(&group)).flatten();
        let (command, effects) = match &renews {
            Some(key) if prng.chance(1, 2) => (format!("PERSIST {key}"), Vec::new()),
            Some(key) => (format!("PEXPIRE {key} {LONG_TTL_MS}"), Vec::new()),
            None if prng.chance(1, 6) => {
                expiring.insert(group, format!("{prefix}e{number}"));
                (format!("SET {prefix}e{number} 1 PX {}", 1 + prng.below(SHORT_TTL_MS_MAX)), Vec::new())
            }
            None => draw_write(prng, &prefix, number),
        };
        // Some batches are too long for the mirror of the log, so that damage can destroy them.
        let repeats = if 0 < self.swarm.damage && prng.chance(1, 2) { 200 } else { 1 };
        let add = format!("SADD {prefix}{}", format!(" {number}").repeat(repeats));
        histories[history].push(effects);
        let commands: [&str; 3] = [&format!("SMEMBERS {prefix}"), &add, &command];
        self.submit((node, group), &commands, None, Waiter::Eventual(Call { history, number, renews }));
    }

    /// Runs the checks after a turn of `node`, in which its stores produced `packets`.
    pub(super) fn check_merges(&mut self, node: usize, packets: &[(GroupId, Packet)]) {
        let mut eventual = std::mem::take(&mut self.eventual);
        for group in SortedSet::from_iter(eventual.histories.iter().map(|it| it.group)) {
            // A rebuilding replica reuses the dots of its lost writes.
            if self.store(node, group).is_some_and(|store| store.is_rebuilding()) {
                eventual.updates.retain(|(own, dot), _| (*own, dot.node) != (group, id(node)));
                eventual.abandoned.insert(id(node));
                eventual.rebuilt.insert(id(node));
            }
        }
        // After a restart, replaying the log must produce each update exactly as before, because some
        // replicas have the original.
        for (group, Packet(body)) in packets {
            if let Some(Message::Update(update)) = Message::decode(body.bytes()) {
                let first = eventual.updates.entry((*group, update.last)).or_insert(body.digest());
                // A rebuilt replica reuses the dots that no member has merged from it.
                let mut others = (0..self.nodes.len()).filter(|other| *other != node);
                let is_merged = |other| self.store(other, *group).is_some_and(|it| it.has_write(update.last));
                if *first != body.digest() && eventual.rebuilt.contains(id(node)) && !others.any(is_merged) {
                    *first = body.digest();
                }
                hold!(MERGE, *first == body.digest(), "two different updates end at {:?}", update.last);
            }
        }
        let late = eventual.abandoned.or(self.members.evicted);
        for (number, history) in eventual.histories.iter_mut().enumerate() {
            history.late = history.written_at(late);
            let (applied, shown) = eventual.checked.entry((node, number)).or_default();
            if let Some(store) = self.store(node, history.group).filter(|it| it.applied().0 != *applied) {
                (*applied, *shown) =
                    (store.applied().0, history.check(&format!("node {}", node + 1), store, *shown));
                history.note_shown(id(node), *shown);
            }
        }
        self.eventual = eventual;
    }

    /// Runs until the replicas on these nodes have converged, and checks them.
    pub(super) fn converge(&mut self, group: GroupId, nodes: &[usize]) {
        for waited in 0.. {
            self.run_for(1000);
            match self.compare_replicas(group, nodes) {
                Ok(()) => break,
                Err(why) if CONVERGENCE_SECONDS_MAX < waited => {
                    fail(CONVERGENCE, format_args!("group {group}: {why}"))
                }
                Err(_) => (),
            }
        }
        let eventual = std::mem::take(&mut self.eventual);
        let stranded = self.members.stranded.or(eventual.rebuilt).or(self.byzantine);
        for &node in nodes {
            let (store, name) =
                (self.store(node, group).expect("it was compared"), format!("node {}", node + 1));
            store.check();
            for (at, history) in eventual.histories.iter().enumerate().filter(|(_, it)| it.group == group) {
                let shown = history.check(&name, store, 0);
                let lost = history.acknowledged() & !shown & !history.written_at(stranded);
                hold!(
                    CONVERGENCE,
                    lost == 0,
                    "the acknowledged operations {lost:#b} of {} are lost",
                    history.prefix
                );
                for (.., key) in eventual
                    .renewed
                    .iter()
                    .filter(|(of, number, _)| *of == at && history::has(shown, *number))
                {
                    hold!(RENEWAL, read(store, &format!("GET {key}")) == "1", "{name} has lost {key}");
                }
            }
        }
        self.eventual = eventual;
    }

    fn compare_replicas(&mut self, group: GroupId, nodes: &[usize]) -> Result<(), String> {
        if let Some(node) = nodes.iter().find(|node| self.is_awake(**node, group)) {
            return Err(format!("node {} is still busy", node + 1));
        }
        let mut first = None;
        for &node in nodes {
            let store = self.store(node, group).ok_or(format!("node {} has no state", node + 1))?;
            if let tombstones @ 1.. = statistics(store).tombstones {
                return Err(format!("node {} keeps {tombstones} tombstones", node + 1));
            }
            let own = contents(store);
            let first = &*first.get_or_insert_with(|| own.clone());
            if let Some(key) = own.keys().chain(first.keys()).find(|key| own.get(*key) != first.get(*key)) {
                return Err(format!(
                    "{key} is {:?} at node {}, and {:?}",
                    own.get(key),
                    node + 1,
                    first.get(key)
                ));
            }
        }
        Ok(())
    }
}
