//! [`Fold`]: the partial result of a streamed aggregation, which is its groups or its best rows.
//!
//! Nothing in it depends on the order in which the rows came, not even which error it reports. So replicas
//! agree although they number their documents differently, and the folds of partitions merge into the fold
//! of one index.
//!
//! ```text
//! fold      passed u64 · has rows u8 · (is present u8)... · [failure] · (group... or row...)
//! failure   nothing, or counted · text
//! group     counted · state...
//! row       counted · [content]
//! counted   [cell]... · count u32
//! ```

use super::shape::{Output, Shape, Sink};
use super::state::{Shared, State};
use super::tally::{Ranked, Tally, Tuple, project, put_counted, take_counted, tuple_bytes};
use super::{Pipeline, Row};
use crate::commands::indexes::arguments::{Parsed, limit};
use crate::commands::indexes::cost::Meter;
use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::partitions::codec;
use crate::error::CommandError;
use bytes::{Buf, BufMut};
use quorate_core::limits::{KIB, MIB, REPLY_BYTES_MAX};
use std::collections::BTreeMap;

/// The most memory of the groups or the sorted rows. Changing it, or how it is estimated, needs a new feature
/// level.
pub(super) const RESULT_BYTES_MAX: usize = 256 * MIB;
/// A partition's reply has the index's definition too, which is at most 1 MiB.
const ENCODED_BYTES_MAX: usize = REPLY_BYTES_MAX - MIB - KIB;
/// Failures are ordered by their stage, and then by the score and the key of their row.
const FAILURE_LAYOUT: [(usize, bool); 3] = [(0, false), (1, true), (2, false)];
const CURE: &str = "narrow the query, lower LIMIT, or use WITHCURSOR without SORTBY, GROUPBY and LIMIT";

struct Group {
    rows: u32,
    states: Box<[State]>,
}

#[derive(Default)]
pub(in crate::commands::indexes) struct Fold {
    /// The number of rows that were loaded, and how many have a value for each of `Pipeline::undeclared`.
    loaded: i64,
    present: Vec<i64>,
    /// The number of rows that have reached the sink.
    passed: i64,
    failure: Option<(Tuple, CommandError)>,
    /// Whether the result has passed `RESULT_BYTES_MAX`, and was dropped.
    is_too_large: bool,
    groups: BTreeMap<Tuple, Group>,
    best: Tally,
    shared: Shared,
}

/// The memory of a row of the result.
fn row_bytes(shape: &Shape) -> usize {
    size_of::<Row>() + size_of::<Cell>() * shape.score
}

impl Fold {
    /// With `spare`, about that many of the best rows can be taken out again.
    pub fn new(pipeline: &Pipeline, spare: usize) -> Fold {
        let shared = Shared { spare, ..Shared::default() };
        Fold { present: vec![0; pipeline.undeclared.len()], shared, ..Fold::default() }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.failure.is_some() || self.is_too_large
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.is_too_large
    }

    /// Whether rows were taken out that cannot be replaced without reading all matches again.
    pub(super) fn is_short(&self) -> bool {
        self.shared.is_short
    }

    /// An upper bound of the memory. `with_spare` includes the tuples beyond those wanted.
    pub(super) fn bytes(&self, shape: &Shape, with_spare: bool) -> usize {
        let spare = if with_spare { self.shared.spare } else { 0 };
        let kept = match &shape.sink {
            Sink::Best { count, .. } => count.saturating_add(spare),
            Sink::Groups { reducers, .. } => {
                self.groups.len() * reducers.iter().filter(|it| it.wanted() == 1).count() * (1 + spare)
            }
        };
        self.shared.usage.held + self.shared.usage.of_offered(kept)
    }

    /// Notes the error of a row. `stage` is 0 for loading, and then counts the stages.
    pub(super) fn fail(&mut self, stage: usize, [score, key]: [Cell; 2], error: CommandError) {
        project(&mut self.shared.tuple, &FAILURE_LAYOUT, &[Cell::of(stage as f64), score, key]);
        self.keep_first_failure(error);
    }

    fn keep_first_failure(&mut self, error: CommandError) {
        if self.failure.as_ref().is_none_or(|(first, _)| self.shared.tuple[..] < first[..]) {
            self.failure = Some((self.shared.tuple[..].into(), error));
        }
    }

