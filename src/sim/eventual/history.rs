//! [`History`]: what clients have written, and the checks of a replica against it. It knows nothing of dots, versions or tombstones.
//!
//! Each batch also sets its node's *marker* key to the operation's number. So the markers that a replica shows say which operations it
//! has, and the markers that an operation's node showed before it say what the operation has seen.

use super::cluster::read;
use crate::violation::hold;
use quorate_core::base::{Digest, Origin};
use quorate_core::wire::Entry;
use quorate_core::wire::crdt::{Dot, LANE, Message, Packet};
use quorate_store::Store;
use std::collections::BTreeMap;

/// A replica that shows a write also shows every write that this one has seen.
const CAUSALITY: &str = "eventual-causality";
/// A replica's values follow from the writes that it has, whatever their order. So deleted values stay deleted.
const MERGE: &str = "eventual-merge";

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

struct Operation {
    node: usize,
    effects: Vec<(Target, Effect)>,
    /// The markers before it; `None` until it has been applied.
    seen: Option<Vec<usize>>,
}

pub(super) struct History {
    nodes: usize,
    /// Operation `n` is at index `n - 1`.
    operations: Vec<Operation>,
    numbers: BTreeMap<(Origin, u64), usize>,
    /// The applied operations on each target.
    effects: BTreeMap<Target, Vec<(usize, Effect)>>,
    /// The markers before the entry that is being applied.
    before: Vec<usize>,
    /// Each node's markers at its last check.
    checked: Vec<Vec<usize>>,
    updates: BTreeMap<Dot, Digest>,
}

impl History {
    pub fn new(nodes: usize) -> History {
        History {
            nodes,
            operations: Vec::new(),
            numbers: BTreeMap::new(),
            effects: BTreeMap::new(),
            before: Vec::new(),
            checked: vec![Vec::new(); nodes],
            updates: BTreeMap::new(),
        }
    }
    pub fn next_number(&self) -> usize {
        self.operations.len() + 1
    }
    pub fn submitted(&mut self, batch: (Origin, u64), node: usize, effects: Vec<(Target, Effect)>) {
        self.numbers.insert(batch, self.next_number());
        self.operations.push(Operation { node, effects, seen: None });
    }

    pub fn markers(&self, store: &mut Store) -> Vec<usize> {
        (0..self.nodes).map(|node| read(store, &format!("GET marker{node}")).parse().unwrap_or(0)).collect()
    }
    /// The markers of a replica that has every applied operation.
    pub fn last_markers(&self) -> Vec<usize> {
        let last = |node| self.operations.iter().rposition(|one| one.node == node && one.seen.is_some());
        (0..self.nodes).map(|node| last(node).map_or(0, |index| index + 1)).collect()
    }

    pub fn before_entry(&mut self, entry: &Entry, store: &mut Store) {
        if self.numbers.contains_key(&(entry.origin, entry.sequence)) {
            self.before = self.markers(store);
        }
    }

    pub fn after_entry(&mut self, node: usize, entry: &Entry, is_applied: bool, store: &mut Store) {
        if let Some(&number) = self.numbers.get(&(entry.origin, entry.sequence)).filter(|_| is_applied)
            && let Operation { seen: seen @ None, effects, .. } = &mut self.operations[number - 1]
        {
            *seen = Some(self.before.clone());
            effects.iter().for_each(|(target, effect)| {
                self.effects.entry(*target).or_default().push((number, *effect))
            });
        }
        if entry.origin.lane == LANE && !self.operations.is_empty() {
            let is_update = matches!(Message::decode(entry.body.bytes()), Some(Message::Update(_)));
            self.check(node, store, is_update);
        }
    }

    /// A replay must repeat each update exactly, because some replicas have the first one.
    pub fn packet(&mut self, Packet(body): &Packet) {
        if let Some(Message::Update(update)) = Message::decode(body.bytes()) {
            let first = *self.updates.entry(update.last).or_insert(body.digest());
            hold!(MERGE, first == body.digest(), "two different updates end at {:?}", update.last);
        }
    }

    /// Checks a replica's state. If `is_quick`, only the targets of the operations that are new to it.
    pub fn check(&mut self, node: usize, store: &mut Store, is_quick: bool) {
        let markers = self.markers(store);
        for last in markers.iter().filter(|last| 0 < **last) {
            let seen = self.operations[last - 1].seen.iter().flatten();
            let is_closed = seen.zip(&markers).all(|(seen, shown)| seen <= shown);
            hold!(CAUSALITY, is_closed, "node {node} shows operation {last} without its causes: {markers:?}");
        }
        let is_new = |number: &usize| !self.checked[node].contains(number) && markers.contains(number);
        for (target, effects) in &self.effects {
            if !is_quick || effects.iter().any(|(number, _)| is_new(number)) {
                let (command, allowed) = self.expect(*target, effects, &markers);
                let found = read(store, &command);
                hold!(
                    MERGE,
                    allowed.contains(&found),
                    "{command} at node {node} is {found}, not in {allowed:?}"
                );
            }
        }
        self.checked[node] = markers;
    }

    fn includes(&self, markers: &[usize], number: usize) -> bool {
        number <= markers[self.operations[number - 1].node]
    }
    fn has_seen(&self, later: usize, earlier: usize) -> bool {
        self.operations[later - 1].seen.as_ref().is_some_and(|seen| self.includes(seen, earlier))
    }

    /// The command that reads a target, and its legal replies at a replica with these markers.
    fn expect(
        &self,
        target: Target,
        effects: &[(usize, Effect)],
        markers: &[usize],
    ) -> (String, Vec<String>) {
        let known = || effects.iter().copied().filter(|(number, _)| self.includes(markers, *number));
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
        match target {
            Target::String(key) => (format!("GET s{key}"), register()),
            Target::Field(field) => (format!("HGET hash {field}"), register()),
            Target::Member(member) => {
                (format!("SISMEMBER set {member}"), vec![u8::from(!live.is_empty()).to_string()])
            }
            Target::Counter(key) => {
                let amounts =
                    live.iter().map(|(_, effect)| if let Effect::Add(by) = effect { *by } else { 0 });
                let sum = amounts.reduce(|sum, by| sum + by);
                (format!("GET c{key}"), vec![sum.map_or("nil".into(), |sum| sum.to_string())])
            }
        }
    }
}
