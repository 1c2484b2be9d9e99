//! The command parser, for arrays of bulk strings and for inline commands with Redis's quoting.
//!
//! [`Parser::parse`] takes the bytes from the start of a command and returns the arguments as spans of them,
//! without copying. If the input is incomplete, the parser saves its position, and the caller calls again
//! with the same bytes plus more. Only a partial length line (at most 23 bytes) is scanned again, so a
//! command that arrives byte by byte still takes linear time.
//!
//! No input makes it panic. Errors use Redis's texts and are final: the stream is out of sync, so the error
//! is sent and the connection is closed.

use thiserror::Error;

/// The size limits of one command, which bound the memory that a client can claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    /// Most arguments of a command, its name included.
    pub args_max: usize,
    /// Longest argument in bytes.
    pub bulk_bytes_max: usize,
    /// Longest command in bytes, as received.
    pub command_bytes_max: usize,
}

/// The longest inline command and the longest line with a number, in bytes (Redis's PROTO_INLINE_MAX_SIZE).
pub(crate) const INLINE_BYTES_MAX: usize = 64 * 1024;

impl Limits {
    /// The limits before a client has authenticated. As in Redis, they are just enough to authenticate.
    pub const UNAUTHENTICATED: Limits =
        Limits { args_max: 10, bulk_bytes_max: 16 * 1024, command_bytes_max: INLINE_BYTES_MAX };
}

/// Why bytes are not a command. The texts are Redis's, except for the last two, for which Redis has none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Error {
    /// An array's length is not a number, or is above `args_max`.
    #[error("ERR Protocol error: invalid multibulk length")]
    ArrayLength,
    /// A bulk string's length is not a number, is negative, or is above `bulk_bytes_max`.
    #[error("ERR Protocol error: invalid bulk length")]
    BulkLength,
    /// An array holds something other than bulk strings.
    #[error("ERR Protocol error: expected '$', got '{0}'")]
    NotBulk(char),
    /// An inline command has a quote that is not closed, or closed within a word.
    #[error("ERR Protocol error: unbalanced quotes in request")]
    Quotes,
    /// An inline command has no line end within `INLINE_BYTES_MAX`.
    #[error("ERR Protocol error: too big inline request")]
    InlineLength,
    /// A bulk string is longer than its declared length.
    #[error("ERR Protocol error: expected CRLF after a bulk string")]
    BulkEnd,
    /// The arguments together are too long.
    #[error("ERR Protocol error: command exceeds {0} bytes")]
    CommandLength(usize),
}

/// What the parser found at the start of the input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parsed {
    /// A complete command of `used` bytes. `Parser::arg` returns its arguments. It may have none, and Redis
    /// ignores such a command.
    Command { used: usize },
    /// An incomplete command, whose total length is at least `needed` bytes.
    Partial { needed: usize },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Span {
    start: u32,
    end: u32,
}

/// How far the parser has come within a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Progress {
    /// Between two commands.
    #[default]
    BetweenCommands,
    /// Within an inline command, whose first `scanned` bytes have no line end.
    Inline { scanned: usize },
    /// Within an array. `left` bulk strings remain, and the next begins at offset `at`.
    Array { at: usize, left: usize },
}

/// The parser of one connection's stream. Invariant: the spans lie within the bytes that were last passed to
/// `parse` (or within `unquoted`).
#[derive(Clone, Debug, Default)]
pub struct Parser {
    progress: Progress,
    spans: Vec<Span>,
    /// The arguments of an inline command, with quotes and escapes removed.
    unquoted: Vec<u8>,
    /// The arguments that `replace` has rewritten. The span of such an argument has its start and end
    /// swapped. It therefore fails the ordinary bounds check, which detects it at no extra cost.
    replaced: Vec<u8>,
    /// Whether the last command was inline, so that its spans refer to `unquoted`.
    inline: bool,
    /// The length that exceeded a limit, after such an error.
    excess: Option<usize>,
}

/// The capacity of `spans` that is kept between commands.
const SPANS_KEPT: usize = 256;

