//! How text becomes words, and the patterns that match words and tags.

use rust_stemmers::{Algorithm, Stemmer};

/// Longer words are not stemmed.
const STEMMED_BYTES_MAX: usize = 64;

pub(super) const LANGUAGES: &[(&str, Algorithm)] = &[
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

/// The stop words of an index that names none, as in Redis.
pub(super) const STOPWORDS: &[&str] = &[
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no",
    "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to",
    "was", "will", "with",
];

/// Whether the byte is part of a word. A backslash makes the byte after it one too.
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

/// The words of a text, in lower case.
pub(super) fn words(mut text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        text = &text[text.iter().position(|byte| is_word_byte(*byte))?..];
        let mut word = take_word(&mut text);
        word.make_ascii_lowercase();
        Some(if word.is_ascii() { word } else { lowercase(&word) })
    })
}

/// Words with digits or punctuation are identifiers: `user.memory` and `user.memories` must stay apart.
pub(super) fn stem(language: Option<Algorithm>, word: &[u8]) -> Vec<u8> {
    let is_prose =
        word.len() <= STEMMED_BYTES_MAX && word.iter().all(|b| !b.is_ascii() || b.is_ascii_alphabetic());
    match (language, std::str::from_utf8(word)) {
        (Some(language), Ok(word)) if is_prose => Stemmer::create(language).stem(word).as_bytes().to_vec(),
        _ => word.to_vec(),
    }
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Pattern {
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    Wildcard(Vec<Symbol>),
    /// Within this Levenshtein distance.
    Fuzzy(Vec<char>, usize),
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Symbol {
    Char(char),
    /// `?`
    One,
    /// `*`
    Any,
}

impl Pattern {
    /// The pattern of `w'...'`.
    pub fn wildcard(text: &[u8]) -> Pattern {
        let text = String::from_utf8_lossy(text);
        let (mut chars, mut symbols) = (text.chars(), Vec::new());
        while let Some(next) = chars.next() {
            symbols.push(match next {
                '\\' => Symbol::Char(chars.next().unwrap_or('\\')),
                '?' => Symbol::One,
                '*' => Symbol::Any,
                other => Symbol::Char(other),
            });
        }
        Pattern::Wildcard(symbols)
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
            Pattern::Infix(infix) => infix.is_empty() || word.windows(infix.len()).any(|part| part == infix),
            Pattern::Wildcard(symbols) => matches_wildcard(symbols, &chars()),
            Pattern::Fuzzy(other, distance) => is_within(other, &chars(), *distance),
        }
    }
}

fn matches_wildcard(symbols: &[Symbol], word: &[char]) -> bool {
    // Where to go on if the last `*` has to take one more character.
    let (mut symbol, mut at, mut retry) = (0, 0, None);
    while at < word.len() {
        match (symbols.get(symbol), retry) {
            (Some(Symbol::Any), _) => (symbol, retry) = (symbol + 1, Some((symbol, at + 1))),
            (Some(Symbol::One), _) => (symbol, at) = (symbol + 1, at + 1),
            (Some(Symbol::Char(wanted)), _) if *wanted == word[at] => (symbol, at) = (symbol + 1, at + 1),
            (_, Some(again)) => (symbol, at) = again,
            (_, None) => return false,
        }
    }
    symbols[symbol..].iter().all(|symbol| *symbol == Symbol::Any)
}

fn is_within(a: &[char], b: &[char], distance: usize) -> bool {
    if distance < a.len().abs_diff(b.len()) {
        return false;
    }
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, a) in a.iter().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, b) in b.iter().enumerate() {
            let best = (diagonal + usize::from(a != b)).min(row[j] + 1).min(row[j + 1] + 1);
            diagonal = std::mem::replace(&mut row[j + 1], best);
        }
    }
    row[b.len()] <= distance
}
