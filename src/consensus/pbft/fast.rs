//! PBFT's fast path: a value that every replica has accepted is decided. This saves the round of commits, and
//! each replica's write before it (Golan Gueta and others, "SBFT", DSN 2019, V; the idea is older: Kotla and
//! others, "Zyzzyva", SOSP 2007).
//!
//! A *value* is the entry that is proposed for a slot, and a `Place` holds the agreement state of one slot. A
//! replica *waits in vain* if it holds back its commit and the remaining prepares do not arrive in time.
//!
//! It is safe because the primary of a later view hears from a quorum, which includes at least `f + 1`
//! correct replicas. Each of them reports in its view-change that it accepted this value last (the paper's
//! set Q; see `new_view`). So no other value can be chosen, just as if a quorum had committed it.
//!
//! One silent or slow replica ends the fast path, so waiting for it must be cheap. A replica holds back its
//! commit only if all replicas have recently voted in time. It waits no longer than a round of votes takes,
//! plus the deferral time if no client waits for its reply (`lazy_votes`). The first replica whose wait
//! expires sends its commit, and all who receive it send theirs.
//!
//! If the primary collects the votes (`collect`), it alone waits. It forwards either all prepares, which
//! decide the slot at each receiver, or a quorum of them, which backups answer with their commits at once.
//!
//! A view-change may omit values that later views superseded, but never the last value accepted for a slot.
//! Slots carried over by a new-view always take both rounds, because the new primary may lag and may not have
//! accepted them itself.
//!
//! After waiting in vain, a replica does not wait again until all have voted in time on two to eight slots.
//! These need not be consecutive, because under load some replica is always late now and then.

use super::lazy_votes::DEFERRAL_MAX;
use super::slots::Place;
use super::{Pbft, Vote};
use crate::Outbox;
use quorate_core::base::{Instant, Latency, Slot};
use quorate_core::wire::pbft::Phase;
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// The limit on `Fast::needed`, the number of slots that all replicas must accept in time before this replica
/// waits again. That number starts at one, and doubles after each wait in vain.
const STREAK_MAX: u32 = 8;
/// `Fast::needed` is halved once the streak of unanimous slots is this many times as long as `needed`.
const FORGIVEN_AFTER: u32 = 8;
/// The minimum time for which a commit is held back. It also applies until the commit round has been
/// measured.
const HOLD_MIN: Duration = Duration::from_millis(1);

/// The commits that are held back, and the measurements that decide whether to wait for the fast path.
#[derive(Clone, Debug)]
pub(super) struct Fast {
    /// The prepared slots whose commits are held back, and until when.
    held: Vec<(Slot, Instant)>,
    /// How many slots all replicas had accepted by their decision, since the last wait in vain, and how many
    /// such slots are needed to wait again.
    streak: u32,
    needed: u32,
    /// Whether all replicas had accepted the last decided slot by its decision.
    was_by_all: bool,
    /// The number of slots decided on the fast path.
    pub count: u64,
    /// The latency of the commit round, and the slot that is being measured.
    round: Latency,
    measured: Option<(Slot, Instant)>,
}

impl Fast {
    /// Starts with the fast path enabled. `most` limits the estimate of how long a commit is held back.
    pub fn new(most: Duration) -> Fast {
        let (held, round) = (Vec::new(), Latency::new(HOLD_MIN, most));
        Fast { held, streak: 1, needed: 1, was_by_all: false, count: 0, round, measured: None }
    }
    /// Whether all replicas have accepted the last decided slot in time.
    pub fn do_all_keep_up(&self) -> bool {
        self.was_by_all
    }
    /// Drops the commits that were held back in the last view.
    pub fn leave_view(&mut self) {
        self.held.clear();
        (self.streak, self.measured) = (0, None);
    }
    /// When the next held commit must be sent.
    pub fn deadline(&self) -> Option<Instant> {
        self.held.iter().map(|(_, until)| *until).min()
    }
    /// Whether all replicas can be expected to accept a value that a quorum has accepted.
    fn is_expected(&self) -> bool {
        self.needed <= self.streak
    }
    /// Records that the slot's commit is being sent. Measures the time until its decision, for one slot at a
    /// time.
    pub fn commits(&mut self, now: Instant, slot: Slot, executed: Slot) {
        self.held.retain(|(held, _)| *held != slot);
        if self.measured.is_none_or(|(measured, _)| measured <= executed) {
            self.measured = Some((slot, now));
        }
    }
    /// Records that the slot is decided. `by_all` says whether all replicas had accepted it by then.
    pub fn decided(&mut self, now: Instant, slot: Slot, by_all: bool) {
        self.held.retain(|(held, _)| *held != slot);
        // This slot cannot execute before the earlier ones, so their commits must not be deferred any longer.
        let soon = now.after(self.round.usual());
        self.held
            .iter_mut()
            .filter(|(held, _)| *held < slot)
            .for_each(|(_, until)| *until = soon.min(*until));
        if let Some((_, since)) = self.measured.take_if(|(measured, _)| *measured == slot) {
            self.round.sample(now.since(since));
        }
        // A slot that was not unanimous stops the waiting until the next unanimous one. Another replica's
        // wait may have expired first, so that it now commits at once. Waiting for its commit would put the
        // two replicas' writes in sequence.
        self.was_by_all = by_all;
        self.streak = if by_all { self.streak.saturating_add(1) } else { self.streak.min(self.needed - 1) };
        if FORGIVEN_AFTER * self.needed <= self.streak && 1 < self.needed {
            (self.needed, self.streak) = (self.needed / 2, self.needed);
        }
    }
    /// Records a wait in vain.
    fn fail(&mut self) {
        (self.streak, self.needed) = (0, STREAK_MAX.min(2 * self.needed));
    }
    /// Hashes this part of the abstract state that the model checker compares (`Pbft::hash_state`).
    pub fn hash_state(&self, to: &mut impl Hasher) {
        self.held.iter().for_each(|(slot, _)| slot.hash(to));
        (self.streak, self.needed).hash(to);
    }
}

