//! The format of the log's archive, which holds the records that were still needed when their segment was
//! retired (released for reuse).
//!
//! It is one file: a header block, then batches with the same format and checksum keys as in a segment.
//! Compaction copies the live records to the other of two files, under the archive's next *epoch* number.
//!
//! The archive has no commit record of its own. Every batch header of the log carries a [`Mark`], which names
//! the epoch and the length of the archive, next to the oldest needed segment. One write therefore moves
//! records from a segment to the archive, or switches files. Bytes beyond the mark are ignored, and every
//! flaw before it is damage.

use super::index::Location;
use super::record::{self, At, BATCH_HEADER, BatchHeader, Checksum, Flaw, Keys, u32_at};
use super::scan::{self, Expected, Source, Visitor};
use super::segment::{self, FIRST_BATCH, Found, SegmentHeader};
use super::{FORMAT_VERSION, LogError, Options};
use crate::io::driver::ALIGN;
use quorate_core::wire::hop::Stored;

/// The file numbers that stand for `archive-1` and `archive-2`. No segment has them.
pub(super) const FILES: [u16; 2] = [u16::MAX - 1, u16::MAX];

/// A [`Location`] in the archive has this bit in its `segment`, then 15 bits of the epoch, then a 16-bit
/// window number. A window is `WINDOW_BYTES` of the file, and `position` is relative to the window in which
/// the record's batch begins.
const ARCHIVED: u32 = 1 << 31;
const WINDOW_BYTES: u64 = 1 << 30;
/// The mark's offset in a batch header. Logs without an archive have zeros there.
const MARK_AT: usize = 116;

/// Which of the two files holds an epoch. Epochs count from 1.
pub(super) fn side(epoch: u32) -> usize {
    (epoch as usize + 1) % 2
}

impl Location {
    /// The location of the batch at `offset` of the archive.
    pub(super) fn in_archive(epoch: u32, offset: u64) -> Location {
        let segment = ARCHIVED | epoch << 16 | (offset / WINDOW_BYTES) as u32;
        Location { segment, position: (offset % WINDOW_BYTES) as u32 }
    }
    pub(super) fn is_archived(self) -> bool {
        self.segment & ARCHIVED != 0
    }
    /// The low bits of the epoch, for a location in the archive.
    pub(super) fn epoch(self) -> Option<u32> {
        self.is_archived().then_some((self.segment & !ARCHIVED) >> 16)
    }
    pub(super) fn is_in_epoch(self, epoch: u32) -> bool {
        self.epoch() == Location::in_archive(epoch, 0).epoch()
    }
    /// The offset in the file.
    pub(super) fn offset(self) -> u64 {
        let window = if self.is_archived() { self.segment & 0xffff } else { 0 };
        u64::from(window) * WINDOW_BYTES + u64::from(self.position)
    }
    /// Whether the record here was appended before the one at `other`. If they lie in different epochs, `other`
    /// must be in the older one, because compaction moves the oldest records first.
    pub(super) fn precedes(self, other: Location) -> bool {
        if self.epoch() == other.epoch() { self < other } else { self.is_archived() }
    }
}

/// What a batch header of the log states about the archive. Later marks compare greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Mark {
    /// 0 while the log has no archive.
    epoch: u32,
    /// The archive's length, in blocks of `ALIGN` bytes.
    blocks: u32,
    /// The first bytes of the last batch's checksum, which distinguish it from an abandoned batch at the same
    /// offset.
    check: u32,
}

impl Mark {
    /// Reads the mark of a verified batch header.
    pub(super) fn read(header: &[u8]) -> Mark {
        let word = |index: usize| u32_at(header, MARK_AT + 4 * index);
        Mark { epoch: word(0), blocks: word(1), check: word(2) }
    }
    pub(super) fn write(self, header: &mut [u8]) {
        for (index, word) in [self.epoch, self.blocks, self.check].into_iter().enumerate() {
            header[MARK_AT + 4 * index..][..4].copy_from_slice(&word.to_le_bytes());
        }
    }
    pub(super) fn epoch(self) -> u32 {
        self.epoch
    }
    pub(super) fn exists(self) -> bool {
        self.epoch != 0
    }
    pub(super) fn bytes(self) -> u64 {
        u64::from(self.blocks) * ALIGN as u64
    }
    /// The number of the archive's file.
    pub(super) fn file(self) -> u16 {
        FILES[side(self.epoch)]
    }
}

/// The end of an archive, where the next batch goes. The default stands for no archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Tail {
    pub epoch: u32,
    pub bytes: u64,
    /// The number of batches so far.
    batches: u64,
    /// The checksum of the last batch's header.
    chain: Checksum,
}

