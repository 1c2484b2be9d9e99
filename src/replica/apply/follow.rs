//! Keeps the agent's groups equal to those that the node's [`Directory`] places on its shard.

use super::catalog::CatalogOffers;
use super::era::Eras;
use super::events::Forwarder;
use super::hosted::{Hosted, RECLAIMED_PER_TURN};
use super::indexes::survey;
use super::intake::refusal;
use super::replies::{GroupReplies, Losses};
use super::shared::Shared;
use super::{ApplyAgent, Observable, Ports};
use crate::groups::backup_plan::Plan;
use crate::groups::status::StoreStatus;
use crate::groups::unshipped::Budget;
use crate::groups::{Directory, Group, Groups};
use crate::index_files::IndexFiles;
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, Origin};
use quorate_core::limits::is_client;
use quorate_core::machine::Applier;
use quorate_core::wire::hop::{Answer, Decided, Failure, PeerCounters};
use quorate_front::replies::NativeTally;
use std::borrow::BorrowMut;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A turn starts or frees at most this many groups.
const GROUPS_PER_TURN: usize = 16;

/// How the agent makes the parts of a group that depend on its machine.
pub(super) struct Factory<M: Observable, S> {
    pub state: fn(&Group) -> S,
    pub status: fn(&Group) -> M::Status,
}

pub(super) struct Follower<M: Observable, S> {
    pub directory: Directory,
    pub shard: u8,
    seen: u64,
    pub groups: Arc<Groups>,
    factory: Factory<M, S>,
    /// New groups. One that gets input starts at once.
    unstarted: Vec<GroupId>,
    losses: Losses,
    /// The sum of `losses` when the groups were last woken to resend, or `None` if no group sends digests.
    losses_seen: Option<u64>,
}

impl<M: Observable, S: BorrowMut<Applier<M>>> Follower<M, S> {
    fn hosted(&self, id: GroupId) -> Option<&Group> {
        self.groups.all.get(&id).map(Arc::as_ref).filter(|group| group.shard == self.shard && group.is_member)
    }
    /// Starts a hosted group from `state`, or else empty.
    fn start(&self, id: GroupId, state: Option<S>) -> Option<Hosted<M, S>> {
        let (newest, me) = (self.hosted(id)?, self.directory.config().node.id);
        let state = state.unwrap_or_else(|| (self.factory.state)(newest.earliest()));
        let group = newest.in_era(state.borrow().era().number);
        let replies = Some(GroupReplies::of(group, me, &self.losses));
        let mut hosted = Hosted::new(state, (self.factory.status)(group), group.triggers(), replies);
        let level = hosted.applier().level();
        if let Some((keyspace, files)) = hosted.keyspace().zip(self.directory.storage().values(self.shard)) {
            keyspace.use_values(&files.values, level);
        }
        hosted.fence = group.status.repairing.clone();
        (hosted.applied_quota, hosted.usage) = (group.applied_quota.clone(), group.usage.clone());
        hosted.is_eventual = group.class.protocol.capabilities().is_eventual();
        hosted.usage.disk_news = self.directory.storage().disk.news.clone();
        hosted.applier_mut().machine_mut().connect(id, &self.directory.routes().latest().front_ends);
        if id != GROUP_ONE {
            hosted.eras = Some(Box::new(Eras::new(group, me, self.losses.clone())));
            hosted.applier_mut().machine_mut().follow_class(&group.class);
            hosted.learn_eras(&self.groups.all[&id]);
        }
        Some(hosted)
    }
    /// Whether a message to a member may have been lost since the last call.
    fn has_new_losses(&mut self) -> bool {
        let Some(seen) = &mut self.losses_seen else { return false };
        let sum = self.losses.values().map(|lost| lost.get()).sum();
        std::mem::replace(seen, sum) != sum
    }
}

