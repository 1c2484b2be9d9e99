//! Tests the snapshot manager with real files, driven over its rings by a thread that acts as store and
//! replica.
//!
//! The manager gets requests (`Keep`) from both, sends results (`Kept`) to the replica, and sends received
//! snapshots (`Load`) to the store. To *ship* a snapshot is to read it for a follower. A received snapshot is
//! *staged* in a temporary file until it is verified.

use super::*;
use crate::snapshot_files;
use crate::snapshot_files::{path_of, survey};
use crate::status::{Facts, ProvenFault};
use crate::sync::bell::Bell;
use bytes::Bytes;
use crossbeam::channel::Receiver;
use glommio::{LocalExecutorBuilder, Placement};
use quorate_core::base::ring::ring;
use quorate_core::base::{Body, Digest, GROUP_ONE, JobId, Slot, Stamp, Term};
use quorate_core::wire::hop::SnapshotMeta;
use quorate_runtime::config::Backend;
use quorate_runtime::io::scratch::Scratch;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::JoinHandle;

pub(super) const OPTIONS: store::Options =
    store::Options { group: GROUP_ONE, key: store::HashKey([7; 16]), bucket_bits: 6 };

/// Accepts bytes whose last 32 are the digest of those before.
struct Checksummed;
struct ChecksumCheck(Vec<u8>);

