//! The in-memory index of the log: the location of each group's live records, its newest vote and compaction
//! record, and how many bytes are live.
//!
//! An *entry* is a record of a protocol that fills its slots in order, and a *value* is one of a protocol
//! that does not. A *note* is any other record about a slot. A record's `place` is its slot. A compaction
//! record (`RecordKind::Floor`) sets the group's *compaction point*, the slot up to which its log is no
//! longer needed. A *preamble* is the copy of the newest votes and compaction records with which a segment
//! begins. The *catalog* lists the groups, and is stored as a vote of group 0. The *archive* holds the live
//! records of segments that have been released.
//!
//! How long a record is live:
//!
//! - An entry, until the group's compaction point reaches it, or an entry at or below its slot replaces it.
//! - A note or a value, until the compaction point reaches it.
//! - A vote, a view, a compaction record or the catalog, until a newer one is written.
//!
//! A `Reset` record also voids the group's entries, notes and values, and a `Drop` record voids all of the
//! group's records.

use super::record::{self, BATCH_HEADER, Flaw, RecordHeader};
use super::segment::FIRST_BATCH;
use quorate_core::base::{GROUP_ONE, GroupId, Slot, SortedMap, SortedSet};
use quorate_core::wire::hop::{RecordKind, Stored};
use quorate_core::wire::record::CATALOG_RECORDS;
use std::collections::VecDeque;

/// The location of a record. Locations in segments compare in log order. For locations in the archive, see
/// `archive`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Location {
    /// The segment's sequence number.
    pub segment: u32,
    /// The offset in the segment, in bytes.
    pub position: u32,
}

/// A record's location and length.
#[derive(Clone, Copy, Debug)]
pub(super) struct Extent {
    pub at: Location,
    pub bytes: u32,
}

/// Whether only the newest record of this kind is live, as for votes and compaction records.
pub(super) fn is_state(kind: RecordKind) -> bool {
    matches!(kind, RecordKind::Vote | RecordKind::View | RecordKind::Floor | RecordKind::Reset)
}
pub(super) fn is_catalog(group: GroupId, kind: RecordKind) -> bool {
    group == CATALOG_RECORDS && kind == RecordKind::Vote
}

/// Totals over the live records.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    pub in_segments: u64,
    pub in_archive: u64,
    /// The total size of all votes and compaction records, in bytes.
    pub state_bytes: u64,
    /// How many live votes and compaction records each segment holds. Those of group 1 are in every preamble
    /// and do not count.
    pins: SortedMap<u32, u32>,
}

impl Usage {
    fn total(&mut self, at: Location) -> &mut u64 {
        if at.is_archived() { &mut self.in_archive } else { &mut self.in_segments }
    }
    fn add(&mut self, extent: Extent) {
        *self.total(extent.at) += u64::from(extent.bytes);
    }
    fn remove(&mut self, extent: Extent) {
        *self.total(extent.at) -= u64::from(extent.bytes);
    }
    fn shift(&mut self, extent: &mut Extent, to: Location) {
        self.remove(*extent);
        extent.at = to;
        self.add(*extent);
    }
    /// Replaces the extent of a group's vote or compaction record.
    fn set_state(&mut self, group: GroupId, state: &mut Option<Extent>, new: Option<Extent>) {
        let pins = |extent: Extent| group != GROUP_ONE && !extent.at.is_archived();
        if let Some(old) = std::mem::replace(state, new) {
            self.remove(old);
            self.state_bytes -= u64::from(old.bytes);
            if pins(old) {
                *self.pins.get_mut(&old.at.segment).expect("it was counted") -= 1;
            }
        }
        if let Some(new) = new {
            self.add(new);
            self.state_bytes += u64::from(new.bytes);
            if pins(new) {
                *self.pins.entry(new.at.segment).or_default() += 1;
            }
        }
    }
}

