//! Resolves conflicts with *late* writes: the writes of a removed replica, for which the collection of
//! tombstones has not waited.
//!
//! A *count* is the total of a *run*, which is a sequence of one replica's increments. A write that
//! overwrites a counter *resets* the part of each run that it has seen. A *dot* identifies a write (`item`
//! has the details).
//!
//! Some replicas may still have a tombstone that others have collected. Wherever that matters to a late
//! write, the replica that merges it makes a corrective write, which brings the others to the same result:
//!
//! - A tombstone that defeats a late value, or resets a part of a late count, is written again.
//! - A late count is overwritten if the tombstone that has reset its beginning is collected, because the rest
//!   of its total is unknown.

use super::commands::WEAKEST;
use super::item::{Content, Item, Name, Version};
use super::{Replica, items, view};
use crate::commands::state::State;
use crate::commands::state::crdt::repair::Conflict;
use quorate_core::wire::crdt::{Dot, VersionVector};

/// Whether `tombstone` changes the value that clients see of `version`.
fn affects(tombstone: &Version, version: &Version) -> bool {
    tombstone.shadows(version) || (tombstone.is_tombstone() && resets(tombstone, version))
}

/// Whether `write` has overwritten the beginning of the run of increments in `version`.
fn resets(write: &Version, version: &Version) -> bool {
    let run = version.count().map(|count| (version.dot.node, count.run));
    write.resets.iter().any(|(dot, count)| Some((dot.node, count.run)) == run)
}

/// Checks whether a late `version` needs a corrective write. Call it before the version is merged into a
/// replica with the writes in `own`.
pub(super) fn conflict(
    state: &State,
    name: Name<'_>,
    version: &Version,
    own: &VersionVector,
) -> Option<Conflict> {
    let old = items::get(state, name);
    let has_lost_reset = version.count().is_some_and(|count| {
        let is_same_run = |other: &Version| {
            other.dot.node == version.dot.node && other.count().is_some_and(|it| it.run == count.run)
        };
        own.contains(Dot { counter: count.run, ..version.dot })
            && !old.0.iter().any(|other| is_same_run(other) || resets(other, version))
    });
    let needs_write =
        has_lost_reset || old.0.iter().any(|other| own.contains(other.dot) && affects(other, version));
    (needs_write && !own.contains(version.dot)).then(|| Conflict {
        name: name.encode().to_vec(),
        dot: version.dot,
        has_lost_reset,
    })
}

impl Replica {
    /// Makes the corrective write. Call it once the vector includes the late writes.
    pub(super) fn settle(&mut self, state: &mut State, Conflict { name, dot, has_lost_reset }: Conflict) {
        let Some(name) = Name::decode(&name) else { return };
        let item = items::get(state, name);
        let Some(late) = item.0.iter().find(|version| version.dot == dot) else { return };
        if let Some(count) = late.count().filter(|_| has_lost_reset) {
            let reset = Version { dot, time: WEAKEST, resets: vec![(dot, count)], content: Content::Deleted };
            return self.replace(state, name, &reset);
        }
        item.0
            .iter()
            .filter(|other| affects(other, late))
            .for_each(|tombstone| self.replace(state, name, tombstone));
    }

    /// Writes `version` under a new dot. That supersedes the version with its old dot, and the values that it defeats.
    fn replace(&mut self, state: &mut State, name: Name<'_>, version: &Version) {
        let (old, again) = (items::get(state, name), Version { dot: self.next_dot(), ..version.clone() });
        let is_kept = |other: &Version| other.dot != version.dot && !version.shadows(other);
        let new: Item = self.write_version(state, (name, &old), again, is_kept);
        view::update(self, state, name, &old, &new);
    }
}
