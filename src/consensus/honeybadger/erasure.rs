//! Reed-Solomon coding under a Merkle tree. A value is split into `n` *shards*, one for each member, and any
//! `n - 2f` of them restore it. A shard's *position* is its index among the tree's leaves.

use super::Shard;
use crate::bft::Quorum;
use bytes::Bytes;
use quorate_core::base::canary::{self, Canary};
use quorate_core::base::{Digest, SortedMap};

/// The value is prefixed with its length before it is coded, because the last shard is padded.
const LENGTH_BYTES: usize = size_of::<u32>();
/// The number of bytes that BLAKE3 hashes at once with the widest SIMD registers.
const FIRST_BYTES: usize = 16 * blake3::CHUNK_LEN;

/// The bytes of a shard whose Merkle proof is valid, with their digest.
#[derive(Clone)]
pub(super) struct Verified {
    pub root: Digest,
    leaf: Digest,
    bytes: Bytes,
}

pub(super) fn shards_needed(quorum: Quorum) -> usize {
    quorum.n() - 2 * quorum.f()
}

/// Returns the size of each shard. It is even, because the codec requires that.
pub(super) fn shard_bytes(quorum: Quorum, value_bytes: usize) -> usize {
    (LENGTH_BYTES + value_bytes).div_ceil(shards_needed(quorum)).next_multiple_of(2)
}

/// Returns one shard per member, in ascending order of member id.
pub(super) fn encode(quorum: Quorum, value: &[u8]) -> Vec<Shard> {
    with_proofs(split(quorum, value))
}

fn split(quorum: Quorum, value: &[u8]) -> Vec<Bytes> {
    let (needed, size) = (shards_needed(quorum), shard_bytes(quorum, value.len()));
    let length = u32::try_from(value.len()).expect("a proposal is smaller than 4 GiB");
    let mut padded = Vec::with_capacity(needed * size);
    padded.extend(length.to_le_bytes());
    padded.extend(value);
    padded.resize(needed * size, 0);
    let padded = Bytes::from(padded);
    let mut pieces: Vec<Bytes> = padded.chunks(size).map(|piece| padded.slice_ref(piece)).collect();
    if needed < quorum.n() {
        let parity = reed_solomon_simd::encode(needed, quorum.n() - needed, &pieces);
        pieces.extend(parity.expect("the counts and the size are supported").into_iter().map(Bytes::from));
    }
    pieces
}

/// Restores the value from enough verified shards with their positions. `None` if the tree does not hold the encoding of any value.
///
/// The value is encoded again and compared with the root. Otherwise, different shards of a faulty proposer would give different values.
pub(super) fn decode(quorum: Quorum, root: Digest, shards: &[(usize, Verified)]) -> Option<Bytes> {
    let needed = shards_needed(quorum);
    let (data, parity): (Vec<_>, Vec<_>) = shards
        .iter()
        .map(|(position, it)| (*position, it.bytes.clone()))
        .partition(|(position, _)| *position < needed);
    let mut pieces = SortedMap::from_iter(data.iter().cloned());
    if data.len() < needed {
        let parity = parity.into_iter().map(|(position, bytes)| (position - needed, bytes));
        let restored = reed_solomon_simd::decode(needed, quorum.n() - needed, data, parity).ok()?;
        pieces.extend(restored.into_iter().map(|(position, bytes)| (position, bytes.into())));
    }
    let padded = Bytes::from(pieces.into_values().collect::<Vec<_>>().concat());
    let (length, rest) = padded.split_first_chunk::<LENGTH_BYTES>()?;
    let value = rest.get(..u32::from_le_bytes(*length) as usize)?;
    let leaf_of = |(at, piece): (usize, Bytes)| {
        let known = shards.iter().find(|(position, it)| *position == at && it.bytes == piece);
        known.map_or_else(|| leaf(at, &piece), |(_, it)| it.leaf)
    };
    let (_, found) = tree(split(quorum, value).into_iter().enumerate().map(leaf_of).collect());
    (canary::on(Canary::EncodingUnchecked) || found == root).then(|| padded.slice_ref(value))
}

