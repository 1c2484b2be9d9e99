//! The write-ahead log: one stream per shard, shared by the shard's groups.
//!
//! The principal type is [`Log`], which [`LogAgent`] connects to the replica. A record is a byte string with
//! a group, a kind and a slot (`wire::hop::Stored`), and this module does not interpret the bytes. Records
//! are grouped into *batches*, each of which is one durable write. Batches are appended to *segments*: files
//! of fixed size that are zeroed once and then reused indefinitely. Each record has an increasing sequence
//! number, its *ticket*. Durability is reported as the highest ticket up to which all records are on stable
//! storage. An *incarnation* is one run of the node, and the `superblock` is the file that numbers them.
//!
//! ```text
//! segment   header block | batch | batch | ... | unused
//! batch     header | record | record | ... | zeros up to a multiple of 4096 bytes
//! record    header | metadata | body
//! ```
//!
//! `record` and `segment` define these formats. `writer` tracks the writes in flight, and `compact` creates
//! and reuses segments. `scan` and `recover` read the log after a crash, and `fetch` reads old entries.
//!
//! Segments are released oldest first (`retire`). When an idle or stalled group still needs the oldest one,
//! its live records are copied (`rewrite`) to the *archive* (`archive`), which recovery reads before the
//! segments (`live`).
//!
//! The `mirror` is a second copy of everything except the bodies of entries. `repair` restores the files from
//! it, and `scrub` looks for damage.
//!
//! # Distinguishing a torn tail from damage
//!
//! Every batch contains its predecessor's checksum, so the batches after a bad one can be reached only by
//! skipping it. Every batch header also records two facts that held when it was submitted: up to which batch
//! the log was durable, and the oldest segment still needed.
//!
//! A bad batch that a later header records as durable is damage. The node may have acknowledged its contents,
//! so it must not continue without them (protocol-aware recovery, Alagappan et al., FAST '18). A bad batch
//! that no header records as durable is the torn tail of the previous run, and is truncated. After a short
//! idle period the log writes an empty batch as a *durability marker*, so the last acknowledged batch is
//! ambiguous only for that period.
//!
//! # Why batches after a truncation never become valid again
//!
//! The batch that reuses a truncated batch's number carries the new run's incarnation number, so its checksum
//! differs and the old successors no longer chain to anything. The facts in their headers remain true,
//! because none of them records a truncated batch as durable. The truncated batch itself is erased, because
//! its replacement may be written to the next segment.

pub(crate) mod agent;
mod archive;
pub(crate) mod compact;
mod erase;
pub mod error;
pub(crate) mod fetch;
mod files;
mod flush_delay;
pub(crate) mod index;
pub mod inspect;
mod live;
mod mirror;
pub mod offline;
pub mod record;
pub(crate) mod recover;
mod repair;
mod retire;
mod rewrite;
pub(crate) mod scan;
mod scrub;
pub mod segment;
pub mod superblock;
mod sync_delay;
pub(crate) mod writer;

#[cfg(test)]
mod tests;

pub use agent::{LogAgent, LogStatus, Rings};
pub use erase::Erasure;
pub use error::{Fatal, LogError};
pub use mirror::MIRRORED_BODY_BYTES_MAX;
pub use repair::{BodyPlace, MissingBody, has_unknown_end, restore_headers};
pub use rewrite::bytes_max;
pub use scrub::Health;
pub use superblock::{Superblock, SuperblockError};
pub use sync_delay::SyncDelay;
pub use writer::Log;

use crate::io::driver;
use quorate_core::base::NodeId;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The version of the on-disk formats of the superblock, segments, batches and records.
pub const FORMAT_VERSION: u32 = 1;

/// The owner of a log. Every header and checksum covers it, so another node's data never passes verification here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The cluster's id, which was chosen at random when the cluster was created.
    pub cluster: [u8; 16],
    /// The node's id.
    pub node: NodeId,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} of cluster ", self.node)?;
        self.cluster.iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

/// Returns the directory of a shard's segments within a node's data directory.
pub fn directory(data: &Path, shard: u16) -> PathBuf {
    data.join(if shard == 0 { "wal".to_string() } else { format!("wal-{shard}") })
}

/// The configuration of one shard's log.
#[derive(Clone, Debug)]
pub struct Options {
    /// The directory of the segments, which must exist.
    pub directory: PathBuf,
    /// The cluster and node that own the log.
    pub identity: Identity,
    /// The index of the shard on its node.
    pub shard: u16,
    /// The node's incarnation number (`Superblock::generation`), which is higher than that of every earlier run.
    pub generation: u64,
    /// Whether an earlier run has recovered this log (`Superblock::established`). If so, an empty directory means that it was wiped.
    pub established: bool,
    /// The size of a segment. With larger segments the log switches files less often, but each new one must be filled with zeros once.
    pub segment_bytes: u32,
    /// The most bytes that are grouped into one write.
    pub batch_bytes: usize,
    /// The maximum size of a record's body.
    pub body_max: usize,
    /// How many batches may be in flight. More of them hide the disk's latency, but lengthen the tail that a crash leaves ambiguous.
    pub window: usize,
    /// How many spare segments are prepared in advance.
    pub spares: usize,
    /// Whether each batch is synced. With `durability = "none"`, nothing waits for the log, which then writes only occasionally, and a
    /// crash may lose acknowledged writes.
    pub durable: bool,
    /// How long the log must be idle before it writes a durability marker for the newest batch.
    pub marker_delay: Duration,
}

impl Options {
    /// Returns a node's default options.
    pub fn usual(directory: PathBuf, identity: Identity, generation: u64, established: bool) -> Options {
        Options {
            directory,
            identity,
            shard: 0,
            generation,
            established,
            segment_bytes: 64 << 20,
            batch_bytes: 64 << 10,
            body_max: 1 << 20,
            window: 4,
            spares: 1,
            durable: true,
            marker_delay: Duration::from_millis(50),
        }
    }
    /// Panics if the options contradict each other. `config` has already validated those that a user can set.
    pub(crate) fn check(&self) {
        let block = driver::ALIGN;
        assert!(
            (self.segment_bytes as usize).is_multiple_of(block) && self.batch_bytes.is_multiple_of(block)
        );
        assert!(block + record::batch_bytes(self.body_max) <= self.segment_bytes as usize);
        assert!(2 * block <= self.batch_bytes && self.batch_bytes + block <= self.segment_bytes as usize);
        assert!(0 < self.window && 0 < self.spares && 0 < self.generation);
    }
}
