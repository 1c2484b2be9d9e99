//! Builds the initial catalog (the list of classes and their groups) from a node's configuration.

use super::process::Resolved;
use quorate_catalog::clients::with_client_keys;
use quorate_catalog::{Catalog, Class};
use quorate_core::base::level;
use quorate_core::wire::members::NativeClient;

impl Resolved {
    /// Version 0 of the catalog. It is equal on all nodes.
    pub fn catalog(&self) -> Catalog {
        let mut catalog = self.undealt_catalog();
        // `Layers::resolve` has checked that none is missing.
        let _ = self.supply_dealings(&mut catalog);
        catalog
    }

    /// Version 0 of the catalog without its threshold keys (dealings).
    pub(super) fn undealt_catalog(&self) -> Catalog {
        let cluster = &self.cluster;
        Catalog {
            regions: cluster.regions.clone(),
            sections: cluster.policies.sections(cluster.token_key),
            ..Catalog::genesis(cluster.id, self.default_class(), &cluster.groups)
        }
    }

    /// The native clients that the initial classes list.
    pub(super) fn clients_of_classes(&self) -> &[NativeClient] {
        let cluster = &self.cluster;
        let has_groups = 1 < cluster.partitions || !cluster.groups.is_empty();
        if has_groups && level::V4 <= cluster.initial_level { &cluster.clients } else { &[] }
    }

    /// The default class with the keys of all nodes, from which the other classes take theirs.
    pub(super) fn default_class(&self) -> Class {
        let cluster = &self.cluster;
        let signing = cluster.members.iter().filter_map(|member| Some((member.id, member.signing_key?)));
        let identities = cluster.members.iter().filter_map(|member| member.key.identity_entry(member.id));
        Class {
            faulty: if self.group.protocol.capabilities().is_byzantine() {
                self.group.faulty as u8
            } else {
                0
            },
            keys: with_client_keys(signing.chain(identities), self.clients_of_classes()),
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
