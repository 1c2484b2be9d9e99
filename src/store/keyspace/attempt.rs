//! Runs an entry or a read so that it can be rolled back if it meets a damaged value on disk, even one that
//! prefetching did not predict.
//!
//! An entry runs after a savepoint, and is undone on this replica alone. The host (the agent that drives the
//! keyspace) then waits for the repair, as it does for a prefetched value, and applies the entry again. So
//! the rollback must be exact: records, watches and sessions are restored, and all derived state is rebuilt,
//! as after loading a snapshot.

use super::Keyspace;
use super::participant::Parts;
use crate::commands::resize::target;
use crate::commands::search;
use crate::commands::state::State;
use crate::commands::system::acl;
use crate::commands::types::model;
use crate::table::undo::Savepoint;
use crate::values::{Readiness, Reads, Unreadable};
use quorate_core::base::Stamp;
use quorate_core::machine::{Admission, Applier, Replies, StateMachine};
use quorate_core::wire::Entry;
use quorate_core::wire::compaction::Marker;
use quorate_resp::batch::Frames;
use quorate_resp::command::Group;

/// The keyspace before an entry.
struct Before {
    table: Savepoint,
    now: Stamp,
    log_time: Stamp,
    /// The position in the queue of events, and whether the queue had lost any.
    events: (usize, bool),
    index_generation: u64,
}

impl Keyspace {
    /// Like [`Applier::apply`]. After an error nothing has changed but `replies`. `is_foreseen` says that all
    /// values on disk that the entry reads were prefetched ([`Reads::is_complete`]), which usually saves the
    /// savepoint.
    pub fn attempt_entry<M: StateMachine + AsMut<Keyspace>>(
        applier: &mut Applier<M>,
        entry: &Entry,
        is_foreseen: bool,
        replies: Option<&mut Replies>,
    ) -> Result<Admission, Unreadable> {
        let keyspace = applier.machine_mut().as_mut();
        // The marker of `ctl compact` removes leftovers of deleted data, which can read stored values.
        let is_purge = Marker::of(entry.origin, entry.sequence) == Some(Marker::Purge);
        if is_foreseen && !is_purge && keyspace.purges_no_field(entry) {
            return Ok(applier.apply(entry, replies));
        }
        let before = keyspace.begin_undoable();
        let position = applier.position(entry.origin);
        let outcome = Unreadable::catch(|| applier.apply(entry, replies));
        if outcome.is_err() {
            applier.rewind(position);
        }
        applier.machine_mut().as_mut().end_undoable(before, outcome.is_ok());
        outcome
    }

    /// Like [`Applier::query`], but fails if the batch meets a damaged value.
    pub fn attempt_read<M: StateMachine + AsMut<Keyspace>>(
        applier: &mut Applier<M>,
        batch: &[u8],
        replies: &mut Replies,
    ) -> Result<(), Unreadable> {
        applier.machine_mut().as_mut().state.table.storage.may_unwind = true;
        let outcome = Unreadable::catch(|| applier.query(batch, replies));
        let keyspace = applier.machine_mut().as_mut();
        keyspace.state.table.storage.may_unwind = false;
        if outcome.is_err() {
            keyspace.abandon_commands();
            if Frames::new(batch).filter_map(|frame| frame.command()).any(|it| it.op.group() == Group::Search)
            {
                search::restore(&mut keyspace.state);
            }
        }
        outcome
    }

    /// Like [`StateMachine::work_step`]. A step that fails is repeated by the next call.
    pub fn attempt_work_step<M: StateMachine + AsMut<Keyspace>>(machine: &mut M) -> Result<(), Unreadable> {
        let state = &mut machine.as_mut().state;
        // Only the work on a model reads values. The other kinds, such as an index's deletion, only delete.
        state.table.storage.may_unwind = !state.local.search.has_work() && model::has_work(state);
        let outcome = Unreadable::catch(|| machine.work_step());
        machine.as_mut().state.table.storage.may_unwind = false;
        outcome
    }

    /// Runs a step of the search indexes. A step that meets a damaged value waits for the repair, as if a
    /// prefetch had failed.
    pub(super) fn attempt_index_step<T>(&mut self, step: impl FnOnce(&mut State) -> T) -> Option<T> {
        // Do not unwind during an index deletion: reloading the indexes would end it, but all replicas must
        // finish it.
        let outcome = self.attempt(!self.state.local.search.has_work(), |it| step(&mut it.state));
        if outcome.is_err() {
            self.state.table.drop_loaded();
            search::restore(&mut self.state);
            self.state.local.search.wait = Some(Readiness::Failed(Unreadable::CAUSE.into()));
        }
        outcome.ok()
    }

    /// Runs `body`. With `may_unwind`, a damaged value ends it and is returned as the error.
    #[inline]
    pub(super) fn attempt<T>(
        &mut self,
        may_unwind: bool,
        body: impl FnOnce(&mut Keyspace) -> T,
    ) -> Result<T, Unreadable> {
        let outer = std::mem::replace(&mut self.state.table.storage.may_unwind, may_unwind);
        let outcome = Unreadable::catch(|| body(self));
        self.state.table.storage.may_unwind = outer;
        outcome
    }

    /// Makes `reads` wait until the value is repaired.
    pub fn await_repair(&self, value: Unreadable, reads: &mut Reads) {
        reads.insist(self.state.table.storage.values(), self.options.group, &value.0);
    }

    /// Whether no hash field has expired by the entry's time. Freeing such fields could read values that were
    /// not prefetched.
    fn purges_no_field(&self, entry: &Entry) -> bool {
        let first = self.state.table.field_deadlines().first();
        first.is_none_or(|(deadline, _)| self.log_time.max(self.state.now).max(entry.stamp) < deadline)
    }

    fn begin_undoable(&mut self) -> Before {
        let table = &mut self.state.table;
        let local = &mut self.state.local;
        table.storage.may_unwind = true;
        local.original_scripts = Some(Default::default());
        Before {
            table: table.savepoint(),
            now: self.state.now,
            log_time: self.log_time,
            events: (local.events.position(), local.events.has_lost()),
            index_generation: local.search.generation,
        }
    }

    /// Keeps the entry's changes if `has_run`, and otherwise restores the keyspace to `before`.
    fn end_undoable(&mut self, before: Before, has_run: bool) {
        self.state.table.storage.may_unwind = false;
        let scripts = self.state.local.original_scripts.take().unwrap_or_default();
        if has_run {
            return self.state.table.keep_changes(before.table);
        }
        self.abandon_commands();
        self.state.table.undo_entry(before.table);
        scripts.restore(&mut self.state.table);
        self.state.now = before.now;
        self.log_time = before.log_time;
        self.state.local.events.truncate(before.events.0, before.events.1);
        target::reload(&mut self.state);
        if self.has_indexes() || self.state.local.search.generation != before.index_generation {
            search::restore(&mut self.state);
        }
        acl::publish(&self.state);
        self.parts = Parts::load(&self.state);
        self.update_announcement();
    }

    /// Resets what the commands would have reset at their end.
    fn abandon_commands(&mut self) {
        self.state.table.remember(None);
        self.state.table.drop_loaded();
        let old = std::mem::take(&mut self.state.entry);
        let entry = &mut self.state.entry;
        entry.origin = old.origin;
        entry.access.listener = old.access.listener;
        entry.eviction.policy = old.eviction.policy;
    }
}
