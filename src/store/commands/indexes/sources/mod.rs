//! The query planner. A [`Source`] yields the documents that a search tests, if possible the best first, so
//! that the search can stop early. Documents are identified by *slots*, their numbers in the index.
//!
//! A source reads the index only during a call of `fill`, and may miss or repeat slots that have changed
//! between calls. The search tests changed slots separately.

mod nearest;
mod ordered;
mod scores;

use super::Budget;
use super::evaluate::Evaluator;
use super::postings::Slots;
use super::rank::Hit;
use super::request::{Order, Request};
use super::select::Selector;
use nearest::Nearest;
use ordered::{ByField, ByKey};
use roaring::bitmap::IntoIter;
use scores::ByScore;

pub(super) use nearest::graph_breadth;

/// The number of slots that a source yields at a time.
const FILL_LEN: usize = 32;
/// Up to about this many matches are simply ranked one by one.
const FEW_MATCHES: usize = 64;

pub(super) enum Source {
    All(Box<IntoIter>),
    ByKey(Box<ByKey>),
    ByField(Box<ByField>),
    ByScore(Box<ByScore>),
    Nearest(Box<Nearest>),
}

/// The result of `Source::fill`.
#[derive(PartialEq, Eq)]
pub(super) enum Filled {
    More,
    /// No further slot can come before the last wanted hit.
    Enough,
    /// The source has discarded slots that are needed after all, because better ones were deleted.
    TooFew,
}

/// How a search finds its hits.
pub(super) struct Plan {
    pub source: Source,
    /// The matches, if they are known without tests.
    pub matches: Option<Slots>,
    pub summary: PlanSummary,
}

/// A plan as `FT.EXPLAIN` shows it.
#[derive(Clone, Copy, Default)]
pub(super) struct PlanSummary {
    pub method: &'static str,
    /// The number of documents that remain after the posting lists and ordered sets have been applied.
    pub candidates: u64,
    /// The number of quantised vectors that the search of a graph has compared.
    pub walked: usize,
}

/// Moves up to `FILL_LEN` slots to `out`, and returns whether there were any.
fn take(slots: &mut IntoIter, out: &mut Vec<u32>) -> bool {
    let before = out.len();
    out.extend(slots.take(FILL_LEN));
    before < out.len()
}

impl Plan {
    /// Chooses a plan. With `may_walk`, it may search a vector graph, so the result need not be exact.
    pub fn of(evaluator: Evaluator<'_>, request: &Request, may_walk: bool, budget: &mut Budget) -> Plan {
        let (Evaluator { index, query, .. }, wanted) = (evaluator, request.wanted());
        #[cfg(test)]
        if crate::commands::search::tests::planner::is_disabled() {
            return Plan::scan(index.live.clone(), "scan");
        }
        let mut selector = Selector::new(index);
        let selection = selector.all(&query.root);
        budget.spend(selector.work);
        let (candidates, is_exact) =
            (selection.slots.len(), selection.is_exact && (query.after.is_none() || request.seeks));
        let summary = |method| PlanSummary { method, candidates, walked: 0 };
        if let Some((nearest, method, walked)) = Nearest::plan(evaluator, &selection, may_walk, budget) {
            return Plan {
                source: Source::Nearest(nearest.into()),
                matches: None,
                summary: PlanSummary { walked, ..summary(method) },
            };
        }
        let slots = selection.slots.into_owned();
        if !is_exact {
            return Plan::scan(
                slots,
                if candidates < index.live.len() { "postings, then a test of each" } else { "scan" },
            );
        }
        let best_first = match request.order {
            _ if wanted == 0 => {
                let method = if request.streamed().is_some() { "postings" } else { "count of postings" };
                Some((Source::All(Slots::new().into_iter().into()), method))
            }
            _ if (candidates as usize) < FEW_MATCHES + 4 * wanted => None,
            Order::Key | Order::Length => {
                Some((Source::ByKey(ByKey::new(index, request, &slots).into()), "postings, in order"))
            }
            Order::Field { .. } => ByField::new(evaluator, request, &slots)
                .map(|it| (Source::ByField(it.into()), "ordered index")),
            Order::Score => ByScore::new(evaluator, &slots)
                .map(|it| (Source::ByScore(it.into()), "postings, best scores first")),
            Order::Distance { .. } => None,
        };
        let (source, method) =
            best_first.unwrap_or_else(|| (Source::All(slots.clone().into_iter().into()), "postings"));
        Plan { source, matches: Some(slots), summary: summary(method) }
    }

    /// A plan that tests each of these slots.
    pub fn scan(slots: Slots, method: &'static str) -> Plan {
        let summary = PlanSummary { method, candidates: slots.len(), walked: 0 };
        Plan { source: Source::All(slots.into_iter().into()), matches: None, summary }
    }
}

impl Source {
    /// Does a short piece of work, which may add slots to `out`. `last` is the last wanted hit, if there are that many.
    pub fn fill(
        &mut self,
        evaluator: Evaluator<'_>,
        last: Option<&Hit>,
        out: &mut Vec<u32>,
        budget: &mut Budget,
    ) -> Filled {
        let has_more = match self {
            Source::All(slots) => take(slots, out),
            Source::ByKey(source) => source.fill(evaluator.index, last, out, budget),
            Source::ByField(source) => source.fill(evaluator.index, last, out, budget),
            Source::ByScore(source) => source.fill(evaluator, last, out, budget),
            Source::Nearest(source) => return source.fill(evaluator, last, out, budget),
        };
        if has_more { Filled::More } else { Filled::Enough }
    }

    /// Whether the source needs the ranks of the slots that it has yielded before it yields more.
    pub fn awaits_ranks(&self) -> bool {
        matches!(self, Source::Nearest(source) if source.is_ranking())
    }

    /// The number of quantised vectors that the source has compared.
    pub fn compared(&self) -> usize {
        if let Source::Nearest(source) = self { source.compared } else { 0 }
    }
}
