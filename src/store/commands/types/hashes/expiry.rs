//! The commands on the deadlines of fields, and `HGETDEL`. They need feature level 5.

use super::arguments::{Expire, FieldList, Options, only_fields};
use super::read;
use super::writer::{Expiry, Writer};
use crate::commands::reply::Reply;
use crate::commands::state::{State, memory};
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use quorate_core::base::Stamp;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::events::Class;
use quorate_resp::rdb::ExpiringField;

/// The replies for one field.
const MISSING: i64 = -2;
const NO_DEADLINE: i64 = -1;
const CONDITION_FAILED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// An upper bound of the accounted size of a deadline, not counting the two copies of its field's name.
const DEADLINE_BYTES: usize = 48;

pub(crate) fn run(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    match op {
        Op::Hexpire | Op::Hpexpire | Op::Hexpireat | Op::Hpexpireat => hexpire(state, op, key, args, reply),
        Op::Httl | Op::Hpttl | Op::Hexpiretime | Op::Hpexpiretime => httl(state, op, key, args, reply),
        Op::Hpersist => hpersist(state, key, args, reply),
        Op::Hsetex => hsetex(state, key, args, reply),
        Op::Hgetex | Op::Hgetdel => hgetex(state, op, key, args, reply),
        _ => Err(CommandError::Syntax),
    }
}

/// HEXPIRE, HPEXPIRE, HEXPIREAT or HPEXPIREAT key time [NX | XX | GT | LT] FIELDS count field...
fn hexpire(state: &mut State, op: Op, key: &[u8], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut hash = Writer::open(state, key)?;
    let Expire { deadline, conditions, fields } = Expire::parse(op, args, state.now)?;
    admit_deadlines(state, &hash, fields.clone(), deadline)?;
    let (has_passed, mut has_changed) = (deadline <= state.now, false);
    reply.array(fields.clone().count());
    for name in fields {
        let result = match deadline_of(state, &hash, name) {
            None => MISSING,
            Some(old) if !conditions.allow(old, deadline.0 as i64) => CONDITION_FAILED,
            Some(_) if has_passed => hash.remove(state, name).map(|_| DELETED)?,
            Some(old) => hash.set_deadline(state, name, old, deadline).map(|()| CHANGED)?,
        };
        has_changed |= CHANGED <= result;
        reply.integer(result);
    }
    if has_changed && has_passed {
        hash.finish_removal(state);
    } else if has_changed {
        state.notify(Class::Hash, "hexpire", key);
    }
    Ok(())
}

/// HTTL, HPTTL, HEXPIRETIME or HPEXPIRETIME key FIELDS count field... Unlike `TTL`, these round seconds up.
fn httl(state: &mut State, op: Op, key: &[u8], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    read(state, key)?;
    let fields = only_fields(args)?;
    let since = if matches!(op, Op::Httl | Op::Hpttl) { state.now.0 } else { 0 };
    let unit = if matches!(op, Op::Httl | Op::Hexpiretime) { 1000 } else { 1 };
    reply.array(fields.clone().count());
    super::each(state, key, fields, |hash, name| {
        reply.integer(match hash.and_then(|hash| hash.deadline(name)) {
            None => MISSING,
            Some(Stamp::ZERO) => NO_DEADLINE,
            Some(deadline) => deadline.0.saturating_sub(since).div_ceil(unit) as i64,
        });
        true
    });
    Ok(())
}

/// HPERSIST key FIELDS count field...
fn hpersist(state: &mut State, key: &[u8], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut hash, fields, mut has_changed) = (Writer::open(state, key)?, only_fields(args)?, false);
    reply.array(fields.clone().count());
    for name in fields {
        let result = match deadline_of(state, &hash, name) {
            None => MISSING,
            Some(Stamp::ZERO) => NO_DEADLINE,
            Some(old) => hash.set_deadline(state, name, old, Stamp::ZERO).map(|()| CHANGED)?,
        };
        has_changed |= result == CHANGED;
        reply.integer(result);
    }
    if has_changed {
        state.notify(Class::Hash, "hpersist", key);
    }
    Ok(())
}

