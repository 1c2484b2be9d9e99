//! The lexical rules that Redis applies to the words, numbers and escapes of a query.

use super::text::is_word_byte;

/// Punctuation without a meaning, which separates words as it does in documents.
pub(super) const IGNORED: &[u8] = b",./!#&+?^`";

fn is_escapable(byte: u8) -> bool {
    byte.is_ascii_punctuation() || byte.is_ascii_whitespace()
}

/// A backslash escapes only punctuation and white space, unless `escapes_all`.
pub(super) fn unescape(text: &[u8], escapes_all: bool) -> Vec<u8> {
    let mut bytes = text.iter().copied().peekable();
    std::iter::from_fn(|| {
        let byte = bytes.next()?;
        bytes.next_if(|next| byte == b'\\' && (escapes_all || is_escapable(*next))).or(Some(byte))
    })
    .collect()
}

/// In a phrase, `$` is part of a word.
pub(super) fn escape_dollars(text: &[u8]) -> Vec<u8> {
    let (mut result, mut is_escaped) = (Vec::new(), false);
    for byte in text.iter().copied() {
        result.extend((byte == b'$' && !is_escaped).then_some(b'\\'));
        result.push(byte);
        is_escaped = byte == b'\\' && !is_escaped;
    }
    result
}

/// The length of the word at the start, with its escapes.
pub(super) fn word_length(text: &[u8]) -> usize {
    let mut at = 0;
    loop {
        at += match text[at..] {
            [b'\\', next, ..] if is_escapable(next) => 2,
            [byte, ..] if byte != b'\\' && is_word_byte(byte) => 1,
            _ => return at,
        };
    }
}

/// The length of the number at the start, with its sign.
pub(super) fn number_length(text: &[u8]) -> usize {
    let one_of =
        |at: usize, set: &[u8]| at + usize::from(text.get(at).is_some_and(|byte| set.contains(byte)));
    let digits = |at: usize| at + text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let start = one_of(0, b"+-");
    if text[start..start + word_length(&text[start..])].eq_ignore_ascii_case(b"inf") {
        return start + 3;
    }
    let end = digits(one_of(digits(start), b"."));
    if !text[..end].iter().any(u8::is_ascii_digit) {
        return 0;
    }
    let marker = one_of(end, b"eE");
    let exponent = one_of(marker, b"+-");
    if end < marker && exponent < digits(exponent) { digits(exponent) } else { end }
}

/// A term is a word or a number, whichever is longer: `-1.5` is one term.
pub(super) fn term_length(text: &[u8]) -> usize {
    word_length(text).max(number_length(text))
}

/// Whether a number, a parameter or a pattern is next. Redis binds those to the preceding clause more tightly
/// than `-`, `~` and `@field:`.
pub(super) fn binds_tightly(text: &[u8]) -> bool {
    let len = term_length(text);
    matches!(text, [b'$' | b'%' | b'*', ..] | [b'w', b'\'' | b'"', ..])
        || (0 < len && (len == number_length(text) || text.get(len) == Some(&b'*')))
}

/// Reads a tag without quotes as its terms, with one space between them.
///
/// A tag with punctuation that is a syntax error in Redis is taken literally. Otherwise, a character that
/// Redis would silently drop is returned as the error, because Redis would look for another tag than the one
/// that was written.
pub(super) fn bare_tag(mut text: &[u8]) -> Result<Vec<u8>, u8> {
    let (mut tag, mut dropped, mut is_literal) = (Vec::new(), None, false);
    while let [first, ..] = *text {
        let len = term_length(text);
        if first.is_ascii_whitespace() {
            text = text.trim_ascii_start();
            tag.extend((!tag.is_empty() && !text.is_empty()).then_some(b' '));
            continue;
        }
        let begins_term = 0 < len && (is_word_byte(first) || matches!(tag.last(), None | Some(b' ')));
        // RedisVL escapes everything but the backtick.
        is_literal |= b"`-@:;~%()[]\"".contains(&first);
        dropped = dropped.or((!begins_term).then_some(first));
        tag.extend(unescape(&text[..len.max(1)], false));
        text = &text[len.max(1)..];
    }
    dropped.filter(|_| !is_literal).map_or(Ok(tag), Err)
}
