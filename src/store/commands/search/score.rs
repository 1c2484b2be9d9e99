//! Redis's scorers, which take all text fields of a document as one text, and the statistics that they need.
//!
//! The default scorer is `BM25STD` of Redis 8.2: BM25 with k1 = 1.2 and b = 0.75, times the index's `SCORE`. All `TEXT` fields of a
//! document are one text, without stop words. A word counts as often as its field's `WEIGHT`, and for its stem a fifth as often; both are
//! rounded down, to at least 1.
//!
//! What each clause adds:
//!
//! - a word: the scores of the word and of its stem, so the exact form ranks higher. `$weight` on a single word does not apply to the stem.
//! - a phrase: the scores of its words.
//! - `~a`: the score of `a`; to weight it, write `(~a)=>{$weight: 2}`.
//! - a pattern: the score of the first word or tag, in byte order, that it matches in the document.
//! - a tag: the score of a word that occurs once. `$weight` on a list of tags applies twice.
//! - `*`: the same with an IDF of 1, so shorter texts come first; nothing before `KNN`.
//! - numbers, vectors, `-a`, `ismissing`: nothing.

use super::dictionary::Term;
use super::evaluate::Evaluator;
use super::index::{Document, Index, Value};
use super::partitions::corpus::Vocabulary;
use super::query::Terms;
use super::schema::FieldKind;
use super::source::GAP;
use quorate_core::base::Arrange;
use std::collections::BTreeMap;
use std::ops::Bound;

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

/// The weighted occurrences of a term in one field.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Frequency {
    form: Form,
    text: Term,
    field: u16,
    count: u32,
}

/// The terms of one document, without stop words.
#[derive(Default)]
pub(crate) struct Frequencies {
    sorted: Box<[Frequency]>,
    /// The weighted number of words.
    pub length: u32,
    /// The weighted occurrences of its most frequent term.
    highest: u32,
}

impl Frequencies {
    /// The index's dictionaries must have the words of `values`.
    pub fn of(index: &Index, values: &[Value]) -> Frequencies {
        let (mut sorted, mut length) = (Vec::new(), 0u32);
        for (at, field) in
            index.schema.fields.iter().enumerate().filter(|(_, field)| field.is_searched_text())
        {
            let (FieldKind::Text { weight }, Some(dictionary)) = (field.kind, index.dictionary(at)) else {
                continue;
            };
            let mut words: Vec<&Term> = values[at].terms().iter().collect();
            // A dictionary has one copy of each word, and addresses are faster to sort than texts.
            words.arrange_by_key(|word| word.as_ptr());
            for equal in words.chunk_by(|a, b| Term::ptr_eq(a, b)) {
                let word = equal[0];
                if **word == *GAP
                    || index.schema.is_stopword(word)
                    || (word.is_empty() && !field.has("INDEXEMPTY"))
                {
                    continue;
                }
                let mut add = |form, text: &Term, weight: f64| {
                    let count = (weight as f32 as u32).max(1).saturating_mul(equal.len() as u32);
                    sorted.push(Frequency { form, text: text.clone(), field: at as u16, count });
                    count
                };
                length = length.saturating_add(add(Form::Word, word, weight));
                if let Some(stem) = dictionary.stem_of(word).filter(|stem| *stem != word) {
                    add(Form::Stem, stem, weight * STEM_FACTOR);
                }
            }
        }
        sorted.arrange();
        sorted.dedup_by(|next, kept| {
            let is_same = (next.form, next.field, &next.text) == (kept.form, kept.field, &kept.text);
            kept.count = kept.count.saturating_add(if is_same { next.count } else { 0 });
            is_same
        });
        let all = Frequencies { sorted: sorted.into(), length, highest: 0 };
        let highest =
            all.terms().map(|term| term.iter().fold(0, |sum, one| one.count.saturating_add(sum))).max();
        Frequencies { highest: highest.unwrap_or(0), ..all }
    }

    /// About how many nanoseconds it takes to count them in or out.
    pub fn work(&self) -> usize {
        400 * self.sorted.len()
    }

    /// For each term, its frequencies in the fields.
    fn terms(&self) -> impl Iterator<Item = &[Frequency]> {
        self.sorted.chunk_by(|a, b| (a.form, &a.text) == (b.form, &b.text))
    }

