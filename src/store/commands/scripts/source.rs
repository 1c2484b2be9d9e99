//! [`Source`]: a script, rewritten so that the sandbox sees the operations for which Lua has no hook.
//!
//! - `t[k] = v` and `{[k] = v}` become `t[KEY(k)] = v` and `{[KEY(k)] = v}`. `KEY` refuses tables, functions and coroutines. Lua hashes
//!   them by address, which would show in the order of `pairs`, in `#t` and in the memory in use.
//! - `a .. b` becomes `TEXT(a .. b)`, and `a < b` becomes `TEXT(a) < b`. `TEXT` charges for the length of a string.
//! - `a ^ b` becomes `BASE(a) ^ b`. The result of `BASE` has a `__pow` that does not use the C library of the host.
//!
//! Lua compiles the original first, so the code here sees only valid programs, of limited depth. Line numbers stay the same.

use super::budget::Budget;
use super::interpreter::{compile, with_compiler};
use crate::error::CommandError;
use quorate_core::base::Arrange;
use quorate_core::limits::KIB;
use std::ops::Range;

const SCRIPT_BYTES_MAX: usize = 256 * KIB;
/// The prefix of the names that the rewriter inserts. Scripts may not use it.
const RESERVED: &[u8] = b"__quorate_";
const KEY: &str = " __quorate_key(";
const TEXT: &str = " __quorate_text(";
const BASE: &str = " __quorate_base(";
const OPENING: &[u8] = b"local __quorate_key, __quorate_text, __quorate_base = ...; return function(...) ";

pub(super) struct Source {
    /// A Lua chunk that takes `KEY`, `TEXT` and `BASE`, and returns the script as a function.
    pub text: Vec<u8>,
    pub flags: Flags,
    /// An upper bound of the length of the script's string constants.
    pub longest_token: usize,
}

/// The flags of a first line such as `#!lua flags=no-writes,allow-oom`.
#[derive(Clone, Copy, Default)]
pub(super) struct Flags {
    pub has_shebang: bool,
    pub is_read_only: bool,
    pub allows_oom: bool,
}

pub(super) fn compile_error(cause: &str) -> CommandError {
    CommandError::text(format!("ERR Error compiling script (new function): {cause}"))
}

impl Source {
    /// Checks that the script compiles, and rewrites it.
    pub fn check(script: &[u8], budget: &Budget, level: u64) -> Result<Source, CommandError> {
        if SCRIPT_BYTES_MAX < script.len() {
            return Err(CommandError::limit(format!(
                "ERR the script has {} bytes, above the limit of {SCRIPT_BYTES_MAX}; pass data in ARGV",
                script.len()
            )));
        }
        with_compiler(level, |lua| {
            compile(lua, budget, shebang(script)?.0)?;
            let source = Source::of_checked(script)?;
            compile(lua, budget, &source.text)?;
            Ok(source)
        })
    }

    /// Rewrites a script that has passed `check` before.
    pub fn of_checked(script: &[u8]) -> Result<Source, CommandError> {
        let (code, flags) = shebang(script)?;
        let mut rewriter = Rewriter { code, tokens: tokens(code)?, at: 0, insertions: Vec::new() };
        rewriter.block();
        // Among the calls inserted at one position, `BASE` must be the innermost.
        rewriter.insertions.arrange_by_key(|(at, insertion)| (*at, *insertion == BASE));
        let (mut text, mut copied) = (OPENING.to_vec(), 0);
        for (at, insertion) in rewriter.insertions {
            text.extend_from_slice(&code[std::mem::replace(&mut copied, at)..at]);
            text.extend_from_slice(insertion.as_bytes());
        }
        text.extend_from_slice(&code[copied..]);
        text.extend_from_slice(b"\nend");
        let longest_token = rewriter.tokens.iter().map(Range::len).max().unwrap_or(0);
        Ok(Source { text, flags, longest_token })
    }
}

/// The code after a line such as `#!lua flags=no-writes`, and its flags.
fn shebang(script: &[u8]) -> Result<(&[u8], Flags), CommandError> {
    if !script.starts_with(b"#!") {
        return Ok((script, Flags::default()));
    }
    let end = script
        .iter()
        .position(|byte| *byte == b'\n')
        .ok_or(CommandError::text("ERR Invalid script shebang"))?;
    let line = String::from_utf8_lossy(&script[..end]);
    let refuse = |what: &str, word: &str| Err(CommandError::text(format!("ERR {what}: {word:.128}")));
    let mut found = Flags { has_shebang: true, ..Flags::default() };
    for (index, word) in line.split_ascii_whitespace().enumerate() {
        let flags = match word.strip_prefix("flags=") {
            _ if index == 0 && word == "#!lua" => continue,
            _ if index == 0 => return refuse("Unexpected engine in script shebang", word),
            None => return refuse("Unknown lua shebang option", word),
            Some(flags) => flags,
        };
        for flag in flags.split_terminator(',') {
            match flag {
                "no-writes" => found.is_read_only = true,
                "allow-oom" => found.allows_oom = true,
                "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return refuse("Unexpected flag in script shebang", flag),
            }
        }
    }
    Ok((&script[end..], found))
}

