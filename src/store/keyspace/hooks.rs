//! The hooks through which the apply agent attaches listeners to a keyspace, and drives exports and resize
//! copies between entries.

use super::Keyspace;
use crate::commands::resize::source::{self, CopyStep};
use crate::commands::state::crdt::Statistics;
use crate::commands::state::resize::CopyOrder;
use crate::commands::system::acl::publish;
use crate::snapshot::export::{ExportStep, begin, step};
use crate::values::Unreadable;
use quorate_core::machine::{Sessions, StateMachine};
use quorate_core::wire::crdt::Packets;
use quorate_core::wire::hop::SnapshotId;
use quorate_learn::detect::{self, Queue};
use quorate_resp::acl::Listener;
use std::sync::Arc;

impl Keyspace {
    /// Sends the current users to `listener`, and from now on every change to them.
    pub fn publish_users(&mut self, listener: Arc<dyn Listener>) {
        self.state.entry.access.listener = Some(listener);
        publish(&self.state);
    }
}

impl Keyspace {
    /// In an eventually consistent group, makes the store pass the packets for its protocol core to `packets`
    /// from now on.
    pub fn send_packets_to(&mut self, packets: &Packets) {
        self.state.crdt.iter_mut().for_each(|replica| replica.packets = Some(packets.clone()));
    }
    /// Returns `None` unless the group is eventually consistent.
    #[inline]
    pub fn merge_statistics(&self) -> Option<Statistics> {
        let replica = self.state.crdt.as_ref()?;
        Some(Statistics { tombstones: replica.tombstones.len() as u64, ..replica.statistics })
    }
}

impl Keyspace {
    /// From now on, whenever a model aggregates a round, sends each worker's distance from the aggregate to
    /// fault detection.
    pub fn publish_rounds(&mut self, to: Queue<detect::Round>) {
        self.state.local.models.rounds = Some(to);
    }
}

impl Keyspace {
    /// Begins an export of the current state, and abandons the previous one. Entries may be applied while it is written.
    pub fn begin_export(&mut self, id: SnapshotId, sessions: &Sessions) {
        begin(&mut self.state.table, id, sessions, &self.state.routing);
    }
    /// Returns a chunk that is ready, or else serializes about `budget` more bytes.
    pub fn export_step(&mut self, budget: usize) -> ExportStep {
        step(&mut self.state.table, budget)
    }
    /// Ends the export, complete or not.
    pub fn end_export(&mut self) {
        self.state.table.replace_export(None);
    }
}

impl Keyspace {
    /// Sets the observer that receives the statistics, and sends it the current ones.
    pub fn report_to(&mut self, observer: Arc<dyn quorate_resp::statistics::Observer>) {
        self.state.local.statistics.observer = Some(observer);
        self.report_statistics();
    }

    /// Sends the current statistics to the observer.
    pub fn report_statistics(&self) {
        self.state.local.statistics.report(&self.state.table);
    }

    /// Begins to copy the group for a resize. `None` ends the copy.
    pub fn set_copy(&mut self, order: Option<CopyOrder>) {
        match order {
            Some(order) => source::begin(&mut self.state, order, Default::default()),
            None => source::end(&mut self.state),
        }
    }
    /// Copies about one batch of records for the resize.
    pub fn copy_step(&mut self) -> CopyStep {
        // The records are consistent only between entries.
        if self.has_work() {
            return CopyStep::Pending;
        }
        let step = self.attempt(true, |keyspace| source::step(&mut keyspace.state));
        self.state.table.drop_loaded();
        step.unwrap_or_else(|_| CopyStep::Failed(Unreadable::CAUSE.into()))
    }
}
