//! `string.gsub` from feature level 6 on. It finds all matches in one native call, where the version of the
//! sandbox makes several calls for each. `gsub.lua` is its Lua side.
//!
//! A replacement function is called from Lua, because a script could not catch an error that has passed
//! through a native function.

use super::budget::{Budget, MEMORY_BYTES_MAX, STEP_BYTES, out_of_memory};
use super::natives::{NATIVE_STEPS, bulk_native, new_string};
use super::pattern::{Capture, Failure, Matcher};
use mlua::{IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value};
use std::ops::Range;

/// The price of a match, and of each value that it passes to or takes from Lua.
const VALUE_STEPS: u64 = 8;

enum Error {
    /// The script may catch it.
    Invalid(&'static str),
    Fatal(mlua::Error),
}

impl From<mlua::Error> for Error {
    fn from(error: mlua::Error) -> Error {
        Error::Fatal(error)
    }
}

pub(super) fn add(lua: &Lua) -> mlua::Result<()> {
    let natives = (
        bulk_native(lua, |lua, budget, (text, pattern, template): (LuaString, LuaString, LuaString)| {
            returned(
                lua,
                substitute(lua, budget, &text.as_bytes(), &pattern.as_bytes(), &template.as_bytes()),
            )
        })?,
        bulk_native(lua, |lua, budget, (text, pattern): (LuaString, LuaString)| {
            returned(lua, matches(lua, budget, &text.as_bytes(), &pattern.as_bytes()))
        })?,
        bulk_native(lua, |lua, budget, (text, bounds, values): (LuaString, LuaString, Table)| {
            splice(lua, budget, &text.as_bytes(), &bounds.as_bytes(), &values)
        })?,
    );
    lua.load(include_str!("gsub.lua")).set_name("=sandbox").call(natives)
}

/// The results, or `false` and a message.
fn returned(lua: &Lua, result: Result<impl IntoLuaMulti, Error>) -> mlua::Result<MultiValue> {
    match result {
        Ok(values) => values.into_lua_multi(lua),
        Err(Error::Invalid(message)) => (false, message).into_lua_multi(lua),
        Err(Error::Fatal(error)) => Err(error),
    }
}

/// Calls `visit` with each match and its captures, which are the whole match if the pattern has none.
fn each_match(
    lua: &Lua,
    budget: &Budget,
    (text, pattern): (&[u8], &[u8]),
    mut visit: impl FnMut(Range<usize>, &[Capture]) -> Result<(), Error>,
) -> Result<(), Error> {
    budget.charge(lua, NATIVE_STEPS)?;
    let (mut matcher, mut from) = (Matcher::new(text, 0), 0);
    while from <= text.len() {
        let steps = budget.steps_left();
        matcher.steps_left = steps;
        matcher.captures.clear();
        let found = matcher.find(pattern, from, true);
        let spent = if found == Err(Failure::OutOfSteps) { u64::MAX } else { steps - matcher.steps_left };
        budget.charge(lua, spent.saturating_add(VALUE_STEPS))?;
        let range = match found {
            Ok(Some(range)) => range,
            Err(Failure::Pattern(message)) => return Err(Error::Invalid(message)),
            _ => break,
        };
        if matcher.captures.is_empty() {
            matcher.captures.push(Capture::Text(range.clone()));
        }
        from = if pattern.starts_with(b"^") { usize::MAX } else { range.end.max(range.start + 1) };
        visit(range, &matcher.captures)?;
    }
    Ok(())
}

fn push(out: &mut Vec<u8>, budget: &Budget, bytes: &[u8]) -> mlua::Result<()> {
    if MEMORY_BYTES_MAX < out.len() + bytes.len() {
        return Err(out_of_memory());
    }
    out.extend_from_slice(bytes);
    budget.charge_metered(1 + bytes.len() / STEP_BYTES)
}

/// Replaces each match with `template`. Returns the result and the number of matches.
fn substitute(
    lua: &Lua,
    budget: &Budget,
    text: &[u8],
    pattern: &[u8],
    template: &[u8],
) -> Result<(LuaString, usize), Error> {
    let (mut out, mut copied, mut count) = (Vec::new(), 0, 0);
    each_match(lua, budget, (text, pattern), |range, captures| {
        push(&mut out, budget, &text[copied..range.start])?;
        let mut rest = template;
        while let Some(at) = memchr::memchr(b'%', rest) {
            push(&mut out, budget, &rest[..at])?;
            let mark = rest.get(at + 1..at + 2).unwrap_or_default();
            match mark {
                b"0" => push(&mut out, budget, &text[range.clone()])?,
                [digit @ b'1'..=b'9'] => match captures.get(usize::from(digit - b'1')) {
                    Some(Capture::Text(part)) => push(&mut out, budget, &text[part.clone()])?,
                    Some(Capture::Open(at) | Capture::Position(at)) => {
                        push(&mut out, budget, (at + 1).to_string().as_bytes())?
                    }
                    None => return Err(Error::Invalid("invalid capture index")),
                },
                other => push(&mut out, budget, other)?,
            }
            rest = &rest[at + 1 + mark.len()..];
        }
        (copied, count) = (range.end, count + 1);
        Ok(push(&mut out, budget, rest)?)
    })?;
    push(&mut out, budget, &text[copied..])?;
    Ok((new_string(lua, budget, &out)?, count))
}

/// Returns the captures of all matches, each match's start and end as `u32`, and the number of captures of one.
fn matches(
    lua: &Lua,
    budget: &Budget,
    text: &[u8],
    pattern: &[u8],
) -> Result<(Table, LuaString, usize), Error> {
    let (values, mut bounds, mut width, mut count) = (lua.create_table()?, Vec::new(), 1, 0);
    each_match(lua, budget, (text, pattern), |range, captures| {
        bounds.extend([range.start, range.end].map(|at| (at as u32).to_le_bytes()).as_flattened());
        width = captures.len();
        for capture in captures {
            let (value, bytes) = match capture {
                Capture::Text(part) => (Value::String(lua.create_string(&text[part.clone()])?), part.len()),
                Capture::Open(at) | Capture::Position(at) => (Value::Number((at + 1) as f64), 0),
            };
            budget.charge(lua, VALUE_STEPS + (bytes / STEP_BYTES) as u64)?;
            count += 1;
            values.raw_set(count, value)?;
        }
        Ok(())
    })?;
    Ok((values, new_string(lua, budget, &bounds)?, width))
}

/// Replaces each match whose value is a string or a number.
fn splice(lua: &Lua, budget: &Budget, text: &[u8], bounds: &[u8], values: &Table) -> mlua::Result<LuaString> {
    let (mut out, mut copied) = (Vec::new(), 0);
    for (pair, index) in bounds.as_chunks::<4>().0.as_chunks::<2>().0.iter().zip(1..) {
        let [start, end] = pair.map(|at| u32::from_le_bytes(at) as usize);
        budget.charge(lua, VALUE_STEPS)?;
        if let Some(value) = lua.coerce_string(values.raw_get::<Value>(index as usize)?)? {
            push(&mut out, budget, &text[std::mem::replace(&mut copied, end)..start])?;
            push(&mut out, budget, &value.as_bytes())?;
        }
    }
    push(&mut out, budget, &text[copied..])?;
    new_string(lua, budget, &out)
}
