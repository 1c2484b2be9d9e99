//! [`Outbox`]: queues the copy operations of a resize for one new group, and cuts them into batches, called pieces.

use super::{CHUNK, JOIN};
use crate::commands::state::resize::{Item, Outbox};
use crate::commands::types::blob::{self, CHUNK_BYTES};
use crate::routing::IMPORT;
use crate::routing::procedure::batch;
use crate::table::Table;
use crate::table::chunks::chunk_key;
use crate::table::read_ahead::{ReadAhead, Sequence};
use bytes::Bytes;
use quorate_core::base::GroupId;
use quorate_resp::batch::write_frame;
use quorate_resp::blob::Part;
use std::collections::VecDeque;

impl Outbox {
    pub fn new(target: GroupId, piece_bytes: usize) -> Outbox {
        Outbox { target, items: VecDeque::new(), held_bytes: 0, piece_bytes, sent: 0, is_flushed: false }
    }
    pub fn flush(&mut self) {
        self.is_flushed = !self.items.is_empty();
    }
    /// Whether the first piece is full.
    pub fn is_due(&self) -> bool {
        1 < self.items.len()
    }

    pub fn push_chunk(&mut self, part: Part) {
        self.items.push_back(Item::Chunk(part));
    }

    /// Queues an operation. One that is too large for a piece is sent as several `CHUNK` operations and a
    /// `JOIN`.
    pub fn push(&mut self, (opcode, flags): (u8, u8), args: &[&[u8]]) {
        let bytes_max = 16 + args.iter().map(|arg| 8 + arg.len()).sum::<usize>();
        if self.piece_bytes < bytes_max {
            let mut whole = Vec::new();
            write_frame(&mut whole, opcode, flags, args.iter().copied());
            let chunks = whole.chunks(CHUNK_BYTES.min(self.piece_bytes / 2));
            chunks.clone().for_each(|chunk| self.push((CHUNK, 0), &[chunk]));
            return self.push((JOIN, 0), &[&(chunks.len() as u32).to_le_bytes()]);
        }
        if !matches!(self.items.back(), Some(Item::Operations(last)) if last.len() + bytes_max <= self.piece_bytes)
        {
            self.items.push_back(Item::Operations(Vec::new()));
        }
        if let Some(Item::Operations(last)) = self.items.back_mut() {
            self.held_bytes -= last.len();
            write_frame(last, opcode, flags, args.iter().copied());
            self.held_bytes += last.len();
        }
    }

    /// Starts reading the next chunks. Returns whether `take` can run without waiting for the disk.
    pub fn prefetch(&self, table: &Table, read_ahead: &mut ReadAhead) -> bool {
        let chunks = self.items.iter().filter_map(|item| {
            let Item::Chunk(part) = item else { return None };
            let key = chunk_key(part.chunk);
            table.peek(table.place(&key), &key)
        });
        read_ahead.has_next(Sequence::Chunks, &table.storage, chunks, 2 * self.piece_bytes)
    }

    /// Removes the next piece, and returns it as a batch. `stream` is the start of its header: the id of the
    /// old group, and the random number of this copy.
    pub fn take(&mut self, table: &Table, stream: &[u8]) -> Bytes {
        let mut body = Vec::new();
        while let Some(item) = self.items.front() {
            let has_space = |bytes: usize| body.is_empty() || body.len() + bytes <= self.piece_bytes;
            match item {
                Item::Operations(bytes) if has_space(bytes.len()) => {
                    self.held_bytes -= bytes.len();
                    body.extend_from_slice(bytes);
                }
                // A chunk that no longer exists reads as zeros. Its value has been replaced, and a later
                // operation sends the new one.
                Item::Chunk(part) if has_space(part.len) => {
                    write_frame(&mut body, CHUNK, 0, [&blob::copy(table, *part)[..]].into_iter())
                }
                _ => break,
            }
            self.items.pop_front();
        }
        self.is_flushed &= !self.items.is_empty();
        self.sent += 1;
        batch(IMPORT, &[&[stream, &self.sent.to_le_bytes()].concat(), &body])
    }
}
