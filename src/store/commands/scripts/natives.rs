//! The Rust functions that `sandbox.lua` calls. They outlive a run, so they reach the run's budget and store
//! through thread-local variables.
//!
//! An `Err` from a native function or from the hook reaches Lua as a userdata, which the sandbox lets no
//! script catch. So an error that a script may handle is returned as a value, and the sandbox checks the
//! types of all arguments.

use super::budget::{Budget, HOOK_INSTRUCTIONS, MEMORY_BYTES_MAX, STEP_BYTES, out_of_memory};
use super::calls::Host;
use super::convert::{Decoder, as_number, tagged};
use super::pattern::{Capture, Failure, Matcher};
use super::{cjson, sha1};
use crate::values::Unreadable;
use mlua::debug::{Debug, HookTriggers};
use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Table, Value, VmState};
use quorate_core::base::Prng;
use quorate_resp::reply::{Version, double_text};
use scoped_tls_hkt::{ReborrowMut, scoped_thread_local};

pub(super) const CHUNK_NAME: &str = "@user_script";
/// The steps that calling a native function costs.
pub(super) const NATIVE_STEPS: u64 = 32;
/// The most values that a library function of Lua can return.
const VALUES_MAX: usize = 8000;

scoped_thread_local!(static BUDGET: Budget);
scoped_thread_local!(static mut HOST: for<'a> Host<'a>);

impl<'a, 'b: 'a> ReborrowMut<'a> for Host<'b> {
    type Result = Host<'a>;

    fn reborrow_mut(&'a mut self) -> Host<'a> {
        Host { state: self.state, run: self.run }
    }
}

/// Lets `body` run Lua code, whose instructions and native functions count against `budget`.
pub(super) fn serve<R>(
    lua: &Lua,
    budget: &Budget,
    host: &mut Host<'_>,
    body: impl FnOnce() -> mlua::Result<R>,
) -> mlua::Result<R> {
    let every = HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS);
    lua.set_global_hook(every, |lua, _| {
        BUDGET.with(|budget| budget.charge_instructions(lua)).map(|()| VmState::Continue)
    })?;
    BUDGET.set(budget, || HOST.set(host.reborrow_mut(), body))
}

pub(super) fn native<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    body: impl Fn(&Lua, &Budget, A) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    lua.create_function(move |lua, arguments| BUDGET.with(|budget| body(lua, budget, arguments)))
}

/// Like `native`, for a function that converts many values.
pub(super) fn bulk_native<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    body: impl Fn(&Lua, &Budget, A) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    native(lua, move |lua, budget, arguments| budget.lifted(lua, || body(lua, budget, arguments)))
}

