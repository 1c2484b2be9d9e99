//! Repairs a replica whose state differs from a quorum's.
//!
//! 1. The replica chooses a *rendezvous*, a future log time, announces it to its peers, and makes one of them
//!    the source.
//! 2. At the rendezvous all of them compute a digest. The replica and the source also *export* a temporary
//!    snapshot, and the replica stops applying entries.
//! 3. The replica fetches the source's *manifest*, which has a digest for each *range* (bucket) of the state.
//!    It then fetches the ranges that differ from its own export, and verifies them against the quorum's
//!    digest.
//! 4. The store loads the result and continues. It serves reads again once its new digest equals the
//!    quorum's.
//!
//! After a failure the store continues with the state that it has, and the next attempt uses another source.

use super::message::Message;
use super::rounds::Participants;
use crate::events::Event;
use crate::snapshots::Core;
use crate::snapshots::gather::Gathered;
use crate::snapshots::source::Volume;
use crate::snapshots::writer::Writer;
use crate::sync::bell::Bell;
use crate::sync::env;
use bytes::Bytes;
use glommio::sync::Semaphore;
use quorate_core::base::{
    Arrange, Body, Digest, GroupId, NodeId, NodeSet, Slot, SortedMap, SortedSet, Stamp,
};
use quorate_core::wire::compare::Command;
use quorate_core::wire::hop::{Kept, Load};
use quorate_runtime::io::driver::Doorbell;
use quorate_store::keyspace::transfer::{ChunkOutcome, Next, ResponseState};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The most groups that are repaired at one time. Each has two states in memory at the end.
const REPAIRS_MAX: u64 = 2;
/// The pause after an attempt starts at this and doubles at most `PAUSE_DOUBLINGS_MAX` times. A peer ignores
/// a replica's requests for help for half of that pause.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_DOUBLINGS_MAX: u32 = 6;
/// Peers forget a replica's attempts after this long without one.
const ATTEMPTS_KEPT_FOR: Duration = Duration::from_secs(600);
/// The rendezvous is this far ahead in log time. The lead doubles with each attempt, for a replica that lags.
const LEAD_MIN: Duration = Duration::from_millis(500);
const LEAD_DOUBLINGS_MAX: u32 = 4;
/// A step may take this long, plus one second per `STEP_BYTES_PER_SECOND` bytes of state.
const STEP_TIMEOUT: Duration = Duration::from_secs(8);
const STEP_BYTES_PER_SECOND: u64 = 8 << 20;
/// The whole transfer may take as long as this many steps, so that a faulty source cannot prolong it for ever.
const TRANSFER_STEPS_MAX: u32 = 16;
const REQUEST_AGAIN_AFTER: Duration = Duration::from_millis(500);
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// The repairs of a shard's groups, and its assistance in the repairs of other nodes.
pub(super) struct Repairs {
    running: RefCell<SortedMap<GroupId, Rc<Inputs>>>,
    /// One permit for each group that may be repaired at a time.
    turns: Semaphore,
    /// The number of the next `Fetch` request.
    requests: Cell<u64>,
    /// For each peer, when its repair was last assisted, and how many earlier attempts were assisted.
    assisted: RefCell<SortedMap<(GroupId, NodeId), (Instant, u32)>>,
    /// The peers for which a chunk is being read.
    serving: RefCell<SortedSet<(GroupId, NodeId)>>,
}

impl Default for Repairs {
    fn default() -> Repairs {
        let (running, assisted, serving) = Default::default();
        Repairs { running, turns: Semaphore::new(REPAIRS_MAX), requests: Cell::new(0), assisted, serving }
    }
}

