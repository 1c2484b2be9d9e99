//! The limits and size settings of a HoneyBadgerBFT replica. An *epoch* is one run of the protocol, and a
//! *step* is one message within an epoch. The largest steps carry a *shard*, an erasure-coded fragment of a
//! proposal.

use super::proposal::{PROPOSAL_BATCHES_MAX, PROPOSAL_BYTES_MAX};
use crate::pbft::Sizes;
use crate::registry::Settings;
use quorate_core::limits::{APPEND_BYTES_MAX, FRAME_BYTES_MAX, KIB, MIB};

/// A replica takes part in this many epochs from its first unfinished one on, and drops the messages of later ones. Equal on all replicas.
pub const WINDOW: u64 = 8;
/// A replica begins at most this many epochs from its first unfinished one on. The rest of the window lets slower replicas keep up.
pub(super) const PIPELINE: u64 = 4;

/// The most bytes that encryption and the Merkle branch add to a proposal. If `f` is 0, one shard holds the
/// whole proposal.
const STEP_OVERHEAD_BYTES: usize = KIB;
const STEP_BYTES_MAX: usize = PROPOSAL_BYTES_MAX + STEP_OVERHEAD_BYTES;
const _: () = assert!(STEP_BYTES_MAX + KIB <= FRAME_BYTES_MAX, "any step fits a frame of its own");

#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    /// The size up to which a proposal is filled. A single batch may be larger.
    pub proposal_bytes: usize,
    pub proposal_batches_max: usize,
    /// The bytes of bodies in one read from the log, and so in one message of a catch-up. A single entry may be larger.
    pub read_bytes: usize,
    pub memory_mib_max: u32,
}

/// Returns the size of the largest step. It is capped at PBFT's largest record, because the simulator's small
/// logs accept nothing larger.
pub(super) fn step_bytes_max(settings: &Settings) -> usize {
    STEP_BYTES_MAX.min(settings.pbft.new_view_bytes_max)
}

/// Returns the default sizes. They have PBFT's type, because both protocols share that setting.
pub(crate) fn usual_sizes(settings: &Settings) -> Sizes {
    // An epoch holds up to 8 MiB, whatever the number of members.
    Sizes { message_bytes_max: 8 * MIB / settings.quorum.n(), proposals_max: usize::MAX, ..Sizes::usual() }
}

impl Options {
    pub fn from_settings(settings: &Settings) -> Options {
        let sizes = settings.pbft.sizes;
        let bytes_max = MIB.min(step_bytes_max(settings).saturating_sub(STEP_OVERHEAD_BYTES));
        Options {
            proposal_bytes: sizes.unwrap_or(usual_sizes(settings)).message_bytes_max.min(bytes_max),
            proposal_batches_max: sizes.map_or(usize::MAX, |s| s.proposals_max).min(PROPOSAL_BATCHES_MAX),
            read_bytes: sizes.map_or(usize::MAX, |s| s.message_bytes_max).min(APPEND_BYTES_MAX),
            memory_mib_max: settings.memory_mib_max,
        }
    }
}
