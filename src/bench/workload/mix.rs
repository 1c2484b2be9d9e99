//! The named workloads: [`Mixer`] draws their operations and keys. `workload` encodes them.
//!
//! Keys are numbered as in `workload`: with G groups, key `index * G + group` is the key with that index in
//! its group. The *context* workload divides the keys into *regions*, which are unrelated to the regions of a
//! cluster, and sends runs of writes to one region. Its *uniform twin* has the same operations on uniformly
//! drawn keys.

use super::keys::Keys;
use crate::plan::YCSB_SKEW;
use quorate_core::base::Prng;
use std::collections::{BTreeSet, VecDeque};

/// The regions of the context workload. A key's region is its index modulo this number.
pub(crate) const REGIONS: u64 = 16;
/// The keys of a bulk operation.
pub(crate) const BULK_KEYS: u64 = 16;
/// The mean number of consecutive writes that go to one region.
const REGION_RUN: u64 = 64;
/// How many written keys count as recent, over all groups.
const RECENT_MAX: usize = 4096;

/// A named workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum, serde::Serialize, serde::Deserialize)]
pub enum Mix {
    /// 50 % reads, 50 % writes, Zipf keys
    YcsbA,
    /// 95 % reads, 5 % writes, Zipf keys
    YcsbB,
    /// Only reads, Zipf keys
    YcsbC,
    /// 95 % reads that favour the newest keys, 5 % inserts
    YcsbD,
    /// 50 % reads, 50 % read-modify-writes, Zipf keys
    YcsbF,
    /// 70 % reads that favour recent writes, 25 % writes clustered by region, 5 % bulk operations, in bursts; then its uniform twin
    Context,
    /// The operations of `Context` on uniform keys.
    #[value(skip)]
    UniformTwin,
}

/// A kind of operation, with latencies of its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Read,
    Write,
    Insert,
    ReadModifyWrite,
    BulkRead,
    BulkWrite,
    /// An operation of a `Script`, by its position.
    Scripted(u8),
}

/// Draws the operations of a [`Mix`].
pub(crate) struct Mixer {
    mix: Mix,
    /// The initial number of keys in each group.
    keys: u64,
    groups: Vec<GroupKeys>,
    ranks: Keys,
    regions: Keys,
    /// The region that gets the writes now.
    region: u64,
}

/// The history of one group's keys, by index.
#[derive(Clone, Default)]
struct GroupKeys {
    inserted: u64,
    /// The inserts that have no reply yet. Reads use only lower indexes than the first of them, or they would
    /// miss.
    inserting: BTreeSet<u64>,
    /// The latest writes, newest first.
    recent: VecDeque<u64>,
}

impl Mix {
    /// The share of its commands that are reads, from 0 to 1.
    pub fn read_share(self) -> f64 {
        match self {
            Mix::YcsbA => 0.5,
            Mix::YcsbB | Mix::YcsbD => 0.95,
            Mix::YcsbC => 1.0,
            // A read-modify-write is two commands.
            Mix::YcsbF => 2.0 / 3.0,
            Mix::Context | Mix::UniformTwin => 0.725,
        }
    }
}

impl Kind {
    /// The name of each kind, in the order of `index`. A scripted workload uses its own names instead.
    pub const NAMES: [&str; 6] = ["read", "write", "insert", "read-modify-write", "bulk-read", "bulk-write"];

    pub fn index(self) -> usize {
        match self {
            Kind::Read => 0,
            Kind::Write => 1,
            Kind::Insert => 2,
            Kind::ReadModifyWrite => 3,
            Kind::BulkRead => 4,
            Kind::BulkWrite => 5,
            Kind::Scripted(at) => at.into(),
        }
    }
}

