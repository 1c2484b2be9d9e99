//! `--regions` of `init` and `demo`: the region of each node, and the classes that such a cluster begins with.

use super::InitArgs;
use crate::exit::Failure;
use quorate_catalog::Definition;
use quorate_catalog::regions::{Locality, Regions};
use quorate_consensus::ProtocolKind;
use quorate_core::base::NodeId;
use quorate_core::limits::NODES_MAX;
use quorate_runtime::config::regions;

/// The nodes of each region, unless `--nodes` or `--hosts` says otherwise.
pub(crate) const NODES_PER_REGION: usize = 3;

/// The name of the class that is replicated across all regions.
const GLOBAL_CLASS: &str = "global";
/// The fewest regions that tolerate one faulty region.
const GLOBAL_REGIONS_MIN: usize = 4;

/// The regions of a new cluster, in the order of their nodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RegionNames(pub Vec<String>);

/// Reads a count, which stands for `r1`, `r2` and so on, or a list of names.
pub(crate) fn parse(text: &str) -> Result<RegionNames, String> {
    match text.trim().parse::<usize>() {
        Ok(count @ 1..=NODES_MAX) => Ok(RegionNames((1..=count).map(|n| format!("r{n}")).collect())),
        Ok(_) => Err(format!("it must be from 1 to {NODES_MAX}; give a count, or names like eu,us,ap")),
        Err(_) => regions::names(text).map(RegionNames).map_err(|why| why.to_string()),
    }
}

impl RegionNames {
    /// The regions of a cluster's initial members; `None` if it has none.
    pub fn of(regions: &Regions) -> Option<RegionNames> {
        let mut names: Vec<String> = regions.iter().map(|(_, name)| name.to_owned()).collect();
        names.dedup();
        (!names.is_empty()).then_some(RegionNames(names))
    }

    /// The arguments with `nodes` counting the whole cluster. `per_region` is `--nodes`, if it was typed.
    pub fn with_all_nodes(&self, args: &InitArgs, per_region: Option<usize>) -> Result<InitArgs, Failure> {
        let (count, hosts) = (self.0.len(), super::hosts::names(args, 1)?.len());
        let usual = if hosts == 0 { NODES_PER_REGION } else { hosts / count };
        let nodes = per_region.unwrap_or(usual).saturating_mul(count);
        if hosts != 0 && hosts != nodes {
            let message = format!(
                "--hosts names {hosts} hosts, which do not make {count} regions of {} nodes; name equally many hosts for each region, \
                 region by region",
                per_region.map_or("equally many".into(), |nodes| nodes.to_string())
            );
            return Err(Failure::usage(message));
        }
        Ok(InitArgs { nodes, ..args.clone() })
    }

    /// Returns the region of `node` in a cluster of `nodes` nodes.
    pub fn region_of(&self, node: NodeId, nodes: usize) -> &str {
        &self.0[usize::from(node.0 - 1) * self.0.len() / nodes]
    }

    /// Returns one class for each region, whose data stays in that region, and the global class if there are
    /// enough regions for it.
    pub fn classes(&self) -> Vec<Definition> {
        let regional = |region: &String| Definition {
            locality: Locality::within(region),
            ..Definition::new(region, ProtocolKind::DEFAULT, format!("{region}:"))
        };
        let global = ProtocolKind::ALL.into_iter().find(|protocol| protocol.capabilities().needs_regions());
        let global = global.filter(|_| GLOBAL_REGIONS_MIN <= self.0.len()).map(|protocol| Definition {
            protocol,
            locality: Locality::default(),
            ..regional(&GLOBAL_CLASS.to_owned())
        });
        self.0.iter().map(regional).chain(global).collect()
    }
}
