//! The groups with which a cluster begins.

use super::process::Resolved;
use quorate_core::catalog::{Catalog, Class};

impl Resolved {
    /// Version 0 of the catalog. It is equal on all nodes.
    pub fn catalog(&self) -> Catalog {
        let mut catalog = self.undealt_catalog();
        // `Layers::resolve` has checked that none is missing.
        let _ = self.supply_dealings(&mut catalog);
        catalog
    }

    pub(super) fn undealt_catalog(&self) -> Catalog {
        let regions = self.cluster.regions.clone();
        Catalog { regions, ..Catalog::genesis(self.cluster.id, self.default_class(), &self.cluster.groups) }
    }

    /// The default class with the keys of all nodes, from which the other classes take theirs.
    pub(super) fn default_class(&self) -> Class {
        let cluster = &self.cluster;
        Class {
            faulty: if self.group.protocol.capabilities().is_byzantine() {
                self.group.faulty as u8
            } else {
                0
            },
            keys: cluster
                .members
                .iter()
                .filter_map(|member| Some((member.id, member.signing_key?)))
                .chain(cluster.members.iter().filter_map(|member| member.key.identity_entry(member.id)))
                .collect(),
            operator: cluster.operator,
            ..Class::new_default(
                self.group.protocol,
                cluster.partitions,
                cluster.nodes(),
                cluster.initial_level,
            )
        }
    }
}
