//! Runs in which clients read in every mode. A bounded or local read is checked like a linearizable one that began earlier.

#[cfg(test)]
use super::Outcome;
use super::World;
use super::group::ReplicaIndex;
use crate::check::staleness::Staleness;
#[cfg(test)]
use crate::options::Options;
use quorate_core::base::{Prng, ReadMode, Slot, SortedMap};
use std::time::Duration;

/// Each clock's rate is within 5 % of the world's, so the slowest is less than 10 % slower than the fastest.
const DRIFT_PERCENT: u8 = 10;

pub(super) struct ReadModes {
    dice: Prng,
    /// By the index of the group.
    staleness: SortedMap<usize, Staleness>,
}

impl World {
    /// Like [`World::run`], with reads in every mode.
    #[cfg(test)]
    pub(crate) fn run_with_read_modes(seed: u64, options: &Options) -> Outcome {
        let mut world = World::new(seed, options);
        world.read_modes = Some(ReadModes { dice: Prng::from_seed(!seed), staleness: SortedMap::new() });
        (0..world.nodes.len()).for_each(|node| world.allow_leases(node));
        world.play(options).healed
    }

    /// Enables lease reads on a node that has just started, if the run uses read modes.
    pub(super) fn allow_leases(&mut self, node: usize) {
        let now = self.local(node);
        if self.read_modes.is_some() {
            self.nodes[node]
                .shards
                .iter_mut()
                .for_each(|hosted| hosted.shard.allow_leases(now, DRIFT_PERCENT));
        }
    }

    /// Draws the mode of a read that begins now. Also returns the slot that the read must see.
    pub(super) fn draw_read(&mut self, place: ReplicaIndex) -> (ReadMode, Slot) {
        let shown = self.groups[place.group].checks.linearizability.invoked();
        let Some(ReadModes { dice, staleness }) = &mut self.read_modes else {
            return (ReadMode::Linearizable, shown);
        };
        match dice.below(8) {
            0 => (ReadMode::Linearizable, shown),
            1 => (ReadMode::Local, Slot::ZERO),
            2 | 3 => {
                let bound = Duration::from_millis(1 << dice.below(11));
                (ReadMode::Bounded(bound), staleness.entry(place.group).or_default().invoked(self.now, bound))
            }
            _ => (ReadMode::Lease, shown),
        }
    }

    /// Records the highest slot that clients have observed, after a store has replied to them.
    pub(super) fn note_shown(&mut self, place: ReplicaIndex) {
        if let Some(modes) = &mut self.read_modes {
            let shown = self.groups[place.group].checks.linearizability.invoked();
            modes.staleness.entry(place.group).or_default().show(self.now, shown);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ProtocolName;
    use crate::violation;

    #[test]
    fn every_mode_keeps_its_guarantee_with_changes_of_members_with_many_groups_and_under_pbft() {
        let seeds = std::env::var("QUORATE_READ_SEEDS").map_or(10, |text| text.parse().expect("a number"));
        let plain = Options::of(4000);
        let pbft = Options { protocol: ProtocolName::Pbft, ..plain };
        for options in [plain, Options { members: true, ..plain }, Options { groups: true, ..plain }, pbft] {
            let run = |seed| match violation::catch(|| World::run_with_read_modes(seed, &options)) {
                Ok(outcome) => outcome.reads,
                Err(found) => panic!("seed {seed} of {options:?}: {found}"),
            };
            assert!(0 < (0..seeds).map(run).sum::<u64>());
        }
    }
}
