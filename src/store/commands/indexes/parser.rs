//! Parses the query language of Redis, dialect 2. In this file, "legacy" means the rules of feature level 3,
//! and a *probe* is a query vector.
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

use super::arguments::{
    Parsed, choose, error, limit, parse_count, parse_factor, parse_number, quoted, unsupported,
};
use super::cost::Meter;
use super::geo;
use super::query::{Knn, Node, Probe, Query, Terms, Word};
use super::request::RESULTS_MAX;
use super::schema::{FieldKind, Schema, VectorOptions};
use super::text::{Pattern, is_control, is_word_byte, lowercase, query_stem, stem, take_word, words};
use super::tokens::{IGNORED, bare_tag, binds_tightly, escape_dollars, number_length, term_length, unescape};
use crate::error::CommandError;
use quorate_core::base::level;
use quorate_core::base::{Arrange, SortedMap, SortedSet};
use quorate_learn::distance::Metric;
use quorate_learn::nearest::Quantizer;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// A document is tested against the whole query without interruption, so these limits bound the length of a
/// pause.
const CLAUSES_MAX: usize = 4096;
/// Each pattern is matched against every word of a document, without interruption.
const PATTERNS_MAX: usize = 64;
const TAGS_MAX: usize = 65_536;
const PROBES_MAX: usize = 16;
const PATTERN_BYTES_MAX: usize = 256;
/// Limits the total bytes of terms, which parameters and lists of fields can multiply.
const TERM_BYTES_MAX: usize = 2 << 20;
const DEPTH_MAX: usize = 128;
const NOTHING: Node = Node::Or(Vec::new());

/// The options of a command that affect how its query is read.
#[derive(Default)]
pub(super) struct Options<'a> {
    pub parameters: SortedMap<&'a [u8], &'a [u8]>,
    pub level: u64,
    pub timeout_ms: u64,
    /// `VERBATIM`: words are not stemmed.
    pub is_verbatim: bool,
    /// `NOSTOPWORDS`: the query's stop words are not dropped.
    pub keeps_stopwords: bool,
    pub is_dialect_2: bool,
    pub scorer: Option<&'a [u8]>,
    /// The fields to search for words that name no field (`INFIELDS`). `None` means all `TEXT` fields.
    pub fields: Option<Vec<&'a [u8]>>,
}

pub(super) fn parse(text: &[u8], schema: &Schema, options: &Options<'_>, meter: &Meter) -> Parsed<Query> {
    let query = Query {
        root: Node::All,
        probes: Vec::new(),
        knn: None,
        is_scored: false,
        scores_tags: false,
        scorer: Default::default(),
        after: None,
        scores_per_field: schema.level.min(options.level) < level::V4,
        level: options.level,
        timeout_ms: options.timeout_ms,
        corpus: None,
    };
    let mut parser = Parser {
        text,
        rest: text,
        schema,
        options,
        meter,
        is_legacy: query.is_legacy(),
        is_old_index: query.scores_per_field,
        query,
        clauses: 0,
        patterns: 0,
        tags: 0,
        field_names: 0,
        has_boost: false,
        last_fields: None,
        term_bytes: 0,
        depth: 0,
    };
    let is_searched = |at: &usize| schema.fields[*at].is_searched_text();
    let mut fields: Vec<usize> = (0..schema.fields.len()).filter(is_searched).collect();
    if let Some(names) = options.fields.as_ref().filter(|names| parser.is_legacy || !names.is_empty()) {
        fields = parser.text_fields(names, &fields)?;
    }
    let root = parser.union(Scope { fields: &fields, is_named: false })?;
    if parser.take("=>") {
        parser.knn()?;
    }
    if parser.peek().is_some() {
        return Err(parser.expected("the end of the query"));
    }
    let root = match root.is_stopword {
        true if parser.query.knn.is_some() && !parser.is_legacy => Node::All,
        true => NOTHING,
        false => root.node,
    };
    let boosts_tags = parser.has_boost && 0 < parser.tags && !parser.is_legacy;
    let scores_tags = boosts_tags || !parser.query.scores_per_field;
    Ok(Query { root, scores_tags, is_scored: parser.query.is_scored || boosts_tags, ..parser.query })
}

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    schema: &'a Schema,
    options: &'a Options<'a>,
    meter: &'a Meter,
    is_legacy: bool,
    /// Whether the index or the query follows the rules of level 3.
    is_old_index: bool,
    query: Query,
    /// This and the next three count the query's parts so far, for the limits.
    clauses: usize,
    patterns: usize,
    tags: usize,
    field_names: usize,
    /// Whether the query has `~` or `$weight`.
    has_boost: bool,
    /// The length of `rest` after the latest `@field:text`, and the fields that it names. In dialect 1, they
    /// carry over to the following alternatives.
    last_fields: Option<(usize, Vec<usize>)>,
    term_bytes: usize,
    depth: usize,
}