/// Creates the native functions, in the order in which `sandbox.lua` takes them as arguments.
pub(super) fn all(lua: &Lua) -> mlua::Result<MultiValue> {
    let charge = native(lua, |lua, budget, (steps, text): (f64, Option<LuaString>)| {
        match text {
            // Ignore the sandbox's estimate of the work on a string or of a traversal, because the meter
            // counts that work.
            Some(_) if budget.is_metered() => return budget.charge(lua, NATIVE_STEPS),
            Some(text) => budget.note_string(&text.as_bytes()),
            // Without a string, the steps are for values or table slots. One instruction can copy those
            // again, so raise the surcharge on instructions.
            None => budget.note_lengths((steps as usize).min(VALUES_MAX) * STEP_BYTES, 0),
        }
        budget.charge(lua, NATIVE_STEPS.saturating_add(steps as u64))
    })?;
    let call = bulk_native(lua, |lua, budget, (words, count)| {
        HOST.with(|mut host| {
            Unreadable::catch(|| call(lua, budget, &mut host, &words, count)).unwrap_or_else(|value| {
                host.run.unreadable = Some(value);
                budget.end();
                budget.charge(lua, 1).map(|()| Value::Nil)
            })
        })
    })?;
    let setresp = lua.create_function(|_, is_resp3: bool| {
        HOST.with(|host| host.run.version = if is_resp3 { Version::Resp3 } else { Version::Resp2 });
        Ok(())
    })?;
    let random = native(lua, |lua, budget, seed: Option<f64>| {
        budget.charge(lua, NATIVE_STEPS)?;
        HOST.with(|host| {
            if let Some(seed) = seed {
                host.run.random = Prng::from_seed(seed as i64 as u64);
            }
            Ok((host.run.random.next_u64() >> 11) as f64 / (1u64 << 53) as f64)
        })
    })?;
    let sha1hex = native(lua, |lua, budget, text: LuaString| {
        budget.charge(lua, 4 * NATIVE_STEPS + text.as_bytes().len() as u64 / 2)?;
        Ok(sha1(&text.as_bytes()))
    })?;
    let find = native(lua, find)?;
    let join = bulk_native(lua, join)?;
    let repeat = native(lua, |lua, budget, (text, count): (LuaString, f64)| {
        let (text, count) = (text.as_bytes(), count as usize);
        if MEMORY_BYTES_MAX < text.len().saturating_mul(count) {
            return Err(out_of_memory());
        }
        new_string(lua, budget, &text.repeat(count))
    })?;
    let encode =
        bulk_native(lua, |lua, budget, value: Value| catchable(lua, cjson::encode(lua, budget, &value)))?;
    let decode = bulk_native(lua, |lua, budget, text: LuaString| {
        catchable(lua, cjson::decode(lua, budget, &text.as_bytes()))
    })?;
    let line = lua.create_function(|lua, ()| {
        let line = |frame: &Debug| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        };
        Ok((1..16).find_map(|level| lua.inspect_stack(level, line).flatten()))
    })?;
    let math = native(lua, |lua, budget, (name, x, y): (LuaString, f64, f64)| {
        budget.charge(lua, NATIVE_STEPS)?;
        Ok(elementary(&name.as_bytes(), x, y))
    })?;
    (charge, call, setresp, random, sha1hex, find, join, repeat, encode, decode, line, math, Value::NULL)
        .into_lua_multi(lua)
}

/// Computes with `libm` the math functions whose last digit differs between C libraries.
fn elementary(name: &[u8], x: f64, y: f64) -> f64 {
    let result = match name {
        b"acos" => libm::acos(x),
        b"asin" => libm::asin(x),
        b"atan" => libm::atan(x),
        b"cos" => libm::cos(x),
        b"cosh" => libm::cosh(x),
        b"exp" => libm::exp(x),
        b"log" => libm::log(x),
        b"log10" => libm::log10(x),
        b"sin" => libm::sin(x),
        b"sinh" => libm::sinh(x),
        b"tan" => libm::tan(x),
        b"tanh" => libm::tanh(x),
        b"atan2" => libm::atan2(x, y),
        _ => libm::pow(x, y),
    };
    // The sign of a new NaN depends on the processor, and a script can print it. Always use the sign of
    // x86-64.
    if result.is_nan() && !x.is_nan() && !y.is_nan() { f64::from_bits(0xfff8 << 48) } else { result }
}

pub(super) fn new_string(lua: &Lua, budget: &Budget, bytes: &[u8]) -> mlua::Result<LuaString> {
    budget.note_string(bytes);
    budget.charge(lua, NATIVE_STEPS + (bytes.len() / STEP_BYTES) as u64)?;
    lua.create_string(bytes)
}

/// Converts a result to Lua's convention: `true` and a value, or `false` and a message.
pub(super) fn catchable(lua: &Lua, result: Result<Value, cjson::Failure>) -> mlua::Result<MultiValue> {
    match result {
        Ok(value) => (true, value).into_lua_multi(lua),
        Err(cjson::Failure::Invalid(message)) => (false, message).into_lua_multi(lua),
        Err(cjson::Failure::Fatal(error)) => Err(error),
    }
}

