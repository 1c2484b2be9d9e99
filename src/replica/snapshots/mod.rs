//! The [`SnapshotManager`]: makes snapshots durable, installs a leader's snapshot in the store, and serves
//! chunks of the newest snapshot to followers. It also stores proofs of Byzantine behaviour (`proofs`).
//!
//! The manager runs on the admin thread. The store and the replica send it requests (`hop::Keep`) over rings
//! and wake it. It answers the replica with `hop::Kept` and the store with `hop::Load`, and wakes the data
//! plane. It is deliberately rate-limited and never blocks the data plane: a full ring pauses only the
//! store's snapshot, not its other work.
//!
//! A failed disk operation aborts one snapshot and is logged as an event. A local snapshot is retried when
//! the next is due, and a leader's is requested again. This is safe because only `Kept` reports a snapshot as
//! durable.
//!
//! A `Volume` is the files of one durable snapshot, and a group's *snapshot set* is the volumes that it
//! retains. A replica is *fenced* if it has failed a check of its state, and then serves nothing.
//!
//! One manager serves all groups of a shard:
//!
//! - `local` writes their snapshots, `inbox` gives each group's transfers a fair share, and `retention` keeps
//!   no file open for an idle group.
//! - `snapshot_files` compresses snapshots and makes them incremental, and `source` reads them back.
//! - `requests` serves callers that want a snapshot now.
//! - `compare` checks the state against other replicas.
//! - `values` writes and collects the segments of long values, and `pull` fetches the values that a received
//!   snapshot refers to.
//! - `scrub` looks for damage, and `restore` and `bodies` repair damage found at startup.
//! - `discard` frees a disk on which a replica is stuck.

mod bodies;
mod compaction;
mod compare;
mod counts;
mod discard;
mod gather;
#[cfg(test)]
mod gather_tests;
#[cfg(test)]
mod group_tests;
mod inbox;
mod install;
mod local;
mod pull;
mod rate_limit;
mod requests;
mod restore;
mod retention;
mod scrub;
mod source;
#[cfg(test)]
mod tests;
mod values;
mod writer;

pub use counts::Counts;
pub use rate_limit::{Limits, PIECE_BYTES, Pace};

use super::events::{Event, EventSink};
use super::status::{ProvenFault, Status};
use crate::groups::{Directory, Group};
use crate::snapshot_files::{fences::Mark, proofs};
use crate::status::snapshot_requests::ManagerBell;
use crate::sync::env;
use crate::sync::env::file::{File, Open};
use bytes::Bytes;
use compare::Comparisons;
use glommio::sync::Semaphore;
use inbox::Inboxes;
use install::Installs;
use quorate_consensus::bft::FAULTY_REGION;
use quorate_core::base::ring::{Consumer, Producer};
use quorate_core::base::{Body, GROUP_ONE, GroupId, NodeId, Slot, SortedMap, SortedSet};

use quorate_core::wire::grouped::Selection;
use quorate_core::wire::hop::{Keep, Kept, Load, SnapshotId};
use quorate_runtime::io::driver::Doorbell;
use quorate_store as store;
use requests::Waiters;
use retention::{FetchedChunk, Replaced, SnapshotSet};
use source::{CHUNK_BYTES_MAX, Readers, Volume};
use std::cell::{Cell, RefCell};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use writer::Writer;

/// How long to wait before retrying a full ring.
const FULL_PAUSE: Duration = Duration::from_millis(5);

/// A leader's snapshot that has failed is requested again after this long, because a full disk takes time to
/// clear.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The most groups that keep a replaced snapshot open for a follower. The followers of further groups restart with the newest.
const SHIPPING_GROUPS_MAX: usize = 16;

/// Verifies that bytes are a complete snapshot. The store implements the check, and the node's setup code
/// passes it to the manager.
pub trait Verify: Send + Sync {
    /// Begins verifying a snapshot that claims to be `id`.
    fn begin(&self, id: SnapshotId) -> Box<dyn Check>;
    /// The options of the cluster's stores.
    fn options(&self) -> store::Options;
}

