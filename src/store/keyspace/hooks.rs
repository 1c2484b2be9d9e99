//! What the apply agent connects to a keyspace, and the work that it drives between entries.

use super::Keyspace;
use crate::commands::resize::source::{self, CopyOrder, CopyStep};
use crate::commands::search::Budget;
use crate::commands::search::prepare::{BYTES_PER_NANOSECOND, BatchKind, Prepared, prepare};
use crate::commands::state::{LocalCaches, State};
use crate::commands::system::acl::publish;
use crate::commands::types::crdt::Statistics;
use crate::snapshot::export::{ExportStep, begin, step};
use quorate_core::machine::{Sessions, StateMachine};
use quorate_core::wire::crdt::Packets;
use quorate_core::wire::hop::SnapshotId;
use quorate_learn::detect::{self, Queue};
use quorate_resp::acl::Listener;
use std::sync::Arc;

impl Keyspace {
    /// Tells `listener` the users now, and from now on every change of them.
    pub fn publish_users(&mut self, listener: Arc<dyn Listener>) {
        self.state.entry.access.listener = Some(listener);
        publish(&self.state);
    }
}

impl Keyspace {
    /// If the group is eventual, its store passes the packets for its core to `packets` from now on.
    pub fn send_packets_to(&mut self, packets: &Packets) {
        self.state.crdt.iter_mut().for_each(|replica| replica.packets = Some(packets.clone()));
    }
    /// `None` unless the group is eventual.
    #[inline]
    pub fn merge_statistics(&self) -> Option<Statistics> {
        let replica = self.state.crdt.as_ref()?;
        Some(Statistics { tombstones: replica.tombstones.len() as u64, ..replica.statistics })
    }
}

impl Keyspace {
    /// From now on, gives the workers' distances in each aggregated round to fault detection.
    pub fn publish_rounds(&mut self, to: Queue<detect::Round>) {
        self.state.local.models.rounds = Some(to);
    }
}

impl Keyspace {
    /// Does a bounded step of bringing the indexes up to date. Returns false if there was nothing to do.
    #[inline]
    pub fn index_step(&mut self) -> bool {
        let State { local: LocalCaches { search, .. }, table, now, .. } = &mut self.state;
        if !search.is_building && search.is_current(table) {
            return false;
        }
        let budget = &mut Budget::step();
        if search.scan_accounts(table, budget) && search.refresh(table, *now, budget) && search.is_building {
            search.is_building = !search.indexes.values_mut().all(|index| index.build(table, *now, budget));
            search.limit_growth(table, budget.spent);
        }
        table.drop_loaded();
        true
    }

    /// Adds one vector to an HNSW graph, which takes about a millisecond. Returns false if there was nothing to do.
    #[inline]
    pub fn graph_step(&mut self) -> bool {
        let search = &mut self.state.local.search;
        search.is_graph_behind && !search.is_compared && search.grow_graph()
    }

    /// Takes the contents of dropped indexes. They can take long to free, so free them on another thread.
    #[inline]
    pub fn take_garbage(&mut self) -> Vec<Box<dyn Send>> {
        std::mem::take(&mut self.state.local.search.garbage)
    }
}

impl Keyspace {
    /// Does a bounded step of what the searches in `batch` need. Call it with the same batch until that is ready, and then execute it.
    #[inline]
    pub fn prepare(&mut self, batch: &[u8], kind: BatchKind) -> Prepared {
        let State { local: LocalCaches { search, .. }, table, .. } = &self.state;
        let may_plan =
            kind != BatchKind::Read && (table.may_have_many_documents() || search.planned.is_some());
        if search.indexes.is_empty() && !may_plan {
            return Prepared { is_ready: true, spent_bytes: 0 };
        }
        let mut budget = Budget::step();
        let is_ready = prepare(&mut self.state, batch, kind, &mut budget);
        if !is_ready {
            self.state.table.drop_loaded();
        }
        Prepared { is_ready, spent_bytes: BYTES_PER_NANOSECOND * budget.spent }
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

#[doc(hidden)]
impl Keyspace {
    /// Names who gets the statistics.
    pub fn report_to(&mut self, observer: Arc<dyn quorate_resp::statistics::Observer>) {
        self.state.local.statistics.observer = Some(observer);
        self.report_statistics();
    }

    /// Passes on the statistics.
    pub fn report_statistics(&self) {
        self.state.local.statistics.report(&self.state.table);
    }

    /// Begins to copy the group for a resize, or with `None` ends that.
    pub fn set_copy(&mut self, order: Option<CopyOrder>) {
        match order {
            Some(order) => source::begin(&mut self.state, order),
            None => source::end(&mut self.state),
        }
    }
    /// Copies about one piece.
    pub fn copy_step(&mut self) -> CopyStep {
        // The records are consistent only between entries.
        let step = if self.has_work() { CopyStep::Pending } else { source::step(&mut self.state) };
        self.state.table.drop_loaded();
        step
    }
}
