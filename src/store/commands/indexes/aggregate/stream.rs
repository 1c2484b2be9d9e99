//! [`Stream`]: feeds the matches of an aggregation to its [`Fold`], in bounded steps. A *slot* is a document's
//! number in the index, and a *cold* record is one that is only on disk.
//!
//! Like a search, it gives the result of the moment at which it ends, although entries are applied between
//! its steps. A new match is simply added. But the old values of a changed one are gone, so the first such
//! change makes the stream begin again with a `Ledger`, which lets it take rows out. If even that fails, the
//! stream gives up, and the command runs it in one go.

use super::fold::{Fold, RESULT_BYTES_MAX};
use super::ledger::{Entry, Ledger};
use super::shape::Shape;
use super::tally::heap_bytes;
use super::{Pipeline, Stage};
use crate::commands::indexes::Budget;
use crate::commands::indexes::arguments::Parsed;
use crate::commands::indexes::cost::{Meter, Room, Work};
use crate::commands::indexes::evaluate::Evaluator;
use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::postings::Slots;
use crate::commands::indexes::records::FETCHED_BYTES_MAX;
use crate::commands::indexes::results::Context;
use crate::error::CommandError;
use crate::values::Readiness;
use roaring::bitmap::IntoIter;

/// The number of cold documents that are fetched at a time.
const FETCHED_MAX: usize = 1024;
/// The work of a row, and of each cell that the sink reads. Changing them needs a new feature level.
const ROW_WORK: usize = 100;
const INPUT_WORK: usize = 100;
/// The nanoseconds that reading a fetched record takes. Only the budget counts them.
const COLD_WORK: usize = 2000;
/// The spare rows of the first attempt with a ledger. Each later attempt has this many times more.
const SPARE_FACTOR: usize = 32;
const SPARE_MAX: usize = SPARE_FACTOR.pow(5);

/// What a stream reads. `matches` must be those of the index as it is now.
#[derive(Clone, Copy)]
pub(in crate::commands::indexes) struct Input<'a> {
    pub evaluator: Evaluator<'a>,
    pub pipeline: &'a Pipeline,
    pub shape: &'a Shape,
    pub matches: &'a Slots,
    /// The work that the rows may take.
    pub room: Room,
    /// Whether the result must be equal on all replicas.
    pub is_exact: bool,
}

pub(in crate::commands::indexes) struct Stream {
    pub fold: Fold,
    /// The work of the rows in `fold`.
    pub work: Work,
    /// The version of the index at the start. `version` is the one at the last step.
    first_version: u64,
    version: u64,
    /// The slots whose rows are in `fold`.
    folded: Slots,
    /// The other matches. `fetched` has those whose records have been requested, and may be outdated.
    unread: IntoIter,
    fetched: Vec<u32>,
    /// The number of rows that do not count against the budget because writes have caused them. Otherwise
    /// writes could keep the stream from ever ending.
    free_rows: u64,
    /// Present unless `spare` is 0.
    ledger: Option<Ledger>,
    spare: usize,
    has_given_up: bool,
    /// The buffers of the row at hand, and of its expressions.
    row: Vec<Cell>,
    stack: Vec<Cell>,
}

impl Stream {
    pub fn new(input: Input<'_>) -> Stream {
        Stream::with_spare(input, 0)
    }

    fn with_spare(input: Input<'_>, spare: usize) -> Stream {
        let version = input.evaluator.index.version;
        Stream {
            fold: Fold::new(input.pipeline, spare),
            work: Work::default(),
            first_version: version,
            version,
            folded: Slots::new(),
            unread: input.matches.clone().into_iter(),
            fetched: Vec::new(),
            free_rows: 0,
            ledger: (0 < spare).then(Ledger::default),
            spare,
            has_given_up: SPARE_MAX < spare,
            row: Vec::new(),
            stack: Vec::new(),
        }
    }

    /// An upper bound of the memory that the stream holds, apart from its sets of slots.
    pub fn bytes(&self, shape: &Shape) -> usize {
        self.fold.bytes(shape, true) + self.ledger.as_ref().map_or(0, |ledger| ledger.bytes)
    }

    /// Does the rest of a stream, waits for the disk if it must, and charges the work of all rows.
    pub fn finish(mut stream: Option<Stream>, input: Input<'_>, meter: &Meter) -> Parsed<Fold> {
        let budget = &mut Budget::unlimited();
        stream.iter_mut().for_each(|stream| _ = stream.advance(input, budget));
        let stream = stream.filter(|stream| stream.is_final(input)).unwrap_or_else(|| {
            let mut fresh = Stream::new(input);
            fresh.advance(input, budget);
            fresh
        });
        meter.absorb(stream.work).map(|()| stream.fold)
    }

    /// Whether a stream that has ended may answer. An exact one must equal a stream that saw no writes. But
    /// every write changes all scores a little, and a failure is not taken out with its row.
    fn is_final(&self, input: Input<'_>) -> bool {
        let is_fragile = input.shape.orders_by_score()
            || input.pipeline.reads_scores()
            || self.fold.has_failed()
            || input.room.is_exceeded(self.work);
        let may_differ = input.is_exact && is_fragile && self.first_version != self.version;
        !self.has_given_up && !may_differ
    }