/// A verification in progress. It is fed in order, in chunks of any size.
pub trait Check {
    /// Takes the next bytes. The work per byte is bounded.
    fn update(&mut self, bytes: &[u8]) -> Result<(), String>;
    /// Ends the input and returns the result of the check.
    fn finish(self: Box<Self>) -> Result<(), String>;
}

/// The snapshot manager's settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory that holds the snapshots.
    pub directory: PathBuf,
    /// The directory that holds proofs of Byzantine behaviour.
    pub evidence: PathBuf,
    /// The write rate in bytes per second, for local and received snapshots together; 0 for no limit. A
    /// higher rate takes disk bandwidth from the log.
    pub write_bytes_per_second: u64,
    /// The read rate in bytes per second, for sending, verifying and loading; 0 for no limit.
    pub read_bytes_per_second: u64,
    /// The largest snapshot that is accepted from a leader, in bytes.
    pub received_bytes_max: u64,
    /// Whether to keep the previous snapshot too, at the cost of its space. In a PBFT group the newest may
    /// not be stable yet, and then no peer may install it.
    pub keep_previous: bool,
}

/// The manager's ends of the rings.
pub struct Ports {
    /// Snapshots and reports from the store.
    pub from_store: Consumer<Keep>,
    /// Requests from the replica.
    pub from_replica: Consumer<Keep>,
    /// Results for the replica.
    pub to_replica: Producer<Kept>,
    /// Snapshots and commands for the store.
    pub to_store: Producer<Load>,
    /// Wakes each CPU core that the replica or the store runs on.
    pub data_plane: Vec<Arc<dyn Doorbell>>,
}

/// The snapshot manager, ready to be moved to the admin thread.
pub struct SnapshotManager {
    options: Options,
    ports: Ports,
    newest: Vec<(SnapshotId, PathBuf)>,
    verify: Arc<dyn Verify>,
    status: Arc<Status>,
    events: EventSink,
    bell: ManagerBell,
    counts: Arc<Counts>,
    retry_pause: Duration,
    limits: Limits,
    directory: Option<Directory>,
    shard: u8,
    /// The replicas that were fenced before the restart, each with the slot that it had applied.
    fences: SortedMap<GroupId, Slot>,
}

impl SnapshotManager {
    /// Creates a manager that `bell` wakes. `newest` are the snapshots that the node has started from: for
    /// each group the newest, preceded by the previous one if that is kept. The directory must already have
    /// been swept.
    pub fn new(
        options: Options,
        ports: Ports,
        bell: ManagerBell,
        newest: Vec<(SnapshotId, PathBuf)>,
        verify: Arc<dyn Verify>,
        status: Arc<Status>,
        events: EventSink,
    ) -> SnapshotManager {
        let counts = Arc::new(Counts::default());
        let limits =
            Limits::new(options.write_bytes_per_second, options.read_bytes_per_second, Default::default());
        let (retry_pause, directory) = (RETRY_PAUSE, None);
        SnapshotManager {
            options,
            ports,
            newest,
            verify,
            status,
            events,
            bell,
            counts,
            retry_pause,
            limits,
            directory,
            shard: 0,
            fences: SortedMap::new(),
        }
    }

    /// Serves the groups that `directory` places on `shard`. Their settings replace `Options::keep_previous` and `Verify::options`, and
    /// `limits` replace the rates in `Options`. Call it before the node serves, because it restores the fences of replicas.
    #[must_use]
    pub fn for_shard(self, directory: Directory, shard: u8, limits: Limits) -> SnapshotManager {
        let counts = Arc::new(Counts::of_shard(directory.clone(), shard));
        self.status.snapshots.register(shard, self.bell.clone());
        self.status.snapshots.map.get_or_init(|| directory.routes().latest().front_ends.shard_map().clone());
        // Ignoring an error of the listing below is safe: recovery has just listed the directory, and has
        // stopped the node if that failed.
        directory.storage().damage.summary().into_iter().for_each(|why| _ = self.status.damage.set(why));
        let mut fences = Mark::Fence.survey(&self.options.directory).unwrap_or_default();
        fences.retain(|group, _| directory.shard_of(*group) == shard);
        let groups = directory.latest();
        let fenced = fences.keys().filter_map(|group| groups.all.get(group)).filter(|group| group.is_member);
        fenced.for_each(|group| group.status.repairing.set(1));
        SnapshotManager { counts, limits, directory: Some(directory), shard, fences, ..self }
    }

