//! [`Directory`]: the newest catalog that a node has accepted, shared by all its threads.
//!
//! A replica of an eventually consistent group may hold the only copy of some writes. So a catalog that would
//! delete such a replica is *withheld* until the replica has *handed over* those writes to the other members.
//! The catalog is not logged until then, so the replica also survives a restart.

use super::Group;
use super::approvals::Approvals;
use super::compaction::Compaction;
use super::copies::Copying;
use super::crash_loop::Tracker;
use super::group::layout;
use super::nodes::Unlogged;
use super::storage::Storage;
use crate::identity::members;
use crate::observations::Detection;
use crate::sizes::Sizes;
use quorate_catalog::shards::ShardMap;
use quorate_catalog::{Catalog, Router};
use quorate_consensus::bft::EpochCertificate;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{
    GROUP_ONE, GroupId, Latest, NodeSet, SharedCounter, SortedMap, SortedSet, level, lock,
};
use quorate_core::crypto::VerifyingKey;
use quorate_core::machine::pool::Pool;
use quorate_core::wire::current_membership::SharedMembership;
use quorate_front::FrontEnds;
use quorate_front::shared::routes::{GroupView, Routes};
use quorate_runtime::config::{ExplicitSettings, Resolved};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

const GROUPS_WITH_METRICS: usize = 32;

/// One version of the catalog, with its active groups.
pub struct Groups {
    pub catalog: Arc<Catalog>,
    /// Every active group, whether this node is a member or not.
    pub all: BTreeMap<GroupId, Arc<Group>>,
    /// The groups whose replica on this node is being deleted. The node starts no new one until [`Directory::release`], so every agent
    /// sees the group without a replica in between, however fast the catalog changes.
    pub(crate) retiring: SortedSet<GroupId>,
    /// A newer version, which waits for a handover.
    pub withheld: Option<Arc<Catalog>>,
    /// Whether the partitions of some class share a quota.
    pub(crate) has_pools: bool,
}

impl Groups {
    /// The groups of which this node's shard `shard` has a replica.
    pub fn hosted(&self, shard: u8) -> impl Iterator<Item = &Arc<Group>> {
        self.all.values().filter(move |group| group.shard == shard && group.is_member)
    }
    /// The quota of a group's class, and how much of it this node's replicas use.
    pub fn pool_of(&self, group: &Group) -> Pool {
        let all = self.all.range(group.whole.first_group..).take(group.whole.partitions as usize);
        let sizes = all.filter(|(_, it)| it.is_member).map(|(_, it)| it.pool_size());
        Pool::new(group.pool_bytes.max(group.memory_max()), group.eviction(), sizes.collect())
    }
    /// Whether the group was dropped, or exists without a replica on this node.
    pub fn has_left(&self, id: GroupId) -> bool {
        self.all.get(&id).map_or_else(|| self.catalog.has_dropped(id), |group| !group.is_member)
    }
    /// Whether a newer version waits for a handover.
    pub fn is_withholding(&self) -> bool {
        self.withheld.is_some()
    }
    /// The groups with an eventual replica on this node that has not handed over its writes.
    pub fn with_local_writes(&self) -> impl Iterator<Item = &Arc<Group>> {
        let hosted = self.all.values().filter(|group| group.is_member && group.status.handed_over.get() == 0);
        hosted.filter(|group| {
            group.class.protocol.capabilities().is_eventual() && !canary::on(Canary::FormerReplicaDeleted)
        })
    }
    /// The groups of `with_local_writes` whose replica `next` would delete although the class stays, each
    /// with its hosts in `next`.
    pub(crate) fn departures<'a>(
        &'a self,
        next: &'a Catalog,
    ) -> impl Iterator<Item = (&'a Arc<Group>, NodeSet)> {
        self.with_local_writes().filter_map(|group| {
            let placement = next.placement(next.active().find(|class| class.ids().contains(&group.id.0))?);
            let stays = placement.hosts.iter().any(|host| Some(host.member) == group.replica);
            (!stays).then(|| (group, placement.positions()))
        })
    }
    /// The groups with an id up to this one have metrics of their own. The others count only in totals, which bounds the number of series.
    pub fn last_with_metrics(&self) -> GroupId {
        self.all.keys().take(GROUPS_WITH_METRICS).fold(GROUP_ONE, |_, group| *group)
    }
    /// Group 1, which every node hosts on shard 0.
    pub fn first(&self) -> &Arc<Group> {
        &self.all[&GROUP_ONE]
    }
}

