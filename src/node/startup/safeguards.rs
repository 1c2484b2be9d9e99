//! The files that guard a data directory against going back in time, and the thread that keeps them up to
//! date.
//!
//! A *rollback* is the replacement of a data directory by an older copy. An *incarnation* numbers one run of
//! a node's process. The *superblock* is the file that identifies the directory.
//!
//! - `peers` holds the last incarnation and log position seen of each peer (`net::continuity`). It is not
//!   synced: an old or torn copy only holds less evidence. Each shard has its own log positions, so shard N
//!   has `peers-N`.
//! - `rolled-back` holds the reason for which this node stopped after a rollback. The node does not start
//!   while it exists.
//! - `members` holds the cluster's nodes (`members::stored`).
//! - `ballast` holds a part of the disk's reserve, the space that client writes may not use (`groups::disk`).
//! - The superblock records the feature level, so that a release that lacks the level refuses the directory.

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use quorate_core::base::level::Levels;
use quorate_core::base::{Digest, NodeId, incarnation};
use quorate_core::limits::is_client;
use quorate_core::wire::hop::PeerCounters;
use quorate_replica::error::{CoreError, MORE_PROCESSES, RunError, machine};
use quorate_replica::events::{Event, EventSink};
use quorate_replica::groups::{Directory, membership};
use quorate_replica::identity::members;
use quorate_replica::sync::env;
use quorate_runtime::log::LogError;
use quorate_runtime::log::superblock::Superblock;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

const PEERS: &str = "peers";
const ROLLED_BACK: &str = "rolled-back";
/// How often the files are brought up to date.
const PERIOD: Duration = Duration::from_millis(250);
/// How often the disk is checked in one period, while writes could use up its reserve within a period.
const CHECKS_NEAR_RESERVE: u32 = 25;
/// `peers` is a digest followed by one row for each node position (1 to 63). A row holds the incarnation, log
/// position and generation of the node's `PeerCounters`, little endian.
const ROW_BYTES: usize = 24;
const ROWS: usize = 64;

type Peers = BTreeMap<NodeId, PeerCounters>;

/// Fails if the node has stopped before because its directory was rolled back.
pub fn check_not_rolled_back(data: &Path) -> Result<(), RunError> {
    let path = data.join(ROLLED_BACK);
    let mut why = String::new();
    match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(RunError::Unreadable { path, error }),
        Ok(file) => {
            // The file counts even if a crash has left it without its text.
            let _ = file.take(4096).read_to_string(&mut why);
            let why = Some(why.trim().to_string()).filter(|why| incarnation::is_refusal(why));
            Err(RunError::RolledBack {
                path,
                why: why.unwrap_or_else(|| incarnation::refusal("a peer has shown it")),
            })
        }
    }
}

/// If the node has stopped because of a rollback, writes the file `rolled-back`, so that later starts are
/// refused too.
pub fn record_refusal(data: &Path, error: &RunError) -> io::Result<()> {
    let why = match error {
        RunError::Core(CoreError::Failed { why, .. }) if incarnation::is_refusal(why) => why.clone(),
        RunError::Log(LogError::Generation { .. }) => {
            incarnation::refusal("its superblock is older than its log")
        }
        _ => return Ok(()),
    };
    let mut file = File::create(data.join(ROLLED_BACK))?;
    quorate_runtime::fs::sync_directory(data)?;
    writeln!(file, "{why}")?;
    file.sync_all()?;
    // Even if the operator accepts the loss, the groups ignore batches from incarnations below the lost one.
    // So skip past that incarnation.
    incarnation::lost_start(&why).map_or(Ok(()), |lost| Superblock::skip_past(data, lost))
}

/// Monitors the disk's reserve for one period. Returns false if the node stops.
fn watch_disk(directory: &Directory, stopped: &Receiver<()>) -> bool {
    let storage = directory.storage();
    let looks = if storage.disk.is_nearly_short() { CHECKS_NEAR_RESERVE } else { 1 };
    (0..looks).all(|_| {
        let groups = directory.latest();
        let replicas = groups.all.values().filter(|group| group.is_member);
        // The next check tries again.
        let _ = storage.review_disk(directory.config(), replicas.map(|group| &group.usage));
        stopped.recv_timeout(PERIOD / looks) == Err(RecvTimeoutError::Timeout)
    })
}

