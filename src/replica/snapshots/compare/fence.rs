//! Keeps a replica fenced across restarts, by a marker file. A *fenced* replica has a suspect state and
//! serves no reads.
//!
//! The file is kept after the fence is lifted, until a snapshot of the confirmed state is durable, because a
//! restart would load the wrong state again. A replica that starts with the file counts as diverged, so a
//! quorum either confirms its state or repairs it.

use super::rounds::Rounds;
use crate::events::Event;
use crate::snapshot_files::fences::Mark;
use crate::snapshots::Core;
use crate::sync::env;
use quorate_core::base::{GroupId, Slot, SortedMap};
use quorate_core::wire::hop::Load;
use quorate_runtime::fs;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The pause before a failed write of the file, or a request for a snapshot, is repeated.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A replica whose state on disk may be wrong.
#[derive(Clone, Copy)]
pub(super) struct Suspect {
    /// The applied slot at the time of fencing. The marker file holds it.
    slot: Slot,
    /// Whether the marker file has been written.
    is_stored: bool,
    /// The slot at which a quorum has confirmed the state in memory.
    confirmed: Option<Slot>,
    retry_at: Instant,
}

impl Core {
    /// Whether the replica's state must not leave the node.
    pub(in crate::snapshots) fn is_fenced(&self, group: GroupId) -> bool {
        self.is_diverged(group) || self.fence(group).is_some()
    }

    /// Whether the replica's snapshots must not leave the node, unless the receiver verifies them.
    pub(in crate::snapshots) fn has_suspect_snapshots(&self, group: GroupId) -> bool {
        self.comparisons.suspects.borrow().contains_key(&group)
    }

    /// Restores the fences that the node has started with.
    pub(in crate::snapshots) async fn resume_fences(self: &Rc<Self>, found: SortedMap<GroupId, Slot>) {
        for (group, slot) in found {
            let suspect = Suspect { slot, is_stored: true, confirmed: None, retry_at: env::now() };
            self.comparisons.suspects.borrow_mut().insert(group, suspect);
            if self.is_dropped(group) {
                self.remove_fence(group);
                continue;
            }
            self.step(group, |rounds, turn| rounds.diverged(turn, slot.max(Slot(1)))).await;
            if self.interval().is_zero() {
                let what = "the replica stays fenced, because store.compare_interval is 0s; raise it, or replace the node";
                self.emit(group, Event::Warning { what: what.into() });
            }
        }
    }

    /// Updates the marker file and `suspects` after a change of [`Core::is_fenced`]. It blocks on the disk,
    /// so that a fence is durable before it becomes visible.
    pub(super) fn record_fence(&self, group: GroupId) {
        let mut suspects = self.comparisons.suspects.borrow_mut();
        if !self.is_fenced(group) {
            if let Some(suspect) = suspects.get_mut(&group).filter(|suspect| suspect.confirmed.is_none()) {
                let verdict_slot = self.comparisons.groups.borrow().get(&group).map(Rounds::verdict_slot);
                (suspect.confirmed, suspect.retry_at) =
                    (Some(verdict_slot.unwrap_or(suspect.slot)), env::now());
            }
        } else if suspects.get(&group).is_none_or(|suspect| suspect.confirmed.is_some()) {
            let slot = Slot(self.group(group).map_or(0, |group| group.store.applied.get()));
            let (is_stored, retry_at) = (self.store_fence(group, slot), env::now() + RETRY_AFTER);
            suspects.insert(group, Suspect { slot, is_stored, confirmed: None, retry_at });
            self.fail_waiters(group, "the replica is being repaired; use another node");
        }
    }

    /// Removes the files that are no longer needed, and repeats what has failed.
    pub(super) async fn tend_fences(&self) {
        let (suspects, mut wanted) = (self.comparisons.suspects.borrow().clone(), Vec::new());
        for (group, mut suspect) in suspects {
            // A snapshot of the confirmed slot itself suffices only if the store, not the protocol, schedules
            // the group's snapshots. Only then does a repair replace that snapshot.
            let (newest, schedules) = (self.newest_slot(group), self.schedules_snapshots(group));
            if suspect.confirmed.is_some_and(|slot| slot < newest || (slot == newest && schedules)) {
                self.remove_fence(group);
            } else if suspect.retry_at <= env::now() {
                suspect.is_stored = suspect.is_stored || self.store_fence(group, suspect.slot);
                suspect.retry_at = env::now() + RETRY_AFTER;
                self.comparisons.suspects.borrow_mut().insert(group, suspect);
                wanted.extend((suspect.confirmed.is_some() && schedules).then_some(group));
            }
        }
        for group in wanted {
            self.hand_over(group, Load::Wanted).await;
        }
    }

    /// Writes the marker file. Returns whether that has succeeded.
    fn store_fence(&self, group: GroupId, slot: Slot) -> bool {
        let written = Mark::Fence.write(&self.options.directory, group, slot);
        written.inspect_err(|error| self.disk_error(group, "storing a fence", error)).is_ok()
    }

    /// Removes the fence file. If that fails, it only costs a comparison at the next start.
    pub(in crate::snapshots) fn remove_fence(&self, group: GroupId) {
        if self.comparisons.suspects.borrow_mut().remove(&group).is_none() {
            return;
        }
        // A follower could otherwise continue to fetch a wrong snapshot.
        if let Some(set) = self.snapshot_sets.borrow_mut().get_mut(&group) {
            set.forget_older();
        }
        self.remove_mark(Mark::Fence, group);
    }

    pub(in crate::snapshots) fn remove_mark(&self, mark: Mark, group: GroupId) {
        let removed = fs::remove(&mark.path_of(&self.options.directory, group));
        if let Some(error) = removed.err().filter(|error| error.kind() != ErrorKind::NotFound) {
            self.disk_error(group, "removing a mark beside the snapshots", &error);
        }
    }
}
