//! The commands that change JSON documents. Unless `splice` can edit the stored text directly, a command
//! edits a parsed copy, or an excerpt, and stores its text. A command that fails changes nothing.

use super::revision::{Revision, bracketed};
use super::splice::Site;
use super::{
    Cost, DOCUMENT_BYTES_MAX, Dialect, Extent, Json, Need, Path, joined, last_path, load, no_key, no_path,
    stored,
};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::strings::next;
use crate::commands::views::blob::Value;
use crate::commands::views::json::path::{Segment, Selector};
use crate::commands::views::json::select::{Locations, count, follow};
use crate::commands::views::json::value::{DEPTH_MAX, too_deep};
use crate::error::{CommandError, Outcome};
use indexmap::IndexMap;
use quorate_core::base::{Arrange, SortedMap};
use quorate_resp::Op;
use quorate_resp::batch::Args;
use quorate_resp::events::Class;
use std::iter::repeat_n;

/// `JSON.MSET` checks a document's size again after adding this many bytes to it.
const UNMEASURED_BYTES_MAX: usize = DOCUMENT_BYTES_MAX / 4;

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
    if matches!(
        op,
        Op::JsonClear
            | Op::JsonToggle
            | Op::JsonArrpop
            | Op::JsonArrinsert
            | Op::JsonArrtrim
            | Op::JsonStrappend
    ) {
        return super::edit::run(state, (op, key), args, reply, cost);
    }
    if matches!(op, Op::JsonDel | Op::JsonForget) {
        let deleted = del(state, key, &last_path(args, op, cost)?, cost)?;
        reply.count(deleted);
        return Ok(());
    }
    let path = cost.parse_target(next(&mut args)?)?;
    match op {
        Op::JsonNumincrby => numincrby(state, (key, &path), next(&mut args)?, reply, cost),
        Op::JsonArrappend => arrappend(state, (key, &path), args, reply, cost),
        _ => set(state, op, (key, &path), args, reply, cost),
    }
}

/// How `JSON.SET` or `JSON.MERGE` puts a value at a path.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Always,
    IfAbsent,
    IfPresent,
    Merge,
}

/// The length of an argument's text, and the work of copying its value.
#[derive(Clone, Copy)]
pub(super) struct Size {
    bytes: usize,
    work: usize,
}

fn argument(state: &State, arg: &[u8], cost: &mut Cost) -> Result<(Json, Size), CommandError> {
    let value = Value::of(arg, state.level);
    check_size(value.len())?;
    let text = joined(&state.table, value);
    let size = Size { bytes: value.len(), work: cost.add_argument(&text) };
    Ok((Json::parse(&text)?, size))
}

pub(super) fn arguments(
    state: &State,
    args: Args<'_>,
    cost: &mut Cost,
) -> Result<(Vec<Json>, Size), CommandError> {
    let mut size =
        Size { bytes: args.clone().map(|arg| Value::of(arg, state.level).len() + 1).sum(), work: 0 };
    check_size(size.bytes)?;
    let mut values = Vec::new();
    for arg in args {
        let (value, Size { work, .. }) = argument(state, arg, cost)?;
        values.push(value);
        size.work += work;
    }
    Ok((values, size))
}

