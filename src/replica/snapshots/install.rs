//! Receives a leader's snapshot: *stages* it (writes it chunk by chunk to a temporary file), verifies it from
//! disk, gives it its final name, and loads it into the store.
//!
//! The replica acknowledges a chunk when it hands it over, so a chunk that does not reach the disk is
//! requested again (`Kept::Rewound`). So is a whole snapshot that fails verification.

use super::source::Volume;
use super::writer::Writer;
use super::{Check, Core, FULL_PAUSE};
use crate::events::Event;
use crate::sync::env;
use glommio::sync::Semaphore;
use quorate_core::base::{Body, GroupId, SortedMap};
use quorate_core::wire::hop::{Kept, Load, SnapshotId, SnapshotMeta};
use quorate_store::snapshot::inspect::Inspection;
use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The size of the chunks that are read, verified and passed to the store.
pub(super) const CHUNK_BYTES: usize = 256 * 1024;
/// The most chunks in flight to the store, regardless of its ring's capacity, to bound memory.
const CHUNKS_AHEAD_MAX: usize = 8;
/// Many chunks arrive after a lost one, so the resend request is repeated at most once in this time.
const ASK_PAUSE: Duration = Duration::from_millis(200);
/// A transfer that makes no progress for this long is requested again, because its last chunks may have been
/// lost.
const STALL: Duration = Duration::from_secs(1);
/// A transfer that makes no progress for this long is abandoned and its file deleted, because its leader is
/// gone.
const GIVE_UP: Duration = Duration::from_secs(120);
/// The most complete snapshots of one group that are waiting for verification, or are being verified and
/// loaded.
const INSTALLS_MAX: usize = 2;
/// The most groups whose snapshot is verified or loaded at one time. Each has two states in memory meanwhile.
const INSTALLING_GROUPS_MAX: usize = 4;

/// A group's complete snapshots, and the semaphore that lets one of them proceed at a time.
type Pending = (Vec<SnapshotId>, Rc<Semaphore>);

/// The received snapshots that are complete and not yet with the store, and the requests to send one again.
pub(super) struct Installs {
    pending: RefCell<SortedMap<GroupId, Pending>>,
    /// One permit for each group that may verify or load a snapshot at a time.
    turns: Semaphore,
    /// Snapshots that have failed and will be requested again in a moment.
    retrying: RefCell<SortedMap<GroupId, SnapshotId>>,
    /// Each group's last resend request: the snapshot, the offset and the time.
    asked: RefCell<SortedMap<GroupId, (SnapshotId, u64, Instant)>>,
}

impl Installs {
    pub fn new() -> Installs {
        let turns = Semaphore::new(INSTALLING_GROUPS_MAX as u64);
        Installs {
            pending: RefCell::default(),
            turns,
            retrying: RefCell::default(),
            asked: RefCell::default(),
        }
    }
    pub fn contains(&self, id: SnapshotId) -> bool {
        self.pending.borrow().get(&id.group).is_some_and(|(ids, _)| ids.contains(&id))
    }
    /// Whether a newer snapshot of the group waits behind this one, as after a change of the leader.
    pub fn is_superseded(&self, id: SnapshotId) -> bool {
        self.pending.borrow().get(&id.group).is_some_and(|(ids, _)| ids.iter().any(|it| id.slot < it.slot))
    }
    pub fn forget(&self, group: GroupId) {
        self.asked.borrow_mut().remove(&group);
    }
    fn count(&self, group: GroupId) -> usize {
        self.pending.borrow().get(&group).map_or(0, |(ids, _)| ids.len())
    }
    fn is_retrying(&self, id: SnapshotId) -> bool {
        self.retrying.borrow().get(&id.group) == Some(&id)
    }
    /// Adds a complete snapshot, and returns its group's semaphore.
    fn add(&self, id: SnapshotId) -> Rc<Semaphore> {
        let mut pending = self.pending.borrow_mut();
        let (ids, turn) = pending.entry(id.group).or_insert_with(|| (Vec::new(), Rc::new(Semaphore::new(1))));
        ids.push(id);
        turn.clone()
    }
    fn remove(&self, id: SnapshotId) {
        let mut pending = self.pending.borrow_mut();
        let Some((ids, _)) = pending.get_mut(&id.group) else { return };
        ids.retain(|other| *other != id);
        if ids.is_empty() {
            pending.remove(&id.group);
        }
    }
}

