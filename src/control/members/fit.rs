//! Checks, before a resize or a restore, whether the keys of a class would fit into the memory quotas of its
//! new partitions.

use super::nodes::ask;
use super::planner::Observed;
use crate::backup::class::ClassBackup;
use quorate_catalog::Class;
use quorate_catalog::resize::Size;
use quorate_core::machine::quota::Eviction;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;

/// Returns the bytes that each new partition may hold, or 0 without a quota.
fn share_of_quota(observed: &Observed, config: &Resolved, class: &Class, size: Size) -> u64 {
    let (catalog, nodes) = (&observed.catalog, &observed.membership);
    let hosts = catalog.candidates(class, nodes).without(nodes.witnesses).len().max(1) as u32;
    let replicas = size.replicas.map_or(hosts, u32::from).min(hosts);
    let on_fullest_node = size.partitions.saturating_mul(replicas).div_ceil(hosts).max(1);
    let quota = catalog.memory_max(class).unwrap_or(config.store.maxmemory);
    Class { partitions: on_fullest_node, ..class.clone() }.share_of(quota)
}

/// Like `fullest_partition`, for the keys of a backup. `None` if the class has no quota.
pub(super) fn fullest_restored(
    observed: &Observed,
    config: &Resolved,
    backup: &ClassBackup,
) -> Option<[u64; 2]> {
    let class = observed.catalog.named(backup.name())?;
    let share = share_of_quota(observed, config, class, observed.catalog.size_of(class));
    (0 < share).then_some([backup.summary().contents.key_bytes.into_values().max()?, share])
}

/// Returns the bytes of the fullest new partition, and its share of the quota. Returns `None` if the keys
/// certainly fit, or no node in `up` reports the sizes.
pub(super) async fn fullest_partition(
    observed: &Observed,
    (up, config): (&[String], &Resolved),
    name: &str,
    partitions: Option<u32>,
    replicas: Option<u8>,
    access: &Access,
) -> Option<[u64; 2]> {
    let catalog = &observed.catalog;
    let class = catalog.named(name).filter(|_| observed.has_catalog() && catalog.resize().is_none())?;
    let before = catalog.size_of(class);
    let partitions = partitions.unwrap_or(before.partitions).max(1);
    let replicas = replicas.or(before.replicas).filter(|it| 0 < *it);
    let share = share_of_quota(observed, config, class, Size { partitions, replicas });
    let all_replicas: u64 = observed.capacity.values().map(|it| it.share(name).bytes).sum();
    if share == 0 || all_replicas <= share || catalog.eviction(class) != Eviction::Never {
        return None;
    }
    let mut totals = Vec::new();
    for group in catalog.whole(class).ids() {
        let (mut sources, mut from) = (up.iter().peekable(), Some(0));
        while let Some(bucket) = from {
            let path = format!("/catalog/sizes?group={group}&partitions={partitions}&from={bucket}");
            let Some(answer) = ask(sources.peek()?, &path, config, access).await else {
                sources.next();
                continue;
            };
            let sums = answer["bytes"].as_array()?;
            totals.resize(sums.len(), 0u64);
            totals
                .iter_mut()
                .zip(sums)
                .for_each(|(total, sum)| *total = total.saturating_add(sum.as_u64().unwrap_or(0)));
            from = answer["next"].as_u64().filter(|next| bucket < *next);
        }
    }
    Some([totals.into_iter().max()?, share])
}
