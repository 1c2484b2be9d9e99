//! [`Job`]: a search that runs in bounded steps while its index changes.
//!
//! It walks the slots in order and keeps the best hits. Each step first reads the index's journal, and tests the changed slots again. So
//! the result of an exact job is that of a search made in one piece at the moment of `finish`.

use super::Budget;
use super::arguments::Parsed;
use super::cost::{Meter, SHARE_MAX, WORK_PER_REPLY_BYTE};
use super::dictionary::Term;
use super::evaluate::{Evaluator, Seek};
use super::graph::{BREADTH_MAX, BREADTH_MIN};
use super::index::{Index, Value};
use super::partitions::partial::Partial;
use super::query::{Node, Probe, Query};
use super::request::{Order, Output, Request};
use super::results::{Context, fold_case, write_page};
use super::source::SortKey;
use crate::commands::reply::Reply;
use crate::commands::syntax;
use crate::error::{CommandError, Outcome};
use crate::table::Table;
use quorate_core::base::level;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The hits that are kept beyond those wanted, so that deleting a few of the best does not restart the search.
const SPARE_HITS: usize = 64;
/// What a search of the graph costs for each candidate, in nanoseconds.
const GRAPH_COST: usize = 8000;

pub(super) struct Job {
    request: Parsed<Request>,
    pub level: u64,
    parse_work: u64,
    /// The work of parsing and of an exact scan, once the job was admitted at this version of the index.
    estimate: Option<(u64, u64)>,
    pub index_id: u64,
    /// The result must be equal on all replicas.
    pub is_exact: bool,
    progress: Option<Progress>,
    partial: Option<Partial>,
}

#[derive(Default)]
struct Progress {
    /// The version of the index at the start, and at the last step.
    first_version: u64,
    version: u64,
    /// The slots that are left to test, if a graph has chosen them. Otherwise those from `cursor` on are left.
    candidates: Option<Vec<u32>>,
    cursor: u32,
    /// A bit for each slot that matches, and their number.
    matched: Vec<u64>,
    total: usize,
    /// Invariant: has every tested match that comes before `cutoff`.
    hits: BTreeSet<Hit>,
    cutoff: Option<Hit>,
}

/// Keys break ties, because slots differ between replicas.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Hit {
    pub rank: Rank,
    pub key: Rank,
    pub slot: u32,
}

/// Lower ranks come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Number(i64),
    Ascending(Term),
    Descending(Reverse<Term>),
    /// A JSON null in descending order.
    Null,
    Missing,
}

impl Rank {
    #[inline]
    fn number(number: f64, is_descending: bool) -> Rank {
        let bits = (number + 0.0).to_bits() as i64;
        let ordered = if bits < 0 { bits ^ i64::MAX } else { bits };
        Rank::Number(if is_descending { !ordered } else { ordered })
    }

    /// What `number` was given.
    pub fn value(&self, is_descending: bool) -> f64 {
        let Rank::Number(rank) = *self else { return f64::NAN };
        let ordered = if is_descending { !rank } else { rank };
        f64::from_bits(if ordered < 0 { ordered ^ i64::MAX } else { ordered } as u64)
    }

    fn text(text: Term, is_descending: bool) -> Rank {
        if is_descending { Rank::Descending(Reverse(text)) } else { Rank::Ascending(text) }
    }

    /// The rank of a nearest neighbour in another order.
    pub fn second(evaluator: Evaluator<'_>, order: Order, slot: u32) -> Rank {
        let budget = &mut Budget::unlimited();
        Rank::of(evaluator, order, slot, evaluator.score(slot, budget).unwrap_or(0.0), budget)
    }