/// A partly received snapshot from a leader.
pub(super) struct Staged {
    pub writer: Writer,
    /// When the last chunk arrived.
    last_chunk_at: Instant,
}

impl Core {
    /// Processes a chunk. The first chunk starts a new file, and each later one must continue the previous
    /// one.
    pub(super) async fn stage_chunk(
        self: &Rc<Self>,
        id: SnapshotId,
        offset: u64,
        total: u64,
        body: &Body,
        staged: &mut Option<Staged>,
    ) {
        if self.installs.contains(id) || self.installs.is_retrying(id) {
            return;
        }
        if id.slot <= self.newest_slot(id.group) {
            return self.load_again(id);
        }
        if offset == 0 && !self.stage(id, total, staged).await {
            return self.retry_later(id);
        }
        let Some(found) = staged.as_mut().filter(|staged| staged.writer.id == id) else {
            return self.ask_again(id, 0).await;
        };
        let next = found.writer.len();
        if next != offset {
            return if next < offset {
                self.ask_again(id, next).await
            };
        }
        self.counts.of(id.group, |tally| tally.taken_bytes += body.len() as u64);
        found.last_chunk_at = env::now();
        let outcome = self.append(&mut found.writer, total, body).await;
        if outcome == Ok(false) {
            return;
        }
        let Some(Staged { writer, .. }) = staged.take() else { return };
        match outcome {
            Ok(_) if self.installs.count(id.group) < INSTALLS_MAX => self.spawn_install(writer, true).await,
            Ok(_) => {
                writer.discard().await;
                self.retry_later(id);
            }
            Err(why) => {
                writer.discard().await;
                self.failed(id, &why);
                self.retry_later(id);
            }
        }
    }

    /// Appends a chunk. Returns true if the snapshot is complete.
    async fn append(&self, writer: &mut Writer, total: u64, body: &Body) -> Result<bool, String> {
        let len = writer.len() + body.len() as u64;
        if total < len {
            return Err(format!("received {len} of the snapshot's {total} bytes"));
        }
        writer.append(body.bytes(), &self.write_pace).await.map_err(|error| error.to_string())?;
        Ok(len == total)
    }

    /// Requests a stalled transfer again, or eventually abandons it.
    pub(super) async fn tend(&self, staged: &mut Option<Staged>) {
        let Some(found) = staged else { return };
        let (id, next, idle_for) = (found.writer.id, found.writer.len(), env::since(found.last_chunk_at));
        if GIVE_UP <= idle_for {
            if let Some(given_up) = staged.take() {
                given_up.writer.discard().await;
            }
        } else if STALL <= idle_for {
            self.ask_again(id, next).await;
        }
    }

    /// Requests the bytes from offset `next` on, unless the same request was just sent.
    pub(super) async fn ask_again(&self, id: SnapshotId, next: u64) {
        let (now, asked) = (env::now(), self.installs.asked.borrow().get(&id.group).copied());
        let is_repeat = |(asked_id, from, at): (SnapshotId, u64, Instant)| {
            (asked_id, from) == (id, next) && now.duration_since(at) < ASK_PAUSE
        };
        if !asked.is_some_and(is_repeat) {
            self.installs.asked.borrow_mut().insert(id.group, (id, next, now));
            self.tell(Kept::Rewound { id, next }).await;
        }
    }

