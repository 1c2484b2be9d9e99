//! [`Revision`]: the new text of a JSON document, before it is stored. It shares the chunks that a command leaves unchanged.
//!
//! A stored text begins with full chunks. An edit cuts the chunk that it hits, so that the next edit of the
//! same place copies little. Neighbouring pieces are joined again if they are short together, which bounds the
//! length of the reference. Changing how the text is cut needs a new feature level.

use super::{Cost, DOCUMENT_BYTES_MAX, FIELD, Json, stored};
use crate::commands::state::State;
use crate::commands::state::builder::Builder;
use crate::commands::types::blob::{self, CHUNK_BYTES};
use crate::commands::views::blob::Value;
use crate::commands::views::json::scan::{Piece, Scan};
use crate::commands::views::json::value::{Style, Text};
use crate::error::CommandError;
use crate::table::Table;
use crate::table::record::Kind;
use quorate_resp::blob::{Part, Reference};
use std::ops::Range;

/// A cut leaves this many bytes on either side of an edit in the same piece.
const MARGIN_BYTES: usize = 128;

/// The size up to which pieces are joined. A command takes time for each piece of the text, and for each byte
/// of the piece that it changes, so the best size grows with the square root of the text's length.
fn piece_bytes(len: usize) -> usize {
    (64 * len).isqrt().next_multiple_of(1024)
}

pub(crate) enum Revision {
    Whole(Vec<u8>),
    /// Invariant: no piece is empty or longer than a chunk. The stored ones are in the order of the old text.
    Pieces(Vec<Piece<Vec<u8>>>),
}

/// Serialises the document in its stored form, which is enclosed in `[` and `]`. The text is cut short if it
/// exceeds the size limit.
pub(super) fn bracketed(document: &Json) -> Text<'static> {
    let mut text = Text::new(Style::default(), DOCUMENT_BYTES_MAX + 2);
    text.array([document]);
    text
}

impl Revision {
    /// The text of a document, or of an excerpt from the document that `key` holds.
    pub(super) fn of(
        state: &State,
        key: &[u8],
        document: Json,
        cost: &mut Cost,
    ) -> Result<Revision, CommandError> {
        let text = bracketed(&document);
        drop(document);
        if text.unread.is_empty() {
            return Ok(Revision::Whole(text.bytes));
        }
        let stored = stored(state, key)?.ok_or_else(super::no_key)?;
        let old = Scan::of(&state.table, stored);
        let len = stretches(&text, old.len()).map(|(new, kept)| new.len() + kept.len()).sum();
        let revision = match stored {
            Value::Large(_) if CHUNK_BYTES <= len => Cutter::cut(&state.table, &old, &text, len),
            _ => {
                let mut whole = Vec::with_capacity(len);
                for (new, kept) in stretches(&text, old.len()) {
                    whole.extend_from_slice(new);
                    old.copy(&mut whole, kept);
                }
                Revision::Whole(whole)
            }
        };
        cost.add_revision(revision.new_bytes(), revision.pieces().count());
        Ok(revision)
    }

    pub fn pieces(&self) -> impl Iterator<Item = Piece<&[u8]>> {
        let (whole, pieces) = match self {
            Revision::Whole(text) => (Some(Piece::Bytes(&text[..])), &[][..]),
            Revision::Pieces(pieces) => (None, &pieces[..]),
        };
        whole.into_iter().chain(pieces.iter().map(Piece::borrowed))
    }
    pub fn len(&self) -> usize {
        self.pieces().map(|piece| piece.len()).sum()
    }
    /// The bytes that are not stored yet.
    pub(super) fn new_bytes(&self) -> usize {
        self.pieces().filter(|piece| piece.part().is_none()).map(|piece| piece.len()).sum()
    }
    /// The parts of the old text that this one lacks.
    pub(super) fn dropped_from(&self, old: Reference<'_>) -> impl Iterator<Item = Part> {
        let mut kept = self.pieces().filter_map(|piece| piece.part()).peekable();
        old.parts().filter(move |part| kept.next_if_eq(part).is_none())
    }

    pub(super) fn store(self, state: &mut State, key: &[u8]) {
        let pieces = match self {
            Revision::Whole(text) => return put_text(state, key, &text),
            Revision::Pieces(pieces) => pieces,
        };
        let reference = Reference::encode(pieces.into_iter().map(|piece| match piece {
            Piece::Stored(part) => part,
            Piece::Bytes(bytes) => blob::put_chunk(state, &bytes),
        }));
        state.put_object_field(key, Kind::Json, FIELD, &reference);
    }
}

/// Stores a text in the form that `bracketed` returns.
pub(crate) fn put_text(state: &mut State, key: &[u8], text: &[u8]) {
    if text.len() < CHUNK_BYTES {
        return state.put_object_field(key, Kind::Json, FIELD, text);
    }
    let mut builder = Builder::default();
    builder.push(state, text);
    let value = builder.finish(state);
    state.put_object_field(key, Kind::Json, FIELD, &value);
}

