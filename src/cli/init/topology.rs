//! The groups and shards of a new cluster: the flags that `init` and `demo` share, and how both show the result.

use super::regions::{self, RegionNames};
use crate::exit::Failure;
use crate::output::columns;
use clap::Args;
use quorate_catalog::regions::Regions;
use quorate_catalog::sets::{check_replicas, spread};
use quorate_catalog::{Catalog, Class, DEFAULT_CLASS, Definition};
use quorate_consensus::ProtocolKind;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{NodeId, NodeSet};
use quorate_core::crypto::SigningKey;
use quorate_core::limits::NODES_MAX;
use quorate_runtime::config::cluster::SHARDS_MAX;
use quorate_runtime::config::knobs::GROUPS_KEY;
use quorate_runtime::config::{Cluster, ConfigError, groups, units};
use serde_json::{Value, json};

/// The groups and shards that were asked for.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct Topology {
    /// Replicate the keys that begin with PREFIX in a class of their own, like rules:pbft:rules: (repeatable)
    ///
    /// The prefix is everything after the second colon, and is not a pattern. The class is on all nodes, and PBFT and HoneyBadger need
    /// at least four. To give it its own members, partitions or quota, edit the configuration before the first start, or use `ctl
    /// groups create`.
    #[arg(long = "group", value_name = "NAME:PROTOCOL:PREFIX", value_parser = definition)]
    pub groups: Vec<Definition>,
    /// Spread the keys without a matching prefix over K partitions by hash slot, 1 to 16384 [default: 1]
    #[arg(long, value_name = "K", value_parser = groups::partitions)]
    pub partitions: Option<u32>,
    /// Keep each partition of those keys on only R nodes, so that capacity grows with the nodes [default: all; with R, 12 partitions or 2 for each node]
    #[arg(long, value_name = "R", value_parser = replicas)]
    pub replicas: Option<u8>,
    /// Shards per node, each with its own thread, log and links, 1 to 64; node.shards adds more later [default: 1]
    #[arg(long, value_name = "S", value_parser = shards)]
    pub shards: Option<u8>,
    /// Regions of --nodes nodes each [default: 3], as a count or as names like eu,us,ap; each gets a class for the keys that begin with its name and a colon, and four or more share a hierarchical one for global:
    #[arg(long, value_name = "R", value_parser = regions::parse)]
    pub regions: Option<RegionNames>,
    /// Limit on the data of each class, like 200GiB; 0 for none [default: half of this disk's free space, divided among the nodes of a host]
    #[arg(long, value_name = "SIZE", value_parser = units::size)]
    pub maxmemory: Option<u64>,
    /// The key of the operator's token, in a zero-trust cluster.
    #[arg(skip)]
    pub token_key: Option<SigningKey>,
    #[arg(skip)]
    pub has_same_ports: bool,
    /// Whether clients need a password on loopback too.
    #[arg(skip)]
    pub needs_password: bool,
    /// The client, peer and admin address of each node, if they do not follow from the hosts and the base port.
    #[arg(skip)]
    pub addresses: Vec<[String; 3]>,
    /// The bytes of `cluster.policies`.
    #[arg(skip)]
    pub policies: Option<Vec<u8>>,
}

impl Topology {
    /// The topology with which a cluster began.
    pub fn of(cluster: &Cluster) -> Topology {
        Topology {
            groups: cluster.groups.clone(),
            partitions: Some(cluster.partitions),
            replicas: None,
            shards: Some(cluster.initial_shards),
            regions: RegionNames::of(&cluster.regions),
            maxmemory: None,
            token_key: None,
            has_same_ports: false,
            needs_password: false,
            addresses: Vec::new(),
            policies: cluster.policies.encode(),
        }
    }

    /// Returns the topology with the default classes of its regions added.
    pub fn with_regional_classes(&self) -> Topology {
        let regional = self.regions.iter().flat_map(RegionNames::classes);
        Topology { groups: self.groups.iter().cloned().chain(regional).collect(), ..self.clone() }
    }

