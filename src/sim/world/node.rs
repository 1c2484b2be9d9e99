//! [`Node`]: a simulated node with its shards, and how it starts.

use super::clock::Clock;
use super::wal::Wal;
use super::{Planned, World};
use crate::host::{Common, empty_shard};
use quorate_consensus::Engine;
use quorate_core::base::{GroupId, Instant, NodeId, NodeSet};
use quorate_replica::replica::Shard;
use std::collections::{BTreeSet, VecDeque};

pub struct Node {
    pub clock: Clock,
    /// Its incarnation, which increases with each start.
    pub incarnation: u64,
    pub is_up: bool,
    pub is_paused: bool,
    /// It does not restart after a crash.
    pub stays_down: bool,
    /// It does not restart before this time.
    pub down_until: Instant,
    /// The number of times that it will crash again right after a restart.
    pub storm: u64,
    pub shards: Vec<NodeShard>,
}

/// The real shard, and what its host keeps for it. Only `wal` survives a crash.
pub struct NodeShard {
    pub shard: Shard<Engine>,
    pub wal: Wal,
    /// The version of the catalog that it follows.
    pub catalog: u64,
    /// The groups whose drop it has logged.
    pub dropped: BTreeSet<GroupId>,
    /// Whether it has followed a catalog with several groups since it started. Only then does it tell its
    /// cores about links.
    pub is_shared: bool,
    /// The peers whose links it considers up.
    pub linked: NodeSet,
    /// The peers for which a loss notification is pending. As a set, it holds at most one per peer.
    pub lost: NodeSet,
    /// The events queued while the node is paused or its store is full.
    pub inbox: VecDeque<Planned>,
    /// The time of its scheduled `Event::Wake`.
    pub wake_at: Option<Instant>,
    /// Whether the end of its turn (`Event::Turn`) is scheduled.
    pub is_turning: bool,
    /// It has not yet compared its log with the catalog.
    pub is_starting: bool,
}

impl NodeShard {
    fn new(shard: Shard<Engine>, wal: Wal) -> NodeShard {
        NodeShard {
            shard,
            catalog: wal.catalog,
            dropped: wal.dropped.clone(),
            wal,
            linked: NodeSet::default(),
            lost: NodeSet::default(),
            inbox: VecDeque::new(),
            wake_at: None,
            is_turning: false,
            is_starting: true,
            is_shared: false,
        }
    }
}

impl Node {
    /// A node that has never run.
    pub fn new(index: usize, clock: Clock, shards: usize, common: &Common) -> Node {
        let shard = |shard| NodeShard::new(empty_shard(index, shard as u8, 0, common), Wal::default());
        let shards = (0..shards).map(shard).collect();
        Node {
            clock,
            incarnation: 0,
            is_up: false,
            is_paused: false,
            stays_down: false,
            down_until: Instant::ZERO,
            storm: 0,
            shards,
        }
    }
}

/// The id of the node with this index.
pub fn id_of(node: usize) -> NodeId {
    NodeId(node as u8 + 1)
}
/// The index of the node with this id.
pub fn index_of(id: NodeId) -> usize {
    usize::from(id.0) - 1
}

impl World {
    /// Starts a node from its disks. All its shards follow the newest catalog that any of them has logged.
    pub(super) fn boot(&mut self, index: usize, seed: u64) {
        // Count the spares as nodes of the cluster. Otherwise a shard would treat them as native clients in
        // the groups that it does not host.
        let nodes = if self.swarm.changes_members { self.nodes.len() } else { self.swarm.common.nodes };
        let (node, common) = (&mut self.nodes[index], Common { nodes, ..self.swarm.common.clone() });
        assert!(!node.is_up);
        (node.incarnation, node.is_up, node.is_paused) = (node.incarnation + 1, true, false);
        for (number, hosted) in node.shards.iter_mut().enumerate() {
            let shard = empty_shard(index, number as u8, node.incarnation, &common);
            *hosted = NodeShard::new(shard, std::mem::take(&mut hosted.wal));
        }
        self.groups.iter_mut().for_each(|group| group.reboot(index, node.incarnation));
        let catalog = node.shards.iter().map(|hosted| hosted.catalog).max().unwrap_or(0);
        self.allow_leases(index);
        for shard in self.shards() {
            self.follow(index, shard, catalog, seed);
        }
        if self.layout.is_some() {
            self.connect(index);
            self.announce(index);
        }
    }

    /// Ends the turn of each shard of a node.
    pub(super) fn settle_node(&mut self, node: usize) {
        self.shards().for_each(|shard| self.settle(node, shard));
    }
}
