//! The state machine of an eventually consistent class: conflict-free replicated data types (CRDTs) under the
//! ordinary keys. `docs/internals/protocols.md#the-eventual-class` has the design.
//!
//! The replicated state is a hidden collection of *items* (`item`, `items`). An item is a string, a field, a
//! member or a key's deadline. The ordinary records are a view of the items (`view`), so reads and replies
//! use the ordinary code. A *dot* identifies a write by its replica and a counter, and a replica's version
//! *vector* covers the dots that it has seen. A write is *stable* once all replicas have it. A *packet* is a
//! message between the store and the protocol core, which passes packets between the replicas.
//!
//! - `commands`: runs a client's write on the view, then records it in the items and in an update for the
//!   other replicas.
//! - `packets`: merges the updates of other replicas, and collects tombstones.
//! - `expiry`: hides expired keys, and deletes them once no replica can renew them.
//! - `repair`: finds and merges the writes that no update has delivered. `late` adds the rules for
//!   the writes of a removed replica.

mod commands;
mod expiry;
mod item;
mod items;
mod join;
mod late;
mod packets;
mod repair;
mod view;

pub(crate) use commands::{NAME_BYTES_MAX, conflicts, overwrite, refuse_named, run};
pub(crate) use join::join;
pub(crate) use packets::apply_internal;

use crate::commands::state::State;
use crate::commands::state::crdt::merkle::MerkleTree;
use crate::commands::state::crdt::{Replica, Statistics};
use crate::table::collection::pages;
use crate::table::hidden::is_hidden;
pub(crate) use commands::Execute;
use quorate_core::base::{NodeId, Stamp, level};
use quorate_core::limits::BULK_BYTES_MAX;
use quorate_core::wire::crdt::control::{Control, StoreReport};
use quorate_core::wire::crdt::{Dot, Message, Report, Update, VersionVector};
use quorate_resp::events::Class;
use std::collections::BTreeMap;

/// The size limit of an update, so that it fits a log entry. A larger one is not sent, and the other replicas
/// fetch its writes by a repair.
const UPDATE_BYTES_MAX: usize = BULK_BYTES_MAX + commands::NAME_BYTES_MAX + (16 << 10);

/// The state of a replica that a transaction's rollback must restore, apart from the state that is derived
/// from the items.
pub(crate) struct Savepoint {
    clock: u64,
    vector: VersionVector,
    /// The length of the encoded changes in `Replica::unsent`.
    unsent_bytes: Option<usize>,
}

impl Savepoint {
    /// Rolls the replica back. Call it once the records have been restored. It reads all items if any record
    /// had changed.
    pub fn undo(self, state: &mut State, had_changes: bool) {
        with_replica(state, |replica, state| {
            (replica.clock, replica.vector) = (self.clock, self.vector);
            replica.unsent = replica.unsent.take().zip(self.unsent_bytes).map(|(mut unsent, len)| {
                unsent.1.truncate(len);
                unsent
            });
            if had_changes {
                replica.index_items(state);
            }
        });
    }
}

impl Replica {
    #[inline(never)]
    pub(crate) fn savepoint(&self) -> Box<Savepoint> {
        let unsent_bytes = self.unsent.as_ref().map(|(_, changes)| changes.len());
        Box::new(Savepoint { clock: self.clock, vector: self.vector.clone(), unsent_bytes })
    }

    /// Builds the replica from the items in `state`. It reads all of them.
    pub(crate) fn load(state: &State) -> Box<Replica> {
        let mut replica = Box::new(Replica {
            me: NodeId::default(),
            clock: 0,
            stored_clock: 0,
            vector: VersionVector::default(),
            tree: MerkleTree::new(state.table.key_check(), state.table.bits()),
            tombstones: BTreeMap::new(),
            elements: BTreeMap::new(),
            deadline_items: 0,
            leaves: Default::default(),
            upcoming: Default::default(),
            hidden: Default::default(),
            wrongly_expired: Vec::new(),
            is_admitted: None,
            is_rebuilding: false,
            unsent: None,
            job: None,
            reported: Report::default(),
            reported_control: None,
            boot: 0,
            is_collecting: false,
            collected: VersionVector::default(),
            packets: None,
            statistics: Statistics::default(),
        });
        replica.read_items(state);
        replica
    }

    fn send(&self, message: &Message<'_>) {
        if let Some(packets) = &self.packets {
            packets.push(message.packet());
        }
    }

