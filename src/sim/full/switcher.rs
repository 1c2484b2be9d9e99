//! An operator switches classes between all protocols with the production steps (`catalog::switch`), while all other faults go on.
//! [`Seals`] checks what the replicas do meanwhile.

use super::world::{Event, World};
use crate::violation::hold;
use quorate_core::base::GroupId;
use quorate_core::catalog::change::{BYZANTINE_MEMBERS_MIN, Cluster};
use quorate_core::catalog::switch::SWITCHABLE;
use quorate_core::catalog::{Catalog, Class};
use quorate_core::wire::hop::Failure;
use quorate_front::shared::caller::Replies;
use quorate_node::groups::Group;
use quorate_store::routing::Procedure;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

/// All replicas seal a log at one slot, and the next era begins with the data that they had there.
const SEALED_STATE: &str = "an era begins with the sealed state";
/// No replica starts an era without a state while the others could form a quorum with it.
const SEALED_QUORUM: &str = "an era begins after a quorum is sealed";
/// The operator looks again within this time.
const POLL_US: u64 = 30_000;

type CallResult = (GroupId, Result<Replies, Failure>);

/// The publication of one version, at one node.
pub(super) struct Publication {
    node: usize,
    life: u64,
    procedure: Procedure,
    results: (Sender<CallResult>, Receiver<CallResult>),
}

/// The slot of a seal, the keys and bytes of the state there, and the nodes that have reached it.
type Seal = (u64, (u64, u64), BTreeSet<usize>);

/// What the checkers know of the switches, by group and the era that they lead to.
#[derive(Default)]
pub(super) struct Seals {
    /// The number of Byzantine nodes, whose states are not checked.
    liars: usize,
    seals: BTreeMap<(GroupId, u32), Seal>,
    /// The eras that a core has begun.
    pub begun: BTreeSet<(GroupId, u32)>,
    /// The nodes that have begun one without a state.
    pub left_behind: BTreeSet<(GroupId, u32, usize)>,
}

impl Seals {
    pub fn new(liars: usize) -> Seals {
        Seals { liars, ..Seals::default() }
    }

    /// Looks at a replica after a turn of its node.
    pub fn check(&mut self, group: &Group, node: usize, is_lenient: bool) {
        let (id, state, era) = (group.id, group.handover.state(), group.handover.core_era());
        let data = (group.store.keys.get(), group.store.memory.get());
        if let Some(slot) = state.seal {
            self.reached((id, state.number + 1), node, (slot.0, data), is_lenient);
        } else if state.base.0 == group.store.applied.get()
            && let Some(slot) = self.seals.get(&(id, state.number)).map(|seal| seal.0)
        {
            self.reached((id, state.number), node, (slot, data), is_lenient);
        }
        if state.number < era {
            self.left_behind.insert((id, era, node));
        }
        // A replica that joins with an era waits in it from the start.
        let has_joined = group.class.is_switching() && group.previous.is_none();
        if 0 < era
            && !has_joined
            && self.begun.insert((id, era))
            && group.class.era.number == era
            && !is_lenient
        {
            self.check_quorum((id, era), group.class.sealed_by().switch_quorum());
        }
    }

    /// A node has `data` at the seal, or at the start of the era that follows it.
    fn reached(
        &mut self,
        era: (GroupId, u32),
        node: usize,
        (slot, data): (u64, (u64, u64)),
        is_lenient: bool,
    ) {
        let seal = self.seals.entry(era).or_insert((slot, data, BTreeSet::new()));
        seal.2.insert(node);
        let is_equal = (seal.0, seal.1) == (slot, data) || is_lenient;
        hold!(
            SEALED_STATE,
            is_equal,
            "node {} has {data:?} after slot {slot} of group {}: {seal:?}",
            node + 1,
            era.0
        );
    }

    fn check_quorum(&self, era: (GroupId, u32), quorum: usize) {
        let sealed = self.seals.get(&era).map_or(0, |seal| seal.2.len());
        let needed = quorum.saturating_sub(self.liars);
        hold!(SEALED_QUORUM, needed <= sealed, "{sealed} replicas of group {} were sealed", era.0);
    }
}

impl World {
    /// The operator's pause has ended.
    pub(super) fn switch_protocols(&mut self) {
        let publication = self.publication.take().or_else(|| self.begin_publication());
        self.publication = publication.and_then(|publication| self.continue_publication(publication));
        self.plan_within(POLL_US, Event::Switcher);
    }

