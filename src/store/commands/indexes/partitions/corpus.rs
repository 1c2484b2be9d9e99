//! [`Corpus`]: the document and term counts that the scores of one query depend on, summed over partitions. [`Census`] collects one partition's counts in bounded steps.

use crate::commands::indexes::Budget;
use crate::commands::indexes::dictionary::Term;
use crate::commands::indexes::index::Index;
use crate::commands::indexes::query::{Node, Query, Terms};
use crate::commands::indexes::schema::{FIELDS_MAX, FieldKind};
use crate::commands::indexes::score::Form;
use crate::commands::indexes::text::Pattern;
use bytes::{Buf, BufMut};
use quorate_core::base::{SortedMap, level};
use quorate_resp::waiting::hash;
use std::ops::Bound;

/// The most terms in a corpus, so that a request fits a batch. The frequency of further terms is estimated.
const TERMS_MAX: usize = 32 << 10;

/// Where a term is counted.
#[derive(Clone, Copy)]
pub(in crate::commands::indexes) enum Vocabulary {
    Text(Form),
    /// The tags or the stems of one field.
    Field(usize),
}

impl Vocabulary {
    fn id(self, term: &[u8]) -> u64 {
        let number = match self {
            Vocabulary::Text(form) => form as u64,
            Vocabulary::Field(field) => 2 + field as u64,
        };
        hash(term) ^ number.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    /// The number of documents that have a term.
    fn count(self, index: &Index, term: &[u8]) -> Option<usize> {
        match self {
            Vocabulary::Text(form) => {
                index.columns.text.impacts(form, index.columns.text.id(term)?).map(|it| it.all.len())
            }
            Vocabulary::Field(field) => {
                index.dictionary(field).postings(field, term).map(|postings| postings.len())
            }
        }
    }

    /// The first term of its dictionary from a bound on.
    fn first<'i>(self, index: &'i Index, from: Bound<&[u8]>) -> Option<&'i Term> {
        let dictionary =
            if let Vocabulary::Field(field) = self { index.dictionary(field) } else { &index.columns.text };
        dictionary.from(from).next().map(|(term, _)| term)
    }
}

/// The id under which the number of words in a field is counted.
fn length_id(field: usize) -> u64 {
    Vocabulary::Field(FIELDS_MAX + field).id(b"")
}

#[derive(Default)]
pub(in crate::commands::indexes) struct Corpus {
    pub documents: u64,
    pub length: u64,
    /// The number of documents that have each term, by the term's id.
    containing: SortedMap<u64, u32>,
}

impl Corpus {
    /// The number of documents in all partitions that have a term. If the corpus lacks the term, the number
    /// is estimated from the `local` documents of this partition that have it.
    pub fn containing(&self, index: &Index, (vocabulary, term): (Vocabulary, &[u8]), local: usize) -> u64 {
        let estimate = || self.documents.saturating_mul(local as u64) / index.slots.len().max(1) as u64;
        self.containing.get(&vocabulary.id(term)).map_or_else(estimate, |count| (*count).into())
    }

