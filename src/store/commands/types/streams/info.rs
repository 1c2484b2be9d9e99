//! `XINFO`: describes a stream, its groups and their consumers.
//!
//! `radix-tree-keys` and `radix-tree-nodes` are derived from the length.

use super::entries::NODE_ENTRIES;
use super::id::Id;
use super::layout::{
    CONSUMERS, Consumer, GROUPS, Group, Pending, Stream, owned_id, write_each, write_entries,
};
use super::{Subcommand, is, no_group, subcommand, subcommand_syntax};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::pass::Span;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use quorate_resp::Op;
use quorate_resp::batch::Args;

const SUBCOMMANDS: [Subcommand; 3] = [
    ("CONSUMERS", "<key> <group>", (2, 2), "Describe the consumers of a group."),
    ("GROUPS", "<key>", (1, 1), "Describe the groups of a stream."),
    ("STREAM", "<key> [FULL [COUNT <count>]]", (1, usize::MAX), "Describe a stream."),
];

const ALL: (Id, Id) = (Id::MIN, Id::MAX);
/// How many entries `FULL` lists without `COUNT`.
const LISTED: usize = 10;

pub(super) fn run(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Some(subject) = subcommand(Op::Xinfo, &SUBCOMMANDS, &mut args, reply)? else { return Ok(()) };
    let key = next(&mut args)?;
    let stream = Stream::read(state, key)?.ok_or(CommandError::NoSuchKey)?;
    match (subject, &args.collect::<Vec<_>>()[..]) {
        ("CONSUMERS", &[name]) => {
            let group = stream.group(name).ok_or_else(|| no_group(key, name))?;
            write_consumers(state, key, group, reply);
        }
        ("GROUPS", _) => write_groups(state, key, reply),
        (_, []) => write_stream(stream, reply),
        (_, &[full]) if is(full, "FULL") => write_full(state, key, LISTED, reply),
        (_, &[full, option, count]) if is(full, "FULL") && is(option, "COUNT") => {
            let count = match integer(count)? {
                ..0 => LISTED,
                0 => usize::MAX,
                count => count as usize,
            };
            write_full(state, key, count, reply);
        }
        _ => return Err(subcommand_syntax(Op::Xinfo, subject)),
    }
    Ok(())
}

/// Writes the name of a map's next field. The caller writes its value.
fn field<'r, 'a>(reply: &'r mut Reply<'a>, name: &str) -> &'r mut Reply<'a> {
    reply.bulk(name.as_bytes());
    reply
}

fn write_consumers(state: &mut State, key: &[u8], group: Group, reply: &mut Reply<'_>) {
    let (span, now) = (Stream::reopen(state, key).consumer_span(group), state.now.0);
    let since = |at: u64| now.saturating_sub(at) as i64;
    write_each(state, (key, span), reply, |stream, entry, reply| {
        let consumer = Consumer::of(entry);
        reply.map(4);
        field(reply, "name").bulk(consumer.name);
        field(reply, "pending").count(stream.owned(group, consumer, ALL).len());
        field(reply, "idle").integer(since(consumer.seen_at));
        field(reply, "inactive").integer(consumer.active_at.map_or(-1, since));
    });
}

fn write_groups(state: &mut State, key: &[u8], reply: &mut Reply<'_>) {
    let span = Span::forward(GROUPS, 0..Stream::reopen(state, key).groups().len());
    write_each(state, (key, span), reply, |stream, entry, reply| {
        let (name, group) = (entry.key.name, Group::of(entry));
        reply.map(6);
        field(reply, "name").bulk(name);
        field(reply, "consumers").count(stream.consumers(group).len());
        field(reply, "pending").count(stream.pending(group, ALL).len());
        write_progress(stream, group, reply);
    });
}

/// Writes three fields of a map: `last-delivered-id`, `entries-read` and `lag`.
fn write_progress(stream: Stream<'_>, group: Group, reply: &mut Reply<'_>) {
    group.last.write(field(reply, "last-delivered-id"));
    for (name, value) in [("entries-read", group.read.map(|read| read as i64)), ("lag", stream.lag(group))] {
        match value {
            Some(value) => field(reply, name).integer(value),
            None => field(reply, name).null(),
        }
    }
}

