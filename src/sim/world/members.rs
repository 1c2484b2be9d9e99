//! The operator of a simulated Byzantine-tolerant group. It adds and removes members and rotates keys, one
//! reconfiguration at a time.

use super::World;
use super::group::{FIRST, Group, ReplicaIndex, Store};
use super::node::{Node, id_of, index_of};
use crate::coverage::Reached;
use crate::host;
use crate::host::replica::Replica;
use quorate_consensus::bft::{CheckpointSchedule, Vote};
use quorate_consensus::{Engine, ProtocolExt};
use quorate_core::base::{GROUP_ONE, NodeId};
use quorate_core::crypto::ClusterId;
use quorate_core::crypto::sign::{OPERATOR, modelled_key};
use quorate_core::wire::Batch;
use quorate_core::wire::members::{Membership, ReconfigRequest};

/// The maximum number of nodes that join a group after its start.
pub(super) const NEWCOMERS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Operator {
    /// The number of reconfigurations submitted.
    number: u64,
    /// The newest reconfiguration, and the epoch that it would start.
    newest: Option<(u64, Batch)>,
    /// The newest epoch that a replica was seen in.
    seen: u64,
}

/// What a replica knows of its epoch.
struct Epoch {
    number: u64,
    /// The state from which the epoch began.
    base: Vote,
    is_member: bool,
    has_state: bool,
    /// A change of members is under way.
    is_reconfiguring: bool,
}

impl World {
    /// Whether members may change in this run.
    pub(super) fn reconfigures(&self) -> bool {
        self.swarm.reconfigures
    }

    /// Returns the group's membership at the end of the decided history.
    pub(super) fn membership(&self, group: usize) -> Membership {
        let Group { checks, common, replicas, .. } = &self.groups[group];
        let now = checks.state_machine_safety.reference().members.now();
        now.map_or_else(|| common.undealt_genesis(replicas[0].members), |(_, membership)| membership.clone())
    }

    /// A group's members as bits by node.
    pub(super) fn members(&self, group: usize) -> u64 {
        let all = self.groups[group].members.0 >> 1;
        if self.is_joint_group(group) {
            return self.configuration().nodes().0 >> 1;
        }
        if self.reconfigures() { self.membership(FIRST).nodes().0 >> 1 & all } else { all }
    }

    /// The epoch of a running replica.
    fn epoch_at(&self, place: ReplicaIndex) -> Option<Epoch> {
        let engine = self.engine(place).filter(|_| self.replica(place).is_up)?;
        let (number, boundary) = engine.epoch();
        let (base, is_reconfiguring) = match engine {
            Engine::Pbft(pbft) => (pbft.epoch_base(), pbft.is_reconfiguring()),
            _ => {
                let joined = self.replica(place).joined.as_ref().map(|(base, _)| *base);
                let base = engine.membership().map(|(_, base)| base).or(joined).unwrap_or_default();
                let is_pending =
                    matches!(engine, Engine::HoneyBadger(core) if core.has_pending_reconfiguration());
                (base, boundary.is_some() || is_pending)
            }
        };
        let is_member = engine.members().is_some_and(|members| members.contains(id_of(place.node)));
        Some(Epoch { number, base, is_member, has_state: base.slot <= engine.commit(), is_reconfiguring })
    }

    /// Returns the epoch state of a correct replica that is a member in epoch `number`.
    fn one_in(&self, number: u64) -> Option<Epoch> {
        let mut epochs = self.correct().filter_map(|place| self.epoch_at(place));
        epochs.find(|epoch| epoch.number == number && epoch.is_member)
    }

    /// Whether no reconfiguration is under way, and all correct members are in the same epoch and have its
    /// base state. Until then a new member counts as missing, because a quorum that includes it may know less
    /// than the group has decided.
    pub(super) fn is_settled(&self) -> bool {
        let reference = self.groups[FIRST].checks.state_machine_safety.reference();
        let (epoch, members) = (reference.members.epoch(), self.membership(FIRST));
        let is_in = |id: NodeId| {
            let core = self.place(FIRST, index_of(id)).and_then(|place| self.epoch_at(place));
            self.groups[FIRST].corrupted.contains(id)
                || core.is_some_and(|core| core.number == epoch && core.has_state && !core.is_reconfiguring)
        };
        reference.members.next().is_none() && members.nodes().iter().all(is_in)
    }

