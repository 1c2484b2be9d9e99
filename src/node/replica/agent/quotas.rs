//! Votes in each group's log for the memory quota that the catalog gives it (`machine::quota`).

use super::ReplicaAgent;
use super::levels::VOTES_PER_PERIOD;
use crate::groups::Group;
use quorate_core::base::{GroupId, Instant, level};
use quorate_core::catalog::Catalog;
use quorate_core::protocol::Lead;

impl<E: Lead + Send> ReplicaAgent<E> {
    /// Votes in the next groups whose state has an older quota. They take turns, so those without a quorum hold up no others.
    pub(super) fn vote_for_quotas(&mut self, now: Instant) {
        let has_quotas = |catalog: &Catalog| {
            !catalog.sections().quotas.is_empty() || catalog.classes.iter().any(|set| catalog.is_spread(set))
        };
        let Some(hosting) = self.hosting.as_mut().filter(|it| has_quotas(&it.groups.catalog)) else {
            return;
        };
        let after = std::mem::replace(&mut hosting.last_quota_vote, GroupId(0));
        let is_due = |group: &Group| {
            // A witness has no state that would show the result.
            let has_state = || self.shard.seat(group.id).is_some_and(|seat| !seat.engine.is_witness());
            !group.has_applied_quota()
                && has_state()
                && group.told.loaded.get() != 0
                && level::METERING <= group.store.level.get()
        };
        let groups = hosting.groups.hosted(hosting.shard).filter(|group| after < group.id && is_due(group));
        let due: Vec<_> =
            groups.filter_map(|group| Some((group.id, group.quota?))).take(VOTES_PER_PERIOD).collect();
        if let Some((last, _)) = due.get(VOTES_PER_PERIOD - 1) {
            hosting.last_quota_vote = *last;
        }
        due.into_iter().for_each(|(group, quota)| self.shard.vote_for_quota(now, group, quota));
    }
}
