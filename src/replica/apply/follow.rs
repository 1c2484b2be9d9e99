//! Starts and frees the agent's groups, so that they match those that the node's [`Directory`] places on its
//! shard.

use super::era::Eras;
use super::hosted::{Hosted, RECLAIMED_PER_TURN};
use super::indexes::remove_unhosted_files;
use super::intake::refusal;
use super::replies::{GroupReplies, Losses};
use super::schedule::Schedule;
use super::shared::Shared;
use super::{ApplyAgent, HostedMachine, Ports};
use crate::groups::backup_plan::Plan;
use crate::groups::unshipped::Budget;
use crate::groups::{Directory, Group, Groups};
use quorate_core::base::{GROUP_ONE, GroupId, NodeId, Origin, SortedMap};
use quorate_core::limits::is_client;
use quorate_core::machine::StateMachine;
use quorate_core::wire::hop::{Answer, Decided, Failure, PeerCounters, SnapshotId};
use quorate_store::{FaultModel, Store};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// A turn starts or frees at most this many groups.
const GROUPS_PER_TURN: usize = 16;

/// The agent's view of the directory.
pub(super) struct Follower {
    /// The version of the directory that `groups` is from.
    seen: u64,
    pub groups: Arc<Groups>,
    /// New groups that have not started yet. One that receives input starts immediately.
    unstarted: Vec<GroupId>,
    /// For each other node, the count of messages to it that were lost.
    losses: Losses,
    /// The sum of `losses` when the groups were last woken to resend the digests of their replies, or `None`
    /// if no group sends such digests.
    losses_seen: Option<u64>,
}

impl Follower {
    fn new(directory: &Directory, peers: &BTreeMap<NodeId, PeerCounters>) -> Follower {
        let nodes = peers.iter().filter(|(node, _)| !is_client(**node));
        let losses = Arc::new(nodes.map(|(node, counters)| (*node, counters.lost.clone())).collect());
        let mut seen = 0;
        let groups = directory.news(&mut seen).expect("a first call finds news");
        Follower { seen, groups, unstarted: Vec::new(), losses, losses_seen: None }
    }
    /// The group, if this node's replica of it belongs on `shard`.
    fn hosted(&self, id: GroupId, shard: u8) -> Option<&Arc<Group>> {
        self.groups.all.get(&id).filter(|group| group.shard == shard && group.is_member)
    }
    /// Whether a message to a member may have been lost since the last call.
    fn has_new_losses(&mut self) -> bool {
        let Some(seen) = &mut self.losses_seen else { return false };
        let sum = self.losses.values().map(|lost| lost.get()).sum();
        std::mem::replace(seen, sum) != sum
    }
}

impl<M: HostedMachine> ApplyAgent<M> {
    /// The agent for all groups that `directory` places on `shard`, now or later. A group without a recovered
    /// store in `stores` starts empty. `own` is the origin (node, front end and incarnation) with which this
    /// shard's batches are labelled.
    pub fn new(
        directory: Directory,
        shard: u8,
        stores: Vec<Store<M>>,
        own: Origin,
        ports: Ports,
        peers: &BTreeMap<NodeId, PeerCounters>,
    ) -> Self {
        let mut agent = ApplyAgent {
            groups: SortedMap::new(),
            dropped: VecDeque::new(),
            schedule: Schedule::default(),
            follower: Follower::new(&directory, peers),
            shared: Shared::new(directory, shard, own, ports),
            are_turns_long: false,
            has_yielded: false,
            was_full: false,
        };
        for store in stores {
            agent.start_group(store.applier().group(), Some(store));
        }
        agent.load_saved_indexes();
        agent.reconcile();
        agent.start_if_new(GROUP_ONE);
        agent
    }

    fn load_saved_indexes(&mut self) {
        let Some(files) = &self.shared.index_files else { return };
        let mut loading = self.shared.directory.storage().take_loading_indexes(self.shared.shard);
        for id in Vec::from_iter(remove_unhosted_files(files, |id| self.groups.contains_key(&id))) {
            if let Some(group) = self.groups.get_mut(&id) {
                group.load_indexes(&self.shared, &mut loading);
            }
        }
    }

