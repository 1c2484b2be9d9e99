//! [`Progress`]: the hits that a search has found so far. The search runs in steps, and its index may change between them.
//!
//! Each step first reads the index's journal, and tests the changed documents again. So an exact search gives
//! the same result as if it had run all at once at the moment at which it ends.
//!
//! A *slot* is a document's number in the index. A *source* yields the candidate slots. A *cold* record is
//! one that is only on disk.

use super::Budget;
use super::evaluate::Evaluator;
use super::postings::{Slots, add};
use super::rank::{Hit, Rank};
use super::records::FETCHED_BYTES_MAX;
use super::request::{Order, Request};
use super::sources::{Filled, Plan, PlanSummary, Source};
use crate::values::Readiness;
use std::collections::BTreeSet;

/// The number of hits that are kept beyond those wanted, so that deleting a few of the best does not restart
/// the search.
const SPARE_HITS: usize = 64;
/// The number of cold documents that are fetched at a time.
const DEFERRED_MAX: usize = 256;

pub(super) struct Progress {
    /// The version of the index at the start. `version` is the one at the last step.
    first_version: u64,
    version: u64,
    source: Source,
    pub summary: PlanSummary,
    /// The slots that have changed since the start. They are tested directly, and ignored when the source
    /// yields them.
    changed: Slots,
    /// The slots that are yet to be tested. `deferred` has those whose test waits for a cold record.
    queue: Vec<u32>,
    deferred: Vec<u32>,
    /// The matches so far. With `is_counted`, the plan supplied all matches at the start.
    pub matched: Slots,
    is_counted: bool,
    /// Invariant: has every tested match that comes before `cutoff`.
    pub hits: BTreeSet<Hit>,
    /// The best hit that was dropped for lack of space, if any was.
    cutoff: Option<Hit>,
    /// The number of documents tested so far.
    pub tested: usize,
}

impl Progress {
    pub fn begin(
        evaluator: Evaluator<'_>,
        request: &Request,
        is_exact: bool,
        budget: &mut Budget,
    ) -> Progress {
        Progress::of(evaluator, Plan::of(evaluator, request, !is_exact, budget))
    }

    fn of(evaluator: Evaluator<'_>, Plan { source, matches, summary }: Plan) -> Progress {
        let (version, is_counted, matched) =
            (evaluator.index.version, matches.is_some(), matches.unwrap_or_default());
        let (changed, queue, deferred, hits, cutoff, tested) = Default::default();
        Progress {
            first_version: version,
            version,
            source,
            summary,
            changed,
            queue,
            deferred,
            matched,
            is_counted,
            hits,
            cutoff,
            tested,
        }
    }

    /// The number of quantised vectors that were compared.
    pub fn compared(&self) -> usize {
        self.summary.walked + self.source.compared()
    }

    /// The number of matches, and the wanted hits in order of their rank.
    pub fn into_hits(self, request: &Request) -> (usize, Vec<Hit>) {
        let hits = Vec::from_iter(self.hits.into_iter().take(request.wanted()));
        // A KNN search reports only its hits, because the number of other matches that it has tested depends
        // on this replica's slots.
        (request.query.knn.map_or(self.matched.len() as usize, |_| hits.len()), hits)
    }

    /// Does the rest of a search, and waits for the disk if it must.
    pub fn finish(
        progress: Option<Progress>,
        evaluator: Evaluator<'_>,
        request: &Request,
        is_exact: bool,
    ) -> Progress {
        let budget = &mut Budget::unlimited();
        // Every write changes all scores a little, because they depend on the frequencies of words.
        let has_old_scores = |progress: &Progress| {
            request.order == Order::Score
                && request.query.knn.is_none()
                && progress.first_version != evaluator.index.version
        };
        let progress =
            progress.filter(|progress| !(is_exact && progress.is_counted && has_old_scores(progress)));
        let mut progress = progress.unwrap_or_else(|| Progress::begin(evaluator, request, is_exact, budget));
        progress.advance(evaluator, request, budget);
        if has_old_scores(&progress) {
            let slots = if is_exact {
                progress.matched.clone()
            } else {
                progress.hits.iter().map(|hit| hit.slot).collect()
            };
            let mut again = Progress::of(evaluator, Plan::scan(slots, progress.summary.method));
            again.advance(evaluator, request, budget);
            progress.hits = again.hits;
        }
        progress
    }

    /// Continues the search, and returns true once it has the wanted hits. It makes some progress even if the
    /// budget is already spent, unless it waits for the disk.
    ///
    /// Each round tests the queued slots, then the deferred ones if that is due, and then asks the source for
    /// more. If too few hits are left, the search starts again as an exact one.
    pub fn advance(&mut self, evaluator: Evaluator<'_>, request: &Request, budget: &mut Budget) -> bool {
        let (records, wanted) = (evaluator.records, request.wanted());
        records.defers.set(budget.may_pause);
        self.catch_up(evaluator, request, budget);
        let (mut is_enough, mut has_restarted) = (false, false);
        loop {
            while let Some(slot) = self.queue.pop() {
                self.test(evaluator, request, slot, budget);
                if budget.is_spent() && !self.queue.is_empty() {
                    return false;
                }
            }
            let is_full =
                DEFERRED_MAX <= self.deferred.len() || FETCHED_BYTES_MAX < records.reads.borrow().bytes();
            if !self.deferred.is_empty()
                && (is_enough || is_full || self.source.awaits_ranks() || !budget.may_pause)
            {
                if !self.test_deferred(evaluator, request, budget) {
                    return false;
                }
                is_enough = false;
            }
            if is_enough && (self.cutoff.is_none() || wanted <= self.hits.len()) {
                return true;
            }
            let last = self.hits.len().checked_sub(wanted).and_then(|spare| self.hits.iter().nth_back(spare));
            match if is_enough {
                Filled::TooFew
            } else {
                self.source.fill(evaluator, last, &mut self.queue, budget)
            } {
                Filled::TooFew => {
                    assert!(
                        budget.may_pause || !has_restarted,
                        "an exact search of an unchanging index ends"
                    );
                    (*self, is_enough, has_restarted) =
                        (Progress::begin(evaluator, request, true, budget), false, true);
                }
                filled => is_enough = filled == Filled::Enough,
            }
            self.queue.retain(|slot| !self.changed.contains(*slot));
            self.queue.reverse();
            if budget.is_spent() && !is_enough {
                return false;
            }
        }
    }

