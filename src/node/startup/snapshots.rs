//! Configures a node's snapshot managers: their directories, their rate limits, and the check of a snapshot
//! that a leader sends.

use quorate_core::wire::hop::SnapshotId;
use quorate_replica::events::EventSink;
use quorate_replica::groups::Directory;
use quorate_replica::snapshot_files::load::{self, evidence};
use quorate_replica::snapshots::{self, Check, Limits, SnapshotManager, Verify};
use quorate_replica::status::Status;
use quorate_replica::status::snapshot_requests::ManagerBell;
use quorate_store as store;
use quorate_store::snapshot::inspect::Inspection;
use std::path::PathBuf;
use std::sync::Arc;

/// The largest snapshot that is accepted from a leader, in bytes.
const RECEIVED_SNAPSHOT_MAX: u64 = 1 << 40;

/// The limits on snapshot I/O that all shards of the node share.
pub fn limits(directory: &Directory) -> Limits {
    let rate = directory.config().raft.snapshot_bytes_per_s;
    Limits::new(rate, rate, directory.storage().disk.sync_delay.clone())
}

/// The snapshot manager of one shard, ready for the admin thread. `snapshots` are those of the shard's groups.
pub fn for_shard(
    directory: &Directory,
    shard: u8,
    ports: snapshots::Ports,
    bell: ManagerBell,
    snapshots: Vec<(SnapshotId, PathBuf)>,
    limits: &Limits,
    (status, events): (&Arc<Status>, &EventSink),
) -> SnapshotManager {
    let config = directory.config();
    let options = snapshots::Options {
        directory: load::snapshots(&config.node.dir),
        evidence: evidence(&config.node.dir),
        write_bytes_per_second: config.raft.snapshot_bytes_per_s,
        read_bytes_per_second: config.raft.snapshot_bytes_per_s,
        received_bytes_max: RECEIVED_SNAPSHOT_MAX,
        keep_previous: directory.latest().first().keeps_previous_snapshot(),
    };
    let verify = Arc::new(GroupCheck(directory.clone()));
    let manager =
        SnapshotManager::new(options, ports, bell, snapshots, verify, status.clone(), events.clone());
    manager.for_shard(directory.clone(), shard, limits.clone())
}

/// Checks a received snapshot against the settings of its group's store.
struct GroupCheck(Directory);

impl Verify for GroupCheck {
    fn begin(&self, id: SnapshotId) -> Box<dyn Check> {
        // The snapshot of a dropped group is discarded whatever the check finds.
        let options =
            self.0.latest().all.get(&id.group).map_or_else(|| self.options(), |group| group.store_options());
        FixedCheck(options).begin(id)
    }
    fn options(&self) -> store::Options {
        self.0.latest().first().store_options()
    }
}

/// Checks the snapshots of one group with fixed settings.
pub fn check_of(options: store::Options) -> Arc<dyn Verify> {
    Arc::new(FixedCheck(options))
}

struct FixedCheck(store::Options);

impl Verify for FixedCheck {
    fn begin(&self, id: SnapshotId) -> Box<dyn Check> {
        Box::new(Checking(Inspection::of(id, &self.0)))
    }
    fn options(&self) -> store::Options {
        self.0
    }
}

struct Checking(Inspection);

impl Check for Checking {
    fn update(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.0.feed(bytes).map_err(|damage| damage.to_string())
    }
    fn finish(self: Box<Self>) -> Result<(), String> {
        self.0.finish().map(drop).map_err(|damage| damage.to_string())
    }
}
