//! Redis's libraries `bit`, `cmsgpack` and `struct`, from feature level 4 on. `libraries.lua` is their Lua side.

use super::natives::{NATIVE_STEPS, bulk_native, catchable, native};
use super::{gsub, msgpack, structs};
use mlua::{Function, Lua, LuaString, Table};
use quorate_core::base::level;

/// The optional globals of a script. It gets only those that its text mentions, so that other scripts start no
/// slower.
#[derive(Clone, Copy)]
pub(super) struct Globals {
    has_libraries: bool,
    /// Whether `server` is another name of `redis`, as in Valkey.
    has_server: bool,
    has_native_gsub: bool,
    has_plain_sort: bool,
}

impl Globals {
    /// The number of values of `index`.
    pub const COUNT: usize = 16;

    pub fn of(script: &[u8], level: u64) -> Globals {
        let names = |name: &str| memchr::memmem::find(script, name.as_bytes()).is_some();
        Globals {
            has_libraries: level::V4 <= level && ["bit", "cmsgpack", "struct"].into_iter().any(names),
            has_server: level::V6 <= level && names("server"),
            has_native_gsub: level::V6 <= level && names("gsub"),
            has_plain_sort: level::V6 <= level && names("sort"),
        }
    }

    pub fn index(self) -> usize {
        usize::from(self.has_libraries)
            | usize::from(self.has_server) << 1
            | usize::from(self.has_native_gsub) << 2
            | usize::from(self.has_plain_sort) << 3
    }

    /// Lua's own `table.sort`, if `add` needs it. The sandbox replaces it.
    pub fn stock_sort(self, lua: &Lua) -> mlua::Result<Option<Function>> {
        self.has_plain_sort.then(|| lua.globals().raw_get::<Table>("table")?.raw_get("sort")).transpose()
    }

    pub fn add(self, lua: &Lua, stock_sort: Option<Function>) -> mlua::Result<()> {
        if let Some(sort) = stock_sort {
            lua.load(include_str!("sort.lua")).set_name("=sandbox").call::<()>(sort)?;
        }
        if self.has_server {
            lua.globals().raw_set("server", lua.globals().raw_get::<Table>("redis")?)?;
        }
        if self.has_native_gsub {
            gsub::add(lua)?;
        }
        if self.has_libraries { add_libraries(lua) } else { Ok(()) }
    }
}

fn add_libraries(lua: &Lua) -> mlua::Result<()> {
    let natives = (
        native(lua, |lua, budget, (name, x, y): (LuaString, f64, f64)| {
            budget.charge(lua, NATIVE_STEPS).map(|()| bitwise(&name.as_bytes(), x, y))
        })?,
        bulk_native(lua, |lua, budget, (values, count): (Table, usize)| {
            catchable(lua, msgpack::pack(lua, budget, &values, count))
        })?,
        bulk_native(lua, |lua, budget, (bytes, limit, offset): (LuaString, f64, f64)| {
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
