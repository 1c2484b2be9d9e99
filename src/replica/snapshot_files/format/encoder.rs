//! [`Encoder`]: turns the bytes of a snapshot into those of a *packed*, that is, compressed file. It does no I/O.
//!
//! A packed file is *full*, or a *delta* on an earlier file, its *base*. A delta and its bases down to a full
//! file are a *chain*. The encoder does not look for changes: its caller gives it the *literal* bytes, which
//! the file stores, and the ranges to copy from the base.

use super::CHAIN_FILES_MAX;
use super::layout::{BLOCK_BYTES, Copied, Layout};
use quorate_core::base::{Digest, Slot};
use quorate_core::wire::hop::SnapshotId;

/// A smaller snapshot is not used as the base of a delta, which would save a few blocks at most.
pub const BASE_BYTES_MIN: u64 = 64 << 10;

/// A file and its bases, as far as a delta on it must know them.
#[derive(Clone, Copy)]
pub struct Chain {
    /// The slot and the checksum of the newest file.
    pub slot: Slot,
    pub(super) checksum: Digest,
    pub files: usize,
    /// The length of the snapshot in the full file.
    pub full_bytes: u64,
    /// The literal bytes of all files.
    pub literal_bytes: u64,
}

impl Chain {
    /// Whether a replica's next snapshot should be a delta on this chain.
    pub(crate) fn may_grow(&self) -> bool {
        let is_outgrown = 2 * self.full_bytes <= self.literal_bytes;
        BASE_BYTES_MIN <= self.full_bytes && !is_outgrown && self.files < CHAIN_FILES_MAX
    }
}

/// Encodes one snapshot. The caller takes the file's bytes from [`Encoder::output`].
pub struct Encoder {
    layout: Layout,
    /// The literal bytes that are in no block yet.
    literals: Vec<u8>,
    output: Vec<u8>,
}

impl Encoder {
    pub fn new(id: SnapshotId) -> Encoder {
        let layout = Layout::new(id);
        Encoder { output: layout.header(), layout, literals: Vec::new() }
    }

    /// The bytes of the snapshot so far, literal or copied.
    pub fn position(&self) -> u64 {
        self.layout.bytes
    }

    /// Appends bytes that the file stores.
    pub fn literal(&mut self, mut bytes: &[u8]) {
        self.layout.bytes += bytes.len() as u64;
        self.layout.literal_bytes += bytes.len() as u64;
        while let Some((now, later)) = bytes.split_at_checked(BLOCK_BYTES - self.literals.len()) {
            if self.literals.is_empty() {
                self.layout.put_block(now, &mut self.output);
            } else {
                self.literals.extend_from_slice(now);
                self.layout.put_block(&self.literals, &mut self.output);
                self.literals.clear();
            }
            bytes = later;
        }
        self.literals.extend_from_slice(bytes);
    }

    /// Whether a copy from this offset of the base would only lengthen the last one.
    pub fn continues_copy(&self, from: u64) -> bool {
        let ends = self.layout.copies.last().map(|last| (last.at + last.length, last.from + last.length));
        ends == Some((self.layout.bytes, from))
    }

    /// Appends a range of the base's snapshot.
    pub fn copy(&mut self, from: u64, length: u64) {
        let continues = self.continues_copy(from);
        let Layout { copies, bytes, literal_bytes, .. } = &mut self.layout;
        match copies.last_mut() {
            Some(last) if continues => last.length += length,
            _ => copies.push(Copied { at: *bytes, from, length, literal_bytes: *literal_bytes }),
        }
        *bytes += length;
    }

    /// Takes the bytes of the file that are ready.
    pub fn output(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Reuses the buffer of the last output.
    pub(crate) fn reuse(&mut self, mut output: Vec<u8>) {
        output.clone_from(&self.output);
        self.output = output;
    }

    /// Ends the file, as a delta if there is a `base`. Returns the rest of the file, and its chain.
    pub fn finish(self, base: Option<Chain>) -> (Vec<u8>, Chain) {
        let Encoder { mut layout, literals, mut output } = self;
        if !literals.is_empty() {
            layout.put_block(&literals, &mut output);
        }
        layout.base = base.map(|base| (base.slot, base.checksum));
        let chain = Chain {
            slot: layout.id.slot,
            checksum: layout.put_end(&mut output),
            files: base.map_or(0, |base| base.files) + 1,
            full_bytes: base.map_or(layout.bytes, |base| base.full_bytes),
            literal_bytes: base.map_or(0, |base| base.literal_bytes) + layout.literal_bytes,
        };
        (output, chain)
    }
}
