//! Repairs a log's files in place. Everything except the long bodies of entries is restored from the
//! `mirror`, the log's second copy. The caller obtains the long bodies from peers.
//!
//! The log's files are its segments and its *archive*, which holds the records that were still needed when
//! their segment was released.

use super::archive::{FILES, Mark, Tail};
use super::index::Location;
use super::mirror::{self, Mirrored};
use super::record::{BatchHeader, Keys, RecordHeader};
use super::scan::Survey;
use super::segment::{self, FIRST_BATCH, Found, SegmentHeader};
use super::{LogError, Options};
use crate::fs::{self, File};
use crate::io::driver::ALIGN;
use quorate_catalog::switch::untagged;
use quorate_core::base::{Digest, GroupId, Slot, SortedMap, SortedSet};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The size of each read when a whole file is read.
pub(super) const STEP_BYTES: usize = 1 << 20;

/// A live record whose header is intact, and whose body is not.
#[derive(Clone, Debug)]
pub struct MissingBody {
    /// The group id in the record.
    pub group: GroupId,
    /// The record's slot.
    pub slot: Slot,
    /// The digest of the body.
    pub digest: Digest,
    /// The length of the body.
    pub len: u32,
    /// The file that should hold the body.
    pub file: PathBuf,
    offset: u64,
}

impl MissingBody {
    pub(super) fn of(header: &RecordHeader, file: PathBuf) -> MissingBody {
        let offset = header.location().offset() + header.body_at() as u64;
        MissingBody {
            group: header.group,
            slot: header.place,
            digest: header.digest,
            len: header.body,
            file,
            offset,
        }
    }

    /// The error to report if the node has no peer to fetch the body from.
    pub fn error(&self) -> LogError {
        LogError::Damaged { file: self.file.clone(), offset: self.offset, flaw: super::record::Flaw::Body }
    }

    /// Writes the body back into the log, where the next start finds it. The group must not have compacted
    /// the slot. Blocks.
    pub fn put_back(&self, body: &[u8]) -> io::Result<()> {
        assert_eq!(Digest::of(body), self.digest, "the caller has verified it");
        let file = File::open_or_create(&self.file, 0o666)?;
        file.write_all_at(body, self.offset).and_then(|()| file.sync_all())
    }
}

/// The numbers of the log files that have a mirror file.
fn mirror_files(log: &Path) -> Vec<u16> {
    let number = |path: &PathBuf| match path.file_stem()?.to_str()? {
        "archive-1" => Some(FILES[0]),
        "archive-2" => Some(FILES[1]),
        name => name.parse().ok().filter(|number| (1..FILES[0]).contains(number)),
    };
    fs::list(&mirror::directory(log)).unwrap_or_default().iter().filter_map(number).collect()
}

fn read_mirror(log: &Path, file: u16) -> Vec<u8> {
    let content = |file: File| Ok(read(&file, 0, file.size()? as usize).0);
    File::open(&mirror::path(log, file)).and_then(content).unwrap_or_default()
}

/// Raises the survey's `durable_through` to the newest batch in the mirror. The mirror has only durable
/// batches, so none of them may be mistaken for a torn write.
pub(super) fn merge_mirror(keys: &Keys, log: &Path, survey: &mut Survey) {
    let older =
        Vec::from_iter(survey.segments.range(..survey.newest.unwrap_or(0)).map(|(_, header)| header.file));
    for file in mirror_files(log).into_iter().filter(|file| !FILES.contains(file) && !older.contains(file)) {
        let newest = mirror::batches(keys, &read_mirror(log, file)).map(|batch| batch.header.number).max();
        survey.statements.durable_through = survey.statements.durable_through.max(newest.unwrap_or(0));
    }
}

