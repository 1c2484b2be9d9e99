//! [`Limit`]: a group's memory limit or a user's quota, with the usage that counts against it.
//!
//! From feature level 4 on, a model reserves the memory of its future training rounds, so that other keys
//! cannot stop its training. Commands that Redis allows in a full store may exceed the limit by a margin.
//! Changing these rules needs a new feature level.

use super::State;
use crate::error::Outcome;
use crate::table::timers::Reservation;
use quorate_core::base::level;
use quorate_core::limits::MIB;
use quorate_resp::Op;
use quorate_resp::blob::Reference;

/// The margin is a quarter of the limit, and this many bytes more.
const MARGIN_BYTES: u64 = 16 << 20;
/// The most logical bytes that a chunk adds to the store beyond its length.
pub(crate) const CHUNK_OVERHEAD: u64 = 256;

#[derive(Clone, Copy)]
pub(crate) struct Limit {
    /// The limit itself.
    pub bytes: u64,
    pub used: u64,
    /// The memory that models have reserved for their future rounds.
    pub reserved: Reservation,
}

impl Limit {
    /// Whether the models' reservations fit within the limit. They may not if the limit was lowered, or if
    /// the models predate feature level 4. Nothing is reserved then, because otherwise no key could be
    /// written.
    #[inline]
    pub fn covers_models(self) -> bool {
        self.reserved.total <= self.bytes
    }
    /// The limit with its margin.
    pub fn ceiling(self) -> u64 {
        self.bytes.saturating_add(self.bytes / 4 + MARGIN_BYTES)
    }
    /// The bytes that commands may add at a feature level.
    #[inline(always)]
    pub fn free(self, level: u64) -> u64 {
        let free = self.bytes.saturating_sub(self.used);
        let reserves = 0 < self.reserved.unused && level::V4 <= level && self.covers_models();
        if reserves { free.saturating_sub(self.reserved.unused) } else { free }
    }
}

/// Admits a command that is allowed in a full store, unless its `growth` bytes would exceed the limit plus
/// the margin.
pub(crate) fn admit_within_margin(state: &State, growth: u64) -> Outcome {
    if growth == 0 || state.entry.memory_max == 0 || state.level < level::V4 {
        return Ok(());
    }
    // Uploads do not count, because they have their own limit and expire by themselves.
    let used = |limit: Limit| limit.used.saturating_sub(state.table.blobs().staged_bytes());
    match state.find_limit(|limit| limit.ceiling() < used(limit) + growth) {
        Some(_) => Err(state.out_of_memory()),
        None => Ok(()),
    }
}

/// A limit plus its overdraft, the amount by which a script that has already written may exceed it. Changing
/// it needs a new feature level.
pub(crate) fn overdrawn(limit: u64) -> u64 {
    limit.saturating_add((limit / 8).min(64 * MIB as u64))
}

/// An upper bound of the logical bytes of all unfinished uploads.
pub(crate) fn staged_weight(state: &State) -> u64 {
    state.table.blobs().staged_bytes() + CHUNK_OVERHEAD * state.table.blobs().staged_chunks()
}

/// The chunks of the running command, if it was uploaded in chunks.
pub(crate) fn running_chunks(state: &State) -> Reference<'_> {
    let stored = state.entry.upload.as_ref().and_then(|key| state.look_string(key).ok().flatten());
    stored.and_then(Reference::parse).unwrap_or_default()
}

/// Whether a command stores a union, intersection or difference of other collections.
#[inline]
pub(crate) fn stores_result(op: Op) -> bool {
    use Op::*;
    matches!(op, Sunionstore | Sinterstore | Sdiffstore | Zunionstore | Zinterstore | Zdiffstore)
}
