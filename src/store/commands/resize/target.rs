//! The receiving side of a resize: a new group applies the numbered batches (pieces) that the old groups
//! (sources) send. Its log time stands still until every source has ended, so only the sources expire keys
//! and close the training rounds of models.
//!
//! Its progress is kept in hidden records:
//!
//! ```text
//! audit::PREFIX · m              a hash: source u32 -> nothing, or stream u64 · last number u64; `ENDED` after the last piece
//!                                In a restore, the key that verifies the pieces follows until then
//! blob::PREFIX · u · source u32  the staged chunks
//! ```

use super::{CHUNK, DELETE, END, INDEX, JOIN, MERGE, overlapping};
use crate::commands::state::State;
use crate::commands::system::acl::author;
use crate::commands::system::deferred::inherited;
use crate::commands::system::named::records;
use crate::commands::types::blob::{self, CHUNK_BYTES, collect};
use crate::commands::types::carry;
use crate::commands::types::prefetch::Plan;
use crate::commands::{scripts, search};
use crate::error::CommandError;
use crate::routing::IMPORT;
use crate::routing::procedure::batch;
use crate::table::collection::pages;
use crate::table::fields::Fields;
use crate::table::hidden::{is_hidden, is_named};
use crate::table::record::Kind;
use crate::table::{Table, audit, chunks};
use bytes::{Buf, Bytes};
use quorate_catalog::Catalog;
use quorate_catalog::resize::Phase;
use quorate_catalog::restore::Restore;
use quorate_core::base::{Digest, GroupId, Stamp, level};
use quorate_core::crypto::{HybridSignature, Signature, SigningKey, VerifyingKey};
use quorate_resp::batch::{Args, Frame, Frames};
use quorate_resp::blob::{Part, Reference};

const ENDED: &[u8] = b"ended";

/// The key of the hidden record that holds the progress of each source.
fn key() -> Vec<u8> {
    [&audit::PREFIX[..], b"m"].concat()
}

fn sources(state: &State) -> Option<&Fields> {
    state.look_object(&key(), Kind::Audit).ok()?
}

/// Derives `is_importing` and the log time from the hidden records.
pub(crate) fn reload(state: &mut State) {
    state.is_importing = sources(state).is_some();
    if state.is_importing {
        state.now = Stamp::ZERO;
    }
}

/// Lets the group accept pieces, if it is new in this catalog. Call it when the group first learns which key
/// prefixes it owns (its fences).
pub(crate) fn open(state: &mut State, catalog: &Catalog) -> Option<()> {
    let resize =
        catalog.resize().filter(|it| it.phase == Phase::Copying && it.to.contains(&state.group.0))?;
    let new = catalog.whole_of(state.group.0)?;
    let (old, signer) = match &resize.restore {
        Some(restore) => (Restore::source_class(restore.sources, &new), &restore.key.0[..]),
        None => (catalog.whole_of(resize.from.start)?, &[][..]),
    };
    for source in overlapping(&new, state.group, &old) {
        state.put_object_field(&key(), Kind::Audit, &source.0.to_le_bytes(), signer);
    }
    reload(state);
    Some(())
}

fn signed_bytes(group: GroupId, header: &[u8], body: &[u8]) -> Vec<u8> {
    [&b"quorate v1 restored piece"[..], &group.0.to_le_bytes(), header, &Digest::of(body).0].concat()
}

/// Adds the signature to a piece of a restore.
pub(super) fn sign(group: GroupId, piece: &[u8], key: &SigningKey) -> Bytes {
    let mut args = Frames::new(piece).next().expect("a restore chunk is a frame").args();
    let (header, body) = args.next().zip(args.next()).expect("a restore chunk has a header and a body");
    batch(IMPORT, &[header, body, &key.sign(&signed_bytes(group, header, body)).0])
}

/// Builds an empty piece from no source, which asks whether a restore is complete. A group replies `+OK` only
/// once all its sources have ended.
pub fn probe() -> Bytes {
    batch(IMPORT, &[&[0; 20], &[], &Signature::NONE.0])
}

/// Applies a piece, unless it has been applied before. Returns false if an earlier piece is missing. Fails if
/// the piece lacks the signature that a restore needs, or belongs to another stream than the source's earlier
/// pieces.
pub(crate) fn import(state: &mut State, mut args: Args<'_>) -> Result<bool, CommandError> {
    let signature = args.clone().nth(2).filter(|_| level::V6 <= state.level);
    // Any node may pass a signed piece on, because it cannot change it.
    if signature.is_none() {
        author::admit_copy(state)?;
    }
    let (header, body) =
        args.next().filter(|header| header.len() == 20).zip(args.next()).ok_or(CommandError::Syntax)?;
    let (source, position) = header.split_at(4);
    let other_stream_error = || CommandError::text("ERR another node has begun to copy this group");
    let known = match sources(state).map(|all| all.get(state.table.field_mark(source), source)) {
        None if 0 < state.routing.version => return Ok(true),
        Some(Some(ENDED)) => return Ok(true),
        known => known.flatten().ok_or_else(other_stream_error)?,
    };
    let (known, signer) = known.split_last_chunk().map_or((known, None), |(rest, key)| (rest, Some(*key)));
    let is_signed_by = |key: [u8; 32]| {
        let signature =
            signature.and_then(|bytes| bytes.try_into().ok()).map(Signature).map(HybridSignature::from);
        signature.is_some_and(|it| it.is_by(VerifyingKey(key), &signed_bytes(state.group, header, body)))
    };
    if !signer.map_or(signature.is_none(), is_signed_by) {
        return Err(CommandError::text("ERR the piece is not from the command that fills this group"));
    }
    let last = match known {
        [] => 0,
        _ if known.len() == 16 && known[..8] == position[..8] => (&known[8..]).get_u64_le(),
        _ => return Err(other_stream_error()),
    };
    let number = (&position[8..]).get_u64_le();
    if number != last + 1 {
        return Ok(number <= last);
    }
    state.put_object_field(
        &key(),
        Kind::Audit,
        source,
        &[position, signer.as_slice().as_flattened()].concat(),
    );
    if state.entry.access.is_guarded && signer.is_none() {
        state
            .local
            .imported
            .entry((&source[..]).get_u32_le())
            .or_default()
            .add_numbered(number, header, body);
    }
    apply_piece(state, source, body).map(|()| true)
}

