//! A Raft leader's record of one follower: how much of the log the follower has, and what is in flight to it.

use super::shipping::Shipping;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Instant, JobId, NodeId, Slot};
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};

/// How entries reach a follower.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The point at which the logs match is unknown. The leader sends one empty append at a time until one
    /// matches.
    Probe {
        /// A probe is in flight. Each heartbeat repeats it.
        asked: bool,
    },
    /// Entries are sent before earlier ones are acknowledged (thesis 10.2.1), within a window.
    Replicate,
    /// The entries that the follower needs are compacted, so it gets a snapshot in chunks (thesis 5).
    Snapshot(Shipping),
}

/// The part of the log that is retained for a follower that receives a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// All entries above this slot are retained.
    pub above: Slot,
    /// The retention ends when the total bytes appended to the log (`LogCache::grown`) exceed this.
    pub until: u64,
}

/// The leader's view of one follower's replication progress.
#[derive(Clone, Debug)]
pub struct Progress {
    pub id: NodeId,
    /// The follower's log is known to match, durably, up to this slot. It decreases only when the follower
    /// reports a loss (`loss`).
    pub matched: Slot,
    /// The next entry to send. Invariant: `matched < next <= last + 1`.
    pub next: Slot,
    /// How the leader is replicating to this follower.
    pub mode: Mode,
    /// The last slot and size of each unacknowledged, non-empty append. Invariant: the slots ascend and are
    /// above `matched`.
    inflight: VecDeque<(Slot, usize)>,
    /// The sum of those sizes.
    inflight_bytes: usize,
    /// The follower has refused an append, so only an acknowledgement of the probed slot ends the probe. A lower one may be late.
    pub(super) has_refused: bool,
    /// The running disk read of entries or of a snapshot chunk for this follower.
    pub fetch: Option<JobId>,
    /// When the follower last replied.
    pub heard: Instant,
    /// The newest read confirmation round that the follower has echoed (thesis 6.4).
    pub round: u64,
    /// The newest round that was sent to the follower.
    pub round_sent: u64,
    /// The newest commit index that was sent to the follower.
    pub commit_sent: Slot,
    /// The entries retained for the follower while it receives a snapshot, and until it has caught up.
    pub keeps: Option<Retention>,
    /// The follower's clients or reads are waiting for the commit index to reach this slot.
    pub wanted: Slot,
    /// The follower has no state machine, and so gets markers (snapshots without content) instead of
    /// snapshots.
    pub is_witness: bool,
    /// The last marker sent to a witness, and when.
    pub marked: (Slot, Instant),
    /// The witness has reported that it has reached its storage limit.
    pub is_full: bool,
}

impl Progress {
    /// The optimistic progress at the start of a term (thesis 3.5: nextIndex starts just after the leader's
    /// last entry).
    pub fn new(id: NodeId, next: Slot, now: Instant) -> Progress {
        Progress {
            id,
            matched: Slot::ZERO,
            next,
            mode: Mode::Replicate,
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            has_refused: false,
            fetch: None,
            heard: now,
            round: 0,
            round_sent: 0,
            commit_sent: Slot::ZERO,
            keeps: None,
            wanted: Slot::ZERO,
            is_witness: false,
            marked: (Slot::ZERO, now),
            is_full: false,
        }
    }

    /// A member that was just added, and probably has no log.
    pub fn joining(id: NodeId, next: Slot, now: Instant) -> Progress {
        Progress { mode: Mode::Probe { asked: false }, ..Progress::new(id, next, now) }
    }

    /// Records a reply from the follower that echoes `round`.
    pub fn hears(&mut self, now: Instant, round: u64) {
        self.heard = now;
        if round <= self.round_sent {
            self.round = self.round.max(round);
        }
    }

    /// Whether the follower is waiting to learn that the commit index has risen to `commit`.
    pub fn awaits_commit(&self, commit: Slot) -> bool {
        self.commit_sent < self.wanted && self.commit_sent < commit
    }

    /// The number of appends in flight.
    pub fn inflight(&self) -> usize {
        self.inflight.len()
    }

