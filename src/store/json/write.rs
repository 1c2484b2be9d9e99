//! The commands that change documents. Each edits a parsed copy and then stores its text, so one that fails changes nothing.

use super::select::Selection;
use super::value::{DEPTH_MAX, Style, Text, too_deep};
use super::{Cost, DOCUMENT_BYTES_MAX, FIELD, Json, Path, joined, last_path, load, no_key, no_path, stored};
use crate::blob::{Builder, Value};
use crate::channels::Class;
use crate::error::{CommandError, Outcome};
use crate::record::Kind;
use crate::reply::Reply;
use crate::resp::Op;
use crate::resp::batch::Args;
use crate::state::State;
use crate::strings::next;
use indexmap::IndexMap;
use jsonpath_rust::parser::model::{Segment, Selector};

pub(super) fn run(
    state: &mut State,
    op: Op,
    mut args: Args<'_>,
    reply: &mut Reply<'_>,
    cost: &mut Cost,
) -> Outcome {
    if op == Op::JsonMset {
        return mset(state, args, reply, cost);
    }
    let key = next(&mut args)?;
    if op == Op::JsonDel {
        let deleted = del(state, key, &last_path(args, op)?, cost)?;
        reply.count(deleted);
        return Ok(());
    }
    let path = Path::parse(next(&mut args)?)?;
    match op {
        Op::JsonNumincrby => numincrby(state, (key, &path), next(&mut args)?, reply, cost),
        Op::JsonArrappend => arrappend(state, (key, &path), args, reply, cost),
        _ => set(state, op, (key, &path), args, reply, cost),
    }
}

/// How `JSON.SET` or `JSON.MERGE` puts a value at a path.
#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Always,
    IfAbsent,
    IfPresent,
    Merge,
}

/// A parsed argument, and the length of its text.
type Argument = (Json, usize);

fn argument(state: &State, arg: &[u8]) -> Result<Argument, CommandError> {
    let value = Value::of(arg, state.level);
    check_size(value.len())?;
    Ok((Json::parse(&joined(&state.table, value))?, value.len()))
}

fn check_size(bytes: usize) -> Outcome {
    if bytes <= DOCUMENT_BYTES_MAX {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "ERR the JSON document would have at least {bytes} bytes, above the limit of {DOCUMENT_BYTES_MAX}; split it over several keys"
    )))
}

/// JSON.SET key path value [NX | XX], JSON.MERGE key path patch.
fn set(
    state: &mut State,
    op: Op,
    (key, path): (&[u8], &Path),
    mut args: Args<'_>,
    reply: &mut Reply<'_>,
    cost: &mut Cost,
) -> Outcome {
    let value = argument(state, next(&mut args)?)?;
    let mode = match (args.next(), args.next()) {
        (None, _) if op == Op::JsonMerge => Mode::Merge,
        (None, _) => Mode::Always,
        (Some(option), None) if option.eq_ignore_ascii_case(b"NX") => Mode::IfAbsent,
        (Some(option), None) if option.eq_ignore_ascii_case(b"XX") => Mode::IfPresent,
        _ => return Err(CommandError::Syntax),
    };
    let mut document = load_for(state, key, path, mode, cost)?;
    if put(&mut document, path, value, mode, cost)?
        && let Some(document) = document
    {
        store(state, &[(key, &document)], if mode == Mode::Merge { "json.merge" } else { "json.set" })?;
        reply.ok();
    } else {
        reply.null();
    }
    Ok(())
}

/// Like `load`, but a document that can only be replaced whole is not parsed.
fn load_for(
    state: &State,
    key: &[u8],
    path: &Path,
    mode: Mode,
    cost: &mut Cost,
) -> Result<Option<Json>, CommandError> {
    if path.is_root() && mode != Mode::Merge {
        return Ok(stored(state, key)?.map(|_| Json::Null));
    }
    load(state, key, cost)
}

/// JSON.MSET (key path value)...
fn mset(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>, cost: &mut Cost) -> Outcome {
    if !args.clone().count().is_multiple_of(3) {
        return Err(CommandError::Arity("json.mset".into()));
    }
    let mut documents: IndexMap<&[u8], Option<Json>> = IndexMap::new();
    while let Some(key) = args.next() {
        let (path, value) = (Path::parse(next(&mut args)?)?, argument(state, next(&mut args)?)?);
        if !documents.contains_key(key) {
            documents.insert(key, load_for(state, key, &path, Mode::Always, cost)?);
        }
        if !put(&mut documents[key], &path, value, Mode::Always, cost)? {
            return Err(no_path(&path, ""));
        }
    }
    let documents: Vec<_> =
        documents.iter().filter_map(|(key, document)| Some((*key, document.as_ref()?))).collect();
    store(state, &documents, "json.mset")?;
    reply.ok();
    Ok(())
}