/// The positions of the tokens. They must be exactly those of Lua's lexer, or a script could hide code from the rewriter.
fn tokens(code: &[u8]) -> Result<Vec<Range<usize>>, CommandError> {
    let (mut tokens, mut at) = (Vec::new(), 0);
    while at < code.len() {
        let rest = &code[at..];
        let run = |from: usize, holds: fn(&u8) -> bool| {
            from + rest[from..].iter().take_while(|byte| holds(byte)).count()
        };
        let (len, is_token) = match rest {
            // Lua 5.1 takes a zero byte after a dot or a digit for a part of that token.
            [0, ..] => return Err(compile_error("user_script: a zero byte is only allowed in a string")),
            _ if rest.starts_with(RESERVED) => {
                return Err(compile_error("user_script: names with '__quorate_' are reserved"));
            }
            [b' ' | b'\t'..=b'\r', ..] => (1, false),
            [b'-', b'-', after @ ..] => (
                long_bracket(after).map_or_else(|| run(2, |byte| !b"\r\n".contains(byte)), |len| 2 + len),
                false,
            ),
            [quote @ (b'"' | b'\''), ..] => {
                let mut end = 1;
                while rest.get(end).is_some_and(|byte| byte != quote) {
                    end += if rest[end] == b'\\' { 2 } else { 1 };
                }
                (rest.len().min(end + 1), true)
            }
            [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
                let digits = run(0, |byte| byte.is_ascii_digit() || *byte == b'.');
                let has_sign = matches!(rest[digits..], [b'e' | b'E', b'+' | b'-', ..]);
                (run(digits + 2 * usize::from(has_sign), is_in_name), true)
            }
            [first, ..] if is_in_name(first) => (run(0, is_in_name), true),
            [b'.', b'.', b'.', ..] => (3, true),
            [b'.', b'.', ..] | [b'=' | b'~' | b'<' | b'>', b'=', ..] => (2, true),
            _ => (long_bracket(rest).unwrap_or(1), true),
        };
        tokens.extend(is_token.then_some(at..at + len));
        at += len;
    }
    Ok(tokens)
}

fn is_in_name(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || *byte == b'_'
}

/// The length of the `[==[ ... ]==]` that `code` begins with, if it does.
fn long_bracket(code: &[u8]) -> Option<usize> {
    let count_equals = |from: usize| code[from..].iter().take_while(|byte| **byte == b'=').count();
    let count =
        code.starts_with(b"[").then(|| count_equals(1)).filter(|count| code.get(count + 1) == Some(&b'['))?;
    let closes = |at: &usize| {
        code[*at] == b']' && count_equals(at + 1) == count && code.get(at + count + 1) == Some(&b']')
    };
    Some((count + 2..code.len()).find(closes).map_or(code.len(), |at| at + count + 2))
}

/// What a token means for the extent of an expression.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Name,
    String,
    /// Any other value of one token.
    Literal,
    Unary,
    Minus,
    /// A binary operator that binds tighter than `..`.
    Arithmetic,
    Concat,
    /// A binary operator that binds less tightly than `..`.
    Logical,
    Function,
    /// `.` or `:`
    Field,
    Parenthesis,
    Brace,
    Bracket,
    /// A keyword that `end` or `until` closes.
    Block,
    Closer,
    Other,
}

fn role(token: &[u8]) -> Role {
    match token {
        b"" | b"end" | b"until" | b")" | b"}" | b"]" => Role::Closer,
        b"do" | b"if" | b"repeat" => Role::Block,
        b"break" | b"else" | b"elseif" | b"for" | b"in" | b"local" | b"return" | b"then" | b"while" => {
            Role::Other
        }
        b"and" | b"or" | b"==" | b"~=" | b"<" | b"<=" | b">" | b">=" => Role::Logical,
        b"+" | b"*" | b"/" | b"%" | b"^" => Role::Arithmetic,
        b"not" | b"#" => Role::Unary,
        b"-" => Role::Minus,
        b".." => Role::Concat,
        b"function" => Role::Function,
        b"." | b":" => Role::Field,
        b"(" => Role::Parenthesis,
        b"{" => Role::Brace,
        b"[" => Role::Bracket,
        b"nil" | b"true" | b"false" | [b'.' | b'0'..=b'9', ..] => Role::Literal,
        [b'"' | b'\'' | b'[', ..] => Role::String,
        [first, ..] if is_in_name(first) => Role::Name,
        _ => Role::Other,
    }
}

