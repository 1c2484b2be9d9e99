//! The write-ahead log: one stream per shard, shared by the shard's groups.
//!
//! A record is bytes with a group, a kind and a slot (`wire::hop::Stored`); this module does not interpret
//! the bytes. Records are grouped into *batches*, each of which is one durable write. Batches are appended to
//! *segments*: files of fixed size that are zeroed once and then reused indefinitely. Durability is reported
//! as one increasing number, the highest ticket up to which all records are on stable storage.
//!
//! ```text
//! segment   header block | batch | batch | ... | unused          record.rs, segment.rs: the bytes
//! batch     header | record | record | ... | zeros to 4096       writer.rs: what is in flight; compact.rs: segments made and reused
//! record    head | meta | body                                   scan.rs, recover.rs: after a crash; fetch.rs: old entries
//! ```
//!
//! Segments leave the log oldest first (`retire`). When an idle or stalled group pins the oldest one, its live
//! records are copied (`rewrite`) to the *archive* (`archive`), which recovery reads before the segments (`live`).
//!
//! # Distinguishing a torn tail from damage
//! Every batch contains its predecessor's checksum, so the batches after a bad one can be reached only by
//! skipping it. Every batch header also records two facts that held when it was submitted: up to which batch
//! the log was durable, and the oldest segment still needed.
//!
//! A bad batch that a later header records as durable is damage. The node may have acknowledged its contents,
//! so it must not continue without them (protocol-aware recovery, Alagappan et al., FAST '18). A bad batch
//! that no header records as durable is the torn tail of the previous run, and is truncated. After a short
//! idle period the log writes an empty batch as a durability marker (a *seal*), so the last acknowledged
//! batch is ambiguous only for that period.
//!
//! # Why batches after a truncation never become valid again
//! The batch that reuses a truncated batch's number carries the new run's generation, so its checksum differs
//! and the old successors no longer chain to anything. What their headers record remains true, because none
//! of them records a truncated batch as durable. The truncated batch itself is erased, because its
//! replacement may be written to the next segment.

pub mod agent;
mod archive;
pub mod compact;
pub mod error;
pub mod fetch;
mod files;
mod flush_delay;
pub mod index;
pub mod inspect;
mod live;
pub mod offline;
pub mod record;
pub mod recover;
mod retire;
mod rewrite;
pub mod scan;
pub mod segment;
pub mod superblock;
pub mod writer;

#[cfg(test)]
mod tests;

pub use agent::{LogAgent, Rings, Told};
pub use archive::Mark as ArchiveMark;
pub use error::{Fatal, LogError};
pub use rewrite::bytes_max;
pub use superblock::{Superblock, SuperblockError};
pub use writer::Log;

use crate::io::driver;
use quorate_core::base::NodeId;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Version of the bytes on disk: superblock, segments, batches, records.
pub const FORMAT_VERSION: u32 = 1;

/// Whose log this is. It is bound into every header and checksum, so that another node's bytes never verify here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Drawn when the cluster was made.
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

/// Where a shard's segments are in a node's data directory.
pub fn directory(data: &Path, shard: u16) -> PathBuf {
    data.join(if shard == 0 { "wal".to_string() } else { format!("wal-{shard}") })
}

/// How a shard's log is kept.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where the segments are. It exists.
    pub directory: PathBuf,
    /// The cluster and node that own the log.
    pub identity: Identity,
    /// Which of the node's shards.
    pub shard: u16,
    /// This life of the node (`Superblock::generation`). Above that of every earlier life.
    pub generation: u64,
    /// An earlier life has recovered this log (`Superblock::established`), so an empty directory means that it was wiped.
    pub established: bool,
    /// Size of a segment. Larger ones change less often; a new one costs that many bytes of zeros, once.
    pub segment_bytes: u32,
    /// Up to how many bytes share a write.
    pub batch_bytes: usize,
    /// Largest body of a record.
    pub body_max: usize,
    /// How many batches may be in flight. More hide the disk's latency, and lengthen what a crash leaves ambiguous.
    pub window: usize,
    /// How many segments are kept ready ahead of need.
    pub spares: usize,
    /// Each batch is synced. Otherwise (`durability = "none"`) nobody waits for the log, which writes now and then, and a crash may lose what
    /// was acknowledged.
    pub durable: bool,
    /// After how long a quiet the newest batch's durability is written down.
    pub seal_after: Duration,
}

impl Options {
    /// What a node uses unless told otherwise.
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
            seal_after: Duration::from_millis(50),
        }
    }
    /// Panics when the settings contradict each other; `config` has checked them before.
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

/// Takes the first of a queue if it is of that kind.
fn pop_if<T>(queue: &mut std::collections::VecDeque<T>, is: impl FnOnce(&T) -> bool) -> Option<T> {
    if queue.front().is_some_and(is) { queue.pop_front() } else { None }
}