/// The fields in which words are searched.
#[derive(Clone, Copy)]
struct Scope<'a> {
    fields: &'a [usize],
    /// Whether the query has named these fields.
    is_named: bool,
}

struct Clause {
    node: Node,
    /// Whether the clause has only stop words. It is then left out if there are other clauses.
    is_stopword: bool,
}

impl From<Node> for Clause {
    fn from(node: Node) -> Clause {
        Clause { node, is_stopword: false }
    }
}

/// Combines clauses with `operator`. Those with only stop words are left out, unless all are such.
fn join(mut clauses: Vec<Clause>, operator: fn(Vec<Node>) -> Node) -> Clause {
    let is_stopword = clauses.iter().all(|clause| clause.is_stopword);
    clauses.retain(|clause| is_stopword || !clause.is_stopword);
    let mut nodes: Vec<Node> = clauses.into_iter().map(|clause| clause.node).collect();
    // A distance costs the most, so it is tested last.
    nodes.arrange_by_key(|node| matches!(node, Node::Near { .. }));
    Clause { node: one_or(nodes, operator), is_stopword }
}

fn one_or(mut nodes: Vec<Node>, operator: fn(Vec<Node>) -> Node) -> Node {
    if nodes.len() == 1 { nodes.remove(0) } else { operator(nodes) }
}

fn within(count: usize, max: usize, what: &str) -> Parsed<()> {
    if count <= max {
        Ok(())
    } else {
        Err(limit(format_args!("the query has more than {max} {what}; shorten it")))
    }
}

/// Single tokens.
impl<'a> Parser<'a> {
    fn expected(&self, what: &str) -> CommandError {
        let (offset, near) = (self.text.len() - self.rest.len(), &self.rest[..self.rest.len().min(16)]);
        error(format_args!("Syntax error at offset {offset} near {}: expected {what}", quoted(near)))
    }

    /// Skips white space, and returns the next byte.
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

