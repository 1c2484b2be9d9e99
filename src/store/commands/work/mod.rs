//! Limits the work of one log entry. A few bytes of `COPY`, `LREM` or `INCRBYFLOAT` can cost a millisecond or more on every replica.
//!
//! One command takes time in proportion to its arguments and to the data that it names. This module bounds how often an entry repeats
//! that. [`Cost`] says for each command whether its work is estimated before it runs or, from feature level 4 on, measured while it runs.
//! Both follow from the records and the commands alone, so every replica refuses the same commands. A command is never cut short.
//!
//! The unit is a byte of a record that `COPY` copies, or a few nanoseconds. Changing a price or a limit needs a new feature level.
//!
//! The work that counts against the first 64 MiB of an entry:
//!
//! - `COPY`: the size of the source; none up to 2 KiB. A large string counts 268 bytes for each chunk.
//! - `RENAME`, `RENAMENX`: the same, but at most 2 MiB. From feature level 6 on, only in a transaction or a script.
//! - `SUNIONSTORE`, `SINTERSTORE`, `SDIFFSTORE`, `ZUNIONSTORE`, `ZINTERSTORE`, `ZDIFFSTORE`: the size of the different sources above 2 KiB.
//!   From feature level 6 on, a source that is only searched counts less (`combined_bytes`).
//! - `ZRANGESTORE`: the size of the result.
//! - `EVAL`, `EVALSHA`, `SCRIPT LOAD`: a byte for each step.
//! - JSON writes: the stored text that they parse or scan, and 4 bytes for each value that their paths visit.
//! - `SETRANGE`: 128 KiB on a large string; otherwise none.
//! - `FLUSHALL`, `FLUSHDB`: 512 bytes for each client that has named a command in the group, and for each chunk of its own transaction if
//!   that is staged.
//! - `INCRBYFLOAT`, `HINCRBYFLOAT`: 256 KiB if a number has more than 128 characters or an exponent of three or more digits; otherwise
//!   none.
//!
//! From feature level 4 on, the work of writes is also measured while they run. Up to 2 KiB of a command are free, and none counts as more
//! than 128 MiB. The main prices:
//!
//! - An element that `LREM` or `LINSERT` compares: 4.
//! - 16 bytes that are compared or moved, or 8 that `SETRANGE` fills with zeros: 1.
//! - A chunk of a large value that is renamed, copied, moved, or created as zeros: 32.
//! - 2 bytes of a record that is renamed into a search index, up to 2 MiB: 1.
//! - A chunk of the string that `APPEND` or `SETRANGE` changes: 4.
//! - A stream entry that is delivered or claimed: about 400.
//! - A tombstone that a command passes over in an eventual class: about 32.
//! - 64 bytes of a bitmap that are read, 4 of a chunk that is copied for an edit, or 1 that `SORT` copies: 1.

mod cost;

pub(crate) use cost::Cost;

use super::state::State;
use crate::error::{CommandError, Outcome};
use quorate_core::base::level;
use quorate_resp::Op;

/// Once an entry has done this much work, its further costly commands are refused.
pub(crate) const WORK_MAX: u64 = 64 << 20;
/// A command that does at most this much work is not counted.
pub(crate) const FREE_BYTES_MAX: u64 = 2 << 10;
/// The work of one addition with a number that is slow to convert.
pub(crate) const SLOW_FLOAT_WORK: u64 = 256 << 10;

/// Once an entry has done this much work, its further measured commands are refused.
pub(crate) const MEASURED_MAX: u64 = 4 * WORK_MAX;
/// The maximum work charged for one command, so that one large command cannot get the small commands of other
/// clients refused.
const COMMAND_WORK_MAX: u64 = 2 * WORK_MAX;
/// The work of visiting the next element of a collection. `EDIT` is the work of inserting or removing an
/// element.
pub(crate) const VISIT: u64 = 4;
pub(crate) const EDIT: u64 = 128;

/// Whether a command is refused once the entry's work reaches `WORK_MAX`. At feature level 1 no command is
/// charged any work.
#[inline]
pub(crate) fn is_counted(op: Op) -> bool {
    matches!(Cost::of(op), Cost::Estimated | Cost::Metered)
}

/// Checks the second, higher limit for a `Cost::Metered` command, which is one that counts its own work as it
/// runs. Outside a transaction, such a command is refused at `WORK_MAX` like any other. A transaction is
/// admitted as a whole, so its steps need this check.
pub(crate) fn admit_metered(state: &State) -> Outcome {
    if state.entry.work < 4 * WORK_MAX {
        return Ok(());
    }
    Err(CommandError::limit(
        "ERR the scripts, JSON commands and ZRANGESTOREs of this transaction did too much work; this step was not executed",
    ))
}

/// Charges a write's measured work, if that exceeds what the write has already been charged. `before` is the
/// entry's work before the write.
#[inline]
pub(crate) fn end(state: &mut State, op: Op, before: u64) {
    let (measured, paid) = (state.entry.measured.take(), state.entry.work.saturating_sub(before));
    if FREE_BYTES_MAX < measured.max(paid) && level::V4 <= state.level {
        let most = if Cost::of(op) == Cost::Metered { COMMAND_WORK_MAX.max(paid) } else { COMMAND_WORK_MAX };
        state.entry.work = before + measured.max(paid).min(most);
    }
}

/// Fails if the entry has done too much work for another command whose work is measured.
pub(crate) fn admit_measured(state: &State) -> Outcome {
    if state.entry.work < MEASURED_MAX || state.level < level::V4 {
        return Ok(());
    }
    Err(CommandError::limit(format!(
        "TRYAGAIN the commands sent together exceed the work limit of {MEASURED_MAX} bytes; this command changed nothing"
    )))
}

/// Fails if a command would handle a name of `len` bytes so many times that it alone passes the limit.
pub(crate) fn admit_repeated_name(state: &State, len: usize, times: usize) -> Outcome {
    if len as u64 * times as u64 <= MEASURED_MAX || state.level < level::V4 {
        return Ok(());
    }
    Err(CommandError::limit(format!(
        "ERR the command uses a name of {len} bytes {times} times, above the limit of {MEASURED_MAX} bytes; split it, or use a shorter name"
    )))
}

/// Measures work that the running command is about to do, or refuses the command if it alone would pass the
/// limit. Call it before changing anything. `cure` ends the error.
#[inline]
pub(crate) fn charge_command(state: &State, work: u64, cure: &str) -> Outcome {
    let total = state.entry.measured.get().saturating_add(work);
    if MEASURED_MAX < total {
        return Err(CommandError::limit(format!(
            "ERR the command needs at least {total} bytes of work, above the limit of {MEASURED_MAX}; {cure}"
        )));
    }
    state.measure(work);
    Ok(())
}
