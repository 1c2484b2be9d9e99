//! The writes that change each matching value of one type in place: `JSON.CLEAR`, `TOGGLE`, `STRAPPEND`, `ARRPOP`, `ARRINSERT` and `ARRTRIM`.

use super::write::{arguments, check_copies, locate, outermost, store};
use super::{Cost, Extent, Json, Need, load, no_key, no_path};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::collection::args::too_many;
use crate::commands::types::strings::next;
use crate::commands::views::json::members::Members;
use crate::commands::views::json::need::Span;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use std::collections::BTreeMap;

enum Edit {
    Clear,
    Toggle,
    Append(Box<str>),
    Pop(i64),
    Insert(i64, Vec<Json>),
    Trim(i64, i64),
}

/// The result of an edit of one value.
enum Edited {
    Nothing,
    Length(usize),
    Boolean(bool),
    Popped(String),
}

/// Converts an index that may count from the end into one that counts from the start.
pub(super) fn from_start(index: i64, len: usize) -> i64 {
    if index < 0 { index + len as i64 } else { index }
}

impl Edit {
    /// The edit's keyspace event, and the end of the error message for a value of the wrong type.
    fn names(&self) -> (&'static str, &'static str) {
        match self {
            Edit::Clear => ("json.clear", ""),
            Edit::Toggle => ("json.toggle", " or not a bool"),
            Edit::Append(_) => ("json.strappend", " or not a string"),
            Edit::Pop(_) => ("json.arrpop", " or not an array"),
            Edit::Insert(..) => ("json.arrinsert", " or not an array"),
            Edit::Trim(..) => ("json.arrtrim", " or not an array"),
        }
    }

    /// Adds what the edit needs of each value. An array can be cut only next to an element that is needed.
    fn add_needs(&self, need: &mut Need) {
        need.extend_to(Extent::Outline);
        match *self {
            Edit::Clear | Edit::Toggle | Edit::Append(_) => {}
            Edit::Pop(index) => need.elements(Span::at(index)).extend_to(Extent::Whole),
            Edit::Insert(index, _) => need.elements(Span::at(index)).extend_to(Extent::Place),
            Edit::Trim(start, stop) => {
                [start, stop].into_iter().for_each(|at| need.elements(Span::at(at)).extend_to(Extent::Place));
            }
        }
    }

    /// `None` if the value has another type.
    fn apply(&self, value: &mut Json) -> Result<Option<Edited>, CommandError> {
        Ok(Some(match (self, value.array_len(), value) {
            (Edit::Clear, len, value) => {
                *value = match (len, value.child_count(), value.as_f64()) {
                    (Some(1..), ..) => Json::Array(Vec::new()),
                    (_, Some(1..), _) => Json::Object(Members::default()),
                    (.., Some(number)) if number != 0.0 => Json::Integer(0),
                    _ => return Ok(None),
                };
                Edited::Length(0)
            }
            (Edit::Toggle, _, Json::Bool(value)) => {
                *value = !*value;
                Edited::Boolean(*value)
            }
            (Edit::Append(tail), _, Json::String(text)) => {
                *text = [&**text, tail].concat().into();
                Edited::Length(text.len())
            }
            (Edit::Pop(_), Some(0), _) => Edited::Nothing,
            (Edit::Pop(index), Some(len), array) => {
                let at = from_start(*index, len).clamp(0, len as i64 - 1) as usize;
                let popped = array.child(at).map(Json::to_text).unwrap_or_default();
                array.splice(at..at + 1, Vec::new());
                Edited::Popped(popped)
            }
            (Edit::Insert(index, values), Some(len), array) => {
                let at = usize::try_from(from_start(*index, len)).ok().filter(|at| *at <= len);
                let at = at.ok_or(CommandError::text("ERR index out of bounds"))?;
                array.splice(at..at, values.clone());
                Edited::Length(len + values.len())
            }
            (Edit::Trim(start, stop), Some(len), array) => {
                let [start, stop] = [start, stop].map(|index| from_start(*index, len).max(0) as usize);
                let end = len.min(stop + 1);
                array.splice(end..len, Vec::new());
                array.splice(0..start.min(end), Vec::new());
                Edited::Length(end.saturating_sub(start))
            }
            _ => return Ok(None),
        }))
    }
}

