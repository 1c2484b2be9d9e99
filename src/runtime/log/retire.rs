//! Decides when the oldest segment *retires*, that is, leaves the log, and which records each new segment
//! repeats to make that possible.
//!
//! A segment is *dead* once each group's durable compaction point is at or above all of the group's slots in
//! the segment, and the segment holds no group's newest vote or compaction record. Every segment begins with
//! a *preamble* that repeats those two records for group 1, and for all groups while they are few. If a
//! segment does not die in time, its live records are copied (*rewritten*) to a separate file, the archive
//! (`rewrite`).
//!
//! A retired segment is overwritten only after a durable batch has recorded its retirement, because recovery
//! trusts the newest `oldest` field that it finds in a batch header, and requires every segment from there
//! on.

use super::record::{self, BATCH_HEADER};
use super::segment::Segment;
use super::writer::{Free, Log};
use crate::io::driver::ALIGN;
use quorate_core::base::GROUP_ONE;
use quorate_core::wire::hop::Stored;
use std::collections::VecDeque;

/// The limits of a preamble that covers all groups. Appends wait while it is written.
const PREAMBLE_BYTES_MAX: usize = 512 << 10;
const PREAMBLE_GROUPS_MAX: usize = 2048;
/// How many groups of a segment are checked at once.
const CHECKS_MAX: usize = 1024;

/// The progress in retiring the oldest segment.
#[derive(Default)]
pub(super) struct Retiring {
    /// The newest batch at the time the segment was found dead. Once that batch is durable, so are the
    /// records that made the segment dead.
    dead_after: Option<u64>,
    /// The check stopped at `CHECKS_MAX` and continues in the next turn.
    pub is_unfinished: bool,
}

impl Log {
    /// The records that are written first in each new segment, and after each start of the node.
    pub(super) fn preamble(&self) -> VecDeque<Stored> {
        let (bytes, segment) = (self.index.usage().state_bytes as usize, self.options.segment_bytes as usize);
        // Padding at most doubles the preamble, and the longest record must still fit after it.
        let padded = 2 * (BATCH_HEADER + bytes).next_multiple_of(ALIGN);
        let fits = ALIGN + padded + record::batch_bytes(self.options.body_max) <= segment;
        if fits && bytes <= PREAMBLE_BYTES_MAX.min(segment / 8) && self.index.len() <= PREAMBLE_GROUPS_MAX {
            return self.index.preamble().collect();
        }
        self.index.group(GROUP_ONE).into_iter().flat_map(|group| group.state()).collect()
    }

    /// Takes segments that are no longer needed out of the log, and starts rewriting if too many remain.
    pub(super) fn retire(&mut self) {
        self.retiring.is_unfinished = false;
        if !self.archive.is_reading_segment() && self.archive.commit(self.durable_through) {
            self.figures.compactions += 1;
            self.is_marked = false;
        }
        while 1 < self.segments.len() && self.release_oldest() {
            let segment = self.segments.pop_front().expect("checked above");
            self.index.forget_segment(segment.sequence);
            self.retired.push_back(segment);
            self.retiring.dead_after = None;
            // A batch must record the retirement before the file can be reused.
            self.is_marked = false;
        }
        let stated = self.oldest_stated;
        while let Some(segment) = self.retired.pop_front_if(|s| s.sequence < stated) {
            self.free.push(Free { file: segment.file, filled: segment.bytes == self.options.segment_bytes });
        }
        if self.index.is_shared() || self.archive_bytes() != 0 || self.erasing.is_some() {
            let is_pinned = 1 < self.segments.len() && !self.oldest_is_dead() && !self.retiring.is_unfinished;
            self.plan_rewrite(is_pinned);
        }
    }

    /// Whether the oldest segment can be retired now. If it was rewritten, this commits the archive in the
    /// same step.
    fn release_oldest(&mut self) -> bool {
        let through = self.durable_through;
        let opened = |s: &Segment| s.opened_by != 0 && s.opened_by <= through;
        let has_preamble = |log: &Log| log.segments.iter().skip(1).any(opened);
        if self.archive.is_reading_segment() {
            let is_rewritten = has_preamble(self) && self.archive.commit(through);
            self.figures.rewritten += u64::from(is_rewritten);
            return is_rewritten;
        }
        if !self.oldest_is_dead() {
            return false;
        }
        // The index forgets a replaced vote or a dropped group when the new record is appended, before it is
        // durable, so wait for that record. A log with only group 1 has no such case.
        let after =
            if self.index.is_shared() { *self.retiring.dead_after.get_or_insert(self.number) } else { 0 };
        after <= through && has_preamble(self)
    }

    /// Whether nothing in the oldest segment is needed. The oldest must not be the active segment.
    pub(super) fn oldest_is_dead(&mut self) -> bool {
        let oldest = &mut self.segments[0];
        // Compaction points only increase, so a group that has passed the segment is not checked again.
        for _ in 0..CHECKS_MAX {
            let Some(highest) = oldest.highest.first_entry() else {
                return !self.index.is_pinned(oldest.sequence, self.archive.committed.mark().exists());
            };
            if self.index.group(*highest.key()).is_some_and(|group| group.compacted_durably < *highest.get())
            {
                return false;
            }
            highest.remove();
        }
        self.retiring.is_unfinished = true;
        false
    }
}
