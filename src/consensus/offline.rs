//! Writes and reads a group's log records without a protocol core, for commands that make a new cluster from
//! old data.
//!
//! [`seed_position`] and [`seed_records`] make a group begin at a snapshot. [`LogTail`] finds the entries
//! that one replica's log holds. An *era* is the period in which a group runs one protocol. The *overlay* is
//! the PBFT group among the regions of the hierarchical protocol, whose records are stored in each region's
//! Raft log.

use super::pbft::READ_LANE;
use super::registry::Settings;
use super::{ProtocolKind, RecoveryError, hierarchical};
use quorate_core::base::{Digest, GroupId, Slot, SortedMap, Stamp, Term};
use quorate_core::wire::hop::SnapshotId;
use quorate_core::wire::pbft::{self, NULL, Note, Vote};
use quorate_core::wire::{Entry, Record, honeybadger, paxos};

/// The slot and term of a snapshot from which all members of a new group start.
pub fn seed_position(protocol: ProtocolKind, settings: &Settings) -> (Slot, Term) {
    match protocol.checkpoints(settings) {
        Some(schedule) => (Slot(schedule.snapshot_every), Term::ZERO),
        None => (Slot(1), Term(1)),
    }
}

/// Like `seed_position`, for a group that switches to `protocol` with the members of `epoch`. Returns the
/// number of slots to which the era's first snapshot must be aligned, and its term.
pub fn era_position(protocol: ProtocolKind, settings: &Settings, epoch: u64) -> (u64, Term) {
    let (slot, term) = seed_position(protocol, settings);
    (slot.0, if protocol == ProtocolKind::HoneyBadger { Term(honeybadger::first_epoch(epoch)) } else { term })
}

/// Returns the log records of a replica that starts from the snapshot `id`, whose state has `digest`. With
/// this log, a replica that lacks the snapshot refuses to start.
pub fn seed_records(protocol: ProtocolKind, id: SnapshotId, digest: Digest) -> Vec<Record> {
    let SnapshotId { group, slot, term, stamp } = id;
    let first = match protocol {
        ProtocolKind::Raft | ProtocolKind::Eventual => Record::Vote { group, term, vote: None },
        // The compaction point belongs to the overlay. Its slot is not a position in the regional log.
        ProtocolKind::Hierarchical => {
            return hierarchical::seed_entries(group, seed_records(ProtocolKind::Pbft, id, digest));
        }
        ProtocolKind::Pbft => Record::Pbft {
            group,
            note: Note::Checkpoint { vote: Vote { slot, digest }, stable: true, kept: true },
        },
        ProtocolKind::Paxos | ProtocolKind::MultiPaxos => {
            Record::Paxos { group, note: paxos::Note::Promised { ballot: paxos::Ballot::ZERO } }
        }
        ProtocolKind::HoneyBadger => {
            let note = honeybadger::Note::Retired { place: slot.next(), epoch: term.0 + 1 };
            Record::HoneyBadger { group, note }
        }
    };
    // After a protocol switch a member may lack the snapshot. HoneyBadger certifies and offers a snapshot
    // only if it lies above the compaction point.
    let is_uncertified = protocol == ProtocolKind::HoneyBadger && 0 < honeybadger::membership_epoch(term.0);
    let slot = Slot(slot.0 - u64::from(is_uncertified));
    vec![first, Record::Compaction { group, slot, term, stamp, reset: false }]
}

/// Like `seed_records`, for a replica that begins an era at the snapshot.
pub fn era_records(protocol: ProtocolKind, id: SnapshotId, digest: Digest) -> Vec<Record> {
    match protocol {
        // Nodes without the snapshot may be a majority of their region, so its log must begin empty on all nodes.
        ProtocolKind::Hierarchical => vec![empty_log(id.group)],
        _ => seed_records(protocol, id, digest),
    }
}

/// Returns a record whose only purpose is to show after a restart that the log exists.
pub fn empty_log(group: GroupId) -> Record {
    Record::Compaction { group, slot: Slot::ZERO, term: Term::ZERO, stamp: Stamp::ZERO, reset: false }
}

/// The entries of one group in one replica's log, committed or not.
#[derive(Default)]
pub struct LogTail {
    compacted: Slot,
    is_witness: bool,
    /// The commit index that a Paxos log has recorded. `None` for other protocols.
    recorded: Option<Slot>,
    slots: SortedMap<Slot, Candidates>,
}

