//! Runs the real snapshot manager on a simulated disk, and passes the snapshots that it stores to the
//! checkers.

use super::disk::Disk;
use super::process::Process;
use crate::violation::hold;
#[cfg(test)]
use quorate_core::base::Slot;
#[cfg(test)]
use quorate_core::base::Stamp;
use quorate_core::base::{GroupId, Instant, NodeId};
use quorate_core::wire::hop::SnapshotId;
#[cfg(test)]
use quorate_node::startup::simulated::check_of;
use quorate_replica::events::{Event, EventSink, TimedEvent};
use quorate_replica::snapshot_files::format::Reader;
use quorate_replica::snapshot_files::{self, Found};
#[cfg(test)]
use quorate_replica::snapshots::Options;
#[cfg(test)]
use quorate_replica::snapshots::Ports;
#[cfg(test)]
use quorate_replica::snapshots::SnapshotManager;
#[cfg(test)]
use quorate_replica::status::Facts;
#[cfg(test)]
use quorate_replica::status::Status;
#[cfg(test)]
use quorate_replica::status::snapshot_requests::ManagerBell;
#[cfg(test)]
use quorate_runtime::fs;
#[cfg(test)]
use quorate_runtime::io::driver::Doorbell;
#[cfg(test)]
use quorate_store as store;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
#[cfg(test)]
use std::path::PathBuf;
#[cfg(test)]
use std::sync::Arc;
#[cfg(test)]
use std::time::Duration;

/// A snapshot that has its final file name can be read, with all the snapshots that it builds on.
const READABLE: &str = "named snapshots are readable";
/// The number of recent events that are shown when a cluster is stuck.
const RECENT_MAX: usize = 6;

/// What the snapshot managers of a node have done.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// The node's own snapshots that were made durable.
    pub made: u64,
    /// Snapshots from a leader that were made durable and loaded into the store.
    pub installed: u64,
    /// Snapshots that failed for lack of space, an I/O error or damage.
    pub failed: u64,
}

impl Counts {
    pub(super) fn add(&mut self, other: Counts) {
        self.made += other.made;
        self.installed += other.installed;
        self.failed += other.failed;
    }
}

/// A simulated node's admin thread, which runs the snapshot managers of all shards.
pub struct SimAdminThread {
    pub(super) process: Process,
    pub(super) events: EventSink,
    next_event: Box<dyn Fn() -> Option<TimedEvent>>,
    /// The events since the simulation last took them.
    pub(super) logged: Vec<Event>,
    recent: VecDeque<Event>,
    /// Wakes a manager that runs without a node, and so has no data plane to wake it.
    #[cfg(test)]
    bell: ManagerBell,
    /// The snapshots that have got their final name since the simulation last took them.
    pub published: Vec<(SnapshotId, Vec<u8>)>,
    /// The nodes that were proven faulty since then.
    pub proven: Vec<NodeId>,
    /// Counts of the work done so far.
    pub counts: Counts,
}

impl SimAdminThread {
    /// A manager for the one group of `options`, whose snapshots take about `delay` each.
    #[cfg(test)]
    pub fn new(
        ports: Ports,
        directory: PathBuf,
        options: store::Options,
        newest: Option<SnapshotId>,
        delay: Duration,
        keeps_previous: bool,
    ) -> SimAdminThread {
        let thread = SimAdminThread::on(Process::new(0, delay, 0));
        let newest =
            Vec::from_iter(newest.map(|id| (id, snapshot_files::path_of(&directory, id.group, id.slot))));
        let settings = Options {
            evidence: directory.with_file_name("evidence"),
            directory,
            write_bytes_per_second: 0,
            read_bytes_per_second: 0,
            received_bytes_max: u64::MAX,
            keep_previous: keeps_previous,
        };
        let (bell, events) = (thread.bell.clone(), thread.events.clone());
        thread.process.spawn(async move {
            // Ignore an error here. The manager reports it when it uses the directories.
            let _ = [&settings.directory, &settings.evidence].map(|path| fs::create_directory(path));
            let status = Arc::new(Status::new(0, Duration::MAX, Facts::default()));
            SnapshotManager::new(settings, ports, bell, newest, check_of(options), status, events)
                .run()
                .await;
        });
        thread
    }

    pub(super) fn on(process: Process) -> SimAdminThread {
        let (events, receiver) = EventSink::new();
        let next_event = Box::new(move || receiver.try_recv().ok());
        let (logged, recent, published, proven, counts) = Default::default();
        SimAdminThread {
            process,
            events,
            next_event,
            logged,
            recent,
            #[cfg(test)]
            bell: ManagerBell::default(),
            published,
            proven,
            counts,
        }
    }

    /// The time at which the next turn is due, even without any input.
    pub fn deadline(&self) -> Option<Instant> {
        self.process.deadline()
    }
    /// Describes the thread's state, for failure messages.
    pub fn standing(&self) -> String {
        format!("{:?}, newest events {:?}", self.counts, self.recent)
    }

    /// One turn. Returns how much was done.
    #[cfg(test)]
    pub fn work(&mut self, now: Instant, disk: &mut Disk) -> usize {
        let _entered = self.process.enter(now, Stamp(disk.now_ms), disk);
        self.logged.clear();
        let due = self.run();
        self.bell.ring();
        // Do not count the two rounds that the manager needs to find its queues empty.
        due + self.run().saturating_sub(2)
    }

