//! Parses the query language of Redis, dialect 2.
//!
//! ```text
//! query          union [ "=>" "[" KNN k @field $vector option... "]" [ attributes ] ]
//! union          intersection ( "|" intersection )...
//! intersection   unary...
//! unary          "-" unary | "~" unary | primary [ attributes ]
//! primary        "(" union ")" | "*" | ismissing(@field) | @field comparison number | @field ( "|" field )... ":" clause | text
//! clause         "{" tag ( "|" tag )... "}" | "[" number [ number ] "]" | "[" VECTOR_RANGE radius $vector "]" | unary
//! text           word | word* | *word | *word* | "phrase" | %word% | w'pattern' | $parameter
//! attributes     "=>" "{" ( $name ":" value [ ";" ] )... "}"
//! ```

use super::arguments::{Parsed, error, parse_count, parse_factor, parse_number, quoted, unsupported};
use super::query::{Knn, Node, Probe, Query, Word};
use super::request::RESULTS_MAX;
use super::schema::{FieldKind, Schema};
use super::text::{Pattern, is_word_byte, lowercase, stem, take_word, words};
use crate::error::CommandError;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// A document is tested against the whole query in one step, so these limit a step.
const CLAUSES_MAX: usize = 4096;
/// Each pattern is matched against every word of a document, in one step.
const PATTERNS_MAX: usize = 64;
const TAGS_MAX: usize = 65_536;
const PROBES_MAX: usize = 16;
const PATTERN_BYTES_MAX: usize = 256;
/// Limits the bytes that parameters and lists of fields can multiply.
const TERM_BYTES_MAX: usize = 2 << 20;
const DEPTH_MAX: usize = 128;
/// Punctuation without a meaning, which separates words as it does in documents.
const IGNORED: &[u8] = b",./!#&+?^`";

/// The options of a command that affect how its query is read.
#[derive(Default)]
pub(super) struct Options<'a> {
    pub parameters: BTreeMap<&'a [u8], &'a [u8]>,
    pub is_verbatim: bool,
    pub keeps_stopwords: bool,
    pub is_dialect_2: bool,
    pub scorer: Option<&'a [u8]>,
    /// The fields of words that name none, instead of all `TEXT` fields.
    pub fields: Option<Vec<&'a [u8]>>,
}

pub(super) fn parse(text: &[u8], schema: &Schema, options: &Options<'_>) -> Parsed<Query> {
    let query = Query { root: Node::All, probes: Vec::new(), knn: None, is_scored: false };
    let mut parser = Parser {
        text,
        rest: text,
        schema,
        options,
        query,
        clauses: 0,
        patterns: 0,
        tags: 0,
        term_bytes: 0,
        depth: 0,
    };
    let fields: Vec<usize> = match &options.fields {
        Some(names) => names.iter().map(|name| parser.field(name, Some("TEXT"))).collect::<Parsed<_>>()?,
        None => {
            let is_searched =
                |at: &usize| schema.fields[*at].kind.name() == "TEXT" && !schema.fields[*at].has("NOINDEX");
            (0..schema.fields.len()).filter(is_searched).collect()
        }
    };
    let root = parser.union(Scope { fields: &fields, is_named: false })?;
    if parser.take("=>") {
        parser.knn()?;
    }
    if parser.peek().is_some() {
        return Err(parser.expected("the end of the query"));
    }
    Ok(Query { root: if root.is_stopword { Node::Or(Vec::new()) } else { root.node }, ..parser.query })
}

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    schema: &'a Schema,
    options: &'a Options<'a>,
    query: Query,
    clauses: usize,
    patterns: usize,
    tags: usize,
    term_bytes: usize,
    depth: usize,
}

/// The fields in which words are searched.
#[derive(Clone, Copy)]
struct Scope<'a> {
    fields: &'a [usize],
    /// The query has named them.
    is_named: bool,
}

struct Clause {
    node: Node,
    /// It has only stop words, and is left out beside other clauses.
    is_stopword: bool,
}

impl From<Node> for Clause {
    fn from(node: Node) -> Clause {
        Clause { node, is_stopword: false }
    }
}

