//! The files that hold a shard's long values. All calls block.
//!
//! Values are appended to numbered *segments*. Each has a file of values and an index file with one *row* per
//! value:
//!
//! ```text
//! N.values   value...
//! N.index    (group u32 · digest 28 · length u32 · offset u32 · checksum 8)...
//! ```
//!
//! A row is written once its value is durable, and snapshots refer only to values whose rows are durable. So
//! startup reads just the index files, and skips any row that fails its checksum. The checksum covers the
//! segment's number too.
//!
//! A value is *live* while a key or a snapshot refers to it, and otherwise *dead*.

use quorate_core::base::{Arrange, GroupId, SortedMap, SortedSet};
use quorate_runtime::config::Resolved;
use quorate_runtime::fs::{self, File};
use quorate_store::values::{Batch, Files, Location, ROW_BYTES, Row, ValueDigest, Values, hash_all};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The bytes of a row before its checksum.
const CHECKED_BYTES: usize = ROW_BYTES + 4;
const STORED_ROW_BYTES: usize = CHECKED_BYTES + 8;
const ROWS_HASHED_TOGETHER: usize = 256;
/// The target size of a segment, unless the log's segments are smaller.
const SEGMENT_BYTES: u64 = 16 << 20;
const BLOCK_BYTES: u64 = 4096;
/// An offline tool keeps at most this many bytes of a group's long values in memory.
const OFFLINE_CACHE_BYTES: u64 = 64 << 20;
/// The exit status of a command that fails because of a file or the disk.
const EXIT_IO: i32 = 6;

/// A shard's values, and their directory.
#[derive(Clone)]
pub struct ValueFiles {
    /// The index and the cache.
    pub values: Arc<Values>,
    folder: Folder,
}

#[derive(Clone)]
struct Folder(Arc<Path>);

impl Folder {
    fn path(&self, segment: u32, extension: &str) -> PathBuf {
        self.0.join(format!("{segment:08}.{extension}"))
    }
}

impl Files for Folder {
    fn read(&self, at: Location) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; at.len as usize];
        File::open(&self.path(at.segment, "values"))?.read_exact_at(&mut bytes, at.offset.into())?;
        Ok(bytes)
    }
    /// After a failure the batches are written again, because the kernel may have dropped their pages.
    fn write(&self, values: &Values, batches: &[Arc<Batch>]) -> io::Result<()> {
        for batches in batches.chunk_by(|one, next| one.segment == next.segment) {
            let segment = batches[0].segment;
            // The file, or its directory, may have been deleted.
            let is_new = batches[0].offset == 0 || !fs::exists(&self.path(segment, "values"));
            if is_new {
                fs::create_directory(&self.0)?;
            }
            let file = File::open_or_create(&self.path(segment, "values"), 0o666)?;
            let index = File::open_or_create(&self.path(segment, "index"), 0o666)?;
            batches.iter().try_for_each(|batch| file.write_all_at(&batch.values, batch.offset.into()))?;
            file.sync_all()?;
            if is_new {
                fs::sync_directory(&self.0)?;
            }
            let rows = Vec::from_iter(batches.iter().map(|batch| encode_rows(batch))).concat();
            index.write_all_at(&rows, u64::from(batches[0].first_row) * STORED_ROW_BYTES as u64)?;
            index.sync_all()?;
            // Release the page cache: the value cache holds what is worth keeping, and cold reads bypass the
            // page cache.
            file.descriptor().into_iter().for_each(quorate_runtime::io::page_cache::release);
            values.written(batches.len());
        }
        Ok(())
    }
    fn unlist(&self, at: Location) -> io::Result<()> {
        let path = self.path(at.segment, "index");
        let is_it = |row: Option<(Location, Row)>| row.is_some_and(|(listed, _)| listed == at);
        let Some(row) = decode_rows(at.segment, &fs::read(&path)?).position(is_it) else { return Ok(()) };
        let index = File::open_or_create(&path, 0o666)?;
        index
            .write_all_at(&[0; STORED_ROW_BYTES], (row * STORED_ROW_BYTES) as u64)
            .and_then(|()| index.sync_all())
    }
    fn describe(&self, segment: u32) -> String {
        self.path(segment, "values").display().to_string()
    }
    fn fail(&self, why: &str) -> ! {
        let why = unreadable(why);
        assert!(!crate::sync::env::is_simulated(), "{why}");
        eprintln!("quorate: {why}");
        quorate_runtime::io::restart::after_failure();
        std::process::exit(EXIT_IO)
    }
}

