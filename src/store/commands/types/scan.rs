//! KEYS, and SCAN, HSCAN, SSCAN and ZSCAN with cursors that survive changes.
//!
//! Redis promises that an element which exists from the first call to the last is returned at least once. A
//! key never leaves its hash bucket, so SCAN keeps that promise by using the bucket's number as its cursor.
//! In a collection (a value stored as a tree of pages), the cursor is the hash of the next member.
//!
//! For HSCAN of a large hash that is not yet a collection, the cursor counts down from the number of fields
//! to 0. A removal only moves a field to a lower index (see `fields`), so the fields that have not been
//! returned stay below the cursor.

use super::collection::pass::{self, Marks, Span, Subject};
use super::hashes::{self};
use super::sorted_sets::score;
use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::state::access::is_listed;
use crate::commands::views::hash::Expiring;
use crate::commands::views::hash::Hash;
use crate::error::{CommandError, Outcome};
use crate::numbers::{DIGITS_MAX, decimal, integer};
use crate::table::append_in_order;
use crate::table::collection::{Key, Type};
use crate::table::fields::{Field, ORDERED_MAX};
use crate::table::record::Record;
use quorate_core::base::level;
use quorate_resp::batch::Args;
use quorate_resp::database;
use quorate_resp::glob::Pattern;
use quorate_resp::reply::double_text;

/// Marks the cursor of a collection. A scan that began before its hash became a collection starts again.
const PAGED: u64 = 1 << Key::HASH_BITS;
/// From feature level 4 on, SCAN reads a longer bucket in 256 parts, because its keys could exceed the limit of a reply.
const BUCKET_LEN_MAX: usize = 512;
/// A cursor holds the bucket's number in its low bits, and the part's number from this bit on. The bits from
/// 32 on belong to the front end.
const PART_SHIFT: u32 = 24;

struct Options<'a> {
    pattern: Option<Pattern<'a>>,
    count: usize,
    /// The `TYPE` option.
    kind: Option<&'a [u8]>,
    /// False with `NOVALUES`.
    values: bool,
}

