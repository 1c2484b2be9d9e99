//! [`Journal`]: the log of the overlay (the PBFT group among the regions), as this region's Raft log has committed it. Every node keeps one, so that it can feed its store and take over as the region's leader without reading its disk. A *position* is an index of the regional log, and a *slot* is one of the overlay.
//!
//! The regional log is compacted only below the first entry that the overlay still needs. So the part above
//! any node's compaction index is the overlay's whole log, and a regional snapshot has no content.
//!
//! A node that is more than two snapshots behind the overlay's compaction point gives up those slots, which
//! bounds its journal. It keeps more slots after a state that it has to fetch (`transfer`).

use super::entries::{Decoded, Decoder, Item};
use super::options::Options;
use crate::pbft::{self, READ_LANE};
use quorate_core::base::{Body, Digest, GroupId, NodeId, Origin, Slot, SortedMap, View};
use quorate_core::wire::pbft::{Note, digest};
use quorate_core::wire::{Entry, EntryKind, Record};

/// The bytes of decided values that stay in memory for a takeover. The others are read from the log when a peer needs them.
const DECIDED_BYTES_MAX: usize = 4 << 20;
/// The number of snapshots whose digest is remembered. A node keeps two, but it may have skipped some.
const SNAPSHOTS_MAX: usize = 16;

/// An entry of the overlay whose body is in the regional log.
#[derive(Clone)]
pub(super) struct Located {
    /// The entry, without its body.
    pub entry: Entry,
    /// The regional position that holds the body, or `None` if the body is empty.
    pub body_at: Option<Slot>,
}

/// The last value that the overlay has written for a slot.
struct Value {
    located: Located,
    /// The value's digest, if it is a read marker: an entry that only orders reads.
    marker: Option<Digest>,
    /// Whether the value is a read marker, and was decided for its slot.
    is_decided_marker: bool,
}

/// A commit that waits for the store.
pub(super) struct Commit {
    pub located: Located,
    /// Whether the state after this commit is to be saved as a snapshot.
    pub snapshot: bool,
}

pub(super) struct Journal {
    /// The position of the last regional entry that the journal has processed.
    pub position: Slot,
    decoder: Decoder,
    /// The overlay's records in the form from which a new leader recovers the overlay core.
    pub replay: pbft::Replay,
    /// The newest record of a view, and its position.
    view: Option<(Slot, Note)>,
    /// For each overlay slot, the first position that holds one of its records. This map and the next two are
    /// bounded by `compact`.
    places: SortedMap<Slot, Slot>,
    values: SortedMap<Slot, Value>,
    /// The commits that wait for the store. Invariant: all are above the last delivered slot.
    commits: SortedMap<Slot, Commit>,
    /// The digests of the newest states of which snapshots are due.
    pub snapshots: SortedMap<Slot, Digest>,
    pub has_stable_checkpoint: bool,
    /// The highest slot that a leader of this region has executed.
    executed: Slot,
    /// The highest compaction point that the overlay has written, and the slot up to which this node has
    /// compacted its journal.
    overlay_compacted: Slot,
    compacted: Slot,
}

impl Journal {
    /// The journal of a regional log that begins after `position`.
    pub fn new(options: &Options, position: Slot) -> Journal {
        let of_replay = pbft::Options { cache_bytes_max: DECIDED_BYTES_MAX, ..options.overlay.clone() };
        Journal {
            position,
            decoder: Decoder::default(),
            replay: pbft::Replay::new(&of_replay).with_leader_offset(options.leader_offset),
            view: None,
            places: SortedMap::new(),
            values: SortedMap::new(),
            commits: SortedMap::new(),
            snapshots: SortedMap::new(),
            has_stable_checkpoint: false,
            executed: Slot::ZERO,
            overlay_compacted: Slot::ZERO,
            compacted: Slot::ZERO,
        }
    }

    /// Processes the next committed regional entry. The store has all slots up to `delivered`.
    pub fn take(&mut self, group: GroupId, entry: Entry, delivered: Slot) {
        assert_eq!(entry.slot, self.position.next());
        self.position = entry.slot;
        let Some(Decoded { item, place, position }) = self.decoder.take(group, entry) else { return };
        match item {
            Item { record: Record::Compaction { slot, .. }, .. } => {
                self.overlay_compacted = self.overlay_compacted.max(slot);
            }
            Item { record: Record::Entry { entry, .. }, snapshot } => {
                self.places.entry(place).or_insert(position);
                self.executed = self.executed.max(entry.slot);
                if let Some(located) = self.locate(entry).filter(|_| delivered < place) {
                    self.commits.insert(place, Commit { located, snapshot });
                }
            }
            Item { record: Record::Pbft { note: Note::View { view, .. }, .. }, .. }
                if view < self.view().0 => {}
            Item { record: Record::Pbft { note, .. }, .. } => {
                self.index(&note, position);
                self.replay.record(Record::Pbft { group, note }).expect("it is a record of PBFT");
            }
            Item { .. } => (),
        }
    }

