//! Detects outages. A group is in an *outage* if this node has been unable to follow it for longer than an
//! election takes.
//!
//! A command would discover this by failing. But a subscriber sends no commands, and a command that can do
//! without a group should not wait for it.

use super::network_split::SplitState;
use super::routes::{GroupView, Routes};
use quorate_core::base::{GroupId, Instant, NodeSet};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What an [`OutageWatch`] has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Outages {
    pub groups: BTreeSet<GroupId>,
    /// The node cannot append to its log, so its replicas make no progress.
    is_log_stalled: bool,
}

impl Outages {
    fn is_replica_stuck(&self, view: &GroupView) -> bool {
        view.is_member && (self.is_log_stalled || view.leader.get() == 0 || view.repairing.get() != 0)
    }

    /// Whether the group is in an outage that shows no sign of having ended.
    pub fn has(&self, routes: &Routes, group: GroupId, unlinked: NodeSet) -> bool {
        let split_state = routes.front_ends.split_state();
        self.groups.contains(&group)
            && routes.groups.get(&group).is_some_and(|view| {
                self.is_replica_stuck(view)
                    || lacks_quorum(split_state, group, view) && !split_state.is_mending(unlinked)
            })
    }
}

/// Whether this node's side of a network split cannot serve the group. An eventually consistent group needs
/// only one voter there.
pub(super) fn lacks_quorum(split_state: &SplitState, group: GroupId, view: &GroupView) -> bool {
    match view.availability.is_eventual {
        true => view.availability.voters.without(split_state.apart()).is_empty(),
        false => split_state.is_cut_off(group, view),
    }
}

/// Detects outages, and publishes them to the front ends.
pub struct OutageWatch {
    /// How long a failure must last to count as an outage.
    duration_min: Duration,
    failing_since: BTreeMap<GroupId, Instant>,
    published: Outages,
    /// When the outages are published again, for clients that subscribed while an outage seemed to end.
    repeat_at: Instant,
}

impl OutageWatch {
    /// A failure is an outage once it has lasted for `duration_min`.
    pub fn new(duration_min: Duration) -> OutageWatch {
        let (failing_since, published) = Default::default();
        OutageWatch { duration_min, failing_since, published, repeat_at: Instant::ZERO }
    }

    /// Call it a few times per second.
    pub fn step(&mut self, now: Instant, routes: &Routes, is_log_stalled: bool) {
        let split_state = routes.front_ends.split_state();
        let mut found = Outages { groups: BTreeSet::new(), is_log_stalled };
        let before = std::mem::take(&mut self.failing_since);
        for (group, view) in &routes.groups {
            if found.is_replica_stuck(view) || lacks_quorum(split_state, *group, view) {
                let since = before.get(group).copied().unwrap_or(now);
                self.failing_since.insert(*group, since);
                found.groups.extend((self.duration_min <= now.since(since)).then_some(*group));
            }
        }
        if found != self.published || !found.groups.is_empty() && self.repeat_at <= now {
            routes.front_ends.outages().put(found.clone());
            (self.published, self.repeat_at) = (found, now.after(self.duration_min));
            routes.front_ends.wake();
        }
    }
}
