//! [`Inventory`]: which checkpoints of a continuous backup have all their objects, judging by names alone. A checkpoint is stored in *parts*, and may be a delta on earlier checkpoints, its *bases*.

use super::objects::{Checkpoint, numbers};
use quorate_core::base::{SortedMap, SortedSet};

/// What a checkpoint shares with the names of its parts: the group, the node and the time.
pub(super) type Key = [u64; 3];

pub(super) fn key_of(checkpoint: &Checkpoint) -> Key {
    [checkpoint.group.into(), checkpoint.node.into(), checkpoint.taken_ms]
}

#[derive(Default)]
pub(crate) struct Inventory {
    /// The checkpoints, ordered by group and time.
    pub listed: Vec<Checkpoint>,
    /// The names in the folder of parts.
    pub parts: Vec<String>,
}

impl Inventory {
    /// The number of parts that each checkpoint has, whether or not its name is listed.
    pub(super) fn part_counts(&self) -> SortedMap<Key, u64> {
        let mut counts = SortedMap::new();
        for [group, time, node, _] in self.parts.iter().filter_map(|name| numbers(name)) {
            *counts.entry([group, node, time]).or_default() += 1;
        }
        counts
    }

    /// The checkpoints that have all their parts, and whose bases do too.
    pub fn complete(&self) -> Vec<Checkpoint> {
        let (counts, mut whole_chains) = (self.part_counts(), SortedSet::new());
        let is_complete = |it: &&Checkpoint| {
            let chain = (it.group, it.node, it.root_ms);
            let has_base = it.root_ms == it.taken_ms || whole_chains.remove(&chain);
            let is_complete = has_base && counts.get(&key_of(it)).is_some_and(|count| it.parts <= *count);
            whole_chains.extend(is_complete.then_some(chain));
            is_complete
        };
        self.listed.iter().filter(is_complete).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_part_or_base_invalidates_only_the_rest_of_its_chain() {
        let checkpoint =
            |taken_ms, root_ms| Checkpoint { taken_ms, root_ms, parts: 2, ..Checkpoint::default() };
        let all = [checkpoint(1, 1), checkpoint(2, 1), checkpoint(3, 1), checkpoint(4, 4), checkpoint(5, 4)];
        let complete_without = |lost: &str| {
            let parts = all.iter().flat_map(|it| [it.part(0), it.part(1)]).filter(|name| name != lost);
            let parts = parts.map(|name| name.trim_start_matches("parts/").to_owned()).collect();
            let listed = all.iter().filter(|it| it.name() != lost).copied().collect();
            Vec::from_iter(Inventory { listed, parts }.complete().iter().map(|it| it.taken_ms))
        };
        assert_eq!(complete_without(""), [1, 2, 3, 4, 5]);
        assert_eq!(complete_without(&all[1].part(1)), [1, 4, 5]);
        assert_eq!(complete_without(&all[3].name()), [1, 2, 3]);
    }
}
