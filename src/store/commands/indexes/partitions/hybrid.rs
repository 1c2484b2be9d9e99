//! `FT.HYBRID`: two aggregations with the same steps, one by text and one by vector. Their matches are fused before the steps run.
//!
//! Rows have `__score` even with `LOAD`, tags count in it, and `execution_time` is always 0.

use super::MARKER;
use super::merge::{Match, Matches, malformed, rows_of};
use super::scatter::{Scatter, Stop};
use crate::commands::indexes::aggregate::{ROWS_MAX, Step};
use crate::commands::indexes::arguments::{
    Arguments, Parsed, choose, error, parse_count, parse_factor, unsupported,
};
use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::request::{window, without_at};
use crate::commands::indexes::schema::FieldKind;
use bytes::Bytes;
use quorate_core::base::{Arrange, SortedMap, level};
use quorate_resp::batch::Command;
use quorate_resp::read;
use quorate_resp::reply::{Version, Writer};

/// The positions of the scores in a row.
const TEXT: usize = 0;
const VECTOR: usize = 1;
const COMBINED: usize = 2;
/// The name of the parameter that carries a vector which the client has given directly.
const INLINE_VECTOR: &[u8] = b"$__vector";

/// The parsed arguments of `FT.HYBRID`.
#[derive(Default)]
struct Hybrid<'a> {
    /// The query of the `SEARCH` clause.
    text: &'a [u8],
    /// The vector field of the `VSIM` clause, and the parameter that holds the query vector.
    field: &'a [u8],
    parameter: &'a [u8],
    filter: Option<&'a [u8]>,
    neighbours: usize,
    /// `EF_RUNTIME`.
    breadth: Option<usize>,
    radius: Option<f64>,
    /// Whether fusion adds up weighted scores instead of reciprocal ranks.
    is_linear: bool,
    /// `ALPHA` and `BETA`, for linear fusion.
    weights: [f64; 2],
    /// The constant that reciprocal rank fusion adds to each rank.
    constant: f64,
    /// The number of best matches that are taken from each search.
    window: usize,
    /// The names of the text score, the vector score and the combined score.
    names: [&'a [u8]; 3],
    /// The options and steps of both aggregations.
    shared: Vec<&'a [u8]>,
}

