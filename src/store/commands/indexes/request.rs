//! [`Request`]: the parsed arguments of `FT.SEARCH` or `FT.AGGREGATE`. A *coordinator* is the part of a front end that runs a search across partitions.

use super::aggregate::{Intake, Pipeline, ROWS_MAX, Shape, Step};
use super::arguments::{Arguments, Parsed, choose, error, quoted, unsupported};
use super::cost::Meter;
use super::parser::{self, Options};
use super::partitions::MARKER;
use super::query::{Node, Query};
use super::schema::{FIELDS_MAX, FieldKind, Schema};
use super::score::Scorer;
use crate::commands::syntax;
use crate::commands::views::json::Path;
use crate::error::CommandError;
use quorate_core::base::level;
use quorate_core::base::{Arrange, SortedSet};
use quorate_resp::Op;
use quorate_resp::batch::Args;

/// The most results of a search, including those that `LIMIT` skips.
pub(crate) const RESULTS_MAX: usize = 1_000_000;
const PARAMETERS_MAX: usize = 65_536;
const SCORERS: &[&str] = &[
    "BM25STD",
    "BM25STD.NORM",
    "BM25STD.TANH",
    "BM25",
    "TFIDF",
    "TFIDF.DOCNORM",
    "DISMAX",
    "DOCSCORE",
    "HAMMING",
];

/// A marker that a coordinator puts before the query to ask for [`Request::with_level_3_steps`]. It is not a
/// valid query.
pub(super) const LEVEL_3_STEPS: &[u8] = b"\xff\0level 3";

pub(super) struct Request {
    pub query: Query,
    pub order: Order,
    pub output: Output,
    /// If set, an aggregation takes only this many of its first matches. A coordinator asks for that, for a
    /// cursor or for `FT.HYBRID`.
    pub window: Option<usize>,
    /// Whether the search skips to `Query::after` in the order of the keys. Its total then includes the
    /// skipped matches.
    pub seeks: bool,
}

/// The kinds of windows, which select the matches that a coordinator wants from an aggregation. It sends
/// `MARKER`, one of these kinds, the number of matches, and the kind's further arguments.
pub(super) mod window {
    /// The next matches in key order, if the steps allow that. The argument is empty for the first page, and
    /// otherwise any byte followed by the last key.
    pub const PAGE: &[u8] = b"page";
    /// The matches with the best scores. `VECTOR` is the nearest matches. The arguments name the three scores
    /// of `FT.HYBRID`.
    pub const TEXT: &[u8] = b"text";
    pub const VECTOR: &[u8] = b"vector";
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    Key,
    /// By the length of the text, for scores that depend only on that length. Unlike the scores themselves,
    /// the length is not affected by other documents.
    Length,
    Score,
    Distance {
        probe: usize,
        is_descending: bool,
    },
    Field {
        field: usize,
        is_descending: bool,
        ignores_case: bool,
    },
}

pub(super) enum Output {
    Page(Page),
    Pipeline(Pipeline),
}

/// The part of the results that `FT.SEARCH` returns, and what it shows of each.
pub(super) struct Page {
    pub offset: usize,
    pub count: usize,
    pub has_scores: bool,
    pub has_content: bool,
    pub columns: Vec<Column>,
    /// Whether the whole document follows the columns.
    pub loads_all: bool,
}

/// A value of a reply.
pub(super) struct Column {
    pub name: Vec<u8>,
    pub origin: Origin,
}

/// Where a value comes from.
pub(super) enum Origin {
    Key,
    Score,
    /// The distance to the query vector with this index.
    Distance(usize),
    /// A field of the schema, as the document has it.
    Field(usize),
    /// A `SORTABLE` field that was not loaded: its first value, in the form in which it is sorted.
    SortKey(usize),
    /// A field of a hash, or a JSONPath, that the schema lacks.
    Other(Vec<u8>, Option<Path>),
    /// Computed by a step of an aggregation.
    Stage,
}

