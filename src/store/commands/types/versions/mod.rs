//! The `VERSION.*` commands: a history of named versions, ordered by version vectors. `history` has the
//! stored form.
//!
//! Each version has a *writer* and *parents*, and a *head* is a version without children. A *position*
//! identifies a version within its history. Each version of a writer must descend from that writer's previous
//! one. Otherwise the vectors of two concurrent versions of that writer would look ordered.

mod history;

use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use history::{History, Version};
use quorate_core::base::Arrange;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::versions::{DATA_BYTES_MAX, LISTED_MAX, NAME_BYTES_MAX, WRITERS_MAX};

pub(crate) fn run(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    if !op.is_read() {
        return publish(state, key, Request::parse(op, args)?, reply);
    }
    let history = History::at(state, key)?;
    match op {
        Op::VersionGet => get(&history, next(&mut args)?, reply),
        Op::VersionCompare => compare(&history, next(&mut args)?, next(&mut args)?, reply),
        Op::VersionHeads => write_names(&history, &history.heads(), reply),
        _ => list(&history, args, reply),
    }
}

/// VERSION.PUBLISH key name writer [PARENTS count parent...] [DATA bytes], and VERSION.MERGE key name writer [DATA bytes].
struct Request<'a> {
    name: &'a [u8],
    writer: &'a [u8],
    /// `None` stands for all heads.
    parents: Option<Vec<&'a [u8]>>,
    data: &'a [u8],
}

