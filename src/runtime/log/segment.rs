//! Segments: numbered files of fixed size that are reused, each time under a higher sequence number.
//!
//! The first block records the owner and the current sequence number. It is written last when a file is
//! created and first when it is reused, always before the segment is needed. Data left from the previous use
//! has another sequence number and so fails verification.

use super::record::{u32_at, u64_at};
use super::{FORMAT_VERSION, Identity, archive};
use crate::io::driver::ALIGN;
use quorate_core::base::{GroupId, NodeId, Slot};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const MAGIC: u64 = u64::from_le_bytes(*b"QUOSEGMT");
const HEADER: usize = 128;

/// Where the first batch begins.
pub(crate) const FIRST_BATCH: u32 = ALIGN as u32;

/// The search for segment files stops after this many consecutive numbers without a file.
pub(crate) const MISSING_MAX: u16 = 32;

/// The file with this number. The two highest numbers name the files of the archive.
pub fn path(directory: &Path, file: u16) -> PathBuf {
    match archive::FILES.iter().position(|number| *number == file) {
        Some(side) => directory.join(format!("archive-{}", side + 1)),
        None => directory.join(format!("{file:04}.wal")),
    }
}

/// The first block of a segment's file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    /// The cluster and node that own the segment.
    pub identity: Identity,
    /// The shard that owns the segment.
    pub shard: u16,
    /// The file's number.
    pub file: u16,
    /// The segment's sequence number in the log. It increases by one with each use of any file.
    pub sequence: u32,
    /// The segment's size, in bytes.
    pub bytes: u32,
    /// The incarnation of the node that wrote the header.
    pub generation: u64,
}

/// The result of parsing a segment's first block.
pub(crate) enum Found {
    /// A valid header.
    Header(SegmentHeader),
    /// A header with another format version.
    Version(u32),
    /// No valid header.
    Nothing,
}

impl SegmentHeader {
    /// Encodes the header as a whole block at the start of `out`.
    pub fn write(&self, out: &mut [u8]) {
        out[..ALIGN].fill(0);
        out[16..24].copy_from_slice(&MAGIC.to_le_bytes());
        out[24..28].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        out[28..32].copy_from_slice(&self.sequence.to_le_bytes());
        out[32..48].copy_from_slice(&self.identity.cluster);
        out[48] = self.identity.node.0;
        out[50..52].copy_from_slice(&self.shard.to_le_bytes());
        out[52..54].copy_from_slice(&self.file.to_le_bytes());
        out[56..60].copy_from_slice(&self.bytes.to_le_bytes());
        out[64..72].copy_from_slice(&self.generation.to_le_bytes());
        let checksum = checksum(&out[16..HEADER]);
        out[..16].copy_from_slice(&checksum);
    }
    /// Reads the header at the start of `bytes`.
    pub fn read(bytes: &[u8]) -> Found {
        if bytes.len() < HEADER || u64_at(bytes, 16) != MAGIC || bytes[..16] != checksum(&bytes[16..HEADER]) {
            return Found::Nothing;
        }
        if u32_at(bytes, 24) != FORMAT_VERSION {
            return Found::Version(u32_at(bytes, 24));
        }
        let cluster = bytes[32..48].try_into().expect("16 bytes");
        Found::Header(SegmentHeader {
            identity: Identity { cluster, node: NodeId(bytes[48]) },
            shard: u16::from_le_bytes([bytes[50], bytes[51]]),
            file: u16::from_le_bytes([bytes[52], bytes[53]]),
            sequence: u32_at(bytes, 28),
            bytes: u32_at(bytes, 56),
            generation: u64_at(bytes, 64),
        })
    }
}

/// The checksum is not keyed with the identity, so that another node's header can be distinguished from a
/// damaged one.
fn checksum(bytes: &[u8]) -> [u8; 16] {
    let key = blake3::derive_key("quorate log v1 segment", &[]);
    blake3::keyed_hash(&key, bytes).as_bytes()[..16].try_into().expect("16 of 32 bytes")
}

/// A segment that holds a part of the log, or is about to.
#[derive(Clone, Debug)]
pub struct Segment {
    /// The segment's sequence number in the log.
    pub sequence: u32,
    /// The file's number.
    pub file: u16,
    /// The segment's size, in bytes.
    pub bytes: u32,
    /// Where the next batch goes. Invariant: `FIRST_BATCH <= end <= bytes`, a whole number of blocks.
    pub end: u32,
    /// The highest slot of each group's entries in the segment, including truncated ones. A group that has
    /// compacted past that slot may be omitted.
    pub highest: BTreeMap<GroupId, Slot>,
    /// The number of the batch that completed the segment's preamble, or 0 until then. The preamble repeats
    /// the newest votes and compaction records, so that no older segment is needed for them.
    pub opened_by: u64,
}

impl Segment {
    /// A segment without batches.
    pub(crate) fn empty(sequence: u32, file: u16, bytes: u32) -> Segment {
        Segment { sequence, file, bytes, end: FIRST_BATCH, highest: BTreeMap::new(), opened_by: 0 }
    }
    /// The free space, in bytes.
    pub(crate) fn space(&self) -> usize {
        (self.bytes - self.end) as usize
    }
    /// Notes that the segment holds an entry of `group` for the slot `place`.
    pub(crate) fn holds(&mut self, group: GroupId, place: Slot) {
        let highest = self.highest.entry(group).or_default();
        *highest = place.max(*highest);
    }
}
