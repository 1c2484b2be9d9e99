//! Finds the value at a path of names and indexes in the stored text of a JSON document, without parsing it.
//! This relies on the text being compact, and on each name having only one spelling.
//!
//! The chunks of a large text are divided into *blocks*. A cached *summary* of a block's brackets and commas
//! lets later scans skip the block without reading it.

use crate::commands::views::blob::Value;
use crate::commands::views::json::path::{Segment, Selector};
use crate::commands::views::json::value::Json;
use crate::table::Table;
use crate::table::chunks::summaries::{BlockSummaries, BlockSummary, Lexer};
use std::ops::Range;

const BLOCK_BYTES: usize = 2048;

/// The place that a path leads to. Positions count from the start of the stored text.
pub(super) enum Target {
    /// An existing value. `item` is where its element or member begins, including a member's name.
    Value { item: usize, value: Range<usize>, children: usize },
    /// Only the last name is missing. Its object closes at `end`. `label` is the name in quotes, followed by
    /// a colon.
    NewMember { end: usize, label: String },
}

/// A scanner over the chunks of a stored text.
pub(super) struct Scan<'a> {
    /// For each chunk, its position in the text, its id if it is stored separately, and its bytes.
    pieces: Vec<(usize, Option<u64>, &'a [u8])>,
    summaries: &'a mut BlockSummaries,
    /// The bytes and the members that the scan has passed, including those that block summaries have let it
    /// skip.
    pub bytes: usize,
    pub members: usize,
}

/// Calls `stops` for each bracket and comma outside of strings, and returns the position of the first for
/// which it returns true.
#[inline]
fn find(text: &[u8], lexer: &mut Lexer, mut stops: impl FnMut(u8) -> bool) -> Option<usize> {
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        match (*lexer, byte) {
            (Lexer::Outside, b'"') | (Lexer::Escaped, _) => *lexer = Lexer::InString,
            (Lexer::Outside, b'[' | b']' | b'{' | b'}' | b',') if stops(byte) => return Some(at),
            (Lexer::Outside, _) => (),
            (Lexer::InString, _) => {
                at += memchr::memchr2(b'"', b'\\', &text[at..])?;
                *lexer = if text[at] == b'"' { Lexer::Outside } else { Lexer::Escaped };
            }
        }
        at += 1;
    }
    None
}

fn summarize(block: &[u8], start: Lexer) -> BlockSummary {
    let (mut end, mut depth, mut lowest_depth, mut commas) = (start, 0, 0, 0);
    find(block, &mut end, |byte| {
        match byte {
            b',' => commas += u16::from(depth == lowest_depth),
            b'[' | b'{' => depth += 1,
            _ if depth == lowest_depth => (depth, lowest_depth, commas) = (depth - 1, depth - 1, 0),
            _ => depth -= 1,
        }
        false
    });
    BlockSummary { len: block.len() as u16, start, end, end_depth: depth, lowest_depth, commas }
}

