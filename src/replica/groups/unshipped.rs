//! [`Unshipped`]: a replica's applied entries that the continuous backup may still need. Every member keeps them, so any member can take over shipping. They are stored in *runs* of consecutive entries, in this format:
//!
//! ```text
//! entry   term u64 · slot u64 · stamp u64 · boot u64 · sequence u64 · min_pending u64 · memory limit u32 · length u32
//!         · kind u8 · node u8 · lane u8 · body                                                        (little endian)
//! switch  membership · 2 × (is Byzantine u8 · operator key 32, or zeros)
//! ```
//!
//! `stamp` is the timestamp. `node`, `lane` and `boot` are the batch's origin: its node, front end and
//! incarnation.
//!
//! A protocol switch skips many slots. One entry with a [`Switch`] represents all of them, so that a restore
//! can follow it.

use bytes::{Buf, BufMut, Bytes};
use quorate_core::base::{Body, NodeId, Origin, SharedCounter, Slot, Stamp, Term, lock};
use quorate_core::crypto::VerifyingKey;
use quorate_core::crypto::sign::OPERATOR;
use quorate_core::machine::era;
use quorate_core::wire::members::Membership;
use quorate_core::wire::{Entry, EntryKind};
use quorate_store::FaultModel;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};

/// Entries are dropped in runs of about this size.
const RUN_BYTES: usize = 256 << 10;
/// A run grows by chunks of one size, so nothing is moved.
const CHUNK_BYTES: usize = 32 << 10;
/// A spare chunk is freed once it was not needed for this long.
const SPARE_MS: u64 = 10_000;
const HEADER_BYTES: usize = 6 * 8 + 2 * 4 + 3;
/// The origin that marks an entry as a [`Switch`].
const ERA_ORIGIN: Origin = Origin { node: OPERATOR, lane: era::LANE, boot: 0 };

/// The memory budget for unshipped entries, shared by all replicas of a node.
#[derive(Clone, Debug, Default)]
pub struct Budget {
    pub used: SharedCounter,
    pub limit: u64,
}

/// Consecutive entries.
#[derive(Debug, Default)]
pub struct Run {
    pub first: u64,
    pub last: u64,
    pub last_timestamp: u64,
    pub bytes: usize,
    pub chunks: Vec<Vec<u8>>,
}

/// The chunks of dropped runs. The allocator would return them to the kernel, and their page faults cost more than the copying.
#[derive(Debug, Default)]
struct Spares {
    chunks: Vec<Vec<u8>>,
    /// The minimum number of spare chunks since `since_ms`.
    unneeded: usize,
    since_ms: u64,
}

impl Spares {
    fn take(&mut self) -> Option<Vec<u8>> {
        let chunk = self.chunks.pop();
        self.unneeded = self.unneeded.min(self.chunks.len());
        chunk
    }

    fn keep(&mut self, run: Run) {
        for mut chunk in run.chunks.into_iter().filter(|chunk| CHUNK_BYTES <= chunk.capacity()) {
            chunk.clear();
            self.chunks.push(chunk);
        }
    }
}

impl Run {
    fn append(&mut self, mut bytes: &[u8], spares: &mut Spares) {
        self.bytes += bytes.len();
        while !bytes.is_empty() {
            let chunk = match self.chunks.last_mut() {
                Some(chunk) if chunk.len() < CHUNK_BYTES => chunk,
                // The first chunk starts small, because most groups are quiet.
                None => self.chunks.push_mut(spares.take().unwrap_or_default()),
                Some(_) => {
                    self.chunks.push_mut(spares.take().unwrap_or_else(|| Vec::with_capacity(CHUNK_BYTES)))
                }
            };
            let (now, later) = bytes.split_at(bytes.len().min(CHUNK_BYTES - chunk.len()));
            chunk.extend_from_slice(now);
            bytes = later;
        }
    }
}

#[derive(Debug, Default)]
struct Queue {
    closed: VecDeque<Arc<Run>>,
    open: Option<Run>,
    /// The slot and the time of the newest entry, also after it was dropped.
    newest: (u64, u64),
    used: SharedCounter,
    spares: Spares,
}

/// All clones are the same queue.
#[derive(Clone, Debug, Default)]
pub struct Unshipped(Arc<Mutex<Queue>>);

impl Queue {
    fn close(&mut self) {
        self.closed.extend(self.open.take().map(Arc::new));
    }

