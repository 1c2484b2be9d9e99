//! Redis's scorers, which take all text fields of a document as one text, and the statistics that they need.
//!
//! The default scorer is `BM25STD` of Redis 8.2: BM25 with k1 = 1.2 and b = 0.75, times the index's `SCORE`.
//! All `TEXT` fields of a document are one text, without stop words. Each occurrence of a word counts as many
//! times as its field's `WEIGHT`, and a fifth as many times for the word's stem. Both numbers are rounded
//! down, to at least 1.
//!
//! What each clause adds:
//!
//! - a word: the scores of the word and of its stem, so the exact form ranks higher. `$weight` on a single
//!   word does not apply to the stem.
//! - a phrase: the scores of its words.
//! - `~a`: the score of `a`; to weight it, write `(~a)=>{$weight: 2}`.
//! - a pattern: the score of the first word or tag, in byte order, that it matches in the document.
//! - a tag: the score of a word that occurs once. `$weight` on a list of tags applies twice.
//! - `*`: the score of a word that occurs once and has an IDF of 1, so shorter texts come first. Before `KNN`
//!   it adds nothing.
//! - numbers, vectors, `-a`, `ismissing`: nothing.

use super::columns::Columns;
use super::document::{Document, Value, cell};
use super::evaluate::Evaluator;
use super::partitions::corpus::Vocabulary;
use super::query::Terms;
use super::schema::{Field, FieldKind};
use super::source::GAP;

/// Redis computes parts of the formula in single precision, which shows from the seventh digit on.
const K1: f32 = 1.2;
const B: f32 = 0.75;
/// The share of its field's weight with which a word counts for its stem.
const STEM_FACTOR: f64 = 0.2;

#[derive(Clone, Copy, PartialEq, Default)]
pub(super) enum Scorer {
    #[default]
    Standard,
    Bm25,
    Tfidf,
    TfidfByLength,
    Maximum,
    Document,
}

impl Scorer {
    pub const NAMES: &[(&str, Scorer)] = &[
        ("BM25STD", Scorer::Standard),
        ("BM25", Scorer::Bm25),
        ("TFIDF", Scorer::Tfidf),
        ("TFIDF.DOCNORM", Scorer::TfidfByLength),
        ("DISMAX", Scorer::Maximum),
        ("DOCSCORE", Scorer::Document),
    ];

    /// Combines the scores of two alternatives that both match.
    pub fn of_alternatives(self, a: f64, b: f64) -> f64 {
        if self == Scorer::Maximum { a.max(b) } else { a + b }
    }
}

/// A word that differs from its stem counts as two terms, one of each form.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Form {
    Word,
    Stem,
}

/// The terms of one document, without stop words.
#[derive(Default)]
pub(super) struct Frequencies {
    /// Each term with its weighted occurrences in all fields.
    pub terms: Vec<((Form, u32), u64)>,
    /// The weighted number of words.
    pub length: u32,
}

/// Whether a word of a text field counts for scores.
fn is_counted(columns: &Columns, field: &Field, id: u32) -> bool {
    let text = columns.text.text(id);
    // Test the length first, because reading the bytes costs a cache miss.
    !columns.text.is_stopword(id)
        && (1 < text.len() || **text != *GAP && (!text.is_empty() || field.has("INDEXEMPTY")))
}

impl Frequencies {
    /// Counts the terms in a document's encoded `data`. The dictionary must contain its words.
    pub fn of(columns: &Columns, data: &[u8]) -> Frequencies {
        let (schema, mut all, mut length) = (&columns.schema, Vec::new(), 0u32);
        for (at, field) in schema.fields.iter().enumerate().filter(|(_, field)| field.is_searched_text()) {
            let FieldKind::Text { weight } = field.kind else { continue };
            let (words, is_stemmed) =
                (Value::of(cell(data, at)).terms().counted(), schema.stemming(at).is_some());
            let mut stems = Vec::new();
            all.reserve(2 * words.len());
            for (id, occurrences) in words.into_iter().filter(|(id, _)| is_counted(columns, field, *id)) {
                let count = |weight: f64| (weight as f32 as u32).max(1).saturating_mul(occurrences);
                length = length.saturating_add(count(weight));
                all.push(((Form::Word, id), count(weight).into()));
                let stem = is_stemmed.then(|| columns.text.stem(id)).filter(|stem| *stem != id);
                stems.extend(stem.map(|stem| ((Form::Stem, stem), count(weight * STEM_FACTOR).into())));
            }
            all.extend(merged(stems).into_iter().map(|(term, count)| (term, count.min(u32::MAX.into()))));
        }
        Frequencies { terms: if schema.text_count == 1 { all } else { merged(all) }, length }
    }
}

