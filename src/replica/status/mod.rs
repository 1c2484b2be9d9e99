//! The status that a node reports: [`Facts`], which the data-plane threads refresh about once a second or on
//! change, and the heartbeats of their event loops.

pub(crate) mod adapt;
pub mod audit;
pub mod groups;
pub mod healing;
pub mod health;
pub mod model_quality;
pub mod overview;
pub mod snapshot_requests;
pub mod threads;
pub mod usage;

use crate::observations::{Connectivity, Reports};
use crate::sync::env;
use bytes::Bytes;
use crossbeam::utils::CachePadded;
use model_quality::ModelQuality;
use overview::Summaries;
use quorate_consensus::bft::FAULTY_REGION;
use quorate_core::base::{EpochTerm, GroupId, SortedMap, lock};
use quorate_runtime::http::client::ClientError;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Talks to the admin endpoint of one node.
pub type Client = quorate_runtime::http::client::ClientOf<Facts>;

impl env::Client {
    /// Fetches the node's status.
    pub async fn status(&self) -> Result<Facts, ClientError> {
        let foreign = |error| ClientError::Foreign {
            address: self.address().into(),
            why: format!("/statusz: {error}"),
        };
        serde_json::from_str(&self.get("/statusz").await?.body).map_err(foreign)
    }
}

/// What `/statusz` prints, and `quorate ctl` reads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// The node's id.
    pub node: u8,
    /// The cluster's name or id.
    pub cluster: String,
    /// The group that the fields below describe.
    pub group: u32,
    /// The protocol that the group runs.
    pub protocol: String,
    /// `leader`, `follower`, `candidate`, or `replica` in a protocol without a leader; empty while the log is recovered.
    pub role: String,
    /// Which membership of the group is in force; 0 for the first, and in Raft.
    pub epoch: u64,
    /// Raft's term, or the view within its epoch.
    pub term: u64,
    /// The leader, as far as this node knows.
    pub leader: Option<u8>,
    /// The newest committed slot.
    pub commit: u64,
    /// The newest slot that the store has applied.
    pub applied: u64,
    /// The newest slot of the local log.
    pub last: u64,
    /// The elections in which this node has been a candidate since it started.
    pub elections: u64,
    /// The followers' progress. Filled only at the leader.
    pub followers: Vec<FollowerFacts>,
    /// The other members.
    pub peers: Vec<PeerFacts>,
    /// The write-ahead log.
    pub log: LogFacts,
    /// The newest durable snapshot.
    pub snapshot: SnapshotFacts,
    /// The node's memory use.
    pub memory: MemoryFacts,
    /// The number of open client connections.
    pub connections: u64,
    /// What is wrong with the disk, if anything.
    pub disk_error: Option<String>,
    /// The replicas that are proven Byzantine.
    pub convicted: Vec<ProvenFault>,
    /// The package's version.
    pub version: String,
    /// The protocol version between nodes.
    pub wire_version: u32,
    /// This node's incarnation, which increases with every start.
    pub boot: u64,
    /// The cluster's feature level as far as this node has applied the log.
    pub feature_level: u64,
    /// The highest feature level of this build.
    pub feature_level_supported: u64,
    /// What is wrong with the clock, if anything.
    pub clock_warning: Option<String>,
    /// The groups whose state on this node differs from a quorum's. They serve no reads until they are repaired.
    pub diverged_groups: BTreeSet<u32>,
    /// The groups whose replicas differ while no quorum agrees.
    pub disputed_groups: BTreeSet<u32>,
    /// The groups in which this node has failed another check of the safety verifier. They serve no reads here.
    pub fenced_groups: BTreeSet<u32>,
    /// The name of the group's class.
    pub class: String,
    /// The shard that hosts the group.
    pub shard: u8,
    /// The node's number of shards.
    pub shards: u8,
    /// The version of the node's catalog of groups.
    pub catalog_version: u64,
    /// The numbers of groups.
    pub groups: GroupCounts,
    /// Which members reach each other, as far as this node knows.
    pub partition: Option<Connectivity>,
}