impl Pbft {
    /// Whether this replica can decide the slot on the fast path. Slots assigned by the new-view cannot be,
    /// because a lagging primary may not have accepted them itself.
    pub(super) fn may_be_fast(&self, slot: Slot) -> bool {
        let is_open = |place: &Place| place.committed.is_none() && !self.needs_commits(place);
        self.options.fast_path && self.carried_over < slot && self.slots.get(slot).is_some_and(is_open)
    }
    /// Whether the slot must take the commit round. If votes are collected, the collector chooses the path.
    /// Once it has asked for commits, it owes every replica a quorum of them. So a backup must still commit
    /// even if Byzantine replicas sent it the prepares that they withheld from the collector.
    fn needs_commits(&self, place: &Place) -> bool {
        match self.is_collector() {
            true => place.prepared || self.is_collector_doubted(),
            false => self.collects_votes() && !place.is_unanimous,
        }
    }

    /// Whether slots are being decided on the fast path.
    pub(super) fn is_fast(&self) -> bool {
        self.options.fast_path && self.fast.is_expected()
    }

    /// Decides a slot that all replicas have accepted.
    pub(super) fn decide_fast(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
        self.counted(Phase::Prepare, vote);
        let place = self.slots.at(vote.slot);
        (place.by_all, place.counted) = (true, true);
        self.fast.count += 1;
        self.commit(now, vote, out);
        if self.is_collector_doubted() {
            self.send_held_commit(now, vote, out);
        }
    }

    /// Whether to hold back the commit of a prepared slot. It is held if the remaining replicas can be
    /// expected to accept the value, and no commit for it has arrived.
    pub(super) fn holds_back(&mut self, now: Instant, vote: Vote) -> bool {
        let is_held = self.fast.held.iter().any(|(held, _)| *held == vote.slot);
        if is_held || !self.fast.is_expected() {
            return is_held;
        }
        let place = self.slots.get(vote.slot).filter(|place| place.commits.count(vote.digest) == 0);
        let Some(span) = place.and_then(|place| self.hold_for(now, place)) else { return false };
        self.fast.held.push((vote.slot, now.after(span)));
        true
    }

    /// How long to wait for the remaining prepares, if at all.
    fn hold_for(&self, now: Instant, place: &Place) -> Option<Duration> {
        // Wait as long again as the quorum has taken, because large values are slow to write.
        let so_far = now.since(place.since).min(self.options.stall_after);
        if self.collects_votes() {
            // The latency of earlier rounds is not used, because a Byzantine replica could keep it high by
            // voting just in time.
            return self.is_primary().then_some(so_far.max(HOLD_MIN));
        }
        let (round, awaited) = (self.fast.round.usual().max(so_far), place.awaited());
        // If no client waits for this replica's reply, its peers defer their votes to it (`lazy_votes`).
        Some(if awaited.is_empty() || awaited.contains(self.me) { round } else { round + DEFERRAL_MAX })
    }

    /// Sends the held commits once a wait has expired.
    pub(super) fn release_held_commits(&mut self, now: Instant, out: &mut Outbox) {
        if self.fast.deadline().is_none_or(|at| now < at) {
            return;
        }
        self.fast.fail();
        for (slot, _) in std::mem::take(&mut self.fast.held) {
            if let Some(digest) = self.slots.get(slot).and_then(|place| place.assigned) {
                self.send_held_commit(now, Vote { slot, digest }, out);
            }
        }
    }

    /// Sends a commit that was held back, or that the fast path made unnecessary here. Another replica has
    /// not received all prepares, and needs a quorum of commits.
    pub(super) fn send_held_commit(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
        let prepared = Some((vote.digest, self.view));
        let is_unsaid = |place: &Place| place.accepted && !place.prepared && place.p == prepared;
        if self.slots.get(vote.slot).is_some_and(is_unsaid) {
            self.prepare(now, vote, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decides one slot per element, unanimously (1) or not (0), and returns whether a commit would be held
    /// back after each.
    fn expected_after<const N: usize>(fast: &mut Fast, by_all: [u8; N]) -> [u8; N] {
        by_all.map(|by_all| {
            fast.decided(Instant::ZERO, Slot(1), by_all == 1);
            fast.is_expected().into()
        })
    }

    #[test]
    fn the_fast_path_resumes_despite_occasional_late_votes() {
        let mut fast = Fast::new(HOLD_MIN);
        (0..20).for_each(|_| fast.fail());
        let late = [1, 1, 0, 1, 1, 0, 1, 1, 0, 1, 1];
        assert_eq!(expected_after(&mut fast, late), [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(expected_after(&mut fast, [0, 0, 0, 1]), [0, 0, 0, 1], "but not while it stays late");
        fast.fail();
        assert_eq!(expected_after(&mut fast, [1; 8]), [0, 0, 0, 0, 0, 0, 0, 1], "a wait that ran out counts");
    }
}