/// Sorts the terms, and adds up the counts of equal ones.
fn merged(mut terms: Vec<((Form, u32), u64)>) -> Vec<((Form, u32), u64)> {
    terms.sort_unstable();
    terms.dedup_by(|next, kept| {
        kept.1 += if next.0 == kept.0 { next.1 } else { 0 };
        next.0 == kept.0
    });
    terms
}

/// The inverse document frequency of a term or a tag. `f64::ln` may differ between systems in its last bit.
pub(super) fn idf(
    Evaluator { index, query, .. }: Evaluator<'_>,
    term: (Vocabulary, &[u8]),
    containing: usize,
) -> f64 {
    let (all, containing) = match &query.corpus {
        Some(corpus) => (corpus.documents, corpus.containing(index, term, containing)),
        None => (index.slots.len() as u64, containing as u64),
    };
    match query.scorer {
        Scorer::Standard => libm::log(
            (1.0 + (all.saturating_sub(containing) as f32 + 0.5) / (containing as f32 + 0.5)).into(),
        ),
        Scorer::Maximum | Scorer::Document => 1.0,
        _ => (all.saturating_add(1) / containing.max(1)).saturating_add(1).ilog2().into(),
    }
}

/// The score of one term in a document. `words` is the document's weighted number of words, and `highest` its
/// highest term frequency.
pub(super) fn of_term(
    Evaluator { index, query, .. }: Evaluator<'_>,
    [words, highest]: [u32; 2],
    idf: f64,
    frequency: f64,
) -> f64 {
    let average = match &query.corpus {
        Some(corpus) => corpus.length as f64 / corpus.documents.max(1) as f64,
        None => index.columns.length as f64 / index.slots.len() as f64,
    };
    // Without any text, Redis divides zero by zero.
    let length = if average == 0.0 { B.into() } else { f64::from(B * words as f32) / average };
    match query.scorer {
        Scorer::Standard => {
            idf * frequency * f64::from(K1 + 1.0)
                / (frequency + f64::from(K1) * (f64::from(1.0 - B) + length))
        }
        Scorer::Bm25 => idf * frequency / (frequency + f64::from(K1) * (0.5 + 0.5 * average)),
        Scorer::Tfidf => idf * frequency / f64::from(highest.max(1)),
        Scorer::TfidfByLength => idf * frequency / f64::from(words.max(1)),
        Scorer::Maximum | Scorer::Document => idf * frequency,
    }
}

/// The score of a text clause that matches. A term that occurs in one of the sorted `fields` counts with its
/// occurrences in all fields.
pub(super) fn of_terms(
    evaluator: Evaluator<'_>,
    (slot, document): (u32, &Document),
    fields: &[usize],
    terms: &Terms,
) -> f64 {
    let (columns, schema) = (&evaluator.index.columns, &evaluator.index.schema);
    let words = |at: usize| {
        document.value(at).terms().ids().filter(move |id| is_counted(columns, &schema.fields[at], *id))
    };
    let has = |at: &usize, form, id| match form {
        Form::Word => words(*at).any(|word| word == id),
        Form::Stem => {
            schema.stemming(*at).is_some()
                && words(*at).any(|word| word != id && columns.text.stem(word) == id)
        }
    };
    let score = |form, id, weight: f64| {
        let impacts = columns.text.impacts(form, id)?;
        let is_searched =
            |_: &u64| fields.len() == schema.text_count || fields.iter().any(|at| has(at, form, id));
        let frequency = impacts.frequency(slot).filter(is_searched)?;
        let idf = idf(evaluator, (Vocabulary::Text(form), columns.text.text(id)), impacts.all.len());
        Some(of_term(evaluator, [document.length, document.highest], weight * idf, frequency as f64))
    };
    let of = |form, text: &[u8], weight| {
        columns.text.id(text).and_then(|id| score(form, id, weight)).unwrap_or(0.0)
    };
    match terms {
        Terms::Exact(words) => words.iter().map(|word| of(Form::Word, word, 1.0)).sum(),
        Terms::Stemmed { word, weight } => {
            let bare_stem = if word.stem == word.text { 0.0 } else { of(Form::Word, &word.stem, 1.0) };
            [of(Form::Stem, &word.stem, 1.0), bare_stem]
                .into_iter()
                .fold(of(Form::Word, &word.text, *weight), |a, b| {
                    evaluator.query.scorer.of_alternatives(a, b)
                })
        }
        Terms::Pattern(pattern) => {
            let matched =
                fields.iter().flat_map(|at| words(*at)).filter(|id| pattern.matches(columns.text.text(*id)));
            matched
                .min_by_key(|id| columns.text.text(*id))
                .and_then(|id| score(Form::Word, id, 1.0))
                .unwrap_or(0.0)
        }
    }
}
