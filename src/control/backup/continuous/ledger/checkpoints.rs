//! Decides when a group needs a checkpoint in the continuous backup, and handles objects that the destination
//! has lost.
//!
//! A checkpoint is either full or a *delta* on the one before it. A full checkpoint, the *root*, and its
//! deltas are a *chain*. A *gap* is a time span that cannot be restored. *Eventual* groups are eventually
//! consistent, and ship no log.

use super::{Group, Ledger, Progress, TAKEOVER_MS};
use crate::backup::continuous::objects::Checkpoint;

/// A log that is larger than the state and than this causes a checkpoint, though at most once in `CHECKPOINT_PAUSE_MS`.
const LOG_BYTES_MIN: u64 = 64 << 20;
const CHECKPOINT_PAUSE_MS: u64 = 60_000;
/// The longest checkpoint interval of an eventual group, which has no shipped log.
pub(in super::super) const EVENTUAL_CHECKPOINT_MS: u64 = 300_000;

impl Ledger {
    /// Whether a chain must be replaced by a new full checkpoint, which is when its root is two thirds of the
    /// retention time old. The root is needed until its successor is as old as the retention time. So if the
    /// successor is taken within the remaining third, no needed object gets older than twice the retention
    /// time.
    fn is_expiring(&self, root_ms: u64, now: u64) -> bool {
        self.plan.retention_ms / 3 * 2 <= now.saturating_sub(root_ms)
    }

    /// Whether the group's state may differ from its newest checkpoint.
    fn has_changed(&self, group: &Group) -> bool {
        // Each replica of an eventual group numbers its own slots, so another node's checkpoint cannot be
        // compared.
        let is_foreign = group.facts.is_eventual && group.progress.checkpoint_node != u64::from(self.me.0);
        is_foreign || group.facts.replica.iter().any(|it| it.applied.get() != group.progress.checkpoint_slot)
    }

    /// Whether the group needs a checkpoint: it cannot be restored, its chain is expiring, or it has changed
    /// and the last checkpoint is old or the log since then is long.
    fn is_due(&self, group: &Group, now: u64) -> bool {
        let (known, (checkpoint_ms, root_ms)) = (group.progress, group.root);
        if !known.is_restorable()
            || checkpoint_ms.max(1) == known.checkpoint_ms && self.is_expiring(root_ms, now)
        {
            return true;
        }
        let (interval_ms, wanted_ms) = match group.facts.is_eventual {
            true => (self.plan.checkpoint_ms.min(EVENTUAL_CHECKPOINT_MS), self.states_wanted_ms),
            false => (self.plan.checkpoint_ms, self.wanted_ms),
        };
        let age = now.saturating_sub(known.checkpoint_ms);
        let state_bytes = group.facts.replica.as_ref().map_or(0, |it| it.state_bytes);
        let logged = known.log_bytes.saturating_sub(known.checkpoint_log_bytes);
        let is_long = CHECKPOINT_PAUSE_MS <= age && LOG_BYTES_MIN.max(state_bytes) <= logged;
        let is_old = interval_ms <= age || known.checkpoint_ms < wanted_ms;
        // A group that a resize is still filling can be restored from its log, so it gets no checkpoint until
        // that log is old. An eventual group has no log, and always needs one.
        let is_worth_it =
            group.facts.is_owner || group.facts.is_eventual || self.is_expiring(group.seen_ms, now);
        is_worth_it && (group.lacks_signed_checkpoint() || self.has_changed(group) && (is_old || is_long))
    }

    /// The groups of which this node is to take a checkpoint, and whether it may try now.
    pub fn checkpoints_due(&self, now: u64) -> impl Iterator<Item = (u32, bool)> {
        let due = self.shipped_here(now).filter(move |(_, group)| self.is_due(group, now));
        due.map(move |(id, group)| {
            // A checkpoint counts only if its time is after the last one's, whose node may have had a faster clock.
            let earliest_ms = group.retry_ms.max(group.progress.checkpoint_ms + 1);
            (*id, earliest_ms <= now && !self.is_failing && self.leaving_ms.is_none())
        })
    }

    /// Whether the next checkpoint of its group may be a delta on `base`. Retention may delete any checkpoint
    /// but the newest.
    pub fn may_build_on(&self, base: &Checkpoint, now: u64) -> bool {
        let group = self.groups.get(&base.group).filter(|it| !it.lacks_signed_checkpoint());
        group.is_some_and(|Group { progress, facts, dropped_ms, left_ms, .. }| {
            let is_hosted = facts.replica.is_some() && dropped_ms.or(*left_ms).is_none();
            let is_newest =
                (progress.checkpoint_ms, progress.checkpoint_node) == (base.taken_ms, base.node.into());
            is_hosted
                && is_newest
                && progress.lost_ms <= base.taken_ms
                && !self.is_expiring(base.root_ms, now)
        })
    }

    pub fn checkpointed(&mut self, now: u64, checkpoint: &Checkpoint) {
        let Checkpoint { group, taken_ms, node, root_ms, slot, timestamp_ms, .. } = *checkpoint;
        let Some(known) = self.groups.get_mut(&group) else { return };
        known.root = (taken_ms, root_ms);
        if known.facts.is_eventual && known.progress.has_lost_objects() {
            let lost_ms = known.progress.checkpoint_ms;
            self.found_gap(now, [lost_ms, timestamp_ms]);
        }
        self.update(now, group, |known| {
            let first_ms = if known.checkpoint_ms == 0 { timestamp_ms } else { 0 };
            known.merge(Progress {
                checkpoint_ms: taken_ms,
                checkpoint_slot: slot,
                checkpoint_timestamp_ms: timestamp_ms,
                checkpoint_node: node.into(),
                checkpoint_log_bytes: known.log_bytes,
                is_checkpoint_signed: false,
                start_ms: first_ms,
                oldest_ms: first_ms,
                ..*known
            });
        });
    }

