//! What a PBFT group can be tuned by, with what each knob costs.
//!
//! Memory is bounded in bytes as well as slots, because a window could otherwise hold 2,048 values of 1 MiB.
//!
//! - Values that the primary has assigned but not executed: 256 MiB (`open_bytes_max`). Beyond that, it reports overload.
//! - Unexecuted values at a backup, which may lag: twice that. Beyond that, it treats them as lost.
//! - Executed values (`executed`): the newest 32 MiB, or 512 KiB while all replicas keep up; after a start, 2 MiB plus an eighth of the
//!   bytes executed. Beyond that, they are read from the log on request; votes and view changes need only digests.
//! - Values waiting for the store (`deliver`): 32 MiB. Beyond that, decided slots wait, and the primary is not blamed.
//! - The log after the newest snapshot, at startup: the newest 32 MiB. Beyond that, the rest is read as the store applies it.
//!
//! Progress requires two exceptions: a replica always accepts the value of the next slot to execute, and the initial values of a new view.

use super::normal::PROPOSALS_MAX;
use super::slots::VALUES_MAX;
use crate::bft::{Quorum, SNAPSHOT_BYTES_MIN, SNAPSHOT_EVERY};
use quorate_core::crypto::COSIGNATURE_BYTES;
use quorate_core::limits::NEW_VIEW_BYTES_MAX;
use quorate_core::wire::pbft::{Change, NewView};
use std::time::Duration;

/// The time per member by which [`Options::scaled_for`] scales `stall_after`.
const STALL_PER_MEMBER: Duration = Duration::from_millis(5);

/// Times and limits of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// How many replicas may lie. `None` for as many as the group can bear.
    pub faulty_max: Option<usize>,
    /// Slots between the low and the high water mark (L): what may be undecided or not yet stable. Costs that many places.
    pub window: u64,
    /// Slots between checkpoints (K). Each costs a digest of what the store has changed since the last.
    pub checkpoint_every: u64,
    /// Slots between snapshots, a multiple of `checkpoint_every` and at least two windows, so that at most the newest is not stable yet:
    /// what a replica that was away needs one for.
    pub snapshot_every: u64,
    /// After so many bytes of values a snapshot is made at the next checkpoint already: large values make no long log. Equal at all
    /// replicas, or some have no word for what others have snapshots of. Each costs writing the whole state.
    pub snapshot_bytes: u64,
    /// After which wait for the execution of a request the primary is suspected; doubles with each view that fails.
    pub request_timeout: Duration,
    /// The upper limit of the doubling view-change timeout.
    pub request_timeout_max: Duration,
    /// How often a replica says where it stands while something stands still, and four times as rarely otherwise. Costs a small message a
    /// peer.
    pub status_every: Duration,
    /// After which standstill of something under way it says so earlier, at the earliest: not before slots have had the time that they
    /// take.
    pub stall_after: Duration,
    /// How long the record that a slot is decided, for which nobody waits, may wait for another to share a write with.
    pub note_pause: Duration,
    /// How far ahead of the own wall clock a primary's stamp may be, in milliseconds.
    pub clock_skew_max_ms: u64,
    /// See `Entry::memory_mib_max`. Equal at all replicas.
    pub memory_mib_max: u32,
    /// The primary signs what it assigns: what convicts one that assigns two values to a slot. Costs the primary a signature every
    /// `sign_pause`, or a message; backups look at it when two contradict each other, and now and then.
    pub sign_pre_prepares: bool,
    /// For how long assignments wait to be signed together (`signing`); so long a lying primary may part backups without leaving proof. With
    /// zero each pre-prepare is signed before it is sent: the longest step on the way of a lone request. Where votes are collected it always is.
    pub sign_pause: Duration,
    /// A pre-prepare need not wait for the primary's disk (`early`). Costs the primary a prepare, and its view when it restarts.
    pub early_pre_prepares: bool,
    /// Native clients may vouch for a batch by a tag for each replica instead of a signature (`client_macs`). Spares both sides the signature.
    pub client_macs: bool,
    /// From so many members on votes go by way of the primary (`collect`). Costs two more hops a batch; spares 2 n^2 - 5 n messages.
    pub collect_from: usize,
    /// What all have accepted is decided without commits (`fast`). Costs a short wait when one of them falls silent.
    pub fast_path: bool,
    /// Whoever is not waited for may be told of votes later (`defers_votes`). Not where clients read beside the log, for they ask everybody.
    pub defers_votes: bool,
    /// Most proposals in one pre-prepare.
    pub proposals_max: usize,
    /// Most bytes of bodies in one message, but at least one body.
    pub message_bytes_max: usize,
    /// Most batches of one node that are assigned and not executed: a fair share for each.
    pub origin_batches_max: usize,
    /// Most bytes of the bodies of values that are assigned and not executed: a primary assigns no more, and a backup, which may be behind,
    /// takes at most twice as much. Costs that much memory while it is used.
    pub open_bytes_max: usize,
    /// Executed slots whose digests stay in memory for replicas behind, beside all above the newest stable snapshot: whoever is behind
    /// these needs that. Costs 32 bytes each.
    pub cache_entries_max: usize,
    /// Most bytes of the bodies of executed values that stay in memory with them; older ones are read back from the log. As many may be on
    /// their way to the store, after a start others than these. Costs that much memory, or twice as much.
    pub cache_bytes_max: usize,
    /// Most bytes of one piece of a snapshot.
    pub chunk_bytes_max: usize,
    /// Most bytes of a new-view, which is one record of the log.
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

