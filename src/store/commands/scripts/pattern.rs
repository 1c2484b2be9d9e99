//! Lua 5.1's string patterns, with a limit on the work. Lua's own matcher can backtrack for hours within one instruction.

use super::budget::STEP_BYTES;
use std::ops::Range;

const CAPTURES_MAX: usize = 32;
/// The most captures and repeated items that may be open at once.
const DEPTH_MAX: usize = 200;

/// A capture of the pattern. An `Open` one has begun at this position, and has not been closed yet.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Capture {
    Open(usize),
    /// The empty capture `()`, which yields a position.
    Position(usize),
    Text(Range<usize>),
}

#[derive(Debug, PartialEq)]
pub(super) enum Failure {
    /// An invalid pattern, with Lua's message.
    Pattern(&'static str),
    OutOfSteps,
}

/// The end of a match, if there is one.
type Matched = Result<Option<usize>, Failure>;

pub(super) struct Matcher<'a> {
    text: &'a [u8],
    pub captures: Vec<Capture>,
    pub steps_left: u64,
    depth: usize,
}

impl<'a> Matcher<'a> {
    pub fn new(text: &'a [u8], steps_left: u64) -> Matcher<'a> {
        Matcher { text, captures: Vec::new(), steps_left, depth: 0 }
    }

    /// The first match that begins at `from` or later. In `gmatch`, `^` is not an anchor.
    pub fn find(
        &mut self,
        pattern: &[u8],
        from: usize,
        may_anchor: bool,
    ) -> Result<Option<Range<usize>>, Failure> {
        // In Lua 5.1 a pattern ends at its first zero byte.
        let pattern = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
        self.spend(pattern.len() / STEP_BYTES)?;
        let anchored = pattern.strip_prefix(b"^").filter(|_| may_anchor);
        for start in from..=if anchored.is_some() { from } else { self.text.len() } {
            if let Some(end) = self.nested(start, anchored.unwrap_or(pattern))? {
                let is_open = self.captures.iter().any(|capture| matches!(capture, Capture::Open(_)));
                return if is_open {
                    Err(Failure::Pattern("unfinished capture"))
                } else {
                    Ok(Some(start..end))
                };
            }
        }
        Ok(None)
    }

    pub fn find_plain(&mut self, needle: &[u8], mut from: usize) -> Result<Option<Range<usize>>, Failure> {
        loop {
            let skipped = needle
                .first()
                .map_or(Some(0), |first| self.text[from..].iter().position(|byte| byte == first));
            let start = skipped.map_or(self.text.len() + 1, |skipped| from + skipped);
            // Skipping eight positions costs one step.
            self.spend(start.div_ceil(8) - from.div_ceil(8))?;
            if skipped.is_none() {
                return Ok(None);
            }
            self.spend(1 + needle.len() / STEP_BYTES)?;
            if self.text[start..].starts_with(needle) {
                return Ok(Some(start..start + needle.len()));
            }
            from = start + 1;
        }
    }

    fn spend(&mut self, steps: usize) -> Result<(), Failure> {
        self.steps_left = self.steps_left.checked_sub(steps as u64).ok_or(Failure::OutOfSteps)?;
        Ok(())
    }

    /// Calls `sequence` one level deeper, within `DEPTH_MAX`.
    fn nested(&mut self, at: usize, pattern: &[u8]) -> Matched {
        if self.depth == DEPTH_MAX {
            return Err(Failure::Pattern("pattern too complex"));
        }
        self.depth += 1;
        let matched = self.sequence(at, pattern);
        self.depth -= 1;
        matched
    }

    /// Matches all of `pattern` against the text from `at` on.
    fn sequence(&mut self, mut at: usize, mut pattern: &[u8]) -> Matched {
        loop {
            self.spend(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest),
                [b')', rest @ ..] => return self.close(at, rest),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Failure::Pattern("unbalanced pattern")),
                [b'%', b'f', rest @ ..] if rest.starts_with(b"[") => {
                    let (set, rest) = self.item(rest)?;
                    let has = |at: Option<usize>| {
                        matches(set, at.and_then(|at| self.text.get(at)).copied().unwrap_or(0))
                    };
                    ((!has(at.checked_sub(1)) && has(Some(at))).then_some(at), rest)
                }
                [b'%', b'f', ..] => return Err(Failure::Pattern("missing '[' after '%f' in pattern")),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated(at, *digit)?, rest),
                _ => match self.item(pattern)? {
                    (item, [repeat @ (b'*' | b'+' | b'-' | b'?'), rest @ ..]) => {
                        return self.expand(at, item, *repeat, rest);
                    }
                    (item, rest) => (self.accepts(at, item)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    /// Splits off the character, class or set that a pattern begins with.
    fn item<'p>(&mut self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8]), Failure> {
        let len = match pattern {
            [b'%'] => return Err(Failure::Pattern("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', rest @ ..] => {
                // The first member may be `]`.
                let mut end = 1 + usize::from(rest.starts_with(b"^"));
                loop {
                    let byte = pattern.get(end).ok_or(Failure::Pattern("malformed pattern (missing ']')"))?;
                    end += if *byte == b'%' { 2 } else { 1 };
                    if pattern.get(end) == Some(&b']') {
                        break end + 1;
                    }
                }
            }
            _ => 1,
        };
        self.spend(len / 4)?;
        Ok(pattern.split_at(len))
    }

    fn accepts(&mut self, at: usize, item: &[u8]) -> Result<bool, Failure> {
        self.spend(1 + item.len() / 4)?;
        Ok(self.text.get(at).is_some_and(|byte| matches(item, *byte)))
    }

    /// Matches `item` with the quantifier `repeat`, followed by `rest`. `-` tries the fewest repetitions
    /// first, and the others the most.
    fn expand(&mut self, at: usize, item: &[u8], repeat: u8, rest: &[u8]) -> Matched {
        let mut end = at;
        if repeat == b'-' {
            loop {
                let matched = self.nested(end, rest)?;
                if matched.is_some() || !self.accepts(end, item)? {
                    return Ok(matched);
                }
                end += 1;
            }
        }
        while (repeat != b'?' || end == at) && self.accepts(end, item)? {
            end += 1;
        }
        for end in (at + usize::from(repeat == b'+')..=end).rev() {
            if let Some(matched) = self.nested(end, rest)? {
                return Ok(Some(matched));
            }
        }
        Ok(None)
    }

    /// Begins a capture and matches `rest`. Removes the capture if that fails.
    fn open(&mut self, capture: Capture, at: usize, rest: &[u8]) -> Matched {
        if self.captures.len() == CAPTURES_MAX {
            return Err(Failure::Pattern("too many captures"));
        }
        self.captures.push(capture);
        let matched = self.nested(at, rest)?;
        if matched.is_none() {
            self.captures.pop();
        }
        Ok(matched)
    }

    /// Ends the innermost open capture and matches `rest`. Reopens the capture if that fails.
    fn close(&mut self, at: usize, rest: &[u8]) -> Matched {
        let open = |(index, capture): (usize, &Capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            _ => None,
        };
        let found = self.captures.iter().enumerate().rev().find_map(open);
        let (index, start) = found.ok_or(Failure::Pattern("invalid pattern capture"))?;
        self.captures[index] = Capture::Text(start..at);
        let matched = self.nested(at, rest)?;
        if matched.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(matched)
    }

    /// Matches `%bxy`: text from `open` to the `close` that balances it.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Matched {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1;
        for end in at + 1..self.text.len() {
            self.spend(1)?;
            depth += if self.text[end] == close { -1 } else { i32::from(self.text[end] == open) };
            if depth == 0 {
                return Ok(Some(end + 1));
            }
        }
        Ok(None)
    }

    /// Matches a back-reference such as `%1`.
    fn repeated(&mut self, at: usize, digit: u8) -> Matched {
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index))).cloned() {
            Some(Capture::Text(range)) => {
                self.spend(range.len() / STEP_BYTES)?;
                Ok(self.text[at..].starts_with(&self.text[range.clone()]).then_some(at + range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err(Failure::Pattern("invalid capture index")),
        }
    }
}

fn matches(item: &[u8], byte: u8) -> bool {
    match item {
        [b'.'] => true,
        [b'%', class] => is_in_class(*class, byte),
        [b'[', b'^', members @ .., b']'] => !is_in_set(members, byte),
        [b'[', members @ .., b']'] => is_in_set(members, byte),
        _ => item == [byte],
    }
}

fn is_in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (found, rest) = match members {
            [] => return false,
            [b'%', class, rest @ ..] => (is_in_class(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if found {
            return true;
        }
        members = rest;
    }
}

fn is_in_class(class: u8, byte: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member == class.is_ascii_lowercase()
}