/// The numbers of groups, as one node sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupCounts {
    /// All groups of the cluster.
    pub total: u64,
    /// Those of which this node is a member. The counts below are among these.
    pub hosted: u64,
    /// Those that this node leads.
    pub led: u64,
    /// Those that need a leader, and of which this node knows none.
    pub leaderless: u64,
    /// Those that are not quiescent.
    pub awake: u64,
}

/// The part of the [`Facts`] that each shard other than shard 0 reports separately.
#[derive(Debug, Default)]
pub struct ShardFacts {
    pub log: LogFacts,
    pub disk_error: Option<String>,
    /// By peer: whether the link is up, or why it ended.
    pub links: BTreeMap<u8, Result<(), String>>,
}

impl Facts {
    /// The role of every running node in a protocol without a leader.
    pub const LEADERLESS_ROLE: &str = "replica";

    /// Whether the node runs a protocol that has no leader.
    pub fn is_leaderless(&self) -> bool {
        let protocol = quorate_consensus::ProtocolKind::named(&self.protocol);
        // A learner has a role of its own.
        self.role == Facts::LEADERLESS_ROLE
            || (!self.role.is_empty() && protocol.is_some_and(|kind| kind.capabilities().is_leaderless()))
    }
    /// What the comparison of replicas has found, in a sentence each.
    pub fn state_warnings(&self) -> impl Iterator<Item = String> {
        let diverged = "the state differs from a quorum's, and serves no reads until it is repaired";
        let disputed = "the replicas differ and no quorum agrees; start any that are down, or replace the one that is wrong";
        let fenced =
            "the replica has failed a safety check and serves no reads; see consistency_violation in its log";
        [(&self.diverged_groups, diverged), (&self.disputed_groups, disputed), (&self.fenced_groups, fenced)]
            .into_iter()
            .filter_map(|(groups, what)| {
                let more =
                    if 1 < groups.len() { format!(" and {} more", groups.len() - 1) } else { String::new() };
                Some(format!("in group {}{more}, {what}", groups.first()?))
            })
    }
    /// The term and its epoch.
    pub fn epoch_term(&self) -> EpochTerm {
        EpochTerm { epoch: self.epoch, term: self.term }
    }
}

/// A follower as its leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FollowerFacts {
    /// The follower's id.
    pub node: u8,
    /// The newest slot that it is known to hold durably.
    pub matched: u64,
    /// Slots that the leader has and the follower is not known to have.
    pub behind: u64,
    /// `probe`, `replicate` or `snapshot`.
    pub state: String,
}

/// Another member, and the state of the link to it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerFacts {
    /// The member's id.
    pub node: u8,
    /// The address on which it accepts peers.
    pub address: String,
    /// Whether the link is up, on every shard.
    pub up: bool,
    /// The reason why the link is down.
    pub why: Option<String>,
    /// The highest feature level that it supports, while the link is up.
    pub feature_level_supported: Option<u64>,
}

/// A replica that is proven Byzantine, and the kind of proof.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct ProvenFault {
    /// The id of the faulty replica.
    pub node: u8,
    /// The kind of fault, in one word.
    pub kind: String,
}

/// The write-ahead log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogFacts {
    /// Segments in use.
    pub segments: u64,
    /// The total size of those segments, in bytes.
    pub bytes: u64,
    /// The oldest slot it holds.
    pub first: u64,
    /// Whether writes bypass the page cache.
    pub direct: bool,
}

/// The newest durable snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotFacts {
    /// Its last slot; 0 for none.
    pub slot: u64,
    /// The snapshot's size, in bytes.
    pub bytes: u64,
    /// Why the last attempt failed, if it did.
    pub error: Option<String>,
}

/// The node's memory use.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryFacts {
    /// The process's resident memory, in bytes.
    pub resident_bytes: u64,
    /// Logical bytes of the store.
    pub store_bytes: u64,
    /// The limit on `store_bytes`; 0 for none.
    pub store_bytes_max: u64,
}

