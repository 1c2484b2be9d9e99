//! Reads a whole log and classifies its contents as valid, torn tail or damage. Recovery and
//! `quorate inspect` use it.
//!
//! - *Survey*: first, read every file's header, then the batch headers in the newest segment and in the files
//!   after it. They state up to which batch the log was durable, and the oldest segment needed (see the
//!   documentation of `log`).
//! - *Walk*: then follow the checksum chain from the oldest needed segment until a batch fails verification.
//! - *Verdict*: that batch is damage if a header records it as durable. Otherwise it is the end of the log.

use super::archive::Mark;
use super::record::{BatchHeader, Checksum, Flaw, Keys, RecordHeader, Records};
use super::segment::{self, FIRST_BATCH, Found, SegmentHeader};
use super::{FORMAT_VERSION, Identity, LogError};
use crate::io::driver::ALIGN;
use quorate_core::base::canary::{self, Canary};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

/// Read access to the log's files, which are numbered from 1.
pub trait Source {
    /// The numbers of the existing files.
    fn files(&self) -> Vec<u16>;
    /// Reads `len` bytes of a file from `offset`, or fewer at the end of the file.
    fn read(&mut self, file: u16, offset: u64, len: usize) -> io::Result<&[u8]>;
    /// The size of a file, in bytes.
    fn size(&self, file: u16) -> u64;
}

/// The directory of a log and its expected owner.
pub struct Expected {
    /// The segments' directory.
    pub directory: PathBuf,
    /// The cluster and node that must own the log.
    pub identity: Identity,
    /// The shard that must own the log.
    pub shard: u16,
}

/// The facts that batch headers record about the log, each as the maximum over the headers read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Statements {
    /// The newest batch that a header records as durable.
    pub durable_through: u64,
    /// The oldest segment that is needed.
    pub oldest: u32,
    /// The number of segment files that existed.
    pub files: u16,
    /// The end of the archive.
    pub archive: Mark,
}

impl Statements {
    fn merge(&mut self, header: &BatchHeader, bytes: &[u8]) {
        self.archive = self.archive.max(Mark::read(bytes));
        self.durable_through = self.durable_through.max(header.durable_through);
        self.oldest = self.oldest.max(header.oldest);
        self.files = self.files.max(header.files);
    }
}

/// The result of the survey: the segment files, and the facts in their batch headers.
pub struct Survey {
    /// The segment headers, by sequence number.
    pub segments: BTreeMap<u32, SegmentHeader>,
    /// The files without a valid header.
    pub without_header: Vec<u16>,
    /// What the batch headers state about durability and the oldest needed segment.
    pub statements: Statements,
    /// The newest segment whose first batch has a valid header.
    pub newest: Option<u32>,
}

