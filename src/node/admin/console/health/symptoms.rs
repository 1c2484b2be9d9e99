//! The reasons for failing writes that a node sees itself: the state of its replicas, and the errors that its clients get.

use quorate_core::base::{GROUP_ONE, GroupId, SortedMap};
use quorate_front::shared::outcomes::{self, Totals};
use quorate_replica::groups::{Directory, Group, Groups};
use quorate_replica::status::Status;
use quorate_replica::status::health::{Cause, LastFailure, Memory, NodeHealth, Symptom};
use quorate_replica::sync::env;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The most symptoms that a node reports, so that its summary fits into a message. The worst ones are kept.
const SYMPTOMS_MAX: usize = 16;
/// A shorter time without a leader is an ordinary election.
const LEADERLESS_AFTER: Duration = Duration::from_secs(3);
/// A failed write counts for at least this long, which is also the window of the console's availability.
const FAILURE_LASTS: Duration = Duration::from_secs(5);
/// The `Symptom::detail` of a full class whose eviction policy has found nothing to evict.
pub(super) const CANNOT_EVICT: &str = "cannot evict";

pub(in crate::admin::console) fn of_node(status: &Status, directory: &Directory) -> NodeHealth {
    let (groups, now, mut memory) = (directory.latest(), env::now(), status.health.lock());
    let totals = directory.routes().latest().front_ends.outcomes();
    let mut symptoms = of_clients(&mut memory, &groups, &totals, now);
    let is_serving = directory.membership().latest().membership.nodes().contains(directory.config().node.id);
    if is_serving && !directory.is_witness() {
        if directory.storage().disk.is_short() {
            symptoms.retain(|symptom| symptom.cause != Cause::DiskFull);
            symptoms.insert(Symptom {
                cause: Cause::NodeDiskFull,
                class: String::new(),
                detail: String::new(),
            });
        }
        symptoms.extend(of_replicas(&mut memory, directory, now));
    }
    NodeHealth {
        symptoms: symptoms.into_iter().take(SYMPTOMS_MAX).collect(),
        catalog_version: groups.catalog.version,
        stopped_backup: memory.stopped_backup,
    }
}

fn of_replicas(memory: &mut Memory, directory: &Directory, now: Instant) -> Vec<Symptom> {
    let (groups, me) = (directory.latest(), directory.config().node.id);
    let (before, mut symptoms) = (std::mem::take(&mut memory.leaderless_since), Vec::<Symptom>::new());
    // A replica that is joining or leaving serves no writes anyway.
    let serves = |group: &Group| {
        group.id == GROUP_ONE
            || group.is_member
                && group.placement.current.members.contains(me)
                && groups.catalog.class_of(group.id).is_some_and(|set| groups.catalog.is_owner(set))
    };
    for group in groups.all.values().filter(|group| serves(group)) {
        let mut add = |cause, detail| {
            let class = &group.class.name;
            if !symptoms.iter().any(|other| other.cause == cause && other.class == *class) {
                symptoms.push(Symptom { cause, class: class.clone(), detail });
            }
        };
        if group.usage.is_quorum_short.get() != 0 {
            add(Cause::DiskFull, String::new());
        }
        if let Some(stall) = group.usage.stall.get() {
            add(Cause::Stalled, stall.describe(group.id));
        }
        let status = &group.status;
        if status.leader.get() == 0 && status.leaderless.get() == 0 && status.quiescent.get() == 0 {
            let since = before.get(&group.id).copied().unwrap_or(now);
            memory.leaderless_since.insert(group.id, since);
            if LEADERLESS_AFTER <= now.saturating_duration_since(since) {
                add(Cause::NoLeader, String::new());
            }
        }
    }
    symptoms
}

/// The symptoms that follow from recently failed writes of this node's clients. `memory` records when each
/// count of failures last rose.
fn of_clients(
    memory: &mut Memory,
    groups: &Groups,
    totals: &SortedMap<GroupId, Totals>,
    now: Instant,
) -> BTreeSet<Symptom> {
    let (quotas, mut symptoms) = (std::mem::take(&mut memory.quotas), BTreeSet::new());
    memory.failures.retain(|(id, _), _| groups.all.contains_key(id));
    for (id, totals) in totals.iter() {
        let Some(group) = groups.all.get(id) else { continue };
        let quota_bytes = if group.memory_max() == 0 { u64::MAX } else { group.memory_max() };
        memory.quotas.insert(*id, quota_bytes);
        for (cause, failures) in totals.failures.iter().filter(|(_, failures)| 0 < failures.writes) {
            let bytes = groups.pool_of(group).used;
            if memory.failures.get(&(*id, *cause)).is_none_or(|last| last.writes != failures.writes) {
                // The quota may have been raised since the write failed.
                let quota_bytes = quotas.get(id).map_or(quota_bytes, |earlier| quota_bytes.min(*earlier));
                let last = LastFailure { writes: failures.writes, at: now, quota_bytes, bytes };
                memory.failures.insert((*id, *cause), last);
            }
            let last = &memory.failures[&(*id, *cause)];
            let has_space = last.quota_bytes < quota_bytes || bytes < last.bytes;
            let is_cured = has_space || failures.served_writes < totals.writes;
            let (cause, age) = (cause_of(*cause), now.saturating_duration_since(last.at));
            if is_current(cause, age, is_cured) {
                let has_policy = group.evicts() && group.memory_max() != 0;
                let detail =
                    if cause == Cause::ClassFull && has_policy { CANNOT_EVICT } else { &failures.detail };
                symptoms.insert(Symptom { cause, class: group.class.name.clone(), detail: detail.into() });
            }
        }
    }
    symptoms
}

/// Whether a failure of this age still counts. Clients may have stopped trying. So a cause that does not end
/// by itself counts for longer, unless there is a sign that it was fixed.
fn is_current(cause: Cause, age: Duration, is_cured: bool) -> bool {
    age < match cause {
        _ if is_cured => FAILURE_LASTS,
        Cause::ClassFull => Duration::from_secs(300),
        Cause::OutOfMemory | Cause::MemoryQuota => Duration::from_secs(60),
        _ => 2 * FAILURE_LASTS,
    }
}

fn cause_of(cause: outcomes::Cause) -> Cause {
    match cause {
        outcomes::Cause::ClassFull => Cause::ClassFull,
        outcomes::Cause::OutOfMemory => Cause::OutOfMemory,
        outcomes::Cause::MemoryQuota => Cause::MemoryQuota,
        outcomes::Cause::RateQuota => Cause::RateQuota,
        outcomes::Cause::DiskFull => Cause::DiskFull,
        outcomes::Cause::Overloaded => Cause::Overloaded,
        outcomes::Cause::Unavailable => Cause::Unavailable,
    }
}
