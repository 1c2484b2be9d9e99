//! Encodes the records and commits of the overlay (the PBFT group among the regions) as entries of a region's
//! Raft log.
//!
//! Each is a *header* entry, preceded by one *chunk* entry for every `BATCH_BYTES_MAX` of its body. So a
//! batch's body is one entry and is never copied, and a record that a change of leader cuts short has no
//! header and does not count. `Entry::origin.lane`, which otherwise names a request stream, tells the two
//! kinds apart. `place` is the overlay slot under which the record is stored.
//!
//! ```text
//! header   record kind u8 · chunks u8 · snapshot u8 · place u64 · the record's metadata, as the log stores it
//! ```
//!
//! A commit is stored as a `Record::Entry` without its body, which is that of the slot's last value.

use quorate_core::base::{Body, GroupId, NodeId, Origin, Slot, Term, Ticket};
use quorate_core::limits::{BATCH_BYTES_MAX, NEW_VIEW_BYTES_MAX};
use quorate_core::wire::hop::{META_MAX, Meta, RecordKind, Stored};
use quorate_core::wire::{Batch, Entry, EntryKind, Record};
use std::collections::VecDeque;

const CHUNK: u8 = 0;
const HEADER: u8 = 1;
/// The longest body is that of a new-view.
const CHUNKS_MAX: usize = NEW_VIEW_BYTES_MAX.div_ceil(BATCH_BYTES_MAX);
const KINDS: [RecordKind; 5] =
    [RecordKind::Entry, RecordKind::Floor, RecordKind::Note, RecordKind::View, RecordKind::Value];

/// One record or commit of the overlay.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Item {
    pub record: Record,
    /// For a commit, whether the state after it is to be saved as a snapshot.
    pub snapshot: bool,
}

impl Item {
    pub fn of_record(record: Record) -> Item {
        Item { record, snapshot: false }
    }
    pub fn of_commit(group: GroupId, entry: Entry, snapshot: bool) -> Item {
        Item { record: Record::Entry { group, entry: Entry { body: Body::EMPTY, ..entry } }, snapshot }
    }

    /// Returns the batches to propose to Raft, in order. Raft notifies the node `waiting` at once when they
    /// are committed.
    pub fn encode(self, waiting: NodeId) -> impl Iterator<Item = Batch> {
        let Stored { kind, place, meta, body, .. } = self.record.store(Ticket::ZERO);
        let chunks = body.len().div_ceil(BATCH_BYTES_MAX);
        assert!(chunks <= CHUNKS_MAX, "a record is at most a new-view");
        let flags = [kind as u8, chunks as u8, self.snapshot.into()];
        let header = Body::new([&flags[..], &place.0.to_le_bytes(), meta.bytes()].concat().into());
        let chunk = move |index: usize| match chunks {
            1 => body.clone(),
            _ => Body::new(
                body.bytes().slice(index * BATCH_BYTES_MAX..body.len().min((index + 1) * BATCH_BYTES_MAX)),
            ),
        };
        let batch = move |lane, body| Batch {
            origin: Origin { node: waiting, lane, boot: 0 },
            body,
            ..Batch::default()
        };
        (0..chunks).map(move |index| batch(CHUNK, chunk(index))).chain([batch(HEADER, header)])
    }
}

/// An item as it was read from the regional log.
pub(super) struct Decoded {
    pub item: Item,
    /// The overlay slot under which the item is stored. The item is needed until the overlay's log is
    /// compacted up to this slot.
    pub place: Slot,
    /// The regional position of the item's first entry, which holds the body of a value.
    pub position: Slot,
}

/// Reassembles items from consecutive regional entries.
#[derive(Default)]
pub(super) struct Decoder {
    chunks: VecDeque<(Slot, Body)>,
}

impl Decoder {
    /// The position of the first entry that still waits for its header.
    pub fn first_pending(&self) -> Option<Slot> {
        self.chunks.front().map(|(position, _)| *position)
    }

    /// Adds the next entry, and returns the item that it completes. An item whose first chunks have been
    /// compacted is obsolete, and is skipped.
    pub fn take(&mut self, group: GroupId, entry: Entry) -> Option<Decoded> {
        let lane = (entry.kind == EntryKind::Batch).then_some(entry.origin.lane);
        if lane == Some(CHUNK) {
            if self.chunks.len() == CHUNKS_MAX {
                self.chunks.pop_front();
            }
            self.chunks.push_back((entry.slot, entry.body));
            return None;
        }
        let decoded = if lane == Some(HEADER) { self.decode(group, &entry) } else { None };
        self.chunks.clear();
        decoded
    }

