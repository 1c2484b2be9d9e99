//! Streams and their consumer groups. Generated ids and idle times come from the log's time.
//!
//! - `id`: entry ids. `layout`: how a stream lies in the trees of a collection.
//! - `entries` adds, lists and deletes entries. `read` has `XREAD` and `XREADGROUP`, which never wait here (`front::blocking` does).
//! - `groups` manages groups and consumers, `pending` their unacknowledged entries, and `info` describes all of these.

pub(crate) mod dump;
mod entries;
mod groups;
mod id;
mod info;
mod layout;
mod pending;
mod prefetch;
mod read;

pub(crate) use prefetch::add as prefetch;

pub(crate) use read::{has_unread, last_id};

use super::collection::args::is;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use quorate_resp::Op;
use quorate_resp::batch::Args;

/// Runs a stream command whose number of arguments is valid.
pub(crate) fn run(state: &mut State, op: Op, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match op {
        Op::Xadd => entries::add(state, args, reply),
        Op::Xlen => entries::len(state, args, reply),
        Op::Xrange | Op::Xrevrange => entries::range(state, op, args, reply),
        Op::Xdel => entries::delete(state, args, reply),
        Op::Xtrim => entries::trim(state, args, reply),
        Op::Xsetid => entries::set_id(state, args, reply),
        Op::Xread => read::read(state, args, reply),
        Op::Xreadgroup => read::read_group(state, args, reply),
        Op::Xgroup => groups::run(state, args, reply),
        Op::Xack => pending::acknowledge(state, args, reply),
        Op::Xpending => pending::list(state, args, reply),
        Op::Xclaim => pending::claim(state, args, reply),
        Op::Xautoclaim => pending::claim_idle(state, args, reply),
        Op::Xinfo => info::run(state, args, reply),
        _ => Err(CommandError::Syntax),
    }
}

/// Shortens an argument for an error message.
fn quoted(arg: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&arg[..arg.len().min(128)])
}

/// `context` is appended to the error message.
fn no_key_or_group(key: &[u8], group: &[u8], context: &str) -> CommandError {
    let (key, group) = (quoted(quorate_resp::database::name(key)), quoted(group));
    CommandError::text(format!("NOGROUP No such key '{key}' or consumer group '{group}'{context}"))
}

fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    let (key, group) = (quoted(quorate_resp::database::name(key)), quoted(group));
    CommandError::text(format!("NOGROUP No such consumer group '{group}' for key name '{key}'"))
}

/// A subcommand's name, the syntax of its arguments, their minimum and maximum number, and its help text.
type Subcommand = (&'static str, &'static str, (usize, usize), &'static str);

/// Finds the subcommand that `args` begin with, and checks its number of arguments. It answers `HELP` itself, and then returns `None`.
fn subcommand(
    op: Op,
    known: &[Subcommand],
    args: &mut Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Option<&'static str>, CommandError> {
    let (command, name) = (op.name(), args.next().unwrap_or_default());
    let all = || known.iter().chain([&("HELP", "", (0, 0), "Print this help.")]);
    let Some(&(name, _, (min, max), _)) = all().find(|known| is(name, known.0)) else {
        let name = quoted(name);
        return Err(CommandError::text(format!("ERR unknown subcommand '{name}'. Try {command} HELP.")));
    };
    if !(min..=max).contains(&args.clone().count()) {
        return Err(CommandError::Arity(format!("{command}|{name}").to_ascii_lowercase()));
    }
    if name != "HELP" {
        return Ok(Some(name));
    }
    reply.array(1 + 2 * all().count());
    reply.simple(&format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for (name, arguments, _, summary) in all() {
        reply.simple(format!("{name} {arguments}").trim_end());
        reply.simple(&format!("    {summary}"));
    }
    Ok(None)
}

fn subcommand_syntax(op: Op, name: &str) -> CommandError {
    let command = op.name();
    CommandError::text(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."
    ))
}
