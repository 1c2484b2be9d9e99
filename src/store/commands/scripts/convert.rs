//! Converts replies to Lua values and back, by the rules of Redis.

use super::budget::{Budget, MEMORY_BYTES_MAX, STEP_BYTES, STEPS_MAX, out_of_memory};
use super::calls::Host;
use crate::commands::reply::Reply;
use crate::commands::types::blob;
use crate::error::{CommandError, Outcome};
use crate::table::Table as Records;
use mlua::{IntoLua, Lua, LuaString, Table, Value};
use quorate_core::base::SortedSet;
use quorate_resp::blob::Window;
use quorate_resp::read::{self, Item, Kind};
use quorate_resp::reply::Version;

/// The deepest nesting of tables in a script's result.
const DEPTH_MAX: usize = 100;
/// The deepest nesting of aggregates in a command's reply. No command comes near it.
const REPLY_DEPTH_MAX: usize = 256;
/// The steps for reading an element of a result. `TABLE_STEPS` is for looking up the special fields of a
/// table, such as `err` and `ok`.
const ELEMENT_STEPS: usize = 4;
const TABLE_STEPS: usize = 24;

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

impl Decoder<'_> {
    /// Reads a value that is nested in `depth` aggregates.
    pub fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        let lua = self.lua;
        let Item { kind, bytes, children } = read::item(&mut self.rest).ok_or_else(malformed)?;
        let number = || read::number::<f64>(bytes).ok_or_else(malformed);
        match kind {
            Kind::Status => tagged(lua, "ok", lua.create_string(bytes)?),
            Kind::Error => tagged(lua, "err", lua.create_string(bytes)?),
            Kind::Integer => Ok(Value::Number(number()?)),
            Kind::Double => tagged(lua, "double", number()?),
            Kind::Boolean => Ok(Value::Boolean(bytes == b"t")),
            Kind::Null => Ok(Value::Nil),
            Kind::NullBulk | Kind::NullArray => Ok(Value::Boolean(false)),
            Kind::Bulk => self.string(bytes),
            Kind::Reference => {
                let window = Window::split_reply(bytes)
                    .and_then(|(_, window)| Window::parse(window))
                    .ok_or_else(malformed)?;
                if MEMORY_BYTES_MAX < window.len {
                    return Err(out_of_memory());
                }
                self.string(&blob::pieces(self.records, window).ok_or_else(malformed)?.concat())
            }
            _ if REPLY_DEPTH_MAX <= depth => Err(malformed()),
            Kind::Array | Kind::Set => self.aggregate(kind, children, depth + 1),
            Kind::Map => self.aggregate(kind, children / 2, depth + 1),
            Kind::Verbatim | Kind::Push => Err(malformed()),
        }
    }

    fn string(&self, bytes: &[u8]) -> mlua::Result<Value> {
        self.budget.note_string(bytes);
        // Lua allocates nothing for a string that it already has, so the growth of memory does not cover this copy.
        self.budget.charge(self.lua, 8 + bytes.len() as u64 / 64)?;
        self.lua.create_string(bytes).map(Value::String)
    }

    fn aggregate(&mut self, kind: Kind, len: usize, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        for index in 1..=len {
            let first = self.value(depth)?;
            self.budget.charge_metered(if first.is_string() { 0 } else { ELEMENT_STEPS })?;
            match kind {
                Kind::Array => table.raw_set(index, first)?,
                // A table must not become a key, because Lua would hash it by its address, which differs
                // between replicas.
                _ if first.is_table() => return Err(malformed()),
                Kind::Map => table.raw_set(first, self.value(depth)?)?,
                _ => table.raw_set(first, true)?,
            }
        }
        match kind {
            Kind::Array => Ok(Value::Table(table)),
            _ => tagged(self.lua, if kind == Kind::Map { "map" } else { "set" }, table),
        }
    }
}

/// Writes a script's result. From feature level 4 on, a replica that does not answer the client traverses the
/// result too, because the steps count against the entry.
pub(super) fn encode(
    lua: &Lua,
    budget: &Budget,
    host: &Host<'_>,
    result: &Value,
    reply: &mut Reply<'_>,
) -> Outcome {
    let (version, is_read) = (host.run.version, !host.run.has_written);
    let mut encoder = Encoder {
        lua,
        budget,
        reply,
        version,
        is_read,
        tags: Vec::new(),
        traversed: SortedSet::new(),
        repeat_steps: 0,
    };
    budget.start_meter();
    if let Some(text) = result.as_table().map(|table| encoder.text(table, "err")).transpose()?.flatten() {
        return Err(CommandError::text(text));
    }
    if !budget.is_metered() && !encoder.reply.is_wanted() {
        return Ok(());
    }
    let outcome = encoder.value(result, 0);
    if budget.is_metered() { reply.whole(is_read).and(outcome) } else { outcome }
}

