//! `quorate inspect log|superblock DIR`: reads a node's files offline and validates them as startup would,
//! without changing them.
//!
//! Unlike startup, it verifies the body of every record, including obsolete ones.
//!
//! The log is a series of *segments* (files), each of which holds *batches* (disk writes) of records. The
//! *archive* holds the records that were still needed when their segment was released. The *superblock* names
//! the node and counts its *incarnations* (runs).

use super::archive::{self, Mark};
use super::index::Index;
use super::live::Live;
use super::record::{BatchHeader, Flaw, Keys, RecordHeader};
use super::scan::{Expected, Source, Step};
use super::superblock::{self, Copy, Superblock};
use super::{Identity, LogError, SuperblockError, segment};
use crate::fs::File;
use bytes::Bytes;
use quorate_catalog::Catalog;
use quorate_core::base::hex::to_hex;
use quorate_core::base::{GroupId, SortedMap};
use quorate_core::wire::record::CATALOG_RECORDS;
use serde::Serialize;
use std::fmt;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The size of each read.
const WINDOW: usize = 1 << 20;

/// The contents of a superblock, as `quorate inspect` reports them.
#[derive(Clone, Debug, Serialize)]
pub struct SuperblockReport {
    /// The superblock's path.
    pub file: PathBuf,
    /// The cluster's id, in hexadecimal.
    pub cluster: String,
    /// The node's id.
    pub node: u8,
    /// How often the node has started.
    pub generation: u64,
    /// Whether the node has created its log.
    pub established: bool,
    /// The state of each of the two copies, as text.
    pub copies: [String; 2],
    /// For each copy, whether this version can start from it.
    pub is_valid: [bool; 2],
}

/// One item of a log listing. Items come in log order.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "line", rename_all = "snake_case")]
pub enum Line {
    /// The start of the archive, which precedes the segments.
    Archive {
        /// The archive's file.
        file: PathBuf,
        /// The archive's epoch, which increases by one with each compaction.
        epoch: u32,
        /// The archive's length, in bytes.
        bytes: u64,
    },
    /// A record of the archive.
    Archived {
        /// The record's offset in the file, in bytes.
        offset: u64,
        /// The group that the record belongs to.
        group: u32,
        /// The record's kind.
        kind: String,
        /// Its slot, for kinds that have one.
        place: u64,
        /// The length of its body, in bytes.
        body_bytes: u32,
        /// The body's digest, in hexadecimal.
        digest: String,
    },
    /// The start of a segment.
    Segment {
        /// The segment's file.
        file: PathBuf,
        /// The segment's sequence number.
        sequence: u32,
        /// The segment's size, in bytes.
        bytes: u32,
        /// The incarnation of the node that prepared the segment.
        generation: u64,
    },
    /// A batch: the records of one disk write.
    Batch {
        /// The batch's number, from 1.
        number: u64,
        /// The sequence number of the batch's segment.
        segment: u32,
        /// The batch's offset in the segment, in bytes.
        offset: u32,
        /// The batch's length, in bytes.
        bytes: u32,
        /// The number of records in the batch.
        records: u32,
        /// All batches up to this number were durable when this one was submitted.
        durable_through: u64,
        /// The oldest segment that was needed.
        oldest_segment: u32,
        /// The incarnation of the node that wrote the batch.
        generation: u64,
    },
    /// A record of the preceding batch.
    Record {
        /// The record's offset in the segment, in bytes.
        offset: u32,
        /// The group that the record belongs to.
        group: u32,
        /// The record's kind.
        kind: String,
        /// Its slot, for kinds that have one.
        place: u64,
        /// Its ticket: its sequence number within the incarnation that wrote it.
        ticket: u64,
        /// The length of its protocol metadata, in bytes.
        meta_bytes: usize,
        /// The length of its body, in bytes.
        body_bytes: u32,
        /// The body's digest, in hexadecimal.
        digest: String,
    },
}

