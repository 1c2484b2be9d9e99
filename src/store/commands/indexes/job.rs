//! [`Job`]: a search that runs in bounded steps, and then writes its reply. A *slot* is a document's number in the index, and a *cold* record is one that is only on disk.

use super::Budget;
use super::aggregate::{Input, Pipeline, Stream};
use super::arguments::Parsed;
use super::cost::{Meter, Room, SHARE_MAX, WORK_PER_REPLY_BYTE};
use super::evaluate::Evaluator;
use super::index::Index;
use super::partitions::partial::{self, Partial};
use super::progress::Progress;
use super::rank::{Hit, Rank};
use super::records::{FETCHED_BYTES_MAX, Records};
use super::request::{Order, Output, Request};
use super::results::{Context, write_page};
use super::sources::graph_breadth;
use crate::commands::reply::Reply;
use crate::commands::syntax;
use crate::error::{CommandError, Outcome};
use crate::table::Table;
use crate::values::Readiness;
use quorate_core::base::level;
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::Op;
use quorate_resp::batch::Args;

/// The work that a search of a vector graph is charged for each candidate.
const GRAPH_COST: usize = 8000;
/// The number of documents that an aggregation fetches at a time.
const ROWS_FETCHED_MAX: usize = 1024;
/// The most results whose documents are prefetched for the reply. Prefetching also stops at the size limit of
/// a reply. Further documents are read while the store waits.
const RESULTS_FETCHED_MAX: usize = 16 << 10;
/// A streamed aggregation counts as one hit for this many bytes that it holds.
const HIT_BYTES: usize = 256;

pub(crate) struct Job {
    request: Parsed<Request>,
    pub level: u64,
    parse_work: u64,
    /// The estimated work of parsing and of an exact scan, the work that is left after that, and the version
    /// of the index at which the job was admitted with that estimate.
    estimate: Option<(u64, Room, u64)>,
    pub index_id: u64,
    /// Whether the result must be equal on all replicas.
    pub is_exact: bool,
    progress: Option<Progress>,
    stream: Option<Stream>,
    /// Set if a coordinator has asked for this partition's part of a search across partitions.
    partial: Option<Partial>,
    records: Records,
    /// The hits whose records an aggregation has yet to read, and how many at its end are being fetched.
    unread: Option<(Vec<u32>, usize)>,
}

impl Job {
    /// `args` follow the index's name.
    pub fn new(op: Op, args: Args<'_>, index: &Index, level: u64, is_exact: bool) -> Job {
        let meter = Meter::default();
        let (request, partial) = Partial::parse(args, &index.schema, level, |args| {
            Request::parse(op, args, &index.schema, level, &meter)
        });
        Job {
            request,
            level,
            parse_work: meter.spent(),
            estimate: None,
            index_id: index.id,
            is_exact,
            progress: None,
            stream: None,
            partial,
            records: Records::default(),
            unread: None,
        }
    }

    /// The amount of its batch's work limit that the job is expected to use.
    pub fn work(&self) -> u64 {
        let streamed = self.stream.as_ref().map_or(0, |stream| stream.work.spent);
        self.estimate
            .filter(|_| self.is_exact)
            .map_or(self.parse_work, |(work, ..)| (work + streamed).min(SHARE_MAX))
    }

    pub fn hit_count(&self) -> usize {
        let streamed = self.request.as_ref().ok().and_then(Request::streamed).zip(self.stream.as_ref());
        self.progress.as_ref().map_or(0, |progress| progress.hits.len())
            + streamed.map_or(0, |((_, shape), stream)| stream.bytes(shape) / HIT_BYTES)
    }

    /// Whether the cold values that the job has requested have arrived.
    pub fn readiness(&self) -> Readiness {
        self.records.readiness()
    }