/// Why a node does not accept a catalog.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Rejection {
    /// The catalog names another cluster.
    #[error("the catalog belongs to another cluster")]
    OtherCluster,
    /// The node has no key to check the signature with.
    #[error(
        "the change needs the operator's signature, but this node has no `cluster.operator`; set it on every node and restart them"
    )]
    NoOperator,
    /// The signature is missing or wrong.
    #[error(
        "the change needs the signature of the key in `cluster.operator`; make it with `quorate ctl groups`"
    )]
    Unsigned,
    /// The catalog redefines groups that exist or existed.
    #[error("the catalog contradicts this node's version {0}: it redefines an existing or dropped group")]
    Conflict(u64),
}

/// The catalog and the groups of a node. All clones are the same directory.
#[derive(Clone)]
pub struct Directory(Arc<Shared>);

struct Shared {
    config: Arc<Resolved>,
    /// The settings that are not left to their defaults: those of `config`, until a reload replaces them.
    explicit_settings: Mutex<ExplicitSettings>,
    sizes: Sizes,
    membership: SharedMembership,
    unlogged: Unlogged,
    groups: Latest<Groups>,
    routes: Latest<Routes>,
    /// Held while a catalog is checked and published. Catalogs change rarely.
    changing: Mutex<()>,
    /// The newest version that is durable in the log of any shard.
    durable: AtomicU64,
    /// The number of shards that have built their replicas.
    recovered: AtomicU8,
    /// The most shards that any catalog has asked for.
    shards_used: AtomicU8,
    /// The feature level in the superblock when the node started.
    level_at_start: SharedCounter,
    flush_delay_nanos: SharedCounter,
    detection: Detection,
    tracker: OnceLock<Arc<Tracker>>,
    copies: Mutex<SortedMap<GroupId, Copying>>,
    /// The cached content of the file `token-key`. The outer `None` means that it has not been read.
    token_file: Mutex<Option<Option<VerifyingKey>>>,
    storage: Arc<Storage>,
    compaction: Compaction,
    approvals: Approvals,
}

impl Directory {
    /// The directory at version 0 of the catalog. `certificate` holds the members with which group 1 starts on this node.
    pub fn new(config: &Resolved, sizes: &Sizes, certificate: &EpochCertificate) -> Directory {
        Directory::with_front_ends(config, sizes, certificate, 1)
    }

    /// Like `new`, with this many front ends per shard.
    pub fn with_front_ends(
        config: &Resolved,
        sizes: &Sizes,
        certificate: &EpochCertificate,
        front_ends: usize,
    ) -> Directory {
        let shard_map = ShardMap::new(config.cluster.initial_shards, config.cluster.shards);
        let front_ends = FrontEnds::of(config.cluster.shards * front_ends as u8, shard_map);
        let storage = Arc::new(Storage::new(&config.store));
        front_ends.set_storage(storage.clone());
        let membership = SharedMembership::new(members::current_membership(config, sizes, certificate));
        let (config, sizes) = (Arc::new(config.clone()), *sizes);
        let (groups, routes) =
            build(Arc::new(config.catalog()), (None, front_ends), SortedSet::new(), (&config, sizes, 0));
        groups.first().status.replicas.set(certificate.membership.members.len() as u64);
        let (groups, routes) = (Latest::new(groups), Latest::new(routes));
        let (changing, durable, recovered) = Default::default();
        let detection = Detection::new(routes.latest().front_ends.activity.clone());
        let flush_delay_nanos = SharedCounter::new(config.log.flush_delay.as_nanos() as u64);
        let shared = Shared {
            compaction: Compaction::new(config.cluster.shards),
            approvals: Approvals::default(),
            shards_used: config.cluster.initial_shards.into(),
            level_at_start: SharedCounter::default(),
            explicit_settings: Mutex::new(config.explicit_settings.clone()),
            config,
            sizes,
            membership,
            unlogged: Unlogged::default(),
            groups,
            routes,
            changing,
            durable,
            recovered,
            flush_delay_nanos,
            detection,
            tracker: OnceLock::new(),
            copies: Mutex::default(),
            token_file: Mutex::default(),
            storage,
        };
        Directory(Arc::new(shared))
    }

    /// The node's long values and its memory.
    pub fn storage(&self) -> &Storage {
        &self.0.storage
    }

    pub fn compaction(&self) -> &Compaction {
        &self.0.compaction
    }

    pub fn approvals(&self) -> &Approvals {
        &self.0.approvals
    }

    pub fn config(&self) -> &Resolved {
        &self.0.config
    }

    /// The settings in force that are not left to their defaults.
    pub fn explicit_settings(&self) -> ExplicitSettings {
        lock(&self.0.explicit_settings).clone()
    }

