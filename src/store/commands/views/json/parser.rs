//! Parses a JSONPath in one pass, without backtracking, so the time is linear in its length.

use super::ambiguous::AmbiguousName;
use super::members::Members;
use super::path::{Filter, Function, Operand, Operator, PATH_DEPTH_MAX, Segment, Selector};
use super::value::Json;
use quorate_core::base::level;

/// The syntax and semantics of paths and commands, which depend on the feature level.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Dialect {
    /// RFC 9535, except that a name in a filter may contain whitespace.
    Level3,
    /// RFC 9535 and the syntax of RedisJSON.
    Redis,
}

impl Dialect {
    pub fn at(level: u64) -> Dialect {
        if level < level::V4 { Dialect::Level3 } else { Dialect::Redis }
    }
}

type Parsed<T> = Result<T, String>;

const WHITESPACE: [char; 4] = [' ', '\t', '\r', '\n'];
/// The largest integer of RFC 9535.
const INTEGER_MAX: i64 = (1 << 53) - 1;
/// The comparison symbols, each with its operator and whether that is negated. A symbol comes before its
/// prefixes.
const SYMBOLS: [(&str, Operator, bool); 6] = [
    ("==", Operator::Equal, false),
    ("!=", Operator::Equal, true),
    ("<=", Operator::LessOrEqual, false),
    (">=", Operator::GreaterOrEqual, false),
    ("<", Operator::Less, false),
    (">", Operator::Greater, false),
];

/// The segments of a path, and the names in its filters that may be conditions with an unknown operator.
pub(super) type ParsedPath = Parsed<(Vec<Segment>, Vec<AmbiguousName>)>;

/// `is_legacy` says that the path has no leading `$`.
pub(super) fn parse(text: &str, dialect: Dialect, is_legacy: bool) -> ParsedPath {
    let is_redis = dialect == Dialect::Redis;
    let mut parser = Parser {
        len: text.len(),
        rest: text,
        depth: 0,
        is_redis,
        has_space_after_dot: false,
        ambiguous: Vec::new(),
    };
    if let [b'-' | b'+', b'$'] | [b'-' | b'+', b'$', b'.' | b'[', ..] = text.as_bytes() {
        return Err("arithmetic is not supported".into());
    }
    if !is_legacy {
        parser.expect("$")?;
    }
    let segments = parser.segments(is_legacy && !text.starts_with('.'))?;
    if !parser.rest.is_empty() {
        return Err(parser.expected("'.' or '['") + "; write a name with special characters as [\"name\"]");
    }
    Ok((segments, parser.ambiguous))
}

pub(super) fn too_deep() -> String {
    format!("brackets and parentheses are nested deeper than {PATH_DEPTH_MAX} levels")
}

/// The operator that a word names, and whether it is negated.
pub(super) fn word_operator(word: &str) -> Option<(Operator, bool)> {
    Some(match word {
        "in" | "nin" => (Operator::In, word == "nin"),
        "anyof" | "noneof" => (Operator::AnyOf, word == "noneof"),
        "subsetof" => (Operator::SubsetOf, false),
        "size" | "sizeof" => (Operator::Size, false),
        "empty" => (Operator::Empty, false),
        _ => return None,
    })
}

fn is_word_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn is_name_char(c: char) -> bool {
    is_word_char(c) || "#$%+-/:^`~".contains(c) || !(c.is_ascii() || c.is_whitespace())
}

fn negated_if(is_negated: bool, filter: Filter) -> Filter {
    if is_negated { Filter::Not(Box::new(filter)) } else { filter }
}

struct Parser<'t> {
    /// The length of the whole path.
    len: usize,
    rest: &'t str,
    /// The number of open brackets, braces and parentheses.
    depth: usize,
    /// Whether the dialect is `Dialect::Redis`.
    is_redis: bool,
    /// Whether the last query had whitespace after a dot. Level 3 allows that only in an operand of a
    /// comparison.
    has_space_after_dot: bool,
    ambiguous: Vec<AmbiguousName>,
}

