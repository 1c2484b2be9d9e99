//! A leader's snapshot on its way in: staged piece by piece, checked from the disk, named, then brought to the store.
//!
//! The replica acknowledges a piece when it hands it over, so a piece that does not come to the disk is asked for again
//! (`Kept::Rewound`), and so is a whole snapshot that fails its check.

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

/// What is read, checked and handed to the store at a time.
pub(super) const CHUNK_BYTES: usize = 256 * 1024;
/// Chunks on their way to the store, whatever its ring holds: they are memory.
const CHUNKS_AHEAD_MAX: usize = 8;
/// Pieces that follow a lost one come in a flood; they are answered once in this time.
const ASK_PAUSE: Duration = Duration::from_millis(200);
/// A snapshot that gets no further for so long is asked for again: its last pieces may have been the lost ones.
const STALL: Duration = Duration::from_secs(1);
/// And one that gets no further for so long is given up with its space; its leader is gone.
const GIVE_UP: Duration = Duration::from_secs(120);
/// The complete snapshots of one group that wait for their check, or are being checked and loaded.
const INSTALLS_MAX: usize = 2;
/// The groups whose snapshot is checked or loaded at one time. Each has two states in memory meanwhile.
const INSTALLING_GROUPS_MAX: usize = 4;

/// A group's complete snapshots, and the turn that one of them holds.
type Pending = (Vec<SnapshotId>, Rc<Semaphore>);

/// The received snapshots that are complete and not yet with the store, and the requests to send one again.
pub(super) struct Installs {
    pending: RefCell<SortedMap<GroupId, Pending>>,
    turns: Semaphore,
    /// Snapshots that have failed and will be requested again in a moment.
    retrying: RefCell<SortedMap<GroupId, SnapshotId>>,
    /// What each group requested again last, from which offset and when.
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
    /// Returns the turn of the snapshot's group.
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

/// A leader's snapshot as far as it has come.
pub(super) struct Staged {
    pub writer: Writer,
    /// When its last piece came.
    moved: Instant,
}

impl Core {
    /// Takes a piece. The first starts anew; others must join the previous one.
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
        found.moved = env::now();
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

    /// Appends a piece. True when the snapshot is whole.
    async fn append(&self, writer: &mut Writer, total: u64, body: &Body) -> Result<bool, String> {
        let len = writer.len() + body.len() as u64;
        if total < len {
            return Err(format!("received {len} of the snapshot's {total} bytes"));
        }
        writer.append(body.bytes(), &self.write_pace).await.map_err(|error| error.to_string())?;
        Ok(len == total)
    }

    /// Looks after a snapshot whose pieces have ceased to come.
    pub(super) async fn tend(&self, staged: &mut Option<Staged>) {
        let Some(found) = staged else { return };
        let (id, next, still) = (found.writer.id, found.writer.len(), env::since(found.moved));
        if GIVE_UP <= still {
            if let Some(given_up) = staged.take() {
                given_up.writer.discard().await;
            }
        } else if STALL <= still {
            self.ask_again(id, next).await;
        }
    }

    /// Asks for what follows `next`, unless that was asked a moment ago.
    pub(super) async fn ask_again(&self, id: SnapshotId, next: u64) {
        let (now, asked) = (env::now(), self.installs.asked.borrow().get(&id.group).copied());
        let is_echo = |(its, from, at): (SnapshotId, u64, Instant)| {
            (its, from) == (id, next) && now.duration_since(at) < ASK_PAUSE
        };
        if !asked.is_some_and(is_echo) {
            self.installs.asked.borrow_mut().insert(id.group, (id, next, now));
            self.tell(Kept::Rewound { id, next }).await;
        }
    }

    /// Asks for the whole snapshot after a pause, in which its pieces are let go by: what has failed would fail at once again.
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

    /// The leader sends what is durable here already, so the store has not come there: reading it must have failed. The newest is
    /// brought to the store again. If it still cannot be read it counts no more, so that the leader's takes its place.
    pub(super) fn load_again(self: &Rc<Self>, sent: SnapshotId) {
        let newest =
            self.snapshot_sets.borrow_mut().get_mut(&sent.group).and_then(|set| set.ask(None, env::now()));
        let Some(volume) = newest.filter(|_| self.installs.count(sent.group) == 0) else { return };
        self.spawn(sent, move |core| async move {
            let brought = core.bring(&volume).await;
            brought.inspect_err(|error| _ = core.lose(volume.id, error)).map_err(|error| error.to_string())
        });
    }

