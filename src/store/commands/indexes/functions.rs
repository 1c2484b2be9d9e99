//! The functions on dates, texts and points that `FT.AGGREGATE` expressions have from feature level 4 on.
//! Dates are Unix times in seconds, in UTC.

use super::arguments::{Parsed, limit, quoted, short_number_text};
use super::cost::Meter;
use super::expression::Cell;
use super::geo;
use std::borrow::Cow;
use time::{Date, OffsetDateTime};

const TEXT_BYTES_MAX: usize = 1 << 20;
/// The work that each byte of a function's result costs. The rows keep these results, and at this price the
/// limit on work bounds their memory.
const WORK_PER_BYTE: usize = 32;

#[derive(Clone, Copy)]
pub(super) enum Function {
    Number(fn(f64) -> f64),
    Date(fn(OffsetDateTime) -> i64),
    /// `None` stands for nil.
    Other(fn(&[Cell]) -> Option<Cell>),
}
use Function::{Date as OfDate, Number, Other};

/// For each function: its name, the minimum and maximum number of arguments, and its implementation.
pub(super) const ALL: &[(&str, usize, usize, Function)] = &[
    ("log", 1, 1, Number(libm::log)),
    ("log2", 1, 1, Number(libm::log2)),
    ("exp", 1, 1, Number(libm::exp)),
    ("minute", 1, 1, OfDate(|at| start(at, 60))),
    ("hour", 1, 1, OfDate(|at| start(at, 3600))),
    ("day", 1, 1, OfDate(|at| start(at, DAY))),
    ("month", 1, 1, OfDate(|at| start(at, DAY) - DAY * i64::from(at.day() - 1))),
    ("year", 1, 1, OfDate(|at| at.year().into())),
    ("dayofweek", 1, 1, OfDate(|at| at.weekday().number_days_from_sunday().into())),
    ("dayofmonth", 1, 1, OfDate(|at| at.day().into())),
    ("dayofyear", 1, 1, OfDate(|at| i64::from(at.ordinal()) - 1)),
    ("monthofyear", 1, 1, OfDate(|at| at.month() as i64 - 1)),
    ("timefmt", 1, 2, Other(format_time)),
    ("parsetime", 2, 2, Other(parse_time)),
    ("upper", 1, 1, Other(|args| Some(Cell::Text(text(&args[0])?.to_ascii_uppercase().into())))),
    ("lower", 1, 1, Other(|args| Some(Cell::Text(text(&args[0])?.to_ascii_lowercase().into())))),
    ("strlen", 1, 1, Other(|args| Some(Cell::of(text(&args[0])?.len() as f64)))),
    ("startswith", 2, 2, Other(|args| Some(Cell::of(text(&args[0])?.starts_with(&text(&args[1])?).into())))),
    (
        "contains",
        2,
        2,
        Other(|args| {
            Some(Cell::of(memchr::memmem::find_iter(&text(&args[0])?, &text(&args[1])?).count() as f64))
        }),
    ),
    ("substr", 3, 3, Other(substring)),
    ("format", 1, 16, Other(format)),
    ("case", 3, 3, Other(|args| Some(args[if args[0].is_true() { 1 } else { 2 }].clone()))),
    ("geodistance", 2, 4, Other(distance)),
];

impl Function {
    pub fn call(self, args: &[Cell], meter: &Meter) -> Parsed<Cell> {
        if let Some(Cell::Text(long)) =
            args.iter().find(|cell| matches!(cell, Cell::Text(it) if TEXT_BYTES_MAX < it.len()))
        {
            return Err(limit(format_args!(
                "the text {} exceeds the {TEXT_BYTES_MAX} bytes that a function takes",
                quoted(long)
            )));
        }
        meter.charge(400 + 8 * args.iter().map(Cell::size).sum::<usize>())?;
        let result = match self {
            Number(function) => Some(Cell::of(args[0].as_number().map_or(f64::NAN, function))),
            OfDate(function) => date(&args[0]).map(|at| Cell::of(function(at) as f64)),
            Other(function) => function(args),
        };
        meter.charge(WORK_PER_BYTE * result.as_ref().map_or(0, Cell::size))?;
        Ok(result.unwrap_or(Cell::Nil))
    }
}

const DAY: i64 = 86_400;
/// The letters of the year, the month, the day, the hour, the minute and the second in a format.
const PARTS: &[u8; 6] = b"YmdHMS";

fn date(cell: &Cell) -> Option<OffsetDateTime> {
    OffsetDateTime::from_unix_timestamp(cell.as_number().filter(|seconds| 0.0 <= *seconds)? as i64).ok()
}

