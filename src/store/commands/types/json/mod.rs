//! JSON documents, with the commands and replies of RedisJSON.
//!
//! - `value`, `members`: a parsed document.
//! - `path`, `parser`, `level3`, `ambiguous`: paths. `select`, `filter`: their evaluation.
//! - `read`, `write`, `edit`: the commands. `cost`: their work.
//! - `scan`, `splice`: writes at a path of names and indexes, which edit the stored text.
//!
//! A document is a record of `Kind::Json` with one field, which holds its compact text in square brackets, in chunks if it is large.
//! With the brackets it is the reply to `JSON.GET key $`, so reading a whole document parses nothing.

mod ambiguous;
mod cost;
mod edit;
mod filter;
mod level3;
#[cfg(test)]
mod level_tests;
mod members;
mod parser;
mod path;
mod read;
mod scan;
mod select;
mod splice;
#[cfg(test)]
mod splice_tests;
#[cfg(test)]
mod tests;
mod value;
mod write;

pub(crate) use cost::Indexing;
pub(crate) use path::Path;
pub(crate) use select::VISITS_MAX;
pub(crate) use value::Json;
pub(crate) use write::{normalize, put_text, sums_text};

use super::blob::Value;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::table::Table;
use crate::table::fields::Fields;
use crate::table::record::{Kind, Record, View};
use cost::Cost;
use parser::Dialect;
use quorate_core::base::level;
use quorate_core::limits::MIB;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use std::borrow::Cow;

/// The size limit of a document, because every replica parses a whole document in one step. Changing it needs
/// a new feature level.
const DOCUMENT_BYTES_MAX: usize = 16 * MIB;
const FIELD: &[u8] = b"json";

pub(crate) fn run(
    state: &mut State,
    op: Op,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    indexing: Indexing,
) -> Outcome {
    let mut cost = Cost::new(state.level, indexing);
    if op.is_read() {
        let outcome = read::run(state, op, args, reply, &mut cost);
        reply.looked_at(cost.looks());
        return outcome;
    }
    work::admit_metered(state)?;
    let outcome = write::run(state, op, args, reply, &mut cost);
    state.entry.work += cost.work();
    outcome
}

/// The document that a record holds, if it holds one.
pub(crate) fn document(table: &Table, record: &Record) -> Option<Json> {
    let View::Object(Kind::Json, fields) = record.view() else { return None };
    parse_bracketed(&joined(table, stored_in(table, fields))).ok()
}

/// The number of bytes that [`document`] parses.
pub(crate) fn document_bytes(table: &Table, record: &Record) -> usize {
    match record.view() {
        View::Object(Kind::Json, fields) => stored_in(table, fields).len(),
        _ => 0,
    }
}

/// The compact text of a document.
pub(crate) fn text(table: &Table, fields: &Fields) -> Vec<u8> {
    let bracketed = joined(table, stored_in(table, fields));
    bracketed.get(1..bracketed.len().saturating_sub(1)).unwrap_or_default().into()
}

fn stored_in<'a>(table: &Table, fields: &'a Fields) -> Value<'a> {
    Value::of(fields.get(table.field_mark(FIELD), FIELD).unwrap_or_default(), level::GROUPS)
}

/// The text of the document of `key`, in brackets.
fn stored<'s>(state: &'s State, key: &[u8]) -> Result<Option<Value<'s>>, CommandError> {
    Ok(state.look_object(key, Kind::Json)?.map(|fields| stored_in(&state.table, fields)))
}

fn load(state: &State, key: &[u8], cost: &mut Cost) -> Result<Option<Json>, CommandError> {
    stored(state, key)?.map(|text| parse_stored(&state.table, text, cost)).transpose()
}

fn parse_stored(table: &Table, text: Value<'_>, cost: &mut Cost) -> Result<Json, CommandError> {
    let text = joined(table, text);
    cost.add_document(&text)?;
    parse_bracketed(&text)
}

pub(crate) fn parse_bracketed(text: &[u8]) -> Result<Json, CommandError> {
    Json::parse(text.get(1..text.len().saturating_sub(1)).unwrap_or_default())
}

fn joined<'a>(table: &'a Table, value: Value<'a>) -> Cow<'a, [u8]> {
    match value {
        Value::Inline(bytes) => bytes.into(),
        Value::Large(_) => value.chunks(table).collect::<Vec<_>>().concat().into(),
    }
}

/// Parses the optional path in the last argument. The default is the root as a legacy path (one without a
/// leading `$`), which is `.`.
fn last_path(mut args: Args<'_>, op: Op, cost: &mut Cost) -> Result<Path, CommandError> {
    match (args.next(), args.next()) {
        (text, None) if op.is_read() => cost.parse_path(text.unwrap_or(b".")),
        (text, None) => cost.parse_target(text.unwrap_or(b".")),
        _ => Err(CommandError::Arity(op.name().to_ascii_lowercase())),
    }
}

fn no_key() -> CommandError {
    CommandError::text("ERR could not perform this operation on a key that doesn't exist")
}

/// The error for a missing path. `or` is appended to the message, as in " or not an array".
fn no_path(path: &Path, or: &str) -> CommandError {
    CommandError::text(format!("ERR Path '{}' does not exist{or}", path.text))
}
