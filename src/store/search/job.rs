//! [`Job`]: a search that runs in bounded steps while its index changes.
//!
//! It walks the slots in order and keeps the best hits. Each step first reads the index's journal, and tests the changed slots again. So
//! the result of an exact job is that of a search made in one piece at the moment of `finish`.

use super::Budget;
use super::dictionary::Term;
use super::evaluate::{Evaluator, Seek};
use super::graph::{BREADTH_MAX, BREADTH_MIN};
use super::index::{Index, Key, Value};
use super::query::Node;
use super::request::{Order, Request};
use super::text::lowercase;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The hits that are kept beyond those wanted, so that deleting a few of the best does not restart the search.
const SPARE_HITS: usize = 64;
/// What a search of the graph costs for each candidate, in nanoseconds.
const GRAPH_COST: usize = 8000;

pub(super) struct Job {
    pub request: Request,
    pub index_id: u64,
    /// The result must be equal on all replicas.
    pub is_exact: bool,
    progress: Option<Progress>,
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
struct Hit {
    rank: Rank,
    key: Key,
    slot: u32,
}

/// Lower ranks come first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Number(i64),
    Ascending(Term),
    Descending(Reverse<Term>),
    Missing,
}

impl Rank {
    #[inline]
    fn number(number: f64, is_descending: bool) -> Rank {
        let bits = (number + 0.0).to_bits() as i64;
        let ordered = if bits < 0 { bits ^ i64::MAX } else { bits };
        Rank::Number(if is_descending { !ordered } else { ordered })
    }

    fn of(evaluator: Evaluator<'_>, order: Order, slot: u32, score: f64, budget: &mut Budget) -> Rank {
        match order {
            Order::Score => Rank::number(score, true),
            Order::Distance { probe, is_descending } => evaluator
                .distance(probe, slot, budget)
                .map_or(Rank::Missing, |distance| Rank::number(distance.into(), is_descending)),
            Order::Field { field, is_descending, ignores_case } => {
                match evaluator.index.document(slot).map(|document| &document.values[field]) {
                    Some(Value::Numbers(numbers)) => Rank::number(numbers[0], is_descending),
                    Some(Value::Terms { first, .. }) => {
                        budget.spend(if ignores_case { 50 + 5 * first.len() } else { 20 });
                        let text = if ignores_case { lowercase(first).into() } else { first.clone() };
                        if is_descending { Rank::Descending(Reverse(text)) } else { Rank::Ascending(text) }
                    }
                    _ => Rank::Missing,
                }
            }
        }
    }
}

impl Job {
    pub fn new(request: Request, index: &Index, is_exact: bool) -> Job {
        Job { request, index_id: index.id, is_exact, progress: None }
    }

    pub fn hit_count(&self) -> usize {
        self.progress.as_ref().map_or(0, |progress| progress.hits.len())
    }

    /// Returns true once all slots are tested.
    pub fn step(&mut self, index: &Index, budget: &mut Budget) -> bool {
        let (request, is_exact) = (&self.request, self.is_exact);
        let evaluator = Evaluator { index, query: &request.query };
        let progress = self.progress.get_or_insert_with(|| Progress::begin(evaluator, is_exact, budget));
        progress.catch_up(evaluator, request.order, request.wanted(), budget);
        loop {
            if !progress.scan(evaluator, request.order, request.wanted(), budget) {
                return false;
            }
            if progress.cutoff.is_none() || request.wanted() <= progress.hits.len() {
                return true;
            }
            // Too many of the best hits were deleted, or too few of the graph's candidates passed the filter.
            *progress = Progress::exact(index);
        }
    }

