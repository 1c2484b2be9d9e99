//! JSON documents and their paths.
//!
//! - `value`, `members`, `sparse`: a parsed document.
//! - `need`: the parts of a document that paths lead to. `excerpt` parses only those, and `scan` skips the rest.
//! - `path`, `parser`, `level3`, `ambiguous`: paths. `select`, `filter`: their evaluation.
//!
//! A document is a record of `Kind::Json` with one field, which holds its compact text in square brackets, in
//! chunks if it is large. With the brackets it is the reply to `JSON.GET key $`, so reading a whole document
//! parses nothing.

mod ambiguous;
pub(crate) mod excerpt;
mod filter;
pub(crate) mod level3;
pub(crate) mod members;
pub(crate) mod need;
pub(crate) mod parser;
pub(crate) mod path;
pub(crate) mod scan;
pub(crate) mod select;
mod sparse;
pub(crate) mod value;

pub(crate) use path::Path;
pub(crate) use select::VISITS_MAX;
pub(crate) use value::Json;

use super::blob::Value;
use crate::error::CommandError;
use crate::table::Table;
use crate::table::fields::Fields;
use crate::table::record::{Kind, Record, View};
use excerpt::Excerpt;
use quorate_core::base::level;
use scan::Scan;
use std::borrow::Cow;

pub(crate) const FIELD: &[u8] = b"json";

/// The document that a record holds, if it holds one.
pub(crate) fn document(table: &Table, record: &Record) -> Option<Json> {
    let View::Object(Kind::Json, fields) = record.view() else { return None };
    parse_bracketed(&joined(table, stored_in(table, fields))).ok()
}

/// Like [`document`], with only the parts that these paths look at.
pub(crate) fn excerpt<'p>(
    table: &Table,
    record: &Record,
    paths: impl Iterator<Item = &'p Path>,
) -> Option<Excerpt> {
    let View::Object(Kind::Json, fields) = record.view() else { return None };
    Excerpt::of_paths(Scan::of(table, stored_in(table, fields)), paths)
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

pub(crate) fn stored_in<'a>(table: &Table, fields: &'a Fields) -> Value<'a> {
    Value::of(fields.get(table.field_mark(FIELD), FIELD).unwrap_or_default(), level::V3)
}

pub(crate) fn parse_bracketed(text: &[u8]) -> Result<Json, CommandError> {
    Json::parse(text.get(1..text.len().saturating_sub(1)).unwrap_or_default())
}

pub(crate) fn joined<'a>(table: &'a Table, value: Value<'a>) -> Cow<'a, [u8]> {
    match value {
        Value::Inline(bytes) => bytes.into(),
        Value::Large(_) => value.chunks(table).collect::<Vec<_>>().concat().into(),
    }
}
