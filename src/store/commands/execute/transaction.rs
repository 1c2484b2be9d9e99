//! `WATCH` and `EXEC`. The front end queues the commands after `MULTI` and sends them as one `EXEC`
//! (`resp::transaction`). Those commands are called its *steps*. A *ticket* identifies a connection's latest
//! `WATCH`.
//!
//! In a transaction across partitions, each group runs its *share* of the steps. A share is first *checked*
//! without running. If a limit could still stop it, it is also *rehearsed*: it runs and is undone.

use super::{answer_counted, atomic, estimate};
use crate::commands::reply::{Reply, Reserve, write_error};
use crate::commands::state::memory::stores_result;
use crate::commands::state::{Mode, State, eviction, quota};
use crate::commands::system::acl::author;
use crate::commands::system::named::records;
use crate::commands::types::blob::{self, collect};
use crate::commands::types::strings::next;
use crate::commands::views::hash::next_expiry;
use crate::commands::work::Cost;
use crate::error::{CommandError, Outcome};
use crate::table::record::Record;
use quorate_core::base::{Prng, SortedMap, level};
use quorate_core::limits::{REPLIES_MADE_MAX, REPLY_BYTES_MAX};
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::batch::{Args, Command, Frame, Frames};
use quorate_resp::reply::{Version, Writer};
use quorate_resp::transaction::{FLAG_ENDS, FLAG_SHARE, LITERAL, TIME, Ticket, stopped};
use std::mem::take;

/// A transaction of up to this many steps with short replies needs no check of its reply size. Changing it
/// needs a new feature level.
const CERTAIN_STEPS_MAX: usize = 64;
/// A step with `FLAG_ENDS` does not run behind more bytes of replies, so that `ONCE` can record them all.
/// Changing it needs a new feature level.
const ENDED_ABOVE: usize = 64 << 10;

/// WATCH key...
pub(crate) fn watch(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let tickets = Ticket::decode_after(next(&mut args)?).ok_or(CommandError::Syntax)?;
    // A key that has expired is removed now, so that its removal does not count as a change later.
    let settle = |key| {
        let place = state.settle_place(key);
        (place, state.table.peek(place, key).map(|record| next_expiry(&state.table, record, state.now)))
    };
    let keys: Vec<_> = args.map(settle).collect();
    state.table.watches_mut().add(state.entry.origin, tickets, state.now, &keys)?;
    reply.ok();
    Ok(())
}

/// What happens when a limit refuses a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limits {
    /// Only that step fails. This applies below feature level 6, and to transactions that only read.
    Skip,
    /// The whole transaction is stopped and undone.
    Stop,
    /// Limits do not apply, because other groups are committing the transaction too, or because it is certain
    /// to fit.
    Waived,
}

/// EXEC: runs all steps or none. Appends one reply to `replies.bytes`.
pub(crate) fn exec(state: &mut State, command: &Command<'_>, replies: Option<&mut Replies>) {
    let version = Version::of_flags(command.flags);
    let steps = match admit(state, command.args()) {
        Ok(Some(steps)) if !matches!(state.entry.mode, Mode::Check) => steps,
        verdict => return replies.into_iter().for_each(|replies| write_verdict(replies, version, &verdict)),
    };
    if state.entry.atomic.is_active {
        return run_steps(state, (steps, version), replies, Limits::Stop);
    }
    let is_share = matches!(state.entry.mode, Mode::Admitted) && command.flags & FLAG_SHARE != 0;
    let writes = || steps.clone().any(|step| step.command().is_some_and(|step| !step.op.is_read()));
    if state.level < level::V6 || matches!(state.entry.mode, Mode::Rehearsal) || !(is_share || writes()) {
        return run_steps(state, (steps, version), replies, Limits::Skip);
    }
    // Reseed, because only the replica that answers the clients has run the earlier reads, and now all
    // replicas run reads.
    state.entry.prng = Prng::from_seed(state.entry.write_prng.next_u64());
    let is_decided = is_share && !state.entry.atomic.is_rehearsal || cannot_be_stopped(state, steps.clone());
    let limits = if is_decided { Limits::Waived } else { Limits::Stop };
    let run = |state: &mut State, built: &mut Replies| {
        // All replicas build these replies, so their total size bounds the time that an entry takes.
        if limits == Limits::Stop && REPLIES_MADE_MAX <= state.entry.named_reply_bytes {
            return state.entry.atomic.stop = Some(CommandError::RepliesTooLong { limit: REPLIES_MADE_MAX });
        }
        run_steps(state, (steps, version), Some(built), limits);
        state.entry.named_reply_bytes += built.spent;
    };
    match limits {
        Limits::Waived => atomic::run_decided(state, replies, run),
        _ => atomic::run(state, Op::Exec, replies, run),
    }
}

