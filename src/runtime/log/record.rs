//! The on-disk format of batches and records: little-endian and packed. Every checksum is keyed with the
//! cluster, node and shard, and covers the position of the bytes, so stale, foreign and misdirected bytes
//! fail verification.
//!
//! A record's checksum covers its metadata and its header, which includes the body's digest and the previous
//! checksum. It covers the body only through that digest, which arrives with the body and which recovery
//! recomputes. A batch header holds the checksum of the previous batch header, where the chain of its records
//! starts, and the checksum of its last record, where that chain ends. One chain thus runs through the whole
//! log.

use super::Identity;
use super::archive::Mark;
use super::index::Location;
use crate::io::driver::ALIGN;
use bytes::Bytes;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Body, Digest, GroupId, Slot, Ticket};
use quorate_core::wire::hop::{META_MAX, Meta, RecordKind, Stored};
use std::fmt;

/// A truncated keyed BLAKE3 hash.
pub type Checksum = [u8; 16];

/// The size of a batch header, in bytes.
pub const BATCH_HEADER: usize = 128;
/// The size of a record header, in bytes.
pub(crate) const RECORD_HEADER: usize = 112;

const BATCH_MAGIC: u64 = u64::from_le_bytes(*b"QUOBATCH");

/// The size of a record on disk, in bytes.
pub(crate) fn record_bytes(stored: &Stored) -> usize {
    RECORD_HEADER + stored.meta.bytes().len() + stored.body.len()
}
/// The maximum size of a batch that holds one record with a body of `body` bytes.
pub fn batch_bytes(body: usize) -> usize {
    (BATCH_HEADER + RECORD_HEADER + META_MAX + body).next_multiple_of(ALIGN)
}

/// The checksum keys: one for batch headers, one for records.
#[derive(Clone)]
pub struct Keys {
    batch: [u8; 32],
    record: [u8; 32],
}

impl Keys {
    /// Derives the keys for one shard of a node.
    pub fn derive(identity: &Identity, shard: u16) -> Keys {
        let mut material = [0; 19];
        material[..16].copy_from_slice(&identity.cluster);
        material[16] = identity.node.0;
        material[17..].copy_from_slice(&shard.to_le_bytes());
        Keys {
            batch: blake3::derive_key("quorate log v1 batch", &material),
            record: blake3::derive_key("quorate log v1 record", &material),
        }
    }
}

fn sum(key: &[u8; 32], bytes: &[u8]) -> Checksum {
    blake3::keyed_hash(key, bytes).as_bytes()[..16].try_into().expect("16 of 32 bytes")
}

/// Why bytes of the log fail verification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flaw {
    /// No batch begins here.
    NoBatch,
    /// The batch header's checksum is wrong.
    BatchChecksum,
    /// The batch or record was written for another position.
    Misplaced,
    /// The batch does not follow the one before it.
    BatchChain,
    /// A length reaches beyond its container.
    Length,
    /// A record's checksum is wrong.
    RecordChecksum,
    /// A record does not follow the one before it.
    RecordChain,
    /// The kind is unknown.
    Kind,
    /// The body does not match the digest in its record header.
    Body,
    /// An entry's slot leaves a gap after the preceding entries.
    Hole,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Flaw::NoBatch => "no batch begins here",
            Flaw::BatchChecksum => "the batch header's checksum is wrong",
            Flaw::Misplaced => "the data belongs at another position",
            Flaw::BatchChain => "the batch does not follow the one before it",
            Flaw::Length => "a length exceeds its batch or segment",
            Flaw::RecordChecksum => "a record's checksum is wrong",
            Flaw::RecordChain => "a record does not follow the one before it",
            Flaw::Kind => "a record's kind is unknown",
            Flaw::Body => "a record's body does not match its digest",
            Flaw::Hole => "an entry leaves a gap in the log",
        })
    }
}