/// Finds the expressions of a valid program. It needs no grammar of statements: it skips each token that cannot begin an expression.
struct Rewriter<'a> {
    code: &'a [u8],
    tokens: Vec<Range<usize>>,
    at: usize,
    /// The text to insert into `code`, each with its byte offset.
    insertions: Vec<(usize, &'static str)>,
}

impl Rewriter<'_> {
    fn token(&self, at: usize) -> &[u8] {
        self.tokens.get(at).map_or(&[], |range| &self.code[range.clone()])
    }
    fn peek(&self) -> Role {
        role(self.token(self.at))
    }
    /// Wraps these tokens in a function call.
    fn wrap(&mut self, tokens: Range<usize>, call: &'static str) {
        // A parenthesis after a whole expression begins a statement, and must not become a call of the result.
        let closing = if self.token(tokens.end) == b"(" { ");" } else { ")" };
        if let (Some(first), Some(last)) = (self.tokens.get(tokens.start), self.tokens.get(tokens.end - 1)) {
            self.insertions.extend([(first.start, call), (last.end, closing)]);
        }
    }

    /// Advances past the next closing token at this depth.
    fn block(&mut self) {
        loop {
            match self.peek() {
                Role::Closer => break,
                Role::Block => self.nested(),
                Role::Bracket => self.index(),
                Role::Other | Role::Field | Role::Arithmetic | Role::Concat | Role::Logical => self.at += 1,
                _ => self.expression(),
            }
        }
        self.at += 1;
    }
    /// Skips an opening token, and everything up to and including its closing token.
    fn nested(&mut self) {
        self.at += 1;
        self.block();
    }

    /// Advances past `[...]`. If that may be the target of an assignment, wraps the index in `KEY`, unless it
    /// is a constant.
    fn index(&mut self) {
        let (first, before) = (self.at + 1, self.insertions.len());
        self.nested();
        let is_constant =
            self.at == first + 2 && matches!(role(self.token(first)), Role::String | Role::Literal);
        // A comma follows the first targets of a multiple assignment.
        if matches!(self.token(self.at), b"=" | b",") && (!is_constant || self.token(first) == b"...") {
            self.wrap(first..self.at - 1, KEY);
            // Where calls begin at the same position, the outer one must come first.
            self.insertions[before..].rotate_right(2);
        }
    }

    /// Advances past an expression. Wraps each concatenation, and each left operand of a comparison that may
    /// order strings, in `TEXT`.
    fn expression(&mut self) {
        let (mut first, mut concatenates) = (self.at, false);
        loop {
            self.operand();
            match self.peek() {
                Role::Concat => concatenates = true,
                Role::Arithmetic | Role::Minus => {}
                next => {
                    if std::mem::take(&mut concatenates) || self.may_order_strings() {
                        self.wrap(first..self.at, TEXT);
                    } else if next != Role::Logical && self.is_returned_call(first) {
                        self.wrap(first..self.at, " (");
                    }
                    if next != Role::Logical {
                        return;
                    }
                    first = self.at + 1;
                }
            }
            self.at += 1;
        }
    }

    /// Whether the next token is `<` or the like, and no number follows it.
    fn may_order_strings(&self) -> bool {
        matches!(self.token(self.at), [b'<' | b'>', ..])
            && !self.token(self.at + 1).first().is_some_and(u8::is_ascii_digit)
    }
    /// Whether the expression is `return redis.call(...)`. It gets parentheses, because a tail call would
    /// remove the script's line from an error message.
    fn is_returned_call(&self, first: usize) -> bool {
        0 < first
            && ["return", "redis", ".", "call"]
                .iter()
                .zip(first - 1..)
                .all(|(word, at)| self.token(at) == word.as_bytes())
    }

    /// Advances past an operand and its unary operators. Wraps it in `BASE` if `^` follows.
    fn operand(&mut self) {
        while matches!(self.peek(), Role::Unary | Role::Minus) {
            self.at += 1;
        }
        let first = self.at;
        self.primary();
        if self.token(self.at) == b"^" {
            self.wrap(first..self.at, BASE);
        }
    }

    fn primary(&mut self) {
        match self.peek() {
            Role::Function => return self.function(),
            Role::Brace => return self.nested(),
            Role::Parenthesis => self.nested(),
            Role::Name => self.at += 1,
            _ => {
                self.at += 1;
                return;
            }
        }
        loop {
            match self.peek() {
                Role::Field => self.at += 2,
                Role::String => self.at += 1,
                Role::Bracket => self.index(),
                Role::Parenthesis | Role::Brace => self.nested(),
                _ => return,
            }
        }
    }

    fn function(&mut self) {
        while self.peek() != Role::Closer {
            self.at += 1;
        }
        self.nested();
    }
}