/// Returns whether it has put the value anywhere.
fn put(
    document: &mut Option<Json>,
    path: &Path,
    (value, len): Argument,
    mode: Mode,
    cost: &mut Cost,
) -> Result<bool, CommandError> {
    if path.is_root() {
        match (document.as_mut(), mode) {
            (Some(_), Mode::IfAbsent) | (None, Mode::IfPresent) => return Ok(false),
            (Some(root), Mode::Merge) => root.merge(&value),
            _ => *document = Some(value),
        }
        return Ok(true);
    }
    let root = document.as_mut().ok_or(CommandError::text("ERR new objects must be created at the root"))?;
    let mut locations = locate(&path.segments, root, cost)?;
    match mode {
        Mode::IfPresent if locations.is_empty() => return Ok(false),
        Mode::Merge if value == Json::Null => _ = remove(root, locations),
        _ if locations.is_empty() => return add(root, path, value, cost),
        Mode::IfAbsent => return Ok(false),
        _ => {
            // Descendants come first: once their ancestor has changed, their locations mean something else.
            locations.sort_unstable_by(|a, b| b.cmp(a));
            locations.dedup();
            check_copies(&locations, (value.depth(), len), cost)?;
            for location in &locations {
                match root.descend(location) {
                    Some(target) if mode == Mode::Merge => target.merge(&value),
                    Some(target) => target.clone_from(&value),
                    None => {}
                }
            }
        }
    }
    Ok(true)
}

/// Adds the member that the last segment of the path names.
fn add(root: &mut Json, path: &Path, value: Json, cost: &mut Cost) -> Result<bool, CommandError> {
    let Some((last, parents)) = path.segments.split_last().filter(|_| path.is_static()) else {
        return Err(CommandError::text(
            "ERR wrong static path: only names and indexes can lead to a new member",
        ));
    };
    let Some(location) = locate(parents, root, cost)?.pop() else { return Ok(false) };
    if DEPTH_MAX < location.len() + 1 + value.depth() {
        return Err(too_deep());
    }
    match (last, root.descend(&location)) {
        (Segment::Selector(Selector::Name(name)), Some(Json::Object(members))) => {
            members.insert(name.clone(), value);
            Ok(true)
        }
        (Segment::Selector(Selector::Index(_)), _) => Err(CommandError::text("ERR array index out of range")),
        _ => Ok(false),
    }
}

fn locate(segments: &[Segment], root: &Json, cost: &mut Cost) -> Result<Vec<Vec<u32>>, CommandError> {
    Ok(Selection::of(segments, root, &mut cost.visits)?.locations(&mut cost.visits)?)
}

/// Checks the limits before a value of this depth and length is copied to each location.
fn check_copies(locations: &[Vec<u32>], (depth, len): (usize, usize), cost: &mut Cost) -> Outcome {
    if locations.iter().any(|location| DEPTH_MAX < location.len() + depth) {
        return Err(too_deep());
    }
    check_size(len * locations.len())?;
    // The first copy is paid for by the length of the command.
    cost.visits += len * locations.len().saturating_sub(1) / 8;
    Ok(())
}

/// JSON.DEL key [path].
fn del(state: &mut State, key: &[u8], path: &Path, cost: &mut Cost) -> Result<usize, CommandError> {
    let Some(mut document) = load_for(state, key, path, Mode::Always, cost)? else { return Ok(0) };
    if path.is_root() {
        state.remove(key);
        state.notify(Class::Module, "json.del", key);
        return Ok(1);
    }
    let locations = locate(&path.segments, &document, cost)?;
    let removed = remove(&mut document, locations);
    if 0 < removed {
        store(state, &[(key, &document)], "json.del")?;
    }
    Ok(removed)
}

/// Returns the number of removed values, without those that lie within another.
fn remove(root: &mut Json, mut locations: Vec<Vec<u32>>) -> usize {
    locations.sort_unstable();
    locations.dedup_by(|later, earlier| later.starts_with(earlier));
    let mut removals: Vec<(&[u32], u32)> = locations
        .iter()
        .filter_map(|location| location.split_last())
        .map(|(at, parent)| (parent, *at))
        .collect();
    removals.sort_unstable();
    // In reverse, a container loses its children before any ancestor shifts its position.
    for siblings in removals.chunk_by(|a, b| a.0 == b.0).rev() {
        let mut positions = 0..;
        let mut keeps =
            || positions.next().is_some_and(|at| siblings.binary_search_by_key(&at, |(_, at)| *at).is_err());
        match root.descend(siblings[0].0) {
            Some(Json::Array(elements)) => elements.retain(|_| keeps()),
            Some(Json::Object(members)) => members.retain(|_, _| keeps()),
            _ => {}
        }
    }
    removals.len()
}

