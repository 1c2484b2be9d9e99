//! [`Interpreter`]: a Lua state with the sandbox and one compiled script. It is reset after each run, so every run finds it as if it were new. A *blank* interpreter has the sandbox but no script yet.
//!
//! Known differences from Redis:
//!
//! - At feature level 3, `unpack` returns at most 7,997 values instead of 7,999. At that level, `pairs` also
//!   has another order in a table with keys of 32 bytes or more, and in a large table from which keys were
//!   removed.
//! - An error about the arguments of a library function can name a line of `sandbox` instead of a line of the
//!   script.
//! - `^`, `math.exp`, `math.sin` and the like do not use the host's C library.

use super::budget::{self, Budget, MEMORY_BYTES_MAX, STEPS_MAX, out_of_memory};
use super::calls::Host;
use super::convert::{encode, unreadable};
use super::libraries::Globals;
use super::natives::{self, CHUNK_NAME};
use super::source::{Source, compile_error};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::views::blob;
use crate::error::{CommandError, Outcome};
use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value};
use quorate_core::base::level;
use quorate_lua::RestorePoint;
use quorate_resp::batch::Args;
use quorate_resp::blob::is_reference;
use std::cell::Cell;

/// An error that a script raises is cut after this many characters.
const ERROR_CHARS_MAX: usize = 4096;
/// The string table of a blank interpreter has space for this many strings of a script. Changing it needs a
/// new feature level.
const SCRIPT_STRINGS: u32 = 1024;

/// Compiles `sandbox.lua`. A Lua state loads no other bytecode than this and the output of `Bytecode::of`.
fn compile_sandbox() -> Vec<u8> {
    let lua = Lua::new_with(StdLib::NONE, LuaOptions::new()).expect("a Lua state without libraries");
    lua.load(include_str!("sandbox.lua"))
        .set_name("=sandbox")
        .into_function()
        .expect("the sandbox compiles")
        .dump(false)
}

thread_local! {
    static COMPILER: Cell<Option<(Lua, RestorePoint)>> = const { Cell::new(None) };
}

/// Calls `body` with a Lua state that has no libraries and is as new. Creating one takes longer than compiling a
/// short script, so from feature level 6 on it is rolled back and used again. A `Budget` must exist.
pub(super) fn with_compiler<R>(level: u64, body: impl FnOnce(&Lua) -> R) -> R {
    let new = || {
        let lua = Lua::new_with(StdLib::NONE, LuaOptions::new()).expect("a Lua state without libraries");
        lua.gc_stop();
        lua
    };
    if level < level::V6 {
        return body(&new());
    }
    let (lua, restore_point) = COMPILER.take().unwrap_or_else(|| {
        let lua = new();
        let restore_point = RestorePoint::take(&lua, 0).expect("a new state is idle");
        (lua, restore_point)
    });
    let result = body(&lua);
    COMPILER.set(restore_point.restore().then_some((lua, restore_point)));
    result
}

/// Compiles a script's source text. It refuses bytecode.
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

/// A compiled script, which any interpreter can load.
pub(super) struct Bytecode {
    pub bytes: Vec<u8>,
    /// The steps that compiling has cost. Every run pays them, because another replica may have to compile.
    pub steps: u64,
    pub globals: Globals,
}

impl Bytecode {
    pub fn of(budget: &Budget, source: &Source, level: u64) -> Result<Bytecode, CommandError> {
        let bytes = with_compiler(level, |lua| compile(lua, budget, &source.text).map(|it| it.dump(false)))?;
        Ok(Bytecode { bytes, steps: budget.steps(), globals: Globals::of(&source.text, level) })
    }
}

pub(super) struct Interpreter {
    lua: Lua,
    /// The loaded script, or `None` while the interpreter is blank.
    chunk: Option<Function>,
    /// The sandbox's entry point, which runs a script with its `KEYS` and `ARGV`.
    main: Function,
    /// Keeps the `mlua` handles of the sandbox and its arguments alive, because below feature level 4 the
    /// memory of a run depends on the number of handles.
    _handles: (Function, MultiValue),
    /// The steps that compiling the script has cost.
    pub steps: u64,
    /// The state to which `reset` rolls back. It is `None` below feature level 4, because taking it changes
    /// the memory that a script pays for.
    restore_point: Option<RestorePoint>,
}

fn new_state() -> Lua {
    let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())
        .expect("safe libraries");
    budget::collect(&lua).expect("a new state has no finalizers that fail");
    lua
}

impl Interpreter {
    /// Creates an interpreter by compiling the script first and then adding the sandbox. Below feature level
    /// 5, the memory and steps of a script's runs depend on this order.
    pub fn compiling(
        state: &mut State,
        budget: &Budget,
        source: &Source,
    ) -> Result<Interpreter, CommandError> {
        let lua = new_state();
        let chunk = compile(&lua, budget, &source.text)?;
        let globals = Globals::of(&source.text, state.level);
        Ok(Interpreter::with_sandbox(state, budget, (lua, Some(chunk)), globals))
    }

    /// An interpreter that can `load` a script.
    pub fn blank(state: &mut State, budget: &Budget, globals: Globals) -> Interpreter {
        Interpreter::with_sandbox(state, budget, (new_state(), None), globals)
    }