impl<'a> Scan<'a> {
    pub fn new(table: &'a Table, text: Value<'a>, summaries: &'a mut BlockSummaries) -> Scan<'a> {
        let mut end = 0;
        let piece = |(index, bytes): (usize, &'a [u8])| {
            let part = if let Value::Large(reference) = text { reference.part(index) } else { None };
            end += bytes.len();
            (end - bytes.len(), part.map(|part| part.chunk), bytes)
        };
        Scan { pieces: text.chunks(table).enumerate().map(piece).collect(), summaries, bytes: 0, members: 0 }
    }

    fn piece_of(&self, at: usize) -> usize {
        self.pieces.partition_point(|(start, _, bytes)| start + bytes.len() <= at)
    }

    /// The text from `at` on.
    pub fn text(&self, at: usize) -> impl Iterator<Item = u8> {
        self.pieces[self.piece_of(at)..]
            .iter()
            .flat_map(move |(start, _, bytes)| &bytes[at.saturating_sub(*start)..])
            .copied()
    }

    pub fn byte(&self, at: usize) -> Option<u8> {
        self.text(at).next()
    }

    /// Skips `count` items of an array or object, or all that are left. Returns where the last of them ends,
    /// and the number of commas up to there.
    fn pass(&mut self, from: usize, count: usize) -> Option<(usize, usize)> {
        let (mut lexer, mut depth, mut commas) = (Lexer::Outside, 0i64, 0);
        for &(start, chunk, bytes) in &self.pieces[self.piece_of(from)..] {
            let first = from.saturating_sub(start);
            for (index, block) in bytes.chunks(BLOCK_BYTES).enumerate().skip(first / BLOCK_BYTES) {
                let skipped = first.saturating_sub(index * BLOCK_BYTES);
                if let Some(chunk) = chunk.filter(|_| skipped == 0) {
                    let all = self.summaries.0.entry(chunk).or_default();
                    all.resize(all.len().max(index + 1), BlockSummary::default());
                    if (usize::from(all[index].len), all[index].start) != (block.len(), lexer) {
                        all[index] = summarize(block, lexer);
                    }
                    let (known, lowest) = (all[index], depth + i64::from(all[index].lowest_depth));
                    let after = commas + if lowest == 0 { usize::from(known.commas) } else { 0 };
                    if 0 <= lowest && after < count {
                        (lexer, depth, commas) = (known.end, depth + i64::from(known.end_depth), after);
                        continue;
                    }
                }
                let stop = find(&block[skipped..], &mut lexer, |byte| {
                    match byte {
                        b',' => commas += usize::from(depth == 0),
                        b'[' | b'{' => depth += 1,
                        _ => depth -= 1,
                    }
                    depth < 0 || commas == count
                });
                if let Some(end) = stop.map(|at| start + index * BLOCK_BYTES + skipped + at) {
                    self.bytes += end - from;
                    return Some((end, commas));
                }
            }
        }
        None
    }

    /// The end of the value at `at`, and the number of its children.
    fn measure(&mut self, at: usize) -> Option<(usize, usize)> {
        if !matches!(self.byte(at)?, b'[' | b'{') {
            return Some((self.pass(at, 1)?.0, 0));
        }
        let (last, commas) = self.pass(at + 1, usize::MAX)?;
        Some((last + 1, commas + usize::from(at + 1 < last)))
    }

    /// The position of an element of the array that begins at `array`. A negative index counts from the end.
    fn element(&mut self, array: usize, index: i64) -> Option<usize> {
        let index = if index < 0 { index + self.measure(array)?.1 as i64 } else { index };
        match usize::try_from(index).ok()? {
            0 => (self.byte(array + 1)? != b']').then_some(array + 1),
            index => {
                self.pass(array + 1, index).filter(|(_, commas)| *commas == index).map(|(end, _)| end + 1)
            }
        }
    }

    /// The position of the member that begins with `label`, or else that of the closing brace.
    fn member(&mut self, object: usize, label: &str) -> Option<Result<usize, usize>> {
        let mut at = object + 1;
        while !self.text(at).take(label.len()).eq(label.bytes()) {
            self.members += 1;
            match self.pass(at, 1)? {
                (end, 0) => return Some(Err(end)),
                (comma, _) => at = comma + 1,
            }
        }
        Some(Ok(at))
    }

    /// Finds the target of a path whose segments are all single names or indexes. Returns `None` if there is
    /// none.
    pub fn follow(&mut self, segments: &[Segment]) -> Option<Target> {
        // Skip the square bracket that encloses the stored document.
        let (mut item, mut at) = (1, 1);
        for (number, segment) in (1..).zip(segments) {
            (item, at) = match (&*segment.selectors, self.byte(at)?) {
                ([Selector::Index(index)], b'[') => self.element(at, *index).map(|at| (at, at))?,
                ([Selector::Name(name)], b'{') => {
                    let label = Json::String(name.as_str().into()).to_text() + ":";
                    match self.member(at, &label)? {
                        Ok(item) => (item, item + label.len()),
                        Err(end) => {
                            return (number == segments.len()).then_some(Target::NewMember { end, label });
                        }
                    }
                }
                _ => return None,
            };
        }
        let (end, children) = self.measure(at)?;
        Some(Target::Value { item, value: at..end, children })
    }
}
