//! [`Scope`]: a user's rules for one command, for what a front end cannot check. That is the commands of a script, the keys that are
//! listed, the keys behind an index, and the memory quota.
//!
//! The rules precede the command in its batch. So all replicas of any group decide alike, although only group 1 stores the users.

use crate::error::{CommandError, Outcome};
use crate::execute::{execute, refuse};
use crate::quota::MemoryQuota;
use crate::record::Record;
use crate::resp::acl::{User, decode_list, decode_number};
use crate::resp::batch::Command;
use crate::resp::command::Command as Row;
use crate::resp::{Op, table};
use crate::state::State;
use quorate_core::machine::Replies;

pub(crate) struct Scope {
    encoded: Vec<u8>,
    pub user: User,
    pub memory: Option<MemoryQuota>,
    /// A hash of the user's name.
    pub fingerprint: u64,
    /// Whether this replica replies, and so logs denials.
    is_answered: bool,
}

impl Scope {
    fn decode(state: &State, encoded: &[u8]) -> Option<Box<Scope>> {
        let mut list = decode_list(encoded)?;
        let user = User::of_rules(std::str::from_utf8(list.next()?).ok()?, list)?;
        let memory = MemoryQuota::of(&user, state.share.as_ref());
        let fingerprint = decode_number(blake3::hash(user.name.as_bytes()).as_bytes());
        Some(Box::new(Scope { encoded: encoded.to_vec(), user, memory, fingerprint, is_answered: false }))
    }
}

/// Executes a `SCOPE`, and under it `command`, which follows it in the batch. `may_write` says whether they came through the log.
#[inline(never)]
pub(crate) fn run(
    state: &mut State,
    (scope, command): (&Command<'_>, Option<Command<'_>>),
    may_write: bool,
    mut replies: Option<&mut Replies>,
) {
    if let Some(replies) = &mut replies {
        replies.bytes.extend_from_slice(b"+OK\r\n");
        replies.ends.push(replies.bytes.len() as u32);
    }
    let Some(command) = command.filter(|command| replies.is_some() || !command.op.is_read()) else { return };
    let encoded = scope.args().next().unwrap_or_default();
    let last = state.access.last.take().filter(|last| last.encoded == encoded);
    let scope = last.or_else(|| Scope::decode(state, encoded));
    let Some(mut scope) = scope.filter(|_| may_write || command.op.is_read()) else {
        return replies.into_iter().for_each(|replies| refuse(replies, &CommandError::Syntax));
    };
    scope.is_answered = replies.is_some();
    let (memory_max, start) = (state.memory_max, replies.as_ref().map_or(0, |replies| replies.bytes.len()));
    if let Some(quota) = scope.memory.as_ref().filter(|_| !command.op.is_read()) {
        quota.begin(state);
    }
    state.access.scope = Some(scope);
    execute(state, &command, replies.as_deref_mut());
    state.memory_max = memory_max;
    let scope = state.access.scope.take().expect("no command ends a scope");
    if let Some(quota) = &scope.memory {
        quota.end(&scope.user, replies.map(|replies| (replies, start)));
    }
    state.access.last = Some(scope);
}

/// Whether `SCAN`, `KEYS` and `RANDOMKEY` may return the record to the running command.
#[inline]
pub(crate) fn is_listed(state: &State, record: &Record) -> bool {
    record.is_listed(state.now)
        && state.access.scope.as_ref().is_none_or(|scope| scope.user.may_read(record.key()))
}

/// Fails with the error for the script if its user may not run this command.
pub(crate) fn check_call(state: &State, command: &Row, args: &[Vec<u8>]) -> Result<(), String> {
    let Some(scope) = &state.access.scope else { return Ok(()) };
    scope.user.check(command, args.iter().map(Vec::as_slice)).map_err(|denial| {
        if let Some(listener) = state.access.listener.as_ref().filter(|_| scope.is_answered) {
            listener.denied_in_script(&scope.user.name, denial.reason.name(), &denial.object, state.now.0);
        }
        format!("ERR ACL failure in script: {}", denial.text(&scope.user.name, false))
    })
}

/// Fails unless one selector of the user allows `op`, and `access` to all keys with these prefixes.
pub(crate) fn check_index(state: &State, op: Op, prefixes: &[Vec<u8>], access: u8) -> Outcome {
    let Some(scope) = &state.access.scope else { return Ok(()) };
    let command = table::find(op.name().as_bytes()).ok_or(CommandError::Syntax)?;
    let mut selectors = scope.user.selectors.iter().filter(|selector| selector.allows_command(command, None));
    if selectors.any(|selector| prefixes.iter().all(|prefix| selector.allows_prefix(prefix, access))) {
        return Ok(());
    }
    Err(CommandError::text(format!(
        "NOPERM User {} has no permissions to access all keys that the index covers; give the index a PREFIX within the user's keys",
        scope.user.name
    )))
}