/// Checkpoints of a view-change at most. Whoever is told what is decided executes up to two windows before that is stable.
pub(super) fn checkpoints_max(window: u64, checkpoint_every: u64) -> usize {
    (2 * window / checkpoint_every + 3) as usize
}

/// Bytes of a view-change at most. Every slot of the window may have prepared. Few have a second value, which only a primary that lies or
/// falls brings about; of more than these the newest are told.
pub(super) fn change_bytes_max(window: u64, checkpoint_every: u64) -> usize {
    let slots = window as usize;
    Change::bytes_max(checkpoints_max(window, checkpoint_every), slots, slots / 4 + VALUES_MAX)
}

impl Options {
    /// So many bytes of values a store applies at most while it makes a snapshot, or a slow disk would have a log without bound.
    pub fn beside_snapshot_max(&self) -> u64 {
        self.snapshot_bytes.saturating_mul(4)
    }
    /// How many of so many members must agree.
    pub(crate) fn quorum(&self, members: usize) -> Quorum {
        match self.faulty_max {
            Some(f) => Quorum::new(members, f).expect("config has checked that so many bear f liars"),
            None => Quorum::most(members),
        }
    }
    /// Bytes of the new-view of a quorum's view-changes, each as long as a correct replica may send it.
    pub fn new_view_bytes(&self, quorum: Quorum) -> usize {
        let change = change_bytes_max(self.window, self.checkpoint_every);
        NewView::bytes_of(std::iter::repeat_n(change, quorum.exact()))
            + self.cosignature_bytes(quorum.exact())
    }
    /// The bytes that cosignatures add to a new-view with so many view-changes.
    pub(super) fn cosignature_bytes(&self, changes: usize) -> usize {
        if self.post_quantum { (changes + 1) * COSIGNATURE_BYTES } else { 0 }
    }
    /// The same with a window so small that a view can always begin: that new-view fits. Of more than 21 replicas the usual one is
    /// too large.
    #[must_use]
    pub(crate) fn fitted(mut self, quorum: Quorum) -> Options {
        while self.new_view_bytes_max < self.new_view_bytes(quorum) && 1 < self.checkpoint_every {
            (self.window, self.checkpoint_every) = (self.window / 2, self.checkpoint_every / 2);
        }
        self
    }
    /// The same with a standstill that suits so many members. All of them ask all others then, and are answered, which must not
    /// be the next standstill.
    #[must_use]
    pub(crate) fn scaled_for(mut self, members: usize) -> Options {
        let most = self.status_every.min(self.request_timeout / 4);
        self.stall_after = self.stall_after.max(most.min(STALL_PER_MEMBER * members as u32));
        self
    }
    /// Panics when the options contradict each other. `config` says it more kindly before.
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
    fn many_members_bear_a_longer_standstill_but_ask_long_before_they_suspect_their_primary() {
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
