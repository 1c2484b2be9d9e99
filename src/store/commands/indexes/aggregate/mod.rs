//! [`Pipeline`]: the steps of `FT.AGGREGATE`, which turn the matches of a query into rows.
//!
//! A `Step` is what the client has sent, and a `Stage` is a step whose names have been resolved. Every
//! property name has a position in the rows, and a *cell* is one value of a row. A value of a document that
//! no step reads is fetched only for the rows of the reply. A *slot* is a document's number in its index.
//! "Legacy" means the rules of feature level 3.
//!
//! From feature level 6 on, a pipeline takes any number of matches (see [`Intake`]). `shape` divides it,
//! `stream` reads the matches in steps, and `fold` keeps the result, with `state`, `tally` and `sums`.

mod fold;
mod ledger;
mod reducers;
mod shape;
mod state;
mod stream;
mod sums;
mod tally;

pub(super) use fold::Fold;
pub(super) use shape::Shape;
pub(super) use stream::{Input, Stream};

use super::arguments::{Arguments, Parsed, error, limit, quoted, unsupported};
use super::cost::Meter;
use super::document::Value;
use super::expression::{Cell, Expression};
use super::query::Query;
use super::request::{Column, Origin, RESULTS_MAX, without_at};
use super::results::{Context, Found, Loaded, Pairs, collect_pairs, write_results, write_row};
use super::schema::{FieldKind, Schema};
use crate::commands::reply::Reply;
use crate::error::Outcome;
use quorate_core::base::{Arrange, level};
use quorate_resp::Op;
use quorate_resp::blob::is_reference;
use reducers::{Reducer, Reduction};
use std::cmp::Ordering;