/// The header of a batch, which is the records of one disk write. Its statements about the log
/// (`durable_through`, `oldest`, `files`) were true when the batch was submitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    /// The checksum of the previous batch header. The batch's first record has it as its `previous` too.
    pub previous: Checksum,
    /// The checksum of its last record; `previous` when it has none.
    pub last: Checksum,
    /// The batch's number. Batches are numbered consecutively from 1.
    pub number: u64,
    /// Every batch up to this number was durable.
    pub durable_through: u64,
    /// The incarnation (run) of the node that wrote the batch.
    pub generation: u64,
    /// The ticket (sequence number) of the batch's first record. It serves only for diagnosis.
    pub first_ticket: u64,
    /// Segments with a lower sequence number were no longer needed.
    pub oldest: u32,
    /// The sequence number of the batch's segment.
    pub segment: u32,
    /// The batch's offset in the segment, in bytes.
    pub position: u32,
    /// The batch's length in bytes, a whole number of blocks.
    pub length: u32,
    /// The length up to the end of the last record. Zeros follow.
    pub used: u32,
    /// The number of records in the batch.
    pub records: u32,
    /// The number of segment files that existed.
    pub files: u16,
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("2 bytes"))
}
pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes"))
}
pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 bytes"))
}
fn checksum_at(bytes: &[u8], at: usize) -> Checksum {
    bytes[at..at + 16].try_into().expect("16 bytes")
}

impl BatchHeader {
    /// Writes it to the start of `out`; returns its checksum.
    pub(crate) fn write(&self, keys: &Keys, out: &mut [u8]) -> Checksum {
        self.write_with(keys, Mark::default(), out)
    }
    /// Like `write`, but also records the end of the archive.
    pub(super) fn write_with(&self, keys: &Keys, archive: Mark, out: &mut [u8]) -> Checksum {
        out[..BATCH_HEADER].fill(0);
        archive.write(out);
        out[16..24].copy_from_slice(&BATCH_MAGIC.to_le_bytes());
        out[24..40].copy_from_slice(&self.previous);
        out[40..56].copy_from_slice(&self.last);
        for (i, n) in
            [self.number, self.durable_through, self.generation, self.first_ticket].into_iter().enumerate()
        {
            out[56 + 8 * i..64 + 8 * i].copy_from_slice(&n.to_le_bytes());
        }
        let words = [self.oldest, self.segment, self.position, self.length, self.used, self.records];
        for (i, n) in words.into_iter().enumerate() {
            out[88 + 4 * i..92 + 4 * i].copy_from_slice(&n.to_le_bytes());
        }
        out[112..114].copy_from_slice(&self.files.to_le_bytes());
        let checksum = sum(&keys.batch, &out[16..BATCH_HEADER]);
        out[..16].copy_from_slice(&checksum);
        checksum
    }
    /// Whether its lengths agree with each other and it fits into `space` bytes.
    pub(super) fn is_sound(&self, space: u64) -> bool {
        (BATCH_HEADER as u32..=self.length).contains(&self.used)
            && self.length.is_multiple_of(ALIGN as u32)
            && u64::from(self.length) <= space
    }
    /// Reads and verifies the header at the start of `bytes`, and returns it with its checksum. The caller
    /// must check its position and its predecessor.
    pub fn read(keys: &Keys, bytes: &[u8]) -> Result<(BatchHeader, Checksum), Flaw> {
        if bytes.len() < BATCH_HEADER || u64_at(bytes, 16) != BATCH_MAGIC {
            return Err(Flaw::NoBatch);
        }
        let checksum = checksum_at(bytes, 0);
        if checksum != sum(&keys.batch, &bytes[16..BATCH_HEADER]) {
            return Err(Flaw::BatchChecksum);
        }
        let header = BatchHeader {
            previous: checksum_at(bytes, 24),
            last: checksum_at(bytes, 40),
            number: u64_at(bytes, 56),
            durable_through: u64_at(bytes, 64),
            generation: u64_at(bytes, 72),
            first_ticket: u64_at(bytes, 80),
            oldest: u32_at(bytes, 88),
            segment: u32_at(bytes, 92),
            position: u32_at(bytes, 96),
            length: u32_at(bytes, 100),
            used: u32_at(bytes, 104),
            records: u32_at(bytes, 108),
            files: u16_at(bytes, 112),
        };
        Ok((header, checksum))
    }
}

