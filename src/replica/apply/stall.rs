//! Detects that a group has waiting entries but applies none, and publishes the cause for `/readyz`.
//!
//! Long work that advances in steps, such as a search, is not a stall. All replicas do it at the same time,
//! so none could take over the clients.

use super::HostedMachine;
use super::hosted::Hosted;
use super::shared::Shared;
use crate::groups::stall::{STALL_AFTER, Stall};
use quorate_core::base::Instant;
use quorate_store::values::Readiness;

impl<M: HostedMachine> Hosted<M> {
    /// Updates the published stall. Must be called after the group's entries have been applied in each turn.
    #[inline]
    pub(super) fn review_stall(&mut self, shared: &Shared) {
        if self.held.is_some()
            || self.working.is_some()
            || self.stalled.is_some()
            || self.snapshots.blocks_entries()
        {
            self.publish_stall(shared);
        }
    }

    #[cold]
    fn publish_stall(&mut self, shared: &Shared) {
        let (cause, applied) = (self.stall_cause(shared), self.applier().applied());
        let earlier = self.stalled.filter(|(slot, _)| *slot == applied);
        let since = earlier.map_or(shared.now, |(_, since)| since);
        self.stalled = cause.map(|_| (applied, since));
        self.usage.stall.set(if STALL_AFTER <= shared.now.since(since) { cause } else { None });
    }

    fn stall_cause(&mut self, shared: &Shared) -> Option<Stall> {
        if self.working.is_some() {
            return self.storage_stall(shared, None);
        }
        if self.snapshots.blocks_entries() {
            return (self.held.is_some() || !self.backlog.is_empty()).then_some(Stall::SavingSnapshot);
        }
        let slot = self.held.as_ref()?.entry.slot;
        if self.applier().applied().next() < slot {
            return Some(Stall::MissingSnapshot);
        }
        let lacks_document = matches!(self.searching.wait, Some(Readiness::Failed(_)));
        self.storage_stall(shared, Some(slot)).or(lacks_document.then_some(Stall::DamagedValue))
    }

    /// When a wait becomes a stall.
    pub(super) fn stall_deadline(&self, shared: &Shared) -> Option<Instant> {
        self.stalled.map(|(_, since)| since.after(STALL_AFTER)).filter(|due| shared.now < *due)
    }
}
