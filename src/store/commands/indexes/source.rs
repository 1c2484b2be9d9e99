//! [`Source`]: reads the parts of a hash or a JSON document, for an index or for a reply.

use super::arguments::{parse_number, quoted};
use super::dictionary::Term;
use super::document::Fingerprint;
use super::elements::Vector;
use super::excess::{Allowance, INDEXED_BYTES_MAX};
use super::schema::{Field, FieldKind, Schema};
use super::text::{without_controls, words};
use crate::commands::views::blob;
use crate::commands::views::hash::Hash;
use crate::commands::views::json::{self, Json};
use crate::table::Table;
use crate::table::chunks::chunk_key;
use crate::table::collection::{Key, Reader};
use crate::table::record::{Kind, Record, View};
use quorate_core::base::{Stamp, level};
use quorate_resp::blob::Reference;
use std::borrow::Cow;

/// A pseudo-word between the strings of a JSON array, so that a phrase cannot span two of them.
pub(super) const GAP: &[u8] = b"\0";

pub(super) enum Source<'a> {
    Hash(Hash<'a>, &'a Table),
    Json(Json),
}

/// A document's value for one field of an index.
pub(crate) enum Input {
    Missing,
    /// A JSON null or an array without values, which `INDEXMISSING` counts as present.
    Null,
    /// At least one string. `is_plain` says that the first is not an element of an array.
    Strings {
        strings: Vec<Term>,
        is_plain: bool,
    },
    Numbers(Vec<f64>),
    Vector(Vector),
}

/// One input for each field.
pub(super) type Inputs = Vec<(Input, Option<SortKey>)>;

/// The JSON values whose sort key differs from their indexed value. Redis sorts a field without `SORTABLE` by
/// the value that `RETURN` would give.
pub(crate) enum SortKey {
    Null,
    /// An array, which is sorted by its JSON text.
    Array,
}

impl SortKey {
    fn of(field: &Field, selected: &[&Json]) -> Option<SortKey> {
        match selected.first()? {
            _ if field.is_legacy || field.has("SORTABLE") || matches!(field.kind, FieldKind::Vector(_)) => {
                None
            }
            Json::Null => Some(SortKey::Null),
            Json::Array(_) => Some(SortKey::Array),
            _ => None,
        }
    }
}

/// Why a document cannot be indexed.
pub(super) struct Invalid {
    pub field: Option<usize>,
    pub reason: String,
}

impl<'a> Source<'a> {
    /// The record as it is seen at `now`. `None` if it is not of the schema's type.
    pub fn of(table: &'a Table, record: &'a Record, schema: &Schema, now: Stamp) -> Option<Source<'a>> {
        if schema.is_json {
            json::document(table, record).map(Source::Json)
        } else {
            Hash::of(table, record, now).map(|hash| Source::Hash(hash, table))
        }
    }

    /// One input for each field, or why the document cannot be indexed.
    pub fn inputs(&self, schema: &Schema, allowance: &mut Allowance) -> Result<Inputs, Invalid> {
        let input = |(at, field): (usize, &Field)| {
            self.input(field, allowance).map_err(|cause| Invalid {
                field: Some(at),
                reason: format!("field {}: {cause}", quoted(&field.attribute.name)),
            })
        };
        schema.fields.iter().enumerate().map(input).collect()
    }

    pub fn input(
        &self,
        field: &Field,
        allowance: &mut Allowance,
    ) -> Result<(Input, Option<SortKey>), String> {
        match self {
            Source::Hash(hash, table) => match hash.get(&field.attribute.identifier) {
                Some(stored) => Ok((from_hash(field, table, stored, allowance)?, None)),
                None => Ok((Input::Missing, None)),
            },
            Source::Json(root) => {
                let selected = select(field, root, allowance)?;
                allowance.charge_json(&selected)?;
                let input = match from_json(field, &selected)? {
                    Input::Missing
                        if !selected.is_empty() && !field.is_legacy && field.has("INDEXMISSING") =>
                    {
                        Input::Null
                    }
                    input => input,
                };
                Ok((input, SortKey::of(field, &selected)))
            }
        }
    }
}

/// A hash of a record's value. It is equal for equal documents, whether they are in memory or on disk. `None`
/// for a document with large values, pages or deadlines of fields.
pub(super) fn fingerprint(record: &Record) -> Option<Fingerprint> {
    let is_whole = match record.cached_view() {
        None => true,
        Some(View::Hash(fields) | View::Object(_, fields)) => fields.reference_count() == 0,
        Some(_) => record.is_long(),
    };
    let mut fingerprint: Fingerprint = *is_whole.then(|| record.value_digest())?.0.first_chunk()?;
    // Include the kind, because a hash and a JSON document may have equal bytes. The high bit keeps a
    // fingerprint from being all zeros.
    fingerprint[0] = record.kind() | 0x80;
    Some(fingerprint)
}