impl Request {
    /// `args` follow the index's name.
    pub fn parse(op: Op, args: Args<'_>, schema: &Schema, level: u64, meter: &Meter) -> Parsed<Request> {
        let mut rest = args.clone();
        if op == Op::FtAggregate && syntax::accepts_level_3(level) && rest.next() == Some(LEVEL_3_STEPS) {
            return Request::with_level_3_steps(rest, schema, meter);
        }
        let cure = r#"The manual's page on search shows the current form under "Older syntax"."#;
        let request = syntax::parse_at(level, cure, |level| {
            Request::parse_by(op, args.clone(), schema, [level; 2], meter)
        })?;
        let check = |origin: &Origin| match origin {
            Origin::Other(_, Some(path)) if level::V6 <= level => path.check_unambiguous(),
            _ => Ok(()),
        };
        match &request.output {
            Output::Page(page) => page.columns.iter().try_for_each(|column| check(&column.origin))?,
            Output::Pipeline(pipeline) => pipeline.origins().try_for_each(check)?,
        }
        Ok(request)
    }

    /// Parses an aggregation with its steps under the rules of feature level 3. It is for steps that have
    /// failed on the values of the matches, as in arithmetic on a null, which level 3 may accept. The query
    /// keeps the rules of level 4, so the matches are the same.
    pub fn with_level_3_steps(args: Args<'_>, schema: &Schema, meter: &Meter) -> Parsed<Request> {
        Request::parse_by(Op::FtAggregate, args, schema, [level::V4, level::V3], meter)
    }

    /// Parses the query by the rules of feature level `level`, and an aggregation's steps by those of
    /// `steps_level`.
    fn parse_by(
        op: Op,
        args: Args<'_>,
        schema: &Schema,
        [level, steps_level]: [u64; 2],
        meter: &Meter,
    ) -> Parsed<Request> {
        // Any argument may be looked up among the fields.
        meter.add(args.clone().map(|arg| 200 + 4 * schema.fields.len() + 16 * arg.len()).sum());
        let mut args = Arguments(args);
        let (text, mut options) = (args.value("the index's name")?, Options { level, ..Options::default() });
        if op == Op::FtSearch {
            return parse_search(text, args, options, schema, meter);
        }
        let (mut steps, mut requested_window) = (Vec::new(), None);
        while let Some((keyword, sent)) = args.keyword() {
            if sent == MARKER && level::V4 <= steps_level {
                requested_window = Some((
                    args.value("a window")?,
                    args.count("WINDOW", 0, ROWS_MAX)?,
                    args.list("a window", 3)?,
                ));
            } else if !parse_option(&keyword, &mut args, &mut options, schema)? {
                steps.push(Step::parse(&keyword, sent, &mut args, steps_level)?);
            }
        }
        let mut query = parser::parse(text, schema, &options, meter)?;
        let shows_scores = steps.iter().any(|step| matches!(step, Step::AddScores))
            || matches!(requested_window, Some((window::TEXT, ..)));
        query.scorer = scorer(&options, &query, shows_scores)?;
        query.level = steps_level;
        let is_by_row = query.knn.is_none()
            && !steps
                .iter()
                .any(|it| matches!(it, Step::Group { .. } | Step::Sort { .. } | Step::Limit { .. }));
        let (order, window) = match requested_window {
            Some((window::PAGE, count, position)) if is_by_row => {
                query.after = position.first().and_then(|it| it.get(1..)).map(Vec::from);
                (Order::Key, Some(count))
            }
            Some((kind @ (window::TEXT | window::VECTOR), count, names)) => {
                query.probes.iter_mut().for_each(|probe| probe.name = None);
                steps.insert(0, Step::Given(names));
                let probe = query.probes.len().checked_sub(1).filter(|_| kind == window::VECTOR);
                (
                    probe.map_or(Order::Score, |probe| Order::Distance { probe, is_descending: false }),
                    Some(count),
                )
            }
            _ => (default_order(&query), None),
        };
        let output = Output::Pipeline(Pipeline::new(steps, schema, &query)?);
        Ok(Request { order, query, output, window, seeks: false })
    }