    /// The number of matches, and the slots of the wanted ones in their order.
    pub fn finish(&mut self, index: &Index) -> (usize, Vec<u32>) {
        let Request { query, order, .. } = &self.request;
        // Every write changes all scores a little, because they depend on the frequencies of words.
        if self.is_exact && query.is_scored && query.knn.is_none() && *order == Order::Score {
            self.progress.take_if(|progress| progress.first_version != index.version);
        }
        let budget = &mut Budget::unlimited();
        self.step(index, budget);
        let (Progress { total, hits, .. }, request) =
            (self.progress.take().unwrap_or_default(), &self.request);
        let mut hits: Vec<Hit> = hits.into_iter().take(request.wanted()).collect();
        let Some(knn) = request.query.knn else { return (total, hits.iter().map(|hit| hit.slot).collect()) };
        if request.order != (Order::Distance { probe: knn.probe, is_descending: false }) {
            let evaluator = Evaluator { index, query: &request.query };
            for hit in &mut hits {
                let score = evaluator.score(hit.slot, budget).unwrap_or(0.0);
                hit.rank = Rank::of(evaluator, request.order, hit.slot, score, budget);
            }
            hits.sort_unstable();
        }
        (hits.len(), hits.iter().map(|hit| hit.slot).collect())
    }

    #[cfg(test)]
    pub fn uses_graph(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.candidates.is_some())
    }
}

impl Progress {
    fn exact(index: &Index) -> Progress {
        Progress { first_version: index.version, version: index.version, ..Progress::default() }
    }

    fn begin(Evaluator { index, query }: Evaluator<'_>, is_exact: bool, budget: &mut Budget) -> Progress {
        let mut progress = Progress::exact(index);
        let Some(knn) = query.knn.filter(|_| !is_exact) else { return progress };
        let (probe, breadth) = (&query.probes[knn.probe], knn.ef_runtime.max(2 * knn.k).max(BREADTH_MIN));
        let vectors = index.vectors(probe.field).filter(|_| breadth <= BREADTH_MAX);
        if let Some((slots, horizon)) = vectors.and_then(|vectors| vectors.candidates(&probe.vector, breadth))
        {
            budget.spend(GRAPH_COST * breadth);
            progress.candidates = Some(slots);
            progress.cutoff =
                Some(Hit { rank: Rank::number(horizon.into(), false), key: Key::default(), slot: 0 });
        }
        progress
    }

    fn catch_up(&mut self, evaluator: Evaluator<'_>, order: Order, wanted: usize, budget: &mut Budget) {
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
        changed.into_iter().for_each(|slot| self.test(evaluator, order, wanted, slot, budget));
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
        let (mut seek, lists) = Seek::of(evaluator.index, &evaluator.query.root);
        loop {
            let slot = seek.next(self.cursor);
            if evaluator.index.slot_end() <= slot {
                self.cursor = evaluator.index.slot_end();
                return true;
            }
            self.cursor = slot + 1;
            self.test(evaluator, order, wanted, slot, budget);
            budget.spend(4 * lists);
            if budget.is_spent() {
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
        let rank = match evaluator.query.knn {
            // Without a filter, the loop reads nothing but the vectors.
            Some(knn)
                if matches!(evaluator.query.root, Node::All) || evaluator.score(slot, budget).is_some() =>
            {
                evaluator
                    .distance(knn.probe, slot, budget)
                    .map(|distance| Rank::number(distance.into(), false))
            }
            Some(_) => None,
            None => {
                evaluator.score(slot, budget).map(|score| Rank::of(evaluator, order, slot, score, budget))
            }
        };
        let Some(rank) = rank.filter(|_| !self.mark(slot, true)) else { return };
        self.total += 1;
        if 0 < wanted && self.cutoff.as_ref().is_none_or(|cutoff| rank <= cutoff.rank) {
            self.keep(evaluator.index, rank, slot, wanted, budget);
        }
    }

    fn keep(&mut self, index: &Index, rank: Rank, slot: u32, wanted: usize, budget: &mut Budget) {
        let key = index.document(slot).expect("the slot has matched").key.clone();
        let hit = Hit { rank, key, slot };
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