fn join(mut clauses: Vec<Clause>, operator: fn(Vec<Node>) -> Node) -> Clause {
    let is_stopword = clauses.iter().all(|clause| clause.is_stopword);
    clauses.retain(|clause| is_stopword || !clause.is_stopword);
    let mut nodes: Vec<Node> = clauses.into_iter().map(|clause| clause.node).collect();
    // A distance costs the most, so it is tested last.
    nodes.sort_by_key(|node| matches!(node, Node::Near { .. }));
    Clause { node: one_or(nodes, operator), is_stopword }
}

fn one_or(mut nodes: Vec<Node>, operator: fn(Vec<Node>) -> Node) -> Node {
    if nodes.len() == 1 { nodes.remove(0) } else { operator(nodes) }
}

fn within(count: usize, max: usize, what: &str) -> Parsed<()> {
    if count <= max {
        Ok(())
    } else {
        Err(error(format_args!("the query has more than {max} {what}; shorten it")))
    }
}

/// Single tokens.
impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> CommandError {
        let (offset, near) = (self.text.len() - self.rest.len(), &self.rest[..self.rest.len().min(16)]);
        error(format_args!("Syntax error at offset {offset} near {}: expected {what}", quoted(near)))
    }

    /// Skips white space.
    fn peek(&mut self) -> Option<u8> {
        self.rest = self.rest.trim_ascii_start();
        self.rest.first().copied()
    }

    /// Takes the token if it follows directly.
    fn take_adjacent(&mut self, token: &str) -> bool {
        let is_next =
            self.rest.get(..token.len()).is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.rest = &self.rest[if is_next { token.len() } else { 0 }..];
        is_next
    }

    fn take(&mut self, token: &str) -> bool {
        self.peek();
        self.take_adjacent(token)
    }

    fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.take(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    fn name(&mut self, what: &str) -> Parsed<Vec<u8>> {
        self.peek();
        Some(take_word(&mut self.rest)).filter(|name| !name.is_empty()).ok_or_else(|| self.expected(what))
    }

    /// The value of the parameter whose `$` was taken.
    fn parameter(&mut self) -> Parsed<&'a [u8]> {
        let name = self.name("a parameter's name")?;
        let value = self.options.parameters.get(&name[..]).copied();
        let value = value
            .ok_or_else(|| error(format_args!("No such parameter {}; add it to PARAMS", quoted(&name))))?;
        self.count_bytes(value.len())?;
        Ok(value)
    }

    /// A number, a name, or a parameter that stands for one.
    fn value(&mut self, what: &str) -> Parsed<&'a [u8]> {
        if self.take("$") {
            return self.parameter();
        }
        let len = self.rest.iter().take_while(|byte| is_word_byte(**byte) || b"+-.".contains(byte)).count();
        let (value, rest) = self.rest.split_at(len);
        self.rest = rest;
        if value.is_empty() { Err(self.expected(what)) } else { Ok(value) }
    }

    fn number(&mut self) -> Parsed<f64> {
        let sign = if self.take("-") { -1.0 } else { 1.0 };
        let text = self.value("a number")?;
        let number =
            parse_number(text).ok_or_else(|| self.expected(&format!("a number, not {}", quoted(text))))?;
        Ok(sign * number + 0.0)
    }

    /// The length of `rest` before the first of these bytes that is not escaped.
    fn length_before(&self, ends: &[u8]) -> Option<usize> {
        let mut at = 0;
        while !ends.contains(self.rest.get(at)?) {
            at += if self.rest[at] == b'\\' { 2 } else { 1 };
        }
        Some(at)
    }

    /// The text before the closing quote, with its backslashes.
    fn until_quote(&mut self, quote: u8) -> Parsed<&'a [u8]> {
        let len = self.length_before(&[quote]).ok_or_else(|| self.expected("a closing quote"))?;
        let text = &self.rest[..len];
        self.rest = &self.rest[len + 1..];
        Ok(text)
    }

    fn count_bytes(&mut self, bytes: usize) -> Parsed<()> {
        self.term_bytes += bytes;
        within(self.term_bytes, TERM_BYTES_MAX, "bytes of terms and parameters")
    }

    fn count_pattern(&mut self) -> Parsed<()> {
        self.patterns += 1;
        within(self.patterns, PATTERNS_MAX, "prefix, wildcard and fuzzy terms")
    }

    fn count_clauses(&mut self, count: usize) -> Parsed<()> {
        self.clauses += count;
        within(self.clauses, CLAUSES_MAX, "clauses")
    }

    /// The position of a field that can be searched, which must be of this kind.
    fn field(&self, name: &[u8], kind: Option<&str>) -> Parsed<usize> {
        let unknown = || error(format_args!("Unknown field {}; FT.INFO lists the fields", quoted(name)));
        let at = self.schema.position(name).ok_or_else(unknown)?;
        let (field, name) = (&self.schema.fields[at], quoted(name));
        match kind {
            _ if field.has("NOINDEX") => {
                Err(error(format_args!("the field {name} has NOINDEX, and cannot be searched")))
            }
            Some(kind) if kind != field.kind.name() => Err(error(format_args!(
                "this clause needs a {kind} field, but {name} is {}",
                field.kind.name()
            ))),
            _ => Ok(at),
        }
    }

    /// Dialect 1, which Redis assumes by default, gives operators another precedence.
    fn require_dialect_2(&self, is_ambiguous: bool) -> Parsed<()> {
        if is_ambiguous && !self.options.is_dialect_2 {
            return Err(error("this query means something else in dialect 1; add DIALECT 2, or parentheses"));
        }
        Ok(())
    }
}

