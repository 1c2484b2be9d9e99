//! [`KeyValue`]: the default state machine, a map from strings to JSON values. A command that is none of its operations is only logged.

use super::guest::Guest;
use super::records::{Records, Table};
use quorate_core::base::level;
use quorate_core::limits::{BATCH_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_core::machine::{Context, Replies};
use serde::Deserialize;
use serde_json::Value;
use std::borrow::Cow;

const NULL: &[u8] = b"null";

#[derive(Deserialize)]
struct Command<'a> {
    op: Operation,
    #[serde(borrow)]
    key: Cow<'a, str>,
    #[serde(default)]
    value: Value,
    #[serde(default)]
    expected: Value,
}

/// A command whose key and value are strings without escapes. It is the common case, and needs no allocation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PlainCommand<'a> {
    op: Operation,
    key: &'a str,
    value: &'a str,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Get,
    Set,
    Delete,
    Cas,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Query {
    Key(String),
    Object { key: String },
}

/// Values are stored in one canonical encoding, so equal values have equal bytes.
#[derive(Default)]
pub(super) struct KeyValue {
    /// A reused buffer for encoding a value.
    value: Vec<u8>,
}

impl KeyValue {
    /// Encodes a value. Returns `None` for null, which is the value of an absent key.
    fn encode(&mut self, value: &Value) -> Option<&[u8]> {
        self.value.clear();
        serde_json::to_writer(&mut self.value, value).expect("a JSON value can be encoded");
        (!value.is_null()).then_some(&self.value)
    }

    /// Runs a command, and returns its reply, or `None` for null. `is_awaited` is set if a caller on this
    /// node waits for the reply, and `level` is the feature level.
    fn execute<'r>(
        &mut self,
        records: &'r mut Records,
        command: &[u8],
        is_awaited: bool,
        level: u64,
    ) -> Option<&'r [u8]> {
        // Serde would also read a command from an array.
        if !command.trim_ascii_start().starts_with(b"{") {
            return None;
        }
        if let Ok(PlainCommand { op: Operation::Set, key, value }) = serde_json::from_slice(command)
            && key.len() <= BATCH_BYTES_MAX
        {
            self.value.clear();
            [b"\"", value.as_bytes(), b"\""].iter().for_each(|part| self.value.extend_from_slice(part));
            return write(records, key.as_bytes(), Some(&self.value), is_awaited);
        }
        let Command { op, key, value, expected } = serde_json::from_slice(command).ok()?;
        let key = key.as_bytes();
        if BATCH_BYTES_MAX < key.len() {
            return Some(br#"{"error":"the key is above 1 MiB; choose a shorter one"}"#);
        }
        if matches!(op, Operation::Cas) && records.get(Table::Keys, key) != self.encode(&expected) {
            return Some(b"false");
        }
        let value = if matches!(op, Operation::Set | Operation::Cas) { self.encode(&value) } else { None };
        match op {
            // The command's size limit does not bound the value, because a number such as 1e15 grows when it
            // is encoded.
            _ if level < level::V4 && value.is_some_and(|value| VALUE_BYTES_MAX < value.len()) => {
                Some(br#"{"error":"the encoded value is above 2 MiB; split it"}"#)
            }
            Operation::Get => records.get(Table::Keys, key),
            Operation::Set | Operation::Delete => write(records, key, value, is_awaited),
            Operation::Cas => {
                records.put(Table::Keys, key, value);
                Some(b"true")
            }
        }
    }
}

/// Sets or deletes a key. Returns the previous value if a caller waits for it.
fn write<'r>(
    records: &'r mut Records,
    key: &[u8],
    value: Option<&[u8]>,
    is_awaited: bool,
) -> Option<&'r [u8]> {
    if is_awaited {
        return records.swap(Table::Keys, key, value);
    }
    records.put(Table::Keys, key, value);
    None
}

impl Guest for KeyValue {
    fn apply(
        &mut self,
        records: &mut Records,
        command: &[u8],
        context: &Context,
        replies: Option<&mut Replies>,
    ) {
        let reply = self.execute(records, command, replies.is_some(), context.level);
        if let Some(replies) = replies {
            replies.bytes.extend_from_slice(reply.unwrap_or(NULL));
        }
    }

    fn query(&mut self, records: &mut Records, query: &[u8], replies: &mut Replies) {
        let is_json = matches!(query.trim_ascii_start().first(), Some(b'"' | b'{'));
        let value = match is_json.then(|| serde_json::from_slice(query).ok()).flatten() {
            Some(Query::Key(key) | Query::Object { key }) => records.get(Table::Keys, key.as_bytes()),
            None => records.get(Table::Keys, query),
        };
        replies.bytes.extend_from_slice(value.unwrap_or(NULL));
    }
}
