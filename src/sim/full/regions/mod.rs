//! Injects the faults of regions, and checks hierarchical groups. Consecutive nodes are in different regions.
//!
//! In a hierarchical group, each region runs Raft among its nodes. Its leader, the *representative*, acts for
//! it in the *overlay*, a PBFT group whose replicas are the regions.

mod attacks;
mod consistency;

pub(super) use attacks::Byzantine;

use super::inspect::index;
use super::messages::Output;
use super::world::World;
use crate::violation::hold;
use consistency::Consistency;
use quorate_catalog::switch::tagged;
use quorate_consensus::hierarchical::Hierarchical;
use quorate_consensus::{Engine, ProtocolExt};
use quorate_core::base::{GroupId, Slot, SortedMap, SortedSet};
use quorate_core::wire::hop::Outgoing;
use quorate_core::wire::{Message, raft};

const ISOLATION: &str = "group-isolation";

/// The simulator's state for the hierarchical group of a run.
#[derive(Default)]
pub(super) struct Regions {
    pub group: Option<GroupId>,
    pub byzantine: Option<Byzantine>,
    /// The checker of the regions' PBFT messages for each era (the period between two protocol switches), by
    /// the group's id in that era.
    eras: SortedMap<GroupId, Consistency>,
    representatives: SortedSet<usize>,
    /// For each node that began to represent its region, whether its overlay replica lacked a state that it
    /// needs.
    pub takeovers: Vec<bool>,
    /// For each node and state that it has fetched, whether the node was a representative.
    pub transfers: SortedMap<(usize, Slot), bool>,
    pub regional_snapshots: u64,
    pub log_reads: u64,
}

impl World {
    pub(super) fn region_of(&self, node: usize) -> usize {
        self.swarm.region_of(self.nodes[node].index)
    }
    pub(super) fn nodes_of(&self, region: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.region_of(*node) == region).collect()
    }
    pub(super) fn hierarchical(&mut self, node: usize) -> Option<&Hierarchical> {
        if let Engine::Hierarchical(core) = self.core(node, self.regions.group?)? { Some(core) } else { None }
    }
    pub(super) fn representative(&mut self, region: usize) -> Option<usize> {
        let terms = self.nodes_of(region).into_iter().filter_map(|node| {
            Some((self.hierarchical(node).filter(|core| core.overlay().is_some())?.region().term(), node))
        });
        terms.max().map(|(_, node)| node)
    }

    /// Runs the checks after a turn of `node`.
    pub(super) fn check_region(&mut self, node: usize, output: &Output) {
        let Some(own) = self.regions.group.filter(|_| !self.is_byzantine(node)) else { return };
        let is_behind = self.hierarchical(node).and_then(|core| {
            core.overlay().map(|overlay| overlay.executed() < core.commit().max(overlay.low_watermark()))
        });
        let class = self.group(node, own).map(|group| group.class.clone());
        let eras = class.iter().flat_map(|class| class.era.previous.iter().chain([class]));
        let ids = Vec::from_iter(
            eras.filter(|it| it.protocol.capabilities().needs_regions()).map(|it| tagged(own, it.era.number)),
        );
        let (region, regions, swarm) = (self.region_of(node), &mut self.regions, &self.swarm);
        match is_behind {
            Some(is_behind) => {
                regions.takeovers.extend(regions.representatives.insert(node).then_some(is_behind))
            }
            None => _ = regions.representatives.remove(&node),
        }
        let transfers = output.transfers.iter().filter(|id| id.group == own);
        regions.transfers.extend(transfers.map(|id| ((node, id.slot), is_behind.is_some())));
        regions.log_reads += output.log_reads.iter().filter(|group| **group == own).count() as u64;
        let is_local = |other| swarm.region_of(index(other)) == region;
        let new = || Consistency::new(swarm.sizes.pbft.expect("the overlay has sizes").window);
        for Outgoing { to, group, message } in output.sent.iter().filter(|sent| ids.contains(&sent.group)) {
            match message {
                Message::Pbft(message) if !is_local(*to) => {
                    regions.eras.entry(*group).or_insert_with(new).sent(region, message, is_local);
                }
                Message::Raft(message) => {
                    hold!(ISOLATION, is_local(*to), "node {} sends {message:?} to node {to}", node + 1);
                    regions.regional_snapshots += u64::from(matches!(message, raft::Message::Chunk { .. }));
                }
                _ => (),
            }
        }
    }

    /// Cuts a node from the other regions, or else from the rest of its own.
    pub(super) fn cut_node(&mut self, node: usize, is_from_wan: bool) {
        self.say_of(node, format_args!("is cut from {}", if is_from_wan { "the WAN" } else { "its region" }));
        for peer in 0..self.nodes.len() {
            if peer != node && is_from_wan == (self.region_of(peer) != self.region_of(node)) {
                self.network.cut_between(node, peer);
            }
        }
    }
    pub(super) fn cut_off(&mut self, region: usize) {
        self.nodes_of(region).into_iter().for_each(|node| self.cut_node(node, true));
    }
    pub(super) fn stop_region(&mut self, region: usize) {
        self.nodes_of(region).into_iter().for_each(|node| self.stop(node));
    }

    /// Makes a region's representative lose its leadership.
    pub(super) fn depose(&mut self, region: usize) {
        let Some((node, group)) = self.representative(region).zip(self.regions.group) else { return };
        let millis = 400 + self.prng.below(600);
        match self.prng.below(5) {
            0 => self.stop(node),
            1 => self.pause(node, millis),
            2 => self.transfer(node, group, None),
            // It still reaches the other regions, and believes for a while that it leads.
            _ => self.cut_node(node, false),
        }
    }

    /// Injects a fault that lasts until [`World::end_outages`].
    pub(super) fn harm_region(&mut self) {
        let node = self.prng.below(self.nodes.len() as u64) as usize;
        match self.prng.below(6) {
            0 => self.stop_region(self.region_of(node)),
            1 => self.cut_off(self.region_of(node)),
            2 => self.cut_node(node, true),
            3 => self.stop(node),
            _ => self.depose(self.region_of(node)),
        }
    }
}