/// The index of one group's live records.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The newest vote record.
    pub vote: Option<Stored>,
    /// The newest compaction record. A `Reset` is stored here as `RecordKind::Floor` too: the records that it
    /// voids precede it in the log, and are released before it.
    pub compaction: Option<Stored>,
    /// The highest compaction point that is durable.
    pub compacted_durably: Slot,
    vote_extent: Option<Extent>,
    compaction_extent: Option<Extent>,
    /// The slot of `entries[0]`.
    first: Slot,
    /// The extent of each entry, which takes twelve bytes per slot.
    entries: VecDeque<Extent>,
    /// The location of each slot's newest value, for a group that fills its slots out of order. All these
    /// slots are above the compaction point.
    values: SortedMap<Slot, Location>,
    /// All notes and values above the compaction point, in log order.
    notes: VecDeque<(Slot, Extent)>,
    /// Whether the archive may hold records of the group.
    has_archived: bool,
}

impl Group {
    /// The location of the entry or value for the slot `place`.
    pub(crate) fn entry(&self, place: Slot) -> Option<Location> {
        let entry = self.entry_index(place).map(|index| self.entries[index].at);
        entry.or_else(|| self.values.get(&place).copied())
    }
    /// The extents of the entries from the slot `place` on.
    pub(super) fn entries_from(&self, place: Slot) -> impl Iterator<Item = Extent> {
        let first = self.entry_index(place).unwrap_or(self.entries.len());
        self.entries.range(first..).copied()
    }
    /// The range of slots that have entries.
    pub fn places(&self) -> std::ops::Range<u64> {
        self.first.0..self.first.0 + self.entries.len() as u64
    }
    /// The highest slot that has, or had, an entry or a value, or 0 if there is none.
    pub(crate) fn newest(&self) -> Slot {
        let value = self.values.last_key_value().map_or(Slot::ZERO, |(place, _)| *place);
        Slot(self.places().end.saturating_sub(1)).max(value).max(self.compacted_slot())
    }
    /// The compaction point: the slot up to which entries are no longer needed.
    pub fn compacted_slot(&self) -> Slot {
        self.compaction.as_ref().map_or(Slot::ZERO, |f| f.place)
    }
    /// Whether the entries begin right after the compaction point. This holds in a running log, and once
    /// recovery has read the whole log.
    pub(crate) fn is_dense(&self) -> bool {
        self.entries.is_empty() || self.first == self.compacted_slot().next()
    }
    /// The newest vote and compaction record.
    pub(super) fn state(&self) -> impl Iterator<Item = Stored> + use<> {
        [self.vote.clone(), self.compaction.clone()].into_iter().flatten()
    }
    /// The slots that have a value, in ascending order.
    pub(super) fn value_places(&self) -> impl Iterator<Item = Slot> + Clone {
        self.values.keys().copied()
    }
    /// All live records.
    pub(super) fn extents(&self) -> impl Iterator<Item = Extent> {
        let records = self.entries.iter().chain(self.notes.iter().map(|(_, extent)| extent));
        records.chain(&self.vote_extent).chain(&self.compaction_extent).copied()
    }