impl Verify for Checksummed {
    fn begin(&self, _: SnapshotId) -> Box<dyn Check> {
        Box::new(ChecksumCheck(Vec::new()))
    }
    fn options(&self) -> store::Options {
        OPTIONS
    }
}
impl Check for ChecksumCheck {
    fn update(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
    fn finish(self: Box<Self>) -> Result<(), String> {
        let (content, checksum) = self.0.split_last_chunk::<32>().ok_or("too short")?;
        if Digest::of(content).0 == *checksum { Ok(()) } else { Err("the seal is broken".to_string()) }
    }
}

pub(super) fn checksummed(bytes: usize, seed: u64) -> Vec<u8> {
    let mut random = quorate_core::base::Prng::from_seed(seed);
    let mut content: Vec<u8> = (0..bytes).map(|_| random.next_u64() as u8).collect();
    let checksum = Digest::of(&content);
    content.extend_from_slice(&checksum.0);
    content
}

pub(super) fn id(slot: u64) -> SnapshotId {
    SnapshotId { group: GROUP_ONE, slot: Slot(slot), term: Term(3), stamp: Stamp(99) }
}

/// Wakes a thread that is parked in `recv`.
struct Notifier(crossbeam::channel::Sender<()>);
impl Doorbell for Notifier {
    fn ring(&self) {
        let _ = self.0.try_send(());
    }
}

/// The data plane's ends of the rings, and the manager's thread.
pub(super) struct Plane {
    store: Producer<Keep>,
    replica: Producer<Keep>,
    kept: Consumer<Kept>,
    load: Consumer<Load>,
    /// The messages to the store that `next` has consumed.
    loading: Vec<Load>,
    bell: ManagerBell,
    /// Gets a message whenever the manager wakes the data plane.
    wakeups: Receiver<()>,
    status: Arc<Status>,
    stop: Bell,
    thread: JoinHandle<()>,
}

/// Starts a manager on `directory`, which has the snapshots `newest`.
pub(super) fn plane(directory: &Path, newest: Vec<(SnapshotId, PathBuf)>) -> Plane {
    plane_that(directory, newest, false)
}

fn plane_that(directory: &Path, newest: Vec<(SnapshotId, PathBuf)>, keep_previous: bool) -> Plane {
    plane_with(directory, newest, keep_previous, |manager| manager)
}

pub(super) fn plane_of_groups(directory: &Path, groups: Directory, read_rate: u64) -> Plane {
    plane_with(directory, Vec::new(), false, |manager| {
        manager.for_shard(groups, 0, Limits::new(0, read_rate, Default::default()))
    })
}

fn plane_with(
    directory: &Path,
    newest: Vec<(SnapshotId, PathBuf)>,
    keep_previous: bool,
    configure: impl FnOnce(SnapshotManager) -> SnapshotManager,
) -> Plane {
    let (store, from_store) = ring(8);
    let (replica, from_replica) = ring(8);
    let (to_replica, kept) = ring(2);
    let (to_store, load) = ring(2);
    let (knock, wakeups) = crossbeam::channel::bounded(1);
    let data_plane: Vec<Arc<dyn Doorbell>> = vec![Arc::new(Notifier(knock))];
    let ports = Ports { from_store, from_replica, to_replica, to_store, data_plane };
    let options = Options {
        directory: directory.to_path_buf(),
        evidence: directory.to_path_buf(),
        write_bytes_per_second: 0,
        read_bytes_per_second: 0,
        received_bytes_max: 64 << 20,
        keep_previous,
    };
    let status = Arc::new(Status::new(1, Duration::from_secs(3600), Facts::default()));
    let (events, _) = EventSink::new();
    let bell = ManagerBell::default();
    let manager = SnapshotManager::new(
        options,
        ports,
        bell.clone(),
        newest,
        Arc::new(Checksummed),
        status.clone(),
        events,
    );
    let manager = configure(manager).retry_after(Duration::ZERO);
    let stop = Bell::new();
    let until = stop.clone();
    let thread = std::thread::spawn(move || {
        let serve = async move {
            crate::sync::env::detach(manager.run());
            until.rung().await;
        };
        match Backend::from_environment().is_epoll() {
            true => crate::sync::env::block_on(serve),
            false => LocalExecutorBuilder::new(Placement::Unbound)
                .io_memory(0)
                .ring_depth(16)
                .make()
                .unwrap()
                .run(serve),
        }
    });
    Plane { store, replica, kept, load, loading: Vec::new(), bell, wakeups, status, stop, thread }
}

impl Plane {
    fn put(producer: &mut Producer<Keep>, bell: &ManagerBell, keep: Keep) {
        let mut keep = keep;
        while let Err(back) = producer.push(keep) {
            keep = back;
            std::thread::yield_now();
        }
        bell.ring();
    }
    /// Sends a request as the store.
    pub(super) fn store(&mut self, keep: Keep) {
        Plane::put(&mut self.store, &self.bell, keep);
    }
    /// Sends a request as the replica.
    pub(super) fn replica(&mut self, keep: Keep) {
        Plane::put(&mut self.replica, &self.bell, keep);
    }
    /// Sends a local snapshot as the store would, without waiting for the result.
    fn own(&mut self, slot: u64, content: &[u8]) {
        self.store(Keep::Begin(id(slot)));
        for chunk in content.chunks(10_000) {
            self.store(Keep::Chunk(Bytes::copy_from_slice(chunk)));
        }
        self.store(Keep::End);
    }
    /// Waits for the manager's next message to the replica.
    pub(super) fn kept(&mut self) -> Kept {
        loop {
            match self.kept.pop() {
                Some(kept) => return kept,
                None => self.wakeups.recv().unwrap(),
            }
        }
    }
    /// Returns the manager's next message to the replica, like `kept`, but also consumes whatever is sent to
    /// the store.
    pub(super) fn next(&mut self) -> Kept {
        loop {
            while let Some(load) = self.load.pop() {
                self.loading.push(load);
            }
            match self.kept.pop() {
                Some(kept) => return kept,
                None => self.wakeups.recv().unwrap(),
            }
        }
    }
    /// The snapshot that was sent to the store in the meantime.
    pub(super) fn taken(&mut self) -> Option<(SnapshotId, Vec<u8>)> {
        while let Some(load) = self.load.pop() {
            self.loading.push(load);
        }
        let (mut began, mut content) = (None, Vec::new());
        for load in self.loading.drain(..) {
            match load {
                Load::Group(_) => panic!("group 1 needs no selector"),
                Load::Begin(id) => began = Some(id),
                Load::Chunk(bytes) => content.extend_from_slice(&bytes),
                Load::End => {}
                Load::Wanted | Load::Repair(_) | Load::Command(_) => panic!("none is lost"),
            }
        }
        began.map(|id| (id, content))
    }
    /// The bytes that were sent to the store for each group.
    pub(super) fn loaded_by_group(&mut self) -> SortedMap<GroupId, Vec<u8>> {
        self.loading.extend(std::iter::from_fn(|| self.load.pop()));
        let mut loaded = SortedMap::<_, Vec<u8>>::new();
        for (group, load) in quorate_core::wire::grouped::drain_selected(&mut self.loading) {
            if let Load::Chunk(bytes) = load {
                loaded.entry(group).or_default().extend_from_slice(&bytes);
            }
        }
        loaded
    }
    /// Sends a local snapshot, and waits until it is durable.
    fn snapshot(&mut self, slot: u64, content: &[u8]) {
        self.own(slot, content);
        assert_eq!(self.kept(), Kept::Snapshotted { id: id(slot), bytes: content.len() as u64 });
    }
    /// Waits for a snapshot to fail, and returns the reason.
    fn wait_for_error(&self) -> String {
        loop {
            if let Some(why) = self.status.facts().snapshot.error {
                return why;
            }
            std::thread::yield_now();
        }
    }
    /// Sends one chunk of a snapshot as a leader would.
    fn chunk(&mut self, slot: u64, content: &[u8], offset: usize, bytes: usize) {
        let end = content.len().min(offset + bytes);
        let body = Body::new(Bytes::copy_from_slice(&content[offset..end]));
        let total = content.len() as u64;
        self.replica(Keep::PeerChunk { id: id(slot), offset: offset as u64, total, body });
    }
    fn chunks(&mut self, slot: u64, content: &[u8]) {
        (0..content.len()).step_by(50_000).for_each(|offset| self.chunk(slot, content, offset, 50_000));
    }
    fn fetch(&mut self, slot: Option<u64>, offset: u64, bytes: usize) -> FetchedChunk {
        self.replica(Keep::Fetch { job: JobId(5), group: GROUP_ONE, slot: slot.map(Slot), offset, bytes });
        match self.kept() {
            Kept::Fetched { job: JobId(5), group: GROUP_ONE, chunk } => chunk,
            other => panic!("{other:?}"),
        }
    }
    /// Ships a whole snapshot as a leader would.
    fn ship(&mut self, slot: Option<u64>) -> (SnapshotId, Vec<u8>) {
        let mut all = Vec::new();
        loop {
            let (its, total, offset, body) = self.fetch(slot, all.len() as u64, 70_000).unwrap();
            assert_eq!(offset, all.len() as u64);
            all.extend_from_slice(body.bytes());
            if all.len() as u64 == total {
                return (its, all);
            }
        }
    }
    /// Takes a whole state from the ring to the store.
    fn loaded(&mut self) -> (SnapshotId, Vec<u8>) {
        let (mut began, mut content) = (None, Vec::new());
        loop {
            match self.load.pop() {
                Some(Load::Group(_)) => panic!("group 1 needs no selector"),
                Some(Load::Begin(id)) => began = Some(id),
                Some(Load::Chunk(bytes)) => content.extend_from_slice(&bytes),
                Some(Load::End) => return (began.unwrap(), content),
                Some(Load::Wanted | Load::Repair(_) | Load::Command(_)) => panic!("none is lost"),
                None => self.wakeups.recv().unwrap(),
            }
        }
    }
    /// Waits until the manager requests the snapshot of `slot` again from the offset `next`, and returns the
    /// reported error, if any.
    fn rewound(&mut self, slot: u64, next: u64) -> Option<String> {
        assert_eq!(self.kept(), Kept::Rewound { id: id(slot), next });
        let mut why = None;
        self.status.update(|facts| why = facts.snapshot.error.take());
        why
    }
    pub(super) fn stop(self) {
        self.stop.ring();
        self.thread.join().unwrap();
    }
}

/// The file of a replaced snapshot, which the manager keeps to write the next one over it.
const SPARE: &str = "snapshot-spare.tmp";

pub(super) fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn a_local_snapshot_becomes_a_file_and_can_be_shipped() {
    let scratch = Scratch::new("keeper-own");
    let mut plane = plane(scratch.path(), Vec::new());
    assert_eq!(plane.fetch(None, 0, 100), None);
    let first = checksummed(700_001, 1);
    plane.snapshot(10, &first);
    assert_eq!(fs::read(path_of(scratch.path(), GROUP_ONE, Slot(10))).unwrap(), first);
    assert_eq!(plane.ship(None), (id(10), first.clone()));
    let (_, total, _, body) = plane.fetch(Some(10), 1 << 40, 100).unwrap();
    assert_eq!((total, body.len()), (first.len() as u64, 0));

    // A newer snapshot replaces it, but the transfer in progress can finish.
    let begun = plane.fetch(Some(10), 0, 1000).unwrap();
    let second = checksummed(100_000, 2);
    plane.snapshot(20, &second);
    assert_eq!(names(scratch.path()), ["snapshot-1-20.qs"]);
    assert_eq!(begun.3.bytes(), &first[..1000]);
    assert_eq!(plane.ship(Some(10)), (id(10), first));
    assert_eq!(plane.ship(None), (id(20), second));
    assert_eq!(plane.fetch(Some(15), 0, 100), None);
    assert_eq!(plane.status.facts().snapshot.slot, 20);
    plane.stop();
}

#[test]
fn a_restarted_or_obsolete_snapshot_leaves_no_file() {
    let scratch = Scratch::new("keeper-anew");
    let mut plane = plane(scratch.path(), Vec::new());
    plane.store(Keep::Begin(id(5)));
    plane.store(Keep::Chunk(Bytes::from(vec![1; 400_000])));
    let content = checksummed(300, 3);
    plane.snapshot(6, &content);
    assert_eq!(names(scratch.path()), ["snapshot-1-6.qs"]);
    // A snapshot older than the existing one, then a stray chunk and a stray end.
    plane.own(6, &content);
    plane.store(Keep::Chunk(Bytes::from_static(b"stray")));
    plane.store(Keep::End);
    plane.snapshot(7, &content);
    assert_eq!(names(scratch.path()), ["snapshot-1-7.qs", SPARE]);
    plane.stop();
}

#[test]
fn a_snapshot_is_written_over_one_that_was_replaced_whether_longer_or_shorter() {
    let scratch = Scratch::new("keeper-spare");
    let mut plane = plane(scratch.path(), Vec::new());
    let mut opened = Vec::new();
    for (slot, bytes) in [(1, 700_000), (2, 1_000), (3, 300_001), (4, 600_000)] {
        let (content, path) = (checksummed(bytes, slot), path_of(scratch.path(), GROUP_ONE, Slot(slot)));
        plane.snapshot(slot, &content);
        assert_eq!(fs::read(&path).unwrap(), content);
        // While a file is open, no other file gets its inode number.
        opened.push(fs::File::open(&path).unwrap());
    }
    let numbers: Vec<u64> = opened.iter().map(|file| file.metadata().unwrap().ino()).collect();
    assert_eq!(numbers[..2], numbers[2..]);
    assert_eq!(names(scratch.path()), ["snapshot-1-4.qs", SPARE]);
    plane.stop();
}

#[test]
fn a_snapshot_does_not_stay_in_the_page_cache() {
    let scratch = Scratch::new("keeper-cache");
    let mut plane = plane(scratch.path(), Vec::new());
    let (content, path) = (checksummed(8 << 20, 1), path_of(scratch.path(), GROUP_ONE, Slot(1)));
    plane.snapshot(1, &content);
    match quorate_runtime::io::page_cache::held_bytes(&fs::File::open(&path).unwrap()) {
        Some(held) => assert!(held < content.len() / 8, "{held} bytes are held"),
        None => println!("skipped: the temporary directory is in memory"),
    }
    assert!(fs::read(&path).unwrap() == content);
    plane.stop();
}

#[test]
fn a_snapshot_that_is_shipped_or_has_another_name_is_not_written_over() {
    let scratch = Scratch::new("keeper-wanted");
    let mut plane = plane(scratch.path(), Vec::new());
    let (shipped, linked, link) = (checksummed(5_000, 1), checksummed(5_000, 2), scratch.path().join("kept"));
    plane.snapshot(1, &shipped);
    plane.fetch(Some(1), 0, 1000).unwrap();
    plane.snapshot(2, &linked);
    fs::hard_link(path_of(scratch.path(), GROUP_ONE, Slot(2)), &link).unwrap();
    (3..6).for_each(|slot| plane.snapshot(slot, &checksummed(5_000, slot)));
    assert_eq!(plane.ship(Some(1)), (id(1), shipped));
    assert_eq!(fs::read(link).unwrap(), linked);
    plane.stop();
}

#[test]
fn a_leaders_snapshot_is_staged_verified_and_loaded() {
    let scratch = Scratch::new("keeper-install");
    let mut plane = plane(scratch.path(), Vec::new());
    let content = checksummed(600_000, 4);
    plane.chunk(30, &content, 0, 50_000);
    plane.chunk(30, &content, 50_000, 50_000);
    // A first chunk restarts the transfer, and duplicate chunks are ignored.
    plane.chunk(30, &content, 0, 20_000);
    for offset in (20_000..content.len()).step_by(40_000) {
        plane.chunk(30, &content, offset, 40_000);
        plane.chunk(30, &content, offset, 40_000);
    }
    assert_eq!(plane.loaded(), (id(30), content.clone()));
    assert_eq!(
        plane.kept(),
        Kept::Installed { id: id(30), bytes: content.len() as u64, meta: SnapshotMeta::default() }
    );
    assert_eq!(names(scratch.path()), ["snapshot-1-30.qs"]);
    assert_eq!(plane.ship(Some(30)), (id(30), content.clone()));
    // A leader that sends it again has missed the acknowledgement, so the store gets it once more.
    plane.chunk(30, &content, 0, 20_000);
    assert_eq!(plane.loaded(), (id(30), content.clone()));
    assert_eq!(
        plane.kept(),
        Kept::Installed { id: id(30), bytes: content.len() as u64, meta: SnapshotMeta::default() }
    );
    plane.stop();
}

#[test]
fn lost_chunks_are_requested_again() {
    let scratch = Scratch::new("keeper-lost");
    let mut plane = plane(scratch.path(), Vec::new());
    let content = checksummed(300_000, 4);
    plane.chunk(30, &content, 50_000, 50_000);
    assert_eq!(plane.rewound(30, 0), None);
    plane.chunk(30, &content, 0, 50_000);
    // All chunks after a gap cause only one resend request.
    (2..6).for_each(|chunk| plane.chunk(30, &content, chunk * 50_000, 50_000));
    assert_eq!(plane.rewound(30, 50_000), None);
    for offset in (50_000..content.len()).step_by(50_000) {
        plane.chunk(30, &content, offset, 50_000);
    }
    assert_eq!(plane.loaded(), (id(30), content.clone()));
    let mut kept = plane.kept();
    while kept == (Kept::Rewound { id: id(30), next: 50_000 }) {
        // The chunks took longer than the pause between two resend requests.
        kept = plane.kept();
    }
    assert_eq!(
        kept,
        Kept::Installed { id: id(30), bytes: content.len() as u64, meta: SnapshotMeta::default() }
    );

    // If the last chunks are lost, no later chunk reveals the gap.
    plane.chunk(40, &content, 0, 50_000);
    let asked = loop {
        plane.bell.ring();
        match plane.kept.pop() {
            Some(kept) => break kept,
            None => drop(plane.wakeups.recv_timeout(Duration::from_millis(20))),
        }
    };
    assert_eq!(asked, Kept::Rewound { id: id(40), next: 50_000 });
    plane.stop();
}

#[test]
fn a_damaged_snapshot_is_refused_and_a_sound_one_taken_after_it() {
    let scratch = Scratch::new("keeper-damage");
    let mut plane = plane(scratch.path(), Vec::new());
    let content = checksummed(300_000, 5);
    for at in [0, 150_000, content.len() - 1] {
        let mut damaged = content.clone();
        damaged[at] ^= 1;
        plane.chunks(40, &damaged);
        assert_eq!(plane.rewound(40, 0).unwrap(), "the seal is broken");
    }
    assert!(plane.load.is_empty(), "nothing of a damaged snapshot reaches the store");
    assert!(names(scratch.path()).is_empty());
    plane.chunk(41, &content[..20], 0, 20);
    assert_eq!(plane.rewound(41, 0).unwrap(), "too short");
    plane.chunks(40, &content);
    assert_eq!(plane.loaded(), (id(40), content));
    assert!(matches!(plane.kept(), Kept::Installed { .. }));
    plane.stop();
}

#[test]
fn more_bytes_than_announced_or_allowed_are_refused() {
    let scratch = Scratch::new("keeper-size");
    let mut plane = plane(scratch.path(), Vec::new());
    let body = Body::new(Bytes::from(vec![7; 100]));
    plane.replica(Keep::PeerChunk { id: id(3), offset: 0, total: 50, body: body.clone() });
    assert_eq!(plane.rewound(3, 0).unwrap(), "received 100 of the snapshot's 50 bytes");
    plane.replica(Keep::PeerChunk { id: id(3), offset: 0, total: u64::MAX, body });
    let why = plane.rewound(3, 0).unwrap();
    assert!(why.starts_with("the leader's snapshot has 18446744073709551615 bytes"), "{why}");
    assert!(names(scratch.path()).is_empty());
    plane.stop();
}

/// A *proof* is the evidence that a node is Byzantine.
#[test]
fn a_proof_is_durable_and_shown() {
    let scratch = Scratch::new("keeper-proof");
    let mut plane = plane(scratch.path(), Vec::new());
    let proof = Body::new(Bytes::from_static(b"signed words"));
    plane.replica(Keep::Proof { accused: NodeId(3), kind: "two-proposals", proof: proof.clone() });
    // Once a later request is answered, the proof has been stored.
    plane.replica(Keep::Fetch { job: JobId(1), group: GROUP_ONE, slot: None, offset: 0, bytes: 1 });
    assert!(matches!(plane.kept(), Kept::Fetched { .. }));
    let fault = ProvenFault { node: 3, kind: "two-proposals".into() };
    assert_eq!(plane.status.proofs(), [(fault.clone(), proof.bytes().clone())]);
    assert_eq!(plane.status.facts().convicted, [fault]);
    let path = scratch.path().join("node-3-two-proposals.proof");
    assert_eq!(proofs::survey(scratch.path()).unwrap(), [(path, proof.bytes().clone())]);
    assert_eq!(names(scratch.path()), ["node-3-two-proposals.proof"], "nothing unfinished is left");
    plane.stop();
}

#[test]
fn the_previous_snapshot_is_kept_for_peers_that_cannot_use_the_newest() {
    let scratch = Scratch::new("keeper-previous");
    let mut plane = plane_that(scratch.path(), Vec::new(), true);
    let contents = [5, 6, 7].map(|seed| checksummed(100_000, seed));
    for (slot, content) in [10, 20, 30].into_iter().zip(&contents) {
        plane.snapshot(slot, content);
    }
    assert_eq!(plane.ship(None), (id(30), contents[2].clone()));
    assert_eq!(plane.ship(Some(20)), (id(20), contents[1].clone()));
    assert_eq!(plane.fetch(Some(10), 0, 1), None);
    let kept = ["snapshot-1-20.qs", "snapshot-1-30.qs", SPARE];
    assert_eq!(names(scratch.path()), kept, "whoever starts again has both");
    plane.stop();
    let found = [20, 30].map(|slot| (id(slot), path_of(scratch.path(), GROUP_ONE, Slot(slot))));
    let mut plane = plane_that(scratch.path(), found.to_vec(), true);
    assert_eq!(plane.ship(Some(20)), (id(20), contents[1].clone()));
    assert_eq!(plane.ship(None), (id(30), contents[2].clone()));
    plane.snapshot(40, &contents[0]);
    assert_eq!(plane.ship(Some(30)), (id(30), contents[2].clone()));
    assert_eq!(names(scratch.path()), ["snapshot-1-30.qs", "snapshot-1-40.qs"]);
    plane.stop();
}

#[test]
fn two_consecutive_snapshots_from_leaders_are_both_loaded() {
    let scratch = Scratch::new("keeper-two");
    let mut plane = plane(scratch.path(), Vec::new());
    let (first, second) = (checksummed(400_000, 21), checksummed(500_000, 22));
    // The second is staged while the first waits for the store to take it.
    plane.chunks(50, &first);
    plane.chunks(60, &second);
    assert_eq!(plane.loaded(), (id(50), first.clone()));
    assert_eq!(
        plane.kept(),
        Kept::Installed { id: id(50), bytes: first.len() as u64, meta: SnapshotMeta::default() }
    );
    assert_eq!(plane.loaded(), (id(60), second.clone()));
    assert_eq!(
        plane.kept(),
        Kept::Installed { id: id(60), bytes: second.len() as u64, meta: SnapshotMeta::default() }
    );
    assert_eq!(names(scratch.path()), ["snapshot-1-60.qs", SPARE]);
    plane.stop();
}

#[test]
fn a_full_disk_costs_one_snapshot_and_not_the_node() {
    let scratch = Scratch::new("keeper-full");
    let mut plane = plane(scratch.path(), Vec::new());
    // Writes to this path go to a device that is always full.
    std::os::unix::fs::symlink("/dev/full", scratch.path().join("snapshot-1-8.qs.own.tmp")).unwrap();
    let content = checksummed(900_000, 6);
    plane.own(8, &content);
    let why = plane.wait_for_error();
    assert!(why.contains("No space left"), "{why}");
    plane.snapshot(9, &content);
    assert_eq!(names(scratch.path()), ["snapshot-1-9.qs"]);
    assert_eq!(plane.status.facts().snapshot.error, None);
    plane.stop();
}

#[test]
fn a_directory_that_is_gone_costs_snapshots_and_not_the_node() {
    let scratch = Scratch::new("keeper-gone");
    let inner = scratch.path().join("inner");
    fs::create_dir(&inner).unwrap();
    let mut plane = plane(&inner, Vec::new());
    let content = checksummed(1000, 7);
    fs::remove_dir(&inner).unwrap();
    plane.own(8, &content);
    // There are two queues, so the store's snapshot could otherwise be processed after the chunks, when the
    // directory exists again.
    assert!(plane.wait_for_error().contains("No such file"));
    plane.chunks(9, &content);
    let why = plane.rewound(9, 0).unwrap();
    assert!(why.contains("No such file"), "{why}");
    fs::create_dir(&inner).unwrap();
    plane.snapshot(10, &content);
    plane.stop();
}

#[test]
fn a_restart_uses_the_newest_complete_snapshot() {
    let scratch = Scratch::new("keeper-restart");
    let content = checksummed(123_456, 8);
    let mut first = plane(scratch.path(), Vec::new());
    first.snapshot(50, &content);
    first.store(Keep::Begin(id(60)));
    first.store(Keep::Chunk(Bytes::from(vec![1; 300_000])));
    while names(scratch.path()).len() < 2 {
        std::thread::yield_now();
    }
    first.stop();
    assert_eq!(names(scratch.path()), ["snapshot-1-50.qs", "snapshot-1-60.qs.own.tmp"]);

    let found = survey(scratch.path(), GROUP_ONE).unwrap();
    assert_eq!((found.len(), found[0].slot), (1, Slot(50)));
    assert_eq!(snapshot_files::sweep(scratch.path(), GROUP_ONE, Some(Slot(50))).unwrap(), 1);
    let mut second = plane(scratch.path(), vec![(id(50), found[0].path.clone())]);
    assert_eq!(second.ship(None), (id(50), content.clone()));
    second.snapshot(61, &content);
    assert_eq!(names(scratch.path()), ["snapshot-1-61.qs"]);
    second.stop();
}

/// Truncates a snapshot's file while the manager has it open.
fn cut(directory: &Path, slot: u64) {
    let path = path_of(directory, GROUP_ONE, Slot(slot));
    fs::OpenOptions::new().write(true).open(path).unwrap().set_len(100).unwrap();
}

#[test]
fn a_leader_that_cannot_read_its_snapshot_has_its_store_make_another() {
    let scratch = Scratch::new("keeper-unreadable");
    let mut plane = plane(scratch.path(), Vec::new());
    let content = checksummed(200_000, 31);
    plane.snapshot(10, &content);
    cut(scratch.path(), 10);
    assert_eq!(plane.fetch(None, 0, 70_000), None);
    assert_eq!(plane.load.pop(), Some(Load::Wanted));
    // On a second request there is no snapshot, and the store is not asked again.
    assert_eq!(plane.fetch(None, 0, 70_000), None);
    assert_eq!(plane.load.pop(), None);
    // The new snapshot may have the same slot, if nothing was written since.
    plane.snapshot(10, &content);
    assert_eq!(plane.ship(None), (id(10), content.clone()));
    cut(scratch.path(), 10);
    assert_eq!(plane.fetch(None, 0, 70_000), None);
    plane.snapshot(11, &content);
    assert_eq!(names(scratch.path()), ["snapshot-1-11.qs"], "the one that could not be read is gone");
    plane.stop();
}

#[test]
fn a_follower_that_cannot_read_what_it_has_stored_takes_it_again() {
    let scratch = Scratch::new("keeper-again");
    let mut plane = plane(scratch.path(), Vec::new());
    let content = checksummed(200_000, 32);
    plane.snapshot(10, &content);
    cut(scratch.path(), 10);
    // The store has not loaded the snapshot, so the leader sends it again. The stored copy is tried first,
    // and fails.
    plane.chunk(10, &content, 0, 50_000);
    let why = plane.rewound(10, 0).unwrap();
    assert!(why.contains("the file ends at 100"), "{why}");
    while plane.load.pop().is_some() {}
    plane.chunks(10, &content);
    assert_eq!(plane.loaded(), (id(10), content.clone()));
    assert!(matches!(plane.kept(), Kept::Installed { .. }));
    assert_eq!(fs::read(path_of(scratch.path(), GROUP_ONE, Slot(10))).unwrap(), content);
    plane.stop();
}
