//! The commands that copy a value to the cluster, and those that compare it with the source's. The latter are
//! plain reads, so they share no code with `RESTORE`.
//!
//! A value arrives from the RDB parser as a series of *pieces*, such as runs of a list's elements, so that a
//! large one need not fit in memory.

use super::capacity;
use super::fields::{self, Deadlines};
use super::replacement::Replacement;
use super::resp_client::Reply;
use super::target::{Target, now_ms};
use quorate_control::members::Failure;
use quorate_core::limits::LARGE_VALUE_BYTES_MAX;
use quorate_resp::database;
use quorate_resp::rdb::{Collection, Consumer, Counters, Group, Key, Piece, Sink, Word, write};
use quorate_resp::read::number;
use std::rc::Rc;

/// What one pass over the source's keys does with each value.
#[derive(Clone, Copy)]
pub enum Pass {
    /// Only reads the source.
    Validate,
    /// Estimates the memory that a copy would take.
    Measure,
    Copy,
    /// Compares both sides. Expiry times may differ by this many milliseconds.
    Compare(u64),
}

/// How far a value has been read.
#[derive(Default)]
struct Position {
    /// Whether any piece has been read.
    is_begun: bool,
    is_string: bool,
    /// Whether the value is a stream whose entries have all been read, so that only its groups and producers
    /// can follow.
    has_all_entries: bool,
    collection: Option<Collection>,
    elements: usize,
    deadlines: Deadlines,
    /// Its estimated size in the cluster.
    bytes: usize,
}

