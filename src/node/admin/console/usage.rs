//! Measures how full this node's replicas and disk are: for `GET /overview`, the metrics and the alert `class_full`.

use quorate_core::machine::quota::Eviction;
use quorate_front::shared::outcomes::Totals;
use quorate_replica::context::Context;
use quorate_replica::groups::{CLASSES_MAX, Directory, Group, Groups};
use quorate_replica::status::usage::{ClassUsage, NodeUsage};
use quorate_replica::sync::env;
use quorate_runtime::io::host;
use quorate_runtime::meter::{Metered, Report};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// A class raises the alert again only after its usage has fallen below this fraction of its quota.
const RECOVERED: f64 = 0.8;

/// Returns the usage of each *replica set* (a run of a class's partitions that have the same members) that
/// holds keys, summed over its local replicas that are `wanted`. Each comes with the id of its first group.
fn sets(groups: &Groups, wanted: impl Fn(&Group) -> bool) -> Vec<(u32, ClassUsage)> {
    let mut sets = BTreeMap::<u32, ClassUsage>::new();
    let mut pools = BTreeMap::new();
    let has_data = |group: &Group| group.is_member && groups.catalog.is_owner(&group.class);
    for group in groups.all.values().filter(|group| has_data(group) && wanted(group)) {
        let (bytes, quota_bytes) = (group.store.memory.get(), group.memory_max());
        let pool = pools.entry(group.whole.first_group).or_insert_with(|| groups.pool_of(group));
        let is_pooled = group.pool_bytes != 0 && quorate_core::base::level::V6 <= group.store.level.get();
        let (used, limit) = if is_pooled { (pool.used, pool.bytes) } else { (bytes, quota_bytes) };
        sets.entry(group.class.first_group.0).or_default().add(&ClassUsage {
            name: group.class.name.clone(),
            keys: group.store.keys.get(),
            bytes,
            quota_bytes,
            partitions: 1,
            fullest_ratio: if limit == 0 { 0.0 } else { used as f64 / limit as f64 },
            evicts: match group.eviction() {
                Eviction::Never => false,
                Eviction::AllLru | Eviction::AllLfu | Eviction::AllRandom => true,
                _ => 0 < group.store.expiring.get(),
            },
        });
    }
    sets.into_iter().collect()
}

fn classes(groups: &Groups, wanted: impl Fn(&Group) -> bool) -> Vec<ClassUsage> {
    ClassUsage::by_class(sets(groups, wanted).iter().map(|(_, set)| set))
}

/// Counts of the commands of this node's clients, by outcome.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub reads: u64,
    pub writes: u64,
    pub refused: u64,
    pub failed: u64,
}

impl Counts {
    fn add(&mut self, totals: &Totals) {
        self.reads += totals.reads;
        self.writes += totals.writes;
        for (cause, failures) in totals.failures.iter() {
            *(if cause.is_refusal() { &mut self.refused } else { &mut self.failed }) += failures.commands;
        }
    }
}

/// The commands of this node's clients since it started.
pub(super) struct Commands {
    pub all: Counts,
    /// The counts of each class that has metrics.
    pub classes: BTreeMap<String, Counts>,
}

impl Commands {
    pub fn of(directory: &Directory) -> Commands {
        let (groups, mut all) = (directory.latest(), Counts::default());
        let names = groups.catalog.owners().take(CLASSES_MAX).map(|class| (class.name, Counts::default()));
        let mut classes = BTreeMap::from_iter(names);
        for (id, totals) in directory.routes().latest().front_ends.outcomes().iter() {
            all.add(totals);
            if let Some(counts) = groups.all.get(id).and_then(|group| classes.get_mut(&group.class.name)) {
                counts.add(totals);
            }
        }
        Commands { all, classes }
    }
}