impl Repairs {
    pub fn forget(&self, group: GroupId) {
        let mut assisted = self.assisted.borrow_mut();
        let peers: Vec<_> =
            assisted.range((group, NodeId(0))..=(group, NodeId(u8::MAX))).map(|(key, _)| *key).collect();
        peers.iter().for_each(|key| _ = assisted.remove(key));
    }
    fn deliver(&self, group: GroupId, input: impl FnOnce(&Inputs)) {
        if let Some(inputs) = self.running.borrow().get(&group) {
            input(inputs);
            inputs.bell.ring();
        }
    }
}

/// What a repair waits for.
#[derive(Default)]
struct Inputs {
    bell: Bell,
    /// Set when the store has chosen the rendezvous: its log time, and who takes part.
    armed: Cell<Option<(Stamp, Participants)>>,
    /// Set when the store has reached the rendezvous and stopped applying entries: the slot at which it did.
    paused: Cell<Option<Slot>>,
    /// The request that is outstanding, and its source.
    request: Cell<Option<(u64, NodeId)>>,
    /// The response to `request`: its total length, and one chunk.
    chunk: Cell<Option<(u64, Bytes)>>,
}

/// One attempt to repair a group.
struct Attempt<'a> {
    core: &'a Rc<Core>,
    group: GroupId,
    inputs: &'a Inputs,
    number: u32,
    /// The time limit of one step.
    timeout: Duration,
}

fn pause_after(attempt: u32) -> Duration {
    PAUSE_MIN * (1 << attempt.min(PAUSE_DOUBLINGS_MAX))
}

fn only(node: NodeId) -> NodeSet {
    [node].into_iter().collect()
}

impl Core {
    pub(super) fn start_repair(self: &Rc<Self>, group: GroupId) {
        let mut running = self.comparisons.repairs.running.borrow_mut();
        if !running.contains_key(&group) {
            let inputs = running.entry(group).or_default().clone();
            drop(running);
            env::detach(self.clone().repair(group, inputs));
        }
    }

    async fn repair(self: Rc<Self>, group: GroupId, inputs: Rc<Inputs>) {
        let mut number = 0;
        while self.is_diverged(group) {
            // A replica that still replays its log would choose a rendezvous that its peers have passed.
            if self
                .group(group)
                .is_some_and(|group| group.status.loaded.get() == 0 || group.store.applied.get() == 0)
            {
                env::sleep(PAUSE_MIN).await;
                continue;
            }
            let turn = self.comparisons.repairs.turns.acquire_permit(1).await;
            let bytes = self.group(group).map_or(0, |group| group.store.memory.get());
            let bytes = bytes.max(self.newest(group).map_or(0, |newest| newest.bytes));
            let timeout = STEP_TIMEOUT + Duration::from_secs(bytes / self.step_bytes_per_second());
            let outcome =
                Box::pin(Attempt { core: &self, group, inputs: &inputs, number, timeout }.run()).await;
            self.hand_over(group, Load::Command(Command::Resume)).await;
            self.delete_export(group).await;
            drop(turn);
            let pause = pause_after(number);
            if let Some(why) = outcome.err().filter(|_| self.is_diverged(group)) {
                let what =
                    format!("the repair of the state failed, and is retried in {} s: {why}", pause.as_secs());
                self.emit(group, Event::Warning { what });
            }
            env::sleep(pause).await;
            number += 1;
        }
        self.comparisons.repairs.running.borrow_mut().remove(&group);
    }

    /// The slowest rate that a step's timeout allows for. A step reads or writes the state up to twice, under
    /// the rate limit.
    fn step_bytes_per_second(&self) -> u64 {
        match self.options.read_bytes_per_second {
            0 => STEP_BYTES_PER_SECOND,
            limit => (limit / 4).clamp(1, STEP_BYTES_PER_SECOND),
        }
    }

    pub(super) fn armed(&self, group: GroupId, at: Stamp, participants: Participants) {
        self.comparisons.repairs.deliver(group, |inputs| inputs.armed.set(Some((at, participants))));
    }

    pub(super) fn paused(&self, group: GroupId, slot: Slot) {
        self.comparisons.repairs.deliver(group, |inputs| inputs.paused.set(Some(slot)));
    }