    /// Tests the slots that were waiting for cold records. Returns true once none is left.
    fn test_deferred(&mut self, evaluator: Evaluator<'_>, request: &Request, budget: &mut Budget) -> bool {
        let records = evaluator.records;
        if budget.may_pause && records.readiness() != Readiness::Ready {
            return false;
        }
        records.defers.set(false);
        while let Some(slot) = self.deferred.pop() {
            self.test(evaluator, request, slot, budget);
            if budget.is_spent() && !self.deferred.is_empty() {
                return false;
            }
        }
        records.defers.set(budget.may_pause);
        records.release();
        true
    }

    /// Tests the documents that have changed since the last step again. Restarts the search if the journal no
    /// longer has all changes.
    fn catch_up(&mut self, evaluator: Evaluator<'_>, request: &Request, budget: &mut Budget) {
        evaluator.records.follow(evaluator.index);
        if self.version == evaluator.index.version {
            return;
        }
        let Some(changed) = evaluator.index.changes_since(self.version) else {
            *self = Progress::begin(evaluator, request, true, budget);
            return;
        };
        let changed = Slots::from_iter(changed);
        self.version = evaluator.index.version;
        if !self.matched.is_disjoint(&changed) {
            budget.spend(20 * self.hits.len());
            self.hits.retain(|hit| !changed.contains(hit.slot));
            self.matched -= &changed;
        }
        [&mut self.queue, &mut self.deferred]
            .into_iter()
            .for_each(|slots| slots.retain(|slot| !changed.contains(*slot)));
        self.changed |= &changed;
        // Testing the changed slots does not count against the budget, or writes could keep the search from
        // ever ending.
        let spent = budget.spent;
        changed.into_iter().for_each(|slot| self.test(evaluator, request, slot, budget));
        budget.extend(budget.spent - spent);
    }

    /// The rank of a document. `None` if it does not match, and `Some(None)` if it matches but cannot be
    /// among the hits.
    #[inline]
    fn rank(
        &self,
        evaluator: Evaluator<'_>,
        request: &Request,
        slot: u32,
        budget: &mut Budget,
    ) -> Option<Option<Rank>> {
        let (Evaluator { index, query, .. }, order) = (evaluator, request.order);
        if let Some(knn) = query.knn {
            let distance =
                evaluator.matches(slot, budget).then(|| evaluator.distance(knn.probe, slot, budget))??;
            return Some(Some(Rank::number(distance, false)));
        }
        if query.after.as_deref().is_some_and(|after| index.document(slot).is_none_or(|it| *it.key <= *after))
        {
            // A plan that has counted the matches has included those that are skipped.
            return (self.is_counted && evaluator.matches(slot, budget)).then_some(None);
        }
        if order == Order::Score {
            return evaluator.score(slot, budget).map(|score| Some(Rank::number(score, true)));
        }
        budget.spend(50);
        (self.is_counted && !self.changed.contains(slot) || evaluator.matches(slot, budget)).then_some(())?;
        let is_beyond = |cutoff: &Hit| {
            let Order::Distance { probe, is_descending: false } = order else { return false };
            evaluator.bounds(probe, slot).is_some_and(|[low, _]| cutoff.rank < Rank::number(low, false))
        };
        let is_unwanted = request.wanted() == 0 || self.cutoff.as_ref().is_some_and(is_beyond);
        Some((!is_unwanted).then(|| Rank::of(evaluator, order, slot, 0.0, budget)))
    }

    /// Tests one slot, and keeps it if it is among the best hits. Defers it if that needs a cold record.
    #[inline]
    fn test(&mut self, evaluator: Evaluator<'_>, request: &Request, slot: u32, budget: &mut Budget) {
        let rank = self.rank(evaluator, request, slot, budget);
        if evaluator.records.has_missed.take() {
            return self.deferred.push(slot);
        }
        self.tested += 1;
        let (Some(rank), Evaluator { index, query, .. }) = (rank, evaluator) else { return };
        add(&mut self.matched, slot);
        let is_wanted = |rank: &Rank| {
            0 < request.wanted() && self.cutoff.as_ref().is_none_or(|cutoff| *rank <= cutoff.rank)
        };
        if let Some(rank) = rank.filter(is_wanted) {
            let key = index.document(slot).expect("the slot has matched").key.clone();
            let is_reversed = matches!(request.order, Order::Field { is_descending: true, .. })
                && query.knn.is_none()
                && !query.is_legacy();
            self.keep(Hit { rank, key: Rank::text(key, is_reversed), slot }, request.wanted(), budget);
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
