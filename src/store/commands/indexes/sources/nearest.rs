//! [`Nearest`]: finds the candidates of a vector search. It compares the query vector (the *probe*) with the documents' quantised vectors (*codes*), which gives a lower and an upper bound of each distance. It yields only the documents that these bounds cannot exclude. A *walk*, which is a search of the HNSW graph, may first narrow down the codes to compare. A *slot* is a document's number in the index.

use super::{FILL_LEN, Filled};
use crate::commands::indexes::Budget;
use crate::commands::indexes::evaluate::Evaluator;
use crate::commands::indexes::index::Index;
use crate::commands::indexes::postings::Slots;
use crate::commands::indexes::query::{Node, Query};
use crate::commands::indexes::rank::{Hit, Rank, ordered, unordered};
use crate::commands::indexes::select::Selection;
use crate::commands::indexes::vectors::{BREADTH_MAX, BREADTH_MIN};
use quorate_learn::nearest::Reach;
use roaring::bitmap::IntoIter;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The number of codes that are compared at a time. `AHEAD` is how many codes ahead they are prefetched.
const COMPARED_MAX: usize = 256;
const AHEAD: usize = 8;
/// The number of candidates that are kept beyond those wanted, so that deleting a few of the best does not
/// restart the search.
const SPARE: usize = 8;
/// The number of candidates that a walk follows for a range query. A range is expected to hold few vectors,
/// and the walk follows all of those anyway.
const RANGE_BREADTH: usize = 64;
/// Each step of a walk with a filter compares about twice as many codes, so it finds as much with fewer candidates.
const FILTERED_BREADTH_MIN: usize = BREADTH_MIN / 2;
/// A walk with a filter takes about as long as a scan of this many codes for each candidate that it follows.
const CODES_PER_CANDIDATE: usize = 48;
/// The graph becomes disconnected if the filter passes fewer than one in this many rows, overall or near the
/// probe.
const ROWS_PER_MATCH_MAX: usize = 25;
/// A walk gives up when the tests of its filter have taken this many nanoseconds.
const FILTER_WORK_MAX: usize = 4_000_000;

pub(in crate::commands::indexes) struct Nearest {
    probe: usize,
    /// The number of neighbours wanted, or `None` for a range query.
    k: Option<usize>,
    /// The fraction of the worst-case quantisation error that the bounds allow for.
    share: f64,
    slots: IntoIter,
    has_compared_all: bool,
    is_filter_exact: bool,
    /// Whether only the graph's candidates are compared, so that other slots were left out.
    is_partial: bool,
    /// The lowest upper bounds so far.
    highs: BinaryHeap<i64>,
    /// A slot whose lower bound is above this is discarded.
    threshold: i64,
    /// The slots that have not been discarded, by their lower bounds.
    kept: BinaryHeap<Reverse<(i64, u32)>>,
    yielded: usize,
    pub compared: usize,
}

/// The probe of the KNN clause, or of a range that every match must be in.
fn leading_probe(query: &Query) -> Option<usize> {
    fn required(node: &Node) -> Option<usize> {
        match node {
            Node::Near { probe } => Some(*probe),
            Node::And(nodes) => nodes.iter().find_map(required),
            Node::Weighted(_, node) => required(node),
            _ => None,
        }
    }
    query.knn.map(|knn| knn.probe).or_else(|| required(&query.root))
}

/// The number of candidates to follow, if the query may use a graph.
pub(in crate::commands::indexes) fn graph_breadth(index: &Index, query: &Query) -> Option<usize> {
    let probe = &query.probes[leading_probe(query)?];
    let breadth = match query.knn {
        Some(knn) => knn.ef_runtime.max(2 * knn.k).max(BREADTH_MIN),
        None => probe.epsilon.map(|_| RANGE_BREADTH)?,
    };
    (breadth <= BREADTH_MAX && index.vectors(probe.field)?.options.has_graph()).then_some(breadth)
}

