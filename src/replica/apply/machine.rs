//! [`HostedMachine`]: what differs between the two state machines that an [`ApplyAgent`](super::ApplyAgent) can host.
//!
//! Both keep their state in a [`Keyspace`], which the agent uses directly. The keyspace of a server executes the log's batches itself. The
//! embedded engine passes them to a program's machine, and uses its keyspace only for snapshots and models.

use crate::groups::Group;
use crate::groups::status::StoreStatus;
use crate::groups::storage::Usage;
use quorate_core::base::{NodeId, Stamp};
use quorate_core::machine::memory_alarm::{Alarm, short_of_disk};
use quorate_core::machine::{Digestible, Sessions};
use quorate_front::FrontEnds;
use quorate_runtime::meter::Report;
use quorate_store::{BatchKind, Keyspace, Prepared};
use std::sync::Arc;

/// A state machine that keeps its state in a [`Keyspace`].
pub trait HostedMachine: Digestible + AsRef<Keyspace> + AsMut<Keyspace> {
    /// The machine of a group that starts without a state.
    fn from_empty(keyspace: Keyspace) -> Self;

    /// Connects the machine to the rest of the node, once before its first entry.
    fn attach(&mut self, group: &Group, front_ends: &FrontEnds);

    /// Does a bounded step of the preparation that `batch` needs. Called with the same batch until the batch
    /// is ready.
    fn prepare(&mut self, batch: &[u8], kind: BatchKind) -> Prepared;

    /// Whether a read in `batch` could return something that expires between the log's time and `clock`.
    fn meets_deadline(&self, batch: &[u8], clock: Stamp) -> bool;

    /// Divides the state into `shares` parts, and makes the next digest hash part `share` again instead of
    /// using cached hashes. Returns false if there is nothing to hash.
    fn rehash(&mut self, share: usize, shares: usize) -> bool;

    /// Updates the machine's own counters. Called after every turn that applied entries, so it must be cheap.
    fn publish(&self, status: &StoreStatus);

    /// Updates the numbers by which the node enforces its memory limit. `alarms` is the session table, in
    /// which the members record that they are short of memory or disk. It is `None` at feature levels without
    /// that record.
    fn publish_usage(&self, usage: &Usage, alarms: Option<&Sessions>, node: NodeId);

    /// Reports the machine's own metrics.
    fn report(&self, labels: &[(&'static str, &str)], to: &mut dyn Report);
}

impl HostedMachine for Keyspace {
    fn from_empty(keyspace: Keyspace) -> Keyspace {
        keyspace
    }

    fn attach(&mut self, group: &Group, front_ends: &FrontEnds) {
        let (id, status) = (group.id, &group.store);
        self.send_packets_to(&status.packets);
        self.publish_rounds(status.activity.rounds.clone());
        if let Some(users) = &status.users {
            self.publish_users(users.listener());
        }
        if !status.bounds.is_empty() {
            self.publish_bounds(status.bounds.clone());
        }
        self.report_to(front_ends.observer(id));
        let transactions = front_ends.transactions().clone();
        self.announce_transactions(Arc::new(move || transactions.announce(id)));
        let transactions = front_ends.transactions().clone();
        self.notify_coordinators(Arc::new(move |transaction| transactions.notify(transaction, id)));
    }

    #[inline]
    fn prepare(&mut self, batch: &[u8], kind: BatchKind) -> Prepared {
        Keyspace::prepare(self, batch, kind)
    }

    #[inline]
    fn meets_deadline(&self, batch: &[u8], clock: Stamp) -> bool {
        Keyspace::meets_deadline(self, batch, clock)
    }

    fn rehash(&mut self, share: usize, shares: usize) -> bool {
        Keyspace::rehash(self, share, shares)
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

    #[inline]
    fn publish_usage(&self, usage: &Usage, alarms: Option<&Sessions>, node: NodeId) {
        let (resident_bytes, long_bytes) = self.memory_needs();
        usage.resident_bytes.set(resident_bytes);
        usage.long_bytes.set(long_bytes);
        usage.reserved_bytes.set(self.reserved_bytes());
        usage.cacheable_bytes.set(self.cacheable_bytes());
        usage.has_cold_values.set(self.has_cold_values().into());
        if let Some(sessions) = alarms {
            usage.set_alarms(Alarm::of(sessions, node), short_of_disk(sessions));
        }
    }

    fn report(&self, labels: &[(&'static str, &str)], to: &mut dyn Report) {
        to.gauge("quorate_store_keys", "Keys in the store.", labels, self.keys() as f64);
        if let Some(statistics) = self.merge_statistics() {
            super::merging::report(&statistics, labels, to);
        }
    }
}