impl<'t> Parser<'t> {
    /// Parses the segments after `$` or `@`. With `implies_dot` the first segment has no leading dot.
    fn segments(&mut self, implies_dot: bool) -> Parsed<Vec<Segment>> {
        let (mut segments, mut has_space_after_dot) = (Vec::new(), false);
        let is_bare = self.rest.starts_with(|c| c == '*' || is_name_char(c));
        if implies_dot || (self.is_redis && is_bare && word_operator(self.word()).is_none()) {
            segments.push(self.after_dot(false)?);
        }
        loop {
            let is_recursive = self.take("..");
            if is_recursive || self.take(".") {
                has_space_after_dot |= self.rest.starts_with(char::is_whitespace);
                segments.push(self.after_dot(is_recursive)?);
            } else if self.take("[") {
                segments.push(Segment { is_recursive, selectors: self.selectors()? });
            } else {
                self.has_space_after_dot = has_space_after_dot;
                return Ok(segments);
            }
        }
    }

    fn after_dot(&mut self, is_recursive: bool) -> Parsed<Segment> {
        let selectors = if self.take("*") {
            [Selector::Wildcard].into()
        } else if (is_recursive || self.is_redis) && self.take("[") {
            self.selectors()?
        } else {
            [Selector::Name(self.name()?.into())].into()
        };
        Ok(Segment { is_recursive, selectors })
    }