impl Pass {
    /// Applies this pass to one key. `read` feeds the value's pieces to a sink, and feeds none if the key
    /// does not exist. Returns false for such a key, and for one that has expired.
    pub fn visit(
        self,
        target: &mut Target,
        key: Key,
        read: &mut dyn FnMut(Sink<'_>) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let (key, mut at, mut is_omitted) = (Rc::new(key), Position::default(), false);
        if matches!(self, Pass::Validate) {
            return read(&mut drop).map(|()| true);
        }
        if database::COUNT as u64 <= key.database {
            target.reject(&key, "not supported: a database above 15");
            return read(&mut drop).map(|()| true);
        }
        let (mut value, mut lacks_elements) = (Replacement::new(key.clone()), false);
        let is_expired = key.deadline.is_some_and(|deadline| deadline <= now_ms());
        let outcome = read(&mut |piece| match admit(piece) {
            _ if is_expired => {}
            Piece::Omitted(what) => {
                (is_omitted, lacks_elements) = (true, lacks_elements || !at.has_all_entries);
                target.reject(&key, &format!("not supported: {what}"));
            }
            piece => {
                let next = at.after(&piece);
                match self {
                    Pass::Copy => copy(target, &key, &mut value, &at, piece),
                    Pass::Compare(tolerance) => compare(target, &key, &at, piece, tolerance),
                    Pass::Validate | Pass::Measure => {}
                }
                at = next;
            }
        });
        if let (Pass::Copy, Some(deadline)) = (self, key.deadline.filter(|_| at.is_begun && !at.is_string)) {
            value.write(target, "PEXPIREAT", &[&digits(deadline)]);
        }
        let written = value.finish(target, outcome.is_ok() && !lacks_elements);
        outcome.and(written)?;
        match self {
            Pass::Compare(tolerance) if at.is_begun => compare_whole(target, &key, &at, tolerance),
            Pass::Measure if at.is_begun => measure(target, &key, at.bytes),
            _ => {}
        }
        target.check().map(|()| at.is_begun || is_omitted)
    }
}

impl Position {
    fn after(&self, piece: &Piece) -> Position {
        let (collection, added) = match piece {
            Piece::Elements(collection, elements) => (Some(*collection), elements.len() / collection.width()),
            Piece::ExpiringFields(fields) => (Some(Collection::Hash), fields.len()),
            Piece::Entries(entries) => (None, entries.len()),
            _ => (None, 0),
        };
        Position {
            is_begun: true,
            is_string: matches!(piece, Piece::String(_)),
            has_all_entries: self.has_all_entries || matches!(piece, Piece::Counters(_)),
            collection,
            elements: self.elements + added,
            deadlines: self.deadlines.after(piece),
            bytes: self.bytes + capacity::size(piece),
        }
    }
}

/// Counts a key of a dry run, less the one that it would replace.
fn measure(target: &mut Target, key: &Rc<Key>, size: usize) {
    target.report.keys += 1;
    let Some(partition) = target.capacity.as_ref().and_then(|capacity| capacity.add(key, size)) else {
        return;
    };
    target.expect(key, "MEMORY USAGE", &[b"SAMPLES", b"0"], move |reply| {
        partition.bytes.update(|bytes| bytes.saturating_sub(reply.number().unwrap_or(0)));
        true
    });
}

fn sizes(piece: &Piece) -> impl Iterator<Item = usize> {
    let whole = if let Piece::String(bytes) | Piece::Json(bytes) = piece { Some(bytes) } else { None };
    let (elements, entries): (&[_], &[_]) = match piece {
        Piece::Elements(_, elements) => (elements, &[]),
        Piece::Entries(entries) => (&[], entries),
        _ => (&[], &[]),
    };
    let fields = if let Piece::ExpiringFields(fields) = piece { &fields[..] } else { &[] };
    let fields = fields.iter().flat_map(|field| [&field.name, &field.value]);
    let words = elements.iter().chain(entries.iter().flat_map(|entry| &entry.1));
    words.map(Word::len).chain(fields.chain(whole).map(Vec::len))
}

/// Replaces a part that the cluster would refuse with `Omitted`. A node would close the connection on an
/// oversized value, and refusing a document would not undo its transaction.
fn admit(piece: Piece) -> Piece {
    if let Piece::Json(text) = &piece
        && serde_json::from_slice::<serde_json::Value>(text).is_err()
    {
        return Piece::Omitted("a JSON document that is invalid, or nested deeper than 127 levels".into());
    }
    let fits = sizes(&piece).all(|len| len <= LARGE_VALUE_BYTES_MAX);
    if fits { piece } else { Piece::Omitted(format!("a value above {LARGE_VALUE_BYTES_MAX} bytes")) }
}

fn digits(number: impl ToString) -> Vec<u8> {
    number.to_string().into()
}

fn id(id: u128) -> Vec<u8> {
    format!("{}-{}", id >> 64, id as u64).into()
}

pub(crate) fn slices(elements: &[impl AsRef<[u8]>]) -> Vec<&[u8]> {
    elements.iter().map(AsRef::as_ref).collect()
}

fn copy(target: &mut Target, key: &Rc<Key>, value: &mut Replacement, at: &Position, piece: Piece) {
    let (mut entries, mut counters, mut groups) = (Vec::new(), Counters::default(), Vec::new());
    match (piece, key.deadline) {
        (Piece::String(text), None) => return target.write(key, "SET", &[&text]),
        (Piece::String(text), Some(deadline)) => {
            return target.write(key, "SET", &[&text, b"PXAT", &digits(deadline)]);
        }
        (Piece::Json(text), _) => return value.write(target, "JSON.SET", &[b"$", &text]),
        (Piece::Elements(collection, elements), _) => {
            if collection == Collection::List && 0 < at.elements {
                // Trim to the earlier pieces first, so that a retry does not append these elements twice.
                value.write(target, "LTRIM", &[b"0", &digits(at.elements - 1)]);
            }
            return value.write(target, collection.command().name(), &slices(&elements));
        }
        (Piece::ExpiringFields(expiring), _) => return fields::copy(target, value, expiring),
        (Piece::Entries(some), _) => {
            (counters.last, entries) = (some.last().map_or(0, |entry| entry.0), some)
        }
        (Piece::Counters(all), _) => counters = all,
        (Piece::Group(group, consumer), _) => groups.push((group, Vec::from_iter(consumer))),
        (Piece::Omitted(_), _) => return,
    }
    let payload = write::Value::stream(&mut entries.into_iter(), counters, &groups, true).payload();
    value.write(target, "RESTORE", &[b"0", &payload, b"APPEND"]);
}

fn each<T>(reply: &Reply, expected: &[T], matches: impl Fn(&Reply, &T) -> bool) -> bool {
    reply.items().len() == expected.len()
        && reply.items().iter().zip(expected).all(|(item, it)| matches(item, it))
}

/// Whether the reply is an array of exactly these elements.
fn lists(reply: &Reply, elements: &[Word]) -> bool {
    each(reply, elements, |item, element| item.is(element))
}

fn compare(target: &mut Target, key: &Rc<Key>, at: &Position, piece: Piece, tolerance: u64) {
    let parse = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).ok();
    let columns = |elements: Vec<Word>| -> (Vec<_>, Vec<_>) {
        let mut elements = elements.into_iter();
        std::iter::from_fn(|| elements.next().zip(elements.next())).unzip()
    };
    target.reply_bytes += sizes(&piece).map(|len| len + size_of::<Reply>()).sum::<usize>();
    let before = at.elements;
    match piece {
        Piece::String(value) => target.expect(key, "GET", &[], move |reply| reply.is(&value)),
        Piece::Json(text) => target.expect(key, "JSON.GET", &[], move |reply| {
            reply.is(&text) || parse(&text).is_some_and(|value| parse(reply.text()) == Some(value))
        }),
        Piece::Elements(Collection::List, elements) => {
            target.expect(
                key,
                "LRANGE",
                &[&digits(before), &digits(before + elements.len() - 1)],
                move |reply| lists(reply, &elements),
            );
        }
        Piece::Elements(Collection::Set, members) => {
            let count = members.len();
            target.expect(key, "SMISMEMBER", &slices(&members), move |reply| {
                reply.items().iter().filter(|it| it.is("1")).count() == count
            });
        }
        Piece::Elements(Collection::Hash, elements) => {
            let (names, values) = columns(elements);
            target.expect(key, "HMGET", &slices(&names), move |reply| lists(reply, &values));
            fields::compare_lasting(target, key, &slices(&names));
        }
        Piece::ExpiringFields(expiring) => fields::compare(target, key, expiring, tolerance),
        Piece::Elements(Collection::SortedSet, elements) => {
            let (scores, members) = columns(elements);
            target.expect(key, "ZMSCORE", &slices(&members), move |reply| {
                each(reply, &scores, |item, score| item.number::<f64>() == number(score))
            });
        }
        Piece::Entries(entries) => target.expect(
            key,
            "XRANGE",
            &[&id(entries[0].0), &id(entries[entries.len() - 1].0)],
            move |reply| {
                each(reply, &entries, |item, entry| item.at(0).is(id(entry.0)) && lists(item.at(1), &entry.1))
            },
        ),
        Piece::Counters(counters) => target.expect(key, "XINFO STREAM", &[], move |reply| {
            reply.field("length").is(digits(before))
                && reply.field("last-generated-id").is(id(counters.last))
                && reply.field("max-deleted-entry-id").is(id(counters.deleted_max))
                && reply.field("entries-added").is(digits(counters.added))
        }),
        Piece::Group(group, consumer) => compare_group(target, key, group, consumer),
        Piece::Omitted(_) => {}
    }
}

