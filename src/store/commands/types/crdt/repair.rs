//! The store's part in a repair, by which a lagging eventually consistent replica fetches the writes that it
//! lacks (`protocol::eventual::repair` has the steps).
//!
//! The store answers a peer's requests. It also *stages* the answers to its own replica's requests, that is,
//! stores them unmerged, and merges them once all have arrived. An answer holds *changes*, each of which is
//! one version of a CRDT item. Reading and merging can take long, so they are [`Job`]s, which run in steps
//! between two log entries.

use super::item::{Change, Item, put_bytes, take_bytes};
use super::items::{self, ITEMS, STAGED};
use super::{Replica, late};
use crate::commands::state::State;
use crate::commands::state::crdt::repair::{Answer, Cursor, Job, Merge};
use crate::table::collection::Key;
use bytes::{Buf, BufMut};
use quorate_core::wire::crdt::{ChangeRequest, Changes, Dot, Message, RequestId, Scope};

/// An answer holds at most this many bytes of changes, or one change.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// The most items that one step reads, and the most changes that it merges.
const READ_PER_STEP: usize = 2048;
const MERGED_PER_STEP: usize = 128;

impl Cursor {
    fn key(&self) -> Key<'_> {
        Key::new(self.order, &self.name)
    }
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64_le(self.order);
        put_bytes(&mut out, &self.name);
        self.dot.encode(&mut out);
        out
    }
    fn decode(mut bytes: &[u8]) -> Option<Cursor> {
        let (order, name) = (bytes.try_get_u64_le().ok()?, take_bytes(&mut bytes)?.to_vec());
        Some(Cursor { order, name, dot: Dot::decode(&mut bytes)? })
    }
}

impl Replica {
    pub(super) fn receive_repair(&mut self, state: &mut State, message: Message<'_>, packet: &[u8]) {
        match message {
            Message::HashRequest(id, parents) => {
                let (vector, hashes) = (self.vector.clone(), self.tree.child_hashes(&parents));
                self.send(&Message::Hashes { id, vector, parents, hashes: &hashes });
            }
            Message::Hashes { id, parents, hashes, .. } => {
                let nodes = self.tree.differences(&parents, hashes);
                self.send(&Message::Differences {
                    id,
                    are_leaves: self.tree.is_leaf_depth(nodes.depth),
                    nodes,
                });
            }
            Message::ChangeRequest(request) => {
                self.job = Some(Job::Answer(Box::new(self.begin_answer(request))))
            }
            Message::Changes(Changes { is_first, is_last, is_late, .. }) => {
                if is_first {
                    self.discard_staged(state);
                }
                let count = items::reader(state).tree(STAGED).len();
                items::editor(state).insert_at(STAGED, count, packet);
                self.job = is_last
                    .then(|| Job::Merge(Merge { conflicts: is_late.then(Vec::new), ..Merge::default() }));
            }
            _ => {}
        }
    }

    pub(super) fn discard_staged(&self, state: &mut State) {
        items::editor(state).remove_range(STAGED, 0..usize::MAX);
    }

    pub(super) fn step_job(&mut self, state: &mut State) {
        self.job = match self.job.take() {
            Some(Job::Answer(mut answer)) => {
                self.step_answer(state, &mut answer).then_some(Job::Answer(answer))
            }
            Some(Job::Merge(mut merge)) => self.step_merge(state, &mut merge).then_some(Job::Merge(merge)),
            None => None,
        };
    }

    /// The upper 32 bits of the request's `bytes_max` hold the number of further answers that the peer
    /// accepts, and the lower 32 bits the size limit of each.
    fn begin_answer(&self, request: ChangeRequest<'_>) -> Answer {
        let ChangeRequest { id, is_first, bytes_max, known, scope, cursor } = request;
        let further = (bytes_max >> 32).min(ChangeRequest::ANSWERS_MAX - 1);
        let bytes_max = ANSWER_BYTES_MAX.min(bytes_max as u32 as usize);
        let may_be_last = cursor.is_empty() && matches!(scope, Scope::Since(_));
        let cursor = Cursor::decode(cursor).unwrap_or_default();
        let mut leaves = match scope {
            Scope::Leaves(nodes) => nodes.numbers,
            Scope::Since(total) => self.tree.changed_since(total),
        };
        leaves.retain(|leaf| self.tree.leaf_of(cursor.order) <= u64::from(*leaf));
        leaves.reverse();
        Answer {
            id,
            is_first,
            may_be_last,
            known,
            bytes_max,
            further,
            leaves,
            rank: None,
            cursor,
            changes: Vec::new(),
        }
    }

