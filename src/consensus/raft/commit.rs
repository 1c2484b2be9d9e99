//! Advances Raft's commit index, and hands committed entries to the store, which is the state machine (thesis
//! 3.5, 3.6.2).

use super::{Raft, Role};
use crate::{Fetch, Outbox};
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{JobId, Slot};
use quorate_core::wire::{Entry, EntryKind};

/// Reads back committed entries that have left memory, after a start or for a slow store.
#[derive(Clone, Debug, Default)]
pub(super) struct CatchUp {
    /// The running disk read.
    pub job: Option<JobId>,
    /// The next read starts when the store has applied this slot. So one read's entries are loaded while the
    /// previous read's are applied, and no more.
    resume: Slot,
}

impl Raft {
    /// Advances the leader's commit index at the end of the turn: "if there exists an N such that N >
    /// commitIndex, a majority of matchIndex[i] >= N, and log[N].term == currentTerm: set commitIndex = N"
    /// (3.5, 3.6.2).
    pub(super) fn count(&mut self, out: &mut Outbox) {
        if !self.recount || self.request.as_ref().is_some_and(|request| request.pauses_commits()) {
            return;
        }
        assert_eq!(self.role, Role::Leader);
        self.recount = false;
        let candidate = self.held_by_quorum();
        if canary::on(Canary::CommitScanStops) && self.log.term_at(self.commit.next()) != Some(self.term) {
            return;
        }
        // Figure 8: an older term's entry may still be replaced even if a majority has it. It commits with
        // the first entry of the current term above it. Terms never decrease along the log, so no slot below
        // `candidate` needs checking.
        let is_own = self.log.term_at(candidate) == Some(self.term) || canary::on(Canary::CommitOlderTerm);
        if self.commit < candidate && is_own {
            self.commit_to(candidate, out);
        }
    }

    /// The highest slot that a majority holds durably. The leader's own copy also counts only once it is
    /// durable (10.2.1). Otherwise it could commit an entry, lose it in a crash, and follow a leader that
    /// never had it.
    fn held_by_quorum(&self) -> Slot {
        let counts_undurable = canary::on(Canary::CountOwnUndurable)
            || (canary::on(Canary::SingleNodeUndurable) && self.peers.is_empty());
        let own = if counts_undurable { self.log.last() } else { self.writes.slot() };
        self.quorum_value(own, |p| p.matched)
    }

    /// Commits everything up to `slot`. The commit index never decreases, even if `slot` is lower.
    pub(super) fn commit_to(&mut self, slot: Slot, out: &mut Outbox) {
        assert!(slot <= self.verified && self.verified <= self.log.last());
        self.commit = if canary::on(Canary::CommitFalls) { slot } else { self.commit.max(slot) };
        if self.configurations.commit(self.commit) {
            self.configuration_changed();
        }
        self.deliver(out);
    }

    /// Hands committed entries to the store in order, reading from disk those that have left memory.
    pub(super) fn deliver(&mut self, out: &mut Outbox) {
        if self.is_witness() {
            self.delivered = self.commit;
            self.applied = self.commit;
        }
        while self.delivered < self.commit {
            let Some(entry) = self.log.get(self.delivered.next()).cloned() else {
                return self.fetch_decided(out);
            };
            self.hand_to_store(entry, out);
        }
    }

    fn hand_to_store(&mut self, entry: Entry, out: &mut Outbox) {
        // The follower that submitted the entry must apply it to answer its clients, so it needs the commit
        // index soon.
        if entry.kind == EntryKind::Batch
            && let Some(peer) = self.peers.iter_mut().find(|p| p.id == entry.origin.node)
        {
            peer.wanted = entry.slot;
        }
        self.delivered = entry.slot;
        out.commit(entry);
    }

    /// Starts a disk read of the next committed entries, unless one is running or the store is still too far
    /// behind.
    fn fetch_decided(&mut self, out: &mut Outbox) {
        if self.catch_up.job.is_some() || self.applied < self.catch_up.resume {
            return;
        }
        let job = self.job();
        self.catch_up.job = Some(job);
        let from = self.delivered.next();
        let count = self.options.catch_up_entries_max.min((self.commit.0 - self.delivered.0) as usize);
        out.ship(job, Fetch::Entries { from, count, bytes: self.options.catch_up_bytes_max });
    }

    /// Hands over committed entries that were read from disk, unless a leader's snapshot has superseded them.
    pub(super) fn deliver_fetched(&mut self, entries: Vec<Entry>, out: &mut Outbox) {
        if entries.first().is_none_or(|first| first.slot != self.delivered.next()) {
            return;
        }
        self.catch_up.resume = self.delivered;
        let decided = entries.into_iter().take((self.commit.0 - self.delivered.0) as usize);
        for entry in decided {
            let is_next = entry.slot == self.delivered.next();
            assert!(
                is_next && self.log.term_at(entry.slot) == Some(entry.term),
                "the disk holds what was written"
            );
            self.hand_to_store(entry, out);
        }
    }
}