    /// Reads a parameter's name after its `$`, and returns its value.
    fn parameter(&mut self) -> Parsed<&'a [u8]> {
        let name = self.name("a parameter's name")?;
        self.parameter_named(&name)
    }

    fn parameter_named(&mut self, name: &[u8]) -> Parsed<&'a [u8]> {
        let value = self.options.parameters.get(name).copied();
        let value = value
            .ok_or_else(|| error(format_args!("No such parameter {}; add it to PARAMS", quoted(name))))?;
        self.count_bytes(value.len())?;
        Ok(value)
    }

    /// Reads a parameter that stands for a word or a tag. Its value is unescaped like a word.
    fn term_parameter(&mut self) -> Parsed<Vec<u8>> {
        let value = self.parameter()?;
        Ok(if self.is_legacy { value.to_vec() } else { unescape(value, false) })
    }

    /// A word, a number, a parameter, or a quoted part of a pattern.
    fn term(&mut self) -> Parsed<Vec<u8>> {
        if self.take("$") {
            return self.term_parameter();
        }
        if self.is_legacy {
            return self.name("a clause");
        }
        if let Some(text) = self.quoted_text()? {
            return Ok(unescape(text, false));
        }
        let (term, rest) = self.rest.split_at(term_length(self.rest));
        self.rest = rest;
        if term.is_empty() { Err(self.expected("a clause")) } else { Ok(unescape(term, false)) }
    }

    fn is_at_number(&self) -> bool {
        !self.is_legacy && 0 < number_length(self.rest)
    }

    /// Skips white space and punctuation without a meaning, and returns the next byte.
    fn peek_clause(&mut self) -> Option<u8> {
        loop {
            let byte = self.peek()?;
            let is_stray = byte == b'\\' && !self.is_legacy && term_length(self.rest) == 0;
            if !(IGNORED.contains(&byte) || is_stray) || self.is_at_number() {
                return Some(byte);
            }
            self.rest = &self.rest[1..];
        }
    }

    /// The text between quotes, with its backslashes, if a quote follows.
    fn quoted_text(&mut self) -> Parsed<Option<&'a [u8]>> {
        let Some(quote @ (b'"' | b'\'')) = self.peek() else { return Ok(None) };
        self.rest = &self.rest[1..];
        self.until_quote(quote).map(Some)
    }

    /// The pattern of `w'...'`, if one follows.
    fn wildcard_text(&mut self) -> Parsed<Option<&'a [u8]>> {
        self.peek();
        if !matches!((self.rest, self.is_legacy), ([b'w' | b'W', b'\'', ..], _) | ([b'w', b'"', ..], false)) {
            return Ok(None);
        }
        self.require_dialect_2(!self.is_legacy)?;
        self.rest = &self.rest[1..];
        let text = match self.quoted_text()?.unwrap_or_default() {
            [b'$', name @ ..] if !self.is_legacy => self.parameter_named(name)?,
            text => text,
        };
        within(text.len(), PATTERN_BYTES_MAX, "bytes in a pattern").map(|()| Some(text))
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
        self.meter.add(32 * bytes.min(TERM_BYTES_MAX));
        within(self.term_bytes, TERM_BYTES_MAX, "bytes of terms and parameters")
    }

    fn count_pattern(&mut self) -> Parsed<()> {
        self.patterns += 1;
        within(self.patterns, PATTERNS_MAX, "prefix, wildcard and fuzzy terms")
    }

    fn count_clauses(&mut self, count: usize) -> Parsed<()> {
        self.clauses += count;
        self.meter.add(1000 * count.min(CLAUSES_MAX));
        within(self.clauses, CLAUSES_MAX, "clauses")
    }

    /// The position of a field in the schema. If `kind` is given, the field must be of that kind.
    fn field(&self, name: &[u8], kind: Option<&str>) -> Parsed<usize> {
        self.meter.add(4 * self.schema.fields.len());
        let unknown = || error(format_args!("Unknown field {}; FT.INFO lists the fields", quoted(name)));
        let at = self.schema.position(name).ok_or_else(unknown)?;
        let (field, name) = (&self.schema.fields[at], quoted(name));
        match kind {
            _ if self.is_legacy && field.has("NOINDEX") => {
                Err(error(format_args!("the field {name} has NOINDEX, and cannot be searched")))
            }
            Some(kind) if kind != field.kind.name() => Err(error(format_args!(
                "this clause needs a {kind} field, but {name} is {}",
                field.kind.name()
            ))),
            _ => Ok(at),
        }
    }

    /// The named `TEXT` fields that are also in `scope`, which is sorted.
    fn text_fields(&self, names: &[impl AsRef<[u8]>], scope: &[usize]) -> Parsed<Vec<usize>> {
        if self.schema.has("NOFIELDS") && !self.is_legacy {
            return Err(error(
                "the index has NOFIELDS, so a query cannot name a TEXT field; create it without that option",
            ));
        }
        let fields = names.iter().map(|name| self.field(name.as_ref(), Some("TEXT")));
        if self.is_legacy {
            return fields.collect();
        }
        let fields: SortedSet<usize> = fields.collect::<Parsed<_>>()?;
        Ok(fields.into_iter().filter(|field| scope.binary_search(field).is_ok()).collect())
    }

    /// A clause on a `NOINDEX` field matches nothing.
    fn if_indexed(&self, field: usize, node: Node) -> Node {
        if self.schema.fields[field].has("NOINDEX") { NOTHING } else { node }
    }

    /// Refuses an ambiguous query without `DIALECT 2`. Dialect 1, which Redis assumes by default, gives
    /// operators another precedence.
    fn require_dialect_2(&self, is_ambiguous: bool) -> Parsed<()> {
        if is_ambiguous && !self.options.is_dialect_2 {
            return Err(error("this query means something else in dialect 1; add DIALECT 2, or parentheses"));
        }
        Ok(())
    }
}

