//! [`Scan`]: moves through the stored text of a JSON document without parsing it. This relies on the text being compact, and on each name having only one spelling.
//!
//! It skips the text in chunks by their summaries (`table::chunks::summaries`). Its results and its work are
//! the same with or without them.

use crate::commands::views::blob::{Value, read};
use crate::table::Table;
use crate::table::chunks::summaries::{
    BLOCK_BYTES, Blocks, ChunkSummary, Lexer, Names, Summary, closing_quote,
};
use quorate_resp::blob::Part;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::cell::Cell;
use std::ops::Range;

/// Reading this many bytes is one unit of work.
const READ_BYTES_PER_WORK: usize = 4;
/// Each label that a scan looks for adds this share to the work of reading.
const LABELS_PER_READ: usize = 4;
/// The work of skipping a chunk, and the further work for each label.
const CHUNK_WORK: usize = 4;
/// A replica may have to summarize the text that it skips. That is rare, so it counts little, but it must
/// count to bound the time of a log entry.
const SKIPPED_BYTES_PER_WORK: usize = 256;

/// A member's name in quotes, followed by a colon.
pub(crate) type Label = Vec<u8>;

pub(crate) fn label(name: &str) -> Label {
    let mut label = Vec::with_capacity(name.len() + 3);
    serde_json::to_writer(&mut label, name).expect("writing a string to memory cannot fail");
    label.push(b':');
    label
}

/// A stretch of a document's text: the part of a chunk, or bytes that are in no chunk.
#[derive(Clone, Copy)]
pub(crate) enum Piece<B> {
    Stored(Part),
    Bytes(B),
}

impl<B: AsRef<[u8]>> Piece<B> {
    pub fn len(&self) -> usize {
        match self {
            Piece::Stored(part) => part.len,
            Piece::Bytes(bytes) => bytes.as_ref().len(),
        }
    }
    pub fn part(&self) -> Option<Part> {
        if let Piece::Stored(part) = self { Some(*part) } else { None }
    }
    pub fn borrowed(&self) -> Piece<&[u8]> {
        match self {
            Piece::Stored(part) => Piece::Stored(*part),
            Piece::Bytes(bytes) => Piece::Bytes(bytes.as_ref()),
        }
    }
}

/// A piece, after its position in the text.
type Placed<'a> = (usize, Piece<&'a [u8]>);

/// Positions count from the start of the stored text, which is its square bracket.
pub(crate) struct Scan<'a> {
    table: &'a Table,
    pieces: SmallVec<[Placed<'a>; 1]>,
    len: usize,
    /// The position and the bytes of the piece that was read last.
    current: Cell<(usize, &'a [u8])>,
    /// Says whether a part may be read. One that may not counts as missing.
    gate: Option<&'a dyn Fn(Part) -> bool>,
    /// Whether a part was missing. Nothing more is read then.
    is_lost: Cell<bool>,
    work: usize,
    furthest: usize,
}

/// The state of one `Scan::pass`.
struct Pass<'l> {
    lexer: Lexer,
    depth: i32,
    commas: usize,
    count: usize,
    labels: &'l [Label],
    /// The marks of `labels`, once a summary has needed them.
    marks: SmallVec<[u32; 4]>,
}

impl Pass<'_> {
    /// Skips the summarized text, unless the pass may end in it.
    #[inline]
    fn skips(&mut self, summary: &Summary, may_have_label: bool) -> bool {
        let lowest = self.depth + i32::from(summary.lowest_depth);
        let commas = if lowest == 0 { usize::from(summary.commas) } else { 0 };
        if lowest < 0 || self.count <= self.commas + commas || (0 < commas && may_have_label) {
            return false;
        }
        self.lexer = summary.end;
        self.depth += i32::from(summary.end_depth);
        self.commas += commas;
        true
    }
}

