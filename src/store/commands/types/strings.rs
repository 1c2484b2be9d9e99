//! Commands on strings.

use super::blob::{self, CHUNK_BYTES};
use super::expiry::Unit;
use super::floats::Float;
use crate::commands::reply::Reply;
use crate::commands::state::builder::Builder;
use crate::commands::state::{State, as_string};
use crate::commands::views::blob::Value;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::{DIGITS_MAX, decimal, integer, parse_i64};
use crate::table::record::Record;
use quorate_core::base::{Stamp, level};
use quorate_core::limits::{BULK_BYTES_MAX, LARGE_VALUE_BYTES_MAX, VALUE_BYTES_MAX};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::blob::{MAGIC_BYTES, is_reference};
use quorate_resp::events::Class;
use std::ops::Range;

/// Returns the next argument. The arity has been checked before, so this fails only for a damaged command.
#[inline(always)]
pub(crate) fn next<'a>(args: &mut Args<'a>) -> Result<&'a [u8], CommandError> {
    // `ok_or` would build and drop the error every time.
    let Some(arg) = args.next() else { return Err(CommandError::Syntax) };
    Ok(arg)
}

/// GET key.
pub(crate) fn get(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.value_or_null(state.look_string(next(&mut args)?)?);
    Ok(())
}

/// Options of SET.
#[derive(Default)]
struct SetOptions<'a> {
    only_if_absent: bool,
    only_if_present: bool,
    only_if_equal: Option<&'a [u8]>,
    get: bool,
    keep_deadline: bool,
    deadline: Option<(Unit, &'a [u8])>,
}

impl<'a> SetOptions<'a> {
    /// From feature level 2 on, as in Redis, an option may be repeated (the last counts), and NX or XX may follow IFEQ.
    fn parse(mut args: Args<'a>, level: u64) -> Result<SetOptions<'a>, CommandError> {
        let (mut options, is_strict) = (SetOptions::default(), level < level::V2);
        while let Some(option) = args.next() {
            let conditional = options.only_if_absent
                || options.only_if_present
                || is_strict && options.only_if_equal.is_some();
            match () {
                _ if option.eq_ignore_ascii_case(b"NX") && (options.only_if_absent || !conditional) => {
                    options.only_if_absent = true;
                }
                _ if option.eq_ignore_ascii_case(b"XX") && (options.only_if_present || !conditional) => {
                    options.only_if_present = true;
                }
                _ if option.eq_ignore_ascii_case(b"IFEQ") && !conditional => {
                    options.only_if_equal = Some(next(&mut args)?);
                }
                _ if option.eq_ignore_ascii_case(b"GET") => options.get = true,
                _ if option.eq_ignore_ascii_case(b"KEEPTTL") && options.deadline.is_none() => {
                    options.keep_deadline = true;
                }
                _ => {
                    let fits =
                        |unit: &Unit| !options.keep_deadline && unit.may_follow(options.deadline, level);
                    let unit = Unit::named(option).filter(fits).ok_or(CommandError::Syntax)?;
                    options.deadline = Some((unit, next(&mut args)?));
                }
            }
        }
        Ok(options)
    }
    fn reads(&self) -> bool {
        self.get || self.only_if_equal.is_some()
    }
    fn allow(&self, state: &State, current: Option<&[u8]>) -> bool {
        let equals =
            |wanted| current.is_some_and(|value| Value::of(value, state.level).equals(&state.table, wanted));
        !(self.only_if_absent && current.is_some()
            || self.only_if_present && current.is_none()
            || self.only_if_equal.is_some_and(|wanted| !equals(wanted)))
    }
}

/// Whether a `SET` with these options reads the old value.
pub(crate) fn set_reads(options: Args<'_>) -> bool {
    SetOptions::parse(options, level::NEWEST).is_ok_and(|options| options.reads())
}

/// SET key value [NX | XX | IFEQ value] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL].
pub(crate) fn set(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, value) = (next(&mut args)?, next(&mut args)?);
    if args.clone().next().is_none() {
        // The common case has no options, and need not read the old value.
        let place = state.table.place(key);
        state.put_string(place, key, value, Stamp::ZERO);
        state.notify(Class::String, "set", key);
        reply.ok();
        return Ok(());
    }
    let options = SetOptions::parse(args, state.level)?;
    let deadline = match options.deadline {
        Some((unit, number)) => unit.deadline(number, state.now, state.level, "set")?,
        None => Stamp::ZERO,
    };
    let place = state.settle_place(key);
    let found = state.table.peek(place, key);
    // NX and XX accept a key of any type. GET and IFEQ need a string.
    let current = match found {
        Some(record) if options.reads() => Some(as_string(state.table.load(record))?),
        _ => found.map(|_| &[][..]),
    };
    let kept = found.filter(|_| options.keep_deadline).map_or(Stamp::ZERO, |r| r.deadline());
    let allowed = options.allow(state, current);
    if options.get {
        state.entry.reserve.admit_value(current, state.level)?;
        reply.value_or_null(current);
    } else if allowed {
        reply.ok();
    } else {
        reply.null();
    }
    if allowed {
        state.put_string(place, key, value, if options.keep_deadline { kept } else { deadline });
        state.notify(Class::String, "set", key);
        if options.deadline.is_some() {
            state.notify(Class::Generic, "expire", key);
        }
    }
    Ok(())
}

