//! [`Guest`] is the type-erased state machine that executes an engine's commands: the caller's
//! [`StateMachine`], or the default one.

use super::records::Records;
use bytes::Bytes;
use quorate_core::base::{Stamp, level};
use quorate_core::machine::{Context, Replies, Sessions, StateMachine};
use quorate_core::wire::hop::SnapshotId;

/// Makes a guest in its initial state.
pub(super) type MakeGuest = Box<dyn Fn() -> Box<dyn Guest> + Send + Sync>;

/// The methods are those of [`StateMachine`], for one command at a time. The defaults suit a guest that keeps
/// all its state in [`Records`], the key-value tables that the engine snapshots for it.
pub(super) trait Guest: Send {
    /// Appends the reply to `replies.bytes`.
    fn apply(
        &mut self,
        records: &mut Records,
        command: &[u8],
        context: &Context,
        replies: Option<&mut Replies>,
    );
    /// Appends the reply to `replies.bytes`.
    fn query(&mut self, records: &mut Records, query: &[u8], replies: &mut Replies);

    fn advance(&mut self, _now: Stamp, _entry_bytes: usize) {}
    fn next_deadline(&self) -> Option<Stamp> {
        None
    }
    fn has_work(&self) -> bool {
        false
    }
    fn work_step(&mut self) {}
    fn size_bytes(&self) -> u64 {
        0
    }
    fn reclaim(&mut self, _budget: usize) -> usize {
        0
    }

    fn begin_snapshot(&mut self) {}
    fn snapshot_step(&mut self, _budget: usize) -> bool {
        true
    }
    fn snapshot_chunk(&mut self) -> Option<Bytes> {
        None
    }
    fn end_snapshot(&mut self) {}

    /// Begins to read a snapshot, beside the live state.
    fn begin_restore(&mut self) {}
    fn restore_chunk(&mut self, _chunk: &[u8]) -> Result<(), String> {
        Err("it was written by a custom state machine, but this engine has the default one".into())
    }
    /// Checks the snapshot, and replaces the state with it.
    fn finish_restore(&mut self) -> Result<(), String> {
        Ok(())
    }
}

/// The caller's machine.
pub(super) struct Custom<M: StateMachine> {
    machine: M,
    restore: Option<M::Restore>,
}

impl<M: StateMachine> Custom<M> {
    pub fn new(machine: M) -> Custom<M> {
        Custom { machine, restore: None }
    }
}

impl<M: StateMachine<Restore: Send> + Send> Guest for Custom<M> {
    fn apply(&mut self, _: &mut Records, command: &[u8], context: &Context, replies: Option<&mut Replies>) {
        self.machine.apply(command, context, replies);
    }
    fn query(&mut self, _: &mut Records, query: &[u8], replies: &mut Replies) {
        self.machine.query(query, level::NEWEST, replies);
    }
    fn advance(&mut self, now: Stamp, entry_bytes: usize) {
        self.machine.advance(now, entry_bytes);
    }
    fn next_deadline(&self) -> Option<Stamp> {
        self.machine.next_deadline()
    }
    fn has_work(&self) -> bool {
        self.machine.has_work()
    }
    fn work_step(&mut self) {
        self.machine.work_step();
    }
    fn size_bytes(&self) -> u64 {
        self.machine.size_bytes()
    }
    fn reclaim(&mut self, budget: usize) -> usize {
        self.machine.reclaim(budget)
    }

    fn begin_snapshot(&mut self) {
        // The enclosing snapshot holds the real id and sessions. With constant ones here, the guest's bytes
        // depend on its state alone.
        self.machine.begin_snapshot(SnapshotId::default(), &Sessions::default());
    }
    fn snapshot_step(&mut self, budget: usize) -> bool {
        self.machine.snapshot_step(budget)
    }
    fn snapshot_chunk(&mut self) -> Option<Bytes> {
        self.machine.snapshot_chunk()
    }
    fn end_snapshot(&mut self) {
        self.machine.end_snapshot();
    }

    fn begin_restore(&mut self) {
        self.restore = Some(self.machine.begin_restore(SnapshotId::default()));
    }
    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), String> {
        M::restore_chunk(self.restore.as_mut().expect("a restore has begun"), chunk)
            .map_err(|error| error.to_string())
    }
    fn finish_restore(&mut self) -> Result<(), String> {
        let mut restore = self.restore.take().expect("a restore has begun");
        self.machine.finish_restore(&mut restore).map_err(|error| error.to_string())?;
        self.machine.install(restore);
        Ok(())
    }
}
