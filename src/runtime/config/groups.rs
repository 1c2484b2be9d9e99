//! Reads and writes the `[[cluster.groups]]` tables: the classes of keys with which a cluster begins, besides
//! the default class.

use super::cluster::Cluster;
use super::error::Invalid;
use super::knobs::{GROUPS_KEY, MEMORY_BYTES_MAX};
use super::layers::{Layers, WrittenMember};
use super::process::Resolved;
use super::resolve::bad_of;
use super::{ConfigError, units};
use quorate_catalog::change::{self, ChangeError};
use quorate_catalog::initial::InitialPolicies;
use quorate_catalog::regions::Regions;
use quorate_catalog::{Definition, SLOTS};
use quorate_consensus::ProtocolKind;
use quorate_core::base::{NodeId, NodeSet, level};
use quorate_core::limits::NODES_MAX;

impl Layers {
    /// Reads each table into a class definition, and chooses its members from `nodes`. `check_groups` checks
    /// the definitions against each other and the cluster.
    pub(super) fn definitions(
        &self,
        regions: &Regions,
        nodes: NodeSet,
    ) -> Result<Vec<Definition>, ConfigError> {
        let placed = |table: &WrittenMember| {
            definition(table)?.placed(regions, nodes).map_err(|error| {
                let why = super::regions::invalid(&error);
                bad_of(GROUPS_KEY, "name", &table.keys["name"], &why.cause, &why.cure)
            })
        };
        self.groups.iter().map(placed).collect()
    }

    pub(super) fn check_groups(&self, config: &Resolved) -> Result<(), ConfigError> {
        self.check_level(&config.cluster)?;
        if config.group.protocol.capabilities().needs_regions() {
            let limit = format!("the default class cannot run {}", config.group.protocol.title());
            let cure = format!(
                "give it a class of its own, with `--group NAME:{}:PREFIX`",
                config.group.protocol.name()
            );
            return Err(self.bad("group.protocol", limit, &cure));
        }
        let has_left_group_one = config.cluster.groups.iter().any(|group| group.prefix.is_empty());
        if (1 < config.cluster.partitions || has_left_group_one)
            && config.clients_of_classes().len() < config.cluster.clients.len()
        {
            let limit =
                "the initial native clients of a cluster of this feature level reach only group 1".to_owned();
            return Err(self.bad(
                "cluster.partitions",
                limit,
                "remove [[cluster.clients]], and use `quorate ctl members add-client`",
            ));
        }
        change::check_genesis(&config.default_class(), &config.cluster.groups).map_err(|(index, error)| {
            let text = error.to_string();
            let (cause, cure) = text.split_once("; ").unwrap_or((&text, "change it"));
            // These errors usually suggest dropping a class, which applies only to a running cluster.
            let cure = match error {
                ChangeError::NameTaken(_) => "choose another name",
                ChangeError::PrefixTaken { .. } => "choose another prefix",
                _ => cure,
            };
            bad_of(GROUPS_KEY, "name", &self.groups[index].keys["name"], cause, cure)
        })
    }

    /// Refuses a prefix that ends in `*`. A cluster that was created below feature level 6, or restored from
    /// a backup, may already have such a prefix, and is not checked.
    pub(super) fn check_prefixes(
        &self,
        initial_level: u64,
        policies: &InitialPolicies,
    ) -> Result<(), ConfigError> {
        if initial_level < level::V6 || policies.named_nodes.is_some() {
            return Ok(());
        }
        self.groups.iter().try_for_each(|table| optional(table, "prefix", prefix).map(drop))
    }

    fn check_level(&self, cluster: &Cluster) -> Result<(), ConfigError> {
        if level::V3 <= cluster.initial_level {
            return Ok(());
        }
        let limit = format!(
            "it needs a cluster that was created at feature level {} or higher, and cluster.initial_level is {}",
            level::V3,
            cluster.initial_level
        );
        let cure = "remove it, or create a new cluster with `quorate init`";
        match self.groups.first() {
            _ if cluster.initial_shards != 1 => Err(self.bad("cluster.shards", limit, cure)),
            _ if cluster.partitions != 1 => Err(self.bad("cluster.partitions", limit, cure)),
            Some(table) => {
                let cure = "remove the table, and add the class with `quorate ctl groups create`";
                Err(bad_of(GROUPS_KEY, "name", &table.keys["name"], &limit, cure))
            }
            None => Ok(()),
        }
    }
}