/// The thread that writes `peers` and the feature level.
pub(crate) struct Safeguards {
    stop: Sender<()>,
    thread: JoinHandle<()>,
    /// Gets a value once this node was removed from the cluster. The node then shuts down gracefully.
    pub removed: Receiver<()>,
}

impl Safeguards {
    /// Restores what each shard recorded about its peers before this start, and starts the thread. Call it
    /// before any link is made.
    pub fn start(
        directory: &Directory,
        superblock: Superblock,
        (shards, levels): (Vec<Peers>, Levels),
        events: EventSink,
    ) -> Result<Safeguards, RunError> {
        if let Some(Err(what)) = members::stored::read(&directory.config().node.dir)
            .map(|now| members::check_addresses(directory.config(), &now))
        {
            events.emit(Event::Warning { what });
        }
        let (mut files, removed) = Files::restore(directory, superblock, shards, levels)?;
        let ((stop, stopped), directory) = (bounded(0), directory.clone());
        let body = move || {
            let (mut is_running, mut has_failed, mut outage) = (true, false, None);
            while is_running {
                is_running = watch_disk(&directory, &stopped);
                let error = files.update().err();
                if let Some(error) = error.as_ref().filter(|_| !has_failed) {
                    let what = format!(
                        "cannot record the feature level, the members and the peers' positions in {}: {error}; the node keeps trying",
                        files.data.display()
                    );
                    events.emit(Event::Warning { what });
                }
                has_failed = error.is_some();
                report_outage(&mut outage, &events);
            }
        };
        let thread = std::thread::Builder::new().name("safeguards".into()).stack_size(128 * 1024).spawn(body);
        Ok(Safeguards {
            stop,
            removed,
            thread: thread
                .map_err(machine("cannot start the thread that records the feature level", MORE_PROCESSES))?,
        })
    }

    /// Updates the files a last time.
    pub fn stop(self) {
        drop(self.stop);
        // A panic has ended the process already.
        let _ = self.thread.join();
    }
}

/// For the simulator: returns the thread's work as a task, and the channel that signals a removal. The
/// simulator keeps `peers` and the superblock itself.
pub(super) fn simulated(
    directory: &Directory,
    mut superblock: Superblock,
    levels: Levels,
) -> Result<(impl Future<Output = ()> + use<>, Receiver<()>), RunError> {
    superblock.level = u64::MAX;
    let (mut files, removed) = Files::restore(directory, superblock, Vec::new(), levels)?;
    let task = async move {
        loop {
            env::sleep(PERIOD).await;
            // The next period tries again.
            let _ = files.update();
        }
    };
    Ok((task, removed))
}

/// Logs that the data plane waits for an HSM, and that it has stopped waiting.
fn report_outage(reported: &mut Option<String>, events: &EventSink) {
    let outage = quorate_runtime::io::pkcs11::outage();
    if outage != *reported {
        let what = match &outage {
            Some(why) => format!("{why}; the node waits until the HSM works"),
            None => "the HSM works again".into(),
        };
        events.emit(Event::Warning { what });
        *reported = outage;
    }
}

struct Files {
    data: PathBuf,
    superblock: Superblock,
    shards: Vec<PeersFile>,
    levels: Levels,
    members: MembersFile,
}

struct MembersFile {
    directory: Directory,
    /// The epoch in the file.
    epoch: u64,
    removal: Sender<()>,
}

struct PeersFile {
    path: PathBuf,
    peers: Peers,
    /// The rows that the file holds.
    written: Vec<u8>,
}

