//! Estimates the work of a command or a transaction before it runs, and refuses it at the limit. Work is a
//! deterministic measure of a command's cost, in bytes, and each log entry has a limit on it. The module
//! `work` lists the prices. A *step* is one command inside a transaction.

use crate::commands::state::State;
use crate::commands::state::memory::stores_result;
use crate::commands::system::named::records::flush_work;
use crate::commands::types::blob::CHUNK_BYTES;
use crate::commands::types::floats::is_slow;
use crate::commands::views::blob::Value;
use crate::commands::views::hash::Hash;
use crate::commands::work::{
    Cost, FREE_BYTES_MAX, MEASURED_MAX, SLOW_FLOAT_WORK, WORK_MAX, admit_measured, is_counted,
};
use crate::error::{CommandError, Outcome};
use crate::table::record::{RECORD_OVERHEAD, Record, View};
use quorate_core::base::{SortedMap, SortedSet, level};
use quorate_core::limits::VALUE_BYTES_MAX;
use quorate_resp::Op;
use quorate_resp::batch::{Command, FLOAT_BYTES_MAX, combined_bytes};
use quorate_resp::command::Group;

/// The work of counting one more or one fewer reference to a chunk.
const CHUNK_REFERENCE_WORK: u64 = 256;

/// Charges a write's estimated work to the entry, or refuses the write. `is_step` means that the write is
/// part of an admitted transaction.
#[inline]
pub(crate) fn begin(state: &mut State, command: &Command<'_>, is_step: bool) -> Outcome {
    state.entry.measured.set(0);
    if MEASURED_MAX <= state.entry.work || is_counted(command.op) {
        charge(state, command, is_step)
    } else {
        Ok(())
    }
}

fn charge(state: &mut State, command: &Command<'_>, is_step: bool) -> Outcome {
    if is_step && (state.level < level::V4 || Cost::of(command.op) == Cost::Metered) {
        return Ok(());
    }
    let key = command.args().next().unwrap_or_default();
    // Outside a transaction, no savepoint copies the value.
    let is_moved = matches!(command.op, Op::Rename | Op::Renamenx) && !is_step && level::V6 <= state.level;
    let work = if is_moved { 0 } else { work_of(state, command, Estimate::stored(state, key)) };
    if is_step {
        let limit = if 0 < work { MEASURED_MAX } else { 2 * MEASURED_MAX };
        if limit <= state.entry.work {
            return Err(CommandError::limit(format!(
                "ERR the transaction has passed the work limit of {limit} bytes, so this step was not executed; split it, or send a \
                 pipeline without MULTI"
            )));
        }
    } else {
        admit_estimate(state, 0, work)?;
        admit_measured(state)?;
    }
    state.entry.work += work;
    Ok(())
}

/// Admits all steps of a transaction, or refuses them all. Below feature level 4 it also charges them.
pub(crate) fn charge_all<'a>(state: &mut State, steps: impl Iterator<Item = Command<'a>> + Clone) -> Outcome {
    admit_measured(state)?;
    if !steps.clone().any(|step| is_counted(step.op)) {
        return Ok(());
    }
    let mut forecast = Forecast { state, keys: SortedMap::new() };
    let (mut earlier, mut last) = (0u64, 0);
    for step in steps {
        let work = forecast.step(&step);
        if 0 < work {
            (earlier, last) = (earlier.saturating_add(last), work);
        }
    }
    admit_estimate(state, earlier, last)?;
    if state.level < level::V4 {
        state.entry.work += earlier + last;
    }
    Ok(())
}

/// Checks the estimated work of the `earlier` costly commands and of the `last` one. The last may exceed the
/// limit, so that a record of any size can be copied.
fn admit_estimate(state: &State, earlier: u64, last: u64) -> Outcome {
    if WORK_MAX <= earlier {
        return Err(CommandError::TransactionTooCostly { limit: WORK_MAX });
    }
    if 0 < last && WORK_MAX <= state.entry.work + earlier {
        return Err(CommandError::BatchTooCostly { limit: WORK_MAX });
    }
    Ok(())
}