    /// Records the settings in force after a reload.
    pub fn set_explicit_settings(&self, settings: ExplicitSettings) {
        *lock(&self.0.explicit_settings) = settings;
    }
    /// The sizes of the node's rings and stores.
    pub fn sizes(&self) -> &Sizes {
        &self.0.sizes
    }
    /// The members of group 1, who are the nodes of the cluster.
    pub fn membership(&self) -> &SharedMembership {
        &self.0.membership
    }
    /// What the node has learned about other nodes outside its log.
    pub fn unlogged(&self) -> &Unlogged {
        &self.0.unlogged
    }
    /// The membership that has removed this node, if it knows of one.
    pub fn removal(&self) -> Option<quorate_core::wire::members::Membership> {
        let current = self.membership().latest();
        let membership = self.unlogged().removal.get().unwrap_or(&current.membership);
        crate::identity::members::has_removed(self.config(), membership).then(|| membership.clone())
    }
    /// The node's suspicions, and its messages from the admin threads of other nodes.
    pub fn detection(&self) -> &Detection {
        &self.0.detection
    }
    /// Finds and skips entries that crash the node. An embedded or simulated node has none.
    pub(crate) fn tracker(&self) -> &OnceLock<Arc<Tracker>> {
        &self.0.tracker
    }
    pub fn shard_of(&self, group: GroupId) -> u8 {
        self.0.routes.latest().front_ends.shard_map().of(group)
    }
    /// The number of shards that may have groups. Fails if the node runs fewer, in which case it adopts no
    /// further catalog.
    pub fn shards_used(&self) -> Result<u8, String> {
        match (self.0.shards_used.load(Ordering::Acquire), self.0.config.cluster.shards) {
            (used, own) if own < used => Err(format!(
                "the cluster uses {used} shards, but this node runs {own}: node.shards must be at least {used}"
            )),
            (used, _) => Ok(used),
        }
    }
    /// The groups that this node copies for a resize.
    pub fn copies(&self) -> &Mutex<SortedMap<GroupId, Copying>> {
        &self.0.copies
    }
    /// What the file `token-key` holds, once it has been read.
    pub(super) fn token_file(&self) -> &Mutex<Option<Option<VerifyingKey>>> {
        &self.0.token_file
    }
    /// The newest groups. Takes a lock.
    pub fn latest(&self) -> Arc<Groups> {
        self.0.groups.latest()
    }
    /// The newest groups, if they have changed since the call that set `seen` (0 at first). Otherwise it costs one atomic load.
    pub fn news(&self, seen: &mut u64) -> Option<Arc<Groups>> {
        self.0.groups.news(seen)
    }
    /// The routes for the front ends. A version appears here only after `latest` has it.
    pub fn routes(&self) -> Latest<Routes> {
        self.0.routes.clone()
    }

    /// The current value of `log.flush_delay`, which the admin endpoint can change.
    pub fn flush_delay_nanos(&self) -> &SharedCounter {
        &self.0.flush_delay_nanos
    }

    /// The version from which the node would continue after a crash.
    pub fn durable_version(&self) -> u64 {
        self.0.durable.load(Ordering::Acquire)
    }
    /// Records that a shard's log holds this version durably.
    pub(crate) fn set_durable(&self, version: u64) {
        self.0.durable.fetch_max(version, Ordering::AcqRel);
    }

    /// Fails with a message for the operator until group 1 has a feature level at which it takes requests.
    pub fn check_served(&self) -> Result<(), String> {
        level::check_served(self.latest().first().store.level.get())
    }

    /// Whether this node is a witness in group 1. It then has no state machine to learn the catalog from.
    pub fn is_witness(&self) -> bool {
        self.0.membership.latest().membership.witnesses.contains(self.0.config.node.id)
    }

    /// The key that signs changes of the catalog.
    pub fn operator(&self) -> Option<VerifyingKey> {
        let (config, membership) = (&self.0.config, &self.0.membership.latest().membership);
        // The key in the membership counts only if group 1 is Byzantine-tolerant, because one faulty leader
        // can write any membership into a crash-tolerant group.
        let is_replicated = 0 < membership.epoch && config.group.protocol.capabilities().is_byzantine();
        let known = if is_replicated { membership.operator } else { config.cluster.operator? };
        Some(self.latest().catalog.operator_after(known))
    }

