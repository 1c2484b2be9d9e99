//! [`Records`]: a map from bytes to bytes in the node's own store.
//!
//! An engine keeps all its state there. Snapshots therefore have the node's one format, with its compression, deltas, digests and repair.

use quorate_core::base::{NodeId, Origin, Slot, Stamp, level};
use quorate_core::limits::{NODES_MAX, VALUE_BYTES_MAX};
use quorate_core::machine::{Context, Replies, StateMachine};
use quorate_resp::{Op, batch, blob, read};
use quorate_store::Keyspace;

/// The first byte of a key says what the record is.
#[derive(Clone, Copy)]
#[repr(u8)]
pub(super) enum Table {
    /// The header of the stored copy of the caller's snapshot (`machine`).
    Header = b'h',
    /// A chunk of the snapshot of the caller's machine.
    Chunks = b'c',
    /// A key of the default machine.
    Keys = b'k',
    /// A model, or a history of versions.
    Models = b'm',
}

pub(super) struct Records {
    pub keyspace: Keyspace,
    /// A reused buffer for a key with its table's prefix.
    key: Vec<u8>,
    /// Commands that wait for `flush`. They are batched so that the store can prefetch their keys.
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
        if let Some(value) = value.filter(|value| needs_chunks(value)) {
            self.flush();
            return self.keyspace.put_large(&[&[table as u8], key].concat(), value);
        }
        self.encode(if value.is_some() { Op::Set } else { Op::Del }, table, key, value);
    }
    /// Like `put`, and returns the previous value.
    pub fn swap(&mut self, table: Table, key: &[u8], value: Option<&[u8]>) -> Option<&[u8]> {
        if value.is_some_and(needs_chunks) {
            self.get(table, key);
            self.put(table, key, value);
            return self.value();
        }
        self.call(if value.is_some() { Op::Getset } else { Op::Getdel }, table, key, value)
    }
    pub fn flush(&mut self) {
        if !self.commands.is_empty() {
            self.keyspace.apply(&self.commands, &context(), None);
            self.commands.clear();
        }
    }

    /// Runs a command of `models`, and appends its reply. For a write, `sender` has the submitting node, and
    /// whether it asks to bind each node to one worker. A Byzantine node may send any bytes.
    pub fn run_on_model(&mut self, frame: &[u8], sender: Option<(NodeId, bool)>, out: &mut Vec<u8>) {
        let (mut frames, mut replies) = (batch::Frames::new(frame), Replies::default());
        let is_allowed = |command: &batch::Command<'_>| {
            is_on_models(command.op) && command.keys().all(|key| key.first() == Some(&(Table::Models as u8)))
        };
        let Some(command) =
            frames.next().and_then(|frame| frame.command()).filter(|it| is_allowed(it) && frames.is_clean())
        else {
            return out.extend_from_slice(b"-ERR this is not a valid command on a model\r\n");
        };
        match sender {
            Some((node, asks)) => {
                // The store binds a worker only to the id of a native client. An engine has no native
                // clients, so to bind its nodes it maps their ids into that range.
                let is_bound = asks || command.keys().any(|key| self.keyspace.binds_workers(key));
                let node = NodeId(if is_bound { node.0.saturating_add(NODES_MAX as u8) } else { 0 });
                let context = Context { origin: Origin { node, ..Origin::default() }, ..context() };
                self.keyspace.apply(frame, &context, Some(&mut replies));
            }
            None => self.keyspace.query(frame, level::NEWEST, &mut replies),
        }
        self.keyspace.expand(&replies.bytes, out);
    }

    /// Runs one command at once, and returns the bulk string of its reply.
    fn call(&mut self, op: Op, table: Table, key: &[u8], value: Option<&[u8]>) -> Option<&[u8]> {
        self.flush();
        self.encode(op, table, key, value);
        self.replies.bytes.clear();
        self.replies.ends.clear();
        self.replies.spent = 0;
        self.keyspace.apply(&self.commands, &context(), Some(&mut self.replies));
        self.commands.clear();
        if self.replies.bytes.starts_with(b"!") {
            self.keyspace.expand(&std::mem::take(&mut self.replies.bytes), &mut self.replies.bytes);
        }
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

/// Whether `SET` would refuse the value.
fn needs_chunks(value: &[u8]) -> bool {
    VALUE_BYTES_MAX < value.len() || blob::is_reference(value)
}

pub(super) fn is_on_models(op: Op) -> bool {
    op.group() == quorate_resp::command::Group::Model || op == Op::Del
}

/// The context for commands on the records. There is no memory limit, and the keyspace gets its time from
/// `advance`.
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

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_store::{HashKey, Options};

    #[test]
    fn a_value_that_looks_like_a_reference_is_kept() {
        let mut records = Records::new(Keyspace::new(Options {
            group: quorate_core::base::GROUP_ONE,
            key: HashKey([7; 16]),
            bucket_bits: 4,
        }));
        let value = [blob::Reference::encode([]), b"more".into()].concat();
        records.put(Table::Chunks, b"k", Some(&value));
        assert_eq!(records.swap(Table::Chunks, b"k", Some(&value[..17])), Some(&value[..]));
        assert_eq!(records.get(Table::Chunks, b"k"), Some(&value[..17]));
    }
}