impl<'a> Options<'a> {
    fn new() -> Options<'a> {
        Options { pattern: None, count: 10, kind: None, values: true }
    }
    /// `of_keys` is true for SCAN, and false for the scans of one key's elements.
    fn parse(mut args: Args<'a>, of_keys: bool, level: u64) -> Result<Options<'a>, CommandError> {
        let mut options = Options::new();
        while let Some(option) = args.next() {
            if level::V2 <= level && option.eq_ignore_ascii_case(b"NOVALUES") {
                if of_keys {
                    return Err(CommandError::NoValuesInScan);
                }
                options.values = false;
                continue;
            }
            let value = next(&mut args)?;
            match () {
                _ if option.eq_ignore_ascii_case(b"MATCH") => {
                    options.pattern = Some(value).filter(|p| *p != b"*").map(Pattern::new);
                }
                _ if option.eq_ignore_ascii_case(b"COUNT") => match integer(value)? {
                    count if count < 1 => return Err(CommandError::Syntax),
                    count => options.count = count as usize,
                },
                _ if option.eq_ignore_ascii_case(b"TYPE") && of_keys => options.kind = Some(value),
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(options)
    }
    fn matches(&self, name: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| pattern.matches(name))
    }
    /// Charges the reply for the examined records and the pattern matching. Fails if the pattern has run out
    /// of steps.
    fn charge(&self, looked_at: usize, reply: &mut Reply<'_>) -> Outcome {
        reply.looked_at(looked_at);
        reply.spent += self.pattern.as_ref().map_or(0, Pattern::steps);
        match &self.pattern {
            Some(pattern) if pattern.is_too_costly() => Err(CommandError::Pattern),
            _ => Ok(()),
        }
    }
    fn wants(&self, record: &Record) -> bool {
        let of_kind = |kind: &[u8]| kind.eq_ignore_ascii_case(record.type_name().as_bytes());
        self.matches(database::name(record.key())) && self.kind.is_none_or(of_kind)
    }
}

fn parse_cursor(text: &[u8]) -> Result<usize, CommandError> {
    let digits = std::str::from_utf8(text).ok().filter(|t| t.bytes().all(|b| b.is_ascii_digit()));
    digits.and_then(|d| d.parse::<u64>().ok()).map(|c| c as usize).ok_or(CommandError::Cursor)
}

fn header(reply: &mut Reply<'_>, cursor: usize, len: usize) {
    reply.array(2);
    reply.bulk(decimal(cursor as i64, &mut [0; DIGITS_MAX]));
    reply.array(len);
}

/// SCAN cursor [MATCH pattern] [COUNT n] [TYPE type].
pub(crate) fn scan(state: &State, database: u8, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let start = parse_cursor(next(&mut args)?)?;
    let options = Options::parse(args, true, state.level)?;
    let (table, count) = (&state.table, state.table.bucket_count());
    let has_parts = level::V4 <= state.level;
    let mut part = u8::try_from(start >> PART_SHIFT).ok().filter(|_| has_parts).unwrap_or(0);
    let start = start - (usize::from(part) << PART_SHIFT);
    let (mut records, mut end) = (Vec::new(), start.min(count));
    while end < count && records.len() < options.count {
        let bucket = table.bucket(end);
        let len = bucket.iter().take(BUCKET_LEN_MAX + 1).count();
        if 0 < part || (has_parts && BUCKET_LEN_MAX < len) {
            append_in_order(bucket.part(part), &mut records);
            part = part.wrapping_add(1);
            if 0 < part {
                continue;
            }
        } else if 0 < len {
            append_in_order(bucket, &mut records);
        }
        end = match database {
            // Replicas differ in which empty buckets count as used, so the cursor must not depend on that.
            0 if options.count <= records.len() || end + 1 == count => end + 1,
            0 => table.next_used(end + 1).unwrap_or(count),
            _ => table.databases.buckets(database, end + 1).next().unwrap_or(count),
        };
    }
    let found: Vec<_> =
        records.iter().filter(|r| is_listed(state, database, r) && options.wants(r)).collect();
    // Most of a small store's buckets are empty, and an empty bucket costs less than a record.
    options.charge(records.len() + end.saturating_sub(start) / 32, reply)?;
    header(reply, if end < count { usize::from(part) << PART_SHIFT | end } else { 0 }, found.len());
    found.iter().for_each(|record| reply.bulk(database::name(record.key())));
    Ok(())
}

/// KEYS pattern, in the order of SCAN.
pub(crate) fn keys(state: &State, database: u8, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let pattern = Some(next(&mut args)?).filter(|pattern| *pattern != b"*").map(Pattern::new);
    let options = Options { pattern, ..Options::new() };
    let (mut found, mut records, mut seen) = (Vec::new(), Vec::new(), 0);
    for at in state.table.buckets_of(database) {
        // Sorted before they are matched: whether a pattern runs out of steps depends on the order.
        append_in_order(state.table.bucket(at), &mut records);
        seen += records.len();
        found.extend(records.drain(..).filter(|r| is_listed(state, database, r) && options.wants(r)));
    }
    // The table's set of used buckets can include emptied ones, so the number of visited buckets differs
    // after a snapshot load. All buckets are therefore charged, as in SCAN.
    options.charge(seen + state.table.bucket_count() / 32, reply)?;
    reply.array(found.len());
    found.iter().for_each(|record| reply.bulk(database::name(record.key())));
    Ok(())
}

/// HSCAN key cursor [MATCH pattern] [COUNT n] [NOVALUES].
pub(crate) fn hscan(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let cursor = parse_cursor(next(&mut args)?)?;
    let Some(hash) = hashes::read(state, key)? else {
        header(reply, 0, 0);
        return Ok(());
    };
    let options = Options::parse(args, false, state.level)?;
    let Hash::Fields(_, fields) = hash else {
        return entries(state, (key, Type::Hash), cursor, &options, reply);
    };
    let items = fields.items();
    let (low, high) = if items.len() <= ORDERED_MAX {
        (0, items.len())
    } else {
        let high = if cursor == 0 { items.len() } else { cursor.min(items.len()) };
        (high.saturating_sub(options.count), high)
    };
    let found: Vec<&Field> = items[low..high].iter().filter(|f| options.matches(Field::name(f))).collect();
    options.charge(high - low, reply)?;
    header(reply, low, (1 + usize::from(options.values)) * found.len());
    for field in found {
        reply.bulk(field.name());
        if options.values {
            reply.value(field.value());
        }
    }
    Ok(())
}

/// SSCAN or ZSCAN key cursor [MATCH pattern] [COUNT n].
pub(crate) fn members(state: &mut State, kind: Type, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    let cursor = parse_cursor(next(&mut args)?)?;
    if super::collection::read(state, key, kind)?.is_none() {
        header(reply, 0, 0);
        return Ok(());
    }
    let options = Options::parse(args, false, state.level)?;
    if !options.values {
        return Err(CommandError::NoValuesInScan);
    }
    entries(state, (key, kind), cursor, &Options { values: kind != Type::Set, ..options }, reply)
}

/// Runs one call of HSCAN, SSCAN or ZSCAN on a collection, whose tree is ordered by hash. As in Redis, one
/// call covers all of a small collection.
fn entries(
    state: &mut State,
    (key, kind): (&[u8], Type),
    cursor: usize,
    options: &Options<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let (subject, now) = (Subject::Key(key), state.now);
    let tree = subject.read(&state.table).tree(0);
    let (start, len) = (tree.rank(Key::new((cursor as u64).saturating_sub(PAGED), &[])), tree.len());
    let count = if len <= ORDERED_MAX { usize::MAX } else { options.count };
    let (mut found, mut visited, mut last, mut cursor) = (Marks::default(), 0, 0, 0);
    pass::scan(state, subject, Span::forward(0, start..len), |reader, entry| {
        // A cursor cannot point between equal hashes.
        if count <= visited && entry.key.order != last {
            cursor = PAGED | entry.key.order;
            return false;
        }
        let is_expired = kind == Type::Hash && Expiring::new(reader, now).is_expired(entry.key);
        if !is_expired && options.matches(entry.key.name) {
            found.push(visited);
        }
        (visited, last) = (visited + 1, entry.key.order);
        true
    });
    options.charge(visited, reply)?;
    header(reply, cursor as usize, (1 + usize::from(options.values)) * found.len());
    let steps = found.iter().next().unwrap_or(0)..found.iter().next_back().map_or(0, |last| last + 1);
    let mut is_found = steps.clone().map(|step| found.contains(step));
    pass::scan(state, subject, Span::forward(0, start + steps.start..start + steps.end), |_, entry| {
        if is_found.next() == Some(true) {
            reply.bulk(entry.key.name);
            match kind {
                Type::SortedSet => reply.bulk(double_text(score::decode(entry.value)).as_bytes()),
                _ if options.values => reply.value(entry.value),
                _ => {}
            }
        }
        reply.wants_more()
    });
    Ok(())
}
