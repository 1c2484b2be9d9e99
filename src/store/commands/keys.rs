//! Commands on keys of any type.

use super::channels::Class;
use super::reply::Reply;
use super::state::State;
use super::system::acl::scope::is_listed;
use super::system::named::records::flush_others;
use super::types::model;
use super::types::strings::next;
use super::{memory, work};
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::bucket::Bucket;
use crate::table::collection::pages;
use crate::table::record::{Record, View};
use crate::table::{Table, in_order};
use quorate_core::base::Prng;
use quorate_core::base::bounds::SMALL_MAX;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use std::cell::Cell;

/// DEL key..., UNLINK key...: large values are dropped in later steps either way.
pub(crate) fn del(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut gone = 0;
    for key in args {
        if state.remove(key) {
            state.notify(Class::Generic, "del", key);
            gone += 1;
        }
    }
    reply.count(gone);
    Ok(())
}

/// EXISTS key..., TOUCH key...: a key that is named twice counts twice.
pub(crate) fn exists(state: &State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(args.filter(|key| state.look(key).is_some()).count());
    Ok(())
}

/// RENAME source destination, RENAMENX source destination. The expiry moves with the value.
pub(crate) fn rename(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (from, to) = (next(&mut args)?, next(&mut args)?);
    state.look(from).ok_or(CommandError::NoSuchKey)?;
    let moves = from != to && (op == Op::Rename || state.look(to).is_none());
    if moves && state.look(to).is_none() {
        memory::admit_within_margin(state, to.len().saturating_sub(from.len()) as u64)?;
    }
    if moves && let Some(record) = state.table.take(state.table.place(from), from) {
        state.put_record(to, record);
        state.notify(Class::Generic, "rename_from", from);
        state.notify(Class::Generic, "rename_to", to);
    }
    if op == Op::Rename {
        reply.ok();
    } else {
        reply.integer(i64::from(moves));
    }
    Ok(())
}

/// COPY source destination [DB 0] [REPLACE]. The copy has the same expiry.
pub(crate) fn copy(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (from, to) = (next(&mut args)?, next(&mut args)?);
    let mut replace = false;
    while let Some(option) = args.next() {
        if option.eq_ignore_ascii_case(b"REPLACE") {
            replace = true;
        } else if !option.eq_ignore_ascii_case(b"DB") {
            return Err(CommandError::Syntax);
        } else if integer(next(&mut args)?)? != 0 {
            return Err(CommandError::Database);
        }
    }
    if from == to {
        return Err(CommandError::SameKey);
    }
    let source = state.look(from).filter(|_| replace || state.look(to).is_none());
    source.map_or(Ok(()), |source| model::admit_copy(state, source, state.look(to)))?;
    let copy = source.cloned();
    reply.integer(i64::from(copy.is_some()));
    if let Some(mut record) = copy {
        // Deleted hashes are freed at a pace that follows the bytes of commands, and a short COPY can create many fields. Without this,
        // repeated copies would allocate faster than that pace frees.
        if let View::Hash(fields) | View::Object(_, fields) = record.view() {
            state.table.drop_step(2 * fields.len());
        }
        pages::copy(&mut state.table, &mut record);
        state.put_record(to, record);
        state.notify(Class::Generic, "copy_to", to);
    }
    Ok(())
}

/// TYPE key.
pub(crate) fn kind(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let record = state.look(next(&mut args)?);
    reply.simple(record.map_or("none", |r| kind_name(r.view())));
    Ok(())
}

/// The name that clients know a type by.
pub(crate) fn kind_name(view: View<'_>) -> &'static str {
    match view {
        View::String(_) => "string",
        View::Hash(_) => "hash",
        View::Object(kind, _) => kind.name(),
        View::Collection(collection) => collection.kind().name(),
        View::Page(_) => "none",
    }
}

/// Places that RANDOMKEY draws before it counts.
const DRAWS_MAX: usize = 1024;

/// RANDOMKEY: draws places, as Redis does, until one holds a key to be seen. Where keys are few and buckets many that may take long: then
/// the key of a drawn number is looked for.
pub(crate) fn randomkey(state: &mut State, reply: &mut Reply<'_>) -> Outcome {
    let (table, mut prng, looked_at) = (&state.table, state.prng.clone(), Cell::new(0));
    let visible = |record: &&Record| {
        looked_at.set(looked_at.get() + 1);
        is_listed(state, record)
    };
    let drawn = (0..DRAWS_MAX).find_map(|_| draw(table, &mut prng).filter(visible));
    match drawn.or_else(|| count_off(table, visible, &mut prng)) {
        Some(record) => reply.bulk(record.key()),
        None => reply.null(),
    }
    state.measure(
        work::VISIT * if drawn.is_some() { looked_at.get() } else { table.len() + looked_at.get() } as u64,
    );
    // A user who may see few keys makes it read many.
    if state.access.scope.is_some() {
        reply.looked_at(looked_at.get());
    }
    state.prng = prng;
    Ok(())
}

/// One try. A bucket has places for three times as many records as buckets hold on average, and some: so a record that has its bucket
/// for itself is drawn no more often than others.
fn draw<'t>(table: &'t Table, prng: &mut Prng) -> Option<&'t Record> {
    let buckets = table.bucket_count();
    let bucket = table.bucket(prng.below(buckets as u64) as usize);
    let places = (2 + 3 * table.len() / buckets).max(bucket.len());
    let place = prng.below(places as u64) as usize;
    (place < bucket.len()).then(|| in_order(bucket)[place])
}

/// From the record of a drawn number on, the first that can be seen.
fn count_off<'t>(
    table: &'t Table,
    visible: impl Fn(&&Record) -> bool + Copy,
    prng: &mut Prng,
) -> Option<&'t Record> {
    let mut left = prng.below(table.len().max(1) as u64) as usize;
    let first = table.used().position(|bucket| {
        let is_here = left < bucket.len();
        left -= if is_here { 0 } else { bucket.len() };
        is_here
    })?;
    let found = table.used().nth(first).and_then(|b| in_order(b).into_iter().skip(left).find(visible));
    let mut later = table.used().skip(first + 1).chain(table.used().take(first + 1));
    // In order, because whether a user's patterns run out of steps depends on it.
    let least =
        |bucket: Bucket<'t>| in_order(bucket).into_iter().filter(visible).min_by_key(|record| record.key());
    found.or_else(|| later.find_map(least))
}

/// DBSIZE: as in Redis, keys that are expired count until they are purged.
pub(crate) fn dbsize(state: &State, reply: &mut Reply<'_>) -> Outcome {
    reply.count(state.keys());
    Ok(())
}

/// FLUSHALL or FLUSHDB [ASYNC | SYNC]: the memory is given back in later steps either way.
pub(crate) fn flushall(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let known = |mode: &[u8]| mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC");
    if args.next().is_some_and(|mode| !known(mode)) || args.next().is_some() {
        return Err(CommandError::Syntax);
    }
    // Once a record is not small, the size bounds of all buckets are reset.
    if SMALL_MAX < state.table.used_memory() {
        state.measure(state.table.bucket_count() as u64 / 4);
    }
    flush_others(state);
    super::search::reload(state);
    reply.ok();
    Ok(())
}
