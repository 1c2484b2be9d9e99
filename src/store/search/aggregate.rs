//! [`Pipeline`]: the steps of `FT.AGGREGATE`, which turn the matches of a query into rows.
//!
//! Every name has a position in the rows. A value of a document that no step reads is fetched only for the rows of the reply.

use super::arguments::{Arguments, Parsed, choose, error, quoted, unsupported};
use super::evaluate::Evaluator;
use super::expression::{Cell, Expression};
use super::index::Value;
use super::query::Query;
use super::request::{Column, RESULTS_MAX};
use super::results::{Found, collect_pairs, write_results, write_row};
use super::schema::Schema;
use crate::error::Outcome;
use crate::reply::Reply;
use crate::resp::blob::is_reference;
use crate::table::Table;
use std::borrow::Cow;
use std::cmp::Ordering;

/// The steps run in one piece after the search, so their work is limited.
pub(super) const ROWS_MAX: usize = 10_000;
const STEPS_MAX: usize = 32;
const NAMES_MAX: usize = 128;
const INSTRUCTIONS_MAX: usize = 4096;
/// An aggregation runs in one step.
const OPERATIONS_MAX: usize = 1_000_000;
const LOADED_BYTES_MAX: usize = 32 << 20;
const REDUCERS: &[(&str, Reducer)] = &[
    ("COUNT", Reducer::Count),
    ("COUNT_DISTINCT", Reducer::CountDistinct),
    ("SUM", Reducer::Sum),
    ("AVG", Reducer::Average),
    ("MIN", Reducer::Min),
    ("MAX", Reducer::Max),
];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Reducer {
    Count,
    CountDistinct,
    Sum,
    Average,
    Min,
    Max,
}