    /// Returns false once the last answer is sent.
    fn step_answer(&self, state: &State, answer: &mut Answer) -> bool {
        let tree = items::reader(state).tree(ITEMS);
        let mut entries = tree.range(answer.rank.unwrap_or(0)..tree.len());
        for _ in 0..READ_PER_STEP {
            let Some(&leaf) = answer.leaves.last() else {
                self.send_answer(answer, &[]);
                return false;
            };
            let rank = answer.rank.unwrap_or_else(|| {
                let rank = tree.rank(Key::new(self.tree.first_order(leaf), &[]).max(answer.cursor.key()));
                entries = tree.range(rank..tree.len());
                rank
            });
            match entries.next().filter(|entry| self.tree.leaf_of(entry.key.order) == u64::from(leaf)) {
                Some(entry) if answer.add(entry.key, &Item::decode(entry.value)) => {
                    answer.rank = Some(rank + 1)
                }
                Some(_) => {
                    answer.id = self.send_answer(answer, &answer.cursor.encode());
                    let Some(further) = answer.further.checked_sub(1) else { return false };
                    (answer.further, answer.is_first) = (further, false);
                    answer.changes.clear();
                    return true;
                }
                None => {
                    answer.rank = None;
                    answer.leaves.pop();
                }
            }
        }
        true
    }

    /// Sends the answer, and returns the id of the next one.
    fn send_answer(&self, answer: &Answer, cursor: &[u8]) -> RequestId {
        let (id, is_first, is_last) = (answer.id, answer.is_first, answer.may_be_last && cursor.is_empty());
        let (vector, changes) = (self.vector.clone(), &answer.changes[..]);
        let changes = Changes { id, is_first, is_last, is_late: false, vector, cursor, changes };
        let next = changes.next_id();
        self.send(&Message::Changes(changes));
        next
    }

    /// Returns false once all answers are merged. Only then does the vector include their writes.
    fn step_merge(&mut self, state: &mut State, merge: &mut Merge) -> bool {
        let mut rest = &merge.changes[merge.done..];
        for _ in 0..MERGED_PER_STEP {
            let Some(change) = Change::decode(&mut rest) else { return self.take_staged(state, merge) };
            if let Some(conflicts) = &mut merge.conflicts {
                conflicts.extend(late::conflict(state, change.name, &change.version, &self.vector));
            }
            self.merge(state, change, &merge.vector);
        }
        merge.done = merge.changes.len() - rest.len();
        true
    }

    /// Moves the next staged answer into `merge`. If there is none, it completes the repair and returns
    /// false.
    fn take_staged(&mut self, state: &mut State, merge: &mut Merge) -> bool {
        let first = items::reader(state).tree(STAGED).at(0).and_then(|entry| Message::decode(entry.value));
        let Some(Message::Changes(Changes { vector, changes, .. })) = first else {
            self.vector.merge(&merge.vector);
            self.restore_wrongly_expired(state);
            merge.conflicts.take().into_iter().flatten().for_each(|conflict| self.settle(state, conflict));
            self.statistics.repairs += 1;
            return false;
        };
        (merge.vector, merge.changes, merge.done) = (vector, changes.to_vec(), 0);
        items::editor(state).remove_range(STAGED, 0..1);
        true
    }
}

impl Answer {
    /// Adds the versions of an item that the peer lacks. Returns false if one does not fit.
    fn add(&mut self, key: Key<'_>, item: &Item) -> bool {
        for version in &item.0 {
            if self.known.contains(version.dot) || (key, version.dot) <= (self.cursor.key(), self.cursor.dot)
            {
                continue;
            }
            let before = self.changes.len();
            Change::encode(&mut self.changes, key.name, item, version);
            if 0 < before && self.bytes_max < self.changes.len() {
                self.changes.truncate(before);
                return false;
            }
            self.cursor = Cursor { order: key.order, name: key.name.to_vec(), dot: version.dot };
        }
        true
    }
}