    fn name(&mut self) -> Parsed<&'t str> {
        let name = if self.is_redis && self.depth == 0 {
            // Programs rely on paths such as `$.@type`, and outside brackets these characters have no other meaning.
            self.take_while(|c| is_name_char(c) || "@|&;?!{}".contains(c))
        } else if self.is_redis {
            self.take_while(is_name_char)
        } else if self.rest.starts_with(|c: char| c.is_ascii_digit()) {
            ""
        } else {
            self.take_while(|c| is_word_char(c) || !c.is_ascii() || WHITESPACE.contains(&c))
        };
        if name.is_empty() {
            return Err(self.expected("a name") + "; write one with special characters as [\"name\"]");
        }
        if name.ends_with('~') {
            return Err("the operator ~ is not supported; use JSON.OBJKEYS".into());
        }
        if self.rest.starts_with('(') {
            return Err(
                "the only supported functions are length(x), count(x) and value(x), in a filter".into()
            );
        }
        if 0 < self.depth {
            self.ambiguous.extend(AmbiguousName::new(name.trim()));
        }
        Ok(name.trim())
    }

    fn selectors(&mut self) -> Parsed<Box<[Selector]>> {
        Ok(self.until("]", |parser| parser.list(",", Self::selector))?.into())
    }

    fn selector(&mut self) -> Parsed<Selector> {
        if self.take("*") {
            return Ok(Selector::Wildcard);
        }
        if self.take("?") {
            return Ok(Selector::Filter(Box::new(self.filter()?)));
        }
        if let Some(name) = self.string()? {
            return Ok(Selector::Name(name));
        }
        let start = self.index()?;
        if !self.take(":") {
            return start
                .map(Selector::Index)
                .ok_or_else(|| self.expected("a quoted name, an index, '*' or '?'"));
        }
        let end = self.index()?;
        let step = if self.take(":") { self.index()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    fn filter(&mut self) -> Parsed<Filter> {
        fn join(mut filters: Vec<Filter>, several: fn(Vec<Filter>) -> Filter) -> Filter {
            if filters.len() == 1 { filters.remove(0) } else { several(filters) }
        }
        let all = |parser: &mut Self| Ok(join(parser.list("&&", Self::condition)?, Filter::All));
        Ok(join(self.list("||", all)?, Filter::Any))
    }

    fn condition(&mut self) -> Parsed<Filter> {
        let mut is_negated = self.take("!");
        while self.is_redis && self.take("!") {
            is_negated = !is_negated;
        }
        if self.take("(") {
            // Parentheses get their own node in the syntax tree, because they count towards the work limit.
            return Ok(negated_if(is_negated, Filter::All(vec![self.until(")", Self::filter)?])));
        }
        let left = self.operand()?;
        let Some((operator, negates)) = self.operator()? else {
            self.require_at_level_3(!self.has_space_after_dot && !matches!(left, Operand::Literal(_)))?;
            let is_false = matches!(left, Operand::Literal(Json::Bool(false)));
            return Ok(negated_if(is_negated != is_false, Filter::Exists(left)));
        };
        let right = self.operand()?;
        let is_single = |operand: &Operand| !matches!(operand, Operand::Query { is_static: false, .. });
        self.require_at_level_3(!is_negated && is_single(&left) && is_single(&right))?;
        Ok(negated_if(is_negated != negates, Filter::Compare(left, operator, right)))
    }

    /// Parses an operator if one comes next, and returns it with whether it is negated.
    fn operator(&mut self) -> Parsed<Option<(Operator, bool)>> {
        if let Some((_, operator, negates)) = SYMBOLS.into_iter().find(|(symbol, ..)| self.take(symbol)) {
            return Ok(Some((operator, negates)));
        }
        if self.take("=~") {
            return Err("regular expressions are not supported".into());
        }
        let operator = word_operator(self.word()).filter(|_| self.is_redis);
        if operator.is_some() {
            self.take_while(is_word_char);
        }
        Ok(operator)
    }

    fn operand(&mut self) -> Parsed<Operand> {
        let is_absolute = self.take("$");
        if is_absolute || self.take("@") {
            let segments = self.segments(false)?;
            return Ok(Operand::Query {
                is_absolute,
                is_static: segments.iter().all(Segment::is_static),
                segments,
            });
        }
        let function = match self.word() {
            "length" => Function::Length,
            "count" => Function::Count,
            "value" => Function::Value,
            word if !word.is_empty() && self.rest[word.len()..].starts_with('(') => {
                return Err("the only supported functions are length, count and value".into());
            }
            _ => return self.literal().map(Operand::Literal),
        };
        self.take_while(is_word_char);
        self.require_at_level_3(self.rest.starts_with('('))?;
        self.expect("(")?;
        let argument = self.until(")", Self::argument)?;
        self.has_space_after_dot = false;
        match (function, &argument) {
            (Function::Length, _) | (_, Operand::Query { .. }) | (Function::Count, Operand::Call(..)) => {}
            (Function::Value, _) if !self.is_redis => {}
            _ => return Err("count and value take a path".into()),
        }
        Ok(Operand::Call(function, Box::new(argument)))
    }

    fn argument(&mut self) -> Parsed<Operand> {
        self.skip_whitespace();
        if !self.is_redis && self.rest.starts_with(['!', '(']) {
            return self.filter().map(|_| Operand::Nothing);
        }
        self.has_space_after_dot = false;
        let operand = self.operand()?;
        self.require_at_level_3(!self.has_space_after_dot)?;
        Ok(operand)
    }

    fn literal(&mut self) -> Parsed<Json> {
        for (word, value) in [("true", Json::Bool(true)), ("false", Json::Bool(false)), ("null", Json::Null)]
        {
            if self.take(word) {
                return Ok(value);
            }
        }
        if self.is_redis && self.take("[") {
            return self.items("]", Self::literal).map(Json::Array);
        }
        if self.is_redis && self.take("{") {
            let mut members = Members::default();
            for (name, value) in self.items("}", Self::member)? {
                *members.entry(name.into()) = value;
            }
            return Ok(Json::Object(members));
        }
        match self.string()? {
            Some(text) => Ok(Json::String(text.into())),
            None => self.number(),
        }
    }

    fn member(&mut self) -> Parsed<(String, Json)> {
        let name = self.string()?.ok_or_else(|| self.expected("a quoted name"))?;
        self.expect(":")?;
        Ok((name, self.literal()?))
    }

    fn number(&mut self) -> Parsed<Json> {
        let start = self.rest;
        self.integer()?.ok_or_else(|| self.expected("a value, '@' or '$'"))?;
        if self.take_char(&['.']).is_some() {
            self.digits()?;
        }
        if self.take_char(&['e', 'E']).is_some() {
            self.take_char(&['+', '-']);
            self.digits()?;
        }
        let text = &start[..start.len() - self.rest.len()];
        let float = || text.parse().ok().map(|number: f64| Json::Float(number.clamp(f64::MIN, f64::MAX)));
        text.parse().ok().and_then(Json::of_integer).or_else(float).ok_or_else(|| self.expected("a number"))
    }

    fn index(&mut self) -> Parsed<Option<i64>> {
        self.skip_whitespace();
        self.require_at_level_3(!self.rest.starts_with("-0"))?;
        self.integer()
    }

    /// Parses an integer. It saturates at `INTEGER_MAX`, which exceeds the length of every array.
    fn integer(&mut self) -> Parsed<Option<i64>> {
        if !self.rest.starts_with(|c: char| c == '-' || c.is_ascii_digit()) {
            return Ok(None);
        }
        let sign = self.take_char(&['-']).map_or(1, |_| -1);
        let size =
            if self.take_char(&['0']).is_some() { 0 } else { self.digits()?.parse().unwrap_or(i64::MAX) };
        self.require_at_level_3(size <= INTEGER_MAX)?;
        Ok(Some(sign * size.min(INTEGER_MAX)))
    }

    fn digits(&mut self) -> Parsed<&'t str> {
        let digits = self.take_while(|c| c.is_ascii_digit());
        if digits.is_empty() { Err(self.expected("a digit")) } else { Ok(digits) }
    }

    fn string(&mut self) -> Parsed<Option<String>> {
        self.skip_whitespace();
        let Some(quote) = self.take_char(&['\'', '"']) else { return Ok(None) };
        let mut text = String::new();
        loop {
            let plain = self.take_while(|c| c != quote && c != '\\');
            self.require_at_level_3(!plain.contains(|c| c < ' '))?;
            text.push_str(plain);
            match self.take_char(&[quote, '\\']) {
                Some('\\') => {
                    text.push(self.escape(quote).ok_or_else(|| self.expected("an escape sequence"))?)
                }
                Some(_) => return Ok(Some(text)),
                None => return Err(self.expected("a closing quote")),
            }
        }
    }

    fn escape(&mut self, quote: char) -> Option<char> {
        Some(match self.take_char(&[quote, '\\', '/', 'b', 'f', 'n', 'r', 't', 'u'])? {
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'u' => {
                let first = self.code_unit()?;
                if let Some(c) = char::from_u32(first.into()) {
                    return Some(c);
                }
                self.rest = self.rest.strip_prefix("\\u")?;
                char::decode_utf16([first, self.code_unit()?]).next()?.ok()?
            }
            itself => itself,
        })
    }

    fn code_unit(&mut self) -> Option<u16> {
        let (digits, rest) = self.rest.split_at_checked(4).filter(|(digits, _)| !digits.starts_with('+'))?;
        self.rest = rest;
        u16::from_str_radix(digits, 16).ok()
    }

    /// Parses the text between an opening bracket, which has been consumed, and `close`. Every recursion
    /// passes through here.
    fn until<T>(&mut self, close: &str, inner: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.depth == PATH_DEPTH_MAX {
            return Err(too_deep());
        }
        self.depth += 1;
        let parsed = inner(self)?;
        self.depth -= 1;
        self.expect(close)?;
        Ok(parsed)
    }
    /// The contents of an array or an object.
    fn items<T>(&mut self, close: &str, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        if self.take(close) { Ok(Vec::new()) } else { self.until(close, |parser| parser.list(",", item)) }
    }
    /// Parses one or more items with `separator` between them.
    fn list<T>(&mut self, separator: &str, item: fn(&mut Self) -> Parsed<T>) -> Parsed<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// The letters, digits and underscores that come next. They are not consumed.
    fn word(&self) -> &'t str {
        self.rest.split(|c| !is_word_char(c)).next().unwrap_or_default()
    }
    fn skip_whitespace(&mut self) {
        self.rest = self.rest.trim_start_matches(WHITESPACE);
    }
    /// Consumes `token` if it comes next. Whitespace is skipped either way.
    fn take(&mut self, token: &str) -> bool {
        self.skip_whitespace();
        let Some(rest) = self.rest.strip_prefix(token) else { return false };
        self.rest = rest;
        true
    }
    fn take_char(&mut self, any: &[char]) -> Option<char> {
        let first = self.rest.chars().next();
        self.rest = self.rest.strip_prefix(any)?;
        first
    }
    fn take_while(&mut self, accepts: impl Fn(char) -> bool) -> &'t str {
        let (taken, rest) = self.rest.split_at(self.rest.find(|c| !accepts(c)).unwrap_or(self.rest.len()));
        self.rest = rest;
        taken
    }
    fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.take(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }
    fn expected(&self, what: &str) -> String {
        format!("expected {what} at offset {}", self.len - self.rest.len())
    }
    /// Fails if `holds` is false and the dialect is `Level3`. The other dialect is more lenient.
    fn require_at_level_3(&self, holds: bool) -> Parsed<()> {
        if holds || self.is_redis { Ok(()) } else { Err(self.expected("the syntax of RFC 9535")) }
    }
}
