//! Decides when to take a snapshot, and streams it to the snapshot manager while entries are applied.
//!
//! A snapshot is *paced*: its work is spread over time (`pace`). An *export* is a temporary snapshot for the
//! repair of a replica.

use super::HostedMachine;
use super::hosted::Hosted;
use super::idle::IDLE_BEFORE_DIGEST;
use super::pace::Pace;
use super::permits::{Claim, Pool};
use super::shared::Shared;
use crate::groups::triggers::Triggers;
use crate::snapshot_files::format::CHAIN_FILES_MAX;
use quorate_core::base::{GroupId, Instant, Slot};
use quorate_core::wire::hop::{Keep, SnapshotId};
use quorate_store::SnapshotPurpose;

const SAVED_BYTES_PER_TURN: usize = 64 << 10;
const CHUNKS_PER_TURN: usize = 4;
/// With more than this many bytes of chunks ready, the snapshot is no longer paced. Writes produce chunks
/// regardless of the pace, and a longer backlog causes page faults and falls out of the CPU cache before it
/// is hashed.
const READY_BYTES_MAX: usize = 1 << 20;
/// A snapshot that a peer waits for is written this many times faster.
const URGENT_SPEEDUP: u32 = 8;
/// A snapshot is due only if the state is at most this many times the log's growth since the previous one. Otherwise small writes would
/// cause a large state to be written over and over.
const WRITE_AMPLIFICATION_MAX: u64 = 4;
/// Beyond this size, each byte of state requires `LARGE_LOG_RATIO` bytes of log before a snapshot is due.
/// Saving a record of a large table costs about as much as writing it.
const SMALL_STATE_BYTES: u64 = 192 << 20;
const LARGE_LOG_RATIO: u64 = 2;
/// A byte threshold in this range is raised, up to the end of the range, to `LONG_LOG_RATIO` times the state,
/// so that snapshots use little disk bandwidth. A lower threshold is kept, because the operator evidently
/// wants a short log.
const LONG_LOG_BYTES: std::ops::RangeInclusive<u64> = 256 << 20..=1 << 30;
const LONG_LOG_RATIO: u64 = 10;
/// The most log that a snapshot waits for because the same long values are overwritten again and again.
const OVERWRITTEN_LOG_BYTES_MAX: u64 = 4 << 30;
/// The byte threshold is divided by this while values are being evicted to disk anyway. A snapshot is then
/// cheap, and shortens a restart.
const EVICTING_DIVISOR: u64 = 4;
/// A long value is hashed, indexed and later collected, so its bytes count this many times.
const LONG_VALUE_COST: u64 = 4;
/// The approximate bytes that an entry adds to the log besides its body.
const ENTRY_OVERHEAD: u64 = 128;
/// An idle group takes a snapshot if its log has grown by this much since the previous one, and by
/// `IDLE_LOG_RATIO_MIN` times its state.
const IDLE_LOG_BYTES_MIN: u64 = 2 << 20;
const IDLE_LOG_RATIO_MIN: u64 = 2;

/// The next message for the snapshot manager.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    Begin(SnapshotId),
    Chunks,
    End,
}

/// The snapshot in progress, and the schedule of the next.
pub(super) struct Snapshots {
    /// The thresholds at which a snapshot is due.
    triggers: Triggers,
    phase: Phase,
    pace: Pace,
    /// Whether a new snapshot was requested, for example because the snapshot manager cannot read the last
    /// one.
    is_requested: bool,
    /// Whether the snapshot manager has requested an export.
    is_export_requested: bool,
    /// Whether the snapshot in progress is an export.
    is_export: bool,
    /// The entries and log bytes applied since the last snapshot began.
    entries_since: u64,
    bytes_since: u64,
    /// The value of `bytes_since` when the snapshot in progress began.
    bytes_before: u64,
    /// The log that the next snapshot waits for, judging by the values that the last one has stored.
    overwritten_log_bytes: u64,
    /// Like `bytes_since`, but only the entries' bodies.
    command_bytes_since: u64,
    /// The part of `bytes_since` that is not real log growth, but an initial offset (`Triggers::ahead`) that
    /// staggers the snapshots of different nodes.
    bytes_ahead: u64,
    /// Whether the group is idle and a snapshot would shorten its log.
    is_log_long: bool,
    /// The claim to a snapshot permit. A scheduled snapshot begins once it has a permit. A snapshot for a
    /// protocol checkpoint begins at its slot, and only the writing waits.
    claim: Claim,
}