    /// Tells the protocol core whether this replica may write, and the earliest deadline of a hidden key, if
    /// either has changed.
    fn report_control(&mut self, state: &State) {
        let report = StoreReport { is_admitted: self.is_admitted, first_expired: self.hidden.first() };
        if level::V4 <= state.level
            && let Some(packets) = &self.packets
            && self.reported_control.replace(report) != Some(report)
        {
            packets.push(Control::Report(report).packet());
        }
    }

    /// Sends this replica's unsent writes, and stores and reports the vector if it has changed.
    fn flush(&mut self, state: &mut State) {
        if let Some((context, changes)) = self.unsent.take().filter(|(_, all)| all.len() <= UPDATE_BYTES_MAX)
        {
            let last = Dot { node: self.me, counter: self.vector.get(self.me) };
            self.send(&Message::Update(Update { context, last, changes: &changes }));
        }
        self.report_control(state);
        let (vector, tombstones) = (self.vector.clone(), self.tombstones.len() as u64);
        let report = Report { boot: self.boot, vector, tombstones, is_collecting: self.is_collecting };
        if report != self.reported || self.clock != self.stored_clock {
            self.write_meta(state);
        }
        if report != self.reported {
            self.send(&Message::Report(report.clone()));
            self.reported = report;
        }
    }
}

/// Runs `body` with the replica taken out of the state. Commands that it executes meanwhile behave as in any other group.
fn with_replica<T>(state: &mut State, body: impl FnOnce(&mut Replica, &mut State) -> T) -> Option<T> {
    let mut replica = state.crdt.take()?;
    let result = body(&mut replica, state);
    state.crdt = Some(replica);
    Some(result)
}

/// Marks the replica as having lost its state. It may not write until the protocol core admits it.
pub(crate) fn begin_rebuild(state: &mut State) {
    with_replica(state, |replica, state| {
        (replica.is_admitted, replica.is_rebuilding) = (Some(false), true);
        replica.write_meta(state);
    });
}

/// Prefetches what writes to these keys will read besides their records.
#[inline(never)]
pub(crate) fn prefetch(state: &mut State, keys: &[&[u8]]) {
    with_replica(state, |replica, state| replica.prefetch(state, keys));
}

/// Call it after the last command of an entry.
#[inline]
pub(crate) fn end_entry(state: &mut State) {
    if state.crdt.is_some() {
        with_replica(state, Replica::flush);
    }
}

/// Sets and returns the time at which an entry with this timestamp runs (`StateMachine::entry_time`). From
/// feature level 4 on, the time may go back, so that the protocol core can correct a wrong clock.
#[inline(never)]
pub(crate) fn entry_time(state: &mut State, previous: Stamp, timestamp: Stamp, level: u64) -> Stamp {
    state.level = level;
    state.now = if expiry::is_local(state) { timestamp } else { previous.max(timestamp) };
    with_replica(state, |replica, state| {
        if state.now < previous {
            replica.show_unexpired(state);
        }
        replica.report_control(state);
    });
    state.now
}

/// Removes up to `count` expired records like `State::purge`, and notes their expiry in the items.
#[cold]
pub(crate) fn purge(state: &mut State, count: usize) {
    let mut expired = Vec::new();
    state.table.purge(state.now, count, |key| expired.extend((!is_hidden(key)).then(|| key.to_vec())));
    if !expired.is_empty() {
        with_replica(state, |replica, state| {
            for key in &expired {
                state.notify(Class::Expired, "expired", key);
                replica.note_expired(state, key);
            }
            replica.flush(state);
        });
    }
}

#[inline]
pub(crate) fn has_work(state: &State) -> bool {
    state.crdt.as_ref().is_some_and(|replica| replica.job.is_some())
}

/// Does a step of the repair job that the last entry has started.
pub(crate) fn work_step(state: &mut State) {
    with_replica(state, |replica, state| {
        replica.step_job(state);
        if replica.job.is_none() {
            replica.flush(state);
            pages::step(&mut state.table);
        }
    });
}

/// Rebuilds the replica after a snapshot has replaced the records.
pub(crate) fn reload(state: &mut State) {
    if let Some(old) = state.crdt.take() {
        let mut replica = Replica::load(state);
        replica.packets = old.packets;
        state.crdt = Some(replica);
        // An eventual group keeps no routing state (see `packets::apply_internal`).
        state.routing = Default::default();
    }
}