/// Writes seven fields of a map. Clients expect the two about Redis's radix tree, so they are estimated from
/// the length.
fn write_counters(stream: Stream<'_>, reply: &mut Reply<'_>) {
    let nodes = stream.len().div_ceil(NODE_ENTRIES);
    field(reply, "length").count(stream.len());
    field(reply, "radix-tree-keys").count(nodes);
    field(reply, "radix-tree-nodes").count(nodes + 1);
    stream.meta.last.write(field(reply, "last-generated-id"));
    stream.meta.deleted_max.write(field(reply, "max-deleted-entry-id"));
    field(reply, "entries-added").integer(stream.meta.added as i64);
    stream.first_id().write(field(reply, "recorded-first-entry-id"));
}

fn write_stream(stream: Stream<'_>, reply: &mut Reply<'_>) {
    reply.map(10);
    write_counters(stream, reply);
    field(reply, "groups").count(stream.groups().len());
    for (name, rank) in [("first-entry", 0), ("last-entry", stream.len().saturating_sub(1))] {
        match stream.entries().at(rank) {
            Some(entry) => stream.write_entry(entry, field(reply, name)),
            None => field(reply, name).null(),
        }
    }
}

/// Writes the reply of `XINFO STREAM ... FULL`, with at most `count` entries in each list.
fn write_full(state: &mut State, key: &[u8], count: usize, reply: &mut Reply<'_>) {
    let stream = Stream::reopen(state, key);
    let (len, groups) = (stream.len(), stream.groups().len());
    reply.map(9);
    write_counters(stream, reply);
    write_entries(state, key, (0..len.min(count), false), field(reply, "entries"));
    field(reply, "groups").array(groups);
    reply.each(0..groups, |reply, rank| write_full_group(state, key, (rank, count), reply));
}

/// The first `count` entries of a span.
fn first(span: Span, count: usize) -> Span {
    Span::forward(span.tree, span.ranks.start..span.ranks.start + span.ranks.len().min(count))
}

fn write_full_group(state: &mut State, key: &[u8], (rank, count): (usize, usize), reply: &mut Reply<'_>) {
    let stream = Stream::reopen(state, key);
    let entry = stream.tree(GROUPS).at(rank).expect("the rank is below the length");
    let group = Group::of(entry);
    reply.map(7);
    field(reply, "name").bulk(entry.key.name);
    write_progress(stream, group, reply);
    let (all, consumers) = (stream.pending_span(group, ALL), stream.consumer_span(group).ranks);
    field(reply, "pel-count").count(all.ranks.len());
    write_each(state, (key, first(all, count)), field(reply, "pending"), |stream, entry, reply| {
        let pending = Pending::of(entry);
        reply.array(4);
        pending.id.write(reply);
        reply.bulk(stream.owner(pending));
        reply.integer(pending.delivered_at as i64);
        reply.integer(pending.deliveries as i64);
    });
    field(reply, "consumers").array(consumers.len());
    reply.each(consumers, |reply, rank| write_full_consumer(state, (key, group), (rank, count), reply));
}

fn write_full_consumer(
    state: &mut State,
    (key, group): (&[u8], Group),
    (rank, count): (usize, usize),
    reply: &mut Reply<'_>,
) {
    let stream = Stream::reopen(state, key);
    let consumer = Consumer::of(stream.tree(CONSUMERS).at(rank).expect("the rank is below the length"));
    reply.map(5);
    field(reply, "name").bulk(consumer.name);
    field(reply, "seen-time").integer(consumer.seen_at as i64);
    field(reply, "active-time").integer(consumer.active_at.map_or(-1, |at| at as i64));
    let owned = stream.owned_span(group, consumer, ALL);
    field(reply, "pel-count").count(owned.ranks.len());
    write_each(state, (key, first(owned, count)), field(reply, "pending"), |stream, entry, reply| {
        if let Some(pending) = stream.pending_entry(group, owned_id(entry)) {
            reply.array(3);
            pending.id.write(reply);
            reply.integer(pending.delivered_at as i64);
            reply.integer(pending.deliveries as i64);
        }
    });
}