    /// Changes how long after a failure a leader's snapshot is requested again.
    #[cfg(test)]
    pub(crate) fn retry_after(mut self, pause: Duration) -> SnapshotManager {
        self.retry_pause = pause;
        self
    }

    /// The bell that the data plane rings after pushing to a ring.
    pub fn bell(&self) -> ManagerBell {
        self.bell.clone()
    }

    /// Returns a shared handle to the snapshot manager's counters.
    pub fn counts(&self) -> Arc<Counts> {
        self.counts.clone()
    }

    /// Runs forever on the admin thread's executor.
    pub async fn run(self) {
        let Ports { from_store, from_replica, to_replica, to_store, data_plane } = self.ports;
        let files = self.directory.as_ref().and_then(|directory| directory.storage().values(self.shard));
        let core = Rc::new(Core {
            segments: files.zip(self.directory.as_ref()).map(|(files, it)| values::Segments::new(files, it)),
            pulls: pull::Pulls::default(),
            prompted: RefCell::default(),
            searches: RefCell::default(),
            write_pace: self.limits.write,
            read_pace: self.limits.read,
            options: self.options,
            directory: self.directory,
            shard: self.shard,
            readers: Rc::default(),
            waiters: Waiters::default(),
            comparisons: Comparisons::default(),
            snapshot_sets: RefCell::default(),
            scrubs: RefCell::default(),
            shipping: RefCell::default(),
            inboxes: Inboxes::new(),
            installs: Installs::new(),
            retry_pause: self.retry_pause,
            loads_at: Cell::default(),
            publishing: Semaphore::new(1),
            to_replica: RefCell::new(to_replica),
            to_store: RefCell::new(to_store),
            data_plane,
            verify: self.verify,
            status: self.status,
            events: self.events,
            counts: self.counts,
        });
        core.open(self.newest).await;
        core.tend_values();
        core.tend_compactions();
        core.tend_suspended();
        core.tend_scrubs();
        core.tend_full_disk();
        core.resume_copies();
        core.resume_fences(self.fences).await;
        let other = core.clone();
        let replica_bell = self.bell.replica.clone();
        let of_replica = env::spawn(async move { other.serve_replica(from_replica, replica_bell).await });
        core.serve_store(from_store, self.bell.store.clone()).await;
        of_replica.await;
    }
}

/// The group that the status's error about snapshots names.
fn failed_group(error: &str) -> GroupId {
    let named = || error.strip_prefix("group ")?.split_once(':')?.0.parse().ok();
    named().map_or(GROUP_ONE, GroupId)
}

/// The status shows the node's last failure until the group that it names succeeds.
fn clear_failure(status: &Status, group: GroupId) {
    status.update(|facts| drop(facts.snapshot.error.take_if(|error| failed_group(error) == group)));
}

/// The state that all tasks of the snapshot manager share.
struct Core {
    options: Options,
    directory: Option<Directory>,
    shard: u8,
    /// The shard's files of long values. An embedded engine has none.
    segments: Option<values::Segments>,
    pulls: pull::Pulls,
    /// When each group was last made to take a snapshot for a peer.
    prompted: restore::Prompted,
    /// The recent searches for log bodies that peers have asked for.
    searches: bodies::Searches,
    readers: Rc<Readers>,
    /// The callers that wait for a snapshot.
    waiters: Waiters,
    comparisons: Comparisons,
    write_pace: Arc<Pace>,
    read_pace: Arc<Pace>,
    snapshot_sets: RefCell<SortedMap<GroupId, SnapshotSet>>,
    /// The groups whose snapshot set holds a replaced snapshot for a follower.
    shipping: RefCell<SortedSet<GroupId>>,
    scrubs: RefCell<scrub::Queue>,
    inboxes: Inboxes,
    installs: Installs,
    retry_pause: Duration,
    /// The group that is currently selected on the ring to the store.
    loads_at: Cell<Selection>,
    /// One permit, held from checking the snapshot set until adding to it.
    publishing: Semaphore,
    to_replica: RefCell<Producer<Kept>>,
    to_store: RefCell<Producer<Load>>,
    data_plane: Vec<Arc<dyn Doorbell>>,
    verify: Arc<dyn Verify>,
    status: Arc<Status>,
    events: EventSink,
    counts: Arc<Counts>,
}

