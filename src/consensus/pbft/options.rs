//! The tuning options of a PBFT group, with the cost of each. A *value* is the entry that the primary
//! *assigns* to a slot, and its *body* holds the commands.
//!
//! Memory is bounded in bytes as well as slots, because a window could otherwise hold 2,048 values of 1 MiB.
//!
//! - Values that the primary has assigned but not executed: 256 MiB (`open_bytes_max`). Beyond that, it
//!   reports overload.
//! - Unexecuted values at a backup, which may lag: twice that. Beyond that, it treats them as lost.
//! - Executed values (`executed`): the newest 32 MiB, or 512 KiB while all replicas keep up; after a start, 2
//!   MiB plus an eighth of the bytes executed. Beyond that, they are read from the log on request; votes and
//!   view changes need only digests.
//! - Values waiting for the store (`deliver`): 32 MiB. Beyond that, decided slots wait, and the primary is
//!   not blamed.
//! - The log after the newest snapshot, at startup: the newest 32 MiB. Beyond that, the rest is read as the
//!   store applies it.
//!
//! Progress requires two exceptions: a replica always accepts the value of the next slot to execute, and the
//! initial values of a new view.

use super::normal::PROPOSALS_MAX;
use super::slots::VALUES_MAX;
use crate::bft::{Quorum, SNAPSHOT_BYTES_MIN, SNAPSHOT_EVERY};
use quorate_core::crypto::COSIGNATURE_BYTES;
use quorate_core::limits::NEW_VIEW_BYTES_MAX;
use quorate_core::wire::pbft::{Change, NewView};
use std::time::Duration;

/// The time per member by which [`Options::scaled_for`] scales `stall_after`.
const STALL_PER_MEMBER: Duration = Duration::from_millis(5);

