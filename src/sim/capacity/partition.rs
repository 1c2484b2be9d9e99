//! [`Partition`] models one replica of one group for the capacity planner. The shard, its protocol core and
//! the batching rule are real, and the store only counts work.

use super::Setup;
use super::load::Pipeline;
use super::roles::RoleWork;
use crate::host::{Common, Effect, Host};
use bytes::Bytes;
use quorate_consensus::{Communication, ProtocolExt, pbft, raft};
use quorate_core::base::{Body, GROUP_ONE, Instant, ReadMode, SortedMap, Stamp, Ticket, Tuning};
use quorate_core::wire::honeybadger::Note;
use quorate_core::wire::hop::{Answer, Decided, Demand, Digested, LogFetch, Outgoing};
use quorate_core::wire::{EntryKind, Message, Record, codec};
use quorate_front::{Batcher, Lingering};
use quorate_replica::replica::{Effects, group};
use quorate_runtime::config::cores::Role;
use std::collections::VecDeque;
use std::time::Duration;

/// This and the next four constants repeat the defaults of a real node's settings.
pub(super) const BATCH_BYTES_MAX: usize = 256 << 10;
/// The size of the cache of recent log entries.
pub(super) const TAIL_BYTES: usize = 32 << 20;
/// The group size from which PBFT's primary collects the votes.
pub(super) const COLLECT_FROM: usize = 7;
pub(super) const WINDOW_APPENDS: usize = 256;
pub(super) const WINDOW_BYTES: usize = 16 << 20;
/// A turn's output beyond this size travels as several frames, so its receiver can begin before the last has
/// arrived.
const FRAME_BYTES: usize = 128 << 10;
/// The header of a log record.
const RECORD_BYTES: usize = 64;
/// The timeout of requests. It is longer than a run, so that overload shows as latency.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The work and the outputs of a turn. Each frame has the index of its receiver, its messages by partition,
/// and its size.
#[derive(Default)]
pub(super) struct Turn {
    pub work: RoleWork,
    pub frames: Vec<(usize, Frame)>,
    pub write: Write,
    pub pipelines: Vec<Pipeline>,
}

pub(super) type Frame = (Vec<(usize, Message)>, usize);

/// One write of a shard's log.
#[derive(Default)]
pub(super) struct Write {
    /// The records in the write: the index of each one's partition, and its ticket (running number).
    pub tickets: Vec<(usize, Ticket)>,
    pub bytes: usize,
}

pub(super) struct Partition<'a> {
    setup: &'a Setup,
    /// Its index among the partitions of its shard.
    place: usize,
    pub host: Host,
    pub tuning: Tuning,
    batcher: Batcher,
    /// The pipelines with writes that are not in a batch yet.
    waiting: VecDeque<Pipeline>,
    /// The pipelines in the open batch.
    gathered: Vec<Pipeline>,
    /// The read-only pipelines that the next read will serve.
    gathered_reads: Vec<Pipeline>,
    /// The write batches in flight, by sequence number, each with the time of its submission.
    writes: SortedMap<u64, (Instant, Vec<Pipeline>)>,
    /// The reads in flight by their ids, and the last id.
    reads: (SortedMap<u64, Vec<Pipeline>>, u64),
    /// The cores never look into a batch, so one body serves for each length.
    bodies: SortedMap<usize, Body>,
}

/// The settings of a node that `bench` starts on this network.
pub(super) fn settings(setup: &Setup, sync: Duration) -> Common {
    let usual = raft::Options::default();
    let election_min = usual.election_min.max(5 * (setup.farthest() + sync));
    let raft = raft::Options {
        election_min,
        election_max: 2 * election_min,
        cache_bytes_max: TAIL_BYTES,
        window_appends_max: WINDOW_APPENDS,
        window_bytes_max: WINDOW_BYTES,
        ..usual
    };
    let (mut route, reads) = group::waits(TIMEOUT, TIMEOUT);
    route.retry_after = TIMEOUT;
    let mut common = Common {
        raft,
        pbft: pbft::Options { collect_from: COLLECT_FROM, ..pbft::Options::default() },
        route,
        reads,
        ..Common::new(setup.nodes, setup.protocol)
    };
    let mut settings = common.settings(None);
    (settings.pbft.sizes, settings.is_durable) = (None, setup.is_durable);
    common.pbft = pbft::Options::from_settings(&settings);
    common
}