/// The status that the data-plane threads write and the admin endpoint reads.
pub struct Status {
    /// Gets snapshots of this node's groups on request.
    pub snapshots: snapshot_requests::Requests,
    /// Describes the damage, if the node has started with replicas that are suspended until their files are
    /// repaired.
    pub(crate) damage: std::sync::OnceLock<String>,
    /// Takes events for the audit trail, and alerts.
    pub audit: audit::Audit,
    pub healing: healing::Local,
    pub health: health::Local,
    pub adapt: adapt::Shared,
    /// The reports of outside monitors.
    pub monitors: Reports,
    pub summaries: Summaries,
    pub threads: threads::ThreadTimes,
    pub model_quality: ModelQuality,
    facts: Mutex<Facts>,
    /// The facts of the shards after the first.
    shards: Mutex<Vec<ShardFacts>>,
    /// The proofs of `Facts::convicted`: one for each replica, kind and group.
    proofs: Mutex<SortedMap<(ProvenFault, GroupId), Bytes>>,
    /// One heartbeat counter per data-plane thread, here called a *core*.
    cores: Vec<CachePadded<AtomicU64>>,
    last_heartbeats: Mutex<Vec<LastHeartbeat>>,
    stall_after: Duration,
    started: Instant,
}

/// A core's heartbeat as last seen.
struct LastHeartbeat {
    beat: u64,
    since: Instant,
}

impl Status {
    /// Creates the status for `cores` data-plane threads. A thread counts as stalled after `stall_after`
    /// without a heartbeat. Threads beat at least once a second.
    pub fn new(cores: usize, stall_after: Duration, facts: Facts) -> Status {
        let started = env::now();
        Status {
            snapshots: Default::default(),
            damage: Default::default(),
            audit: Default::default(),
            healing: Default::default(),
            health: Default::default(),
            adapt: Default::default(),
            monitors: Reports::default(),
            shards: Mutex::new((1..facts.shards).map(|_| ShardFacts::default()).collect()),
            summaries: Summaries::default(),
            threads: Default::default(),
            model_quality: ModelQuality::default(),
            facts: Mutex::new(facts),
            proofs: Mutex::default(),
            cores: (0..cores).map(|_| CachePadded::new(AtomicU64::new(0))).collect(),
            last_heartbeats: Mutex::new(
                (0..cores).map(|_| LastHeartbeat { beat: 0, since: started }).collect(),
            ),
            stall_after,
            started,
        }
    }