/// A record's header as stored on disk, with its metadata.
#[derive(Clone, Copy, Debug)]
pub struct RecordHeader {
    /// The checksum of this header and its metadata.
    pub checksum: Checksum,
    /// The previous checksum in the chain.
    pub previous: Checksum,
    /// The digest of the record's body.
    pub digest: Digest,
    /// The record's sequence number within the incarnation that wrote it.
    pub ticket: Ticket,
    /// The slot, for kinds that have one.
    pub place: Slot,
    /// The number of the record's batch.
    pub batch: u64,
    /// The group that the record belongs to.
    pub group: GroupId,
    /// Length of the body in bytes.
    pub body: u32,
    /// The sequence number of the record's segment.
    pub segment: u32,
    /// The record's offset in the segment, in bytes.
    pub position: u32,
    /// The record's kind, as in `Stored`.
    pub kind: RecordKind,
    /// The protocol's own header, which the log does not interpret.
    pub meta: Meta,
}

/// Where a record is written.
#[derive(Clone, Copy)]
pub(crate) struct At {
    /// The segment's sequence number.
    pub segment: u32,
    /// The offset in the segment, in bytes.
    pub position: u32,
    /// The batch's number.
    pub batch: u64,
}

/// Writes a record to the start of `out` (the only copy that the log makes of a body); returns its checksum.
pub(crate) fn write_record(
    keys: &Keys,
    stored: &Stored,
    at: At,
    previous: Checksum,
    out: &mut [u8],
) -> Checksum {
    let meta = stored.meta.bytes();
    let (header, rest) = out.split_at_mut(RECORD_HEADER + meta.len());
    header[16..32].copy_from_slice(&previous);
    header[32..64].copy_from_slice(&stored.body.digest().0);
    for (i, n) in [stored.ticket.0, stored.place.0, at.batch].into_iter().enumerate() {
        header[64 + 8 * i..72 + 8 * i].copy_from_slice(&n.to_le_bytes());
    }
    let words = [stored.group.0, stored.body.len() as u32, at.segment, at.position];
    for (i, n) in words.into_iter().enumerate() {
        header[88 + 4 * i..92 + 4 * i].copy_from_slice(&n.to_le_bytes());
    }
    header[104..RECORD_HEADER].copy_from_slice(&[stored.kind as u8, meta.len() as u8, 0, 0, 0, 0, 0, 0]);
    header[RECORD_HEADER..].copy_from_slice(meta);
    let checksum = sum(&keys.record, &header[16..]);
    header[..16].copy_from_slice(&checksum);
    crate::io::uncached::copy(&mut rest[..stored.body.len()], stored.body.bytes());
    checksum
}

fn kind_of(byte: u8) -> Option<RecordKind> {
    use RecordKind::{Drop, Entry, Floor, Note, Reset, Value, View, Vote};
    let kinds = [Vote, Entry, Floor, Reset, Note, View, Value, Drop];
    kinds.into_iter().find(|k| *k as u8 == byte)
}

