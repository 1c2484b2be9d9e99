//! Commands on hashes. A small hash is a record of `Fields`. From feature level 3 on, a write turns a large
//! one into a collection (see `collection`) with one tree, which maps hashed names to values. From level 5
//! on, so does setting the first deadline on a field.
//!
//! - [`Hash`] reads a hash in any form, and `writer` changes one.
//! - `deadlines` stores and enforces the deadlines of fields. `expiry` has their commands, and `arguments`
//!   parses those.

mod arguments;
pub(crate) mod deadlines;
pub(crate) mod expiry;
mod writer;

use super::collection::pass::{self, Span, Subject};
use super::collection::random::{Sample, begin_pair};
use super::floats::Float;
use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::views::blob::Value;
use crate::commands::views::hash::{Expiring, FIELDS, Hash};
use crate::error::{CommandError, Outcome};
use crate::numbers::{DIGITS_MAX, decimal, integer, parse_i64};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::events::Class;
use writer::{Expiry, Writer};

/// The hash at `key`.
pub(crate) fn read<'s>(state: &'s State, key: &[u8]) -> Result<Option<Hash<'s>>, CommandError> {
    let hash = |record| Hash::of(&state.table, record, state.now).ok_or(CommandError::WrongType);
    state.look(key).map(hash).transpose()
}

/// Calls `visit` with the hash at `key` and each item, until it returns false. Like `pass::each`, it lets the
/// table evict pages between the calls. The key must hold a hash or nothing.
fn each<T>(
    state: &mut State,
    key: &[u8],
    items: impl Iterator<Item = T>,
    mut visit: impl FnMut(Option<Hash<'_>>, T) -> bool,
) {
    pass::each(state, key, items, |state, record, item| {
        visit(record.and_then(|record| Hash::of(&state.table, record, state.now)), item)
    });
}

/// HSET key field value..., HMSET key field value...
pub(crate) fn hset(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let mut hash = Writer::open(state, key)?;
    let mut fresh = 0;
    while let (Some(name), Some(value)) = (args.next(), args.next()) {
        fresh += usize::from(hash.put(state, name, value, Expiry::Clear)?);
    }
    state.notify(Class::Hash, "hset", key);
    if op == Op::Hmset {
        reply.ok();
    } else {
        reply.count(fresh);
    }
    Ok(())
}

/// HSETNX key field value.
pub(crate) fn hsetnx(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name, value) = (next(&mut args)?, next(&mut args)?, next(&mut args)?);
    let mut hash = Writer::open(state, key)?;
    let free = field(state, key, name)?.is_none();
    if free {
        hash.put(state, name, value, Expiry::Clear)?;
        state.notify(Class::Hash, "hset", key);
    }
    reply.integer(i64::from(free));
    Ok(())
}

/// HINCRBY key field n.
pub(crate) fn hincrby(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name, by) = (next(&mut args)?, next(&mut args)?, integer(next(&mut args)?)?);
    let mut hash = Writer::open(state, key)?;
    let value = match field(state, key, name)? {
        Some(text) => parse_i64(text).ok_or(CommandError::HashValueNotInteger)?,
        None => 0,
    };
    let sum = value.checked_add(by).ok_or(CommandError::IncrementOverflow)?;
    hash.put(state, name, decimal(sum, &mut [0; DIGITS_MAX]), Expiry::Keep)?;
    state.notify(Class::Hash, "hincrby", key);
    reply.integer(sum);
    Ok(())
}

/// HINCRBYFLOAT key field number.
pub(crate) fn hincrbyfloat(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name) = (next(&mut args)?, next(&mut args)?);
    let by = Float::parse(next(&mut args)?).ok_or(CommandError::NotFloat)?;
    if !by.is_finite() {
        return Err(CommandError::NotFinite);
    }
    let mut hash = Writer::open(state, key)?;
    let value = match field(state, key, name)? {
        Some(text) => Float::parse(text).ok_or(CommandError::HashValueNotFloat)?,
        None => Float::ZERO,
    };
    let sum = value.sum(by)?;
    hash.put(state, name, sum.as_bytes(), Expiry::Keep)?;
    state.notify(Class::Hash, "hincrbyfloat", key);
    reply.bulk(sum.as_bytes());
    Ok(())
}

