//! Applies the log entries of an eventually consistent group that hold a packet from a peer or from the
//! protocol core, instead of a client's commands.
//!
//! An *update* is a packet with a peer's recent writes. Each write is a *change* of one CRDT item (see
//! `item`), and is identified by a *dot*, which is a replica and a counter.

use super::item::{Change, Item, Kind, Name, Overwrite};
use super::{Replica, Statistics, items, view, with_replica};
use crate::commands::reply::refuse;
use crate::commands::state::State;
use crate::error::CommandError;
use crate::table::Place;
use crate::table::collection::pages;
use crate::table::prefetch::{self, GROUP_LEN, Group, Lines};
use quorate_core::base::Stamp;
use quorate_core::machine::Replies;
use quorate_core::wire::crdt::control::Control;
use quorate_core::wire::crdt::{Dot, LANE, Message, Update, VersionVector};
use quorate_resp::batch::Frame;
use quorate_resp::events::Class;
use quorate_resp::reply::{Version, Writer};

/// The most tombstones that one entry examines.
const COLLECTED_MAX: usize = 1024;

/// Applies a batch of an eventual group unless it holds a client's commands. Returns whether it did.
/// `is_entry` says whether the batch comes from the log.
///
/// A *fence* makes a group refuse a key prefix that another class owns. An eventual group acknowledges fences
/// but keeps none, because only one replica would get each. So it cannot prove that a prefix is unused
/// either, and no class can be created within its prefix.
#[inline(never)]
pub(crate) fn apply_internal(
    state: &mut State,
    batch: &[u8],
    is_entry: bool,
    replies: Option<&mut Replies>,
) -> bool {
    if is_entry && state.entry.origin.lane == LANE {
        with_replica(state, |replica, state| replica.receive(state, batch));
        pages::step(&mut state.table);
        return true;
    }
    let is_about_fences =
        |frame: &Frame<'_>| matches!(frame.opcode, crate::routing::FENCE | crate::routing::FIND);
    let Some(frame) = crate::routing::only_in(batch, state.level).filter(is_about_fences) else {
        return false;
    };
    match replies {
        Some(replies) if frame.opcode == crate::routing::FENCE => {
            Writer::new(&mut replies.bytes, Version::Resp2).ok();
            replies.ends.push(replies.bytes.len() as u32);
        }
        Some(replies) => {
            let why = "the prefix lies within an eventual class, whose other replicas may hold such keys; choose another prefix";
            refuse(replies, &CommandError::Catalog(why));
        }
        None => {}
    }
    true
}

impl Replica {
    fn receive(&mut self, state: &mut State, packet: &[u8]) {
        match Message::decode(packet) {
            Some(Message::Start { me, boot }) => {
                if boot != self.boot {
                    self.statistics = Statistics::default();
                }
                (self.me, self.boot) = (me, boot);
                self.discard_staged(state);
            }
            Some(Message::Update(update)) => self.merge_update(state, update),
            Some(Message::Collect(stable)) => self.collect(state, &stable),
            Some(message) => {
                self.statistics.repair_bytes += packet.len() as u64;
                self.receive_repair(state, message, packet);
            }
            None => match Control::decode(packet) {
                Some(Control::Admit(is_admitted)) => {
                    self.is_admitted = Some(is_admitted);
                    self.is_rebuilding &= !is_admitted;
                    self.write_meta(state);
                }
                Some(Control::Reclaim { horizon, stable }) => self.reclaim(state, horizon, &stable),
                _ => {}
            },
        }
        self.flush(state);
    }

    /// Merges a peer's update, unless a repair has delivered its writes since the protocol core logged it.
    fn merge_update(&mut self, state: &mut State, update: Update<'_>) {
        if !update.is_deliverable(&self.vector) {
            return;
        }
        let Update { mut context, last, mut changes } = update;
        let mut group = Vec::new();
        loop {
            let before = changes.len();
            let next = || {
                let change = match Overwrite::decode(&mut changes) {
                    Some(change) => Some((change.name.key, change.version.dot, Ok(change))),
                    None => Change::decode(&mut changes)
                        .map(|it| (it.name.key, it.version.dot, Err(Box::new(it)))),
                };
                if change.is_none() {
                    changes = &[];
                }
                change
            };
            group.extend(std::iter::from_fn(next).take(GROUP_LEN));
            if group.is_empty() {
                break;
            }
            let keys: Group<&[u8]> = group.iter().map(|(key, ..)| *key).collect();
            let places: Group<Place> = keys.iter().map(|key| state.table.place(key)).collect();
            let (records, slots) = prefetch::upcoming(&mut state.table, &places);
            // The packet has waited for the log, so it is no longer in the CPU cache.
            let mut next_group = changes.chunks(1 + (before - changes.len()) / group.len());
            self.prefetch(state, &keys);
            for (((key, dot, change), place), slot) in group.drain(..).zip(places).zip(slots) {
                records.step();
                state.table.remember(Some((key, place)));
                context.insert(dot);
                match change {
                    Ok(change) => self.merge_overwrite(state, (&change, slot), &context),
                    Err(change) => self.merge(state, *change, &context),
                }
                Lines::of(next_group.next().unwrap_or_default()).prefetch();
            }
        }
        state.table.remember(None);
        self.vector.insert(last);
        self.restore_wrongly_expired(state);
        self.statistics.updates += 1;
    }