/// A summary of a log.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LogReport {
    /// The number of segment files, including those that are no longer needed.
    pub files: usize,
    /// The number of segments still needed.
    pub segments: u64,
    /// The number of batches in those segments.
    pub batches: u64,
    /// The number of records in those segments.
    pub records: u64,
    /// The total size of those batches, in bytes.
    pub bytes: u64,
    /// The newest batch that a later one records as durable.
    pub durable_through: u64,
    /// The newest batch.
    pub last_batch: u64,
    /// The incarnation of the node that wrote the newest batch.
    pub generation: u64,
    /// What is wrong with the torn tail after the last batch, if there is one. Startup would truncate it.
    pub torn: Option<String>,
    /// One report per group.
    pub groups: Vec<GroupReport>,
    /// Bytes of the records that are still needed, in segments and archive.
    pub live_bytes: u64,
    /// The archive, if the log has one.
    pub archive: Option<ArchiveReport>,
    /// The newest catalog in the log.
    #[serde(skip)]
    pub catalog: Option<Catalog>,
}

/// A summary of a log's archive.
#[derive(Clone, Debug, Serialize)]
pub struct ArchiveReport {
    /// The archive's file.
    pub file: PathBuf,
    /// The archive's epoch, which increases by one with each compaction.
    pub epoch: u32,
    /// The archive's length, in bytes. The file may be longer.
    pub bytes: u64,
    /// The number of its records, live or not.
    pub records: u64,
    /// Bytes of its records that are still needed.
    pub live_bytes: u64,
}

/// A summary of one group's records in a log.
#[derive(Clone, Debug, Serialize)]
pub struct GroupReport {
    /// The group's id.
    pub group: u32,
    /// The compaction point. Slots at and below it are no longer needed.
    pub floor: u64,
    /// The first slot with an entry.
    pub first: u64,
    /// The last slot with an entry, or `first - 1` if there is none.
    pub last: u64,
    /// Whether there is a vote.
    pub vote: bool,
    /// Bytes of its records that are still needed.
    pub live_bytes: u64,
    /// The part of `live_bytes` that is in the archive.
    pub archived_bytes: u64,
}

/// Reads a data directory's superblock. Fails where startup would, except that it does not check which node
/// owns the directory.
pub fn superblock(data: &Path) -> Result<SuperblockReport, SuperblockError> {
    let (file, bytes) = read_superblock(data)?;
    let Superblock { identity, generation, established, .. } = superblock::validate(&file, &bytes, None)?;
    let found = superblock::copies(&bytes);
    let copies = found.map(|copy| match copy {
        Copy::Valid(s) => format!("valid, generation {}", s.generation),
        Copy::Version(v) => format!("format version {v}"),
        Copy::Damaged => "damaged".to_string(),
    });
    let cluster = to_hex(&identity.cluster);
    let is_valid = found.map(|copy| matches!(copy, Copy::Valid(_)));
    Ok(SuperblockReport { file, cluster, node: identity.node.0, generation, established, copies, is_valid })
}
/// Returns the cluster and node that own a data directory.
pub fn identity(data: &Path) -> Result<Identity, SuperblockError> {
    let (file, bytes) = read_superblock(data)?;
    superblock::validate(&file, &bytes, None).map(|s| s.identity)
}