/// The records that must be fetched from disk before a document can be read.
pub(super) fn cold_parts<'t>(table: &'t Table, record: &'t Record, schema: &Schema) -> Vec<&'t Record> {
    let chunks = |reference: Reference<'t>| {
        let keys = reference.parts().map(|part| chunk_key(part.chunk));
        keys.filter_map(|key| table.peek(table.place(&key), &key))
    };
    let names = schema.fields.iter().map(|field| &field.attribute.identifier[..]);
    let mut parts = match record.cached_view() {
        _ if !schema.takes(record) => Vec::new(),
        None => vec![record],
        Some(View::Object(Kind::Json, fields)) => fields.references().flat_map(chunks).collect(),
        Some(View::Hash(fields)) if 0 < fields.reference_count() => {
            let large = names.filter_map(|name| Reference::parse(fields.get(table.field_mark(name), name)?));
            large.filter(|reference| reference.len() <= INDEXED_BYTES_MAX).flat_map(chunks).collect()
        }
        Some(View::Collection(collection)) if 0 < collection.page_bytes() => {
            let tree = Reader::new(table, collection).tree(0);
            names.filter_map(|name| Some(tree.page_at(tree.ranks_near(Key::hashed(name)).start)?.0)).collect()
        }
        Some(_) => Vec::new(),
    };
    parts.retain(|part| part.is_cold());
    parts
}

/// The values that a field's path selects. All fields of a document share one limit on visits. In an index
/// with the rules of level 3, each field has its own limit, and counts as missing if it exceeds that.
fn select<'j>(field: &Field, root: &'j Json, allowance: &mut Allowance) -> Result<Vec<&'j Json>, String> {
    let Some(path) = &field.attribute.path else { return Ok(Vec::new()) };
    if field.is_legacy {
        return Ok(path.select_counted(root, &mut 0).unwrap_or_default());
    }
    let selected = path.select_counted(root, &mut allowance.visits);
    selected.ok_or_else(|| allowance.refuse("the paths of the index visit too many values".into()))
}

/// The selected values, with each array replaced by its elements.
pub(super) fn flattened<'j>(selected: &[&'j Json]) -> impl Iterator<Item = &'j Json> {
    selected.iter().flat_map(|value| value.as_array().unwrap_or(std::slice::from_ref(*value)))
}

pub(crate) fn from_hash(
    field: &Field,
    table: &Table,
    stored: &[u8],
    allowance: &mut Allowance,
) -> Result<Input, String> {
    let value = blob::Value::of(stored, level::V3);
    allowance.charge(value.len())?;
    let value = match value {
        blob::Value::Inline(bytes) => Cow::Borrowed(bytes),
        blob::Value::Large(_) => Cow::Owned(value.chunks(table).collect::<Vec<_>>().concat()),
    };
    match field.kind {
        FieldKind::Tag { .. } | FieldKind::Text { .. } => {
            Ok(Input::Strings { strings: vec![value.into()], is_plain: true })
        }
        FieldKind::Numeric => {
            match parse_number(&value).filter(|number| field.is_legacy || is_in_range(*number, &value)) {
                Some(number) => Ok(Input::Numbers(vec![number])),
                None => Err(format!("{} is not a number", quoted(&value))),
            }
        }
        FieldKind::Geo => super::geo::parse(&value).map(|point| Input::Numbers(point.into())),
        FieldKind::Vector(options) => options.decode(&value).map(Input::Vector),
    }
}

/// Redis refuses a number that overflows to infinity or underflows to zero.
fn is_in_range(number: f64, text: &[u8]) -> bool {
    let mut mantissa = text.iter().take_while(|byte| !matches!(byte, b'e' | b'E'));
    (number.is_finite() && number != 0.0) || !mantissa.any(|byte| matches!(byte, b'1'..=b'9'))
}

fn from_json(field: &Field, selected: &[&Json]) -> Result<Input, String> {
    let mut values = Vec::from_iter(flattened(selected));
    let is_vector = matches!(field.kind, FieldKind::Vector(_));
    values.retain(|value| !matches!(value, Json::Null) || (is_vector && !matches!(selected, [Json::Null])));
    let numbers = || values.iter().map(|value| value.as_f64().ok_or("a value is not a number"));
    match field.kind {
        FieldKind::Vector(options) if !field.is_legacy => match selected {
            [] | [Json::Null] => Ok(Input::Missing),
            [Json::Array(_)] if options.is_double => {
                options.accept_doubles(numbers().collect::<Result<_, _>>()?).map(Input::Vector)
            }
            [Json::Array(_)] => {
                let elements = numbers().map(|number| options.element_of(number?));
                options.accept(elements.collect::<Result<_, _>>()?).map(Input::Vector)
            }
            _ => Err("the value is not an array of numbers".into()),
        },
        _ if values.is_empty() => Ok(Input::Missing),
        FieldKind::Geo => {
            let points = values
                .iter()
                .map(|value| super::geo::parse(value.as_str().ok_or("a value is not a string")?.as_bytes()));
            Ok(Input::Numbers(points.collect::<Result<Vec<_>, _>>()?.concat()))
        }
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
            let strings = strings.map(|string| string.map(Term::from)).collect::<Result<_, _>>()?;
            Ok(Input::Strings { strings, is_plain })
        }
    }
}

/// Splits the strings of a field into tags or words.
pub(super) fn for_each_term(field: &Field, strings: &[Term], mut add: impl FnMut(&[u8])) {
    for (position, string) in strings.iter().enumerate() {
        if let FieldKind::Tag { separator } = field.kind {
            string.split(|byte| Some(*byte) == separator).for_each(|tag| add(&field.normalize_tag(tag)));
        } else {
            if 0 < position {
                add(GAP);
            }
            let text = if field.is_legacy { Cow::Borrowed(&**string) } else { without_controls(string) };
            words(&text).chain(string.is_empty().then(Vec::new)).for_each(|word| add(&word));
        }
    }
}
