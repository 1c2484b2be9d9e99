//! A minimal state machine for the simulator. It keeps the slot of each key's newest write, the last applied
//! sequence number of each origin (a front end that submits batches), and a hash chain over all entries. So a
//! checker can detect any difference between two machines at the same slot.

use bytes::Bytes;
use quorate_core::base::{Body, GroupId, NodeId, Origin, Slot, SortedMap, Stamp, Term};
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::wire::hop::{SnapshotId, SnapshotMeta};
use quorate_core::wire::members::Members;
use quorate_core::wire::sequence::{Verdict, classify};
use quorate_core::wire::{Entry, EntryKind};
use std::collections::BTreeMap;

/// The simulator's minimal state machine, which stands in for the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    /// The newest entry applied.
    pub applied: Slot,
    term: Term,
    stamp: Stamp,
    /// Hash of every applied entry, in order.
    pub chain: u64,
    /// For each node and front end: its newest incarnation, and its last applied sequence number.
    sessions: SortedMap<(u8, u8), (u64, u64)>,
    /// The slot that wrote each key last.
    pub keys: BTreeMap<u8, u64>,
    /// The group's membership, if it was changed.
    pub members: Members,
}

/// In a saved state, this value stands in place of a key, and marks the start of the membership.
const MEMBERS: u64 = u64::MAX;

impl Machine {
    /// Applies the next entry. If it carries a batch, returns whether that took effect.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Option<Verdict> {
        assert_eq!(entry.slot, self.applied.next(), "entries are applied one by one");
        assert!(self.stamp <= entry.stamp, "timestamps never decrease");
        (self.applied, self.term, self.stamp) = (entry.slot, entry.term, entry.stamp);
        self.chain = mix(self.chain, digest(entry));
        let verdict = (entry.kind == EntryKind::Batch).then(|| self.batch(entry));
        self.members.reach(entry.slot);
        verdict
    }

    /// Applies a batch: a reconfiguration request of the operator, or a write to the key that the body's
    /// first byte names. A duplicate or out-of-order batch has no effect.
    fn batch(&mut self, entry: &Entry) -> Verdict {
        if entry.origin.node == OPERATOR {
            let is_accepted = self.members.reconfigure(entry.slot, entry.body.bytes());
            return if is_accepted { Verdict::Applied } else { Verdict::Duplicate };
        }
        let Origin { node, lane, boot } = entry.origin;
        let session = self.sessions.entry((node.0, lane)).or_default();
        if boot < session.0 {
            return Verdict::Duplicate;
        }
        if session.0 < boot {
            *session = (boot, 0);
        }
        let verdict = classify(session.1, entry.sequence, entry.min_pending);
        if verdict == Verdict::Applied {
            session.1 = entry.sequence;
            self.keys.insert(entry.body.bytes().first().copied().unwrap_or(0), entry.slot.0);
        }
        verdict
    }

    /// The last applied sequence number of an origin.
    pub fn last_of(&self, origin: Origin) -> u64 {
        let session = self.sessions.get(&(origin.node.0, origin.lane));
        session.filter(|(boot, _)| *boot == origin.boot).map_or(0, |(_, last)| *last)
    }

    /// The snapshot metadata that a protocol core needs.
    pub(crate) fn snapshot_meta(&self) -> SnapshotMeta {
        let settled = |(&(node, lane), &(boot, last)): (&(u8, u8), &(u64, u64))| {
            (Origin { node: NodeId(node), lane, boot }, last)
        };
        let settled = self.sessions.iter().map(settled).collect();
        SnapshotMeta { members: Body::new(self.members.bytes().into()), settled }
    }

    /// The id of a snapshot of the current state.
    pub(crate) fn id(&self, group: GroupId) -> SnapshotId {
        SnapshotId { group, slot: self.applied, term: self.term, stamp: self.stamp }
    }

    /// A hash of the whole state.
    pub(crate) fn digest(&self) -> u64 {
        let header = [self.applied.0, self.term.0, self.stamp.0, self.chain].into_iter().fold(0, mix);
        let sessions =
            self.sessions.iter().flat_map(|(k, v)| [u64::from(k.0) << 8 | u64::from(k.1), v.0, v.1]);
        let keys = self.keys.iter().flat_map(|(k, v)| [u64::from(*k), *v]);
        let members = self.members.bytes();
        sessions.chain(keys).chain(members.into_iter().map(u64::from)).fold(header, mix)
    }

    /// The whole state as bytes.
    pub(crate) fn save(&self) -> Bytes {
        let header = [self.applied.0, self.term.0, self.stamp.0, self.chain, self.sessions.len() as u64];
        let sessions = self.sessions.iter().flat_map(|(k, v)| [u64::from(k.0), u64::from(k.1), v.0, v.1]);
        let keys = self.keys.iter().flat_map(|(k, v)| [u64::from(*k), *v]);
        let mut members = self.members.bytes();
        let length = members.len();
        members.resize(length.next_multiple_of(8), 0);
        let mark = [MEMBERS, length as u64].into_iter().filter(|_| 0 < length);
        let words = header.into_iter().chain(sessions).chain(keys).chain(mark);
        words.flat_map(u64::to_le_bytes).chain(members).collect()
    }

    /// Decodes a saved state. Panics on invalid bytes, because the simulated network corrupts none.
    pub(crate) fn load(bytes: &[u8]) -> Machine {
        assert_eq!(bytes.len() % 8, 0);
        let mut words = bytes.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word));
        let mut word = || words.next().expect("a snapshot is whole");
        let (applied, term, stamp) = (Slot(word()), Term(word()), Stamp(word()));
        let (chain, count) = (word(), word());
        let sessions = (0..count).map(|_| ((word() as u8, word() as u8), (word(), word()))).collect();
        let mut machine = Machine { applied, term, stamp, chain, sessions, ..Machine::default() };
        while let (Some(key), Some(value)) = (words.next(), words.next()) {
            if key == MEMBERS {
                let members: Vec<u8> = words.by_ref().flat_map(u64::to_le_bytes).collect();
                machine.members = Members::decode(&members[..value as usize]).expect("as it was saved");
                break;
            }
            machine.keys.insert(key as u8, value);
        }
        machine
    }
}

