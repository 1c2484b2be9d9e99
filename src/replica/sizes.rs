//! Sizes that are not configurable: the capacities of rings between agents, and the size limits of what
//! passes through them. The simulator makes them small, so that rings and segments are often full.

use quorate_consensus::pbft;
use quorate_consensus::registry::Settings;
use quorate_core::limits::{BATCH_BYTES_MAX, NEW_VIEW_BYTES_MAX};
use quorate_runtime::config::Resolved;
use quorate_store as store;

/// The capacities of the rings between agents, and the size limits of what passes through them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// The capacity of a ring between two agents. It holds the output of several passes of the event loop, so
    /// a full ring means that the consumer is behind.
    pub ring_values: usize,
    /// The maximum number of requests that wait for the disk.
    pub disk_requests_max: usize,
    /// The capacity of rings that are rarely used.
    pub few: usize,
    /// The maximum size of a log record's body, and so of a batch of commands.
    pub body_max: usize,
    /// The maximum bytes of records that share one write of the log.
    pub log_batch_bytes: usize,
    /// The store's table has two to the power of this many buckets. Equal on all nodes of a cluster.
    pub bucket_bits: u32,
    /// The maximum size of a PBFT new-view message, which is also a log record. Equal on all nodes of a
    /// cluster.
    pub new_view_bytes_max: usize,
    /// The sizes of a PBFT group, if they differ from `pbft::Options::default`. Equal on all nodes of a
    /// cluster.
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