/// The start of the minute, hour or day that contains `at`, given its length in `seconds`.
fn start(at: OffsetDateTime, seconds: i64) -> i64 {
    at.unix_timestamp() / seconds * seconds
}

fn text(cell: &Cell) -> Option<Cow<'_, [u8]>> {
    match cell {
        Cell::Text(text) => Some(text[..].into()),
        Cell::Number(number) => Some(short_number_text(*number).into_bytes().into()),
        _ => None,
    }
}

/// The bytes of a format, each with whether a `%` precedes it. `%F` and `%T` are expanded.
fn directives(format: &[u8]) -> Vec<(bool, u8)> {
    let (mut all, mut bytes) = (Vec::new(), format.iter());
    while let Some(byte) = bytes.next() {
        match (*byte == b'%').then(|| bytes.next()).flatten() {
            Some(b'F') => all.extend(directives(b"%Y-%m-%d")),
            Some(b'T') => all.extend(directives(b"%H:%M:%S")),
            Some(b'%') | None => all.push((false, *byte)),
            Some(letter) => all.push((true, *letter)),
        }
    }
    all
}

fn format_time(args: &[Cell]) -> Option<Cell> {
    let (at, mut out) = (date(&args[0])?, Vec::new());
    let parts = [
        at.year(),
        at.month() as i32,
        at.day().into(),
        at.hour().into(),
        at.minute().into(),
        at.second().into(),
    ];
    for (is_directive, letter) in directives(&args.get(1).map_or(Some(b"%FT%TZ".into()), text)?) {
        let shown = match letter {
            _ if !is_directive => {
                out.push(letter);
                continue;
            }
            b'A' | b'a' => at.weekday().to_string(),
            b'B' | b'b' => at.month().to_string(),
            b'j' => format!("{:03}", at.ordinal()),
            b'y' => format!("{:02}", at.year() % 100),
            _ => format!("{:02}", parts[PARTS.iter().position(|part| *part == letter)?]),
        };
        out.extend(shown.bytes().take(if matches!(letter, b'a' | b'b') { 3 } else { usize::MAX }));
    }
    Some(Cell::Text(out.into()))
}

fn parse_time(args: &[Cell]) -> Option<Cell> {
    let (mut rest, mut parts) = (&text(&args[0])?[..], [1900u16, 1, 1, 0, 0, 0]);
    for (is_directive, letter) in directives(&text(&args[1])?) {
        if is_directive {
            let digits = rest
                .iter()
                .take(if letter == b'Y' { 4 } else { 2 })
                .take_while(|it| it.is_ascii_digit())
                .count();
            parts[PARTS.iter().position(|part| *part == letter)?] =
                quorate_resp::read::number(rest.split_off(..digits)?)?;
        } else {
            rest = rest.strip_prefix(&[letter])?;
        }
    }
    let [_, month, day, hour, minute, second] = parts.map(|part| part as u8);
    let day = Date::from_calendar_date(parts[0].into(), month.try_into().ok()?, day).ok()?;
    Some(Cell::of(day.with_hms(hour, minute, second).ok()?.assume_utc().unix_timestamp() as f64))
}

/// A negative offset counts from the end, and a negative length leaves out the last bytes.
fn substring(args: &[Cell]) -> Option<Cell> {
    let within =
        |index: f64, len: usize| (if index < 0.0 { index + len as f64 } else { index } as usize).min(len);
    let whole = text(&args[0])?;
    let rest = &whole[within(args[1].as_number()?, whole.len())..];
    Some(Cell::Text(rest[..within(args[2].as_number()?, rest.len())].into()))
}

fn format(args: &[Cell]) -> Option<Cell> {
    let (mut values, mut out) = (args[1..].iter(), Vec::new());
    for directive in directives(&text(&args[0])?) {
        match directive {
            (false, byte) => out.push(byte),
            (true, b's') => out.extend_from_slice(text(values.next()?).as_deref().unwrap_or(b"(null)")),
            _ => return None,
        }
    }
    Some(Cell::Text(out.into()))
}

/// Each point is one text or two numbers. The result is in meters, to the centimeter.
fn distance(args: &[Cell]) -> Option<Cell> {
    let mut rest = args.iter();
    let mut point = || {
        let first = rest.next()?;
        match first.as_number() {
            Some(longitude) => geo::checked([longitude, rest.next()?.as_number()?]).ok(),
            None => geo::parse(&text(first)?).ok(),
        }
    };
    Some(Cell::of((100.0 * geo::distance(point()?, point()?)).round() / 100.0))
}
