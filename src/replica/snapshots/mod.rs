//! The keeper of snapshots: makes them durable, brings a leader's to the store, serves pieces of the newest to followers. It keeps
//! proofs that replicas lie as well (`proofs`).
//!
//! [`SnapshotManager`] lives on the service thread. The store and the replica hand it `hop::Keep` values over rings and ring its bell; it
//! answers with `hop::Kept` and `hop::Load` over rings and rings the data plane's doorbell. It is slow on purpose (a rate limit)
//! and never in anybody's way: a full ring makes the store pause its snapshot, not its work.
//!
//! A failed disk operation ends one snapshot and is told as an event. An own snapshot is tried again when the next is due, a leader's
//! is asked for again. Nothing was promised, because only `Kept` promises.
//!
//! One manager serves all groups of a shard. `local` writes their snapshots, `inbox` gives each group's transfers a fair share, and `retention`
//! keeps no file open for an idle group. `snapshot_files` compresses snapshots and makes them incremental, `source` reads them back, and
//! `requests` serves callers that want a snapshot now. `compare` checks the state against other replicas. `values` writes and
//! collects the segments of long values, and `pull` fetches those that a received checkpoint names. `scrub` looks for damage,
//! and `restore` and `bodies` repair what a start has found. `discard` frees a disk on which a replica is stuck.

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
pub use rate_limit::Limits;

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
use rate_limit::Pace;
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

/// How long to wait before a full ring is tried again. Only while there is something to hand over.
const FULL_PAUSE: Duration = Duration::from_millis(5);

/// A leader's snapshot that has failed is asked for again after this long: a full disk does not empty at once.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The most groups that keep a replaced snapshot open for a follower. The followers of further groups restart with the newest.
const SHIPPING_GROUPS_MAX: usize = 16;

/// Checks that bytes are a whole snapshot. The store knows how; the composition brings the two together.
pub trait Verify: Send + Sync {
    /// Begins a check of the snapshot that is said to be `id`.
    fn begin(&self, id: SnapshotId) -> Box<dyn Check>;
    /// How the stores of the cluster are made.
    fn options(&self) -> store::Options;
}

/// A check under way: fed in order, in pieces of any size.
pub trait Check {
    /// The next bytes. Bounded work a byte.
    fn update(&mut self, bytes: &[u8]) -> Result<(), String>;
    /// Ends the input and returns the result of the check.
    fn finish(self: Box<Self>) -> Result<(), String>;
}

/// The snapshot manager's settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory that holds the snapshots.
    pub directory: PathBuf,
    /// Where proofs lie that replicas lie.
    pub evidence: PathBuf,
    /// Written bytes a second, own and received together; 0 for no limit. More takes the disk from the log.
    pub write_bytes_per_second: u64,
    /// Read bytes a second, to ship, to check and to load; 0 for no limit.
    pub read_bytes_per_second: u64,
    /// Largest snapshot that is taken from a leader, in bytes.
    pub received_bytes_max: u64,
    /// Holds the snapshot before the newest too, at the cost of its space: of a PBFT group the newest may not be stable yet, and then
    /// nobody else may take it.
    pub keep_previous: bool,
}

/// The ends of the rings.
pub struct Ports {
    /// store -> keeper.
    pub from_store: Consumer<Keep>,
    /// replica -> keeper.
    pub from_replica: Consumer<Keep>,
    /// keeper -> replica.
    pub to_replica: Producer<Kept>,
    /// keeper -> store.
    pub to_store: Producer<Load>,
    /// Wakes the core that the replica and the store run on; several, when they run on several.
    pub data_plane: Vec<Arc<dyn Doorbell>>,
}

/// The keeper, ready to be moved to the service thread.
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
    fences: SortedMap<GroupId, Slot>,
}

