//! The network of the simulated regions, and the faults of nodes, links and whole regions.

use super::cluster::{Cluster, Event};
use super::node::GLOBAL;
use crate::host::disk::Snapshot;
use crate::violation::hold;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, NodeSet, Slot};
use quorate_core::machine::era::GAP;
use quorate_core::protocol::Lead;
use quorate_core::wire::Message;
use quorate_core::wire::members::Members;
use std::time::Duration;

const SAFETY: &str = "state-machine-safety";

impl Cluster {
    /// The two copies of a twinned region never meet, and each reaches only some of the other regions.
    pub(super) fn is_cut(&self, a: usize, b: usize) -> bool {
        let (one, other) = (&self.nodes[a], &self.nodes[b]);
        let is_apart = match (one.region, other.region) {
            (0, 0) => one.is_twin != other.is_twin,
            (0, region) => !self.byzantine.reaches(one.is_twin, region),
            (region, 0) => !self.byzantine.reaches(other.is_twin, region),
            _ => false,
        };
        is_apart || self.cuts.contains(&(a.min(b), a.max(b)))
    }
    fn is_linked(&self, a: usize, b: usize) -> bool {
        a != b && self.nodes[a].is_up() && self.nodes[b].is_up() && !self.is_cut(a, b)
    }

    /// Sends a message to every copy of a node, after `hold` microseconds.
    pub(super) fn transmit(
        &mut self,
        from: usize,
        to: NodeId,
        (group, message): (GroupId, &Message),
        hold: u64,
    ) {
        for receiver in 0..self.nodes.len() {
            if self.nodes[receiver].id != to || !self.is_linked(from, receiver) {
                continue;
            }
            let delay = hold + self.shape.delay(self.nodes[from].region, self.nodes[receiver].region);
            let fate = self.prng.chance(self.unreliable, 1000).then(|| self.prng.below(3));
            let late = delay + self.prng.below(500_000);
            let delays = match fate {
                None => &[delay][..],
                Some(0) => &[],
                // A link never repeats a frame, and the route relies on that.
                Some(1) if !matches!(message, Message::Forward(_)) => &[delay, late],
                Some(_) => &[late],
            };
            for delay in delays {
                self.plan(*delay, receiver, Event::Deliver { from, group, message: message.clone() });
            }
            if delays.is_empty() {
                self.plan(1000, from, Event::Lost(to));
            }
        }
    }