/// The values that the log holds for one slot. PBFT can have several, and tells them apart by their digests.
#[derive(Default)]
struct Candidates {
    values: Vec<(Digest, Entry)>,
    /// The digest of the committed value, or else of the one that was accepted last.
    chosen: Digest,
    /// The ballot or the view in which that value was accepted.
    round: u64,
    is_committed: bool,
}

/// The entries that follow a snapshot.
#[derive(Debug, Default, PartialEq)]
pub struct Continuation {
    /// Consecutive entries from the slot after the snapshot.
    pub entries: Vec<Entry>,
    /// How many of them, from the first on, the log records as committed. Some protocols record none.
    pub committed: usize,
    /// The number of later slots that cannot be applied, because the log lacks an entry before them.
    pub unusable: usize,
}

impl LogTail {
    /// Adds the group's next record. Records must come in the order in which they were written.
    pub fn record(&mut self, record: Record) {
        let round = match &record {
            Record::Pbft { note: Note::PrePrepared { view, entry }, .. } => Some((entry.slot, view.0)),
            Record::Pbft { note: Note::Assigned { view, vote } | Note::Prepared { view, vote }, .. } => {
                Some((vote.slot, view.0))
            }
            Record::Paxos { note: paxos::Note::Accepted { ballot, entry, .. }, .. } => {
                Some((entry.slot, ballot.0))
            }
            _ => None,
        };
        match record {
            Record::Entry { entry, .. } => {
                self.slots.split_off(&entry.slot);
                self.accept(entry, Digest::default(), false);
            }
            Record::Compaction { slot, reset, .. } => {
                self.compacted = self.compacted.max(slot);
                self.slots = if reset { SortedMap::new() } else { self.slots.split_off(&slot.next()) };
            }
            Record::Pbft { note: Note::PrePrepared { entry, .. }, .. } => {
                self.accept(entry.clone(), pbft::digest(&entry), false);
            }
            Record::Pbft { note: Note::Learned { entry }, .. } => {
                self.accept(entry.clone(), pbft::digest(&entry), true);
            }
            Record::Pbft { note: Note::Assigned { vote, .. } | Note::Prepared { vote, .. }, .. } => {
                self.choose(vote, false);
            }
            Record::Pbft { note: Note::Committed { vote }, .. } => self.choose(vote, true),
            Record::HoneyBadger { note: honeybadger::Note::Decided { entry }, .. } => {
                self.accept(entry, Digest::default(), true);
            }
            Record::Paxos { note: paxos::Note::Accepted { commit, entry, .. }, .. } => {
                self.recorded = self.recorded.max(Some(commit));
                self.slots.remove(&entry.slot);
                self.accept(entry, Digest::default(), false);
            }
            Record::Paxos { note: paxos::Note::Chosen { commit }, .. } => {
                self.recorded = self.recorded.max(Some(commit));
            }
            Record::Paxos { .. } | Record::HoneyBadger { .. } => {}
            Record::Marker { .. } => self.is_witness = true,
            Record::Pbft { .. } | Record::Vote { .. } | Record::Catalog { .. } | Record::Drop { .. } => {}
        }
        if let Some((slot, round)) = round {
            self.slots.entry(slot).or_default().round = round;
        }
    }

    /// Discards the value that the last record has added at `slot`, because its body is damaged.
    pub fn lose_body(&mut self, slot: Slot) {
        self.slots.get_mut(&slot).and_then(|candidates| candidates.values.pop());
    }

    /// Whether the log is that of a witness, which has no state to apply its entries to.
    pub fn is_witness(&self) -> bool {
        self.is_witness
    }

    /// Adds a value to its slot, and makes it the slot's chosen value unless another is committed.
    fn accept(&mut self, entry: Entry, digest: Digest, is_committed: bool) {
        self.choose(Vote { slot: entry.slot, digest }, is_committed);
        self.slots.entry(entry.slot).or_default().values.push((digest, entry));
    }

    fn choose(&mut self, vote: Vote, is_committed: bool) {
        let candidates = self.slots.entry(vote.slot).or_default();
        if !candidates.is_committed {
            (candidates.chosen, candidates.is_committed) = (vote.digest, is_committed);
        }
    }

    /// The log of the overlay that this regional log holds.
    fn overlay(&self, group: GroupId) -> LogTail {
        let (entries, mut overlay) =
            (self.slots.values().map_while(|it| it.values.last()), LogTail::default());
        hierarchical::overlay_records(group, entries.map(|(_, entry)| entry.clone()))
            .for_each(|record| overlay.record(record));
        overlay
    }

