//! Forecasts the load of this node's clients, and hands the groups that it leads to members where they would
//! have a lower latency. A `Site` holds one node's measurements: its round-trip times, its sync time and its
//! clients' load.

use super::{Tick, positions};
use quorate_catalog::regions::can_pin_leaders;
use quorate_core::base::{Arrange, GroupId, NodeId, SortedMap};
use quorate_learn::adapt::placement::{Forecast, Layout, Move, Placer, Site};
use quorate_replica::groups::Group;
use quorate_replica::sync::bell::once;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A node reports the load of at most this many of its busiest groups, so that the message stays below the
/// size limit of `Mail`.
const REPORTED_MAX: usize = 256;
/// A node that is silent for this long is left out.
const HEARD_WITHIN: Duration = Duration::from_millis(1500);
/// The most leadership moves in one period. Each pauses its group, and has an entry in the audit trail.
const MOVES_PER_PERIOD_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Leaders {
    forecasts: SortedMap<GroupId, Forecast>,
    sites: BTreeMap<u8, Site>,
    /// When each node's measurements last arrived.
    heard: SortedMap<u8, Duration>,
    /// For each group of this node: the time at which the node became its leader or last tried to move
    /// leadership, and the state that decides on a move.
    placers: SortedMap<GroupId, (Duration, Placer)>,
}

impl Leaders {
    /// Runs one period, and returns this node's measurements for the others.
    pub fn step(&mut self, tick: &Tick<'_>) -> Site {
        let own = self.measure(tick);
        let sites = tick.peer_gossip.iter().filter_map(|(from, it)| Some((*from, it.site.clone()?)));
        for (node, site) in sites.chain([(tick.me(), own.clone())]) {
            self.sites.insert(node, site);
            self.heard.insert(node, tick.now);
        }
        self.sites.retain(|node, _| tick.now < self.heard[node] + HEARD_WITHIN);
        let (mut before, mut moves) = (std::mem::take(&mut self.placers), 0);
        for group in movable(tick).filter(|it| it.is_member) {
            let (mut since, mut placer) = before.remove(&group.id).unwrap_or((tick.now, Placer::default()));
            let leader = group.status.leader.get() as u8;
            if leader != tick.me() {
                since = tick.now;
            }
            let (voters, with_data) = tick.voters(group);
            let region = group.class.locality.leader_region.as_deref();
            let candidates =
                region.map_or(with_data, |it| with_data.and(tick.groups.catalog.regions.nodes(it)));
            let layout = Layout { group: group.id.0, voters: &positions(voters), sites: &self.sites };
            let may_move = leader == tick.me()
                && since + tick.config.adapt.cooldown <= tick.now
                && moves < MOVES_PER_PERIOD_MAX;
            if let Some(found) = placer.step(&layout, leader, &positions(candidates)).filter(|_| may_move) {
                transfer(tick, group, found, layout.rate());
                (since, moves) = (tick.now, moves + 1);
            }
            self.placers.insert(group.id, (since, placer));
        }
        own
    }

    fn measure(&mut self, tick: &Tick<'_>) -> Site {
        let (before, mut load) = (std::mem::take(&mut self.forecasts), Vec::new());
        for group in movable(tick) {
            let commands = group.tuning.as_ref().map_or(0, |it| it.commands.swap(0, Relaxed));
            let mut forecast = before.get(&group.id).copied().unwrap_or_default();
            forecast.observe(commands as f32 / tick.seconds, tick.config.adapt.has_trend);
            if 0 < commands || 0.5 <= forecast.rate() {
                self.forecasts.insert(group.id, forecast);
                load.push((group.id.0, forecast.rate().round()));
            }
        }
        load.arrange_by(|a, b| b.1.total_cmp(&a.1));
        Site {
            rtt_ms: tick
                .links
                .peers
                .iter()
                .filter_map(|(node, link)| Some((*node, link.rtt.low()?)))
                .collect(),
            sync_ms: tick.links.sync.low().unwrap_or(0.0),
            may_lead: tick.host.status.healing.may_lead(),
            load: load.into_iter().take(REPORTED_MAX).collect(),
        }
    }
}

/// The groups whose leader can be chosen. Their protocols trust the members, so the members' measurements are
/// trusted too.
fn movable<'a>(tick: &Tick<'a>) -> impl Iterator<Item = &'a Group> + use<'a> {
    tick.groups
        .all
        .values()
        .map(|group| &**group)
        .filter(|it| can_pin_leaders(it.class.protocol.capabilities()))
}

fn transfer(tick: &Tick<'_>, group: &Group, Move { to, before_ms, after_ms }: Move, rate: f32) {
    tick.host.probe.transfer_in(group.id, Some(NodeId(to)), once().0);
    let text = format!(
        "hands the leadership of group {} ({}) to node {}: for a forecast of {rate:.0} commands a second, the mean latency should fall from \
         {before_ms:.1} ms to {after_ms:.1} ms",
        group.id,
        group.class.name,
        tick.id(to)
    );
    tick.record("adapt-leader", text);
}
