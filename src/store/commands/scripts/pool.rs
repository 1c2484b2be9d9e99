//! The compiled scripts and the interpreters that a thread keeps for later runs. No result depends on them,
//! so all groups share them.
//!
//! An interpreter is large, so only about a hundred scripts have one of their own. From feature level 5 on,
//! the others are kept as bytecode, which a *blank* interpreter (one without a script) loads for one run. All
//! changes that a run makes to its interpreter are undone, so neither a result nor a budget depends on
//! earlier runs. If a run makes more than about 500 strings or 4 MiB of objects, they cannot be undone, and
//! its interpreter is discarded.

use super::budget::Budget;
use super::interpreter::{Bytecode, Interpreter};
use super::libraries::Globals;
use super::source::Source;
use crate::commands::state::State;
use crate::error::CommandError;
use quorate_core::base::{SortedMap, level};
use quorate_core::limits::MIB;
use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

/// The memory of the interpreters that are dedicated to one script each.
const INTERPRETER_BYTES_MAX: usize = 16 * MIB;
/// Enough for all scripts that a group can load.
const COMPILED_BYTES_MAX: usize = 32 * MIB;
/// In a full pool, one in this many runs in a blank interpreter gives its script an interpreter of its own,
/// replacing the least recently used. Otherwise, scripts in rotation would all replace each other.
const RUNS_PER_REPLACEMENT: u32 = 128;

thread_local! {
    static POOL: RefCell<Pool> = RefCell::default();
}

#[derive(Default)]
struct Pool {
    /// By SHA-1.
    scripts: SortedMap<String, Rc<Script>>,
    script_bytes: usize,
    /// The interpreters that have a script, with their sizes. The most recently used is the last.
    dedicated: Vec<(Rc<Script>, Box<Interpreter>, usize)>,
    dedicated_bytes: usize,
    /// One for each choice of the optional globals.
    blank: [Option<Box<Interpreter>>; Globals::COUNT],
    /// Counts the runs in blank interpreters, modulo `RUNS_PER_REPLACEMENT`.
    blank_runs: u32,
}

/// A script that has passed `Source::check`.
pub(super) struct Script {
    text: Box<[u8]>,
    level: u64,
    pub source: Source,
    bytecode: OnceCell<Bytecode>,
}

impl Script {
    /// Finds the script in the pool, or adds it. The caller passes `source` if it has already checked the
    /// text.
    pub fn get(
        level: u64,
        sha: &str,
        text: &[u8],
        source: Option<Source>,
    ) -> Result<Rc<Script>, CommandError> {
        // Two groups can hold different scripts with one SHA-1.
        let is_same = |script: &&Rc<Script>| *script.text == *text && script.level == level;
        if let Some(script) = POOL.with_borrow(|pool| pool.scripts.get(sha).filter(is_same).cloned()) {
            return Ok(script);
        }
        let source = source.map_or_else(|| Source::of_checked(text), Ok)?;
        let script = Rc::new(Script { text: text.into(), level, source, bytecode: OnceCell::new() });
        POOL.with_borrow_mut(|pool| pool.add_script(sha, script.clone()));
        Ok(script)
    }

    /// An estimate of the script's memory, including its bytecode.
    fn bytes(&self) -> usize {
        1024 + self.text.len() + 4 * self.source.text.len()
    }
}

/// An interpreter with a script in it, for one run.
pub(super) struct Lease {
    pub interpreter: Box<Interpreter>,
    script: Rc<Script>,
    /// Whether the interpreter keeps the script afterwards.
    keeps_script: bool,
}