    fn with_sandbox(
        state: &mut State,
        budget: &Budget,
        (lua, chunk): (Lua, Option<Function>),
        globals: Globals,
    ) -> Interpreter {
        let sandbox = lua
            .load(&state.local.sandbox.get_or_insert_with(compile_sandbox)[..])
            .set_mode(ChunkMode::Binary);
        let sandbox = sandbox.into_function().expect("the sandbox loads");
        let natives = natives::all(&lua).expect("there is no memory limit yet");
        let stock_sort = globals.stock_sort(&lua).expect("there is no memory limit yet");
        let main = sandbox.call(natives.clone()).expect("the sandbox runs");
        globals.add(&lua, stock_sort).expect("there is no memory limit yet");
        let restore_point = budget.is_metered().then(|| {
            // Create these globals now, because a run that adds them could resize the table, which cannot be
            // undone.
            ["KEYS", "ARGV"].into_iter().try_for_each(|name| lua.globals().raw_set(name, false)).ok()?;
            RestorePoint::take(&lua, if chunk.is_none() { SCRIPT_STRINGS } else { 0 })
        });
        Interpreter {
            lua,
            chunk,
            main,
            _handles: (sandbox, natives),
            steps: budget.steps(),
            restore_point: restore_point.flatten(),
        }
    }

    /// Loads a script into a blank interpreter. With `keeps_script`, `reset` keeps the script. The run is the
    /// same either way.
    ///
    /// A `Budget` must exist, because it decides how Lua hashes the script's strings.
    pub fn load(&mut self, code: &Bytecode, keeps_script: bool) -> Result<(), CommandError> {
        let restore_point = self.restore_point.take().expect("a blank interpreter has a checkpoint");
        let chunk = self.lua.load(&code.bytes[..]).set_name(CHUNK_NAME).set_mode(ChunkMode::Binary);
        let chunk = restore_point.extend(|| chunk.into_function());
        self.chunk =
            Some(chunk.map_err(|_| compile_error("user_script: the script is too complex; simplify it"))?);
        (self.steps, self.restore_point) =
            (code.steps, if keeps_script { restore_point.advance() } else { Some(restore_point) });
        Ok(())
    }

    pub fn bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Undoes the last run, and also the `load` of the script unless `keeps_script` is set. Returns whether
    /// the interpreter can be used again.
    pub fn reset(&mut self, keeps_script: bool) -> bool {
        self.chunk.take_if(|_| !keeps_script);
        self.restore_point.as_ref().is_some_and(RestorePoint::restore)
    }

    /// Runs the script. The first `count` of `args` are its `KEYS`.
    pub fn run(
        &self,
        host: &mut Host<'_>,
        budget: &Budget,
        sha: &str,
        (args, count): (Args<'_>, usize),
        reply: &mut Reply<'_>,
    ) -> Outcome {
        let (lua, chunk) = (&self.lua, self.chunk.as_ref().expect("a script is loaded"));
        let ended: mlua::Result<(bool, Value)> = budget.start(lua).and_then(|()| {
            // Lift the memory limit for speed, because with one `mlua` makes a protected call for each
            // operation. The arguments of an ordinary entry cannot reach the limit.
            if level::V5 <= host.state.level && !args.clone().any(is_reference) {
                lua.set_memory_limit(0)?;
            }
            let keys =
                strings(lua, budget, host, args.clone().take(count).map(quorate_resp::database::name))?;
            let argv = strings(lua, budget, host, args.skip(count))?;
            budget.limit_memory(lua)?;
            natives::serve(lua, budget, host, || self.main.call((chunk, keys, argv)))
        });
        budget.stop_meter();
        match ended {
            _ if budget.is_exhausted() => {
                Err(stopped(&format!("its budget of {STEPS_MAX} steps"), host, sha))
            }
            Ok((true, result)) => encode(lua, budget, host, &result, reply),
            Ok((false, Value::Table(failure))) => {
                let line = failure.raw_get::<usize>("line").ok();
                let text = failure.raw_get::<LuaString>("err").map_err(unreadable)?;
                let text = text.as_bytes();
                let text = String::from_utf8_lossy(&text[..text.len().min(4 * ERROR_CHARS_MAX)]);
                let location = line.map_or(String::new(), |line| format!(", on {CHUNK_NAME}:{line}"));
                Err(CommandError::text(format!("{text:.ERROR_CHARS_MAX$} script: {sha}{location}.")))
            }
            _ => Err(stopped(
                &format!("its budget of {MEMORY_BYTES_MAX} bytes of memory, or its stack"),
                host,
                sha,
            )),
        }
    }
}

/// The error of a script that has exceeded `limit`. It says whether the script's writes remain.
fn stopped(limit: &str, host: &Host<'_>, sha: &str) -> CommandError {
    let effect = match host.run.has_written {
        // The script goes on in another partition, and no client gets this reply.
        _ if host.is_suspended() => return CommandError::Syntax,
        _ if host.state.entry.atomic.is_active => "",
        true => "; its earlier writes remain",
        false => "; it has written nothing",
    };
    CommandError::limit(format!(
        "ERR the script exceeded {limit} and was stopped{effect}. Do less in one call. script: {sha}."
    ))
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
