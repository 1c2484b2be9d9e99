//! Checks liveness after fault injection has stopped.
//!
//! 1. The network is split in two once more. On both sides, every pending request must end with a reply or an
//!    error. A side with a majority must make progress at each of its nodes. A side without one may wait.
//! 2. The split heals. All replicas must converge without new writes. Then each node's clients write once
//!    more.
//!
//! Each group is checked by its own members, so one group may wait on a side where another must make
//! progress. A `part` is a set of nodes, as a bit mask by node index.

use super::World;
use super::group::ReplicaIndex;
use crate::check::progress::{self, Right};
use crate::coverage::Reached;
use quorate_consensus::{Engine, ProtocolExt};
use std::time::Duration;

/// A node is stuck if it applies nothing for this long while the awaited condition is false.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The time limit of one step, even if nodes make progress. With the tiny limits that a seed may draw,
/// reading a long log back takes minutes.
const STEP_MAX: Duration = Duration::from_secs(1200);

impl World {
    /// Stops all faults and runs the steps above.
    pub(super) fn heal(&mut self) {
        self.swarm.calm();
        self.groups
            .iter_mut()
            .filter_map(|group| group.adversary.as_mut())
            .for_each(|adversary| adversary.calm());
        self.release();
        for group in &mut self.groups {
            group.adversary = group.adversary.take().filter(|_| !group.corrupted.is_empty());
        }
        self.restore_links();
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_paused {
                self.resume(node);
            }
            self.nodes[node].storm = 0;
        }
        self.until_settled();
        self.until_catalog_is_durable();
        let side = self.dice.harm.below(1 << self.nodes.len());
        self.networks.iter_mut().for_each(|network| network.split(side));
        self.watch_links();
        // Nothing is required of Byzantine nodes, nor of a side whose quorum depends on them.
        let groups: Vec<_> =
            self.live_groups().into_iter().map(|group| (group, self.correct_members(group))).collect();
        for part in [side, !side] {
            for &(group, correct) in &groups {
                self.heal_part(group, part & correct);
            }
        }
        self.restore_links();
        for &(group, correct) in &groups {
            self.until_equal(group, correct);
            self.until_each_writes(group, correct);
            self.until_equal(group, correct);
        }
        if self.layout.is_some() {
            self.rest();
        }
    }

    /// Returns the correct members as bits by index.
    pub(super) fn correct_members(&self, group: usize) -> u64 {
        self.members(group) & !(self.groups[group].corrupted.0 >> 1)
    }

    /// Returns the quorum size. It asks a correct member, because a Byzantine one may be in an old epoch.
    pub(super) fn quorum(&self, group: usize) -> usize {
        let mut engines =
            self.places(group, self.correct_members(group)).filter_map(|place| self.engine(place));
        match engines.next().expect("every member hosts the group") {
            Engine::Pbft(pbft) => pbft.quorum().strong(),
            // An asynchronous protocol waits for all but f.
            engine if engine.capabilities().is_asynchronous() => {
                let now = self.membership(group);
                now.members.len() - usize::from(now.faulty)
            }
            _ => self.groups[group].members.len() / 2 + 1,
        }
    }

    /// Checks one side of the split. The members in `part` can reach only each other.
    pub(super) fn heal_part(&mut self, group: usize, part: u64) {
        let quorum = if self.has_quorum(group, part) { 1 } else { usize::MAX };
        match progress::right_of(self.with_data(group, part), quorum) {
            Right::Nobody => (),
            Right::ToWait => {
                self.until_quiet(group, part);
                self.saw(Reached::RightToWait);
            }
            Right::ToProgress => {
                self.until_quiet(group, part);
                self.until_equal(group, part);
                self.until_each_writes(group, part);
                self.saw(Reached::CoreProgress);
            }
        }
    }

    /// Runs until every pending request at these nodes has ended with a reply or an error.
    pub(super) fn until_quiet(&mut self, group: usize, part: u64) {
        // A real node routes no request to a witness.
        let part = self.with_data(group, part);
        self.until(group, part, "what clients asked for does not end", |world| {
            let mut places = world.places(group, part);
            places.all(|place| world.nodes[place.node].is_up && world.store(place).front_end.is_quiet())
        });
    }

    /// Runs until these nodes have applied everything that was ever committed and have equal states.
    pub(super) fn until_equal(&mut self, group: usize, part: u64) {
        let part = self.with_data(group, part);
        self.until(group, part, "nodes do not become equal", |world| {
            let reference = world.groups[group].checks.state_machine_safety.reference();
            world.places(group, part).all(|place| progress::is_equal(world.replica(place), reference))
        });
    }

    /// Runs until a write at each of these nodes has taken effect, one after another.
    fn until_each_writes(&mut self, group: usize, part: u64) {
        let part = self.with_data(group, part);
        self.places(group, part).for_each(|place| self.until_writes(place, part));
    }

    /// Runs until a write at one node takes effect.
    pub(super) fn until_writes(&mut self, place: ReplicaIndex, part: u64) {
        let before = (self.replica(place).incarnation, self.store(place).front_end.written);
        self.until(place.group, part, "a node's writes take no effect", |world| {
            let front_end = &world.store(place).front_end;
            if (world.replica(place).incarnation, front_end.written) != before && 0 < front_end.written {
                return true;
            }
            if front_end.writes.is_empty() {
                world.send_request(place, false);
            }
            false
        });
    }

    /// Runs until `is_so` holds. Fails with the message `missing` if the slowest node stops making progress
    /// or the step takes too long.
    pub(super) fn until(
        &mut self,
        group: usize,
        part: u64,
        missing: &str,
        mut is_so: impl FnMut(&mut World) -> bool,
    ) {
        let (begun, mut moved, mut least) = (self.now, self.now, None);
        while !is_so(self) {
            self.tick();
            let now_least = self.places(group, part).map(|place| self.replica(place).machine.applied).min();
            if least < now_least {
                (moved, least) = (self.now, now_least);
            }
            if SILENCE_MAX < self.now.since(moved) || STEP_MAX < self.now.since(begun) {
                let reference = self.groups[group].checks.state_machine_safety.reference();
                let scope =
                    if self.layout.is_some() { format!(" in group {}", group + 1) } else { String::new() };
                let nodes = self.places(group, part).map(|place| place.node);
                progress::stuck(self.describe(group), reference, nodes, &format!("{missing}{scope}"));
            }
        }
    }
}