impl<'a> Partition<'a> {
    pub fn new(
        setup: &'a Setup,
        common: &Common,
        (index, place): (usize, usize),
        seed: u64,
    ) -> Partition<'a> {
        let mut host = Host::new(index, common, Instant::ZERO, seed);
        (host.is_up, host.leader_offset, host.has_node_limits) = (false, Some(setup.leader_of(place)), true);
        host.start(common, Instant::ZERO, seed);
        let lingering = match setup.protocol.capabilities().communication {
            Communication::Star | Communication::ByRegion => Lingering::LEADER,
            Communication::AllToAll => Lingering::all_to_all(setup.nodes),
        };
        let (tuning, waiting, gathered, gathered_reads, writes, reads, bodies) = Default::default();
        Partition {
            setup,
            place,
            host,
            tuning,
            batcher: Batcher::new(lingering),
            waiting,
            gathered,
            gathered_reads,
            writes,
            reads,
            bodies,
        }
    }

    pub fn term(&self) -> u64 {
        let led = self
            .host
            .shard
            .replica(GROUP_ONE)
            .filter(|replica| !replica.engine.capabilities().is_leaderless());
        led.map_or(0, |replica| replica.engine.standing().term)
    }

    pub fn deadline(&self) -> Option<Instant> {
        let batch = self.batcher.due().filter(|_| self.host.shard.has_space(GROUP_ONE));
        self.host.shard.deadline().into_iter().chain(batch).min()
    }

    pub fn turn(&mut self, now: Instant, turn: &mut Turn) {
        self.batcher.tune(&self.tuning);
        self.submit(now);
        while self.settle(now, turn) {
            self.submit(now);
        }
    }

    pub fn take(&mut self, pipeline: Pipeline, work: &mut RoleWork) {
        self.tuning.count_sent(pipeline.commands as u32, false);
        let reads = if pipeline.is_read_only { 1.0 } else { 1.0 - self.setup.write_share() };
        work[Role::Store].execution += pipeline.commands as f64 * reads * self.setup.executions[0];
        match pipeline.is_read_only {
            true => self.gathered_reads.push(pipeline),
            false => self.waiting.push_back(pipeline),
        }
    }

    /// Submits the gathered reads, moves waiting pipelines into batches, and submits the batches that are
    /// full or due.
    fn submit(&mut self, now: Instant) {
        if !self.gathered_reads.is_empty() && self.host.shard.has_space(GROUP_ONE) {
            self.reads.1 += 1;
            self.reads.0.insert(self.reads.1, std::mem::take(&mut self.gathered_reads));
            self.host.shard.submit(
                now,
                GROUP_ONE,
                Demand::read(self.reads.1, Bytes::new(), ReadMode::Linearizable),
            );
        }
        let (bytes_max, size) = (BATCH_BYTES_MAX.min(self.batcher.bytes_max()), self.setup.command_bytes());
        while self.host.shard.has_space(GROUP_ONE) {
            let Some(next) = self.waiting.front_mut() else {
                return self.batcher.leave_due(now).into_iter().for_each(|batch| self.send(now, batch));
            };
            // A pipeline that exceeds a batch is split.
            let commands = next.commands.min((bytes_max as f64 / size).max(1.0) as u64);
            if let Some(full) =
                self.batcher.add(now, commands as u32, (commands as f64 * size) as usize, bytes_max)
            {
                self.send(now, full);
                continue;
            }
            self.gathered.push(Pipeline { commands, ..*next });
            next.commands -= commands;
            if next.commands == 0 {
                self.waiting.pop_front();
            }
        }
    }

    fn send(&mut self, now: Instant, mut batch: Demand) {
        if let Demand::Write { sequence, body, left, .. } = &mut batch {
            *body = self.bodies.entry(body.len()).or_insert_with(|| body.clone()).clone();
            self.writes.insert(*sequence, (*left, std::mem::take(&mut self.gathered)));
        }
        self.host.shard.submit(now, GROUP_ONE, batch);
    }

    /// Completes a write batch, and returns its pipelines.
    fn answered(&mut self, now: Instant, sequence: u64) -> Option<Vec<Pipeline>> {
        let (left, pipelines) = self.writes.remove(&sequence)?;
        let commands = pipelines.iter().map(|it| it.commands as u32).sum();
        self.tuning.count_answered(commands, self.batcher.settle(sequence, left, now), now.since(left));
        Some(pipelines)
    }

    /// Ends the shard's turn, and carries out its effects. Returns whether they have given the shard new
    /// inputs.
    fn settle(&mut self, now: Instant, turn: &mut Turn) -> bool {
        let mut effects = Effects::default();
        self.host.shard.settle(now, Stamp(now.millis()), &mut effects);
        self.count(&effects, &mut turn.work);
        for Outgoing { to, message, .. } in effects.outgoing {
            let to = usize::from(to.0) - 1;
            let last = turn.frames.iter().rposition(|(receiver, _)| *receiver == to);
            let open = last.filter(|last| turn.frames[*last].1.1 < FRAME_BYTES).unwrap_or_else(|| {
                turn.frames.push((to, Default::default()));
                turn.frames.len() - 1
            });
            let (messages, bytes) = &mut turn.frames[open].1;
            *bytes += codec::headers_bound(&message);
            codec::for_each_body(&message, |body| *bytes += body.len());
            messages.push((self.place, message));
        }
        let size =
            |(ticket, record): &(Ticket, Record)| RECORD_BYTES + record.clone().store(*ticket).body.len();
        turn.write.bytes += effects.records.iter().map(size).sum::<usize>();
        turn.write.tickets.extend(self.host.disk.write(effects.records).map(|ticket| (self.place, ticket)));
        for answer in effects.answers {
            let failed = match answer {
                Answer::WriteFailed { sequence, .. } => self.answered(now, sequence),
                Answer::ReadFailed { id, .. } => self.reads.0.remove(&id),
                _ => None,
            };
            turn.pipelines.extend(failed.into_iter().flatten().map(Pipeline::failed));
        }
        let has_inputs = !effects.fetches.is_empty() || !effects.decided.is_empty();
        for LogFetch { job, from, count, bytes, .. } in effects.fetches {
            let found = self.host.disk.entries(from, count, bytes);
            self.host.shard.fetched(now, GROUP_ONE, job, found);
        }
        self.apply(now, effects.decided, turn);
        has_inputs
    }

    /// Adds the work of executing, verifying and decrypting that these effects stand for.
    fn count(&self, effects: &Effects, work: &mut RoleWork) {
        let capabilities = self.setup.protocol.capabilities();
        let is_proposal = |(_, record): &&(Ticket, Record)| {
            matches!(record, Record::HoneyBadger { note: Note::Proposed { .. }, .. })
        };
        work[Role::Replica].decryption +=
            (effects.records.iter().filter(is_proposal).count() * self.setup.nodes) as f64;
        for decided in &effects.decided {
            if let Decided::Commit { entry, .. } = decided
                && entry.kind == EntryKind::Batch
            {
                let bytes = entry.body.len() as f64;
                let writes = self.setup.write_share() * bytes / self.setup.command_bytes();
                work[Role::Store].execution += writes * self.setup.executions[1];
                work[Role::Open].signature += f64::from(capabilities.is_byzantine());
                work[Role::Replica].coded_kilobyte +=
                    f64::from(capabilities.dealt_keys) * self.setup.expansion() * bytes / 1000.0;
            }
        }
    }

    fn apply(&mut self, now: Instant, decided: Vec<Decided>, turn: &mut Turn) {
        let (count, before) = (decided.len(), self.host.machine.applied);
        self.host.decided.extend(decided);
        let effects = self.host.apply(count);
        let applied = self.host.machine.applied;
        if before < applied {
            self.host.shard.applied(now, GROUP_ONE, applied, 0, None);
        }
        for effect in effects {
            match effect {
                Effect::Written { sequence, .. } => {
                    turn.pipelines.extend(self.answered(now, sequence).into_iter().flatten())
                }
                Effect::Read { id } => turn.pipelines.extend(self.reads.0.remove(&id).into_iter().flatten()),
                Effect::Digested { slot, digest, keep } => {
                    self.host.shard.digested(now, Digested { group: GROUP_ONE, slot, digest });
                    if let Some(snapshot) = keep {
                        self.host.shard.snapshotted(now, snapshot.id, snapshot.bytes.len() as u64);
                        self.host.disk.keep_snapshot(snapshot);
                    }
                }
                Effect::Applied(_) => (),
            }
        }
    }
}
