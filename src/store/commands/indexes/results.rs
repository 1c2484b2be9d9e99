//! Loads the results of `FT.SEARCH` and `FT.AGGREGATE`, and writes them in the shapes that Redis has for RESP2 and RESP3.
//!
//! In JSON, a `SORTABLE` field is sorted by the first element of an array, and a null is missing. Any other field is sorted by the JSON
//! text of an array, which is above all numbers, and a null is the lowest value.
//!
//! A result has its distances first, then its sort field, then the rest. `RETURN` and `LOAD` give numeric fields and JSON numbers with 12
//! significant digits unless they are integers, JSON booleans as `1` and `0`, and a JSON null as nil. A whole document is returned as
//! stored.

use super::Budget;
use super::arguments::{Parsed, limit, number_text, quoted, short_number_text};
use super::cost::Meter;
use super::dictionary::Term;
use super::document::{Document, First, Terms, Value};
use super::evaluate::Evaluator;
use super::expression::Cell;
use super::query::Query;
use super::request::{Origin, Page};
use super::source::Source;
use super::text::lowercase;
use crate::commands::reply::Reply;
use crate::commands::views::json::{self, Json, Path};
use crate::error::Outcome;
use crate::table::record::Record;
use quorate_core::limits::REPLY_BYTES_MAX;
use std::cell::OnceCell;

/// The state that is needed to read the results of a search.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub evaluator: Evaluator<'a>,
    pub meter: &'a Meter,
}

pub(super) enum Loaded<'a> {
    /// The value of a hash's field as it is stored, which may be a reference to a large value.
    Stored(&'a [u8]),
    Cell(Cell),
}

impl Loaded<'_> {
    pub fn size(&self) -> usize {
        match self {
            Loaded::Stored(bytes) => bytes.len(),
            Loaded::Cell(cell) => cell.size(),
        }
    }
}

/// Names and values.
pub(super) type Pairs<'a> = Vec<(&'a [u8], Loaded<'a>)>;

/// The form in which a `SORTABLE` text is sorted and grouped. Converting to upper case first makes `ß` equal
/// to `ss`, as in Unicode's case folding.
pub(super) fn fold_case(text: &[u8], is_legacy: bool) -> Term {
    match std::str::from_utf8(text) {
        Ok(text) if !text.is_ascii() && !is_legacy => {
            // Leave the dotless i alone, because its upper case is that of the ordinary i.
            let parts: Vec<String> = text.split('ı').map(str::to_uppercase).collect();
            lowercase(parts.join("ı").as_bytes()).into()
        }
        _ => lowercase(text).into(),
    }
}

/// A document among the results. Its record is read only if the index lacks a value.
pub(super) struct Found<'a> {
    pub context: Context<'a>,
    slot: u32,
    pub document: &'a Document,
    source: OnceCell<Option<Source<'a>>>,
    /// Holds the private copy of a cold record (one that is only on disk) that should not enter the cache.
    copy: &'a OnceCell<Record>,
}