    /// Makes a change, and then tells the nodes of their links.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Cluster)) {
        let count = self.nodes.len();
        let links = |cluster: &Cluster, node: usize| -> NodeSet {
            (0..count)
                .filter(|peer| cluster.is_linked(node, *peer))
                .map(|peer| cluster.nodes[peer].id)
                .collect()
        };
        let before: Vec<NodeSet> = (0..count).map(|node| links(self, node)).collect();
        change(self);
        for (node, before) in before.into_iter().enumerate() {
            if !self.nodes[node].is_up() {
                continue;
            }
            let linked = links(self, node);
            if self.shape.has_links {
                self.nodes[node].shard.links(self.now, linked);
            }
            linked.without(before).iter().for_each(|peer| self.plan(0, node, Event::Lost(peer)));
            self.plan(0, node, Event::Wake);
        }
    }

    /// Starts every node that is down, and ends all faults but Byzantine behaviour.
    pub(super) fn heal(&mut self) {
        self.unreliable = 0;
        self.change(|cluster| {
            cluster.cuts.clear();
            (0..cluster.nodes.len()).for_each(|node| cluster.start(node));
        });
    }

    fn start(&mut self, node: usize) {
        if !self.nodes[node].is_up() {
            self.nodes[node].start(&self.shape, self.now, self.prng.next_u64());
        }
    }
    /// Power is lost, with some of the writes that were under way.
    fn crash(&mut self, node: usize) {
        self.nodes[node].life += 1;
        for replica in &mut self.nodes[node].replicas {
            replica.crash(self.prng.below(replica.disk.unfinished() as u64 + 1) as usize);
            if self.prng.chance(1, 2) {
                replica.disk.compact();
            }
        }
    }

    fn nodes_of(&self, region: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].region == region).collect()
    }
    /// Cuts a node from those whose region passes the test.
    fn cut(&mut self, node: usize, is_cut: impl Fn(usize) -> bool) {
        let peers = (0..self.nodes.len()).filter(|peer| is_cut(self.nodes[*peer].region));
        self.cuts.extend(peers.map(|peer| (node.min(peer), node.max(peer))));
    }

    pub(super) fn crash_region(&mut self, region: usize) {
        self.change(|cluster| cluster.nodes_of(region).into_iter().for_each(|node| cluster.crash(node)));
    }
    pub(super) fn cut_off(&mut self, region: usize) {
        self.change(|cluster| {
            cluster.nodes_of(region).into_iter().for_each(|node| cluster.cut(node, |other| other != region));
        });
    }
    pub(super) fn cut_from_wan(&mut self, node: usize) {
        let region = self.nodes[node].region;
        self.change(|cluster| cluster.cut(node, |other| other != region));
    }

    /// The region of the primary of the newest view.
    pub(super) fn primary_region(&self) -> usize {
        let views = self.correct().map(|node| node.core().standing().term);
        views.max().unwrap_or(0) as usize % self.shape.regions
    }
    pub(super) fn representative(&self, region: usize) -> Option<usize> {
        let represents =
            |node: &usize| self.nodes[*node].is_up() && self.nodes[*node].core().overlay().is_some();
        self.nodes_of(region)
            .into_iter()
            .filter(represents)
            .max_by_key(|node| self.nodes[*node].core().region().term())
    }

    /// Takes the leadership from a representative, most often the primary's, and heals the cluster a little later.
    pub(super) fn change_a_leader(&mut self) {
        self.depose();
        let (during, after) = (400 + self.prng.below(1200), self.prng.below(600));
        self.run(during);
        self.heal();
        self.run(after);
    }

    fn depose(&mut self) {
        let any = self.prng.below(self.shape.regions as u64) as usize;
        let region = if self.prng.chance(2, 3) { self.primary_region() } else { any };
        let Some(node) = self.representative(region) else { return };
        let (way, pause) = (self.prng.below(5), Duration::from_millis(400 + self.prng.below(600)));
        self.change(|cluster| match way {
            0 => cluster.crash(node),
            1 => cluster.nodes[node].paused_until = cluster.now.after(pause),
            2 => cluster.nodes[node].shard.transfer(cluster.now, GROUP_ONE, None),
            // It still reaches the other regions, and believes for a while that it leads.
            _ => cluster.cut(node, |other| other == region),
        });
    }

    /// Injects one fault, and lets it last. Faults add up until the cluster is healed.
    pub(super) fn inject_any(&mut self) {
        let node = self.prng.below(self.nodes.len() as u64) as usize;
        let region = self.nodes[node].region;
        match self.prng.below(12) {
            0 => self.crash_region(region),
            1 => self.cut_off(region),
            2 => self.cut_from_wan(node),
            3 => self.change(|cluster| cluster.crash(node)),
            4 | 5 => self.depose(),
            6 => self.unreliable = 10 + self.prng.below(60),
            7 => self.depose_after_transfer(region),
            8 if self.prng.chance(1, 3) => {
                (0..self.shape.regions).for_each(|region| self.crash_region(region));
                self.heal();
            }
            _ => self.heal(),
        }
        self.shuffle_twins();
        let millis = if self.prng.chance(1, 5) { 5000 } else { 100 + self.prng.below(1000) };
        self.run(millis);
    }

    /// Region 0 has the state with which an era begins, and one node each of regions 1 and 2. The other nodes are a quorum of regions,
    /// and run alone at first.
    pub(super) fn begin_era(&mut self) {
        let has_state = |node: usize| self.nodes[node].region == 0 || node < 3;
        let (with, without): (Vec<usize>, Vec<usize>) =
            (0..self.nodes.len()).partition(|node| has_state(*node));
        for &node in &with {
            let machine = &mut self.nodes[node].replicas[GLOBAL].machine;
            (machine.applied, machine.members) = (Slot(GAP), Members::at(Slot(GAP), self.shape.membership()));
        }
        self.change(|cluster| with.iter().for_each(|node| cluster.save_and_crash(*node)));
        self.run(4000);
        for node in without {
            let applied = self.nodes[node].replicas[GLOBAL].machine.applied;
            hold!(SAFETY, applied == Slot::ZERO, "nodes without the state have decided slot {applied}");
        }
        self.heal();
    }

    /// Every node restarts from a snapshot that no core has requested, as it may once its log is sealed.
    pub(super) fn restart_from_present_states(&mut self) {
        self.change(|cluster| (0..cluster.nodes.len()).for_each(|node| cluster.save_and_crash(node)));
        self.heal();
    }

    fn save_and_crash(&mut self, node: usize) {
        let replica = &mut self.nodes[node].replicas[GLOBAL];
        replica
            .disk
            .keep_snapshot(Snapshot { id: replica.machine.id(GROUP_ONE), bytes: replica.machine.save() });
        self.crash(node);
    }

    /// A region falls far behind. Its representative fetches a state, and crashes before its followers have that state.
    pub(super) fn depose_after_transfer(&mut self, region: usize) {
        self.heal();
        self.cut_off(region);
        self.run(5000);
        self.heal();
        for _ in 0..20_000 {
            self.step();
            let Some(node) = self.representative(region) else { continue };
            let applied = |node: usize| self.nodes[node].replicas[GLOBAL].machine.applied.0;
            if self.nodes_of(region).into_iter().any(|other| applied(other) + 32 < applied(node)) {
                // Time for the region to commit the record of the new checkpoint.
                (0..self.prng.below(40)).for_each(|_| self.step());
                return self.change(|cluster| cluster.crash(node));
            }
        }
    }
}
