//! The fast path: what every replica has accepted is decided. That spares the round of commits, and each replica a write before it
//! (Golan Gueta and others, "SBFT", DSN 2019, V; the idea is older: Kotla and others, "Zyzzyva", SOSP 2007).
//!
//! Whoever begins a later view hears a quorum, so `f + 1` correct replicas at least, and each tells in Q that this is what it accepted last
//! (`new_view`). Nothing else can be chosen then, as if a quorum had committed it.
//!
//! One replica that is silent or slow ends the fast path, and waiting for it must cost little. So a commit is held back only
//! if all have voted in time lately, and no longer than a round of votes takes, but where nobody waits (`lazy_votes`). Whoever loses patience
//! first sends its commit, and all who hear it send theirs.
//!
//! Where votes are collected (`collect`) the primary alone waits. It passes on everybody's prepares, which decide the slot wherever they
//! arrive, or a quorum's, which backups answer with their commits at once.
//!
//! A view-change may omit values that later views superseded, but never the last value accepted for a slot. Slots carried over by a
//! new-view always take both rounds, because the new primary may lag and may not have accepted them itself.
//!
//! After waiting in vain, a replica does not wait again until all have voted in time on two to eight slots. These need not be consecutive,
//! because under load some replica is always late now and then.

use super::lazy_votes::DEFERRAL_MAX;
use super::slots::Place;
use super::{Pbft, Vote};
use crate::Outbox;
use quorate_core::base::{Instant, Latency, Slot};
use quorate_core::wire::pbft::Phase;
use std::hash::{Hash, Hasher};
use std::time::Duration;

/// So many slots all must have accepted in time, since this replica's wait ran out, before it waits again: one, and twice as many after each
/// such failure. They need not follow each other: under load somebody is late now and then, and the fast path would never come back.
const STREAK_MAX: u32 = 8;
/// It takes half as many again after so many times that number in a row.
const FORGIVEN_AFTER: u32 = 8;
/// A commit is held back for so long while nothing is known of how long the round takes, and never for less.
const HOLD_MIN: Duration = Duration::from_millis(1);

/// What a replica knows of how fast the others are.
#[derive(Clone, Debug)]
pub(super) struct Fast {
    /// Slots that a quorum has accepted, whose commits are held back, and until when.
    held: Vec<(Slot, Instant)>,
    /// How many slots all had accepted by the time they were decided, since somebody was last waited for in vain, and how many it takes.
    streak: u32,
    needed: u32,
    was_by_all: bool,
    /// Slots that were decided on the fast path.
    pub count: u64,
    /// How long the round of commits takes, and the slot that it is measured by now.
    round: Latency,
    measured: Option<(Slot, Instant)>,
}

impl Fast {
    /// All have their chance. Nothing is held back for longer than `most`.
    pub fn new(most: Duration) -> Fast {
        let (held, round) = (Vec::new(), Latency::new(HOLD_MIN, most));
        Fast { held, streak: 1, needed: 1, was_by_all: false, count: 0, round, measured: None }
    }
    /// Whether all replicas have accepted the last decided slot in time.
    pub fn do_all_keep_up(&self) -> bool {
        self.was_by_all
    }
    /// What was held back in the last view is no longer said.
    pub fn leave_view(&mut self) {
        self.held.clear();
        (self.streak, self.measured) = (0, None);
    }
    /// When a commit is held back no longer.
    pub fn deadline(&self) -> Option<Instant> {
        self.held.iter().map(|(_, until)| *until).min()
    }
    /// Whether all may be expected to accept what a quorum has.
    fn is_expected(&self) -> bool {
        self.needed <= self.streak
    }
    /// The commit is said; how long that takes to decide the slot is measured of one slot at a time.
    pub fn commits(&mut self, now: Instant, slot: Slot, executed: Slot) {
        self.held.retain(|(held, _)| *held != slot);
        if self.measured.is_none_or(|(measured, _)| measured <= executed) {
            self.measured = Some((slot, now));
        }
    }
    /// The slot is decided, and all had accepted it by then, or not.
    pub fn decided(&mut self, now: Instant, slot: Slot, by_all: bool) {
        self.held.retain(|(held, _)| *held != slot);
        // What waits behind those before it is not at leisure.
        let soon = now.after(self.round.usual());
        self.held
            .iter_mut()
            .filter(|(held, _)| *held < slot)
            .for_each(|(_, until)| *until = soon.min(*until));
        if let Some((_, since)) = self.measured.take_if(|(measured, _)| *measured == slot) {
            self.round.sample(now.since(since));
        }
        // Somebody else may have lost patience first, and commits at once from now on: to wait for that would put one write behind another.
        self.was_by_all = by_all;
        self.streak = if by_all { self.streak.saturating_add(1) } else { self.streak.min(self.needed - 1) };
        if FORGIVEN_AFTER * self.needed <= self.streak && 1 < self.needed {
            (self.needed, self.streak) = (self.needed / 2, self.needed);
        }
    }
    /// Somebody was waited for in vain.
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
    /// Whether the slot can be decided on the fast path here. What the view began with its primary need not have accepted itself, for it may
    /// be behind.
    pub(super) fn may_be_fast(&self, slot: Slot) -> bool {
        let is_open = |place: &Place| place.committed.is_none() && !self.needs_commits(place);
        self.options.fast_path && self.begun < slot && self.slots.get(slot).is_some_and(is_open)
    }
    /// Where votes are collected the collector chooses the path. Once it has asked for commits it owes everybody a quorum of them; and a backup
    /// to which liars have told the votes that they kept from the collector must not keep its own from it.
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