impl Mix {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Mix::YcsbA => "ycsb-a",
            Mix::YcsbB => "ycsb-b",
            Mix::YcsbC => "ycsb-c",
            Mix::YcsbD => "ycsb-d",
            Mix::YcsbF => "ycsb-f",
            Mix::Context => "context",
            Mix::UniformTwin => "uniform twin of context",
        }
    }

    /// The percentage of operations that read one key.
    pub(crate) fn read_percent(self) -> u8 {
        match self {
            Mix::YcsbA | Mix::YcsbF => 50,
            Mix::YcsbB | Mix::YcsbD => 95,
            Mix::YcsbC => 100,
            Mix::Context | Mix::UniformTwin => 70,
        }
    }

    /// Whether key names contain a region.
    pub(crate) fn has_regions(self) -> bool {
        matches!(self, Mix::Context | Mix::UniformTwin)
    }

    fn kind(self, random: &mut Prng) -> Kind {
        match (self, random.below(1000)) {
            (_, drawn) if drawn < 10 * u64::from(self.read_percent()) => Kind::Read,
            (Mix::YcsbD, _) => Kind::Insert,
            (Mix::YcsbF, _) => Kind::ReadModifyWrite,
            (Mix::Context | Mix::UniformTwin, 950..975) => Kind::BulkRead,
            (Mix::Context | Mix::UniformTwin, 975..) => Kind::BulkWrite,
            _ => Kind::Write,
        }
    }
}

impl Mixer {
    /// Each group needs a key, or one per region if the mix has regions.
    pub fn new(mix: Mix, keys: u64, groups: usize) -> Mixer {
        let keys = keys / groups as u64;
        let groups = vec![GroupKeys::default(); groups];
        Mixer {
            mix,
            keys,
            groups,
            ranks: Keys::new(keys, YCSB_SKEW),
            regions: Keys::new(REGIONS, YCSB_SKEW),
            region: 0,
        }
    }

    /// Draws the next operation and its first key. `connection` is the connection's index if it uses only one
    /// group's keys.
    pub fn draw(&mut self, random: &mut Prng, connection: Option<usize>) -> (Kind, u64) {
        let groups = self.groups.len() as u64;
        let group = connection.map_or_else(|| random.below(groups), |index| index as u64 % groups);
        let kind = self.mix.kind(random);
        let index = match self.mix {
            Mix::UniformTwin => random.below(self.keys),
            Mix::Context => self.context_index(kind, group as usize, random),
            Mix::YcsbD => self.latest_index(kind, group as usize, random),
            Mix::YcsbA | Mix::YcsbB | Mix::YcsbC | Mix::YcsbF => self.ranks.draw(random),
        };
        (kind, index * groups + group)
    }

    /// The key that follows `key` in a bulk operation: the next of its region, or for the twin any of its group.
    pub fn next_in_bulk(&self, key: u64, random: &mut Prng) -> u64 {
        let groups = self.groups.len() as u64;
        let index = match key / groups + REGIONS {
            _ if self.mix == Mix::UniformTwin => random.below(self.keys),
            next if next < self.keys => next,
            next => next % REGIONS,
        };
        index * groups + key % groups
    }

    /// The insert of `key` was answered or given up.
    pub fn end_insert(&mut self, key: u64) {
        let groups = self.groups.len() as u64;
        self.groups[(key % groups) as usize].inserting.remove(&(key / groups));
    }

    /// Draws a key index for YCSB D: the next unused one for an insert, or else one that favours the newest
    /// keys.
    fn latest_index(&mut self, kind: Kind, group: usize, random: &mut Prng) -> u64 {
        let group = &mut self.groups[group];
        let next = self.keys + group.inserted;
        if kind == Kind::Insert {
            group.inserted += 1;
            group.inserting.insert(next);
            return next;
        }
        group.inserting.first().copied().unwrap_or(next) - 1 - self.ranks.rank(random)
    }

