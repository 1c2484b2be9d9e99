//! [`Request`]: the arguments of `FT.SEARCH` or `FT.AGGREGATE`, parsed.

use super::aggregate::{Pipeline, ROWS_MAX, Step};
use super::arguments::{Arguments, Parsed, choose, error, quoted, unsupported};
use super::parser::{self, Options};
use super::query::Query;
use super::schema::{Attribute, FIELDS_MAX, FieldKind, Schema};
use crate::json::Path;
use crate::resp::Op;
use crate::resp::batch::Args;

/// The most results of a search, including those that `LIMIT` skips.
pub(super) const RESULTS_MAX: usize = 1_000_000;
const PARAMETERS_MAX: usize = 65_536;

pub(super) struct Request {
    pub query: Query,
    pub order: Order,
    pub output: Output,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Order {
    Score,
    Distance { probe: usize, is_descending: bool },
    Field { field: usize, is_descending: bool, ignores_case: bool },
}

pub(super) enum Output {
    Page(Page),
    Pipeline(Pipeline),
}

/// What `FT.SEARCH` returns.
pub(super) struct Page {
    pub offset: usize,
    pub count: usize,
    pub has_scores: bool,
    pub has_content: bool,
    /// `None` for the distances and the whole document.
    pub columns: Option<Vec<Column>>,
}

/// A value of a reply.
#[derive(Clone)]
pub(super) enum Column {
    Distance {
        probe: usize,
        name: Vec<u8>,
    },
    /// `field` is set if the schema has it.
    Stored {
        attribute: Attribute,
        field: Option<usize>,
    },
}

impl Request {
    /// `args` follow the index's name.
    pub fn parse(op: Op, args: Args<'_>, schema: &Schema) -> Parsed<Request> {
        let mut args = Arguments(args);
        let (text, mut options) = (args.value("the index's name")?, Options::default());
        if op == Op::FtSearch {
            return parse_search(text, args, schema);
        }
        let mut steps = Vec::new();
        while let Some((keyword, sent)) = args.keyword() {
            if !parse_option(&keyword, &mut args, &mut options, schema)? {
                steps.push(Step::parse(&keyword, sent, &mut args)?);
            }
        }
        let query = parser::parse(text, schema, &options)?;
        check_scorer(&options, steps.iter().any(|step| matches!(step, Step::AddScores)))?;
        let output = Output::Pipeline(Pipeline::new(&steps, schema, &query)?);
        Ok(Request { order: default_order(&query), query, output })
    }

    /// How many of the best matches the reply needs.
    pub fn wanted(&self) -> usize {
        match (self.query.knn, &self.output) {
            (Some(knn), _) => knn.k,
            (None, Output::Page(page)) if page.count == 0 => 0,
            (None, Output::Page(page)) => page.offset + page.count,
            (None, Output::Pipeline(_)) => ROWS_MAX,
        }
    }
}

/// redis-py names `TFIDF` in every aggregation, so a scorer is refused only where it would show.
fn check_scorer(options: &Options<'_>, uses_scores: bool) -> Parsed<()> {
    match options.scorer.filter(|_| uses_scores) {
        Some(scorer) => choose("the SCORER", scorer, &[("BM25STD", ())]).map(drop),
        None => Ok(()),
    }
}

fn default_order(query: &Query) -> Order {
    query.knn.map_or(Order::Score, |knn| Order::Distance { probe: knn.probe, is_descending: false })
}

/// Takes an option that both commands have. Returns false if `keyword` is none.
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
        // A time limit would end a search at different points on different replicas.
        b"TIMEOUT" => _ = args.count("TIMEOUT", 0, u32::MAX as usize)?,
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

fn parse_search(text: &[u8], mut args: Arguments<'_>, schema: &Schema) -> Parsed<Request> {
    let mut page = Page { offset: 0, count: 10, has_scores: false, has_content: true, columns: None };
    let (mut options, mut returned, mut sort) = (Options::default(), None, None);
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
                page.offset = args.count("the offset of LIMIT", 0, RESULTS_MAX)?;
                page.count = args.count("the count of LIMIT", 0, RESULTS_MAX - page.offset)?;
            }
            _ if parse_option(&keyword, &mut args, &mut options, schema)? => {}
            _ => {
                let known = "RETURN, SORTBY, LIMIT, PARAMS, DIALECT, NOCONTENT, WITHSCORES, VERBATIM, NOSTOPWORDS, INFIELDS";
                return Err(unsupported("the option", sent, known));
            }
        }
    }
    let query = parser::parse(text, schema, &options)?;
    check_scorer(&options, page.has_scores || query.is_scored)?;
    page.has_content &= returned.as_ref().is_none_or(|names| !names.is_empty());
    page.columns = returned.map(|names| Column::list(&names, schema, &query)).transpose()?;
    let order = match sort {
        Some((name, is_descending)) => sort_order(name, is_descending, schema, &query)?,
        None => default_order(&query),
    };
    Ok(Request { query, order, output: Output::Page(page) })
}

fn sort_order(name: &[u8], is_descending: bool, schema: &Schema, query: &Query) -> Parsed<Order> {
    let name = name.strip_prefix(b"@").unwrap_or(name);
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
    let has = |flag| schema.fields[field].has(flag);
    Ok(Order::Field {
        field,
        is_descending,
        ignores_case: has("SORTABLE") && !has("UNF") && !has("CASESENSITIVE"),
    })
}

impl Column {
    /// The columns of `RETURN` or `LOAD`: identifiers, each of which `AS name` may follow. Of equal names the first counts.
    pub fn list(mut words: &[&[u8]], schema: &Schema, query: &Query) -> Parsed<Vec<Column>> {
        let mut columns: Vec<Column> = Vec::new();
        while let [identifier, rest @ ..] = words {
            let identifier = identifier.strip_prefix(b"@").unwrap_or(identifier);
            let name;
            (name, words) = match rest {
                [word, name, rest @ ..] if word.eq_ignore_ascii_case(b"AS") => (*name, rest),
                [word] if word.eq_ignore_ascii_case(b"AS") => {
                    return Err(error("AS lacks a name; count it too"));
                }
                _ => (identifier, rest),
            };
            if columns.iter().all(|column| column.name() != name) {
                columns.push(Column::new(identifier, name, schema, query)?);
            }
        }
        Ok(columns)
    }

    pub fn new(identifier: &[u8], name: &[u8], schema: &Schema, query: &Query) -> Parsed<Column> {
        let (name, field) = (name.to_vec(), schema.position(identifier));
        if let Some(probe) = query.probe_named(identifier) {
            return Ok(Column::Distance { probe, name });
        }
        let attribute = match field {
            Some(field) => Attribute { name, ..schema.fields[field].attribute.clone() },
            None => {
                let path = (schema.is_json && identifier.starts_with(b"$"))
                    .then(|| Path::of_attribute(identifier, quorate_core::base::level::GROUPS));
                Attribute { identifier: identifier.to_vec(), name, path: path.transpose()? }
            }
        };
        Ok(Column::Stored { attribute, field })
    }

    /// The distances that the query has named.
    pub fn distances(query: &Query) -> impl Iterator<Item = Column> {
        let probes = query.probes.iter().enumerate();
        probes.filter_map(|(probe, found)| Some(Column::Distance { probe, name: found.name.clone()? }))
    }

    pub fn name(&self) -> &[u8] {
        match self {
            Column::Distance { name, .. } => name,
            Column::Stored { attribute, .. } => &attribute.name,
        }
    }
}
