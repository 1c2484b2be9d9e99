//! [`Discovery`] lets a native client learn the catalog and the membership without trusting any single node.
//!
//! It adopts a catalog or membership that the operator has signed. It adopts an unsigned one once more than a
//! third of the voters have sent the same bytes. An old catalog could route a Byzantine-tolerant key to a
//! weaker class, so the client serves nothing until a majority reports no newer catalog.

use quorate_catalog::Catalog;
use quorate_core::base::{Digest, NodeId, NodeSet, SortedMap, level};
use quorate_core::wire::current_membership::{CurrentMembership, Notice};
use quorate_core::wire::forward::Message;
use quorate_replica::groups::Directory;
use quorate_replica::identity::members::approval;
use quorate_replica::replica::agent::native_clients::Versions;

pub(super) struct Discovery {
    pub directory: Directory,
    /// The latest report of each node.
    versions: SortedMap<NodeId, Versions>,
    /// The digest of the catalog that each node has sent last. `memberships` is the same for memberships.
    catalogs: SortedMap<NodeId, Digest>,
    memberships: SortedMap<NodeId, Digest>,
}

impl Discovery {
    pub fn new(directory: Directory) -> Discovery {
        let (versions, catalogs, memberships) = Default::default();
        Discovery { directory, versions, catalogs, memberships }
    }

    pub fn known(&self) -> Versions {
        let (groups, current) = (self.directory.latest(), self.directory.membership().latest());
        Versions { catalog: groups.catalog.version, epoch: current.membership.epoch, level: 0 }
    }

    pub fn receive(&mut self, from: NodeId, message: &Message) {
        match message {
            Message::Catalog { body } => {
                if let Some(versions) = Versions::decode(body.bytes()) {
                    self.versions.insert(from, versions);
                    return;
                }
                let Some(catalog) = Catalog::decode(body.bytes()) else { return };
                self.catalogs.insert(from, body.digest());
                if catalog.signature.is_some()
                    || self.is_sent_by_over(3, &self.catalogs, |it| *it == body.digest())
                {
                    let _rejected = self.directory.offer(catalog);
                }
            }
            Message::Members { body } => {
                let Some(Notice(membership)) = Notice::decode(body.bytes()) else { return };
                self.memberships.insert(from, body.digest());
                let (directory, current) = (&self.directory, self.directory.membership().latest());
                let is_signed = |key| approval::is_signed(&membership, directory.config().cluster.id, key);
                let is_attested = self.is_sent_by_over(3, &self.memberships, |it| *it == body.digest());
                if directory.has_learners()
                    && current.membership.epoch < membership.epoch
                    && (is_attested && !directory.needs_signed_nodes()
                        || directory.operator().is_some_and(is_signed))
                {
                    directory
                        .membership()
                        .put(CurrentMembership { membership, ..CurrentMembership::clone(&current) });
                }
            }
            _ => (),
        }
    }

    /// Whether a majority of the voters has reported nothing newer than this client knows.
    pub fn is_current(&self) -> bool {
        let known = self.known();
        self.is_sent_by_over(2, &self.versions, |it| it.catalog <= known.catalog && it.epoch <= known.epoch)
    }

    /// Whether the cluster has reached a feature level at which it takes requests.
    pub fn is_served(&self) -> bool {
        level::is_served(self.directory.config().cluster.initial_level)
            || self.is_sent_by_over(3, &self.versions, |it| level::is_served(it.level))
    }

    /// Whether more than `1 / share` of the voters have sent a value that satisfies `counts`.
    fn is_sent_by_over<T>(
        &self,
        share: usize,
        sent: &SortedMap<NodeId, T>,
        counts: impl Fn(&T) -> bool,
    ) -> bool {
        let voters: NodeSet = self.directory.membership().latest().membership.voters();
        voters.len() < share * voters.iter().filter(|node| sent.get(node).is_some_and(&counts)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::Body;
    use quorate_core::wire::members::Membership;
    use quorate_replica::identity::members;
    use quorate_replica::sizes::Sizes;
    use quorate_runtime::config::Layers;

    fn five_nodes() -> Directory {
        let key = |seed| quorate_core::crypto::SigningKey::from_entropy([seed; 32]).public();
        let mut text = format!(
            "[node]\nid = 1\ndir = 'data'\n[cluster]\nid = '{}'\ninitial_level = 5\noperator = '{}'\n",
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
        let config = Layers::from_text(&text, "/node.toml".as_ref()).unwrap().resolve().unwrap();
        Directory::new(&config, &Sizes::NODE, &members::first(&config))
    }

    #[test]
    fn one_node_can_neither_forge_news_nor_hide_them() {
        let mut discovery = Discovery::new(five_nodes());
        let catalog = Catalog { version: 1, ..Catalog::clone(&discovery.directory.latest().catalog) };
        let membership = Membership { epoch: 1, ..discovery.directory.initial_nodes() };
        let newest = Versions { catalog: 1, epoch: 1, level: 0 };
        let news = [
            Message::Catalog { body: Body::new(catalog.encode().into()) },
            Message::Members { body: Body::new(Notice::encode(&membership).into()) },
            newest.message(),
        ];
        [4, 5].into_iter().for_each(|node| discovery.receive(NodeId(node), &Versions::default().message()));
        for (node, known) in
            [(1, Versions::default()), (1, Versions::default()), (9, Versions::default()), (2, newest)]
        {
            news.iter().for_each(|message| discovery.receive(NodeId(node), message));
            assert_eq!((discovery.known(), discovery.is_current()), (known, known == newest));
        }
    }
}