impl Snapshots {
    pub fn new(triggers: Triggers) -> Snapshots {
        Snapshots {
            triggers,
            phase: Phase::Idle,
            pace: Pace::of_snapshot(Instant::ZERO, 0, triggers.within),
            is_requested: false,
            is_export_requested: false,
            is_export: false,
            entries_since: triggers.head_start(triggers.entries),
            bytes_since: triggers.head_start(triggers.bytes),
            bytes_before: 0,
            overwritten_log_bytes: 0,
            command_bytes_since: 0,
            bytes_ahead: triggers.head_start(triggers.bytes),
            is_log_long: false,
            claim: Claim::new(if triggers.entries < u64::MAX { Pool::Scheduled } else { Pool::Checkpoint }),
        }
    }
    pub fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
    }
    /// Whether the agent decides when to take snapshots. Otherwise the protocol does.
    pub fn is_scheduled_here(&self) -> bool {
        self.triggers.entries < u64::MAX
    }
    pub fn is_export(&self) -> bool {
        self.is_export
    }
    pub fn request_export(&mut self) {
        self.is_export_requested = true;
    }
    /// Counts an applied entry. An entry of a transaction across partitions counts only by its bytes, because
    /// such a transaction adds two entries to each partition and would reach the threshold of entries too
    /// early.
    pub fn count_entry(&mut self, body_bytes: usize, is_transaction: bool) {
        self.entries_since += u64::from(!is_transaction);
        self.command_bytes_since += body_bytes as u64;
        self.bytes_since += body_bytes as u64 + ENTRY_OVERHEAD;
    }
    /// Requests a snapshot, unless the protocol schedules them.
    pub fn request(&mut self) {
        self.is_requested = self.is_scheduled_here();
    }
    /// Requests a snapshot, even if the protocol schedules them.
    pub fn force(&mut self) {
        self.is_requested = true;
    }
    /// Requests a snapshot of an idle group if that frees much log, unless the protocol schedules them.
    pub fn shorten_log(&mut self, state_bytes: u64) {
        let log_bytes_min = IDLE_LOG_BYTES_MIN.max(state_bytes.saturating_mul(IDLE_LOG_RATIO_MIN));
        self.is_log_long =
            self.triggers.entries < u64::MAX && log_bytes_min <= self.bytes_since - self.bytes_ahead;
    }
    /// Resets the schedule after the state was replaced or dropped. The snapshot manager discards the
    /// unfinished snapshot by itself.
    pub fn restart(&mut self, group: GroupId, shared: &mut Shared) {
        self.phase = Phase::Idle;
        self.reset_counts();
        shared.permits.release(group, &mut self.claim);
        shared.stop_waiting_for_keeps(group);
    }
    fn reset_counts(&mut self) {
        (self.entries_since, self.bytes_since, self.bytes_ahead, self.is_log_long) = (0, 0, 0, false);
        self.command_bytes_since = 0;
    }
    /// Whether further entries must wait for the snapshot in progress, because the log has no more space for
    /// them.
    pub fn blocks_entries(&self) -> bool {
        !self.is_idle() && self.triggers.beside <= self.bytes_since
    }
    /// When the snapshot in progress next needs a turn.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        (self.phase == Phase::Chunks).then(|| self.pace.next(now))
    }
    /// Records the bytes of long values that a snapshot has stored. If they were under half of its log, most writes replaced values that
    /// were never stored, so a longer log will not make the next snapshot cost much more.
    fn note_stored(&mut self, stored_bytes: u64) {
        let wanted = stored_bytes.saturating_mul(LONG_LOG_RATIO).min(OVERWRITTEN_LOG_BYTES_MAX);
        let is_long = *LONG_LOG_BYTES.start() <= wanted.min(self.triggers.bytes);
        self.overwritten_log_bytes = if is_long && stored_bytes < self.bytes_before / 2 { wanted } else { 0 };
    }
    /// Whether a snapshot is due. `cached_bytes` is the size of the long values that it may have to store, or
    /// `None` while they are being evicted to disk anyway.
    fn is_due(&self, state_bytes: u64, cached_bytes: Option<u64>) -> bool {
        let divisor = if cached_bytes.is_none() { EVICTING_DIVISOR } else { 1 };
        let cost = state_bytes + cached_bytes.unwrap_or(0) * LONG_VALUE_COST;
        let bytes = match self.triggers.bytes {
            short if short < *LONG_LOG_BYTES.start() => short / divisor,
            long => (long / divisor).max(cost.saturating_mul(LONG_LOG_RATIO).min(*LONG_LOG_BYTES.end())),
        };
        let enough = self.triggers.entries <= self.entries_since || bytes <= self.bytes_since;
        let log_bytes_min = state_bytes
            .div_ceil(WRITE_AMPLIFICATION_MAX)
            .max(state_bytes.saturating_sub(SMALL_STATE_BYTES).saturating_mul(LARGE_LOG_RATIO))
            .max(cached_bytes.map_or(0, |_| self.overwritten_log_bytes));
        let is_worthwhile = enough && log_bytes_min <= self.bytes_since;
        is_worthwhile || self.is_requested || self.is_log_long || self.claim.is_made()
    }
}