impl<'a> Found<'a> {
    pub fn new(context: Context<'a>, slot: u32, copy: &'a OnceCell<Record>) -> Found<'a> {
        let document = context.evaluator.index.document(slot).expect("a hit has a document");
        Found { context, slot, document, source: OnceCell::new(), copy }
    }

    fn source(&self) -> Option<&Source<'a>> {
        let (Context { evaluator, meter }, key) = (self.context, &self.document.key);
        let read = || {
            let table = evaluator.table;
            let record = table.peek(table.place(key), key)?;
            let copy = evaluator.copy_of(record).map(|copy| self.copy.get_or_init(|| copy));
            let record = copy.unwrap_or_else(|| table.load(record));
            let parsed = json::document_bytes(table, record);
            meter.allow_for(parsed);
            meter.add(200 + 10 * parsed);
            Source::of(table, record, &evaluator.index.schema, self.document.valid_until())
        };
        self.source.get_or_init(read).as_ref()
    }

    pub fn score(&self) -> f64 {
        self.context.evaluator.score(self.slot, &mut Budget::unlimited()).unwrap_or(0.0)
    }

    /// The first value of a field, as the index has it.
    pub fn indexed(&self, field: usize) -> Option<Cell> {
        match self.document.value(field) {
            Value::Missing | Value::Null => Some(Cell::Missing),
            Value::Numbers(_)
                if matches!(
                    self.context.evaluator.index.schema.fields[field].kind,
                    super::schema::FieldKind::Geo
                ) =>
            {
                None
            }
            Value::Numbers(numbers) => Some(Cell::of(numbers.at(0))),
            Value::Terms(terms) => self
                .context
                .evaluator
                .first(self.document, field, terms, &mut Budget::unlimited())
                .map(Cell::Text),
            Value::Vector => None,
        }
    }

    /// Whether loading a field would give the value that the index has. For JSON, the index cannot
    /// distinguish arrays, booleans and nulls.
    pub fn is_indexed_as_stored(&self, field: usize) -> bool {
        let Evaluator { index, query, .. } = self.context.evaluator;
        match self.document.value(field) {
            Value::Terms(Terms { first: First::InRecord, is_plain: true, .. }) => true,
            Value::Terms(terms @ Terms { is_plain: true, .. }) => {
                query.is_legacy()
                    || !matches!(index.columns.first(field, terms).as_deref(), Some(b"true" | b"false"))
            }
            _ => !query.is_legacy() && !index.schema.is_json,
        }
    }

    pub fn get(&self, origin: &Origin) -> Parsed<Loaded<'a>> {
        let Context { evaluator, meter, .. } = self.context;
        let Evaluator { index, query, .. } = evaluator;
        meter.charge(50)?;
        Ok(Loaded::Cell(match origin {
            Origin::Stage => Cell::Missing,
            Origin::Key => Cell::Text(self.document.key.clone()),
            Origin::Score => Cell::of(self.score()),
            Origin::Distance(probe) => {
                meter.charge(query.probes[*probe].work())?;
                let distance = evaluator.distance(*probe, self.slot, &mut Budget::unlimited());
                distance.map_or(Cell::Missing, Cell::of)
            }
            Origin::SortKey(field) => match self.indexed(*field) {
                Some(Cell::Text(text)) if index.schema.ignores_case(*field, query.is_legacy()) => {
                    meter.charge(8 * text.len())?;
                    Cell::Text(fold_case(&text, query.is_legacy()))
                }
                cell => cell.unwrap_or(Cell::Missing),
            },
            Origin::Field(field) => match self.is_indexed_as_stored(*field).then(|| self.indexed(*field)) {
                Some(Some(cell)) => cell,
                _ => {
                    let attribute = &index.schema.fields[*field].attribute;
                    return self.fetch(&attribute.identifier, attribute.path.as_ref());
                }
            },
            Origin::Other(identifier, path) => return self.fetch(identifier, path.as_ref()),
        }))
    }

    /// Reads a value from the document's record: the hash field `identifier`, or the first JSON value at
    /// `path`.
    fn fetch(&self, identifier: &[u8], path: Option<&Path>) -> Parsed<Loaded<'a>> {
        let (meter, missing) = (self.context.meter, Loaded::Cell(Cell::Missing));
        meter.charge(identifier.len())?;
        let selected = match (self.source(), path) {
            (Some(Source::Hash(hash, _)), _) => {
                return Ok(hash.get(identifier).map_or(missing, Loaded::Stored));
            }
            (Some(Source::Json(root)), Some(path)) => self.select(root, path, identifier)?,
            _ => Vec::new(),
        };
        let Some(value) = selected.first() else { return Ok(missing) };
        let cell = match (value, value.as_f64(), self.context.evaluator.query.is_legacy()) {
            (Json::String(text), ..) => Cell::Text(text.as_bytes().into()),
            (Json::Null, _, true) => Cell::Missing,
            (Json::Null, _, false) => Cell::Nil,
            (Json::Bool(value), _, false) => Cell::of(u8::from(*value).into()),
            (_, Some(number), false) => Cell::of(number),
            _ => Cell::Text(value.to_text().as_bytes().into()),
        };
        meter.charge(8 * cell.size()).map(|()| Loaded::Cell(cell))
    }

    fn select<'j>(&self, root: &'j Json, path: &Path, text: &[u8]) -> Parsed<Vec<&'j Json>> {
        let mut visits = 0;
        let selected = path.select_counted(root, &mut visits);
        self.context.meter.charge(32 * visits)?;
        selected.or_else(|| (!self.context.meter.has_limit()).then(Vec::new)).ok_or_else(|| {
            let (path, key) = (quoted(text), quoted(&self.document.key));
            limit(format_args!(
                "the path {path} passed its limit after {visits} visits in {key}; use a simpler path"
            ))
        })
    }

    /// Like `merge_all`, but it merges only with the row's first `named` values. A hash can be larger than
    /// the memory, so this stops at a size that makes the reply fail anyway.
    fn add_all(&self, pairs: &mut Pairs<'a>, named: usize, is_replaced: impl Fn(usize) -> bool) -> Outcome {
        /// RESP adds at least this much to a name and a value.
        const FRAMING_BYTES: usize = 12;
        let mut bytes = 0;
        let mut add = |name: &'a [u8], value: Loaded<'a>| {
            match pairs[..named].iter().position(|(other, _)| *other == name) {
                Some(at) if is_replaced(at) => pairs[at].1 = value,
                Some(_) => {}
                None => {
                    bytes += name.len() + value.size() + FRAMING_BYTES;
                    pairs.push((name, value));
                }
            }
            bytes <= REPLY_BYTES_MAX
        };
        match self.source() {
            Some(Source::Hash(hash, _)) => {
                self.context.meter.charge(4 * named * hash.len())?;
                hash.iter().all(|(name, value)| add(name, Loaded::Stored(value)));
            }
            Some(Source::Json(root)) => {
                self.context.meter.charge(4 * named)?;
                add(b"$", Loaded::Cell(Cell::Text(root.to_text().as_bytes().into())));
            }
            None => {}
        }
        Ok(())
    }

    /// Adds the whole document to a row. A field that the row already has keeps its position, and
    /// `is_replaced` decides whether it gets the document's value.
    pub fn merge_all(&self, pairs: &mut Pairs<'a>, is_replaced: impl Fn(usize) -> bool) -> Outcome {
        self.add_all(pairs, pairs.len(), is_replaced)
    }
}

