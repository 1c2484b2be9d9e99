//! Runs a script in a new Lua state, and gives `sandbox.lua` its native functions.
//!
//! An `Err` from a native function or from the hook reaches Lua as a userdata, which the sandbox lets no script catch. So an error that a
//! script may handle is returned as a value, and the sandbox checks the types of all arguments.

use super::budget::{
    self, Budget, HOOK_INSTRUCTIONS, MEMORY_BYTES_MAX, STEP_BYTES, STEPS_MAX, out_of_memory,
};
use super::calls::Host;
use super::convert::{Decoder, as_number, encode, tagged, unreadable};
use super::pattern::{Capture, Failure, Matcher};
use super::source::{Source, compile_error};
use super::{cjson, sha1};
use crate::commands::reply::Reply;
use crate::commands::types::blob;
use crate::error::{CommandError, Outcome};
use mlua::chunk::ChunkMode;
use mlua::debug::{Debug, HookTriggers};
use mlua::{
    Function, IntoLuaMulti, Lua, LuaOptions, LuaString, MultiValue, Scope, StdLib, Table, Value, VmState,
};
use quorate_core::base::Prng;
use quorate_resp::batch::Args;
use quorate_resp::reply::{Version, double_text};
use std::cell::RefCell;
use std::rc::Rc;

const CHUNK_NAME: &str = "@user_script";
/// Entering a native function.
const NATIVE_STEPS: u64 = 32;
/// The values that a library function of Lua can return.
const VALUES_MAX: usize = 8000;
/// An error that a script raises is cut after this many characters.
const ERROR_CHARS_MAX: usize = 4096;

/// This is the only bytecode that a state ever loads.
fn compile_sandbox() -> Vec<u8> {
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::new()).expect("a Lua state without libraries");
    lua.load(include_str!("sandbox.lua"))
        .set_name("=sandbox")
        .into_function()
        .expect("the sandbox compiles")
        .dump(false)
}

/// Refuses bytecode.
pub(super) fn compile(lua: &Lua, budget: &Budget, code: &[u8]) -> Result<Function, CommandError> {
    budget.start_meter();
    let compiled = lua.load(code).set_name(CHUNK_NAME).set_mode(ChunkMode::Text).into_function();
    budget.stop_meter();
    if budget.is_exhausted() {
        return Err(compile_error(&format!(
            "user_script: compiling takes more than {STEPS_MAX} steps; simplify the script, and pass data in ARGV"
        )));
    }
    compiled.map_err(|error| match error {
        mlua::Error::SyntaxError { message, .. } => compile_error(&message),
        _ => compile_error("user_script: out of memory"),
    })
}

/// Runs the script. The first `count` of `args` are its `KEYS`.
pub(super) fn run(
    host: &mut Host<'_>,
    budget: &Rc<Budget>,
    (sha, source): (&str, &Source),
    (args, count): (Args<'_>, usize),
    reply: &mut Reply<'_>,
) -> Outcome {
    let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())
        .expect("safe libraries");
    budget::collect(&lua).expect("a new state has no finalizers that fail");
    let chunk = compile(&lua, budget, &source.text)?;
    let sandbox =
        lua.load(&host.state.sandbox.get_or_insert_with(compile_sandbox)[..]).set_mode(ChunkMode::Binary);
    let sandbox = sandbox.into_function().expect("the sandbox loads");
    budget.note_lengths(source.longest_token, source.longest_token);
    let random = RefCell::new(Prng::from_seed(host.state.prng.next_u64()));
    let host = RefCell::new(host);
    let ended: mlua::Result<(bool, Value)> = lua.scope(|scope| {
        let natives = natives(&lua, scope, budget, (&host, &random))?;
        let main: Function = sandbox.call(natives)?;
        budget.start(&lua)?;
        let keys = strings(&lua, budget, &host.borrow(), args.clone().take(count))?;
        let argv = strings(&lua, budget, &host.borrow(), args.skip(count))?;
        let meter = budget.clone();
        let every = HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS);
        lua.set_global_hook(every, move |lua, _| meter.charge_instructions(lua).map(|()| VmState::Continue))?;
        main.call((chunk, keys, argv))
    });
    budget.stop_meter();
    let host = host.into_inner();
    let (line, text) = match ended {
        _ if budget.is_exhausted() => (None, stopped(&format!("its budget of {STEPS_MAX} steps"), host)),
        Ok((true, result)) => return encode(&lua, budget, host, &result, reply),
        Ok((false, Value::Table(failure))) => {
            let line = failure.raw_get::<usize>("line").ok();
            let text = failure.raw_get::<LuaString>("err").map_err(unreadable)?;
            let text = text.as_bytes();
            (line, String::from_utf8_lossy(&text[..text.len().min(4 * ERROR_CHARS_MAX)]).into_owned())
        }
        _ => {
            (None, stopped(&format!("its budget of {MEMORY_BYTES_MAX} bytes of memory, or its stack"), host))
        }
    };
    let place = line.map_or(String::new(), |line| format!(", on {CHUNK_NAME}:{line}"));
    Err(CommandError::text(format!("{text:.ERROR_CHARS_MAX$} script: {sha}{place}.")))
}

fn stopped(limit: &str, host: &Host<'_>) -> String {
    let effect = if host.has_written { "its earlier writes remain" } else { "it has written nothing" };
    format!("ERR the script exceeded {limit} and was stopped; {effect}. Do less in one call.")
}