    /// Checks a catalog from group 1, a peer or the operator, and adopts it if it is newer. Returns whether
    /// it was adopted.
    pub fn offer(&self, catalog: Catalog) -> Result<bool, Rejection> {
        let _changing = lock(&self.0.changing);
        let current = self.latest();
        if catalog.version <= current.catalog.version {
            // Version 0 aside, a correct node has no unsigned version that is as new as a signed one. So this
            // node's version was forged. Report that to the operator.
            let is_forked =
                catalog.signature.is_some() && current.catalog.signature.is_none() && 0 < catalog.version;
            return if is_forked { Err(Rejection::Conflict(current.catalog.version)) } else { Ok(false) };
        }
        self.check(&current.catalog, &catalog)?;
        Ok(self.adopt(Arc::new(catalog), &current))
    }

    /// Adopts a catalog from the node's own log, where it was checked before, if it is newer.
    pub fn restore(&self, catalog: Catalog) {
        let _changing = lock(&self.0.changing);
        let current = self.latest();
        if current.catalog.version < catalog.version {
            self.adopt(Arc::new(catalog), &current);
        }
    }

    /// Publishes a newer version, or withholds it. Returns whether it is published.
    fn adopt(&self, next: Arc<Catalog>, current: &Groups) -> bool {
        if current.withheld.as_ref().is_some_and(|withheld| next.version <= withheld.version) {
            return false;
        }
        let is_withheld = self.must_withhold(&next, current);
        match is_withheld {
            true => self.publish((current.catalog.clone(), Some(next)), current, current.retiring.clone()),
            false => self.publish((next, None), current, current.retiring.clone()),
        }
        !is_withheld
    }

    fn must_withhold(&self, next: &Catalog, current: &Groups) -> bool {
        // Until all shards have recovered, catalogs come from the node's own logs. Those were adopted before,
        // and are not withheld.
        let is_running = self.0.recovered.load(Ordering::Acquire) == self.0.config.cluster.shards;
        let level = self.0.level_at_start.get().max(current.first().store.level.get());
        is_running && current.departures(next).any(|(group, _)| level::V6 <= level.max(group.class.level))
    }

    /// Records that the replica of `group` can be deleted without a loss.
    pub fn note_handover(&self, group: GroupId) {
        let _changing = lock(&self.0.changing);
        let current = self.latest();
        current.all.get(&group).into_iter().for_each(|group| group.status.handed_over.set(1));
        if let Some(next) = current.withheld.clone().filter(|next| !self.must_withhold(next, &current)) {
            self.publish((next, None), &current, current.retiring.clone());
        }
    }

    /// Whether this node may hold the only copy of acknowledged writes.
    pub fn has_local_writes(&self) -> bool {
        0 < self.routes().latest().front_ends.split_state().queued()
            || self.latest().with_local_writes().next().is_some()
    }

    /// Records that the next shard builds its replicas from the returned groups. `stale` are the shard's
    /// groups whose log has records of an earlier replica.
    pub fn recover_shard(&self, stale: &SortedSet<GroupId>, level: u64) -> Arc<Groups> {
        let _changing = lock(&self.0.changing);
        self.0.level_at_start.set(level);
        let current = self.latest();
        if stale.iter().any(|id| current.all.contains_key(id)) {
            self.publish(
                (current.catalog.clone(), None),
                &current,
                current.retiring.iter().chain(stale).copied().collect(),
            );
        }
        self.0.recovered.fetch_add(1, Ordering::AcqRel);
        self.latest()
    }

    /// Records that the replicas of these groups are deleted.
    pub(crate) fn release(&self, deleted: &SortedSet<GroupId>) {
        let _changing = lock(&self.0.changing);
        let current = self.latest();
        self.publish(
            (current.catalog.clone(), current.withheld.clone()),
            &current,
            current.retiring.difference(deleted).copied().collect(),
        );
    }

    /// Whether this node would accept `next` after `current`.
    pub fn check(&self, current: &Catalog, next: &Catalog) -> Result<(), Rejection> {
        if next.cluster != current.cluster {
            return Err(Rejection::OtherCluster);
        }
        let is_signed = next.signature.is_some() || current.needs_signature(next);
        if is_signed && !next.is_signed_by(self.operator().ok_or(Rejection::NoOperator)?) {
            return Err(Rejection::Unsigned);
        }
        if next.continues(current) { Ok(()) } else { Err(Rejection::Conflict(current.version)) }
    }

