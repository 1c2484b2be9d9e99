//! The first of two recovery passes over a log that has an archive, which holds the records that were still
//! needed when their segment was released. This pass finds out which records are live (still needed).
//!
//! Such a log is a subsequence of what was appended, with gaps. For example, the archive holds entries 5 to
//! 14, entries 15 to 20 were left out because a later leader replaced them, and the next segment begins with
//! entry 21. Only a later record tells whether 21 is dead or the log was compacted beyond 14. The second pass
//! therefore replays only the live records, which have no gaps.

use super::LogError;
use super::index::{self, Location};
use super::record::{Flaw, Keys, RecordHeader};
use super::scan::{Expected, Source, Step, Survey};
use bytes::Bytes;
use quorate_core::base::{GroupId, Slot, SortedMap};
use quorate_core::wire::hop::{RecordKind, Stored};
use std::collections::VecDeque;

/// The live records of a log.
#[derive(Default)]
pub(super) struct Live {
    groups: SortedMap<GroupId, Group>,
    /// The newest catalog.
    pub catalog: Option<Stored>,
    /// The records in the segments that may void archived records (`Index::is_tombstone`).
    pub tombstones: Vec<Location>,
    /// The newest segment in which a group was dropped.
    pub dropped_in: u32,
}

#[derive(Default)]
struct Group {
    vote: Option<Location>,
    compaction: Option<Location>,
    compacted_slot: Slot,
    /// The newest `Reset` or `Drop`. The group's notes and values before it are dead.
    void_before: Option<Location>,
    /// The live entries in slot order, possibly with gaps.
    entries: VecDeque<(Slot, Location)>,
    has_archived: bool,
}

impl Live {
    /// Reads the whole log. Returns `None`, without reading, if it has no archive.
    pub(super) fn find(
        expected: &Expected,
        keys: &Keys,
        source: &mut dyn Source,
        survey: &Survey,
    ) -> Result<Option<Live>, LogError> {
        if !survey.statements.archive.exists() {
            return Ok(None);
        }
        let mut live = Live::default();
        let mut visit = |step: Step<'_>| match step {
            Step::Record(header, body) => live.take(header, body),
            Step::Segment(_) | Step::Batch(_) => Ok(()),
        };
        expected.walk_archive(keys, source, survey.statements.archive, &mut visit)?;
        expected.walk(keys, source, survey, &mut visit)?;
        Ok(Some(live))
    }

    /// Applies the next record: notes where it is, and forgets the records that it replaces or voids.
    fn take(&mut self, header: &RecordHeader, body: &[u8]) -> Result<(), Flaw> {
        let (at, place) = (header.location(), header.place);
        if index::is_catalog(header.group, header.kind) {
            self.catalog = Some(header.with_body(Bytes::copy_from_slice(body))?);
        }
        let group = self.groups.entry(header.group).or_default();
        group.has_archived |= at.is_archived();
        let mut voids = matches!(header.kind, RecordKind::Reset | RecordKind::Drop);
        if voids {
            group.entries.clear();
            group.void_before = Some(at);
        }
        match header.kind {
            RecordKind::Vote | RecordKind::View => group.vote = Some(at),
            RecordKind::Entry => {
                let kept = group.entries.partition_point(|(earlier, _)| *earlier < place);
                voids = kept < group.entries.len();
                group.entries.truncate(kept);
                if group.compacted_slot < place {
                    group.entries.push_back((place, at));
                }
            }
            RecordKind::Floor | RecordKind::Reset if group.compacted_slot <= place => {
                (group.compaction, group.compacted_slot) = (Some(at), place);
                let passed = group.entries.partition_point(|(earlier, _)| *earlier <= place);
                group.entries.drain(..passed);
            }
            RecordKind::Drop => {
                (group.vote, group.compaction) = (None, None);
                if !at.is_archived() {
                    self.dropped_in = at.segment;
                }
            }
            RecordKind::Floor | RecordKind::Reset | RecordKind::Note | RecordKind::Value => {}
        }
        if voids && group.has_archived && !at.is_archived() {
            self.tombstones.push(at);
        }
        Ok(())
    }

    /// Whether the record is live.
    pub(super) fn contains(&self, header: &RecordHeader) -> bool {
        let (Some(group), at) = (self.groups.get(&header.group), header.location()) else { return false };
        match header.kind {
            RecordKind::Vote | RecordKind::View => group.vote == Some(at),
            RecordKind::Floor | RecordKind::Reset => group.compaction == Some(at),
            RecordKind::Entry => group.entries.binary_search(&(header.place, at)).is_ok(),
            RecordKind::Note | RecordKind::Value => {
                group.compacted_slot < header.place && group.void_before.is_none_or(|void| void.precedes(at))
            }
            RecordKind::Drop => false,
        }
    }

    /// The groups that have records in the archive, live or dead.
    pub(super) fn archived_groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.iter().filter(|(_, group)| group.has_archived).map(|(id, _)| *id)
    }
}
