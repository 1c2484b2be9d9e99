//! Splits text into words and stems them, for search. It also has the patterns that match words and tags.

use super::containment::contain;
use quorate_core::base::SortedMap;
use rust_stemmers::{Algorithm, Stemmer};
use std::borrow::Cow;
use std::sync::Arc;

/// Shorter words of a document are not stemmed, as with Redis's default `MINSTEMLEN`.
const STEMMED_BYTES_MIN: usize = 4;
/// Longer words are not stemmed.
const STEMMED_BYTES_MAX: usize = 64;

pub(crate) const LANGUAGES: &[(&str, Algorithm)] = &[
    ("english", Algorithm::English),
    ("arabic", Algorithm::Arabic),
    ("danish", Algorithm::Danish),
    ("dutch", Algorithm::Dutch),
    ("finnish", Algorithm::Finnish),
    ("french", Algorithm::French),
    ("german", Algorithm::German),
    ("greek", Algorithm::Greek),
    ("hungarian", Algorithm::Hungarian),
    ("italian", Algorithm::Italian),
    ("norwegian", Algorithm::Norwegian),
    ("portuguese", Algorithm::Portuguese),
    ("romanian", Algorithm::Romanian),
    ("russian", Algorithm::Russian),
    ("spanish", Algorithm::Spanish),
    ("swedish", Algorithm::Swedish),
    ("tamil", Algorithm::Tamil),
    ("turkish", Algorithm::Turkish),
];

/// The default stop words, as in Redis.
pub(super) const STOPWORDS: &[&str] = &[
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no",
    "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to",
    "was", "will", "with",
];

/// Whether the byte is part of a word. A backslash also makes the next byte part of the word.
pub(super) fn is_word_byte(byte: u8) -> bool {
    !byte.is_ascii() || byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'\\')
}

pub(super) fn lowercase(bytes: &[u8]) -> Vec<u8> {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.chars().flat_map(char::to_lowercase).collect::<String>().into_bytes(),
        Err(_) => bytes.to_ascii_lowercase(),
    }
}

/// Takes the word at the start of `text`, without its escaping backslashes.
pub(super) fn take_word(text: &mut &[u8]) -> Vec<u8> {
    let mut word = Vec::new();
    loop {
        match *text {
            [b'\\', byte, rest @ ..] => {
                word.push(*byte);
                *text = rest;
            }
            [byte, rest @ ..] if is_word_byte(*byte) => {
                word.push(*byte);
                *text = rest;
            }
            _ => return word,
        }
    }
}

pub(super) fn is_control(byte: &u8) -> bool {
    byte.is_ascii_control() && *byte != b'\t'
}

/// A document's text as Redis reads it: it ends at a NUL, and control characters vanish, so a line break joins two words.
pub(super) fn without_controls(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.iter().any(u8::is_ascii_control) && !text.ends_with(b"\\") {
        return Cow::Borrowed(text);
    }
    let (mut bytes, mut kept) = (text.iter().copied().take_while(|byte| *byte != 0), Vec::new());
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            kept.extend((!is_control(&byte)).then_some(byte));
        } else if let Some(escaped) = bytes.next().filter(|next| !next.is_ascii_control()) {
            kept.extend([byte, escaped]);
        }
    }
    Cow::Owned(kept)
}

/// The words of a text, in lower case.
pub(super) fn words(mut text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        text = &text[text.iter().position(|byte| is_word_byte(*byte))?..];
        let mut word = take_word(&mut text);
        word.make_ascii_lowercase();
        Some(if word.is_ascii() { word } else { lowercase(&word) })
    })
}

#[derive(Clone, Copy)]
pub(crate) struct Stemming {
    pub algorithm: Algorithm,
    /// Whether the index is from below `level::V4`. Such an index stems short words too, and keeps the
    /// Greek stemmer that panics on some words.
    pub is_legacy: bool,
}

/// The stem under which a word is indexed.
pub(super) fn stem(language: Option<Stemming>, word: &[u8]) -> Vec<u8> {
    query_stem(language.filter(|language| language.is_legacy || STEMMED_BYTES_MIN <= word.len()), word)
}

