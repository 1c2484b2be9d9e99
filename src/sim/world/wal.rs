//! [`Wal`]: the order of one shard's records. The records themselves are on each replica's disk; this decides which of them are durable, so that a crash cuts all groups of a shard at the same point.
//!
//! Each record has a *ticket*, its running number. The *watermark* is the ticket up to which all records are
//! durable.

use quorate_core::base::{GroupId, Ticket};
use std::collections::{BTreeSet, VecDeque};

/// What a record means for the shard: an ordinary record of a group, a version of the catalog, or the drop of
/// a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Logged {
    Of(GroupId),
    Catalog(u64),
    Drop(GroupId),
}

struct Write {
    last: Ticket,
    records: Vec<Logged>,
    is_done: bool,
}

/// One shard's log. The public fields say what a restart would find.
#[derive(Default)]
pub struct Wal {
    /// The version of the catalog.
    pub catalog: u64,
    /// The groups with records and no drop.
    pub live: BTreeSet<GroupId>,
    /// The groups with a drop.
    pub dropped: BTreeSet<GroupId>,
    /// Invariant: tickets rise.
    writes: VecDeque<Write>,
}

impl Wal {
    /// Starts a write that ends with the ticket `last`.
    pub fn write(&mut self, last: Ticket, records: Vec<Logged>) {
        self.writes.push_back(Write { last, records, is_done: false });
    }

    /// A write has finished. Returns the watermark if it has risen.
    pub fn finish(&mut self, last: Ticket) -> Option<Ticket> {
        self.writes.iter_mut().find(|write| write.last == last)?.is_done = true;
        let mut watermark = None;
        while self.writes.front().is_some_and(|write| write.is_done) {
            let write = self.writes.pop_front().expect("there is one");
            write.records.into_iter().for_each(|record| self.keep(record));
            watermark = Some(write.last);
        }
        watermark
    }

    /// The number of records above the watermark.
    pub fn unfinished(&self) -> usize {
        self.writes.iter().map(|write| write.records.len()).sum()
    }

    /// Simulates a power loss. Returns the first `keep` records above the watermark, which survive.
    pub fn crash(&mut self, keep: usize) -> Vec<Logged> {
        let kept: Vec<Logged> = self.writes.drain(..).flat_map(|write| write.records).take(keep).collect();
        kept.iter().for_each(|record| self.keep(*record));
        kept
    }

    fn keep(&mut self, record: Logged) {
        match record {
            Logged::Of(group) => drop(self.live.insert(group)),
            Logged::Catalog(version) => self.catalog = version,
            Logged::Drop(group) => {
                self.live.remove(&group);
                self.dropped.insert(group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_can_fall_between_a_catalog_and_its_drop() {
        let (mut wal, group) = (Wal::default(), GroupId(2));
        wal.write(Ticket(2), vec![Logged::Catalog(1), Logged::Of(group)]);
        wal.write(Ticket(4), vec![Logged::Catalog(2), Logged::Drop(group)]);
        assert_eq!((wal.finish(Ticket(4)), wal.catalog), (None, 0));
        wal.crash(3);
        assert!(wal.catalog == 2 && wal.live.contains(&group) && wal.dropped.is_empty());
    }
}
