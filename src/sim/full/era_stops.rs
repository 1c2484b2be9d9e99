//! [`EraStops`] checks the replicas of a group during a protocol switch. An *era* is the period in which a
//! group runs one protocol. It ends at a *stop slot*, which holds the stop command.

use crate::violation::hold;
use quorate_core::base::{GroupId, SortedMap, SortedSet};
use quorate_replica::groups::Group;

/// All replicas stop a log at the same slot, and the next era begins with the data that they had there.
const STOPPED_STATE: &str = "an era begins with the sealed state";
/// No replica begins the next era before a quorum has reached the stop slot. Otherwise replicas without the
/// state could form a quorum.
const STOPPED_QUORUM: &str = "an era begins after a quorum is sealed";

/// A stop slot, the numbers of keys and bytes in the state there, and the nodes that have reached it.
type Stop = (u64, (u64, u64), SortedSet<usize>);

/// The observed switches, by group and the era that they lead to.
#[derive(Default)]
pub(super) struct EraStops {
    /// The number of Byzantine nodes, whose states are not checked.
    byzantine: usize,
    stops: SortedMap<(GroupId, u32), Stop>,
    /// The eras that a core has begun.
    pub begun: SortedSet<(GroupId, u32)>,
    /// The nodes that have begun an era without a state.
    pub left_behind: SortedSet<(GroupId, u32, usize)>,
}

impl EraStops {
    pub fn new(byzantine: usize) -> EraStops {
        EraStops { byzantine, ..EraStops::default() }
    }

    /// Checks a replica after a turn of its node. `is_lenient` suspends the checks, after a disk has ignored
    /// a sync.
    pub fn check(&mut self, group: &Group, node: usize, is_lenient: bool) {
        let (id, state, era) = (group.id, group.handover.state(), group.handover.core_era());
        let data = (group.store.keys.get(), group.store.memory.get());
        if let Some(slot) = state.stop_slot {
            self.reached((id, state.number + 1), node, (slot.0, data), is_lenient);
        } else if state.base.0 == group.store.applied.get()
            && let Some(slot) = self.stops.get(&(id, state.number)).map(|stop| stop.0)
        {
            self.reached((id, state.number), node, (slot, data), is_lenient);
        }
        if state.number < era {
            self.left_behind.insert((id, era, node));
        }
        // Check the quorum when the first core begins an era. Skip a replica that joins the group during the
        // switch, because it is in the new era from its start.
        let has_joined = group.class.is_switching() && group.previous.is_none();
        if 0 < era
            && !has_joined
            && self.begun.insert((id, era))
            && group.class.era.number == era
            && !is_lenient
        {
            self.check_quorum((id, era), group.class.switch_deciders().switch_quorum());
        }
    }

    /// Checks the `data` that a node has at the stop slot, or at the start of the next era.
    fn reached(
        &mut self,
        era: (GroupId, u32),
        node: usize,
        (slot, data): (u64, (u64, u64)),
        is_lenient: bool,
    ) {
        let stop = self.stops.entry(era).or_insert((slot, data, SortedSet::new()));
        stop.2.insert(node);
        let is_equal = (stop.0, stop.1) == (slot, data) || is_lenient;
        hold!(
            STOPPED_STATE,
            is_equal,
            "node {} has {data:?} after slot {slot} of group {}: {stop:?}",
            node + 1,
            era.0
        );
    }

    fn check_quorum(&self, era: (GroupId, u32), quorum: usize) {
        let stopped = self.stops.get(&era).map_or(0, |stop_slot| stop_slot.2.len());
        let needed = quorum.saturating_sub(self.byzantine);
        hold!(STOPPED_QUORUM, needed <= stopped, "{stopped} replicas of group {} were sealed", era.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::full::Swarm;
    use crate::full::event::Event;
    use crate::full::node::Down;
    use crate::full::world::World;
    use crate::violation::violates;
    use crate::{Faults, Options, ProtocolName, SimLevel};
    use quorate_catalog::Definition;
    use quorate_consensus::ProtocolKind;
    use quorate_core::crypto::threshold::with_stand_in;

    const ERA: (GroupId, u32) = (GroupId(2), 1);

    fn stopped_once() -> EraStops {
        let mut stops = EraStops::new(0);
        stops.reached(ERA, 0, (7, (1, 10)), false);
        stops
    }

    fn run_until(world: &mut World, what: &str, holds: impl Fn(&World) -> bool) {
        let has_happened = (0..60_000).any(|_| {
            world.tick();
            holds(world)
        });
        assert!(has_happened, "never: {what}");
    }

    fn lose(world: &mut World, node: usize) {
        world.crash(node, true);
        world.nodes[node].down = Some(Down::Refused("it is lost".into()));
    }

    #[test]
    fn a_switch_ends_although_one_member_missed_the_stop_one_restarts_and_one_is_lost() {
        let (protocol, level, nodes, faults) = (ProtocolName::Pbft, SimLevel::Two, Some(4), Faults::NONE);
        let mut swarm = Swarm::of(
            1,
            &Options { protocol, level, nodes, faults, groups: true, switches: true, ..Options::of(0) },
        );
        let mix = swarm.groups.as_mut().expect("it is asked for");
        (mix.shards, mix.partitions, mix.operators) = (1, 1, 0);
        mix.classes =
            ["a", "z"].map(|name| Definition::new(name, ProtocolKind::Pbft, format!("{name}:"))).into();
        let has_left = |world: &World, (node, group): (usize, u32)| {
            let instance = world.nodes[node].instance.as_ref();
            instance.is_some_and(|instance| {
                0 < instance.directory.latest().all[&GroupId(group)].handover.state().number
            })
        };
        let first =
            |world: &World| (0..3).flat_map(|node| [(node, 2), (node, 3)]).find(|at| has_left(world, *at));
        with_stand_in(|| {
            let mut world = World::new(1, swarm);
            lose(&mut world, 3);
            run_until(&mut world, "a replica leaves its era", |world| first(world).is_some());
            let (ahead, group) = first(&world).expect("it has happened");
            let restarted = (ahead + 1) % 3;
            world.crash(restarted, true);
            lose(&mut world, (ahead + 2) % 3);
            world.nodes[3].down = Some(Down::Crashed);
            world.plan(world.now + 1_000_000_000, Event::Start { node: 3 });
            run_until(&mut world, "the others follow", |world| {
                has_left(world, (restarted, group)) && has_left(world, (3, group))
            });
        });
    }

    #[test]
    fn another_state_and_an_early_start_are_detected() {
        violates("an era begins with the sealed state", || {
            stopped_once().reached(ERA, 1, (7, (2, 20)), false)
        });
        violates("an era begins after a quorum is sealed", || stopped_once().check_quorum(ERA, 2));
    }
}
