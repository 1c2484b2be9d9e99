//! [`Policy`]: how the running entry evicts, and whether a write would fit after all possible evictions. `execute::eviction` evicts.

use super::State;
use super::memory::{Limit, overdrawn, staged_weight, stores_result};
use crate::table::record::Record;
use crate::table::usage;
use quorate_core::base::{SortedSet, Stamp};
use quorate_core::machine::quota::Eviction::{self, *};
use quorate_resp::Op;
use quorate_resp::batch::Command;
use quorate_resp::blob::{Reference, mark_values};

#[derive(Default)]
pub(crate) struct Policy {
    pub policy: Eviction,
    /// The memory limit while an entry of a group with eviction runs, and otherwise 0.
    pub bytes: u64,
    /// The size that the records of use are laid out for, while `bytes` is not 0.
    pub tracked_bytes: u64,
    /// Whether the running entry records the use of keys.
    pub follows_use: bool,
    /// Whether a write is refused if it would not fit even after all possible evictions. That is so from
    /// feature level 5 on.
    pub checks_fit: bool,
    /// Whether a script may exceed the limit by a margin (see `overdrawn`).
    pub has_overdraft: bool,
    /// The bytes of the hidden records, which are never evicted, when the entry began. `staged_bytes` is the
    /// same for uploads.
    pub hidden_bytes: u64,
    pub staged_bytes: u64,
}

/// Whether the policy evicts only keys that have an expiry time.
pub(crate) fn is_volatile(policy: Eviction) -> bool {
    matches!(policy, VolatileLru | VolatileLfu | VolatileRandom | VolatileTtl)
}

/// The memory limit and usage as they would be after evicting every evictable key.
#[inline(never)]
pub(crate) fn emptied(state: &State) -> Limit {
    let Policy { bytes, hidden_bytes, has_overdraft, policy, .. } = state.entry.eviction;
    let mut used = hidden_bytes;
    if is_volatile(policy) {
        // `lasting` is the size of the keys without an expiry time. It counts shared chunks twice, so cap it
        // at the group's total.
        let lasting = state.table.usage().lasting().min(counted(state).saturating_sub(hidden_bytes));
        used += lasting.saturating_sub(if has_overdraft { overdrawn(bytes) - bytes } else { 0 });
    }
    Limit { bytes, used, reserved: Default::default() }
}

/// The key that the command adds to, unless it replaces the value.
fn extended_key<'a>(command: &Command<'a>) -> Option<&'a [u8]> {
    use Op::*;
    let replaces = match command.op {
        Set | Setex | Psetex | Setnx | Getset | Mset | Msetnx | Restore | Copy | Rename | Renamenx => true,
        Zrangestore | JsonMset | Bitop | Geosearchstore | Georadius | Georadiusbymember | Sort => true,
        // The growth of `SETRANGE` already includes the offset.
        Setrange => true,
        JsonSet => matches!(command.args().nth(1), Some(b"$" | b".")),
        op => stores_result(op),
    };
    command.keys().next().filter(|_| !replaces)
}

/// Whether commands that add `growth` bytes would not fit with their large values and the keys that they extend, whatever is evicted.
#[inline(never)]
pub(crate) fn never_fits<'a>(
    state: &State,
    growth: u64,
    commands: impl IntoIterator<Item = Command<'a>>,
) -> bool {
    let (mut needed, mut seen) = (growth, SortedSet::new());
    let mut commands = commands.into_iter().filter(|command| 0 < state.growth(command)).peekable();
    while let Some(command) = commands.next() {
        if state.entry.staged.is_some() {
            let values = mark_values(command.op, command.args()).filter(|(_, is_value)| *is_value);
            needed +=
                values.filter_map(|(arg, _)| Reference::parse(arg)).map(|it| it.len() as u64).sum::<u64>();
        }
        let Some(key) = extended_key(&command).filter(|key| !seen.contains(key)) else { continue };
        // `emptied` has already counted the keys that cannot be evicted.
        let is_evictable =
            |record: &&Record| !is_volatile(state.entry.eviction.policy) || record.deadline() != Stamp::ZERO;
        let record = state.table.peek(state.table.place(key), key).filter(|it| !it.is_expired(state.now));
        needed += record.filter(is_evictable).map_or(0, usage::size);
        // Skip the insertion for the last command, so that a single command allocates nothing.
        if commands.peek().is_some() {
            seen.insert(key);
        }
    }
    0 < growth && emptied(state).free(state.level) < needed
}

/// The bytes that evictions keep within the limit.
pub(crate) fn counted(state: &State) -> u64 {
    state.table.used_memory().saturating_sub(if state.entry.eviction.checks_fit {
        staged_weight(state)
    } else {
        0
    })
}