/// `None` unless the shard is the leaf at `position` under its root.
pub(super) fn verify(quorum: Quorum, position: usize, shard: &Shard) -> Option<Verified> {
    let climb = |digest, (height, sibling): (usize, &Digest)| match position >> height & 1 {
        0 => parent(&digest, sibling),
        _ => parent(sibling, &digest),
    };
    let leaf = leaf(position, &shard.bytes);
    let is_valid = shard.branch.len() == quorum.n().next_power_of_two().ilog2() as usize
        && shard.branch.iter().enumerate().fold(leaf, climb) == shard.root;
    is_valid.then(|| Verified { root: shard.root, leaf, bytes: shard.bytes.clone() })
}

/// The levels below the root, from the leaves up, and the root.
fn tree(mut layer: Vec<Digest>) -> (Vec<Vec<Digest>>, Digest) {
    layer.resize(layer.len().next_power_of_two(), Digest::default());
    let mut layers = Vec::new();
    while 1 < layer.len() {
        let above = layer.chunks(2).map(|pair| parent(&pair[0], &pair[1])).collect();
        layers.push(std::mem::replace(&mut layer, above));
    }
    (layers, layer[0])
}

pub(super) fn with_proofs(pieces: Vec<Bytes>) -> Vec<Shard> {
    let (layers, root) = tree(pieces.iter().enumerate().map(|(at, piece)| leaf(at, piece)).collect());
    let branch =
        |at: usize| layers.iter().enumerate().map(|(height, layer)| layer[at >> height ^ 1]).collect();
    pieces.into_iter().enumerate().map(|(at, bytes)| Shard { root, branch: branch(at), bytes }).collect()
}

fn leaf(position: usize, bytes: &[u8]) -> Digest {
    // The two prefix bytes are hashed together with the first `FIRST_BYTES - 2` bytes of the shard. After a
    // short first update, BLAKE3 would hash the following chunks one at a time instead of with SIMD.
    let (first, rest) = bytes.split_at(bytes.len().min(FIRST_BYTES - 2));
    let first = [&[0, position as u8], first].concat();
    Digest(blake3::Hasher::new().update(&first).update(rest).finalize().into())
}

fn parent(left: &Digest, right: &Digest) -> Digest {
    Digest(blake3::Hasher::new().update(&[1]).update(&left.0).update(&right.0).finalize().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(shards: &[Shard], bits: u32) -> Vec<(usize, Verified)> {
        shards
            .iter()
            .enumerate()
            .map(|(at, shard)| (at, verify(Quorum::most(shards.len()), at, shard).unwrap()))
            .filter(|(at, _)| bits >> at & 1 == 1)
            .collect()
    }

    #[test]
    fn every_sufficient_choice_of_shards_restores_the_value() {
        for (n, length) in [(1, 0), (2, 1), (4, 0), (4, 1001), (5, 64), (7, 300)] {
            let (quorum, value) = (Quorum::most(n), (0..length).map(|at| at as u8).collect::<Vec<u8>>());
            let shards = encode(quorum, &value);
            for bits in (0..1u32 << n).filter(|bits| shards_needed(quorum) <= bits.count_ones() as usize) {
                assert_eq!(decode(quorum, shards[0].root, &chosen(&shards, bits)).unwrap(), value);
            }
        }
    }

    #[test]
    fn a_shard_verifies_only_unaltered_and_at_its_position() {
        let quorum = Quorum::most(7);
        for (own, shard) in encode(quorum, &[0; 30]).into_iter().enumerate() {
            assert!((0..7).all(|position| verify(quorum, position, &shard).is_some() == (position == own)));
            assert!(verify(quorum, own, &Shard { bytes: shard.bytes.slice(1..), ..shard.clone() }).is_none());
            assert!(verify(quorum, own, &Shard { branch: vec![shard.root; 70], ..shard }).is_none());
        }
    }

    #[test]
    fn no_choice_of_shards_restores_a_value_from_an_invalid_encoding() {
        let quorum = Quorum::most(4);
        for (at, bytes) in [(0, vec![0xff; 8]), (1, vec![]), (3, vec![9; 8]), (2, vec![1; 3])] {
            let mut pieces: Vec<Bytes> =
                encode(quorum, &[5; 11]).into_iter().map(|shard| shard.bytes).collect();
            pieces[at] = bytes.into();
            let shards = with_proofs(pieces);
            for bits in (0..16u32).filter(|bits| 2 <= bits.count_ones()) {
                assert_eq!(decode(quorum, shards[0].root, &chosen(&shards, bits)), None);
            }
        }
    }
}
