//! [`Unshipped`]: a replica's applied entries that the continuous backup may still need. Every member keeps them, so any can go on shipping.
//!
//! ```text
//! entry   term u64 · slot u64 · stamp u64 · boot u64 · sequence u64 · floor u64 · memory limit u32 · length u32
//!         · kind u8 · node u8 · lane u8 · body                                                        (little endian)
//! ```

use bytes::{Buf, BufMut, Bytes};
use quorate_core::base::{Body, NodeId, Number, Origin, Slot, Stamp, Term, lock};
use quorate_core::wire::{Entry, EntryKind};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Entries are dropped in runs of about this size.
const RUN_BYTES: usize = 256 << 10;

/// The memory that all replicas of a node share for this.
#[derive(Clone, Debug, Default)]
pub(crate) struct Budget {
    pub used: Number,
    pub limit: u64,
}

/// Consecutive entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Run {
    pub first: u64,
    pub last: u64,
    pub last_stamp: u64,
    pub bytes: Bytes,
}

#[derive(Debug, Default)]
struct Queue {
    runs: VecDeque<Run>,
    /// The bytes of the last run, while it grows.
    open: Vec<u8>,
    used: Number,
}

/// All clones are the same queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unshipped(Arc<Mutex<Queue>>);

impl Queue {
    fn close(&mut self) {
        if let Some(last) = self.runs.back_mut().filter(|_| !self.open.is_empty()) {
            last.bytes = std::mem::take(&mut self.open).into_boxed_slice().into();
        }
    }

    fn drop_while(&mut self, is_unwanted: impl Fn(&Run) -> bool) {
        while self.runs.front().is_some_and(&is_unwanted) {
            let closed = self.runs.pop_front().map_or(0, |run| run.bytes.len());
            let open = if self.runs.is_empty() { std::mem::take(&mut self.open).len() } else { 0 };
            self.used.add(((closed + open) as u64).wrapping_neg());
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.drop_while(|_| true);
    }
}

impl Unshipped {
    /// Copies the entry, because its body shares a buffer of the network. Beyond the budget, the replica's oldest entries go.
    #[inline(never)]
    pub fn record(&self, entry: &Entry, budget: &Budget) {
        let (queue, slot) = (&mut *lock(&self.0), entry.slot.0);
        if RUN_BYTES <= queue.open.len() || queue.runs.back().is_some_and(|run| run.last + 1 != slot) {
            queue.close();
        }
        if queue.open.is_empty() {
            queue.used = budget.used.clone();
            queue.runs.push_back(Run { first: slot, ..Run::default() });
        }
        let before = queue.open.len();
        encode(entry, &mut queue.open);
        queue.used.add((queue.open.len() - before) as u64);
        let run = queue.runs.back_mut().expect("one is open");
        (run.last, run.last_stamp) = (slot, run.last_stamp.max(entry.stamp.0));
        queue.drop_while(|_| budget.limit < budget.used.get());
    }

    /// Drops the runs that end at this slot or before.
    pub fn trim(&self, shipped: u64) {
        lock(&self.0).drop_while(|run| run.last <= shipped);
    }

    pub fn has(&self, slot: u64) -> bool {
        let runs = &lock(&self.0).runs;
        runs.get(runs.partition_point(|run| run.last < slot)).is_some_and(|run| run.first <= slot)
    }

    /// The first consecutive runs with entries after `shipped`. The last may pass `bytes_max`.
    pub fn after(&self, shipped: u64, bytes_max: usize) -> Vec<Run> {
        let (queue, mut found, mut bytes) = (&mut *lock(&self.0), Vec::<Run>::new(), 0);
        queue.close();
        for run in queue.runs.iter().skip_while(|run| run.last <= shipped) {
            if bytes_max <= bytes || found.last().is_some_and(|last| last.last + 1 != run.first) {
                break;
            }
            bytes += run.bytes.len();
            found.push(run.clone());
        }
        found
    }
}

fn encode(entry: &Entry, out: &mut Vec<u8>) {
    let Entry { term, slot, stamp, kind, origin, sequence, floor, memory_mib_max, body } = entry;
    [term.0, slot.0, stamp.0, origin.boot, *sequence, *floor].into_iter().for_each(|it| out.put_u64_le(it));
    [*memory_mib_max, body.len() as u32].into_iter().for_each(|it| out.put_u32_le(it));
    out.extend([*kind as u8, origin.node.0, origin.lane]);
    out.extend_from_slice(body.bytes());
}

/// Takes an entry from the front of a run's bytes. `None` if there is no complete one.
pub(crate) fn decode(bytes: &mut Bytes) -> Option<Entry> {
    let mut rest = bytes.get(..6 * 8 + 2 * 4 + 3)?;
    let head = rest.len();
    let [term, slot, stamp, boot, sequence, floor] = [(); 6].map(|()| rest.get_u64_le());
    let [memory_mib_max, len] = [(); 2].map(|()| rest.get_u32_le());
    let [kind, node, lane] = [(); 3].map(|()| rest.get_u8());
    let kind = *[EntryKind::Empty, EntryKind::Batch].get(usize::from(kind))?;
    let end = Some(head + len as usize).filter(|end| *end <= bytes.len())?;
    let (origin, body) =
        (Origin { node: NodeId(node), lane, boot }, Body::new(bytes.split_to(end).slice(head..)));
    let (term, slot, stamp) = (Term(term), Slot(slot), Stamp(stamp));
    Some(Entry { term, slot, stamp, kind, origin, sequence, floor, memory_mib_max, body })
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
        let mut bytes = Bytes::from(Vec::from_iter(runs.iter().map(|run| &run.bytes[..])).concat());
        assert_eq!(
            Vec::from_iter(std::iter::from_fn(|| decode(&mut bytes))),
            Vec::from_iter((13..=20).map(entry))
        );
        queue.trim(20);
        assert_eq!(queue.after(20, 1)[0].first, 30);
        drop(queue);
        assert_eq!(budget.used.get(), 0);
    }
}
