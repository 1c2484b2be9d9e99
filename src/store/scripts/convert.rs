//! Converts replies to Lua values and back, by the rules of Redis.

use super::budget::{Budget, MEMORY_BYTES_MAX, STEPS_MAX, out_of_memory};
use crate::blob;
use crate::error::{CommandError, Outcome};
use crate::reply::Reply;
use crate::resp::blob::Window;
use crate::resp::reply::Version;
use crate::table::Table as Records;
use mlua::{IntoLua, Lua, LuaString, Table, Value};
use std::collections::BTreeSet;

/// Tables within each other in a script's result.
const DEPTH_MAX: usize = 100;

/// Reads a reply that the store has written.
pub(super) struct Decoder<'a> {
    pub lua: &'a Lua,
    pub budget: &'a Budget,
    pub records: &'a Records,
    pub rest: &'a [u8],
}

fn malformed() -> mlua::Error {
    mlua::Error::runtime("a command gave a malformed reply")
}

/// A table with one field, such as `{ok = "OK"}`.
pub(super) fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> mlua::Result<Value> {
    lua.create_table_from([(tag, value)]).map(Value::Table)
}

impl<'a> Decoder<'a> {
    pub fn value(&mut self) -> mlua::Result<Value> {
        let lua = self.lua;
        let end = self.rest.iter().position(|byte| *byte == b'\n').ok_or_else(malformed)?;
        let (kind, line) = self.take(end.saturating_sub(1))?.split_first().ok_or_else(malformed)?;
        let number =
            || std::str::from_utf8(line).ok().and_then(|text| text.parse::<f64>().ok()).ok_or_else(malformed);
        match kind {
            b'+' => tagged(lua, "ok", lua.create_string(line)?),
            b'-' => tagged(lua, "err", lua.create_string(line)?),
            b':' => Ok(Value::Number(number()?)),
            b',' => tagged(lua, "double", number()?),
            b'#' => Ok(Value::Boolean(line == b"t")),
            b'_' => Ok(Value::Nil),
            b'$' | b'*' if line == b"-1" => Ok(Value::Boolean(false)),
            b'$' => {
                let bytes = self.take(number()? as usize)?;
                self.string(bytes)
            }
            b'!' => {
                let payload = self.take(number()? as usize)?;
                let window = Window::split_reply(payload)
                    .and_then(|(_, window)| Window::parse(window))
                    .ok_or_else(malformed)?;
                if MEMORY_BYTES_MAX < window.len {
                    return Err(out_of_memory());
                }
                self.string(&blob::pieces(self.records, window).ok_or_else(malformed)?.concat())
            }
            _ => self.aggregate(*kind, number()? as usize),
        }
    }

    /// Takes `len` bytes and the line end after them.
    fn take(&mut self, len: usize) -> mlua::Result<&'a [u8]> {
        let (bytes, rest) = self.rest.split_at_checked(len + 2).ok_or_else(malformed)?;
        self.rest = rest;
        Ok(&bytes[..len])
    }

    fn string(&self, bytes: &[u8]) -> mlua::Result<Value> {
        self.budget.note_string(bytes);
        // Lua allocates nothing for a string that it already has, so the growth of memory does not cover this copy.
        self.budget.charge(self.lua, 8 + bytes.len() as u64 / 64)?;
        self.lua.create_string(bytes).map(Value::String)
    }

    fn aggregate(&mut self, kind: u8, len: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for index in 1..=len {
            let first = self.value()?;
            match kind {
                b'*' => table.raw_set(index, first)?,
                // A table must not become a key (see `source`).
                _ if first.is_table() => return Err(malformed()),
                b'%' => table.raw_set(first, self.value()?)?,
                b'~' => table.raw_set(first, true)?,
                _ => return Err(malformed()),
            }
        }
        match kind {
            b'*' => Ok(Value::Table(table)),
            _ => tagged(self.lua, if kind == b'%' { "map" } else { "set" }, table),
        }
    }
}

/// Writes a script's result.
pub(super) struct Encoder<'a, 'r> {
    pub reply: &'a mut Reply<'r>,
    /// The script's version (`redis.setresp`).
    pub version: Version,
    pub is_read: bool,
    /// The addresses of the maps and sets so far. Only their equality matters.
    pub traversed: BTreeSet<usize>,
    /// The price of traversing one again, which may skip as many empty slots as the script's memory holds.
    pub repeat_steps: u64,
    pub steps: u64,
}

fn unreadable(_: mlua::Error) -> CommandError {
    CommandError::text("ERR the script ran, but its result does not fit its memory budget")
}

/// The field of a table, if it is a string.
pub(super) fn text_field(table: &Table, name: &str) -> Result<Option<String>, CommandError> {
    Ok(table.raw_get::<Value>(name).map_err(unreadable)?.as_string().map(LuaString::to_string_lossy))
}

impl Encoder<'_, '_> {
    /// Fails as soon as the reply is too long, because tables that share their elements can stand for an enormous one.
    pub fn value(&mut self, value: &Value, depth: usize) -> Outcome {
        match value {
            Value::String(text) => self.reply.bulk(&text.as_bytes()),
            Value::Integer(number) => self.reply.integer(*number),
            Value::Number(number) => self.reply.integer(*number as i64),
            Value::Boolean(value) if self.version == Version::Resp3 => self.reply.boolean(*value),
            Value::Boolean(true) => self.reply.integer(1),
            Value::Table(_) if depth == DEPTH_MAX => {
                return Err(CommandError::text(format!(
                    "ERR the script ran, but its result is nested deeper than {DEPTH_MAX} levels"
                )));
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => self.reply.null(),
        }
        self.reply.whole(self.is_read)
    }

    fn traverse(&mut self, table: &Table) -> Outcome {
        if !self.traversed.insert(table.to_pointer() as usize) {
            self.steps += self.repeat_steps;
        }
        if STEPS_MAX < self.steps {
            return Err(CommandError::text(
                "ERR the script ran, but its result repeats a map or set too often; return each one once",
            ));
        }
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Outcome {
        let field = |name: &str| table.raw_get::<Value>(name).map_err(unreadable);
        if let Some(text) = text_field(table, "err")? {
            self.reply.error(&text);
        } else if let Some(text) = text_field(table, "ok")? {
            self.reply.simple(&text);
        } else if let Some(number) = as_number(&field("double")?) {
            self.reply.double(number);
        } else if let Value::Table(map) = field("map")? {
            self.traverse(&map)?;
            self.reply.map(map.pairs::<Value, Value>().count());
            for pair in map.pairs::<Value, Value>() {
                let (name, value) = pair.map_err(unreadable)?;
                self.value(&name, depth)?;
                self.value(&value, depth)?;
            }
        } else if let Value::Table(set) = field("set")? {
            self.traverse(&set)?;
            self.reply.set(set.pairs::<Value, Value>().count());
            for pair in set.pairs::<Value, Value>() {
                self.value(&pair.map_err(unreadable)?.0, depth)?;
            }
        } else {
            self.reply.array(table.sequence_values::<Value>().count());
            for element in table.sequence_values::<Value>() {
                self.value(&element.map_err(unreadable)?, depth)?;
            }
        }
        Ok(())
    }
}

/// `mlua` reports a number without a fraction as an integer.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}
