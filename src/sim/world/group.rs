//! [`Group`]: one group across all nodes, with its replicas, its checkers and its adversary.

use super::World;
use super::clients::FrontEnd;
use super::node::{id_of, index_of};
use crate::adversary::Adversary;
use crate::check::Checks;
use crate::host::Common;
use crate::host::replica::Replica;
use quorate_consensus::Engine;
use quorate_core::base::{GroupId, Instant, NodeSet, Slot};
use quorate_replica::replica::{Effects, Shard};

/// One group. It stays in the world after its drop, because some nodes learn of that late.
pub struct Group {
    pub id: GroupId,
    pub shard: usize,
    /// Its protocol and limits. `nodes` is the number of its initial members.
    pub common: Common,
    /// The nodes that have a replica.
    pub members: NodeSet,
    /// Slots between snapshots, unless the core decides.
    pub snapshot_every: u64,
    /// The version of the catalog that created it.
    pub created: u64,
    /// The version of the catalog that dropped it, if any.
    pub dropped: Option<u64>,
    /// Whether its clients send requests now.
    pub is_busy: bool,
    /// When it last sent a message.
    pub sent_at: Instant,
    /// In the order of `members`, like `stores`.
    pub replicas: Vec<Replica>,
    pub stores: Vec<Store>,
    pub checks: Checks,
    pub adversary: Option<Box<dyn Adversary>>,
    /// Its Byzantine members.
    pub corrupted: NodeSet,
    /// The group's effects from the turn that is ending.
    pub effects: Effects,
}

/// What a node's store and front end keep for one group during one incarnation.
#[derive(Default)]
pub struct Store {
    /// Whether an `Event::Apply` is scheduled.
    pub is_applying: bool,
    pub is_snapshotting: bool,
    /// The slot of the newest snapshot that was begun.
    pub snapshot_at: Slot,
    /// The time at which the newest pending snapshot becomes durable. A later snapshot finishes after it.
    pub snapshots_until: Instant,
    /// Whether the core was the leader after the last turn.
    pub leads: bool,
    /// The core's term, commit index and last slot after the last turn.
    pub standing: [u64; 3],
    pub front_end: FrontEnd,
}

/// Locates one replica in the world, by the indexes of its group, node and shard.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaIndex {
    pub group: usize,
    pub node: usize,
    pub shard: usize,
    /// Its position among the group's members.
    pub at: usize,
}

/// The index of group 1, of which every node is a member.
pub const FIRST: usize = 0;

impl Group {
    /// A group of the first catalog that has never run.
    pub fn new(id: GroupId, shard: usize, members: NodeSet, common: Common, snapshot_every: u64) -> Group {
        Group {
            id,
            shard,
            members,
            snapshot_every,
            created: 0,
            dropped: None,
            is_busy: true,
            sent_at: Instant::ZERO,
            replicas: members
                .iter()
                .map(|node| Replica::new(index_of(node), id, shard as u8, members))
                .collect(),
            stores: members.iter().map(|_| Store::default()).collect(),
            checks: Checks::of(&common),
            common,
            adversary: None,
            corrupted: NodeSet::default(),
            effects: Effects::default(),
        }
    }

    /// The position of a node among the members.
    pub fn position(&self, node: usize) -> Option<usize> {
        let below = self.members.0 & ((1 << id_of(node).0) - 1);
        self.members.contains(id_of(node)).then_some(below.count_ones() as usize)
    }
    /// Whether this version of the catalog has dropped it.
    pub fn is_dropped_in(&self, catalog: u64) -> bool {
        self.dropped.is_some_and(|dropped| dropped <= catalog)
    }
    /// A node begins an incarnation.
    pub fn reboot(&mut self, node: usize, incarnation: u64) {
        if let Some(at) = self.position(node) {
            (self.replicas[at].incarnation, self.stores[at]) = (incarnation, Store::default());
        }
    }
}

impl World {
    /// A group's replica on a node, if the node is a member.
    pub(super) fn place(&self, group: usize, node: usize) -> Option<ReplicaIndex> {
        let at = self.groups[group].position(node)?;
        Some(ReplicaIndex { group, node, shard: self.groups[group].shard, at })
    }
    /// Like `place`, for one shard of the node.
    pub(super) fn place_on(&self, group: usize, node: usize, shard: usize) -> Option<ReplicaIndex> {
        self.place(group, node).filter(|place| place.shard == shard)
    }
    /// The replicas of a group on these nodes, given as bits by index.
    pub(super) fn places(&self, group: usize, nodes: u64) -> impl Iterator<Item = ReplicaIndex> + use<> {
        let Group { members, shard, .. } = self.groups[group];
        let all = members.iter().enumerate().map(move |(at, id)| ReplicaIndex {
            group,
            node: index_of(id),
            shard,
            at,
        });
        all.filter(move |place| nodes >> place.node & 1 == 1)
    }
    /// The groups of the newest catalog.
    pub(super) fn live_groups(&self) -> Vec<usize> {
        (0..self.groups.len()).filter(|group| self.groups[*group].dropped.is_none()).collect()
    }

    pub(super) fn replica(&self, place: ReplicaIndex) -> &Replica {
        &self.groups[place.group].replicas[place.at]
    }
    pub(super) fn replica_mut(&mut self, place: ReplicaIndex) -> &mut Replica {
        &mut self.groups[place.group].replicas[place.at]
    }
    pub(super) fn store(&self, place: ReplicaIndex) -> &Store {
        &self.groups[place.group].stores[place.at]
    }
    pub(super) fn store_mut(&mut self, place: ReplicaIndex) -> &mut Store {
        &mut self.groups[place.group].stores[place.at]
    }
    pub(super) fn shard_mut(&mut self, place: ReplicaIndex) -> &mut Shard<Engine> {
        &mut self.nodes[place.node].shards[place.shard].shard
    }
    /// The core, if the shard hosts the group or did when the node crashed.
    pub(super) fn engine(&self, place: ReplicaIndex) -> Option<&Engine> {
        let replica = self.nodes[place.node].shards[place.shard].shard.replica(self.groups[place.group].id);
        replica.map(|replica| &replica.engine)
    }
    /// A line for each running replica of a group.
    pub(super) fn describe(&self, group: usize) -> impl Iterator<Item = String> {
        let running = self.places(group, u64::MAX).filter(|place| self.replica(*place).is_up);
        running.filter_map(|place| Some(self.replica(place).describe_with(self.engine(place)?)))
    }
}
