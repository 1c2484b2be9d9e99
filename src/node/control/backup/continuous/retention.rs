//! Deletes the objects that no restore within the retention time needs. It reads only names and headers.

use super::objects::{self, Checkpoint, DROPPED, PARTS, Row, numbers};
use super::{Destination, Failure, Kind, SKEW_MS};
use std::collections::{BTreeMap, BTreeSet};

/// Parts without a checkpoint are those of an upload that has failed, once they are this old.
const ORPHAN_MS: u64 = 24 * 3600 * 1000;

/// The name goes first, so that no checkpoint lacks a part.
pub(super) fn delete(destination: &Destination, checkpoint: &Checkpoint) -> Result<(), Failure> {
    destination.delete(&checkpoint.name())?;
    (0..checkpoint.parts).try_for_each(|part| destination.delete(&checkpoint.part(part)))
}

/// `progress` is called between requests.
pub(super) fn clean(
    destination: &Destination,
    (now, retention_ms): (u64, u64),
    has_dropped: &dyn Fn(u32) -> bool,
    progress: &dyn Fn(),
) -> Result<(), Failure> {
    let horizon = now.saturating_sub(retention_ms).saturating_sub(retention_ms.min(2 * SKEW_MS));
    let (checkpoints, mut dropped) = (Checkpoint::list(destination)?, objects::list_dropped(destination)?);
    let mut is_gone = |group: u32| {
        if has_dropped(group) && !dropped.contains_key(&group) {
            destination.put(&format!("{DROPPED}/{group}-{now}"), &[])?;
            dropped.insert(group, now);
        }
        Ok::<_, Failure>(dropped.get(&group).is_some_and(|time| *time < horizon))
    };
    // For each group, the slot from which the oldest restore replays.
    let mut bases = BTreeMap::new();
    for of_group in checkpoints.chunk_by(|one, next| one.group == next.group) {
        let older = of_group.partition_point(|it| it.taken_ms <= horizon);
        let kept = if is_gone(of_group[0].group)? { &[] } else { &of_group[older.saturating_sub(1)..] };
        bases.extend(kept.first().filter(|_| 0 < older).map(|base| (base.group, base.slot)));
        // The newest goes first, so that no delta lacks its base.
        for old in of_group.iter().rev().filter(|old| !kept.iter().any(|it| it.needs(old))) {
            progress();
            delete(destination, old)?;
        }
    }
    let log = objects::list_log(destination)?;
    'objects: for (_, name) in log.iter().take_while(|(time, _)| *time < horizon) {
        progress();
        let rows = match objects::read_header(destination, name) {
            Err(why) if why.kind == Kind::CheckFailed => Vec::new(),
            header => header?.rows,
        };
        for Row { group, first, last, .. } in rows {
            if first <= last && bases.get(&group).is_none_or(|base| *base < last) && !is_gone(group)? {
                break 'objects;
            }
        }
        destination.delete(name)?;
    }
    let complete =
        BTreeSet::from_iter(checkpoints.iter().map(|it| [it.group.into(), it.taken_ms, it.node.into()]));
    for name in destination.list(PARTS)? {
        let is_orphan = |[group, time, node, _]: [u64; 4]| {
            time + ORPHAN_MS < now && !complete.contains(&[group, time, node])
        };
        if numbers(name.trim_end_matches(".tmp")).is_some_and(is_orphan) {
            progress();
            destination.delete(&format!("{PARTS}/{name}"))?;
        }
    }
    let oldest = log.first().map_or(0, |(time, _)| horizon.min(*time));
    let mut forgotten = dropped.iter().filter(|(_, time)| **time < oldest);
    forgotten.try_for_each(|(group, time)| destination.delete(&format!("{DROPPED}/{group}-{time}")))
}
