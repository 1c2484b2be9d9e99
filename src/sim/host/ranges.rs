//! Simulates the state transfer of Byzantine-tolerant groups. A state's bytes are cut into small *ranges*.
//! Its *manifest* lists their digests, and the digest of the state, which a quorum has certified, is that of
//! the manifest. Verification and the recovery from a forged response follow the real transfer
//! (`keyspace::transfer`).

use super::disk::Snapshot;
use crate::machine::Machine;
use bytes::Bytes;
use quorate_core::base::{Body, Digest, SortedMap};
use quorate_core::wire::hop::{Certified, SnapshotId};

/// The size of a range in bytes.
const RANGE: usize = 64;
/// The maximum number of ranges in one request. It is small, so that a transfer takes several requests.
const REQUEST_RANGES_MAX: usize = 4;

fn ranges(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.chunks(RANGE)
}
fn manifest(bytes: &[u8]) -> Vec<u8> {
    ranges(bytes).flat_map(|range| Digest::of(range).0).collect()
}
/// The digest by which a state is certified.
pub fn digest(bytes: &[u8]) -> Digest {
    Digest::of(&manifest(bytes))
}
/// Returns the whole response to a request for ranges, or the manifest if `wanted` is empty. Returns `None`
/// if a range does not exist.
pub fn answer(bytes: &[u8], wanted: &[u8]) -> Option<Vec<u8>> {
    if wanted.is_empty() {
        return Some(manifest(bytes));
    }
    let (numbers, _) = wanted.as_chunks::<4>();
    let mut whole = Vec::new();
    for number in numbers {
        let range = ranges(bytes).nth(u32::from_le_bytes(*number) as usize)?;
        whole.extend_from_slice(&(range.len() as u32).to_le_bytes());
        whole.extend_from_slice(range);
    }
    Some(whole)
}

/// The result of receiving a chunk.
pub(crate) enum ChunkResult {
    /// More chunks are needed, or this one was stale.
    Nothing,
    /// These ranges must be requested next.
    Wanted(Body),
    /// The data does not match the certified digest.
    Poisoned,
    /// The state is complete.
    Whole(Snapshot),
}

/// A certified state that is being received.
#[derive(Default)]
pub struct IncomingState {
    /// The snapshot that is being received, and its certified digest.
    of: Option<(SnapshotId, Digest)>,
    /// The part of the current response that has arrived.
    response: Vec<u8>,
    /// The numbers of the ranges that this response answers. Empty for the manifest.
    question: Body,
    /// The range digests, once they are verified.
    manifest: Option<Vec<Digest>>,
    /// The verified ranges so far, by number.
    received: SortedMap<u32, Bytes>,
}

impl IncomingState {
    /// Handles a chunk. `own` is this node's newest snapshot.
    pub fn take(
        &mut self,
        id: SnapshotId,
        (offset, total, body): (u64, u64, &[u8]),
        certified: &Certified,
        own: &[u8],
    ) -> ChunkResult {
        if self.of != Some((id, certified.digest)) {
            *self = IncomingState { of: Some((id, certified.digest)), ..IncomingState::default() };
        }
        if offset == 0 && certified.ranges.is_empty() && self.manifest.is_some() {
            // The source has changed. Continue with the missing ranges.
            return self.next();
        }
        if offset == 0 {
            self.response.clear();
            self.question = certified.ranges.clone();
        }
        if self.question != certified.ranges || self.response.len() as u64 != offset {
            return ChunkResult::Nothing;
        }
        self.response.extend_from_slice(body);
        if (self.response.len() as u64) < total {
            return ChunkResult::Nothing;
        }
        let whole = std::mem::take(&mut self.response);
        let fits = match certified.ranges.is_empty() {
            true => self.take_manifest(&whole, certified.digest, own),
            false => self.take_ranges(&whole),
        };
        if fits { self.next() } else { ChunkResult::Poisoned }
    }

    /// Verifies the manifest, and reuses the matching ranges of `own`. Returns false if it is forged.
    fn take_manifest(&mut self, whole: &[u8], digest: Digest, own: &[u8]) -> bool {
        let (digests, left) = whole.as_chunks::<32>();
        if Digest::of(whole) != digest || !left.is_empty() {
            return false;
        }
        let digests: Vec<Digest> = digests.iter().copied().map(Digest).collect();
        for (number, range) in ranges(own).enumerate() {
            if digests.get(number) == Some(&Digest::of(range)) {
                self.received.insert(number as u32, Bytes::copy_from_slice(range));
            }
        }
        self.manifest = Some(digests);
        true
    }

    /// Verifies and stores the ranges of a response. Returns false if it is forged.
    fn take_ranges(&mut self, whole: &[u8]) -> bool {
        let Some(manifest) = &self.manifest else { return false };
        let (numbers, _) = self.question.bytes().as_chunks::<4>();
        let mut rest = whole;
        for number in numbers.iter().map(|number| u32::from_le_bytes(*number)) {
            let Some((length, behind)) = rest.split_first_chunk::<4>() else { return false };
            let Some((range, behind)) = behind.split_at_checked(u32::from_le_bytes(*length) as usize) else {
                return false;
            };
            if manifest.get(number as usize) != Some(&Digest::of(range)) {
                return false;
            }
            self.received.insert(number, Bytes::copy_from_slice(range));
            rest = behind;
        }
        rest.is_empty()
    }

    /// Asks for the next missing ranges, or returns the complete state.
    fn next(&mut self) -> ChunkResult {
        let Some(manifest) = &self.manifest else { return ChunkResult::Nothing };
        let missing = (0..manifest.len() as u32).filter(|number| !self.received.contains_key(number));
        let wanted: Vec<u8> = missing.take(REQUEST_RANGES_MAX).flat_map(u32::to_le_bytes).collect();
        if !wanted.is_empty() {
            return ChunkResult::Wanted(Body::new(wanted.into()));
        }
        let bytes: Vec<u8> = self.received.values().flatten().copied().collect();
        let Some((id, _)) = self.of.take() else { return ChunkResult::Nothing };
        *self = IncomingState::default();
        // A chunk's metadata is not certified. The real transfer compares it with the state's header.
        if Machine::load(&bytes).id(id.group) != id {
            return ChunkResult::Poisoned;
        }
        ChunkResult::Whole(Snapshot { id, bytes: bytes.into() })
    }
}