struct Encoder<'a, 'r> {
    lua: &'a Lua,
    budget: &'a Budget,
    reply: &'a mut Reply<'r>,
    /// The RESP version that the script has selected (`redis.setresp`).
    version: Version,
    /// Whether the script has written nothing, which decides the error for a reply that is too long.
    is_read: bool,
    /// The Lua strings of special field names such as `err`. Each is created once, because `mlua` leaves
    /// garbage beyond the memory limit whenever it creates a string.
    tags: Vec<(&'static str, LuaString)>,
    /// Below feature level 4, the addresses of the maps and sets seen so far. They are only compared for
    /// equality. `repeat_steps` estimates the cost of the repeated ones.
    traversed: SortedSet<usize>,
    repeat_steps: u64,
}

pub(super) fn unreadable(_: mlua::Error) -> CommandError {
    CommandError::limit("ERR the script ran, but its result does not fit its memory budget")
}

impl Encoder<'_, '_> {
    /// Writes one value. Tables that share their elements can expand to an enormous result, so the step
    /// budget or the size limit of the reply ends the traversal.
    fn value(&mut self, value: &Value, depth: usize) -> Outcome {
        match value {
            Value::String(text) => {
                let text = text.as_bytes();
                self.charge(text.len() / (2 * STEP_BYTES))?;
                self.reply.bulk(&text);
            }
            Value::Integer(number) => self.reply.integer(*number),
            Value::Number(number) => self.reply.integer(*number as i64),
            Value::Boolean(value) if self.version == Version::Resp3 => self.reply.boolean(*value),
            Value::Boolean(true) => self.reply.integer(1),
            Value::Table(_) if depth == DEPTH_MAX => {
                return Err(CommandError::limit(format!(
                    "ERR the script ran, but its result is nested deeper than {DEPTH_MAX} levels"
                )));
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => self.reply.null(),
        }
        if self.budget.is_metered() { self.charge(ELEMENT_STEPS) } else { self.reply.whole(self.is_read) }
    }

    fn charge(&self, steps: usize) -> Outcome {
        self.budget.charge_metered(steps).map_err(|_| {
            CommandError::limit(format!(
                "ERR the script ran, but its result exceeded its budget of {STEPS_MAX} steps; return less"
            ))
        })
    }

    fn field(&mut self, table: &Table, name: &'static str) -> Result<Value, CommandError> {
        let at = self.tags.iter().position(|(known, _)| *known == name).unwrap_or(self.tags.len());
        if at == self.tags.len() {
            self.tags.push((name, self.lua.create_string(name).map_err(unreadable)?));
        }
        table.raw_get(&self.tags[at].1).map_err(unreadable)
    }

    /// The field, if it is a string. Each byte is a step, because the limit of a reply does not apply to an error.
    fn text(&mut self, table: &Table, name: &'static str) -> Result<Option<String>, CommandError> {
        let Value::String(text) = self.field(table, name)? else { return Ok(None) };
        let bytes = text.as_bytes();
        self.charge(bytes.len() * if bytes.is_ascii() { 1 } else { char::REPLACEMENT_CHARACTER.len_utf8() })?;
        Ok(Some(text.to_string_lossy()))
    }

    /// Counts the items, and charges `steps` for each.
    fn count<T>(&self, mut items: impl Iterator<Item = T>, steps: usize) -> Result<usize, CommandError> {
        items.try_fold(0, |count, _| self.charge(steps).map(|()| count + 1))
    }

    /// The number of keys of a map or set.
    fn count_keys(&mut self, table: &Table) -> Result<usize, CommandError> {
        if !self.budget.is_metered() && !self.traversed.insert(table.to_pointer() as usize) {
            self.repeat_steps += self.budget.traversal_steps();
        }
        if STEPS_MAX < self.repeat_steps {
            return Err(CommandError::text(
                "ERR the script ran, but its result repeats a map or set too often; return each one once",
            ));
        }
        self.count(table.pairs::<Value, Value>(), TABLE_STEPS)
    }

    fn table(&mut self, table: &Table, depth: usize) -> Outcome {
        self.charge(TABLE_STEPS)?;
        if let Some(text) = self.text(table, "err")? {
            self.reply.error(&text);
        } else if let Some(text) = self.text(table, "ok")? {
            self.reply.simple(&text);
        } else if let Some(number) = as_number(&self.field(table, "double")?) {
            self.reply.double(number);
        } else if let Value::Table(map) = self.field(table, "map")? {
            let len = self.count_keys(&map)?;
            self.reply.map(len);
            for pair in map.pairs::<Value, Value>() {
                let (name, value) = pair.map_err(unreadable)?;
                self.value(&name, depth)?;
                self.value(&value, depth)?;
            }
        } else if let Value::Table(set) = self.field(table, "set")? {
            let len = self.count_keys(&set)?;
            self.reply.set(len);
            for pair in set.pairs::<Value, Value>() {
                self.value(&pair.map_err(unreadable)?.0, depth)?;
            }
        } else {
            let len = self.count(table.sequence_values::<Value>(), ELEMENT_STEPS)?;
            self.reply.array(len);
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