impl Core {
    /// Opens the snapshots that the node has started from.
    async fn open(&self, newest: Vec<(SnapshotId, PathBuf)>) {
        for (id, path) in newest {
            match Volume::load(id, path, &self.readers).await {
                Ok(volume) => drop(self.place(volume).await),
                Err(error) => self.disk_error(id.group, "opening a snapshot", &error),
            }
        }
    }

    fn group(&self, id: GroupId) -> Option<Arc<Group>> {
        self.directory.as_ref()?.latest().all.get(&id).cloned()
    }
    /// Whether the group was dropped or has moved away. Messages for it may still be in the rings.
    fn is_dropped(&self, group: GroupId) -> bool {
        self.directory.is_some() && self.group(group).is_none_or(|group| !group.is_member)
    }

    /// Stores and reports proof that a replica is faulty. The proof is reported even if it cannot be written.
    async fn proof(&self, group: GroupId, accused: NodeId, kind: &'static str, proof: &Bytes) {
        let path = proofs::path_of(&proofs::directory_of(&self.options.evidence, group), accused, kind);
        if let Err(error) = proofs::write(group, path, proof.clone()).await {
            self.disk_error(group, "storing evidence", &error);
        }
        self.emit(group, Event::ProvenFault { peer: accused.0, kind: kind.into() });
        if kind == FAULTY_REGION {
            let text = format!(
                "there is proof that a node in the region of node {accused} is Byzantine; see `quorate ctl evidence`, and replace that region's nodes"
            );
            self.status.audit.alert("escalation", None, text);
        }
        self.status.add_proof(group, ProvenFault { node: accused.0, kind: kind.into() }, proof.clone());
    }

