//! [`Partial`]: computes one partition's answer to a search that spans partitions. The coordinator, which runs on the client's node, sends a `Question` to each partition and merges the answers. A match's *content* is the values of its document that the reply shows.

use super::codec::{self, BEST, CORPUS, FOLD, MATCHES, put};
use super::corpus::{Census, Corpus};
use super::{Question, UNCAPPED};
use crate::commands::indexes::Budget;
use crate::commands::indexes::aggregate::{Fold, Intake, Pipeline, Shape};
use crate::commands::indexes::arguments::Parsed;
use crate::commands::indexes::evaluate::Evaluator;
use crate::commands::indexes::explain::figures;
use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::progress::Progress;
use crate::commands::indexes::rank::{Hit, Rank};
use crate::commands::indexes::request::{Order, Output, Request};
use crate::commands::indexes::results::{Context, Found};
use crate::commands::indexes::schema::Schema;
use crate::commands::indexes::select::Selector;
use crate::values::Readiness;
use quorate_core::base::level;
use quorate_core::limits::{KIB, MIB, REPLY_BYTES_MAX};
use quorate_resp::batch::Args;
use std::cell::OnceCell;

/// The number of first matches that are sent with their contents, which usually saves a round trip. Most
/// later ones would not be on the page.
const EAGER_MATCHES_MAX: usize = 128;
const EAGER_BYTES_MAX: usize = 256 * KIB;
/// The size limit of an answer to `Question::Contents`. The remaining keys are asked for again.
const CONTENTS_BYTES_MAX: usize = MIB;

pub(in crate::commands::indexes) enum Partial {
    /// Collects the partition's statistics for scoring, at this feature level.
    Census(Option<Census>, u64),
    /// Finds the best matches, at this feature level.
    Matches(u64),
    /// Loads the contents of these encoded keys, at this feature level.
    Contents(Vec<u8>, u64),
    Plan,
    Profile,
}

