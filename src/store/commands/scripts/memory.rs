//! What a script may do in a store that has reached its memory limit.
//!
//! As in Redis, a script that has written is not refused halfway. Unlike in Redis, that holds only within an
//! *overdraft*, a bounded amount of memory above the limit. The overdraft is shared by all scripts, so
//! repeating one cannot make the store grow further. It is less than the margin that `state::memory` allows
//! above the limit, so that scripts leave space for the commands that remove data from a full store.

use crate::commands::state::State;
use crate::commands::state::memory::overdrawn;
use quorate_core::base::level;

/// Runs `body` with the overdrafts of the group and of the user, if they are `granted`.
pub(super) fn with_overdraft<R>(state: &mut State, granted: bool, body: impl FnOnce(&mut State) -> R) -> R {
    if !granted || state.level < level::V4 {
        return body(state);
    }
    let set = |state: &mut State, memory_max, has_overdraft| {
        (state.entry.memory_max, state.entry.eviction.has_overdraft) = (memory_max, has_overdraft);
        if let Some(quota) = state.entry.access.scope.as_mut().and_then(|scope| scope.memory.as_mut()) {
            quota.has_overdraft = has_overdraft;
        }
    };
    let memory_max = state.entry.memory_max;
    set(state, overdrawn(memory_max), true);
    let result = body(state);
    set(state, memory_max, false);
    result
}
