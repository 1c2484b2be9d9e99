//! Replicated state machines: the [`StateMachine`] trait, and the [`Applier`] that drives one with a group's
//! committed entries.
//!
//! The applier holds what every group needs whatever its data is: deduplication, the reply cache, the
//! membership, the feature level and the applied position. A machine only executes commands and saves and
//! restores its data. Nothing here does I/O or reads a clock.
//!
//! A batch's *origin* is the front end or client that submitted it. The *sessions* record the last applied
//! batch of each origin, and are stored together with the reply cache and the membership.
//!
//! | to get | implement |
//! |---|---|
//! | a machine in four methods, whose snapshots are made in one piece | [`SimpleMachine`], and wrap it in [`Buffered`] |
//! | snapshots that are made in steps while entries are applied | [`StateMachine`] |
//! | state digests, which Byzantine groups certify | [`Digestible`] |
//! | state transfer that fetches and verifies only the differing ranges | [`Ranged`] |

mod applier;
pub mod era;
mod level;
pub mod memory_alarm;
pub mod pool;
pub mod quota;
pub mod reply_cache;
pub mod sessions;
mod simple;
#[cfg(test)]
mod tests;
pub mod transfer;

pub use applier::{Applier, Position, Restoring};
pub use sessions::{Admission, Sessions};
#[cfg(test)]
pub(crate) use simple::RestoreError;
pub use simple::{Buffered, SimpleMachine};

use crate::base::{Digest, Origin, Slot, Stamp};
use crate::crypto::VerifyingKey;
use crate::wire::hop::SnapshotId;
use bytes::Bytes;

/// The replies to the commands of a batch, concatenated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Replies {
    /// The replies, in the machine's encoding.
    pub bytes: Vec<u8>,
    /// For each command, the offset in `bytes` at which its reply ends.
    pub ends: Vec<u32>,
    /// The cost of producing the replies, in bytes. It includes discarded replies and data that was only examined.
    pub spent: usize,
}

/// What a machine may know about the entry that it applies. It is equal on all replicas.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// The entry's index in the log. It is also a deterministic seed for random choices.
    pub slot: Slot,
    /// The log's time, which never decreases.
    pub now: Stamp,
    /// Who submitted the batch.
    pub origin: Origin,
    /// The feature level in force.
    pub level: u64,
    /// The limit on [`StateMachine::size_bytes`] that the leader put into the entry or the members have voted for, or 0 for none. The machine enforces it.
    pub size_bytes_max: u64,
    /// The operator's key in the replicated membership. `None` in epoch 0, whose membership is in the configuration.
    pub operator: Option<VerifyingKey>,
}

/// The data of a group and the commands on it. An [`Applier`] calls all methods, on one thread.
///
/// An implementation must:
///
/// - **Be deterministic.** State and replies depend only on the arguments of earlier calls to `advance` and `apply`. They must not depend
///   on a clock, on entropy, on the order of a randomly seeded map, on queries, or on whether the state was restored from a snapshot.
/// - **Accept any bytes.** A committed batch cannot be rejected, and a panic would stop every replica. Answer an invalid command with an
///   error reply. Snapshot bytes may be corrupt too.
/// - **Not block.** The thread also serves the network and the log. Methods with a `budget` do about that much work and return.
///
/// It need not detect retries, track members or its position, or store anything durably: after a restart it gets the newest snapshot and
/// then the entries that follow it.
pub trait StateMachine {
    /// A snapshot that is being read. It is separate from the live state until [`install`](Self::install).
    type Restore;
    /// Why a snapshot is invalid.
    type Error: std::error::Error;

    /// Executes a batch. Each batch arrives at most once, and the batches of one origin arrive in the order
    /// in which it sent them.
    ///
    /// With `replies`, append one reply per command. Without, no client waits at this replica; the state must
    /// change in the same way.
    ///
    /// A member's vote arrives as an empty batch whose `origin.lane` is [`crate::wire::level::LANE`],
    /// [`era::LANE`] or `quota::LANE`. It must have no effect.
    fn apply(&mut self, batch: &[u8], context: &Context, replies: Option<&mut Replies>);