/// Collects a row's values. Many columns can name one long value, so this stops at a size that makes the
/// reply fail anyway.
pub(super) fn collect_pairs<'a>(
    values: impl Iterator<Item = (&'a [u8], Parsed<Loaded<'a>>)>,
) -> Parsed<Pairs<'a>> {
    let (mut pairs, mut bytes) = (Vec::new(), 0);
    for (name, value) in values {
        let value = value?;
        bytes += value.size();
        pairs.push((name, value));
        if REPLY_BYTES_MAX < bytes {
            break;
        }
    }
    Ok(pairs)
}

/// Writes a reply with `rows` results, each of which is `width` elements in RESP2. `row` writes one.
pub(super) fn write_results(
    reply: &mut Reply<'_>,
    total: usize,
    (rows, width): (usize, usize),
    mut row: impl FnMut(&mut Reply<'_>, usize) -> Outcome,
) -> Outcome {
    if reply.is_resp3() {
        reply.map(5);
        reply.simple("attributes");
        reply.array(0);
        reply.simple("format");
        reply.simple("STRING");
        reply.simple("results");
        reply.array(rows);
    } else {
        reply.array(1 + rows * width);
        reply.count(total);
    }
    for position in 0..rows {
        if reply.is_too_long() {
            return Ok(());
        }
        row(reply, position)?;
    }
    if reply.is_resp3() {
        reply.simple("total_results");
        reply.count(total);
        reply.simple("warning");
        reply.array(0);
    }
    Ok(())
}

pub(super) fn write_row(
    reply: &mut Reply<'_>,
    query: &Query,
    key: Option<&[u8]>,
    score: Option<f64>,
    pairs: Option<Pairs<'_>>,
) {
    let label = |reply: &mut Reply<'_>, label: &str| {
        if reply.is_resp3() {
            reply.simple(label);
        }
    };
    if reply.is_resp3() {
        reply.map(
            1 + usize::from(key.is_some()) + usize::from(score.is_some()) + usize::from(pairs.is_some()),
        );
    }
    if let Some(key) = key {
        label(reply, "id");
        reply.bulk(key);
    }
    if let Some(score) = score {
        label(reply, "score");
        reply.double(score);
    }
    if let Some(mut pairs) = pairs {
        pairs.retain(|(_, value)| !matches!(value, Loaded::Cell(Cell::Missing)));
        label(reply, "extra_attributes");
        reply.map(pairs.len());
        for (name, value) in pairs {
            reply.bulk(name);
            match value {
                Loaded::Stored(stored) => reply.value(stored),
                Loaded::Cell(cell) => write_cell(reply, query, &cell),
            }
        }
    }
    if reply.is_resp3() {
        reply.simple("values");
        reply.array(0);
    }
}