    /// All have accepted the slot: it is decided.
    pub(super) fn decide_fast(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
        self.counted(Phase::Prepare, vote);
        let place = self.slots.at(vote.slot);
        (place.by_all, place.counted) = (true, true);
        self.fast.count += 1;
        self.commit(now, vote, out);
        if self.is_collector_doubted() {
            self.commit_too(now, vote, out);
        }
    }

    /// A quorum has accepted the slot. Its commit is held back if the others may be expected to accept it, too, and nobody commits to it.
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

    /// For how long the others are waited for, if at all.
    fn hold_for(&self, now: Instant, place: &Place) -> Option<Duration> {
        // As long again as the quorum has taken: long values take long to write.
        let so_far = now.since(place.since).min(self.options.stall_after);
        if self.collects_votes() {
            // What earlier rounds took a liar could keep in force, by voting just in time.
            return self.is_primary().then_some(so_far.max(HOLD_MIN));
        }
        let (round, awaited) = (self.fast.round.usual().max(so_far), place.awaited());
        // Whom nobody waits for is told later, by each in its own time (`deferred`).
        Some(if awaited.is_empty() || awaited.contains(self.me) { round } else { round + DEFERRAL_MAX })
    }

    /// Commits that were held back for long enough are said.
    pub(super) fn hold_no_longer(&mut self, now: Instant, out: &mut Outbox) {
        if self.fast.deadline().is_none_or(|at| now < at) {
            return;
        }
        self.fast.fail();
        for (slot, _) in std::mem::take(&mut self.fast.held) {
            if let Some(digest) = self.slots.get(slot).and_then(|place| place.assigned) {
                self.commit_too(now, Vote { slot, digest }, out);
            }
        }
    }

    /// Says a commit that was held back, or that deciding the slot did not take: another replica has not heard what all accept, and needs a
    /// quorum's commits.
    pub(super) fn commit_too(&mut self, now: Instant, vote: Vote, out: &mut Outbox) {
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

    /// Whether a commit is held back after each of these slots, which all had accepted in time or not.
    fn expected_after<const N: usize>(fast: &mut Fast, by_all: [u8; N]) -> [u8; N] {
        by_all.map(|by_all| {
            fast.decided(Instant::ZERO, Slot(1), by_all == 1);
            fast.is_expected().into()
        })
    }

    #[test]
    fn the_fast_path_comes_back_although_somebody_is_late_now_and_then() {
        let mut fast = Fast::new(HOLD_MIN);
        (0..20).for_each(|_| fast.fail());
        let late = [1, 1, 0, 1, 1, 0, 1, 1, 0, 1, 1];
        assert_eq!(expected_after(&mut fast, late), [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
        assert_eq!(expected_after(&mut fast, [0, 0, 0, 1]), [0, 0, 0, 1], "but not while it stays late");
        fast.fail();
        assert_eq!(expected_after(&mut fast, [1; 8]), [0, 0, 0, 0, 0, 0, 0, 1], "a wait that ran out counts");
    }
}