/// SETEX key seconds value, PSETEX key milliseconds value.
pub(crate) fn setex(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, number, value) = (next(&mut args)?, next(&mut args)?, next(&mut args)?);
    let (unit, name) = if op == Op::Setex { (Unit::EX, "setex") } else { (Unit::PX, "psetex") };
    let deadline = unit.deadline(number, state.now, state.level, name)?;
    state.put_string(state.table.place(key), key, value, deadline);
    state.notify(Class::String, "set", key);
    state.notify(Class::Generic, "expire", key);
    reply.ok();
    Ok(())
}

/// GETSET key value.
pub(crate) fn getset(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, value) = (next(&mut args)?, next(&mut args)?);
    let place = state.settle_place(key);
    let old = state.table.find(place, key).map(as_string).transpose()?;
    state.entry.reserve.admit_value(old, state.level)?;
    reply.value_or_null(old);
    state.put_string(place, key, value, Stamp::ZERO);
    state.notify(Class::String, "set", key);
    Ok(())
}

/// GETDEL key.
pub(crate) fn getdel(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let place = state.settle_place(key);
    let value = state.table.find(place, key).map(as_string).transpose()?;
    state.entry.reserve.admit_value(value, state.level)?;
    reply.value_or_null(value);
    if value.is_some() {
        state.table.remove(place, key);
        state.notify(Class::Generic, "del", key);
    }
    Ok(())
}

/// GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST].
pub(crate) fn getex(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let (mut persist, mut unit) = (false, None);
    while let Some(option) = args.next() {
        if option.eq_ignore_ascii_case(b"PERSIST") && unit.is_none() {
            persist = true;
        } else {
            let fits = |named: &Unit| !persist && named.may_follow(unit, state.level);
            let named = Unit::named(option).filter(fits).ok_or(CommandError::Syntax)?;
            unit = Some((named, next(&mut args)?));
        }
    }
    let (now, level) = (state.now, state.level);
    let (place, found) = state.settle(key);
    let expires = found.is_some_and(|record| record.deadline() != Stamp::ZERO);
    let Some(value) = found.map(as_string).transpose()? else {
        reply.null();
        return Ok(());
    };
    let deadline = unit.map(|(unit, number)| unit.deadline(number, now, level, "getex")).transpose()?;
    reply.value(value);
    match deadline {
        Some(deadline) if deadline <= now => {
            state.table.remove(place, key);
            state.notify(Class::Generic, "del", key);
        }
        Some(deadline) => {
            state.put_deadline(place, key, deadline);
            state.notify(Class::Generic, "expire", key);
        }
        None if persist && expires => {
            state.put_deadline(place, key, Stamp::ZERO);
            state.notify(Class::Generic, "persist", key);
        }
        None => {}
    }
    Ok(())
}

/// STRLEN key.
pub(crate) fn strlen(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(state.look_string(next(&mut args)?)?.map_or(0, |value| Value::of(value, state.level).len()));
    Ok(())
}

