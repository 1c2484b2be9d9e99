//! Deletes the objects of the continuous backup that no restore within the retention time needs. It reads
//! only names and headers.

use super::client::DestinationClient;
use super::inventory::{Inventory, key_of};
use super::objects::{self, Checkpoint, DROPPED, PARTS, Row, numbers};
use super::{Failure, SKEW_MS};
use quorate_core::base::{GroupId, SortedMap, SortedSet};
use quorate_replica::status::audit::now_ms;

/// Parts without a checkpoint are those of an upload that has failed, once they are this old.
const ORPHAN_MS: u64 = 24 * 3600 * 1000;

/// Deletes a checkpoint. Its name is deleted first, so that no listed checkpoint lacks a part.
pub(super) async fn delete(client: &mut DestinationClient, checkpoint: &Checkpoint) -> Result<(), Failure> {
    client.delete(&checkpoint.name()).await?;
    for part in 0..checkpoint.parts {
        client.delete(&checkpoint.part(part)).await?;
    }
    Ok(())
}

/// Deletes the expired objects, in this order: checkpoints, log objects, parts without a checkpoint, and the
/// records of dropped groups. `intact` has the checkpoints of `inventory` that can be restored.
pub(super) async fn clean(
    client: &mut DestinationClient,
    inventory: &Inventory,
    intact: &SortedMap<u32, Vec<Checkpoint>>,
    log: &[(u64, String)],
    retention_ms: u64,
) -> Result<(), Failure> {
    let (now, catalog) = (now_ms(), client.shipping.access.directory.latest().catalog.clone());
    let horizon = now.saturating_sub(retention_ms).saturating_sub(retention_ms.min(2 * SKEW_MS));
    let mut dropped = client.request(objects::list_dropped).await?;
    let mut is_gone = async |client: &mut DestinationClient, group: u32| {
        if catalog.has_dropped(GroupId(group)) && !dropped.contains_key(&group) {
            client.request(|destination| destination.put(&format!("{DROPPED}/{group}-{now}"), &[])).await?;
            dropped.insert(group, now);
        }
        Ok::<_, Failure>(dropped.get(&group).is_some_and(|time| *time < horizon))
    };
    // For each group, the slot from which the oldest restore replays.
    let mut bases = SortedMap::new();
    for of_group in inventory.listed.chunk_by(|one, next| one.group == next.group) {
        let group = of_group[0].group;
        let usable =
            if is_gone(client, group).await? { &[] } else { intact.get(&group).map_or(&[][..], |it| it) };
        let older = usable.partition_point(|it| it.taken_ms <= horizon);
        let kept = &usable[older.saturating_sub(1)..];
        bases.extend(kept.first().filter(|_| 0 < older).map(|base| (group, base.slot)));
        // Delete the newest first, so that no delta lacks its base.
        for old in of_group
            .iter()
            .rev()
            .filter(|old| old.taken_ms <= horizon && !kept.iter().any(|it| it.needs(old)))
        {
            delete(client, old).await?;
        }
    }
    'objects: for (_, name) in log.iter().take_while(|(time, _)| *time < horizon) {
        for Row { group, first, last, .. } in client.rows_of(name).await? {
            if first <= last
                && bases.get(&group).is_none_or(|base| *base < last)
                && !is_gone(client, group).await?
            {
                break 'objects;
            }
        }
        client.delete(name).await?;
    }
    let named = SortedSet::from_iter(inventory.listed.iter().map(key_of));
    let is_orphan =
        |[group, time, node, _]: [u64; 4]| time + ORPHAN_MS < now && !named.contains(&[group, node, time]);
    for name in
        inventory.parts.iter().filter(|name| numbers(name.trim_end_matches(".tmp")).is_some_and(is_orphan))
    {
        client.delete(&format!("{PARTS}/{name}")).await?;
    }
    let oldest = log.first().map_or(0, |(time, _)| horizon.min(*time));
    for (group, time) in dropped.iter().filter(|(_, time)| **time < oldest) {
        client.delete(&format!("{DROPPED}/{group}-{time}")).await?;
    }
    Ok(())
}