fn read_superblock(data: &Path) -> Result<(PathBuf, Vec<u8>), SuperblockError> {
    let file = superblock::path(data);
    match std::fs::read(&file) {
        Ok(bytes) => Ok((file, bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(SuperblockError::Missing { file }),
        Err(error) => Err(SuperblockError::Io { file, error }),
    }
}

/// Reads and checks a shard's log in a data directory. Calls `progress` with the bytes done and the total,
/// and `on_line` with every item of the log. Fails where startup would.
pub fn log(
    data: &Path,
    identity: Identity,
    shard: u16,
    progress: &mut dyn FnMut(u64, u64),
    on_line: &mut dyn FnMut(Line),
) -> Result<LogReport, LogError> {
    let directory = super::directory(data, shard);
    let keys = Keys::derive(&identity, shard);
    let expected = Expected { directory, identity, shard };
    let mut files = Files::open(&expected.directory)?;
    let survey = expected.survey(&keys, &mut files)?;
    let mark = survey.statements.archive;
    let segments = survey.segments.range(survey.statements.oldest..).map(|(_, h)| u64::from(h.bytes));
    let total = mark.bytes() + segments.sum::<u64>();
    let mut report = LogReport { files: files.files().len(), ..LogReport::default() };
    let (mut index, mut done, mut began) = (Index::default(), 0, mark.bytes());
    let live = Live::find(&expected, &keys, &mut files, &survey)?;
    let mut take = |record: &RecordHeader, body: &[u8]| {
        let stored = record.with_body(Bytes::copy_from_slice(body))?;
        let is_live = live.as_ref().is_none_or(|live| live.contains(record));
        if is_live { index.insert(&stored, record.location()) } else { Ok(()) }
    };
    if mark.exists() {
        report.archive = Some(read_archive(&expected, &keys, &mut files, mark, &mut take, on_line)?);
    }
    let end = expected.walk(&keys, &mut files, &survey, &mut |step| {
        match step {
            Step::Segment(header) => {
                (done, began) = (began, began + u64::from(header.bytes));
                report.segments += 1;
                let file = segment::path(&expected.directory, header.file);
                let (sequence, bytes, generation) = (header.sequence, header.bytes, header.generation);
                on_line(Line::Segment { file, sequence, bytes, generation });
            }
            Step::Batch(header) => {
                report.batches += 1;
                report.bytes += u64::from(header.length);
                progress(done + u64::from(header.position + header.length), total);
                on_line(Line::batch(header));
            }
            Step::Record(record, body) => {
                report.records += 1;
                take(record, body)?;
                on_line(Line::record(record));
            }
        }
        Ok(())
    })?;
    progress(total, total);
    report.durable_through = survey.statements.durable_through;
    report.groups = groups(&index);
    let usage = index.usage();
    report.live_bytes = usage.in_segments + usage.in_archive;
    report.archive.iter_mut().for_each(|archive| archive.live_bytes = usage.in_archive);
    let catalog = index.group(CATALOG_RECORDS).and_then(|group| group.vote.as_ref());
    report.catalog = catalog.and_then(|stored| Catalog::decode(stored.body.bytes()));
    if let Some(end) = end {
        (report.last_batch, report.generation) = (end.number, end.generation);
        report.torn = end.torn.map(|flaw| flaw.to_string());
    }
    Ok(report)
}
fn read_archive(
    expected: &Expected,
    keys: &Keys,
    files: &mut Files,
    mark: Mark,
    take: &mut impl FnMut(&RecordHeader, &[u8]) -> Result<(), Flaw>,
    on_line: &mut dyn FnMut(Line),
) -> Result<ArchiveReport, LogError> {
    let (file, epoch, bytes) = (segment::path(&expected.directory, mark.file()), mark.epoch(), mark.bytes());
    on_line(Line::Archive { file: file.clone(), epoch, bytes });
    let mut records = 0;
    expected.walk_archive(keys, files, mark, &mut |step: Step<'_>| {
        if let Step::Record(record, body) = step {
            records += 1;
            take(record, body)?;
            on_line(Line::archived(record));
        }
        Ok(())
    })?;
    Ok(ArchiveReport { file, epoch, bytes, records, live_bytes: 0 })
}
/// Raft stores its entries in sequence. PBFT stores each as a value record, in any order.
fn groups(index: &Index) -> Vec<GroupReport> {
    let report = |(id, group): (GroupId, &super::index::Group)| {
        let floor = group.compacted_slot().0;
        let places = group.places().chain(group.value_places().map(|place| place.0));
        let archived = group.extents().filter(|extent| extent.at.is_archived());
        GroupReport {
            group: id.0,
            floor,
            first: places.clone().min().unwrap_or(floor + 1),
            last: places.max().unwrap_or(floor),
            vote: group.vote.is_some(),
            live_bytes: group.extents().map(|extent| u64::from(extent.bytes)).sum(),
            archived_bytes: archived.map(|extent| u64::from(extent.bytes)).sum(),
        }
    };
    index.groups().filter(|(id, _)| *id != CATALOG_RECORDS).map(report).collect()
}

impl Line {
    fn batch(header: &BatchHeader) -> Line {
        Line::Batch {
            number: header.number,
            segment: header.segment,
            offset: header.position,
            bytes: header.length,
            records: header.records,
            durable_through: header.durable_through,
            oldest_segment: header.oldest,
            generation: header.generation,
        }
    }
    fn archived(header: &RecordHeader) -> Line {
        Line::Archived {
            offset: header.location().offset(),
            group: header.group.0,
            kind: format!("{:?}", header.kind).to_lowercase(),
            place: header.place.0,
            body_bytes: header.body,
            digest: to_hex(&header.digest.0),
        }
    }
    fn record(header: &RecordHeader) -> Line {
        Line::Record {
            offset: header.position,
            group: header.group.0,
            kind: format!("{:?}", header.kind).to_lowercase(),
            place: header.place.0,
            ticket: header.ticket.0,
            meta_bytes: header.meta.bytes().len(),
            body_bytes: header.body,
            digest: to_hex(&header.digest.0),
        }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Line::Archive { file, epoch, bytes } => {
                write!(f, "archive in {}, {bytes} bytes, epoch {epoch}", file.display())
            }
            Line::Archived { offset, group, kind, place, body_bytes, digest } => write!(
                f,
                "    {kind} of group {group} at {offset}, slot {place}, body {body_bytes} bytes {}",
                &digest[..16]
            ),
            Line::Segment { file, sequence, bytes, generation } => {
                write!(f, "segment {sequence} in {}, {bytes} bytes, generation {generation}", file.display())
            }
            Line::Batch {
                number,
                offset,
                bytes,
                records,
                durable_through,
                oldest_segment,
                generation,
                ..
            } => write!(
                f,
                "  batch {number} at {offset}, {bytes} bytes, {records} records, durable through {durable_through}, \
                 oldest segment {oldest_segment}, generation {generation}"
            ),
            Line::Record { offset, group, kind, place, ticket, body_bytes, digest, .. } => write!(
                f,
                "    {kind} of group {group} at {offset}, slot {place}, write {ticket}, body {body_bytes} bytes {}",
                &digest[..16]
            ),
        }
    }
}

