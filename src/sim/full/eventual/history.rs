//! [`History`] records what clients have written to some keys of an eventually consistent group, and checks a
//! replica against that. It does not use the replica's own metadata for merging, such as versions and
//! tombstones.
//!
//! Each batch first reads a set and then adds its own number to it. The set therefore shows which operations
//! a replica has, and the reply shows which ones an operation has seen.

use crate::full::inspect::read;
use crate::violation::hold;
use quorate_core::base::{GroupId, NodeId, NodeSet, SortedMap, SortedSet};
use quorate_store::Store;

/// A replica that shows a write also shows every write that this write has seen.
const CAUSALITY: &str = "eventual-causality";
/// A replica's values follow from the writes that it has, whatever their order. So deleted values stay deleted.
const MERGE: &str = "eventual-merge";

/// A set of operations, as bits.
pub(in crate::full) type Operations = u64;

/// A string, a counter, a field or a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Target {
    String(u64),
    Counter(u64),
    Field(u64),
    Member(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Effect {
    /// The value is the operation's number.
    Write,
    Add(i64),
    Remove,
}

#[derive(Clone)]
pub(in crate::full) struct History {
    pub group: GroupId,
    /// The key of the set, and the prefix of all others.
    pub prefix: String,
    /// What each operation has seen; `None` unless it was acknowledged.
    pub(super) seen: Vec<Option<Operations>>,
    /// The operations that may have arrived after their node's removal.
    pub(super) late: Operations,
    /// For each node, the operations that it had before any other node.
    origins: SortedMap<NodeId, Operations>,
    effects: SortedMap<Target, Vec<(usize, Effect)>>,
}

pub(super) fn parse(members: &str) -> Operations {
    members.split_whitespace().map(|number| 1 << number.parse::<u32>().expect("an operation's number")).sum()
}

pub(super) fn has(operations: Operations, number: usize) -> bool {
    operations >> number & 1 == 1
}

impl History {
    pub(super) fn new(group: GroupId, prefix: String) -> History {
        History {
            group,
            prefix,
            seen: Vec::new(),
            late: 0,
            origins: SortedMap::new(),
            effects: SortedMap::new(),
        }
    }
    pub(super) fn is_full(&self) -> bool {
        self.seen.len() == Operations::BITS as usize
    }
    pub(super) fn push(&mut self, effects: Vec<(Target, Effect)>) {
        for (target, effect) in effects {
            self.effects.entry(target).or_default().push((self.seen.len(), effect));
        }
        self.seen.push(None);
    }
    pub fn acknowledged(&self) -> Operations {
        self.seen.iter().enumerate().map(|(number, seen)| Operations::from(seen.is_some()) << number).sum()
    }
    /// The operations that were first seen at one of these nodes.
    pub fn written_at(&self, nodes: NodeSet) -> Operations {
        self.origins.iter().filter(|(node, _)| nodes.contains(**node)).map(|(_, own)| own).sum()
    }
    pub(super) fn note_shown(&mut self, node: NodeId, shown: Operations) {
        let known: Operations = self.origins.values().sum();
        *self.origins.entry(node).or_default() |= shown & !known;
    }

    /// Checks a replica that had the operations `before` at its last check, and returns those that it has now.
    pub fn check(&self, name: &str, store: &mut Store, before: Operations) -> Operations {
        if read(store, &format!("SCARD {}", self.prefix)).parse() == Ok(before.count_ones()) {
            return before;
        }
        let shown = parse(&read(store, &format!("SMEMBERS {}", self.prefix)));
        for (number, seen) in self.seen.iter().enumerate().filter(|(number, _)| has(shown, *number)) {
            let lacking = seen.unwrap_or(0) & !shown;
            hold!(
                CAUSALITY,
                lacking == 0,
                "{name} shows operation {number} of {} without its causes {lacking:#b}",
                self.prefix
            );
        }
        for (target, effects) in &self.effects {
            if effects.iter().any(|(number, _)| has(shown & !before, *number))
                && let Some((command, allowed)) = self.expect(*target, effects, shown)
            {
                let found = read(store, &command);
                hold!(MERGE, allowed.contains(&found), "{command} at {name} is {found}, not in {allowed:?}");
            }
        }
        shown
    }

    fn has_seen(&self, later: usize, earlier: usize) -> bool {
        self.seen[later].is_some_and(|seen| has(seen, earlier))
    }

    /// The command that reads a target, and its legal replies at a replica with the operations `shown`.
    /// Returns `None` if one of the target's operations was not acknowledged, because what it has seen is
    /// then unknown.
    fn expect(
        &self,
        target: Target,
        effects: &[(usize, Effect)],
        shown: Operations,
    ) -> Option<(String, Vec<String>)> {
        let known = || effects.iter().copied().filter(|(number, _)| has(shown, *number));
        known().try_for_each(|(number, _)| self.seen[number].map(drop))?;
        let is_overwritten = |number| {
            known().any(|(other, effect)| !matches!(effect, Effect::Add(_)) && self.has_seen(other, number))
        };
        let live: Vec<_> = known()
            .filter(|(number, effect)| *effect != Effect::Remove && !is_overwritten(*number))
            .collect();
        let register = || {
            let may_lose = |number| {
                known().any(|(other, effect)| effect == Effect::Remove && !self.has_seen(number, other))
            };
            let may_be_deleted = live.iter().all(|(number, _)| may_lose(*number));
            live.iter()
                .map(|(number, _)| number.to_string())
                .chain(may_be_deleted.then(|| "nil".into()))
                .collect()
        };
        let prefix = &self.prefix;
        Some(match target {
            Target::String(key) => (format!("GET {prefix}s{key}"), register()),
            Target::Field(field) => (format!("HGET {prefix}hash {field}"), register()),
            Target::Member(member) => {
                (format!("SISMEMBER {prefix}set {member}"), vec![u8::from(!live.is_empty()).to_string()])
            }
            Target::Counter(key) => {
                // An increment that arrived after its node's removal can count as overwritten by a deletion
                // that has not seen it.
                let optional =
                    if known().any(|(_, effect)| effect == Effect::Remove) { self.late } else { 0 };
                let mut sums = SortedSet::from([None::<i64>]);
                for (number, effect) in live {
                    let by = if let Effect::Add(by) = effect { by } else { 0 };
                    let added = Vec::from_iter(sums.iter().map(|sum| Some(sum.unwrap_or(0) + by)));
                    sums.retain(|_| has(optional, number));
                    sums.extend(added);
                }
                let show = |sum: Option<i64>| sum.map_or("nil".into(), |sum| sum.to_string());
                (format!("GET {prefix}c{key}"), sums.into_iter().map(show).collect())
            }
        })
    }
}
