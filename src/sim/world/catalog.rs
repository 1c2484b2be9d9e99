//! Several groups: which ones a seed draws, how they are created and dropped, and when their clients are busy.
//!
//! The catalog is modelled by its version. The operator publishes a version at once, and each shard of each node learns it later.

use super::group::{FIRST, Group, ReplicaIndex};
use super::node::id_of;
use super::{Event, World};
use crate::adversary::LeaderDelayer;
use crate::check::Checks;
use crate::coverage::Reached;
use crate::host::Common;
use crate::machine::mix;
use crate::options::{Options, ProtocolName};
use crate::swarm::{Swarm, often};
use quorate_catalog::shard_of;
use quorate_core::base::{Body, GROUP_ONE, GroupId, Instant, NodeSet, Prng};
use std::time::Duration;

/// The maximum number of groups at one time.
const LIVE_MAX: usize = 6;
/// The maximum number of groups in a whole run.
const GROUPS_MAX: usize = 24;
/// Logs are short, so that a history outgrows the bound on the WAL although several groups share the events of a run.
const SNAPSHOT_EVERY_MAX: u64 = 40;
const TRAILING_ENTRIES_MAX: u64 = 20;
/// All clients pause for up to this long.
const LULL_US_MAX: u64 = 4_000_000;

/// What a seed selects for a run with several groups. Chances are per 100,000 events.
pub struct Layout {
    pub shards: usize,
    /// A shard notices that a link has gone down or come up after up to this long.
    pub link_us_max: u64,
    /// The newest version of the catalog.
    pub catalog: u64,
    /// No client sends a request before this time.
    pub lull_until: Instant,
    /// A shard learns a new catalog after up to this long.
    learn_us_max: u64,
    /// The chance that a group is created. `drop` is that of a drop.
    create: u64,
    drop: u64,
    /// A group's clients become idle or busy.
    toggle: u64,
    /// All clients pause.
    lull: u64,
    options: Options,
    prng: Prng,
}

impl Layout {
    /// Draws the layout of a run.
    pub fn draw(mut prng: Prng, options: &Options) -> Layout {
        let mut often = |chances: &[u64]| often(&mut prng, chances);
        Layout {
            shards: often(&[1, 1, 2, 3]) as usize,
            link_us_max: often(&[1_000, 200_000, 2_000_000]),
            catalog: 0,
            lull_until: Instant::ZERO,
            learn_us_max: often(&[1_000, 100_000, 1_500_000]),
            create: often(&[10, 40, 150]),
            drop: often(&[10, 30, 100]),
            toggle: often(&[30, 300]),
            lull: often(&[0, 20, 100]),
            options: *options,
            prng,
        }
    }
}

/// The position of the member that should lead a group, as a node computes it.
fn leader_offset(id: GroupId, members: usize) -> usize {
    (id.0 - GROUP_ONE.0) as usize % members
}

/// Adapts a group to a run with several groups.
fn adapt(group: &mut Group) {
    group.snapshot_every = group.snapshot_every.min(SNAPSHOT_EVERY_MAX);
    group.common.raft.trailing_entries = group.common.raft.trailing_entries.min(TRAILING_ENTRIES_MAX);
    group.checks = Checks::of(&group.common);
    let offset = leader_offset(group.id, group.members.len());
    group.replicas.iter_mut().for_each(|replica| replica.leader_offset = Some(offset));
}

impl World {
    /// Adds the groups of the first catalog to group 1.
    pub(super) fn draw_groups(&mut self) {
        let Some(layout) = &mut self.layout else { return };
        let (more, is_partitioned) = (layout.prng.below(4), layout.prng.chance(1, 2));
        let first = &mut self.groups[FIRST];
        adapt(first);
        if more == 0 || !is_partitioned {
            // The only partition of the default class has no preferred leader.
            first.replicas.iter_mut().for_each(|replica| replica.leader_offset = None);
        }
        (0..more).for_each(|_| self.draw_group());
    }

    /// Adds a group to the newest catalog.
    fn draw_group(&mut self) {
        let Some(Layout { prng, options, shards, catalog, .. }) = &mut self.layout else { return };
        let (id, nodes) = (GroupId(self.groups.len() as u32 + 1), self.nodes.len());
        let protocol = if prng.chance(1, 2) { ProtocolName::Raft } else { ProtocolName::Pbft };
        let is_like_first = !options.protocol.is_always_mixed() && prng.chance(2, 3);
        let protocol = if is_like_first { options.protocol } else { protocol };
        let size = nodes.min(often(prng, &[1, 2, 3, 3, 4, 4, 5, 7]) as usize);
        let mut members = NodeSet::default();
        while members.len() < size {
            members.insert(id_of(prng.below(nodes as u64) as usize));
        }
        let drawn = Swarm::draw(prng, &Options { protocol, nodes: Some(size), ..*options });
        // These options belong to the shard, so all groups share them.
        let Common { route, reads, guards, .. } = self.swarm.common;
        let mut common = Common { route, reads, guards, ..drawn.common };
        // Native clients talk to group 1 only.
        common.pbft.client_macs = false;
        let shard = shard_of(id, *shards as u8).into();
        let mut group = Group::new(id, shard, members, common, drawn.snapshot_every);
        adapt(&mut group);
        (group.created, group.is_busy) = (*catalog, prng.chance(2, 3));
        let leader_delayer = LeaderDelayer::new(Prng::from_seed(prng.next_u64()), nodes);
        if self.swarm.hunt {
            group.adversary = Some(Box::new(leader_delayer));
        }
        self.nodes.iter().enumerate().for_each(|(index, node)| group.reboot(index, node.incarnation));
        self.groups.push(group);
    }