/// The files, read through the page cache.
pub(super) struct Files {
    files: SortedMap<u16, (File, u64)>,
    window: Vec<u8>,
    /// File and offset of the window.
    at: (u16, u64),
}

impl Files {
    pub(super) fn open(directory: &Path) -> Result<Files, LogError> {
        let io = |error| LogError::Io { file: directory.to_path_buf(), error };
        let mut files = SortedMap::new();
        for path in crate::fs::list(directory).map_err(io)? {
            let name = path.file_name().unwrap_or_default();
            let number = name.to_str().and_then(|n| n.strip_suffix(".wal")).and_then(|n| n.parse().ok());
            let is_named = |file: &u16| segment::path(directory, *file).ends_with(name);
            let Some(number) = number.or(archive::FILES.into_iter().find(is_named)) else { continue };
            let file = File::open(&segment::path(directory, number)).map_err(io)?;
            let size = file.size().map_err(io)?;
            files.insert(number, (file, size));
        }
        Ok(Files { files, window: Vec::new(), at: (0, 0) })
    }
}

impl Source for Files {
    fn files(&self) -> Vec<u16> {
        self.files.keys().copied().filter(|file| !archive::FILES.contains(file)).collect()
    }
    fn size(&self, file: u16) -> u64 {
        self.files.get(&file).map_or(0, |(_, size)| *size)
    }
    fn read(&mut self, number: u16, offset: u64, len: usize) -> io::Result<&[u8]> {
        let (file, size) = &self.files[&number];
        let len = len.min(size.saturating_sub(offset) as usize);
        let end = self.at.1 + self.window.len() as u64;
        if self.at.0 != number || offset < self.at.1 || end < offset + len as u64 {
            self.window.resize(WINDOW.max(len).min(size.saturating_sub(offset) as usize), 0);
            self.at = (0, 0);
            file.read_exact_at(&mut self.window, offset)?;
            self.at = (number, offset);
        }
        let from = (offset - self.at.1) as usize;
        Ok(&self.window[from..from + len])
    }
}
