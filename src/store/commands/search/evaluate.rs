//! Applies a query to documents. [`Evaluator`] decides whether one matches, and scores it. [`Seek`] skips those that cannot match.

use super::dictionary::{Postings, Term};
use super::geo;
use super::index::{Document, Index, Value};
use super::partitions::corpus::Vocabulary;
use super::query::{Node, Query, Terms, Word};
use super::schema::{Field, FieldKind};
use super::score::Scorer;
use super::source::GAP;
use super::text::Pattern;
use super::{Budget, score};
use quorate_core::base::SortedSet;
use std::collections::BTreeSet;
use std::ops::RangeBounds;

/// The parameters of BM25, where it is computed per field.
const K1: f64 = 1.2;
const B: f64 = 0.75;
/// The most posting lists that a seek merges. Beyond it, testing every document is as fast.
const LISTS_MAX: usize = 512;

#[derive(Clone, Copy)]
pub(super) struct Evaluator<'a> {
    pub index: &'a Index,
    pub query: &'a Query,
}

impl Evaluator<'_> {
    /// The score of the document in `slot`, if there is one and it matches.
    pub fn score(self, slot: u32, budget: &mut Budget) -> Option<f64> {
        budget.spend(20);
        let score = self.test::<true>(&self.query.root, slot, self.index.document(slot)?, budget)?;
        let factor = self.index.schema.score;
        let score = if self.query.scorer == Scorer::Document { 1.0 } else { score };
        Some(score * if self.query.scores_per_field { factor } else { f64::from(factor as f32) })
    }

    pub fn matches(self, slot: u32, budget: &mut Budget) -> bool {
        budget.spend(20);
        let test = |document| self.test::<false>(&self.query.root, slot, document, budget);
        self.index.document(slot).and_then(test).is_some()
    }

    #[inline]
    pub fn distance(self, probe: usize, slot: u32, budget: &mut Budget) -> Option<f64> {
        let probe = &self.query.probes[probe];
        budget.spend(probe.work());
        let distance = self.index.vectors(probe.field)?.distance(slot, &probe.vector)?;
        (distance <= probe.radius || self.query.is_legacy()).then_some(distance)
    }

    /// Without `SCORES`, the number has no meaning.
    fn test<const SCORES: bool>(
        self,
        node: &Node,
        slot: u32,
        document: &Document,
        budget: &mut Budget,
    ) -> Option<f64> {
        budget.spend(30);
        let unscored = |matches: bool| matches.then_some(0.0);
        match node {
            Node::All if SCORES && !self.query.scores_per_field && self.query.knn.is_none() => {
                Some(score::of_term(self, document, 1.0, 1.0))
            }
            Node::All => Some(0.0),
            Node::Text { node, fields, terms } => {
                self.test::<false>(node, slot, document, budget)?;
                Some(if SCORES { self.score_terms(document, fields, terms, budget) } else { 0.0 })
            }
            Node::And(nodes) => nodes
                .iter()
                .try_fold(0.0, |sum, node| Some(sum + self.test::<SCORES>(node, slot, document, budget)?)),
            Node::Or(nodes) => nodes
                .iter()
                .filter_map(|node| self.test::<SCORES>(node, slot, document, budget))
                .reduce(|a, b| self.query.scorer.of_alternatives(a, b)),
            Node::Not(node) => unscored(self.test::<false>(node, slot, document, budget).is_none()),
            Node::Optional(node) => self.test::<SCORES>(node, slot, document, budget).or(Some(0.0)),
            // The limit keeps nested weights from making a score infinite, and then NaN.
            Node::Weighted(weight, node) => {
                Some((weight * self.test::<SCORES>(node, slot, document, budget)?).min(1e100))
            }
            Node::Missing { field } => unscored(matches!(document.values[*field], Value::Missing)),
            Node::Numeric { field, range } => {
                let Value::Numbers(numbers) = &document.values[*field] else { return None };
                budget.spend(numbers.len());
                unscored(numbers.iter().any(|number| range.contains(number)))
            }
            Node::Geo { field, center, radius } => {
                unscored(geo::is_within(&document.values[*field], *center, *radius, budget))
            }
            Node::Tags { field, tags } => {
                let terms = document.values[*field].terms();
                budget.spend(30 * terms.len());
                let matched =
                    terms.iter().filter(|term| tags.binary_search_by(|tag| tag[..].cmp(term)).is_ok());
                self.score_tags::<SCORES>(*field, matched, document, budget)
            }
            Node::Stem { field, stem, skips_stopword } => {
                self.test_stem(*field, (stem, *skips_stopword), slot, document, budget)
            }
            Node::Phrase { field, words, skips_stopwords } => {
                self.test_phrase(*field, (words, *skips_stopwords), slot, document, budget)
            }
            Node::Pattern { field, pattern, skips_stopwords } => {
                self.test_pattern::<SCORES>(*field, (pattern, *skips_stopwords), document, budget)
            }
            Node::Near { probe } => {
                unscored(self.distance(*probe, slot, budget)? <= self.query.probes[*probe].radius)
            }
        }
    }

    fn test_pattern<const SCORES: bool>(
        self,
        field: usize,
        (pattern, skips_stopwords): (&super::text::Pattern, bool),
        document: &Document,
        budget: &mut Budget,
    ) -> Option<f64> {
        let terms = document.values[field].terms();
        budget.spend(terms.iter().map(|term| pattern.cost(term.len())).sum());
        let definition = &self.index.schema.fields[field];
        let matched =
            terms.iter().filter(|term| pattern.matches(term) && can_expand_to(pattern, term, definition));
        if matches!(definition.kind, FieldKind::Tag { .. }) {
            let first = matched.min();
            return self.score_tags::<SCORES>(field, first.into_iter(), document, budget);
        }
        let is_skipped = |term: &[u8]| skips_stopwords && self.index.schema.is_stopword(term);
        let count = matched.filter(|term| !is_skipped(term)).count();
        (0 < count).then(|| self.saturated(field, count, document))
    }

    fn test_stem(
        self,
        field: usize,
        (stem, skips_stopword): (&[u8], bool),
        slot: u32,
        document: &Document,
        budget: &mut Budget,
    ) -> Option<f64> {
        budget.spend(200);
        let postings = self.index.dictionary(field)?.postings(stem)?;
        let mut count = postings.get(slot)? as usize;
        if skips_stopword {
            let terms = document.values[field].terms();
            budget.spend(5 * terms.len());
            count = count
                .checked_sub(terms.iter().filter(|term| ***term == *stem).count())
                .filter(|left| 0 < *left)?;
        }
        Some(if self.query.scores_per_field {
            self.idf(field, stem, postings) * self.saturated(field, count, document)
        } else {
            0.0
        })
    }

    fn idf(self, field: usize, term: &[u8], postings: &Postings) -> f64 {
        let (all, containing) = match self.query.corpus.as_ref().filter(|it| it.field_length(field).is_some())
        {
            Some(corpus) => {
                let containing =
                    corpus.containing(self.index, (Vocabulary::Field(field), term), postings.len());
                (corpus.documents.max(containing) as f64, containing as f64)
            }
            None => (self.index.slots.len() as f64, postings.len() as f64),
        };
        ln(1.0 + (all - containing + 0.5) / (containing + 0.5))
    }

    fn score_terms(self, document: &Document, fields: &[usize], terms: &Terms, budget: &mut Budget) -> f64 {
        budget.spend(match terms {
            Terms::Exact(words) => 300 * words.len(),
            Terms::Stemmed { .. } => 500,
            Terms::Pattern(_) => 300 + document.frequencies.work() / 16,
        });
        score::of_terms(self, document, fields, terms)
    }

    fn score_tags<'t, const SCORES: bool>(
        self,
        field: usize,
        mut matched: impl Iterator<Item = &'t Term>,
        document: &Document,
        budget: &mut Budget,
    ) -> Option<f64> {
        if !SCORES || !self.query.scores_tags {
            return matched.next().map(|_| 0.0);
        }
        let (tags, dictionary): (SortedSet<&Term>, _) = (matched.collect(), self.index.dictionary(field)?);
        budget.spend(200 * tags.len());
        tags.iter()
            .filter_map(|tag| Some(((Vocabulary::Field(field), &tag[..]), dictionary.postings(tag)?)))
            .map(|(tag, postings)| match self.query.scores_per_field {
                true => self.idf(field, tag.1, postings),
                false => score::of_term(self, document, score::idf(self, tag, postings.len()), 1.0),
            })
            .reduce(|a, b| a + b)
    }

    fn test_phrase(
        self,
        field: usize,
        (words, skips_stopwords): (&[Word], bool),
        slot: u32,
        document: &Document,
        budget: &mut Budget,
    ) -> Option<f64> {
        let add = |sum: f64, word: &Word| {
            Some(sum + self.test_stem(field, (&word.stem, false), slot, document, budget)?)
        };
        let score = words.iter().try_fold(0.0, add)?;
        let terms = document.values[field].terms();
        budget.spend(10 * terms.len());
        let is_skipped = |term: &[u8]| skips_stopwords && self.index.schema.is_stopword(term);
        let continues = |rest: &[Term]| {
            let mut rest = rest.iter().filter(|term| !is_skipped(term));
            words[1..].iter().all(|word| rest.next().is_some_and(|term| **term == *word.text))
        };
        (0..terms.len())
            .any(|at| *terms[at] == *words[0].text && continues(&terms[at + 1..]))
            .then_some(score)
    }

    /// The part of BM25 that grows with the occurrences in a document.
    fn saturated(self, field: usize, count: usize, document: &Document) -> f64 {
        let (FieldKind::Text { weight }, Some(dictionary)) =
            (self.index.schema.fields[field].kind, self.index.dictionary(field))
        else {
            return 0.0;
        };
        let whole = self.query.corpus.as_ref().and_then(|it| Some((it.field_length(field)?, it.documents)));
        let (words, documents) = whole.unwrap_or((dictionary.length, self.index.slots.len() as u64));
        let average = words as f64 / documents as f64;
        let (count, length) = (count as f64, document.values[field].terms().len() as f64);
        weight * count * (K1 + 1.0) / (count + K1 * (1.0 - B + B * length / average))
    }
}