    /// Adds a loaded row (`sign` 1) or takes it out (-1). `has_passed` says whether the head has kept it.
    pub(super) fn add(
        &mut self,
        pipeline: &Pipeline,
        shape: &Shape,
        row: &[Cell],
        has_passed: bool,
        sign: i64,
    ) {
        self.loaded += sign;
        for (count, at) in self.present.iter_mut().zip(&pipeline.undeclared) {
            *count += if matches!(row[*at], Cell::Missing) { 0 } else { sign };
        }
        if !has_passed || self.has_failed() {
            return;
        }
        self.passed += sign;
        match &shape.sink {
            Sink::Best { layout, count } => {
                project(&mut self.shared.tuple, layout, row);
                self.shared.count(&mut self.best, *count, sign, row_bytes(shape));
            }
            Sink::Groups { keys, reducers, .. } => {
                project(&mut self.shared.tuple, keys, row);
                let missing = self.shared.tuple.iter_mut().filter(|key| matches!(key.cell, Cell::Missing));
                missing.for_each(|key| key.cell = Cell::Nil);
                self.update_group(shape, reducers, sign, |state, shared, output| {
                    state.add(shared, output, row, sign);
                    Some(())
                });
            }
        }
        self.check_size(shape);
    }

    /// Adds `rows` to the group whose key is the tuple at hand, and calls `update` with each of its states.
    fn update_group(
        &mut self,
        shape: &Shape,
        reducers: &[Output],
        rows: i64,
        mut update: impl FnMut(&mut State, &mut Shared, &Output) -> Option<()>,
    ) -> Option<()> {
        let Fold { groups, shared, .. } = self;
        let group = match groups.get_mut(&shared.tuple[..]) {
            Some(group) => group,
            None => {
                shared.usage.held += tuple_bytes(&shared.tuple) + size_of::<Group>() + row_bytes(shape);
                let states = reducers.iter().map(|output| State::new(output, &mut shared.usage)).collect();
                groups.entry(shared.tuple[..].into()).or_insert(Group { rows: 0, states })
            }
        };
        group.rows = u32::try_from(i64::from(group.rows) + rows).ok()?;
        if group.rows == 0 {
            return groups.remove(&shared.tuple[..]).map(drop);
        }
        group.states.iter_mut().zip(reducers).try_for_each(|(state, output)| update(state, shared, output))
    }

    fn check_size(&mut self, shape: &Shape) {
        if RESULT_BYTES_MAX < self.bytes(shape, false) {
            (self.is_too_large, self.groups, self.best) = (true, BTreeMap::new(), Tally::default());
        }
    }

    fn refuse_large(&self) -> Parsed<()> {
        if self.is_too_large && self.failure.is_none() {
            return Err(limit(format_args!(
                "the groups or rows of the aggregation need more than {RESULT_BYTES_MAX} bytes; {CURE}"
            )));
        }
        Ok(())
    }

