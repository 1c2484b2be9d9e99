//! `cjson.encode` and `cjson.decode`.

use super::budget::{Budget, MEMORY_BYTES_MAX, STEP_BYTES, out_of_memory};
use super::convert::as_number;
use crate::commands::views::json::Json;
use mlua::{Lua, Table, Value};

pub(super) const DEPTH_MAX: usize = 127;
/// The steps that converting one value costs.
pub(super) const VALUE_STEPS: u64 = 16;

pub(super) enum Failure {
    /// An error that the script can catch.
    Invalid(String),
    Fatal(mlua::Error),
}

impl From<&str> for Failure {
    fn from(message: &str) -> Failure {
        Failure::Invalid(message.into())
    }
}

impl From<mlua::Error> for Failure {
    fn from(error: mlua::Error) -> Failure {
        Failure::Fatal(error)
    }
}

pub(super) fn decode(lua: &Lua, budget: &Budget, text: &[u8]) -> Result<Value, Failure> {
    budget.charge(lua, text.len() as u64)?;
    // The parsed values are not in Lua's memory, so stop before parsing more of them than the script can pay for.
    if budget.is_metered() && budget.steps_left() < VALUE_STEPS * values_min(text) {
        budget.charge(lua, u64::MAX)?;
    }
    let json =
        Json::parse(text).map_err(|error| Failure::Invalid(error.to_string().replacen("ERR ", "", 1)))?;
    Ok(to_lua(lua, budget, &json)?)
}

/// A lower bound of the number of values in a JSON text. It is at least half of the true number.
fn values_min(text: &[u8]) -> u64 {
    let (mut commas, mut containers, mut is_in_string, mut bytes) = (0, 0, false, text.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b',' if !is_in_string => commas += 1,
            b'[' | b'{' if !is_in_string => containers += 1,
            _ => {}
        }
    }
    u64::max(commas + 1, containers)
}

fn to_lua(lua: &Lua, budget: &Budget, json: &Json) -> mlua::Result<Value> {
    budget.charge(lua, VALUE_STEPS)?;
    Ok(match json {
        Json::Null | Json::Sparse(_) | Json::Unread(_) | Json::Gap(..) => Value::NULL,
        Json::Bool(value) => Value::Boolean(*value),
        Json::Integer(number) => Value::Number(*number as f64),
        Json::Unsigned(number) => Value::Number(*number as f64),
        Json::Float(number) => Value::Number(*number),
        Json::String(text) => {
            budget.note_string(text.as_bytes());
            Value::String(lua.create_string(text.as_bytes())?)
        }
        Json::Array(elements) => {
            let table = lua.create_table()?;
            for (index, element) in elements.iter().enumerate() {
                table.raw_set(index + 1, to_lua(lua, budget, element)?)?;
            }
            Value::Table(table)
        }
        Json::Object(members) => {
            let table = lua.create_table()?;
            for (name, value) in members.iter() {
                budget.note_string(name.as_bytes());
                table.raw_set(name, to_lua(lua, budget, value)?)?;
            }
            Value::Table(table)
        }
    })
}

pub(super) fn encode(lua: &Lua, budget: &Budget, value: &Value) -> Result<Value, Failure> {
    let mut encoder = Encoder { lua, budget, out: Vec::new() };
    encoder.value(value, 0)?;
    budget.note_string(&encoder.out);
    Ok(Value::String(lua.create_string(encoder.out)?))
}

struct Encoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    out: Vec<u8>,
}

fn serialise_error(what: &str, why: &str) -> Failure {
    Failure::Invalid(format!("Cannot serialise {what}: {why}"))
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Failure> {
        self.budget.charge(self.lua, VALUE_STEPS)?;
        match value {
            Value::Nil | Value::LightUserData(_) => self.out.extend_from_slice(b"null"),
            Value::Boolean(value) => self.out.extend_from_slice(if *value { b"true" } else { b"false" }),
            Value::Number(number) if !number.is_finite() => {
                return Err(serialise_error("number", "must not be NaN or Inf"));
            }
            Value::Integer(_) | Value::Number(_) => {
                // Lua and cjson both print 14 significant digits.
                if let Some(text) = self.lua.coerce_string(value.clone())? {
                    self.out.extend_from_slice(&text.as_bytes());
                }
            }
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Table(_) if depth == DEPTH_MAX => {
                return Err(Failure::Invalid(format!("Cannot serialise, excessive nesting ({})", depth + 1)));
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            other => return Err(serialise_error(other.type_name(), "type not supported")),
        }
        Ok(())
    }

    fn string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.budget.charge(self.lua, (4 * text.len() / STEP_BYTES) as u64)?;
        self.out.push(b'"');
        let unescaped_end = self.out.len() + text.len();
        for byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend_from_slice(&[b'\\', *byte]),
                8..=10 | 12 | 13 => self.out.extend_from_slice(&[b'\\', b"btn fr"[usize::from(byte - 8)]]),
                ..32 | 127 => {
                    let [high, low] =
                        [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
                    self.out.extend_from_slice(&[b'\\', b'u', b'0', b'0', high, low]);
                }
                _ => self.out.push(*byte),
            }
            if MEMORY_BYTES_MAX < self.out.len() {
                return Err(out_of_memory());
            }
        }
        self.out.push(b'"');
        self.budget.charge_metered((self.out.len() - unescaped_end) / 8)
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<(), Failure> {
        if let Some(len) = self.array_len(table)? {
            for index in 1..=len {
                self.out.push(if index == 1 { b'[' } else { b',' });
                self.value(&table.raw_get(index)?, depth)?;
            }
            self.out.push(b']');
            return Ok(());
        }
        self.out.push(b'{');
        for (index, pair) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = pair?;
            let kind = name.type_name();
            let name = self
                .lua
                .coerce_string(name)?
                .ok_or_else(|| serialise_error(kind, "table key must be a number or string"))?;
            self.out.extend((0 < index).then_some(b','));
            self.string(&name.as_bytes())?;
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    /// The largest key, if the table has keys and all are positive integers.
    fn array_len(&self, table: &Table) -> Result<Option<usize>, Failure> {
        let (mut largest, mut count) = (0, 0);
        self.budget.charge_instructions(self.lua)?;
        for pair in table.pairs::<Value, Value>() {
            self.budget.charge(self.lua, VALUE_STEPS)?;
            match as_number(&pair?.0) {
                Some(index) if 1.0 <= index && index.fract() == 0.0 => largest = largest.max(index as usize),
                _ => return Ok(None),
            }
            count += 1;
        }
        if 10.max(2 * count) < largest {
            return Err(serialise_error("table", "excessively sparse array"));
        }
        Ok((0 < largest).then_some(largest))
    }
}