/// The message with which a node stops when a running command needs an unreadable value.
fn unreadable(why: &str) -> String {
    format!("{why}. Cure: check the disk; then restart the node, or replace it if the value stays unreadable")
}

/// Computes the checksums of a segment's stored rows, ignoring the checksums that they contain.
fn checksums(segment: u32, rows: &[[u8; STORED_ROW_BYTES]]) -> impl Iterator<Item = [u8; 8]> {
    let covered = move |row: &[u8; STORED_ROW_BYTES]| {
        let mut bytes = [0; 4 + CHECKED_BYTES];
        bytes[..4].copy_from_slice(&segment.to_le_bytes());
        bytes[4..].copy_from_slice(&row[..CHECKED_BYTES]);
        bytes
    };
    let hashes =
        move |rows: &[_]| hash_all(Vec::from_iter(rows.iter().map(covered)).iter().map(|it| &it[..]));
    rows.chunks(ROWS_HASHED_TOGETHER)
        .flat_map(hashes)
        .map(|hash| *hash.first_chunk().expect("a hash has 32 bytes"))
}

fn encode_rows(batch: &Batch) -> Vec<u8> {
    let (mut out, mut offset) =
        (Vec::with_capacity(batch.rows.len() / ROW_BYTES * STORED_ROW_BYTES), batch.offset);
    for row in batch.rows.as_chunks::<ROW_BYTES>().0 {
        out.extend_from_slice(row);
        out.extend_from_slice(&offset.to_le_bytes());
        out.extend_from_slice(&[0; STORED_ROW_BYTES - CHECKED_BYTES]);
        offset += Row::decode(row).len;
    }
    let rows = out.as_chunks_mut().0;
    let sums = Vec::from_iter(checksums(batch.segment, rows));
    rows.iter_mut().zip(sums).for_each(|(row, sum)| row[CHECKED_BYTES..].copy_from_slice(&sum));
    out
}

/// The rows of an index file, with `None` for each that fails its checksum.
fn decode_rows(segment: u32, index: &[u8]) -> impl Iterator<Item = Option<(Location, Row)>> {
    let rows = index.as_chunks().0;
    rows.iter().zip(checksums(segment, rows)).map(move |(bytes, sum)| {
        let (checked, stated) = bytes.split_at(CHECKED_BYTES);
        let (row, offset) = (Row::decode(checked.first_chunk()?), u32::from_le_bytes(*checked.last_chunk()?));
        (sum == stated).then_some((Location { segment, offset, len: row.len }, row))
    })
}

fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}

/// The directory of a shard's values.
pub fn directory(data: &Path, shard: u8) -> PathBuf {
    data.join(if shard == 0 { "values".into() } else { format!("values-{shard}") })
}

/// The numbers of the segments in a directory of values.
pub fn segments(directory: &Path) -> io::Result<SortedSet<u32>> {
    let number =
        |path: &PathBuf| path.file_stem()?.to_str()?.parse().ok().filter(|number| *number < u32::MAX);
    Ok(unless_missing(fs::list(directory))?.iter().filter_map(number).collect())
}

/// The two files of a segment.
pub fn paths(directory: &Path, segment: u32) -> [PathBuf; 2] {
    ["values", "index"].map(|extension| Folder(directory.into()).path(segment, extension))
}