/// HSETEX key [FNX | FXX] [EX | PX | EXAT | PXAT time | KEEPTTL] FIELDS count field value...
fn hsetex(state: &mut State, key: &[u8], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Options { expiry, must_exist, mut fields } = Options::parse(Op::Hsetex, args, state.now)?;
    let (mut hash, expiry) = (Writer::open(state, key)?, expiry.unwrap_or(Expiry::Clear));
    let mut exists = |name| value_of(state, &hash, name).is_some();
    if must_exist.is_some_and(|wanted| fields.clone().step_by(2).any(|name| exists(name) != wanted)) {
        reply.integer(0);
        return Ok(());
    }
    let has_passed = matches!(expiry, Expiry::At(deadline) if deadline <= state.now);
    while let (Some(name), Some(value)) = (fields.next(), fields.next()) {
        _ = if has_passed { hash.remove(state, name)? } else { hash.put(state, name, value, expiry)? };
    }
    state.notify(Class::Hash, "hset", key);
    if has_passed {
        hash.finish_removal(state);
    } else if matches!(expiry, Expiry::At(_)) {
        state.notify(Class::Hash, "hexpire", key);
    }
    reply.integer(1);
    Ok(())
}

/// HGETEX key [EX | PX | EXAT | PXAT time | PERSIST] FIELDS count field..., and HGETDEL key FIELDS count field..., which is the same
/// with a deadline that has passed.
fn hgetex(state: &mut State, op: Op, key: &[u8], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut hash = Writer::open(state, key)?;
    let (expiry, fields) = match op {
        Op::Hgetdel => (Expiry::At(Stamp::ZERO), only_fields(args)?),
        _ => Options::parse(op, args, state.now).map(|it| (it.expiry.unwrap_or(Expiry::Keep), it.fields))?,
    };
    if let Expiry::At(deadline) = expiry {
        admit_deadlines(state, &hash, fields.clone(), deadline)?;
    }
    // Add the overhead that `Reply` counts for each element.
    let sizes = fields.clone().map(|name| 24 + value_of(state, &hash, name).map_or(0, <[u8]>::len));
    let bytes = sizes.sum();
    state.entry.reserve.admit(bytes, state.level)?;
    let (has_passed, mut has_changed) = (matches!(expiry, Expiry::At(at) if at <= state.now), false);
    reply.array(fields.clone().count());
    for name in fields {
        reply.value_or_null(value_of(state, &hash, name));
        match (expiry, deadline_of(state, &hash, name)) {
            (Expiry::Keep, _) | (_, None) | (Expiry::Clear, Some(Stamp::ZERO)) => continue,
            (Expiry::Clear, Some(old)) => hash.set_deadline(state, name, old, Stamp::ZERO)?,
            (Expiry::At(_), _) if has_passed => _ = hash.remove(state, name)?,
            (Expiry::At(deadline), Some(old)) => hash.set_deadline(state, name, old, deadline)?,
        }
        has_changed = true;
    }
    if has_changed && has_passed {
        hash.finish_removal(state);
    } else if has_changed {
        state.notify(Class::Hash, if expiry == Expiry::Clear { "hpersist" } else { "hexpire" }, key);
    }
    Ok(())
}

/// Sets those fields of a `RESTORE` that have not expired.
pub(crate) fn restore(state: &mut State, key: &[u8], fields: &[ExpiringField]) -> Outcome {
    let (mut hash, now) = (Writer::open(state, key)?, state.now);
    for field in fields.iter().filter(|field| now.0 < field.deadline) {
        hash.put(state, &field.name, &field.value, Expiry::At(Stamp(field.deadline)))?;
    }
    Ok(())
}

fn value_of<'s>(state: &'s mut State, hash: &Writer<'_>, name: &[u8]) -> Option<&'s [u8]> {
    state.table.relieve();
    hash.read(state)?.get(name)
}

fn deadline_of(state: &mut State, hash: &Writer<'_>, name: &[u8]) -> Option<Stamp> {
    state.table.relieve();
    hash.read(state)?.deadline(name)
}

/// Checks that the new deadlines fit in memory. As in Redis, a full store still sets deadlines, because they
/// free memory later.
fn admit_deadlines(state: &mut State, hash: &Writer<'_>, fields: FieldList<'_>, deadline: Stamp) -> Outcome {
    if state.entry.memory_max == 0 || deadline <= state.now {
        return Ok(());
    }
    let new = fields.filter(|name| deadline_of(state, hash, name) == Some(Stamp::ZERO));
    let growth = new.map(|name| (2 * name.len() + DEADLINE_BYTES) as u64).sum();
    memory::admit_within_margin(state, growth)
}