/// A hash of an entry's whole content.
pub fn digest(entry: &Entry) -> u64 {
    let Entry { term, slot, stamp, kind, origin, sequence, min_pending, memory_mib_max, body } = entry;
    let words = [
        term.0,
        slot.0,
        stamp.0,
        *kind as u64,
        u64::from(*memory_mib_max) << 16 | u64::from(origin.node.0) << 8 | u64::from(origin.lane),
        origin.boot,
        *sequence,
        *min_pending,
    ];
    let header = words.into_iter().fold(0, mix);
    body.bytes().iter().fold(header, |hash, byte| mix(hash, u64::from(*byte)))
}

/// One step of a non-cryptographic hash.
pub fn mix(hash: u64, word: u64) -> u64 {
    let mixed = (hash.rotate_left(5) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed ^ (mixed >> 29)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::base::GROUP_ONE;

    #[test]
    fn a_saved_state_round_trips_and_a_batch_counts_once() {
        let mut machine = Machine::default();
        let origin = Origin { node: NodeId(2), lane: 0, boot: 3 };
        let body = Body::new(Bytes::from_static(b"k"));
        for slot in 1..=2 {
            let entry = Entry {
                term: Term(1),
                slot: Slot(slot),
                kind: EntryKind::Batch,
                origin,
                sequence: 1,
                min_pending: 1,
                body: body.clone(),
                ..Entry::default()
            };
            let verdict = if slot == 1 { Verdict::Applied } else { Verdict::Duplicate };
            assert_eq!(machine.apply(&entry), Some(verdict));
        }
        assert_eq!((machine.last_of(origin), machine.keys[&b'k']), (1, 1));
        assert_eq!(Machine::load(&machine.save()), machine);
        assert_eq!(machine.id(GROUP_ONE).slot, Slot(2));
    }
}