impl SnapshotManager {
    /// A keeper that `bell` wakes. `newest` are the snapshots that the node has started from, of a group the newest and before it, where it
    /// is kept, the one before; `files::sweep` has been called.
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
        let limits = Limits::new(options.write_bytes_per_second, options.read_bytes_per_second);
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
        // Recovery has just listed the directory, and has stopped the node if that failed.
        directory.storage().damage.summary().into_iter().for_each(|why| _ = self.status.damage.set(why));
        let mut fences = Mark::Fence.survey(&self.options.directory).unwrap_or_default();
        fences.retain(|group, _| directory.shard_of(*group) == shard);
        let groups = directory.latest();
        let fenced = fences.keys().filter_map(|group| groups.all.get(group)).filter(|group| group.is_member);
        fenced.for_each(|group| group.status.repairing.set(1));
        SnapshotManager { counts, limits, directory: Some(directory), shard, fences, ..self }
    }

    /// Changes how long after a failure a leader's snapshot is asked for again.
    #[cfg(test)]
    pub(crate) fn retry_after(mut self, pause: Duration) -> SnapshotManager {
        self.retry_pause = pause;
        self
    }

    /// What the data plane rings after it has put something into a ring.
    pub fn bell(&self) -> ManagerBell {
        self.bell.clone()
    }

    /// Returns a shared handle to the snapshot manager's counters.
    pub fn counts(&self) -> Arc<Counts> {
        self.counts.clone()
    }

    /// Works for ever. On the service thread's executor.
    pub async fn run(self) {
        let Ports { from_store, from_replica, to_replica, to_store, data_plane } = self.ports;
        let files = self.directory.as_ref().and_then(|directory| directory.storage().values(self.shard));
        let core = Rc::new(Core {
            segments: files.map(values::Segments::new),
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

/// What all tasks of the keeper share.
struct Core {
    options: Options,
    directory: Option<Directory>,
    shard: u8,
    segments: Option<values::Segments>,
    pulls: pull::Pulls,
    prompted: restore::Prompted,
    searches: bodies::Searches,
    readers: Rc<Readers>,
    waiters: Waiters,
    comparisons: Comparisons,
    write_pace: Arc<Pace>,
    read_pace: Arc<Pace>,
    snapshot_sets: RefCell<SortedMap<GroupId, SnapshotSet>>,
    /// The groups whose shelf holds a replaced snapshot.
    shipping: RefCell<SortedSet<GroupId>>,
    scrubs: RefCell<scrub::Queue>,
    inboxes: Inboxes,
    installs: Installs,
    retry_pause: Duration,
    loads_at: Cell<Selection>,
    /// One permit, held from the look at the shelf to the placing on it.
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

    /// Stores and reports proof that a replica is faulty. It is reported even if the disk refuses it.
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

    /// Deletes the snapshots of a dropped group. Its evidence stays, because that is about a node. The next start removes what fails here.
    async fn delete(&self, group: GroupId) {
        let (_turn, directory) = (self.publishing.acquire_permit(1).await, &self.options.directory);
        let set = self.snapshot_sets.borrow_mut().remove(&group);
        self.installs.forget(group);
        self.forget_comparisons(group);
        self.counts.retire(group);
        self.clear_failure(group);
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

    /// Names a complete snapshot and puts it on its shelf, unless it is not newer than what is there. One at a time: an own and a
    /// received one may become complete together, and only the newer may stay.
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

    /// A piece for a follower. No piece when the snapshot is gone or cannot be read: the leader then begins with the newest. When that is
    /// the one that cannot be read, the store is asked for another, for the next may not be due for long.
    async fn fetch(&self, group: GroupId, slot: Option<Slot>, offset: u64, bytes: usize) -> FetchedChunk {
        // A follower would take the divergence over, and the two could outvote a sound replica.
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

    /// A snapshot cannot be read. True when it was the newest. It is kept if the process only lacked memory or descriptors.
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

    /// Puts a durable snapshot on its shelf, and retires the file that it replaces.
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
        self.clear_failure(id.group);
        self.note_base(id.group);
        if let Some(replaced) = in_use {
            // If this fails, so do the reads, and the follower starts again.
            let _ = replaced.keep_open().await;
        }
        for path in files {
            let is_reusable = reusable.as_ref() == Some(&path) && self.compaction().is_none();
            if let Err(error) = writer::retire(&self.options.directory, id.group, path, is_reusable).await {
                // It goes at the next start.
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

    /// Tells the replica. Waits while its ring is full: what is told here is few and must not be lost.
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

    /// The status shows the node's last failure until the group that it names succeeds.
    fn clear_failure(&self, group: GroupId) {
        let named = |error: &str| error.strip_prefix("group ")?.split_once(':')?.0.parse().ok().map(GroupId);
        self.status.update(|facts| {
            drop(facts.snapshot.error.take_if(|error| named(error).unwrap_or(GROUP_ONE) == group))
        });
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
