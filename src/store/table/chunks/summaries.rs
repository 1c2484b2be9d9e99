//! [`Summaries`]: what scans have learned about the chunks of JSON documents. It differs between replicas, and changes no result.
//!
//! A chunk is divided into *blocks*. The [`Summary`] of a block's brackets and commas lets a scan skip the
//! block without reading it, and that of all blocks lets it skip the chunk. The summaries outlast the
//! eviction of their chunk.

use crate::table::Table;
use crate::table::fields::spread;
use hashbrown::HashTable;
use quorate_resp::blob::{CHUNK_BYTES, Part};

pub(crate) const BLOCK_BYTES: usize = 512;
/// A set of the blocks of one chunk.
pub(crate) type Blocks = u128;
/// The low bits of an entry of `Names::marks`, which hold the number of a block.
const BLOCK_BITS: u32 = Blocks::BITS - 1;
const _: () = assert!(CHUNK_BYTES / BLOCK_BYTES == Blocks::BITS as usize);
/// The summaries may take this many bytes, plus half as many as the long values in memory.
const BYTES_MIN: usize = 4 << 20;

/// The lexer's state at a byte of JSON text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Lexer {
    #[default]
    Outside,
    InString,
    Escaped,
}

impl Lexer {
    /// Calls `stops` for each bracket and comma outside of strings, with its position. Returns the first
    /// position for which it returns true.
    #[inline]
    pub fn find(&mut self, text: &[u8], mut stops: impl FnMut(usize, u8) -> bool) -> Option<usize> {
        let mut at = 0;
        while let Some(&byte) = text.get(at) {
            match (*self, byte) {
                (Lexer::Outside, b'"') | (Lexer::Escaped, _) => *self = Lexer::InString,
                (Lexer::Outside, b'[' | b']' | b'{' | b'}' | b',') if stops(at, byte) => return Some(at),
                (Lexer::Outside, _) => (),
                (Lexer::InString, _) => {
                    at += memchr::memchr2(b'"', b'\\', &text[at..])?;
                    *self = if text[at] == b'"' { Lexer::Outside } else { Lexer::Escaped };
                }
            }
            at += 1;
        }
        None
    }
}

/// The position of the quote that closes a string. `text` begins inside it, and not within an escape sequence.
/// If the string goes on, the error is the position at which to continue, which may be one beyond the end.
pub(crate) fn closing_quote(text: &[u8]) -> Result<usize, usize> {
    let mut at = 0;
    while let Some(found) = text.get(at..).and_then(|rest| memchr::memchr2(b'"', b'\\', rest)) {
        if text[at + found] == b'"' {
            return Ok(at + found);
        }
        at += found + 2;
    }
    Err(at.max(text.len()))
}

/// The information that is needed to skip some text. Nesting depths are relative to its start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Summary {
    pub start: Lexer,
    pub end: Lexer,
    pub end_depth: i16,
    pub lowest_depth: i16,
    /// The commas at the lowest depth.
    pub commas: u16,
}

impl Summary {
    /// `comma` gets the position of each comma that is at the lowest depth so far, and how many came before
    /// it at that depth.
    fn of(block: &[u8], start: Lexer, mut comma: impl FnMut(usize, u16)) -> Summary {
        let (mut end, mut depth, mut lowest_depth, mut commas) = (start, 0, 0, 0);
        end.find(block, |at, byte| {
            match byte {
                b',' if depth == lowest_depth => {
                    comma(at, commas);
                    commas += 1;
                }
                b',' => {}
                b'[' | b'{' => depth += 1,
                _ if depth == lowest_depth => (depth, lowest_depth, commas) = (depth - 1, depth - 1, 0),
                _ => depth -= 1,
            }
            false
        });
        Summary { start, end, end_depth: depth, lowest_depth, commas }
    }

    fn followed_by(self, next: &Summary) -> Summary {
        let lowest = [self.lowest_depth, self.end_depth.wrapping_add(next.lowest_depth)];
        let lowest_depth = lowest[0].min(lowest[1]);
        let commas = |at: usize, commas: u16| if lowest[at] == lowest_depth { commas } else { 0 };
        Summary {
            start: self.start,
            end: next.end,
            end_depth: self.end_depth.wrapping_add(next.end_depth),
            lowest_depth,
            commas: commas(0, self.commas).wrapping_add(commas(1, next.commas)),
        }
    }
}

/// The summaries of the blocks of a part, from `first_block` on.
#[derive(Debug)]
pub(crate) struct ChunkSummary {
    part: Part,
    first_block: usize,
    blocks: Box<[Summary]>,
    /// Of all `blocks` together.
    all: Summary,
    /// Only a search for a member needs these.
    names: Option<Names>,
}

/// The members that follow the commas which the summaries of blocks count. A member's *label* is its name in
/// quotes, followed by a colon.
#[derive(Debug, Default)]
pub(crate) struct Names {
    /// For each member, the high bits of its label's mark and the block of its comma. Invariant: sorted.
    marks: Box<[u32]>,
    /// The position of a comma whose label may continue in the next chunk.
    pub cut: Option<usize>,
}

