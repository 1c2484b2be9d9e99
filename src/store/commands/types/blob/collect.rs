//! Garbage collects the chunks of large values. It works in bounded steps and by log time, so that all
//! replicas free the same chunks.
//!
//! A reply holds only a reference, which lists a value's chunks, and the front end fetches the chunks
//! afterwards. So the chunks of a value that is replaced or deleted get a *hold*, a hidden record that keeps
//! them for [`GRACE_MS`]. A front end with a slow client renews its own hold. Held chunks do not count
//! against the memory limit, or `DEL` would not free space at once. They have a separate limit instead.

use super::CHUNK_BYTES;
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::types::strings::next;
use crate::error::{CommandError, Outcome};
use crate::table::chunks::{HOLD, PREFIX, chunk_key};
use quorate_core::base::{Arrange, Stamp, level};
use quorate_core::limits::LARGE_VALUE_BYTES_MAX;
use quorate_resp::batch::Args;
use quorate_resp::blob::{GRACE_MS, HOLD_MS, Part, Reference};

/// The limit on the bytes of held chunks. Beyond it, the holds that expire first are dropped.
const HELD_BYTES_MAX: u64 = 2 * LARGE_VALUE_BYTES_MAX as u64 + (1 << 20);
/// The number of chunks that one step frees, in addition to as many as were created since the last step.
const FREED_PER_STEP: usize = 128;
/// A log entry looks for unreferenced chunks whenever it has created this many, which is up to 32 MiB.
const UNCHECKED_MAX: usize = 512;

/// Does one step of garbage collection. Call it whenever a log entry has finished changing records, before
/// any snapshot or digest begins.
#[inline]
pub(crate) fn step(state: &mut State) {
    if state.table.blobs().is_active() {
        collect(state);
    }
}

/// Call it after each command of a batch, a transaction or a script, so that unreferenced chunks do not pile
/// up.
#[inline]
pub(crate) fn after_command(state: &mut State) {
    if UNCHECKED_MAX <= state.table.blobs_mut().recent_mut().unchecked {
        if level::V4 <= state.level { collect(state) } else { pack(state) }
    }
}

/// Packs the entry's new chunks that are already unused: it replaces their bytes with a deduplicated form
/// until `collect` restores those that it does not free. This saves memory without changing the result of the
/// entry's garbage collection. No reader knows of a chunk before its entry has ended.
#[cold]
fn pack(state: &mut State) {
    let mut recent = state.table.blobs_mut().take_recent();
    recent.released.dedup();
    recent.released_before.extend(recent.released.drain(..));
    recent.fresh.retain(|&id| {
        let is_unused = state.table.blobs().is_unused(id);
        if is_unused {
            recent.packed.pack(&mut state.table, id);
        }
        !is_unused
    });
    recent.unchecked = 0;
    *state.table.blobs_mut().recent_mut() = recent;
}

/// Puts holds on the chunks that values have just released, drops the holds beyond `HELD_BYTES_MAX`, and
/// frees a bounded number of unreferenced chunks.
#[inline(never)]
fn collect(state: &mut State) {
    state.table.keep_released();
    let recent = state.table.blobs_mut().take_recent();
    let mut retired = recent.released;
    retired.extend(recent.released_before);
    let (blobs, trims) = (state.table.blobs(), level::V6 <= state.level);
    retired.retain(|chunk| if trims { blobs.has_dead_bytes(*chunk) } else { blobs.is_retired(*chunk) });
    retired.arrange();
    retired.dedup();
    for chunks in retired.chunks(LARGE_VALUE_BYTES_MAX / CHUNK_BYTES) {
        put_hold(state, &Reference::encode(chunks.iter().map(|&chunk| Part { chunk, len: 0 })), GRACE_MS);
    }
    while HELD_BYTES_MAX < state.table.blobs().held_bytes()
        && let Some(key) = state.table.blobs().first_hold().map(<[u8]>::to_vec)
    {
        state.table.remove(state.table.place(&key), &key);
    }
    for _ in 0..FREED_PER_STEP + recent.created {
        let Some(key) = state.table.blobs().first_unused().map(chunk_key) else { break };
        state.table.remove(state.table.place(&key), &key);
    }
    recent.packed.unpack(&mut state.table);
    // Unpacked chunks do not count as newly created.
    state.table.blobs_mut().recent_mut().created = 0;
}

/// Truncates some chunks whose last bytes belong to no value, from feature level 6 on.
pub(crate) fn trim(state: &mut State) {
    for (chunk, len) in Vec::from_iter(state.table.blobs().overlong().take(FREED_PER_STEP)) {
        let (key, used) = (chunk_key(chunk), super::copy(&state.table, Part { chunk, len }));
        state.put_string(state.table.place(&key), &key, &used, Stamp::ZERO);
    }
}

/// HOLD reference.
pub(crate) fn hold(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let reference = Reference::parse(next(&mut args)?).ok_or(CommandError::Syntax)?;
    if level::V6 <= state.level {
        reference.parts().for_each(|part| super::deltas::restore(state, part));
    }
    put_hold(state, &Reference::encode(reference.parts()), HOLD_MS);
    reply.ok();
    Ok(())
}

/// Creates or extends the hold of a reference. All readers of one version of a value share a hold.
fn put_hold(state: &mut State, reference: &[u8], duration_ms: u64) {
    let key = [&PREFIX[..], &[HOLD], &blake3::hash(reference).as_bytes()[..16]].concat();
    let deadline = Stamp(state.now.0.saturating_add(duration_ms).min(i64::MAX as u64));
    let deadline = state.look(&key).map_or(deadline, |hold| hold.deadline().max(deadline));
    state.put_string(state.table.place(&key), &key, reference, deadline);
}
