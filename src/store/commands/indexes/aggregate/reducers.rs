//! The reducers: the functions after `REDUCE` in `FT.AGGREGATE`.

use super::{Row, compare};
use crate::commands::indexes::arguments::{Arguments, Parsed, choose, error, parse_number, quoted};
use crate::commands::indexes::expression::Cell;
use crate::commands::indexes::request::without_at;
use quorate_core::base::{Arrange, level};

const REDUCERS: &[(&str, Reducer)] = &[
    ("COUNT", Reducer::Count),
    ("COUNT_DISTINCT", Reducer::CountDistinct),
    ("SUM", Reducer::Sum),
    ("AVG", Reducer::Average),
    ("MIN", Reducer::Min),
    ("MAX", Reducer::Max),
    ("COUNT_DISTINCTISH", Reducer::CountDistinct),
    ("STDDEV", Reducer::Deviation),
    ("QUANTILE", Reducer::Quantile(0.0)),
    ("TOLIST", Reducer::List),
    ("FIRST_VALUE", Reducer::First { is_descending: false }),
];
/// The number of leading `REDUCERS` that feature level 3 has.
const LEGACY_REDUCERS: usize = 6;

#[derive(Clone, Copy, PartialEq)]
pub(in crate::commands::indexes) enum Reducer {
    Count,
    CountDistinct,
    Sum,
    Average,
    Min,
    Max,
    Deviation,
    Quantile(f64),
    List,
    /// The first value, in the order of a second argument if there is one.
    First {
        is_descending: bool,
    },
}

/// One parsed `REDUCE` clause.
#[derive(Clone)]
pub(in crate::commands::indexes) struct Reduction<'a> {
    pub reducer: Reducer,
    /// The names of the values that the reducer reads. `name` is the name of its result.
    pub arguments: Vec<&'a [u8]>,
    pub name: Vec<u8>,
}

impl<'a> Reduction<'a> {
    pub fn parse(args: &mut Arguments<'a>, level: u64) -> Parsed<Reduction<'a>> {
        let known = if level < level::V4 { &REDUCERS[..LEGACY_REDUCERS] } else { REDUCERS };
        let (function, mut reducer) = choose("the reducer", args.value("REDUCE")?, known)?;
        let (min, max) = match reducer {
            Reducer::Count => (0, 0),
            Reducer::Quantile(_) => (2, 3),
            Reducer::First { .. } => (1, 4),
            _ => (1, 1),
        };
        let count = args.count(&format!("the count after {function}"), min, max)?;
        let words = (0..count).map(|_| args.value(function).map(without_at)).collect::<Parsed<Vec<_>>>()?;
        let mut arguments = words[..count.min(1)].to_vec();
        match (&mut reducer, &words[..]) {
            (Reducer::Quantile(share), [_, text, ..]) => {
                let parsed = parse_number(text).filter(|it| (0.0..=1.0).contains(it));
                *share = parsed.ok_or_else(|| {
                    error(format_args!("QUANTILE takes a number from 0 to 1, not {}", quoted(text)))
                })?;
            }
            (Reducer::First { is_descending }, [_, by, key, direction @ ..])
                if by.eq_ignore_ascii_case(b"BY") =>
            {
                *is_descending = choose(
                    "the order",
                    direction.first().copied().unwrap_or(b"ASC"),
                    &[("ASC", false), ("DESC", true)],
                )?
                .1;
                arguments.push(key);
            }
            (_, [_, _, ..]) => return Err(error("FIRST_VALUE takes @name [BY @name [ASC | DESC]]")),
            _ => {}
        }
        let generated = [b"__generated_alias", function.as_bytes(), &words.join(&b',')].concat();
        let name = if args.take("AS") { args.value("AS")?.to_vec() } else { generated.to_ascii_lowercase() };
        Ok(Reduction { reducer, arguments, name })
    }
}

/// The index of a quantile among `count` sorted numbers.
pub(super) fn quantile_rank(share: f64, count: usize) -> usize {
    ((share * count as f64).ceil() as usize).saturating_sub(1)
}

impl Reducer {
    /// Reduces a group whose rows are all at hand, and adds up its numbers in their order. `positions` are
    /// those of the reducer's arguments in a row. `is_legacy` selects the rules of feature level 3.
    pub fn reduce(self, group: &[Row], positions: &[usize], is_legacy: bool) -> Parsed<Cell> {
        let [from, by @ ..] = positions else { return Ok(Cell::of(group.len() as f64)) };
        if let Reducer::First { is_descending } = self {
            let order = Vec::from_iter(by.iter().map(|at| (*at, is_descending)));
            let first = group.iter().min_by(|a, b| compare(&order, a, b)).map(|row| row.cells[*from].clone());
            return Ok(first.filter(|cell| !matches!(cell, Cell::Missing)).unwrap_or(Cell::Nil));
        }
        let mut cells: Vec<&Cell> = group.iter().map(|row| &row.cells[*from]).collect();
        cells.retain(|cell| !matches!(cell, Cell::Nil | Cell::Missing));
        if self == Reducer::List {
            cells = cells
                .into_iter()
                .flat_map(
                    |cell| if let Cell::List(inner) = cell { &inner[..] } else { std::slice::from_ref(cell) },
                )
                .collect();
        }
        if matches!(self, Reducer::CountDistinct | Reducer::List) {
            cells.arrange_by(|a, b| a.order(b));
            cells.dedup_by(|a, b| a.order(b).is_eq());
            return Ok(if self == Reducer::List {
                Cell::List(cells.into_iter().cloned().collect())
            } else {
                Cell::of(cells.len() as f64)
            });
        }
        let number =
            |cell: &&Cell| if is_legacy { cell.number().transpose() } else { cell.as_number().map(Ok) };
        let mut numbers: Vec<f64> = cells.iter().filter_map(number).collect::<Parsed<_>>()?;
        let (sum, all, count) = (
            numbers.iter().fold(0.0, |sum, number| sum + number),
            numbers.iter().copied(),
            numbers.len() as f64,
        );
        Ok(Cell::of(match self {
            Reducer::Sum if is_legacy => sum,
            _ if is_legacy && numbers.is_empty() => return Ok(Cell::Missing),
            Reducer::Min => all.reduce(f64::min).unwrap_or(f64::INFINITY),
            Reducer::Max => all.reduce(f64::max).unwrap_or(f64::NEG_INFINITY),
            Reducer::Deviation => (all.map(|it| it - sum / count).map(|it| it * it).sum::<f64>()
                / (count - 1.0).max(1.0))
            .sqrt(),
            _ if numbers.is_empty() => f64::NAN,
            Reducer::Quantile(share) => {
                let rank = quantile_rank(share, numbers.len());
                *numbers.select_nth_unstable_by(rank, f64::total_cmp).1
            }
            Reducer::Average => sum / count,
            _ => sum,
        }))
    }
}
