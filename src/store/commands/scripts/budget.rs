//! [`Budget`]: the steps (units of work) and the memory that one run of a script may use.
//!
//! Lua's incremental collector visits objects in an order that depends on addresses. So it is stopped, and a
//! full collection runs whenever memory has grown enough. The memory in use is then a function of the
//! script's own actions.
//!
//! From feature level 4 on, the interpreter's [`Meter`] counts the work within instructions. At lower levels,
//! a surcharge on every instruction estimates that work.
//!
//! The prices, in steps:
//!
//! - A Lua instruction: 1, plus 1 for each 2 MiB that the script keeps in memory.
//! - Allocating or collecting memory: 1 for each 16 bytes.
//! - Making a string: 1 for each 32 bytes. Comparing two: 1 for each 128 equal bytes.
//! - Looking up a key whose hash collides: 1 for each 2 colliding keys after the first 4.
//! - Resizing a table: 1 for each hash slot, and for each 16 array slots.
//! - `pairs` and `next`: 1 to 3 for each 16 slots, including empty ones.
//! - Converting a number to text: 1 for an integer; 12 to about 700 otherwise, by its magnitude and digits.
//! - `redis.call`: 100, plus its arguments and its reply, plus a quarter of the command's work.
//! - Matching a pattern: 1 or 2 for each comparison.
//! - `cjson`, `cmsgpack`, `struct`: 16 for each value; `cjson.decode` also 1 for each byte.
//! - Compiling: 4 for each byte, 2 for each token, and the lookups of names and constants.
//! - The result: 8 for each element, 24 for each table or key, 1 for each 32 bytes. A shared table counts
//!   each time it appears.
//!
//! The interpreter also counts the other work within an instruction, such as passing many values or following
//! `__index`. `SCRIPT LOAD` refuses a script that would use a whole budget to compile.

use mlua::Lua;
use quorate_core::base::level;
use quorate_core::limits::{KIB, MIB};
use quorate_lua::Meter;
use std::cell::Cell;

pub(super) const STEPS_MAX: u64 = 20_000_000;
pub(super) const MEMORY_BYTES_MAX: usize = 64 * MIB;
/// The price of creating a Lua state.
pub(super) const START_STEPS: u64 = 2_000;
/// Allocating, copying or collecting this many bytes is a step.
pub(super) const STEP_BYTES: usize = 16;
/// Lua's hook reports instructions in batches of this many.
pub(super) const HOOK_INSTRUCTIONS: u32 = 100;
/// Memory grows by at least this much between two collections, unless it is near its limit.
const GARBAGE_BYTES_MIN: usize = 4 * MIB;
/// A string that looks like a number for this many bytes adds a step to each instruction.
const NUMERIC_BYTES: usize = 256;
/// While the limits are lifted, one in so many charges reads the meter.
const METER_PERIOD: u32 = 16;

pub(super) struct Budget {
    steps: Cell<u64>,
    /// Whether `end` has stopped the run before its steps were used up.
    is_ended: Cell<bool>,
    /// `None` below feature level 4.
    meter: Option<Meter>,
    /// The steps that the script's costliest string adds to the price of an instruction, below feature level
    /// 4.
    surcharge: Cell<usize>,
    /// The memory of the sandbox itself. `used` and `live` exclude it.
    baseline: Cell<usize>,
    /// The memory in use at the last charge. `live` is the memory in use after the last collection.
    used: Cell<usize>,
    live: Cell<usize>,
    /// Whether `charge` alone enforces the limits at the moment. `None` below feature level 6, where it never does.
    is_lifted: Option<Cell<bool>>,
    /// The charges since the limits were lifted.
    charges: Cell<u32>,
}

