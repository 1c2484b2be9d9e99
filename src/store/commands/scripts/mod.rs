//! Lua scripts: `EVAL`, `EVALSHA`, their `_RO` forms, and `SCRIPT`. Every replica runs a script within the
//! entry that carries it.
//!
//! - `cache`: the loaded scripts, which are replicated. `source`: checks and rewrites a script's text.
//! - `interpreter`: a script in a Lua state that `sandbox.lua` and `natives` prepare. `pool`: keeps
//!   interpreters between runs.
//! - `budget`: the limits of a run, in steps and memory. `memory`: what a script may do in a full store.
//! - `calls`: `redis.call`. `convert`: converts between replies and Lua values. `cjson`, `pattern`: library
//!   functions that count their work.
//! - `libraries`: `bit`, with `msgpack` for `cmsgpack` and `structs` for `struct`.
//!
//! What a script can observe, and the point at which its budget ends it, depend only on the log. So any
//! change to the sandbox, to a price in `budget` or `quorate_lua`, or to the version of Lua or `mlua` can
//! make replicas of different releases diverge, and needs a new feature level.

mod budget;
pub(crate) mod cache;
mod calls;
mod cjson;
mod convert;
mod gsub;
mod interpreter;
mod libraries;
mod memory;
#[cfg(test)]
mod memory_tests;
mod msgpack;
mod natives;
mod pattern;
mod pool;
#[cfg(test)]
mod reuse_tests;
mod source;
mod structs;
#[cfg(test)]
mod tests;

pub(crate) use cache::{evict_unpinned, merge as merge_cached, unpinned};

use self::budget::{Budget, START_STEPS};
use self::calls::{Host, Run};
use self::pool::{Lease, Script};
use self::source::{Flags, Source};
use super::reply::Reply;
use super::state::scripts::{before_change, cache_key};
use super::state::{Executor, Mode, State};
use super::types::strings::next;
use super::work;
use crate::error::{CommandError, Outcome};
use crate::numbers::integer;
use quorate_core::base::{Prng, level};
use quorate_resp::Op;
use quorate_resp::batch::{Args, growth_max};
use quorate_resp::blob::is_reference;
use std::rc::Rc;

/// The work of compiling one byte of a script, in steps.
const COMPILE_STEPS: u64 = 4;

const HELP: [&str; 11] = [
    "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]",
    "    Return which of the scripts are loaded in every group.",
    "FLUSH [ASYNC|SYNC]",
    "    Remove all scripts.",
    "KILL",
    "    Return NOTBUSY: a script ends when it exceeds its budget.",
    "LOAD <script>",
    "    Load a script into every group without running it.",
    "HELP",
    "    Print this help.",
];

pub(crate) fn run(
    state: &mut State,
    (op, database): (Op, u8),
    args: Args<'_>,
    reply: &mut Reply<'_>,
    execute: Executor,
) -> Outcome {
    if !op.is_read() {
        work::admit_metered(state)?;
    }
    if op == Op::Script {
        script(state, args, reply)
    } else {
        eval(state, (op, database), args, reply, execute)
    }
}