    fn of(evaluator: Evaluator<'_>, order: Order, slot: u32, score: f64, budget: &mut Budget) -> Rank {
        let document = evaluator.index.document(slot);
        match order {
            Order::Key => Rank::Number(0),
            Order::Length => {
                document.map_or(Rank::Missing, |document| Rank::Number(document.frequencies.length.into()))
            }
            Order::Score => Rank::number(score, true),
            Order::Distance { probe, is_descending } => evaluator
                .distance(probe, slot, budget)
                .map_or(Rank::Missing, |distance| Rank::number(distance, is_descending)),
            Order::Field { field, is_descending, ignores_case } => {
                match document
                    .and_then(|document| document.sort_key(field))
                    .filter(|_| !evaluator.query.is_legacy())
                {
                    Some(SortKey::Null) if is_descending => return Rank::Null,
                    Some(SortKey::Null) => return Rank::Number(i64::MIN),
                    Some(SortKey::Array(text)) => {
                        budget.spend(text.len());
                        return Rank::text(text.clone(), is_descending);
                    }
                    None => {}
                }
                match document.map(|document| &document.values[field]) {
                    Some(Value::Numbers(numbers)) => Rank::number(numbers[0], is_descending),
                    Some(Value::Terms { first, .. }) => {
                        budget.spend(if ignores_case { 50 + 5 * first.len() } else { 20 });
                        let text =
                            if ignores_case { fold_case(first, evaluator.query) } else { first.clone() };
                        Rank::text(text, is_descending)
                    }
                    _ => Rank::Missing,
                }
            }
        }
    }
}

impl Job {
    /// `args` follow the index's name.
    pub fn new(op: Op, args: Args<'_>, index: &Index, level: u64, is_exact: bool) -> Job {
        let meter = Meter::default();
        let (request, partial) =
            Partial::parse(args, level, |args| Request::parse(op, args, &index.schema, level, &meter));
        Job {
            request,
            level,
            parse_work: meter.spent(),
            estimate: None,
            index_id: index.id,
            is_exact,
            progress: None,
            partial,
        }
    }

    /// What the job is expected to take from the work of its batch.
    pub fn work(&self) -> u64 {
        self.estimate.filter(|_| self.is_exact).map_or(self.parse_work, |(work, _)| work.min(SHARE_MAX))
    }

    pub fn hit_count(&self) -> usize {
        self.progress.as_ref().map_or(0, |progress| progress.hits.len())
    }

    /// Returns true once all slots are tested, or if the search is going to be refused.
    pub fn step(&mut self, index: &Index, budget: &mut Budget) -> bool {
        if self.estimate.is_none_or(|(_, version)| version != index.version) {
            let meter = Meter::default();
            if self.admit(index, &meter).is_err() {
                return true;
            }
            self.estimate = Some((meter.spent(), index.version));
        }
        let Ok(request) = &self.request else { return true };
        if let Some(is_done) = self.partial.as_mut().and_then(|partial| partial.step(index, request, budget))
        {
            return is_done;
        }
        let evaluator = Evaluator { index, query: &request.query };
        let progress = self.progress.get_or_insert_with(|| Progress::begin(evaluator, self.is_exact, budget));
        progress.advance(index, request, budget)
    }

    fn admit(&self, index: &Index, meter: &Meter) -> Parsed<&Request> {
        meter.add(self.parse_work as usize);
        let request = self.request.as_ref().map_err(Clone::clone)?;
        if level::METERING <= self.level {
            let graph = graph_search(index, &request.query, self.is_exact);
            meter.admit(request, index, graph.map(|(_, breadth)| GRAPH_COST * breadth))?;
        }
        Ok(request)
    }

    /// Does the rest of the search, and writes the reply. `args` are those of `new`.
    pub fn answer(mut self, args: Args<'_>, index: &Index, table: &Table, reply: &mut Reply<'_>) -> Outcome {
        let (meter, progress, partial) = (&Meter::default(), self.progress.take(), self.partial.take());
        let outcome = self.admit(index, meter).and_then(|request| {
            let search = || finish(progress, index, request, self.is_exact);
            let context = Context { evaluator: Evaluator { index, query: &request.query }, table, meter };
            if let Some(partial) = partial {
                return partial
                    .answer(context, request, self.is_exact, search)
                    .map(|answer| reply.bulk(&answer));
            }
            let (total, slots) =
                arrange(request, search(), &|slot| Rank::second(context.evaluator, request.order, slot));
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
        // Other searches run on one replica only, and a graph may have spared them the scan.
        if self.is_exact && level::METERING <= self.level {
            reply.spent += (meter.spent().min(SHARE_MAX) / WORK_PER_REPLY_BYTE) as usize;
        }
        outcome
    }

    #[cfg(test)]
    pub fn uses_graph(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.candidates.is_some())
    }
}

/// Runs the steps again after level 4 has refused them. Both attempts count against the same limits.
fn aggregate_at_level_3(
    args: Args<'_>,
    reply: &mut Reply<'_>,
    context: Context<'_>,
    matches: (usize, &[u32]),
    refusal: CommandError,
) -> Outcome {
    let index = context.evaluator.index;
    let Ok(Request { query, output: Output::Pipeline(pipeline), .. }) =
        &Request::with_level_3_steps(args, &index.schema, context.meter)
    else {
        return Err(refusal);
    };
    let context = Context { evaluator: Evaluator { index, query }, ..context };
    pipeline.write(reply, context, pipeline.run(context, matches).map_err(|_| refusal)?)
}

/// The probe and the number of candidates, if the query may use a graph.
fn graph_search<'q>(index: &Index, query: &'q Query, is_exact: bool) -> Option<(&'q Probe, usize)> {
    let knn = query.knn.filter(|_| !is_exact)?;
    let (probe, breadth) = (&query.probes[knn.probe], knn.ef_runtime.max(2 * knn.k).max(BREADTH_MIN));
    (breadth <= BREADTH_MAX && index.vectors(probe.field)?.options.has_graph()).then_some((probe, breadth))
}

