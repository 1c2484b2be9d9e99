//! Tracks the segments, the append-only files of long values: the data that waits to be written, how much of
//! each is live, and which to garbage-collect.
//!
//! A value is *live* while a key or a snapshot refers to it, and *dead* afterwards. Each segment has an index
//! on disk, with one [`Row`] for each value. *Collecting* a segment moves its live values to the newest
//! segment, so that its file can be deleted. Punching holes into a file frees dead values in place.

use super::index::{Fingerprint, Fingerprints, PREFETCHED_MAX, TABLES};
use super::{Inner, Location, ValueDigest, Values};
use bytes::{Buf, BufMut, Bytes};
use quorate_core::base::{GroupId, SortedMap};
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

const BATCH_BYTES: usize = 1 << 20;
/// Segments grow with the data so that there are about this many, up to `SEGMENT_BYTES_MAX`.
const SEGMENTS_AIM: u64 = 64;
const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// Segments are collected while more than `1 / DEAD_SHARE_MAX` of all bytes are dead.
const DEAD_SHARE_MAX: u64 = 3;
/// When disk space is low, each segment is collected of which more than `1 / SHORT_DEAD_SHARE_MAX` is dead.
const SHORT_DEAD_SHARE_MAX: u64 = 16;
/// A checkpoint after all values were replaced leaves twice the live bytes, so that is no backlog yet.
const URGENT_BYTES_PER_LIVE_BYTE: u64 = 3;
const URGENT_DEAD_BYTES_MIN: u64 = 64 << 20;
pub const ROW_BYTES: usize = 4 + ValueDigest::BYTES + 4;

/// Describes one value. The values of a segment follow each other without gaps, in the order of their rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    pub group: GroupId,
    pub digest: ValueDigest,
    pub len: u32,
}

impl Row {
    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.group.0);
        out.put_slice(&self.digest.0);
        out.put_u32_le(self.len);
    }
    pub fn decode(bytes: &[u8; ROW_BYTES]) -> Row {
        let (mut bytes, mut digest) = (&bytes[..], ValueDigest::default());
        let group = GroupId(bytes.get_u32_le());
        bytes.copy_to_slice(&mut digest.0);
        Row { group, digest, len: bytes.get_u32_le() }
    }
}

/// Consecutive values of one segment.
#[derive(Default)]
pub struct Batch {
    pub segment: u32,
    pub offset: u32,
    /// The number of the segment's values before these.
    pub first_row: u32,
    pub values: Vec<u8>,
    /// Encoded [`Row`]s.
    pub rows: Vec<u8>,
}

/// The bytes in segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Space {
    pub bytes: u64,
    pub live_bytes: u64,
}

#[derive(Default)]
struct Segment {
    space: Space,
    /// The entries of the index that point into it.
    entries: u32,
    /// How often the segment's collection has failed. Segments with fewer failures are collected first.
    failures: u32,
    /// Its file is gone, so it cannot be collected until its live values are replaced or dead.
    is_lost: bool,
    /// The new location of the value that was last moved out of the segment.
    last_move: Option<Location>,
    /// The dead bytes that remained after holes were last punched into the segment.
    unpunched_bytes: u64,
    hole_bytes: u64,
}

pub(super) struct Segments {
    all: SortedMap<u32, Segment>,
    total: Space,
    bytes_min: u32,
    /// Where the next value goes.
    open: Batch,
    /// Oldest first. They stay readable until they are durable.
    full: VecDeque<Arc<Batch>>,
}

impl Segments {
    pub fn new(bytes_min: u32) -> Segments {
        let (all, total, full) = Default::default();
        Segments { all, total, bytes_min, open: Batch { segment: 1, ..Batch::default() }, full }
    }

    pub fn count_live(&mut self, at: Location, sign: i64) {
        let segment = self.all.get_mut(&at.segment).expect("the index points into existing segments");
        for space in [&mut segment.space, &mut self.total] {
            space.live_bytes = space.live_bytes.wrapping_add_signed(sign * i64::from(at.len));
        }
    }

    fn add(&mut self, at: Location) {
        let segment = self.all.entry(at.segment).or_default();
        segment.entries += 1;
        segment.space.bytes += u64::from(at.len);
        self.total.bytes += u64::from(at.len);
    }

    fn remove_entry(&mut self, at: Location) {
        self.all.get_mut(&at.segment).expect("the index points into existing segments").entries -= 1;
    }

    /// A copy of a value that is not durable yet.
    pub fn unwritten(&self, at: Location) -> Option<Bytes> {
        let batches = self.full.iter().map(Arc::as_ref).chain([&self.open]);
        batches.filter(|batch| batch.segment == at.segment).find_map(|batch| {
            let start = at.offset.checked_sub(batch.offset)? as usize;
            batch.values.get(start..start + at.len as usize).map(Bytes::copy_from_slice)
        })
    }