    fn entry_index(&self, place: Slot) -> Option<usize> {
        self.places().contains(&place.0).then(|| (place.0 - self.first.0) as usize)
    }
    fn note_index(&self, at: Location) -> Option<usize> {
        let index = self.notes.partition_point(|(_, note)| note.at.precedes(at));
        self.notes.get(index).filter(|(_, note)| note.at == at).map(|_| index)
    }
    fn is_live(&self, kind: RecordKind, place: Slot, at: Location) -> bool {
        let extent = match kind {
            RecordKind::Vote | RecordKind::View => self.vote_extent,
            RecordKind::Floor | RecordKind::Reset => self.compaction_extent,
            RecordKind::Entry => self.entry_index(place).map(|index| self.entries[index]),
            RecordKind::Note | RecordKind::Value => self.note_index(at).map(|index| self.notes[index].1),
            RecordKind::Drop => None,
        };
        extent.is_some_and(|extent| extent.at == at)
    }
    /// Adds an entry. Returns whether it replaced others.
    fn put_entry(&mut self, usage: &mut Usage, place: Slot, extent: Extent) -> Result<bool, Flaw> {
        if self.entries.is_empty() || place < self.first {
            self.first = place;
        }
        let index = (place.0 - self.first.0) as usize;
        if self.entries.len() < index {
            return Err(Flaw::Hole);
        }
        let cuts = index < self.entries.len();
        if cuts {
            self.entries.drain(index..).for_each(|cut| usage.remove(cut));
        }
        self.entries.push_back(extent);
        usage.add(extent);
        Ok(cuts)
    }
    fn advance_compaction(&mut self, usage: &mut Usage, stored: Stored, extent: Extent) {
        if stored.place < self.compacted_slot() {
            return;
        }
        let compacted = stored.place;
        let drop = (compacted.0 + 1).saturating_sub(self.first.0).min(self.entries.len() as u64);
        self.entries.drain(..drop as usize).for_each(|passed| usage.remove(passed));
        self.first = Slot(self.first.0 + drop);
        // A preamble repeats the current compaction point, and then there is nothing to remove.
        if self.compacted_slot() < compacted {
            self.values = self.values.split_off(&compacted.next());
            self.notes
                .iter()
                .filter(|(place, _)| *place <= compacted)
                .for_each(|(_, note)| usage.remove(*note));
            self.notes.retain(|(place, _)| compacted < *place);
        }
        usage.set_state(stored.group, &mut self.compaction_extent, Some(extent));
        self.compaction = Some(Stored { kind: RecordKind::Floor, ..stored });
    }
    fn void(&mut self, usage: &mut Usage) {
        let notes = self.notes.drain(..).map(|(_, note)| note);
        self.entries.drain(..).chain(notes).for_each(|extent| usage.remove(extent));
        self.values.clear();
    }
}

/// The index of all of the shard's groups, ordered by id.
#[derive(Clone, Debug, Default)]
pub struct Index {
    groups: SortedMap<GroupId, Group>,
    usage: Usage,
    /// The locations of the records that may void archived records (`is_tombstone`).
    tombstones: SortedSet<Location>,
    /// The segments that hold a catalog, each with whether the catalog is its first record.
    catalogs: SortedMap<u32, bool>,
    /// The newest segment in which a group was dropped.
    dropped_in: u32,
    /// Whether any group other than group 1 has had records.
    is_shared: bool,
}

