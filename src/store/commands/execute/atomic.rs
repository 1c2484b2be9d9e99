//! Makes a transaction or a script all or nothing under the limits that Quorate has and Redis does not, from
//! feature level 6 on.
//!
//! The transaction or script runs after a [`Savepoint`]. The first command that a limit refuses *stops* it,
//! and all its changes are rolled back. Other errors remain the replies of single commands, as in Redis.
//!
//! All replicas must stop the same transactions and scripts. So each replica also runs their reads and builds
//! their whole reply, separately from the batch's other replies.
//!
//! In a transaction across partitions, a *tentative step* runs and is undone. Its writes are recorded, and
//! the commit repeats them.

use crate::commands::reply::{Reserve, write_error};
use crate::commands::search::Savepoint;
use crate::commands::state::State;
use crate::commands::state::atomic::Atomic;
use crate::commands::views::blob::Value;
use crate::error::CommandError;
use crate::table::format::LENGTH_MAX;
use quorate_core::base::Prng;
use quorate_core::limits::BATCH_REPLIES_MAX;
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::batch::{Command, FLAGS_CONNECTION, write_frame};
use quorate_resp::blob::{is_reference, mark_values};
use quorate_resp::coordination::Verb;
use quorate_resp::transaction::stopped;
use std::borrow::Cow;

/// The most bytes of writes that a transaction across partitions may defer to its commit in one group.
/// Changing it needs a new feature level.
pub(crate) const DEFERRED_BYTES_MAX: usize = LENGTH_MAX;
/// The buffer for replies keeps at most this much memory.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// Runs a transaction or a script, and appends its reply to `replies.bytes`. `body` executes it and builds
/// that reply.
#[inline]
pub(crate) fn run(
    state: &mut State,
    op: Op,
    replies: Option<&mut Replies>,
    body: impl FnOnce(&mut State, &mut Replies),
) {
    let savepoint = Savepoint::new(state);
    (state.entry.atomic.is_active, state.entry.atomic.has_written) = (true, op == Op::Exec);
    let mut built = make_reply(state, body);
    let Atomic { is_active, stop, has_written, .. } = &mut state.entry.atomic;
    let (stop, has_written) = (stop.take(), *has_written);
    *is_active = false;
    // Apply the reply limit on which all replicas agree only if something was written, because only then does
    // a refusal change the state.
    let stop =
        stop.or_else(|| has_written.then(|| state.entry.reserve.admit_whole(built.bytes.len()).err())?);
    if let Some(cause) = stop {
        savepoint.undo(state);
        built.bytes.clear();
        write_error(&mut built, &CommandError::text(stopped(op, &cause.to_string())));
    } else {
        state.table.keep_changes(savepoint.table);
        if !has_written && replies.as_ref().is_some_and(|replies| !Reserve::fits(replies, built.bytes.len()))
        {
            built.bytes.clear();
            write_error(&mut built, &CommandError::RepliesTooLong { limit: BATCH_REPLIES_MAX });
        }
    }
    send_reply(state, built, replies);
}

/// Like `run`, for a transaction that no limit can stop, or for this group's share of a transaction that
/// other groups run too.
pub(crate) fn run_decided(
    state: &mut State,
    replies: Option<&mut Replies>,
    body: impl FnOnce(&mut State, &mut Replies),
) {
    let built = make_reply(state, |state, built| without_memory_limits(state, |state| body(state, built)));
    state.entry.reserve.charge(built.bytes.len());
    send_reply(state, built, replies);
}

fn without_memory_limits<R>(state: &mut State, body: impl FnOnce(&mut State) -> R) -> R {
    use std::mem::take;
    let State { entry, local, .. } = &mut *state;
    let limits = (
        take(&mut entry.memory_max),
        take(&mut entry.eviction.checks_fit),
        take(&mut local.search.memory_max),
    );
    let refuses_excess = take(&mut local.search.refuses_excess);
    let result = body(state);
    state.local.search.refuses_excess = refuses_excess;
    (state.entry.memory_max, state.entry.eviction.checks_fit, state.local.search.memory_max) = limits;
    result
}

/// Runs `body` with a reply buffer and a reply reserve of its own, so that the batch's other replies cannot
/// affect it. Returns the buffer.
#[inline]
fn make_reply(state: &mut State, body: impl FnOnce(&mut State, &mut Replies)) -> Replies {
    let mut built = std::mem::take(&mut state.entry.atomic.replies);
    let reserve = std::mem::replace(&mut state.entry.reserve, Reserve::WHOLE);
    body(state, &mut built);
    state.entry.reserve = reserve;
    built
}

/// Appends the built reply to `replies`, and keeps its buffer for reuse unless that has grown large.
#[inline]
fn send_reply(state: &mut State, mut built: Replies, replies: Option<&mut Replies>) {
    if let Some(replies) = replies {
        replies.bytes.extend_from_slice(&built.bytes);
        replies.spent += built.spent;
    }
    if built.bytes.capacity() <= KEPT_BYTES_MAX {
        built.bytes.clear();
        built.spent = 0;
        state.entry.atomic.replies = built;
    }
}

/// Records a write that a tentative step is about to run, in a form that has the same effect when the commit
/// repeats it.
#[cold]
pub(crate) fn note_write(state: &mut State, command: &Command<'_>) -> Result<(), CommandError> {
    // A script is not recorded, because each command that it calls is.
    if command.op.is_read() || matches!(command.op, Op::Eval | Op::Evalsha) {
        return Ok(());
    }
    let seed = state.entry.write_prng.next_u64();
    state.entry.write_prng = Prng::from_seed(seed);
    let Some(writes) = &mut state.entry.atomic.writes else { return Ok(()) };
    let (mut args, mut bytes) = (Vec::new(), writes.len());
    for (arg, is_value) in mark_values(command.op, command.args()) {
        let is_large = is_value && is_reference(arg);
        let value = if is_large { Value::of(arg, state.level) } else { Value::Inline(arg) };
        bytes += 8 + value.len();
        if DEFERRED_BYTES_MAX < bytes {
            return Err(too_much_deferred());
        }
        // Copy a large value's bytes, because its chunks are undone with the step.
        args.push(match is_large {
            true => Cow::from(Vec::from_iter(value.chunks(&state.table)).concat()),
            false => Cow::from(arg),
        });
    }
    let mut frame = Vec::new();
    write_frame(&mut frame, command.op, command.flags & FLAGS_CONNECTION, args.iter().map(|arg| &**arg));
    write_frame(writes, Verb::Run as u8, 0, [&seed.to_le_bytes()[..], &frame].into_iter());
    Ok(())
}

pub(crate) fn too_much_deferred() -> CommandError {
    CommandError::limit(format!(
        "ERR the writes to one partition exceed {DEFERRED_BYTES_MAX} bytes; split the command, or give its keys the same {{hash tag}}"
    ))
}
