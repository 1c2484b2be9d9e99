//! [`Overview`]: the JSON of `GET /overview`. Nodes are named by their member ids, and counters run from a node's start.

use super::GroupCounts;
use super::health::Health;
use super::threads::ThreadTime;
use super::usage::Usage;
use crate::observations::Connectivity;
use quorate_core::base::{NodeId, SortedMap};
use quorate_runtime::meter::Buckets;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// The node that answered.
    pub node: u32,
    /// The cluster's id.
    pub cluster: String,
    /// The upper bounds of the buckets of every [`Histogram`], in seconds.
    pub bounds: Vec<f64>,
    /// All members.
    pub members: Vec<MemberView>,
    /// The groups that have per-group metrics.
    pub groups: Vec<GroupView>,
    /// The number of all groups.
    pub group_count: u64,
    /// Which members reach each other, as far as the answering node knows.
    pub partition: Option<Connectivity>,
    /// The answering node's verdict on the cluster.
    #[serde(deserialize_with = "or_default")]
    pub health: Health,
    /// The unfinished changes of nodes, in words.
    pub operations: Vec<String>,
    /// The threads of each member that has answered, by member id.
    #[serde(deserialize_with = "or_default")]
    pub threads: BTreeMap<u32, Vec<ThreadTime>>,
    /// The cache and the values on disk of each member, by member id.
    pub storage: BTreeMap<u32, Option<StorageTotals>>,
    /// What the classes and nodes use.
    #[serde(deserialize_with = "or_default")]
    pub usage: Usage,
}

/// A part that this release cannot read, perhaps from a newer one, must not hide the rest of the overview.
fn or_default<'de, D: Deserializer<'de>, T: DeserializeOwned + Default>(from: D) -> Result<T, D::Error> {
    Ok(serde_json::from_value(serde_json::Value::deserialize(from)?).unwrap_or_default())
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberView {
    pub id: u32,
    /// The member's own report, unless it has not answered recently.
    pub summary: Option<Summary>,
}

/// One group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupView {
    pub id: u32,
    /// The name of its class.
    pub class: String,
    /// The prefix of its keys.
    pub prefix: String,
    /// The name of its protocol.
    pub protocol: String,
    /// The members that have a state. Witnesses are left out.
    pub members: Vec<u32>,
    /// Its leader, if the answering node knows one.
    pub leader: Option<u32>,
    /// Whether its protocol has no leader.
    pub is_leaderless: bool,
}

/// One node's report about itself. A Byzantine node can report anything.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    /// Its incarnation. Counters of different incarnations cannot be subtracted.
    pub boot: u64,
    /// How long it had run when the counters were read, in seconds.
    pub uptime: f64,
    /// Its role in group 1.
    pub role: String,
    /// Its numbers of groups.
    pub groups: GroupCounts,
    /// Its open client connections.
    pub connections: u64,
    /// Its resident memory.
    pub resident_bytes: u64,
    /// The members to which it has no link.
    pub unlinked: Vec<u32>,
    /// Whether the safety verifier has fenced it in any group.
    pub is_fenced: bool,
    /// The violations that its safety verifier has found.
    pub violations: u64,
    /// What is wrong with its clock, disk or state.
    pub warnings: Vec<String>,
    /// The evidence that it holds: against which node, and of what kind.
    pub evidence: Vec<(u32, String)>,
    /// Its clients' write commands that were served.
    pub writes: u64,
    /// Their read commands that were served.
    pub reads: u64,
    /// The latency of each stage that a batch of commands passes through.
    pub stages: Vec<StageTotals>,
    /// Its clients' use of each class of data.
    pub classes: Vec<ClassTotals>,
    /// Its replicas of the groups that have per-group metrics.
    pub replicas: Vec<ReplicaProgress>,
}

/// One stage on one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StageTotals {
    pub name: String,
    /// The time that batches have spent in it.
    pub latency: Histogram,
}

/// One class of data on one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClassTotals {
    pub name: String,
    /// The commands of clients that were served.
    pub commands: u64,
    /// Submitted batches, including the node's own.
    pub batches: u64,
    /// Batches that failed.
    pub failed: u64,
    /// The time from a write batch's submission to its commit.
    pub latency: Histogram,
}

