//! Commands on keys of any type.

use crate::commands::reply::Reply;
use crate::commands::state::access::is_listed;
use crate::commands::state::{State, memory};
use crate::commands::system::named::records::flush_others;
use crate::commands::types::collection::args::is;
use crate::commands::types::collection::pass::{self, Span, Subject};
use crate::commands::types::model;
use crate::commands::types::strings::next;
use crate::commands::{search, work};
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use crate::table::bucket::Bucket;
use crate::table::collection::pages;
use crate::table::collection::{Reader, TREES_MAX};
use crate::table::hidden::is_hidden;
use crate::table::record::{Record, View};
use crate::table::usage;
use crate::table::{Table, in_order};
use quorate_core::base::Prng;
use quorate_core::base::bounds::SMALL_MAX;
use quorate_core::base::level;
use quorate_core::limits::VALUE_BYTES_MAX;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::blob::Reference;
use quorate_resp::database;
use quorate_resp::events::Class;
use std::borrow::Cow;
use std::cell::Cell;

/// DEL key..., UNLINK key...: with both commands, large values are freed later, in small steps.
pub(crate) fn del(state: &mut State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut deleted = 0;
    for key in args {
        if state.remove(key) {
            state.notify(Class::Generic, "del", key);
            deleted += 1;
        }
    }
    reply.count(deleted);
    Ok(())
}

/// EXISTS key..., TOUCH key...: a key that is named twice counts twice.
pub(crate) fn exists(state: &State, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.count(args.filter(|key| state.peek(key).is_some()).count());
    Ok(())
}

