//! The JSON commands that only read documents. A *legacy* path lacks the leading `$`, and gives one value
//! instead of an array of all matches.

use super::{Cost, Dialect, Extent, Json, Path, last_path, load, no_key, no_path, parse_stored, stored};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::strings::next;
use crate::commands::views::blob::Value;
use crate::commands::views::json::need::Span;
use crate::commands::views::json::select::{VISIT_BYTES, count};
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
/// `JSON.ARRINDEX` parses this many elements, and then this many times more until it knows the result.
const SEARCHED_FIRST: usize = 2;
const SEARCHED_GROWTH: usize = 16;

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
    let document = load(state, key, cost, |need| match op {
        Op::JsonObjkeys => need.add_with(&path, |object| object.each().extend_to(Extent::Place)),
        _ => need.add(&path, Extent::Outline),
    })?;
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
        | (Op::JsonArrlen, Some(value @ (Json::Array(_) | Json::Sparse(_))))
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
        (Op::JsonArrlen, Json::Sparse(sparse)) => reply.count(sparse.len()),
        (Op::JsonStrlen, Json::String(text)) => reply.count(text.len()),
        (Op::JsonObjlen, Json::Object(members)) => reply.count(members.count()),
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
    let document = parse_stored(&state.table, stored, cost, |need| {
        paths.iter().for_each(|path| need.add(path, Extent::Whole));
    })?;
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
                let document =
                    parse_stored(&state.table, stored, cost, |need| need.add(&path, Extent::Whole))?;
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
    let search = Search { wanted, start, stop };
    let (stored, mut count_max) = (stored(state, key)?.ok_or_else(|| no_path(&path, ""))?, SEARCHED_FIRST);
    let document = loop {
        let span = Span { first: start, last: if stop == 0 { -1 } else { stop }, count_max };
        let document = parse_stored(&state.table, stored, cost, |need| {
            need.add_with(&path, |array| {
                array.extend_to(Extent::Outline);
                array.elements(span).extend_to(Extent::Whole);
            });
        })?;
        let is_decided = |array: &Json| !matches!(array, Json::Sparse(_)) || search.index_in(array).is_some();
        if !cost.takes_excerpt_of(stored)
            || path.select(&path.segments, &document, &mut cost.visits)?.values().all(is_decided)
        {
            break document;
        }
        count_max *= SEARCHED_GROWTH;
    };
    let selection = path.select(&path.segments, &document, &mut cost.visits)?;
    if !path.is_legacy() {
        reply.array(selection.values().len());
    } else if selection.values().next().and_then(Json::array_len).is_none() {
        return Err(no_path(&path, " or not an array"));
    }
    for value in selection.values().take(if path.is_legacy() { 1 } else { usize::MAX }) {
        let compared = match value {
            Json::Array(elements) => elements.len(),
            Json::Sparse(sparse) => sparse.items().len(),
            _ => {
                reply.null();
                continue;
            }
        };
        count(&mut cost.visits, compared * (1 + text.len() / VISIT_BYTES))?;
        reply.integer(search.index_in(value).unwrap_or(-1));
    }
    Ok(())
}

/// The arguments of `JSON.ARRINDEX`.
struct Search {
    wanted: Json,
    start: i64,
    stop: i64,
}

impl Search {
    /// The index of the wanted value, or -1. Returns `None` if the search comes to a gap first.
    fn index_in(&self, array: &Json) -> Option<i64> {
        let len = array.array_len()?;
        let at = |index| super::edit::from_start(index, len).clamp(0, len as i64) as usize;
        for at in at(self.start).min(len.saturating_sub(1))..if self.stop == 0 { len } else { at(self.stop) }
        {
            if *array.child(at)? == self.wanted {
                return Some(at as i64);
            }
        }
        Some(-1)
    }
}
