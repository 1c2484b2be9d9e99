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

use super::blob::Value;
use super::collection::pass::{self, Span, Subject};
use super::collection::random::{Sample, begin_pair};
use super::floats::Float;
use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::numbers::{DIGITS_MAX, decimal, integer, parse_i64};
use crate::table::Table;
use crate::table::collection::{Key, Reader, Tree, Type};
use crate::table::fields::Fields;
use crate::table::record::{Record, View};
use deadlines::Expiring;
use quorate_core::base::Stamp;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::events::Class;
use writer::{Expiry, Writer};

/// The number of the collection's tree that holds the fields.
const FIELDS: usize = 0;

/// A read-only view of a hash in any form. It hides expired fields.
#[derive(Clone, Copy)]
pub(crate) enum Hash<'a> {
    Fields(&'a Table, &'a Fields),
    Paged(Tree<'a>),
    Expiring(Expiring<'a>),
}

impl<'a> Hash<'a> {
    /// The hash as it is seen at `now`. `None` if the record has another type.
    #[inline]
    pub fn of(table: &'a Table, record: &'a Record, now: Stamp) -> Option<Hash<'a>> {
        match record.view() {
            View::Hash(fields) => Some(Hash::Fields(table, fields)),
            View::Collection(collection) if collection.kind() == Type::Hash => {
                let reader = Reader::new(table, collection);
                Some(match collection.meta.is_empty() {
                    true => Hash::Paged(reader.tree(FIELDS)),
                    false => Hash::Expiring(Expiring::new(reader, now)),
                })
            }
            _ => None,
        }
    }
    pub fn len(self) -> usize {
        match self {
            Hash::Fields(_, fields) => fields.len(),
            Hash::Paged(tree) => tree.len(),
            Hash::Expiring(hash) => hash.len(),
        }
    }
    /// The number of expired fields that are still stored.
    pub fn expired_count(self) -> usize {
        if let Hash::Expiring(hash) = self { hash.expired_count() } else { 0 }
    }
    pub fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        match self {
            Hash::Fields(table, fields) => fields.get(table.field_mark(name), name),
            Hash::Paged(tree) => tree.get(Key::hashed(name)),
            Hash::Expiring(hash) => hash.get(name),
        }
    }
    /// `None` if the field is missing, and zero if it has no deadline.
    pub fn deadline(self, name: &[u8]) -> Option<Stamp> {
        self.get(name)?;
        Some(if let Hash::Expiring(hash) = self { hash.deadline(Key::hashed(name)) } else { Stamp::ZERO })
    }
    /// The names and values.
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let (items, entries) = match self {
            Hash::Fields(_, fields) => (fields.items(), None),
            Hash::Paged(tree) => (&[][..], Some(tree.iter())),
            Hash::Expiring(hash) => (&[][..], Some(hash.stored().iter())),
        };
        let entries = entries.into_iter().flatten().filter(move |entry| !self.hides(entry.key));
        let entries = entries.map(|entry| (entry.key.name, entry.value));
        items.iter().map(|field| (field.name(), field.value())).chain(entries)
    }
    /// Whether a stored field has expired.
    #[inline]
    fn hides(self, key: Key<'_>) -> bool {
        matches!(self, Hash::Expiring(hash) if hash.is_expired(key))
    }
    /// The stored field at this position.
    fn at(self, rank: usize) -> Option<(&'a [u8], &'a [u8])> {
        let tree = match self {
            Hash::Fields(_, fields) => return fields.items().get(rank).map(|it| (it.name(), it.value())),
            Hash::Paged(tree) => tree,
            Hash::Expiring(hash) => hash.stored(),
        };
        tree.at(rank).map(|entry| (entry.key.name, entry.value))
    }
}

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
