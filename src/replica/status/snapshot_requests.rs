//! Requests for snapshots, queued for the snapshot manager of each shard.

use crate::snapshot_files::format::Reader;
use crate::sync::bell::Bell;
use quorate_catalog::shards::ShardMap;
use quorate_core::base::{GroupId, SortedMap, lock};
use quorate_runtime::io::driver::Doorbell;
use std::sync::Mutex;

/// The requests that may be queued for one shard, and that may wait for one group.
pub(crate) const REQUESTS_MAX: usize = 256;

/// Receives a snapshot, or the reason why there is none. It runs on the admin thread and must not block.
pub(crate) type Callback = Box<dyn FnOnce(Result<Reader, String>) + Send>;

/// The queues of a node's snapshot managers.
#[derive(Default)]
pub struct Requests {
    queues: Mutex<SortedMap<u8, Queue>>,
    /// Maps each group to its shard. Unset for a node with one group.
    pub(crate) map: std::sync::OnceLock<ShardMap>,
}

struct Queue {
    bell: ManagerBell,
    requests: Vec<(GroupId, Callback)>,
}

pub(crate) fn too_many() -> String {
    format!("{REQUESTS_MAX} requests for snapshots are waiting already; try again later")
}

impl Requests {
    /// Gets a snapshot that includes everything this node has applied to the group so far. `done` is dropped if the node stops first.
    pub fn request(&self, group: GroupId, done: Callback) {
        let mut queues = lock(&self.queues);
        let queue = (0 < group.0).then(|| self.map.get().map_or(0, |map| map.of(group)));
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
    pub(crate) fn register(&self, shard: u8, bell: ManagerBell) {
        lock(&self.queues).insert(shard, Queue { bell, requests: Vec::new() });
    }
    pub(crate) fn take(&self, shard: u8) -> Vec<(GroupId, Callback)> {
        lock(&self.queues)
            .get_mut(&shard)
            .map(|queue| std::mem::take(&mut queue.requests))
            .unwrap_or_default()
    }
}

/// Wakes the snapshot manager. The data plane rings it after pushing to one of the rings.
#[derive(Clone, Default)]
pub struct ManagerBell {
    pub(crate) store: Bell,
    pub(crate) replica: Bell,
}

impl Doorbell for ManagerBell {
    fn ring(&self) {
        self.store.ring();
        self.replica.ring();
    }
}
