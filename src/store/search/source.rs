//! [`Source`]: reads the parts of a hash or a JSON document, for an index or for a reply.

use super::arguments::{parse_number, quoted};
use super::schema::{Field, FieldKind, Schema};
use super::text::words;
use crate::blob;
use crate::hashes::Hash;
use crate::json::{self, Json};
use crate::record::Record;
use crate::table::Table;
use quorate_core::base::level;
use std::borrow::Cow;

/// A document is indexed in one step, so the bytes of its indexed values are limited.
pub(super) const INDEXED_BYTES_MAX: usize = 4 << 20;
/// Stands between the strings of a JSON array, so that a phrase cannot span two of them.
const GAP: &[u8] = b"\0";

pub(super) enum Source<'a> {
    Hash(Hash<'a>, &'a Table),
    Json(Json),
}

/// What a document gives one field of an index.
pub(super) enum Input {
    Missing,
    /// `first` is the first string as it was written. `is_plain` says that it is not an element of an array.
    Terms {
        first: Vec<u8>,
        is_plain: bool,
        terms: Vec<Vec<u8>>,
    },
    Numbers(Vec<f64>),
    Vector(Vec<f32>),
}

impl<'a> Source<'a> {
    /// `None` if the record is not of the schema's type.
    pub fn of(table: &'a Table, record: &'a Record, schema: &Schema) -> Option<Source<'a>> {
        if schema.is_json {
            json::document(table, record).map(Source::Json)
        } else {
            Hash::of(table, record).map(|hash| Source::Hash(hash, table))
        }
    }

    /// One input for each field, or why the document cannot be indexed. Adds the bytes that were read to `bytes`.
    pub fn inputs(&self, schema: &Schema, bytes: &mut usize) -> Result<Vec<Input>, String> {
        let input = |field: &Field| {
            let input = match self {
                Source::Hash(hash, table) => match hash.get(&field.attribute.identifier) {
                    Some(stored) => from_hash(field, table, stored, bytes),
                    None => Ok(Input::Missing),
                },
                Source::Json(root) => {
                    let selected = field.attribute.path.as_ref().map(|path| path.select(root));
                    from_json(field, &selected.unwrap_or_default(), bytes)
                }
            };
            input.map_err(|cause| format!("field {}: {cause}", quoted(&field.attribute.name)))
        };
        schema.fields.iter().map(input).collect()
    }
}

fn charge(bytes: &mut usize, more: usize) -> Result<(), String> {
    if INDEXED_BYTES_MAX < *bytes + more {
        return Err(format!("the indexed values of the document exceed {INDEXED_BYTES_MAX} bytes"));
    }
    *bytes += more;
    Ok(())
}

fn from_hash(field: &Field, table: &Table, stored: &[u8], bytes: &mut usize) -> Result<Input, String> {
    let value = blob::Value::of(stored, level::GROUPS);
    charge(bytes, value.len())?;
    let value = match value {
        blob::Value::Inline(bytes) => Cow::Borrowed(bytes),
        blob::Value::Large(_) => Cow::Owned(value.chunks(table).collect::<Vec<_>>().concat()),
    };
    match field.kind {
        FieldKind::Tag { .. } | FieldKind::Text { .. } => Ok(terms(field, &[&value], true)),
        FieldKind::Numeric => match parse_number(&value) {
            Some(number) => Ok(Input::Numbers(vec![number])),
            None => Err(format!("{} is not a number", quoted(&value))),
        },
        FieldKind::Vector(options) => options.decode(&value).map(Input::Vector),
    }
}

fn from_json(field: &Field, selected: &[&Json], bytes: &mut usize) -> Result<Input, String> {
    let mut values = Vec::new();
    for value in selected {
        match value {
            Json::Array(elements) => values.extend(elements),
            other => values.push(*other),
        }
        charge(&mut bytes.clone(), 4 * values.len())?;
    }
    charge(bytes, values.iter().map(|value| value.as_str().map_or(4, str::len)).sum())?;
    let is_vector = matches!(field.kind, FieldKind::Vector(_));
    values.retain(|value| !matches!(value, Json::Null) || (is_vector && !matches!(selected, [Json::Null])));
    let numbers = || values.iter().map(|value| value.as_f64().ok_or("a value is not a number"));
    match field.kind {
        _ if values.is_empty() => Ok(Input::Missing),
        FieldKind::Numeric => {
            Ok(Input::Numbers(numbers().map(|n| n.map(|n| n + 0.0)).collect::<Result<_, _>>()?))
        }
        FieldKind::Vector(options) => options
            .accept(numbers().map(|n| n.map(|n| n as f32)).collect::<Result<_, _>>()?)
            .map(Input::Vector),
        FieldKind::Tag { .. } | FieldKind::Text { .. } => {
            let strings = values.iter().map(|value| match (value, field.kind) {
                (Json::String(text), _) => Ok(text.as_bytes()),
                (Json::Bool(true), FieldKind::Tag { .. }) => Ok(&b"true"[..]),
                (Json::Bool(false), FieldKind::Tag { .. }) => Ok(&b"false"[..]),
                _ => Err("a value is not a string"),
            });
            let is_plain = matches!(selected.first(), Some(Json::String(_) | Json::Bool(_)));
            Ok(terms(field, &strings.collect::<Result<Vec<_>, _>>()?, is_plain))
        }
    }
}

/// `strings` is not empty.
fn terms(field: &Field, strings: &[&[u8]], is_plain: bool) -> Input {
    let mut terms = Vec::new();
    for (position, string) in strings.iter().enumerate() {
        if let FieldKind::Tag { separator } = field.kind {
            terms.extend(string.split(|byte| Some(*byte) == separator).map(|tag| field.normalize_tag(tag)));
        } else {
            terms.extend((0 < position).then(|| GAP.to_vec()));
            terms.extend(words(string).chain(string.is_empty().then(Vec::new)));
        }
    }
    Input::Terms { first: strings[0].to_vec(), is_plain, terms }
}
