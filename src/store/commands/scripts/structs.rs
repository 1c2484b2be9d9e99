//! The Lua library `struct`: converts between Lua values and C's layouts, with the sizes and the byte order
//! of x86-64 on every processor.

use super::budget::{Budget, MEMORY_BYTES_MAX, STEP_BYTES, out_of_memory};
use super::cjson::{Failure, VALUE_STEPS};
use super::convert::as_number;
use super::natives::new_string;
use mlua::{Lua, Table, Value};

const INTEGER_BYTES_MAX: usize = 32;
const TOO_SHORT: &str = "bad argument #2 to 'unpack' (data string too short)";

/// A format string that is being read.
struct Layout<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Layout<'a> {
    fn new(lua: &Lua, budget: &Budget, format: &'a [u8]) -> mlua::Result<Layout<'a>> {
        budget.charge(lua, VALUE_STEPS * (2 + format.len() as u64))?;
        Ok(Layout { rest: format, is_big_endian: false, alignment: 1 })
    }

    /// Reads the decimal number after a format letter, or returns `default` if there is none.
    fn number(&mut self, default: usize) -> Result<usize, Failure> {
        let digits;
        (digits, self.rest) =
            self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        if digits.is_empty() {
            return Ok(default);
        }
        Ok(quorate_resp::read::number::<i32>(digits).ok_or("integral size overflow")? as usize)
    }

    /// The letter of the next field, its aligned position from `position` on, and its size.
    fn field(&mut self, position: usize) -> Result<Option<(u8, usize, usize)>, Failure> {
        while let Some(&letter) = self.rest.split_off_first() {
            let size = match letter {
                b's' => return Ok(Some((letter, position, 0))),
                b'c' => return Ok(Some((letter, position, self.number(1)?))),
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'i' | b'I' => Some(self.number(4)?)
                    .filter(|size| (1..=INTEGER_BYTES_MAX).contains(size))
                    .ok_or("integral size is not between 1 and 32")?,
                _ => {
                    match letter {
                        b' ' => {}
                        b'<' | b'>' | b'=' => self.is_big_endian = letter == b'>',
                        b'!' => {
                            self.alignment = Some(self.number(8)?)
                                .filter(|it| it.is_power_of_two())
                                .ok_or("alignment is not a power of 2")?
                        }
                        _ => {
                            return Err(Failure::Invalid(format!(
                                "invalid format option '{}'",
                                letter.escape_ascii()
                            )));
                        }
                    }
                    continue;
                }
            };
            let mask = size.min(self.alignment) - 1;
            return Ok(Some((letter, position + ((mask + 1 - (position & mask)) & mask), size)));
        }
        Ok(None)
    }
}

pub(super) fn size(lua: &Lua, budget: &Budget, format: &[u8]) -> Result<Value, Failure> {
    let (mut layout, mut end) = (Layout::new(lua, budget, format)?, 0);
    while let Some((_, start, size)) = layout.field(end)? {
        end = start + Some(size).filter(|size| 0 < *size).ok_or("options 'c0' - 's' have undefined sizes")?;
    }
    Ok(Value::Number(end as f64))
}

pub(super) fn pack(lua: &Lua, budget: &Budget, format: &[u8], values: &Table) -> Result<Value, Failure> {
    let (mut layout, mut out, mut taken) = (Layout::new(lua, budget, format)?, Vec::new(), 0);
    while let Some((letter, start, size)) = layout.field(out.len())? {
        out.resize(start, 0);
        taken += usize::from(letter != b'x');
        let bad = |why: &str| Failure::Invalid(format!("bad argument #{} to 'pack' ({why})", taken + 1));
        match letter {
            b'x' => out.push(0),
            b'c' | b's' => {
                let text =
                    lua.coerce_string(values.raw_get(taken)?)?.ok_or_else(|| bad("string expected"))?;
                let text = text.as_bytes();
                out.extend_from_slice(if size == 0 {
                    &text
                } else {
                    text.get(..size).ok_or_else(|| bad("string too short"))?
                });
                out.extend((letter == b's').then_some(0));
                budget.charge(lua, ((out.len() - start) / STEP_BYTES) as u64)?;
            }
            _ => {
                let number =
                    lua.coerce_number(values.raw_get(taken)?)?.ok_or_else(|| bad("number expected"))?;
                // The sign of a NaN depends on the processor.
                let number = if number.is_nan() { f64::NAN } else { number };
                let bits = match letter {
                    b'f' => (number as f32).to_bits().into(),
                    b'd' => number.to_bits(),
                    _ => number as i128 as u64,
                };
                out.extend(bits.to_le_bytes());
                out.resize(start + size, 0);
                if layout.is_big_endian {
                    out[start..].reverse();
                }
            }
        }
        if MEMORY_BYTES_MAX < out.len() {
            return Err(out_of_memory().into());
        }
    }
    Ok(Value::String(new_string(lua, budget, &out)?))
}

/// Returns a table of the values, followed by the position after them. Positions count from 1.
pub(super) fn unpack(
    lua: &Lua,
    budget: &Budget,
    format: &[u8],
    bytes: &[u8],
    first: f64,
) -> Result<Value, Failure> {
    let (mut layout, values) = (Layout::new(lua, budget, format)?, lua.create_table()?);
    let mut end = (first as u32 as usize)
        .checked_sub(1)
        .ok_or("bad argument #3 to 'unpack' (offset must be 1 or greater)")?;
    while let Some((letter, start, size)) = layout.field(end)? {
        let rest = bytes.get(start..).ok_or(TOO_SHORT)?;
        let size = match (letter, size) {
            (b's', _) => {
                let found = memchr::memchr(0, rest);
                budget.charge(lua, (found.unwrap_or(rest.len()) / STEP_BYTES) as u64)?;
                found.ok_or("unfinished string in data")?
            }
            (b'c', 0) => as_number(&values.raw_pop()?).ok_or("format 'c0' needs a previous size")? as usize,
            _ => size,
        };
        let field = rest.get(..size).ok_or(TOO_SHORT)?;
        end = start + size + usize::from(letter == b's');
        let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = || {
            if layout.is_big_endian { field.iter().fold(0, append) } else { field.iter().rfold(0, append) }
        };
        let unused = 64 - 8 * size.min(8);
        match letter {
            b'x' => {}
            b'c' | b's' => values.raw_push(new_string(lua, budget, field)?)?,
            b'f' => values.raw_push(f32::from_bits(bits() as u32))?,
            b'd' => values.raw_push(f64::from_bits(bits()))?,
            b'A'..=b'Z' => values.raw_push(bits() as f64)?,
            _ => values.raw_push(((bits() << unused) as i64 >> unused) as f64)?,
        }
    }
    values.raw_push(end + 1)?;
    Ok(Value::Table(values))
}
