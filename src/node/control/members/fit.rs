//! Finds out whether the keys of a class would fit into the quotas of its new partitions.

use super::nodes::ask;
use super::planner::Observed;
use quorate_core::base::level;
use quorate_core::catalog::Class;
use quorate_core::machine::quota::Eviction;
use quorate_runtime::config::Resolved;

/// The bytes of the fullest new partition, and its share of the quota. `None` if it certainly fits, or no node in `up` can tell.
pub(super) async fn fullest_partition(
    observed: &Observed,
    (up, config): (&[String], &Resolved),
    name: &str,
    partitions: Option<u32>,
    replicas: Option<u8>,
) -> Option<[u64; 2]> {
    let (catalog, nodes) = (&observed.catalog, &observed.membership);
    let class =
        catalog.named(name).filter(|_| level::CAPACITY <= observed.level && catalog.resize().is_none())?;
    let (before, hosts) =
        (catalog.size_of(class), catalog.candidates(class, nodes).without(nodes.witnesses).len() as u32);
    let partitions = partitions.unwrap_or(before.partitions).max(1);
    let replicas = replicas.or(before.replicas).filter(|it| 0 < *it).map_or(hosts, u32::from).min(hosts);
    let on_fullest_node = partitions.saturating_mul(replicas).div_ceil(hosts.max(1)).max(1);
    let quota = catalog.memory_max(class).unwrap_or(config.store.maxmemory);
    let share = Class { partitions: on_fullest_node, ..class.clone() }.share_of(quota);
    let all_replicas: u64 = observed.capacity.values().map(|it| it.share(name).bytes).sum();
    if share == 0 || all_replicas <= share || catalog.eviction(class) != Eviction::Never {
        return None;
    }
    let mut totals = Vec::new();
    for group in catalog.whole(class).ids() {
        let (mut sources, mut from) = (up.iter().peekable(), Some(0));
        while let Some(bucket) = from {
            let path = format!("/catalog/sizes?group={group}&partitions={partitions}&from={bucket}");
            let Some(answer) = ask(sources.peek()?, &path, config).await else {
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
