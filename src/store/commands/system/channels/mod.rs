//! `PUBLISH`, and the internal commands that serve subscribers and blocked clients. None of them changes a key.
//!
//! A message only becomes an event (`resp::events`), which the host passes to the front ends of its node.

pub(crate) mod waiters;

use super::named::records;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::streams;
use crate::commands::types::strings::next;
use crate::commands::views::blob::Value;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use quorate_core::base::level;
use quorate_resp::Op;
use quorate_resp::batch::{Args, Command};
use quorate_resp::command::Flags;
use quorate_resp::events::{
    Class, MESSAGE_BYTES_MAX, PEEK_AWAITED, PEEK_CONTENTION, PEEK_ENTRIES, PEEK_GROUP, PEEK_IDS,
    PEEK_NEWEST_CLIENT, PEEK_TIME, RelayHeader,
};
use quorate_resp::named::Name;
use quorate_resp::waiting::{
    CONSUMERS, LIST, NOTICE_HEADER, Notice, SORTED_SET, Status, connection_of, kind, stream_option,
};

/// Relayed messages are dropped once they are this old, because a replica that catches up would relay
/// messages from long ago.
const RELAYED_AGE_MS_MAX: u64 = 30_000;

/// PUBLISH channel message [receivers], SPUBLISH channel message [receivers]. The reply repeats `receivers`,
/// or is 0 without it. Front ends omit that argument, and put the number of receivers into the reply
/// themselves.
pub(crate) fn publish(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (channel, message) = (next(&mut args)?, next(&mut args)?);
    let receivers = args.next().map_or(Ok(0), integer)?;
    let message =
        if state.entry.staged.is_some() { Value::of(message, state.level) } else { Value::Inline(message) };
    if MESSAGE_BYTES_MAX < message.len() {
        return Err(CommandError::limit(format!(
            "ERR a message of {} bytes exceeds the limit of {MESSAGE_BYTES_MAX}; store it under a key, and publish the key",
            message.len()
        )));
    }
    let class = if op == Op::Publish { Class::Message } else { Class::ShardMessage };
    if state.local.events.wants(class) {
        state.local.events.push(class, channel, message.chunks(&state.table));
    }
    reply.integer(receivers);
    Ok(())
}

/// RELAY header messages: passes `messages` to the front ends of every node that applies the entry. If they
/// are a notice about a blocked client, it also updates the list of waiters.
pub(crate) fn relay(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (header, messages) = (next(&mut args)?, next(&mut args)?);
    let timestamp = RelayHeader::decode(header).ok_or(CommandError::Syntax)?.timestamp;
    if RelayHeader::decode(header) == Some(NOTICE_HEADER)
        && let Some(notice) = Notice::decode(messages)
    {
        waiters::update(state, &notice, b"");
    }
    if state.local.events.wants(Class::Relayed)
        && state.now.0.saturating_sub(timestamp.0) < RELAYED_AGE_MS_MAX
    {
        state.local.events.push(Class::Relayed, header, [messages]);
    }
    reply.ok();
    Ok(())
}

/// PEEK question subject key...: a read with which a front end asks about its blocked clients, for example
/// whether a key is ready for them. `question` is one of the `PEEK_` constants, and decides what `subject`
/// means. Any other question asks whether one of the keys has the type `subject`.
pub(crate) fn peek(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (question, subject) = (next(&mut args)?, next(&mut args)?);
    let last_ids = |keys: Args<'_>| Vec::from_iter(keys.map(|key| streams::last_id(state, key))).join(" ");
    let is_level_4 = level::V4 <= state.level;
    match question {
        PEEK_IDS => reply.simple(&last_ids(args)),
        PEEK_GROUP => reply.count(args.any(|key| is_ready(state, key, CONSUMERS, subject)).into()),
        PEEK_ENTRIES if is_level_4 => {
            match args
                .clone()
                .try_fold(false, |any, key| Some(any | streams::has_unread(state, key, subject)?))
            {
                Some(has_unread) => reply.simple(&format!("{}{}", u8::from(has_unread), last_ids(args))),
                None => reply.count(1),
            }
        }
        PEEK_AWAITED if is_level_4 => reply.bulk(&waiters::awaited(state, subject)),
        PEEK_CONTENTION if is_level_4 => match waiters::contention(state, subject, args) {
            Some(contention) => reply.bulk(&contention.encode()),
            None => reply.count(0),
        },
        PEEK_NEWEST_CLIENT if level::V6 <= state.level => {
            reply.bulk(&records::newest_client(state).0.to_le_bytes())
        }
        PEEK_TIME if level::V6 <= state.level => reply.bulk(&state.now.0.to_le_bytes()),
        _ => reply.count(args.any(|key| has_type(state, key, subject)).into()),
    }
    Ok(())
}

fn has_type(state: &State, key: &[u8], name: &[u8]) -> bool {
    state.peek(key).is_some_and(|record| record.type_name().as_bytes() == name)
}

/// Whether the key would end the wait of a blocked client. `kind` says what the client waits for: a list, a
/// sorted set or a stream. For a stream, `group` is the consumer group.
fn is_ready(state: &State, key: &[u8], kind: u64, group: &[u8]) -> bool {
    match kind {
        LIST => has_type(state, key, b"list"),
        SORTED_SET => has_type(state, key, b"zset"),
        _ => streams::has_unread(state, key, group) != Some(false),
    }
}

/// Runs a script or a transaction. As in Redis, an element that it both adds and removes wakes nobody.
#[inline(never)]
pub(crate) fn atomically<R>(state: &mut State, run: impl FnOnce(&mut State) -> R) -> R {
    let start = state.local.events.position();
    let result = run(state);
    state.local.events.end_atomic(start);
    result
}

/// What a reply in RESP3 means for a blocked client.
pub(crate) fn status_of(reply: &[u8]) -> Status {
    match reply {
        b"_\r\n" => Status::Waits,
        _ if reply.starts_with(b"-WRONGTYPE") => Status::WrongType,
        _ => Status::Done,
    }
}

/// If a `ONCE` that has just run is a blocked client's attempt at its command, updates the list of waiters
/// and notifies the node's front ends.
pub(crate) fn note_attempt(state: &mut State, name: &Name<'_>, command: &Command<'_>, status: Status) {
    let op = command.op;
    if !op.flags().has(Flags::BLOCKING.and(Flags::WRITE)) {
        return;
    }
    let Some(connection) = connection_of(name) else { return };
    let group = stream_option("GROUP", command.args()).unwrap_or_default();
    let kind = kind(op, command.args());
    let mut notice =
        Notice::of_attempt((connection, status), op, command.args(), |key| is_ready(state, key, kind, group));
    if status == Status::WrongType && notice.keys.iter().any(|(_, is_ready)| *is_ready) {
        notice.status = Status::Done;
    }
    waiters::update(state, &notice, group);
    if state.local.events.wants(Class::Relayed) {
        state.local.events.push(Class::Relayed, &NOTICE_HEADER.encode(), [&notice.encode()[..]]);
    }
}