fn sha1(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// EVAL script numkeys key... argument...
fn eval(
    state: &mut State,
    (op, database): (Op, u8),
    mut args: Args<'_>,
    reply: &mut Reply<'_>,
    execute: Executor,
) -> Outcome {
    let (script, count) = (next(&mut args)?, integer(next(&mut args)?)?);
    let count =
        usize::try_from(count).map_err(|_| CommandError::text("ERR Number of keys can't be negative"))?;
    if args.clone().count() < count {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    // Refuse arguments that look like references to large values. `blob::admit` does so only for commands
    // that may grow the store.
    if state.entry.staged.is_none() && args.clone().any(is_reference) {
        return Err(CommandError::ReservedValue);
    }
    let (sha, script) = match state.entry.mode {
        Mode::Script(_) => find_across_partitions(state, (op, script), args.clone().take(count), reply)?,
        _ => find(state, op, script, reply)?,
    };
    let replay = if let Mode::Script(replay) = &state.entry.mode {
        Some((replay.seed, replay.text.is_some()))
    } else {
        None
    };
    let source = &script.source;
    let flags = Flags { is_read_only: op.is_read() || source.flags.is_read_only, ..source.flags };
    let compile_steps = COMPILE_STEPS * source.text.len() as u64;
    if replay.is_none_or(|(_, has_begun)| !has_begun) && is_too_full(state, flags, args.clone()) {
        account(state, op, compile_steps, reply);
        return Err(state.out_of_memory());
    }
    // Replicas that do not answer the client skip reads, so a read must not advance the random generator of
    // writes.
    let seed = if op.is_read() { state.entry.prng.next_u64() } else { state.entry.write_prng.next_u64() };
    let lease = {
        let budget = Budget::new(state.level, START_STEPS + compile_steps);
        Lease::take(state, &budget, script.clone())
            .inspect_err(|_| account(state, op, budget.steps(), reply))?
    };
    let interpreter = &lease.interpreter;
    let outer_prng = std::mem::replace(&mut state.entry.prng, Prng::from_seed(seed));
    let (outer_work, staged) = (std::mem::take(&mut state.entry.work), state.entry.staged.take());

    let (budget, mut run) = (
        Budget::new(state.level, interpreter.steps),
        Run::new(flags, database, replay.map_or(state.entry.prng.next_u64(), |(seed, _)| seed), execute),
    );
    budget.note_lengths(source.longest_token, source.longest_token);
    let outcome = interpreter.run(&mut Host { state, run: &mut run }, &budget, &sha, (args, count), reply);
    lease.end();
    if let Some(value) = run.unreadable {
        value.raise();
    }

    (state.entry.prng, state.entry.work, state.entry.staged) = (outer_prng, outer_work, staged);
    account(state, op, budget.steps(), reply);
    state.entry.atomic.has_written |= run.has_written;
    outcome.map_err(|error| match error.to_string() {
        _ if error.is_limit() && state.entry.atomic.is_active => error,
        // These two codes tell clients and `ONCE` that nothing has happened.
        text if run.has_written && (text.starts_with("TRYAGAIN ") || text.starts_with("OOM ")) => {
            CommandError::text(format!("ERR the script failed after it had written: {text}"))
        }
        _ => error,
    })
}

/// As in Redis, a script with a shebang needs free memory to begin, unless its flags say otherwise.
fn is_too_full(state: &State, flags: Flags, args: Args<'_>) -> bool {
    let needs_memory = flags.has_shebang && !flags.is_read_only && !flags.allows_oom;
    // Enough for an `EVALSHA` with these arguments, so that a store that refuses the smallest write is full.
    let growth =
        || growth_max(64 + args.clone().map(<[u8]>::len).sum::<usize>(), 3 + args.clone().count(), None);
    needs_memory && level::V4 <= state.level && state.entry.memory_max != 0 && state.is_full_by(growth())
}

/// Compiles a new script, and charges for that.
fn check(state: &mut State, op: Op, script: &[u8], reply: &mut Reply<'_>) -> Result<Source, CommandError> {
    let budget = Budget::new(state.level, START_STEPS);
    let source = Source::check(script, &budget, state.level);
    account(state, op, budget.steps() + COMPILE_STEPS * script.len() as u64, reply);
    source
}

/// Counts steps against the limit of the entry, or against that of the batch's replies.
fn account(state: &mut State, op: Op, steps: u64, reply: &mut Reply<'_>) {
    if op.is_read() {
        reply.looked_at(steps as usize / 32);
    } else {
        state.entry.work += steps;
    }
}

/// The script, with its SHA-1. `EVAL` also loads it.
fn find(
    state: &mut State,
    op: Op,
    script: &[u8],
    reply: &mut Reply<'_>,
) -> Result<(String, Rc<Script>), CommandError> {
    if matches!(op, Op::Evalsha | Op::EvalshaRo) {
        let sha = String::from_utf8_lossy(script).to_ascii_lowercase();
        let body = cache::get(state, &sha)
            .ok_or(CommandError::text("NOSCRIPT No matching script. Please use EVAL."))?;
        return Script::get(state.level, &sha, body, None).map(|script| (sha, script));
    }
    let sha = sha1(script);
    if cache::get(state, &sha).is_some() {
        return Script::get(state.level, &sha, script, None).map(|script| (sha, script));
    }
    let source = check(state, op, script, reply)?;
    if op == Op::Eval {
        // As in Redis, a script stays loaded even if its run fails or is undone. A failure to cache it is
        // ignored.
        let savepoints = state.table.pause_undo();
        let _is_only_a_cache =
            memory::with_overdraft(state, true, |state| cache::put(state, &sha, script, false));
        state.table.resume_undo(savepoints);
    }
    Script::get(state.level, &sha, script, Some(source)).map(|script| (sha, script))
}

/// Like `find`, for a script that spans partitions. Such a script is restarted in each partition that it
/// reaches, with a `Replay` of its earlier calls, which this function prepares.
#[cold]
fn find_across_partitions<'a>(
    state: &mut State,
    (op, script): (Op, &[u8]),
    keys: impl Iterator<Item = &'a [u8]>,
    reply: &mut Reply<'_>,
) -> Result<(String, Rc<Script>), CommandError> {
    let Mode::Script(mut replay) = std::mem::take(&mut state.entry.mode) else {
        return Err(CommandError::Syntax);
    };
    let found = match &replay.text {
        Some(text) => {
            let sha = sha1(text);
            Script::get(state.level, &sha, text, None).map(|script| (sha, script))?
        }
        None => find(state, op, script, reply)
            .inspect(|(sha, _)| replay.begin(cache::get(state, sha).unwrap_or(script)))?,
    };
    replay.declared.extend(keys.map(quorate_resp::database::name).map(Vec::from));
    state.entry.mode = Mode::Script(replay);
    Ok(found)
}

/// SCRIPT LOAD | EXISTS | FLUSH | KILL | HELP. The front end sends it to every group.
fn script(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let subcommand = next(&mut args)?;
    let subcommand = String::from_utf8_lossy(&subcommand[..subcommand.len().min(128)]);
    let name = subcommand.to_ascii_lowercase();
    match (name.as_str(), args.clone().count()) {
        ("load", 1) => {
            let body = next(&mut args)?;
            let sha = sha1(body);
            if cache::get(state, &sha).is_none() {
                check(state, Op::Script, body, reply)?;
            }
            cache::put(state, &sha, body, true)?;
            reply.bulk(sha.as_bytes());
        }
        ("exists", count @ 1..) => {
            reply.array(count);
            for sha in args {
                reply.integer(
                    cache::get(state, &String::from_utf8_lossy(sha).to_ascii_lowercase()).is_some().into(),
                );
            }
        }
        ("flush", count) => {
            if 1 < count
                || args
                    .any(|mode| !mode.eq_ignore_ascii_case(b"SYNC") && !mode.eq_ignore_ascii_case(b"ASYNC"))
            {
                return Err(CommandError::text("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
            }
            before_change(state);
            state.remove(&cache_key());
            reply.ok();
        }
        ("kill", 0) => return Err(CommandError::text("NOTBUSY No scripts in execution right now.")),
        ("help", 0) => {
            reply.array(HELP.len());
            HELP.iter().for_each(|line| reply.simple(line));
        }
        ("load" | "exists" | "kill" | "help", _) => {
            return Err(CommandError::Arity(format!("script|{name}")));
        }
        _ => {
            return Err(CommandError::text(format!(
                "ERR unknown subcommand '{subcommand}'. Try SCRIPT HELP."
            )));
        }
    }
    Ok(())
}
