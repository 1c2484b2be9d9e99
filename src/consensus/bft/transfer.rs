//! Certified state transfer, as a protocol core sees it: a lagging replica accepts a state from any peer if
//! it matches a digest that a quorum has signed.
//!
//! 1. The core requests the state's digest at the same slots on every replica (`Outbox::digest`), and a
//!    snapshot at some of them.
//! 2. It collects a quorum's signatures on one digest, in its own messages.
//! 3. A lagging replica fetches that state from any peer and passes on each chunk with the digest
//!    (`Outbox::install_certified`).
//! 4. The node checks the chunks against the digest. It answers `Input::Wanted` if parts are missing,
//!    `Input::Poisoned` if the data is false, or `Input::Installed`.

pub use quorate_core::wire::hop::Certified;

/// Slots between snapshots.
pub(crate) const SNAPSHOT_EVERY: u64 = 8192;
/// A snapshot is taken before `SNAPSHOT_EVERY` slots have passed only if their batches have at least this
/// many bytes.
pub(crate) const SNAPSHOT_BYTES_MIN: u64 = 256 << 20;

/// The bytes of batches that cause a snapshot. Without a memory limit the state may be of any size, so only slots count.
pub(crate) fn snapshot_bytes(memory_mib_max: u32) -> u64 {
    match memory_mib_max {
        0 => u64::MAX,
        mib => SNAPSHOT_BYTES_MIN.max((u64::from(mib) << 20) / 4),
    }
}

/// Like `snapshot_bytes`, for a group with incremental snapshots, whose cost depends only on what has
/// changed.
pub(crate) fn short_log_bytes(memory_mib_max: u32) -> u64 {
    match memory_mib_max {
        0 => u64::MAX,
        mib => ((u64::from(mib) << 20) / 8).clamp(SNAPSHOT_BYTES_MIN, 4 * SNAPSHOT_BYTES_MIN),
    }
}

/// When a core requests digests and snapshots. Equal on all replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CheckpointSchedule {
    /// Most slots that may be open above the last stable checkpoint.
    pub window: u64,
    /// Slots between digests.
    pub checkpoint_every: u64,
    /// Slots between snapshots.
    pub snapshot_every: u64,
    /// Most bytes of batches that the store may apply while it writes one snapshot.
    pub bytes_during_snapshot_max: u64,
}