impl Parser {
    pub fn new() -> Parser {
        Parser::default()
    }

    /// After an error: the length of the array or the bulk string, if it was valid but above its limit.
    pub fn excess(&self) -> Option<usize> {
        self.excess
    }

    /// Number of arguments of the command that was found last, its name included.
    #[inline]
    pub fn count(&self) -> usize {
        self.spans.len()
    }

    /// An argument of the last parsed command. `bytes` must be the input that the command was parsed from.
    #[inline]
    pub fn arg<'a>(&'a self, bytes: &'a [u8], index: usize) -> &'a [u8] {
        let source = if self.inline { &self.unquoted } else { bytes };
        self.slice(source, &self.spans[index])
    }

    #[inline(always)]
    fn slice<'a>(&'a self, source: &'a [u8], span: &Span) -> &'a [u8] {
        source.get(span.start as usize..span.end as usize).unwrap_or_else(|| self.replacement(span))
    }

    #[cold]
    #[inline]
    fn replacement(&self, span: &Span) -> &[u8] {
        self.replaced.get(span.end as usize..span.start as usize).unwrap_or_default()
    }

    /// Rewrites the arguments of the last command at these positions to the stored form of keys in
    /// `database`, which must not be 0.
    pub fn replace(&mut self, bytes: &[u8], positions: impl Iterator<Item = usize>, database: u8) {
        let mut replaced = std::mem::take(&mut self.replaced);
        replaced.clear();
        replaced.shrink_to(INLINE_BYTES_MAX);
        for position in positions {
            let end = replaced.len() as u32;
            replaced.extend_from_slice(&crate::database::stored(self.arg(bytes, position), database));
            self.spans[position] = Span { start: replaced.len() as u32, end };
        }
        self.replaced = replaced;
    }

