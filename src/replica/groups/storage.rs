//! [`Storage`]: divides a node's memory between the data that must stay resident and the value caches of its shards.

use super::damage::Damage;
use super::disk::Disk;
use crate::index_files::{IndexFiles, Loading};
use crate::value_files::ValueFiles;
use quorate_core::base::{Arrange, NodeSet, SharedCounter, Slot, SortedMap, Stamp, lock};
use quorate_core::machine::memory_alarm::{Alarm, Lacks};
use quorate_core::machine::pool::{Tally, Vote};
use quorate_front::{StorageFigures, StorageSource};
use quorate_runtime::config::{self, Resolved};
use std::sync::Mutex;

/// A snapshot can be requested at most this many slots ahead of the applied one.
const PADDING_MAX: u64 = 1024;

/// The memory and disk usage that a group's store publishes.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// The bytes that must stay in memory.
    pub resident_bytes: SharedCounter,
    /// The bytes that models have reserved, and do not use yet.
    pub reserved_bytes: SharedCounter,
    /// `Tally::limit` of a partition.
    pub pool_limit: SharedCounter,
    /// The rest of that tally, and this node's vote.
    pool_votes: [SharedCounter; 4],
    /// The bytes of long values, which can be cached or evicted.
    pub long_bytes: SharedCounter,
    /// The memory that the long values would take in the cache.
    pub cacheable_bytes: SharedCounter,
    /// `long_bytes` when the last snapshot began.
    pub saved_long_bytes: SharedCounter,
    pub has_cold_values: SharedCounter,
    pub compaction: super::compaction::Steps,
    /// The bytes of the commands since the last completed snapshot.
    pub logged_bytes: SharedCounter,
    /// If nonzero, a snapshot at this slot or later is wanted.
    pub wanted_snapshot: SharedCounter,
    /// The slot of the durable snapshot that the next one may be a delta on; 0 for none.
    pub delta_base: SharedCounter,
    /// Whether the log has been asked to drop what a snapshot covers since the disk became short.
    pub is_trimmed: SharedCounter,
    /// Whether too few members have disk space to form a quorum.
    pub is_quorum_short: SharedCounter,
    /// Whether the scrubber has found a damaged index file, so all indexes must be saved again.
    pub has_damaged_index: SharedCounter,
    /// The applied entries that the continuous backup may still need.
    pub unshipped: super::unshipped::Unshipped,
    pub stall: super::stall::SharedStall,
    /// This node's *alarm*, its last report in the log that it is short of disk or memory: the timestamp,
    /// followed by one bit for each of the two.
    alarm: SharedCounter,
    /// The `NodeSet` of the members that have reported a short disk.
    short_members: SharedCounter,
    /// In the store's copy of this struct, a handle to the node's `Disk::news`.
    pub disk_news: SharedCounter,
}

impl Usage {
    /// Requests a snapshot at `slot`. A peer may have chosen it, so it is capped at `PADDING_MAX` slots
    /// beyond `applied`.
    pub fn want_snapshot(&self, slot: Slot, applied: Slot) {
        self.wanted_snapshot.set(slot.0.clamp(1, applied.0 + PADDING_MAX));
    }
    pub fn set_pool_votes(&self, tally: Tally, own: Vote) {
        self.pool_limit.set(tally.limit);
        let values = [tally.round, tally.binding.0, own.number, own.limit];
        self.pool_votes.iter().zip(values).for_each(|(counter, value)| counter.set(value));
    }
    /// The fields may come from two successive states. That can cost a further vote, and nothing else.
    pub fn pool_votes(&self) -> (Tally, Vote) {
        let [round, binding, number, limit] = self.pool_votes.each_ref().map(SharedCounter::get);
        (Tally { round, limit: self.pool_limit.get(), binding: NodeSet(binding) }, Vote { number, limit })
    }
    pub fn set_alarms(&self, own: Alarm, short_members: NodeSet) {
        self.alarm.set(own.at.0 << 2 | u64::from(own.lacks.disk) << 1 | u64::from(own.lacks.memory));
        if self.short_members() != short_members {
            self.short_members.set(short_members.0);
            self.disk_news.add(1);
        }
    }
    pub fn alarm(&self) -> Alarm {
        let packed = self.alarm.get();
        Alarm { at: Stamp(packed >> 2), lacks: Lacks { memory: packed & 1 != 0, disk: packed & 2 != 0 } }
    }
    /// The members that have reported a short disk.
    pub fn short_members(&self) -> NodeSet {
        NodeSet(self.short_members.get())
    }
}

