//! Who is in the group according to the log (thesis 4.1, 4.3): [`Configurations`] follows the log.

use crate::configuration::Configuration;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{NodeSet, Slot};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::members::{Membership, ReconfigRequest};
use quorate_core::wire::{Entry, EntryKind};

/// The newest configuration known to be committed, and the one after it in the log.
///
/// A leader appends a configuration only when the previous one is committed. So a log with two proves that the first is, and no older
/// one can return by truncation.
#[derive(Clone, Debug, Default)]
pub(super) struct Configurations {
    committed: Configuration,
    /// Invariant: its entry is in the log, and its epoch is above that of `committed`.
    pending: Option<Box<Configuration>>,
    /// `committed` was given to a joining replica, and its log has not come that far.
    is_ahead_of_log: bool,
}

impl Configurations {
    /// The configurations of a replica before its first entry. An anchor is a later, committed membership, or the initial one.
    pub fn new(initial: NodeSet, start: Option<Membership>) -> Configurations {
        let is_ahead_of_log = start.as_ref().is_some_and(|start| 0 < start.epoch);
        let start = start.filter(|start| is_ahead_of_log || !start.witnesses.is_empty());
        let start = start.map(|it| Configuration::new(Slot::ZERO, it));
        let committed = start.unwrap_or_else(|| Configuration::initial(initial));
        Configurations { committed, pending: None, is_ahead_of_log }
    }
    pub fn committed(&self) -> &Configuration {
        &self.committed
    }
    pub fn pending(&self) -> Option<&Configuration> {
        self.pending.as_deref()
    }
    /// "Each server always uses the latest configuration found in its log, regardless of whether the entry is committed" (4.1).
    #[inline]
    pub fn latest(&self) -> &Configuration {
        self.pending().filter(|_| !canary::on(Canary::ConfigurationAtCommit)).unwrap_or(&self.committed)
    }
    /// The members of both configurations.
    pub fn nodes(&self) -> NodeSet {
        self.pending().map_or(self.committed.nodes, |pending| pending.nodes.or(self.committed.nodes))
    }
    pub fn is_ahead_of_log(&self) -> bool {
        self.is_ahead_of_log
    }

    /// An entry was appended. True if it is a configuration.
    #[inline]
    pub fn append(&mut self, entry: &Entry) -> bool {
        if entry.origin.node != OPERATOR || entry.kind != EntryKind::Batch {
            return false;
        }
        let Some(reconfig) = ReconfigRequest::decode(entry.body.bytes()) else { return false };
        self.push(Configuration::new(entry.slot, reconfig.membership));
        true
    }
    fn push(&mut self, next: Configuration) {
        if self.committed.epoch < next.epoch {
            if let Some(previous) = self.pending.replace(Box::new(next)) {
                self.adopt(*previous);
            }
        } else if self.committed.membership == next.membership {
            self.adopt(next);
        }
    }
    /// The entries from `slot` on are gone. True if a configuration was among them.
    pub fn cut(&mut self, slot: Slot) -> bool {
        self.pending.take_if(|pending| slot <= pending.slot).is_some()
    }
    /// The log is committed up to `slot`. True if that commits a configuration.
    #[inline]
    pub fn commit(&mut self, slot: Slot) -> bool {
        self.pending.take_if(|pending| pending.slot <= slot).map(|pending| self.adopt(*pending)).is_some()
    }
    /// Takes a committed configuration that the log or a snapshot holds, unless it is older.
    pub fn adopt(&mut self, committed: Configuration) {
        if self.committed.epoch <= committed.epoch && committed.membership.is_some() {
            self.pending.take_if(|pending| pending.epoch <= committed.epoch);
            (self.committed, self.is_ahead_of_log) = (committed, false);
        }
    }
    /// Adds what a replayed log holds.
    pub fn extend(&mut self, replayed: Configurations) {
        self.adopt(replayed.committed);
        replayed.pending.into_iter().for_each(|pending| self.push(*pending));
    }
}