/// Implements `redis.call`. The arguments come in a table, because `mlua` can refer to only a few thousand
/// values at once.
fn call(lua: &Lua, budget: &Budget, host: &mut Host<'_>, table: &Table, count: usize) -> mlua::Result<Value> {
    let (mut words, mut bytes) = (Vec::new(), 0);
    for index in 1..=count {
        let value: Value = table.raw_get(index)?;
        let word = match (&value, as_number(&value)) {
            (Value::String(text), _) => text.as_bytes().to_vec(),
            (_, Some(number)) => {
                budget.charge_metered(if number.fract() == 0.0 && number.abs() < 1e15 { 0 } else { 16 })?;
                double_text(number).into_bytes()
            }
            _ => {
                budget.charge_metered(8 * index + bytes / STEP_BYTES)?;
                return tagged(lua, "err", "ERR Lua redis lib command arguments must be strings or integers");
            }
        };
        bytes += word.len();
        if MEMORY_BYTES_MAX < bytes {
            return Err(out_of_memory());
        }
        // A script that is out of steps must run no further command.
        budget.charge(lua, (word.len() / 64) as u64)?;
        words.push(word);
    }
    let (reply, steps) = host.call(&words);
    // A limit has stopped the script. End it through its budget, which no `pcall` can catch.
    if host.state.entry.atomic.stop.is_some() {
        budget.end();
    }
    budget.charge(lua, steps)?;
    Decoder { lua, budget, records: &host.state.table, rest: &reply }.value(0)
}

/// Searches for a pattern. Returns the first and last position of the match and its captures, or nil, or
/// `false` and a message. `mode` is `plain` for a literal search, and otherwise names the calling Lua
/// function.
fn find(
    lua: &Lua,
    budget: &Budget,
    (text, pattern, from, mode): (LuaString, LuaString, usize, LuaString),
) -> mlua::Result<MultiValue> {
    let (text, pattern, mode) = (text.as_bytes(), pattern.as_bytes(), mode.as_bytes());
    let mut matcher = Matcher::new(&text, budget.steps_left());
    let from = from.min(text.len());
    let is_special = |byte: &u8| b"^$*+?.([%-".contains(byte);
    let found = match &mode[..] {
        b"plain" => matcher.find_plain(&pattern, from),
        b"find" if !pattern.iter().take_while(|byte| **byte != 0).any(is_special) => {
            matcher.find_plain(&pattern, from)
        }
        mode => matcher.find(&pattern, from, mode != b"gmatch"),
    };
    budget
        .charge(lua, NATIVE_STEPS + pattern.len() as u64 / 2 + (budget.steps_left() - matcher.steps_left))?;
    let range = match found {
        Ok(Some(range)) => range,
        Ok(None) => return Value::Nil.into_lua_multi(lua),
        Err(Failure::Pattern(message)) => return (false, message).into_lua_multi(lua),
        Err(Failure::OutOfSteps) => return budget.charge(lua, u64::MAX).map(|()| MultiValue::new()),
    };
    let mut values = (range.start + 1, range.end).into_lua_multi(lua)?;
    for capture in matcher.captures {
        values.push_back(match capture {
            Capture::Text(range) => Value::String(new_string(lua, budget, &text[range])?),
            Capture::Open(at) | Capture::Position(at) => Value::Number((at + 1) as f64),
        });
    }
    Ok(values)
}

/// `table.concat`. Returns the string, or nil and the index of an element that is not a string. It replaces
/// Lua's version, which makes much garbage.
fn join(
    lua: &Lua,
    budget: &Budget,
    (table, separator, first, last): (Table, LuaString, i64, i64),
) -> mlua::Result<MultiValue> {
    let (mut out, separator) = (Vec::new(), separator.as_bytes());
    for index in first..=last {
        let Some(text) = lua.coerce_string(table.raw_get(index)?)? else {
            budget.charge_metered(NATIVE_STEPS as usize + out.len() / STEP_BYTES)?;
            return (Value::Nil, index).into_lua_multi(lua);
        };
        let text = text.as_bytes();
        let pieces = [&text[..], if index < last { &separator[..] } else { &[] }];
        budget.charge(lua, 8 + (pieces[0].len() + pieces[1].len()) as u64 / 64)?;
        pieces.iter().for_each(|piece| out.extend_from_slice(piece));
        if MEMORY_BYTES_MAX < out.len() {
            return Err(out_of_memory());
        }
    }
    new_string(lua, budget, &out)?.into_lua_multi(lua)
}