/// The long values of a node, and its memory.
pub struct Storage {
    pub disk: Disk,
    pub damage: Damage,
    /// The continuous backup while it runs.
    pub shipping: Mutex<Option<std::sync::Weak<dyn std::any::Any + Send + Sync>>>,
    /// The memory of the entries that wait for the backup.
    pub unshipped_bytes: SharedCounter,
    shards: Mutex<SortedMap<u8, ValueFiles>>,
    loading_indexes: Mutex<SortedMap<u8, Loading>>,
    cache_bytes: SharedCounter,
    ram_bytes: SharedCounter,
    /// As of the last `divide`.
    resident_bytes: SharedCounter,
    has_cold_values: SharedCounter,
}

impl Storage {
    pub(super) fn new(limits: &config::Store) -> Storage {
        Storage {
            disk: Disk::default(),
            damage: Damage::default(),
            shipping: Mutex::default(),
            unshipped_bytes: SharedCounter::default(),
            shards: Mutex::default(),
            loading_indexes: Mutex::default(),
            cache_bytes: SharedCounter::new(limits.cache_bytes),
            ram_bytes: SharedCounter::new(limits.ram_bytes),
            resident_bytes: SharedCounter::default(),
            has_cold_values: SharedCounter::default(),
        }
    }

    /// Replaces `store.cache_bytes` and `store.ram_bytes`.
    pub fn set_limits(&self, cache_bytes: u64, ram_bytes: u64) {
        self.cache_bytes.set(cache_bytes);
        self.ram_bytes.set(ram_bytes);
        self.divide(std::iter::empty());
    }

    /// The long values of a shard, once it is recovered. An embedded engine has none.
    pub fn values(&self, shard: u8) -> Option<ValueFiles> {
        lock(&self.shards).get(&shard).cloned()
    }

    /// Reads the index of a shard's long values. Blocks.
    pub fn open(&self, config: &Resolved, shard: u8) -> std::io::Result<ValueFiles> {
        let share = self.cache_bytes.get() / u64::from(config.cluster.shards);
        let files = self.values(shard).map_or_else(|| ValueFiles::open(config, shard, share), Ok)?;
        Ok(lock(&self.shards).entry(shard).or_insert(files).clone())
    }

    /// Starts reading the saved search indexes of all shards, so that this overlaps with their recovery.
    pub fn begin_loading_indexes(&self, config: &Resolved) {
        let begin = |shard| (shard, IndexFiles::of(&config.node.dir, shard).begin_loading());
        *lock(&self.loading_indexes) = (0..config.cluster.shards).map(begin).collect();
    }

    pub(crate) fn take_loading_indexes(&self, shard: u8) -> Loading {
        lock(&self.loading_indexes).remove(&shard).unwrap_or_default()
    }

