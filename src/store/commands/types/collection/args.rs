//! Parses arguments that several collection commands have, with Redis's errors. A rank is the position of an
//! entry, counted from 0.

use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::numbers::{integer, parse_i64};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use std::iter::Take;
use std::ops::Range;

/// Whether an argument is this keyword.
pub(crate) fn is(arg: &[u8], keyword: &str) -> bool {
    arg.eq_ignore_ascii_case(keyword.as_bytes())
}

/// Whether an argument is the second of two keywords. Fails if it is neither.
pub(crate) fn is_second(arg: &[u8], [first, second]: [&str; 2]) -> Result<bool, CommandError> {
    if is(arg, first) || is(arg, second) { Ok(is(arg, second)) } else { Err(CommandError::Syntax) }
}

/// Parses an integer of at least `min`. Any other text gives `error`.
pub(crate) fn at_least(text: &[u8], min: i64, error: &'static str) -> Result<usize, CommandError> {
    let number = parse_i64(text).filter(|number| min <= *number);
    number.map(|number| number as usize).ok_or(CommandError::text(error))
}

/// The count of a pop.
pub(crate) fn count(text: &[u8]) -> Result<usize, CommandError> {
    at_least(text, 0, "ERR value is out of range, must be positive")
}

/// The number of keys that follow.
pub(crate) fn key_count(text: &[u8]) -> Result<usize, CommandError> {
    at_least(text, 1, "ERR numkeys should be greater than 0")
}

/// The `LIMIT` of `SINTERCARD` and `ZINTERCARD`, for which 0 means none.
pub(crate) fn limit(text: &[u8]) -> Result<usize, CommandError> {
    at_least(text, 0, "ERR LIMIT can't be negative").map(or_unlimited)
}

/// A limit for which 0 means none.
pub(crate) fn or_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

/// Parses an integer whose sign selects a mode. `i64::MIN` is refused, because it cannot be negated.
pub(crate) fn signed(text: &[u8]) -> Result<i64, CommandError> {
    const RANGE: &str =
        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
    Some(integer(text)?).filter(|number| *number != i64::MIN).ok_or(CommandError::text(RANGE))
}

/// The error for too many arguments, for a command whose arity in the command table has no upper limit.
pub(crate) fn too_many(op: Op) -> CommandError {
    CommandError::Arity(op.name().to_ascii_lowercase())
}

/// Converts an index to a rank, if it is in range. A negative index counts from the end.
pub(crate) fn rank(index: i64, len: usize) -> Option<usize> {
    usize::try_from(if index < 0 { index + len as i64 } else { index }).ok().filter(|rank| *rank < len)
}

/// The ranks from `start` to `stop`, both included.
pub(crate) fn ranks((start, stop): (i64, i64), len: usize) -> Range<usize> {
    let from_start = |index: i64| if index < 0 { index + len as i64 } else { index };
    let end = from_start(stop).saturating_add(1).clamp(0, len as i64);
    from_start(start).clamp(0, end) as usize..end as usize
}

/// The ranks of the first or the last `count` of `len` entries.
pub(crate) fn end_ranks(count: usize, len: usize, is_last: bool) -> Range<usize> {
    if is_last { len.saturating_sub(count)..len } else { 0..count.min(len) }
}

/// Checks the timeout of a blocking command. The front end does the waiting.
pub(crate) fn check_timeout(text: &[u8]) -> Outcome {
    let seconds = std::str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    Err(CommandError::text(match seconds.filter(|seconds| !seconds.is_nan()).map(|s| (s * 1000.0).ceil()) {
        None => "ERR timeout is not a float or out of range",
        Some(millis) if i64::MAX as f64 <= millis => "ERR timeout is out of range",
        Some(millis) if millis < 0.0 => "ERR timeout is negative",
        Some(_) => return Ok(()),
    }))
}

/// Returns the keys of `BLPOP` or `BZPOPMIN`, and checks the timeout that follows them.
pub(crate) fn keys_before_timeout(args: Args<'_>) -> Result<Take<Args<'_>>, CommandError> {
    let (count, timeout) = args.clone().enumerate().last().ok_or(CommandError::Syntax)?;
    check_timeout(timeout)?;
    Ok(args.take(count))
}

/// `[timeout] numkeys key... end [COUNT count]`
pub(crate) struct MultiPop<'a> {
    pub keys: Take<Args<'a>>,
    /// Whether `end` is the second of the two keywords, such as `RIGHT` or `MAX`.
    pub is_last: bool,
    pub count: usize,
}

impl<'a> MultiPop<'a> {
    pub fn parse(mut args: Args<'a>, is_blocking: bool, ends: [&str; 2]) -> Result<Self, CommandError> {
        let timeout = if is_blocking { args.next() } else { None };
        let key_count = key_count(next(&mut args)?)?;
        let keys = args.clone().take(key_count);
        let is_last = is_second(args.nth(key_count).ok_or(CommandError::Syntax)?, ends)?;
        let count = match (args.next(), args.next()) {
            (None, _) => 1,
            (Some(option), Some(count)) if is(option, "COUNT") => {
                at_least(count, 1, "ERR count should be greater than 0")?
            }
            _ => return Err(CommandError::Syntax),
        };
        if args.next().is_some() {
            return Err(CommandError::Syntax);
        }
        timeout.map_or(Ok(()), check_timeout)?;
        Ok(MultiPop { keys, is_last, count })
    }
}