    /// With the layout's chances, creates or drops a group, or changes the clients' pace.
    pub(super) fn maybe_change_groups(&mut self) {
        let Some(layout) = &mut self.layout else { return };
        let [create, drop, toggle, lull] = [layout.create, layout.drop, layout.toggle, layout.lull]
            .map(|chance| layout.prng.chance(chance, 100_000));
        let any = layout.prng.below(self.groups.len() as u64) as usize;
        if lull {
            layout.lull_until = self.now.after(Duration::from_micros(layout.prng.below(LULL_US_MAX)));
        }
        self.groups[any].is_busy ^= toggle;
        if create && self.groups.len() < GROUPS_MAX && self.live_groups().len() < LIVE_MAX {
            self.publish(Reached::GroupCreated, self.groups.len());
            self.draw_group();
        } else if drop && self.groups[any].id != GROUP_ONE && self.groups[any].dropped.is_none() {
            self.groups[any].dropped = Some(self.publish(Reached::GroupDropped, any));
        }
    }

    /// Makes the next version of the catalog, which changes one group.
    fn publish(&mut self, change: Reached, group: usize) -> u64 {
        let layout = self.layout.as_mut().expect("only a run with several groups has a catalog");
        layout.catalog += 1;
        let version = layout.catalog;
        self.saw(change);
        if let Some(trace) = &mut self.trace {
            trace.network(self.now, &format!("catalog {version}: {} (g{})", change.name(), group + 1));
        }
        (0..self.nodes.len()).for_each(|node| self.announce(node));
        version
    }

    /// Each shard of a node will learn the newest catalog.
    pub(super) fn announce(&mut self, node: usize) {
        let Some(Layout { catalog, learn_us_max, .. }) = self.layout else { return };
        for shard in self.shards() {
            let at = self.after_us(learn_us_max);
            self.plan_on(at, node, shard, Event::Learn { catalog });
        }
    }

    /// A shard follows a version of the catalog, as the replica agent does: it logs the catalog, then drops and adds groups.
    pub(super) fn follow(&mut self, node: usize, shard: usize, catalog: u64, seed: u64) {
        let now = self.local(node);
        let hosted = &mut self.nodes[node].shards[shard];
        let is_start = std::mem::take(&mut hosted.is_starting);
        if hosted.catalog < catalog {
            hosted.catalog = catalog;
            hosted.shard.log_catalog(Body::new(catalog.to_le_bytes().to_vec().into()));
        }
        let listed =
            self.groups.iter().filter(|group| group.created <= catalog && !group.is_dropped_in(catalog));
        hosted.is_shared |= 1 < listed.count();
        if hosted.is_shared {
            hosted.shard.links(now, hosted.linked);
        }
        let mut dropped = Vec::new();
        for group in self.groups.iter_mut().filter(|group| group.shard == shard && group.created <= catalog) {
            let Some(at) = group.position(node) else { continue };
            let (id, is_up) = (group.id, group.replicas[at].is_up);
            if group.is_dropped_in(hosted.catalog) {
                // A crash can fall between the catalog record and the drop record. The drop is then repeated
                // at the start.
                let is_repeated = is_start && hosted.wal.live.contains(&id);
                if is_up || is_repeated {
                    hosted.shard.drop_group(id);
                    group.replicas[at].is_up = false;
                    dropped.push(ReplicaIndex { group: id.0 as usize - 1, node, shard, at });
                    group.checks.coverage.saw_times(Reached::DropRepeated, is_repeated.into());
                }
            } else if !is_up {
                let seed = if id == GROUP_ONE { seed } else { mix(seed, id.0.into()) };
                let engine = group.replicas[at].recover(&group.common, now, seed);
                group.stores[at].snapshot_at = group.replicas[at].machine.applied;
                let initial =
                    if id == GROUP_ONE { crate::host::members(group.common.nodes) } else { group.members };
                hosted.shard.add_with(id, engine, initial, group.common.guards.memory_max);
            }
        }
        dropped.into_iter().for_each(|place| self.fail_abandoned_reads(place));
    }
}

/// The version in a catalog record.
pub fn version_of(body: &Body) -> u64 {
    u64::from_le_bytes(body.bytes()[..].try_into().expect("`follow` wrote it"))
}