impl<M: HostedMachine> Hosted<M> {
    /// Continues the snapshot in progress, or begins one that is due.
    pub(super) fn step_snapshot(&mut self, shared: &mut Shared) -> usize {
        let before = self.snapshots.phase;
        let mut done = 0;
        match before {
            // The replica is paused for a repair, so its state is known to be wrong and must not be saved.
            Phase::Idle if self.comparing.is_paused => {
                shared.permits.release(self.id, &mut self.snapshots.claim)
            }
            Phase::Idle if self.snapshots.is_export_requested => self.begin_export(shared.now),
            Phase::Idle => {
                let bytes = self.snapshot_bytes();
                let cached_bytes = (!shared.is_evicting()).then(|| self.usage.long_bytes.get());
                if self.snapshots.is_due(bytes, cached_bytes)
                    && shared.permits.acquire(self.id, &mut self.snapshots.claim)
                {
                    let is_requested = std::mem::take(&mut self.snapshots.is_requested);
                    self.begin_snapshot(shared, is_requested);
                }
            }
            Phase::Begin(id) => {
                let begin = if self.snapshots.is_export { Keep::Export(id) } else { Keep::Begin(id) };
                if shared.permits.acquire(self.id, &mut self.snapshots.claim)
                    && self.send_to_manager(shared, begin)
                {
                    self.snapshots.phase = Phase::Chunks;
                }
            }
            Phase::Chunks => done = self.send_chunks(shared),
            Phase::End => {
                if self.send_to_manager(shared, Keep::End) {
                    self.snapshots.phase = Phase::Idle;
                    let stored_bytes = self.keyspace_mut().take_stored_bytes();
                    self.snapshots.note_stored(stored_bytes);
                    shared.permits.release(self.id, &mut self.snapshots.claim);
                    self.counts.snapshots += 1;
                    shared.totals.snapshots += 1;
                }
            }
        }
        let saving = if self.snapshots.is_idle() { 0 } else { self.usage.logged_bytes.get() };
        self.usage.logged_bytes.set(self.snapshots.command_bytes_since.max(saving));
        self.usage.compaction.is_saving.set((!self.snapshots.is_idle()).into());
        done + usize::from(before != self.snapshots.phase)
    }

    /// Begins a temporary snapshot, which does not shorten the log.
    pub(super) fn begin_export(&mut self, now: Instant) {
        let Snapshots { entries_since, bytes_since, bytes_ahead, command_bytes_since, .. } = self.snapshots;
        self.begin_snapshot_for(SnapshotPurpose::Export, now, true);
        let snapshots = &mut self.snapshots;
        (snapshots.is_export, snapshots.is_export_requested) = (true, false);
        snapshots.command_bytes_since = command_bytes_since;
        if snapshots.is_scheduled_here() {
            (snapshots.entries_since, snapshots.bytes_since, snapshots.bytes_ahead) =
                (entries_since, bytes_since, bytes_ahead);
        }
    }