impl<'a> Hybrid<'a> {
    fn parse(mut args: Arguments<'a>) -> Parsed<Hybrid<'a>> {
        let mut it = Hybrid {
            neighbours: 10,
            weights: [0.3, 0.7],
            constant: 60.0,
            window: 20,
            names: [b"", b"", b"__score"],
            ..Hybrid::default()
        };
        choose("the first clause", args.value("FT.HYBRID")?, &[("SEARCH", ())])?;
        it.text = args.value("SEARCH")?;
        let (mut clause, mut rest) = (TEXT, args.0.clone());
        while let Some((keyword, sent)) = args.keyword() {
            match (&keyword[..], clause) {
                (b"YIELD_SCORE_AS", _) => it.names[clause] = args.value("YIELD_SCORE_AS")?,
                (b"SCORER", TEXT) => it.shared.extend([sent, args.value("SCORER")?]),
                (b"VSIM", TEXT) => {
                    (it.field, it.parameter, clause) =
                        (without_at(args.value("VSIM")?), args.value("VSIM")?, VECTOR)
                }
                (b"KNN" | b"RANGE", VECTOR) => it.set(clause, &args.list("VSIM", 8)?)?,
                (b"FILTER", VECTOR) if it.filter.is_none() => {
                    // If the first argument is a count, hints follow the filter. They are ignored.
                    let is_counted = args.0.clone().next().and_then(read::number::<u8>).is_some();
                    it.filter = if is_counted {
                        args.list("FILTER", 5)?.first().copied()
                    } else {
                        Some(args.value("FILTER")?)
                    };
                }
                (b"COMBINE", VECTOR) => {
                    (it.is_linear, clause) = (
                        choose("COMBINE", args.value("COMBINE")?, &[("RRF", false), ("LINEAR", true)])?.1,
                        COMBINED,
                    );
                    it.set(clause, &args.list("COMBINE", 8)?)?;
                }
                _ => break,
            }
            rest = args.0.clone();
        }
        if clause == TEXT {
            return Err(error("FT.HYBRID needs VSIM @field $vector after its SEARCH clause"));
        }
        if !matches!(it.parameter, [b'$', name @ ..] if name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_'))
        {
            it.shared.extend([
                &b"PARAMS"[..],
                b"2",
                &INLINE_VECTOR[1..],
                std::mem::replace(&mut it.parameter, INLINE_VECTOR),
            ]);
        }
        it.add_steps(Arguments(rest))?;
        Ok(it)
    }

    /// Applies the name-value pairs of a clause, which is `VECTOR` or `COMBINED`.
    fn set(&mut self, clause: usize, words: &[&'a [u8]]) -> Parsed<()> {
        for pair in words.chunks(2) {
            let &[name, value] = pair else {
                return Err(error("a count in FT.HYBRID must be even: it counts names and values"));
            };
            match (&name.to_ascii_uppercase()[..], clause) {
                (b"YIELD_SCORE_AS", _) => self.names[clause] = value,
                (b"K", VECTOR) => self.neighbours = parse_count("K", value, 1, ROWS_MAX)?,
                (b"EF_RUNTIME", VECTOR) => self.breadth = Some(parse_count("EF_RUNTIME", value, 1, 1 << 20)?),
                (b"RADIUS", VECTOR) => self.radius = Some(parse_factor("RADIUS", value)?),
                (b"EPSILON", VECTOR) => _ = parse_factor("EPSILON", value)?,
                (b"ALPHA", COMBINED) if self.is_linear => self.weights[TEXT] = parse_factor("ALPHA", value)?,
                (b"BETA", COMBINED) if self.is_linear => self.weights[VECTOR] = parse_factor("BETA", value)?,
                (b"CONSTANT", COMBINED) if !self.is_linear => {
                    self.constant = parse_factor("CONSTANT", value)?
                }
                (b"WINDOW", COMBINED) => self.window = parse_count("WINDOW", value, 1, ROWS_MAX / 2)?,
                (_, VECTOR) => return Err(unsupported("the option", name, "K and EF_RUNTIME, or RADIUS")),
                _ => {
                    return Err(unsupported(
                        "the option",
                        name,
                        "WINDOW, CONSTANT with RRF, ALPHA and BETA with LINEAR",
                    ));
                }
            }
        }
        Ok(())
    }

    /// Adds the client's steps, with defaults: without `LOAD` a row has its key, and without `LIMIT` there
    /// are ten rows.
    fn add_steps(&mut self, mut args: Arguments<'a>) -> Parsed<()> {
        let (all, mut load, mut limit) = (args.0.clone(), "LOAD 1 @__key", "LIMIT 0 10");
        while let Some((keyword, sent)) = args.keyword() {
            match &keyword[..] {
                b"PARAMS" => _ = args.list("PARAMS", usize::MAX)?,
                b"TIMEOUT" | b"DIALECT" => _ = args.value("the option")?,
                b"WITHCURSOR" | b"ADDSCORES" => {
                    return Err(unsupported("in FT.HYBRID, the option", sent, "LIMIT and YIELD_SCORE_AS"));
                }
                _ => match Step::parse(&keyword, sent, &mut args, level::V4)? {
                    Step::Load(_) | Step::LoadAll => load = "",
                    Step::Limit { .. } => limit = "",
                    _ => {}
                },
            }
        }
        let words = |text: &'a str| text.split_whitespace().map(str::as_bytes);
        self.shared.extend(words("DIALECT 2").chain(words(load)).chain(all).chain(words(limit)));
        Ok(())
    }

    fn vector_query(&self) -> Vec<u8> {
        let escaped = |byte: &u8| {
            (byte.is_ascii() && !byte.is_ascii_alphanumeric() && *byte != b'_')
                .then_some(b'\\')
                .into_iter()
                .chain([*byte])
        };
        let field = Vec::from_iter(self.field.iter().flat_map(escaped));
        let filter = self.filter.filter(|it| *it != b"*").map(|it| [b"(", it, b")"].concat());
        if let Some(radius) = self.radius {
            return [
                &filter.unwrap_or_default()[..],
                b" @",
                &field,
                format!(":[VECTOR_RANGE {radius} ").as_bytes(),
                self.parameter,
                b"]",
            ]
            .concat();
        }
        let head = format!("=>[KNN {} @", self.neighbours.min(self.window));
        let tail = self.breadth.map_or("]".into(), |breadth| format!(" EF_RUNTIME {breadth}]"));
        [filter.as_deref().unwrap_or(b"*"), head.as_bytes(), &field, b" ", self.parameter, tail.as_bytes()]
            .concat()
    }

    /// Makes `scatter` run `query` as an aggregation that takes only the best matches. `kind` says whether
    /// they are the best by text or by vector.
    fn set_query(&self, scatter: &mut Scatter<'_>, query: &[u8], kind: &[u8]) {
        let window = self.window.to_string();
        scatter.aggregate(
            &[&[query, MARKER, kind, window.as_bytes(), b"3"], &self.names[..], &self.shared].concat(),
        );
    }

    /// Fuses the matches of both searches. Orders them by decreasing combined score, and then by key.
    fn fuse(&self, lists: [Vec<Match>; 2], is_euclidean: bool) -> Option<Vec<Match>> {
        let (mut fused, combined) =
            (SortedMap::new(), |found: &Match| found.cells[COMBINED].as_number().unwrap_or(0.0));
        for (list, matches) in lists.into_iter().enumerate() {
            for (found, rank) in matches.into_iter().zip(1u32..) {
                let score = match found.rank.value(list == TEXT) {
                    score if list == TEXT => score,
                    distance if is_euclidean => 1.0 / (1.0 + distance),
                    distance => 1.0 - distance / 2.0,
                };
                let share = if self.is_linear {
                    self.weights[list] * score
                } else {
                    1.0 / (self.constant + f64::from(rank))
                };
                found.cells.get(COMBINED)?;
                let row = fused.entry(found.document.key.clone()).or_insert(found);
                (row.cells[list], row.cells[COMBINED]) = (Cell::of(score), Cell::of(combined(row) + share));
            }
        }
        let mut best = Vec::from_iter(fused.into_iter().map(|it| it.1));
        best.arrange_by(|a, b| combined(b).total_cmp(&combined(a)));
        Some(best)
    }
}

impl Scatter<'_> {
    pub async fn hybrid(&mut self, command: &Command<'_>) -> Result<Bytes, Stop> {
        let hybrid = Hybrid::parse(Arguments(command.without_first_argument().args()))?;
        hybrid.set_query(self, hybrid.text, window::TEXT);
        let Matches { request, best: by_text, .. } = self.matches().await?;
        if request.query.knn.is_some() {
            return Err(error("KNN is not allowed in the SEARCH clause; use VSIM").into());
        }
        hybrid.set_query(self, &hybrid.vector_query(), window::VECTOR);
        let (by_vector, schema) = (self.matches().await?.best, self.schema()?);
        let kind = schema.position(hybrid.field).map(|at| schema.fields[at].kind);
        let best = hybrid
            .fuse([by_text, by_vector], matches!(kind, Some(FieldKind::Vector(it)) if it.metric.0 == "L2"))
            .ok_or_else(malformed)?;
        // Fetch the missing contents with the query `*`, which matches a document whichever search has found
        // it.
        hybrid.set_query(self, b"*", window::TEXT);
        let (total, reply) = self.finish(Matches { request, total: best.len(), best, fold: None }).await?;
        Ok(reshape(total, &reply, self.version()).ok_or_else(malformed)?.into())
    }
}

/// Gives the reply to an aggregation the shape of `FT.HYBRID`.
fn reshape(total: usize, reply: &[u8], version: Version) -> Option<Vec<u8>> {
    let (rows, mut bytes) = (rows_of(reply)?, Vec::new());
    let mut out = Writer::new(&mut bytes, version);
    out.map(4);
    out.simple("total_results");
    out.integer(total as i64);
    out.simple("results");
    out.array(rows.len());
    for mut row in rows {
        if version == Version::Resp3 {
            // The values are the first entry of a map.
            read::item(&mut row).and(read::item(&mut row))?;
        }
        out.raw(read::reply(&mut row)?);
    }
    out.simple("warnings");
    out.array(0);
    out.simple("execution_time");
    out.double(0.0);
    Some(bytes)
}
