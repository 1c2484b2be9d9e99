//! The JSON commands that only read documents. A *legacy* path lacks the leading `$`, and gives one value
//! instead of an array of all matches.

use super::{Cost, Dialect, Json, Path, last_path, load, no_key, no_path, parse_stored, stored};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::strings::next;
use crate::commands::views::blob::Value;
use crate::commands::views::json::value::{Style, Text};
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use indexmap::IndexMap;
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_resp::Op;
use quorate_resp::batch::Args;

const TOO_LONG: CommandError = CommandError::ReplyTooLong { limit: REPLY_BYTES_MAX };
const PATHS_MAX: usize = 256;
const WHITESPACE_BYTES_MAX: usize = 256;

pub(super) fn run(
    state: &State,
    op: Op,
    mut args: Args<'_>,
    reply: &mut Reply<'_>,
    cost: &mut Cost,
) -> Outcome {
    match op {
        Op::JsonGet => return get(state, args, reply, cost),
        Op::JsonMget => return mget(state, args, reply, cost),
        Op::JsonArrindex => return arrindex(state, args, reply, cost),
        _ => {}
    }
    let key = next(&mut args)?;
    let path = last_path(args, op, cost)?;
    let document = load(state, key, cost)?;
    if op == Op::JsonType && reply.is_resp3() {
        reply.array(1);
    }
    let Some(document) = document else {
        reply.null();
        return if path.is_legacy() || op == Op::JsonType { Ok(()) } else { Err(no_key()) };
    };
    let selection = path.select(&path.segments, &document, &mut cost.visits)?;
    if !path.is_legacy() {
        reply.array(selection.values().len());
        return selection.values().try_for_each(|value| {
            describe(op, value, reply);
            reply.whole(true)
        });
    }
    match (op, selection.values().next()) {
        (Op::JsonArrlen | Op::JsonStrlen, None) => return Err(no_path(&path, "")),
        (_, None) => reply.null(),
        (Op::JsonType, Some(value))
        | (Op::JsonArrlen, Some(value @ Json::Array(_)))
        | (Op::JsonStrlen, Some(value @ Json::String(_)))
        | (Op::JsonObjkeys | Op::JsonObjlen, Some(value @ Json::Object(_))) => describe(op, value, reply),
        (Op::JsonStrlen, _) => return Err(no_path(&path, " or not a string")),
        (Op::JsonArrlen, _) => return Err(no_path(&path, " or not an array")),
        _ => return Err(no_path(&path, " or not an object")),
    }
    Ok(())
}

/// Replies with the type, the length or the member names of one value, as `op` asks.
fn describe(op: Op, value: &Json, reply: &mut Reply<'_>) {
    match (op, value) {
        (Op::JsonType, _) => reply.bulk(value.type_name().as_bytes()),
        (Op::JsonArrlen, Json::Array(elements)) => reply.count(elements.len()),
        (Op::JsonStrlen, Json::String(text)) => reply.count(text.len()),
        (Op::JsonObjlen, Json::Object(members)) => reply.count(members.len()),
        (Op::JsonObjkeys, Json::Object(members)) => {
            reply.array(members.len());
            members.iter().for_each(|(name, _)| reply.bulk(name.as_bytes()));
        }
        _ => reply.null(),
    }
}

/// JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path...].
fn get(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>, cost: &mut Cost) -> Outcome {
    let key = next(&mut args)?;
    let (style, paths) = get_options(args, Dialect::at(state.level), cost)?;
    let Some(stored) = stored(state, key)? else {
        reply.null();
        return Ok(());
    };
    if paths.len() == 1 && paths[0].is_root() && style == Style::default() {
        whole(stored, &paths[0], reply);
        return Ok(());
    }
    let document = parse_stored(&state.table, stored, cost)?;
    let is_legacy = paths.iter().all(Path::is_legacy);
    let mut found = IndexMap::new();
    for path in &paths {
        let values: Vec<&Json> = path.select(&path.segments, &document, &mut cost.visits)?.values().collect();
        if is_legacy && values.is_empty() {
            return Err(no_path(path, ""));
        }
        found.insert(&path.text, values);
    }
    let mut text = Text::new(style, REPLY_BYTES_MAX);
    match paths.len() {
        1 => write_values(&mut text, &found[0], is_legacy),
        _ => text.object(found.iter(), |text, values| write_values(text, values, is_legacy)),
    }
    send(&text, reply, cost)
}