    fn find(&self, form: Form, text: &[u8]) -> &[Frequency] {
        let rest =
            &self.sorted[self.sorted.partition_point(|other| (other.form, &*other.text) < (form, text))..];
        &rest[..rest.iter().take_while(|other| (other.form, &*other.text) == (form, text)).count()]
    }
}

/// Sums over the documents of an index. They are integers, so the order of changes does not matter.
#[derive(Default)]
pub(crate) struct Statistics {
    /// For each form, the number of documents that have a term.
    containing: [BTreeMap<Term, u32>; 2],
    pub length: u64,
    frequency_count: usize,
}

impl Statistics {
    pub fn add(&mut self, document: &Frequencies) {
        self.length += u64::from(document.length);
        self.frequency_count += document.sorted.len();
        for term in document.terms() {
            *self.containing[term[0].form as usize].entry(term[0].text.clone()).or_default() += 1;
        }
    }

    pub fn remove(&mut self, document: &Frequencies) {
        self.length -= u64::from(document.length);
        self.frequency_count -= document.sorted.len();
        for term in document.terms() {
            let counts = &mut self.containing[term[0].form as usize];
            match counts.get_mut(&term[0].text) {
                Some(count @ 2..) => *count -= 1,
                _ => _ = counts.remove(&term[0].text),
            }
        }
    }

    /// The first term from a bound on, and the number of its documents.
    pub(super) fn first(&self, form: Form, from: Bound<&[u8]>) -> Option<(&Term, usize)> {
        self.containing[form as usize]
            .range::<[u8], _>((from, Bound::Unbounded))
            .next()
            .map(|(term, count)| (term, *count as usize))
    }

    /// Roughly their memory, with that of the documents' frequencies.
    pub fn bytes(&self) -> usize {
        size_of::<Frequency>() * self.frequency_count
            + 36 * self.containing.iter().map(BTreeMap::len).sum::<usize>()
    }
}

/// The inverse document frequency of a term or a tag. `f64::ln` may differ between systems in its last bit.
pub(super) fn idf(
    Evaluator { index, query }: Evaluator<'_>,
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

pub(super) fn of_term(
    Evaluator { index, query }: Evaluator<'_>,
    document: &Document,
    idf: f64,
    frequency: f64,
) -> f64 {
    let average = match &query.corpus {
        Some(corpus) => corpus.length as f64 / corpus.documents.max(1) as f64,
        None => index.statistics.length as f64 / index.slots.len() as f64,
    };
    // Without any text, Redis divides zero by zero.
    let length =
        if average == 0.0 { B.into() } else { f64::from(B * document.frequencies.length as f32) / average };
    match query.scorer {
        Scorer::Standard => {
            idf * frequency * f64::from(K1 + 1.0)
                / (frequency + f64::from(K1) * (f64::from(1.0 - B) + length))
        }
        Scorer::Bm25 => idf * frequency / (frequency + f64::from(K1) * (0.5 + 0.5 * average)),
        Scorer::Tfidf => idf * frequency / f64::from(document.frequencies.highest.max(1)),
        Scorer::TfidfByLength => idf * frequency / f64::from(document.frequencies.length.max(1)),
        Scorer::Maximum | Scorer::Document => idf * frequency,
    }
}

/// The score of a text clause that matches. A term that is in one of the sorted `fields` counts with its occurrences in all.
pub(super) fn of_terms(
    evaluator: Evaluator<'_>,
    document: &Document,
    fields: &[usize],
    terms: &Terms,
) -> f64 {
    let is_searched =
        |term: &[Frequency]| term.iter().any(|one| fields.binary_search(&one.field.into()).is_ok());
    let score = |term: &[Frequency], weight: f64| {
        let containing = evaluator.index.statistics.containing[term[0].form as usize][&term[0].text];
        let frequency = term.iter().map(|one| f64::from(one.count)).sum();
        let idf = idf(evaluator, (Vocabulary::Text(term[0].form), &term[0].text), containing as usize);
        of_term(evaluator, document, weight * idf, frequency)
    };
    let of = |form, text: &[u8], weight| {
        let term = document.frequencies.find(form, text);
        if is_searched(term) { score(term, weight) } else { 0.0 }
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
            let mut words = document.frequencies.terms().take_while(|term| term[0].form == Form::Word);
            words
                .find(|term| is_searched(term) && pattern.matches(&term[0].text))
                .map_or(0.0, |term| score(term, 1.0))
        }
    }
}
