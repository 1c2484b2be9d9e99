//! [`CatalogOffers`] passes the catalog in group 1's state to the node's directory of groups, which checks it
//! and may reject it.

use crate::groups::Directory;
use quorate_catalog::Catalog;

pub(super) struct CatalogOffers {
    directory: Directory,
    /// The version that was offered last.
    offered: u64,
    pub warnings: Vec<String>,
}

impl CatalogOffers {
    pub fn new(directory: Directory) -> CatalogOffers {
        CatalogOffers { directory, offered: 0, warnings: Vec::new() }
    }

    /// Offers each version once.
    #[inline]
    pub fn offer(&mut self, catalog: &Catalog) {
        if std::mem::replace(&mut self.offered, catalog.version) != catalog.version {
            self.offer_new(catalog);
            self.warnings.extend(self.directory.shards_used().err());
        }
    }

    #[cold]
    fn offer_new(&mut self, catalog: &Catalog) {
        // A Byzantine-tolerant group 1 has checked the signature, with an operator key that may have been replaced since.
        if self.directory.config().group.protocol.capabilities().is_byzantine() {
            return self.directory.restore(catalog.clone());
        }
        let Err(why) = self.directory.offer(catalog.clone()) else { return };
        let (version, current) = (catalog.version, self.directory.latest().catalog.version);
        self.warnings.push(format!(
            "group 1 holds version {version} of the catalog of classes, but this node stays at version {current}: {why}"
        ));
    }
}