/// The stem of a word in a query. A word on which the stemmer fails is its own stem. Words with digits or
/// punctuation are identifiers, and are not stemmed: if `ann.note` found `ann.notes`, LangGraph would delete
/// the keys of another namespace.
pub(super) fn query_stem(language: Option<Stemming>, word: &[u8]) -> Vec<u8> {
    let is_prose = || word.iter().all(|b| !b.is_ascii() || b.is_ascii_alphabetic());
    let language = language.filter(|_| word.len() <= STEMMED_BYTES_MAX && is_prose());
    let (Some(language), Ok(text)) = (language, std::str::from_utf8(word)) else {
        return word.to_vec();
    };
    let stem = contain(|| match language.algorithm {
        Algorithm::Greek if !language.is_legacy => {
            frostem::Stemmer::new(frostem::Algorithm::Greek).stem(text)
        }
        algorithm => Stemmer::create(algorithm).stem(text),
    });
    stem.as_deref().unwrap_or(text).into()
}

#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Pattern {
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Wildcard(Arc<Wildcard>),
    /// Matches the words within this Levenshtein distance.
    Fuzzy(Vec<char>, usize),
}

/// An automaton whose state `n` means that `n` symbols other than `*` have matched. It follows all states at once, as bits, because
/// backtracking would take the length of the word times that of the pattern.
#[derive(PartialEq, Debug)]
pub(crate) struct Wildcard {
    /// For each character, the states that advance on it.
    literal: SortedMap<char, Vec<u64>>,
    /// The states that advance on any character (`?`). `any` has the states that loop on any character (`*`).
    one: Vec<u64>,
    any: Vec<u64>,
    last: usize,
}

impl Wildcard {
    fn new(text: &str) -> Wildcard {
        let (mut chars, none) = (text.chars(), vec![0; text.len() / 64 + 1]);
        let mut pattern =
            Wildcard { literal: SortedMap::new(), one: none.clone(), any: none.clone(), last: 0 };
        while let Some(symbol) = chars.next() {
            let states = match symbol {
                '*' => &mut pattern.any,
                '?' => &mut pattern.one,
                '\\' => pattern.literal.entry(chars.next().unwrap_or('\\')).or_insert_with(|| none.clone()),
                other => pattern.literal.entry(other).or_insert_with(|| none.clone()),
            };
            states[pattern.last / 64] |= 1 << (pattern.last % 64);
            pattern.last += usize::from(symbol != '*');
        }
        pattern
    }

    fn matches(&self, word: &str) -> bool {
        let mut states = vec![0; self.last / 64 + 1];
        states[0] = 1;
        for next in word.chars() {
            let (literal, mut carry) = (self.literal.get(&next), 0);
            for (at, bits) in states.iter_mut().enumerate() {
                let moving = *bits & (self.one[at] | literal.map_or(0, |literal| literal[at]));
                (*bits, carry) = ((*bits & self.any[at]) | (moving << 1) | carry, moving >> 63);
            }
            if states.iter().all(|bits| *bits == 0) {
                return false;
            }
        }
        states[self.last / 64] & (1 << (self.last % 64)) != 0
    }
}

impl Pattern {
    /// The pattern of `w'...'`.
    pub fn wildcard(text: &[u8]) -> Pattern {
        Pattern::Wildcard(Arc::new(Wildcard::new(&String::from_utf8_lossy(text))))
    }

    /// About how many nanoseconds `matches` takes for a word of this length.
    pub fn cost(&self, len: usize) -> usize {
        match self {
            Pattern::Prefix(_) | Pattern::Suffix(_) => 10,
            Pattern::Infix(_) => 10 + 4 * len,
            Pattern::Wildcard(_) | Pattern::Fuzzy(..) => 100 + 20 * len,
        }
    }

    pub fn matches(&self, word: &[u8]) -> bool {
        let chars = || String::from_utf8_lossy(word).chars().collect::<Vec<char>>();
        match self {
            Pattern::Prefix(prefix) => word.starts_with(prefix),
            Pattern::Suffix(suffix) => word.ends_with(suffix),
            Pattern::Infix(infix) => infix.len() <= word.len() && memchr::memmem::find(word, infix).is_some(),
            Pattern::Wildcard(wildcard) => wildcard.matches(&String::from_utf8_lossy(word)),
            Pattern::Fuzzy(other, distance) => {
                word.len() <= 4 * (other.len() + distance) && is_within(other, &chars(), *distance)
            }
        }
    }
}

/// Whether the Levenshtein distance is at most `distance`. It tries each kind of edit at the first
/// difference. `distance` is at most 3, so the time is linear in the lengths.
fn is_within(a: &[char], b: &[char], distance: usize) -> bool {
    if distance < a.len().abs_diff(b.len()) {
        return false;
    }
    let shared = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    let edit = |(i, j): &(usize, usize)| is_within(&a[shared + i..], &b[shared + j..], distance - 1);
    shared == a.len().min(b.len()) || (0 < distance && [(1, 1), (1, 0), (0, 1)].iter().any(edit))
}