/// JSON.NUMINCRBY key path number.
fn numincrby(
    state: &mut State,
    (key, path): (&[u8], &Path),
    by: &[u8],
    reply: &mut Reply<'_>,
    cost: &mut Cost,
) -> Outcome {
    let by = Json::parse(by).ok().filter(|by| by.as_f64().is_some());
    let by = by.ok_or(CommandError::text("ERR the increment is not a JSON number"))?;
    let mut document = load(state, key, cost)?.ok_or_else(no_key)?;
    let mut sums = Vec::new();
    for location in locate(&path.segments, &document, cost)? {
        let target = document.descend(&location).filter(|target| target.as_f64().is_some());
        sums.push(match target {
            Some(target) => {
                *target = sum(target, &by)?;
                target.clone()
            }
            None => Json::Null,
        });
    }
    let last = sums.iter().rfind(|sum| **sum != Json::Null);
    match last {
        Some(_) => store(state, &[(key, &document)], "json.numincrby")?,
        None if path.is_legacy() && !reply.is_resp3() => {
            return Err(no_path(path, " or does not contain a number"));
        }
        None => {}
    }
    if reply.is_resp3() {
        reply.array(sums.len());
        for sum in &sums {
            match (sum, sum.as_f64()) {
                (Json::Integer(number), _) if *number <= i64::MAX.into() => reply.integer(*number as i64),
                (_, Some(number)) => reply.double(number),
                (_, None) => reply.null(),
            }
        }
    } else if let Some(last) = last.filter(|_| path.is_legacy()) {
        reply.bulk(last.to_text().as_bytes());
    } else {
        reply.bulk(Json::Array(sums).to_text().as_bytes());
    }
    Ok(())
}

fn sum(left: &Json, right: &Json) -> Result<Json, CommandError> {
    if let (Json::Integer(left), Json::Integer(right)) = (left, right) {
        let sum = left + right;
        let fits = (i128::from(i64::MIN)..=i128::from(u64::MAX)).contains(&sum);
        return if fits { Ok(Json::Integer(sum)) } else { Err(CommandError::IncrementOverflow) };
    }
    let sum = left.as_f64().zip(right.as_f64()).map(|(left, right)| left + right);
    sum.filter(|sum| sum.is_finite()).map(Json::Float).ok_or(CommandError::FloatOverflow)
}

/// JSON.ARRAPPEND key path value...
fn arrappend(
    state: &mut State,
    (key, path): (&[u8], &Path),
    args: Args<'_>,
    reply: &mut Reply<'_>,
    cost: &mut Cost,
) -> Outcome {
    let len = args.clone().map(|arg| Value::of(arg, state.level).len() + 1).sum();
    check_size(len)?;
    let values = args.map(|arg| Ok(argument(state, arg)?.0)).collect::<Result<Vec<Json>, CommandError>>()?;
    let mut document = load(state, key, cost)?.ok_or_else(no_key)?;
    let locations = locate(&path.segments, &document, cost)?;
    let is_array = |location: &&Vec<u32>| matches!(document.descend(location), Some(Json::Array(_)));
    let arrays: Vec<Vec<u32>> = locations.iter().filter(is_array).cloned().collect();
    check_copies(&arrays, (1 + values.iter().map(Json::depth).max().unwrap_or(0), len), cost)?;
    let append = |location: &Vec<u32>| {
        let Some(Json::Array(elements)) = document.descend(location) else { return None };
        elements.extend_from_slice(&values);
        Some(elements.len())
    };
    let lengths: Vec<Option<usize>> = locations.iter().map(append).collect();
    if !arrays.is_empty() {
        store(state, &[(key, &document)], "json.arrappend")?;
    }
    if path.is_legacy() {
        reply.count(lengths.into_iter().flatten().last().ok_or_else(|| no_path(path, " or not an array"))?);
        return Ok(());
    }
    reply.array(lengths.len());
    for length in lengths {
        match length {
            Some(length) => reply.count(length),
            None => reply.null(),
        }
    }
    Ok(())
}

/// Stores all documents or none. A key keeps its expiry.
fn store(state: &mut State, documents: &[(&[u8], &Json)], event: &'static str) -> Outcome {
    let (mut texts, mut added, mut freed) = (Vec::new(), 0, 0);
    for (key, document) in documents {
        let mut text = Text::new(Style::default(), DOCUMENT_BYTES_MAX + 2);
        text.array([*document]);
        check_size(text.bytes.len() - 2)?;
        added += text.bytes.len();
        freed += stored(state, key)?.map_or(0, Value::len);
        texts.push(text.bytes);
    }
    // A path can put one argument in many places, so the length of the command is no bound.
    if state.memory_max != 0 && state.is_full_by(added.saturating_sub(freed) as u64) {
        return Err(CommandError::OutOfMemory);
    }
    for ((key, _), text) in documents.iter().zip(texts) {
        let mut builder = Builder::default();
        builder.push(state, &text);
        let value = builder.finish(state);
        state.put_object_field(key, Kind::Json, FIELD, &value);
        state.notify(Class::Module, event, key);
    }
    Ok(())
}