impl<M: Observable<Status = StoreStatus>> ApplyAgent<M> {
    /// The agent of a node with one shard. A group without a state in `states` starts from `empty`.
    pub fn with_states(
        directory: Directory,
        states: Vec<Applier<M>>,
        empty: fn(&Group) -> Applier<M>,
        own: Origin,
        ports: Ports,
        peers: &BTreeMap<NodeId, PeerCounters>,
    ) -> Self {
        let factory = Factory { state: empty, status: |group| group.store.clone() };
        Self::following((directory, 0), (states, factory), own, ports, peers)
    }
}

impl<M: Observable, S: BorrowMut<Applier<M>>> ApplyAgent<M, S> {
    pub(super) fn following(
        (directory, shard): (Directory, u8),
        (states, factory): (Vec<S>, Factory<M, S>),
        own: Origin,
        ports: Ports,
        peers: &BTreeMap<NodeId, PeerCounters>,
    ) -> Self {
        let (mut agent, _) = Self::without_groups(own, ports);
        agent.shared.replies_kept_for = 2 * directory.config().times.answer_within_max();
        agent.shared.compare_interval = directory.config().store.compare_interval;
        agent.shared.cache = directory.storage().values(shard).map(super::cache::Cache::new);
        agent.shared.directory = Some((directory.clone(), shard));
        agent.shared.catalogs = Some(CatalogOffers::new(directory.clone()));
        agent.shared.forwarder = Some(Forwarder::new(directory.clone()));
        agent.shared.native_tally = Some(NativeTally::new(directory.routes().latest().front_ends.clone()));
        agent.shared.tracker = directory.tracker().get().map(|tracker| tracker.for_shard(shard));
        let nodes = peers.iter().filter(|(node, _)| !is_client(**node));
        let losses = Arc::new(nodes.map(|(node, counters)| (*node, counters.lost.clone())).collect());
        let mut seen = 0;
        let groups = directory.news(&mut seen).expect("a first call finds news");
        let unstarted = Vec::new();
        let follower =
            Follower { directory, shard, seen, groups, factory, unstarted, losses, losses_seen: None };
        for state in states {
            if let Some(group) = follower.start(state.borrow().group(), Some(state)) {
                agent.host(group);
            }
        }
        let config = follower.directory.config();
        agent.shared.index_files =
            agent.shared.cache.as_ref().map(|_| IndexFiles::of(&config.node.dir, shard));
        for id in agent
            .shared
            .index_files
            .iter()
            .flat_map(|files| survey(files, |id| agent.groups.contains_key(&id)))
            .collect::<Vec<_>>()
        {
            agent.groups.get_mut(&id).into_iter().for_each(|group| group.load_indexes(&agent.shared));
        }
        agent.follower = Some(follower);
        agent.reconcile();
        agent.start_if_new(GROUP_ONE);
        agent
    }

    /// Does this turn's share of starting and freeing groups, and returns how much that was.
    pub(super) fn follow(&mut self) -> usize {
        let mut done = usize::from(self.read_directory()) + self.free_dropped();
        for _ in 0..GROUPS_PER_TURN {
            let Some(id) = self.follower.as_mut().and_then(|follower| follower.unstarted.pop()) else {
                break;
            };
            self.start_if_new(id);
            done += 1;
        }
        if self.follower.as_mut().is_some_and(Follower::has_new_losses) {
            for (id, group) in &mut self.groups {
                if group.replies.as_ref().is_some_and(GroupReplies::has_digests) {
                    self.schedule.wake(*id, &mut group.place);
                }
            }
        }
        done
    }

    /// Starts the group if it belongs here and does not run yet. The replica may have seen it in the directory before this agent has.
    pub(super) fn start_if_new(&mut self, id: GroupId) {
        if self.groups.contains_key(&id) {
            return;
        }
        self.read_directory();
        if let Some(group) = self.follower.as_ref().and_then(|follower| follower.start(id, None)) {
            self.host(group);
        }
    }

    /// Returns whether the catalog has changed.
    fn read_directory(&mut self) -> bool {
        let Some(follower) = &mut self.follower else { return false };
        let Some(groups) = follower.directory.news(&mut follower.seen) else { return false };
        follower.groups = groups;
        self.reconcile();
        true
    }