impl Index {
    /// The index of `group`, if it has any record.
    pub fn group(&self, group: GroupId) -> Option<&Group> {
        self.groups.get(&group)
    }
    /// Iterates over all groups, in order of their ids.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (GroupId, &Group)> {
        self.groups.iter().map(|(id, g)| (*id, g))
    }
    /// Adds the next record of the log. Fails if the record cannot follow the earlier ones.
    #[cfg(test)]
    pub(crate) fn take(
        &mut self,
        group: GroupId,
        kind: RecordKind,
        place: Slot,
        location: Location,
        stored: impl FnOnce() -> Result<Stored, Flaw>,
    ) -> Result<(), Flaw> {
        self.take_extent(group, kind, place, Extent { at: location, bytes: 0 }, stored)
    }
    /// Like `take`, and counts the record's bytes while it is live.
    pub(super) fn insert(&mut self, stored: &Stored, at: Location) -> Result<(), Flaw> {
        let extent = Extent { at, bytes: record::record_bytes(stored) as u32 };
        self.take_extent(stored.group, stored.kind, stored.place, extent, || Ok(stored.clone()))
    }
    fn take_extent(
        &mut self,
        id: GroupId,
        kind: RecordKind,
        place: Slot,
        extent: Extent,
        stored: impl FnOnce() -> Result<Stored, Flaw>,
    ) -> Result<(), Flaw> {
        if kind == RecordKind::Drop {
            self.drop_group(id, extent.at);
            return Ok(());
        }
        self.is_shared |= id != GROUP_ONE;
        if is_catalog(id, kind) && !extent.at.is_archived() {
            let is_first = extent.at.position == FIRST_BATCH + BATCH_HEADER as u32;
            self.catalogs.entry(extent.at.segment).or_insert(is_first);
        }
        let (group, usage) = (self.groups.entry(id).or_default(), &mut self.usage);
        let mut voids = false;
        match kind {
            RecordKind::Vote | RecordKind::View => {
                group.vote = Some(stored()?);
                usage.set_state(id, &mut group.vote_extent, Some(extent));
            }
            RecordKind::Entry => voids = group.put_entry(usage, place, extent)?,
            RecordKind::Value | RecordKind::Note if group.compacted_slot() < place => {
                if kind == RecordKind::Value {
                    group.values.insert(place, extent.at);
                }
                group.notes.push_back((place, extent));
                usage.add(extent);
            }
            // A record at or below the compaction point disappears with its segment, so the index must not
            // point to it.
            RecordKind::Value | RecordKind::Note | RecordKind::Drop => (),
            RecordKind::Floor => group.advance_compaction(usage, stored()?, extent),
            RecordKind::Reset => {
                voids = true;
                group.void(usage);
                group.advance_compaction(usage, stored()?, extent);
            }
        }
        if voids && group.has_archived {
            self.tombstones.insert(extent.at);
        }
        Ok(())
    }
    fn drop_group(&mut self, id: GroupId, at: Location) {
        let Some(mut group) = self.groups.remove(&id) else { return };
        group.void(&mut self.usage);
        self.usage.set_state(id, &mut group.vote_extent, None);
        self.usage.set_state(id, &mut group.compaction_extent, None);
        (self.dropped_in, self.is_shared) = (at.segment, true);
        if group.has_archived {
            self.tombstones.insert(at);
        }
    }
    /// Records that the group's compaction up to `place` has become durable.
    pub(crate) fn mark_compacted(&mut self, group: GroupId, place: Slot) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.compacted_durably = place.max(group.compacted_durably);
        }
    }
    /// Records that all compactions so far have become durable.
    pub(crate) fn all_durable(&mut self) {
        self.groups.values_mut().for_each(|g| g.compacted_durably = g.compacted_slot());
    }
    /// The newest vote and compaction record of every group. The catalog comes first.
    pub(crate) fn preamble(&self) -> impl Iterator<Item = Stored> {
        self.groups.values().flat_map(Group::state)
    }

    pub(super) fn len(&self) -> usize {
        self.groups.len()
    }
    pub(super) fn usage(&self) -> &Usage {
        &self.usage
    }
    pub(super) fn is_shared(&self) -> bool {
        self.is_shared
    }
    /// Whether the segments from `oldest` on hold records of one group at most, apart from the catalog.
    pub(super) fn has_one_group_since(&self, oldest: u32) -> bool {
        self.dropped_in < oldest && self.len() <= 1 + usize::from(self.group(CATALOG_RECORDS).is_some())
    }
    pub(super) fn is_live(&self, header: &RecordHeader) -> bool {
        self.group(header.group)
            .is_some_and(|group| group.is_live(header.kind, header.place, header.location()))
    }
    /// Whether the record is a *tombstone*, one that may void archived records: a `Drop`, a `Reset`, or an
    /// entry that replaced others. Live or not, it must follow those records into the archive, or recovery
    /// would bring them back.
    pub(super) fn is_tombstone(&self, at: Location) -> bool {
        self.tombstones.contains(&at)
    }
    /// Whether the oldest segment is needed for a vote, a compaction record, a tombstone or the catalog.
    pub(super) fn is_pinned(&self, oldest: u32, has_archive: bool) -> bool {
        // Without an archive, recovery reads the segments in order, and needs a catalog before any group's
        // records. So the oldest segment's catalog is needed unless the next segment begins with one.
        let leads = self.catalogs.contains_key(&oldest) && self.catalogs.get(&(oldest + 1)) != Some(&true);
        (leads && !has_archive)
            || self.usage.pins.get(&oldest).is_some_and(|pins| 0 < *pins)
            || self.tombstones.first().is_some_and(|at| at.segment == oldest)
    }
    /// Removes the bookkeeping for the oldest segment, which has been retired.
    pub(super) fn forget_segment(&mut self, oldest: u32) {
        let pins = self.usage.pins.remove(&oldest);
        assert!(
            pins.is_none_or(|pins| pins == 0),
            "segment {oldest} still holds a vote or a compaction index"
        );
        self.catalogs.remove(&oldest);
        self.tombstones = self.tombstones.split_off(&Location { segment: oldest + 1, position: 0 });
    }
    /// Notes that a record of `group` is being copied to the archive.
    pub(super) fn note_archived(&mut self, group: GroupId) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.has_archived = true;
        }
    }
    /// Adds what recovery's first pass has learned from records that are no longer live, which are never
    /// passed to the index.
    pub(super) fn restore(&mut self, live: &super::live::Live) {
        live.archived_groups().for_each(|group| self.note_archived(group));
        self.tombstones.extend(&live.tombstones);
        (self.dropped_in, self.is_shared) = (live.dropped_in, true);
    }
    /// Notes that the record at `from` has been copied to `to`. Does nothing if the record is no longer live.
    pub(super) fn relocate(&mut self, stored: &Stored, from: Location, to: Location) {
        let Stored { group: id, kind, place, .. } = *stored;
        let Some(group) = self.groups.get_mut(&id).filter(|group| group.is_live(kind, place, from)) else {
            return;
        };
        let state = match kind {
            RecordKind::Vote | RecordKind::View => &mut group.vote_extent,
            RecordKind::Floor | RecordKind::Reset => &mut group.compaction_extent,
            RecordKind::Entry => {
                let index = group.entry_index(place).expect("it is live");
                return self.usage.shift(&mut group.entries[index], to);
            }
            RecordKind::Note | RecordKind::Value => {
                if let Some(newest) = group.values.get_mut(&place).filter(|newest| **newest == from) {
                    *newest = to;
                }
                let index = group.note_index(from).expect("it is live");
                return self.usage.shift(&mut group.notes[index].1, to);
            }
            RecordKind::Drop => return,
        };
        let moved = state.map(|extent| Extent { at: to, ..extent });
        self.usage.set_state(id, state, moved);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{Body, Ticket};
    use quorate_core::wire::hop::Meta;

    /// A compacted value's segment will be released, so the index must not point to it.
    #[test]
    fn only_the_newest_value_of_an_uncompacted_slot_is_found() {
        let mut index = Index::default();
        let mut position = 0;
        let mut take = |kind, place| {
            position += 8;
            let location = Location { segment: 1, position };
            let (group, ticket) = (GROUP_ONE, Ticket(0));
            let (meta, body) = (Meta::new(&[]), Body::EMPTY);
            let stored = || Ok(Stored { ticket, group, kind, place, meta, body });
            index.take(GROUP_ONE, kind, place, location, stored).expect("values may come in any order");
        };
        for place in [7, 5, 6, 7] {
            take(RecordKind::Value, Slot(place));
        }
        take(RecordKind::Floor, Slot(5));
        take(RecordKind::Value, Slot(4));
        take(RecordKind::Value, Slot(5));
        let group = index.group(GROUP_ONE).expect("it has records");
        let found: Vec<_> = (4..=8).map(|place| group.entry(Slot(place)).map(|at| at.position)).collect();
        assert_eq!(found, [None, None, Some(24), Some(32), None]);
    }
}
