//! The part of the status that is computed on request from the directory of groups, so that idle groups cost the data plane nothing.

use super::{Facts, FollowerFacts, GroupCounts, Status};
use crate::groups::status::ReplicaStatus;
use crate::groups::{Group, Groups};
use quorate_consensus::ReplicationStatus;
use quorate_core::base::{EpochTerm, GROUP_ONE, NodeId, lock};
use quorate_core::wire::members::{MemberRole, Membership};

/// The role of a node in a group of which it is not a member.
const NO_ROLE: &str = "none";

/// The node's facts, with those of `group` in the place of group 1's.
pub fn facts(status: &Status, groups: &Groups, group: &Group) -> Facts {
    let mut facts = status.facts();
    facts.catalog_version = groups.catalog.version;
    facts.groups = count(groups, facts.node);
    (facts.class, facts.shard) = (group.class.name.clone(), group.shard);
    facts.memory.store_bytes_max = group.memory_max();
    if group.id == GROUP_ONE {
        return facts;
    }
    (facts.group, facts.protocol) = (group.id.0, group.class.protocol.name().to_string());
    fill_replica(&mut facts, &group.status);
    if !group.is_member {
        facts.role = NO_ROLE.to_string();
    }
    (facts.applied, facts.feature_level) = (group.store.applied.get(), group.store.level.get());
    facts.memory.store_bytes = group.store.memory.get();
    facts.peers.retain(|peer| group.placement.positions().contains(NodeId(peer.node)));
    facts.log = status.log_of(group.shard);
    // Only group 1 publishes this.
    facts.log.first = 0;
    (facts.snapshot.slot, facts.snapshot.bytes) = (group.snapshot.slot.get(), group.snapshot.bytes.get());
    facts.snapshot.error.take_if(|error| !error.starts_with(&format!("group {}:", group.id)));
    facts
}

/// Shows a learner or a witness of group 1 as such, unless it leads.
pub fn fill_role(facts: &mut Facts, membership: &Membership) {
    let role = membership.role_of(NodeId(facts.node)).filter(|role| *role != MemberRole::Voter);
    if let Some(role) = role.filter(|_| facts.leader != Some(facts.node)) {
        facts.role = role.name().to_string();
    }
}

/// Copies what a replica publishes.
pub fn fill_replica(facts: &mut Facts, status: &ReplicaStatus) {
    let leader = status.leader.get() as u8;
    facts.leader = (leader != 0).then_some(leader);
    facts.role = match leader {
        _ if status.leaderless.get() != 0 => Facts::LEADERLESS_ROLE,
        0 => "candidate",
        leader if leader == facts.node => "leader",
        _ => "follower",
    }
    .to_string();
    EpochTerm { epoch: facts.epoch, term: facts.term } = EpochTerm::of(status.term.get());
    facts.commit = status.commit.get();
    facts.last = status.last.get();
    facts.elections = status.elections.get();
    let followers = lock(&status.followers);
    let follower = |f: &ReplicationStatus| FollowerFacts {
        node: f.id.0,
        matched: f.matched.0,
        behind: facts.last.saturating_sub(f.matched.0),
        state: f.mode.to_string(),
    };
    facts.followers = followers.iter().map(follower).collect();
}

fn count(groups: &Groups, me: u8) -> GroupCounts {
    let mut counts = GroupCounts { total: groups.all.len() as u64, ..GroupCounts::default() };
    for status in groups.all.values().filter(|group| group.is_member).map(|group| &group.status) {
        let leader = status.leader.get();
        counts.hosted += 1;
        counts.led += u64::from(leader == u64::from(me));
        counts.leaderless += u64::from(leader == 0 && status.leaderless.get() == 0);
        counts.awake += u64::from(status.quiescent.get() == 0);
    }
    counts
}

/// The readiness of all shards: every thread runs, and no group is still loading. A group without a leader does not count, because the
/// node serves the other groups, and another node could not serve that group either.
pub fn readiness(status: &Status, groups: &Groups) -> Result<String, String> {
    if let Some((core, _)) = status.stalled().first() {
        return Err(format!("the event loop of core {core} is stalled"));
    }
    let hosted = || groups.all.values().filter(|group| group.is_member);
    // A witness and a replica that is still being copied serve no requests, so their level does not matter.
    // The level of group 1 has a check of its own.
    let mut loading = hosted().filter(|group| match group.id != GROUP_ONE && group.is_settled_member() {
        true => !group.is_serving(),
        false => group.status.loaded.get() == 0,
    });
    match loading.next() {
        Some(first) => Err(format!("group {} and {} more are loading", first.id, loading.count())),
        None => Ok(format!("{} hosted groups are loaded", hosted().count())),
    }
}