    /// Requests the whole snapshot again after a pause, and ignores its chunks meanwhile, because an
    /// immediate retry would fail again.
    fn retry_later(self: &Rc<Self>, id: SnapshotId) {
        self.installs.retrying.borrow_mut().insert(id.group, id);
        let core = self.clone();
        env::detach(async move {
            env::sleep(core.retry_pause).await;
            if core.installs.is_retrying(id) {
                core.installs.retrying.borrow_mut().remove(&id.group);
            }
            core.tell(Kept::Rewound { id, next: 0 }).await;
        });
    }

    /// Loads the newest snapshot into the store again. The leader is sending a snapshot that is already
    /// durable here, so the earlier load must have failed. If the local snapshot is still unreadable, it is
    /// forgotten, so that the leader's replaces it.
    pub(super) fn load_again(self: &Rc<Self>, sent: SnapshotId) {
        let newest =
            self.snapshot_sets.borrow_mut().get_mut(&sent.group).and_then(|set| set.ask(None, env::now()));
        let Some(volume) = newest.filter(|_| self.installs.count(sent.group) == 0) else { return };
        self.spawn(sent, move |core| async move {
            let brought = core.load_and_report(&volume).await;
            brought.inspect_err(|error| _ = core.lose(volume.id, error)).map_err(|error| error.to_string())
        });
    }

    /// Starts a task that installs a completely received snapshot. With `needs_check`, the file is verified
    /// first.
    pub(super) async fn spawn_install(self: &Rc<Self>, mut writer: Writer, needs_check: bool) {
        // Any number of groups may wait for their turn, so they do it with their file closed.
        let must_wait = INSTALLING_GROUPS_MAX <= self.installs.pending.borrow().len();
        if must_wait && let Err(error) = writer.park(&self.write_pace).await {
            self.failed(writer.id, &error.to_string());
            self.retry_later(writer.id);
            return writer.discard().await;
        }
        self.spawn(writer.id, move |core| async move { core.install(writer, needs_check).await });
    }