    /// Chooses, among several replicas' logs of one era, the one that continues `snapshot` best. Returns its
    /// index and its entries. Logs that begin after the snapshot are skipped.
    pub fn best_after(
        logs: &[&LogTail],
        protocol: ProtocolKind,
        snapshot: SnapshotId,
    ) -> Option<(usize, Continuation)> {
        if protocol == ProtocolKind::Hierarchical {
            let overlays: Vec<LogTail> = logs.iter().map(|log| log.overlay(snapshot.group)).collect();
            return LogTail::best_after(&Vec::from_iter(&overlays), ProtocolKind::Pbft, snapshot);
        }
        let all =
            logs.iter().enumerate().filter_map(|(at, log)| Some((at, log.after(protocol, snapshot).ok()?)));
        if protocol == ProtocolKind::Raft {
            let last_term =
                |tail: &Continuation| tail.entries.last().map_or(snapshot.term, |entry| entry.term);
            return all.max_by_key(|(_, tail)| (last_term(tail), tail.entries.len()));
        }
        // The other protocols decide each slot by itself, so the rounds of different slots cannot be compared. A log drops out at the
        // first slot at which another has a value that is committed, or was accepted in a later round.
        let mut all: Vec<(usize, Continuation)> = all.collect();
        let identity = |entry: &Entry| (entry.kind, entry.origin, entry.sequence, entry.stamp);
        for index in 0.. {
            let values = all.iter().filter_map(|(at, tail)| {
                let entry = tail.entries.get(index)?;
                Some(((index < tail.committed, logs[*at].slots[&entry.slot].round), identity(entry)))
            });
            let Some((_, best)) = values.max_by_key(|(rank, _)| *rank) else { break };
            all.retain(|(_, tail)| tail.entries.get(index).map(identity) == Some(best));
        }
        all.into_iter().max_by_key(|(_, tail)| tail.committed)
    }

    /// The entries after `snapshot`. It fails if the log was compacted beyond that snapshot.
    pub fn after(&self, protocol: ProtocolKind, snapshot: SnapshotId) -> Result<Continuation, RecoveryError> {
        if protocol == ProtocolKind::Hierarchical {
            return self.overlay(snapshot.group).after(ProtocolKind::Pbft, snapshot);
        }
        if snapshot.slot < self.compacted {
            return Err(RecoveryError::Snapshot { compacted: self.compacted, snapshot: snapshot.slot });
        }
        let entry_at = |slot| self.slots.get(&slot).and_then(|found| found.entry(protocol, slot));
        let mut found = Continuation::default();
        // A conflict with the snapshot shows as a different term at its slot, but that test does not apply to
        // Paxos or HoneyBadger. HoneyBadger logs only decided entries, and gives the store a reconfiguration
        // request with another term than the logged one.
        let cannot_conflict = self.recorded.is_some() || protocol == ProtocolKind::HoneyBadger;
        // A crash can occur between the installation of a snapshot and the record that discards a conflicting
        // log.
        if cannot_conflict || entry_at(snapshot.slot).is_none_or(|entry| entry.term == snapshot.term) {
            found.entries = (snapshot.slot.0 + 1..).map_while(|slot| entry_at(Slot(slot))).collect();
            let later = || self.slots.range(snapshot.slot.next()..).map(|(_, candidates)| candidates);
            found.committed = later().take(found.entries.len()).take_while(|one| one.is_committed).count();
            let is_recorded = |entry: &&Entry| Some(entry.slot) <= self.recorded;
            found.committed = found.committed.max(found.entries.iter().take_while(is_recorded).count());
            found.unusable = later().count() - found.entries.len();
        }
        Ok(found)
    }
}