/// Writes the reply to a transaction that does not run.
#[cold]
fn write_verdict(
    replies: &mut Replies,
    version: Version,
    verdict: &Result<Option<Frames<'_>>, CommandError>,
) {
    let mut out = Writer::new(&mut replies.bytes, version);
    match verdict {
        Ok(Some(_)) => out.ok(),
        Ok(None) => out.null_array(),
        // Clients retry on this code, and would not on EXECABORT.
        Err(error @ CommandError::Fenced { .. }) => out.error(&error.to_string()),
        Err(error) => out.error(&stopped(Op::Exec, &error.to_string())),
    }
}

/// Runs the steps in order, and writes their replies as one array. Ends early if a limit has stopped the
/// transaction.
fn run_steps(
    state: &mut State,
    (steps, version): (Frames<'_>, Version),
    mut replies: Option<&mut Replies>,
    limits: Limits,
) {
    let start = replies.as_ref().map_or(0, |replies| replies.bytes.len());
    if let Some(replies) = &mut replies {
        Writer::new(&mut replies.bytes, version).array(steps.clone().count());
    }
    let memory_max = state.entry.memory_max;
    // Reset the work count, so that other clients' commands in this entry cannot cut the transaction short.
    let mut other_work = if level::V4 <= state.level { take(&mut state.entry.work) } else { 0 };
    for (index, step) in steps.enumerate() {
        let mut used = replies.as_ref().map_or(0, |replies| replies.bytes.len() - start);
        let may_end = step.flags & FLAG_ENDS != 0 && level::V6 <= state.level && limits == Limits::Stop;
        if may_end && let Some(replies) = replies.as_deref_mut().filter(|_| ENDED_ABOVE < used) {
            shorten(&mut replies.bytes, start, index);
            break;
        }
        let reply_at = start + used;
        match (step.command_at(state.level), replies.as_deref_mut()) {
            (Some(command), None) if command.op.is_read() => {}
            (Some(command), replies) => {
                // `admit` has checked memory for all other steps together, so they must not be refused on their own.
                let is_checked = memory_max != 0 && level::V4 <= state.level && grows_with_data(command.op);
                state.entry.memory_max = if is_checked { memory_max } else { 0 };
                match limits {
                    Limits::Skip => {
                        used = used.saturating_sub(state.entry.reserve.bytes_for(command.op, state.level))
                    }
                    Limits::Stop => state.entry.reserve = Reserve::WHOLE,
                    Limits::Waived => {
                        other_work += take(&mut state.entry.work);
                        (state.entry.reserve, used) = (Reserve::WHOLE, 0);
                    }
                }
                answer_counted(state, &command, replies, Some(REPLY_BYTES_MAX.saturating_sub(used)));
                if state.entry.atomic.stop.is_some() {
                    break;
                }
            }
            (None, Some(replies)) => answer_local(state, &step, replies),
            (None, None) => {}
        }
        collect::after_command(state);
        if may_end
            && let Some(replies) = replies.as_deref_mut().filter(|it| it.bytes[reply_at..] == *b"_\r\n")
        {
            replies.bytes.truncate(reply_at);
            shorten(&mut replies.bytes, start, index);
            break;
        }
    }
    state.entry.memory_max = memory_max;
    state.entry.work += other_work;
}

/// Corrects the header of the array at `start`, which has got only `count` elements.
#[cold]
fn shorten(reply: &mut Vec<u8>, start: usize, count: usize) {
    let digits = reply[start + 1..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    reply.splice(start + 1..start + 1 + digits, count.to_string().into_bytes());
}

/// Whether the command is a share of a transaction across partitions that a limit could stop although `Mode::Check` has admitted it.
pub(crate) fn needs_rehearsal(state: &State, command: &Command<'_>) -> bool {
    let steps = || Frames::new(command.args().nth(1).unwrap_or_default()).filter_map(|step| step.command());
    command.op == Op::Exec
        && command.flags & FLAG_SHARE != 0
        && !steps().all(|step| fits_all_limits(state, &step))
}

/// Whether the step has a short reply, and takes work and memory in proportion to its arguments.
fn fits_all_limits(state: &State, step: &Command<'_>) -> bool {
    use Op::*;
    match step.op {
        Set => step.argument_count() == 2,
        Setex | Psetex | Setnx | Mset | Incr | Incrby | Decr | Decrby | Del | Unlink | Exists | Touch => true,
        Lpush | Rpush | Sadd | Srem | Zadd | Zincrby | Zrem => true,
        Expire | Pexpire | Expireat | Pexpireat | Persist | Ttl | Pttl => true,
        Hset | Hmset | Hsetnx | Hincrby | Hdel => !state.local.search.is_charged,
        _ => false,
    }
}

/// Checks the limits on a step's keys and values.
fn admit_arguments(state: &State, step: &Command<'_>) -> Outcome {
    records::admit(state, step)?;
    blob::admit(state, step)?;
    if level::V6 <= state.level && state.entry.access.scope.is_some() {
        quota::admit(state, step)?;
    }
    Ok(())
}

/// Whether no limit can stop an admitted transaction. It then needs no savepoint, which would copy each page that it changes.
fn cannot_be_stopped(state: &State, mut steps: Frames<'_>) -> bool {
    let is_safe = |step: Command<'_>| fits_all_limits(state, &step) && admit_arguments(state, &step).is_ok();
    state.crdt.is_none()
        && steps.by_ref().take(CERTAIN_STEPS_MAX).all(|step| step.command().is_some_and(is_safe))
        && steps.next().is_none()
}

/// The steps to run, or `None` if a watched key has changed. Except in a check, the watch ends either way.
fn admit<'a>(state: &mut State, mut args: Args<'a>) -> Result<Option<Frames<'a>>, CommandError> {
    let (ticket, _) = Ticket::decode_with_locks(next(&mut args)?)
        .filter(|(_, locks)| locks.is_empty() || level::V5 <= state.level)
        .ok_or(CommandError::Syntax)?;
    let steps = Frames::new(next(&mut args)?);
    let is_check = matches!(state.entry.mode, Mode::Check);
    let is_unchanged = match ticket.token {
        0 => true,
        _ if is_check => state.table.watches().holds(state.entry.origin, ticket, state.now),
        _ => state.table.watches_mut().redeem(state.entry.origin, ticket, state.now),
    };
    if matches!(state.entry.mode, Mode::Admitted | Mode::Rehearsal) {
        return Ok(Some(steps));
    }
    let mut unchecked = steps.clone();
    for step in unchecked.by_ref().filter(|step| !matches!(step.opcode, LITERAL | TIME)) {
        match step.command_at(state.level) {
            None => return Err(CommandError::UnknownOpcode { opcode: step.opcode, level: state.level }),
            Some(Command { op: Op::Watch | Op::Exec | Op::Once, .. }) => return Err(CommandError::Syntax),
            Some(command) if command.op.is_internal() => return Err(CommandError::Syntax),
            // Run these checks now, or they could later refuse only one partition's share of a command.
            Some(command) if is_check => {
                state.routing.admit(&command)?;
                admit_arguments(state, &command)?;
            }
            Some(command) => state.routing.admit(&command).and_then(|()| author::admit(state, &command))?,
        }
    }
    if !unchecked.is_clean() {
        return Err(CommandError::Syntax);
    }
    if state.entry.memory_max != 0 && is_too_large(state, steps.clone()) {
        return Err(state.out_of_memory());
    }
    if is_unchanged {
        let level = state.level;
        state.entry.reserve.admit_transaction(level)?;
        estimate::charge_all(state, steps.clone().filter_map(|step| step.command_at(level)))?;
    }
    Ok(is_unchanged.then_some(steps))
}