pub(super) fn of_node(directory: &Directory, commands: &Commands) -> NodeUsage {
    let by_class = |count: fn(&Counts) -> u64| -> BTreeMap<String, u64> {
        commands.classes.iter().map(|(name, counts)| (name.clone(), count(counts))).collect()
    };
    let [disk_free_bytes, disk_size_bytes] = host::space(&directory.config().node.dir).unwrap_or_default();
    NodeUsage {
        host: host::name(),
        version: env!("CARGO_PKG_VERSION").into(),
        disk_free_bytes,
        disk_size_bytes,
        refused: by_class(|counts| counts.refused),
        failed: by_class(|counts| counts.failed).into_iter().filter(|(_, count)| 0 < *count).collect(),
        sets: sets(&directory.latest(), |_| true),
    }
}

/// The metrics of this node's replicas.
pub(in crate::admin) struct UsageMetrics(pub Directory);

impl Metered for UsageMetrics {
    fn report(&self, to: &mut dyn Report) {
        let groups = self.0.latest();
        let shown = Commands::of(&self.0).classes;
        for class in classes(&groups, |group| shown.contains_key(&group.class.name)) {
            let labels = [("class", class.name.as_str())];
            to.gauge(
                "quorate_class_keys",
                "Keys in this node's replicas of the class.",
                &labels,
                class.keys as f64,
            );
            to.gauge(
                "quorate_class_bytes",
                "Logical size of this node's replicas of the class.",
                &labels,
                class.bytes as f64,
            );
            let help = "The quota of this node's replicas of the class; 0 for none.";
            to.gauge("quorate_class_quota_bytes", help, &labels, class.quota_bytes as f64);
            let help = "The share of its quota that the class has used on this node.";
            to.gauge("quorate_class_fullest_partition_ratio", help, &labels, class.fullest_ratio);
            let help = "1 if the class has an eviction policy, and keys that it may evict.";
            to.gauge("quorate_class_evicts", help, &labels, u8::from(class.evicts).into());
        }
        for (name, counts) in &shown {
            let labels = [("class", name.as_str())];
            let help = "Commands of this node's clients that were served, by class of data.";
            to.counter("quorate_class_commands_total", help, &labels, counts.reads + counts.writes);
            let help = "Commands of this node's clients that a quota or the memory limit refused.";
            to.counter("quorate_class_commands_refused_total", help, &labels, counts.refused);
            let help = "Commands of this node's clients that failed because the class was unavailable, overloaded or out of disk space.";
            to.counter("quorate_class_commands_failed_total", help, &labels, counts.failed);
        }
        let host = host::name();
        let labels = [("host", host.as_str()), ("version", env!("CARGO_PKG_VERSION"))];
        to.gauge("quorate_node_info", "Always 1. Its labels name the host and the release.", &labels, 1.0);
    }
}

/// Raises an alert when a class becomes nearly full. One node does so for each partition: its leader, or else its first member.
pub(in crate::admin) async fn watch_quotas(context: Rc<Context>) {
    let Some(access) = context.probe.groups() else { return };
    let (me, mut raised) = (access.directory.config().node.id, BTreeSet::new());
    let is_responsible = |group: &Group| match group.class.protocol.capabilities().is_leaderless() {
        true => group.placement.current.members.iter().next() == Some(me),
        false => group.status.leader.get() == u64::from(me.0),
    };
    loop {
        env::sleep(CHECK_EVERY).await;
        let groups = access.directory.latest();
        let full =
            classes(&groups, is_responsible).into_iter().filter(|class| RECOVERED <= class.fullest_ratio);
        let before = std::mem::take(&mut raised);
        for class in full {
            match class.warning() {
                _ if before.contains(&class.name) => {}
                Some(_) => {
                    let whole = classes(&groups, |group| group.class.name == class.name);
                    let text = whole.first().and_then(ClassUsage::warning).unwrap_or_default();
                    context.status.audit.alert("class_full", None, text);
                }
                None => continue,
            }
            raised.insert(class.name);
        }
    }
}
