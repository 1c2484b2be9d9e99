//! Redis glob patterns: `*`, `?`, `[a-z]`, `[^a]`, `\x`.
//!
//! Redis's matcher recurses at every `*` and takes exponential time on `a*a*a*b`. This one backtracks only to
//! the last `*`, which suffices because an earlier `*` can match nothing that the last one cannot. The worst
//! case is still the product of both lengths, so steps are counted.

use std::cell::Cell;

/// The steps that matching may take in addition to [`STEPS_PER_BYTE`]. One step takes about a nanosecond.
const STEPS_FREE: usize = 1 << 24;
/// The steps allowed per byte of text. Ordinary patterns take one or two. `*aaa...ab` takes as many as it has
/// bytes.
const STEPS_PER_BYTE: usize = 8;

/// A pattern with a budget of matching steps.
pub struct Pattern<'a> {
    bytes: &'a [u8],
    /// The steps that remain. `granted` is the total that has been allowed so far.
    left: Cell<usize>,
    granted: Cell<usize>,
}

impl<'a> Pattern<'a> {
    pub fn new(bytes: &'a [u8]) -> Pattern<'a> {
        Pattern { bytes, left: Cell::new(STEPS_FREE), granted: Cell::new(STEPS_FREE) }
    }
    /// Whether all of `text` matches. The result is meaningless once `is_too_costly` is true.
    pub fn matches(&self, text: &[u8]) -> bool {
        if self.is_too_costly() {
            return false;
        }
        let more = STEPS_PER_BYTE * text.len();
        self.granted.set(self.granted.get() + more);
        let mut left = self.left.get() + more;
        let matched = matches(self.bytes, text, &mut left);
        self.left.set(left);
        matched
    }
    /// The number of steps taken so far.
    pub fn steps(&self) -> usize {
        self.granted.get() - self.left.get()
    }
    /// Whether matching has used up its budget, and was stopped so as not to delay other clients.
    pub fn is_too_costly(&self) -> bool {
        self.left.get() == 0
    }
}

/// The bytes with which every match of a glob pattern begins.
pub fn literal_prefix(pattern: &[u8]) -> Vec<u8> {
    let (mut prefix, mut bytes) = (Vec::new(), pattern.iter().copied());
    while let Some(byte) = bytes.next().filter(|byte| !b"*?[".contains(byte)) {
        prefix.push(if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte });
    }
    prefix
}

/// Whether all of `text` matches `pattern`. Returns false if the steps in `left` run out.
fn matches(pattern: &[u8], text: &[u8], left: &mut usize) -> bool {
    // Most patterns begin with literals, and most texts differ there. Each of these bytes is a step.
    let is_literal = |byte: &u8| !matches!(byte, b'*' | b'?' | b'[' | b'\\');
    let common = pattern.iter().zip(text).take_while(|(own, other)| own == other && is_literal(own)).count();
    let (mut p, mut t) = (common, common);
    *left = left.saturating_sub(common);
    if pattern.get(p).is_some_and(is_literal) {
        *left = left.saturating_sub(usize::from(t < text.len()));
        return false;
    }
    // After the last `*`: the rest of the pattern, and where in the text it is tried next.
    let mut retry = None;
    while 0 < *left {
        if pattern.get(p) == Some(&b'*') {
            (p, *left) = (p + 1, *left - 1);
            retry = Some((p, t));
            continue;
        }
        let Some(byte) = text.get(t) else { return p == pattern.len() };
        let (width, matched) = single(&pattern[p..], *byte);
        *left = left.saturating_sub(width);
        match retry {
            _ if matched => (p, t) = (p + width, t + 1),
            Some((after, from)) => {
                (p, t) = (after, from + 1);
                retry = Some((after, from + 1));
            }
            None => return false,
        }
    }
    false
}

/// Matches one byte against the first element of the pattern. Returns the element's length, and whether it
/// matches.
fn single(pattern: &[u8], byte: u8) -> (usize, bool) {
    match pattern {
        [] => (1, false),
        [b'?', ..] => (1, true),
        [b'[', class @ ..] => {
            let (width, matched) = class_matches(class, byte);
            (1 + width, matched)
        }
        [b'\\', literal, ..] => (2, *literal == byte),
        [literal, ..] => (1, *literal == byte),
    }
}

/// Reads a class up to and including its `]`, or to the end of the pattern, as Redis does: its width, and whether `byte` is in it.
fn class_matches(class: &[u8], byte: u8) -> (usize, bool) {
    let negated = class.first() == Some(&b'^');
    let mut at = usize::from(negated);
    let mut found = false;
    while at < class.len() && class[at] != b']' {
        match &class[at..] {
            [b'\\', literal, ..] => {
                found |= *literal == byte;
                at += 2;
            }
            [low, b'-', high, ..] => {
                found |= (*low.min(high)..=*low.max(high)).contains(&byte);
                at += 3;
            }
            [literal, ..] => {
                found |= *literal == byte;
                at += 1;
            }
            [] => break,
        }
    }
    (class.len().min(at + 1), found != negated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("a", "", false),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("h*llo", "heeeello", true),
            ("h*llo", "hllo!", false),
            ("*llo", "hello llo", true),
            ("user:*:name", "user:17:name", true),
            ("user:*:name", "user:17:names", false),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hello", false),
            ("h[^e]llo", "hallo", true),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("[\\]]", "]", true),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("[abc", "b", true),
            ("[", "a", false),
            ("**a**", "bab", true),
            ("*a?", "aaab", true),
        ] {
            assert_eq!(
                Pattern::new(pattern.as_bytes()).matches(text.as_bytes()),
                expected,
                "{pattern} {text}"
            );
        }
    }

    #[test]
    fn many_stars_do_not_explode() {
        let pattern = "a*".repeat(200) + "b";
        assert!(!Pattern::new(pattern.as_bytes()).matches("a".repeat(2_000).as_bytes()));
    }

    #[test]
    fn a_long_pattern_and_text_stop_at_the_step_limit() {
        let (long, text) = ("*".to_string() + &"a".repeat(1 << 19) + "b", "a".repeat(1 << 20));
        let pattern = Pattern::new(long.as_bytes());
        assert!(!pattern.matches(text.as_bytes()) && pattern.is_too_costly());
        assert_eq!(pattern.steps(), STEPS_FREE + STEPS_PER_BYTE * text.len());
        let pattern = Pattern::new(b"*ab");
        assert!((0..10).all(|_| !pattern.matches(text.as_bytes())) && !pattern.is_too_costly());
    }
}
