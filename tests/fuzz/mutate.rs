//! Mutates fuzz inputs at random. Binary inputs are changed by bytes. Text is changed by lines, tokens and
//! letters, so that most of it still parses.

use super::target::Target;
use quorate_core::base::Prng;
use std::collections::BTreeSet;
use std::ops::Range;

/// Boundary values, at which lengths and counts tend to go wrong.
const EDGES: [u64; 8] = [0, 1, 0x7f, 0xff, 0xffff, 0x7fff_ffff, 0xffff_ffff, u64::MAX];
/// Boundary values for numbers in text.
const NUMBERS: &str = "0 1 2 3 -1 -2 -0 127 128 256 1000 65535 65536 2147483647 2147483648 -2147483648 4294967295 4294967296 \
                       9007199254740993 4611686018427387904 9223372036854775 9223372036854775807 -9223372036854775807 \
                       -9223372036854775808 18446744073709551615 18446744073709551616 0.5 3e38 1e308 -1e308 5e-324 1e999 inf -inf nan";
/// Letters whose case mappings change their length, combining marks, and the ends of the ranges of UTF-8.
const LETTERS: &str =
    "İıẞßȺΣςΐŉﬃ\u{212a}\u{301}\u{200d}\u{a0}\u{2019}\0\r\u{80}\u{7ff}\u{800}\u{ffff}\u{10400}\u{10ffff}";

pub struct Mutator {
    pub seeds: Vec<Vec<u8>>,
    /// The distinct tokens of the seeds. Empty for a binary target.
    dictionary: Vec<Vec<u8>>,
}

impl Mutator {
    pub fn new(target: &Target) -> Mutator {
        let seeds = (target.seeds)();
        let texts = seeds.iter().filter(|_| target.is_text);
        let dictionary: BTreeSet<_> =
            texts.flat_map(|seed| tokens(seed).into_iter().map(|token| seed[token].to_vec())).collect();
        Mutator { seeds, dictionary: dictionary.into_iter().collect() }
    }

    /// Applies one random edit to `bytes`.
    pub fn mutate(&self, bytes: &mut Vec<u8>, random: &mut Prng) {
        let other = pick(&self.seeds, random);
        let (range, new) = if self.dictionary.is_empty() || bytes.is_empty() {
            edit_bytes(bytes, other, random)
        } else {
            self.edit_text(bytes, other, random)
        };
        bytes.splice(range, new);
    }

    /// Chooses an edit of `text`, and returns the range to replace and its replacement. `other` is a seed to
    /// copy from.
    ///
    /// The edits are, in the order of the match: replace a number with a boundary value, replace a token from
    /// the dictionary or from the text, insert a phrase, delete a phrase, repeat a phrase (in the backtick
    /// syntax of the store's targets), insert a line, delete a line, and splice two words.
    fn edit_text(&self, text: &[u8], other: &[u8], random: &mut Prng) -> (Range<usize>, Vec<u8>) {
        let all = tokens(text);
        let (token, line) = (pick(&all, random).clone(), pick(&lines(text), random).clone());
        let numbers: Vec<_> = all.iter().filter(|token| text[token.start].is_ascii_digit()).collect();
        let source = if random.chance(1, 2) { text } else { other };
        match random.below(14) {
            0..=3 if !numbers.is_empty() => {
                let edges: Vec<_> = NUMBERS.split(' ').collect();
                ((*pick(&numbers, random)).clone(), pick(&edges, random).as_bytes().to_vec())
            }
            4 => (token, pick(&self.dictionary, random).clone()),
            5 => (token, text[pick(&all, random).clone()].to_vec()),
            6 => (token.end..token.end, source[phrase(source, random)].to_vec()),
            7 => (phrase(text, random), Vec::new()),
            8 => {
                let (range, count) = (phrase(text, random), 2 << random.below(11));
                (range.clone(), [format!("`{count}:").as_bytes(), &text[range], b"`"].concat())
            }
            9 | 10 => (line.end..line.end, source[pick(&lines(source), random).clone()].to_vec()),
            11 => (line, Vec::new()),
            _ => {
                // Stemmers look at endings, so join the start of one word to the end of another.
                let letters = |bytes: &[u8]| String::from_utf8_lossy(bytes).chars().collect::<Vec<_>>();
                let (mut word, ending) =
                    (letters(&text[token.clone()]), letters(&text[pick(&all, random).clone()]));
                word.truncate(below(word.len() + 1, random));
                if random.chance(1, 4) {
                    word.push(*pick(&letters(LETTERS.as_bytes()), random));
                }
                word.extend(&ending[below(ending.len(), random)..]);
                (token, String::from_iter(word).into_bytes())
            }
        }
    }
}

/// Like `edit_text`, for binary input: truncates, deletes a few bytes, inserts bytes of `other`, writes a
/// boundary value, or flips a bit.
fn edit_bytes(bytes: &[u8], other: &[u8], random: &mut Prng) -> (Range<usize>, Vec<u8>) {
    let at = below(bytes.len() + 1, random);
    let end = bytes.len().min(at + (1 << random.below(4)));
    match random.below(8) {
        0 => (at..bytes.len(), Vec::new()),
        1 => (at..end, Vec::new()),
        2 => (at..at, other.iter().copied().skip(below(64, random)).take(below(64, random)).collect()),
        3 | 4 => (at..end, pick(&EDGES, random).to_le_bytes()[..end - at].to_vec()),
        _ => (at..end.min(at + 1), Vec::from_iter(bytes.get(at).map(|byte| byte ^ (1 << random.below(8))))),
    }
}

fn below(bound: usize, random: &mut Prng) -> usize {
    random.below(bound as u64) as usize
}

fn pick<'a, T>(items: &'a [T], random: &mut Prng) -> &'a T {
    &items[below(items.len(), random)]
}

/// Splits text into words and single other bytes, and returns their ranges.
fn tokens(text: &[u8]) -> Vec<Range<usize>> {
    let is_letter = |byte: &u8| !byte.is_ascii() || byte.is_ascii_alphanumeric() || *byte == b'_';
    ranges(text.chunk_by(|a, b| is_letter(a) && is_letter(b)))
}

fn lines(text: &[u8]) -> Vec<Range<usize>> {
    ranges(text.split_inclusive(|byte| *byte == b'\n'))
}

fn ranges<'a>(parts: impl Iterator<Item = &'a [u8]>) -> Vec<Range<usize>> {
    let next = |end: &mut usize, part: &[u8]| {
        *end += part.len();
        Some(*end - part.len()..*end)
    };
    parts.scan(0, next).collect()
}

/// Returns the range of up to six adjacent tokens, chosen at random.
fn phrase(text: &[u8], random: &mut Prng) -> Range<usize> {
    let all = tokens(text);
    let rest = &all[below(all.len(), random)..];
    rest[0].start..pick(&rest[..rest.len().min(6)], random).end
}
