//! A [`Directory`] for the tests of agents that serve several groups.

use crate::groups::Directory;
use crate::members;
use crate::sizes::Sizes;
use quorate_core::catalog::Catalog;
use quorate_core::crypto::SigningKey;
use quorate_runtime::config::Layers;
use std::path::Path;

/// The directory of node 1 of five, with one shard. Each class is a name, a protocol and a number of partitions. Its groups follow group
/// 1, and their members are nodes 1 to 4.
pub(crate) fn directory(classes: &[(&str, &str, u32)]) -> Directory {
    let key = |seed| SigningKey::from_entropy([seed; 32]).public();
    let mut text = format!(
        "[node]\nid = 1\ndir = 'data'\n[group]\nverify = {}\n[cluster]\nid = '{}'\ninitial_level = 3\noperator = '{}'\n",
        classes.iter().any(|(_, protocol, _)| *protocol != "raft"),
        "07".repeat(16),
        key(99)
    );
    for id in 1..=5 {
        text += &format!(
            "[[cluster.members]]\nid = {id}\npeer = '127.0.0.1:7{id}00'\nclient = '127.0.0.1:7{id}01'\nkey = '{}'\nsigning_key = '{}'\n",
            format!("{id:02x}").repeat(32),
            key(id)
        );
    }
    for (name, protocol, partitions) in classes {
        text += &format!(
            "[[cluster.groups]]\nname = '{name}'\nprotocol = '{protocol}'\nprefix = '{name}:'\npartitions = {partitions}\nnodes = [1, 2, 3, 4]\n"
        );
    }
    let config = Layers::from_text(&text, Path::new("/node.toml")).unwrap().resolve().unwrap();
    Directory::new(&config, &Sizes { bucket_bits: 6, ..Sizes::NODE }, &members::first(&config))
}

/// The next version of the catalog, after `change`.
pub(crate) fn next_catalog(directory: &Directory, change: impl FnOnce(&mut Catalog)) -> Catalog {
    let mut catalog = Catalog::clone(&directory.latest().catalog);
    catalog.version += 1;
    change(&mut catalog);
    catalog
}

pub(crate) fn drop_class(directory: &Directory, name: &str) {
    directory.restore(next_catalog(directory, |catalog| catalog.classes.retain(|class| class.name != name)));
}