/// Operators.
impl Parser<'_> {
    fn union(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        let (mut clauses, mut has_intersection) = (Vec::new(), false);
        while clauses.is_empty() || self.take("|") {
            let operands = self.intersection(scope)?;
            has_intersection |= 1 < operands.len();
            clauses.push(join(operands, Node::And));
        }
        self.require_dialect_2(has_intersection && 1 < clauses.len())?;
        Ok(join(clauses, Node::Or))
    }

    fn intersection(&mut self, scope: Scope<'_>) -> Parsed<Vec<Clause>> {
        let mut clauses = Vec::new();
        loop {
            // An apostrophe directly after a word opens no quote.
            while !clauses.is_empty() && self.take_adjacent("'") {}
            while self.peek().is_some_and(|byte| IGNORED.contains(&byte)) {
                self.rest = &self.rest[1..];
            }
            if matches!(self.peek(), None | Some(b')' | b'|' | b'=')) {
                return if clauses.is_empty() { Err(self.expected("a clause")) } else { Ok(clauses) };
            }
            clauses.push(self.unary(scope)?);
        }
    }

    fn unary(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        self.depth += 1;
        within(self.depth, DEPTH_MAX, "levels of nesting")?;
        self.count_clauses(1)?;
        let clause = if let Some(sign @ (b'-' | b'~')) = self.peek() {
            self.rest = &self.rest[1..];
            let Clause { node, is_stopword } = self.unary(scope)?;
            let is_followed = !matches!(self.peek(), None | Some(b')' | b'='));
            self.require_dialect_2(is_followed && matches!(node, Node::Stem { .. } | Node::Phrase { .. }))?;
            let operator = if sign == b'-' { Node::Not } else { Node::Optional };
            Clause { node: operator(Box::new(node)), is_stopword }
        } else {
            let Clause { node, is_stopword } = self.primary(scope)?;
            Clause { node: self.attributes(node)?, is_stopword }
        };
        self.depth -= 1;
        Ok(clause)
    }

    fn primary(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        if self.take("(") {
            let clause = self.union(scope)?;
            self.expect(")")?;
            Ok(clause)
        } else if self.take("ismissing(") {
            self.expect("@")?;
            let name = self.name("a field")?;
            self.expect(")")?;
            Ok(Node::Missing { field: self.field(&name, None)? }.into())
        } else if self.peek() != Some(b'@') {
            self.text_clause(scope)
        } else if scope.is_named {
            Err(self.expected("a word, because this clause already has a field"))
        } else {
            self.field_clause().map(Clause::from)
        }
    }

    fn field_clause(&mut self) -> Parsed<Node> {
        self.expect("@")?;
        let mut names = vec![self.name("a field")?];
        while self.take_adjacent("|") {
            names.push(self.name("a field")?);
        }
        if names.len() == 1 && self.peek() != Some(b':') {
            return self.comparison(&names[0]);
        }
        self.expect(":")?;
        if names.len() == 1 && self.take("{") {
            return self.tag_list(self.field(&names[0], Some("TAG"))?);
        }
        if names.len() == 1 && self.take("[") {
            let node = if self.take("VECTOR_RANGE") { self.near(&names[0]) } else { self.range(&names[0]) }?;
            self.expect("]")?;
            return Ok(node);
        }
        let fields: Vec<usize> =
            names.iter().map(|name| self.field(name, Some("TEXT"))).collect::<Parsed<_>>()?;
        let is_enclosed = self.peek() == Some(b'(');
        // Stop words count here: leaving out the whole clause would match documents that the client meant to exclude.
        let node = self.unary(Scope { fields: &fields, is_named: true })?.node;
        let is_followed = self.peek().is_some_and(|byte| is_word_byte(byte) || b"|\"".contains(&byte));
        self.require_dialect_2(is_followed && !is_enclosed)?;
        Ok(node)
    }

    /// The names, in capitals, and the values between `=>{` and `}`, if they follow.
    fn attribute_list(&mut self) -> Parsed<Vec<(Vec<u8>, Vec<u8>)>> {
        let (start, mut list) = (self.rest, Vec::new());
        if !(self.take("=>") && self.take("{")) {
            self.rest = start;
            return Ok(list);
        }
        while !self.take("}") {
            self.expect("$")?;
            let name = self.name("an attribute")?.to_ascii_uppercase();
            self.expect(":")?;
            list.push((name, self.value("the attribute's value")?.to_vec()));
            self.take(";");
        }
        Ok(list)
    }

    fn attributes(&mut self, node: Node) -> Parsed<Node> {
        let mut weight = None;
        for (name, value) in self.attribute_list()? {
            match (&name[..], &node) {
                (b"WEIGHT", _) => weight = Some(parse_factor("$WEIGHT", &value)?),
                (b"YIELD_DISTANCE_AS", Node::Near { probe, .. }) => self.name_probe(*probe, value)?,
                // Range queries are exact.
                (b"EPSILON", Node::Near { .. }) => _ = parse_factor("$EPSILON", &value)?,
                _ => {
                    let known = "$WEIGHT, or after a vector range $YIELD_DISTANCE_AS and $EPSILON";
                    return Err(unsupported("the attribute", &name, known));
                }
            }
        }
        Ok(match weight {
            Some(weight) => Node::Weighted(weight, Box::new(node)),
            None => node,
        })
    }
}