    /// Continues the stream, and returns true once it has ended. It makes some progress even if the budget is
    /// already spent, unless it waits for the disk.
    pub fn advance(&mut self, input: Input<'_>, budget: &mut Budget) -> bool {
        let Evaluator { index, table, records, .. } = input.evaluator;
        records.defers.set(false);
        if self.version != index.version && !self.has_given_up && !self.catch_up(input) {
            let spare = if budget.may_pause { SPARE_FACTOR * self.spare.max(1) } else { 0 };
            *self = Stream::with_spare(input, spare);
        }
        let prefetches =
            budget.may_pause && table.storage.has_cold() && input.pipeline.reads_records(&index.schema, true);
        // After a failure an exact stream goes on, because which error comes first must not depend on slots.
        while !self.has_given_up
            && !input.room.is_exceeded(self.work)
            && (input.is_exact || !self.fold.is_too_large())
        {
            if prefetches && self.fetched.is_empty() {
                self.fetch(input.evaluator, budget);
            }
            if prefetches && !self.fetched.is_empty() && records.readiness() != Readiness::Ready {
                return false;
            }
            let Some(slot) = self.fetched.pop().or_else(|| self.unread.next()) else { break };
            let before = budget.spent;
            if input.matches.contains(slot) && self.folded.insert(slot) {
                self.add(input, slot, budget);
                budget.spend(if prefetches { COLD_WORK } else { 0 });
            }
            if 0 < self.free_rows {
                self.free_rows -= 1;
                budget.extend(budget.spent - before);
            } else if budget.is_spent() {
                return false;
            }
        }
        true
    }

    /// Starts fetching the records of the next matches.
    fn fetch(&mut self, evaluator: Evaluator<'_>, budget: &mut Budget) {
        evaluator.records.release();
        while self.fetched.len() < FETCHED_MAX
            && evaluator.records.reads.borrow().bytes() < FETCHED_BYTES_MAX
            && let Some(slot) = self.unread.next()
        {
            evaluator.index.document(slot).into_iter().for_each(|document| _ = evaluator.prefetch(document));
            self.fetched.push(slot);
            budget.spend(ROW_WORK);
        }
    }

    /// Takes out the rows of the documents that have changed since the last step. Returns false if the stream
    /// must begin again instead.
    fn catch_up(&mut self, input: Input<'_>) -> bool {
        let Input { evaluator: Evaluator { index, .. }, pipeline, shape, matches, .. } = input;
        let Some(changed) = index.changes_since(self.version).map(Slots::from_iter) else { return false };
        // An approximate search that has begun again can also lose matches that have not changed.
        let outdated = (&self.folded & &changed) | (&self.folded - matches);
        for slot in &outdated {
            let Some(ledger) = &mut self.ledger else { return false };
            self.row.clear();
            self.row.resize(shape.key + 1, Cell::Missing);
            let entry = ledger.exchange(slot, Entry::default(), &mut self.row, &shape.inputs);
            self.work -= entry.work;
            if entry.is_loaded {
                self.fold.add(pipeline, shape, &self.row, entry.has_passed, -1);
            }
        }
        self.folded -= outdated;
        self.unread = (matches - &self.folded - Slots::from_iter(&self.fetched)).into_iter();
        (self.version, self.free_rows) = (index.version, self.free_rows + changed.intersection_len(matches));
        !self.fold.is_short()
    }

    /// Reads a match, runs the head on it, and adds it to the fold.
    fn add(&mut self, input: Input<'_>, slot: u32, budget: &mut Budget) {
        let Input { evaluator, pipeline, shape, .. } = input;
        #[cfg(test)]
        crate::commands::search::tests::aggregation::STREAMED.with(|rows| rows.update(|it| it + 1));
        let meter = &Meter::of_row();
        meter.add(ROW_WORK);
        let outcome = pipeline.run_head(Context { evaluator, meter }, slot, &mut self.row, &mut self.stack);
        let (is_loaded, has_passed) = (!matches!(outcome, Err((0, _))), matches!(outcome, Ok(true)));
        self.row.resize(shape.key + 1, Cell::Missing);
        if outcome.is_err() || has_passed && shape.needs_place() {
            let score = shape.is_scored.then(|| evaluator.score(slot, budget).unwrap_or(0.0));
            let key = evaluator.index.document(slot).expect("a match has a document").key.clone();
            (self.row[shape.score], self.row[shape.key]) =
                (score.map_or(Cell::Missing, Cell::of), Cell::Text(key));
        }
        if let Err((stage, error)) = outcome {
            self.fold.fail(stage, [shape.score, shape.key].map(|at| self.row[at].clone()), error);
        }
        if has_passed {
            meter.add(shape.inputs.iter().map(|at| INPUT_WORK + 2 * heap_bytes(&self.row[*at])).sum());
        }
        if is_loaded {
            self.fold.add(pipeline, shape, &self.row, has_passed, 1);
        }
        self.work += meter.work();
        budget.spend(meter.spent() as usize);
        if let Some(ledger) = &mut self.ledger {
            let entry = Entry { work: meter.work(), is_loaded, has_passed };
            ledger.exchange(slot, entry, &mut self.row, &shape.inputs);
            self.has_given_up = 2 * RESULT_BYTES_MAX < self.bytes(shape);
        }
    }
}

impl Pipeline {
    /// Loads a match into `row`, and runs the head on it. Returns whether its filters keep the row. An error
    /// comes with its stage, which is 0 for loading.
    pub fn run_head(
        &self,
        context: Context<'_>,
        slot: u32,
        row: &mut Vec<Cell>,
        stack: &mut Vec<Cell>,
    ) -> Result<bool, (usize, CommandError)> {
        self.load_row(context, slot, &mut 0, row).map_err(|error| (0, error))?;
        stack.clear();
        for (number, stage) in (1..).zip(&self.stages) {
            let (Stage::Apply(expression, _) | Stage::Filter(expression)) = stage else { break };
            let value = expression.evaluate(row, stack, context.meter).map_err(|error| (number, error))?;
            match stage {
                Stage::Apply(_, position) => row[*position] = value,
                _ if value.is_true() => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}
