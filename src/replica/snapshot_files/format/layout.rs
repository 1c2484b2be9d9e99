//! The bytes of a *packed* (compressed) snapshot file. Little endian, no padding.
//!
//! A file may copy ranges from an earlier snapshot, its *base*. The bytes that it stores itself are
//! *literal*.
//!
//! ```text
//! header   magic 8 · group u32 · slot u64 · term u64 · stamp u64
//! block    32 KiB of literal bytes (the last has fewer), as an LZ4 block, or as they are if that is no shorter
//! table    one LZ4 block of: for each block, stored length u32 · 16 bytes of its BLAKE3;
//!          then for each copy, literal bytes since the last copy u64 · offset in the base, less the last copy's end, u64 · length u64
//! footer   base's slot u64 (0 for none) · base's checksum 32 · snapshot bytes u64 · literal bytes u64 · copies u64
//!          · stored length of the table u64 · checksum: BLAKE3 of header, table and footer
//! ```
//!
//! The snapshot consists of the literal bytes, with the copies inserted. The checksum covers the hashes of
//! the blocks and the checksum of the base, so it identifies the file together with all its bases.

use super::{ID_BYTES, id_of};
use bytes::{Buf, BufMut};
use quorate_core::base::{Digest, Slot};
use quorate_core::wire::hop::SnapshotId;
use quorate_runtime::fs::File;
use quorate_store::snapshot::pieces::compress;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

pub(super) const MAGIC: &[u8; 8] = b"QUOPACK1";
/// A read decompresses whole blocks. LZ4 looks back at most 64 KiB, so larger ones would save little.
pub(super) const BLOCK_BYTES: usize = 32 << 10;
const BLOCK_ROW_BYTES: u64 = 4 + 16;
const COPY_ROW_BYTES: u64 = 3 * 8;
const FOOTER_BYTES: usize = 8 + 32 + 4 * 8 + 32;
/// After this many incompressible blocks in a row, only one in this many is tried.
const INCOMPRESSIBLE_RUN: usize = 8;
/// No LZ4 block expands by more than this factor.
const EXPANSION_MAX: u64 = 255;

/// Everything about a packed file but the content of its blocks.
#[derive(Default)]
pub(super) struct Layout {
    pub id: SnapshotId,
    /// The slot and checksum of the base.
    pub base: Option<(Slot, Digest)>,
    /// The length of the snapshot: `literal_bytes` plus the lengths of `copies`.
    pub bytes: u64,
    pub literal_bytes: u64,
    blocks: Vec<Block>,
    /// In ascending order of `at`, without overlap.
    pub copies: Vec<Copied>,
}

/// Where a block is stored, and its checksum.
pub(crate) struct Block {
    pub at: u64,
    pub length: u32,
    hash: [u8; 16],
}

impl Block {
    /// Lists the blocks of a packed file, after verifying the rest of the file.
    pub fn list(path: &Path) -> io::Result<Vec<Block>> {
        let file = File::open(path)?;
        Ok(Layout::read(&file, file.size()?)?.0.blocks)
    }

    pub fn verify(&self, stored: &[u8]) -> io::Result<()> {
        if hash_of(stored) == self.hash { Ok(()) } else { Err(self.corrupt()) }
    }

    fn corrupt(&self) -> io::Error {
        damage(format!("the block in bytes {} to {} is corrupt", self.at, self.at + u64::from(self.length)))
    }
}

/// A range of the snapshot that is copied from the base.
#[derive(Clone, Copy, Default)]
pub(super) struct Copied {
    /// The offset in this snapshot. `from` is the offset in the base.
    pub at: u64,
    pub from: u64,
    pub length: u64,
    /// The literal bytes before it.
    pub literal_bytes: u64,
}

pub(super) fn damage(what: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.into())
}

fn hash_of(stored: &[u8]) -> [u8; 16] {
    *blake3::hash(stored).as_bytes().first_chunk().expect("a hash has 32 bytes")
}

fn checksum(parts: [&[u8]; 3]) -> Digest {
    let mut hasher = blake3::Hasher::new();
    parts.into_iter().for_each(|part| _ = hasher.update(part));
    Digest(*hasher.finalize().as_bytes())
}

fn read_at(file: &File, at: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, at).map(|()| bytes)
}

impl Layout {
    pub fn new(id: SnapshotId) -> Layout {
        Layout { id, ..Layout::default() }
    }

    pub fn header(&self) -> Vec<u8> {
        let (mut out, id) = (MAGIC.to_vec(), self.id);
        out.put_u32_le(id.group.0);
        [id.slot.0, id.term.0, id.stamp.0].into_iter().for_each(|number| out.put_u64_le(number));
        out
    }

    fn blocks_end(&self) -> u64 {
        self.blocks.last().map_or(ID_BYTES as u64, |block| block.at + u64::from(block.length))
    }

    /// Appends the next block to `out`.
    pub fn put_block(&mut self, literals: &[u8], out: &mut Vec<u8>) {
        // Embeddings and model parameters do not compress. After a run of such blocks, only every few are tried.
        let recent = self.blocks.last_chunk::<INCOMPRESSIBLE_RUN>();
        let is_futile =
            recent.is_some_and(|blocks| blocks.iter().all(|it| it.length as usize == BLOCK_BYTES));
        let is_tried = !is_futile || self.blocks.len().is_multiple_of(INCOMPRESSIBLE_RUN);
        let start = out.len();
        if is_tried {
            compress(literals, out);
        }
        if !(1..literals.len()).contains(&(out.len() - start)) {
            out.truncate(start);
            out.extend_from_slice(literals);
        }
        let stored = &out[start..];
        self.blocks.push(Block { at: self.blocks_end(), length: stored.len() as u32, hash: hash_of(stored) });
    }

