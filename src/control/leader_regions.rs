//! Transfers the leadership of a group to the region that its class pins it to. Any member may win an
//! election, so that the group survives the loss of that region. A leader elsewhere then transfers leadership
//! back.

use quorate_catalog::regions::can_pin_leaders;
use quorate_core::base::{GroupId, NodeId, NodeSet, SortedMap};
use quorate_replica::context::Context;
use quorate_replica::sync::bell;
use quorate_replica::sync::env;
use std::rc::Rc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(500);
/// A transfer to a member that lags pauses writes, so the ticks between two attempts double, up to this many.
const TICKS_BETWEEN_MAX: u32 = 32;

/// Runs until the admin thread ends.
pub async fn run(context: Rc<Context>) {
    // For each group, the number of ticks for which this node has led it although leadership could move.
    let mut waiting: SortedMap<GroupId, u32> = SortedMap::new();
    loop {
        env::sleep(TICK).await;
        let before = std::mem::take(&mut waiting);
        for (group, candidates) in misplaced(&context) {
            let ticks = before.get(&group).map_or(1, |ticks| ticks.saturating_add(1));
            waiting.insert(group, ticks);
            if let Some(attempt) = attempt_at(ticks) {
                let to = candidates.iter().nth((group.0 as usize + attempt as usize) % candidates.len());
                context.probe.transfer_in(group, to, bell::once().0);
            }
        }
    }
}

/// The number of the attempt that is due after so many ticks.
fn attempt_at(ticks: u32) -> Option<u32> {
    let is_due = ticks.is_power_of_two() || ticks.is_multiple_of(TICKS_BETWEEN_MAX);
    is_due.then(|| ticks.min(TICKS_BETWEEN_MAX).ilog2() + ticks.saturating_sub(1) / TICKS_BETWEEN_MAX)
}

/// The groups that this node leads from outside their leader region. Each comes with the voters in that
/// region that have data and are connected to this node.
fn misplaced(context: &Context) -> Vec<(GroupId, NodeSet)> {
    let Some(access) = context.probe.groups() else { return Vec::new() };
    let (groups, config) = (access.directory.latest(), access.directory.config());
    let (mut linked, mut found) = (None, Vec::new());
    for class in groups.catalog.active().filter(|class| can_pin_leaders(class.protocol.capabilities())) {
        let elsewhere = class.locality.leader_region.as_deref().filter(|it| config.region() != Some(it));
        let Some(region) = elsewhere else { continue };
        let hosted = class.groups().filter_map(|id| groups.all.get(&id)).filter(|group| group.is_member);
        for group in hosted.filter(|group| group.status.leader.get() == u64::from(config.node.id.0)) {
            let linked: NodeSet = *linked.get_or_insert_with(|| {
                context.status.facts().peers.iter().filter(|it| it.up).map(|it| NodeId(it.node)).collect()
            });
            let members = &group.placement.current;
            let with_data = members.voters().without(members.witnesses);
            let candidates = with_data.and(groups.catalog.regions.nodes(region)).and(linked);
            found.extend((!candidates.is_empty()).then_some((group.id, candidates)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_back_off_and_each_asks_the_next_member() {
        let due: Vec<_> = (1..=100).filter_map(|ticks| Some((ticks, attempt_at(ticks)?))).collect();
        assert_eq!(due, [(1, 0), (2, 1), (4, 2), (8, 3), (16, 4), (32, 5), (64, 6), (96, 7)]);
    }
}