/// The number of matches, and the wanted ones by their rank.
fn finish(progress: Option<Progress>, index: &Index, request: &Request, is_exact: bool) -> (usize, Vec<Hit>) {
    let Request { query, order, .. } = request;
    let (evaluator, budget) = (Evaluator { index, query }, &mut Budget::unlimited());
    let mut progress = progress.unwrap_or_else(|| Progress::begin(evaluator, is_exact, budget));
    progress.advance(index, request, budget);
    // Every write changes all scores a little, because they depend on the frequencies of words.
    if *order == Order::Score && query.knn.is_none() && progress.first_version != index.version {
        progress.score_again(index, request, is_exact, budget);
    }
    (progress.total, progress.hits.into_iter().take(request.wanted()).collect())
}

/// The total of the reply, and the slots of the best hits in their final order. `second` is `Rank::second`.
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

impl Progress {
    /// Returns true once all slots are tested.
    fn advance(&mut self, index: &Index, request: &Request, budget: &mut Budget) -> bool {
        let evaluator = Evaluator { index, query: &request.query };
        self.catch_up(evaluator, request.order, request.wanted(), budget);
        loop {
            if !self.scan(evaluator, request.order, request.wanted(), budget) {
                return false;
            }
            if self.cutoff.is_none() || request.wanted() <= self.hits.len() {
                return true;
            }
            // Too many of the best hits were deleted, or too few of the graph's candidates passed the filter.
            *self = Progress::exact(index);
        }
    }

    /// Ranks all matches of a finished search by their present scores, or only its hits if it need not be exact.
    fn score_again(&mut self, index: &Index, request: &Request, is_exact: bool, budget: &mut Budget) {
        let slots = if is_exact && self.cutoff.is_some() {
            (0..index.slot_end()).filter(|slot| self.mark(*slot, false)).collect()
        } else {
            self.hits.iter().map(|hit| hit.slot).collect()
        };
        let mut again = Progress { candidates: Some(slots), ..Progress::exact(index) };
        again.advance(index, request, budget);
        self.hits = again.hits;
    }

    fn exact(index: &Index) -> Progress {
        Progress { first_version: index.version, version: index.version, ..Progress::default() }
    }

    fn begin(Evaluator { index, query }: Evaluator<'_>, is_exact: bool, budget: &mut Budget) -> Progress {
        let mut progress = Progress::exact(index);
        let Some((probe, breadth)) = graph_search(index, query, is_exact) else { return progress };
        let vectors = index.vectors(probe.field);
        // Without a filter, a few spare candidates cover rounding and deletions.
        let count = query
            .knn
            .filter(|_| matches!(query.root, Node::All))
            .map_or(breadth, |knn| knn.k + knn.k / 4 + 8);
        if let Some((slots, horizon)) =
            vectors.and_then(|vectors| vectors.candidates(&probe.vector, breadth, count))
        {
            budget.spend(GRAPH_COST * breadth);
            progress.candidates = Some(match &query.root {
                Node::All => slots,
                root => Seek::of(index, root).0.among(slots.into_iter().collect()).collect(),
            });
            progress.cutoff = Some(Hit { rank: Rank::number(horizon, false), key: Rank::Number(0), slot: 0 });
        }
        progress
    }

