//! Writes the results of `FT.SEARCH` and `FT.AGGREGATE`, in the shapes that Redis has for RESP2 and RESP3.

use super::Budget;
use super::arguments::number_text;
use super::evaluate::Evaluator;
use super::index::{Document, Value};
use super::request::{Column, Page};
use super::source::Source;
use crate::reply::Reply;
use crate::table::Table;
use quorate_core::limits::REPLY_BYTES_MAX;
use std::borrow::Cow;
use std::cell::OnceCell;

/// Names and values. A borrowed value is as stored, and may refer to a large one.
pub(super) type Pairs<'a> = Vec<(&'a [u8], Cow<'a, [u8]>)>;

/// A document among the results. Its record is read only if the index lacks a value.
pub(super) struct Found<'a> {
    evaluator: Evaluator<'a>,
    table: &'a Table,
    slot: u32,
    pub document: &'a Document,
    source: OnceCell<Option<Source<'a>>>,
}

impl<'a> Found<'a> {
    pub fn new(evaluator: Evaluator<'a>, table: &'a Table, slot: u32) -> Found<'a> {
        let document = evaluator.index.document(slot).expect("a hit has a document");
        Found { evaluator, table, slot, document, source: OnceCell::new() }
    }

    fn source(&self) -> Option<&Source<'a>> {
        let (table, key) = (self.table, &self.document.key);
        let read = || Source::of(table, table.find(table.place(key), key)?, &self.evaluator.index.schema);
        self.source.get_or_init(read).as_ref()
    }

    pub fn score(&self) -> f64 {
        self.evaluator.score(self.slot, &mut Budget::unlimited()).unwrap_or(0.0)
    }

    pub fn distance(&self, probe: usize) -> Option<f64> {
        self.evaluator.distance(probe, self.slot, &mut Budget::unlimited()).map(f64::from)
    }

    pub fn get(&self, column: &Column) -> Option<Cow<'a, [u8]>> {
        match column {
            Column::Distance { probe, .. } => Some(number_text(self.distance(*probe)?).into_bytes().into()),
            Column::Stored { attribute, field } => match field.map(|field| &self.document.values[field]) {
                Some(Value::Terms { first, is_plain: true, .. }) => Some(first.to_vec().into()),
                _ => self.source()?.fetch(attribute),
            },
        }
    }

    /// Appends the whole document.
    pub fn append_all(&self, pairs: &mut Pairs<'a>) {
        match self.source() {
            Some(Source::Hash(hash, _)) => {
                pairs.extend(hash.iter().map(|(name, value)| (name, value.into())))
            }
            Some(Source::Json(root)) => pairs.push((b"$", root.to_text().into_bytes().into())),
            None => {}
        }
    }
}

/// Leaves out missing values. Many columns can name one long value, so it stops at a size that makes the reply fail anyway.
pub(super) fn collect_pairs<'a>(
    values: impl Iterator<Item = (&'a [u8], Option<Cow<'a, [u8]>>)>,
) -> Pairs<'a> {
    let mut bytes = 0;
    let fits = |(_, value): &(&[u8], Cow<'_, [u8]>)| {
        bytes += value.len();
        bytes - value.len() <= REPLY_BYTES_MAX
    };
    values.filter_map(|(name, value)| Some((name, value?))).take_while(fits).collect()
}

/// Writes a reply with `rows` results, each of which is `width` elements in RESP2. `row` writes one.
pub(super) fn write_results(
    reply: &mut Reply<'_>,
    total: usize,
    (rows, width): (usize, usize),
    mut row: impl FnMut(&mut Reply<'_>, usize),
) {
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
            return;
        }
        row(reply, position);
    }
    if reply.is_resp3() {
        reply.simple("total_results");
        reply.count(total);
        reply.simple("warning");
        reply.array(0);
    }
}

pub(super) fn write_row(
    reply: &mut Reply<'_>,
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
    if let Some(pairs) = pairs {
        label(reply, "extra_attributes");
        reply.map(pairs.len());
        for (name, value) in pairs {
            reply.bulk(name);
            match value {
                Cow::Borrowed(stored) => reply.value(stored),
                Cow::Owned(bytes) => reply.bulk(&bytes),
            }
        }
    }
    if reply.is_resp3() {
        reply.simple("values");
        reply.array(0);
    }
}

/// The reply to `FT.SEARCH`.
pub(super) fn write_page(
    reply: &mut Reply<'_>,
    (evaluator, table): (Evaluator<'_>, &Table),
    page: &Page,
    (total, slots): (usize, &[u32]),
) {
    let slots = &slots[page.offset.min(slots.len())..slots.len().min(page.offset + page.count)];
    let distances: Vec<Column> = Column::distances(evaluator.query).collect();
    let columns = page.columns.as_ref().unwrap_or(&distances);
    let width = 1 + usize::from(page.has_scores) + usize::from(page.has_content);
    write_results(reply, total, (slots.len(), width), |reply, position| {
        let found = Found::new(evaluator, table, slots[position]);
        let pairs = page.has_content.then(|| {
            let mut pairs = collect_pairs(columns.iter().map(|column| (column.name(), found.get(column))));
            if page.columns.is_none() {
                found.append_all(&mut pairs);
            }
            pairs
        });
        write_row(reply, Some(&found.document.key), page.has_scores.then(|| found.score()), pairs);
    });
}
