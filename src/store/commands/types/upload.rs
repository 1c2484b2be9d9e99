//! Commands that do not fit a log entry. `STAGE` stores their bytes in chunks, and `STAGED` runs them in one
//! step (`resp::blob`).
//!
//! Each large value has chunks of its own, and the command stores a *reference*, which is the list of those
//! chunks. The rest of the command is joined from its chunks. An upload is a hidden record that expires
//! [`LEASE_MS`] after its last chunk, so a front end that fails leaves nothing behind.

use super::blob::{self, CHUNK_BYTES};
use super::strings::next;
use crate::commands::reply::{Reply, refuse};
use crate::commands::state::memory::CHUNK_OVERHEAD;
use crate::commands::state::{Executor, State};
use crate::error::{CommandError, Outcome};
use crate::table::chunks::{PREFIX, UPLOAD};
use quorate_core::base::{Stamp, level};
use quorate_core::limits::{LARGE_VALUE_BYTES_MAX, STAGED_COMMAND_BYTES_MAX};
use quorate_core::machine::Replies;
use quorate_resp::Op;
use quorate_resp::batch::{Args, Command, Frames};
use quorate_resp::blob::{Reference, UploadId, mark_values};
use quorate_resp::named::Name;

/// Changing these numbers needs a new feature level.
pub(crate) const LEASE_MS: u64 = 10_000;
/// The size limit of all unfinished uploads of a group together.
const STAGED_BYTES_MAX: u64 = 1 << 30;
/// The most chunks in one upload. A value that is just longer than a chunk takes two.
const CHUNKS_MAX: usize = 2 * (LARGE_VALUE_BYTES_MAX + STAGED_COMMAND_BYTES_MAX) / CHUNK_BYTES + 1;

/// The key of an upload's record. It includes the submitting node, so that no node can add to the upload of
/// another.
fn key_of(state: &State, id: &[u8]) -> Result<Vec<u8>, CommandError> {
    key_at(state.entry.origin.node.0, id)
}

fn key_at(node: u8, id: &[u8]) -> Result<Vec<u8>, CommandError> {
    let id: &UploadId = id.try_into().map_err(|_| CommandError::Syntax)?;
    Ok([&PREFIX[..], &[UPLOAD, node], id].concat())
}

/// STAGE upload index bytes. A repeated chunk has no effect. A chunk after a gap is refused, and the front
/// end can resend from the gap. Any other error ends the upload.
pub(crate) fn stage(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = key_of(state, next(&mut args)?)?;
    let index = next(&mut args)?.try_into().map(u32::from_le_bytes).map_err(|_| CommandError::Syntax)?;
    let outcome = add_chunk(state, &key, index as usize, next(&mut args)?);
    match outcome {
        Ok(()) => reply.ok(),
        Err(CommandError::UploadLost) => {}
        Err(_) => _ = state.remove(&key),
    }
    outcome
}

fn add_chunk(state: &mut State, key: &[u8], index: usize, bytes: &[u8]) -> Outcome {
    if bytes.is_empty() || CHUNK_BYTES < bytes.len() || CHUNKS_MAX <= index {
        return Err(CommandError::Syntax);
    }
    let mut chunks = state.look_string(key)?.map_or_else(|| Reference::encode([]), <[u8]>::to_vec);
    state.measure(4 * crate::table::work::of_bytes(chunks.len()));
    match Reference::parse(&chunks).map(Reference::count) {
        Some(count) if count == index => {}
        Some(count) if index < count => return Ok(()),
        _ => return Err(CommandError::UploadLost),
    }
    // Allow some uploaded bytes even in a full store, because the command may be one that a full store
    // accepts. The command is not known before `STAGED`.
    let allowance =
        STAGED_COMMAND_BYTES_MAX as u64 + state.table.timers().reserved().unused.min(state.entry.memory_max);
    let is_allowed = level::V4 <= state.level && state.table.blobs().staged_bytes() < allowance;
    let is_full = || match state.entry.eviction.checks_fit {
        true => allowance + state.entry.eviction.bytes < state.table.blobs().staged_bytes(),
        false => state.is_full_by(bytes.len() as u64 + CHUNK_OVERHEAD),
    };
    if state.entry.memory_max != 0 && !is_allowed && is_full() {
        return Err(state.out_of_memory());
    }
    if STAGED_BYTES_MAX < state.table.blobs().staged_bytes() + bytes.len() as u64 {
        return Err(CommandError::TooMuchStaged { limit: STAGED_BYTES_MAX });
    }
    Reference::push(&mut chunks, blob::put_chunk(state, bytes));
    let deadline = Stamp(state.now.0.saturating_add(LEASE_MS).min(i64::MAX as u64));
    state.put_string(state.table.place(key), key, &chunks, deadline);
    Ok(())
}

/// Stages a chunk of a message of a transaction across partitions. A full store accepts it too, because the
/// transaction may have begun in another group.
pub(crate) fn add_to_message(state: &mut State, id: &[u8], index: u32, bytes: &[u8]) -> Outcome {
    let (key, memory_max) = (key_of(state, id)?, std::mem::take(&mut state.entry.memory_max));
    let outcome = add_chunk(state, &key, index as usize, bytes);
    state.entry.memory_max = memory_max;
    outcome
}

/// Ends an upload made by `add_to_message`, and returns its bytes.
pub(crate) fn take_message(state: &mut State, id: &[u8]) -> Option<Vec<u8>> {
    let key = key_of(state, id).ok()?;
    let upload =
        Reference::parse(state.look_string(&key).ok()??).filter(|it| it.len() <= STAGED_COMMAND_BYTES_MAX)?;
    let message = blob::pieces(&state.table, upload.whole())?.concat();
    state.remove(&key);
    Some(message)
}