/// A step as it was sent. Its names can be resolved only after the query, whose parameters may come last.
pub(super) enum Step<'a> {
    AddScores,
    LoadAll,
    Load(Vec<&'a [u8]>),
    Apply { expression: &'a [u8], name: &'a [u8] },
    Filter(&'a [u8]),
    Group { keys: Vec<&'a [u8]>, reducers: Vec<Reduction<'a>> },
    Sort { words: Vec<&'a [u8]>, max: usize },
    Limit { offset: usize, count: usize },
}

impl<'a> Step<'a> {
    pub fn parse(keyword: &[u8], sent: &[u8], args: &mut Arguments<'a>) -> Parsed<Step<'a>> {
        Ok(match keyword {
            b"ADDSCORES" => Step::AddScores,
            b"LOAD" if args.take("*") => Step::LoadAll,
            b"LOAD" => Step::Load(args.list("LOAD", 3 * NAMES_MAX)?),
            b"APPLY" => {
                let expression = args.value("APPLY")?;
                Step::Apply { expression, name: if args.take("AS") { args.value("AS")? } else { expression } }
            }
            b"FILTER" => Step::Filter(args.value("FILTER")?),
            b"GROUPBY" => {
                let (keys, mut reducers) = (args.list("GROUPBY", NAMES_MAX)?, Vec::new());
                while args.take("REDUCE") {
                    reducers.push(parse_reducer(args)?);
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

/// A reducer, its argument, and the name of its result.
type Reduction<'a> = (Reducer, Option<&'a [u8]>, Vec<u8>);

fn parse_reducer<'a>(args: &mut Arguments<'a>) -> Parsed<Reduction<'a>> {
    let (function, reducer) = choose("the reducer", args.value("REDUCE")?, REDUCERS)?;
    let count = usize::from(reducer != Reducer::Count);
    args.count(&format!("the count after {function}"), count, count)?;
    let argument = if count == 1 { Some(without_at(args.value(function)?)) } else { None };
    let generated = [b"__generated_alias", function.as_bytes(), argument.unwrap_or_default()].concat();
    let name = if args.take("AS") { args.value("AS")?.to_vec() } else { generated.to_ascii_lowercase() };
    Ok((reducer, argument, name))
}

fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

#[derive(Default)]
pub(super) struct Pipeline {
    /// Where the value at each position of a row comes from.
    origins: Vec<Origin>,
    /// The names that the next step, or the reply, can see.
    names: Vec<(Vec<u8>, usize)>,
    stages: Vec<Stage>,
    loads_all: bool,
    is_grouped: bool,
    instructions: usize,
}

enum Origin {
    Score,
    Key,
    Column { column: Box<Column>, is_read: bool },
    Stage,
}

enum Stage {
    Apply(Expression, usize),
    Filter(Expression),
    /// Each key is copied from one position to another. Each reducer reads one, unless it counts, and writes one.
    Group {
        keys: Vec<(usize, usize)>,
        reducers: Vec<(Reducer, Option<usize>, usize)>,
    },
    /// Positions, and whether each is descending.
    Sort(Vec<(usize, bool)>),
    Limit {
        offset: usize,
        count: usize,
    },
}

struct Row {
    /// `None` for a group.
    slot: Option<u32>,
    cells: Vec<Cell>,
}

impl Pipeline {
    pub fn new(steps: &[Step<'_>], schema: &Schema, query: &Query) -> Parsed<Pipeline> {
        if STEPS_MAX < steps.len() {
            return Err(error(format_args!(
                "FT.AGGREGATE takes at most {STEPS_MAX} steps, not {}",
                steps.len()
            )));
        }
        let mut pipeline = Pipeline::default();
        Column::distances(query).try_for_each(|column| pipeline.load(column).map(drop))?;
        if steps.iter().any(|step| matches!(step, Step::AddScores)) {
            pipeline.define(b"__score", Origin::Score)?;
        }
        steps.iter().try_for_each(|step| pipeline.add(step, schema, query))?;
        Ok(pipeline)
    }

    /// Gives a name a new position.
    fn define(&mut self, name: &[u8], origin: Origin) -> Parsed<usize> {
        if NAMES_MAX <= self.origins.len() {
            return Err(error(format_args!(
                "FT.AGGREGATE can load and compute at most {NAMES_MAX} values a row"
            )));
        }
        self.names.retain(|(other, _)| other != name);
        self.names.push((name.to_vec(), self.origins.len()));
        self.origins.push(origin);
        Ok(self.origins.len() - 1)
    }

    fn load(&mut self, column: Column) -> Parsed<usize> {
        let name = column.name().to_vec();
        match &column {
            Column::Stored { attribute, .. } if attribute.identifier == b"__key" => {
                self.define(&name, Origin::Key)
            }
            _ => self.define(&name, Origin::Column { column: Box::new(column), is_read: false }),
        }
    }

    /// The position of a value that a step reads. A field of the schema needs no `LOAD`.
    fn resolve(&mut self, name: &[u8], schema: &Schema, query: &Query) -> Parsed<usize> {
        let position = match self.names.iter().find(|(other, _)| other == name) {
            Some((_, position)) => *position,
            None if !self.is_grouped && (self.loads_all || schema.position(name).is_some()) => {
                self.load(Column::new(name, name, schema, query)?)?
            }
            None => return Err(error(format_args!("Property {} not loaded nor in pipeline", quoted(name)))),
        };
        if let Origin::Column { is_read, .. } = &mut self.origins[position] {
            *is_read = true;
        }
        Ok(position)
    }

    fn expression(&mut self, text: &[u8], schema: &Schema, query: &Query) -> Parsed<Expression> {
        let expression = Expression::parse(text, &mut |name| self.resolve(name, schema, query))?;
        self.instructions += expression.size();
        if INSTRUCTIONS_MAX < self.instructions {
            return Err(error(format_args!(
                "the expressions have more than {INSTRUCTIONS_MAX} operands and operators"
            )));
        }
        Ok(expression)
    }

    fn add(&mut self, step: &Step<'_>, schema: &Schema, query: &Query) -> Parsed<()> {
        match step {
            Step::AddScores => {}
            Step::LoadAll | Step::Load(_) if self.is_grouped => {
                return Err(error("LOAD must come before GROUPBY"));
            }
            Step::LoadAll => self.loads_all = true,
            Step::Load(words) => {
                Column::list(words, schema, query)?
                    .into_iter()
                    .try_for_each(|column| self.load(column).map(drop))?;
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
                let arguments = reducers.iter().map(|(_, argument, _)| argument.map(&mut read).transpose());
                let arguments: Vec<Option<usize>> = arguments.collect::<Parsed<_>>()?;
                (self.is_grouped, self.names) = (true, Vec::new());
                let mut write = |name: &[u8]| self.define(without_at(name), Origin::Stage);
                let keys = sources.into_iter().zip(keys).map(|(from, key)| Ok((from, write(key)?)));
                let keys = keys.collect::<Parsed<_>>()?;
                let reducers = reducers.iter().zip(arguments);
                let reducers = reducers.map(|((reducer, _, name), from)| Ok((*reducer, from, write(name)?)));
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

    /// Runs the steps on the matches, and writes the reply.
    pub fn run(
        &self,
        reply: &mut Reply<'_>,
        (evaluator, table): (Evaluator<'_>, &Table),
        (mut total, slots): (usize, &[u32]),
    ) -> Outcome {
        if ROWS_MAX < total {
            return Err(error(format_args!(
                "the query matches {total} documents, and FT.AGGREGATE takes at most {ROWS_MAX}; narrow the query"
            )));
        }
        if OPERATIONS_MAX < slots.len() * self.instructions {
            return Err(error(format_args!(
                "{} documents times {} operations in expressions exceed {OPERATIONS_MAX}; narrow the query",
                slots.len(),
                self.instructions
            )));
        }
        let (mut rows, mut bytes) = (Vec::with_capacity(slots.len()), 0);
        for slot in slots {
            let found = Found::new(evaluator, table, *slot);
            let cells = self.origins.iter().map(|origin| origin.read(&found, &mut bytes));
            rows.push(Row { slot: Some(*slot), cells: cells.collect::<Parsed<_>>()? });
        }
        for stage in &self.stages {
            rows = stage.run(rows, self.origins.len())?;
            if matches!(stage, Stage::Filter(_) | Stage::Group { .. }) {
                total = rows.len();
            }
        }
        write_results(reply, total, (rows.len(), 1), |reply, position| {
            let Row { slot, cells } = &rows[position];
            let found = slot.map(|slot| Found::new(evaluator, table, slot));
            let value = |position: usize| match (&self.origins[position], &found) {
                (Origin::Column { column, .. }, Some(found)) => found.get(column),
                _ => cells[position].to_bytes().map(Cow::Owned),
            };
            let mut pairs =
                collect_pairs(self.names.iter().map(|(name, position)| (&name[..], value(*position))));
            if let Some(found) = found.as_ref().filter(|_| self.loads_all) {
                let mut all = Vec::new();
                found.append_all(&mut all);
                pairs.extend(
                    all.into_iter().filter(|(name, _)| self.names.iter().all(|(other, _)| other != name)),
                );
            }
            write_row(reply, None, None, Some(pairs));
        });
        Ok(())
    }
}

impl Origin {
    /// Adds what it has copied to `bytes`.
    fn read(&self, found: &Found<'_>, bytes: &mut usize) -> Parsed<Cell> {
        let column = match self {
            Origin::Score => return Ok(Cell::of(found.score())),
            Origin::Key => return Ok(Cell::Text(found.document.key.clone())),
            Origin::Stage | Origin::Column { is_read: false, .. } => return Ok(Cell::Null),
            Origin::Column { column, .. } => &**column,
        };
        let field = match column {
            Column::Distance { probe, .. } => return Ok(found.distance(*probe).map_or(Cell::Null, Cell::of)),
            Column::Stored { field, .. } => field.map(|field| &found.document.values[field]),
        };
        match field {
            Some(Value::Missing) => Ok(Cell::Null),
            Some(Value::Numbers(numbers)) => Ok(Cell::of(numbers[0])),
            Some(Value::Terms { first, .. }) => Ok(Cell::Text(first.clone())),
            Some(Value::Vector) | None => {
                let Some(value) = found.get(column) else { return Ok(Cell::Null) };
                *bytes += value.len();
                if is_reference(&value) || LOADED_BYTES_MAX < *bytes {
                    let name = quoted(column.name());
                    return Err(error(format_args!(
                        "the values of {name} are too large to compute with; only LOAD them"
                    )));
                }
                Ok(Cell::Text(Cow::into_owned(value).into()))
            }
        }
    }
}

/// Missing values come last in either direction.
fn compare(keys: &[(usize, bool)], a: &Row, b: &Row) -> Ordering {
    let mut orders =
        keys.iter().map(|(position, is_descending)| match (&a.cells[*position], &b.cells[*position]) {
            (a, b) if !is_descending || matches!(a, Cell::Null) || matches!(b, Cell::Null) => a.order(b),
            (a, b) => b.order(a),
        });
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

impl Stage {
    /// Sorts are stable and the matches come in a fixed order, so sums are equal on all replicas.
    fn run(&self, mut rows: Vec<Row>, width: usize) -> Parsed<Vec<Row>> {
        let (stack, mut results) = (&mut Vec::new(), Vec::new());
        match self {
            Stage::Apply(expression, position) => {
                for mut row in rows {
                    row.cells[*position] = expression.evaluate(&row.cells, stack)?;
                    results.push(row);
                }
            }
            Stage::Filter(expression) => {
                for row in rows {
                    results.extend(expression.evaluate(&row.cells, stack)?.is_true().then_some(row));
                }
            }
            Stage::Group { keys, reducers } => {
                let order: Vec<_> = keys.iter().map(|(from, _)| (*from, false)).collect();
                rows.sort_by(|a, b| compare(&order, a, b));
                for group in rows.chunk_by(|a, b| compare(&order, a, b).is_eq()) {
                    let mut cells = vec![Cell::Null; width];
                    keys.iter().for_each(|(from, to)| cells[*to] = group[0].cells[*from].clone());
                    for (reducer, from, to) in reducers {
                        cells[*to] = reducer.reduce(group, *from)?;
                    }
                    results.push(Row { slot: None, cells });
                }
            }
            Stage::Sort(keys) => {
                rows.sort_by(|a, b| compare(keys, a, b));
                results = rows;
            }
            Stage::Limit { offset, count } => results.extend(rows.into_iter().skip(*offset).take(*count)),
        }
        Ok(results)
    }
}

impl Reducer {
    fn reduce(self, group: &[Row], from: Option<usize>) -> Parsed<Cell> {
        let Some(from) = from else { return Ok(Cell::of(group.len() as f64)) };
        let mut cells: Vec<&Cell> = group.iter().map(|row| &row.cells[from]).collect();
        cells.retain(|cell| !matches!(cell, Cell::Null));
        if self == Reducer::CountDistinct {
            cells.sort_by(|a, b| a.order(b));
            return Ok(Cell::of(cells.chunk_by(|a, b| a.order(b).is_eq()).count() as f64));
        }
        let numbers: Vec<f64> =
            cells.iter().filter_map(|cell| cell.number().transpose()).collect::<Parsed<_>>()?;
        let (sum, all) = (numbers.iter().fold(0.0, |sum, number| sum + number), numbers.iter().copied());
        let result = match self {
            Reducer::Min => all.reduce(f64::min),
            Reducer::Max => all.reduce(f64::max),
            Reducer::Average => (!numbers.is_empty()).then(|| sum / numbers.len() as f64),
            _ => Some(sum),
        };
        Ok(result.map_or(Cell::Null, Cell::of))
    }
}