    /// Deletes the snapshots of a dropped group. Its evidence is kept, because that concerns a node. The next
    /// start removes any file that cannot be deleted here.
    async fn delete(&self, group: GroupId) {
        let (_turn, directory) = (self.publishing.acquire_permit(1).await, &self.options.directory);
        let set = self.snapshot_sets.borrow_mut().remove(&group);
        self.installs.forget(group);
        self.forget_comparisons(group);
        self.counts.retire(group);
        clear_failure(&self.status, group);
        self.fail_waiters(group, "the group was dropped");
        self.delete_export(group).await;
        let extras = [
            crate::snapshot_files::spare_path(directory, group),
            crate::snapshot_files::left_path(directory, group),
        ];
        for path in set.iter().flat_map(SnapshotSet::paths).chain(extras) {
            let removed = env::file::remove(path).await;
            if let Some(error) = removed.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                self.disk_error(group, "removing a snapshot of a dropped group", &error);
            }
        }
        self.drop_values(group);
        self.remove_fence(group);
        self.remove_mark(Mark::Copy, group);
    }

    /// Gives a complete snapshot its final name and adds it to its group's set, unless the set has one that
    /// is at least as new. Runs one at a time, because a local and a received snapshot may complete together,
    /// and only the newer may stay.
    async fn publish(&self, writer: Writer) -> io::Result<Option<Rc<Volume>>> {
        if let Err(error) = self.write_values(true).await {
            writer.discard().await;
            return Err(error);
        }
        let _turn = self.publishing.acquire_permit(1).await?;
        if self.is_obsolete(writer.id) {
            writer.discard().await;
            return Ok(None);
        }
        let (group, written) = (writer.id.group, writer.len());
        if writer.has_lost_base(self.newest(group).as_ref()) {
            writer.discard().await;
            self.hand_over(group, Load::Wanted).await;
            return Err(io::Error::other(
                "the snapshot that it is a delta on was replaced or cannot be read",
            ));
        }
        let name = crate::snapshot_files::path_of(&self.options.directory, group, writer.id.slot);
        let published = writer.publish(&self.options.directory).await;
        if published.is_err()
            && let Some(name) = env::unblock(|| env::fs::exists(&name).then_some(name)).await
        {
            self.snapshot_sets.borrow_mut().entry(group).or_default().abandon(name);
        }
        let volume = published?;
        self.counts.of(group, |tally| tally.written_bytes += written);
        self.remove_left(group).await;
        let volume = self.place(volume).await;
        self.answer_waiters(&volume).await;
        Ok(Some(volume))
    }

    /// Reads a chunk for a follower. Returns `None` if the snapshot is gone or unreadable, and the leader
    /// then restarts with the newest. If the newest is unreadable, the store is asked for another, because
    /// the next may not be due for a long time.
    async fn fetch(&self, group: GroupId, slot: Option<Slot>, offset: u64, bytes: usize) -> FetchedChunk {
        // Never ship a state that may have diverged. A follower would inherit the divergence, and the two
        // could outvote a correct replica.
        if self.is_fenced(group) || (self.has_suspect_snapshots(group) && self.schedules_snapshots(group)) {
            return None;
        }
        let volume = self.snapshot_sets.borrow_mut().get_mut(&group)?.ask(slot, env::now())?;
        self.read_pace.spend(bytes.min(CHUNK_BYTES_MAX)).await;
        match async { Ok((volume.len().await?, volume.read_chunk(offset, bytes).await?)) }.await {
            Ok((total, chunk)) => {
                self.counts.of(group, |tally| tally.shipped_bytes += chunk.len() as u64);
                Some((volume.id, total, offset, Body::new(chunk)))
            }
            Err(error) => {
                self.disk_error(group, "reading a snapshot", &error);
                if self.lose(volume.id, &error) {
                    self.hand_over(group, Load::Wanted).await;
                }
                None
            }
        }
    }

    /// Forgets a snapshot that cannot be read, unless the process only lacked memory or descriptors. Returns
    /// true if it was the newest.
    fn lose(&self, id: SnapshotId, error: &io::Error) -> bool {
        const TRANSIENT: [i32; 3] = [12 /* ENOMEM */, 23 /* ENFILE */, 24 /* EMFILE */];
        if error.raw_os_error().is_some_and(|number| TRANSIENT.contains(&number)) {
            return false;
        }
        let was_newest =
            self.snapshot_sets.borrow_mut().get_mut(&id.group).is_some_and(|set| set.lose(id.slot));
        self.note_base(id.group);
        was_newest
    }

    /// Whether the store decides when the group takes snapshots. Otherwise its protocol does.
    fn schedules_snapshots(&self, group: GroupId) -> bool {
        self.group(group).is_some_and(|group| group.triggers().entries < u64::MAX)
    }

    fn newest(&self, group: GroupId) -> Option<Rc<Volume>> {
        self.snapshot_sets.borrow().get(&group)?.newest()
    }

    fn newest_slot(&self, group: GroupId) -> Slot {
        self.snapshot_sets.borrow().get(&group).map(SnapshotSet::newest_slot).unwrap_or_default()
    }

    /// Whether the group has a snapshot that is at least as new, or was dropped.
    fn is_obsolete(&self, id: SnapshotId) -> bool {
        id.slot <= self.newest_slot(id.group) || self.is_dropped(id.group)
    }

    /// Adds a durable snapshot to its group's set, and retires the file that it replaces.
    async fn place(&self, volume: Volume) -> Rc<Volume> {
        let (id, bytes, volume) = (volume.id, volume.bytes, Rc::new(volume));
        if id.group != GROUP_ONE {
            volume.close().await;
        }
        let keep_previous =
            self.group(id.group).map_or(self.options.keep_previous, |group| group.keeps_previous_snapshot());
        let Replaced { in_use, files, reusable } = {
            let (mut snapshot_sets, mut shipping) =
                (self.snapshot_sets.borrow_mut(), self.shipping.borrow_mut());
            let may_ship =
                shipping.len() < SHIPPING_GROUPS_MAX || shipping.contains(&id.group) || id.group == GROUP_ONE;
            let set = snapshot_sets.entry(id.group).or_default();
            let replaced = set.place(volume.clone(), keep_previous, may_ship, env::now());
            shipping.extend(set.has_older().then_some(id.group));
            replaced
        };
        self.counts.of(id.group, |tally| {
            (tally.newest_bytes, tally.newest_slot) = (bytes, id.slot.0);
            (tally.newest_disk_bytes, tally.newest_files) = (volume.disk_bytes(), volume.parts.len() as u64);
        });
        if id.group == GROUP_ONE {
            self.status.update(|facts| (facts.snapshot.slot, facts.snapshot.bytes) = (id.slot.0, bytes));
        }
        if let Some(group) = self.group(id.group) {
            group.snapshot.slot.set(id.slot.0);
            group.snapshot.bytes.set(bytes);
        }
        clear_failure(&self.status, id.group);
        self.note_base(id.group);
        if let Some(replaced) = in_use {
            // If this fails, so do the reads, and the follower starts again.
            let _ = replaced.keep_open().await;
        }
        for path in files {
            let is_reusable = reusable.as_ref() == Some(&path) && self.compaction().is_none();
            if let Err(error) = writer::retire(&self.options.directory, id.group, path, is_reusable).await {
                // The file is removed at the next start.
                self.disk_error(id.group, "removing an older snapshot", &error);
            }
        }
        self.note_retention(id.group);
        volume
    }

    /// Closes the replaced snapshots that no follower reads any more.
    fn close_idle(&self) {
        let now = env::now();
        self.readers.close_idle(now);
        for group in self.shipping.take() {
            if let Some(set) = self.snapshot_sets.borrow_mut().get_mut(&group) {
                set.forget_idle(now);
                self.shipping.borrow_mut().extend(set.has_older().then_some(group));
            }
            self.note_retention(group);
        }
    }

    /// Sends a result to the replica. Waits while the ring is full, because results are few and must not be
    /// lost.
    async fn tell(&self, kept: Kept) {
        let mut kept = kept;
        loop {
            let pushed = self.to_replica.borrow_mut().push(kept);
            match pushed {
                Ok(()) => return self.wake_data_plane(),
                Err(back) => kept = back,
            }
            env::sleep(FULL_PAUSE).await;
        }
    }

    fn wake_data_plane(&self) {
        self.data_plane.iter().for_each(|bell| bell.ring());
    }

    fn failed(&self, id: SnapshotId, why: &str) {
        if self.is_dropped(id.group) {
            return;
        }
        self.counts.of(id.group, |tally| tally.failed += 1);
        let error =
            if id.group == GROUP_ONE { why.to_string() } else { format!("group {}: {why}", id.group) };
        self.status.update(|facts| facts.snapshot.error = Some(error));
        self.emit(id.group, Event::SnapshotFailed { slot: id.slot.0, why: why.to_string() });
    }

    fn disk_error(&self, group: GroupId, operation: &'static str, error: &io::Error) {
        self.emit(group, Event::DiskError { operation: operation.into(), why: error.to_string() });
    }

    /// Logs a routine event, but only for the groups that have metrics. Thousands of groups would crowd out all other events.
    fn succeeded(&self, group: GroupId, event: Event) {
        if self.directory.as_ref().is_none_or(|directory| group <= directory.latest().last_with_metrics()) {
            self.emit(group, event);
        }
    }

    fn emit(&self, group: GroupId, event: Event) {
        self.events.emit(if group == GROUP_ONE {
            event
        } else {
            Event::OfGroup { group: group.0, event: Box::new(event) }
        });
    }
}

async fn open(path: &std::path::Path) -> io::Result<(File, u64)> {
    let file = File::open(path, Open::Read).await?;
    let bytes = file.size().await?;
    Ok((file, bytes))
}