/// The timeouts and limits of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// How many Byzantine replicas to tolerate. `None` means as many as the group's size allows.
    pub faulty_max: Option<usize>,
    /// The number of slots between the low and the high watermark (L), which may be undecided or not yet
    /// stable. Each costs memory for its agreement state.
    pub window: u64,
    /// Slots between checkpoints (K). Each costs a digest of what the store has changed since the last.
    pub checkpoint_every: u64,
    /// Slots between snapshots, which replicas need after a long absence. A multiple of `checkpoint_every`
    /// and at least two windows, so that only the newest snapshot can be unstable.
    pub snapshot_every: u64,
    /// After this many bytes of values, a snapshot is taken at the next checkpoint, so that large values do
    /// not make the log long. It must be equal on all replicas, or they could not attest to each other's
    /// snapshots. Each snapshot costs writing the whole state.
    pub snapshot_bytes: u64,
    /// How long a request may wait for execution before the primary is suspected. It doubles with each failed
    /// view.
    pub request_timeout: Duration,
    /// The upper limit of the doubling view-change timeout.
    pub request_timeout_max: Duration,
    /// How often a replica sends its status during a stall. Otherwise the interval is four times as long.
    /// Costs a small message per peer.
    pub status_every: Duration,
    /// The minimum wait without progress that counts as a stall and triggers an early status. The actual
    /// threshold follows the measured slot latency.
    pub stall_after: Duration,
    /// How long the record of a decision may wait to share a write with another record. Nothing depends on
    /// that record.
    pub note_pause: Duration,
    /// How far a primary's timestamp may be ahead of the local wall clock, in milliseconds.
    pub clock_skew_max_ms: u64,
    /// The memory limit in MiB that the primary puts into each entry; 0 for none. Equal at all replicas.
    pub memory_mib_max: u32,
    /// The primary signs its assignments, so that assigning two values to a slot leaves proof. Costs the
    /// primary one signature per `sign_pause` or per message. Backups verify only samples, and assignments
    /// that contradict each other.
    pub sign_pre_prepares: bool,
    /// How long assignments wait to be signed together (`signing`). For this long, a Byzantine primary can
    /// split the backups without leaving proof. With zero, each pre-prepare is signed before it is sent,
    /// which is the slowest step of a single request. That is always the case if the primary collects the
    /// votes.
    pub sign_pause: Duration,
    /// A pre-prepare need not wait for the primary's disk (`early_pre_prepare`). Costs the primary a prepare
    /// message, and its view when it restarts.
    pub early_pre_prepares: bool,
    /// Native clients may authenticate a batch with one MAC per replica instead of a signature
    /// (`client_macs`). Saves signing and verification.
    pub client_macs: bool,
    /// With at least this many members, votes go through the primary (`collect`). Costs two more hops per
    /// batch, and saves 2 n^2 - 5 n messages.
    pub collect_from: usize,
    /// A value that all replicas have accepted is decided without commits (`fast`). Costs a short wait when
    /// one of them falls silent.
    pub fast_path: bool,
    /// Votes may be sent later to replicas whose replies no client awaits (`lazy_votes`). Must be off with
    /// fast reads, which bypass the log and ask every replica.
    pub defers_votes: bool,
    /// A body of this size or more is sent by its origin, and not by the primary (`bodies`). Costs such a batch
    /// one more hop, and a small message from each backup.
    pub shared_body_bytes_min: usize,
    /// The maximum number of proposals in one pre-prepare.
    pub proposals_max: usize,
    /// The maximum size of the bodies in one message. A single body may exceed it.
    pub message_bytes_max: usize,
    /// The maximum number of one node's batches that are assigned but not executed, which gives each node a
    /// fair share.
    pub origin_batches_max: usize,
    /// The maximum size of the bodies that are assigned but not executed. A primary assigns no more, and a
    /// backup, which may lag, holds at most twice as much. Costs that much memory while in use.
    pub open_bytes_max: usize,
    /// How many digests of executed slots stay in memory for lagging replicas, in addition to all those above
    /// the newest stable snapshot. A replica that is further behind needs the snapshot. Costs 32 bytes each.
    pub cache_entries_max: usize,
    /// The maximum size of the executed bodies that stay in memory. Older ones are read back from the log.
    /// The same amount may be on its way to the store, and after a start these are different values. So it
    /// costs this much memory, or twice as much.
    pub cache_bytes_max: usize,
    /// The maximum size of a snapshot chunk.
    pub chunk_bytes_max: usize,
    /// The maximum size of a new-view, which must fit into one log record.
    pub new_view_bytes_max: usize,
    /// Whether the group's keys are post-quantum, so that a new-view needs space for cosignatures.
    pub post_quantum: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            faulty_max: None,
            window: 2048,
            checkpoint_every: 512,
            snapshot_every: SNAPSHOT_EVERY,
            snapshot_bytes: SNAPSHOT_BYTES_MIN,
            request_timeout: Duration::from_millis(400),
            request_timeout_max: Duration::from_secs(8),
            status_every: Duration::from_millis(250),
            stall_after: Duration::from_millis(30),
            note_pause: Duration::ZERO,
            clock_skew_max_ms: 10_000,
            memory_mib_max: 0,
            sign_pre_prepares: true,
            sign_pause: Duration::ZERO,
            early_pre_prepares: false,
            client_macs: false,
            collect_from: usize::MAX,
            fast_path: true,
            defers_votes: true,
            shared_body_bytes_min: 8 << 10,
            proposals_max: 64,
            message_bytes_max: 256 << 10,
            origin_batches_max: 512,
            open_bytes_max: 256 << 20,
            cache_entries_max: 16 << 10,
            cache_bytes_max: 32 << 20,
            chunk_bytes_max: 128 << 10,
            new_view_bytes_max: NEW_VIEW_BYTES_MAX,
            post_quantum: false,
        }
    }
}

/// The maximum number of checkpoints in a view-change. A replica that learns decisions from peers may execute
/// up to two windows beyond its stable checkpoint.
pub(super) fn checkpoints_max(window: u64, checkpoint_every: u64) -> usize {
    (2 * window / checkpoint_every + 3) as usize
}

/// The maximum size of a view-change. Every slot of the window may be prepared. Few have a second accepted
/// value, which takes a faulty or crashed primary. If more do, only the newest are reported.
pub(super) fn change_bytes_max(window: u64, checkpoint_every: u64) -> usize {
    let slots = window as usize;
    Change::bytes_max(checkpoints_max(window, checkpoint_every), slots, slots / 4 + VALUES_MAX)
}