/// APPEND key value.
pub(crate) fn append(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, tail) = (next(&mut args)?, next(&mut args)?);
    reply.count(overwrite(state, key, None, tail)?);
    state.notify(Class::String, "append", key);
    Ok(())
}

/// GETRANGE key start end. Both ends are inclusive, and a negative one counts from the end of the string.
pub(crate) fn getrange(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    /// A range of a large value up to this length is copied into the reply, which saves the front end a fetch.
    const COPIED_BYTES_MAX: usize = 4 << 10;
    let key = next(&mut args)?;
    let (start, end) = (integer(next(&mut args)?)?, integer(next(&mut args)?)?);
    let value = Value::of(state.look_string(key)?.unwrap_or_default(), state.level);
    let range = range(value.len(), start, end);
    match value {
        Value::Inline(bytes) => reply.bulk(&bytes[range]),
        Value::Large(reference) => match reference.whole().slice(range.start, range.len()) {
            window if COPIED_BYTES_MAX < window.len => reply.large(window),
            window => reply.joined('$', &blob::pieces(&state.table, window).ok_or(CommandError::ValueGone)?),
        },
    }
    Ok(())
}

fn range(len: usize, start: i64, end: i64) -> Range<usize> {
    if start < 0 && end < start { 0..0 } else { clamp(len, start, end) }
}

/// The positions from `start` to `end`, both included, below `len`. An end before the first position stands for the first.
pub(super) fn clamp(len: usize, start: i64, end: i64) -> Range<usize> {
    let len = len as i64;
    let from_start = |place: i64| if place < 0 { place.saturating_add(len).max(0) } else { place };
    let (start, end) = (from_start(start), from_start(end).min(len - 1));
    if len == 0 || end < start { 0..0 } else { start as usize..end as usize + 1 }
}

/// SETRANGE key offset value. A gap between the old end and the offset is filled with zero bytes.
pub(crate) fn setrange(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, offset, patch) = (next(&mut args)?, integer(next(&mut args)?)?, next(&mut args)?);
    let offset = usize::try_from(offset).map_err(|_| CommandError::Offset)?;
    reply.count(overwrite(state, key, Some(offset), patch)?);
    if !patch.is_empty() {
        state.notify(Class::String, "setrange", key);
    }
    Ok(())
}

/// Writes `patch` into a string at `offset`, or else at its end. Returns the new length.
pub(super) fn overwrite(
    state: &mut State,
    key: &[u8],
    offset: Option<usize>,
    patch: &[u8],
) -> Result<usize, CommandError> {
    let level = state.level;
    let (place, found) = state.settle(key);
    let (stored, deadline) = (found.map(as_string).transpose()?, found.map_or(Stamp::ZERO, |r| r.deadline()));
    let (old, new) = (Value::of(stored.unwrap_or_default(), level), Value::of(patch, level));
    let len = old.len();
    if patch.is_empty() && offset.is_some() {
        return Ok(len);
    }
    let start = offset.unwrap_or(len);
    let end = start.saturating_add(new.len());
    if level < level::V3 && VALUE_BYTES_MAX < end {
        return Err(CommandError::TooLong);
    } else if LARGE_VALUE_BYTES_MAX < end {
        return Err(CommandError::ValueTooLong { len: end as u64, limit: LARGE_VALUE_BYTES_MAX });
    }
    if let (Value::Inline(bytes), Value::Inline(_)) = (old, new)
        && (level < level::V3 || end <= BULK_BYTES_MAX && !becomes_reference(bytes, start, patch))
    {
        if stored.is_none() {
            state.table.insert(place, Record::string(place.mark, key, &[], Stamp::ZERO));
        }
        state.table.update(place, key, |record| {
            if let Some((bytes, head)) = record.string_mut() {
                bytes.resize(bytes.len().max(head + start), 0);
                let (over, beyond) = patch.split_at(patch.len().min(bytes.len() - head - start));
                bytes[head + start..][..over.len()].copy_from_slice(over);
                bytes.extend_from_slice(beyond);
            }
        });
        state.measure(2 * crate::table::work::of_bytes(start.saturating_sub(len)));
        return Ok(len.max(end));
    }
    if matches!((old, new), (Value::Large(_), Value::Inline(_))) && end <= len && level::V6 <= level {
        state.measure(work::VISIT * (len / CHUNK_BYTES) as u64);
        blob::patch(state, (place, key), start, patch);
        return Ok(len);
    }
    let stored = stored.unwrap_or_default().to_vec();
    let (old, mut value) = (Value::of(&stored, level), Builder::default());
    // A gap takes up to three new chunks, whatever its length. Each reference is visited, and the new ones are counted.
    let gap = start.saturating_sub(len);
    let [chunks, added] = [len, gap].map(|bytes| (bytes / CHUNK_BYTES) as u64);
    let copied = if let Value::Inline(bytes) = old { bytes.len() } else { 0 };
    state.measure(
        (copied + gap.min(3 * CHUNK_BYTES)) as u64 / 4
            + work::VISIT * chunks
            + crate::table::work::LOOKUP * added,
    );
    value.push_range(state, old, 0, start.min(len));
    value.push_zeros(state, start.saturating_sub(len));
    value.push_range(state, new, 0, end - start);
    value.push_range(state, old, end, len);
    let value = value.finish(state);
    state.put_string(place, key, &value, deadline);
    Ok(len.max(end))
}

