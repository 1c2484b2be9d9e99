//! Closes the subscribers of a front end when groups that carry their messages are unavailable.
//!
//! A subscription's *sources* are the groups whose logs hold its messages. If all are unavailable, its
//! connection is closed every few seconds, so that its client may try another node. If only some are, it is
//! closed once, so that its client knows that it may miss messages. Subscribing succeeds meanwhile (`setup`):
//! the subscriber gets its messages when the node catches up, or is closed.

use super::SessionContext;
use crate::replies::scan;
use crate::shared::announcements::is_event_subscription;
use crate::shared::hub::{KEYEVENT_PREFIX, KEYSPACE_PREFIX, Topic, after_database};
use crate::shared::outages::Outages;
use crate::shared::routes::Routes;
use quorate_core::base::{GROUP_ONE, GroupId, NodeSet};
use quorate_resp::glob::literal_prefix;
use std::ops::Range;
use std::sync::Arc;

/// The common prefix of the keyspace and keyevent notification channels.
pub(super) const NOTIFICATION_PREFIX: &[u8] = b"__key";

/// The ids of the groups whose logs hold the messages of a subscription.
fn sources(routes: &Routes, topic: Topic, name: &[u8]) -> Vec<Range<u32>> {
    let only = |group: GroupId| Vec::from_iter(Some(group.0..group.0 + 1));
    let below = |prefix: &[u8]| scan::classes(routes, prefix).map(|class| class.ids()).collect();
    if let Some(key) = after_database(name, KEYSPACE_PREFIX).filter(|_| topic == Topic::Channel) {
        return only(routes.router.group_of(key));
    }
    match topic {
        _ if is_event_subscription(topic, name) => Vec::new(),
        Topic::Channel if name.starts_with(KEYEVENT_PREFIX) => below(b""),
        Topic::Pattern if name.starts_with(NOTIFICATION_PREFIX) => {
            let keys = after_database(name, KEYSPACE_PREFIX);
            below(&keys.map(literal_prefix).unwrap_or_default())
        }
        _ => only(GROUP_ONE),
    }
}

/// For each source of a subscription, whether its messages fail to arrive. The messages of a group without a
/// replica on this node are relayed through group 1.
fn silent_sources(
    routes: &Routes,
    (topic, name): (Topic, &[u8]),
    is_down: impl Fn(GroupId) -> bool,
) -> impl Iterator<Item = bool> {
    let groups = |ids: Range<u32>| routes.groups.range(GroupId(ids.start)..GroupId(ids.end));
    let groups = sources(routes, topic, name).into_iter().flat_map(groups);
    groups.map(move |(group, view)| is_down(*group) || !view.is_member && is_down(GROUP_ONE))
}

/// Whether the subscription has sources, and the messages of none arrive.
fn is_silent(routes: &Routes, subscription: (Topic, &[u8]), is_down: impl Fn(GroupId) -> bool) -> bool {
    let mut sources = silent_sources(routes, subscription, is_down).peekable();
    sources.peek().is_some() && sources.all(|is_silent| is_silent)
}

impl SessionContext {
    /// Whether the group has been unavailable to this node for a while, and still is.
    pub fn is_down(&self, group: GroupId) -> bool {
        let unlinked = NodeSet(self.view.facts.unlinked.get());
        self.groups.routes().is_some_and(|routes| self.outages.0.has(routes, group, unlinked))
    }

    /// Whether all messages of a subscription come through group 1.
    pub fn needs_group_one(&self, topic: Topic, name: &[u8]) -> bool {
        self.groups.routes().is_none_or(|routes| is_silent(routes, (topic, name), |group| group == GROUP_ONE))
    }

    /// Adopts a new list of unavailable groups, and marks the affected subscribers for disconnection.
    #[cold]
    pub(super) fn follow_outages(&mut self, outages: Arc<Outages>) {
        let before = std::mem::replace(&mut self.outages.0, outages.clone());
        let Some(routes) = self.groups.routes().filter(|_| !outages.groups.is_empty()) else { return };
        let new = &outages.groups - &before.groups;
        let is_affected = |topic, name: &[u8]| {
            is_silent(routes, (topic, name), |group| outages.groups.contains(&group))
                || !new.is_empty()
                    && silent_sources(routes, (topic, name), |group| new.contains(&group)).any(|it| it)
        };
        let why = "this node cannot follow a group that carries its messages";
        self.subscribers.fail_if(is_affected, why);
        // Also close the subscribers to which another partition of the class has published, because the same
        // script with other keys would run in the partition that is down.
        let is_class_affected = |group: &GroupId| {
            routes
                .router
                .class_with(*group)
                .is_some_and(|class| new.iter().any(|down| class.ids().contains(&down.0)))
        };
        self.subscribers.fail_by_publisher(is_class_affected, why);
    }
}