    /// The arguments of the command that was found last, from `first` on.
    #[inline(always)]
    pub fn args<'a>(
        &'a self,
        bytes: &'a [u8],
        first: usize,
    ) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        let source = if self.inline { &self.unquoted } else { bytes };
        self.spans[first.min(self.spans.len())..].iter().map(move |span| self.slice(source, span))
    }

    /// Parses a command at the beginning of `bytes`. After `Partial`, the next call must pass the same bytes,
    /// followed by more.
    #[inline]
    pub fn parse(&mut self, bytes: &[u8], limits: &Limits) -> Result<Parsed, Error> {
        debug_assert!(limits.command_bytes_max <= u32::MAX as usize / 2);
        let found = match self.progress {
            Progress::BetweenCommands => self.begin(bytes, limits),
            Progress::Inline { scanned } => self.inline(bytes, scanned, limits),
            Progress::Array { at, left } => self.bulks(bytes, at, left, limits),
        };
        if !matches!(found, Ok(Parsed::Partial { .. })) {
            self.progress = Progress::BetweenCommands;
        }
        found
    }

    /// Starts a new command, which is an array if it begins with `*` and otherwise inline.
    #[inline]
    fn begin(&mut self, bytes: &[u8], limits: &Limits) -> Result<Parsed, Error> {
        self.spans.clear();
        if SPANS_KEPT < self.spans.capacity() {
            self.spans.shrink_to(SPANS_KEPT);
        }
        match bytes.first() {
            None => Ok(Parsed::Partial { needed: 1 }),
            Some(b'*') => match number(bytes, 1) {
                Line::Number { value, next } => {
                    if value <= 0 {
                        return Ok(Parsed::Command { used: next });
                    }
                    if limits.args_max < value as usize {
                        self.excess = Some(value as usize);
                        return Err(Error::ArrayLength);
                    }
                    self.inline = false;
                    self.bulks(bytes, next, value as usize, limits)
                }
                Line::Incomplete => Ok(Parsed::Partial { needed: bytes.len() + 1 }),
                Line::Bad => Err(Error::ArrayLength),
            },
            Some(_) => self.inline(bytes, 0, limits),
        }
    }

    /// Parses the `left` remaining bulk strings of an array, from offset `at` on.
    #[inline]
    fn bulks(&mut self, bytes: &[u8], mut at: usize, left: usize, limits: &Limits) -> Result<Parsed, Error> {
        for left in (1..=left).rev() {
            // A bulk string is consumed whole or not at all, so that an incomplete one is parsed again from
            // its beginning.
            let needed = match bytes.get(at) {
                None => at + left * BULK_BYTES_MIN,
                Some(b'$') => match number(bytes, at + 1) {
                    Line::Number { value, next } => {
                        if value < 0 || limits.bulk_bytes_max < value as usize {
                            self.excess = usize::try_from(value).ok();
                            return Err(Error::BulkLength);
                        }
                        let end = next + value as usize;
                        if limits.command_bytes_max < end {
                            return Err(Error::CommandLength(limits.command_bytes_max));
                        }
                        match bytes.get(end..end + 2) {
                            Some(b"\r\n") => {
                                self.spans.push(Span { start: next as u32, end: end as u32 });
                                at = end + 2;
                                continue;
                            }
                            Some(_) => return Err(Error::BulkEnd),
                            None => end + 2,
                        }
                    }
                    Line::Incomplete => bytes.len() + 1,
                    Line::Bad => return Err(Error::BulkLength),
                },
                Some(&other) => return Err(Error::NotBulk(printable(other))),
            };
            self.progress = Progress::Array { at, left };
            return Ok(Parsed::Partial { needed });
        }
        Ok(Parsed::Command { used: at })
    }

    /// Parses an inline command, whose first `scanned` bytes are known to have no line end.
    #[cold]
    fn inline(&mut self, bytes: &[u8], scanned: usize, limits: &Limits) -> Result<Parsed, Error> {
        let Some(end) = bytes[scanned..].iter().position(|b| *b == b'\n').map(|at| scanned + at) else {
            if INLINE_BYTES_MAX < bytes.len() {
                return Err(Error::InlineLength);
            }
            self.progress = Progress::Inline { scanned: bytes.len() };
            return Ok(Parsed::Partial { needed: bytes.len() + 1 });
        };
        if INLINE_BYTES_MAX < end {
            return Err(Error::InlineLength);
        }
        let line = bytes[..end].strip_suffix(b"\r").unwrap_or(&bytes[..end]);
        self.inline = true;
        self.unquoted.clear();
        let mut rest = line;
        while let Some(word) = rest.iter().position(|b| !is_space(*b)) {
            let start = self.unquoted.len() as u32;
            rest = unquote(&rest[word..], &mut self.unquoted).ok_or(Error::Quotes)?;
            self.spans.push(Span { start, end: self.unquoted.len() as u32 });
        }
        // Before AUTH, Redis limits only the length of the line.
        if *limits != Limits::UNAUTHENTICATED {
            let longest = self.args(bytes, 0).map(<[u8]>::len).max().unwrap_or(0);
            for (len, limit, error) in [
                (self.count(), limits.args_max, Error::ArrayLength),
                (longest, limits.bulk_bytes_max, Error::BulkLength),
            ] {
                if limit < len {
                    self.excess = Some(len);
                    return Err(error);
                }
            }
        }
        Ok(Parsed::Command { used: end + 1 })
    }
}

/// The shortest bulk string, `$0\r\n\r\n`.
const BULK_BYTES_MIN: usize = 6;

/// The result of reading a line with a number. `next` is the offset after the line.
enum Line {
    Number { value: i64, next: usize },
    Incomplete,
    Bad,
}

/// Reads a number and its line end. Like Redis, it accepts no plus sign, spaces or leading zeros, and only
/// values that fit 64 bits.
#[inline(always)]
fn number(bytes: &[u8], start: usize) -> Line {
    // Nearly all numbers have one to three digits, so this loop is the fast path. The rare cases go to
    // `unusual_number`.
    let mut value = 0i64;
    for at in start..bytes.len() {
        let byte = bytes[at];
        let digit = byte.wrapping_sub(b'0');
        if digit <= 9 && at - start < 18 {
            value = value * 10 + i64::from(digit);
            continue;
        }
        if byte != b'\r' || at == start || (bytes[start] == b'0' && 1 < at - start) {
            return unusual_number(bytes, start);
        }
        return match bytes.get(at + 1) {
            Some(b'\n') => Line::Number { value, next: at + 2 },
            Some(_) => Line::Bad,
            None => Line::Incomplete,
        };
    }
    Line::Incomplete
}

