//! The arguments of the commands that take `FIELDS count field...`, with the errors of Redis 8.

use super::writer::Expiry;
use crate::commands::types::collection::args::{at_least, is};
use crate::commands::types::expiry::{Conditions, Unit};
use crate::commands::types::strings::next;
use crate::error::CommandError;
use crate::numbers::{integer, parse_i64};
use quorate_core::base::Stamp;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::rdb::FIELD_DEADLINE_MAX;
use std::iter::Take;

/// The names of fields. In `HSETEX`, a value follows each.
pub(super) type FieldList<'a> = Take<Args<'a>>;

/// `FIELDS count field...` and nothing else, as in `HTTL`, `HPERSIST` and `HGETDEL`.
pub(super) fn only_fields(mut args: Args<'_>) -> Result<FieldList<'_>, CommandError> {
    if !is(next(&mut args)?, "FIELDS") {
        return Err(CommandError::text(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = at_least(next(&mut args)?, 1, "ERR Number of fields must be a positive integer")?;
    if count != args.clone().count() {
        return Err(CommandError::text("ERR The `numfields` parameter must match the number of arguments"));
    }
    Ok(args.take(count))
}

/// The arguments of `HEXPIRE` and its variants after the key.
pub(super) struct Expire<'a> {
    /// The deadline may have passed, and may be zero.
    pub deadline: Stamp,
    pub conditions: Conditions,
    pub fields: FieldList<'a>,
}

impl<'a> Expire<'a> {
    pub fn parse(op: Op, mut args: Args<'a>, now: Stamp) -> Result<Expire<'a>, CommandError> {
        let (unit, name) = match op {
            Op::Hexpireat => (Unit::EXAT, "hexpireat"),
            Op::Hpexpireat => (Unit::PXAT, "hpexpireat"),
            Op::Hpexpire => (Unit::PX, "hpexpire"),
            _ => (Unit::EX, "hexpire"),
        };
        let deadline = deadline(unit, next(&mut args)?, now, name)?;
        let (mut conditions, mut fields) = (Conditions::default(), None);
        while let Some(option) = args.next() {
            if is(option, "FIELDS") {
                if fields.is_none() && args.clone().nth(1).is_none() {
                    return Err(CommandError::text(
                        "ERR FIELDS requires at least numfields and one field argument",
                    ));
                }
                take_fields(&mut args, &mut fields, 1, "ERR Parameter `numFields` should be greater than 0")?;
            } else if !conditions.add(option) {
                return Err(unknown(option));
            }
        }
        let fields = fields.ok_or(CommandError::text(NO_FIELDS))?;
        if 1 < conditions.count() {
            return Err(CommandError::text("ERR Multiple condition flags specified"));
        }
        Ok(Expire { deadline, conditions, fields })
    }
}

/// The arguments of `HGETEX` or `HSETEX` after the key.
pub(super) struct Options<'a> {
    /// A deadline may have passed, and may be zero.
    pub expiry: Option<Expiry>,
    /// Whether all fields must exist (`FXX`), or none may (`FNX`).
    pub must_exist: Option<bool>,
    pub fields: FieldList<'a>,
}

impl<'a> Options<'a> {
    pub fn parse(op: Op, mut args: Args<'a>, now: Stamp) -> Result<Options<'a>, CommandError> {
        let (name, width, keyword, meaning) = match op {
            Op::Hsetex => ("hsetex", 2, "KEEPTTL", Expiry::Keep),
            _ => ("hgetex", 1, "PERSIST", Expiry::Clear),
        };
        let (mut expiry, mut must_exist, mut fields) = (None, None, None);
        while let Some(option) = args.next() {
            let unit = Unit::named(option);
            if is(option, "FIELDS") {
                if fields.is_none() && args.clone().next().is_none() {
                    return Err(CommandError::Arity(name.into()));
                }
                take_fields(&mut args, &mut fields, width, "ERR invalid number of fields")?;
            } else if (unit.is_some() || is(option, keyword)) && expiry.is_some() {
                return Err(CommandError::text(format!(
                    "ERR Only one of EX, PX, EXAT, PXAT or {keyword} arguments can be specified"
                )));
            } else if let Some(unit) = unit {
                let number = args.next().ok_or(CommandError::text("ERR missing expire time"))?;
                expiry = Some(Expiry::At(deadline(unit, number, now, name)?));
            } else if is(option, keyword) {
                expiry = Some(meaning);
            } else if op == Op::Hsetex && (is(option, "FXX") || is(option, "FNX")) {
                if must_exist.replace(is(option, "FXX")).is_some() {
                    return Err(CommandError::text("ERR Only one of FXX or FNX arguments can be specified"));
                }
            } else {
                return Err(unknown(option));
            }
        }
        Ok(Options { expiry, must_exist, fields: fields.ok_or(CommandError::text(NO_FIELDS))? })
    }
}

const NO_FIELDS: &str = "ERR missing FIELDS argument";

fn unknown(option: &[u8]) -> CommandError {
    let shown = String::from_utf8_lossy(&option[..option.len().min(128)]);
    CommandError::text(format!("ERR unknown argument: {shown}"))
}

/// Reads the arguments after `FIELDS`: a count, and `width` words for each field. `blob::mark_values` must
/// find the same words.
fn take_fields<'a>(
    args: &mut Args<'a>,
    fields: &mut Option<FieldList<'a>>,
    width: usize,
    bad_count: &'static str,
) -> Result<(), CommandError> {
    if fields.is_some() {
        return Err(CommandError::text("ERR FIELDS keyword specified multiple times"));
    }
    let count = args.next().and_then(parse_i64).filter(|count| (1..=i64::from(i32::MAX)).contains(count));
    let words = width * count.ok_or(CommandError::text(bad_count))? as usize;
    *fields = Some(args.clone().take(words));
    args.nth(words - 1).map(drop).ok_or(CommandError::text("ERR wrong number of arguments"))
}

fn deadline(unit: Unit, text: &[u8], now: Stamp, command: &'static str) -> Result<Stamp, CommandError> {
    let number = integer(text)?;
    if number < 0 {
        return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
    }
    let moment = unit.since_epoch(number, now).filter(|moment| *moment as u64 <= FIELD_DEADLINE_MAX);
    moment.map(|moment| Stamp(moment as u64)).ok_or(CommandError::ExpireTime(command))
}
