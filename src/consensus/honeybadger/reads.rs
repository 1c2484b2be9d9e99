//! [`Reads`]: finds the index of a linearizable read in one round trip, without running a HoneyBadgerBFT epoch (one run of the protocol) for it.
//!
//! An epoch ends only after `f + 1` correct replicas have voted in it, and one of them is among any `n - f`
//! replicas. So a replica asks all for the highest epoch that they have voted in, and serves the read once it
//! has finished the epochs that `n - f` of them name. A faulty replica that names a distant epoch is simply
//! not one of those.
//!
//! Under load, a read therefore waits for the epochs that are in their agreement phase. No read is served
//! between a reconfiguration request and the start of the next membership.

use super::HoneyBadger;
use crate::{Outbox, RefusalKind, Refused, Target};
use quorate_core::base::{NodeId, SortedMap};
use quorate_core::wire::honeybadger::Message;

/// The most queries that wait. An answer to one serves all earlier reads.
const QUERIES_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Reads {
    /// For each query id, the lowest epoch that each replica has named since that query.
    queries: SortedMap<u64, SortedMap<NodeId, u64>>,
    /// The newest query, until it is sent.
    unsent: Option<u64>,
}

impl Reads {
    /// Records a replica's answer to the query `id`, which also answers all earlier queries. `voted` is the
    /// highest epoch that it has voted in.
    pub fn reply(&mut self, from: NodeId, id: u64, voted: u64) {
        for (_, replies) in self.queries.range_mut(..=id) {
            replies.entry(from).and_modify(|known| *known = voted.min(*known)).or_insert(voted);
        }
    }
    /// Discards all answers and asks again, because the answers of an earlier membership prove nothing.
    pub fn restart(&mut self) {
        self.queries.values_mut().for_each(SortedMap::clear);
        self.unsent = self.queries.keys().next_back().copied();
    }
}

impl HoneyBadger {
    /// Returns the highest epoch that this replica has voted in or finished.
    ///
    /// Retired epochs, in which this replica no longer takes part, count as voted in. A replica that enters a
    /// membership while it lags retires unfinished epochs, and a compaction then removes its votes in them
    /// from the log.
    pub(super) fn voted(&self) -> u64 {
        self.epochs.voted.max(self.ledger.next_epoch.max(self.epochs.retired) - 1)
    }

    pub(super) fn read(&mut self, id: u64, out: &mut Outbox) {
        if self.setup.is_none() {
            return out.refuse(Refused::Reads { id }, RefusalKind::NotLeader { leader: None });
        }
        if self.reads.queries.len() == QUERIES_MAX {
            // Drop the newest query, because the older ones are closer to their answers.
            self.reads.queries.pop_last();
        }
        self.reads.queries.entry(id).or_default();
        self.reads.unsent = Some(id);
    }

    pub(super) fn answer_reads(&mut self, out: &mut Outbox) {
        if let Some(id) = self.reads.unsent.take() {
            out.send(Target::Others, Message::ReadQuery { boot: self.boot, id });
            self.reads.reply(self.me, id, self.voted());
        }
        // After a reconfiguration request, the next membership may be acknowledging writes already.
        let Some(setup) = self.active().filter(|_| !self.checkpointer.is_fenced()) else { return };
        let finished = |replies: &SortedMap<NodeId, u64>| {
            replies.values().filter(|voted| **voted < self.ledger.delivered_epoch).count()
        };
        if let Some((&id, _)) =
            self.reads.queries.iter().rfind(|(_, replies)| setup.live() <= finished(replies))
        {
            self.reads.queries.retain(|other, _| id < *other);
            out.read_at(id, self.ledger.delivered);
        }
    }
}