impl ValueFiles {
    fn new(directory: &Path, cache_bytes: u64, segment_bytes: u64) -> ValueFiles {
        let folder = Folder(directory.into());
        // The hash key of the in-memory index is random, but nothing depends on the order of its entries.
        let secret = [0, 1].map(|half| RandomState::new().hash_one(half).to_le_bytes());
        let secret = *secret.as_flattened().first_chunk().expect("it has two halves");
        let values = Values::new(Box::new(folder.clone()), secret, cache_bytes, segment_bytes as u32);
        ValueFiles { values, folder }
    }

    /// Creates the values for a state that an offline tool builds. Its segments are numbered above `last`.
    pub fn offline(directory: &Path, last: u32, cache_bytes: u64) -> Arc<Values> {
        let ValueFiles { values, .. } =
            ValueFiles::new(directory, cache_bytes.min(OFFLINE_CACHE_BYTES), SEGMENT_BYTES);
        values.recover(last, std::iter::empty());
        values
    }

    /// Reads the index. The directory is made when the first value is written.
    pub(crate) fn open(config: &Resolved, shard: u8, cache_bytes: u64) -> io::Result<ValueFiles> {
        let directory = directory(&config.node.dir, shard);
        let files = ValueFiles::new(&directory, cache_bytes, SEGMENT_BYTES.min(config.log.segment_bytes));
        for segment in &segments(&directory)? {
            files.values.recover(*segment, files.rows(*segment)?.into_iter());
            files.values.recover_size(*segment, unless_missing(fs::size(&files.path(*segment)))?);
        }
        Ok(files)
    }

    /// Syncs the index files, which a killed process may have left unsynced, because new snapshots may refer
    /// to their rows.
    pub fn settle(&self) -> io::Result<()> {
        let paths = unless_missing(fs::list(&self.folder.0))?;
        let mut indexes = paths.iter().filter(|path| path.extension().is_some_and(|it| it == "index"));
        indexes.try_for_each(|path| File::open(path)?.sync_all())
    }

    /// The file with a segment's values.
    pub(crate) fn path(&self, segment: u32) -> PathBuf {
        self.folder.path(segment, "values")
    }

    /// The values of a segment, by rising offset.
    pub(crate) fn rows(&self, segment: u32) -> io::Result<Vec<(Location, Row)>> {
        let size = unless_missing(fs::size(&self.path(segment)))?;
        let index = unless_missing(fs::read(&self.folder.path(segment, "index")))?;
        let rows = decode_rows(segment, &index).flatten();
        Ok(rows.filter(|(at, _)| u64::from(at.offset) + u64::from(at.len) <= size).collect())
    }

    /// Like `rows`, but includes the values that a truncated or deleted file lacks.
    pub(crate) fn listed_rows(&self, segment: u32) -> Vec<(Location, Row)> {
        let index = fs::read(&self.folder.path(segment, "index")).unwrap_or_default();
        decode_rows(segment, &index).flatten().collect()
    }

    /// Verifies these consecutive values, and returns their total size.
    pub(crate) fn scrub(&self, rows: &[(Location, Row)]) -> usize {
        let Some(((first, _), (last, _))) = rows.first().zip(rows.last()) else { return 0 };
        let all = Location { len: last.offset + last.len - first.offset, ..*first };
        let bytes = self.folder.read(all).unwrap_or_default();
        if let Ok(file) = File::open(&self.path(first.segment)) {
            file.descriptor().into_iter().for_each(quorate_runtime::io::page_cache::release);
        }
        let value = |(at, _): &(Location, Row)| {
            let rest = bytes.get((at.offset - first.offset) as usize..);
            rest.and_then(|it| it.get(..at.len as usize)).unwrap_or_default()
        };
        for ((at, row), digest) in rows.iter().zip(ValueDigest::of_all(rows.iter().map(value))) {
            if digest != row.digest && self.values.is_live_at(*at, row) {
                // Read the value again by itself, which records it as damaged if that fails too.
                let _ = self.values.get(row.group, &row.digest);
            }
        }
        all.len as usize
    }

