//! A user's memory quota: a limit on the logical size of the keys that begin like the patterns which the user may write to.
//!
//! Keys have no owner, so it does not matter who wrote or deleted them. The front end enforces the other quotas.

use super::State;
use super::memory::{Limit, overdrawn, running_chunks};
use super::share::Share;
use crate::error::{CommandError, Outcome};
use quorate_core::machine::Replies;
use quorate_resp::acl::{Quota, User};
use quorate_resp::batch::Command;
use quorate_resp::blob::{CHUNK_BYTES, is_reference, mark_values};
use quorate_resp::command::Group;
use std::cell::Cell;

/// Stands for a group without a memory limit while a quota applies, because commands check nothing if `EntryContext::memory_max` is 0.
pub(crate) const UNLIMITED: u64 = u64::MAX;

pub(crate) struct MemoryQuota {
    /// This group's share of the quota.
    bytes: u64,
    pub prefixes: Vec<Vec<u8>>,
    /// Whether the quota has refused something of the running command.
    is_exceeded: Cell<bool>,
    /// Whether a script may pass the quota by its overdraft.
    pub has_overdraft: bool,
}

impl MemoryQuota {
    /// As with the quota of a class, partitions get equal shares.
    pub fn of(user: &User, share: Option<&Share>) -> Option<MemoryQuota> {
        (user.quota.memory != 0).then(|| MemoryQuota {
            bytes: share.map_or(user.quota.memory, |share| share.part_of(user.quota.memory)),
            prefixes: user.written_prefixes(),
            is_exceeded: Cell::new(false),
            has_overdraft: false,
        })
    }

    /// Call it before a command that may write. The caller restores `EntryContext::memory_max` afterwards.
    pub fn begin(&self, state: &mut State) {
        state.table.select_usage(&self.prefixes);
        if state.entry.memory_max == 0 {
            state.entry.memory_max = UNLIMITED;
        }
    }

    /// The quota, if it `refuses` the command. The large values of a staged command count as used.
    #[inline(never)]
    pub fn find_limit(&self, state: &State, refuses: impl Fn(Limit) -> bool) -> Option<Limit> {
        let (stored, reserved) = state.table.usage().selected();
        let bytes = if self.has_overdraft { overdrawn(self.bytes) } else { self.bytes };
        let limit = Limit { bytes, used: stored + running_chunks(state).len() as u64, reserved };
        refuses(limit).then_some(limit).inspect(|_| self.is_exceeded.set(true))
    }

    /// Makes an error that the quota has caused name it. `reply` is the batch's replies, and where the last one starts. `stop` is
    /// the cause that has stopped a tentative step.
    pub fn end(&self, user: &User, reply: Option<(&mut Replies, usize)>, stop: &mut Option<CommandError>) {
        let (true, Some((replies, start))) = (self.is_exceeded.take(), reply) else { return };
        let named = format!(
            "QUOTA user '{}' would exceed its quota {}={} ({} bytes in this group); delete keys, or raise the quota",
            user.name,
            Quota::MEMORY,
            user.quota.memory,
            self.bytes
        );
        // Only the text that is replaced ends with a full stop.
        let full = CommandError::OutOfMemory.to_string();
        let rename =
            |text: &str| text.replace(&format!("{full} "), &format!("{named}. ")).replace(&full, &named);
        stop.iter_mut().for_each(|cause| *cause = CommandError::limit(rename(&cause.to_string())));
        let Ok(text) = std::str::from_utf8(&replies.bytes[start..]) else { return };
        if !text.starts_with('-') {
            return;
        }
        let text = rename(text);
        replies.bytes.truncate(start);
        replies.bytes.extend_from_slice(text.as_bytes());
        replies.ends.pop();
        replies.ends.push(replies.bytes.len() as u32);
    }
}

/// A collection does not know the size of its values that are stored in chunks, so a user with a quota cannot store such values in one.
#[inline(never)]
pub(crate) fn admit(state: &State, command: &Command<'_>) -> Outcome {
    let is_collection = matches!(command.op.group(), Group::Hash | Group::List | Group::Stream);
    let is_large = |(arg, is_value)| is_value && is_reference(arg);
    if is_collection && mark_values(command.op, command.args()).any(is_large) {
        admit_large_element(state)?;
    }
    Ok(())
}

pub(crate) fn admit_large_element(state: &State) -> Outcome {
    if let Some(scope) = state.entry.access.scope.as_ref().filter(|scope| scope.memory.is_some()) {
        return Err(CommandError::limit(format!(
            "QUOTA user '{}' has the quota {}={}, so a large command cannot store a value of more than {CHUNK_BYTES} bytes in a hash, \
             list or stream; store it as a string",
            scope.user.name,
            Quota::MEMORY,
            scope.user.quota.memory
        )));
    }
    Ok(())
}