    /// Starts the group if it belongs here, from its recovered store or else empty.
    fn start_group(&mut self, id: GroupId, recovered: Option<Store<M>>) {
        let Shared { directory, shard, .. } = &self.shared;
        let Some(newest) = self.follower.hosted(id, *shard) else { return };
        let (me, losses) = (directory.config().node.id, &self.follower.losses);
        let mut store = recovered.unwrap_or_else(|| newest.earliest().empty_store().wrap(M::from_empty));
        let group = newest.in_era(store.applier().era().number);
        if let Some(files) = directory.storage().values(*shard) {
            let level = store.applier().level();
            store.keyspace_mut().use_values(&files.values, level);
        }
        store.applier_mut().machine_mut().attach(group, &directory.routes().latest().front_ends);
        let mut hosted = Hosted::new(store, group, GroupReplies::of(group, me, losses));
        hosted.usage.disk_news = directory.storage().disk.news.clone();
        if id != GROUP_ONE {
            hosted.eras = Some(Box::new(Eras::new(group, me, losses.clone())));
            hosted.keyspace_mut().follow_protocol(FaultModel::of(&group.class));
            hosted.learn_eras(newest);
        }
        self.host(hosted);
    }

    /// Starts and frees a bounded number of groups. Returns the amount of work done.
    pub(super) fn follow(&mut self) -> usize {
        let mut done = usize::from(self.read_directory()) + self.free_dropped();
        for _ in 0..GROUPS_PER_TURN {
            let Some(id) = self.follower.unstarted.pop() else {
                break;
            };
            self.start_if_new(id);
            done += 1;
        }
        if self.follower.has_new_losses() {
            for (id, group) in &mut self.groups {
                if group.replies.has_digests() {
                    self.schedule.wake(*id, &mut group.place);
                }
            }
        }
        done
    }

    /// Starts the group if it belongs here and is not running yet. The replica may see it in the directory
    /// before this agent does.
    pub(super) fn start_if_new(&mut self, id: GroupId) {
        if self.groups.contains_key(&id) {
            return;
        }
        self.read_directory();
        self.start_group(id, None);
    }

    /// Returns whether the catalog has changed.
    fn read_directory(&mut self) -> bool {
        let Some(groups) = self.shared.directory.news(&mut self.follower.seen) else { return false };
        self.follower.groups = groups;
        self.reconcile();
        true
    }

    /// Adapts to a new catalog: moves the groups that have gone to `dropped`, tells the others of protocol
    /// switches, and lists the new ones in `unstarted`.
    fn reconcile(&mut self) {
        let (follower, shard) = (&mut self.follower, self.shared.shard);
        let used = self.shared.directory.storage().unshipped_bytes.clone();
        self.shared.backup_budget =
            Plan::of(&follower.groups.catalog).map(|plan| Budget { used, limit: plan.buffer_bytes });
        let gone: Vec<GroupId> =
            self.groups.keys().copied().filter(|id| follower.hosted(*id, shard).is_none()).collect();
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
        let hosted = || follower.groups.hosted(shard);
        let unstarted = hosted().map(|group| group.id).filter(|id| !self.groups.contains_key(id)).collect();
        let is_sole = follower.groups.all.len() == 1 && follower.hosted(GROUP_ONE, shard).is_some();
        let resends = !is_sole && hosted().any(|group| group.verifies());
        follower.unstarted = unstarted;
        follower.losses_seen = resends.then(|| follower.losses_seen.unwrap_or(0));
        self.shared.sole = is_sole.then_some(GROUP_ONE);
        // Group 1 had no timer while it was the only group.
        self.wake(GROUP_ONE);
    }

    /// Frees dropped groups in steps: fails their waiting batches, then frees their state and their indexes.
    /// Returns the amount of work done.
    fn free_dropped(&mut self) -> usize {
        for count in 0..GROUPS_PER_TURN {
            if 0 < count || !self.dropped.is_empty() {
                let compaction = self.shared.directory.compaction();
                compaction.shard(self.shared.shard).dropped.set(self.dropped.len() as u64);
            }
            let Some(group) = self.dropped.front_mut() else { return count };
            let refused = group.refuse_input(&mut self.shared);
            if refused != Some(0) {
                return count + refused.unwrap_or(0);
            }
            if !std::mem::replace(&mut group.is_disposed, true) {
                group.abort_restore();
                group.dispose();
            }
            let reclaimed = group.applier_mut().machine_mut().reclaim(RECLAIMED_PER_TURN);
            let slot = group.applier().applied().next();
            group.keyspace_mut().retire_values(slot);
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

impl<M: HostedMachine> Hosted<M> {
    /// Leaves the whole state of a dropped group to `reclaim`, which frees a replaced table in steps.
    fn dispose(&mut self) {
        let keyspace = self.keyspace_mut();
        keyspace.install(keyspace.begin_restore(SnapshotId::default()));
        super::search::free(keyspace.take_garbage());
    }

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
