//! [`Path`]: a parsed JSONPath, or a legacy path of RedisJSON, which lacks the leading `$`.

use super::ambiguous::AmbiguousName;
use super::level3;
use super::parser::{self, Dialect};
use super::select::{Selection, VISIT_BYTES, count};
use super::value::Json;
use crate::commands::syntax;
use crate::error::{CommandError, Outcome};
use quorate_core::base::level;

pub(crate) const PATH_BYTES_MAX: usize = 1024;
/// The deepest nesting of brackets and parentheses. Each nested filter can descend through the whole
/// document, so this bounds the stack of the evaluation too.
pub(crate) const PATH_DEPTH_MAX: usize = 6;

#[derive(Clone, Debug)]
pub(crate) struct Path {
    /// As the client wrote it.
    pub text: String,
    pub segments: Vec<Segment>,
    pub dialect: Dialect,
    is_legacy: bool,
    /// The names in filters that may be conditions with an unknown operator. Empty in the path of a JSON
    /// command below `level::V6`.
    ambiguous: Vec<AmbiguousName>,
}

#[derive(Clone, Debug)]
pub(crate) struct Segment {
    /// Whether the selectors apply at every depth (`..`).
    pub is_recursive: bool,
    pub selectors: Box<[Selector]>,
}

/// Invariant: its integers have at most 53 bits.
#[derive(Clone, Debug)]
pub(crate) enum Selector {
    Name(String),
    Index(i64),
    Slice { start: Option<i64>, end: Option<i64>, step: i64 },
    Wildcard,
    Filter(Box<Filter>),
}

#[derive(Clone, Debug)]
pub(crate) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Exists(Operand),
    Compare(Operand, Operator, Operand),
}

#[derive(Clone, Debug)]
pub(crate) enum Operand {
    Literal(Json),
    /// A path within a filter. It begins at `$` if it is absolute, and at `@` otherwise. A static query has
    /// only names and indexes.
    Query {
        is_absolute: bool,
        is_static: bool,
        segments: Vec<Segment>,
    },
    Call(Function, Box<Operand>),
    Nothing,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Function {
    Length,
    Count,
    Value,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Operator {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    SubsetOf,
    AnyOf,
    Size,
    Empty,
}

const QUOTE_NAME: &str = r#"Quote each name with spaces or punctuation, as in @["first name"]."#;

impl Path {
    /// A path of a JSON command, with its meaning at this feature level. `$a` is a legacy path to the member `$a`.
    pub fn parse(text: &[u8], level: u64) -> Result<Path, CommandError> {
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..]);
        let mut path = syntax::parse_at(level, QUOTE_NAME, |level| Path::new(text, level, is_legacy))?;
        if level < level::V6 {
            path.ambiguous.clear();
        }
        Ok(path)
    }
    /// Parses a path of a search schema, `RETURN` or `LOAD`. There `$a` means `$.a`.
    pub fn of_attribute(text: &[u8], level: u64) -> Result<Path, CommandError> {
        Path::new(text, level, !text.starts_with(b"$"))
    }

    fn new(text: &[u8], level: u64, is_legacy: bool) -> Result<Path, CommandError> {
        let invalid = |why: &str| {
            let shown = String::from_utf8_lossy(&text[..text.len().min(128)]);
            let refusal = format!("ERR invalid JSON path '{shown}': {why}");
            let is_limit = PATH_BYTES_MAX < text.len() || why == parser::too_deep();
            if is_limit { CommandError::limit(refusal) } else { CommandError::text(refusal) }
        };
        if PATH_BYTES_MAX < text.len() {
            return Err(invalid(&format!("{} bytes exceed the limit of {PATH_BYTES_MAX}", text.len())));
        }
        let text = std::str::from_utf8(text).map_err(|_| invalid("it is not UTF-8"))?;
        let dialect = Dialect::at(level);
        let parsed = match (text, dialect) {
            ("$" | ".", _) => Ok(Default::default()),
            (_, Dialect::Level3) => level3::parse(text),
            (_, Dialect::Redis) => parser::parse(text, dialect, is_legacy),
        };
        let (segments, ambiguous) = parsed.map_err(|why| invalid(&why))?;
        Ok(Path { text: text.into(), segments, dialect, is_legacy, ambiguous })
    }

    /// Refuses a path for an index or a search if its filter may have an unknown operator. Such a path
    /// applies to many documents, so no single document can resolve the ambiguity.
    pub fn check_unambiguous(&self) -> Outcome {
        self.ambiguous
            .iter()
            .find(|name| name.looks_like_condition())
            .map_or(Ok(()), |name| Err(name.refusal()))
    }

    /// Evaluates `segments`, which are this path's segments or a prefix of them, for a JSON command.
    pub(crate) fn select<'a>(
        &self,
        segments: &[Segment],
        root: &'a Json,
        visits: &mut usize,
    ) -> Result<Selection<'a>, CommandError> {
        for name in &self.ambiguous {
            count(visits, name.check_in(root)?)?;
        }
        Ok(Selection::of(segments, self.dialect, root, visits)?)
    }

    /// Returns the values at the path, or `None` once the counter `visits`, which several paths can share,
    /// exceeds its limit.
    pub fn select_counted<'a>(&self, root: &'a Json, visits: &mut usize) -> Option<Vec<&'a Json>> {
        Some(Selection::of(&self.segments, self.dialect, root, visits).ok()?.values().collect())
    }

    /// A legacy path stands for one value, and a JSONPath for a list of values.
    pub(crate) fn is_legacy(&self) -> bool {
        self.is_legacy
    }
    pub(crate) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }
    /// An upper bound of the values that an evaluation visits for each byte of a document, not counting one
    /// visit for each segment. Returns `None` if the path has a filter, or may select a value twice or within
    /// another.
    pub fn visits_per_byte(&self) -> Option<usize> {
        let is_simple = |segment: &Segment| {
            !segment.is_recursive
                && matches!(&*segment.selectors, [only] if !matches!(only, Selector::Filter(_)))
        };
        self.segments.iter().all(is_simple).then(|| 2 + self.text.len() / VISIT_BYTES)
    }
    /// Whether a filter looks at more than the value that it tests.
    pub(super) fn looks_everywhere(&self) -> bool {
        !self.ambiguous.is_empty() || self.segments.iter().any(Segment::has_absolute_query)
    }
    /// Whether it has only names and indexes.
    pub fn is_static(&self) -> bool {
        self.segments.iter().all(Segment::is_static)
    }
}

impl Segment {
    /// Whether it is one name or one index.
    pub fn is_static(&self) -> bool {
        !self.is_recursive && matches!(*self.selectors, [Selector::Name(_) | Selector::Index(_)])
    }
    fn has_absolute_query(&self) -> bool {
        self.selectors.iter().any(|it| matches!(it, Selector::Filter(filter) if filter.has_absolute_query()))
    }
}

impl Filter {
    fn has_absolute_query(&self) -> bool {
        match self {
            Filter::Any(filters) | Filter::All(filters) => filters.iter().any(Filter::has_absolute_query),
            Filter::Not(filter) => filter.has_absolute_query(),
            Filter::Exists(operand) => operand.has_absolute_query(),
            Filter::Compare(left, _, right) => left.has_absolute_query() || right.has_absolute_query(),
        }
    }
}

impl Operand {
    fn has_absolute_query(&self) -> bool {
        match self {
            Operand::Query { is_absolute, segments, .. } => {
                *is_absolute || segments.iter().any(Segment::has_absolute_query)
            }
            Operand::Call(_, argument) => argument.has_absolute_query(),
            Operand::Literal(_) | Operand::Nothing => false,
        }
    }
}