    fn close_batch(&mut self) {
        let Batch { segment, offset, first_row, values, rows } = &self.open;
        if !values.is_empty() {
            let next = Batch {
                segment: *segment,
                offset: offset + values.len() as u32,
                first_row: first_row + (rows.len() / ROW_BYTES) as u32,
                ..Batch::default()
            };
            self.full.push_back(Arc::new(std::mem::replace(&mut self.open, next)));
        }
    }

    fn close_segment(&mut self) {
        self.close_batch();
        if 0 < self.open.offset {
            self.open = Batch { segment: self.open.segment + 1, ..Batch::default() };
        }
    }

    fn is_written(&self, segment: u32) -> bool {
        segment < self.full.front().map_or(self.open.segment, |batch| batch.segment)
    }
}

impl Values {
    pub(super) fn append(&self, inner: &mut Inner, row: &Row, value: &[u8]) -> Location {
        let segments = &mut inner.segments;
        let bytes_max =
            (segments.total.live_bytes / SEGMENTS_AIM).clamp(segments.bytes_min.into(), SEGMENT_BYTES_MAX);
        let (full, filled) = (segments.full.len(), segments.open.values.len() + value.len());
        if bytes_max < u64::from(segments.open.offset) + filled as u64 {
            segments.close_segment();
        } else if BATCH_BYTES < filled {
            segments.close_batch();
        }
        if full < segments.full.len() {
            segments.open.values.reserve_exact(BATCH_BYTES.min(bytes_max as usize));
            self.wake();
        }
        let open = &mut segments.open;
        let at =
            Location { segment: open.segment, offset: open.offset + open.values.len() as u32, len: row.len };
        open.values.extend_from_slice(value);
        row.encode(&mut open.rows);
        segments.add(at);
        self.unwritten_bytes.add(value.len() as u64);
        at
    }

    /// Adds a segment that was found at startup, with its values. Segments must come in ascending order, and
    /// are never appended to.
    pub fn recover(&self, segment: u32, rows: impl Iterator<Item = (Location, Row)>) {
        let inner = &mut *self.inner();
        inner.segments.all.entry(segment).or_default();
        inner.segments.open.segment = segment + 1;
        for (at, row) in rows {
            inner.segments.add(at);
            let fingerprint = self.fingerprint(row.group, &row.digest);
            match inner.index.get_mut(fingerprint) {
                // A collection was interrupted.
                Some(entry) => inner.segments.remove_entry(std::mem::replace(&mut entry.at, at)),
                None => inner.index.insert(fingerprint, at, 0),
            }
        }
    }

    /// Records the file size of a recovered segment. The bytes that its index does not list are garbage.
    pub fn recover_size(&self, segment: u32, bytes: u64) {
        let segments = &mut self.inner().segments;
        let space = &mut segments.all.entry(segment).or_default().space;
        let unlisted = bytes.saturating_sub(space.bytes);
        space.bytes += unlisted;
        segments.total.bytes += unlisted;
    }

    /// The batches that are not durable, oldest first. The open batch is included only with `all`.
    pub fn unwritten(&self, all: bool) -> Vec<Arc<Batch>> {
        let segments = &mut self.inner().segments;
        if all {
            segments.close_batch();
        }
        segments.full.iter().cloned().collect()
    }

    /// Records that the first `count` of the unwritten batches are durable.
    pub fn written(&self, count: usize) {
        let batches = Vec::from_iter(self.inner().segments.full.drain(..count));
        let bytes: u64 = batches.iter().map(|batch| batch.values.len() as u64).sum();
        self.unwritten_bytes.add(bytes.wrapping_neg());
        self.counters.written_bytes.add(bytes);
    }

    pub fn space(&self) -> Space {
        self.inner().segments.total
    }

    /// Whether space is short, or dead values outgrow their collection, so that it must not pause.
    pub fn is_collection_urgent(&self) -> bool {
        let Space { bytes, live_bytes } = self.space();
        self.is_disk_short() || URGENT_BYTES_PER_LIVE_BYTE * live_bytes + URGENT_DEAD_BYTES_MIN < bytes
    }

    /// Ends the current segment, and returns all segments that hold any dead bytes.
    pub fn segments_with_garbage(&self) -> Vec<u32> {
        let segments = &mut self.inner().segments;
        segments.close_segment();
        // The size of the holes is approximate, so a segment with holes may still have dead bytes.
        let has_garbage = |Segment { space, hole_bytes, .. }: &Segment| {
            space.live_bytes == 0 || space.live_bytes < space.bytes + hole_bytes
        };
        segments.all.iter().filter(|(_, it)| has_garbage(it)).map(|(number, _)| *number).collect()
    }