    /// Applies the rules of feature level 6 to an aggregation, which then takes any number of matches.
    pub fn uncap(&mut self, schema: &Schema) {
        match &mut self.output {
            Output::Pipeline(_) if self.window.is_some() => self.seeks = self.query.after.is_some(),
            Output::Pipeline(pipeline) if self.query.knn.is_none() => {
                self.order = pipeline.uncap(self.order, schema)
            }
            _ => {}
        }
    }

    /// The pipeline and its shape, if the request is an aggregation that streams.
    pub fn streamed(&self) -> Option<(&Pipeline, &Shape)> {
        match &self.output {
            Output::Pipeline(pipeline @ Pipeline { intake: Intake::Stream(shape), .. }) => {
                Some((pipeline, shape))
            }
            _ => None,
        }
    }

    /// Whether scores show in the reply, or in its order.
    pub fn needs_scores(&self) -> bool {
        let shows = match &self.output {
            Output::Page(page) => page.has_scores,
            Output::Pipeline(pipeline) => pipeline.has_scores(),
        };
        match self.streamed() {
            Some((_, shape)) => shows || shape.orders_by_score(),
            None => 0 < self.wanted() && (shows || self.order == Order::Score),
        }
    }

    /// Whether the reply has values of single documents.
    pub fn has_content(&self) -> bool {
        match &self.output {
            Output::Page(page) => page.has_content,
            Output::Pipeline(pipeline) => !pipeline.is_grouped,
        }
    }

    /// Whether the search finds the nearest vectors, and then orders them by something else.
    pub fn ranks_twice(&self) -> bool {
        self.query
            .knn
            .is_some_and(|knn| self.order != Order::Distance { probe: knn.probe, is_descending: false })
    }

    /// How many of the best matches the reply needs.
    pub fn wanted(&self) -> usize {
        match (self.query.knn, &self.output) {
            (Some(knn), _) => knn.k,
            (None, Output::Page(page)) if page.count == 0 => 0,
            (None, Output::Page(page)) => page.offset + page.count,
            (None, Output::Pipeline(pipeline)) => match pipeline.intake {
                Intake::Capped => self.window.unwrap_or(ROWS_MAX),
                Intake::Best(count) => count,
                Intake::Stream(_) => 0,
            },
        }
    }
}

/// Chooses the scorer. redis-py names `TFIDF` in every aggregation, so an unsupported scorer is refused only
/// where scores affect the reply.
fn scorer(options: &Options<'_>, query: &Query, uses_scores: bool) -> Parsed<Scorer> {
    let names = if query.scores_per_field { &Scorer::NAMES[..1] } else { Scorer::NAMES };
    let is_unknown = |name: &[u8]| {
        level::V4 <= options.level && SCORERS.iter().all(|known| !name.eq_ignore_ascii_case(known.as_bytes()))
    };
    match options.scorer.filter(|name| uses_scores || is_unknown(name)) {
        Some(scorer) => choose("the SCORER", scorer, names).map(|it| it.1),
        None => Ok(Scorer::Standard),
    }
}

fn default_order(query: &Query) -> Order {
    let order = if query.is_scored { Order::Score } else { Order::Key };
    query.knn.map_or(order, |knn| Order::Distance { probe: knn.probe, is_descending: false })
}

/// The order of `FT.SEARCH` for a query without words. It is the cheapest order that ranks the matches as
/// their scores would.
fn filter_order(query: &Query, schema: &Schema, shows_scores: bool) -> Order {
    let has_text = schema.fields.iter().any(|field| field.is_searched_text());
    match query.root.uniform_clauses() {
        _ if query.scores_per_field || schema.score == 0.0 => default_order(query),
        Some(_) if query.knn.is_some() && matches!(query.root, Node::All) => default_order(query),
        Some(0) => default_order(query),
        Some(_) if query.knn.is_none() => Order::Length,
        _ if shows_scores || has_text => Order::Score,
        _ => default_order(query),
    }
}