    /// Executes a read-only batch at feature level `level`, and appends one reply per command.
    ///
    /// Only some replicas see a query, so it must not change replicated state. Answer a write with an error reply.
    fn query(&mut self, batch: &[u8], level: u64, replies: &mut Replies);

    /// Sets the eviction policy. It is called before each `apply` if the memory quota has ever changed.
    #[doc(hidden)]
    fn set_eviction(&mut self, _policy: quota::Eviction) {}

    /// Sets the limit that the members have voted for ([`pool`]). It is called before each `apply` while there
    /// is one.
    #[doc(hidden)]
    fn set_pool_limit(&mut self, _bytes: u64) {}

    /// Says whether the members are out of memory. While `is_full`, the state must not grow. It is called
    /// before each `apply` if a member has ever been out of memory.
    #[doc(hidden)]
    fn set_full(&mut self, _is_full: bool) {}

    /// Removes a bounded part of what deleted and overwritten data has left in the state. It is called instead of `apply`.
    #[doc(hidden)]
    fn purge(&mut self) {}

    /// Returns the log's time at an entry with this timestamp, given the time `previous` at the entry before.
    /// The time may go back only where no other replica shares the log.
    #[doc(hidden)]
    #[inline]
    fn entry_time(&mut self, previous: Stamp, timestamp: Stamp, _level: u64) -> Stamp {
        previous.max(timestamp)
    }

    /// Advances the log's time to `now`. It is called first for every entry, also for those that never reach `apply`.
    ///
    /// `entry_bytes` is the size of the entry's body, by which a machine can scale its expiry work.
    fn advance(&mut self, _now: Stamp, _entry_bytes: usize) {}

    /// The log time at which the state next changes without a command. An idle leader then appends an empty entry.
    fn next_deadline(&self) -> Option<Stamp> {
        None
    }

    /// Whether the last entry has left work that is too long for one call, such as a large computation.
    ///
    /// The work belongs to that entry: it is finished before the next entry, query, snapshot or digest begins. It may change the state,
    /// but not depending on how it is cut into steps. `install` abandons it.
    fn has_work(&self) -> bool {
        false
    }

    /// Does a part of the work that `has_work` reports. One call should take well under a millisecond.
    fn work_step(&mut self) {}

    /// The logical size of the state, equal on all replicas. It schedules snapshots and is compared with the memory limit.
    fn size_bytes(&self) -> u64;

    /// Frees about `budget` objects that are no longer part of the state, and returns how many it freed.
    fn reclaim(&mut self, _budget: usize) -> usize {
        0
    }

    /// Begins the snapshot `id` of the current state. The previous snapshot has ended.
    ///
    /// - Entries are applied while the snapshot is written. They must not show in it.
    /// - It must contain `id` and `sessions` (see [`Sessions::encode_sections`]), or a restored replica would apply retries again.
    /// - Its last 32 bytes must be the BLAKE3 hash of all bytes before them, so that it can be checked without parsing it.
    fn begin_snapshot(&mut self, id: SnapshotId, sessions: &Sessions);

    /// Serializes about `budget` more bytes. Returns true once the rest of the snapshot is ready in chunks.
    fn snapshot_step(&mut self, budget: usize) -> bool;

    /// Takes the next chunk of the snapshot, if one is ready. Chunks should have at most 128 KiB.
    fn snapshot_chunk(&mut self) -> Option<Bytes>;

    /// The bytes of chunks that are ready and not yet taken.
    fn snapshot_ready_bytes(&self) -> usize;

    /// An estimate of how much of [`size_bytes`](Self::size_bytes) has not been taken yet. With 0, the snapshot is written without pauses.
    fn snapshot_remaining(&self) -> u64 {
        0
    }