/// Whether only the running command can tell how much memory it needs.
fn grows_with_data(op: Op) -> bool {
    use Op::*;
    matches!(
        op,
        Copy | Rename
            | Renamenx
            | Restore
            | Hexpire
            | Hpexpire
            | Hexpireat
            | Hpexpireat
            | Hgetex
            | Smove
            | Xreadgroup
            | Xclaim
            | Xautoclaim
            | ModelCreate
            | ModelPush
    ) || matches!(op, Setbit | Bitfield | Bitop | Geosearchstore | Georadius | Georadiusbymember | Sort)
        || stores_result(op)
        || Cost::of(op) == Cost::Metered
}

/// A lower bound of the bytes that the unions among the steps add, so that a transaction which cannot store
/// them is refused as a whole.
fn union_growth<'a>(state: &State, steps: impl Iterator<Item = Command<'a>> + Clone) -> u64 {
    let is_union = |step: &Command<'_>| matches!(step.op, Op::Sunionstore | Op::Zunionstore);
    if state.level < level::V4 || !steps.clone().any(|step| is_union(&step)) {
        return 0;
    }
    let (stored, mut sizes) = (|key: &[u8]| state.peek(key).map_or(0, Record::size), SortedMap::new());
    for step in steps.filter(|step| !step.op.is_read()) {
        if is_union(&step) {
            let sources =
                step.keys().skip(1).map(|key| sizes.get(key).copied().unwrap_or_else(|| stored(key)));
            let largest = sources.max();
            sizes.extend(step.keys().next().zip(largest));
        } else if matches!(step.op, Op::Flushall | Op::Flushdb) {
            return 0;
        } else {
            // Any other write may empty its keys.
            sizes.extend(step.keys().map(|key| (key, 0)));
        }
    }
    sizes.values().sum::<u64>().saturating_sub(sizes.into_keys().map(stored).sum())
}