/// Empty values are always indexed, but a pattern finds them only where it does in Redis.
fn can_expand_to(pattern: &Pattern, term: &[u8], field: &Field) -> bool {
    match (field.kind, pattern) {
        _ if field.is_legacy => true,
        (_, Pattern::Prefix(_) | Pattern::Suffix(_)) | (FieldKind::Tag { separator: None }, _) => true,
        (FieldKind::Tag { .. }, _) | (_, Pattern::Fuzzy(..)) if term.is_empty() => field.has("INDEXEMPTY"),
        _ => !term.is_empty() && term != GAP,
    }
}

/// The natural logarithm of a finite number of at least 1. `f64::ln` may differ between systems in its last bit.
fn ln(number: f64) -> f64 {
    let exponent = (number.to_bits() >> 52) as f64 - 1023.0;
    let mantissa = f64::from_bits(number.to_bits() & ((1 << 52) - 1) | 1f64.to_bits());
    let ratio = (mantissa - 1.0) / (mantissa + 1.0);
    let series = (0..14).rev().fold(0.0, |sum, term| sum * ratio * ratio + 1.0 / f64::from(2 * term + 1));
    exponent * std::f64::consts::LN_2 + 2.0 * ratio * series
}

/// Finds the next slot that may match a query, by its posting lists.
pub(super) enum Seek<'a> {
    Any,
    /// A list, and its first slot that has not been passed.
    List(&'a Postings, Option<u32>),
    And(Vec<Seek<'a>>),
    Or(Vec<Seek<'a>>),
}

/// The posting lists that a seek has found, and those that it has looked for.
#[derive(Default)]
pub(super) struct SeekSize {
    pub lists: usize,
    lookups: usize,
}

impl SeekSize {
    /// About how many nanoseconds it took to build the seek.
    pub fn work(&self) -> usize {
        200 * (self.lists + self.lookups)
    }
}

impl<'a> Seek<'a> {
    pub fn of(index: &'a Index, node: &'a Node) -> (Seek<'a>, SeekSize) {
        let mut size = SeekSize::default();
        (Seek::build(index, node, &mut size), size)
    }

    fn build(index: &'a Index, node: &'a Node, size: &mut SeekSize) -> Seek<'a> {
        size.lookups += if let Node::Tags { tags, .. } = node { tags.len() } else { 1 };
        let postings = |field: &usize, stem: &[u8]| index.dictionary(*field)?.postings(stem);
        let union = |size: &mut SeekSize, found: &mut dyn Iterator<Item = &'a Postings>| {
            let found: Vec<_> = found.take(LISTS_MAX + 1).map(|list| Seek::List(list, None)).collect();
            size.lists += found.len();
            if found.len() <= LISTS_MAX { Seek::Or(found) } else { Seek::Any }
        };
        match node {
            _ if 2 * LISTS_MAX < size.lists => Seek::Any,
            Node::And(nodes) => Seek::And(nodes.iter().map(|node| Seek::build(index, node, size)).collect()),
            Node::Or(nodes) => Seek::Or(nodes.iter().map(|node| Seek::build(index, node, size)).collect()),
            Node::Weighted(_, node) | Node::Text { node, .. } => Seek::build(index, node, size),
            Node::Tags { field, tags } if tags.len() <= LISTS_MAX => {
                union(size, &mut tags.iter().filter_map(|tag| postings(field, tag)))
            }
            Node::Stem { field, stem, .. } => union(size, &mut postings(field, stem).into_iter()),
            Node::Phrase { field, words, .. } => {
                let first = words.iter().take(8);
                Seek::And(
                    first.map(|word| union(size, &mut postings(field, &word.stem).into_iter())).collect(),
                )
            }
            Node::Pattern { field, pattern: Pattern::Prefix(prefix), .. } => union(
                size,
                &mut index.dictionary(*field).into_iter().flat_map(|words| words.with_prefix(prefix)),
            ),
            _ => Seek::Any,
        }
    }

    /// The most documents that a scan visits, of `all`.
    pub fn count_max(&self, all: usize) -> usize {
        match self {
            Seek::Any => all,
            Seek::List(list, _) => list.len(),
            Seek::And(seeks) => seeks.iter().map(|seek| seek.count_max(all)).min().unwrap_or(all),
            Seek::Or(seeks) => seeks.iter().map(|seek| seek.count_max(all)).sum::<usize>().min(all),
        }
    }

    /// Those of the slots that may match.
    pub fn among(mut self, slots: BTreeSet<u32>) -> impl Iterator<Item = u32> {
        let mut next = 0;
        slots.into_iter().filter(move |slot| {
            if next <= *slot {
                next = self.next(*slot);
            }
            next == *slot
        })
    }

    /// No slot from `from` up to the result matches. `from` must not fall between calls.
    pub fn next(&mut self, from: u32) -> u32 {
        match self {
            Seek::Any => from,
            Seek::List(_, Some(first)) if from <= *first => *first,
            Seek::List(list, first) => *first.insert(list.first_from(from).unwrap_or(u32::MAX)),
            Seek::And(seeks) => seeks.iter_mut().fold(from, |from, seek| seek.next(from)),
            Seek::Or(seeks) => seeks.iter_mut().map(|seek| seek.next(from)).min().unwrap_or(u32::MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_logarithm_is_close_to_that_of_the_system() {
        for number in [1.0, 1.000_001, 1.5, 1.999_999, 2.0, 10.0, 123_456_789.0] {
            assert!((super::ln(number) - f64::ln(number)).abs() < 1e-13, "{number}");
        }
    }
}