impl Files {
    fn restore(
        directory: &Directory,
        superblock: Superblock,
        shards: Vec<Peers>,
        levels: Levels,
    ) -> Result<(Files, Receiver<()>), RunError> {
        membership::restore(directory)?;
        let (data, (removal, removed)) = (&directory.config().node.dir, bounded(1));
        let file = |(shard, peers)| {
            let path = data.join(if shard == 0 { PEERS.into() } else { format!("{PEERS}-{shard}") });
            restore(&path, &peers);
            PeersFile { path, peers, written: Vec::new() }
        };
        let shards = shards.into_iter().enumerate().map(file).collect();
        let members = MembersFile { directory: directory.clone(), epoch: directory.stored_epoch(), removal };
        let files = Files { data: data.to_path_buf(), superblock, shards, levels, members };
        Ok((files, removed))
    }

    /// Writes what has changed: the members, the feature level in the superblock, and each shard's `peers`.
    fn update(&mut self) -> io::Result<()> {
        self.members.update()?;
        let level = self.levels.in_force.get().max(self.levels.wanted.get());
        if self.superblock.level < level {
            self.superblock.raise_level(&self.data, level)?;
            self.levels.stored.set(level);
        }
        self.shards.iter_mut().try_for_each(PeersFile::update)
    }
}

impl MembersFile {
    /// Stores the membership if its epoch is newer than the file's, and signals this node's removal.
    fn update(&mut self) -> io::Result<()> {
        let (config, current) = (self.directory.config(), self.directory.membership().latest());
        let membership = self.directory.unlogged().removal.get().unwrap_or(&current.membership);
        let (has_learners, is_removed) =
            (members::has_learners(config), members::has_removed(config, membership));
        if membership.epoch <= self.epoch {
            return Ok(());
        }
        // Once the file records its removal, the node cannot start again. So it first hands the writes that
        // only it holds to the other members.
        if is_removed && self.directory.has_local_writes() && self.directory.unlogged().is_refused.get() == 0
        {
            return Ok(());
        }
        let written = members::stored::write(&config.node.dir, membership);
        // Without learners the removed node keeps running, because native clients may know no other node that
        // can show them the new members.
        if is_removed && has_learners {
            // If the channel is full, the removal was signalled already.
            let _ = self.removal.try_send(());
        }
        written.map(|()| self.epoch = membership.epoch)
    }
}

impl PeersFile {
    fn update(&mut self) -> io::Result<()> {
        let rows = rows(&self.peers);
        if rows != self.written {
            // In place: replacing the file would make some file systems flush it, which delays the log's writes.
            let mut file = OpenOptions::new().write(true).create(true).truncate(false).open(&self.path)?;
            file.write_all(&[&Digest::of(&rows).0[..], &rows].concat())?;
            self.written = rows;
        }
        Ok(())
    }
}

/// The peers that are not native clients, each with the byte offset of its row.
fn members(peers: &Peers) -> impl Iterator<Item = (usize, &PeerCounters)> {
    peers.iter().filter(|(id, _)| !is_client(**id)).map(|(id, peer)| (usize::from(id.0) * ROW_BYTES, peer))
}

fn rows(peers: &Peers) -> Vec<u8> {
    let mut rows = vec![0; ROWS * ROW_BYTES];
    for (at, peer) in members(peers) {
        // Read the generation first, so that the incarnation and the position are never from an earlier
        // generation.
        let generation = peer.generation.get();
        let (incarnation, position) = peer.seen();
        rows[at..at + ROW_BYTES]
            .copy_from_slice([incarnation, position, generation].map(u64::to_le_bytes).as_flattened());
    }
    rows
}

/// Loads the peers' counters from the file. A missing or torn file is ignored.
fn restore(path: &Path, peers: &Peers) {
    let (mut digest, mut rows) = ([0; 32], [0; ROWS * ROW_BYTES]);
    let read = File::open(path)
        .and_then(|mut file| file.read_exact(&mut digest).and_then(|()| file.read_exact(&mut rows)));
    if read.is_err() || Digest::of(&rows).0 != digest {
        return;
    }
    let number = |at: usize| u64::from_le_bytes(rows[at..at + 8].try_into().expect("eight bytes"));
    for (at, peer) in members(peers) {
        peer.incarnation.set(number(at));
        peer.position.set(number(at + 8));
        peer.generation.set(number(at + 16));
    }
}