impl Budget {
    /// A thread may have only one budget at a time. Create it before the Lua state.
    pub fn new(level: u64, steps: u64) -> Budget {
        Budget {
            steps: Cell::new(steps),
            is_ended: Cell::new(false),
            meter: (level::V4 <= level).then(Meter::enable),
            surcharge: Cell::new(0),
            baseline: Cell::new(0),
            used: Cell::new(0),
            live: Cell::new(0),
            charges: Cell::new(0),
            is_lifted: (level::V6 <= level).then(Cell::default),
        }
    }
    pub fn is_metered(&self) -> bool {
        self.meter.is_some()
    }
    /// Starts the meter, with the remaining steps as its limit.
    pub fn start_meter(&self) {
        if let Some(meter) = &self.meter {
            meter.start(if self.is_lifted() { u32::MAX } else { self.steps_left() as u32 });
        }
    }
    /// Adds the steps that the interpreter has used.
    pub fn stop_meter(&self) {
        self.steps.set(self.steps.get().saturating_add(self.meter.as_ref().map_or(0, Meter::stop)));
    }
    /// Starts counting. The memory that is in use now becomes the baseline.
    pub fn start(&self, lua: &Lua) -> mlua::Result<()> {
        self.baseline.set(lua.used_memory());
        self.limit_memory(lua)?;
        self.add(0)
    }
    pub fn limit_memory(&self, lua: &Lua) -> mlua::Result<()> {
        lua.set_memory_limit(self.baseline.get() + MEMORY_BYTES_MAX).map(drop)
    }
    fn is_lifted(&self) -> bool {
        self.is_lifted.as_ref().is_some_and(Cell::get)
    }
    /// Runs a native function without Lua's own limits, under which `mlua` makes a protected call for each operation. The
    /// function must charge for each value, so it overshoots a limit by a few at most.
    pub fn lifted<R>(&self, lua: &Lua, body: impl FnOnce() -> mlua::Result<R>) -> mlua::Result<R> {
        let Some(is_lifted) = &self.is_lifted else { return body() };
        is_lifted.set(true);
        self.charges.set(0);
        let result = self.add(0).and_then(|()| lua.set_memory_limit(0)).and_then(|_| body());
        is_lifted.set(false);
        self.limit_memory(lua).and_then(|()| self.add(0)).and(result)
    }
    /// The steps so far, up to the limit.
    pub fn steps(&self) -> u64 {
        self.steps.get().min(STEPS_MAX)
    }
    pub fn raise_to(&self, steps: u64) {
        self.steps.set(self.steps.get().max(steps));
    }
    pub fn steps_left(&self) -> u64 {
        if self.is_ended.get() { 0 } else { STEPS_MAX - self.steps() }
    }
    /// Ends the run as if it were out of steps, without charging the remaining ones.
    pub fn end(&self) {
        self.is_ended.set(true);
    }
    pub fn is_exhausted(&self) -> bool {
        STEPS_MAX < self.steps.get() || self.is_ended.get()
    }
    /// An estimate for traversing the largest table that the script could have.
    pub fn traversal_steps(&self) -> u64 {
        (self.used.get() / 64) as u64
    }
    /// Raises the surcharge for a string that the script has obtained.
    #[inline]
    pub fn note_string(&self, text: &[u8]) {
        if NUMERIC_BYTES <= text.len() && !self.is_metered() {
            self.note_lengths(text.len(), numeric_len(text));
        }
    }
    /// Raises the surcharge for a string of `len` bytes, of which a conversion to a number may read
    /// `numeric`.
    pub fn note_lengths(&self, len: usize, numeric: usize) {
        self.surcharge.set(self.surcharge.get().max(len / (8 * KIB) + numeric / NUMERIC_BYTES));
    }

    /// Instructions cost more in a script with much memory, because they can miss the processor's cache.
    pub fn charge_instructions(&self, lua: &Lua) -> mlua::Result<()> {
        let live_mib = self.live.get() / MIB;
        let price = 1 + if self.is_metered() { live_mib / 2 } else { self.surcharge.get() + live_mib };
        self.charge(lua, u64::from(HOOK_INSTRUCTIONS) * price as u64)
    }

    /// Adds `steps`, and those for the memory that was allocated since the last charge. Once it has failed, it always fails.
    pub fn charge(&self, lua: &Lua, steps: u64) -> mlua::Result<()> {
        let in_use = || lua.used_memory().saturating_sub(self.baseline.get());
        let (used, live) = (in_use(), self.live.get());
        self.add(steps.saturating_add((used.saturating_sub(self.used.replace(used)) / STEP_BYTES) as u64))?;
        if (2 * live + GARBAGE_BYTES_MIN).min(live.midpoint(MEMORY_BYTES_MAX)) <= used {
            collect(lua)?;
            self.live.set(in_use());
            self.used.set(in_use());
            self.add((in_use() / STEP_BYTES) as u64)?;
            if self.is_lifted() && MEMORY_BYTES_MAX < in_use() {
                return Err(out_of_memory());
            }
        }
        Ok(())
    }

    /// Adds steps for work that is free below feature level 4. It never collects garbage.
    pub fn charge_metered(&self, steps: usize) -> mlua::Result<()> {
        if self.is_metered() { self.add(steps as u64) } else { Ok(()) }
    }

    fn add(&self, steps: u64) -> mlua::Result<()> {
        let reads_meter = !self.is_lifted() || self.charges.get().is_multiple_of(METER_PERIOD);
        self.charges.update(|count| count.wrapping_add(1));
        if reads_meter {
            self.stop_meter();
        }
        self.steps.set(self.steps.get().saturating_add(steps));
        if reads_meter {
            self.start_meter();
        }
        if self.is_exhausted() { Err(mlua::Error::runtime("out of steps")) } else { Ok(()) }
    }
}

/// An upper bound of the bytes that `strtod` reads.
fn numeric_len(text: &[u8]) -> usize {
    let len = text
        .iter()
        .take_while(
            |byte| matches!(byte, b'0'..=b'9' | b'\t'..=b'\r' | b' ' | b'+' | b'-' | b'.' | b'e' | b'E'),
        )
        .count();
    let has = |at: usize, word: &[u8]| {
        text.get(at..at + word.len()).is_some_and(|found| found.eq_ignore_ascii_case(word))
    };
    let continues = has(len.saturating_sub(1), b"0x") || has(len, b"nan") || has(len, b"inf");
    if continues { text.len() } else { len }
}

/// Collects all garbage. That restarts the incremental collector, so it is stopped again.
pub(super) fn collect(lua: &Lua) -> mlua::Result<()> {
    let collected = lua.gc_collect();
    lua.gc_stop();
    collected
}

/// The error of a native function whose result could not fit.
pub(super) fn out_of_memory() -> mlua::Error {
    mlua::Error::MemoryError("not enough memory".into())
}