    /// The best rows in order, each with the key of its document.
    fn best<'f>(&'f self, shape: &'f Shape) -> impl Iterator<Item = (&'f [Ranked], &'f [u8])> {
        let count = if let Sink::Best { count, .. } = shape.sink { count } else { 0 };
        self.best.counts.keys().take(count).map(|tuple| (&tuple[..], key_of(shape, tuple)))
    }

    /// The keys of the documents that the reply may show, in order.
    pub fn keys<'f>(&'f self, shape: &'f Shape) -> impl Iterator<Item = &'f [u8]> {
        self.best(shape).map(|(_, key)| key)
    }

    /// Runs the tail. Returns the total and the rows of the reply. `slot_of` numbers a document by its key.
    pub fn finish(
        self,
        pipeline: &Pipeline,
        shape: &Shape,
        meter: &Meter,
        slot_of: &dyn Fn(&[u8]) -> Option<u32>,
    ) -> Parsed<(usize, Vec<Row>)> {
        if self.failure.as_ref().is_none_or(|(place, _)| place[0].cell.is_true()) && 0 < self.loaded {
            pipeline.check_declared(|nth| 0 < self.present[nth])?;
        }
        self.refuse_large()?;
        if let Some((_, error)) = self.failure {
            return Err(error);
        }
        let row = |slot, values: &mut dyn Iterator<Item = (usize, Cell)>| {
            let mut cells = vec![Cell::Missing; shape.score];
            values.filter(|(at, _)| *at < shape.score).for_each(|(at, cell)| cells[at] = cell);
            Row { slot, cells }
        };
        let (total, rows) = match &shape.sink {
            Sink::Best { layout, count } => {
                let rows = self.best.counts.into_keys().take(*count).map(|tuple| {
                    let slot = slot_of(key_of(shape, &tuple));
                    row(slot, &mut layout.iter().zip(tuple).map(|(at, value)| (at.0, value.cell)))
                });
                (self.passed as usize, Vec::from_iter(rows))
            }
            Sink::Groups { targets, reducers, .. } => {
                let total = self.groups.len();
                let rows = self.groups.into_iter().map(|(key, group)| {
                    let results = reducers.iter().zip(&group.states);
                    let results =
                        results.map(|(it, state)| (it.target, state.result(it.reducer, group.rows)));
                    row(
                        None,
                        &mut targets.iter().copied().zip(key.into_iter().map(|it| it.cell)).chain(results),
                    )
                });
                (total, rows.collect())
            }
        };
        pipeline.run_stages(shape.tail, (total.max(rows.len()), rows), meter)
    }

    /// Encodes a partition's fold. `put_content` appends the content of the document with a key, as one field.
    pub fn encode(
        &self,
        out: &mut Vec<u8>,
        shape: &Shape,
        put_content: &mut dyn FnMut(&mut Vec<u8>, &[u8]),
    ) -> Parsed<()> {
        self.refuse_large()?;
        out.put_i64_le(if self.failure.is_some() { 0 } else { self.passed });
        out.extend([&self.loaded].into_iter().chain(&self.present).map(|count| u8::from(0 < *count)));
        if let Some((place, error)) = &self.failure {
            let mut failure = Vec::new();
            put_counted(&mut failure, place, 1);
            failure.extend(error.to_string().as_bytes());
            codec::put(out, &failure);
            return Ok(());
        }
        codec::put(out, &[]);
        let check = |out: &[u8]| match out.len() {
            ..=ENCODED_BYTES_MAX => Ok(()),
            _ => Err(limit(format_args!(
                "the groups or sort keys of one partition take more than {ENCODED_BYTES_MAX} bytes; {CURE}"
            ))),
        };
        let Sink::Groups { reducers, .. } = &shape.sink else {
            return self.best(shape).try_for_each(|(tuple, key)| {
                put_counted(out, tuple, 1);
                put_content(out, key);
                check(out)
            });
        };
        self.groups.iter().try_for_each(|(key, group)| {
            put_counted(out, key, group.rows);
            group.states.iter().zip(reducers).for_each(|(state, output)| state.encode(out, output));
            check(out)
        })
    }

    /// Adds a fold that `encode` has written. Calls `found` with the key and the content of each of its rows.
    /// Returns `None` if the bytes are malformed.
    pub fn merge<'b>(
        &mut self,
        shape: &Shape,
        mut bytes: &'b [u8],
        found: &mut dyn FnMut(&[u8], &'b [u8]),
    ) -> Option<()> {
        let bytes = &mut bytes;
        self.passed = self.passed.checked_add(bytes.try_get_i64_le().ok().filter(|it| 0 <= *it)?)?;
        for count in [&mut self.loaded].into_iter().chain(&mut self.present) {
            *count += i64::from(bytes.try_get_u8().ok()?);
        }
        if let mut failure @ [_, ..] = codec::take(bytes)? {
            take_counted(&mut self.shared.tuple, &FAILURE_LAYOUT, &mut failure)?;
            let text = String::from_utf8_lossy(failure).replace(['\r', '\n'], " ");
            self.keep_first_failure(CommandError::text(text));
        }
        while !bytes.is_empty() && !self.has_failed() {
            match &shape.sink {
                Sink::Best { layout, count } => {
                    take_counted(&mut self.shared.tuple, layout, bytes)?;
                    found(key_of(shape, &self.shared.tuple), codec::take(bytes)?);
                    self.shared.count(&mut self.best, *count, 1, row_bytes(shape));
                }
                Sink::Groups { keys, reducers, .. } => {
                    let rows = take_counted(&mut self.shared.tuple, keys, bytes)?.into();
                    self.update_group(shape, reducers, rows, |it, shared, output| {
                        it.merge(shared, output, bytes)
                    })?;
                }
            }
            self.check_size(shape);
        }
        Some(())
    }
}

/// The key of the document of one of the best rows.
fn key_of<'t>(shape: &Shape, tuple: &'t [Ranked]) -> &'t [u8] {
    let Sink::Best { layout, .. } = &shape.sink else { return &[] };
    match layout.iter().zip(tuple).find(|(at, _)| at.0 == shape.key) {
        Some((_, Ranked { cell: Cell::Text(key), .. })) => key,
        _ => &[],
    }
}