/// HSTRLEN key field.
pub(crate) fn hstrlen(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name) = (next(&mut args)?, next(&mut args)?);
    reply.count(field(state, key, name)?.map_or(0, |value| Value::of(value, state.level).len()));
    Ok(())
}

/// HDEL key field...
pub(crate) fn hdel(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let mut hash = Writer::open(state, key)?;
    let mut gone = 0;
    for name in args {
        gone += usize::from(hash.remove(state, name)?);
    }
    if 0 < gone {
        hash.finish_removal(state);
    }
    reply.count(gone);
    Ok(())
}

/// HGET key field.
pub(crate) fn hget(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name) = (next(&mut args)?, next(&mut args)?);
    reply.value_or_null(field(state, key, name)?);
    Ok(())
}

/// HMGET key field...
pub(crate) fn hmget(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    read(state, key)?;
    reply.array(args.clone().count());
    each(state, key, args, |hash, name| {
        reply.value_or_null(hash.and_then(|hash| hash.get(name)));
        reply.wants_more()
    });
    Ok(())
}

/// HEXISTS key field.
pub(crate) fn hexists(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name) = (next(&mut args)?, next(&mut args)?);
    reply.integer(i64::from(field(state, key, name)?.is_some()));
    Ok(())
}

/// HLEN key.
pub(crate) fn hlen(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(read(state, next(&mut args)?)?.map_or(0, Hash::len));
    Ok(())
}

/// HGETALL key, HKEYS key, HVALS key.
pub(crate) fn all(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, now) = (next(&mut args)?, state.now);
    let hash = read(state, key)?;
    let len = hash.map_or(0, Hash::len);
    let stored = len + hash.map_or(0, Hash::expired_count);
    reply.looked_at(stored);
    if op == Op::Hgetall {
        reply.map(len);
    } else {
        reply.array(len);
    }
    let mut write = |name: &[u8], value: &[u8]| {
        if op != Op::Hvals {
            reply.bulk(name);
        }
        if op != Op::Hkeys {
            reply.value(value);
        }
        reply.wants_more()
    };
    if let Some(Hash::Fields(_, fields)) = hash {
        fields.items().iter().for_each(|field| _ = write(field.name(), field.value()));
    } else {
        pass::scan(state, Subject::Key(key), Span::forward(FIELDS, 0..stored), |hash, entry| {
            Expiring::new(hash, now).is_expired(entry.key) || write(entry.key.name, entry.value)
        });
    }
    Ok(())
}

/// HRANDFIELD key [count [WITHVALUES]].
pub(crate) fn hrandfield(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let mut sample = Sample::parse(args, Some("WITHVALUES"), state)?;
    let hash = read(state, key)?;
    let mut ranks = sample.begin(hash.map_or(0, Hash::len), reply)?;
    let expired = hash.map_or(0, Hash::expired_count);
    reply.looked_at(expired);
    deadlines::skip_expired(state, key, expired, &mut ranks);
    each(state, key, ranks.into_iter(), |hash, rank| {
        if let Some((name, value)) = hash.and_then(|hash| hash.at(rank)) {
            begin_pair(reply, sample.has_values);
            reply.bulk(name);
            if sample.has_values {
                reply.value(value);
            }
        }
        reply.wants_more()
    });
    Ok(())
}

fn field<'a>(state: &'a State, key: &[u8], name: &[u8]) -> Result<Option<&'a [u8]>, CommandError> {
    Ok(read(state, key)?.and_then(|hash| hash.get(name)))
}
