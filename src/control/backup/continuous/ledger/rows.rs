//! Decides what goes into the next log object of the continuous backup, and up to which time that is
//! complete. An object has one *row* per group.
//!
//! Entries carry their times. For a group without new entries, a row must show that none was acknowledged
//! elsewhere. A *read barrier*, which is a linearizable read, shows that, but it wakes an idle group. So
//! while all members report, their applied slots are used instead. A member that restarts may have
//! acknowledged more than it reports, so its reports count only after a barrier.
//!
//! A *flush* is a request to ship all writes up to `flush_ms` at once. A node is *leaving* while it shuts
//! down or the backup ends.

use super::{FOREVER_MS, Group, Ledger, Progress, Replica, TAKEOVER_MS};
use crate::backup::continuous::objects::Row;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Arrange, NodeId, SharedCounter};
use quorate_replica::groups::unshipped::Run;
use std::sync::Arc;

pub(super) const OBJECT_BYTES: usize = 8 << 20;
/// A group gets a read barrier when nothing else shows that it was idle for this long.
const UNCONFIRMED_MS_MAX: u64 = 3000;
const BARRIER_RETRY_MS: u64 = 2000;
/// A flush that takes longer than this continues at the usual pace.
const FLUSH_MS_MAX: u64 = 10_000;

/// The content of an object of the log.
#[derive(Default)]
pub(in super::super) struct Content {
    pub rows: Vec<(Row, Vec<Arc<Run>>)>,
    /// Whether more entries are waiting.
    pub is_full: bool,
    /// Whether the object completes a flush or a dropped group.
    pub is_urgent: bool,
}

impl Ledger {
    /// The time up to which, according to their reports, no member has acknowledged an entry after `last`.
    fn reported_ms(&self, group: &Group, last: u64, now: u64) -> u64 {
        let confirmed_ms = group.confirmed_ms.get();
        let of = |node: NodeId| match group.peers.get(&node) {
            _ if node == self.me && group.seen_ms <= confirmed_ms => now,
            Some(peer) if 0 < peer.rank && peer.applied <= last && peer.since_ms <= confirmed_ms => {
                peer.sent_ms
            }
            _ => 0,
        };
        group.facts.members.without(group.facts.witnesses).iter().map(of).min().unwrap_or(0)
    }

    /// Whether a majority has reported since `leaving_ms`, or is leaving too. A node that has drained relies
    /// on this, because it can no longer get a barrier.
    fn has_last_reports(&self, group: &Group, leaving_ms: u64) -> bool {
        let has_reported = |node: &NodeId| {
            *node == self.me || self.heard.get(node).is_some_and(|it| it.is_leaving || leaving_ms <= it.at_ms)
        };
        group.facts.members.len() < 2 * group.facts.members.iter().filter(has_reported).count()
    }

    /// The time up to which the group has no entry after `last`, the last slot of this node's replica.
    fn idle_through(&self, group: &Group, last: u64, now: u64) -> u64 {
        if canary::on(Canary::BackupTrustsSilence) {
            return now;
        }
        let is_ahead = group.peers.values().all(|peer| peer.applied <= last);
        let left_ms = self.leaving_ms.filter(|time| is_ahead && self.has_last_reports(group, *time));
        // While the members change, a replica that joins or leaves may forward its barrier to others. So the
        // barrier counts only up to the time at which they have reported no later entry.
        let agreed = group.peers.values().filter(|_| group.facts.is_moving);
        let agreed = agreed.map(|peer| if peer.applied <= last { peer.sent_ms } else { 0 });
        let confirmed_ms =
            agreed.fold(group.confirmed_ms.get(), u64::min).max(self.reported_ms(group, last, now));
        // An entry may still follow in the same millisecond.
        confirmed_ms.saturating_sub(1).max(left_ms.unwrap_or(0))
    }

