//! The Redis store in an [`ApplyAgent`]: the numbers and metrics that are specific to its keyspace.

use super::follow::Factory;
use super::{ApplyAgent, Observable, Ports, Progress};
use crate::groups::captures::Captures;
use crate::groups::status::StoreStatus;
use crate::groups::{Directory, Group};
use quorate_catalog::{Catalog, Class};
use quorate_core::base::{NodeId, Origin};
use quorate_core::machine::{Sessions, StateMachine};
use quorate_core::wire::hop::{PeerCounters, SnapshotId};
use quorate_resp::events::Events;
use quorate_runtime::meter::Report;
use quorate_store::{CopyOrder, CopyStep, ExportStep, Keyspace, Store};
use std::collections::BTreeMap;

/// The agent that applies entries to the Redis store.
pub type StoreAgent = ApplyAgent<Keyspace, Store>;

impl StoreAgent {
    /// The agent for all groups that `directory` places on `shard`, now or later. A group without a recovered store in `stores` starts
    /// empty. Of `ports.reply_sender` only the ring is used.
    pub fn for_shard(
        directory: Directory,
        shard: u8,
        stores: Vec<Store>,
        own: Origin,
        ports: Ports,
        peers: &BTreeMap<NodeId, PeerCounters>,
    ) -> StoreAgent {
        let factory = Factory { state: Group::empty_store, status: |group| group.store.clone() };
        StoreAgent::following((directory, shard), (stores, factory), own, ports, peers)
    }
}

impl Observable for Keyspace {
    type Status = StoreStatus;

    fn progress(status: &StoreStatus) -> Progress {
        let StoreStatus { applied, memory, due, settled, digest, digest_slot, damaged, level, .. } =
            status.clone();
        Progress { applied, memory, due, settled, digest, digest_slot, damaged, level }
    }
    fn attach(&mut self, status: &StoreStatus) {
        self.send_packets_to(&status.packets);
        self.publish_rounds(status.activity.rounds.clone());
        if let Some(users) = &status.users {
            self.publish_users(users.listener());
        }
        if !status.bounds.is_empty() {
            self.publish_bounds(status.bounds.clone());
        }
    }
    fn connect(&mut self, group: quorate_core::base::GroupId, front_ends: &quorate_front::FrontEnds) {
        self.report_to(front_ends.observer(group));
        let transactions = front_ends.transactions().clone();
        self.announce_transactions(std::sync::Arc::new(move || transactions.announce(group)));
        let transactions = front_ends.transactions().clone();
        self.notify_coordinators(std::sync::Arc::new(move |id| transactions.notify(id, group)));
    }
    fn follow_class(&mut self, class: &Class) {
        self.follow_protocol(quorate_store::FaultModel::of(class));
    }
    fn publish(&self, status: &StoreStatus) {
        status.keys.set(self.keys() as u64);
        status.expiring.set(self.expiring() as u64);
        self.report_statistics();
        let extent = self.extent();
        status.longest_key.set(extent.key);
        status.longest_string.set(extent.string);
        status.largest_record.set(extent.record);
    }
    fn report(&self, labels: &[(&'static str, &str)], to: &mut dyn Report) {
        to.gauge("quorate_store_keys", "Keys in the store.", labels, self.keys() as f64);
        self.merge_statistics().iter().for_each(|statistics| super::merging::report(statistics, labels, to));
    }
    #[inline]
    fn has_own_log(&self) -> bool {
        self.merge_statistics().is_some()
    }
    fn rehash(&mut self, share: usize, shares: usize) -> bool {
        Keyspace::rehash(self, share, shares)
    }
    fn catalog(&self) -> Option<&Catalog> {
        Keyspace::catalog(self).map(AsRef::as_ref)
    }
    #[inline]
    fn events(&mut self) -> Option<&mut Events> {
        Some(Keyspace::events(self))
    }
    fn captures(status: &StoreStatus) -> Option<&Captures> {
        Some(&status.captures)
    }
    fn begin_export(&mut self, id: SnapshotId, sessions: &Sessions) {
        Keyspace::begin_export(self, id, sessions);
    }
    fn export_step(&mut self, budget: usize) -> ExportStep {
        Keyspace::export_step(self, budget)
    }
    fn end_export(&mut self) {
        Keyspace::end_export(self);
    }
    fn set_copy(&mut self, order: Option<CopyOrder>) {
        Keyspace::set_copy(self, order);
    }
    fn copy_step(&mut self) -> CopyStep {
        Keyspace::copy_step(self)
    }
    #[inline]
    fn prepare(&mut self, batch: &[u8], kind: quorate_store::BatchKind) -> quorate_store::Prepared {
        Keyspace::prepare(self, batch, kind)
    }
    #[inline]
    fn index_step(&mut self, may_be_long: bool) -> bool {
        super::search::free(self.take_garbage());
        Keyspace::index_step(self) || (may_be_long && self.graph_step())
    }
    #[inline]
    fn keyspace(&mut self) -> Option<&mut Keyspace> {
        Some(self)
    }
    fn dispose(&mut self) {
        // A keyspace frees the table that it replaces in steps.
        self.install(self.begin_restore(SnapshotId::default()));
        super::search::free(self.take_garbage());
    }
}