/// An item that the walk visits.
pub enum Step<'a> {
    /// The start of a segment.
    Segment(&'a SegmentHeader),
    /// A valid batch. Its bodies have been verified too if no header records it as durable.
    Batch(&'a BatchHeader),
    /// A record of the preceding batch, and its body, which has not been checked against its digest.
    Record(&'a RecordHeader, &'a [u8]),
}

/// Receives the items of a walk.
pub(super) trait Visitor {
    fn step(&mut self, step: Step<'_>) -> Result<(), Flaw>;
    /// Called after the last record of a batch.
    fn end_batch(&mut self, _: &BatchHeader, _bytes: &[u8]) {}
}

impl<F: FnMut(Step<'_>) -> Result<(), Flaw>> Visitor for F {
    fn step(&mut self, step: Step<'_>) -> Result<(), Flaw> {
        self(step)
    }
}

/// The position at which a scan found the end of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct End {
    /// The segment that the next batch goes into.
    pub segment: u32,
    /// The offset of the next batch in that segment, in bytes.
    pub position: u32,
    /// The last valid batch's number; 0 if there is none.
    pub number: u64,
    /// The checksum of the last valid batch's header.
    pub chain: Checksum,
    /// The incarnation that wrote the last valid batch.
    pub generation: u64,
    /// What is wrong with the torn batch after the end, if there is one.
    pub torn: Option<Flaw>,
}

impl Expected {
    pub(super) fn foreign(&self, file: PathBuf, header: &SegmentHeader) -> LogError {
        let (found, found_shard) = (header.identity, header.shard);
        LogError::Foreign { file, found, found_shard, expected: self.identity, expected_shard: self.shard }
    }
    pub(super) fn io(&self, file: u16, error: io::Error) -> LogError {
        LogError::Io { file: segment::path(&self.directory, file), error }
    }
    /// Reads all segment headers, and the facts in the newest batch headers.
    pub fn survey(&self, keys: &Keys, source: &mut dyn Source) -> Result<Survey, LogError> {
        let mut survey = Survey {
            segments: BTreeMap::new(),
            without_header: Vec::new(),
            statements: Statements::default(),
            newest: None,
        };
        for file in source.files() {
            self.read_header(keys, source, file, &mut survey)?;
        }
        let newest = survey.newest.unwrap_or(0);
        let behind =
            survey.segments.range(newest..).map(|(_, h)| h.file).chain(survey.without_header.iter().copied());
        for file in behind.collect::<Vec<_>>() {
            self.merge_file(keys, source, file, &mut survey.statements)?;
        }
        Ok(survey)
    }
    fn read_header(
        &self,
        keys: &Keys,
        source: &mut dyn Source,
        file: u16,
        survey: &mut Survey,
    ) -> Result<(), LogError> {
        let size = source.size(file);
        let bytes = source.read(file, 0, 2 * ALIGN).map_err(|e| self.io(file, e))?;
        let path = || segment::path(&self.directory, file);
        let header = match SegmentHeader::read(bytes) {
            Found::Version(found) => {
                return Err(LogError::Format { file: path(), found, known: FORMAT_VERSION });
            }
            Found::Header(h) if h.identity != self.identity || h.shard != self.shard => {
                return Err(self.foreign(path(), &h));
            }
            // Ignore the header of a file that is shorter than the header says, or that is a copy of another
            // file.
            Found::Header(h) if u64::from(h.bytes) <= size && h.file == file => h,
            Found::Header(_) | Found::Nothing => {
                survey.without_header.push(file);
                return Ok(());
            }
        };
        survey.segments.insert(header.sequence, header);
        if let Ok((batch, _)) = BatchHeader::read(keys, bytes.get(ALIGN..).unwrap_or(&[])) {
            survey.statements.merge(&batch, &bytes[ALIGN..]);
            if batch.segment == header.sequence && batch.position == FIRST_BATCH {
                survey.newest = survey.newest.max(Some(header.sequence));
            }
        }
        Ok(())
    }
    /// Merges every batch header of a file into `statements`, whether or not the chain reaches it.
    fn merge_file(
        &self,
        keys: &Keys,
        source: &mut dyn Source,
        file: u16,
        statements: &mut Statements,
    ) -> Result<(), LogError> {
        let size = source.size(file);
        let mut offset = u64::from(FIRST_BATCH);
        while offset < size {
            let bytes = source.read(file, offset, 64 * ALIGN).map_err(|e| self.io(file, e))?;
            if bytes.is_empty() {
                break;
            }
            for block in bytes.chunks(ALIGN) {
                if let Ok((header, _)) = BatchHeader::read(keys, block) {
                    statements.merge(&header, block);
                }
            }
            offset += bytes.len() as u64;
        }
        Ok(())
    }

    /// Follows the checksum chain from the oldest needed segment. Returns `None` for a new log, which has no
    /// batch and no record of a durable one.
    pub fn walk(
        &self,
        keys: &Keys,
        source: &mut dyn Source,
        survey: &Survey,
        mut visit: &mut dyn FnMut(Step<'_>) -> Result<(), Flaw>,
    ) -> Result<Option<End>, LogError> {
        self.walk_with(keys, source, survey, &mut visit)
    }

    pub(super) fn walk_with(
        &self,
        keys: &Keys,
        source: &mut dyn Source,
        survey: &Survey,
        visit: &mut dyn Visitor,
    ) -> Result<Option<End>, LogError> {
        let Statements { durable_through, oldest, files, .. } = survey.statements;
        if let Some(number) = (1..=files).find(|n| !source.files().contains(n)) {
            return Err(LogError::MissingFile { file: segment::path(&self.directory, number), files });
        }
        let newest = match survey.newest {
            None if durable_through == 0 => return Ok(None),
            newest => newest.unwrap_or(0).max(oldest),
        };
        if let Some(sequence) = (oldest..=newest).find(|s| !survey.segments.contains_key(s)) {
            let directory = self.directory.clone();
            return Err(LogError::Missing { directory, sequence, oldest, newest });
        }
        let mut walker = Walker { expected: self, keys, source, survey, visit, end: None };
        for sequence in oldest..=newest {
            if !walker.segment(sequence)? {
                break;
            }
        }
        Ok(walker.end)
    }
}

struct Walker<'a> {
    expected: &'a Expected,
    keys: &'a Keys,
    source: &'a mut dyn Source,
    survey: &'a Survey,
    visit: &'a mut dyn Visitor,
    /// The end of the valid batches so far.
    end: Option<End>,
}

impl Walker<'_> {
    /// Walks through one segment. Returns false if the log ends in it.
    fn segment(&mut self, sequence: u32) -> Result<bool, LogError> {
        let header = self.survey.segments[&sequence];
        let visited = self.visit.step(Step::Segment(&header));
        visited.map_err(|flaw| self.damaged(header.file, 0, flaw))?;
        let mut position = FIRST_BATCH;
        loop {
            match self.batch(&header, position)? {
                Ok(length) => position += length,
                Err(flaw) => return self.verdict(&header, position, flaw),
            }
        }
    }

    /// Verifies and visits the batch at `position`. Returns its length if it is valid.
    fn batch(&mut self, segment: &SegmentHeader, position: u32) -> Result<Result<u32, Flaw>, LogError> {
        let file = segment.file;
        let header = match self.header(segment, position)? {
            Ok(header) => header,
            Err(flaw) => return Ok(Err(flaw)),
        };
        let length = header.0.length as usize;
        let read = self.source.read(file, u64::from(position), length);
        let bytes = read.map_err(|e| self.expected.io(file, e))?;
        if bytes.len() < length {
            return Ok(Err(Flaw::Length));
        }
        // A torn batch is truncated as a whole, so a batch that may not be durable is fully verified before
        // the visitor sees any of it.
        if self.survey.statements.durable_through < header.0.number
            && !canary::on(Canary::TornTailValid)
            && let Err(flaw) = verify(self.keys, &header.0, bytes)
        {
            return Ok(Err(flaw));
        }
        if let Err((at, flaw)) = visit_batch(self.keys, &header.0, bytes, self.visit) {
            return Err(self.damaged(file, u64::from(position) + at as u64, flaw));
        }
        let BatchHeader { number, generation, .. } = header.0;
        let (segment, position) = (segment.sequence, position + header.0.length);
        self.end = Some(End { segment, position, number, chain: header.1, generation, torn: None });
        Ok(Ok(header.0.length))
    }
    /// The header at `position`, if it belongs to the next batch of the chain.
    fn header(
        &mut self,
        segment: &SegmentHeader,
        position: u32,
    ) -> Result<Result<(BatchHeader, Checksum), Flaw>, LogError> {
        if segment.bytes - position < ALIGN as u32 {
            return Ok(Err(Flaw::NoBatch));
        }
        let read = self.source.read(segment.file, u64::from(position), ALIGN);
        let bytes = read.map_err(|e| self.expected.io(segment.file, e))?;
        let (header, checksum) = match BatchHeader::read(self.keys, bytes) {
            Ok(header) => header,
            Err(flaw) => return Ok(Err(flaw)),
        };
        let misplaced = header.segment != segment.sequence || header.position != position;
        let sound = header.is_sound((segment.bytes - position).into());
        let follows = self.end.is_none_or(|end| {
            header.number == end.number + 1
                && header.previous == end.chain
                && end.generation <= header.generation
        });
        Ok(match (misplaced, sound, follows) {
            (true, ..) => Err(Flaw::Misplaced),
            (_, false, _) => Err(Flaw::Length),
            (_, _, false) => Err(Flaw::BatchChain),
            _ => Ok((header, checksum)),
        })
    }

    /// Decides why there is no valid batch at `position`. Returns true if the log continues in the next
    /// segment, false if it ends here, and an error if it is damaged.
    fn verdict(&mut self, segment: &SegmentHeader, position: u32, flaw: Flaw) -> Result<bool, LogError> {
        let next = self.survey.segments.get(&(segment.sequence + 1)).copied();
        if let (Some(next), Some(_)) = (next, self.end)
            && self.header(&next, FIRST_BATCH)?.is_ok()
        {
            return Ok(true);
        }
        let expected = self.end.map_or(0, |end| end.number + 1);
        let was_durable = expected <= self.survey.statements.durable_through;
        if expected == 0 || was_durable && !canary::on(Canary::DamageCutAsTorn) {
            let (file, offset, flaw) = match next {
                Some(next) if expected != 0 && self.is_in_next(segment, position, &next, expected)? => {
                    let flaw = self.header(&next, FIRST_BATCH)?.err().unwrap_or(flaw);
                    (next.file, FIRST_BATCH, flaw)
                }
                _ => (segment.file, position, flaw),
            };
            return Err(self.damaged(file, u64::from(offset), flaw));
        }
        if let Some(end) = &mut self.end {
            // New batches will be written at `position`, even if that is the end of the segment.
            (end.segment, end.position) = (segment.sequence, position);
            end.torn = (flaw != Flaw::NoBatch).then_some(flaw);
        }
        Ok(false)
    }
    /// Whether the damaged batch was the first of the next segment, and not one at `position`. That is so if
    /// this segment has no batch from `position` on, and the next segment does not begin with a later batch.
    fn is_in_next(
        &mut self,
        segment: &SegmentHeader,
        position: u32,
        next: &SegmentHeader,
        expected: u64,
    ) -> Result<bool, LogError> {
        for at in (position..segment.bytes).step_by(ALIGN) {
            if self.number_at(segment, at)?.is_some() {
                return Ok(false);
            }
        }
        Ok(self.number_at(next, FIRST_BATCH)?.is_none_or(|number| number <= expected))
    }
    /// The number of the batch whose header is at `position`, if there is one.
    fn number_at(&mut self, segment: &SegmentHeader, position: u32) -> Result<Option<u64>, LogError> {
        let read = self.source.read(segment.file, u64::from(position), ALIGN);
        let bytes = read.map_err(|e| self.expected.io(segment.file, e))?;
        let header = BatchHeader::read(self.keys, bytes).ok().map(|(header, _)| header);
        let here = header.filter(|h| h.segment == segment.sequence && h.position == position);
        Ok(here.map(|h| h.number))
    }
    fn damaged(&self, file: u16, offset: u64, flaw: Flaw) -> LogError {
        LogError::Damaged { file: segment::path(&self.expected.directory, file), offset, flaw }
    }
}

/// Verifies a whole batch, including its bodies.
fn verify(keys: &Keys, header: &BatchHeader, bytes: &[u8]) -> Result<(), Flaw> {
    let mut records = Records::of(keys, *header, bytes);
    while let Some(record) = records.read() {
        let record = record?;
        if !record.header.fits(record.body) {
            return Err(Flaw::Body);
        }
    }
    Ok(())
}

/// Verifies a batch and passes it and its records to the visitor. An error includes its offset in the batch.
pub(super) fn visit_batch(
    keys: &Keys,
    header: &BatchHeader,
    bytes: &[u8],
    visit: &mut dyn Visitor,
) -> Result<(), (usize, Flaw)> {
    visit.step(Step::Batch(header)).map_err(|flaw| (0, flaw))?;
    let mut records = Records::of(keys, *header, bytes);
    while let Some(record) = records.read() {
        let record = record.map_err(|flaw| (records.at(), flaw))?;
        visit.step(Step::Record(&record.header, record.body)).map_err(|flaw| (record.at, flaw))?;
    }
    visit.end_batch(header, bytes);
    Ok(())
}