fn definition(table: &WrittenMember) -> Result<Definition, ConfigError> {
    let missing = |key: &str| ConfigError::Missing {
        key: format!("{GROUPS_KEY}.{key} at {}", table.origin),
        cure: "a class needs name, protocol and prefix".into(),
    };
    let text = |key| table.keys.get(key).map(|setting| setting.text.clone()).ok_or_else(|| missing(key));
    Ok(Definition {
        name: text("name")?.trim().to_owned(),
        protocol: optional(table, "protocol", protocol)?.ok_or_else(|| missing("protocol"))?,
        prefix: text("prefix")?,
        nodes: optional(table, "nodes", nodes)?,
        partitions: optional(table, "partitions", partitions)?.unwrap_or(1),
        memory_max: optional(table, "maxmemory", memory_max)?,
        locality: super::regions::locality(table)?,
    })
}

/// Parses the value of `key` in a class's table, if it is set.
pub(super) fn optional<T>(
    table: &WrittenMember,
    key: &str,
    parse: fn(&str) -> Result<T, Invalid>,
) -> Result<Option<T>, ConfigError> {
    let Some(setting) = table.keys.get(key) else { return Ok(None) };
    parse(setting.text.trim())
        .map(Some)
        .map_err(|why| bad_of(GROUPS_KEY, key, setting, &why.cause, &why.cure))
}

/// The protocol with this name, in any case.
pub fn protocol(text: &str) -> Result<ProtocolKind, Invalid> {
    let known = ProtocolKind::NAMES.join(", ");
    ProtocolKind::named(&text.trim().to_ascii_lowercase())
        .ok_or_else(|| Invalid::new(format!("the protocol must be one of {known}"), "write one of them"))
}

/// Validates a key prefix.
pub fn prefix(text: &str) -> Result<String, Invalid> {
    let invalid = |_| {
        Invalid::new(
            "the prefix is not a pattern, so it would match only keys with a `*` there",
            "leave out the `*`",
        )
    };
    change::check_prefix(text).map(|()| text.into()).map_err(invalid)
}

/// Parses node ids, separated by commas or spaces.
pub fn nodes(text: &str) -> Result<NodeSet, Invalid> {
    let cure = "list each member's id once, like [1, 2, 3]";
    let mut nodes = NodeSet::default();
    for word in text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty()) {
        let id = word.parse::<u8>().ok().filter(|id| (1..=NODES_MAX).contains(&usize::from(*id)));
        let id =
            id.ok_or_else(|| Invalid::new(format!("`{word}` is not an id from 1 to {NODES_MAX}"), cure))?;
        if !nodes.insert(NodeId(id)) {
            return Err(Invalid::new(format!("node {id} is listed twice"), cure));
        }
    }
    if nodes.is_empty() { Err(Invalid::new("a class needs at least one member", cure)) } else { Ok(nodes) }
}

/// The number of partitions of a class. Each needs at least one hash slot.
pub fn partitions(text: &str) -> Result<u32, Invalid> {
    match units::integer(text)? {
        count if (1..=u64::from(SLOTS)).contains(&count) => Ok(count as u32),
        _ => Err(Invalid::new(format!("it must be from 1 to {SLOTS}"), "choose a value in that range")),
    }
}

fn memory_max(text: &str) -> Result<u64, Invalid> {
    match units::size(text)? {
        bytes if bytes <= MEMORY_BYTES_MAX => Ok(bytes),
        _ => Err(Invalid::new(
            format!("it must be at most {}", units::show_size(MEMORY_BYTES_MAX)),
            "lower it, or write 0 for no limit",
        )),
    }
}

/// A definition as a `[[cluster.groups]]` table, with an empty line before it.
pub fn to_toml(definition: &Definition) -> String {
    let Definition { name, protocol, prefix, nodes, partitions, memory_max, locality } = definition;
    let (name, protocol, prefix) = (quoted(name), protocol.name(), quoted(prefix));
    let mut text =
        format!("\n[[{GROUPS_KEY}]]\nname = {name}\nprotocol = \"{protocol}\"\nprefix = {prefix}\n");
    if let Some(nodes) = nodes {
        text += &format!("nodes = {:?}\n", nodes.iter().map(|node| node.0).collect::<Vec<_>>());
    }
    if *partitions != 1 {
        text += &format!("partitions = {partitions}\n");
    }
    if let Some(bytes) = memory_max {
        text += &format!("maxmemory = \"{}\"\n", units::show_size(*bytes));
    }
    text + &super::regions::locality_toml(locality)
}

/// Quotes `text` as a TOML basic string.
pub fn quoted(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        _ if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        _ => c.to_string(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}