    /// Updates the journal's maps for a PBFT record at the regional `position`.
    fn index(&mut self, note: &Note, position: Slot) {
        match note {
            Note::View { .. } => return self.view = Some((position, note.clone())),
            Note::PrePrepared { entry, .. } | Note::Learned { entry } => {
                let marker = (entry.origin.lane == READ_LANE).then(|| digest(entry));
                let is_decided_marker = marker.is_some() && matches!(note, Note::Learned { .. });
                let body_at = (!entry.body.is_empty()).then_some(position);
                let located = Located { entry: Entry { body: Body::EMPTY, ..entry.clone() }, body_at };
                self.values.insert(entry.slot, Value { located, marker, is_decided_marker });
            }
            Note::Committed { vote } => {
                if let Some(value) = self.values.get_mut(&vote.slot) {
                    value.is_decided_marker = value.marker == Some(vote.digest);
                }
            }
            Note::Checkpoint { vote, stable, kept } => {
                self.has_stable_checkpoint |= *stable;
                self.executed = self.executed.max(vote.slot);
                if *kept {
                    self.snapshots.insert(vote.slot, vote.digest);
                }
                if SNAPSHOTS_MAX < self.snapshots.len() {
                    self.snapshots.pop_first();
                }
            }
            _ => (),
        }
        self.places.entry(note.place()).or_insert(position);
    }

    /// Finds the body of a commit. It is that of the slot's last value, because the overlay writes no value
    /// after the decided one. Returns `None` if that value has left the log.
    fn locate(&self, entry: Entry) -> Option<Located> {
        if entry.kind == EntryKind::Empty {
            return Some(Located { entry, body_at: None });
        }
        let value = self.value(entry.slot)?;
        let is_same = (value.entry.origin, value.entry.sequence) == (entry.origin, entry.sequence);
        is_same.then_some(Located { entry, body_at: value.body_at })
    }

    pub fn value(&self, slot: Slot) -> Option<&Located> {
        self.values.get(&slot).map(|value| &value.located)
    }
    /// Returns the node that submitted the value of a slot, and so waits for it.
    pub fn origin_at(&self, slot: Slot) -> Option<NodeId> {
        self.value(slot).map(|value| value.entry.origin.node)
    }
    /// Returns the origin and the id of the read marker that is decided at a slot. The commit itself is an
    /// empty entry, which has neither.
    pub fn marker_at(&self, slot: Slot) -> Option<(Origin, u64)> {
        let entry = &self.values.get(&slot).filter(|value| value.is_decided_marker)?.located.entry;
        Some((entry.origin, entry.sequence))
    }
    /// The overlay's view, and whether it has begun.
    pub fn view(&self) -> (View, bool) {
        match self.view {
            Some((_, Note::View { view, active, .. })) => (view, active),
            _ => (View::ZERO, true),
        }
    }
    pub fn view_position(&self) -> Slot {
        self.view.as_ref().map_or(Slot::ZERO, |(position, _)| *position)
    }

    pub fn view_note(&self) -> Option<Note> {
        self.view.as_ref().map(|(_, note)| note.clone())
    }

    pub fn commit_at(&self, slot: Slot) -> Option<&Commit> {
        self.commits.get(&slot)
    }
    pub fn take_commit(&mut self, slot: Slot) -> Option<Commit> {
        self.commits.remove(&slot)
    }
    /// Drops the commits up to `slot`, because the store has received the state at that slot.
    pub fn skip_to(&mut self, slot: Slot) {
        self.commits = self.commits.split_off(&slot.next());
    }
    /// Returns the last slot up to which the journal has all commits after `delivered`.
    pub fn last_consecutive(&self, delivered: Slot) -> Slot {
        let pairs = self.commits.keys().zip(delivered.0 + 1..);
        Slot(delivered.0 + pairs.take_while(|(slot, expected)| slot.0 == *expected).count() as u64)
    }
    /// Whether the region has executed slots above `delivered` whose next commit is not in the journal. The
    /// node must then fetch a state.
    pub fn has_gap(&self, delivered: Slot) -> bool {
        delivered < self.executed && !self.commits.contains_key(&delivered.next())
    }

    /// Compacts the journal up to the overlay's compaction point, as far as the local snapshot allows. If
    /// anything was compacted, returns the last regional position that is obsolete.
    ///
    /// A node that is more than `lag_max` slots behind that point gives those slots up, except the ones above
    /// `needed`.
    pub fn compact(&mut self, snapshot: Slot, lag_max: u64, needed: Option<Slot>) -> Option<Slot> {
        let given_up = Slot(self.overlay_compacted.0.saturating_sub(lag_max));
        let up_to = self.overlay_compacted.min(snapshot.max(given_up.min(needed.unwrap_or(given_up))));
        if up_to <= self.compacted {
            return None;
        }
        self.compacted = up_to;
        self.replay.compact(up_to);
        self.places = self.places.split_off(&up_to.next());
        self.values = self.values.split_off(&up_to.next());
        self.skip_to(up_to);
        Some(self.first_needed().map_or(self.position, Slot::prev))
    }

    /// Returns the first regional position that the overlay still needs.
    fn first_needed(&self) -> Option<Slot> {
        let view = self.view.as_ref().map(|(position, _)| *position);
        self.places.values().copied().chain(view).chain(self.decoder.first_pending()).min()
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self, regional_compacted: Slot, delivered: Slot) {
        assert!(self.commits.first_key_value().is_none_or(|(slot, _)| delivered < *slot));
        assert!(self.first_needed().is_none_or(|position| regional_compacted < position));
    }
}