/// Operators.
impl Parser<'_> {
    /// Parses alternatives that are separated by `|`, with the quirks of Redis's grammar that the comments
    /// below describe.
    fn union(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        let (mut clauses, mut has_intersection) = (Vec::new(), false);
        let names_before = self.field_names;
        let mut narrowed: Option<Vec<usize>> = None;
        while clauses.is_empty() || self.take("|") {
            let scope = Scope { fields: narrowed.as_deref().unwrap_or(scope.fields), ..scope };
            // In Redis, a field clause after three or more alternatives that name no field is intersected
            // with all of them.
            let ends_at_field = !self.is_legacy && 2 <= clauses.len() && self.field_names == names_before;
            let mut operands = self.intersection(scope, ends_at_field)?;
            if self.peek() == Some(b'@') {
                self.require_dialect_2(has_intersection || 1 < operands.len())?;
                clauses.push(join(operands, Node::And));
                operands = vec![join(std::mem::take(&mut clauses), Node::Or)];
                operands.extend(self.intersection(scope, false)?);
            }
            // In dialect 1 the fields of a clause also cover the alternatives that follow it.
            let fields_carry_over = !self.is_legacy && !self.options.is_dialect_2;
            if let Some((_, fields)) =
                self.last_fields.take_if(|(end, _)| fields_carry_over && *end == self.rest.len())
            {
                narrowed = Some(fields);
            }
            has_intersection |= 1 < operands.len();
            clauses.push(join(operands, Node::And));
        }
        self.require_dialect_2(has_intersection && 1 < clauses.len())?;
        Ok(join(clauses, Node::Or))
    }

    /// Parses adjacent clauses. With `ends_at_field`, it stops before the first field clause that follows
    /// clauses without a field.
    fn intersection(&mut self, scope: Scope<'_>, ends_at_field: bool) -> Parsed<Vec<Clause>> {
        let (mut clauses, names_before) = (Vec::new(), self.field_names);
        loop {
            while self.is_legacy && !clauses.is_empty() && self.take_adjacent("'") {}
            if matches!(self.peek_clause(), None | Some(b')' | b'|' | b'=')) {
                return if clauses.is_empty() { Err(self.expected("a clause")) } else { Ok(clauses) };
            }
            if ends_at_field
                && !clauses.is_empty()
                && self.field_names == names_before
                && self.peek() == Some(b'@')
            {
                return Ok(clauses);
            }
            clauses.push(self.unary(scope)?);
        }
    }

    fn unary(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        self.depth += 1;
        within(self.depth, DEPTH_MAX, "levels of nesting")?;
        self.count_clauses(1)?;
        let clause = if let Some(sign @ (b'-' | b'~')) = self.peek()
            && !self.is_at_number()
        {
            self.rest = &self.rest[1..];
            let Clause { node, is_stopword } = self.operand(scope)?;
            let next = self.peek();
            // In dialect 1 the operator covers everything that follows, up to the next operator that binds no
            // tighter.
            let matched = if let Node::Text { node, .. } = &node { node } else { &node };
            let is_ambiguous = matches!(matched, Node::Stem { .. } | Node::Phrase { .. })
                || (!self.is_legacy && (self.is_at_number() || (next != Some(sign) && next != Some(b'~'))));
            self.require_dialect_2(is_ambiguous && !matches!(next, None | Some(b')' | b'=')))?;
            self.has_boost |= sign == b'~';
            let node = if self.is_old_index { node } else { node.without_weight() };
            let operator = if sign == b'-' { Node::Not } else { Node::Optional };
            Clause { node: operator(Box::new(node)), is_stopword }
        } else {
            let Clause { node, is_stopword } = self.primary(scope)?;
            // An apostrophe directly after a word opens no quote.
            while !self.is_legacy && self.take_adjacent("'") {}
            Clause { node: self.attributes(node)?, is_stopword }
        };
        self.depth -= 1;
        Ok(clause)
    }

    /// Parses the operand of `-`, `~` or `@field:`.
    fn operand(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        let mut clauses = vec![self.unary(scope)?];
        while !self.is_legacy
            && self.peek_clause().is_some()
            && self.options.is_dialect_2
            && binds_tightly(self.rest)
        {
            clauses.push(self.unary(scope)?);
        }
        Ok(join(clauses, Node::And))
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
            let field = self.field(&name, None)?;
            Ok(self.if_indexed(field, Node::Missing { field }).into())
        } else if self.peek() != Some(b'@') {
            self.text_clause(scope)
        } else if scope.is_named {
            Err(self.expected("a word, because this clause already has a field"))
        } else {
            self.field_clause(scope)
        }
    }

    fn field_clause(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        self.expect("@")?;
        let mut names = vec![self.name("a field")?];
        self.field_names += 1;
        while self.take_adjacent("|") {
            names.push(self.name("a field")?);
            if !self.is_legacy {
                self.field_names += 1;
                within(self.field_names, CLAUSES_MAX, "names in lists of fields")?;
            }
        }
        if names.len() == 1 && self.peek() != Some(b':') {
            return self.comparison(&names[0]).map(Clause::from);
        }
        self.expect(":")?;
        if names.len() == 1 && self.take("{") {
            return self.tag_list(self.field(&names[0], Some("TAG"))?).map(Clause::from);
        }
        if names.len() == 1 && self.take("[") {
            let node = if self.take("VECTOR_RANGE") { self.near(&names[0]) } else { self.range(&names[0]) }?;
            self.expect("]")?;
            return Ok(node.into());
        }
        let fields = self.text_fields(&names, scope.fields)?;
        let is_enclosed = self.peek() == Some(b'(');
        let mut clause = self.operand(Scope { fields: &fields, is_named: true })?;
        // Keep a bare stop word after a field, although Redis drops it. LangGraph deletes the results of
        // `@prefix:will @key:{k}`, and without the first clause that would find the key in every namespace.
        clause.is_stopword &= is_enclosed && !self.is_old_index;
        let is_followed = self.peek().is_some_and(|byte| is_word_byte(byte) || b"|\"".contains(&byte));
        self.require_dialect_2(is_followed && !is_enclosed)?;
        self.last_fields = Some((self.rest.len(), fields));
        Ok(clause)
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
                (b"YIELD_DISTANCE_AS", Node::Near { probe }) => self.name_probe(*probe, value)?,
                (b"EPSILON", Node::Near { probe }) => {
                    self.query.probes[*probe].epsilon = Some(parse_factor("$EPSILON", &value)?)
                }
                _ => {
                    let known = "$WEIGHT, or after a vector range $YIELD_DISTANCE_AS and $EPSILON";
                    return Err(unsupported("the attribute", &name, known));
                }
            }
        }
        self.has_boost |= weight.is_some();
        Ok(match (weight, node) {
            (Some(weight), node) if !self.is_legacy => node.with_weight(weight),
            (Some(weight), node) => Node::Weighted(weight, Box::new(node)),
            (None, node) => node,
        })
    }
}