    /// The segment that is worth collecting most, if any is.
    pub fn next_to_collect(&self) -> Option<u32> {
        let segments = &self.inner().segments;
        let is_sparse = |space: Space| space.bytes < DEAD_SHARE_MAX * (space.bytes - space.live_bytes);
        let candidates = segments.all.iter().filter(|(number, it)| {
            let is_worth_it = it.space.live_bytes == 0 || (is_sparse(it.space) && is_sparse(segments.total));
            let is_needed = self.is_disk_short()
                && it.space.bytes < SHORT_DEAD_SHARE_MAX * (it.space.bytes - it.space.live_bytes);
            let awaits_repair = it.is_lost && 0 < it.space.live_bytes;
            (is_worth_it || is_needed) && !awaits_repair && segments.is_written(**number)
        });
        let order = |it: &Segment| (it.failures, (it.space.live_bytes << 16) / it.space.bytes.max(1));
        candidates.min_by_key(|(_, segment)| order(segment)).map(|(number, _)| *number)
    }

    /// Which of these values of a segment that is being collected must be moved. The dead ones are forgotten.
    pub fn keeps(&self, rows: &[(Location, Row)]) -> Vec<bool> {
        let mut kept = Vec::with_capacity(rows.len());
        for rows in rows.chunks(PREFETCHED_MAX) {
            let fingerprints =
                Fingerprints::from_iter(rows.iter().map(|(_, it)| self.fingerprint(it.group, &it.digest)));
            let inner = &mut *self.inner();
            inner.index.prefetch(&fingerprints);
            for ((at, _), fingerprint) in rows.iter().zip(&fingerprints) {
                let references =
                    inner.index.get(*fingerprint).filter(|entry| entry.at == *at).map(|it| it.references);
                if references == Some(0) {
                    inner.index.remove(*fingerprint);
                    inner.segments.remove_entry(*at);
                }
                kept.push(references.is_some_and(|count| 0 < count));
            }
        }
        kept
    }

    /// Appends a value that `keeps` has accepted. Its old segment must stay until the new copy is durable.
    pub fn relocate(&self, from: Location, row: &Row, value: &[u8]) {
        let (fingerprint, inner) = (self.fingerprint(row.group, &row.digest), &mut *self.inner());
        // A repair may have moved it meanwhile.
        if inner.index.get(fingerprint).expect("only the collector forgets values").at == from {
            self.store_again(inner, fingerprint, row, value);
        }
        self.counters.moved_bytes.add(value.len() as u64);
    }

    pub(super) fn store_again(&self, inner: &mut Inner, fingerprint: Fingerprint, row: &Row, value: &[u8]) {
        let to = self.append(inner, row, value);
        let entry = inner.index.get_mut(fingerprint).expect("the caller has found it");
        let (from, live) = (std::mem::replace(&mut entry.at, to), i64::from(0 < entry.references));
        inner.segments.count_live(from, -live);
        inner.segments.count_live(to, live);
        inner.segments.remove_entry(from);
        inner.segments.all.entry(from.segment).and_modify(|segment| segment.last_move = Some(to));
    }

    /// Whether values were moved out of the segment whose new copies are not durable yet.
    pub fn has_unwritten_moves(&self, segment: u32) -> bool {
        let segments = &self.inner().segments;
        let oldest = segments.full.front().map_or(&segments.open, Arc::as_ref);
        let last = segments.all.get(&segment).and_then(|it| it.last_move);
        last.is_some_and(|at| (oldest.segment, oldest.offset) <= (at.segment, at.offset))
    }

    /// The segments in which values have died since holes were last punched.
    pub fn segments_to_punch(&self) -> Vec<u32> {
        let segments = &self.inner().segments;
        let has_died = |it: &Segment| it.unpunched_bytes < it.space.bytes - it.space.live_bytes;
        segments.all.iter().filter(|(_, it)| has_died(it)).map(|(number, _)| *number).collect()
    }

    /// Records that the segment's file now has `hole_bytes` of holes in total.
    pub fn punched(&self, segment: u32, hole_bytes: u64) {
        let Segments { all, total, .. } = &mut self.inner().segments;
        let Some(segment) = all.get_mut(&segment) else { return };
        let dead = segment.space.bytes - segment.space.live_bytes;
        let freed = hole_bytes.saturating_sub(segment.hole_bytes).min(dead);
        (segment.hole_bytes, segment.unpunched_bytes) = (segment.hole_bytes + freed, dead - freed);
        segment.space.bytes -= freed;
        total.bytes -= freed;
    }