    pub(super) async fn spawn_install(self: &Rc<Self>, mut writer: Writer, is_to_be_checked: bool) {
        // Any number of groups may wait for their turn, so they do it with their file closed.
        let must_wait = INSTALLING_GROUPS_MAX <= self.installs.pending.borrow().len();
        if must_wait && let Err(error) = writer.park(&self.write_pace).await {
            self.failed(writer.id, &error.to_string());
            self.retry_later(writer.id);
            return writer.discard().await;
        }
        self.spawn(writer.id, move |core| async move { core.install(writer, is_to_be_checked).await });
    }

    /// Checking and loading take long; pieces for followers are served meanwhile. One at a time per group.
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
            // Told last: whoever hears of it finds the keeper ready for the next try.
            if let Err(why) = outcome {
                core.failed(id, &why);
                core.retry_later(id);
            }
        });
    }

    /// Runs `work` while no other snapshot of the group is brought to the store.
    pub(super) async fn exclusively<T>(&self, id: SnapshotId, work: impl Future<Output = T>) -> T {
        let group_turn = self.installs.add(id);
        let turn = (group_turn.acquire_permit(1).await, self.installs.turns.acquire_permit(1).await);
        let outcome = work.await;
        drop(turn);
        self.installs.remove(id);
        outcome
    }

    /// Begins to stage a snapshot, in place of whatever was being staged.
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
            Ok(writer) => *staged = Some(Staged { writer, moved: env::now() }),
            Err(error) => self.failed(id, &error.to_string()),
        }
        staged.is_some()
    }

    /// Makes a whole snapshot durable and brings it to the store; unless it has been checked range by range, it is checked as a whole.
    async fn install(&self, mut writer: Writer, is_to_be_checked: bool) -> Result<(), String> {
        let outcome = match writer.complete(&self.write_pace).await {
            Ok(()) if is_to_be_checked => self.check(&mut writer).await,
            Ok(()) => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        let outcome = if outcome.is_ok() { self.pull_values(&mut writer).await } else { outcome };
        if outcome.is_err() {
            writer.discard().await;
            return outcome;
        }
        // None when an own one has become durable meanwhile: then the store is there already.
        match self.publish(writer).await.map_err(|error| error.to_string())? {
            Some(volume) => self.bring(&volume).await.map_err(|error| error.to_string()),
            None => Ok(()),
        }
    }

    /// Brings a durable snapshot to the store, and tells the replica. When it fails the store keeps its present state, for a load
    /// counts only with its end.
    async fn bring(&self, volume: &Volume) -> std::io::Result<()> {
        let meta = self.load(Load::Begin(volume.id), volume).await?;
        let (id, bytes) = (volume.id, volume.bytes);
        self.counts.of(id.group, |tally| tally.installed += 1);
        self.succeeded(id.group, Event::SnapshotInstalled { slot: id.slot.0, bytes });
        self.tell(Kept::Installed { id, bytes, meta }).await;
        Ok(())
    }

    /// Reads the file back, from its first byte to its last: what the disk holds is what counts.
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
        // Its checksums hold, but only a comparison can tell whether the sender's state was right.
        self.record_copy(writer.id.group, writer.id.slot).await.map_err(|error| error.to_string())
    }

    /// Streams a snapshot to the store, after the message `begin`. Gives back what the core must know of it.
    pub(super) async fn load(&self, begin: Load, volume: &Volume) -> io::Result<SnapshotMeta> {
        self.hand_over(volume.id.group, begin).await;
        // Only what stands before the buckets is looked at; the store judges the whole.
        let (mut offset, mut begun, mut meta) = (0, Some(Inspection::of_any()), SnapshotMeta::default());
        while offset < volume.len().await? {
            self.read_pace.spend(CHUNK_BYTES).await;
            let bytes = volume.read_chunk(offset, CHUNK_BYTES).await?;
            if let Some(reading) = begun.as_mut().filter(|begun| begun.header().is_none()) {
                let is_readable = reading.feed(&bytes).is_ok();
                meta = reading.snapshot_meta();
                begun = begun.filter(|_| is_readable);
            }
            offset += bytes.len() as u64;
            self.hand_over(volume.id.group, Load::Chunk(bytes)).await;
        }
        self.hand_over(volume.id.group, Load::End).await;
        Ok(meta)
    }

    pub(super) async fn hand_over(&self, group: GroupId, load: Load) {
        let mut load = load;
        loop {
            match self.push(group, load) {
                Ok(()) => return self.wake_data_plane(),
                Err(back) => load = back,
            }
            // A selector may have filled the ring.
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
