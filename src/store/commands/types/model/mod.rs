//! Models: keys for distributed training. In each *round*, every *worker* pushes one vector, such as a
//! gradient. The model aggregates them by a *rule* that tolerates faulty workers, and applies the aggregate
//! to its parameters.
//!
//! - `options` parses `MODEL.CREATE`, `push` adds vectors and closes rounds, and `read` answers the three
//!   reads.
//! - `job` aggregates a closed round in steps. A small round is aggregated within the command that closes it.
//!   Any other becomes the entry's work (`StateMachine::has_work`), so it is complete before the next entry,
//!   read, snapshot or digest.
//! - `table::model` has the fields of the record, and `vectors` stores the vectors. `memory` reserves space
//!   for them.
//!
//! The limits and error texts of this module are replicated behaviour. Changing one needs a new feature
//! level.

mod access;
mod error;
mod job;
mod memory;
mod options;
mod push;
mod read;
mod vectors;

pub(crate) use job::{has_work, work_step};
pub(crate) use memory::admit_copy;

use super::strings::next;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::error::{CommandError, Outcome};
use crate::numbers::parse_i64;
use error::ModelError;
use quorate_resp::Op;
use quorate_resp::batch::Args;
use std::ops::RangeInclusive;

/// Runs one of the `MODEL.*` commands.
#[inline(never)]
pub(crate) fn run(state: &mut State, op: Op, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = next(&mut args)?;
    match op {
        Op::ModelCreate => options::create(state, key, args).map(|()| reply.ok()),
        Op::ModelPush => push::push(state, key, args).map(|()| reply.ok()),
        Op::ModelClose => push::close(state, key, args).map(|was_open| reply.integer(was_open.into())),
        Op::ModelAggregate => read::aggregate(state, key, args, reply),
        Op::ModelParams => read::params(state, key, args, reply),
        _ => read::info(state, key, args, reply),
    }
}

/// Parses the integer argument `name`, which must lie in `range`.
fn number(name: &'static str, text: &[u8], range: RangeInclusive<u64>) -> Result<u64, CommandError> {
    let value =
        parse_i64(text).and_then(|value| u64::try_from(value).ok()).filter(|value| range.contains(value));
    value.ok_or_else(|| {
        ModelError::Integer { name, found: quoted(text), min: *range.start(), max: *range.end() }.into()
    })
}

/// The start of an argument, for an error.
fn quoted(text: &[u8]) -> String {
    text[..text.len().min(40)].escape_ascii().to_string()
}
