//! [`Dictionary`]: the inverted index of one `TAG` or `TEXT` field.

use super::text::stem;
use rust_stemmers::Algorithm;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// A word or a tag. Documents share it with the dictionary.
pub(super) type Term = Arc<[u8]>;
/// The slots of the documents that have a stem, and how often each has it.
pub(super) type Postings = BTreeMap<u32, u32>;

/// B-trees, because a hash table would pause the shard when it grows.
pub(super) struct Dictionary {
    language: Option<Algorithm>,
    words: BTreeMap<Term, Word>,
    /// By stem. Without a language, a word is its own stem.
    postings: BTreeMap<Term, Postings>,
    /// Invariant: the sum of the words' occurrences.
    pub length: u64,
}

struct Word {
    text: Term,
    stem: Term,
    occurrences: u64,
}

impl Dictionary {
    pub fn new(language: Option<Algorithm>) -> Dictionary {
        Dictionary { language, words: BTreeMap::new(), postings: BTreeMap::new(), length: 0 }
    }

    /// The number of different words.
    pub fn word_count(&self) -> usize {
        self.words.len()
    }

    /// Adds one occurrence of a word.
    pub fn add(&mut self, slot: u32, text: &[u8]) -> Term {
        let word = match self.words.get_mut(text) {
            Some(word) => word,
            None => {
                let (text, stem) = (Term::from(text), stem(self.language, text));
                let stem = if *stem == *text { text.clone() } else { stem.into() };
                self.words.entry(text.clone()).or_insert(Word { text, stem, occurrences: 0 })
            }
        };
        word.occurrences += 1;
        self.length += 1;
        *self.postings.entry(word.stem.clone()).or_default().entry(slot).or_default() += 1;
        word.text.clone()
    }

    /// Removes one occurrence. The caller removes all words of a document together.
    pub fn remove(&mut self, slot: u32, text: &[u8]) {
        let word = self.words.get_mut(text).expect("a document's words are in the dictionary");
        if let Some(postings) = self.postings.get_mut(&word.stem) {
            postings.remove(&slot);
            if postings.is_empty() {
                self.postings.remove(&word.stem);
            }
        }
        word.occurrences -= 1;
        self.length -= 1;
        if word.occurrences == 0 {
            self.words.remove(text);
        }
    }

    pub fn postings(&self, stem: &[u8]) -> Option<&Postings> {
        self.postings.get(stem)
    }

    /// The postings of the stem of each word that begins with `prefix`.
    pub fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Postings> {
        let words = self.words.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        words
            .take_while(move |(text, _)| text.starts_with(prefix))
            .filter_map(|(_, word)| self.postings(&word.stem))
    }
}
