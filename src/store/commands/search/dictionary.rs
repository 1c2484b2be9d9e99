//! [`Dictionary`]: the inverted index of one `TAG` or `TEXT` field.

use super::text::{Stemming, stem};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// A word or a tag. Documents share it with the dictionary.
pub(super) type Term = Arc<[u8]>;

/// The slots of the documents that have a stem, and how often each has it.
pub(crate) enum Postings {
    /// Most stems are in one document, and the smallest B-tree takes over 100 bytes.
    One(u32, u32),
    #[allow(clippy::box_collection, reason = "it keeps `One` small")]
    Many(Box<BTreeMap<u32, u32>>),
}

impl Postings {
    pub fn len(&self) -> usize {
        if let Postings::Many(counts) = self { counts.len() } else { 1 }
    }

    /// The occurrences in a document.
    pub fn get(&self, slot: u32) -> Option<u32> {
        match self {
            Postings::One(only, count) => (*only == slot).then_some(*count),
            Postings::Many(counts) => counts.get(&slot).copied(),
        }
    }

    /// The first slot that is not below `from`.
    pub fn first_from(&self, from: u32) -> Option<u32> {
        match self {
            Postings::One(only, _) => (from <= *only).then_some(*only),
            Postings::Many(counts) => counts.range(from..).next().map(|(slot, _)| *slot),
        }
    }

    fn add(&mut self, slot: u32) {
        match self {
            Postings::One(only, count) if *only == slot => *count += 1,
            Postings::One(only, count) => {
                *self = Postings::Many(Box::new([(*only, *count), (slot, 1)].into()))
            }
            Postings::Many(counts) => *counts.entry(slot).or_default() += 1,
        }
    }

    /// Returns true if that was the last slot. The caller then drops the list.
    fn remove(&mut self, slot: u32) -> bool {
        let Postings::Many(counts) = self else { return self.get(slot).is_some() };
        counts.remove(&slot);
        if let Some((only, count)) = counts.first_key_value().filter(|_| counts.len() == 1) {
            *self = Postings::One(*only, *count);
        }
        false
    }
}

/// B-trees, because a hash table would pause the shard when it grows.
pub(crate) struct Dictionary {
    language: Option<Stemming>,
    words: BTreeMap<Term, Word>,
    /// By stem. Without a language, a word is its own stem.
    postings: BTreeMap<Term, Postings>,
    /// Invariant: the sum of the words' occurrences.
    pub length: u64,
}

struct Word {
    stem: Term,
    occurrences: u64,
}

impl Dictionary {
    pub fn new(language: Option<Stemming>) -> Dictionary {
        Dictionary { language, words: BTreeMap::new(), postings: BTreeMap::new(), length: 0 }
    }

    /// The number of different words.
    pub fn word_count(&self) -> usize {
        self.words.len()
    }

    /// Adds one occurrence of a word.
    pub fn add(&mut self, slot: u32, text: &[u8]) -> Term {
        let mut later = self.words.range_mut::<[u8], _>((Bound::Included(text), Bound::Unbounded));
        let (text, word) = match later.next().filter(|(next, _)| ***next == *text) {
            Some((text, word)) => (text.clone(), word),
            None => {
                let (text, stem) = (Term::from(text), stem(self.language, text));
                let stem = if *stem == *text { text.clone() } else { stem.into() };
                (text.clone(), self.words.entry(text).or_insert(Word { stem, occurrences: 0 }))
            }
        };
        word.occurrences += 1;
        self.length += 1;
        self.postings.entry(word.stem.clone()).or_insert(Postings::One(slot, 0)).add(slot);
        text
    }

    /// Removes one occurrence. The caller removes all words of a document together.
    pub fn remove(&mut self, slot: u32, text: &[u8]) {
        let word = self.words.get_mut(text).expect("a document's words are in the dictionary");
        if self.postings.get_mut(&word.stem).is_some_and(|postings| postings.remove(slot)) {
            self.postings.remove(&word.stem);
        }
        word.occurrences -= 1;
        self.length -= 1;
        if word.occurrences == 0 {
            self.words.remove(text);
        }
    }

    pub fn stem_of(&self, word: &[u8]) -> Option<&Term> {
        self.words.get(word).map(|word| &word.stem)
    }

    pub fn postings(&self, stem: &[u8]) -> Option<&Postings> {
        self.postings.get(stem)
    }

    /// The first stem from a bound on, and the number of its documents.
    pub fn first(&self, from: Bound<&[u8]>) -> Option<(&Term, usize)> {
        self.postings
            .range::<[u8], _>((from, Bound::Unbounded))
            .next()
            .map(|(stem, postings)| (stem, postings.len()))
    }

    /// The postings of the stem of each word that begins with `prefix`.
    pub fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Postings> {
        let words = self.words.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        words
            .take_while(move |(text, _)| text.starts_with(prefix))
            .filter_map(|(_, word)| self.postings(&word.stem))
    }
}
