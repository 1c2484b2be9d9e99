//! Implements state transfer for the keyspace. The ranges that replicas fetch are its buckets, and a
//! [`Manifest`] lists their digests.

use super::Keyspace;
use crate::error::Damage;
use crate::snapshot::ranges::{Assembly, BUCKET_BYTES, Index, Manifest};
use crate::table::watches;
use crate::{Options, routing};
use quorate_core::base::Digest;
use quorate_core::machine::Ranged;
use quorate_core::machine::sessions::SECTIONS_BYTES_MAX;
use quorate_core::machine::transfer::Transfer;
pub use quorate_core::machine::transfer::{ChunkOutcome, Next, ResponseState};
use quorate_core::wire::hop::SnapshotId;

/// The transfer of a certified keyspace from other replicas.
pub type Gathering = Transfer<Keyspace>;

impl Ranged for Keyspace {
    type Layout = Options;
    type Index = Index;
    type Assembly = Assembly;

    fn manifest_bytes_max(options: &Options) -> u64 {
        let preamble = SECTIONS_BYTES_MAX + watches::ENCODED_BYTES_MAX + routing::ENCODED_BYTES_MAX + 1024;
        (1u64 << options.bucket_bits) * BUCKET_BYTES as u64 + preamble as u64
    }
    fn begin_assembly(
        manifest: &[u8],
        id: &SnapshotId,
        options: &Options,
        digest: Digest,
    ) -> Result<(Assembly, Vec<u8>), Damage> {
        let decoded = Manifest::decode(manifest)?;
        decoded.check(id, options, digest)?;
        Assembly::begin(decoded)
    }
    fn ranges(assembly: &Assembly) -> Vec<u32> {
        assembly.manifest().numbers().collect()
    }
    fn range_bytes(assembly: &Assembly, range: u32) -> usize {
        assembly.manifest().bytes_of(range)
    }
    fn has_range(assembly: &Assembly, local: &Index, range: u32) -> bool {
        local.manifest().bucket(range) == assembly.manifest().bucket(range)
    }
    fn add_range(assembly: &mut Assembly, range: u32, bytes: &[u8]) -> bool {
        assembly.fits(range, bytes) && assembly.bucket(bytes).is_ok()
    }
    fn finish_assembly(assembly: Assembly) -> Result<Vec<u8>, Damage> {
        assembly.finish()
    }
    fn missing_manifest() -> Damage {
        Damage::Truncated { at: 0 }
    }
}