    fn catch_up(&mut self, evaluator: Evaluator<'_>, order: Order, wanted: usize, budget: &mut Budget) {
        if self.version == evaluator.index.version {
            return;
        }
        let Some(changed) = evaluator.index.changes_since(self.version) else {
            *self = Progress::exact(evaluator.index);
            return;
        };
        self.version = evaluator.index.version;
        let (changed, before): (BTreeSet<u32>, _) = (changed.collect(), self.total);
        for slot in &changed {
            self.total -= usize::from(self.mark(*slot, false));
        }
        if self.total < before {
            budget.spend(20 * self.hits.len());
            self.hits.retain(|hit| !changed.contains(&hit.slot));
        }
        // The estimate of the work covers only what the seek lets through.
        let seek = Seek::of(evaluator.index, &evaluator.query.root).0;
        seek.among(changed).for_each(|slot| self.test(evaluator, order, wanted, slot, budget));
    }

    /// Tests at least one slot, so that a job advances whatever else has spent the budget. Returns true if none is left.
    fn scan(&mut self, evaluator: Evaluator<'_>, order: Order, wanted: usize, budget: &mut Budget) -> bool {
        while let Some(candidates) = &mut self.candidates {
            let Some(slot) = candidates.pop() else { return true };
            self.test(evaluator, order, wanted, slot, budget);
            if budget.is_spent() {
                return false;
            }
        }
        let (mut seek, size) = Seek::of(evaluator.index, &evaluator.query.root);
        // Every step builds the seek again, which must not become most of the work.
        let spent_min = budget.spent + size.work();
        loop {
            let slot = seek.next(self.cursor);
            if evaluator.index.slot_end() <= slot {
                self.cursor = evaluator.index.slot_end();
                return true;
            }
            self.cursor = slot + 1;
            self.test(evaluator, order, wanted, slot, budget);
            budget.spend(4 * size.lists);
            if budget.is_spent() && spent_min <= budget.spent {
                return false;
            }
        }
    }

    /// Sets the bit of a slot, and returns what it was.
    #[inline]
    fn mark(&mut self, slot: u32, is_match: bool) -> bool {
        let (at, bit) = (slot as usize / 64, 1 << (slot % 64));
        if self.matched.len() <= at {
            self.matched.resize(at + 1, 0);
        }
        let old = self.matched[at];
        self.matched[at] = if is_match { old | bit } else { old & !bit };
        old & bit != 0
    }

    #[inline]
    fn test(
        &mut self,
        evaluator: Evaluator<'_>,
        order: Order,
        wanted: usize,
        slot: u32,
        budget: &mut Budget,
    ) {
        let rank =
            match evaluator.query.knn {
                // Without a filter, the loop reads nothing but the vectors.
                Some(knn) if matches!(evaluator.query.root, Node::All) || evaluator.matches(slot, budget) => {
                    evaluator.distance(knn.probe, slot, budget).map(|distance| Rank::number(distance, false))
                }
                Some(_) => None,
                None if evaluator.query.after.as_deref().is_some_and(|after| {
                    evaluator.index.document(slot).is_none_or(|it| *it.key <= *after)
                }) =>
                {
                    None
                }
                None if order != Order::Score => {
                    evaluator.matches(slot, budget).then(|| Rank::of(evaluator, order, slot, 0.0, budget))
                }
                None => {
                    evaluator.score(slot, budget).map(|score| Rank::of(evaluator, order, slot, score, budget))
                }
            };
        let Some(rank) = rank.filter(|_| !self.mark(slot, true)) else { return };
        self.total += 1;
        if 0 < wanted && self.cutoff.as_ref().is_none_or(|cutoff| rank <= cutoff.rank) {
            let Evaluator { index, query } = evaluator;
            let key = index.document(slot).expect("the slot has matched").key.clone();
            let is_reversed = matches!(order, Order::Field { is_descending: true, .. })
                && query.knn.is_none()
                && !query.is_legacy();
            self.keep(Hit { rank, key: Rank::text(key, is_reversed), slot }, wanted, budget);
        }
    }

    fn keep(&mut self, hit: Hit, wanted: usize, budget: &mut Budget) {
        budget.spend(50);
        if self.cutoff.as_ref().is_none_or(|cutoff| hit < *cutoff) {
            budget.spend(300);
            self.hits.insert(hit);
            if wanted + SPARE_HITS < self.hits.len() {
                self.cutoff = self.hits.pop_last();
            }
        }
    }
}