    /// At most `count` groups that need a read barrier. The caller sets each counter to `now` when its
    /// barrier has succeeded.
    pub fn barriers(&mut self, now: u64, count: usize) -> Vec<(u32, SharedCounter)> {
        let wanted_ms = now.saturating_sub(UNCONFIRMED_MS_MAX).max(self.flush_ms);
        let is_needed = |group: &Group| {
            let Some(replica) = group.facts.replica.as_ref().filter(|_| !group.facts.is_eventual) else {
                return false;
            };
            let is_pending =
                group.confirmed_ms.get() < group.barrier_ms && now < group.barrier_ms + BARRIER_RETRY_MS;
            let written_ms = group.progress.through_ms.max(replica.entries.newest().1.saturating_sub(1));
            !is_pending && written_ms.max(self.idle_through(group, replica.last(), now)) < wanted_ms
        };
        let needed =
            self.shipped_here(now).filter(|(_, group)| self.leaving_ms.is_none() && is_needed(group));
        let mut longest_waiting = Vec::from_iter(needed.map(|(id, group)| (group.barrier_ms, *id)));
        longest_waiting.arrange();
        let mut begin = |(_, id): &(u64, u32)| {
            let group = self.groups.get_mut(id)?;
            group.barrier_ms = now;
            Some((*id, group.confirmed_ms.clone()))
        };
        longest_waiting.iter().take(count).filter_map(&mut begin).collect()
    }

    /// Whether this node writes the group's next row.
    fn ships(&self, id: u32, group: &Group, replica: &Replica, now: u64) -> bool {
        let Progress { slot, through_ms, .. } = group.progress;
        if group.left_ms.is_some() || through_ms == FOREVER_MS {
            // Entries that no other member has were not acknowledged by a Byzantine-tolerant group.
            let is_surplus = through_ms == FOREVER_MS && group.facts.signers.is_some();
            return replica.is_sound && !is_surplus && replica.entries.has(slot.max(group.skipped) + 1);
        }
        if self.leaving_ms.is_some() {
            return replica.is_sound && group.can_continue(replica);
        }
        // A hole is permanent, so a member that has left, or that is only starting, gets time to ship what
        // this node lacks.
        let has_waited = slot == 0 || group.lacking_ms.is_some_and(|since| since + TAKEOVER_MS <= now);
        let is_chosen =
            if group.dropped_ms.is_some() { replica.is_sound } else { self.is_best(id, group, now) };
        is_chosen && (has_waited || group.can_continue(replica))
    }

    /// Builds the group's next row, with about `space` bytes of entries at most, and computes the time up to
    /// which it is complete.
    fn row(
        &self,
        (id, group): (u32, &Group),
        replica: &Replica,
        space: usize,
        now: u64,
    ) -> (Row, Vec<Arc<Run>>) {
        let (slot, is_eventual) = (group.progress.slot.max(group.skipped), group.facts.is_eventual);
        // The order matters: an entry that a barrier has seen is recorded before the replica is read.
        let idle_ms = self.idle_through(group, slot.max(replica.last()), now);
        let applied = if is_eventual { slot } else { replica.last() };
        let runs = replica.entries.after(slot, space);
        let (first, last) = match (runs.first(), runs.last()) {
            // The other members no longer have what is shipped, so they could not sign it.
            (Some(first), Some(last)) if group.facts.signers.is_some() => {
                (first.first.max(slot + 1), last.last)
            }
            (Some(first), Some(last)) => (first.first, last.last),
            _ if space == 0 => (slot + 1, slot),
            _ => (slot.max(applied) + 1, slot.max(applied)),
        };
        let is_complete = applied <= last && group.left_ms.is_none();
        let is_ahead = is_eventual || group.peers.values().all(|peer| peer.applied <= last);
        let dropped_ms =
            group.dropped_ms.filter(|time| is_complete && (is_ahead || time + 2 * TAKEOVER_MS <= now));
        let idle_ms = if is_eventual { now } else { idle_ms };
        let written = runs.iter().map(|run| run.last_timestamp.saturating_sub(1));
        let known_ms = Some(group.progress.through_ms).filter(|time| *time < FOREVER_MS && slot <= last);
        let through_ms =
            written.chain(known_ms).chain(is_complete.then_some(idle_ms)).chain(dropped_ms).max();
        let checkpoint_ms = group.progress.checkpoint_ms;
        let row = Row {
            group: id,
            first,
            last,
            through_ms: through_ms.unwrap_or(0),
            stored_bytes: 0,
            bytes: runs.iter().map(|run| run.bytes).sum::<usize>() as u32,
            is_dropped: dropped_ms.is_some(),
            is_eventual,
            checkpoint_ms: (is_eventual && group.facts.is_owner && 0 < checkpoint_ms)
                .then_some(checkpoint_ms),
            certified: None,
        };
        (row, runs)
    }