    /// Returns true once the reply can be written without waiting, or if the search is going to be refused.
    pub fn step(&mut self, index: &Index, table: &Table, budget: &mut Budget) -> bool {
        if self.estimate.is_none_or(|(.., version)| version != index.version) {
            let meter = Meter::default();
            if self.admit(index, &meter).is_err() {
                return true;
            }
            self.estimate = Some((meter.spent(), meter.room(), index.version));
        }
        let (Ok(request), Some((_, room, _))) = (&self.request, self.estimate) else { return true };
        let evaluator = Evaluator { index, query: &request.query, table, records: &self.records };
        if let Some(is_done) = self.partial.as_mut().and_then(|partial| partial.step(evaluator, budget)) {
            return is_done;
        }
        let progress =
            self.progress.get_or_insert_with(|| Progress::begin(evaluator, request, self.is_exact, budget));
        let is_found = progress.advance(evaluator, request, budget);
        if is_found && let Some((pipeline, shape)) = request.streamed() {
            let (matches, is_exact) = (&progress.matched, self.is_exact);
            let input = Input { evaluator, pipeline, shape, matches, room, is_exact };
            let stream = self.stream.get_or_insert_with(|| Stream::new(input));
            let shows_records = table.storage.has_cold() && pipeline.reads_records(&index.schema, false);
            return stream.advance(input, budget)
                && (!shows_records
                    || pipeline.is_grouped
                    || fetch_results(
                        evaluator,
                        stream.fold.keys(shape).filter_map(|key| index.slots.get(key).copied()),
                    ));
        }
        if !is_found || !table.storage.has_cold() {
            return is_found;
        }
        self.records.defers.set(false);
        let hits = || progress.hits.iter().take(request.wanted()).map(|hit| hit.slot);
        let skipped = match &request.output {
            Output::Page(page) if !page.has_content && !request.ranks_twice() => return true,
            Output::Page(page) => {
                if self.partial.is_some() || request.ranks_twice() {
                    0
                } else {
                    page.offset
                }
            }
            Output::Pipeline(pipeline) if !pipeline.reads_records(&index.schema, false) => return true,
            Output::Pipeline(pipeline) => {
                // An exact search skips this, because all replicas must count the same work, and so must read
                // the rows in one go.
                if !self.is_exact
                    && RESULTS_FETCHED_MAX / 4 < progress.hits.len()
                    && pipeline.reads_records(&index.schema, true)
                {
                    let unread = self.unread.get_or_insert_with(|| (hits().collect(), 0));
                    return read_rows(evaluator, pipeline, unread, budget);
                }
                0
            }
        };
        fetch_results(evaluator, hits().skip(skipped))
    }

    /// Returns the parsed request, unless its estimated work exceeds a limit.
    fn admit(&self, index: &Index, meter: &Meter) -> Parsed<&Request> {
        meter.add(self.parse_work as usize);
        let request = self.request.as_ref().map_err(Clone::clone)?;
        if level::V4 <= self.level {
            let graph = graph_breadth(index, &request.query).filter(|_| !self.is_exact);
            meter.admit(request, index, self.level, graph.map(|breadth| GRAPH_COST * breadth))?;
        }
        Ok(request)
    }

    /// Finishes the search, and writes the reply. `args` are the same as for `new`.
    pub fn answer(mut self, args: Args<'_>, index: &Index, table: &Table, reply: &mut Reply<'_>) -> Outcome {
        let (meter, progress, partial) = (&Meter::default(), self.progress.take(), self.partial.take());
        let stream = self.stream.take();
        self.records.defers.set(false);
        self.records.follow(index);
        let outcome = self.admit(index, meter).and_then(|request| {
            let evaluator = Evaluator { index, query: &request.query, table, records: &self.records };
            let context = Context { evaluator, meter };
            if let Some((pipeline, shape)) = request.streamed()
                && matches!(partial, None | Some(Partial::Matches(_)))
            {
                let (is_exact, room) = (self.is_exact, meter.room());
                let matches = &Progress::finish(progress, evaluator, request, is_exact).matched;
                let fold = Stream::finish(
                    stream,
                    Input { evaluator, pipeline, shape, matches, room, is_exact },
                    meter,
                )?;
                if partial.is_some() {
                    return partial::folded(context, request, shape, &fold).map(|answer| reply.bulk(&answer));
                }
                let rows = fold.finish(pipeline, shape, meter, &|key| index.slots.get(key).copied())?;
                return pipeline.write(reply, context, rows);
            }
            if let Some(partial) = partial {
                return partial
                    .answer(context, request, self.is_exact, progress)
                    .map(|answer| reply.bulk(&answer));
            }
            let found = Progress::finish(progress, evaluator, request, self.is_exact).into_hits(request);
            let (total, slots) =
                arrange(request, found, &|slot| Rank::second(evaluator, request.order, slot));
            match &request.output {
                Output::Page(page) => write_page(reply, context, page, (total, &slots)),
                Output::Pipeline(pipeline) => match pipeline.run(context, (total, &slots)) {
                    Err(refusal) if syntax::accepts_level_3(self.level) && !request.query.is_legacy() => {
                        aggregate_at_level_3(args, reply, context, (total, &slots), refusal)
                    }
                    rows => pipeline.write(reply, context, rows?),
                },
            }
        });
        // Only exact searches are charged. Others run on one replica only, and a graph may have spared them
        // the scan.
        if self.is_exact && level::V4 <= self.level {
            reply.spent += (meter.spent().min(SHARE_MAX) / WORK_PER_REPLY_BYTE) as usize;
        }
        outcome
    }