/// Parses the edit, applies it to each value that the path selects, stores the document if it has changed,
/// and replies. A legacy path (one without a leading `$`) gets only the last result.
pub(super) fn run(
    state: &mut State,
    (op, key): (Op, &[u8]),
    mut args: Args<'_>,
    reply: &mut Reply<'_>,
    cost: &mut Cost,
) -> Outcome {
    let has_path = usize::from(op == Op::JsonStrappend) < args.clone().count();
    let path = cost.parse_target(if has_path { next(&mut args)? } else { b"." })?;
    let counted = match op {
        Op::JsonArrtrim => 2,
        Op::JsonArrpop | Op::JsonArrinsert => 1,
        _ => 0,
    };
    let indexes = args.by_ref().take(counted).map(integer).collect::<Result<Vec<_>, _>>()?;
    let (values, size) = arguments(state, args, cost)?;
    let depth =
        values.iter().map(|value| value.depth() + usize::from(op == Op::JsonArrinsert)).max().unwrap_or(0);
    let edit = match (op, &indexes[..], &values[..]) {
        (Op::JsonClear, _, []) => Edit::Clear,
        (Op::JsonToggle, _, []) => Edit::Toggle,
        (Op::JsonStrappend, _, [Json::String(tail)]) => Edit::Append(tail.clone()),
        (Op::JsonStrappend, _, [_]) => {
            return Err(CommandError::text("ERR the value is not a JSON string; put it in double quotes"));
        }
        (Op::JsonArrpop, index, []) => Edit::Pop(index.first().copied().unwrap_or(-1)),
        (Op::JsonArrinsert, [index], _) => Edit::Insert(*index, values),
        (Op::JsonArrtrim, [start, stop], []) => Edit::Trim(*start, *stop),
        _ => return Err(too_many(op)),
    };
    let mut document = load(state, key, cost, |need| need.add_with(&path, |need| edit.add_needs(need)))?
        .ok_or_else(no_key)?;
    let found = locate(&path, &path.segments, &document, cost)?;
    let locations =
        if op == Op::JsonClear { outermost(found.iter().collect()) } else { found.iter().collect() };
    check_copies(&locations, depth, size, cost)?;
    let mut results = BTreeMap::from_iter(locations.iter().map(|location| (*location, None)));
    // Edit descendants first, because a change of their ancestor would invalidate their locations.
    for (location, result) in results.iter_mut().rev() {
        *result = document.descend(location).map(|value| edit.apply(value)).transpose()?.flatten();
    }
    let (changed, (event, needed)) =
        (results.values().flatten().filter(|it| !matches!(it, Edited::Nothing)).count(), edit.names());
    let each = locations.iter().map(|location| results[location].as_ref());
    if op == Op::JsonArrpop {
        let bytes =
            |result: Option<&Edited>| if let Some(Edited::Popped(text)) = result { text.len() } else { 0 };
        state.entry.reserve.admit(each.clone().map(|result| bytes(result) + 24).sum(), state.level)?;
    }
    if 0 < changed {
        store(state, key, document, event, cost)?;
    }
    let write = |reply: &mut Reply<'_>, result: Option<&Edited>| match result {
        None | Some(Edited::Nothing) => reply.null(),
        Some(Edited::Length(len)) => reply.count(*len),
        Some(Edited::Boolean(value)) if path.is_legacy() => reply.bulk(value.to_string().as_bytes()),
        Some(Edited::Boolean(value)) => reply.integer((*value).into()),
        Some(Edited::Popped(text)) => reply.bulk(text.as_bytes()),
    };
    if op == Op::JsonClear {
        reply.count(changed);
    } else if path.is_legacy() {
        write(reply, Some(each.flatten().next_back().ok_or_else(|| no_path(&path, needed))?));
    } else {
        reply.array(each.len());
        reply.each(each, write);
    }
    Ok(())
}
