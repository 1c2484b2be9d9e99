//! Limits the work of one log entry. A few bytes of `COPY`, `RENAME`, `SETRANGE` or `INCRBYFLOAT` can cost a millisecond or more on every replica.
//!
//! Work is counted in bytes copied. It is estimated before anything runs, from the records and the commands alone, so every replica refuses
//! the same commands and a transaction is refused whole.

use super::blob::{CHUNK_BYTES, Value};
use super::error::{CommandError, Outcome};
use super::floats::is_slow;
use super::hashes::Hash;
use super::named::records::flush_work;
use super::record::{RECORD_OVERHEAD, Record, View};
use super::state::State;
use crate::resp::Op;
use crate::resp::batch::{Command, FLOAT_BYTES_MAX};
use crate::resp::command::Group;
use quorate_core::limits::VALUE_BYTES_MAX;
use std::collections::BTreeMap;

/// Once an entry has done this much work, its further costly commands are refused. Changing these numbers needs a new feature level.
pub(super) const WORK_MAX: u64 = 64 << 20;
/// Copying a record of at most this weight is not counted and never refused.
const FREE_BYTES_MAX: u64 = 2 << 10;
/// The work of one addition with a number that is slow to convert.
pub(super) const SLOW_FLOAT_WORK: u64 = 256 << 10;

/// The work of counting one more or one fewer reference to a chunk.
const CHUNK_REFERENCE_WORK: u64 = 256;

/// Whether a command can count as work. At feature level 1 none does any.
#[inline]
pub(super) fn is_counted(op: Op) -> bool {
    matches!(
        op,
        Op::Copy
            | Op::Rename
            | Op::Renamenx
            | Op::Incrbyfloat
            | Op::Hincrbyfloat
            | Op::Setrange
            | Op::Flushall
            | Op::Flushdb
    ) || stores_result(op)
        || is_metered(op)
}

/// Whether a command builds a collection from whole others.
#[inline]
fn stores_result(op: Op) -> bool {
    use Op::*;
    matches!(op, Sunionstore | Sinterstore | Sdiffstore | Zunionstore | Zinterstore | Zdiffstore)
}

/// Whether a command learns its work only while it runs, and then adds it to the entry's: scripts, JSON writes and `ZRANGESTORE`.
#[inline]
fn is_metered(op: Op) -> bool {
    op == Op::Zrangestore
        || (Op::Eval <= op && matches!(op.group(), Group::Scripting | Group::Json) && !op.is_read())
}

/// Such a command is refused like others once the entry is at its limit. A transaction was admitted whole, so it needs this second limit.
pub(super) fn admit_metered(state: &State) -> Outcome {
    if state.work < 4 * WORK_MAX {
        return Ok(());
    }
    Err(CommandError::text(
        "ERR the scripts, JSON commands and ZRANGESTOREs of this transaction did too much work; this step was not executed",
    ))
}

/// Charges the entry for a command outside a transaction, or refuses it.
pub(super) fn charge(state: &mut State, command: &Command<'_>) -> Outcome {
    let key = command.args().next().unwrap_or_default();
    let work = work_of(state, command, Estimate::stored(state, key));
    spend(state, 0, work)
}

/// Charges the entry for all steps of a transaction, or refuses them all.
pub(super) fn charge_all<'a>(state: &mut State, steps: impl Iterator<Item = Command<'a>> + Clone) -> Outcome {
    if !steps.clone().any(|step| is_counted(step.op)) {
        return Ok(());
    }
    let mut forecast = Forecast { state, keys: BTreeMap::new() };
    let (mut earlier, mut last) = (0u64, 0);
    for step in steps {
        let work = forecast.step(&step);
        if 0 < work {
            (earlier, last) = (earlier.saturating_add(last), work);
        }
    }
    spend(state, earlier, last)
}

/// The last costly command may pass the limit, so that a record of any size can be copied.
fn spend(state: &mut State, earlier: u64, last: u64) -> Outcome {
    if WORK_MAX <= earlier {
        return Err(CommandError::TransactionTooCostly { limit: WORK_MAX });
    }
    if 0 < last && WORK_MAX <= state.work + earlier {
        return Err(CommandError::BatchTooCostly { limit: WORK_MAX });
    }
    state.work += earlier + last;
    Ok(())
}

/// `first` describes the command's first key.
fn work_of(state: &State, command: &Command<'_>, first: Estimate) -> u64 {
    match command.op {
        op if is_metered(op) => 1,
        Op::Incrbyfloat | Op::Hincrbyfloat if first.has_slow_float || adds_slow_float(state, command) => {
            SLOW_FLOAT_WORK
        }
        Op::Flushall | Op::Flushdb => flush_work(state),
        // It copies the chunks at both ends of the range.
        Op::Setrange if first.is_large => 2 * CHUNK_BYTES as u64,
        op if stores_result(op) => {
            let sizes = command.keys().skip(1).filter_map(|key| state.look(key)).map(Record::size);
            sizes.filter(|size| FREE_BYTES_MAX < *size).sum()
        }
        _ if first.weight <= FREE_BYTES_MAX => 0,
        Op::Copy => first.weight,
        // Only a string is copied. The fields of a hash stay in place.
        Op::Rename | Op::Renamenx => first.weight.min(VALUE_BYTES_MAX as u64),
        _ => 0,
    }
}

fn adds_slow_float(state: &State, command: &Command<'_>) -> bool {
    let mut args = command.args();
    let stored = args.next().and_then(|key| state.look(key)).and_then(|record| match record.view() {
        View::String(value) => Some(value),
        _ => Hash::of(&state.table, record)?.get(args.clone().next()?),
    });
    stored.is_some_and(is_slow) || args.last().is_some_and(is_slow)
}

/// What a key may hold when a command runs.
#[derive(Clone, Copy, Default)]
struct Estimate {
    weight: u64,
    /// An earlier step may have stored a number that is slow to convert.
    has_slow_float: bool,
    /// It was a large string before the command or the transaction.
    is_large: bool,
}

impl Estimate {
    fn stored(state: &State, key: &[u8]) -> Estimate {
        let Some(record) = state.look(key) else { return Estimate::default() };
        let chunks = match record.view() {
            View::String(bytes) => match Value::of(bytes, state.level) {
                Value::Large(reference) => reference.count(),
                Value::Inline(_) => 0,
            },
            _ => 0,
        };
        let weight = record.size() + CHUNK_REFERENCE_WORK * chunks as u64;
        Estimate { weight, has_slow_float: false, is_large: 0 < chunks }
    }
    /// The key keeps its value or gets this one.
    fn include(&mut self, weight: u64, has_slow_float: bool) {
        self.weight = self.weight.max(weight);
        self.has_slow_float |= has_slow_float;
    }
}

/// Follows the keys through the steps of a transaction without running them.
struct Forecast<'s, 'a> {
    state: &'s State,
    keys: BTreeMap<&'a [u8], Estimate>,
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
                let edits = matches!(op, Append | Setrange);
                let extends = edits
                    || matches!(
                        op.group(),
                        Group::Hash | Group::List | Group::Set | Group::SortedSet | Group::Stream
                    );
                let weight = command.growth() - unused + if extends { first.weight } else { 0 };
                self.key(key).include(weight, edits || args.any(is_slow));
            }
            _ => {}
        }
        work
    }
}
