//! Runs `quorate force-new-cluster` on copies of all correct nodes' disks, as a power loss would leave them.
//! The old cluster keeps running.

use super::backup::Source;
use crate::full::World;
use crate::full::disk::Disk;
use crate::full::inspect::id;
use crate::full::node::data;
use crate::violation::fail;
use quorate_control::backup::Manifest;
use quorate_control::backup::merge::snapshot_of;
use quorate_control::offline::survivor::{Survivor, describe};
use quorate_control::offline::transactions::OpenTransactions;
use quorate_core::base::{GroupId, NodeSet};
use quorate_replica::error::RunError;
use quorate_replica::sizes::Sizes;
use quorate_runtime::config::Resolved;
use quorate_store::{HashKey, Options, Store};
use std::path::{Path, PathBuf};

/// With all nodes as survivors, the new cluster has every acknowledged write and no partial transaction.
const COMPLETE: &str = "a forced cluster is complete";

type Snapshots = Vec<(GroupId, Vec<u8>)>;

/// Recovers the manifest and a snapshot of each group from the nodes' files. The returned set holds the nodes
/// whose eventually consistent writes the command reports as lost.
fn recover(configs: &[Resolved], sizes: &Sizes) -> Result<(Manifest, Snapshots, NodeSet), RunError> {
    let survivors = configs.iter().map(|config| Survivor::open_unlocked(config, sizes));
    let mut survivors = survivors.collect::<Result<Vec<_>, _>>()?;
    Survivor::complete_each_other(&mut survivors)?;
    let ((manifest, _), mut snapshots) = (describe(&survivors)?, Vec::new());
    let open = OpenTransactions::settle(&survivors, &manifest)?;
    let mut warnings = Vec::new();
    for (group, _) in manifest.groups() {
        // Possibly no member of a new class has heard of it yet. The class is then checked as empty.
        let empty = || Store::new(Options { group, key: HashKey([0; 16]), bucket_bits: 1 });
        let state = open.recover(&survivors, group)?;
        warnings.extend(state.iter().flat_map(|(it, _)| it.warnings.clone()));
        let store = state.map_or_else(empty, |(it, _)| it.store);
        snapshots.push((group, Vec::from_iter(snapshot_of(store)).concat()));
    }
    let is_named = |config: &&Resolved| {
        warnings
            .iter()
            .any(|it| it.starts_with(&format!("the log of node {} is damaged", config.member_id())))
    };
    Ok((manifest, snapshots, configs.iter().filter(is_named).map(|config| config.node.id).collect()))
}

impl World {
    /// Copies a node's files to a separate directory on `to`, and returns a configuration that uses the copy.
    fn copy_node(&mut self, node: usize, to: &mut Disk) -> Resolved {
        let home = PathBuf::from(format!("node-{}", node + 1));
        let moved = |path: &Path| home.join(path.strip_prefix(data()).unwrap_or(path));
        for mut disk in [self.nodes[node].disk().clone(), self.nodes[node].data_disk.clone()] {
            disk.lose_power([].into_iter(), &mut self.prng);
            for path in disk.paths() {
                to.put_whole(&moved(path), &disk.readable_content(path)).expect("it has no limit");
            }
        }
        let mut config = self.common.of(node);
        (config.node.key_file, config.node.charter_file) =
            (moved(&config.node.key_file), moved(&config.node.charter_file));
        config.node.dir = home;
        config
    }

    pub(in crate::full) fn force_new_cluster(&mut self) {
        let mut acknowledged = self.acknowledged();
        acknowledged.violate = |what| fail(COMPLETE, format_args!("{what}"));
        let members = self.members.newest().nodes().without(self.members.destroyed).without(self.byzantine);
        let nodes = Vec::from_iter(
            (0..self.nodes.len())
                .filter(|node| members.contains(id(*node)) && self.outside[*node].has_started),
        );
        if self.outside[..self.swarm.initial()].iter().any(|it| !it.has_started) {
            return;
        }
        self.say_of_network(format_args!("a new cluster is forced from copies of {} nodes", nodes.len()));
        let mut disk = Disk::default();
        let configs = Vec::from_iter(nodes.iter().map(|node| self.copy_node(*node, &mut disk)));
        let (manifest, snapshots, cut) = disk
            .with_files(|| recover(&configs, &self.common.sizes))
            .unwrap_or_else(|error| fail(COMPLETE, format_args!("{error}")));
        self.check_source(
            (&manifest, Source::Survivors(manifest.clone(), snapshots)),
            (self.byzantine.or(cut), &[]),
            acknowledged,
        );
    }
}
