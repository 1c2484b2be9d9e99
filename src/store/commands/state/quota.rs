//! A user's memory quota: a limit on the logical size of the keys whose prefixes match the user's write
//! patterns.
//!
//! The logical size is the accounted size, which is equal on all replicas. Keys have no owner, so it does not
//! matter who wrote or deleted them. The front end enforces the other quotas.

use super::State;
use super::memory::{Limit, overdrawn, running_chunks};
use crate::commands::views::share::Share;
use crate::error::{CommandError, Outcome};
use quorate_core::machine::Replies;
use quorate_resp::acl::{Quota, User};
use quorate_resp::batch::Command;
use quorate_resp::blob::{CHUNK_BYTES, is_reference, mark_values};
use quorate_resp::command::Group;
use std::cell::Cell;

/// The memory limit that a group without one gets while a quota applies, because commands check nothing if
/// `EntryContext::memory_max` is 0.
pub(crate) const UNLIMITED: u64 = u64::MAX;

pub(crate) struct MemoryQuota {
    /// This group's share of the quota.
    bytes: u64,
    /// The key prefixes whose records count against the quota.
    pub prefixes: Vec<Vec<u8>>,
    /// Whether the quota has refused an allocation of the running command.
    is_exceeded: Cell<bool>,
    /// Whether a script may exceed the quota by a bounded margin, its overdraft.
    pub has_overdraft: bool,
}

impl MemoryQuota {
    /// Returns the user's quota in this group, if the user has one. As with the quota of a class, partitions
    /// get equal shares.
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

    /// Returns the quota as a `Limit` if `refuses` is true for it. The large values of a command that was
    /// uploaded in chunks count as used.
    #[inline(never)]
    pub fn find_limit(&self, state: &State, refuses: impl Fn(Limit) -> bool) -> Option<Limit> {
        let (stored, reserved) = state.table.usage().selected();
        let bytes = if self.has_overdraft { overdrawn(self.bytes) } else { self.bytes };
        let limit = Limit { bytes, used: stored + running_chunks(state).len() as u64, reserved };
        refuses(limit).then_some(limit).inspect(|_| self.is_exceeded.set(true))
    }

    /// If the quota has caused the command's out-of-memory error, rewrites the error to name the quota.
    /// `reply` is the batch's replies, and the offset of the last one. `stop` is the error that has stopped a
    /// step of a cross-partition transaction.
    pub fn end(&self, user: &User, reply: Option<(&mut Replies, usize)>, stop: &mut Option<CommandError>) {
        let (true, Some((replies, start))) = (self.is_exceeded.take(), reply) else { return };
        let named = format!(
            "QUOTA user '{}' would exceed its quota {}={} ({} bytes in this group); delete keys, or raise the quota",
            user.name,
            Quota::MEMORY,
            user.quota.memory,
            self.bytes
        );
        // The out-of-memory error ends with a full stop, and `named` does not. So add one where further text
        // follows.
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