    /// Sets the cache sizes from the usage of every replica and its shard. Returns whether the node is out of
    /// memory.
    pub(crate) fn divide<'u>(&self, replicas: impl Iterator<Item = (u8, &'u Usage)>) -> bool {
        let shards = lock(&self.shards);
        let mut wanted = SortedMap::from_iter(shards.keys().map(|shard| (*shard, 0)));
        let (mut resident_bytes, mut has_cold_values) = (0, 0);
        for (shard, usage) in replicas {
            resident_bytes += usage.resident_bytes.get();
            has_cold_values |= usage.has_cold_values.get();
            wanted.entry(shard).and_modify(|bytes| *bytes += usage.cacheable_bytes.get());
        }
        self.resident_bytes.set(resident_bytes);
        self.has_cold_values.set(has_cold_values);
        let share = fair_share(self.cache_limit(), wanted.into_values().collect());
        for files in shards.values() {
            files.values.cache_bytes.set(share);
            files.values.set_disk_short(self.disk.is_short());
        }
        self.is_full()
    }

    /// For the simulator: sets the free and total bytes of the file system.
    pub fn assume_space(&self, space: [u64; 2]) {
        self.disk.assess(space, [0; 2], [self.resident_bytes.get(), 0]);
    }

    /// Whether a replica waits for repair, and whether the node wants to restart because a repair is
    /// complete.
    pub fn repair_state(&self) -> [bool; 2] {
        [self.damage.summary().is_some(), !self.damage.restarts.1.is_empty()]
    }

    /// Estimates the *debt*, the bytes of values that are only in the log and that the next snapshot must
    /// write, and lets `Disk` check the free space against it. Blocks.
    pub fn review_disk<'u>(
        &self,
        config: &Resolved,
        replicas: impl Iterator<Item = &'u Usage>,
    ) -> std::io::Result<()> {
        let (mut logged, mut is_needed) = (0, false);
        for usage in replicas {
            // On a short disk, only values that still exist count, so deletions lower the debt. Until then
            // all of the log counts, so that it is freed early.
            let saving = usage.saved_long_bytes.get() * usage.compaction.is_saving.get();
            let live = if self.disk.is_short() { usage.long_bytes.get().max(saving) } else { u64::MAX };
            logged += usage.logged_bytes.get().min(live);
            is_needed |= usage.is_quorum_short.get() != 0;
        }
        let (debt, file_bytes) = (logged.min(self.figures().cache_bytes), config.log.segment_bytes);
        let reviewed = self.disk.review(&config.node.dir, file_bytes, [self.resident_bytes.get(), debt]);
        self.disk.log_may_grow.set((is_needed && self.disk.needs_another_log_file(file_bytes)).into());
        reviewed
    }

    /// The memory still available for data that must stay resident.
    pub(crate) fn available_ram_bytes(&self) -> u64 {
        self.ram_bytes.get().saturating_sub(self.resident_bytes.get())
    }

    fn cache_limit(&self) -> u64 {
        self.cache_bytes.get().min(self.available_ram_bytes())
    }

    fn is_full(&self) -> bool {
        self.ram_bytes.get() < self.resident_bytes.get()
    }

    /// The warning for the operator while the node is out of memory.
    pub(crate) fn warning(&self) -> Option<String> {
        let [resident, limit] = [&self.resident_bytes, &self.ram_bytes].map(|bytes| bytes.get() >> 20);
        self.is_full().then(|| {
            format!(
                "keys, short values and indexes need {resident} MiB of memory, but store.ram_bytes allows {limit} MiB, so writes \
                 that add data get -OOM; delete keys, or add memory or nodes"
            )
        })
    }
}

/// The highest per-shard limit that keeps the sum within `total`, given how much each shard wants.
fn fair_share(mut total: u64, mut wanted: Vec<u64>) -> u64 {
    wanted.arrange();
    for (bytes, left) in wanted.iter().zip((1..=wanted.len() as u64).rev()) {
        if left == 1 || total / left < *bytes {
            return total / left;
        }
        total -= bytes;
    }
    total
}

impl StorageSource for Storage {
    fn has_cold_values(&self) -> bool {
        self.has_cold_values.get() != 0
    }

    fn figures(&self) -> StorageFigures {
        let shards = lock(&self.shards);
        let sum =
            |of: fn(&quorate_store::values::Values) -> u64| shards.values().map(|it| of(&it.values)).sum();
        StorageFigures {
            resident_bytes: self.resident_bytes.get(),
            ram_limit_bytes: self.ram_bytes.get(),
            cache_bytes: sum(|values| values.cached_bytes()),
            cache_limit_bytes: self.cache_limit(),
            disk_bytes: sum(|values| values.space().bytes),
            cache_hits: sum(|values| values.counters.hits.get()),
            cold_reads: sum(|it| it.counters.cold_reads.get() + it.counters.blocking_reads.get()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_that_want_little_leave_the_rest_to_the_others() {
        for (wanted, share) in
            [(vec![500], 100), (vec![0, 500, 0], 100), (vec![500, 10, 80], 45), (vec![5, 10], 95)]
        {
            assert_eq!(fair_share(100, wanted), share);
        }
    }
}