    fn drop_while(&mut self, is_unwanted: impl Fn(&Run) -> bool) {
        while let Some(run) = self.closed.pop_front_if(|run| is_unwanted(run)) {
            self.used.add((run.bytes as u64).wrapping_neg());
            Arc::into_inner(run).into_iter().for_each(|run| self.spares.keep(run));
        }
        if let Some(run) = self.open.take_if(|run| self.closed.is_empty() && is_unwanted(run)) {
            self.used.add((run.bytes as u64).wrapping_neg());
            self.spares.keep(run);
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.drop_while(|_| true);
    }
}

impl Unshipped {
    /// Records a copy of the entry, because its body shares a network buffer. If the budget is exceeded, the
    /// replica's oldest entries are dropped.
    pub fn record(&self, entry: &Entry, budget: &Budget) {
        self.record_from(entry.slot, entry, budget);
    }

    /// Like `record`, for an entry that stands for all slots from `first` to its own.
    #[inline(never)]
    pub fn record_from(&self, Slot(first): Slot, entry: &Entry, budget: &Budget) {
        let queue = &mut *lock(&self.0);
        if queue.open.as_ref().is_some_and(|run| RUN_BYTES <= run.bytes || run.last + 1 != first) {
            queue.close();
        }
        let run = queue.open.get_or_insert_with(|| {
            queue.used = budget.used.clone();
            Run { first, ..Run::default() }
        });
        run.append(&encode_header(entry), &mut queue.spares);
        run.append(entry.body.bytes(), &mut queue.spares);
        (run.last, run.last_timestamp) = (entry.slot.0, run.last_timestamp.max(entry.stamp.0));
        queue.newest = (run.last, run.last_timestamp);
        let bytes = (HEADER_BYTES + entry.body.len()) as u64;
        if budget.limit < budget.used.add(bytes) + bytes {
            queue.drop_while(|_| budget.limit < budget.used.get());
        }
    }

    /// Drops the runs that end at this slot or before.
    pub fn trim(&self, shipped: u64) {
        lock(&self.0).drop_while(|run| run.last <= shipped);
    }

    /// Frees spare chunks that have not been needed recently. Must be called regularly.
    pub fn free_spares(&self, now_ms: u64) {
        let spares = &mut lock(&self.0).spares;
        if SPARE_MS <= now_ms.abs_diff(spares.since_ms) {
            spares.chunks.drain(..spares.unneeded);
            (spares.unneeded, spares.since_ms) = (spares.chunks.len(), now_ms);
        }
    }

    /// Frees all memory.
    pub fn clear(&self) {
        let queue = &mut *lock(&self.0);
        queue.drop_while(|_| true);
        queue.spares = Spares::default();
    }

    /// The slot and the time of the last entry that was recorded. An entry is recorded before it is acknowledged.
    pub fn newest(&self) -> (u64, u64) {
        lock(&self.0).newest
    }

    pub fn has(&self, slot: u64) -> bool {
        let Queue { closed, open, .. } = &*lock(&self.0);
        let run = closed.get(closed.partition_point(|run| run.last < slot)).map(Arc::as_ref);
        run.or(open.as_ref()).is_some_and(|run| (run.first..=run.last).contains(&slot))
    }

    /// The first consecutive runs with entries after `shipped`. The last run may exceed `bytes_max`.
    pub fn after(&self, shipped: u64, bytes_max: usize) -> Vec<Arc<Run>> {
        let (queue, mut found, mut bytes) = (&mut *lock(&self.0), Vec::<Arc<Run>>::new(), 0);
        queue.close();
        for run in queue.closed.iter().skip_while(|run| run.last <= shipped) {
            if bytes_max <= bytes || found.last().is_some_and(|last| last.last + 1 != run.first) {
                break;
            }
            bytes += run.bytes;
            found.push(run.clone());
        }
        found
    }
}

/// A switch of protocol. The catalog forgets the former protocol, but a restore must execute each entry as the replicas did.
#[derive(PartialEq, Debug)]
pub struct Switch {
    /// The members under the new protocol.
    pub members: Membership,
    pub before: FaultModel,
    pub after: FaultModel,
}

impl Switch {
    /// Encodes the switch as an entry of kind `Empty`, so that its body is never parsed as commands.
    pub fn entry(&self, base: Slot, term: Term, stamp: Stamp) -> Entry {
        let mut body = Vec::new();
        self.members.encode(&mut body);
        for FaultModel { is_byzantine, operator } in [self.before, self.after] {
            body.put_u8(is_byzantine.into());
            body.put_slice(&operator.unwrap_or_default().0);
        }
        Entry {
            term,
            slot: base,
            stamp,
            origin: ERA_ORIGIN,
            body: Body::new(body.into()),
            ..Entry::default()
        }
    }

