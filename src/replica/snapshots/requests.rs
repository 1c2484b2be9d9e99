//! Snapshots on request, for callers on any thread.
//!
//! A group that schedules its own snapshots simply takes one. Where the protocol schedules them, the store writes an *export* instead: a
//! temporary snapshot that the protocol does not learn of. Repairs use exports too.

use super::source::Volume;
use super::{Core, clear_failure, failed_group};
use crate::groups::Directory;
use crate::status::snapshot_requests::{Callback, REQUESTS_MAX, too_many};
use crate::sync::env;
use quorate_core::base::{GroupId, Slot, SortedMap};
use quorate_core::wire::compare::Command;
use quorate_core::wire::hop::Load;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// An export is deleted when it was not read for this long, or when there are more than this many.
const EXPORT_IDLE_MAX: Duration = Duration::from_secs(30);
const EXPORTS_MAX: usize = 16;

struct Waiter {
    /// A number that identifies the request, and that the store repeats when it reports its applied slot.
    ticket: u64,
    /// The oldest acceptable slot, once the store has reported it. The store's published slot cannot be used,
    /// because it can lag behind its replies.
    slot: Option<Slot>,
    done: Callback,
}

/// The requests that a manager works on, and its exports.
#[derive(Default)]
pub(super) struct Waiters {
    /// The next value of `Waiter::ticket`.
    tickets: Cell<u64>,
    groups: RefCell<SortedMap<GroupId, Vec<Waiter>>>,
    /// Each group's export, with the time of its last use.
    exports: RefCell<SortedMap<GroupId, (Rc<Volume>, Instant)>>,
}

/// The calls of `retry_failed` since a snapshot has failed.
#[derive(Default)]
pub(super) struct Retry(u32);

impl Core {
    /// Repeats a snapshot that has failed, with growing pauses, unless the disk is still full. An idle group would take
    /// no other, and the node's warning would stay.
    pub(super) fn retry_failed(&self, directory: &Directory, Retry(calls): &mut Retry) {
        const PAUSE_MAX: u32 = 128;
        let failed = self.status.facts().snapshot.error.as_deref().map(failed_group);
        let is_own = |group: &GroupId| directory.shard_of(*group) == self.shard;
        let failed = failed.filter(|it| is_own(it) && !directory.storage().disk.is_short());
        *calls = if failed.is_some() { calls.wrapping_add(1) } else { 0 };
        if let Some(group) = failed.filter(|_| calls.is_power_of_two() || calls.is_multiple_of(PAUSE_MAX)) {
            let status = self.status.clone();
            let done =
                move |outcome: Result<_, _>| outcome.into_iter().for_each(|_| clear_failure(&status, group));
            self.status.snapshots.request(group, Box::new(done));
        }
    }

    pub(super) async fn take_requests(&self) {
        for (group, done) in self.status.snapshots.take(self.shard) {
            if self.group(group).is_none_or(|group| !group.is_member) {
                done(Err(format!("this node has no replica of group {group}")));
            } else if self.is_fenced(group) {
                done(Err(format!("the replica of group {group} is being repaired; use another node")));
            } else if self.waiters.groups.borrow().get(&group).is_some_and(|all| REQUESTS_MAX <= all.len()) {
                done(Err(too_many()));
            } else {
                let ticket = self.waiters.tickets.replace(self.waiters.tickets.get() + 1);
                self.waiters.groups.borrow_mut().entry(group).or_default().push(Waiter {
                    ticket,
                    slot: None,
                    done,
                });
                self.hand_over(group, Load::Command(Command::Position(ticket))).await;
            }
        }
    }

    /// Called when the store has reported its applied slot for a request. Answers with the newest snapshot if
    /// that is recent enough, and otherwise asks the store for a snapshot or an export.
    pub(super) async fn positioned(&self, group: GroupId, ticket: u64, slot: Slot) {
        let is_it = |waiter: &&mut Waiter| waiter.ticket == ticket;
        match self.waiters.groups.borrow_mut().get_mut(&group).and_then(|all| all.iter_mut().find(is_it)) {
            Some(waiter) => waiter.slot = Some(slot),
            None => return,
        }
        let is_trusted = !self.has_suspect_snapshots(group);
        if let Some(newest) = self.newest(group).filter(|newest| slot <= newest.id.slot && is_trusted) {
            return self.answer_waiters(&newest).await;
        }
        let load = if self.schedules_snapshots(group) && slot != Slot::ZERO && is_trusted {
            Load::Wanted
        } else {
            Load::Command(Command::Export)
        };
        self.hand_over(group, load).await;
    }

    /// Gives a complete snapshot to the waiting callers for which it is new enough.
    pub(super) async fn answer_waiters(&self, volume: &Volume) {
        let (group, is_served) =
            (volume.id.group, |waiter: &Waiter| waiter.slot.is_some_and(|slot| slot <= volume.id.slot));
        let Some(all) = self.waiters.groups.borrow_mut().remove(&group) else { return };
        let (served, waiting): (Vec<_>, Vec<_>) = all.into_iter().partition(is_served);
        self.waiters.groups.borrow_mut().extend((!waiting.is_empty()).then_some((group, waiting)));
        for waiter in served {
            (waiter.done)(
                volume.reader().await.map_err(|error| format!("cannot read the snapshot: {error}")),
            );
        }
    }

    pub(super) fn fail_waiters(&self, group: GroupId, why: &str) {
        let all = self.waiters.groups.borrow_mut().remove(&group);
        all.into_iter().flatten().for_each(|waiter| (waiter.done)(Err(why.to_string())));
    }

    pub(super) async fn keep_export(&self, volume: Volume) {
        let volume = Rc::new(volume);
        self.waiters.exports.borrow_mut().insert(volume.id.group, (volume.clone(), env::now()));
        self.answer_waiters(&volume).await;
    }

    pub(super) fn export_slot(&self, group: GroupId) -> Option<Slot> {
        self.waiters.exports.borrow().get(&group).map(|(volume, _)| volume.id.slot)
    }

    /// The group's newest export.
    pub(super) fn export(&self, group: GroupId) -> Option<Rc<Volume>> {
        let mut exports = self.waiters.exports.borrow_mut();
        let (volume, used) = exports.get_mut(&group)?;
        *used = env::now();
        Some(volume.clone())
    }

    /// Deletes the group's export. A file that cannot be removed now is removed at the next start.
    pub(super) async fn delete_export(&self, group: GroupId) {
        let Some((volume, _)) = self.waiters.exports.borrow_mut().remove(&group) else { return };
        if 1 < Rc::strong_count(&volume) {
            let _ = volume.keep_open().await;
        }
        let _ = env::file::remove(volume.path()).await;
        self.note_retention(group);
    }

    pub(super) async fn delete_idle_exports(&self) {
        let stalest = || {
            let exports = self.waiters.exports.borrow();
            let (group, (_, used)) = exports.iter().min_by_key(|(_, (_, used))| *used)?;
            (EXPORTS_MAX < exports.len() || EXPORT_IDLE_MAX < env::since(*used)).then_some(*group)
        };
        while let Some(group) = stalest() {
            self.delete_export(group).await;
        }
    }
}