impl Lease {
    /// Takes an interpreter for the script from the pool, or creates one. `budget` pays for compiling, if
    /// that is needed.
    pub fn take(state: &mut State, budget: &Budget, script: Rc<Script>) -> Result<Lease, CommandError> {
        if let Some(interpreter) = POOL.with_borrow_mut(|pool| pool.take_dedicated(&script)) {
            return Ok(Lease { interpreter, script, keeps_script: true });
        }
        if script.level < level::V5 {
            let interpreter = Box::new(Interpreter::compiling(state, budget, &script.source)?);
            return Ok(Lease { interpreter, script, keeps_script: true });
        }
        let (code, is_new) = match script.bytecode.get() {
            Some(code) => (code, false),
            None => {
                let code = Bytecode::of(budget, &script.source, script.level)?;
                (script.bytecode.get_or_init(|| code), true)
            }
        };
        // A script gets no interpreter of its own on its first run, because one whose text has data in it
        // never runs again.
        let (blank, keeps_script) = POOL.with_borrow_mut(|pool| {
            (pool.blank[code.globals.index()].take(), !is_new && pool.should_dedicate())
        });
        let mut interpreter =
            blank.unwrap_or_else(|| Box::new(Interpreter::blank(state, budget, code.globals)));
        // A failure must cost the same on a replica that has just compiled the script, and on one that has not.
        interpreter.load(code, keeps_script).inspect_err(|_| budget.raise_to(code.steps))?;
        Ok(Lease { interpreter, script, keeps_script })
    }

    /// Returns the interpreter to the pool if it can run again.
    pub fn end(self) {
        let Lease { mut interpreter, script, keeps_script } = self;
        if !interpreter.reset(keeps_script) {
            return;
        }
        POOL.with_borrow_mut(|pool| match script.bytecode.get().filter(|_| !keeps_script) {
            Some(code) => pool.blank[code.globals.index()] = Some(interpreter),
            None => pool.add_dedicated(script, interpreter),
        });
    }
}

impl Pool {
    fn add_script(&mut self, sha: &str, script: Rc<Script>) {
        self.script_bytes += script.bytes();
        while COMPILED_BYTES_MAX < self.script_bytes {
            // Evict the script with the next hash. That is a random choice, so no order of runs defeats it.
            let next = self.scripts.range(sha.to_string()..).next().or(self.scripts.first_key_value());
            let Some(victim) = next.map(|(sha, _)| sha.clone()) else { break };
            self.script_bytes -= self.scripts.remove(&victim).map_or(0, |old| old.bytes());
        }
        self.script_bytes -= self.scripts.insert(sha.into(), script).map_or(0, |old| old.bytes());
    }

    fn take_dedicated(&mut self, script: &Rc<Script>) -> Option<Box<Interpreter>> {
        let at = self.dedicated.iter().rposition(|(owner, ..)| Rc::ptr_eq(owner, script))?;
        let (_, interpreter, bytes) = self.dedicated.remove(at);
        self.dedicated_bytes -= bytes;
        Some(interpreter)
    }

    /// Whether a further script gets an interpreter of its own.
    fn should_dedicate(&mut self) -> bool {
        self.blank_runs = (self.blank_runs + 1) % RUNS_PER_REPLACEMENT;
        self.dedicated_bytes < INTERPRETER_BYTES_MAX || self.blank_runs == 0
    }

    fn add_dedicated(&mut self, script: Rc<Script>, interpreter: Box<Interpreter>) {
        // Twice the state's size covers its restore point, which is smaller than the state.
        let bytes = 2 * interpreter.bytes() + script.bytes();
        while self
            .dedicated
            .first()
            .is_some_and(|(.., oldest)| INTERPRETER_BYTES_MAX + oldest <= self.dedicated_bytes + bytes)
        {
            self.dedicated_bytes -= self.dedicated.remove(0).2;
        }
        self.dedicated_bytes += bytes;
        self.dedicated.push((script, interpreter, bytes));
    }
}

/// Empties the pool, and returns how many interpreters with a script, and how many blank ones, it had.
#[cfg(test)]
pub(super) fn clear() -> (usize, usize) {
    let pool = POOL.take();
    (pool.dedicated.len(), pool.blank.iter().flatten().count())
}

/// The scripts that have an interpreter, and the number of those that have bytecode.
#[cfg(test)]
pub(super) fn contents() -> (Vec<Rc<Script>>, usize) {
    POOL.with_borrow(|pool| {
        let compiled = pool.scripts.values().filter(|script| script.bytecode.get().is_some());
        (pool.dedicated.iter().map(|(script, ..)| script.clone()).collect(), compiled.count())
    })
}
