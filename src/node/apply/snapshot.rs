//! Decides when to take a snapshot, and streams it to the snapshot manager while entries are applied.

use super::pace::Pace;
use super::{ApplyAgent, Observable};
use quorate_core::base::Instant;
use quorate_core::machine::Applier;
use quorate_core::wire::hop::{Keep, SnapshotId};
use std::borrow::BorrowMut;
use std::time::Duration;

const SAVED_BYTES_PER_TURN: usize = 64 << 10;
const CHUNKS_PER_TURN: usize = 4;
/// With more bytes of chunks ready, the snapshot is no longer paced. Writes produce chunks regardless of the pace.
const READY_BYTES_MAX: usize = 32 << 20;
/// A snapshot that a peer waits for is written this many times faster.
const URGENT_SPEEDUP: u32 = 8;
/// A snapshot is due only if the state is at most this many times the log's growth since the previous one. Otherwise small writes would
/// cause a large state to be written over and over.
const WRITE_AMPLIFICATION_MAX: u64 = 4;
/// The approximate bytes that an entry adds to the log besides its body.
const ENTRY_OVERHEAD: u64 = 128;

/// When snapshots are taken, and how fast.
#[derive(Clone, Copy, Debug)]
pub struct Triggers {
    /// A snapshot is due after this many entries. `u64::MAX` means that the protocol requests all snapshots.
    pub entries: u64,
    /// A snapshot is also due after this many bytes of log.
    pub bytes: u64,
    /// How much earlier the first snapshot is due, in thousandths of both limits. It differs between nodes, which would otherwise all
    /// write their snapshots at once and leave no majority free of that work.
    pub ahead: u64,
    /// The most bytes applied during a snapshot. Further entries wait, which bounds the log.
    pub beside: u64,
    /// The entries between two snapshots, whoever requests them. Each is paced to finish long before the next.
    pub every: u64,
    /// The longest time over which a snapshot is spread. It differs between nodes too.
    pub within: Duration,
}

impl Triggers {
    fn head_start(&self, whole: u64) -> u64 {
        (u128::from(whole) * u128::from(self.ahead.min(1000)) / 1000) as u64
    }
    /// The thousandths of a snapshot that should be written after this many entries and bytes were applied during it.
    fn target(&self, entries: u64, bytes: u64) -> u64 {
        let of =
            |done: u64, whole: u64| (u128::from(done) * 1000 / u128::from(whole.max(1))).min(1000) as u64;
        of(entries, self.every / 4).max(of(bytes, self.bytes.min(self.beside) / 8))
    }
}

/// What the snapshot manager is sent next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    Begin(SnapshotId),
    Chunks,
    End,
}

/// The snapshot in progress, and the schedule of the next.
pub(super) struct Snapshots {
    triggers: Triggers,
    phase: Phase,
    pace: Pace,
    /// The snapshot manager needs a new snapshot, because it cannot read the last one.
    is_requested: bool,
    /// The entries and log bytes applied since the last snapshot began.
    entries_since: u64,
    bytes_since: u64,
}

impl Snapshots {
    pub fn new(triggers: Triggers) -> Snapshots {
        Snapshots {
            triggers,
            phase: Phase::Idle,
            pace: Pace::of_snapshot(Instant::ZERO, 0, triggers.within),
            is_requested: false,
            entries_since: triggers.head_start(triggers.entries),
            bytes_since: triggers.head_start(triggers.bytes),
        }
    }
    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
    }
    pub fn count_entry(&mut self, body_bytes: usize) {
        self.entries_since += 1;
        self.bytes_since += body_bytes as u64 + ENTRY_OVERHEAD;
    }
    /// Requests a snapshot, unless the protocol schedules them.
    pub fn request(&mut self) {
        self.is_requested = self.triggers.entries < u64::MAX;
    }
    /// A restored snapshot has replaced the state. The snapshot manager drops the unfinished one at the next `Begin`.
    pub fn restart(&mut self) {
        (self.phase, self.entries_since, self.bytes_since) = (Phase::Idle, 0, 0);
    }
    /// Whether further entries must wait for the snapshot in progress.
    pub fn blocks_entries(&self) -> bool {
        !self.is_idle() && self.triggers.beside <= self.bytes_since
    }
    /// When the snapshot in progress next needs a turn.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        (self.phase == Phase::Chunks).then(|| self.pace.next(now))
    }
    fn is_due(&self, state_bytes: u64) -> bool {
        let enough = self.triggers.entries <= self.entries_since || self.triggers.bytes <= self.bytes_since;
        enough && state_bytes <= self.bytes_since.saturating_mul(WRITE_AMPLIFICATION_MAX)
    }
}