/// RENAME source destination, RENAMENX source destination. The expiry moves with the value.
pub(crate) fn rename(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (from, to) = (next(&mut args)?, next(&mut args)?);
    state.look(from).ok_or(CommandError::NoSuchKey)?;
    let moves = from != to && (op == Op::Rename || state.peek(to).is_none());
    if moves {
        search::admit_record(state, from, to)?;
    }
    if moves && state.peek(to).is_none() {
        memory::admit_within_margin(state, to.len().saturating_sub(from.len()) as u64)?;
    }
    if moves && let Some(record) = state.table.take(state.table.place(from), from) {
        if level::V6 <= state.level && search::is_indexed(state, to) {
            state.measure(record.size().min(VALUE_BYTES_MAX as u64) / 2);
        }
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

/// COPY source destination [DB database] [REPLACE]. The copy has the same expiry.
pub(crate) fn copy(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (from, mut to) = (next(&mut args)?, Cow::from(next(&mut args)?));
    let mut replace = false;
    while let Some(option) = args.next() {
        if option.eq_ignore_ascii_case(b"REPLACE") {
            replace = true;
        } else if !option.eq_ignore_ascii_case(b"DB") {
            return Err(CommandError::Syntax);
        } else {
            to = in_database(state, &to, next(&mut args)?)?.into();
        }
    }
    let to = &*to;
    if from == to {
        return Err(CommandError::SameKey);
    }
    let source = state.look(from).filter(|_| replace || state.peek(to).is_none());
    source.map_or(Ok(()), |source| model::admit_copy(state, source, state.peek(to)))?;
    source.map_or(Ok(()), |_| search::admit_record(state, from, to))?;
    let copy = source.cloned();
    reply.integer(i64::from(copy.is_some()));
    if let Some(mut record) = copy {
        // Deleted hashes are freed at a rate proportional to the bytes of commands, but a short COPY can
        // create many fields. Without this extra freeing, repeated copies would allocate faster than memory
        // is freed.
        if let View::Hash(fields) | View::Object(_, fields) = record.view() {
            state.table.drop_step(2 * fields.len());
        }
        if level::V6 <= state.level {
            // A batch of copies and deletions must not pile up the pages of the deleted collections.
            pages::step(&mut state.table);
        }
        pages::copy(&mut state.table, &mut record);
        state.put_record(to, record);
        state.notify(Class::Generic, "copy_to", to);
    }
    Ok(())
}

/// The key of the same name in another database.
fn in_database(state: &State, key: &[u8], number: &[u8]) -> Result<Vec<u8>, CommandError> {
    let number = database::of_number(integer(number)?).filter(|it| *it == 0 || level::V4 <= state.level);
    let name = database::name(key);
    // In database 0 such a name would stand for another key, in another hash slot.
    if database::name(name) != name {
        return Err(CommandError::text(database::RESERVED_KEY));
    }
    Ok(database::stored(name, number.ok_or(CommandError::Database)?).into())
}

/// MOVE key database.
pub(crate) fn move_key(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let from = next(&mut args)?;
    let to = &in_database(state, from, next(&mut args)?)?[..];
    if from == to {
        return Err(CommandError::SameKey);
    }
    let moves = state.look(from).is_some() && state.peek(to).is_none();
    if moves {
        search::admit_record(state, from, to)?;
    }
    if moves && let Some(record) = state.table.take(state.table.place(from), from) {
        state.measure(record.weight());
        state.put_record(to, record);
        state.notify(Class::Generic, "move_from", from);
        state.notify(Class::Generic, "move_to", to);
    }
    reply.integer(moves.into());
    Ok(())
}

/// MEMORY USAGE key [SAMPLES count]: the bytes that count against the memory limit. A collection does not know the size of its large
/// values, so that is estimated from its first elements.
pub(crate) fn memory(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    const SAMPLES: usize = 128;
    let verb = next(&mut args)?;
    if is(verb, "HELP") {
        reply.array(2);
        reply.simple("USAGE <key> [SAMPLES <count>]");
        reply.simple("    Return the bytes of a key and its value.");
        return Ok(());
    } else if !is(verb, "USAGE") {
        let shown = verb[..verb.len().min(128)].escape_ascii();
        return Err(CommandError::text(format!("ERR unknown subcommand '{shown}'. Try MEMORY HELP.")));
    }
    let (key, mut samples) = (args.next().ok_or(CommandError::Arity("memory|usage".into()))?, SAMPLES);
    while let Some(option) = args.next() {
        samples = match integer(args.next().filter(|_| is(option, "SAMPLES")).ok_or(CommandError::Syntax)?)? {
            ..0 => return Err(CommandError::Syntax),
            0 => usize::MAX,
            count => SAMPLES.max(count as usize),
        };
    }
    let Some(record) = state.peek(key) else {
        reply.null();
        return Ok(());
    };
    let mut bytes = usage::size(record) as usize;
    if let Some(View::Collection(collection)) = record.cached_view() {
        let lens: [usize; TREES_MAX] =
            std::array::from_fn(|tree| Reader::new(&state.table, collection).tree(tree).len());
        for (tree, len) in lens.into_iter().enumerate() {
            let (seen, mut large) = (len.clamp(1, samples), 0);
            let sampled = if state.table.blobs().has_chunks() { len.min(seen) } else { 0 };
            pass::scan(state, Subject::Key(key), Span::forward(tree, 0..sampled), |_, entry| {
                large += Reference::parse(entry.value).map_or(0, Reference::len);
                true
            });
            bytes += large.saturating_mul(len) / seen;
            reply.looked_at(seen);
        }
    }
    reply.count(bytes);
    Ok(())
}

/// TYPE key.
pub(crate) fn kind(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.simple(state.peek(next(&mut args)?).map_or("none", Record::type_name));
    Ok(())
}

/// The number of random positions that RANDOMKEY tries before it falls back to a scan.
const DRAWS_MAX: usize = 1024;
/// A database with less than this fraction of the records is not worth the tries. RANDOMKEY then chooses among `CANDIDATES` of its keys.
const SPARSE_RATIO: usize = 16;
const CANDIDATES: usize = 8;

/// RANDOMKEY: tries random positions in the hash table, as Redis does, until one holds a visible key. With
/// few keys and many buckets that may take long, so after `DRAWS_MAX` tries it scans from a random start
/// instead.
pub(crate) fn randomkey(state: &mut State, database: u8, reply: &mut Reply<'_>) -> Outcome {
    let (table, mut prng, looked_at) = (&state.table, state.entry.prng.clone(), Cell::new(0));
    let visible = |record: &&Record| {
        looked_at.set(looked_at.get() + 1);
        is_listed(state, database, record)
    };
    let is_sparse =
        database != 0 && level::V6 <= state.level && SPARSE_RATIO * table.keys_of(database) < table.len();
    let drawn =
        (0..if is_sparse { 0 } else { DRAWS_MAX }).find_map(|_| draw(table, &mut prng).filter(visible));
    match drawn.or_else(|| {
        if database == 0 {
            scan_from_random_record(table, visible, &mut prng)
        } else {
            let mut found = around(table, database, state.level < level::V6, &mut prng).filter(visible);
            if !is_sparse {
                return found.next();
            }
            let found = Vec::from_iter(found.take(CANDIDATES));
            found.get(prng.below(found.len().max(1) as u64) as usize).copied()
        }
    }) {
        Some(record) => reply.bulk(database::name(record.key())),
        None => reply.null(),
    }
    state.measure(
        work::VISIT
            * if drawn.is_some() || database != 0 { looked_at.get() } else { table.len() + looked_at.get() }
                as u64,
    );
    // For a user who may see few keys, the command examines many records, so charge for them.
    if state.entry.access.scope.is_some() {
        reply.looked_at(looked_at.get());
    }
    state.entry.prng = prng;
    Ok(())
}

/// Tries one random position. Each bucket counts as having a little over three times the average number of
/// records, so that a record that is alone in its bucket is drawn no more often than others.
fn draw<'t>(table: &'t Table, prng: &mut Prng) -> Option<&'t Record> {
    let buckets = table.bucket_count();
    let bucket = table.bucket(prng.below(buckets as u64) as usize);
    let places = (2 + 3 * table.len() / buckets).max(bucket.len());
    let place = prng.below(places as u64) as usize;
    (place < bucket.len()).then(|| in_order(bucket)[place])
}