    /// Decodes a switch. Returns `None` for any other entry.
    pub fn of(entry: &Entry) -> Option<Switch> {
        if entry.kind != EntryKind::Empty || entry.origin != ERA_ORIGIN {
            return None;
        }
        let bytes = &mut &entry.body.bytes()[..];
        let members = Membership::take(bytes)?;
        let mut take_model = || {
            let is_byzantine = bytes.try_get_u8().ok()? != 0;
            let key = VerifyingKey(bytes.split_off(..32)?.try_into().ok()?);
            Some(FaultModel { is_byzantine, operator: (key != VerifyingKey::default()).then_some(key) })
        };
        Some(Switch { members, before: take_model()?, after: take_model()? })
    }
}

fn encode_header(entry: &Entry) -> [u8; HEADER_BYTES] {
    let Entry { term, slot, stamp, kind, origin, sequence, min_pending, memory_mib_max, body } = entry;
    let mut header = [0; HEADER_BYTES];
    let mut out = &mut header[..];
    [term.0, slot.0, stamp.0, origin.boot, *sequence, *min_pending]
        .into_iter()
        .for_each(|it| out.put_u64_le(it));
    [*memory_mib_max, body.len() as u32].into_iter().for_each(|it| out.put_u32_le(it));
    out.put_slice(&[*kind as u8, origin.node.0, origin.lane]);
    header
}

/// Replaces the content of `out` with the entries of the runs.
pub fn copy(runs: &[Arc<Run>], out: &mut Vec<u8>) {
    out.clear();
    runs.iter().flat_map(|run| &run.chunks).for_each(|chunk| out.extend_from_slice(chunk));
}

/// Like `copy`, with only these slots, and in a form that is equal on all replicas: without the terms, because replicas
/// can commit an entry in different views. Returns the first timestamp after the slots.
pub fn copy_comparable(runs: &[Arc<Run>], slots: RangeInclusive<u64>, out: &mut Vec<u8>) -> Option<u64> {
    copy(runs, out);
    let (mut at, mut kept, mut next_ms) = (0, 0..0, None);
    while let Some(header) = out.get_mut(at..at + HEADER_BYTES).filter(|_| next_ms.is_none()) {
        header[..8].fill(0);
        let mut fields = &header[8..];
        let [slot, stamp, ..] = [(); 5].map(|()| fields.get_u64_le());
        let [_, length] = [(); 2].map(|()| fields.get_u32_le());
        at += HEADER_BYTES + length as usize;
        match slot {
            _ if slot < *slots.start() => kept = at..at,
            _ if slot <= *slots.end() => kept.end = at,
            _ => next_ms = Some(stamp).filter(|time| 0 < *time),
        }
    }
    out.truncate(kept.end);
    out.drain(..kept.start);
    next_ms
}

/// Takes an entry from the front of a run's bytes. `None` if there is no complete one.
pub fn decode(bytes: &mut Bytes) -> Option<Entry> {
    let mut rest = bytes.get(..HEADER_BYTES)?;
    let [term, slot, stamp, boot, sequence, min_pending] = [(); 6].map(|()| rest.get_u64_le());
    let [memory_mib_max, len] = [(); 2].map(|()| rest.get_u32_le());
    let [kind, node, lane] = [(); 3].map(|()| rest.get_u8());
    let kind = *[EntryKind::Empty, EntryKind::Batch].get(usize::from(kind))?;
    let end = Some(HEADER_BYTES + len as usize).filter(|end| *end <= bytes.len())?;
    let (origin, body) =
        (Origin { node: NodeId(node), lane, boot }, Body::new(bytes.split_to(end).slice(HEADER_BYTES..)));
    let (term, slot, stamp) = (Term(term), Slot(slot), Stamp(stamp));
    Some(Entry { term, slot, stamp, kind, origin, sequence, min_pending, memory_mib_max, body })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_come_back_without_a_hole_and_the_oldest_go_beyond_the_budget() {
        let (queue, budget) = (Unshipped::default(), Budget { limit: 1 << 20, ..Budget::default() });
        let entry =
            |slot| Entry { slot: Slot(slot), body: Body::new(vec![7; 100 << 10].into()), ..Entry::default() };
        (1..=20).chain([30]).for_each(|slot| queue.record(&entry(slot), &budget));
        assert!(budget.used.get() <= budget.limit && !queue.has(12) && queue.has(13) && !queue.has(21));
        let runs = queue.after(0, usize::MAX);
        let mut bytes = Bytes::from_iter(runs.iter().flat_map(|run| run.chunks.concat()));
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| decode(&mut bytes))),
            Vec::from_iter((13..=20).map(entry))
        );
        queue.trim(20);
        assert_eq!(queue.after(20, 1)[0].first, 30);
        let spares = || lock(&queue.0).spares.chunks.len();
        queue.free_spares(SPARE_MS);
        assert!(0 < spares());
        queue.free_spares(2 * SPARE_MS);
        assert_eq!(spares(), 0);
        drop(queue);
        assert_eq!(budget.used.get(), 0);
    }
}