    /// Appends the table and the footer to `out`, and returns the checksum.
    pub fn put_end(&self, out: &mut Vec<u8>) -> Digest {
        let (mut table, mut last) = (Vec::new(), Copied::default());
        for block in &self.blocks {
            table.put_u32_le(block.length);
            table.put_slice(&block.hash);
        }
        for copy in &self.copies {
            table.put_u64_le(copy.literal_bytes - last.literal_bytes);
            table.put_u64_le(copy.from.wrapping_sub(last.from + last.length));
            table.put_u64_le(copy.length);
            last = *copy;
        }
        let (plain, mut table, mut footer) = (table, Vec::new(), Vec::new());
        compress(&plain, &mut table);
        let (base_slot, base_checksum) = self.base.unwrap_or_default();
        footer.put_u64_le(base_slot.0);
        footer.put_slice(&base_checksum.0);
        for number in [self.bytes, self.literal_bytes, self.copies.len() as u64, table.len() as u64] {
            footer.put_u64_le(number);
        }
        let checksum = checksum([&self.header(), &table, &footer]);
        [&table[..], &footer, &checksum.0].into_iter().for_each(|part| out.extend_from_slice(part));
        checksum
    }

    /// Reads and verifies all but the blocks of a file of `file_bytes`. Also returns the checksum.
    pub fn read(file: &File, file_bytes: u64) -> io::Result<(Layout, Digest)> {
        let truncated =
            || damage(format!("the file is truncated at byte {file_bytes}, or its end is corrupt"));
        let body_bytes = file_bytes.checked_sub((ID_BYTES + FOOTER_BYTES) as u64).ok_or_else(truncated)?;
        let (header, footer_at) = (read_at(file, 0, ID_BYTES)?, file_bytes - FOOTER_BYTES as u64);
        let footer = read_at(file, footer_at, FOOTER_BYTES)?;
        let (fields, stated) = footer.split_last_chunk::<32>().expect("a footer is longer");
        let mut rest = fields;
        let (base_slot, mut base_checksum) = (Slot(rest.get_u64_le()), Digest::default());
        rest.copy_to_slice(&mut base_checksum.0);
        let [bytes, literal_bytes, copies, stored_bytes] = [(); 4].map(|()| rest.get_u64_le());
        let blocks = literal_bytes.div_ceil(BLOCK_BYTES as u64);
        let table_bytes = copies.saturating_mul(COPY_ROW_BYTES).saturating_add(blocks * BLOCK_ROW_BYTES);
        if body_bytes < stored_bytes || stored_bytes.saturating_mul(EXPANSION_MAX) < table_bytes {
            return Err(truncated());
        }
        let table_at = footer_at - stored_bytes;
        let stored = read_at(file, table_at, stored_bytes as usize)?;
        if checksum([&header, &stored, fields]).0 != *stated {
            let places = format!("bytes 0 to {ID_BYTES} and {table_at} to {file_bytes}");
            return Err(damage(format!("the checksum of {places} does not match")));
        }
        let id = id_of(&header).expect("a whole header was read");
        let base = (base_slot != Slot::ZERO).then_some((base_slot, base_checksum));
        let mut layout = Layout { id, base, bytes, literal_bytes, ..Layout::default() };
        let table = lz4_flex::block::decompress(&stored, table_bytes as usize).ok();
        let table = table.filter(|table| table.len() as u64 == table_bytes);
        if table.and_then(|table| layout.take_table(&table, blocks)).is_none()
            || layout.blocks_end() != table_at
        {
            return Err(damage(format!("the table at byte {table_at} is invalid")));
        }
        Ok((layout, Digest(*stated)))
    }

    /// Returns `None` unless the literal bytes and the copies add up to the snapshot.
    fn take_table(&mut self, mut table: &[u8], blocks: u64) -> Option<()> {
        for _ in 0..blocks {
            let (length, mut hash) = (table.get_u32_le(), [0; 16]);
            table.copy_to_slice(&mut hash);
            (length as usize <= BLOCK_BYTES).then_some(())?;
            self.blocks.push(Block { at: self.blocks_end(), length, hash });
        }
        let (mut end, mut base_end, mut literal_bytes) = (0u64, 0u64, 0);
        while !table.is_empty() {
            let [gap, skip, length] = [(); 3].map(|()| table.get_u64_le());
            let (at, from) = (end.checked_add(gap)?, base_end.wrapping_add(skip));
            (end, base_end) = (at.checked_add(length)?, from.checked_add(length)?);
            literal_bytes += gap;
            self.copies.push(Copied { at, from, length, literal_bytes });
        }
        (self.literal_bytes.checked_sub(literal_bytes)?.checked_add(end)? == self.bytes).then_some(())
    }

    /// Reads, verifies and decompresses a block.
    pub fn read_block(&self, file: &File, number: usize) -> io::Result<Vec<u8>> {
        let Block { at, length, hash } = self.blocks[number];
        let literal_bytes =
            (self.literal_bytes - (number * BLOCK_BYTES) as u64).min(BLOCK_BYTES as u64) as usize;
        let stored = Some(read_at(file, at, length as usize)?).filter(|stored| hash_of(stored) == hash);
        let literals = stored.and_then(|stored| match stored.len() == literal_bytes {
            true => Some(stored),
            false => lz4_flex::block::decompress(&stored, literal_bytes).ok(),
        });
        literals
            .filter(|literals| literals.len() == literal_bytes)
            .ok_or_else(|| self.blocks[number].corrupt())
    }
}