    /// Expands `--replicas` into explicit class definitions: one for each set of nodes that holds a partition
    /// of the default class.
    pub fn with_replica_sets(mut self, protocol: ProtocolKind, nodes: usize) -> Result<Topology, Failure> {
        let Some(replicas) = self.replicas.take() else { return Ok(self) };
        let (all, mut regions): (NodeSet, _) =
            ((1..=nodes.min(NODES_MAX) as u8).map(NodeId).collect(), Regions::default());
        all.iter().for_each(|node| {
            regions.set(node, self.regions.as_ref().map(|it| it.region_of(node, nodes).into()))
        });
        let (partitions, class) = (
            self.partitions.take().unwrap_or(12.max(2 * all.len() as u32)),
            Definition::new(DEFAULT_CLASS, protocol, ""),
        );
        check_replicas(&Definition { partitions, ..class.clone() }, all, replicas).map_err(Failure::usage)?;
        let sets = spread(all, &regions, replicas).take(partitions as usize);
        self.groups.extend(sets.map(|nodes| Definition { nodes: Some(nodes), ..class.clone() }));
        Ok(self)
    }

    /// The end of a `[cluster]` section: the settings that differ from their defaults, then the tables of the groups.
    pub fn to_toml(&self) -> String {
        let numbers = [("shards", self.shards.map(u32::from)), ("partitions", self.partitions)];
        let line =
            |(key, value): (&str, Option<u32>)| Some(format!("{key} = {}\n", value.filter(|n| *n != 1)?));
        let policies = self.policies.iter().map(|bytes| format!("policies = \"{}\"\n", to_hex(bytes)));
        numbers
            .into_iter()
            .filter_map(line)
            .chain(policies)
            .chain(self.groups.iter().map(groups::to_toml))
            .collect()
    }

    /// Converts a configuration error so that it names the flag, instead of a line in a file that has not
    /// been written.
    pub fn blame(error: ConfigError) -> Failure {
        match error {
            ConfigError::BadValue(bad) if bad.key.starts_with(GROUPS_KEY) => {
                Failure::usage(format!("--group {}: {}; {}", bad.value, bad.limit, bad.cure))
            }
            ConfigError::BadValue(bad) => {
                let flag = match &bad.key[..] {
                    "cluster.partitions" => "--partitions",
                    "group.protocol" => "--protocol",
                    "group.f" => "--f",
                    "store.maxmemory" => "--maxmemory",
                    "log.segment_bytes" => "--segment-bytes",
                    _ => return ConfigError::BadValue(bad).into(),
                };
                Failure::usage(format!("{flag} is {}, but {}; {}", bad.value, bad.limit, bad.cure))
            }
            error => error.into(),
        }
    }

    /// Its groups as `--group` takes them, sorted; `None` if it has none.
    pub fn group_flags(&self) -> Option<String> {
        let flag = |group: &Definition| format!("{}:{}:{}", group.name, group.protocol.name(), group.prefix);
        let mut flags: Vec<String> =
            self.groups.iter().filter(|group| !group.prefix.is_empty()).map(flag).collect();
        flags.sort();
        (!flags.is_empty()).then(|| flags.join(" "))
    }
}

pub(crate) fn replicas(text: &str) -> Result<u8, String> {
    match units::integer(text).map_err(|why| why.to_string())? {
        count if (1..=NODES_MAX as u64).contains(&count) => Ok(count as u8),
        _ => Err(format!("it must be from 1 to {NODES_MAX}; 3 survive the loss of one node")),
    }
}

pub(crate) fn shards(text: &str) -> Result<u8, String> {
    match units::integer(text).map_err(|why| why.to_string())? {
        count if (1..=SHARDS_MAX as u64).contains(&count) => Ok(count as u8),
        _ => Err(format!("it must be from 1 to {SHARDS_MAX}; choose at most the number of cores")),
    }
}

/// Reads `NAME:PROTOCOL:PREFIX`. The prefix is everything after the second colon.
pub(crate) fn definition(text: &str) -> Result<Definition, String> {
    let mut parts = text.trim().splitn(3, ':');
    let (Some(name), Some(protocol), Some(prefix)) = (parts.next(), parts.next(), parts.next()) else {
        return Err("it needs three parts; write NAME:PROTOCOL:PREFIX, like rules:pbft:rules:".into());
    };
    // Each of these would create a group that never receives the keys that were meant.
    if prefix.is_empty() && name.trim() == "default" {
        return Err("the prefix has 0 bytes; give one, like rules:pbft:rules:".into());
    }
    if prefix.starts_with(char::is_whitespace) {
        return Err("the prefix begins with a space; remove it".into());
    }
    groups::prefix(prefix).map_err(|why| why.to_string())?;
    let is_definition =
        |rest: &str| rest.split(':').nth(1).is_some_and(|word| groups::protocol(word).is_ok());
    if prefix.split([',', ' ', ';']).skip(1).any(is_definition) {
        return Err("it holds several classes; repeat --group for each".into());
    }
    Ok(Definition::new(name.trim(), groups::protocol(protocol).map_err(|why| why.to_string())?, prefix))
}