fn strings<'a>(
    lua: &Lua,
    budget: &Budget,
    host: &Host<'_>,
    args: impl Iterator<Item = &'a [u8]>,
) -> mlua::Result<Table> {
    let (table, state) = (lua.create_table()?, &*host.state);
    for (index, arg) in args.enumerate() {
        let string = match blob::Value::of(arg, state.level) {
            blob::Value::Inline(bytes) => lua.create_string(bytes)?,
            large if MEMORY_BYTES_MAX < large.len() => return Err(out_of_memory()),
            large => lua.create_string(large.chunks(&state.table).collect::<Vec<_>>().concat())?,
        };
        budget.note_string(&string.as_bytes());
        budget.charge_metered(0)?;
        table.raw_set(index + 1, string)?;
    }
    Ok(table)
}

/// The arguments of `sandbox.lua`, in its order.
fn natives<'scope>(
    lua: &Lua,
    scope: &'scope Scope<'scope, '_>,
    budget: &'scope Budget,
    (host, random): (&'scope RefCell<&mut Host<'_>>, &'scope RefCell<Prng>),
) -> mlua::Result<MultiValue> {
    let charge = scope.create_function(move |lua, (steps, text): (f64, Option<LuaString>)| {
        match text {
            // The sandbox has estimated the work on a string or of a traversal, which the meter counts.
            Some(_) if budget.is_metered() => return budget.charge(lua, NATIVE_STEPS),
            Some(text) => budget.note_string(&text.as_bytes()),
            // The steps are for values or table slots, which one instruction can copy again.
            None => budget.note_lengths((steps as usize).min(VALUES_MAX) * STEP_BYTES, 0),
        }
        budget.charge(lua, NATIVE_STEPS.saturating_add(steps as u64))
    })?;
    let call = scope.create_function(move |lua, (words, count)| {
        call(lua, budget, &mut host.borrow_mut(), &words, count)
    })?;
    let setresp = scope.create_function(move |_, is_resp3: bool| {
        host.borrow_mut().version = if is_resp3 { Version::Resp3 } else { Version::Resp2 };
        Ok(())
    })?;
    let random = scope.create_function(move |lua, seed: Option<f64>| {
        budget.charge(lua, NATIVE_STEPS)?;
        let mut random = random.borrow_mut();
        if let Some(seed) = seed {
            *random = Prng::from_seed(seed as i64 as u64);
        }
        Ok((random.next_u64() >> 11) as f64 / (1u64 << 53) as f64)
    })?;
    let sha1hex = scope.create_function(move |lua, text: LuaString| {
        budget.charge(lua, 4 * NATIVE_STEPS + text.as_bytes().len() as u64 / 2)?;
        Ok(sha1(&text.as_bytes()))
    })?;
    let find = scope.create_function(move |lua, arguments| find(lua, budget, arguments))?;
    let join = scope.create_function(move |lua, arguments| join(lua, budget, arguments))?;
    let repeat = scope.create_function(move |lua, (text, count): (LuaString, f64)| {
        let (text, count) = (text.as_bytes(), count as usize);
        if MEMORY_BYTES_MAX < text.len().saturating_mul(count) {
            return Err(out_of_memory());
        }
        new_string(lua, budget, &text.repeat(count))
    })?;
    let encode =
        scope.create_function(move |lua, value: Value| catchable(lua, cjson::encode(lua, budget, &value)))?;
    let decode = scope.create_function(move |lua, text: LuaString| {
        catchable(lua, cjson::decode(lua, budget, &text.as_bytes()))
    })?;
    let line = scope.create_function(|lua, ()| {
        let line = |frame: &Debug| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        };
        Ok((1..16).find_map(|level| lua.inspect_stack(level, line).flatten()))
    })?;
    let math = scope.create_function(move |lua, (name, x, y): (LuaString, f64, f64)| {
        budget.charge(lua, NATIVE_STEPS)?;
        Ok(elementary(&name.as_bytes(), x, y))
    })?;
    (charge, call, setresp, random, sha1hex, find, join, repeat, encode, decode, line, math, Value::NULL)
        .into_lua_multi(lua)
}

/// The functions whose last digit differs between C libraries.
fn elementary(name: &[u8], x: f64, y: f64) -> f64 {
    match name {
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
    }
}

fn new_string(lua: &Lua, budget: &Budget, bytes: &[u8]) -> mlua::Result<LuaString> {
    budget.note_string(bytes);
    budget.charge(lua, NATIVE_STEPS + (bytes.len() / STEP_BYTES) as u64)?;
    lua.create_string(bytes)
}

/// `true` and a value, or `false` and a message.
fn catchable(lua: &Lua, result: Result<Value, cjson::Failure>) -> mlua::Result<MultiValue> {
    match result {
        Ok(value) => (true, value).into_lua_multi(lua),
        Err(cjson::Failure::Invalid(message)) => (false, message).into_lua_multi(lua),
        Err(cjson::Failure::Fatal(error)) => Err(error),
    }
}

/// The words come in a table, because `mlua` can refer to only a few thousand values at once.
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
    budget.charge(lua, steps)?;
    Decoder { lua, budget, records: &host.state.table, rest: &reply }.value(0)
}

/// The first and last position of a match and its captures, nothing, or `false` and a message.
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

/// `table.concat`: the string, or nothing and the index of an element that is not a string. Lua's own makes much garbage.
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
        let pieces = [&text.as_bytes()[..], if index < last { &separator[..] } else { &[] }].concat();
        budget.charge(lua, 8 + pieces.len() as u64 / 64)?;
        out.extend(pieces);
        if MEMORY_BYTES_MAX < out.len() {
            return Err(out_of_memory());
        }
    }
    new_string(lua, budget, &out)?.into_lua_multi(lua)
}