    /// Records a heartbeat of the event loop of `core`. It costs one store, and each core has its own cache
    /// line.
    pub fn beat(&self, core: usize) {
        let beats = &self.cores[core];
        // Only this core writes the counter, so a separate load and store lose nothing.
        beats.store(beats.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
    }

    /// Changes some facts. For the once-a-second report and for events, never for the hot path.
    pub fn update(&self, change: impl FnOnce(&mut Facts)) {
        change(&mut lock(&self.facts));
    }

    /// Like `update`, for a shard after the first.
    pub fn update_shard(&self, shard: u8, change: impl FnOnce(&mut ShardFacts)) {
        change(&mut lock(&self.shards)[usize::from(shard) - 1]);
    }

    /// The log of any shard.
    pub(crate) fn log_of(&self, shard: u8) -> LogFacts {
        match usize::from(shard).checked_sub(1) {
            None => lock(&self.facts).log.clone(),
            Some(index) => lock(&self.shards)[index].log.clone(),
        }
    }

    /// Records a proof that a replica of `group` is faulty.
    pub fn add_proof(&self, group: GroupId, fault: ProvenFault, proof: Bytes) {
        lock(&self.proofs).insert((fault.clone(), group), proof);
        self.update(|facts| {
            if fault.kind != FAULTY_REGION && !facts.convicted.contains(&fault) {
                facts.convicted.push(fault);
            }
        });
    }

    /// Returns each replica that was proved faulty, with the encoded proof.
    pub fn proofs(&self) -> Vec<(ProvenFault, Bytes)> {
        lock(&self.proofs).iter().map(|((fault, _), proof)| (fault.clone(), proof.clone())).collect()
    }

    /// A copy of the facts. The disk error and the links cover all shards.
    pub fn facts(&self) -> Facts {
        let mut facts = lock(&self.facts).clone();
        facts.disk_error = self.damage.get().cloned().or(facts.disk_error);
        for (shard, number) in lock(&self.shards).iter().zip(1..) {
            facts.disk_error = facts.disk_error.or_else(|| shard.disk_error.clone());
            // Peers need not run an added shard before it has groups.
            let is_used = self.snapshots.map.get().is_none_or(|map| number < map.used());
            for peer in facts.peers.iter_mut().filter(|peer| peer.up && is_used) {
                let link = shard.links.get(&peer.node).cloned();
                peer.why = link.unwrap_or_else(|| Err(format!("shard {number} has not connected yet"))).err();
                peer.up = peer.why.is_none();
            }
        }
        facts
    }

    /// Returns the cores whose heartbeat has stopped for too long, and for how long. The admin thread calls
    /// this once a second, so that a later request has an earlier observation to compare with.
    pub fn stalled(&self) -> Vec<(usize, Duration)> {
        self.stalled_at(env::now())
    }

    fn stalled_at(&self, now: Instant) -> Vec<(usize, Duration)> {
        let mut last_heartbeats = lock(&self.last_heartbeats);
        let mut stalled = Vec::new();
        for (core, (beats, seen)) in self.cores.iter().zip(last_heartbeats.iter_mut()).enumerate() {
            let beat = beats.load(Ordering::Relaxed);
            if beat != seen.beat {
                *seen = LastHeartbeat { beat, since: now };
            }
            let silent_for = now.saturating_duration_since(seen.since);
            if self.stall_after <= silent_for {
                stalled.push((core, silent_for));
            }
        }
        stalled
    }

    /// Returns the time since the node started.
    pub fn uptime(&self) -> Duration {
        env::since(self.started)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_up_only_on_all_shards_and_any_shard_can_report_a_full_disk() {
        let peers = vec![PeerFacts { node: 2, up: true, ..PeerFacts::default() }];
        let status = Status::new(3, Duration::from_secs(5), Facts { shards: 3, peers, ..Facts::default() });
        status.update_shard(1, |shard| _ = shard.links.insert(2, Ok(())));
        let peer = status.facts().peers.remove(0);
        assert_eq!((peer.up, peer.why.as_deref()), (false, Some("shard 2 has not connected yet")));
        status.update_shard(2, |shard| _ = shard.links.insert(2, Ok(())));
        assert!(status.facts().peers[0].up && status.facts().disk_error.is_none());
        status.update_shard(1, |shard| shard.disk_error = Some("full".into()));
        assert_eq!(status.facts().disk_error.as_deref(), Some("full"));
    }

    #[test]
    fn a_core_without_heartbeats_is_reported_with_its_stall_time() {
        let status = Status::new(2, Duration::from_secs(5), Facts::default());
        let start = status.started;
        assert!(status.stalled_at(start + Duration::from_secs(4)).is_empty());
        status.beat(0);
        let stalled = status.stalled_at(start + Duration::from_secs(6));
        assert_eq!(stalled, [(1, Duration::from_secs(6))]);
        status.beat(1);
        assert!(status.stalled_at(start + Duration::from_secs(7)).is_empty());
        let stalled = status.stalled_at(start + Duration::from_secs(12));
        assert_eq!(stalled, [(0, Duration::from_secs(6)), (1, Duration::from_secs(5))]);
    }

    #[test]
    fn facts_read_back_what_a_newer_node_wrote() {
        let text = r#"{"node":2,"role":"leader","leader":2,"a_later_fact":[1],"followers":[{"node":1}]}"#;
        let facts: Facts = serde_json::from_str(text).unwrap();
        assert_eq!((facts.node, facts.role.as_str(), facts.leader), (2, "leader", Some(2)));
        assert_eq!(facts.followers[0], FollowerFacts { node: 1, ..FollowerFacts::default() });
    }
}
