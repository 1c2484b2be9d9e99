//! Tracks a Raft group's membership as configuration entries are appended, truncated and committed (thesis
//! 4.1, 4.3). The main type is [`Configurations`].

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
    /// `committed` was given to a joining replica, whose log has not reached it yet.
    is_ahead_of_log: bool,
}

impl Configurations {
    /// The configurations of a replica before its first entry. `initial` has the group's first members.
    /// `start` is their membership, or a later, committed one for a joining replica.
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

    /// Notes an appended entry, and returns whether it is a configuration.
    #[inline]
    pub fn append(&mut self, entry: &Entry) -> bool {
        if entry.origin.node != OPERATOR || entry.kind != EntryKind::Batch {
            return false;
        }
        let Some(reconfig) = ReconfigRequest::decode(entry.body.bytes()) else { return false };
        self.push(Configuration::new(entry.slot, reconfig.membership));
        true
    }
    /// Adds a configuration from the log. A newer one becomes pending, which proves that the previous pending
    /// one is committed. One that equals `committed` shows that the log has reached it.
    fn push(&mut self, next: Configuration) {
        if self.committed.epoch < next.epoch {
            if let Some(previous) = self.pending.replace(Box::new(next)) {
                self.adopt(*previous);
            }
        } else if self.committed.membership == next.membership {
            self.adopt(next);
        }
    }
    /// Notes a truncation from `slot` on, and returns whether it removed a configuration.
    pub fn cut(&mut self, slot: Slot) -> bool {
        self.pending.take_if(|pending| slot <= pending.slot).is_some()
    }
    /// Notes that the log is committed up to `slot`, and returns whether that commits a configuration.
    #[inline]
    pub fn commit(&mut self, slot: Slot) -> bool {
        self.pending.take_if(|pending| pending.slot <= slot).map(|pending| self.adopt(*pending)).is_some()
    }
    /// Adopts a committed configuration from the log or a snapshot, unless it is older than the current one.
    pub fn adopt(&mut self, committed: Configuration) {
        if self.committed.epoch <= committed.epoch && committed.membership.is_some() {
            self.pending.take_if(|pending| pending.epoch <= committed.epoch);
            (self.committed, self.is_ahead_of_log) = (committed, false);
        }
    }
    /// Adds the configurations of a replayed log.
    pub fn extend(&mut self, replayed: Configurations) {
        self.adopt(replayed.committed);
        replayed.pending.into_iter().for_each(|pending| self.push(*pending));
    }
}