/// Formats the regions, the classes, the trust mode and the shards. Each part is left out if it does not
/// apply, and follows an empty line.
pub(crate) fn to_text(catalog: &Catalog, shards: u8) -> String {
    let mut text = String::new();
    for region in catalog.regions.names() {
        let nodes: Vec<String> = catalog.regions.nodes(region).iter().map(|id| id.to_string()).collect();
        text += &format!(
            "{}Region {region}: nodes {}\n",
            if text.is_empty() { "\n" } else { "" },
            nodes.join(",")
        );
    }
    if 1 < catalog.group_count() {
        let header = ["class", "protocol", "keys", "partitions", "nodes"].map(String::from).to_vec();
        let row = |class: &Class| {
            let keys = match class.prefix.as_str() {
                _ if !catalog.is_owner(class) => "none".to_owned(),
                "" if catalog.owners().count() == 1 => "all".to_owned(),
                "" => "all others".to_owned(),
                prefix => format!("{prefix}*"),
            };
            let nodes = class.members.iter().map(|id| id.to_string()).collect::<Vec<_>>().join(",");
            vec![
                catalog.title(class),
                class.protocol.name().into(),
                keys,
                class.partitions.to_string(),
                nodes,
            ]
        };
        text += "\n";
        text += &columns(&std::iter::once(header).chain(catalog.active().map(row)).collect::<Vec<_>>());
    }
    text += trust_line(catalog);
    if 1 < shards {
        text += &format!("\nEach node runs {shards} shards.\n");
    }
    text
}

/// Adds `shards` and `groups` to a JSON object.
pub(crate) fn add_to_json(object: &mut Value, catalog: &Catalog, shards: u8) {
    let group = |class: &Class| {
        json!({
            "name": class.name, "id": class.first_group.0, "protocol": class.protocol.name(), "prefix": class.prefix,
            "partitions": class.partitions, "members": class.members.iter().map(|id| id.0).collect::<Vec<_>>(),
        })
    };
    let region = |name| json!({"name": name, "nodes": catalog.regions.nodes(name).iter().map(|id| id.0).collect::<Vec<_>>()});
    object["regions"] = catalog.regions.names().into_iter().map(region).collect();
    object["zero_trust"] = json!(catalog.policy().is_some());
    object["shards"] = json!(shards);
    object["groups"] = catalog.active().map(group).collect();
}

/// Says whether a cluster with Byzantine-tolerant groups trusts its nodes.
fn trust_line(catalog: &Catalog) -> &'static str {
    match catalog.policy() {
        Some(_) => {
            "\nZero trust is on: only native clients write to Byzantine-tolerant classes. Keep operator.token and client-*.key off the nodes.\n"
        }
        None if catalog.has_byzantine_group() => {
            "\nZero trust is off: any one node can write all keys and change users. See `init --zero-trust` or `ctl trust enable`.\n"
        }
        None => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_keeps_its_colons_and_common_mistakes_are_named() {
        for (typed, prefix) in [("rules:pbft:rules:", "rules:"), (" rules : PBFT:a:b:c\r", "a:b:c")] {
            let found = definition(typed).unwrap();
            assert_eq!(
                (&found.name[..], found.protocol.name(), &found.prefix[..]),
                ("rules", "pbft", prefix)
            );
        }
        for (typed, cause) in [
            ("rules:pbft", "three parts"),
            ("rules:rules:pbft", "one of raft, pbft"),
            ("rules:pbft:rules:*", "not a pattern"),
            ("rules: pbft: rules:", "begins with a space"),
            ("a:raft:a:,b:pbft:b:", "repeat --group"),
        ] {
            let error = definition(typed).unwrap_err();
            assert!(error.contains(cause), "{typed}: {error}");
        }
    }
}