    fn decode(&mut self, group: GroupId, header: &Entry) -> Option<Decoded> {
        let (&[kind, count, snapshot], rest) = header.body.bytes().split_first_chunk()?;
        let (place, meta) = rest.split_first_chunk().filter(|(_, meta)| meta.len() <= META_MAX)?;
        let (kind, place) =
            (KINDS.into_iter().find(|it| *it as u8 == kind)?, Slot(u64::from_le_bytes(*place)));
        let first = self.chunks.len().checked_sub(count.into())?;
        let chunks = &self.chunks.make_contiguous()[first..];
        let body = match chunks {
            [(_, body)] => body.clone(),
            _ => Body::new(chunks.iter().flat_map(|(_, body)| body.bytes().iter().copied()).collect()),
        };
        let position = chunks.first().map_or(header.slot, |(position, _)| *position);
        let stored = Stored { ticket: Ticket::ZERO, group, kind, place, meta: Meta::new(meta), body };
        let item = Item { record: Record::load(&stored).ok()?, snapshot: snapshot != 0 };
        Some(Decoded { item, place, position })
    }
}

/// The overlay's records in consecutive regional entries.
pub fn overlay_records(group: GroupId, entries: impl Iterator<Item = Entry>) -> impl Iterator<Item = Record> {
    let mut decoder = Decoder::default();
    let records = entries.filter_map(move |entry| Some(decoder.take(group, entry)?.item.record));
    records.filter(|record| matches!(record, Record::Pbft { .. }))
}

/// A regional log of term 1 that holds these records of the overlay.
pub fn seed_entries(group: GroupId, records: Vec<Record>) -> Vec<Record> {
    let term = Term(1);
    let batches = records.into_iter().flat_map(|record| Item::of_record(record).encode(NodeId::default()));
    let entries = (1..).map(Slot).zip(batches).map(|(slot, Batch { origin, body, .. })| {
        let entry = Entry { term, slot, kind: EntryKind::Batch, origin, body, ..Entry::default() };
        Record::Entry { group, entry }
    });
    [Record::Vote { group, term, vote: None }].into_iter().chain(entries).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::hex::to_hex;
    use quorate_core::base::{Digest, Stamp, View};
    use quorate_core::wire::pbft::{Note, Vote};

    const GROUP: GroupId = GroupId(2);

    fn note(note: Note) -> Item {
        Item::of_record(Record::Pbft { group: GROUP, note })
    }
    fn entries(items: &[Item]) -> Vec<Entry> {
        let batches = items.iter().cloned().flat_map(|item| item.encode(NodeId(3)));
        let entry = |(slot, Batch { origin, body, .. })| Entry {
            slot: Slot(slot),
            kind: EntryKind::Batch,
            origin,
            body,
            ..Entry::default()
        };
        (1..).zip(batches).map(entry).collect()
    }
    fn decode(entries: impl IntoIterator<Item = Entry>) -> Vec<Item> {
        let mut decoder = Decoder::default();
        entries.into_iter().filter_map(|entry| Some(decoder.take(GROUP, entry)?.item)).collect()
    }

    #[test]
    fn the_stored_form_is_that_of_the_fixture() {
        let (origin, body) = (Origin { node: NodeId(3), lane: 1, boot: 9 }, Body::new(b"SET"[..].into()));
        let (slot, stamp, kind) = (Slot(7), Stamp(5), EntryKind::Batch);
        let entry =
            Entry { slot, stamp, kind, origin, sequence: 4, min_pending: 2, body, ..Entry::default() };
        let items = [
            note(Note::PrePrepared { view: View(1), entry: entry.clone() }),
            note(Note::Committed { vote: Vote { slot, digest: Digest([6; 32]) } }),
            Item::of_commit(GROUP, entry, true),
            Item::of_record(Record::Compaction { group: GROUP, slot, term: Term::ZERO, stamp, reset: false }),
        ];
        let line = |entry: &Entry| format!("{} {}\n", entry.origin.lane, to_hex(entry.body.bytes()));
        assert_eq!(entries(&items).iter().map(line).collect::<String>(), include_str!("entries.hex"));
        assert_eq!(decode(entries(&items)), items);
    }

    #[test]
    fn a_record_longer_than_a_batch_counts_only_when_it_is_whole() {
        let view = |byte| {
            let proof = Body::new(vec![byte; NEW_VIEW_BYTES_MAX].into());
            note(Note::View { view: View(1), active: true, proof })
        };
        let all = entries(&[view(1), view(2)]);
        assert!(all.len() == 6 && all.iter().all(|entry| entry.body.len() <= BATCH_BYTES_MAX));
        let some = |indexes: &[usize]| decode(indexes.iter().map(|index| all[*index].clone()));
        assert_eq!(some(&[0, 1, 2, 3, 4, 5]), [view(1), view(2)]);
        assert_eq!(some(&[1, 2, 3, 4, 5]), [view(2)], "the log begins within the first");
        assert_eq!(some(&[0, 3, 4, 5]), [view(2)], "the first was cut short");
    }

    #[test]
    fn a_header_of_any_length_is_decoded_or_skipped() {
        let header = entries(&[note(Note::Passed { vote: Vote::default() })]).remove(0);
        let mut bytes = header.body.bytes().to_vec();
        bytes.resize(2 * META_MAX, 0);
        for length in 0..bytes.len() {
            let entry = Entry { body: Body::new(bytes[..length].to_vec().into()), ..header.clone() };
            assert_eq!(decode([entry]).len(), usize::from(length == header.body.len()));
        }
    }
}