/// Words and tags.
impl Parser<'_> {
    fn text_clause(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        if self.take("w'") {
            let text = lowercase(self.pattern_text()?);
            return self.pattern(scope, Pattern::wildcard(&text), text.len());
        }
        if let Some(quote @ (b'"' | b'\'')) = self.peek() {
            self.rest = &self.rest[1..];
            let text = self.until_quote(quote)?;
            return self.phrase(scope, words(text).collect()).map(Clause::from);
        }
        let distance = (0..3).take_while(|_| self.take_adjacent("%")).count();
        let is_suffix = distance == 0 && self.take_adjacent("*");
        if is_suffix && !self.rest.first().is_some_and(|byte| is_word_byte(*byte) || *byte == b'$') {
            return if scope.is_named {
                self.pattern(scope, Pattern::Prefix(Vec::new()), 0)
            } else {
                Ok(Node::All.into())
            };
        }
        let word =
            if self.take("$") { lowercase(self.parameter()?) } else { lowercase(&self.name("a clause")?) };
        let len = word.len();
        if 0 < distance {
            (0..distance).try_for_each(|_| self.expect("%"))?;
            within(len, PATTERN_BYTES_MAX, "bytes in a fuzzy word")?;
            return self.pattern(
                scope,
                Pattern::Fuzzy(String::from_utf8_lossy(&word).chars().collect(), distance),
                len,
            );
        }
        match (is_suffix, self.take_adjacent("*")) {
            (false, false) => self.word(scope, word),
            (_, true) if self.rest.first().is_some_and(|byte| is_word_byte(*byte)) => {
                Err(self.expected("'*' only at the ends of a word; use w'...'"))
            }
            (is_suffix, is_prefix) => self.pattern(scope, affix(word, is_suffix, is_prefix)?, len),
        }
    }

    fn pattern_text(&mut self) -> Parsed<&[u8]> {
        let text = self.until_quote(b'\'')?;
        within(text.len(), PATTERN_BYTES_MAX, "bytes in a pattern")?;
        Ok(text)
    }

    /// One node of about `bytes` for each field in scope.
    fn in_each(&mut self, scope: Scope<'_>, bytes: usize, node: impl Fn(usize) -> Node) -> Parsed<Node> {
        self.count_clauses(scope.fields.len().saturating_sub(1))?;
        self.count_bytes(scope.fields.len() * bytes)?;
        self.query.is_scored = true;
        Ok(one_or(scope.fields.iter().map(|field| node(*field)).collect(), Node::Or))
    }

    fn word(&mut self, scope: Scope<'_>, word: Vec<u8>) -> Parsed<Clause> {
        let schema = self.schema;
        let is_stopword = !self.options.keeps_stopwords && schema.is_stopword(&word);
        let node = if self.options.is_verbatim {
            self.phrase(scope, vec![word])
        } else {
            self.in_each(scope, word.len(), |field| Node::Stem {
                field,
                stem: stem(schema.stemming(field), &word),
            })
        };
        Ok(Clause { node: node?, is_stopword })
    }

    fn phrase(&mut self, scope: Scope<'_>, mut texts: Vec<Vec<u8>>) -> Parsed<Node> {
        if texts.is_empty() {
            texts.push(Vec::new());
        }
        self.count_clauses((texts.len() - 1) * scope.fields.len())?;
        let schema = self.schema;
        let word =
            |field, text: &Vec<u8>| Word { text: text.clone(), stem: stem(schema.stemming(field), text) };
        self.in_each(scope, texts.iter().map(Vec::len).sum(), |field| Node::Phrase {
            field,
            words: texts.iter().map(|text| word(field, text)).collect(),
        })
    }

    fn pattern(&mut self, scope: Scope<'_>, pattern: Pattern, bytes: usize) -> Parsed<Clause> {
        self.count_pattern()?;
        self.in_each(scope, bytes, |field| Node::Pattern { field, pattern: pattern.clone() })
            .map(Clause::from)
    }

    fn tag_list(&mut self, field: usize) -> Parsed<Node> {
        let (mut tags, mut nodes) = (Vec::new(), Vec::new());
        loop {
            match self.tag(field)? {
                Tag::Exact(tag) => tags.push(tag),
                Tag::Pattern(pattern) => {
                    self.count_pattern()?;
                    nodes.push(Node::Pattern { field, pattern });
                }
            }
            self.tags += 1;
            within(self.tags, TAGS_MAX, "tags")?;
            if !self.take("|") {
                break;
            }
        }
        self.expect("}")?;
        tags.sort_unstable();
        nodes.extend((!tags.is_empty()).then_some(Node::Tags { field, tags }));
        Ok(one_or(nodes, Node::Or))
    }

    fn tag(&mut self, field: usize) -> Parsed<Tag> {
        let field = &self.schema.fields[field];
        if self.take("$") {
            return Ok(Tag::Exact(field.normalize_tag(self.parameter()?)));
        }
        if self.take("w'") {
            return Ok(Tag::Pattern(Pattern::wildcard(&field.normalize_tag(self.pattern_text()?))));
        }
        if let Some(quote @ (b'"' | b'\'')) = self.peek() {
            self.rest = &self.rest[1..];
            return Ok(Tag::Exact(field.normalize_tag(&unescape(self.until_quote(quote)?))));
        }
        let is_suffix = self.take("*");
        let len = self.length_before(b"*|{}").filter(|len| 0 < *len || is_suffix);
        let (text, rest) = self.rest.split_at(len.ok_or_else(|| self.expected("a tag and '}'"))?);
        self.rest = rest;
        let tag = field.normalize_tag(&unescape(text));
        match (is_suffix, self.take("*")) {
            (false, false) => Ok(Tag::Exact(tag)),
            (is_suffix, is_prefix) => affix(tag, is_suffix, is_prefix).map(Tag::Pattern),
        }
    }
}

