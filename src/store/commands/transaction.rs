//! `WATCH` and `EXEC`. The front queues the commands after `MULTI` and sends them as one `EXEC` (`resp::transaction`).

use super::eviction;
use super::execute::{answer_counted, write_error};
use super::reply::Reply;
use super::state::{Mode, State};
use super::system::acl::author;
use super::system::named::records;
use super::types::blob::{self, collect};
use super::types::hashes::deadlines::next_expiry;
use super::types::strings::next;
use super::work::{self, Cost};
use crate::error::{CommandError, Outcome};
use crate::table::record::Record;
use quorate_core::base::{SortedMap, level};
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::batch::{Args, Command, Frame, Frames};
use quorate_resp::reply::{Version, Writer};
use quorate_resp::transaction::{LITERAL, TIME, Ticket};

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

/// EXEC: runs all steps or none. Appends one reply to `replies.bytes`.
pub(crate) fn exec(state: &mut State, command: &Command<'_>, mut replies: Option<&mut Replies>) {
    let admitted = admit(state, command.args());
    let start = replies.as_ref().map_or(0, |replies| replies.bytes.len());
    if let Some(replies) = &mut replies {
        let mut out = Writer::new(&mut replies.bytes, Version::of_flags(command.flags));
        match &admitted {
            Ok(Some(_)) if matches!(state.entry.mode, Mode::Check) => return out.ok(),
            Ok(Some(steps)) => out.array(steps.clone().count()),
            Ok(None) => out.null_array(),
            // Clients retry on this code, and would not on EXECABORT.
            Err(error @ CommandError::Fenced { .. }) => out.error(&error.to_string()),
            Err(error) => out.error(&format!("EXECABORT Transaction discarded because of: {error}")),
        }
    }
    let Ok(Some(steps)) = admitted else { return };
    let memory_max = state.entry.memory_max;
    // The commands of other clients in this entry must not cut it short.
    let work_before = if level::METERING <= state.level { std::mem::take(&mut state.entry.work) } else { 0 };
    for step in steps {
        let used = replies.as_ref().map_or(0, |replies| replies.bytes.len() - start);
        match (step.command_at(state.level), replies.as_deref_mut()) {
            (Some(command), None) if command.op.is_read() => {}
            (Some(command), replies) => {
                // `admit` has checked memory for all other steps together, so they must not be refused on their own.
                let is_checked = level::METERING <= state.level && grows_with_data(command.op);
                state.entry.memory_max = if is_checked { memory_max } else { 0 };
                let used = used.saturating_sub(state.entry.reserve.bytes_for(command.op, state.level));
                answer_counted(state, &command, replies, Some(REPLY_BYTES_MAX.saturating_sub(used)));
            }
            (None, Some(replies)) => answer_local(state, &step, replies),
            (None, None) => {}
        }
        collect::after_command(state);
    }
    state.entry.memory_max = memory_max;
    state.entry.work += work_before;
}

/// The steps to run, or `None` if a watched key has changed. Except in a check, the watch ends either way.
fn admit<'a>(state: &mut State, mut args: Args<'a>) -> Result<Option<Frames<'a>>, CommandError> {
    let (ticket, _) = Ticket::decode_with_locks(next(&mut args)?)
        .filter(|(_, locks)| locks.is_empty() || level::CAPACITY <= state.level)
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
            // These would refuse one partition's share of a command.
            Some(command) if is_check => {
                state.routing.admit(&command)?;
                records::admit(state, &command)?;
                blob::admit(state, &command)?;
            }
            Some(command) => state.routing.admit(&command).and_then(|()| author::admit(state, &command))?,
        }
    }
    if !unchecked.is_clean() {
        return Err(CommandError::Syntax);
    }
    if state.entry.memory_max != 0 && is_too_large(state, steps.clone()) {
        return Err(CommandError::OutOfMemory);
    }
    if is_unchanged {
        let level = state.level;
        state.entry.reserve.admit_transaction(level)?;
        work::charge_all(state, steps.clone().filter_map(|step| step.command_at(level)))?;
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
    ) || work::stores_result(op)
        || Cost::of(op) == Cost::Metered
}

/// What the unions among the steps add at least, so that a transaction which cannot store them is refused whole.
fn union_growth<'a>(state: &State, steps: impl Iterator<Item = Command<'a>> + Clone) -> u64 {
    let is_union = |step: &Command<'_>| matches!(step.op, Op::Sunionstore | Op::Zunionstore);
    if state.level < level::METERING || !steps.clone().any(|step| is_union(&step)) {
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

fn answer_local(state: &State, step: &Frame<'_>, replies: &mut Replies) {
    let mut out = Writer::new(&mut replies.bytes, Version::of_flags(step.flags));
    match (step.opcode, step.args().next()) {
        (TIME, _) => out.time(state.now.0),
        (_, Some(literal)) => out.raw(literal),
        (_, None) => write_error(replies, &CommandError::Syntax),
    }
}