/// Searches the graph, if that is worthwhile. On success, returns the candidate slots and the number of codes
/// that were compared.
fn walk(
    evaluator: Evaluator<'_>,
    probe: usize,
    selection: &Selection<'_>,
    budget: &mut Budget,
) -> Option<(Slots, usize)> {
    let Evaluator { index, query, .. } = evaluator;
    let (breadth, probe, candidates) =
        (graph_breadth(index, query)?, &query.probes[probe], selection.slots.len() as usize);
    let vectors = index.vectors(probe.field).filter(|vectors| vectors.has_useful_graph())?;
    let is_narrowed = candidates < index.slots.len();
    if is_narrowed && candidates < (CODES_PER_CANDIDATE * breadth).max(index.slots.len() / ROWS_PER_MATCH_MAX)
    {
        return None;
    }
    // For a range query the walk uses no filter, and the filter is applied afterwards.
    let is_filtered = query.knn.is_some() && (is_narrowed || !selection.is_exact);
    if is_filtered && 1 < query.probes.len() {
        return None;
    }
    let breadth = match query.knn.filter(|_| is_filtered) {
        Some(knn) => knn.ef_runtime.max(2 * knn.k).max(FILTERED_BREADTH_MIN),
        None => breadth,
    };
    let radius =
        probe.epsilon.map_or(f64::NEG_INFINITY, |epsilon| probe.radius + epsilon * probe.radius.abs());
    let tests = &mut Budget::limited(FILTER_WORK_MAX);
    let mut accepts = |slot| {
        selection.slots.contains(slot)
            && (selection.is_exact || !tests.is_spent() && evaluator.matches(slot, tests))
    };
    let found = vectors.walk(
        &probe.target,
        Reach { breadth, radius: radius as f32 },
        is_filtered.then_some(&mut |slot| vectors.accepts_any(slot, &mut accepts)),
    );
    budget.spend(tests.spent + 10 * found.tested + found.distances * (30 + probe.work() / 8));
    if !found.is_reliable || tests.is_spent() || ROWS_PER_MATCH_MAX * found.passed < found.tested {
        return None;
    }
    let slots = vectors.candidates(found.owners);
    Some((if is_narrowed { slots & &*selection.slots } else { slots }, found.distances))
}

impl Nearest {
    /// Plans a vector search, if the query is one. Also returns the name of the method, and the number of
    /// codes that a walk has compared.
    pub fn plan(
        evaluator: Evaluator<'_>,
        selection: &Selection<'_>,
        may_walk: bool,
        budget: &mut Budget,
    ) -> Option<(Nearest, &'static str, usize)> {
        let (Evaluator { index, query, .. }, probe) = (evaluator, leading_probe(evaluator.query)?);
        let quantizer = index.vectors(query.probes[probe].field)?.quantizer();
        let walked = may_walk.then(|| walk(evaluator, probe, selection, budget)).flatten();
        let is_filtered =
            selection.slots.len() < index.live.len() || query.knn.is_some() && !selection.is_exact;
        let method = match (walked.is_some(), is_filtered) {
            (true, true) => "graph with a filter",
            (true, false) => "graph",
            (false, true) => "postings, then a scan of their vectors",
            (false, false) => "scan of vectors",
        };
        let is_partial = walked.is_some();
        let (slots, distances) = walked.unwrap_or_else(|| (selection.slots.clone().into_owned(), 0));
        let k = query.knn.map(|knn| knn.k);
        let nearest = Nearest {
            probe,
            k,
            share: if is_partial { quantizer.likely_share() } else { 1.0 },
            slots: if k == Some(0) { Slots::new() } else { slots }.into_iter(),
            has_compared_all: false,
            is_filter_exact: selection.is_exact,
            is_partial,
            highs: BinaryHeap::new(),
            threshold: ordered(query.probes[probe].radius),
            kept: BinaryHeap::new(),
            yielded: 0,
            compared: 0,
        };
        Some((nearest, method, distances))
    }