    pub fn checkpoint_failed(&mut self, id: u32, now: u64) {
        self.groups.entry(id).and_modify(|group| group.retry_ms = now + TAKEOVER_MS);
    }

    /// Records that the checkpoints of unchanged eventual groups are still current at `now`.
    pub(super) fn note_unchanged_states(&mut self, now: u64) {
        let is_unchanged = |group: &Group| group.facts.is_eventual && !self.has_changed(group);
        let unchanged =
            Vec::from_iter(self.shipped_here(now).filter(|(_, it)| is_unchanged(it)).map(|(id, _)| *id));
        for id in unchanged {
            self.groups.entry(id).and_modify(|group| group.progress.state_ms = now);
        }
    }

    /// Each eventual group with the time up to which its checkpoint has this node's writes.
    pub fn state_times(&self) -> impl Iterator<Item = (u32, Option<u64>)> {
        let eventual = self.groups.iter().filter(|(_, it)| it.facts.is_eventual && it.dropped_ms.is_none());
        eventual.map(|(id, Group { progress, .. })| {
            let is_whole = 0 < progress.checkpoint_ms && !progress.has_lost_objects();
            (*id, is_whole.then_some(progress.checkpoint_ms.max(progress.state_ms)))
        })
    }

    /// Whether an eventual group of this node has changes from before `states_wanted_ms` that are in no checkpoint.
    pub fn awaits_states(&self, now: u64) -> bool {
        let is_behind =
            |it: &Group| it.progress.checkpoint_ms < self.states_wanted_ms && self.has_changed(it);
        !self.is_failing
            && self.shipped_here(now).any(|(_, group)| group.facts.is_eventual && is_behind(group))
    }

    /// Compares a group's `record` with the `intact` checkpoints that the destination has listed afterwards, oldest first.
    pub fn compare_checkpoints(&mut self, now: u64, id: u32, record: &Progress, intact: &[Checkpoint]) {
        let Some(Group { progress, root, unrecorded_ms, .. }) = self.groups.get_mut(&id) else { return };
        let unrecorded =
            intact.iter().find(|it| record.checkpoint_ms == 0 && self.plan.since_ms <= it.taken_ms);
        *unrecorded_ms = unrecorded.map_or(0, |it| it.taken_ms);
        match intact.last().filter(|newest| record.checkpoint_ms <= newest.taken_ms) {
            Some(newest) => *root = (record.checkpoint_ms, newest.root_ms),
            None if record.checkpoint_ms == 0 => {}
            None => progress.lost_ms = progress.lost_ms.max(record.checkpoint_ms + 1),
        }
        // A restore needs the oldest checkpoint, and the first after a hole in the log. Any other only
        // shortens the replay, except in an eventual group, for which see `lost_state`.
        let hole = record.hole.max(record.lost_slot);
        let oldest = intact.iter().min_by_key(|it| it.timestamp_ms);
        let resuming = intact
            .iter()
            .filter(|it| hole <= it.slot.min(record.covered_slot))
            .min_by_key(|it| it.timestamp_ms);
        let mut gaps = Vec::new();
        for (known_ms, found) in [(&mut progress.oldest_ms, oldest), (&mut progress.start_ms, resuming)] {
            let Some(found) = found.filter(|it| *known_ms < it.timestamp_ms) else { continue };
            gaps.extend((0 < *known_ms).then_some([*known_ms, found.timestamp_ms]));
            *known_ms = found.timestamp_ms;
        }
        gaps.into_iter().for_each(|gap| self.found_gap(now, gap));
    }

    /// Extends a gap that ended with the `lost` checkpoint to the next intact one.
    pub fn lost_checkpoint(&mut self, now: u64, lost: &Checkpoint, intact: &[Checkpoint]) {
        let has_ended_gap = self.gaps.iter().any(|[from, to]| (*from..=*to).contains(&lost.timestamp_ms));
        if let Some(next) = intact.iter().find(|it| has_ended_gap && lost.taken_ms < it.taken_ms) {
            self.found_gap(now, [lost.timestamp_ms, next.timestamp_ms]);
        }
    }

    /// Records that an eventual group has lost the checkpoint that was taken at `lost_ms`, and so the deltas on
    /// it. `intact` lists the checkpoints whose objects exist, oldest first.
    pub fn lost_state(&mut self, now: u64, id: u32, lost_ms: u64, intact: &[Checkpoint]) {
        let resumed_ms = intact.iter().find(|it| lost_ms < it.root_ms).map(|it| it.timestamp_ms);
        if resumed_ms.is_none()
            && let Some(Group { progress, .. }) = self.groups.get_mut(&id)
        {
            progress.lost_ms = now.max(progress.checkpoint_ms + 1);
        }
        self.found_gap(now, [lost_ms, resumed_ms.unwrap_or(now)]);
    }

    /// Records a hole that a missing object has left in a group's log, from `from_ms` up to the slot `last`.
    /// `intact` lists the intact checkpoints, oldest first.
    pub fn lost_entries(&mut self, now: u64, id: u32, (from_ms, last): (u64, u64), intact: &[Checkpoint]) {
        let resumed_ms = intact.iter().find(|it| last <= it.slot).map(|it| it.timestamp_ms);
        if let Some(Group { progress, .. }) = self.groups.get_mut(&id) {
            progress.lost_slot = progress.lost_slot.max(last);
            progress.start_ms = progress.start_ms.max(resumed_ms.unwrap_or(0));
        }
        self.found_gap(now, [from_ms, resumed_ms.unwrap_or(now)]);
    }
}
