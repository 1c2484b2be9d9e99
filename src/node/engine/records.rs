//! [`Records`]: a map from bytes to bytes in the node's own store.
//!
//! An engine keeps all its state there. Snapshots therefore have the node's one format, with its compression, deltas, digests and repair.

use quorate_core::base::{Origin, Slot, Stamp, level};
use quorate_core::machine::{Context, Replies, StateMachine};
use quorate_resp::{Op, batch, read};
use quorate_store::Keyspace;

/// The first byte of a key says what the record is.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Table {
    /// The header of a capture (`machine`).
    Header = b'h',
    /// A chunk of the snapshot of the caller's machine.
    Chunks = b'c',
    /// A key of the default machine.
    Keys = b'k',
}

pub(super) struct Records {
    pub keyspace: Keyspace,
    key: Vec<u8>,
    /// Commands that wait for `flush`. The store prefetches for a batch of them.
    commands: Vec<u8>,
    replies: Replies,
}

impl Records {
    pub fn new(keyspace: Keyspace) -> Records {
        Records { keyspace, key: Vec::new(), commands: Vec::new(), replies: Replies::default() }
    }

    pub fn get(&mut self, table: Table, key: &[u8]) -> Option<&[u8]> {
        self.call(Op::Get, table, key, None)
    }
    /// Sets the value, or removes the record for `None`. Call `flush` before the keyspace is used directly.
    pub fn put(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) {
        self.encode(if value.is_some() { Op::Set } else { Op::Del }, table, key, value);
    }
    /// Like `put`, and returns the previous value.
    pub fn swap(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) -> Option<&[u8]> {
        self.call(if value.is_some() { Op::Getset } else { Op::Getdel }, table, key, value)
    }
    pub fn flush(&mut self) {
        if !self.commands.is_empty() {
            self.keyspace.apply(&self.commands, &context(), None);
            self.commands.clear();
        }
    }

    fn call(&mut self, op: Op, table: Table, key: &[u8], value: Option<&[u8]>) -> Option<&[u8]> {
        self.flush();
        self.encode(op, table, key, value);
        self.replies.bytes.clear();
        self.replies.ends.clear();
        self.replies.spent = 0;
        self.keyspace.apply(&self.commands, &context(), Some(&mut self.replies));
        self.commands.clear();
        self.value()
    }

    fn encode(&mut self, op: Op, table: Table, key: &[u8], value: Option<&[u8]>) {
        self.key.clear();
        self.key.push(table as u8);
        self.key.extend_from_slice(key);
        batch::write(&mut self.commands, op, 0, std::iter::once(&self.key[..]).chain(value));
    }

    /// The bulk string in the last reply.
    fn value(&self) -> Option<&[u8]> {
        read::bulk(&self.replies.bytes)
    }
}

/// No record expires, and there is no memory limit, so the log's position and time do not matter.
fn context() -> Context {
    Context {
        slot: Slot::ZERO,
        now: Stamp::ZERO,
        origin: Origin::default(),
        level: level::NEWEST,
        size_bytes_max: 0,
        operator: None,
    }
}
