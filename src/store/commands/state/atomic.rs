//! [`Atomic`]: whether a limit has stopped the running transaction or script. `execute::atomic` then undoes it.

use super::State;
use crate::error::CommandError;
use quorate_core::limits::REPLY_BYTES_MAX;
use quorate_core::machine::Replies;

/// The state of the running transaction or script.
#[derive(Default)]
pub(crate) struct Atomic {
    /// Whether a command that a limit refuses stops the whole transaction or script.
    pub is_active: bool,
    /// Why it was stopped.
    pub stop: Option<CommandError>,
    /// Whether a write has run. A transaction always counts as having written.
    pub has_written: bool,
    /// Whether this is a trial run, in which the group checks that its share of a transaction across
    /// partitions stays within the limits.
    pub is_rehearsal: bool,
    /// The recorded writes of a tentative step, each a frame `Verb::Run [seed u64] [command]`. Such a step of
    /// a transaction across partitions runs and is undone, and the commit repeats its writes.
    pub writes: Option<Vec<u8>>,
    /// A buffer for the reply of the transaction or script, kept for reuse.
    pub replies: Replies,
}

/// Stops the running transaction or script if this is the first refusal by a limit.
#[cold]
pub(crate) fn note_error(state: &mut State, error: &CommandError) {
    use CommandError::{RepliesTooLong, ReplyLost, ReplyTooLong};
    let atomic = &mut state.entry.atomic;
    if atomic.is_active && atomic.stop.is_none() && error.is_limit() {
        atomic.stop = Some(match error {
            // The reply shares its space with no other command, so a retry would not help.
            RepliesTooLong { .. } | ReplyLost { .. } => ReplyTooLong { limit: REPLY_BYTES_MAX },
            _ => error.clone(),
        });
    }
}