/// Whether a string would begin with the magic bytes of a chunk reference after `patch` is written at
/// `start`. Such a string must be stored in a chunk.
fn becomes_reference(old: &[u8], start: usize, patch: &[u8]) -> bool {
    let mut prefix = [0; MAGIC_BYTES];
    if prefix.len() <= start {
        return false;
    }
    prefix.iter_mut().zip(old).for_each(|(to, from)| *to = *from);
    prefix[start..].iter_mut().zip(patch).for_each(|(to, from)| *to = *from);
    is_reference(&prefix)
}

/// MGET key... A key that does not hold a string gives null.
pub(crate) fn mget(state: &State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.array(args.clone().count());
    for key in args {
        reply.value_or_null(state.look_string(key).unwrap_or(None));
    }
    Ok(())
}

/// MSET key value...
pub(crate) fn mset(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    put_all(state, args);
    reply.ok();
    Ok(())
}

/// MSETNX key value..., SETNX key value: all or nothing.
pub(crate) fn msetnx(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let free = args.clone().step_by(2).all(|key| state.peek(key).is_none());
    if free {
        put_all(state, args);
    }
    reply.integer(i64::from(free));
    Ok(())
}

fn put_all(state: &mut State, mut args: Args<'_>) {
    while let (Some(key), Some(value)) = (args.next(), args.next()) {
        let place = state.table.place(key);
        state.put_string(place, key, value, Stamp::ZERO);
        state.notify(Class::String, "set", key);
    }
}

/// INCR key, DECR key, INCRBY key n, DECRBY key n.
pub(crate) fn increment(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let by = match op {
        Op::Incr => 1,
        Op::Decr => -1,
        Op::Incrby => integer(next(&mut args)?)?,
        _ => integer(next(&mut args)?)?.checked_neg().ok_or(CommandError::DecrementOverflow)?,
    };
    let (place, found) = state.settle(key);
    let (value, deadline) = match found {
        Some(record) => (parse_i64(as_string(record)?).ok_or(CommandError::NotInteger)?, record.deadline()),
        None => (0, Stamp::ZERO),
    };
    let sum = value.checked_add(by).ok_or(CommandError::IncrementOverflow)?;
    state.put_string(place, key, decimal(sum, &mut [0; DIGITS_MAX]), deadline);
    state.notify(Class::String, "incrby", key);
    reply.integer(sum);
    Ok(())
}

/// INCRBYFLOAT key number.
pub(crate) fn incrbyfloat(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, by) = (next(&mut args)?, next(&mut args)?);
    let (place, found) = state.settle(key);
    let (value, deadline) = match found {
        Some(record) => (Float::parse(as_string(record)?).ok_or(CommandError::NotFloat)?, record.deadline()),
        None => (Float::ZERO, Stamp::ZERO),
    };
    let sum = value.sum(Float::parse(by).ok_or(CommandError::NotFloat)?)?;
    state.put_string(place, key, sum.as_bytes(), deadline);
    state.notify(Class::String, "incrbyfloat", key);
    reply.bulk(sum.as_bytes());
    Ok(())
}