/// Parses an option that both commands have. Returns false if `keyword` is not one.
fn parse_option<'a>(
    keyword: &[u8],
    args: &mut Arguments<'a>,
    options: &mut Options<'a>,
    schema: &Schema,
) -> Parsed<bool> {
    match keyword {
        b"VERBATIM" => options.is_verbatim = true,
        b"NOSTOPWORDS" => options.keeps_stopwords = true,
        b"DIALECT" => {
            options.is_dialect_2 = choose("DIALECT", args.value("DIALECT")?, &[("1", false), ("2", true)])?.1
        }
        b"SCORER" => options.scorer = Some(args.value("SCORER")?),
        b"LANGUAGE" => {
            _ = choose("in this index, the LANGUAGE", args.value("LANGUAGE")?, &[schema.language])?
        }
        b"TIMEOUT" => {
            let max = if options.level < level::V4 { u32::MAX as usize } else { i64::MAX as usize };
            options.timeout_ms = args.count("TIMEOUT", 0, max)? as u64;
        }
        b"PARAMS" => {
            for pair in args.list("PARAMS", 2 * PARAMETERS_MAX)?.chunks(2) {
                let &[name, value] = pair else {
                    return Err(error("the count after PARAMS must be even: it counts names and values"));
                };
                if options.parameters.insert(name, value).is_some() {
                    return Err(error(format_args!("Duplicate parameter {}", quoted(name))));
                }
            }
        }
        _ => return Ok(false),
    }
    Ok(true)
}

fn parse_search<'a>(
    text: &[u8],
    mut args: Arguments<'a>,
    mut options: Options<'a>,
    schema: &Schema,
    meter: &Meter,
) -> Parsed<Request> {
    let mut page = Page {
        offset: 0,
        count: 10,
        has_scores: false,
        has_content: true,
        columns: Vec::new(),
        loads_all: true,
    };
    let (mut returned, mut sort) = (None, None);
    while let Some((keyword, sent)) = args.keyword() {
        match &keyword[..] {
            b"NOCONTENT" => page.has_content = false,
            b"WITHSCORES" => page.has_scores = true,
            // The count is always exact.
            b"WITHCOUNT" => {}
            b"RETURN" => returned = Some(args.list("RETURN", 3 * FIELDS_MAX)?),
            b"INFIELDS" => options.fields = Some(args.list("INFIELDS", FIELDS_MAX)?),
            b"SORTBY" => sort = Some((args.value("SORTBY")?, !args.take("ASC") && args.take("DESC"))),
            b"LIMIT" => {
                // Redis has this limit too, so exceeding it is an ordinary error.
                let as_plain_error = |refusal: CommandError| CommandError::text(refusal.to_string());
                page.offset = args.count("the offset of LIMIT", 0, RESULTS_MAX).map_err(as_plain_error)?;
                page.count =
                    args.count("the count of LIMIT", 0, RESULTS_MAX - page.offset).map_err(as_plain_error)?;
            }
            _ if parse_option(&keyword, &mut args, &mut options, schema)? => {}
            _ => {
                let known = "RETURN, SORTBY, LIMIT, PARAMS, DIALECT, NOCONTENT, WITHSCORES, VERBATIM, NOSTOPWORDS, INFIELDS";
                return Err(unsupported("the option", sent, known));
            }
        }
    }
    let mut query = parser::parse(text, schema, &options, meter)?;
    query.scorer = scorer(&options, &query, page.has_scores || query.is_scored)?;
    page.has_content &= returned.as_ref().is_none_or(|names| !names.is_empty());
    page.loads_all = returned.is_none();
    page.columns = match returned {
        Some(names) => Column::list(&names, Op::FtSearch, schema, &query)?,
        None => Column::distances(&query).collect(),
    };
    let order = match sort {
        Some((name, is_descending)) => sort_order(name, is_descending, schema, &query)?,
        None if query.is_scored && !query.is_legacy() => Order::Score,
        None if query.scorer != Scorer::Standard => Order::Score,
        None if matches!(scorer(&options, &query, true), Ok(Scorer::Standard)) => {
            filter_order(&query, schema, page.has_scores)
        }
        None => default_order(&query),
    };
    if !query.is_legacy() {
        page.arrange_columns(order, schema);
    }
    Ok(Request { query, order, output: Output::Page(page), window: None, seeks: false })
}