pub(super) fn check_size(bytes: usize) -> Outcome {
    if bytes <= DOCUMENT_BYTES_MAX {
        return Ok(());
    }
    Err(CommandError::limit(format!(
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
    let value = argument(state, next(&mut args)?, cost)?;
    let mode = match (args.next(), args.next()) {
        (None, _) if op == Op::JsonMerge => Mode::Merge,
        (None, _) => Mode::Always,
        (Some(option), None) if option.eq_ignore_ascii_case(b"NX") => Mode::IfAbsent,
        (Some(option), None) if option.eq_ignore_ascii_case(b"XX") => Mode::IfPresent,
        _ => return Err(CommandError::Syntax),
    };
    let event = if mode == Mode::Merge { "json.merge" } else { "json.set" };
    let is_set = match (Site { state, key, path, cost }).put(&value.0, mode, event)? {
        Some(is_set) => is_set,
        None => {
            let mut document = load_for(state, key, path, mode, cost, |need| match mode {
                Mode::Merge => need.add_with(path, |need| need.add_patch(&value.0)),
                _ => need.add(path, Extent::Place),
            })?;
            let is_set = put(&mut document, path, value, mode, cost)?;
            document.filter(|_| is_set).map(|it| store(state, key, it, event, cost)).transpose()?.is_some()
        }
    };
    if is_set {
        reply.ok();
    } else {
        reply.null();
    }
    Ok(())
}

/// Like `load`, but skips parsing if the command can only replace the whole document.
fn load_for(
    state: &State,
    key: &[u8],
    path: &Path,
    mode: Mode,
    cost: &mut Cost,
    add_needs: impl FnOnce(&mut Need),
) -> Result<Option<Json>, CommandError> {
    if path.is_root() && mode != Mode::Merge {
        return Ok(stored(state, key)?.map(|_| Json::Null));
    }
    load(state, key, cost, add_needs)
}

/// The index of a key among the keys of `JSON.MSET`, the position of a change to it, and that change's key, path and value.
type Change<'a> = (usize, usize, [&'a [u8]; 3]);

/// Adds the places that the changes of one key replace. An invalid path fails the command later.
fn add_places(need: &mut Need, of_key: &[Change<'_>], level: u64) {
    for path in of_key.iter().filter_map(|(.., [_, path, _])| Path::parse(path, level).ok()) {
        need.add(&path, Extent::Place);
    }
}

/// A document that `JSON.MSET` changes. It is held in parsed form only from its first change to its last.
#[derive(Default)]
struct Rewrite {
    changes_left: usize,
    /// The total length of the stored text and of the new values.
    input_bytes: usize,
    parsed: Option<Json>,
    /// The stored document, if the paths are resolved in it instead of in `parsed`.
    original: Option<Json>,
    /// Whether any value has been written.
    is_changed: bool,
    /// Whether a change could not write all the places that its path selects. The reply is then null.
    has_skipped: bool,
    /// The bytes added since the document's size was last checked.
    unmeasured_bytes: usize,
    /// The text to store. It is set by the last change.
    text: Option<Revision>,
}

/// JSON.MSET (key path value)...
fn mset(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>, cost: &mut Cost) -> Outcome {
    if !args.clone().count().is_multiple_of(3) {
        return Err(CommandError::Arity("json.mset".into()));
    }
    let (keys, dialect) = (args.clone().step_by(3), Dialect::at(state.level));
    let (mut rewrites, mut changes) = (IndexMap::<&[u8], Rewrite>::new(), Vec::new());
    while let (Some(key), Some(path), Some(value)) = (args.next(), args.next(), args.next()) {
        let entry = rewrites.entry(key);
        changes.push((entry.index(), changes.len(), [key, path, value]));
        let input_bytes = stored(state, key).ok().flatten().map_or(0, Value::len);
        let rewrite = entry.or_insert(Rewrite { input_bytes, ..Rewrite::default() });
        rewrite.changes_left += 1;
        rewrite.input_bytes += Value::of(value, state.level).len();
    }
    // If the changes are grouped by key, only one document is parsed at a time. But the order decides which
    // error is reported, so feature level 3 keeps the order of the arguments if memory allows.
    let repeated =
        rewrites.values().filter(|rewrite| 1 < rewrite.changes_left).map(|rewrite| rewrite.input_bytes);
    if dialect != Dialect::Level3 || DOCUMENT_BYTES_MAX < repeated.sum() {
        changes.arrange_by_key(|(index, ..)| *index);
    }
    let mut applied = vec![false; changes.len()];
    for of_key in changes.chunk_by(|a, b| a.0 == b.0) {
        let (index, _, [key, ..]) = of_key[0];
        if dialect != Dialect::Level3 && 1 < of_key.len() {
            rewrites[index].keep_original(state, key, of_key, cost)?;
        }
        for (_, position, change) in of_key {
            cost.admit_next()?;
            applied[*position] = rewrites[index].change(state, *change, of_key, cost)?;
        }
    }
    if matches!(state.entry.mode, crate::commands::state::Mode::Rehearsal) {
        reply.ok();
        return Ok(());
    }
    let is_complete = rewrites.values().all(|rewrite| !rewrite.has_skipped);
    let changed = rewrites.into_iter().filter(|(_, rewrite)| rewrite.is_changed);
    let texts = changed.filter_map(|(key, rewrite)| Some((key, rewrite.text?))).collect();
    let notify = |state: &mut State, key: &[u8]| state.notify(Class::Module, "json.mset", key);
    if dialect == Dialect::Level3 {
        store_all(state, texts, cost, notify)?;
    } else {
        store_all(state, texts, cost, |_, _| ())?;
        keys.zip(applied).filter(|(_, is_applied)| *is_applied).for_each(|(key, _)| notify(state, key));
    }
    if is_complete {
        reply.ok();
    } else {
        reply.null();
    }
    Ok(())
}

impl Rewrite {
    /// Copies the document to `original`, because RedisJSON resolves all paths before the first change. If
    /// RedisJSON would refuse a path, no copy is kept, and each path sees the earlier changes instead.
    fn keep_original(
        &mut self,
        state: &State,
        key: &[u8],
        of_key: &[Change<'_>],
        cost: &mut Cost,
    ) -> Outcome {
        for (.., [_, path, _]) in of_key {
            cost.admit_next()?;
            let path = cost.parse_path(path)?;
            if path.is_root() {
                continue;
            }
            if path.dialect == Dialect::Level3 {
                return Ok(());
            }
            if self.parsed.is_none() {
                self.parsed = load(state, key, cost, |need| add_places(need, of_key, state.level))?;
            }
            let Some(root) = &self.parsed else { return Ok(()) };
            if new_member(&path).is_none()
                && locate(&path, &path.segments, root, cost)?.iter().next().is_none()
            {
                return Ok(());
            }
        }
        self.original = self.parsed.as_ref().map(|root| cost.copy(root));
        Ok(())
    }

    /// Applies one change. Returns whether the value was written anywhere.
    fn change(
        &mut self,
        state: &State,
        [key, path, value]: [&[u8]; 3],
        of_key: &[Change<'_>],
        cost: &mut Cost,
    ) -> Result<bool, CommandError> {
        let path = cost.parse_target(path)?;
        // Without this, the values of many changes could pile up in one document before its size is checked.
        if let Some(document) = &self.parsed
            && !path.is_root()
            && UNMEASURED_BYTES_MAX < self.unmeasured_bytes
        {
            self.unmeasured_bytes = 0;
            if DOCUMENT_BYTES_MAX < 2 * document.item_count() {
                check_size(bracketed(document).bytes.len() - 2)?;
            }
        }
        let value = argument(state, value, cost)?;
        if self.parsed.is_none() {
            let add_needs = |need: &mut Need| add_places(need, of_key, state.level);
            self.parsed = load_for(state, key, &path, Mode::Always, cost, add_needs)?;
        }
        let (set, wanted) =
            if let (Some(original), Some(root), false) = (&self.original, &mut self.parsed, path.is_root()) {
                put_resolved(original, root, &path, value, cost)?
            } else if put(&mut self.parsed, &path, value, Mode::Always, cost)? {
                (1, 1)
            } else {
                return Err(no_path(&path, ""));
            };
        self.is_changed |= 0 < set;
        self.has_skipped |= set < wanted;
        self.unmeasured_bytes += std::mem::take(&mut cost.added_bytes);
        self.changes_left -= 1;
        if let Some(document) = self.parsed.take_if(|_| self.changes_left == 0) {
            self.original = None;
            if let Revision::Whole(text) = self.text.insert(Revision::of(state, key, document, cost)?) {
                text.shrink_to_fit();
            }
        }
        Ok(0 < set)
    }
}

/// If the path can add a member to an object, returns the path to that object and the member's name.
fn new_member(path: &Path) -> Option<(&[Segment], &str)> {
    let (last, parents) = path.segments.split_last().filter(|_| path.is_static())?;
    if let [Selector::Name(name)] = &*last.selectors { Some((parents, name)) } else { None }
}

/// Sets the places of `root` that the path selects in `original`. Returns how many places were set, and how
/// many should have been.
fn put_resolved(
    original: &Json,
    root: &mut Json,
    path: &Path,
    (value, size): (Json, Size),
    cost: &mut Cost,
) -> Result<(usize, usize), CommandError> {
    cost.added_bytes += size.bytes;
    let mut found = locate(path, &path.segments, original, cost)?;
    let member = new_member(path).filter(|_| found.iter().next().is_none());
    if let Some((parents, _)) = member {
        found = locate(path, parents, original, cost)?;
    }
    let (locations, mut set) = (outermost(found.iter().collect()), 0);
    check_copies(&locations, value.depth() + usize::from(member.is_some()), size, cost)?;
    for (location, value) in locations.iter().zip(repeat_n(value, locations.len())) {
        match (follow(location, original, root, &mut cost.visits)?, member) {
            (Some(target), None) => *target = value,
            (Some(Json::Object(members)), Some((_, name))) if members.position(name).is_none() => {
                *members.entry(name.into()) = value
            }
            _ => continue,
        }
        set += 1;
    }
    Ok((set, locations.len().max(1)))
}

/// Sorts the locations, and drops those that lie within another.
pub(super) fn outermost(mut locations: Vec<&[u32]>) -> Vec<&[u32]> {
    locations.arrange();
    locations.dedup_by(|later, earlier| later.starts_with(earlier));
    locations
}

/// Sets or merges `value` at each place that the path selects, or adds a member if it selects none. Returns
/// whether the value was written anywhere.
fn put(
    document: &mut Option<Json>,
    path: &Path,
    (value, size): (Json, Size),
    mode: Mode,
    cost: &mut Cost,
) -> Result<bool, CommandError> {
    cost.added_bytes += size.bytes;
    if path.is_root() {
        match (document.as_mut(), mode) {
            (Some(_), Mode::IfAbsent) | (None, Mode::IfPresent) => return Ok(false),
            (Some(root), Mode::Merge) => _ = root.merge(value),
            _ => *document = Some(value),
        }
        return Ok(true);
    }
    let root = document.as_mut().ok_or(CommandError::text("ERR new objects must be created at the root"))?;
    let locations = locate(path, &path.segments, root, cost)?;
    let mut locations: Vec<&[u32]> = locations.iter().collect();
    let is_level_3 = path.dialect == Dialect::Level3;
    match mode {
        Mode::IfPresent if locations.is_empty() => return Ok(false),
        Mode::Merge if is_level_3 && value == Json::Null => _ = remove(root, locations),
        // At feature level 3 a `null` patch deletes. So at the levels that accept its syntax, the reply is OK
        // even where level 4 refuses to add a value.
        Mode::Merge if locations.is_empty() && value == Json::Null && cost.accepts_level_3() => {
            let is_set = add(root, path, value, cost).unwrap_or(true) || new_member(path).is_none();
            return Ok(count(&mut cost.visits, 0).map(|()| is_set)?);
        }
        _ if locations.is_empty() => return add(root, path, value, cost),
        Mode::IfAbsent if is_level_3 || path.is_static() || cost.accepts_level_3() => return Ok(false),
        Mode::IfAbsent => return Err(not_static()),
        Mode::Merge if !is_level_3 && outermost(locations.clone()).len() < locations.len() => {
            check_copies(&locations, value.depth(), size, cost)?;
            // An outer patch comes first, and may move or remove the inner matches.
            let original = cost.copy(root);
            for location in locations {
                if let Some(target) = follow(location, &original, root, &mut cost.visits)? {
                    // Each patch may scan the same members again, so this counts as work.
                    count(&mut cost.visits, target.merge(value.clone()) / 4)?;
                }
            }
        }
        _ => {
            // Descendants come first: once their ancestor has changed, their locations mean something else.
            locations.arrange_by(|a, b| b.cmp(a));
            locations.dedup();
            check_copies(&locations, value.depth(), size, cost)?;
            for (location, value) in locations.iter().zip(repeat_n(value, locations.len())) {
                match root.descend(location) {
                    Some(target) if mode == Mode::Merge => _ = target.merge(value),
                    Some(target) => *target = value,
                    None => {}
                }
            }
        }
    }
    Ok(true)
}

fn not_static() -> CommandError {
    CommandError::text("ERR wrong static path: only names and indexes can lead to a new member")
}

/// Adds the member that the last segment of the path names.
fn add(root: &mut Json, path: &Path, value: Json, cost: &mut Cost) -> Result<bool, CommandError> {
    let (last, parents) = path.segments.split_last().filter(|_| path.is_static()).ok_or_else(not_static)?;
    let (locations, is_index) =
        (locate(path, parents, root, cost)?, matches!(*last.selectors, [Selector::Index(_)]));
    let out_of_range = || CommandError::text("ERR array index out of range");
    let Some(location) = locations.iter().next() else {
        let is_refused = is_index && path.dialect == Dialect::Redis && !cost.accepts_level_3();
        return if is_refused { Err(out_of_range()) } else { Ok(false) };
    };
    if DEPTH_MAX < location.len() + 1 + value.depth() {
        return Err(too_deep());
    }
    match (&*last.selectors, root.descend(location)) {
        ([Selector::Name(name)], Some(Json::Object(members))) => {
            *members.entry(name.as_str().into()) = value;
            Ok(true)
        }
        _ if is_index => Err(out_of_range()),
        _ => Ok(false),
    }
}

pub(super) fn locate(
    path: &Path,
    segments: &[Segment],
    root: &Json,
    cost: &mut Cost,
) -> Result<Locations, CommandError> {
    Ok(path.select(segments, root, &mut cost.visits)?.locations(&mut cost.visits)?)
}

/// Checks the limits before a value of this depth and size is copied to each location.
pub(super) fn check_copies(locations: &[&[u32]], depth: usize, size: Size, cost: &mut Cost) -> Outcome {
    if locations.iter().any(|location| DEPTH_MAX < location.len() + depth) {
        return Err(too_deep());
    }
    check_size(size.bytes * locations.len())?;
    // The argument itself has been counted.
    let copies = locations.len().saturating_sub(1);
    cost.visits += size.bytes * copies / 8;
    cost.added_bytes += size.bytes * copies;
    cost.add(size.work * copies);
    Ok(())
}

/// JSON.DEL key [path].
fn del(state: &mut State, key: &[u8], path: &Path, cost: &mut Cost) -> Result<usize, CommandError> {
    if let Some(removed) = (Site { state, key, path, cost }).delete()? {
        return Ok(removed);
    }
    let document = load_for(state, key, path, Mode::Always, cost, |need| need.add(path, Extent::Place))?;
    let Some(mut document) = document else { return Ok(0) };
    let removed = if path.is_root() {
        1
    } else {
        let locations = locate(path, &path.segments, &document, cost)?;
        remove(&mut document, locations.iter().collect())
    };
    let is_emptied = 0 < removed && document.child_count() == Some(0);
    if path.is_root() || (is_emptied && path.dialect == Dialect::Redis) {
        state.remove(key);
        state.notify(Class::Module, "json.del", key);
    } else if 0 < removed {
        store(state, key, document, "json.del", cost)?;
    }
    Ok(removed)
}

/// Removes the values at `locations`. Returns their number, not counting those nested in another removed
/// value.
fn remove(root: &mut Json, locations: Vec<&[u32]>) -> usize {
    let mut removals: Vec<(&[u32], u32)> = outermost(locations)
        .into_iter()
        .filter_map(|location| location.split_last())
        .map(|(at, parent)| (parent, *at))
        .collect();
    removals.arrange();
    // In reverse, a container loses its children before any ancestor shifts its position.
    for siblings in removals.chunk_by(|a, b| a.0 == b.0).rev() {
        if let Some(parent) = root.descend(siblings[0].0) {
            parent.remove_children(siblings.iter().map(|(_, at)| *at as usize));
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
    cost.add_argument(by);
    let by = Json::parse(by).ok().filter(|by| by.as_f64().is_some());
    let by = by.ok_or(CommandError::text("ERR the increment is not a JSON number"))?;
    if let Some(sum) = (Site { state, key, path, cost }).increment(&by)? {
        return reply_sums(path, vec![sum], reply);
    }
    let mut document = load(state, key, cost, |need| need.add(path, Extent::Outline))?.ok_or_else(no_key)?;
    let (mut sums, mut integer_arrays) = (Vec::new(), SortedMap::new());
    let mut locations = locate(path, &path.segments, &document, cost)?;
    if locations.iter().any(|location| depends_on_gap(&mut document, location, &by)) {
        document = load(state, key, cost, |need| need.extend_to(Extent::Whole))?.ok_or_else(no_key)?;
        locations = locate(path, &path.segments, &document, cost)?;
    }
    for location in locations.iter() {
        // RedisJSON treats an integer above `i64::MAX` as a float, except in an array of integers.
        let is_exact = !has_large_operand(&mut document, location, &by)
            || path.dialect == Dialect::Level3
            || location.split_last().is_some_and(|(_, parent)| {
                *integer_arrays
                    .entry(parent)
                    .or_insert_with(|| is_integer_array(document.descend(parent).as_deref()))
            });
        let target = document.descend(location).filter(|target| target.as_f64().is_some());
        sums.push(match target {
            Some(target) => {
                *target = sum(target, &by, is_exact)?;
                target.clone()
            }
            None => Json::Null,
        });
    }
    if sums.iter().any(|sum| *sum != Json::Null) {
        store(state, key, document, "json.numincrby", cost)?;
    }
    reply_sums(path, sums, reply)
}

fn has_large_operand(document: &mut Json, location: &[u32], by: &Json) -> bool {
    matches!(by, Json::Unsigned(_)) || matches!(document.descend(location), Some(Json::Unsigned(_)))
}

/// Whether the sum at this location depends on elements that an excerpt lacks.
fn depends_on_gap(document: &mut Json, location: &[u32], by: &Json) -> bool {
    let Some((_, parent)) = location.split_last() else { return false };
    has_large_operand(document, location, by) && matches!(document.descend(parent), Some(Json::Sparse(_)))
}

fn reply_sums(path: &Path, sums: Vec<Json>, reply: &mut Reply<'_>) -> Outcome {
    if reply.is_resp3() {
        reply.array(sums.len());
        for sum in &sums {
            match (sum, sum.as_f64()) {
                (Json::Integer(number), _) => reply.integer(*number),
                (_, Some(number)) => reply.double(number),
                (_, None) => reply.null(),
            }
        }
    } else {
        reply.bulk(sums_text(path, sums)?.as_bytes());
    }
    Ok(())
}

/// The reply to `JSON.NUMINCRBY` in RESP2.
pub(crate) fn sums_text(path: &Path, sums: Vec<Json>) -> Result<String, CommandError> {
    if !path.is_legacy() {
        return Ok(Json::Array(sums).to_text());
    }
    let last = sums.iter().rfind(|sum| **sum != Json::Null);
    last.map(Json::to_text).ok_or_else(|| no_path(path, " or does not contain a number"))
}

fn is_integer_array(value: Option<&Json>) -> bool {
    value
        .and_then(Json::as_array)
        .is_some_and(|elements| elements.iter().all(|element| element.as_integer().is_some()))
}

/// Adds two numbers. With `is_exact`, two integers are added as integers. Otherwise the sum is a float.
pub(super) fn sum(left: &Json, right: &Json, is_exact: bool) -> Result<Json, CommandError> {
    if is_exact && let (Some(left), Some(right)) = (left.as_integer(), right.as_integer()) {
        return Json::of_integer(left + right).ok_or(CommandError::IncrementOverflow);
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
    let (values, size) = arguments(state, args, cost)?;
    if let Some(length) = (Site { state, key, path, cost }).append(&values)? {
        return reply_lengths(path, vec![Some(length)], reply);
    }
    let mut document = load(state, key, cost, |need| need.add(path, Extent::Outline))?.ok_or_else(no_key)?;
    let locations = locate(path, &path.segments, &document, cost)?;
    let is_array = |location: &&[u32]| document.descend(location).is_some_and(|it| it.array_len().is_some());
    let arrays: Vec<&[u32]> = locations.iter().filter(is_array).collect();
    check_copies(&arrays, 1 + values.iter().map(Json::depth).max().unwrap_or(0), size, cost)?;
    let mut copies = repeat_n(values, arrays.len());
    let append = |location: &[u32]| {
        let array = document.descend(location)?;
        let len = array.array_len()?;
        array.splice(len..len, copies.next()?);
        array.array_len()
    };
    let lengths: Vec<Option<usize>> = locations.iter().map(append).collect();
    if !arrays.is_empty() {
        store(state, key, document, "json.arrappend", cost)?;
    }
    reply_lengths(path, lengths, reply)
}

fn reply_lengths(path: &Path, lengths: Vec<Option<usize>>, reply: &mut Reply<'_>) -> Outcome {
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

pub(super) fn store(
    state: &mut State,
    key: &[u8],
    document: Json,
    event: &'static str,
    cost: &mut Cost,
) -> Outcome {
    let text = Revision::of(state, key, document, cost)?;
    store_all(state, vec![(key, text)], cost, |state, key| state.notify(Class::Module, event, key))
}

/// The bytes that replacing a stored text frees. Chunks that `COPY` has shared stay.
fn freed_by(state: &State, old: Value<'_>, new: &Revision) -> usize {
    match old {
        Value::Large(reference) if Dialect::at(state.level) != Dialect::Level3 => new
            .dropped_from(reference)
            .filter(|part| !state.table.blobs().is_shared(part.chunk))
            .map(|part| part.len)
            .sum(),
        _ => old.len(),
    }
}

/// Stores all texts or none, and calls `notify` after each. A key keeps its expiry.
fn store_all(
    state: &mut State,
    texts: Vec<(&[u8], Revision)>,
    cost: &Cost,
    notify: impl Fn(&mut State, &[u8]),
) -> Outcome {
    let (mut added, mut freed) = (0, 0);
    for (key, text) in &texts {
        check_size(text.len() - 2)?;
        added += text.new_bytes();
        freed += stored(state, key)?.map_or(0, |old| freed_by(state, old, text));
    }
    // A path can copy one argument to many places, so the length of the command does not bound the growth.
    if state.entry.memory_max != 0 && state.is_full_by(added.saturating_sub(freed) as u64) {
        return Err(state.out_of_memory());
    }
    (cost.indexing.admit)(state, &texts, added.saturating_sub(freed) as u64)?;
    for (key, text) in texts {
        text.store(state, key);
        notify(state, key);
    }
    Ok(())
}

/// Converts any JSON text to the form that `put_text` expects.
pub(crate) fn normalize(text: &mut Vec<u8>) -> Outcome {
    check_size(text.len())?;
    *text = bracketed(&Json::parse(text)?).bytes;
    check_size(text.len() - 2)
}
