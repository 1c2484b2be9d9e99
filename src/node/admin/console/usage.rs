//! Measures how full this node's replicas and disk are: for `GET /overview`, the metrics and the alert `class_full`.

use crate::context::Context;
use crate::groups::{CLASSES_MAX, Directory, Group, Groups};
use crate::status::usage::{ClassUsage, NodeUsage};
use crate::sync::env;
use quorate_core::machine::quota::Eviction;
use quorate_runtime::io::host;
use quorate_runtime::meter::{Figures, Metered, Report};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// A class raises the alert again only after it has fallen below this.
const RECOVERED: f64 = 0.8;

/// The replica sets that hold keys, with those of their local replicas that are `wanted`.
fn sets(groups: &Groups, wanted: impl Fn(&Group) -> bool) -> Vec<(u32, ClassUsage)> {
    let mut sets = BTreeMap::<u32, ClassUsage>::new();
    let has_data = |group: &Group| group.is_member && groups.catalog.is_owner(&group.class);
    for group in groups.all.values().filter(|group| has_data(group) && wanted(group)) {
        let (bytes, quota_bytes) = (group.store.memory.get(), group.memory_max());
        sets.entry(group.class.first_group.0).or_default().add(&ClassUsage {
            name: group.class.name.clone(),
            keys: group.store.keys.get(),
            bytes,
            quota_bytes,
            partitions: 1,
            fullest_partition: group.id.0 - group.whole.first_group.0,
            fullest_ratio: if quota_bytes == 0 { 0.0 } else { bytes as f64 / quota_bytes as f64 },
            evicts: group.quota.is_some_and(|quota| quota.eviction != Eviction::Never),
        });
    }
    sets.into_iter().collect()
}

fn classes(groups: &Groups, wanted: impl Fn(&Group) -> bool) -> Vec<ClassUsage> {
    ClassUsage::by_class(sets(groups, wanted).iter().map(|(_, set)| set))
}

pub(super) fn of_node(directory: &Directory, figures: &Figures) -> NodeUsage {
    const REFUSED: &str = "quorate_class_commands_refused_total";
    let refused = |name: &str| (name.to_owned(), figures.total(REFUSED, &[("class", name)]) as u64);
    let [disk_free_bytes, disk_size_bytes] = host::space(&directory.config().node.dir).unwrap_or_default();
    NodeUsage {
        host: host::name(),
        version: env!("CARGO_PKG_VERSION").into(),
        disk_free_bytes,
        disk_size_bytes,
        refused: figures.label_values(REFUSED, "class").into_iter().map(refused).collect(),
        sets: sets(&directory.latest(), |_| true),
    }
}

/// The metrics of this node's replicas.
pub(in crate::admin) struct UsageMetrics(pub Directory);

impl Metered for UsageMetrics {
    fn report(&self, to: &mut dyn Report) {
        let groups = self.0.latest();
        let mut shown = Vec::from_iter(groups.catalog.owners().map(|class| class.name));
        shown.dedup();
        shown.truncate(CLASSES_MAX);
        for class in classes(&groups, |group| shown.contains(&group.class.name)) {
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
            let help = "The largest share of its quota that a partition on this node has used.";
            to.gauge("quorate_class_fullest_partition_ratio", help, &labels, class.fullest_ratio);
            let help = "1 if the class has an eviction policy.";
            to.gauge("quorate_class_evicts", help, &labels, u8::from(class.evicts).into());
        }
        let mut refused = BTreeMap::from_iter(shown.iter().map(|name| (name.as_str(), 0)));
        for (id, count) in self.0.routes().latest().fronts.refusals() {
            let name = groups.all.get(&id).map(|group| group.class.name.as_str());
            name.and_then(|name| refused.get_mut(name)).into_iter().for_each(|sum| *sum += count);
        }
        let help = "Commands of this node's clients that were refused because of the quota. A batch that a leader refuses counts as one.";
        for (name, count) in refused {
            to.counter("quorate_class_commands_refused_total", help, &[("class", name)], count);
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
        false => group.told.leader.get() == u64::from(me.0),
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