    /// Runs verification and loading in a separate task, so that chunks for followers are served meanwhile.
    /// Runs one at a time per group.
    fn spawn<F>(self: &Rc<Self>, id: SnapshotId, work: impl FnOnce(Rc<Core>) -> F + 'static)
    where
        F: Future<Output = Result<(), String>> + 'static,
    {
        let group_turn = self.installs.add(id);
        let core = self.clone();
        env::detach(async move {
            let turn = (group_turn.acquire_permit(1).await, core.installs.turns.acquire_permit(1).await);
            let outcome = Box::pin(work(core.clone())).await;
            drop(turn);
            core.installs.remove(id);
            // Reported last, so that the manager is ready for the next attempt by then.
            if let Err(why) = outcome {
                core.failed(id, &why);
                core.retry_later(id);
            }
        });
    }

    /// Runs `work` while no other snapshot of the group is being loaded into the store.
    pub(super) async fn exclusively<T>(&self, id: SnapshotId, work: impl Future<Output = T>) -> T {
        let group_turn = self.installs.add(id);
        let turn = (group_turn.acquire_permit(1).await, self.installs.turns.acquire_permit(1).await);
        let outcome = work.await;
        drop(turn);
        self.installs.remove(id);
        outcome
    }

    /// Begins to stage a snapshot, replacing any that was being staged. Returns false if it is too large or
    /// its file cannot be created.
    async fn stage(&self, id: SnapshotId, total: u64, staged: &mut Option<Staged>) -> bool {
        if let Some(before) = staged.take() {
            before.writer.discard().await;
        }
        let max = self.options.received_bytes_max;
        if max < total {
            self.failed(id, &format!("the leader's snapshot has {total} bytes, but the limit is {max}"));
            return false;
        }
        match Writer::create(&self.options.directory, id, "received", Some(total)).await {
            Ok(writer) => *staged = Some(Staged { writer, last_chunk_at: env::now() }),
            Err(error) => self.failed(id, &error.to_string()),
        }
        staged.is_some()
    }

    /// Makes a complete snapshot durable and loads it into the store. Verifies it first, unless it was
    /// verified range by range.
    async fn install(&self, mut writer: Writer, needs_check: bool) -> Result<(), String> {
        let outcome = match writer.complete(&self.write_pace).await {
            Ok(()) if needs_check => self.check(&mut writer).await,
            Ok(()) => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        let outcome = if outcome.is_ok() { self.pull_values(&mut writer).await } else { outcome };
        if outcome.is_err() {
            writer.discard().await;
            return outcome;
        }
        // `None` if a local snapshot has become durable meanwhile, in which case the store already has that
        // state.
        match self.publish(writer).await.map_err(|error| error.to_string())? {
            Some(volume) => self.load_and_report(&volume).await.map_err(|error| error.to_string()),
            None => Ok(()),
        }
    }

    /// Loads a durable snapshot into the store, and notifies the replica. On failure the store keeps its
    /// current state, because a load takes effect only at its end.
    async fn load_and_report(&self, volume: &Volume) -> std::io::Result<()> {
        let meta = self.load(Load::Begin(volume.id), volume).await?;
        let (id, bytes) = (volume.id, volume.bytes);
        self.counts.of(id.group, |tally| tally.installed += 1);
        self.succeeded(id.group, Event::SnapshotInstalled { slot: id.slot.0, bytes });
        self.tell(Kept::Installed { id, bytes, meta }).await;
        Ok(())
    }

    /// Verifies the snapshot by reading the whole file back, so that what is checked is what is on disk.
    pub async fn check(&self, writer: &mut Writer) -> Result<(), String> {
        let mut check: Box<dyn Check> = self.verify.begin(writer.id);
        let (mut offset, total) = (0, writer.len());
        while offset < total {
            let want = (total - offset).min(CHUNK_BYTES as u64) as usize;
            self.read_pace.spend(want).await;
            let bytes = writer.read(offset, want).await.map_err(|error| error.to_string())?;
            check.update(&bytes)?;
            offset += want as u64;
        }
        check.finish()?;
        // The checksums match, but only a comparison can show whether the sender's state was correct.
        self.record_copy(writer.id.group, writer.id.slot).await.map_err(|error| error.to_string())
    }

    /// Streams a snapshot to the store, after the message `begin`. Returns the metadata that the core needs.
    pub(super) async fn load(&self, begin: Load, volume: &Volume) -> io::Result<SnapshotMeta> {
        self.hand_over(volume.id.group, begin).await;
        // Only the part before the buckets is parsed here. The store validates the whole snapshot.
        let (mut offset, mut inspection, mut meta) = (0, Some(Inspection::of_any()), SnapshotMeta::default());
        while offset < volume.len().await? {
            self.read_pace.spend(CHUNK_BYTES).await;
            let bytes = volume.read_chunk(offset, CHUNK_BYTES).await?;
            if let Some(reading) = inspection.as_mut().filter(|inspection| inspection.header().is_none()) {
                let is_readable = reading.feed(&bytes).is_ok();
                meta = reading.snapshot_meta();
                inspection = inspection.filter(|_| is_readable);
            }
            offset += bytes.len() as u64;
            self.hand_over(volume.id.group, Load::Chunk(bytes)).await;
        }
        self.hand_over(volume.id.group, Load::End).await;
        Ok(meta)
    }

    /// Sends a message to the store, waiting until the ring has space.
    pub(super) async fn hand_over(&self, group: GroupId, load: Load) {
        let mut load = load;
        loop {
            match self.push(group, load) {
                Ok(()) => return self.wake_data_plane(),
                Err(back) => load = back,
            }
            // Even a failed push may have written the message that selects the group, so the store must be
            // woken to drain the ring.
            self.wake_data_plane();
            env::sleep(FULL_PAUSE).await;
        }
    }

    fn push(&self, group: GroupId, load: Load) -> Result<(), Load> {
        let mut ring = self.to_store.borrow_mut();
        if CHUNKS_AHEAD_MAX <= ring.capacity() - ring.space() {
            return Err(load);
        }
        let mut selection = self.loads_at.get();
        let pushed = selection.push(&mut ring, group, load);
        self.loads_at.set(selection);
        pushed
    }
}