/// Words and tags.
impl Parser<'_> {
    fn text_clause(&mut self, scope: Scope<'_>) -> Parsed<Clause> {
        if let Some(text) = self.wildcard_text()? {
            let text = lowercase(text);
            return self.pattern(scope, Pattern::wildcard(&text), text.len());
        }
        self.require_dialect_2(!self.is_legacy && self.rest.starts_with(b"'"))?;
        if let Some(text) = self.quoted_text()? {
            if self.is_legacy {
                return self.phrase(scope, words(text).collect()).map(Clause::from);
            }
            if self.take_adjacent("*") {
                return self.pattern(scope, Pattern::Prefix(lowercase(&unescape(text, false))), text.len());
            }
            return self.quoted_phrase(scope, text).map(Clause::from);
        }
        let distance = (0..3).take_while(|_| self.take_adjacent("%")).count();
        let is_suffix = distance == 0 && self.take_adjacent("*");
        let begins_term =
            |byte: &u8| is_word_byte(*byte) || *byte == b'$' || (!self.is_legacy && b"'\"".contains(byte));
        if is_suffix && !self.rest.first().is_some_and(begins_term) && !self.is_at_number() {
            return if scope.is_named {
                self.pattern(scope, Pattern::Prefix(Vec::new()), 0)
            } else {
                Ok(Node::All.into())
            };
        }
        let is_parameter = self.peek() == Some(b'$');
        let word = lowercase(&self.term()?);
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
            (false, false) => self.word(scope, word, is_parameter),
            (_, true) if self.rest.first().is_some_and(|byte| is_word_byte(*byte)) => {
                Err(self.expected("'*' only at the ends of a word; use w'...'"))
            }
            (is_suffix, is_prefix) => self.pattern(scope, affix(word, is_suffix, is_prefix)?, len),
        }
    }

    /// Builds the union of one node for each field in scope. Each node counts as `bytes` against the limit.
    fn in_each(
        &mut self,
        scope: Scope<'_>,
        bytes: usize,
        terms: Terms,
        node: impl Fn(usize) -> Node,
    ) -> Parsed<Node> {
        self.count_clauses(scope.fields.len().saturating_sub(1))?;
        self.count_bytes(scope.fields.len() * bytes)?;
        self.query.is_scored = true;
        let node = one_or(scope.fields.iter().map(|field| node(*field)).collect(), Node::Or);
        if self.query.scores_per_field || scope.fields.is_empty() {
            return Ok(node);
        }
        Ok(Node::Text { node: Box::new(node), fields: scope.fields.to_vec(), terms: Box::new(terms) })
    }

    /// Whether the stop words of documents are invisible, as in Redis.
    fn hides_stopwords(&self, scope: Scope<'_>) -> bool {
        !(self.is_legacy || scope.is_named)
    }

    /// Builds the clause for one word: a search for its stem in each field, or for the exact word under
    /// `VERBATIM`. `is_parameter` says that the word came from `PARAMS`.
    fn word(&mut self, scope: Scope<'_>, word: Vec<u8>, is_parameter: bool) -> Parsed<Clause> {
        let (schema, is_legacy) = (self.schema, self.is_legacy);
        let is_in_stopword_list = schema.is_stopword(&word);
        let is_stopword =
            is_in_stopword_list && !self.options.keeps_stopwords && (is_legacy || !is_parameter);
        let node = if is_in_stopword_list && self.hides_stopwords(scope) {
            Ok(NOTHING)
        } else if self.options.is_verbatim || (word.is_empty() && !self.is_old_index) {
            self.phrase(scope, vec![word])
        } else {
            let terms = match scope.fields.iter().find_map(|field| schema.stemming(*field)) {
                None => Terms::Exact(vec![word.clone()]),
                stemming => Terms::Stemmed {
                    word: Word { text: word.clone(), stem: query_stem(stemming, &word) },
                    weight: 1.0,
                },
            };
            self.in_each(scope, word.len(), terms, |field| {
                let mut stems =
                    vec![stem(schema.stemming(field), &word), query_stem(schema.stemming(field), &word)];
                stems.dedup();
                let node = |stem: Vec<u8>| Node::Stem {
                    field,
                    skips_stopword: !is_legacy && !is_in_stopword_list && schema.is_stopword(&stem),
                    stem,
                };
                one_or(stems.into_iter().map(node).collect(), Node::Or)
            })
        };
        Ok(Clause { node: node?, is_stopword })
    }

    /// Dialect 1 drops the stop words after the first two words of a phrase or a tag. Redis refuses an earlier one.
    fn drops_stopwords(&self, words: &[impl AsRef<[u8]>]) -> bool {
        !(self.is_old_index || self.options.is_dialect_2 || self.options.keeps_stopwords)
            && words.iter().position(|word| self.schema.is_stopword(word.as_ref())).is_some_and(|at| 2 <= at)
    }

    fn quoted_phrase(&mut self, scope: Scope<'_>, text: &[u8]) -> Parsed<Node> {
        let mut texts: Vec<_> = words(&escape_dollars(text)).take(CLAUSES_MAX + 1).collect();
        if texts.len() <= CLAUSES_MAX && self.drops_stopwords(&texts) {
            texts.retain(|word| !self.schema.is_stopword(word));
        }
        // In Redis, a phrase with a stop word or a control character matches nothing, because Redis looks
        // these up but never indexes them.
        let Options { is_dialect_2, keeps_stopwords, .. } = *self.options;
        let has_stopword =
            (is_dialect_2 || keeps_stopwords) && texts.iter().any(|word| self.schema.is_stopword(word));
        let has_control = is_dialect_2 && text.iter().any(is_control);
        let node = self.phrase(scope, texts)?;
        Ok(if !self.is_old_index && ((has_stopword && !scope.is_named) || has_control) {
            NOTHING
        } else {
            node
        })
    }

    fn phrase(&mut self, scope: Scope<'_>, mut texts: Vec<Vec<u8>>) -> Parsed<Node> {
        if 1 < texts.len() && self.schema.has("NOOFFSETS") && !self.is_legacy {
            return Err(error(
                "the index has NOOFFSETS, so it cannot match a phrase; create it without that option",
            ));
        }
        if texts.is_empty() {
            texts.push(Vec::new());
        }
        self.count_clauses((texts.len() - 1) * scope.fields.len())?;
        let schema = self.schema;
        let mut fields = scope.fields.to_vec();
        let indexes_empty = |field: &usize| schema.fields[*field].has("INDEXEMPTY");
        // Search for the empty value only in fields with `INDEXEMPTY`. If the clause names only fields
        // without it, Redis refuses the clause, so all of those fields can be searched here.
        if texts[0].is_empty() && !self.is_old_index && (!scope.is_named || fields.iter().any(indexes_empty))
        {
            fields.retain(indexes_empty);
        }
        let scope = Scope { fields: &fields, ..scope };
        let skips_stopwords = !self.is_legacy && !texts.iter().any(|text| schema.is_stopword(text));
        let word =
            |field, text: &Vec<u8>| Word { text: text.clone(), stem: stem(schema.stemming(field), text) };
        self.in_each(scope, texts.iter().map(Vec::len).sum(), Terms::Exact(texts.clone()), |field| {
            Node::Phrase {
                field,
                words: texts.iter().map(|text| word(field, text)).collect(),
                skips_stopwords,
            }
        })
    }

    fn pattern(&mut self, scope: Scope<'_>, pattern: Pattern, bytes: usize) -> Parsed<Clause> {
        self.count_pattern()?;
        let skips_stopwords = match &pattern {
            Pattern::Prefix(word) if word.is_empty() && scope.is_named => false,
            Pattern::Prefix(word) | Pattern::Suffix(word) if self.schema.is_stopword(word) => {
                self.hides_stopwords(scope)
            }
            _ => !self.is_legacy,
        };
        let node = |field| Node::Pattern { field, pattern: pattern.clone(), skips_stopwords };
        self.in_each(scope, bytes, Terms::Pattern(pattern.clone()), node).map(Clause::from)
    }

    fn tag_list(&mut self, field: usize) -> Parsed<Node> {
        let (mut tags, mut nodes) = (Vec::new(), Vec::new());
        loop {
            match self.tag(field)? {
                Tag::Exact(tag) => tags.push(tag),
                Tag::Pattern(pattern) => {
                    self.count_pattern()?;
                    nodes.push(Node::Pattern { field, pattern, skips_stopwords: false });
                }
            }
            self.tags += 1;
            within(self.tags, TAGS_MAX, "tags")?;
            if !self.take("|") {
                break;
            }
        }
        self.expect("}")?;
        // Dialect 1 reads a word after `} |` as one more tag.
        let next =
            self.rest.trim_ascii_start().strip_prefix(b"|").and_then(|rest| rest.trim_ascii_start().first());
        self.require_dialect_2(
            !self.is_legacy && next.is_some_and(|byte| is_word_byte(*byte) || *byte == b'*'),
        )?;
        tags.arrange();
        nodes.extend((!tags.is_empty()).then_some(Node::Tags { field, tags }));
        Ok(self.if_indexed(field, one_or(nodes, Node::Or)))
    }

    fn tag(&mut self, field: usize) -> Parsed<Tag> {
        let (field, is_legacy) = (&self.schema.fields[field], self.is_legacy);
        let normalize = |tag: &[u8]| match field.has("CASESENSITIVE") {
            _ if is_legacy => field.normalize_tag(tag.trim_ascii()),
            true => tag.to_vec(),
            false => lowercase(tag),
        };
        if let Some(text) = self.wildcard_text()? {
            return Ok(Tag::Pattern(Pattern::wildcard(&normalize(text))));
        }
        let is_suffix = self.take("*");
        let is_bare = (is_suffix && is_legacy) || !matches!(self.peek(), Some(b'$' | b'"' | b'\''));
        let tag = normalize(&if is_bare {
            self.bare_tag(is_suffix)?
        } else if self.take("$") {
            self.term_parameter()?
        } else {
            unescape(self.quoted_text()?.unwrap_or_default(), is_legacy)
        });
        match (is_suffix, (is_bare || !is_legacy) && self.take("*")) {
            (false, false) => Ok(Tag::Exact(tag)),
            (is_suffix, is_prefix) => affix(tag, is_suffix, is_prefix).map(Tag::Pattern),
        }
    }

    /// Reads a tag without quotes.
    fn bare_tag(&mut self, may_be_empty: bool) -> Parsed<Vec<u8>> {
        let len = self.length_before(b"*|{}").filter(|len| 0 < *len || may_be_empty);
        let (text, rest) = self.rest.split_at(len.ok_or_else(|| self.expected("a tag and '}'"))?);
        let tag = if self.is_legacy { Ok(unescape(text, true)) } else { bare_tag(text) };
        let tag = tag.map_err(|byte| {
            self.expected(&format!("a backslash before {}, or quotes around the tag", quoted(&[byte])))
        })?;
        self.rest = rest;
        if !self.options.is_dialect_2 && text.contains(&b' ') && !text.contains(&b'\\') {
            self.require_dialect_2(self.drops_stopwords(&words(text).take(CLAUSES_MAX).collect::<Vec<_>>()))?;
        }
        Ok(tag)
    }
}