    /// Appends the live ones of these consecutive values to the newest segment, and forgets the dead ones.
    pub(crate) fn relocate(&self, rows: &[(Location, Row)]) -> io::Result<()> {
        let kept = rows.iter().zip(self.values.keeps(rows));
        let live = Vec::from_iter(kept.filter_map(|(row, is_kept)| is_kept.then_some(row)));
        let Some(((first, _), (last, _))) = live.first().zip(live.last()) else { return Ok(()) };
        let bytes = self.folder.read(Location { len: last.offset + last.len - first.offset, ..*first })?;
        for (at, row) in &live {
            self.values.relocate(*at, row, &bytes[(at.offset - first.offset) as usize..][..at.len as usize]);
        }
        Ok(())
    }

    /// Handles the values that a truncated or deleted file lacks: forgets the dead ones, and reports the live
    /// ones for repair.
    pub(crate) fn give_up_missing(&self, segment: u32) -> io::Result<()> {
        let (size, mut rows) = (unless_missing(fs::size(&self.path(segment)))?, self.listed_rows(segment));
        rows.retain(|(at, _)| size < u64::from(at.offset) + u64::from(at.len));
        for ((at, row), _) in rows.iter().zip(self.values.keeps(&rows)).filter(|(_, is_live)| *is_live) {
            self.values.note_if_lost(row.group, &row.digest, &[*at]);
        }
        Ok(())
    }

    /// The live values whose rows a segment's index has lost, by rising offset.
    pub(crate) fn unlisted(&self, segment: u32) -> Vec<Location> {
        let end = self.values.durable_end(segment);
        let mut unlisted = self.values.unlisted(segment, end, &self.listed_rows(segment));
        unlisted.arrange_by_key(|at| at.offset);
        unlisted
    }