    fn reconcile(&mut self) {
        let Some(follower) = &mut self.follower else { return };
        let used = follower.directory.storage().unshipped_bytes.clone();
        self.shared.backup_budget =
            Plan::of(&follower.groups.catalog).map(|plan| Budget { used, limit: plan.buffer_bytes });
        let gone: Vec<GroupId> =
            self.groups.keys().copied().filter(|id| follower.hosted(*id).is_none()).collect();
        for id in gone {
            let mut group = self.groups.remove(&id).expect("it was just listed");
            self.schedule.disarm(id, &mut group.place);
            group.snapshots.restart(id, &mut self.shared);
            group.set_paused(&mut self.shared, false);
            self.shared.totals.memory -= group.counts.memory;
            self.dropped.push_back(group);
        }
        for (id, group) in &mut self.groups {
            if group.learn_eras(&follower.groups.all[id]) {
                self.schedule.wake(*id, &mut group.place);
            }
        }
        let hosted = || follower.groups.hosted(follower.shard);
        let unstarted = hosted().map(|group| group.id).filter(|id| !self.groups.contains_key(id)).collect();
        let is_sole = follower.groups.all.len() == 1 && follower.hosted(GROUP_ONE).is_some();
        let resends = !is_sole && hosted().any(|group| group.verifies());
        follower.unstarted = unstarted;
        follower.losses_seen = resends.then(|| follower.losses_seen.unwrap_or(0));
        self.shared.sole = is_sole.then_some(GROUP_ONE);
        // While it was the only group it had no timer.
        self.wake(GROUP_ONE);
    }

    fn free_dropped(&mut self) -> usize {
        for count in 0..GROUPS_PER_TURN {
            if let Some((directory, shard)) =
                self.shared.directory.as_ref().filter(|_| 0 < count + self.dropped.len())
            {
                directory.compaction().shard(*shard).dropped.set(self.dropped.len() as u64);
            }
            let Some(group) = self.dropped.front_mut() else { return count };
            let refused = group.refuse_input(&mut self.shared);
            if refused != Some(0) {
                return count + refused.unwrap_or(0);
            }
            if !std::mem::replace(&mut group.is_disposed, true) {
                group.abort_restore();
                group.applier_mut().machine_mut().dispose();
            }
            let reclaimed = group.applier_mut().machine_mut().reclaim(RECLAIMED_PER_TURN);
            let slot = group.applier().applied().next();
            group.keyspace().into_iter().for_each(|keyspace| keyspace.retire_values(slot));
            if RECLAIMED_PER_TURN <= reclaimed {
                return count + 1;
            }
            if !group.drop_indexes(&mut self.shared) {
                return count;
            }
            self.dropped.pop_front();
        }
        GROUPS_PER_TURN
    }
}

impl<M: Observable, S: BorrowMut<Applier<M>>> Hosted<M, S> {
    /// Fails some of the batches that wait in a dropped group, and returns how many. Returns `None` if the ring has no space.
    fn refuse_input(&mut self, shared: &mut Shared) -> Option<usize> {
        for count in 0..RECLAIMED_PER_TURN {
            let is_empty = self.waiting.is_empty() && self.held.is_none() && self.backlog.is_empty();
            if is_empty {
                return Some(count);
            }
            if !shared.has_answer_space(self.id) {
                return (0 < count).then_some(count);
            }
            let answer = if let Some(read) = self.waiting.pop_front() {
                Some(Answer::ReadFailed { id: read.id, why: Failure::NoGroup })
            } else {
                let held = self.held.take().map(|held| Decided::Commit {
                    group: self.id,
                    entry: held.entry,
                    at: held.at,
                    is_answered: false,
                });
                held.or_else(|| self.backlog.pop(shared)).and_then(|value| refusal(&value, shared.own))
            };
            if let Some(answer) = answer {
                shared.answer(self.id, answer);
            }
        }
        Some(RECLAIMED_PER_TURN)
    }
}