    /// The total number of words or tags in a field of all documents. It is known only for a query with
    /// `scores_per_field`, from `level::V5` on.
    pub fn field_length(&self, field: usize) -> Option<u64> {
        self.containing.get(&length_id(field)).map(|length| (*length).into())
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Corpus> {
        let (documents, length) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let terms = std::iter::from_fn(|| bytes.try_get_u64_le().ok().zip(bytes.try_get_u32_le().ok()));
        Some(Corpus { documents, length, containing: terms.take(TERMS_MAX).collect() })
    }

    /// Encodes this corpus with only the terms of `part`, which must have been added to it.
    pub(super) fn encode_for(&self, part: &Corpus) -> Vec<u8> {
        let mut out = [self.documents, self.length].map(u64::to_le_bytes).concat();
        for id in part.containing.keys() {
            out.put_u64_le(*id);
            out.put_u32_le(self.containing[id]);
        }
        out
    }

    pub(super) fn add(&mut self, part: &Corpus) {
        self.documents = self.documents.saturating_add(part.documents);
        self.length = self.length.saturating_add(part.length);
        for (id, count) in part.containing.iter() {
            let sum = self.containing.entry(*id).or_default();
            *sum = sum.saturating_add(*count);
        }
    }

    fn count(&mut self, index: &Index, vocabulary: Vocabulary, term: &[u8]) {
        if let Some(count) = vocabulary.count(index, term).filter(|_| self.containing.len() < TERMS_MAX) {
            self.containing.insert(vocabulary.id(term), count as u32);
        }
    }
}

pub(in crate::commands::indexes) struct Census {
    /// The version of the index at the start.
    pub(super) version: u64,
    pub(super) corpus: Corpus,
    /// The patterns that are left to expand. `after` is the term that the last of them has reached.
    patterns: Vec<(Vocabulary, Pattern)>,
    after: Option<Term>,
    /// Whether to count the stems and the length of each field.
    is_per_field: bool,
}

impl Census {
    pub(super) fn begin(index: &Index, query: &Query, level: u64) -> Census {
        let mut corpus =
            Corpus { documents: index.slots.len() as u64, length: index.columns.length, ..Corpus::default() };
        let is_per_field = query.scores_per_field && level::V5 <= level;
        for field in (0..index.schema.fields.len()).filter(|_| is_per_field) {
            let length = index.columns.all[field].length;
            corpus.containing.insert(length_id(field), length.try_into().unwrap_or(u32::MAX));
        }
        let mut census =
            Census { version: index.version, corpus, patterns: Vec::new(), after: None, is_per_field };
        census.visit(index, &query.root);
        census
    }

    fn visit(&mut self, index: &Index, node: &Node) {
        let [words, stems] = [Form::Word, Form::Stem].map(Vocabulary::Text);
        match node {
            Node::And(nodes) | Node::Or(nodes) => nodes.iter().for_each(|node| self.visit(index, node)),
            Node::Optional(node) | Node::Weighted(_, node) => self.visit(index, node),
            Node::Text { terms, .. } => match &**terms {
                Terms::Exact(all) => all.iter().for_each(|word| self.corpus.count(index, words, word)),
                Terms::Stemmed { word, .. } => {
                    self.corpus.count(index, words, &word.text);
                    self.corpus.count(index, words, &word.stem);
                    self.corpus.count(index, stems, &word.stem);
                }
                Terms::Pattern(pattern) => self.patterns.push((words, pattern.clone())),
            },
            Node::Stem { field, stem, .. } if self.is_per_field => {
                self.corpus.count(index, Vocabulary::Field(*field), stem)
            }
            Node::Phrase { field, words, .. } if self.is_per_field => {
                words.iter().for_each(|word| self.corpus.count(index, Vocabulary::Field(*field), &word.stem))
            }
            Node::Tags { field, tags } => {
                tags.iter().for_each(|tag| self.corpus.count(index, Vocabulary::Field(*field), tag))
            }
            Node::Pattern { field, pattern, .. }
                if matches!(index.schema.fields[*field].kind, FieldKind::Tag { .. }) =>
            {
                self.patterns.push((Vocabulary::Field(*field), pattern.clone()));
            }
            _ => {}
        }
    }

    /// Returns true once all patterns are expanded.
    pub(super) fn step(&mut self, index: &Index, budget: &mut Budget) -> bool {
        while let Some((vocabulary, pattern)) = self.patterns.last() {
            let prefix = if let Pattern::Prefix(prefix) = pattern { &prefix[..] } else { &[] };
            let after = self.after.take();
            let next =
                vocabulary.first(index, after.as_deref().map_or(Bound::Included(prefix), Bound::Excluded));
            let Some(term) = next.filter(|term| term.starts_with(prefix)) else {
                self.patterns.pop();
                continue;
            };
            if pattern.matches(term) {
                self.corpus.count(index, *vocabulary, term);
            }
            self.after = Some(term.clone());
            budget.spend(200 + pattern.cost(term.len()));
            if budget.is_spent() {
                return false;
            }
        }
        true
    }
}