    fn begin_publication(&mut self) -> Option<Publication> {
        let catalog = self.groups.as_ref()?.catalog.clone();
        let mut next = self.end_any_switch(&catalog).or_else(|| self.begin_any_switch(&catalog))?;
        let (genesis, _, operator) = self.common.authority();
        next.deal(&[next.version as u8; 32]).expect("the keys are valid");
        if catalog.needs_signature(&next) {
            next.sign(&operator);
        }
        let (node, version) = (self.any_trusted(), next.version);
        let protocols: Vec<&str> = next.classes.iter().map(|class| class.protocol.name()).collect();
        self.say_of(node, format_args!("the operator publishes version {version} with {protocols:?}"));
        let procedure = Procedure::publish(next, Arc::new(genesis));
        Some(Publication { node, life: self.nodes[node].lives, procedure, results: channel() })
    }

    fn end_any_switch(&mut self, catalog: &Catalog) -> Option<Catalog> {
        // A command that was interrupted is repeated much later.
        if !self.is_healing && self.prng.chance(7, 8) {
            return None;
        }
        let has_switched = |class: &&Class| {
            let lives = self.nodes.iter().filter_map(|node| node.life.as_ref());
            let entered = lives.map(|life| life.directory.latest()).filter(|groups| {
                let has_entered =
                    |group: &Arc<Group>| group.is_member && group.handover.has_entered(class.era.number);
                class.groups().all(|id| groups.all.get(&id).is_some_and(has_entered))
            });
            class.is_switching() && class.switch_quorum() <= entered.count()
        };
        catalog.active().find(has_switched).map(|class| catalog.end_switch(class))
    }

    fn begin_any_switch(&mut self, catalog: &Catalog) -> Option<Catalog> {
        let mix = self.swarm.groups.as_ref().filter(|_| !self.is_healing)?;
        if !self.prng.chance(1, 4) {
            return None;
        }
        let class = catalog.named(&mix.classes[self.prng.below(mix.classes.len() as u64) as usize].name)?;
        let may_be_byzantine = mix.pbft.is_some() && BYZANTINE_MEMBERS_MIN <= class.members.len();
        let targets =
            SWITCHABLE.into_iter().filter(|one| may_be_byzantine || !one.capabilities().is_byzantine());
        let targets: Vec<_> = targets.collect();
        let protocol = targets[self.prng.below(targets.len() as u64) as usize];
        let (genesis, keys, _) = self.common.authority();
        let cluster = Cluster { keys, ..Cluster::of(genesis.default_class()) };
        catalog.begin_switch(&class.name, protocol, &cluster).ok()?
    }

    /// Returns the publication unless it has ended, or its node has crashed.
    fn continue_publication(&mut self, mut publication: Publication) -> Option<Publication> {
        let Publication { node, life, procedure, results } = &mut publication;
        let caller = self.nodes[*node].life.as_ref().filter(|_| self.lives(*node, *life))?.caller.clone();
        while let Ok((group, result)) = results.1.try_recv() {
            procedure.reply(group, result.as_ref().map(|replies| &replies.bytes[..]).map_err(|why| *why));
        }
        while let Some(call) = procedure.next_call() {
            let results = results.0.clone();
            caller.call(call.group, call.batch, call.is_write, move |result| {
                drop(results.send((call.group, result)))
            });
            self.plan_within(100, Event::GoOn { node: *node, life: *life });
        }
        procedure.outcome().is_none().then_some(publication)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::full::Swarm;
    use crate::full::node::Down;
    use crate::violation::violates;
    use crate::{Faults, Level, Options, ProtocolName};
    use quorate_core::catalog::Definition;
    use quorate_core::crypto::threshold::with_stand_in;
    use quorate_core::protocol::ProtocolKind;

    const ERA: (GroupId, u32) = (GroupId(2), 1);

    fn sealed_once() -> Seals {
        let mut seals = Seals::new(0);
        seals.reached(ERA, 0, (7, (1, 10)), false);
        seals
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
    fn a_switch_ends_although_one_member_missed_the_seal_one_restarts_and_one_is_lost() {
        let (protocol, level, nodes, faults) = (ProtocolName::Pbft, Level::Two, Some(4), Faults::NONE);
        let mut swarm = Swarm::of(
            1,
            &Options { protocol, level, nodes, faults, groups: true, switches: true, ..Options::of(0) },
        );
        let mix = swarm.groups.as_mut().expect("it is asked for");
        (mix.shards, mix.partitions, mix.operators) = (1, 1, 0);
        mix.classes =
            ["a", "z"].map(|name| Definition::new(name, ProtocolKind::Pbft, format!("{name}:"))).into();
        let has_left = |world: &World, (node, group): (usize, u32)| {
            let life = world.nodes[node].life.as_ref();
            life.is_some_and(|life| 0 < life.directory.latest().all[&GroupId(group)].handover.state().number)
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
            sealed_once().reached(ERA, 1, (7, (2, 20)), false)
        });
        violates("an era begins after a quorum is sealed", || sealed_once().check_quorum(ERA, 2));
    }
}