/// How far one replica has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaProgress {
    pub group: u32,
    /// Its commit index.
    pub commit: u64,
    /// The last slot that it has applied.
    pub applied: u64,
}

/// Durations in the buckets of [`Overview::bounds`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Histogram {
    /// The values in each bucket, and then those above the last bound. Zeros at the end are left out.
    pub counts: Vec<u64>,
    /// The sum of the values, in seconds.
    pub sum: f64,
}

impl From<Buckets> for Histogram {
    fn from(buckets: Buckets) -> Histogram {
        let used = buckets.counts.iter().rposition(|count| *count != 0).map_or(0, |last| last + 1);
        Histogram { counts: buckets.counts[..used].to_vec(), sum: buckets.sum }
    }
}

impl Histogram {
    /// The values that were added after `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        let before = earlier.counts.iter().chain(std::iter::repeat(&0));
        let counts = self.counts.iter().zip(before).map(|(now, before)| now.saturating_sub(*before));
        Histogram { counts: counts.collect(), sum: (self.sum - earlier.sum).max(0.0) }
    }

    /// Adds the values of `other`.
    pub fn merge(&mut self, other: &Histogram) {
        self.counts.resize(self.counts.len().max(other.counts.len()), 0);
        self.counts.iter_mut().zip(&other.counts).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
        self.sum += other.sum;
    }

    /// The number of values.
    pub fn count(&self) -> u64 {
        self.counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    /// The mean in seconds. `None` without values.
    pub fn mean(&self) -> Option<f64> {
        (0 < self.count()).then(|| self.sum / self.count() as f64)
    }

    /// Estimates a quantile in seconds, by linear interpolation within its bucket. `None` without values.
    pub fn quantile(&self, fraction: f64) -> Option<f64> {
        let (bounds, mut rank) = (Buckets::bounds(), fraction * self.count() as f64);
        let bound = |index: usize| bounds[index.min(bounds.len() - 1)];
        for (index, count) in self.counts.iter().map(|count| *count as f64).enumerate() {
            if 0.0 < count && rank <= count {
                let lower = index.checked_sub(1).map_or(0.0, bound);
                return Some(lower + (bound(index) - lower) * rank / count);
            }
            rank -= count;
        }
        None
    }
}

/// The newest summary of each member.
#[derive(Default)]
pub struct Summaries(pub Mutex<State>);

/// A node's cache and its values on disk.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct StorageTotals {
    pub cache_bytes: u64,
    pub disk_bytes: u64,
    pub cache_hits: u64,
    pub cold_reads: u64,
}

#[derive(Default)]
pub struct State {
    pub asked_at: Option<Instant>,
    pub answered_at: SortedMap<NodeId, Instant>,
    pub received: SortedMap<NodeId, (Instant, Summary)>,
    /// The threads that came with each summary.
    pub threads: SortedMap<NodeId, Vec<ThreadTime>>,
    pub storage: SortedMap<NodeId, Option<StorageTotals>>,
    pub usage: SortedMap<NodeId, Option<super::usage::NodeUsage>>,
    pub health: SortedMap<NodeId, Option<super::health::NodeHealth>>,
    /// The groups that each node led at its last summary.
    pub leads: SortedMap<NodeId, Vec<u32>>,
    /// The last hour of each member's metrics, by member id. `admin::console::history` names the columns.
    pub history: SortedMap<u32, std::collections::VecDeque<(Instant, [f32; 8])>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_of_a_difference_ignore_earlier_values_and_survive_any_counts() {
        let earlier = Histogram { counts: vec![100], sum: 0.0001 };
        let recent = Histogram { counts: vec![100, 0, 10], sum: 0.00014 }.since(&earlier);
        assert_eq!(recent.count(), 10);
        assert!((recent.quantile(0.5).unwrap() - 3.5e-6).abs() < 1e-12);
        assert!((recent.mean().unwrap() - 4e-6).abs() < 1e-12);
        assert_eq!((earlier.since(&earlier).quantile(0.5), earlier.since(&earlier).mean()), (None, None));
        let mut forged = Histogram { counts: [vec![0; 99], vec![u64::MAX]].concat(), sum: -1.0 };
        forged.merge(&forged.clone());
        assert_eq!(forged.quantile(0.99), Some(10.0));
    }
}