/// Divides the text of an excerpt into pairs of written bytes and the range of the old text that follows them.
/// The last range reaches the end of the old text, and is empty unless it is an open gap.
fn stretches<'t>(text: &'t Text<'_>, old_len: usize) -> impl Iterator<Item = (&'t [u8], Range<usize>)> {
    let mut from = Some(0);
    text.unread.iter().cloned().chain([(text.bytes.len(), old_len..old_len)]).map_while(move |(to, kept)| {
        let written = &text.bytes[from?..to];
        from = (kept.end < old_len).then_some(to);
        Some((written, kept))
    })
}

/// Narrows the replacement of a range by `new` to the bytes that differ.
fn narrow<'n>(old: &Scan<'_>, mut range: Range<usize>, mut new: &'n [u8]) -> (Range<usize>, &'n [u8]) {
    let head = old.slice(range.start..range.end.min(range.start + new.len()));
    let same = head.iter().zip(new).take_while(|(a, b)| a == b).count();
    (range.start, new) = (range.start + same, &new[same..]);
    let tail = old.slice(range.end - range.len().min(new.len())..range.end);
    let same = tail.iter().rev().zip(new.iter().rev()).take_while(|(a, b)| a == b).count();
    (range.start..range.end - same, &new[..new.len() - same])
}

/// Builds the pieces of a text in chunks from left to right.
struct Cutter<'a, 's> {
    table: &'a Table,
    old: &'a Scan<'s>,
    piece_bytes: usize,
    /// Invariant: two neighbours together exceed `piece_bytes`.
    pieces: Vec<Piece<Vec<u8>>>,
    /// The bytes after `pieces`.
    tail: Vec<u8>,
}

impl Cutter<'_, '_> {
    fn cut(table: &Table, old: &Scan<'_>, text: &Text<'_>, len: usize) -> Revision {
        let pieces = Vec::with_capacity(old.pieces_from(0).len() + 4);
        let mut cutter = Cutter { table, old, piece_bytes: piece_bytes(len), pieces, tail: Vec::new() };
        let (mut unchanged_from, mut from) = (0, 0);
        for (written, kept) in stretches(text, old.len()) {
            let (replaced, new) = narrow(old, from..kept.start, written);
            if !replaced.is_empty() || !new.is_empty() {
                cutter.keep(unchanged_from..replaced.start);
                cutter.tail.extend_from_slice(new);
                unchanged_from = replaced.end;
            }
            from = kept.end;
        }
        cutter.keep(unchanged_from..old.len());
        cutter.flush();
        Revision::Pieces(cutter.pieces)
    }

    /// Appends a range of the old text.
    fn keep(&mut self, range: Range<usize>) {
        for (start, piece) in self.old.pieces_from(range.start).iter().take_while(|it| it.0 < range.end) {
            let (from, to) = (range.start.max(*start), range.end.min(start + piece.len()));
            let (follows_edit, precedes_edit) = (*start < from, to < start + piece.len());
            if !follows_edit {
                self.flush();
            }
            if let (Some(part), false, false) = (piece.part(), follows_edit, precedes_edit) {
                self.push(Piece::Stored(part));
                continue;
            }
            let mut bytes = &*self.old.slice(from..to);
            // The piece beyond the margin is too long to be joined with the edit, and short enough to be cut
            // cheaply if later edits move on into it.
            if self.piece_bytes < piece.len() {
                for len in [MARGIN_BYTES, self.piece_bytes].into_iter().filter(|_| follows_edit) {
                    self.cut_after(&mut bytes, len);
                }
                for left in [MARGIN_BYTES + self.piece_bytes, MARGIN_BYTES] {
                    if let Some(len @ 1..) = bytes.len().checked_sub(left).filter(|_| precedes_edit) {
                        self.cut_after(&mut bytes, len);
                    }
                }
            }
            self.tail.extend_from_slice(bytes);
            if !precedes_edit {
                self.flush();
            }
        }
    }

    /// Ends the current piece after `len` of the `bytes`, if there are so many.
    fn cut_after(&mut self, bytes: &mut &[u8], len: usize) {
        if let Some(head) = bytes.split_off(..len) {
            self.tail.extend_from_slice(head);
            self.flush();
        }
    }

    fn flush(&mut self) {
        match self.tail.len() {
            0 => {}
            1..=CHUNK_BYTES => {
                let tail = std::mem::take(&mut self.tail);
                self.push(Piece::Bytes(tail));
            }
            _ => std::mem::take(&mut self.tail)
                .chunks(CHUNK_BYTES)
                .for_each(|it| self.push(Piece::Bytes(it.into()))),
        }
    }

    fn push(&mut self, piece: Piece<Vec<u8>>) {
        let bytes = |piece| match piece {
            Piece::Stored(part) => blob::copy(self.table, part),
            Piece::Bytes(bytes) => bytes,
        };
        let piece = match self.pieces.pop_if(|last| last.len() + piece.len() <= self.piece_bytes) {
            Some(last) => {
                let mut joined = bytes(last);
                joined.extend(bytes(piece));
                Piece::Bytes(joined)
            }
            None => piece,
        };
        self.pieces.push(piece);
    }
}
