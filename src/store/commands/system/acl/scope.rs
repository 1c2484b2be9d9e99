//! [`Scope`]: enforces a user's ACL rules during one command, where a front end cannot check them. This covers the commands that a script calls, the keys that a command lists, the keys that an index covers, and the memory quota.
//!
//! The rules precede the command in its batch, as a `SCOPE` command. So all replicas of any group decide
//! alike, although only group 1 stores the users.

use crate::commands::reply::{Reply, refuse};
use crate::commands::state::access::Scope;
use crate::commands::state::{Executor, State};
use crate::error::{CommandError, Outcome};
use quorate_core::base::{SortedSet, level};
use quorate_core::machine::Replies;
use quorate_resp::acl::{Budget, User};
use quorate_resp::batch::{Command, Frames};
use quorate_resp::command::Command as Row;
use quorate_resp::{Op, table};

/// The number of pattern matching steps that count as one unit of `work`.
pub(super) const STEPS_PER_WORK: u64 = 2;

/// Starts tracking the memory usage under the prefixes of all quotas in a batch. So an entry scans the table
/// at most once, however many users are new to this replica. The scan cannot be charged as work, because
/// replicas differ in which prefixes they already track.
#[inline(never)]
pub(crate) fn track_quotas(state: &mut State, batch: &[u8]) {
    let commands = |bytes| Frames::new(bytes).filter_map(|frame| frame.command());
    let unwrapped = commands(batch).filter_map(|command| match command.op {
        Op::Deferred => commands(command.args().nth(1)?).nth(1),
        _ => Some(command),
    });
    let scopes: SortedSet<_> =
        unwrapped.filter(|it| it.op == Op::Scope).filter_map(|it| it.args().next()).collect();
    let quotas = scopes.into_iter().filter_map(|encoded| Scope::decode(state, encoded)?.memory);
    let prefixes = Vec::from_iter(quotas.flat_map(|quota| quota.prefixes));
    state.table.track_usage(&prefixes);
}

/// Executes a `SCOPE`, and then `command` under its rules. `command` follows it in the batch. `logged` is
/// that batch, if it came through the log.
#[inline(never)]
pub(crate) fn run(
    state: &mut State,
    (scope, command): (&Command<'_>, Option<Command<'_>>),
    logged: Option<&[u8]>,
    mut replies: Option<&mut Replies>,
    execute: Executor,
) {
    if let Some(replies) = &mut replies {
        replies.bytes.extend_from_slice(b"+OK\r\n");
        replies.ends.push(replies.bytes.len() as u32);
    }
    let Some(command) = command.filter(|command| replies.is_some() || !command.op.is_read()) else { return };
    let encoded = scope.args().next().unwrap_or_default();
    let last = state.entry.access.last.take().filter(|last| last.encoded == encoded);
    let scope = last.or_else(|| Scope::decode(state, encoded));
    let Some(mut scope) = scope.filter(|_| logged.is_some() || command.op.is_read()) else {
        return replies.into_iter().for_each(|replies| refuse(replies, &CommandError::Syntax));
    };
    scope.is_answered = replies.is_some();
    let (memory_max, start) =
        (state.entry.memory_max, replies.as_ref().map_or(0, |replies| replies.bytes.len()));
    if let Some(quota) = scope.memory.as_ref().filter(|_| !command.op.is_read()) {
        if !state.table.usage().tracks(&quota.prefixes) {
            track_quotas(state, logged.unwrap_or_default());
        }
        quota.begin(state);
    }
    state.entry.access.scope = Some(scope);
    execute(state, &command, replies.as_deref_mut());
    state.entry.memory_max = memory_max;
    let scope = state.entry.access.scope.take().expect("no command ends a scope");
    if let Some(quota) = &scope.memory {
        quota.end(&scope.user, replies.map(|replies| (replies, start)), &mut state.entry.atomic.stop);
    }
    state.entry.access.last = Some(scope);
}

fn budget_at(level: u64) -> Budget {
    if level::V4 <= level { Budget::default() } else { Budget::unlimited() }
}

/// Runs a command that calls `is_listed` or `check_index`, and charges the work of those checks to the
/// command.
#[inline(never)]
pub(crate) fn metered(
    state: &mut State,
    op: Op,
    reply: &mut Reply<'_>,
    run: impl FnOnce(&mut State, &mut Reply<'_>) -> Outcome,
) -> Outcome {
    if let Some(scope) = &mut state.entry.access.scope {
        scope.budget = budget_at(state.level);
    }
    let outcome = run(state, reply);
    let Some(scope) = state.entry.access.scope.as_ref().filter(|_| level::V4 <= state.level) else {
        return outcome;
    };
    let work = scope.budget.taken() / STEPS_PER_WORK;
    if op.is_read() {
        reply.spent += work as usize;
    } else {
        state.measure(work);
    }
    match scope.budget.is_exhausted() {
        true => Err(CommandError::limit(format!("NOPERM {}", Budget::EXHAUSTED))),
        false => outcome,
    }
}

/// Fails with the error for the script if its user may not run this command.
pub(crate) fn check_call(state: &mut State, command: &Row, args: &[Vec<u8>]) -> Result<(), String> {
    let Some(scope) = &state.entry.access.scope else { return Ok(()) };
    let budget = budget_at(state.level);
    let verdict = scope.user.check_within(command, args.iter().map(Vec::as_slice), &budget);
    if level::V4 <= state.level {
        state.entry.work += budget.taken() / STEPS_PER_WORK;
    }
    verdict.map_err(|denial| {
        if let Some(listener) = state.entry.access.listener.as_ref().filter(|_| scope.is_answered) {
            listener.denied_in_script(&scope.user.name, denial.reason.name(), &denial.object, state.now.0);
        }
        format!("ERR ACL failure in script: {}", denial.text(&scope.user.name, false))
    })
}

/// Fails unless one selector of the user allows `op`, and `access` to all keys with these prefixes.
pub(crate) fn check_index(state: &State, op: Op, prefixes: &[Vec<u8>], access: u8) -> Outcome {
    super::author::admit_index(state, op, prefixes, access)?;
    state
        .entry
        .access
        .scope
        .as_ref()
        .map_or(Ok(()), |scope| check_prefixes((&scope.user, &scope.budget), op, prefixes, access))
}

/// Fails unless one selector of `user` allows both `op` and `access` to all keys with these prefixes.
pub(super) fn check_prefixes(
    (user, budget): (&User, &Budget),
    op: Op,
    prefixes: &[Vec<u8>],
    access: u8,
) -> Outcome {
    let command = table::find(op.name().as_bytes()).ok_or(CommandError::Syntax)?;
    let mut selectors = user.selectors.iter().filter(|selector| selector.allows_command(command, None));
    if selectors.any(|selector| prefixes.iter().all(|prefix| selector.allows_prefix(prefix, access, budget)))
    {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "NOPERM User {} has no permissions to access all keys that the index covers; give the index a PREFIX within the user's keys",
        user.name
    )))
}