impl Page {
    /// Redis returns values in the order in which it needed them: the distances, the sort key, and the rest.
    fn arrange_columns(&mut self, order: Order, schema: &Schema) {
        let sorted = if let Order::Field { field, .. } = order { Some(field) } else { None };
        self.columns.extend(sorted.filter(|_| self.loads_all).map(|field| Column::implicit(field, schema)));
        let sorted = sorted.map(|field| &schema.fields[field].attribute.name);
        self.columns.arrange_by_key(|column| match column.origin {
            Origin::Distance(probe) => (0, probe),
            _ => (1, usize::from(Some(&column.name) != sorted)),
        });
    }
}

pub(super) fn without_at(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

/// In the options of `FT.SEARCH` an `@` is part of a name, as in `@timestamp`, unless only the name without it is known.
fn search_name<'a>(name: &'a [u8], schema: &Schema, query: &Query) -> &'a [u8] {
    let is_known = |name| schema.position(name).or(query.probe_named(name)).is_some();
    name.strip_prefix(b"@")
        .filter(|bare| query.is_legacy() || (is_known(bare) && !is_known(name)))
        .unwrap_or(name)
}

fn sort_order(name: &[u8], is_descending: bool, schema: &Schema, query: &Query) -> Parsed<Order> {
    let name = search_name(name, schema, query);
    if let Some(probe) = query.probe_named(name) {
        return Ok(Order::Distance { probe, is_descending });
    }
    let field = schema.position(name).filter(|at| !matches!(schema.fields[*at].kind, FieldKind::Vector(_)));
    let field = field.ok_or_else(|| {
        error(format_args!(
            "Property {} not loaded nor in schema; sort by a TAG, TEXT or NUMERIC field, or a distance",
            quoted(name)
        ))
    })?;
    Ok(Order::Field { field, is_descending, ignores_case: schema.ignores_case(field, query.is_legacy()) })
}

impl Column {
    /// Parses the columns of `RETURN` or `LOAD`: identifiers, each optionally followed by `AS name`. If a
    /// name repeats, the first counts.
    pub fn list(mut words: &[&[u8]], op: Op, schema: &Schema, query: &Query) -> Parsed<Vec<Column>> {
        let (mut columns, mut names) = (Vec::new(), SortedSet::new());
        while let [identifier, rest @ ..] = words {
            let identifier = if op == Op::FtSearch {
                search_name(identifier, schema, query)
            } else {
                without_at(identifier)
            };
            let name;
            (name, words) = match rest {
                [word, name, rest @ ..] if word.eq_ignore_ascii_case(b"AS") => (*name, rest),
                [word] if word.eq_ignore_ascii_case(b"AS") => {
                    return Err(error("AS lacks a name; count it too"));
                }
                _ => (identifier, rest),
            };
            if names.insert(name) {
                columns.push(Column::new(identifier, name, schema, query)?);
            }
        }
        Ok(columns)
    }

    pub fn new(identifier: &[u8], name: &[u8], schema: &Schema, query: &Query) -> Parsed<Column> {
        let origin = match (query.probe_named(identifier), schema.position(identifier)) {
            (Some(probe), _) => Origin::Distance(probe),
            (_, Some(field)) => Origin::Field(field),
            _ if identifier == b"__key" && !query.is_legacy() => Origin::Key,
            _ => {
                let path = (schema.is_json && identifier.starts_with(b"$"))
                    .then(|| Path::of_attribute(identifier, query.level));
                Origin::Other(identifier.to_vec(), path.transpose()?)
            }
        };
        Ok(Column { name: name.to_vec(), origin })
    }

    /// A field that is used without being loaded.
    pub fn implicit(at: usize, schema: &Schema) -> Column {
        let field = &schema.fields[at];
        let origin = if field.has("SORTABLE") && !matches!(field.kind, FieldKind::Geo) {
            Origin::SortKey(at)
        } else {
            Origin::Field(at)
        };
        Column { name: field.attribute.name.clone(), origin }
    }

    /// The distances that the query has named.
    pub fn distances(query: &Query) -> impl Iterator<Item = Column> {
        let probes = query.probes.iter().enumerate();
        probes.filter_map(|(at, probe)| {
            Some(Column { name: probe.name.clone()?, origin: Origin::Distance(at) })
        })
    }
}