    pub(super) fn chunk_received(
        &self,
        group: GroupId,
        from: NodeId,
        request: u64,
        total: u64,
        bytes: Bytes,
    ) {
        self.comparisons.repairs.deliver(group, |inputs| {
            if inputs.request.get() == Some((request, from)) {
                inputs.chunk.set(Some((total, bytes)));
            }
        });
    }

    /// Handles a peer's request for help with its repair. That costs a digest and perhaps a snapshot, so
    /// repeated requests are granted with exponential backoff.
    pub(super) async fn assist(&self, group: GroupId, peer: NodeId, at: Stamp, is_source: bool) {
        let last = self.comparisons.repairs.assisted.borrow().get(&(group, peer)).copied();
        let count = match last.map(|(at, count)| (env::since(at), count)) {
            Some((since, count)) if since < pause_after(count) / 2 => return,
            Some((since, count)) if since < ATTEMPTS_KEPT_FOR => PAUSE_DOUBLINGS_MAX.min(count + 1),
            _ => 0,
        };
        self.comparisons.repairs.assisted.borrow_mut().insert((group, peer), (env::now(), count));
        let is_source = is_source && !self.is_fenced(group);
        self.hand_over(group, Load::Command(Command::Assist { peer, at, is_source })).await;
    }

    /// Sends a chunk of an export, one at a time to each peer. The peer repeats its request until the export
    /// exists.
    pub(super) fn serve(
        self: &Rc<Self>,
        group: GroupId,
        to: NodeId,
        request: u64,
        slot: Slot,
        offset: u64,
        ranges: Bytes,
    ) {
        let repairs = &self.comparisons.repairs;
        let is_assisted = repairs.assisted.borrow().contains_key(&(group, to)) && !self.is_fenced(group);
        let Some(export) =
            is_assisted.then(|| self.export(group)).flatten().filter(|export| export.id.slot == slot)
        else {
            return;
        };
        if !repairs.serving.borrow_mut().insert((group, to)) {
            return;
        }
        let (core, directory) = (self.clone(), self.directory.as_ref().expect("only groups are compared"));
        let most = directory.config().raft.snapshot_piece_bytes;
        env::detach(async move {
            core.read_pace.spend(most).await;
            let answer = export.answer(&core.read_pace, &ranges, offset, most).await;
            core.comparisons.repairs.serving.borrow_mut().remove(&(group, to));
            match answer {
                Ok(Some((total, bytes))) => {
                    core.counts.of(group, |tally| tally.shipped_bytes += bytes.len() as u64);
                    core.send(group, only(to), &Message::Chunk { request, total, bytes }).await;
                }
                Ok(None) => {}
                Err(error) => core.disk_error(group, "reading a snapshot", &error),
            }
        });
    }
}

