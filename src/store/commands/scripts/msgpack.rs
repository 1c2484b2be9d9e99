//! `cmsgpack`: converts between Lua values and MessagePack.

use super::budget::{Budget, MEMORY_BYTES_MAX, STEP_BYTES, out_of_memory};
use super::cjson::{DEPTH_MAX, Failure, VALUE_STEPS};
use super::convert::as_number;
use super::natives::new_string;
use bytes::Buf;
use mlua::{Lua, Table, Value};
use rmp::Marker;
use rmp::encode::{self, ByteBuf};

/// As in Redis, a table at this depth is packed as nil. That ends cycles.
const PACKED_DEPTH_MAX: usize = 16;
const MISSING: &str = "Missing bytes in input.";
const INVALID: &str = "Bad data format in input.";

pub(super) fn pack(lua: &Lua, budget: &Budget, values: &Table, count: usize) -> Result<Value, Failure> {
    if count == 0 {
        return Err("MessagePack pack needs input.".into());
    }
    let mut out = ByteBuf::new();
    (1..=count).try_for_each(|at| write(lua, budget, &mut out, &values.raw_get(at)?, 0))?;
    Ok(Value::String(new_string(lua, budget, out.as_slice())?))
}

/// Encodes one value. The encoder's results are ignored, because writing to a `ByteBuf` cannot fail.
fn write(lua: &Lua, budget: &Budget, out: &mut ByteBuf, value: &Value, depth: usize) -> mlua::Result<()> {
    budget.charge(lua, VALUE_STEPS)?;
    match (value, as_number(value)) {
        (_, Some(x)) if x.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&x) => {
            _ = encode::write_sint(out, x as i64)
        }
        (_, Some(x)) if f64::from(x as f32) == x => _ = encode::write_f32(out, x as f32),
        // The sign of a NaN depends on the processor.
        (_, Some(x)) => _ = encode::write_f64(out, if x.is_nan() { f64::NAN } else { x }),
        (Value::Boolean(value), _) => _ = encode::write_bool(out, *value),
        (Value::String(text), _) => {
            let bytes = text.as_bytes();
            budget.charge(lua, (bytes.len() / STEP_BYTES) as u64)?;
            _ = encode::write_str_len(out, bytes.len() as u32);
            out.as_mut_vec().extend_from_slice(&bytes);
        }
        (Value::Table(table), _) if depth < PACKED_DEPTH_MAX => {
            let (mut count, mut largest) = (0u32, 0f64);
            for pair in table.pairs::<Value, Value>() {
                budget.charge(lua, VALUE_STEPS)?;
                let index = as_number(&pair?.0).filter(|index| 1.0 <= *index && index.fract() == 0.0);
                (count, largest) = (count + 1, largest.max(index.unwrap_or(f64::INFINITY)));
            }
            if largest == f64::from(count) {
                _ = encode::write_array_len(out, count);
                return (1..=count)
                    .try_for_each(|at| write(lua, budget, out, &table.raw_get(at)?, depth + 1));
            }
            _ = encode::write_map_len(out, count);
            for pair in table.pairs::<Value, Value>() {
                <[Value; 2]>::from(pair?)
                    .iter()
                    .try_for_each(|part| write(lua, budget, out, part, depth + 1))?;
            }
        }
        _ => _ = encode::write_nil(out),
    }
    if out.as_slice().len() <= MEMORY_BYTES_MAX { Ok(()) } else { Err(out_of_memory()) }
}

/// Decodes up to `limit` values into a table. Its field `n` is their number, and index 0 has the offset of
/// the remaining bytes, or -1.
pub(super) fn unpack(
    lua: &Lua,
    budget: &Budget,
    bytes: &[u8],
    limit: f64,
    offset: f64,
) -> Result<Value, Failure> {
    let mut rest = bytes
        .get(offset as usize..)
        .filter(|_| 0.0 <= offset.min(limit))
        .ok_or("Invalid offset or limit.")?;
    let (values, mut count) = (lua.create_table()?, 0);
    while !rest.is_empty() && count < limit as usize {
        count += 1;
        values.raw_set(count, read(lua, budget, &mut rest, 0)?)?;
    }
    values.raw_set("n", count)?;
    values.raw_set(0, if rest.is_empty() { -1 } else { (bytes.len() - rest.len()) as i64 })?;
    Ok(Value::Table(values))
}

fn read(lua: &Lua, budget: &Budget, rest: &mut &[u8], depth: usize) -> Result<Value, Failure> {
    use Marker::*;
    budget.charge(lua, VALUE_STEPS)?;
    let marker = Marker::from_u8(*rest.split_off_first().ok_or(MISSING)?);
    let mut take = |bytes| rest.try_get_uint(bytes).map_err(|_| MISSING);
    let head = match marker {
        FixPos(small) | FixStr(small) | FixArray(small) | FixMap(small) => small.into(),
        U8 | I8 | Str8 | Bin8 => take(1)?,
        U16 | I16 | Str16 | Bin16 | Array16 | Map16 => take(2)?,
        U32 | I32 | F32 | Str32 | Bin32 | Array32 | Map32 => take(4)?,
        U64 | I64 | F64 => take(8)?,
        _ => 0,
    };
    Ok(match marker {
        Null => Value::Nil,
        True | False => Value::Boolean(marker == True),
        FixPos(_) | U8 | U16 | U32 | U64 => Value::Number(head as f64),
        FixNeg(small) => Value::Number(small.into()),
        I8 => Value::Number((head as i8).into()),
        I16 => Value::Number((head as i16).into()),
        I32 => Value::Number((head as i32).into()),
        I64 => Value::Number(head as i64 as f64),
        F32 => Value::Number(f32::from_bits(head as u32).into()),
        F64 => Value::Number(f64::from_bits(head)),
        FixStr(_) | Str8 | Str16 | Str32 | Bin8 | Bin16 | Bin32 => {
            Value::String(new_string(lua, budget, rest.split_off(..head as usize).ok_or(MISSING)?)?)
        }
        FixArray(_) | Array16 | Array32 | FixMap(_) | Map16 | Map32 if depth < DEPTH_MAX => {
            let (table, is_map) = (lua.create_table()?, matches!(marker, FixMap(_) | Map16 | Map32));
            for index in 1..=head {
                match if is_map { read(lua, budget, rest, depth + 1)? } else { Value::Number(index as f64) } {
                    // A table as a key would make the order of keys depend on addresses.
                    Value::Nil | Value::Table(_) => return Err(INVALID.into()),
                    Value::Number(number) if number.is_nan() => return Err(INVALID.into()),
                    key => table.raw_set(key, read(lua, budget, rest, depth + 1)?)?,
                }
            }
            Value::Table(table)
        }
        _ => return Err(INVALID.into()),
    })
}