    /// Draws a key index for the context workload. Reads favour recently written keys, and writes go to the
    /// current region.
    fn context_index(&mut self, kind: Kind, group: usize, random: &mut Prng) -> u64 {
        let recent_max = RECENT_MAX.div_ceil(self.groups.len());
        let recent = &mut self.groups[group].recent;
        if matches!(kind, Kind::Read | Kind::BulkRead) {
            let rank = self.ranks.rank(random) as usize;
            return recent.get(rank).copied().unwrap_or_else(|| random.below(self.keys));
        }
        if random.chance(1, REGION_RUN) {
            self.region = self.regions.rank(random);
        }
        let index = random.below(self.keys / REGIONS) * REGIONS + self.region;
        recent.truncate(recent_max - 1);
        recent.push_front(index);
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(mix: Mix, count: usize) -> Vec<(Kind, u64)> {
        let (mut mixer, mut random) = (Mixer::new(mix, 100_000, 1), Prng::from_seed(5));
        (0..count).map(|_| mixer.draw(&mut random, None)).collect()
    }

    #[test]
    fn each_workload_has_its_shares() {
        let context = [70.0, 25.0, 0.0, 0.0, 2.5, 2.5];
        for (mix, percents) in [
            (Mix::YcsbA, [50.0, 50.0, 0.0, 0.0, 0.0, 0.0]),
            (Mix::YcsbB, [95.0, 5.0, 0.0, 0.0, 0.0, 0.0]),
            (Mix::YcsbC, [100.0, 0.0, 0.0, 0.0, 0.0, 0.0]),
            (Mix::YcsbD, [95.0, 0.0, 5.0, 0.0, 0.0, 0.0]),
            (Mix::YcsbF, [50.0, 0.0, 0.0, 50.0, 0.0, 0.0]),
            (Mix::Context, context),
            (Mix::UniformTwin, context),
        ] {
            let drawn = draw(mix, 40_000);
            for (kind, expected) in [
                Kind::Read,
                Kind::Write,
                Kind::Insert,
                Kind::ReadModifyWrite,
                Kind::BulkRead,
                Kind::BulkWrite,
            ]
            .into_iter()
            .zip(percents)
            {
                let percent = drawn.iter().filter(|(other, _)| *other == kind).count() as f64 / 400.0;
                assert!((percent - expected).abs() <= expected / 10.0, "{mix:?} {kind:?}: {percent}");
            }
        }
    }

    #[test]
    fn context_reads_recent_keys_and_clusters_its_writes_and_its_twin_does_neither() {
        for (mix, expected) in [(Mix::Context, 0.45..1.0), (Mix::UniformTwin, 0.0..0.1)] {
            let (mut written, mut counts) = (Vec::<u64>::new(), [(0.0, 0.0); 2]);
            for (kind, key) in draw(mix, 10_000) {
                let (count, is_local) = match kind {
                    Kind::Read => (&mut counts[0], written.iter().rev().take(500).any(|other| *other == key)),
                    Kind::Write => {
                        (&mut counts[1], written.last().is_some_and(|k| k % REGIONS == key % REGIONS))
                    }
                    _ => continue,
                };
                *count = (count.0 + f64::from(u8::from(is_local)), count.1 + 1.0);
                written.extend((kind == Kind::Write).then_some(key));
            }
            assert!(
                counts.iter().all(|(local, all)| expected.contains(&(local / all))),
                "{mix:?}: {counts:?}"
            );
        }
    }

    #[test]
    fn reads_of_the_latest_keys_wait_for_their_inserts() {
        let (mut mixer, mut random) = (Mixer::new(Mix::YcsbD, 100, 2), Prng::from_seed(1));
        let mut draw = |mixer: &mut Mixer, kind: Kind| -> Vec<u64> {
            let drawn = (0..1000).map(|_| mixer.draw(&mut random, Some(3)));
            drawn.filter(|(other, _)| *other == kind).map(|(_, key)| key).collect()
        };
        assert_eq!(draw(&mut mixer, Kind::Insert)[..3], [101, 103, 105]);
        assert_eq!(draw(&mut mixer, Kind::Read).iter().max(), Some(&99));
        [101, 105].into_iter().for_each(|key| mixer.end_insert(key));
        assert_eq!(draw(&mut mixer, Kind::Read).iter().max(), Some(&101));
    }

    #[test]
    fn a_bulk_operation_stays_in_its_region_and_group() {
        let (mixer, mut random) = (Mixer::new(Mix::Context, 3 * 40, 3), Prng::from_seed(1));
        let keys = std::iter::successors(Some(3 * 21 + 2), |key| Some(mixer.next_in_bulk(*key, &mut random)));
        assert_eq!(keys.take(4).collect::<Vec<_>>(), [21, 37, 5, 21].map(|index| 3 * index + 2));
    }
}