/// STAGED upload body fingerprint: runs the command and appends its reply, like `execute`.
#[inline(never)]
pub(crate) fn run(state: &mut State, staged: &Command<'_>, replies: Option<&mut Replies>, execute: Executor) {
    state.entry.upload = staged.args().next().and_then(|id| key_of(state, id).ok());
    let outcome = take(state, staged.args()).and_then(|(body, fingerprint)| {
        let mut frames = Frames::new(&body);
        let command = frames.next().and_then(|frame| frame.command_at(state.level));
        let command = command
            .filter(|command| frames.is_clean() && !command.op.is_internal())
            .ok_or(CommandError::Syntax)?;
        if state.is_locked(&command) {
            return Err(CommandError::text(quorate_resp::coordination::STUCK));
        }
        Ok((body, fingerprint))
    });
    match (outcome, replies) {
        (Ok((body, fingerprint)), mut replies) => {
            state.entry.staged = Some(fingerprint);
            for command in Frames::new(&body).filter_map(|frame| frame.command()) {
                if replies.is_some() || !command.op.is_read() {
                    execute(state, &command, replies.as_deref_mut());
                }
            }
            state.entry.staged = None;
        }
        (Err(error), Some(replies)) => refuse(replies, &error),
        (Err(_), None) => {}
    }
    // Remove the upload only now, because its values must count against the memory limit until the command
    // has run.
    if let Some(key) = state.entry.upload.take() {
        state.remove(&key);
    }
}

/// The command that a later `STAGED` is likely to run. The origin of its entry is not known yet, so no result may depend on this.
pub(crate) fn preview(state: &State, mut args: Args<'_>) -> Option<Vec<u8>> {
    let id = args.next()?;
    let upload = (0..=u8::MAX).find_map(|node| state.look_string(&key_at(node, id).ok()?).ok()?)?;
    let upload = Reference::parse(upload)?;
    let parts = resolve(upload, args.next()?, STAGED_COMMAND_BYTES_MAX.min(upload.len())).ok()?;
    Some(blob::pieces(&state.table, Reference::parse(&parts)?.whole())?.concat())
}

/// Assembles the encoded command from its upload, with chunk indices replaced by chunk ids. Also returns the
/// fingerprint of its large values.
fn take(state: &State, mut args: Args<'_>) -> Result<(Vec<u8>, u64), CommandError> {
    let key = key_of(state, next(&mut args)?)?;
    let upload = state.look_string(&key)?.and_then(Reference::parse).ok_or(CommandError::UploadLost)?;
    let parts = resolve(upload, next(&mut args)?, STAGED_COMMAND_BYTES_MAX)?;
    let fingerprint =
        next(&mut args)?.try_into().map(u64::from_le_bytes).map_err(|_| CommandError::Syntax)?;
    let whole = Reference::parse(&parts).unwrap_or_default().whole();
    // Each chunk may be used only once, which holds for all uploads of a correct front end. By repeating
    // chunks, a short entry could stand for a command of any size.
    let unused = if level::V4 <= state.level { upload.len() } else { usize::MAX };
    let mut unused = unused.checked_sub(whole.len).ok_or(CommandError::Syntax)?;
    let mut body = blob::pieces(&state.table, whole).ok_or(CommandError::UploadLost)?.concat();
    let mut values = Vec::new();
    for command in Frames::new(&body).filter_map(|frame| frame.command()) {
        find_references(&command, true, &mut values);
    }
    let start = body.as_ptr().addr();
    let values: Vec<_> = values.iter().map(|value| (value.as_ptr().addr() - start, value.len())).collect();
    for (at, len) in values {
        let resolved = resolve(upload, &body[at..at + len], LARGE_VALUE_BYTES_MAX)?;
        unused = unused
            .checked_sub(Reference::parse(&resolved).map_or(0, Reference::len))
            .ok_or(CommandError::Syntax)?;
        body[at..at + len].copy_from_slice(&resolved);
    }
    Ok((body, fingerprint))
}

/// Collects the values that are references, also inside a `ONCE` and in the commands of a transaction.
fn find_references<'a>(command: &Command<'a>, is_outer: bool, found: &mut Vec<&'a [u8]>) {
    match command.op {
        Op::Once if is_outer => {
            if let Some(name) = command.args().next().and_then(Name::decode) {
                find_references(&command.without_first_argument().as_op(name.op, 0), true, found);
            }
        }
        Op::Exec if is_outer => {
            for step in Frames::new(command.args().nth(1).unwrap_or_default()).filter_map(|s| s.command()) {
                find_references(&step, false, found);
            }
        }
        op => {
            let values = mark_values(op, command.args()).filter(|(_, is_value)| *is_value);
            found.extend(values.map(|(arg, _)| arg).filter(|arg| Reference::parse(arg).is_some()));
        }
    }
}

/// Replaces the indices in a reference with the upload's chunk ids. Every part must be a whole chunk, and all but the last a full one.
fn resolve(upload: Reference<'_>, encoded: &[u8], bytes_max: usize) -> Result<Vec<u8>, CommandError> {
    let indices = Reference::parse(encoded).ok_or(CommandError::Syntax)?;
    let mut resolved = Reference::encode([]);
    for (position, index) in indices.parts().enumerate() {
        let part = upload.part(index.chunk as usize).ok_or(CommandError::UploadLost)?;
        if part.len != index.len || part.len < CHUNK_BYTES && position + 1 < indices.count() {
            return Err(CommandError::Syntax);
        }
        Reference::push(&mut resolved, part);
    }
    let is_valid = resolved.len() == encoded.len() && indices.len() <= bytes_max;
    if is_valid { Ok(resolved) } else { Err(CommandError::Syntax) }
}