/// Estimates the work of a command. `first` describes its first key.
fn work_of(state: &State, command: &Command<'_>, first: Estimate) -> u64 {
    match command.op {
        op if Cost::of(op) == Cost::Metered => 1,
        Op::Incrbyfloat | Op::Hincrbyfloat if first.has_slow_float || adds_slow_float(state, command) => {
            SLOW_FLOAT_WORK
        }
        Op::Flushall | Op::Flushdb => flush_work(state),
        // `SETRANGE` copies the chunks at both ends of the range.
        Op::Setrange if first.is_large => 2 * CHUNK_BYTES as u64,
        op if stores_result(op) => {
            let mut seen = SortedSet::new();
            let keys = command.keys().skip(1).filter(|key| state.level < level::V4 || seen.insert(*key));
            let sizes = keys.map(|key| state.peek(key).map_or(0, Record::size));
            let sizes = sizes.map(|size| if FREE_BYTES_MAX < size { size } else { 0 });
            if state.level < level::V6 { sizes.sum() } else { combined_bytes(op, sizes) }
        }
        _ if first.weight <= FREE_BYTES_MAX => 0,
        Op::Copy => first.weight,
        Op::Rename | Op::Renamenx => first.weight.min(VALUE_BYTES_MAX as u64),
        _ => 0,
    }
}

fn adds_slow_float(state: &State, command: &Command<'_>) -> bool {
    let mut args = command.args();
    let stored = args.next().and_then(|key| state.look(key)).and_then(|record| match record.view() {
        View::String(value) => Some(value),
        _ => Hash::of(&state.table, record, state.now)?.get(args.clone().next()?),
    });
    stored.is_some_and(is_slow) || args.last().is_some_and(is_slow)
}

/// An upper bound of what a key holds when a command runs.
#[derive(Clone, Copy, Default)]
struct Estimate {
    /// The work of copying the key's record.
    weight: u64,
    /// An earlier step may have stored a number that is slow to convert.
    has_slow_float: bool,
    /// The key held a large string before the command or the transaction.
    is_large: bool,
}

impl Estimate {
    fn stored(state: &State, key: &[u8]) -> Estimate {
        let Some(record) = state.peek(key) else { return Estimate::default() };
        let chunks = match record.cached_view() {
            Some(View::String(bytes)) => match Value::of(bytes, state.level) {
                Value::Large(reference) => reference.count(),
                Value::Inline(_) => 0,
            },
            _ => 0,
        };
        let weight = record.size() + CHUNK_REFERENCE_WORK * chunks as u64;
        Estimate { weight, has_slow_float: false, is_large: 0 < chunks }
    }
    /// Widens the estimate to also cover a value that the key may get.
    fn include(&mut self, weight: u64, has_slow_float: bool) {
        self.weight = self.weight.max(weight);
        self.has_slow_float |= has_slow_float;
    }
}

/// Estimates what each key holds after each step of a transaction, without running the steps.
struct Forecast<'s, 'a> {
    state: &'s State,
    /// The estimates for the keys that the steps so far have named.
    keys: SortedMap<&'a [u8], Estimate>,
}

impl<'a> Forecast<'_, 'a> {
    fn key(&mut self, key: &'a [u8]) -> &mut Estimate {
        self.keys.entry(key).or_insert_with(|| Estimate::stored(self.state, key))
    }

    /// Notes what a step may write, and returns its work.
    fn step(&mut self, command: &Command<'a>) -> u64 {
        use Op::*;
        let (op, mut args) = (command.op, command.args());
        if matches!(op, Flushall | Flushdb) {
            return flush_work(self.state);
        }
        let Some(key) = args.next().filter(|_| !op.is_read()) else { return 0 };
        let first = *self.key(key);
        let work = work_of(self.state, command, first);
        match op {
            Copy | Rename | Renamenx => {
                let to = args.next().unwrap_or_default();
                if op == Rename && command.count == 2 && to != key {
                    *self.key(key) = Estimate::default();
                }
                let weight = (first.weight + to.len() as u64).saturating_sub(key.len() as u64);
                self.key(to).include(weight, true);
            }
            Del | Unlink => {
                command.args().for_each(|key| *self.key(key) = Estimate::default());
            }
            Mset | Msetnx => {
                let mut pairs = command.args();
                while let (Some(key), Some(value)) = (pairs.next(), pairs.next()) {
                    self.key(key).include((key.len() + value.len()) as u64 + RECORD_OVERHEAD, is_slow(value));
                }
            }
            _ if op.may_grow() => {
                let is_float = matches!(op, Incrbyfloat | Hincrbyfloat);
                // The sum of two ordinary numbers is short.
                let unused = if is_float && work == 0 { FLOAT_BYTES_MAX as u64 } else { 0 };
                let edits = matches!(op, Append | Setrange | Setbit | Bitfield);
                let extends = edits
                    || matches!(
                        op.group(),
                        Group::Hash
                            | Group::List
                            | Group::Set
                            | Group::SortedSet
                            | Group::Geo
                            | Group::Stream
                    );
                let weight = command.growth() - unused + if extends { first.weight } else { 0 };
                self.key(key).include(weight, edits || args.any(is_slow));
            }
            _ => {}
        }
        work
    }
}