/// Picks a record by a random index, and returns the first visible record from there on.
fn scan_from_random_record<'t>(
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
    // Test the records in a fixed order, because the order decides whether a user's patterns run out of
    // matching steps.
    let least =
        |bucket: Bucket<'t>| in_order(bucket).into_iter().filter(visible).min_by_key(|record| record.key());
    found.or_else(|| later.find_map(least))
}

/// The records of the buckets that have keys of a database, starting from a random bucket. With `repeats`, it ends with the last
/// bucket, so some come twice.
fn around<'t>(
    table: &'t Table,
    database: u8,
    repeats: bool,
    prng: &mut Prng,
) -> impl Iterator<Item = &'t Record> + use<'t> {
    let start = prng.below(table.bucket_count() as u64) as usize;
    let earlier = table.buckets_of(database).take_while(move |at| repeats || *at < start);
    table.databases.buckets(database, start).chain(earlier).flat_map(|at| in_order(table.bucket(at)))
}

/// DBSIZE: as in Redis, keys that are expired count until they are purged.
pub(crate) fn dbsize(state: &State, database: u8, reply: &mut Reply<'_>) -> Outcome {
    reply.count(state.table.keys_of(database));
    Ok(())
}

/// FLUSHALL or FLUSHDB [ASYNC | SYNC]: in both modes, the memory is freed later, in small steps. `only` is
/// the database to flush, or `None` for all.
pub(crate) fn flush(
    state: &mut State,
    only: Option<u8>,
    mut args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let known = |mode: &[u8]| mode.eq_ignore_ascii_case(b"ASYNC") || mode.eq_ignore_ascii_case(b"SYNC");
    if args.next().is_some_and(|mode| !known(mode)) || args.next().is_some() {
        return Err(CommandError::Syntax);
    }
    // Indexes belong to database 0.
    let keeps_other_data = |only: &u8| {
        state.table.keys_of(*only) < state.keys() || *only != 0 && !state.local.search.indexes.is_empty()
    };
    if let Some(only) = only.filter(keeps_other_data) {
        flush_one(state, only);
        reply.ok();
        return Ok(());
    }
    // Each bucket has an upper bound of its records' sizes. If the table may hold a record above `SMALL_MAX`,
    // the flush must reset all those bounds, so charge for that.
    if SMALL_MAX < state.table.used_memory() - state.local.search.bounds || SMALL_MAX < state.exact_memory() {
        state.measure(state.table.bucket_count() as u64 / 4);
    }
    flush_others(state);
    crate::commands::search::reload(state);
    reply.ok();
    Ok(())
}

/// Deletes the keys of one database, one by one.
fn flush_one(state: &mut State, only: u8) {
    if only == 0 {
        crate::commands::search::drop_all(state);
    }
    if state.table.keys_of(only) == 0 {
        return;
    }
    for at in Vec::from_iter(state.table.buckets_of(only)) {
        let all = in_order(state.table.bucket(at));
        let keys = all
            .iter()
            .map(|record| record.key())
            .filter(|key| database::split(key).1 == only && !is_hidden(key));
        let keys = Vec::from_iter(keys.map(Vec::from));
        state.measure(work::VISIT * all.len() as u64);
        keys.iter().for_each(|key| _ = state.table.remove(state.table.place(key), key));
    }
}
