//! Chooses the replica that serves bounded and local reads, for each class of which this node has no replica.

use super::{Tick, positions};
use quorate_core::base::{GroupId, NodeSet, SortedMap};
use quorate_learn::adapt::placement::choose_replica;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// A replica that has left a read unanswered is not chosen for this long.
const PENALTY: Duration = Duration::from_secs(10);

/// Until when each replica of a class is left out, by the class's first group.
#[derive(Default)]
pub(super) struct Reads(SortedMap<(GroupId, u8), Duration>);

impl Reads {
    pub fn step(&mut self, tick: &Tick<'_>) {
        self.0.retain(|_, until| tick.now < *until);
        for class in tick.groups.catalog.active() {
            let Some((group, first)) = tick.groups_of(class).next() else { continue };
            let (mut reads, mut failed) = (0, NodeSet::default());
            for (_, tuning) in tick.groups_of(class) {
                reads += tuning.stale_reads.swap(0, Relaxed);
                failed.0 |= tuning.failed_replicas.swap(0, Relaxed);
            }
            self.0.extend(failed.iter().map(|node| ((class.first_group, node.0), tick.now + PENALTY)));
            let (current, capabilities) = (first.read_replica.load(Relaxed), class.protocol.capabilities());
            let is_routed = !group.is_member && !capabilities.is_byzantine() && !capabilities.is_eventual();
            let members = &group.placement.current;
            let usable = positions(members.members.without(members.witnesses)).into_iter();
            let usable = usable.filter(|node| !self.0.contains_key(&(class.first_group, *node)));
            let forecast = |node| Some((node, tick.links.peers.get(&node)?.rtt.typical()?));
            let replicas: Vec<(u8, f32)> = usable.filter_map(forecast).collect();
            let chosen = choose_replica(current, &replicas).filter(|_| is_routed);
            let next = chosen.map_or(0, |(node, _)| node);
            if next == current
                || (reads == 0 && replicas.iter().any(|(node, _)| is_routed && *node == current))
                || (reads, current) == (0, 0)
            {
                continue;
            }
            tick.groups_of(class).for_each(|(_, tuning)| tuning.read_replica.store(next, Relaxed));
            let text = match chosen {
                Some((node, ms)) => format!(
                    "to node {}, the fastest replica that answers, with a forecast of {ms:.1} ms",
                    tick.id(node)
                ),
                None if is_routed => "through the log, because no replica answers them".into(),
                None => "the usual way, because its protocol or its members have changed".into(),
            };
            tick.record("adapt-reads", format!("sends the bounded and local reads of {} {text}", class.name));
        }
    }
}