    /// One turn of the entered process.
    pub(super) fn run(&mut self) -> usize {
        let files = &self.process.files;
        let rounds = self.process.run(|| {
            for path in files.take_renamed().iter().filter(|path| is_snapshot(path)) {
                self.published.extend(read_back(path, files.has_lost()));
                // Pause until the next instant. The checkers can then see the node while it waits for this
                // snapshot, and a crash can strike before the file's name is synced.
                self.process.pause();
            }
        });
        while let Some(TimedEvent { event, .. }) = (self.next_event)() {
            self.count(&event);
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front(event.clone());
            self.logged.push(event);
        }
        rounds
    }

    fn count(&mut self, event: &Event) {
        match event {
            Event::OfGroup { event, .. } => self.count(event),
            Event::Snapshotted { .. } => self.counts.made += 1,
            Event::SnapshotInstalled { .. } => self.counts.installed += 1,
            Event::SnapshotFailed { .. } => self.counts.failed += 1,
            Event::ProvenFault { peer, .. } => self.proven.push(NodeId(*peer)),
            _ => {}
        }
    }
}

pub(super) fn is_snapshot(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "qs")
}

/// Reads a snapshot. `has_lost` says that the disk may have damaged data. The result is then `None` for an
/// unreadable file, and also for an uncompressed one, because only a compressed file is verified as it is
/// read.
fn read_back(path: &Path, has_lost: bool) -> Option<(SnapshotId, Vec<u8>)> {
    let read = Reader::open(path).and_then(|mut reader| Ok((reader.read_at(0, usize::MAX)?, reader)));
    hold!(READABLE, read.is_ok() || has_lost, "{}: {:?}", path.display(), read.as_ref().err());
    let (bytes, reader) = read.ok()?;
    (reader.is_compressed() || !has_lost).then(|| (reader.id(), bytes))
}

/// The number of snapshots of each group in `directory`. The files that the newest two build on do not count.
/// Neither does a file that a disk fault may have left behind until the next snapshot or start.
pub(super) fn snapshots_on(disk: &Disk, directory: &Path) -> BTreeMap<GroupId, usize> {
    let count = |(group, found): (GroupId, Vec<Found>)| {
        let (newest, older) = found.split_at(found.len().min(2));
        let readers = newest.iter().filter_map(|file| Reader::open(&file.path).ok());
        let bases: BTreeSet<_> =
            readers.flat_map(|reader| reader.parts().to_vec()).map(|part| part.path).collect();
        let is_sound = !disk.harms.has_lost() && disk.harms.errors == 0;
        (group, newest.len() + older.iter().filter(|file| is_sound && !bases.contains(&file.path)).count())
    };
    disk.clone()
        .with_files(|| snapshot_files::survey_all(directory).into_iter().flatten().map(count).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::violation::violates;
    use quorate_core::base::ring::ring;
    use quorate_core::base::{GROUP_ONE, Term};
    use quorate_core::wire::Entry;
    use quorate_core::wire::hop::Keep;

    #[test]
    fn an_unreadable_snapshot_on_a_sound_disk_is_a_violation() {
        let read =
            |has_lost| Disk::default().with_files(|| read_back(Path::new("snapshot-1-1.qs"), has_lost));
        assert_eq!(read(true), None);
        violates("named snapshots are readable", || drop(read(false)));
    }

    #[test]
    fn a_snapshot_whose_directory_failed_to_sync_is_removed_with_the_next_one() {
        let options =
            store::Options { group: GROUP_ONE, key: store::HashKey::derive(&[7; 16]), bucket_bits: 3 };
        let ((mut to_manager, from_store), (to_replica, _kept)) = (ring(64), ring(64));
        let ports = Ports {
            from_store,
            from_replica: ring(8).1,
            to_replica,
            to_store: ring(8).0,
            data_plane: vec![],
        };
        let (directory, mut disk, mut store) =
            (PathBuf::from("snapshots"), Disk::default(), store::Store::new(options));
        let mut admin_thread =
            SimAdminThread::new(ports, directory.clone(), options, None, Duration::from_secs(1), false);
        let mut now = Instant::ZERO;
        for slot in (1..=40).map(Slot) {
            store.apply(&Entry { term: Term(1), slot, ..Entry::default() }, None);
            let id = store.begin_snapshot();
            while !store.snapshot_step(usize::MAX) {}
            let chunks = std::iter::from_fn(|| store.snapshot_chunk()).map(Keep::Chunk);
            assert!(
                [Keep::Begin(id)]
                    .into_iter()
                    .chain(chunks)
                    .chain([Keep::End])
                    .all(|keep| to_manager.push(keep).is_ok())
            );
            store.end_snapshot();
            while 0 < admin_thread.work(now, &mut disk) || admin_thread.deadline().is_some() {
                now = admin_thread.deadline().unwrap_or(now);
                // After the rename, the next operation is the sync of the directory.
                disk.errors_due = u32::from(admin_thread.published.pop().is_some() && slot < Slot(40));
            }
            disk.errors_due = 0;
        }
        assert_ne!(admin_thread.counts.failed, 0);
        let found = disk.with_files(|| snapshot_files::survey_all(&directory)).unwrap();
        assert_eq!(Vec::from_iter(found[&GROUP_ONE].iter().map(|found| found.slot)), [Slot(40)]);
    }
}
