//! Redis's libraries `bit`, `cmsgpack` and `struct`, from feature level 4 on. `libraries.lua` is their Lua side.

use super::natives::{NATIVE_STEPS, catchable, native};
use super::{msgpack, structs};
use mlua::{Lua, LuaString, Table};

/// Whether the script's text mentions one of the libraries. Only such a script gets them, so that other
/// scripts start no slower.
pub(super) fn are_named(script: &[u8]) -> bool {
    ["bit", "cmsgpack", "struct"].iter().any(|name| memchr::memmem::find(script, name.as_bytes()).is_some())
}

pub(super) fn add(lua: &Lua) -> mlua::Result<()> {
    let natives = (
        native(lua, |lua, budget, (name, x, y): (LuaString, f64, f64)| {
            budget.charge(lua, NATIVE_STEPS).map(|()| bitwise(&name.as_bytes(), x, y))
        })?,
        native(lua, |lua, budget, (values, count): (Table, usize)| {
            catchable(lua, msgpack::pack(lua, budget, &values, count))
        })?,
        native(lua, |lua, budget, (bytes, limit, offset): (LuaString, f64, f64)| {
            catchable(lua, msgpack::unpack(lua, budget, &bytes.as_bytes(), limit, offset))
        })?,
        native(lua, |lua, budget, (format, values): (LuaString, Table)| {
            catchable(lua, structs::pack(lua, budget, &format.as_bytes(), &values))
        })?,
        native(lua, |lua, budget, (format, bytes, start): (LuaString, LuaString, f64)| {
            catchable(lua, structs::unpack(lua, budget, &format.as_bytes(), &bytes.as_bytes(), start))
        })?,
        native(lua, |lua, budget, format: LuaString| {
            catchable(lua, structs::size(lua, budget, &format.as_bytes()))
        })?,
    );
    lua.load(include_str!("libraries.lua")).set_name("=libraries").call(natives)
}

fn bitwise(name: &[u8], x: f64, y: f64) -> i32 {
    // Adding 3 * 2^51 leaves the rounded number, modulo 2^32, in the low bits of the double.
    let [x, y] = [x, y]
        .map(|number| if number.is_nan() { 0 } else { (number + (3u64 << 51) as f64).to_bits() as u32 });
    (match name {
        b"band" => x & y,
        b"bor" => x | y,
        b"bxor" => x ^ y,
        b"bnot" => !x,
        b"bswap" => x.swap_bytes(),
        b"lshift" => x.wrapping_shl(y),
        b"rshift" => x.wrapping_shr(y),
        b"arshift" => (x as i32).wrapping_shr(y) as u32,
        b"rol" => x.rotate_left(y),
        b"ror" => x.rotate_right(y),
        _ => x,
    }) as i32
}
