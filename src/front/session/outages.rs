//! What an outage of some groups means for a front end's subscribers.
//!
//! A subscription that can get no message is closed and refused, so that its client tries another node. One that has lost only some of
//! its groups is closed once, so that its client knows of the gap, and may then go on with the other groups.

use super::{Desk, REMOVED};
use crate::replies::scan;
use crate::shared::hub::{KEYEVENT_PREFIX, KEYSPACE_PREFIX, Topic, after_database};
use crate::shared::outages::Outages;
use crate::shared::routes::Routes;
use quorate_core::base::{GROUP_ONE, GroupId, NodeSet};
use quorate_resp::glob::literal_prefix;
use std::ops::Range;
use std::sync::Arc;

const CANNOT_DELIVER: &str =
    "CLUSTERDOWN this node cannot follow the group that carries these messages; subscribe at another node";
/// What the channels of both kinds of notification begin with.
pub(super) const NOTIFICATION_PREFIX: &[u8] = b"__key";

/// The ids of the groups whose logs hold the messages of a subscription.
fn sources(routes: &Routes, topic: Topic, name: &[u8]) -> Vec<Range<u32>> {
    let only = |group: GroupId| Vec::from_iter(Some(group.0..group.0 + 1));
    let below = |prefix: &[u8]| scan::classes(routes, prefix).map(|class| class.ids()).collect();
    match topic {
        Topic::Channel if let Some(key) = after_database(name, KEYSPACE_PREFIX) => {
            only(routes.router.group_of(key))
        }
        Topic::Channel if name.starts_with(KEYEVENT_PREFIX) => below(b""),
        Topic::Pattern if name.starts_with(NOTIFICATION_PREFIX) => {
            let keys = after_database(name, KEYSPACE_PREFIX);
            below(&keys.map(literal_prefix).unwrap_or_default())
        }
        _ => only(GROUP_ONE),
    }
}

/// For each source of a subscription, whether its messages fail to arrive. Without a replica they come through group 1.
fn silent_sources(
    routes: &Routes,
    (topic, name): (Topic, &[u8]),
    is_down: impl Fn(GroupId) -> bool,
) -> impl Iterator<Item = bool> {
    let groups = |ids: Range<u32>| routes.groups.range(GroupId(ids.start)..GroupId(ids.end));
    let groups = sources(routes, topic, name).into_iter().flat_map(groups);
    groups.map(move |(group, view)| is_down(*group) || !view.is_member && is_down(GROUP_ONE))
}

impl Desk {
    /// Whether the group has been unavailable to this node for a while, and still is.
    pub fn is_down(&self, group: GroupId) -> bool {
        let unlinked = NodeSet(self.view.facts.unlinked.get());
        self.groups.routes().is_some_and(|routes| self.outages.0.has(routes, group, unlinked))
    }

    /// Why this node cannot take a subscription.
    pub fn subscription_refusal(&self, topic: Topic, name: &[u8]) -> Option<&'static str> {
        if self.is_removed {
            return Some(REMOVED);
        }
        let routes = self.groups.routes().filter(|_| !self.outages.0.groups.is_empty())?;
        let mut silent = silent_sources(routes, (topic, name), |group| self.is_down(group));
        silent.all(|is_silent| is_silent).then_some(CANNOT_DELIVER)
    }

    #[cold]
    pub(super) fn follow_outages(&mut self, outages: Arc<Outages>) {
        let before = std::mem::replace(&mut self.outages.0, outages.clone());
        let Some(routes) = self.groups.routes().filter(|_| !outages.groups.is_empty()) else { return };
        let new = &outages.groups - &before.groups;
        let is_affected = |topic, name: &[u8]| {
            silent_sources(routes, (topic, name), |group| outages.groups.contains(&group)).all(|it| it)
                || !new.is_empty()
                    && silent_sources(routes, (topic, name), |group| new.contains(&group)).any(|it| it)
        };
        let why = "this node cannot follow a group that carries its messages";
        self.subscribers.fail_if(is_affected, why);
        // With other keys, the same script runs in another partition.
        let is_class_affected = |group: &GroupId| {
            routes
                .router
                .class_with(*group)
                .is_some_and(|class| new.iter().any(|down| class.ids().contains(&down.0)))
        };
        self.subscribers.fail_by_publisher(is_class_affected, why);
    }
}