    /// The approximate number of bytes that a snapshot writes, regardless of what has changed.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        let full = self.keyspace().bytes_with_stubs();
        full.map_or(self.applier().machine().size_bytes(), |full| full / CHAIN_FILES_MAX as u64)
    }

    pub(super) fn begin_snapshot(&mut self, shared: &Shared, is_urgent: bool) {
        self.prefetches.long_bytes_max = 0;
        let long_bytes = if shared.cache.is_some() { self.keyspace().long_bytes() } else { 0 };
        self.usage.saved_long_bytes.set(long_bytes);
        if self.usage.wanted_snapshot.get() <= self.applier().applied().0 {
            self.usage.wanted_snapshot.set(0);
        }
        self.indexing.iter_mut().for_each(|indexing| indexing.has_new_snapshot = true);
        // A delta keeps the files of its base, and those from before a purge may hold deleted data.
        let oldest_base = self.usage.compaction.clean_from.get().max(1);
        let base = Some(self.usage.delta_base.get()).filter(|base| oldest_base <= *base).map(Slot);
        self.begin_snapshot_for(SnapshotPurpose::Incremental { base }, shared.now, is_urgent);
    }

    fn begin_snapshot_for(&mut self, purpose: SnapshotPurpose, now: Instant, is_urgent: bool) {
        self.retire_values(false);
        self.keyspace_mut().set_snapshot_purpose(purpose);
        self.snapshots.is_export = false;
        let within = self.snapshots.triggers.within / if is_urgent { URGENT_SPEEDUP } else { 1 };
        self.snapshots.phase = Phase::Begin(self.applier_mut().begin_snapshot());
        self.snapshots.bytes_before = if is_urgent { 0 } else { self.snapshots.bytes_since };
        self.snapshots.reset_counts();
        self.snapshots.pace = Pace::of_snapshot(now, self.applier().machine().size_bytes(), within);
    }

    /// Whether the snapshot in progress may pause. It may not once the next one is requested, because that can block all entries,
    /// nor while another group waits for its permit.
    fn is_snapshot_on_schedule(&self, shared: &Shared) -> bool {
        let (applied, machine) = (self.applier().applied(), self.applier().machine());
        let (disk, compaction) = (&shared.directory.storage().disk, shared.directory.compaction());
        // Until the snapshot is written, the log cannot be reused.
        let is_log_space_wanted =
            disk.is_short() || disk.wants_snapshot() || compaction.running(shared.shard).is_some();
        let is_urgent = self.digests.requested.is_some_and(|(slot, snapshot)| snapshot && slot <= applied)
            || self.comparing.blocks_entries()
            || self.is_switching()
            || is_log_space_wanted
            || shared.is_evicting() && self.last_entry.after(IDLE_BEFORE_DIGEST) <= shared.now
            || READY_BYTES_MAX < machine.snapshot_ready_bytes()
            || shared.permits.is_contended(&self.snapshots.claim);
        let Snapshots { triggers, pace, entries_since, bytes_since, bytes_before, .. } = &self.snapshots;
        let target = triggers.target(*entries_since, *bytes_since, *bytes_before);
        // While clients have the thread, only the log's progress can make a step due.
        let now = if shared.now < shared.background_at { Instant::ZERO } else { shared.now };
        !is_urgent && pace.may_pause(now, target, machine.snapshot_remaining())
    }

    fn send_chunks(&mut self, shared: &mut Shared) -> usize {
        if self.is_snapshot_on_schedule(shared) {
            return 0;
        }
        // The snapshot advances only as fast as the snapshot manager takes its chunks. Client writes also
        // produce chunks and do not wait, but those amount to at most the size of the state.
        let may_step = self.applier().machine().snapshot_ready_bytes() < SAVED_BYTES_PER_TURN;
        let is_complete = may_step && self.applier_mut().snapshot_step(SAVED_BYTES_PER_TURN);
        let waits = !is_complete && self.keyspace().is_snapshot_waiting();
        if waits {
            shared.await_reads(self.id);
            self.is_blocked = true;
        }
        let mut done = usize::from(may_step && !waits);
        while shared.has_keep_space(self.id) {
            let Some(chunk) = self.applier_mut().snapshot_chunk() else {
                if is_complete {
                    self.applier_mut().end_snapshot();
                    self.snapshots.phase = Phase::End;
                }
                return done;
            };
            self.send_to_manager(shared, Keep::Chunk(chunk));
            done += 1;
            if CHUNKS_PER_TURN < done || self.is_snapshot_on_schedule(shared) {
                return done;
            }
        }
        self.is_blocked = true;
        // A step that found nothing left to save does not count as work.
        if is_complete { 0 } else { done }
    }

    /// Returns false if the ring to the snapshot manager is full.
    fn send_to_manager(&mut self, shared: &mut Shared, message: Keep) -> bool {
        let is_sent = shared.send_to_manager(self.id, message);
        self.is_blocked |= !is_sent;
        is_sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_grows_longer_only_while_writes_replace_many_long_values() {
        for (threshold, stored, due) in
            [(256, 20, 1024), (256, 300, 3000), (256, 500, 4096), (256, 600, 1024), (255, 300, 255)]
        {
            let (bytes, within) = (threshold << 20, std::time::Duration::ZERO);
            let mut snapshots =
                Snapshots::new(Triggers { entries: 9, bytes, ahead: 0, beside: 0, every: 9, within });
            snapshots.bytes_before = 1 << 30;
            snapshots.note_stored(stored << 20);
            snapshots.count_entry((due - 1) << 20, false);
            assert!(!snapshots.is_due(0, Some(600 << 20)));
            snapshots.count_entry(1 << 20, false);
            assert!(snapshots.is_due(0, Some(600 << 20)));
        }
    }

    #[test]
    fn only_a_high_byte_threshold_rises_with_the_state() {
        for (threshold, state, due) in [
            (256, 1, 256),
            (256, 50, 500),
            (256, 500, 1024),
            (255, 50, 255),
            (2000, 500, 2000),
            (256, 1192, 2000),
        ] {
            let (bytes, within) = (threshold << 20, std::time::Duration::ZERO);
            let mut snapshots =
                Snapshots::new(Triggers { entries: 9, bytes, ahead: 0, beside: 0, every: 9, within });
            snapshots.count_entry((due - 1) << 20, false);
            assert!(!snapshots.is_due(state << 20, Some(0)));
            snapshots.count_entry(1 << 20, false);
            assert!(snapshots.is_due(state << 20, Some(0)));
        }
    }
}
