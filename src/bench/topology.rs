//! [`Topology`]: the groups and shards of a benchmark's cluster, and key names that belong to a chosen group.
//!
//! A *busy* group gets load, and an *idle* one does not. A key's *infix* selects its group: a number selects
//! the class, and a hash tag the partition, as in `key:0003:{a0Zx}000000000123`. A *probe* is a key that is
//! written only to check that its group serves.

use super::plan::Plan;
use super::workload::KEY_PREFIX;
use clap::Args;
use quorate_catalog::regions::Locality;
use quorate_catalog::{Definition, GROUPS_MAX, SLOTS, key_slot};
use quorate_consensus::ProtocolKind;
use quorate_core::base::ReadMode;
use quorate_runtime::config::cluster::SHARDS_MAX;
use quorate_runtime::config::groups;

/// More busy classes would not fit the catalog of a large cluster.
const CLASSES_MAX: u32 = 256;
/// The class of the load in a cluster with regions.
pub(super) const LOAD_CLASS: &str = "load";

/// The groups and shards of the local cluster, and how connections use them.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Topology {
    /// Spread the load over N classes, each with a key prefix of its own
    #[arg(long, value_name = "N", default_value_t = 1, conflicts_with = "remote")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(CLASSES_MAX)))]
    pub groups: u32,
    /// Split each of these classes into K partitions by hash slot
    #[arg(long, value_name = "K", default_value_t = 1, value_parser = groups::partitions, conflicts_with = "remote")]
    pub partitions: u32,
    /// Add M groups that get no load, and measure the nodes at rest first; 0 measures the baseline
    #[arg(long, value_name = "M", value_parser = parse_idle, conflicts_with = "remote")]
    pub idle_groups: Option<u32>,
    /// Shards per node
    #[arg(long, value_name = "S", default_value_t = 1, conflicts_with = "remote")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=SHARDS_MAX as i64))]
    pub shards: u8,
    /// Regions of --nodes nodes each; the clients and their keys are in the first, and --wan slows only the links between regions
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u8).range(2..=63))]
    #[arg(conflicts_with_all = ["remote", "groups", "partitions", "idle_groups", "native", "attack"])]
    pub regions: Option<u8>,
    /// With --regions: replicate the keys over all regions, with this protocol
    #[arg(long, value_name = "PROTOCOL", requires = "regions", value_parser = groups::protocol)]
    pub across: Option<ProtocolKind>,
    /// Send CLIENT ORDER RELAXED on each connection; the default is the strict order of a stock client
    #[arg(long)]
    pub relaxed_order: bool,
    /// How recent the data of --reads must be: linearizable, lease, bounded:MILLISECONDS or local
    #[arg(long, value_name = "MODE", default_value_t)]
    pub read_mode: ReadMode,
}

fn parse_idle(text: &str) -> Result<u32, String> {
    let count = text.replace(['_', ','], "").parse().ok().filter(|count| *count < GROUPS_MAX);
    count.ok_or_else(|| format!("it must be a whole number below {GROUPS_MAX}"))
}

impl Topology {
    /// One group on one shard.
    pub const SINGLE: Topology = Topology {
        groups: 1,
        partitions: 1,
        idle_groups: None,
        shards: 1,
        regions: None,
        across: None,
        relaxed_order: false,
        read_mode: ReadMode::Linearizable,
    };

