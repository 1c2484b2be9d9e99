//! Reads the regions in a configuration: `region` of each node, and `regions`, `witness_region` and
//! `leader_region` of a class.

use super::ConfigError;
use super::cluster::Member;
use super::error::Invalid;
use super::groups::{optional, quoted};
use super::knobs::{JOINED_KEY, MEMBERS_KEY};
use super::layers::{Layers, WrittenMember};
use super::process::Resolved;
use super::resolve::bad_of;
use quorate_catalog::regions::{Locality, RegionError, Regions, region_name};
use quorate_core::base::SortedSet;

impl Resolved {
    /// This node's region.
    pub fn region(&self) -> Option<&str> {
        match self.cluster.joined {
            Some(_) => self.cluster.joined_region.as_deref(),
            None => self.cluster.regions.of(self.node.id),
        }
    }
}

impl Layers {
    /// The regions of the initial members, and that of this node if it joined later. `members` is in the
    /// order of the file.
    pub(super) fn regions(&self, members: &[Member]) -> Result<(Regions, Option<String>), ConfigError> {
        let has_regions = self.members.iter().chain(&self.joined).any(|it| it.keys.contains_key("region"));
        let read = |array: &str, table: &WrittenMember| match table.keys.get("region") {
            Some(setting) => name(&setting.text)
                .map(Some)
                .map_err(|why| bad_of(array, "region", setting, &why.cause, &why.cure)),
            None if has_regions => Err(ConfigError::Missing {
                key: format!("{array}.region at {}", table.origin),
                cure: "give every node a region, or none".into(),
            }),
            None => Ok(None),
        };
        let mut regions = Regions::default();
        for (member, table) in members.iter().zip(&self.members) {
            regions.set(member.id, read(MEMBERS_KEY, table)?);
        }
        let joined = self.joined.first().map(|table| read(JOINED_KEY, table)).transpose()?;
        Ok((regions, joined.flatten()))
    }
}

/// Splits the error's text into its cause and its remedy.
pub(crate) fn invalid(error: &RegionError) -> Invalid {
    let text = error.to_string();
    let (cause, cure) = text.split_once("; ").unwrap_or((&text, "change it"));
    Invalid::new(cause, cure)
}

/// Parses a region's name, ignoring case.
pub fn name(text: &str) -> Result<String, Invalid> {
    region_name(text).map_err(|error| invalid(&error))
}

/// Parses distinct region names, separated by commas or spaces, and keeps their order.
pub fn names(text: &str) -> Result<Vec<String>, Invalid> {
    let words = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|word| !word.is_empty());
    let names = words.map(name).collect::<Result<Vec<_>, _>>()?;
    match names.iter().collect::<SortedSet<_>>().len() {
        0 => Err(Invalid::new("it names no region", "list the regions, like eu,us")),
        count if count < names.len() => Err(Invalid::new("it names a region twice", "list each once")),
        _ => Ok(names),
    }
}

pub(super) fn locality(table: &WrittenMember) -> Result<Locality, ConfigError> {
    Ok(Locality {
        regions: optional(table, "regions", names)?.into_iter().flatten().collect(),
        witness_region: optional(table, "witness_region", name)?,
        leader_region: optional(table, "leader_region", name)?,
        ..Locality::default()
    })
}

/// The locality as lines of a `[[cluster.groups]]` table.
pub(super) fn locality_toml(locality: &Locality) -> String {
    let regions: Vec<String> = locality.regions.iter().map(|name| quoted(name)).collect();
    let regions = (!regions.is_empty()).then(|| format!("regions = [{}]\n", regions.join(", ")));
    regions.unwrap_or_default()
        + &line("witness_region", locality.witness_region.as_deref())
        + &line("leader_region", locality.leader_region.as_deref())
}

/// The line `key = "region"`, or an empty string without a region.
pub fn line(key: &str, region: Option<&str>) -> String {
    region.map(|name| format!("{key} = {}\n", quoted(name))).unwrap_or_default()
}
