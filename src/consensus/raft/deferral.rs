//! Deferred replication in Raft: under heavy load, the followers that the quorum does not need get several
//! entries at once.
//!
//! Each append costs a follower two wake-ups, a synced write and a reply, however long it is. The leader
//! therefore sends a large entry at once only to a quorum: first to the followers whose own clients wait,
//! then to those that have acknowledged the most. If one of them stalls, the others overtake it with their
//! next append and take its place. A commit then waits for at most `DELAY_MAX`.

use super::Raft;
use super::progress::{Mode, Progress};
use quorate_core::base::{Arrange, Instant, NodeId, NodeSet, Slot};
use quorate_core::limits::APPEND_BYTES_MAX;
use smallvec::SmallVec;
use std::cmp::Reverse;
use std::time::Duration;

/// An entry is large if it has at least `Options::append_bytes_max` divided by this.
const LARGE_PART: usize = 8;
/// A follower's backlog is sent once it is this many times `Options::append_bytes_max`.
const BACKLOG_APPENDS: usize = 2;
/// A backlog is also sent after `Options::heartbeat` divided by this, or after `DELAY_MAX` if that is
/// shorter.
const DELAY_PART: u32 = 6;
const DELAY_MAX: Duration = Duration::from_millis(8);
/// If a follower's clients have waited for a slot at most this far below the commit index, it probably has
/// more clients waiting, and is not deferred.
const WANTED_SLOTS: u64 = 64;

/// The followers from which the leader holds entries back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deferred {
    followers: NodeSet,
    /// When these followers get their backlog at the latest.
    pub until: Instant,
}

impl Raft {
    /// Decides which followers get no entries in this turn (one batch of inputs), and returns those of the
    /// previous turn. `beat` means that a heartbeat is due, which ends all deferral.
    pub(super) fn defer_followers(&mut self, now: Instant, beat: bool) -> Option<Deferred> {
        let before = self.deferred;
        let is_due = beat || before.is_some_and(|deferred| deferred.until <= now);
        let followers = if is_due || !self.may_defer() { NodeSet::default() } else { self.spare_followers() };
        let delay = DELAY_MAX.min(self.options.heartbeat / DELAY_PART);
        let until = before.map_or(now.after(delay), |deferred| deferred.until);
        self.deferred = (!followers.is_empty()).then_some(Deferred { followers, until });
        before
    }

    /// The maximum bytes of entries in the next append to `follower`, or `None` if it is deferred. `before`
    /// has the followers that were deferred in the previous turn, whose backlog may be larger than a usual
    /// append.
    pub(super) fn append_bytes_for(&self, follower: NodeId, before: Option<Deferred>) -> Option<usize> {
        let is_among = |deferred: Option<Deferred>| deferred.is_some_and(|d| d.followers.contains(follower));
        let usual = self.options.append_bytes_max;
        let backlog = usual.saturating_mul(BACKLOG_APPENDS + 1).min(APPEND_BYTES_MAX).max(usual);
        (!is_among(self.deferred)).then_some(if is_among(before) { backlog } else { usual })
    }

    /// Whether the load is heavy, and no membership change or leadership transfer is running.
    fn may_defer(&self) -> bool {
        let is_large = |len: usize| self.options.append_bytes_max.div_ceil(LARGE_PART) <= len;
        let is_loaded = self.deferred.is_some()
            || self.log.get(self.log.last()).is_some_and(|entry| is_large(entry.body.len()));
        is_loaded
            && self.configurations.pending().is_none()
            && self.request.is_none()
            && !self.transfer.is_wanted()
    }

    /// The followers beyond a quorum that lack entries, and can wait for more.
    fn spare_followers(&self) -> NodeSet {
        let is_waiting = |p: &Progress| p.wanted != Slot::ZERO && self.commit.0 < p.wanted.0 + WANTED_SLOTS;
        let voters = self.configurations.latest().data_voters();
        let streaming = self.peers.iter().filter(|p| {
            p.mode == Mode::Replicate
                && !p.is_witness
                && self.linked.is_none_or(|linked| linked.contains(p.id))
        });
        let mut ranked: SmallVec<[&Progress; 8]> = streaming.filter(|p| voters.contains(p.id)).collect();
        ranked.arrange_by_key(|p| (!is_waiting(p), Reverse(p.matched), Reverse(p.next), p.id));
        let needed = self.configurations.latest().voter_sets().map(|set| set.len() / 2).max().unwrap_or(0);
        let spare = ranked.into_iter().skip(needed + usize::from(!voters.contains(self.me)));
        // A follower with more appends in flight is behind a slow link or disk, which a longer append would only block.
        spare
            .filter(|p| !is_waiting(p) && p.inflight() <= 1 && self.can_wait(p.id, p.next))
            .map(|p| p.id)
            .collect()
    }

    /// Whether a follower's missing entries, from `next` on, are few and include none from its own clients.
    fn can_wait(&self, follower: NodeId, next: Slot) -> bool {
        let (last, mut bytes) = (self.log.last(), 0);
        let is_few = next <= last && last.0 - next.0 < self.options.max_log_entries_per_append as u64;
        is_few
            && (next.0..=last.0).map(|slot| self.log.get(Slot(slot))).all(|entry| {
                entry.is_some_and(|entry| {
                    bytes += entry.body.len();
                    entry.origin.node != follower && bytes < BACKLOG_APPENDS * self.options.append_bytes_max
                })
            })
    }
}
