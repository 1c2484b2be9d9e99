//! Runs a machine's searches and indexing in steps, so that they do not delay the thread's other groups and
//! agents.

use super::HostedMachine;
use super::commit::Committed;
use super::hosted::Hosted;
use super::shared::Shared;
use quorate_core::base::{Instant, Origin};
use quorate_core::limits::is_client;
use quorate_core::machine::quota::Eviction;
use quorate_core::machine::reply_cache::is_cached;
use quorate_core::wire::EntryKind;
use quorate_core::wire::hop::Decided;
use quorate_store::BatchKind;
use quorate_store::values::Readiness;
use std::time::Duration;

/// Adding a vector to a graph can take a millisecond, so without workers a group that has other work does it only this often.
const GRAPH_PAUSE: Duration = Duration::from_millis(4);

#[derive(Default)]
pub(super) struct Searching {
    /// Whether the next entry or `fast_read` is waiting for its searches or for the disk.
    pub blocks_entries: bool,
    /// A native client's read that bypasses the log ([`Decided::Ask`]), if it has been dequeued but must
    /// wait.
    pub fast_read: Option<Decided>,
    /// Rotates over the searches that wait behind the oldest one: the index of the one that had the last
    /// step.
    pub turn: usize,
    /// What the last search step is waiting for.
    pub wait: Option<Readiness>,
    graph_step_at: Instant,
}

impl<M: HostedMachine> Hosted<M> {
    /// Does a step of the searches in a batch. Returns whether to execute it now.
    #[inline]
    pub(super) fn prepare(&mut self, shared: &mut Shared, batch: &[u8], kind: BatchKind) -> bool {
        let prepared = self.applier_mut().machine_mut().prepare(batch, kind);
        shared.spent.reply_bytes += prepared.spent_bytes;
        if kind != BatchKind::Read {
            self.searching.blocks_entries = !prepared.is_ready;
        }
        if !prepared.is_ready {
            self.searching.wait = self.await_index(shared);
        }
        prepared.is_ready
    }

    /// Like `prepare`, for a read. A read with unreadable documents counts as ready, and then fails.
    #[inline]
    pub(super) fn prepare_read(&mut self, shared: &mut Shared, id: u64, batch: &[u8]) -> bool {
        self.prefetches.is_failed(id)
            || self.prepare(shared, batch, BatchKind::Read)
            || self.gives_up_on_read(id)
    }

    fn gives_up_on_read(&mut self, id: u64) -> bool {
        let has_failed = matches!(self.searching.wait, Some(Readiness::Failed(_)));
        if has_failed {
            self.keyspace_mut().abandon_read();
            self.prefetches.failed_search = Some(id);
        }
        has_failed
    }

    /// Starts the value reads that the last step requested, and returns what it is waiting for.
    fn await_index(&mut self, shared: &mut Shared) -> Option<Readiness> {
        let keyspace = self.keyspace_mut();
        let wait = keyspace.take_index_wait();
        if keyspace.has_cold_values() {
            shared.await_reads(self.id);
        }
        self.is_blocked |= wait.as_ref().is_some_and(|wait| *wait != Readiness::Ready);
        wait
    }

    #[inline]
    pub(super) fn prepare_entry(&mut self, shared: &mut Shared, committed: &Committed) -> bool {
        let entry = &committed.entry;
        if entry.kind != EntryKind::Batch || entry.slot <= self.applier().applied() {
            self.searching.blocks_entries = false;
            return true;
        }
        let has_replies = self.has_replies(shared, entry, committed.is_answered);
        let quota = self.applier().quota();
        let share = quota.map_or(u64::from(entry.memory_mib_max) << 20, |quota| quota.bytes);
        let evicts = quota.is_some_and(|quota| quota.eviction != Eviction::Never);
        let is_strict = evicts || self.applier().is_full() == Some(true);
        let limit_bytes = self.keyspace().limit(share, self.applier().pool().limit, self.applier().level());
        self.keyspace_mut().expect_limit(limit_bytes, is_strict);
        self.prepare(shared, entry.body.bytes(), BatchKind::Entry { has_replies })
    }

    /// Whether this replica produces the replies to a batch, and so runs its reads.
    #[inline]
    pub(super) fn has_replies(
        &self,
        shared: &Shared,
        entry: &quorate_core::wire::Entry,
        is_answered: bool,
    ) -> bool {
        let origin = entry.origin;
        origin == shared.own
            || self.owes_replies(origin, is_answered)
            || is_cached(origin)
            || entry.body.bytes().ends_with(crate::groups::answers::SUFFIX)
    }

    /// Whether another node or a native client still waits for this replica's replies to a batch.
    #[inline]
    pub(super) fn owes_replies(&self, origin: Origin, is_answered: bool) -> bool {
        // `is_answered` comes from the origin's lowest pending sequence number. A member advances that with
        // its own log, even while it still waits for other replicas' digests. So trust it only for a client.
        let has_its_replies = is_answered && is_client(origin.node);
        !has_its_replies && self.replies.is_owed(origin.node)
    }

    /// Does one step of indexing. Returns 1 if there was work. `is_busy` says whether the group has done
    /// other work in this turn.
    #[inline]
    pub(super) fn step_indexes(&mut self, shared: &mut Shared, is_busy: bool) -> usize {
        let may_grow_graph =
            shared.index_files.is_none() && (!is_busy || self.searching.graph_step_at <= shared.now);
        let keyspace = self.keyspace_mut();
        free(keyspace.take_garbage());
        let has_worked = keyspace.index_step() || (may_grow_graph && keyspace.graph_step());
        if has_worked && may_grow_graph {
            self.searching.graph_step_at = shared.now.after(GRAPH_PAUSE);
        }
        if self.indexing.is_some() {
            self.await_index(shared);
        }
        if has_worked {
            self.publish_usage(shared.own.node);
        }
        // After a restore, these steps also add up the memory of the indexes.
        if has_worked && self.status.memory.get() != self.applier().machine().size_bytes() {
            self.publish(shared);
        }
        shared.spent.background_steps += usize::from(has_worked);
        usize::from(has_worked)
    }
}

/// Frees the contents of dropped indexes on a temporary thread, or inline if no thread can be started.
#[inline]
pub(super) fn free(garbage: Vec<Box<dyn Send>>) {
    if !garbage.is_empty() {
        let _detached = std::thread::Builder::new().name("free-index".into()).spawn(move || drop(garbage));
    }
}