enum Tag {
    Exact(Vec<u8>),
    Pattern(Pattern),
}

/// The pattern for a word with `*` before it (`is_suffix`), after it (`is_prefix`), or both.
fn affix(text: Vec<u8>, is_suffix: bool, is_prefix: bool) -> Parsed<Pattern> {
    match (is_suffix, is_prefix) {
        (true, true) => {
            within(text.len(), PATTERN_BYTES_MAX, "bytes in a pattern").map(|()| Pattern::Infix(text))
        }
        (true, false) => Ok(Pattern::Suffix(text)),
        (false, _) => Ok(Pattern::Prefix(text)),
    }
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
        let node = self.if_indexed(field, Node::Numeric { field, range });
        Ok(if operator == "!=" { Node::Not(Box::new(node)) } else { node })
    }

    fn range(&mut self, name: &[u8]) -> Parsed<Node> {
        if let Some(field) =
            self.schema.position(name).filter(|at| matches!(self.schema.fields[*at].kind, FieldKind::Geo))
        {
            let (center, radius) =
                (geo::checked([self.number()?, self.number()?]).map_err(error)?, self.number()?);
            if radius <= 0.0 {
                return Err(error("the radius must be above 0"));
            }
            let radius = radius * choose("the unit", self.value("a unit")?, geo::UNITS)?.1;
            return Ok(self.if_indexed(field, Node::Geo { field, center, radius }));
        }
        let field = self.field(name, Some("NUMERIC"))?;
        let bound = |parser: &mut Self| {
            let bound = if parser.take("(") { Excluded } else { Included };
            parser.number().map(bound)
        };
        let min = bound(self)?;
        self.take(",");
        let max = if self.peek() == Some(b']') && matches!(min, Included(_)) { min } else { bound(self)? };
        Ok(self.if_indexed(field, Node::Numeric { field, range: (min, max) }))
    }

    /// Parses the rest of a `VECTOR_RANGE` clause on the field `name`.
    fn near(&mut self, name: &[u8]) -> Parsed<Node> {
        let radius = self.number()?;
        let probe = self.probe(name, radius)?;
        // Only an inner product gives negative distances.
        let is_possible = 0.0 <= radius || self.vector_options(probe).metric.1 == Metric::InnerProduct;
        self.require(is_possible, &format!("negative radius ({radius}) in VECTOR_RANGE; use 0 or more"))?;
        Ok(Node::Near { probe })
    }

    /// Fails with `text` unless `holds` is true. The rules of level 3 skip such checks.
    fn require(&self, holds: bool, text: &str) -> Parsed<()> {
        if holds || self.is_legacy { Ok(()) } else { Err(error(text)) }
    }

    fn vector_options(&self, probe: usize) -> VectorOptions {
        let FieldKind::Vector(options) = self.schema.fields[self.query.probes[probe].field].kind else {
            unreachable!("its kind is VECTOR")
        };
        options
    }

    /// Reads `$vector`, and returns the index of the new probe.
    fn probe(&mut self, name: &[u8], radius: f64) -> Parsed<usize> {
        let (field, probe) = (self.field(name, Some("VECTOR"))?, self.query.probes.len());
        self.require(
            !self.schema.fields[field].has("NOINDEX"),
            "a vector field with NOINDEX cannot be searched",
        )?;
        let (vector, target) = Default::default();
        self.query.probes.push(Probe { field, vector, target, epsilon: None, name: None, radius });
        if !self.vector_options(probe).is_double {
            self.query.probes[probe].radius = (radius as f32).into();
        }
        self.expect("$")?;
        let options = self.vector_options(probe);
        let vector = options
            .decode(self.parameter()?)
            .map_err(|cause| error(format_args!("in the query, {cause}")))?;
        self.query.probes[probe].target =
            Quantizer::new(options.metric.1, options.dimensions).target(vector.to_doubles());
        self.query.probes[probe].vector = vector;
        within(self.query.probes.len(), PROBES_MAX, "vectors")?;
        Ok(probe)
    }

    /// Sets the name under which replies show a probe's distance.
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
        let probe = self.probe(&field, f64::INFINITY)?;
        let mut ef_runtime = self.vector_options(probe).ef_runtime;
        let (mut options, is_vamana) = (Vec::new(), self.vector_options(probe).vamana.is_some());
        while !self.take("]") {
            let name = self.name("an option or ']'")?.to_ascii_uppercase();
            options.push((name, self.value("the option's value")?.to_vec()));
        }
        options.extend(self.attribute_list()?);
        let mut distance_name = [&b"__"[..], &field, b"_score"].concat();
        let (mut seen_options, mut is_exhaustive) = (SortedSet::new(), false);
        for (name, value) in options {
            let is_first =
                seen_options.insert(if name == b"YIELD_DISTANCE_AS" { b"AS".to_vec() } else { name.clone() });
            self.require(is_first, &format!("the KNN option {} is given twice", quoted(&name)))?;
            match &name[..] {
                b"AS" | b"YIELD_DISTANCE_AS" => distance_name = value,
                b"EF_RUNTIME" => ef_runtime = parse_count("EF_RUNTIME", &value, 1, 1 << 20)?,
                b"HYBRID_POLICY" | b"BATCH_SIZE" if self.is_legacy => {}
                b"HYBRID_POLICY" => {
                    is_exhaustive =
                        choose("the HYBRID_POLICY", &value, &[("BATCHES", false), ("ADHOC_BF", true)])?.1
                }
                // `BATCH_SIZE` is ignored. It only tunes how Redis reads the graph, and does not change what
                // is asked for.
                b"BATCH_SIZE" => _ = parse_count("BATCH_SIZE", &value, 1, i64::MAX as usize)?,
                b"SEARCH_WINDOW_SIZE" if is_vamana => {
                    ef_runtime = parse_count("SEARCH_WINDOW_SIZE", &value, 1, 1 << 20)?
                }
                b"SEARCH_BUFFER_CAPACITY" if is_vamana => {
                    _ = parse_count("SEARCH_BUFFER_CAPACITY", &value, 1, usize::MAX)?
                }
                b"USE_SEARCH_HISTORY" if is_vamana => {
                    _ = choose("USE_SEARCH_HISTORY", &value, &[("ON", ()), ("OFF", ()), ("AUTO", ())])?
                }
                _ => return Err(unsupported("the KNN option", &name, "AS, EF_RUNTIME")),
            }
        }
        if is_exhaustive {
            ef_runtime = usize::MAX;
        }
        self.query.knn = Some(Knn { probe, k, ef_runtime });
        self.name_probe(probe, distance_name)
    }
}