impl Tail {
    /// The end of an archive that has only its header.
    fn empty(epoch: u32) -> Tail {
        Tail { epoch, bytes: FIRST_BATCH.into(), ..Tail::default() }
    }
    pub(super) fn mark(&self) -> Mark {
        let blocks = u32::try_from(self.bytes / ALIGN as u64).expect("an archive is below 16 TiB");
        Mark { epoch: self.epoch, blocks, check: u32_at(&self.chain, 0) }
    }
    /// The location of the next batch.
    pub(super) fn location(&self) -> Location {
        Location::in_archive(self.epoch, self.bytes)
    }
    fn after(&self, header: &BatchHeader, chain: Checksum) -> Tail {
        let bytes = self.bytes + u64::from(header.length);
        Tail { epoch: self.epoch, bytes, batches: header.number, chain }
    }
    /// Encodes the header block of a new epoch.
    pub(super) fn begin(options: &Options, epoch: u32, out: &mut [u8]) -> Tail {
        let Options { identity, shard, generation, .. } = *options;
        let file = FILES[side(epoch)];
        SegmentHeader { identity, shard, file, sequence: epoch, bytes: 0, generation }.write(out);
        Tail::empty(epoch)
    }
    /// Encodes the next batch into `out`, which has exactly its length. Returns the end after it.
    pub(super) fn append<'a>(
        &self,
        keys: &Keys,
        generation: u64,
        records: impl Iterator<Item = &'a Stored>,
        out: &mut [u8],
    ) -> Tail {
        let Location { segment, position } = self.location();
        let mut header = BatchHeader {
            previous: self.chain,
            last: self.chain,
            number: self.batches + 1,
            durable_through: 0,
            generation,
            first_ticket: 0,
            oldest: 0,
            segment,
            position,
            length: out.len() as u32,
            used: BATCH_HEADER as u32,
            records: 0,
            files: 0,
        };
        for stored in records {
            let at = At { segment, position: position + header.used, batch: header.number };
            header.last =
                record::write_record(keys, stored, at, header.last, &mut out[header.used as usize..]);
            header.used += record::record_bytes(stored) as u32;
            header.records += 1;
        }
        out[header.used as usize..].fill(0);
        self.after(&header, header.write(keys, out))
    }
}

/// Reads the header of a batch that is known to be durable. It must belong at `at`, end within `space` bytes,
/// and follow the checksum `previous` if that is known.
pub(super) fn durable_header(
    keys: &Keys,
    bytes: &[u8],
    (at, space): (Location, u64),
    previous: Option<Checksum>,
) -> Result<(BatchHeader, Checksum), Flaw> {
    let (header, checksum) = BatchHeader::read(keys, bytes)?;
    if (header.segment, header.position) != (at.segment, at.position) {
        return Err(Flaw::Misplaced);
    }
    if !header.is_sound(space) {
        return Err(Flaw::Length);
    }
    if previous.is_some_and(|previous| previous != header.previous) {
        return Err(Flaw::BatchChain);
    }
    Ok((header, checksum))
}

impl Expected {
    /// Visits the batches and records of the archive up to `mark`, and returns its end.
    pub(super) fn walk_archive(
        &self,
        keys: &Keys,
        source: &mut dyn Source,
        mark: Mark,
        visit: &mut dyn Visitor,
    ) -> Result<Tail, LogError> {
        if !mark.exists() {
            return Ok(Tail::default());
        }
        let file = mark.file();
        let path = || segment::path(&self.directory, file);
        let damaged = |offset, flaw| LogError::Damaged { file: path(), offset, flaw };
        self.check_archive_header(source, mark)?;
        let (mut tail, mut last) = (Tail::empty(mark.epoch), 0);
        while tail.bytes < mark.bytes() {
            last = tail.bytes;
            let block = source.read(file, last, ALIGN).map_err(|e| self.io(file, e))?;
            let place = (tail.location(), mark.bytes() - last);
            let (header, checksum) =
                durable_header(keys, block, place, Some(tail.chain)).map_err(|flaw| damaged(last, flaw))?;
            let bytes = source.read(file, last, header.length as usize).map_err(|e| self.io(file, e))?;
            scan::visit_batch(keys, &header, bytes, visit)
                .map_err(|(at, flaw)| damaged(last + at as u64, flaw))?;
            tail = tail.after(&header, checksum);
        }
        if tail.mark() == mark { Ok(tail) } else { Err(damaged(last, Flaw::BatchChain)) }
    }

    fn check_archive_header(&self, source: &mut dyn Source, mark: Mark) -> Result<(), LogError> {
        let (number, size) = (mark.file(), source.size(mark.file()));
        let file = segment::path(&self.directory, number);
        if size == 0 {
            return Err(LogError::MissingArchive { file, bytes: mark.bytes() });
        }
        let block = source.read(number, 0, ALIGN).map_err(|e| self.io(number, e))?;
        let (offset, flaw) = match SegmentHeader::read(block) {
            Found::Version(found) => return Err(LogError::Format { file, found, known: FORMAT_VERSION }),
            Found::Header(h) if h.identity != self.identity || h.shard != self.shard => {
                return Err(self.foreign(file, &h));
            }
            Found::Header(h) if h.file != number || h.sequence != mark.epoch => (0, Flaw::Misplaced),
            Found::Header(_) if size < mark.bytes() => (size, Flaw::Length),
            Found::Header(_) => return Ok(()),
            Found::Nothing => (0, Flaw::NoBatch),
        };
        Err(LogError::Damaged { file, offset, flaw })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_keeps_offsets_beyond_four_gibibytes_and_their_order() {
        let offsets = [4096, WINDOW_BYTES - 4096, WINDOW_BYTES, 5 << 30, 15 << 40];
        for epoch in [1, 2, 0x7fff, 0x8000, 0x1_0001] {
            let locations = offsets.map(|offset| Location::in_archive(epoch, offset));
            assert_eq!(locations.map(Location::offset), offsets);
            assert!(locations.is_sorted_by(|a, b| a.precedes(*b)));
            assert!(locations.iter().all(|at| at.is_in_epoch(epoch) && !at.is_in_epoch(epoch + 1)));
            assert!(locations.iter().all(|at| side(at.epoch().unwrap()) == side(epoch)));
            assert!(locations.iter().all(|at| at.precedes(Location { segment: 1, position: 4096 })));
        }
    }
}
