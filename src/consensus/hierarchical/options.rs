//! [`Layout`] lists the regions of a hierarchical group, and [`Options`] holds the settings of its *overlay*,
//! the PBFT group whose members are the regions.

use crate::bft::Quorum;
use crate::pbft;
use crate::registry::Settings;
use quorate_core::base::{NodeId, NodeSet};
use std::time::Duration;

/// The members of a group by region. In the overlay, a region has the id of its lowest node.
pub(super) struct Layout {
    /// The nodes of each region. The sets are disjoint, and none is empty.
    pub regions: Vec<NodeSet>,
    /// The index of this node's region.
    pub own: usize,
}

impl Layout {
    /// If the settings name no regions, each member is a region of its own.
    pub fn new(settings: &Settings, members: NodeSet, me: NodeId) -> Layout {
        let regions = match settings.regions.is_empty() {
            true => members.iter().map(|node| NodeSet::from_iter([node])).collect(),
            false => settings.regions.clone(),
        };
        let own = regions.iter().position(|nodes| nodes.contains(me)).expect("every member has a region");
        Layout { regions, own }
    }
    pub fn region_of(&self, node: NodeId) -> Option<usize> {
        self.regions.iter().position(|nodes| nodes.contains(node))
    }
    /// The nodes of this node's region.
    pub fn local(&self) -> NodeSet {
        self.regions[self.own]
    }
    /// The indexes of the other regions.
    pub fn others(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.own;
        (0..self.regions.len()).filter(move |region| *region != own)
    }
    /// A region's id in the overlay.
    pub fn member(&self, region: usize) -> NodeId {
        NodeId(self.regions[region].0.trailing_zeros() as u8)
    }
    /// Returns the overlay ids of the regions that contain one of `nodes`.
    pub fn members_among(&self, nodes: NodeSet) -> NodeSet {
        let is_among = |region: &usize| !self.regions[*region].and(nodes).is_empty();
        (0..self.regions.len()).filter(is_among).map(|region| self.member(region)).collect()
    }
}

pub(super) struct Options {
    pub overlay: pbft::Options,
    /// The overlay's first primary, counted from the region with the lowest id.
    pub leader_offset: Option<usize>,
    /// How long a node waits for one of its batches before it submits them again.
    pub retry_after: Duration,
}

/// The settings of the overlay as a PBFT group.
pub(super) fn overlay_settings(settings: &Settings) -> Settings {
    let regions = if settings.regions.is_empty() { settings.quorum.n() } else { settings.regions.len() };
    // An election in the primary's region is no reason to change the view.
    let request_timeout = settings.pbft.request_timeout + 2 * settings.raft.election_max;
    Settings {
        quorum: Quorum::most(regions),
        pbft: pbft::Settings { request_timeout, ..settings.pbft },
        ..settings.clone()
    }
}

impl Options {
    pub fn from_settings(settings: &Settings) -> Options {
        let overlay = pbft::Options {
            // Nothing leaves a region before the region has committed it.
            early_pre_prepares: false,
            // A commit must follow the record of its decision in the regional log.
            note_pause: Duration::ZERO,
            // These three features use MACs between nodes or wait for particular nodes, but any node may
            // represent a region.
            client_macs: false,
            collect_from: usize::MAX,
            defers_votes: false,
            ..pbft::Options::from_settings(&overlay_settings(settings))
        };
        Options { leader_offset: settings.leader_offset, retry_after: overlay.request_timeout / 2, overlay }
    }
}