    /// Ends the snapshot, complete or not.
    fn end_snapshot(&mut self);

    /// Begins to read the snapshot `id`.
    fn begin_restore(&self, id: SnapshotId) -> Self::Restore;

    /// Reads the next bytes of the snapshot. Chunk boundaries are arbitrary.
    fn restore_chunk(restore: &mut Self::Restore, chunk: &[u8]) -> Result<(), Self::Error>;

    /// Checks that the snapshot is complete, intact and the expected one, and returns the sessions stored in it.
    fn finish_restore(&self, restore: &mut Self::Restore) -> Result<Sessions, Self::Error>;

    /// Replaces the state with a snapshot that passed `finish_restore`, and abandons any snapshot or digest in progress.
    fn install(&mut self, restore: Self::Restore);

    /// Disposes of a snapshot that will not be installed. A large one can be left to [`reclaim`](Self::reclaim).
    fn discard(&mut self, _restore: Self::Restore) {}
}

/// A machine whose state has a digest. Byzantine groups certify it at checkpoints, and operators compare replicas by it.
///
/// Replicas that applied the same entries must get the same digest, whatever snapshots they restored. The digest must be collision
/// resistant and cover everything that a snapshot restores, because a faulty replica can forge whatever it leaves out.
pub trait Digestible: StateMachine {
    /// Begins a digest of the current state. The previous one has finished.
    ///
    /// The result must cover `sessions`, the digest of the applier's state. Entries applied after this call must not affect it.
    fn begin_digest(&mut self, sessions: Digest);

    /// Hashes about `budget` more bytes. Returns the digest once it is complete.
    fn digest_step(&mut self, budget: usize) -> Option<Digest>;

    /// The work that is left, in nodes of a hash tree. With 0, the digest is computed without pauses.
    fn digest_remaining(&self) -> usize {
        0
    }
}

/// A machine whose snapshots consist of numbered ranges that can be verified one by one. [`transfer`] fetches them.
///
/// A *manifest* holds the sessions and the digest and length of each range, and hashes to the digest of the state. Manifests and ranges
/// come from untrusted peers: no bytes may cause a panic, and nothing may be accepted that the certified digest does not cover.
pub trait Ranged: Digestible {
    /// The settings that determine how the state is divided into ranges. They are equal on all replicas.
    type Layout;
    /// Describes the ranges of a local snapshot.
    type Index;
    /// A snapshot that is being assembled from a verified manifest and its ranges, in any order.
    type Assembly;

    /// An exclusive upper bound on the size of a manifest, which is buffered before it can be verified.
    fn manifest_bytes_max(layout: &Self::Layout) -> u64;

    /// Verifies that `manifest` describes the snapshot `id` and hashes to `digest`. Also returns the first bytes of the snapshot.
    fn begin_assembly(
        manifest: &[u8],
        id: &SnapshotId,
        layout: &Self::Layout,
        digest: Digest,
    ) -> Result<(Self::Assembly, Vec<u8>), Self::Error>;

    /// The numbers of all ranges in the manifest, in ascending order.
    fn ranges(assembly: &Self::Assembly) -> Vec<u32>;

    /// The certified length of a range.
    fn range_bytes(assembly: &Self::Assembly, range: u32) -> usize;

    /// Whether the local snapshot has this range with the certified digest.
    fn has_range(assembly: &Self::Assembly, local: &Self::Index, range: u32) -> bool;

    /// Adds a range if `bytes` match its certified digest, and returns whether they did. They are then the next bytes of the snapshot.
    fn add_range(assembly: &mut Self::Assembly, range: u32, bytes: &[u8]) -> bool;

    /// Returns the last bytes of the snapshot, after all ranges were added.
    fn finish_assembly(assembly: Self::Assembly) -> Result<Vec<u8>, Self::Error>;

    /// The error for a transfer that is continued before it has a manifest.
    fn missing_manifest() -> Self::Error;
}