/// Applies the operations of a piece, and ends the import once every source has ended. Chunks that no
/// operation has used yet stay staged for the next piece.
fn apply_piece(state: &mut State, source: &[u8], body: &[u8]) -> Result<(), CommandError> {
    let upload = upload_key(source);
    let mut staged =
        Vec::from_iter(state.look_string(&upload)?.and_then(Reference::parse).unwrap_or_default().parts());
    search::begin_entry(state, body);
    for operation in Frames::new(body) {
        match operation.opcode {
            JOIN => {
                let whole = join(state, &operation, &mut staged).unwrap_or_default();
                Frames::new(&whole).for_each(|inner| _ = apply(state, &inner, &mut staged));
            }
            END => state.put_object_field(&key(), Kind::Audit, source, ENDED),
            _ => _ = apply(state, &operation, &mut staged),
        }
    }
    match staged.is_empty() {
        true => _ = state.remove(&upload),
        false => {
            state.put_string(state.table.place(&upload), &upload, &Reference::encode(staged), Stamp::ZERO)
        }
    }
    if sources(state).is_some_and(|all| all.items().iter().all(|source| source.value() == ENDED)) {
        if sources(state).is_some_and(|all| 1 < all.len()) {
            records::end_merge(state);
        }
        state.remove(&key());
        reload(state);
    }
    if state.local.search.is_charged {
        state.local.search.charge_changes(&mut state.table);
    }
    pages::step(&mut state.table);
    // No client reads from this group yet, so replaced values need not be kept for readers.
    state.table.blobs_mut().forget_released(usize::MAX);
    collect::step(state);
    Ok(())
}

fn upload_key(source: &[u8]) -> Vec<u8> {
    [&chunks::PREFIX[..], &[chunks::UPLOAD], source].concat()
}

/// Adds to `plan` the values on disk that importing a piece will read.
pub(crate) fn prefetch(plan: &mut Plan<'_>, table: &Table, piece: &[u8]) {
    let mut args = Frames::new(piece).take(1).flat_map(|frame| frame.args());
    let (header, operations) = args.next().zip(args.next()).unwrap_or_default();
    plan.add_piece(operations, joined_parts(table, header, operations).unwrap_or_default());
}

/// The chunks of earlier pieces that a piece may read.
fn joined_parts(table: &Table, header: &[u8], body: &[u8]) -> Option<Vec<Part>> {
    let count = Frames::new(body).find(|it| it.opcode == JOIN)?.args().next()?.try_get_u32_le().ok()?;
    let upload = upload_key(header.get(..4)?);
    let staged = chunks::reference_in(table.peek(table.place(&upload), &upload)?)?;
    Some(staged.parts().skip(staged.count().saturating_sub(count as usize)).collect())
}

/// Removes the last staged chunks that a `JOIN` names, and returns their bytes, which encode one large
/// operation.
fn join(state: &State, operation: &Frame<'_>, staged: &mut Vec<Part>) -> Option<Vec<u8>> {
    let first = staged.len().checked_sub(operation.args().next()?.try_get_u32_le().ok()? as usize)?;
    Some(
        staged
            .drain(first..)
            .map(|part| crate::commands::views::blob::read(&state.table, part))
            .collect::<Option<Vec<_>>>()?
            .concat(),
    )
}

fn apply(state: &mut State, operation: &Frame<'_>, staged: &mut Vec<Part>) -> Option<()> {
    let mut args = operation.args();
    let first = args.next()?;
    match operation.opcode {
        DELETE if !is_hidden(first) => _ = state.remove(first),
        CHUNK if (1..=CHUNK_BYTES).contains(&first.len()) => staged.push(blob::put_chunk(state, first)),
        INDEX => search::replace_definition(state, first, args.next()?),
        MERGE => {
            let (deadline, name, value) =
                (Stamp(args.next()?.try_get_u64_le().ok()?), args.next()?, args.next()?);
            match is_named(first) {
                true => records::merge(state, (first, deadline), name, value),
                false if inherited::merge(state, first, name, value) => {}
                false => scripts::merge_cached(state, name, value),
            }
        }
        _ => _ = carry::import_key(state, operation, staged),
    }
    Some(())
}
