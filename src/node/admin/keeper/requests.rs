//! Snapshots on request, for callers on any thread.
//!
//! A group that schedules its own snapshots simply takes one. Where the protocol schedules them, the store writes an *export* instead: a
//! temporary snapshot that the protocol does not learn of. Repairs use exports too.

use super::stored::Reader;
use super::volume::Volume;
use super::{Core, KeeperBell};
use quorate_core::base::{GroupId, Slot};
use quorate_core::catalog::shard_of;
use quorate_core::wire::compare::Command;
use quorate_core::wire::hop::Load;
use quorate_runtime::io::driver::Doorbell;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The requests that may be queued for one shard, and that may wait for one group.
const REQUESTS_MAX: usize = 256;
/// An export is deleted when it was not read for this long, or when there are more than this many.
const EXPORT_IDLE_MAX: Duration = Duration::from_secs(30);
const EXPORTS_MAX: usize = 16;

/// Receives a snapshot, or the reason why there is none. It runs on the admin thread and must not block.
pub type Callback = Box<dyn FnOnce(Result<Reader, String>) + Send>;

/// The queues of a node's snapshot managers.
#[derive(Default)]
pub struct Requests(Mutex<BTreeMap<u8, Queue>>);

struct Queue {
    bell: KeeperBell,
    requests: Vec<(GroupId, Callback)>,
}

fn too_many() -> String {
    format!("{REQUESTS_MAX} requests for snapshots are waiting already; try again later")
}

impl Requests {
    /// Gets a snapshot that includes everything this node has applied to the group so far. `done` is dropped if the node stops first.
    pub fn request(&self, group: GroupId, done: Callback) {
        let mut queues = self.lock();
        let shards = queues.len() as u8;
        let queue = (0 < shards && 0 < group.0).then(|| shard_of(group, shards));
        let refusal = match queue.and_then(|shard| queues.get_mut(&shard)) {
            Some(queue) if queue.requests.len() < REQUESTS_MAX => {
                queue.requests.push((group, done));
                return queue.bell.ring();
            }
            Some(_) => too_many(),
            None => format!("this node has no replica of group {group}"),
        };
        drop(queues);
        done(Err(refusal));
    }
    pub(super) fn register(&self, shard: u8, bell: KeeperBell) {
        self.lock().insert(shard, Queue { bell, requests: Vec::new() });
    }
    fn take(&self, shard: u8) -> Vec<(GroupId, Callback)> {
        self.lock().get_mut(&shard).map(|queue| std::mem::take(&mut queue.requests)).unwrap_or_default()
    }
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u8, Queue>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Waiter {
    ticket: u64,
    /// The oldest slot that will do, once the store has reported it. Its published slot can lag behind its replies.
    slot: Option<Slot>,
    done: Callback,
}

/// The requests that a manager works on, and its exports.
#[derive(Default)]
pub(super) struct Waiters {
    tickets: Cell<u64>,
    groups: RefCell<BTreeMap<GroupId, Vec<Waiter>>>,
    /// Each with the time of its last use.
    exports: RefCell<BTreeMap<GroupId, (Rc<Volume>, Instant)>>,
}

impl Core {
    pub(super) async fn take_requests(&self) {
        for (group, done) in self.status.snapshots.take(self.shard) {
            if self.group(group).is_none_or(|group| !group.is_member) {
                done(Err(format!("this node has no replica of group {group}")));
            } else if self.is_diverged(group) {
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

    /// The store has reported its position for a request.
    pub(super) async fn positioned(&self, group: GroupId, ticket: u64, slot: Slot) {
        let is_it = |waiter: &&mut Waiter| waiter.ticket == ticket;
        match self.waiters.groups.borrow_mut().get_mut(&group).and_then(|all| all.iter_mut().find(is_it)) {
            Some(waiter) => waiter.slot = Some(slot),
            None => return,
        }
        if let Some(newest) = self.newest(group).filter(|newest| slot <= newest.id.slot) {
            return self.answer_waiters(&newest).await;
        }
        let load = if self.schedules_snapshots(group) && slot != Slot::ZERO {
            Load::Wanted
        } else {
            Load::Command(Command::Export)
        };
        self.hand_over(group, load).await;
    }

    /// Gives a complete snapshot to those for whom it is new enough.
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
        self.waiters.exports.borrow_mut().insert(volume.id.group, (volume.clone(), Instant::now()));
        self.answer_waiters(&volume).await;
    }

    /// The group's newest export.
    pub(super) fn export(&self, group: GroupId) -> Option<Rc<Volume>> {
        let mut exports = self.waiters.exports.borrow_mut();
        let (volume, used) = exports.get_mut(&group)?;
        *used = Instant::now();
        Some(volume.clone())
    }

    /// The next start removes a file that cannot be removed now.
    pub(super) async fn delete_export(&self, group: GroupId) {
        let Some((volume, _)) = self.waiters.exports.borrow_mut().remove(&group) else { return };
        if 1 < Rc::strong_count(&volume) {
            let _ = volume.keep_open().await;
        }
        let _ = glommio::io::remove(volume.path()).await;
    }

    pub(super) async fn delete_idle_exports(&self) {
        let stalest = || {
            let exports = self.waiters.exports.borrow();
            let (group, (_, used)) = exports.iter().min_by_key(|(_, (_, used))| *used)?;
            (EXPORTS_MAX < exports.len() || EXPORT_IDLE_MAX < used.elapsed()).then_some(*group)
        };
        while let Some(group) = stalest() {
            self.delete_export(group).await;
        }
    }
}