    /// Appends the values that `unlisted` has returned to the newest segment, which gives them new rows.
    /// Returns how many it could. The others are damaged or missing too.
    pub(crate) fn relist(&self, unlisted: &[Location], groups: &[GroupId]) -> io::Result<usize> {
        let mut moved = 0;
        for at in unlisted {
            let value = match self.folder.read(*at) {
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) =>
                {
                    continue;
                }
                read => read?,
            };
            if let Some(row) = self.values.row_of(*at, &value, groups) {
                self.values.relocate(*at, &row, &value);
                moved += 1;
            }
        }
        Ok(moved)
    }

    /// The bytes of the values that the indexes of these segments list.
    pub(crate) fn bytes_by_group(&self, segments: &[u32]) -> io::Result<SortedMap<GroupId, u64>> {
        let mut bytes = SortedMap::new();
        for segment in segments {
            for (_, row) in self.rows(*segment)? {
                *bytes.entry(row.group).or_default() += u64::from(row.len);
            }
        }
        Ok(bytes)
    }

    /// Frees the blocks of a segment's dead and moved values by punching holes, which needs no free space.
    /// Each run of such values first has its rows erased, or startup would find them. Then the whole blocks
    /// between the kept values are freed.
    pub(crate) fn punch(&self, segment: u32) -> io::Result<()> {
        let path = self.folder.path(segment, "index");
        let index = unless_missing(fs::read(&path))?;
        let decoded = decode_rows(segment, &index).enumerate();
        let (numbers, rows): (Vec<_>, Vec<_>) = decoded.filter_map(|(at, row)| Some((at, row?))).unzip();
        let Some(kept) = self.values.sift(segment, &rows).filter(|_| !rows.is_empty()) else { return Ok(()) };
        let (index, file) =
            (File::open_or_create(&path, 0o666)?, File::open_or_create(&self.path(segment), 0o666)?);
        let (mut holes, mut first, mut start, size) = (Vec::new(), 0, 0, file.size()?);
        let end_of = |row: usize| u64::from(rows[row].0.offset) + u64::from(rows[row].0.len);
        for next in (0..rows.len()).filter(|row| kept[*row]).chain([rows.len()]) {
            if first < next {
                let zeros = vec![0; (numbers[next - 1] + 1 - numbers[first]) * STORED_ROW_BYTES];
                index.write_all_at(&zeros, (numbers[first] * STORED_ROW_BYTES) as u64)?;
            }
            let end = rows.get(next).map_or(end_of(rows.len() - 1), |(at, _)| at.offset.into());
            holes.push((
                u64::next_multiple_of(start, BLOCK_BYTES)..end.min(size) / BLOCK_BYTES * BLOCK_BYTES,
                first < next,
            ));
            (first, start) = (next + 1, end_of(next.min(rows.len() - 1)));
        }
        index.sync_all()?;
        holes.retain(|(hole, _)| !hole.is_empty());
        let mut has_holes = false;
        // Only new holes need punching. The first is punched in any case, to learn whether the file system
        // supports holes, and so whether the old ones exist.
        for (hole, _) in holes.iter().take(1).chain(holes.iter().skip(1).filter(|(_, is_new)| *is_new)) {
            has_holes = quorate_runtime::io::host::punch_hole(&file, hole.start, hole.end - hole.start)?;
        }
        let hole_bytes = holes.iter().map(|(hole, _)| hole.end - hole.start).sum();
        self.values.punched(segment, if has_holes { hole_bytes } else { 0 });
        Ok(())
    }

    /// Deletes a segment whose live values are durable elsewhere.
    pub(crate) fn delete(&self, segment: u32) -> io::Result<()> {
        let remove = |extension| unless_missing(fs::remove(&self.folder.path(segment, extension)));
        remove("index").and_then(|()| remove("values"))?;
        unless_missing(fs::sync_directory(&self.folder.0))
    }

    /// Erases what is left of a damaged segment whose readable values are durable elsewhere. The rows of the
    /// lost values stay, so that the background scrub finds them.
    pub(crate) fn erase_remains(&self, segment: u32) -> io::Result<()> {
        unless_missing(fs::remove(&self.path(segment)))?;
        self.punch(segment)?;
        unless_missing(fs::sync_directory(&self.folder.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::hex::to_hex;
    use quorate_runtime::io::scratch::Scratch;

    #[test]
    fn holes_free_dead_values_and_keep_those_whose_new_copies_are_not_durable() {
        let scratch = Scratch::new("value-holes");
        let (files, group) = (ValueFiles::new(scratch.path(), 0, SEGMENT_BYTES), GroupId(7));
        let values = [1, 2, 3, 4].map(|byte| vec![byte; 10_000]);
        let digests = values.each_ref().map(|value| ValueDigest::of(value));
        digests.iter().zip(&values).for_each(|(digest, value)| files.values.put(group, digest, value));
        files.values.write_now(true).unwrap();
        let listed = || Vec::from_iter(files.rows(1).unwrap().into_iter().map(|(at, _)| at.offset));
        for dead in [1, 2] {
            files.values.retire(group, Default::default(), &digests[dead..=dead]);
            files.values.release(9);
            assert_eq!(files.values.segments_to_punch(), [1]);
            files.punch(1).unwrap();
        }
        assert_eq!((listed(), files.values.space().bytes), (vec![0, 30_000], 40_000 - 4 * BLOCK_BYTES));
        assert!(files.values.segments_to_punch().is_empty());
        assert_eq!(fs::read(&files.path(1)).unwrap()[3 << 12..7 << 12], [0; 4 << 12]);
        files.values.segments_with_garbage();
        files.relocate(&files.rows(1).unwrap()[..1]).unwrap();
        files.punch(1).unwrap();
        assert_eq!(listed(), [0, 30_000]);
        files.values.write_now(true).and_then(|()| files.punch(1)).unwrap();
        assert_eq!(listed(), [30_000]);
        [0, 3]
            .into_iter()
            .for_each(|at| assert_eq!(files.values.get(group, &digests[at]).unwrap(), values[at]));
    }

    #[test]
    fn values_whose_rows_are_lost_are_listed_again() {
        let scratch = Scratch::new("value-rows");
        let (files, groups) = (ValueFiles::new(scratch.path(), 0, SEGMENT_BYTES), [GroupId(3), GroupId(7)]);
        let values: [&[u8]; 4] = [b"listed", b"live", b"dead", b"unwritten"];
        let put = |value: &[u8]| files.values.put(groups[1], &ValueDigest::of(value), value);
        values[..3].iter().for_each(|value| put(value));
        files.values.write_now(true).unwrap();
        put(values[3]);
        files.values.retire(groups[1], Default::default(), &[ValueDigest::of(values[2])]);
        files.values.release(9);
        assert_eq!(files.unlisted(1), []);

        let [_, index] = paths(scratch.path(), 1);
        let mut rows = fs::read(&index).unwrap();
        rows[STORED_ROW_BYTES..].fill(0);
        fs::update(&index, &rows, 0o666).unwrap();
        let unlisted = files.unlisted(1);
        assert_eq!(unlisted, [Location { segment: 1, offset: 6, len: 4 }]);
        assert_eq!(files.relist(&unlisted, &groups).unwrap(), 1);
        files.values.write_now(true).unwrap();
        let listed = Vec::from_iter(files.rows(1).unwrap().into_iter().map(|(_, row)| row.digest));
        assert_eq!(listed, [values[0], values[3], values[1]].map(ValueDigest::of));
        assert_eq!(files.unlisted(1), []);
    }

    #[test]
    fn a_cut_segment_waits_for_the_repair_of_its_live_values_and_is_then_collected() {
        let scratch = Scratch::new("value-cut");
        let (files, group) = (ValueFiles::new(scratch.path(), 0, SEGMENT_BYTES), GroupId(7));
        let values: [&[u8]; 3] = [b"dead and there", b"live", b"dead and lost"];
        let digests = values.map(ValueDigest::of);
        digests.iter().zip(values).for_each(|(digest, value)| files.values.put(group, digest, value));
        files.values.write_now(true).unwrap();
        files.values.retire(group, Default::default(), &[digests[0], digests[2]]);
        files.values.release(9);
        assert_eq!(files.values.segments_with_garbage(), [1]);
        fs::update(&files.path(1), values[0], 0o666).unwrap();

        files.relocate(&files.rows(1).unwrap()).and_then(|()| files.give_up_missing(1)).unwrap();
        assert_eq!(Vec::from_iter(files.values.damaged().iter().map(|row| row.digest)), [digests[1]]);
        files.erase_remains(1).unwrap();
        files.values.lost(1);
        assert_eq!((fs::size(&files.path(1)).unwrap(), files.listed_rows(1).len()), (0, 1));
        assert_eq!(files.values.next_to_collect(), None);
        files.values.replace(group, &digests[1], values[1]);
        assert_eq!((files.values.next_to_collect(), files.values.is_vacated(1)), (Some(1), true));
    }

    #[test]
    fn the_index_keeps_its_format_and_a_torn_row_is_skipped() {
        let scratch = Scratch::new("value-files");
        let files = ValueFiles::new(scratch.path(), 0, SEGMENT_BYTES);
        [b"first", b"other"].iter().for_each(|it| files.values.put(GroupId(7), &ValueDigest::of(*it), *it));
        files.values.write_now(true).unwrap();
        let [values, index] = paths(scratch.path(), 1);
        let mut rows = fs::read(&index).unwrap();
        assert_eq!(fs::read(&values).unwrap(), b"firstother");
        assert_eq!(to_hex(&rows), include_str!("value_files.hex").trim());
        rows[5] ^= 1;
        fs::update(&index, &rows, 0o666).unwrap();
        let found = Vec::from_iter(files.rows(1).unwrap().into_iter().map(|(at, _)| at));
        assert_eq!(found, [Location { segment: 1, offset: 5, len: 5 }]);
    }
}