    /// The number of groups under load. Their ids begin at 1.
    pub fn busy(self) -> u32 {
        self.groups * self.partitions
    }
    /// Returns the suffix of a workload's description that names the command order, or nothing if the order
    /// is irrelevant.
    pub fn order(self) -> &'static str {
        match self.relaxed_order {
            true => ", relaxed order",
            false if 1 < self.busy() => ", strict order",
            false => "",
        }
    }
    /// The number of regions, which is 1 in a cluster without any.
    pub fn region_count(self) -> usize {
        self.regions.map_or(1, usize::from)
    }
    /// The number of groups without load. Their ids follow those of the busy ones.
    pub fn idle(self) -> u32 {
        self.idle_groups.unwrap_or(0)
    }

    /// The flags for `init`. Defaults are left out, because `--program` may name a release that lacks these flags.
    pub fn init_flags(self) -> Vec<String> {
        let flags = [("--partitions", self.partitions), ("--shards", self.shards.into())];
        let flags = flags.into_iter().chain(self.regions.map(|count| ("--regions", count.into())));
        let across =
            self.across.map(|protocol| format!("--group={LOAD_CLASS}:{}:{KEY_PREFIX}", protocol.name()));
        flags.filter(|(_, n)| *n != 1).map(|(flag, n)| format!("{flag}={n}")).chain(across).collect()
    }

    /// The classes besides the default class, which is the first busy one.
    pub fn definitions(self, protocol: ProtocolKind) -> Vec<Definition> {
        let class = |name: String, prefix: String, partitions| Definition {
            partitions,
            ..Definition::new(name, protocol, prefix)
        };
        if self.regions.is_some() && self.across.is_none() {
            let load = class(LOAD_CLASS.into(), KEY_PREFIX.to_string(), 1);
            return vec![Definition { locality: Locality::within("r1"), ..load }];
        }
        let busy = |n| class(format!("busy-{n}"), format!("{KEY_PREFIX}{}", class_infix(n)), self.partitions);
        let idle = |(n, partitions)| class(format!("idle-{n}"), idle_prefix(n), partitions);
        (2..=self.groups).map(busy).chain(self.idle_classes().map(idle)).collect()
    }

    /// The number and the partitions of each idle class. A class has at most one partition per hash slot.
    fn idle_classes(self) -> impl Iterator<Item = (u32, u32)> {
        let (idle, slots) = (self.idle(), u32::from(SLOTS));
        (0..idle.div_ceil(slots)).map(move |n| (n + 1, slots.min(idle - n * slots)))
    }

    /// For each busy group, by rising id, the text between a key's prefix and its number. All have the same length.
    pub fn infixes(self) -> Vec<String> {
        let tags = hash_tags(self.partitions);
        let class = |n| if self.groups == 1 { String::new() } else { class_infix(n) };
        (1..=self.groups).flat_map(|n| tags.iter().map(move |tag| class(n) + tag)).collect()
    }

    /// One key of each busy group that the load never uses.
    pub fn busy_probes(self) -> Vec<String> {
        self.infixes().iter().map(|infix| format!("{KEY_PREFIX}{infix}probe")).collect()
    }

    /// One key of each idle group.
    pub fn idle_probes(self) -> Vec<String> {
        let keys = |(n, partitions)| hash_tags(partitions).into_iter().map(move |tag| idle_prefix(n) + &tag);
        self.idle_classes().flat_map(keys).collect()
    }

    /// Whether each connection can keep to one group, and all groups get a connection.
    pub fn fits(self, plan: &Plan) -> bool {
        self.busy() as usize <= plan.connections
    }
}

fn class_infix(number: u32) -> String {
    format!("{number:03}:")
}

fn idle_prefix(number: u32) -> String {
    format!("idle:{number}:")
}

/// Returns a hash tag for each partition of a class, with its braces. A class with one partition gets an
/// empty string.
fn hash_tags(partitions: u32) -> Vec<String> {
    const LETTERS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut tags = vec![String::new(); partitions as usize];
    let mut missing = if partitions == 1 { 0 } else { partitions };
    let mut candidates = 0..LETTERS.len().pow(4);
    while 0 < missing {
        let number = candidates.next().expect("four letters reach every hash slot");
        let tag = [3, 2, 1, 0].map(|place| LETTERS[number / LETTERS.len().pow(place) % LETTERS.len()]);
        let found = &mut tags[(u32::from(key_slot(&tag)) * partitions / u32::from(SLOTS)) as usize];
        if found.is_empty() {
            *found = format!("{{{}}}", tag.escape_ascii());
            missing -= 1;
        }
    }
    tags
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_catalog::{Catalog, Class, Router};
    use quorate_core::base::NodeSet;
    use std::sync::Arc;

    fn catalog(topology: Topology) -> Catalog {
        let default = Class::new_default(ProtocolKind::DEFAULT, topology.partitions, NodeSet(0b1110), 3);
        Catalog::genesis(Default::default(), default, &topology.definitions(ProtocolKind::DEFAULT))
    }

    #[test]
    fn the_probes_reach_every_group_once_and_in_order() {
        for (groups, partitions, idle) in [(1, 1, 0), (1, 1, 1), (16, 1, 0), (1, 7, 3), (3, 5, 16_385)] {
            let topology = Topology { groups, partitions, idle_groups: Some(idle), ..Topology::SINGLE };
            let router = Router::new(Arc::new(catalog(topology)));
            let probes = [topology.busy_probes(), topology.idle_probes()].concat();
            let reached: Vec<u32> = probes.iter().map(|key| router.group_of(key.as_bytes()).0).collect();
            assert_eq!(reached, (1..=groups * partitions + idle).collect::<Vec<_>>());
            let infixes = topology.infixes();
            assert!(infixes.iter().all(|infix| infix.len() == infixes[0].len()));
        }
        assert_eq!(Topology::SINGLE.infixes(), [""]);
        assert!(Topology::SINGLE.init_flags().is_empty());
    }
}
