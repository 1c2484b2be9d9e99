//! [`Evaluator`]: decides whether a document matches a query, and scores it. A *slot* is a document's number in the index, and a *probe* is a query vector.

use super::document::{Document, Value};
use super::geo;
use super::index::Index;
use super::partitions::corpus::Vocabulary;
use super::postings::Postings;
use super::query::{Node, Query, Terms, Word};
use super::records::Records;
use super::schema::{Field, FieldKind};
use super::score::Scorer;
use super::source::GAP;
use super::text::Pattern;
use super::{Budget, score};
use crate::table::Table;
use quorate_core::base::SortedSet;
use std::ops::RangeBounds;

/// The parameters of BM25, where it is computed per field.
const K1: f64 = 1.2;
const B: f64 = 0.75;

#[derive(Clone, Copy)]
pub(super) struct Evaluator<'a> {
    pub index: &'a Index,
    pub query: &'a Query,
    pub table: &'a Table,
    pub records: &'a Records,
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

    /// A lower and an upper bound of a document's distance from a probe, computed from its quantised vector.
    pub fn bounds(self, probe: usize, slot: u32) -> Option<[f64; 2]> {
        let probe = &self.query.probes[probe];
        let vectors = self.index.vectors(probe.field)?;
        Some(vectors.quantizer().bounds(&probe.target, vectors.code(slot)?, 1.0))
    }

    /// The exact distance of a document from a probe. `None` if it has no vector or, from feature level 4 on,
    /// lies beyond the probe's radius.
    pub fn distance(self, probe: usize, slot: u32, budget: &mut Budget) -> Option<f64> {
        let radius = if self.query.is_legacy() { f64::INFINITY } else { self.query.probes[probe].radius };
        budget.spend(self.query.probes[probe].work() / 4);
        self.bounds(probe, slot).filter(|[low, _]| *low <= radius)?;
        self.exact_distance(probe, slot, budget).filter(|distance| *distance <= radius)
    }

    /// Whether a document is within a probe's radius. It reads the exact vector only if the bounds cannot
    /// decide.
    fn is_near(self, probe: usize, slot: u32, budget: &mut Budget) -> bool {
        let radius = self.query.probes[probe].radius;
        budget.spend(self.query.probes[probe].work() / 4);
        self.bounds(probe, slot).is_some_and(|[low, high]| {
            high <= radius
                || low <= radius && self.exact_distance(probe, slot, budget).is_some_and(|it| it <= radius)
        })
    }

    /// Returns the document's score if it matches the clause. Without `SCORES`, the returned number has no
    /// meaning.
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
                Some(score::of_term(self, [document.length, document.highest], 1.0, 1.0))
            }
            Node::All => Some(0.0),
            Node::Text { node, fields, terms } => {
                self.test::<false>(node, slot, document, budget)?;
                Some(if SCORES { self.score_terms((slot, document), fields, terms, budget) } else { 0.0 })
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
            Node::Missing { field } => unscored(matches!(document.value(*field), Value::Missing)),
            Node::Numeric { field, range } => {
                let Value::Numbers(numbers) = document.value(*field) else { return None };
                budget.spend(numbers.len());
                unscored(numbers.iter().any(|number| range.contains(&number)))
            }
            Node::Geo { field, center, radius } => {
                unscored(geo::is_within(document.value(*field), *center, *radius, budget))
            }
            Node::Tags { field, tags } => {
                let (terms, dictionary) = (document.value(*field).terms(), self.index.dictionary(*field));
                budget.spend(30 * terms.count);
                let texts = terms.ids().map(|id| &**dictionary.text(id));
                let matched = texts.filter(|term| tags.binary_search_by(|tag| tag[..].cmp(term)).is_ok());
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
            Node::Near { probe } => unscored(self.is_near(*probe, slot, budget)),
        }
    }

    fn test_pattern<const SCORES: bool>(
        self,
        field: usize,
        (pattern, skips_stopwords): (&super::text::Pattern, bool),
        document: &Document,
        budget: &mut Budget,
    ) -> Option<f64> {
        let (terms, dictionary) = (document.value(field).terms(), self.index.dictionary(field));
        budget
            .spend(terms.count * pattern.cost(0) + pattern.cost(terms.size.saturating_sub(8 * terms.count)));
        let definition = &self.index.schema.fields[field];
        let is_match = |term: &[u8]| pattern.matches(term) && can_expand_to(pattern, term, definition);
        let matched = terms.ids().filter(|id| is_match(dictionary.text(*id)));
        if matches!(definition.kind, FieldKind::Tag { .. }) {
            let first = matched.map(|id| &**dictionary.text(id)).min();
            return self.score_tags::<SCORES>(field, first.into_iter(), document, budget);
        }
        let mut matched = matched.filter(|id| !(skips_stopwords && dictionary.is_stopword(*id)));
        if !SCORES {
            return matched.next().map(|_| 0.0);
        }
        let count = matched.count();
        (0 < count).then(|| self.saturated(field, count, document))
    }

    /// Tests whether a document has a word with this stem in the field, and returns its score. With
    /// `skips_stopword`, occurrences of the stem itself do not count, because it is a stop word.
    fn test_stem(
        self,
        field: usize,
        (stem, skips_stopword): (&[u8], bool),
        slot: u32,
        document: &Document,
        budget: &mut Budget,
    ) -> Option<f64> {
        budget.spend(200);
        let dictionary = self.index.dictionary(field);
        let postings = dictionary.postings(field, stem).filter(|postings| postings.contains(slot))?;
        if !skips_stopword && !self.query.scores_per_field {
            return Some(0.0);
        }
        let (terms, own, is_stemmed) = (
            document.value(field).terms(),
            dictionary.id(stem)?,
            self.index.schema.stemming(field).is_some(),
        );
        budget.spend(5 * terms.count);
        let of_stem =
            terms.ids().filter(|id| own == if is_stemmed { dictionary.stem(*id) } else { *id }).count();
        let skipped = if skips_stopword { terms.ids().filter(|id| *id == own).count() } else { 0 };
        let count = of_stem.checked_sub(skipped).filter(|left| 0 < *left)?;
        Some(if self.query.scores_per_field {
            self.idf(field, stem, postings) * self.saturated(field, count, document)
        } else {
            0.0
        })
    }

    /// BM25's inverse document frequency of a term in one field, over all partitions if their statistics are
    /// known.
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

    fn score_terms(
        self,
        document: (u32, &Document),
        fields: &[usize],
        terms: &Terms,
        budget: &mut Budget,
    ) -> f64 {
        budget.spend(match terms {
            Terms::Exact(words) => 300 * words.len(),
            Terms::Stemmed { .. } => 500,
            Terms::Pattern(_) => 300,
        });
        if fields.len() < self.index.schema.text_count || matches!(terms, Terms::Pattern(_)) {
            budget.spend(10 * document.1.data.len());
        }
        score::of_terms(self, document, fields, terms)
    }

    /// The score of the `matched` tags, or `None` if there are none.
    fn score_tags<'t, const SCORES: bool>(
        self,
        field: usize,
        mut matched: impl Iterator<Item = &'t [u8]>,
        document: &Document,
        budget: &mut Budget,
    ) -> Option<f64> {
        if !SCORES || !self.query.scores_tags {
            return matched.next().map(|_| 0.0);
        }
        let (tags, dictionary): (SortedSet<&[u8]>, _) = (matched.collect(), self.index.dictionary(field));
        budget.spend(200 * tags.len());
        tags.iter()
            .filter_map(|tag| Some(((Vocabulary::Field(field), *tag), dictionary.postings(field, tag)?)))
            .map(|(tag, postings)| match self.query.scores_per_field {
                true => self.idf(field, tag.1, postings),
                false => score::of_term(
                    self,
                    [document.length, document.highest],
                    score::idf(self, tag, postings.len()),
                    1.0,
                ),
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
        let (terms, dictionary) = (document.value(field).terms(), self.index.dictionary(field));
        budget.spend(10 * terms.count);
        let wanted: Vec<u32> = words.iter().map(|word| dictionary.id(&word.text)).collect::<Option<_>>()?;
        let mut ids = terms.ids();
        while ids.any(|id| id == wanted[0]) {
            let mut rest = ids.clone().filter(|id| !(skips_stopwords && dictionary.is_stopword(*id)));
            if wanted[1..].iter().all(|id| rest.next() == Some(*id)) {
                return Some(score);
            }
        }
        None
    }

    /// The part of BM25 that grows with the occurrences in a document.
    fn saturated(self, field: usize, count: usize, document: &Document) -> f64 {
        let FieldKind::Text { weight } = self.index.schema.fields[field].kind else { return 0.0 };
        let whole = self.query.corpus.as_ref().and_then(|it| Some((it.field_length(field)?, it.documents)));
        let (words, documents) =
            whole.unwrap_or((self.index.columns.all[field].length, self.index.slots.len() as u64));
        let average = words as f64 / documents as f64;
        let (count, length) = (count as f64, document.value(field).terms().count as f64);
        weight * count * (K1 + 1.0) / (count + K1 * (1.0 - B + B * length / average))
    }
}

/// Whether a pattern may match this term. Empty values are always indexed, but a pattern finds them only
/// where it does in Redis.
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

#[cfg(test)]
mod tests {
    #[test]
    fn the_logarithm_is_close_to_that_of_the_system() {
        for number in [1.0, 1.000_001, 1.5, 1.999_999, 2.0, 10.0, 123_456_789.0] {
            assert!((super::ln(number) - f64::ln(number)).abs() < 1e-13, "{number}");
        }
    }
}