/// Whether batches that the mirror lacks may have been lost. That is so if the mirror does not end with an
/// empty batch, so that the log was busy when it stopped, and the log's own end is destroyed. Blocks.
pub fn has_unknown_end(options: &Options) -> bool {
    let (keys, log) = (Keys::derive(&options.identity, options.shard), &options.directory);
    let newest_in = |file: u16| {
        let bytes = read_mirror(log, file);
        let newest = mirror::batches(&keys, &bytes).max_by_key(|batch| batch.header.number)?;
        Some((file, newest.header))
    };
    let segments = mirror_files(log).into_iter().filter(|file| !FILES.contains(file));
    let newest = segments.filter_map(newest_in).max_by_key(|(_, header)| header.number);
    let Some((file, last)) = newest.filter(|(_, header)| 0 < header.records) else { return false };
    let Ok(file) = File::open(&segment::path(log, file)) else { return true };
    let has_batch = |position: u32| {
        let found = BatchHeader::read(&keys, &read(&file, position.into(), ALIGN).0);
        found.is_ok_and(|(header, _)| last.number <= header.number)
    };
    let size = match SegmentHeader::read(&read(&file, 0, ALIGN).0) {
        Found::Header(header) => header.bytes,
        _ => options.segment_bytes,
    };
    file.size().unwrap_or(0) < size.into()
        || !has_batch(last.position) && !has_batch(last.position + last.length)
}

/// The location at which the log once wrote a body. The file may have been reused since.
#[derive(Clone, Debug)]
pub struct BodyPlace {
    file: PathBuf,
    offset: u64,
    len: u32,
}

impl BodyPlace {
    /// Finds a group's long bodies that have these digests, whether or not the log still needs them. It
    /// searches all of the group's eras (the periods between protocol switches). Blocks.
    pub fn find(
        (log, keys): (&Path, &Keys),
        group: GroupId,
        wanted: &SortedSet<Digest>,
    ) -> Vec<(Digest, BodyPlace)> {
        let mut found = Vec::new();
        for file in mirror_files(log) {
            let bytes = read_mirror(log, file);
            let records = mirror::batches(keys, &bytes).flat_map(|batch| batch.records);
            for header in records.filter_map(|(_, record)| RecordHeader::read(keys, record).ok()) {
                if untagged(header.group) == group && wanted.contains(&header.digest) {
                    let MissingBody { file, offset, len, .. } =
                        MissingBody::of(&header, segment::path(log, file));
                    found.push((header.digest, BodyPlace { file, offset, len }));
                }
            }
        }
        found
    }

    /// The body, if it is still there and intact. Blocks.
    pub fn read(&self, digest: Digest) -> Option<Vec<u8>> {
        let (body, _) = read(&File::open(&self.file).ok()?, self.offset, self.len as usize);
        Some(body).filter(|body| Digest::of(body) == digest)
    }
}

/// The oldest needed segment, the file count and the archive's end, according to the newest batches in the
/// mirror.
#[derive(Default)]
struct Stated {
    oldest: u32,
    files: u16,
    archive: Mark,
}

/// Restores everything that the mirror has and the log lacks. Returns the files that it changed. Blocks.
pub fn restore_headers(options: &Options) -> Result<Vec<PathBuf>, LogError> {
    let (keys, log) = (Keys::derive(&options.identity, options.shard), &options.directory);
    let (files, mut stated, mut changed) = (mirror_files(log), Stated::default(), Vec::new());
    for file in &files {
        for Mirrored { header, header_bytes, .. } in mirror::batches(&keys, &read_mirror(log, *file)) {
            stated.oldest = stated.oldest.max(header.oldest);
            stated.files = stated.files.max(header.files);
            stated.archive = stated.archive.max(Mark::read(header_bytes));
        }
    }
    let io = |file: &Path| {
        let file = file.to_path_buf();
        move |error| LogError::Io { file, error }
    };
    if 0 < stated.files {
        fs::create_directory(log).map_err(io(log))?;
    }
    for file in (1..=stated.files).chain(stated.archive.exists().then(|| stated.archive.file())) {
        let (bytes, path) = (read_mirror(log, file), segment::path(log, file));
        let is_needed = |at: Location| match FILES.contains(&file) {
            true => at.is_in_epoch(stated.archive.epoch()) && at.offset() < stated.archive.bytes(),
            false => stated.oldest <= at.segment,
        };
        // An abandoned batch of the archive precedes its replacement at the same location, so the replacement
        // wins.
        let needed = mirror::batches(&keys, &bytes).filter(|batch| is_needed(batch.location()));
        let batches = SortedMap::from_iter(needed.map(|batch| (batch.location(), batch)));
        let was_there = fs::exists(&path);
        let restored = restore_file(options, (file, &path), &batches, stated.archive).map_err(io(&path))?;
        changed.extend((restored || !was_there).then_some(path));
    }
    // Startup also reads parts of the files that are no longer needed, so those must be readable too.
    for path in fs::list(log).unwrap_or_default() {
        if replace_bad_sectors(&path).map_err(io(&path))? && !changed.contains(&path) {
            changed.push(path);
        }
    }
    if !changed.is_empty() {
        fs::sync_directory(log).map_err(io(log))?;
    }
    Ok(changed)
}