    /// Whether another append with entries may be sent.
    pub fn has_space(&self, appends_max: usize, bytes_max: usize) -> bool {
        self.inflight.len() < appends_max && self.inflight_bytes < bytes_max
    }

    /// Records a sent append that ends at `last`.
    pub fn sent(&mut self, last: Slot, bytes: usize) {
        assert!(self.next <= last);
        assert_eq!(self.mode, Mode::Replicate);
        self.next = last.next();
        self.inflight.push_back((last, bytes));
        self.inflight_bytes += bytes;
    }

    /// Records that the follower's log matches, durably, up to `slot`. A late reply never lowers `matched` or
    /// `next`.
    pub fn acknowledged(&mut self, slot: Slot) {
        self.matched = if canary::on(Canary::MatchFalls) { slot } else { self.matched.max(slot) };
        if !canary::on(Canary::NextBelowMatch) {
            self.next = self.next.max(self.matched.next());
        }
        while let Some((_, bytes)) = self.inflight.pop_front_if(|(last, _)| *last <= self.matched) {
            self.inflight_bytes -= bytes;
        }
    }

    /// Returns the slot above which the log must be retained for this follower, if it could otherwise be
    /// compacted up to `up_to`. `grown` is the total bytes appended to the log, and `is_heard` whether the
    /// follower has replied recently. Retention ends if the follower is silent, or if the retained entries
    /// have become more expensive than another snapshot.
    pub fn needs_above(&mut self, up_to: Slot, grown: u64, is_heard: bool) -> Option<Slot> {
        self.keeps = self.keeps.filter(|kept| is_heard && grown <= kept.until && self.matched < up_to);
        self.keeps.map(|kept| kept.above.max(self.matched))
    }

    /// Switches to pipelined replication from `next` on.
    pub fn replicate(&mut self) {
        self.mode = Mode::Replicate;
        self.has_refused = false;
    }

    /// Switches to probing whether the logs match just before `next`, because the appends in flight may be
    /// lost or may not match.
    pub fn probe(&mut self, next: Slot) {
        assert!(self.matched < next);
        self.next = next;
        self.mode = Mode::Probe { asked: false };
        self.forget_inflight();
    }

    /// Switches to sending a snapshot.
    pub fn ship(&mut self, now: Instant) {
        self.mode = Mode::Snapshot(Shipping::new(now));
        self.fetch = None;
        self.forget_inflight();
    }

    /// Resumes replication after `matched`, because the snapshot has arrived or the log reaches back far
    /// enough.
    pub fn shipped(&mut self) {
        assert!(matches!(self.mode, Mode::Snapshot(_)));
        self.next = self.matched.next();
        self.fetch = None;
        self.replicate();
    }

    /// Frees unused capacity.
    pub fn shrink(&mut self) {
        self.inflight.shrink_to_fit();
    }

    /// Hashes everything except times and job ids, for the model checker.
    pub fn hash_state(&self, to: &mut impl Hasher) {
        let mode = match &self.mode {
            Mode::Probe { asked } => (0, u64::from(*asked), self.has_refused.into()),
            Mode::Replicate => (1, 0, 0),
            Mode::Snapshot(shipping) => shipping.abstract_state(),
        };
        (self.id, self.matched, self.next, mode, self.fetch.is_some()).hash(to);
        (self.round, self.round_sent, self.commit_sent, self.wanted).hash(to);
        self.inflight.iter().for_each(|(slot, bytes)| (slot, bytes).hash(to));
    }

    /// Panics when an invariant does not hold.
    pub fn check(&self, last: Slot) {
        assert!(self.matched < self.next && self.next <= last.next());
        assert!(self.inflight.iter().is_sorted_by(|a, b| a.0 < b.0));
        assert!(self.inflight.front().is_none_or(|(slot, _)| self.matched < *slot));
        assert_eq!(self.inflight_bytes, self.inflight.iter().map(|(_, bytes)| bytes).sum::<usize>());
        assert!(self.round <= self.round_sent);
        assert!(self.inflight.is_empty() || self.mode == Mode::Replicate);
    }

    fn forget_inflight(&mut self) {
        self.inflight.clear();
        self.inflight_bytes = 0;
    }
}
