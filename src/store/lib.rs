//! The store: the Redis keyspace as a deterministic state machine. It uses no clock, file or socket.
//!
//! [`Keyspace`] implements `quorate_core::machine::StateMachine`, and [`Store`] applies log entries to it.
//! `docs/internals/architecture.md` lists the modules.

pub mod commands;
mod error;
pub mod keyspace;
mod numbers;
mod options;
pub mod routing;
pub mod snapshot;
mod store;
mod table;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transcript;
pub mod values;

pub use commands::execute::catalog::FaultModel;
pub use commands::indexes::background::{GraphWork, IndexHold};
pub use commands::indexes::containment::is_panic_contained;
pub use commands::indexes::saved::{IndexId, IndexImage, SavedIndex};
pub use commands::indexes::scatter;
pub use commands::resize::backup::{BackupSource, Contents, RestoreOrder};
pub use commands::resize::digests::PieceDigest;
pub use commands::resize::source::CopyStep;
pub use commands::resize::target::probe as import_probe;
pub use commands::search::{BatchKind, Prepared};
pub use commands::state::crdt::Statistics as CrdtStatistics;
pub use commands::state::resize::CopyOrder;
pub use error::CommandError;
pub use error::Damage;
pub use keyspace::Keyspace;
pub use keyspace::compaction::CompactionBlockers;
pub use keyspace::storage::SnapshotPurpose;
pub use options::Options;
pub use quorate_core::machine::{Admission, Replies, Sessions};
pub use snapshot::export::ExportStep;
pub use store::{BUCKET_BITS, Loading, Store};
pub use table::HashKey;
pub use table::extents::Extent;
pub use table::format::{Header, bucket_bits_of, id_of};

/// Whether a batch holds keys that a resize copies from another partition.
pub fn is_import(batch: &[u8]) -> bool {
    batch.first() == Some(&routing::IMPORT)
}

/// Builds the read that measures how many bytes each partition would hold if the keys were divided among
/// `partitions`. It starts at hash bucket `bucket`, and does a bounded amount of work. Its reply is a bulk
/// string with the next bucket, or 0 at the end, and then the bytes of each partition, all as u64.
pub fn measure_batch(partitions: u32, bucket: u32) -> bytes::Bytes {
    routing::procedure::batch(routing::MEASURE, &[&partitions.to_le_bytes(), &bucket.to_le_bytes()])
}
