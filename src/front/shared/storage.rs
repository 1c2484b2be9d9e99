//! What the front ends know of the node's cache and of its values on disk.

/// Provides [`StorageFigures`].
pub trait StorageSource: Send + Sync + std::panic::RefUnwindSafe {
    /// Whether a read may have to wait for the disk. The answer may be a second old.
    fn has_cold_values(&self) -> bool;
    /// The sums over all shards.
    fn figures(&self) -> StorageFigures;
}

impl std::fmt::Debug for dyn StorageSource {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.figures().fmt(formatter)
    }
}

/// The numbers of `INFO storage`.
#[derive(Clone, Copy, Debug, Default)]
pub struct StorageFigures {
    /// The estimated memory of the data that cannot be moved to disk.
    pub resident_bytes: u64,
    /// The setting `store.ram_bytes`.
    pub ram_limit_bytes: u64,
    /// The bytes of the long values that are cached in memory.
    pub cache_bytes: u64,
    pub cache_limit_bytes: u64,
    /// The bytes of the files that hold long values.
    pub disk_bytes: u64,
    pub cache_hits: u64,
    /// The number of values that were read from disk.
    pub cold_reads: u64,
}