enum Tag {
    Exact(Vec<u8>),
    Pattern(Pattern),
}

fn affix(text: Vec<u8>, is_suffix: bool, is_prefix: bool) -> Parsed<Pattern> {
    match (is_suffix, is_prefix) {
        (true, true) => {
            within(text.len(), PATTERN_BYTES_MAX, "bytes in a pattern").map(|()| Pattern::Infix(text))
        }
        (true, false) => Ok(Pattern::Suffix(text)),
        (false, _) => Ok(Pattern::Prefix(text)),
    }
}

fn unescape(text: &[u8]) -> Vec<u8> {
    let mut bytes = text.iter().copied();
    std::iter::from_fn(|| {
        bytes.next().map(|byte| if byte == b'\\' { bytes.next().unwrap_or(byte) } else { byte })
    })
    .collect()
}

/// Numbers and vectors.
impl Parser<'_> {
    fn comparison(&mut self, name: &[u8]) -> Parsed<Node> {
        let operator = ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|operator| self.take(operator));
        let operator = operator.ok_or_else(|| self.expected("':' after the field"))?;
        let (field, number) = (self.field(name, Some("NUMERIC"))?, self.number()?);
        let range = match operator {
            "<=" => (Unbounded, Included(number)),
            ">=" => (Included(number), Unbounded),
            "<" => (Unbounded, Excluded(number)),
            ">" => (Excluded(number), Unbounded),
            _ => (Included(number), Included(number)),
        };
        let node = Node::Numeric { field, range };
        Ok(if operator == "!=" { Node::Not(Box::new(node)) } else { node })
    }

    fn range(&mut self, name: &[u8]) -> Parsed<Node> {
        let field = self.field(name, Some("NUMERIC"))?;
        let bound = |parser: &mut Self| {
            let bound = if parser.take("(") { Excluded } else { Included };
            parser.number().map(bound)
        };
        let min = bound(self)?;
        self.take(",");
        let max = if self.peek() == Some(b']') && matches!(min, Included(_)) { min } else { bound(self)? };
        Ok(Node::Numeric { field, range: (min, max) })
    }

    fn near(&mut self, name: &[u8]) -> Parsed<Node> {
        let radius = self.number()? as f32;
        Ok(Node::Near { probe: self.probe(name)?.0, radius })
    }

    /// Takes `$vector`. Returns the new probe and its field's `EF_RUNTIME`.
    fn probe(&mut self, name: &[u8]) -> Parsed<(usize, usize)> {
        let field = self.field(name, Some("VECTOR"))?;
        let FieldKind::Vector(options) = self.schema.fields[field].kind else {
            unreachable!("its kind is VECTOR")
        };
        self.expect("$")?;
        let vector = options
            .decode(self.parameter()?)
            .map_err(|cause| error(format_args!("in the query, {cause}")))?;
        self.query.probes.push(Probe { field, vector, name: None });
        within(self.query.probes.len(), PROBES_MAX, "vectors")?;
        Ok((self.query.probes.len() - 1, options.ef_runtime))
    }

    fn name_probe(&mut self, probe: usize, name: Vec<u8>) -> Parsed<()> {
        if self.schema.position(&name).is_some() || self.query.probe_named(&name).is_some() {
            return Err(error(format_args!(
                "the name {} is taken; give the distance another",
                quoted(&name)
            )));
        }
        self.query.probes[probe].name = Some(name);
        Ok(())
    }

    fn knn(&mut self) -> Parsed<()> {
        self.expect("[")?;
        self.expect("KNN")?;
        let k = parse_count("the K of KNN", self.value("the number of neighbours")?, 0, RESULTS_MAX)?;
        self.expect("@")?;
        let field = self.name("a field")?;
        let (probe, mut ef_runtime) = self.probe(&field)?;
        let mut options = Vec::new();
        while !self.take("]") {
            let name = self.name("an option or ']'")?.to_ascii_uppercase();
            options.push((name, self.value("the option's value")?.to_vec()));
        }
        options.extend(self.attribute_list()?);
        let mut distance_name = [&b"__"[..], &field, b"_score"].concat();
        for (name, value) in options {
            match &name[..] {
                b"AS" | b"YIELD_DISTANCE_AS" => distance_name = value,
                b"EF_RUNTIME" => ef_runtime = parse_count("EF_RUNTIME", &value, 1, 1 << 20)?,
                // They tell Redis how to combine the filter with the graph, and do not change what is asked for.
                b"HYBRID_POLICY" | b"BATCH_SIZE" => {}
                _ => return Err(unsupported("the KNN option", &name, "AS, EF_RUNTIME")),
            }
        }
        self.query.knn = Some(Knn { probe, k, ef_runtime });
        self.name_probe(probe, distance_name)
    }
}