impl<'a> Request<'a> {
    fn parse(op: Op, mut args: Args<'a>) -> Result<Request<'a>, CommandError> {
        let (name, writer) = (name("version", next(&mut args)?)?, name("writer", next(&mut args)?)?);
        let (mut parents, mut data) = (None, None);
        while let Some(option) = args.next() {
            if option.eq_ignore_ascii_case(b"DATA") && data.is_none() {
                data = Some(next(&mut args)?);
            } else if option.eq_ignore_ascii_case(b"PARENTS") && op == Op::VersionPublish && parents.is_none()
            {
                let count = count("PARENTS", next(&mut args)?, WRITERS_MAX)?;
                parents = Some((0..count).map(|_| next(&mut args)).collect::<Result<_, _>>()?);
            } else {
                return Err(CommandError::Syntax);
            }
        }
        let data = data.unwrap_or_default();
        if DATA_BYTES_MAX < data.len() {
            return Err(refusal(format_args!(
                "ERR DATA has {} bytes, but the limit is {DATA_BYTES_MAX}; store it under a key, and pass that key",
                data.len()
            )));
        }
        let parents = (op == Op::VersionPublish).then(|| parents.unwrap_or_default());
        Ok(Request { name, writer, parents, data })
    }

    /// The positions of the parents, ascending.
    fn parents(&self, history: &History<'_>) -> Result<Vec<u32>, CommandError> {
        let Some(names) = &self.parents else { return Ok(history.heads()) };
        let position = |name: &&[u8]| {
            history.position(name).ok_or_else(|| {
                refusal(format_args!("NOPARENT the parent '{}' is unknown; publish it first", shown(name)))
            })
        };
        let mut parents = names.iter().map(position).collect::<Result<Vec<_>, _>>()?;
        parents.arrange();
        parents.dedup();
        Ok(parents)
    }
}

/// Adds the version and replies with its vector. Publishing an identical version again has no effect.
fn publish(state: &mut State, key: &[u8], request: Request<'_>, reply: &mut Reply<'_>) -> Outcome {
    let history = History::at(state, key)?;
    let (parents, writer) = (request.parents(&history)?, history.writer(request.writer));
    if let Some(position) = history.position(request.name) {
        let known = history.version(position)?;
        let has_same_parents = request.parents.is_none() || known.parents == parents;
        if has_same_parents && writer == Some(known.writer) && known.data == request.data {
            return write_vector(&history, &known.vector, reply);
        }
        let name = shown(request.name);
        return Err(refusal(format_args!(
            "CONFLICT version '{name}' exists with another writer, other parents or other data; choose a new name"
        )));
    }
    if request.parents.is_none() && parents.is_empty() {
        return Err(CommandError::NoSuchKey);
    }
    let (writer, vector) = successor(&history, &request, writer, &parents)?;
    let version = Version { writer, time: state.now.0, parents, vector, data: request.data };
    history::append(state, key, request.name, request.writer, &version)?;
    write_vector(&History::at(state, key)?, &version.vector, reply)
}

/// Returns the writer index and the version vector of a new version.
fn successor(
    history: &History<'_>,
    request: &Request<'_>,
    writer: Option<u32>,
    parents: &[u32],
) -> Result<(u32, Vec<u32>), CommandError> {
    let newest = history.newest();
    let writer = writer.unwrap_or(newest.len() as u32);
    let index = writer as usize;
    if WRITERS_MAX <= index {
        return Err(refusal(format_args!(
            "ERR writer '{}' would exceed the limit of {WRITERS_MAX} writers of a history; use the name of an earlier writer",
            shown(request.writer)
        )));
    }
    let mut vector = vec![0; newest.len().max(index + 1)];
    for parent in parents {
        let inherited = history.version(*parent)?.vector;
        vector.iter_mut().zip(inherited).for_each(|(own, count)| *own = count.max(*own));
    }
    if let Some(&last) = newest.get(index)
        && vector[index] < counter(&history.version(last)?.vector, index)
    {
        let (writer, last) = (shown(request.writer), shown(history.name(last)?));
        return Err(refusal(format_args!(
            "FORK writer '{writer}' has published '{last}', which is not an ancestor of this version; \
             add it to the parents, or use another writer name"
        )));
    }
    vector[index] = vector[index].saturating_add(1);
    Ok((writer, vector))
}

/// VERSION.GET key name.
fn get(history: &History<'_>, name: &[u8], reply: &mut Reply<'_>) -> Outcome {
    let Some(position) = history.position(name) else {
        reply.null();
        return Ok(());
    };
    let version = history.version(position)?;
    reply.map(5);
    reply.bulk(b"writer");
    reply.bulk(history.writer_name(version.writer)?);
    reply.bulk(b"time");
    reply.integer(version.time as i64);
    reply.bulk(b"parents");
    write_names(history, &version.parents, reply)?;
    reply.bulk(b"vector");
    write_vector(history, &version.vector, reply)?;
    reply.bulk(b"data");
    reply.bulk(version.data);
    Ok(())
}

/// VERSION.COMPARE key first second.
fn compare(history: &History<'_>, first: &[u8], second: &[u8], reply: &mut Reply<'_>) -> Outcome {
    let first = history.version(known(history, first)?)?.vector;
    let second = history.version(known(history, second)?)?.vector;
    let covers =
        |a: &[u32], b: &[u32]| b.iter().enumerate().all(|(writer, count)| *count <= counter(a, writer));
    reply.simple(match (covers(&first, &second), covers(&second, &first)) {
        (true, true) => "equal",
        (true, false) => "after",
        (false, true) => "before",
        (false, false) => "concurrent",
    });
    Ok(())
}

/// VERSION.LIST key [AFTER name] [COUNT count].
fn list(history: &History<'_>, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut after, mut wanted) = (None, LISTED_MAX);
    while let Some(option) = args.next() {
        if option.eq_ignore_ascii_case(b"AFTER") {
            after = Some(known(history, next(&mut args)?)?);
        } else if option.eq_ignore_ascii_case(b"COUNT") {
            wanted = count("COUNT", next(&mut args)?, LISTED_MAX)?;
        } else {
            return Err(CommandError::Syntax);
        }
    }
    write_names(history, &history.versions_after(after).take(wanted).collect::<Vec<_>>(), reply)
}

fn write_names(history: &History<'_>, positions: &[u32], reply: &mut Reply<'_>) -> Outcome {
    reply.array(positions.len());
    for position in positions {
        reply.bulk(history.name(*position)?);
    }
    Ok(())
}

fn write_vector(history: &History<'_>, vector: &[u32], reply: &mut Reply<'_>) -> Outcome {
    let counters = || (0..).zip(vector).filter(|(_, count)| **count != 0);
    reply.map(counters().count());
    for (writer, count) in counters() {
        reply.bulk(history.writer_name(writer)?);
        reply.integer(i64::from(*count));
    }
    Ok(())
}

fn counter(vector: &[u32], writer: usize) -> u32 {
    vector.get(writer).copied().unwrap_or(0)
}

/// The position of a version that must exist.
fn known(history: &History<'_>, name: &[u8]) -> Result<u32, CommandError> {
    history.position(name).ok_or_else(|| {
        refusal(format_args!("NOVERSION there is no version '{}'; VERSION.LIST shows the names", shown(name)))
    })
}

fn name<'a>(kind: &str, name: &'a [u8]) -> Result<&'a [u8], CommandError> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(name);
    }
    Err(refusal(format_args!("ERR the {kind}'s name has {} bytes; use 1 to {NAME_BYTES_MAX}", name.len())))
}

fn count(option: &str, text: &[u8], most: usize) -> Result<usize, CommandError> {
    let number = integer(text)?;
    let count = usize::try_from(number).ok().filter(|count| *count <= most);
    count.ok_or_else(|| refusal(format_args!("ERR {option} is {number}; use 0 to {most}")))
}

fn shown(name: &[u8]) -> impl std::fmt::Display {
    name[..name.len().min(NAME_BYTES_MAX)].escape_ascii()
}

fn refusal(text: std::fmt::Arguments<'_>) -> CommandError {
    CommandError::Model(text.to_string())
}
