//! `BITOP`. A large result is made one chunk at a time, so no source has to fit in memory.

use super::{BYTES_PER_WORK, string};
use crate::commands::reply::Reply;
use crate::commands::state::State;
use crate::commands::state::builder::Builder;
use crate::commands::types::blob::{self, CHUNK_BYTES};
use crate::commands::types::collection::args::is;
use crate::commands::types::strings::next;
use crate::commands::views::blob::Value;
use crate::commands::work;
use crate::error::{CommandError, Outcome};
use crate::table::work::{LOOKUP, of_bytes};
use quorate_core::base::Stamp;
use quorate_core::limits::BULK_BYTES_MAX;
use quorate_resp::batch::Args;
use quorate_resp::blob::{Reference, is_reference};
use quorate_resp::events::Class;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other has.
    Diff,
    /// The bits of the other sources that the first lacks.
    Diff1,
    /// The bits of the first source that another has too.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

const OPERATIONS: [(&str, Operation); 8] = [
    ("AND", Operation::And),
    ("OR", Operation::Or),
    ("XOR", Operation::Xor),
    ("NOT", Operation::Not),
    ("DIFF", Operation::Diff),
    ("DIFF1", Operation::Diff1),
    ("ANDOR", Operation::AndOr),
    ("ONE", Operation::One),
];

impl Operation {
    fn parse(text: &[u8], sources: usize) -> Result<Operation, CommandError> {
        use Operation::*;
        match OPERATIONS.into_iter().find(|(name, _)| is(text, name)).ok_or(CommandError::Syntax)? {
            (_, Not) if sources != 1 => {
                Err(CommandError::text("ERR BITOP NOT must be called with a single source key."))
            }
            (name, Diff | Diff1 | AndOr) if sources < 2 => Err(CommandError::text(format!(
                "ERR BITOP {name} must be called with at least two source keys."
            ))),
            (_, operation) => Ok(operation),
        }
    }

    /// Fills `block` with the result's bytes from `start` on.
    fn fill(self, state: &mut State, first: &[u8], others: Args<'_>, start: usize, block: &mut [u8]) {
        use Operation::*;
        // The bits that several sources have.
        let mut repeated = vec![0; if self == One { block.len() } else { 0 }];
        if matches!(self, And | Or | Xor | One) {
            fold(state, first, start, block, |_, byte| byte);
        } else if self != Not {
            block.fill(0);
        }
        for key in others {
            match self {
                And => fold(state, key, start, block, |all, byte| all & byte),
                Xor => fold(state, key, start, block, |odd, byte| odd ^ byte),
                One => {
                    let mut both = block.to_vec();
                    fold(state, key, start, &mut both, |any, byte| any & byte);
                    combine(&mut repeated, &both, |repeated, both| repeated | both);
                    fold(state, key, start, block, |any, byte| any | byte);
                }
                _ => fold(state, key, start, block, |any, byte| any | byte),
            }
        }
        match self {
            And | Or | Xor => {}
            Not => fold(state, first, start, block, |_, byte| !byte),
            Diff => fold(state, first, start, block, |any, byte| byte & !any),
            Diff1 => fold(state, first, start, block, |any, byte| !byte & any),
            AndOr => fold(state, first, start, block, |any, byte| byte & any),
            One => combine(block, &repeated, |any, repeated| any & !repeated),
        }
    }
}

#[inline(always)]
fn combine(block: &mut [u8], bytes: &[u8], operation: impl Fn(u8, u8) -> u8) {
    pulp::Arch::new().dispatch(
        #[inline(always)]
        || block.iter_mut().zip(bytes).for_each(|(own, byte)| *own = operation(*own, *byte)),
    )
}

/// Combines `block` with the bytes of the string at `key` from `start` on. Zeros follow the string's end.
fn fold(state: &mut State, key: &[u8], start: usize, block: &mut [u8], operation: impl Fn(u8, u8) -> u8) {
    let mut done = 0;
    blob::visit(state, key, start..start + block.len(), |piece| {
        combine(&mut block[done..], piece, &operation);
        done += piece.len();
        true
    });
    block[done..].iter_mut().for_each(|own| *own = operation(*own, 0));
}

/// The reference at `key`, if a large result of `len` bytes can overwrite its chunks because no reader knows them.
fn reusable(state: &State, key: &[u8], len: usize) -> Option<Vec<u8>> {
    let Ok(Value::Large(old)) = string(state, key) else { return None };
    let (edits, blobs) = (&state.entry.edits, state.table.blobs());
    let is_free = |id| edits.owns(id) && edits.origin(id).is_none() && !blobs.is_shared(id);
    let fits = BULK_BYTES_MAX < len && old.len() == len && old.parts().all(|part| is_free(part.chunk));
    fits.then(|| Reference::encode(old.parts()))
}

/// BITOP operation destination key...
pub(super) fn run(state: &mut State, mut args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (name, destination) = (next(&mut args)?, next(&mut args)?);
    let operation = Operation::parse(name, args.clone().count())?;
    let len = args.clone().try_fold(0, |len, key| string(state, key).map(|value| value.len().max(len)))?;
    let blocks = len.div_ceil(CHUNK_BYTES) as u64;
    let of_source =
        |key: &[u8]| (len / BYTES_PER_WORK) as u64 + blocks * (LOOKUP + blocks + of_bytes(key.len()));
    let work = args.clone().map(of_source).sum::<u64>() + of_bytes(len);
    work::charge_command(state, work, "combine fewer keys at once")?;
    state.admit_growth(len.saturating_sub(string(state, destination).map_or(0, |old| old.len())) as u64)?;
    reply.count(len);
    if len == 0 {
        state.remove_and_notify(destination);
        return Ok(());
    }
    let (first, is_large) = (next(&mut args)?, BULK_BYTES_MAX < len);
    let (place, reused) = (state.settle_place(destination), reusable(state, destination, len));
    let (mut result, mut large) =
        (Vec::with_capacity(if is_large { CHUNK_BYTES } else { len }), Builder::default());
    for start in (0..len).step_by(CHUNK_BYTES) {
        let done = if is_large { 0 } else { start };
        result.resize(done + CHUNK_BYTES.min(len - start), 0);
        operation.fill(state, first, args.clone(), start, &mut result[done..]);
        if is_large {
            match reused {
                Some(_) => blob::patch(state, (place, destination), start, &result),
                None => large.push(state, &result),
            }
            state.table.relieve();
        }
    }
    if let Some(reference) = reused {
        result = reference;
    } else if is_large || is_reference(&result) {
        large.push(state, if is_large { &[] } else { &result });
        large.parts.iter().take(1).for_each(|part| state.entry.edits.note_new(part.chunk));
        result = large.finish(state);
    }
    state.put_string(place, destination, &result, Stamp::ZERO);
    state.notify(Class::String, "set", destination);
    Ok(())
}
