//! Checks, before a resize or a restore, whether the keys of a class would fit its quota on every node.

use super::nodes::ask;
use super::planner::Observed;
use crate::backup::class::ClassBackup;
use quorate_catalog::Class;
use quorate_catalog::resize::Size;
use quorate_core::base::Arrange;
use quorate_core::machine::quota::Eviction;
use quorate_runtime::config::Resolved;
use quorate_runtime::http::client::Access;

/// The partitions that a node has at most, and the quota that they share, or 0 for none.
fn pool(observed: &Observed, config: &Resolved, class: &Class, size: Size) -> (usize, u64) {
    let (catalog, nodes) = (&observed.catalog, &observed.membership);
    let hosts = catalog.candidates(class, nodes).without(nodes.witnesses).len().max(1) as u32;
    let replicas = size.replicas.map_or(hosts, u32::from).min(hosts);
    let partitions = size.partitions.saturating_mul(replicas).div_ceil(hosts).max(1);
    let quota = catalog.memory_max(class).unwrap_or(config.store.maxmemory);
    (partitions as usize, Class { partitions, ..class.clone() }.share_of(quota) * u64::from(partitions))
}

/// The bytes that some node holds at least, if each has `held` of the partitions with these sizes.
fn fullest(mut sizes: Vec<u64>, held: usize) -> Option<u64> {
    sizes.arrange();
    let largest = sizes.pop()?;
    Some(sizes.into_iter().take(held - 1).fold(largest, u64::saturating_add))
}

/// Like `fullest_node`, for the keys of a backup. `None` if the class has no quota.
pub(super) fn fullest_restored(
    observed: &Observed,
    config: &Resolved,
    backup: &ClassBackup,
) -> Option<[u64; 2]> {
    let class = observed.catalog.named(backup.name())?;
    let (held, quota) = pool(observed, config, class, observed.catalog.size_of(class));
    (0 < quota)
        .then_some([fullest(backup.summary().contents.key_bytes.into_values().collect(), held)?, quota])
}

/// Returns the bytes of the new partitions on the fullest node, and their quota. Returns `None` if the keys
/// certainly fit, or no node in `up` reports the sizes.
pub(super) async fn fullest_node(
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
    let (held, quota) = pool(observed, config, class, Size { partitions, replicas });
    let all_replicas: u64 = observed.capacity.values().map(|it| it.share(name).bytes).sum();
    if quota == 0 || all_replicas <= quota || catalog.eviction(class) != Eviction::Never {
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
    Some([fullest(totals, held)?, quota])
}
