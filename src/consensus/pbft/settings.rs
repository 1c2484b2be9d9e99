//! Derives PBFT's [`Options`] from a group's settings.

use super::Options;
use crate::{bft, registry};
use std::time::Duration;

/// The longest time that a record for which nothing waits is held back, so that it can share a write with
/// another (`Options::note_pause`). A busy group writes some other record sooner than this.
const NOTE_PAUSE: Duration = Duration::from_millis(20);

/// How long the primary collects assignments before it signs them together (`Options::sign_pause`). With this
/// pause, signing takes less than 1% of the primary's core.
const SIGN_PAUSE: Duration = Duration::from_millis(10);
/// The same in a post-quantum cluster, where a signature costs more.
const SIGN_PAUSE_POST_QUANTUM: Duration = Duration::from_millis(50);

/// The settings that only PBFT has. [`Options`] explains each.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Whether the primary signs its pre-prepares.
    pub sign_pre_prepares: bool,
    /// With at least this many members, the primary relays the votes.
    pub collect_from: usize,
    /// Whether a batch commits as soon as all replicas have accepted it.
    pub fast_path: bool,
    /// The view-change timeout.
    pub request_timeout: Duration,
    /// The size of the largest new-view message, which is also a log record.
    pub new_view_bytes_max: usize,
    /// Whether the cluster's keys are post-quantum.
    pub post_quantum: bool,
    /// Replaces the default sizes.
    pub sizes: Option<Sizes>,
}

/// The limits on a group's slots. [`Options`] says what each costs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// Slots between the watermarks.
    pub window: u64,
    /// Slots between checkpoints.
    pub checkpoint_every: u64,
    /// Slots between snapshots.
    pub snapshot_every: u64,
    /// Bytes of batches after which a snapshot is taken earlier.
    pub snapshot_bytes: u64,
    /// The maximum number of proposals in one pre-prepare.
    pub proposals_max: usize,
    /// The maximum size of the bodies in one message. A single body may exceed it.
    pub message_bytes_max: usize,
    /// The maximum number of one node's batches that are assigned but not executed.
    pub origin_batches_max: usize,
    /// Executed entries that stay in memory.
    pub cache_entries_max: usize,
}

impl Sizes {
    /// The default sizes with twice the window, and half as many checkpoints.
    pub(crate) fn doubled() -> Sizes {
        let usual = Sizes::usual();
        Sizes { window: 2 * usual.window, checkpoint_every: 2 * usual.checkpoint_every, ..usual }
    }
    /// The sizes of the default options.
    pub(crate) fn usual() -> Sizes {
        let options = Options::default();
        Sizes {
            window: options.window,
            checkpoint_every: options.checkpoint_every,
            snapshot_every: options.snapshot_every,
            snapshot_bytes: options.snapshot_bytes,
            proposals_max: options.proposals_max,
            message_bytes_max: options.message_bytes_max,
            origin_batches_max: options.origin_batches_max,
            cache_entries_max: options.cache_entries_max,
        }
    }
}

impl Options {
    /// The options of a group with these settings.
    pub fn from_settings(settings: &registry::Settings) -> Options {
        let (own, default) = (&settings.pbft, sized(settings.pbft.sizes, settings.memory_mib_max));
        Options {
            faulty_max: Some(settings.quorum.f()),
            sign_pre_prepares: own.sign_pre_prepares,
            client_macs: settings.client_macs,
            // Relayed votes carry MACs with keys from X25519, which a quantum computer could forge.
            collect_from: if own.post_quantum { usize::MAX } else { own.collect_from },
            fast_path: own.fast_path,
            defers_votes: !settings.fast_reads,
            clock_skew_max_ms: settings.clock_skew_max.as_millis() as u64,
            memory_mib_max: settings.memory_mib_max,
            request_timeout: own.request_timeout,
            request_timeout_max: default.request_timeout_max.max(8 * own.request_timeout),
            chunk_bytes_max: settings.snapshot_chunk_bytes,
            new_view_bytes_max: own.new_view_bytes_max,
            note_pause: NOTE_PAUSE,
            sign_pause: if own.post_quantum { SIGN_PAUSE_POST_QUANTUM } else { SIGN_PAUSE },
            post_quantum: own.post_quantum,
            // Without durability there is no disk write for a pre-prepare to overtake.
            early_pre_prepares: settings.is_durable,
            ..default
        }
        .scaled_for(settings.quorum.n())
        .fitted(settings.quorum)
    }
}

/// The default options, with `sizes` if given. As in Raft, a snapshot is also due after a number of bytes of
/// batches, which is at least a quarter of the memory limit. Without a memory limit the size of a snapshot is
/// unknown, so only the number of slots triggers it.
fn sized(sizes: Option<Sizes>, memory_mib_max: u32) -> Options {
    let default = Options::default();
    let snapshot_bytes = bft::snapshot_bytes(memory_mib_max);
    let default = Options { snapshot_bytes, ..default };
    sizes.map_or(default.clone(), |sizes| Options {
        window: sizes.window,
        checkpoint_every: sizes.checkpoint_every,
        snapshot_every: sizes.snapshot_every,
        snapshot_bytes: sizes.snapshot_bytes,
        proposals_max: sizes.proposals_max,
        message_bytes_max: sizes.message_bytes_max,
        origin_batches_max: sizes.origin_batches_max,
        cache_entries_max: sizes.cache_entries_max,
        ..default
    })
}
