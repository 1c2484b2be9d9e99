//! Maps groups to shards (a node's independent sets of threads) after shards have been added. A group never
//! changes its shard, so only new groups use the new ones.

use super::{Catalog, shard_of};
use quorate_core::base::{GROUP_ONE, GroupId, SharedCounter};
use std::sync::Arc;

/// Says which groups are spread over how many shards. Element `n - 1` is the id of the first group that is
/// spread over `n` shards, or 0 if the cluster has never used exactly `n`. All clones share the same map.
#[derive(Clone, Debug)]
pub struct ShardMap(Arc<[SharedCounter]>);

impl ShardMap {
    /// The map of a node with `running` shards, in a cluster that began with `initial`.
    pub fn new(initial: u8, running: u8) -> ShardMap {
        ShardMap(
            (1..=running)
                .map(|count| SharedCounter::new(if count == initial { GROUP_ONE.0.into() } else { 0 }))
                .collect(),
        )
    }

    /// Updates the map from the catalog. Returns false, and changes nothing, if the catalog needs more shards
    /// than the node runs.
    pub fn follow(&self, catalog: &Catalog) -> bool {
        let fits = usize::from(catalog.shards(1)) <= self.0.len();
        for (first, count) in catalog.sections.shards.iter().filter(|_| fits) {
            self.0[usize::from(*count) - 1].set(first.0.into());
        }
        fits
    }

    /// The number of shards that may have groups.
    pub fn used(&self) -> usize {
        self.0.iter().rposition(|first| first.get() != 0).map_or(0, |last| last + 1)
    }

    /// The shard of a group.
    #[inline]
    pub fn of(&self, group: GroupId) -> u8 {
        let last = self.0.iter().rposition(|first| (1..=group.0.into()).contains(&first.get()));
        shard_of(group, last.unwrap_or(0) as u8 + 1)
    }
}

impl Catalog {
    /// The number of shards that new groups are spread over, in a cluster that began with `initial`.
    pub fn shards(&self, initial: u8) -> u8 {
        self.sections.shards.last().map_or(initial, |(_, count)| *count)
    }

    /// Whether shards were added after this group was created.
    pub(crate) fn has_newer_shards(&self, group: GroupId) -> bool {
        self.sections.shards.last().is_some_and(|(first, _)| group < *first)
    }

    /// The next version, unsigned, in which new groups use this many shards. Every node must run them.
    pub fn with_shards(&self, count: u8) -> Catalog {
        let mut next = self.successor();
        next.sections.shards.push((self.next_group, count));
        next
    }
}