fn get_options<'a>(
    mut args: Args<'a>,
    dialect: Dialect,
    cost: &mut Cost,
) -> Result<(Style<'a>, Vec<Path>), CommandError> {
    let (mut style, mut paths) = (Style::default(), Vec::new());
    while let Some(arg) = args.next() {
        let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
        let whitespace = match () {
            _ if is("INDENT") => &mut style.indent,
            _ if is("NEWLINE") => &mut style.newline,
            _ if is("SPACE") => &mut style.space,
            _ if is("NOESCAPE") => continue,
            _ if is("FORMAT") && dialect == Dialect::Redis && !cost.accepts_level_3() => {
                return Err(CommandError::text(
                    "ERR FORMAT is not supported; write .format for a member of that name",
                ));
            }
            _ if paths.len() == PATHS_MAX => {
                return Err(CommandError::limit(format!("ERR JSON.GET takes at most {PATHS_MAX} paths")));
            }
            _ => {
                paths.push(cost.parse_path(arg)?);
                continue;
            }
        };
        *whitespace = next(&mut args)?;
        if WHITESPACE_BYTES_MAX < whitespace.len() {
            return Err(CommandError::limit(format!(
                "ERR INDENT, NEWLINE and SPACE take at most {WHITESPACE_BYTES_MAX} bytes"
            )));
        }
    }
    if paths.is_empty() {
        paths.push(cost.parse_path(b".")?);
    }
    Ok((style, paths))
}

/// JSON.MGET key... path. A key of another type is null, like a missing one.
fn mget(state: &State, args: Args<'_>, reply: &mut Reply<'_>, cost: &mut Cost) -> Outcome {
    let (count, path) =
        (args.clone().count().saturating_sub(1), cost.parse_path(args.clone().last().unwrap_or_default())?);
    reply.array(count);
    for key in args.take(count) {
        match stored(state, key).ok().flatten() {
            None => reply.null(),
            Some(stored) if path.is_root() => {
                whole(stored, &path, reply);
                reply.whole(true)?;
            }
            Some(stored) => {
                cost.admit_next()?;
                let document = parse_stored(&state.table, stored, cost)?;
                let values: Vec<&Json> =
                    path.select(&path.segments, &document, &mut cost.visits)?.values().collect();
                if path.is_legacy() && values.is_empty() {
                    reply.null();
                    continue;
                }
                let mut text = Text::new(Style::default(), REPLY_BYTES_MAX);
                write_values(&mut text, &values, path.is_legacy());
                send(&text, reply, cost)?;
            }
        }
    }
    Ok(())
}

/// Replies with the stored text. A legacy path gets it without the brackets.
fn whole(stored: Value<'_>, root: &Path, reply: &mut Reply<'_>) {
    let skip = usize::from(root.is_legacy());
    let len = stored.len().saturating_sub(2 * skip);
    match stored {
        Value::Inline(bytes) => reply.bulk(bytes.get(skip..skip + len).unwrap_or_default()),
        Value::Large(reference) => reply.large(reference.whole().slice(skip, len)),
    }
}

fn write_values(text: &mut Text<'_>, values: &[&Json], is_legacy: bool) {
    match values.first() {
        Some(first) if is_legacy => text.value(first),
        _ => text.array(values.iter().copied()),
    }
}

fn send(text: &Text<'_>, reply: &mut Reply<'_>, cost: &mut Cost) -> Outcome {
    if text.is_too_long() {
        reply.looked_at(text.bytes.len() / 32);
        return Err(TOO_LONG);
    }
    reply.bulk(&text.bytes);
    // A reply is charged only for the bytes that fit, so charge the text here.
    if reply.is_too_long() {
        cost.add(text.bytes.len());
    }
    reply.whole(true)
}

/// JSON.ARRINDEX key path value [start [stop]]. `stop` is excluded, and 0 stands for the end.
fn arrindex(state: &State, mut args: Args<'_>, reply: &mut Reply<'_>, cost: &mut Cost) -> Outcome {
    let (key, path, text) = (next(&mut args)?, cost.parse_path(next(&mut args)?)?, next(&mut args)?);
    cost.add_argument(text);
    let (wanted, start, stop) =
        (Json::parse(text)?, args.next().map_or(Ok(0), integer)?, args.next().map_or(Ok(0), integer)?);
    if args.next().is_some() {
        return Err(CommandError::Arity("json.arrindex".into()));
    }
    let document = load(state, key, cost)?.ok_or_else(|| no_path(&path, ""))?;
    let selection = path.select(&path.segments, &document, &mut cost.visits)?;
    if !path.is_legacy() {
        reply.array(selection.values().len());
    } else if selection.values().next().and_then(Json::as_array).is_none() {
        return Err(no_path(&path, " or not an array"));
    }
    for value in selection.values().take(if path.is_legacy() { 1 } else { usize::MAX }) {
        let Some(elements) = value.as_array() else {
            reply.null();
            continue;
        };
        crate::commands::views::json::select::count(
            &mut cost.visits,
            elements.len() * (1 + text.len() / crate::commands::views::json::select::VISIT_BYTES),
        )?;
        let at =
            |index| super::edit::from_start(index, elements.len()).clamp(0, elements.len() as i64) as usize;
        let mut range = at(start).min(elements.len().saturating_sub(1))..if stop == 0 {
            elements.len()
        } else {
            at(stop)
        };
        reply.integer(range.find(|at| elements[*at] == wanted).map_or(-1, |at| at as i64));
    }
    Ok(())
}