impl Partial {
    /// Parses the arguments after an index's name. The `Partial` is `None` for an ordinary search that does
    /// not come from a coordinator.
    pub fn parse(
        mut args: Args<'_>,
        schema: &Schema,
        level: u64,
        parse: impl FnOnce(Args<'_>) -> Parsed<Request>,
    ) -> (Parsed<Request>, Option<Partial>) {
        let asked = Question::of(args.clone(), level).map(|question| (question, args.nth(2), args.next()));
        let mut request = parse(args);
        let is_uncapped =
            matches!(asked, None | Some((Question::Profile, ..) | (Question::Matches, _, Some(UNCAPPED))));
        if let Ok(request) = &mut request
            && level::V6 <= level
            && is_uncapped
        {
            request.uncap(schema);
        }
        let partial = asked.zip(request.as_mut().ok()).map(|((question, corpus, keys), request)| {
            request.query.corpus = corpus.and_then(Corpus::decode);
            match question {
                Question::Contents => Partial::Contents(keys.unwrap_or_default().to_vec(), level),
                Question::Plan => Partial::Plan,
                Question::Profile => Partial::Profile,
                _ if request.query.corpus.is_none() && request.needs_scores() => Partial::Census(None, level),
                _ => Partial::Matches(level),
            }
        });
        (request, partial)
    }

    /// Does one step, and returns whether the work is done. Returns `None` if the work is the search itself,
    /// which the caller runs.
    pub fn step(&mut self, evaluator: Evaluator<'_>, budget: &mut Budget) -> Option<bool> {
        let index = evaluator.index;
        match self {
            Partial::Census(census, level) => Some(
                census
                    .get_or_insert_with(|| Census::begin(index, evaluator.query, *level))
                    .step(index, budget),
            ),
            Partial::Matches(_) | Partial::Profile => None,
            Partial::Plan => Some(true),
            Partial::Contents(keys, _) => {
                let keys = codec::fields(keys).filter(|_| evaluator.table.storage.has_cold());
                keys.filter_map(|key| index.document(*index.slots.get(key)?))
                    .for_each(|it| _ = evaluator.prefetch(it));
                Some(evaluator.records.readiness() == Readiness::Ready)
            }
        }
    }

    /// Finishes the work and encodes the answer. `progress` is the progress of the search so far.
    pub fn answer(
        self,
        context: Context<'_>,
        request: &Request,
        is_exact: bool,
        progress: Option<Progress>,
    ) -> Parsed<Vec<u8>> {
        let (evaluator, index) = (context.evaluator, context.evaluator.index);
        let search = || Progress::finish(progress, evaluator, request, is_exact);
        match self {
            Partial::Census(in_progress, level) => {
                let in_progress = in_progress.filter(|census| !is_exact || census.version == index.version);
                let mut census = in_progress.unwrap_or_else(|| Census::begin(index, &request.query, level));
                census.step(index, &mut Budget::unlimited());
                Ok([&[CORPUS][..], &census.corpus.encode_for(&census.corpus)].concat())
            }
            Partial::Matches(level) => {
                let (total, hits) = search().into_hits(request);
                let knn = request.query.knn.filter(|_| is_exact && level < level::V5);
                matches(
                    context,
                    request,
                    (knn.map_or(total, |knn| count_candidates(evaluator, knn.probe)), hits),
                )
            }
            Partial::Profile if !is_exact => Ok(figures(evaluator, &search(), true)),
            Partial::Plan | Partial::Profile => Ok(figures(
                evaluator,
                &Progress::begin(evaluator, request, is_exact, &mut Budget::unlimited()),
                false,
            )),
            Partial::Contents(keys, level) => contents(context, request, &keys, level),
        }
    }
}

/// The total that release 0.2.0 gives for a KNN search. Nothing reads it, but it must not change, because
/// replicas keep and compare the answer.
fn count_candidates(evaluator: Evaluator<'_>, probe: usize) -> usize {
    let (Evaluator { index, query, .. }, budget) = (evaluator, &mut Budget::unlimited());
    let is_within = |[_, high]: [f64; 2]| high < query.probes[probe].radius;
    let is_candidate = |slot: &u32| {
        evaluator.matches(*slot, budget)
            && (evaluator.bounds(probe, *slot).is_some_and(is_within)
                || evaluator.distance(probe, *slot, budget).is_some())
    };
    Selector::new(index).all(&query.root).slots.iter().filter(is_candidate).count()
}

fn content(context: Context<'_>, request: &Request, slot: u32) -> Parsed<Vec<u8>> {
    let copy = OnceCell::new();
    let found = Found::new(context, slot, &copy);
    Ok(codec::content(match &request.output {
        Output::Page(page) => page.content(&found)?,
        Output::Pipeline(pipeline) => pipeline.content(Some(&found), &[])?,
    }))
}

/// Sends the contents of the first matches of an answer with them.
#[derive(Default)]
struct Eager {
    count: usize,
    bytes: usize,
}

impl Eager {
    /// Appends the content of the next match, or an empty field.
    fn put(
        &mut self,
        out: &mut Vec<u8>,
        context: Context<'_>,
        request: &Request,
        slot: impl FnOnce() -> u32,
    ) {
        let is_eager =
            request.has_content() && self.count < EAGER_MATCHES_MAX && self.bytes < EAGER_BYTES_MAX;
        // A document that cannot be loaded fails the search only if it is on the page.
        let content =
            if is_eager { content(context, request, slot()).unwrap_or_default() } else { Vec::new() };
        (self.count, self.bytes) = (self.count + 1, self.bytes + content.len());
        put(out, if self.bytes <= CONTENTS_BYTES_MAX { &content } else { &[] });
    }
}

/// Encodes the answer with this partition's part of a streamed aggregation.
pub(in crate::commands::indexes) fn folded(
    context: Context<'_>,
    request: &Request,
    shape: &Shape,
    fold: &Fold,
) -> Parsed<Vec<u8>> {
    let (mut out, mut eager, slots) = (vec![FOLD], Eager::default(), &context.evaluator.index.slots);
    fold.encode(&mut out, shape, &mut |out, key| eager.put(out, context, request, || slots[key]))?;
    Ok(out)
}

/// Encodes the answer with this partition's best matches, in the format of `codec`. The first matches include
/// their contents.
fn matches(context: Context<'_>, request: &Request, (total, mut hits): (usize, Vec<Hit>)) -> Parsed<Vec<u8>> {
    let is_best = matches!(request.output, Output::Pipeline(Pipeline { intake: Intake::Best(_), .. }));
    let (mut out, mut loaded) =
        ([&[if is_best { BEST } else { MATCHES }][..], &(total as u64).to_le_bytes()].concat(), 0);
    // Send no rows for an aggregation with too many matches, because the total is enough to refuse it.
    if matches!(&request.output, Output::Pipeline(pipeline) if pipeline.refuses(total))
        && request.query.knn.is_none()
        && request.window.is_none()
    {
        hits.clear();
    }
    let (mut eager, mut values) = (Eager::default(), Vec::new());
    for hit in &hits {
        let cells = match &request.output {
            Output::Page(page) => Vec::from_iter(
                page.has_scores.then(|| Cell::of(Found::new(context, hit.slot, &OnceCell::new()).score())),
            ),
            Output::Pipeline(pipeline) => pipeline.cells(context, hit.slot, &mut loaded)?,
        };
        let second = if request.ranks_twice() {
            Rank::second(context.evaluator, request.order, hit.slot)
        } else {
            Rank::Missing
        };
        [&hit.rank, &hit.key, &second].into_iter().for_each(|rank| codec::put_rank(&mut out, rank));
        values.clear();
        cells.iter().for_each(|cell| codec::put_cell(&mut values, cell));
        put(&mut out, &values);
        eager.put(&mut out, context, request, || hit.slot);
        if REPLY_BYTES_MAX < out.len() {
            break;
        }
    }
    Ok(out)
}

/// Whether the leading `FILTER` steps still keep a document. Those of `FT.HYBRID` can read values that only
/// the coordinator has.
fn passes_filters(context: Context<'_>, request: &Request, slot: u32) -> bool {
    match &request.output {
        Output::Pipeline(pipeline)
            if pipeline.filters_rows() && (request.window.is_none() || request.order == Order::Key) =>
        {
            !matches!(pipeline.run_head(context, slot, &mut Vec::new(), &mut Vec::new()), Ok(false))
        }
        _ => true,
    }
}

/// Encodes the contents of these keys, in order, until the size limit. A key that no longer matches gets an
/// empty content.
fn contents(context: Context<'_>, request: &Request, keys: &[u8], level: u64) -> Parsed<Vec<u8>> {
    let mut out = Vec::new();
    for key in codec::fields(keys) {
        let mut budget = Budget::unlimited();
        let slot = context
            .evaluator
            .index
            .slots
            .get(key)
            .filter(|slot| context.evaluator.matches(**slot, &mut budget))
            .filter(|slot| level < level::V6 || passes_filters(context, request, **slot));
        context.meter.charge(budget.spent)?;
        let content = slot.map(|slot| content(context, request, *slot)).transpose()?.unwrap_or_default();
        if !out.is_empty() && CONTENTS_BYTES_MAX < out.len() + content.len() {
            break;
        }
        put(&mut out, &content);
    }
    Ok(out)
}