impl RecordHeader {
    /// Reads and verifies the header and metadata at the start of `bytes`, which may end before the body
    /// does.
    pub(crate) fn read(keys: &Keys, bytes: &[u8]) -> Result<RecordHeader, Flaw> {
        if bytes.len() < RECORD_HEADER {
            return Err(Flaw::Length);
        }
        let meta = bytes[105] as usize;
        if META_MAX < meta || bytes.len() < RECORD_HEADER + meta {
            return Err(Flaw::Length);
        }
        if checksum_at(bytes, 0) != sum(&keys.record, &bytes[16..RECORD_HEADER + meta]) {
            return Err(Flaw::RecordChecksum);
        }
        Ok(RecordHeader {
            checksum: checksum_at(bytes, 0),
            previous: checksum_at(bytes, 16),
            digest: Digest(bytes[32..64].try_into().expect("32 bytes")),
            ticket: Ticket(u64_at(bytes, 64)),
            place: Slot(u64_at(bytes, 72)),
            batch: u64_at(bytes, 80),
            group: GroupId(u32_at(bytes, 88)),
            body: u32_at(bytes, 92),
            segment: u32_at(bytes, 96),
            position: u32_at(bytes, 100),
            kind: kind_of(bytes[104]).ok_or(Flaw::Kind)?,
            meta: Meta::new(&bytes[RECORD_HEADER..RECORD_HEADER + meta]),
        })
    }
    pub(super) fn location(&self) -> Location {
        Location { segment: self.segment, position: self.position }
    }
    /// The size of the whole record, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.body_at() + self.body as usize
    }
    /// The offset of the body from the start of the header.
    pub(crate) fn body_at(&self) -> usize {
        RECORD_HEADER + self.meta.bytes().len()
    }
    /// Returns the full record, if `body` matches the header's digest.
    pub(crate) fn with_body(&self, body: Bytes) -> Result<Stored, Flaw> {
        let body = if canary::on(Canary::TornTailValid) {
            Body::new(body)
        } else {
            Body::verified(body, self.digest).ok_or(Flaw::Body)?
        };
        let RecordHeader { ticket, group, kind, place, meta, .. } = *self;
        Ok(Stored { ticket, group, kind, place, meta, body })
    }
    /// Returns the full record without checking `body`.
    pub(super) fn with_any_body(&self, body: Bytes) -> Stored {
        let RecordHeader { ticket, group, kind, place, meta, .. } = *self;
        Stored { ticket, group, kind, place, meta, body: Body::new(body) }
    }
    /// Whether `body` matches the header's digest. Makes no copy.
    pub fn fits(&self, body: &[u8]) -> bool {
        if body.is_empty() { self.digest == Body::EMPTY.digest() } else { self.digest == Digest::of(body) }
    }
}

/// A record that was parsed from a batch.
pub struct Found<'a> {
    /// The record's offset in the batch.
    pub at: usize,
    /// The record's header, with its checksum verified.
    pub header: RecordHeader,
    /// The body, which has not been checked against its digest.
    pub body: &'a [u8],
}

/// Reads the records of a complete batch, and verifies everything except their bodies.
pub struct Records<'a> {
    keys: &'a Keys,
    bytes: &'a [u8],
    header: BatchHeader,
    at: usize,
    left: u32,
    /// The checksum that the next record names as its predecessor.
    chain: Checksum,
}

impl<'a> Records<'a> {
    /// Starts reading the batch in `bytes`, whose header has already been read. `bytes` must hold
    /// `header.length` bytes.
    pub fn of(keys: &'a Keys, header: BatchHeader, bytes: &'a [u8]) -> Records<'a> {
        Records { keys, bytes, header, at: BATCH_HEADER, left: header.records, chain: header.previous }
    }
    /// The offset of the next record in the batch.
    pub(crate) fn at(&self) -> usize {
        self.at
    }
    /// Returns the next record. After the last one, returns an error if the batch does not end as its header
    /// says.
    pub fn read(&mut self) -> Option<Result<Found<'a>, Flaw>> {
        if self.left == 0 {
            let whole = self.at == self.header.used as usize && self.chain == self.header.last;
            (self.at, self.chain) = (self.header.used as usize, self.header.last);
            return (!whole).then_some(Err(Flaw::RecordChain));
        }
        Some(self.next_record())
    }
    fn next_record(&mut self) -> Result<Found<'a>, Flaw> {
        let rest = self.bytes.get(self.at..self.header.used as usize).ok_or(Flaw::Length)?;
        let header = RecordHeader::read(self.keys, rest)?;
        if header.segment != self.header.segment || header.batch != self.header.number {
            return Err(Flaw::Misplaced);
        }
        if header.position as usize != self.header.position as usize + self.at {
            return Err(Flaw::Misplaced);
        }
        if header.previous != self.chain {
            return Err(Flaw::RecordChain);
        }
        let body = rest.get(header.body_at()..header.bytes()).ok_or(Flaw::Length)?;
        let at = self.at;
        self.at += header.bytes();
        self.left -= 1;
        self.chain = header.checksum;
        Ok(Found { at, header, body })
    }
}
