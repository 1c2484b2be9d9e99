//! Commands on hashes. A small hash is a record of `Fields`. From feature level 3 on, a write turns a large one into a collection with
//! one tree, from hashed names to values.

use super::blob::Value;
use super::collection::editor::Editor;
use super::collection::random::{Sample, begin_pair};
use super::floats::Float;
use super::strings::next;
use crate::commands::channels::Class;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::numbers::{DIGITS_MAX, decimal, integer, parse_i64};
use crate::table::Table;
use crate::table::collection::{Key, Reader, Tree, Type};
use crate::table::fields::{Fields, ORDERED_MAX};
use crate::table::locator::Locator;
use crate::table::record::{Record, View};
use quorate_core::base::{Arrange, Stamp, level};
use quorate_resp::Op;
use quorate_resp::batch::Args;

const FIELDS: usize = 0;
/// A hash with several fields and more logical bytes, or with more than `ORDERED_MAX` fields, becomes a collection. Changing either
/// limit needs a new feature level.
const RECORD_BYTES_MAX: u64 = 256 << 10;

/// A hash in either form, to be read.
#[derive(Clone, Copy)]
pub(crate) enum Hash<'a> {
    Fields(&'a Table, &'a Fields),
    Paged(Tree<'a>),
}

impl<'a> Hash<'a> {
    /// `None` if the record has another type.
    pub fn of(table: &'a Table, record: &'a Record) -> Option<Hash<'a>> {
        match record.view() {
            View::Hash(fields) => Some(Hash::Fields(table, fields)),
            View::Collection(collection) if collection.kind() == Type::Hash => {
                Some(Hash::Paged(Reader::new(table, collection).tree(FIELDS)))
            }
            _ => None,
        }
    }
    pub fn len(self) -> usize {
        match self {
            Hash::Fields(_, fields) => fields.len(),
            Hash::Paged(tree) => tree.len(),
        }
    }
    pub fn get(self, name: &[u8]) -> Option<&'a [u8]> {
        match self {
            Hash::Fields(table, fields) => fields.get(table.field_mark(name), name),
            Hash::Paged(tree) => tree.get(Key::hashed(name)),
        }
    }
    /// The names and values.
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let (items, entries) = match self {
            Hash::Fields(_, fields) => (fields.items(), None),
            Hash::Paged(tree) => (&[][..], Some(tree.iter())),
        };
        let entries = entries.into_iter().flatten().map(|entry| (entry.key.name, entry.value));
        items.iter().map(|field| (field.name(), field.value())).chain(entries)
    }
    fn at(self, rank: usize) -> Option<(&'a [u8], &'a [u8])> {
        match self {
            Hash::Fields(_, fields) => fields.items().get(rank).map(|field| (field.name(), field.value())),
            Hash::Paged(tree) => tree.at(rank).map(|entry| (entry.key.name, entry.value)),
        }
    }
}

/// The hash at `key`.
pub(crate) fn read<'s>(state: &'s State, key: &[u8]) -> Result<Option<Hash<'s>>, CommandError> {
    state.look(key).map(|record| Hash::of(&state.table, record).ok_or(CommandError::WrongType)).transpose()
}

/// HSET key field value..., HMSET key field value...
pub(crate) fn hset(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let mut hash = Writer::open(state, key)?;
    let mut fresh = 0;
    while let (Some(name), Some(value)) = (args.next(), args.next()) {
        fresh += usize::from(hash.put(state, name, value)?);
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
        hash.put(state, name, value)?;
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
    hash.put(state, name, decimal(sum, &mut [0; DIGITS_MAX]))?;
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
    hash.put(state, name, sum.as_bytes())?;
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
        state.notify(Class::Hash, "hdel", key);
        if read(state, key)?.is_some_and(|hash| hash.len() == 0) {
            state.remove(key);
            state.notify(Class::Generic, "del", key);
        }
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
pub(crate) fn hmget(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let hash = read(state, next(&mut args)?)?;
    reply.array(args.clone().count());
    for name in args {
        reply.value_or_null(hash.and_then(|hash| hash.get(name)));
    }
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
pub(crate) fn all(state: &State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let hash = read(state, next(&mut args)?)?;
    let len = hash.map_or(0, Hash::len);
    reply.looked_at(len);
    if op == Op::Hgetall {
        reply.map(len);
    } else {
        reply.array(len);
    }
    for (name, value) in hash.into_iter().flat_map(Hash::iter) {
        if op != Op::Hvals {
            reply.bulk(name);
        }
        if op != Op::Hkeys {
            reply.value(value);
        }
    }
    Ok(())
}

/// HRANDFIELD key [count [WITHVALUES]].
pub(crate) fn hrandfield(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let mut sample = Sample::parse(args, Some("WITHVALUES"), &mut state.prng)?;
    let hash = read(state, key)?;
    let ranks = sample.begin(hash.map_or(0, Hash::len), reply)?;
    for (name, value) in ranks.into_iter().filter_map(|rank| hash?.at(rank)) {
        begin_pair(reply, sample.has_values);
        reply.bulk(name);
        if sample.has_values {
            reply.value(value);
        }
    }
    Ok(())
}

fn field<'a>(state: &'a State, key: &[u8], name: &[u8]) -> Result<Option<&'a [u8]>, CommandError> {
    Ok(read(state, key)?.and_then(|hash| hash.get(name)))
}

/// A key that holds a hash or nothing, to be changed.
struct Writer<'k> {
    record: Locator<'k>,
    is_paged: bool,
}