    #[cfg(test)]
    pub fn method(&self) -> Option<&'static str> {
        self.progress.as_ref().map(|progress| progress.summary.method)
    }
}

/// Starts fetching the cold documents of a reply. Returns whether they have arrived.
fn fetch_results(evaluator: Evaluator<'_>, slots: impl Iterator<Item = u32>) -> bool {
    let Evaluator { index, records, .. } = evaluator;
    let fetched =
        slots.take(RESULTS_FETCHED_MAX).take_while(|_| records.reads.borrow().bytes() < REPLY_BYTES_MAX);
    for document in fetched.filter_map(|slot| index.document(slot)) {
        evaluator.prefetch(document);
    }
    records.readiness() == Readiness::Ready
}

/// Reads the values that an aggregation's steps need from cold documents. Returns true when that is done.
fn read_rows(
    evaluator: Evaluator<'_>,
    pipeline: &Pipeline,
    (unread, fetched): &mut (Vec<u32>, usize),
    budget: &mut Budget,
) -> bool {
    let Evaluator { index, records, .. } = evaluator;
    loop {
        if *fetched == 0 {
            records.release();
            let slots = unread
                .iter()
                .rev()
                .take(ROWS_FETCHED_MAX)
                .take_while(|_| records.reads.borrow().bytes() < FETCHED_BYTES_MAX);
            for slot in slots {
                index.document(*slot).into_iter().for_each(|document| _ = evaluator.prefetch(document));
                *fetched += 1;
            }
        }
        if unread.is_empty() || records.readiness() != Readiness::Ready || budget.is_spent() {
            return unread.is_empty();
        }
        *fetched -= 1;
        if let Some(slot) = unread.pop().filter(|slot| index.document(*slot).is_some()) {
            let (meter, mut bytes) = (&Meter::default(), 0);
            let cells = pipeline.cells(Context { evaluator, meter }, slot, &mut bytes);
            budget.spend(2000 + meter.spent() as usize);
            let Some(cells) = cells.ok().filter(|_| records.keeps_row(bytes)) else {
                // The reply is going to be an error.
                unread.clear();
                return true;
            };
            records.rows.borrow_mut().insert(slot, (cells, bytes, meter.unjustified()));
        }
    }
}

/// Runs the aggregation steps again by the rules of feature level 3, after those of level 4 have refused
/// them. Both attempts count against the same limits.
fn aggregate_at_level_3(
    args: Args<'_>,
    reply: &mut Reply<'_>,
    context: Context<'_>,
    matches: (usize, &[u32]),
    refusal: CommandError,
) -> Outcome {
    let Ok(Request { query, output: Output::Pipeline(pipeline), .. }) =
        &Request::with_level_3_steps(args, &context.evaluator.index.schema, context.meter)
    else {
        return Err(refusal);
    };
    context.evaluator.records.rows.take();
    let context = Context { evaluator: Evaluator { query, ..context.evaluator }, ..context };
    pipeline.write(reply, context, pipeline.run(context, matches).map_err(|_| refusal)?)
}

/// Returns the total of the reply, and the slots of the best hits in their final order. `second` gives a
/// hit's rank for a request that ranks twice (see `Rank::second`).
pub(super) fn arrange(
    request: &Request,
    (total, mut hits): (usize, Vec<Hit>),
    second: &dyn Fn(u32) -> Rank,
) -> (usize, Vec<u32>) {
    if request.ranks_twice() {
        hits.iter_mut().for_each(|hit| hit.rank = second(hit.slot));
        // Equal scores stay in the order of their distances.
        hits.sort_by(|a, b| if request.order == Order::Score { a.rank.cmp(&b.rank) } else { a.cmp(b) });
    }
    (request.query.knn.map_or(total, |_| hits.len()), hits.iter().map(|hit| hit.slot).collect())
}