impl<M: Observable, S: BorrowMut<Applier<M>>> ApplyAgent<M, S> {
    /// Continues the snapshot in progress, or begins one that is due.
    pub(super) fn step_snapshot(&mut self) -> usize {
        let before = self.snapshots.phase;
        let mut done = 0;
        match before {
            Phase::Idle => {
                let is_requested = std::mem::take(&mut self.snapshots.is_requested);
                if is_requested || self.snapshots.is_due(self.applier().machine().size_bytes()) {
                    self.begin_snapshot(is_requested);
                }
            }
            Phase::Begin(id) => {
                if self.send_to_manager(Keep::Begin(id)) {
                    self.snapshots.phase = Phase::Chunks;
                }
            }
            Phase::Chunks => done = self.send_chunks(),
            Phase::End => {
                if self.send_to_manager(Keep::End) {
                    self.snapshots.phase = Phase::Idle;
                    self.counts.snapshots += 1;
                }
            }
        }
        done + usize::from(before != self.snapshots.phase)
    }

    pub(super) fn begin_snapshot(&mut self, is_urgent: bool) {
        let within = self.snapshots.triggers.within / if is_urgent { URGENT_SPEEDUP } else { 1 };
        self.snapshots.phase = Phase::Begin(self.applier_mut().begin_snapshot());
        (self.snapshots.entries_since, self.snapshots.bytes_since) = (0, 0);
        self.snapshots.pace = Pace::of_snapshot(self.now, self.applier().machine().size_bytes(), within);
    }

    /// Whether the snapshot in progress may pause. It may not once the next one is requested, because that can block all entries.
    fn is_snapshot_on_schedule(&self) -> bool {
        let (applied, machine) = (self.applier().applied(), self.applier().machine());
        let is_urgent = self.digests.requested.is_some_and(|(slot, snapshot)| snapshot && slot <= applied)
            || READY_BYTES_MAX < machine.snapshot_ready_bytes();
        let Snapshots { triggers, pace, entries_since, bytes_since, .. } = &self.snapshots;
        let target = triggers.target(*entries_since, *bytes_since);
        !is_urgent && pace.may_pause(self.now, target, machine.snapshot_remaining())
    }

    fn send_chunks(&mut self) -> usize {
        if self.is_snapshot_on_schedule() {
            return 0;
        }
        // Steps wait for the snapshot manager. Writes do not, but they add at most the size of the state.
        let may_step = self.applier().machine().snapshot_ready_bytes() < SAVED_BYTES_PER_TURN;
        let is_complete = may_step && self.applier_mut().snapshot_step(SAVED_BYTES_PER_TURN);
        let mut done = usize::from(may_step);
        while 0 < self.ports.keeps.room() {
            let Some(chunk) = self.applier_mut().snapshot_chunk() else {
                if is_complete {
                    self.applier_mut().end_snapshot();
                    self.snapshots.phase = Phase::End;
                }
                return done;
            };
            self.send_to_manager(Keep::Chunk(chunk));
            done += 1;
            if CHUNKS_PER_TURN < done || self.is_snapshot_on_schedule() {
                return done;
            }
        }
        self.is_blocked = true;
        // A step that found nothing left to save does not count as work.
        if is_complete { 0 } else { done }
    }

    /// Returns false if the ring to the snapshot manager is full.
    fn send_to_manager(&mut self, message: Keep) -> bool {
        let is_sent = self.ports.keeps.push(message).is_ok();
        if is_sent {
            self.ports.keeper.ring();
        }
        self.is_blocked |= !is_sent;
        is_sent
    }
}