impl Names {
    fn of(table: &Table, summary: &ChunkSummary, text: &[u8]) -> Names {
        let (mut marks, mut cut, mut commas) = (Vec::new(), None, Vec::new());
        let blocks = text.chunks(BLOCK_BYTES).enumerate().skip(summary.first_block).zip(&summary.blocks);
        for ((number, block), known) in blocks.filter(|(_, known)| 0 < known.commas) {
            Summary::of(block, known.start, |at, before| {
                commas.truncate(before.into());
                commas.push(number * BLOCK_BYTES + at);
            });
            for comma in commas.drain(..) {
                let item = &text[comma + 1..];
                let quote = match item {
                    [b'"', name @ ..] => closing_quote(name).ok(),
                    [] => None,
                    _ => continue,
                };
                match quote.and_then(|quote| item.get(..quote + 3)) {
                    Some(label @ [.., b':']) => {
                        marks.push(table.field_mark(label) & !BLOCK_BITS | number as u32)
                    }
                    Some(_) => {}
                    None => cut = Some(comma),
                }
            }
        }
        marks.sort_unstable();
        Names { marks: marks.into(), cut }
    }

    /// The blocks that may have the comma before a label with this mark.
    pub fn blocks_with(&self, mark: u32) -> Blocks {
        let from = &self.marks[self.marks.partition_point(|entry| *entry < mark & !BLOCK_BITS)..];
        let equal = from.iter().take_while(|entry| (*entry ^ mark) <= BLOCK_BITS);
        equal.fold(0, |blocks, entry| blocks | 1 << (entry & BLOCK_BITS))
    }
}

impl ChunkSummary {
    fn new(part: Part, text: &[u8], first_block: usize, start: Lexer) -> ChunkSummary {
        let mut all = Summary { start, end: start, ..Summary::default() };
        let summarize = |block| {
            let summary = Summary::of(block, all.end, |_, _| ());
            all = all.followed_by(&summary);
            summary
        };
        let blocks = text.chunks(BLOCK_BYTES).skip(first_block).map(summarize).collect();
        ChunkSummary { part, first_block, blocks, all, names: None }
    }

    fn bytes(&self) -> usize {
        let names = self.names.as_ref().map_or(0, |names| size_of_val(&*names.marks));
        2 * size_of::<ChunkSummary>() + size_of_val(&*self.blocks) + names
    }

    /// The summaries of the blocks from `block` on.
    pub fn blocks_from(&self, block: usize) -> &[Summary] {
        block.checked_sub(self.first_block).and_then(|at| self.blocks.get(at..)).unwrap_or_default()
    }
    /// The summary of everything from `block` on, if there is one.
    pub fn all_from(&self, block: usize) -> Option<&Summary> {
        (block == self.first_block).then_some(&self.all)
    }
    pub fn names(&self) -> Option<&Names> {
        self.names.as_ref()
    }
}

/// The summaries of chunks. One is dropped on any change of its chunk's record, and when no value has the chunk.
#[derive(Debug, Default)]
pub(crate) struct Summaries {
    chunks: HashTable<ChunkSummary>,
    /// Invariant: the sum of the bytes of `chunks`.
    bytes: usize,
}

fn hash(chunk: u64) -> u64 {
    spread(chunk as u32)
}

impl Summaries {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn remove(&mut self, chunk: u64) {
        if let Ok(entry) = self.chunks.find_entry(hash(chunk), |it| it.part.chunk == chunk) {
            self.bytes -= entry.remove().0.bytes();
        }
    }

    /// The summary of a part for a scan that reaches `block` in the state `lexer`. It has names if
    /// `needs_names` says so. `text` is called only if the part must be read.
    #[inline]
    pub fn of<'t>(
        &mut self,
        table: &Table,
        part: Part,
        (block, lexer): (usize, Lexer),
        needs_names: impl FnOnce(&ChunkSummary) -> bool,
        text: impl Fn() -> Option<&'t [u8]>,
    ) -> Option<&ChunkSummary> {
        // An edit before a chunk can change whether its first byte is escaped.
        let fits = |it: &ChunkSummary| {
            it.part == part && it.blocks_from(block).first().is_some_and(|first| first.start == lexer)
        };
        if self.chunks.find(hash(part.chunk), fits).is_none() {
            self.insert(table, ChunkSummary::new(part, text()?, block, lexer));
        }
        let summary = self.chunks.find_mut(hash(part.chunk), |it| it.part == part)?;
        if summary.names.is_none() && needs_names(summary) {
            let names = Names::of(table, summary, text()?);
            self.bytes += size_of_val(&*names.marks);
            summary.names = Some(names);
        }
        Some(summary)
    }

    #[cold]
    fn insert(&mut self, table: &Table, summary: ChunkSummary) {
        self.remove(summary.part.chunk);
        if BYTES_MIN + table.storage.cached_bytes as usize / 2 < self.bytes {
            let mut keeps = true;
            self.chunks.retain(|_| {
                keeps = !keeps;
                keeps
            });
            self.bytes = self.chunks.iter().map(ChunkSummary::bytes).sum();
        }
        self.bytes += summary.bytes();
        self.chunks.insert_unique(hash(summary.part.chunk), summary, |it| hash(it.part.chunk));
    }
}

/// Always equal, because equal tables may have different summaries.
impl PartialEq for Summaries {
    fn eq(&self, _: &Summaries) -> bool {
        true
    }
}

impl Eq for Summaries {}