impl Candidates {
    /// Returns the chosen entry as a store would get it. In PBFT, a null request and an ordered read become
    /// empty entries.
    fn entry(&self, protocol: ProtocolKind, slot: Slot) -> Option<Entry> {
        let value =
            self.values.iter().find(|(digest, _)| *digest == self.chosen).map(|(_, entry)| entry.clone());
        let empty = Entry { slot, ..Entry::default() };
        match (protocol, value) {
            (ProtocolKind::Pbft, None) if self.chosen == NULL => Some(empty),
            (ProtocolKind::Pbft, Some(read)) if read.origin.lane == READ_LANE => {
                Some(Entry { stamp: read.stamp, ..empty })
            }
            (_, value) => value,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::{GROUP_ONE, Stamp, View};

    fn entry(slot: u64, term: u64, stamp: u64) -> Entry {
        Entry { slot: Slot(slot), term: Term(term), stamp: Stamp(stamp), ..Entry::default() }
    }

    fn snapshot(slot: u64, term: u64) -> SnapshotId {
        SnapshotId { slot: Slot(slot), term: Term(term), ..SnapshotId::default() }
    }

    #[test]
    fn a_raft_tail_follows_truncations_and_must_agree_with_its_snapshot() {
        let (mut tail, group, raft) = (LogTail::default(), GROUP_ONE, ProtocolKind::Raft);
        for (slot, term) in [(1, 1), (2, 1), (3, 1), (4, 1), (5, 1), (3, 2), (4, 2)] {
            tail.record(Record::Entry { group, entry: entry(slot, term, 0) });
        }
        tail.record(Record::Compaction {
            group,
            slot: Slot(1),
            term: Term(1),
            stamp: Stamp(0),
            reset: false,
        });
        assert_eq!(tail.after(raft, snapshot(2, 1)).unwrap().entries, [entry(3, 2, 0), entry(4, 2, 0)]);
        assert_eq!(tail.after(raft, snapshot(3, 3)).unwrap(), Continuation::default());
        assert!(tail.after(raft, snapshot(0, 0)).is_err());
    }

    #[test]
    fn a_paxos_tail_keeps_later_slots_and_counts_the_recorded_ones_as_committed() {
        let mut tail = LogTail::default();
        for (slot, term, commit) in [(1, 65, 0), (2, 65, 0), (3, 65, 0), (5, 65, 0), (2, 130, 1), (6, 130, 2)]
        {
            let (ballot, commit) = (paxos::Ballot(term), Slot(commit));
            let note = paxos::Note::Accepted { ballot, commit, entry: entry(slot, term, 0) };
            tail.record(Record::Paxos { group: GROUP_ONE, note });
        }
        let entries = vec![entry(2, 130, 0), entry(3, 65, 0)];
        let found = tail.after(ProtocolKind::MultiPaxos, snapshot(1, 130)).unwrap();
        assert_eq!(found, Continuation { entries, committed: 1, unusable: 2 });
    }

    #[test]
    fn rounds_are_compared_only_within_a_slot() {
        for protocol in [ProtocolKind::Paxos, ProtocolKind::MultiPaxos, ProtocolKind::Pbft] {
            let log = |values: &[(u64, u64)]| {
                let (mut tail, group) = (LogTail::default(), GROUP_ONE);
                for (&(round, value), slot) in values.iter().zip(1..) {
                    let (ballot, commit, entry) = (paxos::Ballot(round), Slot::ZERO, entry(slot, 0, value));
                    tail.record(match protocol {
                        ProtocolKind::Pbft => {
                            Record::Pbft { group, note: Note::PrePrepared { view: View(round), entry } }
                        }
                        _ => Record::Paxos { group, note: paxos::Note::Accepted { ballot, commit, entry } },
                    });
                }
                tail
            };
            let (current, lagging) = (log(&[(1, 10), (2, 20), (2, 30)]), log(&[(3, 10)]));
            let deposed = log(&[(1, 10), (1, 21), (1, 31), (1, 41)]);
            let best = LogTail::best_after(&[&lagging, &current, &deposed], protocol, snapshot(0, 0));
            assert_eq!(best.map(|(at, tail)| (at, tail.entries.len())), Some((1, 3)), "{protocol:?}");
        }
    }

    #[test]
    fn a_pbft_tail_prefers_committed_values_and_ends_at_a_gap() {
        let (mut tail, view) = (LogTail::default(), View::ZERO);
        let vote = |entry: &Entry| Vote { slot: entry.slot, digest: pbft::digest(entry) };
        for note in [
            Note::PrePrepared { view, entry: entry(1, 0, 10) },
            Note::Committed { vote: vote(&entry(1, 0, 10)) },
            Note::PrePrepared { view, entry: entry(1, 0, 11) },
            Note::PrePrepared { view, entry: entry(2, 0, 20) },
            Note::Assigned { view, vote: Vote { slot: Slot(2), digest: NULL } },
            Note::PrePrepared { view, entry: entry(3, 0, 30) },
            Note::PrePrepared { view, entry: entry(5, 0, 50) },
        ] {
            tail.record(Record::Pbft { group: GROUP_ONE, note });
        }
        let entries = vec![entry(1, 0, 10), entry(2, 0, 0), entry(3, 0, 30)];
        let found = tail.after(ProtocolKind::Pbft, snapshot(0, 0)).unwrap();
        assert_eq!(found, Continuation { entries, committed: 1, unusable: 1 });
    }
}