impl<'a> Scan<'a> {
    pub fn new(table: &'a Table, pieces: impl Iterator<Item = Piece<&'a [u8]>>) -> Scan<'a> {
        let mut len = 0;
        let place = |piece: Piece<&'a [u8]>| {
            len += piece.len();
            (len - piece.len(), piece)
        };
        let pieces = pieces.map(place).collect();
        Scan {
            table,
            pieces,
            len,
            current: Cell::default(),
            gate: None,
            is_lost: Cell::new(false),
            work: 0,
            furthest: 0,
        }
    }
    pub fn of(table: &'a Table, text: Value<'a>) -> Scan<'a> {
        match text {
            Value::Inline(bytes) => Scan::new(table, std::iter::once(Piece::Bytes(bytes))),
            Value::Large(reference) => Scan::new(table, reference.parts().map(Piece::Stored)),
        }
    }
    pub fn gated(self, gate: &'a dyn Fn(Part) -> bool) -> Scan<'a> {
        Scan { gate: Some(gate), ..self }
    }

    pub fn len(&self) -> usize {
        self.len
    }
    /// The work of the passes so far, in the unit of `commands::work`.
    pub fn work(&self) -> usize {
        self.work + self.furthest / SKIPPED_BYTES_PER_WORK
    }

    /// The pieces from the one that has the byte `at` on, each with its position.
    pub fn pieces_from(&self, at: usize) -> &[Placed<'a>] {
        &self.pieces[self.pieces.partition_point(|(start, piece)| start + piece.len() <= at)..]
    }

    /// The text from `at` to the end of its piece. It is empty only at the end, or if a chunk is missing.
    #[inline]
    pub fn rest(&self, at: usize) -> &'a [u8] {
        let (start, bytes) = self.current.get();
        match bytes.get(at.wrapping_sub(start)..) {
            Some(rest @ [_, ..]) => rest,
            _ => self.rest_of_other(at),
        }
    }
    fn rest_of_other(&self, at: usize) -> &'a [u8] {
        let Some(&(start, piece)) = self.pieces_from(at).first() else { return &[] };
        let bytes = match piece {
            Piece::Stored(part) if self.is_lost.get() || self.gate.is_some_and(|gate| !gate(part)) => &[],
            Piece::Stored(part) => read(self.table, part).unwrap_or_default(),
            Piece::Bytes(bytes) => bytes,
        };
        self.is_lost.update(|is_lost| is_lost || bytes.is_empty());
        self.current.set((start, bytes));
        bytes.get(at - start..).unwrap_or_default()
    }
    pub fn byte(&self, at: usize) -> Option<u8> {
        self.rest(at).first().copied()
    }
    /// Appends a range of the text to `out`.
    pub fn copy(&self, out: &mut Vec<u8>, mut range: Range<usize>) {
        while !range.is_empty()
            && let rest @ [_, ..] = self.rest(range.start)
        {
            let len = rest.len().min(range.len());
            out.extend_from_slice(&rest[..len]);
            range.start += len;
        }
    }
    pub fn slice(&self, range: Range<usize>) -> Cow<'a, [u8]> {
        if range.is_empty() {
            return Cow::default();
        }
        self.rest(range.start).get(..range.len()).map(Cow::Borrowed).unwrap_or_else(|| {
            let mut bytes = Vec::with_capacity(range.len());
            self.copy(&mut bytes, range);
            bytes.into()
        })
    }

    /// The index of the label that the text has at `at`.
    #[inline]
    pub fn label_at(&self, at: usize, labels: &[Label]) -> Option<usize> {
        labels.iter().position(|label| self.has_at(at, label))
    }
    #[inline]
    fn has_at(&self, mut at: usize, mut expected: &[u8]) -> bool {
        loop {
            let rest = self.rest(at);
            // Labels begin with a quote, and most differ in the byte after it.
            if expected.len() <= rest.len() {
                return rest.get(1).zip(expected.get(1)).is_none_or(|(a, b)| a == b)
                    && rest.starts_with(expected);
            }
            let Some(left) = expected.strip_prefix(rest).filter(|_| !rest.is_empty()) else { return false };
            (at, expected) = (at + rest.len(), left);
        }
    }

    /// The position after the string that begins at `at`.
    pub fn string_end(&self, mut at: usize) -> Option<usize> {
        at += 1;
        while let rest @ [_, ..] = self.rest(at) {
            match closing_quote(rest) {
                Ok(quote) => return Some(at + quote + 1),
                Err(read) => at += read,
            }
        }
        None
    }

    /// Skips items of an array or object, from the one at `from` on. It stops after `count` of them, before a
    /// later member with one of the `labels`, or at the end. Returns the position of the comma or the bracket
    /// at which it has stopped, and the number of commas up to and including that position.
    pub fn pass(&mut self, from: usize, count: usize, labels: &[Label]) -> Option<(usize, usize)> {
        let mut pass =
            Pass { lexer: Lexer::Outside, depth: 0, commas: 0, count, labels, marks: SmallVec::new() };
        let (mut chunks, mut unsummarized) = (0, 0);
        let end =
            self.pieces_from(from).iter().take_while(|_| !self.is_lost.get()).find_map(|&(start, piece)| {
                let (from, end) = (from.max(start), start + piece.len());
                let Piece::Stored(part) = piece else {
                    let stop = self.read(&mut pass, from..end);
                    unsummarized += stop.unwrap_or(end) - from;
                    return stop;
                };
                chunks += 1;
                self.pass_chunk(&mut pass, (start, part), from - start)
            });
        let end = end.filter(|_| !self.is_lost.get())?;
        let read = (end - from).min(unsummarized + 2 * BLOCK_BYTES) / READ_BYTES_PER_WORK;
        self.work += read + read * labels.len() / LABELS_PER_READ + CHUNK_WORK * chunks * (1 + labels.len());
        self.furthest = self.furthest.max(end);
        Some((end, pass.commas))
    }

    /// Continues a pass over a range within one piece, byte by byte. Returns where the pass stops.
    fn read(&self, pass: &mut Pass<'_>, range: Range<usize>) -> Option<usize> {
        let Pass { lexer, depth, commas, count, labels, .. } = pass;
        let stop = lexer.find(self.rest(range.start).get(..range.len())?, |at, byte| match byte {
            b',' if *depth == 0 => {
                *commas += 1;
                commas == count || self.label_at(range.start + at + 1, labels).is_some()
            }
            b',' => false,
            _ => {
                *depth += if matches!(byte, b'[' | b'{') { 1 } else { -1 };
                *depth < 0
            }
        });
        stop.map(|at| range.start + at)
    }

    /// Continues a pass at `offset` within the part that begins at `start`. Returns where the pass stops.
    fn pass_chunk(&self, pass: &mut Pass<'_>, (start, part): (usize, Part), offset: usize) -> Option<usize> {
        let boundary = |block: usize| start + part.len.min(block * BLOCK_BYTES);
        let first = offset.div_ceil(BLOCK_BYTES);
        if start + offset < boundary(first)
            && let Some(stop) = self.read(pass, start + offset..boundary(first))
        {
            return Some(stop);
        }
        if part.len <= first * BLOCK_BYTES || self.is_lost.get() {
            return None;
        }
        let needs_names = |summary: &ChunkSummary| {
            let is_deeper = |all: &Summary| 0 < pass.depth + i32::from(all.lowest_depth);
            !pass.labels.is_empty() && !summary.all_from(first).is_some_and(is_deeper)
        };
        let text = || Some(self.rest(start)).filter(|text| text.len() == part.len);
        let mut summaries = self.table.blobs().summaries.borrow_mut();
        let summary = summaries.of(self.table, part, (first, pass.lexer), needs_names, text)?;
        let names = summary.names().filter(|_| needs_names(summary));
        let labelled = names.map_or(0, |names| self.blocks_with_labels(pass, start, names));
        if summary.all_from(first).is_some_and(|all| pass.skips(all, labelled != 0)) {
            return None;
        }
        (first..).zip(summary.blocks_from(first)).find_map(|(block, summary)| {
            let is_skipped = pass.skips(summary, labelled >> block & 1 == 1);
            if is_skipped { None } else { self.read(pass, boundary(block)..boundary(block + 1)) }
        })
    }

    /// The blocks of the chunk at `start` in which a label of the pass may stop it.
    fn blocks_with_labels(&self, pass: &mut Pass<'_>, start: usize, names: &Names) -> Blocks {
        if pass.marks.is_empty() {
            pass.marks.extend(pass.labels.iter().map(|label| self.table.field_mark(label)));
        }
        let cut = names.cut.filter(|comma| self.label_at(start + comma + 1, pass.labels).is_some());
        let cut = cut.map_or(0, |comma| 1 << (comma / BLOCK_BYTES));
        pass.marks.iter().fold(cut, |blocks, mark| blocks | names.blocks_with(*mark))
    }
}