/// Reads `len` bytes, and returns them with whether all were readable. An unreadable block is returned as
/// zeros. Writing it back makes the disk replace its sector.
pub(super) fn read(file: &File, offset: u64, len: usize) -> (Vec<u8>, bool) {
    let mut bytes = vec![0; len];
    let is_whole = file.read_exact_at(&mut bytes, offset).is_ok();
    if !is_whole {
        for (block, at) in bytes.chunks_mut(ALIGN).zip((offset..).step_by(ALIGN)) {
            block.fill(0);
            // A partial read at the end of the file keeps the bytes that it got.
            let _ = file.read_exact_at(block, at);
        }
    }
    (bytes, is_whole)
}

/// Rewrites the unreadable parts of a file, with zeros for the lost blocks. Returns whether there were any.
fn replace_bad_sectors(path: &Path) -> io::Result<bool> {
    let (file, mut is_changed) = (File::open_or_create(path, 0o666)?, false);
    let size = file.size()?;
    for at in (0..size).step_by(STEP_BYTES) {
        if let (bytes, false) = read(&file, at, STEP_BYTES.min((size - at) as usize)) {
            file.write_all_at(&bytes, at).and_then(|()| file.sync_all())?;
            is_changed = true;
        }
    }
    Ok(is_changed)
}

/// Restores one file's header, its length, and the mirrored parts of its `batches`. Returns whether anything
/// changed.
fn restore_file(
    options: &Options,
    (number, path): (u16, &Path),
    batches: &SortedMap<Location, Mirrored<'_>>,
    archive: Mark,
) -> io::Result<bool> {
    let file = File::open_or_create(path, 0o666)?;
    let Some((newest, last)) = batches.last_key_value() else { return Ok(false) };
    let (end, (mut block, _)) = (newest.offset() + u64::from(last.header.length), read(&file, 0, ALIGN));
    let sequence = if newest.is_archived() { archive.epoch() } else { newest.segment };
    let is_own =
        |it: &SegmentHeader| (it.identity, it.shard, it.file) == (options.identity, options.shard, number);
    let (mut size, mut is_changed) = (end.max(options.segment_bytes.into()), false);
    match SegmentHeader::read(&block) {
        // The file has since been reused for a later segment.
        Found::Header(header) if is_own(&header) && sequence < header.sequence => return Ok(false),
        Found::Header(header) if is_own(&header) && sequence == header.sequence => size = header.bytes.into(),
        _ if newest.is_archived() => {
            Tail::begin(options, sequence, &mut block);
            is_changed = true;
        }
        _ => {
            let (identity, shard, generation) = (options.identity, options.shard, last.header.generation);
            SegmentHeader { identity, shard, file: number, sequence, bytes: size as u32, generation }
                .write(&mut block);
            is_changed = true;
        }
    }
    if is_changed {
        file.write_all_at(&block[..FIRST_BATCH as usize], 0)?;
    }
    if !newest.is_archived() && file.size()? < size {
        file.set_len(size)?;
        is_changed = true;
    }
    let mut next = 0;
    for (at, batch) in batches.iter().filter(|(at, _)| at.is_archived() || at.segment == sequence) {
        if at.offset() < next {
            continue;
        }
        let (found, is_whole) = read(&file, at.offset(), batch.header.length as usize);
        let mut bytes = found.clone();
        for (offset, part) in [(0, batch.header_bytes)].iter().chain(&batch.records) {
            bytes[*offset..][..part.len()].copy_from_slice(part);
        }
        if bytes != found || !is_whole {
            file.write_all_at(&bytes, at.offset())?;
            is_changed = true;
        }
        next = at.offset() + bytes.len() as u64;
    }
    file.sync_all().map(|()| is_changed)
}