    /// Submits a random reconfiguration, unless one is under way.
    pub(super) fn reconfigure(&mut self) {
        let reference = self.groups[FIRST].checks.state_machine_safety.reference();
        let is_free = reference.members.next().is_none() && self.one_in(reference.members.epoch()).is_some();
        let Some(membership) = self.draw_membership().filter(|_| is_free) else { return };
        self.operator.number += 1;
        let (epoch, common) = (membership.epoch, &self.swarm.common);
        let schedule = common.protocol.kind().checkpoints(&common.settings(None));
        let CheckpointSchedule { window, checkpoint_every, .. } = schedule.expect("its states are certified");
        let (cluster, membership) = (ClusterId::default(), common.dealt(membership));
        let batch =
            ReconfigRequest { cluster, window, checkpoint_every, membership }.batch(self.operator.number);
        let batch = host::signed_by(self.membership(FIRST).operator, batch);
        self.operator.newest = Some((epoch, batch.clone()));
        self.groups[FIRST].checks.validity.asked(batch.origin, batch.body.digest());
        // Send it to only some nodes. Each node that receives it makes sure that it gets ordered.
        let recipients = 1 + self.dice.harm.below(self.nodes.len() as u64) as usize;
        let (first, count) = (self.any_node(), self.nodes.len());
        (0..recipients).map(|at| (first + at) % count).for_each(|node| self.submit_reconfig(node, &batch));
    }

    fn submit_reconfig(&mut self, node: usize, batch: &Batch) {
        if self.nodes[node].is_up && !self.nodes[node].is_paused {
            let (now, clock) = (self.local(node), self.nodes[node].clock.timestamp(self.now));
            self.nodes[node].shards[0].shard.reconfigure(now, clock, GROUP_ONE, batch.clone());
            self.touch(node, 0);
        }
    }

    /// Resubmits an unordered reconfiguration to all nodes. Otherwise a late message, or a Byzantine node
    /// that alone received it, could change the members after the liveness checks have chosen their nodes.
    fn resubmit_reconfig(&mut self) {
        let members = &self.groups[FIRST].checks.state_machine_safety.reference().members;
        let next = members.next().is_none().then(|| members.epoch() + 1);
        if let Some((_, batch)) = self.operator.newest.clone().filter(|(epoch, _)| Some(*epoch) == next) {
            (0..self.nodes.len()).for_each(|node| self.submit_reconfig(node, &batch));
        }
    }

    /// Draws the next membership: one member gets new keys, or is replaced, added or removed. Half the time
    /// the operator's key changes too. Returns `None` if the new group could not tolerate its Byzantine
    /// members.
    fn draw_membership(&mut self) -> Option<Membership> {
        let mut next = self.membership(FIRST);
        let dice = &mut self.dice.harm;
        let (how, at) = (dice.below(4), dice.below(next.members.len() as u64) as usize);
        let generation = 1 + dice.below(200) as u8;
        let (removes, adds) = ([1, 3].contains(&how), [1, 2].contains(&how));
        next.epoch += 1;
        if how == 0 {
            let member = &mut next.members[at];
            *member = host::member(member.id, member.signing_key.0[1].wrapping_add(generation));
        }
        if removes {
            next.retired.insert(next.members.remove(at).id);
        }
        if adds {
            let id = NodeId(self.nodes.len() as u8 + 1);
            next.members.push(host::member(id, generation));
        }
        if generation.is_multiple_of(2) {
            next.operator = modelled_key(OPERATOR, next.operator.0[1].wrapping_add(generation));
        }
        let nodes_max = self.swarm.common.nodes + NEWCOMERS_MAX;
        let byzantine = next.nodes().iter().filter(|id| self.groups[FIRST].corrupted.contains(*id)).count();
        next.faulty = (next.members.len().max(1) as u8 - 1) / 3;
        let known = next.nodes().iter().filter(|id| usize::from(id.0) <= self.nodes.len()).count();
        let is_possible = usize::from(next.faulty) < known && byzantine <= next.faulty.into();
        (is_possible && (!adds || self.nodes.len() < nodes_max)).then_some(next)
    }

    /// Starts each new member, with the base state reported by a replica that is in the new epoch.
    pub(super) fn start_new_members(&mut self) {
        let epoch = self.groups[FIRST].checks.state_machine_safety.reference().members.epoch();
        if !self.reconfigures() || self.operator.seen == epoch {
            return;
        }
        let Some(base) = self.one_in(epoch).map(|epoch| epoch.base) else { return };
        self.operator.seen = epoch;
        self.saw(Reached::Reconfigured);
        let membership = self.membership(FIRST);
        let newcomers = membership.nodes().iter().filter(|id| self.nodes.len() < usize::from(id.0)).count();
        for _ in 0..newcomers {
            let node = self.nodes.len();
            self.nodes.push(Node::new(node, self.nodes[0].clock, 1, &self.swarm.common));
            let mut replica = Replica::new(node, GROUP_ONE, 0, host::members(self.swarm.common.nodes));
            replica.joined = Some((base, membership.clone()));
            let group = &mut self.groups[FIRST];
            group.members.insert(replica.id());
            group.replicas.push(replica);
            group.stores.push(Store::default());
            self.boot(node, 0);
            self.saw(Reached::Joined);
            self.settle_node(node);
        }
    }

    /// Runs until any change of members has ended.
    pub(super) fn until_settled(&mut self) {
        if self.swarm.changes_members {
            self.until_configured();
        } else if self.reconfigures() {
            self.until(FIRST, self.correct_members(FIRST), "members do not come to one epoch", |world| {
                if world.is_settled() {
                    world.resubmit_reconfig();
                }
                world.is_settled()
            });
        }
    }
}