    /// Whether all codes have been compared, so that the source now yields slots by their lower bounds.
    pub fn is_ranking(&self) -> bool {
        self.has_compared_all
    }

    /// First compares the codes, some at a time. Then yields the kept slots by their lower bounds, until no
    /// further one can come before `last`.
    pub fn fill(
        &mut self,
        evaluator: Evaluator<'_>,
        last: Option<&Hit>,
        out: &mut Vec<u32>,
        budget: &mut Budget,
    ) -> Filled {
        if !self.has_compared_all {
            self.compare(evaluator, out, budget);
            return Filled::More;
        }
        let Some(k @ 1..) = self.k else { return Filled::Enough };
        let limit = last.map_or(self.threshold, |hit| {
            if let Rank::Number(rank) = hit.rank { rank.min(self.threshold) } else { self.threshold }
        });
        // Each round may wait for the disk, so the first yields all slots that are likely to be needed.
        let count = if self.yielded < k { k - self.yielded + 1 } else { self.yielded }.min(8 * FILL_LEN);
        while out.len() < count && self.kept.peek().is_some_and(|Reverse((low, _))| *low <= limit) {
            out.extend(self.kept.pop().map(|Reverse((_, slot))| slot));
        }
        self.yielded += out.len();
        let has_discarded = self.is_partial || self.threshold < ordered(f64::INFINITY);
        match last {
            _ if !out.is_empty() => Filled::More,
            Some(hit) if hit.rank <= Rank::Number(self.threshold) => Filled::Enough,
            _ if has_discarded => Filled::TooFew,
            _ => Filled::Enough,
        }
    }

    /// Compares the next codes with the probe. A range query yields the slots that may be in range at once,
    /// and a KNN query keeps them for later.
    fn compare(&mut self, evaluator: Evaluator<'_>, out: &mut Vec<u32>, budget: &mut Budget) {
        let probe = &evaluator.query.probes[self.probe];
        let vectors = evaluator.index.vectors(probe.field).expect("a probe has a vector field");
        let len = if self.is_filter_exact || self.k.is_none() { COMPARED_MAX } else { FILL_LEN };
        let (slots, quantizer) =
            (SmallVec::<[u32; COMPARED_MAX]>::from_iter(self.slots.by_ref().take(len)), vectors.quantizer());
        (self.has_compared_all, self.compared) = (slots.is_empty(), self.compared + slots.len());
        budget.spend(slots.len() * (10 + probe.work() / 8));
        slots.iter().take(AHEAD).for_each(|slot| vectors.prefetch(*slot));
        let codes = slots.iter().enumerate().filter_map(|(at, slot)| {
            slots.get(at + AHEAD).into_iter().for_each(|slot| vectors.prefetch(*slot));
            Some((*slot, vectors.code(*slot)?))
        });
        quantizer.scan(&probe.target, codes, (unordered(self.threshold), self.share), |slot, bounds| {
            let [low, high] = bounds.map(ordered);
            if low <= self.threshold {
                match self.k {
                    Some(k) => self.keep(evaluator, (slot, k), [low, high], budget),
                    None => out.push(slot),
                }
            }
        });
    }

    /// Keeps a slot that may match, and lowers `threshold` once more than `k + SPARE` certain matches are
    /// nearer. A match is uncertain while its filter waits for a record on disk.
    #[inline(never)]
    fn keep(
        &mut self,
        evaluator: Evaluator<'_>,
        (slot, k): (u32, usize),
        [low, high]: [i64; 2],
        budget: &mut Budget,
    ) {
        budget.spend(50);
        let is_match = self.is_filter_exact || evaluator.matches(slot, budget);
        let is_certain = !evaluator.records.has_missed.take();
        if is_match || !is_certain {
            self.kept.push(Reverse((low, slot)));
        }
        if is_match && is_certain && high < self.threshold {
            self.highs.push(high);
            if k + SPARE < self.highs.len() {
                self.threshold = self.highs.pop().expect("it is not empty");
            }
        }
    }
}