impl<'k> Writer<'k> {
    fn open(state: &mut State, key: &'k [u8]) -> Result<Writer<'k>, CommandError> {
        let (place, found) = state.settle(key);
        let is_paged = match found.map(Record::view) {
            None | Some(View::Hash(_)) => false,
            Some(View::Collection(collection)) if collection.kind() == Type::Hash => true,
            Some(_) => return Err(CommandError::WrongType),
        };
        Ok(Writer { record: Locator::new(&mut state.table, place, key), is_paged })
    }

    /// Sets a field, and creates the hash if needed. Returns true if the field is new.
    fn put(&mut self, state: &mut State, name: &[u8], value: &[u8]) -> Result<bool, CommandError> {
        let Locator { key, place, .. } = self.record;
        if self.is_paged {
            return Ok(Editor::reopen(state, self.record, Type::Hash)?.put(FIELDS, Key::hashed(name), value));
        }
        let mark = state.table.field_mark(name);
        let set = |record: &mut Record| {
            let fields = record.fields_mut().expect("`open` has checked the type");
            let is_new = fields.set(mark, name, value);
            (is_new, ORDERED_MAX < fields.len() || (1 < fields.len() && RECORD_BYTES_MAX < fields.weight()))
        };
        let Some((is_new, is_large)) = self.record.update(&mut state.table, set) else {
            let mut fields = Fields::default();
            fields.set(mark, name, value);
            state.table.insert(place, Record::hash(place.mark, key, fields, Stamp::ZERO));
            return Ok(true);
        };
        if is_large && level::GROUPS <= state.level {
            self.convert(state);
        }
        Ok(is_new)
    }

    /// Returns true if the field existed. The hash may be empty afterwards.
    fn remove(&mut self, state: &mut State, name: &[u8]) -> Result<bool, CommandError> {
        if self.is_paged {
            return Ok(Editor::reopen(state, self.record, Type::Hash)?.remove(FIELDS, Key::hashed(name)));
        }
        // Every update counts as a change for WATCH.
        let stored = || Hash::of(&state.table, self.record.find(&state.table)?)?.get(name);
        if !state.table.watches().is_empty() && stored().is_none() {
            return Ok(false);
        }
        let mark = state.table.field_mark(name);
        let remove =
            |record: &mut Record| record.fields_mut().is_some_and(|fields| fields.remove(mark, name));
        Ok(self.record.update(&mut state.table, remove) == Some(true))
    }

    /// Moves the fields into a collection. Only a hash that was written below feature level 3 can have many.
    #[cold]
    fn convert(&mut self, state: &mut State) {
        let record = state.table.take(self.record.place, self.record.key).expect("it was just changed");
        let deadline = record.deadline();
        let fields = record.into_fields().expect("it was just changed");
        let mut sorted: Vec<_> = fields.items().iter().map(|f| (Key::hashed(f.name()), f.value())).collect();
        sorted.arrange_by_key(|(key, _)| *key);
        let mut editor = Editor::replacing(state, self.record.key, Type::Hash);
        sorted.into_iter().for_each(|(key, value)| _ = editor.add(FIELDS, key, value));
        state.put_deadline(self.record.place, self.record.key, deadline);
        self.is_paged = true;
    }
}