    /// A fast path of `merge`. It needs to read no other item, because a string without a deadline is visible
    /// whatever else its key holds.
    fn merge_overwrite(
        &mut self,
        state: &mut State,
        (change, slot): (&Overwrite<'_>, usize),
        context: &VersionVector,
    ) {
        let Overwrite { name, version, .. } = change;
        if name.kind == Kind::String
            && self.deadline_items == 0
            && !self.vector.contains(version.dot)
            && let Some(differs) =
                self.overwrite(state, change, |old| old != version.dot && context.contains(old))
        {
            self.clock = self.clock.max(version.time);
            if differs && state.table.overwrite((state.table.place(name.key), slot), name.key, version.value)
            {
                state.notify(Class::String, "set", name.key);
            } else if differs {
                view::show(state, *name, version.value);
            }
        } else {
            self.merge(state, change.to_change(), context);
        }
    }

    /// Merges a change from a replica that had the writes in `context`.
    pub(super) fn merge(&mut self, state: &mut State, change: Change<'_>, context: &VersionVector) {
        self.clock = self.clock.max(change.version.time);
        let (name, old) = (change.name, self.item(state, change.name));
        self.check_expiry(state, name, &old, &change.version);
        let new = old.merged(change, context, &self.vector);
        if !new.dots().eq(old.dots()) {
            self.put(state, name, &old, &new);
            view::update(self, state, name, &old, &new);
        }
    }

    /// Removes the tombstones that all replicas have (`stable`), each with the concurrent values that it
    /// shadows (has won against). No client sees a difference.
    fn collect(&mut self, state: &mut State, stable: &VersionVector) {
        let due = stable.iter().flat_map(|last| self.tombstones.range(Dot { counter: 0, ..last }..=last));
        let due: Vec<(Dot, Box<[u8]>)> =
            due.take(COLLECTED_MAX).map(|(dot, name)| (*dot, name.clone())).collect();
        let before = self.tombstones.len();
        for (dot, name) in &due {
            let Some(name) = Name::decode(name) else { continue };
            let old = items::get(state, name);
            let Some(tombstone) = old.0.iter().find(|version| version.dot == *dot) else { continue };
            // A replica that lacks a shadowed value could still overwrite the tombstone, and would then keep that value.
            if old.0.iter().all(|other| !tombstone.shadows(other) || stable.contains(other.dot)) {
                let kept = old.0.iter().filter(|other| other.dot != *dot && !tombstone.shadows(other));
                self.put(state, name, &old, &Item(kept.cloned().collect()));
            }
        }
        self.is_collecting = due.len() == COLLECTED_MAX && self.tombstones.len() < before;
        if !self.is_collecting {
            self.collected.clone_from(stable);
        }
    }

    /// The version vector of all writes that this replica has.
    pub(crate) fn writes(&self) -> VersionVector {
        self.vector.clone()
    }

    /// Whether the replica still has the items of a key that had expired at `time`, or unmerged answers of a
    /// repair.
    pub(crate) fn has_unsettled_items(&self, state: &State, time: Stamp) -> bool {
        self.hidden.first().is_some_and(|(deadline, _)| deadline <= time)
            || 0 < items::reader(state).tree(items::STAGED).len()
    }

    /// Whether all tombstones among these writes that can be collected have been.
    pub(crate) fn has_collected(&self, writes: &VersionVector) -> bool {
        let has_any = |last: Dot| self.tombstones.range(Dot { counter: 0, ..last }..=last).next().is_some();
        self.collected.covers(writes) || !writes.iter().any(has_any)
    }
}
