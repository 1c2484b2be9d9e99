//! Sizes that no operator chooses: what stands between agents, and the largest things that pass. The simulator makes them small, so
//! that every full ring and every full segment is met often.

use quorate_consensus::pbft;
use quorate_consensus::registry::Settings;
use quorate_core::limits::{BATCH_BYTES_MAX, NEW_VIEW_BYTES_MAX};
use quorate_runtime::config::Resolved;
use quorate_store as store;

/// The capacities of the rings between agents, and the size limits of what passes through them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// Values that fit between two agents: several bursts, so that a full ring means that the other side is behind.
    pub ring_values: usize,
    /// Errands that wait for disk.
    pub disk_requests_max: usize,
    /// Values of rings of rare values.
    pub few: usize,
    /// Largest body of a log record, so of a batch of commands.
    pub body_max: usize,
    /// Up to how many bytes of records share a write of the log.
    pub log_batch_bytes: usize,
    /// The store's table has two to the power of this many buckets. Equal on all nodes of a cluster.
    pub bucket_bits: u32,
    /// Largest new-view of a PBFT group, which is a record of the log too. Equal on all nodes of a cluster.
    pub new_view_bytes_max: usize,
    /// Of a PBFT group, where they are not those of `pbft::Options::default`. Equal on all nodes of a cluster.
    pub pbft: Option<pbft::Sizes>,
}

impl Sizes {
    /// The sizes that a real node uses.
    pub const NODE: Sizes = Sizes {
        ring_values: 4096,
        disk_requests_max: 256,
        few: 256,
        body_max: BATCH_BYTES_MAX,
        log_batch_bytes: 64 << 10,
        bucket_bits: store::BUCKET_BITS,
        new_view_bytes_max: NEW_VIEW_BYTES_MAX,
        pbft: None,
    };

    /// The settings of the group's protocol, with these sizes.
    pub fn protocol_settings(&self, config: &Resolved) -> Settings {
        let mut settings = config.protocol_settings();
        (settings.pbft.new_view_bytes_max, settings.pbft.sizes) = (self.new_view_bytes_max, self.pbft);
        settings
    }
}
