//! The routing table for the front end of a native client. The client has one shard, and presents itself as
//! the leader of all groups.

use quorate_catalog::{Catalog, Class, Router};
use quorate_core::base::{GROUP_ONE, SharedCounter, level};
use quorate_front::shared::routes::{GroupView, Routes};
use quorate_front::{Facts, FrontEnds};
use quorate_replica::groups::{Group, Groups};
use std::sync::Arc;

/// Sends every key to group 1, which refuses those of other classes.
pub(super) fn first_only(catalog: &Catalog, facts: &Facts) -> Routes {
    let Facts { leader, replicas, extent, level, loaded, .. } = facts.clone();
    let first =
        GroupView { is_member: true, leader, replicas, extent, level, loaded, ..GroupView::default() };
    let class = Class { partitions: 1, ..catalog.default_class().clone() };
    let (router, front_ends) =
        (Router::new(Arc::new(Catalog::genesis(catalog.cluster, class, &[]))), FrontEnds::new(1));
    front_ends.users().follow(catalog);
    front_ends.transactions().scatter.get_or_init(|| quorate_store::scatter);
    Routes { router, shards: 1, front_ends, groups: [(GROUP_ONE, Arc::new(first))].into() }
}

/// Routes each key to the group that owns it.
pub(super) fn all(groups: &Groups, before: &Routes) -> Routes {
    let first = &before.groups[&GROUP_ONE];
    let view = |group: &Group| match group.id {
        GROUP_ONE => GroupView { is_member: groups.all.len() == 1, ..GroupView::clone(first) },
        _ => GroupView {
            leader: first.leader.clone(),
            loaded: first.loaded.clone(),
            // The replicas check the level.
            level: SharedCounter::new(level::NEWEST),
            tuning: None,
            verification: None,
            ..group.without_replica(group.view())
        },
    };
    let views = groups.all.values().map(|group| (group.id, Arc::new(view(group)))).collect();
    Routes {
        router: Router::new(groups.catalog.clone()),
        shards: 1,
        front_ends: before.front_ends.clone(),
        groups: views,
    }
}
