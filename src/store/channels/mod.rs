//! `PUBLISH`, and the internal commands that serve subscribers and blocked clients. None of them changes the state.
//!
//! A message only becomes an event (`resp::events`), which the host passes to the front ends of its node.

pub(crate) use crate::resp::events::{Class, Events};

use crate::blob::Value;
use crate::error::{CommandError, Outcome};
use crate::keys::kind_name;
use crate::numbers::integer;
use crate::reply::Reply;
use crate::resp::Op;
use crate::resp::batch::{Args, Command};
use crate::resp::command::{Flags, Group};
use crate::resp::events::{MESSAGE_BYTES_MAX, PEEK_GROUP, PEEK_IDS, RelayHead};
use crate::resp::named::Name;
use crate::resp::waiting::{NOTICE_HEAD, Notice, Status, connection_of, stream_option};
use crate::state::State;
use crate::streams;
use crate::strings::next;

/// Relayed messages are dropped once they are this old, because a replica that catches up relays what is long past.
const RELAYED_AGE_MS_MAX: u64 = 30_000;

/// PUBLISH channel message [receivers], SPUBLISH channel message [receivers]. The front end adds its count of receivers, so that all
/// replicas make the same reply.
pub(crate) fn publish(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (channel, message) = (next(&mut args)?, next(&mut args)?);
    let receivers = args.next().map_or(Ok(0), integer)?;
    let message =
        if state.staged.is_some() { Value::of(message, state.level) } else { Value::Inline(message) };
    if MESSAGE_BYTES_MAX < message.len() {
        return Err(CommandError::text(format!(
            "ERR a message of {} bytes exceeds the limit of {MESSAGE_BYTES_MAX}; store it under a key, and publish the key",
            message.len()
        )));
    }
    let class = if op == Op::Publish { Class::Message } else { Class::ShardMessage };
    if state.events.wants(class) {
        state.events.push(class, channel, message.chunks(&state.table));
    }
    reply.integer(receivers);
    Ok(())
}

/// RELAY head messages.
pub(crate) fn relay(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (head, messages) = (next(&mut args)?, next(&mut args)?);
    let stamp = RelayHead::decode(head).ok_or(CommandError::Syntax)?.stamp;
    if state.events.wants(Class::Relayed) && state.now.0.saturating_sub(stamp.0) < RELAYED_AGE_MS_MAX {
        state.events.push(Class::Relayed, head, [messages]);
    }
    reply.ok();
    Ok(())
}

/// PEEK question subject key...
pub(crate) fn peek(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (question, subject) = (next(&mut args)?, next(&mut args)?);
    match question {
        PEEK_IDS => {
            let ids: Vec<String> = args.map(|key| streams::last_id(state, key)).collect();
            reply.simple(&ids.join(" "));
        }
        PEEK_GROUP => reply.count(args.any(|key| streams::is_readable(state, key, subject)).into()),
        _ => reply.count(args.any(|key| has_type(state, key, subject)).into()),
    }
    Ok(())
}

fn has_type(state: &State, key: &[u8], name: &[u8]) -> bool {
    state.look(key).is_some_and(|record| kind_name(record.view()).as_bytes() == name)
}

/// What a reply in RESP3 means for a blocked client.
pub(crate) fn status_of(reply: &[u8]) -> Status {
    match reply {
        b"_\r\n" => Status::Waits,
        _ if reply.starts_with(b"-WRONGTYPE") => Status::WrongType,
        _ => Status::Done,
    }
}

/// Tells the node of a named command that has run, if it is the attempt of a blocked client.
pub(crate) fn note_attempt(state: &mut State, name: &Name<'_>, command: &Command<'_>, status: Status) {
    let op = command.op;
    if !op.flags().has(Flags::BLOCKING.and(Flags::WRITE)) || !state.events.wants(Class::Relayed) {
        return;
    }
    let Some(connection) = connection_of(name) else { return };
    let group = stream_option("GROUP", command.args()).unwrap_or_default();
    let mut notice = Notice::of_attempt((connection, status), op, command.args(), |key| match op.group() {
        Group::List => has_type(state, key, b"list"),
        Group::SortedSet => has_type(state, key, b"zset"),
        _ => streams::is_readable(state, key, group),
    });
    if status == Status::WrongType && notice.keys.iter().any(|(_, is_ready)| *is_ready) {
        notice.status = Status::Done;
    }
    state.events.push(Class::Relayed, &NOTICE_HEAD.encode(), [&notice.encode()[..]]);
}