    /// Builds and publishes the groups and the routes of `catalog`, together with the `withheld` version, if
    /// any.
    fn publish(
        &self,
        (catalog, withheld): (Arc<Catalog>, Option<Arc<Catalog>>),
        current: &Groups,
        retiring: SortedSet<GroupId>,
    ) {
        let previous = (current, &*self.0.routes.latest());
        self.0.shards_used.fetch_max(catalog.shards(0), Ordering::AcqRel);
        if !previous.1.front_ends.shard_map().follow(&catalog) {
            return;
        }
        let node = (&self.0.config, self.0.sizes, self.0.recovered.load(Ordering::Acquire));
        let (mut groups, mut routes) =
            build(catalog, (Some(previous), previous.1.front_ends.clone()), retiring, node);
        // Listings and logins read group 1 to make sure that they know the newest classes and policy. That
        // would be false if the withheld catalog changes them, so group 1 is shown as loading meanwhile.
        let is_outdated = |next: &Arc<Catalog>| {
            next.classes != groups.catalog.classes || next.policy() != groups.catalog.policy()
        };
        if withheld.as_ref().is_some_and(is_outdated) {
            routes.groups.insert(
                GROUP_ONE,
                Arc::new(GroupView { loaded: SharedCounter::default(), ..groups.first().view() }),
            );
        } else if current.withheld.is_some() {
            routes.groups.insert(GROUP_ONE, Arc::new(groups.first().view()));
        }
        groups.withheld = withheld;
        let is_resizing = groups.catalog.resize().or(current.catalog.resize()).is_some();
        self.0.groups.put(groups);
        self.0.routes.put(routes);
        if is_resizing {
            previous.1.front_ends.wake();
        }
    }
}

/// Builds the groups of a catalog, reusing those that have not changed. A replica that the catalog removes or
/// replaces is added to `retiring`, if its shard is among the first `recovered`, which have built their
/// replicas.
fn build(
    catalog: Arc<Catalog>,
    (previous, front_ends): (Option<(&Groups, &Routes)>, FrontEnds),
    mut retiring: SortedSet<GroupId>,
    (config, sizes, recovered): (&Arc<Resolved>, Sizes, u8),
) -> (Groups, Routes) {
    let shards = config.cluster.shards;
    front_ends.transactions().scatter.get_or_init(|| quorate_store::scatter);
    front_ends.users().follow(&catalog);
    let (mut all, mut views) = (BTreeMap::new(), BTreeMap::new());
    for class in catalog.active() {
        let (class, placement) = (Arc::new(class.clone()), catalog.placement(class));
        let whole = Arc::new(catalog.whole(&class));
        let has_same_era = |group: &Group| {
            group.class.era.number == class.era.number && group.class.is_switching() == class.is_switching()
        };
        let wanted = placement.host(config.member_id()).map(|host| host.member);
        let quota = catalog.quota_in_force(&class, config.store.maxmemory);
        let pooled = if whole.partitions == 1 { 0 } else { catalog.partitions_on_fullest_node(&class) };
        let complete = |mut group: Group| {
            (group.quota, group.previous) = (quota, None);
            group.pool_bytes = group.memory_max() * u64::from(pooled);
            let view = group.view();
            (Arc::new(group.with_previous(&catalog.regions)), Arc::new(view))
        };
        for id in class.groups() {
            let known = previous.and_then(|(groups, routes)| groups.all.get(&id).zip(routes.groups.get(&id)));
            let before = known.map(|(group, _)| &**group);
            if before.is_some_and(|group| {
                group.replica.is_some() && group.replica != wanted && group.shard < recovered
            }) {
                retiring.insert(id);
            }
            let replica = wanted.filter(|_| id != GROUP_ONE && !retiring.contains(&id));
            let is_same = |group: &Group| {
                id == GROUP_ONE
                    || (group.replica == replica && group.placement == placement && has_same_era(group))
            };
            let (group, view) = match known.filter(|(group, _)| is_same(group)) {
                Some((group, view)) if group.quota == quota => (group.clone(), view.clone()),
                Some((group, _)) => complete(Group::clone(group)),
                None => {
                    let mut group = Group::new(
                        (id, front_ends.shard_map().of(id)),
                        (class.clone(), whole.clone(), placement.clone()),
                        replica,
                        before,
                        (config.clone(), sizes),
                    );
                    group.store.activity = front_ends.activity.clone();
                    group.regions = layout(&class, &catalog.regions);
                    group.starts_closed = catalog.policy().is_some_and(|policy| policy.first_group <= id);
                    group.store.users = Some(front_ends.users().clone());
                    complete(group)
                }
            };
            all.insert(id, group);
            views.insert(id, view);
        }
    }
    retiring.retain(|id| all.contains_key(id));
    let routes = Routes { router: Router::new(catalog.clone()), shards, front_ends, groups: views };
    let has_pools = all.values().any(|group| group.pool_bytes != 0);
    (Groups { catalog, all, retiring, withheld: None, has_pools }, routes)
}