impl Options {
    /// The maximum bytes of values that a store applies while it saves a snapshot. Without this limit, a slow
    /// disk would let the log grow without bound.
    pub fn beside_snapshot_max(&self) -> u64 {
        self.snapshot_bytes.saturating_mul(4)
    }
    /// The quorum sizes for a group with this many members.
    pub(crate) fn quorum(&self, members: usize) -> Quorum {
        match self.faulty_max {
            Some(f) => Quorum::new(members, f)
                .expect("the configuration has checked that these nodes tolerate f faults"),
            None => Quorum::most(members),
        }
    }
    /// The size of a new-view that holds a quorum of view-changes, each as large as a correct replica may
    /// send.
    pub fn new_view_bytes(&self, quorum: Quorum) -> usize {
        let change = change_bytes_max(self.window, self.checkpoint_every);
        NewView::bytes_of(std::iter::repeat_n(change, quorum.exact()))
            + self.cosignature_bytes(quorum.exact())
    }
    /// The bytes that cosignatures add to a new-view with so many view-changes.
    pub(super) fn cosignature_bytes(&self, changes: usize) -> usize {
        if self.post_quantum { (changes + 1) * COSIGNATURE_BYTES } else { 0 }
    }
    /// Shrinks the window until such a new-view fits into `new_view_bytes_max`, so that a view can always
    /// begin. The default window is too large for more than 21 replicas.
    #[must_use]
    pub(crate) fn fitted(mut self, quorum: Quorum) -> Options {
        while self.new_view_bytes_max < self.new_view_bytes(quorum) && 1 < self.checkpoint_every {
            (self.window, self.checkpoint_every) = (self.window / 2, self.checkpoint_every / 2);
        }
        self
    }
    /// Raises `stall_after` to suit the group's size. After a stall, every member asks and answers every
    /// other, and that traffic must not cause the next stall.
    #[must_use]
    pub(crate) fn scaled_for(mut self, members: usize) -> Options {
        let most = self.status_every.min(self.request_timeout / 4);
        self.stall_after = self.stall_after.max(most.min(STALL_PER_MEMBER * members as u32));
        self
    }
    /// Panics if the options contradict each other. `config` has already reported such errors with better
    /// messages.
    pub fn check(&self) {
        assert!(1 <= self.checkpoint_every);
        assert!(2 * self.checkpoint_every <= self.window, "the window moves from checkpoint to checkpoint");
        assert!(self.snapshot_every.is_multiple_of(self.checkpoint_every) && 0 < self.snapshot_every);
        assert!(2 * self.window <= self.snapshot_every, "all snapshots but the newest are of stable states");
        assert!(Duration::ZERO < self.request_timeout && self.request_timeout <= self.request_timeout_max);
        assert!(Duration::ZERO < self.stall_after && self.stall_after <= self.status_every);
        assert!((1..=PROPOSALS_MAX).contains(&self.proposals_max) && 1 <= self.message_bytes_max);
        assert!(1 <= self.origin_batches_max && 1 <= self.chunk_bytes_max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::limits::{FRAME_BYTES_MAX, NODES_MAX};

    #[test]
    fn the_stall_threshold_grows_with_the_group_but_stays_well_below_the_timeout() {
        let stall_ms = |members| Options::default().scaled_for(members).stall_after.as_millis();
        assert_eq!([1, 4, 16, NODES_MAX].map(stall_ms), [30, 30, 80, 100]);
    }

    #[test]
    fn a_view_of_any_group_can_begin_with_a_quorum_of_full_windows() {
        for n in 1..=NODES_MAX {
            for quorum in (0..=Quorum::most(n).f()).filter_map(|f| Quorum::new(n, f)) {
                let options = Options::default().fitted(quorum);
                options.check();
                let bytes = options.new_view_bytes(quorum);
                assert!(bytes <= options.new_view_bytes_max && bytes < FRAME_BYTES_MAX, "{n}: {bytes}");
            }
            let usual = Options::default().fitted(Quorum::most(n)) == Options::default();
            assert_eq!(usual, n <= 21, "{n} replicas");
        }
    }
}