impl Attempt<'_> {
    async fn run(self) -> Result<(), String> {
        let Attempt { core, group, inputs, .. } = self;
        let lead = LEAD_MIN * (1 << self.number.min(LEAD_DOUBLINGS_MAX));
        inputs.armed.set(None);
        inputs.paused.set(None);
        core.delete_export(group).await;
        self.step_down().await;
        core.hand_over(group, Load::Command(Command::Repair(lead))).await;
        let (at, participants) =
            self.wait(self.timeout, "the store does not respond", || inputs.armed.take()).await?;
        let source = self.source(participants).ok_or("no other replica has a state")?;
        let others = participants.others().iter().filter(|node| *node != source).collect();
        core.send(group, only(source), &Message::Assist { at, is_source: true }).await;
        core.send(group, others, &Message::Assist { at, is_source: false }).await;

        let slot = self
            .wait(lead + self.timeout, "the store did not reach the rendezvous", || inputs.paused.take())
            .await?;
        let exported = || core.export(group).filter(|export| export.id.slot == slot);
        let own = self.wait(2 * self.timeout, "no local snapshot was written", exported).await?;
        let certified = || core.comparisons.groups.borrow().get(&group)?.certified(slot);
        let (digest, _) =
            self.wait(self.timeout, "no quorum has sent its digest of the rendezvous", certified).await?;
        let repaired = self.transfer(&own, digest, source).await?;
        core.exclusively(own.id, self.install(repaired)).await.map_err(|error| error.to_string())?;
        // The wait ends as soon as the verdict changes.
        let unconfirmed =
            self.wait(self.timeout, "the repaired state is not confirmed yet", || None::<()>).await;
        unconfirmed.or_else(|why| if core.is_diverged(group) { Err(why) } else { Ok(()) })
    }

    /// Gives up leadership, because a leader that applies nothing would soon stop the whole group. The repair
    /// continues even if no other replica takes over.
    async fn step_down(&self) {
        let (core, me) =
            (self.core, self.core.directory.as_ref().map(|directory| directory.config().node.id.0.into()));
        let leader = || core.group(self.group).map(|group| group.status.leader.get());
        if leader() == me {
            core.tell(Kept::StepDown(self.group)).await;
            let _ = self
                .wait(HANDOVER_TIMEOUT, "", || leader().filter(|new| ![me, Some(0)].contains(&Some(*new))))
                .await;
            // Wait for the new leader's first entry, which could otherwise make the replicas reach the
            // rendezvous at different slots.
            env::sleep(LEAD_MIN).await;
        }
    }

    /// Chooses the source. Successive attempts rotate through the peers, beginning with those that agreed
    /// with the quorum. The leader comes last among them, because an export costs it most.
    fn source(&self, participants: Participants) -> Option<NodeId> {
        let sound = self
            .core
            .comparisons
            .groups
            .borrow()
            .get(&self.group)?
            .sound_peers()
            .unwrap_or(participants.voters);
        let mut peers: Vec<NodeId> = participants.others().iter().collect();
        let leader = self.core.group(self.group)?.status.leader.get();
        peers.arrange_by_key(|peer| (!sound.contains(*peer), u64::from(peer.0) == leader));
        peers.get(self.number as usize % peers.len().max(1)).copied()
    }

    /// Waits until `ready` has a value. It fails with `what` after `within`, and when there is nothing to repair any more.
    async fn wait<T>(
        &self,
        within: Duration,
        what: &str,
        ready: impl Fn() -> Option<T>,
    ) -> Result<T, String> {
        let began = env::now();
        while self.core.is_diverged(self.group) && env::since(began) < within {
            if let Some(value) = ready() {
                return Ok(value);
            }
            futures_lite::future::or(self.inputs.bell.rung(), env::sleep(POLL_EVERY)).await;
        }
        Err(what.to_string())
    }

    /// Returns the complete file of the certified state.
    async fn transfer(&self, own: &Volume, digest: Digest, source: NodeId) -> Result<Writer, String> {
        let (core, id) = (self.core, own.id);
        let writer = Writer::create(&core.options.directory, id, "repaired", None).await;
        let mut gathered = core.begin_gathering(id, digest);
        gathered.writer = Some(writer.map_err(|error| error.to_string())?);
        let fetched = self.fetch(&mut gathered, own, source).await;
        let mut writer = gathered.writer.expect("it was set above");
        let completed = match fetched {
            Ok(fetched) => match writer.complete(&core.write_pace).await {
                Ok(()) => core.pull_values(&mut writer).await.map(|()| fetched),
                Err(error) => Err(error.to_string()),
            },
            Err(why) => Err(why),
        };
        match completed {
            Ok(fetched) => {
                core.emit(
                    id.group,
                    Event::StateRepaired { slot: id.slot.0, source: source.0, fetched, bytes: writer.len() },
                );
                Ok(writer)
            }
            Err(why) => {
                writer.discard().await;
                Err(format!("in the transfer from node {source}: {why}"))
            }
        }
    }

    /// Writes the snapshot's header, the ranges that `own` has, and the others from `source`. Returns the
    /// number of bytes fetched.
    async fn fetch(&self, gathered: &mut Gathered, own: &Volume, source: NodeId) -> Result<u64, String> {
        let (core, began) = (self.core, env::now());
        let (mut ranges, mut offset, mut fetched) = (Body::EMPTY, 0, 0);
        while env::since(began) < self.timeout * TRANSFER_STEPS_MAX {
            let (total, bytes) = self.request(source, own.id.slot, offset, &ranges).await?;
            core.counts.of(self.group, |tally| tally.ranges_fetched_bytes += bytes.len() as u64);
            let took = gathered.gathering.take(offset, total, &bytes, &ranges);
            (offset, fetched) = (offset + bytes.len() as u64, fetched + bytes.len() as u64);
            match took {
                ChunkOutcome::Part => continue,
                ChunkOutcome::Nothing | ChunkOutcome::Again(_) => {
                    return Err("a piece is out of order".into());
                }
                ChunkOutcome::Poisoned(why) => return Err(why),
                ChunkOutcome::Ranges(_, ResponseState::Poisoned(why)) => return Err(why.into()),
                ChunkOutcome::Ranges(verified, then) => {
                    core.write_ranges(gathered, &verified).await?;
                    if then == ResponseState::Part {
                        continue;
                    }
                }
                ChunkOutcome::Manifest(preamble) => {
                    core.write_ranges(gathered, &preamble).await?;
                    // A damaged state may give a snapshot that cannot be parsed. Then everything is fetched.
                    if let Ok(index) = own.index(&core.read_pace).await {
                        core.copy_matching_ranges(gathered, own, &index).await?;
                    }
                }
            }
            match gathered.gathering.go_on().map_err(|damage| damage.to_string())? {
                Next::Wanted(wanted) => (ranges, offset) = (wanted, 0),
                Next::Whole(trailer) => return core.write_ranges(gathered, &trailer).await.map(|()| fetched),
            }
        }
        Err("it is too slow".into())
    }

    async fn request(
        &self,
        source: NodeId,
        slot: Slot,
        offset: u64,
        ranges: &Body,
    ) -> Result<(u64, Bytes), String> {
        let (requests, began) = (&self.core.comparisons.repairs.requests, env::now());
        let request = requests.replace(requests.get() + 1);
        self.inputs.request.set(Some((request, source)));
        self.inputs.chunk.set(None);
        let message = Message::Fetch { request, slot, offset, ranges: ranges.bytes().clone() };
        while self.core.is_diverged(self.group) && env::since(began) < self.timeout {
            self.core.send(self.group, only(source), &message).await;
            if let Ok(chunk) = self.wait(REQUEST_AGAIN_AFTER, "", || self.inputs.chunk.take()).await {
                return Ok(chunk);
            }
        }
        Err("it does not respond".into())
    }

    /// Loads the repaired state into the store. It also becomes the newest snapshot, unless the protocol
    /// schedules snapshots.
    async fn install(&self, writer: Writer) -> std::io::Result<()> {
        let (core, id) = (self.core, writer.id);
        if !core.schedules_snapshots(id.group) {
            let volume = writer.into_volume().await;
            let loaded = core.load(Load::Repair(id), &volume).await;
            volume.close().await;
            let _ = env::file::remove(volume.path()).await;
            return loaded.map(drop);
        }
        // A snapshot of this very slot holds the divergent state.
        core.snapshot_sets.borrow_mut().get_mut(&id.group).map(|set| set.lose(id.slot));
        let Some(volume) = core.publish(writer).await? else { return Ok(()) };
        core.load(Load::Repair(id), &volume).await?;
        core.tell(Kept::Snapshotted { id, bytes: volume.bytes }).await;
        Ok(())
    }
}