/// The slow path of `number`: negative numbers, numbers of 19 digits, and invalid text.
#[cold]
fn unusual_number(bytes: &[u8], start: usize) -> Line {
    let rest = &bytes[start..];
    let Some(end) = rest.iter().take(NUMBER_BYTES_MAX + 1).position(|b| *b == b'\r') else {
        let numeric = |(i, b): (usize, &u8)| b.is_ascii_digit() || (i == 0 && *b == b'-');
        let may_be_incomplete = rest.len() <= NUMBER_BYTES_MAX && rest.iter().enumerate().all(numeric);
        return if may_be_incomplete { Line::Incomplete } else { Line::Bad };
    };
    let text = &rest[..end];
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = !digits.is_empty()
        && digits.iter().all(u8::is_ascii_digit)
        && (digits[0] != b'0' || (digits.len() == 1 && digits.len() == text.len()));
    let value = std::str::from_utf8(text).ok().and_then(|t| t.parse().ok());
    match (value, rest.get(end + 1)) {
        (Some(value), Some(b'\n')) if canonical => Line::Number { value, next: start + end + 2 },
        (Some(_), None) if canonical => Line::Incomplete,
        _ => Line::Bad,
    }
}

/// The length of the longest 64-bit number, with its sign.
const NUMBER_BYTES_MAX: usize = 20;

/// C's `isspace`, which Redis splits inline commands by.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

fn printable(byte: u8) -> char {
    if byte.is_ascii_graphic() { byte as char } else { '?' }
}

/// Appends the word that `text` begins with, without its quotes and escapes, and returns what follows it. `None` when a quote is
/// not closed, or closed and not followed by a space. (Redis's `sdssplitargs`.)
fn unquote<'a>(text: &'a [u8], out: &mut Vec<u8>) -> Option<&'a [u8]> {
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        match byte {
            b'"' => return after_quote(text, double_quoted(text, at + 1, out)?),
            b'\'' => return after_quote(text, single_quoted(text, at + 1, out)?),
            // Redis's strings end at a zero byte.
            0 => return Some(&[]),
            space if is_space(space) => break,
            other => out.push(other),
        }
        at += 1;
    }
    Some(&text[at..])
}

/// Returns the text after a closing quote, which must be empty or begin with a space.
fn after_quote(text: &[u8], at: usize) -> Option<&[u8]> {
    text.get(at).is_none_or(|b| is_space(*b)).then(|| &text[at..])
}

/// Appends the unescaped text up to the closing quote, and returns the position after the quote.
fn double_quoted(text: &[u8], mut at: usize, out: &mut Vec<u8>) -> Option<usize> {
    loop {
        match *text.get(at)? {
            b'"' => return Some(at + 1),
            b'\\' => {
                let escaped = *text.get(at + 1)?;
                let hex = |i: usize| text.get(i).and_then(|b| (*b as char).to_digit(16));
                if let (b'x', Some(high), Some(low)) = (escaped, hex(at + 2), hex(at + 3)) {
                    out.push((high * 16 + low) as u8);
                    at += 4;
                    continue;
                }
                out.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => other,
                });
                at += 2;
            }
            other => {
                out.push(other);
                at += 1;
            }
        }
    }
}

/// Like `double_quoted`, but the only escape sequence is that of the quote.
fn single_quoted(text: &[u8], mut at: usize, out: &mut Vec<u8>) -> Option<usize> {
    loop {
        match *text.get(at)? {
            b'\'' => return Some(at + 1),
            b'\\' if text.get(at + 1) == Some(&b'\'') => {
                out.push(b'\'');
                at += 2;
            }
            other => {
                out.push(other);
                at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests;