/// The most matches that an aggregation takes unless it streams. Its steps then run without interruption after
/// the search, so their work must be limited.
pub(super) const ROWS_MAX: usize = 10_000;
const STEPS_MAX: usize = 32;
const NAMES_MAX: usize = 128;
const INSTRUCTIONS_MAX: usize = 4096;
/// The most expression operations over all rows of an aggregation that does not stream.
const OPERATIONS_MAX: usize = 1_000_000;
pub(super) const LOADED_BYTES_MAX: usize = 32 << 20;
/// The number of rows that `SORTBY` keeps without `MAX` or `LIMIT`.
const SORTED_ROWS: usize = 10;
/// A step as it was sent. Its names can be resolved only after the query, whose parameters may come last.
#[derive(Clone)]
pub(super) enum Step<'a> {
    /// The names of the first values of a row, which a coordinator fills in. A value with an empty name is
    /// hidden.
    Given(Vec<&'a [u8]>),
    AddScores,
    LoadAll,
    Load(Vec<&'a [u8]>),
    Apply {
        expression: &'a [u8],
        name: &'a [u8],
    },
    Filter(&'a [u8]),
    Group {
        keys: Vec<&'a [u8]>,
        reducers: Vec<Reduction<'a>>,
    },
    Sort {
        words: Vec<&'a [u8]>,
        max: usize,
    },
    Limit {
        offset: usize,
        count: usize,
    },
}

impl<'a> Step<'a> {
    pub fn parse(keyword: &[u8], sent: &[u8], args: &mut Arguments<'a>, level: u64) -> Parsed<Step<'a>> {
        Ok(match keyword {
            b"ADDSCORES" => Step::AddScores,
            b"LOAD" if args.take("*") => Step::LoadAll,
            b"LOAD" => Step::Load(args.list("LOAD", 3 * NAMES_MAX)?),
            b"APPLY" => {
                let expression = args.value("APPLY")?;
                Step::Apply { expression, name: if args.take("AS") { args.value("AS")? } else { expression } }
            }
            b"WITHCURSOR" if level::V4 <= level => {
                return Err(crate::error::CommandError::text(
                    quorate_resp::coordination::search::NEEDS_COORDINATOR,
                ));
            }
            b"FILTER" => Step::Filter(args.value("FILTER")?),
            b"GROUPBY" => {
                let (keys, mut reducers) = (args.list("GROUPBY", NAMES_MAX)?, Vec::new());
                while args.take("REDUCE") {
                    reducers.push(Reduction::parse(args, level)?);
                }
                Step::Group { keys, reducers }
            }
            b"SORTBY" => {
                let words = args.list("SORTBY", NAMES_MAX)?;
                Step::Sort {
                    words,
                    max: if args.take("MAX") { args.count("MAX", 0, RESULTS_MAX)? } else { 0 },
                }
            }
            b"LIMIT" => Step::Limit {
                offset: args.count("the offset of LIMIT", 0, RESULTS_MAX)?,
                count: args.count("the count of LIMIT", 0, RESULTS_MAX)?,
            },
            _ => {
                return Err(unsupported(
                    "the step",
                    sent,
                    "LOAD, APPLY, FILTER, GROUPBY, SORTBY, LIMIT, ADDSCORES",
                ));
            }
        })
    }
}

/// Merges all `SORTBY` and `LIMIT` steps between two `GROUPBY`s into one, at the position of the first. The
/// merged step sorts, and then applies the last count. Returns `None` if there are two `SORTBY`s.
fn merge_sorts_and_limits(steps: Vec<Step<'_>>) -> Option<Vec<Step<'_>>> {
    let (mut merged, mut steps) = (Vec::new(), steps.into_iter().peekable());
    while let Some(first) = steps.next() {
        let (mut target, mut keys, mut skipped, mut kept) = (None, Vec::new(), 0, None);
        let rest = std::iter::from_fn(|| steps.next_if(|step| !matches!(step, Step::Group { .. })));
        for step in std::iter::once(first).chain(rest) {
            match step {
                Step::Sort { .. } if !keys.is_empty() => return None,
                Step::Sort { words, max: 0 } if words.is_empty() => continue,
                Step::Sort { words, max } => {
                    keys = words;
                    kept = if max == 0 || kept == Some(0) { kept } else { Some(max) };
                }
                Step::Limit { offset, count } => (skipped, kept) = (offset, Some(count)),
                other => {
                    merged.push(other);
                    continue;
                }
            }
            target.get_or_insert(merged.len());
        }
        if let Some(at) = target {
            merged.insert(at, Step::Limit { offset: skipped, count: kept.unwrap_or(SORTED_ROWS) });
            merged.insert(at, Step::Sort { words: keys, max: 0 });
        }
    }
    Some(merged)
}

/// How a pipeline gets its matches.
#[derive(Default)]
pub(super) enum Intake {
    /// All at once, and at most `ROWS_MAX`. This is the only way below feature level 6, and for `KNN`.
    #[default]
    Capped,
    /// Only this many of the first matches can be in the result, so the search finds just those.
    Best(usize),
    /// One at a time, in any order.
    Stream(Shape),
}

#[derive(Default)]
pub(super) struct Pipeline {
    pub intake: Intake,
    /// The value at each position of a row, and whether a step reads it.
    columns: Vec<(Column, bool)>,
    /// The positions that the next step, or the reply, can see. Their names differ.
    visible: Vec<usize>,
    /// The positions of names that only `LOAD *` can supply. A name that no match has is taken for a
    /// misspelling.
    undeclared: Vec<usize>,
    stages: Vec<Stage>,
    /// Whether the steps have `LOAD *`.
    loads_all: bool,
    /// Whether a `GROUPBY` has been added, after which rows no longer belong to documents.
    pub is_grouped: bool,
    is_legacy: bool,
    /// The total number of operands and operators in the expressions.
    instructions: usize,
}

enum Stage {
    Apply(Expression, usize),
    Filter(Expression),
    /// Each key is copied from one position to another. Each reducer reads some positions, and writes one.
    Group {
        keys: Vec<(usize, usize)>,
        reducers: Vec<(Reducer, Vec<usize>, usize)>,
    },
    /// The positions to sort by, and whether each is descending.
    Sort(Vec<(usize, bool)>),
    Limit {
        offset: usize,
        count: usize,
    },
}

pub(super) struct Row {
    /// The row's document, or `None` for a row that `GROUPBY` has made.
    pub slot: Option<u32>,
    pub cells: Vec<Cell>,
}

impl Pipeline {
    pub fn origins(&self) -> impl Iterator<Item = &Origin> {
        self.columns.iter().map(|(column, _)| &column.origin)
    }

    pub fn new(steps: Vec<Step<'_>>, schema: &Schema, query: &Query) -> Parsed<Pipeline> {
        if STEPS_MAX < steps.len() {
            return Err(limit(format_args!(
                "FT.AGGREGATE takes at most {STEPS_MAX} steps, not {}",
                steps.len()
            )));
        }
        let merged = if query.is_legacy() { None } else { merge_sorts_and_limits(steps.clone()) };
        // Steps that Redis refuses to merge run in the order in which they were written.
        match merged.map(|merged| Pipeline::of(&merged, schema, query)) {
            Some(Ok(pipeline)) => Ok(pipeline),
            _ => Pipeline::of(&steps, schema, query),
        }
    }

    fn of(steps: &[Step<'_>], schema: &Schema, query: &Query) -> Parsed<Pipeline> {
        let mut pipeline = Pipeline { is_legacy: query.is_legacy(), ..Pipeline::default() };
        Column::distances(query).try_for_each(|column| pipeline.load(column, schema).map(drop))?;
        if steps.iter().any(|step| matches!(step, Step::AddScores)) {
            pipeline.define(b"__score", Origin::Score)?;
        }
        steps.iter().try_for_each(|step| pipeline.add(step, schema, query))?;
        Ok(pipeline)
    }

    /// Gives a name a new position.
    fn define(&mut self, name: &[u8], origin: Origin) -> Parsed<usize> {
        if NAMES_MAX <= self.columns.len() {
            return Err(limit(format_args!(
                "FT.AGGREGATE can load and compute at most {NAMES_MAX} values a row"
            )));
        }
        let (position, old) = (self.columns.len(), self.find(name));
        match self.visible.iter_mut().find(|other| Some(**other) == old) {
            Some(target) if !self.is_legacy => *target = position,
            _ => {
                self.visible.retain(|other| Some(*other) != old);
                self.visible.push(position);
            }
        }
        self.columns.push((Column { name: name.to_vec(), origin }, false));
        Ok(position)
    }

    fn find(&self, name: &[u8]) -> Option<usize> {
        self.visible.iter().copied().find(|position| self.columns[*position].0.name == name)
    }

    fn is_sort_key(&self, position: usize) -> bool {
        matches!(self.columns[position].0.origin, Origin::SortKey(_))
    }

    /// Adds a column, and returns its position. A name that was already loaded or computed keeps its value.
    fn load(&mut self, Column { name, origin }: Column, schema: &Schema) -> Parsed<usize> {
        let is_key = match &origin {
            Origin::Field(field) => schema.fields[*field].attribute.identifier == b"__key",
            Origin::Other(identifier, _) => identifier == b"__key",
            _ => false,
        };
        match self.find(&name) {
            Some(position) if !self.is_legacy && !self.is_sort_key(position) => Ok(position),
            _ => self.define(&name, if is_key { Origin::Key } else { origin }),
        }
    }

    /// The position of a value that a step reads. A field of the schema needs no `LOAD`.
    fn resolve(&mut self, name: &[u8], schema: &Schema, query: &Query) -> Parsed<usize> {
        let known = self.find(name);
        let is_settled = self.is_grouped || known.is_some_and(|at| !self.loads_all || !self.is_sort_key(at));
        let field = if is_settled { None } else { schema.position(name) };
        let is_loaded = match field {
            // `LOAD *` knows the fields of a hash, not their names in the schema.
            Some(field) => {
                self.is_legacy || (self.loads_all && schema.fields[field].attribute.identifier == name)
            }
            None => !is_settled && self.loads_all,
        };
        let position = match (known, field) {
            _ if is_loaded => self.load(Column::new(name, name, schema, query)?, schema)?,
            (Some(position), _) => position,
            (None, Some(field)) => self.load(Column::implicit(field, schema), schema)?,
            (None, None) => {
                let remedy = if self.is_legacy || self.is_grouped { "" } else { "; name it in LOAD" };
                return Err(error(format_args!(
                    "Property {} not loaded nor in pipeline{remedy}",
                    quoted(name)
                )));
            }
        };
        self.undeclared.extend((is_loaded && field.is_none() && !self.is_legacy).then_some(position));
        self.columns[position].1 = true;
        Ok(position)
    }

    fn expression(&mut self, text: &[u8], schema: &Schema, query: &Query) -> Parsed<Expression> {
        let expression =
            Expression::parse(text, self.is_legacy, &mut |name| self.resolve(name, schema, query))?;
        self.instructions += expression.size();
        if INSTRUCTIONS_MAX < self.instructions {
            return Err(limit(format_args!(
                "the expressions have more than {INSTRUCTIONS_MAX} operands and operators"
            )));
        }
        Ok(expression)
    }

    fn add(&mut self, step: &Step<'_>, schema: &Schema, query: &Query) -> Parsed<()> {
        match step {
            Step::AddScores => {}
            Step::Given(names) => {
                names.iter().try_for_each(|name| self.define(name, Origin::Stage).map(drop))?;
                self.visible.retain(|at| !self.columns[*at].0.name.is_empty());
            }
            Step::LoadAll | Step::Load(_) if self.is_grouped => {
                return Err(error("LOAD must come before GROUPBY"));
            }
            Step::LoadAll => self.loads_all = true,
            Step::Load(words) => {
                Column::list(words, Op::FtAggregate, schema, query)?
                    .into_iter()
                    .try_for_each(|column| self.load(column, schema).map(drop))?;
            }
            Step::Apply { expression, name } => {
                let stage = Stage::Apply(
                    self.expression(expression, schema, query)?,
                    self.define(name, Origin::Stage)?,
                );
                self.stages.push(stage);
            }
            Step::Filter(expression) => {
                let stage = Stage::Filter(self.expression(expression, schema, query)?);
                self.stages.push(stage);
            }
            Step::Group { keys, reducers } => {
                let mut read = |name: &[u8]| self.resolve(without_at(name), schema, query);
                let sources: Vec<usize> = keys.iter().map(|key| read(key)).collect::<Parsed<_>>()?;
                let arguments =
                    reducers.iter().map(|it| it.arguments.iter().map(|name| read(name)).collect());
                let arguments: Vec<Vec<usize>> = arguments.collect::<Parsed<_>>()?;
                (self.is_grouped, self.visible) = (true, Vec::new());
                let keys = sources
                    .into_iter()
                    .zip(keys)
                    .map(|(from, key)| Ok((from, self.define(without_at(key), Origin::Stage)?)));
                let keys = keys.collect::<Parsed<_>>()?;
                let reducers = reducers.iter().zip(arguments);
                let reducers = reducers.map(|(Reduction { reducer, name, .. }, from)| {
                    let name = if self.is_legacy { without_at(name) } else { name };
                    Ok((*reducer, from, self.define(name, Origin::Stage)?))
                });
                let reducers = reducers.collect::<Parsed<_>>()?;
                self.stages.push(Stage::Group { keys, reducers });
            }
            Step::Sort { words, max } => {
                let mut keys: Vec<(usize, bool)> = Vec::new();
                for word in words {
                    match (&word.to_ascii_uppercase()[..], keys.last_mut()) {
                        (direction @ (b"ASC" | b"DESC"), Some(key)) => key.1 = direction == b"DESC",
                        _ => keys.push((self.resolve(without_at(word), schema, query)?, false)),
                    }
                }
                self.stages.push(Stage::Sort(keys));
                self.stages.extend((0 < *max).then_some(Stage::Limit { offset: 0, count: *max }));
            }
            Step::Limit { offset, count } => {
                self.stages.push(Stage::Limit { offset: *offset, count: *count })
            }
        }
        Ok(())
    }

    /// Runs the steps on the matches of one index.
    pub fn run(&self, context: Context<'_>, matches: (usize, &[u32])) -> Parsed<(usize, Vec<Row>)> {
        let mut bytes = 0;
        self.rows(matches, context.meter, &mut |slot| self.cells(context, slot, &mut bytes))
    }

    pub fn write(
        &self,
        reply: &mut Reply<'_>,
        context: Context<'_>,
        (total, rows): (usize, Vec<Row>),
    ) -> Outcome {
        write_results(reply, total, (rows.len(), 1), |reply, at| {
            let copy = std::cell::OnceCell::new();
            let found = rows[at].slot.map(|slot| Found::new(context, slot, &copy));
            let pairs = self.content(found.as_ref(), &rows[at].cells)?;
            write_row(reply, context.evaluator.query, None, None, Some(pairs));
            Ok(())
        })
    }

    pub fn has_scores(&self) -> bool {
        self.columns.iter().any(|(column, _)| matches!(column.origin, Origin::Score))
    }

    /// Whether a step reads `__score`.
    fn reads_scores(&self) -> bool {
        self.columns.iter().any(|(column, is_read)| *is_read && matches!(column.origin, Origin::Score))
    }

    /// Whether the pipeline usually needs values that only the records have, and not the index. With
    /// `is_for_steps`, only the values that steps read count. Otherwise those of the reply count too.
    pub fn reads_records(&self, schema: &Schema, is_for_steps: bool) -> bool {
        let is_shown = !is_for_steps && !self.is_grouped;
        let is_in_record = |(column, is_read): &(Column, bool)| match column.origin {
            _ if !is_read && !is_shown => false,
            Origin::Key | Origin::Score | Origin::Stage | Origin::SortKey(_) => false,
            Origin::Field(field) => {
                schema.is_json && is_shown
                    || !matches!(schema.fields[field].kind, FieldKind::Tag { .. } | FieldKind::Numeric)
            }
            Origin::Distance(_) | Origin::Other(..) => true,
        };
        is_shown && self.loads_all || self.columns.iter().any(is_in_record)
    }

    /// The values of a document that the steps read, which may have been read in advance. Adds the bytes that
    /// it has copied from the record to `bytes`.
    pub fn cells(&self, context: Context<'_>, slot: u32, bytes: &mut usize) -> Parsed<Vec<Cell>> {
        if let Some((cells, loaded, work)) = context.evaluator.records.rows.borrow_mut().remove(&slot) {
            *bytes += loaded;
            return context.meter.charge(work).map(|()| cells);
        }
        let mut row = Vec::with_capacity(self.columns.len());
        self.load_row(context, slot, bytes, &mut row).map(|()| row)
    }

    /// Replaces `row` with the values of a document that the steps read.
    fn load_row(&self, context: Context<'_>, slot: u32, bytes: &mut usize, row: &mut Vec<Cell>) -> Outcome {
        let copy = std::cell::OnceCell::new();
        let found = Found::new(context, slot, &copy);
        row.clear();
        context.meter.charge(20 * self.columns.len())?;
        for (column, is_read) in &self.columns {
            row.push(if *is_read { self.read(column, &found, bytes)? } else { Cell::Missing });
        }
        Ok(())
    }

    /// Whether the pipeline refuses this many matches.
    pub fn refuses(&self, total: usize) -> bool {
        matches!(self.intake, Intake::Capped) && ROWS_MAX < total
    }

    /// Runs the steps. Returns the total and the rows of the reply.
    pub fn rows(
        &self,
        (total, slots): (usize, &[u32]),
        meter: &Meter,
        cells: &mut dyn FnMut(u32) -> Parsed<Vec<Cell>>,
    ) -> Parsed<(usize, Vec<Row>)> {
        if self.refuses(total) {
            return Err(limit(format_args!(
                "the query matches {total} documents, and FT.AGGREGATE takes at most {ROWS_MAX}; narrow the query"
            )));
        }
        if OPERATIONS_MAX < slots.len() * self.instructions {
            return Err(limit(format_args!(
                "{} documents times {} operations in expressions exceed {OPERATIONS_MAX}; narrow the query",
                slots.len(),
                self.instructions
            )));
        }
        let rows: Vec<Row> = slots
            .iter()
            .map(|slot| Ok(Row { slot: Some(*slot), cells: cells(*slot)? }))
            .collect::<Parsed<_>>()?;
        let is_present =
            |nth: usize| rows.iter().any(|row| !matches!(row.cells[self.undeclared[nth]], Cell::Missing));
        self.check_declared(|nth| rows.is_empty() || is_present(nth))?;
        self.run_stages(0, (total, rows), meter)
    }

    /// Refuses a name that no match has. `is_present` is given an index of `undeclared`.
    fn check_declared(&self, is_present: impl Fn(usize) -> bool) -> Outcome {
        let Some(nth) = (0..self.undeclared.len()).find(|nth| !is_present(*nth)) else { return Ok(()) };
        let name = quoted(&self.columns[self.undeclared[nth]].0.name);
        Err(error(format_args!(
            "Property {name} is in no matching document; name it in LOAD if it is optional"
        )))
    }

    /// Runs the stages from the index `first` on.
    fn run_stages(
        &self,
        first: usize,
        (mut total, mut rows): (usize, Vec<Row>),
        meter: &Meter,
    ) -> Parsed<(usize, Vec<Row>)> {
        for stage in &self.stages[first..] {
            let before = rows.len();
            rows = stage.run(rows, self.columns.len(), meter, self.is_legacy)?;
            total = match stage {
                Stage::Filter(_) if !self.is_legacy => total - (before - rows.len()),
                Stage::Filter(_) | Stage::Group { .. } => rows.len(),
                _ => total,
            };
        }
        Ok((total, rows))
    }

    /// Adds the values that the steps have computed to those that a partition has `loaded` with `content`, if
    /// the row has a document.
    pub fn complete<'a>(&'a self, loaded: Option<Pairs<'a>>, cells: &[Cell]) -> Parsed<Pairs<'a>> {
        let Some(mut pairs) = loaded else { return self.content(None, cells) };
        for (pair, position) in pairs.iter_mut().zip(&self.visible) {
            if matches!(self.columns[*position].0.origin, Origin::Stage) {
                pair.1 = Loaded::Cell(cells[*position].clone());
            }
        }
        Ok(pairs)
    }

    /// The values of a row in the reply. Without `cells`, the computed ones are missing.
    pub fn content<'a>(&'a self, found: Option<&Found<'a>>, cells: &[Cell]) -> Parsed<Pairs<'a>> {
        let mut pairs = collect_pairs(self.visible.iter().map(|position| {
            let Column { name, origin } = &self.columns[*position].0;
            match (origin, found) {
                (Origin::Stage, _) | (_, None) => {
                    (&name[..], Ok(Loaded::Cell(cells.get(*position).cloned().unwrap_or(Cell::Missing))))
                }
                (_, Some(found)) => (&name[..], found.get(origin)),
            }
        }))?;
        if let Some(found) = found.filter(|_| self.loads_all) {
            let is_field = |at: usize| {
                matches!(self.columns[self.visible[at]].0.origin, Origin::Field(_) | Origin::SortKey(_))
            };
            found.merge_all(&mut pairs, |at| !self.is_legacy && is_field(at))?;
        }
        Ok(pairs)
    }

    /// Reads one value for a step: from the index if that has it in the right form, and otherwise from the
    /// record.
    fn read(&self, column: &Column, found: &Found<'_>, bytes: &mut usize) -> Parsed<Cell> {
        if let Origin::Field(field) = column.origin
            && let Some(cell) = found.indexed(field)
        {
            // Computing with a number does not parse its JSON document.
            let is_number = matches!(found.document.value(field), Value::Numbers(numbers) if numbers.len() == 1)
                && found.document.sorts_as(field) == 0;
            if self.is_legacy || is_number || found.is_indexed_as_stored(field) {
                return Ok(cell);
            }
        }
        let cell = match found.get(&column.origin)? {
            Loaded::Stored(value) => Cell::Text(value.into()),
            Loaded::Cell(cell) => cell,
        };
        if let (Origin::Field(_) | Origin::Other(..), Cell::Text(value)) = (&column.origin, &cell) {
            *bytes += value.len();
            found.context.meter.charge(value.len())?;
            if is_reference(value) || LOADED_BYTES_MAX < *bytes {
                let name = quoted(&column.name);
                return Err(limit(format_args!(
                    "the values of {name} are too large to compute with; only LOAD them"
                )));
            }
        }
        Ok(cell)
    }
}

/// Reserves the work of sorting the rows by each of these positions.
fn reserve_sort(meter: &Meter, rows: &[Row], mut positions: impl Iterator<Item = usize>) -> Outcome {
    let passes = 1 + rows.len().max(1).ilog2() as usize;
    positions.try_for_each(|at| {
        meter.reserve(passes * rows.iter().map(|row| 10 + row.cells[at].size() / 8).sum::<usize>())
    })
}

fn compare(keys: &[(usize, bool)], a: &Row, b: &Row) -> Ordering {
    let mut orders =
        keys.iter().map(|(at, is_descending)| a.cells[*at].order_in(&b.cells[*at], *is_descending));
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

impl Stage {
    /// Sorts are stable and the matches come in a fixed order, so sums are equal on all replicas.
    fn run(&self, mut rows: Vec<Row>, width: usize, meter: &Meter, is_legacy: bool) -> Parsed<Vec<Row>> {
        let (stack, mut results) = (&mut Vec::new(), Vec::new());
        match self {
            Stage::Apply(expression, position) => {
                for mut row in rows {
                    row.cells[*position] = expression.evaluate(&row.cells, stack, meter)?;
                    results.push(row);
                }
            }
            Stage::Filter(expression) => {
                for row in rows {
                    results.extend(expression.evaluate(&row.cells, stack, meter)?.is_true().then_some(row));
                }
            }
            Stage::Group { keys, reducers } => {
                let order: Vec<_> = keys.iter().map(|(from, _)| (*from, false)).collect();
                meter.reserve(20 * width * rows.len())?;
                reserve_sort(
                    meter,
                    &rows,
                    keys.iter()
                        .map(|key| key.0)
                        .chain(reducers.iter().flat_map(|reducer| reducer.1.iter().copied())),
                )?;
                for (from, _) in keys.iter().filter(|_| !is_legacy) {
                    let cells = rows.iter_mut().map(|row| &mut row.cells[*from]);
                    cells.filter(|cell| matches!(cell, Cell::Missing)).for_each(|cell| *cell = Cell::Nil);
                }
                rows.arrange_by(|a, b| compare(&order, a, b));
                for group in rows.chunk_by(|a, b| compare(&order, a, b).is_eq()) {
                    let mut cells = vec![Cell::Missing; width];
                    keys.iter().for_each(|(from, to)| cells[*to] = group[0].cells[*from].clone());
                    for (reducer, from, to) in reducers {
                        cells[*to] = reducer.reduce(group, from, is_legacy)?;
                    }
                    results.push(Row { slot: None, cells });
                }
            }
            Stage::Sort(keys) => {
                reserve_sort(meter, &rows, keys.iter().map(|key| key.0))?;
                // Ties follow the direction of the last key.
                if !is_legacy && matches!(keys.last(), Some((_, true))) {
                    rows.reverse();
                }
                rows.arrange_by(|a, b| compare(keys, a, b));
                results = rows;
            }
            Stage::Limit { offset, count } => results.extend(rows.into_iter().skip(*offset).take(*count)),
        }
        Ok(results)
    }
}