fn compare_group(target: &mut Target, key: &Rc<Key>, group: Group, consumer: Option<Consumer>) {
    // These replies list all groups, or up to one chunk of pending entries.
    target.reply_bytes += 16 << 10;
    let Some(Consumer { name, pending, .. }) = consumer else {
        return target.expect(key, "XINFO GROUPS", &[], move |reply| {
            reply.items().iter().any(|it| {
                it.field("name").is(&group.name) && it.field("last-delivered-id").is(id(group.last))
            })
        });
    };
    let (first, count) = (id(pending.first().map_or(0, |it| it.id)), digits(pending.len().max(1)));
    target.expect(key, "XPENDING", &[&group.name, &first, b"+", &count, &name], move |reply| {
        each(reply, &pending, |item, it| item.at(0).is(id(it.id)) && item.at(3).is(digits(it.deliveries)))
    });
}

/// Compares what is known only after the last piece: the number of elements and the key's expiry time.
fn compare_whole(target: &mut Target, key: &Rc<Key>, end: &Position, tolerance: u64) {
    let (len, deadline, of_fields) = (end.elements, key.deadline, end.deadlines.clone());
    let mut count = |command| target.expect(key, command, &[], move |reply| reply.number() == Some(len));
    match end.collection {
        Some(Collection::List) => count("LLEN"),
        Some(Collection::Set) => count("SCARD"),
        Some(Collection::SortedSet) => count("ZCARD"),
        Some(Collection::Hash) => fields::compare_count(target, key, len, of_fields.clone()),
        None => {}
    }
    target.expect(key, "PEXPIRETIME", &[], move |reply| match deadline {
        _ if reply.is("-2") && 0 < len && of_fields.may_be_gone() == len => true,
        Some(deadline) => reply.number().is_some_and(|found| deadline.abs_diff(found) <= tolerance),
        None => reply.is("-1"),
    });
    target.report.keys += 1;
}