fn write_cell(reply: &mut Reply<'_>, query: &Query, cell: &Cell) {
    match cell {
        Cell::Text(text) => reply.bulk(text),
        Cell::Number(number) if query.is_legacy() => reply.bulk(number_text(*number).as_bytes()),
        Cell::Number(number) => reply.bulk(short_number_text(*number).as_bytes()),
        Cell::List(cells) => {
            reply.array(cells.len());
            reply.each(cells.iter(), |reply, cell| write_cell(reply, query, cell));
        }
        Cell::Nil | Cell::Missing => reply.null(),
    }
}

/// The reply to `FT.SEARCH`.
pub(super) fn write_page(
    reply: &mut Reply<'_>,
    context: Context<'_>,
    page: &Page,
    (total, slots): (usize, &[u32]),
) -> Outcome {
    let slots = page.of(slots);
    write_results(reply, total, (slots.len(), page.width()), |reply, position| {
        let copy = OnceCell::new();
        let found = Found::new(context, slots[position], &copy);
        let pairs = page.has_content.then(|| page.content(&found)).transpose()?;
        write_row(
            reply,
            context.evaluator.query,
            Some(&found.document.key),
            page.has_scores.then(|| found.score()),
            pairs,
        );
        Ok(())
    })
}

impl Page {
    /// The ordered matches that are on this page.
    pub fn of<'s>(&self, slots: &'s [u32]) -> &'s [u32] {
        &slots[self.offset.min(slots.len())..slots.len().min(self.offset + self.count)]
    }

    /// The number of elements of each result in RESP2.
    pub fn width(&self) -> usize {
        1 + usize::from(self.has_scores) + usize::from(self.has_content)
    }

    pub fn content<'a>(&'a self, found: &Found<'a>) -> Parsed<Pairs<'a>> {
        let mut pairs =
            collect_pairs(self.columns.iter().map(|column| (&column.name[..], found.get(&column.origin))))?;
        if self.loads_all && found.context.evaluator.query.is_legacy() {
            found.add_all(&mut pairs, 0, |_| false)?;
        } else if self.loads_all {
            found.merge_all(&mut pairs, |at| !matches!(self.columns[at].origin, Origin::Distance(_)))?;
        }
        Ok(pairs)
    }
}
