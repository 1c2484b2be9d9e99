//! The texts of `FT.EXPLAIN` and `FT.PROFILE`.

use super::arguments::number_text;
use super::evaluate::Evaluator;
use super::partitions::codec::put;
use super::progress::Progress;
use super::query::{Node, Query};
use super::schema::Schema;
use super::text::Pattern;
use std::fmt::Write;
use std::ops::Bound;

/// The query tree shows at most this many items of a list.
const LISTED_MAX: usize = 16;

/// The names and values with which a partition describes a search. `has_counts` adds the counts of a finished
/// search, which depend on the replica.
pub(super) fn figures(evaluator: Evaluator<'_>, progress: &Progress, has_counts: bool) -> Vec<u8> {
    let mut out = Vec::new();
    let mut add = |name: &str, value: &dyn ToString| {
        [name, &value.to_string()].iter().for_each(|it| put(&mut out, it.as_bytes()))
    };
    add("Method", &progress.summary.method);
    add("Documents", &evaluator.index.slots.len());
    add("Candidates", &progress.summary.candidates);
    if has_counts {
        add("Vectors compared", &progress.compared());
        add("Documents tested", &progress.tested);
        add("Records read", &evaluator.records.count.get());
    }
    out
}

/// The clauses of a query, one on each line.
pub(super) fn tree(schema: &Schema, query: &Query) -> String {
    let mut printer = Printer { schema, query, out: String::new(), depth: 0 };
    match query.knn {
        Some(knn) => printer
            .group(&format!("KNN {} @{}", knn.k, printer.name(query.probes[knn.probe].field)), [&query.root]),
        None => printer.node(&query.root),
    }
    printer.out
}

struct Printer<'a> {
    schema: &'a Schema,
    query: &'a Query,
    out: String,
    depth: usize,
}

fn shown(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(64)]).escape_debug().to_string()
}

fn list<'t>(texts: impl ExactSizeIterator<Item = &'t Vec<u8>>, separator: &str) -> String {
    let rest = (LISTED_MAX < texts.len()).then(|| "...".into());
    Vec::from_iter(texts.take(LISTED_MAX).map(|text| shown(text)).chain(rest)).join(separator)
}

impl Printer<'_> {
    fn name(&self, field: usize) -> String {
        shown(&self.schema.fields[field].attribute.name)
    }

    fn line(&mut self, text: &str) {
        _ = writeln!(self.out, "{:1$}{text}", "", 2 * self.depth);
    }

    fn group<'n>(&mut self, title: &str, nodes: impl IntoIterator<Item = &'n Node>) {
        self.line(&format!("{title} {{"));
        self.depth += 1;
        nodes.into_iter().for_each(|node| self.node(node));
        self.depth -= 1;
        self.line("}");
    }

    fn node(&mut self, node: &Node) {
        let bound = |bound: &Bound<f64>, end: &str| match bound {
            Bound::Included(number) => (number_text(*number), "<="),
            Bound::Excluded(number) => (number_text(*number), "<"),
            Bound::Unbounded => (end.into(), "<="),
        };
        let text = match node {
            Node::Text { node, .. } => return self.node(node),
            Node::Or(nodes) if nodes.is_empty() => "<empty>".into(),
            Node::And(nodes) => return self.group("INTERSECT", nodes),
            Node::Or(nodes) => return self.group("UNION", nodes),
            Node::Not(node) => return self.group("NOT", [&**node]),
            Node::Optional(node) => return self.group("OPTIONAL", [&**node]),
            Node::Weighted(weight, node) => {
                return self.group(&format!("WEIGHT {}", number_text(*weight)), [&**node]);
            }
            Node::All => "<WILDCARD>".into(),
            Node::Missing { field } => format!("ISMISSING {{@{}}}", self.name(*field)),
            Node::Numeric { field, range } => {
                let ((low, above), (high, below)) = (bound(&range.0, "-inf"), bound(&range.1, "inf"));
                format!("NUMERIC {{{low} {above} @{} {below} {high}}}", self.name(*field))
            }
            Node::Geo { field, center: [longitude, latitude], radius } => {
                format!(
                    "GEO @{} {{{longitude},{latitude} --> {} m}}",
                    self.name(*field),
                    number_text(*radius)
                )
            }
            Node::Tags { field, tags } => {
                format!("TAG @{} {{{}}}", self.name(*field), list(tags.iter(), " | "))
            }
            Node::Stem { field, stem, .. } => format!("STEM @{} {{{}}}", self.name(*field), shown(stem)),
            Node::Phrase { field, words, .. } => {
                format!("EXACT @{} {{{}}}", self.name(*field), list(words.iter().map(|it| &it.text), " "))
            }
            Node::Pattern { field, pattern, .. } => {
                let (kind, text) = match pattern {
                    Pattern::Prefix(text) => ("PREFIX", shown(text)),
                    Pattern::Suffix(text) => ("SUFFIX", shown(text)),
                    Pattern::Infix(text) => ("INFIX", shown(text)),
                    Pattern::Wildcard(_) => ("WILDCARD", "...".into()),
                    Pattern::Fuzzy(word, _) => ("FUZZY", shown(String::from_iter(word).as_bytes())),
                };
                format!("{kind} @{} {{{text}}}", self.name(*field))
            }
            Node::Near { probe } => {
                let probe = &self.query.probes[*probe];
                format!("VECTOR_RANGE @{} {{{}}}", self.name(probe.field), probe.radius as f32)
            }
        };
        self.line(&text);
    }
}