    /// The content of the next object of the log.
    pub fn next_rows(&mut self, now: u64) -> Content {
        let (mut content, mut space, mut turn) = (Content::default(), OBJECT_BYTES, self.object_turn);
        for (id, group) in self.in_turn(turn) {
            let Some(replica) = group.facts.replica.as_ref().filter(|it| self.ships(*id, group, it, now))
            else {
                continue;
            };
            let (row, runs) = self.row((*id, group), replica, space, now);
            let ends_flush = group.progress.through_ms < self.flush_ms && self.flush_ms <= row.through_ms;
            let is_last_chance = self.leaving_ms.is_some() || group.left_ms.is_some();
            content.is_urgent |= ends_flush || row.is_dropped || is_last_chance && !runs.is_empty();
            (turn, space) =
                (if runs.is_empty() { turn } else { *id }, space.saturating_sub(row.bytes as usize));
            content.rows.push((row, runs));
        }
        self.object_turn = turn;
        Content { is_full: space == 0, ..content }
    }

    /// Records that an object with these rows was written to the destination.
    pub fn shipped(&mut self, now: u64, rows: &[Row]) {
        for row in rows {
            self.update(now, row.group, |known| {
                let hole = if known.slot + 1 < row.first { row.first - 1 } else { known.hole };
                let through_ms = if row.is_dropped { FOREVER_MS } else { row.through_ms };
                let log_bytes = known.log_bytes + u64::from(row.bytes);
                known.merge(Progress { slot: row.last, hole, through_ms, log_bytes, ..*known });
            });
        }
    }

    /// Whether the backup has yet to reach `flush_ms`.
    pub fn is_flushing(&self, now: u64) -> bool {
        now < self.flush_ms + FLUSH_MS_MAX && self.restorable_ms() < Some(self.flush_ms)
    }

    /// While this node is leaving: whether another upload would complete a group, now or once a leaving peer
    /// has shipped its entries.
    pub fn has_more_to_close(&self, now: u64) -> bool {
        let is_leaving = |node: &NodeId| self.heard.get(node).is_some_and(|heard| heard.is_leaving);
        let can_complete = |group: &Group| {
            let replica = group.facts.replica.as_ref().filter(|it| it.is_sound && group.can_continue(it))?;
            let last = group.progress.slot.max(replica.last());
            let mut ahead = group.peers.iter().filter(|(_, peer)| last < peer.applied);
            let is_awaited = now < self.flush_ms + TAKEOVER_MS / 2 && ahead.any(|(node, _)| is_leaving(node));
            Some(is_awaited || self.flush_ms <= self.idle_through(group, last, now))
        };
        let is_open = |it: &&Group| {
            let has_signers =
                !it.is_closed && it.unsigned_ms.is_none_or(|since| now < since + TAKEOVER_MS / 2);
            has_signers
                && !it.facts.is_eventual
                && it.left_ms.is_none()
                && it.progress.through_ms < self.flush_ms
        };
        self.groups.values().filter(is_open).any(|group| can_complete(group) == Some(true))
    }
}