/// Whether the steps could exceed the memory limit, even after evictions.
fn is_too_large(state: &State, steps: Frames<'_>) -> bool {
    let growth = growth(state, steps.clone());
    let commands = steps.filter_map(|step| step.command_at(state.level));
    state.is_full_by(growth)
        || state.entry.eviction.checks_fit && eviction::never_fits(state, growth, commands)
}

/// The logical bytes that must be free before the steps run.
fn growth(state: &State, steps: Frames<'_>) -> u64 {
    // Earlier steps can create, extend or rename the source of a COPY. It is never larger than the largest record that a step has copied
    // or renamed, plus all that the steps have written.
    let (mut written, mut largest, mut copied) = (0u64, 0, 0u64);
    let steps = steps.filter_map(|step| step.command_at(state.level));
    for command in steps.clone() {
        written = written.saturating_add(state.growth(&command));
        if matches!(command.op, Op::Copy | Op::Rename | Op::Renamenx) {
            largest = largest.max(state.source_weight(&command));
        }
        if command.op == Op::Copy {
            copied = copied.saturating_add(largest).saturating_add(written);
        }
    }
    written.saturating_add(copied).saturating_add(union_growth(state, steps))
}

/// Answers a step that needs no data: `TIME`, or a `LITERAL` that carries the reply which the front end has
/// prepared.
fn answer_local(state: &State, step: &Frame<'_>, replies: &mut Replies) {
    let mut out = Writer::new(&mut replies.bytes, Version::of_flags(step.flags));
    match (step.opcode, step.args().next()) {
        (TIME, _) => out.time(state.now.0),
        (_, Some(literal)) => out.raw(literal),
        (_, None) => write_error(replies, &CommandError::Syntax),
    }
}