    /// Forgets the dead values among `rows`, which a segment's index lists, and returns which rows are still
    /// live. Returns `None` if the segment also has unlisted values, or if its file must not change yet.
    pub fn sift(&self, segment: u32, rows: &[(Location, Row)]) -> Option<Vec<bool>> {
        let kept = self.keeps(rows);
        let entries = self.inner().segments.all.get(&segment)?.entries as usize;
        let is_complete = entries <= kept.iter().filter(|it| **it).count();
        (is_complete && !self.has_unwritten_moves(segment)).then_some(kept)
    }

    /// The offset up to which a segment's files are complete.
    pub fn durable_end(&self, segment: u32) -> u32 {
        let segments = &self.inner().segments;
        let oldest = segments.full.front().map_or(&segments.open, Arc::as_ref);
        match segment.cmp(&oldest.segment) {
            Ordering::Less => u32::MAX,
            Ordering::Equal => oldest.offset,
            Ordering::Greater => 0,
        }
    }

    /// Returns the live values below `end` that a segment's damaged index no longer lists. It also forgets
    /// the dead ones, so only the garbage collector may call it.
    pub fn unlisted(&self, segment: u32, end: u32, rows: &[(Location, Row)]) -> Vec<Location> {
        let is_there = |(at, row): &&(Location, Row)| {
            let fingerprint = self.fingerprint(row.group, &row.digest);
            self.inner().index.get(fingerprint).is_some_and(|entry| entry.at == *at)
        };
        let listed = rows.iter().filter(is_there).count();
        if self.inner().segments.all.get(&segment).is_none_or(|it| it.entries as usize <= listed) {
            return Vec::new();
        }
        let is_lost = |(_, at): &(Fingerprint, Location)| {
            at.segment == segment
                && at.offset < end
                && rows.binary_search_by_key(&at.offset, |(at, _)| at.offset).is_err()
        };
        let mut live = Vec::new();
        for table in 0..TABLES {
            let inner = &mut *self.inner();
            for (fingerprint, at) in Vec::from_iter(inner.index.table(table).filter(is_lost)) {
                if inner.index.get(fingerprint).is_some_and(|entry| entry.references == 0) {
                    inner.index.remove(fingerprint);
                    inner.segments.remove_entry(at);
                } else {
                    live.push(at);
                }
            }
        }
        live
    }

    /// The row of an unlisted value, if it is intact and belongs to one of `groups`.
    pub fn row_of(&self, at: Location, value: &[u8], groups: &[GroupId]) -> Option<Row> {
        let digest = ValueDigest::of(value);
        let is_owner = |group: &&GroupId| {
            let fingerprint = self.fingerprint(**group, &digest);
            self.inner().index.get(fingerprint).is_some_and(|entry| entry.at == at)
        };
        groups.iter().find(is_owner).map(|group| Row { group: *group, digest, len: at.len })
    }

    /// Whether a key or a checkpoint needs this copy of a value.
    pub fn is_live_at(&self, at: Location, row: &Row) -> bool {
        let fingerprint = self.fingerprint(row.group, &row.digest);
        self.inner().index.get(fingerprint).is_some_and(|entry| entry.at == at && 0 < entry.references)
    }

    /// Whether a key or a checkpoint needs any value of the segment.
    pub fn has_live_values(&self, segment: u32) -> bool {
        self.inner().segments.all.get(&segment).is_some_and(|it| 0 < it.space.live_bytes)
    }

    /// The segments that have a file, or are about to.
    pub fn written_segments(&self) -> Vec<u32> {
        self.inner().segments.all.keys().copied().collect()
    }

    /// Whether nothing points into the segment any more.
    pub fn is_vacated(&self, segment: u32) -> bool {
        self.inner().segments.all.get(&segment).is_none_or(|segment| segment.entries == 0)
    }

    /// Ends the collection of a segment.
    pub fn collected(&self, segment: u32, is_deleted: bool) {
        let segments = &mut self.inner().segments;
        if is_deleted {
            segments.total.bytes -= segments.all.remove(&segment).map_or(0, |it| it.space.bytes);
        } else {
            segments.all.entry(segment).and_modify(|segment| segment.failures += 1);
        }
    }

    /// Ends the collection of a segment that still has live values, none of which can be read.
    pub fn lost(&self, segment: u32) {
        self.inner().segments.all.entry(segment).and_modify(|segment| segment.is_lost = true);
    }

    pub fn has_segment(&self, segment: u32) -> bool {
        self.inner().segments.all.contains_key(&segment)
    }
}
