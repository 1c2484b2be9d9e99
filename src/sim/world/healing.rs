//! After the faults: what must be so when nothing goes wrong any more, and what may not be demanded.
//!
//! 1. The network is cut in two once more. Whatever clients asked for ends on both sides, with an answer or an error. A side with a
//!    majority makes progress at each of its nodes; a side without may wait, and a run does not fail because it does.
//! 2. The cut heals. All replicas become equal without new writes, then each node's clients write once more.
//!
//! Each group is judged by its own members, so one may have to wait on a side where another must make progress.

use super::World;
use super::group::Place;
use crate::check::progress::{self, Right};
use crate::coverage::Reached;
use quorate_consensus::{Engine, ProtocolExt};
use std::time::Duration;

/// A node that applies nothing more for so long, and has not what is awaited, is stuck.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// However much is applied, each step ends: with limits as tiny as a seed may draw them, reading a long log back takes minutes.
const STEP_MAX: Duration = Duration::from_secs(1200);

impl World {
    /// Everything works again, part by part.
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
        self.mend();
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
        // Nothing is demanded of those that lie, nor of a part in which they may be all that speak.
        let groups: Vec<_> =
            self.live_groups().into_iter().map(|group| (group, self.correct_members(group))).collect();
        for part in [side, !side] {
            for &(group, correct) in &groups {
                self.heal_part(group, part & correct);
            }
        }
        self.mend();
        for &(group, correct) in &groups {
            self.until_equal(group, correct);
            self.until_each_writes(group, correct);
            self.until_equal(group, correct);
        }
        if self.layout.is_some() {
            self.rest();
        }
    }

    /// The members that do not lie.
    pub(super) fn correct_members(&self, group: usize) -> u64 {
        self.members(group) & !(self.groups[group].corrupted.0 >> 1)
    }

    /// How many nodes must agree. One that lies may be in an epoch that is over.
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

    /// These members of a group hear each other and nobody else.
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

    /// Everything that clients of these nodes wait for ends, with an answer or an error.
    pub(super) fn until_quiet(&mut self, group: usize, part: u64) {
        // A real node routes no request to a witness.
        let part = self.with_data(group, part);
        self.until(group, part, "what clients asked for does not end", |world| {
            let mut places = world.places(group, part);
            places.all(|place| world.nodes[place.node].is_up && world.store(place).front_end.is_quiet())
        });
    }

    /// These nodes have applied the same, and it is all that was ever committed.
    pub(super) fn until_equal(&mut self, group: usize, part: u64) {
        let part = self.with_data(group, part);
        self.until(group, part, "nodes do not become equal", |world| {
            let reference = world.groups[group].checks.state_machine_safety.reference();
            world.places(group, part).all(|place| progress::is_equal(world.replica(place), reference))
        });
    }

    /// A write of each of these nodes takes effect, one after another.
    fn until_each_writes(&mut self, group: usize, part: u64) {
        let part = self.with_data(group, part);
        self.places(group, part).for_each(|place| self.until_writes(place, part));
    }

    /// A write of one node takes effect.
    pub(super) fn until_writes(&mut self, place: Place, part: u64) {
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

    /// The world goes on until `is_so`. It is stuck if the node that is farthest behind comes no farther, or it takes too long.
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
