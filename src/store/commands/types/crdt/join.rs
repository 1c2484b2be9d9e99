//! Merges the whole state of another eventually consistent replica in one step. Backups use it; running
//! replicas use `repair`, which works in bounded steps.

use super::item::{Change, Item, Name};
use super::items::{self, ITEMS};
use super::with_replica;
use crate::commands::state::State;
use quorate_core::base::NodeId;
use smallvec::SmallVec;

/// Gives `state` every write of `other`. Either may be arbitrarily old. The result must only be used to start
/// a new cluster.
pub(crate) fn join(state: &mut State, other: &State) {
    let Some(theirs) = other.crdt.as_ref().map(|replica| &replica.vector) else { return };
    with_replica(state, |replica, state| {
        // A merge can make writes. Make them as node 0, which does not exist, so that a replica that is
        // merged later cannot hold other writes with the same ids (dots).
        (replica.me, replica.is_admitted, replica.is_rebuilding) = (NodeId(0), None, false);
        for (name, item) in all_items(other) {
            let dots: SmallVec<[_; 2]> = item.dots().collect();
            for version in item.0 {
                if !replica.vector.contains(version.dot) {
                    replica.merge(state, Change { name, dots: dots.clone(), version }, theirs);
                }
            }
        }
        // The other replica may have collected a tombstone. Then only its vector shows that a version was deleted.
        let superseded: Vec<_> = all_items(state)
            .filter_map(|(name, item)| {
                let dots: SmallVec<[_; 2]> = items::get(other, name).dots().collect();
                let version =
                    item.0.into_iter().find(|it| theirs.contains(it.dot) && !dots.contains(&it.dot))?;
                Some((name.encode(), dots, version))
            })
            .collect();
        for (name, dots, version) in superseded {
            let name = Name::decode(&name).expect("it was just encoded");
            replica.merge(state, Change { name, dots, version }, theirs);
        }
        replica.vector.merge(theirs);
        replica.restore_wrongly_expired(state);
        replica.unsent = None;
        replica.write_meta(state);
    });
}

fn all_items(state: &State) -> impl Iterator<Item = (Name<'_>, Item)> {
    let entries = items::reader(state).tree(ITEMS).iter();
    entries.filter_map(|entry| Some((Name::decode(entry.key.name)?, Item::decode(entry.value))))
}
